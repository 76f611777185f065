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

use super::async_calls::{ClusterAccess, Question, Seen};
use crate::errors::{self, outcome_unknown, starting};
use crate::monitor::activity::gather;
use crate::monitor::signals;
use crate::rpc::client;
use crate::rpc::message::{Forwarded, RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait::{self, unless_interrupted};

impl ClusterAccess {
    /// Performs the work deferred until just before the statement writes or responds: releases
    /// surplus advisory locks, and sleeps for [`AsyncCallState::sleep_due`] unless `interrupt` is
    /// raised.
    pub async fn settle(&self, me: &Shared, context: &SessionContext, interrupt: &Interrupt) {
        let pid = context.values.backend_pid;
        self.advisory.give_back(me, pid).await;
        let Some(due) = self.sleep_due() else { return };
        let end = {
            let state = &mut *me.borrow_mut();
            state.begin_wait(pid, WaitEvent::Sleep, None);
            state.now.mono + due
        };
        // Poll if the statement was forwarded, because an interrupt does not wake its task.
        while interrupt.reason().is_none() && me.borrow().now.mono < end {
            let look = {
                let state = &mut *me.borrow_mut();
                let next = state.now.mono + wait::LOCK_LOOK;
                state.deadline(if context.is_elsewhere { next.min(end) } else { end })
            };
            unless_interrupted(interrupt, pin!(look)).await;
        }
        me.borrow_mut().waits.end(pid);
        self.slept.set(self.slept.get() + due);
    }

    /// Resolves the async call that suspended the statement, and caches its result for the next
    /// attempt.
    ///
    /// # Errors
    /// `42501` if the user may not signal the target session, the error of a lock or sequence call,
    /// or the error of `interrupt`.
    pub async fn ask(
        &self,
        me: &Shared,
        question: Question,
        interrupt: &Interrupt,
    ) -> SqlResult<()> {
        match question {
            Question::Activity => {
                let (activity, warning) = gather(me, interrupt).await?;
                self.warnings.borrow_mut().extend(warning);
                let blocking_pids = activity.blocking_pids();
                let activity = Rc::new(activity);
                *self.seen.borrow_mut() = Some(Seen { activity, blocking_pids });
            }
            Question::Signal { pid, signal } => {
                let sent = signals::send(me, pid, signal.clone(), interrupt);
                let (done, warning) = match unless_interrupted(interrupt, sent).await {
                    Some(sent) => sent?,
                    None => (false, None),
                };
                self.warnings.borrow_mut().extend(warning);
                self.answers.borrow_mut().insert((pid, signal), done);
            }
            Question::SetSequence { sequence, at } => {
                let SequenceValue { last, is_called } = at;
                let set = |name: &str| format!("SELECT setval({name}, {last}, {is_called})");
                let deadline = me.borrow().patience_ends();
                ask_sequence(me, (sequence, &set), deadline, interrupt).await?;
                self.set_sequences.borrow_mut().push((sequence, at));
            }
            Question::Lock(call, waiter) => {
                let warning = self.advisory.ask(me, call, waiter, interrupt).await?;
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
pub async fn ask_sequence(
    me: &Shared,
    (sequence, query): (TableId, &dyn Fn(&str) -> String),
    deadline: Mono,
    interrupt: &Interrupt,
) -> SqlResult<Vec<i64>> {
    let (group, statement) = me.borrow_mut().about_sequence(sequence, query)?;
    let request = RequestKind::Statement { group, statement };
    let answer =
        unless_interrupted(interrupt, client::ask_leader(me, group, request, deadline)).await;
    interrupt.check()?;
    match answer {
        Some(Answer::Response(ResponseKind::Rows { rows, .. })) => {
            let mut values = Vec::new();
            rows.each(&[SqlType::Int8], |row| {
                values.extend(row.iter().filter_map(|value| match value {
                    Datum::Int8(value) => Some(*value),
                    _ => None,
                }));
                Ok(())
            })?;
            Ok(values)
        }
        Some(Answer::Response(ResponseKind::Failed(error))) => Err(error),
        Some(Answer::NotDone) => Err(errors::no_leader(group)),
        _ => Err(outcome_unknown()),
    }
}

impl State {
    /// Builds a query on the sequence `id`, and returns it with the replica set that must execute
    /// it.
    fn about_sequence(
        &mut self,
        id: TableId,
        query: &dyn Fn(&str) -> String,
    ) -> SqlResult<(GroupId, Forwarded)> {
        let ring = &self.ring.as_ref().ok_or_else(starting)?.state;
        let table = ring.catalog.by_id(id).ok_or_else(SqlError::table_changed)?;
        let (bucket, _) = sequences::place(table, ring.bucket_count(table))?;
        let group = self.routes.owner(bucket);
        let name = format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name));
        let mut asked = Forwarded::of_admin(query(&format!("'{}'", name.replace('\'', "''"))));
        let context = self.forwarded_context(&asked)?;
        let prepared = self.prepare(&context, &asked.sql, &[])?;
        asked.definitions.clone_from(&prepared.touches.definitions);
        Ok((group, asked))
    }
}
