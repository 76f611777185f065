//! Dependent (LATERAL) joins, which re-execute the right side for each left row.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::Physical;
use basalt_plan::fragment::nodes_of;
use basalt_plan::logical::{JoinKind, SortKey};
use basalt_plan::physical::DependentJoin;
use basalt_types::Datum;

use super::join::HashJoinExec;
use super::subplan::{RowsWanted, Subplan, SubplanRun};
use crate::ExecContext;
use crate::open::open;
use crate::operator::{DeferredError, ExecNode, Operator, Row, full_batch_rows, left_rows_for};

/// The operator for a dependent join. It runs the right side once per left row, with that row's
/// values as parameters.
pub struct ApplyExec<'p> {
    plan: &'p DependentJoin,
    left: ExecNode<'p>,
    /// The left rows of the current batch that have not been joined yet.
    pending: std::vec::IntoIter<Row>,
    current: Option<OuterRow<'p>>,
    right: Subplan<'p>,
    /// The joined rows that have not been returned yet.
    ready: Vec<Row>,
    /// The number of further rows after which the consumer will probably stop, if it has announced
    /// one and the right side is volatile.
    probable: Option<usize>,
    deferred_error: DeferredError,
    /// The order of the left rows that the consumer relies on.
    order: Vec<SortKey>,
    lookups: u64,
    /// The [fallback](DependentJoin::fallback), once it has taken over the left input.
    hash_join: Option<Box<HashJoinExec<'p>>>,
}

/// The left row that a dependent join is currently processing, with the running right-side plan for
/// that row.
struct OuterRow<'p> {
    row: Row,
    right: SubplanRun<'p>,
    has_match: bool,
}

impl<'p> ApplyExec<'p> {
    pub fn new(plan: &'p DependentJoin) -> ApplyExec<'p> {
        let (left, pending) = (open(&plan.left), Vec::new().into_iter());
        let (ready, deferred_error) = (Vec::new(), DeferredError::default());
        let wanted = match (plan.kind.is_left_only(), &plan.condition) {
            (false, _) => RowsWanted::All,
            (true, None) => RowsWanted::First,
            (true, Some(_)) => RowsWanted::FirstMatch,
        };
        ApplyExec {
            plan,
            left,
            pending,
            current: None,
            right: Subplan::new(&plan.right, &plan.arguments, wanted, plan.is_volatile),
            ready,
            probable: None,
            deferred_error,
            order: Vec::new(),
            lookups: 0,
            hash_join: None,
        }
    }

    /// Hands the remaining left rows to a hash join if the lookups have cost as much as one.
    fn switch(&mut self, context: &ExecContext<'_>) -> Option<Box<HashJoinExec<'p>>> {
        let fallback = self.plan.fallback.as_ref()?;
        let is_due = self.lookups >= u64::from(fallback.lookups)
            || self.lookups == 1 && basalt_runtime::buggify!("exec: a lookup join switches early");
        let (true, Physical::HashJoin(join)) = (is_due, &*fallback.join) else { return None };
        let needs_others = |node: &Physical| match node {
            Physical::Scan(scan) => scan.spans_replica_sets() && !scan.table.is_at_home(),
            _ => false,
        };
        // A statement that was routed to one replica set by its keys cannot read the others.
        let is_readable = context.reader.is_remote()
            || !context.reader.spans_replica_sets()
            || !nodes_of(&join.right).into_iter().any(needs_others);
        is_readable.then(|| {
            self.right.cancel(context);
            let left = std::mem::replace(&mut self.left, open(&join.left));
            let pending = std::mem::take(&mut self.pending).collect();
            Box::new(HashJoinExec::resume(join, left, pending, std::mem::take(&mut self.order)))
        })
    }

    /// Starts the right side for the next left row. Returns false if the left side is exhausted, or
    /// if a hash join has taken it over.
    fn start_left_row(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<bool>> {
        let is_new_batch = self.pending.len() == 0;
        if is_new_batch {
            match ready!(self.left.next(context))? {
                Some(batch) => self.pending = batch.into_iter(),
                None => return Poll::Ready(Ok(false)),
            }
        }
        self.hash_join = self.switch(context);
        let Some(row) = self.pending.as_slice().first() else { return Poll::Ready(Ok(false)) };
        if is_new_batch {
            self.right.expect(self.pending.as_slice().iter(), context);
        }
        let right = ready!(self.right.start(row, context))?;
        self.lookups += 1;
        self.current = self.pending.next().map(|row| OuterRow { row, right, has_match: false });
        Poll::Ready(Ok(true))
    }

    /// Joins rows until an output batch is ready or the left side is exhausted.
    fn join(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        // If the right side may see the statement's writes, return the rows of one left row at a
        // time, and only when they are complete.
        let row_at_a_time = context.procedural.is_some();
        while self.ready.len() < full_batch_rows() || row_at_a_time && self.current.is_some() {
            // A LIMIT above may have enough: return these rows before fetching more left ones.
            let has_enough = self.probable.is_some_and(|count| self.ready.len() >= count);
            let left_batch_is_done =
                (self.pending.len() == 0 || row_at_a_time || has_enough) && !self.ready.is_empty();
            if self.current.is_none()
                && (left_batch_is_done || !ready!(self.start_left_row(context))?)
            {
                break;
            }
            let Some(current) = &mut self.current else { break };
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            let SubplanRun { params, node, reserved_bytes } = &mut current.right;
            let inner_context = self.right.context(params, context);
            let batch = ready!(context.memory.track(reserved_bytes, || node.next(&inner_context)))?;
            context.slice.charge_rows(1);
            if let Some(batch) = batch {
                for right in batch {
                    let mut row = Row::with_capacity(current.row.len() + right.len());
                    row.extend_from_slice(&current.row);
                    row.extend(right);
                    let holds = match &self.plan.condition {
                        Some(condition) => condition.eval_condition(&row, &context.eval)?,
                        None => true,
                    };
                    if holds {
                        current.has_match = true;
                        if self.plan.kind.is_left_only() {
                            break;
                        }
                        self.ready.push(row);
                    }
                }
                if !current.has_match || !self.plan.kind.is_left_only() {
                    continue;
                }
            }
            context.memory.release(current.right.reserved_bytes);
            let Some(OuterRow { mut row, has_match, right }) = self.current.take() else {
                break;
            };
            if self.pending.len() > 0 {
                self.right.reuse(right.node);
            }
            match (self.plan.kind, has_match) {
                (JoinKind::Semi, true) | (JoinKind::Anti, false) => self.ready.push(row),
                (JoinKind::Left, false) => {
                    row.resize(row.len() + self.plan.right_width, Datum::Null);
                    self.ready.push(row);
                }
                _ => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for ApplyExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.deferred_error.raise()?;
        if self.hash_join.is_none()
            && let Err(error) = ready!(self.join(context))
        {
            self.deferred_error.defer(error, self.ready.len())?;
        }
        if let Some(join) = self.hash_join.as_mut().filter(|_| self.ready.is_empty()) {
            return join.next(context);
        }
        let batch = std::mem::take(&mut self.ready);
        self.probable = self.probable.map(|count| count.saturating_sub(batch.len()));
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }

    fn start_small(&mut self, count: usize) {
        self.probable = self.plan.is_volatile.then_some(count);
        self.left.start_small(left_rows_for(count, &self.plan.left, self.plan.rows));
    }

    fn require_order(&mut self, order: &[SortKey]) {
        self.left.require_order(order);
        self.order = order.to_vec();
    }
}
