//! Procedures in `LANGUAGE plugin`.
//!
//! A procedure belongs to the plugin whose role owns it, and runs as that role. Only a superuser or
//! the plugin itself can therefore expose one of its handlers to SQL.

use std::cell::Ref;

use basalt_base::{DatabaseId, GroupId, SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::plugins::{PluginDef, Plugins, plugin_of_role};
use basalt_cluster::RingState;
use basalt_plugin_abi::protocol::{Callback, Input, Output, Route, ValueKind};
use basalt_routine::RoutineContext;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use basalt_types::{Datum, SqlType};

use crate::admission::{self, Admitted, Lookup};
use crate::invoke;
use crate::manager::PluginManager;
use crate::state::Service;
use crate::values::{is_compatible, to_datums, to_value};

/// Returns the name of the installed plugin whose role owns the procedure `def`. The result is a
/// borrow like that of [`PluginManager::defs`].
pub(crate) fn plugin_of<'a>(manager: &'a PluginManager, def: &FunctionDef) -> Option<Ref<'a, str>> {
    Ref::filter_map(manager.defs()?, |defs| plugin_of_role(defs, def.owner)).ok()
}

/// Returns whether this instance can run the plugin procedure `def`, possibly after a wait for its
/// service.
pub fn is_available(manager: &PluginManager, def: &FunctionDef) -> bool {
    matches!(find(manager, def), Lookup::Found(..) | Lookup::Pending)
}

/// Returns the tiers that run a service of the plugin whose procedure is `def`, possibly repeated.
pub(crate) fn service_tiers<'a>(
    defs: &'a Plugins,
    def: &FunctionDef,
) -> impl Iterator<Item = &'a String> {
    let enabled = plugin_of_role(defs, def.owner).and_then(|name| defs[name].enabled_version());
    let services = enabled.into_iter().flat_map(|(_, version)| version.services.values());
    services.flat_map(|service| &service.tiers)
}

/// Returns whether the instances of the replica set `group` may be able to run the procedure `def`.
pub fn may_run_in(ring: &RingState, def: &FunctionDef, group: GroupId) -> bool {
    let has_service =
        |tier: &str| service_tiers(&ring.catalog.plugins, def).any(|name| name == tier);
    def.body != FunctionBody::Plugin
        || ring.tier_of(group).is_none_or(|tier| has_service(&tier.name))
}

/// Looks for the handler of the procedure `def`.
pub(crate) fn find(manager: &PluginManager, def: &FunctionDef) -> Lookup<()> {
    let is_named = |route: &Route| {
        matches!(route, Route::Procedure { name, .. } if *name == def.query).then_some(())
    };
    match plugin_of(manager, def) {
        Some(plugin) => manager.find_handler(&plugin, |service| service.find_route(is_named)),
        None => Lookup::Missing,
    }
}

/// Admits a call of the procedure `def`, waiting for its service if necessary.
fn admit(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    def: &FunctionDef,
) -> SqlResult<Admitted> {
    let lookup = || find(manager, def);
    let mut found = routine_context.wait(admission::admit(manager, lookup))??;
    if found.is_none() {
        // The plugin may have just been enabled through another instance.
        let doubt = unavailable(manager, def);
        routine_context
            .block_on(routine_context.engine.refresh_catalog(&doubt, routine_context.interrupt))?;
        found = routine_context.wait(admission::admit(manager, lookup))??;
    }
    found.map(|(call, ())| call).ok_or_else(|| unavailable(manager, def))
}

/// Runs the procedure `def` in the transaction of `routine_context`, and returns its output
/// parameters.
///
/// # Errors
/// The plugin's error, `38000` if it panics, `55000` if no service on this instance has the
/// procedure, or `0A000` at READ COMMITTED.
pub fn call(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    def: &FunctionDef,
    arguments: &[Datum],
) -> SqlResult<Vec<Datum>> {
    // A plugin reads a row and then writes it back, which would lose updates at this level.
    if routine_context.transaction()?.is_read_committed() {
        let message = format!("procedure {} cannot run at READ COMMITTED", def.signature());
        return Err(SqlError::new(SqlState::FeatureNotSupported, message)
            .with_hint("Call it outside a transaction block, or in a serializable one."));
    }
    let call = admit(manager, routine_context, def)?;
    check_database(manager, def, routine_context.context.database)?;
    let values =
        def.inputs().zip(arguments).map(|(parameter, datum)| to_value(parameter.ty, datum));
    let input = Input::Arguments(values.collect());
    let callback = Callback::Run { service: call.service.id, handler: call.handler, input };
    let Output::Values(outputs) =
        invoke::run_inline(manager, routine_context, &call.service, &callback)?
    else {
        return Err(SqlError::internal("the plugin's procedure has returned no values"));
    };
    to_datums(&output_types(def), outputs)
}

/// Fails with `55000` if the plugin of the procedure `def` belongs to a database other than
/// `database`, which has a copy of the procedure because of its template or a restored dump.
pub(crate) fn check_database(
    manager: &PluginManager,
    def: &FunctionDef,
    database: DatabaseId,
) -> SqlResult<()> {
    match plugin_of(manager, def) {
        Some(plugin) if manager.def(&plugin).is_some_and(|own| own.database != database) => {
            let message = format!("procedure {} is not available", def.signature());
            Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_detail(format!("Plugin \"{plugin}\" belongs to another database.")))
        }
        _ => Ok(()),
    }
}

fn output_types(def: &FunctionDef) -> Vec<SqlType> {
    def.returns.columns.iter().map(|(_, ty)| *ty).collect()
}

fn unavailable(manager: &PluginManager, def: &FunctionDef) -> SqlError {
    let detail = match plugin_of(manager, def) {
        None => "Its owner is not the role of an installed plugin.".to_owned(),
        Some(plugin) => match manager.def(&plugin).and_then(|def| def.enabled.clone()) {
            None => format!("Plugin \"{plugin}\" is not enabled."),
            Some(version) => format!(
                "No service of plugin \"{plugin}\" {version} in tier \"{}\" registers it.",
                manager.state.tier
            ),
        },
    };
    let message = format!("procedure {} is not available", def.signature());
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_detail(detail)
}

/// Compares the procedures that `services` have registered with those that `catalog` declares for
/// the plugin whose definition is about to be `def`.
///
/// # Errors
/// `42883` for a procedure that only one side has, or `42804` if their types differ.
pub(crate) fn check_declarations(
    catalog: &Catalog,
    def: &PluginDef,
    services: &[&Service],
) -> SqlResult<()> {
    let is_own = |declared: &&FunctionDef| {
        declared.body == FunctionBody::Plugin && declared.owner == def.role
    };
    let mut declared: Vec<&FunctionDef> =
        catalog.functions.iter().map(|def| &**def).filter(is_own).collect();
    let undefined = |message| Err(SqlError::new(SqlState::UndefinedFunction, message));
    let mut registered = Vec::new();
    for (_, route) in services.iter().flat_map(|service| service.routes.borrow().clone()) {
        let Route::Procedure { name, inputs, outputs } = route else { continue };
        let fits = |kinds: &[ValueKind], types: Vec<SqlType>| {
            kinds.len() == types.len()
                && kinds.iter().zip(types).all(|(kind, ty)| is_compatible(*kind, ty))
        };
        let mut named = declared.iter().filter(|def| def.query == name).peekable();
        let Some(first) = named.peek().map(|def| def.signature()) else {
            return undefined(format!(
                "no migration declares the procedure \"{name}\" with LANGUAGE plugin"
            ));
        };
        if !named.any(|def| fits(&inputs, def.types()) && fits(&outputs, output_types(def))) {
            let message = format!("procedure {first} is registered with other types");
            return Err(SqlError::new(SqlState::DatatypeMismatch, message).with_detail(format!(
                "The plugin has the inputs {inputs:?} and the outputs {outputs:?}."
            )));
        }
        registered.push(name);
    }
    declared.retain(|def| !registered.contains(&def.query));
    // Another tier may run the procedure's service, or a later version may have declared it.
    let is_complete = def.enabled_version().is_some_and(|(_, version)| {
        version.services.len() == services.len() && version.migrations.len() == def.applied.len()
    });
    match declared.first().filter(|_| is_complete) {
        Some(missing) => {
            undefined(format!("the plugin does not register procedure {}", missing.signature()))
        }
        None => Ok(()),
    }
}
