//! The parts of a job that carry its data.
//!
//! Each task moves the contents of exactly one object between a cluster and the store, and returns
//! only a short summary. It can therefore run in the job's own process, or in that of an
//! [instance](crate::worker) that has been given access to that one object.

#![expect(async_fn_in_trait, reason = "a future stays on its thread")]

use std::collections::BTreeSet;

use basalt_base::{SqlResult, TableId, Timestamp, Wire, wire_enum, wire_struct};
use bytes::Bytes;

use crate::archive::{self, BatchNumber, Outline, Segment};
use crate::environment::{ObjectStore, Objects, Session, call};
use crate::protocol::{
    Apply, Batch, Boundary, CopiedBatch, Copier, CopyAssignment, DatabaseRequest, Load,
    NewDatabase, Place, Read, Request, RestorePoint, Start, decode, encode,
};

/// The number of batches, of about a megabyte each, in an object of rows.
const ROW_BATCHES_MAX: usize = 16;
/// The size of the changes in bytes, before compression, at which a data object is written.
const CHANGE_BYTES: usize = 16 << 20;
/// The number of batches of changes after which a task ends. Each can take a second to fill.
const CHANGE_BATCHES_MAX: usize = 32;
/// The interval at which a continuous backup of an idle cluster records that time has passed.
const IDLE_INTERVAL_MICROS: u64 = 30_000_000;

/// The transfer of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// The name of the object in the store.
    pub object: String,
    /// The instance that is closest to the rows.
    pub place: Place,
    pub(crate) work: Work,
}

/// The operation of a [`Task`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Stores the next rows of a [`CopyAssignment`], if any, and returns the final state of `task`.
    StoreRows { task: Bytes },
    /// Stores the next batches of the stream if they are due, and returns [`StoredChanges`].
    StoreChanges(Box<StreamPosition>),
    /// Checks that the object is intact.
    Check,
    /// Returns the [`Outline`] of a data object.
    Outline,
    /// Loads an object of rows, and returns the address of the instance that was best for the last
    /// of them, or an empty string.
    LoadRows(Destination),
    /// Applies the `batches` with these indexes of the data object `number`.
    ApplyChanges { destination: Destination, number: u64, batches: Vec<u32> },
    /// Returns the [`Survey`] of the `batches` with these indexes of a data object.
    Survey { batches: Vec<u32>, until: Timestamp },
    /// Creates the database `new`, after filling in the changes of the batch with `index`.
    CreateDatabase { new: Box<NewDatabase>, index: u32 },
}

/// The indexes of the batches that change the catalog, each with the tables that it empties.
pub(crate) type Survey = Vec<(u32, BTreeSet<TableId>)>;

/// The state of a backup's stream between two tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamPosition {
    pub slot: String,
    /// The last boundary in the backup's objects.
    pub stored: Option<Boundary>,
    /// The last boundary that has been read. No changes lie between the two.
    pub last: Option<Boundary>,
    /// The `part` of the next [`Read`].
    pub part: u32,
    /// The stamp that the backup must reach.
    pub target: Timestamp,
    /// The longest time between the objects of a continuous backup, or `None` for other backups.
    pub interval_micros: Option<u64>,
}

/// The result of [`Work::StoreChanges`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredChanges {
    /// The new values of the fields of [`StreamPosition`].
    pub last: Option<Boundary>,
    pub part: u32,
    /// Whether the source had nothing more to send.
    pub is_current: bool,
    /// The round of the copy that follows the batches.
    pub assignments: Vec<CopyAssignment>,
}

/// The restore that receives the contents of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    pub point: RestorePoint,
    /// The ID of the restore of a database or of tables, or `None` for the whole cluster.
    pub database: Option<u32>,
    /// The position that the cluster has recorded.
    pub expected: Option<Bytes>,
}

/// The result of a [`Task`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The size of the object in bytes, or `None` if the task has not created it.
    pub created_bytes: Option<u64>,
    value: Bytes,
}

/// A session that can also run tasks on a store of type `O`.
pub trait Workers<O: ObjectStore>: Session + Sized {
    /// Runs `task`, by default in this process.
    async fn run(&mut self, store: &mut O, task: Task) -> SqlResult<Outcome> {
        task.run(self, store).await
    }

    /// Runs all `tasks`, by default one by one, and returns their results in order.
    async fn run_all(&mut self, store: &mut O, tasks: Vec<Task>) -> Vec<SqlResult<Outcome>> {
        let mut results = Vec::new();
        for task in tasks {
            results.push(Workers::run(self, store, task).await);
        }
        results
    }
}

impl Outcome {
    fn new(created_bytes: Option<u64>, value: &impl Wire) -> Outcome {
        Outcome { created_bytes, value: encode(value) }
    }

    /// Returns the value that the task's [`Work`] describes.
    pub(crate) fn value<T: Wire>(self) -> SqlResult<T> {
        decode(self.value)
    }
}

impl Task {
    /// Returns whether the task creates its object. Any other task only reads it.
    pub fn is_write(&self) -> bool {
        matches!(self.work, Work::StoreRows { .. } | Work::StoreChanges(_))
    }

    /// Returns whether the task creates an object whose name a repeated attempt uses again.
    pub fn needs_conditional_write(&self) -> bool {
        matches!(self.work, Work::StoreChanges(_))
    }

    /// Executes the task. After an error, it can be repeated anywhere.
    ///
    /// # Errors
    /// Those of `session` and `store`, `40001` if the object to create exists, or `XX001` if the
    /// object to read is missing or damaged.
    pub async fn run(
        self,
        session: &mut impl Session,
        store: &mut impl Objects,
    ) -> SqlResult<Outcome> {
        let Task { object, place, work } = self;
        let address = place.address().to_owned();
        match work {
            Work::StoreRows { task } => {
                store_rows(session, store, &object, CopyAssignment { address, task }).await
            }
            Work::StoreChanges(position) => position.store(session, store, &object).await,
            Work::Check => archive::check(store, &object).await.map(|()| Outcome::new(None, &true)),
            Work::Outline => {
                let segment: Segment = archive::read(store, &object).await?;
                Ok(Outcome::new(None, &Outline::of(segment)))
            }
            Work::LoadRows(destination) => {
                let mut address = address;
                for rows in archive::read::<Vec<Bytes>>(store, &object).await? {
                    // Rows are ordered by bucket, so the next batch probably has the same owner.
                    address = destination.load(session, &address, rows).await?;
                }
                Ok(Outcome::new(None, &address))
            }
            Work::ApplyChanges { mut destination, number, batches } => {
                let segment: Segment = archive::read(store, &object).await?;
                for (index, batch) in (0..).zip(segment.batches) {
                    if batches.contains(&index) {
                        let number = BatchNumber { object: number, index };
                        destination.apply(session, number, batch.changes).await?;
                    }
                }
                Ok(Outcome::new(None, &true))
            }
            Work::Survey { batches, until } => {
                let (segment, mut survey) =
                    (archive::read::<Segment>(store, &object).await?, Survey::new());
                for (index, Batch { changes, .. }) in (0..).zip(segment.batches) {
                    if batches.contains(&index) {
                        let request = Request::Database(DatabaseRequest::Survey { changes, until });
                        let emptied: Option<BTreeSet<TableId>> = call(session, &request).await?;
                        survey.extend(emptied.map(|tables| (index, tables)));
                    }
                }
                Ok(Outcome::new(None, &survey))
            }
            Work::CreateDatabase { mut new, index } => {
                let segment: Segment = archive::read(store, &object).await?;
                let batch = segment.batches.into_iter().nth(index as usize);
                new.changes = batch.map(|batch| batch.changes).unwrap_or_default();
                call::<bool>(session, &Request::Database(DatabaseRequest::Create(new))).await?;
                Ok(Outcome::new(None, &true))
            }
        }
    }
}

async fn store_rows(
    session: &mut impl Session,
    store: &mut impl Objects,
    object: &str,
    assignment: CopyAssignment,
) -> SqlResult<Outcome> {
    let (CopyAssignment { address, mut task }, mut batches) = (assignment, Vec::new());
    for _ in 0..ROW_BATCHES_MAX {
        let request = Request::Copy { task }.encode();
        let batch: CopiedBatch = decode(session.execute_at(&address, request).await?)?;
        batches.extend(Some(batch.rows).filter(|rows| !rows.is_empty()));
        task = batch.task;
        if batch.is_last || basalt_runtime::buggify!("backup: a small object of rows") {
            break;
        }
    }
    if batches.is_empty() {
        return Ok(Outcome::new(None, &task));
    }
    Ok(Outcome::new(Some(archive::write_rows(store, object, batches).await?), &task))
}

impl StreamPosition {
    /// Returns the request that continues the stream after the `finished` tasks.
    pub fn next_read(&self, finished: Vec<Bytes>) -> Read {
        let from = self.last.as_ref().map_or(Start::Copy, |last| Start::After(last.cursor.clone()));
        let (slot, copier) = (self.slot.clone(), Copier::Client { finished });
        Read { slot, from, part: self.part, confirmed: Timestamp(0), copier }
    }

    /// Returns whether a backup that ends at `boundary` can restore the cluster as of the target.
    pub fn is_reached_at(&self, boundary: Option<&Boundary>) -> bool {
        boundary.is_some_and(|last| last.is_consistent && last.stamp >= self.target)
    }

    /// Reads the stream until it has caught up, a round begins or an object is due.
    async fn store(
        mut self,
        session: &mut impl Session,
        store: &mut impl Objects,
        object: &str,
    ) -> SqlResult<Outcome> {
        // An idle batch only advances the time, so its successor replaces it.
        let is_idle = |batch: &Batch| batch.changes.is_empty() && batch.part == 0;
        let (mut batches, mut bytes, mut count) = (Vec::<Batch>::new(), 0, 0);
        loop {
            let mut read = self.next_read(Vec::new());
            if basalt_runtime::canary!(BackupConfirmsEarly) {
                read.confirmed = self.last.as_ref().map(|last| last.stamp).unwrap_or_default();
            }
            let mut batch: Batch = call(session, &Request::Read(read)).await?;
            let assignments = std::mem::take(&mut batch.assignments);
            let is_current = batch.end.as_ref().is_some_and(|end| end.is_current);
            self.part = if batch.end.is_some() { 0 } else { self.part + 1 };
            self.last = batch.end.clone().or(self.last.take());
            (bytes, count) = (bytes + batch.changes.len(), count + 1);
            batches.pop_if(|previous| is_idle(previous) && is_idle(&batch));
            batches.push(batch);
            let must_end = is_current || !assignments.is_empty() || count >= CHANGE_BATCHES_MAX;
            let mut created_bytes = None;
            if self.is_due(bytes) || must_end && !batches.iter().all(is_idle) {
                let segment = Segment { batches, last: self.last.clone(), row_files: Vec::new() };
                created_bytes = Some(archive::write_segment(store, object, &segment).await?);
            } else if !must_end {
                continue;
            }
            let result =
                StoredChanges { last: self.last, part: self.part, is_current, assignments };
            return Ok(Outcome::new(created_bytes, &result));
        }
    }

    /// Returns whether the batches that have been read, with `bytes` of changes, must be stored.
    fn is_due(&self, bytes: usize) -> bool {
        let Some((stored, read)) = self.stored.as_ref().zip(self.last.as_ref()) else {
            return true;
        };
        let age = read.stamp.micros().saturating_sub(stored.stamp.micros());
        let is_old = |interval| age >= interval && (bytes > 0 || age >= IDLE_INTERVAL_MICROS);
        self.is_reached_at(Some(read))
            || self.interval_micros.is_some_and(is_old)
            || bytes >= CHANGE_BYTES
            || read.is_consistent != stored.is_consistent
            || basalt_runtime::buggify!("backup: a small object")
    }
}

impl Destination {
    /// Applies the `changes` of the batch `number`, and expects its position from now on.
    pub async fn apply(
        &mut self,
        session: &mut impl Session,
        number: BatchNumber,
        changes: Bytes,
    ) -> SqlResult<()> {
        let (point, expected, position) =
            (self.point.clone(), self.expected.clone(), encode(&number));
        let apply = Apply { point, expected, position: position.clone(), changes };
        let request = match self.database {
            Some(id) => Request::Database(DatabaseRequest::Apply { id, apply }),
            None => Request::Apply(apply),
        };
        call::<bool>(session, &request).await?;
        self.expected = Some(position);
        Ok(())
    }

    /// Loads `rows`, preferably at `address`, and returns the best address for similar rows.
    async fn load(
        &self,
        session: &mut impl Session,
        address: &str,
        rows: Bytes,
    ) -> SqlResult<String> {
        let expected = self.expected.clone().unwrap_or_default();
        let load = Load { point: self.point.clone(), expected, rows };
        let Some(id) = self.database else {
            return decode(session.execute_at(address, Request::Load(load).encode()).await?);
        };
        let request = Request::Database(DatabaseRequest::Load { id, load });
        call::<bool>(session, &request).await.map(|_| String::new())
    }
}

wire_struct!(Task { object, place, work });
wire_enum!(Work {
    0 = StoreRows { task },
    1 = StoreChanges(position),
    2 = Check,
    3 = Outline,
    4 = LoadRows(destination),
    5 = ApplyChanges { destination, number, batches },
    6 = Survey { batches, until },
    7 = CreateDatabase { new, index },
});
wire_struct!(StreamPosition { slot, stored, last, part, target, interval_micros });
wire_struct!(StoredChanges { last, part, is_current, assignments });
wire_struct!(Destination { point, database, expected });
wire_struct!(Outcome { created_bytes, value });
