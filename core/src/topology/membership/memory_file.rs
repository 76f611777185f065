//! The `memory` file, which tells the next start how much memory the data directory needs.
//!
//! The default `--memory` is a share of the machine, and shrinks when a server gets more cores. The
//! server cannot derive a lower bound from the other files, because rows are compressed there and
//! indexes are missing. The instance therefore records one, as a decimal number of bytes.

use std::time::Duration;

use crate::context::state::InstanceHandle;
use crate::foundations::atomic_file;
use crate::services::wait;

/// The name of the file.
pub const FILE: &str = "memory";
/// The ratio of the recorded limit to the rows. It leaves room for logs, statements and new rows.
const ROWS_MULTIPLE: u64 = 2;
/// The change, in bytes, below which the file is not rewritten.
const CHANGE_BYTES_MIN: u64 = 16 << 20;
/// The file is also not rewritten for a change of less than its value divided by this number.
const CHANGE_DIVISOR: u64 = 8;
/// The minimum interval between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Rewrites the file, as part of housekeeping, if the rows have grown or shrunk considerably.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    // A higher value than the current limit would let the default rise with every restart.
    let needed = (state.replicas.row_bytes() * ROWS_MULTIPLE).min(state.env.config.limits.memory);
    let recorded = state.membership.recorded_memory;
    // Without a known machine, the default does not depend on the cores. And until the replica has
    // caught up, it may have loaded only a part of its rows.
    let is_due = needed.abs_diff(recorded) >= CHANGE_BYTES_MIN.max(recorded / CHANGE_DIVISOR)
        && state.env.config.host.machine.is_some()
        && state.replicas.replica_caught_up;
    if !is_due || std::mem::replace(&mut state.membership.is_recording_memory, true) {
        return;
    }
    let (instance, disk) = (instance.clone(), state.env.disk.clone());
    state.env.spawner.spawn(async move {
        // A failure, as on a full disk, is retried. The instance reports that condition elsewhere.
        if atomic_file::write(&disk, FILE, needed.to_string().into()).await.is_ok() {
            instance.borrow_mut().membership.recorded_memory = needed;
        }
        wait::pause_for(&instance, WRITE_INTERVAL).await;
        instance.borrow_mut().membership.is_recording_memory = false;
    });
}
