//! Aggregates over enum types. They operate on the integer ordinals of the values, so one entry in
//! the aggregate table serves every enum type.

use basalt_types::SqlType;

use super::tree::Expr;

/// The aggregates whose result is one of their input values.
const SELECTING_AGGREGATES: [&str; 4] = ["min", "max", "mode", "percentile_disc"];

/// Prepares a call of the aggregate `name` over an enum by replacing its last argument with the
/// value's integer ordinal. Returns the enum or enum array type to which the aggregate's result
/// must be cast back. Returns `None`, changing nothing, if the argument is not an enum or the
/// aggregate does not return enum values.
pub fn rewrite_aggregate_args(name: &str, args: &mut [Expr]) -> Option<SqlType> {
    let has_fraction_array = args.len() > 1 && args[0].ty().element().is_some();
    let last = args.last_mut()?;
    let SqlType::Enum(ty) = last.ty() else { return None };
    let result = match name {
        "array_agg" => SqlType::EnumArray(ty),
        "percentile_disc" if has_fraction_array => SqlType::EnumArray(ty),
        name if SELECTING_AGGREGATES.contains(&name) => SqlType::Enum(ty),
        _ => return None,
    };
    let value = std::mem::replace(last, Expr::bool(true));
    *last = explicit_cast(value, SqlType::Int8);
    Some(result)
}

/// Casts ordinals back to `ty`, which is an enum type or an array of one.
pub fn from_ordinals(ordinals: Expr, ty: SqlType) -> Expr {
    explicit_cast(ordinals, ty)
}

fn explicit_cast(input: Expr, ty: SqlType) -> Expr {
    Expr::Cast { input: Box::new(input), ty, typmod: -1, explicit: true }
}
