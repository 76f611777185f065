//! Writes a full backup whose stream comes from the files of a stopped cluster.
//!
//! The backup is complete only once its last object exists. A restore ignores it until then, so an
//! interrupted writer leaves nothing that could be mistaken for the whole cluster.

use basalt_base::{SqlResult, Timestamp};
use bytes::Bytes;

use crate::archive::{self, Backup, CLOSED, COMPLETE, Marker, Origin, START, Segment};
use crate::environment::ObjectStore;
use crate::protocol::{Batch, Boundary};

/// The size in bytes at which a batch of rows ends, and the number of batches in a file.
const BATCH_BYTES: usize = 1 << 20;
const FILE_BATCHES: usize = 4;
/// The number of files that a data object lists. A restore loads them concurrently.
const ROUND_FILES: usize = 16;

/// A backup that is being written. After an error, it must be dropped.
pub struct OfflineBackup<O> {
    store: O,
    backup: Backup,
    stamp: Timestamp,
    copied_rows: u64,
    /// The messages, batches and files that the next larger unit does not contain yet.
    messages: Vec<u8>,
    batches: Vec<Bytes>,
    files: Vec<String>,
    /// The messages with rows of global tables that no data object contains yet.
    global_messages: Vec<u8>,
}

impl<O: ObjectStore> OfflineBackup<O> {
    /// Starts a new backup of the state of `origin` at `stamp`, whose stream begins with the
    /// encoded message `catalog`.
    pub async fn begin(
        mut store: O,
        origin: Origin,
        stamp: Timestamp,
        catalog: Bytes,
    ) -> SqlResult<OfflineBackup<O>> {
        let id = archive::next_backup_id(&archive::list(&mut store).await?, origin.cluster, stamp);
        let mut backup = Backup { id, ..Backup::default() };
        backup.write(&mut store, START, &origin).await?;
        let (messages, batches, files, global_messages) = Default::default();
        let mut new = OfflineBackup {
            store,
            backup,
            stamp,
            copied_rows: 0,
            messages,
            batches,
            files,
            global_messages,
        };
        new.append_batch(catalog, false).await.map(|()| new)
    }

    /// Adds an encoded `message` that contains `rows` rows of a global table. A restore must write
    /// them to all copies in a transaction, so they cannot be in a file of rows.
    pub async fn add_global_rows(&mut self, message: &[u8], rows: usize) -> SqlResult<()> {
        self.global_messages.extend_from_slice(message);
        self.copied_rows += rows as u64;
        if self.global_messages.len() < BATCH_BYTES {
            return Ok(());
        }
        let changes = std::mem::take(&mut self.global_messages);
        self.append_batch(changes.into(), false).await
    }

    /// Adds an encoded `message` that contains `rows` rows of a sharded table.
    pub async fn add_rows(&mut self, message: &[u8], rows: usize) -> SqlResult<()> {
        self.messages.extend_from_slice(message);
        self.copied_rows += rows as u64;
        if self.messages.len() >= BATCH_BYTES {
            self.batches.push(std::mem::take(&mut self.messages).into());
        }
        if self.batches.len() >= FILE_BATCHES {
            self.end_file().await?;
        }
        if self.files.len() >= ROUND_FILES {
            self.end_round().await?;
        }
        Ok(())
    }

    /// Completes the backup, and returns its ID.
    pub async fn finish(mut self) -> SqlResult<String> {
        if !self.messages.is_empty() {
            self.batches.push(std::mem::take(&mut self.messages).into());
        }
        if !self.batches.is_empty() {
            self.end_file().await?;
        }
        self.end_round().await?;
        let changes = std::mem::take(&mut self.global_messages);
        self.append_batch(changes.into(), true).await?;
        let marker = Marker { objects: self.backup.objects, stamp: self.stamp };
        for file in [COMPLETE, CLOSED] {
            self.backup.write(&mut self.store, file, &marker).await?;
        }
        Ok(self.backup.id)
    }

    fn boundary(&self, is_consistent: bool) -> Boundary {
        Boundary {
            cursor: Bytes::new(),
            stamp: self.stamp,
            is_consistent,
            is_current: is_consistent,
            copied_rows: self.copied_rows,
            expected_rows: self.copied_rows,
            clock_errors: Vec::new(),
        }
    }

    async fn append_batch(&mut self, changes: Bytes, is_consistent: bool) -> SqlResult<()> {
        let last = Some(self.boundary(is_consistent));
        let (assignments, shares) = Default::default();
        let batch = Batch { changes, part: 0, end: last.clone(), assignments, shares };
        let segment = Segment { batches: vec![batch], last, row_files: Vec::new() };
        self.backup.append(&mut self.store, &segment).await
    }

    async fn end_file(&mut self) -> SqlResult<()> {
        let file = self.backup.row_file((self.stamp, self.files.len() as u64));
        let batches = std::mem::take(&mut self.batches);
        archive::write_rows(&mut self.store, &self.backup.name(&file), batches).await?;
        self.files.push(file);
        Ok(())
    }

    async fn end_round(&mut self) -> SqlResult<()> {
        let (last, row_files) = (Some(self.boundary(false)), std::mem::take(&mut self.files));
        let segment = Segment { batches: Vec::new(), last, row_files };
        self.backup.append(&mut self.store, &segment).await
    }
}
