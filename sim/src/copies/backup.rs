//! A client that backs up the cluster, and checks that it can be restored.
//!
//! During the faults, it runs the real backup job against an object store that fails requests and
//! loses responses, and kills the job at random. Most tasks run in the instances' workers, and so
//! are lost with their processes. Between two jobs, the client reads the shared tables in the
//! snapshot of a slot, which has an exact position. Afterward, it restores the newest state and
//! earlier ones, while the target loses responses and its instances lose power.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_core::backup::archive;
use basalt_core::backup::backup::{Mode, Options, back_up};
use basalt_core::backup::environment::{self, ObjectStore, Objects, Progress, run_blocking};
use basalt_core::backup::protocol::decode;
use basalt_core::backup::restore;
use basalt_core::backup::tasks::{Outcome, Task, Workers};
use basalt_core::backup::worker::{Worker, delegation, is_declined};
use basalt_core::base::format::probe;
use basalt_core::base::{SqlError, SqlResult, SqlState, Timestamp};
use basalt_core::cluster::feed_position::Position;
use basalt_core::runtime::{Rng, sometimes};
use basalt_sqlgen::program::Reply;
use bytes::Bytes;

use super::dump::{self, Dump};
use super::target::Target;
use super::{Reference, drop_slots, statement};
use crate::clock::EPOCH_US;
use crate::workload::feed::{begin_at_slot, send_once};
use crate::workload::{Problem, SECOND_NS, Session, wire};

/// The SQLSTATE with which a job is ended. It is one that the job does not retry.
const KILLED: SqlState = SqlState::RaiseException;
/// The SQLSTATEs with which a job fails if its slot is invalidated or cannot be created.
const SLOT_LOST: [SqlState; 3] =
    [SqlState::ObjectNotInPrerequisiteState, SqlState::UndefinedObject, SqlState::DiskFull];
/// The most by which the stamps may lead the true time, if the clocks are right.
const CLOCK_ERROR_NS: u64 = SECOND_NS / 2;
const INCREMENTAL: Options = Options { mode: Mode::Incremental, starts_over: false };

/// The shared tables after the transactions up to `stamp`.
struct Snapshot {
    stamp: Timestamp,
    rows: Dump,
}

/// Takes backups until the cluster is healthy, and then checks them.
pub(super) async fn run(
    session: Session,
    reference: Reference,
    mut store: Rc<RefCell<FaultyStore>>,
) -> Result<(), Problem> {
    let rng = &mut session.rng.fork("jobs");
    store.borrow_mut().faults = Some(rng.fork("store"));
    let mut source = Source { session, requests_left: 0, problem: None, abandoned: Vec::new() };
    let (mut snapshots, mut marks_ns, mut next_mode) = (Vec::new(), Vec::new(), Mode::Full);
    while source.session.view().healthy_since_ns.is_none() {
        source.requests_left = rng.range(1, 60);
        let mut mode = [Mode::Full, Mode::Continuous(Duration::ZERO), Mode::Incremental]
            [rng.below(8).min(2) as usize];
        // A drained replica set waits for old slots, which only a finished job of their mode drops.
        if source.session.is_after_faults() {
            (source.requests_left, store.borrow_mut().faults) = (u64::MAX, None);
            mode = std::mem::replace(&mut next_mode, Mode::Incremental);
        }
        let options = Options { mode, starts_over: rng.below(6) == 0 };
        let began_ns = source.session.now_ns();
        let done = back_up(&mut source, &mut store, options).await;
        // A job replaces a slot that was lost earlier, so it fails only if it loses its own.
        let may_have_lost_slot = source.session.may_have_lost_slot(began_ns);
        source.check(done.map(drop).or_else(|error| match error.state {
            SqlState::IoError | KILLED => Ok(()),
            state if SLOT_LOST.contains(&state) && may_have_lost_slot => Ok(()),
            _ => Err(error),
        }))?;
        source.session.sleep(rng.below(SECOND_NS / 2)).await?;
        if let Some(query) = reference.shared_rows()
            && !source.session.is_after_faults()
        {
            snapshots.extend(source.snapshot(&query).await?);
        }
        if reference.has_one_wrong_clock {
            marks_ns.push(source.mark(marks_ns.len()).await?);
        }
    }
    if reference.has_one_wrong_clock {
        source.session.sleep(2 * CLOCK_ERROR_NS).await?;
        marks_ns.push(source.mark(marks_ns.len()).await?);
    }
    (source.requests_left, store.borrow_mut().faults) = (u64::MAX, None);
    let (expected, from_ns, newest) = loop {
        let (before, from_ns) =
            (dump::of_source(&mut source.session).await?, source.session.now_ns());
        let done = back_up(&mut source, &mut store, INCREMENTAL).await;
        let backup = source.check(done)?;
        // A transaction that its client has abandoned can still commit.
        if dump::of_source(&mut source.session).await? == before {
            break (before, from_ns, backup);
        }
    };
    drop_slots(&mut source.session, "backup").await?;
    source.session.close();
    let backups = source.check(archive::list(&mut store).await)?;
    let continuable = backups.iter().filter(|of| of.origin.is_incremental && of.earliest.is_some());
    let is_continuable = |id: &String| continuable.clone().any(|of| of.id == *id);
    if let Some((id, cause)) = source.abandoned.iter().find(|(id, _)| is_continuable(id)) {
        return Err(Problem::Feed(format!("backup {id} could not be continued: {cause}")));
    }
    let objects = &mut store.borrow().objects.clone();
    let mut target = restore(objects, &newest.id, None, rng).map_err(Problem::Feed)?;
    reference.check_final_state(&mut target, &expected, from_ns, &source.session)?;
    if rng.below(2) == 0 {
        check_one_database(objects, &newest.id, &mut target, rng).map_err(Problem::Feed)?;
    }
    check_earlier_state(objects, &reference, &snapshots, rng)
        .and_then(|()| check_restore_to_time(objects, &marks_ns, rng))
        .and_then(|()| check_damage_is_noticed(objects))
        .map_err(Problem::Feed)
}

/// Returns the backups in `store` that can be restored, each with its first and last stamp.
fn complete_backups(
    store: &mut BTreeMap<String, Bytes>,
) -> Result<Vec<(archive::Backup, u64, u64)>, String> {
    let backups = run_blocking(archive::list(store)).map_err(|error| error.to_string())?;
    let with_range = |backup: archive::Backup| {
        backup.earliest.zip(backup.latest()).map(|(first, last)| (backup, first.0, last.0))
    };
    Ok(backups.into_iter().filter_map(with_range).collect())
}

/// Restores a state from the fault phase, if `reference` can judge one.
fn check_earlier_state(
    store: &mut BTreeMap<String, Bytes>,
    reference: &Reference,
    snapshots: &[Snapshot],
    rng: &mut Rng,
) -> Result<(), String> {
    if reference.feed.is_none() && reference.shared.is_none() {
        return Ok(());
    }
    let backups = complete_backups(store)?;
    let mut stamps: Vec<u64> = snapshots.iter().map(|snapshot| snapshot.stamp.0).collect();
    if let Some(feed) = reference.feed.as_ref().filter(|_| stamps.is_empty() || rng.below(2) == 0) {
        // Stop at a commit, or just before it.
        let stamp = |position| Position(position - rng.below(2)).confirmed_stamp().0;
        stamps = feed.borrow().positions().map(stamp).collect();
    }
    let covered = backups.iter().flat_map(|(backup, first, last)| {
        let stamps = stamps.iter().filter(move |stamp| (first..=last).contains(stamp));
        stamps.map(move |stamp| (backup, *stamp))
    });
    // The first backup was copied while the writers were busiest.
    let (backup, stamp) = match rng.choose(&covered.collect::<Vec<_>>()) {
        Some(chosen) if rng.below(4) != 0 => *chosen,
        _ => (&backups[0].0, backups[0].1),
    };
    let (name, until) = (format!("backup {}", backup.id), Timestamp(stamp));
    let all = run_blocking(archive::list(store)).map_err(|error| error.to_string())?;
    let mut clock_errors = all.iter().flat_map(|of| &of.last).flat_map(|last| &last.clock_errors);
    if clock_errors.any(|(first, last)| (*first..=*last).contains(&until)) {
        // A restore to such a stamp is refused, because it would not be one to that time.
        return Ok(());
    }
    let mut target = restore(store, &backup.id, Some(until), rng)?;
    reference.check_state(&mut target, &name, Position::after_group(until).0)?;
    let Some(snapshot) = snapshots.iter().find(|snapshot| snapshot.stamp == until) else {
        return Ok(());
    };
    sometimes!("backup: a restore is compared with a snapshot");
    let rows = Dump::of(&[target.require(&reference.shared_rows().unwrap_or_default())?]);
    snapshot.rows.compare(&rows).map_err(|problem| format!("in {name} as of {until}, {problem}"))
}

/// Restores to the true time of one of the marks, which were inserted by `marks_ns`. The restore
/// must have that mark, or else be refused.
fn check_restore_to_time(
    store: &mut BTreeMap<String, Bytes>,
    marks_ns: &[u64],
    rng: &mut Rng,
) -> Result<(), String> {
    if marks_ns.len() < 2 {
        return Ok(());
    }
    let mark = rng.below(marks_ns.len() as u64 - 1) as usize;
    let until = Timestamp::from_micros(EPOCH_US + (marks_ns[mark] + CLOCK_ERROR_NS) / 1_000);
    let mut target = Target::start(rng)?;
    target.cluster.backup_objects.clone_from(store);
    let options = restore::Options { until: Some(until), ..Default::default() };
    match run_blocking(restore::restore(&mut target, store, &options)) {
        Err(error) if error.state == SqlState::ObjectNotInPrerequisiteState => return Ok(()),
        done => done.map_err(|error| format!("restoring to {until} fails: {error:?}"))?,
    };
    sometimes!("backup: a restore stops at a time after a clock was wrong");
    let found = target.require(&format!("select id from public.mark where id = {mark}"))?;
    found.value().map(drop).ok_or(format!("a restore to {until} lacks an earlier transaction"))
}

fn check_damage_is_noticed(store: &mut BTreeMap<String, Bytes>) -> Result<(), String> {
    let (backup, ..) = complete_backups(store)?.remove(0);
    let name = format!("{}/data-0000000001", backup.id);
    let mut damaged = store[&name].to_vec();
    *damaged.last_mut().expect("an object is not empty") ^= 1;
    store.insert(name.clone(), damaged.into());
    match run_blocking(backup.verify(store, Timestamp(0))) {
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
    let mut target = Target::start(rng)?;
    target.cluster.backup_objects.clone_from(store);
    let options = restore::Options { backup: Some(backup.to_owned()), until, ..Default::default() };
    run_blocking(restore::restore(&mut target, store, &options))
        .map_err(|error| format!("restoring backup {backup} fails: {error:?}"))?;
    Ok(target)
}

/// Restores only the default database of `backup` into a cluster whose OIDs and roles differ, and
/// compares it with the restore of the `whole` backup.
fn check_one_database(
    store: &mut BTreeMap<String, Bytes>,
    backup: &str,
    whole: &mut Target,
    rng: &mut Rng,
) -> Result<(), String> {
    let mut target = Target::start(rng)?;
    target.cluster.backup_objects.clone_from(store);
    target.require("create table if not exists public.own (id int primary key)")?;
    target.require("insert into public.own values (1) on conflict do nothing")?;
    let roles = "select quote_ident(rolname) from pg_roles where oid >= 16384 order by oid desc";
    for role in whole.require(roles)?.results.remove(0).rows.into_iter().flatten().flatten() {
        target.require(&format!("drop role if exists {role}; create role {role}"))?;
    }
    let before = dump::of_database(&mut target)?;
    let database = Some(restore::Selection {
        source: "basalt".into(),
        name: "restored".into(),
        tables: Vec::new(),
    });
    let options =
        restore::Options { backup: Some(backup.to_owned()), database, ..Default::default() };
    run_blocking(restore::restore(&mut target, store, &options))
        .map_err(|error| format!("restoring a database of backup {backup} fails: {error:?}"))?;
    sometimes!("backup: one database is restored into a cluster in use");
    let describe = |problem| format!("after the restore of one database, {problem}");
    before.compare(&dump::of_database(&mut target)?).map_err(describe)?;
    target.cluster.database = "restored";
    target.connect()?;
    dump::of_database(whole)?.compare(&dump::of_database(&mut target)?).map_err(describe)?;
    target.check_storage()
}

/// Decodes the reply to a [`statement`], which is a `bytea` value in text format.
fn response(reply: Reply) -> SqlResult<Bytes> {
    if let Some(error) = reply.error {
        let state = SqlState::from_code(&error.sqlstate).unwrap_or(SqlState::InternalError);
        return Err(SqlError::new(state, error.message));
    }
    Ok(wire::bytea(reply.value().unwrap_or_default()))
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
    /// The backups that could not be continued although no slot can have been lost, each with the
    /// cause.
    abandoned: Vec<(String, String)>,
}

impl Source {
    /// Returns the result of a job that had to succeed.
    fn check<T>(&mut self, done: SqlResult<T>) -> Result<T, Problem> {
        self.problem.take().map_or(Ok(()), Err)?;
        done.map_err(|error| Problem::Feed(format!("a backup fails: {error:?}")))
    }

    /// Inserts the row `id` into a table of marks, and returns the time at which that is confirmed.
    async fn mark(&mut self, id: usize) -> Result<u64, Problem> {
        let insert = format!("insert into public.mark values ({id}) on conflict do nothing");
        for sql in ["create table if not exists public.mark (id int primary key)", insert.as_str()]
        {
            self.session.require(&self.session.request(sql)).await?;
        }
        Ok(self.session.now_ns())
    }

    /// Tries to run `query` in the snapshot of a temporary slot.
    async fn snapshot(&mut self, query: &str) -> Result<Option<Snapshot>, Problem> {
        let session = &mut self.session;
        let settings = std::mem::replace(&mut session.settings, &[("replication", "database")]);
        session.close();
        let slot = format!("snapshot_{} TEMPORARY", session.rng.next_u64());
        let mut snapshot = None;
        if let Some(position) = begin_at_slot(session, &slot).await? {
            let reply = send_once(session, query).await?;
            let stamp = Position(position).confirmed_stamp();
            snapshot = reply.map(|reply| Snapshot { stamp, rows: Dump::of(&[reply]) });
        }
        session.close();
        session.settings = settings;
        Ok(snapshot)
    }

    async fn send(&mut self, argument: &[u8]) -> Result<SqlResult<Bytes>, Problem> {
        self.session.connect().await?;
        Ok(match self.session.send(&self.session.simple_query(&statement(argument))).await? {
            Err(interruption) => Err(connection_failure(interruption.reason)),
            Ok(reply) => response(reply),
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
        if let Progress::Abandoned { backup, cause } = progress
            && !self.session.may_have_lost_slot(0)
        {
            self.abandoned.push((backup.to_owned(), cause.to_string()));
        }
    }
}

impl environment::Session for Target {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        match self.rng.below(30) {
            0 => {
                sometimes!("backup: an instance loses power during a restore");
                self.cluster.send_query(&statement(&request));
                let ran = self.cluster.run_for(self.rng.below(SECOND_NS / 50));
                ran.and_then(|()| self.crash()).map_err(SqlError::internal)?;
            }
            fate => {
                let reply = self.cluster.query(&statement(&request)).map_err(SqlError::internal)?;
                let response = response(wire::decode(reply))?;
                if fate > 2 {
                    return Ok(response);
                }
            }
        }
        Err(connection_failure("lost".to_owned()))
    }

    async fn sleep(&mut self, time: Duration) {
        self.cluster.run_for(time.as_nanos() as u64 / 10).expect("no instance stops");
    }

    fn report(&mut self, _: Progress<'_>) {}
}

impl<O: ObjectStore> Workers<O> for Source {
    async fn run(&mut self, store: &mut O, task: Task) -> SqlResult<Outcome> {
        let delegates = self.session.rng.below(4) != 0;
        run_task(self, store, task, delegates).await
    }
}

impl<O: ObjectStore> Workers<O> for Target {
    async fn run(&mut self, store: &mut O, task: Task) -> SqlResult<Outcome> {
        let delegates = self.rng.below(4) != 0;
        run_task(self, store, task, delegates).await
    }
}

/// Runs `task` in an instance if the job `delegates` it and the instance accepts, and otherwise
/// here.
async fn run_task(
    session: &mut impl environment::Session,
    store: &mut impl Objects,
    task: Task,
    delegates: bool,
) -> SqlResult<Outcome> {
    if delegates {
        let request = delegation(&task, task.object.clone().into()).encode();
        // Unlike an instance, a client may use a format that the cluster does not have yet.
        probe::take_newest_encoded();
        match session.execute(request).await {
            Err(error) if is_declined(&error) => sometimes!("backup: an instance declines a task"),
            response => return response.and_then(decode),
        }
    }
    task.run(session, store).await
}

/// The workers of the simulated processes, and the store that they share with the job.
#[derive(Default)]
pub struct BackupWorkers {
    pub(super) store: Rc<RefCell<FaultyStore>>,
    /// The workers, by host and incarnation.
    workers: BTreeMap<(u16, u32), Worker>,
}

impl BackupWorkers {
    /// Calls [`Worker::step`] in `process`, which is a host and its incarnation.
    pub fn step(&mut self, process: (u16, u32), task: u64, input: Bytes) -> Bytes {
        let store = self.store.clone();
        self.workers.entry(process).or_default().step(task, input, |_| Ok(store))
    }
}

/// An object store that fails requests, before or after they take effect.
#[derive(Default)]
pub(super) struct FaultyStore {
    objects: BTreeMap<String, Bytes>,
    /// The source of failures, or `None` while there are none.
    faults: Option<Rng>,
}

impl FaultyStore {
    fn maybe_fail(&mut self) -> SqlResult<()> {
        if self.faults.as_mut().is_some_and(|rng| rng.below(25) == 0) {
            return Err(SqlError::new(SqlState::IoError, wire::STORE_FAILURE));
        }
        Ok(())
    }
}

impl Objects for FaultyStore {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        self.maybe_fail()?;
        let is_new = self.objects.create(name, contents).await?;
        self.maybe_fail().map(|()| is_new)
    }

    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        self.maybe_fail().map(|()| BTreeMap::get(&self.objects, name).cloned())
    }
}

impl ObjectStore for FaultyStore {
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
