//! The state of the delivery of notifications.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{InstanceId, LogIndex};
use basalt_runtime::Mono;

/// The state with which an instance detects that listeners may have missed notifications.
#[derive(Default)]
pub struct NotificationDelivery {
    /// The instances that may have missed a notification of this instance and have not been told.
    pub(crate) missed: BTreeSet<InstanceId>,
    /// The earliest time at which to send the next loss reports.
    pub(crate) next_report: Mono,
    /// Whether this process or an earlier one of the instance may have sent a notification.
    pub(crate) may_have_sent: bool,
    /// Whether this process has checked if an earlier one left notifications undelivered.
    pub(crate) has_checked_predecessor: bool,
    /// Whether the ring is known to list this process as a notifier, and no removal is under way.
    pub(crate) is_registered: bool,
    /// A token that each session that has notified, and each delivery in progress, holds a copy of.
    pub(crate) permit: Rc<()>,
    /// The earliest time at which to remove this instance from the ring's notifiers.
    pub(crate) next_withdrawal: Mono,
    /// The newest instance that this process has seen in the ring.
    pub(crate) newest_peer: InstanceId,
    /// The notifiers that are offline, each with the time at which listeners are terminated because
    /// of it. That is `Mono::NEVER` once they were.
    pub(crate) offline_notifiers: BTreeMap<InstanceId, Mono>,
    /// The ring index that `newest_peer` and `offline_notifiers` reflect.
    pub(crate) observed_at: LogIndex,
    /// The start of the current timeout for finding a ring leader, if there is none.
    pub(crate) leaderless_since: Option<Mono>,
}
