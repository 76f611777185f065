//! Online schema changes: table rewrites and new unique or global indexes that let writers
//! continue.
//!
//! Such a change derives *copies* from the rows of a table: the rewritten table, and index tables.
//! They are private storage of the change's draft, as in a transaction block, so a failure at any
//! step leaves nothing behind. Writers know nothing of them, and pay only for the recording of the
//! keys that they write. The change follows those keys, as a bucket migration does:
//!
//! ```text
//!   copying       scan a batch of rows, store it, and catch up     writers continue
//!   catching up   replace the rows that have changed, repeatedly   writers continue
//!   waiting       for the open writers, while catching up          writers continue
//!   switching     lock, catch up once more, commit                 writers wait
//! ```
//!
//! Writers could maintain the copies instead, as they do an [invalid
//! index](super::concurrent_index). Each batch of the fill then needs a serializable transaction,
//! which takes about ten times the CPU time of a rewrite.
//!
//! The recorded keys exist only in the memory of the leaders, like the change's locks. After a
//! failover the statement's transaction fails, and is retried from the start.
//!
//! | role | modules |
//! |---|---|
//! | the session's instance | [`table_copy`], [`copier`], [`room`], [`switch`] |
//! | a replica set's leader | [`leader`], [`basalt_shard::table_capture`] |

mod copier;
pub(super) mod leader;
mod room;
mod source;
mod switch;
mod table_copy;

use std::collections::BTreeSet;

use basalt_base::format::FormatVersion;
use basalt_base::{IndexId, SqlError, SqlResult, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{SchemaOp, lacking_column};
use basalt_exec::constraints::constraint_queries::{Constraint, ConstraintKind};
use basalt_plan::{Plan, Prepared};
use basalt_session::Call;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::{IndexDef, TableDef, TableRef};

use self::copier::Copier;
pub use self::source::Change;
use self::table_copy::TableCopy;
use super::backfill::plan_rewrite;
use super::draft_steps::lock_mode;
use crate::state::InstanceHandle;
use crate::txn::locks::table_owners::Owners;

/// The first format in which replica sets serve the requests of an online change.
const FORMAT: FormatVersion = FormatVersion(5);

/// The work that an online change has done.
#[derive(Default)]
pub struct CopiedTables {
    /// The tables whose new storage and index tables are complete.
    pub tables: BTreeSet<TableId>,
    /// The unique indexes that all rows are known to satisfy.
    unique_indexes: BTreeSet<IndexId>,
    pub warnings: Vec<SqlError>,
}

impl CopiedTables {
    /// Returns whether `key` needs no further validation.
    pub fn has_checked(&self, key: &Constraint) -> bool {
        let ConstraintKind::Unique(index) = &key.kind else { return false };
        self.unique_indexes.contains(&index.id)
    }
}

/// Returns whether the statement `prepared`, whose `ops` change `catalog`, has work on existing
/// rows and can do it online.
pub fn is_possible(
    instance: &InstanceHandle,
    prepared: &Prepared,
    catalog: &Catalog,
    ops: &[SchemaOp],
) -> bool {
    let Plan::Ddl(ddl, options) = &prepared.plan else { return false };
    // A plain `REINDEX` needs no room for a second copy, so an upgrade can always run it.
    let is_plain_reindex = ddl.tag == "REINDEX" && !options.is_concurrent;
    if is_plain_reindex || instance.borrow().replicas.cluster_format() < FORMAT {
        return false;
    }
    let mut copied = BTreeSet::new();
    for op in ops {
        let old = op.relation().and_then(|id| catalog.databases.table(id));
        match (op, old) {
            (SchemaOp::Backfill(spec), Some(old)) if spec.copy.is_some() => {
                // The rows to delete from a copy are found by converting their old versions again.
                let rewrite = plan_rewrite(old, spec.table.clone(), spec, ops);
                if !rewrite.is_ok_and(|rewrite| rewrite.is_repeatable()) {
                    return false;
                }
                copied.insert(old.id);
            }
            (SchemaOp::Backfill(_), _) => return false,
            (SchemaOp::AlterTable(new), Some(old)) if only_needs_entries(old, new) => {
                copied.insert(old.id);
            }
            _ => {}
        }
    }
    let changes = ops.iter().filter(|op| op.relation().is_some_and(|id| copied.contains(&id)));
    !copied.is_empty() && changes.count() == copied.len()
}

/// Returns whether the rows of `old` stay as they are in `new`, but need new index entries.
fn only_needs_entries(old: &TableDef, new: &TableDef) -> bool {
    only_adds_keys(old, new) || only_makes_index_global(old, new)
}

/// Returns whether `new` differs from `old` only in that an existing index has become global.
fn only_makes_index_global(old: &TableDef, new: &TableDef) -> bool {
    let (indexes, global_indexes) = (old.indexes.clone(), old.global_indexes.clone());
    new.global_indexes.len() > old.global_indexes.len()
        && new.indexes.iter().map(|index| index.id).eq(old.indexes.iter().map(|index| index.id))
        && new.indexes.iter().all(|index| !index.is_invalid)
        && *old == TableDef { version: old.version, indexes, global_indexes, ..new.clone() }
}

/// Returns whether `new` differs from `old` only in new indexes, of which one is unique or global,
/// and storage can build them all.
fn only_adds_keys(old: &TableDef, new: &TableDef) -> bool {
    let Some(added) = new.indexes.strip_prefix(&old.indexes[..]) else { return false };
    let is_built_by_storage = |index: &IndexDef| {
        !index.is_invalid && index.exclusion.is_none() && lacking_column(old, new, index).is_none()
    };
    added.iter().any(IndexDef::has_entries)
        && added.iter().all(is_built_by_storage)
        && new.constraints == old.constraints
        && lock_mode(old, new) == TableLockMode::ShareRowExclusive
}

/// Fills the copies that `change` needs, and returns with the `locks` that keep them current until
/// the commit. The transaction must hold `SHARE UPDATE EXCLUSIVE` on the tables of those locks.
///
/// # Errors
/// `53200` if there is no room for the copies, `23505` for a duplicate key, the first error that a
/// row causes, `55P03` after `lock_timeout`, or `40001` if the change must start over.
pub async fn run(
    owners: Owners<'_>,
    call: &Call<'_>,
    change: Change<'_>,
    locks: &[(TableRef, TableLockMode)],
) -> SqlResult<CopiedTables> {
    basalt_runtime::sometimes!("schema: a table is copied while writers continue");
    let mut copies = Vec::new();
    for op in change.ops {
        let Some(old) = op.relation().and_then(|id| change.old_tables.get(&id)) else { continue };
        let is_copied = match op {
            SchemaOp::AlterTable(new) => only_needs_entries(old, new),
            _ => matches!(op, SchemaOp::Backfill(_)),
        };
        if is_copied {
            copies.push(TableCopy::plan(owners, call, change, old, op).await?);
        }
    }
    let rows_total = room::check(owners, &copies).await?;
    for copy in &copies {
        copy.install(owners).await?;
    }
    let mut copier = Copier::new(owners, call, copies, rows_total);
    copier.copy_rows().await?;
    switch::lock(&mut copier, locks).await?;
    let mut copied = CopiedTables::default();
    for copy in copier.finish().await? {
        copied.tables.insert(copy.old.id);
        copied.unique_indexes.extend(copy.index_ids());
        copied.warnings.extend(copy.skew_warning());
    }
    Ok(copied)
}
