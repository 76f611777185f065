//! Long chains of user-defined objects must fail with 54001 instead of crashing the instance.
//!
//! These tests run the binary because they depend on the stack size of the instance's thread.

use std::fmt::Write;

use crate::command_line::wait_until_ready;
use crate::process::{self, Process, on_free_ports};

/// Builds a chain of dependent objects by running `setup` and then `link(level)` for each level
/// from 1 to `levels`, and asserts that this exceeds the stack depth limit. Then runs `queries`,
/// which must succeed, and returns their output.
fn run_chain(setup: &str, levels: usize, link: impl Fn(usize) -> String, queries: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let (server, _) = Process::listening(&on_free_ports(directory.path()));
    let socket = directory.path().join("data/admin.sock");
    assert!(wait_until_ready(&socket).0);
    let run = |script: &str| process::admin(&socket, script);
    let (succeeded, _, errors) = run(setup);
    assert!(succeeded, "{errors}");
    let mut script = String::new();
    (1..=levels).for_each(|level| writeln!(script, "{};", link(level)).unwrap());
    let (_, _, errors) = run(&script);
    assert!(errors.contains("stack depth limit exceeded"), "{errors}");
    let (succeeded, output, errors) = run(queries);
    assert!(succeeded, "{errors}");
    assert!(server.stop("-TERM"));
    output
}

#[test]
fn view_chain_reaches_the_depth_limit() {
    let output = run_chain(
        "CREATE TABLE t (a int PRIMARY KEY); CREATE VIEW v0 AS SELECT a FROM t;",
        140,
        |level| format!("CREATE VIEW v{level} AS SELECT a FROM v{} WHERE a > 0", level - 1),
        "INSERT INTO v120 VALUES (41); UPDATE v120 SET a = a + 1; SELECT a FROM v120; \
         ALTER TABLE t RENAME TO s; DROP TABLE s CASCADE;",
    );
    assert!(output.contains("a\n42\n"), "{output}");
}

#[test]
fn view_chain_that_doubles_is_not_inlined() {
    let output = run_chain(
        "CREATE TABLE t AS SELECT 1 AS a; CREATE VIEW v0 AS SELECT a FROM t;",
        140,
        |level| format!("CREATE VIEW v{level} AS SELECT a * a AS a FROM v{}", level - 1),
        "SELECT a FROM v60 WHERE a > 0; EXPLAIN SELECT a FROM v60; \
         SELECT a FROM t WHERE a IN (SELECT a FROM (SELECT a * t.a AS a FROM v60) s);",
    );
    assert_eq!(output.matches("a\n1\n").count(), 2);
}

#[test]
fn function_chain_that_doubles_is_planned_in_bounded_time() {
    let create = |level: usize, body: &str| {
        format!("CREATE FUNCTION f{level}(x float8) RETURNS float8 LANGUAGE sql AS 'SELECT {body}'")
    };
    let link = |level| create(level, &format!("f{0}(random()) + f{0}(random())", level - 1));
    let directory = tempfile::tempdir().unwrap();
    let (server, _) = Process::listening(&on_free_ports(directory.path()));
    let socket = directory.path().join("data/admin.sock");
    assert!(wait_until_ready(&socket).0);
    // Inlining all calls of the last function would bind 2^40 bodies.
    let chain: Vec<String> = [create(0, "x")].into_iter().chain((1..=40).map(link)).collect();
    let script = format!("{}; EXPLAIN SELECT f40(1); SELECT f3(1);", chain.join(";\n"));
    let (succeeded, _, errors) = process::admin(&socket, &script);
    assert!(succeeded, "{errors}");
    assert!(server.stop("-TERM"));
}

#[test]
fn domain_chain_that_doubles_reaches_the_size_limit() {
    let link = |level| {
        format!("CREATE DOMAIN d{level} AS int CHECK (VALUE::d{0} = VALUE::d{0})", level - 1)
    };
    run_chain("CREATE DOMAIN d0 AS int CHECK (VALUE > 0);", 17, link, "SELECT 1::d3;");
}
