//! From a data directory to a running instance.
//!
//! ```text
//!   identity? ── yes ──> recover the log ──> load snapshots ──> run
//!      │ no                     │ damaged or gone, and peers are given: ask them to take this instance back
//!      │                        ▼ as a new one; what is left of its data is set aside
//!      ├─ peers are given ──> ask them to join ──> first log ──> identity ──> run, with empty groups
//!      └─ none ──> found a cluster ──> first log ──> identity ──> run
//! ```
//! The identity is the last thing written: a crash before it leaves a directory to start over with,
//! a crash after it one to recover. Nothing that was ever written is removed: what is in the way goes
//! to `damaged/`. An instance that lost what it had acknowledged must not vote under its old name
//! again, so it comes back under a new identity, as a learner first, while the others still have
//! every row. The only instance of a cluster stops instead. The founder of one, which is told no peer
//! but itself, has written down who the others are ([`members`](crate::instance::state::members)); where they could not
//! do without it, it stops too, and its data stays in place.
//!
//! Of a damaged snapshot the instance knows what it had: it goes on from the one before
//! ([`snapshots`](crate::instance::transfer::snapshots)).
//!
//! A torn end of the log looks like a crash in the middle of a write, and a directory that was copied
//! back from an earlier day looks sound: only the leader of a group can tell, when it names an entry
//! that this instance has acknowledged and does not have. The instance then notes that beside its
//! identity and stops; its next start comes back as a new one.

use basalt_base::{GroupId, InstanceId};
use basalt_consensus::group::Group;
use basalt_runtime::{DiskErrorKind, DiskOp, StopReason};
use basalt_storage::disk::{DiskHandle, ROOT_DIR};
use basalt_storage::snapshot::SNAPSHOT_DIR;
use basalt_storage::spill;
use basalt_storage::wal::WAL_DIR;
use uuid::Uuid;

use super::boot_error::{Failure, unusable};
use super::identity::{self, Identity};
use super::join::join;
use super::peer_file::{self, Members};
use super::phase::Phase;
use super::recovery::start_groups;
use super::{atomic_file, readiness};
use crate::state::Shared;
use crate::wait::log_is_durable;

/// Why an instance without an identity does not found a cluster.
const NOBODY_TO_ASK: &str = "there is no identity, and the file `members` shows that there was a cluster with \
     others, but names nobody to ask: give --peer of another instance, or remove the data directory to found a \
     new cluster";
/// Where data goes that is in the way.
const ASIDE_DIR: &str = "damaged";

/// The first task of an instance.
pub async fn boot(me: Shared) {
    if let Err(failure) = start(&me).await {
        let reason = match failure {
            Failure::Disk(error) => StopReason::DiskFailed(error.message),
            Failure::Stop(reason) => reason,
            Failure::Damaged(why) => StopReason::Unusable(why),
        };
        me.borrow_mut().stop(reason);
    }
}

async fn start(me: &Shared) -> Result<(), Failure> {
    let disk = me.borrow().disk.clone();
    recall_members(me, &disk).await;
    if let Err(error) = spill::sweep(&disk).await {
        tracing::warn!(error = error.message, "temporary files of an earlier life stay");
    }
    match resume(me, &disk).await {
        Ok(true) => {}
        Ok(false) => {
            if me.borrow().is_told_of_others() {
                me.borrow_mut().members.forget();
            }
            let identity = match founds_cluster(me) {
                // Somebody who lost its identity: the others may live on.
                true if me.borrow().members.had_others() => {
                    return Err(Failure::Stop(StopReason::Unusable(NOBODY_TO_ASK.into())));
                }
                true => found_cluster(me),
                false => join(me, joining_uuid(me, &disk).await?, None).await?,
            };
            begin(me, &disk, identity).await?;
        }
        Err(Failure::Damaged(why)) if !founds_cluster(me) => {
            tracing::error!(%why, "the data here cannot be used: asking to be taken back as a new instance");
            basalt_runtime::sometimes!("boot: damaged data set aside");
            let old = me.borrow_mut().identity.take();
            let identity = match old {
                Some(old) if basalt_runtime::canary!(KeepIdentity) => old,
                old => {
                    let uuid = me.borrow_mut().random_uuid();
                    join(me, uuid, old.map(|old| old.uuid)).await?
                }
            };
            begin(me, &disk, identity).await?;
        }
        Err(Failure::Damaged(why)) => {
            let hint = me.borrow().members.why_nobody_is_asked();
            return Err(Failure::Damaged(format!("{why}{hint}")));
        }
        Err(failure) => return Err(failure),
    }
    me.borrow_mut().caught_up = basalt_runtime::canary!(ServeOldCatalog);
    me.borrow().spawner.spawn(readiness::catch_up(me.clone()));
    let mut state = me.borrow_mut();
    if state.phase != Phase::Stopped {
        state.phase = Phase::Running;
        tracing::info!(address = state.config.address, "running");
    }
    Ok(())
}

/// Goes on where an earlier life ended; `false` if there was none.
async fn resume(me: &Shared, disk: &DiskHandle) -> Result<bool, Failure> {
    let Some(identity) = read_identity(disk).await? else { return Ok(false) };
    tracing::info!(name = identity.name, id = %identity.id, "resuming");
    me.borrow_mut().identity = Some(identity.clone());
    me.borrow_mut().members.forget_others_than(identity.cluster);
    if let Some(why) = atomic_file::read(disk, identity::LOST_FILE, identity::MAX_BYTES).await? {
        return Err(Failure::Damaged(String::from_utf8_lossy(&why).into_owned()));
    }
    end_joining(disk).await?;
    start_groups(me, disk, &identity, true).await?;
    Ok(true)
}

/// The uuid under which a new instance asks to join: that of an earlier life which died while it asked, or a new one.
async fn joining_uuid(me: &Shared, disk: &DiskHandle) -> Result<Uuid, Failure> {
    let earlier = atomic_file::read(disk, identity::JOINING_FILE, identity::MAX_BYTES).await?;
    if let Some(uuid) = earlier.and_then(|bytes| Uuid::from_slice(&bytes).ok()) {
        basalt_runtime::sometimes!("boot: a join that was cut short goes on");
        return Ok(uuid);
    }
    let uuid = me.borrow_mut().random_uuid();
    atomic_file::write(disk, identity::JOINING_FILE, uuid.as_bytes().to_vec().into()).await?;
    Ok(uuid)
}

/// Removes the uuid of a join for good, once the identity has it.
async fn end_joining(disk: &DiskHandle) -> Result<(), Failure> {
    match disk.run(DiskOp::Remove { path: identity::JOINING_FILE.into() }).await {
        Err(error) if error.kind != DiskErrorKind::NotFound => Err(error.into()),
        _ => Ok(disk.sync_dir(ROOT_DIR).await?),
    }
}

/// Finds out whom to ask if the rest of the data cannot be used. A hint that cannot be read keeps no
/// sound instance down: it is written anew.
async fn recall_members(me: &Shared, disk: &DiskHandle) {
    let found = match atomic_file::read(disk, peer_file::FILE, peer_file::MAX_BYTES).await {
        Ok(Some(bytes)) => Members::decode(bytes).map_err(|error| error.to_string()),
        Ok(None) => return,
        Err(error) => Err(error.message),
    };
    match found {
        Ok(members) => me.borrow_mut().members.recall(members),
        Err(error) => {
            tracing::warn!(%error, "who the other members are cannot be read");
            me.borrow_mut().members.cannot_recall();
        }
    }
}

/// Ends an instance that is shown to have lost what it acknowledged. It takes part in nothing from
/// here on.
pub fn end_if_lost(me: &Shared) {
    let why = {
        let state = &mut *me.borrow_mut();
        if !matches!(state.phase, Phase::Running | Phase::Leaving) {
            return;
        }
        let groups =
            [state.ring.as_ref().map(|r| &r.group), state.shard.as_ref().map(|s| &s.group)];
        let Some(why) = groups.into_iter().flatten().find_map(Group::lost_entries) else { return };
        let why = why.to_owned();
        state.phase = Phase::Damaged;
        why
    };
    let task = end_as_lost(me.clone(), why);
    me.borrow().spawner.spawn(task);
}

async fn end_as_lost(me: Shared, why: String) {
    tracing::error!(%why, "what was acknowledged is gone: stopping, to come back as a new instance");
    basalt_runtime::sometimes!("boot: acknowledged entries found lost");
    let disk = me.borrow().disk.clone();
    let noted = atomic_file::write(&disk, identity::LOST_FILE, why.clone().into()).await;
    let reason = match noted {
        Ok(()) => StopReason::LostEntries(why),
        Err(error) => StopReason::DiskFailed(error.message),
    };
    me.borrow_mut().stop(reason);
}

/// Starts as a new instance.
async fn begin(me: &Shared, disk: &DiskHandle, identity: Identity) -> Result<(), Failure> {
    set_aside(disk, &identity.uuid.simple().to_string()).await?;
    me.borrow_mut().identity = Some(identity.clone());
    start_groups(me, disk, &identity, false).await?;
    log_is_durable(me).await;
    atomic_file::write(disk, identity::FILE, identity.encode()).await?;
    end_joining(disk).await?;
    tracing::info!(name = identity.name, id = %identity.id, "new instance");
    Ok(())
}

/// Moves whatever is in the directory out of the way, the identity first: without it, nothing of the
/// rest is ever taken for data again.
async fn set_aside(disk: &DiskHandle, mark: &str) -> Result<(), Failure> {
    let names = disk.list(ROOT_DIR).await?;
    let own = [identity::FILE, identity::LOST_FILE].map(str::to_owned).into_iter();
    let mut files: Vec<String> = own.filter(|name| names.contains(name)).collect();
    let mut dirs: Vec<String> = vec![ASIDE_DIR.into(), ROOT_DIR.into()];
    let mut holders = vec![WAL_DIR.to_owned()];
    // A group's snapshots have a directory of their own.
    let groups = disk.list(SNAPSHOT_DIR).await?;
    holders.extend(groups.into_iter().map(|group| format!("{SNAPSHOT_DIR}/{group}")));
    for dir in holders {
        let names = disk.list(&dir).await?;
        files.extend(names.iter().map(|name| format!("{dir}/{name}")));
        dirs.extend((!names.is_empty()).then_some(dir));
    }
    if files.is_empty() {
        return Ok(());
    }
    disk.run(DiskOp::MakeDir { dir: ASIDE_DIR.into() }).await?;
    for file in &files {
        let to = format!("{ASIDE_DIR}/{mark}-{}", file.replace('/', "-"));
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
        "older data was moved to {ASIDE_DIR}/; remove it when it is not needed"
    );
    Ok(())
}

/// The identity of the first instance of a new cluster.
fn found_cluster(me: &Shared) -> Identity {
    let state = &mut *me.borrow_mut();
    let first = InstanceId(1);
    Identity {
        cluster: state.random_uuid(),
        uuid: state.random_uuid(),
        id: first,
        group: GroupId(1),
        ring_founder: first,
        group_founder: first,
        name: state.config.instance_name.clone().unwrap_or_else(|| {
            let tier = &state.config.tier;
            format!("{tier}_1_1")
        }),
    }
}

async fn read_identity(disk: &DiskHandle) -> Result<Option<Identity>, Failure> {
    let Some(bytes) = atomic_file::read(disk, identity::FILE, identity::MAX_BYTES).await? else {
        return Ok(None);
    };
    match Identity::decode(bytes) {
        Ok(identity) => Ok(Some(identity)),
        Err(error) => Err(unusable(&format!(
            "{error}; restore the file `identity` from a backup, or remove the data directory to join as a new instance"
        ))),
    }
}

/// Whether this instance is the first of a cluster: it was told no peer but itself, and has written
/// down nobody.
fn founds_cluster(me: &Shared) -> bool {
    me.borrow().peers_to_ask().is_empty()
}
