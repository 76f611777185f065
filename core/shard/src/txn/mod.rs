//! Transaction building blocks: the hybrid logical clock, log entries, two-phase commit records,
//! read sets and the receipts of forwarded writes.

pub mod commit_history;
pub mod entry;
pub mod hlc;
pub mod ledger;
mod read_index;
pub mod read_set;
pub mod receipts;
pub mod row_patch;

pub use entry::ShardEntry;
pub use hlc::HybridClock;
pub use ledger::Ledger;
pub use read_index::{ReadSource, Revealed};
pub use read_set::ReadSet;
