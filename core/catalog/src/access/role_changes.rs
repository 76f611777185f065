//! `CREATE ROLE`, `ALTER ROLE`, `DROP ROLE`, and `GRANT` and `REVOKE` of membership.
//!
//! As in PostgreSQL 15, a role with `CREATEROLE` manages every role that is not a superuser.
//! Picodata's privileges on roles are weaker: they neither confer nor reach any attribute that
//! would let their holder gain further privileges.

use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_types::privilege::RoleAttribute::{self, BypassRls, Replication, Superuser};
use basalt_types::privilege::{GrantAction, Privileges};

use super::acl::Securable;
use super::errors::{denied, invalid_grant};
use super::request::{
    AlterRole, CreateRole, DropRoles, MembershipChange, RoleAlteration, RoleProperties,
};
use super::{AccessOp, Editor, check_change_count};
use crate::ddl::check_name;
use crate::plugins::plugin_of_role;
use crate::roles::{
    self, ADMIN, CREATE_ROLES, DATABASE_OWNER, MAX_USERS, Membership, PUBLIC_NAME, User,
};

/// The name prefix of the predefined roles.
const RESERVED_PREFIX: &str = "pg_";
/// The attributes that only a superuser or a role with `CREATEROLE` may confer.
const POWERFUL: [RoleAttribute; 5] =
    [Superuser, RoleAttribute::CreateRole, RoleAttribute::CreateDb, Replication, BypassRls];

impl Editor {
    fn is_superuser(&self) -> bool {
        self.catalog.is_superuser(self.requester)
    }

    fn has_createrole(&self) -> bool {
        self.is_superuser() || self.catalog.users.has(self.requester, RoleAttribute::CreateRole)
    }

    /// Fails with 42501 and the message "must be superuser to `action`" if `is_needed` is set and
    /// the requester is not a superuser.
    fn require_superuser(&self, is_needed: bool, action: &str) -> SqlResult<()> {
        if is_needed && !self.is_superuser() {
            return Err(denied(format!("must be superuser to {action}")));
        }
        Ok(())
    }

    /// Returns whether the requester has `privilege`, which is `ALTER` or `DROP`, on `role`.
    fn may_manage(&self, role: &User, privilege: Privileges) -> bool {
        if self.has_createrole() {
            return true;
        }
        let (users, rights) = (&self.catalog.users, self.catalog.rights(self.requester));
        let is_creator = role.creator == self.requester && rights.includes(CREATE_ROLES);
        // The right to set a role's password is the right to act as that role.
        let is_powerful = |id| POWERFUL.iter().any(|attribute| users.has(id, *attribute));
        (is_creator || rights.privileges(&Securable::role(role.id)).contains(privilege))
            && !users.all_roles(role.id).into_iter().any(is_powerful)
    }

    pub(super) fn create_role(&mut self, create: &CreateRole) -> SqlResult<()> {
        let CreateRole { name, if_not_exists, properties, in_roles, members, admins } = create;
        let sets = |attribute| properties.attributes.get(&attribute) == Some(&true);
        self.require_superuser(sets(Superuser), "create superusers")?;
        self.require_superuser(sets(Replication), "create replication users")?;
        self.require_superuser(sets(BypassRls), "create bypassrls users")?;
        let may_create_plain = self.catalog.rights(self.requester).includes(CREATE_ROLES);
        if !self.has_createrole() && (!may_create_plain || POWERFUL.into_iter().any(sets)) {
            return Err(denied("permission denied to create role"));
        }
        if *if_not_exists && self.catalog.users.by_name(name).is_some() {
            let message = format!("role \"{name}\" already exists, skipping");
            self.report(SqlState::SuccessfulCompletion, message);
            return Ok(());
        }
        self.check_new_name(name)?;
        if self.catalog.users.iter().len() >= MAX_USERS {
            let message = format!("a cluster can have at most {MAX_USERS} users and roles");
            return Err(SqlError::new(SqlState::ConfigurationLimitExceeded, message));
        }
        let mut role = User::new(UserId(self.catalog.next_oid), name, self.requester);
        self.catalog.next_oid += 1;
        set_properties(&mut role, properties)?;
        self.apply(AccessOp::PutRole(role));
        let own = std::slice::from_ref(name);
        for (roles, members, option) in
            [(&in_roles[..], own, false), (own, &admins[..], true), (own, &members[..], false)]
        {
            let action = GrantAction { option, ..GrantAction::default() };
            let (roles, members) = (roles.to_vec(), members.to_vec());
            self.change_memberships(&MembershipChange {
                action,
                roles,
                members,
                granted_by: None,
            })?;
        }
        Ok(())
    }

    fn check_new_name(&self, name: &str) -> SqlResult<()> {
        check_name(name)?;
        check_not_reserved(name, "Role names starting with \"pg_\" are reserved.")?;
        if name == PUBLIC_NAME || name == "none" {
            return Err(reserved_name(name));
        }
        if self.catalog.users.by_name(name).is_some() {
            let message = format!("role \"{name}\" already exists");
            return Err(SqlError::new(SqlState::DuplicateObject, message));
        }
        Ok(())
    }

    pub(super) fn alter_role(&mut self, alter: &AlterRole) -> SqlResult<()> {
        let AlterRole { name, alteration } = alter;
        if !matches!(alteration, RoleAlteration::Rename(_)) {
            check_not_reserved(name, "Cannot alter reserved roles.")?;
        }
        let mut role = self.catalog.users.require(name)?.clone();
        match alteration {
            RoleAlteration::Properties(properties) => {
                self.check_may_set(&role, properties)?;
                set_properties(&mut role, properties)?;
                if role.id == ADMIN && !role.is_superuser() {
                    return Err(SqlError::unsupported("NOSUPERUSER for the bootstrap superuser"));
                }
            }
            RoleAlteration::Rename(to) => {
                self.check_may_rename(&role, to)?;
                role.name.clone_from(to);
            }
        }
        self.apply(AccessOp::PutRole(role));
        Ok(())
    }

    fn check_may_set(&self, role: &User, properties: &RoleProperties) -> SqlResult<()> {
        let names = |attribute| properties.attributes.contains_key(&attribute);
        self.require_superuser(
            role.is_superuser() || names(Superuser),
            "alter superuser roles or change superuser attribute",
        )?;
        self.require_superuser(
            role.has(Replication) || names(Replication),
            "alter replication roles or change replication attribute",
        )?;
        self.require_superuser(names(BypassRls), "change bypassrls attribute")?;
        let password = properties.password.clone();
        let is_own_password = role.id == self.requester
            && password.is_some()
            && *properties == RoleProperties { password, ..RoleProperties::default() };
        let may_manage = self.may_manage(role, Privileges::ALTER)
            && (self.has_createrole() || !POWERFUL.into_iter().any(names));
        if is_own_password || may_manage { Ok(()) } else { Err(denied("permission denied")) }
    }

    /// Returns the ID of the role `name`, if the requester may change its session defaults.
    pub(super) fn configurable_role(&self, name: &str) -> SqlResult<UserId> {
        check_not_reserved(name, "Cannot alter reserved roles.")?;
        let role = self.catalog.users.require(name)?;
        self.require_superuser(role.is_superuser(), "alter superusers")?;
        if role.id == self.requester || self.may_manage(role, Privileges::ALTER) {
            return Ok(role.id);
        }
        Err(denied("permission denied"))
    }

    fn check_may_rename(&self, role: &User, to: &str) -> SqlResult<()> {
        for (id, user) in [(self.session_user, "session"), (self.requester, "current")] {
            if role.id == id {
                let message = format!("{user} user cannot be renamed");
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
        }
        check_not_reserved(&role.name, "Role names starting with \"pg_\" are reserved.")?;
        self.check_new_name(to)?;
        self.require_superuser(role.is_superuser(), "rename superusers")?;
        if !self.may_manage(role, Privileges::ALTER) {
            return Err(denied("permission denied to rename role"));
        }
        if role.id == ADMIN {
            return Err(SqlError::unsupported("renaming the bootstrap superuser"));
        }
        self.check_not_of_plugin(role, "rename")
    }

    /// Fails with SQLSTATE 2BP01 if an installed plugin acts as `role`.
    fn check_not_of_plugin(&self, role: &User, verb: &str) -> SqlResult<()> {
        let Some(plugin) = plugin_of_role(&self.catalog.plugins, role.id) else { return Ok(()) };
        let name = &role.name;
        let message = format!("cannot {verb} role {name} because plugin {plugin} requires it");
        Err(SqlError::new(SqlState::DependentObjectsStillExist, message))
    }

    pub(super) fn drop_roles(&mut self, drop: &DropRoles) -> SqlResult<()> {
        check_change_count(drop.names.len())?;
        for name in &drop.names {
            let role = self.catalog.users.by_name(name);
            let may_drop = match role {
                Some(role) => self.may_manage(role, Privileges::DROP),
                None => {
                    let rights = self.catalog.rights(self.requester);
                    let by_role = [CREATE_ROLES, roles::DROP_ROLES];
                    self.has_createrole() || by_role.into_iter().any(|id| rights.includes(id))
                }
            };
            if !may_drop {
                return Err(denied("permission denied to drop role"));
            }
            let Some(role) = role else {
                let error = roles::undefined(name);
                if !drop.if_exists {
                    return Err(error);
                }
                self.report(SqlState::SuccessfulCompletion, format!("{}, skipping", error.message));
                continue;
            };
            self.check_droppable(role)?;
            self.apply(AccessOp::DropRole(role.id));
        }
        Ok(())
    }

    fn check_droppable(&self, role: &User) -> SqlResult<()> {
        for (id, user) in [(self.requester, "current"), (self.session_user, "session")] {
            if role.id == id {
                let message = format!("{user} user cannot be dropped");
                return Err(SqlError::new(SqlState::ObjectInUse, message));
            }
        }
        self.require_superuser(role.is_superuser(), "drop superusers")?;
        let (state, name) = (SqlState::DependentObjectsStillExist, &role.name);
        if role.is_built_in() {
            let message =
                format!("cannot drop role {name} because it is required by the database system");
            return Err(SqlError::new(state, message));
        }
        self.check_not_of_plugin(role, "drop")?;
        let Some(dependents) = self.catalog.describe_dependents(role.id) else { return Ok(()) };
        let message =
            format!("role \"{name}\" cannot be dropped because some objects depend on it");
        Err(SqlError::new(state, message).with_detail(dependents))
    }

    pub(super) fn change_memberships(&mut self, change: &MembershipChange) -> SqlResult<()> {
        let MembershipChange { action, roles, members, granted_by } = change;
        check_change_count(roles.len().saturating_mul(members.len()))?;
        let users = &self.catalog.users;
        let id = |name: &String| users.require(name).map(|role| role.id);
        let grantor = granted_by.as_ref().map_or(Ok(self.requester), id)?;
        let members = members.iter().map(id).collect::<SqlResult<Vec<UserId>>>()?;
        let roles = roles.iter().map(id).collect::<SqlResult<Vec<UserId>>>()?;
        if members.is_empty() {
            return Ok(());
        }
        for role in roles {
            self.check_may_administer(role)?;
            self.require_superuser(!action.is_revoke && grantor != self.requester, "set grantor")?;
            for &member in &members {
                let membership = Membership { role, member, grantor, admin_option: action.option };
                match action.is_revoke {
                    true => self.revoke_membership(membership),
                    false => self.grant_membership(membership)?,
                }
            }
        }
        Ok(())
    }

    fn check_may_administer(&self, role: UserId) -> SqlResult<()> {
        let users = &self.catalog.users;
        self.require_superuser(users.has(role, Superuser), "alter superusers")?;
        if self.has_createrole() || users.is_admin(self.requester, role) {
            return Ok(());
        }
        Err(denied(format!("must have admin option on role \"{}\"", users.name(role))))
    }

    fn grant_membership(&mut self, new: Membership) -> SqlResult<()> {
        let users = &self.catalog.users;
        let (role, member) = (users.name(new.role), users.name(new.member));
        if new.role == DATABASE_OWNER {
            return Err(invalid_grant(format!("role \"{role}\" cannot have explicit members")));
        }
        if new.member == DATABASE_OWNER {
            return Err(invalid_grant(format!("role \"{member}\" cannot be a member of any role")));
        }
        if users.all_roles(new.role).contains(&new.member) {
            return Err(invalid_grant(format!("role \"{role}\" is a member of role \"{member}\"")));
        }
        let existing = users.membership(new.member, new.role);
        if existing.is_some_and(|existing| existing.admin_option || !new.admin_option) {
            let message = format!("role \"{member}\" is already a member of role \"{role}\"");
            self.report(SqlState::SuccessfulCompletion, message);
        } else {
            self.apply(AccessOp::PutMembership(new));
        }
        Ok(())
    }

    /// Removes the membership `revoked`, or only its admin option if `revoked` has that set.
    fn revoke_membership(&mut self, revoked: Membership) {
        let users = &self.catalog.users;
        match users.membership(revoked.member, revoked.role).copied() {
            Some(existing) if revoked.admin_option => {
                self.apply(AccessOp::PutMembership(Membership { admin_option: false, ..existing }));
            }
            Some(Membership { member, role, .. }) => {
                self.apply(AccessOp::DropMembership { member, role })
            }
            None => {
                let (role, member) = (users.name(revoked.role), users.name(revoked.member));
                let message = format!("role \"{member}\" is not a member of role \"{role}\"");
                self.report(SqlState::Warning, message);
            }
        }
    }
}

/// Applies `properties` to a role. Fails with 22023 for an invalid connection limit.
fn set_properties(role: &mut User, properties: &RoleProperties) -> SqlResult<()> {
    let RoleProperties { attributes, password, connection_limit, valid_until } = properties;
    if let Some(limit) = connection_limit.filter(|limit| *limit < -1) {
        let message = format!("invalid connection limit: {limit}");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    role.attributes.retain(|attribute| !attributes.contains_key(attribute));
    role.attributes.extend(attributes.iter().filter(|(_, is_set)| **is_set).map(|(a, _)| *a));
    if let Some(verifier) = password {
        role.verifier.clone_from(verifier);
    }
    role.connection_limit = connection_limit.unwrap_or(role.connection_limit);
    role.valid_until = valid_until.or(role.valid_until);
    Ok(())
}

fn reserved_name(name: &str) -> SqlError {
    SqlError::new(SqlState::ReservedName, format!("role name \"{name}\" is reserved"))
}

/// Fails with 42939 and `detail` if `name` has the prefix of the predefined roles.
fn check_not_reserved(name: &str, detail: &str) -> SqlResult<()> {
    if name.starts_with(RESERVED_PREFIX) {
        return Err(reserved_name(name).with_detail(detail));
    }
    Ok(())
}
