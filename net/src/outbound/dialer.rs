//! The task that keeps one [outbound link](crate::outbound) connected.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use basalt_core::runtime::{Lane, PeerAddr, Rng};

use crate::flow_control::FlowControl;
use crate::frame::{FrameDecoder, FrameKind};
use crate::handshake::AuthenticatedPeer;
use crate::inbox::{Inbox, ReactorInput};
use crate::peer_auth::{PeerAuthError, PeerAuthenticator};
use crate::platform::{Platform, with_timeout};
use crate::roster::Roster;
use crate::state_machine::Wire;

const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The lifetime of a connection to an instance that advertises another address than the dialed one.
/// The dialed address may be a valid alias, so the connection is used. However, a stale DNS record
/// may also have led to the wrong instance, and only a new connection resolves the name again.
const ALIAS_LIFETIME: Duration = Duration::from_secs(5);

/// A signal that ends a dialer's backoff early.
#[derive(Debug, Default)]
pub struct BackoffWakeup {
    signaled: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl BackoffWakeup {
    pub fn signal(&self) {
        self.signaled.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Waits until `sleep` completes or the signal arrives. Returns whether the signal arrived.
    async fn interrupts(&self, sleep: impl Future<Output = ()>) -> bool {
        let mut sleep = pin!(sleep);
        poll_fn(|context| {
            if self.signaled.take() {
                return Poll::Ready(true);
            }
            self.waker.replace(Some(context.waker().clone()));
            sleep.as_mut().poll(context).map(|()| false)
        })
        .await
    }
}

/// The task that keeps one link connected, redialing with exponential backoff.
pub struct Dialer<P: Platform, M> {
    pub platform: P,
    pub inbox: Rc<Inbox<P, M>>,
    pub authenticator: Rc<PeerAuthenticator>,
    pub peer: PeerAddr,
    pub lane: Lane,
    /// The signal that the link has been closed permanently.
    pub flow_control: Rc<FlowControl>,
    pub wakeup: Rc<BackoffWakeup>,
    pub jitter: Rng,
    /// The ID of the latest connection.
    pub dial: u64,
}

impl<P: Platform, M: Wire> Dialer<P, M> {
    pub async fn run(mut self) {
        let mut backoff = BACKOFF_MIN;
        while !self.flow_control.is_shut_down() {
            self.dial += 1;
            let (peer, lane, dial) = (self.peer.clone(), self.lane, self.dial);
            let mut connected = false;
            let connection = self.connect().await;
            if self.flow_control.is_shut_down() {
                // The reactor may already have a new link to this peer.
                return;
            }
            match connection {
                Ok((mut reader, writer, authenticated)) => {
                    connected = true;
                    self.inbox.push(ReactorInput::Connected {
                        peer: peer.clone(),
                        lane,
                        dial,
                        writer,
                    });
                    if self.wait_until_closed(&mut reader, &authenticated).await {
                        backoff = BACKOFF_MIN;
                    }
                    self.inbox.push(ReactorInput::PeerClosed { peer, lane, dial });
                }
                Err(error) => {
                    self.log_failure(&error);
                    self.inbox.push(ReactorInput::DialFailed { peer, lane });
                }
            }
            // The minimum delay cannot be interrupted, because another host may claim the peer's
            // address any number of times.
            let min_delay = self.jittered(BACKOFF_MIN);
            self.platform.sleep(min_delay).await;
            let remaining_delay = self.jittered(backoff - BACKOFF_MIN);
            if connected {
                // Ignore the signal, or two peers that keep disconnecting each other would never
                // back off.
                self.platform.sleep(remaining_delay).await;
                self.wakeup.signaled.set(false);
            } else if self.wakeup.interrupts(self.platform.sleep(remaining_delay)).await {
                backoff = BACKOFF_MIN;
                continue;
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Returns a random duration between half of `time` and `time`.
    fn jittered(&mut self, time: Duration) -> Duration {
        let half = time.as_nanos() as u64 / 2;
        Duration::from_nanos(half + self.jitter.below(half + 1))
    }

    async fn connect(&self) -> Result<(P::Reader, P::Writer, AuthenticatedPeer), PeerAuthError> {
        let (mut reader, mut writer) = self.platform.connect(&self.peer.0).await?;
        let handshake = self
            .authenticator
            .initiate(&self.platform, &self.inbox, &mut reader, &mut writer)
            .await;
        Ok((reader, writer, handshake?))
    }

    /// Logs a failed dial. An authentication failure is a rate-limited warning, because it needs an
    /// operator. So is a failed lookup or a timeout, whose cause higher layers cannot name. They
    /// report a peer that is merely down, so that is logged at debug level.
    fn log_failure(&self, error: &PeerAuthError) {
        let peer = &self.peer.0;
        let now = self.platform.now().mono;
        let is_unexplained = matches!(error, PeerAuthError::Io(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::TimedOut));
        if error.is_rejection() && self.authenticator.should_log(peer, now) {
            tracing::warn!(%peer, "peer authentication failed: {error}");
        } else if is_unexplained && self.authenticator.should_log(&format!("dial {peer}"), now) {
            tracing::warn!(%peer, %error, "could not connect to peer");
        } else {
            tracing::debug!(%peer, %error, "could not connect to peer");
        }
    }

    /// Waits until the connection that `reader` belongs to closes, or the secret with which the
    /// peer `authenticated` is revoked, and delivers the peer's rosters meanwhile. Returns whether
    /// the connection lasted long enough to reset the reconnect backoff.
    async fn wait_until_closed(
        &self,
        reader: &mut P::Reader,
        authenticated: &AuthenticatedPeer,
    ) -> bool {
        let start = self.platform.now().mono;
        let mut revoked = pin!(self.authenticator.watch_secret(authenticated.secret).revoked());
        let is_alias = authenticated.address.as_ref() != Some(&self.peer);
        let mut decoder = FrameDecoder::new();
        decoder.allow_messages();
        let closed = poll_fn(|context| {
            let is_shut = matches!(self.flow_control.poll_may_read(context), Poll::Ready(Err(_)));
            if is_shut || revoked.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            loop {
                let read = self.inbox.poll_read(reader, context, |bytes| decoder.push(bytes));
                let is_open = matches!(ready!(read), Ok(Some(())));
                if !is_open || self.deliver_rosters(&mut decoder, is_alias).is_none() {
                    return Poll::Ready(());
                }
            }
        });
        if is_alias {
            with_timeout(&self.platform, ALIAS_LIFETIME, closed).await;
        } else {
            closed.await;
        }
        self.platform.now().mono.since(start) >= BACKOFF_MAX
    }

    /// Delivers the rosters in `decoder`, which are all that a peer sends on an inbound connection.
    /// Returns `None` if it has sent anything else.
    fn deliver_rosters(&self, decoder: &mut FrameDecoder, is_alias: bool) -> Option<()> {
        while let Some((kind, payload)) = decoder.next_frame().ok()? {
            let roster = Roster::decode(payload).ok().filter(|_| kind == FrameKind::Roster)?;
            // The addresses of a copied process, for example, lead to its original instead.
            if self.lane == Lane::Fast && !is_alias {
                let (peer, dial) = (self.peer.clone(), self.dial);
                self.inbox.push(ReactorInput::Roster { peer, dial, roster: roster.into() });
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::task::Context;

    use super::*;

    #[test]
    fn a_wakeup_interrupts_one_wait_and_is_never_lost() {
        let wakeup = BackoffWakeup::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut waits = |wakeup: &BackoffWakeup| {
            let mut wait = Box::pin(wakeup.interrupts(std::future::pending()));
            let first = wait.as_mut().poll(&mut context);
            wakeup.signal();
            (first, wait.as_mut().poll(&mut context))
        };
        assert_eq!(waits(&wakeup), (Poll::Pending, Poll::Ready(true)));
        assert_eq!(waits(&wakeup), (Poll::Pending, Poll::Ready(true)));
        wakeup.signal();
        assert_eq!(pin!(wakeup.interrupts(async {})).poll(&mut context), Poll::Ready(true));
        assert_eq!(pin!(wakeup.interrupts(async {})).poll(&mut context), Poll::Ready(false));
    }
}
