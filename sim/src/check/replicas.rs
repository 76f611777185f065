//! Checks that all replicas of a group have the same state at the same applied index, and that
//! recovery preserves a member's Raft state.

use std::collections::BTreeMap;

use basalt_core::base::{GroupId, LogIndex};

use crate::node::{GroupView, Inspectable};

/// The recently observed state digests, by group and applied index.
#[derive(Default)]
pub struct ReplicaCheck {
    seen: BTreeMap<GroupId, BTreeMap<LogIndex, (u16, u64)>>,
    /// The applied index at which each host's state was last digested, per group.
    digested: BTreeMap<(u16, GroupId), LogIndex>,
    scratch: Vec<(GroupId, LogIndex, u64)>,
}

const KEPT: usize = 4_096;

impl ReplicaCheck {
    /// Digests the groups of `host` whose applied index has changed, and compares the digests with
    /// those of other replicas.
    pub fn sample(&mut self, host: u16, node: &impl Inspectable) -> Result<(), String> {
        self.scratch.clear();
        let moved = |group, applied| self.digested.get(&(host, group)) != Some(&applied);
        node.states(&moved, &mut self.scratch);
        for (group, applied, _) in &self.scratch {
            self.digested.insert((host, *group), *applied);
        }
        self.agree(host)
    }

    /// Checks the state that `host` recovered in a shadow recovery. Groups that have applied past
    /// `committed` are skipped, because a sole voter commits new entries by itself.
    pub fn shadow(
        &mut self,
        host: u16,
        node: &impl Inspectable,
        committed: &dyn Fn(GroupId) -> LogIndex,
    ) -> Result<(), String> {
        self.scratch.clear();
        node.states(&|group, applied| applied <= committed(group), &mut self.scratch);
        self.agree(host)
    }

    /// Checks each digest in `scratch` against the first digest observed at the same applied index.
    fn agree(&mut self, host: u16) -> Result<(), String> {
        for (group, applied, digest) in &self.scratch {
            let digests = self.seen.entry(*group).or_default();
            let (first, known) = *digests.entry(*applied).or_insert((host, *digest));
            if known != *digest {
                return Err(format!(
                    "{group:?} at applied index {applied}: n{} has {known:016x}, n{} {digest:016x}",
                    first + 1,
                    host + 1
                ));
            }
            while digests.len() > KEPT {
                digests.pop_first();
            }
        }
        Ok(())
    }

    /// Makes the next sample digest the recovered state of `host`, even at an index that its
    /// previous process already reported.
    pub fn process_began(&mut self, host: u16) {
        self.digested.retain(|(of, _), _| *of != host);
    }
}

/// Checks that each recovered member remembers its term and vote. A member that forgot its vote
/// could vote twice in one term.
pub fn keeps_vote(durable: &[GroupView], back: &[GroupView]) -> Result<(), String> {
    for (was, is) in durable.iter().flat_map(|was| back.iter().map(move |is| (was, is))) {
        let same_member = (was.group, was.member) == (is.group, is.member);
        let has_forgotten = is.term < was.term || is.term == was.term && is.vote != was.vote;
        if same_member && has_forgotten {
            return Err(format!(
                "{:?}: recovered term {} and vote {:?}, but had term {} and vote {:?}",
                was.group, is.term, is.vote, was.term, was.vote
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
pub fn keeps_votes(durable: &[GroupView], back: &[GroupView]) -> Result<(), String> {
    for (was, is) in durable.iter().flat_map(|was| back.iter().map(move |is| (was, is))) {
        let same_member = (was.group, was.member) == (is.group, is.member);
        let is_current = is.applied == is.commit && is.applied <= was.applied;
        if same_member && is_current && is.votes != was.votes {
            let (group, applied) = (was.group, is.applied);
            return Err(format!(
                "{group:?} at applied index {applied}: {:?} instead of {:?}",
                is.votes, was.votes
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use basalt_core::base::{InstanceId, Term};

    use super::*;
    use crate::node::Votes;

    struct At(u64, u64);

    impl Inspectable for At {
        fn states(
            &self,
            wanted: &dyn Fn(GroupId, LogIndex) -> bool,
            out: &mut Vec<(GroupId, LogIndex, u64)>,
        ) {
            if wanted(GroupId(1), LogIndex(self.0)) {
                out.push((GroupId(1), LogIndex(self.0), self.1));
            }
        }
    }

    #[test]
    fn equal_index_means_equal_state() {
        let mut check = ReplicaCheck::default();
        check.sample(0, &At(5, 50)).unwrap();
        check.sample(1, &At(6, 60)).unwrap();
        check.sample(2, &At(5, 50)).unwrap();
        check.sample(2, &At(5, 51)).unwrap();
        check.process_began(2);
        assert!(check.sample(2, &At(5, 51)).is_err());
        assert!(check.sample(1, &At(5, 51)).is_err());
        let mut shadow = |at: At| check.shadow(0, &at, &|_| LogIndex(6));
        shadow(At(6, 60)).unwrap();
        assert!(shadow(At(6, 61)).is_err(), "every shadow recovery is checked");
        shadow(At(7, 70)).unwrap();
        check.sample(1, &At(7, 71)).unwrap();
    }

    #[test]
    fn a_member_that_comes_back_knows_its_term_and_its_vote() {
        let view = |term, vote| GroupView {
            term: Term(term),
            vote: Some(InstanceId(vote)),
            ..view(7, 5, 3)
        };
        let was = [view(4, 1)];
        assert_eq!(keeps_vote(&was, &was), Ok(()));
        assert_eq!(keeps_vote(&was, &[view(5, 2)]), Ok(()));
        assert!(keeps_vote(&was, &[view(4, 2)]).is_err());
        assert!(keeps_vote(&was, &[view(3, 1)]).is_err());
    }

    fn view(member: u64, applied: u64, voters: usize) -> GroupView {
        GroupView {
            group: GroupId(1),
            member: InstanceId(member),
            term: Term(1),
            is_leader: false,
            last: LogIndex(9),
            commit: LogIndex(applied),
            applied: LogIndex(applied),
            lease_until: None,
            vote: None,
            votes: Votes { voters, ..Votes::default() },
        }
    }

    #[test]
    fn a_member_that_comes_back_knows_who_votes() {
        let was = [view(7, 5, 3)];
        keeps_votes(&was, &[view(7, 4, 3)]).unwrap();
        let forgot = keeps_votes(&was, &[view(7, 4, 2)]).unwrap_err();
        assert!(forgot.contains("voters: 2"), "{forgot}");
        keeps_votes(&was, &[view(7, 6, 4)]).unwrap();
        keeps_votes(&was, &[GroupView { commit: LogIndex(5), ..view(7, 4, 2) }]).unwrap();
        keeps_votes(&was, &[view(8, 4, 2)]).unwrap();
        keeps_votes(&[], &[view(7, 4, 2)]).unwrap();
    }
}
