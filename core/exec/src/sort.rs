//! The ORDER BY operator, including top-N sorts.
//!
//! A top-N sort has a *cutoff* once it has N rows. If its input is in the order of the sort keys,
//! the cutoff ends the scan. Otherwise the first key is compared with the cutoff in vectorized form,
//! and only the rows that can be among the top N are built.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::Physical;
use basalt_plan::logical::SortKey;
use basalt_plan::physical::{TOP_ROWS_MAX, TopN};
use basalt_types::{Datum, KeyOrder, compare};

use super::ExecContext;
use super::memory::Memory;
use super::operator::{Operator, Row, RowInput, eval_exprs, open, top_rows};
use crate::external_sort::{KeyComparator, SortSpec, SortedRows, Sorter};
use crate::vectorized;
use crate::vectorized_plan::{BatchInput, BatchOutput, VECTORIZED_ROWS_MIN};

/// The operator for ORDER BY. The sort is stable.
pub struct SortExec<'p> {
    plan: &'p Physical,
    input: RowInput<'p>,
    /// The vectorized form of the input, if it runs in place of `input`.
    batches: Option<Box<BatchInput<'p>>>,
    keys: &'p [SortKey],
    top: Option<&'p TopN>,
    /// The number of rows that the consumer has asked for through [`Operator::keep_first`].
    kept: Option<usize>,
    stage: Stage,
}

enum Stage {
    New,
    Collect(SortInput),
    Emit(SortedRows),
}

/// The state of a sort while it consumes its input.
struct SortInput {
    sorter: Sorter,
    /// LIMIT plus OFFSET for a top-N sort, or `None` for a full sort.
    limit: Option<usize>,
    /// The source of the cutoff if the limit is too large for the sorter to apply.
    large_limit: Option<LargeLimit>,
    /// For a top-N sort, the number of leading sort keys by which the input operator can skip rows
    /// that cannot be in the top N, or 0 if it cannot skip any.
    bound_columns: usize,
    /// The sort keys of the latest cutoff, which are none before the first.
    cutoff: Row,
    /// Whether the input is exhausted.
    input_done: bool,
}

/// The last in sort order among the first N rows to arrive. No later row in that order is among the
/// top N, and finding this one needs no sort.
struct LargeLimit {
    order: KeyComparator,
    /// The number of the N rows that have yet to arrive.
    missing: usize,
    last_keys: Row,
}

impl LargeLimit {
    fn add(&mut self, keys: &Row) {
        if self.missing > 0 {
            self.missing -= 1;
            if self.last_keys.is_empty() || self.order.compare(keys, &self.last_keys).is_gt() {
                self.last_keys.clone_from(keys);
            }
        }
    }
}

impl SortInput {
    /// Moves the cutoff of a top-N sort to the N-th best row so far. Returns false if too few rows
    /// have arrived since the last cutoff.
    fn advance_cutoff(&mut self, memory: &Memory) -> bool {
        let Some(wanted) = self.limit.filter(|wanted| *wanted > 0) else { return false };
        // Computing a cutoff requires a sort, so wait for N / 2 more rows before the next one.
        let enough = wanted.saturating_add(if self.cutoff.is_empty() { 0 } else { wanted / 2 + 1 });
        let keys = match &self.large_limit {
            Some(limit) => (limit.missing == 0).then_some(&limit.last_keys[..]),
            None if self.sorter.rows_in_memory() < enough => None,
            None => self.sorter.nth_keys(wanted, memory),
        };
        keys.map(|keys| keys.clone_into(&mut self.cutoff)).is_some()
    }

    /// Returns whether a row in which the `first` sort key has this `value` is beyond the cutoff.
    fn excludes(&self, first: &SortKey, value: &Datum) -> bool {
        let order =
            |cutoff| compare::compare_ordered(first.expr.ty(), value, cutoff, first.order());
        self.cutoff.first().is_some_and(|cutoff| order(cutoff).is_gt())
    }

    fn add(&mut self, keys: &[SortKey], row: Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let values = eval_exprs(keys.iter().map(|key| &key.expr), &row, context)?;
        if keys.first().is_some_and(|first| self.excludes(first, &values[0])) {
            return Ok(());
        }
        self.large_limit.iter_mut().for_each(|limit| limit.add(&values));
        self.sorter.add(values, row, context.memory)
    }

    /// Adds the rows of the next batch of `input` that are not beyond the cutoff. Returns false at
    /// the end of the input.
    fn add_batch(
        &mut self,
        keys: &[SortKey],
        input: &mut BatchInput<'_>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<bool>> {
        let width = input.types().len();
        let found = input.next_with(context, |batch, eval| {
            let values = vectorized::eval(&keys[0].expr, batch, eval)?;
            let is_needed = |row: &u32| !self.excludes(&keys[0], &values.datum(*row as usize));
            let rows: Vec<u32> = (0..batch.len() as u32).filter(is_needed).collect();
            batch.take(&rows).to_rows(width)
        });
        let Some(BatchOutput::Batch(rows) | BatchOutput::Rows(rows)) = ready!(found)? else {
            return Poll::Ready(Ok(false));
        };
        rows.into_iter().try_for_each(|row| self.add(keys, row, context))?;
        Poll::Ready(Ok(true))
    }
}

impl<'p> SortExec<'p> {
    /// Creates the operator that sorts the rows of `plan`.
    pub fn new(plan: &'p Physical, keys: &'p [SortKey], top: Option<&'p TopN>) -> SortExec<'p> {
        let input = RowInput::new(open(plan));
        SortExec { plan, input, batches: None, keys, top, kept: None, stage: Stage::New }
    }

    /// Returns the vectorized input of a top-N sort, if it has one and that pays.
    fn vectorize(&self, context: &ExecContext<'_>) -> Option<Box<BatchInput<'p>>> {
        let is_large = self.plan.estimated_rows() >= VECTORIZED_ROWS_MIN
            || basalt_runtime::buggify!("exec: a small top-N sort is vectorized");
        let has_plain_keys = !self.keys.is_empty()
            && self.keys.iter().all(|key| key.expr.column_position().is_some());
        let is_possible = has_plain_keys && self.kept.is_none() && context.hosted.is_none();
        (is_large && is_possible).then(|| BatchInput::open(self.plan).map(Box::new))?
    }

    /// Starts the sort. Also returns whether its input omits the first `skipped` rows.
    fn start(&mut self, skipped: usize, context: &ExecContext<'_>) -> SqlResult<(SortInput, bool)> {
        let wanted = match self.top {
            None => self.kept,
            Some(top) => usize::try_from(top_rows(top, context)?).ok().filter(|n| *n < usize::MAX),
        };
        let columns: Vec<_> = self.keys.iter().map(|key| key.expr.column_position()).collect();
        if let Some(kept) = self.kept {
            let order = columns.iter().zip(self.keys).map(|(at, key)| Some(((*at)?, key.order())));
            if let Some(order) = order.collect::<Option<Vec<_>>>() {
                self.input.operator.keep_first(&order, kept);
            }
        }
        let bound_columns = match wanted {
            Some(wanted) => {
                let leading = columns.iter().zip(self.keys);
                let leading = leading.map_while(|(column, key)| Some(((*column)?, key.order())));
                self.input.operator.push_top_n(&leading.collect::<Vec<_>>(), wanted)
            }
            None => 0,
        };
        let is_skipped = skipped > 0
            && bound_columns > 0
            && bound_columns == self.keys.len()
            && wanted.is_some_and(|wanted| wanted > skipped)
            && self.input.operator.skip_first(skipped, context)?;
        let wanted = wanted.map(|wanted| wanted - if is_skipped { skipped } else { 0 });
        if let (Some(wanted), true) = (wanted, is_skipped) {
            self.input.operator.start_small(wanted);
        }
        let order = KeyComparator::new(self.keys);
        let (small, large) = match wanted {
            Some(wanted) if wanted as u64 > TOP_ROWS_MAX => (None, Some(wanted)),
            wanted => (wanted, None),
        };
        if small.is_some() && bound_columns == 0 {
            self.batches = self.vectorize(context);
        }
        let large_limit = large.filter(|_| bound_columns > 0).map(|missing| LargeLimit {
            order: order.clone(),
            missing,
            last_keys: Vec::new(),
        });
        let sorter = Sorter::new(SortSpec::new(order, columns), small);
        let (cutoff, input_done) = (Row::new(), false);
        // Without a bound on the input, the sorter keeps all rows of a large limit.
        let limit = if large_limit.is_some() { wanted } else { small };
        Ok((
            SortInput { sorter, limit, large_limit, bound_columns, cutoff, input_done },
            is_skipped,
        ))
    }
}

impl Operator for SortExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if matches!(self.stage, Stage::New) {
            self.stage = Stage::Collect(self.start(0, context)?.0);
        }
        if let Stage::Collect(state) = &mut self.stage {
            while !state.input_done {
                ready!(state.sorter.poll_ready(context))?;
                let has_more = ready!(match &mut self.batches {
                    Some(batches) => state.add_batch(self.keys, batches, context),
                    None => {
                        self.input.consume_batch(context, |row| state.add(self.keys, row, context))
                    }
                })?;
                state.input_done = !has_more;
                if has_more && state.advance_cutoff(context.memory) && state.bound_columns > 0 {
                    let last = &state.cutoff[..state.bound_columns];
                    self.input.operator.narrow_range(last, last.len() == self.keys.len());
                }
            }
            self.stage = Stage::Emit(ready!(state.sorter.poll_finish(context))?);
        }
        let Stage::Emit(rows) = &mut self.stage else { return Poll::Ready(Ok(None)) };
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let batch = ready!(rows.poll_batch(context))?;
        context.slice.charge_rows(batch.len());
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }

    fn skip_first(&mut self, count: usize, context: &ExecContext<'_>) -> SqlResult<bool> {
        if self.top.is_none() || !matches!(self.stage, Stage::New) {
            return Ok(false);
        }
        let (input, is_skipped) = self.start(count, context)?;
        self.stage = Stage::Collect(input);
        Ok(is_skipped)
    }

    fn keep_first(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) {
        self.kept = columns.is_empty().then_some(wanted);
    }

    fn disk_bytes(&self) -> u64 {
        match &self.stage {
            Stage::New => 0,
            Stage::Collect(state) => state.sorter.disk_bytes(),
            Stage::Emit(rows) => rows.disk_bytes(),
        }
    }
}
