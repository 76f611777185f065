//! Frames: the requests and responses for one peer, which travel in one message.
//!
//! A message costs far more than one more item in it: it is routed, counted and framed, and it
//! wakes a thread. Each peer therefore gets one message at the end of a turn. An item for which no
//! client waits, such as the request to forget an ended transaction, even waits for the frame of a
//! later turn. The items of a frame are handled in the order in which they were sent.

use std::time::Duration;

use basalt_runtime::sorted_map::SortedMap;
use basalt_runtime::{Mono, PeerAddr};

use crate::foundations::message::Body;

/// The longest that a [deferred](Urgency::Deferred) item waits for a frame.
const DELAY_MAX: Duration = Duration::from_millis(5);
/// The number of items, and their size in bytes, at which a frame is sent at once.
pub const FRAME_ITEMS_MAX: usize = 256;
pub const FRAME_BYTES_MAX: usize = 32 << 10;
/// The smallest number of items for which a new frame has room.
const CAPACITY_MIN: usize = 4;

/// The time by which an item is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    EndOfTurn,
    /// With the next frame for the peer, or after a few milliseconds.
    Deferred,
}

/// The unsent items for one peer.
#[derive(Debug)]
pub struct Frame {
    /// The items, oldest first. There is at least one.
    pub items: Vec<Body>,
    bytes: usize,
    due: Mono,
}

/// The unsent frames, by peer.
#[derive(Debug, Default)]
pub struct Frames {
    waiting: SortedMap<PeerAddr, Frame>,
    /// The number of items in the latest frame that became due, which predicts that of the next.
    recent_items: usize,
}

impl Frames {
    /// Adds `body`, a request or a response of `bytes` bytes, to the frame for `to`. Returns
    /// whether that frame is now full, in which case the caller must [take](Frames::take) and send
    /// it.
    #[inline]
    pub fn push(
        &mut self,
        to: &PeerAddr,
        body: Body,
        bytes: usize,
        urgency: Urgency,
        now: Mono,
    ) -> bool {
        assert!(body.is_rpc(), "a frame has only requests and responses");
        let due = if urgency == Urgency::Deferred { now + DELAY_MAX } else { now };
        let frame = match self.waiting.get_mut(to) {
            Some(frame) => frame,
            None => {
                let items = Vec::with_capacity(self.recent_items.max(CAPACITY_MIN));
                self.waiting.get_or_insert_with(to.clone(), || Frame { items, bytes: 0, due })
            }
        };
        frame.items.push(body);
        (frame.bytes, frame.due) = (frame.bytes + bytes, frame.due.min(due));
        frame.items.len() >= FRAME_ITEMS_MAX || frame.bytes >= FRAME_BYTES_MAX
    }

    /// Removes and returns the frame for `to`, if there is one.
    pub fn take(&mut self, to: &PeerAddr) -> Option<Frame> {
        self.waiting.remove(to)
    }

    /// Removes and returns a frame that is due at `now`, with its peer.
    pub fn take_due(&mut self, now: Mono) -> Option<(PeerAddr, Frame)> {
        let to = self.waiting.iter().find(|(_, frame)| frame.due <= now)?.0.clone();
        let frame = self.waiting.remove(&to)?;
        self.recent_items = frame.items.len();
        Some((to, frame))
    }

    /// Returns the earliest time at which a frame is due.
    pub fn next_wake(&self) -> Mono {
        self.waiting.values().map(|frame| frame.due).min().unwrap_or(Mono::NEVER)
    }
}
