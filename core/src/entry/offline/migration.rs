//! `basalt migrate`: writes a backup of a stopped cluster of release 0.1 from its data directories.
//!
//! The backup has the state that the cluster would have reached after a restart:
//!
//! 1. For each Raft group, the replica with the most recent log is chosen. It could win an
//!    election, so it has all committed entries, and would commit the others.
//! 2. The ring's log gives the catalog, and the logs of the replica sets give their ledgers.
//! 3. The ledgers together decide the prepared transactions and the unfinished bucket moves.
//! 4. The rows of one replica set at a time are rebuilt and written.
//!
//! The directories are only read, so the command can be interrupted and repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use basalt_backup::archive::Origin;
use basalt_backup::environment::{ObjectStore, run_blocking};
use basalt_backup::offline::OfflineBackup;
use basalt_base::{BucketId, GroupId, LogIndex, SqlError, Term, TransactionId, format};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::import::{ImportRequest, is_local_schema};
use basalt_cluster::RingState;
use basalt_cluster::topology::InstanceState;
use basalt_runtime::{DiskOp, DiskResult};
use basalt_shard::txn::Ledger;
use basalt_shard::txn::ledger::{OwnershipState, TwoPhaseRecord};
use basalt_storage::DiskHandle;
use basalt_storage::snapshot::{SnapshotError, SnapshotReader};
use basalt_storage::wal::{self, LogEntry, RecoveredGroup};
use basalt_types::RowWrite;

use super::replica_set::{Extent, READ_BYTES, ReplicaSet};
use super::{OfflineError, block_on, format1};
use crate::foundations::atomic_file;
use crate::foundations::identity::{self, Identity};
use crate::persistence::replication::snapshot::file::read_ring;
use crate::persistence::replication::state::persist::ORIGIN;
use crate::statements::backup_service::stream::{Message, Row, Rows, Shape};

/// The [kind](LogEntry::kind) of the entries that do not change a group's membership.
const NORMAL_ENTRY: u8 = 0;

/// The data directory of one instance.
pub struct Directory<E> {
    /// The name by which errors refer to it.
    pub name: String,
    /// The host's executor of disk operations in the directory.
    pub execute: E,
}

impl<E: FnMut(DiskOp) -> DiskResult> Directory<E> {
    fn run<T: 'static>(
        &mut self,
        task: impl AsyncFnOnce(DiskHandle) -> Result<T, OfflineError> + 'static,
    ) -> Result<T, OfflineError> {
        let outcome = block_on(&mut self.execute, task);
        outcome.map_err(|OfflineError(problem)| OfflineError(format!("{}: {problem}", self.name)))
    }
}

impl From<SqlError> for OfflineError {
    fn from(error: SqlError) -> OfflineError {
        OfflineError(error.message)
    }
}

impl From<SnapshotError> for OfflineError {
    fn from(error: SnapshotError) -> OfflineError {
        OfflineError(error.to_string())
    }
}

/// The result of [`migrate`].
#[derive(Debug)]
pub struct Migrated {
    /// The ID of the backup.
    pub backup: String,
    /// The names of the members whose directories were not given.
    pub missing: Vec<String>,
}

/// The replica from which a Raft group is read.
#[derive(Clone)]
struct Source {
    /// The position of its directory among those given.
    directory: usize,
    identity: Identity,
    /// The term and the index of its last entry.
    end: (Term, LogIndex),
}

/// The decisions that need the logs of several groups.
struct Plan {
    /// The portable catalog, converted to the current format.
    catalog: Arc<Catalog>,
    /// The prepared transactions and schema changes that have committed.
    committed: BTreeSet<TransactionId>,
    /// The replica set from which each bucket is read.
    owners: BTreeMap<BucketId, GroupId>,
}

/// Writes a backup of the cluster that has `directories` to `store`, whose methods must block.
///
/// # Errors
/// A directory is damaged, or does not belong to this cluster of release 0.1. The directory of a
/// member is missing, unless `allows_missing` is set and other replicas have its buckets.
pub fn migrate<E: FnMut(DiskOp) -> DiskResult>(
    directories: &mut [Directory<E>],
    store: impl ObjectStore + 'static,
    allows_missing: bool,
) -> Result<Migrated, OfflineError> {
    let (mut sources, identities) = choose_sources(directories)?;
    let Source { directory, identity, .. } =
        sources.remove(&GroupId::RING).ok_or_else(|| failure("no directory has the ring's log"))?;
    let ring = directories[directory].run(async move |disk| replay_ring(&disk, &identity).await)?;
    let cluster = ring.cluster.as_ref().ok_or_else(|| failure("the cluster was never created"))?;
    if ring.slots.restore.is_some() {
        return Err(failure("the cluster was being restored or copied, so its data is incomplete"));
    }
    let members = ring.instances.values().filter(|of| of.current.state != InstanceState::Expelled);
    let absent = members.filter(|member| identities.iter().all(|given| given.uuid != member.uuid));
    let missing: Vec<String> = absent.map(|member| member.name.clone()).collect();
    if !missing.is_empty() && !allows_missing {
        return Err(OfflineError(format!(
            "the directories of these instances are missing: {}; give them too, or use \
             --allow-missing if they are lost",
            missing.join(", ")
        )));
    }

    let (mut ledgers, mut stamp) = (BTreeMap::new(), ring.slots.catalog_stamp);
    for (group, Source { directory, identity, .. }) in sources.clone() {
        let (ledger, clock) = directories[directory].run(async move |disk| {
            let set = replay_replica_set(&disk, &identity, Extent::Ledger).await?;
            Ok((set.ledger, set.clock))
        })?;
        ledgers.insert(group, ledger);
        stamp = stamp.max(clock);
    }
    let mut catalog = Catalog::clone(&ring.catalog);
    basalt_planner::bind::convert_release_0_1(&mut catalog)?;
    let plan = Rc::new(Plan {
        catalog: Arc::new(catalog.portable()?),
        committed: committed_transactions(&ring, &ledgers)?,
        owners: bucket_owners(&ring, &ledgers)?,
    });

    let (cluster_name, replaced) = (cluster.name.clone(), BTreeSet::new());
    let origin = Origin { cluster: cluster.uuid, cluster_name, is_incremental: false };
    let request = ImportRequest { catalog: plan.catalog.clone(), previous: None, replaced };
    let catalog = format::encode(&Message::Catalog(request));
    let mut backup = run_blocking(OfflineBackup::begin(store, origin, stamp, catalog))?;
    for Source { directory, identity, .. } in sources.into_values() {
        let plan = plan.clone();
        backup = directories[directory].run(async move |disk| {
            copy_rows(&disk, &identity, &plan, &mut backup).await.map(|()| backup)
        })?;
    }
    Ok(Migrated { backup: run_blocking(backup.finish())?, missing })
}

fn failure(problem: &str) -> OfflineError {
    OfflineError(problem.to_owned())
}

/// Returns the replica with the most recent log of each group, and the identities of `directories`.
fn choose_sources<E: FnMut(DiskOp) -> DiskResult>(
    directories: &mut [Directory<E>],
) -> Result<(BTreeMap<GroupId, Source>, Vec<Identity>), OfflineError> {
    let (mut sources, mut identities) = (BTreeMap::new(), Vec::<Identity>::new());
    for (at, directory) in directories.iter_mut().enumerate() {
        let cluster = identities.first().map(|first| first.cluster);
        let (identity, logs) = directory.run(async move |disk| {
            let bytes = atomic_file::read(&disk, identity::FILE, identity::MAX_BYTES).await?;
            let identity = Identity::decode_release_0_1(bytes.unwrap_or_default())
                .map_err(|_| failure("the directory has no intact identity of release 0.1"))?;
            if cluster.is_some_and(|cluster| cluster != identity.cluster) {
                return Err(failure("the directory belongs to another cluster than the first one"));
            }
            read_logs(&disk, &identity).await.map(|logs| (identity, logs))
        })?;
        // The logs of other groups are those of a witness, which have no rows.
        for group in [GroupId::RING, identity.group] {
            let log = &logs[&group];
            let marked = log.mark.as_ref().map(|mark| (mark.term, mark.index));
            let end = log.entries.last().map(|last| (last.term, last.index)).or(marked);
            let end = end.unwrap_or_default();
            if sources.get(&group).is_none_or(|best: &Source| best.end < end) {
                sources.insert(group, Source { directory: at, identity: identity.clone(), end });
            }
        }
        identities.push(identity);
    }
    Ok((sources, identities))
}

/// Returns the logs in the WAL, which include those of the ring and of the instance's replica set.
async fn read_logs(
    disk: &DiskHandle,
    identity: &Identity,
) -> Result<BTreeMap<GroupId, RecoveredGroup>, OfflineError> {
    let logs = wal::read_groups(disk, identity.wal_owner()).await;
    let logs = logs.map_err(|error| OfflineError(error.to_string()))?;
    let is_complete = [GroupId::RING, identity.group].iter().all(|group| logs.contains_key(group));
    if is_complete { Ok(logs) } else { Err(failure("the WAL is missing")) }
}

/// Returns a reader of the newest snapshot of `group` if it has one, and the later entries other
/// than changes of its membership.
async fn open_group(
    disk: &DiskHandle,
    identity: &Identity,
    group: GroupId,
) -> Result<(Option<SnapshotReader>, Vec<LogEntry>), OfflineError> {
    let log = read_logs(disk, identity).await?.remove(&group).unwrap_or_default();
    let (index, mut entries) = (log.mark.map_or(ORIGIN, |mark| mark.index), log.entries);
    if entries.first().is_some_and(|first| first.index.0 != index.0 + 1) {
        return Err(OfflineError(format!(
            "the entries of group {group} after {index} are missing"
        )));
    }
    entries.retain(|entry| entry.kind == NORMAL_ENTRY);
    if index == ORIGIN {
        return Ok((None, entries));
    }
    Ok((Some(SnapshotReader::open(disk.clone(), group, index, READ_BYTES).await?), entries))
}

async fn replay_ring(disk: &DiskHandle, identity: &Identity) -> Result<RingState, OfflineError> {
    let (snapshot, entries) = open_group(disk, identity, GroupId::RING).await?;
    let mut ring = RingState::new();
    if let Some(mut reader) = snapshot {
        ring = format1::ring_state(read_ring(&mut reader).await?).map_err(SnapshotError::from)?;
        reader.close().await?;
    }
    for LogEntry { index, data, .. } in entries.into_iter().filter(|of| !of.data.is_empty()) {
        let entry = format1::ring_entry(data)
            .map_err(|error| OfflineError(format!("entry {index} of the ring: {error}")))?;
        // The log also has the entries that the ring has rejected.
        drop(ring.apply(index, &entry));
    }
    Ok(ring)
}

async fn replay_replica_set(
    disk: &DiskHandle,
    identity: &Identity,
    extent: Extent,
) -> Result<ReplicaSet, OfflineError> {
    let (snapshot, entries) = open_group(disk, identity, identity.group).await?;
    let mut set = ReplicaSet::new(disk, identity.group, extent);
    if let Some(mut reader) = snapshot {
        set.load(&mut reader).await?;
        reader.close().await?;
    }
    entries.into_iter().try_for_each(|entry| set.apply(&entry)).map(|()| set)
}

/// Returns the transactions whose primary participant has logged a commit. It keeps that decision
/// until every other participant has it, so any other prepared transaction has aborted.
fn committed_transactions(
    ring: &RingState,
    ledgers: &BTreeMap<GroupId, Ledger>,
) -> Result<BTreeSet<TransactionId>, OfflineError> {
    let mut committed = BTreeSet::from_iter(ring.drafts.committed.keys().copied());
    committed.extend(ring.cluster.iter().flat_map(|cluster| &cluster.recovered_commits));
    for (id, prepared) in ledgers.values().flat_map(Ledger::prepared) {
        if prepared.primary == GroupId::RING || committed.contains(&id) {
            continue;
        }
        let primary = ledgers.get(&prepared.primary).ok_or_else(|| lost(ring, prepared.primary))?;
        if matches!(primary.transaction(id), Some(TwoPhaseRecord::Committed { .. })) {
            committed.insert(id);
        }
    }
    Ok(committed)
}

/// Returns the replica set that has the current rows of each bucket. The ring's map can lag behind
/// a move, so it only tells which buckets exist.
fn bucket_owners(
    ring: &RingState,
    ledgers: &BTreeMap<GroupId, Ledger>,
) -> Result<BTreeMap<BucketId, GroupId>, OfflineError> {
    let state = |group: GroupId, bucket| Some(ledgers.get(&group)?.ownership(bucket)?.state);
    let has_rows = |group: GroupId, bucket| match state(group, bucket) {
        Some(OwnershipState::Owned) => true,
        // The source keeps the global tables, and merely stops serving them during a copy.
        Some(OwnershipState::Given { .. }) => bucket == BucketId::GLOBAL,
        // The source has given the bucket away, so the destination would have come to own it.
        Some(OwnershipState::Arriving { from, attempt, is_complete: true, .. }) => {
            state(from, bucket) == Some(OwnershipState::Given { to: group, attempt })
        }
        _ => false,
    };
    let first_copy = ring.global_copies.first().copied().unwrap_or(GroupId::FIRST);
    let mut copies = ring.global_copies.iter().copied();
    let global = copies.find(|group| has_rows(*group, BucketId::GLOBAL));
    let global = global.ok_or_else(|| lost(ring, first_copy))?;
    let mut owners = BTreeMap::from([(BucketId::GLOBAL, global)]);
    for range in ring.buckets.ranges() {
        for bucket in (range.first.0..=range.last.0).map(BucketId) {
            let mut found = ledgers.keys().copied().filter(|group| has_rows(*group, bucket));
            match (found.next(), found.next()) {
                (Some(owner), None) => drop(owners.insert(bucket, owner)),
                // The first replica set of a new tier has yet to take its empty buckets.
                (None, _)
                    if ledgers.contains_key(&range.owner)
                        && state(range.owner, bucket).is_none() => {}
                (None, _) => return Err(lost(ring, range.owner)),
                (Some(_), Some(_)) => {
                    return Err(OfflineError(format!(
                        "bucket {} has two owners: the directories are from different times",
                        bucket.0
                    )));
                }
            }
        }
    }
    Ok(owners)
}

fn lost(ring: &RingState, group: GroupId) -> OfflineError {
    let name = ring.replicasets.get(&group).map_or("?", |set| &set.name);
    OfflineError(format!("the directories lack the current data of replica set {name}"))
}

/// Adds the rows of the buckets that `plan` assigns to the instance's replica set to `backup`.
async fn copy_rows(
    disk: &DiskHandle,
    identity: &Identity,
    plan: &Plan,
    backup: &mut OfflineBackup<impl ObjectStore>,
) -> Result<(), OfflineError> {
    let mut set = replay_replica_set(disk, identity, Extent::Rows).await?;
    set.end_transactions(|id| plan.committed.contains(&id));
    // A committed schema change may have left the new rows of a table in private storage.
    let committed = set.drafts.iter().filter(|(id, _)| plan.committed.contains(id));
    let replaced = BTreeMap::from_iter(committed.flat_map(|(_, draft)| &draft.fenced));
    let tables = plan.catalog.databases.stored_tables();
    for table in tables.filter(|table| !is_local_schema(&table.schema)) {
        let storage = replaced.get(&table.id).map_or(table.id, |storage| **storage);
        let (shape, buckets) = (Shape::of(table), table.buckets());
        let mut add = async |page: Vec<RowWrite>| {
            let (count, rows) = (page.len(), page.into_iter().map(Row::from).collect());
            let rows = Rows { table: table.id, shape, buckets, is_fill: false, rows };
            // The format tells the importer how the keys were encoded.
            let message = format1::encode(&Message::Rows(rows));
            if table.is_global() {
                return Ok(backup.add_global_rows(&message, count).await?);
            }
            Ok(backup.add_rows(&message, count).await?)
        };
        for bucket in set.buckets_of(storage) {
            if plan.owners.get(&bucket) == Some(&identity.group) {
                set.scan(storage, bucket, &mut add).await?;
            }
        }
    }
    Ok(())
}
