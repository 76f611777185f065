//! Aggregates of enums: they see the places of the values, which are numbers, so that each aggregate stands in its table
//! once for all enums.

use basalt_types::SqlType;

use super::tree::Expr;

/// Aggregates whose value is one of those they are given.
const OF_ONE: [&str; 4] = ["min", "max", "mode", "percentile_disc"];

/// Replaces an enum argument by its places where the aggregate gives back values of the enum; their type then.
pub fn aggregated(name: &str, args: &mut [Expr]) -> Option<SqlType> {
    let of_several = args.len() > 1 && args[0].ty().element().is_some();
    let last = args.last_mut()?;
    let SqlType::Enum(ty) = last.ty() else { return None };
    let result = match name {
        "array_agg" => SqlType::EnumArray(ty),
        "percentile_disc" if of_several => SqlType::EnumArray(ty),
        name if OF_ONE.contains(&name) => SqlType::Enum(ty),
        _ => return None,
    };
    let value = std::mem::replace(last, Expr::bool(true));
    *last = converted(value, SqlType::Int8);
    Some(result)
}

/// Values of an enum type, or an array of them, from their places.
pub fn from_places(places: Expr, ty: SqlType) -> Expr {
    converted(places, ty)
}

fn converted(input: Expr, ty: SqlType) -> Expr {
    Expr::Cast { input: Box::new(input), ty, typmod: -1, explicit: true }
}
