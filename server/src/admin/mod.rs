//! `basalt admin`: SQL as the superuser, typed by a person or read from a script.
//!
//! A statement ends at its `;`, on whatever line that is. In a script every statement runs, and the
//! status tells whether one failed. The data of `COPY … FROM STDIN` follow it, up to a line `\.`, as in a dump.

mod client;
mod format;
mod statements;

use std::io::{IsTerminal, Read};
use std::process::ExitCode;

use anyhow::{Context, Result};
use rustyline::error::ReadlineError;

use crate::arguments::AdminArguments;
use crate::{print_stderr, print_stdout, write_stdout};
pub use client::Client;
use client::Results;
use format::Format;
use statements::Statements;

const PROMPT: &str = "basalt=# ";
const PROMPT_WITHIN: &str = "basalt-# ";
const PROMPT_DATA: &str = ">> ";

/// Runs the console until its input ends.
pub fn run(arguments: &AdminArguments) -> Result<ExitCode> {
    let format = match (arguments.json, arguments.csv) {
        (true, _) => Format::Json,
        (_, true) => Format::Csv,
        _ => Format::Table,
    };
    let client = Client::connect(&arguments.socket)?;
    for notice in &client.greeting {
        print_stderr(&format!("{notice}\n"));
    }
    let mut console = Console { client, format, failed: false };
    if std::io::stdin().is_terminal() {
        console.interactive()?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut script = String::new();
    std::io::stdin().read_to_string(&mut script).context("cannot read the script")?;
    console.script(&script)?;
    Ok(if console.failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

struct Console {
    client: Client,
    format: Format,
    /// Whether any statement failed.
    failed: bool,
}

impl Console {
    fn script(&mut self, script: &str) -> Result<()> {
        let mut statements = Statements::default();
        statements.push(script);
        while let Some(statement) = statements.next_statement() {
            let results = self.run(&statement, &mut statements.data())?;
            if results.error.is_some() && !results.took_data && is_copy_from(&statement) {
                // They are no statements.
                statements.skip_data();
            }
        }
        // The last statement may lack its semicolon.
        let rest = statements.take_rest();
        if !rest.trim().is_empty() {
            self.run(&rest, &mut std::iter::empty())?;
        }
        Ok(())
    }

    fn interactive(&mut self) -> Result<()> {
        let version = env!("CARGO_PKG_VERSION");
        print_stdout(&format!("basalt {version}. End statements with ; and leave with \\q.\n"));
        let mut editor = rustyline::DefaultEditor::new().context("cannot use the terminal")?;
        let mut statements = Statements::default();
        loop {
            let prompt = if statements.is_within() { PROMPT_WITHIN } else { PROMPT };
            let line = match editor.readline(prompt) {
                Ok(line) => line,
                // Forgets what was typed, as psql does.
                Err(ReadlineError::Interrupted) => {
                    statements = Statements::default();
                    continue;
                }
                Err(ReadlineError::Eof) => return Ok(()),
                Err(error) => return Err(error).context("cannot read the terminal"),
            };
            if !statements.is_within() && matches!(line.trim(), "\\q" | "quit" | "exit") {
                return Ok(());
            }
            statements.push(&line);
            statements.push("\n");
            while let Some(statement) = statements.next_statement() {
                let _ = editor.add_history_entry(statement.trim());
                let line = || editor.readline(PROMPT_DATA).ok().map(|line| line + "\n");
                self.run(&statement, &mut std::iter::from_fn(line))?;
            }
        }
    }

    /// Runs one statement, which may take `data`, and prints its results. An error means that the connection is lost.
    fn run(&mut self, statement: &str, data: &mut dyn Iterator<Item = String>) -> Result<Results> {
        let results = self.client.query(statement.trim(), data)?;
        for notice in &results.notices {
            print_stderr(&format!("{notice}\n"));
        }
        for result in &results.complete {
            match &result.copied {
                Some(copied) => write_stdout(copied),
                None => print_stdout(&format::render(result, self.format)),
            }
        }
        if let Some(error) = &results.error {
            self.failed = true;
            print_stderr(&format!("{error}\n"));
        }
        Ok(results)
    }
}

/// Whether data follow a statement, as in a dump. Comments may stand before it.
fn is_copy_from(statement: &str) -> bool {
    let statement = statement.to_ascii_lowercase();
    let mut lines = statement.lines().map(str::trim);
    lines
        .find(|line| !line.is_empty() && !line.starts_with("--"))
        .is_some_and(|line| line.starts_with("copy") && statement.contains("from stdin"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_known_by_its_words() {
        for (statement, expected) in [
            ("--\n-- Data for t\n--\n\nCOPY public.t (a) FROM stdin", true),
            ("copy t from stdin with (format csv)", true),
            ("COPY t TO STDOUT", false),
            ("-- COPY t FROM stdin\nINSERT INTO t VALUES ('from stdin')", false),
        ] {
            assert_eq!(is_copy_from(statement), expected, "{statement}");
        }
    }
}
