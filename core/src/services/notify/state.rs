//! The state of the delivery of notifications.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{InstanceId, LogIndex};
use basalt_runtime::Mono;

/// The state with which an instance detects that listeners may have missed notifications.
#[derive(Default)]
pub struct NotificationDelivery {
    /// The instances that may have missed a notification of this instance and have not been told.
    pub(super) missed: BTreeSet<InstanceId>,
    /// The earliest time at which to send the next loss reports.
    pub(super) next_report: Mono,
    /// Whether this process or an earlier one of the instance may have sent a notification.
    pub(super) may_have_sent: bool,
    /// Whether this process has checked if an earlier one left notifications undelivered.
    pub(super) has_checked_predecessor: bool,
    /// Whether the ring is known to list this process as a notifier, and no removal is under way.
    pub(super) is_registered: bool,
    /// A token that each session that has notified, and each delivery in progress, holds a copy of.
    pub(super) permit: Rc<()>,
    /// The earliest time at which to remove this instance from the ring's notifiers.
    pub(super) next_withdrawal: Mono,
    /// The newest instance that this process has seen in the ring.
    pub(super) newest_peer: InstanceId,
    /// The notifiers that are offline, each with the time at which listeners are terminated because
    /// of it. That is `Mono::NEVER` once they were.
    pub(super) offline_notifiers: BTreeMap<InstanceId, Mono>,
    /// The ring index that `newest_peer` and `offline_notifiers` reflect.
    pub(super) observed_at: LogIndex,
    /// The start of the current timeout for finding a ring leader, if there is none.
    pub(super) leaderless_since: Option<Mono>,
    /// The [channels](super::interest) that each peer has last reported.
    pub(super) leases: BTreeMap<InstanceId, ChannelLease>,
    /// The number of times that any peer has revoked a lease.
    pub(super) revocations: u64,
    /// The time until which each sender may rely on the channels that this instance has reported.
    pub(super) grants: BTreeMap<InstanceId, Mono>,
}

/// A peer's promise that its sessions listen on no other channels.
pub(super) struct ChannelLease {
    pub(super) hashes: BTreeSet<u16>,
    pub(super) until: Mono,
}
