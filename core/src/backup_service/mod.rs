//! The server side of the [protocol](basalt_backup::protocol) for backups, restores and live copies.

pub mod applier;
pub mod copy;
pub mod importer;
pub mod loader;
pub mod net_order;
pub mod producer;
pub mod stream;

use std::time::Duration;

use basalt_backup::protocol::{
    self, Apply, Batch, CopiedBatch, Description, Load, Read, Request, RestorePoint,
};
use basalt_backup::restore::restore_in_progress;
use basalt_base::{DatabaseId, GroupId, SqlError, SqlResult, SqlState, Timestamp};
use basalt_cluster::RingState;
use basalt_cluster::slots::CLUSTER_PLUGIN;
use basalt_cluster::slots::{Restore, SlotEntry};
use basalt_session::Interrupt;
use bytes::Bytes;

use self::applier::Applier;
use self::copy::{CopyTask, batch_bytes};
use self::producer::{Producer, leader_address};
use crate::errors::{no_leader, starting};
use crate::feed::position::Position;
use crate::feed::reader::{FeedReader, FeedScope};
use crate::feed::slots::{
    IfActive, NewSlot, SlotClient, current_position, sync_with_ring, with_ring,
};
use crate::state::InstanceHandle;
use crate::state::feed::ParkedStream;

/// How long a stream stays open without a request. Its slot is shown as active until then.
const PARK_TIME: Duration = Duration::from_secs(10);

/// The session that has sent a request.
#[derive(Clone, Copy)]
pub struct Caller {
    pub pid: i32,
    pub database: DatabaseId,
}

/// Executes an encoded request of a superuser, and returns the encoded response. The request runs to
/// its end even if this future is dropped.
pub async fn execute(
    instance: &InstanceHandle,
    caller: Caller,
    request: Bytes,
) -> SqlResult<Bytes> {
    let request = Request::decode(request)?;
    let spawner = instance.borrow().env.spawner.clone();
    let ((response, resolver), instance) = (spawner.completion(), instance.clone());
    spawner.spawn(async move {
        let client =
            SlotClient { instance: &instance, pid: caller.pid, interrupt: &Interrupt::default() };
        resolver.resolve(handle(client, caller, request).await);
    });
    response.await.unwrap_or_else(|| Err(no_leader(GroupId::RING)))
}

async fn handle(client: SlotClient<'_>, caller: Caller, request: Request) -> SqlResult<Bytes> {
    match request {
        Request::Describe => {
            return describe(client.instance).await.map(|of| protocol::encode(&of));
        }
        Request::Read(read) => {
            return read_batch(client, &read).await.map(|of| protocol::encode(&of));
        }
        Request::Copy { task } => {
            let batch = copy(client.instance, task).await?;
            return Ok(protocol::encode_rows(&batch, batch.rows.len()));
        }
        Request::Load(request) => {
            return load(client.instance, request).await.map(|address| protocol::encode(&address));
        }
        Request::BeginRestore(point) => {
            let restore = begin_restore(client, &point).await?;
            let owner = owner_of(&restore);
            return recorded_position(client, &owner).await.map(|of| protocol::encode(&of));
        }
        Request::CreateSlot { slot } => {
            check_slot(client.instance, &slot).await?;
            let (name, database) = (&slot, caller.database.0);
            client
                .create(
                    NewSlot { name, plugin: CLUSTER_PLUGIN, database, is_temporary: false },
                    None,
                )
                .await?;
        }
        Request::DropSlot { slot } => drop_slot(client, &slot).await?,
        Request::Confirm { slot, stamp, is_restorable } => {
            confirm(client, &slot, stamp).await?;
            if is_restorable {
                client.propose(SlotEntry::RecordBackup { stamp }).await?;
            }
        }
        Request::Apply(request) => apply(client, request).await?,
        Request::FinishRestore => client.propose(SlotEntry::FinishRestore).await?,
    }
    Ok(protocol::encode(&true))
}

async fn describe(instance: &InstanceHandle) -> SqlResult<Description> {
    let stamp = current_position(instance).await?.confirmed_stamp();
    with_ring(instance, |ring| {
        let cluster = ring.cluster.as_ref().ok_or_else(starting)?;
        Ok(Description {
            cluster: cluster.uuid,
            cluster_name: cluster.name.clone(),
            stamp,
            is_empty: ring.catalog.is_empty(),
            fingerprint: ring.catalog.portable()?.fingerprint(),
            restore: ring.slots.restore.as_ref().map(point_of),
        })
    })?
}

/// Checks that the slot `name`, if it exists, was created by this protocol, and that the cluster's
/// tables are complete.
async fn check_slot(instance: &InstanceHandle, name: &str) -> SqlResult<()> {
    sync_with_ring(instance).await?;
    with_ring(instance, |ring| match ring.slots.by_name.get(name) {
        Some(slot) if slot.plugin != CLUSTER_PLUGIN => {
            let message =
                format!("replication slot \"{name}\" has the output plugin \"{}\"", slot.plugin);
            Err(SqlError::new(SqlState::WrongObjectType, message))
        }
        _ => ring.slots.check_not_restoring(),
    })?
}

async fn drop_slot(client: SlotClient<'_>, name: &str) -> SqlResult<()> {
    check_slot(client.instance, name).await?;
    unpark(client.instance, name);
    match client.drop_slot(name, IfActive::TakeOver).await {
        Err(error) if error.state == SqlState::UndefinedObject => Ok(()),
        dropped => dropped,
    }
}

fn unpark(instance: &InstanceHandle, slot: &str) -> Option<Box<Producer>> {
    instance.borrow_mut().feed.parked.remove(slot)?.stream.downcast().ok()
}

fn park(instance: &InstanceHandle, slot: &str, stream: Box<Producer>) {
    let state = &mut *instance.borrow_mut();
    let expires_at = state.env.now.mono + PARK_TIME;
    state.feed.parked.insert(slot.to_owned(), ParkedStream { expires_at, stream });
}

async fn read_batch(client: SlotClient<'_>, read: &Read) -> SqlResult<Batch> {
    let instance = client.instance;
    let mut producer = match unpark(instance, &read.slot).filter(|open| open.continues_with(read)) {
        Some(producer) => producer,
        None => {
            check_slot(instance, &read.slot).await?;
            Box::new(Producer::open(client, read).await?)
        }
    };
    producer.reader.confirm(Position::after_group(read.confirmed));
    let batch = producer.next_batch(instance, &read.copier).await?;
    park(instance, &read.slot, producer);
    Ok(batch)
}

async fn copy(instance: &InstanceHandle, task: Bytes) -> SqlResult<CopiedBatch> {
    let mut task: CopyTask = protocol::decode(task)?;
    let rows = task.run(instance, batch_bytes()).await?.into();
    Ok(CopiedBatch { rows, task: protocol::encode(&task), is_last: !task.has_work() })
}

async fn confirm(client: SlotClient<'_>, slot: &str, stamp: Timestamp) -> SqlResult<()> {
    let position = Position::after_group(stamp);
    if let Some(open) =
        unpark(client.instance, slot).filter(|open| open.reader.position() >= position)
    {
        open.reader.confirm(position);
        park(client.instance, slot, open);
        return Ok(());
    }
    check_slot(client.instance, slot).await?;
    let reader =
        FeedReader::open(client, slot, position, FeedScope::Storage, IfActive::TakeOver).await?;
    reader.confirm(position);
    client.flush(reader.lease()).await
}

fn not_restoring() -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, "the cluster is not being restored")
        .with_detail("Another session may have finished the restore.")
}

fn point_of(restore: &Restore) -> RestorePoint {
    RestorePoint { backup: restore.source.clone(), until: restore.until }
}

/// Returns the owner of the progress row during `restore`. No other restore has the same.
fn owner_of(restore: &Restore) -> String {
    format!("restore {}", restore.began)
}

/// Returns the restore to `point` if it is in progress, or fails with `55000` if another one is.
fn restore_to(ring: &RingState, point: &RestorePoint) -> SqlResult<Option<Restore>> {
    match &ring.slots.restore {
        Some(other) if point_of(other) != *point => Err(restore_in_progress(&point_of(other))),
        restore => Ok(restore.clone()),
    }
}

/// Closes the cluster to clients for a restore to `point`, unless that is already in progress.
///
/// # Errors
/// `55000` if the cluster is not empty, or if another restore is in progress.
pub async fn begin_restore(client: SlotClient<'_>, point: &RestorePoint) -> SqlResult<Restore> {
    sync_with_ring(client.instance).await?;
    let (source, until) = (point.backup.clone(), point.until);
    client.propose(SlotEntry::BeginRestore { source, until }).await?;
    with_ring(client.instance, |ring| restore_to(ring, point))??.ok_or_else(not_restoring)
}

/// Returns the position that `owner` has recorded last, if any.
pub async fn recorded_position(client: SlotClient<'_>, owner: &str) -> SqlResult<Option<Bytes>> {
    sync_with_ring(client.instance).await?;
    let applier = Applier::begin(client.instance, client.interrupt, owner);
    let position = applier.position().await;
    applier.roll_back();
    position
}

/// Returns the owner of the progress row, or fails with `55000` unless the cluster is being restored
/// to `point`.
async fn current_owner(instance: &InstanceHandle, point: &RestorePoint) -> SqlResult<String> {
    sync_with_ring(instance).await?;
    let restore = with_ring(instance, |ring| restore_to(ring, point))??;
    restore.as_ref().map(owner_of).ok_or_else(not_restoring)
}

/// Executes `request`, and returns the address of the instance that should get the next rows.
async fn load(instance: &InstanceHandle, request: Load) -> SqlResult<String> {
    let owner = current_owner(instance, &request.point).await?;
    let majority = loader::load(instance, &owner, request).await?;
    // Rows that are spread evenly, as after a change of the bucket count, can go to any leader.
    let state = &mut *instance.borrow_mut();
    let groups: Vec<GroupId> = state.replicas.bucket_map.groups().iter().copied().collect();
    let group = majority.or_else(|| state.env.rng.choose(&groups).copied());
    Ok(group.map(|group| leader_address(state, group)).unwrap_or_default())
}

async fn apply(client: SlotClient<'_>, request: Apply) -> SqlResult<()> {
    let owner = current_owner(client.instance, &request.point).await?;
    let mut applier = Applier::begin(client.instance, client.interrupt, &owner);
    let applied = async {
        applier.expect(request.expected.as_ref()).await?;
        applier.apply(request.changes, request.point.until).await
    };
    match applied.await {
        Ok(()) => applier.commit(&request.position).await,
        Err(error) => Err(applier.fail(request.expected.as_ref(), error).await),
    }
}
