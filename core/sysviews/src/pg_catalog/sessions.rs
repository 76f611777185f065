//! The system views for sessions and locks across all instances, and for the current session's
//! prepared statements and cursors.
//!
//! The details of a session are visible only to members of its role or of `pg_read_all_stats`. Row
//! locks are reported as in PostgreSQL: a transaction that has locked rows holds a lock on its own
//! transaction ID, and a transaction that needs one of those rows waits for that lock.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{TableId, TransactionId};
use basalt_catalog::roles::READ_ALL_STATS;
use basalt_cluster::activity::{Activity, Backend, StatementWait, xid};
use basalt_types::SqlType::{
    Bool, Inet, Int2, Int4, Int8, Name, Oid, RegtypeArray, Text, TimestampTz, Xid,
};
use basalt_types::lock_tag::AdvisoryKey;
use basalt_types::{Datum, text_format};

use super::table;
use super::types_and_functions::regtype;
use crate::virtual_table::{
    CursorRow, PG_CURSORS, PG_LOCKS, PG_PREPARED_STATEMENTS, PG_STAT_ACTIVITY, PG_STAT_GSSAPI,
    PG_STAT_PROGRESS_COPY, PreparedRow, VirtualTable, VirtualTableContext, array, text,
};

pub(super) static TABLES: [VirtualTable; 6] = [
    table(
        PG_STAT_ACTIVITY,
        "pg_stat_activity",
        &[
            ("datid", Oid),
            ("datname", Name),
            ("pid", Int4),
            ("leader_pid", Int4),
            ("usesysid", Oid),
            ("usename", Name),
            ("application_name", Text),
            ("client_addr", Inet),
            ("client_hostname", Text),
            ("client_port", Int4),
            ("backend_start", TimestampTz),
            ("xact_start", TimestampTz),
            ("query_start", TimestampTz),
            ("state_change", TimestampTz),
            ("wait_event_type", Text),
            ("wait_event", Text),
            ("state", Text),
            ("backend_xid", Xid),
            ("backend_xmin", Xid),
            ("query_id", Int8),
            ("query", Text),
            ("backend_type", Text),
        ],
        sessions,
    ),
    table(
        PG_STAT_GSSAPI,
        "pg_stat_gssapi",
        &[("pid", Int4), ("gss_authenticated", Bool), ("principal", Text), ("encrypted", Bool)],
        |view| view.activity.backends.iter().map(without_gssapi).collect(),
    ),
    table(
        PG_STAT_PROGRESS_COPY,
        "pg_stat_progress_copy",
        &[
            ("pid", Int4),
            ("datid", Oid),
            ("datname", Name),
            ("relid", Oid),
            ("command", Text),
            ("type", Text),
            ("bytes_processed", Int8),
            ("bytes_total", Int8),
            ("tuples_processed", Int8),
            ("tuples_excluded", Int8),
        ],
        |view| view.activity.backends.iter().filter_map(|of| copy_progress(view, of)).collect(),
    ),
    table(
        PG_LOCKS,
        "pg_locks",
        &[
            ("locktype", Text),
            ("database", Oid),
            ("relation", Oid),
            ("page", Int4),
            ("tuple", Int2),
            ("virtualxid", Text),
            ("transactionid", Xid),
            ("classid", Oid),
            ("objid", Oid),
            ("objsubid", Int2),
            ("virtualtransaction", Text),
            ("pid", Int4),
            ("mode", Text),
            ("granted", Bool),
            ("fastpath", Bool),
            ("waitstart", TimestampTz),
        ],
        locks,
    ),
    table(
        PG_PREPARED_STATEMENTS,
        "pg_prepared_statements",
        &[
            ("name", Text),
            ("statement", Text),
            ("prepare_time", TimestampTz),
            ("parameter_types", RegtypeArray),
            ("from_sql", Bool),
            ("generic_plans", Int8),
            ("custom_plans", Int8),
        ],
        prepared_statements,
    ),
    table(
        PG_CURSORS,
        "pg_cursors",
        &[
            ("name", Text),
            ("statement", Text),
            ("is_holdable", Bool),
            ("is_binary", Bool),
            ("is_scrollable", Bool),
            ("creation_time", TimestampTz),
        ],
        cursors,
    ),
];

fn prepared_statements(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |item: &PreparedRow| {
        vec![
            text(item.name.as_str()),
            Datum::Text(item.text.clone()),
            Datum::Timestamp(item.prepared_at),
            array(item.parameters.iter().copied().map(regtype)),
            Datum::Bool(false),
            // Plan counts are not tracked.
            Datum::Null,
            Datum::Null,
        ]
    };
    view.session.statements.iter().map(row).collect()
}

fn cursors(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |item: &CursorRow| {
        vec![
            text(item.name.as_str()),
            Datum::Text(item.text.clone()),
            Datum::Bool(item.is_holdable),
            Datum::Bool(item.is_binary),
            Datum::Bool(item.is_scrollable),
            Datum::Timestamp(item.created_at),
        ]
    };
    view.session.cursors.iter().map(row).collect()
}

fn time(at: Option<i64>) -> Datum {
    at.map_or(Datum::Null, Datum::Timestamp)
}

fn xid_datum(transaction: TransactionId) -> Datum {
    Datum::Oid(xid(transaction))
}

fn sessions(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let waits = view.activity.waits.iter().map(|wait| (wait.pid, wait)).collect();
    let holders = view.activity.holders.iter().map(|holder| holder.transaction).collect();
    let lock_activity = LockActivity { waits, holders };
    view.activity.backends.iter().map(|backend| session(view, backend, &lock_activity)).collect()
}

/// Returns whether the current user may see the details of a session.
pub(super) fn may_see(view: &VirtualTableContext<'_>, backend: &Backend) -> bool {
    let rights = view.ring.catalog.rights(view.user);
    rights.includes(backend.user) || rights.includes(READ_ALL_STATS)
}

pub(super) fn database_name(view: &VirtualTableContext<'_>, backend: &Backend) -> Datum {
    let database = view.ring.catalog.databases.get(backend.database);
    database.map_or(Datum::Null, |def| text(def.name.as_str()))
}

fn copy_progress(view: &VirtualTableContext<'_>, backend: &Backend) -> Option<Vec<Datum>> {
    let copy = backend.copy?;
    let mut row = vec![
        Datum::Int4(backend.pid),
        Datum::Oid(backend.database.0),
        database_name(view, backend),
    ];
    if may_see(view, backend) {
        let command = if copy.is_from { "COPY FROM" } else { "COPY TO" };
        row.extend([
            Datum::Oid(copy.table.map_or(0, |table| table.0)),
            text(command),
            text("PIPE"),
        ]);
        // `bytes_total` is 0, because PostgreSQL also knows it only for files.
        let counts = [copy.bytes, 0, copy.rows, copy.rows_excluded];
        row.extend(counts.map(|count| Datum::Int8(count.cast_signed())));
    }
    row.resize(10, Datum::Null);
    Some(row)
}

fn without_gssapi(backend: &Backend) -> Vec<Datum> {
    vec![Datum::Int4(backend.pid), Datum::Bool(false), Datum::Null, Datum::Bool(false)]
}

/// The waits and lock holders reported by all instances, indexed for joining with sessions.
struct LockActivity<'a> {
    waits: BTreeMap<i32, &'a StatementWait>,
    holders: BTreeSet<TransactionId>,
}

fn session(
    view: &VirtualTableContext<'_>,
    backend: &Backend,
    lock_activity: &LockActivity<'_>,
) -> Vec<Datum> {
    let users = &view.ring.catalog.users;
    let user = users.get(backend.user).map(|user| text(user.name.as_str()));
    let transaction = backend.transaction.filter(|id| lock_activity.holders.contains(id));
    let mut row = vec![
        Datum::Oid(backend.database.0),
        database_name(view, backend),
        Datum::Int4(backend.pid),
        Datum::Null,
        Datum::Oid(backend.user.0),
        user.unwrap_or(Datum::Null),
        text(backend.application_name.as_str()),
    ];
    if !may_see(view, backend) {
        row.resize(20, Datum::Null);
        row[17] = transaction.map_or(Datum::Null, xid_datum);
        row.extend([text("<insufficient privilege>"), Datum::Null]);
        return row;
    }
    let (address, port) = match &backend.client {
        Some((address, port)) => {
            (text_format::parse(Inet, -1, address).unwrap_or(Datum::Null), i32::from(*port))
        }
        None => (Datum::Null, -1),
    };
    let wait = lock_activity.waits.get(&backend.pid).map(|wait| wait.event).or(backend.wait_event);
    let (wait_type, wait) = match wait.map(|event| event.names()) {
        Some((wait_type, wait)) => (text(wait_type), text(wait)),
        None => (Datum::Null, Datum::Null),
    };
    let is_sender = view.activity.replication.senders.iter().any(|of| of.pid == backend.pid);
    row.extend([
        address,
        Datum::Null,
        Datum::Int4(port),
        Datum::Timestamp(backend.started),
        time(backend.transaction_started),
        time(backend.query_started),
        Datum::Timestamp(backend.state_changed),
        wait_type,
        wait,
        text(backend.state.name()),
        transaction.map_or(Datum::Null, xid_datum),
        Datum::Null,
        backend.query_id.map_or(Datum::Null, Datum::Int8),
        text(backend.query.as_str()),
        text(if is_sender { "walsender" } else { "client backend" }),
    ]);
    row
}

/// A row of `pg_locks`.
struct LockRow {
    /// The transaction that holds or awaits the lock, or `None` if the session is not in a
    /// transaction.
    transaction: Option<TransactionId>,
    pid: Option<i32>,
    object: LockedObject,
    mode: &'static str,
    /// The start of the wait in microseconds since 2000-01-01 UTC, or `None` if the lock is
    /// granted.
    waits_since: Option<i64>,
}

enum LockedObject {
    Transaction(TransactionId),
    Table(TableId),
    Advisory(AdvisoryKey),
}

fn locks(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    // Reads lock no tables, but tools expect to find at least the reader's lock on this view.
    let reader = view.activity.backends.iter().find(|backend| backend.pid == view.pid);
    let own = reader.map(|backend| LockRow {
        transaction: backend.transaction,
        pid: Some(backend.pid),
        object: LockedObject::Table(TableId(PG_LOCKS)),
        mode: "AccessShareLock",
        waits_since: None,
    });
    lock_rows(view.activity).iter().chain(&own).map(|row| lock(view, row)).collect()
}

fn lock_rows(activity: &Activity) -> Vec<LockRow> {
    let owners = activity.transaction_pids();
    let mut locks = Vec::new();
    let table_lock = |by: TransactionId, table: TableId| LockRow {
        transaction: Some(by),
        pid: owners.get(&by).copied(),
        object: LockedObject::Table(table),
        mode: "RowExclusiveLock",
        waits_since: None,
    };
    for holder in &activity.holders {
        let by = holder.transaction;
        let object = LockedObject::Transaction(by);
        let pid = owners.get(&by).copied();
        locks.push(LockRow {
            transaction: Some(by),
            pid,
            object,
            mode: "ExclusiveLock",
            waits_since: None,
        });
        locks.extend(holder.tables.iter().map(|table| table_lock(by, *table)));
    }
    let changed = activity
        .holders
        .iter()
        .flat_map(|holder| holder.tables.iter().map(|table| (holder.transaction, *table)));
    let changed: BTreeSet<(TransactionId, TableId)> = changed.collect();
    for wait in &activity.waits {
        let Some(requested) = &wait.lock else { continue };
        let by = requested.transaction;
        if !changed.contains(&(by, requested.table)) {
            locks.push(table_lock(by, requested.table));
        }
        if let Some(holder) = requested.blockers.first() {
            let object = LockedObject::Transaction(*holder);
            let (pid, waits_since) = (Some(wait.pid), Some(wait.since));
            locks.push(LockRow {
                transaction: Some(by),
                pid,
                object,
                mode: "ShareLock",
                waits_since,
            });
        }
    }
    locks.extend(activity.distinct_table_locks().into_iter().map(|lock| LockRow {
        mode: lock.mode.name(),
        waits_since: lock.waits_since,
        ..table_lock(lock.transaction, lock.table)
    }));
    let transaction_of = |pid: i32| activity.backends.iter().find(|b| b.pid == pid)?.transaction;
    locks.extend(activity.advisory.iter().map(|advisory| LockRow {
        transaction: transaction_of(advisory.pid),
        pid: Some(advisory.pid),
        object: LockedObject::Advisory(advisory.lock.key),
        mode: advisory.lock.mode(),
        waits_since: advisory.waits_since,
    }));
    locks
}

fn lock(view: &VirtualTableContext<'_>, lock: &LockRow) -> Vec<Datum> {
    let (kind, database, relation, transaction) = match lock.object {
        LockedObject::Transaction(id) => ("transactionid", Datum::Null, Datum::Null, xid_datum(id)),
        LockedObject::Table(id) => {
            // A table that is not committed yet is in the database of its session.
            let session = || view.activity.backends.iter().find(|of| Some(of.pid) == lock.pid);
            let database = view.ring.catalog.databases.database_of(id);
            let database = database.or_else(|| Some(session()?.database));
            (
                "relation",
                database.map_or(Datum::Null, |id| Datum::Oid(id.0)),
                Datum::Oid(id.0),
                Datum::Null,
            )
        }
        LockedObject::Advisory(key) => {
            ("advisory", Datum::Oid(key.database.0), Datum::Null, Datum::Null)
        }
    };
    let mut row = vec![text(kind), database, relation];
    row.resize(6, Datum::Null);
    row.push(transaction);
    match lock.object {
        LockedObject::Advisory(AdvisoryKey { class, object, key_space, .. }) => {
            row.extend([Datum::Oid(class), Datum::Oid(object), Datum::Int2(key_space.into())]);
        }
        _ => row.resize(10, Datum::Null),
    }
    let by = match (lock.transaction, lock.pid) {
        (Some(by), _) => format!("{}/{}", by.instance, xid(by)),
        (None, pid) => format!("{}/0", pid.unwrap_or_default()),
    };
    row.extend([
        text(by),
        lock.pid.map_or(Datum::Null, Datum::Int4),
        text(lock.mode),
        Datum::Bool(lock.waits_since.is_none()),
        Datum::Bool(false),
        time(lock.waits_since),
    ]);
    row
}
