//! The plan of a recovery, as a pure function of the ring and the survivors' facts.
//!
//! A committed entry is on a majority of the voters. If fewer than a majority are lost, which is
//! possible only with an even number of voters, some survivor has every committed entry and the
//! recovery is *lossless*. Otherwise the last entries may be gone. Missing row changes are then
//! accepted, but the plan is refused if the survivors disagree on bucket ownership or on the
//! schema, because statements would then return wrong results.
//!
//! The lost entries may include steps of two-phase commits. A transaction that any replica set has
//! committed is therefore committed wherever it is still prepared. If a survivor has lost even the
//! prepared writes, the transaction stays partly applied, and the plan says so.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState, TransactionId};
use basalt_cluster::RingState;
use basalt_shard::txn::commit_history::HISTORY_MAX;
use xxhash_rust::xxh3::xxh3_64;

use super::give_up::GiveUp;
use super::message::{ForceRequest, InstanceFacts, ReplicaFacts};

/// The facts of each instance that responded.
pub type Survey = BTreeMap<InstanceId, InstanceFacts>;

/// The recovery of one group.
#[derive(Debug)]
pub struct GroupRecovery {
    pub survivor: InstanceId,
    pub request: ForceRequest,
    is_lossless: bool,
}

/// The groups to recover, the ring first, and the instances to expel.
#[derive(Debug, Default)]
pub struct RecoveryPlan {
    pub groups: Vec<GroupRecovery>,
    pub lost: BTreeSet<InstanceId>,
    pub give_up: GiveUp,
    /// The distributed transactions to commit where they are still prepared.
    pub commits: BTreeSet<TransactionId>,
    /// For each replica set, the number of committed transactions whose writes it has lost.
    torn: BTreeMap<GroupId, usize>,
}

impl RecoveryPlan {
    /// Plans the recovery of every group whose quorum is missing from `survey`, and the loss of the
    /// replica sets with the names in `give_up`.
    ///
    /// # Errors
    /// `55000` if there is no such group, or the survivors do not suffice.
    pub fn new(ring: &RingState, survey: &Survey, give_up: &[String]) -> SqlResult<RecoveryPlan> {
        let give_up = GiveUp::new(ring, give_up, |set| {
            let (id, _) = best_replica(survey, set).filter(|_| has_survivor(ring, survey, set))?;
            survey.get(&id)
        })?;
        let given_up = give_up.sets.clone();
        let mut plan = RecoveryPlan { give_up, ..RecoveryPlan::default() };
        plan.lost
            .extend(given_up.iter().flat_map(|set| ring.members(*set)).map(|member| member.id));
        let is_gone = |set: GroupId| ring.is_replicaset_expelled(set) || given_up.contains(&set);
        let sets = ring.replicasets.keys().copied().filter(|set| !is_gone(*set));
        for group in std::iter::once(GroupId::RING).chain(sets) {
            plan.add_group(ring, survey, group);
        }
        plan.check_survivors(ring, survey)?;
        if plan.groups.iter().any(|group| !group.is_lossless) {
            check_agreement(ring, survey, &plan)?;
            plan.reconcile_transactions(survey);
        }
        Ok(plan)
    }

    /// Adds the recovery of `group` if it has survivors but no quorum.
    fn add_group(&mut self, ring: &RingState, survey: &Survey, group: GroupId) {
        let Some((survivor, facts)) = best_replica(survey, group) else { return };
        // A witness that is ahead of every replica votes for none of them.
        let is_ahead = |arbiter: &InstanceFacts| arbiter.witnesses.get(&group) > Some(&facts.end);
        let is_missing = |voter: &&InstanceId| {
            survey.get(&voter.host()).is_none_or(|host| voter.is_witness() && is_ahead(host))
        };
        let missing = |voters: &Vec<InstanceId>| voters.iter().filter(is_missing).count();
        let has_quorum = facts.voter_sets.iter().all(|voters| 2 * missing(voters) < voters.len());
        if has_quorum || replicas(survey, group).any(|(_, facts)| facts.has_leader) {
            return;
        }
        let members = ring.members(group).map(|member| member.id);
        let known = facts.voter_sets.iter().flatten().map(|voter| voter.host()).chain(members);
        self.lost.extend(known.filter(|id| !survey.contains_key(id)));
        let is_lossless = !facts.is_changing
            && facts.voter_sets.iter().any(|voters| 2 * missing(voters) <= voters.len());
        let learners = replicas(survey, group).map(|(id, _)| id).filter(|id| *id != survivor);
        let request = ForceRequest { group, end: facts.end, learners: learners.collect() };
        self.groups.push(GroupRecovery { survivor, request, is_lossless });
    }

    /// Finds the distributed transactions that the lost log entries have left unfinished or torn.
    fn reconcile_transactions(&mut self, survey: &Survey) {
        let prepared: BTreeSet<_> =
            survey.values().flat_map(|facts| facts.prepared.keys()).collect();
        let is_lossy =
            |one: &&GroupRecovery| !one.is_lossless && one.request.group != GroupId::RING;
        for GroupRecovery { survivor, request, .. } in self.groups.iter().filter(is_lossy) {
            let own = &survey[survivor];
            let others = survey.values().filter_map(|facts| facts.commits.get(&request.group));
            let committed = others.clone().chain(own.commits.values()).flatten();
            self.commits.extend(committed.filter(|id| prepared.contains(id)));
            // The survivor's history may have dropped the older half, which it has in another
            // order.
            let newest = others.flat_map(|history| history.iter().rev().take(HISTORY_MAX / 2));
            let known: BTreeSet<_> =
                own.commits.values().flatten().chain(own.prepared.keys()).collect();
            let torn: BTreeSet<_> = newest.filter(|id| !known.contains(id)).collect();
            self.torn.extend((!torn.is_empty()).then_some((request.group, torn.len())));
        }
    }

    /// Checks that there is a group to recover, and that no replica set would be left without rows.
    fn check_survivors(&self, ring: &RingState, survey: &Survey) -> SqlResult<()> {
        let is_empty = self.groups.is_empty() && self.give_up.sets.is_empty();
        let is_affected = |set: GroupId| {
            is_empty || ring.members(set).any(|member| self.lost.contains(&member.id))
        };
        let sets = ring.replicasets.keys().copied().filter(|set| ring.owns_buckets(*set));
        let mut sets = sets.filter(|set| !self.is_given_up(ring, *set));
        if let Some(set) = sets.find(|set| !has_survivor(ring, survey, *set) && is_affected(*set)) {
            return Err(refusal(format!("{} has no surviving replica", group_name(ring, set)))
                .with_hint(format!(
                    "Start one of its instances with its data directory, or restore a backup. To \
                     continue without its rows, add --give-up {}.",
                    ring.group_name(set)
                )));
        }
        if is_empty {
            return Err(refusal("every Raft group has a leader or a responding quorum".into())
                .with_hint("If instances have only just stopped, try again in a few seconds."));
        }
        Ok(())
    }

    /// Returns whether this plan or an earlier one gives up the replica set `set`.
    fn is_given_up(&self, ring: &RingState, set: GroupId) -> bool {
        self.give_up.sets.contains(&set) || ring.lost_replicasets.contains_key(&set)
    }

    /// Returns an identifier that changes if the plan does.
    pub fn id(&self) -> String {
        format!("{:08x}", xxh3_64(format!("{self:?}").as_bytes()) >> 32)
    }

    /// Describes the plan to the operator.
    pub fn describe(&self, ring: &RingState) -> String {
        let mut text = String::from("These instances do not respond, and will be expelled:\n");
        for id in &self.lost {
            let address = ring.instances.get(id).map_or("", |i| &i.endpoints.peer);
            let _ = writeln!(text, "  {} at {address}", instance_name(ring, *id));
        }
        text.push_str(&self.give_up.describe(ring));
        if !self.groups.is_empty() {
            text.push_str(
                "\nThese Raft groups have no quorum, and will continue from one replica:\n",
            );
        }
        for GroupRecovery { survivor, request, is_lossless } in &self.groups {
            let consequence = match (is_lossless, request.group) {
                (true, _) => "Nothing that was committed is lost.",
                (false, GroupId::RING) => "Recent changes to roles and settings MAY BE LOST.",
                (false, _) => "Recent commits MAY BE LOST, and sequences may repeat values.",
            };
            let (group, survivor) =
                (group_name(ring, request.group), instance_name(ring, *survivor));
            let index = request.end.index;
            let _ =
                writeln!(text, "  {group}, from {survivor} at log index {index}. {consequence}");
        }
        if !self.commits.is_empty() {
            let count = self.commits.len();
            let _ = writeln!(text, "\nDistributed transactions that will be completed: {count}");
        }
        for (group, count) in &self.torn {
            let name = group_name(ring, *group);
            let _ = writeln!(
                text,
                "\nDistributed transactions that stay PARTLY APPLIED, because {name} has lost their \
                 writes: at least {count}"
            );
        }
        let may_lose_rows =
            |one: &GroupRecovery| !one.is_lossless && one.request.group != GroupId::RING;
        if ring.global_copies.len() > 1 && self.groups.iter().any(may_lose_rows) {
            text.push_str(
                "\nConstraints between replica sets may be violated. Dump the database afterward \
                 and\nrestore it into a new cluster, which checks them.\n",
            );
        }
        text
    }
}

/// Checks that the most up-to-date replicas of all groups agree on the schema and on the owner of
/// every bucket, apart from the replica sets that `plan` gives up.
fn check_agreement(ring: &RingState, survey: &Survey, plan: &RecoveryPlan) -> SqlResult<()> {
    let groups = &plan.groups;
    let best = |group| best_replica(survey, group).map(|(id, _)| &survey[&id]);
    let Some(metadata) = best(GroupId::RING) else { return Ok(()) };
    let mut sets: BTreeSet<GroupId> = survey.values().map(|facts| facts.shard.group).collect();
    sets.extend(metadata.bucket_owners.values());
    sets.retain(|set| !plan.is_given_up(ring, *set));
    for set in sets {
        let name = group_name(ring, set);
        let Some(facts) = best(set) else {
            return Err(refusal(format!("{name} does not respond")));
        };
        let owners = metadata.bucket_owners.iter();
        let expected = owners.filter(|(_, owner)| **owner == set).map(|(bucket, _)| *bucket);
        let has_whole_log = groups.iter().all(|one| one.request.group != set || one.is_lossless);
        let problem = if !expected.eq(facts.buckets.iter().copied()) {
            format!("{name} and the ring disagree on a bucket move")
        } else if facts.shard_schema > metadata.catalog_schema {
            format!("the ring has missed a schema change that {name} has")
        } else if has_whole_log && can_reach_schema(set, facts, metadata) {
            continue;
        } else if let Some(table) = &facts.outdated_table {
            format!("{name} has missed a change of table \"{table}\"")
        } else if facts.catalog_schema < metadata.catalog_schema {
            format!("{name} has missed a schema change")
        } else {
            continue;
        };
        let hint = "Start a lost instance with its data directory, or restore a backup.";
        return Err(refusal(problem).with_hint(hint));
    }
    Ok(())
}

/// Returns whether the replica set `set`, which has lost no committed entry, can still apply every
/// schema change of the ring. It cannot if the surviving ring log ends in a commit that the lost
/// majority had replaced by an abort.
fn can_reach_schema(set: GroupId, facts: &InstanceFacts, metadata: &InstanceFacts) -> bool {
    metadata.schema_commits.iter().all(|(id, commit)| {
        !commit.participants.contains(&set)
            || commit.version <= facts.shard_schema
            || facts.prepared.contains_key(id)
    })
}

fn replicas(survey: &Survey, group: GroupId) -> impl Iterator<Item = (InstanceId, &ReplicaFacts)> {
    let all = survey.iter().flat_map(|(id, facts)| [(*id, &facts.ring), (*id, &facts.shard)]);
    all.filter(move |(_, replica)| replica.group == group)
}

/// Returns whether a replica of `set` that has had all its rows is among the survivors.
fn has_survivor(ring: &RingState, survey: &Survey, set: GroupId) -> bool {
    let has_rows = |id| ring.instances.get(&id).is_some_and(|known| known.has_been_online());
    replicas(survey, set).any(|(id, _)| has_rows(id))
}

/// Returns the surviving replica of `group` with the most up-to-date log.
fn best_replica(survey: &Survey, group: GroupId) -> Option<(InstanceId, &ReplicaFacts)> {
    if basalt_runtime::canary!(RecoverShortestLog) {
        return replicas(survey, group).min_by_key(|(_, replica)| replica.end);
    }
    replicas(survey, group).max_by_key(|(_, replica)| replica.end)
}

fn refusal(reason: String) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, format!("cannot recover: {reason}"))
}

fn group_name(ring: &RingState, group: GroupId) -> String {
    match ring.replicasets.get(&group) {
        Some(set) => format!("replica set {}", set.name),
        None if group == GroupId::RING => "the ring".into(),
        None => format!("replica set {group}"),
    }
}

fn instance_name(ring: &RingState, id: InstanceId) -> String {
    ring.instances.get(&id).map_or_else(|| format!("instance {id}"), |found| found.name.clone())
}
