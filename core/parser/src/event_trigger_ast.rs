//! The statements that define event triggers.

use basalt_types::trigger::TriggerFiring;

use crate::ast::RoleName;
use crate::identifiers::QualifiedName;

/// `CREATE`, `ALTER`, `COMMENT ON` or `DROP EVENT TRIGGER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventTriggerStmt {
    Create {
        name: String,
        event: String,
        /// The variable and the values of each condition in the `WHEN` clause.
        filters: Vec<(String, Vec<String>)>,
        function: QualifiedName,
    },
    Alter {
        name: String,
        action: EventTriggerAction,
    },
    Drop {
        names: Vec<String>,
        if_exists: bool,
    },
}

/// A change of an existing event trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventTriggerAction {
    SetFiring(TriggerFiring),
    RenameTo(String),
    OwnerTo(RoleName),
    /// Sets the comment, or removes it for `None`.
    Comment(Option<String>),
}
