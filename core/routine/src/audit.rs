//! The [audit](statement_audit) of the statements that routines run.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::Prepared;
use basalt_session::statement_audit::{self, Statement};
use basalt_types::Datum;

use crate::routine_context::RoutineContext;

impl RoutineContext<'_> {
    /// Returns whether the settings may select the next statement for the audit.
    #[inline]
    pub(crate) fn is_audited(&self) -> bool {
        self.context.settings.borrow().audit_switches().is_on
    }

    /// Calls `run`, which runs `prepared` with `params` and returns its number of rows, and reports
    /// the statement if the settings select it.
    #[inline(always)]
    pub(crate) fn with_audit(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        run: impl FnOnce(&mut Self) -> SqlResult<u64>,
    ) -> SqlResult<u64> {
        let mut postponed = Vec::new();
        // Row expiry and subscriptions have no session, and issue statements of their own.
        if self.is_audited() && self.context.values.backend_pid != 0 && !prepared.access.is_internal
        {
            // All records of a session are on its instance, which numbers them and knows the client.
            self.require_session()?;
            let statement = Statement { prepared, text: &prepared.text, params };
            postponed = statement_audit::begin_substatement(self.engine, &self.context, statement);
        }
        let outer_rows = self.context.routines.indirect_rows.get();
        let result = run(self);
        let indirect_rows =
            self.context.routines.indirect_rows.replace(outer_rows).saturating_sub(outer_rows);
        let rows = result.as_ref().ok().copied();
        if !postponed.is_empty() {
            statement_audit::write_postponed(self.engine, &self.context, postponed, rows);
        }
        if let Some(rows) = rows.filter(|_| self.context.values.backend_pid != 0) {
            statement_audit::log_if_large(
                self.engine,
                &self.context,
                prepared,
                rows,
                indirect_rows,
            );
        }
        result
    }
}
