//! Pipelined executions of one `INSERT`, which run as a single statement.
//!
//! Drivers send a batch as many `Bind` and `Execute` messages before one `Sync`. Each execution
//! would take its own round trips to the replica sets of its row and its sequence. The first
//! `Execute` therefore looks ahead in the input, and inserts the rows of the executions that follow
//! it too:
//!
//! ```text
//!   Bind Execute      Bind Execute      Bind Execute      Sync
//!        rows 1 to 3       reply only        reply only
//! ```
//! All messages are still processed and answered in order. They belong to one transaction, so an
//! error in any of them also undoes the rows that were inserted ahead of time. If the combined
//! statement fails, the executions run one by one, so that the right one reports the error. They
//! get other sequence values than the batch, so if none of them fails, the last one reports it.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::ForwardMode;
use basalt_pgwire::{Message, Target};
use basalt_plan::Prepared;
use basalt_types::Datum;

use crate::engine::{Engine, InterruptReason};
use crate::execution::{self, RowDestination};
use crate::extended_query::{check_counts, fill_parameters, parameter_type};
use crate::message_loop::{Session, execution};
use crate::query_text;
use crate::result_rows::ResultFormats;

/// The maximum number of executions in a batch, and of the bytes of their messages.
const BATCH_ROWS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 128 << 10;

/// The executions ahead in the input that a batch has dealt with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum BatchState {
    #[default]
    None,
    /// This many executions have already inserted their rows.
    Inserted(usize),
    /// This many executions must run one by one. The last one fails with the given error, if any.
    Failed(usize, Option<Box<SqlError>>),
}

impl BatchState {
    /// Counts one execution, and returns the state that applies to it.
    fn advance(&mut self) -> BatchState {
        let next = match self {
            BatchState::Inserted(count @ 2..) => BatchState::Inserted(*count - 1),
            BatchState::Failed(count @ 2.., error) => BatchState::Failed(*count - 1, error.take()),
            _ => BatchState::None,
        };
        std::mem::replace(self, next)
    }
}

impl<E: Engine> Session<E> {
    /// Executes `prepared`, the statement of the portal `name`, as part of a batch if possible.
    /// Returns whether its row has been inserted.
    pub(super) async fn insert_in_batch(
        &mut self,
        name: &str,
        prepared: &Arc<Prepared>,
    ) -> SqlResult<bool> {
        match self.batch.advance() {
            BatchState::Inserted(_) => return Ok(true),
            BatchState::Failed(_, None) => return Ok(false),
            BatchState::Failed(_, Some(error)) => {
                return Box::pin(self.fail_batch(name, prepared, *error)).await;
            }
            BatchState::None => {}
        }
        // Only a statement with a text can tell that it would have to be forwarded.
        let forward = prepared.access.forward.unwrap_or(self.settings.borrow().routing().forward);
        if forward != ForwardMode::On || self.client.encoding.converts() {
            return Ok(false);
        }
        let current = self.revalidate(prepared).await?;
        let mut params = self.portals.get_mut(name)?.params.clone();
        let following = self.peek_executions(prepared, &mut params);
        if following == 0 || !current.may_be_batched() || current.params != prepared.params {
            return Ok(false);
        }
        self.check_may_run(&current)?;
        basalt_runtime::sometimes!("session: pipelined inserts run as one statement");
        let batch = Arc::new(current.with_parameter_sets(1 + following));
        let formats = ResultFormats::default();
        let execution = execution(&self.context, &self.settings, &batch, &params, &formats);
        match execution::run(&mut self.client, &*self.engine, execution, RowDestination::Reply)
            .await
        {
            Ok(_) => self.batch = BatchState::Inserted(following),
            Err(error) if applies_to_every_row(&error) => return Err(error),
            Err(error) => {
                self.roll_back_statement();
                let is_about_values = error.state.is_data_error()
                    || error.state == SqlState::InsufficientPrivilege
                    || error.state == SqlState::WithCheckOptionViolation;
                self.batch = BatchState::Failed(following, is_about_values.then(|| error.into()));
            }
        }
        Ok(matches!(self.batch, BatchState::Inserted(_)))
    }

    /// Runs the last execution of a batch that has failed with `error`. Returns the execution's own
    /// error if it has one, and otherwise `error`.
    async fn fail_batch(
        &mut self,
        name: &str,
        prepared: &Arc<Prepared>,
        error: SqlError,
    ) -> SqlResult<bool> {
        let current = self.revalidate(prepared).await?;
        self.check_may_run(&current)?;
        let (params, formats) = (&self.portals.get_mut(name)?.params, ResultFormats::default());
        let execution = execution(&self.context, &self.settings, &current, params, &formats);
        execution::run(&mut self.client, &*self.engine, execution, RowDestination::Reply).await?;
        Err(error)
    }

    /// Appends the parameters of the executions of `prepared` that come next in the input to
    /// `params`, and returns their number. Waits for no further input.
    fn peek_executions(&mut self, prepared: &Arc<Prepared>, params: &mut Vec<Datum>) -> usize {
        while self.client.connection.buffered_bytes() < BATCH_BYTES_MAX
            && let Some(bytes) = self.client.shared.take_input()
        {
            self.client.connection.push(bytes);
        }
        let is_named = |name: &str| matches!(self.statements().get(name), Ok(Some(known)) if Arc::ptr_eq(known, prepared));
        let (types, context) = (&prepared.params, self.text_context());
        let (mut count, mut is_bound) = (0, false);
        for frame in self.client.connection.peek_frames(BATCH_BYTES_MAX) {
            let continues = match frame.message() {
                // Some drivers parse the unnamed statement again for every execution.
                Ok(Message::Parse { name: "", sql, types }) => {
                    let declared = prepared.declared_params.iter().copied().map(Ok);
                    let range = query_text::only_statement(sql).ok().flatten();
                    is_named("")
                        && range.is_some_and(|range| sql[range] == *prepared.text)
                        && types.iter().map(parameter_type).eq(declared)
                }
                Ok(Message::Bind(bind)) if !std::mem::replace(&mut is_bound, true) => {
                    let (values, formats) = (bind.parameters, bind.parameter_formats);
                    bind.portal.is_empty()
                        && is_named(bind.statement)
                        && check_counts(&bind, types.len(), 0).is_ok()
                        && fill_parameters(
                            params,
                            values,
                            formats,
                            types,
                            &context,
                            self.client.encoding,
                        )
                        .is_ok()
                }
                Ok(Message::Describe(Target::Portal("")) | Message::Flush) => true,
                Ok(Message::Execute { portal: "", .. }) if std::mem::take(&mut is_bound) => {
                    count += 1;
                    count + 1 < BATCH_ROWS_MAX
                }
                _ => false,
            };
            if !continues {
                break;
            }
        }
        params.truncate((1 + count) * types.len());
        count
    }
}

/// Returns whether `error` of a batch would not be avoided by inserting fewer rows.
fn applies_to_every_row(error: &SqlError) -> bool {
    let is_fatal = matches!(&error.state.code()[..2], "08" | "40" | "57");
    // Each execution is entitled to its own `statement_timeout`.
    let is_avoidable = error.is_table_changed() || *error == InterruptReason::TimedOut.error();
    is_fatal && !is_avoidable || error.state == SqlState::LockNotAvailable
}
