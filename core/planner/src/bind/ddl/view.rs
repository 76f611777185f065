//! View DDL.
//!
//! A view is stored as a [resolved tree](crate::bind::resolution), whose meaning does not change
//! with the search path or with later DDL.

use basalt_ast::{QualifiedName, Query, Statement};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{CreateViewRequest, DdlRequest, TableAlteration};
use basalt_parser::{CreateViewStmt, OnCommit, ViewChange, parse_query};
use basalt_plan::{Ddl, ResultColumn};
use basalt_types::schema::{ColumnDef, ViewDef};
use basalt_types::stored_tree::StoredTree;
use basalt_types::{FormatSettings, quote_identifier};

use super::DdlBinder;
use super::alter::alter_request;
use crate::bind::dml::procedure::parse_body;
use crate::bind::expr::object_literals::StoredAs;
use crate::bind::is_temporary;
use crate::bind::query::as_dml;

/// The view that an `ALTER [MATERIALIZED] VIEW` statement names.
#[derive(Clone, Copy)]
pub(super) struct AlterViewTarget<'a> {
    pub name: &'a QualifiedName,
    pub if_exists: bool,
    pub is_materialized: bool,
}

impl DdlBinder<'_, '_> {
    pub(super) fn create_view(&mut self, stmt: &CreateViewStmt) -> SqlResult<Ddl> {
        let on_commit = stmt.is_temporary.then_some(OnCommit::PreserveRows);
        let (mut schema, mut temporary) = self.new_table_schema(&stmt.name, on_commit)?;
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
        let mut notices = Vec::new();
        if temporary.is_none() && self.access.relations.direct_reads.iter().any(is_temporary_table)
        {
            (schema, temporary) =
                self.new_table_schema(&stmt.name, Some(OnCommit::PreserveRows))?;
            notices.push(format!("view \"{}\" will be a temporary view", stmt.name.name));
        }
        let (base, options) = (self.updatable_base(&*self.current_query(&query)?), stmt.options);
        let number = |column: &ResultColumn| column.origin.map_or(0, |(_, number)| number as u32);
        let base_columns = bound.columns.iter().map(number).collect();
        let view = ViewDef { base, base_columns, options, ..self.view_def(query, &bound.columns) };
        view.validate_check_option()?;
        let request = CreateViewRequest {
            schema,
            name: stmt.name.name.clone(),
            or_replace: stmt.or_replace,
            owner: self.context.user,
            columns,
            view,
        };
        Ok(Ddl { temporary, notices, ..Ddl::new("CREATE VIEW", DdlRequest::CreateView(request)) })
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

    /// Returns the definition of a view whose `query` has the result `columns`.
    pub(super) fn view_def(&self, query: StoredTree, columns: &[ResultColumn]) -> ViewDef {
        let origin = |column: &ResultColumn| {
            column.origin.map_or((0, 0), |(relation, number)| (relation.0, number.max(0) as u32))
        };
        let origins = columns.iter().map(origin).collect();
        let FormatSettings { zone, date_order, .. } = self.context.style;
        let (zone, date_order) = (zone.name().to_owned(), *date_order);
        let (base_columns, options) = Default::default();
        ViewDef { query, zone, date_order, base: None, base_columns, origins, options }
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

    /// Binds `CREATE RECURSIVE VIEW` as a view whose query is a recursive CTE with the view's name.
    pub(super) fn create_recursive_view(&mut self, stmt: &CreateViewStmt) -> SqlResult<Ddl> {
        let columns: Vec<String> = stmt.columns.iter().map(|name| quote_identifier(name)).collect();
        let (name, columns) = (quote_identifier(&stmt.name.name), columns.join(", "));
        let text =
            format!("WITH RECURSIVE {name}({columns}) AS (SELECT) SELECT {columns} FROM {name}");
        let Some(Statement::Query(mut query)) = parse_body(&text)?.pop() else {
            return Err(SqlError::internal("a recursive view is not defined by a query"));
        };
        for cte in query.with.iter_mut().flat_map(|with| &mut with.ctes) {
            cte.query.clone_from(&stmt.query);
        }
        let plain = CreateViewStmt { is_recursive: false, query, ..stmt.clone() };
        self.create_view(&plain).map_err(crate::bind::dml::without_position)
    }
}
