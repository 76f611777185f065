//! The `topology.toml` of a project, in the format of Picodata's `pike`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use basalt_core::cluster::tiers::{self, TierDefinition};
use basalt_core::types::{quote_identifier, quote_literal};
use serde::Deserialize;
use serde_json::Value;

use crate::demo::{self, INSTANCES_MAX};
use crate::instance_options::plugin_ports;
use crate::settings::HostPort;

/// The data center of each member of a replica set, in a cluster with arbiters. Their number limits
/// the replication factor.
const DATA_CENTERS: [&str; 9] = ["dc1", "dc2", "dc3", "dc4", "dc5", "dc6", "dc7", "dc8", "dc9"];
/// The data center of arbiters, which must be outside those of the replica sets.
const ARBITER_DATA_CENTER: [&str; 1] = ["witness"];

/// The settings of one service.
pub type Config = BTreeMap<String, Value>;

/// A local cluster and its plugins.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// The tier of tables that name none. Defaults to the only tier with buckets, or to `default`.
    default_tier: Option<String>,
    tier: BTreeMap<String, Tier>,
    #[serde(default)]
    pub plugin: BTreeMap<String, Plugin>,
    /// Statements that run before the plugins are installed.
    #[serde(default)]
    pub pre_install_sql: Vec<String>,
    /// Statements that run once the plugins are enabled.
    #[serde(default)]
    pub post_install_sql: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Tier {
    replicasets: u8,
    replication_factor: u8,
    bucket_count: Option<u16>,
    can_vote: Option<bool>,
    arbiter: Option<bool>,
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
    /// The address of the service's TCP port on its first instance. The others use the next ports.
    listen: Option<String>,
}

impl Topology {
    pub fn parse(text: &str) -> Result<Topology> {
        Ok(toml::from_str(text)?)
    }

    /// Returns the instances of the cluster.
    ///
    /// # Errors
    /// Fails if a tier is invalid or unknown, or if there are too many instances.
    pub fn cluster(&self) -> Result<demo::Topology> {
        let default = self.default_tier()?;
        let has_arbiter = self.tier.values().any(Tier::is_arbiter);
        let mut cluster = demo::Topology::default();
        // The tier of the first instance becomes the default one.
        let others = self.tier.keys().map(String::as_str).filter(|name| *name != default);
        for name in [default].into_iter().chain(others) {
            let tier = &self.tier[name];
            let factor = usize::from(tier.replication_factor);
            ensure!(
                tier.replicasets > 0 && (1..=DATA_CENTERS.len()).contains(&factor),
                "tier {name} needs at least one replica set, of 1 to {} instances",
                DATA_CENTERS.len()
            );
            ensure!(
                cluster.members.len() + usize::from(tier.replicasets) * factor <= INSTANCES_MAX,
                "a local cluster has at most {INSTANCES_MAX} instances"
            );
            let data_centers = match tier.is_arbiter() {
                true => &ARBITER_DATA_CENTER[..],
                false => &DATA_CENTERS[..if has_arbiter { factor } else { 0 }],
            };
            let count = tier.replicasets * tier.replication_factor;
            cluster.add_tier(name, tier.definition(), count, data_centers);
        }
        tiers::bootstrap(default, &cluster.tiers)
            .map_err(|error| anyhow::anyhow!(error.message))?;
        for (plugin, Plugin { service: services, .. }) in &self.plugin {
            for (name, service) in services {
                service.place(&format!("{plugin}.{name}"), &mut cluster)?;
            }
        }
        Ok(cluster)
    }

    fn default_tier(&self) -> Result<&str> {
        let stores_rows =
            |(_, tier): &(&String, &Tier)| !tier.is_arbiter() && tier.bucket_count != Some(0);
        let storage: Vec<_> = self.tier.iter().filter(stores_rows).collect();
        let implied = if let [(only, _)] = storage[..] { only.as_str() } else { "default" };
        Some(self.default_tier.as_deref().unwrap_or(implied))
            .filter(|name| self.tier.contains_key(*name))
            .context("set default_tier to one of the tiers, or define [tier.default]")
    }
}

impl Tier {
    fn is_arbiter(&self) -> bool {
        self.arbiter == Some(true)
    }

    fn definition(&self) -> TierDefinition {
        let Tier { replication_factor, bucket_count, can_vote, arbiter, .. } = *self;
        TierDefinition {
            replication_factor: Some(replication_factor),
            bucket_count,
            can_vote,
            arbiter,
        }
    }
}

impl Service {
    /// Checks the tiers of the service `name`, and gives their instances its TCP port.
    fn place(&self, name: &str, cluster: &mut demo::Topology) -> Result<()> {
        for tier in &self.tiers {
            ensure!(
                cluster.tiers.contains_key(tier),
                "tier {tier} of service {name} is not defined"
            );
        }
        let Some(address) = &self.listen else { return Ok(()) };
        let port = BTreeMap::from([(name.to_owned(), HostPort::parse(address)?)]);
        let hosts = cluster.members.iter_mut().filter(|member| self.tiers.contains(&member.tier));
        for (k, host) in hosts.enumerate() {
            host.plugin_listen.extend(plugin_ports(&port, k)?);
        }
        Ok(())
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
        assert_eq!(topology.cluster().unwrap().members.len(), 6);
        let expected = [
            "CREATE PLUGIN IF NOT EXISTS p 1.0.0",
            "ALTER PLUGIN p 1.0.0 SET migration_context.a = 'it''s'",
            "ALTER PLUGIN p MIGRATE TO 1.0.0",
            "ALTER PLUGIN p 1.0.0 ADD SERVICE s TO TIER \"default\"",
            "ALTER PLUGIN p 1.0.0 SET s.n = '[1]', s.t = 'x'",
            "ALTER PLUGIN p 1.0.0 ENABLE",
        ];
        assert_eq!(topology.plugin["p"].statements("p", "1.0.0"), expected);
    }

    #[test]
    fn tiers_become_instances_with_the_default_tier_first() {
        let text = r#"
            tier.hot = { replicasets = 1, replication_factor = 2 }
            tier.apps = { replicasets = 2, replication_factor = 1, bucket_count = 0 }
            tier.third = { replicasets = 1, replication_factor = 1, arbiter = true }
            plugin.p.service.s = { tiers = ["apps"], listen = ":7000" }
        "#;
        let cluster = |text: &str| Topology::parse(text).unwrap().cluster();
        let members = cluster(text).unwrap().members;
        let places: Vec<_> =
            members.iter().map(|one| (&*one.name, one.data_center.unwrap())).collect();
        let expected = [
            ("hot_1_1", "dc1"),
            ("hot_1_2", "dc2"),
            ("apps_1_1", "dc1"),
            ("apps_2_1", "dc1"),
            ("third_1_1", "witness"),
        ];
        assert_eq!(places, expected);
        assert!(members[0].plugin_listen.is_empty());
        assert_eq!(members[3].plugin_listen["p.s"], "127.0.0.1:7001");
        for (old, new, problem) in [
            ("bucket_count = 0", "bucket_count = 9", "set default_tier"),
            ("tier.hot", "default_tier = 'apps'\ntier.hot", "must have buckets"),
            ("[\"apps\"]", "[\"app\"]", "tier app of service p.s is not defined"),
            ("replication_factor = 2", "replication_factor = 0", "1 to 9 instances"),
            ("replicasets = 2", "replicasets = 200", "at most 32"),
        ] {
            let error = cluster(&text.replace(old, new)).unwrap_err().to_string();
            assert!(error.contains(problem), "{new}: {error}");
        }
    }
}
