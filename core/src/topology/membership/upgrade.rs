//! Rolling upgrades: the switch of a cluster to the next [format](basalt_base::format).
//!
//! ```text
//!   restart with the new release ─► register its newest format ─┐ every member
//!   operator: finalize ─► ring entry ─┬─► every instance updates its `format` file
//!                                     └─► every replica set logs a `Format` entry
//! ```
//! Until the ring entry, nothing is written in the new format, so an instance can return to the old
//! release. Afterward, the `format` file refuses that release before it touches the data directory.
//!
//! An instance can still start with the old release before it has learned of the finalization. It
//! then stops at the first of the ring entry, a log entry in the new format, or such a snapshot. It
//! has stored nothing that it cannot read, and resumes when it is started with the new release.

use std::time::Duration;

use basalt_base::format::{FormatMismatch, FormatVersion};
use basalt_base::{SqlResult, Wire};
use basalt_cluster::RingEntry;
use basalt_runtime::{DiskError, Lane, PeerAddr, StopReason};
use basalt_storage::disk::DiskHandle;

use super::boot_error::BootError;
use super::shutdown;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::atomic_file::{self, FileFraming};
use crate::foundations::errors::no_leader;
use crate::foundations::identity;
use crate::foundations::message::Body;
use crate::foundations::phase::Phase;
use crate::services::readiness;
use crate::services::wait;

/// The file that has a lower bound of the cluster's format. It is absent for the base format.
pub const FILE: &str = "format";
const FRAME: FileFraming =
    FileFraming { description: "format file", magic: *b"BSLTFMT\0", version: 1 };
/// The delay before retrying a failed write, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl From<FormatMismatch> for BootError {
    fn from(mismatch: FormatMismatch) -> BootError {
        BootError::Stop(StopReason::IncompatibleRelease(mismatch.to_string()))
    }
}

/// Checks, without writing anything, that this release can use the data directory.
///
/// A corrupt `format` file does not prevent startup, because every log entry and snapshot also has
/// its format. The file is rewritten later.
pub async fn check_data_directory(
    instance: &InstanceHandle,
    disk: &DiskHandle,
) -> Result<(), BootError> {
    let formats = instance.borrow().env.config.formats;
    let recorded = match atomic_file::read(disk, FILE, identity::MAX_BYTES).await? {
        Some(bytes) => match FRAME.decode(bytes, FormatVersion::read) {
            Ok(format) => format,
            Err(error) => {
                tracing::warn!(%error, "could not read the format file");
                return Ok(());
            }
        },
        None => match atomic_file::read(disk, identity::FILE, identity::MAX_BYTES).await? {
            Some(bytes) if identity::is_from_release_0_1(bytes.clone()) => {
                FormatVersion::RELEASE_0_1
            }
            Some(_) => FormatVersion::BASE,
            None => return Ok(()),
        },
    };
    instance.borrow_mut().membership.format_file.recorded = recorded;
    Ok(formats.check(recorded)?)
}

/// Durably records that the cluster uses at least `format`, unless the `format` file says so.
pub async fn record(instance: &InstanceHandle, format: FormatVersion) -> Result<(), DiskError> {
    if instance.borrow().membership.format_file.recorded < format {
        let disk = instance.borrow().env.disk.clone();
        atomic_file::write(&disk, FILE, FRAME.encode(|w| format.write(w))).await?;
        instance.borrow_mut().membership.format_file.recorded = format;
    }
    Ok(())
}

/// Follows the cluster's format, as part of housekeeping: updates the `format` file and, on a
/// leader, the replica set. Stops the instance if its release is too old.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let format = state.replicas.cluster_format();
    if !matches!(state.env.phase, Phase::Running | Phase::ShuttingDown) {
        return;
    }
    // An older format is not a mismatch, because the ring's log may still be being replayed.
    if let Err(mismatch @ FormatMismatch::TooOld { .. }) = state.env.config.formats.check(format) {
        return state.env.stop_incompatible(mismatch);
    }
    let (now, newest) = (state.env.now, state.env.config.formats.newest);
    let wanted = if basalt_runtime::canary!(SwitchFormatEarly) { newest } else { format };
    if let Some(shard) = &mut state.replicas.shard
        && shard.format() < wanted
        && shard.may_serve(now)
        && shard.switch_format(now, wanted).is_ok()
    {
        basalt_runtime::sometimes!("upgrade: a replica set switches its format");
        tracing::info!(%format, "switching the replica set to the new format");
    }
    let file = &mut state.membership.format_file;
    if file.recorded < format && !std::mem::replace(&mut file.is_writing, true) {
        state.env.spawner.spawn(update_file(instance.clone(), format));
    }
}

async fn update_file(instance: InstanceHandle, format: FormatVersion) {
    if let Err(error) = record(&instance, format).await {
        tracing::warn!(error = error.message, "could not write the format file");
        wait::pause_for(&instance, RETRY_DELAY).await;
    }
    instance.borrow_mut().membership.format_file.is_writing = false;
}

/// Handles an operator's request to finalize an upgrade. Replies to `from` under the ID `request`.
pub async fn handle_finalize(instance: InstanceHandle, from: PeerAddr, request: u64) {
    let outcome = finalize(&instance).await;
    instance.borrow_mut().send(from, Lane::Fast, Body::CommandReply { request, outcome });
}

async fn finalize(instance: &InstanceHandle) -> SqlResult<String> {
    // The answer must reflect an instance that the operator has just restarted.
    let deadline = instance.borrow().env.leader_wait_deadline();
    let synced = readiness::sync_with_ring(instance, deadline).await;
    synced.ok_or_else(|| no_leader(basalt_base::GroupId::RING))?;
    let current = instance.borrow().replicas.cluster_format();
    let target =
        instance.borrow().replicas.ring.as_ref().and_then(|ring| ring.state.pending_format());
    let Some(version) = target else {
        return Ok(format!("no upgrade is pending: the cluster uses format {current}"));
    };
    shutdown::apply_in_ring(instance, RingEntry::SetClusterVersion { version }).await?;
    Ok(format!("the upgrade is finalized: the cluster uses format {version}"))
}

/// Returns whether the ring knows which release this instance runs. Until then, it could finalize
/// an upgrade that this instance has just left.
pub fn has_registered_release(env: &Env, replicas: &Replicas) -> bool {
    let own = replicas.ring.as_ref().and_then(|ring| ring.state.instances.get(&env.instance_id()));
    own.is_none_or(|own| !own.is_member() || own.format_version == env.config.formats.newest)
}
