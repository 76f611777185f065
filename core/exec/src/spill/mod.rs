//! Buffers and sorts for rows that may not fit in memory, and their temporary files.

pub(super) mod external_sort;
pub(super) mod row_store;
mod spill_file;
pub mod spool;
