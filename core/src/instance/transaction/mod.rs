//! Transactions: what this instance keeps of them as the leader of their rows, what they wait for, and how those with rows in
//! several replica sets commit.

pub mod adoption;
pub mod deadlocks;
pub mod global_snapshot;
pub mod held_back;
pub mod kept;
pub mod large_commit;
pub mod part_query;
pub mod participant;
pub mod reading;
pub mod recovery;
pub mod row_waits;
pub mod two_phase;
