//! Tests of the cluster parameter `read_only`.

use super::*;

const OPERATOR: ConnId = ConnId(7);
const WRITER: ConnId = ConnId(8);
const SETUP: &str =
    "create table t (id int primary key); insert into t select generate_series(1, 20)";

fn three_sets() -> World {
    let mut world = distributed::replica_sets(3);
    world.connect(0, OPERATOR);
    world.connect(2, WRITER);
    world.expect(0, OPERATOR, &[(SETUP, "INSERT 0 20")]);
    world
}

#[test]
fn only_reads_temporary_tables_and_replication_commands_work() {
    let mut world = three_sets();
    let function = "create function add() returns int language plpgsql \
                    as 'begin insert into t values (0); return 1; end'; create sequence s";
    world.expect(0, OPERATOR, &[(function, "CREATE SEQUENCE")]);
    world.expect(0, OPERATOR, &[("alter system set read_only = on", "ALTER SYSTEM")]);
    let refused = [
        "insert into t values (0)",
        "with gone as (delete from t returning id) select count(*) from gone",
        "explain analyze delete from t",
        "select add()",
        "select nextval('s')",
        "truncate t",
        "create role r",
        "create database d",
        "set session_replication_role = replica; delete from t",
    ];
    world.expect(2, WRITER, &refused.map(|sql| (sql, "C25006")));
    world.expect(
        2,
        WRITER,
        &[
            ("create temporary table own (id int)", "CREATE TABLE"),
            ("insert into own select id from t", "INSERT 0 20"),
            ("create publication p for table t", "CREATE PUBLICATION"),
            ("select pg_create_logical_replication_slot('s', 'pgoutput')", "SELECT 1"),
            ("alter system set read_only = off", "ALTER SYSTEM"),
            ("delete from t", "DELETE 20"),
        ],
    );
}

#[test]
fn setting_it_waits_for_a_transaction_that_has_written() {
    let mut world = three_sets();
    world.expect(2, WRITER, &[("begin; delete from t where id <= 10", "DELETE 10")]);
    assert!(!world.returns(0, OPERATOR, "alter system set read_only = on", "ALTER SYSTEM"));
    world.expect(2, WRITER, &[("commit", "COMMIT")]);
    assert!(world.received(0, OPERATOR, "ALTER SYSTEM"));
    world.expect(2, WRITER, &[("select * from t", "SELECT 10")]);
}

#[test]
fn instance_that_has_not_learned_of_it_cannot_write() {
    let mut world = three_instances();
    let leaders = [GroupId::RING, GroupId(1)].map(|group| world.leaders(group)[0]);
    let stale = (0..3).find(|at| !leaders.contains(at)).unwrap();
    world.connect(leaders[0], OPERATOR);
    world.connect(stale, WRITER);
    world.expect(stale, WRITER, &[(SETUP, "INSERT 0 20")]);
    world.nodes[stale].drops_raft = |group, m| group == GroupId::RING && m.entry_bytes() > 0;
    world.query(leaders[0], OPERATOR, "alter system set read_only = on");
    world.run(Duration::from_secs(3));
    assert!(world.received(leaders[0], OPERATOR, "ALTER SYSTEM"));
    world.query(stale, WRITER, "delete from t");
    world.run(Duration::from_secs(3));
    world.expect(leaders[0], OPERATOR, &[("select * from t", "SELECT 20")]);
}
