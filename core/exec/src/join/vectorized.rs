//! The vectorized hash join.
//!
//! ```text
//!   right side ──► BuildTable: columns and a key index
//!                      │
//!   left side  ──► batch of keys ──► pairs of row indexes ──► columns gathered on demand
//! ```
//!
//! It handles inner joins, and left joins without a residual condition, provided that the key
//! expressions cannot fail. Other joins use the row-at-a-time hash join, which returns the same
//! result. If the build side does not fit in memory, the join falls back to sort-merge.

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::context::ColumnSource;
use basalt_expr::{EvalContext, Expr};
use basalt_plan::logical::JoinKind;
use basalt_plan::physical::HashJoin;
use basalt_types::SqlType;
use basalt_types::schema::ColumnIndex;

use super::build_side::{JoinTable, Places, Probe, Side};
use super::sort_merge::SortedJoining;
use crate::ExecContext;
use crate::batches::{BatchInput, Found};
use crate::operator::{BATCH_BYTES, BATCH_ROWS, Row};
use crate::vectorized::{self, Batch, JoinedRows, Vector};

/// A hash join that consumes and produces column batches.
pub struct ColumnJoining<'p> {
    plan: &'p HashJoin,
    left: BatchInput<'p>,
    right: BatchInput<'p>,
    stage: Stage,
    table: JoinTable,
    /// The columns of the current left batch.
    batch: Vec<Rc<Vector>>,
    /// The maximum number of pairs per output batch. It is lower for wide rows, because their
    /// values are copied for each pair.
    pairs_max: usize,
    probe: Probe,
    /// The pairs that must be processed one at a time, and the number processed so far.
    rest: Option<(Places, usize)>,
    /// The bytes reserved for the build table.
    bytes: usize,
    sorted: Option<Box<Sides<'p>>>,
}

/// The sort-merge fallback, with the progress of feeding it both inputs.
struct Sides<'p> {
    joining: SortedJoining<'p>,
    /// The source of the next rows to sort.
    from: Origin,
    rows: VecDeque<Row>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The rows already in the build table, starting at this index.
    Table(usize),
    Right,
    Left,
    Nowhere,
}

/// The number of rows that are linked into hash chains per row of the slice's budget, because
/// linking is cheaper than reading.
const LINKS_A_BATCH: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The right rows are being added to the build table.
    Collecting,
    /// The hash chains are being built.
    Linking,
    Joining,
}

impl Side {
    /// Decodes all columns of a batch and evaluates its join keys.
    fn of(
        batch: &Batch<'_>,
        types: &[SqlType],
        keys: &[Expr],
        context: &EvalContext<'_>,
    ) -> SqlResult<Side> {
        let columns = types.iter().enumerate().map(|(at, ty)| batch.column(at, *ty));
        let keys = keys.iter().map(|key| vectorized::eval(key, batch, context));
        Ok(Side {
            columns: columns.collect::<SqlResult<_>>()?,
            keys: keys.collect::<SqlResult<_>>()?,
        })
    }

    fn of_rows(
        rows: Vec<Row>,
        types: &[SqlType],
        keys: &[Expr],
        context: &EvalContext<'_>,
    ) -> SqlResult<Side> {
        let count = rows.len();
        let mut columns = vec![Vec::with_capacity(count); types.len()];
        for row in rows {
            columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
        }
        let columns =
            types.iter().zip(columns).map(|(ty, values)| Rc::new(Vector::of(*ty, values)));
        let columns: Vec<Rc<Vector>> = columns.collect();
        let places: Vec<u32> = (0..count as u32).collect();
        let rows = JoinedRows { left: &columns, right: &[], places: (places.clone(), places) };
        Side::of(&Batch::joined(rows), types, keys, context)
    }

    /// Reads the next batch of an input and evaluates its join keys. Returns `None` at the end.
    fn next(
        input: &mut BatchInput<'_>,
        keys: &[Expr],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Side>>> {
        let types = input.types().to_vec();
        let found = input.next_with(context, |batch, eval| Side::of(batch, &types, keys, eval));
        Poll::Ready(match ready!(found)? {
            None => Ok(None),
            Some(Found::Batch(side)) => Ok(Some(side)),
            Some(Found::Rows(rows)) => Side::of_rows(rows, &types, keys, &context.eval).map(Some),
        })
    }
}

impl<'p> ColumnJoining<'p> {
    /// Opens a vectorized join. Returns `None` if the join or an input requires row-at-a-time
    /// execution.
    pub fn open(plan: &'p HashJoin) -> Option<ColumnJoining<'p>> {
        let condition = plan.condition.as_ref();
        let is_known = match plan.kind {
            JoinKind::Inner => !condition.is_some_and(Expr::is_volatile),
            JoinKind::Left => condition.is_none(),
            _ => false,
        };
        let mut keys = plan.left_keys.iter().chain(&plan.right_keys);
        if !is_known || !keys.all(vectorized::cannot_fail) {
            return None;
        }
        let (left, right) = (BatchInput::open(&plan.left)?, BatchInput::open(&plan.right)?);
        Some(ColumnJoining {
            plan,
            stage: Stage::Collecting,
            table: JoinTable::new(right.types(), &plan.right_keys),
            left,
            right,
            batch: Vec::new(),
            pairs_max: 0,
            probe: Probe::default(),
            rest: None,
            bytes: 0,
            sorted: None,
        })
    }

    /// Returns the output column types: the left columns, then the right columns.
    pub fn types(&self) -> Vec<SqlType> {
        [self.left.types(), self.right.types()].concat()
    }

    /// Like [`BatchInput::next_with`], projecting the joined rows to `columns`.
    pub fn next_with<T>(
        &mut self,
        columns: &[ColumnIndex],
        context: &ExecContext<'_>,
        make: impl FnOnce(&Batch<'_>, &EvalContext<'_>) -> SqlResult<T>,
    ) -> Poll<SqlResult<Option<Found<T>>>> {
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        ready!(self.build(context))?;
        if self.sorted.is_some() {
            let rows = ready!(self.next_sorted(columns, context))?;
            return Poll::Ready(Ok(rows.map(Found::Rows)));
        }
        if self.rest.is_none() {
            let Some(places) = ready!(self.next_pairs(context))? else {
                return Poll::Ready(Ok(None));
            };
            let made = vectorized::try_vectorized(context, |eval| {
                let batch = self.joined(places.clone());
                let batch = match &self.plan.condition {
                    Some(condition) => vectorized::select(condition, batch, eval)?,
                    None => batch,
                };
                make(&batch.with_columns(columns), eval)
            });
            if let Some(made) = made {
                return Poll::Ready(Ok(Some(Found::Batch(made))));
            }
            self.rest = Some((places, 0));
        }
        Poll::Ready(self.look_at_pairs(columns, context).map(|rows| Some(Found::Rows(rows))))
    }

    /// Builds the hash table from the right input, or switches to sort-merge under memory pressure.
    fn build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.stage == Stage::Collecting && self.sorted.is_none() {
            let side = ready!(Side::next(&mut self.right, &self.plan.right_keys, context))?;
            let (memory, table) = (context.memory, &mut self.table);
            let add = || match &side {
                Some(side) => table.add(side, memory),
                None => table.begin_links(memory),
            };
            memory.measured(&mut self.bytes, || memory.overcommit(add))?;
            if side.is_none() {
                self.stage = Stage::Linking;
            }
            if self.stage == Stage::Collecting && memory.is_short(self.bytes) {
                let joining = SortedJoining::new(self.plan);
                let (from, rows) = (Origin::Table(0), VecDeque::new());
                self.sorted = Some(Box::new(Sides { joining, from, rows }));
            }
        }
        while self.stage == Stage::Linking {
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            context.slice.look_at(BATCH_ROWS);
            if !self.table.link(LINKS_A_BATCH * BATCH_ROWS) {
                self.stage = Stage::Joining;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Feeds both inputs to the sort-merge fallback and returns its next batch, projected to
    /// `columns`.
    fn next_sorted(
        &mut self,
        columns: &[ColumnIndex],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let Some(sides) = &mut self.sorted else { return Poll::Ready(Ok(None)) };
        loop {
            let is_left = sides.from == Origin::Left;
            ready!(sides.joining.poll_add(is_left, &mut sides.rows, context))?;
            let input = match sides.from {
                Origin::Table(at) if at < self.table.len() => {
                    let end = self.table.len().min(at + BATCH_ROWS);
                    let values = |row| self.table.columns().iter().map(move |c| c.datum(row));
                    sides.rows.extend((at..end).map(|row| values(row).collect::<Row>()));
                    sides.from = Origin::Table(end);
                    continue;
                }
                Origin::Table(_) => {
                    self.table = JoinTable::new(&[], &[]);
                    context.memory.give(std::mem::take(&mut self.bytes));
                    sides.from = Origin::Right;
                    continue;
                }
                Origin::Right => &mut self.right,
                Origin::Left => &mut self.left,
                Origin::Nowhere => break,
            };
            let width = input.types().len();
            match ready!(input.next_with(context, |batch, _| batch.to_rows(width)))? {
                Some(Found::Batch(rows) | Found::Rows(rows)) => sides.rows.extend(rows),
                None if is_left => sides.from = Origin::Nowhere,
                None => sides.from = Origin::Left,
            }
        }
        let joined = ready!(sides.joining.poll_next(context))?;
        let wanted =
            |row: Row| columns.iter().map(|at| row[usize::from(*at)].clone()).collect::<Row>();
        Poll::Ready(Ok(joined.map(|rows| rows.into_iter().map(wanted).collect())))
    }

    /// Returns the number of bytes written to temporary files.
    pub fn disk_bytes(&self) -> u64 {
        self.sorted.as_ref().map_or(0, |sides| sides.joining.disk_bytes())
    }

    /// Returns the next pairs of rows with equal keys, or `None` at the end.
    fn next_pairs(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Places>>> {
        let keeps_left = self.plan.kind == JoinKind::Left;
        loop {
            while !self.probe.is_done() {
                if context.slice.is_spent() {
                    return Poll::Pending;
                }
                let limit = self.pairs_max.min(context.slice.batch_rows());
                let places = self.table.next_pairs(&mut self.probe, keeps_left, limit);
                // Hash collisions cost time without producing pairs, so charge the whole limit.
                let looked_at = if self.probe.is_done() { places.0.len() } else { limit };
                context.slice.look_at(looked_at);
                if !places.0.is_empty() {
                    return Poll::Ready(Ok(Some(places)));
                }
            }
            match ready!(Side::next(&mut self.left, &self.plan.left_keys, context))? {
                Some(side) => {
                    let longest = side.longest_bytes() + self.table.longest_bytes();
                    self.pairs_max = (BATCH_BYTES / longest.max(1)).max(1);
                    self.probe = self.table.probe(&side.keys)?;
                    self.batch = side.columns;
                }
                None => return Poll::Ready(Ok(None)),
            }
        }
    }

    fn joined(&self, places: Places) -> Batch<'_> {
        let (left, right) = (&self.batch, self.table.columns());
        Batch::joined(JoinedRows { left, right, places })
    }

    /// Filters and materializes the pending pairs one at a time, until the slice runs out.
    fn look_at_pairs(
        &mut self,
        columns: &[ColumnIndex],
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<Row>> {
        let Some((places, mut at)) = self.rest.take() else { return Ok(Vec::new()) };
        let count = places.0.len();
        let batch = self.joined(places.clone());
        let mut rows = Vec::new();
        for pair in batch.rows().skip(at) {
            let wanted = match &self.plan.condition {
                Some(condition) => condition.eval_condition(&pair, &context.eval),
                None => Ok(true),
            };
            let wanted = match wanted {
                Ok(wanted) => wanted,
                // Return the preceding rows first. The next call evaluates this pair again and
                // fails.
                Err(_) if !rows.is_empty() => break,
                Err(error) => return Err(error),
            };
            at += 1;
            if wanted {
                let values = columns.iter().map(|column| pair.datum((*column).into()));
                rows.push(values.collect::<SqlResult<_>>()?);
            }
            if context.slice.charge() {
                break;
            }
        }
        self.rest = (at < count).then_some((places, at));
        Ok(rows)
    }
}
