//! Scheduled jobs that log the occasion for which they run, while instances fail.
//!
//! No occasion may be logged twice. Each entry must belong to a recorded run, and each run that has
//! succeeded must have an entry. After the faults, the jobs must run again.

use basalt_core::runtime::Rng;

use super::{Client, Problem, Retries, SECOND_NS, Session};
use crate::faults::{FaultArea, FaultKind};
use crate::feature::Feature;
use crate::plan::Plan;

/// The occasion is NULL if the run has been given up for lost, so that its claim has ended.
const SCHEMA: &str = "\
    create extension pg_cron; \
    create table job_tick (job text, occasion timestamptz); \
    create function tick(job text) returns void language sql as $$ \
        insert into job_tick values (job, (select max(handled_until) from cron.job_progress \
            join cron.job_run_details using (runid) where job_pid = pg_backend_pid())) $$; \
    select cron.schedule('quick', '2 seconds', $$select tick('quick')$$); \
    select cron.schedule('slow', '1 second', $$select tick('slow'), pg_sleep(1.5)$$)";
/// The statements that end the pause after a jump of the cluster's time, and bring back a position
/// that is in the future.
const RESUME: [&str; 2] =
    ["alter system reset cron.launch_active_jobs", "update cron.job set schedule = '1 seconds'"];
const COUNT_RUNS: &str = "select count(*) from cron.job_run_details where status = 'succeeded'";
const STOP: &str = "update cron.job set active = false";
const COUNT_OPEN_RUNS: &str = "select count(*) from cron.job_run_details where status = 'running'";
/// The rules, each with a query for the number of its violations.
const RULES: [(&str, &str); 3] = [
    (
        "a job has run twice for one occasion",
        "select count(occasion) - count(distinct (job, occasion)) filter (where occasion is not null) \
         from job_tick",
    ),
    (
        "a job has run without a record",
        "select greatest(0, (select count(*) from job_tick) - count(*)) from cron.job_run_details",
    ),
    (
        "a run has succeeded without its effect",
        "select greatest(0, count(*) - (select count(*) from job_tick)) from cron.job_run_details \
         where status = 'succeeded'",
    ),
];

/// Returns the client that schedules the jobs, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    plan.has(Feature::Expiry).then(|| {
        Client::new(plan, Feature::Expiry, rng, async move |mut session| {
            session.require(&session.request(SCHEMA)).await.map(drop)
        })
    })
}

/// Returns the client that checks the jobs after the faults, if `plan` has this workload.
pub fn client(plan: &Plan, rng: Rng) -> Option<Client> {
    let has_jumps = (plan.faults.iter()).any(|fault| {
        fault.kind.area() == FaultArea::Clock || fault.kind == FaultKind::ClockDaysAhead
    });
    plan.has(Feature::Expiry)
        .then(|| Client::new(plan, Feature::Expiry, rng, move |session| check(session, has_jumps)))
}

/// `has_jumps` tells whether the plan can make the cluster's time jump.
async fn check(mut session: Session, has_jumps: bool) -> Result<(), Problem> {
    while !session.is_after_faults() {
        session.sleep(SECOND_NS / 4).await?;
    }
    let (before, mut retries) = (count(&mut session, COUNT_RUNS).await?, Retries::default());
    while count(&mut session, COUNT_RUNS).await? == before {
        for statement in RESUME.iter().filter(|_| has_jumps) {
            session.require(&session.request(statement)).await?;
        }
        session.back_off(&mut retries, "for another run of a job").await?;
    }
    session.require(&session.request(STOP)).await?;
    let mut retries = Retries::default();
    while count(&mut session, COUNT_OPEN_RUNS).await? > 0 {
        if has_jumps {
            session.require(&session.request(RESUME[0])).await?;
        }
        session.back_off(&mut retries, "for the results of all runs").await?;
    }
    for (rule, query) in RULES {
        if count(&mut session, query).await? > 0 {
            return Err(Problem::Violation(rule.to_owned()));
        }
    }
    Ok(())
}

async fn count(session: &mut Session, query: &str) -> Result<u64, Problem> {
    let reply = session.require(&session.request(query)).await?;
    let number = reply.value().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Problem::Wrong(format!("{query} returned {reply}")))
}
