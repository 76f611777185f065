//! Runs the golden scripts for roles and privileges on one replica set and on three.

use basalt_base::golden::check_rows;

use super::distributed::replica_sets;
use super::golden::Session;

/// The prefix of the roles that an `each:` statement runs as.
const MATRIX_PREFIX: &str = "can_";

fn check(mut session: Session, name: &str, script: &str) {
    check_rows(name, script, |statement| match statement.strip_prefix("each: ") {
        Some(statement) => run_as_each_role(&mut session, statement),
        None => session.run(statement),
    });
}

fn three_replica_sets() -> Session {
    let mut session = Session::in_world(replica_sets(3));
    assert_eq!(session.run("drop table account"), "DROP TABLE");
    session
}

/// Runs a statement as every role of the matrix, and returns one line per distinct outcome.
fn run_as_each_role(session: &mut Session, line: &str) -> String {
    let (statement, undo) = line.split_once(" undo: ").unwrap_or((line, ""));
    let roles = session.run("select rolname from pg_roles order by oid");
    let mut outcomes: Vec<(String, Vec<&str>)> = Vec::new();
    for role in roles.lines().filter_map(|role| role.strip_prefix(MATRIX_PREFIX)) {
        assert_eq!(session.run(&format!("set role {MATRIX_PREFIX}{role}")), "SET");
        let outcome = outcome(session, statement, undo);
        match outcomes.iter_mut().find(|(known, _)| *known == outcome) {
            Some((_, roles)) => roles.push(role),
            None => outcomes.push((outcome, vec![role])),
        }
    }
    session.run("reset role");
    outcomes[0].1 = vec!["others"];
    let lines = outcomes.iter().map(|(outcome, roles)| format!("{}: {outcome}", roles.join(" ")));
    lines.collect::<Vec<_>>().join("\n")
}

/// Runs `statement`, and `undo` as the superuser if it succeeds. Returns the error without its
/// position, or `allowed` followed by any notices.
fn outcome(session: &mut Session, statement: &str, undo: &str) -> String {
    let output = session.run(statement);
    if statement.starts_with("begin") {
        session.run("rollback");
    }
    if output.starts_with("ERROR") {
        let error = output.replace("\n ", "");
        return error.split_once(" @").map_or(error.as_str(), |(message, _)| message).to_owned();
    }
    if !undo.is_empty() {
        session.run("reset role");
        let undone = session.run(undo);
        assert!(!undone.starts_with("ERROR"), "{undo}: {undone}");
    }
    let notices = output.lines().filter(|line| line.starts_with("NOTICE"));
    ["allowed"].into_iter().chain(notices).collect::<Vec<_>>().join(" ")
}

macro_rules! scripts {
    ($($name:ident),*) => {$(
        mod $name {
            use super::*;

            const NAME: &str = concat!(stringify!($name), ".txt");
            const SCRIPT: &str = include_str!(concat!("scripts/", stringify!($name), ".txt"));

            #[test]
            fn on_one_replica_set() {
                check(Session::new(), NAME, SCRIPT);
            }

            #[test]
            fn on_three_replica_sets() {
                check(three_replica_sets(), NAME, SCRIPT);
            }
        }
    )*};
}

scripts!(
    privilege_matrix,
    grants,
    role_membership,
    privilege_isolation,
    row_security,
    check_option
);
