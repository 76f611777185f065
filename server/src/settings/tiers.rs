//! The `tiers` setting, whose value is a YAML mapping that several sources can contribute to.

use std::collections::BTreeMap;

use anyhow::Result;
use basalt_core::cluster::tiers::{TierDefinition, TierDefinitions};
use basalt_plugin_host::text_file::parse_yaml;
use serde_json::{Value, json};

use super::RawValue;

/// The key of the setting in the configuration file.
pub const PATH: &str = "cluster.tier";

/// Parses the definitions in `text`. A tier without keys has the defaults.
pub fn parse(text: &str) -> Result<TierDefinitions> {
    let tiers: BTreeMap<String, Option<TierDefinition>> = parse_yaml(text)?;
    Ok(tiers.into_iter().map(|(name, tier)| (name, tier.unwrap_or_default())).collect())
}

/// Returns the text of the setting that has only `value`, at the dotted `keys` below [`PATH`].
/// It is JSON, which is a subset of YAML.
pub fn nest(keys: &str, value: &Value) -> String {
    let wrap = |inner: Value, key: &str| json!({ key: inner });
    let keys = keys.rsplit('.').filter(|key| !key.is_empty());
    keys.fold(value.clone(), wrap).to_string()
}

/// Combines the definitions of two sources key by key. An invalid source is returned unchanged, so
/// that the error names it.
pub fn merge(stronger: &RawValue, weaker: &RawValue) -> RawValue {
    let Ok(mut tiers) = parse(&weaker.text) else { return weaker.clone() };
    let Ok(overrides) = parse(&stronger.text) else { return stronger.clone() };
    for (name, own) in overrides {
        let tier = tiers.entry(name).or_default();
        *tier = TierDefinition {
            replication_factor: own.replication_factor.or(tier.replication_factor),
            bucket_count: own.bucket_count.or(tier.bucket_count),
            can_vote: own.can_vote.or(tier.can_vote),
            arbiter: own.arbiter.or(tier.arbiter),
        };
    }
    let text = serde_json::to_string(&tiers).expect("definitions are plain values");
    RawValue { text, source: stronger.source.clone() }
}

#[cfg(test)]
mod tests {
    use super::super::Sources;

    fn resolve(file: &str, overrides: &[&str]) -> anyhow::Result<String> {
        let sources = Sources {
            file: Some(("f.yaml".into(), file.into())),
            overrides: overrides.iter().map(|text| text.to_string()).collect(),
            ..Sources::default()
        };
        let tiers = sources.resolve()?.tiers;
        let show = |(name, tier): (&String, &super::TierDefinition)| {
            format!("{name} {:?} {:?}; ", tier.replication_factor, tier.bucket_count)
        };
        Ok(tiers.iter().map(show).collect())
    }

    #[test]
    fn sources_are_merged_by_key() {
        let file = "cluster:\n  tier:\n    hot: {replication_factor: 2}\n    cold:\n";
        let merged = resolve(file, &["cluster.tier.hot.bucket_count=9"]).unwrap();
        assert_eq!(merged, "cold None None; hot Some(2) Some(9); ");
    }

    #[test]
    fn unknown_key_is_an_error_that_names_its_source() {
        let error = resolve("cluster: {tier: {hot: {buckets: 1}}}", &["cluster.tier.a={}"]);
        let error = error.unwrap_err().to_string();
        assert!(error.contains("f.yaml") && error.contains("unknown field `buckets`"), "{error}");
    }
}
