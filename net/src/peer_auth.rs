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

use crate::frame::{Decoder, FrameError, Kind};
use crate::handshake::{self, Callee, Caller, HandshakeError, Introduction, Met};
use crate::inbox::Inbox;
use crate::platform::{Platform, within, write_all};
use crate::secret::{SecretName, Secrets};

/// The time within which the peer must complete the handshake.
pub const GREETING_WITHIN: Duration = Duration::from_secs(5);
/// The minimum interval between logged authentication failures of one host.
const COMPLAINT_PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of hosts tracked for log rate limiting. Failures of further hosts are not
/// logged.
const HOSTS_MAX: usize = 1024;

/// This instance's identity in handshakes, and the cluster secrets that it currently accepts.
pub struct Membership {
    advertised: PeerAddr,
    cluster: Cell<Option<Uuid>>,
    secrets: watch::Receiver<Secrets>,
    complaints: RefCell<Complaints>,
}

/// An error establishing an authenticated peer connection.
#[derive(Debug, thiserror::Error)]
pub enum GreetingError {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("connection closed during the handshake")]
    Closed,
    #[error("handshake timed out after {} s", GREETING_WITHIN.as_secs())]
    Silence,
}

impl GreetingError {
    /// Returns whether one side rejected the other, as opposed to the peer being unreachable or
    /// silent.
    pub fn is_distrust(&self) -> bool {
        match self {
            GreetingError::Handshake(_) => true,
            // rustls reports a rejected certificate as `InvalidData`.
            GreetingError::Io(error) => error.kind() == io::ErrorKind::InvalidData,
            GreetingError::Closed | GreetingError::Silence => false,
        }
    }
}

impl From<FrameError> for GreetingError {
    fn from(error: FrameError) -> GreetingError {
        GreetingError::Handshake(error.into())
    }
}

impl Membership {
    pub fn new(advertised: PeerAddr, secrets: watch::Receiver<Secrets>) -> Membership {
        let complaints = RefCell::new(Complaints::default());
        Membership { advertised, cluster: Cell::new(None), secrets, complaints }
    }

    pub fn advertised(&self) -> &PeerAddr {
        &self.advertised
    }

    /// Sets the cluster ID from `lookup`, unless it is already known.
    pub fn learn_cluster(&self, tell: impl FnOnce() -> Option<Uuid>) {
        if self.cluster.get().is_none() {
            self.cluster.set(tell());
        }
    }

    fn introduction(&self) -> Introduction {
        Introduction { cluster: self.cluster.get(), address: Some(self.advertised.clone()) }
    }

    /// Runs the initiator's side of the handshake on an outbound connection.
    pub async fn call<P: Platform, M>(
        &self,
        platform: &P,
        inbox: &Inbox<P, M>,
        reader: &mut P::Reader,
        writer: &mut P::Writer,
    ) -> Result<Met, GreetingError> {
        let secrets = self.secrets.borrow().clone();
        let caller = Caller::new(self.introduction(), secrets, platform.seed());
        let greeting = async {
            write_all(writer, caller.hello()?).await?;
            let (kind, payload) = next_frame(inbox, reader, &mut Decoder::new()).await?;
            let (proof, met) = caller.answered(kind, payload)?;
            write_all(writer, proof).await?;
            Ok(met)
        };
        let silence = || Err(GreetingError::Silence);
        within(platform, GREETING_WITHIN, greeting).await.unwrap_or_else(silence)
    }

    /// Runs the responder's side of the handshake on an inbound connection. Any bytes received
    /// after the handshake remain in `decoder`.
    pub async fn answer<P: Platform, M>(
        &self,
        platform: &P,
        inbox: &Inbox<P, M>,
        reader: &mut P::Reader,
        writer: &mut P::Writer,
        decoder: &mut Decoder,
    ) -> Result<Met, GreetingError> {
        let greeting = async {
            let (kind, hello) = next_frame(inbox, reader, decoder).await?;
            if kind != Kind::Hello {
                return Err(HandshakeError::Order.into());
            }
            let secrets = self.secrets.borrow().clone();
            let greeted = Callee::greeted(&self.introduction(), &secrets, platform.seed(), hello);
            let (callee, challenge) = match greeted {
                Ok(greeted) => greeted,
                Err(error) => {
                    if let Some(refusal) = handshake::refusal(&error) {
                        write_all(writer, refusal).await?;
                    }
                    return Err(error.into());
                }
            };
            write_all(writer, challenge).await?;
            let (kind, proof) = next_frame(inbox, reader, decoder).await?;
            Ok(callee.proved(kind, &proof)?)
        };
        let silence = || Err(GreetingError::Silence);
        within(platform, GREETING_WITHIN, greeting).await.unwrap_or_else(silence)
    }

    /// Returns whether a failure of `remote` (`host:port`) should be logged now, applying the
    /// per-host rate limit.
    pub fn is_worth_a_line(&self, remote: &str, now: Mono) -> bool {
        let host = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
        self.complaints.borrow_mut().is_due(host, now)
    }

    /// Returns a handle that tracks whether `secret`, which authenticated a connection, remains
    /// valid.
    pub fn accepted(&self, secret: SecretName) -> Accepted {
        Accepted { secret, secrets: self.secrets.clone(), is_listed: true }
    }
}

/// A watch on the secret that authenticated a connection, for closing the connection if the secret
/// is removed.
pub struct Accepted {
    secret: SecretName,
    secrets: watch::Receiver<Secrets>,
    /// Whether the secret was in the list when it was last checked.
    is_listed: bool,
}

impl Accepted {
    /// Returns whether the secret is still accepted.
    pub fn is_valid(&mut self) -> bool {
        if self.secrets.has_changed().unwrap_or(false) {
            self.look();
        }
        self.is_listed
    }

    fn look(&mut self) {
        self.is_listed = self.secrets.borrow_and_update().get(self.secret).is_some();
    }

    /// Completes when the secret is removed.
    pub async fn revoked(mut self) {
        self.look();
        while self.is_listed {
            if self.secrets.changed().await.is_err() {
                // The sender is gone, so the secrets can never change again.
                std::future::pending::<()>().await;
            }
            self.look();
        }
    }
}

async fn next_frame<P: Platform, M>(
    inbox: &Inbox<P, M>,
    reader: &mut P::Reader,
    decoder: &mut Decoder,
) -> Result<(Kind, Bytes), GreetingError> {
    loop {
        if let Some(frame) = decoder.next_frame()? {
            return Ok(frame);
        }
        let read = poll_fn(|context| inbox.poll_read(reader, context, |bytes| decoder.push(bytes)));
        if read.await?.is_none() {
            return Err(GreetingError::Closed);
        }
    }
}

/// The time of the last logged failure per host. The rate limit is needed because unauthenticated
/// hosts control how often they connect.
#[derive(Default)]
struct Complaints(BTreeMap<String, Mono>);

impl Complaints {
    fn is_due(&mut self, host: &str, now: Mono) -> bool {
        let is_recent = |told: &Mono| now.since(*told) < COMPLAINT_PERIOD;
        if self.0.get(host).is_some_and(is_recent) {
            return false;
        }
        if self.0.len() >= HOSTS_MAX {
            self.0.retain(|_, told| is_recent(told));
        }
        let has_room = self.0.len() < HOSTS_MAX;
        if has_room {
            self.0.insert(host.to_owned(), now);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_tells_of_a_host_once_in_a_while_and_of_so_many_hosts_only() {
        let at = |seconds| Mono::default() + Duration::from_secs(seconds);
        let mut complaints = Complaints::default();
        let due: Vec<_> = [0, 1, 9, 10, 11].map(|second| complaints.is_due("a", at(second))).into();
        assert_eq!(due, [true, false, false, true, false]);
        let told = (0..2 * HOSTS_MAX).filter(|k| complaints.is_due(&k.to_string(), at(11)));
        assert_eq!(told.count(), HOSTS_MAX - 1);
        assert!(complaints.is_due("b", at(30)), "expired entries must be evicted");
    }

    #[test]
    fn a_removed_secret_ends_what_it_has_opened() {
        let [old, new] = ["old", "new"].map(|word| word.repeat(11));
        let both = Secrets::parse(&format!("{old}\n{new}")).unwrap();
        let (change, secrets) = watch::channel(both.clone());
        let membership = Membership::new(PeerAddr::new("a:1"), secrets);
        let [mut by_old, mut by_new] = [0, 1].map(|k| {
            let name = both.names().nth(k).unwrap();
            (membership.accepted(name), Box::pin(membership.accepted(name).revoked()))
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
