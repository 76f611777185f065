//! Tests of the cost that a large value has for statements that do not use it.

use super::golden::Session;
use super::world::cluster_of;
use super::*;

/// Each row has two values of 32,000 bytes, with a short one between them.
const DOCUMENTS: &str = "
    create table d (id int primary key, a text, title text, b text, views int);
    insert into d select g, repeat(md5(g::text), 1000), 't', repeat(md5('b' || g), 1000), 0
    from generate_series(1, 20) g";
const INTACT: &str = "select count(*) || ' intact, ' || sum(views) || ' views' from d
    where a = repeat(md5(id::text), 1000) and b = repeat(md5('b' || id), 1000)";

/// Runs `sql`, and returns the size of the entries that it adds to the logs of all replicas.
fn logged_bytes(session: &mut Session, sql: &str) -> usize {
    let mut groups = Vec::new();
    for at in 0..session.world.nodes.len() {
        groups.push(
            session
                .world
                .state(at, |state| state.replicas.shard.as_ref().unwrap().group.last_index()),
        );
    }
    session.examine(sql);
    session.world.run(Duration::from_millis(300));
    let added = groups.into_iter().enumerate().map(|(at, before)| {
        session.world.state(at, |state| {
            let group = &state.replicas.shard.as_ref().unwrap().group;
            let indexes = (before.0 + 1..=group.last_index().0).map(basalt_base::LogIndex);
            indexes.map(|index| group.node().entry(index).unwrap().data.len()).sum::<usize>()
        })
    });
    added.sum()
}

/// Asserts that every replica has the same rows as the other replicas of its set.
fn assert_replicas_agree(world: &World) {
    let mut hashes = std::collections::BTreeMap::new();
    for at in 0..world.nodes.len() {
        let (group, hash) = world.state(at, |state| {
            let shard = state.replicas.shard.as_ref().unwrap();
            (shard.group.id(), shard.state_hash())
        });
        assert_eq!(*hashes.entry(group).or_insert(hash), hash, "instance {at}");
    }
}

#[test]
fn update_of_another_column_does_not_log_large_values() {
    for (sets, factor, at) in [(1, 3, 0), (1, 3, 1), (2, 2, 0)] {
        let mut session = Session::on_node(cluster_of(sets, factor, |_| ()), at);
        session.examine(DOCUMENTS);
        session.world.run(Duration::from_secs(1));
        for sql in [
            "update d set views = views + 1 where id = 1",
            "update d set title = 'a longer title' where id = 1",
            "update d set title = null where id <= 3",
            "begin; update d set views = views + 1 where id = 2;
                update d set views = views + 1 where id in (2, 3, 4); commit",
            "insert into d (id) values (5) on conflict (id) do update set views = d.views + 1",
            "update d set views = views + 1",
        ] {
            let bytes = logged_bytes(&mut session, sql);
            assert!(bytes < 10_000, "{sql} logs {bytes} bytes on {sets} replica sets");
        }
        session.expect(INTACT, "20 intact, 26 views");
        let bytes = logged_bytes(&mut session, "update d set a = a || 'x' where id = 1");
        assert_eq!(bytes / 32_000, usize::from(factor), "only the changed value is logged");
        assert_replicas_agree(&session.world);
    }
}

#[test]
fn recovery_and_the_change_feed_restore_omitted_values() {
    let mut session = Session::new();
    session.examine(DOCUMENTS);
    session.examine("alter table d add column c int default 7");
    session.examine("select pg_create_logical_replication_slot('s', 'test_decoding')");
    for sql in ["update d set views = 1 where id = 1", "update d set views = views + 1"] {
        assert!(logged_bytes(&mut session, sql) < 10_000, "{sql}");
    }
    let whole = "select count(*) || ' whole' from pg_logical_slot_peek_changes('s', null, null)
        where data like '%UPDATE%' and length(data) > 64000";
    session.expect(whole, "21 whole");
    let mut world = session.world;
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(5));
    let mut session = Session::in_world(world);
    session.expect(INTACT, "20 intact, 21 views");
    session.expect(whole, "21 whole");
}
