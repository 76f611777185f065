//! The loading of a plugin version's library.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::plugins::PluginVersion;
use basalt_plugin_abi::protocol::{Callback, Output};

use crate::invoke;
use crate::loader::{LoadError, Loader};
use crate::manager::PluginManager;
use crate::state::Module;

/// The interval at which a task checks whether a library has been loaded.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the instance's source of plugins.
///
/// # Errors
/// `58P01` if it has none.
pub fn loader(manager: &PluginManager) -> SqlResult<Rc<dyn Loader>> {
    let missing =
        || LoadError::Missing("this instance has no directory of plugins".to_owned()).into();
    manager.state.loader.borrow().clone().ok_or_else(missing)
}

/// Returns the module of the installation `def` of `plugin` and `version`, loading it if necessary.
///
/// # Errors
/// `58P01` if the library is missing, or `55000` if it is incompatible or lacks a service.
pub async fn load(
    manager: &PluginManager,
    plugin: &str,
    version: &str,
    def: &PluginVersion,
) -> SqlResult<Rc<Module>> {
    let loaded = manager
        .state
        .slots
        .borrow()
        .get(plugin)
        .and_then(|slot| slot.modules.get(&def.id))
        .cloned();
    if let Some(module) = loaded {
        return Ok(module);
    }
    let mut loading = loader(manager)?.load(plugin, version);
    let library = loop {
        match loading() {
            Poll::Ready(library) => break library?,
            Poll::Pending => manager.pause_for(POLL_INTERVAL).await,
        }
    };
    let module = Module {
        plugin: plugin.to_owned(),
        version: version.to_owned(),
        id: def.id,
        is_postgresql: def.is_postgresql,
        library,
        contexts: RefCell::default(),
        statements: RefCell::default(),
        tables: RefCell::default(),
        waiters: RefCell::default(),
        counters: Default::default(),
    };
    check_services(manager, &module, def)?;
    let slots = &mut *manager.state.slots.borrow_mut();
    let slot = slots.entry(plugin.to_owned()).or_default();
    Ok(slot.modules.entry(def.id).or_insert_with(|| Rc::new(module)).clone())
}

/// Checks that the library registers every service of its manifest, under the same version.
fn check_services(manager: &PluginManager, module: &Module, def: &PluginVersion) -> SqlResult<()> {
    let Output::Services(registered) = invoke::run_pure(manager, module, Callback::Describe)?
    else {
        return Err(SqlError::internal("the plugin has not listed its services"));
    };
    let is_missing =
        |name: &&String| !registered.contains(&((*name).clone(), module.version.clone()));
    let Some(missing) = def.services.keys().find(is_missing) else { return Ok(()) };
    let names: Vec<String> =
        registered.iter().map(|(name, version)| format!("{name} {version}")).collect();
    let Module { plugin, version, .. } = module;
    let message = format!(
        "the library of plugin \"{plugin}\" does not register service \"{missing}\" {version}"
    );
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_detail(format!("It registers: {}.", names.join(", "))))
}
