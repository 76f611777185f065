//! Transactional changes to the catalog: DDL, roles and privileges.
//!
//! A transaction's changes go into a private [draft](basalt_cluster::draft) of the catalog on the
//! session's instance. Replica sets prepare storage for the draft without showing it to anyone
//! else, and one ring entry commits the draft together with the transaction's rows:
//!
//! ```text
//!   session's instance               ring                  each replica set that stores the table
//!   ALTER TABLE  reserve OIDs ─────► draft is open
//!                lock the table ─────────────────────────► writers wait, readers continue
//!                install ────────────────────────────────► build indexes, create private storage
//!                check or rewrite the rows ◄─────────────►
//!   COMMIT       fence, prepare ─────────────────────────► readers wait too
//!                commit ───────────► new catalog ────────► apply the writes, then the definitions
//! ```
//! Until the ring has that entry, no committed row or definition has changed, so a rollback or a
//! crash only has to discard the draft. A change that concerns no existing rows, such as
//! `CREATE TABLE` or `GRANT`, needs no replica set at all. One that takes something away must also
//! be [confirmed](revocation) by the replica sets that could act on it.
//!
//! Outside a transaction block, most work on existing rows is done `online`: the table is locked
//! against writers only after its copy has been filled.
//!
//! | role | modules |
//! |---|---|
//! | the session's instance | [`statement`], [`backfill`], `filler`, `online`, [`commit`] |
//! | | [`databases`], [`deferred_keys`], [`validation`], [`revocation`] |
//! | | [`command`], `index_fill`, `yielding_lock` |
//! | a replica set's leader | [`participant`], [`schema_sync`] |
//! | the ring leader | [`decision`] |
//! | shared | [`roles_and_parameters`] |

pub mod backfill;
pub mod command;
pub mod commit;
pub mod databases;
pub mod decision;
pub mod deferred_keys;
mod draft_steps;
mod filler;
mod index_fill;
pub(crate) mod message;
mod online;
pub mod participant;
pub mod revocation;
pub mod roles_and_parameters;
pub mod schema_sync;
pub mod state;
pub mod statement;
pub mod validation;
mod yielding_lock;
