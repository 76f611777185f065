//! Interleaved transactions at READ COMMITTED, in the manner of PostgreSQL's isolation tester.
//!
//! Each step sends one statement on one of two or three connections. The next step follows once
//! every connection is idle or waits for a lock. Both servers must then have completed the same
//! statements with the same results.
//!
//! After a lock wait, PostgreSQL rechecks only the locked row, whereas Basalt restarts the
//! statement. A difference is therefore accepted if PostgreSQL has Basalt's results when it
//! receives each such statement at the time of its restart. [`incidental_wait`] lists the waits of
//! PostgreSQL that Basalt does not imitate.

use std::fmt::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use basalt_sqlgen::rng::SeededRng;

use crate::connection::{Connection, QueryResponse};
use crate::fixture::{CONTENTS, Outcome, RESET, Variant, shrink};
use crate::report::Report;
use crate::template::{Rules, expand};

const SCHEDULES_PER_ROUND: u64 = 100;
const SESSIONS_MAX: usize = 3;
/// The time to wait for a response before asking the server whether the session is blocked.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The time in which Basalt releases the locks of an ended transaction on other replica sets.
const RELEASE_DELAY: Duration = Duration::from_millis(40);
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The statements that take their locks in a defined order.
const ORDERED: &[&str] = &[
    "select * from {Table} where {filter}",
    "select sum(v), total(1) from item",
    "select * from {Table} where id = {key} {lock}",
    "select * from {Table} where {filter} order by {order}{limit} {lock}",
    "select * from {Table} where allows(id) and {filter} order by {order}{limit} {lock}",
    "select s.v from (select id, v from {Table}) s where {filter} order by {order}{limit} {lock}",
    "select c.id, i.v from child c join item i on i.id = c.w where c.id <= {key} \
     order by c.id{limit} {mode} of {side}{policy}",
    "select * from item where id in (select w from child) order by id{limit} {lock}",
    "update {Table} set v = v + 1 where id = {key} returning v",
    "update {Table} set v = {key} where id = {key} and {filter}",
    "insert into item values ({key}, {key}, 0)",
    "insert into item as t values ({key}, {key}, 0) on conflict {conflict} returning *",
];
/// The statements for which it is undefined which locks they hold while they wait for another.
const UNORDERED: &[&str] = &[
    "update {Table} set v = v + 1 where {filter} returning id, v",
    "update {Table} set v = 0 where id = (select id from {Table} where v > 0 order by id limit 1 \
     for update skip locked) returning id",
    "update {Table} set {column} = {key} where id = {key}",
    "delete from {Table} where id = {key} returning v",
    "delete from {Table} where v = {key} returning id",
    "insert into child values ({key} + 5, 1, {key})",
    "insert into tag as t values ({key} + 5, 1, {key}) on conflict (w) do update set v = t.v + 1",
    "insert into tag values ({key} + 5, 1, {key}) on conflict do nothing",
    "merge into item t using (values ({key})) s (id) on t.id = s.id \
     when matched then update set v = t.v + 1 when not matched then insert values (s.id, 0, 0)",
];
const RULES: &Rules = &[
    ("Table", &["item", "item", "item", "item", "child", "tag"]),
    ("key", &["1", "1", "2", "2", "3", "5"]),
    ("column", &["id", "w"]),
    ("filter", &["true", "id >= {key}", "v <= {key}", "v = {key}"]),
    ("order", &["id", "id desc", "v, id"]),
    ("limit", &["", " limit 1", " limit 2", " limit 1 offset 1"]),
    ("lock", &["{mode}{policy}"]),
    ("mode", &["for update", "for update", "for no key update", "for share", "for key share"]),
    ("policy", &["", "", "", "", " nowait", " skip locked"]),
    ("side", &["c", "i"]),
    (
        "conflict",
        &[
            "do nothing",
            "(id) do update set v = t.v + 1",
            "(id) do update set v = excluded.v where t.v <> excluded.v",
        ],
    ),
];
const ENDS: &[&str] = &["commit", "commit", "commit", "rollback"];

#[derive(Clone)]
struct Step {
    session: usize,
    template: &'static str,
    text: String,
    is_autocommit: bool,
}

impl Step {
    fn is_end(&self) -> bool {
        ENDS.contains(&self.template)
    }
}

fn generate(rng: &mut SeededRng) -> Vec<Step> {
    let (sessions, mut steps) = (rng.between(2, SESSIONS_MAX), Vec::new());
    let autocommit_session = rng.below(3 * sessions);
    let mut add = |session, templates: &[&'static str], rng: &mut SeededRng| {
        let (template, is_autocommit) = (*rng.pick(templates), session == autocommit_session);
        steps.push(Step { session, template, text: expand(template, RULES, rng), is_autocommit });
    };
    for _ in 0..rng.between(6, 14) {
        let templates = *rng.pick(&[ORDERED, ORDERED, ORDERED, UNORDERED, UNORDERED, ENDS]);
        add(rng.below(sessions), templates, rng);
    }
    // Each pass over the sessions ends at least one transaction.
    for number in 0..sessions * sessions {
        add(number % sessions, ENDS, rng);
    }
    steps.push(Step { session: 0, template: CONTENTS, text: CONTENTS.into(), is_autocommit: true });
    steps
}

/// A step that was sent to a server.
#[derive(Clone)]
struct Event {
    step: Step,
    /// The position of the step during which the statement completed, and its outcome. `None` while
    /// the statement waits.
    completion: Option<(usize, Outcome)>,
}

impl Event {
    fn outcome(&self) -> Option<&Outcome> {
        self.completion.as_ref().map(|(_, outcome)| outcome)
    }

    fn label(&self) -> &str {
        self.outcome().map_or("waits", Outcome::label)
    }
}

struct Session {
    connection: Connection,
    pid: String,
    is_in_transaction: bool,
    /// The position of the step that has yet to complete, if any.
    pending: Option<usize>,
}

struct Server {
    admin: Connection,
    sessions: Vec<Session>,
    history: Vec<Event>,
}

impl Server {
    fn open(url: &str, settings: &str, variant: Variant, seed: u64) -> Result<Server> {
        let (mut admin, mut sessions) = (Connection::open(url)?, Vec::new());
        variant.create(&mut admin, seed)?;
        for _ in 0..SESSIONS_MAX {
            let mut connection = Connection::open(url)?;
            connection.rows("set default_transaction_isolation = 'read committed'")?;
            connection.rows(&format!("{settings}{}", variant.enter()))?;
            let pid = connection.rows("select pg_backend_pid()")?.concat().concat();
            sessions.push(Session { connection, pid, is_in_transaction: false, pending: None });
        }
        Ok(Server { admin, sessions, history: Vec::new() })
    }

    /// Ends all transactions, and restores the initial rows.
    fn reset(&mut self) -> Result<()> {
        for session in &mut self.sessions {
            session.connection.send_queries(&["rollback".into()])?;
        }
        for session in &mut self.sessions {
            if session.pending.take().is_some() {
                session.connection.read_response()?;
            }
            session.connection.read_response()?;
            session.is_in_transaction = false;
        }
        self.history.clear();
        self.admin.rows(RESET).map(drop)
    }

    /// Returns whether `step` can be sent now, and has a defined result.
    fn accepts(&self, step: &Step) -> bool {
        let session = &self.sessions[step.session];
        let is_unordered = |event: &Event| UNORDERED.contains(&event.step.template);
        let mut waiting = self.history.iter().filter(|event| event.completion.is_none());
        session.pending.is_none()
            && if step.is_end() { session.is_in_transaction } else { !waiting.any(is_unordered) }
    }

    fn send(&mut self, step: &Step) -> Result<()> {
        let session = &mut self.sessions[step.session];
        let begin = if session.is_in_transaction || step.is_autocommit { "" } else { "begin; " };
        session.connection.send_queries(&[format!("{begin}{}", step.text)])?;
        session.is_in_transaction = !step.is_end() && !step.is_autocommit;
        session.pending = Some(self.history.len());
        self.history.push(Event { step: step.clone(), completion: None });
        Ok(())
    }

    /// Collects responses until every session is idle or blocked. `expected` is the history of the
    /// other server, if it is known, and only serves to avoid needless polling.
    fn settle(&mut self, expected: &[Event]) -> Result<()> {
        let (started, now) = (Instant::now(), self.history.len() - 1);
        loop {
            for session in &mut self.sessions {
                let Some(at) = session.pending else { continue };
                let is_due = expected.get(at).is_some_and(|event| event.completion.is_some());
                let timeout = if is_due { RELEASE_DELAY } else { POLL_INTERVAL };
                if session.connection.has_response(timeout)? {
                    let outcome = Outcome::of(&session.connection.read_response()?);
                    (self.history[at].completion, session.pending) = (Some((now, outcome)), None);
                }
            }
            if self.is_settled()? {
                return Ok(());
            }
            let steps: Vec<_> = self.history.iter().map(|event| &event.step.text).collect();
            ensure!(started.elapsed() < STEP_TIMEOUT, "a session hangs after {steps:#?}");
        }
    }

    /// Returns whether all unfinished statements wait for idle transactions, directly or not.
    fn is_settled(&mut self) -> Result<bool> {
        let (mut settled, mut waits) = (Vec::new(), Vec::new());
        for Session { pid, pending, is_in_transaction, .. } in &self.sessions {
            if pending.is_some() {
                let query = format!("select unnest(pg_blocking_pids({pid}))");
                waits.push((pid, self.admin.rows(&query)?.concat()));
            } else if *is_in_transaction {
                settled.push(pid);
            }
        }
        // The members of a cycle remain, until the server detects the deadlock.
        while let Some(at) = waits.iter().position(|(_, blockers)| {
            !blockers.is_empty() && blockers.iter().all(|pid| settled.contains(&pid))
        }) {
            settled.push(waits.swap_remove(at).0);
        }
        Ok(waits.is_empty())
    }

    fn has_deadlock(&self) -> bool {
        self.history.iter().any(|event| event.label() == "40P01")
    }

    /// Returns whether the steps of `events`, in this order, have their outcomes on this server too.
    fn reproduces(&mut self, events: &[&Event]) -> Result<bool> {
        self.reset()?;
        for Event { step, .. } in events {
            if self.sessions[step.session].pending.is_some() {
                return Ok(false);
            }
            self.send(step)?;
            self.settle(&[])?;
        }
        Ok(self.history.iter().zip(events).all(|(own, other)| own.outcome() == other.outcome()))
    }
}

/// Returns the position of the last step at which the statement at position `at` can have started.
/// If the last step `closes_cycle`, an autocommit statement can have restarted as the victim.
fn last_start(history: &[Event], at: usize, closes_cycle: bool) -> usize {
    let releases_locks = |later: &usize| {
        let event = &history[*later];
        event.step.is_end()
            || matches!(event.outcome(), Some(Outcome::Failure(_)))
            || closes_cycle && history[at].step.is_autocommit && *later + 1 == history.len()
    };
    match history[at].completion {
        Some((completed, _)) => completed,
        None => (at..history.len()).rfind(releases_locks).unwrap_or(at),
    }
}

/// Returns the reason if PostgreSQL's wait at position `at` of its `history` is a side effect of
/// its row storage. `found` is the event on Basalt.
fn incidental_wait(history: &[Event], at: usize, found: &Event) -> Option<&'static str> {
    let (step, text) = (&found.step, &found.step.text);
    if history[at].completion.is_some() || found.completion.is_none() {
        return None;
    }
    let own = history[..at].iter().rev().filter(|event| event.step.session == step.session);
    let mut transaction = own.take_while(|event| !event.step.is_end() && !step.is_autocommit);
    let writes_child =
        |text: &str| text.starts_with("update child") || text.starts_with("insert into child");
    if text.contains("for key share") && (text.ends_with("skip locked") || text.ends_with("nowait"))
    {
        Some("PostgreSQL waits for a newer row version in spite of SKIP LOCKED or NOWAIT")
    } else if text.starts_with("update child set v")
        && transaction.any(|event| writes_child(&event.step.text))
    {
        Some("PostgreSQL checks the unchanged foreign key of a row that is written twice")
    } else if found.label() == "23503" && !text.contains("child") {
        Some("a foreign key check finds an unlocked child before a locked one")
    } else {
        None
    }
}

enum Verdict {
    Same,
    /// Both servers detected a deadlock. They may choose different victims.
    Deadlock,
    /// The difference has this accepted cause.
    Explained(&'static str),
    Different {
        key: String,
        transcript: String,
    },
}

struct Comparison {
    postgres: Server,
    basalt: Server,
}

impl Comparison {
    /// Runs `steps` on both servers up to the first difference, with `pause` before each.
    fn run(&mut self, steps: &[Step], pause: Duration) -> Result<Verdict> {
        let Comparison { postgres, basalt } = self;
        postgres.reset()?;
        basalt.reset()?;
        for step in steps {
            if !postgres.accepts(step) {
                continue;
            }
            std::thread::sleep(pause);
            postgres.send(step)?;
            basalt.send(step)?;
            postgres.settle(&[])?;
            basalt.settle(&postgres.history)?;
            if postgres.has_deadlock() && basalt.has_deadlock() {
                return Ok(Verdict::Deadlock);
            }
            let mut pairs = postgres.history.iter().zip(&basalt.history);
            if let Some(at) = pairs.position(|(a, b)| a.completion != b.completion) {
                let (expected, found) = (&postgres.history[at], &basalt.history[at]);
                if let Some(reason) = incidental_wait(&postgres.history, at, found) {
                    return Ok(Verdict::Explained(reason));
                }
                let (template, expected) = (found.step.template, expected.label());
                let key = format!("{} instead of {expected}: {template}", found.label());
                let different = Verdict::Different { key, transcript: self.transcript() };
                let restart =
                    Verdict::Explained("a restarted statement has the result of a serial order");
                return Ok(if self.is_due_to_restart()? { restart } else { different });
            }
        }
        Ok(Verdict::Same)
    }

    fn is_due_to_restart(&mut self) -> Result<bool> {
        let (mut history, closes_cycle) =
            (self.basalt.history.clone(), self.postgres.has_deadlock());
        // A `NOWAIT` that has failed on both servers may have met a lock that a statement held
        // before its restart. It only remains to abort its transaction.
        for (found, expected) in history.iter_mut().zip(&self.postgres.history) {
            if found.label() == "55P03" && found.completion == expected.completion {
                found.step.text = "do 'begin raise lock_not_available; end'".into();
            }
        }
        let history = &history;
        // Two statements that one commit unblocks can restart in either order.
        for direction in [1, -1] {
            let mut order: Vec<usize> = (0..history.len()).collect();
            order.sort_by_key(|at| {
                let start = last_start(history, *at, closes_cycle);
                (start, start != *at, direction * *at as isize)
            });
            let events: Vec<&Event> = order.iter().map(|at| &history[*at]).collect();
            if !order.is_sorted() && self.postgres.reproduces(&events)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn transcript(&self) -> String {
        let mut text = String::new();
        let pairs = self.postgres.history.iter().zip(&self.basalt.history);
        for (at, (expected, found)) in pairs.enumerate() {
            let describe = |event: &Event| match &event.completion {
                None => "waits".to_owned(),
                Some((completed, outcome)) if *completed == at => format!("{outcome:?}"),
                Some((completed, outcome)) => format!("waits until {completed}, {outcome:?}"),
            };
            let Step { session, text: statement, is_autocommit, .. } = &expected.step;
            let mode = if *is_autocommit { ", autocommit" } else { "" };
            let result = describe(expected);
            _ = writeln!(text, "/* {at}: session {session}{mode} */ {statement}; -- {result}");
            if expected.completion != found.completion {
                _ = writeln!(text, "-- Basalt: {}", describe(found));
            }
        }
        text
    }

    /// Returns the transcript of the shortest part of the last schedule that has the difference `key`.
    fn shrink(&mut self, key: &str, mut shortest: String) -> Result<String> {
        let steps = self.basalt.history.iter().map(|event| event.step.clone()).collect();
        shrink(steps, |fewer| match self.run(fewer, POLL_INTERVAL)? {
            Verdict::Different { key: found, transcript } if found == key => {
                shortest = transcript;
                Ok(true)
            }
            _ => Ok(false),
        })?;
        Ok(shortest)
    }
}

/// Runs one round of schedules on the servers at `urls`, which are PostgreSQL and Basalt.
pub fn run(urls: [&str; 2], variant: Variant, seed: u64, report: &mut Report) -> Result<()> {
    let mut comparison = Comparison {
        postgres: Server::open(urls[0], "set deadlock_timeout = 10; ", variant, seed)?,
        basalt: Server::open(urls[1], "", variant, seed)?,
    };
    for number in 1..=SCHEDULES_PER_ROUND {
        if report.is_finished() {
            break;
        }
        let steps = generate(&mut SeededRng::new(seed, number));
        let mut verdict = comparison.run(&steps, Duration::ZERO)?;
        if matches!(verdict, Verdict::Different { .. }) {
            // A statement may have encountered the locks of a transaction that had just ended.
            report.record_coverage("schedule that was repeated with pauses");
            verdict = comparison.run(&steps, RELEASE_DELAY)?;
        }
        report.record_statements("schedule", 1);
        let history = &comparison.basalt.history;
        if (0..history.len()).any(|at| last_start(history, at, false) != at) {
            report.record_coverage("schedule with a lock wait");
        }
        match verdict {
            Verdict::Same => {}
            Verdict::Deadlock => report.record_coverage("schedule with a deadlock"),
            Verdict::Explained(reason) => {
                report.record_explained(reason, &QueryResponse::default())
            }
            Verdict::Different { key, transcript } => report.add_schedule(&key, || {
                let (tables, enter) = (variant.definitions(seed), variant.enter());
                Ok(format!("{tables}{enter}; {RESET};\n{}", comparison.shrink(&key, transcript)?))
            })?,
        }
    }
    comparison.postgres.reset()?;
    comparison.basalt.reset()
}
