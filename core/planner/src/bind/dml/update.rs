//! Binding of `UPDATE`.

use std::convert::identity;

use basalt_ast::Update;
use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::logical::{Join, JoinKind};
use basalt_plan::row_security::CheckedRow;
use basalt_plan::{Logical, RowCheckStep};
use basalt_types::policy::PolicyCommand;
use basalt_types::privilege::Privileges;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::trigger::TriggerTiming;

use super::DmlKind;
use super::returning::{ReturnedRow, shifted};
use crate::bind::statement::BoundUpdate;
use crate::bind::{Binder, ExprBinder};

/// Returns the indexes of a table's generated columns, which an update may recompute.
pub(in crate::bind) fn generated_columns(table: &TableDef) -> impl Iterator<Item = ColumnIndex> {
    let columns = table.columns.iter().enumerate();
    columns.filter(|(_, column)| column.generated.is_some()).map(|(at, _)| at as ColumnIndex)
}

/// Removes the steps from `checks` that compute a generated column or an index expression from
/// columns for which `is_assigned` is false. The row keeps its value, as in PostgreSQL.
fn skip_unchanged_expressions(
    table: &TableDef,
    checks: &mut Vec<RowCheckStep>,
    is_assigned: impl Fn(ColumnIndex) -> bool,
) {
    // A trigger can change any column, and rows can lack the expression of an invalid index.
    let mut triggers = table.constraints.triggers.iter();
    if table.is_partitioned()
        || triggers.any(|def| def.is_per_row && def.timing == TriggerTiming::Before)
        || table.indexes.iter().any(|index| index.is_invalid)
    {
        return;
    }
    let mut computed = Vec::new();
    checks.retain(|RowCheckStep { generates, condition, .. }| {
        let Some(column) = *generates else { return true };
        let mut inputs = condition.columns().map(|at| at as ColumnIndex);
        let may_change = table.columns[usize::from(column)].is_row_version()
            || !condition.reads_columns()
            || inputs.any(|input| is_assigned(input) || computed.contains(&input));
        if may_change {
            computed.push(column);
        }
        may_change
    });
}

impl Binder<'_> {
    pub(in crate::bind) fn update(&mut self, update: &Update) -> SqlResult<BoundUpdate> {
        let target = self.dml_target(&update.table, "update")?;
        let (mut source, mut scope) = self.target_rows(&target, update.table.alias.as_ref())?;
        let table = target.table.clone();
        self.require_change(&target, Privileges::UPDATE);
        if !update.from.is_empty() {
            let (right, right_scope) = self.table_list(&update.from)?;
            source = Logical::Join(Join::new(JoinKind::Inner, source, right, Vec::new()));
            scope.append(right_scope)?;
        }
        if let Some(condition) = &update.selection {
            source = self.filter_target(source, &scope, &target, condition)?;
        }
        let mut at = ExprBinder::new(&scope, "UPDATE");
        at.allows_marks = true;
        let mut assignments =
            self.assignments(&target.visible, target.is_view(), &update.assignments, &mut at)?;
        target.check_assignable(assignments.iter().map(|(column, _)| *column), "update")?;
        self.require_updates(&target, &assignments);
        source = at.attach_subplans(source, assignments.iter_mut().map(|(_, value)| value));
        let returning = match &update.returning {
            Some(items) => {
                let mut row = ReturnedRow::new(scope.clone(), &target);
                self.add_row_version(&mut row, items, "new", identity)?;
                // The executor overwrites the target's columns, so the source provides a copy.
                let width = source.width();
                if self.add_row_version(&mut row, items, "old", |value| shifted(value, width))? {
                    let columns = source.types().into_iter().enumerate();
                    let mut exprs = Vec::from_iter(columns.map(|(at, ty)| Expr::column(at, ty)));
                    exprs.extend_from_within(..table.columns.len());
                    source = Logical::Project { input: Box::new(source), exprs };
                }
                Some(self.returning(items, &row)?)
            }
            None => None,
        };
        let mut policies = Vec::new();
        if let Some(secured) = self.secured_target(&target) {
            self.restrict_target(&mut source, &secured, Some(PolicyCommand::Update))?;
            policies = self.policy_checks(&secured, &[CheckedRow::Updated])?;
        }
        policies.extend(self.view_checks(&target)?);
        self.require_view_definition(&target)?;
        let is_assigned = |at| assignments.iter().any(|(column, _)| *column == at);
        let mut checks = RowCheckStep::for_new_values(&table, is_assigned)?;
        skip_unchanged_expressions(&table, &mut checks, is_assigned);
        let checks = RowCheckStep::for_dropped_columns(&table).chain(checks).collect();
        let assigned = assignments.iter().map(|(column, _)| *column);
        let assigned = assigned.chain(generated_columns(&table)).collect();
        self.changes.push((table.clone(), DmlKind::Update(assigned)));
        Ok(BoundUpdate { table, source, assignments, checks, policies, returning })
    }
}
