//! The columns of `OLD` and `NEW` that a trigger function uses, so that a statement can
//! [carry](basalt_plan::carried) the others past it.
//!
//! Only the body of a PL/pgSQL function can name these variables: neither a dynamic statement nor a
//! called function sees them. Its tokens therefore show every use. Anything but `NEW.column`,
//! `OLD.column` and the `RETURN` of one of the two rows counts as a use of all columns.

use basalt_parser::plpgsql_lexer::{Token, TokenKind, tokenize};
use basalt_plan::carried::{Columns, TriggerUse};
use basalt_plan::catalog::Catalog;
use basalt_types::function_def::FunctionBody;
use basalt_types::schema::TableDef;
use basalt_types::trigger::TriggerDef;

/// Returns the use that the function of `trigger` makes of the rows of `table`, or `None` if it may
/// use any column.
pub fn trigger_use(
    table: &TableDef,
    trigger: &TriggerDef,
    catalog: &dyn Catalog,
) -> Option<TriggerUse> {
    let function = catalog.function_by_oid(trigger.function)?;
    if !matches!(function.body, FunctionBody::Plpgsql) {
        return None;
    }
    let tokens = tokenize(&function.query).ok()?;
    let is = |token: &Token, symbol: &str| &function.query[token.range.clone()] == symbol;
    let is_keyword = |token: &Token, keyword: &str| matches!(&token.kind, TokenKind::Word(word) if word == keyword);
    let is_row = |token: &Token| matches!(token.name(), Some("new" | "old"));
    let (mut columns, mut rest) = (Columns::new(), &tokens[..]);
    loop {
        rest = match rest {
            [] => return Some(TriggerUse { version: function.version, columns }),
            [first, value, end, rest @ ..]
                if is_keyword(first, "return")
                    && (is_row(value) || is_keyword(value, "null"))
                    && is(end, ";") =>
            {
                rest
            }
            [row, dot, name, rest @ ..] if is_row(row) && is(dot, ".") => {
                columns.insert(usize::from(table.column(name.name()?)?));
                rest
            }
            // A variable that hides `NEW` or `OLD` also ends here, at its declaration.
            [first, ..] if is_row(first) || is_keyword(first, "return") => return None,
            [_, rest @ ..] => rest,
        };
    }
}
