//! Tests of the size limits on a statement's writes and on data forwarded between instances.

use basalt_base::limits::{FORWARDED_BYTES_MAX, WRITE_BYTES_MAX};

use super::*;

const CONN: ConnId = ConnId(7);
const ROW_BYTES: usize = 15 << 20;

/// Returns an `INSERT` of `rows` rows of [`ROW_BYTES`] each, with ids starting at `first`.
fn insert(first: usize, rows: usize) -> String {
    let last = first + rows - 1;
    format!(
        "insert into t select g, repeat('x', {ROW_BYTES}) from generate_series({first}, {last}) g"
    )
}

#[test]
fn statement_may_write_more_than_one_log_entry_holds() {
    const { assert!(3 * ROW_BYTES > WRITE_BYTES_MAX) };
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.connect(leader, CONN);
    assert!(world.returns(leader, CONN, "create table t (id int primary key, v text)", "CREATE"));
    assert!(world.returns(leader, CONN, &insert(1, 3), "INSERT 0 3"));
    world.run(Duration::from_secs(1));
    let rows =
        |s: &State| s.replicas.shard.as_ref().unwrap().store.tables().map(|t| t.id).next().unwrap();
    for at in 0..3 {
        let table = world.state(at, rows);
        let keys = world.state(at, |s| s.replicas.shard.as_ref().unwrap().store.table_keys(table));
        assert_eq!(keys, 3, "instance {at} should have all rows");
    }
    assert!(
        world.returns(leader, CONN, "select count(*) from t", "SELECT 1"),
        "the leader should keep serving"
    );
}

#[test]
fn forwarded_requests_have_a_size_limit_and_results_have_none() {
    const { assert!(3 * ROW_BYTES < FORWARDED_BYTES_MAX && 4 * ROW_BYTES > FORWARDED_BYTES_MAX) };
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    for at in [leader, other] {
        world.connect(at, CONN);
    }
    assert!(world.returns(leader, CONN, "create table t (id int primary key, v text)", "CREATE"));
    for first in [1, 3] {
        assert!(world.returns(other, CONN, &insert(first, 2), "INSERT 0 2"));
    }
    assert!(world.returns(other, CONN, "select * from t", "SELECT 4"));
    assert!(accepts_large_parameters(&mut world, leader, 4), "nothing is forwarded");
    assert!(!accepts_large_parameters(&mut world, other, 4));
    assert!(accepts_large_parameters(&mut world, other, 3));
}

/// Runs a statement with `parameters` parameters of [`ROW_BYTES`] each. Returns `true` if it
/// succeeded and `false` if it was rejected as too large (SQLSTATE 54000).
fn accepts_large_parameters(world: &mut World, at: usize, parameters: usize) -> bool {
    let placeholders: Vec<String> = (1..=parameters).map(|k| format!("${k}")).collect();
    let sql = format!("select id from t where id = 1 and v not in ({})", placeholders.join(", "));
    let large = "y".repeat(ROW_BYTES);
    let mut message = bytes::BytesMut::new();
    let values = vec![Some(large.as_str()); parameters];
    basalt_pgwire::client::extended_query(&mut message, &sql, &values);
    world.send(at, CONN, message.to_vec());
    world.run(Duration::from_secs(1));
    let refused = world.received(at, CONN, "C54000");
    assert_ne!(refused, world.received(at, CONN, "SELECT 1"));
    !refused
}

/// The dropped chunks stand for messages that exceed the size limit of the network.
#[test]
fn catalog_that_exceeds_a_message_reaches_a_new_instance() {
    let mut world = World::new();
    world.add_with(|config| {
        config.replication_factor = 2;
        config.limits.snapshot_chunk = 4 << 10;
    });
    world.nodes[0].drops_outgoing =
        |body| matches!(body, Body::SnapshotChunk(chunk) if chunk.data.len() > 16 << 10);
    world.run(Duration::from_secs(1));
    world.connect(0, CONN);
    let comment = format!("comment on schema public is '{}'", "x".repeat(100_000));
    world.expect(0, CONN, &[(comment.as_str(), "COMMENT")]);
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let spawner = instance.borrow().env.spawner.clone();
    spawner.spawn(create::create_snapshot(instance, GroupId::RING));
    world.run(Duration::from_secs(1));
    assert!(
        world.state(0, |s| s.replicas.group(GroupId::RING).unwrap().node().first_index().0) > 2
    );
    world.add(2);
    world.run(Duration::from_secs(8));
    assert_eq!(world.online_count(1), 2);
    world.kill(1);
    world.start(1);
    world.run(Duration::from_secs(3));
    assert_eq!(world.state(1, |s| s.env.instance_id()), InstanceId(2));
    world.connect(1, CONN);
    let length = "select 'n' || max(length(description)) from pg_description";
    world.expect(1, CONN, &[(length, "n100000")]);
}

#[test]
fn catalog_changes_that_exceed_a_message_are_rejected() {
    let mut world = one_replica_set_of(1);
    world.run(Duration::from_secs(1));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("begin; create table t (id int primary key)", "CREATE TABLE")]);
    for letter in ["a", "b", "c", "d"] {
        let text = letter.repeat(FORWARDED_BYTES_MAX / 4);
        let comment = format!("comment on schema public is '{text}'");
        assert!(world.returns(0, CONN, &comment, "COMMENT"));
    }
    let create = "create table t (id int primary key)";
    world.expect(0, CONN, &[("commit", "C54000"), (create, "CREATE TABLE")]);
}

#[test]
fn catalog_cannot_outgrow_its_restore() {
    let mut world = one_replica_set_of(1);
    world.run(Duration::from_secs(1));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("create table t (a int); create table u (a int)", "CREATE TABLE")]);
    let comment = |table: &str| format!("comment on column {table}.a is '{}'", "x".repeat(7 << 20));
    assert!(world.returns(0, CONN, &comment("t"), "COMMENT"));
    assert!(world.returns(0, CONN, &comment("u"), "C54000"));
    world.expect(0, CONN, &[("drop table t", "DROP TABLE")]);
    assert!(world.returns(0, CONN, &comment("u"), "COMMENT"));
}

#[test]
fn values_whose_text_would_be_far_too_large_are_refused() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, CONN);
    let nested = (0..15).fold("repeat('\"', 1000)".to_owned(), |inner, _| format!("row({inner})"));
    for value in [
        "array_fill(1e-16000, array[100000])",
        "array_agg(1e-16000) from generate_series(1, 2000)",
        "array_fill('1e-16000'::text, array[2000])::numeric[]",
        &nested,
    ] {
        world.expect(0, CONN, &[(&format!("select {value}"), "C54000")]);
    }
}
