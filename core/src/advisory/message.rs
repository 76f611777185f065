//! The messages of the advisory lock protocol.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{InstanceId, Wire, wire_struct, wire_tags};
use basalt_types::lock_tag::AdvisoryLock;

/// One process lifetime of an instance, from startup to exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnation {
    pub instance: InstanceId,
    /// A random number that distinguishes the incarnations of one instance.
    pub number: u64,
}

/// The epoch under which the ring leader tracks an instance's advisory locks. It changes with the
/// leader, and when the instance's lease expires. Locks held under an older registration may have
/// been lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Registration {
    pub term: u64,
    pub number: u64,
}

/// A session's request for, or hold on, an advisory lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The sequence number that identifies the claim. Claims and reports of one [`Incarnation`]
    /// draw from the same counter, so that the leader can tell which is newer.
    pub number: u64,
    pub pid: i32,
    pub lock: AdvisoryLock,
}

/// A complete list of the advisory locks that an instance's sessions hold or are waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimReport {
    pub incarnation: Incarnation,
    /// The report's sequence number. Claims with higher numbers are newer and are not covered.
    pub number: u64,
    pub held: Vec<Claim>,
    /// The sequence numbers of the claims that were requested but not yet granted or refused.
    pub pending: Vec<u64>,
}

wire_struct!(Incarnation { instance, number });
wire_struct!(Registration { term, number });
wire_struct!(Claim { number, pid, lock });
wire_struct!(ClaimReport { incarnation, number, held, pending });

/// The lifetime of an advisory lock: until the end of the session or of the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockScope {
    Session,
    Transaction,
}

/// An advisory lock function call, to be executed on the session's home instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockCall {
    Acquire {
        lock: AdvisoryLock,
        scope: LockScope,
        /// Whether to wait for the lock. `false` for the `pg_try_advisory_*` functions.
        waits: bool,
    },
    Release(AdvisoryLock),
    ReleaseAll,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdvisoryRequest {
    /// To the home instance of session `pid`: executes a lock function, waiting at most
    /// `timeout_ms`.
    Call { pid: i32, call: LockCall, timeout_ms: Option<u64> },
    /// To the home instance: undoes an acquisition by a statement that will be retried.
    UndoAcquire { pid: i32, lock: AdvisoryLock, scope: LockScope },
    /// To the ring leader: requests a lock for a session.
    Acquire { of: Incarnation, claim: Claim, waits: bool },
    /// To the ring leader: releases the claims with these sequence numbers.
    Release { of: Incarnation, number: u64, claims: Vec<u64> },
    /// To the ring leader: renews the lease on the listed claims, and releases any earlier claims.
    Renew(ClaimReport),
    /// From the ring leader of `term` to every instance: requests a report of all its claims.
    CollectClaims { term: u64 },
}

wire_tags!(LockScope { Session = 1, Transaction = 2 });

impl Wire for LockCall {
    fn write(&self, w: &mut Writer) {
        match self {
            LockCall::Acquire { lock, scope, waits } => {
                w.u8(1);
                lock.write(w);
                scope.write(w);
                w.bool(*waits);
            }
            LockCall::Release(lock) => {
                w.u8(2);
                lock.write(w);
            }
            LockCall::ReleaseAll => w.u8(3),
        }
    }

    fn read(r: &mut Reader) -> CodecResult<LockCall> {
        Ok(match r.u8()? {
            1 => {
                LockCall::Acquire { lock: Wire::read(r)?, scope: Wire::read(r)?, waits: r.bool()? }
            }
            2 => LockCall::Release(Wire::read(r)?),
            3 => LockCall::ReleaseAll,
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for AdvisoryRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            AdvisoryRequest::Call { pid, call, timeout_ms } => {
                w.u8(1);
                pid.write(w);
                call.write(w);
                timeout_ms.write(w);
            }
            AdvisoryRequest::UndoAcquire { pid, lock, scope } => {
                w.u8(2);
                pid.write(w);
                lock.write(w);
                scope.write(w);
            }
            AdvisoryRequest::Acquire { of, claim, waits } => {
                w.u8(3);
                of.write(w);
                claim.write(w);
                w.bool(*waits);
            }
            AdvisoryRequest::Release { of, number, claims } => {
                w.u8(4);
                of.write(w);
                w.varint(*number);
                claims.write(w);
            }
            AdvisoryRequest::Renew(claims) => {
                w.u8(5);
                claims.write(w);
            }
            AdvisoryRequest::CollectClaims { term } => {
                w.u8(6);
                w.varint(*term);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<AdvisoryRequest> {
        Ok(match r.u8()? {
            1 => AdvisoryRequest::Call {
                pid: Wire::read(r)?,
                call: Wire::read(r)?,
                timeout_ms: Wire::read(r)?,
            },
            2 => AdvisoryRequest::UndoAcquire {
                pid: Wire::read(r)?,
                lock: Wire::read(r)?,
                scope: Wire::read(r)?,
            },
            3 => AdvisoryRequest::Acquire {
                of: Wire::read(r)?,
                claim: Wire::read(r)?,
                waits: r.bool()?,
            },
            4 => AdvisoryRequest::Release {
                of: Wire::read(r)?,
                number: r.varint()?,
                claims: Wire::read(r)?,
            },
            5 => AdvisoryRequest::Renew(Wire::read(r)?),
            6 => AdvisoryRequest::CollectClaims { term: r.varint()? },
            tag => return r.unknown_tag(tag),
        })
    }
}

/// Returns an example of every request variant.
#[cfg(test)]
pub fn examples() -> Vec<AdvisoryRequest> {
    let ClaimReport { incarnation, held, .. } = claims();
    let (claim, lock) = (held[0], held[0].lock);
    let scope = LockScope::Transaction;
    let calls = [
        LockCall::Acquire { lock, scope, waits: true },
        LockCall::Acquire { lock, scope: LockScope::Session, waits: false },
        LockCall::Release(lock),
        LockCall::ReleaseAll,
    ];
    let calls = calls.map(|call| AdvisoryRequest::Call { pid: 5, call, timeout_ms: Some(9) });
    let others = [
        AdvisoryRequest::UndoAcquire { pid: 5, lock, scope },
        AdvisoryRequest::Acquire { of: incarnation, claim, waits: true },
        AdvisoryRequest::Release { of: incarnation, number: 300, claims: vec![2, 1] },
        AdvisoryRequest::Renew(claims()),
        AdvisoryRequest::CollectClaims { term: 300 },
    ];
    calls.into_iter().chain(others).collect()
}

#[cfg(test)]
pub fn claims() -> ClaimReport {
    let key = basalt_types::lock_tag::AdvisoryKey::from_pair(-1, 2);
    let lock = AdvisoryLock { key, is_shared: true };
    let incarnation = Incarnation { instance: InstanceId(2), number: 1 << 60 };
    ClaimReport {
        incarnation,
        number: 300,
        held: vec![Claim { number: 2, pid: 5, lock }],
        pending: vec![7],
    }
}
