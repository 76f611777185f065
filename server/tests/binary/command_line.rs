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
fn run_expecting_error<S: AsRef<OsStr> + Debug>(args: &[S]) -> String {
    let output = basalt(args).output().unwrap();
    error_line(&args, output)
}

fn error_line(args: &impl Debug, output: Output) -> String {
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{args:?} succeeded: {message}");
    let lines: Vec<_> = message.lines().filter(|line| line.starts_with("basalt: ")).collect();
    assert_eq!(lines.len(), 1, "{args:?}: {message}");
    assert_eq!(message.lines().last(), Some(lines[0]), "{args:?}: {message}");
    lines[0].trim_start_matches("basalt: ").to_owned()
}

fn start(directory: &Path) -> (Process, String) {
    Process::listening(&on_free_ports(directory))
}

#[test]
fn command_line_errors_name_their_cause() {
    let cases = [
        (&["run", "--nonsense"][..], "unexpected argument '--nonsense' found"),
        (&["run", "--listen", "nowhere"], "--listen: \"nowhere\" has no port"),
        (&["run", "--listen", ":1", "--listen", ":2"], "--listen is given more than once"),
        (&["run", "--memory", "lots"], "--memory: \"lots\" is not a size"),
        (&["run", "-c", "instance.wings=2"], "unknown key instance.wings"),
        (&["run", "--config", "/none.yaml"], "cannot read configuration file /none.yaml"),
        (&["run", "--listen", "0.0.0.0:1"], "listening on 0.0.0.0:1 needs --advertise"),
        (&["admin", "/none/admin.sock"], "cannot connect to admin socket /none/admin.sock"),
        (&["status", "--peer", "a:1"], "--cluster-secret-file must point to cluster.secret"),
        (&["status", "--peer", ":1"], "no instance of this user was found at 127.0.0.1:1"),
        (&["run", "--peer", "a:1"], "the cluster secret is required to join a cluster"),
        (&["run", "--log-level", "warning"], "\"warning\" is not a log level"),
        (&["demo", "--nodes", "1", "--replication-factor", "3"], "--replication-factor 3 requires"),
        (&["fly"], "unrecognized subcommand 'fly'"),
    ];
    for (args, expected) in cases {
        let message = run_expecting_error(args);
        assert!(message.starts_with(expected), "{args:?}: {message}");
    }
}

#[test]
fn status_and_join_require_the_cluster_secret() {
    let directory = tempfile::tempdir().unwrap();
    let (server, log) = start(directory.path());
    let peer = log.split("peers=\"").nth(1).unwrap().split('"').next().unwrap().to_owned();
    let own = directory.path().join("data/cluster.secret").display().to_string();
    let foreign = directory.path().join("foreign").display().to_string();
    std::fs::write(&foreign, "an outsider's guess of what it may be").unwrap();
    let status = |peer: &str, secret: &str| {
        ["status", "--peer", peer, "--cluster-secret-file", secret].map(str::to_owned)
    };
    let socket = directory.path().join("data/admin.sock");
    assert!(wait_until_ready(&socket).0);
    let output = basalt(&status(&peer, &own)).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let message = run_expecting_error(&status(&peer, &foreign));
    assert!(
        message.starts_with(&format!("{peer}: refused: the cluster secrets differ")),
        "{message}"
    );
    let message = run_expecting_error(&status("127.0.0.1:1,127.0.0.1:2", &own));
    assert!(message.starts_with("cannot connect to 127.0.0.1:2"), "{message}");

    let mut flags = on_free_ports(&directory.path().join("second"));
    flags.extend(["--peer", &peer, "--cluster-secret-file", &foreign].map(str::to_owned));
    let (outsider, _) = Process::listening(&flags);
    let (_, printed, _) = admin(&socket, "SELECT count(*) FROM _pico_instance;");
    assert_eq!(printed, "count\n1\n");
    assert!(outsider.stop("-TERM") && server.stop("-TERM"));
}

#[test]
fn port_conflict_is_reported_and_data_directory_stays_usable() {
    let directory = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut flags = on_free_ports(directory.path());
    let position = flags.iter().position(|flag| flag == "--pg-listen").unwrap();
    flags[position + 1] = address.clone();
    let message = run_expecting_error(&flags);
    let expected = format!("cannot listen on {address} for PostgreSQL clients: ");
    assert!(message.starts_with(&expected), "{message}");
    assert!(start(directory.path()).0.stop("-TERM"));
}

#[test]
fn locked_data_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let (server, _) = start(directory.path());
    let flags = on_free_ports(directory.path());
    let message = run_expecting_error(&flags);
    assert!(message.starts_with("data directory ") && message.contains("in use"), "{message}");
    assert!(server.stop("-TERM"));
}

/// Checks that the server logs a warning if it was built with the simulator's planted bugs, as in a
/// workspace build, and not otherwise.
#[test]
fn build_with_planted_bugs_logs_warning() {
    let directory = tempfile::tempdir().unwrap();
    let (server, log) = Process::listening_with_log(&on_free_ports(directory.path()));
    let message = log.contains("contains the simulator's planted bugs");
    assert_eq!(message, basalt_core::runtime::probe::PRESENT, "{log}");
    assert!(server.stop("-TERM"));
}

#[test]
fn error_names_environment_variable() {
    let args = ["run"];
    let output = basalt(&args).env("BASALT_PG_LISTEN", "x").output().unwrap();
    let message = error_line(&args, output);
    assert!(message.starts_with("BASALT_PG_LISTEN: "), "{message}");
}

#[test]
fn server_exits_cleanly_on_sigterm_and_restarts() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let (server, listening) = start(directory.path());
        assert!(listening.contains("127.0.0.1:"), "{listening}");
        assert!(directory.path().join("data/admin.sock").exists());
        assert!(server.stop("-TERM"));
        assert!(!directory.path().join("data/admin.sock").exists());
    }
}

#[test]
fn server_survives_closed_log_pipe() {
    let directory = tempfile::tempdir().unwrap();
    let mut flags = on_free_ports(directory.path());
    flags.extend(["--log-level", "trace"].map(str::to_owned));
    let server = Process::listening_with_closed_log(&flags);
    let socket = directory.path().join("data/admin.sock");
    let (ok, out, message) = wait_until_ready(&socket);
    assert!(ok && out.contains('1'), "{out}{message}");
    assert!(server.stop("-TERM"), "the server exits cleanly");
}

/// Retries creating a table through the admin `socket` for up to 30 seconds, because a new cluster
/// listens shortly before it is ready. Returns the last attempt's success, stdout and stderr.
pub fn wait_until_ready(socket: &Path) -> (bool, String, String) {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        let result = admin(socket, "CREATE TABLE told (id int PRIMARY KEY); SELECT 1;");
        if result.0 || Instant::now() > end {
            return result;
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
    let message = run_expecting_error(&["run", "--config", &file, "--memory", "lots"]);
    assert!(message.starts_with("--memory: "), "{message}");
}

#[test]
fn s3_endpoint_with_credentials_is_rejected() {
    let args = ["backup", "list", "--from", "s3://bucket"];
    for variable in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL_S3"] {
        let output = basalt(&args).env(variable, "https://key:secret@127.0.0.1:1").output();
        let message = error_line(&args, output.unwrap());
        assert!(message.contains("AWS_ENDPOINT") && !message.contains("secret"), "{message}");
    }
}

#[test]
fn s3_endpoint_without_tls_names_the_variable_that_allows_it() {
    let args = ["backup", "list", "--from", "s3://bucket"];
    let output = basalt(&args).env("AWS_ENDPOINT", "http://127.0.0.1:1").output();
    let message = error_line(&args, output.unwrap());
    assert!(message.contains("AWS_ALLOW_HTTP=true"), "{message}");
}
