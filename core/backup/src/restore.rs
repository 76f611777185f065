//! The job that loads a backup into an empty cluster, or one of its databases or some tables into
//! any cluster.
//!
//! The cluster records the number of each batch in the transaction that applies it, so an
//! interrupted restore continues with the next one. A round of copied rows is recorded once all its
//! objects are loaded, and is otherwise repeated.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, Timestamp};
use basalt_cluster::feed_position::Position;
use basalt_types::lsn;
use bytes::Bytes;

use crate::archive::{self, Backup, BatchNumber, OBJECTS_PER_STEP, RestorePlan, format_stamp};
use crate::environment::{Failures, ObjectStore, Progress, Session, call};
use crate::protocol::{
    self, DatabaseRequest, Description, NewDatabase, Place, Request, RestorePoint,
    RestoredDatabase, TableNames,
};
use crate::tasks::{Destination, Outcome, Survey, Task, Work, Workers};

/// The state to restore.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The ID of a backup, or `None` for the newest one that reaches `until`.
    pub backup: Option<String>,
    /// The stamp of the last transaction to restore, or `None` for all.
    pub until: Option<Timestamp>,
    /// Whether `until` is a position, which unlike a time does not depend on correct clocks.
    pub is_position: bool,
    /// The only database to restore, or `None` for the whole cluster.
    pub database: Option<Selection>,
}

/// The database that a restore is limited to.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Its name in the backup, at the restored time.
    pub source: String,
    /// Its name in the cluster, which must not have such a database yet, unless there are `tables`.
    pub name: String,
    /// The only tables to copy into the existing database, or none to restore all of it.
    pub tables: Vec<TableNames>,
}

impl Selection {
    /// Returns a description, such as `database "shop"` or `tables a, b`.
    pub fn describe(&self) -> String {
        let names = Vec::from_iter(self.tables.iter().map(|table| table.source.as_str()));
        match names[..] {
            [] => format!("database \"{}\"", self.name),
            [only] => format!("table {only}"),
            _ => format!("tables {}", names.join(", ")),
        }
    }
}

/// Restores a backup, or resumes doing so, and returns the point that the cluster has reached.
///
/// # Errors
/// `55000` if the cluster is not empty or no backup matches, `42P04` if the selected database
/// exists, `42704` if one of its roles does not, and `XX001` if the backup is damaged. The cluster
/// is then unchanged. After any other error, running the job again resumes it.
pub async fn restore<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    options: &Options,
) -> SqlResult<RestorePoint> {
    let mut failures = Failures::default();
    let (backup, destination, plan) = loop {
        match prepare(session, store, &mut failures, options).await {
            Ok(prepared) => break prepared,
            Err(error) => failures.wait(session, error).await?,
        }
    };
    let finish = match options.database.clone().zip(destination.database) {
        Some((Selection { name: database, tables, .. }, _)) if !tables.is_empty() => {
            Request::Database(DatabaseRequest::FinishTables { database, tables })
        }
        Some((_, id)) => Request::Database(DatabaseRequest::Finish { database: DatabaseId(id) }),
        None => Request::FinishRestore,
    };
    let (addresses, loaded) = (Vec::new(), BTreeSet::new());
    let mut job = Job { session, store, backup, destination, failures, addresses, loaded };
    while let Err(error) = job.apply_batches(&plan, options).await {
        job.failures.wait(job.session, error).await?;
    }
    while let Err(error) = call::<bool>(job.session, &finish).await {
        job.failures.wait(job.session, error).await?;
    }
    Ok(job.destination.point)
}

/// Returns the error (`55000`) for a cluster that is being restored to another point.
pub fn restore_in_progress(point: &RestorePoint) -> SqlError {
    let message = format!("the cluster is being restored from {}", point.backup);
    refused(message).with_hint("Resume that with the same options, or use a new cluster.")
}

fn refused(message: String) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// Returns the restore of `selection`, or `None` if it has not begun.
async fn find_database(
    session: &mut impl Session,
    selection: &Selection,
) -> SqlResult<Option<RestoredDatabase>> {
    let Selection { name, tables, .. } = selection.clone();
    let request = match tables.is_empty() {
        true => DatabaseRequest::Find { name },
        false => DatabaseRequest::FindTables { database: name, tables },
    };
    call(session, &Request::Database(request)).await
}

/// Returns the interrupted restore that `options` resume, or `None` if they begin a new one.
async fn find_resumed(
    session: &mut impl Session,
    options: &Options,
) -> SqlResult<Option<Destination>> {
    let is_wanted = |point: &RestorePoint| {
        options.backup.as_ref().is_none_or(|backup| *backup == point.backup)
            && options.until.is_none_or(|until| until == point.until)
    };
    if let Some(selection) = &options.database {
        let Some(found) = find_database(session, selection).await? else { return Ok(None) };
        if found.source != selection.source || !is_wanted(&found.point) {
            let (name, backup) = (&selection.name, &found.point.backup);
            if !selection.tables.is_empty() {
                let message = format!("an unfinished restore from {backup} has the same tables");
                return Err(refused(message).with_hint(
                    "Resume that with the same options, or drop its schema basalt_restore_….",
                ));
            }
            return Err(refused(format!("database \"{name}\" is being restored from {backup}"))
                .with_hint("Resume that with the same options, or drop the database."));
        }
        let (point, database) = (found.point, Some(found.id));
        return Ok(Some(Destination { point, database, expected: None }));
    }
    let description: Description = call(session, &Request::Describe).await?;
    match description.restore {
        Some(point) if is_wanted(&point) => {
            Ok(Some(Destination { point, database: None, expected: None }))
        }
        Some(point) => Err(restore_in_progress(&point)),
        None if description.is_empty => Ok(None),
        None => Err(refused("the cluster is not empty".to_owned())
            .with_detail("It has tables, roles or other objects that a new cluster lacks.")
            .with_hint("Restore into a new cluster, or select data with --database or --table.")),
    }
}

/// Chooses and verifies the backup. Only then does it create the selected database, if any.
async fn prepare<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    failures: &mut Failures,
    options: &Options,
) -> SqlResult<(Backup, Destination, RestorePlan)> {
    let (resumed, mut options) = (find_resumed(session, options).await?, options.clone());
    // The backup may have grown since the restore began, so the defaults are not chosen again.
    if let Some(Destination { point, .. }) = &resumed {
        (options.backup, options.until) = (Some(point.backup.clone()), Some(point.until));
    }
    let backups = archive::list(store).await?;
    let backup = choose(backups.clone(), &options)?;
    let until = match (options.until, &backup.damage) {
        (Some(until), _) => until,
        (None, Some(damage)) => return Err(damage.clone()),
        (None, None) => backup.latest().unwrap_or_default(),
    };
    if resumed.is_none() && !options.is_position {
        check_clock(&backup, &backups, until)?;
    }
    session.report(Progress::Verifying(&backup.id));
    let plan = plan_restore(session, store, failures, &backup, until).await?;
    let point = RestorePoint { backup: backup.id.clone(), until };
    let mut destination = resumed.unwrap_or(Destination { point, database: None, expected: None });
    let mut creation = None;
    if let Some(selection) = options.database.filter(|_| destination.database.is_none()) {
        let new = NewDatabase {
            point: destination.point.clone(),
            source: selection.source.clone(),
            name: selection.name.clone(),
            changes: Bytes::new(),
            emptied: BTreeMap::new(),
            is_trial: true,
            tables: selection.tables.clone(),
        };
        let (new, batch) = survey(session, store, failures, &backup, &plan, new).await?;
        // A wrong name or a missing role should not be found only after all rows have been read.
        create_database(session, store, &backup, new.clone(), batch).await?;
        creation = Some((selection, NewDatabase { is_trial: false, ..new }, batch));
    }
    verify_rows(session, store, failures, &backup, &plan).await?;
    if let Some((selection, new, batch)) = creation {
        create_database(session, store, &backup, new, batch).await?;
        let created = find_database(session, &selection).await?;
        let created = created
            .filter(|found| found.point == destination.point && found.source == selection.source);
        destination.database = Some(created.ok_or_else(|| dropped(&selection))?.id);
    }
    Ok((backup, destination, plan))
}

fn dropped(selection: &Selection) -> SqlError {
    refused(format!("{} was dropped or renamed during its restore", selection.describe()))
}

/// Finds the changes of the catalog among the batches of `plan`, and returns `new` with the tables
/// that they empty, and the number of the last one.
async fn survey<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    failures: &mut Failures,
    backup: &Backup,
    plan: &RestorePlan,
    mut new: NewDatabase,
) -> SqlResult<(NewDatabase, BatchNumber)> {
    let (until, mut last) = (new.point.until, BatchNumber { object: 1, index: 0 });
    let objects = (1u64..).zip(&plan.objects).filter(|(_, parts)| !parts.batches.is_empty());
    for step in Vec::from_iter(objects).chunks(OBJECTS_PER_STEP) {
        let mut tasks = Vec::new();
        for (position, (number, parts)) in (0..).zip(step) {
            let (object, batches) =
                (backup.name(&archive::data_file(*number)), parts.batches.clone());
            let place = Place::Near { address: String::new(), position };
            tasks.push(Task { object, place, work: Work::Survey { batches, until } });
        }
        let outcomes = run_with_retries(session, store, failures, tasks).await;
        for ((object, _), outcome) in step.iter().zip(outcomes) {
            for (index, tables) in outcome?.value::<Survey>()? {
                last = BatchNumber { object: *object, index };
                new.emptied.extend(tables.into_iter().map(|table| (table, (*object, index))));
            }
        }
    }
    Ok((new, last))
}

/// Creates the database `new` from the catalog in `batch`.
async fn create_database<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    backup: &Backup,
    new: NewDatabase,
    batch: BatchNumber,
) -> SqlResult<()> {
    let object = backup.name(&archive::data_file(batch.object));
    let work = Work::CreateDatabase { new: Box::new(new), index: batch.index };
    session.run(store, Task { object, place: Place::Coordinator, work }).await.map(drop)
}

/// Runs `tasks`, which change nothing, and repeats each one that fails for as long as `failures`
/// allows. Starting the preparation over instead could take hours for each lost instance.
async fn run_with_retries<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    failures: &mut Failures,
    tasks: Vec<Task>,
) -> Vec<SqlResult<Outcome>> {
    let mut results = session.run_all(store, tasks.clone()).await;
    for (task, result) in tasks.into_iter().zip(&mut results) {
        while let Some(error) = result.as_ref().err().cloned() {
            if failures.wait(session, error).await.is_err() {
                break;
            }
            *result = session.run(store, task.clone()).await;
            if result.is_ok() {
                failures.reset();
            }
        }
    }
    results
}

/// Returns a task with `work` for each of `objects`.
fn tasks(objects: &[String], work: Work) -> Vec<Task> {
    let task = |(at, object): (u32, &String)| Task {
        object: object.clone(),
        place: Place::Near { address: String::new(), position: at },
        work: work.clone(),
    };
    Vec::from_iter((0..).zip(objects).map(task))
}

/// Verifies the objects with changes in concurrent tasks, and returns the plan of the restore.
async fn plan_restore<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    failures: &mut Failures,
    backup: &Backup,
    until: Timestamp,
) -> SqlResult<RestorePlan> {
    let mut plan = backup.begin_plan(store).await?;
    while !plan.is_complete {
        let objects = backup.unplanned_objects(&plan, until)?;
        let outlines =
            run_with_retries(session, store, failures, tasks(&objects, Work::Outline)).await;
        for (object, outline) in objects.iter().zip(outlines) {
            // Damage after `until` does not matter.
            if !plan.is_complete {
                plan.add(object, outline.and_then(Outcome::value)?, until)?;
            }
        }
    }
    Ok(plan)
}

/// Verifies the objects with the copied rows of `plan` in concurrent tasks. Together with
/// [`plan_restore`], this does the work of [`Backup::verify`].
async fn verify_rows<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    failures: &mut Failures,
    backup: &Backup,
    plan: &RestorePlan,
) -> SqlResult<()> {
    let files = plan.objects.iter().flat_map(|object| &object.row_files);
    let objects = Vec::from_iter(files.map(|file| backup.name(file)));
    let (mut done, total) = (0, objects.len() as u64);
    for step in objects.chunks(OBJECTS_PER_STEP) {
        for checked in run_with_retries(session, store, failures, tasks(step, Work::Check)).await {
            checked?;
        }
        done += step.len() as u64;
        session.report(Progress::Verified { done, total });
    }
    Ok(())
}

/// Checks that the stamps in `backup` tell which transactions had committed at the time `until`.
/// A backup that ended while the clock was still wrong has no record of that, so `all` backups at
/// the location are consulted.
///
/// # Errors
/// `55000` if the commits of that time were stamped with a later one.
fn check_clock(backup: &Backup, all: &[Backup], until: Timestamp) -> SqlResult<()> {
    if backup.last.as_ref().is_none_or(|last| last.stamp == until) {
        return Ok(());
    }
    let of_cluster = all.iter().filter(|other| other.origin.cluster == backup.origin.cluster);
    let ends = of_cluster.flat_map(|other| &other.last);
    let mut errors = ends.flat_map(|last| &last.clock_errors);
    let Some((first, last)) = errors.find(|(first, last)| (*first..=*last).contains(&until)) else {
        return Ok(());
    };
    let message = format!(
        "cannot restore to {}, because the cluster's clock had been wrong",
        format_stamp(until)
    );
    let first = match first {
        Timestamp(0) => "an unknown time".to_owned(),
        first => format_stamp(*first),
    };
    let last = format_stamp(*last);
    Err(refused(message)
        .with_detail(format!("The commits from {first} to {last} have no usable times."))
        .with_hint(format!(
            "To restore the state from when the cluster's own clock showed that time, use --lsn {} \
             instead. That state is earlier by the error of the clock.",
            lsn::format(Position::after_group(until).0)
        )))
}

/// Returns the backup that `options` select. A damaged backup is not passed over, because the user
/// would silently get an older state.
fn choose(mut backups: Vec<Backup>, options: &Options) -> SqlResult<Backup> {
    if let Some(id) = &options.backup {
        backups.retain(|backup| backup.id == *id);
    }
    let subject =
        options.backup.as_ref().map_or("backup".to_owned(), |id| format!("backup \"{id}\""));
    if backups.is_empty() {
        return Err(refused(format!("there is no {subject} at this location"))
            .with_hint("The location is the one that was given to the backup, without the ID."));
    }
    backups.retain(|backup| backup.earliest.is_some() || backup.damage.is_some());
    if backups.is_empty() {
        return Err(refused(format!("there is no complete {subject} at this location")));
    }
    check_one_cluster(&backups)?;
    let end = |backup: &Backup| backup.latest().unwrap_or(Timestamp::MAX);
    let Some(until) = options.until else {
        // The end of a damaged backup may be unknown, so only its start is compared.
        let known_end =
            |backup: &Backup| backup.latest().map_or(backup.id.clone(), archive::backup_id);
        return Ok(backups.into_iter().max_by_key(known_end).expect("there is a backup"));
    };
    let range = |backup: &Backup| {
        let (first, last) = backup.earliest.zip(backup.latest())?;
        Some(format!(
            "Backup {} covers {} to {}.",
            backup.id,
            format_stamp(first),
            format_stamp(last)
        ))
    };
    let ranges = backups.iter().rev().filter_map(range).take(5).collect::<Vec<_>>().join(" ");
    backups.retain(|backup| {
        backup.earliest.is_some_and(|first| (first..=end(backup)).contains(&until))
    });
    let missing =
        || refused(format!("no {subject} covers {}", format_stamp(until))).with_detail(ranges);
    backups.into_iter().max_by_key(|backup| backup.damage.is_none()).ok_or_else(missing)
}

/// Checks that `backups` are all of one cluster. The newest could otherwise be that of a clone.
///
/// # Errors
/// `55000`, with the last backup of each cluster.
fn check_one_cluster(backups: &[Backup]) -> SqlResult<()> {
    // The cluster of a backup is unknown if its object `start` is damaged.
    let known = backups.iter().filter(|backup| !backup.origin.cluster.is_nil());
    let last: BTreeMap<_, _> = known.map(|backup| (backup.origin.cluster, backup)).collect();
    if last.len() <= 1 {
        return Ok(());
    }
    let describe = |backup: &&Backup| {
        let (name, cluster, id) = (&backup.origin.cluster_name, backup.origin.cluster, &backup.id);
        format!("The last backup of cluster \"{name}\" ({cluster}) is {id}.")
    };
    Err(refused("this location has backups of several clusters".to_owned())
        .with_detail(Vec::from_iter(last.values().map(describe)).join(" "))
        .with_hint("Choose a backup by its ID, with --backup."))
}

struct Job<'a, S, O> {
    session: &'a mut S,
    store: &'a mut O,
    backup: Backup,
    destination: Destination,
    failures: Failures,
    /// The best instance for each file of the last round.
    addresses: Vec<String>,
    /// The files of the current round that an earlier attempt has loaded.
    loaded: BTreeSet<String>,
}

impl<S: Workers<O>, O: ObjectStore> Job<'_, S, O> {
    /// Applies the parts of `plan` that the cluster does not have yet.
    async fn apply_batches(&mut self, plan: &RestorePlan, options: &Options) -> SqlResult<()> {
        let recorded: Option<Bytes> = match &options.database {
            Some(selection) => {
                let found = find_database(self.session, selection).await?;
                let found = found.filter(|found| Some(found.id) == self.destination.database);
                found.ok_or_else(|| dropped(selection))?.position
            }
            None => {
                call(self.session, &Request::BeginRestore(self.destination.point.clone())).await?
            }
        };
        if recorded != self.destination.expected {
            // A task that has failed or timed out has made progress.
            self.failures.reset();
        }
        self.destination.expected.clone_from(&recorded);
        let applied: Option<BatchNumber> = recorded.map(protocol::decode).transpose()?;
        let total = plan.objects.len() as u64;
        for (object, parts) in (1..).zip(&plan.objects) {
            let is_missing = |index: &u32| Some(BatchNumber { object, index: *index }) > applied;
            let batches = Vec::from_iter(parts.batches.iter().copied().filter(is_missing));
            self.apply_object(object, batches).await?;
            if !parts.row_files.is_empty() && is_missing(&parts.round) {
                self.load_round(&parts.row_files).await?;
                let round = BatchNumber { object, index: parts.round };
                self.destination.apply(self.session, round, Bytes::new()).await?;
                self.loaded.clear();
            }
            self.session.report(Progress::Restored { done: object, total });
        }
        Ok(())
    }

    /// Applies the `batches` with these indexes of the data object `number`.
    async fn apply_object(&mut self, number: u64, batches: Vec<u32>) -> SqlResult<()> {
        let Some(index) = batches.last().copied() else { return Ok(()) };
        let object = self.backup.name(&archive::data_file(number));
        let work = Work::ApplyChanges { destination: self.destination.clone(), number, batches };
        self.session.run(self.store, Task { object, place: Place::Coordinator, work }).await?;
        self.destination.expected = Some(protocol::encode(&BatchNumber { object: number, index }));
        self.failures.reset();
        Ok(())
    }

    /// Loads `files` concurrently.
    async fn load_round(&mut self, files: &[String]) -> SqlResult<()> {
        let Job { session, store, backup, destination, failures, addresses, loaded } = self;
        addresses.resize(files.len(), String::new());
        let missing: Vec<usize> =
            (0..files.len()).filter(|at| !loaded.contains(&files[*at])).collect();
        let task = |at: &usize| Task {
            object: backup.name(&files[*at]),
            place: Place::Near {
                address: std::mem::take(&mut addresses[*at]),
                position: *at as u32,
            },
            work: Work::LoadRows(destination.clone()),
        };
        let results = session.run_all(store, missing.iter().map(task).collect()).await;
        let mut outcome = Ok(());
        for (at, result) in missing.into_iter().zip(results) {
            match result.and_then(Outcome::value) {
                Ok(address) => {
                    addresses[at] = address;
                    loaded.insert(files[at].clone());
                    failures.reset();
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}
