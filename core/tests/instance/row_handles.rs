//! Tests of the temporary row identifiers, with the statements that postgres_fdw sends.

use super::distributed::replica_sets;
use super::golden::Session;

/// Returns the identifiers that a locking cursor over `from` returns for the rows of `tag t`.
fn fetch_identifiers(session: &mut Session, from: &str) -> Vec<String> {
    let declare = format!("declare c cursor for select t.ctid from {from} for update of t \\bind");
    assert_eq!(session.run(&declare), "DECLARE CURSOR");
    let fetched = session.run("fetch 100 from c");
    assert_eq!(session.run("close c"), "CLOSE CURSOR", "{fetched}");
    fetched.lines().filter(|line| line.starts_with('(')).map(str::to_owned).collect()
}

/// Runs `sql` with `identifier` as its only parameter.
fn run_with(session: &mut Session, sql: &str, identifier: &str) -> String {
    let mut message = bytes::BytesMut::new();
    basalt_pgwire::client::extended_query(&mut message, sql, &[Some(identifier)]);
    session.reply_to(message)
}

#[test]
fn postgres_fdw_changes_rows_by_temporary_identifiers() {
    for mut session in [Session::new(), Session::in_world(replica_sets(3))] {
        let session = &mut session;
        session.run("create table tag (name text primary key, n int)");
        session.run("insert into tag values ('a', 1), ('b', 2), ('c', 3)");
        session.run("begin");
        let long = fetch_identifiers(session, "tag t where n = 1");
        assert_eq!(long, ["(x0a0161)"], "other clients get no handles");
        session.run("commit; set application_name = postgres_fdw");

        session.run("start transaction isolation level repeatable read");
        let handles = fetch_identifiers(session, "tag t order by name");
        let [a, b, c] = &handles[..] else { panic!("{handles:?}") };
        assert!(handles.iter().all(|handle| handle.contains(',')), "{handles:?}");
        let joined = "tag t join tag u on u.n = t.n + 1 order by t.name";
        assert_eq!(fetch_identifiers(session, joined), handles[..2]);
        let (update, delete) = (
            "update tag set name = 'z' where ctid = $1 returning n",
            "delete from tag where ctid = $1 returning n",
        );
        assert_eq!(run_with(session, update, b), "n\n2\nUPDATE 1");
        assert_eq!(run_with(session, delete, b), "n\nDELETE 0");
        assert_eq!(run_with(session, delete, c), "n\n3\nDELETE 1");
        assert_eq!(session.run("commit"), "COMMIT");

        // A stale handle is an error, even if the transaction has others.
        session.run("begin");
        assert_eq!(fetch_identifiers(session, "tag t where n = 2").len(), 1);
        let unknown = format!("row identifier \"{a}\" was not fetched in this transaction");
        assert_eq!(run_with(session, delete, a), format!("ERROR 22023 {unknown}"));
        session.run("rollback");
        let any = "delete from tag where ctid = any ($1::tid[])";
        let in_array = run_with(session, any, &format!("{{\"{a}\"}}"));
        assert_eq!(in_array, format!("ERROR 22023 {unknown}"));
        for constant in [format!("'{a}'::tid"), format!("any ('{{\"{a}\"}}'::tid[])")] {
            let refused = session.run(&format!("delete from tag where ctid = {constant}"));
            assert!(refused.starts_with("ERROR 0A000 a temporary row identifier"), "{refused}");
        }
        assert_eq!(session.run("select name from tag order by n"), "name\na\nz\nSELECT 2");
    }
}

/// A statement that fires triggers sends the filter of its scan to the other replica sets.
#[test]
fn remote_scan_is_filtered_by_a_long_identifier() {
    let mut session = Session::in_world(replica_sets(3));
    session.run("create table day (k date primary key); insert into day values ('2020-01-01')");
    session.run("create function f() returns trigger language plpgsql as 'begin return old; end'");
    session.run("create trigger t before delete on day for each row execute function f()");
    assert_eq!(session.run("select ctid from day"), "ctid\n(x0c891c0000)\nSELECT 1");
    let delete = "delete from day where ctid = $1";
    assert_eq!(run_with(&mut session, delete, "(x0c891c0000)"), "DELETE 1");
}

#[test]
fn long_identifiers_can_be_constants_and_parameters_but_not_stored() {
    let mut session = Session::in_world(replica_sets(3));
    session.run("create table tag (k text primary key); insert into tag values ('a'), ('b')");
    let create = "create table seen (k text, id tid check (id <> '(x0a0162)'))";
    assert_eq!(session.run(create), "CREATE TABLE");
    assert_eq!(session.run("insert into seen values ('a', '(1,1)')"), "INSERT 0 1");
    for store in [
        "insert into seen values ('a', '(x0a0161)')",
        "insert into seen select k, ctid from tag where k = 'a'",
        "update seen set id = '(x0a0161)'",
        "alter table seen add first tid default '(x0a0161)'",
    ] {
        assert!(session.run(store).contains("0A000"), "{store}");
    }
    let delete = "delete from tag where ctid = any ($1)";
    assert_eq!(run_with(&mut session, delete, "{(x0a0161),(x0a0162)}"), "DELETE 2");
}
