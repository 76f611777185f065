//! Deparsing of column defaults in the form that PostgreSQL's `pg_get_expr` prints, such as
//! `'red'::text`.

use basalt_ast::{self as ast, Value};
use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_types::{Datum, SqlType, stored_name, text_format};

use super::{Binder, Scope, type_names};

impl Binder<'_> {
    /// Returns the catalog text of the default `expr`, which is not a literal, for a column of type `ty`.
    pub(super) fn computed_default(&self, expr: &ast::Expr, ty: SqlType) -> SqlResult<String> {
        let written = self.stored_default(&expr.to_string(), ty)?;
        Ok(self.canonical_text(written, &Scope::default()))
    }
}

/// Returns the catalog text of the literal `expr`, whose bound and coerced form is `value`. Returns
/// `None` if `expr` is not a literal.
pub(super) fn literal(expr: &ast::Expr, value: &Expr) -> Option<String> {
    match expr {
        ast::Expr::Nested(inner) => literal(inner, value),
        ast::Expr::Value(written, _) => match written {
            // A number keeps its own type, and is coerced to the column's type when the default is
            // used.
            Value::Number(digits) => Some(digits.clone()),
            Value::Boolean(value) => Some(value.to_string()),
            Value::String(_) => constant(value),
            _ => None,
        },
        // A cast string literal, as `pg_dump` writes it. `regclass` is excluded because relation
        // names are stored as OIDs.
        ast::Expr::Cast { expr, data_type }
            if matches!(&**expr, ast::Expr::Value(Value::String(_), _))
                && value.ty() != SqlType::Regclass
                && type_names::resolve(data_type)
                    .is_ok_and(|cast| cast == (value.ty(), type_names::NO_TYPMOD)) =>
        {
            constant(value)
        }
        // SQL value functions such as `CURRENT_DATE`.
        ast::Expr::Function(call) if call.is_keyword => Some(call.to_string()),
        ast::Expr::UnaryOp { op: "-", expr } => match &**expr {
            ast::Expr::Value(Value::Number(digits), _) => Some(negative(digits)),
            _ => None,
        },
        _ => None,
    }
}

fn negative(digits: &str) -> String {
    let number = format!("-{digits}");
    let ty = match number.parse::<i64>() {
        Ok(value) if i32::try_from(value).is_ok() => SqlType::Int4,
        Ok(_) => SqlType::Int8,
        Err(_) => SqlType::Numeric,
    };
    format!("'{number}'::{}", ty.info().sql_name)
}

fn constant(expr: &Expr) -> Option<String> {
    let (value, ty) = match expr {
        Expr::Constant { value, ty } => (value, *ty),
        // Skip a length or precision coercion, which is applied when the default is used.
        Expr::Cast { input, ty, .. } if input.ty() == *ty => return constant(input),
        _ => return None,
    };
    let text = text_format::to_string(ty, value);
    let is_plain = match ty {
        SqlType::Bool => return Some((*value == Datum::Bool(true)).to_string()),
        SqlType::Int4 => !text.starts_with('-'),
        SqlType::Numeric => text.starts_with(|c: char| c.is_ascii_digit()) && text.contains('.'),
        _ => false,
    };
    if is_plain {
        return Some(text);
    }
    // Backslashes need no escaping with `standard_conforming_strings`.
    Some(format!("'{}'::{}", text.replace('\'', "''"), stored_name::type_name(ty, -1)))
}
