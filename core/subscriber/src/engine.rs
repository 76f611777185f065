//! The interface between subscriptions and their instance.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_catalog::replication::SubscriptionDef;
use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_routine::RoutineEngine;
use basalt_runtime::Completion;
use basalt_runtime::futures::Task;
use basalt_session::{Call, CommandCompletion};

use crate::state::{Subscriptions, Worker};

/// The services that subscriptions need from their instance besides those of all user code.
pub trait SubscriberEngine: RoutineEngine {
    /// Returns the state that this crate keeps in the instance.
    fn subscriptions(&self) -> Rc<RefCell<Subscriptions>>;

    /// Returns the subscriptions whose workers belong on this instance now, by OID.
    fn assigned_subscriptions(&self) -> BTreeMap<u32, Arc<SubscriptionDef>>;

    /// Passes `request` to the process, and returns the completion for its result.
    fn start_request(&self, request: &NetworkRequest) -> Completion<NetworkResult>;

    /// Executes the schema change of `call` without contacting a publisher.
    fn change_catalog<'a>(&'a self, call: &'a Call<'a>) -> Task<'a, SqlResult<CommandCompletion>>;

    /// Applies the stream of the source cluster of `worker`, until an error occurs or the worker is
    /// interrupted. With `copies_data`, the stream starts with the existing rows.
    fn copy_cluster(self: Rc<Self>, worker: &Worker, copies_data: bool) -> Task<'_, SqlResult<()>>;
}
