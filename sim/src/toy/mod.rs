//! Toy systems: small state machines on the same runtime interface, used to test the simulator
//! itself.
//!
//! - [`Quorum`]: replicated registers that tolerate every survivable fault. The checks must detect
//!   each of the bugs that can be planted in them.
//! - [`NoopNode`]: only sets timers, to measure the overhead of the event loop.

mod line_protocol;
mod noop;
mod quorum;

pub use line_protocol::LineWire;
pub use noop::NoopNode;
pub use quorum::{BUGS, Quorum};
