//! Tests of transactions that update a row whose newest version is not replicated yet.

use super::transactions::{run_script, three_clients};
use super::*;

/// Sets whether the followers of the replica set receive log entries.
fn replicate(world: &mut World, is_on: bool) {
    for node in &mut world.nodes {
        node.drops_raft = match is_on {
            true => |_, _| false,
            false => |group, message| group == GroupId(1) && message.entry_bytes() > 0,
        };
    }
    world.run(Duration::from_secs(u64::from(is_on)));
}

#[test]
fn transactions_on_one_row_share_a_round_of_replication() {
    for level in ["serializable", "read committed"] {
        let (mut world, at) = three_clients(true);
        let clients: Vec<_> = (0..12).map(|n| (at[n % 3], ConnId(10 + n as u64))).collect();
        clients.iter().for_each(|(at, conn)| world.connect(*at, *conn));
        replicate(&mut world, false);
        for (at, conn) in &clients {
            let update =
                format!("begin isolation level {level}; update t set v = v + 1 where id = 1");
            world.query(*at, *conn, &update);
            world.run(Duration::from_millis(20));
            assert!(world.received(*at, *conn, "UPDATE 1"), "{level}, {conn:?}");
            world.query(*at, *conn, "commit");
            world.run(Duration::from_millis(20));
            assert_eq!(world.response(*at, *conn), None);
        }
        replicate(&mut world, true);
        assert!(clients.iter().all(|(at, conn)| world.received(*at, *conn, "COMMIT")));
        run_script(&mut world, at, "c: select '<' || v || '>' from t where id = 1 => <22>");
    }
}

#[test]
fn a_reply_that_reveals_an_uncommitted_version_waits() {
    const INCREMENT: &str = "update t set v = v + 1 where id = 1";
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "c: create table checked (id int primary key, v int check (v >= 0)) => CREATE
         c: create table keyed (id int primary key, v int, unique (id, v)) => CREATE
         c: insert into checked values (1, 0); insert into keyed values (1, 0) => INSERT",
    );
    for (uncommitted, blind, revealing) in [
        (INCREMENT, INCREMENT, "select v from t where id = 1"),
        (INCREMENT, INCREMENT, "select sum(v) from t"),
        (INCREMENT, INCREMENT, "insert into checked select 2, v from t where id = 1"),
        (INCREMENT, "", "update t set v = v + 1 where id = 1 returning v"),
        (INCREMENT, "", "update t set v = 0 where id = 1 and v > 0"),
        (INCREMENT, "", "update t set v = v / 0 where id = 1"),
        ("update checked set v = v + 1", "", "update checked set v = v - 1 where id = 1"),
        ("update keyed set v = v + 1", "", "update keyed set v = v + 1 where id = 1"),
        ("insert into t values (4, 0)", "", "update t set v = 1 where id = 4"),
        ("delete from t where id = 4", "", "update t set v = 1 where id in (1, 4)"),
        ("delete from t where id = 3", "", "update t set v = 1 where id = 3"),
    ] {
        replicate(&mut world, false);
        let result = if blind.is_empty() { "BEGIN" } else { "UPDATE 1" };
        run_script(
            &mut world,
            at,
            &format!(
                "c: {uncommitted} => ...
                 a: begin; {blind} => {result}
                 a: {revealing} => ..."
            ),
        );
        replicate(&mut world, true);
        run_script(&mut world, at, "a => Z\n a: rollback => ROLLBACK");
    }
}

#[test]
fn a_transaction_does_not_outlive_the_version_that_it_has_updated() {
    disable_replays();
    let (mut world, at) = three_clients(true);
    replicate(&mut world, false);
    run_script(
        &mut world,
        at,
        "c: update t set v = 100 where id = 1 => ...
         a: begin; update t set v = v + 1 where id = 1 => UPDATE 1",
    );
    world.kill(at[2]);
    replicate(&mut world, true);
    world.run(Duration::from_secs(3));
    run_script(
        &mut world,
        at,
        "a: commit => 40001\n a: select '<' || v || '>' from t where id = 1 => <10>",
    );
}
