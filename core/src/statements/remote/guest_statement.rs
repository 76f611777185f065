//! One execution of a request from another instance: a statement on the leader or on a follower,
//! with or without user code.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState};
use basalt_exec::{CommandTag, RowSink, Spool};
use basalt_plan::Prepared;
use basalt_session::{Call, Interrupt, Notice, SessionContext, SessionMark};
use basalt_shard::txn::receipts::WriteId;
use basalt_types::Datum;

use super::streamed_rows::Outbox;
use crate::context::state::{Delegated, InstanceHandle, State};
use crate::context::transport::streams::{BATCH_BYTES_MAX, Lifetime};
use crate::foundations::message::stream::Shipment;
use crate::foundations::message::{BlockProgress, Execute, Execution, ResponseKind, UserCode};
use crate::services::rpc::row_codec::{MessageEncoder, ResultWriter, RowEncoder, column_count};
use crate::services::wait::boxed;
use crate::statements::query::local::attempt::StatementResult;
use crate::statements::query::local::{self, on_follower};
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::receipt_source::ReceiptSource;
use crate::statements::query::statement::side_effects::SideEffects;
use crate::statements::query::write_size;

/// The parts of a request that all its executions share.
pub struct Guest {
    pub request: Arc<Execute>,
    /// The ID under which the request's commit or prepare is logged.
    pub id: Option<WriteId>,
    pub context: Rc<SessionContext>,
    /// The state of the session before the first execution.
    pub mark: SessionMark,
}

impl Guest {
    /// Returns the ID of the request if it commits its statement.
    #[inline]
    pub fn commit_id(&self) -> Option<WriteId> {
        self.id.filter(|_| self.request.transaction.is_none())
    }
}

/// An execution with its plan, and the rows that it has produced.
pub struct GuestStatement {
    /// The index in [`Execute::executions`].
    index: usize,
    pub prepared: Arc<Prepared>,
    pub params: Vec<Datum>,
    pub side_effects: SideEffects,
    pub rows: RefCell<ResultWriter>,
}

/// The result of an execution besides its rows.
pub struct GuestResult {
    pub tag: SqlResult<CommandTag>,
    /// The log index that must commit before the result is sent. It could name another entry after
    /// a wait.
    pub observed: Option<LogIndex>,
    pub block: Option<Box<BlockProgress>>,
}

impl From<StatementResult> for GuestResult {
    #[inline]
    fn from((tag, observed): StatementResult) -> GuestResult {
        GuestResult { tag, observed, block: None }
    }
}

impl GuestStatement {
    /// Prepares the execution at `index` of the request of `guest`.
    #[inline]
    pub fn new(
        state: &mut State,
        guest: &Guest,
        index: usize,
        prepared: Arc<Prepared>,
        params: Vec<Datum>,
    ) -> GuestStatement {
        let (execution, side_effects) = (&guest.request.executions[index], SideEffects::default());
        side_effects.is_speculative.set(guest.request.is_speculative);
        side_effects.random.start(execution.random_seed);
        for (sequence, values) in &execution.sequence_values {
            side_effects.sequence_values.borrow_mut().insert(*sequence, values.clone());
        }
        let spool = state.env.spool_space(&guest.context.memory).spool();
        let buffer = std::mem::take(&mut state.query.resources.result_rows);
        let encoder = match execution.formats {
            Some(formats) => RowEncoder::Messages(MessageEncoder {
                prepared: prepared.clone(),
                context: guest.context.clone(),
                formats,
                row_bytes_max: state.env.config.limits.statement_memory,
            }),
            None => RowEncoder::Values { columns: column_count(&prepared) },
        };
        let rows = RefCell::new(ResultWriter::new(encoder, spool, buffer));
        GuestStatement { index, prepared, params, side_effects, rows }
    }

    fn execution<'a>(&self, guest: &'a Guest) -> &'a Execution {
        &guest.request.executions[self.index]
    }

    fn statement<'a>(&'a self, guest: &'a Guest) -> Statement<'a> {
        let GuestStatement { prepared, params, side_effects, rows, .. } = self;
        let Guest { request, context, mark, .. } = guest;
        let receipt =
            guest.commit_id().map(|id| ReceiptSource { id, request, rows, context, mark });
        Statement { prepared, params, context, side_effects, receipt }
    }

    /// Executes the statement within the current turn, as its own session would. Returns `Pending`,
    /// without side effects, if it needs more than one time slice or must wait.
    #[inline]
    pub fn try_execute(
        &self,
        instance: &InstanceHandle,
        state: &mut State,
        guest: &Guest,
        interrupt: &Interrupt,
    ) -> Poll<StatementResult> {
        let (statement, execution) = (self.statement(guest), self.execution(guest));
        if interrupt.reason().is_some()
            || guest.request.follower.is_some()
            || execution.user_code.is_some()
            || !local::may_start_forwarded(state, statement)
            || basalt_runtime::buggify!("statement: a forwarded statement takes the general path")
        {
            return Poll::Pending;
        }
        let outbox = Outbox::new(instance, execution.inbox, &self.rows);
        let (sink, Statement { context, params, .. }) = (&mut outbox.sink(), statement);
        let call = Call { prepared: &self.prepared, params, context, interrupt };
        // A transaction's coordinator needs the age of the rows, which a lookup does not record.
        if context.transaction.is_none()
            && let Some(result) = state.try_point(&call, sink)
        {
            return Poll::Ready(result);
        }
        let attempt = local::try_run(state, statement, sink);
        if attempt.is_pending() {
            sink.restart();
        }
        attempt
    }

    /// Executes the statement, which may wait and may deliver rows to its inbox before it ends.
    /// Returns `None` if this instance cannot serve it, or if a delivery has failed.
    pub async fn execute(
        &self,
        instance: &InstanceHandle,
        guest: &Guest,
        interrupt: &Interrupt,
    ) -> Option<GuestResult> {
        let (statement, execution) = (self.statement(guest), self.execution(guest));
        let outbox = Outbox::new(instance, execution.inbox, &self.rows);
        let outbox = outbox.with_pages(execution.is_paged);
        let sink = &mut outbox.sink();
        if let Some(user_code) = &execution.user_code {
            return Some(self.run_user_code(instance, guest, user_code, interrupt, sink).await);
        }
        let running = pin!(async {
            match guest.request.follower {
                // The session's instance may have had no rows to predict this from.
                None if is_oversized(instance, statement).await => {
                    Some((Err(SqlError::new(SqlState::OutOfMemory, "out of memory")), None))
                }
                None => local::run(instance, statement, interrupt, sink).await,
                Some(snapshot) => {
                    let running = on_follower::run(instance, statement, snapshot, interrupt, sink);
                    Box::pin(running).await.map(|result| (result, None))
                }
            }
        });
        outbox.deliver_during(running).await.flatten().map(GuestResult::from)
    }

    async fn run_user_code(
        &self,
        instance: &InstanceHandle,
        guest: &Guest,
        user_code: &UserCode,
        interrupt: &Interrupt,
        sink: &mut dyn RowSink,
    ) -> GuestResult {
        let Statement { params, context, receipt: source, .. } = self.statement(guest);
        self.side_effects.mark_session(context);
        let receipt =
            source.map(|source| move |tag, notices: &[Notice]| source.receipt(tag, notices));
        let commit = guest.commit_id().zip(receipt.as_ref().map(|receipt| receipt as _));
        let call = &Call { prepared: &self.prepared, params, context, interrupt };
        let runner = instance.borrow().user_code;
        let (tag, block) =
            runner.execute_delegated(instance, call, Delegated { user_code, commit }, sink).await;
        GuestResult { tag, observed: None, block }
    }

    /// Removes and returns the notices that the statement has raised in the session `context`.
    #[inline]
    pub fn take_notices(&self, context: &SessionContext) -> Vec<Notice> {
        let mut notices = context.routines.notices.take();
        for warning in self.side_effects.take_warnings() {
            notices.push(Notice::warning(warning));
        }
        notices
    }

    /// Returns the rows for the response, and those that it lacks. They all fit in the response
    /// unless they `may_be_streamed` or are many.
    #[inline]
    pub fn into_rows(
        self,
        state: &mut State,
        may_be_streamed: bool,
    ) -> (Shipment, Option<Box<SpooledRows>>) {
        let is_streamed =
            may_be_streamed && basalt_runtime::buggify!("statement: a small result is streamed");
        let (mut writer, buffer) = (self.rows.into_inner(), &mut state.query.resources.result_rows);
        if !is_streamed && let Some(first) = writer.take_small(buffer) {
            return (Shipment { first, rest: None }, None);
        }
        let first_bytes_max = if is_streamed { 0 } else { BATCH_BYTES_MAX };
        let spooled = SpooledRows { spool: writer.take_rows(), first_bytes_max };
        (Shipment::default(), Some(Box::new(spooled)))
    }
}

/// The rows of a result that are not in its response yet.
pub struct SpooledRows {
    spool: Spool,
    /// The size in bytes up to which their first block joins the response.
    first_bytes_max: usize,
}

/// Returns `response` with the first of its `spooled` rows, and opens a stream for any others.
#[inline]
pub fn ship(
    state: &State,
    mut response: ResponseKind,
    spooled: Option<Box<SpooledRows>>,
) -> ResponseKind {
    if let Some(spooled) = spooled
        && let Some(rows) = response.last_rows_mut()
    {
        let SpooledRows { spool, first_bytes_max } = *spooled;
        *rows = state.rpc.ship(&state.env, spool, first_bytes_max, Lifetime::WhileFetched);
    }
    response
}

/// Returns whether `statement` is expected to fail for lack of memory. It is then refused before it
/// reads its source, and its session runs it in batches.
async fn is_oversized(instance: &InstanceHandle, statement: Statement<'_>) -> bool {
    let Statement { prepared, params, context, .. } = statement;
    prepared.may_be_oversized()
        && boxed(|| write_size::exceeds_memory(instance, prepared, params, context)).await
}
