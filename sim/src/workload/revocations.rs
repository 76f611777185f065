//! A client that takes away passwords, roles, privileges and definitions, and one client on each
//! instance that tries to use them.
//!
//! Once a revocation has been acknowledged, no later attempt may succeed, however the instance is
//! cut off. Each revocation has objects of its own and is never undone, so an attempt whose reply
//! was lost can take effect at any later time without confusing the check.

use std::cell::Cell;
use std::rc::Rc;

use basalt_core::pgwire::client::Login;
use basalt_core::runtime::Rng;

use super::{Client, Problem, SECOND_NS, Session};
use crate::feature::Feature;
use crate::plan::Plan;

const REVOCATIONS: u64 = 12;
const PASSWORD: &str = "Revocable-1";
const READER: &str = "revoked_reader";
const STALE_READS: &[(&str, &str)] = &[("read_preference", "any"), ("max_staleness", "-1")];
const ATTEMPT_INTERVAL_NS: u64 = SECOND_NS / 20;

/// The SQL of one revocation.
struct Revocation {
    setup: String,
    revoke: String,
    attempt: Attempt,
}

/// The use of something that a revocation takes away.
enum Attempt {
    /// A login as this role with the original password.
    Login(String),
    /// A query of the reader that returns `old` before the revocation.
    Query(String),
}

fn revocation(plan: &Plan, number: u64) -> Revocation {
    let name = format!("revoked_{number}");
    let role = format!("create role {name} login password '{PASSWORD}'");
    let table =
        format!("create table {name} (v text primary key); insert into {name} values ('old')");
    let function = |value| {
        format!(
            "create or replace function {name}() returns text language sql as $$select '{value}'$$"
        )
    };
    let (login, read) =
        (Attempt::Login(name.clone()), Attempt::Query(format!("select v from {name}")));
    let (setup, revoke, attempt) = match (plan.seed % 6 + number) % 6 {
        0 => (role, format!("alter role {name} password 'Replaced-{number}'"), login),
        1 => (
            format!("{table}; grant select on {name} to {READER}"),
            format!("revoke all on {name} from {READER}"),
            read,
        ),
        2 => (function("old"), function("new"), Attempt::Query(format!("select {name}()"))),
        3 => (role, format!("drop role if exists {name}"), login),
        4 => (
            format!("{table}; grant select on {name} to {READER}"),
            format!("alter table {name} enable row level security"),
            read,
        ),
        _ => (
            format!(
                "create view {name} as select 'old' v; create role {name}; \
                     grant select on {name} to {name}; grant {name} to {READER}"
            ),
            format!("revoke {name} from {READER}"),
            read,
        ),
    };
    Revocation { setup, revoke, attempt }
}

/// Returns the client that creates the roles and objects, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    plan.has(Feature::Revocations).then(|| {
        let mut setup = vec![format!("create role {READER} login password '{PASSWORD}'")];
        setup.extend((0..REVOCATIONS).map(|number| revocation(plan, number).setup));
        Client::new(plan, Feature::Revocations, rng, async move |mut session| {
            session.require(&session.simple_query(&setup.join("; "))).await.map(drop)
        })
    })
}

/// Returns the clients of the fault phase.
pub fn clients(plan: &Plan, rng: &Rng) -> Vec<Client> {
    if !plan.has(Feature::Revocations) {
        return Vec::new();
    }
    let all: Rc<[Revocation]> = (0..REVOCATIONS).map(|number| revocation(plan, number)).collect();
    let acknowledged = Rc::new(Cell::new(0));
    let think_ns = plan.chaos_ms * 1_000_000 / (2 * REVOCATIONS);
    let start = |node: Option<u16>| {
        let (all, acknowledged) = (all.clone(), acknowledged.clone());
        let rng = rng.fork(&format!("{node:?}"));
        Client::new(plan, Feature::Revocations, rng, async move |mut session| match node {
            Some(node) => attempt_on(&mut session, node, &all, &acknowledged).await,
            None => {
                session.think_ns = think_ns;
                revoke(&mut session, &all, &acknowledged).await
            }
        })
    };
    (0..plan.topology.nodes.len() as u16).map(Some).chain([None]).map(start).collect()
}

/// Makes `all` revocations in order, and counts those that are `acknowledged`.
async fn revoke(
    session: &mut Session,
    all: &[Revocation],
    acknowledged: &Cell<usize>,
) -> Result<(), Problem> {
    for Revocation { revoke, .. } in all {
        session.think().await?;
        if session.is_after_faults() {
            break;
        }
        session.require(&session.request(revoke)).await?;
        acknowledged.update(|count| count + 1);
    }
    Ok(())
}

/// Keeps trying on `node` what the `acknowledged` revocations have taken away, mostly the latest.
async fn attempt_on(
    session: &mut Session,
    node: u16,
    all: &[Revocation],
    acknowledged: &Cell<usize>,
) -> Result<(), Problem> {
    while !session.is_after_faults() {
        session.sleep(ATTEMPT_INTERVAL_NS).await?;
        let age = session.rng.below(4).saturating_sub(2) as usize;
        let Some(latest) = acknowledged.get().checked_sub(1 + age) else { continue };
        let Revocation { revoke, attempt, .. } = &all[latest];
        let has_succeeded = match attempt {
            Attempt::Login(role) => {
                let is_admitted = log_in(session, node, role).await?;
                session.close();
                is_admitted
            }
            Attempt::Query(query) => {
                if !session.is_connected() && !log_in(session, node, READER).await? {
                    continue;
                }
                let reply = session.send(&session.request(query)).await?;
                reply.is_ok_and(|reply| reply.error.is_none() && reply.value() == Some("old"))
            }
        };
        if has_succeeded {
            let name = node + 1;
            return Err(Problem::Revoked(format!("n{name} ignores the acknowledged {revoke}")));
        }
    }
    Ok(())
}

/// Logs in to `node` as `role` with the original password, and returns whether that succeeds.
async fn log_in(session: &mut Session, node: u16, role: &str) -> Result<bool, Problem> {
    let login = Login { user: role, database: "basalt", password: Some(PASSWORD), nonce: "n" };
    Ok(session.dial(node, true).await && session.log_in(login, STALE_READS).await?.is_ok())
}
