//! Applies the deferred writes of a large transaction: those that the replicas have kept on disk
//! until its decision, because there is no memory for them beside the rows that they replace.
//!
//! Garbage is collected before each stored entry is applied, so the tables never take much more
//! memory than they do before or after the transaction. Later log entries wait until all are
//! applied.

use basalt_base::LogIndex;
use basalt_consensus::raft::ProposeError;
use basalt_runtime::{Now, WorkKind};
use basalt_storage::Store;
use basalt_types::RowWrite;
use bytes::Bytes;

use super::{GC_ROWS_PER_TURN_MAX, ShardReplica};
use crate::feed::{ReplacedRowReads, WriteHistory};
use crate::txn::ShardEntry;

impl ShardReplica {
    /// Like [`ShardReplica::write_intents`], for writes that replicas apply only after the
    /// decision. Their tables must be in memory and have intents.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn defer_writes(
        &mut self,
        now: Now,
        writes: &[RowWrite],
        history: &WriteHistory,
    ) -> Result<LogIndex, ProposeError> {
        let index = self.append(now, ShardEntry::encode_deferred_writes(writes, history))?;
        self.load.record_writes(writes);
        self.intents_term = self.group.term();
        self.intent_changes += history.changes_with(writes);
        self.store.announce_deferred_writes(index);
        Ok(index)
    }

    /// Lets readers find the deferred writes in `spilled`, a copy of their transaction's write
    /// buffer, until they are applied or discarded. All of them must have been logged.
    pub fn keep_spilled_writes(&mut self, spilled: Store) {
        if self.store.has_deferred_writes() {
            self.deferred.spilled = Some(Box::new(spilled));
        }
    }

    /// Returns the spilled form of the deferred writes, which only the leader that logged them has.
    #[inline(always)]
    pub fn spilled_writes(&self) -> Option<&Store> {
        self.deferred.spilled.as_deref()
    }

    /// Returns the memory in bytes that other writes must leave for the deferred ones.
    #[inline(always)]
    pub fn promised_bytes(&self) -> u64 {
        self.deferred.promised_bytes
    }

    /// Keeps `bytes` of memory for the deferred writes until they are applied or discarded. The
    /// store must have the intents of their transaction.
    pub fn promise_bytes(&mut self, bytes: u64) {
        self.deferred.promised_bytes = bytes;
    }

    /// Lets deferred writes take `room` more bytes while the rows that they replace cannot be
    /// freed.
    pub fn limit_deferred_writes(&mut self, room: u64) {
        self.deferred.bytes_max = Some(self.store.bytes() + room);
    }

    /// Returns whether deferred writes wait for readers to release the rows that they replace.
    pub fn holds_back_deferred_writes(&self) -> bool {
        self.deferred.is_held_back
    }

    /// Applies or discards the deferred writes within the turn's budget, and returns whether that
    /// is done. Their decision must have been applied.
    pub(super) fn resolve_deferred_writes(&mut self) -> bool {
        if self.store.has_unapplied_writes() {
            self.free_replaced_tables();
            if !self.apply_deferred_writes() {
                return false;
            }
        } else {
            basalt_runtime::sometimes!("shard: deferred writes are discarded");
        }
        self.store.end_deferred_writes();
        self.deferred_reads = ReplacedRowReads::default();
        true
    }

    /// Empties the tables whose rows the committed transaction has rewritten, truncated or dropped.
    /// They are fenced until they are replaced or removed, which waits for the new rows.
    fn free_replaced_tables(&mut self) {
        let ended = self.deferred.ended.take();
        let ended = ended.filter(|(index, _)| Some(*index) == self.store.intents_decided_at());
        let Some(draft) = ended.and_then(|(_, id)| self.drafts.get(&id)) else { return };
        for table in Vec::from_iter(draft.discarded_tables()) {
            if !self.store.is_cold(table) && !self.store.has_intents_in(table) {
                basalt_runtime::sometimes!(
                    "shard: a replaced table makes room for deferred writes"
                );
                self.store.truncate_table(table);
            }
        }
    }

    /// Applies stored entries within the turn's budget, and returns whether none is left.
    fn apply_deferred_writes(&mut self) -> bool {
        while !self.budget.is_spent() && !self.deferred_reads.is_waiting {
            if self.store.gc(self.applied_at, GC_ROWS_PER_TURN_MAX) {
                self.budget.rows = 0;
                break;
            }
            let bytes = self.store.bytes();
            self.deferred.is_held_back = self.store.retains_replaced_rows()
                && self.deferred.bytes_max.is_some_and(|bytes_max| bytes >= bytes_max);
            self.is_out_of_memory = self.exceeds_row_limit();
            if self.deferred.is_held_back || self.is_out_of_memory {
                break;
            }
            match self.store.next_deferred_writes(self.deferred.applied) {
                Ok(Some((index, entry))) => self.apply_stored_entry(index, entry),
                Ok(None) => return true,
                Err(wait) => {
                    basalt_runtime::sometimes!("shard: deferred writes are read from disk");
                    self.deferred_reads.wanted = Some(wait);
                    self.deferred_reads.is_waiting = true;
                }
            }
        }
        false
    }

    fn apply_stored_entry(&mut self, index: LogIndex, entry: Bytes) {
        let (entry_bytes, before) = (entry.len(), self.store.bytes());
        let Ok(ShardEntry::DeferredWrites { writes, .. }) = ShardEntry::decode(entry) else {
            panic!("stored log entry {index} has no deferred writes");
        };
        self.store.work().add(WorkKind::Code, entry_bytes);
        self.store.apply_deferred_writes(&writes);
        self.budget.spend(writes.len(), entry_bytes);
        let taken = self.store.bytes().saturating_sub(before);
        self.deferred.promised_bytes = self.deferred.promised_bytes.saturating_sub(taken);
        self.deferred.applied = index;
        // The blocks that were read ahead stay in the cache unless memory is short.
        self.deferred_reads = ReplacedRowReads::default();
    }
}
