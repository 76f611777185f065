//! Procedures in `LANGUAGE plugin`.
//!
//! A procedure belongs to the plugin whose role owns it, and runs as that role. Only a superuser or
//! the plugin itself can therefore expose one of its handlers to SQL.

use basalt_base::{DatabaseId, GroupId, SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::plugins::{PluginDef, plugin_of_role};
use basalt_plugin_abi::protocol::{Callback, Input, Output, Route, ValueKind};
use basalt_session::Engine;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use basalt_types::{Datum, SqlType};

use super::admission::{self, Admitted, Lookup, plugin_defs};
use super::invoke;
use super::values::{is_compatible, to_datums, to_value};
use crate::routine::routine_context::RoutineContext;
use crate::state::State;
use crate::state::plugin::Service;

/// Returns the name of the installed plugin whose role owns the procedure `def`.
pub fn plugin_of<'a>(state: &'a State, def: &FunctionDef) -> Option<&'a str> {
    plugin_of_role(plugin_defs(&state.replicas), def.owner)
}

/// Returns whether this instance can run the procedure `def`, possibly after a wait for its service.
pub fn is_procedural(state: &State, def: &FunctionDef) -> bool {
    def.body != FunctionBody::Plugin
        || matches!(find(state, def), Lookup::Found(..) | Lookup::Pending)
}

/// Returns the tiers that run a service of the plugin whose procedure is `def`, possibly repeated.
pub fn service_tiers<'a>(state: &'a State, def: &FunctionDef) -> impl Iterator<Item = &'a String> {
    let enabled =
        plugin_of(state, def).and_then(|name| plugin_defs(&state.replicas)[name].enabled_version());
    let services = enabled.into_iter().flat_map(|(_, version)| version.services.values());
    services.flat_map(|service| &service.tiers)
}

/// Returns whether the instances of the replica set `group` may be able to run the procedure `def`.
pub fn may_run_in(state: &State, def: &FunctionDef, group: GroupId) -> bool {
    let tier = || state.replicas.ring.as_ref()?.state.tier_of(group);
    def.body != FunctionBody::Plugin
        || tier().is_none_or(|tier| service_tiers(state, def).any(|name| *name == tier.name))
}

/// Looks for the handler of the procedure `def`.
pub fn find(state: &State, def: &FunctionDef) -> Lookup<()> {
    let is_named = |route: &Route| {
        matches!(route, Route::Procedure { name, .. } if *name == def.query).then_some(())
    };
    match plugin_of(state, def) {
        Some(plugin) => {
            state.plugins.find_handler(&state.env, &state.replicas, plugin, |service| {
                service.find_route(is_named)
            })
        }
        None => Lookup::Missing,
    }
}

/// Admits a call of the procedure `def`, waiting for its service if necessary.
fn admit(routine_context: &RoutineContext<'_>, def: &FunctionDef) -> SqlResult<Admitted> {
    let lookup = |state: &State| find(state, def);
    let mut found = routine_context.wait(admission::admit(routine_context.instance, lookup))??;
    if found.is_none() {
        // The plugin may have just been enabled through another instance.
        let doubt = unavailable(&routine_context.instance.borrow(), def);
        routine_context.block_on(
            routine_context.engine().refresh_catalog(&doubt, routine_context.interrupt),
        )?;
        found = routine_context.wait(admission::admit(routine_context.instance, lookup))??;
    }
    found.map(|(call, ())| call).ok_or_else(|| unavailable(&routine_context.instance.borrow(), def))
}

/// Runs the procedure `def` in the transaction of `routine_context`, and returns its output
/// parameters.
///
/// # Errors
/// The plugin's error, `38000` if it panics, `55000` if no service on this instance has the
/// procedure, or `0A000` at READ COMMITTED.
pub fn call(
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
    let call = admit(routine_context, def)?;
    check_database(&routine_context.instance.borrow(), def, routine_context.context.database)?;
    let values =
        def.inputs().zip(arguments).map(|(parameter, datum)| to_value(parameter.ty, datum));
    let input = Input::Arguments(values.collect());
    let callback = Callback::Run { service: call.service.id, handler: call.handler, input };
    let Output::Values(outputs) = invoke::run_inline(routine_context, &call.service, &callback)?
    else {
        return Err(SqlError::internal("the plugin's procedure has returned no values"));
    };
    to_datums(&output_types(def), outputs)
}

/// Fails with `55000` if the plugin of the procedure `def` belongs to a database other than
/// `database`, which has a copy of the procedure because of its template or a restored dump.
pub fn check_database(state: &State, def: &FunctionDef, database: DatabaseId) -> SqlResult<()> {
    match plugin_of(state, def) {
        Some(plugin) if plugin_defs(&state.replicas)[plugin].database != database => {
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

fn unavailable(state: &State, def: &FunctionDef) -> SqlError {
    let detail = match plugin_of(state, def) {
        None => "Its owner is not the role of an installed plugin.".to_owned(),
        Some(plugin) => {
            match plugin_defs(&state.replicas).get(plugin).and_then(|def| def.enabled.as_ref()) {
                None => format!("Plugin \"{plugin}\" is not enabled."),
                Some(version) => format!(
                    "No service of plugin \"{plugin}\" {version} in tier \"{}\" registers it.",
                    state.env.config.tier
                ),
            }
        }
    };
    let message = format!("procedure {} is not available", def.signature());
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_detail(detail)
}

/// Compares the procedures that `services` have registered with those that `catalog` declares for
/// the plugin whose definition is about to be `def`.
///
/// # Errors
/// `42883` for a procedure that only one side has, or `42804` if their types differ.
pub fn check_declarations(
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
