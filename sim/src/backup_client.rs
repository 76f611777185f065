//! A client that backs up the cluster of the `feed` workload, and checks that it can be restored.
//!
//! During the faults, it runs the real backup job against an object store that fails requests and
//! loses responses, and kills the job at random. Afterward, it restores into new clusters of other
//! topologies. Each restored state must equal the [committed
//! history](crate::workload::feed::history) at its position, and the newest must equal the
//! source's. Its shared tables are a read like any other for their oracle.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_core::backup::archive;
use basalt_core::backup::backup::{Mode, Options, back_up};
use basalt_core::backup::environment::{self, ObjectStore, Progress, run_blocking};
use basalt_core::backup::restore;
use basalt_core::base::{SqlError, SqlResult, SqlState, Timestamp};
use basalt_core::runtime::Rng;
use bytes::Bytes;

use crate::feature::Feature;
use crate::light_cluster::{Cluster, DCS};
use crate::plan::Plan;
use crate::workload::feed::history::SharedHistory;
use crate::workload::feed::replica::{Replica, Tables, difference, is_tracked};
use crate::workload::feed::{drop_slots, parse_tables, request, select_tables};
use crate::workload::shared::{self, Execution};
use crate::workload::{Client, Problem, SECOND_NS, Session, wire};

const TABLE_NAMES: &str =
    "SELECT relname FROM pg_class WHERE relkind = 'r' AND relnamespace = 'feed'::regnamespace";
/// The SQLSTATE with which a job is ended. It is one that the job does not retry.
const KILLED: SqlState = SqlState::RaiseException;
const INCREMENTAL: Options = Options { mode: Mode::Incremental, starts_over: false };

/// Returns the client if `plan` asks for it.
pub fn client(
    plan: &Plan,
    feed: &SharedHistory,
    shared: &Rc<RefCell<Vec<Execution>>>,
    rng: &Rng,
) -> Option<Client> {
    let shared = plan.shared.as_ref().map(|_| shared.clone());
    let work = |session| run(session, feed.clone(), shared, plan.may_lose_slots());
    plan.has(Feature::Backup).then(|| Client::new(plan, Feature::Feed, rng.fork("backup"), work))
}

async fn run(
    session: Session,
    feed: SharedHistory,
    shared: Option<Rc<RefCell<Vec<Execution>>>>,
    may_lose_slot: bool,
) -> Result<(), Problem> {
    let rng = &mut session.rng.fork("jobs");
    let mut store =
        FaultyStore { objects: BTreeMap::new(), rng: rng.fork("store"), is_faulty: true };
    let mut source = Source { session, requests_left: 0, problem: None, abandoned: Vec::new() };
    while source.session.view().healthy_since_ns.is_none() {
        source.requests_left = rng.range(1, 60);
        let mode = [Mode::Full, Mode::Continuous(Duration::ZERO), Mode::Incremental]
            [rng.below(8).min(2) as usize];
        let options = Options { mode, starts_over: rng.below(6) == 0 };
        let done = back_up(&mut source, &mut store, options).await;
        source.check(done.map(drop).or_else(|error| match error.state {
            SqlState::IoError | KILLED => Ok(()),
            _ if may_lose_slot => Ok(()),
            _ => Err(error),
        }))?;
        source.session.sleep(rng.below(SECOND_NS / 2)).await?;
    }
    (source.requests_left, store.is_faulty) = (u64::MAX, false);
    let from_ns = source.session.now_ns();
    let (expected, newest) = loop {
        let before = source.tables().await?;
        let done = back_up(&mut source, &mut store, INCREMENTAL).await;
        let backup = source.check(done)?;
        if source.tables().await? == before {
            break (before, backup);
        }
    };
    drop_slots(&mut source.session, "backup").await?;
    source.session.close();
    let backups = source.check(archive::list(&mut store).await)?;
    let is_continuable = |id: &String| {
        backups.iter().any(|of| of.id == *id && of.origin.is_incremental && of.earliest.is_some())
    };
    if let Some((id, cause)) =
        source.abandoned.iter().find(|(id, _)| !may_lose_slot && is_continuable(id))
    {
        return Err(Problem::Feed(format!("backup {id} could not be continued: {cause}")));
    }
    let mut target = restore(&mut store.objects, &newest.id, None, rng).map_err(Problem::Feed)?;
    if let Some(difference) = difference(&expected, &target.tables().map_err(Problem::Feed)?) {
        return Err(Problem::Feed(format!("after restoring backup {}, {difference}", newest.id)));
    }
    if let Some(shared) = shared {
        let read = shared::read_copy(from_ns, source.session.now_ns(), |sql| {
            target.cluster.query(sql).map(wire::decode)
        });
        shared.borrow_mut().push(read.map_err(Problem::Feed)?);
    }
    check_archive(&mut store.objects, &feed, rng).map_err(Problem::Feed)
}

/// Restores earlier states for the comparison with `history`, and checks that damage is noticed.
fn check_archive(
    store: &mut BTreeMap<String, Bytes>,
    history: &SharedHistory,
    rng: &mut Rng,
) -> Result<(), String> {
    let mut backups = run_blocking(archive::list(store)).map_err(|error| error.to_string())?;
    backups.retain(|backup| backup.earliest.is_some());
    // The first backup was copied while the writers were busiest.
    for (backup, is_earliest) in
        [(&backups[0], true), (&backups[rng.below(backups.len() as u64) as usize], false)]
    {
        let (first, last) = backup.earliest.zip(backup.latest()).expect("the backup is complete");
        // The other restore stops at a commit, or just before it.
        let commits: Vec<u64> = history
            .borrow()
            .positions()
            .filter(|position| (first.0 + 2..=last.0).contains(position))
            .collect();
        let commit = rng.choose(&commits).map_or(last.0, |position| position - rng.range(1, 2));
        let until = Timestamp(if is_earliest { first.0 } else { commit });
        let replica = Replica {
            position: until.0 + 1,
            tables: restore(store, &backup.id, Some(until), rng)?.tables()?.into(),
        };
        replica
            .check()
            .map_err(|problem| format!("in backup {} as of {until}, {problem}", backup.id))?;
        history.borrow_mut().restores.push((
            format!("backup {}", backup.id),
            replica.position,
            replica.tables,
        ));
    }
    let name = format!("{}/data-0000000001", backups[0].id);
    let mut damaged = store[&name].to_vec();
    *damaged.last_mut().expect("an object is not empty") ^= 1;
    store.insert(name.clone(), damaged.into());
    match run_blocking(backups[0].verify(store, Timestamp(0))) {
        Err(error) if error.state == SqlState::DataCorrupted => Ok(()),
        other => Err(format!("verifying the damaged object {name} returns {other:?}")),
    }
}

/// Restores a backup into a new cluster.
fn restore(
    store: &mut BTreeMap<String, Bytes>,
    backup: &str,
    until: Option<Timestamp>,
    rng: &mut Rng,
) -> Result<Target, String> {
    let buckets = *rng.choose(&[7, 64, 3_001]).expect("there are choices");
    let mut cluster = Cluster::new(rng.below(u64::MAX), buckets);
    cluster.grow_to(DCS);
    cluster.run_for(3 * SECOND_NS)?;
    cluster.connect(0)?;
    // Buckets move to the second replica set during the restore.
    cluster.grow_to(DCS * rng.range(1, 2) as u16);
    let mut target = Target { cluster, rng: rng.fork("target") };
    let options = restore::Options { backup: Some(backup.to_owned()), until };
    run_blocking(restore::restore(&mut target, store, &options))
        .map_err(|error| format!("restoring backup {backup} fails: {error:?}"))?;
    Ok(target)
}

/// Returns the statement that executes `request`, for the simple query protocol.
fn statement(request: &[u8]) -> String {
    let hex: String = request
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect();
    format!("SELECT basalt_replicate('\\x{hex}')")
}

/// Decodes a `bytea` value in text format.
fn from_hex(text: &str) -> Bytes {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("the value is hexadecimal");
    (2..text.len()).step_by(2).map(byte).collect()
}

fn connection_failure(reason: String) -> SqlError {
    SqlError::new(SqlState::ConnectionFailure, reason)
}

/// The simulated cluster, as a job sees it.
struct Source {
    session: Session,
    /// The number of requests after which the job is killed.
    requests_left: u64,
    /// The failure that has ended the job, if it must also end the run.
    problem: Option<Problem>,
    /// The backups that could not be continued, each with the cause.
    abandoned: Vec<(String, String)>,
}

impl Source {
    /// Returns the result of a job that had to succeed.
    fn check<T>(&mut self, done: SqlResult<T>) -> Result<T, Problem> {
        self.problem.take().map_or(Ok(()), Err)?;
        done.map_err(|error| Problem::Feed(format!("a backup fails: {error:?}")))
    }

    async fn tables(&mut self) -> Result<Tables, Problem> {
        let reply = self.session.require(&request(&self.session, TABLE_NAMES)).await?;
        let names = reply.results.into_iter().flat_map(|result| result.rows).flatten().flatten();
        let select = select_tables(&names.filter(|name| is_tracked(name)).collect::<Vec<_>>());
        self.session
            .require(&request(&self.session, &select))
            .await
            .map(|reply| parse_tables(&reply))
    }

    async fn send(&mut self, argument: &[u8]) -> Result<SqlResult<Bytes>, Problem> {
        self.session.connect().await?;
        Ok(match self.session.send(&request(&self.session, &statement(argument))).await? {
            Err(interruption) => Err(connection_failure(interruption.reason)),
            Ok(reply) => match reply.error {
                Some(error) => {
                    let state =
                        SqlState::from_code(&error.sqlstate).unwrap_or(SqlState::InternalError);
                    Err(SqlError::new(state, error.message))
                }
                None => Ok(from_hex(reply.results[0].rows[0][0].as_deref().unwrap_or_default())),
            },
        })
    }
}

impl environment::Session for Source {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        let killed = || SqlError::new(KILLED, "the job was killed");
        self.requests_left = self.requests_left.checked_sub(1).ok_or_else(killed)?;
        let sent =
            if self.problem.is_some() { Ok(Err(killed())) } else { self.send(&request).await };
        sent.unwrap_or_else(|problem| {
            self.problem = Some(problem);
            Err(killed())
        })
    }

    async fn sleep(&mut self, time: Duration) {
        let slept = self.session.sleep(time.as_nanos() as u64 / 4).await;
        self.problem = self.problem.take().or(slept.err());
    }

    fn report(&mut self, progress: Progress<'_>) {
        if let Progress::Abandoned { backup, cause } = progress {
            self.abandoned.push((backup.to_owned(), cause.to_string()));
        }
    }
}

/// A new cluster whose responses are sometimes lost.
struct Target {
    cluster: Cluster,
    rng: Rng,
}

impl Target {
    fn query(&mut self, sql: &str) -> SqlResult<Vec<Vec<String>>> {
        let reply = self.cluster.query(sql).map_err(SqlError::internal)?;
        let text = |value: &Option<Bytes>| {
            String::from_utf8_lossy(value.as_deref().unwrap_or_default()).into_owned()
        };
        match &reply.error {
            Some(error) => Err(error.into()),
            None => Ok(reply.rows().map(|row| row.iter().map(text).collect()).collect()),
        }
    }

    /// Returns the tables of the `feed` workload.
    fn tables(&mut self) -> Result<Tables, String> {
        let names = self.values(TABLE_NAMES)?.concat();
        let names: Vec<String> = names.into_iter().filter(|name| is_tracked(name)).collect();
        let number = |text: &String| text.parse().unwrap_or(-1);
        let row = |row: Vec<String>| {
            ((row[0].clone(), number(&row[1])), [number(&row[2]), number(&row[3])])
        };
        let tables: Tables = self.values(&select_tables(&names))?.into_iter().map(row).collect();
        for (table, id) in tables.keys().filter(|(table, _)| table == "account") {
            if self.values(&format!("SELECT id FROM feed.{table} WHERE id = {id}"))?.len() != 1 {
                return Err(format!("after a restore, row {id} of {table} is in another bucket"));
            }
        }
        Ok(tables)
    }

    fn values(&mut self, sql: &str) -> Result<Vec<Vec<String>>, String> {
        self.query(sql).map_err(|error| format!("in the restored cluster, {sql} fails: {error}"))
    }
}

impl environment::Session for Target {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        let response = from_hex(&self.query(&statement(&request))?[0][0]);
        if self.rng.below(10) == 0 {
            Err(connection_failure("lost".to_owned()))
        } else {
            Ok(response)
        }
    }

    async fn sleep(&mut self, time: Duration) {
        self.cluster.run_for(time.as_nanos() as u64 / 10).expect("no instance stops");
    }

    fn report(&mut self, _: Progress<'_>) {}
}

/// An object store that fails requests, before or after they take effect.
struct FaultyStore {
    objects: BTreeMap<String, Bytes>,
    rng: Rng,
    is_faulty: bool,
}

impl FaultyStore {
    fn maybe_fail(&mut self) -> SqlResult<()> {
        match self.is_faulty && self.rng.below(25) == 0 {
            true => Err(SqlError::new(SqlState::IoError, "injected failure of the object store")),
            false => Ok(()),
        }
    }
}

impl ObjectStore for FaultyStore {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        self.maybe_fail()?;
        let is_new = self.objects.create(name, contents).await?;
        self.maybe_fail().map(|()| is_new)
    }

    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        self.maybe_fail().map(|()| BTreeMap::get(&self.objects, name).cloned())
    }

    async fn folders(&mut self) -> SqlResult<Vec<String>> {
        self.maybe_fail().and(self.objects.folders().await)
    }

    async fn files(&mut self, folder: &str) -> SqlResult<Vec<(String, u64)>> {
        self.maybe_fail().and(self.objects.files(folder).await)
    }

    async fn delete(&mut self, name: &str) -> SqlResult<()> {
        self.maybe_fail()?;
        self.objects.delete(name).await.and(self.maybe_fail())
    }
}
