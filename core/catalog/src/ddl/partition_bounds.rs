//! The rules for the bounds of a table's partitions, and the constraints that they imply.

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CompareOp, Expr, function};
use basalt_types::compare::compare;
use basalt_types::partition::{
    BoundValue, Partition, PartitionBound, PartitionStrategy, RangeLimit,
};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType};

use super::constraints::{generation_expr, remap_columns};
use super::partition_request::PartitionRequest;
use super::tables::Tables;

/// Returns the expressions of the partition key of `table`, over its visible columns.
pub fn partition_keys(table: &TableDef) -> SqlResult<Vec<Expr>> {
    let key = |at: &u16| {
        let column = &table.columns[usize::from(*at)];
        let (index, ty, typmod) = (usize::from(*at), column.ty, column.typmod);
        let computed = generation_expr(column)?.filter(|_| column.hidden);
        Ok(computed.unwrap_or(Expr::Column { index, ty, typmod }))
    };
    table.partition_columns().iter().map(key).collect()
}

/// Rewrites `expr`, which is over the visible columns of `from`, for the columns of the same names
/// in `to`. The tables must be in one partition tree.
pub fn translate_columns(expr: Expr, from: &TableDef, to: &TableDef) -> Expr {
    remap_columns(expr, |at| usize::from(same_column(from, at as u16, to)))
}

/// Returns the position in `to` of the visible column at position `at` in `from`.
pub fn same_column(from: &TableDef, at: u16, to: &TableDef) -> u16 {
    let name = &from.columns[usize::from(at)].name;
    match to.columns.get(usize::from(at)) {
        Some(column) if column.name == *name => at,
        _ => to.column(name).expect("all tables of a partition tree have the same columns"),
    }
}

/// Decodes the partition constraint of `table`, or returns `None` if it is not a partition.
pub fn partition_constraint(table: &TableDef) -> SqlResult<Option<Expr>> {
    let constraint = table.partitioning.constraint.clone().map(Expr::from_bytes).transpose();
    constraint.map_err(|error| SqlError::internal(format!("partition \"{}\": {error}", table.name)))
}

/// Returns the condition that a row of `parent` belongs to the partition with `bound`.
pub(super) fn constraint_for(parent: &TableDef, bound: &PartitionBound) -> SqlResult<Expr> {
    let own = bound_condition(parent, &partition_keys(parent)?, bound)?;
    Ok(Expr::and(partition_constraint(parent)?.into_iter().chain([own])))
}

fn bound_condition(parent: &TableDef, keys: &[Expr], bound: &PartitionBound) -> SqlResult<Expr> {
    let is_null = |key: &Expr, negated| Expr::IsNull { input: Box::new(key.clone()), negated };
    Ok(match bound {
        PartitionBound::Default if parent.partitioning.bounded().is_empty() => Expr::bool(true),
        PartitionBound::Default => {
            let others = parent.partitioning.bounded().iter();
            let others = others.map(|other| bound_condition(parent, keys, &other.bound));
            Expr::Not(Box::new(Expr::or(others.collect::<SqlResult<Vec<Expr>>>()?)))
        }
        PartitionBound::List(values) => {
            let (key, has_null) = (&keys[0], values.iter().any(|value| value.0.is_null()));
            let values = values.iter().filter(|value| !value.0.is_null());
            let mut list: Vec<Expr> =
                values.map(|of| Expr::constant(of.0.clone(), key.ty())).collect();
            let is_listed = match list.len() {
                0 => None,
                1 => list.pop().map(|value| comparison(key, CompareOp::Eq, value)),
                _ => Some(Expr::InList { input: Box::new(key.clone()), list, negated: false }),
            };
            let parts = [is_null(key, !has_null)].into_iter().chain(is_listed);
            if has_null { Expr::or(parts) } else { Expr::and(parts) }
        }
        PartitionBound::Range { from, to } => {
            let ends = [beyond(keys, from, CompareOp::Ge), beyond(keys, to, CompareOp::Lt)];
            Expr::and(keys.iter().map(|key| is_null(key, true)).chain(ends)).fold()
        }
        PartitionBound::Hash { modulus, remainder } => {
            hash_condition(parent, *modulus, *remainder, keys)?
        }
    })
}

/// Returns the condition that the hash of `key`, a key of `parent`, has `remainder` for `modulus`.
pub fn hash_condition(
    parent: &TableDef,
    modulus: u32,
    remainder: u32,
    key: &[Expr],
) -> SqlResult<Expr> {
    let function = function::named("satisfies_hash_partition").next();
    let function = function.ok_or_else(|| SqlError::internal("the hash function is missing"))?;
    let number = |value: u32| Expr::constant(Datum::Int4(value.cast_signed()), SqlType::Int4);
    let table = Expr::constant(Datum::Oid(parent.id.0), SqlType::Oid);
    let key = key.iter().cloned().map(without_padding);
    let args = [table, number(modulus), number(remainder)].into_iter().chain(key).collect();
    Ok(Expr::Call { function: function.into(), args })
}

/// Casts a `char(n)` to `text`, so that equal values have equal hashes.
pub fn without_padding(value: Expr) -> Expr {
    match value.ty().uncollated() {
        SqlType::Bpchar => {
            Expr::Cast { input: Box::new(value), ty: SqlType::Text, typmod: -1, explicit: true }
        }
        _ => value,
    }
}

fn comparison(key: &Expr, op: CompareOp, value: Expr) -> Expr {
    Expr::Compare { op, left: Box::new(key.clone()), right: Box::new(value) }
}

/// Returns the lexicographic comparison of `keys` with `limits`. `op` is `>=` or `<`.
fn beyond(keys: &[Expr], limits: &[RangeLimit], op: CompareOp) -> Expr {
    let Some(value) = limits[0].value() else {
        return Expr::bool((limits[0] == RangeLimit::Min) == (op == CompareOp::Ge));
    };
    let compared = |op| comparison(&keys[0], op, Expr::constant(value.clone(), keys[0].ty()));
    if keys.len() == 1 {
        return compared(op);
    }
    let strict = if op == CompareOp::Ge { CompareOp::Gt } else { op };
    Expr::or([
        compared(strict),
        Expr::and([compared(CompareOp::Eq), beyond(&keys[1..], &limits[1..], op)]),
    ])
}

/// Returns the bound that `request` gives a partition of `parent`, with its values evaluated.
///
/// # Errors
/// `42P17` for a NULL in a range.
pub(super) fn evaluate(parent: &TableDef, request: &PartitionRequest) -> SqlResult<PartitionBound> {
    let mut bound = request.shape.clone();
    let is_range = matches!(bound, PartitionBound::Range { .. });
    for ((_, place), value) in bound.values_mut().into_iter().zip(&request.values) {
        let value = Expr::from_bytes(value.clone()).ok().map(Expr::fold);
        let value = value.as_ref().and_then(Expr::as_constant);
        place.0 = value.ok_or_else(|| SqlError::internal("a bound is not a constant"))?.clone();
        if is_range && place.0.is_null() {
            return Err(invalid("cannot specify NULL in range bound".into()));
        }
    }
    if let PartitionBound::List(values) = &mut bound {
        let ty = parent.partition_types()[0];
        for value in std::mem::take(values) {
            if !values.iter().any(|known| known.matches(ty, &value.0)) {
                values.push(value);
            }
        }
    }
    Ok(bound)
}

/// Adds `new`, which is called `name`, to the partitions of `parent`. `tables` has the others.
///
/// # Errors
/// `42P17` if its bound is empty or conflicts with another.
pub(super) fn insert(
    parent: &mut TableDef,
    new: Partition,
    name: &str,
    tables: &Tables,
) -> SqlResult<()> {
    let types = parent.partition_types();
    let name_of = |other: &Partition| tables.get(other.table).map_or("", |table| &table.name);
    if let PartitionBound::Range { from, to } = &new.bound
        && RangeLimit::compare(&types, from, to).is_ge()
    {
        let (from, to) = (RangeLimit::display(&types, from), RangeLimit::display(&types, to));
        return Err(invalid(format!("empty range bound specified for partition \"{name}\""))
            .with_detail(format!(
                "Specified lower bound {from} is greater than or equal to upper bound {to}."
            )));
    }
    let partitions = &mut parent.partitioning.partitions;
    for other in &*partitions {
        check_moduli(&new.bound, &other.bound, name_of(other))?;
    }
    if let Some(other) = partitions.iter().find(|other| overlap(&types, &new.bound, &other.bound)) {
        let conflict = match new.bound {
            PartitionBound::Default => "conflicts with existing default",
            _ => "would overlap",
        };
        return Err(invalid(format!(
            "partition \"{name}\" {conflict} partition \"{}\"",
            name_of(other)
        )));
    }
    let at = partitions.partition_point(|other| order(&types, &other.bound, &new.bound).is_lt());
    partitions.insert(at, new);
    Ok(())
}

/// Checks that one of the moduli of two hash partitions divides the other.
fn check_moduli(new: &PartitionBound, other: &PartitionBound, name: &str) -> SqlResult<()> {
    let (PartitionBound::Hash { modulus: new, .. }, PartitionBound::Hash { modulus: old, .. }) =
        (new, other)
    else {
        return Ok(());
    };
    if new.max(old).is_multiple_of(*new.min(old)) {
        return Ok(());
    }
    let relation = if new > old { "divisible by" } else { "a factor of" };
    let message = "every hash partition modulus must be a factor of the next larger modulus";
    Err(invalid(message.into()).with_detail(format!(
        "The new modulus {new} is not {relation} {old}, the modulus of existing partition \"{name}\"."
    )))
}

fn overlap(types: &[SqlType], a: &PartitionBound, b: &PartitionBound) -> bool {
    use PartitionBound::{Default, Hash, List, Range};
    match (a, b) {
        (Default, Default) => true,
        (List(a), List(b)) => a.iter().any(|a| b.iter().any(|b| b.matches(types[0], &a.0))),
        (Range { from, to }, Range { from: start, to: end }) => {
            RangeLimit::compare(types, from, end).is_lt()
                && RangeLimit::compare(types, start, to).is_lt()
        }
        (Hash { modulus, remainder }, Hash { modulus: other, remainder: rest }) => {
            let smaller = modulus.min(other);
            remainder % smaller == rest % smaller
        }
        _ => false,
    }
}

/// Orders bounds that do not overlap. A list sorts by its least value, and NULL is the greatest.
fn order(types: &[SqlType], a: &PartitionBound, b: &PartitionBound) -> Ordering {
    use PartitionBound::{Default, Hash, List, Range};
    let values = |a: &&BoundValue, b: &&BoundValue| match a.0.is_null() || b.0.is_null() {
        true => a.0.is_null().cmp(&b.0.is_null()),
        false => compare(types[0], &a.0, &b.0),
    };
    match (a, b) {
        (List(a), List(b)) => {
            let least = a.iter().min_by(values).zip(b.iter().min_by(values));
            least.map_or(Ordering::Equal, |(a, b)| values(&a, &b))
        }
        (Range { from: a, .. }, Range { from: b, .. }) => RangeLimit::compare(types, a, b),
        (Hash { modulus, remainder }, Hash { modulus: other, remainder: rest }) => {
            (modulus, remainder).cmp(&(other, rest))
        }
        _ => matches!(a, Default).cmp(&matches!(b, Default)),
    }
}

/// Returns whether `bound` is of the kind that a table partitioned by `strategy` takes.
pub fn fits_strategy(bound: &PartitionBound, strategy: PartitionStrategy) -> bool {
    match bound {
        PartitionBound::Default => strategy != PartitionStrategy::Hash,
        PartitionBound::List(_) => strategy == PartitionStrategy::List,
        PartitionBound::Range { .. } => strategy == PartitionStrategy::Range,
        PartitionBound::Hash { .. } => strategy == PartitionStrategy::Hash,
    }
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidObjectDefinition, message)
}
