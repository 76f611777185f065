//! Services, and their registration.

use std::collections::HashMap;
use std::fmt;

use basalt_plugin_abi::protocol::ServiceIdentity;
use serde::de::DeserializeOwned;

use crate::{CallbackResult, PicoContext};

/// The unit of a plugin that is placed in tiers and configured. Every instance of those tiers has a
/// value of its own.
///
/// The callbacks of a plugin run one at a time, and may use the database. One that takes longer
/// than 30 seconds is canceled. After a panic in a callback or job, the service is stopped and
/// created again.
#[allow(unused_variables, reason = "the names document the parameters")]
pub trait Service {
    /// The configuration, which is deserialized from the keys under `default_configuration` in the
    /// manifest. Use `()` if there are none.
    type Config: DeserializeOwned;

    /// Starts the service, which registers its procedures, routes and jobs. An error fails
    /// `ALTER PLUGIN … ENABLE`. After a restart of the instance, the start is repeated every second
    /// until it succeeds.
    ///
    /// During an upgrade, this runs while the previous version still serves, and the upgrade may
    /// yet be abandoned.
    fn on_start(&mut self, context: &PicoContext, config: Self::Config) -> CallbackResult<()> {
        Ok(())
    }

    /// Stops the service, after its calls and jobs have ended. A crash skips it.
    fn on_stop(&mut self, context: &PicoContext) -> CallbackResult<()> {
        Ok(())
    }

    /// Applies a new configuration. New calls wait until it returns. After an error, the service is
    /// stopped, and started again with the new configuration.
    fn on_config_change(
        &mut self,
        context: &PicoContext,
        new_config: Self::Config,
        old_config: Self::Config,
    ) -> CallbackResult<()> {
        Ok(())
    }

    /// The former name of [`Service::on_replicaset_leader_change`], whose default calls it.
    fn on_leader_change(&mut self, context: &PicoContext) -> CallbackResult<()> {
        Ok(())
    }

    /// Reports that this instance's replica set has another leader. Changes in quick succession may
    /// be reported once. [`PicoContext::is_master`] tells whether the leader is this instance.
    fn on_replicaset_leader_change(&mut self, context: &PicoContext) -> CallbackResult<()> {
        self.on_leader_change(context)
    }

    /// Reports that the ring, which holds the cluster's metadata, has another leader.
    fn on_cluster_leader_change(&mut self, context: &PicoContext) -> CallbackResult<()> {
        Ok(())
    }

    /// Checks the service every five seconds. While it fails, `_pico_service_route` shows the
    /// service as `poison` on this instance, and RPC requests that have a choice go elsewhere.
    fn on_health_check(&self, context: &PicoContext) -> CallbackResult<()> {
        Ok(())
    }
}

/// A [`Service`] whose configuration is still JSON text.
pub(crate) trait AnyService {
    fn start(&mut self, context: &PicoContext, config: &str) -> CallbackResult<()>;
    fn configure(&mut self, context: &PicoContext, new: &str, old: &str) -> CallbackResult<()>;
    fn notify(&mut self, context: &PicoContext, event: Event) -> CallbackResult<()>;
}

/// A callback without arguments.
pub(crate) enum Event {
    Stop,
    ReplicasetLeaderChange,
    ClusterLeaderChange,
    HealthCheck,
}

impl<S: Service> AnyService for S {
    fn start(&mut self, context: &PicoContext, config: &str) -> CallbackResult<()> {
        self.on_start(context, parse_config(config)?)
    }

    fn configure(&mut self, context: &PicoContext, new: &str, old: &str) -> CallbackResult<()> {
        self.on_config_change(context, parse_config(new)?, parse_config(old)?)
    }

    fn notify(&mut self, context: &PicoContext, event: Event) -> CallbackResult<()> {
        match event {
            Event::Stop => self.on_stop(context),
            Event::ReplicasetLeaderChange => self.on_replicaset_leader_change(context),
            Event::ClusterLeaderChange => self.on_cluster_leader_change(context),
            Event::HealthCheck => self.on_health_check(context),
        }
    }
}

/// Parses a JSON object. An empty one also stands for `()` and `None`.
fn parse_config<C: DeserializeOwned>(text: &str) -> CallbackResult<C> {
    let object: serde_json::Value = serde_json::from_str(text)?;
    match serde_json::from_value(object) {
        Err(error) if text == "{}" => serde_json::from_str("null").map_err(|_| error.into()),
        parsed => Ok(parsed?),
    }
}

type Validator = Box<dyn Fn(&str) -> CallbackResult<()>>;

/// The name of a service and the version of its plugin.
type Key = (String, String);

/// The services of a plugin. See [`service_registrar`](crate::service_registrar).
#[derive(Default)]
pub struct ServiceRegistry {
    factories: Vec<(Key, Factory)>,
    validators: Vec<(Key, Validator)>,
}

type Factory = Box<dyn Fn() -> Box<dyn AnyService>>;

impl ServiceRegistry {
    /// Registers the service `name` of the manifest with the version `plugin_version`, which
    /// usually is `env!("CARGO_PKG_VERSION")`.
    pub fn add<S: Service + 'static>(
        &mut self,
        name: &str,
        plugin_version: &str,
        factory: fn() -> S,
    ) {
        let key = (name.to_owned(), plugin_version.to_owned());
        self.factories.push((key, Box::new(move || Box::new(factory()))));
        self.add_config_validator::<S>(name, plugin_version, |_| Ok(()));
    }

    /// Registers a check that `ALTER PLUGIN … SET` runs on a configuration before it takes effect.
    /// Without one, every configuration that can be deserialized is accepted.
    pub fn add_config_validator<S: Service>(
        &mut self,
        service_name: &str,
        plugin_version: &str,
        validator: fn(S::Config) -> CallbackResult<()>,
    ) where
        S::Config: 'static,
    {
        let key = (service_name.to_owned(), plugin_version.to_owned());
        self.validators.push((key, Box::new(move |config| validator(parse_config(config)?))));
    }

    /// Returns the name and plugin version of each service.
    pub fn dump(&self) -> Vec<(String, String)> {
        self.factories.iter().map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn create(&self, identity: &ServiceIdentity) -> CallbackResult<Box<dyn AnyService>> {
        let found = self.factories.iter().find(|(key, _)| matches(key, identity));
        Ok(found.ok_or("the service is not registered")?.1())
    }

    pub(crate) fn validate(&self, identity: &ServiceIdentity, config: &str) -> CallbackResult<()> {
        let mut own = self.validators.iter().filter(|(key, _)| matches(key, identity));
        own.try_for_each(|(_, validator)| validator(config))
    }
}

fn matches((service, version): &Key, identity: &ServiceIdentity) -> bool {
    *service == identity.service && *version == identity.version
}

type ContextValidator = fn(HashMap<String, String>) -> CallbackResult<()>;
type ParameterValidator = fn(String, String) -> CallbackResult<()>;

/// The checks of a plugin's migration parameters. See
/// [`migration_validator`](crate::migration_validator).
#[derive(Default)]
pub struct MigrationValidator {
    pub(crate) context: Option<ContextValidator>,
    pub(crate) parameter: Option<ParameterValidator>,
}

impl MigrationValidator {
    /// Sets the check of all parameters together, which runs before `MIGRATE TO`.
    pub fn set_context_validator(&mut self, context_validator_fn: ContextValidator) {
        self.context = Some(context_validator_fn);
    }

    /// Sets the check of one parameter's name and value, which runs when it is set.
    pub fn set_context_parameter_validator(&mut self, parameter_validator_fn: ParameterValidator) {
        self.parameter = Some(parameter_validator_fn);
    }
}

/// The full name of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceId(pub(crate) ServiceIdentity);

impl ServiceId {
    /// Returns the name of the plugin.
    pub fn plugin(&self) -> &str {
        &self.0.plugin
    }

    /// Returns the name of the service.
    pub fn service(&self) -> &str {
        &self.0.service
    }

    /// Returns the version of the plugin.
    pub fn version(&self) -> &str {
        &self.0.version
    }
}

impl fmt::Display for ServiceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}:v{}", self.plugin(), self.service(), self.version())
    }
}
