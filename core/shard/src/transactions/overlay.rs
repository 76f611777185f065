//! The view that a statement has of its transaction's buffered writes.

use std::cell::RefCell;

use basalt_base::{TransactionId, TransactionProgress};

use super::{Transactions, own_writes_ts};
use crate::reader::{Dependency, TxnOverlay};
use crate::txn::ReadSet;

impl Transactions {
    /// Returns the view of the buffered writes that the statement of `progress` has, or `None` if
    /// the transaction is not open. The statement's reads are added to `reads`.
    #[inline(always)]
    pub fn overlay<'a>(
        &'a self,
        progress: &TransactionProgress,
        reads: &'a RefCell<ReadSet>,
    ) -> Option<TxnOverlay<'a>> {
        let open = self.open.get(&progress.id)?;
        Some(TxnOverlay {
            writes_ts: own_writes_ts(progress),
            dependencies: &open.dependencies,
            ..TxnOverlay::new(&open.writes, reads)
        })
    }

    /// Records a `dependency` of the transaction `id`. It remains after a rollback to a savepoint.
    pub fn add_dependency(&mut self, id: TransactionId, dependency: Dependency) {
        let Some(open) = self.open.get_mut(&id) else { return };
        match open.dependencies.iter_mut().find(|known| known.table == dependency.table) {
            Some(known) => known.index = known.index.max(dependency.index),
            None => open.dependencies.push(dependency),
        }
    }
}
