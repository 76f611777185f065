//! Tests of scheduled jobs that need a fault or a calendar. `scripts/cron.txt` has the rest.

use basalt_types::datetime::zone::TimeZone;
use basalt_types::extension::cron::Schedule;
use basalt_types::{Datum, SqlType, text_format};

use super::clocks::DAY_US;
use super::controls::ask;
use super::world::replica_sets;
use super::*;

const A: ConnId = ConnId(1);
const SCHEMA: &str = "create extension pg_cron; create table tick (at timestamptz default now())";
const EVERY_SECOND: &str =
    "select cron.schedule('tick', '1 second', 'insert into tick default values')";
const HAS_TICKS: &str = "select '<' || (count(*) > 0) || '>' from tick";

fn start_job(world: &mut World, at: usize, schedule: &str) {
    world.connect(at, A);
    world.expect(at, A, &[(SCHEMA, "CREATE TABLE"), (schedule, "SELECT 1")]);
}

fn has_alert(world: &mut World, text: &str) -> bool {
    ask(world, Body::Status { request: 1 }).unwrap().contains(text)
}

/// Asserts that no job runs until `resume` has been executed.
fn assert_paused_until(world: &mut World, resume: &str) {
    world.expect(0, A, &[("delete from tick", "DELETE")]);
    world.run(Duration::from_secs(3));
    world.expect(0, A, &[(HAS_TICKS, "<false>"), (resume, "ALTER")]);
    world.run(Duration::from_secs(2));
    world.expect(0, A, &[(HAS_TICKS, "<true>")]);
}

#[test]
fn each_occasion_runs_once_across_a_failover() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    start_job(
        &mut world,
        other,
        "select cron.schedule('* * * * *', 'insert into tick default values')",
    );
    let position = "select handled_until from cron.job_progress";
    // The leader fails just before an occasion, which the next one must catch up on.
    let wait =
        format!("select pg_sleep_until(date_trunc('minute', ({position})) + interval '119.9 s')");
    world.query(other, A, &wait);
    while !world.received(other, A, "SELECT 1") {
        world.run(Duration::from_millis(20));
    }
    world.kill(leader);
    world.run(Duration::from_secs(70));
    let ticks =
        "select format('<%s %s>', count(*), count(distinct date_trunc('minute', at))) from tick";
    let runs = "select '<' || string_agg(status, ' ') || '>' from cron.job_run_details";
    world.expect(other, A, &[(ticks, "<3 3>"), (runs, "<succeeded succeeded succeeded>")]);
}

#[test]
fn run_survives_a_change_of_the_leader_but_not_the_loss_of_its_instance() {
    let mut world = three_instances();
    let first = world.leaders(GroupId(1))[0];
    let (second, third) = ((first + 1) % 3, (first + 2) % 3);
    start_job(&mut world, third, "select cron.schedule('1 second', 'select pg_sleep(1000)')");
    world.run(Duration::from_secs(1));
    world.transfer_leadership(GroupId(1), second);
    world.run(Duration::from_secs(3));
    let runs =
        "select '<' || string_agg(status, ' ' order by runid) || '>' from cron.job_run_details";
    world.expect(third, A, &[(runs, "<running>")]);
    world.kill(first);
    world.run(Duration::from_secs(12));
    let message = "select return_message from cron.job_run_details";
    world.expect(third, A, &[(runs, "<failed running>"), (message, "has stopped")]);
}

#[test]
fn every_job_runs_although_more_are_due_than_can_run_at_once() {
    // The slow jobs outlast the time for which a poll waits for room.
    for (command, seconds) in [("select 1", 2), ("select pg_sleep(0.9)", 4)] {
        let mut world = replica_sets(1);
        let schedule = format!(
            "select count(cron.schedule('1 second', '{command}')) from generate_series(1, 70)"
        );
        start_job(&mut world, 0, &schedule);
        world.run(Duration::from_secs(seconds));
        let jobs = "select concat('<', count(distinct jobid), '>') from cron.job_run_details";
        world.expect(0, A, &[(jobs, "<70>")]);
    }
}

#[test]
fn failing_job_is_reported_until_it_succeeds() {
    let mut world = replica_sets(2);
    start_job(&mut world, 0, "select cron.schedule('tick', '1 second', 'select 1 / 0')");
    let alert = "job 1 of database basalt is failing";
    world.run(Duration::from_secs(2));
    assert!(has_alert(&mut world, alert));
    world.expect(0, A, &[(EVERY_SECOND, "SELECT 1")]);
    world.run(Duration::from_secs(2));
    assert!(!has_alert(&mut world, alert));
}

#[test]
fn clone_runs_no_jobs_until_the_operator_resumes_them() {
    let mut world = replica_sets(1);
    start_job(&mut world, 0, EVERY_SECOND);
    world.kill(0);
    let disk = &mut world.nodes[0].disk;
    basalt_core::offline::detach(|operation| disk.run(operation).unwrap(), "staging").unwrap();
    world.start(0);
    world.run(Duration::from_secs(5));
    world.connect(0, A);
    assert!(has_alert(&mut world, "job scheduling is paused because the cluster is a clone"));
    assert_paused_until(&mut world, "alter system reset cron.launch_active_jobs");
}

#[test]
fn copy_of_a_template_runs_no_jobs_until_the_operator_resumes_them() {
    let mut world = replica_sets(1);
    world.expect(0, A, &[(SCHEMA, "CREATE TABLE"), (EVERY_SECOND, "SELECT 1")]);
    world.query(0, A, "create database copy template basalt");
    world.run(Duration::from_secs(6));
    world.assert_received(0, A, "CREATE DATABASE");
    world.disconnect(0, A);
    world.run(Duration::from_secs(1));
    world.connect_to(0, A, "copy");
    world.expect(0, A, &[("update cron.job set database = 'copy'", "UPDATE 1")]);
    assert!(has_alert(&mut world, "the jobs of database copy are paused"));
    assert_paused_until(&mut world, "alter database copy reset cron.launch_active_jobs");
}

#[test]
fn jobs_of_a_dump_are_paused_if_one_names_another_database() {
    let mut world = replica_sets(1);
    let load = |id: u32, database: &str| {
        format!(
            "insert into cron.job (jobid, schedule, command, database)
             values ({id}, '1 second', 'insert into tick default values', '{database}')"
        )
    };
    let elsewhere = "select cron.schedule_in_database('j', '@yearly', 'select 1', 'template1')";
    world.expect(0, A, &[(SCHEMA, "CREATE TABLE"), (elsewhere, "SELECT 1")]);
    world.expect(0, A, &[(&load(7, "basalt"), "INSERT 0 1")]);
    assert!(!has_alert(&mut world, "are paused"));
    world.expect(0, A, &[(&load(8, "original"), "jobs are paused, because job 8")]);
    world.run(Duration::from_secs(1));
    assert_paused_until(&mut world, "alter database basalt reset cron.launch_active_jobs");
}

#[test]
fn jump_of_the_clock_pauses_jobs() {
    let mut world = replica_sets(1);
    start_job(&mut world, 0, EVERY_SECOND);
    for offset_us in [365 * DAY_US, 0] {
        world.nodes[0].clock_offset_us = offset_us;
        world.run(Duration::from_secs(5));
        assert!(has_alert(
            &mut world,
            "job scheduling is paused because the cluster's time has jumped"
        ));
    }
    world.expect(0, A, &[("select '<' || count(*) || '>' from tick where at > now()", "<0>")]);
    assert_paused_until(&mut world, "alter system reset cron.launch_active_jobs");
}

fn time(text: &str) -> i64 {
    match text_format::parse(SqlType::TimestampTz, -1, text) {
        Ok(Datum::Timestamp(micros)) => micros,
        other => panic!("{other:?}"),
    }
}

#[test]
fn fixed_time_of_day_has_one_occasion_when_daylight_saving_time_begins_or_ends() {
    let zone = TimeZone::from_name("Europe/Berlin").unwrap();
    for (schedule, day, expected) in [
        ("30 2 * * *", "2026-03-29", &["01:00"][..]),
        ("0 3 * * *", "2026-03-29", &["01:00"]),
        ("0 2 * * *", "2026-10-25", &["00:00"]),
        ("30 2 * * *", "2026-10-25", &["00:30"]),
        ("0 3 * * *", "2026-10-25", &["02:00"]),
        ("*/30 2 * * *", "2026-10-25", &["01:30", "01:00", "00:30", "00:00"]),
    ] {
        let at = |clock: &str| time(&format!("{day} {clock}Z"));
        let parsed = Schedule::parse(schedule).unwrap();
        let before = |until: &i64| parsed.last_occasion(at("00:00") - 1, until - 1, &zone);
        let found = Vec::from_iter(std::iter::successors(before(&at("12:00")), before));
        assert_eq!(found, Vec::from_iter(expected.iter().copied().map(at)), "{schedule}, {day}");
    }
}

#[test]
fn schedule_selects_the_occasions_of_cron() {
    // This is a Friday.
    let (after, until) = (time("2024-01-01 00:00Z"), time("2024-03-15 12:34:56Z"));
    for (schedule, zone, last) in [
        ("* * * * *", "UTC", Some("2024-03-15 12:34")),
        ("10 seconds", "UTC", Some("2024-03-15 12:34:50")),
        ("*/15 9-11 * * *", "UTC", Some("2024-03-15 11:45")),
        ("5-20/10,50 * * * *", "UTC", Some("2024-03-15 12:15")),
        ("0 12 $ * *", "UTC", Some("2024-02-29 12:00")),
        ("0 0 * * 7", "UTC", Some("2024-03-10 00:00")),
        ("0 0 * FEB sat-sun", "UTC", Some("2024-02-25 00:00")),
        ("0 0 13 * mon", "UTC", Some("2024-03-13 00:00")),
        ("0 0 */2 * tue", "UTC", Some("2024-03-05 00:00")),
        ("@monthly", "Asia/Kolkata", Some("2024-02-29 18:30")),
        ("0 7 * * *", "America/New_York", Some("2024-03-15 11:00")),
        ("0 0 30 2 *", "UTC", None),
        ("@yearly", "UTC", None),
    ] {
        let zone = TimeZone::from_name(zone).unwrap();
        let found = Schedule::parse(schedule).unwrap().last_occasion(after, until, &zone);
        assert_eq!(found, last.map(time), "{schedule}");
    }
}
