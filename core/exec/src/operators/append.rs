//! `UNION ALL`, which also combines the partitions of a table.
//!
//! An input is opened when its rows are needed. If the consumer requires an order, the inputs are
//! merged, unless they are range partitions that [follow each other](Physical::input_sequence) in
//! it.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::Physical;
use basalt_plan::logical::SortKey;

use super::ordered::Merge;
use super::sort::SortExec;
use crate::ExecContext;
use crate::open::open;
use crate::operator::{BatchSize, ExecNode, Operator, Row};

/// The operator for [`Physical::Append`].
pub struct AppendExec<'p> {
    plan: &'p Physical,
    /// The inputs that have not been opened, in the sequence in which they are read.
    inputs: [Option<&'p Physical>; 2],
    /// The order that the consumer requires, if any.
    order: Vec<SortKey>,
    /// The arguments of [`Operator::start_small`] and [`Operator::keep_first`], if they were
    /// called.
    probable: Option<usize>,
    kept: Option<usize>,
    source: Source<'p>,
}

enum Source<'p> {
    New,
    /// An input has ended, and the next one has not been opened.
    Between,
    Input(ExecNode<'p>),
    Sorted(Box<SortExec<'p>>),
    Merge(Box<Merge<'p>>),
}

impl<'p> AppendExec<'p> {
    pub fn new(plan: &'p Physical, inputs: [&'p Physical; 2]) -> AppendExec<'p> {
        let (inputs, order) = (inputs.map(Some), Vec::new());
        AppendExec { plan, inputs, order, probable: None, kept: None, source: Source::New }
    }

    fn size(&self) -> BatchSize {
        self.probable.map_or_else(BatchSize::full, BatchSize::starting_at)
    }

    /// Opens `input` in the required order. The sort does only the work that its keys leave.
    fn sorted(&self, input: &'p Physical) -> Box<SortExec<'p>> {
        let mut sort = Box::new(SortExec::new(open(input), self.order.clone().into(), None));
        sort.start_small(self.size().rows());
        if let Some(wanted) = self.kept {
            sort.keep_first(wanted);
        }
        sort
    }

    fn start(&mut self) -> Source<'p> {
        match self.plan.input_sequence(&self.order) {
            Some(sequence) => self.inputs = sequence.map(|at| self.inputs[at]),
            None if self.order.is_empty() => {}
            None => {
                let sorted = |input| -> Box<dyn Operator + 'p> { self.sorted(input) };
                let inputs = self.inputs.into_iter().flatten().map(sorted).collect();
                return Source::Merge(Box::new(Merge::new(inputs, &self.order, self.size())));
            }
        }
        Source::Between
    }

    /// Opens the next input, or returns `None` if there is none.
    fn open_next(&mut self) -> Option<Source<'p>> {
        let plan = self.inputs.iter_mut().find_map(Option::take)?;
        if !self.order.is_empty() {
            return Some(Source::Sorted(self.sorted(plan)));
        }
        let mut input = open(plan);
        if let Some(count) = self.probable {
            input.start_small(count);
        }
        Some(Source::Input(input))
    }
}

impl Operator for AppendExec<'_> {
    fn start_small(&mut self, count: usize) {
        self.probable = Some(count);
    }

    fn require_order(&mut self, order: &[SortKey]) {
        self.order = order.to_vec();
    }

    fn keep_first(&mut self, wanted: usize) {
        self.kept = Some(wanted);
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            let batch = match &mut self.source {
                Source::New => {
                    self.source = self.start();
                    continue;
                }
                Source::Merge(merge) => return merge.next(context),
                Source::Input(input) => ready!(input.next(context))?,
                Source::Sorted(input) => ready!(input.next(context))?,
                Source::Between => None,
            };
            if batch.is_some() {
                return Poll::Ready(Ok(batch));
            }
            self.source = Source::Between;
            let Some(next) = self.open_next() else { return Poll::Ready(Ok(None)) };
            self.source = next;
        }
    }
}
