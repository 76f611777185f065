//! Changes of the cluster's members and buckets, and the change feed with its publications. This
//! layer runs no statements.

pub(crate) mod feed;
pub(crate) mod governor;
pub(crate) mod membership;
pub(crate) mod publisher;
pub(crate) mod quorum_loss;
pub(crate) mod rebalance;
