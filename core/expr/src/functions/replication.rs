//! Declarations of the functions of logical replication. They are evaluated through
//! [`crate::context::CatalogFunctions`].
//!
//! A function that returns records yields an array with the text of each.

use basalt_types::SqlType::{Oid, Regclass, Text, TextArray};

use crate::function::Function;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    Function::catalog(6119, "pg_get_publication_tables", &[Text], TextArray),
    Function::catalog(6120, "pg_get_replica_identity_index", &[Regclass], Oid),
];
