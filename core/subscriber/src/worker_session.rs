//! The SQL session of a subscription's worker, and the row in which it records its progress.
//!
//! Every transaction of a worker also updates that row, so the applied changes and the position
//! from which to resume commit together. The row has an *epoch*, which each worker increments when
//! it starts and which each update requires. Once a worker has read the position, no earlier worker
//! can therefore commit, even one whose commit had an unknown outcome.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::DdlRequest;
use basalt_catalog::ddl::replication_request::{
    ReplicationRequest, SubscriptionChange, SubscriptionRequest, WorkerReport,
};
use basalt_catalog::replication::SubscriptionDef;
use basalt_exec::{NullSink, SqlRunner};
use basalt_pgwire::connection_string::ConnectionString;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_routine::{RoutineContext, RoutineEngine};
use basalt_session::runner::Caller;
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{Interrupt, SessionContext, pid, session_values, starting};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType, quote_identifier};

use crate::engine::SubscriberEngine;
use crate::state::Worker;
use crate::upstream::{SessionKind, Upstream};

/// A worker's copy of its subscription's progress row.
pub struct Progress {
    /// The quoted name of the progress table.
    table: String,
    pub epoch: i64,
    /// The publisher's position before which all transactions have been applied.
    pub lsn: u64,
    /// Whether no worker has confirmed a position beyond `lsn`. Those of release 0.3 did so while
    /// there were no changes to apply. The row stores this as its epoch in `copied_rows`, so the
    /// claim of such a worker clears it.
    pub covers_confirmations: bool,
    /// The table of an unfinished copy of release 0.2, and the rows that this has committed.
    pub partial_copy: Option<(TableId, u64)>,
}

/// Runs `body` as the owner of `subscription`, with `session_replication_role = replica`. Rolls
/// back the transaction that it leaves open.
///
/// # Errors
/// The error of `body`, or `42501` if the owner is no longer a superuser.
pub async fn run<T>(
    engine: &dyn RoutineEngine,
    subscription: &SubscriptionDef,
    interrupt: &Interrupt,
    body: impl FnOnce(&mut RoutineContext<'_>) -> SqlResult<T>,
) -> SqlResult<T> {
    let catalog = engine.ring()?.catalog.clone();
    if !catalog.is_superuser(subscription.owner) {
        let message =
            format!("the owner of subscription \"{}\" is not a superuser", subscription.name);
        return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
    }
    let user: Arc<str> = catalog.users.name(subscription.owner).into();
    let mut settings = Settings::new(&LoginInfo { user: &user, superuser: true });
    settings.set_startup("session_replication_role", "replica")?;
    settings.set_startup("search_path", "")?;
    settings.set_startup("default_transaction_isolation", "read committed")?;
    let (database, mut values) =
        (subscription.database, session_values(&user, 0, settings.text_style()));
    settings.set_locale(catalog.databases.locale(database));
    values.database = catalog.databases.name(database).into();
    let memory = engine.detached_budget(&catalog, subscription.owner, &user);
    let context = SessionContext::detached(subscription.owner, values, settings, memory);
    RoutineContext::run(
        engine,
        interrupt,
        SessionContext { superuser: true, database, ..context },
        |routine_context| {
            routine_context.set_caller(Caller::Subscription);
            let result = body(routine_context);
            match routine_context.context.transaction {
                None => result,
                Some(_) => Err(routine_context.abort(result.err().unwrap_or_else(starting))),
            }
        },
    )
    .await
}

/// Returns whether `error` may go away without an operator's action.
pub fn is_transient(error: &SqlError) -> bool {
    matches!(&error.state.code()[..2], "08" | "40" | "53" | "57")
        || matches!(error.state, SqlState::ObjectInUse | SqlState::LockNotAvailable)
        || error.retry_reason.is_some()
}

/// Returns the committed catalog of the worker's database.
pub fn catalog(routine_context: &RoutineContext<'_>) -> SqlResult<Catalog> {
    Ok(routine_context.engine.ring()?.catalog.in_database(routine_context.context.database))
}

/// Returns the current definition of the worker's subscription, which has its latest table states.
pub fn current_definition(
    routine_context: &RoutineContext<'_>,
    worker: &Worker,
) -> SqlResult<Arc<SubscriptionDef>> {
    let current =
        catalog(routine_context)?.replication.subscriptions.get(&worker.subscription.oid).cloned();
    current.filter(|def| def.revision == worker.subscription.revision).ok_or_else(superseded)
}

/// Opens a replication connection to the publisher.
pub fn connect(
    engine: &Rc<dyn SubscriberEngine>,
    routine_context: &RoutineContext<'_>,
    worker: &Worker,
) -> SqlResult<Upstream> {
    let def = &worker.subscription;
    let options = ConnectionString::parse(&def.connection.0)?;
    let connecting = Upstream::connect(engine, &options, &def.name, SessionKind::Replication);
    let upstream = routine_context.wait(connecting)??;
    let pid = pid::without_session(engine.instance_id());
    worker.activity.borrow_mut().pid = Some(pid.cast_signed());
    Ok(upstream)
}

/// Begins a transaction unless one is in progress. The publisher has already serialized the
/// changes, so it runs at `READ COMMITTED`, where other writers cannot make it fail.
pub fn ensure_transaction(routine_context: &mut RoutineContext<'_>) {
    if routine_context.context.transaction.is_none() {
        routine_context.begin(true);
    }
}

/// Runs `sql` without parameters, and returns its rows.
pub fn query(routine_context: &mut RoutineContext<'_>, sql: &str) -> SqlResult<Vec<Vec<Datum>>> {
    let (prepared, mut rows) = (routine_context.prepare(sql, &[])?, Vec::new());
    routine_context.execute(&prepared, &[], &mut rows).map(|_| rows)
}

/// Records `report` in the catalog, as part of the current transaction if there is one.
pub fn report(
    routine_context: &mut RoutineContext<'_>,
    def: &SubscriptionDef,
    report: WorkerReport,
) -> SqlResult<()> {
    let request = ReplicationRequest::Subscription(SubscriptionRequest {
        name: def.name.clone(),
        change: SubscriptionChange::Report { revision: def.revision, report },
        options: Default::default(),
        tables: None,
    });
    let request = DdlRequest::Replication(Box::new(request));
    let plan = Plan::Ddl(Ddl::new("ALTER SUBSCRIPTION", request), Default::default());
    let template = routine_context.prepare("ALTER SUBSCRIPTION s ENABLE", &[])?;
    routine_context
        .execute(
            &Arc::new(Prepared { plan, ..template.without_event_triggers() }),
            &[],
            &mut NullSink,
        )
        .map(drop)
}

/// Returns the quoted, qualified name of `table`.
pub fn quoted_name(table: &TableDef) -> String {
    format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name))
}

/// Returns `name` in double quotes, for a replication command, whose keywords differ from SQL's.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns `text` as an SQL string literal.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn superseded() -> SqlError {
    SqlError::new(SqlState::SerializationFailure, "another worker has taken over the subscription")
}

impl Progress {
    /// Fences all earlier workers of `def`, and returns what they have committed. Afterward, the
    /// local catalog has all their reports.
    pub fn claim(
        routine_context: &mut RoutineContext<'_>,
        def: &SubscriptionDef,
    ) -> SqlResult<Progress> {
        let table = catalog(routine_context)?.by_id(def.progress).map(|table| quoted_name(table));
        let table = table.ok_or_else(superseded)?;
        let sql = format!(
            "INSERT INTO {table} AS p VALUES (0, 1, 0, 0, 1) ON CONFLICT (id) \
             DO UPDATE SET epoch = p.epoch + 1, copied_rows = p.copied_rows \
                 + CASE WHEN p.copied_table = 0 AND p.copied_rows = p.epoch THEN 1 ELSE 0 END \
             RETURNING epoch, lsn, copied_table, copied_rows"
        );
        let rows = query(routine_context, &sql)?;
        let Some(&[Datum::Int8(epoch), Datum::Int8(lsn), Datum::Int8(copied), Datum::Int8(count)]) =
            rows.first().map(Vec::as_slice)
        else {
            return Err(SqlError::internal(format!("table {table} has an invalid row")));
        };
        let engine = routine_context.engine;
        routine_context.wait(engine.sync_with_ring(engine.leader_wait_deadline()))??;
        let partial_copy = (copied != 0).then_some((TableId(copied as u32), count.cast_unsigned()));
        let covers_confirmations = copied == 0 && count == epoch;
        Ok(Progress { table, epoch, lsn: lsn.cast_unsigned(), covers_confirmations, partial_copy })
    }

    /// Stores the row in the current transaction, commits that, and waits until it is durable.
    ///
    /// # Errors
    /// `40001` if another worker has started. After any error, this value must be discarded.
    pub fn commit(&self, routine_context: &mut RoutineContext<'_>) -> SqlResult<()> {
        ensure_transaction(routine_context);
        let sql = format!(
            "UPDATE {} SET lsn = $1, copied_table = $2, copied_rows = $3 WHERE id = 0 AND epoch = $4",
            self.table
        );
        let mark = if self.covers_confirmations { self.epoch.cast_unsigned() } else { 0 };
        let (copied, count) = self.partial_copy.unwrap_or((TableId(0), mark));
        let values = [self.lsn.cast_signed(), copied.0.into(), count.cast_signed(), self.epoch];
        let update = routine_context.prepare(&sql, &[SqlType::Int8; 4])?;
        if routine_context.execute(&update, &values.map(Datum::Int8), &mut NullSink)? != 1 {
            return Err(superseded());
        }
        routine_context.commit_durably()?;
        routine_context.send_notifications();
        Ok(())
    }
}
