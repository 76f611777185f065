//! Sends the cold files of a snapshot to a follower, which pulls those that it lacks.
//!
//! Files are immutable and have the same name everywhere. If a transfer takes so long that the
//! follower needs a newer snapshot afterward, it therefore fetches only what has changed.

use std::rc::Rc;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, SqlError, SqlState};
use basalt_storage::lsm::{FileName, FileReceiver, LsmError, SortedFile};
use basalt_storage::snapshot::SnapshotError;

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::persistence::cold::message::ColdRequest;
use crate::persistence::cold::read::read_error;
use crate::persistence::replication::copy_rate;
use crate::persistence::replication::state::snapshot::Files;
use crate::services::rpc::client::call_instance;
use crate::services::wait;

/// The number of files that are fetched concurrently.
const CONCURRENT_FILES: usize = 4;
/// How long a follower waits for a chunk, and how often it asks for it.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(2);
const CHUNK_ATTEMPTS: usize = 3;

/// Executes a request of another replica.
pub async fn handle_request(instance: &InstanceHandle, request: ColdRequest) -> ResponseKind {
    let (name, offset) = match request {
        ColdRequest::ReadFile { name, offset } => (FileName(name), offset),
        ColdRequest::FindSnapshot { after } => {
            return find_snapshot(&mut instance.borrow_mut(), after);
        }
    };
    let space = instance.borrow().cold.space.clone();
    let chunk_bytes = instance.borrow().env.config.limits.snapshot_chunk as u64;
    let Some(file) = space.file(name).filter(|file| file.is_present() && offset < file.bytes())
    else {
        let message = format!("file \"{}\" has no chunk at offset {offset}", name.path());
        return ResponseKind::Failed(SqlError::new(SqlState::UndefinedObject, message));
    };
    match space.read_chunk(&file, offset, chunk_bytes).await {
        Ok(chunk) => ResponseKind::FileChunk(chunk),
        Err(error) => ResponseKind::Failed(read_error(error)),
    }
}

fn find_snapshot(state: &mut State, after: LogIndex) -> ResponseKind {
    let State { cold, replication, replicas, .. } = state;
    let leads = replicas.shard.as_ref().filter(|shard| shard.group.is_leader());
    let Some(shard) =
        leads.filter(|s| after <= s.group.last_index() && !cold.has_damaged_files(replicas))
    else {
        return ResponseKind::NotLeader(None);
    };
    let index = shard.group.node().snapshot().index;
    if index > after {
        return ResponseKind::Applied { index };
    }
    replication.snapshots.request_after(after);
    ResponseKind::Done
}

/// The leader from which a snapshot's files are fetched.
pub struct FileSource<'a> {
    pub instance: &'a InstanceHandle,
    pub leader: InstanceId,
    pub group: GroupId,
    /// The function that runs before each request, and fails if the transfer is to be abandoned.
    pub keep_alive: &'a dyn Fn() -> Result<(), SnapshotError>,
}

impl FileSource<'_> {
    /// Makes `files`, which the snapshot at `index` refers to, durable on this instance's disk.
    pub async fn fetch(&self, index: LogIndex, files: Files) -> Result<(), SnapshotError> {
        let mut missing = files.clone();
        missing.retain(|file| !file.is_present() || file.is_damaged());
        if missing.len() < files.len() {
            basalt_runtime::sometimes!("cold: a transfer skips the files that the follower has");
        }
        self.instance.borrow_mut().replication.snapshots.fetched_files = Some((index, files));
        for group in missing.chunks(CONCURRENT_FILES) {
            let fetched = wait::join(group.iter().map(|file| self.fetch_file(file))).await;
            fetched.into_iter().collect::<Result<(), _>>()?;
        }
        let space = self.instance.borrow().cold.space.clone();
        Ok(space.sync_directory().await?)
    }

    async fn fetch_file(&self, file: &Rc<SortedFile>) -> Result<(), SnapshotError> {
        basalt_runtime::sometimes!("cold: a file is fetched");
        let FileSource { instance, leader, group, .. } = *self;
        let space = instance.borrow().cold.space.clone();
        let mut receiver = FileReceiver::create(&space, file.clone()).await.map_err(convert)?;
        let mut failures = 0;
        while let Some(offset) = receiver.next_offset() {
            (self.keep_alive)()?;
            let request = RequestKind::Cold(ColdRequest::ReadFile { name: file.name().0, offset });
            let deadline = instance.borrow().env.now.mono + CHUNK_TIMEOUT;
            match call_instance(instance, leader, group, request, deadline).await {
                RpcOutcome::Response(ResponseKind::FileChunk(chunk)) => {
                    failures = 0;
                    copy_rate::pace(instance, chunk.len()).await;
                    receiver.append(chunk).await.map_err(convert)?;
                }
                RpcOutcome::Response(ResponseKind::Failed(error)) => {
                    return Err(SnapshotError::Corrupt(error.message));
                }
                _ if failures + 1 < CHUNK_ATTEMPTS => failures += 1,
                _ => return Err(SnapshotError::Corrupt("a file was not received".into())),
            }
        }
        Ok(())
    }
}

fn convert(error: LsmError) -> SnapshotError {
    match error {
        LsmError::Disk(error) => SnapshotError::Disk(error),
        corrupt => SnapshotError::Corrupt(corrupt.to_string()),
    }
}
