//! The worker of a subscription to a whole Basalt cluster, which keeps this cluster a live copy.
//!
//! It passes the source's [stream](crate::backup_service::stream) to an [`Applier`], and commits at
//! each boundary between the source's transactions. Readers therefore always see a state that the
//! source has had. Until the existing rows are copied, the cluster is closed to clients, as during
//! a restore.
//!
//! A transaction can be too large for the memory of the copy, which may have fewer replica sets
//! than its source. The worker then applies it in parts:
//!
//! ```text
//!   store its batches in the progress table ─► close the cluster ─► apply each batch ─► open it
//! ```
//! Every step commits together with the [`Progress`], so another worker can continue. The cluster
//! closes only once it has the whole transaction on disk, so it can open again without its source.

use std::rc::Rc;

use basalt_backup::protocol::{self, Batch, Boundary, Copier, Read, Request, RestorePoint, Start};
use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, wire_struct};
use basalt_cluster::slots::SlotEntry;
use basalt_session::pid;
use basalt_subscriber::cluster_source::{call, connect};
use basalt_subscriber::upstream::Upstream;
use basalt_subscriber::{SubscriberEngine, Worker};
use bytes::Bytes;

use crate::backup_service::applier::Applier;
use crate::backup_service::{begin_restore, recorded_position};
use crate::feed::position::Position;
use crate::feed::slots::{SlotClient, with_ring};
use crate::state::InstanceHandle;
use crate::wait::{unless_interrupted, with_timeout};

/// How long the source may take to respond, which is PostgreSQL's `wal_receiver_timeout`.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
/// The maximum size of a [`Chunk`] in bytes. A whole batch may exceed the size limit of a value.
const CHUNK_BYTES: usize = 128 << 10;

/// The contents of the progress row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Progress {
    /// The cursor of the last boundary that the tables have reached, if any.
    cursor: Option<Bytes>,
    /// The batches after `cursor` that are stored in the progress table.
    stored: Option<StoredBatches>,
}

/// Batches that are stored as consecutive rows of [`Chunk`]s.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StoredBatches {
    /// A random number, so that the rows of two workers cannot be mixed.
    attempt: u64,
    /// The IDs of the first row that remains, and of the row after the last.
    next_row: i32,
    end_row: i32,
    /// The end of the last batch, once that is stored.
    boundary: Option<Boundary>,
}

/// A part of a stored batch.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Chunk {
    bytes: Bytes,
    is_last: bool,
}

/// The state of a running worker.
struct Follower<'a> {
    client: SlotClient<'a>,
    worker: &'a Worker,
    /// The owner of the progress row.
    owner: &'a str,
    /// The progress row as it is stored.
    recorded: Option<Bytes>,
    progress: Progress,
}

/// The connection to the source, and the next request.
struct Source {
    upstream: Upstream,
    read: Read,
}

/// Applies the source's stream until an error occurs or the worker is interrupted.
pub async fn run(
    instance: &InstanceHandle,
    engine: &Rc<dyn SubscriberEngine>,
    worker: &Worker,
    copies_data: bool,
) -> SqlResult<()> {
    let def = &worker.subscription;
    let pid = pid::without_session(instance.borrow().env.instance_id()).cast_signed();
    let client = SlotClient { instance, pid, interrupt: &worker.interrupt };
    let owner = &format!("subscription {}", def.oid);
    let recorded = recorded_position(client, owner).await?;
    let progress = recorded.clone().map(protocol::decode).transpose()?.unwrap_or_default();
    let mut follower = Follower { client, worker, owner, recorded, progress };
    follower.finish_stored().await?;
    let connected = unless_interrupted(&worker.interrupt, connect(engine, def)).await;
    let Some(upstream) = connected.transpose()? else { return Ok(()) };
    worker.activity.borrow_mut().pid = Some(pid);
    let from = match follower.progress.cursor.clone() {
        Some(cursor) => Start::After(cursor),
        None if copies_data => {
            let point =
                RestorePoint { backup: format!("the source of {owner}"), until: Timestamp::MAX };
            begin_restore(client, &point).await.map(|_| Start::Copy)?
        }
        None => Start::Changes,
    };
    let read = Read {
        slot: def.slot.clone().unwrap_or_default(),
        from,
        part: 0,
        confirmed: Timestamp(0),
        copier: Copier::Source,
    };
    let source = &mut Source { upstream, read };
    loop {
        let end = follower.apply_next(source).await?;
        let read = &mut source.read;
        (read.from, read.part, read.confirmed) = (Start::After(end.cursor), 0, end.stamp);
    }
}

impl<'a> Follower<'a> {
    /// Applies the stream up to its next boundary, and returns that.
    async fn apply_next(&mut self, source: &mut Source) -> SqlResult<Boundary> {
        let first = self.next_batch(source).await?;
        let is_large = first.end.is_none();
        if is_large && basalt_runtime::buggify!("live copy: a transaction is applied in parts") {
            return self.apply_in_parts(source, first).await;
        }
        let mut applier = self.begin();
        let applied = self.apply_to_boundary(&mut applier, source, first).await;
        let cursor = applied.as_ref().ok().map(|end| end.cursor.clone());
        match self.commit(applier, applied, Progress { cursor, stored: None }).await {
            Ok(end) => self.report(&end).await.map(|()| end),
            Err(error) if is_large && error.state == SqlState::OutOfMemory => {
                source.read.part = 0;
                let first = self.next_batch(source).await?;
                self.apply_in_parts(source, first).await
            }
            Err(error) => Err(error),
        }
    }

    fn begin(&self) -> Applier<'a> {
        Applier::begin(self.client.instance, self.client.interrupt, self.owner)
    }

    /// Commits `applier` together with `progress` if its work was `done`, and rolls it back
    /// otherwise.
    async fn commit<T>(
        &mut self,
        applier: Applier<'_>,
        done: SqlResult<T>,
        progress: Progress,
    ) -> SqlResult<T> {
        if let Err(error) = done {
            return Err(applier.fail(self.recorded.as_ref(), error).await);
        }
        let encoded = protocol::encode(&progress);
        applier.commit(&encoded).await?;
        (self.recorded, self.progress) = (Some(encoded), progress);
        done
    }

    /// Runs `work` in a transaction of its own, which also records what `work` leaves in the
    /// progress.
    async fn transact(
        &mut self,
        work: impl AsyncFnOnce(&mut Applier<'a>, &mut Progress) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let (mut applier, mut progress) = (self.begin(), self.progress.clone());
        let done = match applier.expect(self.recorded.as_ref()).await {
            Ok(()) => work(&mut applier, &mut progress).await,
            Err(error) => Err(error),
        };
        self.commit(applier, done, progress).await
    }

    /// Stores the stream from `batch` to the next boundary, applies it, and returns the boundary.
    async fn apply_in_parts(
        &mut self,
        source: &mut Source,
        mut batch: Batch,
    ) -> SqlResult<Boundary> {
        let attempt = u64::from_be_bytes(self.client.instance.borrow_mut().env.random::<8>());
        let mut stored = StoredBatches { attempt, next_row: 1, end_row: 1, boundary: None };
        loop {
            self.transact(async |applier, progress| {
                let mut rest = batch.changes.clone();
                while !rest.is_empty() {
                    let bytes = rest.split_to(rest.len().min(CHUNK_BYTES));
                    let chunk = protocol::encode(&Chunk { bytes, is_last: rest.is_empty() });
                    applier.write_value(stored.end_row, Some(&chunk))?;
                    stored.end_row += 1;
                }
                stored.boundary.clone_from(&batch.end);
                progress.stored = Some(stored.clone());
                Ok(())
            })
            .await?;
            if let Some(end) = batch.end {
                return self.finish_stored().await.map(|()| end);
            }
            source.read.part += 1;
            batch = self.next_batch(source).await?;
        }
    }

    /// Applies the stored batches if they reach a boundary, and deletes them in any case.
    async fn finish_stored(&mut self) -> SqlResult<()> {
        let Some(mut stored) = self.progress.stored.clone() else { return Ok(()) };
        if stored.boundary.is_some() {
            basalt_runtime::sometimes!("live copy: stored batches are applied");
            self.close_cluster().await?;
        }
        while stored.next_row < stored.end_row {
            self.transact(async |applier, progress| {
                let changes = take_batch(applier, &mut stored).await?;
                progress.stored = Some(stored.clone());
                match stored.boundary {
                    Some(_) => applier.apply(changes, Timestamp::MAX).await,
                    None => Ok(()),
                }
            })
            .await?;
        }
        // Open the cluster first, so that a worker that starts in between would do so too.
        if let Some(end) = &stored.boundary {
            self.report(end).await?;
        }
        self.transact(async |_, progress| {
            let cursor = stored.boundary.map(|end| end.cursor).or(progress.cursor.take());
            *progress = Progress { cursor, stored: None };
            Ok(())
        })
        .await
    }

    /// Makes statements on the tables fail until the next [report](Follower::report).
    async fn close_cluster(&mut self) -> SqlResult<()> {
        let subscription = &self.worker.subscription.name;
        tracing::warn!(
            subscription,
            "applying a large transaction in parts: tables are unavailable"
        );
        let source = format!("a large transaction of subscription {subscription}");
        self.client.propose(SlotEntry::CloseCopy { source }).await?;
        // Only planning checks that the cluster is open, and other instances may not know yet.
        let databases = with_ring(self.client.instance, |ring| ring.catalog.databases.clone())?;
        for def in databases.iter().filter(|def| !databases.objects(def.id).tables.is_empty()) {
            self.transact(async |applier, _| applier.invalidate_plans(def.id).await).await?;
        }
        Ok(())
    }

    async fn next_batch(&self, source: &mut Source) -> SqlResult<Batch> {
        let SlotClient { instance, interrupt, .. } = self.client;
        let timer = {
            let state = &mut *instance.borrow_mut();
            state.env.deadline(state.env.now.mono + RESPONSE_TIMEOUT)
        };
        let request = Request::Read(source.read.clone());
        let response = with_timeout(
            unless_interrupted(interrupt, call(&mut source.upstream, &request)),
            timer,
        );
        let batch: Option<SqlResult<Batch>> = response.await;
        interrupt.check()?;
        let timeout =
            || SqlError::new(SqlState::ConnectionFailure, "the publisher does not respond");
        self.worker.activity.borrow_mut().received_at = instance.borrow().env.now.wall.since_2000();
        batch.ok_or_else(timeout)?
    }

    /// Applies `batch` and, if it ends within a transaction, the batches that complete that.
    async fn apply_to_boundary(
        &self,
        applier: &mut Applier<'_>,
        source: &mut Source,
        mut batch: Batch,
    ) -> SqlResult<Boundary> {
        applier.expect(self.recorded.as_ref()).await?;
        loop {
            applier.apply(batch.changes, Timestamp::MAX).await?;
            if let Some(end) = batch.end {
                return Ok(end);
            }
            applier.flush().await?;
            source.read.part += 1;
            batch = self.next_batch(source).await?;
        }
    }

    /// Takes note that everything up to `end` is committed, and opens the cluster if it is
    /// complete.
    async fn report(&self, end: &Boundary) -> SqlResult<()> {
        let instance = self.client.instance;
        if end.is_consistent && with_ring(instance, |ring| ring.slots.restore.is_some())? {
            self.client.propose(SlotEntry::FinishRestore).await?;
            tracing::info!(
                subscription = self.worker.subscription.name,
                "the copy is open to clients"
            );
        }
        let (position, activity) =
            (Position::after_group(end.stamp), &mut *self.worker.activity.borrow_mut());
        (activity.received_lsn, activity.sent_at) = (position.0, position.time());
        (activity.applied_lsn, activity.applied_at) =
            (position.0, instance.borrow().env.now.wall.since_2000());
        activity.last_error = None;
        Ok(())
    }
}

/// Deletes the rows of the first batch in `stored`, and returns its changes.
async fn take_batch(applier: &mut Applier<'_>, stored: &mut StoredBatches) -> SqlResult<Bytes> {
    let mut changes = Vec::new();
    loop {
        let missing = || SqlError::new(SqlState::DataCorrupted, "a stored batch is incomplete");
        let value = applier.read_value(stored.next_row).await?.ok_or_else(missing)?;
        let Chunk { bytes, is_last } = protocol::decode(value)?;
        applier.write_value(stored.next_row, None)?;
        stored.next_row += 1;
        changes.extend_from_slice(&bytes);
        if is_last {
            return Ok(changes.into());
        }
    }
}

wire_struct!(Progress { cursor, stored });
wire_struct!(StoredBatches { attempt, next_row, end_row, boundary });
wire_struct!(Chunk { bytes, is_last });
