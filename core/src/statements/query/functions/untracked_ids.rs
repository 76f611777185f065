//! The result of `txid_current()` in a database that does not track transaction IDs.
//!
//! ```text
//!   51 bits   microseconds since 2000-01-01 UTC, unique on the transaction's instance
//!   11 bits   the ID of that instance
//! ```
//! Any instance that executes one of the transaction's statements must compute the same value. It
//! knows the start time, which several transactions can share, and the transaction's number, whose
//! lowest bits [follow the clock](basalt_shard::transactions::Transactions::follow_clock).

use basalt_base::TransactionId;
use basalt_base::format::FormatVersion;
use basalt_catalog::transaction_ids::TRACKED_MIN;

const INSTANCE_BITS: u32 = 11;

/// Returns the value for the transaction `id` in a cluster with `format`. The ID was allocated at
/// about the time `began`, in microseconds since 2000-01-01 UTC.
pub(super) fn untracked_id(id: TransactionId, began: i64, format: FormatVersion) -> i64 {
    let lead_us = (id.number as u32).wrapping_sub(began as u32).cast_signed();
    let time = began.wrapping_add(lead_us.into()).cast_unsigned();
    let ordered = time << INSTANCE_BITS | (id.instance.0 % (1 << INSTANCE_BITS));
    // Release 0.3 returns the number, and may execute other statements of the transaction.
    let value = if format < FormatVersion(5) { id.number } else { ordered };
    (value % TRACKED_MIN.cast_unsigned()).cast_signed()
}
