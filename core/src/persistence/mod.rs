//! The storage of the replicas: Raft snapshots, log compaction and tables on disk.

pub(crate) mod cold;
pub(crate) mod replication;
