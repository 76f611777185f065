//! Unifies the Cargo features of third-party crates across test builds. It contains no code.
//!
//! Cargo resolves features per invocation, so `cargo test -p basalt-expr` would otherwise rebuild
//! dependencies that `cargo test` has already built with more features. Most crates under `core`
//! that have tests use this crate as a development dependency. `.ci/run` checks that testing
//! `basalt-expr` or `basalt-storage` alone rebuilds nothing.
//!
//! # Invariants
//!
//! - This crate has no modules and depends on no Basalt crate.
//! - It is only ever a development dependency, so it does not affect the server.
