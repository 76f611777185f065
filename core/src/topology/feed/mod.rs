//! The change feed: all committed transactions of the cluster, in one order.
//!
//! Each replica set [records](basalt_shard::feed) its share of a transaction under the
//! transaction's stamp, and the ring does the same for the
//! [catalog](basalt_cluster::catalog_history). A reader on any instance merges them in rounds:
//!
//! ```text
//!   reader                                  each replica set's leader
//!   choose a stamp T   ◄─────────────────   its clock
//!   read through T     ─────────────────►   logs a tick if it is idle; waits until T is resolved
//!                      ◄─────────────────   pages of records, in stamp order
//!   catch up with the ring, for new replica sets and changes of the catalog
//!   emit the transactions up to T
//! ```
//!
//! Every prefix of the feed has only whole transactions, together with all transactions whose
//! writes they have read or replaced. It therefore satisfies all constraints, however far the
//! clocks of the instances are apart. Transactions that do not depend on each other are in
//! real-time order only to within the clock error.
//!
//! | role | modules |
//! |---|---|
//! | a consumer's instance | [`slots`], [`reader`], [`merge`], `change_merge`, [`span`], [`position`], [`sent_limit`] |
//! | a replica set's leader | [`source`] |
//! | every instance | [`maintenance`] |

mod change_merge;
pub mod maintenance;
pub mod merge;
pub(crate) mod message;
pub mod reader;
pub mod sent_limit;
pub mod slots;
pub mod source;
pub mod span;
pub mod state;

pub use basalt_cluster::feed_position as position;
