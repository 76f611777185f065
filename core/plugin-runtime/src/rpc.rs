//! The sending side of requests between services.

use std::time::Duration;

use basalt_base::{BucketId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_catalog::plugins::ServiceDef;
use basalt_cluster::RingState;
use basalt_plugin_abi::protocol::RpcTarget;
use basalt_routine::draw;
use basalt_runtime::futures::with_timeout;
use bytes::Bytes;

use crate::engine::Delivery;
use crate::manager::PluginManager;
use crate::message::{PluginRequest, PluginResponse, RpcRequest};

/// The maximum size of a request or response body, in bytes.
pub const BODY_BYTES_MAX: usize = 8 << 20;

/// Runs an RPC handler on an instance that `target` selects, at most once, and returns its
/// response.
///
/// # Errors
/// The handler's error, `42704` for an unknown target or service, `57P03` if the request could not
/// be delivered, or `08007` if the handler may have run.
pub async fn call(
    manager: &PluginManager,
    target: &RpcTarget,
    request: RpcRequest,
    timeout: Duration,
) -> SqlResult<Bytes> {
    check_size(&request.body)?;
    let deadline = manager.engine.now() + timeout;
    while manager.engine.now() < deadline {
        let chosen = choose(manager, target, &request)?;
        if let Some(to) = chosen {
            let timer = manager.engine.deadline(deadline);
            let sent =
                async { Some(manager.engine.send(to, PluginRequest::Rpc(request.clone())).await) };
            match with_timeout(sent, timer).await {
                Some(Delivery::Response(PluginResponse::Payload(body))) => return Ok(body),
                Some(Delivery::Response(PluginResponse::Failed(error))) => return Err(error),
                Some(Delivery::NotExecuted) => {}
                _ => {
                    let message = format!("no response to the RPC request \"{}\"", request.path);
                    return Err(SqlError::new(SqlState::TransactionResolutionUnknown, message));
                }
            }
        }
        manager.pause().await;
    }
    let message = format!("no instance can be reached for the RPC request \"{}\"", request.path);
    Err(SqlError::new(SqlState::CannotConnectNow, message))
}

/// Fails with SQLSTATE 54000 if `body` is too large for a message.
pub fn check_size(body: &[u8]) -> SqlResult<()> {
    if body.len() <= BODY_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("a message of {} bytes exceeds the maximum of {BODY_BYTES_MAX}", body.len());
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
}

/// Returns the tier whose buckets a service in the tier `own` means by default.
fn bucket_tier<'a>(ring: &'a RingState, own: &'a String) -> &'a String {
    let stores_rows = ring.tiers.get(own).is_some_and(|tier| tier.buckets.count() > 0);
    let default = ring.tiers.values().find(|tier| tier.is_default && !stores_rows);
    default.map_or(own, |tier| &tier.name)
}

/// Returns an instance that matches `target` and runs the service, or `None` if there is none at
/// the moment. Prefers this instance.
fn choose(
    manager: &PluginManager,
    target: &RpcTarget,
    request: &RpcRequest,
) -> SqlResult<Option<InstanceId>> {
    let ring = manager.engine.ring()?;
    let undefined =
        |what: String| SqlError::new(SqlState::UndefinedObject, format!("{what} does not exist"));
    let RpcRequest { plugin, version, service, .. } = request;
    let def = ring.catalog.plugins.get(plugin);
    let installed =
        def.and_then(|def| def.versions.get(version).or(def.enabled_version().map(|(_, v)| v)));
    let Some(ServiceDef { tiers, .. }) = installed.and_then(|v| v.services.get(service)) else {
        return Err(undefined(format!("service \"{service}\" of plugin \"{plugin}\"")));
    };
    let replicaset = match target {
        RpcTarget::Any => None,
        RpcTarget::Instance(name) => {
            let found = ring.instance_by_name(name).map(|instance| Some(instance.id));
            return found.ok_or_else(|| undefined(format!("instance \"{name}\"")));
        }
        RpcTarget::Replicaset { name, to_leader } => {
            let set = ring.replicaset_by_name(name);
            Some((set.ok_or_else(|| undefined(format!("replica set \"{name}\"")))?.id, *to_leader))
        }
        RpcTarget::Bucket { tier, bucket, to_leader } => {
            let tier = tier.as_ref().unwrap_or_else(|| bucket_tier(&ring, &manager.state.tier));
            let owner = match u16::try_from(*bucket) {
                Ok(number) if number == BucketId::GLOBAL.0 => {
                    Some(manager.engine.locate(BucketId::GLOBAL).owner)
                }
                number => number.ok().and_then(|number| ring.bucket_owner(tier, number)),
            };
            Some((
                owner.ok_or_else(|| undefined(format!("bucket {bucket} of tier \"{tier}\"")))?,
                *to_leader,
            ))
        }
    };
    if let Some((group, true)) = replicaset {
        return Ok(manager.engine.leader_of(group));
    }
    let hosts = ring.online_in(tiers).filter(|host| {
        replicaset.is_none_or(|(group, _)| host.replicaset == group)
            && !ring.is_service_failing(host.id, plugin, service)
    });
    let hosts: Vec<InstanceId> = hosts.map(|host| host.id).collect();
    drop(ring);
    let own = Some(manager.engine.instance_id()).filter(|own| hosts.contains(own));
    Ok(own.or_else(|| draw(manager.routine_engine(), |rng| rng.choose(&hosts).copied())))
}
