//! Inbound peer connections: authenticates each one and then delivers its messages.

use std::future::poll_fn;
use std::io::ErrorKind;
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
use crate::platform::{Platform, Reader, TlsNegotiation, with_timeout};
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
            RemoteEnd::Peer(peer, writer)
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
    let mut connection =
        Inbound { inbox: inbox.clone(), decoder, from, secret_watch, gate: flow_control };
    let outcome = connection.read(&mut reader).await;
    if let RemoteEnd::Requester(requester) = connection.from {
        inbox.push(ReactorInput::RequesterDisconnected { requester });
    }
    outcome
}

/// The sender at the other end of an inbound connection.
enum RemoteEnd<W> {
    /// An instance with its own address. The writer is kept because dropping it would close the
    /// connection.
    Peer(PeerAddr, W),
    /// A client without an address, which gets its responses on this connection.
    Requester(PeerAddr),
}

struct Inbound<P: Platform, M> {
    inbox: Rc<Inbox<P, M>>,
    decoder: FrameDecoder,
    from: RemoteEnd<P::Writer>,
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
            let FrameKind::Message(_) = kind else { return Err(InboundError::SecondHandshake) };
            let msg = M::decode(payload)?;
            add(&self.inbox.counters.peer_messages_received, 1);
            let (RemoteEnd::Peer(from, _) | RemoteEnd::Requester(from)) = &self.from;
            self.inbox.push(ReactorInput::Peer { from: from.clone(), msg });
        }
        Ok(())
    }
}
