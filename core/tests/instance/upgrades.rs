//! Tests of rolling upgrades, in which the trial format stands for that of the next release.

use basalt_base::format::{FormatRange, FormatVersion};

use super::*;
use basalt_core::internals::membership::upgrade;
use basalt_core::message::ResponseKind;

const CONN: ConnId = ConnId(7);
const OLD: FormatRange = FormatRange::RELEASE;
const NEW: FormatRange = FormatRange { oldest: OLD.oldest, newest: FormatVersion(TRIAL) };
const CURRENT: u8 = FormatVersion::CURRENT.0;
const TRIAL: u8 = CURRENT + 1;

pub(super) fn restart_with(world: &mut World, at: usize, formats: FormatRange) {
    world.kill(at);
    world.nodes[at].config.formats = formats;
    world.start(at);
    world.run(Duration::from_secs(3));
}

/// Delivers `body` from an operator's command to node `at`, and returns the reply.
pub(super) fn command(world: &mut World, at: usize, body: Body) -> Body {
    send_command(world, at, body);
    command_reply(world)
}

pub(super) fn send_command(world: &mut World, at: usize, body: Body) {
    let msg = Msg::new(world.state(at, |state| state.env.cluster_tag()), body);
    let event = Event::Peer { from: PeerAddr::new("operator"), msg };
    world.push(at, 0, event);
}

pub(super) fn command_reply(world: &mut World) -> Body {
    for _ in 0..30 {
        world.run(Duration::from_secs(1));
        if !world.operator_replies.is_empty() {
            break;
        }
    }
    world.operator_replies.pop().expect("a reply")
}

pub(super) fn finalize(world: &mut World) -> Result<String, String> {
    match command(world, 0, Body::FinalizeUpgrade { request: 1 }) {
        Body::CommandReply { outcome, .. } => outcome.map_err(|error| error.message),
        other => panic!("{other:?}"),
    }
}

/// Returns the formats of the ring and of the replica set on node `at`.
fn formats(world: &World, at: usize) -> (u8, u8) {
    world.state(at, |s| {
        (s.replicas.cluster_format().0, s.replicas.shard.as_ref().unwrap().applied_format().0)
    })
}

fn refusal(world: &World, at: usize) -> &str {
    match &world.nodes[at].stopped {
        Some(StopReason::IncompatibleRelease(text) | StopReason::Rejected(text)) => text,
        other => panic!("{other:?}"),
    }
}

/// Returns three instances that run the new release, and have a table with one row.
fn upgraded_instances() -> World {
    let mut world = three_instances();
    world.connect(0, CONN);
    assert!(world.returns(0, CONN, "create table t as select 'kept' as v", "SELECT 1"));
    (0..3).for_each(|at| restart_with(&mut world, at, NEW));
    world
}

#[test]
fn upgrade_is_reversible_until_the_operator_finalizes_it() {
    let mut world = upgraded_instances();
    assert_eq!([0, 1, 2].map(|at| formats(&world, at)), [(CURRENT, CURRENT); 3]);
    restart_with(&mut world, 2, OLD);
    assert_eq!(world.state(2, State::not_ready_reason), None);
    world.kill(2);
    world.run(Duration::from_secs(10));
    let complaint = format!("support format {TRIAL}: default_1_3");
    assert!(finalize(&mut world).unwrap_err().ends_with(&complaint));
    restart_with(&mut world, 2, NEW);
    assert_eq!(
        finalize(&mut world).unwrap(),
        format!("the upgrade is finalized: the cluster uses format {TRIAL}")
    );
    assert_eq!([0, 1, 2].map(|at| formats(&world, at)), [(TRIAL, TRIAL); 3]);
    assert_eq!(
        finalize(&mut world).unwrap(),
        format!("no upgrade is pending: the cluster uses format {TRIAL}")
    );
}

#[test]
fn release_that_is_too_old_or_too_new_leaves_the_data_directory_unchanged() {
    let mut world = upgraded_instances();
    let skipping = FormatRange { oldest: FormatVersion(TRIAL), newest: FormatVersion(TRIAL + 1) };
    for (formats, complaint) in [(skipping, "too new"), (OLD, "too old")] {
        world.kill(2);
        let before = format!("{:?}", world.nodes[2].disk);
        restart_with(&mut world, 2, formats);
        assert!(refusal(&world, 2).contains(complaint), "{}", refusal(&world, 2));
        assert!(before == format!("{:?}", world.nodes[2].disk), "the disk has changed");
        restart_with(&mut world, 2, NEW);
        finalize(&mut world).unwrap();
    }
    let joiner = world.add(3);
    world.run(Duration::from_secs(2));
    assert!(refusal(&world, joiner).contains("too old"));
}

#[test]
fn old_release_that_missed_the_finalization_stops_and_loses_nothing() {
    for has_lost_file in [false, true] {
        let mut world = upgraded_instances();
        if has_lost_file {
            finalize(&mut world).unwrap();
            world.kill(2);
            world.nodes[2].disk(0, DiskOp::Remove { path: upgrade::FILE.into() }).unwrap();
        } else {
            world.kill(2);
            world.run(Duration::from_secs(3));
            finalize(&mut world).unwrap();
        }
        restart_with(&mut world, 2, OLD);
        assert!(refusal(&world, 2).contains("too old"));
        restart_with(&mut world, 2, NEW);
        assert_eq!(
            (formats(&world, 2), world.state(2, |state| state.env.instance_id()).0),
            ((TRIAL, TRIAL), 3)
        );
        world.connect(2, CONN);
        assert!(world.returns(2, CONN, "select v from t", "kept"));
    }
}

#[test]
fn unknown_request_gets_an_error() {
    let mut world = three_instances();
    let reply = command(&mut world, 0, Body::Unsupported { request: Some(9) });
    let Body::Response(response) = reply else { panic!("{reply:?}") };
    assert_eq!(response.id, 9);
    assert!(matches!(response.kind, ResponseKind::Failed(error) if error.state.code() == "0A000"));
}

#[test]
fn sender_coordinates_a_statement_that_the_leader_plans_differently() {
    for as_planned_by_leader in ["select 'misread'::text", "newer syntax"] {
        let mut world = three_instances();
        let leader = world.leaders(GroupId(1))[0];
        let sender = (leader + 1) % 3;
        world.connect(sender, CONN);
        assert!(world.returns(sender, CONN, "create table t as select 4242 as v", "SELECT 1"));
        assert!(world.returns(sender, CONN, "select v + 1 from t", "4243"));
        world.nodes[sender].delay_requests_to = Some(leader);
        world.query(sender, CONN, "select v from t");
        world.run(Duration::from_millis(20));
        let mut changed = 0;
        for (_, event) in &mut world.delayed {
            if let Event::Peer { msg, .. } = event
                && let Some(Body::Request(request)) = msg.items.last_mut()
                && let RequestKind::Execute(forwarded) = &mut request.kind
            {
                let statement = &mut std::sync::Arc::make_mut(forwarded).statements[0];
                let template = std::sync::Arc::make_mut(statement.template.as_mut().unwrap());
                template.sql = format!("{as_planned_by_leader} from t");
                changed += 1;
            }
        }
        assert_eq!(changed, 1);
        world.nodes[sender].delay_requests_to = None;
        world.deliver_delayed();
        world.run(Duration::from_secs(1));
        assert!(world.received(sender, CONN, "4242"), "{:?}", world.response(sender, CONN));
    }
}

#[test]
fn old_cluster_runs_no_sql_until_all_members_run_this_release() {
    let mut world = World::new();
    for _ in 0..3 {
        world.add_with(|config| {
            (config.replication_factor, config.formats.newest) = (3, FormatVersion::BASE);
        });
        world.run(Duration::from_secs(1));
    }
    world.kill(2);
    (0..2).for_each(|at| restart_with(&mut world, at, OLD));
    world.run(Duration::from_secs(10));
    assert_eq!(formats(&world, 0), (2, 2));
    assert!(world.state(0, State::not_ready_reason).unwrap().contains("run this release"));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("select 1", "while the cluster uses format 2")]);

    super::operations::expel(&mut world, 2, false).unwrap();
    world.run(Duration::from_secs(10));
    let previous = FormatVersion::PREVIOUS.0;
    assert_eq!([0, 1].map(|at| formats(&world, at)), [(previous, previous); 2]);
    assert_eq!(world.state(0, State::not_ready_reason), None);
    world.expect(0, CONN, &[("create table t as select 1 as v", "SELECT 1")]);
}

/// Returns a cluster of two replica sets in the previous format that runs this release, and has
/// executed `setup`.
fn unfinalized_cluster(setup: &str) -> World {
    let mut world = World::new();
    for _ in 0..2 {
        world.add_with(|config| config.formats = FormatRange::PREVIOUS_RELEASE);
        world.run(Duration::from_secs(1));
    }
    world.connect(0, CONN);
    world.expect(0, CONN, &[(&format!("{setup}; select 'done'"), "done")]);
    (0..2).for_each(|at| restart_with(&mut world, at, FormatRange::RELEASE));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("set enable_seqscan = off", "SET")]);
    world
}

fn uses_index(world: &mut World, table: &str, condition: &str) -> bool {
    world.returns(0, CONN, &format!("explain select * from {table} where {condition}"), "_idx")
}

#[test]
fn index_with_changed_results_is_unused_until_it_is_rebuilt() {
    let mut world = unfinalized_cluster(&format!(
        "{};
        create table t (id int primary key, name text, v int);
        insert into t select g, 'N' || g, g from generate_series(1, 99) g;
        create index on t (right(name, v)); create index on t (stored(v));
        create index on t (right(name, 1));
        create index on t (v) where right(name, v) = 'N1';
        create table p (id int, name text) partition by range (id);
        create table p1 partition of p default; create index on p (right(name, id));
        create materialized view m as select name, v from t; create index on m (right(name, v))",
        super::concurrent_indexes::FUNCTIONS
    ));
    let affected = [
        ("t", "right(name, v) = 'N7'"),
        ("t", "stored(v) = 7"),
        ("t", "v = 1 and right(name, v) = 'N1'"),
        ("p", "right(name, id) = 'N7'"),
        ("m", "right(name, v) = 'N7'"),
    ];
    let uses = |world: &mut World| affected.map(|(table, test)| uses_index(world, table, test));
    assert_eq!(uses(&mut world), [false; 5]);
    assert!(uses_index(&mut world, "t", "right(name, 1) = '7'"));
    assert!(super::operations::status(&mut world).contains("2 more have indexes of an earlier"));

    // An open transaction delays the rebuild of its table, which a restart then interrupts.
    world.connect(1, ConnId(8));
    world.expect(1, ConnId(8), &[("begin; lock table t in row exclusive mode", "LOCK TABLE")]);
    finalize(&mut world).unwrap();
    world.run(Duration::from_secs(5));
    assert_eq!(uses(&mut world), [false, false, false, true, true]);
    restart_with(&mut world, 0, FormatRange::RELEASE);
    restart_with(&mut world, 1, FormatRange::RELEASE);
    world.run(Duration::from_secs(30));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("set enable_seqscan = off", "SET")]);
    assert_eq!(uses(&mut world), [true; 5]);
    world.expect(0, CONN, &[("select name from t where right(name, v) = 'N7'", "N7")]);
}

#[test]
fn index_on_the_case_of_letters_is_rebuilt() {
    let mut world = unfinalized_cluster(
        "create table t (id int primary key, name text); insert into t values (1, 'İpek');
        create index on t (lower(name)); create index on t ((name ilike 'i%'));
        create index on t ((name ~* 'İ')); create index on t ((name ~* '^a'));
        create index on t (lower(name collate \"C\"))",
    );
    let tests = [
        "lower(name) = 'ipek'",
        "name ilike 'i%'",
        "name ~* 'İ'",
        "name ~* '^a'",
        "lower(name collate \"C\") = 'ipek'",
    ];
    let uses = |world: &mut World| tests.map(|test| uses_index(world, "t", test));
    assert_eq!(uses(&mut world), [false, false, false, true, true]);
    finalize(&mut world).unwrap();
    world.run(Duration::from_secs(10));
    assert_eq!(uses(&mut world), [true; 5]);
    world.expect(0, CONN, &[("select name from t where lower(name) = 'ipek'", "SELECT 1")]);
}

#[test]
fn locales_of_languages_need_the_finalization() {
    let mut world = unfinalized_cluster(
        "create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
    );
    let statements = [
        ("create database german locale 'de_DE.UTF-8'", "CREATE DATABASE"),
        ("create database swedish locale_provider icu icu_locale 'sv'", "CREATE DATABASE"),
        ("create collation french (locale = 'fr_FR.UTF-8')", "CREATE COLLATION"),
        ("select 'a' < 'B' collate \"en_US.utf8\"", "SELECT 1"),
        ("select array_position('{a}'::text[] collate ci, 'A')", "SELECT 1"),
    ];
    world.expect(0, CONN, &statements.map(|(sql, _)| (sql, "until the upgrade is finalized")));
    world.expect(0, CONN, &[("create database plain locale 'C'", "CREATE DATABASE")]);
    finalize(&mut world).unwrap();
    world.run(Duration::from_secs(5));
    world.expect(0, CONN, &statements);
    let order = "select string_agg(x, '' order by x) from unnest('{a,B}'::text[]) x";
    world.expect(0, CONN, &[(order, "Ba")]);
}

#[test]
fn new_index_on_a_table_of_the_previous_format_needs_no_rebuild() {
    let mut world = unfinalized_cluster("create table t (id int primary key, name text)");
    finalize(&mut world).unwrap();
    world.expect(0, CONN, &[("begin; create index on t (right(name, id))", "CREATE INDEX")]);
    assert!(uses_index(&mut world, "t", "right(name, id) = 'a'"));
}

#[test]
fn outdated_unique_index_is_still_an_arbiter() {
    let mut world = unfinalized_cluster(&format!(
        "{};
        create table t (id int primary key, k int, v int); insert into t values (1, 1, 1);
        create unique index on t (stored(k)); create unique index on t (v) where stored(v) < 0",
        super::concurrent_indexes::FUNCTIONS
    ));
    let upserts = [
        "insert into t values (2, 1, 2) on conflict (stored(k)) do nothing",
        "insert into t values (2, 2, 1) on conflict (v) where stored(v) < 0 do nothing",
    ];
    world.expect(0, CONN, &upserts.map(|sql| (sql, "INSERT 0 0")));
}
