//! Busy tenants that change every few seconds, so that the governor keeps moving buckets by load.
//!
//! Each client increments all rows of one of its own tenants in one statement. The rows of a tenant
//! must therefore agree, and include every acknowledged increment, wherever their bucket has been.

use basalt_core::runtime::Rng;

use super::{Client, Problem, SECOND_NS, Session};
use crate::feature::Feature;
use crate::plan::Plan;

/// The value of `governor_balance_load_period`.
pub const PERIOD_SECONDS: u64 = 1;
const CLIENTS: u64 = 5;
const TENANTS_PER_CLIENT: u64 = 4;
/// The time for which a tenant stays busy.
const BUSY_NS: u64 = 4 * SECOND_NS;
const PAUSE_NS: u64 = SECOND_NS / 20;

/// Returns the client that creates the table and speeds up load balancing, if `plan` has this
/// workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let statements = [
        format!("alter system set governor_balance_load_period = {PERIOD_SECONDS}"),
        "alter system set governor_balance_load_min = 100".to_owned(),
        format!(
            "create table spot (tenant int, id int, n int default 0, primary key (tenant, id)) \
             distributed by (tenant); insert into spot (tenant, id) select t, i \
             from generate_series(0, {}) t, generate_series(1, 20) i",
            CLIENTS * TENANTS_PER_CLIENT - 1
        ),
    ];
    plan.has(Feature::HotSpots).then(|| {
        Client::new(plan, Feature::HotSpots, rng, async move |mut session| {
            for text in &statements {
                session.require(&session.request(text)).await?;
            }
            Ok(())
        })
    })
}

/// Returns the clients of the fault phase.
pub fn clients(plan: &Plan, rng: &Rng) -> Vec<Client> {
    let start = |client: u64| {
        let rng = rng.fork(&client.to_string());
        Client::new(plan, Feature::HotSpots, rng, move |session| run(session, client))
    };
    (0..CLIENTS).filter(|_| plan.has(Feature::HotSpots)).map(start).collect()
}

/// The numbers of a tenant's increments that are known to have committed, and that may have.
#[derive(Clone, Copy, Debug, Default)]
struct Increments {
    acknowledged: u64,
    possible: u64,
}

async fn run(mut session: Session, client: u64) -> Result<(), Problem> {
    let mut tenants = [Increments::default(); TENANTS_PER_CLIENT as usize];
    while !session.is_after_faults() {
        let own = session.now_ns() / BUSY_NS % TENANTS_PER_CLIENT;
        increment(&mut session, own * CLIENTS + client, &mut tenants[own as usize]).await?;
        session.sleep(PAUSE_NS).await?;
    }
    // The checks at the end of a run need buckets that are at rest.
    let stop = session.request("alter system set governor_balance_load_period = 0");
    if client == 0 {
        session.require(&stop).await?;
    }
    Ok(())
}

async fn increment(
    session: &mut Session,
    tenant: u64,
    known: &mut Increments,
) -> Result<(), Problem> {
    let request =
        session.request(&format!("update spot set n = n + 1 where tenant = {tenant} returning n"));
    session.connect().await?;
    let reply = match session.send(&request).await? {
        Ok(reply) => reply,
        Err(interruption) => {
            known.possible += u64::from(interruption.is_ambiguous);
            return Ok(());
        }
    };
    (known.acknowledged, known.possible) = (known.acknowledged + 1, known.possible + 1);
    let value = reply.value().and_then(|value| value.parse::<u64>().ok());
    let rows = reply.results.last().map_or(&[][..], |result| &result.rows[..]);
    let is_expected =
        value.is_some_and(|value| (known.acknowledged..=known.possible).contains(&value));
    if is_expected && rows.len() == 20 && rows.iter().all(|row| *row == rows[0]) {
        return Ok(());
    }
    Err(Problem::Violation(format!("after {known:?}, {request} returned {reply}")))
}
