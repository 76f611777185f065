//! Lookup joins, in which each outer row passes its values to the scans of the inner side.
//!
//! ```text
//!   Join  b.id = a.b                          Join, sets $1 = a.b
//!   ├── Scan a  id = 5          ──►           ├── Scan a  id = 5
//!   └── Scan b                                └── Scan b  id = $1
//! ```
//!
//! The inner side can be any plan through which a condition reaches a scan, such as another join, a
//! union or an aggregation.

use basalt_expr::Expr;
use basalt_plan::access_path::{
    ScanChoice, ScanKey, is_in_one_bucket, is_searchable, path_through, substitute_index_exprs,
};
use basalt_plan::catalog::Relation;
use basalt_plan::cost::{self, Estimate};
use basalt_plan::logical::{CorrelatedParam, JoinFallback, JoinKind, Scan, SetKind};
use basalt_plan::physical::{Access, Buckets};
use basalt_plan::selectivity::SMALL_TABLE_ROWS;
use basalt_plan::{Logical, reads_arguments};

use super::leakproof::is_leakproof;
use super::search::{Search, renumber};

/// The number of rows up to which a table's index is assumed to stay in the processor's cache. Each
/// doubling beyond it adds about one cache miss to a search.
const CACHED_TABLE_ROWS: u64 = 4_096;

/// The inner side of a lookup join.
pub struct Lookup {
    pub plan: Logical,
    /// The parameters of `plan`, whose values read the outer columns of the join conditions.
    pub arguments: Vec<CorrelatedParam>,
    /// Whether `plan` enforces each of the join conditions.
    pub is_enforced: Vec<bool>,
    /// The cost for one outer row.
    pub cost: f64,
    /// The cost of finding out whether an outer row has any match.
    pub first_match_cost: f64,
    /// The part of both costs that is for messages to other replica sets.
    pub remote_cost: f64,
}

impl Lookup {
    /// Returns the cost for one outer row of a join of this `kind`.
    pub fn cost_in(&self, kind: JoinKind) -> f64 {
        if kind.is_left_only() { self.first_match_cost } else { self.cost }
    }

    /// Returns the hash join on the conditions `on` to which a join of this `kind` switches once
    /// its lookups have cost as much. That bounds the harm of too low an estimate of its outer
    /// rows. `whole` is the plan for all inner rows, and has this `estimate`.
    pub fn fallback(
        &self,
        kind: JoinKind,
        on: Vec<Expr>,
        mut whole: Logical,
        estimate: Estimate,
        search: &Search<'_>,
    ) -> Option<JoinFallback> {
        let settings = search.estimator.catalog.planner_settings();
        let mut hashing = estimate.total + estimate.rows * cost::HASH_ROW;
        if let Logical::Scan(scan @ Scan { choice: Some(choice), .. }) = &self.plan {
            // Another path could need buckets that the replica set of the lookups does not have.
            let choice = ScanChoice { key: ScanKey::Sequential, is_index_only: false, ..*choice };
            let mut scan = Scan { choice: Some(choice), ..scan.clone() };
            scan.conditions.retain(|condition| !reads_arguments(condition, &self.arguments));
            hashing = choice.table_rows.max(SMALL_TABLE_ROWS) * (1.0 + cost::HASH_ROW);
            whole = Logical::Scan(scan);
        }
        let is_one_scan = matches!(self.plan, Logical::Scan(_));
        let scanned = hashed_rows(&mut whole, is_one_scan, search)?;
        let motion = if self.remote_cost > 0.0 { scanned * cost::MOTION_ROW } else { 0.0 };
        let lookups = ((hashing + motion) / (cost::RESTART + self.cost_in(kind))).ceil() as u32;
        (settings.enable_hashjoin && settings.enable_seqscan).then_some(JoinFallback {
            lookups,
            right: whole,
            on,
        })
    }
}

/// Returns the number of rows of the tables that `plan` scans, or `None` if it cannot take the
/// place of lookups. `is_known` is true if the lookups are known to read the same partition and
/// buckets as `plan`.
fn hashed_rows(plan: &mut Logical, is_known: bool, search: &Search<'_>) -> Option<f64> {
    match plan {
        Logical::Scan(Scan {
            relation: Relation::Table(table),
            locking: None,
            conditions,
            choice,
            ..
        }) => {
            let profile = search.estimator.table_profile(table);
            if !is_known {
                let conditions = substitute_index_exprs(table, conditions.clone());
                let access = path_through(table, choice.as_ref()?.key, &conditions)?.access;
                (!table.is_partition() && (table.is_global() || access.reads_all_buckets()))
                    .then_some(())?;
            }
            profile.statistics.map(|_| profile.rows.max(SMALL_TABLE_ROWS))
        }
        Logical::Scan(_) | Logical::CteScan(_) | Logical::RecursiveCte(_) | Logical::Mark(_) => {
            None
        }
        Logical::Join(join) if !join.arguments.is_empty() => None,
        _ => plan.inputs_mut().into_iter().map(|input| hashed_rows(input, is_known, search)).sum(),
    }
}

/// Plans the `inner` side of a join for one outer row. Its columns start at position `first` of the
/// row that the conditions `on` read. Returns `None` if no condition reaches a scan.
pub fn plan_lookup(
    search: &Search<'_>,
    inner: &Logical,
    first: usize,
    on: &[&Expr],
) -> Option<Lookup> {
    let (mut plan, own) = (inner.clone(), first..first + inner.width());
    let is_repeatable = !plan.is_volatile()
        && !plan.calls_user_code()
        && (matches!(plan, Logical::Scan(_)) || plan.strongest_lock().is_none());
    if !is_repeatable {
        return None;
    }
    let is_outer =
        |expr: &Expr| expr.reads_columns() && !expr.columns().any(|at| own.contains(&at));
    let (mut arguments, mut is_enforced) = (Vec::<CorrelatedParam>::new(), Vec::new());
    for condition in on {
        if condition.is_volatile() || condition.calls_user_code() || is_outer(condition) {
            is_enforced.push(false);
            continue;
        }
        let (mut moved, count) = (Expr::clone(condition), arguments.len());
        let mut pass = |value: &mut Expr| {
            let known = arguments.iter().find(|argument| argument.value == *value);
            let param = known.map(|argument| argument.param.clone()).unwrap_or_else(|| {
                let param = search.new_param(value.ty());
                arguments.push(CorrelatedParam { param: param.clone(), value: value.clone() });
                param
            });
            *value = param;
        };
        // A whole operand becomes one parameter, so that rows can be routed by it.
        if let Expr::Compare { left, right, .. } = &mut moved {
            [left, right].into_iter().filter(|side| is_outer(side)).for_each(|side| pass(side));
        }
        moved.rewrite(&mut |part| match part {
            Expr::Column { index, .. } if own.contains(index) => *index -= first,
            Expr::Column { .. } => pass(part),
            _ => {}
        });
        let mut restricted = plan.clone();
        is_enforced.push(push_to_scans(&mut restricted, &moved));
        match is_enforced.last() {
            Some(true) => plan = restricted,
            _ => arguments.truncate(count),
        }
    }
    if arguments.is_empty() {
        return None;
    }
    let estimate = search.plan_subplan(&mut plan, &arguments, 1.0).estimate;
    let is_distributed = search.estimator.catalog.is_distributed();
    let remote_cost = if is_distributed { remote_cost(search, &mut plan, inner) } else { 0.0 };
    let cost = estimate.total + remote_cost;
    // A condition of the join may reject any row, and only a remote scan is told to stop.
    let stops_early = (!is_distributed || matches!(plan, Logical::Scan(_)))
        && !is_enforced.contains(&false)
        && seeks_by_key(&plan, &arguments);
    let first_match = estimate.limited(1.0).total + descent_cost(&plan) + remote_cost;
    let first_match_cost = if stops_early { first_match.min(cost) } else { cost };
    Some(Lookup { plan, arguments, is_enforced, cost, first_match_cost, remote_cost })
}

/// Returns the cost of the cache misses on the way to the first row of `plan`, if it is a scan.
/// They dominate a lookup in a large table that stops at this row.
fn descent_cost(plan: &Logical) -> f64 {
    let Logical::Scan(Scan { choice: Some(choice), .. }) = plan else { return 0.0 };
    let doublings = (choice.table_rows as u64 / CACHED_TABLE_ROWS).max(1).ilog2();
    f64::from(doublings) * cost::INDEX_ROW
}

/// Returns whether the first scan of `plan` searches a key for one of the `arguments`. Any other
/// scan has to read all its rows to find that there is no match.
fn seeks_by_key(plan: &Logical, arguments: &[CorrelatedParam]) -> bool {
    let scan = match plan {
        Logical::Scan(scan) => scan,
        Logical::Project { input, .. } => return seeks_by_key(input, arguments),
        Logical::Join(join) => {
            return !join.arguments.is_empty() && seeks_by_key(&join.left, arguments);
        }
        _ => return false,
    };
    let Relation::Table(table) = &scan.relation else { return false };
    let conditions = substitute_index_exprs(table, scan.conditions.clone());
    let path = scan.choice.and_then(|choice| path_through(table, choice.key, &conditions));
    let mut is_found = false;
    for at in path.into_iter().flat_map(|path| path.enforced) {
        conditions[at].walk(&mut |part| is_found |= arguments.iter().any(|of| of.param == *part));
    }
    is_found
}

/// Returns the cost of the messages for one execution of `plan`, the lookup form of `inner`.
fn remote_cost(search: &Search<'_>, plan: &mut Logical, inner: &Logical) -> f64 {
    let table_of = |scan: &Scan| match &scan.relation {
        Relation::Table(table) if !table.is_global() => Some(table.clone()),
        _ => None,
    };
    if let Logical::Scan(scan) = inner
        && table_of(scan).is_some_and(|table| is_in_one_bucket(&table, &scan.conditions))
    {
        // A scan of that bucket would need the same messages.
        return 0.0;
    }
    let Logical::Scan(scan) = plan else {
        let nested_runs = match plan {
            Logical::Join(join) if !join.arguments.is_empty() => search.estimator.rows(&join.left),
            _ => 1.0,
        };
        let inputs = plan.inputs_mut().into_iter().zip([1.0, nested_runs]);
        return inputs.map(|(input, runs)| runs * remote_cost(search, input, inner)).sum();
    };
    let Some(table) = table_of(scan) else { return 0.0 };
    let conditions = substitute_index_exprs(&table, scan.conditions.clone());
    let path = scan.choice.and_then(|choice| path_through(&table, choice.key, &conditions));
    let is_short = scan.choice.is_some_and(|choice| cost::is_batched_range(choice.estimate.rows));
    let is_batched = |access: &Access| access.is_lookup() || is_short && !access.is_sequential();
    match path.map(|path| path.access).filter(is_batched) {
        None => cost::ROUND_TRIP,
        Some(
            Access::KeyRange { buckets: Buckets::All | Buckets::InKeyOrder, .. }
            | Access::Index { buckets: Buckets::All, .. }
            | Access::Inverted { buckets: Buckets::All, .. },
        ) => cost::BATCHED_READ * cost::REPLICA_SETS,
        Some(_) => cost::BATCHED_READ,
    }
}

/// Filters the output of `plan` by adding `condition` to its scans. Returns false if the condition
/// does not reach them all, in which case `plan` must be discarded.
pub fn push_to_scans(plan: &mut Logical, condition: &Expr) -> bool {
    let reads_only = |is_allowed: &dyn Fn(usize) -> bool| condition.columns().all(is_allowed);
    let through = |input: &mut Logical, exprs: &[Expr]| {
        let mut below = condition.clone();
        reads_only(&|at| matches!(exprs.get(at), Some(Expr::Column { .. }))) && {
            below.rewrite(&mut |part| {
                if let Expr::Column { index, .. } = part {
                    *part = exprs[*index].clone();
                }
            });
            push_to_scans(input, &below)
        }
    };
    match plan {
        Logical::Scan(scan) => add_condition(scan, condition),
        Logical::Filter { input, .. } | Logical::Sort { input, .. } => {
            push_to_scans(input, condition)
        }
        Logical::Barrier { input } => is_leakproof(condition) && push_to_scans(input, condition),
        Logical::Project { input, exprs } => through(input, exprs),
        Logical::Aggregate(group) => {
            group.sets.is_none() && !group.keys.is_empty() && through(&mut group.input, &group.keys)
        }
        Logical::Distinct { input, columns, .. } => {
            reads_only(&|at| columns.contains(&at)) && push_to_scans(input, condition)
        }
        Logical::Window { input, windows } => {
            let keys: Vec<usize> =
                windows.partition.iter().filter_map(Expr::column_position).collect();
            reads_only(&|at| keys.contains(&at)) && push_to_scans(input, condition)
        }
        Logical::Mark(mark) => {
            let width = mark.input.width();
            reads_only(&|at| at < width) && push_to_scans(&mut mark.input, condition)
        }
        Logical::Join(join) if join.kind != JoinKind::Full => {
            let width = join.left.width();
            if reads_only(&|at| at < width) {
                return push_to_scans(&mut join.left, condition);
            }
            join.kind == JoinKind::Inner && reads_only(&|at| at >= width) && {
                let mut below = condition.clone();
                renumber(&mut below, |at| at - width);
                push_to_scans(&mut join.right, &below)
            }
        }
        Logical::SetOperation { kind: SetKind::Union, left, right, .. } => {
            push_to_scans(left, condition) && push_to_scans(right, condition)
        }
        _ => false,
    }
}

/// Adds `condition`, which is over the output of `scan`, to its conditions if a key could use it.
fn add_condition(scan: &mut Scan, condition: &Expr) -> bool {
    let mut added = condition.clone();
    renumber(&mut added, |at| scan.columns[at]);
    let table = match &scan.relation {
        Relation::Table(table) => table,
        Relation::Virtual(table) => {
            let is_usable = table.lookup_values(&added).is_some();
            scan.conditions.extend(is_usable.then_some(added));
            return is_usable;
        }
    };
    if let Expr::IsNull { input, negated: true } = &added
        && input.column_position().is_some_and(|at| !table.columns[at].nullable)
    {
        return true;
    }
    // The scan's own conditions may be a policy, whose hidden rows no other function may see.
    let all = scan.conditions.iter().chain([&added]).cloned().collect();
    let stored = substitute_index_exprs(table, all).swap_remove(scan.conditions.len());
    let mut inverted = table.valid_indexes().filter(|index| !index.is_tree());
    let is_usable =
        is_leakproof(&stored) || inverted.any(|index| is_searchable(table, index, &stored));
    scan.conditions.extend(is_usable.then_some(added));
    is_usable
}
