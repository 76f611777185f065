//! Catalog definitions of row-level security (PostgreSQL manual, "Row Security Policies").

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{TableId, UserId, Wire, wire_struct, wire_tags};

use crate::stored_tree::StoredTree;

/// The entry in [`PolicyDef::roles`] that stands for all roles.
pub const PUBLIC: UserId = UserId(0);

/// The row-level security of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowSecurity {
    pub is_enabled: bool,
    /// Whether the policies also apply to the table's owner.
    pub is_forced: bool,
    /// The policies, sorted by name. They are kept, and ignored, while security is disabled.
    pub policies: Vec<PolicyDef>,
}

/// A rule that grants or restricts access to the rows of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyDef {
    pub oid: u32,
    pub name: String,
    pub command: PolicyCommand,
    /// Whether the policy grants access. A row must pass at least one permissive policy and all
    /// restrictive ones.
    pub is_permissive: bool,
    /// The roles to whose members the policy applies, or only [`PUBLIC`]. Never empty.
    pub roles: Vec<UserId>,
    /// The condition on existing rows. It also applies to new rows if there is no `with_check`.
    pub using: Option<PolicyCondition>,
    pub with_check: Option<PolicyCondition>,
}

/// The statements to which a policy applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyCommand {
    All,
    Select,
    Insert,
    Update,
    Delete,
}

/// A `USING` or `WITH CHECK` expression. It is bound for each statement, like a view's query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyCondition {
    /// The expression, over the columns of the policy's table.
    pub tree: StoredTree,
    /// Whether a subquery reads a relation, whose own policies could lead back to this one.
    pub reads_relations: bool,
}

impl PolicyCommand {
    pub const ALL: [PolicyCommand; 5] = [
        PolicyCommand::All,
        PolicyCommand::Select,
        PolicyCommand::Insert,
        PolicyCommand::Update,
        PolicyCommand::Delete,
    ];

    pub fn keyword(self) -> &'static str {
        match self {
            PolicyCommand::All => "ALL",
            PolicyCommand::Select => "SELECT",
            PolicyCommand::Insert => "INSERT",
            PolicyCommand::Update => "UPDATE",
            PolicyCommand::Delete => "DELETE",
        }
    }
}

impl PolicyDef {
    /// Iterates over the conditions that the policy has, `USING` first.
    pub fn conditions(&self) -> impl Iterator<Item = &PolicyCondition> {
        self.using.iter().chain(&self.with_check)
    }

    /// Iterates over the OIDs of the objects that the conditions name.
    pub fn sources(&self) -> impl Iterator<Item = TableId> {
        self.conditions().flat_map(|condition| condition.tree.objects())
    }
}

impl Wire for PolicyCondition {
    fn write(&self, w: &mut Writer) {
        self.tree.write(w);
        self.reads_relations.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(PolicyCondition { tree: StoredTree::read_with_objects(r)?, reads_relations: r.bool()? })
    }
}

wire_tags!(PolicyCommand { All = 0, Select = 1, Insert = 2, Update = 3, Delete = 4 });
wire_struct!(PolicyDef { oid, name, command, is_permissive, roles, using, with_check });
wire_struct!(RowSecurity { is_enabled, is_forced, policies });
