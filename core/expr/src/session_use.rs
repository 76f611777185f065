//! The built-in functions whose results or effects depend on when a session calls them.
//!
//! A cursor must call such a function when a row is fetched, and only for the fetched rows.

use crate::tree::Expr;

/// The name prefixes of the functions that change the session or the cluster, except for `nextval`.
const CHANGING_FUNCTIONS: [&str; 11] = [
    "pg_advisory_",
    "pg_cancel_backend",
    "pg_create_logical_",
    "pg_drop_replication_",
    "pg_notify",
    "pg_replication_slot_advance",
    "pg_terminate_backend",
    "pg_try_advisory_",
    "set_config",
    "set_limit",
    "setval",
];

/// Returns whether the built-in function `name` reads the client's connection, which only the
/// instance of the session has.
pub fn reads_connection(name: &str) -> bool {
    matches!(name, "current_query" | "inet_client_addr" | "inet_client_port")
}

/// The way in which a built-in function uses the state of its session, from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionUse {
    /// It reads a setting or a recent sequence value.
    Reads,
    /// It advances a sequence, so a superfluous call only leaves a gap.
    AdvancesSequence,
    /// It has another effect, such as taking an advisory lock.
    Changes,
}

impl SessionUse {
    /// Returns the use that the function `name` makes of its session, or `None` if it makes none.
    pub fn of(name: &str) -> Option<SessionUse> {
        let changes = || CHANGING_FUNCTIONS.iter().any(|start| name.starts_with(start));
        match name {
            "current_setting" | "currval" | "lastval" => Some(SessionUse::Reads),
            "nextval" => Some(SessionUse::AdvancesSequence),
            // The name of a user-defined function is qualified.
            _ => (changes() && !name.contains('.')).then_some(SessionUse::Changes),
        }
    }
}

impl Expr {
    /// Returns whether the expression calls a built-in function that has a [`SessionUse`].
    pub fn uses_session(&self) -> bool {
        self.has_call(|function| SessionUse::of(&function.name).is_some())
    }
}
