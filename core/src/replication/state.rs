//! The state of the replication subsystem, apart from the replicas themselves.

use super::catch_up::CatchUpState;
use super::persist::RaftPersistence;
use super::snapshot::state::SnapshotState;

/// The write-ahead log and the snapshots of an instance's Raft groups.
#[derive(Default)]
pub struct ReplicationState {
    pub persistence: RaftPersistence,
    pub snapshots: SnapshotState,
    pub catch_up: CatchUpState,
}
