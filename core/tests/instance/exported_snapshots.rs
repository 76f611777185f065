//! Tests of `pg_export_snapshot()` and `SET TRANSACTION SNAPSHOT`.

use super::distributed::replica_sets;
use super::*;

const WRITER: ConnId = ConnId(1);
const EXPORTER: ConnId = ConnId(2);
const IMPORTER: ConnId = ConnId(3);
const BEGIN: &str = "begin isolation level repeatable read read only";
const TOTAL: &str = "select 'total=' || sum(balance) || '.' from account";

/// Exports a snapshot in a new transaction on node 0, and returns the statement that imports it.
fn export(world: &mut World) -> String {
    export_after(world, BEGIN)
}

/// Like [`export`], in a transaction that starts with the statements `begin`.
fn export_after(world: &mut World, begin: &str) -> String {
    let sql = "select '<' || pg_export_snapshot() || '>'";
    world.expect(0, EXPORTER, &[(begin, "BEGIN"), (sql, "SELECT 1")]);
    let (response, _) = world.response(0, EXPORTER).unwrap();
    let (_, rest) = response.rsplit_once('<').unwrap();
    format!("set transaction snapshot '{}'", rest.split_once('>').unwrap().0)
}

/// Checks that sessions on all three nodes see the exported state, whatever is written later.
fn check_snapshot_is_shared(mut world: World) {
    world.connect(0, EXPORTER);
    let import = export(&mut world);
    let update = ("update account set balance = balance + 1", "UPDATE 1000");
    world.expect(1, WRITER, &[update]);
    for at in 0..3 {
        world.connect(at, IMPORTER);
        world.expect(at, IMPORTER, &[(BEGIN, "BEGIN"), (&import, "SET")]);
    }
    world.expect(0, EXPORTER, &[(TOTAL, "total=100000."), ("commit", "COMMIT")]);
    world.expect(1, WRITER, &[update, (TOTAL, "total=102000.")]);
    for at in 0..3 {
        let point =
            ("select 'balance=' || balance || '.' from account where id = 7", "balance=100.");
        world.expect(at, IMPORTER, &[point, (TOTAL, "total=100000."), ("commit", "COMMIT")]);
    }
    world.expect(1, IMPORTER, &[(BEGIN, "BEGIN"), (&import, "22023"), ("rollback", "ROLLBACK")]);
    assert!((0..3).all(|at| world.usage(at).gc_pins == 0));
}

#[test]
fn snapshot_is_shared_within_one_replica_set() {
    let mut world = three_instances();
    world.connect(1, WRITER);
    let create = "create table account (id int primary key, balance bigint)";
    let insert = "insert into account select g, 100 from generate_series(1, 1000) g";
    world.expect(1, WRITER, &[(create, "CREATE TABLE"), (insert, "INSERT 0 1000")]);
    check_snapshot_is_shared(world);
}

#[test]
fn snapshot_is_shared_across_replica_sets() {
    check_snapshot_is_shared(replica_sets(3));
}

#[test]
fn sequences_show_their_latest_value_under_a_snapshot() {
    for sets in [1, 3] {
        let mut world = replica_sets(sets);
        world.expect(0, WRITER, &[("create sequence unused; create sequence used", "CREATE")]);
        world.connect(0, EXPORTER);
        export(&mut world);
        world.expect(0, WRITER, &[("select nextval('used'), nextval('used')", "SELECT 1")]);
        let read = |name| format!("select concat('<', last_value, is_called, '>') from {name}");
        let (unused, used) = (read("unused"), read("used"));
        world.expect(0, EXPORTER, &[(&unused, "<1f>"), (&used, "<2t>"), ("commit", "COMMIT")]);
    }
}

#[test]
fn importer_is_subject_to_the_usual_rules() {
    for sets in [1, 3] {
        let mut world = replica_sets(sets);
        world.connect(0, EXPORTER);
        world.connect(sets - 1, IMPORTER);
        let import = export(&mut world);
        let update = |id: u32| format!("update account set balance = 0 where id = {id}");
        world.expect(0, WRITER, &[(&update(1), "UPDATE 1")]);
        let begin = "begin isolation level repeatable read";
        for (sql, expected) in [
            (format!("begin isolation level read committed; {import}"), "0A000"),
            ("begin isolation level read committed; select pg_export_snapshot()".into(), "0A000"),
            (format!("{begin}; {TOTAL}; {import}"), "25001"),
            (format!("{begin}; set transaction snapshot 'x'"), "22023"),
            (format!("{begin}; {}; select pg_export_snapshot()", update(2)), "0A000"),
            (format!("{begin}; {import}; {}; commit", update(1)), "40001"),
            (format!("{begin}; {import}; {}; commit", update(2)), "COMMIT"),
        ] {
            world.expect(sets - 1, IMPORTER, &[(&sql, expected), ("rollback", "ROLLBACK")]);
        }
    }
}

#[test]
fn a_snapshot_stays_importable_after_its_exporter_has_written() {
    let mut world = replica_sets(3);
    world.connect(0, EXPORTER);
    world.connect(2, IMPORTER);
    let first = "begin isolation level repeatable read; select id from account where id = 1";
    let import = export_after(&mut world, first);
    world.expect(0, EXPORTER, &[("update account set balance = 0 where id = 2", "UPDATE 1")]);
    let read = "select 'n', balance from account where id = 2";
    let sql = format!("begin isolation level repeatable read; {import}; {read}");
    world.expect(2, IMPORTER, &[(&sql, "n100")]);
}
