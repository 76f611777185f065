//! The receipts of forwarded writes, from which a leader reports the outcome of a write whose
//! response was lost.
//!
//! The log entry that commits a forwarded write includes a [`Receipt`], and every replica remembers
//! the receipts of the entries that it has recently applied. A write is valid only in the term that
//! its [`WriteId`] names. The absence of a receipt therefore proves that the write will never
//! commit, once a leader has applied its whole log and either leads a later term or has
//! [fenced](Receipts::fence) the write.
//!
//! Receipts are not part of snapshots, and old ones are evicted. An id therefore also names a log
//! index that precedes the write, which shows whether a replica has all receipts that matter.

use std::collections::{BTreeSet, VecDeque};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{LogIndex, Term, TransactionId, Wire, wire_struct};
use bytes::Bytes;

/// The memory for the receipts of one term, in bytes.
const TERM_BYTES_MAX: usize = 2 << 20;
/// The number of terms with receipts that are remembered. Each has its own memory, so that a busy
/// new leader does not evict the receipts that its predecessor's clients are about to ask for.
const TERMS_MAX: usize = 3;
/// The maximum number of writes that can be fenced in one term.
const FENCED_MAX: usize = 65_536;

/// The identity of one attempt to execute a forwarded write, chosen by its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    pub attempt: TransactionId,
    /// The only term in which the write may be logged.
    pub term: Term,
    /// A log index that was committed before the write was sent.
    pub after: LogIndex,
}

impl Wire for WriteId {
    fn write(&self, w: &mut Writer) {
        self.attempt.write(w);
        w.varint(self.term.0);
        self.after.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<WriteId> {
        Ok(WriteId { attempt: Wire::read(r)?, term: Term(r.varint()?), after: Wire::read(r)? })
    }
}

/// The part of a log entry that identifies the forwarded write that it commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub id: WriteId,
    /// The encoded response to the write's request.
    pub response: Bytes,
}

wire_struct!(Receipt { id, response });

/// The outcome of a forwarded write according to the applied log.
#[derive(Debug, PartialEq, Eq)]
pub enum WriteOutcome<'a> {
    /// The write has committed with this encoded response.
    Committed(&'a [u8]),
    /// No applied entry commits the write.
    Absent,
    /// The entry that would commit the write is no longer, or was never, known to this replica.
    Unknown,
}

/// A replica's recent receipts, and the writes that it has fenced as the leader.
#[derive(Debug, Default)]
pub struct Receipts {
    /// The receipts of each remembered term, oldest first.
    terms: VecDeque<TermReceipts>,
    /// The index of the last applied entry.
    applied: LogIndex,
    /// The highest index whose entry was replaced by a snapshot or belongs to a forgotten term.
    forgotten: LogIndex,
    fenced: BTreeSet<TransactionId>,
    /// The term of the writes in `fenced`.
    fenced_term: Term,
}

#[derive(Debug, Default)]
struct TermReceipts {
    term: Term,
    receipts: VecDeque<StoredReceipt>,
    bytes: usize,
    /// The index of the last receipt that was evicted.
    evicted: LogIndex,
}

#[derive(Debug)]
struct StoredReceipt {
    index: LogIndex,
    attempt: TransactionId,
    /// A copy of the response, because a slice would keep the whole log entry in memory.
    response: Box<[u8]>,
}

impl StoredReceipt {
    fn bytes(&self) -> usize {
        size_of::<StoredReceipt>() + self.response.len()
    }
}

impl TermReceipts {
    fn push(&mut self, receipt: StoredReceipt) {
        self.bytes += receipt.bytes();
        self.receipts.push_back(receipt);
        while self.bytes > TERM_BYTES_MAX
            && let Some(oldest) = self.receipts.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.evicted = oldest.index;
        }
    }
}

impl Receipts {
    /// Records that the committed entry at `index` was applied, with its `receipt` if it has one.
    /// Must be called for every entry, in log order.
    pub fn record(&mut self, index: LogIndex, receipt: Option<Receipt>) {
        if index.0 != self.applied.0 + 1 {
            self.forgotten = LogIndex(index.0 - 1);
        }
        self.applied = index;
        let Some(Receipt { id, response }) = receipt else { return };
        if self.terms.back().is_none_or(|newest| newest.term != id.term) {
            self.start_term(id.term);
        }
        if let Some(newest) = self.terms.back_mut() {
            newest.push(StoredReceipt {
                index,
                attempt: id.attempt,
                response: response[..].into(),
            });
        }
    }

    fn start_term(&mut self, term: Term) {
        if self.terms.len() == TERMS_MAX
            && let Some(oldest) = self.terms.pop_front()
        {
            let last = oldest.receipts.back().map_or(oldest.evicted, |receipt| receipt.index);
            self.forgotten = self.forgotten.max(last);
        }
        self.terms.push_back(TermReceipts { term, ..TermReceipts::default() });
    }

    /// Returns the outcome of the write `id` as of the last applied entry.
    pub fn outcome(&self, id: WriteId) -> WriteOutcome<'_> {
        let term = self.terms.iter().find(|receipts| receipts.term == id.term);
        let newest_first = term.into_iter().flat_map(|term| term.receipts.iter().rev());
        let mut candidates = newest_first.take_while(|receipt| receipt.index > id.after);
        if let Some(receipt) = candidates.find(|receipt| receipt.attempt == id.attempt) {
            return WriteOutcome::Committed(&receipt.response);
        }
        let forgotten = term.map_or(self.forgotten, |term| term.evicted.max(self.forgotten));
        let is_complete = forgotten <= id.after && id.after <= self.applied;
        if is_complete { WriteOutcome::Absent } else { WriteOutcome::Unknown }
    }

    /// Prevents this replica, which leads the term of `id`, from logging that write from now on.
    /// Returns `false` if too many writes are fenced already.
    pub fn fence(&mut self, id: WriteId) -> bool {
        if std::mem::replace(&mut self.fenced_term, id.term) != id.term {
            self.fenced.clear();
        }
        if self.fenced.len() < FENCED_MAX {
            self.fenced.insert(id.attempt);
        }
        self.is_fenced(id)
    }

    pub fn is_fenced(&self, id: WriteId) -> bool {
        self.fenced_term == id.term && self.fenced.contains(&id.attempt)
    }

    /// Returns whether [`Receipts::fence`] may have been called for `id`, even without success.
    pub fn may_be_fenced(&self, id: WriteId) -> bool {
        self.is_fenced(id) || self.fenced_term == id.term && self.fenced.len() >= FENCED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_base::InstanceId;

    fn id(number: u64, term: u64, after: u64) -> WriteId {
        let attempt = TransactionId { instance: InstanceId(2), number };
        WriteId { attempt, term: Term(term), after: LogIndex(after) }
    }

    fn record(receipts: &mut Receipts, index: u64, term: u64, bytes: usize) {
        let receipt = Receipt { id: id(index, term, 0), response: vec![7; bytes].into() };
        receipts.record(LogIndex(index), Some(receipt));
    }

    #[test]
    fn absence_is_reported_only_if_every_later_entry_was_seen() {
        let mut receipts = Receipts::default();
        // The replica started from a snapshot at index 10.
        record(&mut receipts, 11, 1, 1);
        assert_eq!(receipts.outcome(id(11, 1, 3)), WriteOutcome::Committed(&[7]));
        assert_eq!(receipts.outcome(id(99, 1, 9)), WriteOutcome::Unknown);
        assert_eq!(receipts.outcome(id(99, 1, 10)), WriteOutcome::Absent);
        assert_eq!(receipts.outcome(id(99, 1, 12)), WriteOutcome::Unknown);
    }

    #[test]
    fn eviction_affects_only_its_own_term_until_terms_are_forgotten() {
        let mut receipts = Receipts::default();
        record(&mut receipts, 1, 1, 1);
        (2..=4).for_each(|index| record(&mut receipts, index, 2, TERM_BYTES_MAX / 3));
        assert_eq!(receipts.outcome(id(2, 2, 1)), WriteOutcome::Unknown);
        assert_eq!(receipts.outcome(id(99, 2, 2)), WriteOutcome::Absent);
        assert_eq!(receipts.outcome(id(1, 1, 0)), WriteOutcome::Committed(&[7]));
        assert_eq!(receipts.outcome(id(99, 1, 0)), WriteOutcome::Absent);
        (5..=6).for_each(|index| record(&mut receipts, index, index, 1));
        assert_eq!(receipts.outcome(id(1, 1, 0)), WriteOutcome::Unknown);
    }
}
