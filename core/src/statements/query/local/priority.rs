//! The last resort of a long statement that other writers keep making restart.
//!
//! An [exclusive](crate::foundations::scheduler::SliceScheduler::lock_tables) statement lets the
//! transactions pass that hold row locks, because it may be waiting for them. If each writer first
//! changes another table, that stops none of them. The statement then also takes table locks, which
//! admit only the transactions that already use the tables. Once those have ended, it succeeds.
//!
//! The statement gives up these locks before it waits for another transaction.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_base::{TableId, TransactionId};
use basalt_shard::table_locks::TableRequest;
use basalt_types::lock_tag::TableLockMode;

use crate::context::state::InstanceHandle;
use crate::statements::query::statement::Statement;

/// The locks that keep new writers away from the tables of one statement, until this is dropped.
pub struct Priority<'a> {
    instance: &'a InstanceHandle,
    owner: TransactionId,
    /// The lock against the statements outside transactions.
    _exclusive: Rc<BTreeSet<TableId>>,
}

impl<'a> Priority<'a> {
    /// Locks the tables of `statement` without waiting.
    pub fn take(instance: &'a InstanceHandle, statement: Statement<'_>) -> Priority<'a> {
        basalt_runtime::sometimes!("statement: keeps new transactions away from its tables");
        let state = &mut *instance.borrow_mut();
        let owner = match &statement.context.transaction {
            Some(transaction) => transaction.id(),
            None => state.transactions.next_id(state.env.instance_id()),
        };
        // A writer that could still lock a row would hold it while it waits to change it.
        let (pid, mode) = (statement.context.values.backend_pid, TableLockMode::Exclusive);
        let tables: BTreeSet<TableId> = statement.known_tables();
        for &table in &tables {
            let request = TableRequest { transaction: owner, pid, table, mode };
            let users = Vec::from_iter(state.transactions.implicit_holders(owner, table, mode));
            state.transactions.table_locks.lock_for_priority(request, users);
        }
        Priority { instance, owner, _exclusive: state.env.scheduler.lock_tables(tables) }
    }
}

impl Drop for Priority<'_> {
    fn drop(&mut self) {
        // The borrow fails only while the whole instance is being dropped.
        if let Ok(mut state) = self.instance.try_borrow_mut() {
            state.transactions.table_locks.release_priority(self.owner);
        }
    }
}
