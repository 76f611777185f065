//! Tests of `basalt verify` and of the background scrub.

use basalt_base::{BucketId, Timestamp};
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::upgrades::command;
use super::*;
use crate::verify::message::VerifyRequest;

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
    let state = &mut *world.nodes[at].instance.as_ref().unwrap().state.borrow_mut();
    let shard = state.shard.as_mut().unwrap();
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
    let name =
        world.state(2, |s| s.ring.as_ref().unwrap().state.instances[&s.instance_id()].name.clone());
    let expected = format!(
        "verification found damaged data:\n  The rows in bucket {} of table public.t differ from \
         the majority's on {name}. To repair that, stop {name}, and start it with an empty data \
         directory.",
        bucket.0
    );
    assert_eq!(verify(&mut world), Err(expected));

    world.expect(0, A, &[("alter system set scrub_interval = 2", "ALTER SYSTEM")]);
    world.run(Duration::from_secs(10));
    let problems = |at| world.state(at, |s| s.monitor.collector.metrics.scrub_problems);
    assert!((0..3).any(|at| problems(at) > 0));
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
    assert_eq!(world.state(0, |s| s.verify.pins.len()), 0);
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
        let store = &state.shard.as_ref().unwrap().store;
        let row = altered_row(store);
        crate::verify::replica::check_indexes(store, &row, Timestamp::MAX, &mut incomplete)
    });
    assert_eq!(incomplete, ["t_last_idx"]);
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
fn a_damaged_file_is_found() {
    let mut session = super::golden::Session::new();
    session.load();
    super::cold_faults::damage_files(&mut session.world, 0);
    let message = verify(&mut session.world).unwrap_err();
    assert!(message.contains("is damaged. No other replica is available"), "{message}");
}
