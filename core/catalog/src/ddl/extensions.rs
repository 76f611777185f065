//! `CREATE`, `ALTER` and `DROP EXTENSION`.

use basalt_base::{SqlError, SqlResult, SqlState, wire_enum};
use basalt_types::collation::Ctype;
use basalt_types::extension::{Extension, ExtensionDef, ExtensionSet};
use basalt_types::schema::{IndexMethod, TableDef};

use super::relation_names::duplicate_relation;
use super::{Comment, PG_EXTENSION, Resolver, SchemaOp, namespaces};
use crate::catalog::Access;
use crate::databases::DatabaseObjects;

/// The name, version and OID of the extension that every database has and that cannot be dropped.
pub const PLPGSQL: (&str, &str, u32) = ("plpgsql", "1.0", 13_500);

/// A statement on extensions. A `version` of `None` is the default version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExtensionRequest {
    Create { name: String, schema: String, version: Option<String>, if_not_exists: bool },
    Update { name: String, version: Option<String> },
    SetSchema { name: String, schema: String },
    Drop { names: Vec<String>, if_exists: bool, cascade: bool },
}

wire_enum!(ExtensionRequest {
    0 = Create { name, schema, version, if_not_exists },
    1 = Update { name, version },
    2 = SetSchema { name, schema },
    3 = Drop { names, if_exists, cascade },
});

impl DatabaseObjects {
    pub fn extension(&self, extension: Extension) -> Option<&ExtensionDef> {
        self.extensions.iter().find(|def| def.extension == extension)
    }

    pub fn installed_extensions(&self) -> ExtensionSet {
        self.extensions.iter().map(|def| def.extension).collect()
    }

    /// Returns the installed extension that provides the built-in object with this OID, if any.
    pub fn extension_of(&self, oid: u32) -> Option<&ExtensionDef> {
        self.extension(Extension::of_oid(oid)?)
    }

    /// Installs an extension or replaces its definition.
    pub(crate) fn put_extension(&mut self, def: &ExtensionDef) {
        self.extensions.retain(|other| other.extension != def.extension);
        self.extensions.push(def.clone());
        self.extensions.sort_by_key(|def| def.oid);
    }
}

/// Returns the error for an extension that is not installed.
pub fn undefined_extension(name: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("extension \"{name}\" does not exist"))
}

/// Fails with 0A000 if `extension` would not follow the character classification `ctype`. The keys
/// of `citext` values are folded without knowledge of their database.
pub(super) fn check_ctype(extension: Extension, ctype: Ctype) -> SqlResult<()> {
    if (extension, ctype) != (Extension::Citext, Ctype::Ascii) {
        return Ok(());
    }
    Err(SqlError::unsupported("extension \"citext\" in a database with LC_CTYPE \"C\"")
        .with_hint("Create the database with LC_CTYPE 'C.UTF-8'."))
}

impl<'a> Resolver<'a> {
    pub(super) fn change_extension(
        &mut self,
        request: &ExtensionRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        match request {
            ExtensionRequest::Create { name, if_not_exists, .. } if self.is_installed(name) => {
                let message = format!("extension \"{name}\" already exists");
                if !if_not_exists {
                    return Err(SqlError::new(SqlState::DuplicateObject, message));
                }
                self.skip(SqlState::DuplicateObject, message);
                Ok(None)
            }
            ExtensionRequest::Create { name, schema, version, .. } => {
                self.create_extension(name, schema, version.as_deref())
            }
            ExtensionRequest::Update { name, version } => {
                self.update_extension(name, version.as_deref()).map(|()| None)
            }
            ExtensionRequest::SetSchema { name, schema } => {
                let def =
                    ExtensionDef { schema: schema.clone(), ..self.own_extension(name)?.clone() };
                if !namespaces::is_built_in(schema) {
                    self.check_create_in(schema)?;
                }
                self.check_extension_schema(&def)?;
                Ok(Some(SchemaOp::PutExtension(def)))
            }
            ExtensionRequest::Drop { names, if_exists, cascade } => {
                let mut dropped = Vec::new();
                for name in names {
                    if *if_exists && !self.is_installed(name) {
                        let message = undefined_extension(name).message.clone();
                        self.skip(SqlState::SuccessfulCompletion, message);
                    } else if !dropped.contains(&self.own_extension(name)?) {
                        dropped.push(self.own_extension(name)?);
                    }
                }
                self.drop_extensions(dropped, *cascade).map(SchemaOp::batch)
            }
        }
    }

    fn installed(&self, name: &str) -> Option<&'a ExtensionDef> {
        self.catalog.extension(Extension::from_name(name)?)
    }

    fn is_installed(&self, name: &str) -> bool {
        name == PLPGSQL.0 || self.installed(name).is_some()
    }

    /// Returns the installed extension `name`, which the requester must own.
    fn own_extension(&self, name: &str) -> SqlResult<&'a ExtensionDef> {
        if name == PLPGSQL.0 {
            return Err(SqlError::unsupported("moving or dropping extension \"plpgsql\""));
        }
        let def = self.installed(name).ok_or_else(|| undefined_extension(name))?;
        if self.catalog.rights(self.requester).includes(def.owner) {
            return Ok(def);
        }
        let message = format!("must be owner of extension {name}");
        Err(SqlError::new(SqlState::InsufficientPrivilege, message))
    }

    fn create_extension(
        &mut self,
        name: &str,
        schema: &str,
        version: Option<&str>,
    ) -> SqlResult<Option<SchemaOp>> {
        let Some(extension) = Extension::from_name(name) else {
            let message = format!("extension \"{name}\" is not available");
            return Err(SqlError::new(SqlState::FeatureNotSupported, message)
                .with_hint("The view pg_available_extensions lists the extensions."));
        };
        if let Some(version) = version.filter(|version| *version != extension.version()) {
            let message = format!(
                "extension \"{name}\" has no installation script nor update path for version \"{version}\""
            );
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        check_ctype(extension, self.catalog.locale().ctype)?;
        let rights = self.catalog.rights(self.requester);
        let (is_allowed, hint) = match extension.is_trusted() {
            true => (
                rights.allows(Access::CreateNamespace),
                "Must have CREATE privilege on current database to create this extension.",
            ),
            false => (rights.is_superuser(), "Must be superuser to create this extension."),
        };
        if !is_allowed {
            let message = format!("permission denied to create extension \"{name}\"");
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message).with_hint(hint));
        }
        let (oid, schema) = (self.allocate_oid(), schema.to_owned());
        let def = ExtensionDef { oid, extension, schema, owner: self.requester };
        self.check_extension_schema(&def)?;
        let text = Some(extension.description().to_owned());
        let comment = Comment { class: PG_EXTENSION, oid, text };
        Ok(SchemaOp::batch(vec![SchemaOp::PutExtension(def), SchemaOp::PutComment(comment)]))
    }

    /// Checks that the schema of `def` exists and has no type or relation with the name of one of
    /// the extension's.
    fn check_extension_schema(&self, def: &ExtensionDef) -> SqlResult<()> {
        if def.extension == Extension::PgCron && def.schema != "pg_catalog" {
            let message = "extension \"pg_cron\" must be installed in schema \"pg_catalog\"";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        if !namespaces::is_built_in(&def.schema) {
            self.catalog.namespaces.require(&def.schema)?;
        }
        let is_taken = |name: &&&str| self.catalog.tables.relation(&def.schema, name).is_some();
        if let Some(name) = def.extension.views().iter().find(is_taken) {
            return Err(duplicate_relation(name));
        }
        let mut names = def.extension.manifest().types.iter().map(|provided| provided.ty.name());
        if let Some(name) = names.find(|name| self.catalog.types.get(&def.schema, name).is_some()) {
            let message = format!("type \"{name}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        Ok(())
    }

    /// Implements `ALTER EXTENSION … UPDATE`. Each extension has only one version.
    fn update_extension(&mut self, name: &str, version: Option<&str>) -> SqlResult<()> {
        let current = match name == PLPGSQL.0 {
            true => PLPGSQL.1,
            false => self.own_extension(name)?.extension.version(),
        };
        if let Some(version) = version.filter(|version| *version != current) {
            let message = format!(
                "extension \"{name}\" has no update path from version \"{current}\" to version \"{version}\""
            );
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        let message = format!("version \"{current}\" of extension \"{name}\" is already installed");
        self.notices.push(SqlError::new(SqlState::SuccessfulCompletion, message));
        Ok(())
    }
}

/// Checks that the operator classes of the inverted indexes of `table` accept their columns, whose
/// types may have been altered.
pub(super) fn check_operator_classes(table: &TableDef) -> SqlResult<()> {
    for index in &table.indexes {
        let IndexMethod::Inverted(inverted) = index.method else { continue };
        let mut columns = index.inverted_columns(table).into_iter().map(|(_, column)| column);
        if let Some(column) = columns.find(|column| !column.class.accepts(column.ty)) {
            return Err(column.class.mismatch(column.ty, inverted.method));
        }
    }
    Ok(())
}
