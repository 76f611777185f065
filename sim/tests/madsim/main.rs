//! Runs two replica sets with the production `basalt-net` host on madsim's executor and network.
//!
//! `basalt-sim` runs only the state machine. This test also runs the tasks, framing, reconnection
//! logic and listeners around it, under an independent executor that schedules tasks at random.
//! Only sockets, clocks and disks are simulated. In the odd seeds after the default ones, each
//! process has two instances.
//!
//! Each seed forms a cluster and creates tables through the admin console. Clients then run the
//! simulator's statements and distributed transactions on any instance, while processes crash, a
//! data center loses power and the network is partitioned. After healing, the clients finish and
//! all data is read twice. The history is verified with the simulator's checks, which include those
//! of `basalt-jepsen`. The seed is then run again, and must produce the same history to the
//! nanosecond.
//!
//! ```text
//! cargo madsim                                     the default seeds
//! BASALT_MADSIM_SEED=7 cargo madsim                one seed
//! BASALT_MADSIM_SEED=100..200 cargo madsim         a range of seeds
//! ```
//!
//! madsim simulates only if it is compiled with `--cfg madsim`. `.cargo/config.toml` sets that flag
//! for the whole workspace, and no other code depends on it.
//!
//! This test does not cover connection timeouts (madsim's TCP waits forever), clock drift or disks
//! that lie about durability. `basalt-sim` covers those.

#![allow(clippy::unwrap_used, reason = "a panic shows where the test failed")]

#[cfg(madsim)]
mod clients;
#[cfg(madsim)]
mod cluster;
#[cfg(madsim)]
mod conformance;
#[cfg(madsim)]
mod disk;
#[cfg(madsim)]
mod faults;
#[cfg(madsim)]
mod platform;
#[cfg(madsim)]
mod socket;
#[cfg(madsim)]
mod sweep;

#[cfg(not(madsim))]
#[test]
fn the_flag_of_madsim_is_set() {
    panic!(
        "madsim is compiled without its simulator: RUSTFLAGS in the environment, or `rustflags` of a \
         target in another configuration of cargo, replace those of `.cargo/config.toml`; add \
         `--cfg madsim` to them"
    );
}
