//! Replaces each scan of a partitioned table with the scans of the leaves that can have matches.
//!
//! ```text
//!   Scan event, day = $1      ──►      Union all
//!                                      ├── Filter $1 < 10                 └── Scan early, day = $1
//!                                      ├── Filter $1 >= 10 AND $1 < 20    └── Scan late,  day = $1
//!                                      └── Filter $1 >= 20                └── Scan event, day = $1
//! ```
//!
//! This runs late, so the other rules treat the table like any other. They can rely on its indexes,
//! because the leaves have copies of them.
//!
//! Without a default partition, the partitioned table's own empty storage stands in for the keys that
//! have no partition. A statement thus reads a table whose definition changes whenever a partition for
//! its keys appears, and so is not run with a stale plan or serialized before the new rows.

use std::cell::Cell;

use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{LockedTable, Scan, SetKind, SortKey};
use basalt_plan::partition::{ColumnSource, column_sources};
use basalt_types::Datum;
use basalt_types::partition::PartitionBound;
use basalt_types::schema::{TableDef, TableRef};

use super::cardinality::CardinalityEstimator;
use super::limit_pushdown::push_down_limits;
use super::partition_pruning::Pruner;

/// A sort with a limit, directly above a scan.
struct TopN<'p> {
    keys: &'p [SortKey],
    limit: &'p Expr,
}

struct Expander<'a> {
    estimator: CardinalityEstimator<'a>,
    /// The next unused parameter number.
    params: &'a Cell<usize>,
}

/// Expands all scans of partitioned tables in `plan`. `params` is the next unused parameter number.
pub fn expand_partitions(
    mut plan: Logical,
    estimator: CardinalityEstimator<'_>,
    params: &Cell<usize>,
) -> Logical {
    Expander { estimator, params }.visit(&mut plan, None);
    plan
}

impl Expander<'_> {
    /// Expands the scans in `plan`. `limit` is the number of its rows that are needed, if known.
    fn visit(&self, plan: &mut Logical, limit: Option<&Expr>) {
        match plan {
            Logical::Scan(_) => self.expand(plan, None),
            Logical::Limit { input, limit, offset: None } => {
                self.visit(
                    input,
                    limit.as_ref().filter(|of| !of.is_volatile() && !of.calls_user_code()),
                );
            }
            Logical::Project { input, .. } => self.visit(input, limit),
            Logical::LockRows { input, tables } if !tables.iter().any(LockedTable::skips_rows) => {
                self.visit(input, limit);
            }
            Logical::Sort { input, keys } if matches!(**input, Logical::Scan(_)) => {
                let is_plain = keys.iter().all(|key| matches!(key.expr, Expr::Column { .. }));
                self.expand(input, limit.filter(|_| is_plain).map(|limit| TopN { keys, limit }));
            }
            other => other.inputs_mut().into_iter().for_each(|input| self.visit(input, None)),
        }
    }

    fn expand(&self, plan: &mut Logical, top: Option<TopN<'_>>) {
        let Logical::Scan(scan) = &*plan else { return };
        let Relation::Table(table) = &scan.relation else { return };
        if !table.is_partitioned() {
            return;
        }
        let mut branches = Vec::new();
        self.add_branches(scan, table, &Expr::bool(true), &mut branches);
        let is_single = branches.len() == 1;
        let finish = |(gate, mut rows): (Expr, Logical)| {
            if let Some(TopN { keys, limit }) = top.as_ref().filter(|_| !is_single) {
                let input = Box::new(Logical::Sort { input: Box::new(rows), keys: keys.to_vec() });
                let limited =
                    Logical::Limit { input, limit: Some(Expr::clone(limit)), offset: None };
                rows = push_down_limits(limited, self.estimator, self.params);
            }
            match gate.as_constant() {
                Some(_) => rows,
                None => Logical::Filter { input: Box::new(rows), conditions: vec![gate] },
            }
        };
        let mut branches: Vec<Logical> = branches.into_iter().map(finish).collect();
        // A balanced tree keeps the plan shallow.
        while branches.len() > 1 {
            let mut pairs = branches.into_iter();
            branches = std::iter::from_fn(|| Some(union(pairs.next()?, pairs.next()))).collect();
        }
        if let Some(expanded) = branches.pop() {
            *plan = expanded;
        }
    }

    /// Adds a gate and a plan to `branches` for each leaf that `scan` of `table` needs. `outer` is the
    /// gate of the table itself.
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
            let partition =
                self.estimator.0.table(partition.table).expect("a listed partition exists");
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

fn union(left: Logical, right: Option<Logical>) -> Logical {
    let Some(right) = right else { return left };
    Logical::SetOperation {
        kind: SetKind::Union,
        all: true,
        left: Box::new(left),
        right: Box::new(right),
    }
}

/// Translates `scan` of `parent` for its direct `partition`. Also returns the projection that restores
/// the scan's columns, if the partition lacks some of them.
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
    let copy = scan.index.and_then(|at| partition.partitioning.copy_of(parent.indexes[at].id.0));
    let index = partition.indexes.iter().position(|index| Some(index.id.0) == copy);
    let exprs = (exprs.len() > columns.len()).then_some(exprs);
    let (relation, alias) = (Relation::Table(partition.clone()), scan.alias.clone());
    let alias = if alias == parent.name { partition.name.clone() } else { alias };
    (Scan { relation, alias, conditions, columns, index, ..*scan }, exprs)
}
