//! Tests of the data structures of the executor.

mod budget;
mod constraints_exclusion_locks;
mod key_encoding;
mod memory;
mod operator;
mod operators_hash_table;
mod spill_spool;
mod vectorized;
mod write_bucket_bytes;
mod write_change_map;
mod write_change_order;
mod write_write_sorter;
