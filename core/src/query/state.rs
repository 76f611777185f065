//! The state of statement execution.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::TransactionId;
use basalt_base::limits::STACK_BYTES;
use basalt_fiber::StackPool;
use basalt_plpgsql::Program;
use basalt_shard::sequences::Sequences;
use basalt_storage::Store;
use basalt_types::function_def::FunctionDef;

use super::distributed::held_writes::HeldWrites;
use super::scheduler::SliceScheduler;
use super::shared_resources::StatementResources;

/// The state that all statements of an instance share.
pub struct QueryState {
    pub resources: StatementResources,
    pub scheduler: SliceScheduler,
    pub sequences: RefCell<Sequences>,
    /// An empty write buffer, used for statements that track reads but have no buffered writes.
    pub empty_write_buffer: Store,
    /// The stacks of the statements' fibers. They are as large as the thread's own, for which the
    /// limits on nesting are chosen.
    pub stacks: Rc<StackPool>,
    /// The latest result of `clock_timestamp()`, in microseconds since 2000-01-01 UTC.
    pub clock_time: Cell<Option<i64>>,
    /// The parsed bodies of routines, by OID and by the table of a trigger.
    pub programs: BTreeMap<(u32, u32), (Arc<FunctionDef>, Rc<Program>)>,
    pub held_writes: BTreeMap<TransactionId, HeldWrites>,
}

impl QueryState {
    pub fn new(resources: StatementResources) -> QueryState {
        QueryState {
            resources,
            scheduler: SliceScheduler::default(),
            sequences: RefCell::default(),
            empty_write_buffer: Store::new(),
            stacks: StackPool::new(STACK_BYTES),
            clock_time: Cell::default(),
            programs: BTreeMap::new(),
            held_writes: BTreeMap::new(),
        }
    }
}
