//! Tests of privilege checks: ownership, views, functions, roles and user management.

use basalt_pgwire::client::{Client, ClientEvent, Login};
use bytes::BytesMut;

use super::*;

const ADMIN: ConnId = ConnId(1);
const ANN: ConnId = ConnId(2);

/// Returns one instance on which `admin` has run `statements`, with an open session of the new user
/// `ann`.
pub(super) fn with_ann(statements: &[(&str, &str)]) -> World {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    world.connect(0, ADMIN);
    world.expect(0, ADMIN, &[("create user ann with password 'Secret-word1'", "CREATE")]);
    world.expect(0, ADMIN, statements);
    assert_eq!(log_in(&mut world, 0, ANN), Ok(()));
    world
}

/// Logs in as `ann` with her password on the instance `at`. Returns the SQLSTATE of a failure.
pub(super) fn log_in(world: &mut World, at: usize, conn: ConnId) -> Result<(), String> {
    let login =
        Login { user: "ann", database: "basalt", password: Some("Secret-word1"), nonce: "n" };
    world.accept(at, conn, ConnKind::Postgres);
    let (mut client, mut out) = (Client::new(login), BytesMut::new());
    client.startup(&mut out);
    while !out.is_empty() {
        world.send(at, conn, out.split().to_vec());
        world.run(Duration::from_secs(1));
        let (output, _) = world.nodes[at].output.remove(&conn).unwrap();
        let text = String::from_utf8_lossy(&output).into_owned();
        if let Some((_, code)) = text.split_once("FATAL\0C") {
            return Err(code[..5].to_owned());
        }
        client.receive(output.into(), &mut out).unwrap();
    }
    assert_eq!(client.event(), Some(ClientEvent::Ready));
    Ok(())
}

#[test]
fn login_needs_the_attribute_a_valid_password_and_connect() {
    let mut world = with_ann(&[]);
    for (conn, (change, expected)) in (3..).zip([
        ("alter role ann nologin", Err("28000")),
        ("alter role ann login valid until '1999-01-01'", Err("28P01")),
        ("alter role ann valid until 'infinity'", Ok(())),
        ("revoke connect on database basalt from public", Err("42501")),
        ("grant connect on database basalt to ann", Ok(())),
        ("alter role ann password null", Err("28P01")),
    ]) {
        assert!(!world.returns(0, ADMIN, change, "ERROR"), "{:?}", world.response(0, ADMIN));
        assert_eq!(
            log_in(&mut world, 0, ConnId(conn)),
            expected.map_err(str::to_owned),
            "{change}"
        );
    }
}

#[test]
fn connection_limit_counts_sessions_on_all_instances() {
    let mut world = three_instances();
    world.connect(0, ADMIN);
    let create = "create user ann password 'Secret-word1' connection limit 2";
    world.expect(0, ADMIN, &[(create, "CREATE ROLE")]);
    assert_eq!(log_in(&mut world, 0, ANN), Ok(()));
    assert_eq!(log_in(&mut world, 1, ANN), Ok(()));
    assert_eq!(log_in(&mut world, 2, ANN), Err("53300".to_owned()));
    world.expect(0, ADMIN, &[("alter role ann superuser", "ALTER ROLE")]);
    assert_eq!(log_in(&mut world, 2, ConnId(3)), Ok(()));
}

#[test]
fn only_a_superuser_login_may_change_the_session_user() {
    let mut world = with_ann(&[("grant admin to ann", "GRANT ROLE")]);
    world.expect(
        0,
        ANN,
        &[
            ("set session authorization ann", "SET"),
            ("set session authorization admin", "42501"),
            ("select set_config('session_authorization', 'admin', false)", "42501"),
            ("set role admin; set session authorization admin", "42501"),
        ],
    );
}

#[test]
fn predefined_roles_monitor_and_signal_other_sessions() {
    let mut world =
        with_ann(&[("create role watcher", "CREATE ROLE"), ("set role watcher", "SET")]);
    let query = "select query from pg_stat_activity where usename = 'ann'";
    let cancel = "select pg_cancel_backend(pid) from pg_stat_activity where usename = 'ann'";
    world.expect(0, ANN, &[("select 'private'", "SELECT 1")]);
    world.expect(
        0,
        ADMIN,
        &[
            (query, "insufficient privilege"),
            (cancel, "42501"),
            ("reset role", "RESET"),
            ("grant pg_monitor, pg_signal_backend to watcher", "GRANT ROLE"),
            ("set role watcher", "SET"),
            (query, "private"),
            (cancel, "SELECT 1"),
        ],
    );
}

/// Checks the statements that are refused because they would run a user's code with the rights of
/// another, or would bypass a privilege.
#[test]
fn code_does_not_run_with_the_rights_of_another_user() {
    let mut world = with_ann(&[
        ("create table parent (id int generated always as identity primary key)", "CREATE TABLE"),
        ("grant references on parent to ann", "GRANT"),
        ("grant create table to ann", "GRANT"),
    ]);
    let child = "create table child (id int default pg_backend_pid() + setval('q', 1) \
                 references parent on delete set default)";
    let advance = "select nextval_internal('parent_id_seq'::regclass)";
    world.expect(
        0,
        ANN,
        &[("create sequence q", "CREATE SEQUENCE"), (child, "CREATE TABLE"), (advance, "42501")],
    );
    world.expect(0, ADMIN, &[("delete from parent", "0A000"), ("truncate child", "TRUNCATE")]);
}

#[test]
fn lock_table_needs_the_privilege_of_its_mode() {
    let mut world = with_ann(&[
        ("create table t (id int primary key)", "CREATE TABLE"),
        ("grant select on t to ann", "GRANT"),
    ]);
    let lock = |mode: &str| format!("rollback; begin; lock t in {mode} mode");
    world.expect(
        0,
        ANN,
        &[(&lock("access share"), "LOCK TABLE"), (&lock("row exclusive"), "42501")],
    );
    world.expect(0, ADMIN, &[("grant insert on t to ann", "GRANT")]);
    world.expect(0, ANN, &[(&lock("row exclusive"), "LOCK TABLE"), (&lock("share"), "42501")]);
    world.expect(0, ADMIN, &[("grant delete on t to ann", "GRANT")]);
    world.expect(0, ADMIN, &[("revoke select on t from ann", "REVOKE")]);
    world.expect(0, ANN, &[(&lock("access exclusive"), "LOCK TABLE")]);
}

#[test]
fn checkpoint_needs_its_predefined_role() {
    let mut world = with_ann(&[("checkpoint", "CHECKPOINT")]);
    world.expect(0, ANN, &[("checkpoint", "42501")]);
    world.expect(0, ADMIN, &[("grant pg_checkpoint to ann", "GRANT ROLE")]);
    world.expect(0, ANN, &[("checkpoint", "CHECKPOINT")]);
}

#[test]
fn picodata_privileges_are_sets_of_postgresql_privileges() {
    let mut world = with_ann(&[
        ("create table t (id int primary key)", "CREATE TABLE"),
        ("create table u (id int primary key)", "CREATE TABLE"),
        ("grant read, write, drop on table t to ann", "GRANT"),
        ("select relacl from pg_class where relname = 't'", "ann=arwdD/admin"),
        ("grant read table to ann", "GRANT"),
        ("select 'is ' || pg_has_role('ann', 'pg_read_all_data', 'usage')", "is true"),
        ("grant read table to public", "0A000"),
    ]);
    world.expect(
        0,
        ANN,
        &[
            ("truncate t", "TRUNCATE TABLE"),
            ("select * from u", "SELECT 0"),
            ("delete from u", "42501"),
            ("alter table t add n int", "42501"),
            ("drop table u", "42501"),
            ("drop table t", "DROP TABLE"),
        ],
    );
}

/// Checks that a user with only `INSERT` cannot read rows through `RETURNING`, and that a user with
/// only `SELECT` cannot block others by locking rows.
#[test]
fn returning_and_row_locks_require_privileges() {
    let mut world = with_ann(&[
        ("create table audit (id int primary key, what text)", "CREATE TABLE"),
        ("insert into audit values (7, 'x')", "INSERT 0 1"),
        ("create table shown (id int primary key)", "CREATE TABLE"),
        ("grant insert on audit to ann", "GRANT"),
        ("grant select on shown to ann", "GRANT"),
    ]);
    world.expect(
        0,
        ANN,
        &[
            ("insert into audit values (8, 'y')", "INSERT 0 1"),
            ("insert into audit values (9, 'y') returning what", "42501"),
            ("update audit set what = 'z' returning id", "42501"),
            ("update audit set what = what || id", "42501"),
            ("delete from audit returning *", "42501"),
            ("select * from shown", "SELECT 0"),
            ("select * from shown for update", "42501"),
            ("select * from shown for share skip locked", "42501"),
        ],
    );
}

#[test]
fn view_runs_as_owner_and_its_functions_as_invoker() {
    let mut world = with_ann(&[
        ("create table secret (id int primary key)", "CREATE TABLE"),
        ("insert into secret values (7)", "INSERT 0 1"),
        (
            "create function told() returns bigint language sql as 'select max(id) from secret'",
            "CREATE FUNCTION",
        ),
        ("create view direct as select id from secret", "CREATE VIEW"),
        ("create view by_function as select told() as id", "CREATE VIEW"),
        ("grant select on direct, by_function to ann", "GRANT"),
        ("select id from by_function", "SELECT 1"),
    ]);
    world.expect(
        0,
        ANN,
        &[
            ("select id from direct", "SELECT 1"),
            ("select id from secret", "42501"),
            ("select id from by_function", "42501"),
        ],
    );
}

#[test]
fn new_object_is_owned_by_its_creator_despite_cached_plan() {
    let mut world = with_ann(&[]);
    for conn in [ADMIN, ANN] {
        assert!(world.returns(0, conn, "set search_path = public", "SET"));
    }
    for (sql, tag) in [
        ("create table made (id int primary key, n serial)", "CREATE TABLE"),
        ("create table made_as as select 1 as id", "SELECT"),
        ("create view made_view as select 1 as id", "CREATE VIEW"),
        ("create sequence made_sequence", "CREATE SEQUENCE"),
        ("create function made() returns int language sql as 'select 1'", "CREATE FUNCTION"),
        ("create type made_enum as enum ('a')", "CREATE TYPE"),
        ("create domain made_domain as int", "CREATE DOMAIN"),
        ("create schema made", "CREATE SCHEMA"),
    ] {
        // Ann only parses the statement, which may cache its plan. She does not execute it.
        let length = (sql.len() as u32 + 8).to_be_bytes();
        let parse = [b"P", &length[..], b"\0", sql.as_bytes(), b"\0\0\0", b"S\0\0\0\x04"];
        world.send(0, ANN, parse.concat());
        world.run(Duration::from_secs(1));
        assert!(!world.received(0, ANN, "ERROR"), "{sql}: {:?}", world.response(0, ANN));
        assert!(world.returns(0, ADMIN, sql, tag), "{sql}: {:?}", world.response(0, ADMIN));
    }
    let owned_by_ann = "select relname from pg_class where relowner = 'ann'::regrole \
                  union all select proname from pg_proc where proowner = 'ann'::regrole \
                  union all select typname from pg_type where typowner = 'ann'::regrole \
                  union all select nspname from pg_namespace where nspowner = 'ann'::regrole";
    assert!(world.returns(0, ADMIN, owned_by_ann, "SELECT 0"), "{:?}", world.response(0, ADMIN));
}

#[test]
fn alter_user_privilege_does_not_cover_superusers() {
    let mut world = with_ann(&[
        ("create user bob with password 'Secret-word1'", "CREATE"),
        ("create user dan with password 'Secret-word1'", "CREATE"),
        ("grant admin to dan", "GRANT"),
        ("grant alter user to ann", "GRANT"),
        ("grant drop user to ann", "GRANT"),
    ]);
    world.expect(
        0,
        ANN,
        &[
            ("alter user bob password 'Secret-word2'", "ALTER ROLE"),
            ("alter user admin password 'Secret-word2'", "must be superuser to alter superuser"),
            ("alter user admin set search_path = ann", "42501"),
            ("drop user admin", "42501"),
            // Dan is a member of `admin`, so he can become a superuser.
            ("alter user dan password 'Secret-word2'", "42501"),
            ("drop user dan", "42501"),
            ("drop user bob", "DROP ROLE"),
        ],
    );
}

#[test]
fn creator_of_a_user_may_alter_and_drop_it() {
    let mut world = with_ann(&[
        ("create user bob with password 'Secret-word1'", "CREATE"),
        ("grant create user to ann", "GRANT"),
    ]);
    world.expect(
        0,
        ANN,
        &[
            ("create user carl with password 'Secret-word1'", "CREATE ROLE"),
            ("alter user carl nologin", "ALTER ROLE"),
            ("drop user carl", "DROP ROLE"),
            ("alter user bob nologin", "42501"),
            ("drop user bob", "42501"),
            ("alter user ann password 'Secret-word2'", "ALTER ROLE"),
            ("alter user ann set search_path = ann", "ALTER ROLE"),
            ("alter user ann login", "42501"),
            ("alter user ann rename to anna", "session user cannot be renamed"),
        ],
    );
}

/// Checks that changing an object's owner requires owning the object and being a member of the new
/// owner's role. It could otherwise escalate privileges, because a view reads tables with its
/// owner's privileges.
#[test]
fn changing_owner_requires_ownership_and_role_membership() {
    let mut world = with_ann(&[
        ("create table secret (id int primary key)", "CREATE TABLE"),
        ("create table shared (id int primary key)", "CREATE TABLE"),
        ("grant select on secret to ann", "GRANT"),
        ("grant alter on shared to ann", "GRANT"),
        ("grant create table to ann", "GRANT"),
        ("grant create on database basalt to ann", "GRANT"),
        ("create role staff", "CREATE ROLE"),
        ("grant staff to ann", "GRANT"),
        ("grant create on schema public to staff", "GRANT"),
    ]);
    let not_a_member = "must be member of role \"admin\"";
    world.expect(0, ANN, &[("create view peek as select id from secret", "CREATE VIEW")]);
    assert!(world.returns(0, ADMIN, "revoke select on secret from ann", "REVOKE"));
    world.expect(
        0,
        ANN,
        &[
            ("alter view peek owner to admin", not_a_member),
            ("select id from peek", "42501"),
            ("alter view peek owner to staff", "ALTER VIEW"),
            ("alter table shared add v int", "ALTER TABLE"),
            ("alter table shared owner to ann", "must be owner of table shared"),
            ("create schema theirs authorization admin", not_a_member),
            ("create schema own", "CREATE SCHEMA"),
            ("alter schema own owner to admin", not_a_member),
            ("create type mood as enum ('fine')", "CREATE TYPE"),
            ("alter type mood owner to admin", not_a_member),
            ("create function one() returns int language sql as 'select 1'", "CREATE FUNCTION"),
            ("alter function one owner to admin", not_a_member),
        ],
    );
}

#[test]
fn set_role_grants_only_the_privileges_of_the_role() {
    let mut world = with_ann(&[
        ("create table shown (id int primary key)", "CREATE TABLE"),
        ("create table own (id int primary key)", "CREATE TABLE"),
        ("create role reader", "CREATE ROLE"),
        ("create role other", "CREATE ROLE"),
        ("grant select on shown to reader", "GRANT"),
        ("grant reader to ann", "GRANT"),
        ("grant select, insert on own to ann", "GRANT"),
    ]);
    world.expect(
        0,
        ANN,
        &[
            ("prepare p as select * from own", "PREPARE"),
            ("execute p", "SELECT 0"),
            ("set role other", "42501Mpermission denied to set role \"other\""),
            ("set role nobody", "22023Mrole \"nobody\" does not exist"),
            ("set role public", "22023"),
            ("set role admin", "42501"),
            ("select set_config('role', 'other', false)", "42501"),
            ("select set_config('role', 'nobody', false)", "22023"),
            ("select set_config('role', 'public', false)", "22023"),
            ("set role reader", "SET"),
            ("select current_user || '/' || session_user", "reader/ann"),
            ("select * from shown", "SELECT 0"),
            ("select * from own", "42501"),
            ("execute p", "42501"),
            ("reset all; select current_user", "reader"),
            ("begin; set local role none; execute p", "SELECT 0"),
            ("commit; select current_user", "reader"),
            ("reset role; select current_user", "ann"),
            ("begin; select set_config('role', 'reader', true)", "SELECT 1"),
            ("select * from own", "42501"),
            ("rollback; select * from own", "SELECT 0"),
            ("set role reader; discard all", "DISCARD ALL"),
            ("select current_user", "ann"),
        ],
    );
    world.expect(
        0,
        ADMIN,
        &[
            ("set role reader", "is_superuseroff"),
            ("delete from shown", "42501"),
            ("set role none", "is_superuseron"),
            ("delete from shown", "DELETE 0"),
            ("set role reader; drop role reader", "42501"),
        ],
    );
}

#[test]
fn role_can_be_set_in_startup_message() {
    let mut world = with_ann(&[("create table t (id int primary key)", "CREATE TABLE")]);
    for (conn, role, expected) in [(3, "ann", "is_superuseroff"), (4, "nobody", "FATAL")] {
        let conn = ConnId(conn);
        world.begin_login_with(0, conn, &[("role", role)]);
        world.run(Duration::from_secs(1));
        assert!(world.received(0, conn, expected), "{role}: {:?}", world.response(0, conn));
    }
    let conn = ConnId(3);
    assert!(world.returns(0, conn, "select * from t", "42501"), "{:?}", world.response(0, conn));
    assert!(world.returns(0, conn, "reset role; select current_user", "ann"));
}

/// Checks that a session's implicit statements, such as the deletion for `ON COMMIT DELETE ROWS`,
/// are forwarded from a follower to the replica set leader and work after `SET ROLE`.
#[test]
fn on_commit_delete_rows_works_with_set_role_on_a_follower() {
    let mut world = three_instances();
    let follower = (world.leaders(GroupId(1))[0] + 1) % 3;
    world.connect(follower, ADMIN);
    for (sql, expected) in [
        ("create role reader", "CREATE ROLE"),
        ("grant create table to reader", "GRANT"),
        ("set role reader", "SET"),
        ("create temp table s (a int) on commit delete rows", "CREATE TABLE"),
        ("begin; insert into s values (1); commit", "COMMIT"),
        ("select 'n', count(*) from s", "n0"),
    ] {
        let output = world.returns(follower, ADMIN, sql, expected);
        assert!(output, "{sql}: {:?}", world.response(follower, ADMIN));
    }
}
