//! Binding of expressions that are stored with a table and evaluated on a single row: `CHECK`
//! conditions, generated columns, index expressions and index predicates.

use std::sync::Arc;

use basalt_ast::{self as ast};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{CreateTableRequest, IndexExpression};
use basalt_expr::expansion::{Expansion, ExpansionKind};
use basalt_expr::function::Body;
use basalt_expr::{CastContext, Expr};
use basalt_parser::ColumnOption;
use basalt_types::function_def::FunctionVolatility;
use basalt_types::schema::{ColumnDef, ColumnIndex, TableRef};
use basalt_types::{Datum, SqlType, quote_identifier};

use super::expr::object_literals::StoredAs;
use super::table_draft::draft_scope;
use super::{Binder, ExprBinder, is_temporary};

/// The name of a kind of row expression in error messages.
#[derive(Clone, Copy)]
pub(super) struct ExpressionLabel {
    pub singular: &'static str,
    pub plural: &'static str,
}

impl Binder<'_> {
    /// Runs `bind` on an expression that the catalog prints from its bound form.
    pub(super) fn printed<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let saved = std::mem::replace(&mut self.is_printed, true);
        let bound = bind(self);
        self.is_printed = saved;
        bound
    }

    /// Returns whether an inlined call or a cast to a domain must be [marked](Binder::marked).
    pub(super) fn marks_expansions(&self) -> bool {
        self.is_printed && self.function_stack.is_empty()
    }

    /// Returns `body` with a record of how it was `written`, which has a copy of the arguments.
    pub(super) fn marked(&mut self, written: &Expansion<'_>, body: Expr) -> SqlResult<Expr> {
        self.charge_inlined_nodes(written.args.iter().map(Expr::node_count).sum())?;
        super::expr::sql_function::check_depth(written.mark(body))
    }

    /// Binds an expression against the columns of `table`, a table being defined, and rejects
    /// subqueries and parameters. `label` names the kind of expression in error messages.
    pub(super) fn row_expression(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
        label: ExpressionLabel,
    ) -> SqlResult<Expr> {
        let ExpressionLabel { singular, plural } = label;
        let scope = draft_scope(table)?;
        let mut at = ExprBinder::new(&scope, plural);
        let subqueries = self.subqueries.len();
        let mut bound = self.expr(expr, &mut at)?;
        if bound.has_call(|of| of.result.element().unwrap_or(of.result).is_oid_alias()) {
            // The bound form does not tell a literal from a name that is looked up at each use.
            let mut binder = self.resolver();
            binder.resolve_expr(expr.clone(), &mut |binder, expr| {
                binder.expr(expr, &mut ExprBinder::new(&scope, plural)).map(drop)
            })?;
            binder.check_object_literals(StoredAs::Expression)?;
        }
        bound.rewrite(&mut |node| self.resolve_object_literal(node));
        if self.subqueries.len() > subqueries || at.reject_marks().is_err() {
            let message = format!("cannot use subquery in {singular}");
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

    /// Replaces the name in `node` with an OID if it is a literal such as `'t'::regclass`, so that
    /// it is independent of renames and of the writer's search path. The name of a temporary
    /// relation is only qualified, because no dependency may prevent dropping it when its session
    /// ends.
    fn resolve_object_literal(&self, node: &mut Expr) {
        let Some((ty, name)) = object_input(node) else { return };
        let Some(oid) = self.literal_object(name, ty) else { return };
        *name = match self.context.catalog.table(TableId(oid)) {
            Some(table) if is_temporary(&table.schema) => {
                format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name))
            }
            _ => oid.to_string(),
        }
        .into();
    }

    /// Like [`Binder::row_expression`], for a value that is stored in each row. It inlines as many
    /// functions as possible, so that writes need not be procedural.
    fn computed_expression(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
        label: ExpressionLabel,
    ) -> SqlResult<Expr> {
        let saved = std::mem::replace(&mut self.needs_inlining, true);
        let bound = self.printed(|binder| binder.row_expression(expr, table, label));
        self.needs_inlining = saved;
        bound
    }

    /// Runs `bind` so that it calls all user-defined functions.
    pub(super) fn without_inlining<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let saved = std::mem::replace(&mut self.forbids_inlining, true);
        let bound = bind(self);
        self.forbids_inlining = saved;
        bound
    }

    /// Like [`Binder::computed_expression`], for an index. Every replica computes an inlined body
    /// by itself, so a function that is only declared immutable is called by the writer instead.
    fn indexed_expression(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
        label: ExpressionLabel,
    ) -> SqlResult<Expr> {
        let bound = self.computed_expression(expr, table, label)?;
        if is_immutable(&bound) && !self.calls_mutable_routine(&bound) {
            return Ok(bound);
        }
        self.without_inlining(|binder| binder.computed_expression(expr, table, label))
    }

    /// Returns whether `expr` calls a routine that is neither inlined nor declared `IMMUTABLE`.
    fn calls_mutable_routine(&self, expr: &Expr) -> bool {
        expr.has_call(|function| {
            let def = || self.context.catalog.function_by_oid(function.oid);
            matches!(function.body, Body::User(_))
                && def().is_none_or(|def| def.volatility != FunctionVolatility::Immutable)
        })
    }

    /// Binds the generation expressions of `columns` and stores them in `table`. All columns must
    /// have been added first.
    pub(super) fn generated_columns(
        &mut self,
        columns: &[basalt_parser::ColumnDef],
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        for column in columns {
            let name = column.name.value.clone();
            let mut clauses = column.options.iter().filter_map(generation);
            let Some(expr) = clauses.next() else { continue };
            if clauses.next().is_some() {
                let message = format!(
                    "multiple generation clauses specified for column \"{name}\" of table \"{}\"",
                    table.name
                );
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            let Some(at) = table.columns.iter().position(|existing| existing.name == name) else {
                continue;
            };
            let (value, calls) =
                self.collect_function_calls(|binder| binder.generated_value(expr, at, table))?;
            let column = &mut table.columns[at];
            (column.generated, column.calls) = (Some(value.to_bytes()), calls);
        }
        Ok(())
    }

    pub(super) fn generated_value(
        &mut self,
        expr: &ast::Expr,
        at: usize,
        table: &CreateTableRequest,
    ) -> SqlResult<Expr> {
        let label = ExpressionLabel {
            singular: "column generation expression",
            plural: "column generation expressions",
        };
        let bound = self.computed_expression(expr, table, label);
        let (bound, column) = (bound?, &table.columns[at]);
        let mut nested = None;
        bound.walk(&mut |part| {
            if let Expr::Column { index, .. } = part
                && (*index == at || table.columns[*index].generated.is_some())
            {
                nested = Some(&*table.columns[*index].name);
            }
        });
        if let Some(name) = nested {
            let message = format!("cannot use generated column \"{name}\" in {}", label.singular);
            let detail = "A generated column cannot reference another generated column.";
            let error = SqlError::new(SqlState::InvalidObjectDefinition, message);
            return Err(error.with_detail(detail));
        }
        if !is_declared_immutable(&bound) || self.calls_mutable_routine(&bound) {
            return Err(not_immutable("generation expression is not immutable"));
        }
        let from = bound.ty();
        if from != column.ty && self.has_field_domains(column.ty)? {
            return Err(SqlError::unsupported("generating a row with a field of a domain"));
        }
        let value = self.coerce(bound, column.ty, column.typmod, CastContext::Assignment);
        let value = value.map_err(|error| match error.state {
            SqlState::CannotCoerce => column_type_mismatch(column, "default expression", from),
            _ => error,
        })?;
        // The cast to the column's type must be immutable too.
        if is_declared_immutable(&value) && !self.calls_mutable_routine(&value) {
            Ok(value)
        } else {
            Err(not_immutable("generation expression is not immutable"))
        }
    }

    /// Runs `bind` and returns its expression with the sorted, distinct OIDs of the user-defined
    /// functions that it calls.
    pub(super) fn collect_function_calls(
        &mut self,
        bind: impl FnOnce(&mut Self) -> SqlResult<Expr>,
    ) -> SqlResult<(Expr, Vec<u32>)> {
        let before = std::mem::take(&mut self.access.relations.calls);
        let bound = bind(self);
        let mut calls = std::mem::replace(&mut self.access.relations.calls, before);
        self.access.relations.calls.extend(&calls);
        calls.sort_unstable();
        calls.dedup();
        self.reject_temporary_calls(calls.iter().copied())?;
        Ok((bound?, calls))
    }

    /// Runs `bind` to get an index expression or predicate, and encodes the result for the catalog.
    pub(super) fn encode_index_expression(
        &mut self,
        bind: impl FnOnce(&mut Self) -> SqlResult<Expr>,
    ) -> SqlResult<IndexExpression> {
        let (value, calls) = self.collect_function_calls(bind)?;
        let (ty, typmod) = (value.ty(), value.typmod());
        Ok(IndexExpression { value: value.to_bytes(), ty, typmod, calls })
    }

    /// Binds an index key expression, which must be immutable (`42P17`).
    pub(super) fn index_expression(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
    ) -> SqlResult<Expr> {
        let label = ExpressionLabel { singular: "index expression", plural: "index expressions" };
        let bound = self.indexed_expression(expr, table, label)?;
        if !is_immutable(&bound) || self.calls_mutable_routine(&bound) {
            return Err(not_immutable("functions in index expression must be marked IMMUTABLE"));
        }
        let key = self.exprs.output(bound)?;
        Ok(self.exprs.with_default_collation(key))
    }

    /// Binds the predicate of a partial index, which must be boolean and immutable (`42P17`).
    pub(super) fn index_predicate(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
    ) -> SqlResult<Expr> {
        let label = ExpressionLabel { singular: "index predicate", plural: "index predicates" };
        let bound = self.indexed_expression(expr, table, label)?;
        let bound = self.exprs.condition("WHERE", bound);
        let bound = bound.map_err(|error| self.with_position(error, expr.span()))?;
        if !is_immutable(&bound) || self.calls_mutable_routine(&bound) {
            return Err(not_immutable("functions in index predicate must be marked IMMUTABLE"));
        }
        Ok(bound)
    }

    /// Removes a `COLLATE` clause from an index key if it names the collation of the key's column.
    pub(super) fn without_own_collation<'k>(
        &mut self,
        key: &'k ast::Expr,
        table: &TableRef,
    ) -> SqlResult<&'k ast::Expr> {
        let ast::Expr::Collate { expr, collation } = key.without_parens() else { return Ok(key) };
        let ast::Expr::Identifier(column) = expr.without_parens() else { return Ok(key) };
        let ty = self.index_column_type(table, column)?;
        Ok(if self.collated_type(ty, collation)? == ty { expr } else { key })
    }

    /// Returns the type of a column named in `CREATE INDEX`, or `42703` if it does not exist.
    pub(super) fn index_column_type(
        &self,
        table: &TableRef,
        ident: &ast::Ident,
    ) -> SqlResult<SqlType> {
        let name = ident.value.clone();
        let Some(index) = table.column(&name) else {
            let message = format!("column \"{name}\" does not exist");
            return Err(self.error_at(SqlState::UndefinedColumn, message, ident.span));
        };
        Ok(table.columns[usize::from(index)].ty)
    }
}

/// Like [`is_immutable`], but trusts the declaration of each marked call whose body is at least
/// stable. That is safe for a generated column, whose value only the writing statement computes.
fn is_declared_immutable(expr: &Expr) -> bool {
    let mut trusted = expr.clone();
    trusted.rewrite(&mut |part| {
        let is_trusted = part.as_expansion().is_some_and(|mark| mark.kind == ExpansionKind::Call)
            && !part.is_volatile();
        if let (true, Expr::Case { arms, ty, .. }) = (is_trusted, part) {
            arms[0].then = Expr::null(*ty);
        }
    });
    is_immutable(&trusted)
}

/// Returns the type and text of `node` if it is a literal of an OID alias type.
fn object_input(node: &mut Expr) -> Option<(SqlType, &mut Arc<str>)> {
    let Expr::Call { function, args } = node else { return None };
    let [Expr::Constant { value: Datum::Text(text), .. }] = &mut args[..] else { return None };
    let is_input = function.name.strip_suffix("in") == Some(&*function.result.name());
    (is_input && function.result.is_oid_alias()).then_some((function.result, text))
}

/// Returns the expression of a `GENERATED ALWAYS AS (…)` column option, or `None` for any other
/// option.
fn generation(option: &ColumnOption) -> Option<&ast::Expr> {
    match option {
        ColumnOption::Generated(value) => Some(value),
        _ => None,
    }
}

/// Checks that the generated column at index `at` of `table` has no default.
pub(super) fn check_generated(table: &CreateTableRequest, at: ColumnIndex) -> SqlResult<()> {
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

/// Returns the `42804` error for a value of type `from` that has no assignment cast to the column's
/// type. `kind` is "expression" or "default expression".
pub(super) fn column_type_mismatch(column: &ColumnDef, kind: &str, from: SqlType) -> SqlError {
    let message = format!(
        "column \"{}\" is of type {} but {kind} is of type {}",
        column.name,
        column.ty.sql_name(),
        from.sql_name()
    );
    SqlError::new(SqlState::DatatypeMismatch, message)
        .with_hint("You will need to rewrite or cast the expression.")
}

/// Returns whether an expression's value depends only on its input row, and not on the session or
/// the time. Calls of user code are assumed to be immutable.
pub(super) fn is_immutable(expr: &Expr) -> bool {
    let mut is_mutable = false;
    expr.walk(&mut |part| {
        // A cast to or from an enum is not immutable, because labels can be renamed.
        let casts_enum =
            matches!(part, Expr::Cast { input, ty, .. } if input.ty().is_enum() != ty.is_enum());
        // PostgreSQL declares the output of these types immutable, although settings affect it.
        let is_trusted = matches!(part, Expr::Cast { input, .. }
            if matches!(input.ty(), SqlType::Float4 | SqlType::Float8 | SqlType::Bytea | SqlType::Point));
        let is_routine =
            matches!(part, Expr::Call { function, .. } if matches!(function.body, Body::User(_)));
        is_mutable |= casts_enum || part.depends_on_session() && !is_trusted && !is_routine;
    });
    !is_mutable
}

fn not_immutable(message: &str) -> SqlError {
    SqlError::new(SqlState::InvalidObjectDefinition, message)
}

/// Rejects user code in a partition key or bound, which every instance must be able to evaluate.
pub(super) fn reject_user_code(expr: &Expr) -> SqlResult<()> {
    match expr.calls_user_code() {
        true => Err(SqlError::unsupported(
            "a function that cannot be inlined, in a partition key or bound,",
        )
        .with_hint("Use an SQL function that consists of one expression.")),
        false => Ok(()),
    }
}
