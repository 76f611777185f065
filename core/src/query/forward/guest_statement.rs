//! The execution of a statement that another instance has forwarded.
//!
//! ```text
//!   resolve its session and plan ─► attempt it within the turn ─┬► Ended
//!                                                               ├► Committing ─► Ended
//!                                                               └► Unfinished ─► Committing or Ended
//! ```
//! [`try_start`] takes the first two steps if neither has to wait, and [`finish`] takes the others.
//! [`run`] continues a statement whose first step has had to wait.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlState};
use basalt_exec::{RowSink, Spool};
use basalt_plan::Prepared;
use basalt_session::settings::SettingOverrides;
use basalt_session::{Call, Interrupt, SessionSequences};
use basalt_shard::txn::receipts::WriteId;
use basalt_types::SqlType;

use super::forwarded_rows::Outbox;
use super::guest_row;
use super::guest_session::{ResolvedStatement, try_resolve};
use crate::message::stream::{Shipment, StreamRef};
use crate::message::{ForwardedStatement, QuerySnapshot, ResponseKind, ResultDetails, format3};
use crate::query::local::attempt::StatementResult;
use crate::query::local::{self, on_follower};
use crate::query::planning::Specialization;
use crate::query::statement::Statement;
use crate::query::statement::receipt_source::ReceiptSource;
use crate::query::statement::side_effects::SideEffects;
use crate::query::write_size;
use crate::rpc::row_codec::{MessageEncoder, ResultWriter, RowEncoder, column_count};
use crate::state::{InstanceHandle, State};
use crate::transport::held_responses::{EntryRole, HeldResponse};
use crate::transport::streams::{BATCH_BYTES_MAX, Lifetime};
use crate::txn::commit::try_roll_back;
use crate::txn::reads::read_age::position_report;
use crate::wait::boxed;

/// The state of a forwarded statement after an attempt to execute it.
pub enum Progress {
    Ended(ResponseKind),
    /// The response reflects a log entry that has not committed yet, and may lack its rows.
    Committing(Box<HeldResponse>, Option<Box<SpooledRows>>),
    /// The statement has had no effect, because it must wait or needs more than one time slice.
    Unfinished(Box<GuestStatement>),
}

impl From<HeldResponse> for Progress {
    #[inline]
    fn from(response: HeldResponse) -> Progress {
        response.try_release().map_or_else(|held| Progress::Committing(held, None), Progress::Ended)
    }
}

/// Executes a statement forwarded by another instance, whose session and plan are `resolved`.
/// Returns the response once everything that it reflects is committed. `id` identifies an
/// autocommit write in the log.
pub async fn run(
    instance: &InstanceHandle,
    forwarded: &ForwardedStatement,
    resolved: ResolvedStatement,
    id: Option<WriteId>,
    interrupt: &Interrupt,
) -> ResponseKind {
    if resolved.prepared.procedural.is_some() {
        // The sender would not have forwarded a statement that it knew to run user code.
        let format = instance.borrow().replicas.cluster_format();
        return ResponseKind::Failed(format3::different_definitions(format));
    }
    finish(instance, start(instance, forwarded, id, resolved, interrupt), interrupt).await
}

/// Starts a statement on the leader as [`run`] does. Returns `None`, with no rows changed, if the
/// statement would have to wait or to be planned first.
pub fn try_start(
    instance: &InstanceHandle,
    forwarded: &ForwardedStatement,
    id: Option<WriteId>,
) -> Option<Progress> {
    let resolved = {
        let state = &mut *instance.borrow_mut();
        if forwarded.follower.is_some() {
            return None;
        }
        if id.is_none()
            && let Some(response) = guest_row::try_read(state, forwarded)
        {
            return Some(Progress::Ended(response));
        }
        if forwarded.transaction.is_some_and(|progress| !try_roll_back(state, progress)) {
            return None;
        }
        let mut resolved = try_resolve(state, forwarded)?;
        if resolved.prepared.procedural.is_some() {
            return None;
        }
        match state.specialize_in_turn(&resolved.context, &resolved.prepared, &resolved.params) {
            Specialization::Unchanged => {}
            Specialization::Better(plan) => resolved.prepared = plan,
            Specialization::TooCostly(_) => return None,
        }
        resolved
    };
    Some(start(instance, forwarded, id, resolved, &Interrupt::default()))
}

/// Continues a statement that has made `progress`, and returns its response.
pub async fn finish(
    instance: &InstanceHandle,
    mut progress: Progress,
    interrupt: &Interrupt,
) -> ResponseKind {
    loop {
        progress = match progress {
            Progress::Ended(response) => return response,
            Progress::Unfinished(guest) => {
                let executed = boxed(|| guest.execute(instance, interrupt)).await;
                match executed {
                    Some(result) => guest.conclude(&mut instance.borrow_mut(), result),
                    None => return ResponseKind::NotLeader(None),
                }
            }
            Progress::Committing(held, spooled) => {
                let response = held.release().await;
                return ship(&instance.borrow(), response, spooled);
            }
        };
    }
}

/// Makes the first attempt at `forwarded`, whose session and plan are `resolved`.
fn start(
    instance: &InstanceHandle,
    forwarded: &ForwardedStatement,
    id: Option<WriteId>,
    resolved: ResolvedStatement,
    interrupt: &Interrupt,
) -> Progress {
    let state = &mut *instance.borrow_mut();
    if forwarded.follower.is_none() && !state.can_run_locally(&resolved.prepared) {
        return Progress::Ended(ResponseKind::NotLeader(None));
    }
    let guest = GuestStatement::new(state, forwarded, id, resolved);
    if forwarded.follower.is_none() {
        let attempt = {
            let outbox = Outbox::new(instance, guest.inbox, &guest.rows);
            let prepared = &guest.resolved.prepared;
            try_execute(state, prepared, guest.statement(), interrupt, &mut outbox.sink())
        };
        match attempt {
            Poll::Ready(result) => return guest.conclude(state, result),
            Poll::Pending => guest.rows.borrow_mut().restart(),
        }
    }
    Progress::Unfinished(Box::new(guest))
}

/// A forwarded statement with its session, its plan and the rows that it has produced.
pub struct GuestStatement {
    resolved: ResolvedStatement,
    /// The ID under which an autocommit write is logged.
    id: Option<WriteId>,
    /// The snapshot to read, if this instance serves the statement as a follower.
    follower: Option<QuerySnapshot>,
    inbox: Option<StreamRef>,
    side_effects: SideEffects,
    rows: RefCell<ResultWriter>,
    /// The column types that the response lists.
    types: Vec<SqlType>,
    /// The session's `SET` values before the statement.
    overrides: SettingOverrides,
}

impl GuestStatement {
    #[inline]
    fn new(
        state: &mut State,
        forwarded: &ForwardedStatement,
        id: Option<WriteId>,
        resolved: ResolvedStatement,
    ) -> GuestStatement {
        let side_effects = SideEffects::default();
        side_effects.random.start(forwarded.random_seed);
        for (sequence, values) in &forwarded.sequence_values {
            side_effects.sequence_values.borrow_mut().insert(*sequence, values.clone());
        }
        let types = format3::result_types(&resolved.prepared, state.replicas.cluster_format());
        let spool = state.env.spool_space(&resolved.context.memory).spool();
        let buffer = std::mem::take(&mut state.query.resources.result_rows);
        let encoder = match forwarded.formats {
            Some(formats) => RowEncoder::Messages(MessageEncoder {
                prepared: resolved.prepared.clone(),
                context: resolved.context.clone(),
                formats,
                row_bytes_max: state.env.config.limits.statement_memory,
            }),
            None => RowEncoder::Values { columns: column_count(&resolved.prepared) },
        };
        let rows = RefCell::new(ResultWriter::new(encoder, spool, buffer));
        let overrides = resolved.context.settings.borrow().overrides();
        let (follower, inbox) = (forwarded.follower, forwarded.inbox);
        GuestStatement { resolved, id, follower, inbox, side_effects, rows, types, overrides }
    }

    /// Returns the session's `currval` and `lastval` state, if the statement uses sequences.
    fn sequences(&self) -> Option<&RefCell<SessionSequences>> {
        let ResolvedStatement { context, prepared, .. } = &self.resolved;
        prepared.access.effects.uses_sequences.then_some(&*context.sequences)
    }

    fn statement(&self) -> Statement<'_> {
        let ResolvedStatement { context, prepared, params } = &self.resolved;
        let (side_effects, sequences) = (&self.side_effects, self.sequences());
        let (rows, types) = (&self.rows, self.types.as_slice());
        let receipt = self.id.map(|id| ReceiptSource { id, rows, types, sequences, side_effects });
        Statement { prepared, params, context, side_effects, receipt }
    }

    /// Executes the statement, which may wait and may deliver rows to its inbox before it ends.
    /// Returns `None` if this instance cannot serve it, or if a delivery has failed.
    async fn execute(
        &self,
        instance: &InstanceHandle,
        interrupt: &Interrupt,
    ) -> Option<StatementResult> {
        let (statement, outbox) = (self.statement(), Outbox::new(instance, self.inbox, &self.rows));
        let sink = &mut outbox.sink();
        let running = pin!(async {
            match self.follower {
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
        outbox.deliver_during(running).await.flatten()
    }

    /// Builds the response to the statement from its result, which has just been produced. The log
    /// index in the result could name another entry after a wait.
    #[inline]
    fn conclude(self, state: &mut State, (result, wait): StatementResult) -> Progress {
        let ResolvedStatement { context, prepared, .. } = &self.resolved;
        let commits = result.is_ok()
            && context.transaction.is_none()
            && !prepared.access.relations.writes.is_empty();
        let (response, spooled) = match result {
            Ok(tag) => self.into_rows(state, tag.to_wire(), commits),
            // A write that outlasted its term could not be logged, but its sender can retry it.
            Err(_)
                if self
                    .id
                    .is_some_and(|id| state.replicas.leading_term().ok() != Some(id.term)) =>
            {
                return Progress::Ended(ResponseKind::NotLeader(None));
            }
            Err(error) => (self.failure(state, error), None),
        };
        let role = if commits { EntryRole::Statement } else { EntryRole::Repeatable };
        match HeldResponse::new(&state.env, &mut state.replicas, wait, role, response).try_release()
        {
            Ok(response) => Progress::Ended(ship(state, response, spooled)),
            Err(held) => Progress::Committing(held, spooled),
        }
    }

    /// Returns the response to a statement that has succeeded with this command tag and row count,
    /// and the rows that it lacks. `commits` is whether the statement has proposed its writes.
    #[inline]
    fn into_rows(
        mut self,
        state: &mut State,
        (tag, count): (u8, u64),
        commits: bool,
    ) -> (ResponseKind, Option<Box<SpooledRows>>) {
        let sequences = self.sequences().map(|sequences| sequences.borrow().clone());
        let of_reads = self.resolved.context.transaction.as_ref().and_then(|own| own.last_report());
        let is_streamed =
            !commits && basalt_runtime::buggify!("statement: a small result is streamed");
        let (writer, buffer) = (self.rows.get_mut(), &mut state.query.resources.result_rows);
        let small = if is_streamed { None } else { writer.take_small(buffer) };
        let first_bytes_max = if is_streamed { 0 } else { BATCH_BYTES_MAX };
        let spooled = small
            .is_none()
            .then(|| Box::new(SpooledRows { spool: writer.take_rows(), first_bytes_max }));
        let details = ResultDetails {
            types: self.types,
            warnings: self.side_effects.take_warnings(),
            sequences,
            changes: self.side_effects.session_changes(),
        };
        let response = ResponseKind::Rows {
            tag,
            count,
            rows: Shipment { first: small.unwrap_or_default(), rest: None },
            report: of_reads.or_else(|| position_report(&state.replicas)),
            details: details.unless_empty(),
        };
        (response, spooled)
    }

    /// Returns the response to a statement that has failed with `error`.
    #[cold]
    fn failure(&self, state: &State, mut error: SqlError) -> ResponseKind {
        // A custom setting that the statement has defined outlasts its failure. An error cannot
        // carry it, so the sender runs the statement itself, unless it was interrupted.
        let is_repeatable = !matches!(&error.state.code()[..2], "08" | "40" | "55" | "57");
        let overrides = self.resolved.context.settings.borrow().overrides();
        if is_repeatable && !overrides.lasts_like(&self.overrides) {
            error = SqlError::bucket_not_owned();
        }
        let has_format = state.replicas.cluster_format() >= FormatVersion(4);
        match self.sequences() {
            Some(sequences) if is_repeatable && has_format && error.retry_reason.is_none() => {
                ResponseKind::FailedWithSequences(error, sequences.take())
            }
            _ => ResponseKind::Failed(error),
        }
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
fn ship(
    state: &State,
    mut response: ResponseKind,
    spooled: Option<Box<SpooledRows>>,
) -> ResponseKind {
    if let (ResponseKind::Rows { rows, .. }, Some(spooled)) = (&mut response, spooled) {
        let SpooledRows { spool, first_bytes_max } = *spooled;
        *rows = state.rpc.ship(&state.env, spool, first_bytes_max, Lifetime::WhileFetched);
    }
    response
}

/// Executes `statement`, whose plan is `prepared`, within the current turn, as its own session
/// would. Returns `Pending`, without side effects, if it needs more than one time slice or must
/// wait.
pub fn try_execute(
    state: &mut State,
    prepared: &Arc<Prepared>,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> Poll<StatementResult> {
    if interrupt.reason().is_some()
        || !local::may_start_forwarded(state, statement)
        || basalt_runtime::buggify!("statement: a forwarded statement takes the general path")
    {
        return Poll::Pending;
    }
    let Statement { context, params, .. } = statement;
    // A transaction's coordinator needs the age of the rows, which a lookup does not record.
    if context.transaction.is_none()
        && let Some(result) = state.try_point(&Call { prepared, params, context, interrupt }, sink)
    {
        return Poll::Ready(result);
    }
    local::try_run(state, statement, sink)
}

/// Returns whether `statement` is expected to fail for lack of memory. It is then refused before it
/// reads its source, and its session runs it in batches.
async fn is_oversized(instance: &InstanceHandle, statement: Statement<'_>) -> bool {
    let Statement { prepared, params, context, .. } = statement;
    prepared.may_be_oversized()
        && boxed(|| write_size::exceeds_memory(instance, prepared, params, context)).await
}
