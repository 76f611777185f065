//! Role and privilege statements as stored in the ring's log.
//!
//! A request refers to roles by name and to other objects by OID. It is validated when it is
//! applied, so the requester's privileges are checked against the same catalog that it changes.

use std::collections::BTreeMap;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{DatabaseId, UserId, Wire, wire_struct};
use basalt_types::privilege::{AclKind, GrantAction, PrivilegeList, RoleAttribute};

use crate::roles::Verifier;

/// One role or privilege statement, which is applied atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessRequest {
    /// The current user, whose privileges are checked.
    pub requester: UserId,
    /// The session user, who cannot be dropped or renamed by the request.
    pub session_user: UserId,
    pub change: AccessChange,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    CreateRole(CreateRole),
    AlterRole(AlterRole),
    DropRoles(DropRoles),
    Membership(MembershipChange),
    Privileges(PrivilegeChange),
    DefaultPrivileges(DefaultPrivilegeChange),
    /// Revokes all privileges of these roles, and removes their default privileges.
    DropOwnedPrivileges(Vec<String>),
    SessionDefault(DefaultChange),
}

/// The properties that `CREATE ROLE` or `ALTER ROLE` sets. The others keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleProperties {
    pub attributes: BTreeMap<RoleAttribute, bool>,
    /// The new password verifier, or `Some(None)` to remove the password.
    pub password: Option<Option<Verifier>>,
    pub connection_limit: Option<i32>,
    /// The time at which the password expires, in microseconds since 2000-01-01 UTC.
    pub valid_until: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CreateRole {
    pub name: String,
    pub if_not_exists: bool,
    pub properties: RoleProperties,
    /// The roles that the new role becomes a member of.
    pub in_roles: Vec<String>,
    pub members: Vec<String>,
    /// The members that get the admin option.
    pub admins: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterRole {
    pub name: String,
    pub alteration: RoleAlteration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleAlteration {
    Properties(RoleProperties),
    Rename(String),
}

/// A change of the parameter values that new sessions start with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultChange {
    /// The role whose sessions are affected, or `None` for all roles.
    pub role: Option<String>,
    /// The database whose sessions are affected, or `None` for all databases.
    pub database: Option<DatabaseId>,
    /// The parameter, or `None` to remove the values of all parameters.
    pub name: Option<String>,
    /// The new value, or `None` to remove it.
    pub value: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropRoles {
    pub names: Vec<String>,
    pub if_exists: bool,
}

/// A `GRANT` or `REVOKE` of membership in each of `roles` for each of `members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    pub action: GrantAction,
    pub roles: Vec<String>,
    pub members: Vec<String>,
    /// The role to record as the grantor, or `None` for the requester.
    pub granted_by: Option<String>,
}

/// The action, privileges and grantees of a `GRANT` or `REVOKE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantSpec {
    pub action: GrantAction,
    pub privileges: PrivilegeList,
    /// The names of the roles, or `public`.
    pub grantees: Vec<String>,
}

/// A `GRANT` or `REVOKE` of privileges on existing objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrivilegeChange {
    pub grant: GrantSpec,
    /// The kind that the statement names. `Table` also covers sequences.
    pub kind: AclKind,
    /// The OIDs of the objects.
    pub objects: Vec<u32>,
}

/// An `ALTER DEFAULT PRIVILEGES`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultPrivilegeChange {
    pub grant: GrantSpec,
    pub kind: AclKind,
    /// The roles whose new objects are affected. Empty means the requester.
    pub creators: Vec<String>,
    /// The schemas that are affected. Empty means all schemas.
    pub schemas: Vec<String>,
}

/// Implements [`Wire`] for an enum whose variants each have one field, as a tag byte and the field.
macro_rules! wire_enum {
    ($name:ident { $($variant:ident = $tag:literal),* }) => {
        impl Wire for $name {
            fn write(&self, w: &mut Writer) {
                match self {
                    $($name::$variant(field) => {
                        w.u8($tag);
                        field.write(w);
                    })*
                }
            }

            fn read(r: &mut Reader) -> CodecResult<Self> {
                match r.u8()? {
                    $($tag => Ok($name::$variant(Wire::read(r)?)),)*
                    tag => r.unknown_tag(tag),
                }
            }
        }
    };
}

wire_enum!(AccessChange {
    CreateRole = 0,
    AlterRole = 1,
    DropRoles = 2,
    Membership = 3,
    Privileges = 4,
    DefaultPrivileges = 5,
    DropOwnedPrivileges = 6,
    SessionDefault = 7
});
wire_enum!(RoleAlteration { Properties = 0, Rename = 1 });
wire_struct!(AccessRequest { requester, session_user, change });
wire_struct!(RoleProperties { attributes, password, connection_limit, valid_until });
wire_struct!(CreateRole { name, if_not_exists, properties, in_roles, members, admins });
wire_struct!(AlterRole { name, alteration });
wire_struct!(DefaultChange { role, database, name, value });
wire_struct!(DropRoles { names, if_exists });
wire_struct!(MembershipChange { action, roles, members, granted_by });
wire_struct!(GrantSpec { action, privileges, grantees });
wire_struct!(PrivilegeChange { grant, kind, objects });
wire_struct!(DefaultPrivilegeChange { grant, kind, creators, schemas });
