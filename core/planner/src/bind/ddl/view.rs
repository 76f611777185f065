//! View DDL and view expansion.
//!
//! A view is stored as a [resolved tree](crate::bind::resolution), whose meaning does not change with the
//! search path or with later DDL.
//!
//! A reference to a view is bound as a subquery. The view's query cannot see the names of the
//! enclosing statement, and reads its relations with the privileges of the view's owner.

use basalt_ast::{QualifiedName, Query};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{CreateViewRequest, DdlRequest, TableAlteration};
use basalt_parser::{CreateViewStmt, OnCommit, ViewChange, parse_query};
use basalt_plan::{Ddl, ResultColumn};
use basalt_types::FormatSettings;
use basalt_types::datetime::zone::TimeZone;
use basalt_types::schema::{ColumnDef, TableRef, ViewDef};
use basalt_types::stored_tree::StoredTree;

use super::alter::alter_request;
use crate::bind::dml::updatable_view::{behind_barrier, reading_role};
use crate::bind::expr::object_literals::StoredAs;
use crate::bind::query::{BoundQuery, as_dml};
use crate::bind::{Binder, DEFAULT_SCHEMA, is_temporary};

/// The view that an `ALTER [MATERIALIZED] VIEW` statement names.
#[derive(Clone, Copy)]
pub(super) struct AlterViewTarget<'a> {
    pub name: &'a QualifiedName,
    pub if_exists: bool,
    pub is_materialized: bool,
}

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

    pub(in crate::bind) fn create_view(&mut self, stmt: &CreateViewStmt) -> SqlResult<Ddl> {
        let on_commit = stmt.is_temporary.then_some(OnCommit::PreserveRows);
        let (schema, temporary) = self.new_table_schema(&stmt.name, on_commit)?;
        let ctes = stmt.query.with.iter().flat_map(|with| &with.ctes);
        if ctes.into_iter().any(|cte| as_dml(&cte.query).is_some()) {
            let message = "views must not contain data-modifying statements in WITH";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let bound = self.in_definition(|binder| binder.query(&stmt.query))?;
        if !self.param_types()?.is_empty() {
            return Err(SqlError::new(SqlState::UndefinedParameter, "there is no parameter $1"));
        }
        let query = self.stored_view_query(&stmt.query)?;
        let too_many = "CREATE VIEW specifies more column names than columns";
        let columns = self.query_column_defs(&bound.columns, &stmt.columns, too_many)?;
        let is_temporary_table = |id: &TableId| {
            self.context.catalog.table(*id).is_some_and(|table| is_temporary(&table.schema))
        };
        if temporary.is_none() && self.access.relations.direct_reads.iter().any(is_temporary_table)
        {
            return Err(SqlError::unsupported("a permanent view on a temporary table")
                .with_hint("Use CREATE TEMPORARY VIEW instead."));
        }
        let (base, options) = (self.updatable_base(&*self.current_query(&query)?), stmt.options);
        let number = |column: &ResultColumn| column.origin.map_or(0, |(_, number)| number as u32);
        let base_columns = bound.columns.iter().map(number).collect();
        let view = ViewDef { base, base_columns, options, ..self.view_def(query) };
        view.validate_check_option()?;
        let request = CreateViewRequest {
            schema,
            name: stmt.name.name.clone(),
            or_replace: stmt.or_replace,
            owner: self.context.user,
            columns,
            view,
        };
        Ok(Ddl { temporary, ..Ddl::new("CREATE VIEW", DdlRequest::CreateView(request)) })
    }

    /// Returns the column definitions of a relation created from a query. `names` overrides the
    /// names of the leading columns.
    ///
    /// # Errors
    /// `42601` with the message `too_many` if there are more names than columns.
    pub(super) fn query_column_defs(
        &self,
        bound: &[ResultColumn],
        names: &[String],
        too_many: &str,
    ) -> SqlResult<Vec<ColumnDef>> {
        if names.len() > bound.len() {
            return Err(SqlError::new(SqlState::SyntaxError, too_many));
        }
        let named = bound.iter().enumerate().map(|(k, column)| {
            let domain = column.domain.and_then(|oid| self.domain(oid));
            let typmod = domain.as_ref().map_or(column.typmod, |domain| domain.typmod);
            let name = names.get(k).unwrap_or(&column.name);
            ColumnDef { domain, ..ColumnDef::plain(name, column.ty, typmod) }
        });
        Ok(named.collect())
    }

    /// Returns the tree to store for the `query` of a view, which has been bound before.
    ///
    /// # Errors
    /// `0A000` if the text of the tree does not bind, because such a view could not be restored.
    pub(super) fn stored_view_query(&self, query: &Query) -> SqlResult<StoredTree> {
        let mut binder = self.resolver();
        let tree = binder.resolve_query(Box::new(query.clone()))?;
        binder.check_object_literals(StoredAs::Tree)?;
        let restored = parse_query(&self.dumped_text(&tree))
            .and_then(|query| self.resolver().with_resolved_names(|binder| binder.query(&query)));
        restored.map_err(|error| {
            SqlError::unsupported("this form of query in a view")
                .with_detail(format!("With its names qualified, it fails: {}.", error.message))
        })?;
        Ok(tree)
    }

    pub(super) fn view_def(&self, query: StoredTree) -> ViewDef {
        let FormatSettings { zone, date_order, .. } = self.context.style;
        let (zone, date_order) = (zone.name().to_owned(), *date_order);
        let (base_columns, options) = Default::default();
        ViewDef { query, zone, date_order, base: None, base_columns, options }
    }

    pub(super) fn alter_view(
        &mut self,
        target: AlterViewTarget<'_>,
        change: &ViewChange,
    ) -> SqlResult<Ddl> {
        let AlterViewTarget { name, if_exists, is_materialized } = target;
        let (tag, kind) = match is_materialized {
            true => ("ALTER MATERIALIZED VIEW", "materialized view"),
            false => ("ALTER VIEW", "view"),
        };
        if if_exists && self.find_relation(name).is_none() {
            let notice = format!("relation \"{}\" does not exist, skipping", name.name);
            return Ok(Ddl::skipped(tag, notice));
        }
        let relation = self.relation_to_alter(name)?;
        if relation.query().is_none() || relation.view().is_none() != is_materialized {
            let message = format!("\"{}\" is not a {kind}", relation.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let alteration = match change.clone() {
            ViewChange::SetOptions { options, is_reset } => {
                TableAlteration::SetViewOptions { options, is_reset }
            }
            ViewChange::Rename(to) => TableAlteration::RenameTo(to),
            ViewChange::RenameColumn { from, to } => TableAlteration::RenameColumn { from, to },
            ViewChange::OwnerTo(owner) => TableAlteration::OwnerTo(self.role(&owner)?),
            ViewChange::SetSchema(to) => TableAlteration::SetSchema(to),
        };
        let request = alter_request(&relation, if_exists, vec![alteration]);
        Ok(Ddl::new(tag, DdlRequest::AlterTable(request)))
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
