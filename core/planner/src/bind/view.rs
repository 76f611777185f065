//! View DDL and view expansion.
//!
//! A view is stored as SQL text, whose meaning must not change with the search path or with later
//! DDL. The text is therefore [normalized](super::stored_text) when the view is created:
//!
//! ```text
//!   CREATE VIEW v AS SELECT *, 1 AS one FROM t      stored: SELECT t.a, t.b, 1 AS one FROM public.t
//! ```
//!
//! A reference to a view is bound as a subquery. The view's query cannot see the names of the
//! enclosing statement, and reads its relations with the privileges of the view's owner.

use std::collections::BTreeSet;

use basalt_ast::{QualifiedName, Query, Statement};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::sequences::referenced_sequences;
use basalt_catalog::ddl::{CreateViewRequest, DdlRequest, TableAlteration};
use basalt_parser::{CreateViewStmt, OnCommit, ParsedStatement, Stmt, ViewChange, parse_cached};
use basalt_plan::catalog::Relation;
use basalt_plan::{Ddl, ResultColumn};
use basalt_types::datetime::zone::TimeZone;
use basalt_types::schema::{ColumnDef, TableRef, ViewDef};
use basalt_types::{FormatSettings, stored_name};

use super::object_literals::StoredAs;
use super::query::{BoundQuery, as_dml};
use super::updatable_view::{behind_barrier, reading_role};
use super::{Binder, DEFAULT_SCHEMA, is_temporary};

/// The view that an `ALTER [MATERIALIZED] VIEW` statement names.
#[derive(Clone, Copy)]
pub(super) struct AlterViewTarget<'a> {
    pub name: &'a QualifiedName,
    pub if_exists: bool,
    pub is_materialized: bool,
}

impl Binder<'_> {
    /// Expands a reference to the view `relation`: parses and binds the query stored in its
    /// definition `view`, and gives the output columns the view's column names.
    pub(super) fn view_query(
        &mut self,
        relation: &TableRef,
        view: &ViewDef,
    ) -> SqlResult<BoundQuery> {
        let parsed = parse_cached(&view.query)?;
        let query = parsed_view_query(relation, parsed.as_deref())?;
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
    pub(super) fn within_view<T>(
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
        let edits = self.edits.take();
        let style = FormatSettings {
            zone: TimeZone::from_name(&view.zone).unwrap_or_else(TimeZone::utc),
            date_order: view.date_order,
            ..self.context.style.clone()
        };
        let session_style = self.exprs.replace_style(style);
        let bound = self.with_depth_check(bind);
        self.view_stack.pop();
        self.exprs.replace_style(session_style);
        (self.view_owner, self.ctes, self.outer, self.edits) = (owner, ctes, outer, edits);
        bound
    }

    pub(super) fn create_view(&mut self, stmt: &CreateViewStmt) -> SqlResult<Ddl> {
        let on_commit = stmt.is_temporary.then_some(OnCommit::PreserveRows);
        let (schema, temporary) = self.new_table_schema(&stmt.name, on_commit)?;
        let ctes = stmt.query.with.iter().flat_map(|with| &with.ctes);
        if ctes.into_iter().any(|cte| as_dml(&cte.query).is_some()) {
            let message = "views must not contain data-modifying statements in WITH";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        self.edits = Some(Vec::new());
        let bound = self.in_definition(|binder| binder.query(&stmt.query))?;
        if !self.param_types()?.is_empty() {
            return Err(SqlError::new(SqlState::UndefinedParameter, "there is no parameter $1"));
        }
        self.check_object_literals(StoredAs::Text)?;
        let query = self.apply_edits(stmt.text.clone());
        let too_many = "CREATE VIEW specifies more column names than columns";
        let columns = self.query_column_defs(&bound.columns, &stmt.columns, too_many)?;
        let query = named_query(query, &bound.columns, &columns);
        if stmt.or_replace
            && let Some(Relation::Table(old)) =
                self.context.catalog.relation(&schema, &stmt.name.name)
        {
            columns.iter().try_for_each(|column| self.check_no_capture(&old, column))?;
        }
        self.check_stored_query(&query)?;
        let is_temporary_table = |id: &TableId| {
            self.context.catalog.table(*id).is_some_and(|table| is_temporary(&table.schema))
        };
        if temporary.is_none() && self.access.relations.direct_reads.iter().any(is_temporary_table)
        {
            return Err(SqlError::unsupported("a permanent view on a temporary table")
                .with_hint("Use CREATE TEMPORARY VIEW instead."));
        }
        let (base, options) = (self.updatable_base(&query), stmt.options);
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

    pub(super) fn view_def(&self, query: String) -> ViewDef {
        let FormatSettings { zone, date_order, .. } = self.context.style;
        let (zone, date_order) = (zone.name().to_owned(), *date_order);
        let (sources, options) = (self.view_dependencies(&query), Default::default());
        let columns = self.stored_reads.clone();
        ViewDef {
            sources,
            columns,
            query,
            zone,
            date_order,
            base: None,
            base_columns: Vec::new(),
            options,
        }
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
        let request = self.alter_request(&relation, if_exists, vec![alteration]);
        Ok(Ddl::new(tag, DdlRequest::AlterTable(request)))
    }

    /// Returns the dependencies of the view being defined, whose stored text is `query`: the user
    /// relations that it reads directly or names, and the user-defined functions and types it uses.
    pub(super) fn view_dependencies(&self, query: &str) -> Vec<TableId> {
        let read =
            self.access.relations.direct_reads.iter().copied().chain(referenced_sequences(query));
        let objects =
            self.access.relations.calls.iter().copied().chain(stored_name::referenced_oids(query));
        let objects = objects.chain(self.exprs.used.iter().map(|used| used.first_oid()));
        let all = read.filter(|id| *id >= TableId::FIRST_USER).chain(objects.map(TableId));
        let mut seen = BTreeSet::new();
        all.filter(|id| seen.insert(*id)).collect()
    }
}

/// Returns the text of `query`, rewritten if necessary so that its output columns `found` have the
/// names in `columns`.
pub(super) fn named_query(query: String, found: &[ResultColumn], columns: &[ColumnDef]) -> String {
    let found: Vec<String> = found.iter().map(|column| column.name.clone()).collect();
    let columns: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
    ViewDef::rename_columns(query, &found, &columns)
}

/// Returns the query in `parsed`, the result of parsing the stored text of the view `relation`.
/// Returns an internal error if the text is not a query.
pub(super) fn parsed_view_query<'p>(
    relation: &TableRef,
    parsed: Option<&'p ParsedStatement>,
) -> SqlResult<&'p Query> {
    match parsed.map(|parsed| &parsed.stmt) {
        Some(Stmt::Sql(statement)) => match &**statement {
            Statement::Query(query) => Ok(query),
            _ => Err(invalid_view_error(relation)),
        },
        _ => Err(invalid_view_error(relation)),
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
