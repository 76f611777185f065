//! Stops a process that was started from a copy of a running instance's data directory.
//!
//! A copy has the identity of its original, and differs from an instance that has moved only in
//! that the original is still alive. There are two lines of defense:
//!
//! 1. Before it sends any Raft message, a process whose address is not the registered one asks the
//!    registered address for its ID. This also protects a cluster of an earlier release.
//! 2. Peers [ignore a second address](crate::context::transport::address_claims) while the first
//!    one answers, and tell the duplicate. This covers a copy that cannot reach its original, and
//!    an original that returns after a copy has taken its place.
//!
//! The duplicate records the finding in its data directory. A supervisor that restarts it could
//! otherwise let it take over during the next restart of the original.

use basalt_base::GroupId;
use basalt_runtime::StopReason;
use basalt_storage::disk::DiskHandle;

use super::boot_error::BootError;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::atomic_file;
use crate::foundations::identity;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::foundations::phase::Phase;
use crate::services::rpc::client;
use crate::services::wait;

/// The number of report intervals for which a starting process waits for an answer from its
/// registered address.
const ANSWER_PERIODS: u32 = 4;

/// Fails if an earlier process has found that the data directory is a duplicate.
pub async fn check_data_directory(disk: &DiskHandle) -> Result<(), BootError> {
    match atomic_file::read(disk, identity::DUPLICATE_FILE, identity::MAX_BYTES).await? {
        Some(finding) => Err(BootError::Stop(refusal(&String::from_utf8_lossy(&finding)))),
        None => Ok(()),
    }
}

/// Fails if this instance, whose groups have just been recovered, is also running at the address
/// that the ring has for it.
pub async fn check_registered_address(instance: &InstanceHandle) -> Result<(), BootError> {
    let is_replaying = || {
        let ring = &instance.borrow().replicas.ring;
        ring.as_ref().is_some_and(|ring| ring.applied < ring.group.node().appliable())
    };
    while is_replaying() {
        wait::next_turn(instance).await;
    }
    match find_original(instance).await {
        Some(holder) => Err(BootError::Stop(record_finding(instance, &holder).await)),
        None => Ok(()),
    }
}

/// Returns this instance's registered address if another process with the same ID answers there.
/// Another member can be there if instances have exchanged their addresses.
async fn find_original(instance: &InstanceHandle) -> Option<String> {
    let (id, timeout) = {
        let env = &instance.borrow().env;
        (env.instance_id(), env.config.times.report * ANSWER_PERIODS)
    };
    // The ring's only voter commits the end of its log meanwhile. That can register the address of
    // this process, which then receives its own request.
    let former_address = || {
        let state = instance.borrow();
        state.replicas.former_address(&state.env).map(str::to_owned)
    };
    let now = || instance.borrow().env.now.mono;
    let mut deadline = now() + timeout;
    while now() < deadline && former_address().is_some() {
        // Every release answers this request with its ID.
        let request = RequestKind::RecoveryFacts;
        match client::call_instance(instance, id, GroupId::RING, request, deadline).await {
            RpcOutcome::Response(ResponseKind::RecoveryFacts(from, _)) => {
                return former_address().filter(|_| from == id);
            }
            // The process is still recovering.
            RpcOutcome::Response(_) => deadline = now() + timeout,
            RpcOutcome::NotExecuted | RpcOutcome::Unknown => {}
        }
        wait::pause(instance).await;
    }
    None
}

/// Stops this process, as part of housekeeping, if its peers report that the instance is running
/// at another address.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let Some(holder) = state.rpc.claims.own_holder().cloned() else { return };
    if state.env.phase != Phase::Running {
        return;
    }
    state.env.phase = Phase::Closing;
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        let reason = record_finding(&instance, &holder.0).await;
        instance.borrow_mut().env.stop(reason);
    });
}

/// Durably records that the instance is running at `holder`, and returns the reason to stop.
async fn record_finding(instance: &InstanceHandle, holder: &str) -> StopReason {
    basalt_runtime::sometimes!("identity: a duplicate stops");
    let (disk, finding) = {
        let env = &instance.borrow().env;
        let name = env.identity.as_ref().map_or("", |identity| &identity.name);
        (env.disk.clone(), format!("instance {name} was found running at {holder}"))
    };
    match atomic_file::write(&disk, identity::DUPLICATE_FILE, finding.clone().into()).await {
        Ok(()) => refusal(&finding),
        Err(error) => StopReason::DiskFailed(error),
    }
}

fn refusal(finding: &str) -> StopReason {
    StopReason::Unusable(format!(
        "{finding}, so this directory is a duplicate; to make copies a separate cluster, run \
         `basalt detach` on each of them; to use this directory in place of the other, stop that \
         instance permanently and remove the file `{}`",
        identity::DUPLICATE_FILE
    ))
}
