//! The worker of a subscription to a whole Basalt cluster, which keeps this cluster a live copy.
//!
//! It passes the source's [stream](crate::feed::stream) to an [`Applier`], and commits at each
//! boundary between the source's transactions. Readers therefore always see a state that the source
//! has had. Until the existing rows are copied, the cluster is closed to clients, as during a restore.

use basalt_backup::protocol::{self, Batch, Boundary, Read, Request, RestorePoint, Start};
use basalt_base::{SqlError, SqlResult, Timestamp, Wire};
use basalt_catalog::replication::SubscriptionDef;
use basalt_cluster::slots::SlotEntry;
use basalt_pgwire::connection_string::ConnectionString;
use basalt_session::pid;
use bytes::Bytes;

use super::state::Worker;
use super::upstream::{SessionKind, Upstream};
use crate::feed::applier::Applier;
use crate::feed::position::Position;
use crate::feed::service::{begin_restore, recorded_position};
use crate::feed::slots::{SlotClient, with_ring};
use crate::state::InstanceHandle;
use crate::wait::{unless_interrupted, with_timeout};

/// How long the source may take to respond, which is PostgreSQL's `wal_receiver_timeout`.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Opens an ordinary connection to the source of `def`.
pub async fn connect(instance: &InstanceHandle, def: &SubscriptionDef) -> SqlResult<Upstream> {
    let options = ConnectionString::parse(&def.connection.0)?;
    Upstream::connect(instance, &options, &def.name, SessionKind::Ordinary).await
}

/// Sends `request` to the source, and returns its response.
pub async fn call<T: Wire>(source: &mut Upstream, request: &Request) -> SqlResult<T> {
    let reply = source.query_binary(protocol::STATEMENT, vec![Some(request.encode())]).await?;
    protocol::decode(reply.rows().flatten().flatten().next().cloned().unwrap_or_default())
}

/// The state of a connected worker.
struct Follower<'a> {
    client: SlotClient<'a>,
    worker: &'a Worker,
    source: Upstream,
    /// The position in the progress row.
    recorded: Option<Bytes>,
    /// The next request.
    read: Read,
}

/// Applies the source's stream until an error occurs or the worker is interrupted.
pub async fn run(instance: &InstanceHandle, worker: &Worker, copies_data: bool) -> SqlResult<()> {
    let def = &worker.subscription;
    let pid = pid::without_session(instance.borrow().instance_id()).cast_signed();
    let client = SlotClient { instance, pid, interrupt: &worker.interrupt };
    let connected = unless_interrupted(&worker.interrupt, connect(instance, def)).await;
    let Some(source) = connected.transpose()? else { return Ok(()) };
    worker.activity.borrow_mut().pid = Some(pid);
    let owner = format!("subscription {}", def.oid);
    let recorded = recorded_position(client, &owner).await?;
    let from = match recorded.clone() {
        Some(cursor) => Start::After(cursor),
        None if copies_data => {
            let point =
                RestorePoint { backup: format!("the source of {owner}"), until: Timestamp::MAX };
            begin_restore(client, &point).await.map(|_| Start::Copy)?
        }
        None => Start::Changes,
    };
    let read =
        Read { slot: def.slot.clone().unwrap_or_default(), from, part: 0, confirmed: Timestamp(0) };
    let mut follower = Follower { client, worker, source, recorded, read };
    loop {
        let batch = follower.next_batch().await?;
        let mut applier = Applier::begin(instance, &worker.interrupt, &owner);
        match follower.apply_to_boundary(&mut applier, batch).await {
            Ok(end) => {
                applier.commit(&end.cursor).await?;
                follower.advance(end).await?;
            }
            Err(error) => {
                applier.roll_back();
                return Err(error);
            }
        }
    }
}

impl Follower<'_> {
    async fn next_batch(&mut self) -> SqlResult<Batch> {
        let SlotClient { instance, interrupt, .. } = self.client;
        let timer = {
            let state = &mut *instance.borrow_mut();
            state.deadline(state.now.mono + RESPONSE_TIMEOUT)
        };
        let request = Request::Read(self.read.clone());
        let response =
            with_timeout(unless_interrupted(interrupt, call(&mut self.source, &request)), timer);
        let batch: Option<SqlResult<Batch>> = response.await;
        interrupt.check()?;
        let timeout = || {
            SqlError::new(
                basalt_base::SqlState::ConnectionFailure,
                "the publisher does not respond",
            )
        };
        self.worker.activity.borrow_mut().received_at = instance.borrow().now.wall.since_2000();
        batch.ok_or_else(timeout)?
    }

    /// Applies `batch` and, if it ends within a transaction, the batches that complete that.
    async fn apply_to_boundary(
        &mut self,
        applier: &mut Applier<'_>,
        mut batch: Batch,
    ) -> SqlResult<Boundary> {
        applier.expect(self.recorded.as_ref()).await?;
        loop {
            applier.apply(batch.changes, Timestamp::MAX).await?;
            if let Some(end) = batch.end {
                return Ok(end);
            }
            applier.flush().await?;
            self.read.part += 1;
            batch = self.next_batch().await?;
        }
    }

    /// Takes note that everything up to `end` is committed.
    async fn advance(&mut self, end: Boundary) -> SqlResult<()> {
        let instance = self.client.instance;
        if end.is_consistent && with_ring(instance, |ring| ring.slots.restore.is_some())? {
            self.client.propose(SlotEntry::FinishRestore).await?;
            tracing::info!(subscription = self.worker.subscription.name, "initial copy finished");
        }
        self.recorded = Some(end.cursor.clone());
        (self.read.from, self.read.part, self.read.confirmed) =
            (Start::After(end.cursor), 0, end.stamp);
        let (position, activity) =
            (Position::after_group(end.stamp), &mut *self.worker.activity.borrow_mut());
        (activity.received_lsn, activity.sent_at) = (position.0, position.time());
        (activity.applied_lsn, activity.applied_at) =
            (position.0, instance.borrow().now.wall.since_2000());
        activity.last_error = None;
        Ok(())
    }
}
