//! Checks after every turn that an instance keeps to its memory limits.
//!
//! Budgets see only the memory that is reported to them, so the check also compares the growth of
//! the [heap](crate::heap) with the memory that the instance accounts for.

use basalt_core::views::sim_view::MemoryView;

/// The bytes by which the heap may grow in one turn without being accounted for.
const TURN_BYTES_MAX: u64 = 32 << 20;
/// The bytes by which a tiny budget may be exceeded, because it cannot refuse the buffers of
/// connections or the first megabyte of a superuser.
const UNREFUSED_BYTES: u64 = 4 << 20;
/// A full replica still applies the entries that add no rows. It may exceed its limit by the size
/// of a new table, and by the limit divided by this number for the decision of a large transaction.
const BOOKKEEPING_DIVISOR: u64 = 100;
const TABLE_BYTES: u64 = 640;

/// Checks the `memory` of `host` after a turn in which its heap has grown by `growth` bytes.
/// `counted` returns all the bytes that the instance accounts for.
pub fn check(
    host: u16,
    memory: MemoryView,
    growth: u64,
    counted: impl FnOnce() -> u64,
) -> Result<(), String> {
    let (MemoryView { session_bytes, session_limit, .. }, number) = (memory, host + 1);
    // An eighth is granted on credit until revoked memory is freed.
    if session_bytes > session_limit + UNREFUSED_BYTES.max(session_limit / 8) {
        return Err(format!(
            "the sessions of n{number} hold {session_bytes} of {session_limit} bytes"
        ));
    }
    // A vector that is accounted for can double its capacity.
    if growth > TURN_BYTES_MAX && growth > TURN_BYTES_MAX + counted() {
        return Err(format!(
            "a turn of n{number} allocated {growth} bytes that no budget explains"
        ));
    }
    Ok(())
}

/// Checks that the rows of `host` have not grown in a turn that began beyond its limit, and that it
/// has loaded no snapshot beyond it. The entry or the slice of an index that crosses the limit is
/// allowed, because a replica cannot know its size in advance.
pub fn check_rows(host: u16, before: MemoryView, after: MemoryView) -> Result<(), String> {
    // Garbage collection and the end of a flush make room, which the log can use in the same turn.
    let collected = after.collected_bytes.saturating_sub(before.collected_bytes);
    let was_full = before.row_bytes > after.limit + collected && !before.is_flushing;
    let has_grown = was_full && after.row_bytes > before.row_bytes;
    let has_loaded = after.has_only_snapshot && !before.has_only_snapshot;
    let is_beyond = after.row_bytes > after.limit + after.limit / BOOKKEEPING_DIVISOR + TABLE_BYTES;
    if is_beyond && (has_grown || has_loaded && before.row_bytes <= after.limit) {
        let MemoryView { row_bytes, limit, .. } = after;
        return Err(format!(
            "the rows of n{} have grown from {} to {row_bytes} of {limit} bytes",
            host + 1,
            before.row_bytes
        ));
    }
    Ok(())
}
