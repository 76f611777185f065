//! The tables that a publication covers, and the changes that it forbids.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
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

/// The way in which a publication covers a table.
#[derive(Clone, Copy, Debug)]
pub struct Coverage<'a> {
    pub table: &'a TableDef,
    /// The table whose name and columns subscribers see. It is an ancestor of `table` if that is a
    /// partition which is published via its root.
    pub published_as: &'a TableDef,
    /// The column list and the row filter, in terms of `published_as`.
    pub entry: &'a PublishedTable,
}

impl Coverage<'_> {
    /// Returns the positions in `table` of the columns that are sent, in the order in which they
    /// are.
    pub fn columns(&self) -> Vec<ColumnIndex> {
        let listed = self.entry.positions(self.published_as);
        let sent = (0..).zip(&self.published_as.columns).filter(|(at, column)| {
            !column.hidden
                && column.generated.is_none()
                && listed.as_ref().is_none_or(|listed| listed.contains(at))
        });
        sent.filter_map(|(at, _)| self.own_position(usize::from(at)))
            .map(|at| at as ColumnIndex)
            .collect()
    }

    /// Returns the row filter as a condition on the rows of `table`.
    pub fn condition(&self) -> Option<Expr> {
        let mut condition = self.entry.condition(self.published_as)?;
        condition.rewrite(&mut |node| {
            let Expr::Column { index, ty, .. } = node else { return };
            match self.own_position(*index) {
                Some(position) => *index = position,
                None => *node = Expr::null(*ty),
            }
        });
        Some(condition)
    }

    fn own_position(&self, published: usize) -> Option<usize> {
        let name = &self.published_as.columns[published].name;
        self.table.columns.iter().position(|column| column.name == *name && !column.hidden)
    }
}

impl Catalog {
    /// Returns how `publication` covers `table`, or `None` if it does not. A partition is covered
    /// with its ancestors, and a partitioned table itself only with `publish_via_partition_root`.
    pub fn coverage<'a>(
        &'a self,
        publication: &'a PublicationDef,
        table: &'a TableDef,
    ) -> Option<Coverage<'a>> {
        if !is_publishable(table) || table.is_partitioned() && !publication.is_via_root {
            return None;
        }
        let ancestors = table.partitioning.ancestors.iter().rev();
        let mut ancestors = ancestors.filter_map(|id| Some(&**self.by_id(*id)?));
        let topmost = ancestors.find_map(|of| Some((of, self.entry_of(publication, of)?)));
        let (published_as, entry) = match (topmost, self.entry_of(publication, table)) {
            (Some(topmost), _) if publication.is_via_root => topmost,
            (_, Some(own)) => (table, own),
            (topmost, None) => topmost.map(|_| (table, &WHOLE_TABLE))?,
        };
        Some(Coverage { table, published_as, entry })
    }

    /// Returns whether a publication other than that of a live copy covers `table`.
    pub fn is_published(&self, table: &TableDef) -> bool {
        let mut publications = self.replication.publications.values();
        publications.any(|def| !def.publishes_schema && self.coverage(def, table).is_some())
    }

    /// Returns the entry with which `publication` lists `table`, its schema or all tables.
    fn entry_of<'a>(
        &self,
        publication: &'a PublicationDef,
        table: &TableDef,
    ) -> Option<&'a PublishedTable> {
        let schema = self.namespaces.get(&table.schema);
        let is_whole = publication.has_all_tables
            || schema.is_some_and(|schema| publication.schemas.contains_key(&schema.id));
        if is_whole { Some(&WHOLE_TABLE) } else { publication.tables.get(&table.id) }
    }

    /// Checks that subscribers could apply a `change` of the rows of `table`.
    ///
    /// # Errors
    /// `55000` if the change is published and the table has no replica identity. `42P10` if a row
    /// filter uses other columns than the identity's, or a column list lacks some of them.
    pub fn check_replica_identity(&self, table: &TableDef, change: RowChange) -> SqlResult<()> {
        if table.is_partitioned() {
            let partitions = table.partitioning.partitions.iter();
            let mut partitions = partitions.filter_map(|partition| self.by_id(partition.table));
            return partitions
                .try_for_each(|partition| self.check_replica_identity(partition, change));
        }
        let (verb, gerund, noun) = match change {
            RowChange::Update => ("update", "updating", "updates"),
            RowChange::Delete => ("delete from", "deleting from", "deletes"),
        };
        let publications = self.replication.publications.values().filter(|def| match change {
            RowChange::Update => def.actions.update,
            RowChange::Delete => def.actions.delete,
        });
        // A live copy finds rows by their storage keys.
        let publications = publications.filter(|def| !def.publishes_schema);
        let entries: Vec<_> = publications.filter_map(|def| self.coverage(def, table)).collect();
        if entries.is_empty() {
            return Ok(());
        }
        let (identity, name) = (table.identity_columns(), &table.name);
        let key = identity.as_deref().unwrap_or_default();
        let has_other_filter = |coverage: &Coverage<'_>| {
            let condition = coverage.condition();
            condition.is_some_and(|all| all.columns().any(|at| !key.contains(&(at as ColumnIndex))))
        };
        let lacks_key = |coverage: &Coverage<'_>| {
            coverage.entry.columns.as_ref().map(|_| coverage.columns()).is_some_and(|listed| {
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
