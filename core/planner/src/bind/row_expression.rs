//! Expressions over a row that belong to its table: the conditions of `CHECK`, generated columns, and what indexes are on.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{CreateTableRequest, IndexExpression};
use basalt_expr::{CastContext, Expr};
use basalt_parser::fold;
use basalt_types::SqlType;
use basalt_types::schema::{ColumnDef, ColumnIndex};
use sqlparser::ast::{self, ColumnOption, GeneratedAs, GeneratedExpressionMode, Spanned};

use super::constraint::scope_of;
use super::{At, Binder};

impl Binder<'_> {
    /// Binds an expression over the columns of a table; `what` it is, as messages call it.
    pub(super) fn row_expression(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
        what: (&str, &'static str),
    ) -> SqlResult<Expr> {
        let (one, several) = what;
        let scope = scope_of(table)?;
        let mut at = At::new(&scope, several);
        let subqueries = self.subqueries.len();
        let bound = self.expr(expr, &mut at)?;
        if self.subqueries.len() > subqueries || at.no_marks().is_err() {
            let message = format!("cannot use subquery in {one}");
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let mut param = None;
        bound.walk(&mut |part| {
            if let Expr::Param { index, .. } = part {
                param = Some(index + 1);
            }
        });
        if let Some(param) = param {
            let message = format!("there is no parameter ${param}");
            return Err(SqlError::new(SqlState::UndefinedParameter, message));
        }
        Ok(bound)
    }

    /// Binds what generates the columns of a table, once all of its columns are known.
    pub(super) fn generated_columns(
        &mut self,
        columns: &[ast::ColumnDef],
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        for column in columns {
            let name = fold(&column.name);
            let Some(expr) = column.options.iter().find_map(|option| generation(&option.option))
            else {
                continue;
            };
            let Some(at) = table.columns.iter().position(|known| known.name == name) else {
                continue;
            };
            let (value, calls) =
                self.with_calls(|binder| binder.generated_value(expr, at, table))?;
            let column = &mut table.columns[at];
            (column.generated, column.calls) = (Some(value.to_bytes()), calls);
        }
        Ok(())
    }

    fn generated_value(
        &mut self,
        expr: &ast::Expr,
        at: usize,
        table: &CreateTableRequest,
    ) -> SqlResult<Expr> {
        let what = ("column generation expression", "column generation expressions");
        let bound = self.row_expression(expr, table, what)?;
        let column = &table.columns[at];
        let mut nested = None;
        bound.walk(&mut |part| {
            if let Expr::Column { index, .. } = part
                && (*index == at || table.columns[*index].generated.is_some())
            {
                nested = Some(&*table.columns[*index].name);
            }
        });
        if let Some(name) = nested {
            let message = format!("cannot use generated column \"{name}\" in {}", what.0);
            let detail = "A generated column cannot reference another generated column.";
            let error = SqlError::new(SqlState::InvalidObjectDefinition, message);
            return Err(error.with_detail(detail));
        }
        if !is_immutable(&bound) {
            return Err(not_immutable("generation expression is not immutable"));
        }
        let from = bound.ty();
        let value = self.exprs.coerce(bound, column.ty, column.typmod, CastContext::Assignment);
        let value = value.map_err(|error| match error.state {
            SqlState::CannotCoerce => not_of_type(column, "default expression", from),
            _ => error,
        })?;
        // The conversion counts, too.
        if is_immutable(&value) {
            Ok(value)
        } else {
            Err(not_immutable("generation expression is not immutable"))
        }
    }

    /// What `bind` gives, and the functions of users that it calls.
    pub(super) fn with_calls(
        &mut self,
        bind: impl FnOnce(&mut Self) -> SqlResult<Expr>,
    ) -> SqlResult<(Expr, Vec<u32>)> {
        let before = std::mem::take(&mut self.touches.calls);
        let bound = bind(self);
        let mut calls = std::mem::replace(&mut self.touches.calls, before);
        self.touches.calls.extend(&calls);
        calls.sort_unstable();
        calls.dedup();
        Ok((bound?, calls))
    }

    /// What an index is on beside columns, as the catalog keeps it.
    pub(super) fn index_part(
        &mut self,
        bind: impl FnOnce(&mut Self) -> SqlResult<Expr>,
    ) -> SqlResult<IndexExpression> {
        let (value, calls) = self.with_calls(bind)?;
        let (ty, typmod) = (value.ty(), value.typmod());
        Ok(IndexExpression { value: value.to_bytes(), ty, typmod, calls })
    }

    /// Binds what an index is on beside columns.
    pub(super) fn index_expression(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
    ) -> SqlResult<Expr> {
        let bound = self.row_expression(expr, table, ("index expression", "index expressions"))?;
        if !is_immutable(&bound) {
            return Err(not_immutable("functions in index expression must be marked IMMUTABLE"));
        }
        self.exprs.output(bound)
    }

    /// Binds the condition of a partial index.
    pub(super) fn index_predicate(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
    ) -> SqlResult<Expr> {
        let bound = self.row_expression(expr, table, ("index predicate", "index predicates"))?;
        let bound = self.exprs.condition("WHERE", bound);
        let bound = bound.map_err(|error| self.at(error, expr.span()))?;
        if !is_immutable(&bound) {
            return Err(not_immutable("functions in index predicate must be marked IMMUTABLE"));
        }
        Ok(bound)
    }
}

/// The expression of `GENERATED ALWAYS AS (…) STORED`.
fn generation(option: &ColumnOption) -> Option<&ast::Expr> {
    match option {
        ColumnOption::Generated { generation_expr, .. } => generation_expr.as_ref(),
        _ => None,
    }
}

/// Refuses what no generated column can be declared with.
pub(super) fn check_generated(
    table: &CreateTableRequest,
    at: ColumnIndex,
    (generated_as, mode): (&GeneratedAs, Option<&GeneratedExpressionMode>),
) -> SqlResult<()> {
    if *generated_as == GeneratedAs::ByDefault {
        let message = "for a generated column, GENERATED ALWAYS must be specified";
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    if mode != Some(&GeneratedExpressionMode::Stored) {
        return Err(SqlError::unsupported("a generated column that is not STORED"));
    }
    let column = &table.columns[usize::from(at)];
    if column.default.is_some() || table.sequences.iter().any(|sequence| sequence.column == at) {
        let message = format!(
            "both default and generation expression specified for column \"{}\" of table \"{}\"",
            column.name, table.name
        );
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    Ok(())
}

/// `42804` for a value that no assignment makes one of its column's type; `what` is an expression or a default one.
pub(super) fn not_of_type(column: &ColumnDef, what: &str, from: SqlType) -> SqlError {
    let message = format!(
        "column \"{}\" is of type {} but {what} is of type {}",
        column.name,
        column.ty.info().sql_name,
        from.info().sql_name
    );
    SqlError::new(SqlState::DatatypeMismatch, message)
        .with_hint("You will need to rewrite or cast the expression.")
}

/// Whether an expression has the same value wherever and whenever it is computed.
fn is_immutable(expr: &Expr) -> bool {
    let mut depends = false;
    expr.walk(&mut |part| {
        // The labels of an enum may get other names.
        let shows_label =
            matches!(part, Expr::Cast { input, ty, .. } if input.ty().is_enum() != ty.is_enum());
        depends |= shows_label || part.depends_on_session();
    });
    !depends
}

fn not_immutable(message: &str) -> SqlError {
    SqlError::new(SqlState::InvalidObjectDefinition, message)
}
