//! The parts of DDL requests that concern row-level security policies.

use basalt_base::{CatalogVersion, TableId, UserId, wire_enum, wire_struct};
use basalt_types::policy::{PolicyCommand, PolicyCondition};

/// A statement about one policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyChange {
    Create { command: PolicyCommand, is_permissive: bool, clauses: PolicyClauses },
    Alter(PolicyClauses),
    Rename(String),
    Drop { if_exists: bool },
    Comment(Option<String>),
}

/// The clauses of `CREATE POLICY` or `ALTER POLICY`. An absent clause is empty or `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyClauses {
    pub roles: Vec<UserId>,
    pub using: Option<PolicyCondition>,
    pub with_check: Option<PolicyCondition>,
    /// The relations against which the conditions were bound. The request fails if one has changed.
    pub versions: Vec<(TableId, CatalogVersion)>,
}

wire_enum!(PolicyChange {
    0 = Create { command, is_permissive, clauses },
    1 = Alter(clauses),
    2 = Rename(to),
    3 = Drop { if_exists },
    4 = Comment(text),
});
wire_struct!(PolicyClauses { roles, using, with_check, versions });
