//! Tests of replication connections: their commands, snapshots, backpressure and timeout.

use basalt_base::Timestamp;
use basalt_cluster::RingEntry;
use basalt_cluster::slots::SlotEntry;

use super::*;
use basalt_core::internals::txn::remote::global_copies::announce;

const SQL: ConnId = ConnId(7);
const STREAM: ConnId = ConnId(8);
const OTHER: ConnId = ConnId(9);
const START: &str = "START_REPLICATION SLOT s LOGICAL 0/0";

/// Returns three replica sets with a table, an ordinary session on instance 0 and a replication
/// connection on instance 1.
fn cluster() -> World {
    let mut world = distributed::replica_sets(3);
    world.connect(0, SQL);
    connect_for_replication(&mut world, 1, STREAM);
    world.expect(0, SQL, &[("create table t (id int primary key, body text)", "CREATE TABLE")]);
    world
}

fn connect_for_replication(world: &mut World, at: usize, conn: ConnId) {
    world.begin_login_with(at, conn, &[("replication", "database")]);
    world.run(Duration::from_secs(1));
}

fn start_stream(world: &mut World) {
    let create = "CREATE_REPLICATION_SLOT s LOGICAL test_decoding NOEXPORT_SNAPSHOT";
    world.expect(1, STREAM, &[(create, "consistent_point"), (START, "W")]);
}

#[test]
fn snapshot_of_a_slot_is_not_replaced_after_a_schema_change() {
    let mut world = cluster();
    let create = "CREATE_REPLICATION_SLOT s LOGICAL pgoutput (SNAPSHOT 'use')";
    let begin = "begin read only isolation level repeatable read";
    world.expect(1, STREAM, &[(begin, "BEGIN"), (create, "consistent_point")]);
    let change = "truncate t; insert into t values (1, 'later')";
    world.expect(0, SQL, &[(change, "INSERT 0 1")]);
    world.expect(1, STREAM, &[("select body from t", "C40001")]);
}

#[test]
fn commands_are_checked_against_the_connection_and_its_transaction() {
    let mut world = cluster();
    let create =
        |action| format!("CREATE_REPLICATION_SLOT s LOGICAL pgoutput (SNAPSHOT '{action}')");
    world.expect(0, SQL, &[("IDENTIFY_SYSTEM", "C42601")]);
    world.expect(
        1,
        STREAM,
        &[
            ("IDENTIFY_SYSTEM", "xlogpos"),
            ("CREATE_REPLICATION_SLOT s LOGICAL wal2json", "C0A000"),
            (START, "C42704"),
            (&create("use"), "inside a transaction"),
            ("begin isolation level repeatable read; select * from t", "SELECT 0"),
            (&create("use"), "before any query"),
            ("IDENTIFY_SYSTEM", "C25P02"),
            ("rollback; begin", "BEGIN"),
            (&create("export"), "not be called inside a transaction"),
            ("rollback", "ROLLBACK"),
            (&create("nothing"), "consistent_point"),
            (&format!("{START} (proto_version '9', publication_names 'p')"), "C0A000"),
            (
                &format!("{START} (proto_version '1', publication_names 'p', origin 'none')"),
                "C0A000",
            ),
            ("DROP_REPLICATION_SLOT s", "DROP_REPLICATION_SLOT"),
        ],
    );
}

#[test]
fn exported_snapshot_and_temporary_slot_end_with_their_command_and_session() {
    let mut world = cluster();
    let create = "CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput";
    world.expect(1, STREAM, &[(create, "consistent_point")]);
    let (reply, _) = world.response(1, STREAM).unwrap();
    let identifier = &reply[reply.find('-').unwrap() - 8..reply.find("pgoutput").unwrap()];
    let import = format!("begin; set transaction snapshot '{identifier}'; select * from t; commit");
    world.expect(0, SQL, &[("insert into t select generate_series(1, 20)", "INSERT 0 20")]);
    world.expect(
        0,
        SQL,
        &[(&import, "SELECT 0"), ("select pg_drop_replication_slot('s')", "C55006")],
    );
    world.expect(1, STREAM, &[("select 1", "SELECT 1")]);
    world.expect(0, SQL, &[(&import, "C22023"), ("rollback", "ROLLBACK")]);
    world.disconnect(1, STREAM);
    world.run(Duration::from_secs(1));
    world.expect(0, SQL, &[("select * from pg_replication_slots", "SELECT 0")]);
}

#[test]
fn temporary_slot_can_be_created_again_as_soon_as_its_session_has_ended() {
    let mut world = cluster();
    connect_for_replication(&mut world, 1, OTHER);
    let create = "CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput";
    world.expect(1, STREAM, &[(create, "consistent_point")]);
    world.disconnect(1, STREAM);
    world.expect(1, OTHER, &[(create, "consistent_point")]);
}

#[test]
fn creation_starts_over_if_its_slot_is_dropped_or_invalidated() {
    for is_dropped in [true, false] {
        let mut world = cluster();
        // The creation waits for this schema change.
        world.expect(0, SQL, &[("begin; create index on t (body)", "CREATE INDEX")]);
        let create = "CREATE_REPLICATION_SLOT s LOGICAL test_decoding NOEXPORT_SNAPSHOT";
        assert!(!world.returns(1, STREAM, create, "consistent_point"));

        let lease = world.state(0, |state| {
            state.replicas.ring.as_ref().unwrap().state.slots.by_name["s"].creator.id
        });
        let entry = if is_dropped {
            SlotEntry::Release { lease }
        } else {
            SlotEntry::Invalidate { before: Timestamp::MAX }
        };
        let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
        world.state(0, |state| {
            state.env.spawner.spawn(async move {
                announce(&instance, RingEntry::Slot(entry)).await.unwrap();
            });
        });
        world.run(Duration::from_secs(1));

        world.expect(0, SQL, &[("commit", "COMMIT")]);
        world.run(Duration::from_secs(1));
        assert!(world.received(1, STREAM, "consistent_point"), "{:?}", world.response(1, STREAM));
        world.expect(0, SQL, &[("insert into t values (1)", "INSERT 0 1")]);
        world.expect(1, STREAM, &[(START, "INSERT: id[integer]:1")]);
    }
}

#[test]
fn silent_client_loses_its_slot_to_another() {
    let mut world = cluster();
    world.expect(1, STREAM, &[("set wal_sender_timeout = '6s'", "SET")]);
    connect_for_replication(&mut world, 2, OTHER);
    start_stream(&mut world);
    world.expect(2, OTHER, &[(START, "C55006")]);
    let senders = "select 1 from pg_stat_replication join pg_stat_activity using (pid) \
                   where backend_type = 'walsender'";
    world.expect(0, SQL, &[(senders, "SELECT 1"), ("insert into t values (1)", "INSERT 0 1")]);
    world.run(Duration::from_secs(4));
    assert!(world.received(1, STREAM, "replication timeout"));
    world.expect(2, OTHER, &[(START, "INSERT: id[integer]:1")]);
}

#[test]
fn stream_waits_for_a_client_that_does_not_read() {
    let mut world = cluster();
    start_stream(&mut world);
    world.nodes[1].unread.insert(STREAM, 0);
    let limit = basalt_session::SessionLimits::default().output_bytes;
    let rows = 5 * limit / 2 / 4_000;
    let insert = format!("insert into t select generate_series(1, {rows}), repeat('x', 4000)");
    world.expect(0, SQL, &[(&insert, "INSERT 0")]);
    world.run(Duration::from_secs(2));
    let sent = world.nodes[1].unread[&STREAM];
    assert!(sent >= limit && sent < 2 * limit, "{sent} bytes were sent");
    world.resume_reading(1, STREAM);
    world.run(Duration::from_secs(2));
    assert!(world.received(1, STREAM, "COMMIT"));
}

#[test]
fn slot_is_read_only_in_its_database() {
    let mut session = golden::Session::new();
    session.run("select pg_create_logical_replication_slot('s', 'test_decoding')");
    session.run("create database other");
    let read = "select data from pg_logical_slot_get_changes('s', null, null)";
    session.run("\\c other");
    session.run("create table t as select 1 as n");
    assert!(session.run(read).starts_with("ERROR 55000"));
    session.run("\\c basalt");
    assert_eq!(session.run(read), "data\nSELECT 0");
}

#[test]
fn position_of_a_lost_history_is_refused_but_not_one_that_precedes_a_crash() {
    let mut world = cluster();
    let create = "CREATE_REPLICATION_SLOT s LOGICAL test_decoding NOEXPORT_SNAPSHOT";
    world.expect(1, STREAM, &[(create, "consistent_point")]);
    let old = [0, 1, 2].map(|at| world.nodes[at].disk.clone());
    world.expect(1, STREAM, &[(START, "W")]);
    world.expect(0, SQL, &[("insert into t values (1, 'lost')", "INSERT 0 1")]);
    world.assert_received(1, STREAM, "lost");
    world.expect(0, SQL, &[("select '<' || sent_lsn || '>' from pg_stat_replication", "/")]);
    let (response, _) = world.response(0, SQL).unwrap();
    let sent = response.rsplit_once('<').unwrap().1.split_once('>').unwrap().0;
    let resume = format!("START_REPLICATION SLOT s LOGICAL {sent}");

    let crashed = [0, 1, 2].map(|at| world.nodes[at].disk.clone());
    for (disks, is_refused) in [(crashed, false), (old, true)] {
        (0..3).for_each(|at| reverts::revert(&mut world, at, &disks[at]));
        world.run(Duration::from_secs(3));
        world.connect(0, SQL);
        world.expect(0, SQL, &[("insert into t values (2, 'new')", "INSERT 0 1")]);
        connect_for_replication(&mut world, 1, STREAM);
        let expected = if is_refused { "has never sent the position" } else { "new" };
        world.expect(1, STREAM, &[(&resume, expected)]);
    }
}
