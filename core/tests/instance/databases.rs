//! Tests of databases with sessions on several instances. The statements themselves are covered by
//! `scripts/databases.txt`.

use basalt_base::DatabaseId;

use super::distributed::replica_sets;
use super::golden::Session;
use super::*;

/// The connection to the default database that [`replica_sets`] opens on each instance.
const ADMIN: ConnId = ConnId(1);
const A: ConnId = ConnId(2);
const B: ConnId = ConnId(3);

/// Returns three replica sets with the database `shop`, to which `A` is connected on instance 1.
/// Its table `account` has 500 rows.
fn with_shop() -> World {
    let mut world = replica_sets(3);
    world.expect(0, ADMIN, &[("create database shop", "CREATE DATABASE")]);
    world.connect_to(1, A, "shop");
    let fill = "create table account (id int primary key, owner text unique, balance bigint); \
                insert into account select g, 'shop' || g, 7 from generate_series(1, 500) g";
    world.expect(1, A, &[(fill, "INSERT 0 500")]);
    world
}

fn stored_tables(world: &World, at: usize) -> usize {
    world.state(at, |state| state.replicas.shard.as_ref().unwrap().store.tables().count())
}

#[test]
fn same_text_has_a_plan_in_each_database() {
    let mut world = with_shop();
    // The keys belong to different replica sets, so some of the statements are forwarded.
    for id in 1..=6 {
        let select = format!("select owner || '!' from account where id = {id}");
        world.expect(1, ADMIN, &[(&select, &format!("o{id}!"))]);
        world.expect(1, A, &[(&select, &format!("shop{id}!"))]);
    }
    world.expect(1, ADMIN, &[("select sum(balance) from account", "100000")]);
    world.expect(1, A, &[("select sum(balance) from account", "3500")]);
}

#[test]
fn oid_of_another_database_names_nothing() {
    let mut world = with_shop();
    let oid = world.state(0, |state| {
        let databases = &state.replicas.ring.as_ref().unwrap().state.catalog.databases;
        databases.objects(DatabaseId::DEFAULT).tables.iter().next().unwrap().id.0
    });
    world.expect(1, ADMIN, &[(&format!("select {oid}::regclass"), "account")]);
    for (expression, expected) in [
        (format!("{oid}::regclass"), format!("<{oid}>")),
        (format!("pg_relation_size({oid})"), "<>".to_owned()),
        (format!("has_table_privilege({oid}, 'select')"), "<>".to_owned()),
        (format!("(select count(*) from pg_attribute where attrelid = {oid})"), "<0>".to_owned()),
        (format!("(select count(*) from _pico_table where id = {oid})"), "<0>".to_owned()),
    ] {
        world.expect(1, A, &[(&format!("select concat('<', {expression}, '>')"), &expected)]);
    }
}

#[test]
fn advisory_locks_channels_and_snapshots_belong_to_one_database() {
    let mut world = with_shop();
    world.connect_to(2, B, "shop");
    let lock = "select 'got ' || pg_try_advisory_lock(1)";
    world.expect(1, A, &[(lock, "got true"), ("listen jobs", "LISTEN")]);
    world.expect(2, B, &[(lock, "got false")]);
    world.expect(0, ADMIN, &[(lock, "got true"), ("notify jobs, 'foreign'", "NOTIFY")]);
    world.expect(2, B, &[("notify jobs, 'local'", "NOTIFY")]);
    assert!(world.received(1, A, "local") && !world.received(1, A, "foreign"));

    let begin = "begin isolation level repeatable read";
    world.expect(1, A, &[(begin, "BEGIN"), ("select '<' || pg_export_snapshot() || '>'", ">")]);
    let (output, _) = world.response(1, A).unwrap();
    let name = output.rsplit_once('<').unwrap().1.split_once('>').unwrap().0;
    let import = format!("{begin}; set transaction snapshot '{name}'");
    world.expect(0, ADMIN, &[(&import, "cannot import a snapshot from a different database")]);
    world.expect(2, B, &[(&format!("{import}; select sum(balance) from account"), "3500")]);
}

#[test]
fn session_on_another_instance_prevents_copy_rename_and_drop() {
    let mut world = with_shop();
    for statement in [
        "create database copy template shop",
        "alter database shop rename to x",
        "drop database shop",
    ] {
        world.query(0, ADMIN, statement);
        world.run(Duration::from_secs(6));
        world.assert_received(0, ADMIN, "55006");
        world.assert_received(0, ADMIN, "There is 1 other session using the database.");
    }
    world.connect_to(2, B, "shop");
    world.expect(2, B, &[("select sum(balance) from account", "3500")]);
}

#[test]
fn drop_waits_for_old_sessions_and_keeps_new_ones_out() {
    let mut world = with_shop();
    let tables = stored_tables(&world, 2);
    assert!(!world.returns(0, ADMIN, "drop database shop", "DROP"));
    world.connect_to(2, B, "shop");
    world.disconnect(1, A);
    world.run(Duration::from_secs(1));
    world.assert_received(0, ADMIN, "DROP DATABASE");
    world.assert_received(2, B, "3D000");
    // The table and its global index are gone.
    assert_eq!(stored_tables(&world, 2), tables - 2);
    world.check_stores();
}

#[test]
fn canceled_drop_admits_the_waiting_sessions() {
    let mut world = with_shop();
    world.expect(0, ADMIN, &[("set statement_timeout = '2s'", "SET")]);
    world.query(0, ADMIN, "drop database shop");
    world.run(Duration::from_millis(500));
    world.connect_to(2, B, "shop");
    world.run(Duration::from_secs(2));
    world.assert_received(0, ADMIN, "57014");
    world.expect(2, B, &[("select sum(balance) from account", "3500")]);
}

#[test]
fn force_terminates_sessions_if_the_role_may() {
    let mut world = with_shop();
    world.expect(1, A, &[("begin; update account set balance = 0", "UPDATE 500")]);
    world.expect(
        0,
        ADMIN,
        &[
            ("create role ann; alter database shop owner to ann; set role ann", "SET"),
            ("drop database shop with (force)", "42501"),
            ("reset role", "RESET"),
            ("drop database shop with (force)", "DROP DATABASE"),
        ],
    );
    world.assert_received(1, A, "57P01");
    assert!((0..3).all(|at| world.usage(at).locked_rows == 0));
}

#[test]
fn copy_keeps_engines_and_distributions_and_survives_a_restart() {
    let mut world = with_shop();
    let more = "create table cold using vinyl as select * from account; \
                create index on cold (owner); \
                create table everywhere (id int primary key) distributed globally; \
                insert into everywhere select id from account";
    world.expect(1, A, &[(more, "INSERT 0 500")]);
    world.query(1, A, "create database copy template shop");
    world.run(Duration::from_secs(3));
    world.assert_received(1, A, "CREATE DATABASE");
    for at in 0..3 {
        world.kill(at);
        world.start(at);
    }
    world.run(Duration::from_secs(5));
    let join = "select sum(c.balance) from account a join cold c using (owner) \
                join everywhere e on e.id = a.id";
    for at in 0..3 {
        world.connect_to(at, B, "copy");
        world.expect(
            at,
            B,
            &[(join, "3500"), ("insert into account values (0, 'shop9')", "23505")],
        );
    }
    world.check_stores();
}

/// Returns the statements of a golden script.
fn statements_of(script: &str) -> impl Iterator<Item = String> {
    script.split("\n> ").skip(1).map(|case| {
        let mut lines = case.lines();
        let first = lines.next().into_iter();
        Vec::from_iter(first.chain(lines.map_while(|line| line.strip_prefix(". ")))).join("\n")
    })
}

/// A definition that stores the OID of a table or index as a plain number must relocate it.
#[test]
fn copy_mentions_no_relation_of_its_template() {
    for name in [
        "comments.txt",
        "exclusion.txt",
        "extensions.txt",
        "partition_ddl.txt",
        "publications.txt",
        "row_security.txt",
        "row_types.txt",
        "stored_definitions.txt",
        "triggers.txt",
    ] {
        let mut session = Session::new();
        for statement in statements_of(&read_script(name)).filter(|text| !text.starts_with("drop "))
        {
            session.run(&statement);
        }
        session.run("rollback; reset session authorization");
        assert_eq!(session.run("create database copy template basalt"), "CREATE DATABASE");
        let catalog =
            session.world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.catalog.clone());
        let copy = catalog.databases.by_name("copy").unwrap().id;
        let text = format!("{:?}", catalog.databases.objects(copy));
        let numbers = text.split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse().ok());
        let numbers: BTreeSet<u32> = numbers.collect();
        for table in catalog.databases.objects(DatabaseId::DEFAULT).tables.iter() {
            let indexes = table.indexes.iter().map(|index| index.id.0);
            for oid in indexes.chain([table.id.0, table.primary_key_id.0]) {
                if numbers.contains(&oid) {
                    let at = text.find(&oid.to_string()).unwrap();
                    panic!("an OID of {} remains: {}", table.name, &text[at - 200..at]);
                }
            }
        }
    }
}

#[test]
fn copy_leaves_nothing_if_its_instance_crashes() {
    let mut world = with_shop();
    world.disconnect(1, A);
    let tables = stored_tables(&world, 0);
    world.query(2, ADMIN, "create database copy template shop");
    while stored_tables(&world, 0) == tables {
        world.run(Duration::from_millis(1));
    }
    world.kill(2);
    world.start(2);
    world.run(Duration::from_secs(20));
    assert!((0..3).all(|at| stored_tables(&world, at) == tables));
    world.connect_to(1, B, "shop");
    world.expect(1, B, &[("update account set balance = 1", "UPDATE 500")]);
    world.expect(0, ADMIN, &[("create database copy", "CREATE DATABASE")]);
    world.check_stores();
}

#[test]
fn instance_that_missed_a_drop_terminates_its_sessions() {
    let mut world = three_instances();
    let cut = (world.leaders(GroupId(1))[0] + 1) % 3;
    let other = (cut + 1) % 3;
    world.connect(other, ADMIN);
    world.expect(other, ADMIN, &[("create database shop", "CREATE DATABASE")]);
    world.connect_to(cut, A, "shop");
    world.expect(cut, A, &[("create table t (id int primary key)", "CREATE TABLE")]);
    for (at, node) in world.nodes.iter_mut().enumerate() {
        node.unreachable = if at == cut { vec![0, 1, 2] } else { vec![cut] };
    }
    world.run(Duration::from_secs(40));
    assert_eq!(world.online_count(other), 2);
    let replace = [("drop database shop", "DROP DATABASE"), ("create database shop", "CREATE")];
    world.expect(other, ADMIN, &replace);
    world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
    world.run(Duration::from_secs(10));
    world.assert_received(cut, A, "57P01");
}
