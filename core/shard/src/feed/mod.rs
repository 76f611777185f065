//! A replica set's part of the change feed: the committed row changes, ordered by stamp.
//!
//! A *stamp* is a transaction's position in the feed. It is the commit timestamp on the
//! transaction's only or primary participant, or else the highest timestamp in its final votes. All
//! of its replica sets record it under the same stamp. Transactions that conflict have stamps in
//! commit order.
//!
//! While a replication slot exists, each replica stores one [record](FeedRecord) per committed
//! transaction in hidden cold tables, the *segments*. They are part of the replicated state, so
//! snapshots, follower catch-up and repair cover them, and a slot never keeps the WAL from being
//! truncated:
//!
//! ```text
//!   log        Write 70   Prepare   Write 90   End (stamp 80)   Tick 120
//!   segment    70 ─────────────────── 80 ── 90
//!   resolved      70         70         70           90+           120
//! ```
//!
//! The *resolved stamp* is the one up to which the records are final. It is the highest stamp in
//! the applied log, unless a prepared transaction may still commit below that. It depends only on
//! the log, so it holds under every later leader.

mod history;
mod log;
mod record;
mod replaced_rows;

pub use crate::write_orders::{HIDDEN_RANK, hidden_order};
pub use history::{CommitContext, EntryBuilder, LoggedWrites, Origin, RowVersion, WriteHistory};
pub use log::{AppliedEntry, FeedChange, FeedLog, FeedRetention};
pub(crate) use record::FILL_RANK;
pub use record::{ChangePosition, FeedRecord, Previous, RecordKey, RowChange, StagedChanges};
pub use replaced_rows::ReplacedRowReads;
