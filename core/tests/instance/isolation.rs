//! Tests of the isolation levels, row lock modes and validation by column, on one replica set and
//! on three.

use super::distributed::{accounts_in, bucket_of, move_bucket, replica_sets};
use super::transactions::{run_script, three_clients};
use super::*;

pub(super) const READ_COMMITTED: &str = "read committed";
pub(super) const SERIALIZABLE: &str = "serializable";

/// A cluster with the clients `a`, `b` and `c`, and a table `h (id, v)`.
pub(super) struct Cluster {
    pub world: World,
    /// The node of each client.
    pub at: [usize; 3],
    /// Ascending keys. With three replica sets, the first three are on different ones.
    pub ids: Vec<u32>,
    pub is_sharded: bool,
}

impl Cluster {
    /// Returns one replica set. Client `c` is on its leader, and `a` and `b` are on followers.
    pub fn one_replica_set() -> Cluster {
        let (world, at) = three_clients(true);
        Cluster { world, at, ids: (1..=6).collect(), is_sharded: false }.with_table()
    }

    /// Returns three replica sets with one client each.
    pub fn three_replica_sets() -> Cluster {
        let mut world = replica_sets(3);
        (1..3).for_each(|at| world.connect(at, ConnId(at as u64 + 1)));
        let mut ids = Vec::new();
        for set in [1, 2, 3, 1, 2, 3] {
            let last = ids.last().copied();
            ids.push(accounts_in(&world, set).find(|id| Some(*id) > last).unwrap());
        }
        let mut cluster = Cluster { world, at: [0, 1, 2], ids, is_sharded: true };
        cluster.run("c: alter system set governor_move_buckets = false => ALTER SYSTEM");
        cluster.with_table()
    }

    fn with_table(mut self) -> Cluster {
        self.run("c: create table h (id int primary key, v int) => CREATE TABLE");
        self
    }

    /// Runs a script as [`run_script`] does. `$1` to `$6` stand for the keys, and `VALUES_OF`
    /// starts a query for the column `v` in key order, whose result has the form `<10 20>`.
    pub fn run(&mut self, script: &str) {
        let values = "select '<' || coalesce(string_agg(v::text, ' ' order by id), '') || '>' from";
        let mut script = script.replace("VALUES_OF", values);
        for (number, id) in (1..).zip(&self.ids) {
            script = script.replace(&format!("${number}"), &id.to_string());
        }
        run_script(&mut self.world, self.at, &script);
    }

    /// Runs a script on the rows `($1, 10)` and `($2, 20)`, after `a` and `b` have begun
    /// transactions at the given `levels`. Rolls both back afterward.
    fn run_case(&mut self, levels: [&str; 2], script: &str) {
        let [a, b] = levels;
        self.run(&format!(
            "c: delete from h; insert into h values ($1, 10), ($2, 20) => INSERT 0 2
             a: begin isolation level {a} => BEGIN
             b: begin isolation level {b} => BEGIN
             {script}
             a: rollback => ROLLBACK
             b: rollback => ROLLBACK"
        ));
    }

    /// Asserts that no transaction, lock or snapshot remains.
    pub fn check_idle(&mut self) {
        self.world.run(Duration::from_secs(1));
        for at in 0..3 {
            let usage = self.world.usage(at);
            assert_eq!((usage.transactions, usage.locked_rows, usage.gc_pins), (0, 0, 0), "{at}");
        }
    }
}

/// Runs `test` on one replica set and on three.
pub(super) fn on_both(test: impl Fn(&mut Cluster)) {
    for create in [Cluster::one_replica_set, Cluster::three_replica_sets] {
        let mut cluster = create();
        test(&mut cluster);
        cluster.check_idle();
    }
}

/// The anomalies that Kleppmann's Hermitage suite examines, as defined by Adya and by Bailis et al.
/// A result `x | y | z` is `x` at READ COMMITTED, and at SERIALIZABLE `y` on one replica set and
/// `z` on several. It is always `y` at REPEATABLE READ.
const ANOMALIES: [&str; 10] = [
    // G0, write cycles
    "a: update h set v = 11 where id = $1 => UPDATE 1
     b: update h set v = 12 where id = $1 => ...
     a: update h set v = 21 where id = $2 => UPDATE 1
     a: commit => COMMIT
     b => UPDATE 1
     b: update h set v = 22 where id = $2 => UPDATE 1
     b: commit => COMMIT
     c: VALUES_OF h => <12 22>",
    // G1a, aborted reads
    "a: update h set v = 101 where id = $1 => UPDATE 1
     b: VALUES_OF h => <10 20>
     a: rollback => ROLLBACK
     b: VALUES_OF h => <10 20>
     b: commit => COMMIT",
    // G1b, intermediate reads
    "a: update h set v = 101 where id = $1 => UPDATE 1
     b: VALUES_OF h => <10 20>
     a: update h set v = 11 where id = $1 => UPDATE 1
     a: commit => COMMIT
     b: VALUES_OF h => <11 20> | <10 20> | 40001",
    // G1c, circular information flow
    "a: update h set v = 11 where id = $1 => UPDATE 1
     b: update h set v = 22 where id = $2 => UPDATE 1
     a: VALUES_OF h where id = $2 => <20>
     b: VALUES_OF h where id = $1 => <10>
     a: commit => COMMIT
     b: commit => COMMIT | 40001 | 40001",
    // OTV, observed transaction vanishes
    "a: update h set v = 11 where id = $1 => UPDATE 1
     a: update h set v = 19 where id = $2 => UPDATE 1
     b: update h set v = 12 where id = $1 => ...
     a: commit and chain => COMMIT
     b => UPDATE 1
     a: VALUES_OF h where id = $1 => <11>
     b: update h set v = 18 where id = $2 => UPDATE 1
     a: VALUES_OF h where id = $2 => <19>
     b: commit => COMMIT
     a: VALUES_OF h => <12 18> | <11 19> | 40001",
    // PMP, predicate many preceders
    "a: VALUES_OF h where v = 30 => <>
     b: insert into h values ($3, 30) => INSERT 0 1
     b: commit => COMMIT
     a: VALUES_OF h where v % 3 = 0 => <30> | <> | 40001",
    // P4, lost update
    "a: VALUES_OF h where id = $1 => <10>
     b: VALUES_OF h where id = $1 => <10>
     a: update h set v = 11 where id = $1 => UPDATE 1
     b: update h set v = 11 where id = $1 => ...
     a: commit => COMMIT
     b => UPDATE 1 | 40001 | 40001",
    // G-single, read skew
    "a: VALUES_OF h where id = $1 => <10>
     b: update h set v = 12 where id = $1 => UPDATE 1
     b: update h set v = 18 where id = $2 => UPDATE 1
     b: commit => COMMIT
     a: VALUES_OF h where id = $2 => <18> | <20> | 40001",
    // G2-item, write skew
    "a: VALUES_OF h where id in ($1, $2) => <10 20>
     b: VALUES_OF h where id in ($1, $2) => <10 20>
     a: update h set v = 11 where id = $1 => UPDATE 1
     b: update h set v = 21 where id = $2 => UPDATE 1
     a: commit => COMMIT
     b: commit => COMMIT | 40001 | 40001",
    // G2, anti-dependency cycles
    "a: VALUES_OF h where v % 3 = 0 => <>
     b: VALUES_OF h where v % 3 = 0 => <>
     a: insert into h values ($3, 30) => INSERT 0 1
     b: insert into h values ($4, 42) => INSERT 0 1
     a: commit => COMMIT
     b: commit => COMMIT | 40001 | 40001",
];

/// Keeps alternative number `chosen` of each result in `script` that has several. Omits a line
/// whose result is `-`.
fn choose_results(script: &str, chosen: usize) -> String {
    let choose = |line: &str| {
        let (request, results) = line.rsplit_once(" => ").unwrap();
        match results.split(" | ").nth(chosen).unwrap_or(results) {
            "-" => String::new(),
            result => format!("{request} => {result}\n"),
        }
    };
    script.lines().map(choose).collect()
}

#[test]
fn each_level_permits_only_its_own_anomalies() {
    disable_replays();
    on_both(|cluster| {
        for level in ["read uncommitted", READ_COMMITTED, "repeatable read", SERIALIZABLE] {
            let may_fail_to_read = cluster.is_sharded && level == SERIALIZABLE;
            let chosen = usize::from(!level.starts_with("read")) + usize::from(may_fail_to_read);
            for script in ANOMALIES {
                cluster.run_case([level; 2], &choose_results(script, chosen));
            }
        }
    });
}

#[test]
fn read_committed_writers_wait_and_never_fail() {
    on_both(|cluster| {
        for script in [
            // A changed read does not prevent a write or the commit.
            "a: VALUES_OF h where id = $1 => <10>
             c: update h set v = v + 1 where id = $1 => UPDATE 1
             a: insert into h values ($3, 0) => INSERT 0 1
             a: commit => COMMIT",
            // A waiting statement runs again on the new rows.
            "b: VALUES_OF h => <10 20>
             a: update h set v = v + 10 => UPDATE 2
             b: update h set v = v + 1 where v = 20 => ...
             a: commit => COMMIT
             b => UPDATE 1
             b: commit => COMMIT
             c: VALUES_OF h => <21 30>",
            "a: insert into h values ($3, 1) on conflict (id) do update set v = h.v + 1 => INSERT 0 1
             b: VALUES_OF h => <10 20>
             b: insert into h values ($3, 1) on conflict (id) do update set v = h.v + 1 => ...
             a: commit => COMMIT
             b => INSERT 0 1
             b: commit => COMMIT
             c: VALUES_OF h => <10 20 2>",
            "b: VALUES_OF h => <10 20>
             a: update h set v = 11 where id = $1 => UPDATE 1
             b: select 'v', v from h where id = $1 for update => ...
             c: select 'v', v from h where id = $1 for share => ...
             a: commit => COMMIT
             b => v11
             b: savepoint s => SAVEPOINT
             b: update h set v = 1 / (v - 20) => 22012
             b: rollback to s => ROLLBACK
             b: commit => COMMIT
             c => v11",
        ] {
            cluster.run_case([READ_COMMITTED; 2], script);
        }
    });
}

#[test]
fn read_only_transaction_becomes_writable_only_before_its_first_query() {
    Cluster::one_replica_set().run(
        "a: begin read only; set transaction read write; delete from h => DELETE 0
         a: set transaction read only => SET
         a: set transaction read write => must be set before any query
         a: rollback; begin read only; savepoint s => SAVEPOINT
         a: set transaction_read_only = off => inside a read-only transaction
         a: rollback; begin read only => BEGIN
         a: select set_config('transaction_read_only', 'off', true) => 25001
         a: rollback => ROLLBACK",
    );
}

#[test]
fn the_level_comes_from_the_transaction_session_or_role_and_cannot_change_late() {
    let mut cluster = Cluster::one_replica_set();
    let sees_new_rows = "a: VALUES_OF h => <>
         c: insert into h values (1, 1) => INSERT 0 1
         a: delete from h => DELETE 1
         a: commit => COMMIT";
    cluster.run(&format!(
        "a: show transaction_isolation => serializable
         a: begin; set transaction isolation level read committed => SET
         {sees_new_rows}
         a: begin; select 1; set transaction isolation level serializable => SET
         a: set transaction isolation level read committed => must be called before any query
         a: rollback; begin; savepoint s => SAVEPOINT
         a: set transaction_isolation = 'read committed' => must not be called in a subtransaction
         a: rollback; set default_transaction_isolation = 'read committed' => SET
         a: begin; show transaction_isolation => read committed
         {sees_new_rows}
         a: alter role admin set default_transaction_isolation = 'read committed' => ALTER"
    ));
    let (at, conn) = (cluster.at[0], ConnId(9));
    cluster.world.connect(at, conn);
    cluster.world.expect(at, conn, &[("show transaction_isolation", READ_COMMITTED)]);
}

#[test]
fn a_transaction_that_has_only_read_commits() {
    disable_replays();
    on_both(|cluster| {
        for (level, second) in [("serializable, read only", "<20>"), (READ_COMMITTED, "<21>")] {
            let script = format!(
                "a: VALUES_OF h where id = $1 => <10>
                 c: update h set v = v + 1 => UPDATE 2
                 a: VALUES_OF h where id = $2 => {second}
                 c: update h set v = v + 1 => UPDATE 2
                 a: commit => COMMIT"
            );
            cluster.run_case([level, SERIALIZABLE], &script);
        }
        // The failed statement's reads on other replica sets were never shown to the client.
        let script = "a: VALUES_OF h where id = $1 => <10>
             a: savepoint s => SAVEPOINT
             c: update h set v = v + 1 => UPDATE 2
             a: VALUES_OF h where id = $2 => <20> | <20> | 40001
             a: rollback to s => ROLLBACK
             a: commit => COMMIT";
        let chosen = 1 + usize::from(cluster.is_sharded);
        cluster.run_case([SERIALIZABLE; 2], &choose_results(script, chosen));
    });
}

#[test]
fn a_read_conflicts_only_with_changes_to_the_columns_that_it_used() {
    disable_replays();
    on_both(|cluster| {
        cluster.run(
            "c: create table w (id int primary key, tax int, ytd int, k int) => CREATE TABLE
             c: create index on w (k) => CREATE INDEX
             c: insert into w values ($2, 0, 0, 1), ($3, 0, 0, 1) => INSERT 0 2",
        );
        let there_and_back = "tax = tax + 1; commit; begin; update w set tax = tax - 1";
        for (query, change, end) in [
            ("select tax from w where id = $2", "ytd = ytd + 1", "COMMIT"),
            ("select tax from w where id = $2", "tax = tax + 1", "40001"),
            ("select tax from w where id = $2", there_and_back, "40001"),
            ("select * from w where id = $2", "ytd = ytd + 1", "40001"),
            ("select sum(tax) from w", "ytd = ytd + 1", "COMMIT"),
            ("select count(*) from w where ytd < 0", "ytd = ytd + 1", "40001"),
            ("select a.tax from w a join w b on a.k = b.tax", "ytd = ytd + 1", "COMMIT"),
            ("select 1 where exists (select from w where ytd < 0)", "ytd = ytd + 1", "40001"),
            ("select tax from w where k = 1", "ytd = ytd + 1", "COMMIT"),
            ("select tax from w where k = 1", "k = 2", "40001"),
            ("select count(*) from w", "id = id + 1000", "40001"),
        ] {
            let script = format!(
                "a: {query} => SELECT
                 a: update h set v = 0 where id = $1 => UPDATE 1
                 b: update w set {change}; commit => COMMIT
                 a: commit => {end}"
            );
            cluster.run_case([SERIALIZABLE; 2], &script);
        }
    });
}

#[test]
fn row_lock_modes_conflict_as_in_postgresql() {
    const MODES: [&str; 4] = ["key share", "share", "no key update", "update"];
    // For each held mode, the number of weakest modes that remain available.
    const AVAILABLE: [usize; 4] = [3, 2, 1, 0];
    on_both(|cluster| {
        cluster.run("c: create unique index on h (v); alter table h add n int => ALTER TABLE");
        let locking = MODES.map(|mode| format!("select id from h for {mode}"));
        let writes = [
            ("update h set n = 1", 1),
            ("update h set v = v + 1", 0),
            ("update h set id = id + 1000", 0),
            ("delete from h", 0),
        ];
        for (first, available) in locking.iter().map(String::as_str).zip(AVAILABLE).chain(writes) {
            let mut script = format!("a: {first} => 2\n");
            for (at, mode) in MODES.iter().enumerate() {
                let (nowait, skip) =
                    if at < available { ("SELECT 2", "SELECT 2") } else { ("55P03", "SELECT 0") };
                script += &format!("c: select id from h for {mode} nowait => {nowait}\n");
                script += &format!("c: select id from h for {mode} skip locked => {skip}\n");
            }
            cluster.run_case([READ_COMMITTED; 2], &script);
        }
        cluster.run_case(
            [SERIALIZABLE; 2],
            "a: select id from h where id = $1 for key share => SELECT 1
             c: update h set n = 2 where id = $1 => UPDATE 1
             c: update h set v = 0 where id = $1 => ...
             a: update h set n = 3 where id = $2 => UPDATE 1
             a: commit => COMMIT
             c => UPDATE 1",
        );
    });
}

/// Races between `a` and `b` for a constraint, in which `b` must wait for `a`. Alternative results
/// are as in [`ANOMALIES`], for the level of `b`.
const CONSTRAINT_RACES: [&str; 7] = [
    "a: insert into child values ($3, $1, null) => INSERT 0 1
     c: update h set v = 0 where id = $1 => UPDATE 1
     b: delete from h where id = $1 => ...
     a: commit => COMMIT
     b => 23503
     c: delete from child => DELETE 1",
    "a: delete from h where id = $1 => DELETE 1
     b: insert into child values ($3, $1, null) => ...
     a: commit => COMMIT
     b => 23503",
    "c: insert into child values ($3, $1, null) => INSERT 0 1
     a: delete from child => DELETE 1
     b: delete from h where id = $1 => ...
     a: commit => COMMIT
     b => DELETE 1",
    // The parent of a deferred key appears after the child, and is being deleted at COMMIT. A
    // serializable transaction has read that the parent is missing, and so does not wait.
    "b: insert into child values ($2, null, $3) => INSERT 0 1
     c: insert into h values ($3, 30) => INSERT 0 1
     a: delete from h where id = $3 => DELETE 1
     b: commit => ... | 23503 | 40001
     a: commit => COMMIT
     b => 23503 | - | -
     c: select 'n', count(*) from child => n0",
    "a: insert into u values ($1, 7) => INSERT 0 1
     b: insert into u values ($2, 7) => ...
     a: commit => COMMIT
     b => 23505",
    "a: insert into u values ($3, 8) => INSERT 0 1
     b: insert into u values ($2, 8) on conflict (v) do update set v = 9 => ...
     a: commit => COMMIT
     b => INSERT 0 1
     b: commit => COMMIT
     c: VALUES_OF u => <7 9>",
    "a: update u set v = 5 where id = $1 => UPDATE 1
     b: update u set v = 5 where id = $3 => ...
     a: rollback => ROLLBACK
     b => UPDATE 1
     b: commit => COMMIT
     c: delete from u => DELETE 2",
];

#[test]
fn constraints_hold_between_transactions_at_any_two_levels() {
    disable_replays();
    on_both(|cluster| {
        cluster.run(
            "c: create table child (id int primary key, h int references h, \
                 later int references h initially deferred) => CREATE TABLE
             c: create table u (id int primary key, v int unique) => CREATE TABLE",
        );
        for first in [READ_COMMITTED, SERIALIZABLE] {
            for second in [READ_COMMITTED, SERIALIZABLE] {
                let chosen = usize::from(second == SERIALIZABLE) << usize::from(cluster.is_sharded);
                for script in CONSTRAINT_RACES {
                    cluster.run_case([first, second], &choose_results(script, chosen));
                }
            }
        }
    });
}

/// Checks statements that run for several turns, during which `c` commits a conflicting write.
#[test]
fn a_long_statement_runs_again_if_its_locks_came_too_late() {
    on_both(|cluster| {
        cluster.run(
            "c: create table child (id int primary key, h int references h on delete cascade) => CREATE
             c: create unique index on h (v) => CREATE INDEX",
        );
        let slowly = "(select pg_sleep(0.5)) is not null";
        for (statement, concurrent, result, rows) in [
            ("update h set v = v + 1 where", "update h set v = v * 10", "UPDATE 2", "<101 201>"),
            ("insert into h select $3, 30 where", "insert into h values ($4, 30)", "23505", "30>"),
            (
                "insert into child select $3, $1 where",
                "delete from h where id = $1",
                "23503",
                "<20>",
            ),
            (
                "delete from h where id = $1 and",
                "insert into child values ($3, $1)",
                "DELETE",
                "<20>",
            ),
        ] {
            let script = format!(
                "a: {statement} {slowly} => ...
                 c: {concurrent} => Z
                 c: select pg_sleep(0.25) => SELECT 1
                 c: select pg_sleep(0.25) => SELECT 1
                 a => {result}
                 a: commit => Z
                 c: VALUES_OF h => {rows}
                 c: select 'n', count(*) from child => n0"
            );
            cluster.run_case([READ_COMMITTED; 2], &script);
        }
    });
}

#[test]
fn read_committed_fails_only_if_it_loses_locks() {
    disable_replays();
    let begin = "a: begin isolation level read committed => BEGIN";
    for (first, end) in [("select * from t", "COMMIT"), ("select * from t for update", "40001")] {
        let mut cluster = Cluster::one_replica_set();
        cluster.run(&format!("{begin}\n a: {first} => SELECT 3"));
        cluster.world.transfer_leadership(GroupId(1), cluster.at[1]);
        cluster.run(&format!("a: update t set v = 0; commit => {end}"));
    }
    let mut cluster = Cluster::three_replica_sets();
    cluster.run(
        "c: create table child (id int primary key, h int references h) => CREATE TABLE
         c: insert into h values ($1, 10), ($4, 40) => INSERT 0 2",
    );
    // The transaction reads the row `$4`, and locks the row `$1` as a parent.
    for (moved, end) in [(3, "COMMIT"), (0, "40001")] {
        cluster.run(&format!(
            "c: delete from child => DELETE
             {begin}
             a: VALUES_OF h => <10 40>
             a: insert into child values ($2, $1) => INSERT 0 1"
        ));
        move_bucket(&mut cluster.world, bucket_of(cluster.ids[moved]), GroupId(3));
        cluster.run(&format!("a: commit => {end}"));
    }
}

#[test]
fn read_committed_does_not_depend_on_tables_that_it_has_only_read() {
    on_both(|cluster| {
        cluster.run(
            "c: create table other (id int primary key) => CREATE TABLE
             a: begin isolation level read committed => BEGIN
             a: insert into h select count(*), 0 from other => INSERT 0 1
             c: drop table other => DROP TABLE
             a: VALUES_OF h => <0>
             a: commit => COMMIT",
        );
    });
}

/// Checks that READ COMMITTED locks every row, and that a serializable transaction with too many
/// rows to lock cannot overwrite such a lock.
#[test]
fn locks_hold_in_large_transactions() {
    disable_replays();
    let mut cluster = Cluster::one_replica_set();
    let rows = "generate_series(1, 11000) n";
    cluster.run(&format!(
        "a: begin => BEGIN
         a: insert into h select n, 0 from {rows} => INSERT 0 11000"
    ));
    // Rows are locked in bucket order.
    let last = (1..=11_000).max_by_key(|id| bucket_of(*id)).unwrap();
    cluster.run(&format!(
        "b: begin isolation level read committed => BEGIN
         b: insert into h values ({last}, 1) => INSERT 0 1
         a: commit => 40001
         b: insert into h select n, 1 from {rows} where n <> {last} and n <> 1 => INSERT 0 10998
         b: insert into h values (1, 1) => INSERT 0 1
         c: insert into h values (1, 2) => ...
         b: commit => COMMIT
         c => 23505
         a: begin isolation level read committed => BEGIN
         a: select id from h where id > 9000 or id = {last} for update => SELECT 200
         c: update h set v = 2 where id = {last} => ...
         a: commit => COMMIT
         c => UPDATE 1"
    ));
    cluster.check_idle();
}

/// Checks that all pages of a table that exceeds the result size limit come from one snapshot.
#[test]
fn copy_at_read_committed_reads_one_snapshot() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run(
        "c: create table wide (id int primary key, t text) => CREATE TABLE
         c: insert into wide select n, repeat('old ', 250) from generate_series(1, 200) n => 200",
    );
    // The result size limit is the statement memory limit at startup.
    let (world, at, conn) = (&mut cluster.world, cluster.at[0], ConnId(1));
    world.kill(at);
    let memory = std::mem::replace(&mut world.nodes[at].config.limits.statement_memory, 32 << 10);
    world.start(at);
    world.run(Duration::from_secs(3));
    world.connect(at, conn);
    let instance = world.nodes[at].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.statement_memory = memory;
    world.expect(at, conn, &[("begin isolation level read committed", "BEGIN")]);
    world.query(at, conn, "copy wide to stdout");
    for _ in 0..1_000 {
        world.run(Duration::from_millis(1));
        if world.received(at, conn, "old") {
            break;
        }
    }
    assert!(world.received(at, conn, "old") && !world.received(at, conn, "COPY 200"));
    cluster.run("c: update wide set t = 'new' => UPDATE 200\n a => COPY 200");
    assert!(!cluster.world.received(at, conn, "new"));
    cluster.run("a: select t from wide where id = 1 => new\n a: commit => COMMIT");
    cluster.check_idle();
}

#[test]
fn new_sessions_take_the_level_from_the_most_specific_default() {
    on_both(|cluster| {
        for (conn, (scope, level)) in (10..).zip([
            ("role all", READ_COMMITTED),
            ("database basalt", "repeatable read"),
            ("role admin", "serializable"),
            ("role admin in database basalt", READ_COMMITTED),
        ]) {
            cluster.run(&format!(
                "c: alter {scope} set default_transaction_isolation = '{level}' => ALTER"
            ));
            let (at, conn) = (cluster.at[0], ConnId(conn));
            cluster.world.connect(at, conn);
            cluster.world.expect(at, conn, &[("show transaction_isolation", level)]);
        }
    });
}

#[test]
fn read_only_transaction_sees_all_of_a_commit_or_none() {
    on_both(|cluster| {
        cluster.run(
            "c: insert into h values ($1, 100), ($2, 100), ($3, 100) => INSERT 0 3
             a: begin isolation level repeatable read, read only => BEGIN
             a: VALUES_OF h where id = $1 => <100>
             b: update h set v = v + case id when $1 then -10 else 10 end where id in ($1, $2) => UPDATE 2
             a: VALUES_OF h => <100 100 100>
             a: commit => COMMIT",
        );
    });
}
