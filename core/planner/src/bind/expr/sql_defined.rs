//! Built-in functions that are defined by SQL text, because they read whole rows.

use basalt_ast::{self as ast, Arguments, Ident, QualifiedName};
use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_parser::parse_expression;

use crate::bind::{Binder, ExprBinder};

impl Binder<'_> {
    /// Binds a call of such a function. Returns `None` for any other call.
    pub(super) fn sql_defined_call(
        &mut self,
        name: &QualifiedName,
        arguments: &Arguments,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let Some(text) = definition(&name.name, arguments) else { return Ok(None) };
        if !self.sql_functions(name).is_empty() {
            return Ok(None);
        }
        // The positions in this text do not refer to the statement.
        let resolution = self.resolution.take();
        let value = parse_expression(&text)
            .and_then(|expr| self.with_resolved_names(|binder| binder.expr(&expr, at)));
        self.resolution = resolution;
        value.map(Some).map_err(crate::bind::dml::without_position)
    }
}

fn definition(function: &str, arguments: &Arguments) -> Option<String> {
    let (of_domain, of_column) = match function {
        "_pg_truetypid" => ("typbasetype", "atttypid"),
        "_pg_truetypmod" => ("typtypmod", "atttypmod"),
        _ => return None,
    };
    let [column, ty] = &arguments.exprs[..] else { return None };
    let table_name = |row: &ast::Expr| match row {
        ast::Expr::Identifier(name) => Some(name.to_string()),
        ast::Expr::Star(star) => {
            Some(Vec::from_iter(star.qualifier.iter().map(Ident::to_string)).join("."))
        }
        _ => None,
    };
    let (column, ty) = (table_name(column)?, table_name(ty)?);
    Some(format!(
        "CASE WHEN {ty}.typtype = 'd' THEN {ty}.{of_domain} ELSE {column}.{of_column} END"
    ))
}
