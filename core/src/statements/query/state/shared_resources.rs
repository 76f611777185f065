//! The resources shared by an instance's statements.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_exec::PointScratch;
use basalt_planner::cache::{CacheLimits, PlanCache};
use basalt_runtime::Rng;
use basalt_types::Datum;

/// The resources shared by all statements: the plan cache, a key buffer and the generator for
/// `random()`.
#[derive(Debug)]
pub struct StatementResources {
    pub(in crate::statements::query) plans: PlanCache,
    pub(crate) key: Vec<u8>,
    /// An empty buffer for the encoded rows of a forwarded statement.
    pub(crate) result_rows: Vec<u8>,
    /// An empty buffer for the parameters of a forwarded read by key.
    pub(crate) params: Vec<Datum>,
    pub(in crate::statements::query) point: PointScratch,
    pub(in crate::statements::query) rng: Rc<RefCell<Rng>>,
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
        }
    }
}
