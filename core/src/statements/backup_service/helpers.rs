//! The jobs with which the worker of a live copy keeps rows from passing through itself.
//!
//! A job covers one replica set of the source, and the leader of one replica set of the copy runs
//! it as a *helper*. The helper fetches the rows, converts them and sends them to their owners:
//!
//! ```text
//!   source   A        B        C       leaders
//!            │        │        │       a connection each
//!   copy     X        Y        X       helpers
//!            └─► the owners of the rows ◄─┘
//! ```
//! The existing rows are [loaded](super::loader) while the copy is closed. Later changes are
//! written in a [shared statement](super::shared_statement) of the worker's transaction. A helper
//! records nothing, so the worker's progress row alone determines where the copy continues after a
//! failure.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_backup::protocol::{
    self, CopiedBatch, CopyAssignment, Load, Request, RestorePoint, Share,
};
use basalt_base::codec::Reader;
use basalt_base::{GroupId, SqlError, SqlResult, SqlState, Timestamp};
use basalt_catalog::ddl::import::diverged;
use basalt_runtime::Mono;
use basalt_runtime::futures::Task;
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;
use basalt_subscriber::SubscriberEngine;
use basalt_types::RowWrite;
use bytes::Bytes;
use uuid::Uuid;

use super::applier::convert_rows;
use super::importer::read_message;
use super::loader;
use super::shared_statement::{self, WriteVolume};
use super::source_link::{SourceLink, enabled_subscription};
use super::stream::Message;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::rpc::client::{call_shard, outcome_to_error};
use crate::services::wait::{self, unless_interrupted};
use crate::topology::feed::message::{FeedRequest, HelperJob, JobKind};
use crate::topology::feed::slots::{sync_with_ring, with_ring};
use crate::transactions::txn::locks::table_owners::Owners;

/// The time after which a job stops loading, so that the worker can record its progress and catch
/// up with the source's changes.
const LOAD_TIME: Duration = Duration::from_secs(2);

/// Returns the owner of the progress row of the subscription `oid`.
pub fn progress_owner(oid: u32) -> String {
    format!("subscription {oid}")
}

/// Returns the restore as which the initial copy of the subscription `oid` closes the cluster.
pub fn restore_point(oid: u32) -> RestorePoint {
    let backup = format!("the source of {}", progress_owner(oid));
    RestorePoint { backup, until: Timestamp::MAX }
}

/// The context in which a worker starts jobs.
pub struct Helpers<'a> {
    pub instance: &'a InstanceHandle,
    pub interrupt: &'a Interrupt,
    /// The OID of the subscription.
    pub subscription: u32,
    /// The UUID of the source.
    pub cluster: Uuid,
}

impl Helpers<'_> {
    /// Advances `assignments` while the progress row is `expected`. Returns, for each, the task
    /// that follows its loaded rows, or the error if it has loaded none.
    pub async fn load(
        &self,
        assignments: Vec<CopyAssignment>,
        expected: &Bytes,
    ) -> Vec<SqlResult<Bytes>> {
        let jobs = assignments.into_iter().enumerate().map(|(number, assignment)| {
            let kind = JobKind::Load { expected: expected.clone() };
            self.run(number, assignment.address, assignment.task, kind)
        });
        wait::join(jobs).await
    }

    /// Writes `shares` as one statement of the transaction of `owners`. Returns whether its
    /// participants can prepare it at the same time.
    ///
    /// # Errors
    /// Any error of the source or of a write, after which the transaction must be rolled back.
    pub async fn write(&self, owners: Owners<'_>, shares: Vec<Share>) -> SqlResult<bool> {
        let participants = shared_statement::begin(owners).await?;
        let jobs = shares.into_iter().map(|Share { number, address, task }| {
            let kind = JobKind::Write { participants: participants.clone() };
            self.run(number as usize, address, task, kind)
        });
        let mut total: BTreeMap<GroupId, WriteVolume> = BTreeMap::new();
        for result in wait::join(jobs).await {
            for (group, written) in protocol::decode::<BTreeMap<GroupId, WriteVolume>>(result?)? {
                total.entry(group).or_default().add(written);
            }
        }
        shared_statement::end(owners, &total).await?;
        Ok(total.values().all(WriteVolume::is_quick_to_prepare))
    }

    /// Has the helper for the source's replica set `number` run a job, and returns its result.
    async fn run(
        &self,
        number: usize,
        address: String,
        task: Bytes,
        kind: JobKind,
    ) -> SqlResult<Bytes> {
        let Helpers { instance, interrupt, subscription, cluster } = *self;
        let ring_index = with_ring(instance, |ring| ring.applied)?;
        let job = HelperJob { subscription, cluster, ring_index, address, task, kind };
        let map = instance.borrow().replicas.bucket_map.clone();
        let helper = map.global_copies()[number % map.global_copies().len()];
        let deadline = instance.borrow().env.leader_wait_deadline();
        // A job whose outcome is unknown may still be writing, so it is not repeated.
        let request = ShardRequest::Feed(FeedRequest::Help(Arc::new(job)));
        let outcome =
            unless_interrupted(interrupt, call_shard(instance, helper, request, deadline));
        let outcome = outcome.await;
        interrupt.check()?;
        match outcome.unwrap_or(RpcOutcome::Unknown) {
            RpcOutcome::Response(ResponseKind::Payload(result)) => Ok(result),
            other => Err(outcome_to_error(other)),
        }
    }
}

/// Runs `job` on this instance, and returns the result that its kind describes.
///
/// # Errors
/// `40001` if the job is interrupted or its subscription has ended, or any error of the source or
/// of a write.
pub async fn run_job(
    instance: &InstanceHandle,
    engine: &Rc<dyn SubscriberEngine>,
    job: &HelperJob,
    interrupt: &Interrupt,
) -> SqlResult<Bytes> {
    let work = async {
        if with_ring(instance, |ring| ring.applied)? < job.ring_index {
            sync_with_ring(instance).await?;
        }
        let subscription =
            enabled_subscription(instance, job.subscription).ok_or_else(transaction_lost)?;
        let link = SourceLink {
            instance,
            engine,
            subscription,
            cluster: job.cluster,
            address: &job.address,
        };
        match &job.kind {
            JobKind::Load { expected } => load(&link, job.task.clone(), expected).await,
            JobKind::Write { participants } => write(&link, job.task.clone(), participants).await,
        }
    };
    // The error of a broken link would make the worker's instance send the job again.
    unless_interrupted(interrupt, Box::pin(work)).await.unwrap_or_else(|| Err(transaction_lost()))
}

async fn load(link: &SourceLink<'_>, task: Bytes, expected: &Bytes) -> SqlResult<Bytes> {
    basalt_runtime::sometimes!("live copy: a helper loads existing rows");
    let (instance, oid) = (link.instance, link.subscription.oid);
    let (owner, deadline) = (progress_owner(oid), instance.borrow().env.now.mono + LOAD_TIME);
    let mut loaded = None;
    let store = async |batch: CopiedBatch| -> SqlResult<()> {
        let load = Load { point: restore_point(oid), expected: expected.clone(), rows: batch.rows };
        loader::load(instance, &owner, load).await?;
        loaded = Some(batch.task);
        Ok(())
    };
    let ended = transfer(link, |task| Request::Copy { task }, task, deadline, store).await;
    // Report the progress instead of the error. A persistent error recurs at the start of the next
    // job, which then returns it.
    loaded.ok_or_else(|| ended.err().unwrap_or_else(transaction_lost))
}

async fn write(
    link: &SourceLink<'_>,
    task: Bytes,
    participants: &shared_statement::Participants,
) -> SqlResult<Bytes> {
    basalt_runtime::sometimes!("live copy: a helper writes a share of the changes");
    let mut written = BTreeMap::new();
    let store = async |batch: CopiedBatch| -> SqlResult<()> {
        let writes = convert(link.instance, batch.rows).await?;
        shared_statement::write(link.instance, participants, writes, &mut written).await
    };
    transfer(link, |task| Request::ReadShare { task }, task, Mono::NEVER, store).await?;
    Ok(protocol::encode(&written))
}

/// Passes the batches of `task` to `store`, up to the last one or the first after `deadline`. Each
/// is fetched with `request` while the previous one is being stored.
async fn transfer(
    link: &SourceLink<'_>,
    request: fn(Bytes) -> Request,
    task: Bytes,
    deadline: Mono,
    mut store: impl AsyncFnMut(CopiedBatch) -> SqlResult<()>,
) -> SqlResult<()> {
    let mut next: Option<CopiedBatch> = Some(link.call(&request(task)).await?);
    while let Some(batch) = next.take() {
        let has_more = !batch.is_last && link.instance.borrow().env.now.mono < deadline;
        let rest = has_more.then(|| request(batch.task.clone()));
        let fetch: Task<'_, SqlResult<()>> = Box::pin(async {
            if let Some(rest) = &rest {
                next = Some(link.call(rest).await?);
            }
            Ok(())
        });
        let stored: Task<'_, SqlResult<()>> = Box::pin(store(batch));
        for result in wait::join([fetch, stored]).await {
            result?;
        }
    }
    Ok(())
}

/// Returns the writes to this cluster for the stream messages `rows`, in their order.
async fn convert(instance: &InstanceHandle, rows: Bytes) -> SqlResult<Vec<RowWrite>> {
    let invalid = || SqlError::new(SqlState::ProtocolViolation, "invalid share of changes");
    let (mut r, mut writes) = (Reader::new(rows, "share of changes"), Vec::new());
    while r.remaining() > 0 {
        let Message::Rows(rows) = read_message(&mut r, || Err(invalid()))? else {
            return Err(invalid());
        };
        let table = with_ring(instance, |ring| ring.catalog.databases.table(rows.table).cloned())?;
        let table = table.filter(|table| table.has_storage());
        let table = table.ok_or_else(|| diverged("the set of tables"))?;
        writes.append(&mut convert_rows(instance, &table, &rows, r.format()).await?);
    }
    Ok(writes)
}
