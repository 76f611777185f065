//! Binding of the generated columns and `CHECK` constraints of a table for the current bodies of
//! the functions that they have inlined.

use basalt_base::SqlResult;
use basalt_base::format::FormatVersion;
use basalt_catalog::ddl::{CreateTableRequest, TableAlteration, generation_expr, has_marked_call};
use basalt_expr::Expr;
use basalt_expr::deparse::{DeparseStyle, Deparser};
use basalt_parser::parse_expression;
use basalt_plan::RowCheckStep;
use basalt_types::quote_identifier;
use basalt_types::schema::{ColumnIndex, TableDef};

use super::DdlBinder;

/// The format that has added [`TableAlteration::RebindCalls`].
pub(super) const REBINDING_FORMAT: FormatVersion = FormatVersion(5);

impl DdlBinder<'_, '_> {
    /// Returns the alteration that binds the inlined calls of `table` again, or `None` if it has
    /// none. `draft` has its current columns.
    pub(super) fn rebind_calls(
        &mut self,
        table: &TableDef,
        draft: &CreateTableRequest,
    ) -> SqlResult<Option<TableAlteration>> {
        if self.exprs.cluster_format < REBINDING_FORMAT {
            return Ok(None);
        }
        let name = |at: usize| quote_identifier(&draft.columns[at].name);
        let written = |old: &Expr| {
            parse_expression(&Deparser { column: &name, style: DeparseStyle::Definition }.text(old))
        };
        let (mut columns, mut checks) = (Vec::new(), Vec::new());
        for (at, column) in table.columns.iter().enumerate().filter(|(_, column)| !column.hidden) {
            if let Some(old) = generation_expr(column)?.filter(has_marked_call) {
                let expr = written(&old)?;
                let new = self.encode_index_expression(|b| b.generated_value(&expr, at, draft))?;
                columns.push((at as ColumnIndex, new));
            }
        }
        for check in &table.constraints.checks {
            let old = RowCheckStep::condition_of(check)?;
            if has_marked_call(&old) {
                let expr = written(&old)?;
                let new =
                    self.encode_index_expression(|b| DdlBinder(b).check_condition(&expr, draft))?;
                checks.push((check.id, new));
            }
        }
        let has_calls = !columns.is_empty() || !checks.is_empty();
        Ok(has_calls.then_some(TableAlteration::RebindCalls { columns, checks }))
    }
}
