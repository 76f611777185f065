//! The errors, locks and validating queries of constraints.

pub mod constraint_errors;
pub mod constraint_locks;
pub mod constraint_queries;
pub mod exclusion_locks;
