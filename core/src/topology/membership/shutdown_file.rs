//! The `shutdown` file, which records how far the WAL was durable at the last clean shutdown.
//!
//! ```text
//! magic      8 bytes    "BSLTSD\0\0"
//! version    u8         1
//! instance   uuid       the owner of the WAL
//! lsn        varint     the last durable record
//! crc32      u32        over all preceding bytes
//! ```
//! A bad tail of the WAL looks like a write that a crash has torn. This file shows that it is not,
//! as the checkpoint position in PostgreSQL's `pg_control` does.
//!
//! The WAL of an instance only grows, so the position stays a valid lower bound, and the file is
//! never removed.

use std::time::Duration;

use basalt_runtime::DiskError;
use basalt_storage::disk::DiskHandle;
use basalt_storage::wal::Lsn;

use super::history;
use crate::context::state::InstanceHandle;
use crate::foundations::atomic_file::{self, FileFraming, read_uuid};
use crate::foundations::identity::{self, Identity};
use crate::foundations::phase::Phase;
use crate::services::wait;

/// The name of the file.
pub const FILE: &str = "shutdown";
const FRAME: FileFraming =
    FileFraming { description: "shutdown file", magic: *b"BSLTSD\0\0", version: 1 };
/// How long a stalled disk may delay a shutdown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Leaves Raft, so that nothing more is acknowledged, and records the durable end of the WAL. After
/// a failure, the next start is like one after a crash.
pub async fn write(instance: &InstanceHandle) {
    let (disk, contents, timer) = {
        let state = &mut *instance.borrow_mut();
        let (Some(identity), Phase::ShuttingDown) = (&state.env.identity, state.env.phase) else {
            return;
        };
        let contents = FRAME.encode(|w| {
            w.raw(identity.uuid.as_bytes());
            w.varint(state.replication.persistence.durable_lsn());
        });
        history::announce(state);
        state.env.phase = Phase::Closing;
        let deadline = state.env.now.mono + WRITE_TIMEOUT;
        (state.env.disk.clone(), contents, state.env.deadline(deadline))
    };
    let written = async {
        let written = atomic_file::write(&disk, FILE, contents).await;
        history::save_marks(instance).await;
        Some(written)
    };
    let error = match wait::with_timeout(written, timer).await {
        Some(Ok(())) => return,
        Some(Err(error)) => error.message,
        None => "timed out".to_owned(),
    };
    tracing::warn!(error, "could not record the shutdown: the next start treats it as a crash");
}

/// Returns the LSN up to which the WAL of `identity` is known to have been durable, or 0.
pub async fn read(disk: &DiskHandle, identity: &Identity) -> Result<Lsn, DiskError> {
    let Some(bytes) = atomic_file::read(disk, FILE, identity::MAX_BYTES).await? else {
        return Ok(Lsn(0));
    };
    match FRAME.decode(bytes, |r| Ok((read_uuid(r)?, Lsn(r.varint()?)))) {
        Ok(_) if basalt_runtime::canary!(IgnoreShutdownFile) => Ok(Lsn(0)),
        Ok((owner, lsn)) if owner == identity.uuid => Ok(lsn),
        // The instance has since rejoined under a new identity, with a new WAL.
        Ok(_) => Ok(Lsn(0)),
        Err(error) => {
            tracing::warn!(%error, "could not read the shutdown file");
            Ok(Lsn(0))
        }
    }
}
