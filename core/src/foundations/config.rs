//! The startup configuration of an instance. Its JSON form is stored in the header of a recording.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::format::FormatRange;
use basalt_base::{SqlResult, limits};
use basalt_catalog::tier::DEFAULT_BUCKET_COUNT;
use basalt_cluster::health::Machine;
use basalt_cluster::parameters::DEGRADED_WRITES;
use basalt_cluster::tiers::{CopyChoices, TierDefinitions};
use basalt_consensus::group::GroupTiming;
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_pgwire::scram;
use basalt_session::settings::InstanceSettings;
use basalt_shard::TURN_ROWS;
use basalt_types::collation::{DatabaseLocale, LOCALES_SINCE, LocaleOptions};
use serde::{Deserialize, Serialize};

/// The configuration of one instance, as given to `basalt run`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The address at which other instances reach this instance.
    pub address: String,
    /// The address for PostgreSQL clients, shown in `_pico_peer_address`.
    pub pg_address: String,
    pub http_address: String,
    /// The addresses of instances to join the cluster through. If there is none other than this
    /// instance's own, the instance bootstraps a new cluster.
    pub peers: Vec<String>,
    pub cluster_name: Option<String>,
    pub instance_name: Option<String>,
    pub replicaset_name: Option<String>,
    pub tier: String,
    /// The tiers that the cluster must have, which are added if it lacks them.
    #[serde(default)]
    pub tiers: TierDefinitions,
    /// The initial replication factor of the default tier, unless `tiers` has one. A cluster with a
    /// lower one refuses the instance.
    pub replication_factor: u8,
    /// Whether `replication_factor` is 1 only because the operator has not chosen any.
    #[serde(default)]
    pub has_default_factor: bool,
    /// The values that cluster-wide parameters have from the start, as if set with `ALTER SYSTEM`.
    /// Used when bootstrapping a cluster. A joining arbiter also uses `degraded_writes`.
    #[serde(default)]
    pub parameters: BTreeMap<String, String>,
    /// The locale of the databases of a cluster that this instance bootstraps.
    #[serde(default)]
    pub locale: InitialLocale,
    /// The instance's failure domain labels. Keys are uppercase.
    pub failure_domain: BTreeMap<String, String>,
    /// The formats of the release that the instance runs. Only tests set other than the default.
    #[serde(default)]
    pub formats: FormatRange,
    /// The text of the host-based authentication rules at startup. With `None`, TCP clients need
    /// their role's password and the admin socket is trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_rules: Option<String>,
    #[serde(default)]
    pub host: Host,
    pub limits: Limits,
    pub times: Times,
}

/// The facts about its surroundings that the process tells an instance at startup.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Host {
    pub machine: Option<Machine>,
    /// Whether the process has a TLS certificate.
    pub has_tls: bool,
}

/// The locale of a new cluster, in the terms of `CREATE DATABASE`. The default sorts by bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitialLocale {
    pub lc_collate: Option<String>,
    pub lc_ctype: Option<String>,
    pub icu_locale: Option<String>,
}

impl InitialLocale {
    /// Returns the locale with these names, or the error of `CREATE DATABASE` for an invalid one.
    pub fn resolve(&self) -> SqlResult<DatabaseLocale> {
        let InitialLocale { lc_collate, lc_ctype, icu_locale } = self.clone();
        let uses_icu = Some(icu_locale.is_some());
        let options = LocaleOptions {
            lc_collate,
            lc_ctype,
            icu_locale,
            uses_icu,
            ..LocaleOptions::default()
        };
        options.apply(&DatabaseLocale::default())
    }
}

impl Config {
    /// Returns the properties that `SHOW` displays.
    pub fn settings(&self) -> InstanceSettings {
        let Limits { memory, connections, .. } = self.limits;
        InstanceSettings { memory_bytes: memory, connections, has_tls: self.host.has_tls }
    }

    /// Returns the definitions of the tiers of a cluster that this instance bootstraps.
    pub fn bootstrap_tiers(&self) -> TierDefinitions {
        let mut tiers = self.tiers.clone();
        let own = tiers.entry(self.tier.clone()).or_default();
        own.replication_factor = own.replication_factor.or(self.copy_choices().replication_factor);
        if own.arbiter != Some(true) {
            own.bucket_count.get_or_insert(self.limits.buckets);
        }
        tiers
    }

    /// Returns the locale of a cluster that this instance bootstraps.
    pub fn bootstrap_locale(&self) -> DatabaseLocale {
        // A test can configure an instance to act as the previous release, which has no locales.
        if self.formats.newest < LOCALES_SINCE {
            return DatabaseLocale::default();
        }
        self.locale.resolve().expect("the locale was checked when the configuration was read")
    }

    /// Returns the operator's choices about copies of rows.
    pub fn copy_choices(&self) -> CopyChoices {
        CopyChoices {
            replication_factor: (!self.has_default_factor).then_some(self.replication_factor),
            degraded_writes: self
                .parameters
                .get(DEGRADED_WRITES)
                .and_then(|text| text.parse().ok()),
        }
    }
}

/// The number of an instance's [connections](Limits::connections) that only superusers may use.
pub const SUPERUSER_RESERVED_CONNECTIONS: usize = 3;

/// The resource limits of an instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// The total memory limit, in bytes, covering rows, indexes, Raft logs, statements and
    /// sessions.
    pub memory: u64,
    /// The size of a WAL segment, in bytes.
    pub wal_segment: u64,
    /// The size of a Raft group's log, in bytes, above which a snapshot is taken and the log is
    /// compacted. The ring retains up to twice this size in memory for lagging followers, and up to
    /// four times for followers that are receiving a snapshot.
    pub log_before_snapshot: u64,
    /// The maximum size of the log before a replica set's newest snapshot, in bytes, from which a
    /// returning follower is served. The size of the data also limits it.
    #[serde(default = "catch_up_log")]
    pub catch_up_log: u64,
    /// The size of a replica set's data, in bytes, above which the log between two snapshots grows
    /// in proportion to the data. The log in memory does not grow.
    pub data_before_log_growth: u64,
    /// The target size of a snapshot chunk, in bytes.
    pub snapshot_chunk: usize,
    /// The maximum number of client connections.
    pub connections: usize,
    /// The maximum size of a client protocol message, in bytes.
    pub message: usize,
    /// The memory that one statement may use for rows and values, in bytes.
    pub statement_memory: usize,
    /// The statement memory use, in bytes, at which operators start spilling to temporary files.
    /// The rest of `statement_memory` is reserved for operators that cannot spill. A transaction
    /// spills its buffered writes at two thirds of this size.
    #[serde(default = "spill_from")]
    pub spill_from: usize,
    /// The maximum total size of temporary files, in bytes.
    #[serde(default = "temporary")]
    pub temporary: u64,
    /// The memory that the statements, transactions, results and prepared statements of all
    /// sessions may use together, in bytes.
    #[serde(default = "working_memory")]
    pub working_memory: usize,
    /// The size of a transaction's record, in bytes, up to which it can be replayed. With 0, none is.
    #[serde(default = "replay_bytes")]
    pub replay_bytes: usize,
    /// Whether new queries do without [tentative](basalt_base::Reservation::TENTATIVE) reservations,
    /// which would reorder the steps of a scripted test.
    #[serde(default)]
    pub skips_tentative_reservations: bool,
    /// The iteration count for hashing new passwords, like PostgreSQL's `scram_iterations`.
    pub scram_iterations: u32,
    /// The amount of uncommitted log, in bytes, above which new writes wait for replication.
    ///
    /// The default is twice the largest write of one statement. That keeps the disks busy, yet
    /// stops a pipelining client from exhausting the memory of a leader that has lost its quorum.
    #[serde(default = "uncommitted_max")]
    pub uncommitted: u64,
    /// The number of rows that a statement or an index build processes per time slice.
    ///
    /// With a value below the default, time also passes between slices, so that a small table in a
    /// simulation behaves like a large table in production.
    #[serde(default = "slice_rows")]
    pub slice_rows: usize,
    /// The maximum number of rows in one log entry, at least 1. Larger commits and bucket
    /// migrations use several entries.
    pub entry_rows: usize,
    /// The approximate number of rows that a leader examines for one page of a remote scan, at
    /// least 1.
    pub page_rows: usize,
    /// The number of buckets in the default tier, unless [`Config::tiers`] has one. Used only when
    /// bootstrapping a cluster.
    pub buckets: u16,
    pub cold: ColdLimits,
}

/// The sizes that govern cold tables, in bytes unless stated otherwise.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ColdLimits {
    /// The total size of the write buffers at which a flush starts.
    pub flush_at: u64,
    /// The total size of the write buffers at which writes stop. They slow down from half of it on.
    pub write_buffer: u64,
    /// The total size of the write buffers from which staged intents are flushed too.
    pub stage_at: u64,
    /// The size of a transaction's buffered writes to cold tables at which they are spilled to
    /// disk.
    pub spill_at: u64,
    /// The size of the rows in memory above which large transactions keep no second copy of any.
    /// The replicas then defer spilled writes, and a rewrite buffers its rows.
    #[serde(default = "never")]
    pub defer_at: u64,
    /// The largest size of the block cache. It is smaller while other uses need the memory.
    pub cache: u64,
    /// The size of a block before compression.
    pub block: usize,
    /// The number of blocks that share an index block and a Bloom filter.
    pub partition_blocks: usize,
    pub file: u64,
    /// The number of keys that a flush or compaction processes per turn while it keeps up.
    pub slice_keys: usize,
}

impl ColdLimits {
    /// Derives the limits for an instance with `memory` bytes of memory, of which the write buffers
    /// get 15% and the cache up to 40%.
    pub fn for_memory(memory: u64) -> ColdLimits {
        let write_buffer = memory / 100 * 15;
        ColdLimits {
            flush_at: write_buffer / 3,
            write_buffer,
            stage_at: write_buffer / 2,
            spill_at: (memory / 16).clamp(4 << 20, 64 << 20),
            defer_at: memory / 2,
            cache: memory / 100 * 40,
            block: 8 << 10,
            partition_blocks: 32,
            file: (memory / 64).clamp(1 << 20, 64 << 20),
            slice_keys: 128,
        }
    }

    /// Returns limits under which a few rows fill several blocks, files and levels, for tests.
    pub fn tiny() -> ColdLimits {
        ColdLimits {
            flush_at: 2 << 10,
            write_buffer: 256 << 10,
            stage_at: 128 << 10,
            spill_at: 4 << 20,
            defer_at: never(),
            cache: 4 << 10,
            block: 256,
            partition_blocks: 4,
            file: 4 << 10,
            slice_keys: 16,
        }
    }
}

fn never() -> u64 {
    u64::MAX
}

fn catch_up_log() -> u64 {
    1 << 40
}

fn replay_bytes() -> usize {
    basalt_session::replay::REPLAY_BYTES
}

fn slice_rows() -> usize {
    SLICE_ROWS
}

/// Returns the default spill threshold: three quarters of the default statement memory limit.
fn spill_from() -> usize {
    192 << 20
}

fn temporary() -> u64 {
    TEMPORARY_MEMORY_MULTIPLE << 30
}

/// The limit on temporary files, as a multiple of the instance's memory limit.
const TEMPORARY_MEMORY_MULTIPLE: u64 = 16;

fn working_memory() -> usize {
    640 << 20
}

fn uncommitted_max() -> u64 {
    2 * limits::WRITE_BYTES_MAX as u64
}

fn drain_timeout() -> Duration {
    Duration::from_millis(2_500)
}

/// The intervals and timeouts of an instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Times {
    pub group: GroupTiming,
    /// The interval between status reports to the ring leader.
    pub report: Duration,
    /// How long a statement waits for a leader before it fails.
    pub leader_wait_timeout: Duration,
    /// How long a prepared participant waits for the coordinator before it asks the primary for the
    /// outcome. The primary waits as long before it redelivers a commit decision.
    pub in_doubt_timeout: Duration,
    /// The interval between attempts to join a cluster.
    pub join_retry: Duration,
    /// How long a stopping instance waits for open transactions.
    #[serde(default = "drain_timeout")]
    pub drain_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            memory: 1 << 30,
            wal_segment: 64 << 20,
            log_before_snapshot: 128 << 20,
            catch_up_log: catch_up_log(),
            data_before_log_growth: 128 << 20,
            snapshot_chunk: 256 << 10,
            connections: 10_000,
            message: 64 << 20,
            statement_memory: 256 << 20,
            spill_from: spill_from(),
            temporary: temporary(),
            working_memory: working_memory(),
            scram_iterations: scram::DEFAULT_ITERATIONS,
            uncommitted: uncommitted_max(),
            slice_rows: slice_rows(),
            replay_bytes: replay_bytes(),
            skips_tentative_reservations: false,
            entry_rows: TURN_ROWS,
            page_rows: 1_024,
            buckets: DEFAULT_BUCKET_COUNT,
            cold: ColdLimits::for_memory(1 << 30),
        }
    }
}

impl Limits {
    /// Returns the bytes of log after which a replica set with `data` bytes of rows and indexes
    /// takes a snapshot. It grows with the data to bound write amplification. However, it stays
    /// within a third of the free memory or an eighth of all memory, whichever is larger. That
    /// bounds the time of a recovery.
    pub fn snapshot_interval(&self, data: u64) -> u64 {
        let proportional = u128::from(self.log_before_snapshot) * u128::from(data)
            / u128::from(self.data_before_log_growth.max(1));
        let recoverable = (self.memory / 8).max(self.memory.saturating_sub(data) / 3);
        let interval = u64::try_from(proportional).unwrap_or(u64::MAX).min(recoverable);
        interval.max(self.log_before_snapshot)
    }

    /// Derives the limits for an instance with `memory` bytes of memory:
    ///
    /// - One statement or transaction may use a quarter of the memory, but at least 16 MiB.
    /// - All sessions together may use two and a half times as much, as far as the rows leave room.
    /// - Spilling starts at three quarters of the statement limit, and temporary files may take 16
    ///   times the memory.
    /// - A Raft log is compacted at an eighth of the memory, clamped to between 8 and 128 MiB.
    pub fn for_memory(memory: u64) -> Limits {
        let defaults = Limits::default();
        let fraction = |n: u64, min: u64| (memory / n).max(min);
        let statement_memory = fraction(4, 16 << 20) as usize;
        Limits {
            memory,
            log_before_snapshot: defaults.log_before_snapshot.min(fraction(8, 8 << 20)),
            statement_memory,
            spill_from: statement_memory / 4 * 3,
            temporary: memory.saturating_mul(TEMPORARY_MEMORY_MULTIPLE),
            working_memory: statement_memory / 2 * 5,
            cold: ColdLimits::for_memory(memory),
            ..defaults
        }
    }
}

impl Times {
    /// Returns the production timings. The election timeout is long enough for a leader to survive
    /// a brief stall, or a round trip of up to 250 ms between data centers.
    ///
    /// All members of a cluster must use the same timings, because a leader's lease relies on the
    /// followers' election timeout.
    pub fn production() -> Times {
        let defaults = Times::default();
        Times { group: GroupTiming { election_ticks: 30, ..defaults.group }, ..defaults }
    }
}

impl Default for Times {
    fn default() -> Times {
        Times {
            group: GroupTiming::default(),
            report: Duration::from_millis(250),
            leader_wait_timeout: Duration::from_secs(10),
            in_doubt_timeout: Duration::from_secs(1),
            join_retry: Duration::from_millis(250),
            drain_timeout: drain_timeout(),
        }
    }
}
