//! The division of a statement's locks and writes into requests.
//!
//! A statement's share for one replica set is divided into [`batches`], and each is one `Apply`
//! request. A small statement has one batch, with the parents of its foreign keys and its writes:
//!
//! ```text
//!   small   locks and writes
//!   large   1,000 locks │ the other locks, and writes 0 │ writes 1 │ writes 2, the last
//! ```

use basalt_exec::RowOrder;
use basalt_plan::RowLock;
use basalt_types::RowWrite;

use crate::transactions::txn::commit::large_commit::entry_batch_len;
use crate::transactions::txn::message::{ApplyBatch, RowLocator};

/// The maximum number of rows that one batch locks, apart from those that it writes.
pub const LOCKS_MAX: usize = 1_000;

/// Divides a statement's `locks` in `mode` and its `writes` with their `orders` into batches, none
/// of which is empty. The writes of a batch fit in a log entry of `entry_rows` rows.
pub fn batches(
    locks: impl IntoIterator<Item = RowLocator>,
    mode: RowLock,
    writes: Vec<RowWrite>,
    orders: Vec<RowOrder>,
    entry_rows: usize,
) -> impl Iterator<Item = ApplyBatch> {
    let (mut locks_left, mut writes_left) = (locks.into_iter().peekable(), writes.into_iter());
    let (mut orders_left, mut next_part) = (orders.into_iter(), 0);
    std::iter::from_fn(move || {
        let locks: Vec<_> = locks_left.by_ref().take(LOCKS_MAX).collect();
        let (writes, orders) = Default::default();
        let mut batch = ApplyBatch { locks, mode, writes, orders, part: next_part, is_last: false };
        if locks_left.peek().is_none() && !writes_left.as_slice().is_empty() {
            let count = entry_batch_len(writes_left.as_slice(), entry_rows);
            batch.writes.extend(writes_left.by_ref().take(count));
            batch.orders.extend(orders_left.by_ref().take(count));
            batch.is_last = writes_left.as_slice().is_empty();
            next_part += 1;
        }
        (!batch.locks.is_empty() || !batch.writes.is_empty()).then_some(batch)
    })
}
