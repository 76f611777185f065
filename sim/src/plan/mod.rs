//! A plan: the complete description of a run, including the cluster, the client operations and
//! every fault with its timing.
//!
//! A plan is generated from a seed and a recipe, and the simulator executes only the plan.
//! Shrinking edits plans and failure bundles store them as JSON, so a saved plan is unaffected by
//! changes to the generator. Random choices made during the run, such as latencies and the fate of
//! unsynced writes, come from separate streams named after their component. Removing one fault
//! therefore does not shift the other choices.

pub mod scenario;

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_core::Times;
use basalt_core::config::InitialLocale;
use basalt_core::consensus::group::GroupTiming;
use basalt_core::plugin::abi::simulation::SimulationSpec;
use basalt_core::runtime::Rng;
use basalt_sqlgen::program::concurrent::Workload;
use serde::{Deserialize, Serialize};

use self::scenario::Scenario;
use crate::faults::FaultKind;
use crate::faults::points::Trigger;
use crate::feature::{Feature, Features};
use crate::workload::program::SqlPlan;
use crate::workload::{ENGINE_CHOICES, Op, ReadOptions, SessionOptions, SetupOption, TightLimit};

/// The version of the plan's JSON format.
pub const FORMAT: u32 = 2;

/// The resource limits that a plan may set low enough for instances to reject requests. A plan sets
/// at most one of them.
pub const TIGHT_LIMITS: [Limit; 4] =
    [Limit::MemoryBytes, Limit::UncommittedBytes, Limit::MessageBytes, Limit::StatementBytes];

/// A size or timeout that a plan can override.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    MemoryBytes,
    UncommittedBytes,
    MessageBytes,
    StatementBytes,
    WalSegmentBytes,
    LogBeforeSnapshotBytes,
    SnapshotChunkBytes,
    Connections,
    Buckets,
    /// The rows per log entry.
    EntryRows,
    /// The rows per page of a remote scan.
    PageRows,
    /// The rows per time slice.
    SliceRows,
    /// The memory of all sessions together.
    WorkingBytes,
    /// The memory use at which a statement starts to spill.
    SpillBytes,
    /// The size at which cold tables are flushed. It also makes their blocks and cache small.
    FlushBytes,
    /// The size at which a transaction spills its writes to cold tables.
    ColdSpillBytes,
    /// The size of the rows in memory above which spilled writes to them are deferred.
    DeferBytes,
    TickMs,
    ElectionTicks,
    HeartbeatTicks,
    JoinRetryMs,
    ReportMs,
    LeaderWaitMs,
    InDoubtMs,
    /// The clients' statement, lock and idle-in-transaction timeouts.
    TimeoutMs,
    /// How long clients wait for a response while faults are active.
    ClientTimeoutMs,
    /// The factor by which all CPUs are slower than the one on which work costs were measured.
    TimesSlower,
}

/// The limits that differ from their production defaults.
pub type LimitOverrides = BTreeMap<Limit, u64>;

/// The constraints under which a seed draws its features.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    pub with: Features,
    pub without: Features,
    /// The kinds and groups of statements that generated programs leave out.
    pub omitted_sql: Vec<String>,
}

impl Recipe {
    /// Returns the recipe that requires `features` and leaves all others to the seed.
    pub fn with(features: &[Feature]) -> Recipe {
        Recipe { with: features.iter().copied().collect(), ..Recipe::default() }
    }

    /// Returns the recipe that allows only `features` and their needs.
    pub fn only(features: &[Feature]) -> Recipe {
        let needed: Features = features.iter().flat_map(|feature| feature.with_needs()).collect();
        let without = Feature::ALL.iter().copied().filter(|feature| !needed.contains(feature));
        Recipe { without: without.collect(), ..Recipe::with(features) }
    }
}

/// The timeouts of the instances in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServerTimeouts {
    pub leader_wait_ms: u64,
    pub in_doubt_ms: u64,
}

impl ServerTimeouts {
    /// Returns the timeouts that `limits` sets, or else the production defaults.
    pub fn of(limits: &LimitOverrides) -> ServerTimeouts {
        let default = Times::default();
        let ms = |name: Limit, default: Duration| {
            limits.get(&name).copied().unwrap_or(default.as_millis() as u64)
        };
        ServerTimeouts {
            leader_wait_ms: ms(Limit::LeaderWaitMs, default.leader_wait_timeout),
            in_doubt_ms: ms(Limit::InDoubtMs, default.in_doubt_timeout),
        }
    }
}

/// All the inputs that determine a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub format: u32,
    pub seed: u64,
    pub recipe: Recipe,
    pub features: Features,
    /// The duration of the fault phase, which starts once the cluster is set up.
    pub chaos_ms: u64,
    /// The time that clients have to finish after the faults are healed.
    pub heal_ms: u64,
    pub topology: Topology,
    pub limits: LimitOverrides,
    /// The [fixed tables](ENGINE_CHOICES) that start as cold tables.
    pub cold_tables: Vec<String>,
    pub clients: Vec<ClientPlan>,
    pub faults: Vec<Fault>,
    /// If not empty, only a subset of the instances (the *core*) is healed after the fault phase:
    /// the shortest prefix of this list that holds a quorum of every group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub core: Vec<u16>,
    /// The names of the planted bugs.
    pub canaries: Vec<String>,
    /// The generated SQL programs, if the run has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql: Option<SqlPlan>,
    /// The plugin to install, with its clients and invariants, if the run has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin: Option<SimulationSpec>,
    /// The tables and writers that the consumers of the change feed observe, if the run has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feed: Option<SimulationSpec>,
    /// The generated transactions on shared tables, if the run has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<Workload>,
    /// The scenario that replaces the fixed tables and the timed fault phase, if the run has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scenario: Option<Scenario>,
}

/// The instances of a cluster, their data centers and the latencies between them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Topology {
    /// The data center of each instance.
    pub nodes: Vec<u8>,
    /// The number of members in a full replica set. Additional instances form further replica sets,
    /// which own their share of the buckets.
    pub replication_factor: u8,
    /// The one-way latency between each pair of data centers, in microseconds. The diagonal is the
    /// latency within a data center.
    pub latency_us: Vec<Vec<u64>>,
    /// The tier of each instance. Instances beyond the end of the list are in the default tier.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tiers: Vec<NodeTier>,
}

/// The tier of an instance. All tiers but that of the arbiter have the same replication factor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeTier {
    #[default]
    Default,
    /// A second tier with buckets, which stores some of the tables.
    Cold,
    Compute,
    /// The tier of one instance, which is alone in its data center.
    Arbiter,
}

impl Topology {
    /// Returns `instances` instances in one data center.
    pub fn local(instances: usize, replication_factor: u8) -> Topology {
        let (nodes, latency_us) = (vec![0; instances], vec![vec![100]]);
        Topology { nodes, replication_factor, latency_us, tiers: Vec::new() }
    }

    /// Picks one of the data centers.
    pub fn random_dc(&self, rng: &mut Rng) -> u8 {
        rng.below(self.dcs().into()) as u8
    }

    pub fn tier_of(&self, node: u16) -> NodeTier {
        self.tiers.get(usize::from(node)).copied().unwrap_or_default()
    }

    pub fn has_arbiter(&self) -> bool {
        self.tiers.contains(&NodeTier::Arbiter)
    }

    /// Returns the number of full replica sets that own buckets once they are balanced.
    pub fn storage_sets(&self) -> usize {
        let is_empty = |tier: &&NodeTier| matches!(tier, NodeTier::Compute | NodeTier::Arbiter);
        (self.nodes.len() - self.tiers.iter().filter(is_empty).count()) / self.replica_set_size()
    }

    pub fn in_dc(&self, dc: u8) -> impl Iterator<Item = u16> + '_ {
        (0u16..).zip(&self.nodes).filter(move |(_, its)| **its == dc).map(|(node, _)| node)
    }

    /// Returns the largest one-way latency, in nanoseconds.
    pub fn latency_ns_max(&self) -> u64 {
        1_000 * self.latency_us.iter().flatten().max().copied().unwrap_or(0)
    }

    pub fn dcs(&self) -> u8 {
        self.latency_us.len() as u8
    }

    /// Returns whether every replica set can have exactly one member in each data center.
    pub fn has_one_in_each_dc(&self) -> bool {
        let dcs = usize::from(self.dcs());
        self.has_arbiter() || dcs == self.replica_set_size() && self.nodes.len().is_multiple_of(dcs)
    }

    /// Returns whether the cluster has more than one replica set.
    pub fn has_several_sets(&self) -> bool {
        self.nodes.len() > self.replica_set_size()
    }

    /// Returns the number of members in a full replica set.
    pub fn replica_set_size(&self) -> usize {
        usize::from(self.replication_factor).min(self.nodes.len()).max(1)
    }

    /// Returns the number of arbitrary instances that can be lost without losing any quorum.
    ///
    /// A group of 2f + 1 or 2f + 2 members tolerates f failures. The smallest replica set
    /// determines the result, because any instance may end up in it, depending on the join order.
    pub fn tolerated_failures(&self) -> usize {
        if self.has_arbiter() {
            return 1;
        }
        let rest = self.nodes.len() % self.replica_set_size();
        let smallest = if rest == 0 { self.replica_set_size() } else { rest };
        (smallest - 1) / 2
    }
}

/// One client's data center, operations and pacing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientPlan {
    pub dc: u8,
    /// The average think time between operations during the fault phase.
    pub think_us: u64,
    pub ops: Vec<Op>,
    /// The number of follower clients, which read each of this client's writes just after it is
    /// sent, on the same instance.
    #[serde(default)]
    pub followers: u8,
    /// The only instance that the client connects to, or `None` for any instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stays_on: Option<u16>,
}

impl ClientPlan {
    /// Creates a client without followers that connects to any instance.
    pub fn new(dc: u8, think_us: u64, ops: Vec<Op>) -> ClientPlan {
        ClientPlan { dc, think_us, ops, followers: 0, stays_on: None }
    }

    /// Returns whether this client uses list-append transactions, stale reads, sequences or foreign
    /// keys. Such clients start last, so that they do not shift the IDs of the others.
    pub fn starts_last(&self) -> bool {
        self.ops.iter().any(|op| {
            matches!(op, Op::Transaction(_) | Op::StaleRead { .. }) || op.uses_sequence_or_fk()
        })
    }
}

/// One occurrence of a fault. The meaning of `nodes`, `peers` and `amount` depends on the kind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    pub kind: FaultKind,
    /// The start time, relative to the start of the fault phase.
    pub at_ms: u64,
    /// The duration, or `None` for a permanent fault. For a power failure it is measured from the
    /// moment when power is lost.
    pub for_ms: Option<u64>,
    pub nodes: Vec<u16>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<u16>,
    pub amount: u64,
    /// The point for which the fault waits after `at_ms`, if it is a deviation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<Trigger>,
}

impl Fault {
    /// Creates a temporary fault of `nodes`, without peers and with an `amount` of 1.
    pub fn new(kind: FaultKind, at_ms: u64, for_ms: u64, nodes: &[u16]) -> Fault {
        let (for_ms, nodes) = (Some(for_ms), nodes.to_vec());
        Fault { kind, at_ms, for_ms, nodes, peers: Vec::new(), amount: 1, trigger: None }
    }

    /// Creates a deviation with an `amount` of 0, which waits from the start of the fault phase on.
    /// Its instance is a placeholder, because the point determines the target.
    pub fn at_point(kind: FaultKind, trigger: Trigger, for_ms: u64) -> Fault {
        Fault { amount: 0, trigger: Some(trigger), ..Fault::new(kind, 0, for_ms, &[0]) }
    }

    /// Creates a temporary fault of the links from `nodes` to `peers`, with an `amount` of 1.
    pub fn between(
        kind: FaultKind,
        at_ms: u64,
        for_ms: u64,
        nodes: &[u16],
        peers: &[u16],
    ) -> Fault {
        Fault { peers: peers.to_vec(), ..Fault::new(kind, at_ms, for_ms, nodes) }
    }

    /// Returns the instances that are unavailable while the fault lasts. For a one-way partition
    /// this is the smaller side, and it is empty if an indirect route remains.
    pub fn unavailable_nodes(&self) -> &[u16] {
        match self.kind {
            FaultKind::NetBridge | FaultKind::NetRing => &[],
            FaultKind::NetOneWay if self.peers.len() < self.nodes.len() => &self.peers,
            _ => &self.nodes,
        }
    }

    /// Describes the fault in one line for the event log.
    pub fn describe(&self) -> String {
        let names =
            |list: &[u16]| list.iter().map(|n| format!("n{}", n + 1)).collect::<Vec<_>>().join(",");
        let mut text = format!("{} on {}", self.kind.name(), names(&self.nodes));
        if let Some(Trigger { point, skip, .. }) = &self.trigger {
            text = format!("{} at {point}, skipping {skip}", self.kind.name());
        }
        if !self.peers.is_empty() {
            text += &format!(" against {}", names(&self.peers));
        }
        match self.for_ms {
            Some(ms) => text += &format!(", {ms} ms, amount {}", self.amount),
            None => text += &format!(", permanent, amount {}", self.amount),
        }
        text
    }
}

impl Plan {
    /// Returns the locale of the cluster and of its references. Half of the runs with generated
    /// programs have a language, which the previous release does not support.
    pub fn locale(&self) -> InitialLocale {
        let has_language =
            self.has(Feature::Programs) && !self.has(Feature::Upgrade) && self.seed % 2 == 1;
        let lc_collate = has_language.then(|| "en_US.UTF-8".to_owned());
        InitialLocale { lc_collate, ..InitialLocale::default() }
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("a plan is serializable")
    }

    pub fn from_json(text: &str) -> Result<Plan, String> {
        let plan: Plan = serde_json::from_str(text).map_err(|e| format!("invalid plan: {e}"))?;
        if plan.format != FORMAT {
            return Err(format!("unsupported plan format {}, expected {FORMAT}", plan.format));
        }
        // These mistakes in an edited plan would otherwise be reported as a crash of the server.
        let topology = &plan.topology;
        let mut targets =
            plan.faults.iter().flat_map(|fault| fault.nodes.iter().chain(&fault.peers));
        if let Some(node) = targets.find(|node| usize::from(**node) >= topology.nodes.len()) {
            return Err(format!("invalid plan: node {node} of a fault is not in the topology"));
        }
        let mut dcs = topology.nodes.iter().chain(plan.clients.iter().map(|client| &client.dc));
        if let Some(dc) = dcs.find(|dc| **dc >= topology.dcs()) {
            return Err(format!("invalid plan: data center {dc} is not in latency_us"));
        }
        if plan.has(Feature::Ballast) && !plan.limits.contains_key(&Limit::MemoryBytes) {
            return Err("invalid plan: ballast needs the limit memory_bytes".to_owned());
        }
        Ok(plan)
    }

    /// Returns the resource limit that this plan sets low on purpose, if any.
    pub fn tight_limit(&self) -> Option<TightLimit> {
        let name = TIGHT_LIMITS.into_iter().find(|name| self.limits.contains_key(name))?;
        let bytes = self.limits[&name];
        Some(match name {
            Limit::MemoryBytes => TightLimit::Rows,
            Limit::UncommittedBytes => TightLimit::Unreplicated,
            Limit::MessageBytes => TightLimit::Message { bytes },
            _ => TightLimit::Statement,
        })
    }

    /// Returns the optional tables and settings that this plan needs during setup.
    pub fn setup_options(&self) -> Vec<SetupOption> {
        let all = [
            (SetupOption::Bulk, self.has_op(|op| matches!(op, Op::BatchRewrite { .. }))),
            (SetupOption::SequenceAndForeignKey, self.has_op(|op| op.uses_sequence_or_fk())),
            (SetupOption::Events, self.has_op(|op| op.uses_notifications())),
            (SetupOption::Statistics, self.has_op(|op| matches!(op, Op::Statistics { .. }))),
            (SetupOption::Keyless, self.has(Feature::Keyless)),
            (SetupOption::ShardedItems, self.has(Feature::GlobalIndex)),
            (SetupOption::GlobalTables, self.has(Feature::GlobalTables)),
            (
                SetupOption::ColdTables,
                self.topology.tiers.contains(&NodeTier::Cold) && !self.has(Feature::TierOutage),
            ),
            (SetupOption::Homes, self.has(Feature::Homes)),
            (SetupOption::Mirrors, self.has(Feature::Mirrors)),
            (SetupOption::SpreadHome, self.has(Feature::SpreadHome)),
            (
                SetupOption::MovingBuckets,
                self.has(Feature::Paced)
                    && (self.has(Feature::Moves) || self.has(Feature::Membership)),
            ),
            (SetupOption::Vacancies, self.has(Feature::Membership) && self.is_one_plain_set()),
            (SetupOption::ImpatientMoves, self.has(Feature::ImpatientMoves)),
            (SetupOption::RedundantWrites, self.has(Feature::RedundantWrites)),
            (SetupOption::FixedLeaders, self.faults.is_empty() && self.topology.has_several_sets()),
        ];
        let cold = ENGINE_CHOICES.map(|table| (SetupOption::Vinyl(table), self.is_cold(table)));
        all.into_iter().chain(cold).filter(|(_, needed)| *needed).map(|(extra, _)| extra).collect()
    }

    /// Returns whether `table`, one of [`ENGINE_CHOICES`], starts as a cold table.
    pub fn is_cold(&self, table: &str) -> bool {
        self.cold_tables.iter().any(|cold| cold == table)
    }

    /// Returns the session options for this plan's clients.
    pub fn session_options(&self) -> SessionOptions {
        SessionOptions {
            has_password: self.has(Feature::Passwords),
            tight_limit: self.tight_limit(),
            timeout_ms: self.limits.get(&Limit::TimeoutMs).copied(),
            response_timeout_ms: self.limits.get(&Limit::ClientTimeoutMs).copied(),
            may_be_canceled: self.has_op(|op| matches!(op, Op::Cancel { .. })),
            // A leader in format 4 does not report the values that a statement has drawn.
            takes_numbers: self.has_op(|op| op.uses_sequence_or_fk())
                && !self.has(Feature::Upgrade),
            reads: self.has(Feature::FollowerReads).then(ReadOptions::default),
        }
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns whether the run has clients other than those of the fixed operations.
    pub fn has_sessions(&self) -> bool {
        self.features.iter().any(|feature| feature.has_sessions())
    }

    /// Returns whether this is a short, dense run. Its buckets are balanced before the clients
    /// start, its stores and disks are verified often, and its clients stop when the faults heal.
    pub fn is_dense(&self) -> bool {
        !self.has(Feature::Paced)
    }

    /// Returns whether the tables of `feed` only accompany other workloads, so that one slow writer
    /// and one subscriber suffice.
    pub fn has_light_feed(&self) -> bool {
        self.features.iter().filter(|feature| feature.is_workload()).count() > 1
            && !self.has(Feature::ChangeOrder)
            && !self.has(Feature::Subscription)
    }

    /// Returns the election timeout of the instances.
    pub fn election_ms(&self) -> u64 {
        let default = GroupTiming::default();
        let limit = |limit, default| self.limits.get(&limit).copied().unwrap_or(default);
        limit(Limit::TickMs, default.tick.as_millis() as u64)
            * limit(Limit::ElectionTicks, default.election_ticks as u64)
    }

    /// Returns whether any client has an operation that satisfies the predicate.
    pub fn has_op(&self, predicate: impl Fn(&Op) -> bool) -> bool {
        self.clients.iter().flat_map(|client| &client.ops).any(predicate)
    }

    /// Returns whether `node` first starts during the fault phase.
    pub fn joins_late(&self, node: u16) -> bool {
        let joins = |fault: &&Fault| fault.kind == FaultKind::LateJoin;
        self.faults.iter().filter(joins).any(|fault| fault.nodes.contains(&node))
    }

    /// Returns whether all instances form one replica set, without an arbiter.
    pub fn is_one_plain_set(&self) -> bool {
        self.topology.tiers.is_empty() && !self.topology.has_several_sets()
    }

    /// Returns the instances that permanent faults make unavailable, in ascending order. The
    /// liveness check and the final reads do not rely on them.
    pub fn permanently_lost(&self) -> Vec<u16> {
        let mut lost: Vec<u16> = self
            .faults
            .iter()
            .filter(|fault| fault.for_ms.is_none())
            .flat_map(|fault| fault.unavailable_nodes().iter().copied())
            .collect();
        lost.sort_unstable();
        lost.dedup();
        lost
    }
}
