//! The periodic verification that each leader runs on its own replica set.
//!
//! The schedule follows the wall clock, so that it needs no state that survives a restart or a
//! leader change. Each replica set has its own offset within the interval.

use std::time::Duration;

use basalt_base::GroupId;
use basalt_cluster::parameters;

use super::coordinator::verify_replica_set;
use crate::context::state::InstanceHandle;

/// The pause after each range of buckets, which leaves most of the time to clients.
const PAUSE: Duration = Duration::from_millis(500);
/// The difference in seconds between the schedules of consecutive replica sets.
const OFFSET_SECONDS: u64 = 3_607;

/// Releases the snapshots of abandoned comparisons, and starts a scrub if one is due.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let now = state.env.now;
    state.verify.pins.retain(|_, pin| now.mono < pin.expires);
    let Some((ring, shard)) = state.replicas.ring.as_ref().zip(state.replicas.shard.as_ref())
    else {
        return;
    };
    let (interval, group) =
        (ring.state.config_number(parameters::SCRUB_INTERVAL), shard.group.id());
    let seconds = now.wall.0 / 1_000_000 + group.0 * OFFSET_SECONDS;
    let period = seconds.checked_div(interval).map(|number| (interval, number));
    let before = std::mem::replace(&mut state.verify.period, period);
    let is_due = before.zip(period).is_some_and(|(old, new)| old.0 == new.0 && old.1 < new.1);
    if is_due && state.is_shard_leader() && !state.verify.is_scrubbing {
        state.verify.is_scrubbing = true;
        state.env.spawner.spawn(run(instance.clone(), group));
    }
}

async fn run(instance: InstanceHandle, group: GroupId) {
    let report = verify_replica_set(&instance, group, PAUSE).await;
    let state = &mut *instance.borrow_mut();
    state.verify.is_scrubbing = false;
    let Ok(report) = report else { return };
    for problem in &report.problems {
        tracing::error!(problem, "scrub found damaged data");
    }
    for omission in &report.omissions {
        tracing::warn!(omission, "scrub is incomplete");
    }
    tracing::info!(rows = report.rows, "scrub finished");
    state.verify.damaged_relations = report.damaged_relations;
    state.env.collector.metrics.scrub_problems += report.problems.len() as u64;
}
