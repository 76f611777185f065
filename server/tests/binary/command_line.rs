//! Tests the `basalt` command line: one-line error messages, startup checks and clean shutdown.

use std::ffi::OsStr;
use std::fmt::Debug;
use std::net::TcpListener;
use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use crate::process::{Process, admin, basalt, on_free_ports};

/// Runs `basalt`, asserts that it fails with a single error line, and returns that line without its
/// prefix.
fn refused<S: AsRef<OsStr> + Debug>(words: &[S]) -> String {
    let output = basalt(words).output().unwrap();
    refusal(&words, output)
}

fn refusal(words: &impl Debug, output: Output) -> String {
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{words:?} succeeded: {said}");
    let lines: Vec<_> = said.lines().filter(|line| line.starts_with("basalt: ")).collect();
    assert_eq!(lines.len(), 1, "{words:?}: {said}");
    assert_eq!(said.lines().last(), Some(lines[0]), "{words:?}: {said}");
    lines[0].trim_start_matches("basalt: ").to_owned()
}

fn start(directory: &Path) -> (Process, String) {
    Process::listening(&on_free_ports(directory))
}

#[test]
fn mistakes_on_the_command_line_are_named() {
    let cases = [
        (&["run", "--nonsense"][..], "unexpected argument '--nonsense' found"),
        (&["run", "--listen", "nowhere"], "--listen: \"nowhere\" has no port"),
        (&["run", "--listen", ":1", "--listen", ":2"], "--listen is given more than once"),
        (&["run", "--memory", "lots"], "--memory: \"lots\" is not a size"),
        (&["run", "-c", "instance.wings=2"], "unknown key instance.wings"),
        (&["run", "--config", "/none.yaml"], "cannot read configuration file /none.yaml"),
        (&["run", "--listen", "0.0.0.0:1"], "listening on 0.0.0.0:1 needs --advertise"),
        (&["admin", "/none/admin.sock"], "cannot connect to admin socket /none/admin.sock"),
        (&["status"], "--cluster-secret-file must point to cluster.secret"),
        (&["run", "--peer", "a:1"], "the cluster secret is required to join a cluster"),
        (&["run", "--log-level", "warning"], "\"warning\" is not a log level"),
        (&["demo", "--nodes", "1", "--replication-factor", "3"], "1 nodes cannot hold 3 copies"),
        (&["fly"], "unrecognized subcommand 'fly'"),
    ];
    for (words, expected) in cases {
        let said = refused(words);
        assert!(said.starts_with(expected), "{words:?}: {said}");
    }
}

#[test]
fn only_who_has_the_secret_is_told_the_status_and_can_join() {
    let directory = tempfile::tempdir().unwrap();
    let (server, log) = start(directory.path());
    let peer = log.split("peers=\"").nth(1).unwrap().split('"').next().unwrap().to_owned();
    let own = directory.path().join("data/cluster.secret").display().to_string();
    let foreign = directory.path().join("foreign").display().to_string();
    std::fs::write(&foreign, "an outsider's guess of what it may be").unwrap();
    let status = |peer: &str, secret: &str| {
        ["status", "--peer", peer, "--cluster-secret-file", secret].map(str::to_owned)
    };
    assert!(basalt(&status(&peer, &own)).output().unwrap().status.success());
    let said = refused(&status(&peer, &foreign));
    assert!(said.starts_with(&format!("{peer}: refused: the cluster secrets differ")), "{said}");
    let said = refused(&status("127.0.0.1:1,127.0.0.1:2", &own));
    assert!(said.starts_with("cannot connect to 127.0.0.1:2"), "{said}");

    let mut flags = on_free_ports(&directory.path().join("second"));
    flags.extend(["--peer", &peer, "--cluster-secret-file", &foreign].map(str::to_owned));
    let (stranger, _) = Process::listening(&flags);
    let socket = directory.path().join("data/admin.sock");
    assert!(until_ready(&socket).0);
    let (_, printed, _) = admin(&socket, "SELECT count(*) FROM _pico_instance;");
    assert_eq!(printed, "count\n1\n");
    assert!(stranger.end("-TERM") && server.end("-TERM"));
}

#[test]
fn a_port_in_use_is_named_and_the_data_directory_stays_usable() {
    let directory = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut flags = on_free_ports(directory.path());
    let position = flags.iter().position(|flag| flag == "--pg-listen").unwrap();
    flags[position + 1] = address.clone();
    let said = refused(&flags);
    let expected = format!("cannot listen on {address} for PostgreSQL clients: ");
    assert!(said.starts_with(&expected), "{said}");
    assert!(start(directory.path()).0.end("-TERM"));
}

#[test]
fn a_data_directory_in_use_is_refused_and_its_owner_is_not_disturbed() {
    let directory = tempfile::tempdir().unwrap();
    let (server, _) = start(directory.path());
    let flags = on_free_ports(directory.path());
    let said = refused(&flags);
    assert!(said.starts_with("data directory ") && said.contains("in use"), "{said}");
    assert!(server.end("-TERM"));
}

/// A workspace build includes the simulator's planted bugs and must warn. A server-only build must
/// not.
#[test]
fn a_server_that_bugs_can_be_planted_in_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let (server, log) = Process::listening_told(&on_free_ports(directory.path()));
    let said = log.contains("contains the simulator's planted bugs");
    assert_eq!(said, basalt_core::runtime::probe::PRESENT, "{log}");
    assert!(server.end("-TERM"));
}

#[test]
fn several_instances_do_not_start_where_one_has_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let (server, _) = start(directory.path());
    let (ok, _, said) = until_ready(&directory.path().join("data/admin.sock"));
    assert!(ok && server.end("-TERM"), "{said}");
    let flags =
        on_free_ports(directory.path()).into_iter().chain(["--cores", "0,1"].map(str::to_owned));
    let said = refused(&flags.collect::<Vec<_>>());
    assert!(said.starts_with("data directory ") && said.contains("holds one instance"), "{said}");
    assert!(start(directory.path()).0.end("-TERM"), "the data directory is still usable");
}

#[test]
fn a_setting_from_the_environment_is_named_by_its_variable() {
    let words = ["run"];
    let output = basalt(&words).env("BASALT_PG_LISTEN", "x").output().unwrap();
    let said = refusal(&words, output);
    assert!(said.starts_with("BASALT_PG_LISTEN: "), "{said}");
}

#[test]
fn a_terminated_server_ends_cleanly_and_starts_again() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let (server, listening) = start(directory.path());
        assert!(listening.contains("127.0.0.1:"), "{listening}");
        assert!(directory.path().join("data/admin.sock").exists());
        assert!(server.end("-TERM"));
        assert!(!directory.path().join("data/admin.sock").exists());
    }
}

#[test]
fn a_server_whose_log_nobody_reads_any_more_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let mut flags = on_free_ports(directory.path());
    flags.extend(["--log-level", "trace"].map(str::to_owned));
    let server = Process::listening_unread(&flags);
    let socket = directory.path().join("data/admin.sock");
    let (ok, out, said) = until_ready(&socket);
    assert!(ok && out.contains('1'), "{out}{said}");
    assert!(server.end("-TERM"), "the server exits cleanly");
}

/// Retries a script until it succeeds or 30 seconds pass, because a new cluster starts listening
/// shortly before it is ready. Returns the last result.
pub fn until_ready(socket: &Path) -> (bool, String, String) {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        let answer = admin(socket, "CREATE TABLE told (id int PRIMARY KEY); SELECT 1;");
        if answer.0 || Instant::now() > end {
            return answer;
        }
    }
}

#[test]
fn version_and_default_configuration_are_printed() {
    let version = basalt(&["version"]).output().unwrap();
    assert!(String::from_utf8(version.stdout).unwrap().starts_with("basalt "));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("basalt.yaml");
    let printed = basalt(&["config", "default"]).output().unwrap().stdout;
    std::fs::write(&file, printed).unwrap();
    // An error about `--memory` shows that the file itself was accepted.
    let file = file.display().to_string();
    let said = refused(&["run", "--config", &file, "--memory", "lots"]);
    assert!(said.starts_with("--memory: "), "{said}");
}
