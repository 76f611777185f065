//! Tiers: their definition, the placement of tables, statements across them, and their
//! independence.

use basalt_base::{BucketId, Timestamp};
use basalt_storage::ALL_KEYS;

use super::*;

const CONN: ConnId = ConnId(1);
const COLD: &str = r#"{"cold": {"bucket_count": 50}}"#;
const COMPUTE: usize = 4;

/// Returns a cluster with the replica sets hot (nodes 0 and 1), cold (2 and 3) and compute (4), and
/// a client on the last.
fn three_tiers() -> World {
    let mut world = World::new();
    for (tier, definitions) in [("hot", "{}"), ("hot", "{}"), ("cold", COLD), ("cold", "{}")] {
        world.add_in_tier(tier, definitions, "a");
    }
    world.add_in_tier("compute", r#"{"compute": {"bucket_count": 0, "can_vote": false}}"#, "a");
    world.run(Duration::from_secs(4));
    world.connect(COMPUTE, CONN);
    world.expect(
        COMPUTE,
        CONN,
        &[(
            "CREATE TABLE kinds (kind int PRIMARY KEY, label text) DISTRIBUTED GLOBALLY;
             CREATE TABLE users (id int PRIMARY KEY, kind int REFERENCES kinds);
             CREATE TABLE events (id int PRIMARY KEY REFERENCES users ON DELETE CASCADE,
                 code text UNIQUE, amount int) DISTRIBUTED BY (id) IN TIER cold;
             INSERT INTO kinds VALUES (0, 'even'), (1, 'odd');
             INSERT INTO users SELECT n, n % 2 FROM generate_series(1, 100) n;
             INSERT INTO events SELECT id, 'c' || id, id FROM users",
            "INSERT 0 100",
        )],
    );
    world
}

/// Returns the number of rows of `table` that each node stores.
fn stored_rows(world: &World, table: &str) -> Vec<usize> {
    let count = |state: &State| {
        let catalog = &state.replicas.ring.as_ref().unwrap().state.catalog;
        let table = catalog.tables.iter().find(|known| known.name == table).unwrap();
        let store = &state.replicas.shard.as_ref().unwrap().store;
        let rows = |bucket| store.scan(table.id, bucket, ALL_KEYS, Timestamp::MAX).count();
        table.buckets().ids().chain([BucketId::GLOBAL]).map(rows).sum()
    };
    (0..world.nodes.len()).map(|at| world.state(at, count)).collect()
}

#[test]
fn rows_are_stored_only_in_their_tier_and_can_move_to_another() {
    let mut world = three_tiers();
    let owned: Vec<_> =
        (0..5).map(|at| world.state(at, |state| state.replicas.owned_bucket_count())).collect();
    assert_eq!(owned, [30, 30, 25, 25, 0]);
    let in_tiers = |world: &World, table| {
        let rows = stored_rows(world, table);
        [rows[0] + rows[1], rows[2] + rows[3], rows[4]]
    };
    assert_eq!(
        ["users", "events", "kinds"].map(|t| in_tiers(&world, t)),
        [[100, 0, 0], [0, 100, 0], [4, 4, 0]]
    );
    let buckets = "SELECT 'buckets ' || min(b) || '-' || max(b) \
                   FROM (SELECT bucket_id('events', n) b FROM generate_series(1, 999) n) s";
    world.expect(
        COMPUTE,
        CONN,
        &[
            (buckets, "buckets 1-50"),
            ("BEGIN; ALTER TABLE users SET (tier = 'cold'); ROLLBACK", "ROLLBACK"),
            ("ALTER TABLE events DISTRIBUTED BY (id) IN TIER hot", "ALTER TABLE"),
            ("SELECT 'amount ' || amount FROM events WHERE code = 'c42'", "amount 42"),
            ("INSERT INTO users VALUES (101, 1); INSERT INTO events VALUES (101, 'c42')", "23505"),
        ],
    );
    assert_eq!(["users", "events"].map(|table| in_tiers(&world, table)), [[100, 0, 0]; 2]);
    world.check_stores();
}

#[test]
fn joins_constraints_and_transactions_work_across_tiers() {
    let mut world = three_tiers();
    let join = "SELECT label || ' ' || sum(amount) FROM events JOIN users USING (id) \
                JOIN kinds USING (kind) WHERE kind = 1 GROUP BY label";
    for at in [0, 2] {
        world.connect(at, CONN);
    }
    for at in [0, 2, COMPUTE] {
        world.expect(
            at,
            CONN,
            &[
                (join, "odd 2500"),
                (
                    "SELECT 'n ' || count(*) FROM events a JOIN events b ON a.amount = b.id + 1",
                    "n 99",
                ),
                ("INSERT INTO events VALUES (500, 'x', 0)", "23503"),
                (
                    "BEGIN; DELETE FROM users WHERE kind = 0; SELECT 'n ' || count(*) FROM events",
                    "n 50",
                ),
                ("UPDATE events e SET amount = kind FROM users u WHERE u.id = e.id", "UPDATE 50"),
                (
                    "ROLLBACK; BEGIN READ ONLY; SELECT 'sum ' || sum(amount) FROM events; END",
                    "sum 5050",
                ),
            ],
        );
    }
}

#[test]
fn tier_keeps_serving_while_another_is_down() {
    let mut world = three_tiers();
    world.kill(3);
    world.run(Duration::from_secs(1));
    world.expect(
        COMPUTE,
        CONN,
        &[
            ("UPDATE users SET kind = 0", "UPDATE 100"),
            (
                "SELECT label || ' ' || count(*) FROM users JOIN kinds USING (kind) GROUP BY label",
                "even 100",
            ),
        ],
    );
    world.query(
        COMPUTE,
        CONN,
        "CREATE TABLE notes (id int PRIMARY KEY); CREATE INDEX ON notes (id)",
    );
    world.run(Duration::from_secs(4));
    assert!(world.received(COMPUTE, CONN, "CREATE INDEX"), "{:?}", world.response(COMPUTE, CONN));
    assert!(!world.returns(COMPUTE, CONN, "SELECT count(*) FROM events", "SELECT 1"));
}

#[test]
fn global_snapshot_leaves_out_a_tier_that_is_down() {
    let mut world = three_tiers();
    world.kill(3);
    // The wait lasts until the instance is marked offline, which the later snapshots rely on.
    world.query(COMPUTE, CONN, "BEGIN READ ONLY; SELECT 'n ' || count(*) FROM users");
    world.run(Duration::from_secs(7));
    assert!(world.received(COMPUTE, CONN, "n 100"), "{:?}", world.response(COMPUTE, CONN));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("INSERT INTO users VALUES (101, 1)", "INSERT 0 1")]);
    world.expect(COMPUTE, CONN, &[("SELECT 'n ' || count(*) FROM users", "n 100")]);
    for begin in ["", "ROLLBACK; BEGIN READ ONLY;"] {
        world.query(COMPUTE, CONN, &format!("{begin} SELECT count(*) FROM events"));
        world.run(Duration::from_secs(11));
        assert!(world.received(COMPUTE, CONN, "57P03"), "{:?}", world.response(COMPUTE, CONN));
    }
    world.expect(
        COMPUTE,
        CONN,
        &[
            ("ROLLBACK; BEGIN READ ONLY; SELECT 'n ' || count(*) FROM users; END", "n 101"),
            ("SET statement_timeout = 200; BEGIN READ ONLY; SELECT count(*) FROM events", "57014"),
        ],
    );
}

#[test]
fn global_snapshots_do_not_wait_until_a_silent_tier_is_marked_offline() {
    let mut world = three_tiers();
    world.kill(3);
    // Only the first snapshot waits for the probes, so a retry does not repeat that wait.
    for (mode, wait_ms) in [("ISOLATION LEVEL REPEATABLE READ", 2_500), ("READ ONLY", 300)] {
        let read = format!("BEGIN {mode}; SELECT 'n ' || count(*) FROM users; END");
        world.query(COMPUTE, CONN, &read);
        world.run(Duration::from_millis(wait_ms));
        assert!(world.received(COMPUTE, CONN, "n 100"), "{:?}", world.response(COMPUTE, CONN));
    }
}

#[test]
fn global_snapshot_fails_if_an_omitted_replica_set_decides_a_write_to_its_rows() {
    let mut world = three_tiers();
    world.connect(3, CONN);
    // The cold replica set commits as the primary participant, but only it learns the outcome.
    world.nodes[3].drops_outgoing = |body| {
        let Body::Request(Request { kind: RequestKind::Shard { request, .. }, .. }) = body else {
            return false;
        };
        request.has_end()
    };
    world.query(3, CONN, "BEGIN; UPDATE events SET amount = 0; UPDATE users SET kind = 0; END");
    world.run(Duration::from_millis(60));
    assert!(world.received(3, CONN, "COMMIT"), "{:?}", world.response(3, CONN));
    world.kill(3);
    world.run(Duration::from_secs(7));
    world.expect(COMPUTE, CONN, &[("BEGIN READ ONLY; SELECT sum(kind) FROM users", "57P03")]);
    let by_stamp = "ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT sum(kind) FROM users";
    world.expect(COMPUTE, CONN, &[(by_stamp, "could not reach a leader of replica set")]);
}

#[test]
fn unusable_tiers_and_contradictory_definitions_are_refused() {
    let mut world = World::new();
    let tiers = r#"{"cold": {"replication_factor": 2}, "compute": {"bucket_count": 0}}"#;
    world.add_in_tier("hot", tiers, "a");
    world.connect(0, CONN);
    let create = |tier| format!("CREATE TABLE t (id int PRIMARY KEY) WITH (tier = '{tier}')");
    world.expect(
        0,
        CONN,
        &[
            (&create("cold"), "has no ready replica set"),
            (&create("compute"), "has no buckets"),
            (&create("warm"), "does not exist"),
            ("ALTER SYSTEM SET auth_password_length_min = 9 FOR TIER cold", "for a single tier"),
        ],
    );
    let refusal = |world: &World, at: usize| match &world.nodes[at].stopped {
        Some(StopReason::Rejected(reason)) => reason.clone(),
        other => panic!("{other:?}"),
    };
    let at = world.add_in_tier("cold", r#"{"cold": {"arbiter": true}}"#, "b");
    assert!(refusal(&world, at).contains("but has arbiter false in the cluster"));
    let at = world.add_in_tier("warm", "{}", "b");
    assert!(refusal(&world, at).contains("does not exist. Use one of cold, compute, hot"));

    let restart = |world: &mut World, tier: &str, definitions: &str| {
        world.kill(0);
        world.nodes[0].config.tier = tier.into();
        world.nodes[0].config.tiers = serde_json::from_str(definitions).unwrap();
        world.start(0);
        world.run(Duration::from_secs(1));
    };
    restart(&mut world, "cold", tiers);
    assert!(refusal(&world, 0).contains("cannot move to tier"));
    restart(&mut world, "hot", r#"{"hot": {"bucket_count": 61}}"#);
    assert!(refusal(&world, 0).contains("but has bucket_count 60"));
    restart(&mut world, "hot", r#"{"warm": {}}"#);
    assert_eq!(world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.tiers.len()), 4);
}

#[test]
fn rebalancing_is_paused_for_one_tier() {
    let mut world = World::new();
    world.add_in_tier("hot", COLD, "a");
    world.add_in_tier("cold", "{}", "a");
    world.connect(0, CONN);
    world.expect(
        0,
        CONN,
        &[("ALTER SYSTEM SET governor_move_buckets = off FOR TIER cold", "ALTER")],
    );
    world.add_in_tier("cold", "{}", "a");
    world.add_in_tier("hot", "{}", "a");
    let owned = |world: &mut World| {
        world.run(Duration::from_secs(3));
        [0, 1, 2, 3].map(|at| world.state(at, |state| state.replicas.owned_bucket_count()))
    };
    assert_eq!(owned(&mut world), [30, 50, 0, 30]);
    world.expect(
        0,
        CONN,
        &[("ALTER SYSTEM SET governor_move_buckets = on FOR ALL TIERS", "ALTER")],
    );
    assert_eq!(owned(&mut world), [30, 25, 25, 30]);
}

/// A statement without tables must not count as sent to the only replica set that owns buckets.
#[test]
fn transaction_on_a_compute_instance_continues_after_a_statement_without_tables() {
    let mut world = World::new();
    world.add_in_tier("hot", "{}", "a");
    world.add_in_tier("compute", r#"{"compute": {"bucket_count": 0}}"#, "a");
    world.run(Duration::from_secs(2));
    world.connect(1, CONN);
    let statements = [
        ("CREATE TABLE t (k int)", "CREATE TABLE"),
        ("BEGIN", "BEGIN"),
        ("INSERT INTO t VALUES (7)", "INSERT 0 1"),
        ("SELECT 1", "SELECT 1"),
        ("SELECT 'n', k FROM t", "n7"),
        ("COMMIT", "COMMIT"),
    ];
    world.expect(1, CONN, &statements);
}

#[test]
fn global_snapshot_on_a_compute_instance_serves_a_query_without_buckets() {
    let mut world = World::new();
    world.add_in_tier("hot", "{}", "a");
    world.add_in_tier("cold", COLD, "a");
    world.add_in_tier("compute", r#"{"compute": {"bucket_count": 0}}"#, "a");
    world.run(Duration::from_secs(4));
    world.connect(2, CONN);
    let statements = [
        ("CREATE TABLE t (k int) IN TIER hot", "CREATE TABLE"),
        ("CREATE VIEW v AS SELECT 7", "CREATE VIEW"),
        ("BEGIN READ ONLY", "BEGIN"),
        ("SELECT * FROM t", "SELECT 0"),
        ("SELECT * FROM v", "SELECT 1"),
        ("COMMIT", "COMMIT"),
    ];
    world.expect(2, CONN, &statements);
}

/// One of the two compute instances is a follower, which forwards statements to its leader.
#[test]
fn transaction_on_a_compute_instance_commits_after_a_write_without_buckets() {
    let mut world = World::new();
    world.add_in_tier("hot", "{}", "a");
    world.add_in_tier("cold", COLD, "a");
    let compute = r#"{"compute": {"bucket_count": 0, "replication_factor": 2}}"#;
    let nodes = ["a", "b"].map(|dc| world.add_in_tier("compute", compute, dc));
    world.run(Duration::from_secs(4));
    let groups = nodes.map(|at| world.state(at, |state| state.replicas.own_group()));
    assert_eq!(groups[0], groups[1]);
    world.connect(0, CONN);
    let create = "CREATE TABLE t (k int PRIMARY KEY, v int) DISTRIBUTED BY (k) IN TIER cold";
    world.expect(0, CONN, &[(create, "CREATE TABLE")]);
    for at in nodes {
        world.connect(at, CONN);
        let insert = format!("INSERT INTO t VALUES ({at}, 0)");
        let statements = [
            ("BEGIN", "BEGIN"),
            ("UPDATE t SET v = 1 WHERE false", "UPDATE 0"),
            (insert.as_str(), "INSERT 0 1"),
            ("COMMIT", "COMMIT"),
        ];
        world.expect(at, CONN, &statements);
    }
    world.expect(0, CONN, &[("SELECT * FROM t", "SELECT 2")]);
}

/// Checks that a long fragment sees an acknowledged write whose outcome arrives while it runs. Its
/// replica set is the only participant, so no validation follows.
#[test]
fn sole_fragment_sees_a_commit_that_arrives_while_it_runs() {
    let mut world = World::new();
    world.add_in_tier("hot", "{}", "a");
    world.add_in_tier("cold", COLD, "a");
    world.run(Duration::from_secs(4));
    (0..2).for_each(|at| world.connect(at, CONN));
    let create = "CREATE TABLE users (id int PRIMARY KEY);
        CREATE TABLE events (id int PRIMARY KEY, amount int) DISTRIBUTED BY (id) IN TIER cold";
    world.expect(
        0,
        CONN,
        &[
            (create, "CREATE TABLE"),
            ("INSERT INTO events SELECT n, 0 FROM generate_series(1, 3000) n", "INSERT 0 3000"),
            ("BEGIN; INSERT INTO users VALUES (1)", "INSERT 0 1"),
            ("UPDATE events SET amount = 7 WHERE id = 1", "UPDATE 1"),
        ],
    );
    // After a schema change, all statements of a transaction are distributed.
    world.expect(1, CONN, &[("BEGIN; CREATE VIEW one AS SELECT 1 AS n", "CREATE VIEW")]);
    world.nodes[1].instance.as_ref().unwrap().state().borrow_mut().env.config.limits.slice_rows =
        500;
    world.query(0, CONN, "COMMIT");
    // The prepare request is on its way, so only the outcome is delayed.
    world.run(Duration::from_micros(500));
    world.nodes[0].delay_requests_to = Some(1);
    world.run(Duration::from_millis(50));
    assert!(world.received(0, CONN, "COMMIT"), "{:?}", world.response(0, CONN));
    world.query(1, CONN, "SELECT 'total ' || sum(amount) FROM events");
    world.run(Duration::from_millis(10));
    assert!(world.state(1, |s| s.replicas.shard.as_ref().unwrap().ledger.has_prepared()));
    world.deliver_delayed();
    world.run(Duration::from_secs(5));
    assert!(world.received(1, CONN, "total 7"), "{:?}", world.response(1, CONN));
}

/// Checks the indexes of a replica set that joins and receives rows while their table is rewritten.
/// A write to a global table makes it a participant, but it still lacks the new storage.
#[test]
fn replica_set_that_joins_during_a_rewrite_indexes_the_new_column_type() {
    for commit in ["COMMIT", "INSERT INTO kinds VALUES (1); COMMIT"] {
        let mut world = World::new();
        world.add_in_tier("hot", "{}", "a");
        world.add_in_tier("cold", COLD, "a");
        world.run(Duration::from_secs(4));
        world.connect(0, CONN);
        let create = "CREATE TABLE kinds (kind int PRIMARY KEY) DISTRIBUTED GLOBALLY;
            CREATE TABLE events (id int PRIMARY KEY, amount int) DISTRIBUTED BY (id) IN TIER cold;
            CREATE INDEX ON events (amount)";
        let statements = [
            (create, "CREATE INDEX"),
            ("INSERT INTO events SELECT n, n FROM generate_series(1, 100) n", "INSERT 0 100"),
            ("BEGIN; ALTER TABLE events ALTER amount TYPE bigint", "ALTER TABLE"),
        ];
        world.expect(0, CONN, &statements);
        let joined = world.add_in_tier("cold", "{}", "a");
        world.run(Duration::from_secs(4));
        assert!(world.usage(joined).unowned_rows > 0);
        world.expect(0, CONN, &[(commit, "COMMIT")]);
        world.run(Duration::from_secs(4));
        assert_eq!(world.state(joined, |state| state.replicas.owned_bucket_count()), 25);
        let count = "SELECT 'n ' || count(*) FROM events WHERE amount BETWEEN 1 AND 100";
        world.expect(0, CONN, &[(count, "n 100")]);
        world.check_stores();
    }
}

#[test]
fn new_instances_fill_the_vacancies_of_a_raised_replication_factor() {
    let (mut world, tiers) = (World::new(), r#"{"hot": {"replication_factor": 1}}"#);
    for _ in 0..2 {
        world.add_in_tier("hot", tiers, "a");
    }
    world.run(Duration::from_secs(3));
    world.connect(0, CONN);
    let rows = "CREATE TABLE t (k int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 100)";
    world.expect(
        0,
        CONN,
        &[(rows, "INSERT 0 100"), ("ALTER SYSTEM SET replication_factor = 3", "ALTER")],
    );
    for dc in ["b", "b", "c", "c"] {
        world.add_in_tier("hot", tiers, dc);
    }
    world.run(Duration::from_secs(3));
    assert_eq!([world.voters(0, GroupId(1)), world.voters(1, GroupId(2))], [[1, 3, 5], [2, 4, 6]]);
    world.expect(
        0,
        CONN,
        &[
            ("ALTER SYSTEM SET replication_factor = 2", "has 3 instances"),
            ("ALTER SYSTEM SET replication_factor = 0", "C22023"),
            ("ALTER SYSTEM RESET replication_factor", "C22023"),
            ("ALTER SYSTEM SET replication_factor = 4 FOR TIER warm", "C42704"),
        ],
    );
    // The data center that had the only copies fails, and returns with its old configuration.
    (0..2).for_each(|at| world.kill(at));
    world.run(Duration::from_secs(3));
    world.connect(2, CONN);
    world.expect(2, CONN, &[("UPDATE t SET k = -k", "UPDATE 100")]);
    (0..2).for_each(|at| world.start(at));
    world.run(Duration::from_secs(3));
    assert_eq!(world.online_count(0), 6);
    world.check_stores();
}
