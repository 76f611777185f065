//! Tests that run SQL through the parser, the planner and the executor together.

mod bulk_writes;
mod distribute;
mod executor;
mod limits;
mod parameterize;
mod vectorized;
