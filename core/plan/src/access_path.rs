//! How to find the rows of a table that satisfy conditions: whole key, range of a key, or all.
//!
//! A condition `column = value`, `column < value`, `column IN (…)`, `column = ANY (array)` or `column LIKE 'abc%'` whose
//! value depends on no row bounds a key. Paths, best first:
//!
//! 1. every column of the primary key is equal to something, at most one of them to one of several values: single rows
//!    ([`Access::Get`]);
//! 2. the distribution columns are equal to something and the key begins with bounds: a range in one bucket;
//! 3. the index with the best [`score`]; a unique one with all columns equal counts double;
//! 4. a range of the primary key in every bucket; one bucket; everything.

use basalt_catalog::ddl::generation_of;
use basalt_expr::operator::Action;
use basalt_expr::{CompareOp, Expr};
use basalt_types::schema::{ColumnIndex, IndexColumn, IndexDef, TableDef};
use basalt_types::{Datum, KeyOrder, SqlType, memcomparable};
use itertools::Itertools;

use super::physical::{Access, Buckets, Limit, RangeExprs};

/// A path and the conditions it leaves to be checked.
pub struct Path {
    pub access: Access,
    /// Positions of the conditions that the path ensures.
    pub ensured: Vec<usize>,
}

/// Most keys that one `Get` looks up.
const KEYS_MAX: usize = 1_000;

/// Most values of which one is looked for in every bucket.
const VALUES_IN_ALL_BUCKETS_MAX: usize = 16;

/// What conditions say about columns.
struct Known<'c> {
    bounds: Vec<Bound<'c>>,
    lists: Vec<Listed<'c>>,
}

/// A condition by which a column has one of some values.
struct Listed<'c> {
    /// Position among the conditions.
    at: usize,
    column: ColumnIndex,
    /// An array gives its elements.
    values: Vec<&'c Expr>,
}

/// A condition that bounds a column.
struct Bound<'c> {
    /// Position among the conditions.
    at: usize,
    column: ColumnIndex,
    op: CompareOp,
    value: &'c Expr,
}

/// A range of the primary key is looked for in each bucket: that takes as long as so many rows by their whole key.
const ALL_BUCKETS: f64 = 1_000.0;

/// Whether conditions over a table's columns find its rows without a look at many others: then the work of that, where
/// 1 is that of one row by its key.
pub fn lookup_work(table: &TableDef, conditions: &[Expr]) -> Option<f64> {
    let (range, work) = match choose(table, conditions).access {
        Access::Get { .. } => return Some(1.0),
        Access::Index { range, .. } => (range, 1.0),
        Access::KeyRange { range, buckets } => {
            (range, if buckets.is_one() { 1.0 } else { ALL_BUCKETS })
        }
        Access::Full => return None,
    };
    (!range.equal.is_empty()).then_some(work)
}

/// The conditions with the columns of indexes in the place of the expressions that they are for.
pub fn over_expressions(table: &TableDef, mut conditions: Vec<Expr>) -> Vec<Expr> {
    let hidden = table.columns.iter().enumerate().filter(|(_, column)| column.hidden);
    let computed = hidden.filter_map(|(index, column)| {
        let value = generation_of(column).ok()??.fold();
        let is_column = matches!(value, Expr::Column { .. });
        let column = Expr::Column { index, ty: column.ty, typmod: column.typmod };
        (!is_column).then_some((value, column))
    });
    for (value, column) in computed.collect::<Vec<_>>() {
        for condition in &mut conditions {
            condition.rewrite(&mut |part| {
                if part.is_same(&value) {
                    *part = column.clone();
                }
            });
        }
    }
    conditions
}

/// Chooses the path for conditions over a table's columns, and [over those of its indexes](over_expressions).
pub fn choose(table: &TableDef, conditions: &[Expr]) -> Path {
    let prefixes: Vec<Expr> = conditions.iter().filter_map(begins_with).flatten().collect();
    if prefixes.is_empty() {
        return choose_by(table, conditions);
    }
    // What a pattern implies stands behind the conditions: a path ensures it, but not the pattern.
    let mut path = choose_by(table, &[conditions, &prefixes].concat());
    path.ensured.retain(|at| *at < conditions.len());
    path
}

/// `column >= 'abc' AND column < 'abd'`, for `column LIKE 'abc%'`.
fn begins_with(condition: &Expr) -> Option<[Expr; 2]> {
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

fn choose_by(table: &TableDef, conditions: &[Expr]) -> Path {
    let known = Known::new(table, conditions);
    if let Some(path) = whole_key(table, &known) {
        return path;
    }
    let bucket = one_bucket(table, &known.bounds);
    let (mut key, mut key_ensured) = range(&known, &table.primary_key);
    if bucket.is_none() && !fits_all_buckets(table, &key) {
        (key, key_ensured) = range(&Known { lists: Vec::new(), ..known }, &table.primary_key);
    }
    let key_bounded = !key_ensured.is_empty();
    if let (Some(bucket), true) = (&bucket, key_bounded) {
        let buckets = bucket.clone();
        return Path { access: Access::KeyRange { range: key, buckets }, ensured: key_ensured };
    }
    let index = best_index(table, conditions);
    match index {
        // A range of the primary key is looked for in each bucket.
        Some((path, found)) if found >= score(&key) || !key_bounded => path,
        _ if key_bounded => Path {
            access: Access::KeyRange { range: key, buckets: Buckets::All },
            ensured: key_ensured,
        },
        _ => match bucket {
            Some(buckets) if !table.distribution_columns().is_empty() => Path {
                access: Access::KeyRange { range: RangeExprs::default(), buckets },
                ensured: Vec::new(),
            },
            _ => Path { access: Access::Full, ensured: Vec::new() },
        },
    }
}

/// A scan of an index that is not partial, for the sake of its order. Where nothing else bounds it, it leaves out NULLs of
/// the column that it is ordered by if a condition does.
pub fn in_order_of(table: &TableDef, index: usize, conditions: &[Expr]) -> Path {
    let columns = indexed_columns(table, &table.indexes[index]);
    let (mut range, mut ensured) = range(&Known::new(table, conditions), &columns);
    let next = columns.get(range.equal.len()).map(|column| usize::from(*column));
    let is_it = |condition: &Expr| match condition {
        Expr::IsNull { input, negated: true } => {
            matches!(&**input, Expr::Column { index, .. } if Some(*index) == next)
        }
        _ => false,
    };
    if range.among.is_empty() && range.lower.is_none() && range.upper.is_none() {
        let not_null: Vec<usize> = conditions.iter().positions(is_it).collect();
        range.is_not_null = !not_null.is_empty();
        ensured.extend(not_null);
    }
    Path { access: Access::Index { index, range }, ensured }
}

/// How well a range tells rows: a column with a value counts more than one with bounds.
fn score(range: &RangeExprs) -> usize {
    let is_bounded = !range.among.is_empty() || range.lower.is_some() || range.upper.is_some();
    2 * range.equal.len() + usize::from(is_bounded)
}

/// Compares a wanted order of rows with that of the keys which a path reads, after their equality prefix. Returns the type
/// and key order of each leading column that agrees, and whether the keys have to be read backwards; `None` if none agrees.
pub fn matching_key_order(
    table: &TableDef,
    access: &Access,
    wanted: impl Iterator<Item = (ColumnIndex, KeyOrder)>,
) -> Option<(Vec<(SqlType, KeyOrder)>, bool)> {
    let primary = table.primary_key.iter().map(|column| (*column, KeyOrder::ASCENDING));
    let keys: Vec<(ColumnIndex, KeyOrder)> = match access {
        Access::Get { .. } => return None,
        Access::Full => primary.collect(),
        Access::KeyRange { range, .. } => primary.skip(range.fixed_columns()).collect(),
        Access::Index { index, range } => {
            let indexed = table.indexes[*index].columns.iter().map(|c| (c.column, c.order()));
            indexed.chain(primary).skip(range.fixed_columns()).collect()
        }
    };
    let (mut columns, mut is_reversed) = (Vec::new(), None);
    for ((column, wanted), (key, order)) in wanted.zip(keys) {
        let def = &table.columns[usize::from(column)];
        let reverses = wanted.descending != order.descending;
        let has_nulls_there = (wanted.nulls_first != order.nulls_first) == reverses;
        // Arrays with the same elements are not in the order of their dimensions.
        let is_ordered = def.ty.element().is_none() && (has_nulls_there || !def.nullable);
        if column != key || !is_ordered || is_reversed.is_some_and(|known| known != reverses) {
            break;
        }
        is_reversed = Some(reverses);
        columns.push((def.ty, order));
    }
    Some((columns, is_reversed?))
}

impl<'c> Known<'c> {
    fn new(table: &TableDef, conditions: &'c [Expr]) -> Known<'c> {
        let conditions = || conditions.iter().enumerate();
        Known {
            bounds: conditions().filter_map(|(at, c)| bound(table, at, c)).collect(),
            lists: conditions().filter_map(|(at, c)| listed(table, at, c)).collect(),
        }
    }
}

/// Reads `column IN (…)` and `column = ANY (array)`.
fn listed<'c>(table: &TableDef, at: usize, condition: &'c Expr) -> Option<Listed<'c>> {
    let (input, values): (&Expr, Vec<&Expr>) = match condition {
        Expr::InList { input, list, negated: false } => (input, list.iter().collect()),
        Expr::AnyArray { left, op: Action::Compare(CompareOp::Eq), array, all: false } => {
            (left, vec![array])
        }
        _ => return None,
    };
    let Expr::Column { index, .. } = input else { return None };
    let ty = table.columns.get(*index)?.ty;
    let fits = |value: &&Expr| {
        let of_list = value.ty().element().filter(|_| matches!(condition, Expr::AnyArray { .. }));
        let is_fixed = value.is_row_independent() && !value.is_volatile();
        is_fixed && ty.element().is_none() && fits_key(ty, of_list.unwrap_or(value.ty()))
    };
    let column = ColumnIndex::try_from(*index).ok()?;
    (values.len() <= KEYS_MAX && values.iter().all(fits)).then_some(Listed { at, column, values })
}

/// Reads a condition as a bound of a column, if it is one that keys can express.
fn bound<'c>(table: &TableDef, at: usize, condition: &'c Expr) -> Option<Bound<'c>> {
    let Expr::Compare { op, left, right } = condition else { return None };
    if *op == CompareOp::Ne {
        return None;
    }
    // A volatile one has another value for each row.
    let is_fixed = |value: &Expr| value.is_row_independent() && !value.is_volatile();
    let (column, op, value) = match (left.as_ref(), right.as_ref()) {
        (Expr::Column { index, .. }, value) if is_fixed(value) => (*index, *op, value),
        (value, Expr::Column { index, .. }) if is_fixed(value) => (*index, op.commuted(), value),
        _ => return None,
    };
    let ty = table.columns.get(column)?.ty;
    let column = ColumnIndex::try_from(column).ok()?;
    fits_key(ty, value.ty()).then_some(Bound { at, column, op, value })
}

/// Whether a value of one type can be made a key of another, or known to lie outside of it.
fn fits_key(column: SqlType, value: SqlType) -> bool {
    let is_integer = |ty| matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8);
    let is_text = |ty| matches!(ty, SqlType::Text | SqlType::Varchar | SqlType::Name);
    memcomparable::is_orderable(column)
        && (column == value
            || (is_integer(column) && is_integer(value))
            || (is_text(column) && is_text(value)))
}

fn equal_to<'c, 'b>(bounds: &'b [Bound<'c>], column: ColumnIndex) -> Option<&'b Bound<'c>> {
    bounds.iter().find(|bound| bound.column == column && bound.op == CompareOp::Eq)
}

/// Single rows: every column of the primary key is equal to something, or one of them is one of some values.
fn whole_key(table: &TableDef, known: &Known<'_>) -> Option<Path> {
    let (mut keys, mut ensured) = (vec![Vec::new()], Vec::new());
    for column in &table.primary_key {
        if let Some(bound) = equal_to(&known.bounds, *column) {
            keys.iter_mut().for_each(|key| key.push(bound.value.clone()));
            ensured.push(bound.at);
            continue;
        }
        let list = known.lists.iter().find(|list| list.column == *column)?;
        let [key] = &keys[..] else { return None };
        let with = |value: &&Expr| key.iter().chain([*value]).cloned().collect();
        keys = list.values.iter().map(with).collect();
        ensured.push(list.at);
    }
    Some(Path { access: Access::Get { keys }, ensured })
}

/// The bucket, where the distribution columns are equal to something.
fn one_bucket(table: &TableDef, bounds: &[Bound<'_>]) -> Option<Buckets> {
    let values: Option<Vec<Expr>> = table
        .distribution_columns()
        .iter()
        .map(|column| equal_to(bounds, *column).map(|bound| bound.value.clone()))
        .collect();
    values.map(Buckets::One)
}

/// Whether it is worth it to look for a range of the primary key in every bucket, once for each value that a column may have.
fn fits_all_buckets(table: &TableDef, range: &RangeExprs) -> bool {
    let Some(column) = table.primary_key.get(range.equal.len()) else { return true };
    let ty = table.columns[usize::from(*column)].ty;
    range.among.len() <= VALUES_IN_ALL_BUCKETS_MAX
        && range.among.iter().all(|value| fits_key(ty, value.ty()))
}

/// The range of a key with these columns: equal ones first, then what the next may have.
fn range(known: &Known<'_>, columns: &[ColumnIndex]) -> (RangeExprs, Vec<usize>) {
    let Known { bounds, lists } = known;
    let mut range = RangeExprs::default();
    let mut ensured = Vec::new();
    for column in columns {
        if let Some(bound) = equal_to(bounds, *column) {
            range.equal.push(bound.value.clone());
            ensured.push(bound.at);
            continue;
        }
        if let Some(list) = lists.iter().find(|list| list.column == *column) {
            range.among = list.values.iter().copied().cloned().collect();
            ensured.push(list.at);
            break;
        }
        for bound in bounds.iter().filter(|bound| bound.column == *column) {
            let limit = Limit {
                value: bound.value.clone(),
                inclusive: matches!(bound.op, CompareOp::Le | CompareOp::Ge),
            };
            let end = match bound.op {
                CompareOp::Gt | CompareOp::Ge => &mut range.lower,
                _ => &mut range.upper,
            };
            if end.is_none() {
                *end = Some(limit);
                ensured.push(bound.at);
            }
        }
        break;
    }
    (range, ensured)
}

/// The conditions by which the predicate of a partial index holds for all rows that are wanted; `None` if it may not.
pub fn implied_by(
    table: &TableDef,
    predicate: ColumnIndex,
    conditions: &[Expr],
) -> Option<Vec<usize>> {
    let is_whole = |condition: &Expr| matches!(condition, Expr::Column { index, .. } if *index == usize::from(predicate));
    if let Some(at) = conditions.iter().position(is_whole) {
        return Some(vec![at]);
    }
    let predicate = generation_of(&table.columns[usize::from(predicate)]).ok()??.fold();
    let parts = match predicate {
        Expr::And(parts) => parts,
        part => vec![part],
    };
    let mut ensured = Vec::new();
    for part in parts {
        // What is compared is not NULL.
        let given = match &part {
            Expr::IsNull { input, negated: true } => {
                over_expressions(table, vec![Expr::clone(input)]).pop()
            }
            _ => None,
        };
        let is_given = |condition: &Expr| {
            let Expr::Compare { left, right, .. } = condition else { return false };
            [left, right].into_iter().any(|side| Some(&**side) == given.as_ref())
        };
        let part = over_expressions(table, vec![part]).pop()?;
        match conditions.iter().position(|condition| condition.is_same(&part)) {
            Some(same) => ensured.push(same),
            None if conditions.iter().any(is_given) => {}
            None => return None,
        }
    }
    Some(ensured)
}

/// The columns of an index by which conditions can find rows.
fn indexed_columns(table: &TableDef, index: &IndexDef) -> Vec<ColumnIndex> {
    // In descending keys, arrays with the same elements are not in the order of their dimensions.
    let is_ordered = |c: &&IndexColumn| {
        !c.descending || table.columns[usize::from(c.column)].ty.element().is_none()
    };
    index.declared_columns().iter().take_while(is_ordered).map(|c| c.column).collect()
}

/// The index with the best [`score`], and that.
fn best_index(table: &TableDef, conditions: &[Expr]) -> Option<(Path, usize)> {
    let known = Known::new(table, conditions);
    let mut best: Option<(Path, usize)> = None;
    for (index, def) in table.indexes.iter().enumerate().filter(|(_, def)| def.is_tree()) {
        let columns = indexed_columns(table, def);
        let (mut range, mut ensured) = range(&known, &columns);
        let mut score = score(&range);
        if def.unique && range.equal.len() == columns.len() {
            score *= 2;
        }
        if let Some(predicate) = def.predicate() {
            let Some(implied) = implied_by(table, predicate, conditions) else { continue };
            ensured.extend(implied);
            range.equal.insert(0, Expr::constant(Datum::Bool(true), SqlType::Bool));
        }
        if ensured.is_empty() {
            continue;
        }
        if best.as_ref().is_none_or(|(_, best)| score > *best) {
            best = Some((Path { access: Access::Index { index, range }, ensured }, score));
        }
    }
    best
}
