//! The reader of a fragment that uses cold tables. It runs on a fiber and borrows the store per call,
//! so that it can wait for the disk.

use basalt_base::{BucketId, SqlResult};
use basalt_exec::motion::BlockSource;
use basalt_exec::{Reader, ScanPosition, ScanRequest, ScanSink};
use basalt_plan::catalog::VirtualTable;
use basalt_shard::reader::StoreReader;
use basalt_types::Datum;
use basalt_types::schema::TableDef;
use bytes::Bytes;

use crate::query::fiber::StatementFiber;
use crate::query::local_slice::CopyingSink;
use crate::state::State;

/// A snapshot of the local store that outlives borrows of the instance's state.
pub trait StoreAccess {
    /// Calls `read` once with a reader of the snapshot, or fails if that is no longer valid.
    fn with_reader(&self, state: &State, read: &mut dyn FnMut(&StoreReader<'_>)) -> SqlResult<()>;
}

/// A [`Reader`] of `store` whose reads suspend `fiber` until their blocks are in memory.
pub struct WaitingReader<'a> {
    pub fiber: &'a StatementFiber<'a>,
    pub store: &'a dyn StoreAccess,
}

impl WaitingReader<'_> {
    fn with_store<T>(&self, mut read: impl FnMut(&StoreReader<'_>) -> T) -> SqlResult<T> {
        let (state, mut output) = (self.fiber.host.instance.borrow(), None);
        self.store.with_reader(&state, &mut |reader| output = Some(read(reader)))?;
        Ok(output.expect("the function was called"))
    }

    fn read<T>(&self, mut read: impl FnMut(&StoreReader<'_>) -> SqlResult<T>) -> SqlResult<T> {
        self.fiber.possible_wait()?;
        self.fiber.read_rows(|| self.with_store(|reader| reader.or_wait(read(reader)))?)
    }
}

impl Reader for WaitingReader<'_> {
    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        self.read(|reader| reader.get(table, bucket, key))
    }

    fn has_row(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        self.read(|reader| reader.has_row(table, bucket, key))
    }

    fn get_unvalidated(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        self.read(|reader| reader.get_unvalidated(table, bucket, key))
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        self.read(|reader| reader.scan(request, position, limit, &mut CopyingSink(rows)))
    }

    fn lend_rows(&self, read: &mut dyn FnMut(Option<&dyn Reader>)) -> SqlResult<()> {
        self.with_store(|reader| read(Some(reader)))
    }

    fn prefers_bucket(&self, bucket: BucketId) -> bool {
        self.fiber.host.instance.borrow().owns(bucket)
    }

    fn virtual_rows(&self, table: &VirtualTable) -> SqlResult<Vec<Vec<Datum>>> {
        self.with_store(|reader| reader.virtual_rows(table))?
    }

    fn note_conflict(&self, table: &TableDef, bucket: BucketId, key: &[u8]) {
        drop(self.with_store(|reader| reader.note_conflict(table, bucket, key)));
    }

    fn take_input(&self, input: usize) -> SqlResult<Box<dyn BlockSource>> {
        self.with_store(|reader| reader.take_input(input))?
    }
}
