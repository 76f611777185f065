//! The progress of the schema changes that copy a table while writers continue.

use basalt_base::{DatabaseId, TableId, wire_struct, wire_tags};
use basalt_catalog::catalog::Catalog;

/// The progress of one statement, as reported by the instance of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RewriteProgress {
    pub pid: i32,
    pub database: DatabaseId,
    /// The table that is being copied, or that was copied last.
    pub table: TableId,
    pub phase: RewritePhase,
    /// The start of the current attempt in microseconds since 2000-01-01 UTC.
    pub started: i64,
    /// The approximate number of rows in all tables of the statement at that time.
    pub rows_total: u64,
    pub rows_copied: u64,
    /// The number of rows that were copied again, because others have changed them.
    pub rows_changed: u64,
}

impl RewriteProgress {
    /// Returns the share of the rows that has been copied, from 0 to 100.
    pub fn percent(&self) -> u64 {
        match self.phase {
            RewritePhase::Copying => (100 * self.rows_copied / self.rows_total.max(1)).min(99),
            _ => 100,
        }
    }

    /// Returns a summary such as `public.orders: copying, 42 % (pid 17)`.
    pub fn describe(&self, catalog: &Catalog) -> String {
        let table = catalog.databases.table(self.table);
        let name = table.map_or_else(
            || format!("#{}", self.table.0),
            |of| format!("{}.{}", of.schema, of.name),
        );
        format!("{name}: {}, {} % (pid {})", self.phase.name(), self.percent(), self.pid)
    }
}

/// A phase of an online schema change. Writers continue in all phases but the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewritePhase {
    Copying,
    CatchingUp,
    WaitingForTransactions,
    Switching,
}

impl RewritePhase {
    /// Returns the text shown in `pg_stat_progress_rewrite.phase`.
    pub fn name(self) -> &'static str {
        match self {
            RewritePhase::Copying => "copying",
            RewritePhase::CatchingUp => "catching up",
            RewritePhase::WaitingForTransactions => "waiting for transactions",
            RewritePhase::Switching => "switching",
        }
    }
}

wire_struct!(RewriteProgress {
    pid,
    database,
    table,
    phase,
    started,
    rows_total,
    rows_copied,
    rows_changed,
});
wire_tags!(RewritePhase { Copying = 1, CatchingUp = 2, WaitingForTransactions = 3, Switching = 4 });
