//! Binding of the declaration of a foreign key.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{CreateTableRequest, ForeignKeyRequest, ObjectName};
use basalt_parser::{Constraint, ForeignKey};
use basalt_plan::catalog::Relation;
use basalt_types::schema::{ColumnIndex, TableDef};

use super::DdlBinder;

impl DdlBinder<'_, '_> {
    /// Adds `constraint`, which is the foreign key `key`, to `table`, which is being defined.
    /// `columns` are the referencing columns.
    pub(super) fn foreign_key(
        &mut self,
        constraint: &Constraint,
        key: &ForeignKey,
        columns: Vec<ColumnIndex>,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let named = &key.table;
        let is_self_reference = named.name == table.name
            && named.schema.as_ref().is_none_or(|schema| *schema == table.schema);
        // The new table shadows tables of the same name that come later in the search path.
        let shadows = |parent: &TableDef| {
            let is_candidate =
                |schema: &&str| **schema == table.schema || **schema == parent.schema;
            is_self_reference && self.schemas().find(is_candidate) == Some(&table.schema)
        };
        let is_shadowed =
            |found: &Relation| matches!(found, Relation::Table(parent) if shadows(parent));
        let references = match self.find_relation(named).filter(|found| !is_shadowed(found)) {
            Some(Relation::Table(parent)) => {
                ObjectName { schema: parent.schema.clone(), name: parent.name.clone() }
            }
            _ if is_self_reference => {
                ObjectName { schema: table.schema.clone(), name: table.name.clone() }
            }
            Some(Relation::Virtual(_)) => {
                let message = format!("referenced relation \"{}\" is not a table", named.name);
                return Err(SqlError::new(SqlState::WrongObjectType, message));
            }
            None => {
                let message = format!("relation \"{}\" does not exist", named.display());
                let missing = SqlError::new(SqlState::UndefinedTable, message);
                return Err(self.missing_schema(named).unwrap_or(missing));
            }
        };
        self.check_same_persistence(&table.schema, &references.schema)?;
        let delete_sets = key.delete_sets.iter().map(|name| position_in_key(name, &columns, table));
        let delete_sets = delete_sets.collect::<SqlResult<_>>()?;
        table.foreign_keys.push(ForeignKeyRequest {
            name: constraint.name.clone(),
            columns,
            references,
            referenced: key.referenced.clone(),
            delete_sets,
            on_delete: key.on_delete,
            on_update: key.on_update,
            match_full: key.match_full,
            deferral: constraint.deferral,
        });
        Ok(())
    }
}

/// Returns the position of the column `name` of `table` among the referencing `columns` of a key.
fn position_in_key(
    name: &str,
    columns: &[ColumnIndex],
    table: &CreateTableRequest,
) -> SqlResult<u16> {
    let Some(column) = table.columns.iter().position(|column| column.name == name) else {
        let message =
            format!("column \"{name}\" referenced in foreign key constraint does not exist");
        return Err(SqlError::new(SqlState::UndefinedColumn, message));
    };
    let position = columns.iter().position(|known| usize::from(*known) == column);
    position.map(|at| at as u16).ok_or_else(|| {
        let message = format!(
            "column \"{name}\" referenced in ON DELETE SET action must be part of foreign key"
        );
        SqlError::new(SqlState::InvalidColumnReference, message)
    })
}
