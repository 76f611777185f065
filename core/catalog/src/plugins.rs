//! The installed plugins: their versions, services, configuration and applied migrations.
//!
//! Plugins are catalog objects, so a change of a plugin commits in the same ring entry as the
//! schema changes of its migrations. Every instance starts and stops services to match. A plugin
//! belongs to one database, but its name is unique in the cluster, like those of its role and
//! routes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, UserId, wire_struct};

/// The installed plugins, by name.
pub type Plugins = BTreeMap<String, Arc<PluginDef>>;

/// The configuration of a service: the JSON text of each key's value.
pub type ServiceConfig = BTreeMap<String, String>;

/// The prefix of the role that a plugin acts as.
pub const ROLE_PREFIX: &str = "plugin_";

/// A plugin with all of its installed versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PluginDef {
    /// A number that changes with every change of the plugin, and is never 0 once it is stored.
    pub revision: u64,
    /// The role that was created for the plugin. It cannot be dropped or renamed while a version is
    /// installed.
    pub role: UserId,
    /// The database in which the plugin was created. All of its SQL runs there.
    pub database: DatabaseId,
    /// The installed versions. There are none if the plugin was dropped but its data was kept.
    pub versions: BTreeMap<String, PluginVersion>,
    /// The version that serves calls, which is a key of `versions`.
    pub enabled: Option<String>,
    /// The migration files that have been applied, oldest first.
    pub applied: Vec<AppliedMigration>,
}

/// One installed version of a plugin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PluginVersion {
    /// A random number that distinguishes this installation from earlier ones of the same version,
    /// whose library may have been different.
    pub id: u64,
    pub description: String,
    /// Whether the plugin's SQL is PostgreSQL's dialect, as opposed to Picodata's.
    pub is_postgresql: bool,
    pub services: BTreeMap<String, ServiceDef>,
    /// The migration files that the version needs, in order.
    pub migrations: Vec<String>,
    /// The text that replaces `@_plugin_config.KEY` in migrations, by key.
    pub migration_context: BTreeMap<String, String>,
}

/// A service of a plugin version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceDef {
    pub description: String,
    /// The tiers whose instances run the service.
    pub tiers: BTreeSet<String>,
    pub config: ServiceConfig,
}

/// An entry in a plugin's journal of migrations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedMigration {
    pub file: String,
    /// The hash of the file's contents, in hexadecimal.
    pub hash: String,
}

/// A request to replace the definition of a plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluginChange {
    pub name: String,
    /// The revision from which `def` was derived, or 0 if the plugin did not exist.
    pub base: u64,
    /// The new definition, or `None` to remove the plugin.
    pub def: Option<Arc<PluginDef>>,
}

impl PluginDef {
    /// Returns the name and definition of the version that serves calls.
    pub fn enabled_version(&self) -> Option<(&String, &PluginVersion)> {
        self.versions.get_key_value(self.enabled.as_ref()?)
    }
}

impl PluginChange {
    /// Returns the change with its definition stamped as `revision`.
    ///
    /// # Errors
    /// `40001` if the plugin has changed since the request was derived from it.
    pub(crate) fn resolve(&self, plugins: &Plugins, revision: u64) -> SqlResult<PluginChange> {
        if plugins.get(&self.name).map_or(0, |def| def.revision) != self.base {
            let message = format!("plugin \"{}\" was changed concurrently", self.name);
            return Err(SqlError::new(SqlState::SerializationFailure, message));
        }
        let stamp = |def: &Arc<PluginDef>| Arc::new(PluginDef { revision, ..(**def).clone() });
        Ok(PluginChange { def: self.def.as_ref().map(stamp), ..self.clone() })
    }

    pub(crate) fn apply(&self, plugins: &mut Plugins) {
        match &self.def {
            Some(def) => plugins.insert(self.name.clone(), def.clone()),
            None => plugins.remove(&self.name),
        };
    }
}

/// Returns the name of the role that the plugin `name` acts as.
pub fn role_name(name: &str) -> String {
    format!("{ROLE_PREFIX}{name}")
}

/// Returns the name of the installed plugin that acts as `role`, if any.
pub fn plugin_of_role(plugins: &Plugins, role: UserId) -> Option<&str> {
    let mut installed = plugins.iter().filter(|(_, def)| !def.versions.is_empty());
    installed.find(|(_, def)| def.role == role).map(|(name, _)| &**name)
}

wire_struct!(PluginDef { revision, role, database, versions, enabled, applied });
wire_struct!(PluginVersion {
    id,
    description,
    is_postgresql,
    services,
    migrations,
    migration_context,
});
wire_struct!(ServiceDef { description, tiers, config });
wire_struct!(AppliedMigration { file, hash });
wire_struct!(PluginChange { name, base, def });
