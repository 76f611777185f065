//! Declarations of the functions of logical replication. They are evaluated through
//! [`crate::context::CatalogFunctions`].
//!
//! A function that returns records yields an array with the text of each.

use basalt_types::SqlType::{Bool, Int4, Name, Oid, PgLsn, Regclass, Text, TextArray, Void};

use crate::function::Function;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    Function::catalog(6119, "pg_get_publication_tables", &[Text], TextArray),
    Function::catalog(6120, "pg_get_replica_identity_index", &[Regclass], Oid),
    Function::catalog(2849, "pg_current_wal_lsn", &[], PgLsn).volatile(),
    Function::catalog(2852, "pg_current_wal_insert_lsn", &[], PgLsn).volatile(),
    Function::catalog(3330, "pg_current_wal_flush_lsn", &[], PgLsn).volatile(),
    Function::catalog(3820, "pg_last_wal_receive_lsn", &[], PgLsn),
    Function::catalog(3821, "pg_last_wal_replay_lsn", &[], PgLsn),
    Function::catalog(3786, "pg_create_logical_replication_slot", &[Name, Name, Bool, Bool], TextArray).volatile(),
    Function::catalog(3780, "pg_drop_replication_slot", &[Name], Void).volatile(),
    Function::catalog(3878, "pg_replication_slot_advance", &[Name, PgLsn], TextArray).volatile(),
    changes(3782, "pg_logical_slot_get_changes"),
    changes(3783, "pg_logical_slot_get_binary_changes"),
    changes(3784, "pg_logical_slot_peek_changes"),
    changes(3785, "pg_logical_slot_peek_binary_changes"),
];

const fn changes(oid: u32, name: &'static str) -> Function {
    Function::catalog(oid, name, &[Name, PgLsn, Int4, TextArray], TextArray).non_strict().volatile()
}
