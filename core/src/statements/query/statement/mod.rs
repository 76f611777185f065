//! A statement that is ready to execute, and the catalog that it runs against.

pub mod call_context;
pub mod internal_context;
pub mod random_stream;
pub mod receipt_source;
pub mod side_effects;

use basalt_base::{SqlResult, TableId};
use basalt_cluster::statistics::STATEMENTS_MAX;
use basalt_plan::{Plan, Prepared};
use basalt_session::{Interrupt, SessionContext, Transaction};
use basalt_sysviews::virtual_table::{
    ACTIVITY_TABLE_OIDS, BASALT_STAT_CONFLICTS, BASALT_STAT_HOT_BUCKETS, PG_SETTINGS,
    PG_STAT_STATEMENTS, PG_STAT_STATEMENTS_INFO, SettingRow,
};
use basalt_types::Datum;

use self::receipt_source::ReceiptSource;
use self::side_effects::SideEffects;
use crate::context::state::InstanceHandle;
use crate::services::wait::boxed;
use crate::transactions::txn::locks::write_admission::{WriteAdmission, WriteDelay};

/// A planned statement with its parameters, its session, and the record of its side effects.
#[derive(Clone, Copy)]
pub struct Statement<'a> {
    pub prepared: &'a Prepared,
    pub params: &'a [Datum],
    pub context: &'a SessionContext,
    pub side_effects: &'a SideEffects,
    /// The source of the receipt to log, if this is an autocommit write of another instance.
    pub receipt: Option<ReceiptSource<'a>>,
}

impl Statement<'_> {
    /// Returns the tables that the statement is known to use. A table may appear twice.
    pub fn known_tables<C: FromIterator<TableId>>(&self) -> C {
        let (access, reached) = (&self.prepared.access, self.side_effects.reached_tables.borrow());
        reached.all_reads(access).chain(reached.all_writes(access)).collect()
    }

    /// Returns whether the statement may leave foreign key checks to the end of a running `COPY`,
    /// or move a row that has a pending check.
    #[inline(always)]
    pub fn changes_pending_checks(&self) -> bool {
        self.context
            .transaction
            .as_ref()
            .is_some_and(|own| own.changes_pending_checks(self.prepared))
    }

    /// Returns the statement's transaction, unless it has none or runs at READ COMMITTED.
    pub fn serializable_transaction(&self) -> Option<&Transaction> {
        self.context.transaction.as_deref().filter(|own| !own.is_read_committed())
    }

    /// Returns whether the statement may leave a foreign key violated until its transaction
    /// commits.
    pub fn may_defer_keys(&self) -> bool {
        self.context.transaction.is_some() && self.prepared.may_defer_keys()
    }

    /// Prepares for an attempt to execute the statement: rolls back the side effects of the
    /// previous attempt, if any, and collects the cluster's activity if the statement reads it.
    ///
    /// # Errors
    /// `40001` if the previous attempt cannot be rolled back, or the error of `interrupt`.
    pub async fn begin_attempt(
        &self,
        instance: &InstanceHandle,
        interrupt: &Interrupt,
    ) -> SqlResult<()> {
        self.side_effects.roll_back(instance, self.context).await?;
        self.side_effects.random.rewind();
        if self.reads_activity() {
            let statements = self.statements_read();
            boxed(|| self.side_effects.collect_activity(instance, statements, interrupt)).await?;
        }
        Ok(())
    }

    /// Returns whether the statement reads a view of the sessions on all instances.
    #[inline(always)]
    pub fn reads_activity(&self) -> bool {
        self.prepared
            .access
            .relations
            .reads
            .iter()
            .any(|table| ACTIVITY_TABLE_OIDS.contains(&table.0))
    }

    /// Returns the number of statements that each instance must report, or `None` if the statement
    /// reads no view of the statistics.
    fn statements_read(&self) -> Option<u32> {
        let needed = self.prepared.access.relations.reads.iter().map(|table| match table.0 {
            PG_STAT_STATEMENTS => Some(STATEMENTS_MAX as u32),
            PG_STAT_STATEMENTS_INFO | BASALT_STAT_HOT_BUCKETS | BASALT_STAT_CONFLICTS => Some(0),
            _ => None,
        });
        needed.max().flatten()
    }

    /// Returns the rows of `pg_settings` if the statement reads that view, and no rows otherwise.
    pub fn setting_rows(&self) -> Vec<SettingRow> {
        if self.prepared.access.relations.reads.contains(&TableId(PG_SETTINGS)) {
            return self.context.settings.borrow().rows();
        }
        Vec::new()
    }
}

impl WriteAdmission<'_> {
    /// Returns the reason that the writes or row locks of `statement` must wait, if there is one.
    pub fn statement_delay(&self, statement: Statement<'_>) -> Option<WriteDelay> {
        self.write_delay(
            &statement.prepared.access,
            &statement.side_effects.reached_tables.borrow(),
        )
    }
}

/// Prepares the snapshot of the transaction of `context` for `prepared`. A `READ ONLY` or
/// `REPEATABLE READ` transaction stays on its snapshot until a statement does more than read.
#[inline]
pub fn choose_snapshot(context: &SessionContext, prepared: &Prepared) {
    let Some(transaction) = &context.transaction else { return };
    let only_reads = matches!(prepared.plan, Plan::Explain(_))
        || is_read_only(prepared) && !matches!(prepared.plan, Plan::Ddl(..) | Plan::Access(_));
    if !only_reads {
        return transaction.leave_shared_snapshot();
    }
    let settings = context.settings.borrow();
    if (settings.is_repeatable_read() || settings.requires_snapshot())
        && !transaction.is_read_committed()
    {
        transaction.keep_snapshot();
    }
}

/// Returns whether `prepared` neither writes nor locks rows.
pub fn is_read_only(prepared: &Prepared) -> bool {
    prepared.access.relations.writes.is_empty() && !prepared.access.locks_any_rows()
}
