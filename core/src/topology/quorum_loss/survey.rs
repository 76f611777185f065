//! A survivor's part in a recovery: describing its replicas, and forcing one of them.

use basalt_base::{BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState};
use basalt_cluster::topology::LostReplicaset;
use basalt_cluster::{RingEntry, RingState};
use basalt_consensus::group::Group;
use basalt_consensus::raft::{Entry, EntryKind};
use basalt_shard::txn::ShardEntry;
use std::collections::BTreeMap;

use super::message::{ForceRequest, InstanceFacts, LogEnd, ReplicaFacts};
use crate::context::replicas::Replicas;
use crate::context::replicas::ring_replica::RingReplica;
use crate::context::state::State;
use crate::foundations::errors::starting;

/// The maximum number of unapplied entries that a survey examines, because it takes one turn.
const UNAPPLIED_MAX: u64 = 20_000;

/// Makes this instance the only voter of a group.
///
/// # Errors
/// `55000` if the group has a leader, or its log has changed since the survey.
pub fn force_group(replicas: &mut Replicas, request: &ForceRequest) -> SqlResult<()> {
    let group = replicas.group_mut(request.group).ok_or_else(starting)?;
    if group.leader().is_some() || log_end(group) != request.end {
        let message = format!("group {} has changed since the plan was made", request.group);
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
    }
    basalt_runtime::sometimes!("recovery: a survivor becomes the only voter");
    tracing::warn!(
        group = %request.group,
        last_index = %request.end.index,
        "recovering from the loss of a quorum: becoming the only voter"
    );
    group.force_sole_voter(&request.learners);
    Ok(())
}

impl State {
    /// Describes this instance's replicas as they would be after a recovery.
    ///
    /// # Errors
    /// `57P03` while the instance is starting or replaying its log.
    pub fn recovery_facts(&self) -> SqlResult<InstanceFacts> {
        let shard = self.replicas.shard.as_ref().filter(|shard| !shard.is_loading());
        let (Some(ring), Some(shard)) = (&self.replicas.ring, shard) else {
            return Err(starting());
        };
        let metadata = ring_at_log_end(ring)?;
        let (mut ledger, mut shard_schema) = (shard.ledger.as_of(shard.applied), shard.schema);
        let mut commits = ledger.history.recent();
        let mut prepared: BTreeMap<_, _> =
            ledger.prepared().map(|(id, one)| (id, one.primary)).collect();
        let commands = unapplied(&shard.group, shard.applied)?.filter(is_command);
        let decoded = commands.filter_map(|entry| ShardEntry::decode(entry.data).ok());
        for entry in decoded.flat_map(ShardEntry::flatten) {
            match entry {
                ShardEntry::Buckets(change) => drop(ledger.change_buckets(&change)),
                ShardEntry::Schema { version, .. } => shard_schema = shard_schema.max(version),
                ShardEntry::Prepare { transaction, primary, .. }
                | ShardEntry::PrepareIntents { transaction, primary } => {
                    prepared.insert(transaction, primary);
                }
                ShardEntry::End { commit: Some(_), transaction, .. } => {
                    // A primary's own entry proves nothing until it is committed.
                    if let Some(primary) =
                        prepared.get(&transaction).filter(|at| **at != shard.group.id())
                    {
                        commits.entry(*primary).or_default().push(transaction);
                    }
                }
                ShardEntry::End { commit: None, transaction, .. }
                    if prepared.get(&transaction) == Some(&GroupId::RING) =>
                {
                    prepared.remove(&transaction);
                }
                _ => {}
            }
        }
        let catalog = &metadata.catalog;
        let outdated = shard.store.tables().filter(|_| shard_schema < catalog.schema_version);
        let mut outdated = outdated.filter_map(|stored| {
            catalog.by_id(stored.id).filter(|table| table.version > shard_schema)
        });
        let owners = metadata.buckets.ranges().iter().flat_map(|range| {
            (range.first.0..=range.last.0).map(|bucket| (BucketId(bucket), range.owner))
        });
        let all = metadata.buckets_in_tier_of(shard.group.id()).ids();
        Ok(InstanceFacts {
            ring: replica_facts(&ring.group, ring.applied)?,
            shard: replica_facts(&shard.group, shard.applied)?,
            witnesses: self
                .replication
                .witnesses()
                .map(|(group, _)| (group.id(), log_end(group)))
                .collect(),
            catalog_schema: catalog.schema_version,
            schema_commits: metadata.drafts.committed.to_map(),
            bucket_owners: owners.collect(),
            shard_schema,
            prepared,
            commits,
            buckets: all.filter(|bucket| ledger.owns(*bucket)).collect(),
            has_global_tables: ring.state.format() >= LostReplicaset::FORMAT
                && ledger.owns(BucketId::GLOBAL),
            outdated_table: outdated.next().map(|table| table.name.clone()),
        })
    }
}

/// Returns the ring's state after its unapplied entries.
fn ring_at_log_end(ring: &RingReplica) -> SqlResult<RingState> {
    let mut state = ring.state.clone();
    for entry in unapplied(&ring.group, ring.applied)?.filter(is_command) {
        if let Ok(decoded) = RingEntry::decode(entry.data) {
            // A rejected entry changes nothing.
            let _ = state.apply(entry.index, &decoded);
        }
    }
    Ok(state)
}

fn is_command(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal && !entry.data.is_empty()
}

/// Returns the entries of `group` after the index `applied`.
fn unapplied(group: &Group, applied: LogIndex) -> SqlResult<impl Iterator<Item = Entry>> {
    let last = group.last_index().0;
    let is_long = last.saturating_sub(applied.0) > UNAPPLIED_MAX && group.committed() > applied;
    if is_long || group.node().last_unloaded().is_some() {
        return Err(starting());
    }
    Ok((applied.0 + 1..=last).filter_map(|index| group.node().entry(LogIndex(index))))
}

fn log_end(group: &Group) -> LogEnd {
    let index = group.last_index();
    LogEnd { term: group.node().entry_term(index).map_or(0, |term| term.0), index }
}

fn replica_facts(group: &Group, applied: LogIndex) -> SqlResult<ReplicaFacts> {
    let membership = group.membership();
    let sets = [&membership.voters, &membership.voters_outgoing];
    Ok(ReplicaFacts {
        group: group.id(),
        end: log_end(group),
        has_leader: group.leader().is_some(),
        voter_sets: sets.into_iter().filter(|voters| !voters.is_empty()).cloned().collect(),
        is_changing: unapplied(group, applied)?.any(|entry| entry.kind == EntryKind::Config),
    })
}
