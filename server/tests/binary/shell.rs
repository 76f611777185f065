//! The SQL shell without a terminal: scripts, `--command`, authentication and TLS.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::demo::Demo;
use crate::process::{Process, admin, basalt, on_free_ports};

/// The outcome of a finished process.
#[derive(Debug)]
struct Output {
    success: bool,
    status: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Output {
    #[track_caller]
    fn ok(self) -> String {
        assert!(self.success, "{self:?}");
        self.stdout
    }

    #[track_caller]
    fn assert_error(&self, expected: &str) {
        assert!(!self.success && self.stderr.contains(expected), "{self:?}");
    }
}

fn run(command: &mut Command, stdin: &str) -> Output {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The process may exit before it has read everything.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Output {
        success: output.status.success(),
        status: output.status.code(),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

#[test]
fn the_demo_runs_commands_on_the_sample_data_and_exits() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let demo = |sql| run(&mut basalt(&["demo", "--nodes", "1", "--data-dir", path, "-c", sql]), "");
    let expected = r#"Table "public.customer"
 Column |  Type   | Nullable | Default
--------+---------+----------+---------
 c_w_id | integer | not null |
 c_id   | integer | not null |
 c_name | text    | not null |
Constraints:
    "customer_pkey" PRIMARY KEY (c_w_id, c_id)
Distributed by (c_w_id)

DELETE 3
"#;
    let output = demo("\\d customer\nDELETE FROM orders WHERE o_w_id = 1");
    assert_eq!(output.stderr, "");
    assert_eq!(output.ok(), expected);

    // A restart does not load the sample again, and a failed command sets the exit status.
    let output = demo("SELECT count(*) FROM orders; SELECT 1 / 0");
    output.assert_error("division by zero");
    assert_eq!(output.stdout, " count\n-------\n     9\n(1 row)\n\n");
}

#[test]
fn the_demo_runs_a_script_on_stdin_and_exits_like_psql() {
    let temporary = tempfile::tempdir().unwrap();
    let demo = |flags: &[&str], script| {
        let mut command = basalt(&["demo", "--nodes", "1", "--csv"]);
        let output = run(command.args(flags).env("TMPDIR", temporary.path()), script);
        (output.status.unwrap(), output.stdout)
    };
    let expect = |status, stdout: &str| (status, stdout.to_owned());
    assert_eq!(demo(&[], "SELECT count(*)\nFROM orders"), expect(0, "count\n12\n"));
    let failing = "SELECT 1 AS a; SELECT 1 / 0; SELECT 2 AS b;";
    assert_eq!(demo(&[], failing), expect(3, "a\n1\n"));
    assert_eq!(demo(&["--continue-on-error"], failing), expect(3, "a\n1\nb\n2\n"));
    assert_eq!(demo(&["-c", failing], ""), expect(1, "a\n1\n"));
    let disconnecting = "SELECT pg_terminate_backend(pg_backend_pid()); SELECT pg_sleep(60);";
    assert_eq!(demo(&["--continue-on-error"], disconnecting).0, 2);
    assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
}

#[test]
fn the_demo_reports_redundant_commands_and_the_loss_of_a_majority() {
    let mut demo = basalt(&["demo", "--topology", "arbiter", "--empty", "--continue-on-error"]);
    let script = r"\start dc1
        \kill dc2
        \stop dc2
        \kill dc3
        \start dc2";
    let expected = r"dc1 is already running
Killed dc2. \instances will show it as Offline in a few seconds.
dc2 is already stopped
Killed dc3. No majority is running in default_1, default_2.
Until you \start more instances, statements can fail and \instances can be out of date.
Started dc2. \instances will show it as Online in a few seconds.
";
    assert_eq!(run(&mut demo, script).stderr, expected);
}

#[test]
fn the_bank_check_fails_if_the_accounts_are_changed() {
    for (change, expected) in [
        ("balance = balance + 1 WHERE id = 1", "the total is 1,000,001 instead of 1,000,000"),
        ("transfers = transfers - 100 WHERE id = 1", "were acknowledged"),
    ] {
        let mut demo = basalt(&["demo", "--workload", "bank", "--rate", "50", "--nodes", "1"]);
        let output = run(&mut demo, &format!("\\bank\nUPDATE bank_account SET {change};\n\\bank"));
        assert!(output.stdout.contains("All checks passed"), "{output:?}");
        output.assert_error(expected);
        assert_eq!(output.status, Some(1));
    }
}

#[test]
fn the_demo_leaves_nothing_behind_if_it_or_its_parent_is_killed() {
    // The `exit` keeps the shell from replacing itself with the demo.
    for script in [r#"exec "$@""#, r#""$@"; exit"#] {
        let temporary = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh", env!("CARGO_BIN_EXE_basalt")]);
        command.args(["demo", "--no-shell", "--nodes", "1"]).env("TMPDIR", temporary.path());
        let mut process = Process::start(command.stdout(Stdio::piped()));
        process.wait_for_stdout("Ctrl-C stops");
        let has_files = || temporary.path().read_dir().unwrap().next().is_some();
        // The cleaner is found too, because it inherits the environment.
        let variable = format!("TMPDIR={}\0", temporary.path().display());
        let has_processes = || {
            std::fs::read_dir("/proc").unwrap().flatten().any(|process| {
                let environment = std::fs::read(process.path().join("environ"));
                String::from_utf8_lossy(&environment.unwrap_or_default()).contains(&variable)
            })
        };
        assert!(has_files() && has_processes());
        process.stop("-KILL");
        let start = Instant::now();
        while has_files() || has_processes() {
            assert!(start.elapsed() < Duration::from_secs(60), "something is left after {script}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn scripts_and_commands_run_over_a_url() {
    let directory = tempfile::tempdir().unwrap();
    let demo = Demo::start(directory.path());
    let url = demo.urls()[1];
    let sql = |flags: &[&str], stdin: &str| run(basalt(&["sql", url]).args(flags), stdin);

    let script = "CREATE TABLE t (id int PRIMARY KEY, v text);\nCREATE INDEX i ON t (v);\n\
                  DROP TABLE IF EXISTS u;\nINSERT INTO t VALUES (1, 'a;\nb');\n\
                  SELECT id,\n  oops FROM t;\nDROP TABLE t;";
    let output = sql(&[], script);
    assert_eq!(output.stdout, "CREATE TABLE\nCREATE INDEX\nDROP TABLE\nINSERT 0 1\n");
    output.assert_error("NOTICE:  table \"u\" does not exist");
    output.assert_error("LINE 2:   oops FROM t;\n          ^\n");
    sql(&["-c", "INSERT INTO t VALUES (1)", "-c", "DROP TABLE t"], "").assert_error("DETAIL:  Key");
    sql(&[], "DELETE FROM t\0 WHERE false;").assert_error("zero byte");

    let rows: String = (2..20_000).map(|id| format!("{id},x\n")).collect();
    assert_eq!(sql(&["-c", "COPY t FROM STDIN (FORMAT csv)"], &rows).ok(), "COPY 19998\n");
    sql(&["-c", "COPY t FROM STDIN (FORMAT csv)"], &format!("bad\n{rows}")).assert_error("ERROR");
    let copy_out = "COPY (SELECT * FROM t WHERE id > 1 ORDER BY id) TO STDOUT (FORMAT csv)";
    assert_eq!(sql(&["-c", copy_out], "").ok(), rows);
    assert_eq!(sql(&["--json", "-c", "SELECT 1 AS a"], "").ok(), "[{\"a\":\"1\"}]\n");

    for (command, expected) in [
        ("\\?", "\\timing"),
        ("\\d", " public | t    | table | admin\n(1 row)"),
        ("\\dt", " public | t    | table | admin\n(1 row)"),
        ("\\dv", "(0 rows)"),
        ("\\di", " t_pkey | index"),
        ("\\dn", " public |"),
        ("\\du", " admin "),
        ("\\d t", "Indexes:\n    CREATE INDEX i ON public.t USING btree (v)\nStored in the home"),
        ("\\x\nSELECT 1 AS a", "-[ RECORD 1 ]\na | 1\n"),
        ("\\timing on\nSELECT 1", "Time: "),
        ("SELECT 1;\n\\q\nSELECT 1 / 0;", "(1 row)"),
    ] {
        let output = sql(&["-c", command], "").ok();
        assert!(output.contains(expected), "{command}: {output}");
    }
    sql(&["-c", "\\d missing"], "").assert_error("relation \"missing\" does not exist");
    sql(&["-c", "\\nope"], "").assert_error("invalid command \\nope");

    let (password, address) = url["postgres://admin:".len()..].split_once('@').unwrap();
    let url = format!("postgres://admin@{address}");
    let login = |url: &str, password| run(basalt(&["sql", url]).env("PGPASSWORD", password), "");
    login(&url, password).ok();
    login(&url, "wrong").assert_error("password authentication failed");
    login(&format!("{url}?sslmode=require"), password).assert_error("does not support TLS");
}

#[test]
fn failures_lose_no_data_and_leak_no_password() {
    let directory = tempfile::tempdir().unwrap();
    let demo = Demo::start(directory.path());
    let url = demo.urls()[0];
    let sql = |flags: &[&str], stdin: &str| run(basalt(&["sql", url]).args(flags), stdin);
    let setup = "\\restrict key\nCREATE TABLE t (v text); INSERT INTO t VALUES ('kept');\n\\unrestrict key\n";
    sql(&[], setup).ok();

    // The data of a failed COPY is never run as SQL.
    for copy in [
        "COPY t FROM stdin;\nbad\0\nDELETE FROM t;\n\\.\n",
        "COPY missing FROM /* comment */ stdin;\nDELETE FROM t;\n\\.\n",
        "COPY t FROM stdin (FORMAT csv);\n\"a\n\\.\nDELETE FROM t;\n\"\n\\.\n",
    ] {
        sql(&["--continue-on-error"], copy).assert_error("ERROR");
        assert_eq!(sql(&["--csv", "-c", "SELECT v FROM t"], "").ok(), "v\nkept\n", "{copy}");
    }

    let full = std::fs::File::create("/dev/full").unwrap();
    let export = basalt(&["sql", url, "-c", "COPY t TO STDOUT"]).stdout(full).output().unwrap();
    assert!(!export.status.success(), "{export:?}");

    let json = sql(&["--json", "-c", "SELECT 1 AS a, 2 AS a"], "").ok();
    assert_eq!(json, "[{\"a\":\"1\",\"a_2\":\"2\"}]\n");
    sql(&["-c", "SELECT chr(27)::int"], "").assert_error("\\u{1b}");

    let password = url["postgres://admin:".len()..].split_once('@').unwrap().0;
    for arguments in [&["admin", url][..], &["sql", url, url]] {
        let output = run(&mut basalt(arguments), "");
        assert!(!output.success && !output.stderr.contains(password), "{output:?}");
    }
}

#[test]
fn tls_certificates_are_verified_on_request() {
    let certificates = concat!(env!("CARGO_MANIFEST_DIR"), "/../net/tests/certificates");
    let directory = tempfile::tempdir().unwrap();
    let mut flags = on_free_ports(directory.path());
    flags.extend(["--tls-cert".to_owned(), format!("{certificates}/one.pem")]);
    flags.extend(["--tls-key".to_owned(), format!("{certificates}/one.key")]);
    let (_server, _) = Process::listening(&flags);
    let socket = directory.path().join("data/admin.sock");
    let start = Instant::now();
    while !admin(&socket, "CREATE USER ann PASSWORD 'Secret-word1'").0 {
        assert!(start.elapsed() < Duration::from_secs(60), "the server did not start");
    }
    let query = "SELECT address FROM _pico_peer_address WHERE connection_type = 'pgproto'";
    let (_, output, errors) = admin(&socket, query);
    let address = output.lines().nth(1).expect(&errors);
    let connect = |parameters: &str| {
        let url = format!("postgres://ann:Secret-word1@{address}?{parameters}");
        run(&mut basalt(&["sql", &url, "--csv", "-c", "SELECT current_user AS u"]), "")
    };
    let verify = |ca| format!("sslmode=verify-full&sslrootcert={certificates}/{ca}.ca.pem");
    assert_eq!(connect("sslmode=require").ok(), "u\nann\n");
    assert_eq!(connect(&verify("one")).ok(), "u\nann\n");
    connect(&verify("other")).assert_error("invalid peer certificate");
}
