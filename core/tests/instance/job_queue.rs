//! Tests of claiming jobs with `ORDER BY … LIMIT … FOR UPDATE SKIP LOCKED`.

use basalt_runtime::WorkKind;

use super::distributed::replica_sets;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Returns a cluster of `sets` replica sets with a queue of `jobs` jobs, of which the even ones are
/// waiting.
fn queue(sets: usize, jobs: u32) -> World {
    let mut world = replica_sets(sets);
    world.connect(sets - 1, B);
    let insert = format!(
        "insert into job select g, case g % 2 when 0 then 'new' else 'done' end, -g \
         from generate_series(1, {jobs}) g"
    );
    world.expect(
        0,
        A,
        &[
            ("create table job (id int primary key, st text, due int not null)", "CREATE TABLE"),
            ("create index on job (st, id)", "CREATE INDEX"),
            (&insert, "INSERT"),
        ],
    );
    world
}

/// Returns a query that claims up to `limit` of the jobs that `clauses` select and order, and
/// returns their number and their lowest and highest id.
fn claim(clauses: &str, limit: u32) -> String {
    format!(
        "with c as (select id from job where st = 'new' {clauses} limit {limit} \
         for update skip locked) \
         select format('<%s:%s-%s>', count(*), min(id), max(id)) from c"
    )
}

/// Returns the number of rows that all nodes have scanned since the last call.
fn take_scanned_rows(world: &mut World) -> u64 {
    let instances = world.nodes.iter_mut().filter_map(|node| node.instance.as_mut());
    instances.map(|instance| instance.take_work().units(WorkKind::Scan)).sum()
}

/// Asserts that `sql` returns `expected` and scans few rows on each node, then rolls it back.
fn assert_cheap(world: &mut World, sql: &str, expected: &str) {
    take_scanned_rows(world);
    world.expect(0, A, &[("begin", "BEGIN"), (sql, expected), ("rollback", "ROLLBACK")]);
    let (scanned, nodes) = (take_scanned_rows(world), world.nodes.len() as u64);
    assert!(scanned < 250 * nodes, "{nodes} nodes: {sql}: {scanned} rows");
}

#[test]
fn claim_reads_only_the_head_of_the_queue() {
    for sets in [1, 3] {
        let mut world = queue(sets, 6_000);
        let update = "update job set st = 'done' where id = (select id from job where st = 'new' \
                      order by id limit 1 for update skip locked) returning '<' || id || '>'";
        for (sql, expected) in [
            (claim("order by id", 1), "<1:2-2>"),
            (claim("order by id desc", 2), "<2:5998-6000>"),
            (claim("and due % 4 = 0 order by id", 1), "<1:4-4>"),
            (update.to_owned(), "<2>"),
        ] {
            assert_cheap(&mut world, &sql, expected);
        }
        world.expect(0, A, &[("create index on job (due) where st = 'new'", "CREATE INDEX")]);
        assert_cheap(&mut world, &claim("order by due", 1), "<1:6000-6000>");
    }
}

#[test]
fn claim_continues_past_many_locked_jobs() {
    for sets in [1, 3] {
        let mut world = queue(sets, 600);
        let by_id = |limit| claim("order by id", limit);
        // Lock all of the first 200 waiting jobs except the second.
        let most = claim("and id <> 4 order by id", 199);
        world.expect(0, A, &[("begin", "BEGIN"), (&most, "<199:2-400>")]);
        for (sql, expected) in [
            (by_id(3), "<3:4-404>"),
            (by_id(500), "<101:4-600>"),
            (claim("order by id + 0", 2), "<2:4-402>"),
            (claim("order by id offset 1", 1), "<1:402-402>"),
        ] {
            let statements = [("begin", "BEGIN"), (&sql, expected), ("rollback", "ROLLBACK")];
            world.expect(sets - 1, B, &statements);
        }
    }
}

/// Each claim starts a job unless another job of its group is running.
#[test]
fn concurrent_claims_do_not_start_jobs_that_exclude_each_other() {
    let running = "job r where r.grp = j.grp and r.st = 'run'";
    let conditions = [
        format!("not exists (select from {running})"),
        format!("(exists (select from {running})) is not true"),
        format!("(id < 0 or not exists (select from {running}))"),
        format!("(select count(*) from {running}) = 0"),
        "grp not in (select grp from job where st = 'run')".to_owned(),
        "not exists (select from job where st = 'run')".to_owned(),
        "exists (select from job r where r.id = 3 - j.id and r.st = 'new')".to_owned(),
        "3 - id in (select id from job where st = 'new')".to_owned(),
    ];
    let setup = "create table job (id int primary key, grp int, st text);
                 insert into job values (1, 1, 'new'), (2, 1, 'new')";
    let count = "select 'running ' || count(*) from job where st = 'run'";
    for sets in [1, 2] {
        let (mut world, other) = (replica_sets(sets), sets - 1);
        world.connect(other, B);
        world.expect(0, A, &[(setup, "INSERT 0 2")]);
        for condition in &conditions {
            let claim = format!(
                "update job set st = 'run' where id = (select id from job j where st = 'new'
                 and {condition} order by id limit 1 for update of j skip locked)"
            );
            world.expect(0, A, &[("begin", "BEGIN"), (&claim, "UPDATE 1")]);
            world.expect(other, B, &[("begin", "BEGIN"), (&claim, "UPDATE 1")]);
            world.expect(0, A, &[("commit", "COMMIT")]);
            assert!(world.returns(other, B, "commit", "40001"), "{condition}");
            world.expect(0, A, &[(count, "running 1"), ("update job set st = 'new'", "UPDATE 2")]);
        }
    }
}
