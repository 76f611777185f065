//! The fast path for a client's read by key outside a transaction that another instance has
//! forwarded. It needs only the plan and the format settings of its guest session.

use basalt_exec::{CommandTag, Memory};
use basalt_pgwire::Encoding;
use basalt_plan::{Plan, Prepared};
use basalt_session::result_rows::ResultEncoding;
use basalt_session::{ResultFormats, RowWriter};
use bytes::Bytes;

use super::guest_session::current_plan;
use crate::context::state::State;
use crate::foundations::message::stream::Shipment;
use crate::foundations::message::{Execute, Executed, ResponseKind, StatementOutput, list_of};
use crate::transactions::txn::reads::read_age::position_report;

/// The size in bytes above which a row is left to the general path, which charges it to a budget.
const ROW_BYTES_MAX: usize = 32 << 10;

/// Returns whether `prepared` only reads stored columns of one row by its primary key.
#[inline]
pub fn is_plain_lookup(prepared: &Prepared) -> bool {
    matches!(prepared.plan, Plan::Point(_))
        && prepared.analyze.is_none()
        && prepared.is_repeatable_query()
}

/// Returns the response to `request` if it is such a read, and its result is committed and in
/// memory. Otherwise returns `None`, and leaves any wait or error to the general path.
#[inline]
pub(super) fn try_read(state: &mut State, request: &Execute) -> Option<ResponseKind> {
    let (forwarded, execution) = (&request.statements[0], &request.executions[0]);
    let formats = execution.formats.filter(|_| request.transaction.is_none())?;
    let (resolved, prepared) =
        current_plan(&state.replicas, &mut state.rpc.received_templates, forwarded)?;
    if !is_plain_lookup(&prepared) {
        return None;
    }
    let (formats, style) = (&ResultFormats::from(formats), &resolved.values.style.clone());
    let encoding = ResultEncoding { formats, style, encoding: Encoding::UTF8 };
    let (columns, types) =
        (prepared.columns.as_deref()?, &forwarded.template.as_ref()?.parameter_types);
    let memory = Memory::new(0, &state.memory.budgets.instance);
    let mut params = std::mem::take(&mut state.query.resources.params);
    let mut buffer = std::mem::take(&mut state.query.resources.result_rows);

    let mut writer = RowWriter::new(&mut buffer, columns, encoding, ROW_BYTES_MAX, &memory);
    let is_done = execution.parameters.decode_into(types, &mut params).is_ok()
        && state.try_committed_point(&prepared, &params, &mut writer);
    let tag = CommandTag::Select(writer.rows());
    let first = is_done.then(|| Bytes::copy_from_slice(&buffer));

    params.clear();
    buffer.clear();
    buffer.shrink_to(2 * ROW_BYTES_MAX);
    (state.query.resources.params, state.query.resources.result_rows) = (params, buffer);
    let rows = Shipment { first: first?, rest: None };
    state.env.collector.metrics.plan_cache_hits += 1;
    let report = position_report(&state.replicas);
    let outputs = list_of(StatementOutput { tag, rows, notices: Vec::new(), report });
    Some(ResponseKind::to(request, Executed { outputs, ..Executed::default() }))
}
