//! A model of a follower that serves strict reads: a lagging copy of a replica set's committed log.

use crate::client::{Request, Response};
use crate::replica_set::{Entry, Rejection, ReplicaSet};
use crate::{Rule, Rules, TxnId};

/// The state that a follower derives from a prefix of the committed log.
#[derive(Debug)]
pub struct Follower {
    replica: ReplicaSet,
    rules: Rules,
}

/// The log length that a follower must reach, and the term of the leader that named it.
#[derive(Clone, Copy, Debug)]
pub struct ReadIndex {
    length: usize,
    term: u32,
}

impl Follower {
    /// Creates a follower from the initial state `replica` of its replica set.
    pub fn new(replica: ReplicaSet, rules: Rules) -> Follower {
        Follower { replica, rules }
    }

    /// Applies the first `length` entries of the log of `leader`, which must be committed.
    pub fn apply(&mut self, leader: &ReplicaSet, length: usize) {
        for entry in leader.log.iter().take(length).skip(self.replica.log.len()) {
            let appended = self.replica.append(entry.clone());
            self.replica.commit(appended);
        }
        if !self.rules.is_enabled(Rule::FollowerWaitsForPrepared) {
            self.replica.prepared.values_mut().for_each(|prepared| prepared.is_ignored = true);
        }
    }

    /// Returns the read index that `leader` gives for `request`, or `None` if it is not serving.
    pub fn read_index(&self, leader: &ReplicaSet, request: &Request) -> Option<ReadIndex> {
        let rule = match request {
            Request::Validate => Rule::ValidateWithReadIndex,
            _ => Rule::ReadIndex,
        };
        let last_prepare = leader.log.iter().rposition(|e| matches!(e, Entry::Prepare { .. }));
        let prepares =
            last_prepare.filter(|_| self.rules.is_enabled(Rule::ReadIndexCoversPrepares));
        let length = leader.committed.max(prepares.map_or(0, |index| index + 1));
        let length = if self.rules.is_enabled(rule) { length } else { 0 };
        leader.is_serving().then_some(ReadIndex { length, term: leader.term })
    }

    /// Catches up to `index` and executes `request`, a read or a validation, for `txn`. A
    /// transaction reads only once from each follower.
    pub fn serve(
        &mut self,
        leader: &ReplicaSet,
        index: ReadIndex,
        txn: TxnId,
        request: &Request,
    ) -> Result<Response, Rejection> {
        if leader.term != index.term {
            return Err(Rejection::Abort);
        }
        if leader.committed < index.length {
            return Err(Rejection::Wait);
        }
        self.apply(leader, index.length);
        let Request::Read { range } = request else {
            return self.replica.validate(txn, self.replica.term).map(|()| Response::Done);
        };
        // Take a new snapshot, because an earlier try may have met a prepared transaction.
        self.replica.end(txn, false);
        let (rows, ..) = self.replica.read(txn, None, range)?;
        Ok(Response::Rows { rows, is_doubtful: false })
    }
}
