//! A model of a replica set: a replicated log and the state that its leader derives from it.
//!
//! Rows and prepared transactions reflect the whole log, including uncommitted entries, whereas
//! bucket ownership reflects only the committed prefix. An election keeps all committed entries and
//! a prefix of the others, and discards the leader's volatile state.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Key, Rule, Rules, SetId, TxnId};

/// The ID of an attempt to migrate a bucket: the term of the source's leader and a counter.
pub type Attempt = (u32, u32);

/// A log entry.
#[derive(Clone, Debug)]
pub enum Entry {
    /// Marks the start of a leader's term.
    Elected,
    /// Commits a transaction that involves only this replica set (one-phase commit).
    Write {
        txn: TxnId,
        keys: BTreeSet<Key>,
    },
    Prepare {
        txn: TxnId,
        prepared: PreparedTxn,
    },
    End {
        txn: TxnId,
        commit: bool,
    },
    Leave {
        key: Key,
        to: SetId,
    },
    /// Cancels the migration of a bucket, because the destination did not acknowledge it.
    CancelMigration {
        key: Key,
    },
    Arrive {
        key: Key,
        epoch: u32,
        attempt: Attempt,
        row: Vec<TxnId>,
    },
    Released {
        key: Key,
        attempt: Attempt,
    },
    Own {
        key: Key,
        attempt: Attempt,
    },
}

/// A prepared transaction: its primary participant and the keys that it writes on this replica set.
#[derive(Clone, Debug)]
pub struct PreparedTxn {
    pub primary: SetId,
    pub keys: BTreeSet<Key>,
}

/// A replica set's ownership state for one bucket.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum BucketState {
    Owned { epoch: u32, since: usize },
    Leaving { epoch: u32, to: SetId },
    Released { epoch: u32, to: SetId, attempt: Attempt },
    Arriving { epoch: u32, attempt: Attempt },
}

impl BucketState {
    fn epoch(self) -> u32 {
        match self {
            BucketState::Owned { epoch, .. }
            | BucketState::Leaving { epoch, .. }
            | BucketState::Released { epoch, .. }
            | BucketState::Arriving { epoch, .. } => epoch,
        }
    }
}

/// The leader's volatile state for an open transaction.
#[derive(Clone, Debug)]
pub struct OpenTxn {
    /// The transaction's snapshot, which includes the log entries before this index.
    snapshot: usize,
    /// Whether any transaction was prepared when the snapshot was taken. Such a transaction may
    /// already have committed on another participant, so the reads must be validated.
    pub needs_validation: bool,
    reads: BTreeSet<Key>,
    writes: BTreeSet<Key>,
}

/// A replica set, modeled as a single log and the state of its current leader.
#[derive(Debug)]
pub struct ReplicaSet {
    pub id: SetId,
    pub log: Vec<Entry>,
    pub committed: usize,
    pub term: u32,
    /// The index of this term's first entry. The leader serves no requests until it is committed.
    term_start: usize,
    /// For each key, the transactions that wrote to it, each with the log index of its write.
    rows: BTreeMap<Key, Vec<(usize, TxnId)>>,
    pub prepared: BTreeMap<TxnId, PreparedTxn>,
    pub decided: BTreeSet<TxnId>,
    pub buckets: BTreeMap<Key, BucketState>,
    open: BTreeMap<TxnId, OpenTxn>,
    /// The log indexes of `Arrive` entries that were ignored because their attempt was superseded.
    stale_arrivals: BTreeSet<usize>,
    pub attempts: u32,
    rules: Rules,
}

/// The reason why a replica set rejected a request.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Rejection {
    /// The request may succeed if it is retried shortly.
    Wait,
    /// The transaction must abort.
    Abort,
}

type RequestResult<T> = Result<T, Rejection>;

impl ReplicaSet {
    pub fn new(id: SetId, keys: impl Iterator<Item = Key>, rules: Rules) -> ReplicaSet {
        ReplicaSet {
            id,
            log: vec![Entry::Elected],
            committed: 1,
            term: 1,
            term_start: 0,
            rows: BTreeMap::new(),
            prepared: BTreeMap::new(),
            decided: BTreeSet::new(),
            buckets: keys.map(|key| (key, BucketState::Owned { epoch: 1, since: 0 })).collect(),
            open: BTreeMap::new(),
            stale_arrivals: BTreeSet::new(),
            attempts: 0,
            rules,
        }
    }

    // Log replication

    /// Appends an entry and returns the log length that must be committed for it to be durable.
    pub fn append(&mut self, entry: Entry) -> usize {
        self.apply_appended(self.log.len(), &entry);
        self.log.push(entry);
        self.log.len()
    }

    /// Applies the changes to rows and prepared transactions that the log entry at `index` makes as
    /// soon as it is appended, before it commits.
    fn apply_appended(&mut self, index: usize, entry: &Entry) {
        match entry {
            Entry::Write { txn, keys } => self.write(index, *txn, keys),
            Entry::Prepare { txn, prepared } => {
                self.prepared.insert(*txn, prepared.clone());
            }
            Entry::End { txn, commit } => {
                let Some(prepared) = self.prepared.remove(txn) else { return };
                if *commit {
                    self.write(index, *txn, &prepared.keys);
                    if self.rules.is_enabled(Rule::KeepDecisions) {
                        self.decided.insert(*txn);
                    }
                }
            }
            // Migrated rows become visible only once their entry is committed.
            Entry::Arrive { key, row, .. }
                if index < self.committed && !self.stale_arrivals.contains(&index) =>
            {
                self.rows.insert(*key, row.iter().map(|txn| (index, *txn)).collect());
            }
            _ => {}
        }
    }

    fn write(&mut self, index: usize, txn: TxnId, keys: &BTreeSet<Key>) {
        for key in keys {
            self.rows.entry(*key).or_default().push((index, txn));
        }
    }

    /// Commits the first `length` entries and applies their changes to bucket ownership.
    pub fn commit(&mut self, length: usize) {
        for index in self.committed..length {
            self.apply_committed(index);
        }
        self.committed = self.committed.max(length);
    }

    /// Applies the bucket ownership change of the committed entry at `index`, if it has one.
    fn apply_committed(&mut self, index: usize) {
        let held = |set: &ReplicaSet, key: &Key| set.buckets.get(key).copied();
        let (key, state) = match &self.log[index] {
            Entry::Leave { key, to } => match held(self, key) {
                Some(BucketState::Owned { epoch, .. }) => {
                    (*key, BucketState::Leaving { epoch, to: *to })
                }
                _ => return,
            },
            Entry::CancelMigration { key } => match held(self, key) {
                Some(BucketState::Leaving { epoch, .. }) => {
                    (*key, BucketState::Owned { epoch, since: index })
                }
                _ => return,
            },
            Entry::Arrive { key, epoch, attempt, row } => {
                let (key, epoch, attempt) = (*key, *epoch, *attempt);
                if self.is_superseded(key, epoch, attempt)
                    && self.rules.is_enabled(Rule::IgnoreStaleAttempts)
                {
                    self.stale_arrivals.insert(index);
                    return;
                }
                self.rows.insert(key, row.iter().map(|txn| (index, *txn)).collect());
                let is_served = !self.rules.is_enabled(Rule::OwnAfterRelease);
                let served = BucketState::Owned { epoch, since: index };
                (key, if is_served { served } else { BucketState::Arriving { epoch, attempt } })
            }
            Entry::Released { key, attempt } => match held(self, key) {
                Some(BucketState::Leaving { epoch, to, .. }) => {
                    (*key, BucketState::Released { epoch, to, attempt: *attempt })
                }
                _ => return,
            },
            Entry::Own { key, attempt } => match held(self, key) {
                Some(BucketState::Arriving { epoch, attempt: received })
                    if received == *attempt =>
                {
                    (*key, BucketState::Owned { epoch, since: index })
                }
                _ => return,
            },
            _ => return,
        };
        self.buckets.insert(key, state);
    }

    /// Starts a new leader term. The log keeps its committed entries and the next `retained`
    /// entries.
    pub fn elect(&mut self, retained: usize) {
        let log: Vec<Entry> = self.log.drain(..).take(self.committed + retained).collect();
        self.rows.clear();
        self.prepared.clear();
        self.decided.clear();
        self.open.clear();
        for entry in log {
            self.append(entry);
        }
        self.term += 1;
        self.term_start = self.log.len();
        self.append(Entry::Elected);
    }

    /// Returns whether the leader may serve requests, which requires a committed entry from its own
    /// term.
    pub fn is_serving(&self) -> bool {
        self.committed > self.term_start
    }

    // Transactions

    pub fn owns(&self, key: Key) -> bool {
        matches!(self.buckets.get(&key), Some(BucketState::Owned { .. }))
    }

    /// Returns whether a prepared transaction other than `txn` writes to any of `keys`.
    fn has_prepared_conflict(&self, txn: TxnId, keys: &BTreeSet<Key>) -> bool {
        let mut others = self.prepared.iter().filter(|(id, _)| **id != txn);
        others.any(|(_, prepared)| !prepared.keys.is_disjoint(keys))
    }

    /// Returns the state of transaction `txn`, opening it if necessary. `term` is the term in which
    /// the transaction first contacted this replica set, or `None` on first contact. Fails if the
    /// state has been lost since.
    fn open(&mut self, txn: TxnId, term: Option<u32>) -> RequestResult<&mut OpenTxn> {
        let is_lost = term.is_some_and(|term| term != self.term || !self.open.contains_key(&txn));
        if is_lost && self.rules.is_enabled(Rule::CheckTerm) {
            return Err(Rejection::Abort);
        }
        let (snapshot, needs_validation) = (self.log.len(), !self.prepared.is_empty());
        let (reads, writes) = (BTreeSet::new(), BTreeSet::new());
        Ok(self.open.entry(txn).or_insert(OpenTxn { snapshot, needs_validation, reads, writes }))
    }

    /// Reads the locally owned keys of `range` at the transaction's snapshot.
    ///
    /// Returns the rows, the log length that must be committed before responding, and whether the
    /// reads must be validated even if this is the only participant.
    pub fn read(
        &mut self,
        txn: TxnId,
        term: Option<u32>,
        range: &BTreeSet<Key>,
    ) -> RequestResult<(BTreeMap<Key, Vec<TxnId>>, usize, bool)> {
        let OpenTxn { snapshot, needs_validation, .. } = *self.open(txn, term)?;
        let owned: BTreeSet<Key> = range.iter().copied().filter(|key| self.owns(*key)).collect();
        if self.rules.is_enabled(Rule::RejectOlderSnapshots)
            && owned.iter().any(|key| !self.owned_since(*key, snapshot))
        {
            return Err(Rejection::Abort);
        }
        // Waiting is an optimization, not a rule: validation would reject this read anyway.
        if self.has_prepared_conflict(txn, &owned) {
            return Err(Rejection::Wait);
        }
        let row = |key: &Key| {
            let written = self.rows.get(key).into_iter().flatten();
            written.filter(|(index, _)| *index < snapshot).map(|(_, txn)| *txn).collect::<Vec<_>>()
        };
        let rows: BTreeMap<Key, Vec<TxnId>> = owned.iter().map(|key| (*key, row(key))).collect();
        let validated = |(key, row): (&Key, &Vec<TxnId>)| {
            (!row.is_empty() || self.rules.is_enabled(Rule::ValidateRanges)).then_some(*key)
        };
        let reads: Vec<Key> = rows.iter().filter_map(validated).collect();
        self.open(txn, term)?.reads.extend(reads);
        Ok((rows, snapshot, needs_validation))
    }

    /// Returns whether this replica set owns bucket `key` and acquired it before log index `at`, so
    /// that a snapshot at that index includes the bucket's rows.
    fn owned_since(&self, key: Key, at: usize) -> bool {
        matches!(self.buckets.get(&key), Some(BucketState::Owned { since, .. }) if *since < at)
    }

    /// Buffers a write to `key` until `txn` commits. `term` is the term in which the transaction
    /// first contacted this replica set, if it has. Fails if the key is not owned or the
    /// transaction's state was lost.
    pub fn buffer_write(&mut self, txn: TxnId, term: Option<u32>, key: Key) -> RequestResult<()> {
        if !self.owns(key) {
            return Err(Rejection::Abort);
        }
        self.open(txn, term)?.writes.insert(key);
        Ok(())
    }

    /// Validates the reads of `txn`, which was opened in leader term `term`. Fails if its state was
    /// lost, or if a key that it read has since been written or migrated, or is written by another
    /// prepared transaction.
    pub fn validate(&self, txn: TxnId, term: u32) -> RequestResult<()> {
        let open = self
            .open
            .get(&txn)
            .filter(|_| term == self.term || !self.rules.is_enabled(Rule::CheckTerm));
        let Some(open) = open else {
            return if self.rules.is_enabled(Rule::CheckTerm) {
                Err(Rejection::Abort)
            } else {
                Ok(())
            };
        };
        let is_newer = |key: &Key| {
            self.rows
                .get(key)
                .into_iter()
                .flatten()
                .any(|(index, by)| *index >= open.snapshot && *by != txn)
        };
        let is_same = |key: &Key| self.owned_since(*key, open.snapshot) && !is_newer(key);
        let is_valid =
            open.reads.iter().all(is_same) && !self.has_prepared_conflict(txn, &open.reads);
        if is_valid { Ok(()) } else { Err(Rejection::Abort) }
    }

    /// Validates and commits `txn`, which was opened in leader term `term` and has no other
    /// participant. Returns the log length that must be committed before responding.
    pub fn commit_one_phase(&mut self, txn: TxnId, term: u32) -> RequestResult<usize> {
        let writes = self.open(txn, Some(term))?.writes.clone();
        self.validate(txn, term)?;
        self.may_write(txn, &writes)?;
        self.open.remove(&txn);
        Ok(self.append(Entry::Write { txn, keys: writes }))
    }

    fn may_write(&self, txn: TxnId, keys: &BTreeSet<Key>) -> RequestResult<()> {
        if !keys.iter().all(|key| self.owns(*key)) {
            return Err(Rejection::Abort);
        }
        if self.has_prepared_conflict(txn, keys) { Err(Rejection::Wait) } else { Ok(()) }
    }

    /// Validates `txn`, opened in leader term `term`, and logs its writes as prepared. `primary` is
    /// the participant that will hold the decision. Returns the log length that must be committed
    /// before responding.
    pub fn prepare(&mut self, txn: TxnId, term: u32, primary: SetId) -> RequestResult<usize> {
        let keys = self.open(txn, Some(term))?.writes.clone();
        self.validate(txn, term)?;
        self.may_write(txn, &keys)?;
        let length = self.append(Entry::Prepare { txn, prepared: PreparedTxn { primary, keys } });
        // The primary need not wait, because its decision cannot commit before its prepare does.
        let waits = primary != self.id && self.rules.is_enabled(Rule::DurableVotes);
        Ok(if waits { length } else { 0 })
    }

    /// Logs the commit decision on the primary participant. Returns the log length that must be
    /// committed before responding, and fails if the transaction has already been aborted.
    pub fn decide(&mut self, txn: TxnId) -> RequestResult<usize> {
        if self.prepared.contains_key(&txn) {
            return Ok(self.append(Entry::End { txn, commit: true }));
        }
        if self.decided.contains(&txn) { Ok(self.log.len()) } else { Err(Rejection::Abort) }
    }

    /// Discards the leader's volatile state for `txn`. If the transaction is prepared, logs it as
    /// committed if `commit` is set and as aborted otherwise.
    pub fn end(&mut self, txn: TxnId, commit: bool) {
        self.open.remove(&txn);
        if self.prepared.contains_key(&txn) {
            self.append(Entry::End { txn, commit });
        }
    }

    /// Reports a transaction's outcome on the primary participant, aborting it if it is undecided
    /// (presumed abort). Returns whether it committed, and the log length that must be committed
    /// before responding.
    pub fn outcome(&mut self, txn: TxnId) -> (bool, usize) {
        if self.decided.contains(&txn) {
            return (true, self.log.len());
        }
        if self.prepared.contains_key(&txn) || self.rules.is_enabled(Rule::AbortIsFinal) {
            self.end(txn, false);
        }
        (false, self.log.len())
    }

    // Buckets

    /// Returns the data needed to migrate bucket `key`: its destination, its new epoch, and its
    /// only row, modeled as the list of transactions that wrote it. Returns `None` if the bucket is
    /// not leaving or a prepared transaction writes to it. The row may include uncommitted writes,
    /// which is safe because they precede the entry that releases the bucket.
    pub fn outgoing_bucket(&self, key: Key) -> Option<(SetId, u32, Vec<TxnId>)> {
        let Some(BucketState::Leaving { epoch, to }) = self.buckets.get(&key).copied() else {
            return None;
        };
        let is_written = self.prepared.values().any(|prepared| prepared.keys.contains(&key));
        if is_written && self.rules.is_enabled(Rule::DrainPrepared) {
            return None;
        }
        let row = self.rows.get(&key).into_iter().flatten().map(|(_, txn)| *txn).collect();
        Some((to, epoch + 1, row))
    }

    /// Returns whether `attempt` to migrate bucket `key` here at `epoch` is obsolete, because this
    /// replica set knows of a later attempt or has already reached that epoch.
    fn is_superseded(&self, key: Key, epoch: u32, attempt: Attempt) -> bool {
        self.buckets.get(&key).is_some_and(|held| match held {
            BucketState::Arriving { epoch: known, attempt: newest } => {
                (epoch, attempt) < (*known, *newest)
            }
            held => epoch <= held.epoch(),
        })
    }
}
