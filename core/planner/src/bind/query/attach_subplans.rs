//! Builds the plan nodes that compute a clause's subqueries, window functions and set-returning
//! functions.
//!
//! While a clause is bound, each of these is a placeholder column. This module adds the nodes that
//! compute them on top of the clause's input, and replaces the placeholders with real column
//! indexes:
//!
//! ```text
//!   ProjectSet, Mark             set-returning functions, and the subqueries that depend on them
//!   └── Mark                     subqueries that depend on a window function
//!       └── Window               one per distinct PARTITION BY and ORDER BY
//!           └── Project          window keys that are expressions, computed once
//!               └── Filter       HAVING
//!                   └── Mark     all other subqueries
//!                       └── input
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use basalt_base::{SqlError, SqlResult};
use basalt_catalog::ddl::remap_columns;
use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::logical::{AggregateCall, CorrelatedParam, Mark, ProjectSet, SetExpansion};
use basalt_plan::window::{FrameBound, Windows};

use super::prelude::Prelude;
use crate::bind::expr::subquery::PendingMark;
use crate::bind::expr::window::PendingWindow;
use crate::bind::{AGGREGATE_COLUMN, Binder, ExprBinder, MARK_COLUMN, SET_COLUMN, WINDOW_COLUMN};
use crate::optimizer::can_fail;

/// The final column indexes of the results of subqueries, window functions and set-returning
/// functions. Expressions refer to these results by placeholder indexes until the nodes that
/// compute them are added to the plan.
struct PlaceholderMap {
    marks: Vec<usize>,
    windows: Vec<usize>,
    first_set: usize,
}

/// The place in the plan at which a subquery is evaluated, from the bottom up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MarkStage {
    BeforeWindows,
    AfterWindows,
    AmongSets,
}

impl PlaceholderMap {
    fn apply(&self, expr: &mut Expr) {
        expr.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                *index = match *index {
                    at @ SET_COLUMN..AGGREGATE_COLUMN => at - SET_COLUMN + self.first_set,
                    at @ WINDOW_COLUMN..SET_COLUMN => self.windows[at - WINDOW_COLUMN],
                    at @ MARK_COLUMN..WINDOW_COLUMN => self.marks[at - MARK_COLUMN],
                    at => at,
                };
            }
        });
    }
}

impl ExprBinder<'_> {
    /// Adds to `input` the subqueries and set-returning functions that must be evaluated before
    /// aggregation, because the grouping `keys` or aggregate `calls` depend on them.
    ///
    /// Renumbers the placeholders in `keys`, `calls` and `others`. `others` are the expressions
    /// above the aggregation, which must still match the keys afterward.
    pub(super) fn attach_below_aggregate<'e>(
        &mut self,
        input: Logical,
        keys: &mut [Expr],
        calls: &mut [AggregateCall],
        others: impl IntoIterator<Item = &'e mut Expr>,
    ) -> Logical {
        let in_calls = calls.iter_mut().flat_map(AggregateCall::exprs_mut);
        let aggregate_inputs: Vec<&mut Expr> = keys.iter_mut().chain(in_calls).collect();
        let below = self.with_dependencies(aggregate_inputs.iter().flat_map(|expr| expr.columns()));
        if below.range(MARK_COLUMN..AGGREGATE_COLUMN).next().is_none() {
            return input;
        }
        let is_below = |column: usize| below.contains(&column);
        let (mut marks_below, columns_map) =
            split_below_aggregate(&mut self.marks, MARK_COLUMN, input.width(), is_below);
        let first_set = input.width() + marks_below.len();
        let (mut sets, set_columns) =
            split_below_aggregate(&mut self.set_calls, SET_COLUMN, first_set, is_below);
        let apply = |expr: &mut Expr| {
            expr.rewrite(&mut |part| {
                if let Expr::Column { index, .. } = part {
                    *index = match *index {
                        at @ SET_COLUMN..AGGREGATE_COLUMN => set_columns[at - SET_COLUMN],
                        at @ MARK_COLUMN..WINDOW_COLUMN => columns_map[at - MARK_COLUMN],
                        at => at,
                    };
                }
            });
        };
        aggregate_inputs.into_iter().for_each(apply);
        others.into_iter().for_each(apply);
        let marks = self.marks.iter_mut().chain(&mut marks_below);
        marks.flat_map(PendingMark::exprs_mut).for_each(apply);
        self.windows.iter_mut().flat_map(PendingWindow::exprs_mut).for_each(apply);
        self.set_calls.iter_mut().chain(&mut sets).map(|sets| &mut sets.array).for_each(apply);
        add_set_nodes(input, marks_below, sets)
    }

    /// Returns `columns`, and all columns that the pending subqueries and sets among them need.
    pub(super) fn with_dependencies(
        &mut self,
        columns: impl Iterator<Item = usize>,
    ) -> BTreeSet<usize> {
        let (mut found, mut pending) = (BTreeSet::new(), Vec::from_iter(columns));
        while let Some(column) = pending.pop() {
            if !found.insert(column) {
                continue;
            }
            match column {
                MARK_COLUMN..WINDOW_COLUMN => {
                    pending.extend(columns_of(&mut self.marks[column - MARK_COLUMN]));
                }
                SET_COLUMN..AGGREGATE_COLUMN => {
                    pending.extend(self.set_calls[column - SET_COLUMN].array.columns());
                }
                _ => {}
            }
        }
        found
    }

    /// Returns the number of columns that follow the windows' results and that vary with the rows
    /// of set-returning functions.
    pub(super) fn expanded_column_count(&mut self) -> usize {
        let stages = mark_stages(&mut self.marks);
        self.set_calls.len() + stages.iter().filter(|of| **of == MarkStage::AmongSets).count()
    }

    /// Returns whether a subquery of a join condition references both inputs, or the result of
    /// another subquery. The left input has `split` columns.
    pub(in crate::bind) fn has_mark_on_both_sides(&mut self, split: usize) -> bool {
        self.marks.iter_mut().any(|mark| {
            let guard = mark.guard.take();
            let columns: Vec<usize> =
                mark.exprs_mut().iter().flat_map(|expr| expr.columns()).collect();
            mark.guard = guard;
            columns.iter().any(|at| *at >= split)
                && columns.iter().any(|at| !(split..MARK_COLUMN).contains(at))
        })
    }

    /// Attaches each subquery in the `ON` condition of an outer join to the side that it
    /// references, and rewrites `on` to read the result columns. Returns both sides and the number
    /// of columns added to the left one.
    ///
    /// # Errors
    /// `0A000` if a subquery references both sides.
    pub(in crate::bind) fn attach_to_join_sides(
        &mut self,
        left: Logical,
        right: Logical,
        on: &mut Expr,
    ) -> SqlResult<((Logical, Logical), usize)> {
        let split = left.width();
        // Each subquery is evaluated before the join, when the other side's columns are not
        // available.
        let is_left = |mark: &mut PendingMark| {
            let guard = mark.guard.take();
            let is_left =
                mark.exprs_mut().iter().flat_map(|expr| expr.columns()).all(|at| at < split);
            let side = if is_left { 0..split } else { split..MARK_COLUMN };
            mark.guard = guard.and_then(|guard| guard_within(guard, &side));
            is_left
        };
        let is_left: Vec<bool> = self.marks.iter_mut().map(is_left).collect();
        let left_added = is_left.iter().filter(|is_left| **is_left).count();
        let (mut before, mut after) = (split, split + left_added + right.width());
        let mut columns_map = Vec::with_capacity(is_left.len());
        for is_left in &is_left {
            let next_index = if *is_left { &mut before } else { &mut after };
            columns_map.push(*next_index);
            *next_index += 1;
        }
        let mut sides = (left, right);
        for (pending, _) in self.marks.iter_mut().zip(&is_left).filter(|(_, is_left)| !**is_left) {
            for expr in pending.exprs_mut() {
                if expr.columns().any(|at| !(split..MARK_COLUMN).contains(&at)) {
                    return Err(SqlError::unsupported(
                        "a subquery that references both sides of a full join in its ON condition",
                    ));
                }
                expr.rewrite(&mut |part| {
                    if let Expr::Column { index, .. } = part {
                        *index -= split;
                    }
                });
            }
        }
        for (pending, is_left) in std::mem::take(&mut self.marks).into_iter().zip(is_left) {
            match is_left {
                true => sides.0 = add_mark_node(sides.0, pending),
                false => sides.1 = add_mark_node(sides.1, pending),
            }
        }
        on.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                *index = match *index {
                    at if at < split => at,
                    at if at < MARK_COLUMN => at + left_added,
                    at => columns_map[at - MARK_COLUMN],
                };
            }
        });
        Ok((sides, left_added))
    }

    /// Adds the nodes for all collected subqueries, window functions and set-returning functions on
    /// top of `input`, and replaces their placeholders in `exprs` with the resulting columns.
    pub(in crate::bind) fn attach_subplans<'e>(
        &mut self,
        input: Logical,
        exprs: impl IntoIterator<Item = &'e mut Expr>,
    ) -> Logical {
        self.attach_subplans_with_having(input, None, exprs)
    }

    /// Returns `input` extended with the nodes that compute all collected subqueries, window
    /// functions and set-returning functions, and replaces their placeholders in `exprs` with the
    /// resulting columns. The `having` filter, if any, is applied before the window functions.
    pub(super) fn attach_subplans_with_having<'e>(
        &mut self,
        mut input: Logical,
        having: Option<Expr>,
        exprs: impl IntoIterator<Item = &'e mut Expr>,
    ) -> Logical {
        let (mut marks, mut windows) =
            (std::mem::take(&mut self.marks), std::mem::take(&mut self.windows));
        let stages = mark_stages(&mut marks);
        let count_of = |stage: MarkStage| stages.iter().filter(|of| **of == stage).count();
        let first_key = input.width() + count_of(MarkStage::BeforeWindows);
        let keys = keys_as_columns(&mut windows, first_key);
        let first_window = first_key + keys.len();
        let first_late = first_window + windows.len();
        let first_expanded = first_late + count_of(MarkStage::AfterWindows);
        let (mut nodes, positions) = group_by_window(windows);
        let mut next_indexes = [input.width(), first_late, first_expanded];
        let next = |stage: &MarkStage| {
            next_indexes[*stage as usize] += 1;
            next_indexes[*stage as usize] - 1
        };
        let columns_map = PlaceholderMap {
            marks: stages.iter().map(next).collect(),
            windows: positions.into_iter().map(|position| first_window + position).collect(),
            first_set: first_expanded + count_of(MarkStage::AmongSets),
        };
        exprs.into_iter().for_each(|expr| columns_map.apply(expr));
        marks.iter_mut().flat_map(PendingMark::exprs_mut).for_each(|expr| columns_map.apply(expr));
        nodes.iter_mut().flat_map(Windows::exprs_mut).for_each(|expr| columns_map.apply(expr));

        let mut by_stage: [Vec<PendingMark>; 3] = Default::default();
        for (mark, stage) in marks.into_iter().zip(stages) {
            by_stage[stage as usize].push(mark);
        }
        let [before, after, among_sets] = by_stage;
        input = before.into_iter().fold(input, add_mark_node);
        if let Some(mut having) = having {
            columns_map.apply(&mut having);
            input = Logical::Filter { input: Box::new(input), conditions: having.conjuncts() };
        }
        input = with_keys(input, keys, &columns_map);
        for windows in nodes {
            input = Logical::Window { input: Box::new(input), windows };
        }
        input = Prelude::run_before(std::mem::take(&mut self.frame_preludes), input);
        input = after.into_iter().fold(input, add_mark_node);
        let mut sets = std::mem::take(&mut self.set_calls);
        sets.iter_mut().for_each(|sets| columns_map.apply(&mut sets.array));
        add_set_nodes(input, among_sets, sets)
    }
}

impl Binder<'_> {
    /// Returns the rows of `inner`, the nullable side of an outer join, that satisfy the condition
    /// `on` of the clause `at` for one row of the other side. `columns` are those of `inner` in the
    /// scope of the clause. The other side's values are added to `arguments`.
    pub(in crate::bind) fn rows_matching_outer_row(
        &mut self,
        inner: Logical,
        columns: Range<usize>,
        mut on: Expr,
        at: &mut ExprBinder<'_>,
        arguments: &mut Vec<CorrelatedParam>,
    ) -> Logical {
        for expr in at.marks.iter_mut().flat_map(PendingMark::exprs_mut).chain([&mut on]) {
            expr.rewrite(&mut |part| match part {
                Expr::Column { index, .. } if columns.contains(index) => *index -= columns.start,
                Expr::Column { index, .. } if *index < MARK_COLUMN => {
                    if *index >= columns.end {
                        *index -= columns.len();
                    }
                    *part = self.pass_argument(part.clone(), arguments);
                }
                _ => {}
            });
        }
        let exprs =
            inner.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty)).collect();
        let input = Box::new(at.attach_subplans(inner, [&mut on]));
        Logical::Project {
            input: Box::new(Logical::Filter { input, conditions: on.conjuncts() }),
            exprs,
        }
    }
}

/// Removes from `pending` the subqueries or function calls that must be evaluated before
/// aggregation, as selected by `is_below`. Returns the removed entries, and the new result column
/// index of every original entry.
///
/// The result columns were numbered from `first`. Those of the removed entries are renumbered from
/// `first_below`, and the remaining ones from `first`.
fn split_below_aggregate<T>(
    pending: &mut Vec<T>,
    first: usize,
    first_below: usize,
    is_below: impl Fn(usize) -> bool,
) -> (Vec<T>, Vec<usize>) {
    let (mut below, mut columns) = (Vec::new(), Vec::with_capacity(pending.len()));
    for (at, element) in std::mem::take(pending).into_iter().enumerate() {
        let (side, start) =
            if is_below(first + at) { (&mut below, first_below) } else { (&mut *pending, first) };
        columns.push(start + side.len());
        side.push(element);
    }
    (below, columns)
}

/// Returns `input` with a column appended for each of `marks` and then for each of `sets`. They may
/// read each other's columns. A set that depends on another is expanded once for each of its rows,
/// by a node of its own.
fn add_set_nodes(
    mut input: Logical,
    mut marks: Vec<PendingMark>,
    sets: Vec<SetExpansion>,
) -> Logical {
    if sets.is_empty() {
        return marks.into_iter().fold(input, add_mark_node);
    }
    let (width, first_set) = (input.width(), marks.len());
    let in_sets = sets.iter().map(|set| set.array.columns().collect::<Vec<usize>>());
    let reads: Vec<Vec<usize>> = marks.iter_mut().map(columns_of).chain(in_sets).collect();
    let levels = evaluation_levels(&reads, width, first_set);
    let mut order: Vec<usize> = (0..levels.len()).collect();
    order.sort_by_key(|at| levels[*at]);
    let mut places: Vec<usize> = (0..width + levels.len()).collect();
    for (place, at) in order.iter().enumerate() {
        places[width + at] = width + place;
    }
    let moved = |expr: &Expr| remap_columns(expr.clone(), |column| places[column]);
    let mut marks: Vec<Option<PendingMark>> = marks.into_iter().map(Some).collect();
    for level in order.chunk_by(|a, b| levels[*a] == levels[*b]) {
        if level[0] < first_set {
            for mut mark in level.iter().filter_map(|at| marks[*at].take()) {
                mark.exprs_mut().into_iter().for_each(|expr| *expr = moved(expr));
                input = add_mark_node(input, mark);
            }
            continue;
        }
        let expanded = level.iter().map(|at| &sets[at - first_set]);
        input = Logical::ProjectSet(ProjectSet {
            input: Box::new(input),
            sets: expanded
                .map(|set| SetExpansion { array: moved(&set.array), ty: set.ty })
                .collect(),
            with_ordinality: false,
            keeps_empty: false,
        });
    }
    if places.is_sorted() {
        return input;
    }
    let types = input.types();
    let exprs = places.into_iter().map(|place| Expr::column(place, types[place])).collect();
    Logical::Project { input: Box::new(input), exprs }
}

fn add_mark_node(input: Logical, mark: PendingMark) -> Logical {
    let PendingMark { subquery, kind, arguments, guard, ty, .. } = mark;
    let (input, subquery) = (Box::new(input), Box::new(subquery));
    Logical::Mark(Mark { input, subquery, kind, arguments, guard, ty })
}

/// Returns the level of the plan at which each of some subqueries and sets is evaluated. Subqueries
/// have even levels, and sets odd ones. Entry `i` computes the column `width + i` from the columns
/// `reads[i]`, and is a set from `first_set` on.
fn evaluation_levels(reads: &[Vec<usize>], width: usize, first_set: usize) -> Vec<usize> {
    let mut levels: Vec<usize> = (0..reads.len()).map(|at| usize::from(at >= first_set)).collect();
    // Each pass settles at least one more level of nesting.
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (at, columns) in reads.iter().enumerate() {
            for read in columns.iter().filter_map(|column| column.checked_sub(width)) {
                let available = levels[read] + usize::from(read >= first_set);
                let needed = available + usize::from(at >= first_set);
                has_changed |= needed > levels[at];
                levels[at] = levels[at].max(needed);
            }
        }
    }
    levels
}

/// Returns the columns of the input row that `mark` reads.
fn columns_of(mark: &mut PendingMark) -> Vec<usize> {
    mark.exprs_mut().iter().flat_map(|expr| expr.columns()).collect()
}

/// Returns the earliest stage at which each of `marks` has the results that it uses, directly or
/// through another subquery.
fn mark_stages(marks: &mut [PendingMark]) -> Vec<MarkStage> {
    let mut stages: Vec<MarkStage> = Vec::with_capacity(marks.len());
    for mark in marks {
        let stage_of = |column: usize| match column {
            MARK_COLUMN..WINDOW_COLUMN => stages.get(column - MARK_COLUMN).copied(),
            WINDOW_COLUMN..SET_COLUMN => Some(MarkStage::AfterWindows),
            SET_COLUMN..AGGREGATE_COLUMN => Some(MarkStage::AmongSets),
            _ => None,
        };
        let latest = columns_of(mark).into_iter().filter_map(stage_of).max();
        stages.push(latest.unwrap_or(MarkStage::BeforeWindows));
    }
    stages
}

/// Returns the conditions of `guard` that read only `columns`, or `None` if it has none. A
/// condition that can fail is omitted after any other one, which may have protected it.
fn guard_within(guard: Expr, columns: &Range<usize>) -> Option<Expr> {
    let (mut kept, mut has_omitted) = (Vec::new(), false);
    for condition in guard.conjuncts() {
        if condition.columns().all(|at| columns.contains(&at))
            && !(has_omitted && can_fail(&condition))
        {
            kept.push(condition);
        } else {
            has_omitted = true;
        }
    }
    (!kept.is_empty()).then(|| Expr::and(kept))
}

/// Replaces each window partition or sort key that is not a plain column with a new column,
/// numbered from `first`. Returns the distinct expressions that compute the new columns.
fn keys_as_columns(windows: &mut [PendingWindow], first: usize) -> Vec<Expr> {
    let mut computed: Vec<Expr> = Vec::new();
    for window in windows {
        let order = window.order.iter_mut().map(|key| &mut key.expr);
        for key in window.partition.iter_mut().chain(order) {
            if matches!(key, Expr::Column { .. }) {
                continue;
            }
            let existing = computed.iter().position(|existing| existing == key);
            let index = existing.unwrap_or(computed.len());
            let column = Expr::Column { index: first + index, ty: key.ty(), typmod: key.typmod() };
            let key = std::mem::replace(key, column.clone());
            // `RANGE` frame bounds contain a copy of the sort key, so rewrite them too.
            for bound in [&mut window.call.frame.start, &mut window.call.frame.end] {
                if let FrameBound::Offset(offset) = bound
                    && let Some(limit) = &mut offset.limit
                {
                    limit.rewrite(&mut |part| {
                        if *part == key {
                            *part = column.clone();
                        }
                    });
                }
            }
            if existing.is_none() {
                computed.push(key);
            }
        }
    }
    computed
}

/// Returns `input` with one column appended for each window partition or sort expression in `keys`.
/// `columns_map` resolves the placeholder columns in these expressions.
fn with_keys(input: Logical, mut keys: Vec<Expr>, columns_map: &PlaceholderMap) -> Logical {
    if keys.is_empty() {
        return input;
    }
    keys.iter_mut().for_each(|key| columns_map.apply(key));
    let columns = input.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty));
    let exprs = columns.chain(keys).collect();
    Logical::Project { input: Box::new(input), exprs }
}

/// Groups window calls into one node per distinct partitioning and ordering. Also returns the
/// offset of each call's result within the combined output of the nodes.
fn group_by_window(windows: Vec<PendingWindow>) -> (Vec<Windows>, Vec<usize>) {
    let mut nodes: Vec<Windows> = Vec::new();
    let mut positions = Vec::with_capacity(windows.len());
    for PendingWindow { partition, order, call } in windows {
        let node = nodes.iter().position(|w| w.partition == partition && w.order == order);
        let node = node.unwrap_or_else(|| {
            nodes.push(Windows { partition, order, calls: Vec::new() });
            nodes.len() - 1
        });
        positions.push((node, nodes[node].calls.len()));
        nodes[node].calls.push(call);
    }
    let before =
        |node: usize| nodes[..node].iter().map(|windows| windows.calls.len()).sum::<usize>();
    let positions = positions.into_iter().map(|(node, call)| before(node) + call).collect();
    (nodes, positions)
}

/// Returns the rows of `plan` without the columns in `omitted`.
pub(in crate::bind) fn without_columns(plan: Logical, omitted: Range<usize>) -> Logical {
    if omitted.is_empty() {
        return plan;
    }
    let kept = plan.types().into_iter().enumerate().filter(|(at, _)| !omitted.contains(at));
    let exprs = kept.map(|(at, ty)| Expr::column(at, ty)).collect();
    Logical::Project { input: Box::new(plan), exprs }
}
