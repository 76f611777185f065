//! Startup errors.

use basalt_base::GroupId;
use basalt_runtime::{DiskError, StopReason};

/// The reason that an instance failed to start.
pub enum BootError {
    Disk(DiskError),
    Stop(StopReason),
    /// The data on disk is corrupt or incomplete. The instance may be able to rejoin under a new
    /// identity.
    Corrupt(String),
}

impl std::fmt::Display for BootError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BootError::Disk(error) => f.write_str(&error.message),
            BootError::Stop(reason) => write!(f, "{reason:?}"),
            BootError::Corrupt(detail) => f.write_str(detail),
        }
    }
}

impl From<DiskError> for BootError {
    fn from(error: DiskError) -> BootError {
        BootError::Disk(error)
    }
}

pub fn unusable(detail: &str) -> BootError {
    BootError::Corrupt(detail.to_owned())
}

pub fn corrupt_group(group: GroupId, detail: &str) -> BootError {
    unusable(&format!("group {group} in the log: {detail}"))
}
