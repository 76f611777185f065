//! The first start of a data directory after `basalt detach`.
//!
//! The command keeps the files that it replaces, so that it can be undone. That is safe until the
//! ring has a leader, after which the directory gets entries that its old cluster never had.

use basalt_runtime::StopReason;

use crate::context::state::InstanceHandle;
use crate::foundations::atomic_file;
use crate::foundations::identity;
use crate::foundations::phase::Phase;
use crate::services::readiness;
use crate::services::wait;

/// The files that `basalt detach` replaces or removes, with the identity file last.
pub const REPLACED_FILES: [&str; 4] =
    [super::state::peer_file::FILE, identity::LOST_FILE, identity::DUPLICATE_FILE, identity::FILE];

/// Returns the name under which `basalt detach` keeps the earlier contents of `file`.
pub fn kept_name(file: &str) -> String {
    format!("{file}.attached")
}

/// Makes the detachment of this instance final, if it has just been detached, once the ring has a
/// leader.
///
/// # Errors
/// The reason to stop, if the disk fails.
pub async fn make_final(instance: &InstanceHandle) -> Result<(), StopReason> {
    let disk = {
        let env = &instance.borrow().env;
        if env.identity.as_ref().is_none_or(|identity| identity.detachment.is_none()) {
            return Ok(());
        }
        env.disk.clone()
    };
    let kept = atomic_file::read(&disk, &kept_name(identity::FILE), identity::MAX_BYTES).await;
    if kept.map_err(StopReason::DiskFailed)?.is_none() {
        return Ok(());
    }
    loop {
        let deadline = instance.borrow().env.leader_wait_deadline();
        if readiness::sync_with_ring(instance, deadline).await.is_some() {
            break;
        }
        if matches!(instance.borrow().env.phase, Phase::Closing | Phase::Stopped) {
            return Ok(());
        }
        wait::pause(instance).await;
    }
    for file in REPLACED_FILES.into_iter().rev() {
        atomic_file::remove(&disk, &kept_name(file)).await.map_err(StopReason::DiskFailed)?;
    }
    Ok(())
}
