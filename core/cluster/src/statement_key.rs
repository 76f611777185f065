//! The identity of a statement in the statistics.

use basalt_base::{DatabaseId, UserId, wire_struct};

/// The identity of a row of `pg_stat_statements`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatementKey {
    pub query_id: i64,
    pub user: UserId,
    pub database: DatabaseId,
}

wire_struct!(StatementKey { query_id, user, database });
