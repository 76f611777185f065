//! Batches: pipelined executions that run ahead of their `Execute` messages.
//!
//! Drivers send a batch as many `Bind` and `Execute` messages before one `Sync`. Each execution
//! would take its own round trips to the replica sets of its rows. The first `Execute` therefore
//! looks ahead in the input, and runs the executions that follow it too:
//!
//! ```text
//!   Bind Execute        Bind Execute      Bind Execute      Sync
//!        runs 1 to 3         reply only        reply only
//! ```
//! All messages are still processed and answered in order. They belong to one transaction, so an
//! error in any of them also undoes the work that was done ahead of time. A batch that is a whole
//! implicit transaction may have committed by then, so such an error becomes `08007`.
//!
//! The engine [forwards](Engine::execute_batch) the executions together. Those of a plain `INSERT`
//! are merged into one statement instead, because even one row can need several replica sets for
//! its sequence, its unique keys and its parents. If the merged statement fails, the executions run
//! one by one, so that the right one reports the error. They get other sequence values then, so if
//! none of them fails, the last one reports it.

use std::collections::VecDeque;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{BoundedRows, CommandTag};
use basalt_parser::ForwardMode;
use basalt_pgwire::{Bind, Message, Target};
use basalt_plan::Prepared;
use basalt_types::{Datum, SqlType};

use crate::engine::{BatchResult, BoundStatement, CommandCompletion, Engine, InterruptReason};
use crate::execution::{self, Execution, RowDestination, complete};
use crate::extended_query::{check_counts, fill_parameters};
use crate::message_loop::{Session, execution};
use crate::portal::Portal;
use crate::result_rows::ResultFormats;
use crate::transaction_block::TransactionBlock;
use crate::{query_text, runner};

/// The maximum number of executions in a batch, and of the bytes of their messages.
pub const BATCH_EXECUTIONS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 128 << 10;
/// The maximum size of the result rows of a batch, in bytes.
pub const BATCH_RESULT_BYTES_MAX: usize = 512 << 10;
/// The number of executions that may be examined for each that runs ahead. It keeps the cost linear
/// if batches keep ending early.
const LOOKAHEAD_RATIO_MAX: usize = 4;

/// The executions ahead in the input that a batch has dealt with.
#[derive(Debug, Default)]
pub(super) struct BatchState {
    /// The results of the next executions.
    results: VecDeque<SqlResult<BatchResult>>,
    /// The number of executions after those that must run one by one.
    unbatched: usize,
    /// The error with which the last of them fails, unless it has one of its own.
    error: Option<Box<SqlError>>,
}

impl BatchState {
    pub fn is_empty(&self) -> bool {
        self.results.is_empty() && self.unbatched == 0
    }

    /// Returns whether an execution ahead in the input is due to report an error.
    pub fn has_error(&self) -> bool {
        self.error.is_some()
    }
}

impl<E: Engine> Session<E> {
    /// Returns whether it can pay to look for executions after one of `prepared`.
    pub(super) fn may_start_batch(&self, prepared: &Prepared) -> bool {
        prepared.may_be_merged() || prepared.may_run_ahead() && !self.engine.is_home(&self.context)
    }

    /// Executes `prepared`, the statement of the portal `name`, as part of a batch if possible.
    /// Returns whether its reply has been written.
    pub(super) async fn execute_in_batch(
        &mut self,
        name: &str,
        prepared: &Arc<Prepared>,
    ) -> SqlResult<bool> {
        if self.batch.is_empty() {
            self.batch = self.run_batch(name, prepared).await?;
            self.client.journal.record_batch(&self.context);
        }
        let Some(result) = self.batch.results.pop_front() else {
            self.batch.unbatched = self.batch.unbatched.saturating_sub(1);
            let is_last = self.batch.unbatched == 0;
            return match self.batch.error.take_if(|_| is_last) {
                Some(error) => Box::pin(self.fail_batch(name, prepared, *error)).await,
                None => Ok(false),
            };
        };
        let Portal { params, formats, .. } = self.portals.get_mut(name)?;
        let execution = execution(&self.context, &self.settings, prepared, params, formats);
        let execution = Execution { result: Some(&result), ..execution };
        let (client, engine) = (&mut self.client, &*self.engine);
        let tag = execution::run(client, engine, execution, RowDestination::Reply).await?;
        complete(client, tag);
        Ok(true)
    }

    /// Runs the execution of the portal `name` together with those that follow it.
    async fn run_batch(&mut self, name: &str, prepared: &Arc<Prepared>) -> SqlResult<BatchState> {
        if self.client.encoding.converts() || self.producer.is_some() {
            return Ok(BatchState::default());
        }
        let params = self.portals.get_mut(name)?.params.clone();
        let mut batch = vec![BoundStatement { prepared: prepared.clone(), params }];
        let reaches_sync = self.peek_executions(&mut batch);
        let examined = batch.len();
        self.retain_runnable(&mut batch).await;
        let is_same = |next: &&BoundStatement| Arc::ptr_eq(&next.prepared, &batch[0].prepared);
        let repetitions = batch.iter().take_while(is_same).count();
        let mut state = BatchState::default();
        if repetitions > 1 && repetitions == batch.len() && batch[0].prepared.may_be_merged() {
            state = self.merge_inserts(batch).await?;
        } else if batch.len() > 1 {
            let timeout = self.settings.borrow().timeouts().statement;
            let is_last = reaches_sync
                && batch.len() == examined
                && name.is_empty()
                && self.block.as_ref().is_some_and(TransactionBlock::is_new_and_implicit);
            let (client, engine) = (&mut self.client, &*self.engine);
            match execution::run_batch(client, engine, &self.context, &batch, is_last, timeout)
                .await
            {
                Ok(results) => state.results = results.into(),
                Err(error) if error == InterruptReason::TimedOut.error() => {}
                Err(error) => return Err(error),
            }
            if state.results.is_empty() && repetitions > 1 && batch[0].prepared.may_be_merged() {
                batch.truncate(repetitions);
                state = self.merge_inserts(batch).await?;
            }
        }
        if state.unbatched == 0 && state.results.len() * LOOKAHEAD_RATIO_MAX < examined {
            state.unbatched = examined.div_ceil(LOOKAHEAD_RATIO_MAX);
        }
        Ok(state)
    }

    /// Gives the executions in `batch` their current plans, and ends it before the first that may
    /// not run ahead. If that one fails, it does so again at its own `Execute` message.
    async fn retain_runnable(&mut self, batch: &mut Vec<BoundStatement>) {
        let mut known: Option<(Arc<Prepared>, Arc<Prepared>)> = None;
        for at in 0..batch.len() {
            let stored = batch[at].prepared.clone();
            let current = match known.take().filter(|(last, _)| Arc::ptr_eq(last, &stored)) {
                Some((_, current)) => Some(current),
                None => self.runnable_plan(&stored).await,
            };
            let Some(current) = current else { return batch.truncate(at) };
            batch[at].prepared = current.clone();
            known = Some((stored, current));
        }
    }

    /// Returns the current plan of `stored`, or `None` if it may not run ahead.
    async fn runnable_plan(&mut self, stored: &Arc<Prepared>) -> Option<Arc<Prepared>> {
        let current = self.revalidate(stored).await.ok()?;
        // Only a statement on its own can tell that it would have to be forwarded.
        let forward = current.access.forward.unwrap_or(self.settings.borrow().routing().forward);
        let is_runnable = forward == ForwardMode::On
            && current.may_run_ahead()
            && SqlType::are_identical(&current.params, &stored.params)
            && !runner::reads_session_views(&current)
            && self.check_may_run(&current).is_ok();
        is_runnable.then_some(current)
    }

    /// Runs the executions of one `INSERT` as a single statement.
    async fn merge_inserts(&mut self, batch: Vec<BoundStatement>) -> SqlResult<BatchState> {
        basalt_runtime::sometimes!("session: pipelined inserts run as one statement");
        let count = batch.len();
        let merged = Arc::new(batch[0].prepared.with_parameter_sets(count));
        let params: Vec<Datum> = batch.into_iter().flat_map(|bound| bound.params).collect();
        let formats = ResultFormats::default();
        let execution = execution(&self.context, &self.settings, &merged, &params, &formats);
        let too_large = || SqlError::new(SqlState::OutOfMemory, "the batch has too many results");
        let mut rows = BoundedRows::new(BATCH_RESULT_BYTES_MAX, too_large);
        match execution::collect(&mut self.client, &*self.engine, execution, &mut rows).await {
            Ok(_) => {
                let mut rows = rows.into_rows().into_iter();
                let result = |_| {
                    let tag = CommandTag::Insert(1).into();
                    let completion = CommandCompletion { tag, notices: Vec::new() };
                    Ok(BatchResult { rows: rows.next().into_iter().collect(), completion })
                };
                Ok(BatchState { results: (0..count).map(result).collect(), ..Default::default() })
            }
            Err(error) if applies_to_every_row(&error) => Err(error),
            Err(error) => {
                self.roll_back_statement();
                let is_about_values = error.state.is_data_error()
                    || error.state == SqlState::InsufficientPrivilege
                    || error.state == SqlState::WithCheckOptionViolation;
                let error = is_about_values.then(|| error.into());
                Ok(BatchState { unbatched: count, error, ..BatchState::default() })
            }
        }
    }

    /// Runs the last execution of a merged statement that has failed with `error`. Returns the
    /// execution's own error if it has one, and otherwise `error`.
    async fn fail_batch(
        &mut self,
        name: &str,
        prepared: &Arc<Prepared>,
        error: SqlError,
    ) -> SqlResult<bool> {
        let current = self.revalidate(prepared).await?;
        self.check_may_run(&current)?;
        let Portal { params, formats, .. } = self.portals.get_mut(name)?;
        let execution = execution(&self.context, &self.settings, &current, params, formats);
        execution::run(&mut self.client, &*self.engine, execution, RowDestination::Reply).await?;
        Err(error)
    }

    /// Appends the executions that come next in the input to `batch`, and returns whether `Sync`
    /// follows them. Waits for no further input.
    fn peek_executions(&mut self, batch: &mut Vec<BoundStatement>) -> bool {
        while self.client.connection.buffered_bytes() < BATCH_BYTES_MAX
            && let Some(bytes) = self.client.shared.take_input()
        {
            self.client.connection.push(bytes);
        }
        // At the home, the only gain is that of merging.
        let only = self.engine.is_home(&self.context).then(|| batch[0].prepared.clone());
        let mut bound = None;
        for frame in self.client.connection.peek_frames(BATCH_BYTES_MAX) {
            let continues = match frame.message() {
                // Some drivers parse the unnamed statement again for every execution.
                Ok(Message::Parse { name: "", sql, types }) => {
                    self.named("").is_some_and(|known| {
                        let declared = known.declared_params.iter().copied().map(Ok);
                        let range = query_text::only_statement(sql).ok().flatten();
                        range.is_some_and(|range| sql[range] == *known.text)
                            && types.iter().map(|oid| self.parameter_type(oid)).eq(declared)
                            && self.parameter_domains(types).is_none()
                            && self.statements().domains("").is_none()
                    })
                }
                Ok(Message::Bind(bind)) if bound.is_none() => {
                    bound = self.bind_ahead(&bind).filter(|next| {
                        only.as_ref().is_none_or(|only| Arc::ptr_eq(only, &next.prepared))
                    });
                    bound.is_some()
                }
                Ok(Message::Describe(Target::Portal("")) | Message::Flush) => true,
                Ok(Message::Execute { portal: "", max_rows }) => match bound.take() {
                    Some(next) if max_rows == 0 || next.prepared.columns.is_none() => {
                        batch.push(next);
                        batch.len() < BATCH_EXECUTIONS_MAX
                    }
                    _ => false,
                },
                Ok(Message::Sync) => return bound.is_none(),
                _ => false,
            };
            if !continues {
                break;
            }
        }
        false
    }

    fn named(&self, name: &str) -> Option<Arc<Prepared>> {
        self.statements().get(name).ok()?.clone()
    }

    /// Decodes a `bind` of the unnamed portal. Returns `None` if it fails or may not run ahead.
    fn bind_ahead(&self, bind: &Bind<'_>) -> Option<BoundStatement> {
        let prepared = self.named(bind.statement).filter(|_| bind.portal.is_empty());
        let prepared = prepared.filter(|prepared| prepared.may_run_ahead())?;
        // Checking a domain runs a statement.
        if self.statements().domains(bind.statement).is_some() {
            return None;
        }
        let (types, context) = (&prepared.params, self.text_context());
        check_counts(bind, types.len(), prepared.columns.as_ref().map_or(0, Vec::len)).ok()?;
        let (values, formats) = (bind.parameters, bind.parameter_formats);
        let mut params = Vec::with_capacity(types.len());
        fill_parameters(&mut params, values, formats, types, &context, self.client.encoding)
            .ok()?;
        crate::row_handles::resolve(&self.context, types, &mut params).ok()?;
        Some(BoundStatement { prepared, params })
    }
}

/// Returns whether `error` of a merged statement would not be avoided by inserting fewer rows.
fn applies_to_every_row(error: &SqlError) -> bool {
    let is_fatal = matches!(&error.state.code()[..2], "08" | "40" | "57");
    // Each execution is entitled to its own `statement_timeout`.
    let is_avoidable = error.is_table_changed() || *error == InterruptReason::TimedOut.error();
    is_fatal && !is_avoidable || error.state == SqlState::LockNotAvailable
}
