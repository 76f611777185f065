//! The server side of the [protocol](basalt_backup::protocol) for backups, restores and live
//! copies.
//!
//! | role | modules |
//! |---|---|
//! | the source, which reads the [change feed](crate::topology::feed) | [`stream`], `producer`, `copy`, [`share`] |
//! | the destination | [`applier`], `net_order`, [`loader`], `importer` |
//! | the destination of one database | [`database`] |
//! | either, when it accesses the store itself | [`delegation`] |
//! | a subscription to a whole cluster | [`live_copy`], [`helpers`], [`source_link`], [`shared_statement`], [`stored_batches`] |

pub mod applier;
pub mod copy;
pub mod database;
pub mod delegation;
pub mod helpers;
pub mod importer;
pub mod live_copy;
pub mod loader;
pub mod net_order;
pub mod producer;
mod restore_steps;
pub mod share;
pub mod shared_statement;
pub mod source_link;
pub mod state;
pub mod stored_batches;
pub mod stream;
mod tables;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_backup::protocol::{
    self, Apply, Batch, CopiedBatch, Description, Load, Read, Request, RestorePoint,
};
use basalt_backup::restore::restore_in_progress;
use basalt_base::{GroupId, SqlError, SqlResult, SqlState, Timestamp};
use basalt_cluster::RingState;
use basalt_cluster::slots::CLUSTER_PLUGIN;
use basalt_cluster::slots::{Restore, SlotEntry};
use basalt_runtime::Mono;
use basalt_runtime::futures::Task;
use basalt_session::Interrupt;
use bytes::Bytes;

use self::applier::Applier;
use self::copy::{CopyTask, batch_bytes};
use self::producer::{Producer, leader_address};
use self::share::ShareTask;
use crate::context::state::{BackupService, Caller, InstanceHandle};
use crate::foundations::errors::{no_leader, starting};
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::{FeedReader, FeedScope};
use crate::topology::feed::slots::{
    IfActive, NewSlot, SlotClient, current_position, sync_with_ring, with_ring,
};

/// How long a stream stays open without a request. Its slot is shown as active until then.
const PARK_TIME: Duration = Duration::from_secs(10);

/// A stream between two requests of its client.
struct ParkedStream {
    expires_at: Mono,
    stream: Box<Producer>,
}

/// The instance's [`BackupService`].
#[derive(Default)]
pub struct Backups {
    /// The streams of backups and of other clusters, by slot name.
    parked: RefCell<BTreeMap<String, ParkedStream>>,
}

impl BackupService for Backups {
    fn execute(
        self: Rc<Self>,
        instance: &InstanceHandle,
        caller: Caller,
        request: Bytes,
    ) -> Task<'_, SqlResult<Bytes>> {
        Box::pin(async move {
            let request = Request::decode(request)?;
            let spawner = instance.borrow().env.spawner.clone();
            let ((response, resolver), instance) = (spawner.completion(), instance.clone());
            spawner.spawn(async move {
                let interrupt = &Interrupt::default();
                let client = SlotClient { instance: &instance, pid: caller.pid, interrupt };
                resolver.resolve(handle(&self, client, caller, request).await);
            });
            response.await.unwrap_or_else(|| Err(no_leader(GroupId::RING)))
        })
    }

    fn close_idle_streams(&self, now: Mono) {
        self.parked.borrow_mut().retain(|_, parked| now < parked.expires_at);
    }
}

impl Backups {
    fn unpark(&self, slot: &str) -> Option<Box<Producer>> {
        self.parked.borrow_mut().remove(slot).map(|parked| parked.stream)
    }

    fn park(&self, instance: &InstanceHandle, slot: &str, stream: Box<Producer>) {
        let expires_at = instance.borrow().env.now.mono + PARK_TIME;
        self.parked.borrow_mut().insert(slot.to_owned(), ParkedStream { expires_at, stream });
    }
}

async fn handle<'a>(
    backups: &'a Backups,
    client: SlotClient<'a>,
    caller: Caller,
    request: Request,
) -> SqlResult<Bytes> {
    match request {
        Request::Describe => {
            return describe(client.instance).await.map(|of| protocol::encode(&of));
        }
        Request::Read(read) => {
            return read_batch(backups, client, &read).await.map(|of| protocol::encode(&of));
        }
        Request::Copy { task } => {
            let batch = copy(client.instance, task).await?;
            return Ok(protocol::encode_rows(&batch, batch.rows.len()));
        }
        Request::ReadShare { task } => {
            let batch = protocol::decode::<ShareTask>(task)?.run(client.instance).await?;
            return Ok(protocol::encode_rows(&batch, batch.rows.len()));
        }
        Request::Load(request) => {
            return load(client.instance, request).await.map(|address| protocol::encode(&address));
        }
        Request::Database(request) => return Box::pin(database::handle(client, request)).await,
        Request::Delegate(task) => {
            let execute: &dyn Fn(Request) -> Task<'a, SqlResult<Bytes>> =
                &move |request| Box::pin(handle(backups, client, caller, request));
            return delegation::run(client.instance, task, execute).await;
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
        Request::DropSlot { slot } => drop_slot(backups, client, &slot).await?,
        Request::Confirm { slot, stamp, is_restorable } => {
            confirm(backups, client, &slot, stamp).await?;
            if is_restorable {
                // A stamp in the future would delay the alert for a missing backup.
                let now = Timestamp::from_micros(client.instance.borrow().env.now.wall.0);
                let stamp = stamp.min(now);
                client.propose(SlotEntry::RecordBackup { stamp }).await?;
            }
        }
        Request::RecordVerification { has_failed } => {
            client.propose(SlotEntry::RecordVerification { has_failed }).await?;
        }
        Request::Apply(request) => apply(client, request).await?,
        Request::FinishRestore => client.propose(SlotEntry::FinishRestore).await?,
    }
    Ok(protocol::encode(&true))
}

async fn describe(instance: &InstanceHandle) -> SqlResult<Description> {
    let stamp = current_position(instance).await?.confirmed_stamp();
    // The ring of a detached cluster can still have the UUID of its origin, whose backups must not
    // be continued.
    let uuid = instance.borrow().env.identity.as_ref().ok_or_else(starting)?.cluster;
    with_ring(instance, |ring| {
        let cluster = ring.cluster.as_ref().ok_or_else(starting)?;
        Ok(Description {
            cluster: uuid,
            cluster_name: cluster.name.clone(),
            stamp,
            is_empty: ring.catalog.is_empty(),
            fingerprint: ring.catalog.portable()?.fingerprint(),
            restore: ring.slots.restore.as_ref().map(point_of),
            is_modified_copy: ring.slots.live_copy.was_writable,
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

async fn drop_slot(backups: &Backups, client: SlotClient<'_>, name: &str) -> SqlResult<()> {
    check_slot(client.instance, name).await?;
    backups.unpark(name);
    match client.drop_slot(name, IfActive::TakeOver).await {
        Err(error) if error.state == SqlState::UndefinedObject => Ok(()),
        dropped => dropped,
    }
}

async fn read_batch(backups: &Backups, client: SlotClient<'_>, read: &Read) -> SqlResult<Batch> {
    let instance = client.instance;
    let mut producer = match backups.unpark(&read.slot).filter(|open| open.continues_with(read)) {
        Some(producer) => producer,
        None => {
            check_slot(instance, &read.slot).await?;
            Box::new(Producer::open(client, read).await?)
        }
    };
    producer.reader.confirm(Position::after_group(read.confirmed));
    let batch = producer.next_batch(instance, &read.copier).await?;
    backups.park(instance, &read.slot, producer);
    Ok(batch)
}

async fn copy(instance: &InstanceHandle, task: Bytes) -> SqlResult<CopiedBatch> {
    let mut task: CopyTask = protocol::decode(task)?;
    let rows = task.run(instance, batch_bytes()).await?.into();
    Ok(CopiedBatch { rows, task: protocol::encode(&task), is_last: !task.has_work() })
}

async fn confirm(
    backups: &Backups,
    client: SlotClient<'_>,
    slot: &str,
    stamp: Timestamp,
) -> SqlResult<()> {
    let position = Position::after_group(stamp);
    if let Some(open) = backups.unpark(slot).filter(|open| open.reader.position() >= position) {
        open.reader.confirm(position);
        backups.park(client.instance, slot, open);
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

/// Returns the owner of the progress row, or fails with `55000` unless the cluster is being
/// restored to `point`.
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
