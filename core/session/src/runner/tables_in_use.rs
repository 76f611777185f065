//! The rule that a session cannot change a table under one of its own running queries. Locks do not
//! enforce it, because they never conflict within a transaction.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{DdlRequest, DropRequest, TableAlteration};
use basalt_plan::{Plan, Prepared};
use basalt_types::schema::TableRef;

/// Fails with SQLSTATE 55006 if `prepared` would drop, empty, alter or index one of the `used`
/// tables.
pub fn check_tables_not_in_use<'t>(
    prepared: &Prepared,
    used: impl Iterator<Item = &'t TableRef>,
) -> SqlResult<()> {
    let Plan::Ddl(ddl, _) = &prepared.plan else { return Ok(()) };
    let Some(request) = &ddl.request else { return Ok(()) };
    let is_affected = |table: &&TableRef| {
        let is_named = |schema: &str, name: &str| table.schema == schema && table.name == name;
        match request {
            DdlRequest::Truncate { tables: names, .. }
            | DdlRequest::Drop(DropRequest { names, .. }) => {
                names.iter().any(|of| is_named(&of.schema, &of.name))
            }
            DdlRequest::AlterTable(alter) => {
                is_named(&alter.schema, &alter.name) && !alter.alterations.iter().all(is_rename)
            }
            DdlRequest::CreateIndex(index) => is_named(&index.schema, &index.table),
            _ => false,
        }
    };
    let mut tables = used.filter(|table| table.has_rows());
    let Some(table) = tables.find(is_affected) else { return Ok(()) };
    let command = if ddl.tag == "TRUNCATE TABLE" { "TRUNCATE" } else { ddl.tag };
    let message = format!(
        "cannot {command} \"{}\" because it is being used by active queries in this session",
        table.name
    );
    Err(SqlError::new(SqlState::ObjectInUse, message))
}

/// Returns whether `alteration` changes only a name, which PostgreSQL allows.
fn is_rename(alteration: &TableAlteration) -> bool {
    use TableAlteration::{RenameColumn, RenameConstraint, RenameTo, SetSchema};
    matches!(alteration, RenameTo(_) | RenameColumn { .. } | RenameConstraint { .. } | SetSchema(_))
}
