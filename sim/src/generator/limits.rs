//! Generates sizes and timeouts far below the production values.
//!
//! With those values, a test table would leave a few rows in each of 3,000 buckets, every commit
//! would fit in one log entry, and clients would hang up before the server times out.

use basalt_core::consensus::group::GroupTiming;
use basalt_core::runtime::Rng;

use crate::feature::Feature;
use crate::plan::{ClientPlan, Limit, LimitOverrides, Plan, TIGHT_LIMITS, Topology};
use crate::workload::Op;
use crate::workload::greedy;

/// The number of rows that any table may have without the inserts of the fixed operations.
const SETUP_ROWS: u64 = 120;

/// The maximum number of log entries and of pages that the largest table may need. Runs would
/// otherwise be slow, because each costs a round trip.
const ENTRIES_MAX: u64 = 32;
const PAGES_MAX: u64 = 8;
/// The minimum ratio of the in-doubt timeout to the largest one-way latency.
const IN_DOUBT_LATENCY_RATIO: u64 = 25;
/// How long a patient client waits for a response: more than two server timeouts, but less than
/// the bound on response times, because its connection may have died unnoticed.
const PATIENT_MS: u64 = 9_000;
/// The minimum ratio of the election timeout to the largest one-way latency.
const ELECTION_LATENCY_RATIO: u64 = 8;
/// The maximum number of time slices that a statement over the largest table may need, which puts a
/// lower bound on the generated slice size. `CHUNKS_MAX` likewise bounds the number of chunks in a
/// snapshot. Runs would otherwise be slow, because each slice costs a pause and each chunk a round
/// trip.
const SLICES_MAX: u64 = 128;
const CHUNKS_MAX: u64 = 64;
/// The maximum number of snapshots taken while the WAL grows by the size of the largest table.
const SNAPSHOTS_PER_TABLE: u64 = 4;
/// The approximate size of a row in a snapshot, in bytes.
const ROW_BYTES: u64 = 64;
/// The memory that the tables use after setup, in bytes. `ROW_MEMORY` is the memory per added row,
/// including overhead.
const SETUP_MEMORY: u64 = 96 << 10;
pub(super) const ROW_MEMORY: u64 = 230;

pub(super) const SMALL_FILES: [(Limit, u64); 2] =
    [(Limit::WalSegmentBytes, 8 << 10), (Limit::LogBeforeSnapshotBytes, 8 << 10)];

pub(super) fn add_to(plan: &mut Plan, rng: &mut Rng) {
    if plan.has(Feature::MillionRows) {
        // With the default of 128 MiB, the run would never take a snapshot.
        plan.limits =
            [(Limit::WalSegmentBytes, 8 << 20), (Limit::LogBeforeSnapshotBytes, 24 << 20)].into();
        return;
    }
    plan.limits = if plan.is_dense() { dense_limits(plan, rng) } else { paced_limits(plan, rng) };
    // A dense run sends only a part of its operations.
    let rows = if plan.is_dense() { SETUP_ROWS } else { max_rows(&plan.clients) };
    let cancels = plan.has_op(|op| matches!(op, Op::Cancel { .. }));
    for feature in &plan.features {
        let (limit, value) = match feature {
            Feature::SmallEntries => (
                Limit::EntryRows,
                rng.range(1, 8).max((rows - SETUP_ROWS) / ENTRIES_MAX).min(1_000),
            ),
            Feature::SmallSlices => {
                let min = rows.div_ceil(SLICES_MAX);
                // A sorted row counts twice. Sessions also join tables and read the catalog.
                let floor = if plan.has_sessions() { 8 << rng.below(5) } else { 2 };
                (Limit::SliceRows, rng.range(min, min * 8).max(floor))
            }
            Feature::QuerySpills => (Limit::SpillBytes, (2 << (10 + rng.below(5))).max(rows * 16)),
            Feature::SlowCpu => (Limit::TimesSlower, rng.range(2, 6)),
            Feature::TightLimit => generate_tight_limit(plan, rng),
            Feature::Interruptions if !cancels => (Limit::TimeoutMs, rng.range(20, 2_000)),
            _ => continue,
        };
        plan.limits.insert(limit, value);
    }
    if plan.has(Feature::SmallFiles) {
        plan.limits.extend(SMALL_FILES);
    }
    // Transactions spill at the same size as queries. In the other runs, their writes become
    // intents.
    if plan.has(Feature::QuerySpills) && !plan.seed.is_multiple_of(3) {
        plan.limits.insert(Limit::DeferBytes, 0);
    }
    if greedy::suits(plan) && plan.seed.is_multiple_of(2) {
        plan.limits.insert(Limit::WorkingBytes, greedy::WORKING_BYTES);
    }
}

/// Sets the limits that depend on the final list of clients.
pub(super) fn fit_to_clients(plan: &mut Plan, rng: &mut Rng) {
    if plan.has(Feature::Mixed) {
        scale_snapshot_limits(&mut plan.limits, max_rows(&plan.clients));
    }
    if plan.has(Feature::FewConnections) {
        // Any two instances can accept all clients, so a rejected client can connect elsewhere.
        let all: u64 = plan.clients.iter().map(|client| 1 + u64::from(client.followers)).sum();
        let reserved = basalt_core::config::SUPERUSER_RESERVED_CONNECTIONS as u64;
        plan.limits.insert(Limit::Connections, rng.range(all / 2 + 2, all + 2) + reserved);
    }
}

fn dense_limits(plan: &Plan, rng: &mut Rng) -> LimitOverrides {
    let sets = (plan.topology.nodes.len() / plan.topology.replica_set_size()) as u64;
    let mut limits = LimitOverrides::from([
        (Limit::TickMs, 10),
        (Limit::ElectionTicks, 12),
        (Limit::HeartbeatTicks, 4),
        (Limit::JoinRetryMs, 50),
        (Limit::ReportMs, 100),
        (Limit::WalSegmentBytes, 64 << 10),
        (Limit::SnapshotChunkBytes, rng.range(1 << 10, 8 << 10)),
        (Limit::Buckets, sets * rng.range(3, 12)),
        (Limit::PageRows, rng.range(2, 16)),
    ]);
    if !plan.has(Feature::Calm) {
        limits.insert(Limit::LeaderWaitMs, rng.range(1_300, 2_000));
        limits.insert(Limit::InDoubtMs, rng.range(120, 400));
    }
    limits
}

fn paced_limits(plan: &Plan, rng: &mut Rng) -> LimitOverrides {
    let mut limits = generate_base_limits(&plan.topology, rng);
    let sets = plan.topology.nodes.len().div_ceil(plan.topology.replica_set_size()) as u64;
    if rng.below(4) != 0 {
        limits.insert(Limit::Buckets, sets * rng.range(4, 40));
    }
    // A large table keeps the production size, which bounds the work of a turn.
    let page_rows = rng.range(2, 32).max(max_rows(&plan.clients) / PAGES_MAX);
    if rng.below(4) == 0 && page_rows < 1_000 {
        limits.insert(Limit::PageRows, page_rows);
    }
    // Links that stay slow could make every request exceed a short timeout.
    let keeps_timeouts = [Feature::Calm, Feature::Permanent, Feature::PartialHealing];
    if !keeps_timeouts.iter().any(|feature| plan.has(*feature)) && rng.below(2) == 0 {
        let farthest_us = plan.topology.latency_us.iter().flatten().max().copied().unwrap_or(0);
        let in_doubt_ms = rng.range(200, 1_000).max(farthest_us * IN_DOUBT_LATENCY_RATIO / 1_000);
        limits.extend([
            (Limit::LeaderWaitMs, rng.range(2_500, 4_000)),
            (Limit::InDoubtMs, in_doubt_ms),
            (Limit::ClientTimeoutMs, PATIENT_MS),
        ]);
    }
    limits
}

/// Generates size limits and timeouts far below the production values, so that short runs reach
/// their boundaries. Each keeps its default in a third of the seeds, except where the default would
/// only slow the run down.
fn generate_base_limits(topology: &Topology, rng: &mut Rng) -> LimitOverrides {
    let ranges = [
        (Limit::WalSegmentBytes, 16 << 10, 1 << 20),
        (Limit::LogBeforeSnapshotBytes, 8 << 10, 4 << 20),
        (Limit::SnapshotChunkBytes, 64, 64 << 10),
        (Limit::TickMs, 5, 20),
        (Limit::ElectionTicks, 10, 40),
        (Limit::JoinRetryMs, 20, 500),
        (Limit::ReportMs, 50, 1_000),
    ];
    let mut limits = LimitOverrides::new();
    for (name, low, high) in ranges {
        let top = [high, low * 4, low * 16][rng.below(3) as usize].min(high);
        let value = rng.range(low, top);
        if name == Limit::WalSegmentBytes || rng.below(3) != 0 {
            limits.insert(name, value);
        }
    }
    let default = GroupTiming::default();
    let ticks = limits.get(&Limit::ElectionTicks).copied().unwrap_or(default.election_ticks as u64);
    // Send 3 to 8 heartbeats per election timeout, because more would only slow the run down.
    limits.insert(Limit::HeartbeatTicks, (ticks / rng.range(3, 8)).max(1));
    // The election timeout must be much longer than a round trip, or no leader could keep its
    // lease.
    let one_way_us = topology.latency_us.iter().flatten().max().copied().unwrap_or(0);
    let tick_ms = limits.get(&Limit::TickMs).copied().unwrap_or(default.tick.as_millis() as u64);
    if tick_ms * ticks * 1_000 < one_way_us * ELECTION_LATENCY_RATIO {
        limits.insert(Limit::TickMs, (one_way_us * ELECTION_LATENCY_RATIO).div_ceil(ticks * 1_000));
    }
    limits
}

/// Returns an upper bound on the number of rows in any table.
pub(super) fn max_rows(clients: &[ClientPlan]) -> u64 {
    let ops = clients.iter().flat_map(|client| &client.ops);
    SETUP_ROWS + ops.map(|op| op.rows_added()).sum::<u64>()
}

/// Raises the snapshot chunk size and the snapshot interval to suit a table of `rows` rows.
fn scale_snapshot_limits(limits: &mut LimitOverrides, rows: u64) {
    if let Some(chunk) = limits.get_mut(&Limit::SnapshotChunkBytes) {
        *chunk = (*chunk).max(rows * ROW_BYTES / CHUNKS_MAX);
    }
    if let Some(log) = limits.get_mut(&Limit::LogBeforeSnapshotBytes) {
        *log = (*log).max(rows * ROW_BYTES / SNAPSHOTS_PER_TABLE);
    }
}

/// Generates one low resource limit as (name, bytes): for row memory, unreplicated writes, message
/// size or statement memory. The limit is always high enough for setup to succeed.
fn generate_tight_limit(plan: &Plan, rng: &mut Rng) -> (Limit, u64) {
    // The operator's commands and mistakes concern the memory for rows, which is the first limit.
    let has_operator = plan.has(Feature::Mistakes) || plan.has(Feature::Membership);
    let names = &TIGHT_LIMITS[..if has_operator { 1 } else { TIGHT_LIMITS.len() }];
    let (name, clients) = (*rng.choose(names).expect("the list is not empty"), &plan.clients);
    let limit = match name {
        Limit::MemoryBytes => {
            let ops = clients.iter().flat_map(|client| &client.ops);
            let added: u64 = ops.map(|op| op.rows_added() * ROW_MEMORY + op.text_bytes()).sum();
            let max = added / rng.range(1, 8);
            SETUP_MEMORY + rng.below(max + 1)
        }
        Limit::UncommittedBytes => rng.range(512, 8 << 10),
        Limit::MessageBytes => rng.range(4 << 10, 64 << 10),
        _ => rng.range(48 << 10, 160 << 10),
    };
    (name, limit)
}
