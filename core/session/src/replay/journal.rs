//! The journal of a transaction block: its statements, and a hash of the answer to each.
//!
//! Whatever the journal cannot express makes it [give up](Journal::give_up). As a safeguard, it also
//! does so if the transaction has completed a statement that it has not seen.

use std::hash::Hasher;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{Budget, ColumnFormats, Memory};
use basalt_parser::SessionStmt;
use basalt_pgwire::{Severity, backend};
use basalt_plan::{Plan, Prepared};
use basalt_types::Datum;
use siphasher::sip128::{Hasher128, SipHasher13};

use crate::client_stream::ClientStream;
use crate::context::SessionContext;
use crate::cursors::Cursors;
use crate::draws::Draw;
use crate::engine::Tag;
use crate::execution::{Execution, runs_routines};
use crate::retry::is_conflict;
use crate::sessions::Sessions;
use crate::spooled_rows::SpooledRows;

/// The size of the largest result that is hashed, in bytes.
const RESULT_BYTES_MAX: usize = 1 << 20;
/// The size of a journal up to which it is not charged to its session, in bytes.
const UNCOUNTED_BYTES: usize = 16 << 10;
/// The number of items for which an idle session keeps room in each list.
const RETAINED_ITEMS: usize = 32;

/// The reason that a transaction cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Size,
    LargeResult,
    Cursor,
    Copy,
    SchemaChange,
    LastingEffect,
    RetractedReply,
    OtherStatement,
}

impl Obstacle {
    /// Returns the words that complete "The transaction was not replayed, because …".
    pub fn reason(self) -> &'static str {
        match self {
            Obstacle::Size => "it has too many statements or parameters",
            Obstacle::LargeResult => "it has returned a large result",
            Obstacle::Cursor => "one of its cursors cannot be repeated",
            Obstacle::Copy => "one of its COPY statements cannot be repeated",
            Obstacle::SchemaChange => "it has changed the schema",
            Obstacle::LastingEffect => "it has had an effect that cannot be undone",
            Obstacle::RetractedReply => "this instance has lost its leadership",
            Obstacle::OtherStatement => "one of its statements cannot be repeated",
        }
    }

    /// Returns the reason that a transaction cannot be replayed once it has run `prepared`, if that
    /// is known from its plan.
    #[inline]
    pub fn of(prepared: &Prepared) -> Option<Obstacle> {
        use SessionStmt as S;
        match &prepared.plan {
            _ if prepared.access.effects.exports_snapshot => Some(Obstacle::OtherStatement),
            Plan::Query(_) | Plan::Point(_) | Plan::Call(_) | Plan::Explain(_) => None,
            Plan::Insert(_) | Plan::Update(_) | Plan::Delete(_) | Plan::Merge(_) => None,
            // The statements and queries that these run are recorded in their place.
            Plan::Copy(_) | Plan::Session(S::Declare { .. } | S::Fetch { .. }) => None,
            Plan::Ddl(..) | Plan::Access(_) => Some(Obstacle::SchemaChange),
            Plan::Session(S::Begin { .. } | S::Commit { .. } | S::Rollback { .. }) => None,
            Plan::Session(S::Show { .. } | S::ShowAll | S::Close { .. }) => None,
            Plan::Session(S::Prepare { .. } | S::Execute { .. } | S::Deallocate { .. }) => None,
            Plan::Session(stmt) if is_repeated(stmt) => None,
            _ => Some(Obstacle::OtherStatement),
        }
    }
}

/// Returns whether a rollback undoes the utility statement `stmt`, so that a replay repeats it.
#[inline]
fn is_repeated(stmt: &SessionStmt) -> bool {
    use SessionStmt as S;
    matches!(stmt, S::Savepoint { .. } | S::Release { .. } | S::RollbackTo { .. })
        || matches!(stmt, S::Set { .. } | S::SetTransaction { .. } | S::Reset { .. } | S::ResetAll)
        || matches!(stmt, S::Listen { .. } | S::Unlisten { .. } | S::Notify { .. })
        || matches!(stmt, S::Lock { .. } | S::SetConstraints { .. })
}

/// Returns whether `error` is caused by circumstances and not by data, so that its statement has
/// revealed nothing.
pub(super) fn is_incidental(error: &SqlError) -> bool {
    let is_of_class = matches!(&error.state.code()[..2], "08" | "40" | "53" | "57" | "58");
    (is_of_class || error.state == SqlState::LockNotAvailable) && !error.fields.is_raised
}

#[derive(Clone, Debug, Default)]
pub(super) enum JournalState {
    /// There is no block, or replays are disabled.
    #[default]
    Off,
    Recording,
    /// A replay or a utility statement is running, whose executions are not recorded.
    Paused,
    Incomplete(Obstacle),
    /// A replay has failed with this error, so the transaction no longer exists.
    Lost(SqlError),
}

/// One recorded statement.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub prepared: Arc<Prepared>,
    /// The positions in [`Journal::params`] and [`Journal::draws`].
    pub params: Range<usize>,
    pub draws: Range<usize>,
    pub formats: ColumnFormats,
    /// The start of the statement, in microseconds since 2000-01-01 UTC.
    pub time: i64,
    /// The hash of the rows, the notices and the tag or error. It is 0 for a utility statement.
    pub answer: u128,
    /// The position of the rows and notices in the output, if different ones could replace them.
    pub reply: Option<Range<u64>>,
    /// Whether the statement is an `INSERT` that has written no row.
    pub is_empty_insert: bool,
}

/// The sizes of a journal before a statement.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct JournalMark {
    steps: usize,
    params: usize,
    draws: usize,
    bytes: usize,
}

/// The journal of a session's current block. Its lists are reused by the next one.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(super) state: JournalState,
    pub(super) steps: Vec<Step>,
    pub(super) params: Vec<Datum>,
    pub(super) draws: Vec<Draw>,
    /// The position in `draws` at which those of the latest batch start.
    batch_draws: usize,
    /// The approximate size of the lists in bytes, and its limit.
    bytes: usize,
    bytes_max: usize,
    memory: Option<Memory>,
    /// The secret key of the hashes, so that no writer can choose rows with equal hashes.
    key: (u64, u64),
    /// The start of the running statement, as in [`Step::time`].
    pub(super) time: i64,
    /// The transaction's completed statements and lasting calls after the last step.
    pub(super) completed: u64,
    pub(super) lasting_calls: u64,
    /// Whether a step may have copied values from rows into settings. An answer that shows settings
    /// and is not recorded could then differ unnoticed.
    pub(super) has_computed_settings: bool,
    /// The [mark](Cursors::mark) after the last `DECLARE`.
    pub(super) cursors_mark: u64,
    /// The position in the output from which the replies to the current request are held back.
    revisable_from: Option<u64>,
    /// The new tag of a revised reply whose `CommandComplete` has yet to be written.
    pub(super) revised_tag: Option<Tag>,
}

/// The reply to a statement that has just run.
#[derive(Clone, Copy)]
pub(crate) struct Reply<'a> {
    /// The first rows, or all of them.
    pub rows: &'a SpooledRows,
    /// The offset in the reply buffer of the remaining rows and the notices.
    pub mark: usize,
    /// Whether the whole reply is in that buffer.
    pub is_revisable: bool,
}

impl Journal {
    /// Starts the journal of a new block, which is charged to `budget`.
    #[inline]
    pub fn begin(&mut self, sessions: &Sessions, budget: &Rc<Budget>) {
        if self.memory.is_none() {
            let rng = &mut *sessions.rng.borrow_mut();
            self.key = (rng.next_u64(), rng.next_u64());
            self.memory = Some(Memory::new(usize::MAX, budget));
            self.bytes_max = sessions.limits.replay_bytes;
        }
        self.state = if self.bytes_max > 0 { JournalState::Recording } else { JournalState::Off };
        (self.completed, self.lasting_calls, self.revised_tag) = (0, 0, None);
        self.has_computed_settings = false;
    }

    /// Discards the journal of a block that has ended.
    #[inline]
    pub fn end(&mut self) {
        self.truncate(JournalMark::default());
        self.steps.shrink_to(RETAINED_ITEMS);
        self.params.shrink_to(RETAINED_ITEMS);
        self.draws.shrink_to(RETAINED_ITEMS);
        (self.state, self.revisable_from) = (JournalState::Off, None);
    }

    #[inline]
    pub(super) fn mark(&self) -> JournalMark {
        let (steps, params, draws) = (self.steps.len(), self.params.len(), self.draws.len());
        JournalMark { steps, params, draws, bytes: self.bytes }
    }

    /// Discards the steps since `mark`.
    #[inline]
    pub(super) fn truncate(&mut self, mark: JournalMark) {
        self.steps.truncate(mark.steps);
        self.params.truncate(mark.params);
        self.draws.truncate(mark.draws);
        self.batch_draws = mark.draws;
        if std::mem::replace(&mut self.bytes, mark.bytes) > UNCOUNTED_BYTES
            && let Some(memory) = &self.memory
        {
            memory.shrink_to(mark.bytes);
        }
    }

    #[inline]
    pub fn is_recording(&self) -> bool {
        matches!(self.state, JournalState::Recording)
    }

    /// Returns whether the journal has all statements of a block.
    #[inline]
    pub fn is_intact(&self) -> bool {
        matches!(self.state, JournalState::Recording | JournalState::Paused)
    }

    /// Stops the recording, because the block has done something that it cannot repeat.
    pub fn give_up(&mut self, obstacle: Obstacle) {
        if self.is_intact() {
            (self.state, self.revisable_from) = (JournalState::Incomplete(obstacle), None);
        }
    }

    /// Fails with the error of a failed replay. A rollback to a savepoint does not bring back the
    /// earlier statements after that.
    #[inline]
    pub fn check_not_lost(&self) -> SqlResult<()> {
        match &self.state {
            JournalState::Lost(error) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Returns the position in the output from which a replay may still replace replies.
    #[inline]
    pub fn revisable_from(&self) -> Option<u64> {
        self.revisable_from
    }

    /// Lets the replies so far be sent.
    #[inline]
    pub fn release_replies(&mut self) {
        self.revisable_from = None;
    }

    /// Returns the tag with which the last statement must complete, if a replay has changed it.
    #[inline]
    pub fn take_revised_tag(&mut self) -> Option<Tag> {
        self.revised_tag.take()
    }

    /// Notes that the transaction of `context` may have run a batch, whose executions are recorded
    /// as they are answered.
    pub fn record_batch(&mut self, context: &SessionContext) {
        let Some(transaction) = &context.transaction else { return };
        (self.completed, self.batch_draws) = (transaction.completed_statements(), self.draws.len());
        if transaction.has_committed_early.get() {
            self.give_up(Obstacle::LastingEffect);
        }
    }

    /// Notes that `DECLARE` may have added the cursor `name` to `cursors`. Its query has been
    /// recorded with all its rows, unless it computes them as they are fetched.
    pub fn record_cursor(&mut self, cursors: &Cursors, name: &str) {
        let Some(cursor) = cursors.by_name.get(name) else { return };
        self.cursors_mark = self.cursors_mark.max(cursor.serial + 1);
        if cursor.lazy.is_some() {
            self.give_up(Obstacle::Cursor);
        }
    }

    /// Frees the steps of a block that has outgrown the journal. No attempt may be in progress that
    /// could still return to one of them.
    pub fn free_if_outgrown(&mut self) {
        if matches!(self.state, JournalState::Incomplete(Obstacle::Size)) && !self.steps.is_empty()
        {
            self.end();
            self.state = JournalState::Incomplete(Obstacle::Size);
        }
    }

    /// Returns whether `stmt`, which is about to run, must be followed by [`Journal::end_utility`].
    #[inline]
    pub fn begin_utility(&mut self, stmt: &SessionStmt) -> bool {
        let is_recorded = self.is_recording() && is_repeated(stmt);
        if is_recorded {
            self.state = JournalState::Paused;
        }
        is_recorded
    }

    /// Records the utility statement `prepared`, unless it has failed with `error`.
    pub fn end_utility(
        &mut self,
        context: &SessionContext,
        prepared: &Arc<Prepared>,
        error: Option<&SqlError>,
    ) {
        if !self.is_intact() {
            return;
        }
        self.state = JournalState::Recording;
        match error {
            None => self.record_utility(context, prepared),
            Some(error) if error.state.is_data_error() => self.give_up(Obstacle::OtherStatement),
            Some(_) => {}
        }
    }

    /// Records the utility statement `prepared`, which has succeeded in the session `context`.
    pub fn record_utility(&mut self, context: &SessionContext, prepared: &Arc<Prepared>) {
        let Some(transaction) = context.transaction.as_ref().filter(|_| self.is_recording()) else {
            return;
        };
        self.completed = transaction.completed_statements();
        // The draws of a failed statement remain after a rollback to a savepoint.
        transaction.draws.borrow_mut().drawn.clear();
        let (formats, time) = (ColumnFormats::default(), self.time);
        let (prepared, params, draws) = (prepared.clone(), 0..0, 0..0);
        let (answer, reply, is_empty_insert) = (0, None, false);
        self.push(
            Step { prepared, params, draws, formats, time, answer, reply, is_empty_insert },
            0,
        );
    }

    /// Adds `step`, whose parameters and draws take `bytes`.
    #[inline]
    fn push(&mut self, step: Step, bytes: usize) {
        let is_known =
            self.steps.last().is_some_and(|of| Arc::ptr_eq(&of.prepared, &step.prepared));
        self.bytes +=
            size_of::<Step>() + bytes + if is_known { 0 } else { step.prepared.text.len() };
        self.steps.push(step);
        if self.bytes > UNCOUNTED_BYTES.min(self.bytes_max) {
            let memory = self.memory.as_ref().expect("the journal has begun");
            let more = self.bytes.saturating_sub(memory.used());
            if self.bytes > self.bytes_max || memory.reserve(more).is_err() {
                self.give_up(Obstacle::Size);
            }
        }
    }

    /// Returns the hash of an answer, or `None` if its rows are too many. `rest` has the messages
    /// that follow the spooled `rows`.
    #[inline]
    pub(super) fn hash(
        &self,
        rows: &SpooledRows,
        rest: &[u8],
        result: &SqlResult<Tag>,
    ) -> Option<u128> {
        // Most writes are answered only with a number, which can stand for itself.
        if let Ok(tag) = result
            && rest.is_empty()
            && rows.count() == 0
        {
            return Some(tag.rows.unwrap_or(u64::MAX).into());
        }
        let mut hasher = SipHasher13::new_with_keys(self.key.0, self.key.1);
        if rows.count() > 0 && result.is_ok() {
            for block in rows.blocks().filter(|_| rows.bytes() <= RESULT_BYTES_MAX)? {
                hasher.write(block);
            }
        }
        hasher.write(rest);
        match result {
            Ok(tag) => hasher.write_u64(tag.rows.unwrap_or(u64::MAX)),
            Err(error) => {
                let mut message = Vec::new();
                backend::error_response(&mut message, Severity::Error, error);
                hasher.write(&message);
            }
        }
        Some(hasher.finish128().as_u128())
    }
}

/// Records that `execution` has given the client `reply` and `result`.
pub(crate) fn record_execution(
    client: &mut ClientStream,
    execution: Execution<'_>,
    reply: Reply<'_>,
    result: &SqlResult<Tag>,
) {
    let Execution { prepared, params, formats, context, result: batched, .. } = execution;
    let Some(transaction) = &context.transaction else { return };
    let position = client.position_of(reply.mark)..client.position_of(client.out.bytes.len());
    let ClientStream { journal, out, .. } = client;
    let drawn = &mut transaction.draws.borrow_mut().drawn;
    let access = &prepared.access;
    let reads_rows = access.tables().next().is_some();
    journal.has_computed_settings |=
        runs_routines(prepared) || access.effects.changes_settings && reads_rows;
    if transaction.lasting_calls.get() != journal.lasting_calls {
        // A call that depends on no row, such as that for an advisory lock, simply stays in effect
        // if its statement does nothing else.
        let effects = &access.effects;
        if reads_rows
            || journal.has_computed_settings
            || effects.uses_sequences
            || effects.changes_settings
            || effects.notifies
        {
            return journal.give_up(Obstacle::LastingEffect);
        }
        journal.lasting_calls = transaction.lasting_calls.get();
        return drawn.clear();
    }
    if let Err(error) = result {
        // Their values may not be durable.
        drawn.clear();
        if is_incidental(error) || is_conflict(error) {
            return;
        }
    }
    if transaction.has_draft() {
        return journal.give_up(Obstacle::SchemaChange);
    }
    if runs_routines(prepared) && !context.routines.cursors.borrow().by_name.is_empty() {
        return journal.give_up(Obstacle::Cursor);
    }
    let answer = journal.hash(reply.rows, &out.bytes[reply.mark..], result);
    let formats = formats.compact(prepared.columns.as_ref().map_or(0, Vec::len));
    let (Some(answer), Some(formats)) = (answer, formats) else {
        return journal.give_up(Obstacle::LargeResult);
    };
    journal.completed = transaction.completed_statements();
    let (first_param, mut bytes) = (journal.params.len(), size_of_val(&drawn[..]));
    for param in params {
        bytes += size_of::<Datum>() + param.memory_bytes();
        journal.params.push(param.clone());
    }
    let first_draw = if batched.is_some() { journal.batch_draws } else { journal.draws.len() };
    journal.draws.append(drawn);
    let reply = (reply.is_revisable && result.is_ok()).then_some(position);
    if let Some(reply) = &reply {
        journal.revisable_from.get_or_insert(reply.start);
    }
    let (params, draws) = (first_param..journal.params.len(), first_draw..journal.draws.len());
    let is_empty_insert = matches!(result, Ok(Tag { rows: Some(0), .. }))
        && matches!(prepared.plan, Plan::Insert(_))
        && !prepared.has_modifying_cte();
    let (prepared, time) = (prepared.clone(), journal.time);
    let step = Step { prepared, params, draws, formats, time, answer, reply, is_empty_insert };
    journal.push(step, bytes);
}
