//! The requests that the coordinator of a distributed query sends to followers.
//!
//! A query that is validated at its end keeps to one replica per replica set, because only that
//! replica has its read set. If a follower fails, so does the attempt. A query on a global snapshot
//! can instead switch from a follower's copy to the leader at any time.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{GroupId, InstanceId, SqlState};
use basalt_session::Transaction;
use basalt_session::follower_reads::FollowerSnapshot;
use basalt_shard::transactions::transaction_lost;

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::context::transport::state::RpcState;
use crate::foundations::deadline::LeaderDeadline;
use crate::foundations::message::{RequestKind, ResponseKind, ShardRequest};
use crate::services::rpc::client::{call_follower, call_shard};
use crate::services::wait;
use crate::statements::follower::message::FollowerRequest;
use crate::statements::follower::state::FollowerState;

/// Sends `request` to the replica that serves `transaction` on `group`: a follower if the running
/// statement may use one, and otherwise the leader, as [`call_shard`] does.
pub async fn call_participant(
    instance: &InstanceHandle,
    transaction: &Transaction,
    group: GroupId,
    request: ShardRequest,
    deadline: impl Into<LeaderDeadline>,
) -> RpcOutcome {
    let server = {
        let state = &*instance.borrow();
        state.followers.follower_for(&state.env, &state.replicas, &state.rpc, transaction, group)
    };
    if let Some(server) = server
        && let Some(response) = Box::pin(execute(instance, transaction, server, &request)).await
    {
        return RpcOutcome::Response(response);
    }
    call_shard(instance, group, request, deadline).await
}

/// A follower that serves a transaction's requests.
#[derive(Clone, Copy)]
struct Server {
    group: GroupId,
    follower: InstanceId,
    /// The attempt that has opened the transaction there, or `None` if the request must open it.
    opened_by: Option<u64>,
}

impl FollowerState {
    /// Returns the follower for the next request of `transaction` to `group`, or `None` for the
    /// leader. The first request makes the choice.
    fn follower_for(
        &self,
        env: &Env,
        replicas: &Replicas,
        rpc: &RpcState,
        transaction: &Transaction,
        group: GroupId,
    ) -> Option<Server> {
        let followers = &mut *transaction.followers.borrow_mut();
        let policy = followers.policy()?;
        let existing = |FollowerSnapshot { follower, opened_by }| Server {
            group,
            follower,
            opened_by: Some(opened_by),
        };
        if transaction.has_global_snapshot() {
            return followers.copies.get(&group).copied().map(existing);
        }
        if !followers.is_per_statement() {
            return None;
        }
        if let Some(assigned) = followers.assigned.get(&group) {
            return assigned.map(existing);
        }
        let follower = self.preferred_followers(env, replicas, rpc, group, policy).first().copied();
        let opened_by = transaction.progress(group).attempt;
        let snapshot = follower.map(|follower| FollowerSnapshot { follower, opened_by });
        followers.assigned.insert(group, snapshot);
        follower.map(|follower| Server { group, follower, opened_by: None })
    }
}

/// Executes `request` on `server`. Returns `None` if the leader must execute it instead.
async fn execute(
    instance: &InstanceHandle,
    transaction: &Transaction,
    server: Server,
    request: &ShardRequest,
) -> Option<ResponseKind> {
    let Server { group, follower, opened_by } = server;
    let (progress, request) = (transaction.progress(group), request.clone());
    let request = FollowerRequest::Execute { transaction: progress, opened_by, request };
    let response = send(instance, transaction, group, follower, request).await;
    let followers = &mut *transaction.followers.borrow_mut();
    let is_served = response.as_ref().is_some_and(|response| match response {
        ResponseKind::Failed(error) => error.state != SqlState::SerializationFailure,
        _ => true,
    });
    if is_served {
        followers.record_use(follower);
    } else if transaction.has_global_snapshot() {
        basalt_runtime::sometimes!("follower: a global snapshot continues on the leader");
        followers.copies.remove(&group);
        return None;
    }
    Some(response.unwrap_or_else(|| ResponseKind::Failed(transaction_lost())))
}

/// Sends `request` about `transaction` to `follower`, a replica of `group`. Returns `None` if that
/// follower is down or lags.
async fn send(
    instance: &InstanceHandle,
    transaction: &Transaction,
    group: GroupId,
    follower: InstanceId,
    request: FollowerRequest,
) -> Option<ResponseKind> {
    transaction.followers.borrow_mut().contacted.insert(follower, group);
    let request = RequestKind::Follower { group, request: Box::new(request) };
    let response = call_follower(instance, follower, group, request).await;
    if response.is_none() {
        let state = &mut *instance.borrow_mut();
        state.followers.suspect(&mut state.env, follower);
    }
    response
}

/// Asks a follower of each of `groups` to prepare for a copy of the global snapshot that
/// `transaction` is about to take, if its running statement may use followers. Returns the
/// followers that are prepared.
pub async fn begin_copies(
    instance: &InstanceHandle,
    transaction: &Transaction,
    groups: &BTreeSet<GroupId>,
) -> BTreeMap<GroupId, InstanceId> {
    transaction.followers.borrow_mut().copies.clear();
    let Some(policy) = transaction.followers.borrow().policy() else { return BTreeMap::new() };
    let begin = async |group: GroupId| {
        let follower = {
            let state = &*instance.borrow();
            *state
                .followers
                .preferred_followers(&state.env, &state.replicas, &state.rpc, group, policy)
                .first()?
        };
        let request = FollowerRequest::BeginCopy { transaction: transaction.progress(group) };
        let response = send(instance, transaction, group, follower, request).await?;
        (response == ResponseKind::Done).then_some((group, follower))
    };
    wait::join(groups.iter().copied().map(begin)).await.into_iter().flatten().collect()
}

/// Has the followers that [`begin_copies`] has `prepared` copy the global snapshot of
/// `transaction`. A replica set whose follower fails to do so is read on its leader.
pub async fn finish_copies(
    instance: &InstanceHandle,
    transaction: &Transaction,
    prepared: &BTreeMap<GroupId, InstanceId>,
) {
    let finish = async |group: GroupId| {
        let (follower, progress) = (prepared[&group], transaction.progress(group));
        let request = FollowerRequest::FinishCopy { transaction: progress };
        if send(instance, transaction, group, follower, request).await == Some(ResponseKind::Done) {
            let followers = &mut *transaction.followers.borrow_mut();
            followers.has_read = true;
            followers
                .copies
                .insert(group, FollowerSnapshot { follower, opened_by: progress.attempt });
        }
    };
    wait::join(prepared.keys().copied().map(finish)).await;
}

/// Tells the other instances that hold `transaction` as followers that it has ended, without
/// waiting. One that misses the message finds out through its idle transaction check.
pub fn close(instance: &InstanceHandle, transaction: &Transaction) {
    let contacted = std::mem::take(&mut transaction.followers.borrow_mut().contacted);
    let state = instance.borrow();
    for (follower, group) in contacted.into_iter().filter(|(id, _)| *id != state.env.instance_id())
    {
        let request = FollowerRequest::Close { transaction: transaction.id() };
        let (instance, request) =
            (instance.clone(), RequestKind::Follower { group, request: Box::new(request) });
        state.env.spawner.spawn(async move {
            call_follower(&instance, follower, group, request).await;
        });
    }
}
