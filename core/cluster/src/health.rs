//! The measurements and dangerous conditions that an instance reports to the ring leader, which
//! shows them in `basalt status` and consults them before it accepts an operator's command.

use basalt_base::format::FormatVersion;
use basalt_base::wire_struct;
use serde::{Deserialize, Serialize};

/// The part of an instance's status report that the governor's plans do not depend on. It has its
/// default value until the cluster has [`InstanceHealth::FORMAT`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceHealth {
    /// The memory, in bytes, of the rows and indexes that would move with the replica's buckets.
    pub bucket_bytes: u64,
    /// The machine on which the instance runs, if its process knows it.
    pub machine: Option<Machine>,
}

/// A machine, or a container with a memory limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Machine {
    /// A number that is equal for the instances that share the memory.
    pub id: u64,
    /// The memory in bytes.
    pub memory: u64,
}

impl InstanceHealth {
    /// The first format whose messages have this report.
    pub const FORMAT: FormatVersion = FormatVersion(4);
}

wire_struct!(InstanceHealth { bucket_bytes, machine });
wire_struct!(Machine { id, memory });
