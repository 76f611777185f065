//! System catalogs and views, which present the state of the cluster as SQL tables.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`virtual_table`] | the definitions of virtual tables |
//! | [`lookup`] | the keys by which a scan builds only some rows |
//! | [`pg_catalog`] | `pg_catalog`, `information_schema` and the system information functions |
//! | [`system_tables`] | the `_pico_*` tables |
//!
//! # Invariants
//!
//! - Virtual tables are read-only and store nothing. Their rows are computed on each scan.
//! - Rows depend only on the state that the caller passes in.
//!
//! # Boundaries
//!
//! This crate must not know about plans, the executor or storage. It contacts no other instance:
//! the caller collects cluster-wide activity before the scan.

pub mod lookup;
pub mod pg_catalog;
mod plugin_tables;
pub mod system_tables;
pub mod virtual_table;
