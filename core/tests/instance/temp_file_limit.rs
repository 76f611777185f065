//! Tests of the settings `temp_file_limit` and `ssl`.

use super::world::cluster_of;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const EXCEEDED: &str = "temporary file size exceeds temp_file_limit (64kB)";

/// The statements spill on their session's instance, on the leader to which they are forwarded,
/// and in fragments.
#[test]
fn statement_fails_once_its_temporary_files_exceed_the_limit() {
    for (sets, factor) in [(1, 1), (1, 3), (2, 1)] {
        let mut world = cluster_of(sets, factor, |limits| limits.spill_from = 256 << 10);
        let at = (world.leaders(GroupId(1))[0] + 1) % world.nodes.len();
        let load = "create table t (id int primary key, v text);
                    insert into t select g, repeat(md5(g::text), 8) from generate_series(1, 8000) g";
        world.connect(at, B);
        world.expect(0, A, &[(load, "INSERT 0 8000")]);
        for query in [
            "select id from t order by v offset 7999",
            "select id from (select id, lag(v) over (partition by id order by v) p from t) w
             order by p, id limit 1",
        ] {
            let statements = [
                ("set temp_file_limit = '64kB'", "SET"),
                (query, EXCEEDED),
                ("set temp_file_limit = '12MB'", "SET"),
            ];
            world.expect(at, B, &statements);
            // The files of finished statements no longer count.
            world.expect(at, B, &[(query, "SELECT 1"); 8]);
            let statements = [
                ("begin; set local temp_file_limit = 64", "SET"),
                (query, "53400"),
                ("rollback; reset temp_file_limit", "RESET"),
                (query, "SELECT 1"),
            ];
            world.expect(at, B, &statements);
        }
    }
}

#[test]
fn only_a_superuser_can_change_the_limit() {
    let mut world = cluster_of(1, 1, |limits| limits.spill_from = 256 << 10);
    let setup = "create role app; alter database basalt set temp_file_limit = '64kB'";
    world.expect(0, A, &[(setup, "ALTER DATABASE")]);
    world.connect(0, B);
    let sort = "select from generate_series(1, 20000) g order by md5(g::text) offset 19999";
    let statements = [
        ("set role app", "SET"),
        ("set temp_file_limit = -1", "42501"),
        ("select set_config('temp_file_limit', '-1', true)", "42501"),
        (sort, EXCEEDED),
    ];
    world.expect(0, B, &statements);
}

#[test]
fn ssl_shows_whether_the_instance_has_a_certificate() {
    for (has_tls, expected) in [(false, "<off>"), (true, "<on>")] {
        let mut world = World::new();
        world.add_with(|config| config.host.has_tls = has_tls);
        world.run(Duration::from_secs(1));
        world.connect(0, A);
        world.expect(0, A, &[("select '<' || current_setting('ssl') || '>'", expected)]);
    }
}
