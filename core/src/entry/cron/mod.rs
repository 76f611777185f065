//! Scheduled SQL: the jobs in the tables of `pg_cron`.
//!
//! The *scheduler* of a database is the leader of the first replica set that stores its `cron.job`.
//! Once per second, it reads the jobs and starts those with an [occasion](Schedule) after their
//! recorded position:
//!
//! ```text
//!   poll ─► log in as the owner ─► claim the occasion ─► run the command ─► store the result
//!                                  one serializable transaction, on cron.job_progress
//! ```
//!
//! The claim alone decides who runs an occasion, so it is harmless if a former leader still polls.
//! A new leader starts the latest occasion that was missed. A run whose instance has stopped is
//! recorded as failed and is not repeated, because its command may have committed.

mod run;
pub mod state;
mod tables;

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{DatabaseId, SqlResult};
use basalt_cluster::background_pause::BackgroundWork;
use basalt_cluster::job_activity::JobKey;
use basalt_cluster::parameters::JOB_TIME_ZONE;
use basalt_types::datetime::zone::TimeZone;
use basalt_types::datetime::{HOUR_MICROS, MINUTE_MICROS, SECOND_MICROS};
use basalt_types::extension::cron::{SCHEMA, Schedule};

use self::state::FAILED_POLLS_MAX;
use self::tables::{Job, JobTables};
use crate::context::state::{InstanceHandle, State};
use crate::services::wait;
use crate::transactions::monitor::activity::collect_from_all;
use crate::user_code::background;

/// The age in microseconds up to which a missed occasion is still run.
const CATCH_UP_US: i64 = HOUR_MICROS;
/// The number of jobs that an instance runs at once. Further ones wait.
const RUNNING_MAX: usize = 32;
/// The time for which a poll waits for runs to end so that it can start further jobs, and the
/// interval at which it checks. The remaining jobs are left to the next poll.
const START_PERIOD: Duration = Duration::from_millis(500);
const START_INTERVAL: Duration = Duration::from_millis(2);
/// The work of finding a job's last occasion, in units of rows read.
const ROWS_PER_JOB: usize = 16;

/// A job that is to run. Both times are in microseconds since 2000-01-01 UTC.
struct DueJob {
    key: JobKey,
    handled_until: i64,
    occasion: i64,
}

/// Polls the databases that this instance schedules, at the start of each second.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let now = state.env.now;
    if now.mono < state.cron.next_poll {
        return;
    }
    let rest_us = SECOND_MICROS - now.wall.since_2000().rem_euclid(SECOND_MICROS);
    state.cron.next_poll = now.mono + Duration::from_micros(rest_us.unsigned_abs());
    let scheduled = scheduled_databases(state);
    state.cron.databases.retain(|id, polled| polled.is_polling || scheduled.contains(id));
    for database in scheduled {
        if std::mem::replace(
            &mut state.cron.databases.entry(database).or_default().is_polling,
            true,
        ) {
            continue;
        }
        let instance = instance.clone();
        state.env.spawner.spawn(async move {
            let result = poll(&instance, database).await;
            end_poll(&mut instance.borrow_mut(), database, result);
        });
    }
}

fn may_start_jobs(state: &State) -> bool {
    background::may_run(state)
        && background::pause_of(state, BackgroundWork::Jobs).is_none()
        && !state.clients.is_draining()
}

/// Returns the databases whose jobs this instance may start now.
fn scheduled_databases(state: &State) -> BTreeSet<DatabaseId> {
    let Some(ring) = state.replicas.ring.as_ref().filter(|_| may_start_jobs(state)) else {
        return BTreeSet::new();
    };
    let (catalog, map) = (&ring.state.catalog, &state.replicas.bucket_map);
    let is_scheduled = |id: &DatabaseId| {
        let objects = catalog.databases.objects(*id);
        let Some(table) = objects.tables.by_name(SCHEMA, "job").filter(|_| objects.has_cron())
        else {
            return false;
        };
        let first_owner = match table.is_global() {
            true => map.global_copies().first(),
            false => map.groups_in(table.buckets()).first(),
        };
        // The owner of one of these tables could run any command as any role.
        first_owner == Some(&state.replicas.own_group())
            && objects.cron_relations().all(|table| catalog.is_superuser(table.owner))
            && !catalog.has_paused_jobs(*id)
    };
    catalog
        .databases
        .iter()
        .filter(|def| def.restore.is_none())
        .map(|def| def.id)
        .filter(is_scheduled)
        .collect()
}

/// Records the `result` of a poll, which is the IDs of the failing jobs.
fn end_poll(state: &mut State, database: DatabaseId, result: SqlResult<Vec<i64>>) {
    let polled =
        state.cron.databases.get_mut(&database).expect("a database is kept during its poll");
    polled.is_polling = false;
    match result {
        Ok(failing) => (polled.failed_polls, polled.failing_jobs) = (0, failing),
        Err(error) => {
            polled.failed_polls = polled.failed_polls.saturating_add(1);
            if polled.failed_polls == FAILED_POLLS_MAX {
                tracing::warn!(database_oid = database.0, %error, "cannot read the scheduled jobs: none of them runs");
            }
        }
    }
}

/// Starts the jobs of `database` that are due, and returns the IDs of the failing ones.
async fn poll(instance: &InstanceHandle, database: DatabaseId) -> SqlResult<Vec<i64>> {
    let tables = JobTables { instance, database };
    let jobs = tables.jobs().await?;
    terminate_removed(&instance.borrow(), database, &jobs);
    let zone = time_zone(&instance.borrow());
    let (mut failing, mut foreign, mut due) = (Vec::new(), Vec::new(), Vec::new());
    for job in &jobs {
        instance.borrow().env.charge_rows(ROWS_PER_JOB);
        wait::yield_if_slice_spent(instance).await;
        let key = JobKey { database, id: job.id };
        if job.run.is_some() && !instance.borrow().cron.running.contains_key(&key) {
            foreign.push(job);
        }
        // The triggers of `cron.job` may have been disabled while it was loaded.
        if job.handled_until.is_none() {
            tables.add_progress(job.id).await?;
        } else if job.is_active && !add_if_due(&instance.borrow(), key, job, &zone, &mut due) {
            failing.push(job.id);
        }
    }
    start_runs(instance, due).await;
    if !foreign.is_empty() {
        end_lost_runs(tables, &foreign).await?;
    }
    Ok(failing)
}

fn time_zone(state: &State) -> TimeZone {
    let name = state
        .replicas
        .ring
        .as_ref()
        .and_then(|ring| ring.state.config_value(JOB_TIME_ZONE, "").ok());
    name.and_then(|name| TimeZone::from_name(&name)).unwrap_or_else(TimeZone::utc)
}

/// Adds the active `job` to `due` if it is idle and has an occasion. Returns whether it is healthy.
fn add_if_due(
    state: &State,
    key: JobKey,
    job: &Job,
    zone: &TimeZone,
    due: &mut Vec<DueJob>,
) -> bool {
    let Ok(schedule) = Schedule::parse(&job.schedule) else { return false };
    // The poll has waited, so the clock may have jumped since it began.
    let checked = state
        .background
        .checked_time
        .filter(|_| background::pause_of(state, BackgroundWork::Jobs).is_none());
    let Some((now, handled_until)) =
        checked.map(|time| time.wall.since_2000()).zip(job.handled_until)
    else {
        return !job.has_failed;
    };
    let is_idle = job.run.is_none() && !state.cron.running.contains_key(&key);
    if is_idle
        && let Some(occasion) =
            schedule.last_occasion(handled_until.max(now - CATCH_UP_US), now, zone)
    {
        due.push(DueJob { key, handled_until, occasion });
    }
    // After the correction of a clock that was ahead, the job would be silent until that time.
    !job.has_failed && handled_until <= now + MINUTE_MICROS
}

/// Starts the `due` jobs as room for their runs becomes free, for at most [`START_PERIOD`].
async fn start_runs(instance: &InstanceHandle, mut due: Vec<DueJob>) {
    // In the order of their IDs, jobs that are always due would keep the later ones from running.
    due.sort_by_key(|job| job.handled_until);
    let deadline = instance.borrow().env.now.mono + START_PERIOD;
    for DueJob { key, occasion, .. } in due {
        while instance.borrow().cron.running.len() >= RUNNING_MAX {
            wait::pause_for(instance, START_INTERVAL).await;
            let state = &*instance.borrow();
            if state.env.now.mono >= deadline || !may_start_jobs(state) {
                return;
            }
        }
        let state = &mut *instance.borrow_mut();
        let earlier = state.cron.running.insert(key, None);
        assert!(earlier.is_none(), "only one poll at a time starts {key:?}");
        state.env.spawner.spawn(run::run(instance.clone(), key, occasion));
    }
}

/// Terminates the local runs of the jobs of `database` that are no longer among the active `jobs`.
fn terminate_removed(state: &State, database: DatabaseId, jobs: &[Job]) {
    for (key, session) in state.cron.running.iter().filter(|(key, _)| key.database == database) {
        let found = jobs.binary_search_by_key(&key.id, |job| job.id);
        if let Some(session) =
            session.as_ref().filter(|_| !found.is_ok_and(|at| jobs[at].is_active))
        {
            session.terminate();
        }
    }
}

/// Records the failure of those runs of `jobs` that no instance is working on.
async fn end_lost_runs(tables: JobTables<'_>, jobs: &[&Job]) -> SqlResult<()> {
    let (activity, unresponsive) = collect_from_all(tables.instance).await;
    for job in jobs {
        let is_running =
            activity.jobs.running.contains(&JobKey { database: tables.database, id: job.id });
        // An instance that has stopped is Offline a few seconds later, and is then not asked.
        if let Some(run) =
            job.run.filter(|run| !is_running && !unresponsive.contains(&run.instance))
        {
            basalt_runtime::sometimes!("cron: a run is lost with its instance");
            tables.end_lost_run(job.id, run.id).await?;
        }
    }
    Ok(())
}
