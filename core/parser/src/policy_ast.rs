//! The statements that define row-level security policies.

use std::ops::Range;

use basalt_types::policy::PolicyCommand;

use crate::ast::RoleName;
use crate::identifiers::QualifiedName;

/// A statement about the policy `name` of `table`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyStmt {
    pub name: String,
    pub table: QualifiedName,
    pub action: PolicyAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyAction {
    Create { command: PolicyCommand, is_permissive: bool, clauses: PolicyClauses },
    Alter(PolicyClauses),
    Rename(String),
    Drop { if_exists: bool },
}

/// The clauses that `CREATE POLICY` and `ALTER POLICY` share. `None` stands for an absent clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyClauses {
    pub roles: Option<Vec<RoleName>>,
    /// The byte ranges of the expressions in the statement's text.
    pub using: Option<Range<usize>>,
    pub with_check: Option<Range<usize>>,
}
