//! Tests of `basalt verify` and of the background scrub.

use basalt_base::{BucketId, Timestamp};
use basalt_storage::Store;
use basalt_types::RowWrite;
use basalt_types::schema::TableRef;

use super::operations::{metric, status};
use super::upgrades::{command, command_reply, send_command};
use super::*;
use basalt_core::internals::VerifyRequest;

const A: ConnId = ConnId(1);

/// Returns three replicas with a table `t` of 2,000 rows, and a client on the first.
fn with_table(clauses: &str) -> World {
    let mut world = three_instances();
    world.connect(0, A);
    let create =
        format!("create table t (id int primary key, n int, u int unique, last int) {clauses}");
    let fill = "create index on t (n); create index on t (last); insert into t select g, g, g, g from generate_series(1, 2000) g";
    world.expect(0, A, &[(&create, "CREATE TABLE"), (fill, "INSERT 0 2000")]);
    world.run(Duration::from_secs(1));
    world
}

fn verify(world: &mut World) -> Result<String, String> {
    match command(world, 0, Body::Verify { request: 1 }) {
        Body::CommandReply { outcome, .. } => outcome.map_err(|error| error.message),
        other => panic!("{other:?}"),
    }
}

/// Returns a row of `t` in `store` with another value of `last`.
fn altered_row(store: &Store) -> RowWrite {
    let table = store.tables().find(|table| table.name == "t").unwrap().id;
    let write = store.writes().find(|write| write.table == table).unwrap();
    let mut row = write.row.as_deref().unwrap().to_vec();
    *row.last_mut().unwrap() ^= 1;
    RowWrite { row: Some(row.into()), ..write }
}

/// Alters a row on node `at`, bypassing the log. Returns its bucket.
fn alter_row(world: &World, at: usize) -> BucketId {
    let state = &mut *world.nodes[at].instance.as_ref().unwrap().state().borrow_mut();
    let shard = state.replicas.shard.as_mut().unwrap();
    let altered = altered_row(&shard.store);
    shard.store.apply(shard.applied, shard.applied_at, std::slice::from_ref(&altered));
    altered.bucket
}

#[test]
fn verify_names_the_replica_with_an_altered_row_and_the_repair() {
    let mut world = with_table("");
    assert!(verify(&mut world).unwrap().ends_with("No damage was found."));
    world.expect(0, A, &[("create table later as select 1", "SELECT 1")]);
    world.run(Duration::from_secs(1));
    let bucket = alter_row(&world, 2);
    let name = world.state(2, |s| {
        s.replicas.ring.as_ref().unwrap().state.instances[&s.env.instance_id()].name.clone()
    });
    let expected = format!(
        "verification found damaged data:\n  The rows in bucket {} of table public.t differ from \
         the majority's on {name}. To repair that, stop {name}, and start it with an empty data \
         directory.",
        bucket.0
    );
    assert_eq!(verify(&mut world), Err(expected));

    world.expect(0, A, &[("alter system set scrub_interval = 2", "ALTER SYSTEM")]);
    world.run(Duration::from_secs(10));
    let problems = |at| world.state(at, |s| s.env.collector.metrics.scrub_problems);
    assert!((0..3).any(|at| problems(at) > 0));
}

#[test]
fn verify_compares_a_global_table_between_replica_sets_under_writes() {
    for (engine, at) in [("memtx", 0), ("memtx", 2), ("vinyl", 1)] {
        let mut world = distributed::replica_sets(3);
        world.connect(0, A);
        let setup = format!(
            "create table t (id int primary key, last int) using {engine} distributed globally;
             insert into t select g, g from generate_series(1, 3000) g;
             delete from t where id % 7 = 0"
        );
        world.expect(0, A, &[(&setup, "DELETE")]);
        let updates = (0..100).map(|n| format!("update t set last = -{n} where id % 500 = 1"));
        let updates = updates.map(|sql| super::transaction_budgets::simple_query(&sql));
        world.send(0, A, Vec::from_iter(updates).concat());
        let outcome = verify(&mut world);
        assert!(outcome.is_ok(), "{engine}: {outcome:?}");

        world.run(Duration::from_secs(5));
        // The altered row must be in memory, and the last log entry must not have written rows.
        let later = "create table later (id int primary key) distributed by (id)";
        world.expect(
            0,
            A,
            &[("update t set last = 0 where id = 1", "UPDATE 1"), (later, "CREATE")],
        );
        world.run(Duration::from_secs(1));
        alter_row(&world, at);
        let message = verify(&mut world).unwrap_err();
        assert!(message.contains("table public.t differ between the replica sets"), "{message}");
    }
}

#[test]
fn concurrent_writes_are_not_reported_as_damage() {
    for clauses in ["distributed by (id)", "using vinyl"] {
        let mut world = with_table(clauses);
        // This replica applies each entry later than the others.
        world.nodes[2].write_time = 20 * MS;
        let updates =
            (0..600).map(|n| format!("update t set n = n + 1 where id % 50 = {};", n % 50));
        let updates: Vec<_> =
            updates.map(|sql| super::transaction_budgets::simple_query(&sql)).collect();
        world.send(0, A, updates.concat());
        let outcome = verify(&mut world);
        assert!(outcome.is_ok(), "{clauses}: {outcome:?}");
    }
}

#[test]
fn a_replica_that_is_down_makes_the_verification_incomplete() {
    let mut world = with_table("");
    world.kill(2);
    let message = verify(&mut world).unwrap_err();
    assert!(message.starts_with("verification is incomplete:\n  Instance "), "{message}");
    world.run(Duration::from_secs(11));
    assert_eq!(world.state(0, |s| s.verify.pin_count()), 0);
}

#[test]
fn verify_waits_only_once_for_a_missing_leader() {
    let mut world = with_table("distributed by (id)");
    let indexes = "create unique index on t (n); create unique index on t (last)";
    world.expect(0, A, &[(indexes, "CREATE INDEX")]);
    world.kill(1);
    world.kill(2);
    let message = verify(&mut world).unwrap_err();
    assert_eq!(message.matches("was not compared with its rows").count(), 3, "{message}");
}

#[test]
fn verify_waits_only_once_for_a_lagging_replica() {
    let mut world = with_table("distributed by (id)");
    world.nodes[2].drops_raft = |group, _| group != GroupId::RING;
    world.expect(0, A, &[("delete from t where id = 1", "DELETE 1")]);
    let message = verify(&mut world).unwrap_err();
    assert!(message.starts_with("verification is incomplete:\n  Instance "), "{message}");
}

#[test]
fn verify_waits_for_a_replica_across_a_leader_change() {
    let mut world = with_table("distributed by (id)");
    world.nodes[2].drops_raft = |group, _| group != GroupId::RING;
    world.expect(0, A, &[("delete from t where id = 1", "DELETE 1")]);
    send_command(&mut world, 0, Body::Verify { request: 1 });
    world.run(Duration::from_millis(20));
    world.transfer_leadership_within(GroupId(1), 1, Duration::from_millis(600));
    assert!(world.operator_replies.is_empty(), "{:?}", world.operator_replies);
    world.nodes[2].drops_raft = |_, _| false;
    let reply = command_reply(&mut world);
    assert!(matches!(reply, Body::CommandReply { outcome: Ok(_), .. }), "{reply:?}");
}

#[test]
fn a_lost_request_makes_the_verification_incomplete() {
    let mut world = with_table("");
    world.nodes[0].drops_outgoing = |body| {
        let Body::Request(Request { kind, .. }) = body else { return false };
        matches!(kind, RequestKind::Verify(VerifyRequest::ReadFiles))
    };
    let message = verify(&mut world).unwrap_err();
    assert!(message.contains("stopped responding"), "{message}");
}

#[test]
fn an_index_without_the_entry_of_a_row_is_found() {
    let world = with_table("");
    let mut incomplete = Vec::new();
    world.state(0, |state| {
        let store = &state.replicas.shard.as_ref().unwrap().store;
        let row = altered_row(store);
        basalt_core::internals::verify::replica::check_indexes(
            store,
            &row,
            Timestamp::MAX,
            &mut incomplete,
        )
    });
    assert_eq!(incomplete, ["t_last_idx"]);
}

/// Deletes a row of the table `t`, or an entry of its global index, on node `at` without the log.
fn delete_row(world: &World, at: usize, is_entry: bool) {
    let state = &mut *world.nodes[at].instance.as_ref().unwrap().state().borrow_mut();
    let shard = state.replicas.shard.as_mut().unwrap();
    let is_wanted =
        |table: &&TableRef| table.name == "t" && table.indexed_table().is_some() == is_entry;
    let table = shard.store.tables().find(is_wanted).unwrap().id;
    let write = shard.store.writes().filter(|write| write.table == table).last().unwrap();
    shard.store.apply(shard.applied, shard.applied_at, &[RowWrite { row: None, ..write }]);
}

#[test]
fn partial_index_keys_are_not_evaluated_outside_the_predicate() {
    let mut world = distributed::replica_sets(3);
    let create = "create table t (id int primary key, v text) distributed by (id);
        insert into t select g, case when g > 10 then g::text else 'abc' end
        from generate_series(1, 100) g";
    let index = "create unique index on t ((v::int)) where id > 10";
    let insert = "insert into t values (0, 'abc'), (101, '101')";
    world.expect(
        0,
        A,
        &[(create, "INSERT 0 100"), (index, "CREATE INDEX"), (insert, "INSERT 0 2")],
    );
    verify(&mut world).unwrap();
}

#[test]
fn a_global_index_that_disagrees_with_its_table_is_found() {
    for count in [1, 3] {
        let mut world = distributed::replica_sets(count);
        let create =
            "create table t (id int primary key, u int unique, v text) distributed by (id);
            create unique index on t (lower(v)) where id > 10;
            insert into t select g, nullif(g, 7), 'V' || g from generate_series(1, 3000) g";
        world.expect(0, A, &[(create, "INSERT 0 3000")]);
        verify(&mut world).unwrap();
        let rebuild = "alter table t drop constraint t_u_key; alter table t add unique (u)";
        world.expect(0, A, &[("drop index t_lower_idx", "DROP INDEX")]);
        for (is_entry, finding) in [(true, "lacks entries for rows"), (false, "has no rows for")] {
            // The store ignores a write at the log index of its last one.
            world.expect(
                0,
                A,
                &[(&format!("create table later_{is_entry} (id int)"), "CREATE TABLE")],
            );
            delete_row(&world, count - 1, is_entry);
            let message = verify(&mut world).unwrap_err();
            let expected = format!("The global index t_u_key of table public.t {finding}");
            assert!(message.contains(&expected) && message.lines().count() == 2, "{message}");
            world.expect(0, A, &[(rebuild, "ALTER TABLE")]);
            verify(&mut world).unwrap();
        }
    }
}

#[test]
fn concurrent_changes_of_unique_keys_are_not_reported_as_damage() {
    let mut world = distributed::replica_sets(3);
    let create = "create table t (id int primary key, u int unique) distributed by (id);
                  insert into t select g, g from generate_series(1, 600) g";
    world.expect(0, A, &[(create, "INSERT 0 600")]);
    world.turn_time = MS / 4;
    let updates = (0..300).map(|n| format!("update t set u = -u where id % 20 = {}", n % 20));
    let updates = updates.map(|sql| super::transaction_budgets::simple_query(&sql));
    world.send(1, A, updates.collect::<Vec<_>>().concat());
    verify(&mut world).unwrap();
}

#[test]
fn intact_inverted_indexes_are_not_reported_as_damaged() {
    let mut world = with_table("");
    let create = "create table x (id int primary key, a int[], j jsonb, d tsvector); \
        create index on x using gin (a); create index on x using gin (j, d); \
        insert into x select g, array[g, g % 7], jsonb_build_object('k', g % 3), 'a b' \
        from generate_series(1, 500) g";
    world.expect(0, A, &[(create, "INSERT 0 500")]);
    verify(&mut world).unwrap();
}

#[test]
fn intact_vector_indexes_are_not_reported_as_damaged() {
    let mut world = with_table("");
    let create = "create table x (id int primary key, v vector(2)); \
        create index on x using hnsw (v vector_l2_ops); \
        insert into x select g, case when g > 1 then array[g, g % 7] end \
        from generate_series(1, 500) g";
    world.expect(0, A, &[("create extension vector", "CREATE EXTENSION")]);
    world.expect(0, A, &[(create, "INSERT 0 500")]);
    verify(&mut world).unwrap();
}

#[test]
fn a_damaged_file_is_found() {
    let mut session = super::golden::Session::new();
    session.load();
    super::cold_faults::damage_files(&mut session.world, 0);
    let message = verify(&mut session.world).unwrap_err();
    assert!(message.contains("is damaged. No other replica is available"), "{message}");
}

/// Flips a bit at `offset` in the first file of the second instance whose path has `prefix`.
fn damage_file(world: &mut World, prefix: &str, offset: usize) -> String {
    let disk = &mut world.nodes[1].disk;
    let path = disk.paths().into_iter().find(|path| path.starts_with(prefix)).unwrap();
    disk.file(&path)[offset] ^= 1;
    path
}

#[test]
fn a_damaged_snapshot_is_found_and_replaced() {
    let mut world = with_table("");
    world.expect(0, A, &[("checkpoint", "CHECKPOINT")]);
    verify(&mut world).unwrap();
    let newest = world.state(1, |s| s.replicas.group(GroupId(1)).unwrap().node().snapshot().index);
    let path = basalt_storage::snapshot::file::file_path(GroupId(1), newest);
    damage_file(&mut world, &path, 5_000);
    let message = verify(&mut world).unwrap_err();
    assert!(
        message.contains(&format!("File {path} of instance default_1_2 is damaged")),
        "{message}"
    );
    world.expect(0, A, &[("delete from t where id = 1", "DELETE 1")]);
    world.run(Duration::from_secs(1));
    verify(&mut world).unwrap();
}

#[test]
fn a_damaged_wal_segment_is_found() {
    let mut world = with_table("");
    let path = damage_file(&mut world, "wal/", 3);
    let message = verify(&mut world).unwrap_err();
    assert!(
        message.contains(&format!("{path} of instance default_1_2 is damaged. Restart")),
        "{message}"
    );
}

#[test]
fn a_damaged_wal_is_reported_until_it_is_replaced() {
    [false, true].into_iter().for_each(report_damaged_wal);
}

fn report_damaged_wal(is_leader: bool) {
    let mut world = with_table("");
    if is_leader {
        world.transfer_leadership(GroupId(1), 1);
    }
    damage_file(&mut world, "wal/", 3);
    verify(&mut world).unwrap_err();
    let report = status(&mut world);
    assert!(report.contains("default_1_2 has a damaged WAL segment"), "{report}");
    assert_eq!(metric(&mut world, 1, "basalt_wal_damaged"), 1);
    world.kill(1);
    world.start(1);
    world.run(Duration::from_secs(8));
    assert!(status(&mut world).contains("Nothing needs attention"));
    assert_eq!(metric(&mut world, 1, "basalt_wal_damaged"), 0);
}

#[test]
fn differing_rows_are_reported_until_a_verification_finds_none() {
    let mut world = with_table("");
    world.expect(0, A, &[("create table later as select 1", "SELECT 1")]);
    alter_row(&world, 2);
    verify(&mut world).unwrap_err();
    assert!(status(&mut world).contains("damaged table(s) or index(es)"));
    world.expect(0, A, &[("truncate t", "TRUNCATE")]);
    verify(&mut world).unwrap();
    assert!(status(&mut world).contains("Nothing needs attention"));
}

#[test]
fn a_damaged_file_is_reported_although_it_gets_repaired() {
    for (at, name) in [(0, "default_1_1"), (1, "default_1_2")] {
        let mut world = with_table("using vinyl");
        super::cold_faults::damage_files(&mut world, at);
        let message = verify(&mut world).unwrap_err();
        let finding = format!("of instance {name} is damaged. The instance repl");
        assert!(message.contains(&finding), "{message}");
    }
}

#[test]
fn a_damaged_file_that_only_the_newest_snapshot_needs_is_found() {
    let mut world = with_table("using vinyl");
    let others = super::cold_faults::cold_paths(&world, 1);
    // The files of this table are too small to justify a snapshot that would free them.
    let create = "create table small (id int primary key) using vinyl; \
                  insert into small select generate_series(1, 100)";
    world.expect(0, A, &[(create, "INSERT 0 100")]);
    world.run(Duration::from_secs(1));
    world.expect(0, A, &[("checkpoint", "CHECKPOINT"), ("drop table small", "DROP TABLE")]);
    let mut paths = super::cold_faults::cold_paths(&world, 1).into_iter();
    let path = damage_file(&mut world, &paths.find(|path| !others.contains(path)).unwrap(), 20);
    let message = verify(&mut world).unwrap_err();
    let finding =
        format!("File {path} of instance default_1_2 is damaged. The instance replaces it");
    assert!(message.contains(&finding), "{message}");
    world.run(Duration::from_secs(1));
    verify(&mut world).unwrap();
}
