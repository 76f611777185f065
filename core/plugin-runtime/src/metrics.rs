//! The part of the metrics page that describes plugins or comes from them.

use std::fmt::Write;
use std::time::Duration;

use basalt_plugin_abi::protocol::{Callback, Input, Output, Route};

use crate::invoke;
use crate::manager::PluginManager;
use crate::state::{Module, ServicePhase};

/// The time that all metrics callbacks together may take.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A counter of each loaded version.
struct Counter {
    name: &'static str,
    help: &'static str,
    value: fn(&Module) -> u64,
}

const COUNTERS: [Counter; 4] = [
    Counter {
        name: "calls",
        help: "Callbacks, handlers and jobs that have ended.",
        value: |m| m.counters.get().calls,
    },
    Counter {
        name: "errors",
        help: "Calls that ended with an error or a panic.",
        value: |m| m.counters.get().errors,
    },
    Counter {
        name: "panics",
        help: "Calls that ended with a panic.",
        value: |m| m.counters.get().panics,
    },
    Counter {
        name: "stalls",
        help: "Times that plugin code ran for 20 ms without calling the server.",
        value: |m| m.library.stalls(),
    },
];

/// Appends the metrics of plugins to `page`.
pub async fn render(manager: &PluginManager, page: &mut String) {
    render_counters(manager, page);
    let (mut services, deadline) = (manager.state.services(), manager.engine.now() + TIMEOUT);
    services.retain(|service| service.phase.get() == ServicePhase::Active);
    for service in services {
        let is_metrics = |route: &Route| (*route == Route::Metrics).then_some(());
        let Some((handler, ())) = service.find_route(is_metrics).filter(|_| service.is_serving())
        else {
            continue;
        };
        let callback = Callback::Run { service: service.id, handler, input: Input::None };
        if let Ok(Output::Text(text)) =
            invoke::run_detached(manager, &service, callback, Some(deadline)).await
        {
            let _ = writeln!(page, "{}", text.trim_end());
        }
    }
}

fn render_counters(manager: &PluginManager, page: &mut String) {
    for Counter { name, help, value } in COUNTERS {
        let name = format!("basalt_plugin_{name}_total");
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} counter");
        for module in manager.state.slots.borrow().values().flat_map(|slot| slot.modules.values()) {
            let labels = format!("plugin=\"{}\",version=\"{}\"", module.plugin, module.version);
            let _ = writeln!(page, "{name}{{{labels}}} {}", value(module));
        }
    }
}
