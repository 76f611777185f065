//! The messages that a publisher and a subscriber exchange in `CopyData` after `START_REPLICATION`.
//!
//! Times are in microseconds since 2000-01-01 UTC.
//!
//! Source: PostgreSQL 15 manual, section 55.4.

use basalt_base::SqlResult;
use bytes::{BufMut, Bytes};

use crate::frontend::Cursor;
use crate::{backend, protocol_violation};

/// A message from the publisher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamMessage {
    /// One message of the output plugin (`XLogData`).
    Data { lsn: u64, time: i64, payload: Bytes },
    /// A report that every transaction before `lsn` has been sent.
    Keepalive { lsn: u64, time: i64, wants_reply: bool },
}

/// A subscriber's report of its progress (`Standby status update`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Feedback {
    pub written: u64,
    /// The position before which the subscriber will never need a transaction again.
    pub flushed: u64,
    pub applied: u64,
    pub time: i64,
    pub wants_reply: bool,
}

/// Appends `CopyBothResponse`, which starts a stream.
pub fn copy_both_response(out: &mut Vec<u8>) {
    crate::backend::append(out, &pgwire::messages::copy::CopyBothResponse::new(0, 0, Vec::new()));
}

/// Appends a `CopyData` message with the output plugin's message that `write` produces.
pub fn data(out: &mut Vec<u8>, lsn: u64, time: i64, write: impl FnOnce(&mut Vec<u8>)) {
    backend::copy_data(out, |out| {
        out.put_u8(b'w');
        out.put_u64(lsn);
        out.put_u64(lsn);
        out.put_i64(time);
        write(out);
    });
}

/// Appends a `CopyData` message with a [`StreamMessage::Keepalive`].
pub fn keepalive(out: &mut Vec<u8>, lsn: u64, time: i64, wants_reply: bool) {
    backend::copy_data(out, |out| {
        out.put_u8(b'k');
        out.put_u64(lsn);
        out.put_i64(time);
        out.put_u8(wants_reply.into());
    });
}

impl StreamMessage {
    /// Decodes the body of a `CopyData` message. Fails with `08P01` if it is malformed.
    pub fn decode(bytes: &Bytes) -> SqlResult<StreamMessage> {
        let body = &mut Cursor { rest: bytes };
        match body.u8()? {
            b'w' => {
                let (lsn, _end, time) = (body.u64()?, body.u64()?, body.i64()?);
                Ok(StreamMessage::Data { lsn, time, payload: bytes.slice_ref(body.rest) })
            }
            b'k' => {
                let (lsn, time, wants_reply) = (body.u64()?, body.i64()?, body.u8()? != 0);
                Ok(StreamMessage::Keepalive { lsn, time, wants_reply })
            }
            tag => Err(unexpected(tag)),
        }
    }
}

impl Feedback {
    /// Returns the body of the `CopyData` message.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![b'r'];
        [self.written, self.flushed, self.applied].into_iter().for_each(|lsn| out.put_u64(lsn));
        out.put_i64(self.time);
        out.put_u8(self.wants_reply.into());
        out.into()
    }

    /// Decodes the body of a `CopyData` message. Returns `None` for hot standby feedback, which
    /// means nothing on a logical stream. Fails with `08P01` if the message is malformed.
    pub fn decode(bytes: &[u8]) -> SqlResult<Option<Feedback>> {
        let body = &mut Cursor { rest: bytes };
        match body.u8()? {
            b'r' => Ok(Some(Feedback {
                written: body.u64()?,
                flushed: body.u64()?,
                applied: body.u64()?,
                time: body.i64()?,
                wants_reply: body.u8()? != 0,
            })),
            b'h' => Ok(None),
            tag => Err(unexpected(tag)),
        }
    }
}

fn unexpected(tag: u8) -> basalt_base::SqlError {
    protocol_violation(format!("unexpected message type {:?}", char::from(tag)))
}
