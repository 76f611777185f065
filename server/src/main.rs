//! `basalt`: the production server and its administration commands.
//!
//! ```text
//!   arguments ─▶ settings (flag > -c > environment > file > default) ─▶ ServerOptions
//!                                                                         │
//!   instances: one Config, data directory and thread per core ◀───────────┘
//!   run: start the instances, wait for a signal or for one to stop, stop the rest
//! ```
//! Every fatal error during startup or operation is reported as one line on stderr and a nonzero
//! exit status.

mod advise;
mod allocator;
mod arguments;
mod audit;
mod backup;
mod bench;
mod debug_bundle;
mod demo;
mod hba;
mod instance_options;
mod local_instances;
mod logging;
mod machine;
mod membership;
mod offline;
mod peer_failover;
mod plugin;
mod process;
mod provision;
mod reload;
mod run;
mod secret;
mod settings;
mod shell;
mod status;
mod tls;
mod upgrade;

use std::io::Write;
use std::process::ExitCode;

use arguments::{Arguments, Command, ConfigCommand, DebugCommand};
use clap::CommandFactory;

/// Installs a panic hook that aborts the process. After a panic, in-memory state cannot be trusted,
/// so the server must restart and recover from disk. Unwinding would leave the other threads
/// serving requests. The LDAP thread is exempt, because it has no such state and its library panics
/// on malformed responses.
fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if std::thread::current().name() != Some(basalt_net::tokio_platform::ldap::THREAD_NAME) {
            std::process::abort();
        }
    }));
}

fn main() -> ExitCode {
    abort_on_panic();
    let command = match Arguments::parse_or_report() {
        Ok(arguments) => arguments.command,
        Err(status) => return status,
    };
    match execute(command) {
        Ok(status) => status,
        Err(error) => {
            print_stderr(&format!("basalt: {}\n", one_line(&format_error_chain(&error))));
            ExitCode::FAILURE
        }
    }
}

fn execute(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(arguments) => run::run(|| arguments.sources()?.resolve()),
        Command::Provision(arguments) => provision::run(&arguments),
        Command::Sql(arguments) => shell::run_sql(&arguments),
        Command::Admin(arguments) => shell::run_admin(&arguments),
        Command::Status(arguments) => status::run(&arguments.cluster),
        Command::Expel(arguments) => membership::expel(&arguments),
        Command::Promote(arguments) => membership::promote(arguments),
        Command::Move(arguments) => membership::move_buckets(arguments),
        Command::SetWeight(arguments) => membership::set_weight(arguments),
        Command::Recover(arguments) => membership::recover(&arguments),
        Command::Detach(arguments) => offline::detach(&arguments),
        Command::Verify(arguments) => match &arguments.data_dir {
            Some(data_dir) => offline::verify(data_dir),
            None => membership::verify(&arguments.cluster),
        },
        Command::Debug(DebugCommand::Bundle(arguments)) => debug_bundle::run(&arguments),
        Command::Upgrade(command) => upgrade::run(&command),
        Command::Migrate(arguments) => backup::run_migrate(&arguments),
        Command::Backup(arguments) => backup::run_backup(arguments),
        Command::Restore(arguments) => backup::run_restore(arguments),
        Command::Advise(arguments) => advise::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Plugin(command) => plugin::run(command),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Completions { shell } => {
            // The generator panics if it cannot write, for example to a closed pipe.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "basalt", &mut script);
            write_stdout(&script)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Version => {
            print_stdout(&format!("basalt {}\n", env!("CARGO_PKG_VERSION")));
            Ok(ExitCode::SUCCESS)
        }
        Command::Config(ConfigCommand::Default) => {
            print_stdout(&settings::default_file());
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Writes `text` to stdout and flushes it. Errors such as a closed pipe are ignored.
fn print_stdout(text: &str) {
    let _ = write_stdout(text.as_bytes());
}

/// Writes raw bytes to stdout and flushes them.
fn write_stdout(bytes: &[u8]) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush())
}

/// Writes `text` to stderr, ignoring errors.
fn print_stderr(text: &str) {
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}

/// Formats an error and its causes, separated by colons. A cause is skipped if the text already
/// ends with it.
fn format_error_chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text.push_str(if text.is_empty() { "" } else { ": " });
            text.push_str(&cause);
        }
    }
    text
}

/// Joins the lines of `text` with spaces, because log collectors treat each line as a separate
/// record.
fn one_line(text: &str) -> String {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;

    #[test]
    fn each_cause_is_named_once() {
        let refused = || std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let address = "n1:3301".to_owned();
        let named =
            basalt_net::peer_client::PeerClientError::Connect { address, source: refused() };
        assert_eq!(
            format_error_chain(&named.into()),
            "cannot connect to n1:3301: connection refused"
        );
        let context = Err::<(), _>(refused()).context("no answer").unwrap_err();
        assert_eq!(format_error_chain(&context), "no answer: connection refused");
    }
}
