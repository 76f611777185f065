//! Cold tables, which two plans in five use.
//!
//! They need no operations of their own: the plan draws the engine of each table, and all checks apply
//! unchanged. The write buffers, blocks, files and cache are so small that a few rows cause flushes,
//! compactions and cache misses. In some plans, large transactions also spill and stage their writes.

use basalt_core::runtime::Rng;

use super::{ROW_MEMORY, max_rows};
use crate::plan::{COLD_SPILL_BYTES, COLD_TABLES, FLUSH_BYTES, Plan, SLICE_ROWS};
use crate::workload::{ENGINE_CHOICES, Op, SchemaChange};

/// The remainders of the seeds with cold tables, modulo [`PERIOD`].
const COLD_SEEDS: [u64; 2] = [3, 4];
const PERIOD: u64 = 5;
/// The number of rows up to which a table may be flushed after every write.
const SMALL_TABLE_ROWS: u64 = 700;
/// The maximum number of flushes that loading the other rows of the largest table causes.
const FLUSHES_MAX: u64 = 32;
/// The largest flush threshold of a dense plan whose transactions spill.
const DENSE_FLUSH_BYTES_MAX: u64 = 1 << 10;
const BUCKETS_MAX: u64 = 3_000;
/// A scan of a cold table pays for a seek in every bucket. A reduced time slice grows by one row per
/// this many seeks, because each slice costs a pause and statements would otherwise time out.
const SEEKS_PER_SLICE_ROW: u64 = 8;

/// Chooses the engines of the tables of `plan`, if its seed selects that.
pub(super) fn add_to(plan: &mut Plan) {
    let rng = &mut Rng::from_u64(plan.seed).fork(&format!("plan/{}/cold", plan.scenario));
    let rows = max_rows(&plan.clients).saturating_sub(SMALL_TABLE_ROWS);
    let flush_bytes = (128 << rng.below(6)).max(rows * ROW_MEMORY / FLUSHES_MAX);
    if plan.sql.is_some() {
        // Generated programs choose their own engines.
        plan.limits.insert(FLUSH_BYTES.to_owned(), flush_bytes);
        return add_spills(plan, flush_bytes);
    }
    // A tight limit is derived from the size of the rows in memory.
    if !COLD_SEEDS.contains(&(plan.seed % PERIOD)) || plan.tight_limit().is_some() {
        return;
    }
    let tables = (rng.next_u64() | rng.next_u64()) % (1 << ENGINE_CHOICES.len());
    plan.limits.insert(COLD_TABLES.to_owned(), tables);
    plan.limits.insert(FLUSH_BYTES.to_owned(), flush_bytes);
    add_spills(plan, flush_bytes);
    if let Some(slice_rows) = plan.limits.get_mut(SLICE_ROWS) {
        *slice_rows += rows.min(BUCKETS_MAX) / SEEKS_PER_SLICE_ROW;
    }
    for op in plan.clients.iter_mut().flat_map(|client| &mut client.ops) {
        let Op::Schema { change } = op else { continue };
        *change = match *change {
            SchemaChange::AlterLists if rng.below(2) == 0 => SchemaChange::ListsToMemory,
            SchemaChange::AlterListsBack if rng.below(2) == 0 => SchemaChange::ListsToDisk,
            other => other,
        };
    }
}

/// Makes the large transactions of every second plan spill about as often as tables are flushed.
/// The transactions of a dense plan are short, so its tables must be flushed often.
fn add_spills(plan: &mut Plan, mut flush_bytes: u64) {
    let rng = &mut Rng::from_u64(plan.seed).fork(&format!("plan/{}/spill", plan.scenario));
    if rng.below(2) == 0 {
        if plan.scenario.starts_with("hot-") {
            flush_bytes = flush_bytes.min(DENSE_FLUSH_BYTES_MAX);
            plan.limits.insert(FLUSH_BYTES.to_owned(), flush_bytes);
        }
        plan.limits.insert(COLD_SPILL_BYTES.to_owned(), flush_bytes << rng.below(2));
    }
}

/// Returns `plan` as it was before any of its fixed tables was made cold.
pub fn without_cold_tables(mut plan: Plan) -> Plan {
    if plan.limits.remove(COLD_TABLES).is_some() {
        plan.limits.remove(FLUSH_BYTES);
        plan.limits.remove(COLD_SPILL_BYTES);
    }
    for op in plan.clients.iter_mut().flat_map(|client| &mut client.ops) {
        let Op::Schema { change } = op else { continue };
        *change = match *change {
            SchemaChange::ListsToMemory => SchemaChange::AlterLists,
            SchemaChange::ListsToDisk => SchemaChange::AlterListsBack,
            other => other,
        };
    }
    plan
}
