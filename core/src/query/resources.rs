//! What the statements of an instance share, and what is known of its memory.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_base::LogIndex;
use basalt_exec::{Pool, point};
use basalt_planner::cache::{CacheLimits, PlanCache};
use basalt_runtime::{Mono, Rng};
use basalt_session::Gate;

/// What statements share: plans, memory, room for keys, the stream of `random()`.
#[derive(Debug)]
pub struct Workbench {
    pub plans: PlanCache,
    pub memory: Rc<Pool>,
    /// Memory of results that nobody has read yet.
    pub results: Rc<Pool>,
    pub key: point::KeyBuffer,
    pub rng: Rc<RefCell<Rng>>,
    /// The gate of the highest position waited for, and what waits: replies of one turn share it.
    pub gate: Option<(LogIndex, Behind, Gate)>,
}

impl Workbench {
    /// `memory`: bytes that the statements under way may keep together, and their results once more.
    pub fn new(rng: Rng, memory: usize) -> Workbench {
        Workbench {
            plans: PlanCache::new(CacheLimits::default()),
            memory: Pool::new(memory, "The statements under way"),
            results: Pool::new(memory, "Results that clients have not read yet"),
            key: point::KeyBuffer::default(),
            rng: Rc::new(RefCell::new(rng)),
            gate: None,
        }
    }
}

/// What a reply tells that waits for an entry of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Behind {
    /// That the entry's transaction is committed. If nobody can tell, its outcome is unknown.
    Commit,
    /// What the entry shows, to a query or to a transaction that goes on. If nobody can tell, it is as if nothing had
    /// been asked.
    Sight,
}

/// What was measured last.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measured {
    /// Bytes allocated beyond what was counted then.
    pub uncounted: u64,
    /// Bytes in physical memory.
    pub resident: u64,
    /// Until then, somebody wants more than there is.
    pub wanted_until: Mono,
}
