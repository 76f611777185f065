//! The catalog: definitions of schema objects, roles and privileges, and the rules for changing
//! them.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`catalog`] | name lookup |
//! | [`databases`] | the databases, and the objects that each has for itself |
//! | [`access`] | privileges, their checks, and the statements that change them |
//! | [`ddl`] | resolution of DDL requests into the schema changes that shards apply |
//! | [`event_triggers`] | event triggers, and the commands that fire them |
//! | [`roles`] | roles, their attributes and memberships |
//! | [`statistics`] | the distribution of a table's values, for the optimizer and `pg_stats` |
//! | [`term_statistics`] | the frequencies of the parts of arrays and documents |
//! | [`tier`] | the classes of instances in which tables are placed |
//! | [`transaction_ids`] | the table with which a database tracks its transaction IDs |
//! | [`index_deparse`] | index keys and generated columns as SQL text |
//! | [`stored_tree`] | views, defaults, conditions and routine bodies with their current names |
//! | [`canonical_form`], [`unique_aliases`] | the form in which PostgreSQL prints them |
//!
//! # Invariants
//!
//! - Resolving a DDL request depends only on the request and the catalog, so every instance that
//!   applies it gets the same IDs and definitions.
//! - A session sees the catalog as a view of its database, in which no lookup finds an object of
//!   another database.
//! - Each schema change names the schema version that it builds on.
//!
//! # Boundaries
//!
//! This crate must not know about the parser, stored rows or how the catalog is replicated.
//! `basalt-cluster` embeds the catalog in the state of the ring.

pub mod access;
pub mod canonical_form;
pub mod catalog;
pub mod databases;
pub mod ddl;
pub mod event_triggers;
pub mod index_deparse;
pub mod plugins;
pub mod published_tables;
pub mod replication;
pub mod roles;
pub mod statistics;
pub mod stored_tree;
pub mod term_statistics;
pub mod tier;
pub mod transaction_ids;
pub mod unique_aliases;
