//! Vectorized execution of plan subtrees: table scans, motions and hash joins.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::EvalContext;
use basalt_plan::{Physical, plain_columns};
use basalt_types::SqlType;
use basalt_types::schema::ColumnIndex;

use super::ExecContext;
use super::operator::{ExecNode, Operator, Row, open};
use super::scan::TableScanExec;
use crate::exchange::ReceiveExec;
use crate::join::vectorized::VectorizedHashJoin;
use crate::vectorized::Batch;

/// The result of reading one batch with [`BatchInput::next_with`]: a value computed in vectorized
/// form, or plain rows as a fallback.
pub enum BatchOutput<T> {
    /// The value that the caller's closure computed from a whole batch.
    Batch(T),
    /// Plain rows, possibly none, from a batch that could not be processed in vectorized form.
    Rows(Vec<Row>),
}

impl BatchOutput<crate::vectorized::RowCopies> {
    pub fn row_count(&self) -> usize {
        match self {
            BatchOutput::Batch(rows) => rows.len(),
            BatchOutput::Rows(rows) => rows.len(),
        }
    }
}

/// An executing plan subtree that produces column batches.
pub struct BatchInput<'p> {
    source: BatchSource<'p>,
    /// The types of the output columns.
    types: Vec<SqlType>,
    /// The plan nodes whose output this is, for `EXPLAIN ANALYZE` row counts.
    plans: Vec<&'p Physical>,
    started: bool,
}

enum BatchSource<'p> {
    Table(Box<TableScanExec<'p>>),
    /// The rows of a motion, which the consumer converts to columns if it needs them.
    Motion(ReceiveExec<'p>),
    /// The rows of an operator that has no vectorized form, as the input of a join.
    Rows(ExecNode<'p>),
    /// A hash join, and the positions of the joined row's columns to output.
    Join(Box<VectorizedHashJoin<'p>>, Vec<ColumnIndex>),
}

impl<'p> BatchInput<'p> {
    /// Opens a plan subtree for vectorized execution. Returns `None` if it only supports
    /// row-at-a-time execution.
    pub fn open(plan: &'p Physical) -> Option<BatchInput<'p>> {
        let (source, types) = match plan {
            Physical::Scan(scan) => {
                let types = scan.columns.iter().map(|at| scan.layout.column_type((*at).into()));
                let types = types.collect::<Option<_>>()?;
                (BatchSource::Table(Box::new(TableScanExec::new(scan, false))), types)
            }
            Physical::Receive(receive) => {
                (BatchSource::Motion(ReceiveExec::new(receive)), receive.types.clone()?)
            }
            Physical::HashJoin(join) => {
                let join = VectorizedHashJoin::open(join)?;
                let types = join.types();
                let columns = (0..types.len()).map(|at| ColumnIndex::try_from(at).ok());
                (BatchSource::Join(Box::new(join), columns.collect::<Option<_>>()?), types)
            }
            Physical::Project { input, exprs } => {
                let (positions, mut input) = (plain_columns(exprs)?, BatchInput::open(input)?);
                let BatchSource::Join(_, columns) = &mut input.source else { return None };
                *columns = positions.iter().map(|at| columns[*at]).collect();
                input.types = positions.iter().map(|at| input.types[*at]).collect();
                input.plans.push(plan);
                return Some(input);
            }
            _ => return None,
        };
        Some(BatchInput { source, types, plans: vec![plan], started: false })
    }

    /// Opens the input of a join, which may also be executed row by row. Returns `None` if the
    /// types of its columns are unknown.
    pub fn open_any(plan: &'p Physical) -> Option<BatchInput<'p>> {
        let types = plan.output_types()?;
        BatchInput::open(plan).or_else(|| {
            let source = BatchSource::Rows(open(plan));
            Some(BatchInput { source, types, plans: Vec::new(), started: false })
        })
    }

    /// Returns the types of the output columns.
    pub fn types(&self) -> &[SqlType] {
        &self.types
    }

    /// Reads the next batch and returns the result of `consume` on it, or `None` at the end. If
    /// `consume` fails, the batch is returned as plain rows instead, so that the error is raised
    /// only when execution reaches the offending row.
    pub fn next_with<T>(
        &mut self,
        context: &ExecContext<'_>,
        consume: impl FnOnce(&Batch<'_>, &EvalContext<'_>) -> SqlResult<T>,
    ) -> Poll<SqlResult<Option<BatchOutput<T>>>> {
        if let Some(instrumentation) = context.instrumentation
            && !std::mem::replace(&mut self.started, true)
        {
            self.plans.iter().for_each(|plan| instrumentation.start_loop(plan));
        }
        let mut count = 0;
        let consume = |batch: &Batch<'_>, eval: &EvalContext<'_>| {
            count = batch.len();
            consume(batch, eval)
        };
        let output = ready!(match &mut self.source {
            BatchSource::Table(scan) => scan.next_with(context, consume),
            BatchSource::Motion(receive) => {
                receive.next(context).map_ok(|rows| rows.map(BatchOutput::Rows))
            }
            BatchSource::Rows(node) =>
                node.next(context).map_ok(|rows| rows.map(BatchOutput::Rows)),
            BatchSource::Join(join, columns) => join.next_with(columns, context, consume),
        })?;
        if let Some(BatchOutput::Rows(rows)) = &output {
            count = rows.len();
        }
        if let Some(instrumentation) = context.instrumentation {
            self.plans.iter().for_each(|plan| instrumentation.add_rows(plan, count));
            if let BatchSource::Join(join, _) = &self.source {
                instrumentation.record_disk_bytes(self.plans[0], join.disk_bytes());
            }
        }
        Poll::Ready(Ok(output))
    }
}
