//! `pg_replication_slots`, `pg_stat_replication` for the sessions that stream them, and
//! `basalt_stat_backup`.

use basalt_base::{DatabaseId, Timestamp};
use basalt_cluster::feed_position::Position;
use basalt_cluster::replication_activity::SenderActivity;
use basalt_cluster::slots::Slot;
use basalt_types::SqlType::{Bool, Inet, Int4, Int8, Name, Oid, PgLsn, Text, TimestampTz, Xid};
use basalt_types::datetime::Interval;
use basalt_types::{Datum, SqlType, text_format};

use super::sessions::may_see;
use super::subscriptions::{position, time};
use super::table;
use crate::virtual_table::{
    BASALT_STAT_BACKUP, PG_STAT_REPLICATION, VirtualTable, VirtualTableContext, text, text_or_null,
};

pub(super) static TABLES: [VirtualTable; 3] = [
    table(
        BASALT_STAT_BACKUP,
        "basalt_stat_backup",
        &[("last_backup_time", TimestampTz), ("restoring_from", Text), ("feed_bytes", Int8)],
        |view| {
            let slots = &view.ring.slots;
            vec![vec![
                time(slots.last_backup.map_or(0, |stamp| Position::of_group(stamp).time())),
                text_or_null(slots.restore.as_ref().map(|restore| restore.source.as_str())),
                Datum::Int8(view.activity.replication.feed_bytes.cast_signed()),
            ]]
        },
    ),
    table(
        12_257,
        "pg_replication_slots",
        &[
            ("slot_name", Name),
            ("plugin", Name),
            ("slot_type", Text),
            ("datoid", Oid),
            ("database", Name),
            ("temporary", Bool),
            ("active", Bool),
            ("active_pid", Int4),
            ("xmin", Xid),
            ("catalog_xmin", Xid),
            ("restart_lsn", PgLsn),
            ("confirmed_flush_lsn", PgLsn),
            ("wal_status", Text),
            ("safe_wal_size", Int8),
            ("two_phase", Bool),
        ],
        |view| view.ring.slots.by_name.iter().map(|(name, of)| slot_row(view, name, of)).collect(),
    ),
    table(PG_STAT_REPLICATION, "pg_stat_replication", SENDER_COLUMNS, |view| {
        view.activity.replication.senders.iter().filter_map(|of| sender_row(view, of)).collect()
    }),
];

const SENDER_COLUMNS: &[(&str, SqlType)] = &[
    ("pid", Int4),
    ("usesysid", Oid),
    ("usename", Name),
    ("application_name", Text),
    ("client_addr", Inet),
    ("client_hostname", Text),
    ("client_port", Int4),
    ("backend_start", TimestampTz),
    ("backend_xmin", Xid),
    ("state", Text),
    ("sent_lsn", PgLsn),
    ("write_lsn", PgLsn),
    ("flush_lsn", PgLsn),
    ("replay_lsn", PgLsn),
    ("write_lag", SqlType::Interval),
    ("flush_lag", SqlType::Interval),
    ("replay_lag", SqlType::Interval),
    ("sync_priority", Int4),
    ("sync_state", Text),
    ("reply_time", TimestampTz),
];

fn slot_row(view: &VirtualTableContext<'_>, name: &str, slot: &Slot) -> Vec<Datum> {
    let database = view.ring.catalog.databases.get(DatabaseId(slot.database));
    let confirmed = Some(slot.confirmed).filter(|stamp| *stamp > Timestamp(0));
    // Clients expect this to precede the position of the last commit that they have confirmed.
    let restart = confirmed.filter(|_| !slot.is_lost).map(Position::of_group);
    vec![
        text(name),
        text(slot.plugin.as_str()),
        text("logical"),
        Datum::Oid(slot.database),
        text_or_null(database.map(|def| def.name.as_str())),
        Datum::Bool(slot.is_temporary),
        Datum::Bool(slot.user().is_some()),
        slot.user().map_or(Datum::Null, |lease| Datum::Int4(lease.pid)),
        Datum::Null,
        Datum::Null,
        position(restart.unwrap_or_default().0),
        position(confirmed.map(Position::after_group).unwrap_or_default().0),
        text(if slot.is_lost { "lost" } else { "reserved" }),
        Datum::Null,
        Datum::Bool(false),
    ]
}

fn sender_row(view: &VirtualTableContext<'_>, sender: &SenderActivity) -> Option<Vec<Datum>> {
    let backend = view.activity.backends.iter().find(|backend| backend.pid == sender.pid)?;
    let mut row = vec![
        Datum::Int4(sender.pid),
        Datum::Oid(backend.user.0),
        text(view.ring.catalog.users.name(backend.user)),
        text(backend.application_name.as_str()),
    ];
    if may_see(view, backend) {
        let client = backend.client.as_ref();
        let address = client.and_then(|(address, _)| text_format::parse(Inet, -1, address).ok());
        let replied = [sender.written_lsn, sender.flushed_lsn, sender.applied_lsn];
        row.extend([
            address.unwrap_or(Datum::Null),
            Datum::Null,
            Datum::Int4(client.map_or(-1, |(_, port)| i32::from(*port))),
            time(backend.started),
            Datum::Null,
            text(if sender.is_caught_up { "streaming" } else { "catchup" }),
            position(sender.sent_lsn),
        ]);
        row.extend(replied.map(position));
        row.extend(replied.map(|lsn| lag(lsn, sender.reply_received_at)));
        row.extend([Datum::Int4(0), text("async"), time(sender.reply_sent_at)]);
    }
    row.resize(SENDER_COLUMNS.len(), Datum::Null);
    Some(row)
}

/// Returns the time from the position `lsn` to the arrival of the reply that reported it.
fn lag(lsn: u64, received_at: i64) -> Datum {
    let micros = (received_at - Position(lsn).time()).max(0);
    if lsn == 0 { Datum::Null } else { Datum::Interval(Interval { months: 0, days: 0, micros }) }
}
