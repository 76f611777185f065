//! The state of statement execution.

pub mod delegation;
pub mod held_writes;
pub mod sequence_calls;
pub mod shared_resources;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::limits::STACK_BYTES;
use basalt_base::{TransactionId, TransactionProgress};
use basalt_expr::hidden_key::KeySequence;
use basalt_fiber::StackPool;
use basalt_runtime::Rng;
use basalt_shard::sequences::Sequences;
use basalt_shard::transactions::Transactions;
use basalt_shard::write_buffer::WriteBuffer;

use self::delegation::Delegation;
use self::held_writes::HeldWrites;
use self::sequence_calls::SequenceCalls;
use self::shared_resources::StatementResources;

/// The state that all statements of an instance share.
pub struct QueryState {
    pub(crate) resources: StatementResources,
    pub sequences: RefCell<Sequences>,
    /// An empty write buffer, used for statements that track reads but have no buffered writes.
    pub(super) empty_write_buffer: WriteBuffer,
    /// The stacks of the statements' fibers. They are as large as the thread's own, for which the
    /// limits on nesting are chosen.
    pub stacks: Rc<StackPool>,
    /// The latest result of `clock_timestamp()`, in microseconds since 2000-01-01 UTC.
    pub(super) clock_time: Cell<Option<i64>>,
    pub(super) hidden_keys: RefCell<KeySequence>,
    pub(super) held_writes: BTreeMap<TransactionId, HeldWrites>,
    pub delegation: Delegation,
    pub(super) sequence_calls: SequenceCalls,
}

impl QueryState {
    pub fn new(resources: StatementResources) -> QueryState {
        QueryState {
            resources,
            sequences: RefCell::default(),
            empty_write_buffer: WriteBuffer::default(),
            stacks: StackPool::new(STACK_BYTES),
            clock_time: Cell::default(),
            hidden_keys: RefCell::default(),
            held_writes: BTreeMap::new(),
            delegation: Delegation::default(),
            sequence_calls: SequenceCalls::default(),
        }
    }

    /// Returns the generator for `random()`.
    pub fn rng(&self) -> Rc<RefCell<Rng>> {
        self.resources.rng.clone()
    }

    /// Empties the plan cache.
    pub fn clear_plans(&mut self) {
        self.resources.plans.clear();
    }

    /// Takes the writes of the attempt in `progress`, unless a later attempt has begun.
    pub fn take_held_writes(
        &mut self,
        transactions: &Transactions,
        progress: TransactionProgress,
    ) -> Option<HeldWrites> {
        let held = &mut self.held_writes;
        // A late request of an earlier attempt must not take them.
        held.get(&progress.id).filter(|held| held.progress.attempt == progress.attempt)?;
        held.remove(&progress.id).filter(|_| transactions.is_latest_attempt(progress))
    }

    /// Discards the held writes of attempts that have ended.
    pub fn expire_held_writes(&mut self, transactions: &Transactions) {
        self.held_writes.retain(|_, held| transactions.is_latest_attempt(held.progress));
    }

    /// Returns the number of transactions that have held writes.
    pub fn held_write_count(&self) -> usize {
        self.held_writes.len()
    }
}
