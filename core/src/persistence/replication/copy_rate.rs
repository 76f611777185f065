//! Limits the rate of snapshot transfers and bucket migrations, which compete with clients for the
//! network and the disks.

use std::time::Duration;

use basalt_cluster::parameters::COPY_RATE_LIMIT;

use crate::context::state::InstanceHandle;
use crate::services::wait;

/// The longest pause, because the other side of a copy takes a long silence for a failure. Later
/// pauses make up for the rest.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Accounts for `bytes` that were just copied, and pauses for as long as the rate limit requires.
pub async fn pace(instance: &InstanceHandle, bytes: usize) {
    let pause = {
        let state = &mut *instance.borrow_mut();
        let ring = state.replicas.ring.as_ref().map(|ring| &ring.state);
        let limit = ring.map_or(0, |ring| {
            ring.tier_number(COPY_RATE_LIMIT, state.replicas.own_tier(&state.env))
        });
        let (now, due_at) = (state.env.now.mono, &mut state.replication.copy_due_at);
        if limit == 0 {
            *due_at = now;
            return;
        }
        *due_at =
            now.max(*due_at) + Duration::from_micros(bytes as u64 * 1_000_000 / (limit << 20));
        due_at.since(now).min(PAUSE_MAX)
    };
    wait::pause_for(instance, pause).await;
}
