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

/// A part of a table on which a stored query can depend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TablePart {
    Column(String),
    /// The primary key, which lets a query that groups by it select the other columns.
    PrimaryKey,
}

/// The effect of an `ALTER TABLE` on one policy that can refer to the table's columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DependentPolicy {
    pub oid: u32,
    /// The table that has the policy, and its version when the policy was analyzed.
    pub table: TableId,
    pub version: CatalogVersion,
    /// The texts of the policy's conditions with the new names, `USING` first, or `None` if the
    /// rename would change their meaning.
    pub conditions: Option<Vec<String>>,
    /// The dropped or retyped parts of the table that the policy depends on.
    pub required: Vec<TablePart>,
}

impl DependentPolicy {
    pub(super) fn reads(&self, column: &str) -> bool {
        self.required.contains(&TablePart::Column(column.to_owned()))
    }
}

wire_enum!(PolicyChange {
    0 = Create { command, is_permissive, clauses },
    1 = Alter(clauses),
    2 = Rename(to),
    3 = Drop { if_exists },
    4 = Comment(text),
});
wire_struct!(PolicyClauses { roles, using, with_check, versions });
wire_struct!(DependentPolicy { oid, table, version, conditions, required });
basalt_base::wire_enum!(TablePart { 0 = Column(name), 1 = PrimaryKey, });
