//! The syntax trees of `CREATE DATABASE`, `ALTER DATABASE` and `DROP DATABASE`.

use basalt_types::collation::LocaleOptions;

use crate::ast::RoleName;

/// A statement about the database `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseStmt {
    pub name: String,
    pub change: DatabaseChange,
}

/// The action of a [`DatabaseStmt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseChange {
    Create(DatabaseOptions),
    /// `ALTER DATABASE` with options, which never include an owner, a template or a locale.
    Set(DatabaseOptions),
    RenameTo(String),
    OwnerTo(RoleName),
    RefreshCollationVersion,
    Drop {
        if_exists: bool,
        force: bool,
    },
}

/// The options of a database for which Basalt supports more than one value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseOptions {
    pub owner: Option<String>,
    pub template: Option<String>,
    pub locale: LocaleOptions,
    pub is_template: Option<bool>,
    pub allows_connections: Option<bool>,
    pub connection_limit: Option<i32>,
}
