//! What an instance is told at its start. As JSON it begins a recording.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::limits;
use basalt_consensus::group::GroupTimes;
use basalt_exec::slice::SLICE_ROWS;
use basalt_pgwire::scram;
use serde::{Deserialize, Serialize};

/// Everything `basalt run` says about one instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Where other instances reach this one.
    pub address: String,
    /// Where PostgreSQL clients reach it; shown in `_pico_peer_address`.
    pub pg_address: String,
    pub http_address: String,
    /// Instances to join through. Empty, or only this instance's own address: bootstrap a cluster.
    pub peers: Vec<String>,
    pub cluster_name: Option<String>,
    pub instance_name: Option<String>,
    pub replicaset_name: Option<String>,
    pub tier: String,
    /// Replication factor of the default tier; used by the instance that bootstraps.
    pub replication_factor: u8,
    /// Sorted by key; keys are upper case.
    pub failure_domain: BTreeMap<String, String>,
    pub limits: Limits,
    pub times: Times,
}

/// What bounds an instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Memory of the instance, in bytes: rows and indexes, logs, statements, sessions.
    pub memory: u64,
    /// Size of a segment of the write-ahead log, in bytes.
    pub wal_segment: u64,
    /// Log of a group, in bytes, beyond which a snapshot is taken and the log cut. In memory up to twice as much
    /// stays for followers that are a little behind, and four times for those that are sent a snapshot.
    pub log_before_snapshot: u64,
    /// Target size of a chunk of a snapshot, in bytes.
    pub snapshot_chunk: usize,
    /// Client connections.
    pub connections: usize,
    /// A message of a client, in bytes.
    pub message: usize,
    /// Rows and values a statement may hold at once, in bytes.
    pub statement_memory: usize,
    /// From so many bytes on, a statement writes to temporary files what it can, and keeps the rest of its memory for
    /// what it cannot.
    #[serde(default = "spill_from")]
    pub spill_from: usize,
    /// What temporary files may take on the disk, in bytes.
    #[serde(default = "temporary")]
    pub temporary: u64,
    /// What all statements under way may hold together, in bytes.
    #[serde(default = "statements_memory")]
    pub statements_memory: usize,
    /// Rounds of hashing that a new password takes, as PostgreSQL's `scram_iterations`.
    pub scram_iterations: u32,
    /// Bytes of the log that may wait for a majority before the next write waits too: twice what one
    /// statement may write, so that the disks have enough to do and a client that never waits for its
    /// replies still cannot fill the memory of a leader that nobody confirms.
    #[serde(default = "uncommitted_max")]
    pub uncommitted: u64,
    /// Rows that a statement looks at before others have their turn, and that an index which is being built
    /// takes in a turn. Below the usual number a slice stands for a long one: time passes between two, so
    /// that a small table is to a simulation what a large one is to a cluster.
    #[serde(default = "slice_rows")]
    pub slice_rows: usize,
}

fn slice_rows() -> usize {
    SLICE_ROWS
}

/// Three quarters of what a statement may hold by default.
fn spill_from() -> usize {
    192 << 20
}

fn temporary() -> u64 {
    TEMPORARY_TIMES << 30
}

/// Temporary files may take so many times the memory of the instance.
const TEMPORARY_TIMES: u64 = 16;

fn statements_memory() -> usize {
    512 << 20
}

fn uncommitted_max() -> u64 {
    2 * limits::WRITE_BYTES_MAX as u64
}

/// Periods and patience.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Times {
    pub group: GroupTimes,
    /// Between two reports to the leader of the ring.
    pub report: Duration,
    /// How long a statement waits for a leader before it fails.
    pub statement_patience: Duration,
    /// Between two attempts of an instance to join.
    pub join_retry: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            memory: 1 << 30,
            wal_segment: 64 << 20,
            log_before_snapshot: 128 << 20,
            snapshot_chunk: 256 << 10,
            connections: 10_000,
            message: 64 << 20,
            statement_memory: 256 << 20,
            spill_from: spill_from(),
            temporary: temporary(),
            statements_memory: statements_memory(),
            scram_iterations: scram::DEFAULT_ITERATIONS,
            uncommitted: uncommitted_max(),
            slice_rows: slice_rows(),
        }
    }
}

impl Limits {
    /// Limits for an instance with so many bytes of memory. A statement or transaction may hold a quarter of it, those
    /// under way together half, at least 16 and 32 MiB. Temporary files are written from three quarters of the former
    /// on, and take up to sixteen times the memory. The log of a group is cut at an eighth, from 8 to 128 MiB.
    pub fn of_memory(memory: u64) -> Limits {
        let usual = Limits::default();
        let part = |n: u64, least: u64| (memory / n).max(least);
        let statement_memory = part(4, 16 << 20) as usize;
        Limits {
            memory,
            log_before_snapshot: usual.log_before_snapshot.min(part(8, 8 << 20)),
            statement_memory,
            spill_from: statement_memory / 4 * 3,
            temporary: memory.saturating_mul(TEMPORARY_TIMES),
            statements_memory: (part(2, 32 << 20) as usize).max(2 * statement_memory),
            ..usual
        }
    }
}

impl Times {
    /// As servers have them: a leader stays one on a machine that is busy for a moment, and where answers take up to a
    /// quarter of a second between data centres. All members of a cluster need the same: the lease of a leader counts on
    /// the others' election timeout.
    pub fn of_servers() -> Times {
        let usual = Times::default();
        Times { group: GroupTimes { election_ticks: 30, ..usual.group }, ..usual }
    }
}

impl Default for Times {
    fn default() -> Times {
        Times {
            group: GroupTimes::default(),
            report: Duration::from_millis(250),
            statement_patience: Duration::from_secs(10),
            join_retry: Duration::from_millis(250),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_shared_by_rows_statements_and_logs() {
        let bounds = |memory: u64| {
            let limits = Limits::of_memory(memory);
            let statements = (limits.statement_memory >> 20, limits.statements_memory >> 20);
            (limits.memory >> 20, limits.log_before_snapshot >> 20, statements)
        };
        assert_eq!(bounds(1 << 30), (1024, 128, (256, 512)));
        assert_eq!(bounds(64 << 20), (64, 8, (16, 32)));
        assert_eq!(bounds(1 << 20), (1, 8, (16, 32)));
        assert_eq!(bounds(64 << 30), (64 << 10, 128, (16 << 10, 32 << 10)));
    }
}
