//! The SQL shell of `basalt sql`, `basalt admin` and `basalt demo`, modeled on psql.
//!
//! ```text
//!   terminal, stdin ──► input ──► statement ────► connection ──► format ──► stdout, stderr
//!   or --command          └─────► meta-command ──────┘
//! ```
//!
//! Each statement is sent as its own simple query. A script stops at its first error, and the exit
//! status is that of psql with `ON_ERROR_STOP` (PostgreSQL manual, "psql", "Exit Status"). The data
//! of `COPY FROM STDIN` follows the statement and ends with the line `\.`, as in the output of
//! pg_dump. With `--command`, the data is all of stdin instead.

mod connection;
mod connection_settings;
mod format;
mod input;
mod meta_commands;
mod progress;
mod transport;

use basalt_core::base::SqlState;
use std::io::{BufRead, Cursor, IsTerminal};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use basalt_core::pgwire::client::Reply;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, Tokenizer};

use crate::arguments::{AdminArguments, ShellArguments, SqlArguments};
use crate::{format_error_chain, print_stderr, print_stdout, write_stdout};
use connection::PasswordRequired;
pub use connection::{Connection, Patience, random_token};
pub use connection_settings::{Address, SslMode, Target};
use format::Format;
pub use format::text_table;
use input::{Buffer, Input, Item, Line, Terminal};
pub use input::{TerminalGuard, is_foreground_terminal};
pub use meta_commands::InstanceAction;
use meta_commands::Meta;
use progress::ProgressLine;
pub use transport::tls_config;

/// The exit status after a script or a `--command` has lost its connection.
const STATUS_CONNECTION_LOST: u8 = 2;
/// The exit status after an error in a script on stdin. An error in a `--command` gives 1.
const STATUS_SCRIPT_FAILED: u8 = 3;
const ONLY_IN_DEMO: &str = "this command is available only in basalt demo";

/// Runs `basalt sql`: connects to the given URL, prompting for a password if necessary, and runs
/// the SQL shell. Returns the process's exit status.
pub fn run_sql(arguments: &SqlArguments) -> Result<ExitCode> {
    let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let mut target = Target::from_url(&arguments.url, env)?;
    let connection = match Connection::open(target.clone()) {
        Err(error) if error.is::<PasswordRequired>() => {
            // The prompt uses the controlling terminal, so it also works with a script on stdin.
            let prompt = format!("Password for user {}: ", target.user);
            target.password = Some(rpassword::prompt_password(prompt).map_err(|_| error)?);
            Connection::open(target)?
        }
        connection => connection?,
    };
    run(connection, &arguments.shell)
}

/// Runs `basalt admin`: connects to an instance's admin socket as the superuser and runs the SQL
/// shell. Returns the process's exit status.
pub fn run_admin(arguments: &AdminArguments) -> Result<ExitCode> {
    // A connection error would quote the URL, which may contain a password.
    if arguments.socket.to_string_lossy().contains("://") {
        bail!("expected the path of an admin socket; use `basalt sql` to connect to a URL");
    }
    run(Connection::open(Target::admin(&arguments.socket))?, &arguments.shell)
}

fn run(connection: Connection, arguments: &ShellArguments) -> Result<ExitCode> {
    if arguments.command.is_empty() && std::io::stdin().is_terminal() {
        print_stdout(&format!(
            "Basalt {}. Type \\? for help, or \\q to quit.\n\n",
            env!("CARGO_PKG_VERSION")
        ));
    }
    Shell::new(connection, arguments).run()
}

/// A shell session and its settings.
pub struct Shell {
    connection: Connection,
    /// The `--command` arguments. If there are none, the shell reads stdin.
    commands: Vec<String>,
    continue_on_error: bool,
    format: Format,
    expanded: bool,
    timing: bool,
    /// Whether any statement or meta-command has failed.
    failed: bool,
    /// Whether a script has lost its connection.
    is_disconnected: bool,
    /// Set by SIGINT in an interactive session.
    interrupted: Arc<AtomicBool>,
    /// The instances that run in this process, if any.
    cluster: Option<Box<dyn ClusterControl>>,
}

/// The state of a [`ClusterControl`] after instances have been stopped or started.
pub struct Availability {
    /// The admin sockets of the instances that accept clients. There is at least one.
    pub sockets: Vec<PathBuf>,
    /// The names of the replica sets of which at most half of the members are running.
    pub sets_without_majority: Vec<String>,
}

/// A cluster in this process, which the shell can change.
pub trait ClusterControl: Send {
    /// Applies `action` to the instance or the data center `name`. Fails if the name is unknown,
    /// if the action would change nothing, or if no instance would be left for the shell.
    fn apply(&self, action: InstanceAction, name: &str) -> Result<Availability>;

    /// Starts the instances of a new replica set and returns its name, before they have joined.
    fn add_replica_set(&mut self) -> Result<String>;

    /// Checks the accounts of the bank workload and returns a report. Fails if a check has failed,
    /// if the accounts cannot be read, or if `interrupted` becomes true.
    fn check_bank(&self, interrupted: &AtomicBool) -> Result<String>;
}

impl Shell {
    pub fn new(connection: Connection, arguments: &ShellArguments) -> Shell {
        let format = match arguments {
            ShellArguments { json: true, .. } => Format::Json,
            ShellArguments { csv: true, .. } => Format::Csv,
            _ => Format::Table,
        };
        Shell {
            connection,
            commands: arguments.command.clone(),
            continue_on_error: arguments.continue_on_error,
            format,
            expanded: false,
            timing: false,
            failed: false,
            is_disconnected: false,
            interrupted: Arc::default(),
            cluster: None,
        }
    }

    /// Enables the meta-commands that control `cluster`.
    pub fn with_cluster(self, cluster: impl ClusterControl + 'static) -> Shell {
        Shell { cluster: Some(Box::new(cluster)), ..self }
    }

    /// Runs the commands, the script on stdin or an interactive session, and returns the exit
    /// status. Fails if the input is unreadable or an interactive session cannot reconnect.
    pub fn run(mut self) -> Result<ExitCode> {
        for notice in self.connection.login_notices() {
            print_stderr(&format::report(notice, ""));
        }
        if !self.commands.is_empty() {
            for command in self.commands.clone() {
                if self.run_input(Input::Script(Box::new(Cursor::new(command))))?.is_break() {
                    break;
                }
            }
        } else if std::io::stdin().is_terminal() {
            signal_hook::flag::register(signal_hook::consts::SIGINT, self.interrupted.clone())?;
            let _ = self.run_input(Input::Terminal(Box::new(Terminal::open()?)))?;
            return Ok(ExitCode::SUCCESS);
        } else {
            let script = encoding_rs_io::DecodeReaderBytesBuilder::new()
                .utf8_passthru(true)
                .strip_bom(true)
                .build(std::io::stdin().lock());
            let _ = self.run_input(Input::Script(Box::new(std::io::BufReader::new(script))))?;
        }
        Ok(if self.is_disconnected {
            STATUS_CONNECTION_LOST.into()
        } else if !self.failed {
            ExitCode::SUCCESS
        } else if self.commands.is_empty() {
            STATUS_SCRIPT_FAILED.into()
        } else {
            ExitCode::FAILURE
        })
    }

    /// Reads statements and meta-commands from `input` and runs them until the input ends. Returns
    /// `Break` if the shell should exit without running further input.
    fn run_input(&mut self, mut input: Input) -> Result<ControlFlow<()>> {
        let is_interactive = matches!(input, Input::Terminal(_));
        let mut buffer = Buffer::default();
        loop {
            let is_first_line = is_interactive && buffer.is_empty();
            let items = match input.read_line(&self.prompt(is_first_line))? {
                Line::Text(line) => match line.trim().trim_end_matches(';') {
                    "quit" | "exit" if is_first_line => vec![Item::Meta("\\q".to_owned())],
                    "help" if is_first_line => vec![Item::Meta("\\?".to_owned())],
                    _ => buffer.push(&line),
                },
                Line::Interrupted => {
                    buffer = Buffer::default();
                    continue;
                }
                // Ctrl-D discards an unfinished statement, but a script may omit the last
                // semicolon.
                Line::End if is_interactive => return Ok(ControlFlow::Break(())),
                Line::End => return self.run_items(buffer.finish(), &mut input),
            };
            if self.run_items(items, &mut input)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }

    fn run_items(
        &mut self,
        items: impl IntoIterator<Item = Item>,
        input: &mut Input,
    ) -> Result<ControlFlow<()>> {
        for item in items {
            if let Input::Terminal(terminal) = input {
                let (Item::Statement(text) | Item::Meta(text)) = &item;
                terminal.add_history(text);
            }
            let succeeded = match item {
                Item::Statement(sql) => self.run_statement(&sql, input)?,
                Item::Meta(line) => match Meta::parse(&line) {
                    Ok(Meta::Quit) => return Ok(ControlFlow::Break(())),
                    Ok(Meta::List(sql)) => self.run_statement(&sql, input)?,
                    meta => meta
                        .and_then(|meta| self.run_meta(meta))
                        .inspect_err(|error| {
                            print_stderr(&format!("{}\n", format_error_chain(error)))
                        })
                        .is_ok(),
                },
            };
            self.failed |= !succeeded;
            match input {
                _ if self.is_disconnected => return Ok(ControlFlow::Break(())),
                _ if succeeded || self.continue_on_error => {}
                Input::Script(_) => return Ok(ControlFlow::Break(())),
                // Pasted statements are a script too: the rest may depend on the failed one.
                Input::Terminal(terminal) => {
                    terminal.discard_pending();
                    break;
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns a prompt in psql's default format, such as `basalt=*#`. Unless `is_first_line` is
    /// set, `-` replaces `=` to show that a statement is being continued.
    fn prompt(&self, is_first_line: bool) -> String {
        let line = if is_first_line { '=' } else { '-' };
        let transaction = match self.connection.status() {
            b'T' => "*",
            b'E' => "!",
            _ => "",
        };
        let role = if self.connection.is_superuser() { '#' } else { '>' };
        // An admin socket names no database.
        let database = Some(&*self.connection.target().database).filter(|name| !name.is_empty());
        format!("{}{line}{transaction}{role} ", database.unwrap_or("basalt"))
    }

    /// Runs the statement `sql`, prints its outcome and returns whether it succeeded. Data for
    /// `COPY FROM STDIN` comes from `input`, or directly from stdin under `--command`.
    fn run_statement(&mut self, sql: &str, input: &mut Input) -> Result<bool> {
        let is_inline = self.commands.is_empty();
        let (mut copy_started, mut copy_ended) = (false, false);
        let mut copy_source = std::iter::from_fn(|| {
            let is_first = !std::mem::replace(&mut copy_started, true);
            if is_first && matches!(input, Input::Terminal(_)) {
                print_stdout("Enter the data, and end it with \\. on a line by itself.\n");
            }
            let data = if is_inline { read_copy_line(input) } else { read_stdin_chunk() };
            copy_ended = matches!(data, Ok(None));
            data.transpose()
        });
        self.interrupted.store(false, Ordering::Relaxed);
        let start = Instant::now();
        let progress = ProgressLine::start(&self.connection, sql);
        let reply = self.connection.query(sql, &mut copy_source, &self.interrupted);
        drop(progress);
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) if matches!(input, Input::Script(_)) => {
                print_stderr(&format!("basalt: {}\n", format_error_chain(&error)));
                self.is_disconnected = true;
                return Ok(false);
            }
            Err(error) => return self.reconnect(&error).map(|()| false),
        };
        let elapsed_ms = start.elapsed().as_secs_f64() * 1e3;
        self.print(&reply, sql).context("cannot write the result")?;
        if self.timing {
            print_stdout(&format!("Time: {elapsed_ms:.3} ms\n"));
        }
        // The data of a failed COPY must not run as SQL. If the end marker was read, it may have
        // been a line of a quoted CSV field, so the position of the next statement is unknown.
        let continues_script = self.continue_on_error && matches!(input, Input::Script(_));
        if let Some(error) = reply.error.as_ref().filter(|_| continues_script && is_inline) {
            if copy_ended && error.code() == SqlState::BadCopyFileFormat.code() {
                bail!("cannot continue after malformed COPY data");
            }
            if !copy_ended && (copy_started || is_copy_from_stdin(sql)) {
                input.skip_copy_data()?;
            }
        }
        Ok(reply.error.is_none())
    }

    fn reconnect(&mut self, error: &anyhow::Error) -> Result<()> {
        print_stderr(&format!("{}\n", format_error_chain(error)));
        let target = self.connection.target().clone();
        self.connection = Connection::open(target).context("cannot reconnect")?;
        print_stderr("Reconnected in a new session. The last statement may or may not have run.\n");
        Ok(())
    }

    fn print(&self, reply: &Reply, sql: &str) -> std::io::Result<()> {
        for notice in &reply.notices {
            print_stderr(&format::report(notice, sql));
        }
        let format = match self.format {
            Format::Table if self.expanded => Format::Expanded,
            format => format,
        };
        for result in &reply.results {
            match &result.copy_out {
                Some(chunks) => write_stdout(&chunks.concat())?,
                None => write_stdout(format::result(result, format).as_bytes())?,
            }
        }
        if let Some(error) = &reply.error {
            print_stderr(&format::report(error, sql));
        }
        for (channel, payload) in &reply.notifications {
            print_stderr(&format!(
                "Notification on channel {channel:?} with payload {payload:?}.\n"
            ));
        }
        Ok(())
    }

    /// Stops or starts the instances called `name`, and leaves the session's instance if it stops.
    fn control(&mut self, action: InstanceAction, name: &str) -> Result<()> {
        let Availability { sockets, sets_without_majority } =
            self.cluster.as_ref().context(ONLY_IN_DEMO)?.apply(action, name)?;
        let (verb, state) = match action {
            InstanceAction::Stop => ("Stopped", "Offline"),
            InstanceAction::Kill => ("Killed", "Offline"),
            InstanceAction::Start => ("Started", "Online"),
        };
        if sets_without_majority.is_empty() {
            print_stderr(&format!(
                "{verb} {name}. \\instances will show it as {state} in a few seconds.\n"
            ));
        } else {
            // The ring records the states of the instances, and may have lost its quorum too.
            print_stderr(&format!(
                "{verb} {name}. No majority is running in {}.\n\
                 Until you \\start more instances, statements can fail and \\instances can be \
                 out of date.\n",
                sets_without_majority.join(", ")
            ));
        }
        let mut targets = sockets.iter().map(|socket| Target::admin(socket));
        if !targets.clone().any(|target| target.address == self.connection.target().address) {
            self.connection = Connection::open(targets.next().context("no instance is running")?)?;
            print_stderr("Connected to another instance in a new session.\n");
        }
        Ok(())
    }

    fn run_meta(&mut self, meta: Meta) -> Result<()> {
        let set = |name: &str, setting: &mut bool, value: Option<bool>| {
            *setting = value.unwrap_or(!*setting);
            print_stdout(&format!("{name} is {}.\n", if *setting { "on" } else { "off" }));
        };
        match meta {
            Meta::Help => {
                let extra = if self.cluster.is_some() { meta_commands::DEMO_HELP } else { "" };
                print_stdout(&format!("{}{extra}", meta_commands::HELP));
            }
            Meta::Control(action, name) => self.control(action, &name)?,
            Meta::AddReplicaSet => {
                let name = self.cluster.as_mut().context(ONLY_IN_DEMO)?.add_replica_set()?;
                print_stderr(&format!("Started {name}. It receives buckets once it has joined.\n"));
            }
            Meta::CheckBank => {
                self.interrupted.store(false, Ordering::Relaxed);
                let cluster = self.cluster.as_ref().context(ONLY_IN_DEMO)?;
                print_stdout(&cluster.check_bank(&self.interrupted)?);
            }
            Meta::Restrict => {}
            Meta::Timing(value) => set("Timing", &mut self.timing, value),
            Meta::Expanded(_) if self.format != Format::Table => {
                bail!("\\x cannot be used with --json or --csv")
            }
            Meta::Expanded(value) => set("Expanded display", &mut self.expanded, value),
            Meta::Describe(name) => {
                print_stdout(&meta_commands::describe(&mut self.connection, &name)?)
            }
            Meta::Quit | Meta::List(_) => unreachable!("handled by run_items"),
        }
        Ok(())
    }
}

/// Reads a line of inline COPY data. Returns `None` at the end of the data.
fn read_copy_line(input: &mut Input) -> Result<Option<Vec<u8>>> {
    match input.read_line(">> ")? {
        Line::Text(line) if line.trim_end_matches(['\r', '\n']) == "\\." => Ok(None),
        Line::Text(line) => Ok(Some(line.into_bytes())),
        Line::Interrupted => bail!("canceled by user"),
        Line::End if matches!(input, Input::Terminal(_)) => Ok(None),
        // The script may have been truncated, so loading a part of the data would be wrong.
        Line::End => bail!("missing end-of-data marker \\."),
    }
}

/// Reads raw COPY data from stdin. Returns `None` at the end of the file.
fn read_stdin_chunk() -> Result<Option<Vec<u8>>> {
    let mut stdin = std::io::stdin().lock();
    let chunk = stdin.fill_buf()?.to_vec();
    stdin.consume(chunk.len());
    Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
}

/// Returns whether `sql` is a `COPY ... FROM STDIN` statement, which is followed by data. It looks
/// only at the tokens, because the statement may have failed to parse.
fn is_copy_from_stdin(sql: &str) -> bool {
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, sql).tokenize().unwrap_or_default();
    let keywords: Vec<Keyword> = tokens
        .iter()
        .filter(|token| !matches!(token, Token::Whitespace(_)))
        .map(|token| match token {
            Token::Word(word) => word.keyword,
            _ => Keyword::NoKeyword,
        })
        .collect();
    keywords.first() == Some(&Keyword::COPY)
        && keywords.windows(2).any(|pair| pair == [Keyword::FROM, Keyword::STDIN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_from_stdin_is_recognized() {
        for (sql, expected) in [
            ("COPY public.t (a) FROM stdin;", true),
            ("copy t from\n  stdin with (format csv)", true),
            ("COPY t FROM /* comment */ stdin", true),
            ("COPY t TO STDOUT", false),
            ("COPY (SELECT 'from stdin') TO STDOUT", false),
            ("INSERT INTO t VALUES ('copy from stdin')", false),
        ] {
            assert_eq!(is_copy_from_stdin(sql), expected, "{sql}");
        }
    }
}
