//! A table in the form of its `CREATE TABLE` request, against which stored expressions are bound.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{CreateTableRequest, DistributionRequest};
use basalt_types::schema::TableRef;

use super::scope::{Scope, ScopeColumn, ScopeTable};

/// Returns a `CREATE TABLE` request with the columns and primary key of an existing table, against
/// which new expressions and constraints can be bound.
pub(super) fn table_draft(table: &TableRef) -> CreateTableRequest {
    let has_key = table.has_primary_key();
    CreateTableRequest {
        columns: table.columns.clone(),
        primary_key: if has_key { table.declared_key().to_vec() } else { Vec::new() },
        distribution: DistributionRequest::Global,
        engine: Some(table.engine),
        unlogged: table.unlogged,
        ..CreateTableRequest::new(table.schema.clone(), table.name.clone(), table.owner)
    }
}

pub(super) fn undefined_column(table: &TableRef, column: &str) -> SqlError {
    let message = format!("column \"{column}\" of relation \"{}\" does not exist", table.name);
    SqlError::new(SqlState::UndefinedColumn, message)
}

/// Returns a scope that contains the columns of a table being defined, qualified by its name.
pub(super) fn draft_scope(table: &CreateTableRequest) -> SqlResult<Scope> {
    let column = |column: &basalt_types::schema::ColumnDef| ScopeColumn {
        name: column.name.clone(),
        ty: column.ty,
        typmod: column.typmod,
        origin: None,
        domain: None,
        qualified_only: column.hidden,
        required: None,
        expression_number: None,
    };
    let mut scope = Scope::default();
    let entry = ScopeTable { name: table.name.clone(), ..ScopeTable::default() };
    scope.add(entry, table.columns.iter().map(column).collect())?;
    Ok(scope)
}
