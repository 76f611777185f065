//! The syntax trees of `CREATE PLUGIN`, `ALTER PLUGIN` and `DROP PLUGIN`.

use std::time::Duration;

/// A statement that changes one version of a plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluginStmt {
    pub name: String,
    pub version: String,
    pub action: PluginAction,
    /// The value of `OPTION (TIMEOUT = …)`.
    pub timeout: Option<Duration>,
}

/// The change that a [`PluginStmt`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PluginAction {
    Create { if_not_exists: bool },
    Drop { if_exists: bool, with_data: bool },
    Migrate,
    AddService { service: String, tier: String },
    RemoveService { service: String, tier: String },
    Enable,
    Disable,
    Set(Vec<PluginSetting>),
}

/// One assignment of `ALTER PLUGIN … SET entity.key = 'value'`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluginSetting {
    /// The name of a service, or `migration_context`.
    pub entity: String,
    pub key: String,
    pub value: String,
}

impl PluginStmt {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self.action {
            PluginAction::Create { .. } => "CREATE PLUGIN",
            PluginAction::Drop { .. } => "DROP PLUGIN",
            _ => "ALTER PLUGIN",
        }
    }
}
