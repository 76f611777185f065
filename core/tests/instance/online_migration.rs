//! Tests of bucket migrations that run concurrently with statements, transactions and failures.

use basalt_base::BucketId;

use super::distributed::{accounts_in, bucket_of, replica_sets, served_buckets};
use super::rebalance::{shard_request, start_migration};
use super::*;
use basalt_core::internals::replicas::handovers;
use basalt_core::message::ShardRequest;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

const FILL: &str = "drop table if exists t; \
    create table t (w int, id int, v int, primary key (w, id)); \
    create index on t (v); insert into t select 1, g, 0 from generate_series(1, 400) g";
const TOTALS: &str =
    "select 'n' || count(*) || '/' || coalesce(sum(v), 0) || '.' from t where w = 1";

/// Two single-instance replica sets, with the table `t` in one bucket. Its copy takes about 100 ms.
struct Cluster {
    world: World,
    bucket: BucketId,
}

impl Cluster {
    fn new() -> Cluster {
        let mut world = replica_sets(2);
        let pause = "alter system set governor_move_buckets = false";
        world.expect(0, A, &[(pause, "ALTER SYSTEM"), (FILL, "INSERT 0 400")]);
        for at in 0..2 {
            world.connect(at, B);
            world.nodes[at].config.limits.entry_rows = 3;
            let instance = world.nodes[at].instance.as_ref().unwrap();
            instance.state().borrow_mut().env.config.limits.entry_rows = 3;
        }
        Cluster { world, bucket: bucket_of(1) }
    }

    /// Returns the node that owns the bucket, according to the ring.
    fn owner(&self) -> usize {
        self.world.state(0, |s| s.replicas.bucket_map.owner(self.bucket)).0 as usize - 1
    }

    /// Starts migrating the bucket to the other replica set, and returns its source.
    fn start(&mut self) -> usize {
        let from = self.owner();
        start_migration(&self.world, from, vec![self.bucket], GroupId(2 - from as u64));
        from
    }

    fn staged_rows(&self, at: usize) -> u64 {
        self.world.usage(at).unowned_rows
    }

    /// Runs the cluster until `is_done`, which must take less than ten seconds.
    fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) {
        let deadline = self.world.now + 10_000 * MS;
        while !is_done(self) {
            assert!(self.world.now < deadline, "timed out");
            self.world.run(Duration::from_millis(1));
        }
    }

    /// Runs `sql` on node `at`, checks that the response contains `text`, and returns the time that
    /// this took in milliseconds.
    fn timed(&mut self, at: usize, conn: ConnId, sql: &str, text: &str) -> u64 {
        let began = self.world.now;
        self.world.query(at, conn, sql);
        self.run_until(|cluster| is_answered(&cluster.world, at, conn));
        assert!(self.world.received(at, conn, text), "{sql}: {:?}", self.world.response(at, conn));
        (self.world.now - began) / MS
    }

    /// Checks that no replica set keeps anything of a migration.
    fn check_settled(&mut self) {
        self.world.run(Duration::from_secs(2));
        for usage in [0, 1].map(|at| self.world.usage(at)) {
            assert_eq!((usage.migrations, usage.unowned_rows, usage.superseded), (0, 0, 0));
        }
        self.world.check_stores();
    }
}

/// Returns whether the connection has received the `ReadyForQuery` message for its last query.
fn is_answered(world: &World, at: usize, conn: ConnId) -> bool {
    let output = world.nodes[at].output.get(&conn);
    output.is_some_and(|(bytes, _)| bytes.windows(5).any(|message| message == b"Z\0\0\0\x05"))
}

#[test]
fn bucket_is_served_during_its_copy_and_no_write_is_lost() {
    let mut cluster = Cluster::new();
    let from = cluster.start();
    cluster.run_until(|cluster| cluster.staged_rows(1 - from) >= 50);
    for (sql, text) in [
        ("update t set v = 5 where w = 1 and id in (1, 400)", "UPDATE 2"),
        ("delete from t where w = 1 and id in (2, 399)", "DELETE 2"),
        ("update t set v = 1 where w = 1 and id between 10 and 19", "UPDATE 10"),
        ("begin; insert into t values (1, 0, 7); commit", "COMMIT"),
        ("select 'n', count(*) from t where v = 0", "n386"),
        ("select phase, buckets, tuples_total >= 400 from pg_stat_progress_rebalance", "copying1t"),
    ] {
        assert!(cluster.timed(from, A, sql, text) <= 10, "{sql}");
    }
    let mut slowest = 0;
    while cluster.owner() == from {
        slowest = slowest.max(cluster.timed(
            from,
            A,
            "select 'v', v from t where w = 1 and id = 1",
            "v5",
        ));
    }
    assert!(slowest <= 30, "a read took {slowest} ms");
    cluster.timed(1 - from, A, TOTALS, "n399/27.");
    cluster.timed(from, A, "select 'n', count(*) from t where v = 0", "n386");
    let metrics = cluster.world.state(from, |s| s.env.collector.metrics.migrations.clone());
    assert!(metrics.rows_sent > 400 && metrics.handover_time.count > 0, "{metrics:?}");
    cluster.check_settled();
}

#[test]
fn handover_waits_for_long_transactions_without_delaying_other_clients() {
    let mut cluster = Cluster::new();
    let blocker = "select phase || query from pg_stat_progress_rebalance, pg_stat_activity \
        where pid = any (blocking_pids)";
    let update = "update t set v = v + 1 where w = 1 and id = 1";
    let short = "begin; update t set v = v + 1 where w = 1 and id = 2; commit";
    for (mode, first, last) in [
        ("", "select v from t where w = 1 and id = 1", update),
        (
            "isolation level read committed",
            "select v from t where w = 1 and id = 1 for update",
            update,
        ),
        ("", "insert into t values (1, 401, 0)", update),
        ("read only", "select count(*) from account", TOTALS),
        (
            "read only",
            "declare c cursor for select * from t",
            "fetch all c; select count(*) from t",
        ),
    ] {
        cluster.world.expect(0, A, &[(&format!("begin {mode}"), "BEGIN"), (first, "ZT")]);
        let from = cluster.start();
        for _ in 0..20 {
            cluster.world.run(Duration::from_millis(53));
            assert!(cluster.timed(from, B, short, "COMMIT") <= 2, "{first}");
        }
        cluster.timed(0, B, blocker, &format!("waiting for transactions{first}"));
        cluster.timed(0, A, last, "ZT");
        cluster.timed(0, A, "commit", "COMMIT");
        cluster.run_until(|cluster| cluster.owner() != from);
    }
    cluster.timed(0, A, TOTALS, "n401/103.");
    cluster.check_settled();
}

#[test]
fn statement_does_not_read_a_bucket_that_arrived_after_its_snapshot() {
    let mut cluster = Cluster::new();
    let to = 1 - cluster.owner();
    let id = accounts_in(&cluster.world, to + 1).next().unwrap();
    // The second bucket depends on the first row, so the statement starts on the destination.
    let total = format!(
        "select 'n' || balance + (select v from t where w = a.w and id = 1) || '.' \
         from (select balance, 1 + length(pg_sleep(2)::text) as w \
               from account where id = {id} offset 0) a"
    );
    cluster.world.query(to, B, &total);
    cluster.world.run(Duration::from_millis(10));
    let transfer = format!(
        "update account set balance = balance - 7 where id = {id}; \
         update t set v = 7 where w = 1 and id = 1"
    );
    cluster.timed(0, A, &transfer, "UPDATE 1");
    cluster.start();
    cluster.run_until(|cluster| cluster.owner() == to);
    assert!(!is_answered(&cluster.world, to, B));
    cluster.run_until(|cluster| is_answered(&cluster.world, to, B));
    assert!(cluster.world.received(to, B, "n100."), "{:?}", cluster.world.response(to, B));
    cluster.check_settled();
}

#[test]
fn handover_aborts_a_transaction_only_after_its_timeout() {
    disable_replays();
    let mut cluster = Cluster::new();
    let update = "update t set v = 1 where w = 1 and id = 1";
    let timeout = "alter system set governor_handover_timeout = 2";
    cluster.world.expect(0, A, &[(timeout, "ALTER"), ("begin", "BEGIN"), (update, "UPDATE 1")]);
    let (from, began) = (cluster.start(), cluster.world.now);
    cluster.run_until(|cluster| cluster.owner() != from);
    assert!((2_000..2_500).contains(&((cluster.world.now - began) / MS)));
    cluster.world.expect(0, A, &[("commit", "40001"), (TOTALS, "n400/0.")]);
    let metrics = cluster.world.state(from, |s| s.env.collector.metrics.migrations.clone());
    assert_eq!(metrics.transactions_aborted, 1);
}

/// Runs clients whose transactions always overlap, because they all queue for one row lock, while a
/// replica set joins. The holder of that lock then needs a row on yet another replica set.
#[test]
fn replica_set_joins_under_continuous_load_without_any_error() {
    let mut world = replica_sets(2);
    let hot = accounts_in(&world, 2).next().unwrap();
    let clients: Vec<(usize, ConnId)> = (0..6).map(|k| (k % 2, ConnId(10 + k as u64))).collect();
    clients.iter().for_each(|(at, conn)| world.connect(*at, *conn));
    let mut sent = vec![0_u32; clients.len()];
    world.add(1);
    let deadline = world.now + 10_000 * MS;
    while world.now < deadline
        && (world.now + 9_000 * MS < deadline || served_buckets(&world, 2) < 1000)
    {
        for (client, (at, conn)) in clients.iter().copied().enumerate() {
            if !is_answered(&world, at, conn) {
                continue;
            }
            assert!(!world.received(at, conn, "ERROR"), "{:?}", world.response(at, conn));
            let row = 1 + client as u32 + 6 * (sent[client] * 37 % 160);
            let row = if row == hot { 999 - client as u32 } else { row };
            let change =
                |id, by| format!("update account set balance = balance + {by} where id = {id}");
            let sql = match sent[client] % 5 {
                0 => "begin isolation level read committed".to_owned(),
                1 => change(row, 1),
                2 => change(hot, 1),
                3 => change(row, -2),
                _ => "commit".to_owned(),
            };
            world.query(at, conn, &sql);
            sent[client] += 1;
        }
        world.run(Duration::from_millis(1));
    }
    assert_eq!([0, 1, 2].map(|at| served_buckets(&world, at)), [1000; 3]);
    world.expect(0, A, &[("select 'n', sum(balance) from account", "n100000")]);
}

#[test]
fn copy_follows_schema_changes_without_starting_over() {
    let mut cluster = Cluster::new();
    for (change, totals) in [
        ("truncate t; insert into t values (1, 1, 9)", "n1/9."),
        ("alter table t alter v type bigint using v + 2", "n400/800."),
        ("create index on t (id); alter table t add c int default 3", "n400/0."),
        ("begin; truncate t; rollback", "n400/0."),
        (
            "drop table t; create table t (w int primary key, v int); insert into t values (1, 4)",
            "n1/4.",
        ),
    ] {
        cluster.timed(0, A, FILL, "INSERT 0 400");
        cluster.world.run(Duration::from_millis(100));
        let from = cluster.start();
        cluster.run_until(|cluster| cluster.staged_rows(1 - from) >= 50);
        cluster.timed(0, A, change, "ZI");
        assert!(!cluster.world.received(0, A, "ERROR"), "{:?}", cluster.world.response(0, A));
        cluster.run_until(|cluster| cluster.owner() != from);
        cluster.timed(0, A, TOTALS, totals);
    }
    cluster.timed(0, A, FILL, "INSERT 0 400");
    let (from, mut tables) = (cluster.start(), 0);
    while cluster.owner() == from {
        tables += 1;
        assert!(tables < 100, "frequent schema changes starve the migration");
        cluster.timed(0, A, &format!("create table u{tables} as select 1 as x"), "SELECT 1");
    }
    let abandoned = |at| cluster.world.state(at, |s| s.env.collector.metrics.migrations.abandoned);
    assert_eq!([0, 1].map(abandoned), [0, 0]);
    cluster.check_settled();
}

/// Restarts each side at successive moments from the end of the copy on. The small log makes the
/// destination recover its staged rows from a snapshot.
#[test]
fn rows_survive_a_crash_of_either_side_at_any_step() {
    let mut cluster = Cluster::new();
    cluster.world.nodes.iter_mut().for_each(|node| node.config.limits.log_before_snapshot = 2_000);
    let mut outcomes = BTreeSet::new();
    for step in 0..24 {
        let from = cluster.start();
        cluster.run_until(|cluster| cluster.staged_rows(1 - from) >= 390);
        cluster.timed(from, A, "update t set v = v + 1 where w = 1 and id = 1", "UPDATE 1");
        cluster.world.run(Duration::from_millis(step / 2));
        let victim = if step % 2 == 0 { from } else { 1 - from };
        cluster.world.kill(victim);
        cluster.world.start(victim);
        cluster.world.run(Duration::from_millis(3_500));
        cluster.world.connect(victim, A);
        cluster.timed(victim, A, TOTALS, &format!("n400/{}.", step + 1));
        assert_eq!([0, 1].map(|at| cluster.staged_rows(at)), [0, 0], "step {step}");
        outcomes.insert((victim == from, cluster.owner() == from));
    }
    assert!(
        outcomes.is_superset(&[(true, true), (true, false), (false, false)].into()),
        "{outcomes:?}"
    );
    cluster.check_settled();
}

#[test]
fn destination_keeps_the_only_copy_and_source_thaws_without_a_response() {
    let mut cluster = Cluster::new();
    let from = cluster.owner();
    cluster.world.nodes[from].drops_outgoing = |body| match shard_request(body) {
        Some(ShardRequest::IngestRows { arrival, .. }) => arrival.is_last,
        _ => false,
    };
    cluster.start();
    cluster.run_until(|cluster| {
        cluster.world.state(from, |state| state.replicas.has_frozen_buckets())
    });
    assert!((400..600).contains(&cluster.timed(from, A, TOTALS, "n400/0.")));
    cluster.check_settled();

    cluster.world.nodes[from].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::TakeOwnership { .. }));
    cluster.start();
    cluster.world.run(Duration::from_secs(5));
    assert_eq!([from, 1 - from].map(|at| cluster.staged_rows(at) >= 400), [false, true]);
    cluster.world.nodes[from].drops_outgoing = |_| false;
    cluster.timed(from, A, TOTALS, "n400/0.");
    assert_ne!(cluster.owner(), from);
}

#[test]
fn copy_is_abandoned_if_it_does_not_fit_or_rebalancing_is_paused() {
    let mut cluster = Cluster::new();
    let from = cluster.start();
    cluster.run_until(|cluster| cluster.staged_rows(1 - from) >= 50);
    let destination = cluster.world.nodes[1 - from].instance.as_ref().unwrap().state().clone();
    let limit = std::mem::replace(&mut destination.borrow_mut().env.config.limits.memory, 1);
    cluster.check_settled();
    assert_eq!(cluster.owner(), from);
    destination.borrow_mut().env.config.limits.memory = limit;

    cluster.world.run(Duration::from_secs(1));
    cluster.world.expect(0, A, &[("begin read only", "BEGIN"), (TOTALS, "n400/0.")]);
    cluster.world.expect(0, B, &[("alter system reset governor_move_buckets", "ALTER")]);
    cluster.start();
    cluster.run_until(|cluster| cluster.staged_rows(1 - from) >= 400);
    cluster.world.expect(0, B, &[("alter system set governor_move_buckets = false", "ALTER")]);
    cluster.check_settled();
    cluster.world.expect(0, A, &[(TOTALS, "n400/0."), ("commit", "COMMIT")]);
}

#[test]
fn writers_that_outpace_the_copy_are_throttled_until_it_catches_up() {
    let mut cluster = Cluster::new();
    let from = cluster.owner();
    let writers: Vec<ConnId> = (10..16).map(ConnId).collect();
    writers.iter().for_each(|conn| cluster.world.connect(from, *conn));
    cluster.start();
    let (deadline, mut id, mut was_throttled) = (cluster.world.now + 5_000 * MS, 1_000, false);
    while cluster.owner() == from {
        let progress =
            cluster.world.state(from, |state| handovers::migration_progress(&state.replicas));
        assert!(cluster.world.now < deadline, "the copy never caught up: {progress:?}");
        for conn in &writers {
            if is_answered(&cluster.world, from, *conn) {
                cluster.world.query(from, *conn, &format!("insert into t values (1, {id}, 1)"));
                id += 1;
            }
        }
        was_throttled |= cluster.world.state(from, |state| state.admission().is_throttled());
        cluster.world.run(Duration::from_millis(1));
    }
    assert!(was_throttled);
    cluster.check_settled();
    cluster.timed(0, A, TOTALS, &format!("n{}/{}.", id - 600, id - 1_000));
}
