//! Access paths: the ways in which a scan can find its rows, and their costs.
//!
//! Each key of a table offers one path, which reads the [spans](crate::spans) that the scan's
//! conditions select, in the [`Buckets`] that they allow. A sequential scan is always possible.
//!
//! A [small](SMALL_TABLE_ROWS) table is planned as if nothing were known about it. Any path is
//! cheap then, but a key keeps the read set narrow and stays cheap when the table grows.

use basalt_base::TableId;
use basalt_catalog::ddl::{generation_expr, split_guard};
use basalt_expr::operator::OperatorAction;
use basalt_expr::tree::Truth;
use basalt_expr::{CompareOp, Expr};
use basalt_types::compare::compare;
use basalt_types::schema::{ColumnIndex, IndexColumn, IndexDef, TableDef};
use basalt_types::{Datum, FormatSettings, KeyOrder, SqlType, key_decoder};

use super::physical::{Access, Buckets};
use crate::ColumnSet;
use crate::cost::{self, Estimate, PlannerSettings};
use crate::inverted_search::Searchable;
use crate::normalize::{expose_collated_columns, normalize};
use crate::selectivity::{
    ColumnProfile, KnownValues, SEARCH, SMALL_TABLE_ROWS, Selectivity, TableProfile,
};
use crate::spans::{
    KeySpans, KeyValues, Restriction, Span, equal_value, fixed_columns, is_key_compatible,
    key_spans,
};

/// The assumed number of distinct values in the first column of a composite primary key, when the
/// paths of a table without statistics are compared. Such a column is often a tenant.
const ASSUMED_TENANTS: f64 = 10.0;
/// The largest cost of a search of an inverted index, as a share of that of a sequential scan. The
/// condition costs much more than reading a row, and the index has it tested for fewer rows.
const SEARCH_SHARE_MAX: f64 = 0.9;
/// The assumed fraction of a table's rows that change between its sample and the use of a plan.
const UNSAMPLED: f64 = 0.01;

/// The structure through which a scan finds its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanKey {
    /// All rows, or those of one bucket.
    Sequential,
    Primary,
    /// The key directory, which has the primary keys of all buckets in order.
    Directory,
    /// The index at this position in the table.
    Index(usize),
    /// The same rows as `Sequential`, of which the index at this position finds the
    /// [nearest](crate::nearest) for the `LIMIT` above the scan.
    Nearest(usize),
}

/// The optimizer's decision for a scan.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScanChoice {
    pub key: ScanKey,
    /// Whether the key was chosen for its order.
    pub is_ordered: bool,
    pub is_index_only: bool,
    pub estimate: Estimate,
    /// The estimated number of rows in the whole table.
    pub table_rows: f64,
    /// See [`CostedPath::refined_ranges_max`].
    pub refined_ranges_max: u32,
    pub partition: Option<RangePartition>,
}

/// The place of a scanned table among the range partitions of the table that the query names.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RangePartition {
    pub parent: TableId,
    /// The position of the parent's partition that is or contains the table. All keys of a
    /// partition are less than those of later ones.
    pub position: u32,
    /// The position of the partition key among the columns of the scanned table.
    pub column: ColumnIndex,
}

/// An access path and the conditions that it enforces.
pub struct AccessPath {
    pub access: Access,
    /// The indexes, in the scan's list of conditions, of the conditions that every row found by
    /// this path satisfies. They need not be rechecked by a filter.
    pub enforced: Vec<usize>,
}

impl AccessPath {
    /// Returns whether the keys of this path have the values of the `output` columns of `table`,
    /// and of those that the `conditions` it does not enforce need.
    pub fn covers(&self, table: &TableDef, conditions: &[Expr], output: &[usize]) -> bool {
        let indexed = match &self.access {
            Access::Index { index, .. } => table.indexes[*index].stored_columns(table),
            Access::KeyRange { buckets: Buckets::InKeyOrder, .. } => Default::default(),
            _ => return false,
        };
        let rechecked = conditions.iter().enumerate().filter(|(at, _)| !self.enforced.contains(at));
        let needed = rechecked.flat_map(|(_, of)| of.columns()).chain(output.iter().copied());
        let needed = ColumnSet::new(needed.map(|at| at as ColumnIndex));
        key_decoder::covers(table, &indexed, |at| needed.contains(at))
    }
}

/// An index expression and the hidden column that stores it.
struct StoredExpr {
    value: Expr,
    /// The normalized form of `value`, unless that is a column or a constant.
    normal: Option<Expr>,
    /// The [anonymous](Expr::with_anonymous_calls) forms of a `value` with user-defined functions.
    /// A definition inlines some of those that a query calls.
    called: Vec<Expr>,
    column: Expr,
    /// The predicate column of the partial index outside of which `column` is NULL, if the key has
    /// a [guard](basalt_catalog::ddl::add_guard).
    guard: Option<ColumnIndex>,
}

impl StoredExpr {
    /// Returns the expressions of `table` that queries may read from their columns.
    fn all(table: &TableDef) -> Vec<StoredExpr> {
        let hidden = table.columns.iter().enumerate().filter(|(_, column)| column.hidden);
        let checked = hidden.filter(|(at, _)| !table.is_unchecked_expression(*at as ColumnIndex));
        let stored = checked.filter_map(|(index, column)| {
            let value = generation_expr(column).ok()??;
            if basalt_expr::changed_results::is_outdated(table, &value) {
                return None;
            }
            let (value, predicate) = split_guard(value);
            // A query gives a computed string the default collation only where it compares it.
            let value = match value {
                Expr::Collate { input, ty, explicit: false }
                    if ty.declared_collation().is_none() && input.ty().collation().is_none() =>
                {
                    *input
                }
                value => value,
            };
            let has_key = |def: &&IndexDef| key_columns(def).contains(&(index as ColumnIndex));
            let guard = match predicate {
                Some(_) => Some(table.indexes.iter().find(has_key)?.predicate()?),
                None => None,
            };
            let called = [false, true].into_iter().filter(|_| !column.calls.is_empty());
            let called = called.map(|all| value.clone().with_anonymous_calls(all).fold()).collect();
            let value = Some(value.fold()).filter(|value| value.column_position().is_none())?;
            let normal =
                Some(normalize(value.clone())).filter(|normal| !normal.children().is_empty());
            let column = Expr::Column { index, ty: column.ty, typmod: column.typmod };
            Some(StoredExpr { value, normal, called, column, guard })
        });
        stored.collect()
    }

    fn matches(&self, part: &Expr) -> bool {
        if !self.called.is_empty() && part.ty() == self.value.ty() && part.calls_user_code() {
            let part = part.clone().with_anonymous_calls(false);
            return self.called.iter().any(|form| part.is_identical(form));
        }
        self.normal.iter().chain([&self.value]).any(|form| part.is_identical(form))
    }

    fn replace_in(&self, expr: &mut Expr) {
        expr.rewrite(&mut |part| {
            if self.matches(part) {
                *part = self.column.clone().with_collation(part.ty().collation());
            } else {
                expose_collated_columns(part);
            }
        });
    }

    /// Returns whether the column equals the expression in all rows that satisfy `conditions`.
    fn holds_under(&self, table: &TableDef, conditions: &[Expr]) -> bool {
        self.guard.is_none_or(|guard| implied_by(table, guard, conditions).is_some())
    }
}

fn has_part(expr: &Expr, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
    let mut is_found = false;
    expr.walk(&mut |part| is_found |= is_wanted(part));
    is_found
}

/// Replaces the `stored` expressions in `expr` with their columns. One that has a guard is replaced
/// only if it `is_usable`.
fn substitute(
    stored: &[StoredExpr],
    mut expr: Expr,
    is_usable: &dyn Fn(&StoredExpr) -> bool,
) -> Expr {
    for key in stored {
        if key.guard.is_none() || is_usable(key) {
            key.replace_in(&mut expr);
        }
    }
    expr
}

/// Replaces indexed expressions in `conditions` with the hidden columns that store them, so that
/// expression indexes can match. The conjunction of the conditions selects the same rows as before.
pub fn substitute_index_exprs(table: &TableDef, mut conditions: Vec<Expr>) -> Vec<Expr> {
    let stored = StoredExpr::all(table);
    let is_guarded =
        |part: &Expr| stored.iter().any(|key| key.guard.is_some() && key.matches(part));
    // A guarded column is NULL outside its index, so the conditions must reject those rows. Only
    // the conditions without a guarded key are certain to do so after the replacement too.
    let (mut all, mut unaffected) = (Vec::<Expr>::new(), Vec::<Expr>::new());
    if stored.iter().any(|key| key.guard.is_some()) {
        for condition in &conditions {
            let unguarded = substitute(&stored, condition.clone(), &|_| false);
            unaffected.extend((!has_part(condition, &is_guarded)).then(|| unguarded.clone()));
            all.push(unguarded);
        }
    }
    for key in &stored {
        if key.holds_under(table, &unaffected) {
            for condition in &mut conditions {
                key.replace_in(condition);
            }
        } else if key.holds_under(table, &all) {
            // The predicate tests the key itself, as in `WHERE v::int IS NOT NULL`.
            for condition in &mut conditions {
                let mut replaced = condition.clone();
                key.replace_in(&mut replaced);
                if excludes_null(&replaced, &key.column) {
                    *condition = replaced;
                }
            }
        }
    }
    conditions
}

/// Like [`substitute_index_exprs`], for an `expr` whose value matters only in the rows that satisfy
/// `conditions`.
pub fn substitute_in_output(table: &TableDef, conditions: &[Expr], expr: Expr) -> Expr {
    let is_usable = |key: &StoredExpr| {
        key.holds_under(table, &substitute_index_exprs(table, conditions.to_vec()))
    };
    substitute(&StoredExpr::all(table), expr, &is_usable)
}

/// Returns the path through `key`, or `None` if it cannot find all rows that satisfy `conditions`,
/// or if they do not bound a primary key or an inverted index. `conditions` are over the table's
/// columns, and should have been passed through [`substitute_index_exprs`].
pub fn path_through(table: &TableDef, key: ScanKey, conditions: &[Expr]) -> Option<AccessPath> {
    match key {
        ScanKey::Sequential | ScanKey::Nearest(_) => {
            let access = match one_bucket(table, conditions) {
                Some(buckets) => Access::KeyRange { spans: vec![Span::default()], buckets },
                None => Access::Full,
            };
            Some(AccessPath { access, enforced: Vec::new() })
        }
        ScanKey::Primary => primary_path(table, conditions),
        ScanKey::Directory => directory_path(table, conditions),
        ScanKey::Index(at) if table.indexes[at].is_invalid => None,
        ScanKey::Index(at) if table.indexes[at].is_tree() => index_path(table, at, conditions),
        ScanKey::Index(at) => inverted_path(table, at, conditions),
    }
}

fn primary_path(table: &TableDef, conditions: &[Expr]) -> Option<AccessPath> {
    let KeySpans { spans, enforced } = key_spans(table, &table.primary_key, conditions);
    if spans.iter().any(Span::is_unbounded) {
        return None;
    }
    let access = if spans.iter().all(|span| span.lists_keys(table.primary_key.len())) {
        Access::Get { keys: spans.iter().flat_map(listed_keys).collect() }
    } else {
        let buckets = buckets_of(table, conditions, &table.primary_key, &spans);
        Access::KeyRange { spans, buckets }
    };
    Some(AccessPath { access, enforced })
}

/// Returns the path through the key directory, unless the conditions select certain buckets.
fn directory_path(table: &TableDef, conditions: &[Expr]) -> Option<AccessPath> {
    if !table.has_key_directory() {
        return None;
    }
    let KeySpans { spans, enforced } = key_spans(table, &table.primary_key, conditions);
    let needs_all = buckets_of(table, conditions, &table.primary_key, &spans) == Buckets::All;
    let access = Access::KeyRange { spans, buckets: Buckets::InKeyOrder };
    needs_all.then_some(AccessPath { access, enforced })
}

/// Returns every combination of the values of a span that [lists keys](Span::lists_keys).
fn listed_keys(span: &Span) -> Vec<Vec<Expr>> {
    let mut keys = vec![Vec::new()];
    for values in &span.prefix {
        let KeyValues::AnyOf(values) = values else { unreachable!("the span lists keys") };
        let extend = |key: Vec<Expr>| {
            values.iter().map(move |value| key.iter().chain([value]).cloned().collect())
        };
        keys = keys.into_iter().flat_map(extend).collect();
    }
    keys
}

fn index_path(table: &TableDef, index: usize, conditions: &[Expr]) -> Option<AccessPath> {
    let def = &table.indexes[index];
    let implied =
        def.predicate().map_or(Some(Vec::new()), |at| implied_by(table, at, conditions))?;
    let KeySpans { mut spans, mut enforced } =
        key_spans(table, &indexed_columns(table, def), conditions);
    enforced.extend(implied);
    for span in spans.iter_mut().filter(|_| def.is_partial) {
        let refined = span.refinement.as_mut().map(|refinement| &mut refinement.span.prefix);
        for prefix in refined.into_iter().chain([&mut span.prefix]) {
            prefix.insert(0, KeyValues::AnyOf(vec![Expr::bool(true)]));
        }
    }
    let columns = key_columns(def);
    let finds_entries = |span: &Span| {
        if def.unique {
            return span.lists_keys(columns.len());
        }
        // A row whose first column is NULL has no entry.
        matches!(span.prefix.get(usize::from(def.is_partial)), Some(KeyValues::AnyOf(_)))
    };
    let is_global_key = table.global_index(def.id).is_some() && spans.iter().all(finds_entries);
    let buckets = match buckets_of(table, conditions, &columns, &spans) {
        _ if table.is_global() => Buckets::All,
        Buckets::All if is_global_key => Buckets::FromGlobalIndex,
        buckets => buckets,
    };
    Some(AccessPath { access: Access::Index { index, spans, buckets }, enforced })
}

fn key_columns(index: &IndexDef) -> Vec<ColumnIndex> {
    index.columns.iter().map(|key| key.column).collect()
}

/// Returns whether the inverted `index` of `table` can search for `condition`.
pub fn is_searchable(table: &TableDef, index: &IndexDef, condition: &Expr) -> bool {
    let searchable = Searchable::new(table, index, FormatSettings::defaults());
    searchable.search(condition).is_some_and(|search| !search.is_futile())
}

fn inverted_path(table: &TableDef, index: usize, conditions: &[Expr]) -> Option<AccessPath> {
    let def = &table.indexes[index];
    if let Some(predicate) = def.predicate() {
        implied_by(table, predicate, conditions)?;
    }
    let buckets = one_bucket(table, conditions).unwrap_or(Buckets::All);
    let searched = conditions.iter().filter(|condition| is_searchable(table, def, condition));
    let conditions: Vec<Expr> = searched.cloned().collect();
    let access =
        (!conditions.is_empty()).then_some(Access::Inverted { index, conditions, buckets })?;
    Some(AccessPath { access, enforced: Vec::new() })
}

/// Returns the buckets that can have rows in `spans` of a key on `columns`, given the `conditions`.
fn buckets_of(
    table: &TableDef,
    conditions: &[Expr],
    columns: &[ColumnIndex],
    spans: &[Span],
) -> Buckets {
    let fixed = &columns[..fixed_columns(spans)];
    let is_fixed = table.distribution_columns().iter().all(|column| fixed.contains(column));
    one_bucket(table, conditions).unwrap_or(if is_fixed { Buckets::PerValue } else { Buckets::All })
}

/// Returns the one bucket that can hold matching rows if `table` is sharded and `conditions` have
/// an equality for every distribution column.
fn one_bucket(table: &TableDef, conditions: &[Expr]) -> Option<Buckets> {
    let value = |column: &ColumnIndex| equal_value(table, *column, conditions).cloned();
    let values: Option<Vec<Expr>> = table.distribution_columns().iter().map(value).collect();
    values.filter(|values| !values.is_empty()).map(Buckets::One)
}

/// Returns whether `conditions` confine the rows of a sharded `table` to one bucket.
pub fn is_in_one_bucket(table: &TableDef, conditions: &[Expr]) -> bool {
    one_bucket(table, conditions).is_some()
}

/// The part of a sort order that an access path provides.
#[derive(Clone, Copy, Debug)]
pub struct ProvidedOrder {
    /// The number of key columns before the first sort column. They are constant within each range.
    pub skipped: usize,
    /// The number of leading sort columns that the key has.
    pub columns: usize,
    /// Whether the sort order is the reverse of the key order.
    pub is_reversed: bool,
}

/// Determines how much of the `wanted` sort order `access` provides within each of its ranges.
/// Returns `None` if no column matches.
pub fn matching_key_order(
    table: &TableDef,
    access: &Access,
    wanted: &[(ColumnIndex, KeyOrder)],
) -> Option<ProvidedOrder> {
    let primary = table.primary_key.iter().map(|column| (*column, KeyOrder::ASCENDING));
    let (keys, fixed): (Vec<(ColumnIndex, KeyOrder)>, usize) = match access {
        Access::Get { .. }
        | Access::Inverted { .. }
        | Access::Nearest { .. }
        | Access::KeyRange { buckets: Buckets::Listed(_), .. } => return None,
        Access::Index { index, spans, buckets: Buckets::FromGlobalIndex } => {
            let def = Some(&table.indexes[*index]).filter(|def| !def.unique)?;
            // Only the local index has the `INCLUDE` columns before the primary key.
            let primary = primary.filter(|_| def.include.is_empty());
            let indexed = def.columns.iter().map(|key| (key.column, key.order()));
            (indexed.chain(primary).collect(), fixed_columns(spans))
        }
        Access::Full | Access::KeyRange { buckets: Buckets::All, .. } if !table.is_global() => {
            return None;
        }
        Access::Full => (primary.collect(), 0),
        Access::KeyRange { spans, .. } => (primary.collect(), fixed_columns(spans)),
        Access::Index { index, spans, .. } => {
            let stored = table.indexes[*index].stored_columns(table);
            let indexed = stored.iter().map(|c| (c.column, c.order()));
            (indexed.chain(primary).collect(), fixed_columns(spans))
        }
    };
    let first = wanted.first()?.0;
    let skipped = keys.iter().take(fixed + 1).position(|(key, _)| *key == first)?;
    let (mut columns, mut is_reversed) = (0, None);
    for ((column, wanted), (key, order)) in wanted.iter().zip(&keys[skipped..]) {
        let def = &table.columns[usize::from(*column)];
        let reverses = wanted.descending != order.descending;
        let has_nulls_there = (wanted.nulls_first != order.nulls_first) == reverses;
        // Key order differs from sort order for arrays with equal elements but different
        // dimensions.
        let is_ordered = def.ty.element().is_none() && (has_nulls_there || !def.nullable);
        // The entries of a global index are ascending in every column, with NULLs last.
        let fits_entries = !access.uses_global_index()
            || order.descending == keys[skipped].1.descending
                && order.descending == order.nulls_first;
        let is_ordered = is_ordered && fits_entries;
        if column != key || !is_ordered || is_reversed.is_some_and(|first| first != reverses) {
            break;
        }
        is_reversed = Some(reverses);
        columns += 1;
    }
    Some(ProvidedOrder { skipped, columns, is_reversed: is_reversed? })
}

/// The inputs for choosing the path of one scan.
#[derive(Clone, Copy)]
pub struct PathChooser<'a> {
    pub table: &'a TableDef,
    /// The conditions, as for [`path_through`].
    pub conditions: &'a [Expr],
    pub profile: &'a TableProfile,
    pub values: KnownValues<'a>,
    pub settings: PlannerSettings,
    /// The order of the sort that consumes the rows. Empty if there is none.
    pub order: &'a [(ColumnIndex, KeyOrder)],
    /// The fraction of the rows that the consumer needs.
    pub fraction: f64,
    /// The cost per row of sorting the rows if they are not in that order.
    pub sort_row: f64,
    /// The columns that the scan outputs, or `None` if it must fetch its rows.
    pub output: Option<&'a [usize]>,
}

/// A path with its estimate.
pub struct CostedPath {
    pub key: ScanKey,
    pub path: AccessPath,
    pub estimate: Estimate,
    /// Whether the path provides the [wanted order](PathChooser::order), or none is wanted.
    pub is_ordered: bool,
    pub is_index_only: bool,
    /// The cost by which the path was chosen.
    pub rank: f64,
    /// Whether other statistics or settings could lead to another path.
    pub has_alternatives: bool,
    /// The [limit](crate::spans::Refinement::ranges_max) for the refinements of the path's spans.
    pub refined_ranges_max: u32,
}

impl<'a> PathChooser<'a> {
    /// Creates a chooser for all rows of a table about which nothing is known.
    pub fn without_statistics(table: &'a TableDef, conditions: &'a [Expr]) -> PathChooser<'a> {
        PathChooser {
            table,
            conditions,
            profile: &TableProfile::UNKNOWN,
            values: KnownValues::default(),
            settings: PlannerSettings::default(),
            order: &[],
            fraction: 1.0,
            sort_row: 0.0,
            output: None,
        }
    }

    /// Returns the cheapest path. Among equals, the primary key and then the older index win.
    pub fn choose(self) -> CostedPath {
        let is_small = self.profile.rows < SMALL_TABLE_ROWS;
        let assumed = if is_small { &TableProfile::UNKNOWN } else { self.profile };
        let assumed_column = |at: usize| {
            let column = assumed.column(self.table, at);
            let is_tenant = column.statistics.is_none()
                && matches!(self.table.primary_key[..], [first, _, ..] if usize::from(first) == at)
                && column.distinct < column.rows;
            if is_tenant { ColumnProfile { distinct: ASSUMED_TENANTS, ..column } } else { column }
        };
        let costing =
            Costing::new(PathChooser { profile: assumed, ..self }, assumed.rows, &assumed_column);
        let indexes = (0..self.table.indexes.len()).map(ScanKey::Index);
        let mut best: Option<CostedPath> = None;
        let mut count = 0;
        let of_table = [ScanKey::Primary, ScanKey::Directory, ScanKey::Sequential];
        for key in of_table.into_iter().chain(indexes) {
            // The work of point lookups is bounded by the statement's size, and they read no other
            // rows.
            let has_keys =
                best.as_ref().is_some_and(|of| matches!(of.path.access, Access::Get { .. }));
            if key == ScanKey::Sequential && has_keys && self.settings.enable_indexscan {
                continue;
            }
            let Some(path) = path_through(self.table, key, self.conditions) else { continue };
            let output = self.output.filter(|_| self.settings.enable_indexonlyscan);
            let is_index_only =
                output.is_some_and(|of| path.covers(self.table, self.conditions, of));
            let (estimate, is_ordered) = costing.estimate(&path.access, is_index_only);
            let is_whole_index = key != ScanKey::Sequential
                && matches!(&path.access, Access::Index { spans, .. } | Access::KeyRange { spans, .. }
                    if spans.iter().any(Span::is_unbounded));
            if is_whole_index && (self.order.is_empty() || !is_ordered) {
                continue;
            }
            let has_filter = (0..self.conditions.len()).any(|at| !path.enforced.contains(&at));
            let rank = match is_ordered {
                // A filter may reject all rows, so a limit alone hardly favors a path that needs
                // one.
                _ if self.order.is_empty() && has_filter => {
                    estimate.cost_of(self.fraction.max(0.5))
                }
                true => estimate.cost_of(self.fraction),
                false => estimate.total + estimate.rows * self.sort_row,
            };
            let is_point = path.access.is_point();
            count += 1;
            if best.as_ref().is_none_or(|best| rank < best.rank) {
                let has_alternatives = false;
                best = Some(CostedPath {
                    refined_ranges_max: costing.refined_ranges_max(&path.access, is_index_only),
                    key,
                    path,
                    estimate,
                    is_ordered,
                    is_index_only,
                    rank,
                    has_alternatives,
                });
            }
            if is_point {
                break;
            }
        }
        let best = best.expect("a sequential scan is always possible");
        let column = |at: usize| self.profile.column(self.table, at);
        let (estimate, _) = Costing::new(self, self.profile.rows, &column)
            .estimate(&best.path.access, best.is_index_only);
        CostedPath { estimate, has_alternatives: count > 1, ..best }
    }

    /// Divides the rows among several scans if the condition at position `at` is an `OR` whose
    /// branches are cheapest through different keys. Returns the conditions of each scan, in terms
    /// of `written`, which are the scan's conditions before [`substitute_index_exprs`].
    ///
    /// ```text
    ///   a = 1 OR b = 2 OR a = 3    ──►    a = 1 OR a = 3;    b = 2, and not (a = 1 OR a = 3)
    /// ```
    ///
    /// The scans return disjoint rows, so their union needs no memory to remove duplicates, and can
    /// keep their order.
    pub fn union_for(self, at: usize, written: &[Expr]) -> Option<Vec<Vec<Expr>>> {
        let (Expr::Or(branches), Expr::Or(originals)) = (&self.conditions[at], &written[at]) else {
            return None;
        };
        let is_simple = |condition: &&Expr| !matches!(condition, Expr::Or(_));
        let mut conditions: Vec<Expr> = self.conditions.iter().filter(is_simple).cloned().collect();
        let (shared, mut groups) = (conditions.len(), Vec::<(ScanKey, Vec<Expr>)>::new());
        let mut previous: Option<(&Expr, ScanKey)> = None;
        for (branch, original) in branches.iter().zip(originals) {
            // Generated conditions repeat one form thousands of times.
            let known = previous.filter(|(other, _)| has_same_form(branch, other));
            let key = known.map(|(_, key)| key).unwrap_or_else(|| {
                conditions.splice(shared.., branch.clone().conjuncts());
                PathChooser { conditions: &conditions, ..self }.choose().key
            });
            previous = Some((branch, key));
            match groups.iter_mut().find(|(known, _)| *known == key) {
                _ if key == ScanKey::Sequential => return None,
                Some((_, group)) => group.push(original.clone()),
                None => groups.push((key, vec![original.clone()])),
            }
        }
        (groups.len() > 1).then_some(())?;
        let mut earlier = Vec::new();
        let conditions_of = |(_, group): (ScanKey, Vec<Expr>)| {
            let (group, mut conditions) = (Expr::or(group), written.to_vec());
            conditions.splice(at..=at, group.clone().conjuncts());
            conditions.extend(earlier.iter().cloned());
            let (input, truth) = (Box::new(group), Truth::True);
            earlier.push(Expr::IsTruth { input, truth, negated: true });
            conditions
        };
        Some(groups.into_iter().map(conditions_of).collect())
    }
}

/// Returns whether `a` and `b` are equalities or lists on the same columns.
fn has_same_form(a: &Expr, b: &Expr) -> bool {
    if let (Expr::And(a), Expr::And(b)) = (a, b) {
        return a.len() == b.len() && a.iter().zip(b).all(|(a, b)| has_same_form(a, b));
    }
    let column = |condition| match Restriction::of(condition)? {
        (column, Restriction::Compare(CompareOp::Eq, _) | Restriction::List(_)) => Some(column),
        _ => None,
    };
    column(a).is_some() && column(a) == column(b)
}

/// The estimator of the paths of one scan.
struct Costing<'a> {
    scan: PathChooser<'a>,
    selectivity: Selectivity<'a>,
    table_rows: f64,
    /// The number of rows that satisfy all conditions.
    result_rows: f64,
}

impl<'a> Costing<'a> {
    fn new(
        scan: PathChooser<'a>,
        table_rows: f64,
        column: &'a dyn Fn(usize) -> ColumnProfile,
    ) -> Costing<'a> {
        let selectivity = Selectivity { column, values: scan.values };
        let dependence =
            scan.profile.dependence(scan.table, scan.conditions, selectivity, &|_| true);
        let result_rows = table_rows * selectivity.of_all(scan.conditions) * dependence;
        Costing { scan, selectivity, table_rows, result_rows }
    }

    /// Returns the estimate of a scan through `access`, and whether it provides the wanted order.
    fn estimate(&self, access: &Access, is_index_only: bool) -> (Estimate, bool) {
        let (wide, is_ordered) = self.unrefined_estimate(access, is_index_only);
        if !access.has_refinement() {
            return (wide, is_ordered);
        }
        let mut refined = access.clone();
        for span in refined.spans_mut() {
            if let Some(refinement) = span.refinement.take() {
                *span = refinement.span;
            }
        }
        let (narrow, _) = self.unrefined_estimate(&refined, is_index_only);
        (if narrow.total < wide.total { narrow } else { wide }, is_ordered)
    }

    /// Returns the number of searches that cost as much as reading one range of `access`.
    fn refined_ranges_max(&self, access: &Access, is_index_only: bool) -> u32 {
        if !access.has_refinement() {
            return 1;
        }
        let scan = PathChooser { order: &[], settings: PlannerSettings::default(), ..self.scan };
        let (estimate, _) = Costing { scan, ..*self }.unrefined_estimate(access, is_index_only);
        // The searches are the whole startup cost of such a scan.
        (estimate.total / estimate.startup.max(1.0)) as u32
    }

    /// Like [`Costing::estimate`], but ignores the refinements of spans.
    fn unrefined_estimate(&self, access: &Access, is_index_only: bool) -> (Estimate, bool) {
        let PathChooser { table, order, settings, .. } = self.scan;
        let (ranges, examined) = (self.ranges(access), self.rows_examined(access));
        let block = if table.is_cold() { cost::BLOCK_READ } else { 0.0 };
        let in_all_buckets = !table.is_global()
            && matches!(access, Access::Full | Access::KeyRange { buckets: Buckets::All, .. });
        let provided = matching_key_order(table, access, order);
        // Unless a scan reads on from one bucket into the next, it searches the files for each.
        let per_bucket = if access.is_sequential() { 0.0 } else { block };
        let per_range =
            if in_all_buckets { self.all_buckets_cost(per_bucket) } else { cost::SEEK + block };
        let is_index = matches!(
            access,
            Access::Index { .. }
                | Access::Inverted { .. }
                | Access::KeyRange { buckets: Buckets::InKeyOrder, .. }
        );
        let per_row = match (is_index, is_index_only) {
            (false, _) => 1.0,
            (true, false) => cost::INDEX_ROW + block,
            (true, true) => cost::INDEX_ONLY_ROW,
        };
        let (mut startup, mut run) = (ranges * per_range, examined * per_row);
        let is_replaceable =
            is_index && !is_index_only && !matches!(access, Access::KeyRange { .. });
        if is_replaceable && table.is_cold() && order.is_empty() {
            // The reader itself replaces an unselective range of a cold index with a table scan.
            run = run.min(self.table_rows / 2.0);
        }
        // A comparison of the positions of ranges is cheap, and often selects most rows.
        let is_cheap = |condition| self.selectivity.of_range_position(condition).is_some();
        if let Access::Inverted { conditions, buckets, .. } = access
            && !conditions.iter().all(is_cheap)
        {
            run = run.min(self.table_rows * self.in_bucket(buckets, 0) * SEARCH_SHARE_MAX);
        }
        if let Some(provided) = &provided {
            // The sort needs all rows that tie with its last one in the provided columns.
            let columns = order.iter().take(provided.columns);
            let distinct = columns.map(|(at, _)| (self.selectivity.column)((*at).into()).distinct);
            let is_partial = provided.columns < order.len();
            let ties = if is_partial { 1.0 / distinct.product::<f64>() } else { 0.0 };
            // A merge of ranges needs the first row of each.
            let merged = if provided.skipped > 0 { (ranges - 1.0).max(0.0) } else { 0.0 };
            let extra = run * (ties + merged / self.result_rows.max(1.0)).min(1.0);
            let tied = self.result_rows * ties;
            let per_tied_row =
                if tied > 1.0 { cost::sort_row(tied).min(self.scan.sort_row) } else { 0.0 };
            startup += extra + tied * per_tied_row;
            run += (self.result_rows - tied) * per_tied_row - extra;
        }
        let is_enabled = if access.is_sequential() {
            settings.enable_seqscan
        } else {
            settings.enable_indexscan || access.is_point()
        };
        let estimate = Estimate::new(self.result_rows.min(examined), startup, run);
        (estimate.penalized_unless(is_enabled), order.is_empty() || provided.is_some())
    }

    /// Returns the cost of finding one range in every bucket that has rows. `block` is the cost of
    /// the disk read for one bucket, although no more is read than the whole table.
    fn all_buckets_cost(&self, block: f64) -> f64 {
        let table = self.scan.table;
        let distinct = |at: &ColumnIndex| (self.selectivity.column)(usize::from(*at)).distinct;
        let keys: f64 = table.distribution_columns().iter().map(distinct).product();
        let used = keys.min(self.table_rows).min(f64::from(table.buckets().count()));
        cost::ALL_BUCKETS + used * cost::BUCKET + (used * block).min(self.table_rows)
    }

    /// Returns the number of keys or key ranges that `access` reads.
    fn ranges(&self, access: &Access) -> f64 {
        let length = |values: &[Expr]| self.scan.values.list_length(values);
        match access {
            _ if access.is_point() => 1.0,
            Access::Get { keys } => {
                keys.iter().map(|key| key.chunks(1).map(length).product::<f64>()).sum()
            }
            Access::KeyRange { spans, .. } | Access::Index { spans, .. } => {
                let of_column = |values: &KeyValues| match values {
                    KeyValues::AnyOf(values) => length(values),
                    KeyValues::NotDistinct(_) => 1.0,
                };
                spans.iter().map(|span| span.prefix.iter().map(of_column).product::<f64>()).sum()
            }
            Access::Inverted { .. } | Access::Nearest { .. } | Access::Full => 1.0,
        }
    }

    fn rows_examined(&self, access: &Access) -> f64 {
        let table = self.scan.table;
        let in_spans = |spans: &[Span], columns: &[ColumnIndex]| {
            let PathChooser { profile, conditions, .. } = self.scan;
            let is_fixed =
                |column| columns[..fixed_columns(spans).min(columns.len())].contains(&column);
            let independent: f64 =
                spans.iter().map(|span| self.selectivity.of_span(span, columns)).sum();
            (independent * profile.dependence(table, conditions, self.selectivity, &is_fixed))
                .min(1.0)
        };
        let fraction = match access {
            Access::Get { .. } => return self.ranges(access),
            Access::Nearest { .. } | Access::Full => 1.0,
            Access::KeyRange { spans, buckets } => {
                in_spans(spans, &table.primary_key) * self.in_bucket(buckets, fixed_columns(spans))
            }
            Access::Index { index, spans, .. } => {
                let (def, columns) = (&table.indexes[*index], key_columns(&table.indexes[*index]));
                let rows = self.table_rows * in_spans(spans, &columns);
                let is_unique = def.unique && spans.iter().all(|of| of.lists_keys(columns.len()));
                // The predicate of a partial index is usually rare, whatever its type suggests.
                let is_assumed = def.is_partial
                    && (self.selectivity.column)(columns[0].into()).statistics.is_none();
                let rows = if is_assumed {
                    rows / 10.0
                } else if predicate_reads_first_key(table, def) {
                    // The predicate and the span are not independent, so their product is too low.
                    rows.max(self.result_rows)
                } else if def.is_partial {
                    rows
                } else {
                    rows.max(self.unsampled_rows(spans, &columns) * self.ranges(access))
                };
                return if is_unique { rows.min(self.ranges(access)) / 2.0 } else { rows };
            }
            Access::Inverted { conditions, buckets, .. } => {
                let rarest = conditions.iter().map(|of| self.searched(of)).fold(1.0, f64::min);
                rarest / conditions.len() as f64 * self.in_bucket(buckets, 0)
            }
        };
        self.table_rows * fraction
    }

    /// Returns the number of rows that one value of the key on `columns` may have gained since the
    /// table was sampled, if `spans` list such values.
    ///
    /// A status that was absent from the sample can be common by now, whereas a column with many
    /// values spreads the new rows among them. This only raises the cost of the path and not its
    /// number of rows, because a status such as "pending" more often is still absent.
    fn unsampled_rows(&self, spans: &[Span], columns: &[ColumnIndex]) -> f64 {
        let fixed = &columns[..fixed_columns(spans).min(columns.len())];
        let (mut changed, mut values) = (0.0, 1.0);
        for at in fixed {
            let column = (self.selectivity.column)(usize::from(*at));
            if column.statistics.is_none() || spans.iter().any(Span::has_bounds) {
                return 0.0;
            }
            (changed, values) = (column.added_fraction + UNSAMPLED, values * column.distinct);
        }
        self.table_rows * changed / values
    }

    /// Returns the fraction of rows that an inverted index finds for `condition`.
    fn searched(&self, condition: &Expr) -> f64 {
        match condition {
            Expr::Or(branches) => branches.iter().map(|branch| self.searched(branch)).sum(),
            Expr::InList { list, .. } => SEARCH * list.len() as f64,
            Expr::AnyArray { array, .. } => {
                self.selectivity.of_search(condition).unwrap_or_else(|| {
                    SEARCH * self.scan.values.list_length(std::slice::from_ref(&**array))
                })
            }
            _ => {
                let of_terms = self.selectivity.of_search(condition);
                of_terms.or_else(|| self.selectivity.of_range_position(condition)).unwrap_or(SEARCH)
            }
        }
    }

    /// Returns the fraction of rows in `buckets`, among those that have given values in the first
    /// `fixed` columns of the primary key.
    fn in_bucket(&self, buckets: &Buckets, fixed: usize) -> f64 {
        let (Buckets::One(values), table) = (buckets, self.scan.table) else { return 1.0 };
        let others = table.distribution_columns().iter().zip(values);
        let others = others.filter(|(column, _)| !table.primary_key[..fixed].contains(column));
        let equal = |(column, value): (&ColumnIndex, &Expr)| {
            let prefix = vec![KeyValues::AnyOf(vec![value.clone()])];
            self.selectivity.of_span(&Span { prefix, ..Span::default() }, &[*column])
        };
        others.map(equal).product()
    }
}

/// Returns whether `index` is partial, and its predicate reads its first declared column, as in
/// `(total) WHERE total > 990`.
fn predicate_reads_first_key(table: &TableDef, index: &IndexDef) -> bool {
    let (Some(stored), Some(first)) = (index.predicate(), index.declared_columns().first()) else {
        return false;
    };
    let Ok(Some(predicate)) = generation_expr(&table.columns[usize::from(stored)]) else {
        return false;
    };
    predicate.columns().any(|at| at == usize::from(first.column))
}

/// Checks whether `conditions` imply the predicate of a partial index, which is stored as the
/// generated column `predicate` of `table`. Returns the indexes of the conditions that a scan of
/// the index makes redundant, or `None` if the implication cannot be proved.
pub fn implied_by(
    table: &TableDef,
    predicate: ColumnIndex,
    conditions: &[Expr],
) -> Option<Vec<usize>> {
    let is_whole = |condition: &Expr| matches!(condition, Expr::Column { index, .. } if *index == usize::from(predicate));
    if let Some(at) = conditions.iter().position(is_whole) {
        return Some(vec![at]);
    }
    let predicate = generation_expr(&table.columns[usize::from(predicate)]).ok()??;
    // The index may lack rows that satisfy the predicate in this release.
    if basalt_expr::changed_results::is_outdated(table, &predicate) {
        return None;
    }
    let predicate = predicate.fold();
    let normal = normalize(predicate.clone());
    implied_parts(table, normal.conjuncts(), conditions)
        .or_else(|| implied_parts(table, predicate.conjuncts(), conditions))
}

/// Returns the result of [`implied_by`] for the conjunction of `parts`.
fn implied_parts(table: &TableDef, parts: Vec<Expr>, conditions: &[Expr]) -> Option<Vec<usize>> {
    let stored = StoredExpr::all(table);
    // Conditions read a guarded column only if they reject the rows outside its index.
    let is_read = |key: &StoredExpr| {
        conditions.iter().any(|condition| has_part(condition, &|part| *part == key.column))
    };
    let forms = |expr: &Expr| {
        [substitute(&stored, expr.clone(), &|_| false), substitute(&stored, expr.clone(), &is_read)]
    };
    let mut enforced = Vec::new();
    for part in parts {
        let given = match &part {
            Expr::IsNull { input, negated: true } => Some(forms(input)),
            _ => None,
        };
        let is_given = |of: &Expr| given.iter().flatten().any(|value| excludes_null(of, value));
        let indexed = forms(&part);
        let is_same = |condition: &Expr| indexed.iter().any(|form| condition.is_identical(form));
        match conditions.iter().position(is_same) {
            Some(same) => enforced.push(same),
            None if conditions.iter().any(is_given) => {}
            None => {
                let part = plain_spelling(&part);
                if !conditions.iter().any(|condition| implies(&plain_spelling(condition), &part)) {
                    return None;
                }
            }
        }
    }
    Some(enforced)
}

/// Returns `condition` with `1 < a` written as `a > 1`, `a = true` as `a`, and `a = ANY ('{1,2}')`
/// as `a IN (1, 2)`. The [normal form](normalize) keeps them, because they can bound a key.
fn plain_spelling(condition: &Expr) -> Expr {
    /// The longest array that is compared element by element.
    const ELEMENTS_MAX: usize = 100;
    let respelled = |part: &Expr| match part {
        Expr::Compare { op: op @ (CompareOp::Eq | CompareOp::Ne), left, right } => {
            let Datum::Bool(value) = right.as_constant()? else { return None };
            let operand = left.clone();
            Some(if *value == (*op == CompareOp::Eq) { *operand } else { Expr::Not(operand) })
        }
        Expr::AnyArray { left, op: OperatorAction::Compare(op), array, all }
            if *op == if *all { CompareOp::Ne } else { CompareOp::Eq } =>
        {
            let (Datum::Array(values), ty) = (array.as_constant()?, array.ty().element()?) else {
                return None;
            };
            let list = values.iter().map(|value| Expr::constant(value.clone(), ty));
            (1..=ELEMENTS_MAX).contains(&values.len()).then(|| Expr::InList {
                input: left.clone(),
                list: list.collect(),
                negated: *all,
            })
        }
        _ => None,
    };
    let mut plain = condition.clone();
    plain.rewrite(&mut |part| {
        if let Expr::Compare { op, left, right } = part
            && left.as_constant().is_some()
        {
            std::mem::swap(left, right);
            *op = op.commuted();
        }
        if let Some(new) = respelled(part) {
            *part = new;
        }
    });
    plain
}

/// Returns whether `condition` compares `value`, and so cannot be true if that is NULL.
fn excludes_null(condition: &Expr, value: &Expr) -> bool {
    // A row value with a NULL field can equal another, although `IS NOT NULL` is false for it.
    let is_row = matches!(value.ty(), SqlType::Composite(_) | SqlType::Record);
    match condition {
        _ if is_row => false,
        Expr::Or(branches) => branches.iter().all(|branch| excludes_null(branch, value)),
        Expr::Compare { left, right, .. } => **left == *value || **right == *value,
        Expr::InList { input, negated: false, .. }
        | Expr::AnyArray { left: input, op: OperatorAction::Compare(_), all: false, .. } => {
            **input == *value
        }
        _ => false,
    }
}

/// Returns whether `condition` implies `predicate`, if they are the same or both compare one column
/// with constants.
fn implies(condition: &Expr, predicate: &Expr) -> bool {
    if condition.is_identical(predicate) {
        return true;
    }
    if let Expr::Or(branches) = condition {
        return branches.iter().all(|branch| implies(branch, predicate));
    }
    let Some((column, given)) = Restriction::of(condition) else { return false };
    if let Restriction::List(values) = given {
        let equal = |value: &Expr| implies_of_column(column, CompareOp::Eq, value, predicate);
        return values.iter().all(equal);
    }
    let Restriction::Compare(op, value) = given else { return false };
    implies_of_column(column, op, value, predicate)
}

/// Returns whether `predicate` holds whenever comparing `column` with `value` by `op` is true.
fn implies_of_column(column: usize, op: CompareOp, value: &Expr, predicate: &Expr) -> bool {
    let order = |left: &Expr, other: &Expr| {
        let Expr::Column { index, ty, .. } = *left else { return None };
        let fits = |side: &Expr| {
            let constant = side.as_constant().filter(|constant| !constant.is_null())?;
            (index == column && is_key_compatible(ty, side.ty())).then(|| constant.clone())
        };
        Some(compare(ty, &fits(value)?, &fits(other)?))
    };
    let is_lower = |op| matches!(op, CompareOp::Gt | CompareOp::Ge);
    let is_upper = |op| matches!(op, CompareOp::Lt | CompareOp::Le);
    match predicate {
        Expr::Or(any) => any.iter().any(|part| implies_of_column(column, op, value, part)),
        Expr::Compare { op: wanted, left, right } => order(left, right).is_some_and(|order| {
            let is_same_side =
                is_lower(op) && is_lower(*wanted) || is_upper(op) && is_upper(*wanted);
            (op == CompareOp::Eq || is_same_side) && wanted.holds(order)
                || op == *wanted && order.is_eq()
        }),
        Expr::InList { input, list, negated } if op == CompareOp::Eq => {
            let orders: Option<Vec<_>> = list.iter().map(|other| order(input, other)).collect();
            orders.is_some_and(|orders| orders.iter().any(|order| order.is_eq()) != *negated)
        }
        // `pg_dump` writes a list in this form.
        Expr::AnyArray { left, op: OperatorAction::Compare(wanted), array, all }
            if op == CompareOp::Eq =>
        {
            let (Some(Datum::Array(list)), Some(ty)) = (array.as_constant(), array.ty().element())
            else {
                return false;
            };
            let holds = |other: &Datum| {
                order(left, &Expr::constant(other.clone(), ty))
                    .is_some_and(|order| wanted.holds(order))
            };
            if *all { list.iter().all(holds) } else { list.iter().any(holds) }
        }
        _ => false,
    }
}

/// Returns the leading columns of an index that conditions can bound.
fn indexed_columns(table: &TableDef, index: &IndexDef) -> Vec<ColumnIndex> {
    // Descending keys do not order arrays with equal elements by their dimensions.
    let is_ordered = |c: &&IndexColumn| {
        !c.descending || table.columns[usize::from(c.column)].ty.element().is_none()
    };
    index.declared_columns().iter().take_while(is_ordered).map(|c| c.column).collect()
}

/// Returns whether `column` is part of the primary key or of an index of `table`.
pub fn is_indexed(table: &TableDef, column: usize) -> bool {
    let indexed = table.indexes.iter().flat_map(|index| &index.columns).map(|key| &key.column);
    table.primary_key.iter().chain(indexed).any(|at| usize::from(*at) == column)
}
