//! The two-phase commit coordinator for transactions that span several replica sets.
//!
//! The session's instance is the coordinator. It keeps no durable state: the prepare records and
//! the decision are in the participants' Raft logs. One writing participant, the primary, logs the
//! decision.
//!
//! ```text
//!   client      coordinator         primary         other writer        read-only participant
//!   COMMIT ───► prepare ──────────► Prepare ──┐     Prepare ──┐
//!                       ◄─────────────────────┴───────────────┘
//!               validate ────────────────────────────────────────────► reads are unchanged
//!               decide ───────────► End, commit ──┐
//!   ◄── done ───────────◄─────────────────────────┘
//!               end ──────────────────────────────► End, commit
//! ```
//! # Strict serializability without synchronized clocks
//!
//! Consider the instant at which the last writer has prepared. All written rows are then durably
//! locked. The reads are validated afterward and found unchanged, so they were also current at that
//! instant. The transaction is serialized at that instant, which is between its start and its
//! acknowledgment. A reader of prepared rows waits for the decision, because it may already have
//! seen the commit on another replica set.
//!
//! Each replica set has its own snapshots and timestamps. Unless a transaction reads a global
//! snapshot, [`validate_reads`] therefore checks its reads after every statement, once they span
//! replica sets.
//!
//! # Failures
//!
//! A prepared participant that times out asks the primary for the outcome. If no decision is
//! logged, the primary aborts (presumed abort). The primary redelivers a commit decision until all
//! participants have applied it, and its replica set is not removed before then. If the primary has
//! been removed, an in-doubt transaction therefore did not commit.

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

/// How long a prepared participant waits for the coordinator before it asks the primary for the
/// outcome.
pub const ORPHAN_AFTER: Duration = Duration::from_secs(1);

/// Commits a transaction that has participants on several replica sets.
///
/// # Errors
/// `08007` if the outcome is unknown. After any other error, typically `40001`, the transaction is
/// aborted.
pub async fn commit(
    me: &Shared,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline = me.borrow().patience_ends();
    let is_large = me.borrow().may_be_large(transaction);
    // A large transaction gets the full timeout for each phase.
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
                // Prepare sequentially in a fixed order, because large transactions lock tables and
                // could otherwise deadlock.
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
        // Validate only after all prepares, because the reads must still hold while all writes are
        // locked.
        let valid = validate(me, transaction, &readers, step_ends()).await;
        valid.map_err(|error| if error.is_statement_outdated() { read_changed() } else { error })
    };
    let ready = match unless_interrupted(interrupt, ready).await {
        Some(ready) => ready,
        None => interrupt.check(),
    };
    let (Ok(()), Some(anchor)) = (&ready, anchor) else {
        // Notify read-only participants too, so that they release the transaction's state.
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
            // Retrying is safe, because the primary remembers its decision.
            _ if me.borrow().now.mono < deadline => wait::pause(me).await,
            _ => return Err(outcome_unknown()),
        }
    }
}

/// Sends keepalives to the `prepared` participants until it is dropped, so that they do not treat
/// the transaction as in doubt.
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

/// Checks that a transaction's reads on all replica sets belong to one consistent state.
///
/// This must succeed before a result is sent, because a client may use the result without ever
/// committing. Every read precedes every validation request, so reads that are all still current
/// were current together when the requests were sent. No message is sent if the transaction uses
/// one replica set, reads a global snapshot, or has read nothing since the last check.
///
/// Validation also fails if a bucket that the transaction has read or written has moved. Only the
/// replica sets can tell: the coordinator's bucket map may be stale, and buffered writes stay with
/// the old owner, so the new owner returns the rows as they were before.
///
/// # Errors
/// As [`validate`], or the error of `interrupt`.
pub async fn validate_reads(
    me: &Shared,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let parts = transaction.parts();
    if parts.len() < 2 || transaction.is_of_one_moment() || basalt_runtime::canary!(TornSnapshot) {
        return Ok(());
    }
    let deadline = me.borrow().patience_ends();
    match unless_interrupted(interrupt, validate(me, transaction, &parts, deadline)).await {
        Some(valid) => valid.map(|()| transaction.found_at_one_moment()),
        None => interrupt.check(),
    }
}

/// Validates a transaction's reads on each of `readers`, concurrently.
///
/// # Errors
/// `SqlError::statement_outdated` if restarting the transaction's last statement is enough, and
/// otherwise `40001`.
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

/// Sends the outcome to all participants in the background: a commit if `committed_by` names the
/// primary, and otherwise an abort. The primary is notified last, once all others have
/// acknowledged, so that it can forget the decision.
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

/// Aborts a transaction on all of its participants, without waiting.
pub fn roll_back(me: &Shared, transaction: &Transaction) {
    end_everywhere(me, transaction, None);
}

pub fn is_done(answer: &Answer) -> bool {
    matches!(answer, Answer::Response(ResponseKind::Done))
}

impl State {
    /// Returns whether the transaction may be large enough for some participant to prepare it in
    /// several log entries.
    fn may_be_large(&self, transaction: &Transaction) -> bool {
        let (rows, bytes) = transaction.written();
        rows > TURN_ROWS || bytes > TURN_BYTES || self.transactions.is_large(transaction.id())
    }
}
