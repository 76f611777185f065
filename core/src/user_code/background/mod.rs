//! The rules for work that changes rows without a client: [row expiry](crate::user_code::expiry)
//! and [scheduled jobs](crate::entry::cron).
//!
//! Both run on the leader of a replica set that has their table, only in a cluster that is the
//! original of its data, and only by a time that has not jumped. A restore, a clone and a jump
//! [pause](basalt_cluster::background_pause) them until an operator acts.

pub mod state;

use std::sync::Arc;
use std::time::Duration;

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, UserId};
use basalt_cluster::background_pause::{BackgroundWork, PauseCause};
use basalt_cluster::ring_entry::RingEntry;
use basalt_routine::RoutineEngine;
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{SessionContext, session_values};
use basalt_types::schema::Expiry;

use crate::context::state::{InstanceHandle, State};
use crate::foundations::phase::Phase;
use crate::services::wait;
use crate::topology::membership::shutdown::apply_in_ring;

/// The smallest jump of the cluster's time against the monotonic clock that pauses the work, in
/// microseconds. Smaller ones are ordinary corrections of a clock.
const JUMP_MIN_US: i64 = 10_000_000;
/// The interval between attempts to record a jump in the ring.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Compares the cluster's time with the monotonic clock, and pauses all background work if it has
/// jumped ahead since the last call.
pub fn check_clock(instance: &InstanceHandle, state: &mut State) {
    let now = state.env.clock.is_agreed().then_some(state.env.now);
    let previous = std::mem::replace(&mut state.background.checked_time, now);
    let (Some(previous), Some(now)) = (previous, now) else { return };
    let elapsed_us = now.mono.since(previous.mono).as_micros() as i64;
    let jump_us = now.wall.since_2000() - previous.wall.since_2000() - elapsed_us;
    if jump_us >= JUMP_MIN_US && !std::mem::replace(&mut state.background.has_unrecorded_jump, true)
    {
        state.env.spawner.spawn(record_jump(instance.clone()));
    }
}

/// Makes the pause after a jump durable, and extends it to the instances that start later.
async fn record_jump(instance: InstanceHandle) {
    let mut recorded = Vec::new();
    loop {
        let needed =
            instance.borrow().replicas.ring.as_ref().map(|ring| ring.state.work_to_pause());
        let Some(work) = needed.into_iter().flatten().find(|work| !recorded.contains(work)) else {
            break;
        };
        let (key, value) = (work.parameter(), PauseCause::ClockJump.value(work).to_owned());
        let entry =
            RingEntry::SetConfig { key: key.to_owned(), tier: String::new(), value: Some(value) };
        // During an upgrade, the pause lasts in memory until the ring can record it.
        let may_record = instance.borrow().replicas.cluster_format() >= Expiry::PAUSED_FORMAT;
        if may_record && apply_in_ring(&instance, entry).await.is_ok() {
            basalt_runtime::sometimes!("expiry: paused by a jump of the clock");
            tracing::warn!(
                parameter = key,
                "the cluster's time has jumped ahead: background work is paused"
            );
            recorded.push(work);
        } else {
            wait::pause_for(&instance, RETRY_DELAY).await;
        }
    }
    instance.borrow_mut().background.has_unrecorded_jump = false;
}

/// Returns the reason that `work` is paused in the whole cluster, or `None` if it is not.
pub fn pause_of(state: &State, work: BackgroundWork) -> Option<PauseCause> {
    let jump = state.background.has_unrecorded_jump.then_some(PauseCause::ClockJump);
    state.replicas.ring.as_ref().and_then(|ring| ring.state.pause_of(work)).or(jump)
}

/// Returns whether this instance may do background work that is not paused. A live copy gets the
/// changes of its source, and a clock that the cluster has not confirmed could be days ahead. A clone
/// is paused only when its ring gets its identity.
pub fn may_run(state: &State) -> bool {
    let Some(ring) = &state.replicas.ring else { return false };
    let own = state.env.identity.as_ref().map(|identity| identity.cluster);
    state.env.phase == Phase::Running
        && state.replicas.caught_up
        && state.replicas.leads_own_group()
        && state.env.clock.is_agreed()
        && !ring.state.is_read_only()
        && ring.state.slots.restore.is_none()
        && !ring.state.follows_source()
        && ring.state.cluster.as_ref().map(|cluster| cluster.uuid) == own
}

/// Returns a session of `user` in `database` that has no client. Of the defaults of roles and
/// databases, it has those whose names `is_inherited` accepts.
pub fn open_session(
    engine: &dyn RoutineEngine,
    user: UserId,
    database: DatabaseId,
    is_inherited: fn(&str) -> bool,
) -> SqlResult<SessionContext> {
    let catalog = engine.ring()?.catalog.clone();
    let databases = &catalog.databases;
    let (name, superuser): (Arc<str>, _) =
        (catalog.users.name(user).into(), catalog.is_superuser(user));
    let mut settings = Settings::new(&LoginInfo { user: &name, superuser });
    for (setting, value) in catalog.users.defaults.for_session(user, database) {
        if is_inherited(&setting) {
            // As at a login, a default that is no longer valid is ignored.
            drop(settings.set_startup(&setting, &value));
        }
    }
    let mut values = session_values(&name, 0, settings.text_style());
    values.database = databases.require_id(database)?.name.as_str().into();
    settings.set_locale(databases.locale(database));
    let memory = engine.detached_budget(&catalog, user, &name);
    let session = SessionContext::detached(user, values, settings, memory);
    Ok(SessionContext { superuser, database, ..session })
}

/// Returns whether `error` goes away without an operator's action.
pub fn is_transient(error: &SqlError) -> bool {
    let is_unavailable = matches!(&error.state.code()[..2], "08" | "40" | "57");
    is_unavailable && error.state != SqlState::QueryCanceled && !error.fields.is_raised
        || error.state == SqlState::LockNotAvailable
        || error.retry_reason.is_some()
}
