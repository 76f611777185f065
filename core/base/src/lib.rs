//! Identifiers, errors, limits and binary encoding, shared by all other crates.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`ids`] | newtypes for instances, Raft groups, tables, buckets and transactions |
//! | [`error`], [`sqlstate`] | errors reported to clients, and their SQLSTATE codes |
//! | [`limits`] | size limits for statements and values |
//! | [`codec`], [`encode`] | binary encoding of log entries, snapshots and messages |
//! | [`mod@format`] | the versions of that encoding, for rolling upgrades |
//! | `tier_buckets` | the range of bucket ids that belongs to a tier |
//! | `transaction_progress` | the marker that each request of a transaction carries |
//! | [`histogram`] | a latency histogram |
//! | `golden` | the golden script runner, for tests |
//!
//! # Invariants
//!
//! - Decoders return an error for truncated or malformed input, and never panic.
//! - Encodings are stored on disk and sent between instances, so a released one never changes. It
//!   can only gain fields and variants of a newer format.
//! - Callers classify an error by its SQLSTATE or another typed field, never by its message.
//!
//! # Boundaries
//!
//! This crate depends on no other Basalt crate. It must not know about SQL values, tables, Raft or
//! the host.

pub mod codec;
pub mod encode;
pub mod error;
pub mod format;
mod format_version;
#[cfg(any(test, feature = "testing"))]
pub mod golden;
pub mod histogram;
pub mod ids;
pub mod limits;
mod reservation;
pub mod sqlstate;
mod tier_buckets;
mod transaction_progress;

pub use encode::Wire;
pub use error::{SqlError, SqlResult, SqlState};
pub use ids::*;
pub use reservation::{Reservation, TableFilter};
pub use tier_buckets::TierBuckets;
pub use transaction_progress::{SnapshotRef, SnapshotSlot, TransactionProgress};
