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

use crate::frame::{self, FrameError, FrameKind};
use crate::secret::{Secret, SecretName, Secrets};

/// The protocol version of the framing and the handshake.
pub const VERSION: u16 = 4;
/// The oldest protocol version that this build can communicate with.
pub const VERSION_OLDEST: u16 = 4;

const MAGIC: &[u8; 4] = b"BSLT";
const PROOF_BYTES: usize = 32;
/// The labels that start each side's HMAC input, so that a proof cannot be reflected.
const INITIATOR_LABEL: &[u8] = b"basalt peer calls";
const RESPONDER_LABEL: &[u8] = b"basalt peer answers";

/// A random value that is used for only one handshake.
pub type Nonce = [u8; 32];

/// The identity that one side presents in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The cluster ID, or `None` if this side has not joined a cluster yet.
    pub cluster: Option<Uuid>,
    /// The advertised address, or `None` if this side accepts no connections.
    pub address: Option<PeerAddr>,
}

/// A peer that has proved knowledge of a cluster secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedPeer {
    pub address: Option<PeerAddr>,
    /// The name of the secret that authenticated the peer.
    pub secret: SecretName,
}

/// The reason for refusing a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    #[error("peer does not have the cluster secret")]
    Secret,
    #[error("peer belongs to another cluster")]
    Cluster,
    #[error("peer uses an incompatible protocol version (see docs/operating/upgrades.md)")]
    Version,
}

impl PeerRefusal {
    fn byte(self) -> u8 {
        match self {
            PeerRefusal::Secret => 1,
            PeerRefusal::Cluster => 2,
            PeerRefusal::Version => 3,
        }
    }

    /// Returns the explanation, with a remedy if there is one, that the refused side shows its
    /// operator.
    fn advice(self) -> &'static str {
        match self {
            PeerRefusal::Secret => {
                "the cluster secrets differ; --cluster-secret-file must name a copy of cluster.secret, which is in \
                 the data directory of each member"
            }
            PeerRefusal::Cluster => {
                "the peer belongs to another cluster; --peer must name a member of this cluster"
            }
            PeerRefusal::Version => {
                "the peer runs an incompatible version of Basalt; only consecutive releases can \
                 share a cluster (see docs/operating/upgrades.md)"
            }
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
    UnexpectedFrame,
    /// This side refused the peer.
    #[error(transparent)]
    Untrusted(#[from] PeerRefusal),
    /// The peer refused this side.
    #[error("refused: {}", .0.advice())]
    Refused(PeerRefusal),
}

/// The handshake state of the connecting side, between sending the hello and receiving the
/// response.
#[derive(Debug)]
pub struct Initiator {
    identity: PeerIdentity,
    secrets: Secrets,
    hello: Bytes,
}

impl Initiator {
    pub fn new(local: PeerIdentity, secrets: Secrets, nonce: Nonce) -> Initiator {
        let mut w = Writer::new();
        w.raw(MAGIC);
        w.u16(VERSION);
        w.u16(VERSION_OLDEST);
        write_identity(&mut w, &local);
        w.raw(&nonce);
        w.list(&secrets.names().collect::<Vec<_>>(), |w, name| w.raw(&name.0));
        Initiator { identity: local, secrets, hello: w.into_bytes() }
    }

    /// Returns the hello frame, which opens the handshake.
    pub fn hello(&self) -> Result<Bytes, FrameError> {
        frame(FrameKind::Hello, &self.hello)
    }

    /// Processes the accepting side's answer to the hello, a frame of type `kind` with `payload`.
    /// For a valid challenge, returns the proof frame that completes the handshake, and the
    /// authenticated peer. Fails on a refusal or any other frame.
    pub fn on_response(
        self,
        kind: FrameKind,
        payload: Bytes,
    ) -> Result<(Bytes, AuthenticatedPeer), HandshakeError> {
        match kind {
            FrameKind::Challenge => {}
            FrameKind::Refusal => return Err(HandshakeError::Refused(read_refusal(payload)?)),
            _ => return Err(HandshakeError::UnexpectedFrame),
        }
        let Some(signed_bytes) = payload.len().checked_sub(PROOF_BYTES) else {
            return Err(HandshakeError::UnexpectedFrame);
        };
        let (challenge, proof) = (payload.slice(..signed_bytes), payload.slice(signed_bytes..));
        let (responder, name) = read_challenge(challenge.clone())?;
        let secret = self.secrets.get(name).ok_or(PeerRefusal::Secret)?;
        verify_proof(secret, RESPONDER_LABEL, &self.hello, &challenge, &proof)?;
        check_cluster(&self.identity, &responder)?;
        let proof =
            signature(secret, INITIATOR_LABEL, &self.hello, &challenge).finalize().into_bytes();
        Ok((
            frame(FrameKind::Proof, &proof)?,
            AuthenticatedPeer { address: responder.address, secret: name },
        ))
    }
}

/// The handshake state of the accepting side, between sending the challenge and receiving the
/// proof.
#[derive(Debug)]
pub struct Responder {
    secret: Secret,
    initiator: PeerIdentity,
    hello: Bytes,
    challenge: Bytes,
}

impl Responder {
    /// Answers the connecting peer's `hello` with this side's identity `local`, a fresh `nonce` and
    /// proof of a secret that both sides have. Returns the state that awaits the peer's proof, and
    /// the challenge frame to send. Fails if the versions, secrets or clusters do not match.
    pub fn on_hello(
        local: &PeerIdentity,
        secrets: &Secrets,
        nonce: Nonce,
        hello: Bytes,
    ) -> Result<(Responder, Bytes), HandshakeError> {
        let (initiator, names) = read_hello(hello.clone())?;
        let common = secrets.names().find(|name| names.contains(name));
        let secret = common.and_then(|name| secrets.get(name)).ok_or(PeerRefusal::Secret)?;
        check_cluster(local, &initiator)?;
        let mut w = Writer::new();
        write_identity(&mut w, local);
        w.raw(&nonce);
        w.raw(&secret.name().0);
        let challenge = w.into_bytes();
        let proof = signature(secret, RESPONDER_LABEL, &hello, &challenge).finalize().into_bytes();
        let out = frame(FrameKind::Challenge, &[&challenge[..], &proof[..]].concat())?;
        Ok((Responder { secret: secret.clone(), initiator, hello, challenge }, out))
    }

    /// Verifies the connecting side's final handshake frame and returns the authenticated peer.
    /// Fails unless `kind` is `Proof` and `payload` proves knowledge of the cluster secret.
    pub fn on_proof(
        self,
        kind: FrameKind,
        payload: &Bytes,
    ) -> Result<AuthenticatedPeer, HandshakeError> {
        if kind != FrameKind::Proof {
            return Err(HandshakeError::UnexpectedFrame);
        }
        verify_proof(&self.secret, INITIATOR_LABEL, &self.hello, &self.challenge, payload)?;
        Ok(AuthenticatedPeer { address: self.initiator.address, secret: self.secret.name() })
    }
}

/// Returns the refusal frame for `error`, or `None` for errors that are not disclosed to
/// unauthenticated peers.
pub fn refusal(error: &HandshakeError) -> Option<Bytes> {
    let HandshakeError::Untrusted(reason) = error else { return None };
    frame(FrameKind::Refusal, &[reason.byte()]).ok()
}

fn frame(kind: FrameKind, payload: &[u8]) -> Result<Bytes, FrameError> {
    let mut out = Vec::new();
    frame::append(&mut out, kind, |out| out.extend_from_slice(payload))?;
    Ok(Bytes::from(out))
}

fn signature(secret: &Secret, label: &[u8], hello: &[u8], challenge: &[u8]) -> Hmac<Sha256> {
    let hello_bytes = (hello.len() as u64).to_le_bytes();
    let parts = [label, &hello_bytes, hello, challenge];
    parts.into_iter().fold(secret.mac(), |mac, part| mac.chain_update(part))
}

/// Verifies in constant time that `proof` is the HMAC under `secret` of the sender's role `label`
/// and the handshake's `hello` and `challenge` messages.
fn verify_proof(
    secret: &Secret,
    label: &[u8],
    hello: &[u8],
    challenge: &[u8],
    proof: &[u8],
) -> Result<(), PeerRefusal> {
    signature(secret, label, hello, challenge).verify_slice(proof).map_err(|_| PeerRefusal::Secret)
}

/// Fails if the two sides belong to different clusters. A side that has not joined a cluster yet
/// matches any cluster.
fn check_cluster(local: &PeerIdentity, other: &PeerIdentity) -> Result<(), PeerRefusal> {
    match (local.cluster, other.cluster) {
        (Some(mine), Some(theirs)) if mine != theirs => Err(PeerRefusal::Cluster),
        _ => Ok(()),
    }
}

fn write_identity(w: &mut Writer, local: &PeerIdentity) {
    w.str(local.address.as_ref().map_or("", |address| &address.0));
    w.raw(local.cluster.unwrap_or_default().as_bytes());
}

fn read_identity(r: &mut Reader) -> CodecResult<PeerIdentity> {
    let address = r.string()?;
    let cluster = Uuid::from_bytes(array(r)?);
    Ok(PeerIdentity {
        cluster: (!cluster.is_nil()).then_some(cluster),
        address: (!address.is_empty()).then(|| PeerAddr::new(address)),
    })
}

/// Returns the initiator's identity and the names of its secrets.
fn read_hello(payload: Bytes) -> Result<(PeerIdentity, Vec<SecretName>), HandshakeError> {
    let mut r = Reader::new(payload, "peer hello");
    let (version, oldest) = read_versions(&mut r)?;
    if oldest > VERSION || version < VERSION_OLDEST {
        return Err(PeerRefusal::Version.into());
    }
    let initiator = read_identity(&mut r)?;
    let _nonce: Nonce = array(&mut r)?;
    Ok((initiator, r.list(|r| Ok(SecretName(array(r)?)))?))
}

fn read_versions(r: &mut Reader) -> CodecResult<(u16, u16)> {
    if r.raw(MAGIC.len())? != MAGIC[..] {
        return r.invalid("invalid magic number");
    }
    Ok((r.u16()?, r.u16()?))
}

fn read_challenge(signed: Bytes) -> CodecResult<(PeerIdentity, SecretName)> {
    let mut r = Reader::new(signed, "peer challenge");
    let responder = read_identity(&mut r)?;
    let _nonce: Nonce = array(&mut r)?;
    Ok((responder, SecretName(array(&mut r)?)))
}

fn read_refusal(payload: Bytes) -> CodecResult<PeerRefusal> {
    let mut r = Reader::new(payload, "peer refusal");
    let byte = r.u8()?;
    let all = [PeerRefusal::Secret, PeerRefusal::Cluster, PeerRefusal::Version];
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
    use crate::frame::FrameDecoder;
    use proptest::prelude::*;

    const OLD: &str = "old-secret-old-secret-old-secret";
    const NEW: &str = "new-secret-new-secret-new-secret";

    fn secrets(lines: &[&str]) -> Secrets {
        Secrets::parse(&lines.join("\n")).unwrap()
    }

    fn identity(cluster: u128, address: &str) -> PeerIdentity {
        let address = (!address.is_empty()).then(|| PeerAddr::new(address));
        PeerIdentity { cluster: (cluster > 0).then(|| Uuid::from_u128(cluster)), address }
    }

    fn payload(frame: &[u8]) -> (FrameKind, Bytes) {
        let mut decoder = FrameDecoder::new();
        decoder.push(frame);
        decoder.next_frame().unwrap().unwrap()
    }

    /// Runs a handshake in memory between two sides, each given as its identity and its secrets.
    /// Returns the initiator's result and the responder's.
    fn run_handshake(
        initiator: (PeerIdentity, &[&str]),
        responder: (PeerIdentity, &[&str]),
    ) -> (Result<AuthenticatedPeer, HandshakeError>, Result<AuthenticatedPeer, HandshakeError>)
    {
        let connecting = Initiator::new(initiator.0, secrets(initiator.1), [1; 32]);
        let hello = payload(&connecting.hello().unwrap()).1;
        match Responder::on_hello(&responder.0, &secrets(responder.1), [2; 32], hello) {
            Err(error) => {
                let (kind, message) = payload(&refusal(&error).unwrap());
                (connecting.on_response(kind, message).map(|(_, peer)| peer), Err(error))
            }
            Ok((accepting, challenge)) => {
                let (kind, challenge) = payload(&challenge);
                let (proof, peer) = connecting.on_response(kind, challenge).unwrap();
                let (kind, proof) = payload(&proof);
                (Ok(peer), accepting.on_proof(kind, &proof))
            }
        }
    }

    #[test]
    fn peers_sharing_a_secret_exchange_addresses() {
        let peer = |address: &str| {
            let address = (!address.is_empty()).then(|| PeerAddr::new(address));
            Ok(AuthenticatedPeer { address, secret: secrets(&[OLD]).names().next().unwrap() })
        };
        for address in ["a:1", ""] {
            for cluster in [0, 7] {
                let (initiator, responder) = run_handshake(
                    (identity(cluster, address), &[OLD]),
                    (identity(7, "b:2"), &[NEW, OLD]),
                );
                assert_eq!((initiator, responder), (peer("b:2"), peer(address)));
            }
        }
    }

    #[test]
    fn secrets_can_be_rotated_one_instance_at_a_time() {
        let files: [&[&str]; 5] = [&[OLD], &[OLD, NEW], &[NEW, OLD], &[OLD, NEW], &[NEW]];
        for pair in files.windows(2) {
            for (initiator, responder) in [(pair[0], pair[1]), (pair[1], pair[0])] {
                let (one, other) =
                    run_handshake((identity(7, "a:1"), initiator), (identity(7, "b:2"), responder));
                assert!(one.is_ok() && other.is_ok(), "{initiator:?} {responder:?}");
            }
        }
    }

    #[test]
    fn untrusted_peers_are_refused_with_a_reason() {
        let refused = |reason| (Err(HandshakeError::Refused(reason)), Err(reason.into()));
        let untrusted = run_handshake((identity(0, "a:1"), &[NEW]), (identity(7, "b:2"), &[OLD]));
        assert_eq!(untrusted, refused(PeerRefusal::Secret));
        let message = untrusted.0.unwrap_err().to_string();
        assert!(message.contains("--cluster-secret-file"), "{message}");
        let other = run_handshake((identity(8, "a:1"), &[OLD]), (identity(7, "b:2"), &[OLD]));
        assert_eq!(other, refused(PeerRefusal::Cluster));
    }

    /// Checks that an attacker cannot authenticate by replaying a recorded proof or by reflecting a
    /// proof to its sender, even though the names of the secrets are sent in the clear.
    #[test]
    fn proofs_cannot_be_replayed_or_reflected() {
        let known = secrets(&[OLD]);
        let initiator = |nonce| Initiator::new(identity(7, "a:1"), known.clone(), [nonce; 32]);
        let responder = |initiator: &Initiator, nonce| {
            Responder::on_hello(&identity(7, "b:2"), &known, [nonce; 32], initiator.hello.clone())
                .unwrap()
        };
        let first = initiator(1);
        let (accepting, challenge) = responder(&first, 2);
        let (kind, challenge) = payload(&challenge);
        // Reflection: the responder's own proof is sent back to it.
        let mirrored = challenge.slice(challenge.len() - PROOF_BYTES..);
        assert_eq!(
            accepting.on_proof(FrameKind::Proof, &mirrored),
            Err(PeerRefusal::Secret.into())
        );
        let proof = payload(&first.on_response(kind, challenge.clone()).unwrap().0).1;
        // Replay against an initiator with a different nonce, and against a responder with one.
        assert_eq!(
            initiator(3).on_response(kind, challenge).unwrap_err(),
            PeerRefusal::Secret.into()
        );
        let (accepting, _) = responder(&initiator(1), 4);
        assert_eq!(accepting.on_proof(FrameKind::Proof, &proof), Err(PeerRefusal::Secret.into()));
        let (accepting, _) = responder(&initiator(1), 2);
        assert!(
            accepting.on_proof(FrameKind::Proof, &proof).is_ok(),
            "the proof is valid for the same nonces"
        );
    }

    #[test]
    fn an_incompatible_version_is_reported() {
        let mut hello = Initiator::new(identity(0, ""), secrets(&[OLD]), [0; 32]).hello.to_vec();
        hello[4..6].copy_from_slice(&(VERSION + 2).to_le_bytes());
        hello[6..8].copy_from_slice(&(VERSION + 1).to_le_bytes());
        let peer =
            Responder::on_hello(&identity(0, "b:2"), &secrets(&[OLD]), [0; 32], hello.into());
        assert_eq!(peer.unwrap_err(), PeerRefusal::Version.into());
    }

    proptest! {
        #[test]
        fn any_corrupted_byte_is_rejected(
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
            let initiator = Initiator::new(identity(7, "a:1"), known.clone(), [1; 32]);
            let hello = damage(initiator.hello.clone(), which == 0);
            let Ok((responder, challenge)) = Responder::on_hello(&identity(7, "b:2"), &known, [2; 32], hello)
            else {
                return Ok(());
            };
            let (kind, challenge) = payload(&challenge);
            let Ok((proof, _)) = initiator.on_response(kind, damage(challenge, which == 1)) else {
                return Ok(());
            };
            let (kind, proof) = payload(&proof);
            prop_assert!(responder.on_proof(kind, &damage(proof, which == 2)).is_err());
        }

        #[test]
        fn arbitrary_input_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let (local, known) = (identity(7, "a:1"), secrets(&[OLD]));
            let bytes = Bytes::from(bytes);
            let _ = Responder::on_hello(&local, &known, [2; 32], bytes.clone());
            for kind in [FrameKind::Hello, FrameKind::Challenge, FrameKind::Refusal] {
                let initiator = Initiator::new(local.clone(), known.clone(), [1; 32]);
                prop_assert!(initiator.on_response(kind, bytes.clone()).is_err());
            }
        }
    }
}
