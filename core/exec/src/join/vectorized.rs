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

use super::build_side::{BuildTable, KeyedBatch, Probe, RowPairs};
use super::sort_merge::SortMergeJoin;
use crate::ExecContext;
use crate::operator::{BATCH_BYTES, BATCH_ROWS, Row};
use crate::vectorized::{self, Batch, JoinedRows, Vector};
use crate::vectorized_plan::{BatchInput, BatchOutput};

/// A hash join that consumes and produces column batches.
pub struct VectorizedHashJoin<'p> {
    plan: &'p HashJoin,
    left: BatchInput<'p>,
    right: BatchInput<'p>,
    stage: Stage,
    table: BuildTable,
    /// The columns of the current left batch.
    batch: Vec<Rc<Vector>>,
    /// The maximum number of joined rows per output batch. It is lower for wide rows, because their
    /// values are copied into each joined row.
    pairs_max: usize,
    probe: Probe,
    /// The matched (left, right) row indexes of a batch that fell back to row-at-a-time processing,
    /// and the number of those pairs processed so far.
    pending_pairs: Option<(RowPairs, usize)>,
    /// The bytes reserved for the build table.
    bytes: usize,
    fallback: Option<Box<SortMergeFallback<'p>>>,
}

/// The sort-merge fallback, with the progress of feeding it both inputs.
struct SortMergeFallback<'p> {
    join: SortMergeJoin<'p>,
    /// The source of the next rows to sort.
    from: FallbackSource,
    rows: VecDeque<Row>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FallbackSource {
    /// The rows already in the build table, starting at this index.
    Table(usize),
    Right,
    Left,
    Done,
}

/// The number of build rows that can be inserted into hash chains for the time slice cost of
/// reading one row.
const LINKS_PER_ROW: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The right rows are being added to the build table.
    Collect,
    /// The hash chains are being built.
    Link,
    Probe,
}

impl KeyedBatch {
    /// Decodes all columns of a batch and evaluates its join keys.
    fn from_batch(
        batch: &Batch<'_>,
        types: &[SqlType],
        keys: &[Expr],
        context: &EvalContext<'_>,
    ) -> SqlResult<KeyedBatch> {
        let columns = types.iter().enumerate().map(|(at, ty)| batch.column(at, *ty));
        let keys = keys.iter().map(|key| vectorized::eval(key, batch, context));
        Ok(KeyedBatch {
            columns: columns.collect::<SqlResult<_>>()?,
            keys: keys.collect::<SqlResult<_>>()?,
        })
    }

    fn from_rows(
        rows: Vec<Row>,
        types: &[SqlType],
        keys: &[Expr],
        context: &EvalContext<'_>,
    ) -> SqlResult<KeyedBatch> {
        let count = rows.len();
        let mut columns = vec![Vec::with_capacity(count); types.len()];
        for row in rows {
            columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
        }
        let columns =
            types.iter().zip(columns).map(|(ty, values)| Rc::new(Vector::from_datums(*ty, values)));
        let columns: Vec<Rc<Vector>> = columns.collect();
        let pairs: Vec<u32> = (0..count as u32).collect();
        let rows = JoinedRows { left: &columns, right: &[], pairs: (pairs.clone(), pairs) };
        KeyedBatch::from_batch(&Batch::joined(rows), types, keys, context)
    }

    /// Reads the next batch of an input and evaluates its join keys. Returns `None` at the end.
    fn next(
        input: &mut BatchInput<'_>,
        keys: &[Expr],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<KeyedBatch>>> {
        let types = input.types().to_vec();
        let found = input
            .next_with(context, |batch, eval| KeyedBatch::from_batch(batch, &types, keys, eval));
        Poll::Ready(match ready!(found)? {
            None => Ok(None),
            Some(BatchOutput::Batch(side)) => Ok(Some(side)),
            Some(BatchOutput::Rows(rows)) => {
                KeyedBatch::from_rows(rows, &types, keys, &context.eval).map(Some)
            }
        })
    }
}

impl<'p> VectorizedHashJoin<'p> {
    /// Opens a vectorized join. Returns `None` if the join requires row-at-a-time execution.
    pub fn open(plan: &'p HashJoin) -> Option<VectorizedHashJoin<'p>> {
        let condition = plan.condition.as_ref();
        let is_supported = match plan.kind {
            JoinKind::Inner => !condition.is_some_and(Expr::is_volatile),
            JoinKind::Left => condition.is_none(),
            _ => false,
        };
        let mut keys = plan.left_keys.iter().chain(&plan.right_keys);
        if !is_supported || !keys.all(vectorized::cannot_fail) {
            return None;
        }
        let (left, right) = (BatchInput::open_any(&plan.left)?, BatchInput::open_any(&plan.right)?);
        Some(VectorizedHashJoin {
            plan,
            stage: Stage::Collect,
            table: BuildTable::new(right.types(), &plan.right_keys),
            left,
            right,
            batch: Vec::new(),
            pairs_max: 0,
            probe: Probe::default(),
            pending_pairs: None,
            bytes: 0,
            fallback: None,
        })
    }

    /// Returns the output column types: the left columns, then the right columns.
    pub fn types(&self) -> Vec<SqlType> {
        [self.left.types(), self.right.types()].concat()
    }

    /// Joins the next batch of rows, projects it to `columns` and returns the result of `consume`
    /// on it, or `None` at the end. Returns plain rows instead if vectorized evaluation fails or
    /// the join has fallen back to sort-merge.
    pub fn next_with<T>(
        &mut self,
        columns: &[ColumnIndex],
        context: &ExecContext<'_>,
        consume: impl FnOnce(&Batch<'_>, &EvalContext<'_>) -> SqlResult<T>,
    ) -> Poll<SqlResult<Option<BatchOutput<T>>>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        ready!(self.build(context))?;
        if self.fallback.is_some() {
            let rows = ready!(self.next_sort_merge(columns, context))?;
            return Poll::Ready(Ok(rows.map(BatchOutput::Rows)));
        }
        if self.table.len() == 0 && self.plan.kind == JoinKind::Inner {
            return Poll::Ready(Ok(None));
        }
        if self.pending_pairs.is_none() {
            let Some(pairs) = ready!(self.next_pairs(context))? else {
                return Poll::Ready(Ok(None));
            };
            let output = vectorized::try_vectorized(context, |eval| {
                let batch = self.joined(pairs.clone());
                let batch = match &self.plan.condition {
                    Some(condition) => vectorized::select(condition, batch, eval)?,
                    None => batch,
                };
                consume(&batch.with_columns(columns), eval)
            });
            if let Some(output) = output {
                return Poll::Ready(Ok(Some(BatchOutput::Batch(output))));
            }
            self.pending_pairs = Some((pairs, 0));
        }
        Poll::Ready(self.process_pairs(columns, context).map(|rows| Some(BatchOutput::Rows(rows))))
    }

    /// Builds the hash table from the right input, or switches to sort-merge under memory pressure.
    fn build(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.stage == Stage::Collect && self.fallback.is_none() {
            let side = ready!(KeyedBatch::next(&mut self.right, &self.plan.right_keys, context))?;
            let (memory, table) = (context.memory, &mut self.table);
            let add = || match &side {
                Some(side) => table.add(side, memory),
                None => table.allocate_links(memory),
            };
            memory.track(&mut self.bytes, || memory.overcommit(add))?;
            if side.is_none() {
                self.stage = Stage::Link;
            }
            if self.stage == Stage::Collect && memory.should_spill(self.bytes) {
                let join = SortMergeJoin::new(self.plan);
                let (from, rows) = (FallbackSource::Table(0), VecDeque::new());
                self.fallback = Some(Box::new(SortMergeFallback { join, from, rows }));
            }
        }
        while self.stage == Stage::Link {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            context.slice.charge_rows(BATCH_ROWS);
            if !self.table.link(LINKS_PER_ROW * BATCH_ROWS) {
                self.stage = Stage::Probe;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Feeds both inputs to the sort-merge fallback and returns its next batch, projected to
    /// `columns`.
    fn next_sort_merge(
        &mut self,
        columns: &[ColumnIndex],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let Some(fallback) = &mut self.fallback else { return Poll::Ready(Ok(None)) };
        loop {
            let is_left = fallback.from == FallbackSource::Left;
            ready!(fallback.join.poll_add(is_left, &mut fallback.rows, context))?;
            let input = match fallback.from {
                FallbackSource::Table(at) if at < self.table.len() => {
                    let end = self.table.len().min(at + BATCH_ROWS);
                    let values = |row| self.table.columns().iter().map(move |c| c.datum(row));
                    fallback.rows.extend((at..end).map(|row| values(row).collect::<Row>()));
                    fallback.from = FallbackSource::Table(end);
                    continue;
                }
                FallbackSource::Table(_) => {
                    self.table = BuildTable::new(&[], &[]);
                    context.memory.release(std::mem::take(&mut self.bytes));
                    fallback.from = FallbackSource::Right;
                    continue;
                }
                FallbackSource::Right => &mut self.right,
                FallbackSource::Left => &mut self.left,
                FallbackSource::Done => break,
            };
            let width = input.types().len();
            match ready!(input.next_with(context, |batch, _| batch.to_rows(width)))? {
                Some(BatchOutput::Batch(rows) | BatchOutput::Rows(rows)) => {
                    fallback.rows.extend(rows)
                }
                None if is_left => fallback.from = FallbackSource::Done,
                None => fallback.from = FallbackSource::Left,
            }
        }
        let joined = ready!(fallback.join.poll_next(context))?;
        let wanted =
            |row: Row| columns.iter().map(|at| row[usize::from(*at)].clone()).collect::<Row>();
        Poll::Ready(Ok(joined.map(|rows| rows.into_iter().map(wanted).collect())))
    }

    /// Returns the number of bytes written to temporary files.
    pub fn disk_bytes(&self) -> u64 {
        self.fallback.as_ref().map_or(0, |fallback| fallback.join.disk_bytes())
    }

    /// Probes the hash table with the left input and returns the next (left, right) indexes of rows
    /// with equal join keys, or `None` at the end. A left join also pairs each unmatched left row
    /// with `NO_ROW`.
    fn next_pairs(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<RowPairs>>> {
        let keeps_left = self.plan.kind == JoinKind::Left;
        loop {
            while !self.probe.is_done() {
                if context.slice.is_exhausted() {
                    return Poll::Pending;
                }
                let limit = self.pairs_max.min(context.slice.batch_rows());
                let pairs = self.table.next_pairs(&mut self.probe, keeps_left, limit);
                // Hash collisions cost time without producing pairs, so charge the whole limit.
                let examined = if self.probe.is_done() { pairs.0.len() } else { limit };
                context.slice.charge_rows(examined);
                if !pairs.0.is_empty() {
                    return Poll::Ready(Ok(Some(pairs)));
                }
            }
            let Some((side, probe)) = ready!(self.next_probe(context))? else {
                return Poll::Ready(Ok(None));
            };
            let longest = side.longest_bytes() + self.table.longest_bytes();
            self.pairs_max = (BATCH_BYTES / longest.max(1)).max(1);
            (self.batch, self.probe) = (side.columns, probe);
        }
    }

    /// Reads the next left batch and looks up its keys. Returns `None` at the end. An inner join
    /// decodes the other columns only of the rows that can have a match.
    fn next_probe(
        &mut self,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<(KeyedBatch, Probe)>>> {
        let (table, plan, types) = (&self.table, self.plan, self.left.types().to_vec());
        let found = self.left.next_with(context, |batch, eval| {
            let keys = plan.left_keys.iter().map(|key| vectorized::eval(key, batch, eval));
            let mut probe = table.probe(&keys.collect::<SqlResult<Vec<_>>>()?)?;
            let candidates = (plan.kind == JoinKind::Inner).then(|| probe.drop_unmatched());
            let candidates = candidates.flatten().map(|rows| batch.take(&rows));
            let batch = candidates.as_ref().unwrap_or(batch);
            Ok((KeyedBatch::from_batch(batch, &types, &[], eval)?, probe))
        });
        Poll::Ready(Ok(match ready!(found)? {
            None => None,
            Some(BatchOutput::Batch(probed)) => Some(probed),
            Some(BatchOutput::Rows(rows)) => {
                let side = KeyedBatch::from_rows(rows, &types, &plan.left_keys, &context.eval)?;
                let probe = table.probe(&side.keys)?;
                Some((side, probe))
            }
        }))
    }

    fn joined(&self, pairs: RowPairs) -> Batch<'_> {
        let (left, right) = (&self.batch, self.table.columns());
        Batch::joined(JoinedRows { left, right, pairs })
    }

    /// Returns the next joined rows, projected to `columns`, of a batch that fell back to
    /// row-at-a-time processing. Applies the join filter to the pending row pairs until none remain
    /// or the time slice runs out.
    fn process_pairs(
        &mut self,
        columns: &[ColumnIndex],
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<Row>> {
        let Some((pairs, mut at)) = self.pending_pairs.take() else { return Ok(Vec::new()) };
        let count = pairs.0.len();
        let batch = self.joined(pairs.clone());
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
            if context.slice.check_steps() {
                break;
            }
        }
        self.pending_pairs = (at < count).then_some((pairs, at));
        Ok(rows)
    }
}
