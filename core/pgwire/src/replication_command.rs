//! The commands of the replication protocol, which a connection with `replication=database` sends
//! as simple queries, mixed with SQL.
//!
//! As in PostgreSQL, their keywords are case-insensitive, and unquoted names are folded to lower
//! case.
//!
//! Source: PostgreSQL 15 manual, section 55.4, and PostgreSQL 18 for `ALTER_REPLICATION_SLOT`.

use basalt_base::limits::NAME_BYTES_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};

/// An option of a command or an output plugin: its name, and its value unless that is omitted.
pub type CommandOption = (String, Option<String>);

/// A replication command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    IdentifySystem,
    CreateSlot {
        name: String,
        is_temporary: bool,
        plugin: String,
        snapshot: SnapshotAction,
    },
    /// A change of the options `two_phase` and `failover`, neither of which affects a slot.
    AlterSlot {
        name: String,
    },
    /// With `waits`, the command waits until the slot is no longer in use.
    DropSlot {
        name: String,
        waits: bool,
    },
    Start {
        slot: String,
        lsn: u64,
        options: Vec<CommandOption>,
    },
}

/// The use of the snapshot that corresponds to the start of a new slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotAction {
    /// Other connections can import it until this one sends its next command.
    Export,
    /// The current transaction reads it.
    Use,
    Nothing,
}

/// The commands that only physical replication uses.
const PHYSICAL_COMMANDS: [&str; 3] = ["base_backup", "read_replication_slot", "timeline_history"];

impl Command {
    /// Parses `text`. Returns `None` if it does not start with the name of a replication command.
    ///
    /// # Errors
    /// `42601` for invalid syntax, and `0A000` for physical replication.
    pub fn parse(text: &str) -> SqlResult<Option<Command>> {
        let words = &mut Words { rest: text };
        let command = match &*words.word().unwrap_or_default() {
            "identify_system" => Command::IdentifySystem,
            "create_replication_slot" => create_slot(words)?,
            "alter_replication_slot" => {
                let name = words.name()?;
                for (option, _) in words.options()? {
                    check_slot_option(&option)?;
                }
                Command::AlterSlot { name }
            }
            "drop_replication_slot" => {
                Command::DropSlot { name: words.name()?, waits: words.keyword("wait") }
            }
            "start_replication" => {
                let slot = words.keyword("slot").then(|| words.name()).transpose()?;
                let slot = slot.filter(|_| words.keyword("logical")).ok_or_else(physical)?;
                Command::Start { slot, lsn: words.lsn()?, options: words.options()? }
            }
            other if PHYSICAL_COMMANDS.contains(&other) => return Err(physical()),
            _ => return Ok(None),
        };
        words.sign(';');
        if words.rest.trim_ascii().is_empty() { Ok(Some(command)) } else { Err(syntax_error()) }
    }

    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            Command::IdentifySystem => "IDENTIFY_SYSTEM",
            Command::CreateSlot { .. } => "CREATE_REPLICATION_SLOT",
            Command::AlterSlot { .. } => "ALTER_REPLICATION_SLOT",
            Command::DropSlot { .. } => "DROP_REPLICATION_SLOT",
            Command::Start { .. } => "START_REPLICATION",
        }
    }
}

fn create_slot(words: &mut Words<'_>) -> SqlResult<Command> {
    let (name, is_temporary) = (words.name()?, words.keyword("temporary"));
    if !words.keyword("logical") {
        return Err(if words.keyword("physical") { physical() } else { syntax_error() });
    }
    let (plugin, mut options) = (words.name()?, words.options()?);
    // Before PostgreSQL 15, options were keywords without parentheses.
    options.extend(std::iter::from_fn(|| words.word()).map(|word| (word, None)));
    let mut snapshot = None;
    for (option, value) in &options {
        let action = match (&**option, value.as_deref()) {
            ("export_snapshot", None) | ("snapshot", Some("export")) => SnapshotAction::Export,
            ("use_snapshot", None) | ("snapshot", Some("use")) => SnapshotAction::Use,
            ("noexport_snapshot", None) | ("snapshot", Some("nothing")) => SnapshotAction::Nothing,
            ("snapshot", value) => {
                let message = format!(
                    "unrecognized value for CREATE_REPLICATION_SLOT option \"snapshot\": \"{}\"",
                    value.unwrap_or_default()
                );
                return Err(SqlError::new(SqlState::InvalidParameterValue, message));
            }
            (other, _) => {
                check_slot_option(other)?;
                continue;
            }
        };
        if snapshot.replace(action).is_some() {
            return Err(SqlError::new(SqlState::SyntaxError, "conflicting or redundant options"));
        }
    }
    let snapshot = snapshot.unwrap_or(SnapshotAction::Export);
    Ok(Command::CreateSlot { name, is_temporary, plugin, snapshot })
}

/// Accepts the options that every slot satisfies: all slots survive a failover, and there are no
/// prepared transactions to decode.
fn check_slot_option(name: &str) -> SqlResult<()> {
    match name {
        "two_phase" | "failover" => Ok(()),
        _ => Err(SqlError::new(SqlState::SyntaxError, format!("unrecognized option: {name}"))),
    }
}

/// Checks that `name` is a valid name for a replication slot.
///
/// # Errors
/// `42602` if it is empty or has an invalid character, and `42622` if it is too long.
pub fn check_slot_name(name: &str) -> SqlResult<()> {
    let invalid = |state, reason: &str| {
        SqlError::new(state, format!("replication slot name \"{name}\" {reason}"))
    };
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    match name.len() {
        0 => Err(invalid(SqlState::InvalidName, "is too short")),
        length if length > NAME_BYTES_MAX => Err(invalid(SqlState::NameTooLong, "is too long")),
        _ if name.bytes().all(is_valid) => Ok(()),
        _ => Err(invalid(SqlState::InvalidName, "contains invalid character").with_hint(
            "Replication slot names may only contain lower case letters, numbers, and the underscore character.",
        )),
    }
}

/// Returns the `0A000` error for a request for physical replication.
pub(crate) fn physical() -> SqlError {
    SqlError::unsupported("physical replication")
        .with_hint("Use logical replication, on a connection with replication=database.")
}

fn syntax_error() -> SqlError {
    SqlError::new(SqlState::SyntaxError, "syntax error in replication command")
}

/// The unread part of a command.
struct Words<'a> {
    rest: &'a str,
}

impl Words<'_> {
    /// Consumes `sign` if it comes next.
    fn sign(&mut self, sign: char) -> bool {
        let rest = self.rest.trim_ascii_start().strip_prefix(sign);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Consumes an unquoted word or number if one comes next, and returns it in lower case.
    fn word(&mut self) -> Option<String> {
        let rest = self.rest.trim_ascii_start();
        let is_part = |c: char| c.is_ascii_alphanumeric() || "_$".contains(c) || !c.is_ascii();
        let (word, rest) = rest.split_at(rest.find(|c| !is_part(c)).unwrap_or(rest.len()));
        self.rest = rest;
        (!word.is_empty()).then(|| word.to_ascii_lowercase())
    }

    /// Consumes `keyword` if it comes next.
    fn keyword(&mut self, keyword: &str) -> bool {
        let mut ahead = Words { rest: self.rest };
        let is_next = ahead.word().is_some_and(|word| word == keyword);
        self.rest = if is_next { ahead.rest } else { self.rest };
        is_next
    }

    /// Consumes a text between two `quote` characters if one comes next.
    fn quoted(&mut self, quote: char) -> SqlResult<Option<String>> {
        if !self.sign(quote) {
            return Ok(None);
        }
        let mut text = String::new();
        loop {
            let (part, rest) = self.rest.split_once(quote).ok_or_else(syntax_error)?;
            text.push_str(part);
            self.rest = rest.strip_prefix(quote).unwrap_or(rest);
            if self.rest.len() == rest.len() {
                return Ok(Some(text));
            }
            text.push(quote);
        }
    }

    fn name(&mut self) -> SqlResult<String> {
        self.quoted('"')?.or_else(|| self.word()).ok_or_else(syntax_error)
    }

    fn lsn(&mut self) -> SqlResult<u64> {
        let half = |word: Option<String>| u32::from_str_radix(&word?, 16).ok().map(u64::from);
        let high = half(self.word()).filter(|_| self.sign('/'));
        high.zip(half(self.word())).map(|(high, low)| (high << 32) | low).ok_or_else(syntax_error)
    }

    /// Consumes a list of options in parentheses if one comes next.
    fn options(&mut self) -> SqlResult<Vec<CommandOption>> {
        let mut options = Vec::new();
        let mut has_more = self.sign('(');
        while has_more {
            options.push((self.name()?, self.quoted('\'')?.or_else(|| self.word())));
            has_more = self.sign(',');
            if !has_more && !self.sign(')') {
                return Err(syntax_error());
            }
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_known_clients_are_parsed() {
        let create = |is_temporary, snapshot| {
            let (name, plugin) = ("s".to_owned(), "pgoutput".to_owned());
            Ok(Some(Command::CreateSlot { name, is_temporary, plugin, snapshot }))
        };
        let options = vec![("a".into(), Some("\"it's\"".into())), ("B".into(), None)];
        for (text, expected) in [
            (
                r#"CREATE_REPLICATION_SLOT "s" LOGICAL "pgoutput""#,
                create(false, SnapshotAction::Export),
            ),
            (
                "CREATE_REPLICATION_SLOT S TEMPORARY LOGICAL pgoutput USE_SNAPSHOT;",
                create(true, SnapshotAction::Use),
            ),
            (
                "create_replication_slot s logical pgoutput (FAILOVER, SNAPSHOT 'nothing')",
                create(false, SnapshotAction::Nothing),
            ),
            (
                r#"START_REPLICATION SLOT s LOGICAL 1/000000FF (a '"it''s"', "B")"#,
                Ok(Some(Command::Start { slot: "s".into(), lsn: 0x1_0000_00ff, options })),
            ),
            ("SELECT 1", Ok(None)),
            ("START_REPLICATION 0/0", Err(SqlState::FeatureNotSupported)),
            ("DROP_REPLICATION_SLOT \"s", Err(SqlState::SyntaxError)),
            ("IDENTIFY_SYSTEM; SELECT 1", Err(SqlState::SyntaxError)),
        ] {
            assert_eq!(Command::parse(text).map_err(|error| error.state), expected, "{text}");
        }
    }
}
