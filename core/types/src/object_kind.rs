//! Kinds of schema objects, shared by the parser and the catalog.

use basalt_base::{SqlState, wire_tags};

/// The kind of object that a `DROP` or `COMMENT ON` statement names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Table,
    Index,
    Schema,
    Sequence,
    View,
    Type,
    MaterializedView,
}

impl ObjectKind {
    /// Returns the noun that error messages use for this kind of object.
    pub fn noun(self) -> &'static str {
        match self {
            ObjectKind::Table => "table",
            ObjectKind::Index => "index",
            ObjectKind::Schema => "schema",
            ObjectKind::Sequence => "sequence",
            ObjectKind::View => "view",
            ObjectKind::Type => "type",
            ObjectKind::MaterializedView => "materialized view",
        }
    }

    /// Returns the SQLSTATE for an object of this kind that does not exist.
    pub fn undefined_sqlstate(self) -> SqlState {
        match self {
            ObjectKind::Table
            | ObjectKind::Sequence
            | ObjectKind::View
            | ObjectKind::MaterializedView => SqlState::UndefinedTable,
            ObjectKind::Index | ObjectKind::Type => SqlState::UndefinedObject,
            ObjectKind::Schema => SqlState::InvalidSchemaName,
        }
    }
}

wire_tags!(ObjectKind { Table = 0, Index = 1, Schema = 2, Sequence = 3, View = 4, Type = 5, MaterializedView = 6 });
