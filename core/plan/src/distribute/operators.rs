//! The traversal of a plan, and the placement of scans and of operators that need no co-location.

use basalt_expr::{Expr, function};
use basalt_types::{Datum, SqlType};

use super::partitioning::Partitioning;
use super::planner::{Demand, Locus, Output, Planner, gather, keep_or_gather, wrap};
use super::shipping::Mobility;
use crate::physical::{Physical, TableScan, TopN};
use crate::selectivity::{ColumnProfile, KnownValues, Selectivity};

/// The size in bytes up to which the coordinator reads a table itself in a correlated subplan.
const SMALL_TABLE_BYTES: u64 = 256 << 10;
/// The assumed number of rows of a source whose size is unknown.
const DEFAULT_ROWS: f64 = 1_000.0;
/// The OID of the addition of two `bigint` values.
const INT8_ADD: u32 = 463;

impl Planner<'_> {
    /// Plans `plan` so that the coordinator gets its rows, for which it has this `demand`.
    pub fn place_on_coordinator(&self, plan: &mut Physical, demand: &Demand) -> Output {
        let mut output = self.place(plan, demand);
        gather(plan, &mut output, demand);
        output
    }

    /// Inserts the motions that the operators of `plan` need, and returns where its rows are then.
    /// `demand` is the number of rows that its consumer reads.
    pub fn place(&self, plan: &mut Physical, demand: &Demand) -> Output {
        self.page_for_order(plan, demand);
        let mobility = Mobility::of_node(plan);
        let computed = |rows| match mobility {
            Mobility::Anywhere => Output::new(Locus::Replicated, rows),
            _ => Output::new(Locus::Coordinator, rows),
        };
        match plan {
            Physical::Scan(scan) => self.place_scan(scan, mobility),
            Physical::Values { rows } => computed(rows.len() as f64),
            Physical::CteScan(scan) if scan.rows > 0 => computed(scan.rows as f64),
            Physical::Series(_) | Physical::VirtualScan(_) | Physical::CteScan(_) => {
                computed(DEFAULT_ROWS)
            }
            Physical::Filter { input, condition } => {
                let reads_all =
                    matches!(demand, Demand::All) && input.stop_condition(condition).is_none();
                let demand = if reads_all { demand } else { &Demand::Unknown };
                let output = self.place_input(input, mobility, demand);
                Output { rows: output.rows * selectivity(condition), ..output }
            }
            Physical::Project { input, exprs } => {
                self.place_input(input, mobility, demand).project(exprs)
            }
            Physical::ProjectSet(expand) => {
                self.place_input(&mut expand.input, mobility, &Demand::All)
            }
            Physical::HashJoin(join) => self.place_hash_join(join, mobility),
            Physical::NestedLoop(join) => self.place_nested_loop(join, mobility),
            Physical::DependentJoin(join) => self.place_dependent_join(join, mobility, demand),
            Physical::Mark(mark) => self.place_mark_join(mark, mobility, demand),
            Physical::Aggregate(node) => self.place_aggregate(node, mobility),
            Physical::Window { input, windows } => self.place_window(input, windows, mobility),
            Physical::Distinct { input, columns, .. } => {
                self.place_distinct(input, columns, demand)
            }
            Physical::SetOperation { left, right, types, .. } => {
                self.place_set_operation([left, right], types)
            }
            Physical::Append { left, right } => self.place_append([left, right]),
            Physical::Sort { input, keys, top } => {
                let mut output = self.place(input, &Demand::All);
                if top.is_some() && output.is_sharded() && mobility == Mobility::Anywhere {
                    // The alternative has no motions, so only the coordinator can run it.
                    let top = top.clone().map(|top| TopN { alternative: None, ..top });
                    let keys = keys.clone();
                    wrap(input, |input| Physical::Sort { input, keys, top });
                }
                gather(input, &mut output, &Demand::All);
                output
            }
            Physical::Limit { input, limit, offset } => {
                let demand = limit_demand(limit.as_ref(), offset.as_ref(), mobility);
                let output = self.place_on_coordinator(input, &demand);
                let rows = match limit.as_ref().map(Expr::as_constant) {
                    None => output.rows,
                    Some(Some(Datum::Int8(count))) => output.rows.min(*count as f64),
                    Some(_) => output.rows.min(DEFAULT_ROWS),
                };
                Output { rows, ..output }
            }
            Physical::RecursiveUnion(node) => {
                self.place_on_coordinator(&mut node.first, &Demand::All);
                self.place_on_coordinator(&mut node.next, &Demand::All);
                computed(DEFAULT_ROWS)
            }
            Physical::LockRows { .. } | Physical::Motion(_) | Physical::Receive(_) => {
                Output::new(Locus::Coordinator, DEFAULT_ROWS)
            }
        }
    }

    /// Plans the `input` of an operator with this `mobility` that processes each row by itself.
    fn place_input(&self, input: &mut Physical, mobility: Mobility, demand: &Demand) -> Output {
        let mut output = self.place(input, demand);
        keep_or_gather(input, &mut output, mobility, demand);
        output
    }

    /// Has the coordinator merge the ordered scans below `plan`, if it would otherwise read all
    /// rows to meet a smaller `demand`, or would sort about as many rows as they have. In a
    /// fragment, each replica set would have to find all rows of a top-N sort, and not just its
    /// share.
    fn page_for_order(&self, plan: &mut Physical, demand: &Demand) {
        let may_stop = !matches!(demand, Demand::All);
        let needs_order = match plan {
            Physical::Sort { top: Some(_), input, .. } if !self.is_correlated => {
                let scans = input.driving_scans().into_iter();
                return scans.for_each(|scan| {
                    scan.is_paged |= scan.is_ordered && scan.spans_replica_sets()
                });
            }
            Physical::Sort { top: None, .. } => may_stop || plan.may_be_paged(),
            Physical::Aggregate(_) | Physical::Window { .. } | Physical::Distinct { .. } => {
                may_stop
            }
            _ => false,
        };
        if needs_order && !self.is_correlated {
            page_ordered_scans(plan);
        }
    }

    fn place_scan(&self, scan: &TableScan, mobility: Mobility) -> Output {
        let is_global = scan.table.distribution_columns().is_empty();
        let locus = match mobility {
            _ if scan.is_paged => Locus::Coordinator,
            Mobility::Anywhere if is_global && self.layout.copies_global_tables => {
                Locus::Replicated
            }
            // The coordinator batches the lookups of many outer rows into one request, and keeps
            // the pages of a small table. Fragments would run again for each outer row.
            _ if self.is_correlated && (scan.is_batched() || self.is_small(scan)) => {
                Locus::Coordinator
            }
            Mobility::Anywhere | Mobility::OncePerRow if scan.spans_replica_sets() => {
                Locus::Sharded(Partitioning::of_scan(scan))
            }
            _ => Locus::Coordinator,
        };
        Output::new(locus, scan.estimate.rows)
    }

    fn is_small(&self, scan: &TableScan) -> bool {
        (self.layout.table_bytes)(&scan.table) <= SMALL_TABLE_BYTES
            && !basalt_runtime::buggify!("distribute: fragments run for each outer row")
    }

    fn place_append(&self, [left, right]: [&mut Physical; 2]) -> Output {
        let (mut first, mut second) =
            (self.place(left, &Demand::All), self.place(right, &Demand::All));
        let locus = match (&first.locus, &second.locus) {
            (Locus::Sharded(first), Locus::Sharded(second)) => Locus::Sharded(first.common(second)),
            (Locus::Replicated, Locus::Replicated) => Locus::Replicated,
            _ => {
                gather(left, &mut first, &Demand::All);
                gather(right, &mut second, &Demand::All);
                Locus::Coordinator
            }
        };
        Output::new(locus, first.rows + second.rows)
    }
}

fn page_ordered_scans(plan: &mut Physical) {
    plan.driving_scans().into_iter().for_each(|scan| scan.is_paged |= scan.is_ordered);
}

/// Returns the estimated fraction of rows that satisfy `condition`.
pub fn selectivity(condition: &Expr) -> f64 {
    Selectivity { column: &|_| ColumnProfile::UNKNOWN, values: KnownValues::default() }
        .of(condition)
}

/// Returns the number of input rows that a `Limit` node with this `mobility` reads.
fn limit_demand(limit: Option<&Expr>, offset: Option<&Expr>, mobility: Mobility) -> Demand {
    let Some(limit) = limit else { return Demand::All };
    // Each replica set would compute another value of a volatile count.
    if mobility != Mobility::Anywhere
        || limit.is_volatile()
        || offset.is_some_and(Expr::is_volatile)
    {
        return Demand::Unknown;
    }
    let Some(offset) = offset else { return Demand::First(limit.clone()) };
    // The cap keeps the sum from overflowing, and takes the place of NULL.
    let cap = Expr::constant(Datum::Int8(i64::MAX / 2), SqlType::Int8);
    let capped =
        |count: &Expr| Expr::Least { args: vec![count.clone(), cap.clone()], ty: SqlType::Int8 };
    let function = function::by_oid(INT8_ADD).expect("bigint addition is built in");
    let sum =
        Expr::Call { function: function.into(), args: vec![capped(limit), capped(offset)] }.fold();
    if Mobility::of_expr(&sum) == Mobility::Anywhere { Demand::First(sum) } else { Demand::Unknown }
}
