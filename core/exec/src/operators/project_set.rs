//! ProjectSet: expands the results of set-returning functions, represented as arrays, into rows.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::logical::SortKey;
use basalt_plan::physical::PhysicalProjectSet;
use basalt_types::Datum;

use crate::ExecContext;
use crate::memory::{Memory, row_bytes};
use crate::open::open;
use crate::operator::{BATCH_BYTES, ExecNode, Operator, Row, eval_exprs};

/// The size of the arrays of one row, in bytes, above which their memory is reserved.
const UNCOUNTED_BYTES: usize = 256 << 10;

/// The operator for set-returning functions. It emits one row per element of each input row's
/// longest array.
pub struct ProjectSetExec<'p> {
    plan: &'p PhysicalProjectSet,
    input: ExecNode<'p>,
    /// The input rows of the current batch that have not been expanded yet.
    pending: std::vec::IntoIter<Row>,
    current: Option<RowExpansion>,
}

/// The input row being expanded, with its evaluated arrays.
struct RowExpansion {
    row: Row,
    arrays: Row,
    /// The number of output rows emitted for this input row so far.
    emitted: usize,
    count: usize,
    /// The size of `row`, which each output row repeats.
    row_bytes: usize,
    /// The reservation for `arrays`, which outlast many time slices if they are large.
    _memory: Option<Memory>,
}

impl<'p> ProjectSetExec<'p> {
    pub fn new(plan: &'p PhysicalProjectSet) -> ProjectSetExec<'p> {
        let input = open(&plan.input);
        ProjectSetExec { plan, input, pending: Vec::new().into_iter(), current: None }
    }

    fn begin(&self, row: Row, context: &ExecContext<'_>) -> SqlResult<RowExpansion> {
        let arrays = eval_exprs(self.plan.arrays.iter(), &row, context)?;
        let length = |array: &Datum| match array {
            Datum::Array(elements) => elements.len(),
            _ => 0,
        };
        let longest = arrays.iter().map(length).max().unwrap_or(0);
        let count = longest.max(usize::from(self.plan.keeps_empty));
        let bytes = Some(row_bytes(&arrays)).filter(|bytes| *bytes > UNCOUNTED_BYTES);
        let memory = bytes.map(|bytes| context.memory.reserve_separately(bytes)).transpose()?;
        Ok(RowExpansion {
            row_bytes: row_bytes(&row),
            row,
            arrays,
            emitted: 0,
            count,
            _memory: memory,
        })
    }
}

impl RowExpansion {
    fn next(&mut self, with_ordinality: bool) -> Row {
        let at = self.emitted;
        self.emitted += 1;
        let mut row = self.row.clone();
        let mut is_empty = true;
        row.extend(self.arrays.iter().map(|array| match array {
            Datum::Array(elements) if at < elements.len() => {
                is_empty = false;
                elements[at].clone()
            }
            _ => Datum::Null,
        }));
        if with_ordinality {
            row.push(if is_empty { Datum::Null } else { Datum::Int8(self.emitted as i64) });
        }
        row
    }
}

impl Operator for ProjectSetExec<'_> {
    fn require_order(&mut self, order: &[SortKey]) {
        self.input.require_order(order);
    }

    fn start_small(&mut self, count: usize) {
        self.input.start_small(count);
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < context.slice.batch_rows() && bytes < BATCH_BYTES {
            if let Some(current) = self.current.as_mut().filter(|c| c.emitted < c.count) {
                bytes += current.row_bytes;
                batch.push(current.next(self.plan.with_ordinality));
                continue;
            }
            self.current = None;
            if let Some(row) = self.pending.next() {
                self.current = Some(self.begin(row, context)?);
                if context.slice.check_steps() {
                    break;
                }
                continue;
            }
            // Return the rows produced so far first, because they would be lost if the input
            // returned `Pending`.
            if !batch.is_empty() {
                break;
            }
            match ready!(self.input.next(context))? {
                Some(rows) => self.pending = rows.into_iter(),
                None => return Poll::Ready(Ok(None)),
            }
        }
        context.slice.charge_rows(batch.len());
        if bytes >= BATCH_BYTES {
            context.slice.charge_bytes(bytes);
        }
        if batch.is_empty() { Poll::Pending } else { Poll::Ready(Ok(Some(batch))) }
    }
}
