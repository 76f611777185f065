//! The peer handshake: mutual challenge-response authentication, by which two sides prove that they
//! belong to the same cluster.
//!
//! ```text
//!  initiator                                                                    responder
//!    hello      "BSLT", version u16, oldest supported version u16,
//!               address (varint length, text), cluster (16 bytes),
//!               nonce (32 bytes), names of its secrets                            ──►
//!    ◄──        challenge: address, cluster, nonce, name of a shared secret, proof
//!               or refusal: reason u8
//!    proof      32 bytes                                                          ──►
//!    messages                                                                     ──►
//! ```
//!
//! A proof is an HMAC-SHA-256, keyed with the secret, over a label for the side that sends it, the
//! whole hello, and the challenge without its proof. It is therefore valid only for these nonces,
//! addresses and clusters, and in one direction. The secret itself is never sent. The initiator
//! sends no message until the responder has been authenticated.
//!
//! The cluster ID is all zeros until a side has joined a cluster. An empty address means that the
//! initiator accepts no connections, like `basalt status`. Future versions may add fields at the
//! end of the hello and before the challenge's proof, which older versions ignore.
//!
//! The handshake does not encrypt or authenticate the messages that follow. Without TLS, an
//! attacker on the network path can read and modify them.

use basalt_core::base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_core::runtime::PeerAddr;
use bytes::Bytes;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use uuid::Uuid;

use crate::frame::{self, FrameError, Kind};
use crate::secret::{Secret, SecretName, Secrets};

/// The protocol version of the framing and the handshake.
pub const VERSION: u16 = 2;
/// The oldest protocol version that this build can communicate with.
pub const VERSION_OLDEST: u16 = 2;

const MAGIC: &[u8; 4] = b"BSLT";
const PROOF_BYTES: usize = 32;
/// The labels that start each side's HMAC input, so that a proof cannot be reflected.
const CALLS: &[u8] = b"basalt peer calls";
const ANSWERS: &[u8] = b"basalt peer answers";

/// A random value that is used for only one handshake.
pub type Nonce = [u8; 32];

/// The identity that one side presents in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The cluster ID, or `None` if this side has not joined a cluster yet.
    pub cluster: Option<Uuid>,
    /// The advertised address, or `None` if this side accepts no connections.
    pub address: Option<PeerAddr>,
}

/// A peer that has proved knowledge of a cluster secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Met {
    pub address: Option<PeerAddr>,
    /// The name of the secret that authenticated the peer.
    pub secret: SecretName,
}

/// The reason for refusing a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("peer does not have the cluster secret")]
    Secret,
    #[error("peer belongs to another cluster")]
    Cluster,
    #[error("peer uses an incompatible protocol version")]
    Version,
}

impl Refusal {
    fn byte(self) -> u8 {
        match self {
            Refusal::Secret => 1,
            Refusal::Cluster => 2,
            Refusal::Version => 3,
        }
    }

    /// Returns the explanation, with a remedy if there is one, that the refused side shows its
    /// operator.
    fn advice(self) -> &'static str {
        match self {
            Refusal::Secret => {
                "the cluster secrets differ; --cluster-secret-file must name a copy of cluster.secret, which is in \
                 the data directory of each member"
            }
            Refusal::Cluster => {
                "the peer belongs to another cluster; --peer must name a member of this cluster"
            }
            Refusal::Version => "the peer runs an incompatible version of Basalt",
        }
    }
}

/// An error in the peer handshake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("not a Basalt peer: {0}")]
    Codec(#[from] CodecError),
    #[error("unexpected handshake frame")]
    Order,
    /// This side refused the peer.
    #[error(transparent)]
    Untrusted(#[from] Refusal),
    /// The peer refused this side.
    #[error("refused: {}", .0.advice())]
    Refused(Refusal),
}

/// The handshake state of the connecting side, between sending the hello and receiving the
/// response.
#[derive(Debug)]
pub struct Caller {
    me: Introduction,
    secrets: Secrets,
    hello: Bytes,
}

impl Caller {
    pub fn new(me: Introduction, secrets: Secrets, nonce: Nonce) -> Caller {
        let mut w = Writer::new();
        w.raw(MAGIC);
        w.u16(VERSION);
        w.u16(VERSION_OLDEST);
        write_introduction(&mut w, &me);
        w.raw(&nonce);
        w.list(&secrets.names().collect::<Vec<_>>(), |w, name| w.raw(&name.0));
        Caller { me, secrets, hello: w.into_bytes() }
    }

    /// Returns the hello frame, which opens the handshake.
    pub fn hello(&self) -> Result<Bytes, FrameError> {
        frame(Kind::Hello, &self.hello)
    }

    /// Verifies the responder's challenge, or reports its refusal. Returns the proof frame that
    /// completes the handshake, and the authenticated peer.
    pub fn answered(self, kind: Kind, payload: Bytes) -> Result<(Bytes, Met), HandshakeError> {
        match kind {
            Kind::Challenge => {}
            Kind::Refusal => return Err(HandshakeError::Refused(read_refusal(payload)?)),
            _ => return Err(HandshakeError::Order),
        }
        let Some(signed_bytes) = payload.len().checked_sub(PROOF_BYTES) else {
            return Err(HandshakeError::Order);
        };
        let (challenge, proof) = (payload.slice(..signed_bytes), payload.slice(signed_bytes..));
        let (callee, name) = read_challenge(challenge.clone())?;
        let secret = self.secrets.get(name).ok_or(Refusal::Secret)?;
        check(secret, ANSWERS, &self.hello, &challenge, &proof)?;
        check_cluster(&self.me, &callee)?;
        let proof = signature(secret, CALLS, &self.hello, &challenge).finalize().into_bytes();
        Ok((frame(Kind::Proof, &proof)?, Met { address: callee.address, secret: name }))
    }
}

/// The handshake state of the accepting side, between sending the challenge and receiving the
/// proof.
#[derive(Debug)]
pub struct Callee {
    secret: Secret,
    caller: Introduction,
    hello: Bytes,
    challenge: Bytes,
}

impl Callee {
    /// Processes a hello, and returns the new state and the challenge frame to send. Fails if the
    /// versions, secrets or clusters do not match.
    pub fn greeted(
        me: &Introduction,
        secrets: &Secrets,
        nonce: Nonce,
        hello: Bytes,
    ) -> Result<(Callee, Bytes), HandshakeError> {
        let (caller, names) = read_hello(hello.clone())?;
        let common = secrets.names().find(|name| names.contains(name));
        let secret = common.and_then(|name| secrets.get(name)).ok_or(Refusal::Secret)?;
        check_cluster(me, &caller)?;
        let mut w = Writer::new();
        write_introduction(&mut w, me);
        w.raw(&nonce);
        w.raw(&secret.name().0);
        let challenge = w.into_bytes();
        let proof = signature(secret, ANSWERS, &hello, &challenge).finalize().into_bytes();
        let out = frame(Kind::Challenge, &[&challenge[..], &proof[..]].concat())?;
        Ok((Callee { secret: secret.clone(), caller, hello, challenge }, out))
    }

    /// Verifies the initiator's proof and returns the authenticated peer.
    pub fn proved(self, kind: Kind, payload: &Bytes) -> Result<Met, HandshakeError> {
        if kind != Kind::Proof {
            return Err(HandshakeError::Order);
        }
        check(&self.secret, CALLS, &self.hello, &self.challenge, payload)?;
        Ok(Met { address: self.caller.address, secret: self.secret.name() })
    }
}

/// Returns the refusal frame for `error`, or `None` for errors that are not disclosed to
/// unauthenticated peers.
pub fn refusal(error: &HandshakeError) -> Option<Bytes> {
    let HandshakeError::Untrusted(reason) = error else { return None };
    frame(Kind::Refusal, &[reason.byte()]).ok()
}

fn frame(kind: Kind, payload: &[u8]) -> Result<Bytes, FrameError> {
    let mut out = Vec::new();
    frame::append(&mut out, kind, |out| out.extend_from_slice(payload))?;
    Ok(Bytes::from(out))
}

fn signature(secret: &Secret, label: &[u8], hello: &[u8], challenge: &[u8]) -> Hmac<Sha256> {
    let hello_bytes = (hello.len() as u64).to_le_bytes();
    let parts = [label, &hello_bytes, hello, challenge];
    parts.into_iter().fold(secret.mac(), |mac, part| mac.chain_update(part))
}

/// Verifies `proof` in constant time.
fn check(
    secret: &Secret,
    label: &[u8],
    hello: &[u8],
    challenge: &[u8],
    proof: &[u8],
) -> Result<(), Refusal> {
    signature(secret, label, hello, challenge).verify_slice(proof).map_err(|_| Refusal::Secret)
}

/// Fails if the two sides belong to different clusters. A side that has not joined a cluster yet
/// matches any cluster.
fn check_cluster(me: &Introduction, other: &Introduction) -> Result<(), Refusal> {
    match (me.cluster, other.cluster) {
        (Some(mine), Some(theirs)) if mine != theirs => Err(Refusal::Cluster),
        _ => Ok(()),
    }
}

fn write_introduction(w: &mut Writer, me: &Introduction) {
    w.str(me.address.as_ref().map_or("", |address| &address.0));
    w.raw(me.cluster.unwrap_or_default().as_bytes());
}

fn read_introduction(r: &mut Reader) -> CodecResult<Introduction> {
    let address = r.string()?;
    let cluster = Uuid::from_bytes(array(r)?);
    Ok(Introduction {
        cluster: (!cluster.is_nil()).then_some(cluster),
        address: (!address.is_empty()).then(|| PeerAddr::new(address)),
    })
}

fn read_hello(payload: Bytes) -> Result<(Introduction, Vec<SecretName>), HandshakeError> {
    let mut r = Reader::new(payload, "peer hello");
    let (version, oldest) = read_versions(&mut r)?;
    if oldest > VERSION || version < VERSION_OLDEST {
        return Err(Refusal::Version.into());
    }
    let caller = read_introduction(&mut r)?;
    let _nonce: Nonce = array(&mut r)?;
    Ok((caller, r.list(|r| Ok(SecretName(array(r)?)))?))
}

fn read_versions(r: &mut Reader) -> CodecResult<(u16, u16)> {
    if r.raw(MAGIC.len())? != MAGIC[..] {
        return r.invalid("invalid magic number");
    }
    Ok((r.u16()?, r.u16()?))
}

fn read_challenge(signed: Bytes) -> CodecResult<(Introduction, SecretName)> {
    let mut r = Reader::new(signed, "peer challenge");
    let callee = read_introduction(&mut r)?;
    let _nonce: Nonce = array(&mut r)?;
    Ok((callee, SecretName(array(&mut r)?)))
}

fn read_refusal(payload: Bytes) -> CodecResult<Refusal> {
    let mut r = Reader::new(payload, "peer refusal");
    let byte = r.u8()?;
    let all = [Refusal::Secret, Refusal::Cluster, Refusal::Version];
    all.into_iter().find(|reason| reason.byte() == byte).map_or_else(|| r.unknown_tag(byte), Ok)
}

fn array<const N: usize>(r: &mut Reader) -> CodecResult<[u8; N]> {
    let bytes = r.raw(N)?;
    let mut array = [0; N];
    array.copy_from_slice(&bytes);
    Ok(array)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Decoder;
    use proptest::prelude::*;

    const OLD: &str = "old-secret-old-secret-old-secret";
    const NEW: &str = "new-secret-new-secret-new-secret";

    fn secrets(lines: &[&str]) -> Secrets {
        Secrets::parse(&lines.join("\n")).unwrap()
    }

    fn of(cluster: u128, address: &str) -> Introduction {
        let address = (!address.is_empty()).then(|| PeerAddr::new(address));
        Introduction { cluster: (cluster > 0).then(|| Uuid::from_u128(cluster)), address }
    }

    fn payload(frame: &[u8]) -> (Kind, Bytes) {
        let mut decoder = Decoder::new();
        decoder.push(frame);
        decoder.next_frame().unwrap().unwrap()
    }

    /// Runs a handshake and returns the initiator's result and the responder's.
    fn shake(
        caller: (Introduction, &[&str]),
        callee: (Introduction, &[&str]),
    ) -> (Result<Met, HandshakeError>, Result<Met, HandshakeError>) {
        let calls = Caller::new(caller.0, secrets(caller.1), [1; 32]);
        let hello = payload(&calls.hello().unwrap()).1;
        match Callee::greeted(&callee.0, &secrets(callee.1), [2; 32], hello) {
            Err(error) => {
                let (kind, told) = payload(&refusal(&error).unwrap());
                (calls.answered(kind, told).map(|(_, met)| met), Err(error))
            }
            Ok((answers, challenge)) => {
                let (kind, challenge) = payload(&challenge);
                let (proof, met) = calls.answered(kind, challenge).unwrap();
                let (kind, proof) = payload(&proof);
                (Ok(met), answers.proved(kind, &proof))
            }
        }
    }

    #[test]
    fn two_that_share_a_secret_learn_each_others_address() {
        let met = |address: &str| {
            let address = (!address.is_empty()).then(|| PeerAddr::new(address));
            Ok(Met { address, secret: secrets(&[OLD]).names().next().unwrap() })
        };
        for address in ["a:1", ""] {
            for cluster in [0, 7] {
                let (caller, callee) =
                    shake((of(cluster, address), &[OLD]), (of(7, "b:2"), &[NEW, OLD]));
                assert_eq!((caller, callee), (met("b:2"), met(address)));
            }
        }
    }

    #[test]
    fn a_secret_is_replaced_one_file_after_the_other() {
        let files: [&[&str]; 5] = [&[OLD], &[OLD, NEW], &[NEW, OLD], &[OLD, NEW], &[NEW]];
        for pair in files.windows(2) {
            for (caller, callee) in [(pair[0], pair[1]), (pair[1], pair[0])] {
                let (one, other) = shake((of(7, "a:1"), caller), (of(7, "b:2"), callee));
                assert!(one.is_ok() && other.is_ok(), "{caller:?} {callee:?}");
            }
        }
    }

    #[test]
    fn strangers_are_refused_and_told_why() {
        let refused = |reason| (Err(HandshakeError::Refused(reason)), Err(reason.into()));
        let stranger = shake((of(0, "a:1"), &[NEW]), (of(7, "b:2"), &[OLD]));
        assert_eq!(stranger, refused(Refusal::Secret));
        let told = stranger.0.unwrap_err().to_string();
        assert!(told.contains("--cluster-secret-file"), "{told}");
        let other = shake((of(8, "a:1"), &[OLD]), (of(7, "b:2"), &[OLD]));
        assert_eq!(other, refused(Refusal::Cluster));
    }

    /// The attacker knows the names of the secrets, which are sent in the clear, and has recorded
    /// old proofs.
    #[test]
    fn a_proof_is_good_for_one_handshake_and_one_side() {
        let known = secrets(&[OLD]);
        let caller = |nonce| Caller::new(of(7, "a:1"), known.clone(), [nonce; 32]);
        let callee = |caller: &Caller, nonce| {
            Callee::greeted(&of(7, "b:2"), &known, [nonce; 32], caller.hello.clone()).unwrap()
        };
        let first = caller(1);
        let (answers, challenge) = callee(&first, 2);
        let (kind, challenge) = payload(&challenge);
        // Reflection: the responder's own proof is sent back to it.
        let mirrored = challenge.slice(challenge.len() - PROOF_BYTES..);
        assert_eq!(answers.proved(Kind::Proof, &mirrored), Err(Refusal::Secret.into()));
        let proof = payload(&first.answered(kind, challenge.clone()).unwrap().0).1;
        // Replay against an initiator with a different nonce, and against a responder with one.
        assert_eq!(caller(3).answered(kind, challenge).unwrap_err(), Refusal::Secret.into());
        let (answers, _) = callee(&caller(1), 4);
        assert_eq!(answers.proved(Kind::Proof, &proof), Err(Refusal::Secret.into()));
        let (answers, _) = callee(&caller(1), 2);
        assert!(
            answers.proved(Kind::Proof, &proof).is_ok(),
            "the proof is valid for the same nonces"
        );
    }

    #[test]
    fn a_version_that_we_cannot_speak_is_named() {
        let mut hello = Caller::new(of(0, ""), secrets(&[OLD]), [0; 32]).hello.to_vec();
        hello[4..6].copy_from_slice(&(VERSION + 2).to_le_bytes());
        hello[6..8].copy_from_slice(&(VERSION + 1).to_le_bytes());
        let met = Callee::greeted(&of(0, "b:2"), &secrets(&[OLD]), [0; 32], hello.into());
        assert_eq!(met.unwrap_err(), Refusal::Version.into());
    }

    proptest! {
        #[test]
        fn no_changed_byte_is_accepted(
            at in any::<prop::sample::Index>(),
            flip in 1u8..=255,
            which in 0..3,
        ) {
            let damage = |payload: Bytes, now: bool| {
                let mut payload = payload.to_vec();
                if now {
                    let at = at.index(payload.len());
                    payload[at] ^= flip;
                }
                Bytes::from(payload)
            };
            let known = secrets(&[OLD]);
            let caller = Caller::new(of(7, "a:1"), known.clone(), [1; 32]);
            let hello = damage(caller.hello.clone(), which == 0);
            let Ok((callee, challenge)) = Callee::greeted(&of(7, "b:2"), &known, [2; 32], hello)
            else {
                return Ok(());
            };
            let (kind, challenge) = payload(&challenge);
            let Ok((proof, _)) = caller.answered(kind, damage(challenge, which == 1)) else {
                return Ok(());
            };
            let (kind, proof) = payload(&proof);
            prop_assert!(callee.proved(kind, &damage(proof, which == 2)).is_err());
        }

        #[test]
        fn no_bytes_make_a_side_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let (me, known) = (of(7, "a:1"), secrets(&[OLD]));
            let bytes = Bytes::from(bytes);
            let _ = Callee::greeted(&me, &known, [2; 32], bytes.clone());
            for kind in [Kind::Hello, Kind::Challenge, Kind::Refusal] {
                let caller = Caller::new(me.clone(), known.clone(), [1; 32]);
                prop_assert!(caller.answered(kind, bytes.clone()).is_err());
            }
        }
    }
}
