//! Maintenance of the data directory of a stopped instance.
//!
//! Each function takes the host's executor of disk operations, and calls it until its work is done.
//! The host must hold the lock of the directory.

mod format1;
pub mod migration;
mod replica_set;

use std::cell::Cell;
use std::rc::Rc;

use basalt_runtime::{DiskError, DiskOp, DiskResult, Executor};
use basalt_storage::DiskHandle;
use basalt_storage::wal::{self, Lsn, WalError};
use bytes::Bytes;
use uuid::Uuid;

use crate::foundations::atomic_file;
use crate::foundations::identity::{self, Identity};
use crate::topology::membership::detachment::{REPLACED_FILES, kept_name};
use crate::topology::membership::shutdown_file;
use crate::topology::membership::state::peer_file;

/// The reason that an operation on a data directory has failed, in words for the operator.
#[derive(Debug, PartialEq, Eq)]
pub struct OfflineError(pub String);

impl From<DiskError> for OfflineError {
    fn from(error: DiskError) -> OfflineError {
        OfflineError(error.message)
    }
}

/// Makes a copied data directory part of a separate cluster called `cluster_name`, and returns that
/// cluster's UUID. All copies from one cluster that get the same name belong together. Repeating
/// the call changes nothing.
///
/// # Errors
/// The directory has no readable identity, or the disk fails.
pub fn detach(
    execute: impl FnMut(DiskOp) -> DiskResult,
    cluster_name: &str,
) -> Result<Uuid, OfflineError> {
    let name = cluster_name.to_owned();
    block_on(execute, async move |disk: DiskHandle| {
        let mut identity = read_identity(&disk).await?;
        if identity.detachment.as_ref().is_none_or(|done| done.cluster_name != name) {
            keep_replaced_files(&disk).await?;
            identity = identity.detached(&name);
            atomic_file::write(&disk, identity::FILE, identity.encode()).await?;
        }
        // These files are about the other cluster. They go last, because until the identity is
        // replaced they keep the directory out of that cluster.
        for file in [peer_file::FILE, identity::LOST_FILE, identity::DUPLICATE_FILE] {
            atomic_file::remove(&disk, file).await?;
        }
        Ok(identity.cluster)
    })
}

/// Copies the files that [`detach`] replaces, unless an earlier call has done so.
async fn keep_replaced_files(disk: &DiskHandle) -> Result<(), OfflineError> {
    if has_kept_identity(disk).await? {
        return Ok(());
    }
    for file in REPLACED_FILES {
        match read_small_file(disk, file).await? {
            Some(contents) => atomic_file::write(disk, &kept_name(file), contents).await?,
            None => atomic_file::remove(disk, &kept_name(file)).await?,
        }
    }
    Ok(())
}

/// Returns a data directory to the cluster from which it was detached, and returns that cluster's
/// UUID.
///
/// # Errors
/// The directory was not detached or has since run in the new cluster, or the disk fails.
pub fn undo_detach(execute: impl FnMut(DiskOp) -> DiskResult) -> Result<Uuid, OfflineError> {
    block_on(execute, async |disk: DiskHandle| {
        if !has_kept_identity(&disk).await? {
            let reason = match read_identity(&disk).await?.detachment {
                Some(_) => "the directory has already run as part of a separate cluster",
                None => "the directory is not detached",
            };
            return Err(OfflineError(reason.into()));
        }
        // The identity goes last, so that an interrupted call can be repeated.
        for file in REPLACED_FILES {
            if let Some(contents) = read_small_file(&disk, &kept_name(file)).await? {
                atomic_file::write(&disk, file, contents).await?;
                atomic_file::remove(&disk, &kept_name(file)).await?;
            }
        }
        Ok(read_identity(&disk).await?.cluster)
    })
}

/// Returns whether [`detach`] has kept an identity, and the instance has not since rejoined under
/// a new one.
async fn has_kept_identity(disk: &DiskHandle) -> Result<bool, OfflineError> {
    let uuid = read_identity(disk).await?.uuid;
    let kept = read_small_file(disk, &kept_name(identity::FILE)).await?;
    Ok(kept.is_some_and(|bytes| Identity::decode(bytes).is_ok_and(|kept| kept.uuid == uuid)))
}

async fn read_small_file(disk: &DiskHandle, name: &str) -> Result<Option<Bytes>, DiskError> {
    atomic_file::read(disk, name, peer_file::MAX_BYTES).await
}

/// Reads the WAL as a restart would, without changing it. Returns the number of its last record.
///
/// # Errors
/// The WAL is missing or damaged, or ends earlier than at the last clean shutdown.
pub fn verify_wal(execute: impl FnMut(DiskOp) -> DiskResult) -> Result<u64, OfflineError> {
    block_on(execute, async |disk: DiskHandle| {
        let identity = read_identity(&disk).await?;
        let durable = shutdown_file::read(&disk, &identity).await?;
        match wal::check(&disk, identity.wal_owner(), durable).await {
            Ok(Lsn(0)) => Err(OfflineError("the WAL is missing".into())),
            Ok(Lsn(last)) => Ok(last),
            Err(error @ WalError::LostEnd { .. }) => {
                Err(OfflineError(format!("{error} at its last clean shutdown")))
            }
            Err(error) => Err(OfflineError(error.to_string())),
        }
    })
}

async fn read_identity(disk: &DiskHandle) -> Result<Identity, OfflineError> {
    let bytes = atomic_file::read(disk, identity::FILE, identity::MAX_BYTES).await?;
    let bytes = bytes.ok_or_else(|| OfflineError("the identity file is missing".into()))?;
    Identity::decode(bytes).map_err(|error| OfflineError(error.to_string()))
}

/// Runs `task`, which may wait only for the disk, and returns its result.
fn block_on<T: 'static>(
    mut execute: impl FnMut(DiskOp) -> DiskResult,
    task: impl AsyncFnOnce(DiskHandle) -> Result<T, OfflineError> + 'static,
) -> Result<T, OfflineError> {
    let mut executor = Executor::new();
    let (disk, output) = (DiskHandle::new(executor.spawner()), Rc::new(Cell::new(None)));
    let (task_disk, task_output) = (disk.clone(), output.clone());
    executor.spawner().spawn(async move { task_output.set(Some(task(task_disk).await)) });
    loop {
        executor.run_until_stalled();
        if let Some(output) = output.take() {
            return output;
        }
        let operations = disk.take_ops();
        assert!(!operations.is_empty(), "the task waits for something other than the disk");
        for (id, operation) in operations {
            disk.complete(id, execute(operation));
        }
    }
}
