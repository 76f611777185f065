//! Ordered transaction IDs and `pg_current_snapshot()`.
//!
//! Basalt orders transactions by timestamps, and needs no IDs. Applications such as queues store
//! `pg_current_xact_id()` in their rows, and ask a snapshot which IDs have finished. A database
//! that has turned tracking on keeps the answer in an ordinary table, which has one row per
//! *unfinished* ID. A sequence assigns the IDs. Their rows are inserted in batches, and an ID is
//! returned to its transaction only after its row has been committed:
//!
//! ```text
//!   rows       101  104  107 108 109 … 163      and row 0, whose next_id is 164
//!              running   not assigned, or assigned after every finished ID
//!   snapshot   101:107:101,104
//! ```
//!
//! A transaction that has written deletes its own row as it commits, and fails if the row is gone.
//! A snapshot is a query of the table. It therefore agrees with the other reads of its statement at
//! every isolation level, and survives failovers and bucket moves like any other rows.
//!
//! Deleting the row of a running transaction is safe, because it at worst makes that transaction
//! fail with 40001. An instance *holds* the IDs that it has assigned, and its *collector* task
//! deletes their rows after a rollback. A crash leaves *abandoned* IDs, which no instance holds. To
//! find them, the collector treats the running IDs of a snapshot as *suspects*, and asks the other
//! instances whether they hold them.
//!
//! Source: PostgreSQL 15 manual, "Transaction ID and Snapshot Information Functions".

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{CreateTableRequest, DdlRequest};
use basalt_catalog::roles::ADMIN;
use basalt_catalog::transaction_ids::{SCHEMA, TABLE_NAME, TRACKED_MIN};
use basalt_exec::{NullSink, SqlRunner};
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_session::follower_reads::{ReadPreference, Staleness};
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{AssignedId, Interrupt, SessionContext, session_values};
use basalt_types::schema::{ColumnDef, Engine};
use basalt_types::transaction_snapshot::TransactionSnapshot;
use basalt_types::{Datum, SqlType};

use crate::engine::RoutineEngine;
use crate::frames::Frame;
use crate::routine_context::RoutineContext;
use crate::wait;

/// The number of rows that are inserted ahead of the sequence. Every snapshot reads them.
const BATCH_IDS: i64 = 64;
/// The interval at which an instance looks for the IDs of its transactions that have ended.
const COLLECT_INTERVAL: Duration = Duration::from_millis(20);
/// How long an instance waits for the others to report the IDs that they hold.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The `lock_timeout` of the collector's statements. One task serves all databases, so a lock in
/// one database must not stop it.
const COLLECT_LOCK_TIMEOUT: &str = "100ms";

const NEXT_ID: &str = "SELECT pg_catalog.nextval('pg_transaction.transaction_ids_seq')";
const LOCK_BOUND: &str =
    "SELECT next_id FROM pg_transaction.transaction_ids WHERE id = 0 FOR UPDATE";
const SET_BOUND: &str = "UPDATE pg_transaction.transaction_ids SET next_id = $1 WHERE id = 0";
const INSERT_BOUND: &str = "INSERT INTO pg_transaction.transaction_ids VALUES (0, $1)";
const INSERT_RANGE: &str = "INSERT INTO pg_transaction.transaction_ids (id) \
                            SELECT * FROM pg_catalog.generate_series($1, $2)";
const SELECT_ALL: &str =
    "SELECT coalesce(next_id, id) FROM pg_transaction.transaction_ids ORDER BY 1";
const SELECT_SOME: &str = "SELECT id FROM pg_transaction.transaction_ids WHERE id = ANY ($1)";
const DELETE_ONE: &str = "DELETE FROM pg_transaction.transaction_ids WHERE id = $1";
const DELETE_SOME: &str = "DELETE FROM pg_transaction.transaction_ids WHERE id = ANY ($1)";

impl RoutineContext<'_> {
    /// Returns the tracked ID of the current transaction, and assigns one at the first call.
    ///
    /// # Errors
    /// `55000` if tracking is off, and `40001` if a leader changes.
    pub(crate) fn current_transaction_id(&mut self) -> SqlResult<i64> {
        let transaction = self.transaction()?;
        if let Some(assigned) = transaction.assigned_id.get() {
            return Ok(assigned.number);
        }
        self.context.settings.borrow().check_not_standby("pg_current_xact_id()")?;
        let (engine, database) = (self.engine, self.context.database);
        let table = committed_table(engine, database)?.ok_or_else(not_tracked)?;
        // The assignment is not part of the transaction, because a rollback must not undo it.
        let assigned = self.block_on(run_detached(engine, database, self.interrupt, |own| {
            loop {
                let number = single(own.query_ids(NEXT_ID, &[])?)?;
                engine.routines().transaction_ids.borrow_mut().hold(
                    database,
                    number,
                    transaction.id(),
                );
                start_collector(engine);
                if is_valid(number) {
                    return own.issue_through(table, number).map(|()| number);
                }
            }
        }));
        let number = assigned.map_err(|error| match error.state {
            // Only the assignment is in doubt. The client's own transaction has not committed.
            SqlState::TransactionResolutionUnknown => {
                SqlError::new(SqlState::SerializationFailure, "could not assign a transaction ID")
            }
            _ => error,
        })?;
        transaction.assigned_id.set(Some(AssignedId { number, table, finished_in: None }));
        Ok(number)
    }

    /// Ensures that all IDs up to `number` have had a row in `table`. No transaction may be open.
    fn issue_through(&mut self, table: TableId, number: i64) -> SqlResult<()> {
        if self.engine.routines().transaction_ids.borrow().issued_below.get(&table) > Some(&number)
        {
            return Ok(());
        }
        self.begin(true);
        let issued = self.insert_batch(number);
        let issued = issued.and_then(|bound| self.commit_durably().map(|()| bound));
        let bound = issued.map_err(|error| self.abort(error))?;
        let catalog = self.engine.committed_catalog(self.context.database)?;
        let routines = self.engine.routines();
        let bounds = &mut routines.transaction_ids.borrow_mut().issued_below;
        bounds.retain(|known, _| catalog.databases.table(*known).is_some());
        bounds.insert(table, bound);
        Ok(())
    }

    /// Inserts the rows of all IDs up to `number` and of a batch after it, unless `number` has
    /// already had a row. Returns the first ID that has never had a row.
    fn insert_batch(&mut self, number: i64) -> SqlResult<i64> {
        // The lock ensures that no ID gets a second row after it has finished.
        let first = single(self.query_ids(LOCK_BOUND, &[])?)?;
        if first > number {
            return Ok(first);
        }
        let bound = number.saturating_add(BATCH_IDS);
        self.query_ids(INSERT_RANGE, &[Datum::Int8(first), Datum::Int8(bound - 1)])?;
        self.query_ids(SET_BOUND, &[Datum::Int8(bound)]).map(|_| bound)
    }

    /// Marks `assigned`, the ID of the committing transaction, as finished.
    ///
    /// # Errors
    /// `40001` if the transaction has written, and snapshots may already show it as finished.
    pub(crate) fn finish_transaction_id(&mut self, assigned: AssignedId) -> SqlResult<()> {
        let (transaction, database) = (self.transaction()?, self.context.database);
        let id = [Datum::Int8(assigned.number)];
        if !transaction.has_changed_database() {
            // A write would subject the transaction's reads to validation. The collector repeats
            // this deletion, so its failure need not fail the commit.
            let delete = |own: &mut RoutineContext<'_>| own.query_ids(DELETE_ONE, &id);
            let _ = self.block_on(run_detached(self.engine, database, self.interrupt, delete));
        } else if self.visible_table()? == Some(assigned.table) {
            // This bypasses the check for `READ ONLY`, which can be set after a write.
            let deleted = self.as_admin(|own| {
                let delete = own.prepare(DELETE_ONE, &[SqlType::Int8])?;
                transaction.enter_statement(transaction.is_read_committed());
                own.run_in_engine(&delete, &id, &mut NullSink)
            })?;
            self.check_confinement(&transaction)?;
            if deleted == 0 && !basalt_runtime::canary!(CommitAbandonedTransactionId) {
                basalt_runtime::sometimes!("transaction IDs: an abandoned ID cannot commit");
                return Err(abandoned());
            }
        }
        let finished_in = Some(transaction.completed_statements());
        transaction.assigned_id.set(Some(AssignedId { finished_in, ..assigned }));
        Ok(())
    }

    /// Evaluates `pg_current_snapshot()`, on the snapshot of the calling statement.
    ///
    /// # Errors
    /// `55000` if tracking is off, and `0A000` if the session allows stale reads.
    pub(crate) fn current_snapshot(&mut self) -> SqlResult<Datum> {
        self.visible_table()?.ok_or_else(not_tracked)?;
        let allows_stale_reads = {
            let settings = self.context.settings.borrow();
            settings.read_preference() != ReadPreference::Leader
                && settings.max_staleness() != Staleness::Strict
        };
        if allows_stale_reads {
            return Err(SqlError::unsupported("pg_current_snapshot() with max_staleness")
                .with_hint("Set read_preference to leader."));
        }
        // A retried transaction would otherwise conflict with the removal of its previous ID.
        self.block_on(delete_ended(self.engine, Some(self.context.database)));
        // As in a stable function, the query must use the snapshot of the calling statement.
        let outer = self.frames.current;
        self.frames.current = Frame { is_stable: true, ..outer };
        let unfinished = self.as_admin(|own| own.query_ids(SELECT_ALL, &[]));
        self.frames.current = outer;
        let unfinished = unfinished?;
        let own_id = self.transaction()?.assigned_id.get().map(|assigned| assigned.number);
        let snapshot = snapshot_of(&unfinished, own_id).ok_or_else(missing_row)?;
        let listed = unfinished.partition_point(|id| id.cast_unsigned() < snapshot.xmax);
        if listed > 0 {
            let now = self.engine.now();
            let (engine, database) = (self.engine, self.context.database);
            engine.routines().transaction_ids.borrow_mut().suspect(
                database,
                &unfinished[..listed],
                now,
            );
            start_collector(engine);
        }
        Ok(snapshot.to_datum())
    }

    /// Executes `basalt_track_transaction_ids(is_on)`, as part of the current transaction.
    ///
    /// # Errors
    /// `42501` unless the user is a superuser.
    pub(crate) fn set_tracking(&mut self, is_on: bool) -> SqlResult<()> {
        if !self.context.superuser {
            let message = "must be superuser to change the tracking of transaction IDs";
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        self.require_session()?;
        match (is_on, self.visible_table()?) {
            (true, None) => self.as_admin(Self::create_objects),
            (false, Some(_)) => {
                self.change_schema("DROP TABLE pg_transaction.transaction_ids")?;
                self.change_schema("DROP SCHEMA pg_transaction")
            }
            _ => Ok(()),
        }
    }

    /// Creates the table of unfinished IDs with its first rows, and the sequence of IDs.
    fn create_objects(&mut self) -> SqlResult<()> {
        // SQL cannot create the schema, which the catalog adds with its first table.
        let column = |name: &str| ColumnDef::plain(name, SqlType::Int8, -1);
        let request = DdlRequest::CreateTable(CreateTableRequest {
            columns: ["id", "next_id"].map(column).into(),
            primary_key: vec![0],
            engine: Some(Engine::Memtx),
            ..CreateTableRequest::new(SCHEMA.to_owned(), TABLE_NAME.to_owned(), ADMIN)
        });
        let plan = Plan::Ddl(Ddl::new("CREATE TABLE", request), Default::default());
        let template = self.prepare("CREATE SCHEMA s", &[])?.without_event_triggers();
        self.execute(&Arc::new(Prepared { plan, ..template }), &[], &mut NullSink)?;
        // Fewer than one ID is assigned per microsecond, so the new IDs exceed those in the rows of
        // a restored dump, and those of an earlier period of tracking.
        let first = TRACKED_MIN + self.engine.wall().max(0);
        self.change_schema(&format!(
            "CREATE SEQUENCE pg_transaction.transaction_ids_seq START {first} \
             OWNED BY pg_transaction.transaction_ids.id"
        ))?;
        self.query_ids(INSERT_BOUND, &[Datum::Int8(first)])?;
        self.insert_batch(first).map(drop)
    }

    /// Runs the schema change `sql` without firing event triggers.
    fn change_schema(&mut self, sql: &str) -> SqlResult<()> {
        let change = Arc::new(self.prepare(sql, &[])?.without_event_triggers());
        self.execute(&change, &[], &mut NullSink).map(drop)
    }

    /// Returns the table of unfinished IDs that the current transaction sees, if any.
    fn visible_table(&self) -> SqlResult<Option<TableId>> {
        let ring = self.engine.ring_for(&self.context)?;
        Ok(ring.catalog.transaction_id_table().map(|table| table.id))
    }

    /// Runs `body` with the privileges of the table's owner.
    fn as_admin<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        let caller = (self.context.user, self.context.superuser);
        (self.context.user, self.context.superuser) = (ADMIN, true);
        let output = body(self);
        (self.context.user, self.context.superuser) = caller;
        output
    }

    /// Runs `sql`, whose parameters are IDs or arrays of IDs, and returns its first column.
    fn query_ids(&mut self, sql: &str, params: &[Datum]) -> SqlResult<Vec<i64>> {
        let type_of = |param: &Datum| match param {
            Datum::Array(_) => SqlType::Int8Array,
            _ => SqlType::Int8,
        };
        let prepared = self.prepare(sql, &Vec::from_iter(params.iter().map(type_of)))?;
        let mut rows: Vec<Vec<Datum>> = Vec::new();
        self.execute(&prepared, params, &mut rows)?;
        let id_of = |row: &Vec<Datum>| match row.first() {
            Some(Datum::Int8(id)) => Ok(*id),
            _ => Err(missing_row()),
        };
        rows.iter().map(id_of).collect()
    }
}

/// Returns the snapshot of a transaction with the ID `own`, or `None` if `ids` is empty. `ids` has
/// the unfinished IDs in ascending order, followed by the first ID that has had no row.
pub fn snapshot_of(ids: &[i64], own: Option<i64>) -> Option<TransactionSnapshot> {
    // As in PostgreSQL, `xmax` follows the highest finished ID, and the list omits `own`.
    let last_gap = ids.array_windows().rposition(|[id, next]| id.saturating_add(1) < *next);
    let (running, after_finished) = ids.split_at(last_gap.map_or(0, |at| at + 1));
    let running = running.iter().filter(|id| Some(**id) != own && is_valid(**id));
    let bound = |id: &i64| id.cast_unsigned() + u64::from(!is_valid(*id));
    Some(TransactionSnapshot {
        xmin: bound(ids.first()?),
        xmax: bound(after_finished.first()?),
        running: running.map(|id| id.cast_unsigned()).collect(),
    })
}

/// Returns whether `id` may be assigned. PostgreSQL's snapshots reject a bound whose lower 32 bits
/// are zero.
fn is_valid(id: i64) -> bool {
    id as u32 != 0
}

fn committed_table(engine: &dyn RoutineEngine, database: DatabaseId) -> SqlResult<Option<TableId>> {
    let catalog = engine.committed_catalog(database)?;
    Ok(catalog.transaction_id_table().map(|table| table.id))
}

/// Runs `body` in `database` as the owner of the table, without a session, at READ COMMITTED.
async fn run_detached<T>(
    engine: &dyn RoutineEngine,
    database: DatabaseId,
    interrupt: &Interrupt,
    body: impl FnOnce(&mut RoutineContext<'_>) -> SqlResult<T>,
) -> SqlResult<T> {
    let catalog = engine.committed_catalog(database)?;
    let user: Arc<str> = catalog.users.name(ADMIN).into();
    let mut settings = Settings::new(&LoginInfo { user: &user, superuser: true });
    settings.set_startup("default_transaction_isolation", "read committed")?;
    let mut values = session_values(&user, 0, settings.text_style());
    values.database = catalog.databases.name(database).into();
    let memory = engine.detached_budget(&catalog, ADMIN, &user);
    let context = SessionContext::detached(ADMIN, values, settings, memory);
    let context = SessionContext { superuser: true, database, ..context };
    RoutineContext::run(engine, interrupt, context, body).await
}

fn start_collector(engine: &dyn RoutineEngine) {
    if !std::mem::replace(&mut engine.routines().transaction_ids.borrow_mut().is_collecting, true) {
        engine.spawner().spawn(collect(engine.share()));
    }
}

/// Deletes the rows of ended transactions, until this instance neither holds nor suspects any ID.
/// It ignores errors, because a later snapshot reports each remaining ID as a suspect.
async fn collect(engine: Rc<dyn RoutineEngine>) {
    let engine = &*engine;
    while !engine.routines().transaction_ids.borrow().is_idle() {
        wait::pause_for(engine, COLLECT_INTERVAL).await;
        delete_ended(engine, None).await;
        let now = engine.now();
        let suspects = engine.routines().transaction_ids.borrow_mut().take_due_suspects(now);
        if let Some((database, ids)) = suspects
            && let Some(ids) = find_abandoned(engine, database, &ids).await
        {
            basalt_runtime::sometimes!("transaction IDs: an abandoned ID is removed");
            let _ = query_detached(engine, database, DELETE_SOME, &ids).await;
        }
    }
    engine.routines().transaction_ids.borrow_mut().is_collecting = false;
}

/// Deletes the rows of this instance's transactions that have ended in `database`, or in all
/// databases for `None`.
async fn delete_ended(engine: &dyn RoutineEngine, database: Option<DatabaseId>) {
    let ended =
        engine.routines().transaction_ids.borrow_mut().take_unless(|own_database, transaction| {
            engine.is_open(transaction) || database.is_some_and(|wanted| wanted != own_database)
        });
    for (database, ids) in ended {
        let _ = query_detached(engine, database, DELETE_SOME, &ids).await;
    }
}

/// Runs `sql` with the array of `ids` as its parameter, in a transaction of its own. Fails with
/// `55P03` after [`COLLECT_LOCK_TIMEOUT`].
async fn query_detached(
    engine: &dyn RoutineEngine,
    database: DatabaseId,
    sql: &str,
    ids: &[i64],
) -> SqlResult<Vec<i64>> {
    let ids = [Datum::Array(ids.iter().map(|id| Datum::Int8(*id)).collect())];
    let query = |own: &mut RoutineContext<'_>| -> SqlResult<Vec<i64>> {
        own.context.settings.borrow_mut().set_startup("lock_timeout", COLLECT_LOCK_TIMEOUT)?;
        own.query_ids(sql, &ids)
    };
    run_detached(engine, database, &Interrupt::default(), query).await
}

/// Returns the `suspects` that are unfinished although no online instance holds them. Returns
/// `None` if there are none, or if an instance has not answered.
async fn find_abandoned(
    engine: &dyn RoutineEngine,
    database: DatabaseId,
    suspects: &[i64],
) -> Option<Vec<i64>> {
    let mut ids = query_detached(engine, database, SELECT_SOME, suspects).await.ok()?;
    ids.sort_unstable();
    if !basalt_runtime::buggify!("transaction IDs: a running ID is taken for abandoned") {
        let mut held = engine.routines().transaction_ids.borrow().held_among(database, ids.clone());
        if held.len() < ids.len() {
            held.extend(
                engine
                    .ids_held_by_peers(database, ids.clone(), engine.now() + REPORT_TIMEOUT)
                    .await?,
            );
        }
        held.sort_unstable();
        ids.retain(|id| held.binary_search(id).is_err());
    }
    (!ids.is_empty()).then_some(ids)
}

fn single(ids: Vec<i64>) -> SqlResult<i64> {
    ids.first().copied().ok_or_else(missing_row)
}

fn missing_row() -> SqlError {
    let message = format!("table {SCHEMA}.{TABLE_NAME} has been modified");
    SqlError::new(SqlState::DataCorrupted, message)
        .with_hint("Turn the tracking of transaction IDs off and on again.")
}

fn not_tracked() -> SqlError {
    let message = "this database does not track transaction IDs";
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("As a superuser, execute and commit SELECT basalt_track_transaction_ids(true).")
}

fn abandoned() -> SqlError {
    let message = "could not commit because the transaction's ID has been marked as finished";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail("This can happen when the instance loses contact with the cluster.")
}
