//! The AST of the statements that manage roles and privileges.

use std::collections::BTreeMap;
use std::fmt;

use basalt_types::privilege::{AclKind, GrantAction, PrivilegeList, RoleAttribute};

use crate::ast::{FunctionName, RoleName, SetValue};
use crate::identifiers::QualifiedName;

/// A statement that manages roles or privileges. `USER` is a synonym for `ROLE` in all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessStmt {
    CreateRole {
        name: String,
        if_not_exists: bool,
        options: RoleOptions,
    },
    AlterRole {
        role: RoleName,
        change: RoleChange,
    },
    SessionDefault(SessionDefaultStmt),
    DropRole {
        names: Vec<String>,
        if_exists: bool,
    },
    /// `GRANT` or `REVOKE` of membership in roles.
    Membership(MembershipStmt),
    /// `GRANT` or `REVOKE` of privileges on objects.
    Privileges {
        grant: GrantClause,
        on: GrantObjects,
    },
    /// `ALTER DEFAULT PRIVILEGES`.
    DefaultPrivileges {
        /// The roles whose new objects are affected. Empty means the current user.
        creators: Vec<RoleName>,
        /// The schemas that are affected. Empty means all schemas.
        schemas: Vec<String>,
        kind: AclKind,
        grant: GrantClause,
    },
    /// `DROP OWNED PRIVILEGES BY`, the part of `DROP OWNED` that revokes the roles' privileges.
    DropOwnedPrivileges(Vec<RoleName>),
}

impl AccessStmt {
    /// Returns the warning of a `GRANT` that leaves out one of the privileges that it lists.
    pub fn warning(&self) -> Option<basalt_base::SqlError> {
        let (AccessStmt::Privileges { grant, .. } | AccessStmt::DefaultPrivileges { grant, .. }) =
            self
        else {
            return None;
        };
        (grant.lists_maintain && !grant.action.is_revoke).then(|| {
            let state = basalt_base::SqlState::PrivilegeNotGranted;
            basalt_base::SqlError::new(state, "not all privileges were granted")
                .with_detail("The MAINTAIN privilege is not supported.")
        })
    }

    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            AccessStmt::CreateRole { .. } => "CREATE ROLE",
            AccessStmt::AlterRole { .. }
            | AccessStmt::Membership(MembershipStmt { is_alter_group: true, .. }) => "ALTER ROLE",
            AccessStmt::SessionDefault(stmt) => stmt.tag,
            AccessStmt::DropRole { .. } => "DROP ROLE",
            AccessStmt::Membership(MembershipStmt { action, is_shorthand: false, .. }) => {
                if action.is_revoke { "REVOKE ROLE" } else { "GRANT ROLE" }
            }
            AccessStmt::Membership(MembershipStmt { action, .. })
            | AccessStmt::Privileges { grant: GrantClause { action, .. }, .. } => {
                if action.is_revoke { "REVOKE" } else { "GRANT" }
            }
            AccessStmt::DefaultPrivileges { .. } => "ALTER DEFAULT PRIVILEGES",
            AccessStmt::DropOwnedPrivileges(_) => "DROP OWNED",
        }
    }
}

/// A password as written in a statement. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// The options of `CREATE ROLE` or `ALTER ROLE`. A field is `None` or empty if the option was not
/// specified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleOptions {
    pub attributes: BTreeMap<RoleAttribute, bool>,
    /// The new password, or `Some(None)` for `PASSWORD NULL`.
    pub password: Option<Option<Password>>,
    pub connection_limit: Option<i32>,
    /// The text of the `VALID UNTIL` timestamp.
    pub valid_until: Option<String>,
    /// The roles that the new role becomes a member of (`IN ROLE`).
    pub in_roles: Vec<RoleName>,
    /// The members of the new role (`ROLE`).
    pub members: Vec<RoleName>,
    /// The members of the new role that have the admin option (`ADMIN`).
    pub admins: Vec<RoleName>,
}

/// The action of an `ALTER ROLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleChange {
    Options(RoleOptions),
    Rename(String),
}

/// `SET` or `RESET` of a parameter's value in new sessions, in `ALTER ROLE` or `ALTER DATABASE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionDefaultStmt {
    /// The role, or `None` for all roles.
    pub role: Option<RoleName>,
    pub database: Option<String>,
    /// The parameter and its value, or `None` for `RESET ALL`.
    pub setting: Option<(String, SetValue)>,
    /// The command tag.
    pub tag: &'static str,
}

/// `GRANT role TO member` or `REVOKE role FROM member`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipStmt {
    pub action: GrantAction,
    pub roles: Vec<String>,
    pub members: Vec<RoleName>,
    /// The value of the option `INHERIT`, if the statement has it.
    pub inherit: Option<bool>,
    pub granted_by: Option<RoleName>,
    /// Whether the statement was written in Picodata's syntax, such as `GRANT READ TABLE TO r`.
    pub is_shorthand: bool,
    /// Whether the statement was written as `ALTER GROUP`.
    pub is_alter_group: bool,
}

/// The part of a `GRANT` or `REVOKE` of privileges that does not name objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantClause {
    pub action: GrantAction,
    pub privileges: PrivilegeList,
    /// Whether the list also has `MAINTAIN`, which no role can be granted.
    pub lists_maintain: bool,
    /// The roles that gain or lose the privileges. `PUBLIC` is the name `public`.
    pub grantees: Vec<RoleName>,
    pub granted_by: Option<RoleName>,
}

/// The objects on which privileges are granted or revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrantObjects {
    /// Relations or types, whose names may depend on the search path.
    Qualified(AclKind, Vec<QualifiedName>),
    Functions(Vec<FunctionName>),
    /// Schemas, databases or roles.
    Named(AclKind, Vec<String>),
    /// All objects of a kind that currently exist in these schemas.
    InSchemas(AclKind, Vec<String>),
    /// All functions, procedures or both that currently exist in these schemas.
    RoutinesInSchemas(crate::ast::RoutineKind, Vec<String>),
    /// The OIDs with which the binder replaces `Qualified` and `Functions`.
    Resolved(AclKind, Vec<u32>),
}
