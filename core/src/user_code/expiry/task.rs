//! The handle through which the work on one table keeps its timeout and reports its errors.

use std::cell::RefCell;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_runtime::Mono;
use basalt_session::{Interrupt, InterruptReason};

use super::state::TableExpiry;
use crate::context::state::InstanceHandle;
use crate::user_code::background::is_transient;

/// The time after which a statement is canceled, such as one whose trigger does not return.
pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The deletion of expired rows from one table, until it yields to the tasks of other tables.
#[derive(Clone, Copy)]
pub struct Task<'a> {
    pub instance: &'a InstanceHandle,
    pub id: TableId,
    pub expiry: &'a RefCell<TableExpiry>,
    pub interrupt: &'a Interrupt,
}

impl Task<'_> {
    pub fn now(self) -> Mono {
        self.instance.borrow().env.now.mono
    }

    /// Gives the next statement its full timeout, also if the previous one has exceeded its own.
    ///
    /// # Errors
    /// `57P01` if the task must end.
    pub fn restart_timeout(self) -> SqlResult<()> {
        if self.interrupt.reason() == Some(InterruptReason::TimedOut) {
            self.interrupt.clear();
        }
        let state = &mut *self.instance.borrow_mut();
        if let Some((_, deadline)) = state.expiry.running.get_mut(&self.id) {
            *deadline = state.env.now.mono + STATEMENT_TIMEOUT;
        }
        self.interrupt.check()
    }

    /// Shows `error` in the table's progress, and logs the first of a series, unless it will go
    /// away by itself.
    pub fn record_error(self, error: &SqlError) {
        if is_transient(error) {
            return;
        }
        let TableExpiry { progress, pass, .. } = &mut *self.expiry.borrow_mut();
        if let Some(pass) = pass {
            pass.has_failed = true;
        }
        if progress.last_error.replace(error.message.clone()).is_none() {
            // The message is not logged, because it may quote a row.
            tracing::warn!(
                table_oid = self.id.0,
                sqlstate = error.state.code(),
                "could not delete an expired row; it will be retried, see basalt_stat_expiry"
            );
        }
    }
}
