//! Serves the followers of a replica set with entries that are no longer in the leader's memory.
//!
//! ```text
//!     log start      fallback        newest snapshot               end of the log
//!   ─────┴──────────────┴───────────────────┴───────────────────────────┴
//!        │ held in the WAL │ retained in the WAL for recovery │ in memory │
//! ```
//! Every replica keeps the entries after its fallback snapshot available, unless sending its newest
//! snapshot would be cheaper. A leader also holds all entries that a follower that is catching up
//! or receiving a snapshot will need, for as long as the disk has space. A transfer therefore never
//! starts over because of the writes that were made while it ran.
//!
//! One task per follower reads the WAL. The WAL has no index, so the task starts at the beginning
//! of a segment, and remembers the positions of unacknowledged entries in case they are lost. The
//! ring does not take part, because its snapshots are small and its entries are sparse in the WAL.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_consensus::group::Group;
use basalt_consensus::raft::Entry;
use basalt_runtime::WorkKind;
use basalt_storage::wal::{LogEntry, WalPosition};

use super::state::persist::from_log;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::services::wait;

/// The size of one read, in bytes. It is small because WAL writes wait for the disk meanwhile.
const READ_BYTES: usize = 512 << 10;
/// The pause of a task whose follower cannot take more entries.
const FLOW_CONTROL_PAUSE: Duration = Duration::from_millis(2);
/// How long the WAL stays held for a follower that falls silent while it catches up.
const HOLD_GRACE: Duration = Duration::from_secs(10);

/// Decides which entries the WAL must keep for followers, and starts the tasks that read them.
pub fn advance(instance: &InstanceHandle, state: &mut State) {
    let (Some(start), Some(shard)) = (state.wanted_log_start(), &mut state.replicas.shard) else {
        return;
    };
    let group = &mut shard.group;
    assert!(start <= group.node().snapshot().index, "entry {start} is given up without a snapshot");
    group.retain_in_wal(start);
    if let Some(wal) = state.replication.persistence.wal_mut() {
        wal.hold(group.id(), group.node().log_start());
    }
    for follower in group.progress() {
        if follower.recent_active
            && group.node().next_from_wal(follower.id).is_some()
            && state.replication.catch_up.readers.insert(follower.id)
        {
            state.env.spawner.spawn(serve(instance.clone(), group.id(), follower.id));
        }
    }
}

/// Sends `follower` the entries that have been read for it, and returns what to do next.
fn next_catch_up_step(replicas: &mut Replicas, group: GroupId, follower: InstanceId) -> Step {
    let is_active = |member: &&mut Group| {
        member.progress().iter().any(|other| other.id == follower && other.recent_active)
    };
    let Some(member) = replicas.group_mut(group).filter(is_active) else { return Step::Stop };
    let Some(demand) = member.send_read_back(follower) else { return Step::Stop };
    if demand.unsent_bytes >= READ_BYTES || demand.next >= member.node().first_index() {
        return Step::Wait;
    }
    Step::Read { next: demand.next, matched: member.node().matched(follower).unwrap_or_default() }
}

impl State {
    /// Updates the followers' holds, and returns the index after which entries should be available.
    fn wanted_log_start(&mut self) -> Option<LogIndex> {
        let (shard, now) = (self.replicas.shard.as_ref()?, self.env.now.mono);
        let (node, snapshots) = (shard.group.node(), &self.replication.snapshots);
        let newest = node.snapshot().index;
        if self.disk_space.is_short(&self.env, &self.replicas)
            || basalt_runtime::buggify!("catch-up: the WAL is given up")
        {
            return Some(newest);
        }
        // The files of cold tables are assumed to be larger than the log.
        let snapshot_bytes =
            if self.cold.space.has_files() { u64::MAX } else { shard.store.bytes() };
        let cheaper = node.covered_suffix(snapshot_bytes.min(self.env.config.limits.catch_up_log));
        let fallback = snapshots.fallback.get(&shard.group.id()).copied().unwrap_or(newest);
        let mut start = fallback.max(cheaper);
        let holds = &mut self.replication.catch_up.holds;
        for need in snapshots.transfers.retention_needs(&shard.group) {
            // A follower that has just fallen too far behind is better served by a snapshot.
            let is_served = need.after >= fallback.max(cheaper) || holds.contains_key(&need.id);
            if self.rpc.reachability.memory_of(need.id).is_some_and(|memory| memory.is_full) {
                holds.remove(&need.id);
            } else if need.after == LogIndex(0) {
                // The follower's position will be known after one round trip.
                start = LogIndex(0);
            } else if need.is_receiver || is_served && need.after.0 + 1 < node.first_index().0 {
                holds.insert(need.id, (need.after, now));
            } else {
                holds.remove(&need.id);
            }
        }
        holds.retain(|_, (after, at)| {
            node.is_leader() && *after >= node.log_start() && now.since(*at) < HOLD_GRACE
        });
        Some(holds.values().map(|(after, _)| *after).fold(start, LogIndex::min))
    }
}

enum Step {
    /// Reads the entries from `next` on, for a follower that has acknowledged `matched`.
    Read {
        next: LogIndex,
        matched: LogIndex,
    },
    Wait,
    Stop,
}

/// Reads the WAL for `follower` until it has reached the entries in memory or is gone.
async fn serve(instance: InstanceHandle, group: GroupId, follower: InstanceId) {
    basalt_runtime::sometimes!("catch-up: a follower is served from the WAL");
    let mut cursor = Cursor::default();
    loop {
        let step = next_catch_up_step(&mut instance.borrow_mut().replicas, group, follower);
        let (next, matched) = match step {
            Step::Read { next, matched } => (next, matched),
            Step::Wait => {
                wait::pause_for(&instance, FLOW_CONTROL_PAUSE).await;
                continue;
            }
            Step::Stop => break,
        };
        cursor.forget_through(matched);
        let read = cursor.read(&instance, group, next, READ_BYTES).await;
        let state = &mut *instance.borrow_mut();
        let Some(member) = state.replicas.group_mut(group) else { break };
        match read {
            Ok(entries) => {
                let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
                member.add_read_back(follower, entries);
                state.replication.catch_up.bytes_read += bytes as u64;
            }
            Err(error) => {
                basalt_runtime::sometimes!("catch-up: the WAL cannot be read");
                tracing::warn!(%group, error, "could not read the WAL for a follower: sending a snapshot");
                member.retain_in_wal(next);
                break;
            }
        }
    }
    let state = &mut *instance.borrow_mut();
    state.replicas.group_mut(group).into_iter().for_each(|member| member.drop_read_back(follower));
    state.replication.catch_up.readers.remove(&follower);
}

/// The progress of one task through the WAL.
#[derive(Default)]
pub(super) struct Cursor {
    /// For some indexes, a position that precedes the entries from that index on.
    marks: BTreeMap<LogIndex, WalPosition>,
}

impl Cursor {
    /// Drops the marks that only the entries up to `matched` need.
    pub fn forget_through(&mut self, matched: LogIndex) {
        while self.marks.keys().nth(1).is_some_and(|index| *index <= matched) {
            self.marks.pop_first();
        }
    }

    /// Reads one block of about `bytes`, and returns its entries of `group` from `next` on that are
    /// not in memory. There may be none, in which case the next call continues with the next block.
    pub async fn read(
        &mut self,
        instance: &InstanceHandle,
        group: GroupId,
        next: LogIndex,
        bytes: usize,
    ) -> Result<Vec<Entry>, String> {
        let (disk, extent) = {
            let state = instance.borrow();
            let wal = state.replication.persistence.wal().ok_or("the WAL is closed")?;
            let marked = self.marks.range(..=next).next_back().map(|(_, position)| *position);
            // The segment of a mark may have been recycled, if the entry is in a later one.
            let extent = marked.max(wal.seek(group, next)).and_then(|at| wal.extent_at(at));
            (state.env.disk.clone(), extent.ok_or_else(|| format!("entry {next} is missing"))?)
        };
        let bytes = if basalt_runtime::buggify!("catch-up: small reads") { 0 } else { bytes };
        let read = extent.read(&disk, group, bytes).await;
        let (found, end) = read.map_err(|error| error.to_string())?;
        let state = instance.borrow();
        state.env.work.add(WorkKind::Code, found.iter().map(|entry| entry.data.len()).sum());
        let member = state.replicas.group(group).ok_or("the replica set is gone")?;
        let entries = current_entries(member, &found, next)?;
        self.marks.insert(next, extent.start);
        // Entries that were skipped because they are in memory may still have to be read.
        let after = LogIndex(next.0 + entries.len() as u64);
        if after < member.node().first_index() {
            self.marks.insert(after, end);
        }
        Ok(entries)
    }
}

/// Returns the consecutive entries among `found` that start at `next` and are not in the memory of
/// `member`. An entry that was overwritten later is recognized by its term.
fn current_entries(
    member: &Group,
    found: &[LogEntry],
    next: LogIndex,
) -> Result<Vec<Entry>, String> {
    let (node, mut entries) = (member.node(), Vec::new());
    for entry in found {
        if entry.index.0 == next.0 + entries.len() as u64
            && entry.index < node.first_index()
            && node.entry_term(entry.index) == Some(entry.term)
        {
            entries.push(from_log(entry)?);
        }
    }
    Ok(entries)
}
