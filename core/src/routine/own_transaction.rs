//! The transactions that a host runs for an autocommit statement of a session, and `COMMIT` and
//! `ROLLBACK` in procedures.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{Host, NullSink};
use basalt_session::temporary_tables::plan_without_triggers;
use basalt_session::{Engine, LockReleaseScope};

use super::host::SqlHost;

impl SqlHost<'_> {
    /// Begins a transaction with the modes that the session's settings specify.
    pub(super) fn begin_for_session(&mut self) {
        let is_read_committed = {
            let mut settings = self.context.settings.borrow_mut();
            self.frames.settings_before = Some(settings.overrides());
            settings.begin_transaction();
            settings.is_read_committed()
        };
        self.begin(is_read_committed);
    }

    /// Updates the session after the transaction of [`SqlHost::begin_for_session`] has ended.
    pub(super) fn end_for_session(&mut self, is_committed: bool) {
        let Some(before) = self.frames.settings_before.take() else { return };
        let (settings, routines) = (self.context.settings.clone(), self.context.routines.clone());
        let version = settings.borrow().version();
        if is_committed {
            settings.borrow_mut().end_transaction();
            routines.cursors.borrow_mut().commit();
        } else {
            settings.borrow_mut().roll_back(before);
            routines.cursors.borrow_mut().roll_back(0);
        }
        routines.temporary.borrow_mut().end_transaction(is_committed);
        if settings.borrow().version() != version {
            self.apply_settings();
        }
    }

    /// Executes `COMMIT` or `ROLLBACK` in a procedure, and begins the next transaction.
    pub(super) fn end_and_begin(&mut self, commits: bool) -> SqlResult<()> {
        let invalid =
            |message: &str| Err(SqlError::new(SqlState::InvalidTransactionTermination, message));
        if !self.frames.current.owns_transaction {
            return invalid("invalid transaction termination");
        }
        if !self.frames.savepoints.is_empty() {
            let verb = if commits { "commit" } else { "roll back" };
            return invalid(&format!("cannot {verb} while a subtransaction is active"));
        }
        self.require_session()?;
        if commits {
            self.commit_durably()?;
            self.frames.has_committed = true;
            basalt_runtime::sometimes!("routine: a procedure commits");
            self.send_notifications();
        } else {
            self.roll_back()?;
        }
        self.end_for_session(commits);
        let actions = self.context.routines.temporary.borrow_mut().take_actions();
        for sql in actions {
            // The table may already have been dropped.
            let planned = plan_without_triggers(&sql, &mut |sql| self.prepare(sql, &[]));
            let _ = planned.and_then(|action| self.execute(&action, &[], &mut NullSink));
        }
        self.release_locks_since(0);
        self.begin_for_session();
        Ok(())
    }

    /// Releases the transaction's advisory locks that were acquired after `mark`.
    pub(super) fn release_locks_since(&self, mark: u64) {
        if !self.context.is_remote {
            let scope = LockReleaseScope::Transaction { after_mark: mark };
            self.block_on(self.engine().release_locks(self.context.values.backend_pid, scope));
        }
    }
}
