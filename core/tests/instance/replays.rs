//! Tests of transaction blocks that their sessions replay, and of the conflicts that remain.

use super::distributed::{bucket_of, move_bucket};
use super::isolation::{Cluster, on_both};
use super::*;

const A: ConnId = ConnId(1);
const ROWS: &str = "c: delete from h; insert into h values ($1, 10), ($2, 20) => INSERT 0 2";
/// A query whose answer survives [`OVERWRITE`].
const SIGN: &str = "select '<' || sign(v) || '>' from h where id = $1 => <1>";
const OVERWRITE: &str = "b: update h set v = v + 1 where id = $1 => UPDATE 1";

/// Returns the text between `<` and `>` in the last response to client `a`.
fn answer(cluster: &Cluster) -> String {
    let (response, _) = cluster.world.response(cluster.at[0], A).unwrap();
    response.rsplit_once('<').unwrap().1.split_once('>').unwrap().0.to_owned()
}

#[test]
fn a_conflict_that_changes_no_answer_is_hidden() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             a: begin => BEGIN
             a: set local application_name = 'kept' => SET
             a: {SIGN}
             a: update h set v = v + 1 where id = $2 => UPDATE 1
             a: savepoint s => SAVEPOINT
             a: insert into h values ($2, 0) => 23505
             a: rollback to s => ROLLBACK
             a: insert into h values ($3, 30) => INSERT 0 1
             {OVERWRITE}
             a: update h set v = v * 2 where id = $1 => UPDATE 1
             a: show application_name => kept
             a: VALUES_OF h => <22 21 30>
             a: rollback to s => ROLLBACK
             a: commit => COMMIT
             c: VALUES_OF h => <11 21>
             c: select '<' || sum(replays) || ' ' || sum(failures) || '>' from basalt_stat_conflicts => <1 0>"
        ));
    });
}

#[test]
fn a_replay_repeats_what_was_drawn() {
    on_both(|cluster| {
        let shown = "'<' || concat_ws(' ', id, r, u, c, s, n, b) || '>'";
        cluster.run(&format!(
            "{ROWS}
             c: create table d (id serial primary key, r float8 default random(), u uuid default gen_random_uuid(), c timestamptz default clock_timestamp(), s timestamptz default statement_timestamp(), n timestamptz default now(), b int default random(1, 1000000)) => CREATE
             c: listen news => LISTEN
             a: begin => BEGIN
             a: {SIGN}
             a: notify news, 'once' => NOTIFY
             a: insert into d default values returning {shown} => INSERT 0 1"
        ));
        let row = answer(cluster);
        cluster.run(&format!("{OVERWRITE}\n a: commit => COMMIT"));
        let (heard, _) = cluster.world.response(cluster.at[2], ConnId(3)).unwrap();
        assert_eq!(heard.matches("once").count(), 1, "{heard}");
        cluster.run(&format!(
            "c: select {shown} from d => <{row}>
             c: select '<' || sum(replays) || '>' from basalt_stat_conflicts => <1>
             a: select '<' || (currval('d_id_seq') = (select id from d)) || '>' => <true>"
        ));
    });
}

#[test]
fn a_changed_answer_fails_and_names_both_statements() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             c: create extension pg_stat_statements => CREATE
             a: begin => BEGIN
             a: select v from h where id = $1 and 'secret' <> '' => 10
             a: savepoint s => SAVEPOINT
             {OVERWRITE}
             a: update h set v = 11 where id = $1 => 40001"
        ));
        let (error, _) = cluster.world.response(cluster.at[0], A).unwrap();
        for part in ["Key (id)=(", "result: select v from h where", "with: update h set v = v +"] {
            assert!(error.contains(part), "{part}: {error}");
        }
        assert!(!error.contains("secret"), "{error}");
        cluster.run(
            "a: rollback to s => ROLLBACK
             a: select 1 => 40001
             a: commit => ROLLBACK
             c: select '<' || concat_ws('|', relname, left(query, 8), left(other_query, 8), failures, left(last_detail, 8)) || '>' from basalt_stat_conflicts where other_query is not null => <h|select v|update h|1|Key (id)>
             c: select '<' || conflict_failures || '>' from pg_stat_statements where query like 'select v from h%' => <1>
             c: create role other; set role other => SET
             c: select '<' || concat_ws('|', query, other_query, last_detail) || '>' from basalt_stat_conflicts where relname = 'h' => <<insufficient privilege>|<insufficient privilege>>",
        );
    });
}

#[test]
fn a_conflict_shows_the_statement_of_a_routine_as_it_was_written() {
    Cluster::one_replica_set().run(&format!(
        "{ROWS}
         a: begin; VALUES_OF h where id = $1 => <10>
         b: do $$ declare k int := $1; begin update h set v = 0 where id = k; end $$ => DO
         a: update h set v = 11 where id = $1 => wrote the row with: update h set"
    ));
}

#[test]
fn an_error_that_the_client_has_seen_must_occur_again() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             a: begin => BEGIN
             a: savepoint s => SAVEPOINT
             a: select 1 / (v - 10) from h where id = $1 => 22012
             a: rollback to s => ROLLBACK
             a: update h set v = 0 where id = $2 => UPDATE 1
             {OVERWRITE}
             a: commit => 40001
             c: VALUES_OF h => <11 20>"
        ));
    });
}

#[test]
fn the_victim_of_a_deadlock_is_replayed() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             a: begin; update h set v = v + 1 where id = $1 => UPDATE 1
             b: begin; update h set v = v + 1 where id = $2 => UPDATE 1
             a: update h set v = v + 1 where id = $2; commit => ..."
        ));
        let sql = format!("update h set v = v + 1 where id = {}; commit", cluster.ids[0]);
        cluster.world.query(cluster.at[1], ConnId(2), &sql);
        cluster.world.run(Duration::from_secs(2));
        cluster.run("a => COMMIT\n b => COMMIT\n c: VALUES_OF h => <12 22>");
    });
}

#[test]
fn a_deadlock_and_a_long_wait_name_the_other_process() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run(&format!(
        "{ROWS}
         c: create extension pg_stat_statements => CREATE
         a: begin; savepoint s; update h set v = 1 where id = $1 => UPDATE 1
         b: begin; delete from h where id = $2 => DELETE 1
         b: update h set v = v * 3 where id = $1 => ...
         b => ...
         b => ...
         b => ...
         a: update h set v = 2 where id = $2 => relation \"h\"; blocked by process
         a => wrote the row with: delete from h
         a: rollback => ROLLBACK
         b => UPDATE 1
         b: commit => COMMIT
         c: select '<' || string_agg(concat_ws('|', left(other_query, 6), deadlocks, long_waits), ' ' order by other_query) || '>' from basalt_stat_conflicts => <delete|1|0 update|0|1>
         c: select '<' || round(lock_wait_time / 1000) || '>' from pg_stat_statements where query like '%v * %' => <2>"
    ));
}

#[test]
fn a_transaction_survives_a_failover() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run(&format!(
        "{ROWS}
         a: begin; update h set v = v + 1 where id = $1 => UPDATE 1
         a: VALUES_OF h where id = $1 => <11>
         b: begin; update h set v = v + 1 where id = $2 => UPDATE 1"
    ));
    cluster.world.kill(cluster.at[2]);
    cluster.world.query(cluster.at[0], A, "insert into h values (3, 30)");
    cluster.world.run(Duration::from_secs(5));
    cluster.run(
        "a => INSERT 0 1
         a: commit => COMMIT
         b: commit => COMMIT
         a: VALUES_OF h => <11 21 30>",
    );
}

#[test]
fn a_transaction_survives_a_bucket_move() {
    let mut cluster = Cluster::three_replica_sets();
    cluster.run(&format!(
        "{ROWS}
         a: begin; VALUES_OF h where id = $1 => <10>
         a: update h set v = v + 1 where id = $2 => UPDATE 1"
    ));
    let bucket = bucket_of(cluster.ids[0]);
    move_bucket(&mut cluster.world, bucket, GroupId(3));
    cluster.world.run(Duration::from_secs(3));
    cluster.run(
        "a: update h set v = v + 1 where id = $1 => UPDATE 1
         a: commit => COMMIT
         c: VALUES_OF h => <11 21>",
    );
    cluster.check_idle();
}

#[test]
fn a_transaction_survives_a_schema_change() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             c: create table other (id int primary key) => CREATE
             a: begin; insert into other values (1) => INSERT 0 1
             a: {SIGN}
             b: alter table h add column w int default 7 => ALTER TABLE
             a: update h set v = v + 1 where id = $2 => UPDATE 1
             a: commit => COMMIT
             c: VALUES_OF h where exists (select from other) => <10 21>"
        ));
    });
}

#[test]
fn an_answer_that_has_not_been_sent_is_replaced() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             b: begin; update h set v = 11 where id = $1 => UPDATE 1
             a: VALUES_OF h where id = $1; update h set v = v * 2 where id = $1 => column
             b: commit => COMMIT
             a => <11>
             c: VALUES_OF h => <22 20>"
        ));
    });
}

#[test]
fn cursors_keep_their_positions_in_a_replay() {
    on_both(|cluster| {
        let fetch = |name: &str, row: u8| format!("a: fetch {name} => <{row}>");
        cluster.run(&format!(
            "{ROWS}
             a: declare held cursor with hold for select '<' || generate_series(5, 7) || '>' => DECLARE
             a: begin; savepoint s => SAVEPOINT
             a: declare gone cursor for select 1; rollback to s => ROLLBACK
             a: declare k cursor for select '<' || v / 10 || '>' from h order by id => DECLARE
             {}
             {}
             a: savepoint t; rollback to t => ROLLBACK
             {OVERWRITE}
             a: update h set v = v + 1 where id = $2 => UPDATE 1
             {}
             a: fetch gone => 34000
             a: rollback to t; update h set v = v + 1 where id = $2 => UPDATE 1
             a: commit => COMMIT
             {}
             c: select '<' || sum(replays) || '>' from basalt_stat_conflicts => <1>",
            fetch("k", 1),
            fetch("held", 5),
            fetch("k", 2),
            fetch("held", 6),
        ));
    });
}

#[test]
fn a_replay_shows_no_cursor_that_has_changed() {
    for (query, update, outcome) in [
        ("select v from h where id = $1", "id = $2", "a different result: select v from h"),
        ("select id from h where id = $2", "current of k", "40001"),
        ("select v from h where id = $2 for update", "id = $2", "cursors cannot be repeated"),
    ] {
        Cluster::one_replica_set().run(&format!(
            "{ROWS}
             a: begin; {SIGN}
             a: declare k cursor for {query}; fetch k => FETCH 1
             a: update h set v = 0 where {update} => UPDATE 1
             {OVERWRITE}
             a: commit => {outcome}"
        ));
    }
}

#[test]
fn a_block_with_copy_is_replayed() {
    let send = |cluster: &mut Cluster, tag: &[u8], data: &str| {
        let length = (4 + data.len() as u32).to_be_bytes();
        cluster.world.send(cluster.at[0], A, [tag, &length[..], data.as_bytes()].concat());
        cluster.world.run(Duration::from_millis(300));
    };
    let lines = |keys: std::ops::Range<u32>| keys.map(|key| format!("{key}\n")).collect::<String>();
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             c: create table d (n serial primary key, k int) => CREATE
             a: begin => BEGIN
             a: copy (select sign(v) from h where id = $1) to stdout => COPY 1
             a: copy d (k) from stdin => G"
        ));
        send(cluster, b"d", &lines(0..600));
        cluster.run(OVERWRITE);
        send(cluster, b"d", &lines(600..1000));
        send(cluster, b"c", "");
        cluster.run(&format!(
            "a => COPY 1000
             {OVERWRITE}
             a: commit => COMMIT
             c: select '<' || concat_ws(' ', count(*), count(distinct k), max(k)) || '>' from d => <1000 1000 999>
             c: select '<' || (sum(replays) > 0) || '>' from basalt_stat_conflicts => <true>
             a: begin; copy (select v from h where id = $1) to stdout => COPY 1
             a: delete from d => DELETE 1000
             {OVERWRITE}
             a: commit => 40001"
        ));
    });
}

#[test]
fn a_commit_that_conflicts_keeps_its_claim() {
    let claim = "select '<' || id || '>' from job order by id limit 1 for update skip locked";
    // The second write adds a participant, and the third a deferred check.
    for write in ["select 1", "insert into h values ($3, 0)", "insert into child values ($2)"] {
        on_both(|cluster| {
            let job = cluster.ids[1];
            cluster.run(&format!(
                "{ROWS}
                 c: create table job (id int primary key, worker text) => CREATE
                 c: create table child (id int references h deferrable initially deferred) => CREATE
                 c: insert into job values ($2) => INSERT 0 1
                 a: begin; select pg_sleep(0.1); {SIGN}
                 a: select '<' || txid_current() || '>' => SELECT 1
                 a: {claim} => <{job}>
                 a: {write}; update job set worker = 'a' => UPDATE 1
                 {OVERWRITE}
                 b: update job set worker = worker || 'b' => ...
                 a: commit => COMMIT
                 b => UPDATE 1
                 c: select '<' || worker || '>' from job => <ab>
                 c: select '<' || sum(replays) || '>' from basalt_stat_conflicts where query ilike 'commit' => <1>"
            ));
        });
    }
}

/// Lets client `a` claim the second row and spend `seconds` in its open block, and then finish it.
/// For the time `contended`, client `b` makes each attempt conflict after its reservation has lapsed.
fn contend_with_slow_claim(cluster: &mut Cluster, seconds: f64, contended: Duration) {
    const STEP: Duration = Duration::from_millis(50);
    let (read, job, writer) = (cluster.ids[0], cluster.ids[1], cluster.at[1]);
    cluster.run(&format!(
        "a: {SIGN}
         a: select '<' || id || '>' from h where id = $2 for update skip locked => <{job}>
         a: select pg_sleep({seconds}) => ..."
    ));
    cluster.world.run(Duration::from_secs_f64(seconds));
    cluster.run(OVERWRITE);
    cluster.world.query(cluster.at[0], A, &format!("update h set v = 0 where id = {job}; commit"));
    let overwrite = format!("update h set v = v + 1 where id = {read}");
    for _ in 0..contended.as_millis() / STEP.as_millis() {
        if cluster.world.is_ready(writer, ConnId(2)) {
            cluster.world.query(writer, ConnId(2), &overwrite);
        }
        cluster.world.run(STEP);
    }
}

#[test]
fn a_claim_that_keeps_conflicting_does_not_deadlock_with_a_schema_change() {
    on_both(|cluster| {
        cluster.run(&format!("{ROWS}\n a: begin => BEGIN"));
        // The sixth conflict, after 7.5 seconds, makes the next replay lock the table.
        contend_with_slow_claim(cluster, 1.5, Duration::from_millis(7_250));
        cluster.run(
            "c: alter table h add x int => ...
             b: update h set v = v + 5 where id = $2 => ...",
        );
        cluster.world.run(Duration::from_secs(4));
        cluster.run(
            "a => COMMIT
             c => ALTER TABLE
             b => UPDATE 1
             c: VALUES_OF h where id = $2 => <5>",
        );
    });
}

#[test]
fn a_claim_survives_a_schema_change_after_many_conflicts() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             c: create view one as select 1 as x => CREATE VIEW
             a: begin; select x from one => SELECT 1"
        ));
        // The replay that begins after 8 seconds notices the change after 12.
        contend_with_slow_claim(cluster, 4.0, Duration::from_secs(7));
        cluster.run("b: update h set v = v + 5 where id = $2 => ...");
        cluster.world.run(Duration::from_secs(2));
        cluster.run("c: create or replace view one as select 2 - 1 as x => CREATE VIEW");
        cluster.world.run(Duration::from_secs(8));
        cluster.run("a => COMMIT\n b => UPDATE 1\n c: VALUES_OF h where id = $2 => <5>");
    });
}

#[test]
fn a_block_that_has_only_locked_commits_although_a_row_has_arrived() {
    on_both(|cluster| {
        cluster.run(&format!(
            "{ROWS}
             a: begin; select id from h where v = 30 order by id limit 1 for update => SELECT 0
             b: begin; select id from h where v in (10, 30) for update => SELECT 1
             c: insert into h values ($3, 30) => INSERT 0 1
             c: update h set v = 11 where id = $1 => ...
             a: commit => COMMIT
             b: commit => COMMIT
             c => UPDATE 1"
        ));
    });
}

#[test]
fn a_commit_that_is_not_replayed_releases_its_locks() {
    for other in ["select 1", "select pg_advisory_lock(v) from h"] {
        on_both(|cluster| {
            cluster.run(&format!(
                "{ROWS}
                 a: begin; select v from h where id = $1; {other} => SELECT
                 a: insert into h values ($3, 0); update h set v = 0 where id = $2 => UPDATE 1
                 {OVERWRITE}
                 b: update h set v = v + 1 where id = $2 => ...
                 a: commit => 40001
                 b => UPDATE 1
                 c: VALUES_OF h => <11 21>"
            ));
        });
    }
}

#[test]
fn a_replayed_claim_takes_the_same_jobs() {
    on_both(|cluster| {
        let claim = "with c as (delete from job where id in (select id from job order by id limit 40 for update skip locked) returning id) select '<' || count(*) || '>' from c";
        cluster.run(&format!(
            "{ROWS}
             c: create table job (id int primary key) => CREATE
             c: insert into job select generate_series(11, 40); analyze job => ANALYZE
             a: begin => BEGIN
             a: {claim} => <30>
             b: insert into job values (50) => INSERT 0 1
             a: commit => COMMIT
             c: select '<' || count(*) || '>' from basalt_stat_conflicts => <0>
             a: begin; {SIGN}
             a: {claim} => <1>
             b: insert into job values (1), (60) => INSERT 0 2
             {OVERWRITE}
             a: commit => COMMIT
             c: select '<' || sum(replays) || '>' from basalt_stat_conflicts => <1>
             c: select '<' || sum(id) || '>' from job => <61>"
        ));
    });
}

#[test]
fn no_route_shows_the_client_a_value_that_a_replay_changes() {
    let mut cluster = Cluster::one_replica_set();
    let value = "(select '<' || v || '>' from h where id = $1)";
    let copy = format!("a: do $$ begin perform set_config('a.v', {value}, true); end $$ => DO");
    for shown in [
        format!("{copy}\n a: show a.v => <10>"),
        format!("{copy}\n a: select pg_try_advisory_lock(7), current_setting('a.v') => <10>"),
        format!(
            "a: savepoint s; do $$ begin raise 'no' using hint = {value}; end $$ => <10>
             a: rollback to s => ROLLBACK"
        ),
    ] {
        cluster.run(&format!(
            "{ROWS}
             a: begin => BEGIN
             {shown}
             {OVERWRITE}
             a: update h set v = 0 where id = $1 => 40001
             a: rollback => ROLLBACK"
        ));
    }
}

#[test]
fn a_statement_with_a_session_lock_loses_no_other_effect() {
    for (other, outcome) in [
        ("1", "COMMIT"),
        ("set_config('a.v', 'x', true)", "cannot be undone"),
        ("pg_notify('news', '')", "cannot be undone"),
    ] {
        Cluster::one_replica_set().run(&format!(
            "{ROWS}
             a: begin; {SIGN}
             a: select pg_advisory_lock(1), {other} => SELECT 1
             a: select current_setting('b.v', true); set local b.v = 1 => SET
             a: update h set v = 0 where id = $2 => UPDATE 1
             {OVERWRITE}
             a: commit => {outcome}"
        ));
    }
}

#[test]
fn statement_timeout_bounds_a_replay() {
    Cluster::one_replica_set().run(&format!(
        "{ROWS}
         a: begin; {SIGN}
         a: select pg_sleep(0.25) => SELECT 1
         a: savepoint s; set local statement_timeout = 100 => SET
         {OVERWRITE}
         a: update h set v = 0 where id = $1 => 57014
         a: rollback to s => ROLLBACK
         a: select 1 => the transaction was lost"
    ));
}
