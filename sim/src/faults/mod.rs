//! Fault definitions, and the generation of a seed's fault schedule.
//!
//! - [`kind`]: the catalog of fault kinds, with stable IDs and names.
//! - [`coverage`]: counts of how often each kind took effect.
//! - [`swarm`]: picks a subset of the kinds for each seed, and an intensity and duration for each
//!   occurrence. A run with every kind enabled can mask bugs that a run with two kinds exposes
//!   (Groce et al., "Swarm Testing", 2012).
//! - [`cross_shard`]: faults for clusters with several replica sets.
//! - [`points`]: the messages and disk operations at which a fault can be aimed.
//! - [`budget`]: the fault budget, which ensures that a survivable run never loses a majority of a
//!   group's durable copies.
//!
//! The generated faults are stored in the plan. The simulator executes them and adds none of its
//! own.

pub mod budget;
pub mod coverage;
pub mod cross_shard;
pub mod kind;
pub mod points;
pub mod swarm;

pub use budget::FaultBudget;
pub use coverage::FaultCounts;
pub use kind::{Damage, FaultArea, FaultKind};
