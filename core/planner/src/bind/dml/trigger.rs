//! The triggers that a statement can fire.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::access::{Required, Requirement};
use basalt_expr::Expr;
use basalt_plan::exclusion::ExclusionPlan;
use basalt_plan::foreign_key::FkAction;
use basalt_plan::procedural::{BoundTrigger, ChangedTable};
use basalt_plan::{ForeignKeyPlan, RowCheckStep};
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef, TableRef};
use basalt_types::stored_tree::StoredTree;
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerTiming};

use super::{DmlKind, target_scope};
use crate::bind::{Binder, ExprBinder, Scope};

impl Binder<'_> {
    /// Binds the stored `WHEN` condition `tree`, without any effect on this binder. Also returns
    /// the privileges that its function calls need.
    pub(in crate::bind) fn stored_condition(
        &self,
        table: &TableRef,
        tree: &StoredTree,
    ) -> SqlResult<(Expr, Vec<Required>)> {
        let condition = self.current_expr(tree)?;
        let mut binder = Binder::new(self.context, self.source, Vec::new());
        let bound = binder
            .with_resolved_names(|binder| binder.trigger_condition(table, &condition))
            .map_err(super::without_position)?;
        let mut required = std::mem::take(&mut binder.access.relations.required);
        required.retain(|required| matches!(required.requirement, Requirement::Execute(_)));
        Ok((bound, required))
    }

    /// Binds a `WHEN` condition over the old row of `table` followed by the new one.
    pub(in crate::bind) fn trigger_condition(
        &mut self,
        table: &TableRef,
        condition: &basalt_ast::Expr,
    ) -> SqlResult<Expr> {
        let scope = trigger_scope(table)?;
        let mut at = ExprBinder::new(&scope, "trigger WHEN conditions");
        self.forbids_inlining = true;
        let condition = self.expr(condition, &mut at)?;
        if at.reject_marks().is_err() || !self.subqueries.is_empty() {
            let message = "cannot use subquery in trigger WHEN condition";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        if !self.param_types()?.is_empty() {
            return Err(SqlError::new(SqlState::UndefinedParameter, "there is no parameter $1"));
        }
        self.exprs.condition("WHEN", condition)
    }

    /// Returns the tables that the statement changes, each with the triggers that it can fire, or
    /// `None` if the statement runs no user code. `keys` are its foreign keys.
    pub fn changed_tables(
        &mut self,
        keys: Option<&ForeignKeyPlan>,
    ) -> SqlResult<Option<Vec<Arc<ChangedTable>>>> {
        let changes = std::mem::take(&mut self.changes);
        self.access.relations.changes_keys = changes.iter().any(|(table, kind)| {
            matches!(kind, DmlKind::Update(_)) && kind.writes_any(&table.primary_key)
        });
        for (_, kind) in &changes {
            self.access.relations.deletes_rows |= matches!(kind, DmlKind::Delete);
            self.access.relations.inserts_rows |= matches!(kind, DmlKind::Insert);
        }
        let is_replica_session = self.context.catalog.is_replica_session();
        let fires = |table: &TableRef, def: &TriggerDef| {
            let mut kinds = changes.iter().filter(|(changed, _)| changed.id == table.id);
            def.firing.is_enabled(is_replica_session)
                && kinds.any(|(_, kind)| def.events.contains(&event_of(kind)))
        };
        let mut is_procedural = self.calls_user_code
            || self.needs_routine_context
            || keys.is_some_and(has_user_defaults);
        for (table, kind) in &changes {
            is_procedural =
                is_procedural || is_procedural_change(table, kind, |def| fires(table, def))?;
        }
        let mut tables: Vec<Arc<ChangedTable>> = Vec::new();
        let mut listed = BTreeSet::new();
        for (table, _) in changes.iter().filter(|_| is_procedural) {
            if !listed.insert(table.id) {
                continue;
            }
            let is_own = |def: &&TriggerDef| {
                fires(table, def) && !(def.is_per_row && table.is_partitioned())
            };
            let triggers = table.constraints.triggers.iter().filter(is_own);
            tables.push(Arc::new(ChangedTable {
                table: table.clone(),
                layout: basalt_plan::layout_of(table),
                row_type: table.row_type(),
                triggers: triggers
                    .map(|def| self.bound_trigger(table, def))
                    .collect::<SqlResult<_>>()?,
                exclusions: if table.is_partitioned() {
                    Vec::new()
                } else {
                    ExclusionPlan::all(table)?
                },
            }));
        }
        Ok(is_procedural.then_some(tables))
    }

    fn bound_trigger(&self, table: &TableRef, def: &TriggerDef) -> SqlResult<BoundTrigger> {
        let bound = def.condition.as_ref().map(|when| self.stored_condition(table, &when.tree));
        let (condition, required) = bound.transpose()?.unzip();
        Ok(BoundTrigger {
            def: Arc::new(def.clone()),
            condition: condition.map(Expr::fold),
            required: required.unwrap_or_default(),
        })
    }
}

/// Returns whether a statement that makes a change of `kind` to `table` must be procedural. `fires`
/// tells which triggers it can fire.
fn is_procedural_change(
    table: &TableDef,
    kind: &DmlKind,
    fires: impl Fn(&TriggerDef) -> bool,
) -> SqlResult<bool> {
    if table.view().is_some() || table.constraints.triggers.iter().any(fires) {
        return Ok(true);
    }
    let writes = |column: &ColumnIndex| match kind {
        DmlKind::Update(assigned) => {
            assigned.contains(column) || table.columns[usize::from(*column)].generated.is_some()
        }
        _ => true,
    };
    // A pending check follows a row whose primary key changes.
    let is_affected = |index: &IndexDef| {
        let mut columns = index.columns.iter().map(|key| &key.column).chain(&table.primary_key);
        index.exclusion.is_some() && columns.any(writes)
    };
    Ok(match kind {
        // The rows of a partitioned table lack the computed columns of its partitions.
        DmlKind::Delete if table.is_partition() => RowCheckStep::for_generated_columns(table)?
            .iter()
            .any(|step| step.condition.calls_user_code()),
        DmlKind::Truncate | DmlKind::Delete => false,
        DmlKind::Insert | DmlKind::Update(_) => {
            table.indexes.iter().any(is_affected)
                || RowCheckStep::for_table(table)?
                    .iter()
                    .any(|check| check.condition.calls_user_code())
        }
    })
}

fn event_of(kind: &DmlKind) -> TriggerEvent {
    match kind {
        DmlKind::Insert => TriggerEvent::Insert,
        DmlKind::Update(_) => TriggerEvent::Update,
        DmlKind::Delete => TriggerEvent::Delete,
        DmlKind::Truncate => TriggerEvent::Truncate,
    }
}

/// Returns whether a `SET DEFAULT` action calls user code.
fn has_user_defaults(plan: &ForeignKeyPlan) -> bool {
    let mut actions = plan.keys.iter().flat_map(|key| [&key.on_delete, &key.on_update]);
    actions.any(|action| match action {
        FkAction::Set(values) => values.iter().any(|(_, value)| value.calls_user_code()),
        _ => false,
    })
}

fn has_row_trigger(table: &TableDef, timing: TriggerTiming, event: TriggerEvent) -> bool {
    let mut triggers = table.constraints.triggers.iter();
    triggers.any(|def| def.is_per_row && def.timing == timing && def.events.contains(&event))
}

/// Returns whether an update of `table` may change columns that it does not assign.
pub(in crate::bind) fn may_change_any_column(table: &TableDef) -> bool {
    has_row_trigger(table, TriggerTiming::Before, TriggerEvent::Update)
}

/// Returns whether a trigger takes the place of `action`, such as `insert into`, on `view`.
pub(in crate::bind) fn has_instead_trigger(view: &TableDef, action: &str) -> bool {
    let mut events = TriggerEvent::ALL
        .into_iter()
        .filter(|event| action.to_uppercase().starts_with(event.keyword()));
    events.any(|event| has_row_trigger(view, TriggerTiming::InsteadOf, event))
}

/// Returns the scope of a `WHEN` condition.
fn trigger_scope(table: &TableRef) -> SqlResult<Scope> {
    let mut scope = target_scope(table, "old")?;
    scope.append(target_scope(table, "new")?)?;
    Ok(scope)
}
