//! The work that a schema change does on existing rows: checking them, rewriting them, and
//! indexing and validating new keys.
//!
//! The coordinator reads the rows inside the changing transaction, so it sees that transaction's
//! own writes and evaluates expressions with its session's settings. Rewritten rows go straight
//! into private storage on the replica sets that own their new keys, through a [`Filler`].

use std::sync::Arc;

use basalt_base::{BucketId, GroupId, SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{BackfillSpec, SchemaOp};
use basalt_catalog::roles::ADMIN;
use basalt_exec::constraints::constraint_queries::{Constraint, ConstraintKind, ViolationQueries};
use basalt_exec::global_index::IndexTable;
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_exec::write::row_sorter::RowSorter;
use basalt_exec::write::table_rewrite::{SequenceColumn, TableRewrite};
use basalt_exec::{CteRows, ExecContext, KeyRange, Memory, ScanSource, Slice, VirtualRows};
use basalt_expr::Expr;
use basalt_plan::layout_of;
use basalt_session::{Call, SessionContext, Transaction};
use basalt_shard::reader::StoreReader;
use basalt_types::bucket::BucketUsage;
use basalt_types::schema::{ColumnIndex, ForeignKeyDef, IndexDef, TableDef, TableRef};
use basalt_types::write_block::{BlockBuilder, WriteBlock};
use basalt_types::{Datum, RowRef, SqlType};
use bytes::Bytes;

use super::filler::Filler;
use super::message::Installation;
use super::validation::read_separately;
use crate::context::state::InstanceHandle;
use crate::foundations::message::{
    Lookup, LookupKind, LookupResult, ResponseKind, ShardRequest, WaitingSession,
};
use crate::services::fiber::FiberConfig;
use crate::services::wait;
use crate::statements::query::distributed::coordinator;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::call_context::{CallContext, CallMode};
use crate::statements::query::statement::side_effects::SideEffects;
use crate::transactions::txn::locks::table_owners::Owners;

/// Whether other transactions can write to a table while a schema change reads its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowAccess {
    Exclusive,
    /// They can, so the rows are [read separately](read_separately).
    Shared,
}

/// The result of checking or rewriting the rows of a table.
pub struct Backfilled {
    /// The final state of the sequences that filled new columns.
    pub sequences: Vec<SequenceColumn>,
    /// The warning that a new distribution key leaves the rows skewed, if it does.
    pub warning: Option<SqlError>,
}

/// Checks the rows of the table `old` against `spec`, or rewrites them into its copy. `ops` are all
/// changes of the statement.
///
/// # Errors
/// The first error that a row causes, such as a failed cast or a violated constraint.
pub async fn run(
    owners: Owners<'_>,
    call: &Call<'_>,
    old: &TableRef,
    spec: &BackfillSpec,
    ops: &[SchemaOp],
    access: RowAccess,
) -> SqlResult<Backfilled> {
    let id = spec.copy.unwrap_or(old.id);
    let into = Arc::new(TableDef { id, ..TableDef::clone(&spec.table) });
    if spec.copy.is_some() {
        let copy = Installation { table: id, draft: Some(into.clone()), committed: None };
        owners.send_installations(vec![copy]).await?;
    }
    let mut rewrite = plan_rewrite(old, into, spec, ops)?;
    let time = owners.instance.borrow().env.now.wall.since_2000();
    let mut bucket_rows = BucketRows::default();
    let (is_ordered, mut filler) = (rewrite.depends_on_order(), Filler::new(owners));
    let convert = async |rows: &[Bytes]| {
        let writes = convert_page(owners.instance, call, time, &mut rewrite, rows).await?;
        bucket_rows.add(&writes);
        filler.add(&writes).await
    };
    if is_ordered {
        Box::pin(for_each_page_by_key(owners, call, time, old, access, convert)).await?;
    } else {
        for_each_page(owners, old, access, convert).await?;
    }
    filler.flush().await?;
    let warning = bucket_rows.skew_warning(old, &spec.table);
    Ok(Backfilled { sequences: rewrite.sequence_columns, warning })
}

/// Reads `table` one page at a time, and stores the rows that `convert` derives from each page in
/// private storage.
pub async fn fill_from(
    owners: Owners<'_>,
    table: &TableDef,
    access: RowAccess,
    mut convert: impl AsyncFnMut(&[Bytes]) -> SqlResult<WriteBlock>,
) -> SqlResult<()> {
    let mut filler = Filler::new(owners);
    let store = async |rows: &[Bytes]| filler.add(&convert(rows).await?).await;
    for_each_page(owners, table, access, store).await?;
    filler.flush().await
}

/// Like [`for_each_page`], but in the order of the [stored key](RowSorter). The sort uses the memory
/// of `call`, whose statement began at `time`.
async fn for_each_page_by_key(
    owners: Owners<'_>,
    call: &Call<'_>,
    time: i64,
    table: &TableDef,
    access: RowAccess,
    mut visit: impl AsyncFnMut(&[Bytes]) -> SqlResult<()>,
) -> SqlResult<()> {
    let mut sorter = KeySorter::new(owners.instance, call, time, table);
    for_each_page(owners, table, access, async |rows: &[Bytes]| sorter.add(rows).await).await?;
    while let Some(rows) = sorter.next_page().await? {
        visit(&rows).await?;
    }
    Ok(())
}

/// A [`RowSorter`] that runs in time slices, with the memory of a statement.
pub struct KeySorter<'a> {
    instance: &'a InstanceHandle,
    call: &'a Call<'a>,
    time: i64,
    sorter: RowSorter,
    memory: Memory,
}

impl<'a> KeySorter<'a> {
    /// Creates a sorter for rows of `table`, for the statement of `call`, which began at `time`.
    pub fn new(
        instance: &'a InstanceHandle,
        call: &'a Call<'a>,
        time: i64,
        table: &TableDef,
    ) -> KeySorter<'a> {
        let memory = instance.borrow().env.statement_memory(&call.context.memory);
        KeySorter { instance, call, time, sorter: RowSorter::new(table), memory }
    }

    pub async fn add(&mut self, rows: &[Bytes]) -> SqlResult<()> {
        let KeySorter { instance, call, time, ref mut sorter, ref memory } = *self;
        let step = ExecutionStep { instance, call, time, memory };
        step.run(&Slice::new(SLICE_ROWS), |context| sorter.add(rows, context)).await
    }

    /// Returns the next rows in a new turn, or `None` after the last.
    pub async fn next_page(&mut self) -> SqlResult<Option<Vec<Bytes>>> {
        let KeySorter { instance, call, time, ref mut sorter, ref memory } = *self;
        let step = ExecutionStep { instance, call, time, memory };
        wait::next_turn(instance).await;
        call.interrupt.check()?;
        let rows = step.run(&Slice::new(SLICE_ROWS), |context| sorter.next_page(context)).await?;
        wait::next_turn(instance).await;
        Ok((!rows.is_empty()).then_some(rows))
    }
}

/// Calls `visit` with the encoded rows of each page of `table`, in separate turns.
pub async fn for_each_page(
    owners: Owners<'_>,
    table: &TableDef,
    access: RowAccess,
    mut visit: impl AsyncFnMut(&[Bytes]) -> SqlResult<()>,
) -> SqlResult<()> {
    let mut groups = owners.groups(&owners.placement([table]));
    if table.is_global() {
        groups.truncate(1);
    }
    for group in groups {
        let mut page = LookupResult::default();
        while !page.done {
            let read = async |transaction: &Transaction| {
                transaction.next_attempt();
                read_page(Owners { transaction, ..owners }, group, table, page.after).await
            };
            page = match access {
                RowAccess::Exclusive => read(owners.transaction).await?,
                RowAccess::Shared => {
                    read_separately(owners.instance, async |own| read(own).await).await?
                }
            };
            wait::next_turn(owners.instance).await;
            visit(&page.rows).await?;
        }
    }
    Ok(())
}

/// The number of rewritten rows in each bucket, indexed by its ID.
#[derive(Default)]
pub struct BucketRows(Vec<u64>);

impl BucketRows {
    /// Counts the rows of `block`.
    pub fn add(&mut self, block: &WriteBlock) {
        for write in block.iter() {
            let at = usize::from(write.bucket.0);
            if at >= self.0.len() {
                self.0.resize(at + 1, 0);
            }
            self.0[at] += 1;
        }
    }

    /// Returns the warning for a rewrite from `old` to `new` that has changed the distribution key
    /// and left the rows skewed, or `None` if it has not.
    pub fn skew_warning(&self, old: &TableDef, new: &TableDef) -> Option<SqlError> {
        let usage = BucketUsage::of(self.0.iter().copied().filter(|rows| *rows > 0));
        let key = |table: &TableDef| -> Vec<u32> {
            table.distribution_columns().iter().map(|column| table.column_id(*column)).collect()
        };
        if !usage.is_skewed() || key(new).is_empty() || key(new) == key(old) {
            return None;
        }
        let message = format!("the rows of table \"{}\" are distributed unevenly", new.name);
        let detail = format!(
            "One bucket has {}% of the rows, and only {} buckets have any.",
            usage.largest_bucket_percent(),
            usage.buckets
        );
        let hint = "Use ALTER TABLE ... DISTRIBUTED BY to choose a key with more distinct values.";
        Some(SqlError::new(SqlState::Warning, message).with_detail(detail).with_hint(hint))
    }
}

/// Returns the entries of the index table `hidden`, which is stored under the ID `storage`, for the
/// encoded `rows` of `table`.
///
/// # Errors
/// `54000` if a key is too long.
pub fn index_entries<'r>(
    table: &TableDef,
    hidden: IndexTable<'_>,
    storage: TableId,
    rows: impl Iterator<Item = &'r [u8]>,
) -> SqlResult<WriteBlock> {
    let (layout, mut entries) = (layout_of(table), BlockBuilder::default());
    for row in rows {
        if let Some(entry) = hidden.entry_for(&RowRef::new(&layout, row)?.datums()?)? {
            entries.push(storage, entry.bucket, &entry.key, entry.row.as_deref());
        }
    }
    Ok(entries.finish())
}

/// Gives the empty index table of the global `index` of `table` an entry for each existing row.
/// Both tables must be installed.
///
/// # Errors
/// `23505` if two rows have the same key.
pub async fn fill_global_index(
    owners: Owners<'_>,
    call: &Call<'_>,
    table: &TableRef,
    index: &IndexDef,
) -> SqlResult<()> {
    let hidden = IndexTable::of(table, index);
    let Some(hidden) = hidden.filter(|_| !basalt_runtime::canary!(SkipGlobalIndexFill)) else {
        return Ok(());
    };
    basalt_runtime::sometimes!("schema: a global index is filled");
    let storage =
        owners.with_draft(|draft, _| draft.relations()[&hidden.definition().id].storage)?;
    let convert = async |rows: &[Bytes]| {
        owners.instance.borrow().env.charge_rows(rows.len());
        index_entries(table, hidden, storage, rows.iter().map(|row| &row[..]))
    };
    match fill_from(owners, table, RowAccess::Exclusive, convert).await {
        Err(error) if error.state == SqlState::UniqueViolation => {
            // The replica set knows only the index table, so the query must describe the violation.
            let key =
                Constraint { table: table.clone(), kind: ConstraintKind::Unique(index.clone()) };
            validate_key(owners, call.context, &key).await.and(Err(error))
        }
        filled => filled,
    }
}

/// Returns the conversion of the rows of `old` to rows of `into` that `spec` describes. `ops` are
/// all changes of the statement.
pub fn plan_rewrite(
    old: &TableRef,
    into: TableRef,
    spec: &BackfillSpec,
    ops: &[SchemaOp],
) -> SqlResult<TableRewrite> {
    let mut rewrite = TableRewrite::new(old, into, new_values(spec)?, &spec.converted)?;
    for (column, id) in &spec.sequences {
        let sequence = ops.iter().filter_map(SchemaOp::new_definition).find(|def| def.id == *id);
        let found =
            sequence.and_then(|table| Some((table.clone(), table.sequence()?.initial_value())));
        let (sequence, state) =
            found.ok_or_else(|| SqlError::internal("column is filled from a missing sequence"))?;
        rewrite.sequence_columns.push(SequenceColumn {
            column: usize::from(*column),
            sequence,
            state,
        });
    }
    Ok(rewrite)
}

/// Returns the expression over the old row for each column of the new row of `spec`.
pub fn new_values(spec: &BackfillSpec) -> SqlResult<Vec<Expr>> {
    let columns = spec.columns.iter().map(|column| Expr::from_bytes(column.clone()));
    columns.collect::<Result<_, _>>().map_err(|error| SqlError::internal(error.to_string()))
}

/// Reads the page of `table` on `group` that follows the position `after`.
pub async fn read_page(
    owners: Owners<'_>,
    group: GroupId,
    table: &TableDef,
    after: Option<(BucketId, Vec<u8>)>,
) -> SqlResult<LookupResult> {
    let (source, range) = (ScanSource::AllBuckets, KeyRange::default());
    let kind = LookupKind::Range { source, range, filter: None, after, first_rows: None };
    let lookups = vec![Lookup { table: table.id, version: table.version, kind }];
    let (transaction, columns) = (owners.transaction.progress(group), Default::default());
    // The read waits for no table lock if the transaction has one, and otherwise for no session.
    let waiter = WaitingSession { pid: 0, timeout_ms: None };
    let request = ShardRequest::Read { transaction, waiter, columns, lookups };
    owners.transaction.record_request(group);
    let ResponseKind::LookupResults(mut pages, _) = owners.send(group, request).await? else {
        return Err(SqlError::internal("unexpected response type"));
    };
    owners.transaction.record_response(group);
    pages.pop().ok_or_else(|| SqlError::internal("lookup has no result"))
}

/// Converts the encoded `rows` in the session of `call`, whose statement began at `time`.
///
/// # Errors
/// The first error that a row causes.
pub async fn convert_page(
    instance: &InstanceHandle,
    call: &Call<'_>,
    time: i64,
    rewrite: &mut TableRewrite,
    rows: &[Bytes],
) -> SqlResult<WriteBlock> {
    let writes = if rewrite.calls_user_code() {
        let user_code = instance.borrow().user_code;
        user_code.convert_rows(instance, call, rewrite, rows).await
    } else {
        convert_rows(instance, call, time, rewrite, rows).await
    };
    writes.inspect_err(|_| {
        basalt_runtime::sometimes!("schema: existing rows violate the change");
    })
}

/// Implements [`convert_page`] for a `rewrite` that calls no user code.
async fn convert_rows(
    instance: &InstanceHandle,
    call: &Call<'_>,
    time: i64,
    rewrite: &mut TableRewrite,
    rows: &[Bytes],
) -> SqlResult<WriteBlock> {
    instance.borrow().env.charge_rows(rows.len());
    let memory = &instance.borrow().env.statement_memory(&call.context.memory);
    let convert = |context: &ExecContext<'_>| {
        let mut writes = BlockBuilder::with_capacity(rows.iter().map(Bytes::len).sum());
        for row in rows {
            rewrite.convert(row, context, &mut writes)?;
        }
        Ok(writes.finish())
    };
    ExecutionStep { instance, call, time, memory }.run(&Slice::unlimited(), convert).await
}

/// The environment in which a schema change runs code of the executor that reads no table.
struct ExecutionStep<'a> {
    instance: &'a InstanceHandle,
    call: &'a Call<'a>,
    /// The start of the statement, in microseconds since 2000-01-01 UTC.
    time: i64,
    memory: &'a Memory,
}

impl ExecutionStep<'_> {
    /// Runs `body` on a fiber, which yields whenever `slice` is used up.
    async fn run<T>(
        &self,
        slice: &Slice,
        body: impl FnOnce(&ExecContext<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let ExecutionStep { instance, call, time, memory } = *self;
        let Call { prepared, params, context, interrupt, .. } = *call;
        let ring = instance.borrow().replicas.shared_ring_for(context)?;
        let side_effects = &SideEffects::default();
        let statement = Statement { prepared, params, context, side_effects, receipt: None };
        let reader = &StoreReader::new(None, &ring, context.user, &[], Timestamp::MAX);
        let (cte_rows, virtual_cache) = (&CteRows::default(), &VirtualRows::default());
        let calls = CallContext::new(CallMode::Pure(instance), statement);
        let fiber = FiberConfig { instance, interrupt, budget: &context.memory, hooks: None };
        let output = fiber.run(|_| {
            calls.evaluate(time, slice, |eval| {
                body(&ExecContext {
                    reader,
                    eval,
                    memory,
                    slice,
                    cte_rows,
                    virtual_cache,
                    instrumentation: None,
                    kept_tables: None,
                    interleaving: None,
                    carried: None,
                    procedural: None,
                })
            })
        });
        let output = output.await?;
        if calls.was_stopped.get() {
            return Err(SqlError::unsupported("a function with side effects in a table rewrite"));
        }
        output
    }
}

/// Returns the unique and foreign keys that existing rows have not been checked against, now that
/// `op` has changed the table `old`. `catalog` includes the change.
pub fn unchecked_keys(catalog: &Catalog, old: &TableDef, op: &SchemaOp) -> Vec<Constraint> {
    let Some(table) = catalog.by_id(old.id) else { return Vec::new() };
    let converted: Vec<ColumnIndex> = match op {
        SchemaOp::Backfill(spec) => {
            spec.converted.iter().copied().filter(|at| !is_widened(old, spec, *at)).collect()
        }
        _ => Vec::new(),
    };
    let is_converted = |columns: &[ColumnIndex]| columns.iter().any(|at| converted.contains(at));
    let mut keys = Vec::new();
    // Filling a global index checks its key.
    let is_local = |index: &IndexDef| table.global_index(index.id).is_none();
    // The leaves of a partitioned table check their copies of its keys.
    let is_checked = |index: &&IndexDef| {
        (index.unique && is_local(index) || index.exclusion.is_some()) && !table.is_partitioned()
    };
    for index in table.valid_indexes().filter(is_checked) {
        let has_new_values = index.columns.iter().any(|key| converted.contains(&key.column));
        if has_new_values || old.valid_indexes().all(|known| known.id != index.id) {
            let kind = match index.unique || index.is_deferrable_key() {
                true => ConstraintKind::Unique(index.clone()),
                false => ConstraintKind::Exclusion(index.clone()),
            };
            keys.push(Constraint { table: table.clone(), kind });
        }
    }
    let mut add_foreign_key = |child: &TableRef, key: &ForeignKeyDef| {
        if let Some(parent) =
            catalog.by_id(key.references).filter(|_| key.is_validated && !child.is_partitioned())
        {
            let kind = ConstraintKind::ForeignKey { key: key.clone(), parent: parent.clone() };
            keys.push(Constraint { table: child.clone(), kind });
        }
    };
    for key in &table.constraints.foreign_keys {
        let mut known = old.constraints.foreign_keys.iter();
        if is_converted(&key.columns) || !known.any(|old| old.id == key.id && old.is_validated) {
            add_foreign_key(table, key);
        }
    }
    for child in table.constraints.referenced_by.iter().filter_map(|id| catalog.by_id(*id)) {
        let incoming =
            child.constraints.foreign_keys.iter().filter(|key| key.references == table.id);
        incoming
            .filter(|key| is_converted(&key.referenced))
            .for_each(|key| add_foreign_key(child, key));
    }
    if old.is_partition() && old.partitioning.ancestors != table.partitioning.ancestors {
        keys.extend(keys_to_detached(catalog, old, table));
    }
    keys
}

/// Returns whether `spec` only converts the integers in the column `at` of its table, which was
/// `old`, to a type that holds them exactly. Equal values then stay equal, and others distinct.
fn is_widened(old: &TableDef, spec: &BackfillSpec, at: ColumnIndex) -> bool {
    let value = spec.columns.get(usize::from(at)).map(|value| Expr::from_bytes(value.clone()));
    let Some(Ok(Expr::Cast { input, ty, typmod: -1, .. })) = value else { return false };
    let Expr::Column { index, ty: from, .. } = *input else { return false };
    let is_integer = |ty| matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8);
    is_integer(from)
        && (is_integer(ty) || ty == SqlType::Numeric)
        && old.column_ids().nth(index) == Some(spec.table.column_id(at))
}

/// Returns the checks that no row refers to `partition` through an ancestor that it had as `old`.
fn keys_to_detached(catalog: &Catalog, old: &TableDef, partition: &TableRef) -> Vec<Constraint> {
    let is_lost =
        |key: &&ForeignKeyDef| old.is_referenced_by(key) && !partition.is_referenced_by(key);
    let children = old.referencing_tables().into_iter().filter_map(|id| catalog.by_id(id));
    let mut checks = Vec::new();
    for child in children.filter(|child| !child.is_partitioned()) {
        for key in child.constraints.foreign_keys.iter().filter(is_lost) {
            let Some(ancestor) = catalog.by_id(key.references) else { continue };
            let own_column = |at: &ColumnIndex| {
                let name = &ancestor.columns[usize::from(*at)].name;
                partition.column(name).expect("a partition has the columns of its ancestors")
            };
            let referenced = key.referenced.iter().map(own_column).collect();
            let key = ForeignKeyDef { referenced, ..key.clone() };
            let kind = ConstraintKind::Unreferenced { key, partition: partition.clone() };
            checks.push(Constraint { table: child.clone(), kind });
        }
    }
    checks
}

/// Checks with a query in the transaction of `context` that all rows satisfy `key`.
///
/// # Errors
/// `23503` or `23505` for a violation, or any error of the query.
pub async fn validate_key(
    owners: Owners<'_>,
    context: &SessionContext,
    key: &Constraint,
) -> SqlResult<()> {
    let ViolationQueries { count, first, columns } = key.queries();
    let last_row = async |sql: &str| {
        let query = CheckQuery { sql, ..CheckQuery::default() };
        query_as_superuser(owners, context, query).await.map(|mut rows| rows.pop())
    };
    if let Some(count) = count
        && last_row(&count).await? == Some(vec![Datum::Int8(0)])
    {
        return Ok(());
    }
    last_row(&first).await?.map_or(Ok(()), |values| Err(key.violation(&columns, values)))
}

/// A query that checks a constraint.
#[derive(Clone, Copy, Default)]
pub struct CheckQuery<'a> {
    pub sql: &'a str,
    /// The types of `params`.
    pub types: &'a [SqlType],
    pub params: &'a [Datum],
    /// The tables whose definitions the caller has installed itself.
    pub installed: &'a [TableId],
}

/// Runs `query` in the transaction of `context`, and returns its rows.
pub async fn query_as_superuser(
    owners: Owners<'_>,
    context: &SessionContext,
    query: CheckQuery<'_>,
) -> SqlResult<Vec<Vec<Datum>>> {
    let CheckQuery { sql, types, params, installed } = query;
    // Only `pg_catalog` is searched, so that no user's function runs as the superuser.
    let search_path = Arc::new([]);
    let context = SessionContext { user: ADMIN, superuser: true, search_path, ..context.clone() };
    let prepared = owners.instance.borrow_mut().prepare(&context, sql, types)?;
    let tables = Vec::from_iter(prepared.access.tables().filter(|id| !installed.contains(id)));
    if owners.transaction.has_draft() {
        owners.install(tables).await?;
    }
    let side_effects = &SideEffects::default();
    let statement =
        Statement { prepared: &prepared, params, context: &context, side_effects, receipt: None };
    let mut rows: Vec<Vec<Datum>> = Vec::new();
    coordinator::run(owners.instance, statement, owners.interrupt, &mut rows).await?;
    Ok(rows)
}

/// Like [`validate_key`], but reads the committed rows in a transaction of its own.
pub async fn validate_separately(
    owners: Owners<'_>,
    context: &SessionContext,
    key: &Constraint,
) -> SqlResult<()> {
    read_separately(owners.instance, async |transaction| {
        transaction.begin_reads();
        let context = &SessionContext { transaction: Some(transaction.clone()), ..context.clone() };
        validate_key(Owners { transaction, ..owners }, context, key).await
    })
    .await
}
