//! The binary interface between Basalt and its plugins.
//!
//! A plugin is a dynamic library with its own copy of Rust's standard library, and possibly built
//! by another compiler. Only integers and byte ranges cross the boundary:
//!
//! ```text
//!   server                                 plugin
//!   host::Entry::invoke ──── Callback ───► the SDK
//!     the instance      ◄─── HostCall ──── guest::call     any number of times
//!                       ───── Reply ─────►
//!                       ◄─── Output ──────
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`protocol`] | the messages, encoded with `postcard` |
//! | [`guest`], [`host`] | safe interfaces for the two sides, with all `unsafe` code |
//! | `tables` | the `repr(C)` function tables |
//! | [`network`] | the requests that an instance makes to its process on behalf of plugins |
//! | [`manifest`] | the contents of `manifest.yaml` |
//! | [`simulation`] | the description of a simulation test, which `basalt-sim plugin` runs |
//!
//! # Invariants
//!
//! - Nothing unwinds across the boundary, and each side frees its own buffers.
//! - Within a major version, tables only gain fields at their end, and enums only gain variants at
//!   their end. A plugin therefore loads into every later minor version of the server.

pub mod guest;
pub mod host;
pub mod manifest;
pub mod network;
pub mod protocol;
pub mod simulation;
mod tables;

pub use tables::{ENTRY_SYMBOL, MAJOR_VERSION, MINOR_VERSION, PluginTable, VALIDATOR_SYMBOL};
