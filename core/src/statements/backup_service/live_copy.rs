//! The worker of a subscription to a whole Basalt cluster, which keeps this cluster a live copy.
//!
//! It passes the source's [stream](crate::statements::backup_service::stream) to an [`Applier`],
//! and commits at each boundary between the source's transactions. Readers therefore always see a
//! state that the source has had. Until the existing rows are copied, the cluster is closed to
//! clients, as during a restore.
//!
//! The worker only coordinates. Its [helpers](super::helpers) transfer the existing rows, and the
//! shares into which the source divides the changes of a batch. The batches themselves carry the
//! existing rows of global tables, and the transactions that change the catalog.
//!
//! A transaction of any size is applied as one. Like that of a client, it
//! [spills](crate::persistence::cold::spill) if it outgrows its memory.

use std::rc::Rc;
use std::time::Duration;

use basalt_backup::protocol::{
    self, Batch, Boundary, Copier, CopyAssignment, Description, Read, Request, Share, Start,
};
use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, Wire, wire_struct};
use basalt_cluster::slots::SlotEntry;
use basalt_runtime::Mono;
use basalt_session::pid;
use basalt_shard::transactions::transaction_lost;
use basalt_subscriber::cluster_source::connect;
use basalt_subscriber::upstream::Upstream;
use basalt_subscriber::{SubscriberEngine, Worker};
use bytes::Bytes;

use crate::context::state::InstanceHandle;
use crate::services::wait::unless_interrupted;
use crate::statements::backup_service::applier::Applier;
use crate::statements::backup_service::helpers::{Helpers, progress_owner, restore_point};
use crate::statements::backup_service::stored_batches::StoredBatches;
use crate::statements::backup_service::{begin_restore, recorded_position, source_link};
use crate::topology::feed::position::Position;
use crate::topology::feed::slots::{SlotClient, with_ring};

/// The least time between two log lines about the progress of the initial copy.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The contents of the progress row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The cursor of the last boundary that the tables have reached, if any.
    cursor: Option<Bytes>,
    /// The batches that a worker of release 0.2 has left in the progress table, if any.
    stored: Option<StoredBatches>,
}

/// The state of a running worker.
struct CopyWorker<'a> {
    client: SlotClient<'a>,
    worker: &'a Worker,
    /// The owner of the progress row.
    owner: &'a str,
    /// The progress row as it is stored.
    recorded: Option<Bytes>,
    progress: Progress,
    /// Whether this worker has reached a boundary.
    has_committed: bool,
    /// The earliest time for the next log line about the initial copy.
    log_at: Mono,
}

/// The connection to the source, and the next request.
struct Source<'a> {
    upstream: Upstream,
    read: Read,
    helpers: Helpers<'a>,
    /// The assignments of the last batch.
    assignments: Vec<CopyAssignment>,
}

/// Applies the source's stream until an error occurs or the worker is interrupted.
pub async fn run(
    instance: &InstanceHandle,
    engine: &Rc<dyn SubscriberEngine>,
    worker: &Worker,
    copies_data: bool,
) -> SqlResult<()> {
    let (def, interrupt) = (&worker.subscription, &worker.interrupt);
    let pid = pid::without_session(instance.borrow().env.instance_id()).cast_signed();
    let client = SlotClient { instance, pid, interrupt };
    let owner = &progress_owner(def.oid);
    let recorded = recorded_position(client, owner).await?;
    let progress = recorded.clone().map(protocol::decode).transpose()?.unwrap_or_default();
    let log_at = instance.borrow().env.now.mono;
    let mut copy_worker =
        CopyWorker { client, worker, owner, recorded, progress, has_committed: false, log_at };
    copy_worker.finish_stored().await?;
    let connected = unless_interrupted(interrupt, connect(engine, def)).await;
    let Some(mut upstream) = connected.transpose()? else { return Ok(()) };
    worker.activity.borrow_mut().pid = Some(pid);
    let Description { cluster, .. } = copy_worker.call(&mut upstream, &Request::Describe).await?;
    let from = match copy_worker.progress.cursor.clone() {
        Some(cursor) => Start::After(cursor),
        None if copies_data => {
            begin_restore(client, &restore_point(def.oid)).await.map(|_| Start::Copy)?
        }
        None => Start::Changes,
    };
    let slot = def.slot.clone().unwrap_or_default();
    let read = Read { slot, from, part: 0, confirmed: Timestamp(0), copier: undivided() };
    let helpers = Helpers { instance, interrupt, subscription: def.oid, cluster };
    let source = &mut Source { upstream, read, helpers, assignments: Vec::new() };
    loop {
        copy_worker.advance(source, Vec::new()).await?;
        copy_worker.load_rows(source).await?;
    }
}

/// Returns the request for batches that contain all their changes.
fn undivided() -> Copier {
    Copier::Client { finished: Vec::new() }
}

/// Returns whether this cluster can apply shares. The readers of its own slots need the changes of
/// unique keys in an [order](super::net_order), which only the whole batch determines.
fn accepts_shares(instance: &InstanceHandle) -> SqlResult<bool> {
    with_ring(instance, |ring| !ring.slots.has_decoding_slot())
}

impl<'a> CopyWorker<'a> {
    /// Reports the `finished` tasks of the last assignments, and advances to the next boundary.
    async fn advance(&mut self, source: &mut Source<'_>, finished: Vec<Bytes>) -> SqlResult<()> {
        source.read.copier = if accepts_shares(self.client.instance)? {
            Copier::Cluster { finished }
        } else {
            Copier::Client { finished }
        };
        let end = self.apply_next(source).await?;
        let read = &mut source.read;
        (read.from, read.part, read.confirmed) = (Start::After(end.cursor), 0, end.stamp);
        self.has_committed = true;
        Ok(())
    }

    /// Has the helpers load existing rows for the assignments of the last batch, if there are any,
    /// and records how far they have got.
    async fn load_rows(&mut self, source: &mut Source<'_>) -> SqlResult<()> {
        let assignments = std::mem::take(&mut source.assignments);
        let expected = self.recorded.clone().unwrap_or_default();
        let (mut finished, mut outcome) = (Vec::new(), Ok(()));
        for result in source.helpers.load(assignments, &expected).await {
            match result {
                Ok(task) => finished.push(task),
                Err(error) => outcome = Err(error),
            }
        }
        if !finished.is_empty() {
            self.advance(source, finished).await?;
        }
        outcome
    }

    /// Applies the stream up to its next boundary, and returns that.
    async fn apply_next(&mut self, source: &mut Source<'_>) -> SqlResult<Boundary> {
        let first = self.next_batch(source).await?;
        let mut applier = self.begin();
        let applied = self.apply_to_boundary(&mut applier, source, first).await;
        let cursor = applied.as_ref().ok().map(|end| end.cursor.clone());
        let end = self.commit(applier, applied, Progress { cursor, stored: None }).await?;
        self.report(&end).await.map(|()| end)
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
        let encoded = protocol::encode(&progress);
        let committed = match &done {
            Ok(_) => applier.commit(&encoded).await,
            Err(error) => Err(applier.fail(self.recorded.as_ref(), error.clone()).await),
        };
        committed?;
        (self.recorded, self.progress) = (Some(encoded), progress);
        done
    }

    /// Applies the batches that release 0.2 has stored, if any. This does not need the source.
    async fn finish_stored(&mut self) -> SqlResult<()> {
        let Some(mut stored) = self.progress.stored.clone() else { return Ok(()) };
        let mut applier = self.begin();
        let drained = match applier.expect(self.recorded.as_ref()).await {
            Ok(()) => stored.drain(&mut applier).await,
            Err(error) => Err(error),
        };
        let end = stored.boundary.clone();
        let cursor = end.as_ref().map(|end| &end.cursor).or(self.progress.cursor.as_ref()).cloned();
        // Keep the boundary, so that another worker opens the cluster if this one fails to.
        self.commit(applier, drained, Progress { cursor, stored: Some(stored) }).await?;
        match end {
            Some(end) => self.report(&end).await,
            None => Ok(()),
        }
    }

    /// Sends `request` to the source, and returns its response unless the worker is interrupted.
    async fn call<T: Wire>(&self, upstream: &mut Upstream, request: &Request) -> SqlResult<T> {
        let SlotClient { instance, interrupt, .. } = self.client;
        let response =
            unless_interrupted(interrupt, source_link::call::<T>(instance, upstream, request));
        let response = response.await;
        interrupt.check()?;
        self.worker.activity.borrow_mut().received_at = instance.borrow().env.now.wall.since_2000();
        response.unwrap_or_else(|| Err(transaction_lost()))
    }

    async fn next_batch(&self, source: &mut Source<'_>) -> SqlResult<Batch> {
        let request = Request::Read(source.read.clone());
        let mut batch: Batch = self.call(&mut source.upstream, &request).await?;
        let may_have_shares = matches!(source.read.copier, Copier::Cluster { .. })
            && source.read.part == 0
            && batch.end.is_some();
        if !batch.shares.is_empty() && !may_have_shares {
            return Err(SqlError::new(SqlState::ProtocolViolation, "unexpected shares of a batch"));
        }
        source.assignments = std::mem::take(&mut batch.assignments);
        Ok(batch)
    }

    /// Applies `batch` and, if it ends within a transaction, the batches that complete that.
    async fn apply_to_boundary(
        &self,
        applier: &mut Applier<'_>,
        source: &mut Source<'_>,
        mut batch: Batch,
    ) -> SqlResult<Boundary> {
        if batch.shares.len() > 1 && basalt_runtime::canary!(CommitShareAlone) {
            let alone = self.begin();
            if let Err(error) = self.write_shares(&alone, source, batch.shares.split_off(1)).await {
                alone.roll_back();
                return Err(error);
            }
            alone.commit(&protocol::encode(&self.progress)).await?;
        }
        applier.expect(self.recorded.as_ref()).await?;
        if !batch.shares.is_empty() {
            self.write_shares(applier, source, std::mem::take(&mut batch.shares)).await?;
        }
        loop {
            applier.apply(batch.changes, Timestamp::MAX).await?;
            if let Some(end) = batch.end {
                return Ok(end);
            }
            basalt_runtime::sometimes!("live copy: a transaction spans several batches");
            applier.flush().await?;
            source.read.part += 1;
            batch = self.next_batch(source).await?;
        }
    }

    /// Has the helpers write `shares` in the transaction of `applier`.
    async fn write_shares(
        &self,
        applier: &Applier<'_>,
        source: &Source<'_>,
        shares: Vec<Share>,
    ) -> SqlResult<()> {
        let owners = applier.owners();
        let is_quick = source.helpers.write(owners, shares).await?;
        // A worker that has just started may be repeating a batch whose concurrent prepares have
        // timed out.
        owners.transaction.prepares_concurrently.set(is_quick && self.has_committed);
        // A slot may have been created in the meantime.
        if accepts_shares(self.client.instance)? { Ok(()) } else { Err(transaction_lost()) }
    }

    /// Reports that all changes up to `end` are committed, and opens the cluster to clients if the
    /// copy is complete.
    async fn report(&mut self, end: &Boundary) -> SqlResult<()> {
        let instance = self.client.instance;
        if end.is_consistent && with_ring(instance, |ring| ring.slots.restore.is_some())? {
            self.client.propose(SlotEntry::FinishRestore).await?;
            tracing::info!(
                subscription = self.worker.subscription.name,
                "the copy is open to clients"
            );
        }
        let now = instance.borrow().env.now.mono;
        if !end.is_consistent && now >= self.log_at {
            self.log_at = now + LOG_INTERVAL;
            tracing::info!(
                subscription = self.worker.subscription.name,
                copied_rows = end.copied_rows,
                expected_rows = end.expected_rows.max(end.copied_rows),
                "copying the existing rows: tables are unavailable"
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

wire_struct!(Progress { cursor, stored });
