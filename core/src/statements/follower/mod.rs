//! Reads on followers, which sessions request with the `read_preference` setting.
//!
//! A follower applies only committed entries, so its state is always one that the replica set has
//! had. To serve a strictly serializable read, it needs a state that is also recent:
//!
//! ```text
//!   client        follower                         leader
//!   SELECT ─────► read index? ───────────────────► holds its lease
//!                 applies the log up to 70 ◄────── commit index 70
//!   ◄── rows ──── reads at its applied index
//! ```
//!
//! Every write that was acknowledged before the request is then applied here, or at least prepared,
//! and readers wait for prepared writes as they do on the leader. Bucket ownership and table
//! definitions are in the same log, so the ordinary checks apply to them too.
//!
//! | role | modules |
//! |---|---|
//! | the session's instance | [`routing`], [`first_snapshot`], [`explain`], [`selection`](self::state::selection), [`follower_client`](crate::transactions::txn::reads::follower_client) |
//! | the follower | [`follower_read_index`](crate::transactions::txn::reads::follower_read_index), [`on_follower`](crate::statements::query::local::on_follower), `dispatch::follower` |
//!
//! A [`mirror`] is a follower without a log or a vote, which sessions read by default.
//!
//! `docs/cluster/follower-reads.md` describes the guarantees.

pub mod explain;
pub mod first_snapshot;
pub(crate) mod message;
pub mod mirror;
pub mod routing;
pub mod state;
