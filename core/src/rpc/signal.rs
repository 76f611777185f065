//! What a session of another instance is to be told.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{UserId, Wire};
use bytes::Bytes;

/// What a session is to be told.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// A client's `CancelRequest`, with the secret that its session was given.
    CancelByKey { secret: Bytes },
    /// `pg_cancel_backend`, called by this user.
    Cancel { by: UserId },
    /// `pg_terminate_backend`; answered when the session has ended, or after so many milliseconds.
    Terminate { by: UserId, wait_ms: u64 },
}

impl Wire for Signal {
    fn write(&self, w: &mut Writer) {
        match self {
            Signal::CancelByKey { secret } => {
                w.u8(1);
                w.bytes(secret);
            }
            Signal::Cancel { by } => {
                w.u8(2);
                by.write(w);
            }
            Signal::Terminate { by, wait_ms } => {
                w.u8(3);
                by.write(w);
                w.varint(*wait_ms);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<Signal> {
        Ok(match r.u8()? {
            1 => Signal::CancelByKey { secret: r.bytes()? },
            2 => Signal::Cancel { by: Wire::read(r)? },
            3 => Signal::Terminate { by: Wire::read(r)?, wait_ms: r.varint()? },
            tag => return r.unknown_tag(tag),
        })
    }
}

/// What became of a [`Signal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signalled {
    Sent,
    NoSuchSession,
    /// It was sent, but the session did not end in time.
    NotEnded,
}

basalt_base::wire_tags!(Signalled { Sent = 1, NoSuchSession = 2, NotEnded = 3 });
