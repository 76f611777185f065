//! Mirrors, with which the idle instances of a process serve the reads of a busy home.
//!
//! An instance whose sessions forward many reads copies the rows from the replica in its process,
//! the *source*, and then runs these reads itself. Like a follower, it first confirms with the
//! leader that it has every committed entry, so the reads stay strictly serializable. All reads
//! that wait share one request, whose response also carries the missing entries:
//!
//! ```text
//!   sessions         mirror                               leader and source
//!   SELECT ────────► has the log up to 67 ──────────────► holds its lease
//!   SELECT ────────►
//!   ◄── rows ─────── applies 68 to 70, runs both ◄─────── commit index 70, entries 68 to 70
//! ```
//!
//! A mirror counts for no quorum and has no files, so it can be dropped at any time. It is dropped
//! when the load ends, when memory is short, and after any failure. Its reads then go to the
//! leader, as they do whenever the mirror lags or a read might have to wait there.
//!
//! | module | contents |
//! |---|---|
//! | this one | the decision to build or to drop a mirror |
//! | `sync` | the task that loads a mirror and keeps it current |
//! | [`reads`] | the routing and execution of queries, and the handover of transactions |
//! | `inserts` | the inserts that find all their rows, and so only read |
//! | [`source`] | the part of the source and of the leader |

mod inserts;
mod limits;
pub mod reads;
pub mod source;
mod sync;

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
use basalt_cluster::health::MirrorSummary;
use basalt_cluster::topology::Instance;

use self::limits::{load_min, needs_memory, retire};
use super::message::MirrorId;
use super::state::mirror::RemoteLoad;
use crate::context::replicas::mirror::MirrorPhase;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::phase::Phase;

/// The period over which the load is measured.
const PERIOD: Duration = Duration::from_millis(250);

/// The time for which the load must call for a mirror, so that a burst does not.
const BUSY_TIME: Duration = Duration::from_secs(1);

/// The time after which a mirror without enough load is dropped.
const QUIET_TIME: Duration = Duration::from_secs(30);

/// A mirror counts as needed down to `mirror_load_min` divided by this number, because it makes
/// the reads faster.
const KEEP_DIVISOR: u32 = 4;

/// Maintains this instance's mirror and its state of other instances' ones, as part of
/// housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    source::advance(state);
    if state.followers.mirror.id.is_some() || state.replicas.mirror.is_some() {
        maintain(state);
    }
    let elapsed = state.env.now.mono.since(state.followers.demand.period_start);
    if elapsed >= PERIOD
        && let Some((group, source)) = end_period(state, elapsed)
    {
        let number = u64::from_le_bytes(state.env.random());
        let id = MirrorId { instance: state.env.instance_id(), number };
        state.followers.mirror.id = Some(id);
        state.env.spawner.spawn(sync::run(instance.clone(), id, group, source));
    }
}

/// Runs one turn of the mirror's background work.
fn maintain(state: &mut State) {
    let (now, readers) = (state.env.now.mono, &mut state.followers.mirror);
    readers.transactions.retain(|id, _| state.transactions.is_open(*id));
    if readers.idle.as_ref().is_some_and(|(_, due)| *due <= now) {
        readers.wake();
    }
    let Some(phase) = state.replicas.mirror.as_ref().map(|mirror| mirror.phase) else { return };
    // The simulator's tables are too small to fill an instance.
    let is_starved =
        || basalt_runtime::buggify!("mirror: memory is short") && (now.0 >> 20).is_multiple_of(16);
    if phase < MirrorPhase::Evicted && (needs_memory(state) || is_starved()) {
        basalt_runtime::sometimes!("mirror: evicted for lack of memory");
        retire(state, MirrorPhase::Evicted);
    }
    let Some(mirror) = &mut state.replicas.mirror else { return };
    let replica = &mut mirror.replica;
    match mirror.phase {
        MirrorPhase::Loading => {}
        MirrorPhase::Following => {
            replica.run_maintenance();
            replica.build_directories(true);
        }
        MirrorPhase::Retired | MirrorPhase::Evicted => {
            // Each running query has a pin.
            if replica.store.pins() == 0 {
                replica.discard_rows();
                mirror.phase = MirrorPhase::Freeing;
            }
        }
        MirrorPhase::Freeing => {
            replica.run_maintenance();
            if replica.store.pending_free() == 0 {
                state.replicas.mirror = None;
            }
        }
    }
}

/// Ends a period of measurement that has lasted for `elapsed`. Drops a mirror that is no longer
/// needed, or returns the replica set and the source of the mirror to build.
fn end_period(state: &mut State, elapsed: Duration) -> Option<(GroupId, InstanceId)> {
    let (now, demand) = (state.env.now.mono, &mut state.followers.demand);
    demand.period_start = now;
    let mut loads = BTreeMap::<GroupId, RemoteLoad>::new();
    for (database, load) in std::mem::take(&mut demand.loads) {
        if let Some(group) = state.replicas.home_owner(database) {
            loads.entry(group).or_default().add(load);
        }
    }
    loads.remove(&state.replicas.own_group());
    let own = state.replicas.shard.as_ref()?;
    let own_work = own.load.examined().wrapping_add(own.applied.0);
    let own_work = own_work.wrapping_sub(std::mem::replace(&mut demand.own_work, own_work));
    let trend = demand.trend;
    demand.trend = trend.saturating_sub(elapsed);
    let mirrored = state.replicas.following_mirror().map(|mirror| mirror.group.id());
    if loads.is_empty() && mirrored.is_none() {
        return None;
    }
    let percent = load_min(state)?;
    let demand = &mut state.followers.demand;
    let read_time_min = (elapsed / 100).saturating_mul(u32::try_from(percent).unwrap_or(u32::MAX));
    let is_eager = percent == 0;
    // Every mirror applies every write, so a load of mostly writes would only cost more.
    let is_worthwhile = |load: &RemoteLoad, read_time_min: Duration| {
        load.reads > 0
            && load.read_time >= read_time_min
            && (is_eager || load.reads >= load.other_statements)
    };

    if let Some(group) = mirrored {
        let load = loads.get(&group).copied().unwrap_or_default();
        let is_needed = is_worthwhile(&load, read_time_min / KEEP_DIVISOR);
        demand.trend = if is_needed { Duration::ZERO } else { trend + elapsed };
        let quiet_time = if is_eager { PERIOD } else { QUIET_TIME };
        if demand.trend >= quiet_time {
            basalt_runtime::sometimes!("mirror: dropped for lack of load");
            retire(state, MirrorPhase::Retired);
        }
        return None;
    }

    let (group, load) = loads.into_iter().max_by_key(|(_, load)| load.read_time)?;
    let is_idle = is_eager || own_work <= load.reads;
    let is_free = state.followers.mirror.id.is_none() && state.replicas.mirror.is_none();
    if !(is_worthwhile(&load, read_time_min) && is_idle && is_free) || now < demand.not_before {
        return None;
    }
    // A long query is counted only in the period in which it ends.
    demand.trend = BUSY_TIME.min(trend + elapsed.max(load.longest_read));
    if demand.trend < BUSY_TIME && !is_eager {
        return None;
    }
    let may_build = state.env.phase == Phase::Running
        && state.replicas.cluster_format() >= MirrorSummary::FORMAT
        && !needs_memory(state);
    Some((group, choose_source(state, group, is_eager).filter(|_| may_build)?))
}

/// Returns the replica of `group` in this instance's process. If there is none and the source
/// `may_be_remote`, returns any replica that is online.
fn choose_source(state: &State, group: GroupId, may_be_remote: bool) -> Option<InstanceId> {
    let (ring, own_id) = (&state.replicas.ring.as_ref()?.state, state.env.instance_id());
    let process = ring.instances.get(&own_id)?.failure_domain.process();
    let is_neighbor =
        |member: &&Instance| process.is_some() && member.failure_domain.process() == process;
    let online: Vec<&Instance> = ring.members(group).filter(|member| member.is_online()).collect();
    let remote = || {
        let spread = usize::try_from(own_id.0).ok()?.checked_rem(online.len())?;
        may_be_remote.then(|| online[spread])
    };
    online.iter().copied().find(is_neighbor).or_else(remote).map(|member| member.id)
}
