//! Inbound peer connections: authenticates each one and then delivers its messages.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::rc::Rc;
use std::task::Poll;

use basalt_core::base::codec::CodecError;
use basalt_core::runtime::PeerAddr;

use crate::clients::accept_each;
use crate::counters::add;
use crate::flow_control::Gate;
use crate::frame::{Decoder, FrameError, Kind};
use crate::inbox::{Inbox, Input, READ_BYTES_MAX, step_back};
use crate::machine::Wire;
use crate::peer_auth::{Accepted, GREETING_WITHIN, GreetingError, Membership};
use crate::platform::{Encryption, Platform, within};

/// The reason for dropping an inbound peer connection.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Greeting(#[from] GreetingError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("could not decode message: {0}")]
    Message(#[from] CodecError),
    #[error("unexpected handshake frame after authentication")]
    SecondHandshake,
    #[error("the connection's cluster secret was revoked")]
    Revoked,
}

/// Accepts connections on the peer port until the runtime stops, keeping at most `connections_max`
/// open.
pub async fn accept<P: Platform, M: Wire>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    membership: Rc<Membership>,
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
        let (at, inbox, open) = (platform.clone(), inbox.clone(), open.clone());
        let membership = membership.clone();
        platform.spawn(async move {
            let _open = open;
            let Err(fault) = serve(&at, &inbox, &membership, reader, writer).await else { return };
            // TCP health checks connect without a handshake, which is not worth a warning.
            if matches!(&fault, Fault::Greeting(error) if !error.is_distrust()) {
                return tracing::debug!(remote, reason = %fault, "no handshake on the peer port");
            }
            add(&inbox.counters.peers_refused, 1);
            if membership.is_worth_a_line(&remote, at.now().mono) {
                tracing::warn!(remote, reason = %fault, "refused a connection to the peer port");
            }
        });
    })
    .await;
}

/// Authenticates one inbound connection and reads its messages until it closes.
async fn serve<P: Platform, M: Wire>(
    platform: &P,
    inbox: &Rc<Inbox<P, M>>,
    membership: &Membership,
    reader: P::Reader,
    writer: P::Writer,
) -> Result<(), Fault> {
    let admitted = platform.admit(Encryption::AtOnce, reader, writer);
    let admitted = within(platform, GREETING_WITHIN, admitted).await;
    let (mut reader, mut writer) =
        admitted.unwrap_or_else(|| Err(ErrorKind::TimedOut.into())).map_err(GreetingError::Io)?;
    let mut decoder = Decoder::new();
    let met = membership.answer(platform, inbox, &mut reader, &mut writer, &mut decoder).await?;
    decoder.allow_messages();
    let gate = Rc::new(Gate::default());
    let from = match met.address {
        Some(peer) => {
            inbox.push(Input::PeerCame { peer: peer.clone() });
            From::Peer(peer, writer)
        }
        None => {
            let asker = inbox.name_asker();
            inbox.push(Input::AskerCame { asker: asker.clone(), writer, gate: gate.clone() });
            From::Asker(asker)
        }
    };
    let accepted = membership.accepted(met.secret);
    let mut connection = Inbound { inbox: inbox.clone(), decoder, from, accepted, gate };
    let outcome = connection.read(&mut reader).await;
    if let From::Asker(asker) = connection.from {
        inbox.push(Input::AskerGone { asker });
    }
    outcome
}

/// The sender at the other end of an inbound connection.
enum From<W> {
    /// An instance with its own address. The writer is kept because dropping it would close the
    /// connection.
    Peer(PeerAddr, W),
    /// A client without an address, which gets its responses on this connection.
    Asker(PeerAddr),
}

struct Inbound<P: Platform, M> {
    inbox: Rc<Inbox<P, M>>,
    decoder: Decoder,
    from: From<P::Writer>,
    accepted: Accepted,
    gate: Rc<Gate>,
}

impl<P: Platform, M: Wire> Inbound<P, M> {
    /// Delivers the peer's messages to the inbox until the connection closes.
    async fn read(&mut self, reader: &mut P::Reader) -> Result<(), Fault> {
        loop {
            // The first messages may have arrived together with the end of the handshake.
            self.deliver()?;
            let (inbox, decoder, gate) = (&self.inbox, &mut self.decoder, &self.gate);
            let len = poll_fn(|context| {
                if let Poll::Ready(Err(_)) = gate.poll_may_read(context) {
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
                Some(READ_BYTES_MAX) => step_back().await,
                Some(_) => {}
            }
        }
    }

    /// Delivers all complete messages in the buffer. Fails if the connection's secret has been
    /// revoked.
    fn deliver(&mut self) -> Result<(), Fault> {
        if !self.accepted.is_valid() {
            return Err(Fault::Revoked);
        }
        while let Some((kind, payload)) = self.decoder.next_frame()? {
            let Kind::Message(_) = kind else { return Err(Fault::SecondHandshake) };
            let msg = M::decode(payload)?;
            add(&self.inbox.counters.peer_messages_received, 1);
            let (From::Peer(from, _) | From::Asker(from)) = &self.from;
            self.inbox.push(Input::Peer { from: from.clone(), msg });
        }
        Ok(())
    }
}
