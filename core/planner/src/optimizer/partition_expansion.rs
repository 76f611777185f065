//! Replaces each scan of a partitioned table with the scans of the leaves that can have matches.
//!
//! ```text
//!   Scan event, day = $1      ──►      Union all
//!                                      ├── Filter $1 < 10                 └── Scan early, day = $1
//!                                      ├── Filter $1 >= 10 AND $1 < 20    └── Scan late,  day = $1
//!                                      └── Filter $1 >= 20                └── Scan event, day = $1
//! ```
//!
//! The search expands a scan when it plans it, so the rules before it treat the table like any
//! other. Each leaf gets the access path that suits its own size and indexes.
//!
//! Without a default partition, the partitioned table's own empty storage represents the keys that
//! have no partition. A statement thus reads a table whose definition changes whenever a partition
//! for its keys appears, and so is not run with a stale plan or serialized before the new rows.

use basalt_catalog::ddl::partition_bounds::same_column;
use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::access_path::RangePartition;
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::logical::Scan;
use basalt_plan::partition::{ColumnSource, column_sources};
use basalt_types::Datum;
use basalt_types::partition::{Partition, PartitionBound};
use basalt_types::schema::{TableDef, TableRef};

use super::partition_pruning::Pruner;
use super::search::{Goal, Planned, Search, union_all};

struct Expander<'a> {
    catalog: &'a dyn Catalog,
}

/// Replaces `plan`, which is a scan of a partitioned table, with the cheapest scans of its leaves
/// for `goal`.
pub fn plan_partitions(search: &Search<'_>, plan: &mut Logical, goal: &Goal) -> Planned {
    let rows = search.estimator.rows(plan);
    let Logical::Scan(scan) = &*plan else { unreachable!("the plan is a scan") };
    let Relation::Table(table) = scan.relation.clone() else { unreachable!("it scans a table") };
    let mut branches = Vec::new();
    let expander = Expander { catalog: search.estimator.catalog };
    expander.add_branches(scan, &table, &Expr::bool(true), &mut branches);
    if branches.is_empty() {
        return search.plan_stored_scan(plan, &table, goal);
    }
    // The gates of the branches usually exclude each other.
    let gated = branches.iter().filter(|(gate, _)| gate.as_constant().is_none()).count();
    let (mut startup, mut run, mut is_ordered) = (0.0, 0.0, true);
    let finish = |(gate, mut branch): (Expr, Logical)| {
        let planned = plan_branch(search, &mut branch, goal);
        place_in_order(&mut branch, &table);
        let is_certain = gate.as_constant().is_some();
        let share = if is_certain { 1.0 } else { 1.0 / gated as f64 };
        startup += share * planned.estimate.startup;
        run += share * (planned.estimate.total - planned.estimate.startup);
        is_ordered &= planned.is_ordered;
        match is_certain {
            true => branch,
            false => Logical::Filter { input: Box::new(branch), conditions: vec![gate] },
        }
    };
    *plan = union_all(branches.into_iter().map(finish).collect());
    Planned { estimate: basalt_plan::cost::Estimate::new(rows, startup, run), is_ordered }
}

/// Records the place of the scans of `branch` in the order of the partitions of `parent`, if that
/// is the order of one of its columns.
fn place_in_order(branch: &mut Logical, parent: &TableDef) {
    let Logical::Scan(Scan { relation: Relation::Table(leaf), choice: Some(choice), .. }) = branch
    else {
        return branch.inputs_mut().into_iter().for_each(|input| place_in_order(input, parent));
    };
    let (partitions, leaf) = (&parent.partitioning.partitions, &**leaf);
    let contains_leaf = |partition: &Partition| {
        partition.table == leaf.id || leaf.partitioning.ancestors.contains(&partition.table)
    };
    if let (&[key], Some(position)) =
        (parent.partition_columns(), partitions.iter().position(contains_leaf))
        && matches!(partitions[position].bound, PartitionBound::Range { .. })
        && !parent.columns[usize::from(key)].hidden
    {
        let (position, column) = (position as u32, same_column(parent, key, leaf));
        choice.partition = Some(RangePartition { parent: parent.id, position, column });
    }
}

/// Plans the scan of one leaf, or of a partitioned table's own storage, below any projections.
fn plan_branch(search: &Search<'_>, branch: &mut Logical, goal: &Goal) -> Planned {
    match branch {
        Logical::Project { input, exprs } => {
            let source = |at: usize| exprs[at].columns().next();
            match goal.for_input(source) {
                Some(below) => plan_branch(search, input, &below),
                None => Planned { is_ordered: false, ..plan_branch(search, input, &Goal::ALL) },
            }
        }
        Logical::Scan(Scan { relation: Relation::Table(table), .. }) => {
            let table = table.clone();
            let planned = search.plan_stored_scan(branch, &table, goal);
            let estimate =
                if table.is_partitioned() { Default::default() } else { planned.estimate };
            Planned { estimate, ..planned }
        }
        _ => unreachable!("a branch is a scan below projections"),
    }
}

impl Expander<'_> {
    /// Adds a gate and a plan to `branches` for each leaf that `scan` of `table` needs. `outer` is
    /// the gate of the table itself.
    fn add_branches(
        &self,
        scan: &Scan,
        table: &TableRef,
        outer: &Expr,
        branches: &mut Vec<(Expr, Logical)>,
    ) {
        let pruner = Pruner::new(table, &scan.conditions).ok();
        let gate = |bound: &PartitionBound| {
            let own = pruner.as_ref().map(|pruner| pruner.gate(bound));
            let gate = Expr::and(own.into_iter().chain([outer.clone()])).fold();
            gate.as_constant().is_none_or(|value| *value == Datum::Bool(true)).then_some(gate)
        };
        for partition in &table.partitioning.partitions {
            let Some(gate) = gate(&partition.bound) else { continue };
            let partition = self.catalog.table(partition.table).expect("a listed partition exists");
            let (below, exprs) = scan_of_partition(scan, table, &partition);
            let first = branches.len();
            match partition.is_partitioned() {
                true => self.add_branches(&below, &partition, &gate, branches),
                false => branches.push((gate, Logical::Scan(below))),
            }
            for (_, rows) in &mut branches[first..] {
                if let Some(exprs) = exprs.clone() {
                    let input = Box::new(std::mem::replace(rows, Logical::one_row()));
                    *rows = Logical::Project { input, exprs };
                }
            }
        }
        if table.partitioning.default_position().is_none() {
            branches.extend(
                gate(&PartitionBound::Default).map(|gate| (gate, Logical::Scan(scan.clone()))),
            );
        }
    }
}

/// Translates `scan` of `parent` for its direct `partition`. Also returns the projection that
/// restores the scan's columns, if the partition lacks some of them.
fn scan_of_partition(
    scan: &Scan,
    parent: &TableDef,
    partition: &TableRef,
) -> (Scan, Option<Vec<Expr>>) {
    let sources = column_sources(parent, partition);
    let mut conditions = scan.conditions.clone();
    for condition in &mut conditions {
        condition.rewrite(&mut |part| {
            if let Expr::Column { index, ty, .. } = part {
                match &sources[*index] {
                    ColumnSource::Column(at) => *index = usize::from(*at),
                    ColumnSource::Constant(value) => *part = Expr::constant(value.clone(), *ty),
                }
            }
        });
    }
    let (mut columns, mut exprs) = (Vec::new(), Vec::new());
    for at in &scan.columns {
        let ty = parent.columns[*at].ty;
        exprs.push(match &sources[*at] {
            ColumnSource::Column(own) => {
                columns.push(usize::from(*own));
                Expr::column(columns.len() - 1, ty)
            }
            ColumnSource::Constant(value) => Expr::constant(value.clone(), ty),
        });
    }
    let exprs = (exprs.len() > columns.len()).then_some(exprs);
    let (relation, alias) = (Relation::Table(partition.clone()), scan.alias.clone());
    let alias = if alias == parent.name { partition.name.clone() } else { alias };
    (Scan { relation, alias, conditions, columns, ..*scan }, exprs)
}
