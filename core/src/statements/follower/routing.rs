//! The decision whether a statement runs on followers, and its execution on the followers of one
//! replica set.
//!
//! | statement | snapshot |
//! |---|---|
//! | a query outside a transaction, or in a `READ ONLY` one at READ COMMITTED | its own |
//! | in a serializable `READ ONLY` transaction, if one replica set has all data | exclusive |
//! | in a serializable `READ ONLY` transaction otherwise | copied from a global snapshot |
//! | after a first query that reads no table | see [`first_snapshot`](super::first_snapshot) |
//!
//! A statement that a follower fails to serve moves on to the next one, and finally to the leader.
//! The exception is a transaction with an exclusive snapshot, which then fails with `40001`.

use std::sync::Arc;
use std::task::Poll;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState, TableId};
use basalt_exec::{CommandTag, RowSink};
use basalt_parser::ForwardMode;
use basalt_plan::{Plan, Prepared};
use basalt_session::follower_reads::{
    FollowerPolicy, FollowerSnapshot, ReadPreference, SnapshotKind, Staleness,
};
use basalt_session::{Call, SessionContext, Transaction};
use basalt_shard::transactions::{rows_moved, transaction_lost};

use super::message::QuerySnapshot;
use super::state::FollowerState;
use super::state::selection::nearest_replicas;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::state::RpcState;
use crate::foundations::message::Reason;
use crate::statements::query::local::on_follower;
use crate::statements::query::local::on_follower::is_snapshot_query;
use crate::statements::query::route::Route;
use crate::statements::query::statement::Statement;
use crate::statements::remote::sender::{Miss, Recipient, RemoteCall};
use crate::transactions::txn::reads::ring_reads::reads_ring_only;

/// A follower on which to run a statement.
#[derive(Clone, Copy)]
pub struct Target {
    pub group: GroupId,
    pub follower: InstanceId,
    snapshot: QuerySnapshot,
}

impl Target {
    fn holding(group: GroupId, snapshot: FollowerSnapshot) -> Target {
        let FollowerSnapshot { follower, opened_by } = snapshot;
        Target { group, follower, snapshot: QuerySnapshot::Transaction { opened_by } }
    }

    /// Prepares `transaction`, if there is one, for an attempt on this follower.
    fn begin_attempt(self, transaction: Option<&Transaction>) {
        let Some(transaction) = transaction else { return };
        transaction.next_attempt();
        if self.snapshot == QuerySnapshot::NewTransaction {
            transaction.followers.borrow_mut().contacted.insert(self.follower, self.group);
        }
    }

    /// Records that this follower has produced the `result` of a statement of `context`.
    fn record_result(self, statement: Statement<'_>, result: &SqlResult<CommandTag>) {
        let Some(transaction) = &statement.context.transaction else { return };
        // An error that depends on the rows also reveals the snapshot.
        let has_read = result.as_ref().err().is_none_or(|error| error.state.is_data_error())
            || statement.side_effects.has_released_rows.get();
        if has_read && self.snapshot == QuerySnapshot::NewTransaction {
            let opened_by = transaction.progress(self.group).attempt;
            let snapshot = FollowerSnapshot { follower: self.follower, opened_by };
            let followers = &mut *transaction.followers.borrow_mut();
            (followers.exclusive, followers.has_read) = (Some((self.group, snapshot)), true);
        }
        if result.is_ok() {
            transaction.next_statement();
        }
    }
}

/// Returns the follower that has the only snapshot of the transaction of `context`, if any.
pub fn exclusive_target(context: &SessionContext) -> Option<Target> {
    let (group, snapshot) = context.transaction.as_ref()?.followers.borrow().exclusive?;
    Some(Target::holding(group, snapshot))
}

impl FollowerState {
    /// Returns the followers of `group` on which to try a statement of `context`, in order.
    pub fn follower_targets(
        &self,
        env: &Env,
        replicas: &Replicas,
        rpc: &RpcState,
        context: &SessionContext,
        policy: FollowerPolicy,
        group: GroupId,
    ) -> Vec<Target> {
        if policy.kind == SnapshotKind::Copied {
            return copy_target(context, group).into_iter().collect();
        }
        let followers = self.preferred_followers(env, replicas, rpc, group, policy).into_iter();
        followers.map(|follower| new_target(policy, group, follower)).collect()
    }
}

/// Returns the rules by which the statement `prepared` of the session `context` may use followers,
/// or `None` if it must run on leaders.
#[inline(always)]
pub fn follower_policy(
    replicas: &Replicas,
    context: &SessionContext,
    prepared: &Prepared,
) -> Option<FollowerPolicy> {
    let settings = context.settings.borrow();
    let access = &prepared.access;
    // The statements of a transaction share a snapshot, so they cannot choose its replicas.
    let option = access.read_preference.filter(|_| context.transaction.is_none());
    let preference = option.unwrap_or(settings.read_preference());
    let kind = if exclusive_target(context).is_some() {
        reads_rows(replicas, prepared).then_some(SnapshotKind::Exclusive)?
    } else if preference == ReadPreference::Leader
        || access.is_internal
        || !is_snapshot_query(prepared)
        || reads_ring_only(prepared)
        // A function that waits may have effects that cannot be repeated on another replica.
        || access.effects.may_wait
        || access.effects.exports_snapshot
        // The client has sent the statement to the leader on purpose.
        || access.forward.unwrap_or(settings.routing().forward) == ForwardMode::Off
    {
        return None;
    } else if let Some(transaction) = &context.transaction {
        settings.read_only().then_some(())?;
        snapshot_kind(replicas, transaction, settings.is_read_committed())?
    } else {
        SnapshotKind::PerStatement
    };
    let (staleness, backend_pid) = (settings.max_staleness(), context.values.backend_pid);
    Some(FollowerPolicy { preference, staleness, kind, backend_pid })
}

/// Returns the kind of snapshot that the next query of a `READ ONLY` transaction can read on
/// followers, or `None` if the transaction depends on its state on the leaders.
pub(super) fn snapshot_kind(
    replicas: &Replicas,
    transaction: &Transaction,
    is_read_committed: bool,
) -> Option<SnapshotKind> {
    let has_changes =
        transaction.has_draft() || transaction.has_written() || transaction.has_locked();
    if has_changes || transaction.past().is_some() {
        return None;
    }
    let is_new = transaction.participants().is_empty() && !transaction.reads_retained_snapshot();
    match is_read_committed {
        true => is_new.then_some(SnapshotKind::PerStatement),
        false if is_new && replicas.bucket_map.sole_owner().is_some() => {
            Some(SnapshotKind::Exclusive)
        }
        false => Some(SnapshotKind::Copied),
    }
}

/// Returns whether `prepared` is a query that reads a stored table other than a sequence.
fn reads_rows(replicas: &Replicas, prepared: &Prepared) -> bool {
    let is_table = |id: &TableId| {
        let table = replicas.ring.as_ref().and_then(|ring| ring.state.catalog.by_id(*id));
        *id >= TableId::FIRST_USER && table.is_none_or(|table| table.sequence().is_none())
    };
    let is_query = matches!(prepared.plan, Plan::Query(_) | Plan::Point(_));
    is_query && prepared.access.relations.reads.iter().any(is_table)
}

impl State {
    /// Tries to run `statement` on this instance, as a follower, within the current turn. Returns
    /// `None` if it is not meant for followers, and `Pending` if it needs a [`FollowerRouter`].
    /// `instance` is the handle of this state.
    #[inline]
    pub fn try_follower_read(
        &mut self,
        instance: &InstanceHandle,
        statement: Statement<'_>,
        rows: &mut dyn RowSink,
    ) -> Option<Poll<SqlResult<CommandTag>>> {
        let context = statement.context;
        let policy = follower_policy(&self.replicas, context, statement.prepared)?;
        let own_id = self.env.instance_id();
        let target = match exclusive_target(context) {
            Some(target) => target,
            // The leader is the nearest replica of its own replica set.
            None if policy.preference == ReadPreference::Any && self.is_shard_leader() => {
                return None;
            }
            // A volatile statement is routed only once, by the random numbers that it then uses.
            None if statement.prepared.access.effects.is_volatile => return Some(Poll::Pending),
            None => match self.route(&statement) {
                Route::Several => return Some(Poll::Pending),
                Route::One(group)
                    if policy.kind != SnapshotKind::Copied
                        && self.followers.prefers_itself(&self.env, &self.replicas, group) =>
                {
                    new_target(policy, group, own_id)
                }
                Route::One(group) => *self
                    .followers
                    .follower_targets(&self.env, &self.replicas, &self.rpc, context, policy, group)
                    .first()?,
            },
        };
        let prepared = statement.prepared;
        if prepared.access.is_internal {
            return Some(Poll::Pending);
        }
        // A session's first notification must wait to be admitted.
        if target.follower != own_id
            || !is_snapshot_query(prepared)
            || prepared.access.effects.notifies
        {
            return Some(Poll::Pending);
        }
        target.begin_attempt(context.transaction.as_deref());
        let polled = self.try_run_on_follower(instance, statement, target.snapshot, rows);
        if let Poll::Ready(result) = &polled {
            target.record_result(statement, result);
        }
        Some(polled)
    }
}

/// Returns the target for a statement that takes a new snapshot on `follower`.
fn new_target(policy: FollowerPolicy, group: GroupId, follower: InstanceId) -> Target {
    let snapshot = match policy.kind {
        SnapshotKind::Exclusive => QuerySnapshot::NewTransaction,
        SnapshotKind::PerStatement | SnapshotKind::Copied => QuerySnapshot::Statement,
    };
    Target { group, follower, snapshot }
}

/// Returns the follower of `group` that has a copy of the global snapshot of `context`, if any.
fn copy_target(context: &SessionContext, group: GroupId) -> Option<Target> {
    let transaction = context.transaction.as_ref().filter(|own| own.has_global_snapshot())?;
    let copy = *transaction.followers.borrow().copies.get(&group)?;
    Some(Target::holding(group, copy))
}

/// The outcome of offering a statement to followers.
pub enum FollowerOutcome {
    /// The follower `target` has executed the statement.
    Done { target: Target, result: SqlResult<CommandTag> },
    /// The statement needs the rows of several replica sets.
    Distributed,
    /// No follower has served the statement. `has_waited` is set the first time that some were
    /// tried, because that time must not count toward the wait for a leader.
    Declined { has_waited: bool },
}

/// The router of one statement that may use followers. Its policy also applies to the statement's
/// distributed execution, until the router is dropped.
pub struct FollowerRouter<'a> {
    instance: &'a InstanceHandle,
    call: &'a Call<'a>,
    statement: Statement<'a>,
    policy: FollowerPolicy,
    /// Whether the statement has already been passed on to the leader.
    is_retry: bool,
}

impl<'a> FollowerRouter<'a> {
    /// Returns the router for `statement`, which `call` has requested, or `None` if it must run on
    /// leaders.
    pub fn new(
        instance: &'a InstanceHandle,
        call: &'a Call<'a>,
        statement: Statement<'a>,
    ) -> Option<FollowerRouter<'a>> {
        let policy = follower_policy(&instance.borrow().replicas, call.context, call.prepared)?;
        Some(FollowerRouter::with_policy(instance, call, statement, policy))
    }

    /// Like [`FollowerRouter::new`], with a given `policy`.
    pub(super) fn with_policy(
        instance: &'a InstanceHandle,
        call: &'a Call<'a>,
        statement: Statement<'a>,
        policy: FollowerPolicy,
    ) -> FollowerRouter<'a> {
        call.context.reads.policy.set(Some(policy));
        FollowerRouter { instance, call, statement, policy, is_retry: false }
    }

    /// Runs the statement on a follower of the replica set in `route`, and sends its result to
    /// `rows`. Does nothing for a distributed statement.
    pub async fn execute(&mut self, route: Route, rows: &mut dyn RowSink) -> FollowerOutcome {
        let context = self.call.context;
        if let Some(target) = exclusive_target(context) {
            let result = self.continue_exclusive(target, rows).await;
            return FollowerOutcome::Done { target, result };
        }
        let Route::One(group) = route else {
            context.reads.ticket.set(None);
            return FollowerOutcome::Declined { has_waited: false };
        };
        let targets = self.targets(group);
        let has_waited = !std::mem::replace(&mut self.is_retry, true) && !targets.is_empty();
        for target in targets {
            let result = self.run_on(target, rows).await;
            let is_conflict = |error: &SqlError| error.state == SqlState::SerializationFailure;
            if self.statement.side_effects.has_released_rows.get() {
                // No other replica can take over.
                let result =
                    result.unwrap_or_else(|| Err(crate::foundations::errors::not_restarted()));
                return FollowerOutcome::Done { target, result: self.finish(target, result) };
            }
            match result {
                None => {
                    let state = &mut *self.instance.borrow_mut();
                    state.followers.suspect(&mut state.env, target.follower);
                }
                Some(Err(error)) if error.is_for_coordinator() => {
                    rows.restart();
                    return FollowerOutcome::Distributed;
                }
                Some(Err(error)) if is_conflict(&error) => {
                    basalt_runtime::sometimes!("follower: passes a query on to the leader");
                    self.instance.borrow_mut().env.collector.metrics.follower_read_fallbacks += 1;
                    break;
                }
                Some(result) => {
                    return FollowerOutcome::Done { target, result: self.finish(target, result) };
                }
            }
            rows.restart();
        }
        rows.restart();
        context.reads.ticket.set(None);
        if let Some(transaction) = &context.transaction {
            transaction.followers.borrow_mut().copies.remove(&group);
        }
        FollowerOutcome::Declined { has_waited }
    }

    fn targets(&self, group: GroupId) -> Vec<Target> {
        let (state, policy) = (self.instance.borrow(), self.policy);
        let needs_no_leader =
            policy.staleness == Staleness::Unbounded && policy.kind != SnapshotKind::Copied;
        if !(self.is_retry && needs_no_leader) {
            return state.followers.follower_targets(
                &state.env,
                &state.replicas,
                &state.rpc,
                self.call.context,
                policy,
                group,
            );
        }
        // There may be no leader, in which case any replica is better than none.
        let replicas =
            nearest_replicas(&state.env, &state.replicas, &state.rpc, group, policy, |_| true)
                .into_iter();
        replicas.map(|follower| new_target(policy, group, follower)).collect()
    }

    /// Runs the statement on the follower that has the transaction's only snapshot.
    async fn continue_exclusive(
        &self,
        target: Target,
        rows: &mut dyn RowSink,
    ) -> SqlResult<CommandTag> {
        // An internal statement has no text to forward, and the leader lacks the snapshot.
        if self.call.prepared.access.is_internal {
            let feature = "calling a user-defined function in a query of a table on a follower";
            return Err(SqlError::unsupported(feature)
                .with_hint("Set read_preference to leader before the transaction's first query."));
        }
        if !is_snapshot_query(self.call.prepared) {
            let feature = "using sequences, advisory locks or signals in a query on a follower";
            return Err(SqlError::unsupported(feature)
                .with_hint("Use a separate statement that reads no table."));
        }
        let Some(result) = self.run_on(target, rows).await else {
            let state = &mut *self.instance.borrow_mut();
            state.followers.suspect(&mut state.env, target.follower);
            return Err(follower_lost());
        };
        match result {
            Err(error) if error.is_for_coordinator() => Err(rows_moved()),
            result => self.finish(target, result),
        }
    }

    fn finish(&self, target: Target, result: SqlResult<CommandTag>) -> SqlResult<CommandTag> {
        let context = self.call.context;
        context.reads.followers_used.borrow_mut().insert(target.follower);
        target.record_result(self.statement, &result);
        result
    }

    /// Runs the statement on `target`. Returns `None` if that follower is down or lags.
    async fn run_on(
        &self,
        target: Target,
        rows: &mut dyn RowSink,
    ) -> Option<SqlResult<CommandTag>> {
        let FollowerRouter { instance, call, statement, .. } = *self;
        target.begin_attempt(call.context.transaction.as_deref());
        let is_local = target.follower == instance.borrow().env.instance_id();
        if !is_local || call.prepared.access.effects.may_wait {
            // The session's next read must not see an older state than this statement did.
            call.context.reads.ticket.set(None);
        }
        if is_local {
            return on_follower::run(instance, statement, target.snapshot, call.interrupt, rows)
                .await;
        }
        self.forward(target, rows).await.transpose()
    }

    async fn forward(
        &self,
        target: Target,
        rows: &mut dyn RowSink,
    ) -> SqlResult<Option<CommandTag>> {
        let FollowerRouter { instance, call, statement, .. } = *self;
        let Target { group, follower, snapshot } = target;
        statement.side_effects.roll_back(instance, call.context).await?;
        let remote = RemoteCall { instance, call, effects: statement.side_effects, group };
        let mut request = remote.request(None, rows)?;
        Arc::make_mut(&mut request).follower = Some(snapshot);
        match remote.execute(request, Recipient::Follower(follower), rows).await? {
            Ok(output) => {
                for notice in output.notices {
                    statement.side_effects.current().warnings.push(notice.message);
                }
                Ok(Some(output.tag))
            }
            Err(Miss::Declined(Reason::NeedsCoordinator | Reason::NeedsSession)) => {
                Err(SqlError::needs_coordinator())
            }
            Err(_) => call.interrupt.check().map(|()| None),
        }
    }
}

impl Drop for FollowerRouter<'_> {
    fn drop(&mut self) {
        self.call.context.reads.policy.set(None);
    }
}

/// Returns the `40001` error for a transaction whose only snapshot is gone.
fn follower_lost() -> SqlError {
    transaction_lost().with_detail("The follower that had its snapshot is unavailable.")
}
