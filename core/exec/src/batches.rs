//! Parts of a plan that give their rows as columns: scans of tables, and hash joins of such parts.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::{EvalContext, Expr};
use basalt_plan::Physical;
use basalt_types::SqlType;
use basalt_types::schema::ColumnIndex;

use super::ExecContext;
use super::join::columns::ColumnJoining;
use super::operator::Row;
use super::scan::TableScanning;
use crate::vectorized::Batch;

/// What a part gives next.
pub enum Found<T> {
    /// What was made of a batch.
    Batch(T),
    /// Rows of a batch of which nothing could be made as a whole; maybe none.
    Rows(Vec<Row>),
}

/// A running part of a plan.
pub struct BatchInput<'p> {
    source: Source<'p>,
    /// Of the columns it gives.
    types: Vec<SqlType>,
    /// The parts of the plan that it carries out and whose rows it gives.
    plans: Vec<&'p Physical>,
    has_begun: bool,
}

enum Source<'p> {
    Table(Box<TableScanning<'p>>),
    /// With the columns of its rows that it gives.
    Join(Box<ColumnJoining<'p>>, Vec<ColumnIndex>),
}

impl<'p> BatchInput<'p> {
    /// `None` for a part that gives rows one by one.
    pub fn open(plan: &'p Physical) -> Option<BatchInput<'p>> {
        let (source, types) = match plan {
            Physical::Scan(scan) => {
                let types = scan.columns.iter().map(|at| scan.layout.column_type((*at).into()));
                let types = types.collect::<Option<_>>()?;
                (Source::Table(Box::new(TableScanning::new(scan, false))), types)
            }
            Physical::HashJoin(join) => {
                let join = ColumnJoining::open(join)?;
                let types = join.types();
                let columns = (0..types.len()).map(|at| ColumnIndex::try_from(at).ok());
                (Source::Join(Box::new(join), columns.collect::<Option<_>>()?), types)
            }
            Physical::Project { input, exprs } => {
                let mut input = BatchInput::open(input)?;
                let Source::Join(_, columns) = &mut input.source else { return None };
                let column = |expr: &Expr| match expr {
                    Expr::Column { index, .. } => Some(*index),
                    _ => None,
                };
                let places: Vec<usize> = exprs.iter().map(column).collect::<Option<_>>()?;
                *columns = places.iter().map(|at| columns[*at]).collect();
                input.types = places.iter().map(|at| input.types[*at]).collect();
                input.plans.push(plan);
                return Some(input);
            }
            _ => return None,
        };
        Some(BatchInput { source, types, plans: vec![plan], has_begun: false })
    }

    /// Types of the columns.
    pub fn types(&self) -> &[SqlType] {
        &self.types
    }

    /// The next rows, as `make` has them; `None` at the end. Where `make` fails, the rows come one by one, so that
    /// whoever fails for a row does so in its turn.
    pub fn next_with<T>(
        &mut self,
        context: &ExecContext<'_>,
        make: impl FnOnce(&Batch<'_>, &EvalContext<'_>) -> SqlResult<T>,
    ) -> Poll<SqlResult<Option<Found<T>>>> {
        if let Some(instrumentation) = context.instrumentation
            && !std::mem::replace(&mut self.has_begun, true)
        {
            self.plans.iter().for_each(|plan| instrumentation.begin(plan));
        }
        let mut count = 0;
        let make = |batch: &Batch<'_>, eval: &EvalContext<'_>| {
            count = batch.len();
            make(batch, eval)
        };
        let found = ready!(match &mut self.source {
            Source::Table(scan) => scan.next_with(context, make),
            Source::Join(join, columns) => join.next_with(columns, context, make),
        })?;
        if let Some(Found::Rows(rows)) = &found {
            count = rows.len();
        }
        if let Some(instrumentation) = context.instrumentation {
            self.plans.iter().for_each(|plan| instrumentation.add(plan, count));
            if let Source::Join(join, _) = &self.source {
                instrumentation.note_disk(self.plans[0], join.disk_bytes());
            }
        }
        Poll::Ready(Ok(found))
    }
}
