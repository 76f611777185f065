//! Tests of global tables, which every replica set stores.

use basalt_base::BucketId;

use super::distributed::{accounts_in, replica_sets};
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

const CREATE: &str = "create table rate (id int primary key, code text unique, v int) distributed globally; \
    insert into rate select g, 'c' || g, 0 from generate_series(1, 20) g";

/// Returns `count` replica sets with the global table `rate`, and `A` and `B` connected to each.
fn with_rates(count: usize) -> World {
    let mut world = replica_sets(count);
    (0..count).for_each(|at| world.connect(at, B));
    world.expect(0, A, &[(CREATE, "INSERT 0 20")]);
    world
}

/// Asserts that the nodes in `holders` serve equal copies of the global tables.
fn check_copies(world: &World, holders: &[usize]) {
    let digest = |at: &usize| world.nodes[*at].instance.as_ref().unwrap().global_digest();
    let digests: BTreeSet<_> = holders.iter().map(digest).collect();
    assert!(digests.len() == 1 && !digests.contains(&None), "{digests:?}");
}

/// Makes every node drop the requests that statements and transactions send.
fn drop_statement_requests(world: &mut World) {
    for node in &mut world.nodes {
        node.drops_outgoing = |body| {
            use RequestKind::{Commit, Execute, RollBack, Shard, Write};
            matches!(
                body,
                Body::Request(Request {
                    kind: Shard { .. }
                        | Execute(_)
                        | Write { .. }
                        | Commit { .. }
                        | RollBack { .. },
                    ..
                })
            )
        };
    }
}

/// Delivers the `event` about their link to the node `to` to all other nodes.
pub fn report_link(world: &mut World, to: usize, event: fn(PeerAddr) -> Event<Msg>) {
    let peer = PeerAddr::new(world.nodes[to].config.address.as_str());
    for at in (0..world.nodes.len()).filter(|at| *at != to) {
        world.push(at, 0, event(peer.clone()));
    }
}

/// Starts a new replica set, and runs until the governor has given it a copy.
fn join(world: &mut World) -> usize {
    let at = world.add(1);
    world.run(Duration::from_secs(3));
    assert!(world.state(at, |s| s.replicas.owns(BucketId::GLOBAL)));
    world.connect(at, A);
    at
}

#[test]
fn reads_and_foreign_key_checks_need_no_other_instance() {
    let mut world = with_rates(3);
    let child = "create table price (id int primary key, rate int references rate)";
    world.expect(0, A, &[(child, "CREATE TABLE")]);
    drop_statement_requests(&mut world);
    for at in 0..3 {
        let id = accounts_in(&world, at + 1).next().unwrap();
        let join = format!("select code from account a, rate r where a.id = {id} and r.id = 3");
        let insert = format!("insert into price values ({id}, 4)");
        let orphan = format!("update price set rate = 99 where id = {id}");
        world.expect(
            at,
            A,
            &[
                ("select code from rate where id = 7", "c7"),
                ("select 'n', id from rate where code = 'c9'", "n9"),
                ("select 'n', count(*) from rate", "n20"),
                ("begin", "BEGIN"),
                ("select code from rate where id = 2 for share", "c2"),
                (&join, "c3"),
                (&insert, "INSERT 0 1"),
                ("commit", "COMMIT"),
                (&orphan, "23503"),
            ],
        );
    }
}

#[test]
fn writes_and_schema_changes_reach_every_copy() {
    let mut world = with_rates(3);
    for (step, (sql, expected)) in [
        ("update rate set v = v + 1", "UPDATE 20"),
        ("insert into rate values (30, 'c1', 0)", "23505"),
        ("insert into rate values (30, 'c1', 0) on conflict (code) do update set v = 5", "INSERT 0 1"),
        ("begin; delete from rate where id > 10; rollback", "ROLLBACK"),
        ("begin; delete from rate where id = 20; update account set balance = 1 where id = 1; commit", "COMMIT"),
        ("alter table rate alter v type bigint using v * 10", "ALTER TABLE"),
        ("alter table rate add r float8 default random()", "ALTER TABLE"),
        ("create unique index on rate (v)", "23505"),
        ("select 'n', count(*), sum(v) from rate", "n19230"),
        ("begin; truncate rate; insert into rate values (1); commit", "COMMIT"),
        ("select 'n', count(*) from rate", "n1"),
    ]
    .into_iter()
    .enumerate()
    {
        world.expect(step % 3, A, &[(sql, expected)]);
        check_copies(&world, &[0, 1, 2]);
    }
    world.check_stores();
}

#[test]
fn reads_survive_the_loss_of_another_replica_set_and_writes_fail_cleanly() {
    let mut world = with_rates(3);
    world.kill(0);
    report_link(&mut world, 0, |peer| Event::LinkDown { peer });
    world.run(Duration::from_secs(2));
    world.query(1, B, "update rate set v = 1 where id = 1");
    world.expect(2, A, &[("select 'n', sum(v) from rate", "n0")]);
    world.expect(1, A, &[("select 'n', v from rate where id = 1 for share", "n0")]);
    world.run(Duration::from_secs(12));
    assert!(world.received(1, B, "57P03"), "{:?}", world.response(1, B));
    world.start(0);
    report_link(&mut world, 0, |peer| Event::LinkUp { peer });
    world.run(Duration::from_secs(3));
    world.expect(1, B, &[("update rate set v = v + 1 returning 'n', v", "n1")]);
    check_copies(&world, &[0, 1, 2]);
}

#[test]
fn row_locks_conflict_across_copies() {
    let mut world = with_rates(2);
    let lock = |mode: &str| format!("select code from rate where id = 1 for {mode} nowait");
    for (held, wanted, expected) in [
        ("update", "update", "55P03"),
        ("update", "key share", "55P03"),
        ("share", "no key update", "55P03"),
        ("share", "share", "c1"),
    ] {
        for (holder, other) in [(0, 1), (1, 0)] {
            world.expect(holder, A, &[("begin", "BEGIN"), (&lock(held), "c1")]);
            world.expect(other, B, &[(&lock(wanted), expected)]);
            world.expect(holder, A, &[("rollback", "ROLLBACK")]);
        }
    }
    let claim = "select code from rate order by id limit 1 for update skip locked";
    world.expect(1, A, &[("begin", "BEGIN"), (claim, "c1")]);
    world.expect(0, B, &[("begin", "BEGIN"), (claim, "c2")]);
}

#[test]
fn skipped_row_stays_locked_on_no_copy() {
    let mut world = with_rates(2);
    let claim = "select code from rate order by id limit 1 for update skip locked";
    for (holder, other) in [(0, 1), (1, 0)] {
        // A shared lock is on one copy only, so the claim may find the other one free.
        world.expect(holder, A, &[("begin; select code from rate where id = 1 for share", "c1")]);
        world.expect(other, B, &[("begin", "BEGIN"), (claim, "c2")]);
        world.expect(holder, A, &[("commit", "COMMIT")]);
        world.expect(holder, A, &[("update rate set v = v + 1 where id = 1", "UPDATE 1")]);
        // The skipped row is not in the read set either.
        let update = "update rate set v = v + 1 where id = 2";
        world.expect(other, B, &[(update, "UPDATE 1"), ("commit", "COMMIT")]);
    }
}

#[test]
fn parent_cannot_be_deleted_under_a_child_on_another_copy() {
    let mut world = with_rates(2);
    let begin = "begin isolation level read committed";
    let insert =
        format!("insert into price values ({}, 4)", accounts_in(&world, 2).next().unwrap());
    world.expect(
        1,
        A,
        &[
            ("create table price (id int primary key, rate int references rate)", "CREATE TABLE"),
            (begin, "BEGIN"),
            (&insert, "INSERT 0 1"),
        ],
    );
    world.expect(0, B, &[(begin, "BEGIN")]);
    assert!(!world.returns(0, B, "delete from rate where id = 4", "DELETE"));
    world.expect(1, A, &[("commit", "COMMIT")]);
    assert!(world.received(0, B, "23503"), "{:?}", world.response(0, B));
}

#[test]
fn open_write_does_not_miss_a_new_copy() {
    for (sets, level) in [(1, "serializable"), (2, "serializable"), (2, "read committed")] {
        let mut world = with_rates(sets);
        let begin = format!("begin isolation level {level}");
        world.expect(0, A, &[(&begin, "BEGIN"), ("insert into rate values (50)", "INSERT 0 1")]);
        let new = world.add(1);
        world.run(Duration::from_secs(3));
        let is_committed = !world.returns(0, A, "commit", "40001");
        world.run(Duration::from_secs(3));
        world.connect(new, A);
        let expected = format!("n{}", 20 + usize::from(is_committed));
        world.expect(new, A, &[("select 'n', count(*) from rate", &expected)]);
        check_copies(&world, &[0, new]);
    }
}

#[test]
fn writer_with_a_stale_ring_does_not_miss_a_new_copy() {
    let mut world = with_rates(3);
    let stale = (1..3).find(|at| world.leaders(GroupId::RING) != [*at]).unwrap();
    world.nodes[stale].drops_raft = |group, _| group == GroupId::RING;
    let new = join(&mut world);
    assert_eq!(world.state(stale, |s| s.replicas.bucket_map.global_copies().len()), 3);
    assert!(!world.returns(stale, A, "update rate set v = 7 where id = 1", "UPDATE"));
    world.nodes[stale].drops_raft = |_, _| false;
    world.run(Duration::from_secs(4));
    assert!(world.received(stale, A, "UPDATE 1"), "{:?}", world.response(stale, A));
    world.expect(new, A, &[("select 'n', v from rate where id = 1", "n7")]);
}

#[test]
fn copy_completes_after_a_crash_at_any_step() {
    for (step, victim) in (0..12).zip([0, 1].into_iter().cycle()) {
        let mut world = with_rates(1);
        world.add(1);
        let has_begun = |s: &State| s.replicas.outbound_migration().is_some();
        while !world.state(0, has_begun) {
            world.run(Duration::from_millis(1));
        }
        world.run(Duration::from_millis(step));
        world.kill(victim);
        world.start(victim);
        while !(0..2).all(|at| world.state(at, |s| s.replicas.owns(BucketId::GLOBAL))) {
            world.run(Duration::from_millis(500));
            assert!(world.now < 30_000 * MS, "the copy did not complete after step {step}");
        }
        world.connect(0, ConnId(3));
        world.expect(0, ConnId(3), &[("update rate set v = 1", "UPDATE 20")]);
        check_copies(&world, &[0, 1]);
    }
}
