//! [Exclusion constraints and deferrable keys](basalt_plan::exclusion) in a hosted statement.
//!
//! Every constraint is checked when the statement ends. A row that violates a deferrable one joins
//! the queue of constraint triggers, which checks it again at once or at commit. Its values stay
//! locked, so a row that passes needs no further check.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::Arbiter;
use basalt_plan::exclusion::{ExclusionAction, ExclusionPlan};
use basalt_plan::hosted::{ChangedTable, RowChange};
use basalt_types::Datum;
use basalt_types::schema::{Deferral, IndexDef};
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerFiring, TriggerTiming};

use super::interface::DeferredTrigger;
use super::runner::Runner;
use super::triggers::StatementEvents;
use crate::operator::Row;

impl Runner<'_> {
    /// Enforces the constraints for the changes in `events`, which are written.
    pub(super) fn enforce_exclusions(&self, events: &StatementEvents) -> SqlResult<()> {
        for group in &events.groups {
            for plan in &group.table.exclusions {
                let rows: Vec<_> =
                    group.changes.iter().filter_map(|of| row_to_check(plan, of)).collect();
                if !rows.is_empty() {
                    self.enforce_exclusion(&group.table, plan, rows)?;
                }
            }
        }
        Ok(())
    }

    fn enforce_exclusion(
        &self,
        table: &ChangedTable,
        plan: &Arc<ExclusionPlan>,
        rows: Vec<Arc<[Datum]>>,
    ) -> SqlResult<()> {
        let is_deferrable = plan.definition().deferral() != Deferral::NotDeferrable;
        let action = if is_deferrable { ExclusionAction::Report } else { ExclusionAction::Fail };
        let violations = self.search_locked(plan, action, rows)?;
        let trigger = Arc::new(recheck_trigger(plan.definition()));
        for row in violations {
            self.statement.host.fire_or_defer(DeferredTrigger {
                table: table.table.clone(),
                trigger: trigger.clone(),
                event: TriggerEvent::Insert,
                row_type: table.row_type,
                change: RowChange { old: None, new: Some(row.into()), moved: None },
                recheck: Some(self.statement.prepared.clone()),
            })?;
        }
        Ok(())
    }

    /// Returns whether the new `row` of `table` conflicts in the exclusion constraint `arbiter`, or in
    /// any for `None`. The pending writes must have been written.
    pub(super) fn is_excluded(
        &self,
        table: &ChangedTable,
        arbiter: Option<Arbiter>,
        row: &Arc<[Datum]>,
    ) -> SqlResult<bool> {
        for plan in &table.exclusions {
            let is_arbiter = arbiter.is_none_or(|arbiter| arbiter == Arbiter::Index(plan.index))
                && plan.definition().deferral() == Deferral::NotDeferrable;
            if is_arbiter
                && !self.search_locked(plan, ExclusionAction::Probe, vec![row.clone()])?.is_empty()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Locks the values of `rows`, and then takes `action` in a statement with a newer snapshot.
    fn search_locked(
        &self,
        plan: &Arc<ExclusionPlan>,
        action: ExclusionAction,
        rows: Vec<Arc<[Datum]>>,
    ) -> SqlResult<Vec<Row>> {
        let hosted = self.statement.prepared;
        self.fetch(&plan.statement(hosted, ExclusionAction::Lock, rows.clone()), &[])?;
        self.fetch(&plan.statement(hosted, action, rows), &[])
    }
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
