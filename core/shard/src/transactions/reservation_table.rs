//! The state of the [reservations](super::reservations) on one leader.

use std::collections::BTreeMap;

use basalt_base::TransactionId;
use basalt_runtime::Mono;

use crate::txn::ReadSet;

/// The reservations on one leader, and the statements that queue for them.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    pub(super) held: BTreeMap<TransactionId, Held>,
    /// The latest statement of each transaction that has queued.
    pub(super) queued: BTreeMap<TransactionId, Queued>,
}

#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) reads: ReadSet,
    pub(super) lapses_at: Mono,
}

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) statement: u64,
    /// The start of the statement's first wait.
    pub(super) since: Mono,
    /// The transaction for which it is waiting now, if any.
    pub(super) holder: Option<TransactionId>,
}

/// A statement's wait for another transaction, after which it must run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    pub(super) holder: TransactionId,
    /// Whether the wait is for the holder's reservation, and not for its writes.
    pub(super) is_reserved: bool,
    /// The time at which the statement stops waiting.
    pub until: Mono,
}
