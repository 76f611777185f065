//! Catalog changes: proposing them to the ring, and backfilling and validating rows on every
//! replica set.

pub mod backfill;
pub mod propose;
pub mod ring_entries;
pub mod validate;
