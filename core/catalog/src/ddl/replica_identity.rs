//! `ALTER TABLE … REPLICA IDENTITY`.

use basalt_base::{IndexId, SqlError, SqlResult, SqlState};
use basalt_types::replica_identity::ReplicaIdentity;
use basalt_types::schema::{ColumnIndex, TableDef};

use super::Resolver;
use super::replication_request::IdentityRequest;

impl Resolver<'_> {
    pub(super) fn set_replica_identity(
        &self,
        table: &mut TableDef,
        request: &IdentityRequest,
    ) -> SqlResult<()> {
        table.replica_identity = match request {
            IdentityRequest::Default => ReplicaIdentity::Default,
            IdentityRequest::Nothing => ReplicaIdentity::Nothing,
            IdentityRequest::Full => ReplicaIdentity::Full,
            IdentityRequest::Index(name) => {
                ReplicaIdentity::Index(self.identity_index(table, name)?)
            }
        };
        Ok(())
    }

    /// Returns the index `name` of `table` if it identifies every row at all times.
    fn identity_index(&self, table: &TableDef, name: &str) -> SqlResult<IndexId> {
        let unusable = |state, kind: &str| {
            Err(SqlError::new(state, format!("cannot use {kind} \"{name}\" as replica identity")))
        };
        let index = table.indexes.iter().find(|index| index.name == name);
        let id = match index {
            Some(index) if index.is_deferrable_key() => {
                return unusable(SqlState::FeatureNotSupported, "non-immediate index");
            }
            Some(index) if !index.unique => {
                return unusable(SqlState::WrongObjectType, "non-unique index");
            }
            Some(index) if index.is_invalid => {
                return unusable(SqlState::FeatureNotSupported, "invalid index");
            }
            Some(index) => index.id,
            None if name == table.primary_key_name && table.has_primary_key() => {
                table.primary_key_id
            }
            None if self.catalog.tables.relation(&table.schema, name).is_some() => {
                let message = format!("\"{name}\" is not an index for table \"{}\"", table.name);
                return Err(SqlError::new(SqlState::WrongObjectType, message));
            }
            None => {
                let message =
                    format!("index \"{name}\" for table \"{}\" does not exist", table.name);
                return Err(SqlError::new(SqlState::UndefinedObject, message));
            }
        };
        let Some(index) = index else { return Ok(id) };
        let mut columns =
            index.declared_columns().iter().map(|key| &table.columns[usize::from(key.column)]);
        if columns.clone().any(|column| column.hidden) {
            return unusable(SqlState::FeatureNotSupported, "expression index");
        }
        if index.is_partial {
            return unusable(SqlState::FeatureNotSupported, "partial index");
        }
        let Some(nullable) = columns.find(|column| column.nullable) else { return Ok(id) };
        let message = format!(
            "index \"{name}\" cannot be used as replica identity because column \"{}\" is nullable",
            nullable.name
        );
        Err(SqlError::new(SqlState::WrongObjectType, message))
    }
}

/// Fails with `42P16` if the column at `position` is in the index that is the replica identity.
pub(super) fn check_may_be_null(table: &TableDef, position: ColumnIndex) -> SqlResult<()> {
    let key = table.identity_index().and_then(|_| table.identity_columns());
    if key.is_none_or(|key| !key.contains(&position)) {
        return Ok(());
    }
    let name = &table.columns[usize::from(position)].name;
    let message = format!("column \"{name}\" is in index used as replica identity");
    Err(SqlError::new(SqlState::InvalidTableDefinition, message))
}
