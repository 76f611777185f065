//! Tests of lockouts, the passwords of HTTP clients, and the audit log.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_pgwire::client::{Client, ClientEvent, Login};
use basalt_plugin_abi::protocol::{HttpResponse, decode, encode};
use basalt_runtime::PluginExchange;
use basalt_session::audit::{AuditEntry, AuditEvent, AuditLog, AuditOutcome, AuditRecord, Issuer};
use bytes::BytesMut;

use super::*;
use basalt_core::security::http::access_request;

const ADMIN: ConnId = ConnId(1);
const PASSWORD: &str = "Secret-word1";
const HOME: &str = "10.0.0.1:1";
const OTHER: &str = "10.0.0.2:1";

#[derive(Debug, Default)]
struct Records(RefCell<Vec<AuditRecord>>);

impl AuditLog for Records {
    fn write(&self, record: &AuditRecord) {
        self.0.borrow_mut().push(record.clone());
    }

    fn write_entry(&self, _: &Issuer, entry: &AuditEntry) {
        panic!("no statement audit has been requested: {entry:?}");
    }
}

/// A cluster with the user `ann`, an admin session on instance 0, and that instance's audit log.
struct Guarded {
    world: World,
    records: Rc<Records>,
    last_conn: ConnId,
}

/// A login whose next message has not been sent yet.
struct Exchange {
    conn: ConnId,
    client: Client,
    out: BytesMut,
}

impl Guarded {
    fn new() -> Guarded {
        let mut world = World::new();
        world.add(1);
        world.run(Duration::from_secs(2));
        Guarded::around(world)
    }

    fn around(mut world: World) -> Guarded {
        world.connect(0, ADMIN);
        let mut guarded = Guarded { world, records: Rc::default(), last_conn: ADMIN };
        guarded.admin(&format!("create user ann password '{PASSWORD}'"));
        guarded.admin("alter system set auth_login_attempt_max = 3");
        let instance = guarded.world.nodes[0].instance.as_ref().unwrap();
        instance.state().borrow_mut().security.set_audit_log(Some(guarded.records.clone()));
        guarded
    }

    fn admin(&mut self, sql: &str) {
        let has_failed = self.world.returns(0, ADMIN, sql, "ERROR");
        assert!(!has_failed, "{:?}", self.world.response(0, ADMIN));
    }

    /// Runs a login up to the message that has the proof of the password.
    fn begin_login(&mut self, remote: &str, user: &str, password: &str) -> Exchange {
        self.last_conn.0 += 1;
        let conn = self.last_conn;
        let accepted = Event::Accepted { conn, kind: ConnKind::Postgres, remote: remote.into() };
        self.world.push(0, 0, accepted);
        let login = Login { user, database: "basalt", password: Some(password), nonce: "n" };
        let mut exchange = Exchange { conn, client: Client::new(login), out: BytesMut::new() };
        exchange.client.startup(&mut exchange.out);
        (0..2).for_each(|_| self.round_trip(&mut exchange));
        exchange
    }

    fn round_trip(&mut self, exchange: &mut Exchange) {
        self.world.send(0, exchange.conn, exchange.out.split().to_vec());
        self.world.run(Duration::from_millis(10));
        let (output, _) = self.world.nodes[0].output[&exchange.conn].clone();
        exchange.client.receive(output.into(), &mut exchange.out).unwrap();
    }

    /// Sends the proof, and returns `ok` or the SQLSTATE of the failure.
    fn finish_login(&mut self, mut exchange: Exchange) -> String {
        self.round_trip(&mut exchange);
        match exchange.client.event() {
            Some(ClientEvent::Ready) => "ok".to_owned(),
            Some(ClientEvent::Closed(error)) => error.code().to_owned(),
            other => panic!("{other:?}"),
        }
    }

    fn log_in(&mut self, remote: &str, user: &str, password: &str) -> String {
        let exchange = self.begin_login(remote, user, password);
        self.finish_login(exchange)
    }

    /// Sends an access request for each address and `user:password` at once. Returns the statuses
    /// in the order of the responses.
    fn http_at_once(&mut self, requests: &[(String, String)]) -> Vec<u16> {
        for (number, (peer, credentials)) in (0..).zip(requests.iter().cloned()) {
            let message = encode(&access_request(credentials.into_bytes(), peer, false)).into();
            let event = Event::Plugin { exchange: PluginExchange::Inbound(number), message };
            self.world.push(0, 0, event);
        }
        self.world.run(Duration::from_secs(3));
        let responses = std::mem::take(&mut self.world.nodes[0].http_responses);
        responses.iter().map(|message| decode::<HttpResponse>(message).unwrap().status).collect()
    }

    fn http(&mut self, user: &str, password: &str) -> u16 {
        self.http_at_once(&[(HOME.to_owned(), format!("{user}:{password}"))])[0]
    }

    /// Returns and clears the audit log, with one line per record.
    fn take_log(&self) -> Vec<String> {
        let line = |record: AuditRecord| {
            let outcome = match record.outcome {
                AuditOutcome::Failure(state) => state.code().to_owned(),
                other => format!("{other:?}"),
            };
            let user = record.user.unwrap_or_default();
            match record.event {
                AuditEvent::Statement { role, text } => format!("{outcome} {user}/{role}: {text}"),
                login => format!("{outcome} {user}: {login:?}"),
            }
        };
        self.records.0.take().into_iter().map(line).collect()
    }

    /// Runs `script` on `conn`, one query per line, and checks the lines that start with `=`
    /// against the records that the preceding query has added.
    fn check_script(&mut self, conn: ConnId, script: &str) {
        self.take_log();
        let mut lines = script.trim().lines().map(str::trim).peekable();
        while let Some(sql) = lines.next() {
            let expected = std::iter::from_fn(|| lines.next_if(|line| line.starts_with('=')));
            let expected: Vec<&str> = expected.map(|line| &line[2..]).collect();
            self.world.returns(0, conn, sql, "");
            assert_eq!(self.take_log(), expected, "{sql}: {:?}", self.world.response(0, conn));
        }
    }
}

#[test]
fn a_lockout_affects_one_role_from_one_address_and_ends() {
    let mut guarded = Guarded::new();
    guarded.admin(&format!("alter user admin password '{PASSWORD}'"));
    for user in ["admin", "nobody"] {
        let results = ["a", "b", "c", "d", PASSWORD].map(|guess| guarded.log_in(HOME, user, guess));
        assert_eq!(results, ["28P01", "28P01", "28P01", "28000", "28000"], "{user}");
    }
    assert_eq!(guarded.http("admin", PASSWORD), 403);
    assert_eq!(guarded.log_in(OTHER, "admin", PASSWORD), "ok");
    assert_eq!(guarded.log_in(HOME, "ann", PASSWORD), "ok");
    guarded.world.connect(0, ConnId(100));
    guarded.world.expect(0, ConnId(100), &[("select 1", "SELECT 1")]);
    guarded.world.run(Duration::from_secs(50));
    assert_eq!(guarded.log_in(HOME, "admin", "e"), "28000");
    guarded.world.run(Duration::from_secs(10));
    assert_eq!(guarded.log_in(HOME, "admin", PASSWORD), "ok");
}

#[test]
fn a_success_resets_the_count_and_an_administrator_can_end_a_lockout() {
    let mut guarded = Guarded::new();
    let results =
        ["a", "b", PASSWORD, "c", "d", PASSWORD].map(|guess| guarded.log_in(HOME, "ann", guess));
    assert_eq!(results, ["28P01", "28P01", "ok", "28P01", "28P01", "ok"]);
    let new_password = format!("alter user ann password '{PASSWORD}'");
    for remedy in [&new_password, "alter system set auth_login_attempt_max = 0"] {
        let results = ["a", "b", "c", PASSWORD].map(|guess| guarded.log_in(HOME, "ann", guess));
        assert_eq!(results[3], "28000");
        guarded.admin(remedy);
        assert_eq!(guarded.log_in(HOME, "ann", PASSWORD), "ok", "{remedy}");
    }
}

#[test]
fn malformed_exchanges_cannot_fill_the_audit_log() {
    let mut guarded = Guarded::new();
    let results = [(); 5].map(|()| {
        let exchange = guarded.begin_login(HOME, "ann", PASSWORD);
        guarded.finish_login(Exchange { out: BytesMut::from(&b"p\0\0\0\x05x"[..]), ..exchange })
    });
    assert_eq!(results, ["08P01", "08P01", "08P01", "28000", "28000"]);
    assert_eq!(guarded.take_log().len(), 4);
}

#[test]
fn parallel_guesses_do_not_exceed_the_limit() {
    let mut guarded = Guarded::new();
    let open = ["a", "b", "c", "d", PASSWORD].map(|guess| guarded.begin_login(HOME, "ann", guess));
    let conns = open.each_ref().map(|exchange| exchange.conn);
    let results = open.map(|exchange| guarded.finish_login(exchange));
    assert_eq!(results, ["28P01", "28P01", "28P01", "28000", "28000"]);
    let reply = |conn: ConnId| &guarded.world.nodes[0].output[&conn].0;
    assert_eq!(reply(conns[3]), reply(conns[4]), "the reply reveals the correct password");

    // A remembered password must not overtake the guesses that wait for their turn to be hashed.
    guarded.admin("grant pg_monitor to ann");
    let request = |guess| (OTHER.to_owned(), format!("ann:{guess}"));
    assert_eq!(guarded.http_at_once(&[request(PASSWORD)]), [204]);
    let statuses = guarded.http_at_once(&["a", "b", "c", "d", PASSWORD].map(request));
    assert_eq!(statuses, [401, 401, 401, 403, 403]);
}

#[test]
fn http_access_follows_the_role_at_once() {
    let mut guarded = Guarded::new();
    assert_eq!([guarded.http("admin", ""), guarded.http("nobody", PASSWORD)], [401, 401]);
    for (change, status) in [
        ("select 1", 403),
        ("grant pg_monitor to ann", 204),
        ("alter role ann nologin", 403),
        ("alter role ann login valid until '1999-01-01'", 401),
        ("alter role ann valid until 'infinity'", 204),
        ("revoke pg_monitor from ann", 403),
        ("alter role ann superuser", 204),
        ("alter role ann password 'Another:word2'", 401),
    ] {
        guarded.admin(change);
        assert_eq!(guarded.http("ann", PASSWORD), status, "{change}");
    }
    assert_eq!(guarded.http("ann", "Another:word2"), 204);
    guarded.admin("drop role ann");
    assert_eq!(guarded.http("ann", "Another:word2"), 401);
}

#[test]
fn the_work_of_hashing_passwords_is_limited() {
    let mut guarded = Guarded::new();
    let flood: Vec<_> = (0..100).map(|k| (format!("10.0.1.{k}:1"), "x:y".to_owned())).collect();
    let statuses = guarded.http_at_once(&flood);
    let count = |status| statuses.iter().filter(|found| **found == status).count();
    assert_eq!((count(401), count(503)), (81, 19), "40 hashes per second, for two seconds");

    let rng = &mut basalt_runtime::Rng::from_u64(1);
    let costly = basalt_pgwire::scram::Verifier::from_password(PASSWORD, 40_000, rng);
    guarded.admin(&format!("alter role ann superuser password '{}'", costly.stored_form()));
    assert_eq!(guarded.http("ann", PASSWORD), 401);
}

#[test]
fn logins_are_audited_without_unknown_names() {
    let mut guarded = Guarded::new();
    guarded.admin("grant pg_monitor to ann");
    guarded.take_log();
    guarded.world.connect(0, ConnId(100));
    guarded.log_in(HOME, "ann", PASSWORD);
    assert_eq!([(); 3].map(|()| guarded.http("ann", PASSWORD)), [204; 3]);
    guarded.log_in(HOME, PASSWORD, "ann");
    (0..5).for_each(|_| drop(guarded.log_in(OTHER, "ann", "guess")));
    guarded.admin("alter role ann nologin");
    guarded.log_in(HOME, "ann", PASSWORD);
    let expected = [
        "Success admin: Login(AdminSocket)",
        "Success ann: Login(Postgres)",
        "Success ann: Login(Http)",
        "28P01 : Login(Postgres)",
        "28P01 ann: Login(Postgres)",
        "28P01 ann: Login(Postgres)",
        "28P01 ann: Login(Postgres)",
        "28P01 ann: Lockout(Postgres)",
        "Success admin/admin: alter role ann nologin",
        "28000 ann: Login(Postgres)",
    ];
    assert_eq!(guarded.take_log(), expected);
}

#[test]
fn statements_are_audited_with_their_final_outcome() {
    let mut guarded = Guarded::new();
    guarded.check_script(
        ADMIN,
        "create table t (id int primary key)
         = Success admin/admin: create table t (id int primary key)
         insert into t values (1); select * from t; select * from missing
         create table t (id int)
         = 42P07 admin/admin: create table t (id int)
         alter system set auth_password_length_min = 9
         = Success admin/admin: alter system set auth_password_length_min = 9
         begin; grant select on t to ann; savepoint s; grant delete on t to ann
         rollback to s; insert into t values (2); insert into t values (3)
         = RolledBack admin/admin: grant delete on t to ann
         commit
         = Success admin/admin: grant select on t to ann
         begin; drop table t
         rollback
         = RolledBack admin/admin: drop table t
         create table u as select 1 / (id - 2) as x from t
         = RolledBack admin/admin: create table u as select 1 / (id - 2) as x from t
         do $$ begin begin drop table t; raise 'x'; exception when others then end; create role r; end $$
         = RolledBack admin/admin: drop table t
         = Success admin/admin: create role r
         create function f() returns trigger language plpgsql as 'begin return null; end'
         = Success admin/admin: create function f() returns trigger language plpgsql as '?'
         create trigger g after truncate on t execute function f(); truncate t
         = Success admin/admin: create trigger g after truncate on t execute function f()
         = Success admin/admin: truncate t
         create function h() returns void security definer language plpgsql as 'begin drop role r; end'
         = Success admin/admin: create function h() returns void security definer language plpgsql as '?'
         set session authorization ann; create role q
         = 42501 admin/ann: create role q",
    );
    assert_eq!(guarded.log_in(HOME, "ann", PASSWORD), "ok");
    let ann = guarded.last_conn;
    guarded.check_script(
        ann,
        "drop table t
         = 42501 ann/ann: drop table t
         alter table t add column c int
         = 42501 ann/ann: alter table t add column c int
         do $$ begin create view v as select * from missing; exception when others then end $$
         = 42P01 ann/ann: create view v as select * from missing
         alter system set auth_login_attempt_max = 0
         = 42501 ann/ann: alter system set auth_login_attempt_max = 0
         select h()
         = Success ann/admin: drop role r
         begin; alter role ann set work_mem = 100",
    );
    guarded.world.disconnect(0, ann);
    guarded.world.run(Duration::from_secs(1));
    assert_eq!(guarded.take_log(), ["RolledBack ann/ann: alter role ann set work_mem = 100"]);
}

#[test]
fn creating_and_dropping_slots_is_audited() {
    Guarded::new().check_script(
        ADMIN,
        "select * from pg_create_logical_replication_slot('s', 'pgoutput')
         = Success admin/admin: CREATE_REPLICATION_SLOT s
         set role ann; select pg_drop_replication_slot('s')
         = 42501 admin/ann: DROP_REPLICATION_SLOT s
         select pg_drop_replication_slot('s')
         = Success admin/admin: DROP_REPLICATION_SLOT s
         select pg_drop_replication_slot('s')
         = 42704 admin/admin: DROP_REPLICATION_SLOT s",
    );
}

#[test]
fn audited_statements_have_no_secrets() {
    Guarded::new().check_script(
        ADMIN,
        r#"create user "o'b" /* Secret1 /* */ Secret1 */ password 'Secret1''Secret1' -- Secret1
           = Success admin/admin: create user "o'b" password '?'
           create user ann password E'Secret1\'Secret1'
           = 42710 admin/admin: create user ann password '?'
           alter user ann password $x$Secret1$$Secret1$x$; grant pg_monitor to ann
           = Success admin/admin: alter user ann password '?'
           = Success admin/admin: grant pg_monitor to ann
           do $$ begin execute format('alter user ann password %L', 'Secret1Secret1'); end $$
           = Success admin/admin: alter user ann password '?'
           alter user ann password Secret1Secret1
           alter user ann password "Secret1Secret1"
           create user mapping for ann server s options (password "Secret1")
           create subscription s connection 'host=h user=u password=Secret1' publication p with (connect = false)
           = Success admin/admin: create subscription s connection '?' publication p with (connect = false)
           alter plugin p 1.0.0 set main.token = 'Secret1'
           = 42704 admin/admin: alter plugin p 1.0.0 set main.token = '?'"#,
    );
}

#[test]
fn a_commit_that_loses_the_ring_is_audited_as_unknown() {
    let mut guarded = Guarded::around(three_instances());
    guarded.world.transfer_leadership(GroupId::RING, 1);
    guarded.admin("begin; create role r");
    guarded.world.nodes[1].unreachable = vec![0];
    guarded.world.nodes[2].unreachable = vec![0];
    guarded.world.query(0, ADMIN, "commit");
    guarded.world.run(Duration::from_secs(30));
    assert_eq!(guarded.take_log(), ["Unknown admin/admin: create role r"]);
}
