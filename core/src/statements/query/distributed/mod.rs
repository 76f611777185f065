//! Execution of statements that access several replica sets.
//!
//! The session's instance is the [`coordinator`]. It runs the top of the plan with the ordinary
//! executor, and the rest in [`stages`]: each [`fragment`] runs on the leaders of all replica sets.
//! A DML fragment leaves [`held_writes`](super::state::held_writes) there, until they are
//! [applied](crate::transactions::txn::remote::apply). The coordinator sends its own locks and
//! writes to the replica sets as [`shares`].
//!
//! The coordinator reads stored rows itself if it knows their keys or buckets. Its [`reader`] then
//! uses a [`row_cache`], which [`fetch`] fills from the leaders. [`explain`] reports the replica
//! sets and round trips that a statement needs. A large query starts [`streaming`] its rows before
//! it ends. An insert of one row first tries to do without reads, as a [`blind_insert`].

pub mod blind_insert;
pub mod coordinator;
pub mod deferred_fk;
mod direct_load;
pub mod explain;
pub mod fetch;
pub mod fragment;
pub mod reader;
pub mod row_cache;
mod selected_rows;
pub mod shares;
pub mod stages;
pub mod streaming;
