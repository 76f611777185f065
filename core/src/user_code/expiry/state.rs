//! The tables whose expired rows an instance deletes, and its progress in each.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{CatalogVersion, LogIndex, TableId};
use basalt_catalog::databases::Databases;
use basalt_cluster::expiry_activity::ExpiryProgress;
use basalt_exec::ScanPosition;
use basalt_runtime::Mono;
use basalt_session::Interrupt;

/// The row expiry on one instance. It has tables only while the instance leads its replica set.
#[derive(Default)]
pub struct ExpiryState {
    pub(super) tables: BTreeMap<TableId, Rc<RefCell<TableExpiry>>>,
    /// The catalog version from which `tables` was derived, and the index in the ring's log of the
    /// bucket map, or `None` if the instance may not delete rows.
    pub(super) derived_from: Option<(CatalogVersion, LogIndex)>,
    /// The catalog that was last searched, and all its tables that have an expiry.
    pub(super) declared: Option<(Databases, BTreeSet<TableId>)>,
    /// The time before which `tables` is not derived again.
    pub(super) next_update: Mono,
    /// The interrupts of the running tasks, each with the time at which it is raised.
    pub(super) running: BTreeMap<TableId, (Rc<Interrupt>, Mono)>,
    /// The time before which no table is due.
    pub(super) next_due: Mono,
}

/// The expiry of the local rows of one table.
pub struct TableExpiry {
    pub(super) progress: ExpiryProgress,
    /// The time at which the next step is due.
    pub(super) due: Mono,
    /// The unfinished pass, if there is one.
    pub(super) pass: Option<Pass>,
    /// Whether it is known that no dump with this table is being restored.
    pub(super) is_restored: bool,
    /// Whether the last error in `progress` describes a pause.
    pub(super) is_paused: bool,
}

/// One scan for expired rows.
pub struct Pass {
    /// The version of the table to which `position` belongs.
    pub(super) version: CatalogVersion,
    pub(super) position: ScanPosition,
    /// The start in microseconds since 2000-01-01 UTC. The pass deletes the rows that had expired
    /// by then.
    pub(super) started: i64,
    /// The keys that were examined without finding an expired row.
    pub(super) unexpired: u64,
    /// The expired rows that remain.
    pub(super) skipped: u64,
    pub(super) has_failed: bool,
}

impl ExpiryState {
    /// Returns the progress of each table.
    pub fn progress(&self) -> Vec<ExpiryProgress> {
        self.tables.values().map(|table| table.borrow().progress.clone()).collect()
    }

    /// Returns the number of tables whose expired rows cannot be deleted, also because of a pause.
    pub fn failing_count(&self) -> usize {
        self.tables.values().filter(|table| table.borrow().progress.last_error.is_some()).count()
    }
}
