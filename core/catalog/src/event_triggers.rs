//! Event triggers, which run a function before or after a schema change in their database
//! (PostgreSQL manual, "Event Triggers").

use basalt_base::{SqlError, SqlResult, SqlState, UserId, wire_struct, wire_tags};
use basalt_types::trigger::TriggerFiring;

/// The kinds of objects whose `CREATE`, `ALTER` and `DROP` commands fire event triggers. A filter
/// may name those that Basalt lacks, so that a schema written for PostgreSQL loads.
#[rustfmt::skip]
const WATCHED_OBJECTS: &[&str] = &[
    "ACCESS METHOD", "AGGREGATE", "CAST", "COLLATION", "CONSTRAINT", "CONVERSION", "DOMAIN",
    "EXTENSION", "FOREIGN DATA WRAPPER", "FOREIGN TABLE", "FUNCTION", "INDEX", "LANGUAGE",
    "MATERIALIZED VIEW", "OPERATOR", "OPERATOR CLASS", "OPERATOR FAMILY", "POLICY", "PROCEDURE",
    "PUBLICATION", "ROUTINE", "RULE", "SCHEMA", "SEQUENCE", "SERVER", "STATISTICS", "SUBSCRIPTION",
    "TABLE", "TEXT SEARCH CONFIGURATION", "TEXT SEARCH DICTIONARY", "TEXT SEARCH PARSER",
    "TEXT SEARCH TEMPLATE", "TRANSFORM", "TRIGGER", "TYPE", "USER MAPPING", "VIEW",
];

/// The tags of the other commands that fire event triggers.
#[rustfmt::skip]
const WATCHED_TAGS: &[&str] = &[
    "ALTER DEFAULT PRIVILEGES", "ALTER LARGE OBJECT", "COMMENT", "CREATE TABLE AS", "DROP OWNED",
    "GRANT", "IMPORT FOREIGN SCHEMA", "REFRESH MATERIALIZED VIEW", "REVOKE", "SECURITY LABEL",
    "SELECT INTO",
];

/// The kinds of objects whose commands fire no event triggers. Because event triggers are among
/// them, one that rejects every command can still be disabled.
const UNWATCHED_OBJECTS: [&str; 4] = ["DATABASE", "EVENT TRIGGER", "ROLE", "TABLESPACE"];

/// The point in a command at which an event trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DdlEvent {
    CommandStart,
    /// After a command that has dropped objects, and before [`DdlEvent::CommandEnd`].
    SqlDrop,
    CommandEnd,
}

impl DdlEvent {
    /// Returns the event with this name.
    ///
    /// # Errors
    /// `42601` if there is none, or `0A000` for `table_rewrite`.
    pub fn from_name(name: &str) -> SqlResult<DdlEvent> {
        let all = [DdlEvent::CommandStart, DdlEvent::SqlDrop, DdlEvent::CommandEnd];
        all.into_iter().find(|event| event.name() == name).ok_or_else(|| match name {
            "table_rewrite" => SqlError::unsupported("the event table_rewrite"),
            _ => {
                SqlError::new(SqlState::SyntaxError, format!("unrecognized event name \"{name}\""))
            }
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            DdlEvent::CommandStart => "ddl_command_start",
            DdlEvent::SqlDrop => "sql_drop",
            DdlEvent::CommandEnd => "ddl_command_end",
        }
    }
}

/// An event trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventTriggerDef {
    pub oid: u32,
    pub name: String,
    /// A role that was a superuser when it became the owner.
    pub owner: UserId,
    pub event: DdlEvent,
    /// The command tags for which the trigger fires, in uppercase, or none for all commands.
    pub tags: Vec<String>,
    /// The OID of the function, which returns `event_trigger`.
    pub function: u32,
    pub firing: TriggerFiring,
}

impl EventTriggerDef {
    /// Returns whether the trigger fires for a [watched](is_watched) command with this `tag`.
    pub fn fires_for(&self, tag: &str, is_replica_session: bool) -> bool {
        self.firing.is_enabled(is_replica_session)
            && (self.tags.is_empty() || self.tags.iter().any(|listed| listed == tag))
    }
}

/// Returns the kind of object in a `CREATE`, `ALTER` or `DROP` tag, or `None` for another tag.
fn object_of(tag: &str) -> Option<&str> {
    let (verb, object) = tag.split_once(' ')?;
    matches!(verb, "CREATE" | "ALTER" | "DROP").then_some(object)
}

/// Returns whether commands with the uppercase `tag` can fire event triggers.
pub fn is_watched(tag: &str) -> bool {
    WATCHED_TAGS.contains(&tag) || object_of(tag).is_some_and(|of| WATCHED_OBJECTS.contains(&of))
}

/// Returns the stored form of a `value` in `WHEN TAG IN`.
///
/// # Errors
/// `0A000` for a command that fires no event triggers, or `42601` for an unknown one.
pub fn filter_tag(value: &str) -> SqlResult<String> {
    let tag = value.to_ascii_uppercase();
    if is_watched(&tag) {
        return Ok(tag);
    }
    if tag == "TRUNCATE TABLE" || object_of(&tag).is_some_and(|of| UNWATCHED_OBJECTS.contains(&of))
    {
        let message = format!("event triggers are not supported for {value}");
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    let message = format!("filter value \"{value}\" not recognized for filter variable \"tag\"");
    Err(SqlError::new(SqlState::SyntaxError, message))
}

wire_tags!(DdlEvent { CommandStart = 0, SqlDrop = 1, CommandEnd = 2 });
wire_struct!(EventTriggerDef { oid, name, owner, event, tags, function, firing });
