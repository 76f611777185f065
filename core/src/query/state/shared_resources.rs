//! The resources shared by an instance's statements.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_base::LogIndex;
use basalt_exec::PointScratch;
use basalt_planner::cache::{CacheLimits, PlanCache};
use basalt_runtime::Rng;
use basalt_session::CommitBarrier;
use basalt_types::Datum;

/// The resources shared by all statements: the plan cache, a key buffer and the generator for
/// `random()`.
#[derive(Debug)]
pub struct StatementResources {
    pub plans: PlanCache,
    pub key: Vec<u8>,
    /// An empty buffer for the encoded rows of a forwarded statement.
    pub(in crate::query) result_rows: Vec<u8>,
    /// An empty buffer for the parameters of a forwarded read by key.
    pub params: Vec<Datum>,
    pub point: PointScratch,
    pub rng: Rc<RefCell<Rng>>,
    /// The most recently created commit barrier, with its log index and reason, cached so that
    /// responses that wait for the same index share it.
    pub last_barrier: Option<(LogIndex, WaitReason, CommitBarrier)>,
}

impl StatementResources {
    /// Creates the resources of an instance that has `memory` bytes.
    pub fn new(rng: Rng, memory: u64) -> StatementResources {
        // A plan takes tens of times the size of its text.
        let limits = CacheLimits::default();
        let text_bytes = ((memory / 512) as usize).clamp(limits.longest_text, limits.text_bytes);
        StatementResources {
            key: Vec::new(),
            result_rows: Vec::new(),
            params: Vec::new(),
            plans: PlanCache::new(CacheLimits { text_bytes, ..limits }),
            point: PointScratch::default(),
            rng: Rc::new(RefCell::new(rng)),
            last_barrier: None,
        }
    }
}

/// The reason that a response waits for a log entry to commit. It determines the error if the
/// entry's fate cannot be learned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitReason {
    /// The response acknowledges the entry's transaction. If the entry's fate is unknown, so is the
    /// transaction's outcome.
    Commit,
    /// The response only reflects data written by the entry. If the entry's fate is unknown, the
    /// statement fails as having had no effect.
    Read,
}
