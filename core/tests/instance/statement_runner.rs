//! Tests of statements that call functions, and of cursors and portals, which call them on demand.

use basalt_pgwire::client::{self, BindRequest, ClientEvent};
use bytes::BytesMut;

use super::cold_tables::{OTHER, change_limits};
use super::distributed::replica_sets;
use super::golden::Session;
use super::transactions::run_local_and_forwarded;

/// Fetches `count` rows from the portal `p`, which is first bound to `sql` if that is given.
/// Returns the number of rows, or the SQLSTATE of the error.
fn fetch(session: &mut Session, sql: Option<&str>, count: i32) -> Result<usize, String> {
    let mut message = BytesMut::new();
    if let Some(sql) = sql {
        client::parse(&mut message, "", sql, &[]);
        client::bind(&mut message, BindRequest { portal: "p", ..BindRequest::default() });
    }
    client::execute(&mut message, "p", count);
    client::sync(&mut message);
    let ClientEvent::Reply(reply) = session.exchange(message) else { panic!("no reply") };
    reply.error.as_ref().map_or(Ok(reply.rows().count()), |error| Err(error.code().to_owned()))
}

#[test]
fn suspended_portal_calls_functions_for_the_fetched_rows() {
    for session in &mut [Session::new(), Session::in_world(replica_sets(3))] {
        session.run(
            "create table inv as select generate_series(1, 9) id; create table calls (id int);
             create function log_call(id int) returns int language plpgsql as
             'begin insert into calls values (id); return id; end'",
        );
        let query = Some("select log_call(id) from inv");
        for (before, sql, count, rows, calls) in [
            ("", query, 2, 2, 2),
            ("begin", query, 2, 2, 2),
            ("delete from inv", None, 1, 1, 1),
            ("move 2 in p", None, 1, 1, 3),
            ("", None, 0, 3, 3),
        ] {
            session.run(before);
            assert_eq!(fetch(session, sql, count), Ok(rows), "{before}");
            assert_eq!(session.run("delete from calls"), format!("DELETE {calls}"), "{before}");
        }
        let list = "do 'begin raise notice ''%'', (select name from pg_cursors); end'";
        assert_eq!(session.run(list), "NOTICE p\nDO");
        session.run("rollback; begin");
        let filter = Some("select id from inv where log_call(id) > 0");
        assert_eq!(fetch(session, filter, 2), Ok(2));
        assert_eq!(session.run("delete from calls"), "DELETE 2");
    }
}

#[test]
fn suspended_portal_locks_the_fetched_rows() {
    for session in &mut [Session::new(), Session::in_world(replica_sets(3))] {
        session.run(
            "create table inv (id int primary key); insert into inv select generate_series(1, 9)",
        );
        session.world.connect(0, OTHER);
        session.run("begin");
        let query = Some("select id from inv order by id for update");
        for (sql, count, rows, free) in [(query, 2, 2, 7), (None, 3, 3, 4), (None, 0, 4, 0)] {
            assert_eq!(fetch(session, sql, count), Ok(rows));
            let probe = ("select from inv for update skip locked", &*format!("SELECT {free}"));
            session.world.expect(0, OTHER, &[probe]);
        }
    }
}

#[test]
fn statement_with_a_function_reads_its_input_in_pages() {
    for session in &mut [Session::new(), Session::in_world(replica_sets(3))] {
        session.run(
            "create table big (id int primary key, v int, note text);
             insert into big select g, g % 3, repeat('x', 100) from generate_series(1, 20000) g;
             create function same(t text) returns text stable language plpgsql as
             'begin loop return t; end loop; end'",
        );
        // Equal rows must survive the removal of those from earlier pages.
        let query = "select count(*), sum(v) from (select v from big where same(v::text) > '' \
                     limit 30000) s";
        session.expect(query, "20000 | 20001");
        // The whole table does not fit in this memory, which has no temporary files to fall back
        // on.
        change_limits(&mut session.world, |limits| limits.statement_memory = 2 << 20);
        session.expect("select from big where same(note) > '' limit 100", "SELECT 100");
        session.expect("select exists (select from big where same(note) > '')", "\nt\n");
    }
}

#[test]
fn upserts_into_partitions_share_their_round_trips() {
    let mut session = Session::in_world(replica_sets(3));
    session.run(
        "create table p (id int primary key, v int) partition by hash (id);
         create table p0 partition of p for values with (modulus 2, remainder 0);
         create table p1 partition of p for values with (modulus 2, remainder 1);
         insert into p select g, 0 from generate_series(1, 500) g",
    );
    let upsert = |rows: &str| {
        format!("insert into p select {rows} on conflict (id) do update set v = p.v + excluded.v")
    };
    let mut elapsed = |sql: &str, expected: &str| {
        let before = session.world.now;
        session.expect(sql, expected);
        session.world.now - before
    };
    let few = elapsed(&upsert("g, 1 from generate_series(496, 505) g"), "INSERT 0 10");
    let many = elapsed(&upsert("g, 1 from generate_series(1, 1000) g"), "INSERT 0 1000");
    assert!(many <= 3 * few, "{many} against {few}");
    session.expect("select count(*), sum(v) from p", "1000 | 1010");
    session.expect(&upsert("2000 + g / 2, 1 from generate_series(1, 9) g"), "ERROR 21000");
    let rows = "select 2000 + g / 2, g from generate_series(1, 9) g";
    session.expect(&format!("insert into p {rows} on conflict do nothing"), "INSERT 0 5");
    session.expect("select sum(v) from p where id >= 2000", "\n21\n");
}

#[test]
fn repeated_routine_neither_finds_its_prepared_statement_nor_skips_cursor_rows() {
    let script = "
        a: declare c cursor with hold for select generate_series(1, 3) => DECLARE
        b: begin; update t set v = 11 where id = 1 => UPDATE 1
        a: do $$ begin $first; perform v from t; update t set v = v + 1 where id = 1; end $$ => ...
        b: commit => COMMIT
        a => $result
        a: close c => CLOSE";
    for (first, result) in [
        ("prepare p as select 1", "DO"),
        ("declare c refcursor = 'c'; begin move c; end", "40001"),
        // The procedure is not repeated after its commit, so this succeeds only at READ COMMITTED.
        ("commit; set transaction isolation level read committed", "DO"),
        ("commit", "40001"),
    ] {
        run_local_and_forwarded(&script.replace("$first", first).replace("$result", result));
    }
}
