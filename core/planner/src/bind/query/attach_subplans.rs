//! Builds the plan nodes that compute a clause's subqueries, window functions and set-returning
//! functions.
//!
//! While a clause is bound, each of these is a placeholder column. This module adds the nodes that
//! compute them on top of the clause's input, and replaces the placeholders with real column
//! indexes:
//!
//! ```text
//!   ProjectSet                   set-returning functions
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

use crate::bind::expr::subquery::PendingMark;
use crate::bind::expr::window::PendingWindow;
use crate::bind::{AGGREGATE_COLUMN, Binder, ExprBinder, MARK_COLUMN, SET_COLUMN, WINDOW_COLUMN};

/// The final column indexes of the results of subqueries, window functions and set-returning
/// functions. Expressions refer to these results by placeholder indexes until the nodes that
/// compute them are added to the plan.
struct PlaceholderMap {
    marks: Vec<usize>,
    windows: Vec<usize>,
    first_set: usize,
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
        let mut below: BTreeSet<usize> =
            aggregate_inputs.iter().flat_map(|expr| expr.columns()).collect();
        for (at, set) in self.set_calls.iter().enumerate().rev() {
            if below.contains(&(SET_COLUMN + at)) {
                below.extend(set.array.columns());
            }
        }
        // Iterate in reverse, because a subquery may depend on the results of earlier ones.
        for (at, mark) in self.marks.iter_mut().enumerate().rev() {
            if below.contains(&(MARK_COLUMN + at)) {
                below.extend(mark.exprs_mut().iter().flat_map(|expr| expr.columns()));
            }
        }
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
        let input = marks_below.into_iter().fold(input, add_mark_node);
        add_set_nodes(input, sets)
    }

    /// Returns whether a subquery of a join condition references both inputs. The left one has `split`
    /// columns.
    pub(in crate::bind) fn has_mark_on_both_sides(&mut self, split: usize) -> bool {
        self.marks.iter_mut().any(|mark| {
            let guard = mark.guard.take();
            let columns: Vec<usize> =
                mark.exprs_mut().iter().flat_map(|expr| expr.columns()).collect();
            mark.guard = guard;
            columns.iter().any(|at| (split..MARK_COLUMN).contains(at))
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
        // Drop the guards, because each subquery is evaluated before the join, when the other
        // side's columns are not available.
        self.marks.iter_mut().for_each(|mark| mark.guard = None);
        let is_left = |mark: &mut PendingMark| {
            mark.exprs_mut().iter().flat_map(|expr| expr.columns()).all(|at| at < split)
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
        let mut is_late: Vec<bool> = Vec::with_capacity(marks.len());
        for mark in &mut marks {
            is_late.push(depends_on_window(mark, &is_late));
        }
        let late = is_late.iter().filter(|late| **late).count();
        let first_key = input.width() + marks.len() - late;
        let keys = keys_as_columns(&mut windows, first_key);
        let first_window = first_key + keys.len();
        let count = windows.len();
        let (mut nodes, positions) = group_by_window(windows);
        let first_late = first_window + count;
        let (mut early_index, mut late_index) = (input.width(), first_late);
        let mut next = |late: bool| {
            let next_index = if late { &mut late_index } else { &mut early_index };
            *next_index += 1;
            *next_index - 1
        };
        let columns_map = PlaceholderMap {
            marks: is_late.iter().map(|late| next(*late)).collect(),
            windows: positions.into_iter().map(|position| first_window + position).collect(),
            first_set: first_late + late,
        };
        exprs.into_iter().for_each(|expr| columns_map.apply(expr));
        marks.iter_mut().flat_map(PendingMark::exprs_mut).for_each(|expr| columns_map.apply(expr));
        nodes.iter_mut().flat_map(Windows::exprs_mut).for_each(|expr| columns_map.apply(expr));

        let (mut before, mut after) = (Vec::new(), Vec::new());
        for (mark, late) in marks.into_iter().zip(is_late) {
            if late { after.push(mark) } else { before.push(mark) }
        }
        input = before.into_iter().fold(input, add_mark_node);
        if let Some(mut having) = having {
            columns_map.apply(&mut having);
            input = Logical::Filter { input: Box::new(input), conditions: having.conjuncts() };
        }
        input = with_keys(input, keys, &columns_map);
        for windows in nodes {
            input = Logical::Window { input: Box::new(input), windows };
        }
        input = after.into_iter().fold(input, add_mark_node);
        let mut sets = std::mem::take(&mut self.set_calls);
        sets.iter_mut().for_each(|sets| columns_map.apply(&mut sets.array));
        add_set_nodes(input, sets)
    }
}

impl Binder<'_> {
    /// Returns the rows of `inner`, the nullable side of an outer join, that satisfy the condition `on` of the
    /// clause `at` for one row of the other side. `columns` are those of `inner` in the scope of the
    /// clause. The other side's values are added to `arguments`.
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

/// Returns `input` with a column appended for each of `sets`, in order. A set may read the columns of
/// earlier ones. It is then expanded once for each of their rows, by a node of its own.
fn add_set_nodes(mut input: Logical, sets: Vec<SetExpansion>) -> Logical {
    let width = input.width();
    let mut levels: Vec<usize> = Vec::with_capacity(sets.len());
    for set in &sets {
        let read = set.array.columns().filter_map(|column| levels.get(column.checked_sub(width)?));
        levels.push(read.max().map_or(0, |level| level + 1));
    }
    let mut order: Vec<usize> = (0..sets.len()).collect();
    order.sort_by_key(|at| levels[*at]);
    let mut places: Vec<usize> = (0..width + sets.len()).collect();
    order.iter().enumerate().for_each(|(place, at)| places[width + at] = width + place);
    for level in order.chunk_by(|a, b| levels[*a] == levels[*b]) {
        let moved = |at: &usize| {
            let array = remap_columns(sets[*at].array.clone(), |column| places[column]);
            SetExpansion { array, ty: sets[*at].ty }
        };
        let sets = level.iter().map(moved).collect();
        input = Logical::ProjectSet(ProjectSet {
            input: Box::new(input),
            sets,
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

/// Returns whether the subquery `mark` uses the result of a window function, directly or through
/// another subquery, and must therefore be evaluated after the window functions. `is_late` holds
/// the answer for each earlier subquery.
fn depends_on_window(mark: &mut PendingMark, is_late: &[bool]) -> bool {
    let is_late_column = |at: usize| match at {
        WINDOW_COLUMN..SET_COLUMN => true,
        at => at.checked_sub(MARK_COLUMN).and_then(|at| is_late.get(at)) == Some(&true),
    };
    mark.exprs_mut().iter().any(|expr| expr.columns().any(is_late_column))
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
