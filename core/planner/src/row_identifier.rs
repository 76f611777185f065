//! The conditions on a primary key that follow from an equality on `ctid`.

use basalt_expr::{Expr, ROW_IDENTIFIER, function};
use basalt_types::{Datum, SqlType};

/// Returns the key columns from which `ctid` is computed, each with an expression for its value in
/// the row that `identifier` names. There are none if `ctid` is any other expression.
pub fn identified_key<'e>(
    ctid: &'e Expr,
    identifier: &'e Expr,
) -> impl Iterator<Item = (&'e Expr, Expr)> {
    let key = match ctid {
        Expr::Call { function, args } if *function == ROW_IDENTIFIER => &args[..],
        _ => &[],
    };
    (0..).zip(key).filter_map(move |(position, column)| {
        let name = match column.ty() {
            SqlType::Int2 | SqlType::Int4 | SqlType::Int8 => "row_identifier_int8",
            SqlType::Text | SqlType::Varchar => "row_identifier_text",
            SqlType::Uuid => "row_identifier_uuid",
            _ => return None,
        };
        let args = vec![identifier.clone(), Expr::constant(Datum::Int4(position), SqlType::Int4)];
        Some((column, Expr::Call { function: function::named(name).next()?, args }))
    })
}
