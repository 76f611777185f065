//! Session process IDs. They are unique in the cluster, and any instance can determine which
//! instance hosts a given ID.
//!
//! | bits | contents |
//! |---|---|
//! | 31 | 0, because clients expect a positive signed integer |
//! | 18 to 30 | the low bits of the instance ID |
//! | 0 to 17 | the session number on that instance, never 0 |
//!
//! Two instances share process IDs only if their instance IDs differ by a multiple of 8,192.

use basalt_base::InstanceId;

const SESSION_BITS: u32 = 18;
const INSTANCES: u64 = 1 << (31 - SESSION_BITS);
/// The maximum number of concurrent sessions on one instance.
pub const SESSIONS_MAX: u32 = (1 << SESSION_BITS) - 1;

/// Returns the process ID of session `number` (1 to [`SESSIONS_MAX`]) on `instance`.
pub fn pid(instance: InstanceId, number: u32) -> u32 {
    assert!((1..=SESSIONS_MAX).contains(&number), "invalid session number {number}");
    ((instance.0 % INSTANCES) as u32) << SESSION_BITS | number
}

/// Returns the process ID of the work on `instance` that belongs to no session.
pub fn without_session(instance: InstanceId) -> u32 {
    pid(instance, 1) - 1
}

/// Returns whether `pid` can belong to a session on `instance`.
pub fn belongs_to(pid: u32, instance: InstanceId) -> bool {
    u64::from(pid >> SESSION_BITS) == instance.0 % INSTANCES && pid & SESSIONS_MAX != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_is_positive_and_identifies_one_instance() {
        for instance in [0, 1, 2, INSTANCES - 1].map(InstanceId) {
            for number in [1, 2, SESSIONS_MAX] {
                let pid = pid(instance, number);
                assert!(pid.cast_signed() > 0);
                let owners = (0..INSTANCES).filter(|id| belongs_to(pid, InstanceId(*id)));
                assert_eq!(owners.collect::<Vec<_>>(), [instance.0]);
            }
        }
        assert!(!belongs_to(0, InstanceId(0)) && !belongs_to(u32::MAX, InstanceId(INSTANCES - 1)));
    }
}
