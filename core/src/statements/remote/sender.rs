//! One attempt to have a single statement executed on another instance.

use std::pin::pin;
use std::sync::Arc;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_exec::RowSink;
use basalt_runtime::Mono;
use basalt_session::{Call, Interrupt, result_not_sent};

use super::request::{check_size, execution_of, message_formats, session_of, statement_of};
use super::streamed_rows::Inbox;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::outcome_unknown;
use crate::foundations::message::{
    End, Execute, Executed, Reason, RequestKind, ResponseKind, StatementOutput, UserCode, format4,
    list_of,
};
use crate::services::rpc::client::{PendingCall, call_follower, call_leader_interruptible};
use crate::services::rpc::row_codec::RowEncoding;
use crate::services::rpc::stream_reader::read_result;
use crate::services::wait::{boxed, unless_interrupted};
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::side_effects::SideEffects;
use crate::transactions::txn::commit::forwarded_write;

/// The reason that an attempt has produced neither the statement's result nor its error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Miss {
    /// The recipient does not serve the replica set, and has not executed the request.
    NotServing,
    /// The leader has confirmed that the request has changed nothing.
    NotExecuted,
    /// The request may have been executed.
    NoResponse,
    /// The request was executed, but the stream of its rows was lost.
    RowsLost,
    Declined(Reason),
}

/// The result of an attempt: a value, a reason for another attempt, or the statement's error.
pub type Attempt<T> = SqlResult<Result<T, Miss>>;

/// The replica that gets a request. A leader must respond, or send a keepalive, by the given time.
#[derive(Clone, Copy)]
pub enum Recipient {
    Leader(Mono),
    /// The leader, which also commits the statement.
    CommittingLeader(Mono),
    Follower(InstanceId),
}

/// A response whose changes and rows have not reached the session yet.
pub struct Reply {
    pub executed: Box<Executed>,
    encoding: RowEncoding,
    /// Whether the request could commit writes.
    may_commit: bool,
}

/// A statement that runs on a replica of `group`.
#[derive(Clone, Copy)]
pub struct RemoteCall<'a> {
    pub instance: &'a InstanceHandle,
    pub call: &'a Call<'a>,
    pub effects: &'a SideEffects,
    pub group: GroupId,
}

impl RemoteCall<'_> {
    /// Returns the request for the leader, which asks for the rows in the encoding that suits
    /// `sink`. `user_code` is set for a delegated statement.
    ///
    /// # Errors
    /// `54000` if the statement is too large, or `0A000` if it reads a system view of its session.
    #[inline]
    pub fn request(
        self,
        user_code: Option<Box<UserCode>>,
        sink: &dyn RowSink,
    ) -> SqlResult<Arc<Execute>> {
        let RemoteCall { instance, call, effects, group } = self;
        let mut execution = execution_of(call, effects)?;
        (execution.formats, execution.user_code) = (message_formats(call, sink), user_code);
        check_size(call.prepared, &execution)?;
        let statement = statement_of(instance, call)?;
        Ok(Arc::new(Execute {
            group,
            session: session_of(call.context, [&**call.prepared]),
            transaction: call.context.transaction.as_ref().map(|own| own.progress(group)),
            statements: list_of(statement),
            executions: list_of(execution),
            is_format4: format4::applies(instance.borrow().replicas.cluster_format()),
            ..Execute::default()
        }))
    }

    /// Sends `request` to `recipient`, and [accepts](RemoteCall::accept) the reply.
    pub async fn execute(
        self,
        request: Arc<Execute>,
        recipient: Recipient,
        rows: &mut dyn RowSink,
    ) -> Attempt<StatementOutput> {
        match self.send(request, recipient, rows).await? {
            Ok(reply) => self.accept(reply, rows).await,
            Err(miss) => Ok(Err(miss)),
        }
    }

    /// Sends `request` to `recipient`, and passes the rows that precede the reply to `rows`.
    /// Restarts `rows` if there is no reply.
    ///
    /// # Errors
    /// The error of the interrupt or of `rows`, or `08007` if a commit was interrupted.
    pub async fn send(
        self,
        mut request: Arc<Execute>,
        recipient: Recipient,
        rows: &mut dyn RowSink,
    ) -> Attempt<Reply> {
        let RemoteCall { instance, call, effects, group } = self;
        let Call { prepared, params, context, interrupt } = *call;
        let encoding = RowEncoding::of(&request.executions[0], prepared);
        let statement =
            Statement { prepared, params, context, side_effects: effects, receipt: None };
        let response = match recipient {
            Recipient::CommittingLeader(deadline) => {
                let request = RequestKind::Execute(request);
                let call = || forwarded_write::call(instance, group, request, deadline, interrupt);
                Ok(boxed(call).await)
            }
            // The session needs the progress of user code even after an interrupt.
            Recipient::Leader(deadline) if request.has_user_code() => {
                let request = RequestKind::Execute(request);
                let call =
                    || call_leader_interruptible(instance, group, request, deadline, interrupt);
                Ok(boxed(call).await)
            }
            Recipient::Leader(deadline) => {
                let inbox = Inbox::new(instance, statement, &mut request, rows);
                let request = RequestKind::Execute(request);
                let pending = PendingCall::to_leader(instance, group, request, deadline);
                let pending = pin!(unless_interrupted(interrupt, pending));
                inbox.receive_until(pending, interrupt, rows).await
            }
            Recipient::Follower(follower) => {
                let inbox = Inbox::new(instance, statement, &mut request, rows);
                let pending = boxed(|| async {
                    let request = RequestKind::Execute(request);
                    let response = call_follower(instance, follower, group, request).await;
                    response.map_or(RpcOutcome::NotExecuted, RpcOutcome::Response)
                });
                let pending = pin!(unless_interrupted(interrupt, pending));
                inbox.receive_until(pending, interrupt, rows).await
            }
        };
        let may_commit = matches!(recipient, Recipient::CommittingLeader(_));
        let reply = match response {
            Ok(response) => self.reply(response, encoding, may_commit),
            Err(error) if error.state == SqlState::SerializationFailure => Ok(Err(Miss::RowsLost)),
            Err(error) => return Err(error),
        };
        if !matches!(reply, Ok(Ok(_))) {
            rows.restart();
        }
        reply
    }

    /// Interprets the `response` to a request whose rows have this `encoding`. `None` stands for an
    /// interrupted wait. Has the errors of [`RemoteCall::send`].
    #[inline]
    pub fn reply(
        self,
        response: Option<RpcOutcome>,
        encoding: RowEncoding,
        may_commit: bool,
    ) -> Attempt<Reply> {
        Ok(match response {
            Some(RpcOutcome::Response(response)) => match response.into_executed() {
                Ok(executed) => Ok(Reply { executed, encoding, may_commit }),
                Err(ResponseKind::LogPosition { .. }) => Err(Miss::NotExecuted),
                Err(_) => Err(Miss::NotServing),
            },
            Some(RpcOutcome::NotExecuted) => Err(Miss::NotServing),
            Some(RpcOutcome::Unknown) => Err(Miss::NoResponse),
            // The request was already sent, so a write may have committed despite the interrupt.
            None => {
                let cause = self.call.interrupt.check().err().filter(|_| !may_commit);
                return Err(cause.unwrap_or_else(outcome_unknown));
            }
        })
    }

    /// Applies the changes of `reply` to the session, and sends its rows to `rows`. Returns the
    /// rest of the statement's output. Restarts `rows` if another attempt can follow.
    ///
    /// # Errors
    /// The statement's error, whose notices are left with the session. `08007` if the statement has
    /// committed, but its result cannot be delivered.
    pub async fn accept(self, reply: Reply, rows: &mut dyn RowSink) -> Attempt<StatementOutput> {
        let RemoteCall { instance, call, effects, group } = self;
        let Reply { mut executed, encoding, may_commit } = reply;
        // The changes come first, because they can affect the format of the rows.
        let applied = executed.changes.take().map_or(Ok(()), |changes| {
            effects.mark_session(call.context);
            call.context.apply(*changes)
        });
        let Some(mut output) = executed.outputs.pop() else {
            rows.restart();
            return self.end_without_output(executed.end);
        };
        instance.borrow_mut().observe_report(group, output.report);
        let has_writes = !call.prepared.access.relations.writes.is_empty();
        let has_committed = may_commit && (executed.has_committed || has_writes);
        // A cancellation comes too late for a statement that has committed.
        let interrupt = if has_committed { &Interrupt::default() } else { call.interrupt };
        let shipment = std::mem::take(&mut output.rows);
        match applied.and(read_result(instance, shipment, encoding, interrupt, rows).await) {
            Ok(()) => Ok(Ok(output)),
            Err(error) if has_committed => Err(result_not_sent(&error)),
            Err(error) if error.state == SqlState::SerializationFailure => {
                rows.restart();
                Ok(Err(if may_commit { Miss::NotExecuted } else { Miss::RowsLost }))
            }
            Err(error) => Err(error),
        }
    }

    #[cold]
    fn end_without_output<T>(self, end: End) -> Attempt<T> {
        match end {
            End::Declined(reason) => Ok(Err(Miss::Declined(reason))),
            End::Failed { error, notices } => {
                self.call.context.routines.notices.borrow_mut().extend(notices);
                // The recipient does not know why the statement was canceled.
                if error.state == SqlState::QueryCanceled {
                    self.call.interrupt.check()?;
                }
                Err(error)
            }
            End::Done | End::Voted { .. } => Err(SqlError::internal("the response has no result")),
        }
    }
}
