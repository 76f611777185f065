//! The dispatch of the server's callbacks. The public items exist for the macros.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::rc::Rc;
use std::sync::OnceLock;

use basalt_plugin_abi::protocol::{Callback, Failure, HostCall, Output, Reply, Value, sqlstate};
use basalt_plugin_abi::{PluginTable, guest};

use crate::service::{AnyService, Event};
use crate::{CallbackResult, Column, Error, MigrationValidator, PicoContext, ServiceRegistry};

static REGISTRAR: OnceLock<fn(&mut ServiceRegistry)> = OnceLock::new();
static VALIDATOR: OnceLock<fn(&mut MigrationValidator)> = OnceLock::new();

/// A service that has been started.
struct Running {
    context: PicoContext,
    service: RefCell<Box<dyn AnyService>>,
}

thread_local! {
    /// The services by number. They are not dropped with the thread, when the database is gone.
    static SERVICES: ManuallyDrop<RefCell<BTreeMap<u32, Rc<Running>>>> =
        const { ManuallyDrop::new(RefCell::new(BTreeMap::new())) };
}

/// Returns the function table of the plugin whose services `registrar` lists.
pub fn entry(registrar: fn(&mut ServiceRegistry)) -> &'static PluginTable {
    REGISTRAR.get_or_init(|| registrar);
    guest::table(|callback| dispatch(callback).map_err(|error| Failure::from(Error::from(error))))
}

/// Records the function that installs the plugin's migration validators.
pub fn set_validator(install: fn(&mut MigrationValidator)) {
    VALIDATOR.get_or_init(|| install);
}

/// Takes the next column of a row from `values`.
pub fn next_column<T: Column>(values: &mut impl Iterator<Item = Value>) -> Result<T, Error> {
    T::from_value(
        values.next().ok_or_else(|| Error::with_sqlstate("42804", "there are too few values"))?,
    )
}

/// Makes a request to the server.
pub fn call(request: &HostCall) -> Result<Reply, Error> {
    Ok(guest::call(request)?)
}

/// Returns the error for a reply that does not match its request.
pub fn unexpected() -> Error {
    Error::with_sqlstate("XX000", "unexpected reply from the server")
}

/// Returns the context of the service whose code is running.
pub(crate) fn current_context() -> Result<PicoContext, Error> {
    Ok(find(crate::internal::info()?.service.unwrap_or_default())?.context.clone())
}

/// Returns the context of this plugin's service `id`, or `55000` if it is not running.
pub(crate) fn context_of(id: &crate::ServiceId) -> Result<PicoContext, Error> {
    let has_id = |context: &&PicoContext| {
        (context.plugin_name(), context.service_name(), context.plugin_version())
            == (id.plugin(), id.service(), id.version())
    };
    let found = SERVICES.with(|services| {
        services.borrow().values().map(|running| &running.context).find(has_id).cloned()
    });
    found.ok_or_else(|| Error::with_sqlstate("55000", "the service is not running"))
}

fn find(number: u32) -> Result<Rc<Running>, Error> {
    let found = SERVICES.with(|services| services.borrow().get(&number).cloned());
    found.ok_or_else(|| Error::with_sqlstate(sqlstate::NOT_AVAILABLE, "the service is not running"))
}

fn registry() -> ServiceRegistry {
    let mut registry = ServiceRegistry::default();
    REGISTRAR.get().inspect(|registrar| registrar(&mut registry));
    registry
}

fn dispatch(callback: Callback) -> CallbackResult<Output> {
    match callback {
        Callback::Run { service, handler, input } => {
            return find(service)?.context.run(handler, input);
        }
        Callback::Describe => return Ok(Output::Services(registry().dump())),
        Callback::ValidateConfig { identity, config } => registry().validate(&identity, &config)?,
        Callback::ValidateMigrationContext { changed, all } => {
            let mut validator = MigrationValidator::default();
            VALIDATOR.get().inspect(|install| install(&mut validator));
            if let Some(check) = validator.parameter {
                changed.into_iter().try_for_each(|(name, value)| check(name, value))?;
            }
            if let (Some(check), Some(all)) = (validator.context, all) {
                check(all.into_iter().collect())?;
            }
        }
        Callback::Start { service: number, identity, config } => {
            let service = RefCell::new(registry().create(&identity)?);
            let running = Rc::new(Running { context: PicoContext::new(identity), service });
            SERVICES.with(|services| services.borrow_mut().insert(number, running.clone()));
            let removal = Removal(number);
            running.service.borrow_mut().start(&running.context, &config)?;
            std::mem::forget(removal);
        }
        Callback::Stop { service } => {
            let _removal = Removal(service);
            find(service)?.context.stop_jobs();
            notify(service, Event::Stop)?;
        }
        Callback::Configure { service, old, new } => {
            let running = find(service)?;
            running.service.borrow_mut().configure(&running.context, &new, &old)?;
        }
        Callback::ReplicasetLeaderChange { service } => {
            notify(service, Event::ReplicasetLeaderChange)?
        }
        Callback::ClusterLeaderChange { service } => notify(service, Event::ClusterLeaderChange)?,
        Callback::HealthCheck { service } => notify(service, Event::HealthCheck)?,
    }
    Ok(Output::None)
}

fn notify(number: u32, event: Event) -> CallbackResult<()> {
    let running = find(number)?;
    running.service.borrow_mut().notify(&running.context, event)
}

/// A guard that removes a service, also after an error or a panic.
struct Removal(u32);

impl Drop for Removal {
    fn drop(&mut self) {
        let removed = SERVICES.with(|services| services.borrow_mut().remove(&self.0));
        // Handlers may hold clones of the context, which holds them.
        removed.inspect(|running| running.context.clear_handlers());
    }
}
