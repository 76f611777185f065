//! A statement of a transaction block that runs, with all its user code, at the leader of its rows.
//!
//! The leader continues the client's transaction for one statement, and reports its progress:
//!
//! ```text
//!   session                                   leader
//!   statement, after statement 4 ───────────► runs its parts and triggers as statements 5 to 9
//!   continues after statement 9 ◄──────────── rows, progress, the definitions that it has used
//! ```
//!
//! Nothing commits here, so the statement needs no receipt. Whenever the leader cannot complete it,
//! or its response is lost, the transaction returns to the statement's start and the session runs
//! the statement itself. As for an [autocommit statement](super::routed), the route therefore
//! affects nothing but gaps in sequences.
//!
//! # Definitions
//!
//! A serializable transaction must know every [definition](crate::txn::commit::definitions) that it
//! has used. The leader reports only their keys, and the session looks them up. Both instances find
//! the same definitions, because the leader runs the statement only while it has the catalog
//! version with which the transaction began.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{CatalogVersion, GroupId, SqlError, SqlResult, TableId, wire_struct};
use basalt_catalog::catalog::Catalog;
use basalt_plan::Prepared;
use basalt_plan::definition_reads::{DefinitionKey, DefinitionReads};
use basalt_routine::RoutineContext;
use basalt_routine::payload::{decode, encode};
use basalt_session::{Call, DelegatedProgress, Interrupt, InterruptReason, Transaction};
use basalt_types::Datum;
use bytes::Bytes;

use super::routed_statement::{self, Output, RoutedResult};
use super::work::run_as_statement;
use crate::engine::InstanceEngine;
use crate::message::ResponseKind;
use crate::query::forward::guest_session::ResolvedStatement;
use crate::rpc::client::call_leader_interruptible;
use crate::state::{InstanceHandle, State};
use crate::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::transport::pending_requests::RpcOutcome;
use crate::txn::commit::{self, definitions};
use crate::txn::history::needs_several_entries;

/// The first format in which a leader accepts such a statement.
const SINCE: FormatVersion = FormatVersion(4);

/// The parts of the request besides the statement.
pub struct BlockRequest {
    /// The arguments of a `CALL`.
    arguments: Vec<Datum>,
    /// The catalog version that the leader must have, or `None` at READ COMMITTED.
    catalog: Option<CatalogVersion>,
    /// The session's [`Transaction::unlocked_sequences`].
    unlocked_sequences: BTreeMap<TableId, CatalogVersion>,
}

wire_struct!(BlockRequest { arguments, catalog, unlocked_sequences });

/// The response of a leader that has started the statement.
pub struct BlockResponse {
    result: RoutedResult,
    progress: DelegatedProgress,
    /// The keys of the definitions that the statement has used, if it is serializable.
    definitions: Vec<DefinitionKey>,
    /// Whether the transaction's writes need several log entries.
    is_large: bool,
}

wire_struct!(BlockResponse { result, progress, definitions, is_large });

/// Returns whether the leader of `group` can run `call` in its `transaction`.
pub(super) fn is_possible(
    state: &State,
    call: &Call<'_>,
    transaction: &Transaction,
    group: GroupId,
) -> bool {
    let settings = call.context.settings.borrow();
    let has_first_catalog = || {
        let current = state.replicas.committed_catalog(call.context.database);
        let first = first_catalog(transaction).zip(current.ok());
        first.is_some_and(|(first, current)| first.version == current.version)
    };
    // A `READ ONLY` or `REPEATABLE READ` transaction keeps its first snapshot, which only the
    // session can take.
    state.replicas.cluster_format() >= SINCE
        && !settings.read_only()
        && !settings.is_repeatable_read()
        && transaction.is_delegable(group)
        && (transaction.is_read_committed() || has_first_catalog())
}

/// Returns the catalog with which `transaction` began, or `None` at READ COMMITTED.
fn first_catalog(transaction: &Transaction) -> Option<Arc<Catalog>> {
    let definitions = transaction.definitions.borrow();
    let tracked = definitions.as_ref().filter(|_| !transaction.is_read_committed());
    tracked.map(|known| known.snapshot.clone())
}

/// Runs `call` in its `transaction` at the leader of `group`, for which [`is_possible`] holds.
/// Returns `None` if nothing has happened and this instance must run it.
///
/// # Errors
/// The statement's error, after which the transaction is as it was before the statement.
pub(super) async fn send(
    instance: &InstanceHandle,
    call: &Call<'_>,
    transaction: &Transaction,
    group: GroupId,
    arguments: &[Datum],
) -> SqlResult<Option<RoutedResult>> {
    let (done, catalog) = (transaction.completed_statements(), first_catalog(transaction));
    transaction.begin_reads();
    transaction.next_attempt();
    let arguments = encode(&BlockRequest {
        arguments: arguments.to_vec(),
        catalog: catalog.as_ref().map(|catalog| catalog.version),
        unlocked_sequences: transaction.unlocked_sequences.borrow().clone(),
    });
    let Some(request) = routed_statement::describe(instance, group, call, arguments) else {
        return Ok(None);
    };
    transaction.record_request(group);
    let deadline = instance.borrow().env.now.mono + KEEPALIVE_TIMEOUT;
    let outcome = call_leader_interruptible(instance, group, request, deadline, call.interrupt);
    let response = match outcome.await {
        Some(RpcOutcome::Response(ResponseKind::Payload(response))) => decode(response).ok(),
        _ => None,
    };
    let roll_back = || {
        transaction.roll_back_to(done);
        commit::rollback_to_savepoint(instance, transaction);
    };
    let Some(BlockResponse { result, progress, definitions, is_large }) = response else {
        basalt_runtime::sometimes!(
            "routine: a statement of a block gets no result from its leader"
        );
        transaction.abandon_delegation();
        roll_back();
        return call.interrupt.check().map(|()| None);
    };
    transaction.resume(group, progress);
    if is_large {
        transaction.count_written(usize::MAX, usize::MAX);
    }
    let result = match routed_statement::accept(instance, call, result) {
        // The leader has another catalog version, and has rolled the statement back. That does not
        // count against the predictor, which has named the right replica set.
        Err(error) if error.is_table_changed() => return Ok(None),
        Ok(None) => return Ok(None),
        result => result,
    };
    if let Some(catalog) = catalog {
        let reads = DefinitionReads::new(definitions, &catalog);
        let read = definitions::read_definitions(&instance.borrow().replicas, call.context, &reads);
        read.inspect_err(|_| roll_back())?;
    }
    result
}

/// Runs `statement` in the transaction of a session on another instance. `request` is an encoded
/// [`BlockRequest`].
pub async fn serve(
    instance: &InstanceHandle,
    statement: ResolvedStatement,
    request: Bytes,
    interrupt: &Interrupt,
) -> ResponseKind {
    let served = async {
        let BlockRequest { arguments, catalog, unlocked_sequences } = decode(request)?;
        let ResolvedStatement { context, prepared, params } = statement;
        routed_statement::check_runnable(instance, &prepared, &arguments)?;
        let values = if prepared.procedural.is_some() { &params } else { &arguments };
        let engine = InstanceEngine::new(instance.clone());
        RoutineContext::run(&engine, interrupt, Rc::unwrap_or_clone(context), |routine_context| {
            let transaction = routine_context.transaction()?;
            transaction.unlocked_sequences.replace(unlocked_sequences);
            routine_context.share_statement_time();
            // This copy of the transaction numbers its snapshots from the start, so release the
            // snapshots of earlier statements first.
            commit::rollback_to_savepoint(instance, &transaction);
            transaction.next_attempt();
            let output = run_as_statement(routine_context, &mut |routine_context| {
                run(instance, routine_context, &prepared, values, catalog)
            });
            if interrupt.reason() == Some(InterruptReason::Disconnected) {
                interrupt.check()?;
            }
            let result = RoutedResult::new(routine_context, output);
            response(&instance.borrow(), &transaction, result).map(ResponseKind::Payload)
        })
        .await
    };
    served.await.unwrap_or_else(ResponseKind::Failed)
}

/// Runs the statement `prepared` with `values`, as [`routed_statement::run`] does.
///
/// # Errors
/// The statement's error, [`SqlError::table_changed`] if this leader's catalog version differs from
/// `catalog` before or after the statement, or [`SqlError::bucket_not_owned`] if the statement has
/// left state that only its session can keep.
fn run(
    instance: &InstanceHandle,
    routine_context: &mut RoutineContext<'_>,
    prepared: &Arc<Prepared>,
    values: &[Datum],
    catalog: Option<CatalogVersion>,
) -> SqlResult<Output> {
    let database = routine_context.context.database;
    let check_catalog = || {
        let current = instance.borrow().replicas.committed_catalog(database)?.version;
        let is_same = catalog.is_none_or(|version| version == current);
        is_same.then_some(()).ok_or_else(SqlError::table_changed)
    };
    check_catalog()?;
    let settings = routine_context.context.settings.clone();
    // The request does not say which values end with the transaction. A `SET` that repeats such a
    // value makes it permanent, which only the session can record.
    settings.borrow_mut().make_values_local();
    let (version, overrides) = (settings.borrow().version(), settings.borrow().overrides());
    let output = routed_statement::run(instance, routine_context, prepared, values);
    // Check the catalog and the settings even after an error. A stale definition may have caused
    // it, and a failed statement still defines the custom settings that it has assigned.
    check_catalog()?;
    let settings = settings.borrow();
    if settings.has_reset() || settings.version() != version && settings.overrides() != overrides {
        return Err(SqlError::bucket_not_owned());
    }
    // An error can reveal rows, too. The session learns only of the reads on this replica set, so
    // it could not validate the others if the transaction continues from a savepoint. An ID
    // outlasts that rollback as well.
    let (group, transaction) =
        (instance.borrow().replicas.own_group(), routine_context.transaction()?);
    if !transaction.involves_only(group) || transaction.assigned_id.get().is_some() {
        return Err(SqlError::bucket_not_owned());
    }
    let output = output?;
    routine_context.check_transaction()?;
    if routed_statement::needs_session(routine_context)
        || routine_context.context.routines.cursors.borrow().rows().next().is_some()
        || !transaction.is_delegable(group)
    {
        return Err(SqlError::bucket_not_owned());
    }
    basalt_runtime::sometimes!("routine: a statement of a block completes on its leader");
    Ok(output)
}

/// Returns the encoded [`BlockResponse`] for a statement that has ended in `transaction`. Fails if
/// it is too large, and the session then returns to the start of the statement.
fn response(state: &State, transaction: &Transaction, result: RoutedResult) -> SqlResult<Bytes> {
    let known = transaction.definitions.borrow();
    routed_statement::encode_response(&BlockResponse {
        result,
        progress: transaction.delegated_progress(state.replicas.own_group()),
        definitions: known.as_ref().map_or_else(Vec::new, |known| known.reads.keys()),
        is_large: needs_several_entries(state, transaction.id()),
    })
}
