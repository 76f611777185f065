//! A minimal in-memory database for testing the serializability check. A correct engine must pass,
//! and each planted bug must be detected within a few seeds.
//!
//! The engine uses optimistic concurrency control. A transaction works on a copy of the lists, and
//! its commit fails if a list that it read or wrote has since changed, or if a list that it found
//! missing has been created. Clients pause as they do in a fault-free simulation.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::pgwire::client::{Reply, ResultEnd};
use basalt_core::runtime::Rng;

use super::driver::tests::{done, failed, rows};
use super::*;
use crate::plan::{ClientPlan, Topology};
use crate::workload::multi_statement::{MultiStatementOp, Statement};
use crate::workload::pg::Value;
use crate::workload::{Entry, History, Op, Outcome, Response};

/// A bug to plant in the in-memory engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EngineBug {
    None,
    /// Reads are not validated at commit.
    CommitUnvalidated,
    /// Reads of missing lists are not validated, which allows phantoms.
    ForgetReadRanges,
    /// The snapshot advances before every statement, without validating earlier reads.
    RefreshBlindly,
    /// `ROLLBACK TO SAVEPOINT` does not undo any writes.
    KeepRolledBack,
}

type Lists = BTreeMap<u8, Vec<i64>>;

#[derive(Clone, Default)]
struct Session {
    lists: Lists,
    /// The number of commits that the transaction's snapshot includes.
    as_of: u64,
    /// The keys that the transaction wrote, which may include writes that were rolled back.
    written: BTreeSet<u8>,
    read: BTreeSet<u8>,
    missed: BTreeSet<u8>,
    savepoints: Vec<Lists>,
    failed: bool,
}

struct Engine {
    bug: EngineBug,
    lists: Lists,
    commits: u64,
    /// The number of the last commit that wrote each list.
    changed: BTreeMap<u8, u64>,
}

impl Engine {
    fn new(bug: EngineBug) -> Engine {
        let lists = (0..SETUP_LISTS).map(|key| (key, Vec::new())).collect();
        Engine { bug, lists, commits: 0, changed: BTreeMap::new() }
    }

    fn begin(&self) -> Session {
        Session { lists: self.lists.clone(), as_of: self.commits, ..Session::default() }
    }

    fn reply(&mut self, session: &mut Option<Session>, statement: &Statement) -> Reply {
        match (statement.sql, &mut *session) {
            ("BEGIN" | "BEGIN ISOLATION LEVEL REPEATABLE READ", _) => {
                *session = Some(self.begin());
                done("BEGIN", b'T')
            }
            (_, None) => {
                let mut alone = self.begin();
                let reply = alone.execute(statement, b'I');
                self.commit(&alone);
                reply
            }
            ("COMMIT" | "ROLLBACK", Some(ended)) => {
                let commits = statement.sql == "COMMIT" && !ended.failed;
                let is_done = commits && self.commit(ended);
                *session = None;
                match (commits, is_done) {
                    (false, _) => done("ROLLBACK", b'I'),
                    (true, true) => done("COMMIT", b'I'),
                    (true, false) => failed("40001", b'I'),
                }
            }
            (sql, Some(open)) => {
                if self.bug == EngineBug::RefreshBlindly {
                    self.refresh(open);
                }
                if sql.starts_with("ROLLBACK TO") && self.bug == EngineBug::KeepRolledBack {
                    open.failed = false;
                    return done("ROLLBACK", b'T');
                }
                open.execute(statement, b'T')
            }
        }
    }

    fn refresh(&self, session: &mut Session) {
        session.as_of = self.commits;
        let own = std::mem::replace(&mut session.lists, self.lists.clone());
        copy(&session.written, &own, &mut session.lists);
    }

    fn commit(&mut self, session: &Session) -> bool {
        let is_changed = |key: &u8| self.changed.get(key).is_some_and(|at| *at > session.as_of);
        let validates = self.bug != EngineBug::CommitUnvalidated;
        let stale_write = session.written.iter().any(is_changed);
        let stale_read = validates && session.read.iter().any(is_changed);
        let phantom = validates
            && self.bug != EngineBug::ForgetReadRanges
            && session.missed.iter().any(is_changed);
        if stale_write || (!session.written.is_empty() && (stale_read || phantom)) {
            return false;
        }
        self.commits += 1;
        copy(&session.written, &session.lists, &mut self.lists);
        self.changed.extend(session.written.iter().map(|key| (*key, self.commits)));
        true
    }
}

/// Copies the lists with the given keys from `from` to `to`, removing those that `from` lacks.
fn copy(keys: &BTreeSet<u8>, from: &Lists, to: &mut Lists) {
    for key in keys {
        match from.get(key) {
            Some(list) => to.insert(*key, list.clone()),
            None => to.remove(key),
        };
    }
}

impl Session {
    fn execute(&mut self, statement: &Statement, status: u8) -> Reply {
        let number = |at: usize| match statement.parameters.get(at) {
            Some(Value::Number(number)) => *number as u8,
            other => panic!("parameter {at} is {other:?}"),
        };
        let elements = || -> Vec<i64> {
            match statement.parameters.last() {
                Some(Value::Text(text)) => {
                    text[1..].split(',').map(|e| e.parse().unwrap()).collect()
                }
                other => panic!("the elements are {other:?}"),
            }
        };
        let element = || elements()[0];
        match statement.sql {
            "ROLLBACK TO SAVEPOINT here" => {
                self.lists = self.savepoints.last().cloned().expect("a savepoint exists");
                self.failed = false;
                done("ROLLBACK", status)
            }
            _ if self.failed => failed("25P02", b'E'),
            "SAVEPOINT here" => {
                self.savepoints.push(self.lists.clone());
                done("SAVEPOINT", status)
            }
            "RELEASE SAVEPOINT here" => {
                self.savepoints.pop();
                done("RELEASE", status)
            }
            sql if sql.contains("::BIGINT") => {
                let found = self.select(|key| key == number(0), status);
                let Some(row) = found.rows().next() else { return done("SELECT 0", status) };
                let list = String::from_utf8_lossy(row[1].as_ref().unwrap()).into_owned();
                self.failed = true;
                let mut error_reply = failed("22P02", b'E');
                error_reply
                    .error
                    .as_mut()
                    .unwrap()
                    .fields
                    .insert(b'M', format!("no number: \"{list}\""));
                error_reply
            }
            sql if sql.starts_with("DELETE") => {
                let mut found = self.select(|key| key == number(0), status);
                let count = usize::from(self.lists.remove(&number(0)).is_some());
                self.written.extend((count > 0).then_some(number(0)));
                found.results[0].end = ResultEnd::Complete(format!("DELETE {count}"));
                found
            }
            "SELECT 1 / 0" => {
                self.failed = true;
                failed("22012", b'E')
            }
            sql if sql.starts_with("UPDATE") => match self.lists.get_mut(&number(0)) {
                Some(list) => {
                    list.push(element());
                    self.written.insert(number(0));
                    done("UPDATE 1", status)
                }
                None => {
                    self.missed.insert(number(0));
                    done("UPDATE 0", status)
                }
            },
            sql if sql.starts_with("INSERT") => {
                self.written.insert(number(0));
                self.lists.insert(number(0), elements());
                done("INSERT 0 1", status)
            }
            sql if sql.contains("id = $1") => self.select(|key| key == number(0), status),
            sql if sql.contains("id >= $1") => {
                self.select(|key| (number(0)..number(1)).contains(&key), status)
            }
            sql if sql.contains("g = $1") => self.select(|key| group_of(key) == number(0), status),
            _ => self.select(|_| true, status),
        }
    }

    fn select(&mut self, wants: impl Fn(u8) -> bool, status: u8) -> Reply {
        let mut found = Vec::new();
        for key in (0..LISTS).filter(|key| wants(*key)) {
            let Some(list) = self.lists.get(&key) else {
                self.missed.insert(key);
                continue;
            };
            self.read.insert(key);
            let items: String = list.iter().map(|element| format!(",{element}")).collect();
            found.push([key.to_string(), items]);
        }
        let found: Vec<[&str; 2]> =
            found.iter().map(|row| row.each_ref().map(String::as_str)).collect();
        rows(&found, status)
    }
}

/// A client that runs its transactions against the in-memory engine.
struct EngineClient {
    id: u16,
    plan: ClientPlan,
    at: usize,
    attempt: u32,
    current: Option<(Op, TransactionDriver)>,
    session: Option<Session>,
    due_us: u64,
}

impl EngineClient {
    /// Executes the client's next statement and advances its clock by at least a millisecond.
    ///
    /// # Errors
    ///
    /// Fails if a correct database cannot send the reply.
    fn step(
        &mut self,
        engine: &mut Engine,
        history: &mut History,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let current = self.current.take();
        let (op, mut driver) = current.unwrap_or_else(|| {
            let op = self.plan.ops[self.at].attempt(self.attempt);
            let Op::Transaction(transaction) = op else { panic!("{op:?}") };
            history.push(self.entry(op, Outcome::Invoked));
            (op, TransactionDriver::new(transaction))
        });
        let reply = engine.reply(&mut self.session, &driver.statement());
        let (ended, pause_us) = match driver.on_reply(&reply, None)? {
            None => (None, u64::from(driver.pause_us())),
            Some(Response::Rows(rows)) => (Some((Outcome::Ok(rows), false)), self.plan.think_us),
            Some(Response::Failed { code, retry, .. }) => {
                let pause_us = if retry { 20_000 } else { self.plan.think_us };
                (Some((Outcome::Fail(code), retry)), pause_us)
            }
            Some(other) => panic!("{other:?}"),
        };
        match ended {
            None => {
                if let Some(reads) = driver.block_reads() {
                    history.record_block_reads(u32::from(self.id), reads);
                }
                self.current = Some((op, driver));
            }
            Some((outcome, retry)) => {
                history.push(self.entry(op, outcome));
                self.attempt = if retry { self.attempt + 1 } else { 0 };
                self.at += usize::from(!retry);
            }
        }
        self.due_us += 1_000 + rng.below(pause_us * 2 + 1);
        Ok(())
    }

    fn entry(&self, op: Op, outcome: Outcome) -> Entry {
        let (time_ns, process) = (self.due_us * 1_000, u32::from(self.id));
        Entry { time_ns, process, client: self.id, op, outcome }
    }
}

/// Runs a seed's transactions against an in-memory engine with the given bug, and returns the
/// history.
///
/// # Errors
///
/// Fails if a client received a reply that a correct database cannot send.
pub fn run_in_memory(seed: u64, bug: EngineBug) -> Result<History, String> {
    let topology = Topology {
        nodes: vec![0],
        replication_factor: 1,
        latency_us: vec![vec![100]],
        tiers: Vec::new(),
    };
    let mut rng = Rng::from_u64(seed);
    let plans = generate_transactions(false, 10_000, &topology, &mut rng);
    let client = |(id, plan)| EngineClient {
        id,
        plan,
        at: 0,
        attempt: 0,
        current: None,
        session: None,
        due_us: 0,
    };
    let mut clients: Vec<EngineClient> = (0..).zip(plans).map(client).collect();
    let mut engine = Engine::new(bug);
    let mut history = History::default();
    let is_busy = |client: &&mut EngineClient| client.at < client.plan.ops.len();
    while let Some(next) = clients.iter_mut().filter(is_busy).min_by_key(|client| client.due_us) {
        next.step(&mut engine, &mut history, &mut rng)?;
    }
    Ok(history)
}
