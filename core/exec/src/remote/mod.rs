//! The executor's part in a distributed statement: the motions of rows, and reads in batches.

pub(super) mod exchange;
pub mod motion;
pub(super) mod prefetch;
