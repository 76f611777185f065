//! Tests of `COPY FROM` with packed rows, and of `COPY TO` in pages of buckets.

use super::distributed::replica_sets;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const CREATE: &str = "create table t (id int primary key, n int not null, s varchar(9), k serial)";

fn lines(ids: impl IntoIterator<Item = usize>) -> String {
    ids.into_iter().map(|id| format!("{id}\t{}\ts\\t{id}\n", id % 7)).collect()
}

/// Sends `data` as the input of a `COPY` that has begun on `A`.
fn send_data(world: &mut World, data: &str) {
    let length = (4 + data.len() as u32).to_be_bytes();
    world.send(0, A, [b"d", &length[..], data.as_bytes()].concat());
    world.run(Duration::from_secs(2));
}

/// Ends the input of a `COPY` on `A`, and asserts that its response contains all of `expected`.
fn finish(world: &mut World, expected: &[&str]) {
    let early = world.response(0, A).unwrap_or_default().0;
    world.send(0, A, b"c\0\0\0\x04".to_vec());
    world.run(Duration::from_secs(2));
    let response = early + &world.response(0, A).unwrap_or_default().0;
    assert!(expected.iter().all(|text| response.contains(text)), "{expected:?}: {response}");
}

fn copy(world: &mut World, data: &str, expected: &[&str]) {
    world.expect(0, A, &[("copy t (id, n, s) from stdin", "G")]);
    send_data(world, data);
    finish(world, expected);
}

/// Returns the sorted data messages that `A` has received.
fn copied_lines(world: &World) -> Vec<String> {
    let (mut rest, mut lines) = (&world.nodes[0].output[&A].0[..], Vec::new());
    while let Some((&[kind, length @ ..], _)) = rest.split_first_chunk::<5>() {
        let (message, after) = rest.split_at(1 + u32::from_be_bytes(length) as usize);
        lines.extend((kind == b'd').then(|| String::from_utf8_lossy(&message[5..]).into_owned()));
        rest = after;
    }
    lines.sort();
    lines
}

#[test]
fn first_offending_line_is_reported_and_nothing_is_kept() {
    for sets in [1, 3] {
        let mut world = replica_sets(sets);
        world.expect(0, A, &[(CREATE, "CREATE"), ("insert into t values (5000, 0)", "INSERT")]);
        let (start, end, null) = (lines(1..=2_000), lines(2_001..=2_500), "9000\t\\N\ts\n");
        let duplicate = lines([1_990]);
        for (middle, expected) in [
            (lines([5_000]) + null, ["23505", "(id)=(5000)"]),
            (lines([3]) + &duplicate, ["23505", "(id)=(3)"]),
            (duplicate.clone() + null, ["23505", "(id)=(1990)"]),
            (format!("{null}{duplicate}"), ["23502", "column \"n\""]),
            ("9000\t1\tmuch too long\n".into(), ["22001", "column s"]),
        ] {
            let [state, detail] = expected;
            copy(&mut world, &format!("{start}{middle}{end}"), &[state, detail, "line 2001"]);
        }
        world.expect(0, A, &[("select 'n', count(*), 'x' from t", "n1x")]);
        world.check_stores();
    }
}

#[test]
fn row_may_precede_its_parent_in_the_same_table() {
    let plain = "(id int primary key, n int references t, s text default 'a')";
    let colocated = "(id int, n int, s text, primary key (s, id), foreign key (s, n) references t)";
    let partition = "create table p partition of t for values from (0) to (9000)";
    for (sets, level, create) in [
        (1, "serializable", plain.to_owned()),
        (1, "read committed", format!("{plain} using vinyl")),
        (3, "read committed", format!("{colocated} distributed by (s)")),
        (3, "serializable", format!("{plain} partition by range (id); {partition}")),
    ] {
        let mut world = replica_sets(sets);
        let begin = format!("begin isolation level {level}");
        let rows = |ids: std::ops::Range<usize>, parent: usize| -> String {
            ids.map(|id| format!("{id}\t{parent}\ta\n")).collect()
        };
        world.expect(0, A, &[(&format!("create table t {create}"), "CREATE"), (&begin, "BEGIN")]);
        copy(&mut world, &rows(0..3, 2), &["COPY 3"]);
        world.expect(0, A, &[("savepoint s", "SAVEPOINT")]);
        copy(&mut world, &rows(3..6, 6), &["23503", "6) is not present"]);
        world.expect(0, A, &[("rollback to s", "ROLLBACK")]);
        world.expect(0, A, &[("insert into t values (7, 8, 'a')", "23503")]);
        world.expect(0, A, &[("rollback to s", "ROLLBACK"), ("commit", "COMMIT")]);
        copy(&mut world, &rows(3..600, 599), &["COPY 597"]);
        world.expect(0, A, &[("select 'n', count(*), 'x' from t", "n600x")]);
        world.check_stores();
    }
}

#[test]
fn rows_survive_a_round_trip_with_savepoints_and_a_restart() {
    for (sets, level) in [(1, "serializable"), (3, "serializable"), (3, "read committed")] {
        let mut world = replica_sets(sets);
        let begin = format!("begin isolation level {level}");
        world.expect(0, A, &[(CREATE, "CREATE"), ("create index on t (n)", "CREATE")]);
        world.expect(0, A, &[(&begin, "BEGIN")]);
        copy(&mut world, &lines(1..=2_000), &["COPY 2000"]);
        world.expect(0, A, &[("select 'n', count(*) from t where k = id", "n2000")]);
        world.expect(0, A, &[("savepoint s", "SAVEPOINT")]);
        copy(&mut world, &lines((1_999..=3_000).rev()), &["23505", "line 1001"]);
        world.expect(0, A, &[("rollback to s", "ROLLBACK")]);
        copy(&mut world, &lines(2_001..=3_000), &["COPY 1000"]);
        world.expect(0, A, &[("copy t to stdout", "COPY 3000"), ("commit", "COMMIT")]);
        world.kill(0);
        world.start(0);
        world.run(Duration::from_secs(3));
        world.connect(0, A);
        world.expect(0, A, &[("select 'n', count(distinct k) from t where n >= 0", "n3000")]);
        world.expect(0, A, &[("copy t (id, n, s) to stdout", "COPY 3000")]);
        let mut expected: Vec<String> = (1..=3_000).map(|id| lines([id])).collect();
        expected.sort();
        assert!(copied_lines(&world) == expected, "{sets} sets at {level}");
        world.check_stores();
    }
}

#[test]
fn concurrent_insert_of_a_copied_key_fails_one_side() {
    for sets in [1, 3] {
        let mut world = replica_sets(sets);
        world.connect(0, B);
        world.expect(0, A, &[(CREATE, "CREATE"), ("begin", "BEGIN")]);
        copy(&mut world, &lines(1..=2_000), &["COPY 2000"]);
        world.query(0, B, "insert into t values (1500, -1)");
        world.run(Duration::from_millis(100));
        let is_copied = !world.returns(0, A, "commit", "40001");
        assert_ne!(is_copied, world.received(0, B, "INSERT 0 1"), "{:?}", world.response(0, B));
        let count = if is_copied { "n2000x" } else { "n1x" };
        world.expect(0, A, &[("select 'n', count(*), 'x' from t", count)]);
    }
}

#[test]
fn all_pages_come_from_one_snapshot() {
    for (sets, level) in [(1, "read committed"), (3, "read committed"), (3, "serializable")] {
        let mut world = replica_sets(sets);
        world.connect(0, B);
        let wide = "create table t (id int primary key, n int, s text); \
            insert into t select g, 0, repeat('x', 4000) from generate_series(1, 2000) g";
        let isolate = format!("set default_transaction_isolation = '{level}'");
        world.expect(0, A, &[(wide, "INSERT 0 2000"), (&isolate, "SET")]);
        world.nodes[0].unread.insert(A, 0);
        assert!(!world.returns(0, A, "copy t to stdout", "COPY 2000"), "the client does not read");
        world.expect(0, B, &[("update t set n = 1", "UPDATE 2000")]);
        world.resume_reading(0, A);
        world.run(Duration::from_secs(2));
        let lines = copied_lines(&world);
        assert_eq!(lines.iter().filter(|line| line.contains("\t0\t")).count(), 2_000, "{level}");
    }
}

#[test]
fn schema_change_of_another_partition_does_not_fail_a_load() {
    let mut world = replica_sets(3);
    let schema = "create table t (id int, n int, s text) partition by list (n);
        create table t1 partition of t for values in (1);
        create table t2 partition of t for values in (2)";
    world.connect(2, B);
    world.expect(0, A, &[(schema, "CREATE TABLE")]);
    for delay in 0..40 {
        world.expect(0, A, &[("copy t (id, n, s) from stdin", "G")]);
        send_data(&mut world, &"1\t1\tx\n".repeat(20));
        world.query(2, B, &format!("alter table t2 add check (id <> {delay})"));
        world.run(Duration::from_micros(500) * delay);
        finish(&mut world, &["COPY 20"]);
    }
}

/// Returns the number of rows that the transactions on all leaders have buffered for `t`.
fn buffered_rows(world: &World) -> u64 {
    let on_node = |state: &State| -> u64 {
        let shard = state.replicas.shard.as_ref().unwrap();
        let buffers = shard.drafts().keys().filter_map(|id| state.transactions.writes_of(*id));
        buffers.flat_map(|own| own.tables().map(move |table| own.table_keys(table.id))).sum()
    };
    (0..world.nodes.len()).map(|at| world.state(at, on_node)).sum()
}

const COUNT: &str = "select 'n', count(*), 'x' from t";

#[test]
fn new_or_truncated_table_is_loaded_without_a_buffer() {
    let indexed = "create unique index on t (s); create index on t (n)";
    for (sets, level) in [(1, "serializable"), (3, "serializable"), (3, "read committed")] {
        let mut world = replica_sets(sets);
        world.connect(0, B);
        let begin = format!("begin isolation level {level}");
        world.expect(0, A, &[(&begin, "BEGIN"), (CREATE, "CREATE"), (indexed, "CREATE INDEX")]);
        copy(&mut world, &lines(1..=2_100), &["COPY 2100"]);
        world.expect(0, A, &[(COUNT, "n2100x")]);
        copy(&mut world, &lines(2_101..=3_000), &["COPY 900"]);
        assert_eq!(buffered_rows(&world), 0);
        let delete = ("delete from t where n = 0", "DELETE 428");
        world.expect(0, A, &[delete, ("commit", "COMMIT"), (COUNT, "n2572x")]);
        for (end, count) in [("rollback", "n2572x"), ("commit", "n1000x")] {
            world.expect(0, A, &[(&begin, "BEGIN"), ("savepoint s; truncate t", "TRUNCATE")]);
            copy(&mut world, &lines(1..=1_000), &["COPY 1000"]);
            assert_eq!(buffered_rows(&world), 0);
            world.expect(0, B, &[(COUNT, "n2572x")]);
            world.expect(0, A, &[(end, &end.to_uppercase()), (COUNT, count)]);
        }
        world.expect(0, A, &[(&begin, "BEGIN"), ("savepoint s; truncate t", "TRUNCATE")]);
        copy(&mut world, &(lines(1..=2_500) + &lines([7, 3])), &["(id)=(7)", "line 2501"]);
        world.expect(0, A, &[("rollback to s; commit", "COMMIT"), (COUNT, "n1000x")]);
        world.check_stores();
    }
}

#[test]
fn large_insert_is_loaded_directly_unless_a_routine_may_undo_it() {
    let mut world = replica_sets(3);
    let insert = "insert into t select g from generate_series(1, 1500) g";
    let create = "begin; create table t as select g id from generate_series(1, 1500) g";
    world.expect(0, A, &[(create, "SELECT 1500"), (insert, "INSERT 0 1500")]);
    assert_eq!(buffered_rows(&world), 0);
    let undone = format!("do $$ begin {insert}; raise 'undo'; exception when others then end $$");
    world.expect(0, A, &[(&undone, "DO"), ("commit", "COMMIT"), (COUNT, "n3000x")]);
    world.check_stores();
}

#[test]
fn load_is_buffered_if_its_rows_must_be_undone_hidden_or_decoded() {
    let mut world = replica_sets(1);
    world.expect(0, A, &[(CREATE, "CREATE")]);
    let slot = "select 'made' from pg_create_logical_replication_slot('s', 'test_decoding')";
    let changes = "commit; select 'n', count(*), 'x' from pg_logical_slot_get_changes('s', null, null) \
                   where data like '%INSERT%'";
    for (setup, before, after, expected) in [
        ("select", "savepoint s", format!("rollback to s; {COUNT}"), "n0x"),
        ("select", &*format!("declare c cursor for {COUNT}"), "fetch c".to_owned(), "n0x"),
        ("select", "insert into t values (1, 0); delete from t", COUNT.to_owned(), "n1000x"),
        (slot, "select", changes.to_owned(), "n1000x"),
    ] {
        world.expect(0, A, &[(setup, "SELECT"), ("begin; truncate t", "TRUNCATE"), (before, "Z")]);
        copy(&mut world, &lines(1..=1_000), &["COPY 1000"]);
        assert_eq!(buffered_rows(&world), 1_000, "after {before}");
        world.expect(0, A, &[(&after, expected), ("commit", "COMMIT")]);
    }
}

#[test]
fn snapshot_from_the_middle_of_a_load_does_not_see_a_part_of_it() {
    let mut world = replica_sets(1);
    world.connect(0, B);
    world.expect(0, B, &[("create table u (id int primary key)", "CREATE")]);
    world.expect(0, A, &[("begin", "BEGIN"), (CREATE, "CREATE")]);
    copy(&mut world, &lines(1..=1_000), &["COPY 1000"]);
    world.expect(0, B, &[("begin; select 'n', count(*), 'x' from u", "n0x")]);
    world.expect(0, A, &[("insert into u values (1)", "INSERT")]);
    copy(&mut world, &lines(1_001..=2_000), &["COPY 1000"]);
    world.expect(0, A, &[("commit", "COMMIT")]);
    world.expect(0, B, &[(COUNT, "40001")]);
}
