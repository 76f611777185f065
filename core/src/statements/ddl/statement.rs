//! Execution of statements that change the catalog, on the session's instance.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{CatalogVersion, DatabaseId, GroupId, SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::import::ImportRequest;
use basalt_catalog::ddl::replication_request::ReplicationRequest;
use basalt_catalog::ddl::restore::RestoreRequest;
use basalt_catalog::ddl::{
    CreateTableRequest, DdlRequest, DistributionRequest, IndexStage, SchemaOp, TableAlteration,
    descendants,
};
use basalt_cluster::draft::{Change, Draft, Resolution};
use basalt_exec::Slice;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_parser::SessionStmt;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_session::retry::{RetryPolicy, RetryScope};
use basalt_session::{Call, LockWait, SessionContext, Transaction};
use basalt_sysviews::pg_catalog::CatalogChange;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::sequence::SequenceValue;

use super::backfill::RowAccess;
use super::draft_steps::{
    keeps_storage, lock_mode, reserve, unfilled_global_indexes, wait_deadline,
};
use super::message::SequenceOperation;
use super::revocation::{self, Revocation};
use super::roles_and_parameters::{AccessInputs, access_request};
use super::{
    backfill, commit, databases, deferred_keys, index_fill, online, validation, yielding_lock,
};
use crate::context::read_only;
use crate::context::replicas::Replicas;
use crate::context::replicas::ring_view::RingView;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::no_leader;
use crate::services::readiness;
use crate::services::wait::{self, unless_interrupted};
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};
use crate::statements::query::statement::side_effects::SideEffects;
use crate::transactions::txn::locks::table_owners::Owners;

/// Installs the relations that a statement of a transaction with a draft needs. For
/// `SET CONSTRAINTS`, also runs the checks that the statement's coordinator does not keep.
pub async fn prepare_for(owners: Owners<'_>, prepared: &Prepared) -> SqlResult<()> {
    let mut tables: Vec<TableId> = prepared.access.tables().collect();
    if prepared.access.effects.uses_sequences {
        // Which sequences it uses may be known only while it runs.
        owners.with_draft(|draft, ring| {
            let is_sequence =
                |id: &&TableId| ring.catalog.by_id(**id).is_some_and(|t| t.sequence().is_some());
            tables.extend(draft.relations().keys().filter(is_sequence));
        })?;
    }
    owners.install(tables).await?;
    if let Plan::Session(SessionStmt::SetConstraints { names, is_deferred: false }) = &prepared.plan
    {
        deferred_keys::make_immediate(owners, names).await?;
    }
    Ok(())
}

/// Runs the statement of `call` in a transaction of its own, and returns its notices.
pub(super) async fn apply_and_commit(
    instance: &InstanceHandle,
    call: &Call<'_>,
) -> SqlResult<Vec<SqlError>> {
    let wait = if let Plan::Ddl(_, options) = &call.prepared.plan { options.wait } else { None };
    let mut retry = RetryPolicy::new(RetryScope::Transaction);
    loop {
        let transaction = {
            let state = &mut *instance.borrow_mut();
            let id = state.transactions.begin(state.env.instance_id());
            Rc::new(Transaction::begin(id, state.env.now.wall.since_2000()))
        };
        let context =
            SessionContext { transaction: Some(transaction.clone()), ..call.context.clone() };
        let applied =
            apply(instance, &Call { context: &context, ..*call }, &transaction, Scope::Statement)
                .await;
        let done = match applied {
            Ok(notices) if transaction.has_draft() => {
                commit::commit(instance, &transaction, call.interrupt, wait).await.map(|()| notices)
            }
            applied => {
                commit::roll_back(instance, &transaction);
                applied
            }
        };
        match done {
            Err(error) if retry.allows(&error, true) => {}
            done => return done,
        }
        basalt_runtime::sometimes!("schema: an autocommit change is retried");
        wait::pause(instance).await;
    }
}

fn may_repeat_drop(instance: &InstanceHandle, call: &Call<'_>) -> bool {
    let Plan::Ddl(Ddl { tag, .. }, _) = &call.prepared.plan else { return false };
    revocation::may_repeat_drop(&instance.borrow(), tag)
}

/// Waits until no instance can act on a catalog that is older than the local one.
async fn confirm_earlier_changes(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<()> {
    let index = instance.borrow().replicas.seen_ring_index();
    let deadline = commit::propagation_deadline(instance);
    revocation::confirm(instance, Revocation { index, groups: None }, deadline, call.interrupt)
        .await
}

/// The extent of the transaction in which a statement changes the catalog.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The transaction has only this statement and its event triggers, so it can run [`online`].
    Statement,
    Block,
}

/// Applies the statement of `call` to the draft of `transaction`, and returns its notices.
pub(super) async fn apply(
    instance: &InstanceHandle,
    call: &Call<'_>,
    transaction: &Transaction,
    scope: Scope,
) -> SqlResult<Vec<SqlError>> {
    let owners = Owners { instance, transaction, interrupt: call.interrupt };
    if let Plan::Ddl(Ddl { request: None, populate, .. }, _) = &call.prepared.plan {
        if let Some((view, version)) = populate.as_ref().and_then(|filling| filling.refreshed) {
            lock_for_refresh(owners, call.context, view, version).await?;
        }
        if may_repeat_drop(instance, call) {
            Box::pin(confirm_earlier_changes(instance, call)).await?;
        }
        return Ok(Vec::new());
    }
    let (mut held, mut is_current) = (BTreeMap::new(), false);
    let mut vacated = None;
    let may_run_online = scope == Scope::Statement && online::is_supported(instance);
    // A new leader would lack the reads and writes of an event trigger.
    let is_resumable = !transaction.has_read() && !transaction.has_written();
    // Each wait lets the catalog change, so resolve the statement again until nothing is missing.
    loop {
        let deadline = wait_deadline(instance, call);
        let resolved = instance.borrow_mut().resolve_change(call, transaction, may_run_online);
        let resolution = match resolved {
            Ok(resolution) if resolution.effect.is_some() => resolution,
            // The statement may be repeating a change that has remained unconfirmed.
            Ok(resolution)
                if is_current
                    && (resolution.revokes_access() || may_repeat_drop(instance, call)) =>
            {
                Box::pin(confirm_earlier_changes(instance, call)).await?;
                return Ok(resolution.notices);
            }
            other if is_current => return other.map(|resolution| resolution.notices),
            _ => {
                let synced = readiness::sync_with_ring(instance, deadline);
                let synced = unless_interrupted(call.interrupt, synced).await.flatten();
                call.interrupt.check()?;
                is_current = synced.map(|_| true).ok_or_else(|| no_leader(GroupId::RING))?;
                continue;
            }
        };
        let shortage = match &*transaction.draft.borrow() {
            Some(draft) => draft.shortage(resolution.oids),
            None => Some(resolution.oids),
        };
        if let Some(count) = shortage {
            reserve(owners, call.context.database, count, deadline).await?;
            is_current = true;
            continue;
        }
        let unused = databases::must_be_unused(owners, call.prepared)?;
        if let Some(database) = unused.filter(|_| unused != vacated) {
            databases::vacate(owners, call, database, deadline).await?;
            vacated = unused;
            continue;
        }
        let catalog = owners.with_draft(|_, ring| ring.catalog.clone())?;
        // The reservation has brought the catalog up to date, so no event trigger can be missed.
        if call.prepared.access.expects_no_event_triggers
            && call.prepared.event_triggers(&catalog).next().is_some()
        {
            return Err(SqlError::table_changed());
        }
        let rows = match validation::is_online(transaction, &catalog, resolution.ops()) {
            true => RowAccess::Shared,
            false => RowAccess::Exclusive,
        };
        let mut locks = owners.with_draft(|draft, ring| {
            draft.needs_writable_cluster |=
                !read_only::is_worker(call.context) && !read_only::is_allowed(call.prepared);
            match rows {
                RowAccess::Shared => {
                    basalt_runtime::sometimes!(
                        "schema: a constraint is validated while writers continue"
                    );
                    validation_locks(&ring.catalog, &resolution)
                }
                RowAccess::Exclusive => required_locks(draft, &ring.catalog, &resolution),
            }
        })?;
        if let Plan::Ddl(ddl, _) = &call.prepared.plan
            && ddl.replication() == Some(&ReplicationRequest::FenceWrites)
        {
            locks.iter_mut().for_each(|(_, mode)| *mode = TableLockMode::Redefine);
        }
        let is_online = may_run_online
            && online::is_possible(call.prepared, &catalog, resolution.ops())
            && !Box::pin(online::has_written_to(owners, &locks)).await?;
        let switch = is_online.then(|| online::Switch { locks: locks.clone(), is_resumable });
        if is_online {
            // These locks exclude other changes. Writers are excluded only for the switch.
            locks.iter_mut().for_each(|(_, mode)| *mode = TableLockMode::ShareUpdateExclusive);
        }
        let is_missing = |(table, mode): &(TableRef, _)| held.get(&table.id) < Some(mode);
        let missing: Vec<_> = locks.into_iter().filter(is_missing).collect();
        if missing.is_empty() {
            let warnings =
                execute_resolved(owners, call, &resolution, rows, switch.as_ref()).await?;
            let blocked = Vec::from_iter(blocking_notice(call.prepared, &held));
            return Ok([resolution.notices, blocked, warnings].concat());
        }
        Box::pin(yielding_lock::await_other_changes(owners, call, &missing)).await?;
        Box::pin(yielding_lock::lock_with_partitions(owners, call, &missing)).await?;
        for (table, mode) in missing {
            yielding_lock::lock(owners, call, &table, mode).await?;
            held.insert(table.id, mode);
        }
    }
}

/// Returns the notice for a `CREATE INDEX CONCURRENTLY` or `REINDEX CONCURRENTLY` whose `held` locks
/// have blocked writers, or `None` for any other statement.
fn blocking_notice(
    prepared: &Prepared,
    held: &BTreeMap<TableId, TableLockMode>,
) -> Option<SqlError> {
    let Plan::Ddl(Ddl { tag: "CREATE INDEX" | "REINDEX", .. }, options) = &prepared.plan else {
        return None;
    };
    let message = "this index cannot be built concurrently, so writes have waited for it";
    (options.is_concurrent && held.values().any(|mode| mode.blocks_writes()))
        .then(|| SqlError::new(SqlState::SuccessfulCompletion, message))
}

/// Excludes other refreshes of `view`, whose new rows this one would not delete. Fails if the view
/// no longer has the `planned` version.
async fn lock_for_refresh(
    owners: Owners<'_>,
    context: &SessionContext,
    view: TableId,
    planned: CatalogVersion,
) -> SqlResult<()> {
    let find = |transaction: Option<&Transaction>| -> SqlResult<Option<TableRef>> {
        let state = owners.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), transaction)?;
        Ok(ring.catalog.by_id(view).cloned())
    };
    // Other transactions cannot see a view that is not in the committed catalog.
    let Some(committed) = find(None)? else { return Ok(()) };
    owners.lock_for_change(context, &committed, TableLockMode::ShareRowExclusive).await?;
    match find(Some(owners.transaction))? {
        Some(current) if current.version == planned => Ok(()),
        _ => Err(SqlError::table_changed().with_table(&committed.schema, &committed.name)),
    }
}

/// Replaces the catalog of the transaction with that of another cluster.
///
/// # Errors
/// `55000` if the current catalog is not the one that `request` expects, or as [`Owners::lock`].
pub async fn import(owners: Owners<'_>, request: ImportRequest) -> SqlResult<()> {
    apply_without_session(owners, lasting_database(owners)?, Change::Import(request)).await
}

/// Begins or finishes the restore of one database or of some tables, in a transaction that has no
/// draft yet.
pub async fn restore_database(owners: Owners<'_>, request: RestoreRequest) -> SqlResult<()> {
    let database = match &request {
        RestoreRequest::Begin(_) => lasting_database(owners)?,
        RestoreRequest::Finish(database) => *database,
        RestoreRequest::BeginTables { copies, .. } | RestoreRequest::FinishTables(copies) => {
            copies.database
        }
    };
    apply_without_session(owners, database, Change::RestoreDatabase(request)).await
}

/// Returns a database for a draft that needs none. It is a template, and so survives an import.
fn lasting_database(owners: Owners<'_>) -> SqlResult<DatabaseId> {
    let catalog =
        RingView::new(owners.instance.borrow().replicas.ring.as_ref(), None)?.catalog.clone();
    Ok(catalog.databases.iter().next().map_or(DatabaseId::DEFAULT, |def| def.id))
}

/// Adds `change`, which needs no work on existing rows, to the draft of the transaction. If there
/// is none, opens one in `database`.
async fn apply_without_session(
    owners: Owners<'_>,
    database: DatabaseId,
    change: Change,
) -> SqlResult<()> {
    let Owners { instance, transaction, .. } = owners;
    let (mut held, deadline) = (BTreeMap::new(), || instance.borrow().env.leader_wait_deadline());
    if !transaction.has_draft() {
        reserve(owners, database, 0, deadline()).await?;
    }
    let resolution = loop {
        wait::next_turn(instance).await;
        let (resolution, shortage, mut locks) = owners.with_draft(|draft, ring| {
            let resolution = draft.resolve(&change)?;
            let locks = required_locks(draft, &ring.catalog, &resolution);
            let shortage = draft.shortage(resolution.oids);
            SqlResult::Ok((resolution, shortage, locks))
        })??;
        if resolution.effect.is_none() {
            return Ok(());
        }
        locks.retain(|(table, mode)| held.get(&table.id) < Some(mode));
        match shortage {
            Some(count) => reserve(owners, DatabaseId::DEFAULT, count, deadline()).await?,
            None if locks.is_empty() => break resolution,
            None => {}
        }
        for (table, mode) in locks {
            owners.lock(0, &table, mode, LockWait::AtMost(None)).await?;
            held.insert(table.id, mode);
        }
    };
    owners.with_draft(|draft, _| draft.consume(&resolution))?;
    let stored = changed_tables(owners, resolution.ops())?;
    owners.install(stored.keys().copied()).await?;
    let statement = transaction.completed_statements() + 1;
    owners.with_draft(|draft, _| draft.push(statement, &resolution))??;
    transaction.next_statement();
    transaction.record_row_locks();
    owners.install(stored.into_keys()).await
}

/// Returns the committed tables that `resolution` changes, in ID order, each with the lock that the
/// change needs. `catalog` is that of `draft` before the change.
fn required_locks(
    draft: &Draft,
    catalog: &Catalog,
    resolution: &Resolution,
) -> Vec<(TableRef, TableLockMode)> {
    let mut locks: BTreeMap<TableId, (TableRef, TableLockMode)> = BTreeMap::new();
    let mut require = |id: TableId, mode: TableLockMode| {
        // The locks of a table also cover its index tables.
        let is_locked = |table: &&TableRef| table.has_storage() && table.indexed_table().is_none();
        if let Some(table) = draft.base().catalog.databases.table(id).filter(is_locked) {
            let (_, strongest) = locks.entry(id).or_insert((table.clone(), mode));
            *strongest = mode.max(*strongest);
        }
    };
    for op in resolution.ops() {
        for template_table in op.new_database().into_iter().flat_map(|new| new.sources.values()) {
            require(*template_table, TableLockMode::Share);
        }
        let Some(old) = op.relation().and_then(|id| catalog.databases.table(id)) else { continue };
        require(
            old.id,
            match op {
                SchemaOp::AlterTable(new) => lock_mode(old, new),
                _ => TableLockMode::Redefine,
            },
        );
        let is_detached = op
            .new_definition()
            .is_some_and(|new| new.partitioning.ancestors.len() < old.partitioning.ancestors.len());
        if is_detached || op.new_storage().is_some() {
            // Row locks in the new storage would not exclude the foreign key checks of others.
            let parents = old.constraints.foreign_keys.iter().map(|key| key.references);
            for related in
                parents.flat_map(|id| with_partitions(catalog, id)).chain(old.referencing_tables())
            {
                require(related, TableLockMode::ShareRowExclusive);
            }
        }
        // A parent row must not be deleted after a child was validated against it.
        let keys = op.new_definition().into_iter().flat_map(|new| &new.constraints.foreign_keys);
        for key in keys.filter(|key| !old.constraints.foreign_keys.contains(key)) {
            for parent in with_partitions(catalog, key.references) {
                require(parent, TableLockMode::ShareRowExclusive);
            }
        }
    }
    locks.into_values().collect()
}

/// Returns the locks of a `resolution` that [only validates](validation::is_online) constraints. As
/// in PostgreSQL, they block neither readers nor writers.
fn validation_locks(catalog: &Catalog, resolution: &Resolution) -> Vec<(TableRef, TableLockMode)> {
    let mut modes = BTreeMap::new();
    let tables = resolution.ops().iter().filter_map(|op| catalog.by_id(op.relation()?));
    for table in tables {
        for key in table.constraints.foreign_keys.iter().filter(|key| !key.is_validated) {
            for parent in with_partitions(catalog, key.references) {
                modes.entry(parent).or_insert(TableLockMode::RowShare);
            }
        }
        modes.insert(table.id, TableLockMode::ShareUpdateExclusive);
    }
    let locks = modes.into_iter().filter_map(|(id, mode)| Some((catalog.by_id(id)?.clone(), mode)));
    locks.filter(|(table, _)| table.has_storage() && table.indexed_table().is_none()).collect()
}

/// Returns `id` and all partitions below that table, whose writers its own locks do not exclude.
fn with_partitions(catalog: &Catalog, id: TableId) -> Vec<TableId> {
    let find = |id: TableId| catalog.databases.table(id).cloned();
    let partitions = find(id).map(|table| descendants(&table, &find)).unwrap_or_default();
    partitions.iter().map(|partition| partition.id).chain([id]).collect()
}

/// Adds `resolution` to the draft, whose tables are locked, and does its work on existing rows.
/// Returns the warnings of that work. An [`online`] change has yet to take the locks of its
/// `switch`.
async fn execute_resolved(
    owners: Owners<'_>,
    call: &Call<'_>,
    resolution: &Resolution,
    rows: RowAccess,
    switch: Option<&online::Switch>,
) -> SqlResult<Vec<SqlError>> {
    let transaction = owners.transaction;
    owners.with_draft(|draft, _| draft.consume(resolution))?;
    let ops = resolution.ops();
    let stored = changed_tables(owners, ops)?;
    let old = |op: &SchemaOp| stored.get(&op.relation()?);
    check_no_pending_triggers(transaction, call.prepared, ops, &stored)?;
    owners.install(stored.keys().copied()).await?;
    deferred_keys::before_change(owners, call.context, stored.keys().copied().collect()).await?;
    let mut sequences: Vec<(TableId, SequenceValue)> = Vec::new();
    let mut warnings = Vec::new();
    for op in ops {
        match (op, old(op)) {
            (SchemaOp::Backfill(spec), Some(old)) if switch.is_none() => {
                let filled = backfill::run(owners, call, old, spec, ops, rows).await?;
                sequences.extend(filled.sequences.iter().map(|of| (of.sequence.id, of.state)));
                warnings.extend(filled.warning);
            }
            // Store the row of a restarted sequence, so that the transaction can read it.
            (SchemaOp::Truncate { table, .. }, _) => {
                sequences.extend(table.sequence().map(|def| (table.id, def.initial_value())));
            }
            _ => {}
        }
    }
    let catalog = push(owners, call.context, resolution)?;
    transaction.next_statement();
    transaction.record_row_locks();
    let mut copied = online::CopiedTables::default();
    if let Some(switch) = switch {
        let change = online::Change { ops, old_tables: &stored, catalog: &catalog };
        copied = Box::pin(online::run(owners, call, change, switch)).await?;
        warnings.append(&mut copied.warnings);
        sequences.append(&mut copied.sequences);
    }
    let tables = stored.keys().filter_map(|id| catalog.by_id(*id));
    let uncopied = tables.clone().filter(|table| !copied.tables.contains(&table.id));
    let unfilled = unfilled_global_indexes(uncopied, ops);
    let hidden = unfilled.iter().map(|(_, _, hidden)| *hidden);
    // A transaction without reads or writes has no state under the old definitions, so they can stay
    // installed until a statement uses the table, or until the commit.
    let is_idle = switch.is_none() && !transaction.has_read() && !transaction.has_written();
    let prepared = stored.values().filter(|old| !(is_idle && keeps_storage(old, ops)));
    let changed = prepared.map(|old| old.id).chain(sequences.iter().map(|(id, _)| *id));
    owners.install(changed.chain(hidden)).await?;
    for (sequence, SequenceValue { last, is_called }) in sequences {
        owners.change_sequence(sequence, SequenceOperation::Set { last, is_called }).await?;
    }
    for new in ops.iter().filter_map(SchemaOp::new_database) {
        databases::copy_rows(owners, &catalog, new).await?;
    }
    let is_replaced =
        |id| ops.iter().any(|op| op.relation() == Some(id) && op.new_storage().is_some());
    for table in tables.filter(|table| !is_replaced(table.id)) {
        Box::pin(index_fill::store_in_transaction(owners, call, &stored[&table.id], table)).await?;
    }
    // Fill the global indexes next, because the validation of foreign keys may use them.
    for (table, index, _) in unfilled {
        backfill::fill_global_index(owners, call, table, index).await?;
    }
    for op in ops {
        let keys = old(op).map_or(Vec::new(), |old| backfill::unchecked_keys(&catalog, old, op));
        for key in keys.into_iter().filter(|key| !copied.has_checked(key)) {
            match rows {
                RowAccess::Exclusive => backfill::validate_key(owners, call.context, &key).await?,
                RowAccess::Shared => {
                    backfill::validate_separately(owners, call.context, &key).await?
                }
            }
        }
    }
    Ok(warnings)
}

/// Adds `resolution` to the draft as the next statement, records the change if event triggers need
/// it, and returns the new catalog.
fn push(
    owners: Owners<'_>,
    context: &SessionContext,
    resolution: &Resolution,
) -> SqlResult<Arc<Catalog>> {
    let state = || owners.instance.borrow().replicas.shared_ring_for(context);
    let changes = &mut *context.routines.catalog_changes.borrow_mut();
    let before = changes.is_some().then(state).transpose()?;
    let statement = owners.transaction.completed_statements() + 1;
    owners.with_draft(|draft, _| draft.push(statement, resolution))??;
    if let Some((changes, before)) = changes.as_mut().zip(before) {
        let ops = resolution.ops().to_vec();
        changes.push(CatalogChange { before, after: state()?, ops, revocation: None });
    }
    owners.with_draft(|_, ring| ring.catalog.clone())
}

/// Returns the tables that `ops` change and that may have rows, as they are before the change.
fn changed_tables(owners: Owners<'_>, ops: &[SchemaOp]) -> SqlResult<BTreeMap<TableId, TableRef>> {
    // A table that the draft has created and never used has no rows, and needs no replica set.
    owners.with_draft(|draft, ring| {
        let is_unused = |id: &TableId| {
            draft.relations().get(id).is_some_and(|r| r.is_new) && !draft.installed.contains_key(id)
        };
        let changed = ops.iter().filter_map(SchemaOp::relation).filter(|id| !is_unused(id));
        let tables =
            changed.filter_map(|id| ring.catalog.databases.table(id)).filter(|t| t.has_storage());
        tables.map(|table| (table.id, table.clone())).collect()
    })
}

/// Names the default tier in the request for a `table` that names an engine. Picodata shards such a
/// table, so it must not go to the home of its database.
fn keep_declared_engine_sharded(replicas: &Replicas, table: &mut CreateTableRequest) {
    if let DistributionRequest::Sharded { tier: tier @ None, .. } = &mut table.distribution
        && table.engine.is_some()
    {
        let mut tiers = replicas.ring.iter().flat_map(|ring| ring.state.tiers.values());
        *tier = tiers.find(|tier| tier.is_default).map(|tier| tier.name.clone());
    }
}

impl State {
    /// Resolves the statement of `call` against the catalog that `transaction` sees.
    fn resolve_change(
        &mut self,
        call: &Call<'_>,
        transaction: &Transaction,
        may_run_online: bool,
    ) -> SqlResult<Resolution> {
        let change = match &call.prepared.plan {
            Plan::Ddl(Ddl { request: Some(DdlRequest::CreateIndex(index)), .. }, options)
                if may_run_online && (options.is_concurrent || index.unique) && !index.is_only =>
            {
                let stage = IndexStage::Online(Box::new(index.clone()));
                let request = Box::new(DdlRequest::ConcurrentIndex(stage));
                Change::Schema { requester: call.context.user, request }
            }
            Plan::Ddl(Ddl { request: Some(request), .. }, _) => {
                let mut request = Box::new(request.clone());
                self.evaluate_stable_defaults(call, &mut request);
                self.evaluate_bound(call, &mut request)?;
                if let DdlRequest::CreateTable(table)
                | DdlRequest::CreateMaterializedView { table, .. } = &mut *request
                {
                    keep_declared_engine_sharded(&self.replicas, table);
                    table.engine = table.engine.or(call.context.settings.borrow().default_engine());
                }
                Change::Schema { requester: call.context.user, request }
            }
            Plan::Access(stmt) => {
                let inputs = AccessInputs::new(self);
                let ring = RingView::of(
                    self.replicas.ring.as_ref(),
                    call.context.database,
                    Some(transaction),
                )?;
                Change::Access(Box::new(access_request(&ring, call.context, stmt, inputs)?))
            }
            _ => return Err(SqlError::internal("statement does not change the catalog")),
        };
        let ring =
            RingView::of(self.replicas.ring.as_ref(), call.context.database, Some(transaction))?;
        let mut resolution = match &*transaction.draft.borrow() {
            Some(draft) => draft.resolve(&change),
            None => ring.resolve(&change, ring.catalog.next_oid, ring.catalog.version),
        }?;
        if let Plan::Access(stmt) = &call.prepared.plan {
            resolution.notices.extend(stmt.warning());
        }
        Ok(resolution)
    }

    /// Replaces the values in the partition bound of `request`, if it has one, with constants
    /// evaluated in the session of `call`.
    fn evaluate_bound(&self, call: &Call<'_>, request: &mut DdlRequest) -> SqlResult<()> {
        let place = match request {
            DdlRequest::CreateTable(table) => table.partition_of.as_mut(),
            DdlRequest::AttachPartition { place, .. } => Some(place),
            _ => None,
        };
        for encoded in place.into_iter().flat_map(|place| &mut place.values) {
            let value = Expr::from_bytes(encoded.clone());
            let value = value.map_err(|error| SqlError::internal(error.to_string()))?;
            *encoded = self.evaluate_constant(call, &value)?.to_bytes();
        }
        Ok(())
    }

    /// Returns the constant that `value`, which reads no column, has in the session of `call`.
    fn evaluate_constant(&self, call: &Call<'_>, value: &Expr) -> SqlResult<Expr> {
        let Call { prepared, params, context, .. } = *call;
        let side_effects = &SideEffects::default();
        let statement = Statement { prepared, params, context, side_effects, receipt: None };
        let calls = CallContext::new(CallMode::DryRun(self), statement);
        let (slice, time) =
            (Slice::new(self.env.config.limits.slice_rows), self.env.now.wall.since_2000());
        let found = calls.evaluate(time, &slice, |eval| value.eval(&NoRow, &eval));
        if calls.was_stopped.get() {
            return Err(SqlError::unsupported("a function with side effects in a definition"));
        }
        Ok(Expr::constant(found?, value.ty()))
    }

    /// Replaces the non-volatile defaults, such as `now()`, of the columns that `request` adds with
    /// constants evaluated in the session of `call`, so that existing rows need not be rewritten.
    fn evaluate_stable_defaults(&self, call: &Call<'_>, request: &mut DdlRequest) {
        let DdlRequest::AlterTable(request) = request else { return };
        let of_partitions = request.partitions.iter_mut().flat_map(|of| &mut of.alterations);
        for alteration in request.alterations.iter_mut().chain(of_partitions) {
            let TableAlteration::AddColumn(added) = alteration else { continue };
            let value = added.value.clone().and_then(|value| Expr::from_bytes(value).ok());
            let Some(value) = value.filter(|v| v.is_row_independent() && !v.is_volatile()) else {
                continue;
            };
            // Leave a failing default unevaluated. The table rewrite raises the error if the table
            // has rows.
            if let Ok(found) = self.evaluate_constant(call, &value) {
                added.value = Some(found.to_bytes());
            }
        }
    }
}

/// Fails with SQLSTATE 55006 if the `ops` of `prepared` change one of `tables` while it has pending
/// trigger events, unless the change [keeps them valid](keeps_trigger_events).
fn check_no_pending_triggers(
    transaction: &Transaction,
    prepared: &Prepared,
    ops: &[SchemaOp],
    tables: &BTreeMap<TableId, TableRef>,
) -> SqlResult<()> {
    let Plan::Ddl(Ddl { tag, request, .. }, _) = &prepared.plan else { return Ok(()) };
    let deferred = transaction.deferred_triggers.borrow();
    let mut changed = deferred.pending_tables().filter_map(|pending| tables.get(&pending.id));
    match changed.find(|table| !only_becomes_referenced(table, ops)) {
        Some(table) if !request.as_ref().is_some_and(keeps_trigger_events) => {
            let tag = tag.replace("TRUNCATE TABLE", "TRUNCATE");
            let message =
                format!("cannot {tag} \"{}\" because it has pending trigger events", table.name);
            Err(SqlError::new(SqlState::ObjectInUse, message))
        }
        _ => Ok(()),
    }
}

/// Returns whether `ops` change `old` only by adding foreign keys of other tables that reference it.
fn only_becomes_referenced(old: &TableDef, ops: &[SchemaOp]) -> bool {
    let is_referenced = |new: &TableDef| {
        let mut rest = TableDef { version: old.version, ..new.clone() };
        rest.global_indexes.clone_from(&old.global_indexes);
        rest.constraints.referenced_by.clone_from(&old.constraints.referenced_by);
        rest == *old && new.constraints.referenced_by.starts_with(&old.constraints.referenced_by)
    };
    let mut own = ops.iter().filter(|op| op.relation() == Some(old.id));
    own.all(|op| matches!(op, SchemaOp::AlterTable(new) if is_referenced(new)))
}

/// Returns whether `request` changes neither the rows of a table nor their layout, so that
/// PostgreSQL allows it while trigger events are pending.
fn keeps_trigger_events(request: &DdlRequest) -> bool {
    use TableAlteration::{RenameColumn, RenameConstraint, RenameTo, SetSchema};
    match request {
        DdlRequest::Trigger { .. }
        | DdlRequest::Policy { .. }
        | DdlRequest::Comment(_)
        | DdlRequest::RenameIndex { .. }
        | DdlRequest::SetIndexParameters { .. } => true,
        DdlRequest::Drop(request) => request.kind == ObjectKind::Index,
        DdlRequest::AlterTable(request) => matches!(
            request.alterations.as_slice(),
            [RenameTo(_) | RenameColumn { .. } | RenameConstraint { .. } | SetSchema(_)]
        ),
        _ => false,
    }
}
