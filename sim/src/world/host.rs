//! A simulated machine: its configuration, disk, clocks and current process.

use basalt_core::Msg;
use basalt_core::base::{GroupId, InstanceId};
use basalt_core::message::Body;
use basalt_core::runtime::{Event, Mono, PeerAddr, StopReason};
use bytes::Bytes;

use super::power_loss::PowerTrigger;
use crate::basalt::Basalt;
use crate::clock::Clock;
use crate::disk::{Disk, DiskImage};
use crate::node::{GroupView, NodeConfig, VoterConfig};

/// A Raft group and one set of voters in which it needs a majority.
pub type VoterSet = (GroupId, Vec<InstanceId>);

/// A simulated machine, whose state outlives the processes that run on it.
pub struct Host {
    pub config: NodeConfig,
    pub clock: Clock,
    pub disk: Disk,
    pub process: Option<Process>,
    /// A counter that increases when a process starts or exits. Scheduled events carry it, so that
    /// events for an earlier process are discarded.
    pub incarnation: u32,
    /// The time at which the latest process started.
    pub started_ns: u64,
    /// The number of active faults that keep the machine off.
    pub held_down: u32,
    /// The number of active faults that keep the process paused.
    pub paused: u32,
    /// The CPU slowdown factor from an active fault, or 1.
    pub cpu_factor: u64,
    /// The CPU slowdown factor for the whole run, or 1.
    pub base_cpu_factor: u64,
    pub power_trigger: Option<PowerTrigger>,
    /// The power failures that have started but are still waiting for a suitable disk operation, as
    /// indexes into the plan's faults.
    pub pending_power_failures: Vec<u32>,
    /// The time until which the disk stalls before a power failure at a protocol step.
    pub stalled_until_ns: u64,
    /// The voter configurations as of the last recovery from a copy of the disk.
    pub shadowed_voters: Vec<VoterConfig>,
    /// The reason why the last process stopped itself, if it did.
    pub stopped: Option<StopReason>,
    /// The command that expels this instance, saved for use while it is down.
    pub expulsion: Option<Body>,
    /// The disk image saved at the start of a `process.old-image` fault.
    pub saved_image: Option<DiskImage>,
    /// The record of a shutdown that the latest process has found when it started.
    pub earlier_shutdown: Option<Vec<u8>>,
    /// Whether a fault has damaged the durable data, in which case the instance may refuse to
    /// start.
    pub is_damaged: bool,
    /// The replica set that the instance has led while it was degraded, if any.
    pub degraded_group: Option<GroupId>,
    /// The instance's Raft group views as of its last turn.
    pub views: Vec<GroupView>,
    /// The time at which the length of the replica set's log last changed.
    pub appended_ns: u64,
    /// The voter sets known to the last process. `last_members` holds its member IDs.
    pub last_voter_sets: Vec<VoterSet>,
    pub last_members: Vec<InstanceId>,
}

/// An input that is waiting for a process's next turn.
pub enum InboxItem {
    Event(Event<Msg>),
    /// A peer message that has not been decoded yet.
    Message {
        from: PeerAddr,
        wire: Bytes,
    },
}

/// A running process.
pub struct Process {
    pub node: Basalt,
    pub inbox: Vec<InboxItem>,
    pub turn_scheduled: bool,
    pub busy_until_ns: u64,
    /// The wakeup time that the process requested, on its monotonic clock.
    pub wake: Option<Mono>,
    /// The simulated time of the queued event that checks whether the process's requested wakeup is
    /// due, or `u64::MAX` if none is queued.
    pub wake_check_ns: u64,
    /// Whether the wakeup time has passed, so that a turn runs even if the inbox is empty.
    pub is_woken: bool,
    /// The connections that may have flushed bytes not yet reported to the process.
    pub unreported_connections: Vec<u32>,
    /// The checker that verifies that the simulator obeys the runtime interface's contract.
    pub contract: basalt_core::runtime::host_contract::Contract,
}

impl Process {
    pub fn new(node: Basalt) -> Process {
        Process {
            node,
            inbox: Vec::new(),
            turn_scheduled: false,
            busy_until_ns: 0,
            wake: None,
            wake_check_ns: u64::MAX,
            is_woken: false,
            unreported_connections: Vec::new(),
            contract: Default::default(),
        }
    }

    /// Returns whether the process has no pending input and no scheduled turn.
    pub fn is_idle(&self) -> bool {
        self.inbox.is_empty() && !self.turn_scheduled
    }
}

impl Host {
    pub fn new(config: NodeConfig, clock: Clock, disk: Disk) -> Host {
        Host {
            config,
            clock,
            disk,
            process: None,
            incarnation: 0,
            held_down: 0,
            paused: 0,
            cpu_factor: 1,
            base_cpu_factor: 1,
            power_trigger: None,
            pending_power_failures: Vec::new(),
            started_ns: 0,
            stalled_until_ns: 0,
            shadowed_voters: Vec::new(),
            stopped: None,
            expulsion: None,
            saved_image: None,
            earlier_shutdown: None,
            is_damaged: false,
            degraded_group: None,
            views: Vec::new(),
            appended_ns: 0,
            last_voter_sets: Vec::new(),
            last_members: Vec::new(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }
}
