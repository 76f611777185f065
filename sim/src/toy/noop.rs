//! A node that wakes up every microsecond and does nothing, to measure the simulator's own
//! overhead.

use std::time::Duration;

use basalt_core::base::codec::CodecResult;
use basalt_core::runtime::{Effect, Effects, Event, Now, Traced};
use bytes::Bytes;

use super::line_protocol::LineWire;
use crate::node::{Inspectable, Node, NodeConfig};

/// The empty message type of [`NoopNode`].
#[derive(Debug)]
pub struct NoopMessage;

impl Traced for NoopMessage {
    fn with_wire(&self, visit: &mut dyn FnMut(&[u8])) {
        visit(&[]);
    }
}

/// A node that only sets timers and replies `ready` to any client input.
pub struct NoopNode;

impl Inspectable for NoopNode {}

impl Node for NoopNode {
    type Msg = NoopMessage;
    type Protocol = LineWire;
    const SUBJECT: &'static str = "toy-clockwork";
    const OPEN_FILES: u64 = 0;

    fn boot(_: &NodeConfig, _: [u8; 32]) -> NoopNode {
        NoopNode
    }

    fn step(&mut self, now: Now, event: Event<NoopMessage>, effects: &mut Effects<NoopMessage>) {
        match event {
            Event::Boot | Event::Tick => {
                effects.push(Effect::Wake { at: now.mono + Duration::from_micros(1) });
            }
            Event::Bytes { conn, .. } => {
                effects.push(Effect::Write { conn, bytes: Bytes::from_static(b"ready\n") });
            }
            _ => {}
        }
    }

    fn end_turn(&mut self, _: Now, _: &mut Effects<NoopMessage>) {}

    fn encode(_: &NoopMessage, _: &mut Vec<u8>) {}

    fn decode(_: Bytes) -> CodecResult<NoopMessage> {
        Ok(NoopMessage)
    }
}
