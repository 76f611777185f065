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
fn reindex_of_an_expression_is_refused_until_the_upgrade_is_finalized() {
    let mut world = World::new();
    let old = FormatRange { oldest: FormatVersion::BASE, newest: FormatVersion(3) };
    world.add_with(|config| config.formats = old);
    world.run(Duration::from_secs(1));
    restart_with(&mut world, 0, FormatRange::RELEASE);
    world.connect(0, CONN);
    let statements = [
        ("create table t (id int primary key, a inet)", "CREATE TABLE"),
        ("create index on t (host(a))", "CREATE INDEX"),
        ("reindex index t_pkey", "CREINDEXZ"),
        ("reindex table t", "basalt upgrade finalize"),
        ("reindex schema public", "basalt upgrade finalize"),
    ];
    world.expect(0, CONN, &statements);
    let reply = finalize(&mut world).unwrap();
    let advice = "database \"basalt\" has indexes on expressions whose results may have changed: \
                  run REINDEX DATABASE in it";
    assert_eq!(Vec::from_iter(reply.lines().skip(1)), [advice]);
    world.run(Duration::from_secs(1));
    world.expect(0, CONN, &[("reindex table t", "CREINDEXZ")]);
}

#[test]
fn additions_of_format_3_are_refused_until_the_upgrade_is_finalized() {
    let base = FormatRange { oldest: FormatVersion::BASE, newest: FormatVersion::BASE };
    let mut world = World::new();
    world.add_with(|config| config.formats = base);
    world.run(Duration::from_secs(1));
    restart_with(&mut world, 0, FormatRange::RELEASE);
    assert_eq!(formats(&world, 0), (2, 2));
    world.connect(0, CONN);
    let statements = [
        ("select '10:20:'::pg_snapshot", "SELECT 1"),
        ("select txid_snapshot('10:20:')", "SELECT 1"),
        ("select pg_snapshot_xmin('10:20:')", "SELECT 1"),
        ("select * from txid_snapshot_xip('10:20:12,15')", "SELECT 2"),
        ("create table t (seen txid_snapshot[])", "CREATE TABLE"),
    ];
    // These messages prepare a statement with a parameter of the type `pg_snapshot`.
    let oid = 5038u32.to_be_bytes();
    let parse = [&b"P\0\0\0\x15\0select $1\0\0\x01"[..], &oid[..], &b"S\0\0\0\x04"[..]].concat();
    let is_parse_refused = |world: &mut World| {
        world.send(0, CONN, parse.clone());
        world.run(Duration::from_secs(1));
        world.received(0, CONN, "basalt upgrade finalize")
    };
    world.expect(0, CONN, &statements.map(|(sql, _)| (sql, "basalt upgrade finalize")));
    assert!(is_parse_refused(&mut world));

    finalize(&mut world).unwrap();
    assert_eq!(formats(&world, 0), (CURRENT, CURRENT));
    world.expect(0, CONN, &statements);
    assert!(!is_parse_refused(&mut world));
}

#[test]
fn newer_sql_is_refused_until_the_upgrade_is_finalized() {
    let previous = FormatRange { oldest: FormatVersion::BASE, newest: FormatVersion(3) };
    let mut world = World::new();
    world.add_with(|config| config.formats = previous);
    world.run(Duration::from_secs(1));
    restart_with(&mut world, 0, FormatRange::RELEASE);
    world.connect(0, CONN);
    let schema = "create table t (id int primary key, v int); create domain d int;
                  create function f(int) returns int immutable return $1; create index on t (f(id));
                  create view w as select id from t";
    world.expect(0, CONN, &[(schema, "CREATE VIEW"), ("set transaction_timeout = 0", "SET")]);
    let statements = [
        ("select json_array(1), '1' is json", "SELECT 1"),
        ("select * from json_table('1', '$' columns (a int))", "SELECT 1"),
        ("select any_value(1)", "SELECT 1"),
        ("select uuidv7(), 'a'::xml", "SELECT 1"),
        ("update t set v = 1 returning old.v", "UPDATE 0"),
        ("merge into t using w on true when not matched by source then delete", "MERGE 0"),
        ("create domain e d", "CREATE DOMAIN"),
        ("alter table t alter v type d", "ALTER TABLE"),
        ("alter table t set (row_versions = true)", "ALTER TABLE"),
        ("create cast (text as int) with inout", "CREATE CAST"),
        ("select total(v), group_concat(v::text) from t", "SELECT 1"),
        ("select bucket_id from t", "SELECT 0"),
        ("select col_1 from (select 1 + 1) as q", "SELECT 1"),
        ("select pico_instance_uuid()", "SELECT 1"),
        ("select 1 option (sql_motion_row_max = 1)", "SELECT 1"),
        ("insert into t select 1, 1 where false on conflict do replace", "INSERT 0 0"),
        ("delete from t indexed by t_pkey", "DELETE 0"),
        ("do $$ begin let a = (select 1); end $$", "DO"),
        ("create procedure p() as $$ delete from t $$", "CREATE PROCEDURE"),
        ("create or replace function f(int) returns int immutable return -$1", "CREATE FUNCTION"),
        ("create function g() returns int set transaction_timeout = 0 return 1", "CREATE FUNCTION"),
        ("alter database basalt set transaction_timeout = '1h'", "ALTER DATABASE"),
        ("select set_config('transaction_timeout', '1h', true)", "SELECT 1"),
        ("set transaction_timeout = '1h'", "SET"),
        ("set standard_conforming_strings = off", "SET"),
    ];
    world.expect(0, CONN, &statements.map(|(sql, _)| (sql, "basalt upgrade finalize")));
    finalize(&mut world).unwrap();
    world.expect(0, CONN, &statements);
}

#[test]
fn index_is_resolved_as_in_release_0_2_until_the_upgrade_is_finalized() {
    let mut world = World::new();
    world.add_with(|config| config.formats.newest = FormatVersion(3));
    world.run(Duration::from_secs(1));
    restart_with(&mut world, 0, FormatRange::RELEASE);
    world.connect(0, CONN);
    let setup = "create table t as select 1 as k; create publication p for table t";
    let functions = super::concurrent_indexes::FUNCTIONS;
    world.expect(0, CONN, &[(functions, "CREATE FUNCTION"), (setup, "CREATE PUBLICATION")]);
    // Only a rewrite creates another stored table.
    let rewrites = |world: &mut World| {
        let count = |world: &World| {
            world.state(0, |s| s.replicas.shard.as_ref().unwrap().store.tables().count())
        };
        let before = count(world);
        world.expect(0, CONN, &[("begin; create index on t (stored(k))", "CREATE INDEX")]);
        let during = count(world);
        world.expect(0, CONN, &[("rollback", "ROLLBACK")]);
        during > before
    };
    assert!(rewrites(&mut world));
    let concurrent = "create index concurrently on t (stored(-k))";
    world.expect(0, CONN, &[(concurrent, "cannot be built concurrently")]);
    finalize(&mut world).unwrap();
    assert!(!rewrites(&mut world));
}

/// A ring leader of release 0.2 would otherwise get another result, and fail every attempt.
#[test]
fn names_and_comments_are_those_of_release_0_2_until_the_upgrade_is_finalized() {
    let mut world = World::new();
    world.add_with(|config| config.formats.newest = FormatVersion(3));
    world.run(Duration::from_secs(1));
    restart_with(&mut world, 0, FormatRange::RELEASE);
    world.connect(0, CONN);
    let changes = "begin; create extension pgcrypto;
        create table t (id int primary key, v int unique, w int unique deferrable);
        alter table t drop constraint t_v_key, add unique (v),
            drop constraint t_w_key, add unique (w) deferrable";
    let names = "select string_agg(indexname, ' ' order by indexname) || '.' from pg_indexes
        where tablename = 't'";
    let comment = "select obj_description(oid) from pg_extension where extname = 'pgcrypto'";
    let check = |world: &mut World, expected_names, expected_comment| {
        let results = [(names, expected_names), (comment, expected_comment)];
        world.expect(0, CONN, &[(changes, "ALTER TABLE")]);
        world.expect(0, CONN, &results);
        world.expect(0, CONN, &[("rollback", "ROLLBACK")]);
    };
    check(&mut world, "t_v_key1 t_w_key1.", "hashes, HMACs and random bytes");
    finalize(&mut world).unwrap();
    check(&mut world, "t_v_key t_w_key.", "hashes, ciphers and random bytes");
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
