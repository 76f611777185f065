//! The evaluation of an autocommit `INSERT` of one row without reading any.
//!
//! Such a statement reads only to check its constraints, and those usually hold. It therefore runs
//! once against a reader that answers as they require: each new key is absent, and each parent
//! exists. Its writes and parents then give its exact route. If they are on several replica sets,
//! those check the assumptions as they [commit](crate::transactions::txn::remote::point_insert) the
//! row.

use std::cell::RefCell;

use basalt_base::{BucketId, CatalogVersion, GroupId, SqlError, SqlResult, TableId};
use basalt_exec::{
    CommandTag, ExecOutcome, Memory, PointStatement, Reader, RowSink, ScanPosition, ScanRequest,
    ScanSink, Slice,
};
use basalt_plan::catalog::VirtualTable;
use basalt_plan::{Arbiter, Plan, Prepared};
use basalt_session::Interrupt;
use basalt_shard::txn::ledger::SHARED_LOCKS_SINCE;
use basalt_types::Datum;
use basalt_types::schema::TableDef;
use bytes::Bytes;

use crate::context::replicas::bucket_map::BucketMap;
use crate::context::state::{InstanceHandle, State};
use crate::services::wait::next_turn;
use crate::statements::query::local::needs_fiber;
use crate::statements::query::route::known_route;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};
use crate::transactions::txn::commit::definitions::check_definitions;
use crate::transactions::txn::commit::large_commit::is_large;
use crate::transactions::txn::remote::point_insert::{self, Insert, InsertOutcome};

/// The result of [`run`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlindInsert {
    Committed(CommandTag),
    /// Nothing has happened, and all rows are on this replica set.
    Routed(GroupId),
    /// Nothing has happened, and the statement must take the general path.
    Declined,
}

/// Returns whether `statement` should begin with [`run`]. Its sequence values must have been
/// [prefetched](crate::statements::query::sequences::sequence_prefetch).
pub fn applies(state: &State, statement: Statement<'_>) -> bool {
    statement.context.transaction.is_none()
        && has_only_key_checks(statement.prepared)
        && !needs_fiber(statement)
        && statement.params.len() == statement.prepared.params.len()
        && state.replicas.cluster_format() >= SHARED_LOCKS_SINCE
        && known_route(&state.replicas, &statement).is_none()
}

/// Returns whether `prepared` is an insert whose constraints look up only primary keys of tables in
/// memory, and need only their presence.
fn has_only_key_checks(prepared: &Prepared) -> bool {
    let Plan::Insert(plan) = &prepared.plan else { return false };
    let (table, foreign_keys) = (&plan.table, prepared.foreign_keys.as_deref());
    !table.is_cold()
        && table.indexes.iter().all(|index| !index.unique || table.global_index(index.id).is_some())
        && foreign_keys.is_none_or(|plan| {
            plan.keys.iter().all(|key| {
                key.arbiter == Arbiter::PrimaryKey
                    && key.partitions.is_none()
                    && !plan.tables[key.parent].table.is_cold()
            })
        })
}

/// Evaluates `statement`, to which this module [`applies`], and commits it if it needs several
/// replica sets. Sends its `RETURNING` row to `rows`.
///
/// # Errors
/// `08007` if the outcome is unknown.
pub async fn run(
    instance: &InstanceHandle,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    rows: &mut dyn RowSink,
) -> SqlResult<BlindInsert> {
    let evaluated = evaluate(&instance.borrow(), statement, rows);
    let mut result = BlindInsert::Declined;
    match evaluated {
        Some(insert) if insert.by_group.len() == 1 => {
            result = insert.by_group.into_keys().next().map_or(result, BlindInsert::Routed);
        }
        Some(insert) => {
            let check = &|state: &State| {
                check_definitions(&state.replicas, statement.prepared, statement.context)?;
                Ok(Some(state.replicas.catalog_version()))
            };
            let mut outcome = point_insert::commit(instance, &insert, check, interrupt).await?;
            if outcome == InsertOutcome::StaleTerm {
                // Let the notices of the abort leave first, because they release the rows.
                next_turn(instance).await;
                outcome = point_insert::commit(instance, &insert, check, interrupt).await?;
            }
            if outcome == InsertOutcome::Committed {
                basalt_runtime::sometimes!("insert: commits on several replica sets at once");
                return Ok(BlindInsert::Committed(CommandTag::Insert(1)));
            }
        }
        None => {}
    }
    statement.side_effects.restore_session(statement.context);
    statement.side_effects.random.rewind();
    rows.restart();
    Ok(result)
}

/// Runs `statement` against an [`AssumingReader`]. Returns `None` if it fails, or needs more than
/// one turn of this instance.
fn evaluate(state: &State, statement: Statement<'_>, rows: &mut dyn RowSink) -> Option<Insert> {
    let point = PointStatement::of(statement.prepared)?;
    let (effects, limits) = (statement.side_effects, &state.env.config.limits);
    let time = state.env.now.wall.since_2000();
    if statement.prepared.access.effects.is_volatile {
        effects.random.start_from(&state.query.resources.rng, &state.query.hidden_keys, time);
    }
    let reader = AssumingReader::default();
    let memory = Memory::new(limits.statement_memory, &statement.context.memory);
    let slice = Slice::for_one_turn(limits.slice_rows);
    let calls = CallContext::new(CallMode::FastPath(state), statement);
    let outcome = calls.evaluate(time, &slice, |eval| {
        point.execute(&reader, eval, (&memory, &slice), &state.query.resources.point, rows)
    });
    // A value that was not prefetched would have to be logged, and a replica set must log it first.
    let has_drawn_values =
        statement.prepared.access.effects.uses_sequences && !effects.current().allocated.is_empty();
    if has_drawn_values {
        effects.give_back_values(state, statement.context);
    }
    let is_complete = !(has_drawn_values || calls.was_stopped.get() || slice.work().is_exceeded());
    let outcome = outcome.ok().filter(|_| is_complete)?;
    if is_large(&outcome.writes, limits.entry_rows) {
        return None;
    }
    divide(&state.replicas.bucket_map, outcome, reader.versions.into_inner())
}

/// Divides the writes and parents of `outcome` by replica set. A parent in a global table is locked
/// on a replica set that has a write. Returns `None` if none of those has a copy.
fn divide(
    map: &BucketMap,
    outcome: ExecOutcome,
    versions: Vec<(TableId, CatalogVersion)>,
) -> Option<Insert> {
    let mut insert = Insert { versions, ..Insert::default() };
    for write in outcome.writes {
        assert_ne!(write.bucket, BucketId::GLOBAL, "a write to a global table has a known route");
        insert.by_group.entry(map.owner(write.bucket)).or_default().writes.push(write);
    }
    let copy = insert.by_group.keys().copied().find(|group| map.global_copies().contains(group));
    for (table, bucket, key) in outcome.locks {
        let group = if bucket == BucketId::GLOBAL { copy? } else { map.owner(bucket) };
        insert.by_group.entry(group).or_default().parents.push((table, (bucket, key.into())));
    }
    Some(insert)
}

/// A [`Reader`] for which every key check of an insert succeeds.
#[derive(Default)]
struct AssumingReader {
    /// The version of each table that has been asked about.
    versions: RefCell<Vec<(TableId, CatalogVersion)>>,
}

impl Reader for AssumingReader {
    /// Finds no row, because an insert reads one only to check that its key is unique.
    fn get(&self, table: &TableDef, _: BucketId, _: &[u8]) -> SqlResult<Option<Bytes>> {
        self.versions.borrow_mut().push((table.id, table.version));
        Ok(None)
    }

    /// Finds the row, because an insert tests only for the presence of its parents.
    fn has_row(&self, table: &TableDef, _: BucketId, _: &[u8]) -> SqlResult<bool> {
        self.versions.borrow_mut().push((table.id, table.version));
        Ok(true)
    }

    fn scan<'s>(
        &'s self,
        _: &ScanRequest<'_>,
        _: &mut ScanPosition,
        _: usize,
        _: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        Err(SqlError::needs_coordinator())
    }

    fn spans_replica_sets(&self) -> bool {
        true
    }

    fn virtual_rows(&self, _: &VirtualTable, _: Option<&[Datum]>) -> SqlResult<Vec<Vec<Datum>>> {
        Err(SqlError::needs_coordinator())
    }
}
