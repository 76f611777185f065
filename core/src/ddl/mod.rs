//! Catalog changes: proposing them to the ring, and backfilling and validating rows on every
//! replica set.

pub mod backfill;
pub mod propose;
pub mod roles_and_parameters;
pub mod validate;
