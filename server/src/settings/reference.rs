//! Generates `docs/reference/configuration.md` from the definitions of the settings and parameters.

use std::fmt::Write as _;

use basalt_core::cluster::parameters::{PARAMETERS, ValueKind};

use super::SETTINGS;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");

const SETTINGS_INTRODUCTION: &str = "\
# Configuration reference

<!-- Generated. To update it, run: GOLDEN_UPDATE=1 cargo test configuration_reference -->

Basalt has [instance settings](#instance-settings), which are read at startup, and
[cluster parameters](#cluster-parameters), which are changed with SQL while the cluster runs.

## Instance settings

`basalt run` reads each setting from the first of these sources that defines it:

1. A command-line flag.
2. A `-c KEY=VALUE` argument, where `KEY` is the setting's key in the configuration file.
3. An environment variable.
4. The YAML file that `--config` or `BASALT_CONFIG` names.

`basalt config default` prints a configuration file with all defaults. An unknown key is an error.
";

const PARAMETERS_INTRODUCTION: &str = "
## Cluster parameters

The superuser changes a parameter for the whole cluster with `ALTER SYSTEM SET name = value`. The
table `_pico_db_config` shows the current values. A tier can have its own value of some parameters,
which is set with `FOR TIER name`.

| Parameter | Values | Default | Per tier | Description |
|---|---|---|---|---|
";

fn render() -> String {
    let mut out = SETTINGS_INTRODUCTION.to_owned();
    for setting in SETTINGS {
        let (name, value, help) = (setting.name, setting.value, setting.help);
        writeln!(out, "\n### `--{name} {value}`\n\n{help}.\n").unwrap();
        if let Some(default) = setting.default {
            writeln!(out, "- Default: `{default}`").unwrap();
        }
        writeln!(out, "- Environment variable: `{}`", setting.variable()).unwrap();
        writeln!(out, "- Configuration file key: `{}`", setting.file_path()).unwrap();
        if let Some(alias) = setting.alias {
            writeln!(out, "- Alias: `--{alias}`").unwrap();
        }
    }
    out.push_str(PARAMETERS_INTRODUCTION);
    for parameter in PARAMETERS {
        let values = match parameter.kind {
            ValueKind::Bool => "Boolean".to_owned(),
            ValueKind::Milliseconds => "Milliseconds, or a duration such as `'2s'`".to_owned(),
            ValueKind::Choice(words) => format!("`{}`", words.join("` or `")),
            ValueKind::TimeZone => "Time zone".to_owned(),
            ValueKind::DomainLabel => "A label".to_owned(),
            ValueKind::Number(min, max) => format!("{min} to {max}"),
        };
        let name = parameter.name;
        let default = if parameter.default.is_empty() { "''" } else { parameter.default };
        let per_tier = if parameter.is_per_tier() { "Yes" } else { "No" };
        let description = parameter.description.replace('|', "\\|");
        writeln!(out, "| `{name}` | {values} | `{default}` | {per_tier} | {description} |")
            .unwrap();
    }
    out
}

#[test]
fn configuration_reference_is_current() {
    if std::env::var_os("GOLDEN_UPDATE").is_some() {
        std::fs::write(PATH, render()).unwrap();
    }
    let current = std::fs::read_to_string(PATH).unwrap();
    assert!(
        current == render(),
        "docs/reference/configuration.md is outdated: rerun with GOLDEN_UPDATE=1"
    );
}
