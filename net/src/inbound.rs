//! Inbound peer connections: authenticates each one and then delivers its messages.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use basalt_core::base::codec::CodecError;
use basalt_core::runtime::PeerAddr;

use crate::clients::accept_each;
use crate::flow_control::FlowControl;
use crate::frame::{FrameDecoder, FrameError, FrameKind};
use crate::inbox::{Inbox, READ_BYTES_MAX, ReactorInput, yield_once};
use crate::metrics::add;
use crate::peer_auth::{HANDSHAKE_TIMEOUT, PeerAuthError, PeerAuthenticator, SecretWatch};
use crate::platform::{Platform, Reader, TlsNegotiation, with_timeout, write_all};
use crate::roster::{Addressing, Roster};
use crate::state_machine::Wire;

/// The reason for dropping an inbound peer connection.
#[derive(Debug, thiserror::Error)]
enum InboundError {
    #[error(transparent)]
    Auth(#[from] PeerAuthError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("could not decode message: {0}")]
    Message(#[from] CodecError),
    #[error("unexpected handshake frame after authentication")]
    SecondHandshake,
    #[error("the sender of a message is not in the peer's roster")]
    UnknownSender,
    #[error("the connection's cluster secret was revoked")]
    Revoked,
    #[error("the connection does not use TLS, which this instance requires")]
    Plaintext,
}

/// Accepts connections on the peer port until the runtime stops, keeping at most `connections_max`
/// open. Each is checked by `authenticator` and then delivers its messages to `inbox`.
pub async fn accept<P: Platform, M: Wire>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    authenticator: Rc<PeerAuthenticator>,
    listener: P::Listener,
    connections_max: usize,
) {
    let open = Rc::new(());
    let mut full = false;
    accept_each(&platform, &listener, |reader, writer, remote| {
        if Rc::strong_count(&open) > connections_max {
            // Log only once, because unauthenticated hosts control how often this happens.
            if !std::mem::replace(&mut full, true) {
                tracing::warn!(remote, "too many peer connections; refusing new ones");
            }
            return;
        }
        full = false;
        let (task_platform, inbox, open) = (platform.clone(), inbox.clone(), open.clone());
        let authenticator = authenticator.clone();
        platform.spawn(async move {
            let _open = open;
            let Err(failure) = serve(&task_platform, &inbox, &authenticator, reader, writer).await
            else {
                return;
            };
            // TCP health checks connect without a handshake, which is not worth a warning.
            if matches!(&failure, InboundError::Auth(error) if !error.is_rejection()) {
                return tracing::debug!(remote, reason = %failure, "no handshake on the peer port");
            }
            add(&inbox.counters.peers_refused, 1);
            if authenticator.should_log(&remote, task_platform.now().mono) {
                tracing::warn!(remote, reason = %failure, "refused a connection to the peer port");
            }
        });
    })
    .await;
}

/// Serves one inbound peer connection: negotiates TLS, authenticates the peer, and delivers its
/// messages to `inbox` until it closes. An error gives the reason for dropping the connection.
async fn serve<P: Platform, M: Wire>(
    platform: &P,
    inbox: &Rc<Inbox<P, M>>,
    authenticator: &PeerAuthenticator,
    reader: P::Reader,
    writer: P::Writer,
) -> Result<(), InboundError> {
    let admitted = platform.negotiate_tls(TlsNegotiation::Direct, reader, writer);
    let admitted = with_timeout(platform, HANDSHAKE_TIMEOUT, admitted).await;
    let (mut reader, mut writer) =
        admitted.unwrap_or_else(|| Err(ErrorKind::TimedOut.into())).map_err(PeerAuthError::Io)?;
    if platform.tls_required().peers && !reader.is_encrypted() {
        // Negotiation has waited for the first bytes. A TCP health check sends none.
        let read = poll_fn(|context| inbox.poll_read(&mut reader, context, |_| ())).await;
        let has_sent = matches!(read, Ok(Some(())));
        return Err(if has_sent { InboundError::Plaintext } else { PeerAuthError::Closed.into() });
    }
    let mut decoder = FrameDecoder::new();
    let authenticated =
        authenticator.respond(platform, inbox, &mut reader, &mut writer, &mut decoder).await?;
    decoder.allow_messages();
    let flow_control = Rc::new(FlowControl::default());
    let from = match authenticated.address {
        Some(peer) => {
            inbox.push(ReactorInput::PeerSeen { peer: peer.clone() });
            let (inbox, flow_control) = (inbox.clone(), flow_control.clone());
            platform.spawn(send_rosters(inbox, writer, flow_control));
            RemoteEnd::Peer(peer)
        }
        None => {
            let requester = inbox.next_requester_address();
            inbox.push(ReactorInput::RequesterConnected {
                requester: requester.clone(),
                writer,
                flow_control: flow_control.clone(),
            });
            RemoteEnd::Requester(requester)
        }
    };
    let secret_watch = authenticator.watch_secret(authenticated.secret);
    let (roster, gate) = (Roster::default(), flow_control);
    let mut connection =
        Inbound { inbox: inbox.clone(), decoder, from, roster, secret_watch, gate };
    let outcome = connection.read(&mut reader).await;
    match connection.from {
        RemoteEnd::Peer(_) => connection.gate.shut_down(),
        RemoteEnd::Requester(requester) => {
            inbox.push(ReactorInput::RequesterDisconnected { requester });
        }
    }
    outcome
}

/// Keeps `writer` open until `flow_control` is shut down. Sends the peer the roster of this
/// process, and again whenever it changes.
async fn send_rosters<P: Platform, M>(
    inbox: Rc<Inbox<P, M>>,
    mut writer: P::Writer,
    flow_control: Rc<FlowControl>,
) {
    let mut sending = pin!(async {
        loop {
            let changed = inbox.roster_changed.notified();
            let frame = inbox.roster.borrow().to_frame();
            if write_all(&mut writer, frame).await.is_err() {
                return;
            }
            changed.await;
        }
    });
    poll_fn(|context| match flow_control.poll_may_write(context) {
        Ok(()) => sending.as_mut().poll(context),
        Err(_) => Poll::Ready(()),
    })
    .await;
}

/// The sender at the other end of an inbound connection.
enum RemoteEnd {
    /// An instance with its own address.
    Peer(PeerAddr),
    /// A client without an address, which gets its responses on this connection.
    Requester(PeerAddr),
}

struct Inbound<P: Platform, M> {
    inbox: Rc<Inbox<P, M>>,
    decoder: FrameDecoder,
    from: RemoteEnd,
    /// The instances for which the peer may send. It is empty until the peer has sent its roster.
    roster: Roster,
    secret_watch: SecretWatch,
    gate: Rc<FlowControl>,
}

impl<P: Platform, M: Wire> Inbound<P, M> {
    /// Delivers the peer's messages to the inbox until the connection closes.
    async fn read(&mut self, reader: &mut P::Reader) -> Result<(), InboundError> {
        loop {
            // The first messages may have arrived together with the end of the handshake.
            self.deliver()?;
            let (inbox, decoder, flow_control) = (&self.inbox, &mut self.decoder, &self.gate);
            let len = poll_fn(|context| {
                if let Poll::Ready(Err(_)) = flow_control.poll_may_read(context) {
                    return Poll::Ready(None);
                }
                let keep = |bytes: &[u8]| {
                    decoder.push(bytes);
                    bytes.len()
                };
                inbox.poll_read(reader, context, keep).map(|outcome| outcome.ok().flatten())
            })
            .await;
            match len {
                None => return Ok(()),
                Some(READ_BYTES_MAX) => yield_once().await,
                Some(_) => {}
            }
        }
    }

    /// Delivers all complete messages in the buffer. Fails if the connection's secret has been
    /// revoked.
    fn deliver(&mut self) -> Result<(), InboundError> {
        if !self.secret_watch.is_valid() {
            return Err(InboundError::Revoked);
        }
        while let Some((kind, payload)) = self.decoder.next_frame()? {
            match (kind, &self.from) {
                (FrameKind::Message(_), RemoteEnd::Peer(from) | RemoteEnd::Requester(from)) => {
                    let msg = M::decode(payload)?;
                    add(&self.inbox.counters.peer_messages_received, 1);
                    self.inbox.push(ReactorInput::Peer { from: from.clone(), msg });
                }
                (FrameKind::Roster, RemoteEnd::Peer(_)) => self.roster = Roster::decode(payload)?,
                (FrameKind::Addressed, _) => {
                    let (Addressing { from, to }, message) = Addressing::split(payload)?;
                    let from = self.roster.address(from).ok_or(InboundError::UnknownSender)?;
                    self.inbox.push(ReactorInput::Addressed { from: from.clone(), to, message });
                }
                _ => return Err(InboundError::SecondHandshake),
            }
        }
        Ok(())
    }
}
