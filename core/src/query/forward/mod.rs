//! Forwarding of statements from a session's instance to a replica set's leader, and of their
//! results back.

pub mod forwarded_rows;
pub mod guest_row;
pub mod guest_session;
pub mod guest_statement;

use std::collections::BTreeMap;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, limits};
use basalt_exec::{ColumnFormats, RowSink};
use basalt_expr::SessionUse;
use basalt_session::Call;
use basalt_sysviews::virtual_table::SESSION_TABLE_OIDS;

use self::guest_session::template_of;
use super::planning::needs_routine_context;
use super::statement::side_effects::SideEffects;
use crate::message::{ExecutionMode, ForwardedRequest, ForwardedStatement, Parameters, format3};
use crate::state::InstanceHandle;

/// Returns the request that runs `call`, which has no user code, on a replica of `group`, and asks
/// for its rows in the encoding that suits `sink`. Has the errors of [`describe`].
pub fn request(
    instance: &InstanceHandle,
    group: GroupId,
    call: &Call<'_>,
    effects: &SideEffects,
    sink: &dyn RowSink,
) -> SqlResult<ForwardedRequest> {
    let mut statement = describe(instance, group, call, effects)?;
    statement.formats = message_formats(instance, call, sink);
    Ok(ForwardedRequest::new(group, statement, ExecutionMode::Single))
}

/// Returns the formats in which a guest session can write the messages that `sink` would write for
/// the rows of `call`, or `None` if the rows must be values.
#[inline]
fn message_formats(
    instance: &InstanceHandle,
    Call { prepared, context, .. }: &Call<'_>,
    sink: &dyn RowSink,
) -> Option<ColumnFormats> {
    let columns = prepared.columns.as_deref()?;
    if prepared.access.effects.session_use == Some(SessionUse::Changes)
        || format3::needs_values(instance.borrow().replicas.cluster_format())
        || basalt_runtime::buggify!("statement: the rows for a client are sent as values")
    {
        return None;
    }
    sink.message_formats(columns, context.settings.borrow().text_style())
}

/// Describes `call` for a replica of `group`.
///
/// # Errors
/// `54000` if the statement is too large, or `0A000` if it reads a session-local system view.
#[inline(always)]
pub fn describe(
    instance: &InstanceHandle,
    group: GroupId,
    call: &Call<'_>,
    effects: &SideEffects,
) -> SqlResult<ForwardedStatement> {
    if call
        .prepared
        .access
        .relations
        .reads
        .iter()
        .any(|table| SESSION_TABLE_OIDS.contains(&table.0))
    {
        let feature =
            "reading the session's prepared statements or cursors in a forwarded statement";
        return Err(
            SqlError::unsupported(feature).with_hint("Query the view in a separate statement.")
        );
    }
    let parameters = Parameters::encode(&call.prepared.params, call.params)?;
    check_forwarded_size(call.prepared.text.len() + parameters.bytes())?;
    // A plan does not cover the statements of the routines that it calls.
    let reads_channels =
        call.prepared.access.effects.reads_channels || needs_routine_context(call.prepared);
    let channels = if reads_channels { call.context.channels.names() } else { Vec::new() };
    let (handle, template) = template_of(&mut instance.borrow_mut().rpc.sent_templates, call);
    let mut sequence_values = BTreeMap::new();
    for (sequence, values) in effects.sequence_values.borrow().iter() {
        sequence_values.insert(*sequence, values.clone());
    }
    Ok(ForwardedStatement {
        handle,
        template: Some(template),
        parameters,
        backend_pid: call.context.values.backend_pid,
        statement_time: call.context.statement_time,
        channels,
        transaction: call
            .context
            .transaction
            .as_ref()
            .map(|transaction| transaction.progress(group)),
        sequences: call
            .prepared
            .access
            .effects
            .uses_sequences
            .then(|| call.context.sequences.borrow().clone()),
        random_seed: effects.random.seed(),
        sequence_values,
        follower: None,
        inbox: None,
        formats: None,
    })
}

/// Fails with SQLSTATE `54000` if a statement of `bytes` bytes, including its parameters, is too
/// large to forward.
fn check_forwarded_size(bytes: usize) -> SqlResult<()> {
    if bytes <= limits::FORWARDED_BYTES_MAX {
        return Ok(());
    }
    let limit = limits::FORWARDED_BYTES_MAX;
    let message = format!("statement of {bytes} bytes exceeds the forwarding maximum of {limit}");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Connect to the leader of the replica set."))
}
