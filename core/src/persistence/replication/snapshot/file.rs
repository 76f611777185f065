//! The encoding of a snapshot's state, and the loading of snapshot files.

use basalt_base::codec::{CodecError, CodecResult};
use basalt_base::format::{self, FormatVersion};
use basalt_base::{GroupId, LogIndex, Wire};
use basalt_cluster::RingState;
use basalt_shard::ShardSnapshotState;
use basalt_storage::snapshot::chunk::decode_state_part;
use basalt_storage::snapshot::{SnapshotError, SnapshotLoad, SnapshotMeta, SnapshotReader};
use basalt_storage::{DiskHandle, Store};
use basalt_types::schema::{TableDef, TableRef};
use bytes::Bytes;

use crate::context::state::{InstanceHandle, State};
use crate::persistence::replication::state::snapshot::Files;
use crate::persistence::replication::state::snapshot::UnloadedStore;
use crate::services::wait::next_turn;

/// The size of one read from a snapshot file that is being loaded, in bytes. It is large because
/// the replica set writes nothing to this disk meanwhile.
const READ_BYTES: usize = 4 << 20;
/// The size of one read if only the state is needed.
const META_READ_BYTES: usize = 64 << 10;
/// The share of the memory for rows, in percent, above which a load inserts index entries at once.
/// Sorting all of them first is faster, but takes up to twice their memory.
const SORTING_PERCENT: u64 = 75;

/// Loads the ring's snapshot at `index`, which a mark in the WAL refers to.
pub async fn load_ring(disk: &DiskHandle, index: LogIndex) -> Result<RingState, SnapshotError> {
    let mut reader = SnapshotReader::open(disk.clone(), GroupId::RING, index, READ_BYTES).await?;
    let encoded = read_ring(&mut reader).await;
    // Close the file before reporting any read error.
    let closed = reader.close().await;
    let state = RingState::decode_snapshot(encoded?)?;
    closed?;
    Ok(state)
}

/// Returns the encoded state in the ring's snapshot that `reader` has opened.
pub async fn read_ring(reader: &mut SnapshotReader) -> Result<Bytes, SnapshotError> {
    let mut encoded = SnapshotMeta::from_chunk(&first_chunk(reader).await?)?.state.to_vec();
    while let Some(chunk) = reader.next_chunk().await? {
        encoded.extend_from_slice(&decode_state_part(&chunk)?);
    }
    Ok(encoded.into())
}

/// Loads the snapshot file of the replica set `group` at the log index `index`. Returns a store
/// with its rows, and the rest of the shard's state.
///
/// # Errors
/// [`SnapshotError::TooLarge`] as soon as the rows exceed `bytes_max` or the memory limit.
pub async fn load_shard(
    instance: &InstanceHandle,
    group: GroupId,
    index: LogIndex,
    bytes_max: u64,
) -> Result<(Store, ShardSnapshotState), SnapshotError> {
    let disk = instance.borrow().env.disk.clone();
    let mut reader = SnapshotReader::open(disk, group, index, READ_BYTES).await?;
    let loaded = read_shard(instance, &mut reader, bytes_max).await;
    let closed = reader.close().await;
    let loaded = loaded?;
    closed?;
    Ok(loaded)
}

async fn read_shard(
    instance: &InstanceHandle,
    reader: &mut SnapshotReader,
    bytes_max: u64,
) -> Result<(Store, ShardSnapshotState), SnapshotError> {
    let (first, parts) = read_state(reader).await?;
    let (load, store, position) = begin_load(&first, &parts, &instance.borrow())?;
    let files: Files = store.cold_files().cloned().collect();
    if !files.is_empty() {
        let space = instance.borrow().cold.space.clone();
        space.find_present_files().await?;
        if let Some(missing) = files.iter().find(|file| !file.is_present()) {
            let path = missing.name().path();
            return Err(SnapshotError::Corrupt(format!("the file {path} is missing")));
        }
    }
    instance.borrow_mut().replication.snapshots.retain_cold_files(load.meta().index, files);
    Ok((
        read_rows(instance, reader, UnloadedStore { store, load }, bytes_max, &|| {}).await?,
        position,
    ))
}

/// Loads the rows of a snapshot that this instance has fetched. Calls `keep_alive` in each turn.
pub async fn load_fetched(
    instance: &InstanceHandle,
    unloaded: UnloadedStore,
    keep_alive: &dyn Fn(),
) -> Result<Store, SnapshotError> {
    let (disk, meta) = (instance.borrow().env.disk.clone(), unloaded.load.meta());
    let mut reader = SnapshotReader::open(disk, meta.group, meta.index, READ_BYTES).await?;
    let loaded = match read_state(&mut reader).await {
        Ok(_) => read_rows(instance, &mut reader, unloaded, u64::MAX, keep_alive).await,
        Err(error) => Err(error),
    };
    let closed = reader.close().await;
    loaded.and_then(|store| closed.map(|()| store))
}

/// Loads the chunks that follow the state and builds the indexes, one time slice per turn. Fails as
/// soon as they exceed `bytes_max` or the memory limit.
async fn read_rows(
    instance: &InstanceHandle,
    reader: &mut SnapshotReader,
    UnloadedStore { mut store, mut load }: UnloadedStore,
    bytes_max: u64,
    keep_alive: &dyn Fn(),
) -> Result<Store, SnapshotError> {
    let (rows, bytes_max) = {
        let limits = &instance.borrow().env.config.limits;
        (limits.slice_rows.max(1), bytes_max.min(limits.memory))
    };
    let check_size = |store: &Store| {
        if store.bytes() > bytes_max { Err(SnapshotError::TooLarge) } else { Ok(()) }
    };
    while let Some(chunk) = reader.next_chunk().await? {
        load.chunk(&mut store, &chunk)?;
        let is_short = store.bytes() > bytes_max / 100 * SORTING_PERCENT;
        loop {
            keep_alive();
            next_turn(instance).await;
            if !is_short || load.compact_indexes(&mut store, rows) {
                break;
            }
        }
        check_size(&store)?;
    }
    while !load.fill_indexes(&mut store, rows) {
        check_size(&store)?;
        keep_alive();
        next_turn(instance).await;
    }
    check_size(&store)?;
    load.finish(&mut store);
    Ok(store)
}

/// Returns the cold files that the snapshot of the replica set `group` at `index` refers to.
pub async fn read_cold_files(
    instance: &InstanceHandle,
    group: GroupId,
    index: LogIndex,
) -> Result<Files, SnapshotError> {
    let disk = instance.borrow().env.disk.clone();
    let mut reader = SnapshotReader::open(disk, group, index, META_READ_BYTES).await?;
    let chunks = read_state(&mut reader).await;
    reader.close().await?;
    let (first, parts) = chunks?;
    let (_, store, _) = begin_load(&first, &parts, &instance.borrow())?;
    Ok(store.cold_files().cloned().collect())
}

/// Reads the first chunk, and the chunks that continue its state.
async fn read_state(reader: &mut SnapshotReader) -> Result<(Bytes, Vec<Bytes>), SnapshotError> {
    Ok((first_chunk(reader).await?, reader.state_parts().await?))
}

async fn first_chunk(reader: &mut SnapshotReader) -> Result<Bytes, SnapshotError> {
    match reader.next_chunk().await? {
        Some(chunk) => Ok(chunk),
        None => Err(SnapshotError::Corrupt("snapshot has no chunks".into())),
    }
}

/// Decodes a shard snapshot's `first` chunk and the `parts` that continue its state. Returns the
/// load that accepts the other chunks, a store with the snapshot's tables and cold files but no
/// rows in memory, and the rest of the shard's state.
pub fn begin_load(
    first: &Bytes,
    parts: &[Bytes],
    state: &State,
) -> Result<(SnapshotLoad, Store, ShardSnapshotState), SnapshotError> {
    let mut load = SnapshotLoad::start(first)?;
    load.extend_state(parts)?;
    let (position, store) = decode_position(load.meta().state.clone(), state)?;
    Ok((load, store, position))
}

/// Encodes a shard's state other than its rows in memory as a frame: `position`, the table
/// definitions and the manifests of cold tables as of the log index `index`.
pub fn encode_position(position: &ShardSnapshotState, store: &Store, index: LogIndex) -> Bytes {
    format::frame(|w| {
        position.write(w);
        w.list(&store.tables_and_segments().collect::<Vec<_>>(), |w, table| table.write(w));
        store.write_cold_manifests(w, index);
    })
}

fn decode_position(bytes: Bytes, state: &State) -> CodecResult<(ShardSnapshotState, Store)> {
    let subject = "shard snapshot";
    if state.env.config.formats.check_frame(&bytes).is_err() {
        let version = FormatVersion::of(&bytes).0.into();
        return Err(CodecError::NewerVersion { subject, version });
    }
    let mut r = format::open(bytes, subject)?;
    let position = Wire::read(&mut r)?;
    let mut store = Store::with_cold_tables(&state.env.work);
    for table in r.list(|r| Ok(TableRef::new(TableDef::read(r)?)))? {
        store.create_table(table);
    }
    store.read_cold_manifests(&mut r, &state.cold.space)?;
    r.finish()?;
    Ok((position, store))
}
