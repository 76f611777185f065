//! Parses the YAML configuration file and `-c PATH=VALUE` overrides by flattening nested keys into
//! settings.

use anyhow::{Context, Result, bail};
use basalt_plugin_host::text_file::parse_yaml;
use serde_json::Value;

use super::{Setting, Values, tiers};

/// Parses the YAML `text` of the configuration file `name`. A `null` value leaves its setting
/// unset, and an unknown key is an error.
pub fn values(name: &str, text: &str) -> Result<Values> {
    let root: Value = parse_yaml(text)?;
    let mut values = Values::default();
    flatten("", &root, &mut |path, setting, text| {
        values.set(setting.name, text, format!("{path} in {name}"));
    })?;
    Ok(values)
}

/// Parses `text`, the `PATH=VALUE` argument of one `-c` flag, and returns the settings that it
/// assigns. The value is YAML, so it can also set a whole section.
pub fn override_values(text: &str) -> Result<Values> {
    let Some((path, value)) = text.split_once('=') else {
        bail!("-c {text}: expected PATH=VALUE, for example instance.memory=2G");
    };
    let value: Value = parse_yaml(value).with_context(|| format!("-c {path}: not a YAML value"))?;
    let mut values = Values::default();
    flatten(path, &value, &mut |path, setting, text| {
        values.set(setting.name, text, format!("-c {path}"));
    })?;
    Ok(values)
}

/// Walks the YAML `value`, which is at the dotted key `path` of the configuration file, and calls
/// `visit` with the key, definition and text of each setting in it. Fails on an unknown key.
fn flatten(
    path: &str,
    value: &Value,
    visit: &mut impl FnMut(&str, &'static Setting, String),
) -> Result<()> {
    let below_tiers =
        path.strip_prefix(tiers::PATH).filter(|at| at.is_empty() || at.starts_with('.'));
    if let Some((keys, setting)) = below_tiers.zip(Setting::from_file_path(tiers::PATH)) {
        if !keys.is_empty() || !value.is_null() {
            visit(path, setting, tiers::nest(keys, value));
        }
        return Ok(());
    }
    if let Some(setting) = Setting::from_file_path(path) {
        if let Some(text) = flat_text(path, value)? {
            visit(path, setting, text);
        }
        return Ok(());
    }
    let Value::Object(mapping) = value else {
        // An empty section or an empty file parses as null.
        if value.is_null() && matches!(path, "" | "cluster" | "instance") {
            return Ok(());
        }
        if path.is_empty() {
            bail!("expected keys such as instance.listen");
        }
        bail!("unknown key {path}");
    };
    for (key, value) in mapping {
        let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        flatten(&path, value, visit)?;
    }
    Ok(())
}

/// Converts a YAML value to command-line syntax: lists become comma-separated items and maps become
/// `key=value` pairs. Returns `None` for `null`. Nested collections fail with an error that names
/// the key `path`.
fn flat_text(path: &str, value: &Value) -> Result<Option<String>> {
    match value {
        Value::Array(items) => {
            let items: Result<Vec<_>> =
                items.iter().map(|item| Ok(scalar(path, item)?.unwrap_or_default())).collect();
            Ok(Some(items?.join(",")))
        }
        Value::Object(entries) => {
            let mut pairs = Vec::new();
            for (key, value) in entries {
                pairs.push(format!("{key}={}", scalar(path, value)?.unwrap_or_default()));
            }
            Ok(Some(pairs.join(",")))
        }
        value => scalar(path, value),
    }
}

/// Returns the text of a YAML scalar, or `None` for `null`. Any other value fails with an error
/// that names the key `path`.
fn scalar(path: &str, value: &Value) -> Result<Option<String>> {
    match value {
        Value::Null => Ok(None),
        Value::Bool(value) => Ok(Some(value.to_string())),
        Value::Number(value) => Ok(Some(value.to_string())),
        Value::String(value) => Ok(Some(value.clone())),
        _ => bail!("{path}: expected a scalar value"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_maps_and_aliases_are_accepted() {
        let text = "
cluster:
  tier: {default: {replication_factor: 3}}
instance:
  iproto_listen: ':3301'
  instance_dir: /data
  peer: [a:1, b:2]
  failure_domain: {dc: east, rack: 7}
  cores: null
";
        let values = values("f.yaml", text).unwrap();
        let text = |name: &str| values.get(name).map(|given| given.text.as_str());
        assert_eq!(text("tiers"), Some(r#"{"default":{"replication_factor":3}}"#));
        assert_eq!(text("listen"), Some(":3301"));
        assert_eq!(text("data-dir"), Some("/data"));
        assert_eq!(text("peer"), Some("a:1,b:2"));
        assert_eq!(text("failure-domain"), Some("dc=east,rack=7"));
        assert_eq!(text("cores"), None);
    }

    #[test]
    fn an_empty_file_sets_nothing() {
        for text in ["", "instance:\n", "# nothing\n"] {
            assert_eq!(values("f.yaml", text).unwrap(), Values::default());
        }
    }
}
