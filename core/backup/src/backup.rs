//! The job that stores a cluster's stream in an object store.
//!
//! After any failure, the job lists the store and continues after the last object. Objects are
//! numbered and only ever created, so of two jobs that write the same backup, one fails and starts
//! over. The slot is advanced only after the object is durable.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp};
use bytes::Bytes;

use crate::archive::{self, Backup, CLOSED, COMPLETE, Marker, Origin, RECIPIENTS, START, Segment};
use crate::environment::{Failures, ObjectStore, Progress, Workers, call, overtaken};
use crate::protocol::{Batch, Boundary, Copier, CopyAssignment, Description, Read, Request, Start};
use crate::tasks::{StoreRows, StoredRows};

/// The size in bytes, before compression, at which an object is written.
const OBJECT_BYTES: usize = 16 << 20;
/// The interval at which a continuous backup of an idle cluster records that time has passed.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause before a continuous backup that has caught up asks for more.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of times that a job starts a new backup because it has lost its slot.
const RESTARTS_MAX: u32 = 3;

/// The kind of backup to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Copies the cluster, and leaves no slot behind.
    Full,
    /// Adds the transactions since the last run to the newest incremental backup, or starts one.
    Incremental,
    /// Like `Incremental`, but never ends. New transactions are stored at this interval.
    Continuous(Duration),
}

/// The options of [`back_up`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub mode: Mode,
    /// Whether to begin a new backup even if there is one to continue.
    pub starts_over: bool,
}

/// Backs up every transaction that was committed before the call, and returns the backup.
///
/// # Errors
/// The first error that will not go away by itself, or the last of too many others. Running the job
/// again resumes it.
pub async fn back_up<O: ObjectStore>(
    session: &mut impl Workers<O>,
    store: &mut O,
    options: Options,
) -> SqlResult<Backup> {
    let mut job =
        Job { session, store, options, began: None, failures: Failures::default(), restarts: 0 };
    loop {
        match job.attempt().await {
            Ok(Some(backup)) => return Ok(backup),
            Ok(None) => {}
            Err(error) => job.failures.wait(job.session, error).await?,
        }
    }
}

struct Job<'a, S, O> {
    session: &'a mut S,
    store: &'a mut O,
    options: Options,
    /// The cluster's stamp when the job began, and the ID that a new backup would have got then.
    began: Option<(Timestamp, String)>,
    failures: Failures,
    restarts: u32,
}

/// Returns whether `error` means that a slot no longer has the changes that its backup needs.
fn is_slot_gone(error: &SqlError) -> bool {
    matches!(error.state, SqlState::UndefinedObject | SqlState::ObjectNotInPrerequisiteState)
}

/// Returns the error (`22023`) for a job whose keys are not those of the `backup` to continue.
fn other_recipients(backup: &Backup) -> SqlError {
    let message = match backup.recipients.as_slice() {
        [] => format!("backup {} is not encrypted", backup.id),
        keys => format!("backup {} is encrypted for {}", backup.id, keys.join(", ")),
    };
    SqlError::new(SqlState::InvalidParameterValue, message)
        .with_hint("Continue it with the same recipients, or start a new backup with --full.")
}

impl<S: Workers<O>, O: ObjectStore> Job<'_, S, O> {
    /// Returns the public keys for which the job encrypts.
    fn recipients(&self) -> Vec<String> {
        self.store.cipher().map(|cipher| cipher.recipients().to_vec()).unwrap_or_default()
    }

    /// Returns the finished backup, or `None` if it had to be abandoned.
    async fn attempt(&mut self) -> SqlResult<Option<Backup>> {
        let description: Description = call(self.session, &Request::Describe).await?;
        let Description { cluster, cluster_name, stamp, .. } = description;
        let origin =
            Origin { cluster, cluster_name, is_incremental: self.options.mode != Mode::Full };
        let mut open = archive::list(self.store).await?;
        let next_id = archive::next_backup_id(&open, cluster, stamp);
        let (began, first_id) = self.began.get_or_insert_with(|| (stamp, next_id.clone())).clone();
        open.retain(|backup| !backup.is_closed && backup.origin == origin);
        let is_wanted = |backup: &Backup| !self.options.starts_over || backup.id >= first_id;
        // The list of recipients is written after `start`, and may be the object that is damaged.
        let has_known_keys = |backup: &Backup| {
            !backup.recipients.is_empty() || backup.objects > 0 && backup.damage.is_none()
        };
        let recipients = self.recipients();
        // A forgotten or mistyped key must not silently start a backup with other protection.
        if let Some(newest) = open.last().filter(|newest| is_wanted(newest))
            && origin.is_incremental
            && has_known_keys(newest)
            && newest.recipients != recipients
        {
            return Err(other_recipients(newest));
        }
        let is_continued = |backup: &mut Backup| {
            let has_cursor = backup.last.as_ref().is_none_or(|last| !last.cursor.is_empty());
            is_wanted(backup)
                && backup.damage.is_none()
                && backup.recipients == recipients
                && has_cursor
        };
        let mut backup = match open.pop_if(is_continued) {
            Some(backup) => backup,
            None => self.begin(next_id, origin).await?,
        };
        self.session.report(Progress::Writing(&backup.id));
        match self.write(&mut backup, began, open).await {
            Err(cause) if is_slot_gone(&cause) && self.restarts < RESTARTS_MAX => {
                basalt_runtime::sometimes!(
                    "backup: a new backup replaces one that has lost its slot"
                );
                self.restarts = if backup.earliest.is_some() { 0 } else { self.restarts + 1 };
                self.session.report(Progress::Abandoned { backup: &backup.id, cause: &cause });
                self.close(&mut backup).await.map(|()| None)
            }
            written => written.map(|()| Some(backup)),
        }
    }

    /// Creates the backup `id`.
    async fn begin(&mut self, id: String, origin: Origin) -> SqlResult<Backup> {
        let mut backup = Backup { id, origin: origin.clone(), ..Backup::default() };
        backup.write(self.store, START, &origin).await?;
        let recipients = self.recipients();
        if !recipients.is_empty() {
            backup.write(self.store, RECIPIENTS, &recipients).await?;
        }
        Ok(Backup { recipients, ..backup })
    }

    /// Extends `backup` to the stamp `began` or, in continuous mode, forever. `replaced` are the older
    /// backups that still have slots.
    async fn write(
        &mut self,
        backup: &mut Backup,
        began: Timestamp,
        replaced: Vec<Backup>,
    ) -> SqlResult<()> {
        if backup.objects == 0 {
            match call::<bool>(self.session, &Request::CreateSlot { slot: backup.slot() }).await {
                Err(error) if error.state != SqlState::DuplicateObject => return Err(error),
                _ => {}
            }
        }
        self.extend(backup, began).await?;
        for mut older in replaced {
            // Leave no time to which neither backup can restore, unless that would mix their keys.
            let has_gap = older.origin.is_incremental
                && older.earliest.is_some()
                && older.damage.is_none()
                && older.recipients == backup.recipients;
            if let Some(earliest) = backup.earliest.filter(|_| has_gap) {
                let extended = self.extend(&mut older, earliest).await;
                extended.or_else(|error| if is_slot_gone(&error) { Ok(()) } else { Err(error) })?;
            }
            self.close(&mut older).await?;
        }
        match self.options.mode {
            Mode::Full => self.close(backup).await,
            Mode::Incremental => Ok(()),
            Mode::Continuous(_) => {
                self.failures.is_unlimited = true;
                self.extend(backup, Timestamp::MAX).await
            }
        }
    }

    /// Appends to `backup` until it can restore the cluster as of `target`.
    async fn extend(&mut self, backup: &mut Backup, target: Timestamp) -> SqlResult<()> {
        let is_reached = |last: &Option<Boundary>| {
            last.as_ref().is_some_and(|last| last.is_consistent && last.stamp >= target)
        };
        let mut segment = Segment { last: backup.last.clone(), ..Segment::default() };
        let (mut part, mut bytes) = (0, 0);
        self.confirm(backup).await?;
        while !is_reached(&backup.last) {
            let confirmed = match basalt_runtime::canary!(BackupConfirmsEarly) {
                true => segment.last.as_ref().map(|last| last.stamp).unwrap_or_default(),
                false => Timestamp(0),
            };
            let read = Read { part, confirmed, ..segment.next_read(backup, Vec::new()) };
            let mut batch = self.read(backup, read).await?;
            let assignments = std::mem::take(&mut batch.assignments);
            let is_current = batch.end.as_ref().is_some_and(|end| end.is_current);
            part = if batch.end.is_some() { 0 } else { part + 1 };
            bytes += batch.changes.len();
            segment.push(batch);
            self.copy_round(backup, &mut segment, assignments).await?;
            if is_reached(&segment.last) || self.is_due(backup, &segment, bytes) {
                backup.append(self.store, &segment).await?;
                (segment.batches, segment.row_files, bytes) = (Vec::new(), Vec::new(), 0);
                self.failures.reset();
                self.confirm(backup).await?;
            } else if is_current && target == Timestamp::MAX {
                self.session.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Stores the rows of `assignments`, and adds them to the end of `segment`. Fails only if all
    /// assignments do, because the next round repeats the others.
    async fn copy_round(
        &mut self,
        backup: &mut Backup,
        segment: &mut Segment,
        assignments: Vec<CopyAssignment>,
    ) -> SqlResult<()> {
        let tasks = assignments.into_iter().map(|assignment| StoreRows { backup, assignment });
        let (mut finished, mut failure) = (Vec::new(), None);
        for stored in self.session.run_all(self.store, tasks.collect()).await {
            match stored {
                Ok(StoredRows { task, file }) => {
                    finished.push(task);
                    backup.bytes += file.as_ref().map_or(0, |(_, bytes)| *bytes);
                    segment.row_files.extend(file.map(|(file, _)| file));
                }
                Err(error) => failure = Some(error),
            }
        }
        if finished.is_empty() {
            return failure.map_or(Ok(()), Err);
        }
        // The files and the cursor that follows them are stored together, so no key is copied twice.
        let end = self.read(backup, segment.next_read(backup, finished)).await?.end;
        segment.last = Some(end.ok_or_else(|| SqlError::internal("a round has no boundary"))?);
        Ok(())
    }

    /// Reads the next batch of `backup`. Fails with `40001` if its slot is ahead because another
    /// job has extended it, so that the slot is not mistaken for a lost one.
    async fn read(&mut self, backup: &Backup, read: Read) -> SqlResult<Batch> {
        let batch = call::<Batch>(self.session, &Request::Read(read)).await;
        let next = backup.name(&archive::data_file(backup.objects + 1));
        if batch.as_ref().is_err_and(is_slot_gone) && self.store.get(&next).await?.is_some() {
            return Err(overtaken(format!("another job has extended backup {}", backup.id)));
        }
        batch
    }

    /// Returns whether `segment`, which has `bytes` of changes, must now be added to `backup`.
    fn is_due(&self, backup: &Backup, segment: &Segment, bytes: usize) -> bool {
        let Some((stored, read)) = backup.last.as_ref().zip(segment.last.as_ref()) else {
            return true;
        };
        let age = Duration::from_micros(read.stamp.micros().saturating_sub(stored.stamp.micros()));
        let is_old = match self.options.mode {
            Mode::Continuous(interval) => age >= interval && (bytes > 0 || age >= IDLE_INTERVAL),
            _ => false,
        };
        is_old
            || !segment.row_files.is_empty()
            || bytes >= OBJECT_BYTES
            || read.is_consistent != stored.is_consistent
            || basalt_runtime::buggify!("backup: a small object")
    }

    /// Marks `backup` as complete if it is, and advances its slot to the end of its objects.
    async fn confirm(&mut self, backup: &mut Backup) -> SqlResult<()> {
        let Some(Boundary { stamp, is_consistent, copied_rows, expected_rows, .. }) = backup.last
        else {
            return Ok(());
        };
        if is_consistent && backup.earliest.is_none() {
            backup.write(self.store, COMPLETE, &Marker { objects: backup.objects, stamp }).await?;
            backup.earliest = Some(stamp);
        }
        self.session.report(match is_consistent {
            true => Progress::Archived(stamp),
            false => Progress::Copied { done: copied_rows, total: expected_rows.max(copied_rows) },
        });
        let request = Request::Confirm { slot: backup.slot(), stamp, is_restorable: is_consistent };
        call::<bool>(self.session, &request).await.map(drop)
    }

    /// Drops the slot of `backup`, and records that it cannot be continued.
    async fn close(&mut self, backup: &mut Backup) -> SqlResult<()> {
        call::<bool>(self.session, &Request::DropSlot { slot: backup.slot() }).await?;
        let stamp = backup.last.as_ref().map(|last| last.stamp).unwrap_or_default();
        backup.is_closed = true;
        match backup.write(self.store, CLOSED, &Marker { objects: backup.objects, stamp }).await {
            // Another job has closed it.
            Err(error) if error.state == SqlState::SerializationFailure => Ok(()),
            written => written,
        }
    }
}

impl Segment {
    /// Returns the request that continues `backup` after this segment and the `finished` tasks.
    fn next_read(&self, backup: &Backup, finished: Vec<Bytes>) -> Read {
        let from = self.last.as_ref().map_or(Start::Copy, |last| Start::After(last.cursor.clone()));
        let copier = Copier::Client { finished };
        Read { slot: backup.slot(), from, part: 0, confirmed: Timestamp(0), copier }
    }

    /// Appends `batch`. An empty batch replaces an empty predecessor, because it only advances time.
    fn push(&mut self, batch: Batch) {
        let is_idle = |batch: &Batch| batch.changes.is_empty() && batch.part == 0;
        self.batches.pop_if(|previous| is_idle(previous) && is_idle(&batch));
        self.last = batch.end.clone().or(self.last.take());
        self.batches.push(batch);
    }
}
