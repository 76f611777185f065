//! Applies another cluster's [stream](super::stream) to this one.
//!
//! Batches are applied in ordinary distributed transactions, below the level of SQL: no trigger
//! fires and no constraint is checked, because the stream has the source's results. Each
//! transaction also compares and replaces one *progress row*, so a batch takes effect exactly once,
//! even if two appliers run or the outcome of a commit is unknown.

use basalt_base::codec::{FormatVersion, Reader};
use basalt_base::{BucketId, DatabaseId, SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::import::diverged;
use basalt_exec::{RowOrder, key_encoding};
use basalt_plan::{TableAccess, layout_of};
use basalt_session::{Interrupt, Transaction};
use basalt_types::byte_arena::ByteArena;
use basalt_types::schema::{TableDef, TableRef};
use basalt_types::{Datum, RowLayout, RowRef, RowWrite};
use bytes::Bytes;

use super::net_order;
use super::stream::{Message, Row, Rows};
use crate::context::replicas::ring_view::RingView;
use crate::context::state::InstanceHandle;
use crate::foundations::message::{Lookup, LookupKind, ResponseKind, ShardRequest, WaitingSession};
use crate::services::wait;
use crate::statements::ddl;
use crate::statements::query::commit;
use crate::statements::query::distributed::fetch::RemoteExecutor;
use crate::statements::query::distributed::row_cache::RemoteRowCache;
use crate::topology::feed::slots::sync_with_ring;
use crate::transactions::txn;
use crate::transactions::txn::locks::table_owners::Owners;

/// The applier has no session, and waits for locks until it is interrupted.
pub(super) const WAITER: WaitingSession = WaitingSession { pid: 0, timeout_ms: None };
/// The number of rows that are converted between checks of the time slice.
const ROWS_PER_STEP: usize = 1_000;
/// The key of the progress row in its table.
const PROGRESS_ROW: i32 = 0;

/// One transaction of a restore or of a subscription to a cluster. It must end with
/// [`Applier::commit`], [`Applier::fail`] or [`Applier::roll_back`].
pub struct Applier<'a> {
    instance: &'a InstanceHandle,
    interrupt: &'a Interrupt,
    /// The restore or subscription on whose behalf the progress row is written.
    owner: &'a str,
    progress_table: TableId,
    transaction: Transaction,
    /// The writes that have not been sent yet, in the order of the stream.
    pending: Vec<RowWrite>,
}

impl<'a> Applier<'a> {
    pub fn begin(instance: &'a InstanceHandle, interrupt: &'a Interrupt, owner: &'a str) -> Self {
        let state = &mut *instance.borrow_mut();
        let id = state.transactions.begin(state.env.instance_id());
        let transaction = Transaction::begin(id, state.env.now.wall.since_2000());
        let progress_table = TableId::IMPORT_PROGRESS;
        Applier { instance, interrupt, owner, progress_table, transaction, pending: Vec::new() }
    }

    /// Makes the transaction use the progress row in `table` instead of the cluster's.
    pub fn with_progress_table(self, table: TableId) -> Self {
        Applier { progress_table: table, ..self }
    }

    /// Returns the context in which the transaction sends requests.
    pub(super) fn owners(&self) -> Owners<'_> {
        Owners {
            instance: self.instance,
            transaction: &self.transaction,
            interrupt: self.interrupt,
        }
    }

    /// Returns the fingerprint of the catalog as the transaction sees it.
    fn fingerprint(&self) -> SqlResult<u64> {
        let state = self.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(&self.transaction))?;
        Ok(ring.catalog.portable()?.fingerprint())
    }

    /// Returns the catalog of `database` as the transaction sees it.
    pub(super) fn catalog(&self, database: DatabaseId) -> SqlResult<Catalog> {
        let state = self.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(&self.transaction))?;
        Ok(ring.catalog.in_database(database))
    }

    /// Returns the table `id` as the transaction sees it.
    fn table(&self, id: TableId) -> SqlResult<Option<TableRef>> {
        let state = self.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(&self.transaction))?;
        Ok(ring.catalog.databases.table(id).filter(|table| table.has_storage()).cloned())
    }

    /// Returns the table `id` if a slot of this cluster decodes it, and it has unique indexes.
    fn table_to_order(&self, id: TableId) -> SqlResult<Option<TableRef>> {
        let state = self.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(&self.transaction))?;
        let needs_order = |table: &&TableRef| {
            ring.slots.has_decoding_slot()
                && table.indexes.iter().any(|index| index.unique)
                && ring.is_decoded(table)
        };
        Ok(ring.catalog.databases.table(id).filter(needs_order).cloned())
    }

    /// Returns the position that the owner's last transaction has recorded, if any. This
    /// transaction commits only if that is still current. The instance must have caught up with the
    /// ring.
    pub async fn position(&self) -> SqlResult<Option<Bytes>> {
        self.read_value(PROGRESS_ROW).await
    }

    /// Returns the value that the owner has stored under `id` in the progress table, if any.
    pub async fn read_value(&self, id: i32) -> SqlResult<Option<Bytes>> {
        let Some(table) = self.table(self.progress_table)? else { return Ok(None) };
        let RowWrite { bucket, key, .. } = self.progress_row(&table, id, &[])?;
        let group = self.instance.borrow().replicas.bucket_map.owner(bucket);
        let kind = LookupKind::Key { bucket, key: key.to_vec() };
        let lookups = vec![Lookup { table: table.id, version: table.version, kind }];
        self.transaction.begin_statement();
        self.transaction.next_attempt();
        let (transaction, columns) = (self.transaction.progress(group), Default::default());
        let request = ShardRequest::Read { transaction, waiter: WAITER, columns, lookups };
        self.transaction.record_request(group);
        let ResponseKind::LookupResults(found, _) = self.owners().send(group, request).await?
        else {
            return Err(SqlError::internal("unexpected response type"));
        };
        self.transaction.record_response(group);
        self.transaction.next_statement();
        let Some(row) = found.first().and_then(|found| found.rows.first()) else { return Ok(None) };
        Ok(match &RowRef::new(&layout_of(&table), row)?.datums()?[..] {
            [_, Datum::Text(owner), Datum::Bytea(position)] if **owner == *self.owner => {
                Some(Bytes::copy_from_slice(position))
            }
            _ => None,
        })
    }

    /// Fails with `40001` unless the recorded position is `expected`.
    pub async fn expect(&self, expected: Option<&Bytes>) -> SqlResult<()> {
        if self.position().await?.as_ref() == expected {
            return Ok(());
        }
        let message = "another session has applied changes of the same source";
        Err(SqlError::new(SqlState::SerializationFailure, message))
    }

    /// Stores `value` under `id` in the progress table, or deletes that row for `None`. The IDs
    /// above 0 are free for the owner's use.
    pub fn write_value(&mut self, id: i32, value: Option<&[u8]>) -> SqlResult<()> {
        let table = self.table(self.progress_table)?.ok_or_else(|| diverged("the catalog"))?;
        let write = self.progress_row(&table, id, value.unwrap_or_default())?;
        self.pending.push(RowWrite { row: value.and(write.row), ..write });
        Ok(())
    }

    fn progress_row(&self, table: &TableDef, id: i32, value: &[u8]) -> SqlResult<RowWrite> {
        let values = [Datum::Int4(id), Datum::text(self.owner), Datum::Bytea(value.into())];
        let mut row = Vec::new();
        layout_of(table).encode(&values, &mut row)?;
        let bucket = key_encoding::bucket(table, |column| &values[usize::from(column)])?;
        let key = key_encoding::primary_key(table, &values)?.into();
        Ok(RowWrite { table: table.id, bucket, key, row: Some(row.into()) })
    }

    /// Applies the messages of a batch, except the transactions with stamps above `until`.
    ///
    /// # Errors
    /// `55000` if this cluster's schema has diverged from the source's, `08P01` or `XX001` for
    /// invalid messages, or any error of a write or a schema change.
    pub async fn apply(&mut self, changes: Bytes, until: Timestamp) -> SqlResult<()> {
        let mut r = Reader::new(changes, "replication stream");
        while r.remaining() > 0 {
            let message = super::importer::read_message(&mut r, || self.fingerprint())?;
            // An imported catalog bypasses the binder, which refuses the types of a newer format.
            let cluster_format = self.instance.borrow().replicas.cluster_format();
            cluster_format.check_feature(r.format(), "importing data of a newer format")?;
            match message {
                Message::Transaction(stamp) if stamp > until => break,
                Message::Transaction(_) => {}
                Message::Catalog(request) => {
                    self.flush().await?;
                    Box::pin(ddl::statement::import(self.owners(), request)).await?;
                }
                Message::Rows(rows) => self.add_rows(rows, r.format()).await?,
            }
        }
        Ok(())
    }

    /// Adds `rows`, which are encoded in `format`, to the transaction.
    pub(super) async fn add_rows(&mut self, rows: Rows, format: FormatVersion) -> SqlResult<()> {
        let table = self.table(rows.table)?.ok_or_else(|| diverged("the set of tables"))?;
        // The rows of a rewrite are ordinary writes too, so that they can wait on disk for the room
        // of the old rows.
        self.pending.append(&mut convert_rows(self.instance, &table, &rows, format).await?);
        Ok(())
    }

    /// Sends the last pending write of each key to its owner, as one statement.
    pub async fn flush(&mut self) -> SqlResult<()> {
        let mut writes = std::mem::take(&mut self.pending);
        if writes.is_empty() {
            return Ok(());
        }
        wait::next_turn(self.instance).await;
        keep_last_writes(&mut writes);
        let Applier { instance, interrupt, ref transaction, .. } = *self;
        if transaction.has_draft() {
            let tables = writes.chunk_by(|a, b| a.table == b.table).map(|run| run[0].table);
            self.owners().install(Vec::from_iter(tables)).await?;
        }
        transaction.begin_statement();
        transaction.next_attempt();
        let cache = RemoteRowCache::new(&instance.borrow(), transaction);
        let access = &TableAccess::default();
        let executor = RemoteExecutor { instance, transaction, access, waiter: WAITER, interrupt };
        let (mut orders, mut count) = (Vec::new(), 0);
        for run in writes.chunk_by(|a, b| a.table == b.table) {
            if let Some(table) = self.table_to_order(run[0].table)? {
                orders.resize(count, RowOrder::Independent);
                orders
                    .extend(Box::pin(net_order::of_writes(&executor, &cache, &table, run)).await?);
            }
            count += run.len();
        }
        let shares = executor.divide(&cache, Default::default(), writes, orders).await?;
        executor.send_in_order(shares).await?;
        transaction.next_statement();
        Ok(())
    }

    /// Records `position`, commits, and waits until that is durable.
    ///
    /// # Errors
    /// `08007` if the outcome is unknown. After any other error, the transaction is rolled back.
    pub async fn commit(mut self, position: &[u8]) -> SqlResult<()> {
        if let Err(error) = self.write_value(PROGRESS_ROW, Some(position)) {
            self.roll_back();
            return Err(error);
        }
        self.commit_in_place().await
    }

    /// Like [`Applier::commit`], but leaves the position as it is.
    pub async fn commit_in_place(mut self) -> SqlResult<()> {
        if let Err(error) = self.flush().await {
            self.roll_back();
            return Err(error);
        }
        let Applier { instance, interrupt, ref transaction, .. } = self;
        if transaction.has_draft() {
            return Box::pin(ddl::commit::commit(instance, transaction, interrupt, None)).await;
        }
        commit::commit_durably(instance, transaction, interrupt).await
    }

    /// Rolls back a transaction that began at the position `expected` and has failed with `error`.
    /// Returns the error to report, which is `40001` if the position has changed in the meantime.
    ///
    /// Only a commit validates the position. Until then, another applier of the same batch can
    /// commit, after which the batch no longer fits the catalog although nothing has diverged.
    pub async fn fail(self, expected: Option<&Bytes>, error: SqlError) -> SqlError {
        let Applier { instance, interrupt, owner, .. } = self;
        self.roll_back();
        // A lost connection, a conflict or an interrupt does not put the blame on the batch.
        if matches!(&error.state.code()[..2], "08" | "40" | "57") {
            return error;
        }
        if let Err(unavailable) = sync_with_ring(instance).await {
            return unavailable;
        }
        // Use a new transaction, because the error may have ended the old one on a replica set.
        let reader = Applier::begin(instance, interrupt, owner);
        let checked = reader.expect(expected).await;
        reader.roll_back();
        checked.err().unwrap_or(error)
    }

    pub fn roll_back(self) {
        match self.transaction.has_draft() {
            true => ddl::commit::roll_back(self.instance, &self.transaction),
            false => txn::commit::roll_back(self.instance, &self.transaction),
        }
    }
}

/// Sorts `writes` by table, bucket and key, and keeps only the last one to each key.
pub(super) fn keep_last_writes(writes: &mut Vec<RowWrite>) {
    writes.reverse();
    writes.sort_by(|a, b| a.place().cmp(&b.place()));
    writes.dedup_by(|a, b| a.place() == b.place());
}

/// Returns the writes to `table` for the source's `rows`, which are encoded in `format`.
///
/// # Errors
/// `55000` if the table has diverged from the source's, or `XX001` for an invalid row.
pub(super) async fn convert_rows(
    instance: &InstanceHandle,
    table: &TableDef,
    rows: &Rows,
    format: FormatVersion,
) -> SqlResult<Vec<RowWrite>> {
    if !rows.shape.fits(table) {
        return Err(diverged(&format!("table \"{}\"", table.name)));
    }
    let (layout, mut arena) = (layout_of(table), ByteArena::default());
    let keeps_keys = !super::importer::has_outdated_keys(format, table);
    let converter = Converter { table, layout: &layout, source: rows, keeps_keys };
    let mut writes = Vec::with_capacity(rows.rows.len());
    for step in rows.rows.chunks(ROWS_PER_STEP) {
        instance.borrow().env.charge_rows(step.len());
        wait::yield_if_slice_spent(instance).await;
        for row in step {
            writes.push(converter.convert(row, &mut arena)?);
        }
    }
    Ok(writes)
}

/// Turns the source's rows of one table into writes of this cluster.
pub struct Converter<'a> {
    /// The table in this cluster that receives the rows.
    pub table: &'a TableDef,
    /// The layout of the encoded rows.
    pub layout: &'a RowLayout,
    /// The message that contains the rows.
    pub source: &'a Rows,
    /// Whether the source has encoded the keys as this release does.
    pub keeps_keys: bool,
}

impl Converter<'_> {
    /// Returns the write for `row`, with the key and bucket that it has in this cluster.
    pub fn convert(&self, row: &Row, arena: &mut ByteArena) -> SqlResult<RowWrite> {
        let key = if self.keeps_keys {
            row.key.clone()
        } else {
            let values = RowRef::new(self.layout, &row.values)?.datums()?;
            key_encoding::primary_key(self.table, &values)?.into()
        };
        key_encoding::check_length(&key)?;
        let (table, bucket) = (self.table.id, self.bucket(row)?);
        if row.is_delete {
            return Ok(RowWrite { table, bucket, key, row: None });
        }
        // Storage relies on being able to read the indexed columns.
        let values = RowRef::new(self.layout, &row.values)?;
        for index in &self.table.indexes {
            for at in index.columns.iter().map(|key| &key.column).chain(&index.include) {
                values.datum(usize::from(*at))?;
            }
        }
        let version = (self.table.version.0 as u16).to_le_bytes();
        let row = arena.concat([&version, &row.values[version.len()..]]);
        Ok(RowWrite { table, bucket, key, row: Some(row.into()) })
    }

    fn bucket(&self, row: &Row) -> SqlResult<BucketId> {
        let (source, own) = (self.source.buckets, self.table.buckets());
        if self.table.is_global() {
            return Ok(BucketId::GLOBAL);
        }
        let keeps_number = self.keeps_keys && source.count() == own.count();
        if let Some(number) =
            source.number(row.bucket).filter(|number| keeps_number && *number <= own.count())
        {
            return Ok(own.id(number));
        }
        let (values, columns) =
            (RowRef::new(self.layout, &row.values)?, self.table.distribution_columns());
        let key: Vec<Datum> =
            columns.iter().map(|at| values.datum(usize::from(*at))).collect::<SqlResult<_>>()?;
        key_encoding::bucket(self.table, |column| {
            &key[columns.iter().position(|at| *at == column).expect("the column is in the key")]
        })
    }
}
