//! The state of the monitoring subsystem.

pub mod conflict_log;
pub mod statements;
pub mod wait_events;

use std::cell::Cell;
use std::rc::{Rc, Weak};

use basalt_base::{SqlError, SqlState, TransactionId};
use basalt_cluster::rewrite_progress::RewriteProgress;

use self::conflict_log::ConflictLog;
use self::statements::StatementTracker;
use self::wait_events::WaitEvents;

/// The statistics of an instance's statements, and the wait events of its sessions.
#[derive(Default)]
pub struct MonitorState {
    pub(crate) wait_events: WaitEvents,
    pub statements: StatementTracker,
    pub(super) conflicts: ConflictLog,
    /// The progress of this instance's online schema changes, some of which may have ended.
    rewrites: Vec<Weak<Cell<RewriteProgress>>>,
    /// The Unix time in seconds at which the process's TLS certificate expires, if it has one.
    pub(super) certificate_expiry: Option<u64>,
    /// The reported outcomes of two-phase commits that the simulator has yet to check.
    pub(super) commit_replies: Vec<(TransactionId, bool)>,
}

/// The number of replies that are kept until the simulator takes them.
const REPLIES_MAX: usize = 1_000;

impl MonitorState {
    /// Reports the progress of an online schema change for as long as the returned cell lives.
    pub fn begin_rewrite(&mut self, progress: RewriteProgress) -> Rc<Cell<RewriteProgress>> {
        let progress = Rc::new(Cell::new(progress));
        self.rewrites.retain(|progress| progress.strong_count() > 0);
        self.rewrites.push(Rc::downgrade(&progress));
        progress
    }

    /// Returns the progress of the running online schema changes.
    pub fn rewrites(&self) -> Vec<RewriteProgress> {
        self.rewrites.iter().filter_map(Weak::upgrade).map(|progress| progress.get()).collect()
    }

    /// Records that a commit that this instance has coordinated has succeeded or failed with
    /// `error`, unless the outcome is unknown or this build has no probes.
    pub fn record_commit_reply(&mut self, transaction: TransactionId, error: Option<&SqlError>) {
        let is_unknown = error.is_some_and(|e| e.state == SqlState::TransactionResolutionUnknown);
        let replies = &mut self.commit_replies;
        if basalt_runtime::probe::PRESENT && !is_unknown && replies.len() < REPLIES_MAX {
            replies.push((transaction, error.is_none()));
        }
    }

    /// Takes the transactions that were recorded since the last call, each with whether its commit
    /// succeeded.
    pub fn take_commit_replies(&mut self) -> Vec<(TransactionId, bool)> {
        std::mem::take(&mut self.commit_replies)
    }
}
