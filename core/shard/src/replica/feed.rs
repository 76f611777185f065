//! Records the changes of committed entries in the [feed](crate::feed).
//!
//! A log entry has only the new rows. The rows that it replaces are read from the store as of the
//! previous entry, which gives the same result on every replica. For a cold table that can take a
//! disk read, and the entry is then applied after it. The next flush would have read the same rows.

use std::borrow::Cow;

use basalt_base::{LogIndex, Timestamp, TransactionId};
use basalt_cluster::feed_position::room_for;
use basalt_consensus::raft::{Entry, EntryKind, ProposeError};
use basalt_runtime::{Now, WorkKind};
use basalt_storage::cold::ColdWait;
use basalt_storage::lsm::Access;
use basalt_types::schema::TableDef;
use basalt_types::{RowLayout, RowRef, RowWrite};
use bytes::Bytes;

use super::ShardReplica;
use crate::feed::{
    AppliedEntry, FILL_RANK, FeedChange, FeedRecord, Origin, Previous, RecordKey, ReplacedRowReads,
    RowChange, WriteHistory,
};
use crate::txn::ShardEntry;
use crate::txn::ledger::TwoPhaseRecord;

/// The number of later entries whose replaced rows are requested together with a missing one.
const LOOKAHEAD_ENTRIES: usize = 64;

/// Returns the writes of `entry` that may replace committed rows.
fn replacing_writes(entry: &ShardEntry) -> Cow<'_, [RowWrite]> {
    match entry {
        ShardEntry::Write { writes, .. }
        | ShardEntry::Forwarded { writes: Some(writes), .. }
        | ShardEntry::Intents { writes, .. }
        | ShardEntry::StagedIntents { writes, .. }
        | ShardEntry::DeferredWrites { writes, .. }
        | ShardEntry::Prepare { writes, .. } => Cow::Borrowed(&writes[..]),
        // A restore into another topology finds the bucket of a delete from the deleted row.
        ShardEntry::Fill { writes, .. } if writes.has_deletes() => writes.to_row_writes().into(),
        _ => Cow::default(),
    }
}

fn history_of(entry: &ShardEntry) -> Option<&WriteHistory> {
    match entry {
        ShardEntry::Write { history, .. }
        | ShardEntry::Forwarded { history, .. }
        | ShardEntry::Intents { history, .. }
        | ShardEntry::StagedIntents { history, .. }
        | ShardEntry::DeferredWrites { history, .. }
        | ShardEntry::Prepare { history, .. } => Some(history),
        _ => None,
    }
}

fn decode(entry: &Entry) -> Option<ShardEntry> {
    let has_command = entry.kind == EntryKind::Normal && !entry.data.is_empty();
    has_command.then(|| match ShardEntry::decode(entry.data.clone()) {
        Ok(decoded) => decoded,
        Err(error) => panic!("could not decode log entry {}: {error}", entry.index),
    })
}

/// Returns whether two `rows` with equal primary keys also represent them alike, unlike the numbers
/// `1.0` and `1.00`. PostgreSQL sends the old key of an update otherwise.
fn has_identical_key(table: &TableDef, layout: &RowLayout, rows: [&[u8]; 2]) -> bool {
    let [Ok(old), Ok(new)] = rows.map(|row| RowRef::new(layout, row)) else { return false };
    let mut columns = table.primary_key.iter().map(|column| usize::from(*column));
    columns.all(|column| old.raw(column).ok() == new.raw(column).ok())
}

impl ShardReplica {
    /// Proposes an entry that controls the feed, and returns its log index.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn change_feed(&mut self, now: Now, change: FeedChange) -> Result<LogIndex, ProposeError> {
        let index = self.append(now, ShardEntry::Feed(change).encode())?;
        if let FeedChange::Retain(_) = change {
            self.last_retention = index;
        }
        if let FeedChange::Tick(stamp) = change {
            self.clock.observe(stamp);
            self.last_tick = self.last_tick.max(stamp);
        }
        Ok(index)
    }

    /// Returns what the feed records of the row `old`, which `write` replaces.
    pub fn previous(&self, write: &RowWrite, old: Option<Bytes>) -> Previous {
        let Some(old) = old else { return Previous::Absent };
        // An uncommitted schema change may have set another replica identity.
        let Some(new) = write.row.as_deref().filter(|_| self.drafts.is_empty()) else {
            return Previous::Row(old);
        };
        let is_needed = self.store.table_with_layout(write.table).is_some_and(|(table, layout)| {
            table.logs_old_rows() || !has_identical_key(table, layout, [&old, new])
        });
        if is_needed { Previous::Row(old) } else { Previous::Present }
    }

    /// Ensures that the log gets a stamp of at least `stamp`, so that every later transaction has a
    /// higher one.
    ///
    /// # Errors
    /// Fails without any effect if that takes an entry and this replica is not the leader.
    pub fn advance_stamp(&mut self, now: Now, stamp: Timestamp) -> Result<(), ProposeError> {
        if self.feed.clock().max(self.last_tick) >= stamp {
            return Ok(());
        }
        self.change_feed(now, FeedChange::Tick(stamp)).map(drop)
    }

    /// Issues the timestamp of a commit, which leaves room for the positions of its `changes` if
    /// the feed records them.
    #[inline]
    pub(super) fn next_stamp(&mut self, now: Now, changes: u64) -> Timestamp {
        if self.feed.is_recording() {
            self.clock.observe(Timestamp(self.clock.last().0 + room_for(changes)));
        }
        self.clock.tick(now.wall)
    }

    pub(super) fn note_unlisted_changes(&mut self, transaction: TransactionId, changes: u64) {
        if changes > 0 {
            self.unlisted_changes.insert(transaction, changes);
        }
    }

    /// Returns the number of changes for which the stamp of the prepared `transaction` must leave
    /// room. It is 0 unless the feed records changes.
    pub fn prepared_changes(&self, transaction: TransactionId) -> u64 {
        match self.ledger.transaction(transaction) {
            Some(TwoPhaseRecord::Prepared(prepared)) if self.feed.is_recording() => {
                let unlisted = self.unlisted_changes.get(&transaction);
                prepared.writes.len() as u64 + unlisted.copied().unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// Returns a stamp that is at least the time `now` and that of every transaction in the log.
    pub fn current_stamp(&self, now: Now) -> Timestamp {
        self.clock.last().max(Timestamp::from_micros(now.wall.0))
    }

    /// Applies the next committed entry to the feed, before it is applied to anything else. Returns
    /// `false`, without any effect, if it must wait for [disk reads](ShardReplica::replaced_rows).
    pub(super) fn record_next_entry(&mut self) -> bool {
        let Some(entry) = self.backlog.front() else { return true };
        let at = AppliedEntry { index: entry.index, term: entry.term };
        let is_command = entry.kind == EntryKind::Normal;
        let timestamp = ShardEntry::timestamp(&entry.data).filter(|_| is_command);
        if self.feed.is_recording() || is_command && ShardEntry::is_feed(&entry.data) {
            if self.replaced_rows.is_waiting {
                return false;
            }
            let has_command = is_command && !entry.data.is_empty();
            let decoded = has_command.then(|| self.decode_whole(entry).0);
            let writes = decoded.as_ref().map(replacing_writes).unwrap_or_default();
            let unknown = WriteHistory::default();
            let history = decoded.as_ref().and_then(history_of).unwrap_or(&unknown);
            let described = self.describe_writes(&writes, history);
            drop(writes);
            match described {
                Ok(changes) => self.record(at, decoded, changes),
                Err(wait) => {
                    basalt_runtime::sometimes!(
                        "feed: an entry waits for the rows that it replaces"
                    );
                    self.replaced_rows.wanted = Some(self.with_lookahead(wait));
                    self.replaced_rows.is_waiting = true;
                    return false;
                }
            }
            self.replaced_rows = ReplacedRowReads::default();
        }
        self.feed.observe(timestamp.unwrap_or_default());
        true
    }

    /// Adds the reads that the following entries will need to `wait`.
    fn with_lookahead(&self, mut wait: ColdWait) -> ColdWait {
        for entry in self.backlog.iter().skip(1).take(LOOKAHEAD_ENTRIES).filter_map(decode) {
            if wait.reads() >= LOOKAHEAD_ENTRIES {
                break;
            }
            let writes = replacing_writes(&entry);
            let writes = writes.iter().take(LOOKAHEAD_ENTRIES);
            let missing = writes.filter_map(|write| self.replaced_row(write).err());
            missing.for_each(|more| wait.absorb(more));
        }
        wait
    }

    /// Records `entry`, whose [replacing writes](replacing_writes) make `changes`.
    fn record(&mut self, at: AppliedEntry, entry: Option<ShardEntry>, changes: Vec<RowChange>) {
        let (feed, store) = (&mut self.feed, &mut self.store);
        feed.abort_orphaned_intents(at.term);
        self.budget.spend(changes.len(), 0);
        let key = |stamp| RecordKey { stamp, index: at.index };
        let inline = |changes| FeedRecord { changes, ..FeedRecord::default() };
        let staged = |staged| FeedRecord { staged, ..FeedRecord::default() };
        match entry {
            Some(
                ShardEntry::Write { timestamp, .. }
                | ShardEntry::Forwarded { timestamp, writes: Some(_), .. },
            ) => feed.commit(store, key(timestamp), &inline(changes)),
            Some(
                ShardEntry::Decision { commit: Some(timestamp) }
                | ShardEntry::Forwarded { timestamp, writes: None, .. },
            ) => {
                let record = staged(feed.take_intents());
                feed.commit(store, key(timestamp), &record);
            }
            Some(ShardEntry::Decision { commit: None }) => drop(feed.take_intents()),
            Some(
                ShardEntry::Intents { .. }
                | ShardEntry::StagedIntents { .. }
                | ShardEntry::DeferredWrites { .. },
            ) => feed.stage_intents(store, at, changes),
            Some(ShardEntry::Fill { transaction, writes, .. }) if writes.has_deletes() => {
                let ranked = |change| RowChange { rank: Some(FILL_RANK), ..change };
                let deletes = changes.into_iter().map(ranked).collect();
                feed.stage_fill(store, at.index, transaction, deletes);
            }
            Some(ShardEntry::Fill { transaction, writes, .. }) => {
                let insert = |write| RowChange {
                    write,
                    previous: Previous::Absent,
                    statement: 0,
                    rank: None,
                    is_superseded: false,
                };
                feed.stage_fill(
                    store,
                    at.index,
                    transaction,
                    writes.to_row_writes().into_iter().map(insert).collect(),
                );
            }
            Some(ShardEntry::Prepare { transaction, .. }) => {
                feed.prepare(transaction, inline(changes))
            }
            Some(ShardEntry::PrepareIntents { transaction, .. }) => {
                let record = staged(feed.take_intents());
                feed.prepare(transaction, record);
            }
            Some(ShardEntry::End { commit, transaction, stamp, .. }) => {
                self.record_end(transaction, commit.map(|_| key(stamp)));
            }
            Some(ShardEntry::Steps(_)) => panic!("entry {} shares steps of the feed", at.index),
            Some(ShardEntry::Feed(change)) => feed.apply_change(store, change),
            _ => {}
        }
    }

    /// Records that a prepared transaction has committed under `key`, or aborted for `None`.
    fn record_end(&mut self, transaction: TransactionId, key: Option<RecordKey>) {
        if let Some((record, key)) = self.feed.take_undecided(transaction).zip(key) {
            self.feed.commit(&mut self.store, key, &record);
        }
    }

    /// Compares `writes`, and the other versions in their `history`, with the rows that they
    /// replace. Omits those that change nothing.
    fn describe_writes(
        &self,
        writes: &[RowWrite],
        history: &WriteHistory,
    ) -> Result<Vec<RowChange>, ColdWait> {
        let (mut changes, mut wait) = (Vec::with_capacity(writes.len()), None::<ColdWait>);
        let logged = history.with_origins(writes).map(|version| (version, false));
        let versions = logged.chain(history.superseded().map(|version| (version, true)));
        for ((Origin { statement, rank, previous }, write), is_superseded) in versions {
            self.store.work().add(WorkKind::Scan, 1);
            if self.store.table(write.table).is_none() {
                continue;
            }
            let stored = || self.replaced_row(write).map(|old| self.previous(write, old));
            let previous = match previous.map_or_else(stored, Ok) {
                Ok(Previous::Absent) if write.row.is_none() => continue,
                Ok(previous) => previous,
                Err(_) if self.replaced_rows.skips_missing => Previous::Present,
                Err(more) => {
                    wait.get_or_insert_default().absorb(more);
                    continue;
                }
            };
            let write = write.clone();
            changes.push(RowChange { write, previous, statement, rank, is_superseded });
        }
        wait.map_or(Ok(changes), Err)
    }

    /// Returns the row that has the key of `write` as of the last applied entry.
    fn replaced_row(&self, write: &RowWrite) -> Result<Option<Bytes>, ColdWait> {
        let RowWrite { table, bucket, ref key, .. } = *write;
        match self.store.cold_reader(table, self.applied_at, Access::Background) {
            Some(reader) => {
                let reader = reader.expect("no flush passes the applied entries");
                reader.get(bucket, key).map(|seen| seen.row)
            }
            None => {
                let seen = self.store.get(table, bucket, key, self.applied_at);
                Ok(seen.and_then(|seen| seen.row).map(Bytes::copy_from_slice))
            }
        }
    }
}
