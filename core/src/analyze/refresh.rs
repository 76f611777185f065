//! The triggers of sampling: the `ANALYZE` command, and changes of a table.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::access::Access;
use basalt_session::{Interrupt, Notice, SessionContext};
use basalt_types::schema::TableRef;

use super::sample::analyze_table;
use crate::rpc::broadcast;
use crate::rpc::message::RequestKind;
use crate::state::InstanceHandle;
use crate::wait;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which `ANALYZE` waits for other instances. A slower one finishes by itself.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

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
    for table in tables {
        analyze_table(instance, *table).await;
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
