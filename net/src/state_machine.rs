//! The interface between the reactor and the state machine that it drives.

use basalt_core::ProcessClients;
use basalt_core::base::codec::CodecResult;
use basalt_core::pgwire::Startup;
use basalt_core::runtime::{Effects, Event, Now, PeerAddr, TurnWork};
use bytes::Bytes;
use uuid::Uuid;

/// A state machine that turns events into effects: the database instance in production, and a toy
/// in this crate's tests.
pub trait Machine: 'static {
    type Msg: Wire;

    /// Processes one event and appends the resulting effects.
    fn step(&mut self, now: Now, event: Event<Self::Msg>, effects: &mut Effects<Self::Msg>);

    /// Finishes a turn after all its events have been processed. Batched work belongs in this
    /// method.
    fn end_turn(&mut self, now: Now, effects: &mut Effects<Self::Msg>);

    /// Returns and resets the work counted since the last call, which is used to attribute slow
    /// turns.
    fn take_work(&mut self) -> TurnWork {
        TurnWork::default()
    }

    /// Returns the bytes of memory that the machine accounts for, or 0 if it does no accounting.
    fn counted_bytes(&self) -> u64 {
        0
    }

    /// Returns whether the machine answers HTTP requests for paths that the host does not know.
    fn serves_http(&self) -> bool {
        false
    }

    /// Returns the one of the neighbors in `clients` that should serve the client of the [shared
    /// port](crate::shared_port) that has sent `startup`, or `None` for this machine.
    fn assign_session(&self, _startup: &Startup, _clients: &ProcessClients) -> Option<PeerAddr> {
        None
    }

    /// Returns whether the machine wants `Event::TurnEnded` for the turn that it has just ended.
    fn measures_turn(&self) -> bool {
        false
    }

    /// Lets the machine log the cause after its thread has been busy for `percent` of a minute.
    fn report_saturation(&self, _percent: u8) {}

    /// Returns the ID of the machine's cluster, or `None` if it has not joined one.
    fn cluster(&self) -> Option<Uuid> {
        None
    }
}

/// A message that can be sent between instances.
pub trait Wire: Send + Sized + 'static {
    /// Appends the message's encoding to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes a message. The bytes are untrusted input.
    fn decode(bytes: Bytes) -> CodecResult<Self>;

    /// Returns whether messages like this one should not wait for the other cores that a [shared
    /// link](crate::shared_links) passes through.
    fn needs_own_link(&self) -> bool {
        false
    }
}
