//! The executions of a correlated subplan, one for each outer row.
//!
//! On a coordinator, a read of the subplan costs a round trip. Those whose keys come directly from
//! the outer rows are [announced](crate::remote::prefetch). The keys of a nested lookup are not
//! known that early, so the executions for many outer rows are *interleaved*. A scan whose rows are
//! missing requests them and returns `Pending`, and one round trip serves all executions:
//!
//! ```text
//!   customer 1    request orders │ request items │ done
//!   customer 2    request orders │ done          │
//!   customer 3    request orders │ request items │ done
//!                           round trip 1    round trip 2
//! ```
//!
//! The consumer still receives the executions one by one, each with the rows that it has produced
//! so far. An error in the data of an outer row is raised only if the consumer gets that far.

use std::cell::Cell;
use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::{EvalContext, Expr};
use basalt_plan::Physical;
use basalt_plan::fragment::nodes_of;
use basalt_plan::logical::CorrelatedParam;
use basalt_types::Datum;

use super::interleaving::Interleaving;
use super::join::KeptTables;
use crate::memory::row_bytes;
use crate::open::open;
use crate::operator::{BATCH_BYTES, ExecNode, Operator, Row, full_batch_rows};
use crate::remote::prefetch::announce_subplan;
use crate::{ExecContext, is_deferrable_error};

/// The [weight](Interleaving::weight) at which executions stop running ahead of their consumer.
const WEIGHT_MAX: usize = 2 * BATCH_BYTES;
/// The weight is also limited to the statement's memory limit divided by this number.
const MEMORY_DIVISOR: usize = 8;
/// The approximate size in bytes of an open operator, and of a row apart from its data.
const OPERATOR_BYTES: usize = 512;
const ROW_BYTES: usize = 64;

/// Returns the parameter values for one run of a correlated subplan: a copy of the statement's
/// parameters in which each of the `arguments` is set to its value for the outer `row`.
pub fn bind_arguments(
    arguments: &[CorrelatedParam],
    row: &Row,
    context: &ExecContext<'_>,
) -> SqlResult<Vec<Datum>> {
    let mut params = context.eval.params.to_vec();
    for argument in arguments {
        let Expr::Param { index, .. } = argument.param else {
            return Err(SqlError::internal("correlated argument is not a parameter"));
        };
        params[index] = argument.value.eval(row, &context.eval)?;
    }
    Ok(params)
}

/// The rows that the consumer reads of each execution.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RowsWanted {
    All,
    First,
    /// The rows up to the first that satisfies a condition.
    FirstMatch,
}

/// One execution of a subplan.
pub struct SubplanRun<'p> {
    /// The statement parameters, with the correlated ones set from the outer row.
    pub params: Vec<Datum>,
    pub node: ExecNode<'p>,
    /// The bytes that the execution has reserved, which the consumer releases when it ends.
    pub reserved_bytes: usize,
}

/// The source of the executions of one subplan.
pub struct Subplan<'p> {
    plan: &'p Physical,
    arguments: &'p [CorrelatedParam],
    wanted: RowsWanted,
    is_volatile: bool,
    kept_tables: KeptTables,
    /// The operators of the previous execution, which the next one reuses.
    finished: Option<ExecNode<'p>>,
    /// The interleaved executions for the next outer rows, in their order.
    ahead: VecDeque<EarlyRun<'p>>,
    /// The number of those that have had their step since the last round trip.
    stepped: usize,
    /// The sum of their weights.
    weight: usize,
}

/// An execution that runs ahead of its consumer.
struct EarlyRun<'p> {
    params: Vec<Datum>,
    /// The operators and their output, or `None` before the first step.
    output: Option<Box<BufferedOutput<'p>>>,
    reserved_bytes: usize,
    weight: usize,
}

/// An operator whose first rows have been computed in advance.
struct BufferedOutput<'p> {
    operator: Box<dyn Operator + 'p>,
    batches: VecDeque<Vec<Row>>,
    /// The number of further rows to compute in advance.
    missing: usize,
    /// The end of the rows or their error, which follows `batches`.
    end: Option<SqlResult<()>>,
}

impl<'p> Subplan<'p> {
    /// Creates the source for `plan`, which `is_volatile` if any of its expressions is.
    pub fn new(
        plan: &'p Physical,
        arguments: &'p [CorrelatedParam],
        wanted: RowsWanted,
        is_volatile: bool,
    ) -> Subplan<'p> {
        Subplan {
            plan,
            arguments,
            wanted,
            is_volatile,
            kept_tables: KeptTables::default(),
            finished: None,
            ahead: VecDeque::new(),
            stepped: 0,
            weight: 0,
        }
    }

    /// Returns the context of the execution that has these `params`.
    pub fn context<'a>(&'a self, params: &'a [Datum], outer: &ExecContext<'a>) -> ExecContext<'a> {
        let eval = EvalContext { params, ..outer.eval };
        ExecContext { eval, kept_tables: Some(&self.kept_tables), ..*outer }
    }

    /// Lets the executions for the outer `rows` share round trips. The next calls of
    /// [`Subplan::start`] must be for exactly these rows, in their order.
    pub fn expect<'r>(&mut self, rows: impl Iterator<Item = &'r Row>, context: &ExecContext<'_>) {
        assert!(self.ahead.is_empty(), "an expected outer row was skipped");
        if !context.reader.is_remote()
            || self.arguments.iter().any(|argument| argument.value.is_volatile())
        {
            return;
        }
        // A row whose arguments fail raises the error when its execution starts.
        let bound: Vec<_> =
            rows.map_while(|row| bind_arguments(self.arguments, row, context).ok()).collect();
        let wanted = if self.wanted == RowsWanted::First { 1 } else { usize::MAX };
        announce_subplan(self.plan, wanted, &bound, context);
        if bound.len() > 1
            && !self.is_volatile
            && context.procedural.is_none()
            && has_unannounced_reads(self.plan)
            && may_interleave(self.plan)
        {
            basalt_runtime::sometimes!("exec: executions of a subplan are interleaved");
            let run = |params| EarlyRun { params, output: None, reserved_bytes: 0, weight: 0 };
            self.ahead.extend(bound.into_iter().map(run));
        }
    }

    /// Returns the execution for the outer `row`. After `Pending`, call it again with the same row.
    #[inline]
    pub fn start(
        &mut self,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<SubplanRun<'p>>> {
        if self.ahead.is_empty() {
            let params = bind_arguments(self.arguments, row, context)?;
            return Poll::Ready(Ok(SubplanRun { params, node: self.open(), reserved_bytes: 0 }));
        }
        ready!(self.interleave(context))?;
        let EarlyRun { params, output, reserved_bytes, weight } =
            self.ahead.pop_front().expect("interleaving removes no execution");
        self.weight -= weight;
        let node = match output {
            Some(output) => ExecNode::new(self.plan, output),
            None => self.open(),
        };
        Poll::Ready(Ok(SubplanRun { params, node, reserved_bytes }))
    }

    /// Keeps the operators of an execution that has ended for the next one.
    pub fn reuse(&mut self, mut node: ExecNode<'p>) {
        if self.ahead.is_empty() {
            self.finished = Some(if node.rewind() { node } else { open(node.plan()) });
        }
    }

    /// Discards the executions of the expected rows.
    pub fn cancel(&mut self, context: &ExecContext<'_>) {
        context.memory.release(self.ahead.drain(..).map(|run| run.reserved_bytes).sum());
        (self.stepped, self.weight) = (0, 0);
    }

    fn open(&mut self) -> ExecNode<'p> {
        let mut node = self.finished.take().unwrap_or_else(|| open(self.plan));
        if self.wanted != RowsWanted::All {
            node.start_small(1);
        }
        node
    }

    /// Returns the weight that the executions may still gain.
    fn allowance(&self, context: &ExecContext<'_>) -> usize {
        if let Some(outer) = context.interleaving {
            return outer.allowance.saturating_sub(outer.weight.get());
        }
        if basalt_runtime::buggify!("exec: interleaved executions reach their limit") {
            return 0;
        }
        let memory = context.memory.limit().min(context.memory.budget().role_limit());
        WEIGHT_MAX.min(memory / MEMORY_DIVISOR).saturating_sub(self.weight)
    }

    /// Advances all executions until the first is complete, or must continue by itself because
    /// they weigh too much.
    fn interleave(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while !self.ahead[0].is_complete() {
            let allowance = self.allowance(context);
            if allowance == 0 {
                break;
            }
            if self.stepped < self.ahead.len() {
                ready!(self.step(allowance, context))?;
                self.stepped += 1;
                continue;
            }
            self.stepped = 0;
            // Only the outermost subplan waits, so that all nested ones share its round trips.
            if let Some(outer) = context.interleaving {
                outer.is_blocked.set(true);
                return Poll::Pending;
            }
            let coordinator = context.reader.coordinator().expect("a read has been requested");
            coordinator.fetch_requested()?;
        }
        self.stepped = 0;
        Poll::Ready(Ok(()))
    }

    /// Runs the next execution until it is complete, is blocked or has gained the weight
    /// `allowance`. Returns `Pending` if the statement must yield.
    fn step(&mut self, allowance: usize, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let ExecContext { memory, slice, .. } = *context;
        if self.ahead[self.stepped].is_complete() {
            return Poll::Ready(Ok(()));
        }
        if slice.is_exhausted() {
            return Poll::Pending;
        }
        let own = Interleaving { weight: Cell::new(0), allowance, is_blocked: Cell::new(false) };
        let mut output = self.ahead[self.stepped].output.take().unwrap_or_else(|| {
            own.charge(nodes_of(self.plan).len() * OPERATOR_BYTES);
            let missing = if self.wanted == RowsWanted::All { full_batch_rows() } else { 1 };
            let operator = self.open().into_operator();
            Box::new(BufferedOutput { operator, batches: VecDeque::new(), missing, end: None })
        });
        let run = &self.ahead[self.stepped];
        let (mut reserved_bytes, rows_before) = (run.reserved_bytes, slice.rows_charged());
        let inner = ExecContext { interleaving: Some(&own), ..self.context(&run.params, context) };
        let progress = memory.track(&mut reserved_bytes, || output.fill(&own, &inner));
        match context.interleaving {
            Some(outer) => outer.charge(own.weight.get()),
            // These amounts include those of nested subplans.
            None => own.charge(
                reserved_bytes.saturating_sub(run.reserved_bytes)
                    + slice.rows_charged().saturating_sub(rows_before) * ROW_BYTES,
            ),
        }
        slice.charge_rows(1);
        let run = &mut self.ahead[self.stepped];
        (run.output, run.reserved_bytes) = (Some(output), reserved_bytes);
        run.weight += own.weight.get();
        self.weight += own.weight.get();
        if progress.is_pending() && own.is_blocked.get() { Poll::Ready(Ok(())) } else { progress }
    }
}

impl EarlyRun<'_> {
    fn is_complete(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.missing == 0)
    }
}

impl BufferedOutput<'_> {
    /// Computes the missing rows, within the allowance of the step `own`.
    fn fill(&mut self, own: &Interleaving, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.missing > 0 && own.weight.get() < own.allowance {
            match ready!(self.operator.next(context)) {
                Ok(Some(batch)) => {
                    own.charge(batch.iter().map(|row| row_bytes(row)).sum());
                    self.missing = self.missing.saturating_sub(batch.len());
                    self.batches.push_back(batch);
                }
                Err(error) if !is_deferrable_error(&error) => return Poll::Ready(Err(error)),
                end => (self.missing, self.end) = (0, Some(end.map(drop))),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for BufferedOutput<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        match (self.batches.pop_front(), &self.end) {
            (Some(batch), _) => Poll::Ready(Ok(Some(batch))),
            (None, Some(end)) => Poll::Ready(end.clone().map(|()| None)),
            (None, None) => self.operator.next(context),
        }
    }

    fn disk_bytes(&self) -> u64 {
        self.operator.disk_bytes()
    }
}

/// Returns whether `plan` is likely to make reads that [`announce_subplan`] does not foresee.
fn has_unannounced_reads(plan: &Physical) -> bool {
    nodes_of(plan).into_iter().any(|node| match node {
        Physical::Scan(scan) => {
            !scan.access.is_lookup() || scan.access.uses_global_index() || scan.is_ordered
        }
        Physical::DependentJoin(_) | Physical::Mark(_) | Physical::RecursiveUnion(_) => true,
        _ => false,
    })
}

/// Returns whether an execution of `plan` takes no locks and starts no fragments of its own.
fn may_interleave(plan: &Physical) -> bool {
    match plan {
        Physical::LockRows { .. } | Physical::Motion(_) => false,
        Physical::Scan(scan) => scan.claim_mode.is_none(),
        Physical::HashJoin(join) if join.keeps_table => may_interleave(&join.left),
        _ => plan.inputs().into_iter().all(may_interleave),
    }
}
