//! The requests about cold files that a follower sends to its leader.

use basalt_base::{LogIndex, wire_enum};

/// A request to another replica of the same replica set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColdRequest {
    /// Reads the chunk of the file `name` that starts at `offset`.
    ReadFile { name: u64, offset: u64 },
    /// Asks for the index of a snapshot that is later than `after`. If there is none, the leader
    /// starts to create one and responds with `Done`.
    FindSnapshot { after: LogIndex },
}

wire_enum!(ColdRequest {
    0 = ReadFile { name, offset },
    1 = FindSnapshot { after },
});
