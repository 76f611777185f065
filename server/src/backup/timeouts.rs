//! The timeouts of requests to an object store, which allow for a slow link.
//!
//! A download fails if no data arrives for [`STALL_TIMEOUT`]. The same timeout cannot apply to an
//! upload, because reqwest does not extend it while it sends. Instead, the kernel fails an upload
//! that stalls for as long, through the `TCP_USER_TIMEOUT` that reqwest sets. [`upload_timeout`]
//! remains for a store that takes all data and never responds.

use std::time::Duration;

/// The time without progress after which a request fails.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The lowest rate of one upload that is supported: 64 kbit/s.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 8_000;

/// Returns the total time allowed for an upload of `bytes`.
pub fn upload_timeout(bytes: usize) -> Duration {
    STALL_TIMEOUT + Duration::from_secs(bytes as u64 / UPLOAD_BYTES_PER_SECOND_MIN)
}
