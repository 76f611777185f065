//! Resolution of the async calls that suspend a statement.

use std::pin::pin;
use std::rc::Rc;

use basalt_base::{GroupId, SqlError, SqlResult, TableId};
use basalt_cluster::activity::WaitEvent;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, SessionContext};
use basalt_shard::sequences;
use basalt_types::sequence::SequenceValue;
use basalt_types::{Datum, SqlType, quote_identifier};

use super::async_calls::{ActivitySnapshot, AsyncCall, AsyncCallState};
use crate::ddl::message::SequenceOperation;
use crate::ddl::owners::Owners;
use crate::errors::{self, outcome_unknown, starting};
use crate::monitor::activity::collect_activity;
use crate::monitor::signals;
use crate::rpc::client;
use crate::rpc::message::{ForwardedStatement, RequestKind, ResponseKind};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::wait::{self, unless_interrupted};

impl AsyncCallState {
    /// Performs the work deferred until just before the statement writes or responds: releases
    /// surplus advisory locks, and sleeps for [`AsyncCallState::sleep_due`] unless `interrupt` is
    /// raised.
    pub async fn run_deferred_work(
        &self,
        instance: &InstanceHandle,
        context: &SessionContext,
        interrupt: &Interrupt,
    ) {
        let pid = context.values.backend_pid;
        self.advisory.release_surplus(instance, pid).await;
        let Some(due) = self.sleep_due() else { return };
        let end = {
            let state = &mut *instance.borrow_mut();
            state.begin_wait(pid, WaitEvent::Sleep, None);
            state.now.mono + due
        };
        // Poll if the statement was forwarded, because an interrupt does not wake its task.
        while interrupt.reason().is_none() && instance.borrow().now.mono < end {
            let poll_timer = {
                let state = &mut *instance.borrow_mut();
                let next = state.now.mono + wait::INTERRUPT_POLL_INTERVAL;
                state.deadline(if context.is_remote { next.min(end) } else { end })
            };
            unless_interrupted(interrupt, pin!(poll_timer)).await;
        }
        instance.borrow_mut().monitor.wait_events.end(pid);
        self.slept.set(self.slept.get() + due);
    }

    /// Resolves the async call that suspended the statement, and caches its result for the next
    /// attempt.
    ///
    /// # Errors
    /// `42501` if the user may not signal the target session, the error of a lock or sequence call,
    /// or the error of `interrupt`.
    pub async fn resolve(
        &self,
        instance: &InstanceHandle,
        context: &SessionContext,
        pending_call: AsyncCall,
        interrupt: &Interrupt,
    ) -> SqlResult<()> {
        match pending_call {
            AsyncCall::Activity => {
                let (activity, warning) = collect_activity(instance, interrupt).await?;
                self.warnings.borrow_mut().extend(warning);
                let blocking_pids = activity.blocking_pids();
                let activity = Rc::new(activity);
                *self.activity_snapshot.borrow_mut() =
                    Some(ActivitySnapshot { activity, blocking_pids });
            }
            AsyncCall::Signal { pid, signal } => {
                let sent = signals::send(instance, pid, signal.clone(), interrupt);
                let (done, warning) = match unless_interrupted(interrupt, sent).await {
                    Some(sent) => sent?,
                    None => (false, None),
                };
                self.warnings.borrow_mut().extend(warning);
                self.signal_results.borrow_mut().insert((pid, signal), done);
            }
            AsyncCall::SetSequence { sequence, at } => {
                let SequenceValue { last, is_called } = at;
                let owners = (context.transaction.as_deref()).map(|transaction| Owners {
                    instance,
                    transaction,
                    interrupt,
                });
                if let Some(owners) = owners.filter(|owners| owners.has_changed(sequence)) {
                    let operation = SequenceOperation::Set { last, is_called };
                    owners.change_sequence(sequence, operation).await?;
                } else {
                    let set = |name: &str| format!("SELECT setval({name}, {last}, {is_called})");
                    let deadline = instance.borrow().leader_wait_deadline();
                    query_sequence(instance, sequence, &set, deadline, interrupt).await?;
                }
                self.set_sequences.borrow_mut().push((sequence, at));
            }
            AsyncCall::Lock(call, waiter) => {
                let warning = self.advisory.execute(instance, call, waiter, interrupt).await?;
                self.warnings.borrow_mut().extend(warning);
            }
        }
        // The statement may have signaled its own session.
        interrupt.check()
    }
}

/// Runs a query on the replica set that owns `sequence`, and returns its single `bigint` column.
/// `query` builds the SQL from the sequence's name as a quoted literal.
///
/// # Errors
/// `08007` if the outcome is unknown, or `57P03` if no leader executed the query by `deadline`.
pub async fn query_sequence(
    instance: &InstanceHandle,
    sequence: TableId,
    query: &dyn Fn(&str) -> String,
    deadline: Mono,
    interrupt: &Interrupt,
) -> SqlResult<Vec<i64>> {
    let (group, statement) = instance.borrow_mut().build_sequence_query(sequence, query)?;
    let request = RequestKind::Statement { group, statement };
    let outcome =
        unless_interrupted(interrupt, client::call_leader(instance, group, request, deadline))
            .await;
    interrupt.check()?;
    match outcome {
        Some(RpcOutcome::Response(ResponseKind::Rows { rows, .. })) => {
            let mut values = Vec::new();
            rows.for_each_row(&[SqlType::Int8], |row| {
                values.extend(row.iter().filter_map(|value| match value {
                    Datum::Int8(value) => Some(*value),
                    _ => None,
                }));
                Ok(())
            })?;
            Ok(values)
        }
        Some(RpcOutcome::Response(ResponseKind::Failed(error))) => Err(error),
        Some(RpcOutcome::NotExecuted) => Err(errors::no_leader(group)),
        _ => Err(outcome_unknown()),
    }
}

impl State {
    /// Builds an internal statement on the sequence `id`, and returns it with the replica set that
    /// owns the sequence. `query` produces the SQL text from the sequence's name as a quoted
    /// literal.
    fn build_sequence_query(
        &mut self,
        id: TableId,
        query: &dyn Fn(&str) -> String,
    ) -> SqlResult<(GroupId, ForwardedStatement)> {
        let ring = &self.ring.as_ref().ok_or_else(starting)?.state;
        let table = ring.catalog.by_id(id).ok_or_else(SqlError::table_changed)?;
        let (bucket, _) = sequences::row_location(table, ring.bucket_count(table))?;
        let group = self.bucket_map.owner(bucket);
        let name = format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name));
        let mut forwarded =
            ForwardedStatement::as_superuser(query(&format!("'{}'", name.replace('\'', "''"))));
        let context = self.forwarded_context(&forwarded)?;
        let prepared = self.prepare(&context, &forwarded.sql, &[])?;
        forwarded.definitions.clone_from(&prepared.access.definitions);
        Ok((group, forwarded))
    }
}
