//! The triggers of sampling: the `ANALYZE` command, and changes of a table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{InstanceId, SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::access::Access;
use basalt_catalog::statistics::TableStatistics;
use basalt_session::{Interrupt, Notice, SessionContext};
use basalt_types::schema::TableRef;

use super::sample::analyze_table;
use super::state::{SampleOrigin, StoredRelation};
use crate::rpc::broadcast;
use crate::rpc::message::RequestKind;
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::wait;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which `ANALYZE` waits for other instances. A slower one finishes by itself.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of columns whose statistics are sent to other instances. Each has at most about 13
/// kB.
const PUBLISHED_COLUMNS_MAX: usize = 128;

/// Starts to sample the tables whose statistics are missing or outdated, unless that is in
/// progress.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let now = state.now.mono;
    if now < state.analyze.next_check || state.analyze.is_refreshing {
        return;
    }
    state.analyze.next_check = now + CHECK_INTERVAL;
    let Some(shard) = &state.shard else { return };
    state.analyze.remove_dropped(&shard.store);
    let is_due = |table: &&TableRef| {
        let scale = state.scale_of(table);
        scale.is_some_and(|scale| state.analyze.is_due(&shard.store, table, scale, now))
    };
    let due: Vec<TableId> = shard.store.tables().filter(is_due).map(|table| table.id).collect();
    if due.is_empty() {
        return;
    }
    state.analyze.is_refreshing = true;
    let instance = instance.clone();
    state.spawner.spawn(async move {
        analyze_locally(&instance, &due).await;
        instance.borrow_mut().analyze.is_refreshing = false;
    });
}

/// Samples those of `tables` whose rows this instance stores.
pub async fn analyze_locally(instance: &InstanceHandle, tables: &[TableId]) {
    let mut unresponsive = BTreeSet::new();
    for table in tables {
        if analyze_table(instance, *table).await.is_some() {
            publish(instance, *table, &mut unresponsive).await;
        }
    }
}

/// Sends the statistics of `table` to the online instances that have none of its rows, if this
/// instance leads the first replica set that does. Skips the `unresponsive` ones, and adds those
/// that do not respond.
async fn publish(
    instance: &InstanceHandle,
    table: TableId,
    unresponsive: &mut BTreeSet<InstanceId>,
) -> Option<()> {
    let mut peers = &broadcast::online_peers(instance) - unresponsive;
    let (mut statistics, sizes, deadline) = {
        let state = instance.borrow();
        let def = state.shard.as_ref()?.store.table(table).filter(|def| !def.is_global())?;
        let (owners, ring) =
            (state.bucket_map.groups_in(def.buckets()), &state.ring.as_ref()?.state);
        (state.leads_own_group() && owners.first() == Some(&state.own_group())).then_some(())?;
        peers.retain(|id| {
            ring.instances.get(id).is_some_and(|peer| !owners.contains(&peer.replicaset))
        });
        let tables = def.index_tables().chain([def]).map(|stored| (stored.id, None));
        let relations = tables.chain(def.indexes.iter().map(|index| (table, Some(index.id))));
        let sizes = relations
            .map(|(table, index)| ((table, index), state.estimate_size(table, index)))
            .collect();
        (
            TableStatistics::clone(state.analyze.tables.get(&table)?),
            sizes,
            state.now.mono + PEER_TIMEOUT,
        )
    };
    statistics.columns.truncate(PUBLISHED_COLUMNS_MAX);
    let request = RequestKind::TableStatistics(table, Arc::new(statistics), sizes);
    for (peer, outcome) in broadcast::broadcast(instance, &peers, &request, deadline).await {
        if !matches!(outcome, RpcOutcome::Response(_)) {
            unresponsive.insert(peer);
        }
    }
    Some(())
}

/// Stores the `statistics` and `sizes` that another instance has sent, unless this one can sample
/// `table` itself.
pub fn receive(
    state: &mut State,
    table: TableId,
    statistics: Arc<TableStatistics>,
    sizes: Vec<(StoredRelation, u64)>,
) {
    if let Some(shard) = &state.shard
        && let Some(def) = shard.store.table(table)
        && state.scale_of(def).is_none()
    {
        state.analyze.sizes.extend(sizes);
        state.analyze.insert(
            table,
            SampleOrigin::new(&shard.store, def, state.now.mono),
            statistics,
        );
    }
}

/// Executes `ANALYZE` of `tables` on all online instances. `None` stands for the whole database.
/// Returns a warning for each named table that is skipped because the user does not own it.
///
/// # Errors
/// The error of `interrupt`, or `3D000` if the database was dropped.
pub async fn analyze(
    instance: &InstanceHandle,
    context: &SessionContext,
    tables: Option<&[TableId]>,
    interrupt: &Interrupt,
) -> SqlResult<Vec<Notice>> {
    let (mut stored, mut warnings) = (Vec::new(), Vec::new());
    {
        let state = instance.borrow();
        let catalog = &state.ring_for(context)?.catalog;
        let rights = catalog.rights(context.user);
        let mut pending: Vec<&TableRef> = match tables {
            Some(tables) => tables.iter().filter_map(|id| catalog.by_id(*id)).collect(),
            None => catalog.tables.iter().filter(|table| !table.is_partition()).collect(),
        };
        while let Some(table) = pending.pop() {
            if rights.allows(Access::OwnTable(table)) {
                let partitions = table.partitioning.partitions.iter();
                pending.extend(partitions.filter_map(|partition| catalog.by_id(partition.table)));
                stored.push(table.id);
            } else if tables.is_some() {
                let message =
                    format!("skipping \"{}\" --- only its owner can analyze it", table.name);
                warnings.push(Notice::warning(SqlError::new(SqlState::Warning, message)));
            }
        }
    }
    let deadline = instance.borrow().now.mono + PEER_TIMEOUT;
    let (peers, request) =
        (broadcast::online_peers(instance), RequestKind::Analyze(stored.clone()));
    let everywhere = wait::join([true, false].map(|is_local| {
        let (stored, peers, request) = (&stored, &peers, &request);
        async move {
            match is_local {
                true => analyze_locally(instance, stored).await,
                false => drop(broadcast::broadcast(instance, peers, request, deadline).await),
            }
        }
    }));
    wait::unless_interrupted(interrupt, everywhere).await;
    interrupt.check().map(|()| warnings)
}
