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
//! Writers could maintain the copies instead. Each batch of the fill would then need a serializable
//! transaction, which takes about ten times the CPU time of a rewrite.
//!
//! | role | modules |
//! |---|---|
//! | the session's instance | [`eligibility`], [`room`], [`copier`], [`switch`] |
//! | its copies and checks | [`table_copy`], [`conversion`], [`local_key`], [`queried_key`] |
//! | its recovery after a failover | [`participants`], [`patch_log`] |
//! | a replica set's leader | [`leader`], [`patch_admission`], [`basalt_shard::table_capture`] |

mod conversion;
mod copier;
mod eligibility;
pub(super) mod leader;
mod local_key;
mod participants;
pub(super) mod patch_admission;
mod patch_log;
mod queried_key;
mod room;
mod source;
mod switch;
mod table_copy;
mod unique_keys;

use std::collections::BTreeSet;

use basalt_base::format::FormatVersion;
use basalt_base::{IndexId, SqlError, SqlResult, TableId};
use basalt_catalog::ddl::SchemaOp;
use basalt_exec::constraints::constraint_queries::{Constraint, ConstraintKind};
use basalt_session::Call;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableRef;
use basalt_types::sequence::SequenceValue;

use self::copier::Copier;
pub use self::eligibility::is_possible;
use self::eligibility::row_work;
use self::participants::{Participants, Storage};
use self::queried_key::{KeyId, QueriedKey, key_id};
use self::source::read_source;
pub use self::source::{Change, Switch};
use self::table_copy::TableCopy;
use super::backfill::unchecked_keys;
use super::message::SourceRequest;
use crate::context::state::InstanceHandle;
use crate::transactions::txn::locks::table_owners::Owners;

/// The first format in which replica sets serve the requests of an online change.
const FORMAT: FormatVersion = FormatVersion(5);

/// The work that an online change has done.
#[derive(Default)]
pub struct CopiedTables {
    /// The tables whose new storage and index tables are complete.
    pub tables: BTreeSet<TableId>,
    /// The unique indexes that all rows are known to satisfy.
    unique_indexes: BTreeSet<IndexId>,
    /// The other constraints that all rows are known to satisfy.
    queried_keys: BTreeSet<KeyId>,
    /// The final values of the sequences that have filled new columns.
    pub sequences: Vec<(TableId, SequenceValue)>,
    pub warnings: Vec<SqlError>,
}

impl CopiedTables {
    /// Returns whether `key` needs no further validation.
    pub fn has_checked(&self, key: &Constraint) -> bool {
        key_id(key).is_some_and(|id| self.queried_keys.contains(&id))
            || matches!(&key.kind, ConstraintKind::Unique(of) if self.unique_indexes.contains(&of.id))
    }
}

/// Returns whether all replica sets serve the requests of an online change.
pub fn is_supported(instance: &InstanceHandle) -> bool {
    instance.borrow().replicas.cluster_format() >= FORMAT
}

/// Returns whether an event trigger has written to one of the tables of `locks` in the transaction
/// of `owners`. The copies would lack those rows, which are not committed.
pub async fn has_written_to(
    owners: Owners<'_>,
    locks: &[(TableRef, TableLockMode)],
) -> SqlResult<bool> {
    for (group, _) in owners.transaction.participants().into_iter().filter(|(_, wrote)| *wrote) {
        let tables = locks.iter().map(|(table, _)| table.id).collect();
        owners.transaction.next_attempt();
        if read_source(owners, group, SourceRequest::OwnWrites { tables }).await?.changed_keys > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Plans the checks of `change` that need queries, and adds the other tables that those read to
/// `copies`. A check that cannot follow the writes is left for the switch.
fn plan_queries(
    change: Change<'_>,
    switch: &Switch,
    copies: &mut Vec<TableCopy>,
) -> Vec<QueriedKey> {
    // The queries run at READ COMMITTED, which cannot keep the reads of an event trigger.
    if !switch.is_resumable {
        return Vec::new();
    }
    let mut keys: Vec<QueriedKey> = Vec::new();
    for op in change.ops {
        let Some(old) = op.relation().and_then(|id| change.old_tables.get(&id)) else { continue };
        for constraint in unchecked_keys(change.catalog, old, op) {
            let id = key_id(&constraint);
            if id.is_none() || keys.iter().any(|key| key_id(&key.constraint) == id) {
                continue;
            }
            let key = QueriedKey::new(change.catalog, constraint);
            let can_follow = |table: &TableRef| {
                let copy = copies.iter().find(|copy| copy.old.id == table.id);
                // The files of a cold table lack the keys that existed only between two rounds.
                let can_hide_keys = table.is_cold()
                    && !key.referenced_columns(table.id).is_empty()
                    && !copy.is_some_and(TableCopy::is_rewrite);
                switch.locks.iter().any(|(locked, _)| locked.id == table.id)
                    && copy.is_none_or(TableCopy::can_be_queried)
                    && !can_hide_keys
            };
            if key.tables().all(can_follow) {
                keys.push(key);
            }
        }
    }
    for table in keys.iter().flat_map(QueriedKey::tables) {
        if copies.iter().all(|copy| copy.old.id != table.id) {
            copies.push(TableCopy::watch(change.old_tables.get(&table.id).unwrap_or(table), table));
        }
    }
    keys
}

/// Fills the copies that `change` needs, and returns with the locks of `switch`, which keep them
/// current until the commit.
///
/// # Errors
/// `53200` if there is no room for the copies, `23505` for a duplicate key, the first error that a
/// row causes, `55P03` after `lock_timeout`, or `40001` if the change must start over.
pub async fn run(
    owners: Owners<'_>,
    call: &Call<'_>,
    change: Change<'_>,
    switch: &Switch,
) -> SqlResult<CopiedTables> {
    basalt_runtime::sometimes!("schema: a table is copied while writers continue");
    let (mut copies, mut converted) = (Vec::new(), BTreeSet::new());
    for op in change.ops {
        let Some(old) = op.relation().and_then(|id| change.old_tables.get(&id)) else { continue };
        if row_work(old, op).is_none() {
            continue;
        }
        let copy = TableCopy::plan(owners, call, change, old, op).await?;
        // User code reads in another transaction, which the switch must not lock out.
        if let SchemaOp::Backfill(spec) = op
            && spec.converted.iter().any(|at| !spec.table.is_expression(*at))
            && copy.conversion.as_ref().is_some_and(|of| !of.rewrite.calls_user_code())
        {
            converted.insert(old.id);
        }
        copies.push(copy);
    }
    let keys = plan_queries(change, switch, &mut copies);
    let queried_keys = keys.iter().filter_map(|key| key_id(&key.constraint)).collect();
    let room = room::check(owners, &copies).await?;
    let mut storage = Storage::default();
    for copy in &copies {
        copy.add_storage(&mut storage);
    }
    let participants = Participants::new(owners, call, switch, storage);
    let mut copier = Copier::new(participants, copies, keys, room);
    let is_read_committed = owners.transaction.is_read_committed();
    copier.copy_rows().await?;
    loop {
        switch::lock(&mut copier, &converted).await?;
        if copier.finish().await? {
            break;
        }
    }
    // The queries have changed the level, and an event trigger may follow.
    owners.transaction.enter_statement(is_read_committed);
    let mut copied = CopiedTables { queried_keys, ..CopiedTables::default() };
    for copy in copier.into_copies().into_iter().filter(|copy| !copy.is_only_watched) {
        let serials = copy.conversion.iter().flat_map(|of| &of.rewrite.sequence_columns);
        copied.sequences.extend(serials.map(|of| (of.sequence.id, of.state)));
        copied.tables.insert(copy.old.id);
        copied.unique_indexes.extend(copy.index_ids());
        copied.warnings.extend(copy.skew_warning());
    }
    Ok(copied)
}
