//! Checks that all parties to a two-phase commit agree on its outcome.
//!
//! The parties are the replica sets on which the transaction was prepared, the ring if it changes
//! the catalog, and the coordinator's reply to the client. The check reads committed log entries,
//! so it does not depend on a client that later reads the affected rows. Two rules of the protocol
//! are checked as well, because they are broken more often than that leads to disagreement:
//!
//! - No party commits before the primary has, unless all participants have logged final votes. No
//!   party aborts in that case.
//! - The primary keeps its decision while any participant is still prepared, and another
//!   participant keeps its record while the primary is.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::Instance;
use basalt_core::base::{GroupId, LogIndex, TransactionId};
use basalt_core::views::outcome_view::TwoPhaseStep;

use crate::node::GroupView;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Party {
    Group(GroupId),
    Client,
    FinalVotes,
}

/// The observed state of one transaction.
#[derive(Default)]
struct Commit {
    primary: Option<GroupId>,
    /// The replica sets that are prepared and have not logged an outcome.
    in_doubt: BTreeSet<GroupId>,
    /// The participants whose final votes are missing, or `None` until one has been logged.
    missing_votes: Option<BTreeSet<GroupId>>,
    /// The first party that had an outcome, and whether that was a commit.
    outcome: Option<(Party, bool)>,
}

/// The state of the outcome check.
#[derive(Default)]
pub struct OutcomeCheck {
    /// The index up to which each group's log has been read.
    read: BTreeMap<GroupId, LogIndex>,
    commits: BTreeMap<TransactionId, Commit>,
}

impl OutcomeCheck {
    /// Records the decisions that `node`, whose Raft states are `views`, is the first to know of.
    pub fn observe(&mut self, views: &[GroupView], node: &Instance) -> Result<(), String> {
        // The ring comes first, because a participant can follow it within the same turn.
        if let Some(ring) = views.iter().find(|view| view.group == GroupId::RING)
            && self.advance(GroupId::RING, ring.applied) < ring.applied
        {
            for transaction in node.committed_drafts() {
                self.record_outcome(transaction, Party::Group(GroupId::RING), true)?;
            }
        }
        // A witness does not store the contents of entries.
        for view in
            views.iter().filter(|view| view.group != GroupId::RING && !view.member.is_witness())
        {
            for index in self.advance(view.group, view.commit).0 + 1..=view.commit.0 {
                for step in node.two_phase_steps(view.group, LogIndex(index)) {
                    self.record_step(view.group, step)?;
                }
            }
        }
        let mut replies = node.take_commit_replies().into_iter();
        replies
            .try_for_each(|(id, is_committed)| self.record_outcome(id, Party::Client, is_committed))
    }

    /// Marks the log of `group` as read up to `index`, and returns the previous position.
    fn advance(&mut self, group: GroupId, index: LogIndex) -> LogIndex {
        let read = self.read.entry(group).or_default();
        std::mem::replace(read, index.max(*read))
    }

    pub fn record_step(&mut self, group: GroupId, step: TwoPhaseStep) -> Result<(), String> {
        match step {
            TwoPhaseStep::Prepare { transaction, primary, writers } => {
                let commit = self.commits.entry(transaction).or_default();
                commit.primary = Some(primary);
                commit.in_doubt.insert(group);
                if !writers.is_empty() {
                    let missing = commit.missing_votes.get_or_insert(writers.into_iter().collect());
                    missing.remove(&group);
                    if missing.is_empty() {
                        self.record_outcome(transaction, Party::FinalVotes, true)?;
                    }
                }
            }
            TwoPhaseStep::End { transaction, is_committed } => {
                if self.commits.entry(transaction).or_default().in_doubt.remove(&group) {
                    self.record_outcome(transaction, Party::Group(group), is_committed)?;
                }
            }
            TwoPhaseStep::Forget { transactions } => {
                for id in transactions {
                    let Some(Commit { primary, in_doubt, .. }) = self.commits.get(&id) else {
                        continue;
                    };
                    let may_ask = |other: &&GroupId| [Some(group), Some(**other)].contains(primary);
                    if let Some(other) = in_doubt.iter().find(may_ask) {
                        return Err(format!(
                            "group {group} forgets the commit of {id:?}, which is in doubt in group {other}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    pub fn record_outcome(
        &mut self,
        id: TransactionId,
        party: Party,
        is_committed: bool,
    ) -> Result<(), String> {
        let commit = self.commits.entry(id).or_default();
        let name = |is_committed| if is_committed { "committed" } else { "aborted" };
        match (commit.outcome, commit.primary) {
            (Some((first, known)), _) if known != is_committed => Err(format!(
                "{id:?} is {} for {first:?} but {} for {party:?}",
                name(known),
                name(is_committed)
            )),
            (None, Some(primary))
                if is_committed && ![Party::Group(primary), Party::FinalVotes].contains(&party) =>
            {
                Err(format!(
                    "{id:?} is committed for {party:?} before its primary, group {primary}"
                ))
            }
            _ => {
                commit.outcome.get_or_insert((party, is_committed));
                Ok(())
            }
        }
    }
}
