//! Checks Raft's safety properties after every turn of every member (Ongaro and Ousterhout, 2014).
//!
//! - *Election safety*: there is at most one leader per term.
//! - *State machine safety*: all members commit the same entry at a given index, and it never
//!   changes.
//! - *Leader completeness*: a new leader has every entry committed in an earlier term.
//! - *Durability*: a member keeps every committed entry that it acknowledged, across crashes.
//! - *Monotonicity*: within one process, neither the term nor the commit index decreases.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::base::{GroupId, InstanceId, LogIndex, Term};

use crate::node::{GroupView, Inspectable};

/// The observed history of one Raft group.
#[derive(Default)]
struct GroupHistory {
    leader_of: BTreeMap<Term, u16>,
    committed: BTreeMap<LogIndex, CommittedEntry>,
    members: BTreeMap<u16, Member>,
    /// For each member, the highest committed index that a leader has seen it acknowledge.
    acknowledged: BTreeMap<InstanceId, LogIndex>,
    /// The members whose disks were rolled back, and whose acknowledgments are therefore void.
    rolled_back: BTreeSet<InstanceId>,
}

/// A log entry that some member has reported as committed.
#[derive(Clone, Copy)]
struct CommittedEntry {
    /// The entry's term and digest.
    entry: (Term, u64),
    /// The earliest term in which the entry was seen to be committed. The leader of an earlier
    /// term, elected by delayed votes, need not have the entry.
    commit_term: Term,
}

/// The last observed state of a member's current process.
#[derive(Clone, Copy, Default)]
struct Member {
    term: Term,
    commit: LogIndex,
    /// The index up to which the member's entries have been compared with the committed entries.
    compared: LogIndex,
    was_leader: bool,
}

/// The number of most recent committed entries that are compared when a leader is elected or a
/// member recovers.
const COMPLETENESS_DEPTH: usize = 64;

/// The state of the Raft safety check for all groups.
#[derive(Default)]
pub struct RaftCheck {
    groups: BTreeMap<GroupId, GroupHistory>,
}

impl RaftCheck {
    pub fn process_ended(&mut self, host: u16) {
        for group in self.groups.values_mut() {
            group.members.remove(&host);
        }
    }

    /// Stops expecting `member` to have the entries that it has acknowledged.
    pub fn record_rollback(&mut self, member: InstanceId) {
        for group in self.groups.values_mut() {
            group.acknowledged.remove(&member);
            group.rolled_back.insert(member);
        }
    }

    pub fn observe(
        &mut self,
        host: u16,
        views: &[GroupView],
        node: &impl Inspectable,
    ) -> Result<(), String> {
        for view in views {
            let group = self.groups.entry(view.group).or_default();
            let name = |error: String| format!("{:?} at n{}: {error}", view.group, host + 1);
            group.observe(host, view, node).map_err(name)?;
        }
        Ok(())
    }

    /// Returns the highest index that any member of `group` has reported as committed, or 0.
    pub fn last_committed(&self, group: GroupId) -> LogIndex {
        let known = self.groups.get(&group).and_then(|group| group.committed.last_key_value());
        known.map_or(LogIndex(0), |(index, _)| *index)
    }

    /// Checks that `node`, which has just recovered with the Raft states `views`, still has the
    /// committed entries that it acknowledged.
    pub fn check_acknowledged(
        &self,
        views: &[GroupView],
        node: &impl Inspectable,
    ) -> Result<(), String> {
        for view in views {
            let Some(group) = self.groups.get(&view.group) else { continue };
            let name = |error: String| format!("{:?}: {error}", view.group);
            group.check_log_length(view).map_err(name)?;
            group.check_acknowledged_entries(view, node).map_err(name)?;
        }
        Ok(())
    }
}

impl GroupHistory {
    fn observe(
        &mut self,
        host: u16,
        view: &GroupView,
        node: &impl Inspectable,
    ) -> Result<(), String> {
        let before = self.members.get(&host).copied();
        let mut member = before.unwrap_or_default();
        if view.term < member.term {
            return Err(format!("{:?} after {:?}", view.term, member.term));
        }
        if view.commit < member.commit {
            return Err(format!("commit went back from {} to {}", member.commit, view.commit));
        }
        if view.commit > view.last {
            return Err(format!("commit {} past the last entry {}", view.commit, view.last));
        }
        self.check_log_length(view)?;
        // The remaining checks are needed only if the term, commit index or role has changed.
        let seen = (member.term, member.commit, member.was_leader);
        if before.is_some() && seen == (view.term, view.commit, view.is_leader) {
            return Ok(());
        }
        if view.is_leader && view.commit > member.commit {
            self.record_acknowledged(view, node);
        }
        let new_leader = view.is_leader && (!member.was_leader || view.term > member.term);
        member.term = view.term;
        member.commit = view.commit;
        member.was_leader = view.is_leader;
        self.check_committed_entries(&mut member, view, node)?;
        if new_leader {
            self.check_new_leader(host, view, node)?;
        }
        self.members.insert(host, member);
        Ok(())
    }

    fn check_committed_entries(
        &mut self,
        member: &mut Member,
        view: &GroupView,
        node: &impl Inspectable,
    ) -> Result<(), String> {
        for index in member.compared.0 + 1..=view.commit.0 {
            let index = LogIndex(index);
            let Some(local) = node.entry(view.group, index) else { continue };
            let first = CommittedEntry { entry: local, commit_term: view.term };
            let known = self.committed.entry(index).or_insert(first);
            known.commit_term = known.commit_term.min(view.term);
            if known.entry != local {
                let known = known.entry;
                return Err(format!("entry {index} is {local:?} here and was {known:?} elsewhere"));
            }
        }
        member.compared = view.commit;
        Ok(())
    }

    fn check_log_length(&self, view: &GroupView) -> Result<(), String> {
        match self.acknowledged.get(&view.member) {
            Some(acknowledged) if view.last < *acknowledged => Err(format!(
                "the log ends at {}, the member acknowledged {acknowledged}",
                view.last
            )),
            _ => Ok(()),
        }
    }

    fn check_acknowledged_entries(
        &self,
        view: &GroupView,
        node: &impl Inspectable,
    ) -> Result<(), String> {
        let Some(acknowledged) = self.acknowledged.get(&view.member) else { return Ok(()) };
        let newest_first = self.committed.range(..=*acknowledged).rev();
        for (index, known) in newest_first.take(COMPLETENESS_DEPTH) {
            let local = node.entry(view.group, *index);
            if local.is_some_and(|local| local != known.entry) {
                let known = known.entry;
                return Err(format!(
                    "entry {index} is {local:?}, committed and acknowledged {known:?}"
                ));
            }
        }
        Ok(())
    }

    fn record_acknowledged(&mut self, view: &GroupView, node: &impl Inspectable) {
        node.acknowledged(view.group, &mut |member, index| {
            if self.rolled_back.contains(&member) {
                return;
            }
            let known = self.acknowledged.entry(member).or_default();
            *known = index.min(view.commit).max(*known);
        });
    }

    fn check_new_leader(
        &mut self,
        host: u16,
        view: &GroupView,
        node: &impl Inspectable,
    ) -> Result<(), String> {
        let first = *self.leader_of.entry(view.term).or_insert(host);
        if first != host {
            return Err(format!("leader of {:?}, which n{} leads", view.term, first + 1));
        }
        let before =
            self.committed.iter().rev().filter(|(_, known)| known.commit_term <= view.term);
        for (index, known) in before.take(COMPLETENESS_DEPTH) {
            if view.last < *index {
                return Err(format!("leader with a log up to {}, {index} is committed", view.last));
            }
            let (local, known) = (node.entry(view.group, *index), known.entry);
            if local.is_some_and(|local| local != known) {
                return Err(format!(
                    "leader whose entry {index} is {local:?}, committed {known:?}"
                ));
            }
        }
        Ok(())
    }
}
