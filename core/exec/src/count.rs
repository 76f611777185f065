//! A fast path for an unfiltered `count(*)`, which counts rows without decoding them.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::aggregate::Accumulator;
use basalt_plan::logical::AggregateCall;
use basalt_plan::physical::{HashAggregate, Phase, Physical};

use super::ExecContext;
use super::aggregate::Aggregation;
use super::operator::{Operator, Row};
use super::scan::TableScanning;

/// The operator that counts the rows of a table or key range.
pub struct RowCounting<'p> {
    plan: &'p HashAggregate,
    scan: TableScanning<'p>,
    count: usize,
    has_begun: bool,
    is_done: bool,
    /// The general aggregation, used when the reader locks rows and each row must be visited.
    one_by_one: Option<Aggregation<'p>>,
}

impl<'p> RowCounting<'p> {
    /// Returns the operator, or `None` unless the plan computes only `count(*)` over an unfiltered
    /// scan.
    pub fn new(plan: &'p HashAggregate) -> Option<RowCounting<'p>> {
        let counts_rows = |call: &AggregateCall| {
            call.aggregate.only_counts()
                && call.args.is_empty()
                && call.filter.is_none()
                && !call.distinct
        };
        match &*plan.input {
            Physical::Scan(scan)
                if scan.filter.is_none()
                    && !scan.skips_locked
                    && plan.phase != Phase::Final
                    && plan.keys.is_empty()
                    && plan.sets.is_none()
                    && plan.calls.iter().all(counts_rows) =>
            {
                let scan = TableScanning::new(scan, false);
                let (has_begun, is_done) = (false, false);
                Some(RowCounting { plan, scan, count: 0, has_begun, is_done, one_by_one: None })
            }
            _ => None,
        }
    }

    /// Returns the output row: the count, or its partial state, for each aggregate call.
    fn result(&self) -> SqlResult<Row> {
        let mut row = Vec::with_capacity(self.plan.calls.len());
        for call in &self.plan.calls {
            let mut accumulator = Accumulator::new(call.aggregate);
            accumulator.add_sum(0, 0, self.count as i64)?;
            match self.plan.phase {
                Phase::Partial => row.extend(accumulator.state()?),
                Phase::Whole | Phase::Final => row.push(accumulator.finish()?),
            }
        }
        Ok(row)
    }
}

impl Operator for RowCounting<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.reader.locks_rows() {
            let plan = self.plan;
            return self.one_by_one.get_or_insert_with(|| Aggregation::new(plan)).next(context);
        }
        if self.is_done {
            return Poll::Ready(Ok(None));
        }
        if let Some(instrumentation) = context.instrumentation
            && !std::mem::replace(&mut self.has_begun, true)
        {
            instrumentation.begin(&self.plan.input);
        }
        while let Some(count) = ready!(self.scan.next_count(context))? {
            self.count += count;
            if let Some(instrumentation) = context.instrumentation {
                instrumentation.add(&self.plan.input, count);
            }
        }
        self.is_done = true;
        Poll::Ready(self.result().map(|row| Some(vec![row])))
    }
}
