//! Binding of `DELETE`.

use std::convert::identity;

use basalt_ast::Delete;
use basalt_base::SqlResult;
use basalt_plan::Logical;
use basalt_plan::logical::{Join, JoinKind};
use basalt_types::policy::PolicyCommand;
use basalt_types::privilege::Privileges;

use super::DmlKind;
use super::returning::{ReturnedRow, absent};
use crate::bind::Binder;
use crate::bind::statement::BoundDelete;

impl Binder<'_> {
    pub(in crate::bind) fn delete(&mut self, delete: &Delete) -> SqlResult<BoundDelete> {
        let target = self.dml_target(&delete.table, "delete from")?;
        let (mut source, mut scope) = self.target_rows(&target, delete.table.alias.as_ref())?;
        let table = target.table.clone();
        self.require_change(&target, Privileges::DELETE);
        if !delete.using.is_empty() {
            let (right, right_scope) = self.table_list(&delete.using)?;
            source = Logical::Join(Join::new(JoinKind::Inner, source, right, Vec::new()));
            scope.append(right_scope)?;
        }
        if let Some(condition) = &delete.selection {
            // Only stored text names its table by OID.
            source = if delete.table.name.oid().is_some() {
                self.with_resolved_names(|of| of.filter_target(source, &scope, &target, condition))?
            } else {
                self.filter_target(source, &scope, &target, condition)?
            };
        }
        let returning = match &delete.returning {
            Some(items) => {
                let mut row = ReturnedRow::new(scope, &target);
                self.add_row_version(&mut row, items, "old", identity)?;
                self.add_row_version(&mut row, items, "new", absent)?;
                Some(self.returning(items, &row)?)
            }
            None => None,
        };
        if let Some(secured) = self.secured_target(&target) {
            self.restrict_target(&mut source, &secured, Some(PolicyCommand::Delete))?;
        }
        self.require_view_definition(&target)?;
        self.changes.push((table.clone(), DmlKind::Delete));
        Ok(BoundDelete { table, source, returning })
    }
}
