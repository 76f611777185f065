//! Startup errors.

use basalt_base::GroupId;
use basalt_runtime::{DiskError, StopReason};

/// The reason that an instance failed to start.
pub enum Failure {
    Disk(DiskError),
    Stop(StopReason),
    /// The data on disk is corrupt or incomplete. The instance may be able to rejoin under a new
    /// identity.
    Damaged(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Failure::Disk(error) => f.write_str(&error.message),
            Failure::Stop(reason) => write!(f, "{reason:?}"),
            Failure::Damaged(why) => f.write_str(why),
        }
    }
}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Failure {
        Failure::Disk(error)
    }
}

pub fn unusable(why: &str) -> Failure {
    Failure::Damaged(why.to_owned())
}

pub fn damaged_group(group: GroupId, why: &str) -> Failure {
    unusable(&format!("group {group} in the log: {why}"))
}
