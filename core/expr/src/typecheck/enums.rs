//! `enum_range`, `enum_first` and `enum_last`, which are evaluated at bind time because the enum
//! type determines their results.

use basalt_base::{SqlError, SqlResult};
use basalt_types::enum_type::EnumType;
use basalt_types::{Datum, SqlType};

use crate::Expr;

/// Evaluates a call of `enum_first`, `enum_last` or `enum_range` for the enum type `ty`, and
/// returns the result as a constant. Returns `None` for any other function.
pub(super) fn call(name: &str, ty: EnumType, args: &[Expr]) -> SqlResult<Option<Expr>> {
    let constant =
        |value: Option<Datum>| Expr::constant(value.unwrap_or(Datum::Null), SqlType::Enum(ty));
    Ok(Some(match (name, args) {
        ("enum_first", [_]) => constant(ty.values().next()),
        ("enum_last", [_]) => constant(ty.values().last()),
        ("enum_range", [_]) => array(ty, ty.values()),
        ("enum_range", [from, to]) => {
            let (Some(from), Some(to)) = (from.as_constant(), to.as_constant()) else {
                return Err(SqlError::unsupported("enum_range() with non-constant arguments"));
            };
            let (from, to) = (ordinal(from).unwrap_or(0), ordinal(to).unwrap_or(u32::MAX));
            let is_between =
                |value: &Datum| ordinal(value).is_some_and(|at| (from..=to).contains(&at));
            array(ty, ty.values().filter(is_between))
        }
        _ => return Ok(None),
    }))
}

fn array(ty: EnumType, values: impl Iterator<Item = Datum>) -> Expr {
    Expr::constant(Datum::Array(values.collect()), SqlType::EnumArray(ty))
}

/// Returns the ordinal of an enum value, or `None` for NULL.
fn ordinal(value: &Datum) -> Option<u32> {
    match value {
        Datum::Object { oid, .. } => Some(*oid),
        _ => None,
    }
}
