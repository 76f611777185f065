//! Statement routing: predicting which replica sets a statement needs.
//!
//! The bucket map is only a hint, because buckets migrate. Each replica set knows which buckets it
//! owns, and a misrouted statement fails there without side effects.
//!
//! If one replica set owns all data of the database, routing is trivial. A statement by primary
//! key, or an insert of one row, goes to the owner of the key's bucket. Any other statement is
//! dry-run against an empty database that records the buckets accessed. The result is a lower
//! bound, because real rows can lead to further buckets, and because the dry run stops at the first
//! function call that has a side effect. `nextval` has none if its values were
//! [prefetched](super::sequences::sequence_prefetch).

use std::cell::RefCell;
use std::collections::BTreeSet;

use basalt_base::{BucketId, GroupId, SqlResult, TableId, TierBuckets};
use basalt_exec::key_encoding;
use basalt_exec::{
    Execution, Memory, NullSink, PointStatement, Reader, RowPlace, ScanPosition, ScanRequest,
    ScanSink, Slice,
};
use basalt_expr::Expr;
use basalt_plan::catalog::VirtualTable;
use basalt_plan::{Plan, PointPlan};
use basalt_session::follower_reads::ReadPreference;
use basalt_types::Datum;
use basalt_types::schema::TableDef;
use bytes::Bytes;

use super::statement::call_context::{CallContext, CallMode};
use super::statement::{Statement, is_read_only};
use crate::context::replicas::Replicas;
use crate::context::replicas::bucket_map::BucketMap;
use crate::context::state::State;
use crate::transactions::txn::reads::ring_reads::{is_set_constraints, reads_ring_only};
use crate::transactions::txn::remote::global_copies::{global_copy_for, needs_all_copies};

/// The destination of a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// The statement is predicted to access only this replica set.
    One(GroupId),
    Several,
}

/// The buckets that a statement is predicted to access.
#[derive(Debug, Default)]
pub struct PredictedAccess {
    pub buckets: BTreeSet<BucketId>,
    /// The tiers of which the statement needs all buckets.
    pub tiers: BTreeSet<TierBuckets>,
}

/// Returns the route of a statement, or `None` if only a dry run can find its buckets.
pub fn known_route(replicas: &Replicas, statement: &Statement<'_>) -> Option<Route> {
    route_without_dry_run(replicas, statement).map(|route| within_snapshot(statement, route))
}

/// Returns `route`, unless it leaves the [one replica
/// set](crate::transactions::txn::snapshots::one_set) on which the transaction of `statement` has
/// its snapshot. Only a coordinator can extend that.
#[inline(always)]
fn within_snapshot(statement: &Statement<'_>, route: Route) -> Route {
    match (route, &statement.context.transaction) {
        (Route::One(group), Some(transaction))
            if transaction.expects_one_set.get()
                && !transaction.involves_only(group)
                && !reads_ring_only(statement.prepared) =>
        {
            Route::Several
        }
        _ => route,
    }
}

#[inline(always)]
fn route_without_dry_run(replicas: &Replicas, statement: &Statement<'_>) -> Option<Route> {
    if statement.context.transaction.as_ref().is_some_and(|own| own.has_draft()) {
        // Only this instance has the catalog that the statement was planned against.
        return Some(Route::Several);
    }
    if let Some(transaction) = &statement.context.transaction
        && transaction.reads_retained_snapshot()
        && !reads_ring_only(statement.prepared)
        && (transaction.needs_global_snapshot()
            || transaction.has_global_snapshot() && statement.prepared.access.locks_any_rows())
    {
        // Only a coordinator takes a global snapshot, or validates locks against one.
        return Some(Route::Several);
    }
    let prepared = statement.prepared;
    if needs_deferred_checks(statement) {
        return Some(Route::Several);
    }
    if reads_ring_only(prepared) {
        return Some(Route::One(replicas.own_group()));
    }
    if must_take_global_snapshot(replicas, statement) {
        return Some(Route::Several);
    }
    if let Some(only) = replicas.sole_owner(statement.context.database) {
        return Some(Route::One(only));
    }
    if prepared.access.effects.uses_sequences
        && let Some(only) = home_owner_for(replicas, statement)
    {
        return Some(Route::One(only));
    }
    if needs_all_copies(replicas, &prepared.access) || lacks_sequence_values(statement) {
        return Some(Route::Several);
    }
    if prepared.access.has_packed_rows {
        // So many rows rarely belong to one replica set, and a failed attempt would leave a gap in
        // a sequence.
        return Some(Route::Several);
    }
    let place = match &prepared.plan {
        Plan::Point(plan) => RowPlace::Bucket(point_bucket(plan, statement.params)?),
        _ => PointStatement::of(prepared)?.place(statement.params)?,
    };
    let group = match place {
        RowPlace::Bucket(BucketId::GLOBAL) => None,
        RowPlace::Bucket(bucket) => Some(replicas.bucket_map.owner(bucket)),
        RowPlace::AnyBucketOf(tier) => nearest_participant(replicas, statement)
            .filter(|group| replicas.bucket_map.groups_in(tier).contains(group)),
    };
    group.map(Route::One)
}

/// Returns the replica set that is cheapest to reach among those that the transaction or batch of
/// `statement` already involves.
fn nearest_participant(replicas: &Replicas, statement: &Statement<'_>) -> Option<GroupId> {
    statement.side_effects.batch_group.get().or_else(|| {
        let (transaction, own) = (statement.context.transaction.as_ref()?, replicas.own_group());
        if transaction.has_participant(own) {
            return Some(own);
        }
        transaction.participants().last().map(|(group, _)| *group)
    })
}

/// Returns the bucket of the row that `plan` looks up with `params`, without encoding its key.
/// Returns `None` if a part of the key is NULL.
fn point_bucket(plan: &PointPlan, params: &[Datum]) -> Option<BucketId> {
    let value_at = |position: usize| match &plan.key[position] {
        Expr::Constant { value, .. } => value,
        Expr::Param { index, .. } => params.get(*index).unwrap_or(&Datum::Null),
        _ => &Datum::Null,
    };
    if (0..plan.key.len()).any(|position| value_at(position).is_null()) {
        return None;
    }
    let value_of = |column| {
        let position = plan.table.primary_key.iter().position(|key| *key == column);
        value_at(position.expect("the primary key contains the distribution columns"))
    };
    key_encoding::bucket(&plan.table, value_of).ok()
}

/// Returns whether `statement` must take a global snapshot for its `READ ONLY` or `REPEATABLE READ`
/// transaction. A later statement may read any replica set, and by then it would be too late to
/// take a snapshot that agrees with this statement's result.
#[inline(always)]
pub fn must_take_global_snapshot(replicas: &Replicas, statement: &Statement<'_>) -> bool {
    // The replica set's own log can report a second replica set before the ring does.
    let has_unlisted_copy = || {
        let listed_at = replicas.bucket_map.ring_index();
        replicas.shard.as_ref().is_some_and(|shard| shard.ledger.copied_at() > listed_at)
    };
    let (settings, context) = (statement.context.settings.borrow(), statement.context);
    let is_first_query = || {
        let transaction = context.transaction.as_ref().filter(|_| !context.is_remote);
        transaction.is_some_and(|own| !own.has_read())
    };
    // Followers serve a transaction only from a copy of its global snapshot, and table locks
    // can have involved other leaders.
    let is_on_one_leader = || {
        let is_alone = |owner| {
            context
                .transaction
                .as_ref()
                .is_none_or(|own| own.has_read() || own.involves_only(owner))
        };
        settings.read_preference() == ReadPreference::Leader
            && replicas.owner_of_home(context.database).is_some_and(is_alone)
    };
    // The database has gained a table outside its home since the first query.
    let stays_in_home = || {
        context.transaction.as_ref().is_some_and(|own| own.keeps_first_snapshot())
            && home_owner_for(replicas, statement).is_some()
    };
    (settings.requires_snapshot() || settings.is_repeatable_read() && is_first_query())
        && may_take_snapshot(statement)
        && !context.transaction.as_ref().is_some_and(|own| own.expects_one_set.get())
        && !reads_ring_only(statement.prepared)
        && (replicas.bucket_map.sole_owner().is_none() || has_unlisted_copy())
        && !is_on_one_leader()
        && !stays_in_home()
}

/// Returns whether the transaction of `statement` keeps the snapshot of its first query on one
/// leader, and that leader owns all tables of `statement`.
pub fn keeps_snapshot_on_one_leader(replicas: &Replicas, statement: &Statement<'_>) -> bool {
    let Some(transaction) = statement.context.transaction.as_deref() else { return false };
    let owner = || {
        let database = statement.context.database;
        replicas.sole_owner(database).or_else(|| home_owner_for(replicas, statement))
    };
    transaction.keeps_first_snapshot()
        && transaction.has_read()
        && owner().is_some_and(|owner| transaction.involves_only(owner))
}

/// Returns the replica set that owns the whole home in which `statement` has all its tables and
/// sequences. Its database may also have other tables.
pub fn home_owner_for(replicas: &Replicas, statement: &Statement<'_>) -> Option<GroupId> {
    replicas.bucket_map.sole_owner_of(home_for(replicas, statement)?)
}

/// Returns the buckets of the home in which `statement` has all its tables and sequences.
fn home_for(
    replicas: &Replicas,
    Statement { prepared, context, .. }: &Statement<'_>,
) -> Option<TierBuckets> {
    let home = replicas.ring.as_ref()?.homes().get(&context.database)?.buckets;
    let (access, ring) = (&prepared.access, replicas.ring_for(context).ok()?);
    let used = access.tables().chain(access.effects.advanced_sequences.iter().copied());
    let mut used = used.filter_map(|id| ring.catalog.by_id(id)).peekable();
    (used.peek().is_some() && used.all(|table| table.buckets() == home)).then_some(home)
}

/// Returns the replica set for a statement that reads no bucket. A global snapshot omits the
/// replica sets without buckets, and cannot be extended to them.
fn nearest_group(replicas: &Replicas, statement: &Statement<'_>) -> GroupId {
    let own = replicas.own_group();
    let transaction = statement.context.transaction.as_deref();
    let writes = !statement.prepared.access.relations.writes.is_empty();
    if writes && transaction.is_some() && !replicas.bucket_map.groups().contains(&own) {
        // A forwarded write makes its replica set a writing participant even if it changes no row,
        // and a replica set without buckets refuses to prepare.
        return global_copy_for(replicas, transaction);
    }
    let usable = transaction
        .filter(|of| of.has_global_snapshot() || of.expects_one_set.get())
        .map(|of| of.usable_groups());
    usable.filter(|groups| !groups.contains(&own)).and_then(|of| of.first().copied()).unwrap_or(own)
}

/// Returns the replica sets that `statement` reads if it makes the predicted `access`.
pub fn predicted_groups(
    replicas: &Replicas,
    access: &PredictedAccess,
    statement: &Statement<'_>,
) -> BTreeSet<GroupId> {
    let scanned = access.tiers.iter().flat_map(|tier| replicas.bucket_map.groups_in(*tier));
    readers_of(replicas, access, statement)
        .map(|(_, group)| group)
        .chain(scanned.copied())
        .collect()
}

/// Returns each single bucket of `access` with the replica set from which `statement` reads it. The
/// global tables are read where the other buckets are.
pub fn readers_of(
    replicas: &Replicas,
    access: &PredictedAccess,
    statement: &Statement<'_>,
) -> impl Iterator<Item = (BucketId, GroupId)> {
    let (map, buckets) = (&replicas.bucket_map, &access.buckets);
    let global = move || {
        let sharded = buckets.range(BucketId(1)..).next().map(|bucket| map.owner(*bucket));
        let only_owner = |tier: &TierBuckets| {
            let groups = map.groups_in(*tier);
            groups.first().copied().filter(|_| groups.len() == 1)
        };
        let sharded = sharded.or_else(|| access.tiers.iter().find_map(only_owner));
        let nearest = || global_copy_for(replicas, statement.context.transaction.as_deref());
        sharded.filter(|group| map.global_copies().contains(group)).unwrap_or_else(nearest)
    };
    buckets.iter().map(move |bucket| match *bucket {
        BucketId::GLOBAL => (*bucket, global()),
        _ => (*bucket, map.owner(*bucket)),
    })
}

impl State {
    /// Predicts whether a statement needs one replica set or several.
    pub fn route(&self, statement: &Statement<'_>) -> Route {
        known_route(&self.replicas, statement).unwrap_or_else(|| self.predict_route(statement))
    }

    /// Returns the replica set on which to make the first attempt at a statement.
    ///
    /// A dry run costs about as much as an attempt that fails at its first remote bucket, so it is
    /// skipped unless the attempt would add this replica set to a transaction. A volatile statement
    /// is routed only once, because a second draw would favor the local values of a random key.
    #[inline(always)]
    pub fn first_route(&self, statement: &Statement<'_>) -> Route {
        let own = self.replicas.own_group();
        known_route(&self.replicas, statement).unwrap_or_else(|| {
            match &statement.context.transaction {
                _ if statement.prepared.access.effects.is_volatile => Route::Several,
                Some(transaction) if !transaction.has_participant(own) => {
                    self.predict_route(statement)
                }
                _ => Route::One(own),
            }
        })
    }

    fn predict_route(&self, statement: &Statement<'_>) -> Route {
        let Ok(access) = self.predict_buckets(statement) else {
            // The statement would fail anywhere, so let it fail on the nearest replica set.
            return Route::One(nearest_group(&self.replicas, statement));
        };
        let owners = predicted_groups(&self.replicas, &access, statement);
        let route = match owners.len() {
            0 | 1 => Route::One(
                owners.first().copied().unwrap_or_else(|| nearest_group(&self.replicas, statement)),
            ),
            _ => Route::Several,
        };
        within_snapshot(statement, route)
    }

    /// Returns the buckets that a dry run of the statement accesses.
    pub fn predict_buckets(&self, statement: &Statement<'_>) -> SqlResult<PredictedAccess> {
        let recorder = self.dry_run_routing(statement)?;
        let mut access = recorder.access.into_inner();
        if recorder.missing_sequence.is_some() || lacks_sequence_values(statement) {
            match home_for(&self.replicas, statement) {
                Some(home) => access.tiers.extend([home]),
                None => access.tiers.extend(self.replicas.bucket_map.tiers()),
            }
        }
        Ok(access)
    }

    /// Returns the first sequence from which a dry run of the statement needs a value that has not
    /// been taken yet.
    pub fn first_missing_sequence(&self, statement: &Statement<'_>) -> Option<TableId> {
        self.dry_run_routing(statement).ok()?.missing_sequence
    }

    fn dry_run_routing<'a>(&'a self, statement: &Statement<'a>) -> SqlResult<BucketRecorder<'a>> {
        let recorder = BucketRecorder {
            map: &self.replicas.bucket_map,
            nearest: nearest_participant(&self.replicas, statement),
            access: RefCell::default(),
            missing_sequence: None,
        };
        let memory =
            Memory::new(self.env.config.limits.statement_memory, &statement.context.memory);
        let mut execution = Execution::new(statement.prepared, statement.params, memory)?;
        let slice = Slice::for_one_turn(self.env.config.limits.slice_rows);
        let time = self.env.now.wall.since_2000();
        if statement.prepared.access.effects.is_volatile {
            let (rng, keys) = (&self.query.resources.rng, &self.query.hidden_keys);
            statement.side_effects.random.start_from(rng, keys, time);
        }
        // Each execution must start with the first of the prefetched sequence values.
        let rewind_sequences = || {
            if statement.prepared.access.effects.uses_sequences {
                statement.side_effects.current().remote_sequences.clear();
            }
        };
        rewind_sequences();
        let calls = CallContext::new(CallMode::DryRun(self), *statement);
        calls.evaluate(time, &slice, |eval| {
            let _ = execution.advance(&recorder, eval, &slice, &mut NullSink);
        });
        rewind_sequences();
        Ok(BucketRecorder { missing_sequence: calls.missing_sequence.get(), ..recorder })
    }
}

/// Returns whether the statement uses sequences without having taken their values, any of which may
/// determine a row's bucket.
fn lacks_sequence_values(statement: &Statement<'_>) -> bool {
    statement.prepared.access.effects.uses_sequences
        && statement.side_effects.sequence_values.borrow().is_empty()
}

/// Returns whether `statement` must start on the coordinator, which keeps the transaction's
/// [deferred checks](super::distributed::deferred_fk). Other statements go there only after a
/// violation.
fn needs_deferred_checks(statement: &Statement<'_>) -> bool {
    // A statement with a lasting effect could not run a second time.
    let prepared = statement.prepared;
    statement.context.transaction.is_some() && is_set_constraints(prepared)
        || statement.changes_pending_checks()
        || prepared.access.effects.has_lasting_effects && statement.may_defer_keys()
}

/// A [`Reader`] over an empty database that records which buckets are accessed.
struct BucketRecorder<'a> {
    map: &'a BucketMap,
    /// The participant of the statement's transaction that is cheapest to reach, if it has any.
    nearest: Option<GroupId>,
    access: RefCell<PredictedAccess>,
    /// The sequence for whose next value the dry run was stopped.
    missing_sequence: Option<TableId>,
}

impl Reader for BucketRecorder<'_> {
    fn get(&self, _: &TableDef, bucket: BucketId, _: &[u8]) -> SqlResult<Option<Bytes>> {
        self.access.borrow_mut().buckets.insert(bucket);
        Ok(None)
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        _: usize,
        _: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        let bucket = if request.table.is_global() {
            Some(BucketId::GLOBAL)
        } else {
            request.source.bucket()
        };
        let access = &mut *self.access.borrow_mut();
        match bucket {
            Some(bucket) => access.buckets.insert(bucket),
            None => access.tiers.insert(request.table.buckets()),
        };
        position.done = true;
        Ok(0)
    }

    fn prefers_bucket(&self, bucket: BucketId) -> bool {
        self.nearest.is_none_or(|group| self.map.owner(bucket) == group)
    }

    fn spans_replica_sets(&self) -> bool {
        true
    }

    fn virtual_rows(&self, _: &VirtualTable, _: Option<&[Datum]>) -> SqlResult<Vec<Vec<Datum>>> {
        Ok(Vec::new())
    }
}

/// Returns whether `statement` may switch its transaction to a global snapshot. The transaction
/// must not have one yet, and neither it nor the statement may write or lock rows.
pub fn may_take_snapshot(statement: &Statement<'_>) -> bool {
    is_read_only(statement.prepared)
        && statement.context.transaction.as_ref().is_some_and(|transaction| {
            !transaction.has_global_snapshot()
                && !transaction.has_written()
                && !transaction.has_locked()
        })
}
