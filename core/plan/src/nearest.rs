//! Searches for the rows that are nearest to a value: `ORDER BY embedding <=> $1 LIMIT 10`.
//!
//! The sort and the limit stay in the plan. The scan below them only omits rows that are not among
//! the nearest, so the plan is distributed like any other top-N sort:
//!
//! ```text
//!   Limit 10
//!   └─ Sort by distance
//!      └─ Project  id, embedding <=> $1 AS distance
//!         └─ Scan    the 10 nearest rows that pass its filter, and those that tie with them
//! ```
//!
//! Each partition of a table, or branch of a `UNION ALL`, is searched in this way.

use basalt_base::codec::FormatVersion;
use basalt_expr::Expr;
use basalt_types::schema::TableDef;
use basalt_types::{FormatSettings, KeyOrder};

use crate::access_path::{ScanKey, implied_by, substitute_in_output, substitute_index_exprs};
use crate::catalog::Relation;
use crate::cost;
use crate::inverted_search::Searchable;
use crate::logical::{Logical, Scan, SetKind};
use crate::physical::{Access, Buckets, Physical, TopN};
use crate::selectivity::SMALL_TABLE_ROWS;

/// The format that added the search to plan fragments.
pub const SINCE: FormatVersion = FormatVersion(4);
/// The most rows that a search finds through an index. A scan of the table finds more.
pub const NEAREST_ROWS_MAX: usize = 2_048;
/// The cost of computing one distance.
const DISTANCE: f64 = 8.0;
/// The cost of considering a row in the index.
const ENTRY: f64 = 0.2;
/// The number of rows that a search examines at least, and the number for each row of its result.
const CANDIDATES_MIN: f64 = 128.0;
const CANDIDATES_PER_ROW: f64 = 6.0;

/// A scan, and a sort key over the columns of its table.
type Source<'p> = (&'p mut Scan, Expr);

/// Returns the scans below the sort that feeds a `LIMIT` with this `input`, each with the first key
/// of the sort. Returns `None` unless that key is ascending and every row of the scans reaches the
/// sort.
fn sorted_scans(input: &mut Logical) -> Option<Vec<Source<'_>>> {
    match input {
        Logical::Project { input, .. } => sorted_scans(input),
        Logical::Mark(mark) => sorted_scans(&mut mark.input),
        Logical::Sort { input, keys } => {
            let key = keys.first().filter(|key| key.order() == KeyOrder::ASCENDING)?;
            let mut sources = Vec::new();
            add_sources(input, key.expr.clone(), &mut sources)?;
            Some(sources)
        }
        _ => None,
    }
}

/// Appends the scans that supply the rows of `plan`, which is sorted by `key`, to `sources`.
fn add_sources<'p>(
    plan: &'p mut Logical,
    mut key: Expr,
    sources: &mut Vec<Source<'p>>,
) -> Option<()> {
    match plan {
        Logical::Project { input, exprs } => {
            // Inlining anything but a lone key or plain columns could multiply the key's size.
            let is_plain = |at: usize| exprs[at].column_position().is_some();
            if exprs.iter().any(Expr::is_volatile)
                || key.column_position().is_none() && !key.columns().all(is_plain)
            {
                return None;
            }
            key.rewrite(&mut |part| {
                if let Expr::Column { index, .. } = part {
                    *part = exprs[*index].clone();
                }
            });
            add_sources(input, key, sources)
        }
        // The gate of a partition passes all its rows or none.
        Logical::Filter { input, conditions } => {
            let is_gate = |condition: &Expr| !condition.reads_columns() && !condition.is_volatile();
            conditions.iter().all(is_gate).then_some(())?;
            add_sources(input, key, sources)
        }
        Logical::SetOperation { kind: SetKind::Union, all: true, left, right } => {
            add_sources(left, key.clone(), sources)?;
            add_sources(right, key, sources)
        }
        Logical::Scan(scan) => {
            key.rewrite(&mut |part| {
                if let Expr::Column { index, .. } = part {
                    *index = scan.columns[*index];
                }
            });
            sources.push((scan, key));
            Some(())
        }
        _ => None,
    }
}

/// Returns the position of an index that can find the rows of `scan` with the least values of
/// `key`, and that key in the form that the index knows.
fn serving_index(scan: &Scan, key: Expr) -> Option<(usize, Expr)> {
    let Relation::Table(table) = &scan.relation else { return None };
    let table: &TableDef = table;
    // The scan evaluates the key and its conditions twice for some rows, and never for others.
    let has_effects = |expr: &Expr| expr.is_volatile() || expr.calls_user_code();
    if table.indexes.iter().all(|index| index.is_tree())
        || table.is_partitioned()
        || scan.locking.is_some()
        || scan.conditions.iter().chain([&key]).any(has_effects)
    {
        return None;
    }
    let distance = substitute_in_output(table, &scan.conditions, key);
    let conditions = substitute_index_exprs(table, scan.conditions.clone());
    let index = table.indexes.iter().position(|index| {
        let search = Searchable::new(table, index, FormatSettings::defaults()).ordering(&distance);
        let has_all_rows = |predicate| implied_by(table, predicate, &conditions).is_some();
        // The codes of vectors are scanned only in memory.
        search.is_some_and(|(column, ..)| column.class.metric().is_none() || !table.is_cold())
            && !index.is_invalid
            && index.predicate().is_none_or(has_all_rows)
    })?;
    Some((index, distance))
}

/// Makes each scan below a `LIMIT` of `wanted` rows with this `input` search for the nearest rows,
/// if an index can do that at less cost than the path that has been chosen.
pub fn choose(input: &mut Logical, wanted: f64) {
    for (scan, key) in sorted_scans(input).unwrap_or_default() {
        choose_for_scan(scan, key, wanted);
    }
}

fn choose_for_scan(scan: &mut Scan, key: Expr, wanted: f64) {
    let Some(((index, _), choice)) = serving_index(scan, key).zip(scan.choice.as_mut()) else {
        return;
    };
    let (rows, total) = (choice.estimate.rows.max(1.0), choice.table_rows.max(1.0));
    let candidates = (CANDIDATES_MIN + CANDIDATES_PER_ROW * wanted) * total / rows;
    let search = total * ENTRY + candidates.min(total) * (cost::INDEX_ROW + DISTANCE);
    // As for other keys, the plan for a small table must stay cheap when the table grows.
    let is_small = total < SMALL_TABLE_ROWS && choice.key == ScanKey::Sequential;
    if wanted <= NEAREST_ROWS_MAX as f64
        && (is_small || search < choice.estimate.total + rows * DISTANCE)
    {
        (choice.key, choice.is_ordered, choice.is_index_only) =
            (ScanKey::Nearest(index), false, false);
    }
}

/// Lowers the `input` of a `LIMIT` with `lower`, and gives its scans the searches that have been
/// [chosen](choose), if any.
pub(crate) fn lower_input(
    mut input: Logical,
    top: TopN,
    lower: fn(Logical) -> Physical,
) -> Physical {
    let is_fixed = top.offset.iter().chain([&top.limit]).all(|count| !count.is_volatile());
    // The expressions can have changed since the choice, so the index is matched again.
    let search = |(scan, key): Source<'_>| {
        let is_chosen = matches!(scan.choice?.key, ScanKey::Nearest(_));
        (is_chosen && is_fixed).then(|| serving_index(scan, key))?
    };
    let sources = sorted_scans(&mut input).unwrap_or_default();
    let searches: Vec<Option<(usize, Expr)>> = sources.into_iter().map(search).collect();
    let mut plan = lower(input);
    let mut accesses = Vec::new();
    add_accesses(&mut plan, &mut accesses);
    // A branch that is not lowered to a table scan would shift the later ones.
    if accesses.len() != searches.len() {
        return plan;
    }
    for (access, search) in accesses.into_iter().zip(searches) {
        let Some((index, distance)) = search else { continue };
        let buckets = match access {
            Access::KeyRange { buckets, .. } => buckets.clone(),
            _ => Buckets::All,
        };
        let (distance, top) = (Box::new(distance), Box::new(top.clone()));
        *access = Access::Nearest { index, distance, top, buckets };
    }
    plan
}

/// Appends the accesses of the lowered [`sorted_scans`] of `plan` to `accesses`.
fn add_accesses<'p>(plan: &'p mut Physical, accesses: &mut Vec<&'p mut Access>) {
    match plan {
        Physical::Scan(scan) => accesses.push(&mut scan.access),
        Physical::Project { input, .. }
        | Physical::Filter { input, .. }
        | Physical::Sort { input, .. } => add_accesses(input, accesses),
        Physical::Mark(mark) => add_accesses(&mut mark.input, accesses),
        Physical::Append { left, right } => {
            add_accesses(left, accesses);
            add_accesses(right, accesses);
        }
        _ => {}
    }
}
