//! The write pipeline, through which `INSERT`, `UPDATE`, `DELETE`, `MERGE`, `COPY` and referential
//! actions change the rows of every kind of table.
//!
//! ```text
//!   per row      source ─► partition ─► BEFORE triggers ─► generated columns, policies, checks
//!                       ─► ON CONFLICT ─► write set ─► RETURNING
//!   per command  unique keys
//!   at the end   foreign keys (whose actions reenter the pipeline) ─► exclusions ─► AFTER triggers
//! ```
//!
//! A [procedural](basalt_plan::procedural) statement runs the same stages. It cannot access tables
//! itself, so it sends the stages that do, such as a batch for the write set, to [internal
//! statements](self::step).
//!
//! | module | contents |
//! |---|---|
//! | `statement`, `row_query` | the commands, with `ON CONFLICT` and `RETURNING` |
//! | `point` | a change of one row that needs no write set |
//! | `table_writer`, `partitions` | the path of one row into a table, or into its partition |
//! | `upsert_batch` | batches of `ON CONFLICT` in a procedural statement |
//! | `row_rules`, `row_builder` | the constraints of a row, and rows that stay encoded |
//! | `write_set`, `change_map`, `unique_key` | the buffered changes and their unique keys |
//! | `bucket_bytes` | the memory for their keys and rows |
//! | `change_order` | the order in which subscribers receive the changes |
//! | `change_list`, `transition_tables` | the changes that are kept for the end of the statement |
//! | `final_stages`, `foreign_keys`, `exclusions`, `triggers` | the end of the statement |

pub mod bucket_bytes;
pub(crate) mod change_list;
pub mod change_map;
pub mod change_order;
pub(super) mod exclusion;
mod exclusions;
pub mod final_stages;
pub mod foreign_keys;
pub mod packed_rows;
mod partitions;
pub mod point;
pub mod row_builder;
mod row_query;
pub mod row_rules;
pub mod row_sorter;
pub mod statement;
pub(super) mod step;
pub mod table_rewrite;
mod table_writer;
pub(crate) mod transition_tables;
pub mod triggers;
mod unique_key;
mod upsert_batch;
pub mod write_set;
pub mod write_sorter;

use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::{SqlResult, TableId};
use basalt_plan::Prepared;

use crate::carried_values::CarriedValues;
use crate::spill::key_set::KeySet;
use crate::{CommandTag, ExecContext, ExecOutcome};
use foreign_keys::{CheckRun, ConstraintModes, KeyQueue};
use triggers::TriggerQueue;
use write_set::{DrainedWrites, WriteSets};

/// The number of changes that can be converted to writes for the time slice cost of reading a row.
const CHANGES_PER_ROW: usize = 4;

/// The work that a statement's changes leave for its end. The batches of a procedural `COPY` share
/// it.
#[derive(Default)]
pub struct StatementEvents {
    pub(crate) triggers: TriggerQueue,
    keys: KeyQueue,
}

impl StatementEvents {
    /// Returns whether no command has begun.
    pub fn is_empty(&self) -> bool {
        self.triggers.groups.is_empty()
    }
}

impl std::fmt::Debug for StatementEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StatementEvents").finish_non_exhaustive()
    }
}

/// The state that all commands of a statement share: the main one, those in `WITH`, and referential
/// actions.
pub struct StatementWrites<'p> {
    pub prepared: &'p Prepared,
    pub sets: WriteSets<'p>,
    carried: Rc<CarriedValues<'p>>,
    pub events: StatementEvents,
    modes: ConstraintModes,
    /// The foreign key checks that wait for the commit.
    pub deferred_checks: Vec<CheckRun>,
    /// The partitions that rows have been routed to, and their index tables.
    pub routed_tables: Vec<TableId>,
    /// The memory of the changes that a procedural statement has queued since it last wrote them.
    queued_bytes: usize,
    /// The last statement whose writes a procedural statement saw when it read the rows that it is
    /// changing, or `None` if it read them from its snapshot.
    read_after: Option<u64>,
    /// The locations of the rows that a procedural statement has changed and may find again.
    changed_rows: KeySet,
    /// Whether [`WriteSets::lock_removed_rows`] has run, before the first referential action.
    has_locked_parents: bool,
    /// The writes that have left `sets`.
    output: DrainedWrites,
    /// The number of changed rows that the statement's command tag omits.
    pub indirect_rows: u64,
}

impl<'p> StatementWrites<'p> {
    pub fn new(prepared: &'p Prepared, modes: ConstraintModes) -> StatementWrites<'p> {
        StatementWrites {
            prepared,
            sets: WriteSets::new(prepared),
            carried: Rc::new(CarriedValues::new(prepared)),
            events: StatementEvents::default(),
            modes,
            deferred_checks: Vec::new(),
            routed_tables: Vec::new(),
            queued_bytes: 0,
            read_after: None,
            changed_rows: KeySet::default(),
            has_locked_parents: false,
            output: DrainedWrites::default(),
            indirect_rows: 0,
        }
    }

    /// Counts the changed `rows` of a finished command that has no command tag of its own.
    fn count_indirect(&mut self, rows: u64, context: &ExecContext<'_>) {
        self.indirect_rows += rows;
        context.report_indirect_rows(rows);
    }

    /// Enforces the unique keys for all changes so far. A procedural statement does so by writing
    /// them.
    pub fn check_unique_keys(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        match context.procedural {
            Some(_) => Poll::Ready(self.flush(context)),
            None => self.sets.check_keys(context),
        }
    }

    /// Writes the changes that a procedural statement has queued.
    fn flush(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        context.sql_runner()?.flush()?;
        context.memory.release(std::mem::take(&mut self.queued_bytes));
        Ok(())
    }

    /// Returns the writes and locks of the finished statement with its command `tag`, or `Pending`
    /// if the time slice runs out first.
    pub fn take_outcome(
        &mut self,
        tag: CommandTag,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<ExecOutcome>> {
        if self.output.writes.is_empty() {
            ready!(self.sets.rank_changes(context))?;
            if context.reader.is_remote() {
                self.sets.lock_indexed_rows(context.reader)?;
            }
        }
        let slice = context.slice;
        let mut restored = self.output.writes.len();
        while let Some(count) = self.sets.drain_some(&mut self.output) {
            self.carried.restore(&mut self.output.writes[restored..], context)?;
            restored = self.output.writes.len();
            slice.charge_rows(count.div_ceil(CHANGES_PER_ROW));
            if slice.is_exhausted() {
                return Poll::Pending;
            }
        }
        let (DrainedWrites { writes, orders }, locks) =
            (std::mem::take(&mut self.output), std::mem::take(&mut self.sets.locks));
        Poll::Ready(Ok(ExecOutcome { tag, writes, orders, locks }))
    }

    /// Frees about `count` buffered changes. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        let mut freed = self.output.writes.len().min(count);
        self.output.truncate(self.output.writes.len() - freed);
        while freed < count {
            let changes = self.sets.drain_some(&mut self.output);
            let lock = || self.sets.locks.pop_first().map(|_| 1);
            let Some(more) = changes.or_else(lock).or_else(|| self.events.keys.free_some()) else {
                return false;
            };
            self.output.truncate(0);
            freed += more;
        }
        true
    }
}
