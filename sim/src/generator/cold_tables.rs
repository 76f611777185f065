//! Cold tables.
//!
//! They need no operations of their own: the plan draws the engine of each table, and all checks
//! apply unchanged. The write buffers, blocks, files and cache are so small that a few rows cause
//! flushes, compactions and cache misses. In some plans, large transactions also spill and stage
//! their writes.

use basalt_core::runtime::Rng;

use super::limits::{ROW_MEMORY, max_rows};
use crate::feature::Feature;
use crate::plan::{Limit, Plan};
use crate::workload::ENGINE_CHOICES;

/// The number of rows up to which a table may be flushed after every write.
const SMALL_TABLE_ROWS: u64 = 700;
/// The maximum number of flushes that loading the other rows of the largest table causes.
const FLUSHES_MAX: u64 = 32;
/// The largest flush threshold of a dense plan whose transactions spill.
const DENSE_FLUSH_BYTES_MAX: u64 = 1 << 10;

/// Chooses the engines of the tables of `plan`, if it has cold tables.
pub(super) fn add_to(plan: &mut Plan, rng: &mut Rng) {
    // Generated programs always choose their own engines.
    if !plan.has(Feature::ColdTables) && !plan.has(Feature::Programs) {
        return;
    }
    let rows = max_rows(&plan.clients).saturating_sub(SMALL_TABLE_ROWS);
    let mut flush_bytes = (128 << rng.below(6)).max(rows * ROW_MEMORY / FLUSHES_MAX);
    if plan.has(Feature::WriteSpills) {
        if plan.is_dense() {
            flush_bytes = flush_bytes.min(DENSE_FLUSH_BYTES_MAX);
        }
        plan.limits.insert(Limit::ColdSpillBytes, flush_bytes << rng.below(2));
    }
    plan.limits.insert(Limit::FlushBytes, flush_bytes);
    if !plan.has(Feature::ColdTables) {
        return;
    }
    // Other tables become cold through a default of the role, which the sessions would inherit.
    let is_cold = |table: &&str| rng.below(4) != 0 && !(*table == "others" && plan.has_sessions());
    plan.cold_tables = ENGINE_CHOICES.into_iter().filter(is_cold).map(str::to_owned).collect();
}
