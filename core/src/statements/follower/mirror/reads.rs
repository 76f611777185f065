//! The queries that run on this instance's mirror, and the handover of their transactions.
//!
//! | statement | snapshot |
//! |---|---|
//! | a query outside a transaction, or at READ COMMITTED before the first write | its own |
//! | a query of a serializable transaction that has used no leader | [the transaction's](MirrorTransaction) |
//!
//! The statements of a routine are routed one by one, by the same rules, and an insert that
//! [finds all its rows](super::inserts) counts as a query. Any other statement that uses rows goes
//! to the leader, as does a query that the mirror does not serve. A serializable transaction that
//! has read the mirror is [handed over](hand_over) first.

use std::task::Poll;
use std::time::Duration;

use basalt_base::{DatabaseId, SqlResult, TableId, Timestamp, UserId, format};
use basalt_exec::{CommandTag, RowSink};
use basalt_parser::ForwardMode;
use basalt_plan::{Plan, Prepared};
use basalt_runtime::Mono;
use basalt_session::follower_reads::ReadPreference;
use basalt_session::{Call, Interrupt, SessionContext, Transaction};
use basalt_shard::reader::StoreReader;
use basalt_shard::transactions::mirror::MirrorTransaction;
use basalt_shard::transactions::transaction_lost;

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::not_restarted;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client::{call_leader, outcome_to_error};
use crate::services::wait::{boxed, unless_interrupted};
use crate::statements::follower::message::{MirrorRequest, QuerySnapshot};
use crate::statements::follower::state::mirror::RemoteLoad;
use crate::statements::query::local;
use crate::statements::query::local::attempt::{AttemptOutcome, StatementAttempt};
use crate::statements::query::local::on_follower::{is_for_leader, is_snapshot_query};
use crate::statements::query::route::{Route, home_owner_for, known_route};
use crate::statements::query::statement::{Statement, is_read_only};
use crate::transactions::txn::commit::definitions::may_postdate_snapshot;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;

/// The time for which the mirror takes new holds after a transaction has needed one.
const HOLD_DEMAND: Duration = Duration::from_secs(5);

/// The start of a statement that is for the mirror.
#[derive(Clone, Copy)]
pub struct Arrival {
    pub time: Mono,
    /// The number of the first request to the leader that follows the statement's arrival.
    ticket: u64,
}

/// Returns whether `prepared` is expected to need nothing but a snapshot of stored tables, and can
/// be repeated on the leader.
fn is_plain_read(state: &State, prepared: &Prepared) -> bool {
    let (access, effects) = (&prepared.access, &prepared.access.effects);
    (is_snapshot_query(prepared) || state.expects_no_insert(prepared))
        && prepared.procedural.is_none()
        && !(effects.may_wait || effects.notifies)
        && !(effects.exports_snapshot || effects.fixes_snapshot)
        && access.tables().min().is_some_and(|lowest| lowest >= TableId::FIRST_USER)
}

/// Returns whether the session `context` lets a mirror serve its next statement.
fn may_use_mirror(context: &SessionContext) -> bool {
    let settings = context.settings.borrow();
    // A shard-aware driver must learn where the leader is.
    let routing = settings.routing();
    !context.is_remote
        && settings.read_preference() == ReadPreference::Leader
        && routing.forward == ForwardMode::On
        && !routing.sends_notices
        && context.transaction.as_ref().is_none_or(|own| own.may_read_mirror())
}

/// Returns the transaction of `context` if it has read the mirror, and no leader has adopted it.
#[inline(always)]
pub fn unadopted(context: &SessionContext) -> Option<&Transaction> {
    context.transaction.as_deref().filter(|own| own.mirror().is_some())
}

/// Returns the transaction of `call` if it must be handed over before the statement is even routed.
#[inline(always)]
pub fn leaving<'a>(state: &State, call: &Call<'a>) -> Option<&'a Transaction> {
    let Call { prepared, context, .. } = *call;
    unadopted(context).filter(|_| {
        let effects = &prepared.access.effects;
        let is_query = matches!(prepared.plan, Plan::Query(_) | Plan::Point(_) | Plan::Call(_))
            && is_read_only(prepared);
        !(is_query || state.expects_no_insert(prepared))
            || effects.exports_snapshot
            || effects.fixes_snapshot
            || may_postdate_snapshot(prepared, context)
    })
}

impl State {
    /// Returns whether the mirror is serving, and has the home of the session `context`.
    pub fn has_mirror_for(&self, context: &SessionContext) -> bool {
        self.replicas.following_mirror().is_some_and(|mirror| {
            self.followers.mirror.is_serving
                && self.replicas.home_owner(context.database) == Some(mirror.group.id())
                && may_use_mirror(context)
                // The instance's own work uses its transactions in further ways.
                && self.clients.session(context.values.backend_pid.cast_unsigned()).is_some()
        })
    }

    /// Returns whether `statement` should be tried on the mirror.
    #[inline(always)]
    pub fn is_for_mirror(&self, statement: Statement<'_>) -> bool {
        self.followers.mirror.is_serving && self.mirror_has_rows_of(statement)
    }

    fn mirror_has_rows_of(&self, statement: Statement<'_>) -> bool {
        let Statement { prepared, context, .. } = statement;
        let Some(mirror) = self.replicas.following_mirror() else { return false };
        let (group, replicas) = (mirror.group.id(), &self.replicas);
        let is_at_home = || {
            // The writes of a global table do not go through its replica set alone.
            replicas.sole_owner(context.database) == Some(group) && is_read_only(prepared)
                || home_owner_for(replicas, &statement) == Some(group)
        };
        // The mirror has neither the cold tables nor the relations without storage.
        let is_cold = |table: TableId| {
            let table = replicas.ring.as_ref().and_then(|ring| ring.state.catalog.by_id(table));
            table.is_some_and(|table| table.is_cold())
        };
        let is_missing = |table: TableId| mirror.store.table(table).is_none() && is_cold(table);
        is_plain_read(self, prepared)
            && prepared.access.forward.is_none()
            && prepared.access.read_preference.is_none()
            && self.has_mirror_for(context)
            && is_at_home()
            && known_route(replicas, &statement).is_none_or(|route| route == Route::One(group))
            && !prepared.access.tables().any(is_missing)
    }

    /// Returns the arrival of the statement that the session `context` is starting. It shares the
    /// ticket of the session's earlier reads, unless more input or other work has come since.
    pub fn arrive_at_mirror(&self, context: &SessionContext) -> Arrival {
        let next = || self.followers.read_indexes.next_ticket();
        let ticket = context.reads.ticket.get().unwrap_or_else(next);
        context.reads.ticket.set(Some(ticket));
        Arrival { time: self.env.now.mono, ticket }
    }

    /// Returns whether the mirror has every entry that was committed before `arrival`.
    fn is_confirmed(&self, arrival: Arrival) -> bool {
        self.followers.mirror.confirmed >= arrival.ticket
            || basalt_runtime::canary!(ServeStaleMirror)
    }

    /// Returns the timestamp at which `statement` reads the mirror, or `None` if it cannot do so
    /// now.
    fn mirror_snapshot(&mut self, statement: Statement<'_>, arrival: Arrival) -> Option<Timestamp> {
        if !self.followers.mirror.is_serving || !self.is_confirmed(arrival) {
            return None;
        }
        self.begin_query(statement, QuerySnapshot::Statement).ok()?;
        // A prepared transaction may have committed elsewhere, and only the leader finds out.
        self.replicas.following_mirror().filter(|mirror| !mirror.ledger.has_prepared())?;
        let (readers, mirror) =
            (&mut self.followers.mirror, &mut self.replicas.mirror.as_mut()?.replica);
        if let Some(transaction) = &statement.context.transaction {
            transaction.next_attempt();
        }
        let Some(transaction) = statement.serializable_transaction() else {
            return Some(mirror.newest_timestamp());
        };
        readers.wants_holds_until = self.env.now.mono + HOLD_DEMAND;
        let hold = readers.usable_hold(mirror)?;
        if transaction.mirror().is_none() {
            readers.transactions.insert(transaction.id(), MirrorTransaction::open(mirror, hold));
        }
        let open = readers.transactions.get_mut(&transaction.id())?;
        if !transaction.keeps_first_snapshot() {
            open.refresh(mirror, hold);
        }
        open.snapshot(mirror)
    }

    /// Tries to run `statement`, which [is for the mirror](State::is_for_mirror), within the
    /// current turn. Returns `None`, without side effects, if it must wait or go to the leader.
    pub fn try_mirror_read(
        &mut self,
        statement: Statement<'_>,
        arrival: Arrival,
        rows: &mut dyn RowSink,
    ) -> Option<SqlResult<CommandTag>> {
        if local::needs_fiber(statement) {
            return None;
        }
        let at = self.mirror_snapshot(statement, arrival)?;
        let writes = &statement.prepared.access.relations.writes;
        if !writes.is_empty() && !self.has_all_writes(writes, at) {
            return None;
        }
        let result = match &statement.prepared.plan {
            Plan::Point(plan)
                if statement.serializable_transaction().is_none()
                    && statement.prepared.analyze.is_none() =>
            {
                let (ring, mirror) =
                    (self.replicas.ring.as_ref()?, self.replicas.following_mirror());
                let reader = StoreReader::new(mirror, &ring.state, UserId(0), &[], at);
                let key = &mut self.query.resources.key;
                reader.point(plan, statement.params, key, rows).map(CommandTag::Select)
            }
            _ => {
                let attempt = StatementAttempt::begin_on_mirror(self, statement, at).ok()?;
                match local::try_attempt(self, attempt, rows) {
                    Poll::Ready((result, _)) => result,
                    Poll::Pending => {
                        rows.restart();
                        return None;
                    }
                }
            }
        };
        if result.as_ref().is_err_and(is_for_leader) {
            rows.restart();
            return None;
        }
        self.record_mirror_result(statement, arrival.time, &result);
        Some(result)
    }

    /// Records that the mirror has produced the `result` of `statement`, which `began` then.
    fn record_mirror_result(
        &mut self,
        statement: Statement<'_>,
        began: Mono,
        result: &SqlResult<CommandTag>,
    ) {
        basalt_runtime::sometimes!("mirror: serves a query");
        let context = statement.context;
        if let Some(transaction) = context.transaction.as_ref().filter(|_| result.is_ok()) {
            transaction.next_statement();
        }
        self.env.collector.metrics.mirror_reads += 1;
        self.record_remote_load(context.database, true, began);
    }

    /// Counts `call`, which `began` then and has run on another instance, toward the demand for a
    /// mirror.
    #[inline]
    pub fn record_forwarded(&mut self, call: &Call<'_>, began: Mono) {
        let Call { prepared, context, .. } = *call;
        let has_only_read = |own: &Transaction| own.written().0 == 0 && !own.has_locked();
        let is_read = is_plain_read(self, prepared)
            && context.transaction.as_deref().is_none_or(has_only_read)
            && context.settings.borrow().read_preference() == ReadPreference::Leader;
        self.record_remote_load(context.database, is_read, began);
    }

    /// Counts a statement in `database` that `began` then toward the demand for a mirror, which can
    /// serve it if it `is_read`.
    pub fn record_remote_load(&mut self, database: DatabaseId, is_read: bool, began: Mono) {
        let load = RemoteLoad::of_statement(is_read, self.env.now.mono.since(began));
        self.followers.demand.loads.entry(database).or_default().add(load);
    }
}

/// Waits until the mirror is recent enough for a statement with this `arrival`, has stopped
/// serving, or `interrupt` is raised.
pub async fn confirm(instance: &InstanceHandle, arrival: Arrival, interrupt: &Interrupt) {
    let confirmed = {
        let state = &mut *instance.borrow_mut();
        if !state.followers.mirror.is_serving || state.is_confirmed(arrival) {
            return;
        }
        let (confirmed, waiter) = state.env.spawner.completion();
        state.followers.mirror.waiters.push(waiter);
        state.followers.mirror.wake();
        confirmed
    };
    unless_interrupted(interrupt, confirmed).await;
}

/// Takes on the mirror the snapshot that `statement` needs although it may read no table. Returns
/// `false` if the leaders must take it.
pub async fn fix_snapshot(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    interrupt: &Interrupt,
) -> bool {
    let (context, effects) = (statement.context, &statement.prepared.access.effects);
    let Some(transaction) = statement.serializable_transaction() else { return false };
    // A later statement may read any table of the database.
    let mirrored_owner = |state: &State| {
        let group = state.replicas.following_mirror()?.group.id();
        let has_all = state.replicas.sole_owner(context.database) == Some(group);
        (has_all && state.has_mirror_for(context)).then_some(group)
    };
    if effects.exports_snapshot
        || effects.fixes_snapshot
        || transaction.past().is_some()
        || mirrored_owner(&instance.borrow()).is_none()
    {
        return false;
    }
    let arrival = instance.borrow().arrive_at_mirror(context);
    confirm(instance, arrival, interrupt).await;
    let state = &mut *instance.borrow_mut();
    let Some(group) = mirrored_owner(state) else { return false };
    if state.mirror_snapshot(statement, arrival).is_none() {
        return false;
    }
    basalt_runtime::sometimes!("mirror: fixes a snapshot before the first read");
    transaction.record_mirror_read(group);
    // Only the snapshot of a completed statement is kept.
    transaction.next_statement();
    true
}

/// Runs `statement` on the mirror if it can, and sends its result to `rows`. Otherwise returns
/// `None`, after handing over its transaction if the statement needs a leader.
///
/// # Errors
/// The errors of [`hand_over`] and of `interrupt`.
pub async fn execute(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<Option<SqlResult<CommandTag>>> {
    let context = statement.context;
    if instance.borrow().is_for_mirror(statement) {
        let arrival = instance.borrow().arrive_at_mirror(context);
        confirm(instance, arrival, interrupt).await;
        interrupt.check()?;
        let mut result = instance.borrow_mut().try_mirror_read(statement, arrival, rows);
        // An insert gets one time slice, so that it releases no rows before it is known to be a read.
        if result.is_none() && is_read_only(statement.prepared) {
            result = boxed(|| run_in_slices(instance, statement, arrival, interrupt, rows)).await?;
        }
        if result.is_some() {
            let own_id = instance.borrow().env.instance_id();
            context.reads.followers_used.borrow_mut().insert(own_id);
            return Ok(result);
        }
        basalt_runtime::sometimes!("mirror: passes a query on to the leader");
    }
    if let Some(transaction) = unadopted(context).filter(|_| !reads_ring_only(statement.prepared)) {
        boxed(|| hand_over(instance, transaction, interrupt)).await?;
    }
    Ok(None)
}

/// Runs a query of any length on the mirror. Returns `None` if the leader must run it instead.
async fn run_in_slices(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    arrival: Arrival,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<Option<SqlResult<CommandTag>>> {
    statement.begin_attempt(instance, interrupt).await?;
    let attempt = {
        let state = &mut *instance.borrow_mut();
        let Some(at) = state.mirror_snapshot(statement, arrival) else { return Ok(None) };
        let Ok(mut attempt) = StatementAttempt::begin_on_mirror(state, statement, at) else {
            return Ok(None);
        };
        // The pin also keeps the mirror itself from being freed.
        attempt.snapshot_pin = state.pin_snapshot(&attempt);
        attempt
    };
    let outcome = local::run_attempt(instance, attempt, interrupt, rows).await;
    let is_final = statement.side_effects.has_released_rows.get();
    let result = match outcome {
        AttemptOutcome::Finished((result, _))
            if is_final || !result.as_ref().is_err_and(is_for_leader) =>
        {
            result
        }
        _ if is_final => Err(not_restarted()),
        _ => {
            rows.restart();
            return Ok(None);
        }
    };
    instance.borrow_mut().record_mirror_result(statement, arrival.time, &result);
    Ok(Some(result))
}

/// Has the leader adopt the snapshot and the reads that `transaction` has on the mirror. Does
/// nothing if it has none.
///
/// # Errors
/// `40001` if the leader has changed or no longer has that snapshot, or the error of `interrupt`.
pub async fn hand_over(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let Some(group) = transaction.mirror() else { return Ok(()) };
    let (mirror, reads, deadline) = {
        let state = instance.borrow();
        let readers = &state.followers.mirror;
        let open = readers.transactions.get(&transaction.id());
        let (mirror, open) = readers.id.zip(open).ok_or_else(transaction_lost)?;
        (mirror, format::encode(&open.reads), state.env.leader_wait_deadline())
    };
    loop {
        let progress = transaction.begin_handover(group);
        let request =
            Box::new(MirrorRequest::Adopt { transaction: progress, reads: reads.clone() });
        // A lost message must leave time for another attempt.
        let until = deadline.min(instance.borrow().env.now.mono + KEEPALIVE_TIMEOUT);
        let call =
            call_leader(instance, group, RequestKind::Mirror { group, mirror, request }, until);
        let outcome = unless_interrupted(interrupt, call).await;
        interrupt.check()?;
        match outcome.ok_or_else(transaction_lost)? {
            RpcOutcome::Response(ResponseKind::Done) => break,
            RpcOutcome::Unknown if instance.borrow().env.now.mono < deadline => {}
            other => return Err(outcome_to_error(other)),
        }
    }
    basalt_runtime::sometimes!("mirror: hands a transaction over");
    transaction.finish_handover(group);
    let state = &mut *instance.borrow_mut();
    state.followers.mirror.transactions.remove(&transaction.id());
    state.env.collector.metrics.mirror_handovers += 1;
    Ok(())
}
