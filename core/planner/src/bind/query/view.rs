//! View expansion.
//!
//! A reference to a view is bound as a subquery. The view's query cannot see the names of the
//! enclosing statement, and reads its relations with the privileges of the view's owner.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::FormatSettings;
use basalt_types::datetime::zone::TimeZone;
use basalt_types::schema::{ColumnDef, TableRef, ViewDef};

use super::BoundQuery;
use crate::bind::dml::updatable_view::{behind_barrier, reading_role};
use crate::bind::{Binder, DEFAULT_SCHEMA};

impl Binder<'_> {
    /// Expands a reference to the view `relation`: binds the query stored in its
    /// definition `view`, and gives the output columns the view's column names.
    pub(in crate::bind) fn view_query(
        &mut self,
        relation: &TableRef,
        view: &ViewDef,
    ) -> SqlResult<BoundQuery> {
        let query = &self.current_query(&view.query)?;
        let mut bound = self.within_view(relation, view, |binder| binder.query(query))?;
        let declared: Vec<&ColumnDef> = relation.columns.iter().filter(|c| !c.hidden).collect();
        if declared.len() != bound.columns.len() {
            return Err(invalid_view_error(relation));
        }
        for (k, (column, def)) in bound.columns.iter_mut().zip(declared).enumerate() {
            column.name.clone_from(&def.name);
            column
                .domain
                .take_if(|oid| def.domain.as_ref().is_none_or(|own| own.type_oid() != *oid));
            column.origin = Some((relation.id, i16::try_from(k + 1).unwrap_or(i16::MAX)));
        }
        Ok(BoundQuery { plan: behind_barrier(bound.plan, view), ..bound })
    }

    /// Runs `bind` in the context of a view: without the enclosing scopes and CTEs, with the
    /// owner's privileges, and with the time zone and date order that were in effect when the view
    /// was created.
    pub(in crate::bind) fn within_view<T>(
        &mut self,
        relation: &TableRef,
        view: &ViewDef,
        bind: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        // As in PostgreSQL, CREATE OR REPLACE VIEW can close a cycle, which is reported on use.
        if self.view_stack.contains(&relation.id) {
            let name = &relation.name;
            let message = format!("infinite recursion detected in rules for relation \"{name}\"");
            return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
        }
        self.view_stack.push(relation.id);
        let owner = self.view_owner.replace(reading_role(relation).unwrap_or(self.context.user));
        let (ctes, outer) = (std::mem::take(&mut self.ctes), std::mem::take(&mut self.outer));
        let resolution = self.resolution.take();
        let style = FormatSettings {
            zone: TimeZone::from_name(&view.zone).unwrap_or_else(TimeZone::utc),
            date_order: view.date_order,
            ..self.context.style.clone()
        };
        let session_style = self.exprs.replace_style(style);
        let bound = self.with_depth_check(bind);
        self.view_stack.pop();
        self.exprs.replace_style(session_style);
        (self.view_owner, self.ctes, self.outer, self.resolution) =
            (owner, ctes, outer, resolution);
        bound
    }
}

/// Returns the internal error for a view whose stored query no longer produces its columns. This
/// should not happen, because DDL that would break a view is rejected.
fn invalid_view_error(relation: &TableRef) -> SqlError {
    let name = match relation.schema.as_str() {
        DEFAULT_SCHEMA => relation.name.clone(),
        schema => format!("{schema}.{}", relation.name),
    };
    SqlError::internal(format!("the query of view {name} does not produce its columns"))
}
