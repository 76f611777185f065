//! The progress of row expiry, the data source of `basalt_stat_expiry`.
//!
//! The leader of each replica set makes *passes* over its share of a table, in which it deletes the
//! rows that have expired. Its counters start again when another replica takes over.

use basalt_base::{DatabaseId, GroupId, TableId, wire_struct, wire_tags};

/// The report of one instance, or the merged reports of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpiryActivity {
    pub tables: Vec<ExpiryProgress>,
    /// The databases in which a session is restoring a dump.
    pub restoring: Vec<DatabaseId>,
}

/// The expiry of one table's rows on one replica set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryProgress {
    pub table: TableId,
    pub replicaset: GroupId,
    pub phase: ExpiryPhase,
    /// Whether a pass reads only the expired end of an index.
    pub uses_index: bool,
    /// The start of the last complete pass in microseconds since 2000-01-01 UTC, or 0.
    pub last_pass_started: i64,
    pub rows_examined: u64,
    pub rows_deleted: u64,
    /// The expired rows that the last complete pass did not delete.
    pub rows_skipped: u64,
    /// The latest error of the current or the last pass, other than a conflict or a failover.
    pub last_error: Option<String>,
}

/// The current occupation of the task that deletes a table's expired rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryPhase {
    Idle,
    Scanning,
    /// Rows have expired, but their triggers and foreign keys may not have been restored yet.
    WaitingForRestore,
    /// No rows are deleted until an operator acts. The last error is the text of the alert.
    Paused,
}

impl ExpiryPhase {
    pub fn name(self) -> &'static str {
        match self {
            ExpiryPhase::Idle => "idle",
            ExpiryPhase::Scanning => "scanning",
            ExpiryPhase::WaitingForRestore => "waiting for restore",
            ExpiryPhase::Paused => "paused",
        }
    }
}

impl ExpiryActivity {
    pub const EMPTY: ExpiryActivity = ExpiryActivity { tables: Vec::new(), restoring: Vec::new() };

    pub fn merge(&mut self, other: ExpiryActivity) {
        self.tables.extend(other.tables);
        self.restoring.extend(other.restoring);
    }
}

wire_struct!(ExpiryActivity { tables, restoring });
wire_struct!(ExpiryProgress {
    table,
    replicaset,
    phase,
    uses_index,
    last_pass_started,
    rows_examined,
    rows_deleted,
    rows_skipped,
    last_error,
});
wire_tags!(ExpiryPhase { Idle = 0, Scanning = 1, WaitingForRestore = 2, #[since(5)] Paused = 3 });
