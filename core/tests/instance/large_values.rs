//! Tests of the cost that a large value has for statements that do not use it.

use super::golden::Session;
use super::world::{change_limits, cluster_of};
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
    let total = |world: &World| -> usize {
        let logged = |state: &State| {
            state.replicas.shard.as_ref().unwrap().group.node().log_bytes_after_snapshot()
        };
        (0..world.nodes.len()).map(|at| world.state(at, logged)).sum()
    };
    let before = total(&session.world);
    session.examine(sql);
    session.world.run(Duration::from_millis(300));
    total(&session.world) - before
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

#[test]
fn versions_with_the_same_document_share_its_terms() {
    let mut session = Session::new();
    session.examine(
        "create table d (id int primary key, body jsonb, views int);
        insert into d select g, jsonb_object_agg('k' || i, g), 0
        from generate_series(1, 2) g, generate_series(1, 400) i group by g;
        create index on d using gin (body)",
    );
    let references = |session: &Session| {
        session.world.check_stores();
        session.world.state(0, |state| {
            let store = &state.replicas.shard.as_ref().unwrap().store;
            let table = store.tables().find(|table| table.name == "d").unwrap();
            let lists = store.posting_lists(table.id, table.indexes[0].id).unwrap();
            lists.iter().map(|(_, posting)| posting.versions).sum::<u32>()
        })
    };
    let (before, reader) = (references(&session), ConnId(1));
    let matches = r#"select count(*) || ' found' from d where body @> '{"k7": 1}'"#;
    session.world.connect(0, reader);
    session.world.expect(0, reader, &[("begin", "BEGIN"), (matches, "1 found")]);
    for _ in 0..3 {
        session.examine("update d set views = views + 1");
    }
    assert_eq!(references(&session), before);
    session.examine(r#"update d set body = body || '{"k7": 0}' where id = 1"#);
    assert!(references(&session) > before);
    session.expect(matches, "0 found");
    session.world.expect(0, reader, &[(matches, "1 found"), ("rollback", "ROLLBACK")]);
    session.examine("delete from d");
    session.world.run(Duration::from_secs(2));
    assert_eq!(references(&session), 0);
}

#[test]
fn update_computes_only_the_expressions_whose_columns_it_assigns() {
    let mut session = Session::new();
    session.examine(
        "create function noisy(a text) returns int immutable language plpgsql
            as $$ begin raise notice 'computed'; return length(a); end $$;
        create table d (id int primary key, a text, views int check (views < 3),
            size int generated always as (noisy(a)) stored);
        create index on d ((size + 1));
        insert into d values (1, 'abc', 0)",
    );
    for sql in ["update d set views = 1 where id = 1", "update d set views = 2"] {
        assert_eq!(session.run(sql), "UPDATE 1");
    }
    session.expect("update d set views = 3 where id = 1", "Failing row contains (1, abc, 3, 3)");
    session.expect("update d set a = 'abcd'", "NOTICE computed");
    session.expect("select 'size ' || size from d where size + 1 = 5", "size 4");
    session.world.check_stores();
}

#[test]
fn scan_copies_no_large_value_that_it_does_not_use() {
    let mut session = Session::new();
    session.examine(DOCUMENTS);
    session.examine("update d set a = repeat(a, 40), title = 'title ' || id where id <= 3");
    session.examine("create index on d ((length(b) + id))");
    for (sql, expected) in [
        ("select title || views from d where id = 2 and views = 0", "title 20"),
        ("select string_agg(title, ',' order by id) from d where id in (1, 3)", "title 1,title 3"),
        ("select right(b, 32) = md5('b2') as is_same from d where id = 2", "is_same\nt"),
        ("select title from d where length(b) + id = 32003", "title 3"),
        ("select max(title) || sum(length(b)) from d", "title 3640000"),
    ] {
        session.expect(sql, expected);
    }
    session.examine("analyze d");
    let width = "select 'width ' || avg_width / 1000 from pg_stats where attname = 'a'";
    session.expect(width, "width 219");
}

/// Returns the address of the large values in each version of the row 1 of `d` on the node `at`,
/// which is `None` if the version is not shared.
fn addresses(world: &World, at: usize) -> Vec<Option<usize>> {
    world.state(at, |state| {
        let store = &state.replicas.shard.as_ref().unwrap().store;
        let table = store.tables().find(|table| table.name == "d").unwrap().id;
        let row = store.writes().find(|write| write.table == table && write.key.ends_with(&[1]));
        let row = row.unwrap();
        let address = |ts| store.get_shared(table, row.bucket, &row.key, ts);
        let versions = store.version_headers(table, row.bucket, &row.key);
        versions.map(|of| address(of.ts).map(|row| row.values().as_ptr().addr())).collect()
    })
}

#[test]
fn versions_share_their_large_values_on_every_replica() {
    let mut session = Session::on_node(cluster_of(1, 3, |_| ()), 1);
    session.examine(
        "create table d (id int primary key, slug text unique, a text, b bytea, title text,
            views int check (views < 100), parent int references d);
        create index on d (views);
        insert into d select g, 's' || g, repeat('é', 20000), repeat(md5('b'), 1000)::bytea, 't', 0
        from generate_series(1, 3) g",
    );
    session.world.run(Duration::from_secs(1));
    let first = Vec::from_iter((0..3).map(|at| addresses(&session.world, at)[0].unwrap()));
    let (reader, seen) = (ConnId(9), "select title || views || length(a) from d where id = 1");
    session.world.connect(1, reader);
    session.world.expect(1, reader, &[("begin", "BEGIN"), (seen, "t020000")]);
    for sql in [
        "update d set views = views + 1 where id = 1",
        "update d set title = null, views = views + 1 where slug = 's1' returning views",
        "update d set title = 'a longer title', parent = 2 where views > 0",
        "update d set slug = 'other' where id = 1",
        "insert into d (id) values (1), (4) on conflict (id) do update set views = d.views + 1",
        "begin; update d set views = views + 1 where id = 1;
            update d set views = views + 1 where id = 1; commit",
        "update d set views = views + 1",
    ] {
        session.examine(sql);
        session.world.run(Duration::from_millis(200));
        for (at, first) in first.iter().enumerate() {
            assert!(addresses(&session.world, at).iter().all(|of| *of == Some(*first)), "{sql}");
        }
    }
    session.world.expect(1, reader, &[(seen, "t020000"), ("rollback", "ROLLBACK")]);
    let shown = format!("contains (1, other, {}..., \\x", "é".repeat(32));
    session.expect("update d set views = 100 where slug = 'other'", &shown);
    session.examine("update d set title = repeat('x', 5000) where id = 1");
    session.examine("delete from d where slug = 's3'");
    session.world.run(Duration::from_secs(2));
    session.expect(
        "select count(*) || ' intact, ' || sum(views) || ' views' from d
        where a = repeat('é', 20000) and b = repeat(md5('b'), 1000)::bytea",
        "2 intact, 7 views",
    );
    session.world.check_stores();
    assert_replicas_agree(&session.world);
}

#[test]
fn update_takes_no_memory_for_a_large_value_that_it_does_not_use() {
    let mut session = Session::new();
    session.examine(
        "create table d (id int primary key, a text, views int);
        insert into d values (1, repeat('x', 1000000), 0)",
    );
    session.world.run(Duration::from_secs(2));
    let before = session.run("select clock_timestamp()");
    let before = before.lines().nth(1).unwrap().to_owned();
    for _ in 0..20 {
        session.examine("update d set views = views + 1 where id = 1");
    }
    session.world.run(Duration::from_secs(2));
    let history = session
        .world
        .state(0, |state| state.replicas.shard.as_ref().unwrap().store.old_versions.bytes());
    assert!(history < 1_100_000, "the old versions take {history} bytes");
    let past = format!("begin as of system time '{before}'");
    session.examine(&past);
    session.expect("select views || ' of ' || length(a) from d", "0 of 1000000");
}

#[test]
fn commit_beside_large_values_takes_one_entry() {
    let mut session = Session::new();
    session.examine(
        "create table d (id int primary key, a text, views int);
        insert into d select g, repeat('x', 1000000), 0 from generate_series(1, 2) g",
    );
    let last = |session: &Session| {
        session.world.state(0, |state| state.replicas.shard.as_ref().unwrap().group.last_index().0)
    };
    for sql in ["begin; update d set views = 1 where id = 1; commit", "update d set views = 2"] {
        session.world.run(Duration::from_secs(1));
        let before = last(&session);
        session.examine(sql);
        assert_eq!(last(&session) - before, 1, "{sql}");
    }
    session.expect("select sum(views) || ' in ' || sum(length(a)) from d", "4 in 2000000");
}

/// Creates the table `d` with `options`, and one row whose value exceeds the memory of a statement.
fn session_with_oversized_value(options: &str) -> Session {
    let mut session = Session::new();
    session.examine(&format!(
        "create table d (id int primary key, slug text, a text, views int, seen int) {options};
        insert into d values (1, 's', repeat('é', 500000), 0, 0);
        create table s (id int primary key, n int);
        insert into s values (1, 1), (2, 1)"
    ));
    change_limits(&mut session.world, |limits| limits.statement_memory = 512 << 10);
    session
}

/// Asserts that the value of [`session_with_oversized_value`] is whole after `views` updates.
fn assert_is_whole(session: &mut Session, views: usize) {
    change_limits(&mut session.world, |limits| limits.statement_memory = 64 << 20);
    let whole = "select views || ' views' from d where a = repeat('é', 500000)";
    session.expect(whole, &format!("{views} views"));
}

#[test]
fn joins_and_partitions_carry_large_values() {
    let partitioned = "partition by range (id);
        create table d1 (seen int, views int, a text, slug text, id int not null);
        alter table d attach partition d1 default";
    for options in ["; create unique index on d (slug)", partitioned] {
        let mut session = session_with_oversized_value(options);
        let updates = [
            "update d set views = views + n from s where s.id = d.id",
            "update d set views = views + n from s where s.n + 1 > d.seen and s.id < 2",
            "update d set views = views + (select n from s where s.id = d.id)",
            "update d set views = views + 1 where id in (select id from s)",
            "update d set views = views + 1, slug = 'other' where id = 1",
            "with u as (update d set views = views + 1 returning id)
                update s set n = 1 where id in (select id from u)",
            "merge into d using s on s.id = d.id when matched then update set views = views + n
                when not matched then insert values (s.id, 'new', repeat('x', 97), 0, 0)",
            "insert into d (id) values (1) on conflict (id) do update set views = d.views + 1",
        ];
        for sql in updates {
            session.examine(sql);
        }
        assert_is_whole(&mut session, updates.len());
        session.expect("select 'length ' || length(a) from d where id = 2", "length 97");
        let compared = "update d set seen = 7 from s where length(a) = 500000 * n and s.id = 1";
        assert_eq!(session.run(compared), "UPDATE 1");
    }
}

#[test]
fn trigger_gets_the_large_values_that_it_uses() {
    let mut session = session_with_oversized_value("");
    let define = |session: &mut Session, body: &str| {
        session.examine(&format!(
            "create or replace function f() returns trigger language plpgsql
            as $$ declare r record; begin {body}; end $$"
        ));
    };
    // A transaction is charged for the whole of a row that it writes, so there is room for one.
    change_limits(&mut session.world, |limits| limits.statement_memory = 1280 << 10);
    define(&mut session, "new.seen := length(new.a); return new");
    session.examine("create trigger f before update on d for each row execute function f()");
    let update = "update d set views = views + 1 where id = 1";
    session.expect(update, "53200");
    define(&mut session, "new.seen := old.seen + 1; return new");
    session.examine(update);
    session.examine("update d set views = views + n from s where s.id = d.id");
    assert_is_whole(&mut session, 2);
    let uses = [
        "new.seen := length(new.a); return new",
        "new.seen := length(to_jsonb(old) ->> 'a'); return new",
        "r := new; r.seen := length(r.a); return r",
        "select * into r from d; r.seen := length(r.a); r.views := r.views + 1; return r",
    ];
    for body in uses {
        define(&mut session, "new.seen := 0; return new");
        session.examine(update);
        define(&mut session, body);
        session.examine(update);
        session.expect("select 'seen ' || seen from d", "seen 500000");
    }
    define(&mut session, "new.id := 5; return new");
    session.examine(update);
    assert_is_whole(&mut session, 3 + 2 * uses.len());
}
