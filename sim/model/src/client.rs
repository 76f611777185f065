//! The coordinator's state for one client transaction, which reads some key ranges, writes some
//! keys and then commits.

use std::collections::{BTreeMap, BTreeSet};

use basalt_jepsen::history::OperationId;

use crate::{Key, SetId, TxnId};

/// A request from a coordinator to a replica set.
#[derive(Clone, Debug)]
pub enum Request {
    Read {
        range: BTreeSet<Key>,
    },
    BufferWrite {
        key: Key,
    },
    Validate,
    CommitOnePhase,
    /// Unless `writers` is empty, the vote may be final.
    Prepare {
        primary: SetId,
        writers: Vec<SetId>,
    },
    /// Opens the transaction, executes its `share`, and asks for a final vote. The first of the
    /// `writers` is the primary.
    WriteAndPrepare {
        share: Share,
        writers: Vec<SetId>,
    },
    Decide,
    End {
        commit: bool,
    },
}

/// The keys of one replica set in a transaction that sends it a single request.
#[derive(Clone, Debug, Default)]
pub struct Share {
    pub writes: Vec<Key>,
    /// The keys that are read under a shared lock, as the parents of a foreign key are.
    pub locked_reads: BTreeSet<Key>,
}

/// A replica set's response to a [`Request`].
#[derive(Clone, Debug)]
pub enum Response {
    Rows {
        rows: BTreeMap<Key, Vec<TxnId>>,
        is_doubtful: bool,
    },
    Done,
    /// A final vote, with the rows of the [`Share::locked_reads`].
    FinalVote(BTreeMap<Key, Vec<TxnId>>),
    Rejected,
}

/// The phase of a transaction. `Reading` and `Writing` hold the number of requests issued so far.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum TxnPhase {
    Reading(usize),
    Writing(usize),
    CommittingOnePhase,
    /// The other writers are preparing, and the primary follows.
    PreparingOthers,
    /// The primary, and any writers that have not prepared yet, are preparing.
    Preparing,
    Validating,
    Deciding,
    Ended,
}

/// A transaction's state on one participant, valid only within the leader term `term`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Participant {
    pub term: u32,
    pub has_read: bool,
    pub has_written: bool,
    pub needs_validation: bool,
    pub has_final_vote: bool,
}

/// A client together with the coordinator of its single transaction.
#[derive(Debug)]
pub struct Client {
    pub operation: OperationId,
    pub reads: Vec<BTreeSet<Key>>,
    pub writes: Vec<Key>,
    pub phase: TxnPhase,
    /// The number of the current round of requests. Responses from earlier rounds are ignored.
    pub round: u32,
    /// The participants that have not yet responded in the current round.
    pub awaited: BTreeSet<SetId>,
    pub participants: BTreeMap<SetId, Participant>,
    pub rows_read: BTreeMap<Key, Vec<TxnId>>,
    /// The round in which the coordinator crashes, or `None` if it does not.
    pub crash_round: Option<u32>,
    /// Whether the primary prepares after the other writers, as it does when the coordinator runs
    /// on its leader.
    pub defers_primary: bool,
    /// Whether the coordinator asks for final votes if all participants have written.
    pub tries_one_round: bool,
    /// Whether each of several participants gets a single request, with its writes and the prepare.
    pub prepares_with_writes: bool,
    /// Whether the transaction is a single query that followers serve.
    pub reads_from_followers: bool,
}

impl Client {
    /// Returns the participants that hold writes. The first one is the primary participant.
    pub fn writers(&self) -> Vec<SetId> {
        self.participants
            .iter()
            .filter(|(_, participant)| participant.has_written)
            .map(|(set, _)| *set)
            .collect()
    }

    /// Returns whether the participants are asked for final votes.
    pub fn offers_one_round(&self) -> bool {
        self.tries_one_round && self.participants.values().all(|part| part.has_written)
    }

    pub fn readers(&self) -> Vec<SetId> {
        self.participants
            .iter()
            .filter(|(_, participant)| participant.has_read)
            .map(|(set, _)| *set)
            .collect()
    }
}
