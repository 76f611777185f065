//! The progress marker that every request of an interactive transaction carries.

use crate::codec::{CodecResult, Reader, Writer};
use crate::{TransactionId, Wire};

/// How far a transaction has come at one replica set. Every request of it carries this, so that a leader goes on only
/// with what the client was told of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionProgress {
    pub id: TransactionId,
    /// Microseconds since 2000, when it began.
    pub began: i64,
    /// Statements that count: what those behind them wrote is undone before the next one.
    pub done: u64,
    /// The last of them that the replica set has carried out; 0 if none.
    pub last_here: u64,
    /// Number of the latest attempt to run a statement: of two copies of a request the later one counts. No two
    /// requests have the same.
    pub attempt: u64,
    /// The attempt that was answered first. Only the leader that carried it out has the whole transaction: another
    /// one may have begun it anew with a copy that came late. `None`: nothing was answered, and any leader may begin.
    /// Nobody may where it is [`NO_ATTEMPT`]: the transaction reads a snapshot that this replica set has no part of.
    pub first_answered: Option<u64>,
    /// What the attempts from the first of these up to the second, which is none of them, have read does not count: their
    /// statement was run again, and nobody has seen what they found.
    pub void: (u64, u64),
    pub has_written: bool,
    /// Other replica sets have a part of it, too.
    pub is_elsewhere: bool,
}

impl Wire for TransactionProgress {
    fn write(&self, w: &mut Writer) {
        self.id.write(w);
        w.u64(self.began.cast_unsigned());
        w.varint(self.done);
        w.varint(self.last_here);
        w.varint(self.attempt);
        w.option(self.first_answered, Writer::varint);
        self.void.write(w);
        w.bool(self.has_written);
        w.bool(self.is_elsewhere);
    }

    fn read(r: &mut Reader) -> CodecResult<TransactionProgress> {
        Ok(TransactionProgress {
            id: Wire::read(r)?,
            began: r.u64()?.cast_signed(),
            done: r.varint()?,
            last_here: r.varint()?,
            attempt: r.varint()?,
            first_answered: r.option(Reader::varint)?,
            void: Wire::read(r)?,
            has_written: r.bool()?,
            is_elsewhere: r.bool()?,
        })
    }
}
