//! Checks that all replicas of a group have the same state at the same applied index, and that
//! recovery preserves a member's Raft state.

use std::collections::BTreeMap;

use basalt_core::base::{GroupId, LogIndex};

use crate::node::{GroupView, Inspectable, StateDigest, VoterConfig};

/// The recently observed state digests, by group and applied index.
#[derive(Default)]
pub struct ReplicaCheck {
    seen: BTreeMap<GroupId, BTreeMap<LogIndex, (u16, u64)>>,
    /// The applied index at which each host's state was last digested, per group.
    digested: BTreeMap<(u16, GroupId), LogIndex>,
}

const DIGESTS_MAX: usize = 4_096;

impl ReplicaCheck {
    /// Digests each Raft group's state on `node`, the instance on `host`, if its applied index has
    /// changed. Fails if another replica had a different digest at the same index.
    pub fn sample(&mut self, host: u16, node: &impl Inspectable) -> Result<(), String> {
        let moved = |group, applied| self.digested.get(&(host, group)) != Some(&applied);
        let digests = node.digests(&moved);
        for (group, applied, _) in &digests {
            self.digested.insert((host, *group), *applied);
        }
        self.compare_digests(host, &digests)
    }

    /// Checks that `node`, which was recovered from a copy of the disk of `host`, has the same
    /// state as other replicas at the same applied index. Groups that have applied past `committed`
    /// are skipped, because a sole voter commits new entries by itself.
    pub fn check_shadow(
        &mut self,
        host: u16,
        node: &impl Inspectable,
        committed: &dyn Fn(GroupId) -> LogIndex,
    ) -> Result<(), String> {
        self.compare_digests(host, &node.digests(&|group, applied| applied <= committed(group)))
    }

    /// Compares each state digest `collected` from `host` with the first digest that any replica
    /// reported at the same applied index, and fails if they differ.
    fn compare_digests(&mut self, host: u16, collected: &[StateDigest]) -> Result<(), String> {
        for (group, applied, digest) in collected {
            let digests = self.seen.entry(*group).or_default();
            let (first, known) = *digests.entry(*applied).or_insert((host, *digest));
            if known != *digest {
                return Err(format!(
                    "{group:?} at applied index {applied}: n{} has {known:016x}, n{} {digest:016x}",
                    first + 1,
                    host + 1
                ));
            }
            while digests.len() > DIGESTS_MAX {
                digests.pop_first();
            }
        }
        Ok(())
    }

    /// Forgets the indexes at which `host` was last sampled, so that its state is compared with
    /// other replicas again after a restart, even if its applied index is unchanged.
    pub fn process_started(&mut self, host: u16) {
        self.digested.retain(|(sampled, _), _| *sampled != host);
    }
}

/// Checks that an instance remembers its Raft terms and votes, by comparing its states before a
/// crash (`durable`) and after it (`recovered`). A member that forgot its vote could vote twice in
/// one term.
pub fn check_vote(durable: &[GroupView], recovered: &[GroupView]) -> Result<(), String> {
    for before in durable {
        let Some(after) = same_member(before, recovered) else { continue };
        let has_forgotten =
            after.term < before.term || after.term == before.term && after.vote != before.vote;
        if has_forgotten {
            return Err(format!(
                "{:?}: recovered term {} and vote {:?}, but had term {} and vote {:?}",
                before.group, after.term, after.vote, before.term, before.vote
            ));
        }
    }
    Ok(())
}

/// Checks that each recovered member has the same voter configuration as before the crash.
///
/// A member is compared only once it has applied all committed entries, because a membership change
/// takes effect when it is applied. A member that has applied more than before is skipped, because
/// it may have seen a later change.
pub fn check_voter_config(durable: &[GroupView], recovered: &[GroupView]) -> Result<(), String> {
    for before in durable {
        let Some(after) = same_member(before, recovered) else { continue };
        let is_current = after.applied == after.commit && after.applied <= before.applied;
        let [expected, actual] = [before, after].map(VoterConfig::of);
        if is_current && actual != expected {
            let (group, applied) = (before.group, after.applied);
            return Err(format!(
                "{group:?} at applied index {applied}: {actual:?} instead of {expected:?}"
            ));
        }
    }
    Ok(())
}

fn same_member<'a>(view: &GroupView, others: &'a [GroupView]) -> Option<&'a GroupView> {
    others.iter().find(|other| (other.group, other.member) == (view.group, view.member))
}
