//! Changes of the catalog: proposed to the ring, and carried out on the rows of every replica set.

pub mod backfill;
pub mod propose;
pub mod ring_entries;
pub mod validate;
