//! Column pruning, which makes each scan output only the columns that its ancestors read.
//!
//! On the way down, each node receives the set of its columns that are needed. On the way up, it
//! returns their new positions. Inner joins are reordered in the same pass, because that also moves
//! columns.

use basalt_expr::Expr;
use basalt_plan::logical::{
    Join, JoinKind, LockedTable, LogicalAggregate, Mark, MarkKind, ProjectSet,
};
use basalt_plan::window::Windows;
use basalt_plan::{Logical, plain_columns};
use basalt_types::SqlType;

use super::cardinality::CardinalityEstimator;
use super::join_order::{JoinGraph, push_down_semi_join};
use super::{is_volatile, mark_columns};

/// The new position of each old column, or `None` if the column was dropped.
type ColumnMap = Vec<Option<usize>>;

/// Drops unused columns throughout the plan and orders its inner joins. The output columns are
/// unchanged.
pub fn prune(plan: Logical, estimator: CardinalityEstimator<'_>) -> Logical {
    let types = plan.types();
    let (plan, moves) = ColumnPruner { estimator }.prune_to(plan, &vec![true; types.len()]);
    if plan.width() == types.len() && moves.iter().enumerate().all(|(at, to)| *to == Some(at)) {
        return plan;
    }
    let column = |(to, ty): (&Option<usize>, SqlType)| {
        Expr::column(to.expect("output columns are not pruned"), ty)
    };
    let exprs = moves.iter().zip(types).map(column).collect();
    Logical::Project { input: Box::new(plan), exprs }
}

struct ColumnPruner<'a> {
    estimator: CardinalityEstimator<'a>,
}

impl ColumnPruner<'_> {
    fn prune_locks(
        &self,
        mut input: Logical,
        mut tables: Vec<LockedTable>,
        needed: &[bool],
    ) -> (Logical, ColumnMap) {
        let calls_user_code = input.calls_user_code();
        for locked in tables.iter_mut().filter(|locked| !calls_user_code && locked.needs_only_key())
        {
            for (column, position) in (0..).zip(&mut locked.positions) {
                position.take_if(|_| !locked.table.primary_key.contains(&column));
            }
        }
        let mut below = needed.to_vec();
        tables.iter_mut().flat_map(LockedTable::positions_mut).for_each(|at| below[*at] = true);
        let (input, moves) = self.prune_to(input, &below);
        for position in tables.iter_mut().flat_map(LockedTable::positions_mut) {
            *position = moves[*position].expect("locked columns are not pruned");
        }
        (Logical::LockRows { input: Box::new(input), tables }, moves)
    }

    fn prune_to(&self, plan: Logical, needed: &[bool]) -> (Logical, ColumnMap) {
        match plan {
            Logical::Scan(mut scan) => {
                let moves = compact(needed);
                let mut at = needed.iter();
                scan.columns.retain(|_| at.next() == Some(&true));
                (Logical::Scan(scan), moves)
            }
            Logical::Project { input, mut exprs } => {
                // Keep volatile expressions such as `nextval` for their side effects.
                let is_retained =
                    exprs.iter().zip(needed).map(|(e, needed)| *needed || is_volatile(e));
                let is_retained: Vec<bool> = is_retained.collect();
                let moves = compact(&is_retained);
                let mut retained = is_retained.iter();
                exprs.retain(|_| retained.next() == Some(&true));
                let mut below = vec![false; input.width()];
                exprs.iter().for_each(|e| mark_columns(e, &mut below));
                let (input, moved) = self.prune_to(*input, &below);
                exprs.iter_mut().for_each(|e| relocate(e, &moved));
                match (input, plain_columns(&exprs)) {
                    // Fold the projection into the scan, so that the join rules see the table.
                    (Logical::Scan(mut scan), Some(columns)) if !columns.is_empty() => {
                        scan.columns = columns.into_iter().map(|at| scan.columns[at]).collect();
                        (Logical::Scan(scan), moves)
                    }
                    (input, _) => (Logical::Project { input: Box::new(input), exprs }, moves),
                }
            }
            Logical::Filter { input, mut conditions } => {
                let mut below = needed.to_vec();
                conditions.iter().for_each(|e| mark_columns(e, &mut below));
                let (input, moves) = self.prune_to(*input, &below);
                conditions.iter_mut().for_each(|e| relocate(e, &moves));
                (Logical::Filter { input: Box::new(input), conditions }, moves)
            }
            Logical::Sort { input, mut keys } => {
                let mut below = needed.to_vec();
                keys.iter().for_each(|key| mark_columns(&key.expr, &mut below));
                let (input, moves) = self.prune_to(*input, &below);
                keys.iter_mut().for_each(|key| relocate(&mut key.expr, &moves));
                (Logical::Sort { input: Box::new(input), keys }, moves)
            }
            Logical::LockRows { input, tables } => self.prune_locks(*input, tables, needed),
            Logical::Barrier { input } => {
                let (input, moves) = self.prune_to(*input, needed);
                (Logical::Barrier { input: Box::new(input) }, moves)
            }
            Logical::Limit { input, limit, offset } => {
                let (input, moves) = self.prune_to(*input, needed);
                (Logical::Limit { input: Box::new(input), limit, offset }, moves)
            }
            Logical::Join(join) if join.kind == JoinKind::Inner && join.arguments.is_empty() => {
                self.prune_inner_joins(join, needed)
            }
            Logical::Join(join) if join.kind.is_left_only() => {
                match push_down_semi_join(join, self.estimator) {
                    Ok(other) => self.prune_to(other, needed),
                    Err(join) => self.prune_join(join, needed),
                }
            }
            Logical::Join(join) => self.prune_join(join, needed),
            Logical::Mark(mark) => self.prune_mark(mark, needed),
            Logical::ProjectSet(expand) => self.prune_project_set(expand, needed),
            Logical::Aggregate(group) => self.prune_group(group, needed),
            Logical::Window { input, windows } => self.prune_windows(*input, windows, needed),
            Logical::Distinct { input, mut columns } => {
                let mut below = needed.to_vec();
                columns.iter().for_each(|column| below[*column] = true);
                let (input, moves) = self.prune_to(*input, &below);
                for column in &mut columns {
                    *column = moves[*column].expect("DISTINCT columns are not pruned");
                }
                (Logical::Distinct { input: Box::new(input), columns }, moves)
            }
            Logical::SetOperation { kind, all, left, right } => {
                let width = left.width();
                let (left, right) = (
                    Box::new(prune(*left, self.estimator)),
                    Box::new(prune(*right, self.estimator)),
                );
                (Logical::SetOperation { kind, all, left, right }, identity_map(width))
            }
            Logical::RecursiveCte(mut recursion) => {
                let width = recursion.first.width();
                recursion.first = Box::new(prune(*recursion.first, self.estimator));
                recursion.next = Box::new(prune(*recursion.next, self.estimator));
                (Logical::RecursiveCte(recursion), identity_map(width))
            }
            leaf @ (Logical::Values { .. } | Logical::Series(_) | Logical::CteScan(_)) => {
                let width = leaf.width();
                (leaf, identity_map(width))
            }
        }
    }

    fn prune_join(&self, join: Join, needed: &[bool]) -> (Logical, ColumnMap) {
        let Join { kind, left, right, mut on, mut arguments } = join;
        let mut below = needed.to_vec();
        below.resize(left.width() + right.width(), false);
        on.iter().for_each(|e| mark_columns(e, &mut below));
        arguments.iter().for_each(|argument| mark_columns(&argument.value, &mut below));
        let (left_needed, right_needed) = below.split_at(left.width());
        let (left, mut moves) = self.prune_to(*left, left_needed);
        let (right, right_moves) = self.prune_to(*right, right_needed);
        let shift = left.width();
        moves.extend(right_moves.into_iter().map(|to| to.map(|to| to + shift)));
        on.iter_mut().for_each(|e| relocate(e, &moves));
        arguments.iter_mut().for_each(|argument| relocate(&mut argument.value, &moves));
        moves.truncate(needed.len());
        let (left, right) = (Box::new(left), Box::new(right));
        (Logical::Join(Join { kind, left, right, on, arguments }), moves)
    }

    /// Drops unused columns from the inputs of a tree of inner joins, then reorders the joins.
    /// `needed` flags the output columns that the parent uses. Returns the new plan and the new
    /// position of each old output column.
    fn prune_inner_joins(&self, join: Join, needed: &[bool]) -> (Logical, ColumnMap) {
        let mut graph = JoinGraph::default();
        graph.flatten(Logical::Join(join), 0);
        let mut below = needed.to_vec();
        graph.conditions.iter().for_each(|e| mark_columns(e, &mut below));
        let inputs = graph.inputs.into_iter().map(|(input, columns)| {
            let needed: Vec<bool> = columns.iter().map(|at| below[*at]).collect();
            let (input, moves) = self.prune_to(input, &needed);
            let mut retained = vec![usize::MAX; input.width()];
            for (column, to) in columns.into_iter().zip(moves) {
                to.into_iter().for_each(|to| retained[to] = column);
            }
            (input, retained)
        });
        graph.inputs = inputs.collect();
        let (plan, columns) = graph.join(self.estimator);
        let position = |column| columns.iter().position(|known| *known == column);
        (plan, (0..needed.len()).map(position).collect())
    }

    /// Drops unused columns below a mark join, and the join itself if its subquery is unused and
    /// not volatile. `needed` flags the output columns that the parent uses. Returns the new plan
    /// and the new position of each old output column.
    fn prune_mark(&self, mut mark: Mark, needed: &[bool]) -> (Logical, ColumnMap) {
        let column = mark.input.width();
        let mut below = needed[..column].to_vec();
        if !needed[column] && !mark.subquery.is_volatile() {
            let (input, mut moves) = self.prune_to(*mark.input, &below);
            moves.push(None);
            return (input, moves);
        }
        mark.input_exprs_mut().iter().for_each(|e| mark_columns(e, &mut below));
        let (input, mut moves) = self.prune_to(*mark.input, &below);
        moves.push(Some(input.width()));
        let mut inner = vec![mark.kind == MarkKind::Scalar; mark.subquery.width()];
        if let MarkKind::In { matches, .. } = &mark.kind {
            matches.iter().for_each(|e| mark_columns(e, &mut inner));
        }
        let (subquery, inner_moves) = self.prune_to(*mark.subquery, &inner);
        (mark.input, mark.subquery) = (Box::new(input), Box::new(subquery));
        mark.input_exprs_mut().into_iter().for_each(|e| relocate(e, &moves));
        mark.matches_mut().iter_mut().for_each(|e| relocate(e, &inner_moves));
        (Logical::Mark(mark), moves)
    }

    fn prune_project_set(&self, mut expand: ProjectSet, needed: &[bool]) -> (Logical, ColumnMap) {
        let added = expand.added_columns();
        let mut below = needed[..expand.input.width()].to_vec();
        expand.sets.iter().for_each(|rows| mark_columns(&rows.array, &mut below));
        let (input, mut moves) = self.prune_to(*expand.input, &below);
        expand.sets.iter_mut().for_each(|rows| relocate(&mut rows.array, &moves));
        moves.extend((0..added).map(|at| Some(input.width() + at)));
        expand.input = Box::new(input);
        (Logical::ProjectSet(expand), moves)
    }

    fn prune_group(&self, group: LogicalAggregate, needed: &[bool]) -> (Logical, ColumnMap) {
        let LogicalAggregate { input, mut keys, calls, sets } = group;
        let mut retained = vec![true; keys.len()];
        retained.extend(&needed[keys.len()..keys.len() + calls.len()]);
        retained.extend(sets.as_ref().map(|_| true));
        let moves = compact(&retained);
        let mut calls: Vec<_> = calls
            .into_iter()
            .zip(&retained[keys.len()..])
            .filter(|(_, n)| **n)
            .map(|(c, _)| c)
            .collect();
        let mut below = vec![false; input.width()];
        keys.iter().for_each(|e| mark_columns(e, &mut below));
        for call in &mut calls {
            call.exprs_mut().iter().for_each(|e| mark_columns(e, &mut below));
        }
        let (input, moved) = self.prune_to(*input, &below);
        keys.iter_mut().for_each(|e| relocate(e, &moved));
        for call in &mut calls {
            call.exprs_mut().into_iter().for_each(|e| relocate(e, &moved));
        }
        (Logical::Aggregate(LogicalAggregate { input: Box::new(input), keys, calls, sets }), moves)
    }

    /// Drops the unused calls of a window node over `input`, and the node itself if none remain.
    /// `needed` flags the output columns that the parent uses. Returns the new plan and the new
    /// position of each old output column.
    fn prune_windows(
        &self,
        input: Logical,
        mut windows: Windows,
        needed: &[bool],
    ) -> (Logical, ColumnMap) {
        let (mut below, calls) = (needed[..input.width()].to_vec(), &needed[input.width()..]);
        let mut retained = calls.iter();
        windows.calls.retain(|_| retained.next() == Some(&true));
        if windows.calls.is_empty() {
            let (input, mut moves) = self.prune_to(input, &below);
            moves.extend(calls.iter().map(|_| None));
            return (input, moves);
        }
        windows.exprs_mut().iter().for_each(|e| mark_columns(e, &mut below));
        let (input, mut moves) = self.prune_to(input, &below);
        windows.exprs_mut().into_iter().for_each(|e| relocate(e, &moves));
        let width = input.width();
        moves.extend(compact(calls).into_iter().map(|to| to.map(|to| width + to)));
        (Logical::Window { input: Box::new(input), windows }, moves)
    }
}

fn compact(needed: &[bool]) -> ColumnMap {
    let mut next = 0;
    needed
        .iter()
        .map(|needed| {
            needed.then(|| {
                next += 1;
                next - 1
            })
        })
        .collect()
}

fn identity_map(width: usize) -> ColumnMap {
    (0..width).map(Some).collect()
}

fn relocate(expr: &mut Expr, moves: &ColumnMap) {
    expr.rewrite(&mut |e| {
        if let Expr::Column { index, .. } = e {
            *index = moves[*index].expect("referenced columns are not pruned");
        }
    });
}
