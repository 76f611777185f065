//! The `topology.toml` of a project, in the format of Picodata's `pike`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use basalt_core::types::{quote_identifier, quote_literal};
use serde::Deserialize;
use serde_json::Value;

/// The largest local cluster.
const INSTANCES_MAX: u8 = 32;

/// The settings of one service.
pub type Config = BTreeMap<String, Value>;

/// A local cluster and its plugins.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    tier: BTreeMap<String, Tier>,
    #[serde(default)]
    pub plugin: BTreeMap<String, Plugin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Tier {
    replicasets: u8,
    replication_factor: u8,
}

/// A plugin to install.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plugin {
    /// The project or archive of a plugin other than the current project.
    pub path: Option<PathBuf>,
    #[serde(default)]
    migration_context: Vec<Parameter>,
    #[serde(default)]
    service: BTreeMap<String, Service>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameter {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Service {
    tiers: Vec<String>,
    #[serde(default)]
    config: Config,
}

impl Topology {
    pub fn parse(text: &str) -> Result<Topology> {
        Ok(toml::from_str(text)?)
    }

    /// Returns the number of instances and the replication factor.
    pub fn cluster_size(&self) -> Result<(u8, u8)> {
        let (Some(tier), 1) = (self.tier.get("default"), self.tier.len()) else {
            bail!("a local cluster has exactly one tier, [tier.default]");
        };
        let count = tier.replicasets.checked_mul(tier.replication_factor);
        let count = count
            .filter(|count| (1..=INSTANCES_MAX).contains(count) && tier.replication_factor <= 9);
        let limits = || {
            format!(
                "a local cluster has 1 to {INSTANCES_MAX} instances, and at most 9 in a replica set"
            )
        };
        Ok((count.with_context(limits)?, tier.replication_factor))
    }
}

impl Plugin {
    /// Returns the statements that install and enable `version`. They can be repeated.
    pub fn statements(&self, name: &str, version: &str) -> Vec<String> {
        let plugin = quote_identifier(name);
        let context = self
            .migration_context
            .iter()
            .map(|parameter| (parameter.name.clone(), parameter.value.as_str().into()));
        let mut statements = vec![format!("CREATE PLUGIN IF NOT EXISTS {plugin} {version}")];
        statements.extend(set_statement(
            name,
            version,
            [("migration_context", &context.collect())],
        ));
        statements.push(format!("ALTER PLUGIN {plugin} MIGRATE TO {version}"));
        for (service, tier) in self
            .service
            .iter()
            .flat_map(|(name, service)| service.tiers.iter().map(move |tier| (name, tier)))
        {
            let (service, tier) = (quote_identifier(service), quote_identifier(tier));
            statements.push(format!(
                "ALTER PLUGIN {plugin} {version} ADD SERVICE {service} TO TIER {tier}"
            ));
        }
        statements.extend(set_statement(
            name,
            version,
            self.service.iter().map(|(name, service)| (&**name, &service.config)),
        ));
        statements.push(format!("ALTER PLUGIN {plugin} {version} ENABLE"));
        statements
    }
}

/// Returns the statement that gives each service its settings, or `None` if there are none.
pub fn set_statement<'a>(
    plugin: &str,
    version: &str,
    services: impl IntoIterator<Item = (&'a str, &'a Config)>,
) -> Option<String> {
    let mut settings = Vec::new();
    for (service, config) in services {
        settings.extend(config.iter().map(|(key, value)| {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            format!(
                "{}.{} = {}",
                quote_identifier(service),
                quote_identifier(key),
                quote_literal(&text)
            )
        }));
    }
    (!settings.is_empty()).then(|| {
        format!("ALTER PLUGIN {} {version} SET {}", quote_identifier(plugin), settings.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_applies_between_migrations_and_the_start() {
        let text = r#"
            tier.default = { replicasets = 2, replication_factor = 3 }
            plugin.p.migration_context = [{ name = "a", value = "it's" }]
            plugin.p.service.s = { tiers = ["default"], config = { n = [1], t = "x" } }
        "#;
        let topology = Topology::parse(text).unwrap();
        assert_eq!(topology.cluster_size().unwrap(), (6, 3));
        let expected = [
            "CREATE PLUGIN IF NOT EXISTS p 1.0.0",
            "ALTER PLUGIN p 1.0.0 SET migration_context.a = 'it''s'",
            "ALTER PLUGIN p MIGRATE TO 1.0.0",
            "ALTER PLUGIN p 1.0.0 ADD SERVICE s TO TIER \"default\"",
            "ALTER PLUGIN p 1.0.0 SET s.n = '[1]', s.t = 'x'",
            "ALTER PLUGIN p 1.0.0 ENABLE",
        ];
        assert_eq!(topology.plugin["p"].statements("p", "1.0.0"), expected);
        assert!(
            Topology::parse(&text.replace("tier.default", "tier.hot"))
                .unwrap()
                .cluster_size()
                .is_err()
        );
    }
}
