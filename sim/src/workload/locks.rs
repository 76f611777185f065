//! Clients that compete for advisory locks and row locks, and record when they had them.
//!
//! A client has certainly held a lock from the reply that granted it until it sent the release, if
//! that release succeeded. Such periods must not overlap in true time, if the modes conflict.
//! Conversely, `NOWAIT`, `SKIP LOCKED` and `pg_try_advisory_lock` may refuse a lock only while
//! another client may hold or await it. That is checked only without faults, which delay releases.
//! Two more clients deadlock and hold their locks for longer than a lease, and one cancels them.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_core::pgwire::CancelKey;
use basalt_core::pgwire::client::{self, ClientEvent};
use basalt_core::runtime::Rng;

use super::{Client, Problem, SECOND_NS, Session};
use crate::feature::Feature;
use crate::plan::Plan;

/// The number of clients that take one lock at a time. The next two run [`hold_both`].
const CLIENTS: u64 = 4;
const CANCELER: u64 = CLIENTS + 2;
/// The longest time for which [`hold_both`] keeps its locks, which exceeds their lease.
const HOLD_NS_MAX: u64 = 4 * SECOND_NS;
/// The number of advisory locks, and of rows.
const KEYS: u64 = 4;
/// How long after its reply a release may take effect, in multiples of the largest latency.
const RELEASE_HOPS: u64 = 4;
const RELEASE_NS_MIN: u64 = 5_000_000;
/// A statement that fails with 22012.
const FAILURE: &str = "select 1 / 0";
/// The row lock modes, weakest first. Two of them conflict if their indexes add up to at least
/// [`EXCLUSIVE`]. An advisory lock has the strength [`SHARED`] or [`EXCLUSIVE`].
const MODES: [&str; 4] = ["key share", "share", "no key update", "update"];
pub const SHARED: usize = 1;
pub const EXCLUSIVE: usize = 3;

/// A period in which a client held, wanted or was refused a lock.
#[derive(Clone, Copy, Debug)]
pub struct LockUse {
    pub client: u64,
    pub is_advisory: bool,
    /// The key, or `None` for a request that takes the first free row.
    pub key: Option<u64>,
    /// An index into [`MODES`].
    pub strength: usize,
    pub from_ns: u64,
    /// The end of the period, or `u64::MAX` if the release has not been confirmed.
    pub until_ns: u64,
}

impl LockUse {
    fn conflicts_with(&self, other: &LockUse) -> bool {
        self.is_advisory == other.is_advisory
            && self.key.zip(other.key).is_none_or(|(own, other)| own == other)
            && self.strength + other.strength >= EXCLUSIVE
            && self.from_ns.max(other.from_ns) <= self.until_ns.min(other.until_ns)
    }

    fn during(self, from_ns: u64, until_ns: u64) -> LockUse {
        LockUse { from_ns, until_ns, ..self }
    }
}

type History = RefCell<LockHistory>;

#[derive(Debug, Default)]
pub struct LockHistory {
    /// Whether nothing can delay a request or end a session.
    pub is_calm: bool,
    pub held: Vec<LockUse>,
    /// The periods in which a lock may have been held or awaited.
    pub claimed: Vec<LockUse>,
    pub refused: Vec<LockUse>,
    /// The connection and the start of the current request of each client in [`hold_both`].
    pub running: [Option<(CancelKey, u64)>; 2],
}

impl LockHistory {
    /// Checks the history. `release_ns` is the longest delay of a release, if there is a bound.
    pub fn check(&self, release_ns: Option<u64>) -> Result<(), String> {
        for (at, one) in self.held.iter().enumerate() {
            if let Some(other) = self.held[..at].iter().find(|other| one.conflicts_with(other)) {
                return Err(format!("conflicting locks were both held: {other:?} and {one:?}"));
            }
        }
        let Some(release_ns) = release_ns else { return Ok(()) };
        for refusal in &self.refused {
            let LockUse { from_ns, until_ns, .. } = *refusal;
            let wanted = refusal.during(from_ns.saturating_sub(release_ns), until_ns);
            let mut others = self.claimed.iter().filter(|claim| claim.client != refusal.client);
            if !others.any(|claim| claim.conflicts_with(&wanted)) {
                return Err(format!("a free lock was refused: {refusal:?}"));
            }
        }
        Ok(())
    }
}

/// Returns the client that creates the table, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let engine = if plan.has(Feature::ColdTables) { "using vinyl" } else { "" };
    let distribution = if plan.has(Feature::GlobalTables) { "distributed globally" } else { "" };
    let script = format!(
        "create table job (id int primary key, runs int) {engine} {distribution}; \
         insert into job select g, 0 from generate_series(1, {KEYS}) g"
    );
    plan.has(Feature::Locks).then(|| {
        Client::new(plan, Feature::Locks, rng, async move |mut session| {
            session.require(&session.request(&script)).await.map(drop)
        })
    })
}

/// Returns the clients of the fault phase. The last one to finish checks their history.
pub fn clients(plan: &Plan, rng: &Rng) -> Vec<Client> {
    let release_ns = (plan.faults.is_empty() && !plan.has(Feature::Buggify))
        .then(|| RELEASE_NS_MIN + RELEASE_HOPS * plan.topology.latency_ns_max());
    let think_ns = plan.chaos_ms * 1_000_000 / 200;
    let is_calm = release_ns.is_some() && plan.has(Feature::Calm);
    let history = Rc::new(RefCell::new(LockHistory { is_calm, ..LockHistory::default() }));
    let start = |client: u64| {
        let history = history.clone();
        let rng = rng.fork(&client.to_string());
        Client::new(plan, Feature::Locks, rng, async move |mut session| {
            session.think_ns = think_ns;
            while !session.is_after_faults() {
                match client {
                    0..CLIENTS => attempt(&mut session, client, &history).await?,
                    CANCELER => cancel(&mut session, &history).await?,
                    _ => hold_both(&mut session, client, &history).await?,
                }
                session.think().await?;
            }
            let checked = Rc::into_inner(history).map(|all| all.into_inner().check(release_ns));
            checked.unwrap_or(Ok(())).map_err(Problem::Violation)
        })
    };
    (0..=CANCELER).filter(|_| plan.has(Feature::Locks)).map(start).collect()
}

/// Generates a request for `lock`, whose last statement returns the key if the lock is granted, and
/// the statement that releases it. The release of a session's lock returns whether it was held.
fn statements(lock: LockUse, rng: &mut Rng) -> (String, String) {
    let mut choose = |texts: &[&'static str]| *rng.choose(texts).expect("not empty");
    let begin = choose(&["begin", "begin isolation level read committed"]);
    let begin = format!("{begin}{}", choose(&["", "; savepoint enclosing"]));
    let key = lock.key.unwrap_or_default();
    if lock.is_advisory {
        let mode = if lock.strength == SHARED { "_shared" } else { "" };
        let (begin, scope, release) = match choose(&["", "_xact"]) {
            "" => (String::new(), "", format!("select pg_advisory_unlock{mode}(0, {key})")),
            scope => (format!("{begin}; "), scope, "commit".to_owned()),
        };
        let call = format!("advisory{scope}_lock{mode}(0, {key})");
        return match choose(&["", "try"]) {
            "" => (format!("{begin}select {key} from pg_{call}"), release),
            _ => (format!("{begin}select {key} where pg_try_{call}"), release),
        };
    }
    let mode = MODES[lock.strength];
    let (rows, wait) = match lock.key {
        Some(_) => (format!("where id = {key}"), choose(&["", "nowait", "skip locked"])),
        None => ("order by id limit 1".to_owned(), "skip locked"),
    };
    let release = match lock.key.filter(|_| lock.strength > SHARED && rng.below(2) == 0) {
        Some(_) => format!("update job set runs = runs + 1 where id = {key}; commit"),
        None => "commit".to_owned(),
    };
    (format!("{begin}; select id from job {rows} for {mode} {wait}"), release)
}

/// Requests a random lock, and releases it after a while.
async fn attempt(session: &mut Session, client: u64, history: &History) -> Result<(), Problem> {
    session.connect().await?;
    let (requested_ns, rng) = (session.now_ns(), &mut session.rng);
    let is_advisory = rng.below(2) == 0;
    let strength = match is_advisory {
        true => [SHARED, EXCLUSIVE, EXCLUSIVE, EXCLUSIVE][rng.below(4) as usize],
        false => rng.below(MODES.len() as u64) as usize,
    };
    let key = (is_advisory || rng.below(3) != 0).then(|| rng.range(1, KEYS));
    let wanted =
        LockUse { client, is_advisory, key, strength, from_ns: requested_ns, until_ns: u64::MAX };
    let (acquire, release) = statements(wanted, rng);
    let reply = send(session, &acquire).await?;
    let (granted_ns, granted) = (session.now_ns(), reply.as_ref().ok().cloned().flatten());
    let granted: Option<u64> = granted.and_then(|key| key.parse().ok());
    let request = wanted.during(requested_ns, granted_ns);
    let is_answered = reply.as_ref().err().is_none_or(|reason| reason.starts_with("55P03"));
    history.borrow_mut().claimed.push(if is_answered { request } else { wanted });
    if is_answered {
        let passed = key.map_or(1..=KEYS, |key| key..=key).take_while(|key| Some(*key) != granted);
        history
            .borrow_mut()
            .refused
            .extend(passed.map(|key| LockUse { key: Some(key), ..request }));
    }
    if granted.is_none() {
        if !is_answered || release.ends_with("commit") && send(session, "rollback").await?.is_err()
        {
            session.close();
        }
        return Ok(());
    }
    // Taking the lock again and giving that up, also through an error, must leave it held.
    let again = match (acquire.split_once("; "), session.rng.below(2) == 0) {
        (Some((_, request)), true) => vec![format!("savepoint s; {request}; rollback to s")],
        (Some((_, request)), false) => {
            vec![format!("savepoint s; {request}; {FAILURE}"), "rollback to s".to_owned()]
        }
        (None, true) => vec![format!("{acquire}; {release}")],
        (None, false) => vec![FAILURE.to_owned()],
    };
    let repeats = key.is_some() && session.rng.below(2) == 0;
    for text in again.iter().filter(|_| repeats) {
        if send(session, text).await?.is_err() {
            session.close();
        }
    }
    session.think().await?;
    let (lock, released_ns) = (LockUse { key: granted, ..wanted }, session.now_ns());
    match send(session, &release).await? {
        Ok(Some(value)) if value != "t" => {
            return Err(Problem::Violation(format!("after {acquire}, {release} returned {value}")));
        }
        Ok(_) => {
            history.borrow_mut().held.push(lock.during(granted_ns, released_ns));
            history.borrow_mut().claimed.push(lock.during(granted_ns, session.now_ns()));
        }
        Err(_) => {
            history.borrow_mut().claimed.push(lock);
            session.close();
        }
    }
    Ok(())
}

/// Takes two advisory locks in the opposite order to the other such client, and keeps them.
/// These requests may wait and fail without a fault, so they bypass the checks of other requests.
async fn hold_both(session: &mut Session, client: u64, history: &History) -> Result<(), Problem> {
    session.connect().await?;
    let (own, is_calm, mut periods) = (client as usize % 2, history.borrow().is_calm, Vec::new());
    let [first, second] = [own, 1 - own].map(|key| format!("select pg_advisory_lock({key}, 0)"));
    // An instance that resumes from a pause may answer once before it notices the lost lease.
    for text in [first.as_str(), second.as_str(), "select 1", "select 1"] {
        let (Some(key), sent_ns) = (session.cancel_key(), session.now_ns()) else { break };
        history.borrow_mut().running[own] = Some((key, sent_ns));
        session.send_bytes(|out| client::query(out, text));
        let event = session.event(4 * HOLD_NS_MAX).await?;
        history.borrow_mut().running[own] = None;
        match event {
            Ok(ClientEvent::Reply(reply)) if reply.error.is_none() => {}
            Err(why) if is_calm => return Err(Problem::Unavailable(format!("{text}: {why}"))),
            _ => break,
        }
        periods.push((sent_ns, session.now_ns()));
        let is_long = text == second && !session.is_after_faults();
        let pause_ns = session.rng.below(if is_long { HOLD_NS_MAX } else { SECOND_NS / 20 });
        session.sleep(pause_ns).await?;
    }
    if let [_, (_, from_ns), (until_ns, _), _] = periods[..] {
        let (key, strength) = (Some(0), EXCLUSIVE);
        let lock = LockUse { client, is_advisory: true, key, strength, from_ns, until_ns };
        history.borrow_mut().held.push(lock);
    }
    session.close();
    Ok(())
}

/// Sends a `CancelRequest` for a waiting request of [`hold_both`] to a random instance.
async fn cancel(session: &mut Session, history: &History) -> Result<(), Problem> {
    let target = session.rng.below(2) as usize;
    let running = || history.borrow().running[target].clone();
    let before = running();
    // The request must have arrived, because an idle session ignores a cancellation.
    session.sleep(SECOND_NS * 3 / 4).await?;
    if let Some((key, _)) = before.as_ref().filter(|_| running() == before)
        && let Some(node) = session.choose_node()
        && session.dial(node, false).await
    {
        session.send_bytes(|out| client::cancel_request(out, key));
        session.sleep(SECOND_NS).await?;
        if history.borrow().is_calm && running() == before {
            return Err(Problem::Violation("a canceled request kept waiting".to_owned()));
        }
    }
    Ok(())
}

/// Sends `text` once. Returns the value of its last statement, or else why it was interrupted.
async fn send(
    session: &mut Session,
    text: &str,
) -> Result<Result<Option<String>, String>, Problem> {
    match session.send(&session.request(text)).await? {
        Ok(reply) if reply.sqlstate() != text.ends_with(FAILURE).then_some("22012") => {
            Err(Problem::Violation(format!("{text} failed with: {reply}")))
        }
        Ok(mut reply) => {
            let row = reply.results.pop().and_then(|mut result| result.rows.pop());
            Ok(Ok(row.and_then(|mut row| row.pop().flatten())))
        }
        Err(interruption) => Ok(Err(interruption.reason)),
    }
}
