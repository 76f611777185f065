//! Reads the files that a replica needs, so that damage is found before a restart or a query meets
//! it. Every read validates checksums.

use std::collections::BTreeMap;

use basalt_base::{GroupId, LogIndex, SqlResult};
use basalt_session::Interrupt;
use basalt_storage::DiskHandle;
use basalt_storage::snapshot::{self, SnapshotReader};

use super::message::{DamagedFile, FileKind};
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::starting;
use crate::persistence::replication::state::persist::ORIGIN;

/// Reads the files of the cold tables, the newest snapshots and the WAL after them, and returns the
/// damaged ones.
///
/// # Errors
/// `57P03` if the instance has no replica, or the error of `interrupt`.
pub async fn read_all(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
) -> SqlResult<Vec<DamagedFile>> {
    // Every verification starts with this request, and supersedes the findings of the last one.
    instance.borrow_mut().verify.damaged_relations = 0;
    let (disk, chunk_bytes) = {
        let env = &instance.borrow().env;
        (env.disk.clone(), env.config.limits.snapshot_chunk)
    };
    let mut check = FileCheck { instance, interrupt, disk, chunk_bytes, damaged: Vec::new() };
    check.read_cold_files().await?;
    check.read_snapshots().await?;
    check.read_wal().await?;
    let segments = check.damaged.iter().filter(|file| file.kind == FileKind::Wal);
    instance.borrow_mut().verify.damaged_segments.extend(segments.map(|file| file.path.clone()));
    Ok(check.damaged)
}

/// Returns the index of the newest snapshot of each local group.
fn newest_snapshots(state: &State) -> Vec<(GroupId, LogIndex)> {
    let groups = state.replicas.applied_positions().map(|(group, _)| group);
    groups.filter_map(|id| Some((id, state.replicas.group(id)?.node().snapshot().index))).collect()
}

/// One pass over an instance's files. A file can be replaced or removed during the pass, so a
/// failed read counts only if the file is still needed afterward.
struct FileCheck<'a> {
    instance: &'a InstanceHandle,
    interrupt: &'a Interrupt,
    disk: DiskHandle,
    /// The size of one read in bytes.
    chunk_bytes: usize,
    damaged: Vec<DamagedFile>,
}

impl FileCheck<'_> {
    async fn read_cold_files(&mut self) -> SqlResult<()> {
        let (space, kinds) = {
            let state = self.instance.borrow();
            let shard = state.replicas.shard.as_ref().ok_or_else(starting)?;
            // A restart also needs the files that have been replaced since the newest snapshot. If
            // one of them is damaged, the instance takes another snapshot.
            let replaced =
                state.replication.snapshots.cold_files(shard.group.node().snapshot().index);
            let mut kinds = BTreeMap::new();
            kinds.extend(replaced.iter().map(|file| (file.name(), FileKind::Snapshot)));
            kinds.extend(shard.store.cold_files().map(|file| (file.name(), FileKind::Cold)));
            (state.cold.space.clone(), kinds)
        };
        for (name, kind) in kinds {
            let Some(file) = space.file(name) else { continue };
            let mut offset = 0;
            while file.is_present() && offset < file.bytes() {
                self.interrupt.check()?;
                let Ok(chunk) = space.read_chunk(&file, offset, self.chunk_bytes as u64).await
                else {
                    let path = file.name().path().to_string();
                    self.damaged.push(DamagedFile { kind, path });
                    break;
                };
                offset += chunk.len() as u64;
            }
        }
        Ok(())
    }

    /// Reads the newest snapshot of each group, and schedules the replacement of a damaged one.
    async fn read_snapshots(&mut self) -> SqlResult<()> {
        let snapshots = newest_snapshots(&self.instance.borrow());
        for (group, index) in snapshots.into_iter().filter(|(_, index)| *index > ORIGIN) {
            let is_intact = self.read_snapshot(group, index).await;
            self.interrupt.check()?;
            let state = &mut *self.instance.borrow_mut();
            if !is_intact && newest_snapshots(state).contains(&(group, index)) {
                let State { replication, env, replicas, .. } = state;
                replication.mark_snapshot_unreadable(env, replicas, group, index);
                let path = snapshot::file::file_path(group, index);
                self.damaged.push(DamagedFile { kind: FileKind::Snapshot, path });
            }
        }
        Ok(())
    }

    /// Returns whether a snapshot could be read to its end. An interrupt also ends the read.
    async fn read_snapshot(&self, group: GroupId, index: LogIndex) -> bool {
        let opened = SnapshotReader::open(self.disk.clone(), group, index, self.chunk_bytes).await;
        let Ok(mut reader) = opened else { return false };
        let mut chunk = reader.next_chunk().await;
        while matches!(chunk, Ok(Some(_))) && self.interrupt.check().is_ok() {
            chunk = reader.next_chunk().await;
        }
        let _ = reader.close().await;
        matches!(chunk, Ok(None))
    }

    /// Reads the part of the WAL that a restart would replay.
    async fn read_wal(&mut self) -> SqlResult<()> {
        let needed = || {
            let state = self.instance.borrow();
            let wal = state.replication.persistence.wal();
            wal.map_or_else(Vec::new, |wal| wal.extents_after(&newest_snapshots(&state)))
        };
        for segment in needed() {
            let mut unread = Some(segment);
            while let Some(extent) = unread {
                self.interrupt.check()?;
                let Ok((_, next)) = extent.read(&self.disk, GroupId::RING, self.chunk_bytes).await
                else {
                    if needed().iter().any(|other| other.start == segment.start) {
                        self.damaged.push(DamagedFile { kind: FileKind::Wal, path: extent.path() });
                    }
                    break;
                };
                unread = extent.starting_at(next);
            }
        }
        Ok(())
    }
}
