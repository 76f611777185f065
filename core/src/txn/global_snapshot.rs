//! Global snapshots: a consistent read point across all replica sets, for read-only statements.
//!
//! A distributed statement normally validates its reads when it ends, so a large read of busy
//! tables may never succeed. It then falls back to briefly blocking all commits while each replica
//! set pins its own snapshot:
//!
//! ```text
//!   0  pin buckets    no bucket migrates until the reader ends; waits for running migrations,
//!                     and until writers have had as long as the last freeze cost them
//!   1  freeze         no commits to the tables, and no commit decisions by primaries
//!   2  pin snapshot   ask the primaries which prepared transactions have committed, wait until
//!                     those are applied, then read as of now
//!   3  thaw           commits resume; the response confirms that the freeze lasted
//! ```
//! Consider the instant at which the last replica set froze. Every transaction committed before it
//! is in the snapshots: a local one because it is in its replica set's log, and a distributed one
//! because its primary had decided and was consulted. No transaction committed later is in any
//! snapshot. Transactions may still prepare, and committed ones may finish, during the freeze, so
//! there is no circular wait.
//!
//! A replica set thaws by itself after [`FREEZE_MAX`], and a new leader does not know of the
//! freeze. In either case step 3 fails, and so does the attempt.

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

/// The maximum duration of a freeze.
const FROZEN_MAX: Duration = Duration::from_millis(500);
/// The longest that a freeze is delayed for the sake of this replica set's writers, because other
/// replica sets may already be frozen.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// Takes a global snapshot of `groups` for a transaction that reads `tables`, or any table if that
/// is empty.
///
/// # Errors
/// `40001`.
pub async fn take(
    me: &Shared,
    transaction: &Transaction,
    (groups, tables): (&BTreeSet<GroupId>, Vec<TableId>),
    deadline: Mono,
) -> SqlResult<()> {
    basalt_runtime::sometimes!("statement: global snapshot");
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
        // Wait for all freezes first, because a transaction decided before the last freeze must be
        // in every snapshot.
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

/// Blocks bucket migrations out of `groups` until `transaction` ends, for at most a few seconds.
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

/// Pins the transaction's snapshot on this replica set, after applying the prepared transactions
/// that their primaries have committed. Returns the log index that must commit before the response
/// is sent.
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

/// Waits until writers have had as much time as the last freeze cost them. This differs between
/// replica sets, so a reader waits for all of them before it freezes any.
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

/// Blocks commits to `tables`, or to all tables if that is empty, until the thaw or [`FREEZE_MAX`].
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
    /// Returns the transactions that are prepared on this replica set, grouped by their primary
    /// participant.
    fn prepared_by_anchor(&self) -> BTreeMap<GroupId, Vec<TransactionId>> {
        let mut of_anchors: BTreeMap<GroupId, Vec<TransactionId>> = BTreeMap::new();
        for (id, prepared) in self.shard.iter().flat_map(|shard| shard.ledger.prepared()) {
            of_anchors.entry(prepared.anchor).or_default().push(id);
        }
        of_anchors
    }

    /// Returns the subset of `transactions` that this replica set has committed as their primary
    /// participant.
    pub fn decided(&self, transactions: Vec<TransactionId>) -> Vec<TransactionId> {
        transactions.into_iter().filter(|id| self.has_committed(*id)).collect()
    }

    /// Ends the freeze of `transaction`.
    ///
    /// # Errors
    /// `40001` if the freeze has already expired or leadership has changed, so that writes may have
    /// committed during it.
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
