//! The steps of a [routed](super::routed) statement that are the same in autocommit mode and
//! [in a transaction block](super::in_block): its description, its execution and its result.

use std::sync::Arc;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, Wire, limits, wire_struct};
use basalt_exec::{BoundedRows, CommandTag};
use basalt_parser::ForwardMode;
use basalt_plan::{Plan, Prepared};
use basalt_plugin_runtime as plugin;
use basalt_routine::payload::encode;
use basalt_routine::{RoutineContext, is_fatal};
use basalt_session::follower_reads::ReadPreference;
use basalt_session::{Call, Notice, SessionSequences, Tag, runner};
use basalt_types::Datum;
use basalt_types::function_def::FunctionBody;
use bytes::Bytes;

use super::body;
use crate::engine::plugins;
use crate::message::{ExecutionMode, ForwardedRequest, RequestKind, format3};
use crate::query::forward;
use crate::query::state::delegation::StatementKey;
use crate::query::statement::side_effects::SideEffects;
use crate::state::InstanceHandle;

/// The maximum size of the rows of a routed statement, in bytes. One that has more is sent back.
const RESULT_BYTES_MAX: usize = 256 << 10;

/// The response to a routed statement.
#[derive(Default)]
pub struct RoutedResult {
    /// The result rows. A `CALL` has one, with its output parameters.
    pub rows: Vec<Vec<Datum>>,
    /// The number of rows in the command tag.
    pub(super) count: u64,
    pub notices: Vec<SqlError>,
    pub(super) sequences: SessionSequences,
    pub(super) has_written: bool,
    /// The error with which the statement has failed, in which case only `notices` and
    /// `sequences` apply.
    pub(super) error: Option<SqlError>,
}

wire_struct!(RoutedResult { rows, count, notices, sequences, has_written, error });

/// The rows of a routed statement, and the number of rows in its command tag.
pub(super) struct Output {
    rows: Vec<Vec<Datum>>,
    count: u64,
}

impl RoutedResult {
    /// Returns the result of a statement that has ended in `routine_context`, and takes its
    /// notices.
    pub(super) fn new(
        routine_context: &mut RoutineContext<'_>,
        output: SqlResult<Output>,
    ) -> RoutedResult {
        let notices = std::mem::take(&mut routine_context.notices);
        let is_sent_back = output.as_ref().is_err_and(|error| !is_fatal(error))
            && notices.iter().any(loses_severity);
        let output = if is_sent_back { Err(SqlError::bucket_not_owned()) } else { output };
        let result = RoutedResult {
            notices: notices.into_iter().map(|notice| notice.message).collect(),
            sequences: routine_context.context.sequences.borrow().clone(),
            ..RoutedResult::default()
        };
        match output {
            Ok(Output { rows, count }) => RoutedResult { rows, count, ..result },
            Err(error) => RoutedResult { error: Some(error), ..result },
        }
    }

    /// Returns the command tag of this result of the procedural statement `prepared`.
    pub fn tag(&self, prepared: &Prepared) -> Tag {
        command_of(prepared).map_or_else(Tag::default, |tag| tag(self.count).into())
    }
}

/// Returns the constructor of the command tag of `prepared`, if it is a query or DML.
fn command_of(prepared: &Prepared) -> Option<fn(u64) -> CommandTag> {
    match &prepared.plan {
        Plan::Query(_) => Some(CommandTag::Select),
        Plan::Insert(_) => Some(CommandTag::Insert),
        Plan::Update(_) => Some(CommandTag::Update),
        Plan::Delete(_) => Some(CommandTag::Delete),
        Plan::Merge(_) => Some(CommandTag::Merge),
        _ => None,
    }
}

/// Restores the severity of a notice that has been sent to another instance.
pub fn as_notice(message: SqlError) -> Notice {
    let is_warning = message.state.code().starts_with("01");
    Notice { severity: if is_warning { "WARNING" } else { "NOTICE" }, message }
}

pub(super) fn loses_severity(notice: &Notice) -> bool {
    as_notice(notice.message.clone()).severity != notice.severity
}

/// Returns the key under which the verdict on delegating `call` is kept, or `None` if a statement
/// of its kind or with its settings is never delegated.
pub(super) fn delegation_key(call: &Call<'_>) -> Option<StatementKey> {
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

/// Returns whether the routines of `routine_context` have had effects that only their session can
/// complete.
pub(super) fn needs_session(routine_context: &RoutineContext<'_>) -> bool {
    routine_context.frames.has_used_session
        || routine_context.context.channels.statement_actions.borrow().count() > 0
        || routine_context.notices.iter().any(loses_severity)
}

/// Returns `call` as a request to the leader of `group` that has the encoded `arguments`, or `None`
/// if it cannot be forwarded.
pub(super) fn describe(
    instance: &InstanceHandle,
    group: GroupId,
    call: &Call<'_>,
    arguments: Bytes,
) -> Option<RequestKind> {
    let mut statement = forward::describe(instance, group, call, &SideEffects::default()).ok()?;
    let bytes = call.prepared.text.len() + statement.parameters.bytes() + arguments.len();
    if bytes > limits::FORWARDED_BYTES_MAX {
        return None;
    }
    statement.sequences = Some(call.context.sequences.borrow().clone());
    let mode = ExecutionMode::Routine { arguments };
    Some(RequestKind::Execute(ForwardedRequest::new(group, statement, mode)))
}

/// Encodes the `response` to a routed statement that has not committed.
///
/// # Errors
/// [`SqlError::bucket_not_owned`] if its output parameters, notices and error do not fit in a
/// message, which the network would drop.
pub(super) fn encode_response(response: &impl Wire) -> SqlResult<Bytes> {
    let encoded = encode(response);
    (encoded.len() <= limits::FORWARDED_BYTES_MAX)
        .then_some(encoded)
        .ok_or_else(SqlError::bucket_not_owned)
}

/// Applies a leader's `result` of `call` to its session, and returns the result of
/// [`send`](super::routed::send).
pub(super) fn accept(
    instance: &InstanceHandle,
    call: &Call<'_>,
    mut result: RoutedResult,
) -> SqlResult<Option<RoutedResult>> {
    // A statement that runs again must start from the same `currval` and cached values.
    if let Some(error) = result.error.take_if(|error| error.retry_reason.is_some()) {
        return accept_error(instance, call, error);
    }
    call.context.sequences.replace(std::mem::take(&mut result.sequences));
    if let Some(key) = delegation_key(call) {
        instance.borrow_mut().query.delegation.record_success(key);
    }
    let Some(error) = result.error.take() else { return Ok(Some(result)) };
    call.context.routines.notices.borrow_mut().extend(result.notices.into_iter().map(as_notice));
    accept_error(instance, call, error)
}

/// Returns the result of [`send`](super::routed::send) for a leader's `error`.
pub(super) fn accept_error(
    instance: &InstanceHandle,
    call: &Call<'_>,
    error: SqlError,
) -> SqlResult<Option<RoutedResult>> {
    let format = instance.borrow().replicas.cluster_format();
    if error.is_bucket_not_owned() || format3::is_planned_differently(&error, format) {
        basalt_runtime::sometimes!("routine: a routed call returns to its sender");
        if let Some(key) = delegation_key(call) {
            let state = &mut *instance.borrow_mut();
            state.query.delegation.record_return(key, state.env.now.mono);
        }
        return Ok(None);
    }
    // The leader does not know why a statement was canceled.
    let cause = call.interrupt.check().err();
    Err(cause.filter(|_| error.state == SqlState::QueryCanceled).unwrap_or(error))
}

/// Checks that this instance can run the routed statement `prepared`. `arguments` are those of a
/// `CALL`.
///
/// # Errors
/// [`SqlError::bucket_not_owned`] if it cannot.
pub(super) fn check_runnable(
    instance: &InstanceHandle,
    prepared: &Prepared,
    arguments: &[Datum],
) -> SqlResult<()> {
    let can_run = match &prepared.plan {
        Plan::Call(plan) => {
            plan.procedure.inputs().count() == arguments.len()
                && (plan.procedure.body != FunctionBody::Plugin
                    || plugin::procedure::is_available(
                        &plugins::manager(instance),
                        &plan.procedure,
                    ))
        }
        _ => prepared.procedural.is_some() && command_of(prepared).is_some(),
    };
    can_run.then_some(()).ok_or_else(SqlError::bucket_not_owned)
}

/// Runs the routed statement `prepared` in the transaction of `routine_context`. `values` are the
/// arguments of a `CALL`, and the parameters of any other statement.
///
/// # Errors
/// The statement's error, or [`SqlError::bucket_not_owned`] if its rows are too large to send.
pub(super) fn run(
    instance: &InstanceHandle,
    routine_context: &mut RoutineContext<'_>,
    prepared: &Arc<Prepared>,
    values: &[Datum],
) -> SqlResult<Output> {
    if let Plan::Call(plan) = &prepared.plan {
        let outputs = body::run(instance, routine_context, plan, values)?;
        return Ok(Output { rows: vec![outputs], count: 0 });
    }
    basalt_runtime::sometimes!("routine: a statement is delegated to its leader");
    let mut rows = BoundedRows::new(RESULT_BYTES_MAX, SqlError::bucket_not_owned);
    let tag = routine_context.run_procedural(prepared, values, &mut rows, None)?;
    Ok(Output { rows: rows.into_rows(), count: tag.rows.unwrap_or(0) })
}
