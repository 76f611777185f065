//! Transactions with rows in several replica sets: how they commit, and what each replica set does for that.
//!
//! The instance that has the client coordinates. It remembers nothing that a crash may not take: what was promised is in
//! the logs ([`txn::ledger`](crate::txn::ledger)).
//!
//! ```text
//!   client      coordinator         anchor          another writer      one that was only read
//!   COMMIT ───► prepare ──────────► Prepare ──┐     Prepare ──┐
//!                       ◄─────────────────────┴───────────────┘         what was read must not be written to …
//!               validate ────────────────────────────────────────────► it is as it was
//!               decide ───────────► End, commit ──┐
//!   ◄── done ───────────◄─────────────────────────┘
//!               end ──────────────────────────────► End, commit
//! ```
//! # Why it is strictly serializable, without a clock
//!
//! Take the moment in which the last writer has prepared. Everything written is locked then, in every log. What was read
//! is compared after it, and was as it had been; so it was at that moment, too. All of the transaction happens there,
//! between its begin and its answer. Others who read what is prepared wait for the decision: they may have been told of
//! it elsewhere.
//!
//! Snapshots are of one replica set, with timestamps of its own. A transaction that has read in several may have seen them
//! at different moments until it commits; then all of them are compared, also for one that has written nothing.
//!
//! # When somebody dies
//!
//! A replica set that has prepared and hears nothing asks the anchor, which gives the transaction up if it has not decided.
//! The anchor reminds the others of what it has decided until all have carried it out; before that its replica set does not
//! end. So one that has ended has nothing to say: nobody was told that the transaction is committed.

use std::convert::Infallible;
use std::time::Duration;

use basalt_base::{GroupId, SqlResult};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::read_changed;
use basalt_shard::{TURN_BYTES, TURN_ROWS};

use crate::errors::outcome_unknown;
use crate::rpc::client::{ask_part, refused};
use crate::rpc::message::{PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait::{self, unless_interrupted};

/// Who has prepared asks the anchor after this time.
pub const ORPHAN_AFTER: Duration = Duration::from_secs(1);

/// Commits a transaction with parts in several replica sets.
///
/// # Errors
/// `40001`: nothing was done; `08007`: nobody knows.
pub async fn commit(
    me: &Shared,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline = me.borrow().patience_ends();
    let is_large = me.borrow().may_be_large(transaction);
    // Each step of a large one may take as long as all of a small one.
    let step_ends = || if is_large { me.borrow().patience_ends() } else { deadline };
    let (writers, mut readers): (Vec<_>, Vec<_>) =
        transaction.parts().into_iter().partition(|(_, has_written)| *has_written);
    let writers: Vec<GroupId> = writers.into_iter().map(|(group, _)| group).collect();
    let is_consistent = transaction.is_of_one_moment() || basalt_runtime::canary!(TornSnapshot);
    if writers.is_empty() && is_consistent && !transaction.has_locked() {
        end_everywhere(me, transaction, None);
        return Ok(());
    }
    let own = me.borrow().own_group();
    let anchor = writers.iter().find(|group| **group == own).or(writers.first()).copied();
    let ready = async {
        if let Some(anchor) = anchor {
            let prepare = |group: &GroupId| {
                let transaction = transaction.progress(*group);
                ask_part(me, *group, PartRequest::Prepare { transaction, anchor }, step_ends())
            };
            let answers = if is_large {
                // Large ones lock tables. All do so in the same order, so that none waits for another in a cycle.
                let mut answers = Vec::new();
                for (at, group) in writers.iter().enumerate() {
                    let go_on = say_that_it_goes_on(me, transaction, anchor, &writers[..at]);
                    answers.push(wait::beside(prepare(group), go_on).await);
                }
                answers
            } else {
                wait::join(writers.iter().map(prepare)).await
            };
            for (group, answer) in writers.iter().zip(answers) {
                match answer {
                    Answer::Response(ResponseKind::Prepared { has_read: true }) => {
                        readers.push((*group, true));
                    }
                    Answer::Response(ResponseKind::Prepared { has_read: false }) => {}
                    other => return Err(refused(other)),
                }
            }
        }
        if anchor.is_some() && basalt_runtime::canary!(SkipReadValidation) {
            readers.clear();
        }
        // Only now: what was read must still be so when everything is prepared.
        let valid = validate(me, transaction, &readers, step_ends()).await;
        valid.map_err(|error| if error.is_statement_outdated() { read_changed() } else { error })
    };
    let ready = match unless_interrupted(interrupt, ready).await {
        Some(ready) => ready,
        None => interrupt.check(),
    };
    let (Ok(()), Some(anchor)) = (&ready, anchor) else {
        // What was only read is told as well, so that it is not kept any longer.
        end_everywhere(me, transaction, None);
        return ready;
    };
    let others: Vec<GroupId> = writers.into_iter().filter(|group| *group != anchor).collect();
    let deadline = step_ends();
    loop {
        let what = PartRequest::Decide { transaction: transaction.id(), others: others.clone() };
        match ask_part(me, anchor, what, deadline).await {
            Answer::Response(ResponseKind::Done) => {
                end_everywhere(me, transaction, Some(anchor));
                return Ok(());
            }
            Answer::Response(ResponseKind::Failed(error)) => {
                end_everywhere(me, transaction, None);
                return Err(error);
            }
            // It can be asked again: the anchor knows what it has decided.
            _ if me.borrow().now.mono < deadline => wait::pause(me).await,
            _ => return Err(outcome_unknown()),
        }
    }
}

/// Tells those who have prepared again and again that they need not ask the anchor yet.
async fn say_that_it_goes_on(
    me: &Shared,
    transaction: &Transaction,
    anchor: GroupId,
    prepared: &[GroupId],
) -> Infallible {
    loop {
        wait::pause_for(me, ORPHAN_AFTER / 4).await;
        let deadline = me.borrow().now.mono + ORPHAN_AFTER / 2;
        let say = |group: &GroupId| {
            let transaction = transaction.progress(*group);
            ask_part(me, *group, PartRequest::Prepare { transaction, anchor }, deadline)
        };
        wait::join(prepared.iter().map(say)).await;
    }
}

/// Whether what a transaction has read in these replica sets is as it was.
///
/// # Errors
/// `40001`; [`SqlError::statement_outdated`](crate::base::SqlError::statement_outdated) where it may go on if its last
/// statement is run again.
pub async fn validate(
    me: &Shared,
    transaction: &Transaction,
    readers: &[(GroupId, bool)],
    deadline: Mono,
) -> SqlResult<()> {
    let validate = |(group, _): &(GroupId, bool)| {
        let transaction = transaction.progress(*group);
        ask_part(me, *group, PartRequest::Validate { transaction }, deadline)
    };
    let answers = wait::join(readers.iter().map(validate)).await;
    let mut failed = answers
        .into_iter()
        .filter(|answer| !matches!(answer, Answer::Response(ResponseKind::Done)));
    failed.next().map_or(Ok(()), |answer| Err(refused(answer)))
}

/// Tells every replica set that takes part how a transaction has ended; the anchor, once the others know.
fn end_everywhere(me: &Shared, transaction: &Transaction, committed_by: Option<GroupId>) {
    let (spawner, deadline) = {
        let state = me.borrow();
        (state.spawner.clone(), state.now.mono + ORPHAN_AFTER)
    };
    let (me, transaction, involved) = (me.clone(), transaction.id(), transaction.involved());
    let commit = committed_by.is_some();
    spawner.spawn(async move {
        let end = |group| ask_part(&me, group, PartRequest::End { transaction, commit }, deadline);
        let others = involved.into_iter().filter(|group| Some(*group) != committed_by);
        let ended = wait::join(others.map(end)).await;
        if let Some(anchor) = committed_by.filter(|_| ended.iter().all(is_done)) {
            end(anchor).await;
        }
    });
}

/// Gives up what a transaction has in several replica sets.
pub fn roll_back(me: &Shared, transaction: &Transaction) {
    end_everywhere(me, transaction, None);
}

pub fn is_done(answer: &Answer) -> bool {
    matches!(answer, Answer::Response(ResponseKind::Done))
}

impl State {
    /// Whether a replica set may find a transaction [large](crate::shard::transactions::Transactions::is_large).
    fn may_be_large(&self, transaction: &Transaction) -> bool {
        let (rows, bytes) = transaction.written();
        rows > TURN_ROWS || bytes > TURN_BYTES || self.transactions.is_large(transaction.id())
    }
}
