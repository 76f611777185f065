//! The ORDER BY operator, including top-N sorts.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::logical::SortKey;
use basalt_plan::physical::{TOP_ROWS_MAX, TopN};
use basalt_types::{Datum, KeyOrder};

use super::ExecContext;
use super::memory::Memory;
use super::operator::{ExecNode, Operator, Row, RowInput, eval_exprs, limit_value, offset_value};
use crate::external_sort::{KeyComparator, SortSpec, SortedRows, Sorter};

/// The operator for ORDER BY. The sort is stable.
pub struct SortExec<'p> {
    input: RowInput<'p>,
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
    /// For a top-N sort, the number of leading sort keys by which the input operator can skip rows
    /// that cannot be in the top N, or 0 if it cannot skip any.
    bound_columns: usize,
    /// Whether a top-N cutoff has already been passed to the input operator, so that it can skip
    /// rows that sort after the cutoff.
    is_narrowed: bool,
    /// Whether the input is exhausted.
    input_done: bool,
}

impl SortInput {
    /// Returns a new cutoff for a top-N sort: the leading sort keys of the N-th best row so far,
    /// after which the input operator may skip rows. Returns `None` if too few rows have arrived
    /// since the last cutoff, or if the input cannot use one.
    fn next_bound(&mut self, memory: &Memory) -> Option<&[Datum]> {
        let wanted = self.limit.filter(|wanted| *wanted > 0 && self.bound_columns > 0)?;
        // Computing a bound requires a sort, so wait for N / 2 more rows before the next one.
        let enough = if self.is_narrowed { wanted + wanted / 2 + 1 } else { wanted };
        if self.sorter.rows_in_memory() < enough {
            return None;
        }
        self.is_narrowed = true;
        self.sorter.nth_keys(wanted, memory).map(|keys| &keys[..self.bound_columns])
    }
}

impl<'p> SortExec<'p> {
    pub fn new(input: ExecNode<'p>, keys: &'p [SortKey], top: Option<&'p TopN>) -> SortExec<'p> {
        SortExec { input: RowInput::new(input), keys, top, kept: None, stage: Stage::New }
    }

    fn start(&mut self, context: &ExecContext<'_>) -> SqlResult<SortInput> {
        let wanted = match self.top {
            None => self.kept,
            Some(top) => {
                let limit = limit_value(Some(&top.limit), context)?;
                let wanted = limit.saturating_add(offset_value(top.offset.as_ref(), context)?);
                (wanted <= TOP_ROWS_MAX).then_some(wanted as usize)
            }
        };
        let columns = self.keys.iter().map(|key| match key.expr {
            Expr::Column { index, .. } => Some(index),
            _ => None,
        });
        let columns: Vec<Option<usize>> = columns.collect();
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
        let sorter = Sorter::new(SortSpec::new(KeyComparator::new(self.keys), columns), wanted);
        let (is_narrowed, input_done) = (false, false);
        Ok(SortInput { sorter, limit: wanted, bound_columns, is_narrowed, input_done })
    }
}

impl Operator for SortExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if matches!(self.stage, Stage::New) {
            self.stage = Stage::Collect(self.start(context)?);
        }
        if let Stage::Collect(state) = &mut self.stage {
            while !state.input_done {
                ready!(state.sorter.poll_ready(context))?;
                let has_more = ready!(self.input.consume_batch(context, |row| {
                    let keys = eval_exprs(self.keys.iter().map(|key| &key.expr), &row, context)?;
                    state.sorter.add(keys, row, context.memory)
                }))?;
                state.input_done = !has_more;
                if has_more && let Some(last) = state.next_bound(context.memory) {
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
