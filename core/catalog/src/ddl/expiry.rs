//! The [expiry](Expiry) of a table's rows: its inheritance by partitions, its dependency on columns
//! and settings, and the storage parameter that pauses it.
//!
//! A partition without an expiry of its own has a copy of its parent's. Changing the expiry thus
//! locks and redefines every table that it applies to, and no row is deleted under the old one
//! after the change has committed.

use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::index_options::{RelationOption, change_options};
use basalt_types::schema::{ColumnIndex, Expiry, TableDef};
use basalt_types::{Datum, SqlType, text_format};
use bytes::Bytes;

use super::Resolver;
use super::drop::describe_relation;
use super::partition_bounds::translate_columns;
use crate::index_deparse::deparse_expr;

/// Decodes the `timestamptz` expression at which a row of `table` expires. Returns `None` if its
/// rows do not expire.
pub fn expiry_expr(table: &TableDef) -> SqlResult<Option<Expr>> {
    let encoded = table.constraints.expiry.as_ref().map(|expiry| expiry.expression.clone());
    let decoded = encoded.map(Expr::from_bytes).transpose();
    decoded.map_err(|error| SqlError::internal(format!("expiry of \"{}\": {error}", table.name)))
}

/// Returns the SQL text of [`expiry_expr`], without the implicit conversion of its result.
pub fn expiry_text(table: &TableDef) -> SqlResult<Option<String>> {
    Ok(expiry_expr(table)?.map(|expr| match &expr {
        Expr::Cast { input, explicit: false, .. } => {
            deparse_expr(table, input, DeparseStyle::Pretty)
        }
        _ => deparse_expr(table, &expr, DeparseStyle::Pretty),
    }))
}

/// Returns whether the instant that `expr` computes for a row depends on settings such as `TimeZone`
/// and `DateStyle`. The session that has written the row may then have meant a later one.
pub fn depends_on_settings(expr: &Expr) -> bool {
    let mut depends = false;
    expr.walk(&mut |part| depends |= part.depends_on_session() && !is_same_in_all_sessions(part));
    depends
}

/// Returns whether `part`, which is not immutable, is acceptable in an expiry nevertheless.
fn is_same_in_all_sessions(part: &Expr) -> bool {
    let is_epoch =
        |field: &Datum| matches!(field, Datum::Text(name) if name.eq_ignore_ascii_case("epoch"));
    match part {
        Expr::Call { function, args } => match function.oid {
            // These add an interval to a `timestamptz`. The zone only decides the length of a day
            // or a month.
            1189 | 1190 | 2549 => true,
            // `date_trunc` and `make_timestamptz` with the zone as an argument
            1284 | 3463 => true,
            // `date_part` and `extract`
            1171 | 6203 => args[0].as_constant().is_some_and(is_epoch),
            _ => false,
        },
        Expr::Cast { ty, .. } => *ty == SqlType::Interval,
        _ => false,
    }
}

/// Returns whether `table` itself has the parameter [`Expiry::PAUSED`] turned on.
pub fn is_expiry_paused(table: &TableDef) -> bool {
    let is_on =
        |text: &str| matches!(text_format::parse(SqlType::Bool, -1, text), Ok(Datum::Bool(true)));
    table.options.iter().any(|option| option.name == Expiry::PAUSED && is_on(&option.value))
}

/// Pauses the expiry that the restored `table` declares, if any, in a cluster with `format`.
///
/// # Errors
/// `0A000` if the format has no pauses.
pub(super) fn pause_restored(table: &mut TableDef, format: FormatVersion) -> SqlResult<()> {
    if has_own_expiry(table) {
        format.check_feature(Expiry::PAUSED_FORMAT, "restoring a table with row expiry")?;
        let paused = RelationOption { name: Expiry::PAUSED.to_owned(), value: "true".to_owned() };
        change_options(&mut table.options, &[paused], &[]);
    }
    Ok(())
}

/// Returns the expiry that a table declares with the encoded `expression`.
pub(super) fn declared(expression: Option<&Bytes>) -> Option<Expiry> {
    expression.map(|expression| Expiry { expression: expression.clone(), is_inherited: false })
}

fn has_own_expiry(table: &TableDef) -> bool {
    table.constraints.expiry.as_ref().is_some_and(|expiry| !expiry.is_inherited)
}

/// Gives `partition` the expiry of `parent`, unless it has its own.
pub(super) fn inherit(partition: &mut TableDef, parent: &TableDef) -> SqlResult<()> {
    if !has_own_expiry(partition) {
        partition.constraints.expiry = expiry_expr(parent)?.map(|expr| Expiry {
            expression: translate_columns(expr, parent, partition).to_bytes(),
            is_inherited: true,
        });
    }
    Ok(())
}

fn reads_column(table: &TableDef, position: ColumnIndex) -> SqlResult<bool> {
    Ok(expiry_expr(table)?.is_some_and(|expr| expr.columns().any(|at| at == usize::from(position))))
}

/// Fails with `0A000` if the expiry of `table` reads the column at `position`, whose type is about
/// to change.
pub(super) fn check_type_change(table: &TableDef, position: ColumnIndex) -> SqlResult<()> {
    if !has_own_expiry(table) || !reads_column(table, position)? {
        return Ok(());
    }
    let feature = "altering the type of a column used by \"expires_at\"";
    Err(SqlError::unsupported(feature)
        .with_hint("Reset the parameter, and set it again afterward."))
}

impl Resolver<'_> {
    /// Resolves `SET (expires_at = …)`, or `RESET (expires_at)` if there is no `expression`.
    pub(super) fn set_expiry(
        &self,
        table: &mut TableDef,
        expression: Option<&Bytes>,
    ) -> SqlResult<()> {
        table.constraints.expiry = declared(expression);
        match table.partitioning.parent().and_then(|id| self.catalog.tables.get(id)) {
            Some(parent) => inherit(table, parent),
            None => Ok(()),
        }
    }

    /// Removes the expiry of `table` if it reads the dropped column at `position`. Without
    /// `cascade`, fails with `2BP01` instead.
    pub(super) fn drop_expiry_of_column(
        &mut self,
        table: &mut TableDef,
        position: ColumnIndex,
        cascade: bool,
    ) -> SqlResult<()> {
        if !reads_column(table, position)? {
            return Ok(());
        }
        if has_own_expiry(table) {
            let relation = describe_relation(table);
            let column = &table.columns[usize::from(position)].name;
            let objects = vec![format!("parameter {} of {relation}", Expiry::PARAMETER)];
            self.drop_described(&format!("column {column} of {relation}"), objects, cascade)?;
        }
        table.constraints.expiry = None;
        Ok(())
    }
}
