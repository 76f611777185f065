//! The effects of role and privilege statements.
//!
//! The ring logs these effects and not the statements. Its replicas therefore agree even if they
//! run releases that would validate or execute a statement differently.

use std::sync::Arc;

use basalt_base::{UserId, wire_enum};

use super::acl::{Acl, AclObject};
use crate::catalog::Catalog;
use crate::ddl::PG_AUTHID;
use crate::roles::{DefaultScope, Membership, User};

/// One change of roles or privileges. Applying it cannot fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessOp {
    PutRole(User),
    /// Removes a role with its memberships, session defaults, ACL and comment.
    DropRole(UserId),
    PutMembership(Membership),
    DropMembership {
        member: UserId,
        role: UserId,
    },
    /// Replaces the stored ACL of `object`, or removes it if `acl` is `None`.
    PutAcl {
        object: AclObject,
        acl: Option<Acl>,
    },
    /// Sets the session default `name`. Removes it if `value` is `None`, and all defaults of
    /// `scope` if `name` is.
    SetDefault {
        scope: DefaultScope,
        name: Option<String>,
        value: Option<String>,
    },
}

wire_enum!(AccessOp {
    0 = PutRole(role),
    1 = DropRole(id),
    2 = PutMembership(membership),
    3 = DropMembership { member, role },
    4 = PutAcl { object, acl },
    5 = SetDefault { scope, name, value },
});

impl Catalog {
    /// Applies `op` without changing the catalog's version.
    pub fn apply_access_op(&mut self, op: &AccessOp) {
        match op {
            AccessOp::PutRole(role) => self.users.put(role.clone()),
            AccessOp::DropRole(id) => {
                self.users.remove(*id);
                self.acls_mut(AclObject::Role(*id)).store(AclObject::Role(*id), None);
                self.comments_mut(PG_AUTHID).remove(PG_AUTHID, id.0);
            }
            AccessOp::PutMembership(membership) => self.users.put_membership(*membership),
            AccessOp::DropMembership { member, role } => {
                self.users.remove_membership(*member, *role);
            }
            AccessOp::PutAcl { object, acl } => self.acls_mut(*object).store(*object, acl.clone()),
            AccessOp::SetDefault { scope, name, value } => {
                let defaults = Arc::make_mut(&mut self.users.defaults);
                defaults.set(*scope, name.as_deref(), value.as_deref());
            }
        }
    }
}
