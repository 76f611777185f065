//! The handle through which a service registers its procedures, routes and jobs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_plugin_abi::protocol::{HostCall, Input, Output, Route, ServiceIdentity};

use crate::background::{CancellationToken, Jobs};
use crate::http::Router;
use crate::runtime::{call, unexpected};
use crate::{CallbackResult, Columns, Error, Row, ServiceId, Table, Transaction, internal, sql};

/// The time that jobs get to end when their service stops, unless it sets another.
const JOBS_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

type Handler = Rc<dyn Fn(Input) -> CallbackResult<Output>>;

/// A service's connection to its instance. Clones refer to the same service.
///
/// Whatever a service registers is removed when it stops. Registering a procedure or route again
/// replaces its handler, for example in `on_config_change`.
#[derive(Clone)]
pub struct PicoContext(Rc<Shared>);

struct Shared {
    id: ServiceId,
    handlers: RefCell<BTreeMap<u32, (Route, Handler)>>,
    last_handler: Cell<u32>,
    jobs: Jobs,
    jobs_shutdown_timeout: Cell<Duration>,
}

impl PicoContext {
    pub(crate) fn new(identity: ServiceIdentity) -> PicoContext {
        PicoContext(Rc::new(Shared {
            id: ServiceId(identity),
            handlers: RefCell::default(),
            last_handler: Cell::new(0),
            jobs: Jobs::default(),
            jobs_shutdown_timeout: Cell::new(JOBS_SHUTDOWN_TIMEOUT),
        }))
    }

    /// Returns the name of the plugin.
    pub fn plugin_name(&self) -> &str {
        self.0.id.plugin()
    }

    /// Returns the version of the plugin.
    pub fn plugin_version(&self) -> &str {
        self.0.id.version()
    }

    /// Returns the name of the service.
    pub fn service_name(&self) -> &str {
        self.0.id.service()
    }

    /// Returns the full name of the service.
    pub fn make_service_id(&self) -> ServiceId {
        self.0.id.clone()
    }

    /// Returns whether this instance currently believes that it leads its replica set. Two
    /// instances can briefly both believe it, so rely on transactions for correctness.
    pub fn is_master(&self) -> bool {
        internal::info().is_ok_and(|info| info.is_replicaset_leader)
    }

    /// Returns whether this instance currently believes that it leads the ring.
    pub fn is_raft_leader(&self) -> bool {
        internal::info().is_ok_and(|info| info.ring_leader == info.instance_id)
    }

    /// Opens the table `name`, whose primary key has the type `K`, for access to the columns of
    /// `R`.
    ///
    /// # Errors
    /// `42P01` or `42703` for a missing table or column, `42804` or `42P10` if the types do not
    /// match, or `42501` if the plugin's role may not read the columns.
    pub fn table<K: Columns, R: Row>(&self, name: &str) -> Result<Table<K, R>, Error> {
        Table::open(name)
    }

    /// Implements the procedure `name`, which a migration declares with `LANGUAGE plugin`. `body`
    /// takes its input parameters and returns its output parameters.
    ///
    /// `body` runs in a transaction, with the rules of [`sql::transaction`]. If the client has
    /// opened a transaction block, it is part of that one, which must be serializable.
    pub fn procedure<A: Columns, R: Columns>(
        &self,
        name: &str,
        body: impl Fn(&Transaction, A) -> CallbackResult<R> + 'static,
    ) -> Result<(), Error> {
        let route =
            Route::Procedure { name: name.to_owned(), inputs: A::kinds(), outputs: R::kinds() };
        let name = name.to_owned();
        let handler = move |input| {
            let Input::Arguments(values) = input else { return Err(unexpected().into()) };
            let (count, mut values) = (values.len(), values.into_iter());
            let arguments = A::take_from(&mut values).map_err(|error| {
                error.about(format_args!("argument {} of procedure {name}", count - values.len()))
            })?;
            let mut outputs = Vec::new();
            body(&Transaction::current(), arguments)?.append_to(&mut outputs);
            Ok(Output::Values(outputs))
        };
        self.register(route, handler).map(drop)
    }

    /// Returns the means of adding routes to the instance's HTTP port.
    pub fn http(&self) -> Router {
        Router(self.clone())
    }

    /// Adds the result of `callback`, in Prometheus's text format, to the instance's `/metrics`.
    pub fn register_metrics_callback(
        &self,
        callback: impl Fn() -> String + 'static,
    ) -> Result<(), Error> {
        self.register(Route::Metrics, move |_| Ok(Output::Text(callback()))).map(drop)
    }

    /// Runs `job` on a fiber of its own. It starts once the plugin is enabled and the jobs of the
    /// previous version on this instance have ended, and should return when its token is canceled.
    pub fn register_job<F: FnOnce(CancellationToken) + 'static>(
        &self,
        job: F,
    ) -> Result<(), Error> {
        self.register_tagged_job(job, "")
    }

    /// Runs `job` like [`PicoContext::register_job`], so that it can be canceled by its `tag`.
    pub fn register_tagged_job<F: FnOnce(CancellationToken) + 'static>(
        &self,
        job: F,
        tag: &str,
    ) -> Result<(), Error> {
        let (token, job) = (self.0.jobs.add(tag), Cell::new(Some(job)));
        let run = move |_| {
            job.take().into_iter().for_each(|job| token.run(job));
            Ok(Output::None)
        };
        self.register(Route::Job, run).map(drop)
    }

    /// Runs `body` as a transaction every `interval`, on the leader of each replica set. An error
    /// is logged. Use [`Table::is_local`] to divide rows among the leaders, if the service runs in
    /// the tier that stores them. The job's tag is `name`.
    pub fn leader_job(
        &self,
        name: &str,
        interval: Duration,
        body: impl Fn(&Transaction) -> CallbackResult<()> + 'static,
    ) -> Result<(), Error> {
        let (context, job_name) = (self.clone(), name.to_owned());
        let job = move |token: CancellationToken| {
            while token.wait_timeout(interval).is_err() {
                if context.is_master()
                    && let Err(error) = sql::transaction(&body)
                {
                    crate::log::write(
                        ::log::Level::Warn,
                        format!("job {job_name} failed: {error}"),
                    );
                }
            }
        };
        self.register_tagged_job(job, name)
    }

    /// Cancels the jobs with `tag`, and waits for them to return.
    ///
    /// # Errors
    /// `57014` if some are still running after `timeout`.
    pub fn cancel_tagged_jobs(&self, tag: &str, timeout: Duration) -> Result<(), Error> {
        match self.0.jobs.cancel(Some(tag), timeout).n_timeouts {
            0 => Ok(()),
            _ => Err(Error::with_sqlstate(
                "57014",
                format!("jobs with the tag \"{tag}\" did not end in time"),
            )),
        }
    }

    /// Sets the time that jobs get to return when the service stops, which is five seconds by
    /// default. After that, they are unwound.
    pub fn set_jobs_shutdown_timeout(&self, timeout: Duration) {
        self.0.jobs_shutdown_timeout.set(timeout);
    }

    pub(crate) fn jobs(&self) -> &Jobs {
        &self.0.jobs
    }

    pub(crate) fn stop_jobs(&self) {
        self.0.jobs.cancel(None, self.0.jobs_shutdown_timeout.get());
    }

    /// Makes `handler` run for `route`, and returns its number.
    pub(crate) fn register(
        &self,
        route: Route,
        handler: impl Fn(Input) -> CallbackResult<Output> + 'static,
    ) -> Result<u32, Error> {
        if !Rc::ptr_eq(&self.0, &crate::runtime::current_context()?.0) {
            return Err(Error::with_sqlstate(
                "55000",
                "only a service's own code can register its handlers",
            ));
        }
        // A call that was admitted for the previous handler then runs the new one.
        let replaced = self
            .0
            .handlers
            .borrow()
            .iter()
            .find(|(_, (known, _))| route.replaces(known))
            .map(|(n, _)| *n);
        let number =
            replaced.unwrap_or_else(|| self.0.last_handler.replace(self.0.last_handler.get() + 1));
        call(&HostCall::Register { handler: number, route: route.clone() })?;
        // The previous handler is dropped after the borrow has ended.
        let _previous = self.0.handlers.borrow_mut().insert(number, (route, Rc::new(handler)));
        Ok(number)
    }

    pub(crate) fn unregister(&self, number: u32) {
        let is_own =
            crate::runtime::current_context().is_ok_and(|current| Rc::ptr_eq(&self.0, &current.0));
        if is_own && call(&HostCall::Unregister { handler: number }).is_ok() {
            let removed = self.0.handlers.borrow_mut().remove(&number);
            drop(removed);
        }
    }

    pub(crate) fn clear_handlers(&self) {
        self.0.handlers.take();
    }

    /// Runs the handler `number`.
    pub(crate) fn run(&self, number: u32, input: Input) -> CallbackResult<Output> {
        let find = |(route, handler): &(Route, Handler)| (*route == Route::Job, handler.clone());
        let found = self.0.handlers.borrow().get(&number).map(find);
        let (is_job, handler) =
            found.ok_or_else(|| Error::with_sqlstate("55000", "the handler has been removed"))?;
        if is_job {
            self.0.handlers.borrow_mut().remove(&number);
        }
        handler(input)
    }
}
