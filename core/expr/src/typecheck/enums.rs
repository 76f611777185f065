//! `enum_range`, `enum_first`, `enum_last`: what they give is known with the type.

use basalt_base::{SqlError, SqlResult};
use basalt_types::enum_type::EnumType;
use basalt_types::{Datum, SqlType};

use crate::Expr;

/// The value of a call whose first argument is of an enum type; `None` for another function.
pub(super) fn call(name: &str, ty: EnumType, args: &[Expr]) -> SqlResult<Option<Expr>> {
    let one =
        |value: Option<Datum>| Expr::constant(value.unwrap_or(Datum::Null), SqlType::Enum(ty));
    Ok(Some(match (name, args) {
        ("enum_first", [_]) => one(ty.values().next()),
        ("enum_last", [_]) => one(ty.values().last()),
        ("enum_range", [_]) => array(ty, ty.values()),
        ("enum_range", [from, to]) => {
            let (Some(from), Some(to)) = (from.as_constant(), to.as_constant()) else {
                return Err(SqlError::unsupported("enum_range() of values that are not constants"));
            };
            let (from, to) = (place(from).unwrap_or(0), place(to).unwrap_or(u32::MAX));
            let is_between =
                |value: &Datum| place(value).is_some_and(|at| (from..=to).contains(&at));
            array(ty, ty.values().filter(is_between))
        }
        _ => return Ok(None),
    }))
}

fn array(ty: EnumType, values: impl Iterator<Item = Datum>) -> Expr {
    Expr::constant(Datum::Array(values.collect()), SqlType::EnumArray(ty))
}

/// `None` for NULL.
fn place(value: &Datum) -> Option<u32> {
    match value {
        Datum::Object { oid, .. } => Some(*oid),
        _ => None,
    }
}
