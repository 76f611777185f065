//! Execution of a query on a follower or a mirror of the only replica set that it reads.

use std::task::Poll;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, TransactionId, TransactionProgress};
use basalt_exec::{CommandTag, ExecOutcome, Memory, RowSink};
use basalt_plan::{Plan, Prepared, TableAccess};
use basalt_session::Interrupt;
use basalt_session::follower_reads::Staleness;
use basalt_shard::transactions::{Transactions, transaction_lost};

use super::attempt::{AttemptOutcome, StatementAttempt};
use super::point_query;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::persistence::cold::read::unless_disk_stalls;
use crate::statements::follower::message::QuerySnapshot;
use crate::statements::follower::state::{FollowerState, Freshness};
use crate::statements::query::local;
use crate::statements::query::statement::Statement;
use crate::transactions::txn::reads::follower_read_index::{
    catch_up, follower_deadline, wait_for_outcome,
};

/// Returns whether `prepared` is a query that needs nothing but a snapshot of the rows.
pub fn is_snapshot_query(prepared: &Prepared) -> bool {
    matches!(prepared.plan, Plan::Query(_) | Plan::Point(_))
        && prepared.access.relations.writes.is_empty()
        && needs_only_rows(&prepared.access)
}

/// Returns whether a statement with this `access` uses neither its connection, nor the locks and
/// sequences that exist only on the leader.
pub fn needs_only_rows(access: &TableAccess) -> bool {
    !(access.locks_any_rows() || access.effects.has_lasting_effects)
        && !access.effects.reads_connection
        && !(access.effects.uses_sequences || access.relations.reads_sequence)
}

/// Returns whether a query that has failed on a mirror with `error` might succeed on the leader.
pub fn is_for_leader(error: &SqlError) -> bool {
    error.retry_reason.is_some()
        || matches!(error.state, SqlState::SerializationFailure | SqlState::OutOfMemory)
}

/// Executes a query on this follower against `snapshot`, and sends its result to `sink`. Returns
/// `None` if this instance is not following, cannot catch up in time, or is too close to its
/// shutdown for a new transaction.
///
/// # Errors
/// Besides the query's own errors, a retryable `40001` if the leader is better placed to run it,
/// for example because prepared transactions keep blocking it.
pub async fn run(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    snapshot: QuerySnapshot,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> Option<SqlResult<CommandTag>> {
    if !is_snapshot_query(statement.prepared) {
        return Some(Err(SqlError::internal("the statement cannot run on a follower")));
    }
    let (freshness, deadline) = {
        let state = instance.borrow();
        (
            state.followers.query_freshness(&state.env, &state.replicas, statement, snapshot),
            follower_deadline(&state.env),
        )
    };
    if let Some(freshness) = freshness
        && !catch_up(instance, freshness, deadline, interrupt).await
    {
        return interrupt.check().err().map(Err);
    }
    loop {
        let attempt = Box::pin(run_once(instance, statement, snapshot, interrupt, sink));
        let may_retry = match unless_disk_stalls(instance, attempt).await? {
            AttemptOutcome::Finished((result, _)) => {
                let state = &mut *instance.borrow_mut();
                state.followers.record_query(&mut state.env, instance, statement, &result);
                return Some(result);
            }
            AttemptOutcome::InDoubt(id) => {
                wait_for_outcome(instance, id, deadline, interrupt).await
            }
            AttemptOutcome::Outdated => instance.borrow().env.now.mono < deadline,
            _ => return None,
        };
        if !may_retry {
            return Some(interrupt.check().and(Err(SqlError::statement_outdated())));
        }
        sink.restart();
    }
}

async fn run_once(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    snapshot: QuerySnapshot,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> AttemptOutcome {
    let failed = |error| AttemptOutcome::Finished((Err(error), None));
    if let Err(error) = statement.begin_attempt(instance, interrupt).await {
        return failed(error);
    }
    let begun = {
        let state = &mut *instance.borrow_mut();
        if !state.may_follow_for(snapshot) {
            return AttemptOutcome::LeadershipLost;
        }
        if let Some(id) = blocker_of(&state.replicas, snapshot) {
            return AttemptOutcome::InDoubt(id);
        }
        let pinned = state.begin_query(statement, snapshot);
        pinned.and_then(|pinned| StatementAttempt::begin_on_follower(state, statement, pinned))
    };
    match begun {
        Ok(attempt) => local::run_attempt(instance, attempt, interrupt, sink).await,
        Err(error) => failed(error),
    }
}

impl FollowerState {
    /// Returns the read index that a query needs before it reads `snapshot`, if any.
    fn query_freshness(
        &self,
        env: &Env,
        replicas: &Replicas,
        statement: Statement<'_>,
        snapshot: QuerySnapshot,
    ) -> Option<Freshness> {
        if matches!(snapshot, QuerySnapshot::Transaction { .. }) {
            return None;
        }
        let context = statement.context;
        self.freshness_for(env, replicas, &context.reads, context.settings.borrow().max_staleness())
    }

    /// Updates the metrics and renews the read index after a query has ended with `result`.
    pub fn record_query(
        &mut self,
        env: &mut Env,
        instance: &InstanceHandle,
        statement: Statement<'_>,
        result: &SqlResult<CommandTag>,
    ) {
        if result.is_err() {
            return;
        }
        basalt_runtime::sometimes!("follower: serves a query");
        let staleness = statement.context.settings.borrow().max_staleness();
        let metrics = &mut env.collector.metrics;
        metrics.follower_reads += 1;
        metrics.follower_stale_reads += u64::from(staleness != Staleness::Strict);
        self.renew_read_index(env, instance, staleness);
    }
}

/// Returns a prepared transaction that must end before `snapshot` can be taken. The snapshot of a
/// whole transaction waits for all of them, because its later reads are unknown.
fn blocker_of(replicas: &Replicas, snapshot: QuerySnapshot) -> Option<TransactionId> {
    let shard = replicas.shard.as_ref().filter(|_| snapshot == QuerySnapshot::NewTransaction)?;
    shard.ledger.prepared().map(|(id, _)| id).next()
}

/// Fails with SQLSTATE `40001` unless this follower holds the transaction that `progress`
/// identifies, as the attempt `opened_by` has opened it.
pub fn check_opened_by(
    transactions: &Transactions,
    progress: TransactionProgress,
    opened_by: u64,
) -> SqlResult<()> {
    match transactions.opened_on_follower_by(progress.id) {
        Some(attempt) if attempt == opened_by => Ok(()),
        _ => Err(transaction_lost()),
    }
}

impl State {
    /// Returns whether this instance serves a query against `snapshot` as a follower. A draining
    /// one only continues the transactions that it has.
    #[inline]
    fn may_follow_for(&self, snapshot: QuerySnapshot) -> bool {
        self.replicas.is_following(&self.env)
            && !(self.clients.is_draining() && snapshot == QuerySnapshot::NewTransaction)
    }

    /// Tries to execute a query on this follower within the current turn. Returns `Pending`,
    /// without side effects, if [`run`] must execute it. `instance` is the handle of this state.
    pub fn try_run_on_follower(
        &mut self,
        instance: &InstanceHandle,
        statement: Statement<'_>,
        snapshot: QuerySnapshot,
        sink: &mut dyn RowSink,
    ) -> Poll<SqlResult<CommandTag>> {
        let freshness =
            self.followers.query_freshness(&self.env, &self.replicas, statement, snapshot);
        if !self.may_follow_for(snapshot)
            || freshness.is_some_and(|wanted| !self.followers.read_indexes.has_reached(wanted))
            || blocker_of(&self.replicas, snapshot).is_some()
            || local::needs_fiber(statement)
        {
            return Poll::Pending;
        }
        let Ok(pinned) = self.begin_query(statement, snapshot) else { return Poll::Pending };
        let has_prepared =
            self.replicas.shard.as_ref().is_some_and(|shard| shard.ledger.has_prepared());
        let is_plain = statement.prepared.analyze.is_none();
        let result = match &statement.prepared.plan {
            Plan::Point(plan) if is_plain && (pinned.is_some() || !has_prepared) => {
                let at = pinned.unwrap_or(Timestamp::MAX);
                let Some((result, _)) = point_query::point(
                    &self.replicas,
                    &mut self.query,
                    plan,
                    statement.params,
                    at,
                    sink,
                ) else {
                    return Poll::Pending;
                };
                result
            }
            _ => match StatementAttempt::begin_on_follower(self, statement, pinned) {
                Ok(attempt) => std::task::ready!(local::try_attempt(self, attempt, sink)).0,
                Err(error) => Err(error),
            },
        };
        if result.as_ref().is_err_and(|error| error.retry_reason.is_some()) {
            return Poll::Pending;
        }
        self.followers.record_query(&mut self.env, instance, statement, &result);
        Poll::Ready(result)
    }

    /// Starts a query against `snapshot`. Returns the timestamp at which its transaction is pinned,
    /// or `None` if it reads the newest rows.
    ///
    /// # Errors
    /// `40001` if the plan is outdated or the transaction's snapshot is unusable.
    pub fn begin_query(
        &mut self,
        statement: Statement<'_>,
        snapshot: QuerySnapshot,
    ) -> SqlResult<Option<Timestamp>> {
        if self.replicas.is_catalog_behind() {
            // The rows may be newer than the definitions.
            return Err(SqlError::statement_outdated());
        }
        // A routine or a plugin can outlive the lease with which its session has started it.
        if !self.catalog_lease.is_valid(self.env.now.mono)
            && !statement.context.routines.is_admin_socket.get()
        {
            return Err(SqlError::statement_outdated());
        }
        self.check_plan(statement)?;
        if snapshot == QuerySnapshot::Statement {
            return Ok(None);
        }
        let transaction = statement.context.transaction.as_ref().ok_or_else(transaction_lost)?;
        let progress = transaction.progress(self.replicas.own_group());
        match snapshot {
            QuerySnapshot::Transaction { opened_by } => {
                check_opened_by(&self.transactions, progress, opened_by)?
            }
            _ if !self.replicas.owns_all_buckets() => return Err(SqlError::bucket_not_owned()),
            _ => {
                self.open_on_follower(progress)?;
                self.transactions.pin_on_follower(progress.id);
            }
        }
        self.begin_statement(progress, statement.prepared.access.tables()).map(Some)
    }

    /// Checks that a plan still stands, because the catalog may have changed while this follower
    /// caught up. The store checks table definitions itself, but not views or privileges.
    fn check_plan(&mut self, statement: Statement<'_>) -> SqlResult<()> {
        let Statement { prepared, context, .. } = statement;
        // A transaction can have a draft only because of `LOCK TABLE`, and then has its own
        // catalog.
        if prepared.catalog_version == self.replicas.ring_for(context)?.catalog.version {
            return Ok(());
        }
        // A costly statement is planned again by its session, in time slices.
        match self.prepare_in_turn(context, &prepared.text, &prepared.params) {
            Some(Ok(current))
                if current.access.relations.definitions
                    == prepared.access.relations.definitions =>
            {
                Ok(())
            }
            _ => Err(SqlError::table_changed()),
        }
    }

    /// Ends an `attempt` on the mirror whose execution has this `result`.
    pub fn finish_on_mirror(
        &mut self,
        attempt: &StatementAttempt<'_>,
        result: SqlResult<ExecOutcome>,
    ) -> AttemptOutcome {
        let may_write = !attempt.statement.prepared.access.relations.writes.is_empty();
        let tag = match result {
            // The error of an insert is final only after a wait for row locks.
            Err(_) if may_write => return AttemptOutcome::Outdated,
            Ok(outcome) if !outcome.writes.is_empty() => return AttemptOutcome::Outdated,
            // An internal query can ask for the locks that protect a constraint.
            Ok(outcome) if !outcome.locks.is_empty() => return AttemptOutcome::Outdated,
            Ok(outcome) => self.record_mirror_reads(attempt).map(|()| outcome.tag),
            Err(error) if is_for_leader(&error) => Err(error),
            // A failed statement still counts as a read, because its error may depend on rows.
            Err(error) => self.record_mirror_reads(attempt).and(Err(error)),
        };
        AttemptOutcome::Finished((tag, None))
    }

    /// Adds the reads that `attempt` has made on the mirror so far to its serializable transaction,
    /// if it has one.
    ///
    /// # Errors
    /// `40001` if the transaction no longer has the attempt's snapshot.
    pub fn record_mirror_reads(&mut self, attempt: &StatementAttempt<'_>) -> SqlResult<()> {
        let Some(transaction) = attempt.statement.serializable_transaction() else { return Ok(()) };
        let open = self.followers.mirror.transactions.get_mut(&transaction.id());
        let (open, mirror) =
            open.zip(attempt.replica(&self.replicas)).ok_or_else(transaction_lost)?;
        let tables = attempt.statement.prepared.access.tables();
        let stored = tables.filter(|table| mirror.store.table(*table).is_some());
        open.record(attempt.read_ts, stored, attempt.reads.take())?;
        transaction.record_mirror_read(mirror.group.id());
        Ok(())
    }

    /// Opens the transaction that `progress` identifies on this follower.
    ///
    /// # Errors
    /// `40001` if this instance is not following, or a later attempt has arrived.
    pub fn open_on_follower(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        let memory =
            Memory::new(self.env.config.limits.statement_memory, &self.memory.budgets.instance);
        let now = self.env.now.mono;
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.open_on_follower(shard, progress, now, memory)
    }
}
