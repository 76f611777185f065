//! The messages of the advisory lock protocol.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{InstanceId, Wire, wire_struct};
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdvisoryRequest {
    /// To the ring leader: requests a lock for a session.
    Acquire { of: Incarnation, claim: Claim, waits: bool },
    /// To the ring leader: releases the claims with these sequence numbers.
    Release { of: Incarnation, number: u64, claims: Vec<u64> },
    /// To the ring leader: renews the lease on the listed claims, and releases any earlier claims.
    Renew(ClaimReport),
    /// From the ring leader of `term` to every instance: requests a report of all its claims.
    CollectClaims { term: u64 },
}

impl Wire for AdvisoryRequest {
    fn write(&self, w: &mut Writer) {
        match self {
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
