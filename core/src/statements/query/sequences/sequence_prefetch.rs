//! Takes the sequence values of an `INSERT … VALUES` before the statement is routed.
//!
//! A serial key determines its row's bucket, and its sequence is usually on another replica set.
//! With the values known in advance, the statement can be forwarded to the owner of its rows like
//! any other, instead of running as a distributed statement:
//!
//! ```text
//!   nextval ──► owner of the sequence        INSERT, with the value ──► owner of the row
//! ```

use std::collections::BTreeMap;

use basalt_base::{SqlResult, TableId};
use basalt_exec::{Slice, announce_inserted_nextval};
use basalt_session::Interrupt;

use super::remote_sequences;
use crate::context::state::{InstanceHandle, State};
use crate::services::fiber::FiberConfig;
use crate::services::wait::unless_interrupted;
use crate::statements::query::route::home_owner_for;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};

/// Stores the values for the `nextval` calls that `statement` is certain to make in its side
/// effects. Does nothing if they would not help to route it.
///
/// # Errors
/// The errors of [`remote_sequences::next_values`], or that of `interrupt`.
pub async fn run(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let mut calls = instance.borrow().certain_nextval_calls(statement);
    while !calls.is_empty() {
        // The dry run checks the user's privileges, so that a forbidden call uses up no value.
        let missing = instance.borrow().first_missing_sequence(&statement);
        let Some((id, count)) = missing.and_then(|id| calls.remove_entry(&id)) else { break };
        let fiber_config =
            FiberConfig { instance, interrupt, budget: &statement.context.memory, hooks: None };
        let values = remote_sequences::next_values(fiber_config, statement.context, id, count);
        match unless_interrupted(interrupt, values).await {
            None => return interrupt.check(),
            // The sequence is migrating, which a distributed statement waits for.
            Some(Err(error)) if error.is_bucket_not_owned() => break,
            Some(values) => statement.side_effects.sequence_values.borrow_mut().insert(id, values?),
        };
        basalt_runtime::sometimes!("statement: sequence values taken before routing");
    }
    Ok(())
}

impl State {
    /// Returns how often `statement` is certain to call `nextval` on each sequence, or nothing if
    /// its route does not depend on the values.
    fn certain_nextval_calls(&self, statement: Statement<'_>) -> BTreeMap<TableId, usize> {
        let has_draft = statement.context.transaction.as_ref().is_some_and(|own| own.has_draft());
        let is_packed = statement.prepared.access.has_packed_rows;
        let has_one_owner = || {
            self.replicas.sole_owner(statement.context.database).is_some()
                || home_owner_for(&self.replicas, &statement).is_some()
        };
        if has_draft || is_packed || statement.context.repeats_draws() || has_one_owner() {
            return BTreeMap::new();
        }
        let (time, slice) =
            (self.env.now.wall.since_2000(), Slice::new(self.env.config.limits.slice_rows));
        CallContext::new(CallMode::DryRun(self), statement).evaluate(time, &slice, |eval| {
            let eval = basalt_expr::EvalContext { params: statement.params, ..eval };
            announce_inserted_nextval(&statement.prepared.plan, &eval)
        });
        let announced = std::mem::take(&mut statement.side_effects.current().remote_sequences);
        announced.into_iter().map(|(id, sequence)| (id, sequence.expected_calls)).collect()
    }
}
