//! The parts of a session and its transaction that functions, procedures and triggers use.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_exec::procedural::{DeferredTrigger, StatementEvents};
use basalt_exec::{ConstraintModes, Memory};
use basalt_plan::Prepared;
use basalt_sysviews::pg_catalog::CatalogChange;
use basalt_sysviews::virtual_table::{CursorRow, SessionObjects};
use basalt_types::schema::Deferral;

use crate::cursors::Cursors;
use crate::engine::{Engine, Notice};
use crate::execution::{self, RowDestination};
use crate::handle::SessionShared;
use crate::lazy_query::LazyStep;
use crate::message_loop::{Session, execution};
use crate::portal::Statements;
use crate::result_rows::ResultFormats;
use crate::sequences::CachedValues;
use crate::statement_snapshot::StatementSnapshot;
use crate::temporary_tables::TempTables;
use crate::transaction::RoutineState;

/// The state that a session shares with the routines that it calls.
#[derive(Debug, Default)]
pub struct SessionRoutines {
    /// The client's connection. It is absent on other instances, and in background work.
    pub(crate) connection: std::rc::Weak<SessionShared>,
    /// The notices of a statement that has failed, which are sent before its error.
    pub notices: RefCell<Vec<Notice>>,
    pub statements: RefCell<Statements>,
    pub cursors: RefCell<Cursors>,
    /// The portals of the extended protocol, as of the start of the client's statement.
    pub portals: RefCell<Vec<CursorRow>>,
    /// The request for the next statement with a lazy plan, or its reply.
    pub lazy_step: RefCell<Option<LazyStep>>,
    pub temporary: RefCell<TempTables>,
    /// The state of a `COPY FROM` that fires triggers, between its `INSERT` statements.
    pub copy: RefCell<Option<Box<CopyEvents>>>,
    /// Whether the routines of the latest statement have committed changes.
    pub has_committed: Cell<bool>,
    /// Whether a procedure has begun a transaction for which `transaction_timeout` has yet to start.
    pub has_new_transaction: Cell<bool>,
    pub sequence_values: RefCell<CachedValues>,
    /// The catalog changes of the running command, or `None` unless it has event triggers.
    pub catalog_changes: RefCell<Option<Vec<CatalogChange>>>,
}

impl SessionRoutines {
    /// Returns the stored plan of the prepared statement `name`, or `None` for an empty statement.
    /// Fails with SQLSTATE 26000 if it does not exist.
    #[inline]
    pub fn statement(&self, name: &str) -> SqlResult<Option<Arc<Prepared>>> {
        self.statements.borrow().get(name).cloned()
    }

    /// Returns the rows of `pg_prepared_statements` and `pg_cursors`.
    pub(crate) fn objects(&self) -> SessionObjects {
        let mut cursors = self.portals.borrow().clone();
        cursors.extend(self.cursors.borrow().rows());
        SessionObjects { statements: self.statements.borrow().rows(), cursors }
    }
}

/// The changes of a `COPY FROM`, whose `INSERT` statements fire triggers as if they were one.
#[derive(Debug, Default)]
pub struct CopyEvents {
    pub events: StatementEvents,
    /// The snapshot of all batches, once the first has accessed a table.
    pub snapshot: Option<StatementSnapshot>,
    /// The reservation for `events`, from the first statement on.
    pub memory: Option<Memory>,
    /// Whether the next statement ends the `COPY`.
    pub is_last: bool,
}

/// The invocations of constraint triggers that a transaction has deferred, in order.
#[derive(Debug, Default)]
pub struct DeferredTriggers {
    entries: Vec<Entry>,
    /// The position of each entry that has fired, with the number of completed statements then.
    fired: Vec<(u64, usize)>,
    memory: Option<Memory>,
}

#[derive(Debug)]
struct Entry {
    /// The number of completed statements when the invocation was deferred.
    statement: u64,
    trigger: DeferredTrigger,
    has_fired: bool,
}

impl DeferredTriggers {
    /// Returns whether `trigger` waits for the commit under `modes`.
    pub fn is_deferred(trigger: &DeferredTrigger, modes: &ConstraintModes) -> bool {
        let deferral = trigger.trigger.constraint.unwrap_or(Deferral::NotDeferrable);
        modes.is_deferred(&trigger.table, &trigger.trigger.name, deferral)
    }

    pub fn has_pending(&self) -> bool {
        self.entries.len() > self.fired.len()
    }

    /// Iterates over the invocations that have not fired.
    pub fn pending(&self) -> impl Iterator<Item = &DeferredTrigger> {
        self.entries.iter().filter(|entry| !entry.has_fired).map(|entry| &entry.trigger)
    }

    /// Adds an invocation after `statement` statements. The first one calls `memory` for an
    /// account.
    ///
    /// # Errors
    /// `53200` if its rows do not fit in that account.
    pub fn push(
        &mut self,
        statement: u64,
        trigger: DeferredTrigger,
        memory: impl FnOnce() -> Memory,
    ) -> SqlResult<()> {
        let memory = self.memory.get_or_insert_with(memory);
        memory.reserve(size_of::<Entry>())?;
        trigger
            .change
            .old
            .iter()
            .chain(&trigger.change.new)
            .try_for_each(|row| memory.reserve_row(row))?;
        self.entries.push(Entry { statement, trigger, has_fired: false });
        Ok(())
    }

    /// Returns the next invocation from position `from` on that is due under `modes`, and its
    /// position. All are due for `None`. It counts as fired after `statement` statements.
    pub fn take_due(
        &mut self,
        from: usize,
        modes: Option<&ConstraintModes>,
        statement: u64,
    ) -> Option<(usize, DeferredTrigger)> {
        let is_due = |entry: &Entry| {
            !entry.has_fired
                && !modes.is_some_and(|modes| DeferredTriggers::is_deferred(&entry.trigger, modes))
        };
        let at = from + self.entries.get(from..)?.iter().position(is_due)?;
        self.entries[at].has_fired = true;
        self.fired.push((statement, at));
        Some((at, self.entries[at].trigger.clone()))
    }

    /// Restores the state after the first `done` statements.
    pub(crate) fn roll_back_to(&mut self, done: u64) {
        while let Some((_, at)) = self.fired.pop_if(|(statement, _)| *statement > done) {
            self.entries[at].has_fired = false;
        }
        let kept = self.entries.partition_point(|entry| entry.statement <= done);
        self.entries.truncate(kept);
    }
}

impl<E: Engine> Session<E> {
    /// Fires the transaction's deferred triggers: all of them if it `is_committing`, and otherwise
    /// those that `SET CONSTRAINTS` has made immediate. A commit also finishes its tracked ID.
    pub(super) async fn fire_deferred_triggers(&mut self, is_committing: bool) -> SqlResult<()> {
        let Some(transaction) = self.context.transaction.as_ref().filter(|own| {
            own.deferred_triggers.borrow().has_pending()
                || is_committing && own.unfinished_id().is_some()
        }) else {
            return Ok(());
        };
        transaction.routines.update(|state| RoutineState { is_committing, ..state });
        Box::pin(async {
            // The engine treats `COMMIT` as a request to fire the due triggers, and does not
            // commit.
            let (prepared, formats) = (self.plan("COMMIT", &[]).await?, ResultFormats::default());
            let execution = execution(&self.context, &self.settings, &prepared, &[], &formats);
            execution::run(&mut self.client, &*self.engine, execution, RowDestination::Reply)
                .await?;
            self.queue_channel_actions().await
        })
        .await
    }
}
