//! `CREATE DATABASE`, `ALTER DATABASE`, `DROP DATABASE` and `COMMENT ON DATABASE`.
//!
//! The catalog does not know about sessions. The instance that runs a statement checks that no
//! other session uses the database, where that is [required](DatabaseRequest::unused_database).

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{
    DatabaseId, SqlError, SqlResult, SqlState, TableId, UserId, wire_enum, wire_struct,
};
use basalt_types::collation::{DatabaseLocale, LocaleOptions};
use basalt_types::privilege::RoleAttribute;

use super::{Comment, PG_DATABASE, Resolver, SchemaOp, check_name};
use crate::access::{Access, AccessOp, denied};
use crate::databases::{self, DATABASES_MAX, DatabaseDef, DatabaseObjects};

/// A statement about the database `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseRequest {
    pub name: String,
    pub action: DatabaseAction,
}

/// The action of a [`DatabaseRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseAction {
    Create {
        owner: UserId,
        template: String,
        locale: LocaleOptions,
        properties: DatabaseProperties,
    },
    Set(DatabaseProperties),
    RenameTo(String),
    OwnerTo(UserId),
    /// Sets the comment, or removes it for `None`.
    Comment(Option<String>),
    /// Drops the database. With `force`, its sessions are terminated first.
    Drop {
        if_exists: bool,
        force: bool,
    },
}

/// The properties that `CREATE DATABASE` or `ALTER DATABASE` sets. The others keep their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseProperties {
    pub is_template: Option<bool>,
    pub allows_connections: Option<bool>,
    pub connection_limit: Option<i32>,
}

/// A database that is being created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewDatabase {
    pub def: DatabaseDef,
    pub objects: Arc<DatabaseObjects>,
    /// For each stored table in `objects`, the table of the template whose rows it gets. A restored
    /// table starts empty, and is its own source.
    pub sources: BTreeMap<TableId, TableId>,
    /// The privileges on a restored database, and its session defaults.
    pub access: Vec<AccessOp>,
}

impl DatabaseRequest {
    /// Returns the name of the database that no other session may be using, if any.
    pub fn unused_database(&self) -> Option<&str> {
        match &self.action {
            DatabaseAction::Create { template, .. } => Some(template),
            DatabaseAction::RenameTo(_) | DatabaseAction::Drop { .. } => Some(&self.name),
            DatabaseAction::Set(_) | DatabaseAction::OwnerTo(_) | DatabaseAction::Comment(_) => {
                None
            }
        }
    }
}

impl DatabaseProperties {
    /// Returns `def` with these properties. Fails with 22023 for an invalid connection limit.
    fn apply(self, def: DatabaseDef) -> SqlResult<DatabaseDef> {
        if let Some(limit) = self.connection_limit.filter(|limit| *limit < -1) {
            let message = format!("invalid connection limit: {limit}");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        Ok(DatabaseDef {
            is_template: self.is_template.unwrap_or(def.is_template),
            allows_connections: self.allows_connections.unwrap_or(def.allows_connections),
            connection_limit: self.connection_limit.unwrap_or(def.connection_limit),
            ..def
        })
    }
}

impl<'a> Resolver<'a> {
    pub(super) fn change_database(
        &mut self,
        DatabaseRequest { name, action }: &DatabaseRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let found = self.catalog.databases.by_name(name);
        let op = match action {
            DatabaseAction::Create { owner, template, locale, properties } => {
                let def = properties.apply(DatabaseDef::new(DatabaseId(0), name, *owner))?;
                self.create_database(def, template, locale)?
            }
            DatabaseAction::Drop { if_exists: true, .. } if found.is_none() => {
                self.skip(SqlState::SuccessfulCompletion, databases::undefined(name).message);
                return Ok(None);
            }
            // As in PostgreSQL, so that a dump can be restored into a database with another name.
            DatabaseAction::Comment(_) if found.is_none() => {
                let message = databases::undefined(name).message;
                self.notices.push(SqlError::new(SqlState::Warning, message));
                return Ok(None);
            }
            DatabaseAction::OwnerTo(owner) if found.is_some_and(|def| def.owner == *owner) => {
                return Ok(None);
            }
            DatabaseAction::OwnerTo(owner) => {
                let def = self.owned_database(name)?;
                self.check_may_give_database(*owner)?;
                SchemaOp::AlterDatabase(DatabaseDef { owner: *owner, ..def.clone() })
            }
            DatabaseAction::Comment(text) => {
                let oid = self.owned_database(name)?.id.0;
                let text = text.clone().filter(|text| !text.is_empty());
                SchemaOp::PutComment(Comment { class: PG_DATABASE, oid, text })
            }
            DatabaseAction::Set(properties) => self.set_database_properties(name, *properties)?,
            DatabaseAction::RenameTo(to) => self.rename_database(name, to)?,
            DatabaseAction::Drop { .. } => return self.drop_database(name).map(SchemaOp::batch),
        };
        Ok(Some(op))
    }

    /// Returns the change that creates the database `def`, which has no ID yet.
    fn create_database(
        &mut self,
        def: DatabaseDef,
        template: &str,
        locale: &LocaleOptions,
    ) -> SqlResult<SchemaOp> {
        let catalog = self.catalog;
        self.check_createdb("create database")?;
        self.check_can_assign_owner(def.owner)?;
        let Some(source) = catalog.databases.by_name(template) else {
            let message = format!("template database \"{template}\" does not exist");
            return Err(SqlError::new(SqlState::InvalidCatalogName, message));
        };
        if !source.is_template && !catalog.rights(self.requester).includes(source.owner) {
            return Err(denied(format!("permission denied to copy database \"{template}\"")));
        }
        source.check_complete()?;
        let locale = locale.apply(&source.locale)?;
        // The expressions and indexes of a template are valid only with its own locale.
        let objects = catalog.databases.objects(source.id);
        let has_expressions =
            objects.tables.iter().next().is_some() || objects.types.iter().next().is_some();
        if has_expressions {
            check_same_locale(&locale, &source.locale)?;
        }
        for def in &objects.extensions {
            super::extensions::check_ctype(def.extension, locale.ctype)?;
        }
        let id = self.new_database_id(&def.name)?;
        let new = self.copy_template(source.id, DatabaseDef { id, locale, ..def })?;
        Ok(SchemaOp::CreateDatabase(Box::new(new)))
    }

    /// Checks that the cluster can have another database called `name`, and returns its ID.
    pub(super) fn new_database_id(&mut self, name: &str) -> SqlResult<DatabaseId> {
        self.check_new_database_name(name)?;
        if self.catalog.databases.iter().len() >= DATABASES_MAX {
            let message = format!("a cluster can have at most {DATABASES_MAX} databases");
            return Err(SqlError::new(SqlState::ConfigurationLimitExceeded, message));
        }
        let mut id = DatabaseId(self.allocate_oid());
        if id == DatabaseId::DEFAULT {
            id = DatabaseId(self.allocate_oid());
        }
        Ok(id)
    }

    fn set_database_properties(
        &self,
        name: &str,
        properties: DatabaseProperties,
    ) -> SqlResult<SchemaOp> {
        let def = properties.apply(self.owned_database(name)?.clone())?;
        if properties.allows_connections == Some(false) && def.id == self.catalog.database_id() {
            let message = "cannot disallow connections for current database";
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        Ok(SchemaOp::AlterDatabase(def))
    }

    fn rename_database(&self, name: &str, to: &str) -> SqlResult<SchemaOp> {
        let def = self.owned_database(name)?;
        self.check_createdb("rename database")?;
        self.check_new_database_name(to)?;
        if def.id == self.catalog.database_id() {
            let message = "current database cannot be renamed";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        Ok(SchemaOp::AlterDatabase(DatabaseDef { name: to.to_owned(), ..def.clone() }))
    }

    fn drop_database(&self, name: &str) -> SqlResult<Vec<SchemaOp>> {
        let (catalog, def) = (self.catalog, self.owned_database(name)?);
        if def.is_template {
            return Err(SqlError::new(
                SqlState::WrongObjectType,
                "cannot drop a template database",
            ));
        }
        if def.id == catalog.database_id() {
            let message = "cannot drop the currently open database";
            return Err(SqlError::new(SqlState::ObjectInUse, message));
        }
        let mut installed = catalog.plugins.iter().filter(|(_, of)| !of.versions.is_empty());
        if let Some((plugin, _)) = installed.find(|(_, of)| of.database == def.id) {
            let message = format!("database \"{name}\" is being used by plugin \"{plugin}\"");
            return Err(SqlError::new(SqlState::ObjectInUse, message)
                .with_hint("Connect to the database and drop the plugin first."));
        }
        if !catalog.databases.objects(def.id).replication.subscriptions.is_empty() {
            let message =
                format!("database \"{name}\" is being used by logical replication subscription");
            return Err(SqlError::new(SqlState::ObjectInUse, message));
        }
        let tables = catalog.databases.objects(def.id).tables.stored();
        let tables = tables.map(|table| SchemaOp::DropTable(table.id));
        Ok(tables.chain([SchemaOp::DropDatabase(def.id)]).collect())
    }

    /// Looks up a database and checks that the user owns it.
    fn owned_database(&self, name: &str) -> SqlResult<&'a DatabaseDef> {
        let def = self.catalog.databases.require(name)?;
        self.catalog.check(self.requester, Access::OwnDatabase(def))?;
        Ok(def)
    }

    /// Checks that the user may make `owner` the owner of a database.
    pub(super) fn check_may_give_database(&self, owner: UserId) -> SqlResult<()> {
        self.check_can_assign_owner(owner)?;
        self.check_createdb("change owner of database")
    }

    /// Fails with 42501 and the message "permission denied to `action`" unless the user may create
    /// databases.
    fn check_createdb(&self, action: &str) -> SqlResult<()> {
        let (catalog, user) = (self.catalog, self.requester);
        if catalog.is_superuser(user) || catalog.users.has(user, RoleAttribute::CreateDb) {
            return Ok(());
        }
        Err(denied(format!("permission denied to {action}")))
    }

    fn check_new_database_name(&self, name: &str) -> SqlResult<()> {
        check_name(name)?;
        if self.catalog.databases.by_name(name).is_none() {
            return Ok(());
        }
        let message = format!("database \"{name}\" already exists");
        Err(SqlError::new(SqlState::DuplicateDatabase, message))
    }
}

/// Fails with 22023 unless a `new` database has the locale of its `template`.
fn check_same_locale(new: &DatabaseLocale, template: &DatabaseLocale) -> SqlResult<()> {
    fn properties(locale: &DatabaseLocale) -> [(&'static str, &str); 4] {
        [
            ("collation", locale.lc_collate()),
            ("LC_CTYPE", locale.lc_ctype()),
            ("locale provider", if locale.icu_locale().is_some() { "icu" } else { "libc" }),
            ("ICU locale", locale.icu_locale().unwrap_or_default()),
        ]
    }
    let mut pairs = properties(new).into_iter().zip(properties(template));
    let Some(((name, new), (_, old))) = pairs.find(|(new, old)| new != old) else { return Ok(()) };
    let message = format!(
        "new {name} ({new}) is incompatible with the {name} of the template database ({old})"
    );
    Err(SqlError::new(SqlState::InvalidParameterValue, message).with_hint(format!(
        "Use the same {name} as in the template database, or use template0 as template."
    )))
}

wire_struct!(DatabaseRequest { name, action });
wire_enum!(DatabaseAction {
    0 = Create { owner, template, locale, properties },
    1 = Set(properties),
    2 = RenameTo(to),
    3 = OwnerTo(owner),
    4 = Comment(text),
    5 = Drop { if_exists, force },
});
wire_struct!(DatabaseProperties { is_template, allows_connections, connection_limit });
wire_struct!(NewDatabase {
    def,
    objects,
    sources,
    #[since(4)]
    access
});
