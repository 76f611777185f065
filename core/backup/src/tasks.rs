//! The parts of a job that run concurrently, each on one object of copied rows.

use basalt_base::SqlResult;
use bytes::Bytes;

use crate::archive::Backup;
use crate::environment::{ObjectStore, Session, Task};
use crate::protocol::{CopiedBatch, CopyAssignment, Load, Request, RestorePoint, decode};

/// The number of batches, of about a megabyte each, in an object.
const OBJECT_BATCHES_MAX: usize = 16;

/// Stores the next rows of one replica set.
pub(crate) struct StoreRows<'a> {
    pub backup: &'a Backup,
    pub assignment: CopyAssignment,
}

/// The result of [`StoreRows`].
pub(crate) struct StoredRows {
    /// The final state of the assignment's task.
    pub task: Bytes,
    /// The new file and its size in bytes, or `None` if there were no rows.
    pub file: Option<(String, u64)>,
}

impl Task for StoreRows<'_> {
    type Output = StoredRows;

    async fn run(
        self,
        session: &mut impl Session,
        store: &mut impl ObjectStore,
    ) -> SqlResult<StoredRows> {
        let (CopyAssignment { address, mut task }, mut batches) = (self.assignment, Vec::new());
        for _ in 0..OBJECT_BATCHES_MAX {
            let request = Request::Copy { task }.encode();
            let batch: CopiedBatch = decode(session.execute_at(&address, request).await?)?;
            batches.extend(Some(batch.rows).filter(|rows| !rows.is_empty()));
            task = batch.task;
            if batch.is_last || basalt_runtime::buggify!("backup: a small object of rows") {
                break;
            }
        }
        if batches.is_empty() {
            return Ok(StoredRows { task, file: None });
        }
        Ok(StoredRows { task, file: Some(self.backup.write_rows(store, batches).await?) })
    }
}

/// Checks that an object is intact.
pub(crate) struct VerifyRows<'a> {
    pub backup: &'a Backup,
    pub file: &'a str,
}

impl Task for VerifyRows<'_> {
    type Output = ();

    async fn run(self, _: &mut impl Session, store: &mut impl ObjectStore) -> SqlResult<()> {
        self.backup.check(store, self.file).await
    }
}

/// Loads an object into a cluster, and returns the address of the instance that was best for its
/// last rows.
pub(crate) struct LoadRows<'a> {
    pub backup: &'a Backup,
    pub file: &'a str,
    pub point: &'a RestorePoint,
    /// The position that the cluster has recorded.
    pub expected: &'a Bytes,
    /// The instance to begin with, or an empty string for any.
    pub address: String,
}

impl Task for LoadRows<'_> {
    type Output = String;

    async fn run(
        mut self,
        session: &mut impl Session,
        store: &mut impl ObjectStore,
    ) -> SqlResult<String> {
        for rows in self.backup.read::<Vec<Bytes>>(store, self.file).await? {
            let load = Load { point: self.point.clone(), expected: self.expected.clone(), rows };
            // Rows are ordered by bucket, so the next batch probably has the same owner.
            let response = session.execute_at(&self.address, Request::Load(load).encode()).await?;
            self.address = decode(response)?;
        }
        Ok(self.address)
    }
}
