//! A replica's service to the mirrors of other instances.
//!
//! As their source, it sends them a snapshot, and keeps its applied entries until they have fetched
//! them. As the leader, it confirms its commit index, keeps their holds, and adopts their
//! transactions. It never waits for a mirror, and forgets one that is silent or falls behind.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, TransactionProgress, Wire, format,
};
use basalt_exec::Memory;
use basalt_runtime::Mono;
use basalt_shard::transactions::mirror::{MirrorHold, MirrorReads};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::{MirrorLog, ShardReplica};
use basalt_storage::snapshot::{ScanStep, SliceLimits, SnapshotMeta};
use bytes::Bytes;

use super::limits::needs_memory;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ResponseKind;
use crate::services::wait;
use crate::statements::follower::message::{
    HoldRenewal, MirrorEntries, MirrorId, MirrorIndex, MirrorRequest, MirrorSnapshot, ReadIndex,
};
use crate::statements::follower::state::FollowerState;
use crate::statements::follower::state::mirror::ServedMirror;

/// The time without a request after which a mirror is forgotten.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The entries for mirrors may take the memory limit divided by this number.
const LOG_DIVISOR: u64 = 16;

/// The number of row writes after which a hold ends, as the snapshot of a transaction does.
const HOLD_LAG_MAX: usize = 1_000_000;

/// Replaces [`HOLD_LAG_MAX`] while memory is short.
const HOLD_LAG_LOW_MEMORY_MAX: usize = 10_000;

/// Releases the entries, snapshots and holds that no mirror needs, or that take too much memory.
pub(super) fn advance(state: &mut State) {
    if state.followers.served.is_empty() {
        return;
    }
    let (now, is_short) = (state.env.now.mono, needs_memory(state));
    let Some(shard) = &mut state.replicas.shard else { return };
    let served = &mut state.followers.served;
    served.retain(|_, mirror| now < mirror.last_contact + SILENCE_MAX);
    let oldest = served.values().filter_map(|mirror| mirror.position).min();
    if let Some((log, oldest)) = shard.mirror_log.as_mut().zip(oldest) {
        log.discard_through(oldest);
    }
    let bytes_max = if is_short { 0 } else { state.env.config.limits.memory / LOG_DIVISOR };
    shard.mirror_log.take_if(|log| oldest.is_none() || log.bytes() > bytes_max);
    let lag_max = if is_short { HOLD_LAG_LOW_MEMORY_MAX } else { HOLD_LAG_MAX };
    for mirror in served.values_mut() {
        if shard.mirror_log.is_none() {
            (mirror.position, mirror.scan) = (None, None);
        }
        mirror.holds.retain(|hold| hold.is_valid(shard) && hold.lag(shard) <= lag_max);
    }
}

/// Executes the `request` of `mirror`, a mirror of `group`, and returns the response.
pub async fn handle_request(
    instance: &InstanceHandle,
    group: GroupId,
    mirror: MirrorId,
    request: &MirrorRequest,
) -> ResponseKind {
    if let MirrorRequest::Entries { wanted, .. } = request {
        wait_until_applied(instance, group, *wanted).await;
    }
    respond(&mut instance.borrow_mut(), group, mirror, request)
}

/// Executes `request` as [`handle_request`] does, or returns `None` if it might have to wait.
pub fn try_handle_request(
    state: &mut State,
    group: GroupId,
    mirror: MirrorId,
    request: &MirrorRequest,
) -> Option<ResponseKind> {
    let may_wait = matches!(request, MirrorRequest::Entries { .. });
    (!may_wait).then(|| respond(state, group, mirror, request))
}

/// Waits until the replica of `group` has applied `wanted`, but at most for a heartbeat interval.
async fn wait_until_applied(instance: &InstanceHandle, group: GroupId, wanted: ReadIndex) {
    let deadline = {
        let env = &instance.borrow().env;
        env.now.mono + env.config.times.group.heartbeat()
    };
    loop {
        let last = {
            let state = &mut *instance.borrow_mut();
            let shard = state.replicas.shard.as_mut().filter(|shard| shard.group.id() == group);
            let lags = |shard: &&mut ShardReplica| shard.applied < wanted.index;
            let Some(shard) = shard.filter(lags).filter(|_| state.env.now.mono < deadline) else {
                return;
            };
            // This has an effect only once the entry has arrived, so each new entry repeats it.
            shard.group.learn_commit(wanted.index, wanted.term);
            shard.group.last_index()
        };
        let is_unchanged = move |shard: &ShardReplica| {
            shard.applied < wanted.index && shard.group.last_index() == last
        };
        let is_blocked =
            move |state: &State| state.replicas.shard.as_ref().is_some_and(is_unchanged);
        wait::for_release(instance, deadline, is_blocked).await;
    }
}

fn respond(
    state: &mut State,
    group: GroupId,
    mirror: MirrorId,
    request: &MirrorRequest,
) -> ResponseKind {
    let needs_leader = matches!(request, MirrorRequest::Index { .. } | MirrorRequest::Adopt { .. });
    if state.replicas.own_group() != group || needs_leader && !state.serves_group(group) {
        let leader = state.replicas.leader_of(group);
        return ResponseKind::NotLeader(leader.filter(|id| *id != state.env.instance_id()));
    }
    let response = match request {
        MirrorRequest::Open { bytes_max } => open(state, mirror, *bytes_max).map(payload),
        MirrorRequest::Chunk => next_chunk(state, mirror).map(payload),
        MirrorRequest::Index { after, holds, watched } => {
            confirm(state, mirror, *after, holds.as_ref(), watched).map(payload)
        }
        MirrorRequest::Entries { after, .. } => entries_after(state, mirror, *after).map(payload),
        MirrorRequest::Adopt { transaction, reads } => {
            adopt(state, mirror, *transaction, reads.clone()).map(|()| ResponseKind::Done)
        }
        MirrorRequest::Close => {
            let served = state.followers.served.get_mut(&mirror.instance);
            if let Some(served) = served.filter(|served| served.number == mirror.number) {
                (served.position, served.scan) = (None, None);
            }
            Ok(payload(true))
        }
    };
    response.unwrap_or_else(ResponseKind::Failed)
}

fn payload(result: impl Wire) -> ResponseKind {
    ResponseKind::Payload(format::encode(&result))
}

/// Returns the error that ends a mirror, which only its instance logs.
fn refusal(reason: &'static str) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, reason)
}

fn forgotten() -> SqlError {
    refusal("its source has discarded entries that it needs")
}

impl FollowerState {
    /// Returns the state of `mirror`, which has just sent a request. It replaces that of any other
    /// mirror of the same instance.
    fn contact(&mut self, mirror: MirrorId, now: Mono) -> &mut ServedMirror {
        let new = || ServedMirror {
            number: mirror.number,
            last_contact: now,
            position: None,
            scan: None,
            holds: Vec::new(),
        };
        let served = self.served.entry(mirror.instance).or_insert_with(new);
        if served.number != mirror.number {
            *served = new();
        }
        served.last_contact = now;
        served
    }
}

/// Starts the snapshot for `mirror`, which has room for `bytes_max` bytes.
fn open(state: &mut State, mirror: MirrorId, bytes_max: u64) -> SqlResult<MirrorSnapshot> {
    let is_possible = !needs_memory(state) && state.replicas.outbound_migration().is_none();
    let is_settled = |shard: &&mut ShardReplica| shard.can_snapshot() && !shard.store.has_intents();
    let shard = state.replicas.shard.as_mut().filter(is_settled).filter(|_| is_possible);
    let shard = shard.ok_or_else(|| refusal("its source cannot take a snapshot now"))?;
    let tables = Vec::from_iter(shard.store.tables().filter(|table| !table.is_cold()).cloned());
    let ids: BTreeSet<TableId> = tables.iter().map(|table| table.id).collect();
    if ids.iter().map(|id| shard.store.table_bytes(*id)).sum::<u64>() > bytes_max {
        return Err(refusal("the rows do not fit in its memory"));
    }
    let served = state.followers.contact(mirror, state.env.now.mono);
    if served.position.is_some() {
        // The chunks of two snapshots must not be mixed.
        return Err(refusal("its snapshot has already begun"));
    }
    let (group, index, term) = (shard.group.id(), shard.applied, shard.applied_term);
    let meta = SnapshotMeta { group, index, term, ts: shard.applied_at, state: Bytes::new() };
    let mut scan = shard.begin_snapshot(&meta);
    scan.retain_tables(|id| ids.contains(&id));
    (served.position, served.scan) = (Some(index), Some(scan));
    shard.mirror_log.get_or_insert_with(|| MirrorLog::new(index));
    Ok(MirrorSnapshot { first_chunk: meta.to_chunk(), state: shard.state_without_feed(), tables })
}

/// Advances the snapshot of `mirror` by one time slice. The mirror detects a lost chunk by the
/// number of the next one, and a lost last one because the request for it fails.
fn next_chunk(state: &mut State, mirror: MirrorId) -> SqlResult<Option<Bytes>> {
    let store = &state.replicas.shard.as_ref().ok_or_else(forgotten)?.store;
    let served = state.followers.contact(mirror, state.env.now.mono);
    let scan = served.scan.as_mut().filter(|scan| scan.belongs_to(store)).ok_or_else(forgotten)?;
    let limits =
        SliceLimits { bytes: state.env.config.limits.snapshot_chunk, ..Default::default() };
    match scan.next_chunk(store, limits) {
        ScanStep::Chunk(chunk) => Ok(Some(chunk)),
        ScanStep::Empty => Ok(Some(Bytes::new())),
        ScanStep::Done => {
            served.scan = None;
            Ok(None)
        }
        ScanStep::Outdated => Err(forgotten()),
    }
}

/// Returns the applied entries that follow the index `after`, up to which `mirror` has the log.
fn entries_after(state: &mut State, mirror: MirrorId, after: LogIndex) -> SqlResult<MirrorEntries> {
    let served = state.followers.contact(mirror, state.env.now.mono);
    let log = state.replicas.shard.as_ref().and_then(|shard| shard.mirror_log.as_ref());
    let (position, log) = served.position.as_mut().zip(log).ok_or_else(forgotten)?;
    *position = after.max(*position);
    let entries = log.entries_after(after).ok_or_else(forgotten)?;
    Ok(entries.map(|entry| (entry.term.0, entry.data.clone())).collect())
}

/// Executes [`MirrorRequest::Index`] on a leader that holds its lease.
fn confirm(
    state: &mut State,
    mirror: MirrorId,
    after: Option<LogIndex>,
    renewal: Option<&HoldRenewal>,
    watched: &[TableId],
) -> SqlResult<MirrorIndex> {
    let entries = after.map(|after| entries_after(state, mirror, after)).transpose()?;
    let holds = renewal.map(|renewal| renew_holds(state, mirror, renewal)).transpose()?;
    let shard = state.replicas.shard.as_ref().ok_or_else(forgotten)?;
    let (index, term) = (shard.group.committed(), shard.group.term());
    // A write is in the buffer of its transaction, and from its proposal on in the store.
    let is_settled = |table: &TableId| {
        shard.store.newest_write(*table) <= shard.applied_at
            && !state.transactions.has_buffered_writes(*table)
    };
    Ok(MirrorIndex {
        read_index: ReadIndex { index, term, catalog: state.replicas.catalog_version() },
        is_blocked: shard.read_index() > index
            || !state.transactions.table_locks.is_empty()
            || state.replicas.outbound_migration().is_some(),
        holds,
        settled: watched.iter().copied().filter(is_settled).collect(),
        entries: entries.unwrap_or_default(),
    })
}

/// Applies `renewal` to the holds of `mirror`, and returns the indexes of those that it has now.
fn renew_holds(
    state: &mut State,
    mirror: MirrorId,
    renewal: &HoldRenewal,
) -> SqlResult<Vec<LogIndex>> {
    let may_take = renewal.wants_new && !needs_memory(state);
    let shard = state.replicas.shard.as_mut().ok_or_else(forgotten)?;
    let holds = &mut state.followers.contact(mirror, state.env.now.mono).holds;
    holds.retain(|hold| renewal.kept.contains(&hold.index) && hold.is_valid(shard));
    if may_take && holds.last().is_none_or(|newest| newest.index < shard.group.last_index()) {
        holds.extend(MirrorHold::take(shard));
    }
    Ok(holds.iter().map(|hold| hold.index).collect())
}

/// Executes [`MirrorRequest::Adopt`] on a leader that holds its lease.
fn adopt(
    state: &mut State,
    mirror: MirrorId,
    progress: TransactionProgress,
    reads: Bytes,
) -> SqlResult<()> {
    let reads: MirrorReads = format::decode(reads, "reads of a mirror")
        .map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))?;
    let served = state.followers.served.get(&mirror.instance);
    let hold = served.and_then(|served| served.holds.iter().find(|hold| hold.index == reads.hold));
    let (hold, shard) = hold.zip(state.replicas.shard.as_mut()).ok_or_else(transaction_lost)?;
    let memory =
        Memory::new(state.env.config.limits.statement_memory, &state.memory.budgets.instance);
    state.transactions.adopt(shard, progress, (hold, reads), state.env.now.mono, memory)
}
