//! The rows of the `_pico_plugin*` and `_pico_service*` tables.

use basalt_catalog::plugins::{PluginDef, PluginVersion};
use basalt_types::Datum;
use serde_json::json;

use super::virtual_table::{VirtualTableContext, text};

type Rows = Vec<Vec<Datum>>;

/// An installed plugin version.
struct Installed<'a> {
    plugin: &'a str,
    version: &'a str,
    def: &'a PluginVersion,
    is_enabled: bool,
}

fn installed<'a>(view: &VirtualTableContext<'a>) -> Vec<Installed<'a>> {
    let versions = |plugin: &'a str, all: &'a PluginDef| {
        all.versions.iter().map(move |(version, def)| Installed {
            plugin,
            version,
            def,
            is_enabled: all.enabled.as_ref() == Some(version),
        })
    };
    view.ring.catalog.own_plugins().flat_map(|(plugin, all)| versions(plugin, all)).collect()
}

pub(super) fn plugins(view: &VirtualTableContext<'_>) -> Rows {
    let row = |Installed { plugin, version, def, is_enabled }| {
        vec![
            text(plugin),
            Datum::Bool(is_enabled),
            text(json!(def.services.keys().collect::<Vec<_>>()).to_string()),
            text(version),
            text(&*def.description),
            text(json!(def.migrations).to_string()),
        ]
    };
    installed(view).into_iter().map(row).collect()
}

pub(super) fn services(view: &VirtualTableContext<'_>) -> Rows {
    let mut rows = Vec::new();
    for Installed { plugin, version, def, .. } in installed(view) {
        for (name, service) in &def.services {
            let tiers = json!(service.tiers).to_string();
            rows.push([plugin, name, version, &tiers, &service.description].map(text).to_vec());
        }
    }
    rows
}

pub(super) fn routes(view: &VirtualTableContext<'_>) -> Rows {
    let mut rows = Vec::new();
    for Installed { plugin, version, def, is_enabled } in installed(view) {
        for (name, service) in def.services.iter().filter(|_| is_enabled) {
            for host in view.ring.online_in(&service.tiers) {
                let mut row = [plugin, version, name, &host.name].map(text).to_vec();
                row.push(Datum::Bool(view.ring.is_service_failing(host.id, plugin, name)));
                rows.push(row);
            }
        }
    }
    rows
}

pub(super) fn migrations(view: &VirtualTableContext<'_>) -> Rows {
    let mut rows = Vec::new();
    for (plugin, def) in view.ring.catalog.own_plugins() {
        for applied in &def.applied {
            rows.push([&**plugin, &applied.file, &applied.hash].map(text).to_vec());
        }
    }
    rows
}

/// Returns the rows of `_pico_plugin_config`. Everyone can read the table, so only superusers see
/// the values, which may be passwords.
pub(super) fn config(view: &VirtualTableContext<'_>) -> Rows {
    let may_read = view.ring.catalog.is_superuser(view.user);
    let mut rows = Vec::new();
    for Installed { plugin, version, def, .. } in installed(view) {
        let mut add = |entity: &str, key: &str, value: &str| {
            let mut row = [plugin, version, entity, key].map(text).to_vec();
            row.push(if may_read { text(value) } else { Datum::Null });
            rows.push(row);
        };
        for (name, service) in &def.services {
            service.config.iter().for_each(|(key, value)| add(name, key, value));
        }
        for (key, value) in &def.migration_context {
            add("migration_context", key, &json!(value).to_string());
        }
    }
    rows
}
