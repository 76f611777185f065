//! Instance startup: from a data directory to a running instance.
//!
//! ```text
//!   identity? ── yes ──> recover the WAL ──> load snapshots ──> run
//!      │ no                     │ corrupt or missing, and peers are known: rejoin as a new
//!      │                        ▼ instance and quarantine the remaining data
//!      ├─ peers are given ──> join ──> first WAL write ──> identity ──> run, with empty groups
//!      │                        │ this is the first of the peers, and all of them are new
//!      │                        ▼
//!      └─ no peers ──> bootstrap a cluster ──> first WAL write ──> identity ──> run
//! ```
//! The identity file is written last. A crash before that leaves a directory that is initialized
//! again, and a crash after it leaves one that is recovered. Existing data is never deleted, only
//! moved to `damaged/`.
//!
//! An instance that has lost acknowledged entries must never vote under its old identity again. It
//! rejoins under a new identity, initially as a learner, while the other replicas still have every
//! row. The only instance of a cluster stops instead. The instance that bootstrapped a cluster has
//! no configured peers, so it finds them in the `members` file. If the others would have no quorum
//! without it, it also stops and leaves its data in place.
//!
//! A corrupt snapshot loses nothing: recovery falls back to the previous snapshot and replays the
//! WAL.
//!
//! Without a [clean shutdown](super::shutdown_file), a truncated WAL tail is indistinguishable from
//! a crash during a write. A directory restored from an old copy looks intact too. Only peers can
//! reveal such a loss: by their [marks](history), or as a leader that refers to an entry which this
//! instance acknowledged but no longer has. The instance then records the loss next to its identity
//! file and stops, and rejoins as a new instance on its next start.

use basalt_base::codec::CodecError;
use basalt_base::{GroupId, InstanceId};
use basalt_consensus::group::Group;
use basalt_runtime::{DiskOp, StopReason};
use basalt_storage::disk::{DiskHandle, ROOT_DIR};
use basalt_storage::snapshot::SNAPSHOT_DIR;
use basalt_storage::spill;
use basalt_storage::wal::WAL_DIR;
use uuid::Uuid;

use super::boot_error::{BootError, unusable};
use super::join::join;
use super::peer_file_update::has_configured_peers;
use super::recovery::start_groups;
use super::state::peer_file::{self, PeerList};
use super::{accepted_loss, detachment, duplicates, history, upgrade};
use crate::context::state::InstanceHandle;
use crate::foundations::atomic_file;
use crate::foundations::identity::{self, Identity};
use crate::foundations::phase::Phase;
use crate::services::readiness;
use crate::services::wait::wait_wal_durable;

/// The error for an instance that has lost its identity and must not bootstrap a new cluster.
const NO_PEERS_ERROR: &str = "the identity file is missing, and the file `members` shows an existing cluster \
     but lists no peers: pass --peer with another instance, or remove the data directory to bootstrap a \
     new cluster";
/// The directory to which unusable data is moved.
const QUARANTINE_DIR: &str = "damaged";

/// Starts the instance, or stops it if startup fails. This is the instance's first task.
pub async fn boot(instance: InstanceHandle) {
    if let Err(failure) = start(&instance).await {
        let reason = match failure {
            BootError::Disk(error) => StopReason::DiskFailed(error),
            BootError::Stop(reason) => reason,
            BootError::Corrupt(detail) => StopReason::Unusable(detail),
        };
        if reason == StopReason::OutOfMemory {
            basalt_runtime::sometimes!("boot: the data does not fit in memory");
        }
        instance.borrow_mut().env.stop(reason);
    }
}

async fn start(instance: &InstanceHandle) -> Result<(), BootError> {
    let disk = instance.borrow().env.disk.clone();
    upgrade::check_data_directory(instance, &disk).await?;
    duplicates::check_data_directory(&disk).await?;
    load_peer_file(instance, &disk).await;
    if let Err(error) = spill::remove_leftovers(&disk).await {
        tracing::warn!(
            error = error.message,
            "could not remove temporary files from a previous run"
        );
    }
    match resume(instance, &disk).await {
        Ok(true) => {}
        Ok(false) => {
            if has_configured_peers(&instance.borrow().env) {
                instance.borrow_mut().membership.peer_file.clear_addresses();
            }
            let is_new = !instance.borrow().membership.peer_file.had_others();
            instance.borrow_mut().membership.is_new = is_new;
            let identity = match should_bootstrap(instance) {
                // The identity was lost, but the old cluster may still be running.
                true if !is_new => {
                    return Err(BootError::Stop(StopReason::NeedsPeer(NO_PEERS_ERROR.into())));
                }
                true => bootstrap_identity(instance)?,
                false => match join(instance, joining_uuid(instance, &disk).await?, None).await? {
                    Some(identity) => identity,
                    None => bootstrap_identity(instance)?,
                },
            };
            initialize(instance, &disk, identity).await?;
        }
        Err(BootError::Corrupt(detail)) if !should_bootstrap(instance) => {
            tracing::error!(reason = %detail, "local data is unusable: rejoining as a new instance");
            basalt_runtime::sometimes!("boot: corrupt data quarantined");
            let old = instance.borrow_mut().env.identity.take();

            let uuid = instance.borrow_mut().env.random_uuid();
            let identity = join(instance, uuid, old.map(|old| old.uuid)).await?;
            let identity = identity.expect("an instance that has had data never bootstraps");
            initialize(instance, &disk, identity).await?;
        }
        Err(BootError::Corrupt(detail)) => {
            let hint = instance.borrow().membership.peer_file.rejoin_hint();
            if instance.borrow().membership.peer_file.needs_peer() {
                return Err(BootError::Stop(StopReason::NeedsPeer(format!("{detail}{hint}"))));
            }
            return Err(BootError::Corrupt(format!("{detail}{hint}")));
        }
        Err(failure) => return Err(failure),
    }
    instance.borrow().env.spawner.spawn(become_ready(instance.clone()));
    let mut state = instance.borrow_mut();
    if state.env.phase != Phase::Stopped {
        state.env.phase = Phase::Running;
        tracing::info!(address = state.env.config.address, "running");
    }
    Ok(())
}

/// Does the work that needs the other instances and must precede the first client.
async fn become_ready(instance: InstanceHandle) {
    let prepared = async {
        detachment::make_final(&instance).await?;
        accepted_loss::finish(&instance).await
    };
    match prepared.await {
        Ok(()) => readiness::catch_up(instance).await,
        Err(reason) => instance.borrow_mut().env.stop(reason),
    }
}

/// Recovers the instance from an existing data directory. Returns `false` if there is no identity
/// file.
async fn resume(instance: &InstanceHandle, disk: &DiskHandle) -> Result<bool, BootError> {
    let Some(identity) = read_identity(disk).await? else { return Ok(false) };
    tracing::info!(name = identity.name, id = %identity.id, "resuming");
    instance.borrow_mut().env.identity = Some(identity.clone());
    instance.borrow_mut().membership.peer_file.ignore_if_foreign(identity.cluster);
    if let Some(detail) = atomic_file::read(disk, identity::LOST_FILE, identity::MAX_BYTES).await? {
        return Err(BootError::Corrupt(String::from_utf8_lossy(&detail).into_owned()));
    }
    history::check_data_directory(disk, &identity).await?;
    atomic_file::remove(disk, identity::JOINING_FILE).await?;
    start_groups(instance, disk, &identity, true).await?;
    history::load(instance, &identity).await?;
    duplicates::check_registered_address(instance).await?;
    history::guard(&mut instance.borrow_mut());
    Ok(true)
}

/// Returns the UUID with which to join: the one persisted by a join that a crash interrupted, or
/// else a newly generated and persisted one.
async fn joining_uuid(instance: &InstanceHandle, disk: &DiskHandle) -> Result<Uuid, BootError> {
    let earlier = atomic_file::read(disk, identity::JOINING_FILE, identity::MAX_BYTES).await?;
    if let Some(uuid) = earlier.and_then(|bytes| Uuid::from_slice(&bytes).ok()) {
        basalt_runtime::sometimes!("boot: interrupted join resumed");
        return Ok(uuid);
    }
    let uuid = instance.borrow_mut().env.random_uuid();
    atomic_file::write(disk, identity::JOINING_FILE, uuid.as_bytes().to_vec().into()).await?;
    Ok(uuid)
}

/// Loads the `members` file, which lists the peers to rejoin through if the data is unusable. The
/// file is only a hint, so an unreadable one does not prevent startup and is rewritten later.
async fn load_peer_file(instance: &InstanceHandle, disk: &DiskHandle) {
    let found = match atomic_file::read(disk, peer_file::FILE, peer_file::MAX_BYTES).await {
        Ok(Some(bytes)) => PeerList::decode(bytes).map_err(|error| error.to_string()),
        Ok(None) => return,
        Err(error) => Err(error.message),
    };
    match found {
        Ok(members) => instance.borrow_mut().membership.peer_file.set_contents(members),
        Err(error) => {
            tracing::warn!(%error, "could not read the members file");
            instance.borrow_mut().membership.peer_file.mark_unreadable();
        }
    }
}

/// Stops the instance if a Raft group has found that it lost acknowledged entries. The instance
/// stops participating in Raft immediately.
pub fn stop_if_entries_lost(instance: &InstanceHandle) {
    let detail = {
        let state = &mut *instance.borrow_mut();
        if !matches!(state.env.phase, Phase::Running | Phase::ShuttingDown) {
            return;
        }
        let groups = [
            state.replicas.ring.as_ref().map(|r| &r.group),
            state.replicas.shard.as_ref().map(|s| &s.group),
        ];
        let witnesses = state.replication.witnesses().map(|(group, _)| group);
        let Some(detail) =
            groups.into_iter().flatten().chain(witnesses).find_map(Group::lost_entries)
        else {
            return;
        };
        let detail = detail.to_owned();
        state.env.phase = Phase::Closing;
        detail
    };
    let task = record_loss_and_stop(instance.clone(), detail);
    instance.borrow().env.spawner.spawn(task);
}

async fn record_loss_and_stop(instance: InstanceHandle, detail: String) {
    tracing::error!(
        reason = %detail,
        "acknowledged log entries are missing: stopping, will rejoin as a new instance"
    );
    basalt_runtime::sometimes!("boot: acknowledged entries found lost");
    let disk = instance.borrow().env.disk.clone();
    let written = atomic_file::write(&disk, identity::LOST_FILE, detail.clone().into()).await;
    let reason = match written {
        Ok(()) => StopReason::LostEntries(detail),
        Err(error) => StopReason::DiskFailed(error),
    };
    instance.borrow_mut().env.stop(reason);
}

/// Initializes the data directory for a new identity and starts its Raft groups.
async fn initialize(
    instance: &InstanceHandle,
    disk: &DiskHandle,
    identity: Identity,
) -> Result<(), BootError> {
    quarantine_data(disk, &identity.uuid.simple().to_string()).await?;
    instance.borrow_mut().env.identity = Some(identity.clone());
    start_groups(instance, disk, &identity, false).await?;
    wait_wal_durable(instance).await;
    let oldest = instance.borrow().env.config.formats.oldest;
    upgrade::record(instance, oldest).await?;
    atomic_file::write(disk, identity::FILE, identity.encode()).await?;
    atomic_file::remove(disk, identity::JOINING_FILE).await?;
    tracing::info!(name = identity.name, id = %identity.id, "new instance");
    Ok(())
}

/// Moves all existing data to the quarantine directory, prefixing the file names with `mark`. The
/// identity file moves first, so that a crash cannot leave a partial directory that looks
/// recoverable.
async fn quarantine_data(disk: &DiskHandle, mark: &str) -> Result<(), BootError> {
    let names = disk.list(ROOT_DIR).await?;
    let own = [identity::FILE, identity::LOST_FILE, identity::REVERTED_FILE];
    let own = own.map(str::to_owned).into_iter();
    let mut files: Vec<String> = own.filter(|name| names.contains(name)).collect();
    let mut dirs: Vec<String> = vec![QUARANTINE_DIR.into(), ROOT_DIR.into()];
    let mut data_dirs = vec![WAL_DIR.to_owned(), basalt_storage::lsm::COLD_DIR.to_owned()];
    // Each group keeps its snapshots in its own subdirectory.
    let groups = disk.list(SNAPSHOT_DIR).await?;
    data_dirs.extend(groups.into_iter().map(|group| format!("{SNAPSHOT_DIR}/{group}")));
    for dir in data_dirs {
        let mut names = disk.list(&dir).await?;
        // A separate WAL directory can have those of the process's other instances within it.
        names.retain(|name| dir != WAL_DIR || !is_instance_number(name));
        files.extend(names.iter().map(|name| format!("{dir}/{name}")));
        dirs.extend((!names.is_empty()).then_some(dir));
    }
    if files.is_empty() {
        return Ok(());
    }
    disk.run(DiskOp::MakeDir { dir: QUARANTINE_DIR.into() }).await?;
    for file in &files {
        let to = format!("{QUARANTINE_DIR}/{mark}-{}", file.replace('/', "-"));
        disk.run(DiskOp::Rename { from: file.as_str().into(), to: to.into() }).await?;
        if file == identity::FILE {
            disk.sync_dir(ROOT_DIR).await?;
        }
    }
    for dir in &dirs {
        disk.sync_dir(dir).await?;
    }
    tracing::warn!(
        files = files.len(),
        "older data was moved to {QUARANTINE_DIR}/; remove it when it is not needed"
    );
    Ok(())
}

/// Returns whether `name` is the position of an instance in its process. The name of a WAL segment
/// is longer.
fn is_instance_number(name: &str) -> bool {
    name.len() <= 4 && name.bytes().all(|byte| byte.is_ascii_digit())
}

/// Generates the identity of the first instance of a new cluster.
///
/// # Errors
/// The configured tiers are invalid, which must be found before the data directory is initialized.
fn bootstrap_identity(instance: &InstanceHandle) -> Result<Identity, BootError> {
    let state = &mut *instance.borrow_mut();
    basalt_cluster::tiers::bootstrap(&state.env.config.tier, &state.env.config.bootstrap_tiers())
        .map_err(|error| BootError::Stop(StopReason::Rejected(error.message)))?;
    let first = InstanceId(1);
    Ok(Identity {
        cluster: state.env.random_uuid(),
        uuid: state.env.random_uuid(),
        id: first,
        group: GroupId(1),
        ring_founder: first,
        group_founder: first,
        name: state.env.config.instance_name.clone().unwrap_or_else(|| {
            let tier = &state.env.config.tier;
            format!("{tier}_1_1")
        }),
        detachment: None,
    })
}

async fn read_identity(disk: &DiskHandle) -> Result<Option<Identity>, BootError> {
    let Some(bytes) = atomic_file::read(disk, identity::FILE, identity::MAX_BYTES).await? else {
        return Ok(None);
    };
    match Identity::decode(bytes) {
        Ok(identity) => Ok(Some(identity)),
        Err(newer @ CodecError::NewerVersion { .. }) => {
            Err(BootError::Stop(StopReason::IncompatibleRelease(newer.to_string())))
        }
        Err(error) => Err(unusable(&format!(
            "{error}; restore the file `identity` from a backup, or remove the data directory to join as a new instance"
        ))),
    }
}

/// Returns whether this instance should bootstrap a cluster, which is the case if neither its
/// configuration nor the `members` file lists a peer.
fn should_bootstrap(instance: &InstanceHandle) -> bool {
    let state = &*instance.borrow();
    state.membership.join_candidates(&state.env).is_empty()
}
