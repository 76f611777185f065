//! The instance's implementation of [`SubscriberEngine`], and the placement of workers.
//!
//! A subscription's worker runs on the leader of the replica set that owns a bucket derived from
//! its OID.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::replication::SubscriptionDef;
use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_runtime::Completion;
use basalt_runtime::futures::Task;
use basalt_session::{Call, CommandCompletion};
use basalt_subscriber::{SubscriberEngine, Subscriptions, Worker};

use super::InstanceEngine;
use crate::context::state::InstanceHandle;
use crate::foundations::phase::Phase;
use crate::services::outbound;
use crate::statements::backup_service::live_copy;
use crate::statements::ddl;

/// Returns the engine of the subscriptions of `instance`.
pub fn engine(instance: &InstanceHandle) -> Rc<dyn SubscriberEngine> {
    Rc::new(InstanceEngine::new(instance.clone()))
}

/// Checks that the subscriptions of `instance` may contact their publishers.
///
/// # Errors
/// `55000` in a clone whose subscriptions still name the slots of its origin.
pub fn check_own_subscriptions(instance: &InstanceHandle) -> SqlResult<()> {
    let state = instance.borrow();
    if !state.replicas.is_unnamed_clone(&state.env) {
        return Ok(());
    }
    let message = "a detached cluster cannot use subscriptions until its upgrade is finalized";
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
}

impl SubscriberEngine for InstanceEngine {
    fn subscriptions(&self) -> Rc<RefCell<Subscriptions>> {
        self.instance.borrow().logical.subscriptions.clone()
    }

    fn assigned_subscriptions(&self) -> BTreeMap<u32, Arc<SubscriptionDef>> {
        let state = &*self.instance.borrow();
        let may_run = state.env.phase == Phase::Running
            && state.replicas.caught_up
            && !state.replicas.is_unnamed_clone(&state.env);
        let Some(ring) =
            state.replicas.ring.as_ref().filter(|_| may_run && state.replicas.leads_own_group())
        else {
            return BTreeMap::new();
        };
        let catalog = &ring.state.catalog;
        let is_assigned = |def: &&Arc<SubscriptionDef>| {
            // The progress table of a copy of a cluster is created by its worker, in the default
            // tier.
            let default =
                || ring.state.tiers.values().find(|tier| tier.is_default).map(|tier| tier.buckets);
            let buckets = catalog.by_id(def.progress).map(|table| table.buckets()).or_else(default);
            buckets.filter(|buckets| !buckets.is_empty()).is_some_and(|buckets| {
                // The multiplier spreads consecutive OIDs over the ranges of different replica
                // sets.
                let number = def.oid.wrapping_mul(2_654_435_761) % u32::from(buckets.count());
                state.replicas.bucket_map.owner(buckets.id(number as u16))
                    == state.replicas.own_group()
            })
        };
        let subscriptions = catalog.databases.subscriptions();
        subscriptions.filter(is_assigned).map(|def| (def.oid, def.clone())).collect()
    }

    fn start_request(&self, request: &NetworkRequest) -> Completion<NetworkResult> {
        outbound::start(&mut self.instance.borrow_mut(), request).1
    }

    fn change_catalog<'a>(&'a self, call: &'a Call<'a>) -> Task<'a, SqlResult<CommandCompletion>> {
        Box::pin(ddl::command::execute(&self.instance, call))
    }

    fn copy_cluster(self: Rc<Self>, worker: &Worker, copies_data: bool) -> Task<'_, SqlResult<()>> {
        Box::pin(async move {
            let engine: Rc<dyn SubscriberEngine> = self.clone();
            live_copy::run(&self.instance, &engine, worker, copies_data).await
        })
    }
}
