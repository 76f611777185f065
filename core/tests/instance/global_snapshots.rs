//! Tests of snapshots that span several replica sets.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_base::SqlState;
use basalt_exec::{KeyRange, ScanSource};
use basalt_session::Transaction;

use super::distributed::{accounts_in, one_account_per_set, replica_sets, transfer};
use super::*;
use basalt_core::internals::transport::pending_requests::RpcOutcome;
use basalt_core::internals::txn::locks::freeze;
use basalt_core::internals::txn::snapshots::global_snapshot::{open, take};
use basalt_core::message::{Lookup, LookupKind, ResponseKind, ShardRequest, WaitingSession};

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

#[test]
fn no_replica_set_freezes_while_another_defers_the_global_snapshot() {
    let mut world = replica_sets(2);
    let is_frozen = |world: &World| {
        (0..2).any(|at| {
            world.state(at, |s| {
                !s.replicas.current_leader_state().unwrap().freezes.by_transaction.is_empty()
            })
        })
    };
    assert!(world.returns(0, A, "begin read only", "BEGIN"));
    let other = world.nodes[1].instance.as_ref().unwrap().state().clone();
    let now = other.borrow().env.now.mono;
    other.borrow_mut().replicas.current_leader_state_mut().unwrap().freezes.not_before =
        now + Duration::from_millis(400);
    world.query(0, A, "select 'n', count(*) from account");
    for _ in 0..30 {
        world.run(Duration::from_millis(10));
        assert!(!is_frozen(&world));
    }
    world.run(Duration::from_millis(200));
    assert!(world.received(0, A, "n1000"), "{:?}", world.response(0, A));
}

#[test]
fn a_read_only_transaction_reads_one_snapshot_and_commits() {
    let mut world = replica_sets(2);
    world.connect(0, B);
    let [a, b] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let balance = |id| format!("select 'n', balance, 'n' from account where id = {id}");
    let total = ("select 'n', sum(balance) from account", "n100000");
    for at in 0..2 {
        for begin in [
            "begin read only",
            "begin isolation level repeatable read, read only",
            "begin; set transaction isolation level serializable, read only, deferrable",
        ] {
            world.expect(at, A, &[(begin, "BEGIN"), (&balance(a), "n100n")]);
            world.expect(0, B, &[(&transfer(a, b), "UPDATE 2")]);
            world.expect(at, A, &[(&balance(b), "n100n"), total, ("commit", "COMMIT")]);
            world.expect(0, B, &[(&transfer(b, a), "UPDATE 2")]);
        }
    }
}

#[test]
fn global_snapshot_does_not_see_a_later_truncate() {
    let mut world = replica_sets(2);
    world.connect(0, B);
    let [a, b] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    world.expect(0, B, &[("create table archive (id int primary key)", "CREATE TABLE")]);
    let begin = ("begin isolation level repeatable read, read only", "BEGIN");
    world.expect(0, A, &[begin, ("select 'n', count(*), 'n' from archive", "n0n")]);
    // Only the replica set of `a` is written to, and only that of `b` is read afterward.
    let insert = format!("insert into archive values ({a})");
    world.expect(0, B, &[(&insert, "INSERT 0 1"), ("truncate account", "TRUNCATE TABLE")]);
    world.expect(0, A, &[(&format!("select balance from account where id = {b}"), "40001")]);
}

/// Checks that a full scan of a sharded table under constant writes completes and sees a consistent
/// snapshot.
#[test]
fn busy_table_is_read_at_a_consistent_snapshot() {
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    for at in 0..2 {
        for round in 0..5 {
            world.query(at, A, "select 'n', count(*), sum(balance) from account");
            let mut transfers = 0;
            for step in 0.. {
                world.run(Duration::from_millis(1));
                if world.response(at, A).is_some() {
                    break;
                }
                assert!(step < 3_000, "no response after three seconds");
                if step == 0 || world.response(1 - at, B).is_some() {
                    transfers += 1;
                    let (from, to) = (1 + (step * 7 + round) % 1000, 1 + (step * 13 + 5) % 1000);
                    let transfer = format!(
                        "update account set balance = balance + case when id = {from} then 1 else -1 end
                         where id in ({from}, {to}) and {from} <> {to}"
                    );
                    world.query(1 - at, B, &transfer);
                }
            }
            assert!(world.received(at, A, "n1000100000"), "{:?}", world.response(at, A));
            assert!(transfers > 0);
            world.run(Duration::from_millis(100));
        }
    }
}

/// Begins a transaction on `A` and makes its first statement conflict with concurrent writes until
/// it pins a global snapshot.
fn begin_on_pinned_snapshot(world: &mut World) {
    let remote_id = one_account_per_set(world, 2)[1];
    assert!(world.returns(0, A, "begin", "BEGIN"));
    world.query(0, A, "select sum(balance) from account");
    let write = format!("update account set balance = balance + 1 where id = {remote_id}");
    world.query(1, B, &write);
    let deadline = world.now + 3_000 * MS;
    while world.response(0, A).is_none() {
        assert!(world.now < deadline, "no response after three seconds");
        world.run(Duration::from_micros(100));
        if world.response(1, B).is_some() {
            world.query(1, B, &write);
        }
    }
    world.run(Duration::from_secs(6));
    assert!(world.state(0, |s| s.transactions.has_pinned_buckets()));
}

/// Checks that a long `UPDATE` terminates in a transaction that has pinned a global snapshot.
/// Retrying it would see the same stale rows forever, while blocking all other writers of the
/// table.
#[test]
fn long_update_on_pinned_snapshot_terminates() {
    disable_replays();
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    let create = "create table g (k int, id int, v int, primary key (k, id)) distributed by (k)";
    let k = accounts_in(&world, 1).next().unwrap();
    let fill = format!("insert into g select {k}, generate_series(1, 20000), 0");
    world.expect(0, A, &[(create, "CREATE TABLE"), (&fill, "INSERT 0 20000")]);
    let update_one = format!("update g set v = v + 1 where k = {k} and id = 7");
    begin_on_pinned_snapshot(&mut world);
    world.expect(0, B, &[(&update_one, "UPDATE 1")]);
    let update_many = format!("update g set v = 9 where k = {k} and id % 1000 = 7");
    world.expect(0, A, &[(&update_many, "UPDATE 20"), ("commit", "40001")]);
    begin_on_pinned_snapshot(&mut world);
    world.expect(0, B, &[(&update_one, "UPDATE 1")]);
    let lock = format!("select id from g where k = {k} and v = 1 for update");
    world.expect(0, A, &[(&lock, "40001")]);
}

/// Checks that a statement is not retried on a pinned snapshot after a row that it writes has
/// changed. Each retry would take a round trip to read the same version again.
#[test]
fn distributed_update_of_a_changed_row_on_pinned_snapshot_fails_at_once() {
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    let [a, b] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let create = "create table g (k int primary key, v int) distributed by (k)";
    let fill = format!("insert into g values ({a}, 0), ({b}, 0)");
    world.expect(0, A, &[(create, "CREATE TABLE"), (&fill, "INSERT 0 2")]);
    begin_on_pinned_snapshot(&mut world);
    world.expect(0, B, &[(&format!("update g set v = 1 where k = {a}"), "UPDATE 1")]);
    world.latency = 20 * MS;
    let update = format!("update g set v = v + (select v from g where k = {b}) where k = {a}");
    world.query(0, A, &update);
    world.run(Duration::from_millis(400));
    assert!(world.received(0, A, "40001"), "{:?}", world.response(0, A));
}

/// Checks that a global snapshot cannot be used to read a replica set that it did not include, such
/// as one that received its first buckets just afterward. The result would be inconsistent.
#[test]
fn global_snapshot_cannot_read_an_excluded_replica_set() {
    let mut world = replica_sets(2);
    let shared = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let answers = Rc::new(RefCell::new(Vec::new()));
    let reader = {
        let (shared, answers) = (shared.clone(), answers.clone());
        async move {
            let (id, deadline) = {
                let state = &mut *shared.borrow_mut();
                let instance = state.env.instance_id();
                (state.transactions.begin(instance), state.env.now.mono + Duration::from_secs(5))
            };
            let transaction = Transaction::begin(id, 0);
            let groups = [GroupId(1), GroupId(2)];
            for is_complete in [false, true] {
                if is_complete {
                    let interrupt = Default::default();
                    take(&shared, &transaction, Default::default(), &interrupt).await.unwrap();
                } else {
                    // The coordinator leaves out only a replica set that is down.
                    transaction.next_attempt();
                    for request in [
                        ShardRequest::Freeze { transaction: id, coverage: Default::default() },
                        ShardRequest::PinSnapshot {
                            transaction: transaction.progress(groups[0]),
                            coverage: Default::default(),
                            stamp: None,
                        },
                        ShardRequest::Thaw { transaction: id },
                    ] {
                        let _ = basalt_core::internals::rpc::client::call_shard(
                            &shared, groups[0], request, deadline,
                        )
                        .await;
                    }
                    transaction.record_response(groups[0]);
                    transaction.take_global_snapshot();
                }
                for group in groups {
                    let progress = transaction.progress(group);
                    let request = ShardRequest::Read {
                        transaction: progress,
                        waiter: WaitingSession { pid: 0, timeout_ms: None },
                        columns: Default::default(),
                        lookups: Vec::new(),
                    };
                    let answer = basalt_core::internals::rpc::client::call_shard(
                        &shared, group, request, deadline,
                    )
                    .await;
                    answers.borrow_mut().push(answer);
                }
            }
        }
    };
    shared.borrow().env.spawner.spawn(reader);
    world.run(Duration::from_secs(2));
    let answers = answers.take();
    assert!(
        matches!(&answers[..], [
            RpcOutcome::Response(ResponseKind::LookupResults(..)),
            RpcOutcome::Response(ResponseKind::Failed(error)),
            // The second snapshot includes both replica sets.
            RpcOutcome::Response(ResponseKind::LookupResults(..)),
            RpcOutcome::Response(ResponseKind::LookupResults(..)),
        ] if error.state == SqlState::SerializationFailure),
        "{answers:?}"
    );
}

/// Checks that a global snapshot sees all earlier commits, even to rows that an abandoned attempt
/// of the statement had read before they changed.
#[test]
fn global_snapshot_is_current_despite_earlier_reads() {
    let mut world = replica_sets(2);
    let shared = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let (transaction, lookup) = {
        let state = &mut *shared.borrow_mut();
        let instance = state.env.instance_id();
        let catalog = &state.replicas.ring.as_ref().unwrap().state.catalog;
        let table = catalog.tables.by_name("public", "account").unwrap();
        let range = KeyRange { start: Vec::new(), end: None };
        let source = ScanSource::AllBuckets;
        let kind = LookupKind::Range { source, range, filter: None, after: None, first_rows: None };
        let lookup = Lookup { table: table.id, version: table.version, kind };
        (Rc::new(Transaction::begin(state.transactions.begin(instance), 0)), lookup)
    };
    let answers = Rc::new(RefCell::new(Vec::new()));
    for takes_snapshot in [false, true] {
        let (shared, answers) = (shared.clone(), answers.clone());
        let (transaction, lookup) = (transaction.clone(), lookup.clone());
        let state = shared.clone();
        state.borrow().env.spawner.spawn(async move {
            let groups = [GroupId(1), GroupId(2)];
            let deadline = shared.borrow().env.now.mono + Duration::from_secs(1);
            if takes_snapshot {
                take(&shared, &transaction, Default::default(), &Default::default()).await.unwrap();
            }
            for group in groups {
                let (transaction, lookups) = (transaction.progress(group), vec![lookup.clone()]);
                let kind = ShardRequest::Read {
                    transaction,
                    waiter: WaitingSession { pid: 0, timeout_ms: None },
                    columns: Default::default(),
                    lookups,
                };
                let answer =
                    basalt_core::internals::rpc::client::call_shard(&shared, group, kind, deadline)
                        .await;
                answers.borrow_mut().push(format!("{answer:?}"));
            }
        });
        world.run(Duration::from_millis(500));
        let update = "update account set balance = balance + 1";
        assert!(world.returns(0, A, update, "UPDATE 1000"), "{:?}", world.response(0, A));
    }
    let answers = answers.take();
    assert!(answers.iter().all(|answer| answer.contains("LookupResults")), "{answers:?}");
    assert!(
        answers[0] != answers[2] && answers[1] != answers[3],
        "the snapshot returned stale rows"
    );
}

/// Checks that a global snapshot that includes a write also includes a prepared transaction that
/// has read the row before that write.
#[test]
fn global_snapshot_is_a_prefix_of_the_serial_order() {
    let mut world = replica_sets(2);
    world.connect(1, B);
    let ids = one_account_per_set(&world, 2);
    let read = |id: u32| format!("select 'n', balance from account where id = {id}");
    let write = |id: u32| format!("update account set balance = 7 where id = {id}");
    world.expect(
        1,
        A,
        &[("begin", "BEGIN"), (&read(ids[1]), "n100"), (&write(ids[0]), "UPDATE 1")],
    );
    world.query(1, A, "commit");
    // The prepare request is on its way, so only the decision is delayed.
    world.run(Duration::from_micros(500));
    world.nodes[1].delay_requests_to = Some(0);
    world.run(Duration::from_millis(20));
    world.nodes[1].delay_requests_to = None;
    assert!(world.state(0, |s| s.replicas.shard.as_ref().unwrap().ledger.has_prepared()));
    world.query(1, B, &write(ids[1]));
    world.run(Duration::from_millis(20));
    assert!(world.received(1, B, "UPDATE 1"));
    world.query(0, A, "begin read only; select 'n', count(*) from account where balance = 7");
    world.run(Duration::from_millis(200));
    world.deliver_delayed();
    world.run(Duration::from_secs(2));
    let expected = if world.received(1, A, "COMMIT") { "n2" } else { "n1" };
    assert!(world.received(0, A, expected), "{:?}", world.response(0, A));
}

/// Checks that a delayed request of an abandoned attempt neither unpins nor replaces the global
/// snapshot of a later attempt.
#[test]
fn late_pin_request_leaves_a_global_snapshot_intact() {
    let world = replica_sets(1);
    let shared = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let state = &mut *shared.borrow_mut();
    let (instance, group) = (state.env.instance_id(), state.replicas.own_group());
    for is_participant in [true, false] {
        let transaction = Transaction::begin(state.transactions.begin(instance), 0);
        if is_participant {
            state.begin_statement(transaction.progress(group), std::iter::empty()).unwrap();
            transaction.record_response(group);
        }
        transaction.next_attempt();
        let late = transaction.progress(group);
        transaction.next_attempt();
        state.pin_global_snapshot(transaction.progress(group)).unwrap();
        assert!(state.pin_global_snapshot(late).is_err());
        assert!(state.transactions.has_pinned_snapshot(transaction.id()));
        state.transactions.close(transaction.id());
        state.transactions.ended(transaction.id());
    }
}

#[test]
fn thaw_resumes_writers_without_a_timer() {
    let mut world = replica_sets(2);
    world.connect(0, B);
    let account = one_account_per_set(&world, 2)[0];
    let shared = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let (frozen, instance) = (shared.clone(), world.state(0, |state| state.env.instance_id()));
    let reader = shared.borrow_mut().transactions.next_id(instance);
    shared.borrow().env.spawner.spawn(async move {
        freeze::begin(&frozen, reader, Default::default()).await;
    });
    world.query(0, B, "select 1");
    world.run(Duration::from_micros(50));
    world.query(0, A, &format!("update account set balance = 1 where id = {account}"));
    world.run(Duration::from_micros(2_500));
    assert!(!world.received(0, A, "UPDATE 1"));
    {
        let state = &mut *shared.borrow_mut();
        freeze::thaw(&state.env, &mut state.replicas, reader).unwrap();
    }
    let last_commit = |state: &State| state.replicas.shard.as_ref().unwrap().clock.last();
    let before = world.state(0, last_commit);
    // Any event starts the next turn.
    world.query(0, B, "select 1");
    world.run(Duration::from_micros(50));
    assert!(world.state(0, last_commit) > before);
}

/// Checks that a freeze does not delay a large prepare on a participant other than the primary,
/// because the same snapshot may be waiting for that primary's decision.
#[test]
fn freeze_does_not_delay_a_large_prepare_outside_the_primary() {
    let mut world = replica_sets(2);
    let insert = "insert into account select g, 'new', 0 from generate_series(1001, 4000) g";
    world.expect(0, A, &[("begin", "BEGIN"), (insert, "INSERT 0 3000")]);
    let shared = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let (frozen, instance) = (shared.clone(), world.state(0, |state| state.env.instance_id()));
    let reader = shared.borrow_mut().transactions.next_id(instance);
    shared.borrow().env.spawner.spawn(async move {
        freeze::begin(&frozen, reader, Default::default()).await;
    });
    world.query(0, A, "commit");
    world.run(Duration::from_millis(300));
    assert!(world.state(0, |state| state.admission().has_freeze()));
    assert!(world.received(0, A, "COMMIT"), "{:?}", world.response(0, A));
}

#[test]
fn late_freeze_of_an_earlier_attempt_does_not_hide_a_lapse() {
    let mut world = replica_sets(1);
    let shared = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let own = world.state(0, |state| state.env.instance_id());
    let transaction = Transaction::begin(shared.borrow_mut().transactions.begin(own), 0);
    let outcome = Rc::new(RefCell::new(None));
    let (spawner, taken) = (shared.borrow().env.spawner.clone(), outcome.clone());
    spawner.spawn(async move {
        let interrupt = Default::default();
        let open = async || open(&shared, &transaction, Default::default(), &interrupt).await;
        let read_id = async {
            let state = shared.borrow();
            Ok(*state
                .replicas
                .current_leader_state()
                .unwrap()
                .freezes
                .by_transaction
                .keys()
                .next()
                .unwrap())
        };
        let first = open().await.unwrap().pin(read_id).await;
        let lapse = async {
            basalt_core::internals::wait::pause_for(&shared, Duration::from_millis(600)).await;
            freeze::begin(&shared, first.unwrap(), Default::default()).await;
            Ok(())
        };
        let second = open().await.unwrap().pin(lapse).await;
        taken.replace(Some(second.map_err(|error| error.state)));
    });
    world.run(Duration::from_secs(2));
    assert_eq!(outcome.take(), Some(Err(SqlState::SerializationFailure)));
}

const REPEATABLE_READ: &str = "begin isolation level repeatable read";

/// Runs transfers on every instance for one second, while a reader starts `reader` every two
/// milliseconds. Each must receive `expected`. Returns the numbers of transfers and of readers that
/// have ended, and whether commits were ever frozen.
fn transfer_beside_readers(world: &mut World, reader: &str, expected: &str) -> (u32, u32, bool) {
    let instances = world.nodes.len();
    let readers: Vec<_> = (0..120).map(|n| (n % instances, ConnId(10 + n as u64))).collect();
    readers.iter().for_each(|(at, conn)| world.connect(*at, *conn));
    let (mut idle, mut busy) = (readers, Vec::new());
    let (mut transfers, mut reads, mut was_frozen) = (0, 0, false);
    for step in 0..4_000 {
        for at in 0..instances {
            if step == 0 || world.is_ready(at, A) {
                transfers += u32::from(step > 0 && world.received(at, A, "UPDATE 2"));
                let from = 1 + (step * 7 + at as u32 * 331) % 500;
                world.query(at, A, &transfer(from, 500 + (from * 13) % 500 + 1));
            }
            was_frozen |= world.state(at, |state| state.admission().has_freeze());
        }
        for (at, conn) in busy.extract_if(.., |(at, conn)| world.is_ready(*at, *conn)) {
            assert!(world.received(at, conn, expected), "{:?}", world.response(at, conn));
            assert!(world.received(at, conn, "COMMIT"), "{:?}", world.response(at, conn));
            idle.insert(0, (at, conn));
            reads += 1;
        }
        if let Some((at, conn)) = idle.pop_if(|_| step % 8 == 0) {
            world.query(at, conn, reader);
            busy.push((at, conn));
        }
        world.run(Duration::from_micros(250));
    }
    (transfers, reads, was_frozen)
}

#[test]
fn a_repeatable_read_reader_neither_fails_nor_stops_writers() {
    let read = |ids| format!("select 'n', count(*) from account where id {ids} and balance > 0");
    let sum = "select 's', sum(balance) from account";
    let reader = format!("{REPEATABLE_READ}; {}; {sum}; commit", read("in (1, 2, 3)"));
    let (transfers, reads, was_frozen) =
        transfer_beside_readers(&mut replica_sets(3), &reader, "s100000");
    assert!(transfers > 100 && reads > 400 && !was_frozen, "{transfers} {reads} {was_frozen}");
}

#[test]
fn writers_keep_their_rate_beside_500_read_only_transactions_per_second() {
    let rate = |begin: &str| {
        let reader = format!("{begin}; select 'n', id from account where id = 1; commit");
        let (transfers, reads, _) = transfer_beside_readers(&mut replica_sets(3), &reader, "n1");
        assert!(reads > 400, "{reads} readers have ended");
        transfers
    };
    let (plain, read_only) = (rate("begin"), rate("begin read only"));
    println!("transfers per second: {plain} with BEGIN, {read_only} with BEGIN READ ONLY");
    assert!(read_only * 100 >= plain * 85, "{read_only} against {plain}");
}

/// Checks that a snapshot by stamp has a transaction whose primary participant has committed it,
/// although the other participant applies it after the stamp, and that its rows can then be
/// updated.
#[test]
fn a_snapshot_by_stamp_has_a_commit_that_a_participant_applies_late() {
    let mut world = replica_sets(2);
    world.connect(1, B);
    let [a, b] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let set = |id, balance| format!("update account set balance = {balance} where id = {id}");
    let read = |id| format!("select 'n', balance, 'n' from account where id = {id}");
    let other = "create table other (id int primary key) distributed globally";
    world.expect(0, A, &[(other, "CREATE TABLE")]);
    world.expect(0, A, &[("begin", "BEGIN"), (&set(a, 7), "UPDATE 1"), (&set(b, 7), "UPDATE 1")]);
    world.query(0, A, "commit");
    while !world.state(1, |state| state.replicas.shard.as_ref().unwrap().ledger.has_prepared()) {
        world.run(Duration::from_micros(100));
    }
    world.nodes[0].delay_requests_to = Some(1);
    world.run(Duration::from_millis(20));
    assert!(world.state(1, |state| state.replicas.shard.as_ref().unwrap().ledger.has_prepared()));
    world.query(1, B, &format!("{REPEATABLE_READ}; {}", read(a)));
    world.run(Duration::from_millis(20));
    world.nodes[0].delay_requests_to = None;
    world.deliver_delayed();
    world.run(Duration::from_millis(100));
    assert!(world.received(1, B, "n7n"), "{:?}", world.response(1, B));
    // The rows of the late commit do not make the reader a writer of their table.
    world.expect(1, B, &[(&read(b), "n7n")]);
    let lock = "begin; lock table account in share mode nowait";
    world.expect(0, A, &[(lock, "LOCK TABLE"), ("commit", "COMMIT")]);
    // An importer cannot keep the late commit once it writes, which matters only for its table.
    world.expect(1, B, &[("select '<' || pg_export_snapshot() || '>'", "SELECT 1")]);
    let (response, _) = world.response(1, B).unwrap();
    let name = response.rsplit_once('<').unwrap().1.split_once('>').unwrap().0;
    let import = format!("{REPEATABLE_READ}; set transaction snapshot '{name}'");
    let write = format!("{import}; insert into other values (1)");
    world.expect(0, A, &[(&write, "INSERT 0 1"), (&read(b), "40001"), ("rollback", "ROLLBACK")]);
    world.expect(0, A, &[(&write, "INSERT 0 1"), ("commit", "COMMIT")]);
    world.expect(1, B, &[(&read(b), "n7n"), (&set(b, 8), "UPDATE 1"), ("commit", "COMMIT")]);
    world.expect(0, A, &[(&read(b), "n8n")]);
}

#[test]
fn a_repeatable_read_transaction_cannot_overwrite_a_row_that_changed_after_its_snapshot() {
    let mut world = replica_sets(2);
    world.connect(0, B);
    let [a, b] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let read = |id| format!("select 'n', balance, 'n' from account where id = {id}");
    let add = |id| format!("update account set balance = balance + 1 where id = {id}");
    world.expect(0, A, &[(REPEATABLE_READ, "BEGIN"), (&read(a), "n100n")]);
    world.expect(0, B, &[(&add(b), "UPDATE 1")]);
    world.expect(0, A, &[(&read(b), "n100n")]);
    assert!(world.returns(0, A, &format!("{}; commit", add(b)), "40001"));
    world.expect(0, B, &[(&read(b), "n101n")]);
}

#[test]
fn table_locks_and_explain_leave_a_repeatable_read_reader_on_its_snapshot() {
    let mut world = replica_sets(3);
    world.connect(0, B);
    let sum = "select 's', sum(balance) from account";
    let lock = "lock account in access share mode";
    let explain = "explain update account set balance = 0";
    for (round, (before, after)) in (0..).zip([(lock, ""), ("", lock), ("", explain)]) {
        let expected = format!("s{}", 100_000 + 1_000 * round);
        world.expect(1, A, &[(&format!("{REPEATABLE_READ}; {before}; {sum}; {after}"), &expected)]);
        world.expect(0, B, &[("update account set balance = balance + 1", "UPDATE 1000")]);
        world.expect(1, A, &[(sum, &expected), ("commit", "COMMIT")]);
    }
}

#[test]
fn the_snapshots_of_pg_dump_do_not_stop_writers() {
    let sum = "select 's', sum(balance) from account where id < 0 union select 's', 7";
    for first in ["lock account in access share mode", "select pg_export_snapshot()"] {
        let reader = format!("{REPEATABLE_READ}, read only; {first}; {sum}; commit");
        let (_, reads, was_frozen) = transfer_beside_readers(&mut replica_sets(3), &reader, "s7");
        assert!(reads > 100 && !was_frozen, "{first}: {reads} {was_frozen}");
    }
}
