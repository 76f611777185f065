//! The choice of followers for a read.
//!
//! The session's own instance is nearest, followed by the instances that share the most failure
//! domain labels with it. Sessions are spread over equally near replicas, and each keeps its order,
//! so that its stale reads usually do not go back in time.

use std::cmp::Reverse;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
use basalt_cluster::topology::Instance;
use basalt_session::follower_reads::{FollowerPolicy, ReadPreference};

use super::FollowerState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::transport::state::RpcState;

/// The time for which a follower is avoided after it has failed to serve a read.
const SUSPECT_TIME: Duration = Duration::from_secs(1);

impl FollowerState {
    /// Returns the followers of `group` that a read with `policy` should try before the leader, in
    /// order.
    pub fn preferred_followers(
        &self,
        env: &Env,
        replicas: &Replicas,
        rpc: &RpcState,
        group: GroupId,
        policy: FollowerPolicy,
    ) -> Vec<InstanceId> {
        let leader = rpc.presumed_leader(replicas, group);
        let is_candidate = |id: InstanceId| match Some(id) == leader {
            true => policy.preference == ReadPreference::Any,
            false => !self.is_suspect(env, id),
        };
        let nearest = nearest_replicas(env, replicas, rpc, group, policy, is_candidate);
        nearest.into_iter().take_while(|id| Some(*id) != leader).collect()
    }

    /// Returns whether this instance is the first of the [preferred
    /// followers](FollowerState::preferred_followers) of `group`, for any policy.
    pub fn prefers_itself(&self, env: &Env, replicas: &Replicas, group: GroupId) -> bool {
        replicas.follows_group(env, group) && !self.is_suspect(env, env.instance_id())
    }

    fn is_suspect(&self, env: &Env, id: InstanceId) -> bool {
        self.suspects.get(&id).is_some_and(|until| env.now.mono < *until)
    }

    /// Records that the follower `id` is down or lags, so that reads avoid it for a while.
    pub fn suspect(&mut self, env: &mut Env, id: InstanceId) {
        basalt_runtime::sometimes!("follower: unavailable for a read");
        env.collector.metrics.follower_read_fallbacks += 1;
        let now = env.now.mono;
        self.suspects.retain(|_, until| now < *until);
        self.suspects.insert(id, now + SUSPECT_TIME);
    }
}

/// Returns the reachable replicas of `group` that satisfy `is_candidate`, nearest first.
pub fn nearest_replicas(
    env: &Env,
    replicas: &Replicas,
    rpc: &RpcState,
    group: GroupId,
    policy: FollowerPolicy,
    is_candidate: impl Fn(InstanceId) -> bool,
) -> Vec<InstanceId> {
    let Some(ring) = replicas.ring.as_ref().map(|ring| &ring.state) else {
        return Vec::new();
    };
    let own_id = env.instance_id();
    let is_reachable = |member: &Instance| match member.id == own_id {
        true => replicas.is_following(env) || replicas.leads_own_group(),
        false => member.is_online() && !rpc.reachability.is_silent(member.id),
    };
    let members = ring.members(group).filter(|member| is_reachable(member));
    let mut members: Vec<&Instance> = members.filter(|member| is_candidate(member.id)).collect();
    let offset = policy.backend_pid.cast_unsigned() as usize % members.len().max(1);
    members.rotate_left(offset);
    let labels = ring.instances.get(&own_id).map(|own| &*own.failure_domain.0);
    let shared_labels = |member: &Instance| {
        let theirs = &member.failure_domain.0;
        labels.into_iter().flatten().filter(|(key, own)| theirs.get(*key) == Some(own)).count()
    };
    members.sort_by_key(|member| (member.id != own_id, Reverse(shared_labels(member))));
    members.into_iter().map(|member| member.id).collect()
}
