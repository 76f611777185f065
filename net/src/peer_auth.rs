//! Peer authentication: runs the [`handshake`](crate::handshake) on inbound and outbound peer
//! connections, and tracks the revocation of cluster secrets.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::time::Duration;

use basalt_core::runtime::{Mono, PeerAddr};
use bytes::Bytes;
use tokio::sync::watch;
use uuid::Uuid;

use crate::frame::{FrameDecoder, FrameError, FrameKind};
use crate::handshake::{
    self, AuthenticatedPeer, HandshakeError, Initiator, PeerIdentity, Responder,
};
use crate::inbox::Inbox;
use crate::platform::{Platform, with_timeout, write_all};
use crate::secret::{SecretName, Secrets};

/// The time within which the peer must complete the handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum interval between logged authentication failures of one host.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of hosts tracked for log rate limiting. Failures of further hosts are not
/// logged.
const HOSTS_MAX: usize = 1024;

/// This instance's identity in handshakes, and the cluster secrets that it currently accepts.
pub struct PeerAuthenticator {
    advertised: PeerAddr,
    cluster: Cell<Option<Uuid>>,
    secrets: watch::Receiver<Secrets>,
    log_limiter: RefCell<LogRateLimiter>,
}

/// An error establishing an authenticated peer connection.
#[derive(Debug, thiserror::Error)]
pub enum PeerAuthError {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("connection closed during the handshake")]
    Closed,
    #[error("handshake timed out after {} s", HANDSHAKE_TIMEOUT.as_secs())]
    Timeout,
}

impl PeerAuthError {
    /// Returns whether one side rejected the other, as opposed to the peer being unreachable or
    /// silent.
    pub fn is_rejection(&self) -> bool {
        match self {
            PeerAuthError::Handshake(_) => true,
            // rustls reports a rejected certificate as `InvalidData`.
            PeerAuthError::Io(error) => error.kind() == io::ErrorKind::InvalidData,
            PeerAuthError::Closed | PeerAuthError::Timeout => false,
        }
    }
}

impl From<FrameError> for PeerAuthError {
    fn from(error: FrameError) -> PeerAuthError {
        PeerAuthError::Handshake(error.into())
    }
}

impl PeerAuthenticator {
    pub fn new(advertised: PeerAddr, secrets: watch::Receiver<Secrets>) -> PeerAuthenticator {
        let limiter = RefCell::new(LogRateLimiter::default());
        PeerAuthenticator { advertised, cluster: Cell::new(None), secrets, log_limiter: limiter }
    }

    pub fn advertised(&self) -> &PeerAddr {
        &self.advertised
    }

    /// Sets the cluster ID that this instance presents in handshakes to the result of `lookup`,
    /// which is `None` until the instance has joined a cluster. Does nothing once the ID is known.
    pub fn learn_cluster(&self, lookup: impl FnOnce() -> Option<Uuid>) {
        if self.cluster.get().is_none() {
            self.cluster.set(lookup());
        }
    }

    fn introduction(&self) -> PeerIdentity {
        PeerIdentity { cluster: self.cluster.get(), address: Some(self.advertised.clone()) }
    }

    /// Performs mutual authentication on the outbound connection `reader` and `writer`, and returns
    /// the authenticated peer. `inbox` supplies the read buffer.
    pub async fn initiate<P: Platform, M>(
        &self,
        platform: &P,
        inbox: &Inbox<P, M>,
        reader: &mut P::Reader,
        writer: &mut P::Writer,
    ) -> Result<AuthenticatedPeer, PeerAuthError> {
        let secrets = self.secrets.borrow().clone();
        let initiator = Initiator::new(self.introduction(), secrets, platform.seed());
        let exchange = async {
            write_all(writer, initiator.hello()?).await?;
            let (kind, payload) = next_frame(inbox, reader, &mut FrameDecoder::new()).await?;
            let (proof, peer) = initiator.on_response(kind, payload)?;
            write_all(writer, proof).await?;
            Ok(peer)
        };
        let timed_out = || Err(PeerAuthError::Timeout);
        with_timeout(platform, HANDSHAKE_TIMEOUT, exchange).await.unwrap_or_else(timed_out)
    }

    /// Performs mutual authentication on the inbound connection `reader` and `writer`, and returns
    /// the authenticated peer. `inbox` supplies the read buffer. Any
    /// bytes received after the handshake remain in `decoder`.
    pub async fn respond<P: Platform, M>(
        &self,
        platform: &P,
        inbox: &Inbox<P, M>,
        reader: &mut P::Reader,
        writer: &mut P::Writer,
        decoder: &mut FrameDecoder,
    ) -> Result<AuthenticatedPeer, PeerAuthError> {
        let exchange = async {
            let (kind, hello) = next_frame(inbox, reader, decoder).await?;
            if kind != FrameKind::Hello {
                return Err(HandshakeError::UnexpectedFrame.into());
            }
            let secrets = self.secrets.borrow().clone();
            let result =
                Responder::on_hello(&self.introduction(), &secrets, platform.seed(), hello);
            let (responder, challenge) = match result {
                Ok(result) => result,
                Err(error) => {
                    if let Some(refusal) = handshake::refusal(&error) {
                        write_all(writer, refusal).await?;
                    }
                    return Err(error.into());
                }
            };
            write_all(writer, challenge).await?;
            let (kind, proof) = next_frame(inbox, reader, decoder).await?;
            Ok(responder.on_proof(kind, &proof)?)
        };
        let timed_out = || Err(PeerAuthError::Timeout);
        with_timeout(platform, HANDSHAKE_TIMEOUT, exchange).await.unwrap_or_else(timed_out)
    }

    /// Returns whether a failure of `remote` (`host:port`) should be logged now, applying the
    /// per-host rate limit.
    pub fn should_log(&self, remote: &str, now: Mono) -> bool {
        let host = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
        self.log_limiter.borrow_mut().is_due(host, now)
    }

    /// Returns a handle that tracks whether `secret`, which authenticated a connection, remains
    /// valid.
    pub fn watch_secret(&self, secret: SecretName) -> SecretWatch {
        SecretWatch { secret, secrets: self.secrets.clone(), is_listed: true }
    }
}

/// A watch on the secret that authenticated a connection, for closing the connection if the secret
/// is removed.
pub struct SecretWatch {
    secret: SecretName,
    secrets: watch::Receiver<Secrets>,
    /// Whether the secret was in the list when it was last checked.
    is_listed: bool,
}

impl SecretWatch {
    /// Returns whether the secret is still accepted.
    pub fn is_valid(&mut self) -> bool {
        if self.secrets.has_changed().unwrap_or(false) {
            self.refresh();
        }
        self.is_listed
    }

    fn refresh(&mut self) {
        self.is_listed = self.secrets.borrow_and_update().get(self.secret).is_some();
    }

    /// Completes when the secret is removed.
    pub async fn revoked(mut self) {
        self.refresh();
        while self.is_listed {
            if self.secrets.changed().await.is_err() {
                // The sender is gone, so the secrets can never change again.
                std::future::pending::<()>().await;
            }
            self.refresh();
        }
    }
}

async fn next_frame<P: Platform, M>(
    inbox: &Inbox<P, M>,
    reader: &mut P::Reader,
    decoder: &mut FrameDecoder,
) -> Result<(FrameKind, Bytes), PeerAuthError> {
    loop {
        if let Some(frame) = decoder.next_frame()? {
            return Ok(frame);
        }
        let read = poll_fn(|context| inbox.poll_read(reader, context, |bytes| decoder.push(bytes)));
        if read.await?.is_none() {
            return Err(PeerAuthError::Closed);
        }
    }
}

/// The time of the last logged failure per host. The rate limit is needed because unauthenticated
/// hosts control how often they connect.
#[derive(Default)]
struct LogRateLimiter(BTreeMap<String, Mono>);

impl LogRateLimiter {
    fn is_due(&mut self, host: &str, now: Mono) -> bool {
        let is_recent = |logged: &Mono| now.since(*logged) < LOG_INTERVAL;
        if self.0.get(host).is_some_and(is_recent) {
            return false;
        }
        if self.0.len() >= HOSTS_MAX {
            self.0.retain(|_, logged| is_recent(logged));
        }
        let has_capacity = self.0.len() < HOSTS_MAX;
        if has_capacity {
            self.0.insert(host.to_owned(), now);
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logging_is_rate_limited_per_host_and_in_total() {
        let at = |seconds| Mono::default() + Duration::from_secs(seconds);
        let mut limiter = LogRateLimiter::default();
        let due: Vec<_> = [0, 1, 9, 10, 11].map(|second| limiter.is_due("a", at(second))).into();
        assert_eq!(due, [true, false, false, true, false]);
        let logged = (0..2 * HOSTS_MAX).filter(|k| limiter.is_due(&k.to_string(), at(11)));
        assert_eq!(logged.count(), HOSTS_MAX - 1);
        assert!(limiter.is_due("b", at(30)), "expired entries must be evicted");
    }

    #[test]
    fn removing_a_secret_revokes_its_connections() {
        let [old, new] = ["old", "new"].map(|word| word.repeat(11));
        let both = Secrets::parse(&format!("{old}\n{new}")).unwrap();
        let (change, secrets) = watch::channel(both.clone());
        let authenticator = PeerAuthenticator::new(PeerAddr::new("a:1"), secrets);
        let [mut by_old, mut by_new] = [0, 1].map(|k| {
            let name = both.names().nth(k).unwrap();
            (authenticator.watch_secret(name), Box::pin(authenticator.watch_secret(name).revoked()))
        });
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(by_old.0.is_valid() && by_old.1.as_mut().poll(&mut context).is_pending());
        change.send(Secrets::parse(&new).unwrap()).unwrap();
        assert!(!by_old.0.is_valid() && by_old.1.as_mut().poll(&mut context).is_ready());
        assert!(by_new.0.is_valid() && by_new.1.as_mut().poll(&mut context).is_pending());
        drop(change);
        assert!(by_new.0.is_valid() && by_new.1.as_mut().poll(&mut context).is_pending());
    }
}
