//! The instance's implementation of [`PluginEngine`], and the passage of requests to plugins.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_base::{BucketId, GroupId, InstanceId, LogIndex, SqlResult};
use basalt_cluster::ring_entry::RingEntry;
use basalt_exec::RowSink;
use basalt_plan::Prepared;
use basalt_plugin_abi::network::{NetworkRequest, NetworkResult, Transport};
use basalt_plugin_abi::protocol::{HttpRequest, HttpResponse, Info};
use basalt_plugin_runtime::{
    BucketLocation, Delivery, PluginEngine, PluginManager, PluginRequest, PluginResponse, http,
    peer,
};
use basalt_runtime::futures::Task;
use basalt_runtime::{Completion, Mono};
use basalt_session::Interrupt;
use basalt_session::audit::LoginAttempt;
use basalt_types::Datum;

use super::InstanceEngine;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::outbound;
use crate::services::readiness;
use crate::services::rpc::{broadcast, client};
use crate::services::security::{self, passwords};

/// Returns a handle to the plugins of `instance`, whose state must not be mutably borrowed.
pub fn manager(instance: &InstanceHandle) -> PluginManager {
    let state = instance.borrow().plugins.clone();
    PluginManager::new(Rc::new(InstanceEngine::new(instance.clone())), state)
}

/// Executes the `request` of an instance.
pub async fn handle(
    instance: &InstanceHandle,
    request: PluginRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    match peer::handle(&manager(instance), request, interrupt).await {
        PluginResponse::Done => ResponseKind::Done,
        PluginResponse::Payload(payload) => ResponseKind::Payload(payload),
        PluginResponse::Failed(error) => ResponseKind::Failed(error),
        PluginResponse::NotReady => ResponseKind::NotLeader(None),
    }
}

/// Answers an HTTP request of the process, which is `None` if it could not be decoded.
pub async fn serve_http(instance: &InstanceHandle, request: Option<HttpRequest>) -> HttpResponse {
    match request {
        Some(request) if request.target == security::http::TARGET => {
            security::http::check_access(instance, &request).await
        }
        Some(request) => http::serve(&manager(instance), request).await,
        None => HttpResponse::text(400, "malformed HTTP request\n"),
    }
}

/// Converts the `outcome` of a request that [`handle`] answers.
fn delivery(outcome: RpcOutcome) -> Delivery {
    Delivery::Response(match outcome {
        RpcOutcome::Response(ResponseKind::Done) => PluginResponse::Done,
        RpcOutcome::Response(ResponseKind::Payload(payload)) => PluginResponse::Payload(payload),
        RpcOutcome::Response(ResponseKind::Failed(error)) => PluginResponse::Failed(error),
        RpcOutcome::Response(ResponseKind::NotLeader(_)) => PluginResponse::NotReady,
        RpcOutcome::NotExecuted => return Delivery::NotExecuted,
        RpcOutcome::Response(_) | RpcOutcome::Unknown => return Delivery::Unknown,
    })
}

impl PluginEngine for InstanceEngine {
    fn info(&self) -> Info {
        let state = self.instance.borrow();
        let mut info = Info {
            server_version: env!("CARGO_PKG_VERSION").to_owned(),
            tier: state.env.config.tier.clone(),
            instance_id: state.env.instance_id().0,
            address: state.env.config.address.clone(),
            is_replicaset_leader: state.replicas.leads_own_group(),
            ring_leader: state.replicas.leader_of(GroupId::RING).map_or(0, |leader| leader.0),
            ..Info::default()
        };
        if let Some(ring) = &state.replicas.ring {
            (info.ring_term, info.ring_applied) = (ring.group.term().0, ring.applied.0);
            if let Some(cluster) = &ring.state.cluster {
                (info.cluster_name, info.cluster_uuid) =
                    (cluster.name.clone(), cluster.uuid.to_string());
            }
            if let Some(own) = ring.state.instances.get(&state.env.instance_id()) {
                (info.instance_name, info.instance_uuid) = (own.name.clone(), own.uuid.to_string());
            }
            if let Some(set) = ring.state.replicasets.get(&state.replicas.own_group()) {
                (info.replicaset_name, info.replicaset_uuid) =
                    (set.name.clone(), set.uuid.to_string());
            }
        }
        info
    }

    fn is_caught_up(&self) -> bool {
        self.instance.borrow().replicas.caught_up
    }

    fn ring_applied(&self) -> LogIndex {
        self.instance.borrow().replicas.seen_ring_index()
    }

    fn wait_ring_applied(&self, index: LogIndex, deadline: Mono) -> Task<'_, bool> {
        Box::pin(readiness::wait_ring_applied(&self.instance, index, deadline))
    }

    fn propose(&self, entry: RingEntry, deadline: Mono) {
        let (instance, request) =
            (self.instance.clone(), RequestKind::Ring { entry: entry.encode() });
        self.instance.borrow().env.spawner.spawn(async move {
            client::call_leader(&instance, GroupId::RING, request, deadline).await;
        });
    }

    fn leader_of(&self, group: GroupId) -> Option<InstanceId> {
        self.instance.borrow().replicas.leader_of(group)
    }

    fn online_peers(&self) -> BTreeSet<InstanceId> {
        broadcast::online_peers(&self.instance)
    }

    fn locate(&self, bucket: BucketId) -> BucketLocation {
        let state = self.instance.borrow();
        let (buckets, own) = (&state.replicas.bucket_map, state.replicas.own_group());
        let (number, owner) = (buckets.number(bucket), buckets.owner(bucket));
        BucketLocation { number, owner, is_local: state.is_shard_leader() && owner == own }
    }

    fn send(&self, to: InstanceId, request: PluginRequest) -> Task<'_, Delivery> {
        let (instance, request) = (&self.instance, RequestKind::Plugin(Box::new(request)));
        let (own, handler, deadline) = {
            let state = instance.borrow();
            (state.env.instance_id(), state.handler, state.env.leader_wait_deadline())
        };
        Box::pin(async move {
            delivery(match to == own {
                true => RpcOutcome::Response(handler(instance, request).await),
                false => {
                    client::call_instance(instance, to, GroupId::RING, request, deadline).await
                }
            })
        })
    }

    fn send_interruptible<'a>(
        &'a self,
        to: InstanceId,
        request: PluginRequest,
        deadline: Mono,
        interrupt: &'a Interrupt,
    ) -> Task<'a, Delivery> {
        let (instance, group, request) =
            (&self.instance, GroupId::RING, RequestKind::Plugin(Box::new(request)));
        Box::pin(async move {
            client::call_instance_interruptible(instance, to, group, request, deadline, interrupt)
                .await
                .map_or(Delivery::Unknown, delivery)
        })
    }

    fn start_request(&self, request: &NetworkRequest) -> (u64, Completion<NetworkResult>) {
        outbound::start(&mut self.instance.borrow_mut(), request)
    }

    fn forget_request(&self, number: u64) {
        outbound::forget(&mut self.instance.borrow_mut(), number);
    }

    fn log_in<'a>(
        &'a self,
        attempt: &'a LoginAttempt<'a>,
        password: &'a str,
    ) -> Task<'a, SqlResult<()>> {
        Box::pin(passwords::log_in(
            &self.instance,
            attempt,
            &Transport::Plaintext,
            password,
            |_, _| Ok(()),
        ))
    }

    fn statement_memory_limit(&self) -> usize {
        self.instance.borrow().env.config.limits.statement_memory
    }

    fn try_committed_point(
        &self,
        prepared: &Prepared,
        key: &[Datum],
        sink: &mut dyn RowSink,
    ) -> bool {
        self.instance.borrow_mut().try_committed_point(prepared, key, sink)
    }
}
