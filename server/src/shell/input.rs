//! The shell's input: lines from a terminal or a script, assembled into statements.

#![allow(unsafe_code, reason = "signals are handled through libc")]

use std::collections::VecDeque;
use std::io::{BufRead, IsTerminal};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use basalt_core::parser::StatementSplitter;
use rustix::termios::{self, OptionalActions, Termios};
use rustyline::error::ReadlineError;
use rustyline::{Config, DefaultEditor};

use crate::print_stdout;

const HISTORY_FILE: &str = ".basalt_history";
const HISTORY_ENTRIES_MAX: usize = 1_000;

/// The result of reading a line.
pub enum Line {
    /// A line, including its line break if it has one.
    Text(String),
    /// The user pressed Ctrl-C.
    Interrupted,
    End,
}

/// A source of lines.
pub enum Input {
    Terminal(Box<Terminal>),
    Script(Box<dyn BufRead>),
}

impl Input {
    /// Reads the next line of input, or reports Ctrl-C or the end of the input. `prompt` is shown
    /// only on a terminal.
    pub fn read_line(&mut self, prompt: &str) -> Result<Line> {
        let line = match self {
            Input::Terminal(terminal) => terminal.read_line(prompt)?,
            Input::Script(script) => {
                let mut line = String::new();
                match script.read_line(&mut line).context("cannot read the script")? {
                    0 => Line::End,
                    _ => Line::Text(line),
                }
            }
        };
        // The protocol terminates strings with a zero byte, which would truncate the statement.
        let has_zero = matches!(&line, Line::Text(text) if text.contains('\0'));
        ensure!(!has_zero, "the input contains a zero byte");
        Ok(line)
    }

    /// Discards the lines of a script up to and including `\.`, whatever their encoding.
    pub fn skip_copy_data(&mut self) -> Result<()> {
        let Input::Script(script) = self else { return Ok(()) };
        for line in script.split(b'\n') {
            if matches!(&line.context("cannot read the script")?[..], b"\\." | b"\\.\r") {
                break;
            }
        }
        Ok(())
    }
}

/// A line editor with a history that persists in the home directory.
pub struct Terminal {
    editor: DefaultEditor,
    history_file: Option<PathBuf>,
    /// The unread lines of a multi-line paste or history entry.
    pending: VecDeque<String>,
}

impl Terminal {
    pub fn open() -> Result<Terminal> {
        let config = Config::builder().max_history_size(HISTORY_ENTRIES_MAX)?.build();
        let mut editor = preserving_sigint_handler(|| DefaultEditor::with_config(config))
            .context("cannot use the terminal")?;
        let history_file = std::env::home_dir().map(|home| home.join(HISTORY_FILE));
        if let Some(file) = &history_file {
            // The shell is usable without a history, and the file is missing on the first run.
            let _ = editor.load_history(file);
        }
        Ok(Terminal { editor, history_file, pending: VecDeque::new() })
    }

    fn read_line(&mut self, prompt: &str) -> Result<Line> {
        if self.pending.is_empty() {
            match self.editor.readline(prompt) {
                Ok(text) => {
                    let lines = text.strip_suffix('\n').unwrap_or(&text).split('\n');
                    self.pending.extend(lines.map(|line| format!("{line}\n")));
                }
                Err(ReadlineError::Interrupted) => return Ok(Line::Interrupted),
                Err(ReadlineError::Eof) => return Ok(Line::End),
                Err(error) => return Err(error).context("cannot read from the terminal"),
            }
        }
        Ok(self.pending.pop_front().map_or(Line::End, Line::Text))
    }

    /// Discards the rest of a multi-line paste.
    pub fn discard_pending(&mut self) {
        self.pending.clear();
    }

    /// Adds an entry to the history, unless it may contain a password.
    pub fn add_history(&mut self, entry: &str) {
        let lowercase = entry.to_ascii_lowercase();
        if ["password", "postgres://", "postgresql://"].iter().any(|word| lowercase.contains(word))
        {
            return;
        }
        let _ = self.editor.add_history_entry(entry);
        if let Some(file) = &self.history_file {
            let _ = self.editor.append_history(file);
        }
    }
}

/// Calls `create` and then reinstalls the previous SIGINT handler. rustyline replaces the handler
/// for as long as an editor exists, which would keep Ctrl-C from canceling a statement. The editor
/// does not need the signal, because it reads Ctrl-C as a key.
fn preserving_sigint_handler<T>(create: impl FnOnce() -> T) -> T {
    let mut handler = std::mem::MaybeUninit::uninit();
    // SAFETY: with a null action, sigaction only writes the current action to `handler`.
    let status = unsafe { libc::sigaction(libc::SIGINT, std::ptr::null(), handler.as_mut_ptr()) };
    assert_eq!(status, 0, "SIGINT is a valid signal");
    let created = create();
    // SAFETY: the call above initialized `handler` with an action that was already installed.
    unsafe { libc::sigaction(libc::SIGINT, handler.as_ptr(), std::ptr::null_mut()) };
    created
}

/// Returns whether stdin is a terminal that can be read. A background job that read from its
/// terminal would be suspended.
pub fn is_foreground_terminal() -> bool {
    let stdin = std::io::stdin();
    let is_background =
        termios::tcgetpgrp(&stdin).is_ok_and(|group| group != rustix::process::getpgrp());
    stdin.is_terminal() && !is_background
}

/// A guard that restores the terminal's settings when dropped. It is needed if the process may exit
/// while the line editor, on another thread, has the terminal in raw mode.
pub struct TerminalGuard(Option<Termios>);

impl TerminalGuard {
    pub fn new() -> TerminalGuard {
        TerminalGuard(termios::tcgetattr(std::io::stdin()).ok())
    }
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        const DISABLE_BRACKETED_PASTE: &str = "\x1b[?2004l";
        if let Some(settings) = &self.0 {
            let _ = termios::tcsetattr(std::io::stdin(), OptionalActions::Now, settings);
        }
        if std::io::stdout().is_terminal() {
            print_stdout(DISABLE_BRACKETED_PASTE);
        }
    }
}

/// A unit of input for the shell to run.
#[derive(PartialEq, Eq, Debug)]
pub enum Item {
    Statement(String),
    /// A meta-command with its arguments, including the backslash.
    Meta(String),
}

/// A buffer that assembles lines into items. It finds the end of a statement with the server's own
/// splitter, so the two always agree about quotes, comments and function bodies.
#[derive(Default)]
pub struct Buffer {
    /// The text after the last complete statement.
    text: String,
}

impl Buffer {
    /// Appends an input `line` and returns the SQL statements or the meta-command that it
    /// completes, if any.
    pub fn push(&mut self, line: &str) -> Vec<Item> {
        // A meta-command may interrupt a statement, but not a quoted string or a comment.
        if line.trim_start().starts_with('\\') && !self.is_in_quotes() {
            return vec![Item::Meta(line.trim().to_owned())];
        }
        self.text.push_str(line);
        // Rescanning at every line would make a long INSERT take quadratic time.
        if !line.contains(';') {
            return Vec::new();
        }
        let mut items = Vec::new();
        let mut consumed = 0;
        for piece in StatementSplitter::new(&self.text).take_while(|piece| piece.has_semicolon) {
            items.push(Item::Statement(self.text[piece.range.start..piece.end].to_owned()));
            consumed = piece.end;
        }
        self.text.drain(..consumed);
        if self.text.trim_start().starts_with('\\') {
            items.push(Item::Meta(std::mem::take(&mut self.text).trim().to_owned()));
        }
        items
    }

    /// Returns whether the buffer holds only whitespace and comments.
    pub fn is_empty(&self) -> bool {
        StatementSplitter::new(&self.text).next().is_none()
    }

    /// Ends the input and returns the buffered final statement, which lacks a semicolon, or `None`
    /// if no statement is left.
    pub fn finish(self) -> Option<Item> {
        let piece = StatementSplitter::new(&self.text).next()?;
        Some(Item::Statement(self.text[piece.range].to_owned()))
    }

    /// Returns whether a semicolon at this point would fail to end the statement.
    fn is_in_quotes(&self) -> bool {
        StatementSplitter::new(&format!("{};", self.text)).any(|piece| !piece.has_semicolon)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn items(script: &str) -> Vec<Item> {
        let mut buffer = Buffer::default();
        let mut items: Vec<_> =
            script.split_inclusive('\n').flat_map(|line| buffer.push(line)).collect();
        items.extend(buffer.finish());
        items
    }

    #[test]
    fn a_backslash_starts_a_meta_command_only_outside_quotes() {
        let sql = |text: &str| Item::Statement(text.to_owned());
        let meta = |text: &str| Item::Meta(text.to_owned());
        assert_eq!(items("-- a;\n\\d t\na; \\x\n"), [meta("\\d t"), sql("a;"), meta("\\x")]);
        assert_eq!(items("a\n\\x\nb;c -- d"), [meta("\\x"), sql("a\nb;"), sql("c")]);
        assert_eq!(items("a '\n\\q;\n';"), [sql("a '\n\\q;\n';")]);
        assert_eq!(items("/*\n\\q\n*/ a;"), [sql("a;")]);
    }

    proptest! {
        #[test]
        fn splitting_by_line_matches_splitting_the_whole_script(script in "[a;'$/*\n\"üe -]{0,40}") {
            let expected = StatementSplitter::new(&script).map(|piece| {
                let end = if piece.has_semicolon { piece.end } else { piece.range.end };
                Item::Statement(script[piece.range.start..end].to_owned())
            });
            prop_assert_eq!(items(&script), expected.collect::<Vec<_>>());
        }
    }
}
