//! The arithmetic of vector search.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | `precision` | the stored form of a vector's elements |
//! | [`distance`] | exact distances |
//! | [`code`] | codes of one bit per dimension, from which an index estimates distances |
//!
//! # Invariants
//!
//! - Results are the same on every processor, because the order of all floating-point operations is
//!   fixed. Codes are stored in indexes, so the code of a given vector must not change.
//!
//! # Boundaries
//!
//! This crate depends on no other crate of Basalt. It is separate so that every profile can compile
//! its loops over elements with vectorization, which is also why those functions are not generic.

pub mod code;
pub mod distance;
mod precision;

pub use precision::Precision;
