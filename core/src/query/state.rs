//! The state of statement execution.

use std::cell::RefCell;

use basalt_shard::sequences::Sequences;
use basalt_storage::Store;

use super::scheduler::SliceScheduler;
use super::shared_resources::StatementResources;

/// The state that all statements of an instance share.
pub struct QueryState {
    pub resources: StatementResources,
    pub scheduler: SliceScheduler,
    pub sequences: RefCell<Sequences>,
    /// An empty write buffer, used for statements that track reads but have no buffered writes.
    pub empty_write_buffer: Store,
}

impl QueryState {
    pub fn new(resources: StatementResources) -> QueryState {
        QueryState {
            resources,
            scheduler: SliceScheduler::default(),
            sequences: RefCell::default(),
            empty_write_buffer: Store::new(),
        }
    }
}
