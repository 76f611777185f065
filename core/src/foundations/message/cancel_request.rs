//! Cancel and terminate requests for sessions on other instances.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{UserId, Wire};
use bytes::Bytes;

/// A request to cancel a session's statement or to terminate the session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// A client's `CancelRequest`, authenticated by the session's secret key.
    CancelByKey { secret: Bytes },
    /// A call of `pg_cancel_backend` by the user `by`.
    Cancel { by: UserId },
    /// A call of `pg_terminate_backend` by the user `by`. The response waits up to `wait_ms` for
    /// the session to end.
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

/// The outcome of a [`Signal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalOutcome {
    Sent,
    NoSuchSession,
    /// The signal was delivered, but the session did not end within the timeout.
    TimedOut,
}

basalt_base::wire_tags!(SignalOutcome { Sent = 1, NoSuchSession = 2, TimedOut = 3 });
