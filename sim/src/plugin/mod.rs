//! Plugins in the simulator.
//!
//! | module | contents |
//! |---|---|
//! | `loader` | the files and libraries that simulated instances load |
//! | [`ambient`] | the clock and randomness that a library's own code sees |
//! | [`clients`] | the clients that install, call, upgrade and check a plugin |
//! | [`sockets`] | the TCP ports of a simulated process |
//! | [`bank`] | the built-in plugin of the `plugin` workload |

pub mod ambient;
pub mod bank;
pub mod clients;
mod loader;
pub mod sockets;
mod violation;

pub use loader::SimLoader;
pub use violation::take_violation;
