//! The prediction that the changes of a statement will not fit in its memory.
//!
//! The optimizer's estimates are too rough for this. They guess the selectivity of most conditions,
//! and know nothing of the size of new values. The statement's own expressions are therefore
//! evaluated for a sample: the rows in a few buckets of the local replica, or the ends of a series.
//!
//! The result errs on the low side, because the form for [oversized](Prepared::is_oversized)
//! statements is slower and conflicts more. The rows of a join or an aggregate count as none.

use std::cell::RefCell;

use basalt_base::BucketId;
use basalt_expr::context::with_detached_context;
use basalt_expr::{EvalContext, Expr};
use basalt_plan::logical::Series;
use basalt_plan::physical::TableScan;
use basalt_plan::selectivity::KnownValues;
use basalt_plan::{Physical, Plan, Prepared};
use basalt_runtime::Rng;
use basalt_session::SessionContext;
use basalt_types::{Datum, RowRef};

use super::distributed::stages::distribute;
use crate::context::state::{InstanceHandle, State};
use crate::transactions::analyze::sample::scan_buckets;

/// The intended number of keys in the sample of a table.
const SAMPLE_KEYS: u64 = 256;
/// A sample has at most one in this many buckets.
const STRIDE_MIN: u64 = 8;
/// The number of changes that a sample must have in order not to be a matter of chance.
const SAMPLED_CHANGES_MIN: usize = 8;
/// A scan is sampled if its stored rows take more than the memory limit divided by this number. Its
/// rows may be compressed, and the statement may enlarge them.
const GROWTH_MAX: f64 = 64.0;
/// The number of rows from which a series is sampled.
const SERIES_ROWS_MIN: f64 = 100.0;
/// The budget of evaluation steps for one row, and the steps that cost as much as reading a row.
const STEPS_MAX: u64 = 100_000;
const STEPS_PER_ROW: u64 = 1_000;
/// The memory of a change besides its values, and of a value besides its contents, in bytes.
const WRITE_BYTES: usize = 16;
const DELETE_BYTES: usize = 56;
const VALUE_BYTES: usize = 4;
/// The memory of a narrow row once the commit has decoded its write, in bytes.
const WRITE_BYTES_MIN: usize = 96;

/// Returns whether the changes of `prepared` are expected to exceed the memory of a statement.
pub async fn exceeds_memory(
    instance: &InstanceHandle,
    prepared: &Prepared,
    params: &[Datum],
    context: &SessionContext,
) -> bool {
    // The size of a query's result says nothing about the changes in its `WITH` clause.
    if !prepared.is_unbounded(&prepared.plan) {
        return false;
    }
    let (limit, now) = {
        let env = &instance.borrow().env;
        (env.config.limits.statement_memory as f64, env.now.wall.since_2000())
    };
    let (values, rng) = (KnownValues { params, now }, RefCell::new(Rng::from_u64(0)));
    let estimator = Estimator { plan: &prepared.plan, values, context, rng };
    // The bytes for the rows of this replica set, and for those of all.
    let (mut local, mut total) = (0.0, 0.0);
    // Each node has the operators above it, the topmost first.
    let mut pending = Vec::from_iter(prepared.plan.source().map(|source| (source, Vec::new())));
    while let Some((node, mut above)) = pending.pop() {
        match node {
            Physical::Project { input, .. }
            | Physical::Filter { input, .. }
            | Physical::Sort { input, .. } => {
                above.push(node);
                pending.push((&**input, above));
            }
            Physical::Append { left, right } => {
                pending.extend([(&**left, above.clone()), (&**right, above)]);
            }
            Physical::Series(series) => {
                let bytes = estimator.series_bytes(series, &above).unwrap_or(0.0);
                (local, total) = (local + bytes, total + bytes);
            }
            Physical::Scan(scan) => {
                let plan = SamplePlan::new(&instance.borrow(), scan, limit);
                let Some(plan) = plan else { continue };
                let bytes = estimator.scan_bytes(instance, scan, plan, &above).await.unwrap_or(0.0);
                (local, total) = (local + bytes, total + bytes * plan.cluster_scale);
            }
            _ => {}
        }
    }
    // A statement that writes at the owners of its rows has the whole limit on each of them.
    let is_divided = || {
        let distributed = distribute(&instance.borrow().replicas, prepared, context, false);
        distributed.is_some_and(|plan| plan.access.writes_at_owners)
    };
    local > limit || total > limit && !is_divided()
}

/// The buckets of the local replica that make up the sample of a table.
#[derive(Clone, Copy)]
struct SamplePlan {
    /// The IDs of the buckets are the multiples of this number.
    stride: u64,
    /// The ratio of the replica's buckets to the sampled ones.
    bucket_scale: f64,
    /// The number of keys on the replica.
    keys: u64,
    /// The ratio of the cluster's rows to those of the replica.
    cluster_scale: f64,
}

impl SamplePlan {
    /// Returns the sample for `scan`, or `None` if that reads too little to reach `limit` bytes, or
    /// if no buckets stand for its rows.
    fn new(state: &State, scan: &TableScan, limit: f64) -> Option<SamplePlan> {
        let (shard, id) = (state.replicas.shard.as_ref()?, scan.table.id);
        let cluster_scale = state.replicas.scale_of(&scan.table)?;
        let is_whole = scan.access.is_sequential();
        let share = if is_whole { 1.0 } else { scan.estimate.rows / scan.table_rows.max(1.0) };
        let bytes = shard.store.table_size(id) as f64 * cluster_scale * share;
        if bytes * GROWTH_MAX < limit || !scan.access.reads_all_buckets() {
            return None;
        }
        let buckets = shard.store.buckets_from(id, BucketId(0));
        let buckets = Vec::from_iter(buckets.filter(|bucket| shard.ledger.owns(*bucket)));
        let (keys, count) = (shard.store.table_keys(id), buckets.len() as u64);
        let stride = (keys / SAMPLE_KEYS).min(count).max(STRIDE_MIN);
        let sampled = buckets.iter().filter(|bucket| u64::from(bucket.0) % stride == 0).count();
        let bucket_scale = count as f64 / sampled.max(1) as f64;
        (count >= STRIDE_MIN).then_some(SamplePlan { stride, bucket_scale, keys, cluster_scale })
    }
}

/// The evaluator of a statement's expressions for sampled rows. It has no catalog, so a function
/// with a side effect fails instead of running, and its value counts as NULL.
struct Estimator<'a> {
    plan: &'a Plan,
    values: KnownValues<'a>,
    context: &'a SessionContext,
    rng: RefCell<Rng>,
}

impl Estimator<'_> {
    /// Returns the memory of the changes for the rows of `series`, or `None` if they are unknown or
    /// few.
    fn series_bytes(&self, series: &Series, above: &[&Physical]) -> Option<f64> {
        let rows = self.values.series_rows(series).filter(|rows| *rows >= SERIES_ROWS_MIN)?;
        let mut bytes = 0;
        for end in [&series.start, &series.stop] {
            let row = vec![self.values.value_of(end)?];
            bytes += self.evaluate(|eval| self.change_bytes(row, above, eval)).unwrap_or(0);
        }
        Some(rows * bytes as f64 / 2.0)
    }

    /// Returns the memory of the changes for the local rows of `scan`, or `None` if the sample
    /// fails or has too few of them.
    async fn scan_bytes(
        &self,
        instance: &InstanceHandle,
        scan: &TableScan,
        plan: SamplePlan,
        above: &[&Physical],
    ) -> Option<f64> {
        let change_bytes = |stored: &[u8], eval: &EvalContext<'_>| -> Option<usize> {
            let row = RowRef::new(&scan.layout, stored).ok()?.datums().ok()?;
            let mut conditions = scan.enforced.iter().chain(&scan.filter);
            conditions.all(|condition| may_hold(condition, &row, eval)).then_some(())?;
            let output = scan.columns.iter().map(|at| row.get(usize::from(*at)).cloned());
            self.change_bytes(output.collect::<Option<_>>()?, above, eval)
        };
        let (mut keys, mut changes, mut bytes) = (0_u64, 0_usize, 0_usize);
        let mut visit = |_: &[u8], stored: Option<&[u8]>| {
            keys += 1;
            let Some(stored) = stored else { return 1 };
            let (change, steps) =
                self.evaluate(|eval| (change_bytes(stored, eval), eval.budget.spent()));
            changes += usize::from(change.is_some());
            bytes += change.unwrap_or(0);
            scan.table.columns.len() + stored.len() / 1_024 + (steps / STEPS_PER_ROW) as usize
        };
        scan_buckets(instance, &scan.table, plan.stride, &mut visit).await?;
        // Both are too high at times: the first if the buckets differ in size, and the second for
        // the old versions in a cold table.
        let scale = plan.bucket_scale.min(plan.keys as f64 / keys.max(1) as f64);
        (changes >= SAMPLED_CHANGES_MIN).then_some(bytes as f64 * scale)
    }

    /// Returns the memory of the change for `row` after the operators `above`, or `None` if they
    /// discard it.
    fn change_bytes(
        &self,
        mut row: Vec<Datum>,
        above: &[&Physical],
        eval: &EvalContext<'_>,
    ) -> Option<usize> {
        let value = |expr: &Expr, row: &[Datum]| expr.eval(&row, eval).unwrap_or(Datum::Null);
        for node in above.iter().rev() {
            match node {
                Physical::Project { exprs, .. } => {
                    row = exprs.iter().map(|expr| value(expr, &row)).collect();
                }
                Physical::Filter { condition, .. } if !may_hold(condition, &row, eval) => {
                    return None;
                }
                _ => {}
            }
        }
        let mut new = row.clone();
        match self.plan {
            Plan::Delete(_) => return Some(DELETE_BYTES),
            Plan::Update(update) => {
                for (column, expr) in &update.assignments {
                    *new.get_mut(usize::from(*column))? = value(expr, &row);
                }
            }
            _ => {}
        }
        let bytes = |value: &Datum| value.memory_bytes() - size_of::<Datum>() + VALUE_BYTES;
        Some(WRITE_BYTES_MIN.max(WRITE_BYTES + new.iter().map(bytes).sum::<usize>()))
    }

    fn evaluate<T>(&self, body: impl FnOnce(&EvalContext<'_>) -> T) -> T {
        let (params, session, rng) = (self.values.params, &self.context.values, &self.rng);
        let (transaction_time, statement_time) = (self.values.now, self.values.now);
        with_detached_context(STEPS_MAX, |detached| {
            body(&EvalContext {
                params,
                session,
                rng,
                transaction_time,
                statement_time,
                ..*detached
            })
        })
    }
}

/// Returns whether `row` satisfies `condition`. A volatile part that cannot be evaluated, but does
/// not depend on the row, is assumed to hold.
fn may_hold(condition: &Expr, row: &[Datum], eval: &EvalContext<'_>) -> bool {
    match condition {
        Expr::And(parts) => parts.iter().all(|part| may_hold(part, row, eval)),
        _ => condition
            .eval_condition(&row, eval)
            .unwrap_or_else(|_| condition.is_volatile() && condition.is_row_independent()),
    }
}
