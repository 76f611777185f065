//! TBD

pub mod own_ddl;
pub mod undo_log;
pub mod undo_object;
pub mod undo_table;
