//! The connections on which the instances of a live copy fetch rows from single instances of the
//! source.
//!
//! The source names each instance by its advertised address. That may be unreachable from the copy,
//! or even lead to another cluster. The request then goes to the hosts of the subscription instead,
//! which fetch the rows within their cluster.
//!
//! A connection stays open between requests. It is replaced after some time, so that the advertised
//! address is tried again.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use basalt_backup::protocol::{Description, Request};
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_catalog::replication::SubscriptionDef;
use basalt_subscriber::upstream::Upstream;
use basalt_subscriber::{SubscriberEngine, cluster_source};
use uuid::Uuid;

use super::state::SourceConnection;
use crate::context::state::InstanceHandle;
use crate::services::wait::{self, with_timeout};
use crate::topology::feed::slots::with_ring;

/// How long the source may take to respond, which is PostgreSQL's `wal_receiver_timeout`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after which a connection is replaced.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(300);
/// The interval at which an open connection checks that its subscription is unchanged.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends `request` to the source on `upstream`, and returns its response.
///
/// # Errors
/// The source's error, or `08006` if the connection is lost or the source does not respond.
pub async fn call<T: Wire>(
    instance: &InstanceHandle,
    upstream: &mut Upstream,
    request: &Request,
) -> SqlResult<T> {
    let timer = {
        let state = &mut *instance.borrow_mut();
        state.env.deadline(state.env.now.mono + RESPONSE_TIMEOUT)
    };
    let response = async { Some(cluster_source::call::<T>(upstream, request).await) };
    let timeout = || SqlError::new(SqlState::ConnectionFailure, "the publisher does not respond");
    with_timeout(response, timer).await.ok_or_else(timeout)?
}

/// Returns the subscription `oid`, unless it has been disabled or dropped.
pub fn enabled_subscription(instance: &InstanceHandle, oid: u32) -> Option<Arc<SubscriptionDef>> {
    let found = with_ring(instance, |ring| {
        ring.catalog.databases.subscriptions().find(|def| def.oid == oid && def.is_enabled).cloned()
    });
    found.ok().flatten()
}

/// The route to one instance of a subscription's source.
pub struct SourceLink<'a> {
    pub instance: &'a InstanceHandle,
    pub engine: &'a Rc<dyn SubscriberEngine>,
    pub subscription: Arc<SubscriptionDef>,
    /// The UUID of the source.
    pub cluster: Uuid,
    /// The `host:port` of the instance, or an empty string for any instance.
    pub address: &'a str,
}

impl SourceLink<'_> {
    /// Sends `request`, which must be safe to repeat, and returns its response.
    ///
    /// # Errors
    /// As [`call`].
    pub async fn call<T: Wire>(&self, request: &Request) -> SqlResult<T> {
        if let Some((connection, mut upstream)) = self.take_idle() {
            match call(self.instance, &mut upstream, request).await {
                Ok(response) => {
                    connection.upstream.replace(Some(upstream));
                    return Ok(response);
                }
                // The connection may have ended long ago.
                Err(error)
                    if matches!(
                        error.state,
                        SqlState::ConnectionFailure | SqlState::AdminShutdown
                    ) => {}
                Err(error) => return Err(error),
            }
        }
        let mut upstream = self.connect().await?;
        let response = call(self.instance, &mut upstream, request).await?;
        self.keep_open(upstream);
        Ok(response)
    }

    fn take_idle(&self) -> Option<(Rc<SourceConnection>, Upstream)> {
        let state = self.instance.borrow();
        let open = state.live_copy.source_connections.iter().filter_map(Weak::upgrade);
        let mut own = open.filter(|connection| {
            connection.subscription == (self.subscription.oid, self.subscription.revision)
                && connection.address == self.address
        });
        own.find_map(|connection| connection.upstream.take().map(|upstream| (connection, upstream)))
    }

    async fn connect(&self) -> SqlResult<Upstream> {
        if !self.address.is_empty() {
            match self.connect_directly().await {
                Err(error) if error.state != SqlState::CannotConnectNow => tracing::warn!(
                    subscription = self.subscription.name,
                    address = self.address,
                    %error,
                    "cannot use an instance of the source: its rows pass through another one"
                ),
                connected => return connected,
            }
        }
        cluster_source::connect(self.engine, &self.subscription).await
    }

    async fn connect_directly(&self) -> SqlResult<Upstream> {
        let mut upstream =
            cluster_source::connect_to(self.engine, &self.subscription, self.address).await?;
        let found: Description = call(self.instance, &mut upstream, &Request::Describe).await?;
        if found.cluster != self.cluster {
            let message = "the address belongs to another cluster";
            return Err(SqlError::new(SqlState::ConnectionFailure, message));
        }
        Ok(upstream)
    }

    /// Offers `upstream` to later requests. A task owns it, because it refers to the instance.
    fn keep_open(&self, upstream: Upstream) {
        let (oid, revision) = (self.subscription.oid, self.subscription.revision);
        let connection = Rc::new(SourceConnection {
            subscription: (oid, revision),
            address: self.address.to_owned(),
            upstream: RefCell::new(Some(upstream)),
        });
        let (state, instance) = (&mut *self.instance.borrow_mut(), self.instance.clone());
        state.live_copy.source_connections.retain(|other| other.strong_count() > 0);
        state.live_copy.source_connections.push(Rc::downgrade(&connection));
        let expires_at = state.env.now.mono + CONNECTION_LIFETIME;
        state.env.spawner.spawn(async move {
            // A request that fails does not put its connection back.
            let is_usable =
                || Rc::strong_count(&connection) > 1 || connection.upstream.borrow().is_some();
            while is_usable()
                && instance.borrow().env.now.mono < expires_at
                && enabled_subscription(&instance, oid).is_some_and(|def| def.revision == revision)
            {
                wait::pause_for(&instance, CHECK_INTERVAL).await;
            }
        });
    }
}
