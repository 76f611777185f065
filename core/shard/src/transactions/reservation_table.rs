//! The state of the [reservations](super::reservations) on one leader.

use std::collections::BTreeMap;
use std::time::Duration;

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
    /// The time for which the holder may be idle while another transaction waits.
    pub(super) hold: Duration,
    /// Whether all of the reads were reserved [tentatively](basalt_base::Reservation::TENTATIVE).
    pub(super) is_tentative: bool,
    /// The start of the first wait for this reservation, and that of the first wait of a writer.
    pub(super) awaited_since: Option<Mono>,
    pub(super) delays_writer_since: Option<Mono>,
}

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) statement: u64,
    /// The start of the statement's first wait.
    pub(super) since: Mono,
    /// The transaction for which it is waiting now, if any.
    pub(super) holder: Option<TransactionId>,
    /// Whether the statement waits no more, because it was part of a cycle across leaders.
    pub(super) is_exempt: bool,
}

/// A statement's wait for another transaction, after which it must run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    pub(super) holder: TransactionId,
    pub(super) kind: TurnKind,
    /// The time at which the statement stops waiting.
    pub until: Mono,
}

/// The parties of a [`Turn`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TurnKind {
    ReadAfterReservation,
    WriteAfterReservation,
    ReadAfterWrite,
}
