//! The conditions under which a table's expired rows are kept until an operator acts, and the
//! detection of one of them, a jump of the cluster's time.

use std::time::Duration;

use basalt_base::{SqlResult, TableId};
use basalt_catalog::databases::Databases;
use basalt_catalog::ddl::{depends_on_settings, expiry_expr, is_expiry_paused};
use basalt_cluster::expiry_pause::PauseCause;
use basalt_cluster::parameters::EXPIRY_PAUSED;
use basalt_cluster::ring_entry::RingEntry;
use basalt_types::schema::{Expiry, TableDef};

use crate::errors::starting;
use crate::membership::shutdown::apply_in_ring;
use crate::state::{InstanceHandle, State};
use crate::wait;

/// The smallest jump of the cluster's time against the monotonic clock that pauses expiry, in
/// microseconds. Smaller ones are ordinary corrections of a clock.
const JUMP_MIN_US: i64 = 10_000_000;
/// The interval between attempts to record a jump in the ring.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Compares the cluster's time with the monotonic clock, and pauses expiry if it has jumped ahead
/// since the last call. Only a time that has passed this check may decide whether a row has expired.
pub fn check_clock(instance: &InstanceHandle, state: &mut State) {
    let now = state.env.clock.is_agreed().then_some(state.env.now);
    let previous = std::mem::replace(&mut state.expiry.checked_time, now);
    let (Some(previous), Some(now)) = (previous, now) else { return };
    let elapsed_us = now.mono.since(previous.mono).as_micros() as i64;
    let jump_us = now.wall.since_2000() - previous.wall.since_2000() - elapsed_us;
    if jump_us >= JUMP_MIN_US && !std::mem::replace(&mut state.expiry.has_unrecorded_jump, true) {
        state.env.spawner.spawn(record_jump(instance.clone()));
    }
}

/// Makes the pause after a jump durable, and extends it to the instances that start later.
async fn record_jump(instance: InstanceHandle) {
    let is_needed = |state: &State| {
        state.replicas.ring.as_ref().is_some_and(|ring| ring.state.has_expiry_to_pause())
    };
    while is_needed(&instance.borrow()) {
        let (key, value) = (EXPIRY_PAUSED.to_owned(), PauseCause::ClockJump.value().to_owned());
        let entry = RingEntry::SetConfig { key, tier: String::new(), value: Some(value) };
        // During an upgrade, the pause lasts in memory until the ring can record it.
        let may_record = instance.borrow().replicas.cluster_format() >= Expiry::PAUSED_FORMAT;
        if may_record && apply_in_ring(&instance, entry).await.is_ok() {
            basalt_runtime::sometimes!("expiry: paused by a jump of the clock");
            tracing::warn!("the cluster's time has jumped ahead: row expiry is paused");
            break;
        }
        wait::pause_for(&instance, RETRY_DELAY).await;
    }
    instance.borrow_mut().expiry.has_unrecorded_jump = false;
}

/// Returns the reason and the remedy if the expiry of `table` is paused.
pub fn describe_pause(state: &State, table: &TableDef) -> SqlResult<Option<String>> {
    let ring = &state.replicas.ring.as_ref().ok_or_else(starting)?.state;
    let jump = state.expiry.has_unrecorded_jump.then_some(PauseCause::ClockJump);
    if let Some(cause) = ring.expiry_pause().or(jump) {
        return Ok(Some(cause.describe()));
    }
    let databases = &ring.catalog.databases;
    let lineage = std::iter::once(&table.id).chain(&table.partitioning.ancestors);
    let mut lineage = lineage.filter_map(|id| databases.table(*id));
    if let Some(paused) = lineage.find(|table| is_expiry_paused(table)) {
        return Ok(Some(format!(
            "row expiry is paused in {}, as it is after a restore; to resume it, run ALTER TABLE \
             ... RESET ({})",
            describe_table(databases, paused.id),
            Expiry::PAUSED
        )));
    }
    Ok(expiry_expr(table)?.filter(depends_on_settings).map(|_| {
        format!(
            "row expiry is paused in {}, because its {} depends on TimeZone, DateStyle or other \
             settings; set one that does not",
            describe_table(databases, table.id),
            Expiry::PARAMETER
        )
    }))
}

fn describe_table(databases: &Databases, id: TableId) -> String {
    let found = databases.table(id).zip(databases.database_of(id));
    found.map_or_else(String::new, |(table, database)| {
        format!("table {}.{} of database {}", table.schema, table.name, databases.name(database))
    })
}
