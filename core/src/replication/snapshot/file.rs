//! The encoding of a snapshot's state, and loading of snapshot files during recovery.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, GroupId, LogIndex, Timestamp, Wire};
use basalt_cluster::RingState;
use basalt_runtime::WorkMeter;
use basalt_shard::ShardSnapshotState;
use basalt_storage::snapshot::{SnapshotError, SnapshotLoad, SnapshotMeta, SnapshotReader};
use basalt_storage::{DiskHandle, Store};
use basalt_types::schema::{TableDef, TableRef};
use bytes::Bytes;

use crate::state::InstanceHandle;
use crate::wait::next_turn;

/// The size of one read from a snapshot file during recovery, in bytes. It is large because there
/// is no competing disk I/O.
const READ_BYTES: usize = 4 << 20;

/// Loads the ring's snapshot at `index`, which a mark in the WAL refers to.
pub async fn load_ring(disk: &DiskHandle, index: LogIndex) -> Result<RingState, SnapshotError> {
    let mut reader = SnapshotReader::open(disk.clone(), GroupId::RING, index, READ_BYTES).await?;
    let first = first_chunk(&mut reader).await;
    // Close the file before reporting any read error.
    let closed = reader.close().await;
    let state = RingState::decode_snapshot(SnapshotMeta::from_chunk(&first?)?.state)?;
    closed?;
    Ok(state)
}

/// Loads the snapshot file of the replica set `group` at the log index `index`. Returns a store
/// with its rows, and the rest of the shard's state.
pub async fn load_shard(
    instance: &InstanceHandle,
    group: GroupId,
    index: LogIndex,
) -> Result<(Store, ShardSnapshotState), SnapshotError> {
    let disk = instance.borrow().disk.clone();
    let mut reader = SnapshotReader::open(disk, group, index, READ_BYTES).await?;
    let loaded = read_shard(instance, &mut reader).await;
    let closed = reader.close().await;
    let loaded = loaded?;
    closed?;
    Ok(loaded)
}

async fn read_shard(
    instance: &InstanceHandle,
    reader: &mut SnapshotReader,
) -> Result<(Store, ShardSnapshotState), SnapshotError> {
    let first = first_chunk(reader).await?;
    let (mut load, mut store, position) = begin_load(&first, &instance.borrow().work)?;
    while let Some(chunk) = reader.next_chunk().await? {
        load.chunk(&mut store, &chunk)?;
        next_turn(instance).await;
    }
    while !build_indexes_slice(instance, &mut load, &mut store) {
        next_turn(instance).await;
    }
    load.finish(&mut store);
    Ok((store, position))
}

/// Builds one time slice's worth of index entries for the rows that `load` has read from a snapshot
/// into `store`. Returns `true` when the indexes are complete.
pub fn build_indexes_slice(
    instance: &InstanceHandle,
    load: &mut SnapshotLoad,
    store: &mut Store,
) -> bool {
    let rows = instance.borrow().config.limits.slice_rows;
    load.fill_indexes(store, rows.max(1))
}

async fn first_chunk(reader: &mut SnapshotReader) -> Result<Bytes, SnapshotError> {
    match reader.next_chunk().await? {
        Some(chunk) => Ok(chunk),
        None => Err(SnapshotError::Corrupt("snapshot has no chunks".into())),
    }
}

pub fn begin_load(
    first: &Bytes,
    work: &WorkMeter,
) -> Result<(SnapshotLoad, Store, ShardSnapshotState), SnapshotError> {
    let load = SnapshotLoad::start(first)?;
    let (position, tables) = decode_position(load.meta().state.clone())?;
    let mut store = Store::with_work(work);
    for table in tables {
        store.create_table(table);
    }
    Ok((load, store, position))
}

/// Encodes a shard's state other than its rows: the timestamp, schema version, table definitions,
/// ledger and drafts.
pub fn encode_position(position: &ShardSnapshotState, tables: &[TableRef]) -> Bytes {
    let mut w = Writer::new();
    w.u64(position.applied_at.0);
    w.varint(position.schema.0);
    w.list(tables, |w, table| table.write(w));
    position.ledger.write(&mut w);
    position.drafts.write(&mut w);
    w.into_bytes()
}

fn decode_position(bytes: Bytes) -> CodecResult<(ShardSnapshotState, Vec<TableRef>)> {
    let mut r = Reader::new(bytes, "shard snapshot");
    let applied_at = Timestamp(r.u64()?);
    let schema = CatalogVersion(r.varint()?);
    let tables = r.list(|r| Ok(TableRef::new(TableDef::read(r)?)))?;
    let ledger = Wire::read(&mut r)?;
    let drafts = Wire::read(&mut r)?;
    r.finish()?;
    Ok((ShardSnapshotState { applied_at, schema, ledger, drafts }, tables))
}
