//! Tests that replaying a real server's flight recording reproduces the same effects.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basalt_core::replay::Replay;
use basalt_core::runtime::Effect;

use crate::process::{self, Process, basalt, on_free_ports};

const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// A server that runs with `--record` and is killed when dropped.
struct Server {
    process: Process,
    directory: PathBuf,
}

impl Server {
    /// Starts a server on free ports, with its data and recordings under `directory`, and waits
    /// until it is online.
    fn start(directory: &Path) -> Server {
        let recordings = directory.join("recordings").display().to_string();
        let mut flags = on_free_ports(directory);
        flags.extend(["--record".to_owned(), recordings]);
        let (process, _) = Process::listening(&flags);
        let server = Server { process, directory: directory.to_owned() };
        let online = "SELECT count(*) FROM _pico_instance WHERE current_state->>0 = 'Online';";
        let start = Instant::now();
        while server.try_admin(online) != (true, "count\n1\n".to_owned()) {
            assert!(start.elapsed() < READY_TIMEOUT, "the server is not ready");
        }
        server
    }

    /// Runs a script as the superuser, asserts that it succeeds, and returns its output.
    fn admin(&self, script: &str) -> String {
        let (succeeded, printed) = self.try_admin(script);
        assert!(succeeded, "{script} {printed}");
        printed
    }

    fn try_admin(&self, script: &str) -> (bool, String) {
        let socket = self.directory.join("data/admin.sock");
        let (succeeded, printed, _) = process::admin(&socket, script);
        (succeeded, printed)
    }

    /// Sends `signal`, given as an option of `kill` such as `-TERM`, waits for the server to exit,
    /// and returns whether it exited successfully.
    fn stop(self, signal: &str) -> bool {
        self.process.stop(signal)
    }
}

/// Replays the file `name` in `directory/recordings` and asserts that every turn reproduces its
/// effects. Returns the number of turns and whether the instance stopped by itself.
fn replay(directory: &Path, name: &str) -> (u64, bool) {
    let mut replay = Replay::new();
    replay.feed(&std::fs::read(directory.join("recordings").join(name)).unwrap());
    let (mut turns, mut stopped) = (0, false);
    while let Some(turn) = replay.next_turn().unwrap() {
        assert!(turn.matches_recording(), "{name}: {turn:?}");
        turns = turn.number;
        stopped |= turn.effects.iter().any(|effect| matches!(effect, Effect::Stop(_)));
    }
    assert_eq!(replay.bytes_left(), 0, "{name} ends within a record");
    if let Some(turn) = replay.unfinished_turn() {
        turns = turn.number;
    }
    (turns, stopped)
}

const SCRIPT: &str = "CREATE TABLE t (id INT PRIMARY KEY, v TEXT);\n\
                      INSERT INTO t VALUES (1, 'one'), (2, 'two');\n\
                      UPDATE t SET v = 'three' WHERE id = 2;\n\
                      SELECT id, v FROM t ORDER BY id;\n";

#[test]
fn each_server_run_replays_identically() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path());
    assert_eq!(server.admin(SCRIPT), "id,v\n1,one\n2,three\n");
    server.admin("CREATE USER ann WITH PASSWORD 'Secret-word1';");
    assert!(server.stop("-TERM"));
    let (turns, stopped) = replay(directory.path(), "basalt-0-001.flight");
    assert!(turns > 20 && stopped, "{turns} turns, stopped: {stopped}");

    // The second run recovers from disk and is killed, so its recording has no stop effect.
    let server = Server::start(directory.path());
    assert_eq!(server.admin("SELECT count(*) FROM t;"), "count\n2\n");
    assert!(!server.stop("-KILL"));
    let (turns, stopped) = replay(directory.path(), "basalt-0-002.flight");
    assert!(turns > 10 && !stopped, "{turns} turns, stopped: {stopped}");
}

#[test]
fn unusable_recording_directory_prevents_startup() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("recordings"), "a file").unwrap();
    let data = directory.path().join("data").display().to_string();
    let recordings = directory.path().join("recordings").display().to_string();
    let args = ["run", "--listen", ":0", "--data-dir", &data, "--record", &recordings];
    let output = basalt(&args).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let expected = format!("basalt: cannot record in directory {recordings}: ");
    assert!(!output.status.success() && stderr.contains(&expected), "{stderr}");
    assert!(!directory.path().join("data/admin.sock").exists());
}
