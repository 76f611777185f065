//! Encodes real-time order with a linear number of edges.
//!
//! Linking each operation to all that start after it completes takes a quadratic number of edges,
//! and even the transitive reduction grows with the square of the concurrency. Instead, an
//! auxiliary node called an *instant* is inserted before each invocation that follows a completion.
//! The chain of instants gives the same reachability with at most four edges per operation:
//!
//! ```text
//!   T1 ├────┤─┐               T3 ├───
//!   T2   ├────┴─▶ instant 1 ─▶─┘        ─▶ instant 2 ─▶ …
//! ```

use crate::graph::EdgeList;
use crate::history::{History, NEVER, Outcome};
use crate::verdict::EdgeReason;

/// Returns the edges that encode real-time order. To keep their number linear, they pass through
/// auxiliary nodes that represent points in time and are numbered after the operation nodes. Also
/// returns, for each auxiliary node, the index of the event just before it.
pub(super) fn realtime_edges(history: &History) -> (EdgeList, Vec<u32>) {
    let mut edges = EdgeList::default();
    let mut instant_events: Vec<u32> = Vec::new();
    let operation_count = history.operation_count() as u32;
    let mut ended: Vec<u32> = Vec::new();
    let mut current: Option<u32> = None;
    for (at, event) in events(history).into_iter().enumerate() {
        let Some((node, is_end)) = event.unpack() else { continue };
        if is_end {
            ended.push(node);
            continue;
        }
        if !ended.is_empty() {
            let instant = operation_count + instant_events.len() as u32;
            // A completion precedes this event, so `at` is at least 1.
            instant_events.push(at as u32 - 1);
            for before in ended.drain(..).chain(current) {
                edges.push(before, instant, EdgeReason::Realtime);
            }
            current = Some(instant);
        }
        if let Some(instant) = current {
            edges.push(instant, node, EdgeReason::Realtime);
        }
    }
    (edges, instant_events)
}

/// An invocation or successful completion, packed as `operation << 1 | is_completion`. `OTHER`
/// marks events that impose no order.
#[derive(Clone, Copy)]
struct Event(u32);

impl Event {
    const OTHER: Event = Event(u32::MAX);

    fn unpack(self) -> Option<(u32, bool)> {
        (self.0 != u32::MAX).then_some((self.0 >> 1, self.0 & 1 == 1))
    }
}

fn events(history: &History) -> Vec<Event> {
    let mut events = vec![Event::OTHER; history.event_count()];
    for (id, operation) in history.operations() {
        if operation.outcome == Outcome::Fail {
            continue;
        }
        events[operation.invoked as usize] = Event(id.0 << 1);
        let deadline = operation.deadline();
        if deadline != NEVER {
            events[deadline as usize] = Event(id.0 << 1 | 1);
        }
    }
    events
}
