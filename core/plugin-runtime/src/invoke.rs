//! The execution of plugin code on a fiber, as the plugin's role.
//!
//! A procedure runs on the fiber of its `CALL`. Everything else has a task and a fiber of its own.
//! Plugin code is never preempted. To cancel it, the host answers its next request with
//! [`Reply::Cancelled`], and the plugin unwinds.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::PUBLIC_SCHEMA;
use basalt_catalog::plugins::role_name;
use basalt_exec::SqlRunner;
use basalt_plugin_abi::protocol::{Callback, HostCall, Input, Output, Reply, Route};
use basalt_routine::{RoutineContext, random_bytes, wait};
use basalt_runtime::Mono;
use basalt_session::retry::RetryPolicy;
use basalt_session::runner::Caller;
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{Interrupt, InterruptReason, SessionContext, session_values};

use crate::manager::PluginManager;
use crate::message::RpcRequest;
use crate::state::{Counters, Module, Service, ServicePhase};
use crate::values::{to_error, to_failure};
use crate::{host_calls, network, queries, rpc, tables};

/// The time for which a service keeps serving after a panic in a job or callback, before it is
/// recreated. The delay keeps a service that panics at once from being unavailable all the time.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of jobs of one service.
const JOBS_MAX: usize = 1_000;
/// The maximum number of idle session contexts that a module keeps.
const IDLE_CONTEXTS_MAX: usize = 64;
/// The paths that the server itself answers. All but the health checks can require a password.
pub const RESERVED_PATHS: [&str; 5] =
    ["/", "/metrics", "/health/live", "/health/ready", "/api/v1/cluster"];

/// Returns a new session context for the role of `plugin`, in the plugin's database.
///
/// # Errors
/// `42704` if the plugin or its role has been dropped.
pub fn new_context(
    manager: &PluginManager,
    plugin: &str,
    is_postgresql: bool,
) -> SqlResult<SessionContext> {
    let catalog = &manager.engine.ring()?.catalog;
    let role = catalog.users.require(&role_name(plugin))?;
    let Some(database) = catalog.plugins.get(plugin).map(|def| def.database) else {
        let message = format!("plugin \"{plugin}\" does not exist");
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    };
    let (name, superuser): (Arc<str>, _) = (role.name.as_str().into(), role.is_superuser());
    let mut settings = Settings::new(&LoginInfo { user: &name, superuser }).restricted(superuser);
    // New objects are created in the first schema.
    let schemas = if is_postgresql { [plugin, PUBLIC_SCHEMA] } else { [PUBLIC_SCHEMA, plugin] };
    let mut values = session_values(&name, 0, settings.text_style());
    settings.set_locale(catalog.databases.locale(database));
    values.database = catalog.databases.name(database).into();
    settings.set_startup("search_path", &schemas.map(basalt_types::quote_identifier).join(", "))?;
    let memory = manager.engine.detached_budget(catalog, role.id, &name);
    Ok(SessionContext {
        superuser,
        database,
        search_path: schemas.map(str::to_owned).into(),
        ..SessionContext::detached(role.id, values, settings, memory)
    })
}

fn take_context(manager: &PluginManager, module: &Module) -> SqlResult<SessionContext> {
    let idle = module.contexts.borrow_mut().pop();
    idle.map_or_else(|| new_context(manager, &module.plugin, module.is_postgresql), Ok)
}

/// Keeps `context` for another invocation, unless its settings are no longer at `version`.
fn return_context(module: &Module, context: SessionContext, version: u64) {
    let contexts = &mut *module.contexts.borrow_mut();
    if context.settings.borrow().version() == version && contexts.len() < IDLE_CONTEXTS_MAX {
        context.sequences.take();
        contexts.push(context);
    }
}

/// Runs `callback` of `service` on the fiber of `routine_context`, in its transaction.
pub fn run_inline(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    service: &Rc<Service>,
    callback: &Callback,
) -> SqlResult<Output> {
    let mut context = take_context(manager, &service.module)?;
    let version = context.settings.borrow().version();
    let result = routine_context.run_as(&mut context, |routine_context| {
        run(manager, routine_context, &service.module, service, callback)
    });
    return_context(&service.module, context, version);
    result
}

/// Runs `callback` of `service` on a new fiber, outside any session. It is canceled at `deadline`,
/// or when the service is. The future must be polled to completion.
pub async fn run_detached(
    manager: &PluginManager,
    service: &Rc<Service>,
    callback: Callback,
    deadline: Option<Mono>,
) -> SqlResult<Output> {
    let (context, engine) = (take_context(manager, &service.module)?, manager.routine_engine());
    let mut stop = service.stop_signal(&engine.spawner());
    let mut timer = deadline.map(|at| engine.deadline(at));
    let interrupt = Interrupt::default();
    let version = context.settings.borrow().version();
    let mut fiber = pin!(RoutineContext::run(engine, &interrupt, context, |routine_context| {
        routine_context.set_caller(Caller::Plugin);
        let result = run(manager, routine_context, &service.module, service, &callback);
        return_context(&service.module, routine_context.context.clone(), version);
        result
    }));
    poll_fn(|task| {
        if Pin::new(&mut stop).poll(task).is_ready() {
            interrupt.raise(InterruptReason::Shutdown);
        }
        if timer.as_mut().is_some_and(|timer| Pin::new(timer).poll(task).is_ready()) {
            interrupt.raise(InterruptReason::TimedOut);
        }
        fiber.as_mut().poll(task)
    })
    .await
}

/// Runs a `callback` that belongs to no service and may not use the database, such as a validator.
pub fn run_pure(manager: &PluginManager, module: &Module, callback: Callback) -> SqlResult<Output> {
    let refusal = "the database cannot be used from a registrar or validator";
    let mut answer = |request: HostCall| match request {
        HostCall::Info => host_calls::info(manager, None),
        HostCall::Log { level, message } => {
            host_calls::log(module, level, &message);
            Reply::Done
        }
        _ => Reply::Failed(to_failure(SqlError::new(
            SqlState::ObjectNotInPrerequisiteState,
            refusal,
        ))),
    };
    module
        .library
        .invoke(&callback, &mut answer)
        .map_err(|failure| to_error(&module.plugin, failure))
}

/// Starts the jobs that `service` has registered, if it is active.
pub fn start_jobs(manager: &PluginManager, service: &Rc<Service>) {
    if service.phase.get() != ServicePhase::Active {
        return;
    }
    let routes = &mut *service.routes.borrow_mut();
    for (handler, _) in routes.extract_if(.., |(_, route)| *route == Route::Job) {
        service.jobs.update(|jobs| jobs + 1);
        manager.engine.spawner().spawn(run_job(manager.clone(), service.clone(), handler));
    }
}

async fn run_job(manager: PluginManager, service: Rc<Service>, handler: u32) {
    let callback = Callback::Run { service: service.id, handler, input: Input::None };
    let result = run_detached(&manager, &service, callback, None).await;
    service.jobs.update(|jobs| jobs - 1);
    if let Err(error) = result
        && service.is_serving()
    {
        let (plugin, name) = (&service.module.plugin, &service.name);
        tracing::error!(plugin, service = name, %error, "background job failed; restarting the service");
        schedule_restart(&manager, &service);
    }
}

/// Has `service` recreated soon, because a panic may have left its state inconsistent.
pub fn schedule_restart(manager: &PluginManager, service: &Service) {
    service.restart_at.update(|at| at.min(manager.engine.now() + RESTART_DELAY));
}

/// Runs `callback` with the context that `routine_context` already has.
fn run(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    module: &Module,
    service: &Rc<Service>,
    callback: &Callback,
) -> SqlResult<Output> {
    let mut invocation = Invocation {
        manager,
        routine_context,
        module,
        service,
        own_transaction: None,
        is_cancelled: false,
    };
    let result = module.library.invoke(callback, &mut |request| invocation.answer(request));
    let is_panic = result.as_ref().is_err_and(|failure| failure.is_panic);
    module.counters.update(|Counters { calls, errors, panics }| Counters {
        calls: calls + 1,
        errors: errors + u64::from(result.is_err()),
        panics: panics + u64::from(is_panic),
    });
    let mut result = result.map_err(|failure| to_error(&module.plugin, failure));
    if let (true, Err(error)) = (is_panic, &result) {
        let (plugin, location) = (&module.plugin, &error.fields.detail);
        tracing::error!(plugin, service = service.name, location, "{}", error.message);
    } else if let (Err(cause), Err(_)) = (invocation.check_cancelled(), &result) {
        result = Err(cause);
    }
    if invocation.own_transaction.is_some() {
        let abandoned = SqlError::internal("the plugin has left a transaction open");
        invocation.routine_context.abort(abandoned.clone());
        return result.and(Err(abandoned));
    }
    result
}

/// The state of one callback in progress.
struct Invocation<'a, 'h> {
    manager: &'a PluginManager,
    routine_context: &'a mut RoutineContext<'h>,
    module: &'a Module,
    service: &'a Rc<Service>,
    /// The attempts of the transaction that the plugin itself has begun, if there is one.
    own_transaction: Option<RetryPolicy>,
    /// Whether the plugin has been told to unwind.
    is_cancelled: bool,
}

impl Invocation<'_, '_> {
    fn answer(&mut self, request: HostCall) -> Reply {
        let may_wait = request.may_wait();
        if may_wait && self.routine_context.charge().and_then(|()| self.check_cancelled()).is_err()
        {
            return self.cancel();
        }
        match self.execute(request) {
            Ok(reply) => reply,
            Err(_) if may_wait && self.check_cancelled().is_err() => self.cancel(),
            Err(error) => Reply::Failed(to_failure(error)),
        }
    }

    /// Returns the reply that unwinds the plugin. A plugin that catches the unwinding in a loop
    /// would never give up the thread, so each further reply is delayed.
    fn cancel(&mut self) -> Reply {
        if std::mem::replace(&mut self.is_cancelled, true) {
            self.routine_context.block_on(self.manager.pause());
        }
        Reply::Cancelled
    }

    fn check_cancelled(&self) -> SqlResult<()> {
        if self.service.phase.get() == ServicePhase::Cancelled {
            let message = format!("service \"{}\" has stopped", self.service.name);
            return Err(SqlError::new(SqlState::QueryCanceled, message));
        }
        self.routine_context.interrupt.check()
    }

    fn execute(&mut self, request: HostCall) -> SqlResult<Reply> {
        let (manager, routine_context, module) =
            (self.manager, &mut *self.routine_context, self.module);
        if routine_context.context.transaction.is_some() {
            check_repeatable(&request)?;
        }
        match request {
            HostCall::Access { table, operation, values } => {
                return tables::access(manager, routine_context, module, table, operation, values);
            }
            HostCall::Query { sql, params } => {
                return queries::query(manager, routine_context, module, &sql, params);
            }
            HostCall::OpenTable { name, key, columns } => {
                return tables::open(routine_context, module, &name, &key, &columns);
            }
            HostCall::Locate { table, key } => {
                return tables::locate(manager, routine_context, module, table, key);
            }
            HostCall::Begin => return Ok(Reply::Flag(self.begin())),
            HostCall::End { commit } => return self.end(commit).map(Reply::Flag),
            HostCall::Info => {
                return Ok(host_calls::info(manager, Some(self.service)));
            }
            HostCall::Now => return Ok(host_calls::now(routine_context)),
            HostCall::Wait { key, timeout_us } => {
                return host_calls::wait(routine_context, module, key, timeout_us);
            }
            HostCall::Authenticate { user, password } => {
                return host_calls::authenticate(manager, routine_context, &user, &password);
            }
            HostCall::Fetch(request) => return network::fetch(manager, routine_context, request),
            HostCall::Listen => return network::listen(manager, routine_context, self.service),
            HostCall::Accept => return network::accept(manager, routine_context, self.service),
            HostCall::Receive { connection, timeout_us } => {
                return network::receive(
                    manager,
                    routine_context,
                    self.service,
                    connection,
                    timeout_us,
                );
            }
            HostCall::Send { connection, bytes } => {
                return network::send(manager, routine_context, self.service, connection, bytes);
            }
            HostCall::Close { connection } => {
                network::close(manager, self.service, connection);
            }
            HostCall::Rpc { target, to, path, body, timeout_us } => {
                let (id, body) = (
                    uuid::Builder::from_random_bytes(random_bytes(routine_context.engine))
                        .into_uuid(),
                    body.into(),
                );
                let request = RpcRequest {
                    plugin: to.plugin,
                    version: to.version,
                    service: to.service,
                    path,
                    id,
                    body,
                };
                let sent = rpc::call(manager, &target, request, host_calls::timeout(timeout_us));
                return Ok(Reply::Bytes(routine_context.wait(sent)??.into()));
            }
            HostCall::Register { handler, route } => self.register(handler, route)?,
            HostCall::Unregister { handler } => {
                self.service.routes.borrow_mut().retain(|(known, _)| *known != handler);
            }
            HostCall::Log { level, message } => host_calls::log(module, level, &message),
            HostCall::Wake { key } => host_calls::wake(module, key),
            HostCall::Yield => routine_context.wait(wait::next_turn(routine_context.engine))?,
        }
        Ok(Reply::Done)
    }

    /// Begins a transaction unless one is in progress, and returns whether it did.
    fn begin(&mut self) -> bool {
        let is_new = self.routine_context.context.transaction.is_none();
        if is_new {
            self.routine_context.begin(false);
            self.own_transaction = Some(self.routine_context.retry_policy());
        }
        is_new
    }

    fn end(&mut self, commit: bool) -> SqlResult<bool> {
        let Some(mut retries) = self.own_transaction.take() else {
            return Err(SqlError::new(
                SqlState::NoActiveSqlTransaction,
                "the plugin has begun no transaction",
            ));
        };
        let is_repeated = queries::end_transaction(self.routine_context, commit, &mut retries)?;
        self.own_transaction = is_repeated.then_some(retries);
        Ok(is_repeated)
    }

    fn register(&self, handler: u32, route: Route) -> SqlResult<()> {
        let service = self.service;
        if route == Route::Job && service.jobs.get() + service.routes.borrow().len() >= JOBS_MAX {
            let message = format!("a service may have at most {JOBS_MAX} jobs and handlers");
            return Err(SqlError::new(SqlState::InsufficientResources, message));
        }
        check_route(self.manager, service, &route)?;
        service.routes.borrow_mut().retain(|(_, known)| !route.replaces(known));
        service.routes.borrow_mut().push((handler, route));
        start_jobs(self.manager, service);
        Ok(())
    }
}

/// Fails with SQLSTATE 25001 if `request` has an effect that a transaction cannot repeat or undo.
fn check_repeatable(request: &HostCall) -> SqlResult<()> {
    let effect = match request {
        HostCall::Fetch(_) => "an HTTP request",
        HostCall::Rpc { .. } => "an RPC request",
        HostCall::Register { route: Route::Job, .. } => "a background job",
        HostCall::Accept | HostCall::Receive { .. } | HostCall::Send { .. } => "a socket operation",
        _ => return Ok(()),
    };
    let message = format!("{effect} cannot be started inside a transaction");
    Err(SqlError::new(SqlState::ActiveSqlTransaction, message))
}

/// Checks that requests for `route` would reach `service`.
fn check_route(manager: &PluginManager, service: &Service, route: &Route) -> SqlResult<()> {
    let (Route::Http { path, .. } | Route::Rpc { path }) = route else { return Ok(()) };
    if !path.starts_with('/') {
        let message = format!("path \"{path}\" must start with a slash");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    let has_route = |other: &Rc<Service>| {
        other.module.plugin != service.module.plugin
            && other.find_route(|known| (known == route).then_some(())).is_some()
    };
    let is_taken =
        RESERVED_PATHS.contains(&path.as_str()) || manager.state.services().iter().any(has_route);
    if is_taken && matches!(route, Route::Http { .. }) {
        let message = format!("HTTP path \"{path}\" is used by the server or another plugin");
        return Err(SqlError::new(SqlState::DuplicateObject, message));
    }
    Ok(())
}
