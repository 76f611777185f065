//! The key under which an instance predicts whether a transaction will use only one replica set.

use basalt_base::DatabaseId;

/// The identity of the transactions that share a prediction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FirstQuery {
    pub database: DatabaseId,
    /// The query ID of the transaction's first query, which ignores literals.
    pub query_id: i64,
    /// Whether the transaction is serializable and `READ ONLY`, and not `REPEATABLE READ`.
    pub is_read_only: bool,
}
