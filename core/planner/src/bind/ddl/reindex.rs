//! Binding of `REINDEX`.
//!
//! Storage derives each index from the rows, so an index on columns needs no rebuild. The value
//! of an index expression or predicate, however, is stored in a hidden column, and becomes stale if
//! an immutable function changes its result. `REINDEX` rewrites the table to compute these values
//! again, as `ALTER TABLE ... REFRESH EXPRESSIONS` does, but keeps the expressions as they are.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{DdlRequest, IndexExpression, TableAlteration, has_expression};
use basalt_parser::{DdlOptions, Maintenance, ReindexScope, SessionStmt};
use basalt_plan::catalog::Relation;
use basalt_plan::{Ddl, Plan};
use basalt_types::quote_identifier;
use basalt_types::schema::{ColumnDef, ColumnIndex, IndexDef, TableRef};

use super::DdlBinder;
use super::alter::alter_request;
use crate::bind::is_temporary;

const TAG: &str = "REINDEX";
/// The start of the statement that rebuilds the indexes of one table.
const REINDEX_TABLE: &str = "REINDEX TABLE ";

impl DdlBinder<'_, '_> {
    /// Returns the schema change of `stmt` if it is a `REINDEX` that has values to compute, and
    /// otherwise `None`. The caller must require the ownership of a table that it names.
    pub fn reindex(&mut self, stmt: &SessionStmt) -> SqlResult<Option<Plan>> {
        let SessionStmt::Maintenance(Maintenance::Reindex { scope, is_concurrent }, targets) = stmt
        else {
            return Ok(None);
        };
        let change = match (scope, targets.first().map(|target| &target.name)) {
            (ReindexScope::Relation, Some(name)) => self.reindex_relation(name)?,
            (ReindexScope::Schema, Some(name)) => self.reindex_schema(name)?,
            (_, name) => self.reindex_database(name)?.filter(|_| *scope != ReindexScope::System),
        };
        let Some(mut change) = change else { return Ok(None) };
        change.standalone_rebuilds = scope.standalone_command();
        if *is_concurrent {
            for (_, rebuild) in &mut change.rebuilds {
                rebuild.insert_str(REINDEX_TABLE.len(), "CONCURRENTLY ");
            }
        }
        let options = DdlOptions { is_concurrent: *is_concurrent, ..DdlOptions::default() };
        Ok(Some(Plan::Ddl(change, options)))
    }

    fn reindex_relation(&mut self, name: &QualifiedName) -> SqlResult<Option<Ddl>> {
        let table = match self.find_relation(name) {
            Some(Relation::Table(table)) => table,
            Some(Relation::Virtual(_)) => return Ok(None),
            None => {
                let index = self.existing_index(name, false)?;
                let found = index.and_then(|of| self.context.catalog.index(&of.schema, &of.name));
                let Some((table, id)) = found else { return Ok(None) };
                let is_affected = |of: &IndexDef| of.id == id && has_expression(&table, of);
                if !table.indexes.iter().any(is_affected) {
                    return Ok(None);
                }
                table
            }
        };
        Ok(match table.is_partitioned() {
            true => self.rebuild_each(&self.leaves(&table)),
            false => needs_rebuild(&table).then(|| rebuild(&table)),
        })
    }

    fn reindex_schema(&self, name: &QualifiedName) -> SqlResult<Option<Ddl>> {
        let (catalog, schema) = (self.context.catalog, self.resolve_schema_alias(&name.name));
        if name.schema.is_some() || !catalog.has_schema(schema) {
            let message = format!("schema \"{}\" does not exist", name.display());
            return Err(SqlError::new(SqlState::InvalidSchemaName, message));
        }
        catalog.check_schema_owner(self.context.user, schema)?;
        let mut tables = catalog.tables_with_expression_indexes();
        tables.retain(|table| table.schema == schema);
        Ok(self.rebuild_each(&tables))
    }

    fn reindex_database(&self, name: Option<&QualifiedName>) -> SqlResult<Option<Ddl>> {
        let catalog = self.context.catalog;
        if name.is_some_and(|name| name.schema.is_some() || name.name != catalog.database_name()) {
            let message = "can only reindex the currently open database";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        catalog.check_database_owner(self.context.user)?;
        Ok(self.rebuild_each(&catalog.tables_with_expression_indexes()))
    }

    /// Returns the plan that runs `REINDEX TABLE` for each of `tables` that needs it, or `None` if
    /// none does. As in PostgreSQL, it skips the temporary tables of other sessions, and the user
    /// need not own the tables.
    fn rebuild_each(&self, tables: &[TableRef]) -> Option<Ddl> {
        let (catalog, user) = (self.context.catalog, self.context.user);
        let is_accessible = |table: &TableRef| {
            !is_temporary(&table.schema) || table.schema == self.temporary_schema()
        };
        let mut change = Ddl::no_op(TAG, Vec::new());
        for table in tables.iter().filter(|table| needs_rebuild(table) && is_accessible(table)) {
            // The owner may lack `USAGE` on the schema, so prefer a user with the owner's rights.
            let role =
                if catalog.has_privileges_of(user, table.owner) { user } else { table.owner };
            let (schema, name) = (quote_identifier(&table.schema), quote_identifier(&table.name));
            change.rebuilds.push((role, format!("{REINDEX_TABLE}{schema}.{name}")));
        }
        (!change.rebuilds.is_empty()).then_some(change)
    }
}

/// Returns whether `table` has rows of its own that store the values of index expressions.
fn needs_rebuild(table: &TableRef) -> bool {
    !table.is_partitioned() && table.indexes.iter().any(|index| has_expression(table, index))
}

/// Returns the plan that computes the index expressions of `table` again. A rewrite computes all of
/// them but checks only the keys on the listed ones, so even `REINDEX INDEX` must list all.
fn rebuild(table: &TableRef) -> Ddl {
    let stored = |(position, def): (ColumnIndex, &ColumnDef)| {
        let value = def.generated.clone().filter(|_| table.is_expression(position))?;
        let (ty, typmod, calls) = (def.ty, def.typmod, def.calls.clone());
        Some((position, IndexExpression { value, ty, typmod, calls }))
    };
    let expressions = (0..).zip(&table.columns).filter_map(stored).collect();
    let mut request =
        alter_request(table, false, vec![TableAlteration::RefreshExpressions(expressions)]);
    request.expected_version = Some(table.version);
    Ddl::new(TAG, DdlRequest::AlterTable(request))
}
