//! A snapshot of all replica sets at one moment, for statements that only read.
//!
//! What a statement has read in several replica sets is compared when it ends, and on busy tables whoever reads much
//! never finds it unchanged. So its next attempt stops all writers for a moment, in which each replica set takes its own
//! snapshot:
//!
//! ```text
//!   0  pin       no bucket leaves until the reader has ended       (when none is on its way, and writers have
//!                                                                   had as long as they were stopped before)
//!   1  freeze    nobody commits to the tables, no anchor decides
//!   2  fix       of the transactions that are prepared, their anchors say which are committed; when these have ended:
//!                read as of now
//!   3  thaw      everybody goes on                                 ◄── whether it was frozen until now
//! ```
//! Take the moment in which the last replica set has been frozen. Whatever was committed before it is in the snapshots: a
//! transaction of one replica set, as that has it in its log; one of several, as its anchor had decided and could be
//! asked. Whatever is committed later is in none of them. Transactions may be prepared meanwhile, and those that are
//! committed may end, so that nobody waits in a cycle.
//!
//! A replica set thaws by itself after [`FROZEN_MAX`], and the next leader knows of nothing: the answer to step 4 tells,
//! and the attempt fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, LogIndex, SqlResult, TableId, TransactionId, TransactionProgress};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::transactions::lost;

use super::leader_state::Freeze;
use super::write_admission::wait_for_end;
use crate::rpc::client::{ask_part, refused};
use crate::rpc::message::{PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait;

/// A replica set is frozen for so long at most.
const FROZEN_MAX: Duration = Duration::from_millis(500);
/// Others may have been frozen already when writers of this one are still owed some time: they get so much of it at most.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// Takes a snapshot of these replica sets for a transaction that reads `tables`; none stands for all.
///
/// # Errors
/// `40001`.
pub async fn take(
    me: &Shared,
    transaction: &Transaction,
    (groups, tables): (&BTreeSet<GroupId>, Vec<TableId>),
    deadline: Mono,
) -> SqlResult<()> {
    basalt_runtime::sometimes!("statement: a snapshot of all replica sets");
    let id = transaction.id();
    transaction.drop_global_snapshot();
    transaction.next_attempt();
    pin_buckets(me, id, groups, deadline).await?;
    let freeze = |group: &GroupId| {
        let what = PartRequest::Freeze { transaction: id, tables: tables.clone() };
        done(me, *group, what, deadline)
    };
    let frozen = wait::join(groups.iter().map(freeze)).await;
    let fixed = async {
        // Only now: what is prepared and decided before the last one is frozen has to be in all snapshots.
        frozen.into_iter().collect::<SqlResult<()>>()?;
        let fix = |group: &GroupId| {
            let transaction = transaction.progress(*group);
            done(me, *group, PartRequest::Fix { transaction }, deadline)
        };
        wait::join(groups.iter().map(fix)).await.into_iter().collect::<SqlResult<()>>()
    };
    let fixed = fixed.await;
    groups.iter().for_each(|group| transaction.look(*group));
    let thaw = |group: &GroupId| done(me, *group, PartRequest::Thaw { transaction: id }, deadline);
    let thawed = wait::join(groups.iter().map(thaw)).await;
    fixed?;
    thawed.into_iter().collect::<SqlResult<()>>()?;
    transaction.take_global_snapshot();
    Ok(())
}

/// Has the buckets of these replica sets stay where they are until a transaction has ended, or for some seconds.
///
/// # Errors
/// `40001`.
pub async fn pin_buckets(
    me: &Shared,
    transaction: TransactionId,
    groups: &BTreeSet<GroupId>,
    deadline: Mono,
) -> SqlResult<()> {
    let pin = |group: &GroupId| done(me, *group, PartRequest::PinBuckets { transaction }, deadline);
    wait::join(groups.iter().map(pin)).await.into_iter().collect()
}

async fn done(me: &Shared, group: GroupId, what: PartRequest, deadline: Mono) -> SqlResult<()> {
    match ask_part(me, group, what, deadline).await {
        Answer::Response(ResponseKind::Done) => Ok(()),
        other => Err(refused(other)),
    }
}

/// Fixes what `progress` reads here, once the transactions have ended that are committed elsewhere.
pub async fn fix(
    me: &Shared,
    progress: TransactionProgress,
    interrupt: &Interrupt,
) -> SqlResult<Option<LogIndex>> {
    let (of_anchors, deadline) = {
        let state = me.borrow();
        (state.prepared_by_anchor(), state.now.mono + FROZEN_MAX)
    };
    let decided = of_anchors.into_iter().map(async |(anchor, transactions)| {
        match ask_part(me, anchor, PartRequest::Decided { transactions }, deadline).await {
            Answer::Response(ResponseKind::Transactions(decided)) => Ok(decided),
            other => Err(refused(other)),
        }
    });
    let decided = wait::join(decided).await.into_iter().collect::<SqlResult<Vec<_>>>()?;
    let deadline = me.borrow().patience_ends();
    for id in decided.into_iter().flatten() {
        while me.borrow().has_prepared(id) && !basalt_runtime::canary!(SnapshotWithoutDrain) {
            interrupt.check()?;
            wait_for_end(me, id, deadline, interrupt).await?;
        }
    }
    let state = &mut *me.borrow_mut();
    state.fix_snapshot(progress)?;
    Ok(state.shard.as_ref().and_then(|shard| shard.unsettled()))
}

/// Waits until writers have had as long as they were stopped before. Replica sets owe them different times: a reader waits
/// for all of them before it freezes the first.
pub async fn until_writers_had_their_time(me: &Shared) {
    let not_before = me.borrow().frozen.not_before;
    sleep_until(me, not_before).await;
}

async fn sleep_until(me: &Shared, time: Mono) {
    if me.borrow().now.mono < time {
        let sleep = me.borrow_mut().sleep_until(time);
        sleep.await;
    }
}

/// Stops those who would commit to `tables`.
pub async fn freeze(me: &Shared, transaction: TransactionId, tables: Vec<TableId>) {
    let until = {
        let state = me.borrow();
        state.frozen.not_before.min(state.now.mono + WAIT_MAX)
    };
    sleep_until(me, until).await;
    let state = &mut *me.borrow_mut();
    let since = state.now.mono;
    let tables = tables.into_iter().collect();
    let freeze =
        Freeze { tables, term: state.leading_term().ok(), since, until: since + FROZEN_MAX };
    state.frozen.by.insert(transaction, freeze);
}

impl State {
    /// The transactions that are prepared here, by the replica sets that decide about them.
    fn prepared_by_anchor(&self) -> BTreeMap<GroupId, Vec<TransactionId>> {
        let mut of_anchors: BTreeMap<GroupId, Vec<TransactionId>> = BTreeMap::new();
        for (id, prepared) in self.shard.iter().flat_map(|shard| shard.ledger.prepared()) {
            of_anchors.entry(prepared.anchor).or_default().push(id);
        }
        of_anchors
    }

    /// The transactions among these that this replica set, as their anchor, has committed.
    pub fn decided(&self, transactions: Vec<TransactionId>) -> Vec<TransactionId> {
        transactions.into_iter().filter(|id| self.has_committed(*id)).collect()
    }

    /// Lets everybody go on.
    ///
    /// # Errors
    /// `40001` where somebody has gone on already, or another leader may have.
    pub fn thaw(&mut self, transaction: TransactionId) -> SqlResult<()> {
        let now = self.now.mono;
        let freeze = self.frozen.by.remove(&transaction).ok_or_else(lost)?;
        self.frozen.by.retain(|_, freeze| freeze.until > now);
        self.frozen.not_before = now + freeze.until.min(now).since(freeze.since);
        if freeze.until > now && freeze.term == Some(self.leading_term()?) {
            Ok(())
        } else {
            Err(lost())
        }
    }
}
