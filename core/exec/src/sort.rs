//! The ORDER BY operator, including top-N sorts.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::logical::SortKey;
use basalt_plan::physical::{TOP_ROWS_MAX, Top};
use basalt_types::Datum;

use super::ExecContext;
use super::memory::Memory;
use super::operator::{Input, Opened, Operator, Row, evaluated, limit_value, offset_value};
use crate::external_sort::{Order, Sorted, SortedBy, Sorter};

/// The operator for ORDER BY. The sort is stable.
pub struct Sorting<'p> {
    input: Input<'p>,
    keys: &'p [SortKey],
    top: Option<&'p Top>,
    stage: Stage,
}

enum Stage {
    New,
    Taking(Taking),
    Giving(Sorted),
}

/// The state of a sort while it consumes its input.
struct Taking {
    sorter: Sorter,
    /// LIMIT plus OFFSET for a top-N sort, or `None` for a full sort.
    wanted: Option<usize>,
    /// The number of leading sort keys that the input can use to skip rows, or 0 if it cannot.
    narrowing: usize,
    /// Whether a bound has been passed to the input.
    is_narrowed: bool,
    /// Whether the input is exhausted.
    is_over: bool,
}

impl Taking {
    /// Returns a new bound for the input: the leading keys of the current N-th row. Returns `None`
    /// if too few rows have arrived since the last bound, or if the input cannot use one.
    fn last_wanted(&mut self, memory: &Memory) -> Option<&[Datum]> {
        let wanted = self.wanted.filter(|wanted| *wanted > 0 && self.narrowing > 0)?;
        // Computing a bound requires a sort, so wait for N / 2 more rows before the next one.
        let enough = if self.is_narrowed { wanted + wanted / 2 + 1 } else { wanted };
        if self.sorter.rows_in_memory() < enough {
            return None;
        }
        self.is_narrowed = true;
        self.sorter.last_of(wanted, memory).map(|keys| &keys[..self.narrowing])
    }
}

impl<'p> Sorting<'p> {
    pub fn new(input: Opened<'p>, keys: &'p [SortKey], top: Option<&'p Top>) -> Sorting<'p> {
        Sorting { input: Input::new(input), keys, top, stage: Stage::New }
    }

    fn start(&mut self, context: &ExecContext<'_>) -> SqlResult<Taking> {
        let wanted = match self.top {
            None => None,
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
        let narrowing = match wanted {
            Some(wanted) if context.reader.takes_narrower_ranges() => {
                let leading = columns.iter().zip(self.keys);
                let leading = leading.map_while(|(column, key)| Some(((*column)?, key.order())));
                self.input.operator.push_top_n(&leading.collect::<Vec<_>>(), wanted)
            }
            _ => 0,
        };
        let sorter = Sorter::new(SortedBy::new(Order::new(self.keys), columns), wanted);
        let (is_narrowed, is_over) = (false, false);
        Ok(Taking { sorter, wanted, narrowing, is_narrowed, is_over })
    }
}

impl Operator for Sorting<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if matches!(self.stage, Stage::New) {
            self.stage = Stage::Taking(self.start(context)?);
        }
        if let Stage::Taking(taking) = &mut self.stage {
            while !taking.is_over {
                ready!(taking.sorter.poll_room(context))?;
                let has_more = ready!(self.input.take_some(context, |row| {
                    let keys = evaluated(self.keys.iter().map(|key| &key.expr), &row, context)?;
                    taking.sorter.add(keys, row, context.memory)
                }))?;
                taking.is_over = !has_more;
                if has_more && let Some(last) = taking.last_wanted(context.memory) {
                    self.input.operator.narrow_range(last, last.len() == self.keys.len());
                }
            }
            self.stage = Stage::Giving(ready!(taking.sorter.poll_end(context))?);
        }
        let Stage::Giving(rows) = &mut self.stage else { return Poll::Ready(Ok(None)) };
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        let batch = ready!(rows.poll_batch(context))?;
        context.slice.look_at(batch.len());
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }

    fn disk_bytes(&self) -> u64 {
        match &self.stage {
            Stage::New => 0,
            Stage::Taking(taking) => taking.sorter.disk_bytes(),
            Stage::Giving(rows) => rows.disk_bytes(),
        }
    }
}
