//! The steps that a cluster takes by itself to bring old data into the current format.
//!
//! The [`MIGRATIONS`] are listed by format, as in Pebble's `format_major_version.go`. Each finds its
//! work in the ring's state, and leaves none behind when it is done. No progress is stored, so a
//! migration that a crash or a change of leader interrupts is simply found again.
//!
//! The step from the previous format to the current one is not among them, because it ends the
//! possibility of a rollback. An operator [finalizes](crate::topology::membership::upgrade) it.

use std::sync::Arc;
use std::time::Duration;

use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::replication::SubscriptionScope;
use basalt_catalog::roles::ADMIN;
use basalt_cluster::{RingEntry, RingState};
use basalt_exec::{NullSink, SqlRunner};
use basalt_routine::{RoutineContext, RoutineEngine};
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{Interrupt, SessionContext, session_values};
use basalt_types::quote_identifier;

use crate::context::state::{InstanceHandle, State};
use crate::foundations::phase::Phase;
use crate::statements::engine::InstanceEngine;
use crate::topology::membership::shutdown::apply_in_ring;

/// The shortest interval between two searches that find no work, or whose work has failed.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a rebuild is repeated after a failure that may need an operator, such as a
/// duplicate key. Each attempt blocks the table's writers.
const FAILURE_DELAY: Duration = Duration::from_secs(600);
/// The same delay after a conflict with other transactions, or the loss of a leader.
const CONFLICT_DELAY: Duration = Duration::from_secs(10);
/// The longest wait of a rebuild for its lock, during which later writers queue behind it.
const LOCK_TIMEOUT: &str = "2s";

/// The work that belongs to one format.
struct Migration {
    format: FormatVersion,
    /// Returns the next step towards `format` that this instance must take, if any.
    next_step: fn(&mut State, FormatVersion) -> Option<Step>,
}

/// Formats 3 and 4 have only added fields and variants, so they convert no data.
static MIGRATIONS: [Migration; 3] = [
    Migration { format: FormatVersion(3), next_step: raise_format },
    Migration { format: FormatVersion(4), next_step: raise_format },
    Migration { format: FormatVersion(5), next_step: rebuild_indexes },
];

#[derive(Clone, Copy, Debug)]
enum Step {
    RaiseFormat(FormatVersion),
    RebuildIndexes(TableId),
}

/// Starts the first step that is due, as part of housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let (progress, now) = (&mut state.membership.migrations, state.env.now.mono);
    if progress.is_running || now < progress.next_search || state.env.phase != Phase::Running {
        return;
    }
    progress.next_search = now + SEARCH_INTERVAL;
    let Some(step) = MIGRATIONS.iter().find_map(|of| (of.next_step)(state, of.format)) else {
        return;
    };
    state.membership.migrations.is_running = true;
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        let outcome = match step {
            Step::RaiseFormat(version) => {
                tracing::info!(format = %version, "all instances run this release: raising the format");
                apply_in_ring(&instance, RingEntry::SetClusterVersion { version }).await
            }
            Step::RebuildIndexes(table) => reindex(&instance, table).await,
        };
        finish(&mut instance.borrow_mut(), step, outcome);
    });
}

fn finish(state: &mut State, step: Step, outcome: SqlResult<()>) {
    let (progress, now) = (&mut state.membership.migrations, state.env.now.mono);
    progress.is_running = false;
    let Err(error) = outcome else {
        progress.next_search = now;
        return;
    };
    let Step::RebuildIndexes(table) = step else { return };
    let is_conflict = matches!(&error.state.code()[..2], "08" | "40" | "57")
        || error.state == SqlState::LockNotAvailable;
    let delay = if is_conflict { CONFLICT_DELAY } else { FAILURE_DELAY };
    progress.outdated.entry(table).and_modify(|due| *due = now + delay);
    // The message is not logged, because it may quote a row.
    tracing::warn!(
        table_oid = table.0,
        sqlstate = error.state.code(),
        "could not rebuild the outdated indexes of a table: queries do not use them; REINDEX TABLE \
         shows the cause"
    );
}

/// Raises the format of a cluster that is too old to run SQL, once all members run this release.
fn raise_format(state: &mut State, format: FormatVersion) -> Option<Step> {
    let ring = state.replicas.ring.as_ref().filter(|ring| ring.group.is_leader())?;
    let is_due = ring.state.cluster.is_some()
        && ring.state.format() < format
        && ring.state.members_before(FormatVersion::CURRENT).next().is_none();
    is_due.then_some(Step::RaiseFormat(format))
}

/// Returns whether the schema may be changed. A live copy gets the rebuilt tables of its source.
fn may_change_schema(ring: &RingState) -> bool {
    let is_live_copy = (ring.catalog.databases.subscriptions())
        .any(|def| matches!(def.scope, SubscriptionScope::Cluster { .. }));
    !ring.is_read_only() && ring.slots.restore.is_none() && !is_live_copy
}

/// Chooses a table with [outdated indexes](basalt_expr::changed_results), on the leader of the first
/// replica set that has the global tables.
fn rebuild_indexes(state: &mut State, format: FormatVersion) -> Option<Step> {
    let (replicas, progress) = (&state.replicas, &mut state.membership.migrations);
    let ring = &replicas.ring.as_ref()?.state;
    let is_responsible = replicas.caught_up
        && replicas.leads_own_group()
        && ring.global_copies.first() == Some(&replicas.own_group());
    if !is_responsible || ring.format() < format || !may_change_schema(ring) {
        progress.searched = None;
        return None;
    }
    let (databases, now) = (&ring.catalog.databases, state.env.now.mono);
    // The cost of a schema change must not grow with the number of other tables.
    let changed = match progress.searched.replace(ring.catalog.clone()) {
        Some(searched) if Arc::ptr_eq(&searched, &ring.catalog) => Default::default(),
        Some(searched) => databases.tables_changed_since(&searched.databases),
        None => {
            progress.outdated.clear();
            databases.relations().map(|table| table.id).collect()
        }
    };
    for id in changed {
        if databases.has_outdated_indexes(id) {
            progress.outdated.insert(id, now);
        } else {
            progress.outdated.remove(&id);
        }
    }
    let mut waiting = progress.outdated.iter_mut();
    let (id, due) = waiting.find(|(id, due)| **due <= now && !databases.is_restoring(**id))?;
    *due = now + CONFLICT_DELAY;
    Some(Step::RebuildIndexes(*id))
}

/// Runs `REINDEX TABLE` as the superuser. It calls the functions of an index as the table's owner.
async fn reindex(instance: &InstanceHandle, id: TableId) -> SqlResult<()> {
    let engine = InstanceEngine::new(instance.clone());
    let catalog = engine.ring()?.catalog.clone();
    let databases = &catalog.databases;
    let found = databases.table(id).zip(databases.database_of(id));
    let (table, database) = found.ok_or_else(SqlError::table_changed)?;
    let user: Arc<str> = catalog.users.name(ADMIN).into();
    let mut settings = Settings::new(&LoginInfo { user: &user, superuser: true });
    settings.set_startup("lock_timeout", LOCK_TIMEOUT)?;
    settings.set_locale(databases.locale(database));
    let mut values = session_values(&user, 0, settings.text_style());
    values.database = databases.name(database).into();
    let memory = engine.detached_budget(&catalog, ADMIN, &user);
    let session = SessionContext::detached(ADMIN, values, settings, memory);
    let session = SessionContext { superuser: true, database, ..session };

    let (schema, name) = (quote_identifier(&table.schema), quote_identifier(&table.name));
    let sql = format!("REINDEX TABLE {schema}.{name}");
    tracing::info!(
        table_oid = id.0,
        "rebuilding the indexes that have results of an earlier release: writes to the table wait"
    );
    RoutineContext::run(&engine, &Interrupt::default(), session, |context| {
        context.apply_settings();
        let statement = context.prepare(&sql, &[])?;
        context.execute(&statement, &[], &mut NullSink).map(drop)
    })
    .await
}
