//! The statements that define triggers.

use std::ops::Range;

use basalt_types::trigger::TriggerDef;

use crate::identifiers::QualifiedName;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TriggerStmt {
    Create(Box<CreateTriggerStmt>),
    Drop { name: String, table: QualifiedName, if_exists: bool },
    Rename { name: String, table: QualifiedName, to: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTriggerStmt {
    pub or_replace: bool,
    pub table: QualifiedName,
    pub function: QualifiedName,
    /// The byte range of the `WHEN` condition in the statement's text.
    pub condition: Option<Range<usize>>,
    /// The definition, without its OIDs and its condition.
    pub def: TriggerDef,
}
