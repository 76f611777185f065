//! Statements that write more rows to a cold table than fit in memory.
//!
//! Such a statement first fails with 53200, and then runs again in [parts](BatchedPlan) that belong to
//! one transaction. The rows of its query wait in a temporary file, and the transaction
//! [spills](crate::cold::spill) the writes of its batches. Each part is routed like any statement.
//!
//! The rows that an `UPDATE` or `DELETE` has found are not locked until their batch runs, so only the
//! validation of a serializable transaction keeps it from overwriting a concurrent change.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{CommandTag, RowSink};
use basalt_plan::batched::BatchedPlan;
use basalt_plan::{Plan, Prepared};
use basalt_session::{
    BarrierState, Call, CommandCompletion, CommitBarrier, Outcome, SessionContext, Transaction,
};
use basalt_shard::transactions::transaction_lost;
use basalt_types::Datum;

use crate::errors::failed;
use crate::rpc::row_codec::{ResultWriter, decode_rows};
use crate::state::InstanceHandle;
use crate::txn::commit;
use crate::wait::next_turn;

/// The maximum number of rows in a batch.
const BATCH_ROWS_MAX: usize = 512;

/// The number of rows that a part has affected, and the commit that its result depends on.
pub type PartResult = (SqlResult<u64>, Option<CommitBarrier>);

/// Returns the parts of the statement of `call` if it should run again after `error`.
pub fn plan_after(call: &Call<'_>, error: &SqlError) -> Option<BatchedPlan> {
    (error.state == SqlState::OutOfMemory).then(|| plan(call))?
}

/// Returns the parts of the statement of `call` if the simulator has chosen to divide it needlessly.
pub fn plan_at_random(call: &Call<'_>) -> Option<BatchedPlan> {
    let access = &call.prepared.access;
    let is_repeatable = !access.writes.is_empty() && !access.is_volatile && !access.uses_sequences;
    (is_repeatable && basalt_runtime::buggify!("statement: written in batches"))
        .then(|| plan(call))?
}

fn plan(call: &Call<'_>) -> Option<BatchedPlan> {
    let is_read_committed =
        call.context.transaction.as_ref().is_some_and(|own| own.is_read_committed());
    BatchedPlan::of(call.prepared).filter(|_| is_insert(call) || !is_read_committed)
}

fn is_insert(call: &Call<'_>) -> bool {
    matches!(call.prepared.plan, Plan::Insert(_))
}

/// Runs the statement of `call` as the parts `plan`, each through `run_part`, and sends its `RETURNING`
/// rows to `rows`. After an error, the statement has had no effect.
pub async fn run(
    instance: &InstanceHandle,
    call: &Call<'_>,
    plan: BatchedPlan,
    rows: &mut dyn RowSink,
    run_part: impl AsyncFn(&Call<'_>, &mut dyn RowSink) -> PartResult,
) -> Outcome {
    basalt_runtime::sometimes!("statement: runs as a query and batches of writes");
    let transaction = call.context.transaction.clone().unwrap_or_else(|| begin(instance, call));
    let context =
        &SessionContext { transaction: Some(transaction.clone()), ..call.context.clone() };
    let (is_autocommit, done) =
        (call.context.transaction.is_none(), transaction.completed_statements());
    let roll_back = || {
        transaction.roll_back_to(done);
        commit::rollback_to_savepoint(instance, &transaction);
    };
    // The attempt that ran out of memory may have buffered writes on some replica sets.
    roll_back();
    commit::wait_for_rollback(instance, transaction.id()).await;
    rows.restart();
    let parts =
        Parts { instance, call: Call { context, ..*call }, transaction: &transaction, run_part };
    let count = match parts.run_all(plan, rows).await {
        Ok(count) => count,
        Err(error) => {
            if is_autocommit {
                commit::roll_back(instance, &transaction)
            } else {
                roll_back()
            }
            rows.restart();
            return failed(error);
        }
    };
    let tag = match call.prepared.plan {
        Plan::Insert(_) => CommandTag::Insert(count),
        Plan::Update(_) => CommandTag::Update(count),
        _ => CommandTag::Delete(count),
    };
    let completion = CommandCompletion { tag: tag.into(), notices: Vec::new() };
    if !is_autocommit {
        return Outcome { result: Ok(completion), barrier: None };
    }
    let Outcome { result, barrier } = commit::commit(instance, &transaction, call.interrupt).await;
    Outcome { result: result.map(|_| completion).inspect_err(|_| rows.restart()), barrier }
}

/// Begins the transaction of an autocommit statement.
fn begin(instance: &InstanceHandle, call: &Call<'_>) -> Rc<Transaction> {
    let state = &mut *instance.borrow_mut();
    let own = state.instance_id();
    let transaction =
        Transaction::begin(state.transactions.begin(own), state.now.wall.since_2000());
    transaction
        .enter_statement(is_insert(call) && call.context.settings.borrow().is_read_committed());
    Rc::new(transaction)
}

/// The execution of the parts of one statement.
struct Parts<'a, F> {
    instance: &'a InstanceHandle,
    call: Call<'a>,
    transaction: &'a Transaction,
    run_part: F,
}

impl<F: AsyncFn(&Call<'_>, &mut dyn RowSink) -> PartResult> Parts<'_, F> {
    /// Returns the number of affected rows.
    async fn run_all(&self, plan: BatchedPlan, sink: &mut dyn RowSink) -> SqlResult<u64> {
        let (spool, batch_rows) = {
            let state = self.instance.borrow();
            (state.spool_space().spool(), state.config.limits.entry_rows.min(BATCH_ROWS_MAX))
        };
        let mut source = ResultWriter::new(plan.types.clone(), spool);
        self.run_one(plan.query.clone(), &mut source).await?;
        let (mut spool, mut count) = (source.finish(), 0);
        while let Some(block) = poll_fn(|_| spool.poll_pop()).await? {
            let mut rows: Vec<Vec<Datum>> = Vec::new();
            decode_rows(block, &plan.types, &mut rows)?;
            let mut rows = rows.into_iter();
            while rows.len() > 0 {
                next_turn(self.instance).await;
                // A retry of the batch restarts its sink, which must not lose the earlier batches.
                let mut returned: Vec<Vec<Datum>> = Vec::new();
                count +=
                    self.run_one(plan.batch(rows.by_ref().take(batch_rows)), &mut returned).await?;
                poll_fn(|_| sink.poll_ready()).await?;
                returned.iter().try_for_each(|row| sink.row(row))?;
            }
        }
        Ok(count)
    }

    async fn run_one(&self, part: Prepared, sink: &mut dyn RowSink) -> SqlResult<u64> {
        self.transaction.enter_statement(self.transaction.is_read_committed());
        let call = Call { prepared: &Arc::new(part), ..self.call };
        let (result, barrier) = (self.run_part)(&call, sink).await;
        let Some(barrier) = barrier else { return result };
        let spawner = self.instance.borrow().spawner.clone();
        match barrier.resolved(&spawner).await {
            BarrierState::Open => result,
            _ => Err(transaction_lost()),
        }
    }
}
