//! Access path selection: chooses between point lookups, key ranges and a full scan.
//!
//! A condition of the form `column = value`, `column < value`, `column IN (…)`,
//! `column = ANY (array)` or `column LIKE 'abc%'` can bound a key if its value is row-independent.
//! The paths, in order of preference, are:
//!
//! 1. Point lookups ([`Access::Get`]), if every primary key column has an equality. At most one may
//!    have a list of values.
//! 2. The primary key range or secondary index with the best [`score`]. A unique index with
//!    equalities on all columns scores double. The primary key wins a tie only if its range is
//!    confined to known buckets and the index enforces no other condition.
//! 3. A scan of one bucket, then a full scan.
//!
//! A search of an inverted index replaces 2 and 3, unless the range [is selective](is_selective).
//!
//! A range of either kind reads only the [`Buckets`] that the conditions allow.

use basalt_catalog::ddl::generation_expr;
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr};
use basalt_types::schema::{ColumnIndex, IndexColumn, IndexDef, TableDef};
use basalt_types::{Datum, FormatSettings, KeyOrder, SqlType, memcomparable};
use itertools::Itertools;

use super::physical::{Access, BoundExpr, Buckets, RangeExprs};
use crate::inverted_search::Searchable;

/// An access path and the conditions that it enforces.
pub struct AccessPath {
    pub access: Access,
    /// The indexes, in the scan's list of conditions, of the conditions that every row found by
    /// this path satisfies. They need not be rechecked by a filter.
    pub enforced: Vec<usize>,
}

/// The maximum length of an IN list for a primary key scan that is not confined to one bucket. The
/// limit is low because such a scan searches every bucket once per value.
const VALUES_IN_ALL_BUCKETS_MAX: usize = 16;

/// The sargable conditions of a scan, that is, the conditions that can bound a key.
struct SargableConditions<'c> {
    bounds: Vec<ColumnBound<'c>>,
    lists: Vec<ListCondition<'c>>,
}

/// A condition that restricts a column to a list of values.
struct ListCondition<'c> {
    /// The index of this condition in the scan's list of `WHERE` conjuncts.
    at: usize,
    column: ColumnIndex,
    /// The allowed values. An array stands for its elements.
    values: Vec<&'c Expr>,
}

/// A condition that compares a column with a row-independent value.
struct ColumnBound<'c> {
    /// The index of this condition in the scan's list of `WHERE` conjuncts.
    at: usize,
    column: ColumnIndex,
    op: CompareOp,
    value: &'c Expr,
}

/// The cost of searching every bucket for a primary key range, in units of one point lookup.
const ALL_BUCKETS_COST: f64 = 1_000.0;

/// Returns the cost of finding the rows that satisfy `conditions`, in units of one point lookup.
/// Returns `None` if the chosen access path is a full scan or has no equality on its first key
/// column.
pub fn lookup_cost(table: &TableDef, conditions: &[Expr]) -> Option<f64> {
    choose(table, conditions).lookup_cost()
}

impl AccessPath {
    /// Returns the cost of this path as [`lookup_cost`] defines it.
    pub fn lookup_cost(&self) -> Option<f64> {
        let (range, cost) = match &self.access {
            Access::Get { .. } | Access::Inverted { .. } => return Some(1.0),
            Access::KeyRange { range, buckets: Buckets::All } => (range, ALL_BUCKETS_COST),
            Access::KeyRange { range, .. } | Access::Index { range, .. } => (range, 1.0),
            Access::Full => return None,
        };
        (!range.equal.is_empty()).then_some(cost)
    }
}

/// Returns whether `conditions` confine the rows of a sharded `table` to one bucket.
pub fn is_in_one_bucket(table: &TableDef, conditions: &[Expr]) -> bool {
    !table.distribution_columns().is_empty()
        && one_bucket(table, &SargableConditions::new(table, conditions).bounds).is_some()
}

/// Replaces indexed expressions in `conditions` with the hidden columns that store them, so that
/// expression indexes can match.
pub fn substitute_index_exprs(table: &TableDef, mut conditions: Vec<Expr>) -> Vec<Expr> {
    let hidden = table.columns.iter().enumerate().filter(|(_, column)| column.hidden);
    let computed = hidden.filter_map(|(index, column)| {
        let value = generation_expr(column).ok()??.fold();
        let is_column = matches!(value, Expr::Column { .. });
        let column = Expr::Column { index, ty: column.ty, typmod: column.typmod };
        (!is_column).then_some((value, column))
    });
    for (value, column) in computed.collect::<Vec<_>>() {
        for condition in &mut conditions {
            condition.rewrite(&mut |part| {
                if part.is_identical(&value) {
                    *part = column.clone();
                }
            });
        }
    }
    conditions
}

/// Chooses the best access path. `conditions` are over the table's columns, and should have been
/// passed through [`substitute_index_exprs`].
pub fn choose(table: &TableDef, conditions: &[Expr]) -> AccessPath {
    let prefixes: Vec<Expr> = conditions.iter().filter_map(like_prefix_bounds).flatten().collect();
    // Append the bounds implied by LIKE patterns. A path can enforce these bounds, but the pattern
    // itself must remain a filter.
    let mut path = match prefixes.is_empty() {
        true => choose_by(table, conditions),
        false => choose_by(table, &[conditions, &prefixes].concat()),
    };
    let uses_prefix = path.enforced.iter().any(|at| *at >= conditions.len());
    path.enforced.retain(|at| *at < conditions.len());
    if uses_prefix || is_selective(table, &path.access) {
        return path;
    }
    inverted_path(table, conditions).unwrap_or(path)
}

/// Returns whether `access` is expected to find fewer rows than the search of an inverted index. It
/// must fix a column that has many values and does not merely select a bucket, as a tenant does.
fn is_selective(table: &TableDef, access: &Access) -> bool {
    let has_many_values = |column: ColumnIndex| {
        !table.distribution_columns().contains(&column)
            && !matches!(table.columns[usize::from(column)].ty, SqlType::Bool | SqlType::Enum(_))
    };
    match access {
        Access::Get { .. } => true,
        Access::KeyRange { range, .. } => {
            table.primary_key.iter().copied().take(range.fixed_columns()).any(has_many_values)
        }
        Access::Index { index, range, .. } => {
            let columns = table.indexes[*index].columns.iter().map(|key| key.column);
            columns.take(range.fixed_columns()).any(has_many_values)
        }
        Access::Inverted { .. } | Access::Full => false,
    }
}

/// Returns a search of the inverted index that can use the most `conditions`, if any can.
pub fn inverted_path(table: &TableDef, conditions: &[Expr]) -> Option<AccessPath> {
    let usable = table.indexes.iter().enumerate().filter(|(_, def)| {
        !def.is_tree()
            && def.predicate().is_none_or(|at| implied_by(table, at, conditions).is_some())
    });
    let searches = usable.map(|(index, def)| {
        let searchable = Searchable::new(table, def, FormatSettings::defaults());
        let is_useful =
            |of: &&Expr| searchable.search(of).is_some_and(|search| !search.is_futile());
        (index, conditions.iter().filter(is_useful).collect::<Vec<_>>())
    });
    let (index, searched) = searches.rev().max_by_key(|(_, searched)| searched.len())?;
    let bucket = one_bucket(table, &SargableConditions::new(table, conditions).bounds);
    let buckets = bucket.filter(|_| !table.is_global()).unwrap_or(Buckets::All);
    let conditions: Vec<Expr> = searched.into_iter().cloned().collect();
    let access =
        (!conditions.is_empty()).then_some(Access::Inverted { index, conditions, buckets })?;
    Some(AccessPath { access, enforced: Vec::new() })
}

/// Derives `column >= 'abc'` and `column < 'abd'` from `column LIKE 'abc%'`. Returns `None` for
/// other conditions.
fn like_prefix_bounds(condition: &Expr) -> Option<[Expr; 2]> {
    let Expr::Like { input, pattern, escape: None, negated: false, case_insensitive: false } =
        condition
    else {
        return None;
    };
    let Some(Datum::Text(pattern)) = pattern.as_constant() else { return None };
    let prefix: String = pattern.chars().take_while(|c| !matches!(c, '%' | '_' | '\\')).collect();
    let (Expr::Column { .. }, Some(last)) = (&**input, prefix.chars().next_back()) else {
        return None;
    };
    let next = char::from_u32(u32::from(last) + 1)?;
    let end = format!("{}{next}", &prefix[..prefix.len() - last.len_utf8()]);
    let compare = |op, value: &str| Expr::Compare {
        op,
        left: input.clone(),
        right: Box::new(Expr::constant(Datum::text(value), SqlType::Text)),
    };
    Some([compare(CompareOp::Ge, &prefix), compare(CompareOp::Lt, &end)])
}

fn choose_by(table: &TableDef, conditions: &[Expr]) -> AccessPath {
    let sargable = SargableConditions::new(table, conditions);
    if let Some(path) = point_lookup_path(table, &sargable) {
        return path;
    }
    let (mut key, mut enforced) = range(&sargable, &table.primary_key);
    let buckets = buckets_of_range(table, &sargable, &table.primary_key, &key);
    if buckets == Buckets::All && !fits_all_buckets(table, &key) {
        (key, enforced) =
            range(&SargableConditions { lists: Vec::new(), ..sargable }, &table.primary_key);
    }
    if let Some((path, found)) = best_index(table, conditions) {
        let enforces_more = path.enforced.iter().any(|at| !enforced.contains(at));
        // A primary key range that is not confined must be searched in every bucket.
        let wins_tie = enforces_more || buckets == Buckets::All;
        if found > score(&key) || found == score(&key) && wins_tie {
            return path;
        }
    }
    let is_full = buckets == Buckets::All || table.distribution_columns().is_empty();
    let access = match enforced.is_empty() && is_full {
        true => Access::Full,
        false => Access::KeyRange { range: key, buckets },
    };
    AccessPath { access, enforced }
}

/// Returns the buckets that can have rows in `range`, which is a range of a key on `columns`, given
/// the `sargable` conditions.
fn buckets_of_range(
    table: &TableDef,
    sargable: &SargableConditions<'_>,
    columns: &[ColumnIndex],
    range: &RangeExprs,
) -> Buckets {
    let fixed = &columns[..range.fixed_columns()];
    let is_fixed = table.distribution_columns().iter().all(|column| fixed.contains(column));
    let others = if is_fixed { Buckets::PerValue } else { Buckets::All };
    one_bucket(table, &sargable.bounds).unwrap_or(others)
}

/// Returns the access to `range` of the index at position `index` of `table`. For a partial index,
/// the range includes the predicate column.
fn index_access(
    table: &TableDef,
    sargable: &SargableConditions<'_>,
    index: usize,
    range: RangeExprs,
) -> Access {
    let def = &table.indexes[index];
    let columns: Vec<ColumnIndex> = def.columns.iter().map(|key| key.column).collect();
    let is_global_key =
        range.fixed_columns() == columns.len() && table.global_index(def.id).is_some();
    let buckets = match buckets_of_range(table, sargable, &columns, &range) {
        _ if table.distribution_columns().is_empty() => Buckets::All,
        Buckets::All if is_global_key => Buckets::FromGlobalIndex,
        buckets => buckets,
    };
    Access::Index { index, range, buckets }
}

/// Returns a path that scans the non-partial index at position `index` of `table`, for a query that
/// needs the index's sort order. `conditions` narrow the key range where possible. If the first
/// column after the equality prefix has no other bound, an `IS NOT NULL` condition on that column
/// becomes one.
pub fn ordered_index_path(table: &TableDef, index: usize, conditions: &[Expr]) -> AccessPath {
    let columns = indexed_columns(table, &table.indexes[index]);
    let sargable = SargableConditions::new(table, conditions);
    let (mut range, mut enforced) = range(&sargable, &columns);
    let next = columns.get(range.equal.len()).map(|column| usize::from(*column));
    let is_not_null_test = |condition: &Expr| match condition {
        Expr::IsNull { input, negated: true } => {
            matches!(&**input, Expr::Column { index, .. } if Some(*index) == next)
        }
        _ => false,
    };
    if range.in_list.is_empty() && range.lower.is_none() && range.upper.is_none() {
        let not_null: Vec<usize> = conditions.iter().positions(is_not_null_test).collect();
        range.is_not_null = !not_null.is_empty();
        enforced.extend(not_null);
    }
    AccessPath { access: index_access(table, &sargable, index, range), enforced }
}

/// Scores the selectivity of a range: two points per equality column, and one for a bound or list
/// on the next column.
fn score(range: &RangeExprs) -> usize {
    let is_bounded = !range.in_list.is_empty() || range.lower.is_some() || range.upper.is_some();
    2 * range.equal.len() + usize::from(is_bounded)
}

/// Determines how much of the `wanted` sort order `access` provides. Returns the type and key order
/// of each leading `wanted` column that it provides, and whether the keys must be read backward.
/// Key columns fixed by equalities are skipped. Returns `None` if no column matches.
pub fn matching_key_order(
    table: &TableDef,
    access: &Access,
    wanted: impl Iterator<Item = (ColumnIndex, KeyOrder)>,
) -> Option<(Vec<(SqlType, KeyOrder)>, bool)> {
    let primary = table.primary_key.iter().map(|column| (*column, KeyOrder::ASCENDING));
    let keys: Vec<(ColumnIndex, KeyOrder)> = match access {
        Access::Get { .. } | Access::Inverted { .. } => return None,
        Access::Full => primary.collect(),
        Access::KeyRange { range, .. } => primary.skip(range.fixed_columns()).collect(),
        Access::Index { index, range, .. } => {
            let indexed = table.indexes[*index].columns.iter().map(|c| (c.column, c.order()));
            indexed.chain(primary).skip(range.fixed_columns()).collect()
        }
    };
    let (mut columns, mut is_reversed) = (Vec::new(), None);
    for ((column, wanted), (key, order)) in wanted.zip(keys) {
        let def = &table.columns[usize::from(column)];
        let reverses = wanted.descending != order.descending;
        let has_nulls_there = (wanted.nulls_first != order.nulls_first) == reverses;
        // Key order differs from sort order for arrays with equal elements but different
        // dimensions.
        let is_ordered = def.ty.element().is_none() && (has_nulls_there || !def.nullable);
        if column != key || !is_ordered || is_reversed.is_some_and(|sargable| sargable != reverses)
        {
            break;
        }
        is_reversed = Some(reverses);
        columns.push((def.ty, order));
    }
    Some((columns, is_reversed?))
}

impl<'c> SargableConditions<'c> {
    fn new(table: &TableDef, conditions: &'c [Expr]) -> SargableConditions<'c> {
        let conditions = || conditions.iter().enumerate();
        SargableConditions {
            bounds: conditions().filter_map(|(at, c)| as_column_bound(table, at, c)).collect(),
            lists: conditions().filter_map(|(at, c)| as_list_condition(table, at, c)).collect(),
        }
    }
}

/// Recognizes `condition` as `column IN (…)` or `column = ANY (array)` with values that can be used
/// as keys, or returns `None`. `at` is the condition's index in the scan's list, and is stored in
/// the result.
fn as_list_condition<'c>(
    table: &TableDef,
    at: usize,
    condition: &'c Expr,
) -> Option<ListCondition<'c>> {
    let (input, values): (&Expr, Vec<&Expr>) = match condition {
        Expr::InList { input, list, negated: false } => (input, list.iter().collect()),
        Expr::AnyArray { left, op: OperatorAction::Compare(CompareOp::Eq), array, all: false } => {
            (left, vec![array])
        }
        _ => return None,
    };
    let Expr::Column { index, .. } = input.without_equivalent_collation() else { return None };
    let ty = table.columns.get(*index)?.ty;
    let fits = |value: &&Expr| {
        let of_list = value.ty().element().filter(|_| matches!(condition, Expr::AnyArray { .. }));
        let is_fixed = value.is_row_independent() && !value.is_volatile();
        is_fixed && ty.element().is_none() && is_key_compatible(ty, of_list.unwrap_or(value.ty()))
    };
    let column = ColumnIndex::try_from(*index).ok()?;
    values.iter().all(fits).then_some(ListCondition { at, column, values })
}

/// Recognizes `condition` as a comparison of a column with a row-independent value that can bound a
/// key range, or returns `None`. `at` is the condition's index in the scan's list, and is stored in
/// the result.
fn as_column_bound<'c>(
    table: &TableDef,
    at: usize,
    condition: &'c Expr,
) -> Option<ColumnBound<'c>> {
    let Expr::Compare { op, left, right } = condition else { return None };
    if *op == CompareOp::Ne {
        return None;
    }
    // A volatile expression cannot be a bound, because it has a different value for each row.
    let is_fixed = |value: &Expr| value.is_row_independent() && !value.is_volatile();
    let sides = (left.without_equivalent_collation(), right.without_equivalent_collation());
    let (column, op, value) = match sides {
        (Expr::Column { index, .. }, value) if is_fixed(value) => (*index, *op, value),
        (value, Expr::Column { index, .. }) if is_fixed(value) => (*index, op.commuted(), value),
        _ => return None,
    };
    let ty = table.columns.get(column)?.ty;
    let column = ColumnIndex::try_from(column).ok()?;
    is_key_compatible(ty, value.ty()).then_some(ColumnBound { at, column, op, value })
}

/// Returns whether a value of type `value` can be coerced to a key of type `column`, or recognized
/// as out of range.
pub fn is_key_compatible(column: SqlType, value: SqlType) -> bool {
    let is_integer = |ty| matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8);
    let is_text = |ty| matches!(ty, SqlType::Text | SqlType::Varchar | SqlType::Name);
    let has_same_order = column.sort_collation() == value.sort_collation();
    let (column, value) = (column.uncollated(), value.uncollated());
    memcomparable::is_orderable(column)
        && has_same_order
        && (column == value
            || (is_integer(column) && is_integer(value))
            || (is_text(column) && is_text(value)))
}

fn equal_to<'c, 'b>(
    bounds: &'b [ColumnBound<'c>],
    column: ColumnIndex,
) -> Option<&'b ColumnBound<'c>> {
    bounds.iter().find(|bound| bound.column == column && bound.op == CompareOp::Eq)
}

/// Returns a path that fetches rows by their full primary key. Returns `None` unless `sargable` has
/// an equality for every key column, except that one column may have a list of values instead.
fn point_lookup_path(table: &TableDef, sargable: &SargableConditions<'_>) -> Option<AccessPath> {
    let (mut keys, mut enforced) = (vec![Vec::new()], Vec::new());
    for column in &table.primary_key {
        if let Some(bound) = equal_to(&sargable.bounds, *column) {
            keys.iter_mut().for_each(|key| key.push(bound.value.clone()));
            enforced.push(bound.at);
            continue;
        }
        let list = sargable.lists.iter().find(|list| list.column == *column)?;
        let [key] = &keys[..] else { return None };
        let with = |value: &&Expr| key.iter().chain([*value]).cloned().collect();
        keys = list.values.iter().map(with).collect();
        enforced.push(list.at);
    }
    Some(AccessPath { access: Access::Get { keys }, enforced })
}

/// Returns the one bucket that can hold matching rows if `bounds` has an equality for every
/// distribution column of `table`, and `None` otherwise.
fn one_bucket(table: &TableDef, bounds: &[ColumnBound<'_>]) -> Option<Buckets> {
    let values: Option<Vec<Expr>> = table
        .distribution_columns()
        .iter()
        .map(|column| equal_to(bounds, *column).map(|bound| bound.value.clone()))
        .collect();
    values.map(Buckets::One)
}

/// Returns whether the IN list of a primary key range, if it has one, is known to be short enough
/// for a scan of all buckets, which searches each bucket once per value.
fn fits_all_buckets(table: &TableDef, range: &RangeExprs) -> bool {
    let Some(column) = table.primary_key.get(range.equal.len()) else { return true };
    let ty = table.columns[usize::from(*column)].ty;
    range.in_list.len() <= VALUES_IN_ALL_BUCKETS_MAX
        && range.in_list.iter().all(|value| is_key_compatible(ty, value.ty()))
}

/// Builds the key range that the `sargable` conditions select in an index on `columns`: equalities
/// on the leading columns, then a list or bounds on the next one. Also returns the indexes of the
/// conditions that the range enforces.
fn range(sargable: &SargableConditions<'_>, columns: &[ColumnIndex]) -> (RangeExprs, Vec<usize>) {
    let SargableConditions { bounds, lists } = sargable;
    let mut range = RangeExprs::default();
    let mut enforced = Vec::new();
    for column in columns {
        if let Some(bound) = equal_to(bounds, *column) {
            range.equal.push(bound.value.clone());
            enforced.push(bound.at);
            continue;
        }
        if let Some(list) = lists.iter().find(|list| list.column == *column) {
            range.in_list = list.values.iter().copied().cloned().collect();
            enforced.push(list.at);
            break;
        }
        for bound in bounds.iter().filter(|bound| bound.column == *column) {
            let limit = BoundExpr {
                value: bound.value.clone(),
                inclusive: matches!(bound.op, CompareOp::Le | CompareOp::Ge),
            };
            let end = match bound.op {
                CompareOp::Gt | CompareOp::Ge => &mut range.lower,
                _ => &mut range.upper,
            };
            if end.is_none() {
                *end = Some(limit);
                enforced.push(bound.at);
            }
        }
        break;
    }
    (range, enforced)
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
    let predicate = generation_expr(&table.columns[usize::from(predicate)]).ok()??.fold();
    let parts = match predicate {
        Expr::And(parts) => parts,
        part => vec![part],
    };
    let mut enforced = Vec::new();
    for part in parts {
        // A comparison implies that its operands are not NULL.
        let given = match &part {
            Expr::IsNull { input, negated: true } => {
                substitute_index_exprs(table, vec![Expr::clone(input)]).pop()
            }
            _ => None,
        };
        let is_given = |condition: &Expr| {
            let Expr::Compare { left, right, .. } = condition else { return false };
            [left, right].into_iter().any(|side| Some(&**side) == given.as_ref())
        };
        let part = substitute_index_exprs(table, vec![part]).pop()?;
        match conditions.iter().position(|condition| condition.is_identical(&part)) {
            Some(same) => enforced.push(same),
            None if conditions.iter().any(is_given) => {}
            None => return None,
        }
    }
    Some(enforced)
}

/// Returns the leading columns of an index that conditions can bound.
fn indexed_columns(table: &TableDef, index: &IndexDef) -> Vec<ColumnIndex> {
    // Descending keys do not order arrays with equal elements by their dimensions.
    let is_ordered = |c: &&IndexColumn| {
        !c.descending || table.columns[usize::from(c.column)].ty.element().is_none()
    };
    index.declared_columns().iter().take_while(is_ordered).map(|c| c.column).collect()
}

/// Chooses the secondary index that `conditions` restrict the most. Returns its access path and its
/// selectivity [`score`] (higher is better), or `None` if no index is usable.
fn best_index(table: &TableDef, conditions: &[Expr]) -> Option<(AccessPath, usize)> {
    let sargable = SargableConditions::new(table, conditions);
    let mut best: Option<(AccessPath, usize)> = None;
    for (index, def) in table.indexes.iter().enumerate().filter(|(_, def)| def.is_tree()) {
        let columns = indexed_columns(table, def);
        let (mut range, mut enforced) = range(&sargable, &columns);
        let mut score = score(&range);
        if def.unique && range.equal.len() == columns.len() {
            score *= 2;
        }
        if let Some(predicate) = def.predicate() {
            let Some(implied) = implied_by(table, predicate, conditions) else { continue };
            enforced.extend(implied);
            range.equal.insert(0, Expr::constant(Datum::Bool(true), SqlType::Bool));
        }
        if enforced.is_empty() {
            continue;
        }
        if best.as_ref().is_none_or(|(_, best)| score > *best) {
            let access = index_access(table, &sargable, index, range);
            best = Some((AccessPath { access, enforced }, score));
        }
    }
    best
}
