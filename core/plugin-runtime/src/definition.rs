//! The rules by which lifecycle statements change a plugin's definition.

use std::collections::BTreeSet;

use basalt_base::limits::NAME_BYTES_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::plugins::{PluginDef, PluginVersion, ROLE_PREFIX, ServiceDef};
use basalt_parser::{PluginSetting, PluginStmt};
use basalt_plugin_abi::manifest::Manifest;
use serde_json::Value;

/// The maximum number of installed versions of a plugin.
const VERSIONS_MAX: usize = 2;
/// The maximum size of a configuration value, in bytes. Every instance keeps the whole catalog.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The name that stands for the migration parameters in `SET`.
pub const MIGRATION_CONTEXT: &str = "migration_context";

/// Checks that `name` can be used as a directory and in the name of a role.
pub fn check_name(name: &str) -> SqlResult<()> {
    let longest = NAME_BYTES_MAX - ROLE_PREFIX.len();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if !name.is_empty() && name.len() <= longest && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(SqlError::new(SqlState::InvalidName, format!("invalid plugin name \"{name}\""))
        .with_detail(format!(
            "A name has up to {longest} letters, digits, underscores and hyphens."
        )))
}

/// Returns `plugin "name" version`, for messages.
pub fn describe(stmt: &PluginStmt) -> String {
    format!("plugin \"{}\" {}", stmt.name, stmt.version)
}

/// Returns the version that `stmt` names.
///
/// # Errors
/// `42704` if it is not installed.
pub fn installed<'a>(
    def: &'a mut PluginDef,
    stmt: &PluginStmt,
) -> SqlResult<&'a mut PluginVersion> {
    let missing =
        || SqlError::new(SqlState::UndefinedObject, format!("{} does not exist", describe(stmt)));
    def.versions.get_mut(&stmt.version).ok_or_else(missing)
}

/// Returns the service `name` of the version that `stmt` names.
///
/// # Errors
/// `42704` if there is none.
pub fn service<'a>(
    def: &'a mut PluginDef,
    stmt: &PluginStmt,
    name: &str,
) -> SqlResult<&'a mut ServiceDef> {
    installed(def, stmt)?.services.get_mut(name).ok_or_else(|| {
        SqlError::new(
            SqlState::UndefinedObject,
            format!("{} has no service \"{name}\"", describe(stmt)),
        )
    })
}

/// Adds the version that `manifest` describes, as the installation `id`. It inherits the tiers,
/// configuration values and migration parameters of the other version.
///
/// # Errors
/// `54000` for a third version, or `22023` if the manifest is invalid.
pub fn install(
    def: &mut PluginDef,
    stmt: &PluginStmt,
    manifest: Manifest,
    id: u64,
) -> SqlResult<()> {
    if def.versions.len() >= VERSIONS_MAX {
        let message = format!("plugin \"{}\" already has {VERSIONS_MAX} versions", stmt.name);
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
            .with_hint("Drop the version that is not enabled."));
    }
    check_manifest(stmt, &manifest).map_err(|problem| {
        SqlError::new(
            SqlState::InvalidParameterValue,
            format!("invalid manifest of {}: {problem}", describe(stmt)),
        )
    })?;
    let other = def.versions.values().next().cloned().unwrap_or_default();
    let mut version = PluginVersion {
        id,
        description: manifest.description,
        is_postgresql: manifest.is_postgresql,
        services: Default::default(),
        migrations: manifest.migrations,
        migration_context: other.migration_context,
    };
    for service in manifest.services {
        let inherited = other.services.get(&service.name).cloned().unwrap_or_default();
        let mut config = service.config;
        config
            .iter_mut()
            .for_each(|(key, value)| *value = inherited.config.get(key).unwrap_or(value).clone());
        let def = ServiceDef { description: service.description, tiers: inherited.tiers, config };
        version.services.insert(service.name, def);
    }
    def.versions.insert(stmt.version.clone(), version);
    Ok(())
}

fn check_manifest(stmt: &PluginStmt, manifest: &Manifest) -> Result<(), String> {
    if (&manifest.name, &manifest.version) != (&stmt.name, &stmt.version) {
        return Err(format!("it describes \"{}\" {}", manifest.name, manifest.version));
    }
    let mut services = BTreeSet::from([MIGRATION_CONTEXT]);
    if let Some(service) = manifest.services.iter().find(|service| !services.insert(&service.name))
    {
        return Err(format!("the service name \"{}\" is repeated or reserved", service.name));
    }
    let mut files = BTreeSet::new();
    let escapes = |file: &str| file.starts_with('/') || file.split('/').any(|part| part == "..");
    match manifest.migrations.iter().find(|file| escapes(file) || !files.insert(*file)) {
        Some(file) => {
            Err(format!("the migration \"{file}\" is repeated or outside the plugin's directory"))
        }
        None => Ok(()),
    }
}

/// Assigns one configuration value or migration parameter. The text is a JSON value if it can be
/// parsed as one, unless that would turn a string into another type.
///
/// # Errors
/// `42704` for an unknown service or key, or `54000` if the value is too long.
pub fn set(def: &mut PluginDef, stmt: &PluginStmt, setting: &PluginSetting) -> SqlResult<()> {
    let PluginSetting { entity, key, value } = setting;
    if value.len() > VALUE_BYTES_MAX {
        let message = format!("the value of {entity}.{key} is longer than {VALUE_BYTES_MAX} bytes");
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
    }
    if entity == MIGRATION_CONTEXT {
        installed(def, stmt)?.migration_context.insert(key.clone(), value.clone());
        return Ok(());
    }
    let Some(current) = service(def, stmt, entity)?.config.get_mut(key) else {
        let message = format!("service \"{entity}\" has no configuration key \"{key}\"");
        return Err(SqlError::new(SqlState::UndefinedObject, message).with_hint(
            "List the key under default_configuration in the manifest, if only as null.",
        ));
    };
    let keeps_type =
        |parsed: &Value| !current.starts_with('"') || parsed.is_string() || parsed.is_null();
    let parsed = serde_json::from_str(value).ok().filter(keeps_type);
    *current = parsed.unwrap_or_else(|| Value::from(value.as_str())).to_string();
    Ok(())
}

/// Makes the version that `stmt` names the enabled one.
///
/// # Errors
/// `55000` if some of its migrations have not been applied.
pub fn enable(def: &mut PluginDef, stmt: &PluginStmt) -> SqlResult<()> {
    let migrations = installed(def, stmt)?.migrations.clone();
    if let Some(pending) =
        migrations.iter().find(|file| !def.applied.iter().any(|done| done.file == **file))
    {
        let message = format!("migration \"{pending}\" of {} has not been applied", describe(stmt));
        let name = basalt_types::quote_identifier(&stmt.name);
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint(format!("Run ALTER PLUGIN {name} MIGRATE TO {}.", stmt.version)));
    }
    def.enabled = Some(stmt.version.clone());
    Ok(())
}
