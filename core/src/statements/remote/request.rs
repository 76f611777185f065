//! The description of a session and its statements for another instance.

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_exec::{ColumnFormats, RowSink};
use basalt_expr::SessionUse;
use basalt_plan::Prepared;
use basalt_session::runner::reads_session_views;
use basalt_session::{Call, SessionContext};

use super::guest_session::template_of;
use crate::context::state::InstanceHandle;
use crate::foundations::message::{Execution, ForwardedSession, ForwardedStatement, Parameters};
use crate::statements::query::planning::needs_routine_context;
use crate::statements::query::statement::side_effects::SideEffects;

/// Describes the parts of the session `context` that the statements with these `plans` can use.
#[inline]
pub fn session_of<'a>(
    context: &SessionContext,
    plans: impl IntoIterator<Item = &'a Prepared>,
) -> ForwardedSession {
    let (backend_pid, statement_time) = (context.values.backend_pid, context.statement_time);
    let mut session = ForwardedSession { backend_pid, statement_time, ..Default::default() };
    for prepared in plans {
        // A plan does not cover the statements of the routines that it calls.
        let (effects, has_user_code) = (&prepared.access.effects, needs_routine_context(prepared));
        if effects.reads_channels || has_user_code {
            session.channels = context.channels.names();
        }
        if effects.uses_sequences || has_user_code {
            session.sequences = Some(context.sequences.borrow().clone());
        }
        session.may_notify |= has_user_code && context.channels.may_notify();
    }
    session
}

/// Describes the statement of `call`.
///
/// # Errors
/// `0A000` if it reads a system view of its session.
#[inline]
pub fn statement_of(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<ForwardedStatement> {
    if reads_session_views(call.prepared) {
        let feature =
            "reading the session's prepared statements or cursors in a forwarded statement";
        return Err(
            SqlError::unsupported(feature).with_hint("Query the view in a separate statement.")
        );
    }
    let (handle, template) = template_of(&mut instance.borrow_mut().rpc.sent_templates, call);
    Ok(ForwardedStatement { handle, template: Some(template) })
}

/// Describes the execution `call`, whose routing has had these `effects`. Its rows are values.
///
/// # Errors
/// The error of a parameter that has no binary form.
#[inline]
pub fn execution_of(call: &Call<'_>, effects: &SideEffects) -> SqlResult<Execution> {
    let mut execution = Execution {
        parameters: Parameters::encode(&call.prepared.params, call.params)?,
        random_seed: effects.random.seed(),
        ..Execution::default()
    };
    for (sequence, values) in effects.sequence_values.borrow().iter() {
        execution.sequence_values.insert(*sequence, values.clone());
    }
    Ok(execution)
}

/// Returns the formats in which a guest session can write the messages that `sink` would write for
/// the rows of `call`, or `None` if the rows must be values.
#[inline]
pub(super) fn message_formats(
    Call { prepared, context, .. }: &Call<'_>,
    sink: &dyn RowSink,
) -> Option<ColumnFormats> {
    let columns = prepared.columns.as_deref()?;
    if prepared.access.effects.session_use == Some(SessionUse::Changes)
        || basalt_runtime::buggify!("statement: the rows for a client are sent as values")
    {
        return None;
    }
    sink.message_formats(columns, context.settings.borrow().text_style())
}

/// Fails with SQLSTATE `54000` if an `execution` of `prepared` is too large to forward.
#[inline]
pub(super) fn check_size(prepared: &Prepared, execution: &Execution) -> SqlResult<()> {
    let arguments = execution.user_code.as_ref().map_or(0, |code| code.arguments.len());
    let bytes = prepared.text.len() + execution.parameters.bytes() + arguments;
    if bytes <= limits::FORWARDED_BYTES_MAX {
        return Ok(());
    }
    let limit = limits::FORWARDED_BYTES_MAX;
    let message = format!("statement of {bytes} bytes exceeds the forwarding maximum of {limit}");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Connect to the leader of the replica set."))
}
