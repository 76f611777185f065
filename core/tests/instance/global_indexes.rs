//! Tests of the cost of reads through an index that is declared `WITH (global)`.

use super::world::{audit, replica_sets};
use super::*;

const A: ConnId = ConnId(1);

/// Returns the messages per execution of `query` through node 0, for the values 1 to 20 of `$`.
/// Each execution must return `expected`.
fn messages(world: &mut World, query: &str, expected: &str) -> Vec<u64> {
    let count = |value: u32| {
        world.run(Duration::from_millis(50));
        let before = world.rpc_messages;
        world.query(0, A, &query.replace('$', &value.to_string()));
        // This includes any message that ends the statement's transaction.
        world.run(Duration::from_millis(50));
        assert!(world.received(0, A, expected), "{query}: {:?}", world.response(0, A));
        world.rpc_messages - before
    };
    let mut counts: Vec<u64> = (1..=20).map(count).collect();
    counts.sort_unstable();
    counts
}

#[test]
fn read_by_a_covering_index_takes_two_messages_on_any_number_of_replica_sets() {
    for sets in [2, 4, 6] {
        let mut world = replica_sets(sets);
        let setup = "create table post (id int primary key, author int, title text, body text);
             insert into post select g, g % 200, 't', 'b' from generate_series(1, 2000) g;
             create index by_author on post (author) include (title); analyze post";
        world.expect(0, A, &[(setup, "ANALYZE")]);
        world.run(Duration::from_secs(2));
        let covered = "select id, title from post where author = $";
        let local = messages(&mut world, covered, "SELECT 10");
        assert!(local[0] >= 2 * (sets as u64 - 1), "{sets} sets: {local:?}");
        world.expect(0, A, &[("alter index by_author set (global)", "ALTER INDEX")]);
        world.run(Duration::from_secs(2));
        for (query, expected) in [
            (covered, "SELECT 10"),
            ("select count(*) from post where author = $", "10C"),
            ("select title from post where author = $ order by id desc limit 3", "SELECT 3"),
        ] {
            let global = messages(&mut world, query, expected);
            assert_eq!(global.last(), Some(&2), "{sets} sets, {query}: {global:?}");
        }
        assert_eq!(audit(&mut world), 1);
    }
}

#[test]
fn read_by_a_global_index_conflicts_with_a_phantom() {
    isolation::on_both(|cluster| {
        cluster.run(
            "c: create index on h (v) with (global) => CREATE INDEX
             a: begin; select 'n' || count(*) from h where v = 1 => n0
             b: begin; select 'n' || count(*) from h where v = 2 => n0
             a: insert into h values ($1, 2) => INSERT 0 1
             b: insert into h values ($2, 1) => INSERT 0 1
             a: commit => COMMIT
             b: commit => 40001",
        );
    });
}

/// The entry of a global index is written without a read, so its replica set gets only one request.
#[test]
fn primary_that_has_reported_an_abort_does_not_commit_a_late_first_request() {
    let mut world = replica_sets(3);
    let keys = super::distributed::one_account_per_set(&world, 3);
    let schema = "create table post (id int primary key, author int);
        create index on post (author) with (global)";
    world.expect(0, A, &[(schema, "CREATE INDEX")]);
    world.run(Duration::from_secs(2));
    // The coordinator leads the primary, and so prepares it only after the other writer's vote.
    world.nodes[1].write_time = 1_800 * MS;
    world.query(0, A, &format!("insert into post values ({}, {})", keys[1], keys[0]));
    world.run(Duration::from_millis(100));
    world.nodes[1].write_time = MS;
    world.run(Duration::from_secs(8));
    assert!(world.received(0, A, "INSERT 0 1"), "{:?}", world.response(0, A));
    world.expect(0, A, &[("select from post", "SELECT 1")]);
    assert_eq!(audit(&mut world), 1);
}
