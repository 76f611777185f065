//! The handler of [`Execute`] requests.
//!
//! A request runs its executions in order, and then prepares if it is asked to. One function does
//! that for as long as nothing has to wait, which is nearly always to the end:
//!
//! ```text
//!   resolve ─► advance ─┬► Ended
//!                 ▲     ├► Committing ─► Ended
//!                 │     └► Blocked ─┐
//!                 └───── wait ◄─────┘
//! ```
//! [`try_start`] needs no task. [`finish`] does the waiting, and [`serve`] is the same from the
//! start, for a request that must wait to be resolved.

use std::sync::Arc;
use std::task::Poll;

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState, Term, Wire};
use basalt_plan::Prepared;
use basalt_session::{Interrupt, InterruptReason};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::receipts::{Receipt, WriteId};

use super::guest_row;
use super::guest_session::{Resolved, STATEMENT_ROWS, resolve, try_resolve};
use super::guest_statement::{Guest, GuestResult, GuestStatement, SpooledRows, ship};
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::{EntryRole, HeldResponse};
use crate::foundations::message::{
    End, Execute, Executed, Prepare, Reason, ResponseKind, ShortList, StatementOutput, Vote,
};
use crate::services::wait::{boxed, next_turn};
use crate::statements::query::planning::{Specialization, specialize};
use crate::transactions::txn::commit::forwarded_write::{LOGGED_BYTES_MAX, reject_outdated_write};
use crate::transactions::txn::commit::participant::{prepare, prepare_at_once};
use crate::transactions::txn::history::needs_several_entries;
use crate::transactions::txn::message::OneRoundOffer;
use crate::transactions::txn::reads::follower_read_index::catch_up_with_catalog;
use crate::transactions::txn::reads::read_age::position_report;

/// The maximum encoded size of an error that is sent, in bytes. With the limits on notices and
/// notifications, it keeps a response within the size of a message.
const ERROR_BYTES_MAX: usize = 8 << 20;

/// The state of a request after it has run for as long as it could.
pub enum Progress {
    Ended(ResponseKind),
    /// The response reflects a log entry that has not committed yet, and may lack its rows.
    Committing(Box<HeldResponse>, Option<Box<SpooledRows>>),
    Blocked(Box<GuestRequest>, Blocked),
}

impl From<HeldResponse> for Progress {
    #[inline]
    fn from(response: HeldResponse) -> Progress {
        response.try_release().map_or_else(|held| Progress::Committing(held, None), Progress::Ended)
    }
}

/// The work that a request cannot do within the current turn.
pub enum Blocked {
    /// The earlier executions have used up the time slice.
    Turn,
    /// The next execution needs a better plan, which is costly to find.
    Planning,
    /// This execution has had no effect yet, because it must wait or needs several time slices.
    Execution(Box<GuestStatement>),
    Prepare,
}

/// Returns whether this instance is the leader or follower that `request` is meant for.
#[inline]
pub fn accepts(state: &State, request: &Execute) -> bool {
    if request.follower.is_some() {
        return state.follows_group(request.group);
    }
    state.serves_group(request.group)
        && !basalt_runtime::buggify!("serve: spurious NotLeader response")
}

/// Starts `request` if [`serve`] would start it without waiting. Otherwise returns `None`, and
/// leaves any refusal to that function. `id` identifies its commit or prepare in the log.
#[inline]
pub fn try_start(
    instance: &InstanceHandle,
    request: &Arc<Execute>,
    id: Option<WriteId>,
) -> Option<Progress> {
    let state = &mut *instance.borrow_mut();
    if request.follower.is_some()
        || !request.is_well_formed(id.is_some())
        || !accepts(state, request)
        || id.is_some_and(|id| reject_outdated_write(&state.replicas, id).is_some())
        || basalt_runtime::buggify!("serve: a statement starts in a task")
    {
        return None;
    }
    if id.is_none()
        && let Some(response) = guest_row::try_read(state, request)
    {
        return Some(Progress::Ended(response));
    }
    let resolved = try_resolve(state, request)?;
    let guest = GuestRequest::new(state, request.clone(), id, resolved);
    Some(guest.advance(instance, state, &Interrupt::default()))
}

/// Executes `request`, which this instance [`accepts`], and returns its response. `id` identifies
/// its commit or prepare in the log.
pub async fn serve(
    instance: &InstanceHandle,
    request: Arc<Execute>,
    id: Option<WriteId>,
    interrupt: &Interrupt,
) -> ResponseKind {
    if !request.is_well_formed(id.is_some()) {
        return ResponseKind::Failed(SqlError::internal("malformed request"));
    }
    // Planning would wait for the catalog as long as for a leader, although another replica can
    // serve a follower's read.
    if request.follower.is_some() && !boxed(|| catch_up_with_catalog(instance, interrupt)).await {
        return interrupt
            .check()
            .map_or_else(ResponseKind::Failed, |()| ResponseKind::NotLeader(None));
    }
    let progress = match resolve(instance, &request, interrupt).await {
        Ok(resolved) => {
            let state = &mut *instance.borrow_mut();
            GuestRequest::new(state, request, id, resolved).advance(instance, state, interrupt)
        }
        Err(error) => return ResponseKind::Failed(error),
    };
    finish(instance, progress, interrupt).await
}

/// Continues a request that has made `progress`, and returns its response.
pub async fn finish(
    instance: &InstanceHandle,
    mut progress: Progress,
    interrupt: &Interrupt,
) -> ResponseKind {
    loop {
        progress = match progress {
            Progress::Ended(response) => return response,
            Progress::Committing(held, spooled) => {
                let response = held.release().await;
                return ship(&instance.borrow(), response, spooled);
            }
            Progress::Blocked(request, blocked) => {
                boxed(|| request.resume(instance, blocked, interrupt)).await
            }
        };
    }
}

/// A request that this instance is executing.
pub struct GuestRequest {
    guest: Guest,
    /// The generic plan of each statement.
    plans: ShortList<Arc<Prepared>>,
    /// The plan of the next execution, if it has had to wait for one.
    next_plan: Option<Arc<Prepared>>,
    /// The term in which this instance led its replica set when the request began.
    term: Option<Term>,
    /// The response so far.
    executed: Executed,
    spooled: Option<Box<SpooledRows>>,
    /// The size of the rows so far, if they have a limit.
    result_bytes: usize,
    /// The last log entry that the response reflects, unless it is known to have committed.
    observed: Option<LogIndex>,
    role: EntryRole,
}

impl GuestRequest {
    #[inline]
    fn new(
        state: &State,
        request: Arc<Execute>,
        id: Option<WriteId>,
        Resolved { context, plans }: Resolved,
    ) -> GuestRequest {
        assert_eq!(plans.len(), request.statements.len(), "each statement has a plan");
        GuestRequest {
            guest: Guest { request, id, mark: context.mark(), context },
            plans,
            next_plan: None,
            term: state.replicas.shard.as_ref().and_then(|shard| shard.leader_term()),
            executed: Executed::default(),
            spooled: None,
            result_bytes: 0,
            observed: None,
            role: EntryRole::Repeatable,
        }
    }

    /// Returns the index of the next execution, or `None` if no more will run.
    #[inline]
    fn next_index(&self) -> Option<usize> {
        let index = self.executed.outputs.len();
        let has_more = index < self.guest.request.executions.len();
        (has_more && matches!(self.executed.end, End::Done)).then_some(index)
    }

    /// Runs the request until it ends or must wait. `state` is that of `instance`.
    fn advance(
        mut self,
        instance: &InstanceHandle,
        state: &mut State,
        interrupt: &Interrupt,
    ) -> Progress {
        while let Some(index) = self.next_index() {
            let statement = match self.begin(state, index) {
                Ok(Some(statement)) => statement,
                Ok(None) => return Progress::Blocked(Box::new(self), Blocked::Planning),
                Err(error) => {
                    self.executed.end = End::after(error, Vec::new());
                    break;
                }
            };
            let request = &self.guest.request;
            // The leadership can have ended while the request waited.
            let needs_leader = request.follower.is_none() && !request.has_user_code();
            match statement.try_execute(instance, state, &self.guest, interrupt) {
                Poll::Ready(result) => self.record(state, statement, result.into()),
                Poll::Pending if needs_leader && !state.can_run_locally(&statement.prepared) => {
                    return Progress::Ended(ResponseKind::NotLeader(None));
                }
                Poll::Pending if request.is_speculative => {
                    self.executed.end = End::Declined(Reason::WouldWait);
                }
                Poll::Pending => {
                    let blocked = Blocked::Execution(Box::new(statement));
                    return Progress::Blocked(Box::new(self), blocked);
                }
            }
            if self.next_index().is_some() {
                let scheduler = &state.env.scheduler;
                scheduler.rows_this_turn.update(|rows| rows + STATEMENT_ROWS);
                if scheduler.is_slice_spent() {
                    return Progress::Blocked(Box::new(self), Blocked::Turn);
                }
            }
        }
        self.conclude(state, interrupt)
    }

    /// Does the work on which the request is `blocked`, and then advances it.
    async fn resume(
        mut self: Box<Self>,
        instance: &InstanceHandle,
        blocked: Blocked,
        interrupt: &Interrupt,
    ) -> Progress {
        match blocked {
            Blocked::Turn => next_turn(instance).await,
            Blocked::Planning => {
                let execution = &self.guest.request.executions[self.executed.outputs.len()];
                let generic = &self.plans[execution.statement as usize];
                let params = execution.parameters.decode(&generic.params).unwrap_or_default();
                let better = specialize(instance, &self.guest.context, generic, &params, interrupt);
                self.next_plan = Some(better.await.unwrap_or_else(|| generic.clone()));
            }
            Blocked::Execution(statement) => {
                let Some(result) = statement.execute(instance, &self.guest, interrupt).await else {
                    return Progress::Ended(ResponseKind::NotLeader(None));
                };
                self.record(&mut instance.borrow_mut(), *statement, result);
            }
            Blocked::Prepare => {
                let (request, offer, receipt) = self.prepare_request();
                let Prepare { transaction, primary, .. } = *request;
                let vote =
                    prepare(instance, transaction, primary, offer, Some(&receipt), interrupt);
                let vote = vote.await;
                return Progress::Ended(self.with_vote(committed_index(&instance.borrow()), vote));
            }
        }
        self.advance(instance, &mut instance.borrow_mut(), interrupt)
    }

    /// Prepares the execution at `index`. Returns `None` if that needs costly planning.
    #[inline]
    fn begin(&mut self, state: &mut State, index: usize) -> SqlResult<Option<GuestStatement>> {
        let Guest { request, context, .. } = &self.guest;
        let execution = &request.executions[index];
        let generic = &self.plans[execution.statement as usize];
        if execution.user_code.is_none() && generic.procedural.is_some() {
            // The sender would have delegated a statement that it knew to run user code.
            return Err(SqlError::table_changed());
        }
        if request.result_bytes_max.is_some() && !generic.may_run_ahead() {
            return Err(SqlError::needs_coordinator());
        }
        if let Some((transaction, progress)) = context.transaction.as_ref().zip(request.transaction)
        {
            // The statements in between run on other replica sets.
            let number = progress.completed_statements + u64::from(execution.position);
            while transaction.completed_statements() < number {
                transaction.next_statement();
            }
        }
        let params = execution.parameters.decode(&generic.params)?;
        let prepared = match self.next_plan.take() {
            Some(prepared) => prepared,
            None => match state.specialize_in_turn(context, generic, &params) {
                Specialization::Unchanged => generic.clone(),
                Specialization::Better(prepared) => prepared,
                Specialization::TooCostly(_) => return Ok(None),
            },
        };
        let mut statement = GuestStatement::new(state, &self.guest, index, prepared, params);
        if let Some(bytes_max) = request.result_bytes_max {
            statement.rows.get_mut().limit_to(bytes_max as usize - self.result_bytes);
        }
        Ok(Some(statement))
    }

    /// Adds the `result` of `statement`, which has just been produced, to the response.
    #[inline]
    fn record(&mut self, state: &mut State, mut statement: GuestStatement, result: GuestResult) {
        let Guest { request, context, .. } = &self.guest;
        self.observed = self.observed.max(result.observed);
        self.executed.block = result.block;
        let notices = statement.take_notices(context);
        let tag = match result.tag {
            Ok(tag) => tag,
            Err(error) => {
                self.executed.end = End::after(undo(&statement, &self.guest, error), notices);
                return;
            }
        };
        let has_writes = !statement.prepared.access.relations.writes.is_empty();
        let commits = context.transaction.is_none() && has_writes;
        if commits {
            self.role = EntryRole::Statement;
        }
        self.executed.has_committed = context.routines.has_committed.get();
        // An execution that reads no bucket leaves the report of an earlier one.
        let position = request.executions[self.executed.outputs.len()].position;
        let number = request.transaction.map_or(0, |progress| progress.completed_statements);
        let transaction = context.transaction.as_ref().filter(|own| {
            own.completed_statements() > number + u64::from(position)
                && own.last_executor().is_some()
        });
        let report = transaction.and_then(|own| own.last_report());
        let report = report.or_else(|| position_report(&state.replicas));
        self.result_bytes += statement.rows.get_mut().value_bytes();
        let is_final = commits || self.executed.has_committed;
        let (rows, spooled) =
            statement.into_rows(state, !is_final && request.result_bytes_max.is_none());
        assert!(self.spooled.is_none(), "only the last execution has a stream");
        self.spooled = spooled;
        self.executed.outputs.push(StatementOutput { tag, rows, notices, report });
    }

    /// Responds to a request whose executions have ended, after the prepare if it has one.
    #[inline]
    fn conclude(mut self, state: &mut State, interrupt: &Interrupt) -> Progress {
        if let Some(refusal) = self.refusal(state, interrupt) {
            return Progress::Ended(refusal);
        }
        let Guest { request, context, mark, .. } = &self.guest;
        self.executed.changes = context.changes_since(mark);
        if request.prepare.is_some() && matches!(self.executed.end, End::Done) {
            return self.try_prepare(state);
        }
        let response = ResponseKind::to(request, self.executed);
        let held =
            HeldResponse::new(&state.env, &mut state.replicas, self.observed, self.role, response);
        match held.try_release() {
            Ok(response) => Progress::Ended(ship(state, response, self.spooled)),
            Err(held) => Progress::Committing(held, self.spooled),
        }
    }

    /// Returns the response that replaces the results, if the request has failed as a whole.
    #[inline]
    fn refusal(&self, state: &State, interrupt: &Interrupt) -> Option<ResponseKind> {
        let term = || state.replicas.shard.as_ref().and_then(|shard| shard.leader_term());
        if self.guest.request.result_bytes_max.is_some() {
            // In another term, the observed log index could name another entry.
            let lost = (term() != self.term).then(transaction_lost);
            return interrupt.check().err().or(lost).map(ResponseKind::Failed);
        }
        let error = match &self.executed.end {
            End::Done => return None,
            End::Failed { error, .. } => Some(error.clone()),
            End::Voted { .. } | End::Declined(_) => None,
        };
        let is_in_doubt = |error: &SqlError| {
            error.state == SqlState::TransactionResolutionUnknown && !error.fields.is_raised
        };
        match error {
            // The sender looks the outcome up, or repeats the request on a new link.
            Some(error)
                if is_in_doubt(&error)
                    || interrupt.reason() == Some(InterruptReason::Disconnected) =>
            {
                Some(ResponseKind::Failed(error))
            }
            // A write that outlasted its term could not be logged, but its sender can retry it.
            _ if self.guest.id.is_some_and(|id| Some(id.term) != term()) => {
                Some(ResponseKind::NotLeader(None))
            }
            _ => None,
        }
    }

    /// Prepares the transaction of a request whose executions have all succeeded.
    fn try_prepare(self, state: &mut State) -> Progress {
        let (request, offer, receipt) = self.prepare_request();
        let Prepare { transaction, primary, .. } = *request;
        if receipt.id.attempt != transaction.id || needs_several_entries(state, transaction.id) {
            return Progress::Ended(ResponseKind::Failed(transaction_lost()));
        }
        match prepare_at_once(state, transaction, primary, offer, Some(&receipt)) {
            Ok(vote) => vote.map(|vote| self.with_vote(committed_index(state), vote)).into(),
            Err(_) => Progress::Blocked(Box::new(self), Blocked::Prepare),
        }
    }

    /// Returns the request to prepare, the offer of a final vote if it stands, and the receipt with
    /// the results.
    fn prepare_request(&self) -> (&Prepare, Option<&OneRoundOffer>, Receipt) {
        let request = self.guest.request.prepare.as_deref().expect("the request has a prepare");
        let id = self.guest.id.expect("a prepare is a write");
        let end = End::Voted { vote: None, committed: id.after };
        let results = ResponseKind::Executed(Box::new(Executed { end, ..self.executed.clone() }));
        let response = results.encode();
        if response.len() <= LOGGED_BYTES_MAX {
            return (request, Some(&request.offer), Receipt { id, response });
        }
        // Without a final vote, a coordinator that has lost the results can still abort.
        (request, None, Receipt { id, response: ResponseKind::Failed(transaction_lost()).encode() })
    }

    /// Returns the results together with `vote`, the response to the prepare. Returns only that
    /// response if it is a refusal.
    fn with_vote(self, committed: LogIndex, vote: ResponseKind) -> ResponseKind {
        let vote = match vote {
            ResponseKind::FinalVote(timestamp) => Some(Vote::Final(timestamp)),
            ResponseKind::Prepared { has_read, clock, changes } => {
                Some(Vote::Conditional { has_read, clock, changes })
            }
            ResponseKind::Failed(error)
                if error.state == SqlState::TransactionResolutionUnknown =>
            {
                None
            }
            refusal => return refusal,
        };
        let end = End::Voted { vote, committed };
        ResponseKind::Executed(Box::new(Executed { end, ..self.executed }))
    }
}

fn committed_index(state: &State) -> LogIndex {
    state.replicas.shard.as_ref().map_or(LogIndex(0), |shard| shard.group.committed())
}

/// Undoes the changes that `statement` has made to its session before it failed with `error`.
/// Returns the error to report.
#[cold]
fn undo(statement: &GuestStatement, guest: &Guest, mut error: SqlError) -> SqlError {
    if error.retry_reason.is_none() {
        let mut encoded = basalt_base::codec::Writer::new();
        error.write(&mut encoded);
        if encoded.len() > ERROR_BYTES_MAX {
            error = SqlError::needs_session();
        }
    }
    // A statement that has run out of memory can run again in batches.
    let is_oversized = error.state == SqlState::OutOfMemory && !guest.request.has_user_code();
    if error.retry_reason.is_some() || is_oversized {
        statement.side_effects.restore_session(&guest.context);
    } else {
        statement.side_effects.roll_back_failed(&guest.context);
    }
    error
}
