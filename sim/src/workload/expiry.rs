//! Leases that expire in the background while their holders renew them or refer to them.
//!
//! A trigger logs each deletion, and a lease has a part that is deleted with it. After the faults,
//! every lease must be either whole or logged exactly once. One that was renewed or is referenced
//! must remain, and all others must go.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_core::runtime::Rng;

use super::{Client, Problem, Retries, SECOND_NS, Session};
use crate::faults::{FaultArea, FaultKind};
use crate::feature::Feature;
use crate::plan::Plan;

const CLIENTS: u64 = 4;
/// The longest time for which a client pauses, which is longer than that between two passes.
const PAUSE_NS_MAX: u64 = 6 * SECOND_NS / 5;

const SCHEMA: &str = "\
    create table lease (id int primary key, ends timestamptz) {engine} {distribution}; {index} \
    create table lease_part (id int primary key references lease on delete cascade); \
    create table lease_pin (id int primary key references lease); \
    create table lease_log (id int, ends timestamptz) {engine}; \
    create function log_lease() returns trigger language plpgsql as \
        $$ begin insert into lease_log values (old.id, old.ends); return null; end $$; \
    create trigger logged after delete on lease for each row execute function log_lease()";
const SET_EXPIRY: &str = "alter table lease set (expires_at = 'ends')";
const INSERT: &str = "with new as (insert into lease values ({id}, now() + interval '{ms} ms') \
                      returning id) insert into lease_part select id from new";
const RENEW: &str = "update lease set ends = null where id = {id} returning id";
const PIN: &str = "insert into lease_pin values ({id}) returning id";
/// The statement that ends the leases to which a wrong clock has given a distant time.
const END_ALL: &str = "update lease set ends = '-infinity' where ends > now()";
/// The statement that ends the pause which follows a jump of the cluster's time.
const RESUME: &str = "alter system reset expiry_paused";
/// The query for the columns of a [`Census`].
const READ: &str = "select array(select id from lease)::text, array(select id from lease_part)::text, \
    array(select id from lease_log)::text, array(select id from lease_log where ends is null)::text, \
    array(select id from lease where ends is not null except select id from lease_pin)::text";

/// The IDs of the leases for which a statement has been acknowledged.
#[derive(Debug, Default)]
struct LeaseHistory {
    inserted: BTreeSet<u64>,
    renewed: BTreeSet<u64>,
    pinned: BTreeSet<u64>,
}

/// The IDs in the tables at one instant, in ascending order.
#[derive(Debug)]
struct Census {
    leases: Vec<u64>,
    parts: Vec<u64>,
    logged: Vec<u64>,
    logged_after_renewal: Vec<u64>,
    /// The leases that have yet to be deleted.
    due: Vec<u64>,
}

impl LeaseHistory {
    fn check(&self, census: &Census) -> Result<(), &'static str> {
        let all: BTreeSet<u64> = census.leases.iter().chain(&census.logged).copied().collect();
        let mut kept = self.renewed.union(&self.pinned);
        if !census.logged_after_renewal.is_empty() || !kept.all(|id| census.leases.contains(id)) {
            Err("a lease was deleted although it was renewed or is referenced")
        } else if all.len() < census.leases.len() + census.logged.len() {
            Err("the trigger has logged a deletion twice, or one that did not happen")
        } else if !self.inserted.is_subset(&all) {
            Err("a lease was deleted without its trigger")
        } else if census.parts != census.leases {
            Err("the parts differ from the leases")
        } else {
            Ok(())
        }
    }
}

type History = RefCell<LeaseHistory>;

/// Returns the client that creates the tables, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let when = |feature, text: &'static str| if plan.has(feature) { text } else { "" };
    let schema = SCHEMA
        .replace("{engine}", when(Feature::ColdTables, "using vinyl"))
        .replace("{distribution}", when(Feature::GlobalTables, "distributed globally"));
    plan.has(Feature::Expiry).then(|| {
        Client::new(plan, Feature::Expiry, rng, async move |mut session| {
            let index =
                if session.rng.below(2) == 0 { "create index on lease (ends);" } else { "" };
            let schema = format!("{}; {SET_EXPIRY}", schema.replace("{index}", index));
            session.require(&session.request(&schema)).await.map(drop)
        })
    })
}

/// Returns the clients of the fault phase. The last one to finish checks their history.
pub fn clients(plan: &Plan, rng: &Rng) -> Vec<Client> {
    let history = Rc::new(History::default());
    let has_jumps = (plan.faults.iter()).any(|fault| {
        fault.kind.area() == FaultArea::Clock || fault.kind == FaultKind::ClockDaysAhead
    });
    let start = |client: u64| {
        let history = history.clone();
        let rng = rng.fork(&client.to_string());
        Client::new(plan, Feature::Expiry, rng, move |session| {
            run(session, client, history, has_jumps)
        })
    };
    (0..CLIENTS).filter(|_| plan.has(Feature::Expiry)).map(start).collect()
}

/// Runs one client. `has_jumps` tells whether the plan can make the cluster's time jump.
async fn run(
    mut session: Session,
    client: u64,
    history: Rc<History>,
    has_jumps: bool,
) -> Result<(), Problem> {
    let mut id = client;
    while !session.is_after_faults() {
        use_lease(&mut session, id, &history).await?;
        id += CLIENTS;
    }
    let Some(history) = Rc::into_inner(history) else { return Ok(()) };
    let mut history = history.into_inner();
    await_deletions(&mut session, &history, has_jumps).await?;
    // The leases that could not be deleted must be tried again.
    session.require(&session.request("delete from lease_pin")).await?;
    history.pinned.clear();
    await_deletions(&mut session, &history, has_jumps).await
}

/// Inserts the lease `id`, and then may renew it or refer to it, before or after it has expired.
async fn use_lease(session: &mut Session, id: u64, history: &History) -> Result<(), Problem> {
    let lifetime_ms = session.rng.below(2) * session.rng.below(PAUSE_NS_MAX / 1_000_000);
    let insert = INSERT.replace("{ms}", &lifetime_ms.to_string());
    session.connect().await?;
    let is_inserted = send(session, &insert, id).await?.is_some();
    let pause_ns = 1 + session.rng.below(PAUSE_NS_MAX / 4);
    session.sleep(pause_ns).await?;
    if !is_inserted {
        return Ok(());
    }
    history.borrow_mut().inserted.insert(id);
    let statement = match session.rng.below(4) {
        0 => return Ok(()),
        1 => PIN,
        _ => RENEW,
    };
    session.connect().await?;
    if send(session, "begin", id).await?.is_none() {
        return Ok(());
    }
    let Some(has_row) = send(session, statement, id).await? else { return Ok(()) };
    // A pass that comes by now finds the row expired and locked.
    let pause_ns = 1 + session.rng.below(PAUSE_NS_MAX / 8);
    session.sleep(pause_ns).await?;
    if send(session, "commit", id).await?.is_some() && has_row {
        let LeaseHistory { renewed, pinned, .. } = &mut *history.borrow_mut();
        let kept = if statement == PIN { pinned } else { renewed };
        kept.insert(id);
    }
    Ok(())
}

/// Sends the statement `text` for the lease `id`. Returns whether it has returned a row, or `None`
/// if it has failed, in which case the connection is closed.
async fn send(session: &mut Session, text: &str, id: u64) -> Result<Option<bool>, Problem> {
    let request = session.request(&text.replace("{id}", &id.to_string()));
    if let Ok(reply) = session.send(&request).await? {
        match &reply.error {
            None => return Ok(Some(reply.value().is_some())),
            Some(error) if text == PIN && error.sqlstate == "23503" => {}
            Some(_) => return Err(Problem::Wrong(format!("{request} failed with: {reply}"))),
        }
    }
    session.close();
    Ok(None)
}

/// Checks the tables against `history` until no lease is due.
async fn await_deletions(
    session: &mut Session,
    history: &LeaseHistory,
    has_jumps: bool,
) -> Result<(), Problem> {
    let mut retries = Retries::default();
    loop {
        if has_jumps {
            session.require(&session.request(RESUME)).await?;
        }
        session.require(&session.request(END_ALL)).await?;
        let census = read_census(session).await?;
        history.check(&census).map_err(|rule| Problem::Violation(format!("{rule}: {census:?}")))?;
        if census.due.is_empty() {
            return Ok(());
        }
        session.back_off(&mut retries, &format!("to delete the leases {:?}", census.due)).await?;
    }
}

async fn read_census(session: &mut Session) -> Result<Census, Problem> {
    let reply = session.require(&session.request(READ)).await?;
    let ids = |column: usize| -> Option<Vec<u64>> {
        let text = reply.results.last()?.rows.first()?.get(column)?.as_deref()?;
        let words = text.split([',', '{', '}']).filter(|word| !word.is_empty());
        let mut ids: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        ids.sort_unstable();
        Some(ids)
    };
    let [Some(leases), Some(parts), Some(logged), Some(logged_after_renewal), Some(due)] =
        [0, 1, 2, 3, 4].map(ids)
    else {
        return Err(Problem::Wrong(format!("{READ} returned {reply}")));
    };
    Ok(Census { leases, parts, logged, logged_after_renewal, due })
}
