//! Loads the [copied rows](super::copy) of a backup into a cluster that is being restored.
//!
//! The cluster is closed to clients, and a backup copies each key only once. These rows therefore
//! need no transaction: each owner appends them to its log, in any order and as often as it is
//! asked.
//!
//! The only hazard is a late request, which would undo the transactions that the restore has
//! applied since. Those all change the [progress row](super::applier), so the owner guards its
//! writes:
//!
//! ```text
//!   count the other entries in the log ── check the progress row ── write while the count is the same
//! ```
//! A transaction that commits after the check needs an entry in this log to change a row.

use std::collections::BTreeMap;

use basalt_backup::protocol::Load;
use basalt_base::codec::Reader;
use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TableId, Term};
use basalt_session::Interrupt;
use basalt_shard::feed::WriteHistory;
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::applier::{Applier, convert_rows};
use super::importer::read_message;
use super::stream::Message;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ResponseKind;
use crate::services::memory::wait_for_memory;
use crate::services::wait;
use crate::topology::feed::message::{FeedRequest, LoadRequest};
use crate::topology::feed::slots::{call, sync_with_ring, with_ring};
use crate::topology::feed::source::as_response;
use crate::transactions::txn::commit::large_commit::entry_batch_len;
use crate::transactions::txn::locks::write_admission;

/// Sends the rows of `load` to their owners on behalf of the restore `owner`, and waits until they
/// are durable. Returns the replica set that has received most of them, if any.
///
/// # Errors
/// `08P01` for other messages than the rows of sharded tables, or as [`convert_rows`] and
/// [`serve`].
pub async fn load(
    instance: &InstanceHandle,
    owner: &str,
    load: Load,
) -> SqlResult<Option<GroupId>> {
    let invalid = || SqlError::new(SqlState::ProtocolViolation, "invalid batch of copied rows");
    let empty = LoadRequest { owner: owner.into(), expected: load.expected, ..Default::default() };
    let mut requests: BTreeMap<GroupId, LoadRequest> = BTreeMap::new();
    let mut r = Reader::new(load.rows, "copied rows");
    while r.remaining() > 0 {
        let Message::Rows(rows) = read_message(&mut r, || Err(invalid()))? else {
            return Err(invalid());
        };
        let table = with_ring(instance, |ring| ring.catalog.databases.table(rows.table).cloned())?;
        // A table that a later transaction has dropped or changed means that the request is late.
        let table = table.filter(|table| table.has_storage() && rows.shape.fits(table));
        let table = table.ok_or_else(SqlError::table_changed)?;
        if table.is_global() {
            return Err(invalid());
        }
        let writes = convert_rows(instance, &table, &rows, r.format()).await?;
        let map = instance.borrow().replicas.bucket_map.clone();
        for write in writes {
            let request = requests.entry(map.owner(write.bucket)).or_insert_with(|| empty.clone());
            if request.versions.last() != Some(&(table.id, table.version)) {
                request.versions.push((table.id, table.version));
            }
            request.writes.push(write);
        }
    }
    let total: usize = requests.values().map(|request| request.writes.len()).sum();
    let majority = requests.iter().find(|(_, request)| 2 * request.writes.len() > total);
    let majority = majority.map(|(group, _)| *group);
    let send = |(group, request): (GroupId, LoadRequest)| {
        call(instance, group, FeedRequest::Load(request.into()))
    };
    for response in wait::join(requests.into_iter().map(send)).await {
        response?;
    }
    Ok(majority)
}

/// Executes `request` as the leader of this instance's replica set, and responds once its rows are
/// committed.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: &LoadRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    if let Err(error) = serve(instance, request, interrupt).await {
        return as_response(Err(error));
    }
    let index = instance.borrow().replicas.last_uncommitted_index();
    wait::respond_when_committed(instance, index, ResponseKind::Done).await
}

/// Appends the rows of `request` to this leader's log. The caller must wait for them to commit.
///
/// # Errors
/// `40001` if the restore has moved on, if a bucket, a table or the leader has changed, or if
/// writes stay blocked. `53200` or `53100` if the rows do not fit. Some rows may have been written.
async fn serve(
    instance: &InstanceHandle,
    request: &LoadRequest,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let term = instance.borrow().replicas.leading_term()?;
    let mut deadline = instance.borrow().env.leader_wait_deadline();
    let (mut rest, mut checked) = (&request.writes[..], None);
    while !rest.is_empty() {
        let count = entry_batch_len(rest, instance.borrow().env.config.limits.entry_rows);
        let writes = &rest[..count];
        wait::next_turn(instance).await;
        wait_for_memory(instance, Store::memory_for(writes), interrupt).await?;
        if interrupt.check().is_err() || instance.borrow().env.now.mono >= deadline {
            let message = "the replica set is too busy to load rows";
            return Err(SqlError::new(SqlState::SerializationFailure, message));
        }
        let other_entries = count_other_entries(&mut instance.borrow_mut(), term)?;
        if checked.replace(other_entries) != Some(other_entries) {
            check_progress(instance, request, interrupt).await?;
        } else if try_append(&mut instance.borrow_mut(), request, writes)? {
            (rest, deadline) = (&rest[count..], instance.borrow().env.leader_wait_deadline());
        } else {
            let tables: Vec<TableId> = request.versions.iter().map(|(id, _)| *id).collect();
            if instance.borrow().admission().write_delay_for_tables(&tables).is_some() {
                write_admission::wait_for_writes_to(instance, tables).await;
            } else {
                wait::pause(instance).await;
            }
        }
    }
    Ok(())
}

/// Returns the number of log entries that are not loads of `term`, or fails with `40001` unless
/// this instance leads in that term.
fn count_other_entries(state: &mut State, term: Term) -> SqlResult<u64> {
    let loads = state.replicas.leader_state_in(term).map(|leader| leader.load_entries);
    let entries = state.replicas.shard.as_ref().map(|shard| shard.group.last_index().0);
    let others = entries.zip(loads).map(|(entries, loads)| entries - loads);
    others.ok_or_else(basalt_shard::transactions::transaction_lost)
}

async fn check_progress(
    instance: &InstanceHandle,
    request: &LoadRequest,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    sync_with_ring(instance).await?;
    let applier = Applier::begin(instance, interrupt, &request.owner);
    let checked = applier.expect(Some(&request.expected)).await;
    applier.roll_back();
    checked
}

/// Appends one entry with `writes`, which belong to `request`. Returns `false` if they must wait.
fn try_append(state: &mut State, request: &LoadRequest, writes: &[RowWrite]) -> SqlResult<bool> {
    let Some(shard) = state.replicas.shard.as_ref().filter(|_| state.is_shard_leader()) else {
        return Ok(false);
    };
    if !writes.iter().all(|write| shard.ledger.owns(write.bucket)) {
        return Err(SqlError::bucket_not_owned());
    }
    // The restore's previous transaction has committed, but may not be applied here yet.
    let mut versions = request.versions.iter();
    let is_current = versions
        .all(|(id, version)| shard.store.table(*id).is_some_and(|table| table.version == *version));
    let tables: Vec<TableId> = request.versions.iter().map(|(id, _)| *id).collect();
    if !is_current
        || shard.ledger.conflicting_writer(writes, None).is_some()
        || state.admission().write_delay_for_tables(&tables).is_some()
    {
        return Ok(false);
    }
    basalt_runtime::sometimes!("backup: copied rows are loaded without a transaction");
    state.commit(writes, &WriteHistory::default(), None)?;
    state
        .replicas
        .current_leader_state_mut()
        .expect("a leader has appended the entry")
        .load_entries += 1;
    Ok(true)
}
