//! Binding of the storage parameter `expires_at`, which holds the [expiry](Expiry) of a table.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{CreateTableRequest, depends_on_settings};
use basalt_expr::function::Body;
use basalt_expr::{CastContext, Expr};
use basalt_parser::{StorageParameter, parse_expression};
use basalt_types::SqlType;
use basalt_types::schema::Expiry;
use bytes::Bytes;

use super::DdlBinder;
use crate::bind::dml::without_position;
use crate::bind::is_temporary;
use crate::bind::stored_expression::ExpressionLabel;

const LABEL: ExpressionLabel =
    ExpressionLabel { singular: "expiry expression", plural: "expiry expressions" };

impl DdlBinder<'_, '_> {
    /// Binds the `expires_at` among `parameters` against the columns of `table`, and returns it
    /// encoded. Returns `None` if there is no such parameter.
    ///
    /// # Errors
    /// `42804` unless it is a date or timestamp, `42P17` unless its instant is a function of the
    /// row, and `0A000` if it needs a user-defined object or the table is temporary.
    pub(super) fn expiry(
        &mut self,
        parameters: &[StorageParameter],
        table: &CreateTableRequest,
    ) -> SqlResult<Option<Bytes>> {
        if parameters.iter().any(|(name, _)| name == Expiry::PAUSED) {
            let format = self.context.catalog.cluster_format();
            format.check_feature(Expiry::PAUSED_FORMAT, "pausing row expiry")?;
        }
        let mut texts = parameters.iter().filter(|(name, _)| name == Expiry::PARAMETER);
        let Some((name, text)) = texts.next() else { return Ok(None) };
        if texts.next().is_some() {
            let message = format!("parameter \"{name}\" specified more than once");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        if is_temporary(&table.schema) {
            return Err(SqlError::unsupported("row expiry in a temporary table"));
        }
        // A position would be relative to the parameter, and not to the statement.
        let parsed = parse_expression(text).map_err(without_position)?;
        let bound = self.collect_function_calls(|binder| {
            binder.printed(|binder| binder.row_expression(&parsed, table, LABEL))
        });
        let (bound, calls) = bound.map_err(without_position)?;
        check_expression(&bound, &calls)?;
        let converted = self.exprs.coerce(bound, SqlType::TimestampTz, -1, CastContext::Assignment);
        let converted = converted?;
        // The dump of an existing table must still load. Its rows do not expire.
        if depends_on_settings(&converted) && self.context.checks_function_bodies {
            let message = "\"expires_at\" must not depend on TimeZone, DateStyle or other settings";
            return Err(SqlError::new(SqlState::InvalidObjectDefinition, message).with_hint(
                "Use a timestamptz column, or name the zone, as in value::timestamp AT TIME ZONE 'UTC'.",
            ));
        }
        Ok(Some(converted.to_bytes()))
    }
}

/// Checks the bound `expr`, which `calls` the user-defined functions with these OIDs.
fn check_expression(expr: &Expr, calls: &[u32]) -> SqlResult<()> {
    let (mut needs_object, mut ignores_row) = (!calls.is_empty(), expr.is_row_independent());
    expr.walk(&mut |part| {
        let ty = part.ty().element().unwrap_or(part.ty());
        needs_object |=
            ty.definition_oid().is_some() || ty.is_oid_alias() || part.as_expansion().is_some();
        if let Expr::Call { function, args } = part {
            // Operators on `timestamptz` are only stable, as is `now()`.
            let reads_session = args.is_empty() && part.depends_on_session();
            ignores_row |=
                part.is_volatile_call() || reads_session || matches!(function.body, Body::Catalog);
        }
    });
    let hint = "Name the time at which a row expires, as in last_used + interval '1 hour'.";
    if needs_object {
        return Err(SqlError::unsupported("a user-defined function or type in \"expires_at\"")
            .with_hint("Store the time in a column, which can be a generated one."));
    }
    if !matches!(expr.ty(), SqlType::TimestampTz | SqlType::Timestamp | SqlType::Date) {
        let ty = expr.ty().sql_name();
        let message = format!("\"expires_at\" must be a timestamp or date, not type {ty}");
        return Err(SqlError::new(SqlState::DatatypeMismatch, message).with_hint(hint));
    }
    if ignores_row {
        let message = "\"expires_at\" must depend on the columns of the row and on nothing else";
        return Err(SqlError::new(SqlState::InvalidObjectDefinition, message).with_hint(hint));
    }
    Ok(())
}
