//! Tests of statements that spill to disk, and of the cleanup of their temporary files.

use super::*;

const ROWS: usize = 8_000;
const LONG: ConnId = ConnId(1);
const SHORT: ConnId = ConnId(2);

/// Returns one instance with a filled table, whose statements spill once they use 100 kB.
fn one_with_low_spill_threshold() -> World {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.spill_from = 100_000;
    for conn in [LONG, SHORT] {
        world.connect(0, conn);
    }
    assert!(world.returns(0, LONG, "create table t (id int primary key, v text)", "CREATE"));
    let insert = format!("insert into t select g, g % 7 from generate_series(1, {ROWS}) g");
    assert!(world.returns(0, LONG, &insert, "INSERT 0 8000"));
    world
}

/// Returns the number of temporary files on disk plus the number of open files other than WAL
/// segments.
pub fn temporary_files(world: &mut World) -> usize {
    let disk = &mut world.nodes[0].disk;
    let named = disk.paths().iter().filter(|path| path.starts_with("temporary/")).count();
    // The WAL keeps the current and the next segment open.
    named + disk.open_files() - 2
}

const SORT: &str = "select 'last ' || id from t order by v, id desc limit 1 offset 7999";

#[test]
fn join_that_spills_keeps_the_order_of_its_left_rows() {
    let mut world = one_with_low_spill_threshold();
    let query =
        "select 'id ' || a.id from t a join t b on -b.id = -a.id order by a.id limit 1 offset 6";
    let explain = format!("explain analyze {query}");
    world.expect(0, LONG, &[(query, "id 7"), (&explain, "Disk Usage"), (&explain, "in key order")]);
}

#[test]
fn routine_sorts_the_results_of_a_function_in_temporary_files() {
    let mut world = one_with_low_spill_threshold();
    let query = "select same(id) as id from t order by 1 desc";
    let setup = format!(
        "create function same(n int) returns int language plpgsql as 'begin perform; return n; end';
         prepare sorted as {query}"
    );
    world.expect(0, LONG, &[(&setup, "PREPARE")]);
    for body in [
        format!("for item in {query} loop exit; end loop"),
        format!("open rows for {query}; fetch rows into item"),
        "execute 'execute sorted' into item".to_owned(),
    ] {
        let block = format!(
            "do $$ declare item record; rows refcursor;
             begin {body}; raise notice 'first %', item.id; end $$"
        );
        world.expect(0, LONG, &[(&block, "first 8000")]);
    }
}

#[test]
fn sorts_groups_and_joins_use_temporary_files_and_leave_none() {
    let mut world = one_with_low_spill_threshold();
    for (query, answer) in [
        (SORT, "last 6"),
        ("select 'groups ' || count(*) from (select id / 2 from t group by 1) g", "groups 4001"),
        ("select 'different ' || count(*) from (select distinct -id from t) g", "different 8000"),
        ("select 'pairs ' || count(*) from t a join t b on a.id = b.id", "pairs 8000"),
        (
            "select 'all ' || count(*) from t a full join (select id + 10 id from t) b using (id)",
            "all 8010",
        ),
        ("explain analyze select id from t order by v offset 20000", "external merge  Disk: "),
        ("explain analyze select distinct -id from t", "Disk Usage: "),
    ] {
        assert!(world.returns(0, LONG, query, answer), "{query}: {:?}", world.response(0, LONG));
        assert_eq!(
            (temporary_files(&mut world), world.usage(0).statement_bytes),
            (0, 0),
            "{query}"
        );
    }
}

#[test]
fn ctes_use_temporary_files_and_leave_none() {
    let mut world = one_with_low_spill_threshold();
    let both =
        "select 'sum ' || sum(id) from (select id, v from w union all select -1, v from w) u";
    for cte in [
        "w as (select * from t)",
        "w as (update t set v = v returning *)",
        "recursive w as (select id, v from t where id <= 4000
            union all select id + 4000, v from w where id <= 4000)",
    ] {
        let query = format!("with {cte} {both}");
        let explain = format!("explain analyze {query}");
        world.expect(0, LONG, &[(&query, "sum 31996000"), (&explain, "Disk Usage")]);
        assert_eq!((temporary_files(&mut world), world.usage(0).statement_bytes), (0, 0), "{cte}");
    }
}

#[test]
fn join_that_spills_includes_the_left_rows_that_it_read_first() {
    let query = "select 'rows ' || count(b.v) from t a left join t b on -b.id = -a.id
                 where a.id <= 3000";
    one_with_low_spill_threshold().expect(0, LONG, &[(query, "rows 3000")]);
}

#[test]
fn reduced_slice_size_adds_no_pause_to_spill_io() {
    use basalt_exec::time_slice::SLICE_ROWS;

    let mut world = one_with_low_spill_threshold();
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.spill_from = 2_000;
    // The rows fit in one slice, so the statement yields only for I/O.
    let sort = "explain analyze select g from generate_series(1, 200) g order by -g";
    let [full, reduced] = [SLICE_ROWS, SLICE_ROWS - 1].map(|slice_rows| {
        instance.borrow_mut().env.config.limits.slice_rows = slice_rows;
        let started = world.now;
        world.expect(0, LONG, &[(sort, "external merge")]);
        Duration::from_nanos(world.response(0, LONG).unwrap().1 - started)
    });
    assert!(
        reduced < full + basalt_core::internals::wait::RETRY_DELAY,
        "reduced: {reduced:?}, full: {full:?}"
    );
}

#[test]
fn abandoned_statement_leaves_no_temporary_file() {
    let mut world = one_with_low_spill_threshold();
    world.turn_time = MS;
    let sort = "select a.id from t a, generate_series(1, 100) g order by a.v offset 1000000";
    world.query(0, LONG, sort);
    world.run(Duration::from_millis(300));
    assert!(temporary_files(&mut world) > 0, "{:?}", world.response(0, LONG));
    world.disconnect(0, LONG);
    world.run(Duration::from_millis(100));
    assert_eq!((temporary_files(&mut world), world.usage(0).statement_bytes), (0, 0));
}

#[test]
fn full_disk_fails_only_the_spilling_statement() {
    let mut world = one_with_low_spill_threshold();
    world.nodes[0].fail_spill_open = true;
    assert!(world.returns(0, LONG, SORT, "C53100"), "{:?}", world.response(0, LONG));
    assert!(world.returns(0, SHORT, "update t set v = '' where id = 1", "UPDATE 1"));
    assert_eq!(world.nodes[0].stopped, None);
    world.nodes[0].fail_spill_open = false;
    assert!(world.returns(0, LONG, SORT, "last 6"), "{:?}", world.response(0, LONG));
    assert_eq!(temporary_files(&mut world), 0);
}

#[test]
fn rewrite_numbers_rows_in_the_order_of_their_insertion_although_its_sort_spills() {
    let mut world = super::world::cluster_of(2, 1, |limits| limits.spill_from = 256 << 10);
    let add = "alter table log add id serial primary key";
    let statements = [
        ("create table log (v int); insert into log select generate_series(1, 9000)", "INSERT"),
        (&format!("set local temp_file_limit = 0; {add}"), "53400"),
        (add, "ALTER TABLE"),
        ("select 'in order: ' || count(*) from log where id = v", "in order: 9000"),
    ];
    world.expect(0, ConnId(1), &statements);
}
