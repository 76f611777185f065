//! Schema changes inside transaction blocks.
//!
//! A schema change takes effect immediately for all sessions. [`undo_log`] reverts it if the block
//! does not commit, with the compensating statements that [`undo_table`] and [`undo_object`] build.
//! [`own_ddl`] lets a transaction continue after it has altered a table that it uses.

pub mod own_ddl;
pub mod undo_log;
pub mod undo_object;
pub mod undo_table;
