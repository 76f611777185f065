//! Binding of `CREATE TABLE … AS`, `SELECT … INTO` and materialized views. Each creates a table
//! with the query's columns and populates it with a generated `INSERT`.
//!
//! The query is resolved like a view definition, so that its names resolve the same way
//! after the new table exists. A materialized view also stores it in the catalog, and
//! `REFRESH` deletes all rows and runs the `INSERT` again, as the view's owner.

use basalt_ast::{QualifiedName, Query, With};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::access::Requirement;
use basalt_catalog::ddl::{CreateTableRequest, DdlRequest, TableAlteration};
use basalt_parser::CreateTableAsStmt;
use basalt_plan::catalog::Relation;
use basalt_plan::{Ddl, Populate};
use basalt_types::quote_identifier;
use basalt_types::schema::RelationKind;

use super::DdlBinder;
use super::alter::alter_request;
use super::create_table::{already_exists, check_column_count};
use crate::bind::query::as_dml;

impl DdlBinder<'_, '_> {
    pub(super) fn create_table_as(&mut self, stmt: &CreateTableAsStmt) -> SqlResult<Ddl> {
        self.variables = stmt.variables.clone().filter(|_| !stmt.is_view).unwrap_or_default();
        self.allows_modifying_cte = !stmt.is_view;
        let bound = self.in_definition(|binder| binder.query(&stmt.query))?;
        let tree = if stmt.is_view {
            if stmt.variables.is_none() && !self.param_types()?.is_empty() {
                let message = "materialized views may not be defined using bound parameters";
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
            super::storage_parameters::check_view_parameters(&stmt.parameters)?;
            self.stored_view_query(&stmt.query)?
        } else {
            let mut binder = self.resolver();
            (binder.variables, binder.exprs.params) =
                (self.variables.clone(), self.exprs.params.clone());
            binder.allows_modifying_cte = true;
            binder.resolve_query(stmt.query.clone())?
        };
        let mut query = self.current_query(&tree)?;
        let tag = match stmt {
            CreateTableAsStmt { is_view: true, .. } => "CREATE MATERIALIZED VIEW",
            CreateTableAsStmt { is_select_into: true, .. } => "SELECT INTO",
            _ => "CREATE TABLE AS",
        };
        let (schema, temporary) = self.new_table_schema(&stmt.name, stmt.temporary)?;
        let name = &stmt.name.name;
        if self.context.catalog.relation(&schema, name).is_some() {
            return already_exists(name, stmt.if_not_exists, tag);
        }
        let too_many = "too many column names were specified";
        let mut columns = self.query_column_defs(&bound.columns, &stmt.columns, too_many)?;
        columns.iter_mut().for_each(|column| column.ty = self.exprs.column_type(column.ty));
        check_column_count(columns.len())?;
        for (at, column) in columns.iter().enumerate() {
            if columns[..at].iter().any(|other| other.name == column.name) {
                let message = format!("column \"{}\" specified more than once", column.name);
                return Err(SqlError::new(SqlState::DuplicateColumn, message));
            }
        }
        let table = format!("{}.{}", quote_identifier(&schema), quote_identifier(name));
        let mut request = CreateTableRequest {
            columns,
            engine: stmt.engine,
            unlogged: stmt.unlogged,
            ..CreateTableRequest::new(schema, name.clone(), self.context.user)
        };
        self.apply_parameters(&stmt.parameters, stmt.distribution.as_ref(), false, &mut request)?;
        let insert = insert_statement(&table, &mut query);
        let populate = stmt.with_data.then(|| Populate {
            clear: None,
            insert: stmt
                .variables
                .as_ref()
                .map(|variables| variables.declare_in(&insert))
                .unwrap_or(insert),
            owner: stmt.is_view.then_some(self.context.user),
            refreshed: None,
        });
        let request = match stmt.is_view {
            true => {
                let view = self.view_def(tree, &bound.columns);
                DdlRequest::CreateMaterializedView {
                    table: request,
                    view,
                    is_populated: stmt.with_data,
                }
            }
            false => DdlRequest::CreateTable(request),
        };
        Ok(Ddl { populate, temporary, ..Ddl::new(tag, request) })
    }

    /// Binds `REFRESH MATERIALIZED VIEW` as a `DELETE` and an `INSERT`, plus a catalog change if
    /// the view's populated state changes. `with_data` is false for `WITH NO DATA`, which leaves
    /// the view empty and unpopulated.
    pub(super) fn refresh_view(&mut self, name: &QualifiedName, with_data: bool) -> SqlResult<Ddl> {
        let relation = self.relation(name)?;
        let table = match &relation {
            Relation::Table(table) => Some(table),
            Relation::Virtual(_) => None,
        };
        let found = table.and_then(|table| match &table.kind {
            RelationKind::MaterializedView { view, .. } => Some((table, view)),
            _ => None,
        });
        let Some((table, view)) = found else {
            let message = format!("\"{}\" is not a materialized view", relation.name());
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        };
        self.require(Requirement::Own(table.id));
        let name = format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name));
        let query = if with_data {
            self.current_query(&view.query)?.to_string()
        } else {
            "SELECT WHERE false".to_owned()
        };
        let populate = Populate {
            clear: Some(format!("DELETE FROM {name}")),
            insert: format!("INSERT INTO {name} {query}"),
            owner: Some(table.owner),
            refreshed: Some((table.id, table.version)),
        };
        let request = (with_data != table.is_populated()).then(|| {
            let alterations = vec![TableAlteration::SetPopulated(with_data)];
            DdlRequest::AlterTable(alter_request(table, false, alterations))
        });
        let tag = "REFRESH MATERIALIZED VIEW";
        Ok(Ddl { request, populate: Some(populate), ..Ddl::no_op(tag, Vec::new()) })
    }
}

/// Returns the statement that inserts the rows of `query` into `table`. A `WITH` clause that
/// changes data moves before `INSERT`, because it must be at the top level.
fn insert_statement(table: &str, query: &mut Query) -> String {
    let changes_data = |with: &mut With| with.ctes.iter().any(|cte| as_dml(&cte.query).is_some());
    match query.with.take_if(changes_data) {
        Some(with) => format!("{with} INSERT INTO {table} {query}"),
        None => format!("INSERT INTO {table} {query}"),
    }
}
