//! The replay of a transaction block after a conflict, a deadlock, a failover, a bucket move or a
//! schema change.
//!
//! Most applications never retry. Their session does it for them: it undoes the transaction, runs
//! the statements of its `journal` again with the same [draws](crate::draws), and compares each
//! answer with the one that the client has received. Spanner's JDBC driver does the same.
//!
//! ```text
//!   client    SELECT → 5    UPDATE → 1    UPDATE ································· → 1    COMMIT
//!   session   SELECT → 5    UPDATE → 1    UPDATE → 40001    SELECT → 5, UPDATE → 1, UPDATE
//! ```
//!
//! Only the last attempt commits. It is an ordinary transaction, and the client has seen exactly its
//! results, so a replay cannot weaken isolation. A commit whose outcome is unknown is no conflict,
//! and is never replayed.
//!
//! If an answer differs but has not been sent yet, as in a pipeline, the new one takes its place.
//! Otherwise the client gets the error, and the statement [reserves](contested_reads) its reads from
//! then on.

pub(crate) mod contested_reads;
pub(crate) mod journal;

use std::sync::Arc;
use std::time::Duration;

use basalt_base::{Reservation, SqlError, SqlResult, SqlState, TableFilter};
use basalt_parser::SessionStmt;
use basalt_pgwire::backend;
use basalt_plan::copy;
use basalt_plan::{Plan, Prepared};
use basalt_runtime::Mono;

use self::journal::{JournalMark, JournalState, Obstacle, Step, is_incidental};
use crate::contention::{Contention, contested_table};
use crate::engine::{Conflict, Engine, InterruptReason, LockReleaseScope, Restart, Tag};
use crate::execution::{self, Execution};
use crate::message_loop::{Session, execution};
use crate::result_rows::ResultFormats;
use crate::retry::{RetryPolicy, RetryScope, is_conflict};
use crate::runner;
use crate::spooled_rows::SpooledRows;
use crate::transaction_block::BlockState;

/// The default size of a journal up to which its transaction can be replayed, in bytes.
pub const REPLAY_BYTES: usize = 8 << 20;
/// The number of replays that follow their failure without a delay.
const IMMEDIATE_REPLAYS: u32 = 2;
/// The time for which a block keeps its row locks while it fails without a rival. The cause may be
/// a schema change that is waiting for them.
const STALL_WITH_LOCKS_MAX: Duration = Duration::from_secs(1);

/// The state of a session before one attempt at a client's statement or at a commit.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    /// The journal, or `None` if the block cannot be replayed up to this point.
    journal: Option<JournalMark>,
    /// The position in the output.
    position: u64,
}

/// The failures of one client statement.
pub(crate) struct Replays {
    contention: Contention,
    retries: RetryPolicy,
    /// The time of the first failure.
    began: Mono,
    /// The first of the latest failures that no other transaction has caused, if there are any.
    stalled_since: Option<Mono>,
    /// The `statement_timeout` of the client's statement, which bounds all its replays.
    timeout: Option<Duration>,
}

impl Replays {
    /// Returns the time that remains at `now`, or fails with `57014` if there is none.
    fn remaining(&self, now: Mono) -> SqlResult<Option<Duration>> {
        match self.timeout.map(|timeout| timeout.saturating_sub(now.since(self.began))) {
            Some(Duration::ZERO) => Err(InterruptReason::TimedOut.error()),
            remaining => Ok(remaining),
        }
    }
}

/// The statements of a conflict that reaches the client.
#[derive(Default)]
pub(crate) struct ConflictSite {
    failed: Option<Arc<Prepared>>,
    changed: Option<Arc<Prepared>>,
    obstacle: Option<Obstacle>,
}

/// The reason that a replay has stopped before its end.
enum Stop {
    /// The replay has failed for a reason of its own, and may succeed if it is repeated.
    Failed(SqlError),
    /// The step with this index has a different answer than the client has received.
    Changed(usize),
}

impl<E: Engine> Session<E> {
    /// Prepares an attempt at the client's statement `prepared`, which has had these `replays`.
    #[inline]
    pub(crate) fn begin_attempt(
        &mut self,
        prepared: &Prepared,
        replays: Option<&Replays>,
    ) -> Attempt {
        let Some(transaction) = &self.context.transaction else { return self.attempt() };
        let journal = &mut self.client.journal;
        let has_gap = transaction.completed_statements() != journal.completed;
        let is_unrecorded = match &prepared.plan {
            Plan::Session(SessionStmt::RollbackTo { .. }) => false,
            Plan::Session(SessionStmt::Show { .. } | SessionStmt::ShowAll) => {
                has_gap || journal.has_computed_settings
            }
            Plan::Session(SessionStmt::SetConstraints { .. }) => {
                has_gap || transaction.deferred_triggers.borrow().has_pending()
            }
            _ => has_gap,
        };
        if let Some(obstacle) =
            Obstacle::of(prepared).or(is_unrecorded.then_some(Obstacle::OtherStatement))
        {
            journal.give_up(obstacle);
        }
        journal.time = self.engine.wall();
        // Without this, a forwarded statement would get the time at which it is executed.
        self.context.statement_time =
            prepared.access.effects.reads_statement_time.then_some(journal.time);
        self.reserve(Some(prepared), replays);
        let mut attempt = self.attempt();
        // The input of a `COPY` and the position of a cursor do not return to their start.
        match &prepared.plan {
            Plan::Copy(plan) if matches!(**plan, copy::Copy::In(_)) => attempt.journal = None,
            Plan::Session(SessionStmt::Fetch { .. }) => attempt.journal = None,
            _ => {}
        }
        attempt
    }

    /// Prepares an attempt to commit the block, which has had these `replays`.
    #[inline]
    pub(crate) fn begin_commit(&mut self, replays: Option<&Replays>) -> Attempt {
        if self.has_gap() {
            self.client.journal.give_up(Obstacle::OtherStatement);
        }
        self.context.statement_time = None;
        self.reserve(None, replays);
        self.attempt()
    }

    /// Returns whether the transaction has completed other statements than the journal has seen.
    #[inline]
    fn has_gap(&self) -> bool {
        let transaction = self.context.transaction.as_ref();
        transaction.is_some_and(|own| own.completed_statements() != self.client.journal.completed)
    }

    #[inline]
    fn attempt(&self) -> Attempt {
        let journal = self.client.journal.is_recording().then(|| self.client.journal.mark());
        let position = self.client.position_of(self.client.out.bytes.len());
        Attempt { journal, position }
    }

    /// Makes `prepared` reserve its reads if that is its habit, if it has had `replays`, or if it
    /// is new.
    #[inline]
    fn reserve(&self, prepared: Option<&Prepared>, replays: Option<&Replays>) {
        let Some(transaction) = &self.context.transaction else { return };
        let mut contested = self.client.sessions.contested_reads.borrow_mut();
        let learned = prepared.and_then(|prepared| contested.reservation(prepared));
        let reservation = match (learned, replays.and_then(|of| of.contention.reservation())) {
            (Some(learned), Some(earned)) => Some(learned.union(earned)),
            // An implicit block sends no result before its end, so a conflict cannot fail it.
            (None, None) => (self.client.sessions.limits.reserves_new_queries
                && self.client.journal.is_recording()
                && self.block.as_ref().is_some_and(|block| block.state == BlockState::Open)
                && prepared.is_some_and(|prepared| contested.count_if_new(prepared)))
            .then_some(Reservation::TENTATIVE),
            (learned, earned) => learned.or(earned),
        };
        transaction.reserve(reservation, &self.context);
    }

    /// Learns from the block that has just committed which of its queries should reserve.
    #[inline]
    pub(crate) fn learn_from_commit(&self) {
        let contested = &mut self.client.sessions.contested_reads.borrow_mut();
        contested.learn_from_block(&self.client.journal, &[], self.engine.wall());
    }

    /// Replays the block up to the `attempt` of the statement `failed`, or of the commit, that has
    /// ended with the conflict `error`. The caller then makes another attempt.
    ///
    /// # Errors
    /// The error for the client, which is usually `error`.
    pub(crate) async fn recover(
        &mut self,
        mut error: SqlError,
        attempt: Attempt,
        failed: Option<&Arc<Prepared>>,
        replays: &mut Option<Box<Replays>>,
    ) -> SqlResult<()> {
        // A `COMMIT` has already tried, and may have found the statement that changed.
        let site = self.conflict.get_or_insert_default();
        site.failed = failed.cloned();
        self.rewind(&error, attempt)
            .await
            .map_err(|cause| cause.unwrap_or_else(|| error.clone()))?;
        let replays = replays.get_or_insert_with(|| {
            let retries = RetryPolicy::new(RetryScope::Routine);
            Box::new(Replays {
                contention: Contention::default(),
                retries,
                began: self.engine.now(),
                stalled_since: None,
                timeout: self.settings.borrow().timeouts().statement,
            })
        });
        if !self.may_replay(&error, replays) {
            return Err(error);
        }
        let block = self.block.as_mut().expect("the journal belongs to a block");
        let (state, mut savepoints) = (block.state, std::mem::take(&mut block.savepoints));
        let mut cause = error.clone();
        // The cursors keep their rows and positions. The replay compares the rows of their queries.
        let cursors =
            self.context.routines.cursors.borrow_mut().set_aside(self.client.journal.cursors_mark);
        self.client.journal.state = JournalState::Paused;
        let last_error = loop {
            match self.replay(&cause, replays).await {
                // A cursor identifies the writes that it may see by the number of a statement.
                Ok(()) if cursors.active_queries().next().is_some() && self.has_gap() => {
                    break Some(error.clone());
                }
                Ok(()) => break None,
                Err(Stop::Failed(next)) if self.may_replay(&next, replays) => cause = next,
                Err(Stop::Failed(next)) => break Some(next),
                Err(Stop::Changed(at)) => {
                    basalt_runtime::sometimes!("replay: an answer has changed");
                    self.blame(at, &error, failed);
                    break Some(error.clone());
                }
            }
        };
        self.context.routines.cursors.borrow_mut().restore(cursors);
        let block = self.block.as_mut().expect("a replay ends no block");
        block.state = state;
        if let Some(error) = last_error {
            // The client may still name its savepoints, although their statements are gone.
            for savepoint in &mut savepoints {
                savepoint.completed_statements = 0;
            }
            block.savepoints = savepoints;
            self.engine.roll_back(&block.transaction);
            self.client.journal.state = JournalState::Lost(match is_conflict(&error) {
                true => error.clone(),
                false => SqlError::new(SqlState::SerializationFailure, "the transaction was lost")
                    .with_detail(format!("Its replay after a conflict failed: {}", error.message)),
            });
            return Err(error);
        }
        basalt_runtime::sometimes!("replay: a transaction continues");
        let journal = &mut self.client.journal;
        (journal.completed, journal.lasting_calls) = (block.transaction.completed_statements(), 0);
        (journal.state, self.conflict) = (JournalState::Recording, None);
        let conflict =
            Conflict { failed: failed.map(|of| &**of), changed: None, is_replayed: true };
        self.engine.record_conflict(&self.context, conflict, &mut error);
        Ok(())
    }

    /// Withdraws the output and the steps of the `attempt` that has failed with `error`.
    ///
    /// # Errors
    /// `None` if the block cannot be replayed, or the error of an earlier reply or an interrupt.
    async fn rewind(&mut self, error: &SqlError, attempt: Attempt) -> Result<(), Option<SqlError>> {
        let Some(block) = &self.block else { return Err(None) };
        let (journal, transaction) = (&self.client.journal, &block.transaction);
        let start = self.client.offset_of(attempt.position);
        let obstacle = match (attempt.journal, start, &journal.state) {
            (None, _, JournalState::Incomplete(obstacle)) => *obstacle,
            (None, ..) => return Err(None),
            // The client can recover at its savepoint, which it could not after a failed replay.
            _ if error.state == SqlState::DeadlockDetected && !block.savepoints.is_empty() => {
                return Err(None);
            }
            _ if self.batch.has_error() || self.producer.is_some() => Obstacle::OtherStatement,
            _ if transaction.past().is_some() => Obstacle::OtherStatement,
            _ if transaction.has_draft() => Obstacle::SchemaChange,
            _ if transaction.lasting_calls.get() != journal.lasting_calls
                || transaction.has_committed_early.get() =>
            {
                Obstacle::LastingEffect
            }
            (_, None, _) => Obstacle::LargeResult,
            (Some(mark), Some(start), _) => {
                self.client.replace_output(start..self.client.out.bytes.len(), &[]);
                self.client.journal.truncate(mark);
                self.client.journal.state = JournalState::Recording;
                self.batch = Default::default();
                // The recorded sequence values are durable only once their replies are final.
                let confirmed = execution::wait_for_barriers(&mut self.client, &*self.engine, None);
                return confirmed.await.map_err(Some);
            }
        };
        self.conflict.get_or_insert_default().obstacle = Some(obstacle);
        Err(None)
    }

    /// Returns whether the statement that has had these `replays` gets another after `error`.
    fn may_replay(&self, error: &SqlError, replays: &mut Replays) -> bool {
        let is_contended = replays.contention.record(error);
        let timeout = self.client.sessions.limits.retry_timeout;
        let now = self.engine.now();
        let is_recent = replays.retries.allows_within(error, now, timeout);
        if is_contended {
            // The time spent on conflicts must not count against a later failover or schema change.
            replays.retries.reset_time_limit();
            replays.stalled_since = None;
        } else {
            replays.stalled_since.get_or_insert(now);
        }
        (is_contended || is_recent) && !self.client.has_failed()
    }

    /// Notes that the answer of the step `at` has changed after the conflict `error` of the
    /// statement `failed`, or of the commit.
    fn blame(&mut self, at: usize, error: &SqlError, failed: Option<&Arc<Prepared>>) {
        let step = &self.client.journal.steps[at];
        self.conflict.get_or_insert_default().changed = Some(step.prepared.clone());
        if let Some(table) = contested_table(error) {
            let relations = &step.prepared.access.relations;
            let (named, read) = (TableFilter::of(&[table]), TableFilter::of(&relations.reads));
            // The error names one row, which need not be the one that has changed this answer.
            let tables = if (named & read).is_empty() { named | read } else { named };
            let contested = &mut self.client.sessions.contested_reads.borrow_mut();
            contested.learn_from_failure(step, tables, self.engine.wall());
            // The block's other queries would otherwise each have to cause a failure of their own.
            let writes = failed.map_or(&[][..], |failed| &failed.access.relations.writes);
            contested.learn_from_block(&self.client.journal, writes, self.engine.wall());
        }
    }

    /// Returns `error` as the client gets it. A conflict is recorded, and names its statements.
    pub(crate) fn explained(&mut self, mut error: SqlError) -> SqlError {
        let site = self.conflict.take().unwrap_or_default();
        if is_conflict(&error) {
            let (failed, changed) = (site.failed.as_deref(), site.changed.as_deref());
            let conflict = Conflict { failed, changed, is_replayed: false };
            self.engine.record_conflict(&self.context, conflict, &mut error);
            if let Some(obstacle) = site.obstacle {
                let reason = obstacle.reason();
                error.add_detail(&format!("The transaction was not replayed, because {reason}."));
            }
        }
        error
    }

    /// Undoes the block, which has failed with `cause`, and runs all steps of its journal.
    async fn replay(&mut self, cause: &SqlError, replays: &Replays) -> Result<(), Stop> {
        self.restart_block(cause, replays).await.map_err(Stop::Failed)?;
        // The steps of a batch share their draws, each of which may be used only once.
        let mut next_draw = 0;
        for at in 0..self.client.journal.steps.len() {
            self.yield_if_needed(0).await.map_err(Stop::Failed)?;
            let mut step = self.client.journal.steps[at].clone();
            step.draws.start = next_draw.clamp(step.draws.start, step.draws.end);
            self.context.statement_time = Some(step.time);
            self.reserve(Some(&step.prepared), Some(replays));
            let start = self.client.position_of(self.client.out.bytes.len());
            let timeout = replays.remaining(self.engine.now()).map_err(Stop::Failed)?;
            let repeated = self.repeat(at, &step, timeout).await;
            // The client has already had the notices of this step.
            if let Some(start) = self.client.offset_of(start) {
                self.client.replace_output(start..self.client.out.bytes.len(), &[]);
            }
            let Repeated { draws, revision } = repeated?;
            next_draw = next_draw.max(step.draws.end.min(step.draws.start + draws));
            if let Some(revision) = revision {
                self.revise(at, revision)?;
            }
        }
        // The earlier statements have already been logged with their rows.
        self.context.routines.indirect_rows.set(0);
        Ok(())
    }

    /// Returns the block to its start, with a transaction that has no statements.
    async fn restart_block(&mut self, cause: &SqlError, replays: &Replays) -> SqlResult<()> {
        let (engine, shared) = (self.engine.clone(), self.client.shared.clone());
        let is_deadlock = cause.state == SqlState::DeadlockDetected;
        let is_immediate = replays.retries.retries() <= IMMEDIATE_REPLAYS;
        // Without its locks, the block can lose a row that it has claimed. It gives them up only if
        // the other member of a deadlock, a handover or a schema change needs them.
        let is_stalled = |since: Mono| engine.now().since(since) >= STALL_WITH_LOCKS_MAX;
        let is_in_the_way = is_deadlock
            || cause.is_bucket_not_owned()
            || replays.stalled_since.is_some_and(is_stalled);
        let restart = if is_in_the_way { Restart::ReleasingLocks } else { Restart::KeepingLocks };
        let failed = self.block.as_ref().expect("the block is open").transaction.clone();
        let transaction = self.wait_for(engine.restart(&failed, restart, &shared.interrupt)).await;
        // The replay repeats the values that it has drawn from these versions.
        transaction.unlocked_sequences.replace(failed.unlocked_sequences.take());
        self.enter(&transaction);
        let block = self.block.as_mut().expect("the block is open");
        (block.transaction, block.state) = (transaction, BlockState::Open);
        block.savepoints.clear();
        block.channel_actions.clear();
        block.channel_action_bytes = 0;
        block.memory.shrink_to(0);
        self.context.sequences.replace(block.sequences.clone());
        runner::end_transaction(&self.context, block.settings.clone(), false);
        self.settings.borrow_mut().forget_names_since(&block.settings);
        self.settings.borrow_mut().begin_transaction();
        if let Some(modes) = block.chained_modes.clone() {
            self.settings.borrow_mut().chain_modes(modes)?;
        }
        let (pid, all) =
            (self.context.values.backend_pid, LockReleaseScope::Transaction { after_mark: 0 });
        if is_deadlock && let Some(release) = engine.release_locks(pid, all) {
            release.await;
        }
        replays.remaining(engine.now())?;
        if cause.is_table_changed() {
            self.refresh_catalog(cause).await?;
        }
        if !is_immediate {
            let delay = replays.retries.backoff(&mut self.client.sessions.rng.borrow_mut());
            self.client.pause_until(engine.timer(engine.now() + delay)).await?;
        }
        let tables = replays.contention.tables_to_lock();
        if tables.is_empty() {
            return Ok(());
        }
        let context = &self.context.clone();
        self.wait_for(engine.lock_contested(context, tables, &shared.interrupt)).await
    }

    /// Runs `step`, which has the index `at`, within `timeout`, and compares its answer with the
    /// recorded one.
    async fn repeat(
        &mut self,
        at: usize,
        step: &Step,
        timeout: Option<Duration>,
    ) -> Result<Repeated, Stop> {
        let stop = |error: SqlError| match is_incidental(&error) || is_conflict(&error) {
            true => Stop::Failed(error),
            false => Stop::Changed(at),
        };
        let prepared = self.revalidate(&step.prepared).await.map_err(stop)?;
        // Packed rows are encoded for one definition of their table.
        if step.prepared.access.has_packed_rows && !Arc::ptr_eq(&prepared, &step.prepared) {
            return Err(Stop::Changed(at));
        }
        let formats = ResultFormats::from(step.formats);
        if let Plan::Session(stmt) = &prepared.plan {
            self.check_block(&prepared).map_err(stop)?;
            Box::pin(self.session_statement(stmt, &prepared, &[], &formats)).await.map_err(stop)?;
            return Ok(Repeated { draws: 0, revision: None });
        }
        self.check_may_run(&prepared).map_err(stop)?;
        let transaction = self.context.transaction.clone().expect("the block is open");
        let params = self.client.journal.params[step.params.clone()].to_vec();
        let is_sent =
            step.reply.as_ref().is_none_or(|at| self.client.offset_of(at.start).is_none());
        let recorded = &self.client.journal.draws[step.draws.clone()];
        transaction.draws.borrow_mut().repeat(recorded, is_sent);
        let mut rows = SpooledRows::new(&self.client.spools);
        let execution = execution(&self.context, &self.settings, &prepared, &params, &formats);
        let execution = Execution { timeout, ..execution };
        let (result, mark) =
            execution::run_into(&mut self.client, &*self.engine, execution, &mut rows, true).await;
        let draws = transaction.draws.borrow_mut().end_repetition();
        if transaction.lasting_calls.get() > 0 || transaction.has_draft() {
            return Err(Stop::Changed(at));
        }
        if let Err(error) = &result
            && (is_incidental(error) || is_conflict(error))
        {
            return Err(Stop::Failed(error.clone()));
        }
        let notices = &self.client.out.bytes[mark..];
        let answer = self.client.journal.hash(&rows, notices, &result).ok_or(Stop::Changed(at))?;
        let is_same = answer == step.answer || basalt_runtime::canary!(ReplayUnchecked);
        let is_unsent =
            step.reply.as_ref().is_some_and(|at| self.client.offset_of(at.start).is_some());
        let revision = match result {
            Err(_) if is_same => return Ok(Repeated { draws, revision: None }),
            Ok(_) if is_same => None,
            Ok(tag) if is_unsent => {
                let blocks = rows.blocks().into_iter().flatten().map(|block| &block[..]);
                let messages = blocks.chain([notices]).collect::<Vec<_>>().concat();
                Some(Revision { answer, messages, tag })
            }
            // The client has seen nothing that contradicts this error.
            Err(error) if is_unsent => return Err(Stop::Failed(error)),
            _ => return Err(Stop::Changed(at)),
        };
        self.queue_channel_actions().await.map_err(Stop::Failed)?;
        Ok(Repeated { draws, revision })
    }

    /// Replaces the unsent reply to the step `at`.
    fn revise(&mut self, at: usize, revision: Revision) -> Result<(), Stop> {
        basalt_runtime::sometimes!("replay: an unsent answer is replaced");
        let Revision { answer, mut messages, tag } = revision;
        let old = self.client.journal.steps[at].reply.clone().expect("the reply is revisable");
        let start = self.client.offset_of(old.start).ok_or(Stop::Changed(at))?;
        let (mut end, new_end) =
            (start + (old.end - old.start) as usize, old.start + messages.len() as u64);
        match self.client.out.bytes[end..].first_chunk::<5>() {
            Some([b'C', length @ ..]) => {
                end += 1 + u32::from_be_bytes(*length) as usize;
                backend::command_complete(&mut messages, tag.command, tag.rows);
            }
            // The last statement of a query string completes after the commit.
            _ => self.client.journal.revised_tag = Some(tag),
        }
        self.client.replace_output(start..end, &messages);
        let shift = messages.len() as i64 - (end - start) as i64;
        let (step, later) = self.client.journal.steps[at..].split_first_mut().expect("it exists");
        (step.answer, step.reply) = (answer, Some(old.start..new_end));
        for reply in later.iter_mut().filter_map(|step| step.reply.as_mut()) {
            *reply = reply.start.strict_add_signed(shift)..reply.end.strict_add_signed(shift);
        }
        Ok(())
    }
}

/// The result of a step whose answer the client can accept.
struct Repeated {
    /// The number of values that it has drawn.
    draws: usize,
    /// The new answer, if it differs.
    revision: Option<Revision>,
}

/// An answer that replaces an unsent one.
struct Revision {
    answer: u128,
    /// The rows and notices.
    messages: Vec<u8>,
    tag: Tag,
}
