//! The tables that a publication covers, and the changes that it forbids.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::replica_identity::ReplicaIdentity;
use basalt_types::schema::{ColumnIndex, TableDef};

use crate::catalog::Catalog;
use crate::replication::{PublicationDef, PublishedTable, is_publishable};

/// The entry of a table that is published with all rows and columns.
static WHOLE_TABLE: PublishedTable = PublishedTable { oid: 0, columns: None, filter: None };

/// A change of existing rows, which a subscriber must find by their replica identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowChange {
    Update,
    Delete,
}

impl Catalog {
    /// Returns the rows and columns of `table` that `publication` covers, or `None` if it does not
    /// cover the table.
    pub fn published<'a>(
        &self,
        publication: &'a PublicationDef,
        table: &TableDef,
    ) -> Option<&'a PublishedTable> {
        let schema = self.namespaces.get(&table.schema);
        let is_whole = publication.has_all_tables
            || schema.is_some_and(|schema| publication.schemas.contains_key(&schema.id));
        let entry = if is_whole { Some(&WHOLE_TABLE) } else { publication.tables.get(&table.id) };
        entry.filter(|_| is_publishable(table))
    }

    /// Checks that subscribers could apply a `change` of the rows of `table`.
    ///
    /// # Errors
    /// `55000` if the change is published and the table has no replica identity. `42P10` if a row
    /// filter uses other columns than the identity's, or a column list lacks some of them.
    pub fn check_replica_identity(&self, table: &TableDef, change: RowChange) -> SqlResult<()> {
        let (verb, gerund, noun) = match change {
            RowChange::Update => ("update", "updating", "updates"),
            RowChange::Delete => ("delete from", "deleting from", "deletes"),
        };
        let publications = self.replication.publications.values().filter(|def| match change {
            RowChange::Update => def.actions.update,
            RowChange::Delete => def.actions.delete,
        });
        let entries: Vec<_> = publications.filter_map(|def| self.published(def, table)).collect();
        if entries.is_empty() {
            return Ok(());
        }
        let (identity, name) = (table.identity_columns(), &table.name);
        let key = identity.as_deref().unwrap_or_default();
        let has_other_filter = |entry: &&PublishedTable| {
            let condition = entry.condition(table);
            condition.is_some_and(|all| all.columns().any(|at| !key.contains(&(at as ColumnIndex))))
        };
        let lacks_key = |entry: &&PublishedTable| {
            entry.positions(table).is_some_and(|listed| {
                table.replica_identity == ReplicaIdentity::Full
                    || key.iter().any(|column| !listed.contains(column))
            })
        };
        let detail = if entries.iter().any(has_other_filter) {
            "Column used in the publication WHERE expression is not part of the replica identity."
        } else if entries.iter().any(lacks_key) {
            "Column list used by the publication does not cover the replica identity."
        } else if identity.is_some() {
            return Ok(());
        } else {
            let message = format!(
                "cannot {verb} table \"{name}\" because it does not have a replica identity and \
                 publishes {noun}"
            );
            let hint =
                format!("To enable {gerund} the table, set REPLICA IDENTITY using ALTER TABLE.");
            return Err(
                SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(hint)
            );
        };
        let message = format!("cannot {verb} table \"{name}\"");
        Err(SqlError::new(SqlState::InvalidColumnReference, message).with_detail(detail))
    }
}
