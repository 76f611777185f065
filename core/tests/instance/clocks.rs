//! Tests of instances whose wall clocks are wrong.

use basalt_core::internals::cluster_clock::{
    ClockCorrection, ClockReading, ClockSamples, ClusterClock,
};
use basalt_runtime::Inspect;

use super::controls::ask;
use super::world::replica_sets;
use super::*;

const A: ConnId = ConnId(1);
pub const DAY_US: i64 = 86_400_000_000;

/// Writes to all replica sets through node `at`, and asserts that they all use the correct time.
fn assert_commits_have_correct_time(world: &mut World, at: usize) {
    let before = EPOCH_US + world.now / 1_000;
    world.query(
        at,
        A,
        "insert into t select n + g from generate_series(1, 30) g, (select count(*) from t) c(n)",
    );
    world.run(Duration::from_millis(100));
    assert!(world.received(at, A, "INSERT 0 30"), "{:?}", world.response(at, A));
    for node in 0..world.nodes.len() {
        let stamp = world.state(node, |state| state.replicas.shard.as_ref().unwrap().clock.last());
        assert!(stamp.micros().abs_diff(before) < 200_000, "node {node}: {stamp:?} at {before}");
    }
}

fn with_table(mut world: World) -> World {
    world.connect(0, A);
    world.expect(0, A, &[("create table t (id int primary key)", "CREATE TABLE")]);
    world
}

#[test]
fn clock_that_jumps_is_overruled_and_reported() {
    for mut world in [replica_sets(2), three_instances()].map(with_table) {
        world.connect(1, A);
        let cases = [(0, DAY_US, "ahead of"), (1, DAY_US, "ahead of"), (0, -DAY_US, "behind")];
        for (at, offset_us, direction) in cases {
            world.nodes[at].clock_offset_us = offset_us;
            // The first write precedes the next status report.
            assert_commits_have_correct_time(&mut world, at);
            world.run(Duration::from_secs(2));
            assert_commits_have_correct_time(&mut world, at);
            let name = world.state(at, |state| state.env.identity.clone().unwrap().name);
            let status = ask(&mut world, Body::Status { request: 1 }).unwrap();
            let alert = format!("the clock of instance {name} is 86400 s {direction}");
            assert!(status.contains(&alert) && status.matches("clock").count() == 1, "{status}");
            let metrics = world.state(at, |state| state.inspect(Inspect::Metrics));
            let mut values = metrics
                .lines()
                .filter_map(|line| line.strip_prefix("basalt_clock_offset_seconds "));
            let seconds: f64 = values.next().unwrap().parse().unwrap();
            assert_eq!(seconds.round() as i64, offset_us / 1_000_000);
            world.nodes[at].clock_offset_us = 0;
            world.run(Duration::from_secs(1));
            assert!(!ask(&mut world, Body::Status { request: 1 }).unwrap().contains("clock"));
        }
    }
}

#[test]
fn instance_that_starts_with_a_wrong_clock_uses_the_clusters_time() {
    for mut world in [replica_sets(2), three_instances()].map(with_table) {
        let all: Vec<usize> = (0..world.nodes.len()).collect();
        for (wrong, offset_us, restarted) in
            [(0, DAY_US, &[0][..]), (1, -DAY_US, &[1]), (0, DAY_US, &all), (1, DAY_US, &all)]
        {
            restarted.iter().for_each(|at| world.kill(*at));
            world.nodes.iter_mut().for_each(|node| node.clock_offset_us = 0);
            world.nodes[wrong].clock_offset_us = offset_us;
            restarted.iter().for_each(|at| world.start(*at));
            while !world.state(wrong, |state| state.replicas.caught_up) {
                world.step();
            }
            world.run(Duration::from_micros(1));
            let wall = world.state(wrong, |state| state.env.now.wall.0);
            assert!(wall.abs_diff(EPOCH_US + world.now / 1_000) < 200_000, "node {wrong}");
            world.run(Duration::from_secs(1));
            world.connect(wrong, A);
            assert_commits_have_correct_time(&mut world, wrong);
        }
    }
}

/// A backup runs until it has passed the position at which it began.
#[test]
fn position_of_the_change_feed_does_not_follow_a_clock_back() {
    let mut world = replica_sets(1);
    world.nodes[0].clock_offset_us = DAY_US;
    world.run(Duration::from_secs(2));
    world.expect(0, A, &[("select set_config('a.b', pg_current_wal_lsn()::text, false)", "/")]);
    world.nodes[0].clock_offset_us = 0;
    world.run(Duration::from_secs(2));
    let has_kept = "select (pg_current_wal_lsn() >= current_setting('a.b')::pg_lsn)::text";
    world.expect(0, A, &[(has_kept, "true")]);
}

#[test]
fn first_reports_that_were_delayed_change_no_clock() {
    let epoch = EPOCH_US.cast_signed();
    let reading = |ms: i64| ClockReading {
        mono_us: ms * 1_000,
        local_epoch: epoch,
        cluster_epoch: Some(epoch),
    };
    for delayed in [2..=2, 2..=3] {
        let (mut samples, mut clock) = (ClockSamples::default(), ClusterClock::default());
        let now = Now { mono: Mono(9_000 * MS), wall: Wall(EPOCH_US + 9_000_000) };
        clock.advance(now);
        clock.correct(ClockCorrection { local_epoch: epoch, cluster_epoch: epoch });
        for (sent_ms, id) in [(0, 1), (0, 2), (0, 3), (250, 1), (250, 2), (250, 3)] {
            let sent_ms = if delayed.contains(&id) { sent_ms } else { 9_000 };
            samples.record(InstanceId(id), reading(sent_ms), now.mono);
            samples.agree(&mut clock, 2, |_| true);
            assert_eq!(clock.offset_us(), 0);
            assert_eq!(samples.correction(InstanceId(id), &clock), None);
        }
    }
}

#[test]
fn delayed_reports_do_not_set_the_first_time() {
    let (mut samples, mut clock) = (ClockSamples::default(), ClusterClock::default());
    let now = Now { mono: Mono(9_000 * MS), wall: Wall(EPOCH_US + 9_000_000) };
    clock.advance(now);
    samples.record(InstanceId(1), clock.reading(), now.mono);
    samples.record(InstanceId(2), ClockReading { mono_us: 7_000_000, ..clock.reading() }, now.mono);
    samples.agree(&mut clock, 2, |_| true);
    assert!(!clock.is_agreed());
    samples.record(InstanceId(3), clock.reading(), now.mono);
    samples.agree(&mut clock, 2, |_| true);
    assert!(clock.is_agreed() && clock.offset_us() == 0);
}

#[test]
fn delayed_report_does_not_set_the_time_of_its_sender_ahead() {
    let (mut samples, mut clock) = (ClockSamples::default(), ClusterClock::default());
    clock.advance(Now { mono: Mono(9_000 * MS), wall: Wall(EPOCH_US + 9_000_000) });
    let reading = clock.reading();
    samples.record(InstanceId(1), reading, Mono(9_000 * MS));
    samples.agree(&mut clock, 1, |_| true);
    samples.record(InstanceId(2), ClockReading { mono_us: 7_000_000, ..reading }, Mono(9_000 * MS));
    assert_eq!(samples.correction(InstanceId(2), &clock), None);
    samples.record(InstanceId(2), ClockReading { mono_us: 9_250_000, ..reading }, Mono(9_250 * MS));
    let correction = samples.correction(InstanceId(2), &clock).unwrap();
    assert_eq!(correction.cluster_epoch, reading.local_epoch);
}

#[test]
fn delayed_reports_do_not_set_the_time_back() {
    let (mut samples, mut clock) = (ClockSamples::default(), ClusterClock::default());
    let epoch = EPOCH_US.cast_signed();
    for (sent_ms, arrived_ms) in [(0, 0), (250, 9_000)] {
        clock.advance(Now {
            mono: Mono(arrived_ms * MS),
            wall: Wall(EPOCH_US + arrived_ms * 1_000),
        });
        let reading =
            ClockReading { mono_us: sent_ms * 1_000, local_epoch: epoch, cluster_epoch: None };
        samples.record(InstanceId(1), clock.reading(), Mono(arrived_ms * MS));
        (2..=3).for_each(|id| samples.record(InstanceId(id), reading, Mono(arrived_ms * MS)));
        samples.agree(&mut clock, 2, |_| true);
        assert!(clock.is_agreed() && clock.offset_us().abs() < 10_000, "{}", clock.offset_us());
    }
}
