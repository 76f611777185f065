//! Tests of `pg_stat_activity`, `pg_locks`, query cancellation and session termination, with
//! clients on three instances.

use basalt_pgwire::client::{self, Client, ClientEvent, Login};
use bytes::BytesMut;

use super::transactions::{run_local_and_forwarded, run_script, three_clients};
use super::*;

#[test]
fn session_is_visible_from_every_instance() {
    run_local_and_forwarded(
        "a: set application_name = 'first' => SET
         a: begin => BEGIN
         a: update t set v = 11 where id = 1 => UPDATE 1
         b: select state || '/' || query from pg_stat_activity where application_name = 'first' => idle in transaction/update t set v = 11
         c: select wait_event_type || '/' || wait_event from pg_stat_activity where application_name = 'first' => Client/ClientRead
         c: select count(*), count(distinct pid), count(distinct usename) from pg_stat_activity => 331
         b: select state from pg_stat_activity where pid = pg_backend_pid() => active
         a: select 1/0 => 22012
         b: select state from pg_stat_activity where application_name = 'first' => idle in transaction (aborted)
         a: rollback => ROLLBACK
         b: select state, xact_start is null from pg_stat_activity where application_name = 'first' => idlet",
    );
}

#[test]
fn blocked_and_blocking_sessions_can_be_found_and_signaled() {
    run_local_and_forwarded(
        "a: set application_name = 'first' => SET
         a: begin => BEGIN
         a: update t set v = 11 where id = 1 => UPDATE 1
         b: update t set v = 12 where id = 1 => ...
         c: select wait_event_type || '/' || wait_event from pg_stat_activity where query like 'update t set v = 12%' => Lock/transactionid
         c: select h.application_name from pg_stat_activity w join pg_stat_activity h on h.pid = any(pg_blocking_pids(w.pid)) => first
         c: select h.mode from pg_locks w join pg_locks h on h.transactionid = w.transactionid and h.granted where not w.granted => ExclusiveLock
         c: select count(*) from pg_locks where relation = 't'::regclass => 2
         c: select pg_cancel_backend(pid) from pg_stat_activity where wait_event_type = 'Lock' => SELECT 1
         b => 57014
         c: select pg_terminate_backend(pid, 1000) from pg_stat_activity where application_name = 'first' => SELECT 1
         a => 57P01
         c: select count(*) from pg_stat_activity => 2
         c: select v from t where id = 1 => 10",
    );
}

#[test]
fn pg_sleep_is_interruptible() {
    run_local_and_forwarded(
        "a: select pg_sleep(0.1), 'awake' => awake
         a: select pg_sleep_for('10 ms') is null => f
         a: select pg_sleep(1000) => ...
         b: select wait_event_type || '/' || wait_event from pg_stat_activity where query like '%1000)' and pid <> pg_backend_pid() => Timeout/PgSleep
         b: select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'PgSleep' => SELECT 1
         a => 57014
         a: set statement_timeout = 100 => SET
         a: select pg_sleep(1000) => 57014
         a: update t set v = 0 where pg_sleep(1000) is not null => 57014
         a: set statement_timeout = 0 => SET
         a: update t set v = v + 1 where id = 1 and pg_sleep(0.01) is not null => UPDATE 1
         b: select sum(v) from t => 61
         a: select pg_sleep(1000), count(*) from t => ...
         b: select pg_terminate_backend(pid) from pg_stat_activity where wait_event = 'PgSleep' => SELECT 1
         a => 57P01",
    );
}

/// Opens the PostgreSQL connection `conn` to node `at`, authenticates as `user` with a password,
/// and returns the client, ready for queries.
pub(super) fn log_in(world: &mut World, at: usize, conn: ConnId, user: &str) -> Client {
    let accepted =
        Event::Accepted { conn, kind: ConnKind::Postgres, remote: "10.0.0.9:40000".into() };
    world.push(at, 0, accepted);
    let login = Login { user, database: "basalt", password: Some("T0psecret"), nonce: "n" };
    let mut client = Client::new(login);
    let mut out = BytesMut::new();
    client.startup(&mut out);
    while !out.is_empty() {
        world.send(at, conn, out.split().to_vec());
        world.run(Duration::from_millis(300));
        let (output, _) = world.nodes[at].output.remove(&conn).unwrap();
        client.receive(output.into(), &mut out).unwrap();
    }
    assert_eq!(client.event(), Some(ClientEvent::Ready));
    client
}

#[test]
fn non_members_cannot_inspect_or_signal_sessions_of_a_role() {
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "c: create user bob with password 'T0psecret' => CREATE ROLE
         c: create user ann with password 'T0psecret' => CREATE ROLE",
    );
    let (bob, ann) = (ConnId(11), ConnId(12));
    log_in(&mut world, at[0], bob, "bob");
    log_in(&mut world, at[1], ann, "ann");
    world.expect(
        at[1],
        ann,
        &[
            (
                "select client_addr, client_port from pg_stat_activity where usename = 'ann'",
                "10.0.0.9",
            ),
            (
                "select query from pg_stat_activity where usename = 'bob'",
                "<insufficient privilege>",
            ),
            ("select count(*) from pg_stat_activity where state is null", "4"),
            (
                "select pg_cancel_backend(pid) from pg_stat_activity where usename = 'bob'",
                "42501Mmust be a member of the role whose query is being canceled or member of",
            ),
            (
                "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'admin'",
                "42501Mmust be a superuser to terminate superuser process",
            ),
            ("select pg_cancel_backend(7), pg_terminate_backend(-7)", "PID 7 is not a PostgreSQL"),
            ("select pg_terminate_backend(pg_backend_pid(), -1)", "22003"),
            ("select pg_cancel_backend(pg_backend_pid())", "57014"),
            ("select pg_terminate_backend(pg_backend_pid())", "57P01"),
        ],
    );
    assert!(
        world.returns(at[0], bob, "select 1", "SELECT 1"),
        "bob's session should be unaffected"
    );
}

#[test]
fn cancel_request_is_accepted_by_any_instance() {
    let (mut world, at) = three_clients(true);
    run_script(&mut world, at, "c: create user bob with password 'T0psecret' => CREATE ROLE");
    let (bob, other) = (ConnId(11), ConnId(12));
    let client = log_in(&mut world, at[0], bob, "bob");
    let mut key = client.cancel_key().unwrap().clone();
    world.query(at[0], bob, "select pg_sleep(1000)");
    let correct_secret = std::mem::replace(&mut key.secret, Bytes::from_static(b"none"));
    for (secret, answer) in [(key.secret.clone(), None), (correct_secret, Some("57014"))] {
        key.secret = secret;
        let mut out = BytesMut::new();
        client::cancel_request(&mut out, &key);
        world.accept(at[1], other, ConnKind::Postgres);
        world.send(at[1], other, out.to_vec());
        world.run(Duration::from_secs(1));
        match answer {
            None => assert!(world.response(at[0], bob).is_none(), "a wrong secret must be ignored"),
            Some(answer) => assert!(world.received(at[0], bob, answer)),
        }
    }
}

#[test]
fn unresponsive_instance_is_named_in_the_response() {
    let (mut world, at) = three_clients(true);
    let [first, silent, _] = at;
    world.nodes[silent].unreachable = vec![first];
    let name = world.state(silent, |state| state.env.identity.as_ref().unwrap().name.clone());
    let sent_at = world.now;
    assert!(world.returns(first, ConnId(1), "select count(*) from pg_stat_activity", &name));
    let (answer, received_at) = world.response(first, ConnId(1)).unwrap();
    assert!(
        answer.contains("some instances did not answer in time") && answer.contains("SELECT 1")
    );
    assert!(Duration::from_nanos(received_at - sent_at) < Duration::from_millis(700), "{answer}");
}
