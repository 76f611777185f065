//! The state of statement execution.

pub mod delegation;
pub mod held_writes;
pub mod sequence_calls;
pub mod shared_resources;
pub mod waiting_readers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::TransactionId;
use basalt_base::limits::STACK_BYTES;
use basalt_expr::hidden_key::KeySequence;
use basalt_fiber::StackPool;
use basalt_shard::sequences::Sequences;
use basalt_shard::write_buffer::WriteBuffer;

use self::delegation::Delegation;
use self::held_writes::HeldWrites;
use self::sequence_calls::SequenceCalls;
use self::shared_resources::StatementResources;
use self::waiting_readers::WaitingReaders;

/// The state that all statements of an instance share.
pub struct QueryState {
    pub resources: StatementResources,
    pub sequences: RefCell<Sequences>,
    /// An empty write buffer, used for statements that track reads but have no buffered writes.
    pub(super) empty_write_buffer: WriteBuffer,
    /// The stacks of the statements' fibers. They are as large as the thread's own, for which the
    /// limits on nesting are chosen.
    pub stacks: Rc<StackPool>,
    /// The latest result of `clock_timestamp()`, in microseconds since 2000-01-01 UTC.
    pub(super) clock_time: Cell<Option<i64>>,
    pub(super) hidden_keys: RefCell<KeySequence>,
    pub held_writes: BTreeMap<TransactionId, HeldWrites>,
    pub delegation: Delegation,
    pub(super) sequence_calls: SequenceCalls,
    pub snapshot_readers: WaitingReaders,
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
            snapshot_readers: WaitingReaders::default(),
        }
    }
}
