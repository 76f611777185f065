//! The catalog changes of an index that is built while writers continue.
//!
//! Such a build is one online change. The previous release instead commits the index as invalid and
//! then validates it, and sends those stages to the ring leader during a rolling upgrade.

use std::sync::Arc;

use basalt_base::{IndexId, SqlError, SqlResult, SqlState, wire_enum};
use basalt_expr::index_expression::{is_always_computable, is_computable};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{ColumnIndex, IndexColumn, IndexDef, TableDef};

use super::table_builder::check_rows;
use super::{CreateIndexRequest, DropRequest, ObjectName, Resolver, SchemaOp};

/// One transaction of `CREATE INDEX CONCURRENTLY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexStage {
    /// Adds the index, which is [invalid](IndexDef::is_invalid) if existing rows can violate it
    /// or must store its expressions. Unless the build `may_update_rows` to store them, the
    /// index is built as in a transaction block instead.
    Add { request: Box<CreateIndexRequest>, may_update_rows: bool },
    /// Completes and checks the existing rows, and marks the index as valid.
    Validate(IndexId),
    /// Drops the index if it is still invalid.
    Abandon(IndexId),
    /// Adds the index as valid. If the rows must store its expressions, the table is rewritten,
    /// because only writers could update them in place.
    Online(Box<CreateIndexRequest>),
}

wire_enum!(IndexStage {
    0 = Add { request, may_update_rows },
    1 = Validate(index),
    2 = Abandon(index),
    #[since(5)]
    3 = Online(request),
});

/// The way in which a new index treats the existing rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IndexBuild {
    InTransaction,
    /// See [`IndexStage::Add`].
    Concurrent {
        may_update_rows: bool,
    },
    /// See [`IndexStage::Online`].
    Online,
}

/// Returns the last column of `index` that the rows of `old` may lack although storage cannot
/// compute it, or `None` if there is none. `new` is a later definition with the same storage and
/// with `index`.
pub fn lacking_column(old: &TableDef, new: &TableDef, index: &IndexDef) -> Option<ColumnIndex> {
    let is_lacking = |at: &ColumnIndex| {
        (usize::from(*at) >= old.columns.len() || old.is_unchecked_expression(*at))
            && new.is_expression(*at)
            && !is_computable(&new.columns[usize::from(*at)])
    };
    index.columns.iter().map(|key| key.column).filter(is_lacking).max()
}

impl Resolver<'_> {
    pub(super) fn index_stage(&mut self, stage: &IndexStage) -> SqlResult<Option<SchemaOp>> {
        match stage {
            IndexStage::Add { request, may_update_rows } => self.create_index(
                request,
                IndexBuild::Concurrent { may_update_rows: *may_update_rows },
            ),
            IndexStage::Online(request) => self.create_index(request, IndexBuild::Online),
            IndexStage::Validate(id) => self.validate_index(*id),
            IndexStage::Abandon(id) => {
                let Some((table, index)) = self.invalid_index(*id) else { return Ok(None) };
                let name = ObjectName { schema: table.schema.clone(), name: index.name.clone() };
                let (kind, names) = (ObjectKind::Index, vec![name]);
                self.drop(&DropRequest { kind, names, if_exists: false, cascade: false })
            }
        }
    }

    fn invalid_index(&self, id: IndexId) -> Option<(&TableDef, &IndexDef)> {
        let table = self.catalog.tables.by_index(id)?;
        Some((table, table.invalid_index(id)?))
    }

    fn validate_index(&self, id: IndexId) -> SqlResult<Option<SchemaOp>> {
        let Some((old, index)) = self.invalid_index(id) else {
            let message = "index was dropped while it was being built";
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        };
        let mut table = self.table_to_alter(&old.schema, &old.name)?;
        for index in table.indexes.iter_mut().filter(|index| index.id == id) {
            index.is_invalid = false;
        }
        let can_fail = |key: &IndexColumn| {
            // The other expressions are evaluated when they are stored in the rows.
            let column = &old.columns[usize::from(key.column)];
            old.is_unchecked_expression(key.column)
                && is_computable(column)
                && !is_always_computable(column)
        };
        let change =
            if index.columns.iter().any(can_fail) { check_rows } else { SchemaOp::AlterTable };
        Ok(Some(change(Arc::new(table))))
    }
}
