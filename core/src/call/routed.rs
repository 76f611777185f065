//! An autocommit statement that runs, with all its user code, at the leader of its rows.
//!
//! All the statements of its routines and triggers are local there, so it takes one round trip and
//! one log entry. The leader is known in two cases:
//!
//! - A procedure's `basalt.route_by` names the row that it works on.
//! - Earlier executions have shown that the database's home, or the hash of an argument,
//!   [predicts](crate::query::state::delegation) the replica set.
//!
//! The statement is a [forwarded write](crate::txn::commit::forwarded_write): its result is logged
//! with its rows, and so survives a lost response. That works only for a commit on one replica set.
//! If it turns out to need another one, or to change its session, the leader rolls it back and the
//! client's instance runs it instead. The route therefore never affects the result.
//!
//! A statement [of a transaction block](super::in_block) is routed by the same predictions.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_exec::{SqlRunner, key_encoding};
use basalt_plan::{CallPlan, Plan, Prepared};
use basalt_plugin_runtime as plugin;
use basalt_routine::payload::{decode, encode};
use basalt_routine::{RoutineContext, is_fatal, must_be_serializable};
use basalt_session::{Call, Interrupt, Notice, Transaction};
use basalt_shard::txn::receipts::{Receipt, WriteId};
use basalt_types::bucket::bucket_of;
use basalt_types::{Datum, SqlType};
use bytes::Bytes;

use super::in_block;
use super::routed_statement::{
    RoutedResult, accept, accept_error, check_runnable, delegation_key, describe, encode_response,
    loses_severity, needs_session, run,
};
use crate::engine::InstanceEngine;
use crate::errors::{no_leader, outcome_unknown};
use crate::message::ResponseKind;
use crate::query::distributed::deferred_fk;
use crate::query::forward::guest_session::ResolvedStatement;
use crate::query::state::delegation::{ARGUMENTS_MAX, Predictor};
use crate::state::{InstanceHandle, State};
use crate::transport::pending_requests::RpcOutcome;
use crate::txn::commit::definitions::validate_definitions;
use crate::txn::commit::{self, forwarded_write, outcomes};
use crate::wait::{self, unless_interrupted};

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
    if !state.query.delegation.is_undecided(key, state.env.now.mono) {
        return;
    }
    let transaction = routine_context.context.transaction.as_deref();
    let used = transaction
        .filter(|_| rows <= RESULT_ROWS_MAX && !needs_session(routine_context))
        .and_then(|own| sole_replica_set(own, state.replicas.own_group()))
        .filter(|used| {
            call.context.transaction.as_deref().is_none_or(|block| {
                block.progress(*used).last_statement > statements_before
                    && in_block::is_possible(state, call, block, *used)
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
        _ => {
            let predictor = state.query.delegation.predictor(delegation_key(call)?)?;
            predict(state, call, arguments, predictor).filter(|owner| is_remote(state, *owner))
        }
    }?;
    // Only the session converts rows to the client's encoding, and a failure to do so must prevent
    // the commit. The leader also cannot see the session's cursors, or avoid their names.
    let Call { prepared, context, .. } = call;
    let converts_rows = prepared.procedural.is_some()
        && prepared.columns.is_some()
        && context.settings.borrow().client_encoding().converts();
    let is_possible = !converts_rows
        && context.routines.cursors.borrow().rows().next().is_none()
        && block.is_none_or(|block| in_block::is_possible(state, call, block, destination));
    is_possible.then_some(destination)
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

/// Runs a statement at its [`destination`]. Returns `None` if nothing has happened and
/// this instance must run it.
///
/// # Errors
/// The statement's error, `57P03` if there is no leader, or `08007` if the outcome is unknown.
pub async fn send(
    instance: &InstanceHandle,
    call: &Call<'_>,
    arguments: &[Datum],
) -> SqlResult<Option<RoutedResult>> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    loop {
        call.interrupt.check()?;
        let Some(group) = destination(&instance.borrow(), call, arguments) else {
            return Ok(None);
        };
        if let Some(block) = &call.context.transaction {
            return in_block::send(instance, call, block, group, arguments).await;
        }
        if instance.borrow().env.now.mono >= deadline {
            return Err(no_leader(group));
        }
        let Some(request) = describe(instance, group, call, encode(&arguments.to_vec())) else {
            return Ok(None);
        };
        match forwarded_write::call(instance, group, request, deadline, call.interrupt).await {
            Some(RpcOutcome::Response(ResponseKind::Payload(result))) => {
                let result: RoutedResult = decode(result).map_err(|_| outcome_unknown())?;
                call.context.routines.has_committed.set(result.has_written);
                return accept(instance, call, result);
            }
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => {
                return accept_error(instance, call, error);
            }
            Some(RpcOutcome::Response(ResponseKind::LogPosition { .. })) => {}
            None | Some(RpcOutcome::Unknown) => return Err(outcome_unknown()),
            Some(_) => {
                let pause = wait::pause_for_leader(instance, group, wait::RETRY_DELAY, deadline);
                unless_interrupted(call.interrupt, pause).await;
            }
        }
    }
}

/// Runs `statement` for another instance, as the write `id`. `arguments` are those of a `CALL`.
pub async fn serve(
    instance: &InstanceHandle,
    statement: ResolvedStatement,
    arguments: Bytes,
    id: WriteId,
    interrupt: &Interrupt,
) -> ResponseKind {
    let served = async {
        let arguments: Vec<Datum> = decode(arguments)?;
        let ResolvedStatement { context, prepared, params } = statement;
        check_runnable(instance, &prepared, &arguments)?;
        let values = if prepared.procedural.is_some() { &params } else { &arguments };
        let engine = InstanceEngine::new(instance.clone());
        RoutineContext::run(&engine, interrupt, Rc::unwrap_or_clone(context), |routine_context| {
            routine_context.share_statement_time();
            let mut retries = routine_context.retry_policy();
            loop {
                let error = match attempt(instance, routine_context, &prepared, values, id) {
                    Ok(response) => return Ok(response),
                    Err(error) => routine_context.abort(error),
                };
                let notices = std::mem::take(&mut routine_context.notices);
                if notices.iter().any(loses_severity) && !is_fatal(&error) {
                    return Err(SqlError::bucket_not_owned());
                }
                routine_context.context.routines.cursors.borrow_mut().clear();
                let is_deposed = instance.borrow().replicas.leading_term().ok() != Some(id.term);
                if is_deposed && error.state != SqlState::TransactionResolutionUnknown {
                    return Ok(ResponseKind::NotLeader(None));
                }
                if let Err(error) = routine_context.retry(error.clone(), &mut retries) {
                    return Ok(failure(routine_context, error, notices));
                }
                if error.is_table_changed()
                    && prepared.procedural.is_some()
                    && !routine_context.is_current(&prepared)
                {
                    return Err(error);
                }
            }
        })
        .await
    };
    served.await.unwrap_or_else(ResponseKind::Failed)
}

/// Returns the response for the final `error` of a routed statement. Its calls of `nextval` remain
/// in effect, and an error that it has raised itself must not be mistaken for one of the protocol.
fn failure(
    routine_context: &RoutineContext<'_>,
    error: SqlError,
    notices: Vec<Notice>,
) -> ResponseKind {
    let is_in_doubt =
        error.state == SqlState::TransactionResolutionUnknown && !error.fields.is_raised;
    if is_in_doubt || error.retry_reason.is_some() {
        return ResponseKind::Failed(error);
    }
    let (sequences, error) = (routine_context.context.sequences.borrow().clone(), Some(error));
    let notices = notices.into_iter().map(|notice| notice.message).collect();
    encode_response(&RoutedResult { notices, sequences, error, ..RoutedResult::default() })
        .map_or_else(ResponseKind::Failed, ResponseKind::Payload)
}

/// Runs a routed statement once, and commits it with its receipt. `values` are the arguments of a
/// `CALL`, and the parameters of any other statement.
fn attempt(
    instance: &InstanceHandle,
    routine_context: &mut RoutineContext<'_>,
    prepared: &Arc<Prepared>,
    values: &[Datum],
    id: WriteId,
) -> SqlResult<ResponseKind> {
    let settings = routine_context.context.settings.clone();
    let (version, overrides) = (settings.borrow().version(), settings.borrow().overrides());
    routine_context.begin(!must_be_serializable(prepared) && settings.borrow().is_read_committed());
    if matches!(prepared.plan, Plan::Call(_)) {
        routine_context.frames.current.owns_transaction = true;
    }
    let output = run(instance, routine_context, prepared, values);
    let output = output.and_then(|output| routine_context.fire_deferred(true).map(|()| output));
    if settings.borrow().has_reset()
        || settings.borrow().version() != version
            && !settings.borrow().overrides().lasts_like(&overrides)
    {
        return Err(SqlError::bucket_not_owned());
    }
    settings.borrow_mut().rollback_to_savepoint(overrides);
    if settings.borrow().version() != version {
        routine_context.apply_settings();
    }
    let output = output?;
    if needs_session(routine_context) {
        return Err(SqlError::bucket_not_owned());
    }
    let transaction = routine_context.transaction()?;
    if transaction.has_deferred_checks() {
        routine_context.settle()?;
        let checked = routine_context.block_on(deferred_fk::check(
            instance,
            &transaction,
            routine_context.interrupt,
        ));
        if !routine_context.is_on_own_replicaset(&transaction) {
            return Err(SqlError::bucket_not_owned());
        }
        checked?;
    }
    let has_written = transaction.has_written();
    let result = RoutedResult::new(routine_context, Ok(output));
    let result = encode_response(&RoutedResult { has_written, ..result })?;
    if !has_written {
        return routine_context.commit_durably().map(|()| ResponseKind::Payload(result));
    }
    let logged = match result.len() <= forwarded_write::LOGGED_BYTES_MAX {
        true => ResponseKind::Payload(result.clone()),
        false => ResponseKind::Failed(
            outcome_unknown().with_detail("The statement committed, but its result was lost."),
        ),
    };
    let group = instance.borrow().replicas.own_group();
    let receipt = Some(Receipt { id, response: logged.encode() });
    let catalog = validate_definitions(&instance.borrow().replicas, &transaction)?;
    let request = commit::CommitRequest { progress: transaction.progress(group), catalog, receipt };
    match routine_context.block_on(commit::handle_commit(
        instance,
        group,
        request,
        routine_context.interrupt,
    )) {
        ResponseKind::Done => {
            commit::forget(instance, &transaction);
            Ok(ResponseKind::Payload(result))
        }
        ResponseKind::NeedsPrepare => {
            // The commit needs two phases, whose result is not logged, so the sender must run it.
            outcomes::abort(instance, &transaction);
            Err(SqlError::bucket_not_owned())
        }
        ResponseKind::Failed(error) => Err(error),
        _ => Err(basalt_shard::transactions::transaction_lost()),
    }
}
