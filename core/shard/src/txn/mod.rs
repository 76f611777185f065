//! Transaction building blocks: the hybrid logical clock, log entries, two-phase commit records and
//! read sets.

pub mod entry;
pub mod hlc;
pub mod ledger;
pub mod read_set;

pub use entry::ShardEntry;
pub use hlc::HybridClock;
pub use ledger::Ledger;
pub use read_set::{ReadSet, ReadSource};
