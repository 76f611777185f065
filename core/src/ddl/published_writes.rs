//! Refuses the schema changes that would hide a transaction's earlier writes from subscribers.
//!
//! The [change feed](crate::feed::reader) applies publications and definitions to a transaction
//! as of its commit. PostgreSQL applies them as of each statement. The results differ
//! if a transaction changes the rows of a table and then the way in which it is published:
//!
//! ```sql
//! BEGIN;
//! INSERT INTO t VALUES (1);
//! ALTER PUBLICATION p DROP TABLE t;  -- 0A000: subscribers of p would not receive the row
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::replication::{PublishedActions, PublishedTable};
use basalt_cluster::RingState;
use basalt_cluster::draft::Draft;
use basalt_types::replica_identity::ReplicaIdentity;

use super::owners::Owners;

/// The way in which one publication sends the changes of one table.
struct Route<'a> {
    published_as: TableId,
    entry: &'a PublishedTable,
    actions: PublishedActions,
}

impl<'a> Route<'a> {
    /// Returns `None` if `publication` or `table` does not exist, or if the table is not published.
    fn of(catalog: &'a Catalog, publication: &str, table: TableId) -> Option<Route<'a>> {
        let publication = catalog.replication.publication(publication)?;
        let coverage = catalog.coverage(publication, catalog.by_id(table)?)?;
        let published_as = coverage.published_as.id;
        Some(Route { published_as, entry: coverage.entry, actions: publication.actions })
    }

    fn is_same_as(&self, other: &Route<'_>) -> bool {
        (self.published_as, self.actions) == (other.published_as, other.actions)
            && self.entry.columns == other.entry.columns
            && self.entry.filter == other.entry.filter
    }
}

/// The state of a draft before a statement.
pub struct DraftBefore {
    catalog: Arc<Catalog>,
    /// The tables that earlier statements have truncated or rewritten.
    replaced: Vec<TableId>,
}

impl DraftBefore {
    /// Records the state of `draft`, whose catalog is in `ring`.
    pub fn new(draft: &Draft, ring: &RingState) -> DraftBefore {
        let replaced = draft.relations().iter().filter(|(id, of)| of.storage != **id);
        let replaced = replaced.map(|(id, _)| *id).collect();
        DraftBefore { catalog: ring.catalog.clone(), replaced }
    }
}

/// Checks the statement that has just added `ops` to the draft.
///
/// # Errors
/// `0A000` if subscribers would miss earlier changes of the transaction, or as [`Owners::send`].
pub async fn check_statement(
    owners: Owners<'_>,
    before: DraftBefore,
    ops: &[SchemaOp],
) -> SqlResult<()> {
    if before.replaced.is_empty() && !owners.transaction.has_written() {
        return Ok(());
    }
    let affected =
        owners.with_draft(|draft, ring| affected_tables(draft, &before.catalog, ring, ops))?;
    let mut changed = owners.written_among(affected.keys().copied().collect()).await?;
    changed.extend(before.replaced);
    let conflict = |id: &TableId| before.catalog.by_id(*id).zip(affected.get(id));
    let Some((table, publication)) = changed.iter().find_map(conflict) else { return Ok(()) };
    let message = format!(
        "cannot change how table \"{}\" is published after changing its rows in the same \
         transaction",
        table.name
    );
    Err(SqlError::new(SqlState::FeatureNotSupported, message)
        .with_detail(format!("Subscribers of publication \"{publication}\" would miss changes."))
        .with_hint("Commit the earlier changes first."))
}

/// Returns the tables whose earlier changes would be published differently after `ops`, each with
/// the name of such a publication. `ops` have turned the catalog `before` into the one in `ring`.
fn affected_tables(
    draft: &Draft,
    before: &Catalog,
    ring: &RingState,
    ops: &[SchemaOp],
) -> BTreeMap<TableId, String> {
    let committed = &draft.base().catalog;
    let is_truncated = |id: TableId| {
        ops.iter().any(|op| matches!(op, SchemaOp::Truncate { table, .. } if table.id == id))
    };
    let publications = committed.replication.publications.values();
    let mut affected = BTreeMap::new();
    // Only a live copy can read a publication with `publish_schema`. It also applies the schema
    // change, so it misses nothing.
    for publication in publications.filter(|def| !def.publishes_schema) {
        let name = &publication.name;
        for table in committed.tables.iter().filter(|table| table.has_storage()) {
            let published = committed.coverage(publication, table);
            let Some(old) = published.and_then(|_| Route::of(before, name, table.id)) else {
                continue;
            };
            let sends_truncation = || old.actions.truncate && is_truncated(old.published_as);
            if Route::of(&ring.catalog, name, table.id).is_none_or(|new| !new.is_same_as(&old))
                || is_truncated(table.id) && !sends_truncation()
                || (old.actions.update || old.actions.delete)
                    && drops_identity_column(before, &ring.catalog, table.id)
            {
                affected.insert(table.id, name.clone());
            }
        }
    }
    affected
}

/// Returns whether a column of the index that identifies the rows of `table` in the catalog
/// `before` is dropped in `after`.
fn drops_identity_column(before: &Catalog, after: &Catalog, table: TableId) -> bool {
    let Some((old, new)) = before.by_id(table).zip(after.by_id(table)) else { return false };
    let is_dropped = |at| new.columns.get(usize::from(at)).is_some_and(|column| column.is_dropped);
    old.replica_identity != ReplicaIdentity::Full
        && old.identity_columns().is_some_and(|columns| columns.into_iter().any(is_dropped))
}
