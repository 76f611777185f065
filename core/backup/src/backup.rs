//! The job that stores a cluster's stream in an object store.
//!
//! After any failure, the job lists the store and continues after the last object. Objects are
//! numbered and only ever created, so of two jobs that write the same backup, one fails and starts
//! over. The slot is advanced only after the object is durable.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp};
use bytes::Bytes;

use crate::archive::{self, Backup, CLOSED, COMPLETE, Marker, Origin, RECIPIENTS, START, Segment};
use crate::environment::{Failures, ObjectStore, Progress, call, overtaken};
use crate::protocol::{Batch, Boundary, CopyAssignment, Description, Place, Request};
use crate::tasks::{StoredChanges, StreamPosition, Task, Work, Workers};

/// The size in bytes above which a job's last data object is followed by an empty one, because
/// every later job reads the last object of each backup.
const LAST_OBJECT_BYTES_MAX: u64 = 16 << 10;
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
    let failures = Failures::default();
    let mut job = Job { session, store, options, began: None, failures, restarts: 0, row_tasks: 0 };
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
    /// The number of tasks that the job has started to store rows.
    row_tasks: u64,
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

    /// Extends `backup` to the stamp `began` or, in continuous mode, forever. `replaced` are the
    /// older backups that still have slots.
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
        let interval = match self.options.mode {
            Mode::Continuous(interval) => Some(interval),
            Mode::Full | Mode::Incremental => None,
        };
        let interval_micros = interval.map(|time| time.as_micros().try_into().unwrap_or(u64::MAX));
        let (slot, last) = (backup.slot(), backup.last.clone());
        let mut position =
            StreamPosition { slot, stored: None, last, part: 0, target, interval_micros };
        self.confirm(backup).await?;
        while !position.is_reached_at(backup.last.as_ref()) {
            let objects = backup.objects;
            let stored = self.store_changes(backup, &mut position).await?;
            self.copy_round(backup, &mut position, stored.assignments).await?;
            let has_grown = backup.objects > objects;
            if has_grown {
                self.failures.reset();
                self.confirm(backup).await?;
            }
            if stored.is_current && target == Timestamp::MAX {
                let pause = interval.filter(|_| has_grown).unwrap_or(POLL_INTERVAL);
                self.session.sleep(pause).await;
            }
        }
        Ok(())
    }

    /// Adds the batches after `position` to `backup` if they are due, and advances `position`.
    async fn store_changes(
        &mut self,
        backup: &mut Backup,
        position: &mut StreamPosition,
    ) -> SqlResult<StoredChanges> {
        position.stored.clone_from(&backup.last);
        let work = Work::StoreChanges(Box::new(position.clone()));
        let task = Task { object: backup.next_object(), place: Place::Coordinator, work };
        let outcome = self.session.run(self.store, task).await;
        let outcome = self.unless_overtaken(backup, outcome).await?;
        let created_bytes = outcome.created_bytes;
        let stored: StoredChanges = outcome.value()?;
        (position.last, position.part) = (stored.last.clone(), stored.part);
        if let Some(bytes) = created_bytes {
            backup.record_object(bytes, stored.last.clone());
            if bytes > LAST_OBJECT_BYTES_MAX && position.is_reached_at(backup.last.as_ref()) {
                let end = Segment { last: stored.last.clone(), ..Segment::default() };
                backup.append(self.store, &end).await?;
            }
        }
        Ok(stored)
    }

    /// Stores the rows of `assignments`, and adds them to `backup` at `position`. Fails only if all
    /// assignments do, because the next round repeats the others.
    async fn copy_round(
        &mut self,
        backup: &mut Backup,
        position: &mut StreamPosition,
        assignments: Vec<CopyAssignment>,
    ) -> SqlResult<()> {
        let began = self.began.as_ref().map(|(stamp, _)| *stamp).unwrap_or_default();
        let (mut files, mut tasks) = (Vec::new(), Vec::new());
        for (at, CopyAssignment { address, task }) in (0..).zip(assignments) {
            self.row_tasks += 1;
            let file = backup.row_file((began, self.row_tasks));
            let (place, work) = (Place::Near { address, position: at }, Work::StoreRows { task });
            tasks.push(Task { object: backup.name(&file), place, work });
            files.push(file);
        }
        let (mut finished, mut row_files, mut failure) = (Vec::new(), Vec::new(), None);
        let outcomes = self.session.run_all(self.store, tasks).await;
        for (file, outcome) in files.into_iter().zip(outcomes) {
            match outcome {
                Ok(outcome) => {
                    backup.bytes += outcome.created_bytes.unwrap_or(0);
                    row_files.extend(outcome.created_bytes.map(|_| file));
                    finished.push(outcome.value::<Bytes>()?);
                }
                Err(error) => failure = Some(error),
            }
        }
        if finished.is_empty() {
            return failure.map_or(Ok(()), Err);
        }
        let batch = call::<Batch>(self.session, &Request::Read(position.next_read(finished))).await;
        let end = self.unless_overtaken(backup, batch).await?.end;
        position.last = Some(end.ok_or_else(|| SqlError::internal("a round has no boundary"))?);
        if row_files.is_empty() {
            return Ok(());
        }
        // The files and the cursor that follows them are stored together, so no key is copied
        // twice.
        let segment = Segment { batches: Vec::new(), last: position.last.clone(), row_files };
        backup.append(self.store, &segment).await
    }

    /// Returns the `result` of reading the stream of `backup`. Fails with `40001` instead if its
    /// slot is ahead because another job has extended it, so that the slot is not mistaken for a
    /// lost one.
    async fn unless_overtaken<T>(&mut self, backup: &Backup, result: SqlResult<T>) -> SqlResult<T> {
        let next = backup.next_object();
        if result.as_ref().is_err_and(is_slot_gone) && self.store.get(&next).await?.is_some() {
            return Err(overtaken(format!("another job has extended backup {}", backup.id)));
        }
        result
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
