//! Execution of statements that access several replica sets.
//!
//! The session's instance is the [`coordinator`]. It runs the ordinary executor with a [`reader`]
//! over a [`row_cache`], which [`fetch`] fills from the leaders of the replica sets. Each leader
//! reduces its own rows first if the plan has a [`fragment`]. [`explain`] reports the replica sets
//! and round trips that a statement needs.

pub mod coordinator;
pub mod explain;
pub mod fetch;
pub mod fragment;
pub mod reader;
pub mod row_cache;
