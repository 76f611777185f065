//! Unifies the Cargo features of third-party crates across test builds. It contains no code.
//!
//! Cargo resolves features per invocation, so `cargo test -p basalt-exec` would otherwise rebuild
//! dependencies that `cargo test` has already built with more features. Every crate under `core`
//! has this crate as a development dependency, and `.ci/run` checks that nothing is rebuilt.
//!
//! # Invariants
//!
//! - This crate has no modules and depends on no Basalt crate.
//! - It is only ever a development dependency, so it does not affect the server.
