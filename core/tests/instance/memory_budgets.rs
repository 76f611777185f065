//! Tests of the hierarchy of memory budgets: a shortage must fail the session that causes it.

use basalt_runtime::AllocatorMemory;

use super::memory_limit::{prepare_large, set_memory};
use super::preemption::message;
use super::privileges::{log_in, with_ann};
use super::*;

const ADMIN: ConnId = ConnId(1);
const ANN: ConnId = ConnId(2);
const OTHER: ConnId = ConnId(3);
const REVOKED: &str = "This session held the most memory";
const ROLE_IS_FULL: &str = "The role's sessions hold";

/// Returns a statement that writes `count` rows of 100 kB to `t`, with keys from `first` on.
fn insert(first: usize, count: usize) -> String {
    let last = first + count - 1;
    format!("insert into t select g, repeat('x', 100000) from generate_series({first}, {last}) g")
}

const CREATE: (&str, &str) =
    ("create table t (id int primary key, v text); grant all on t to ann", "GRANT");

#[test]
fn the_sessions_of_a_role_share_its_limit() {
    let mut world = with_ann(&[CREATE]);
    assert_eq!(log_in(&mut world, 0, OTHER), Ok(()));
    let limit = "alter role ann set basalt.memory_limit = '4MB'";
    world.expect(0, ADMIN, &[(limit, "ALTER ROLE"), (&insert(1_000, 100), "INSERT 0 100")]);
    world.expect(0, ANN, &[(&insert(0, 100), "The role's sessions hold")]);
    // A sort spills instead of failing.
    let sort = "select count(*) from (select v || id from t order by 1) sorted";
    world.expect(0, ANN, &[(sort, "100")]);
    (0..20).for_each(|number| world.expect(0, ANN, &[(&prepare_large(number), "PREPARE")]));
    world.expect(0, OTHER, &[(&insert(0, 20), "C53200"), (&insert(0, 2), "INSERT 0 2")]);
    world.expect(0, ANN, &[("deallocate all", "DEALLOCATE")]);
    world.expect(0, OTHER, &[(&insert(100, 20), "INSERT 0 20")]);
    world.expect(0, ADMIN, &[("alter role ann reset all", "ALTER ROLE")]);
    world.expect(0, ANN, &[(&insert(200, 100), "INSERT 0 100")]);
}

#[test]
fn only_a_superuser_changes_the_limit_of_a_role() {
    let mut world = with_ann(&[
        CREATE,
        ("alter role ann set basalt.memory_limit = 'much'", "C22023"),
        ("alter role ann set basalt.memory_limt = '4MB'", "C42602"),
        ("alter role ann set basalt.memory_limit = '1kB'", "C22023"),
        ("alter database basalt set basalt.memory_limit = '4MB'", "C55P02"),
        ("alter role ann set basalt.memory_limit = '4MB'", "ALTER ROLE"),
    ]);
    let attempts = [
        ("set basalt.memory_limit = '1GB'", "C55P02"),
        ("alter role ann set basalt.memory_limit = '1GB'", "C42501"),
        ("alter role ann reset basalt.memory_limit", "C42501"),
        ("alter role ann reset all", "ALTER ROLE"),
    ];
    world.expect(0, ANN, &attempts);
    world.expect(0, ANN, &[(&insert(0, 100), "C53200")]);
}

#[test]
fn the_limit_of_a_role_applies_to_its_forwarded_transactions() {
    let mut world = three_instances();
    let follower = (world.leaders(GroupId(1))[0] + 1) % 3;
    world.connect(follower, ADMIN);
    let role = "create user ann password 'Secret-word1';
                alter role ann set basalt.memory_limit = '4MB'";
    world.expect(follower, ADMIN, &[(role, "ALTER ROLE"), CREATE]);
    assert_eq!(log_in(&mut world, follower, ANN), Ok(()));
    world.expect(follower, ANN, &[("begin", "BEGIN")]);
    let inserted = (0..20).take_while(|at| world.returns(follower, ANN, &insert(at * 5, 5), "0 5"));
    assert!((3..8).contains(&inserted.count()));
    assert!(world.received(follower, ANN, "The role's sessions hold"));
}

#[test]
fn an_idle_session_that_holds_the_memory_is_terminated_for_a_statement_of_another() {
    let mut world = with_ann(&[CREATE]);
    world.state(0, |state| state.memory.budgets.instance.set_limit(8 << 20));
    let prepared = (0..100).take_while(|at| world.returns(0, ANN, &prepare_large(*at), "PREPARE"));
    assert!((60..80).contains(&prepared.count()));
    world.expect(0, ANN, &[("select 1", "SELECT 1")]);
    world.expect(0, ADMIN, &[(&insert(0, 14), "INSERT 0 14")]);
    assert!(world.received(0, ANN, "FATALC53200") && world.received(0, ANN, REVOKED));
    assert_eq!(world.state(0, |state| state.memory.budgets.instance.used()), 0);
}

#[test]
fn a_running_statement_that_holds_the_memory_fails_and_keeps_its_session() {
    let mut world = with_ann(&[CREATE]);
    world.state(0, |state| state.memory.budgets.instance.set_limit(8 << 20));
    let hold = "do $$ declare s text := repeat('x', 7000000); begin perform pg_sleep(60); end $$";
    assert!(!world.returns(0, ANN, hold, "C53200"));
    world.expect(0, ADMIN, &[(&insert(0, 14), "INSERT 0 14")]);
    assert!(world.received(0, ANN, "ERRORC53200") && world.received(0, ANN, REVOKED));
    world.expect(0, ANN, &[(&insert(100, 14), "INSERT 0 14")]);
}

#[test]
fn an_idle_transaction_that_holds_the_memory_is_terminated_for_a_write() {
    let mut world = with_ann(&[CREATE]);
    world.expect(0, ANN, &[("begin", "BEGIN"), (&insert(0, 100), "INSERT 0 100")]);
    set_memory(&world, 0, world.state(0, |state| state.memory.counted_bytes(&state.replicas)));
    world.expect(0, ADMIN, &[("insert into t values (-1, '')", "INSERT 0 1")]);
    assert!(world.received(0, ANN, REVOKED));
}

/// Returns a world in which Ann runs a statement that holds 14 MB, the limit is 100 MB, and
/// `percent` of it are in use.
fn with_running_statement(percent: u64) -> World {
    let mut world = with_ann(&[CREATE]);
    let hold = "do $$ declare s text := repeat('x', 14000000); begin perform pg_sleep(60); end $$";
    assert!(!world.returns(0, ANN, hold, "C53200"));
    set_memory(&world, 0, 100 << 20);
    let measured = AllocatorMemory { allocated: percent << 20, resident: percent << 20 };
    world.nodes[0].instance.as_ref().unwrap().state().borrow_mut().record_memory_sample(measured);
    world
}

#[test]
fn the_memory_of_running_statements_does_not_stop_a_small_write() {
    for (percent, is_revoked) in [(90, false), (96, true)] {
        let mut world = with_running_statement(percent);
        world.expect(0, ADMIN, &[("insert into t values (-1, '')", "INSERT 0 1")]);
        assert_eq!(world.received(0, ANN, REVOKED), is_revoked, "{percent}%");
    }
}

#[test]
fn sessions_leave_a_margin_for_writes() {
    let world = with_running_statement(50);
    let free = world.state(0, |state| state.memory.budgets.instance.free());
    assert!((39 << 20..=40 << 20).contains(&free), "{free}");
}

#[test]
fn clients_that_do_not_read_leave_memory_for_others() {
    let mut world = with_ann(&[CREATE]);
    let rows = "insert into t select g, repeat('x', 1000) from generate_series(1, 6000) g";
    world.expect(0, ADMIN, &[(rows, "INSERT 0 6000")]);
    let limit = 48 << 20;
    world.state(0, |state| state.memory.budgets.instance.set_limit(limit));
    let stalled = || (10..26).map(ConnId);
    for conn in stalled() {
        world.connect(0, conn);
        world.nodes[0].unread.insert(conn, 0);
        world.query(0, conn, "select * from t");
        world.run(Duration::from_secs(1));
    }
    let used = world.state(0, |state| state.memory.budgets.instance.used());
    assert!(used < limit / 8 * 7, "{used}");
    world.expect(0, ANN, &[(&insert(0, 1), "INSERT 0 1"), ("select * from t", "SELECT 6001")]);
    for conn in stalled() {
        world.resume_reading(0, conn);
        world.run(Duration::from_secs(1));
        assert!(world.received(0, conn, "SELECT 6000"));
    }
}

#[test]
fn a_plan_that_sessions_share_is_charged_once() {
    let mut world = with_ann(&[]);
    assert_eq!(log_in(&mut world, 0, OTHER), Ok(()));
    world.expect(0, ANN, &[(&prepare_large(0), "PREPARE")]);
    let once = used(&world);
    world.expect(0, OTHER, &[(&prepare_large(0), "PREPARE")]);
    assert!(once > 100_000 && used(&world) < once + 1_000);
    world.expect(0, ANN, &[("deallocate all", "DEALLOCATE")]);
    assert_eq!(used(&world), once);
    world.expect(0, OTHER, &[("deallocate all", "DEALLOCATE")]);
    assert_eq!(used(&world), 0);
}

#[test]
fn only_a_superuser_can_log_in_to_a_full_instance() {
    let mut world = with_ann(&[]);
    let measured = AllocatorMemory { allocated: 1 << 30, resident: 1 << 30 };
    world.nodes[0].instance.as_ref().unwrap().state().borrow_mut().record_memory_sample(measured);
    assert_eq!(log_in(&mut world, 0, OTHER), Err("53200".to_owned()));
    world.expect(0, ADMIN, &[("alter role ann superuser", "ALTER ROLE")]);
    assert_eq!(log_in(&mut world, 0, ConnId(4)), Ok(()));
    world.expect(0, ConnId(4), &[("select usename from pg_stat_activity order by 1", "SELECT 3")]);
}

/// Returns a world in which Ann's sessions may hold 4 MB, and time slices are short.
fn with_limited_ann() -> World {
    let limit = ("alter role ann set basalt.memory_limit = '4MB'", "ALTER ROLE");
    let world = with_ann(&[CREATE, (&insert(1, 1), "INSERT 0 1"), limit]);
    world.nodes[0].instance.as_ref().unwrap().state().borrow_mut().env.config.limits.slice_rows =
        64;
    world
}

fn used(world: &World) -> usize {
    world.state(0, |state| state.memory.budgets.instance.used())
}

#[test]
fn the_memory_of_an_expression_is_charged_while_it_is_in_use() {
    let mut world = with_limited_ann();
    let list = |item: &str, separator: &str| vec![item; 60].join(separator);
    let nested = format!("{}v{}", "least(v || v || id, ".repeat(30), ")".repeat(30));
    for expression in [
        format!("cardinality(array[{}])", list("v || id", ", ")),
        format!("num_nulls({})", list("v || id", ", ")),
        format!("length({nested})"),
        "jsonb_array_length(('[' || repeat('[1],', 20000 + id) || '1]')::jsonb)".to_owned(),
        "cardinality(string_to_array(v, null))".to_owned(),
    ] {
        let block = "do $$ declare v text = repeat('x', 100000); id int = 1; begin id = ";
        for sql in [format!("select {expression} from t"), format!("{block}{expression}; end $$")] {
            world.expect(0, ANN, &[(&sql, ROLE_IS_FULL)]);
        }
    }
    let one_at_a_time = format!("select 'n' || {} from t", list("octet_length(v || id)", " + "));
    world.expect(0, ANN, &[(&one_at_a_time, "n6000060")]);
    assert_eq!(used(&world), 0);
}

#[test]
fn a_value_cannot_be_multiplied_by_sharing_it() {
    let mut world = with_limited_ann();
    let copies = vec!["v"; 300].join(", ");
    let source = "(select v || id as v from t offset 0) s";
    world.expect(0, ANN, &[(&format!("select array[{copies}] is null from {source}"), "C54000")]);
    let expanded = format!("select v, unnest(array_fill(1, array[1000])) from {source}");
    world.state(0, |state| state.memory.budgets.instance.set_limit(6 << 20));
    world.expect(0, ADMIN, &[(&format!("{expanded} limit 64"), "SELECT 64")]);
}

#[test]
fn a_message_is_admitted_before_it_is_buffered() {
    let mut world = with_limited_ann();
    let mut send = |bytes: &[u8]| {
        world.send(0, ANN, bytes.to_vec());
        world.run(Duration::from_secs(1));
        used(&world)
    };
    let small = message(b'C', &[b"P", &vec![b'x'; 1 << 20], b"\0"]);
    assert_eq!(send(&small[..100]), small.len());
    assert_eq!(send(&small[100..]), 0);
    let large = message(b'Q', &[&vec![b' '; 5 << 20], b"\0"]);
    assert_eq!(send(&large[..100]), 0);
    assert!(world.received(0, ANN, ROLE_IS_FULL));
    world.send(0, ANN, [&large[100..], &message(b'Q', &[b"select 'n' || 1\0"])].concat());
    world.run(Duration::from_secs(1));
    assert!(world.received(0, ANN, "n1"));
}

#[test]
fn portals_pipelined_input_and_long_plans_are_charged() {
    let mut world = with_limited_ann();
    let value = vec![b'x'; 60_000];
    let sql = [b"\0select $1 || '", &value[..], &value, b"'\0\0\0"];
    world.send(0, ANN, message(b'P', &sql));
    world.run(Duration::from_secs(1));
    assert!(used(&world) > 4 * value.len(), "the unnamed statement has a text and a constant");
    let admitted = (0..80).take_while(|portal| {
        let (name, length) = (format!("p{portal}"), (value.len() as u32).to_be_bytes());
        world.send(
            0,
            ANN,
            message(b'B', &[name.as_bytes(), b"\0\0\0\0\0\x01", &length, &value, b"\0\0"]),
        );
        world.run(Duration::from_millis(1));
        !world.received(0, ANN, ROLE_IS_FULL)
    });
    assert!((50..70).contains(&admitted.count()));
    world.send(0, ANN, message(b'S', &[]));
    world.run(Duration::from_secs(1));
    world.query(0, ANN, "select pg_sleep(2)");
    world.run(Duration::from_secs(1));
    world.send(0, ANN, message(b'd', &[&value]).repeat(10));
    world.run(Duration::from_millis(1));
    assert!((8..10).contains(&(used(&world) / value.len())));
    world.run(Duration::from_secs(2));
    assert_eq!(used(&world), 0);
}

#[test]
fn the_limit_of_a_role_applies_to_its_fragments() {
    let mut world = distributed::replica_sets(3);
    let (admin, ann) = (ConnId(7), ConnId(8));
    world.connect(0, admin);
    let role = "create user ann password 'Secret-word1'; grant select on account to ann;
                alter role ann set basalt.memory_limit = '4MB'";
    let sql = "select 'n' || count(*) from account
               where owner <> repeat('x', case id when 5 then 7000000 else 9 end)";
    world.expect(0, admin, &[(role, "ALTER ROLE"), (sql, "n1000")]);
    assert_eq!(log_in(&mut world, 0, ann), Ok(()));
    world.expect(0, ann, &[(sql, ROLE_IS_FULL)]);
}
