//! The stage for [exclusion constraints and deferrable keys](basalt_plan::exclusion). It searches a
//! snapshot that is newer than its locks, so it needs a procedural statement.
//!
//! Every constraint is checked when the statement ends. A row that violates a deferrable one joins
//! the queue of constraint triggers, which checks it again at once or at commit. Its values stay
//! locked, so a row that passes needs no further check.

use std::ops::Range;
use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::exclusion::{ExclusionAction, ExclusionPlan};
use basalt_plan::procedural::{ChangedTable, RowChange};
use basalt_plan::{Arbiter, Arbiters};
use basalt_types::Datum;
use basalt_types::schema::{Deferral, IndexDef};
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerFiring, TriggerTiming};

use super::change_list::ChangeList;
use crate::ExecContext;
use crate::memory::row_bytes;
use crate::operator::Row;
use crate::procedural::DeferredTrigger;

/// The size in bytes of the rows that are locked and searched for together.
const BATCH_BYTES: usize = 2 << 20;

/// Enforces the constraints of `table` for its `changes` at the positions `unchecked`. They are
/// written.
pub fn enforce(
    table: &ChangedTable,
    changes: &ChangeList,
    unchecked: Range<usize>,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    for plan in &table.exclusions {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for at in unchecked.clone() {
            context.sql_runner()?.charge(1)?;
            if let Some(row) = row_to_check(plan, &changes.get(at, context)?) {
                bytes += row_bytes(&row);
                rows.push(row);
            }
            if bytes >= BATCH_BYTES {
                enforce_one(table, plan, std::mem::take(&mut rows), context)?;
                bytes = 0;
            }
        }
        if !rows.is_empty() {
            enforce_one(table, plan, rows, context)?;
        }
    }
    Ok(())
}

fn enforce_one(
    table: &ChangedTable,
    plan: &Arc<ExclusionPlan>,
    rows: Vec<Arc<[Datum]>>,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let is_deferrable = plan.definition().deferral() != Deferral::NotDeferrable;
    let action = if is_deferrable { ExclusionAction::Report } else { ExclusionAction::Fail };
    let (sql_runner, trigger) =
        (context.sql_runner()?, Arc::new(recheck_trigger(plan.definition())));
    for row in search_locked(plan, action, rows, context)? {
        sql_runner.fire_or_defer(DeferredTrigger {
            table: table.table.clone(),
            trigger: trigger.clone(),
            event: TriggerEvent::Insert,
            row_type: table.row_type,
            change: RowChange { old: None, new: Some(row.into()) },
            recheck: Some(sql_runner.statement().clone()),
        })?;
    }
    Ok(())
}

/// Returns whether the new `row` of `table` conflicts in an exclusion constraint of `arbiters`, or
/// in any for `None`. The pending writes must have been written.
pub fn is_excluded(
    table: &ChangedTable,
    arbiters: Option<Arbiters>,
    row: &[Datum],
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    for plan in &table.exclusions {
        let is_arbiter = arbiters.is_none_or(|all| all.contains(Arbiter::Index(plan.index)))
            && plan.definition().deferral() == Deferral::NotDeferrable;
        if is_arbiter
            && !search_locked(plan, ExclusionAction::Probe, vec![row.into()], context)?.is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Locks the values of `rows`, and then takes `action` in a statement with a newer snapshot.
fn search_locked(
    plan: &Arc<ExclusionPlan>,
    action: ExclusionAction,
    rows: Vec<Arc<[Datum]>>,
    context: &ExecContext<'_>,
) -> SqlResult<Vec<Row>> {
    let procedural = context.sql_runner()?.statement();
    context.fetch(&plan.statement(procedural, ExclusionAction::Lock, rows.clone()))?;
    context.fetch(&plan.statement(procedural, action, rows))
}

/// Returns the new row of `change` if it can have a conflict that no earlier check covers.
fn row_to_check(plan: &ExclusionPlan, change: &RowChange) -> Option<Arc<[Datum]>> {
    let new = change.new.as_ref()?;
    let values = Some(plan.values(new)?);
    let is_unchanged = |old: &Arc<[Datum]>| {
        let mut key = plan.table.primary_key.iter().map(|at| usize::from(*at));
        plan.values(old) == values && key.all(|at| old[at] == new[at])
    };
    (!change.old.as_ref().is_some_and(is_unchanged)).then(|| new.clone())
}

fn recheck_trigger(index: &IndexDef) -> TriggerDef {
    TriggerDef {
        oid: index.id.0,
        name: index.name.clone(),
        timing: TriggerTiming::After,
        events: Vec::new(),
        columns: Vec::new(),
        is_per_row: true,
        condition: None,
        function: 0,
        arguments: Vec::new(),
        old_table: None,
        new_table: None,
        constraint: Some(index.deferral()),
        firing: TriggerFiring::Always,
    }
}
