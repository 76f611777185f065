//! The decision to run a statement, with all its user code, at the leader of its rows.
//!
//! The statements of its routines and triggers are local there, so it takes one round trip and one
//! log entry. The leader is known in two cases:
//!
//! - A procedure's `basalt.route_by` names the row that it works on.
//! - Earlier executions have shown that the database's home, or the hash of an argument,
//!   [predicts](crate::statements::query::state::delegation) the replica set.
//!
//! An autocommit statement is a [forwarded
//! write](crate::transactions::txn::commit::forwarded_write), and commits at that leader. In a
//! transaction block, the leader continues the client's transaction for one statement, and reports
//! its progress:
//!
//! ```text
//!   session                                   leader
//!   statement, after statement 4 ───────────► runs its parts and triggers as statements 5 to 9
//!   continues after statement 9 ◄──────────── rows, progress, the definitions that it has used
//! ```
//! If the leader declines the statement, or the response to a block is lost, the session runs it
//! instead. The route therefore affects nothing but gaps in sequences.
//!
//! # Definitions
//!
//! A serializable transaction must know every
//! [definition](crate::transactions::txn::commit::definitions) that it has used. The leader reports
//! only their keys, and the session looks them up. Both instances find the same definitions,
//! because the leader runs the statement only while it has the catalog version with which the
//! transaction began.

use std::sync::Arc;

use basalt_base::{GroupId, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_exec::{RowSink, key_encoding};
use basalt_parser::ForwardMode;
use basalt_plan::definition_reads::DefinitionReads;
use basalt_plan::{CallPlan, Plan};
use basalt_plugin_runtime as plugin;
use basalt_routine::RoutineContext;
use basalt_routine::payload::encode;
use basalt_session::follower_reads::ReadPreference;
use basalt_session::{Call, Transaction, runner};
use basalt_types::bucket::bucket_of;
use basalt_types::function_def::FunctionBody;
use basalt_types::{Datum, SqlType};

use super::delegated::command_of;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::foundations::deadline::LeaderDeadline;
use crate::foundations::message::{BlockProgress, End, Reason, StatementOutput, UserCode, format4};
use crate::services::notify::admit_sender;
use crate::statements::engine::dispatch::{Attempts, Outcome, Placement, Step, next_step};
use crate::statements::engine::steps::{self, converts_rows};
use crate::statements::query::state::delegation::{ARGUMENTS_MAX, Predictor, StatementKey};
use crate::statements::query::statement::side_effects::SideEffects;
use crate::statements::remote::sender::{Attempt, Miss, Recipient, RemoteCall, Reply};
use crate::transactions::txn::commit::{self, definitions};

/// The maximum number of rows that a statement returns if it is worth delegating.
const RESULT_ROWS_MAX: u64 = 100;
/// The size of the longest string that can be a predictor, in bytes.
const KEY_BYTES_MAX: usize = 1 << 10;

/// Returns whether this instance leads the replica set that has all tables of the database.
fn is_local_database(state: &State, call: &Call<'_>) -> bool {
    state.replicas.sole_owner(call.context.database).is_some_and(|owner| !is_remote(state, owner))
}

/// Returns the replica set that `predictor` names for `call`, if any. `arguments` are those of a
/// `CALL`, and the parameters take their place in any other statement.
fn predict(
    state: &State,
    call: &Call<'_>,
    arguments: &[Datum],
    predictor: Predictor,
) -> Option<GroupId> {
    let Predictor::Argument { position, tier } = predictor else {
        return state.replicas.home_owner(call.context.database);
    };
    let values = if matches!(call.prepared.plan, Plan::Call(_)) { arguments } else { call.params };
    let value = values.get(position)?;
    // Equal values of different widths or string types have the same bucket.
    let ty = match value {
        Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) => SqlType::Int8,
        Datum::Uuid(_) => SqlType::Uuid,
        Datum::Text(text) if text.len() <= KEY_BYTES_MAX => SqlType::Text,
        _ => return None,
    };
    Some(state.replicas.bucket_map.owner(bucket_of(&[(ty, value)], tier).ok()?))
}

fn is_remote(state: &State, group: GroupId) -> bool {
    group != state.replicas.own_group() || !state.is_shard_leader()
}

/// Notes whether `call` is worth delegating. Its work has just succeeded on `routine_context`, in a
/// transaction that has yet to commit, and has returned `rows` rows. `arguments` are those of a
/// `CALL`, and `statements_before` is the result of [`completed_statements`] before the work.
pub(super) fn review(
    instance: &InstanceHandle,
    routine_context: &RoutineContext<'_>,
    call: &Call<'_>,
    arguments: &[Datum],
    rows: u64,
    statements_before: u64,
) {
    let state = &mut *instance.borrow_mut();
    if is_local_database(state, call) {
        return;
    }
    let Some(key) = delegation_key(call) else { return };
    if state.query.delegation.is_undecided(key, state.env.now.mono) {
        let is_eligible = rows <= RESULT_ROWS_MAX && !routine_context.frames.has_used_session;
        let transaction = routine_context.context.transaction.as_deref().filter(|_| is_eligible);
        score_predictors(state, call, key, arguments, transaction, statements_before);
    }
    let transaction = routine_context.context.transaction.as_deref();
    if transaction.is_some_and(|own| own.has_changed_database() || own.has_locked()) {
        state.query.delegation.record_write(key);
    }
    if call.context.channels.statement_actions.borrow().count() > 0 {
        state.query.delegation.record_notification(key);
    }
}

/// Scores the predictors of the statement `key` by its execution `call` in `transaction`, which is
/// `None` if no leader could have run it. The other arguments are those of [`review`].
fn score_predictors(
    state: &mut State,
    call: &Call<'_>,
    key: StatementKey,
    arguments: &[Datum],
    transaction: Option<&Transaction>,
    statements_before: u64,
) {
    let used = transaction
        .and_then(|own| sole_replica_set(own, state.replicas.own_group()))
        .filter(|used| {
            call.context.transaction.as_deref().is_none_or(|block| {
                block.progress(*used).last_statement > statements_before
                    && may_continue_block(state, call, block, *used)
            })
        });
    let Some(used) = used else { return state.query.delegation.record_execution(key, &[]) };
    if state.replicas.sole_owner(call.context.database) == Some(used) {
        return state.query.delegation.choose(key, Predictor::Home);
    }
    let map = &state.replicas.bucket_map;
    let tier = map.tiers().find(|tier| map.groups_in(*tier).contains(&used));
    let by_argument = tier.into_iter().flat_map(|tier| {
        (0..ARGUMENTS_MAX).map(move |position| Predictor::Argument { position, tier })
    });
    let right: Vec<Predictor> = std::iter::once(Predictor::Home)
        .chain(by_argument)
        .filter(|predictor| predict(state, call, arguments, *predictor) == Some(used))
        .collect();
    match right.last() {
        // No argument explains the replica set, so the statement probably uses only the home.
        Some(Predictor::Home) => state.query.delegation.choose(key, Predictor::Home),
        Some(predictor) if basalt_runtime::buggify!("routine: a predictor is chosen by chance") => {
            state.query.delegation.choose(key, *predictor);
        }
        _ => state.query.delegation.record_execution(key, &right),
    }
}

/// Returns the number of statements that the transaction block of `call` has completed, if any.
pub(super) fn completed_statements(call: &Call<'_>) -> u64 {
    call.context.transaction.as_ref().map_or(0, |block| block.completed_statements())
}

/// Returns the replica set on which `transaction` could have run alone, if there is one. `own` is
/// that of this instance.
fn sole_replica_set(transaction: &Transaction, own: GroupId) -> Option<GroupId> {
    let involved = transaction.involved();
    let used = *involved.iter().find(|group| **group != own).or(involved.first())?;
    // Another replica set has its own copy of the global tables that were read on this one.
    let may_move = |(group, wrote): (GroupId, bool)| group == used || group == own && !wrote;
    transaction.participants().into_iter().all(may_move).then_some(used)
}

/// Returns the replica set that the statement `call` should be sent to, or `None` if
/// this instance should run it. `arguments` are those of a `CALL`.
pub fn destination(state: &State, call: &Call<'_>, arguments: &[Datum]) -> Option<GroupId> {
    let block = call.context.transaction.as_deref();
    let destination = match &call.prepared.plan {
        Plan::Call(plan) if plan.route.is_some() && block.is_none() => {
            remote_owner(state, plan, arguments)
        }
        _ if is_local_database(state, call) => None,
        _ if state.has_mirror_for(call.context) && has_only_read(state, call) => None,
        _ => {
            let predictor = state.query.delegation.predictor(delegation_key(call)?)?;
            predict(state, call, arguments, predictor).filter(|owner| is_remote(state, *owner))
        }
    }?;
    // The leader cannot see the session's cursors, or avoid their names.
    let is_possible = !format4::applies(state.replicas.cluster_format())
        && !(call.prepared.procedural.is_some() && converts_rows(call))
        && call.context.routines.cursors.borrow().rows().next().is_none()
        && block.is_none_or(|block| may_continue_block(state, call, block, destination));
    is_possible.then_some(destination)
}

/// Returns whether no execution of `call` at its session has written or locked rows.
fn has_only_read(state: &State, call: &Call<'_>) -> bool {
    (call.prepared.access.relations.writes.is_empty() || state.expects_no_insert(call.prepared))
        && delegation_key(call).is_some_and(|key| !state.query.delegation.has_written(key))
}

/// Returns the owner of the row that a procedure's route names, or `None` if this instance leads
/// that replica set, or its tier does not run the procedure's plugin.
fn remote_owner(state: &State, plan: &CallPlan, arguments: &[Datum]) -> Option<GroupId> {
    let route = plan.route.as_ref()?;
    if route.arguments.iter().any(|at| arguments[*at].is_null()) {
        return None;
    }
    let columns = route.table.distribution_columns();
    let value = |column| {
        let position = columns.iter().position(|known| *known == column);
        &arguments[route.arguments[position.expect("the column is in the distribution key")]]
    };
    let bucket = key_encoding::bucket(&route.table, value);
    let owner = state.replicas.bucket_map.owner(bucket.ok()?);
    let ring = &state.replicas.ring.as_ref()?.state;
    (is_remote(state, owner) && plugin::procedure::may_run_in(ring, &plan.procedure, owner))
        .then_some(owner)
}

/// Returns the key under which the verdict on delegating `call` is kept, or `None` if a statement
/// of its kind or with its settings is never delegated.
fn delegation_key(call: &Call<'_>) -> Option<StatementKey> {
    let Call { prepared, context, .. } = call;
    let is_supported = match &prepared.plan {
        // All `DO` blocks have the same query ID.
        Plan::Call(plan) => plan.procedure.oid != 0 && plan.procedure.body != FunctionBody::Plugin,
        _ => command_of(prepared).is_some() && prepared.analyze.is_none(),
    };
    let settings = context.settings.borrow();
    // A plan without a query ID has been derived from that of its text.
    let is_allowed = is_supported
        && prepared.query_id != 0
        && !context.is_remote
        // A statement that runs as the owner of an object could become its session's user at the
        // leader, whose copy of the settings is not restricted.
        && !settings.has_fixed_user()
        // An open lazy query stays in its session until the next fetch.
        && context.routines.lazy_step.borrow().is_none()
        // The statements of a routine stay with its other state.
        && (context.transaction.is_none() || context.statement_time.is_none())
        && !runner::needs_session_instance(prepared)
        && prepared.access.forward.unwrap_or(settings.routing().forward) == ForwardMode::On
        && settings.read_preference() == ReadPreference::Leader;
    is_allowed.then(|| StatementKey {
        database: context.database,
        query_id: prepared.query_id,
        is_in_block: context.transaction.is_some(),
    })
}

/// Returns whether the leader of `group` can run `call` in its transaction `block`.
fn may_continue_block(state: &State, call: &Call<'_>, block: &Transaction, group: GroupId) -> bool {
    let settings = call.context.settings.borrow();
    let has_first_catalog = || {
        let current = state.replicas.committed_catalog(call.context.database);
        let first = first_catalog(block).zip(current.ok());
        first.is_some_and(|(first, current)| first.version == current.version)
    };
    // A `READ ONLY` or `REPEATABLE READ` transaction keeps its first snapshot, which only the
    // session can take.
    !settings.read_only()
        && !settings.is_repeatable_read()
        && block.is_delegable(group)
        && (block.is_read_committed() || has_first_catalog())
}

/// Returns the catalog with which `transaction` began, or `None` at READ COMMITTED.
fn first_catalog(transaction: &Transaction) -> Option<Arc<Catalog>> {
    let definitions = transaction.definitions.borrow();
    let tracked = definitions.as_ref().filter(|_| !transaction.is_read_committed());
    tracked.map(|known| known.snapshot.clone())
}

/// Runs a statement at its [`destination`], and sends its result to `rows`. `arguments` are those
/// of a `CALL`. Returns `None` if nothing has happened and this instance must run it.
///
/// # Errors
/// The statement's error, `57P03` if there is no leader, or `08007` if the outcome is unknown.
pub(super) async fn execute(
    instance: &InstanceHandle,
    call: &Call<'_>,
    arguments: &[Datum],
    rows: &mut dyn RowSink,
) -> SqlResult<Option<StatementOutput>> {
    let Call { context, interrupt, .. } = *call;
    let has_notified = |key| instance.borrow().query.delegation.has_notified(key);
    if !context.channels.may_notify()
        && delegation_key(call).is_some_and(has_notified)
        && admit_sender(instance, &context.channels, interrupt).await.is_err()
    {
        return interrupt.check().map(|()| None);
    }
    let now = || instance.borrow().env.now.mono;
    let timeout = instance.borrow().env.config.times.leader_wait_timeout;
    let mut attempts = Attempts {
        has_user_code: true,
        commits: context.transaction.is_none(),
        now: now(),
        deadline: LeaderDeadline::new(now(), timeout),
        ..Attempts::default()
    };
    let (effects, mut step) = (&SideEffects::default(), Step::Route);
    loop {
        let outcome = match step {
            Step::Route => {
                interrupt.check()?;
                let Some(group) = destination(&instance.borrow(), call, arguments) else {
                    return Ok(None);
                };
                Outcome::Routed(Placement::Remote(group))
            }
            Step::Forward(group) => {
                let remote = RemoteCall { instance, call, effects, group };
                let attempt = match &context.transaction {
                    Some(block) => attempt_in_block(remote, block, arguments, rows).await,
                    None => attempt_with_commit(remote, &attempts, arguments, rows).await,
                };
                match attempt.inspect_err(|_| effects.roll_back_failed(context))? {
                    Ok(output) => {
                        let state = &mut *instance.borrow_mut();
                        let is_read = has_only_read(state, call);
                        state.record_remote_load(context.database, is_read, attempts.now);
                        context.reads.ticket.set(None);
                        return Ok(Some(output));
                    }
                    Err(miss) => {
                        effects.restore_session(context);
                        Outcome::of(group, miss)
                    }
                }
            }
            Step::Wait(delay) => steps::wait(instance, interrupt, &attempts, delay).await,
            Step::Fail(failure) => return Err(failure.error()),
            Step::Local | Step::Point | Step::Follower | Step::Distribute => return Ok(None),
        };
        attempts.record(outcome, now());
        step = next_step(&attempts, outcome);
    }
}

/// Makes one attempt at an autocommit statement.
async fn attempt_with_commit(
    remote: RemoteCall<'_>,
    attempts: &Attempts,
    arguments: &[Datum],
    rows: &mut dyn RowSink,
) -> Attempt<StatementOutput> {
    let user_code = UserCode { arguments: encode(&arguments.to_vec()), ..UserCode::default() };
    let Ok(request) = remote.request(Some(Box::new(user_code)), rows) else {
        return Ok(Err(Miss::Declined(Reason::NeedsSession)));
    };
    let may_notify = request.session.may_notify;
    let recipient = Recipient::CommittingLeader(attempts.deadline.at());
    let attempt = match remote.send(request, recipient, rows).await {
        Ok(Ok(reply)) => {
            remote.call.context.routines.has_committed.set(reply.executed.has_committed);
            accept(remote, reply, rows).await
        }
        Ok(Err(miss)) => Ok(Err(miss)),
        Err(error) => Err(error),
    };
    let is_unknown = match &attempt {
        Ok(attempt) => matches!(attempt, Err(Miss::NoResponse)),
        Err(error) => error.state == SqlState::TransactionResolutionUnknown,
    };
    if may_notify && is_unknown {
        // The statement may have committed, but its session sends no notifications after an error.
        remote.instance.borrow_mut().lose_notifications();
    }
    attempt
}

/// Makes one attempt at a statement of the transaction `block`. Unless it succeeds, the transaction
/// is as it was before.
async fn attempt_in_block(
    remote: RemoteCall<'_>,
    block: &Transaction,
    arguments: &[Datum],
    rows: &mut dyn RowSink,
) -> Attempt<StatementOutput> {
    let RemoteCall { instance, call, group, .. } = remote;
    let (done, catalog) = (block.completed_statements(), first_catalog(block));
    let roll_back = || {
        block.roll_back_to(done);
        commit::rollback_to_savepoint(instance, block);
    };
    block.begin_reads();
    block.next_attempt();
    let user_code = UserCode {
        arguments: encode(&arguments.to_vec()),
        catalog: catalog.as_ref().map(|catalog| catalog.version),
        unlocked_sequences: block.unlocked_sequences.borrow().clone(),
    };
    let Ok(request) = remote.request(Some(Box::new(user_code)), rows) else {
        return Ok(Err(Miss::Declined(Reason::NeedsSession)));
    };
    block.record_request(group);
    let recipient = Recipient::Leader(instance.borrow().env.now.mono + KEEPALIVE_TIMEOUT);
    let reply = remote.send(request, recipient, rows).await.ok().and_then(Result::ok);
    let Some((progress, reply)) =
        reply.and_then(|mut reply| Some((reply.executed.block.take()?, reply)))
    else {
        basalt_runtime::sometimes!(
            "routine: a statement of a block gets no result from its leader"
        );
        block.abandon_delegation();
        roll_back();
        return call.interrupt.check().map(|()| Err(Miss::NoResponse));
    };
    let BlockProgress { transaction, definitions, is_large } = *progress;
    block.resume(group, transaction);
    if is_large {
        block.count_written(usize::MAX, usize::MAX);
    }
    match (&reply.executed.end, catalog) {
        // The leader has another catalog version. That does not count against the predictor, which
        // has named the right replica set.
        (End::Failed { error, .. }, _) if error.is_table_changed() => {
            return Ok(Err(Miss::Declined(Reason::OtherPlan)));
        }
        (End::Declined(_), _) | (_, None) => {}
        (_, Some(catalog)) => {
            let reads = DefinitionReads::new(definitions, &catalog);
            let read =
                definitions::read_definitions(&instance.borrow().replicas, call.context, &reads);
            read.inspect_err(|_| roll_back())?;
        }
    }
    let has_succeeded = matches!(reply.executed.end, End::Done);
    let attempt = accept(remote, reply, rows).await;
    if has_succeeded && !matches!(attempt, Ok(Ok(_))) {
        roll_back();
    }
    attempt
}

/// [Accepts](RemoteCall::accept) `reply`, and scores the predictor that has named its sender.
async fn accept(
    remote: RemoteCall<'_>,
    reply: Reply,
    rows: &mut dyn RowSink,
) -> Attempt<StatementOutput> {
    if let Some(key) = delegation_key(remote.call) {
        let state = &mut *remote.instance.borrow_mut();
        match &reply.executed.end {
            End::Declined(_) => {
                basalt_runtime::sometimes!("routine: a routed call returns to its sender");
                state.query.delegation.record_return(key, state.env.now.mono);
            }
            End::Failed { error, .. } if error.retry_reason.is_some() => {}
            _ => state.query.delegation.record_success(key),
        }
    }
    remote.accept(reply, rows).await
}
