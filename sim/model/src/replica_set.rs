//! A model of a replica set: a replicated log and the state that its leader derives from it.
//!
//! Rows and prepared transactions reflect the whole log, including uncommitted entries, whereas
//! bucket ownership reflects only the committed prefix. An election keeps all committed entries and
//! a prefix of the others, and discards the leader's volatile state.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::Share;
use crate::{GLOBAL_KEY, Key, Rule, Rules, SetId, TxnId};

/// The ID of an attempt to migrate a bucket: the term of the source's leader, a counter and the
/// source.
pub type Attempt = (u32, u32, SetId);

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
    Arrive(Part),
    /// Drops the rows of an attempt that the source has abandoned.
    Discard {
        key: Key,
        attempt: Attempt,
    },
    Released {
        key: Key,
        to: SetId,
        attempt: Attempt,
    },
    Own {
        key: Key,
        attempt: Attempt,
    },
}

/// One of the two parts of a migration: the copy of a bucket's row, or the writes since that copy.
#[derive(Clone, Debug)]
pub struct Part {
    pub from: SetId,
    pub key: Key,
    pub epoch: u32,
    pub attempt: Attempt,
    pub is_last: bool,
    pub writes: Vec<TxnId>,
}

/// The leader's volatile state for an outbound migration.
#[derive(Clone, Copy, Debug)]
pub struct Outbound {
    pub to: SetId,
    pub attempt: Attempt,
    pub phase: MigrationPhase,
    /// The number of writes in the first part.
    pub copied: usize,
    /// The time at which the migration is abandoned unless it is being released.
    pub deadline: u64,
}

#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub enum MigrationPhase {
    Copying,
    Copied,
    Frozen,
    Releasing,
}

/// A prepared transaction: its primary participant and the keys that it writes on this replica set.
#[derive(Clone, Debug)]
pub struct PreparedTxn {
    pub primary: SetId,
    pub keys: BTreeSet<Key>,
    /// The keys on which the transaction holds shared locks.
    pub shared: BTreeSet<Key>,
    /// The term of the leader that prepared the transaction.
    pub term: u32,
    /// All participants if the vote is final, and otherwise none.
    pub writers: Vec<SetId>,
    /// Whether readers disregard the transaction, which only a disabled rule causes.
    pub is_ignored: bool,
}

/// A replica set's ownership state for one bucket.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum BucketState {
    Owned { epoch: u32, since: usize },
    Released { epoch: u32, to: SetId, attempt: Attempt },
    Arriving { epoch: u32, from: SetId, attempt: Attempt, parts: u8 },
}

impl BucketState {
    fn epoch(self) -> u32 {
        match self {
            BucketState::Owned { epoch, .. }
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
    /// The keys among `reads` that the prepare entry locks.
    shared: BTreeSet<Key>,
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
    /// The transactions for which the current leader has reported no vote or an abort.
    fenced: BTreeSet<TxnId>,
    pub outbound: BTreeMap<Key, Outbound>,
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
            fenced: BTreeSet::new(),
            outbound: BTreeMap::new(),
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
                    let is_primary = prepared.primary == self.id;
                    let rule = if is_primary { Rule::KeepDecisions } else { Rule::RememberCommit };
                    if self.rules.is_enabled(rule) {
                        self.decided.insert(*txn);
                    }
                }
            }
            // Migrated rows become visible only once their entry is committed.
            Entry::Arrive(part)
                if index < self.committed && !self.stale_arrivals.contains(&index) =>
            {
                self.stage(index, part);
            }
            _ => {}
        }
    }

    fn stage(&mut self, index: usize, part: &Part) {
        let row = self.rows.entry(part.key).or_default();
        row.retain(|_| part.is_last);
        row.extend(part.writes.iter().map(|txn| (index, *txn)));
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
        let (key, state) = match self.log[index].clone() {
            Entry::Arrive(part) => {
                if !self.is_next(&part) && self.rules.is_enabled(Rule::IgnoreStaleAttempts) {
                    self.stale_arrivals.insert(index);
                    return;
                }
                self.stage(index, &part);
                let Part { from, key, epoch, attempt, is_last, .. } = part;
                if is_last && !self.rules.is_enabled(Rule::OwnAfterRelease) {
                    (key, BucketState::Owned { epoch, since: index })
                } else {
                    (
                        key,
                        BucketState::Arriving {
                            epoch,
                            from,
                            attempt,
                            parts: 1 + u8::from(is_last),
                        },
                    )
                }
            }
            Entry::Discard { key, attempt } => match held(self, &key) {
                Some(BucketState::Arriving { epoch, from, attempt: staged, .. })
                    if staged == attempt =>
                {
                    (key, BucketState::Arriving { epoch, from, attempt, parts: 0 })
                }
                _ => return,
            },
            Entry::Released { key, to, attempt } => match held(self, &key) {
                Some(BucketState::Owned { epoch, .. }) => {
                    self.outbound.remove(&key);
                    (key, BucketState::Released { epoch, to, attempt })
                }
                _ => return,
            },
            Entry::Own { key, attempt } => match held(self, &key) {
                Some(BucketState::Arriving { epoch, attempt: staged, parts: 2, .. })
                    if staged == attempt =>
                {
                    (key, BucketState::Owned { epoch, since: index })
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
        self.fenced.clear();
        self.outbound.clear();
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
        let is_frozen =
            self.outbound.get(&key).is_some_and(|out| out.phase >= MigrationPhase::Frozen);
        matches!(self.buckets.get(&key), Some(BucketState::Owned { .. }))
            && !(is_frozen && self.rules.is_enabled(Rule::FreezeBucket))
    }

    /// Returns whether a prepared transaction other than `txn` writes to any of `keys`.
    fn has_prepared_conflict(&self, txn: TxnId, keys: &BTreeSet<Key>) -> bool {
        let mut others = self.prepared.iter().filter(|(id, of)| **id != txn && !of.is_ignored);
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
        let (reads, writes, shared) = Default::default();
        Ok(self.open.entry(txn).or_insert(OpenTxn {
            snapshot,
            needs_validation,
            reads,
            writes,
            shared,
        }))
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
            let is_exempt = *key == GLOBAL_KEY && !self.rules.is_enabled(Rule::ValidateGlobalRead)
                || row.is_empty() && !self.rules.is_enabled(Rule::ValidateRanges);
            (!is_exempt).then_some(*key)
        };
        let reads: Vec<Key> = rows.iter().filter_map(validated).collect();
        self.open(txn, term)?.reads.extend(reads);
        Ok((rows, snapshot, needs_validation))
    }

    /// Returns whether this replica set owns bucket `key` and acquired it before log index `at`, so
    /// that a snapshot at that index includes the bucket's rows.
    fn owned_since(&self, key: Key, at: usize) -> bool {
        let state = self.buckets.get(&key);
        self.owns(key) && matches!(state, Some(BucketState::Owned { since, .. }) if *since < at)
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
        let has_locks = |prepared: &PreparedTxn| {
            prepared.term == self.term || self.rules.is_enabled(Rule::LogSharedLocks)
        };
        let mut others = self.prepared.iter().filter(|(id, _)| **id != txn);
        let is_locked =
            others.any(|(_, other)| has_locks(other) && !other.shared.is_disjoint(keys));
        if is_locked || self.has_prepared_conflict(txn, keys) {
            Err(Rejection::Wait)
        } else {
            Ok(())
        }
    }

    /// Validates `txn`, opened in leader term `term`, and logs its writes as prepared. `primary` is
    /// the participant that will hold the decision, and `writers` are all participants if the vote
    /// may be final. Returns the log length that must be committed before responding, and whether
    /// it is final.
    pub fn prepare(
        &mut self,
        txn: TxnId,
        term: u32,
        primary: SetId,
        writers: &[SetId],
    ) -> RequestResult<(usize, bool)> {
        let OpenTxn { reads, writes: keys, shared, .. } = self.open(txn, Some(term))?.clone();
        self.validate(txn, term)?;
        self.may_write(txn, &keys)?;
        let is_final = !writers.is_empty()
            && (reads.is_subset(&(&keys | &shared))
                || !self.rules.is_enabled(Rule::OnlyWrittenReads));
        let writers = if is_final { writers.to_vec() } else { Vec::new() };
        let prepared =
            PreparedTxn { primary, keys, shared, term: self.term, writers, is_ignored: false };
        let length = self.append(Entry::Prepare { txn, prepared });
        // Otherwise the primary need not wait, because its decision follows in the same log.
        let waits = match primary == self.id {
            true => is_final && self.rules.is_enabled(Rule::DurableFinalVotes),
            false => self.rules.is_enabled(Rule::DurableVotes),
        };
        Ok((if waits { length } else { 0 }, is_final))
    }

    /// Opens `txn` with its `share` and [prepares](ReplicaSet::prepare) it with a final vote. `term`
    /// is the term that the coordinator knew before it sent any request. Returns the log length
    /// that must be committed before responding, and the rows that were read.
    pub fn write_and_prepare(
        &mut self,
        txn: TxnId,
        term: u32,
        share: &Share,
        writers: &[SetId],
    ) -> RequestResult<(usize, BTreeMap<Key, Vec<TxnId>>)> {
        // Discarding the state of a transaction cannot stop the request that creates that state.
        if self.fenced.contains(&txn) && self.rules.is_enabled(Rule::FenceRefused)
            || term != self.term && self.rules.is_enabled(Rule::BindToTerm)
        {
            return Err(Rejection::Abort);
        }
        // A request that has waited begins with a new snapshot.
        self.open.remove(&txn);
        let (rows, ..) = self.read(txn, None, &share.locked_reads)?;
        if rows.len() < share.locked_reads.len() {
            return Err(Rejection::Abort);
        }
        self.open(txn, None)?.shared.clone_from(&share.locked_reads);
        share.writes.iter().try_for_each(|key| self.buffer_write(txn, None, *key))?;
        let (length, is_final) = self.prepare(txn, self.term, writers[0], writers)?;
        assert!(is_final, "the prepare entry protects all reads of transaction {txn}");
        Ok((length, rows))
    }

    /// Returns whether this participant has given a final vote for `txn`, and the log length that
    /// must be committed before responding.
    pub fn report_vote(&mut self, txn: TxnId) -> (bool, usize) {
        let prepared = self.prepared.get(&txn);
        let is_final = prepared.is_some_and(|prepared| !prepared.writers.is_empty());
        if prepared.is_none() && self.rules.is_enabled(Rule::RefusalIsFinal) {
            self.open.remove(&txn);
            self.fenced.insert(txn);
        }
        let length = if self.rules.is_enabled(Rule::DurableAnswers) { self.log.len() } else { 0 };
        (is_final || self.decided.contains(&txn), length)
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
            self.fenced.insert(txn);
        }
        (false, self.log.len())
    }

    // Buckets

    /// Starts migrating the bucket `key`, which is still served, and returns the first part. That
    /// may include uncommitted writes, because they precede the entry that releases the bucket.
    pub fn begin_migration(&mut self, key: Key, to: SetId, deadline: u64) -> Option<Part> {
        if !self.is_serving() || !self.owns(key) || self.outbound.contains_key(&key) {
            return None;
        }
        self.attempts += 1;
        let (attempt, phase) = ((self.term, self.attempts, self.id), MigrationPhase::Copying);
        let part = self.part(key, attempt, 0)?;
        self.outbound
            .insert(key, Outbound { to, attempt, phase, copied: part.writes.len(), deadline });
        Some(part)
    }

    /// Freezes the bucket `key` and returns its last part, provided that the destination has the
    /// first and no prepared transaction writes to the bucket or locks it.
    pub fn freeze(&mut self, key: Key) -> Option<Part> {
        let is_used = |of: &PreparedTxn| of.keys.contains(&key) || of.shared.contains(&key);
        let is_written = self.prepared.values().any(is_used);
        let may_freeze = !(is_written && self.rules.is_enabled(Rule::DrainPrepared));
        let outbound = self.outbound.get_mut(&key);
        let outbound = outbound.filter(|out| out.phase == MigrationPhase::Copied && may_freeze)?;
        outbound.phase = MigrationPhase::Frozen;
        let Outbound { attempt, copied, .. } = *outbound;
        let skipped = if self.rules.is_enabled(Rule::CatchUp) { copied } else { usize::MAX };
        Some(Part { is_last: true, ..self.part(key, attempt, skipped)? })
    }

    /// Returns a first part with the writes to `key`, except the `skipped` oldest.
    fn part(&self, key: Key, attempt: Attempt, skipped: usize) -> Option<Part> {
        let epoch = self.buckets.get(&key)?.epoch() + 1;
        let writes = self.rows.get(&key).into_iter().flatten().skip(skipped).map(|(_, txn)| *txn);
        Some(Part { from: self.id, key, epoch, attempt, is_last: false, writes: writes.collect() })
    }

    /// Returns whether `part` continues the staged attempt, or starts a later attempt or epoch.
    fn is_next(&self, part: &Part) -> bool {
        let position = (part.epoch, part.attempt);
        match self.buckets.get(&part.key).copied() {
            Some(BucketState::Arriving { epoch, attempt, parts, .. }) => match part.is_last {
                true => position == (epoch, attempt) && parts == 1,
                false => position > (epoch, attempt),
            },
            held => !part.is_last && held.is_none_or(|held| part.epoch > held.epoch()),
        }
    }

    /// Returns whether the `Arrive` entry at `index`, which must be committed, was accepted.
    pub fn has_accepted(&self, index: usize) -> bool {
        !self.stale_arrivals.contains(&index)
    }

    /// Returns whether this replica set will never release the bucket `key` in `attempt`.
    pub fn has_abandoned(&self, key: Key, attempt: Attempt) -> bool {
        let held = self.buckets.get(&key);
        let is_released =
            matches!(held, Some(BucketState::Released { attempt: of, .. }) if *of == attempt);
        self.is_serving()
            && self.outbound.get(&key).is_none_or(|outbound| outbound.attempt != attempt)
            && !(is_released && self.rules.is_enabled(Rule::KeepReleasedCopy))
    }
}
