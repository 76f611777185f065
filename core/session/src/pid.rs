//! Process ids of sessions, unique in the cluster: any instance can tell whose session one names.
//!
//! | bits | |
//! |---|---|
//! | 31 | 0: clients read a positive signed number |
//! | 18 to 30 | the id of the instance, its lowest bits |
//! | 0 to 17 | the session there, never 0 |
//!
//! Two members of one cluster would share ids only if 8,192 instances had joined between them.

use basalt_base::InstanceId;

const SESSION_BITS: u32 = 18;
const INSTANCES: u64 = 1 << (31 - SESSION_BITS);
/// Sessions of one instance at a time.
pub const SESSIONS_MAX: u32 = (1 << SESSION_BITS) - 1;

/// The id of session `number`, 1 to [`SESSIONS_MAX`], of an instance.
pub fn pid(instance: InstanceId, number: u32) -> u32 {
    assert!((1..=SESSIONS_MAX).contains(&number), "session {number} of an instance");
    ((instance.0 % INSTANCES) as u32) << SESSION_BITS | number
}

/// Whether a session of `instance` may have this id.
pub fn is_of(pid: u32, instance: InstanceId) -> bool {
    u64::from(pid >> SESSION_BITS) == instance.0 % INSTANCES && pid & SESSIONS_MAX != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_one_instance_and_is_positive() {
        for instance in [0, 1, 2, INSTANCES - 1].map(InstanceId) {
            for number in [1, 2, SESSIONS_MAX] {
                let pid = pid(instance, number);
                assert!(pid.cast_signed() > 0);
                let owners = (0..INSTANCES).filter(|id| is_of(pid, InstanceId(*id)));
                assert_eq!(owners.collect::<Vec<_>>(), [instance.0]);
            }
        }
        assert!(!is_of(0, InstanceId(0)) && !is_of(u32::MAX, InstanceId(INSTANCES - 1)));
    }
}
