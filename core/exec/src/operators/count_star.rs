//! A fast path for an unfiltered `count(*)`, which counts rows without decoding them.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Accumulator;
use basalt_plan::logical::AggregateCall;
use basalt_plan::physical::{AggregatePhase, HashAggregate, Physical};

use super::scan::TableScanExec;
use crate::ExecContext;
use crate::operator::{Operator, Row};

/// The operator that counts the rows of a table or key range.
pub struct CountExec<'p> {
    plan: &'p HashAggregate,
    scan: TableScanExec<'p>,
    count: usize,
    started: bool,
    is_done: bool,
}

impl<'p> CountExec<'p> {
    /// Returns the operator, or `None` unless the plan computes only `count(*)` over an unfiltered
    /// scan.
    pub fn new(plan: &'p HashAggregate) -> Option<CountExec<'p>> {
        let counts_rows = |call: &AggregateCall| {
            call.aggregate.only_counts()
                && call.args.is_empty()
                && call.filter.is_none()
                && !call.distinct
        };
        match &*plan.input {
            Physical::Scan(scan)
                if scan.filter.is_none()
                    && plan.phase != AggregatePhase::Final
                    && plan.keys.is_empty()
                    && plan.sets.is_none()
                    && plan.calls.iter().all(counts_rows) =>
            {
                let scan = TableScanExec::new(scan, false);
                let (started, is_done) = (false, false);
                Some(CountExec { plan, scan, count: 0, started, is_done })
            }
            _ => None,
        }
    }

    /// Returns the output row: the count, or its partial state, for each aggregate call.
    fn result(&self) -> SqlResult<Row> {
        let mut row = Vec::with_capacity(self.plan.calls.len());
        for call in &self.plan.calls {
            let mut accumulator = Accumulator::new(&call.aggregate);
            accumulator.add_sum(0, 0, self.count as i64)?;
            match self.plan.phase {
                AggregatePhase::Partial => row.extend(accumulator.state()?),
                AggregatePhase::Single | AggregatePhase::Final => row.push(accumulator.finish()?),
            }
        }
        Ok(row)
    }
}

impl Operator for CountExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if self.is_done {
            return Poll::Ready(Ok(None));
        }
        if let Some(instrumentation) = context.instrumentation
            && !std::mem::replace(&mut self.started, true)
        {
            instrumentation.start_loop(&self.plan.input);
        }
        let input: &basalt_plan::Physical = &self.plan.input;
        context.instrumentation.inspect(|counts| counts.start_timer(Some(input)));
        while let Some(count) = ready!(self.scan.next_count(context))? {
            self.count += count;
            if let Some(instrumentation) = context.instrumentation {
                instrumentation.add_rows(&self.plan.input, count);
            }
        }
        context.instrumentation.inspect(|counts| counts.stop_timer(Some(input), counts.now(), 0));
        self.is_done = true;
        Poll::Ready(self.result().map(|row| Some(vec![row])))
    }
}
