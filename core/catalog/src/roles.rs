//! Users, roles and privileges.
//!
//! A grant records that a *grantor* gave a *grantee* a *privilege* on an *object*. Roles can be
//! grantees too, and membership in a role is stored as the `execute` privilege on it. Every role is
//! a member of `public`. Superusers have all privileges, and an owner has all privileges on its
//! objects.
//!
//! PostgreSQL's privileges map onto Picodata's: `SELECT` is `read`, and `INSERT`, `UPDATE`,
//! `DELETE` and `TRUNCATE` are `write`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    NamespaceId, SqlError, SqlResult, SqlState, TableId, UserId, Wire, wire_struct, wire_tags,
};
use basalt_types::object_kind::DefaultAclKind;

use super::ddl::namespaces::PUBLIC_NAMESPACE;

/// The ID of the bootstrap superuser.
pub const ADMIN: UserId = UserId(10);
pub const ADMIN_NAME: &str = "admin";
/// The ID of the `public` role, of which every role is a member.
pub const PUBLIC: UserId = UserId(2);
pub const PUBLIC_NAME: &str = "public";

/// The maximum number of users and roles in a cluster.
pub const MAX_USERS: usize = 10_000;

/// Distinguishes users, which can log in, from roles, which cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserKind {
    User,
    Role,
}

impl UserKind {
    pub fn name(self) -> &'static str {
        match self {
            UserKind::User => "user",
            UserKind::Role => "role",
        }
    }
}

/// A stored password verifier: `SCRAM-SHA-256$<iterations>:<salt>$<stored>:<server>`. `Debug`
/// redacts it, so that it never appears in a log or trace.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier(pub String);

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier(…)")
    }
}

/// A random value that is known only to the cluster's instances. It is never displayed, and `Debug`
/// redacts it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl Wire for Secret {
    fn write(&self, w: &mut Writer) {
        w.bytes(&self.0);
    }

    fn read(r: &mut Reader) -> CodecResult<Secret> {
        match r.bytes()?.as_ref().try_into() {
            Ok(bytes) => Ok(Secret(bytes)),
            Err(_) => r.invalid("secret is not 32 bytes long"),
        }
    }
}

/// A user or role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub id: UserId,
    pub name: String,
    pub kind: UserKind,
    pub superuser: bool,
    /// Whether the user may connect. `NOLOGIN` rejects connections but keeps the user's privileges.
    pub login: bool,
    /// The password verifier, or `None` if the user has no password and so cannot log in over the
    /// network.
    pub verifier: Option<Verifier>,
    pub owner: UserId,
    /// The parameter values that the user's sessions start with, in the syntax of `SET`.
    pub settings: BTreeMap<String, String>,
    /// The catalog version at which the user was last changed.
    pub schema_version: u64,
}

/// A kind of operation that can be granted on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Privilege {
    Read,
    Write,
    Create,
    Alter,
    Drop,
    /// Membership in a role, which is represented as the `EXECUTE` privilege on that role.
    Execute,
    /// The privilege to look up the objects in a schema, or to take values from a sequence.
    Usage,
}

impl Privilege {
    pub fn name(self) -> &'static str {
        match self {
            Privilege::Read => "read",
            Privilege::Write => "write",
            Privilege::Create => "create",
            Privilege::Alter => "alter",
            Privilege::Drop => "drop",
            Privilege::Execute => "execute",
            Privilege::Usage => "usage",
        }
    }

    /// Parses a privilege keyword of a `GRANT`, in Picodata's or PostgreSQL's vocabulary. Returns
    /// `None` if it is unknown.
    pub fn parse(word: &str) -> Option<Privilege> {
        match word.to_ascii_lowercase().as_str() {
            "read" | "select" => Some(Privilege::Read),
            "write" | "insert" | "update" | "delete" | "truncate" => Some(Privilege::Write),
            "create" => Some(Privilege::Create),
            "alter" => Some(Privilege::Alter),
            "drop" => Some(Privilege::Drop),
            "execute" => Some(Privilege::Execute),
            "usage" => Some(Privilege::Usage),
            _ => None,
        }
    }
}

/// The object that a privilege applies to. `None` means all objects of that kind, as in
/// `GRANT CREATE TABLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    Table(Option<TableId>),
    User(Option<UserId>),
    Role(Option<UserId>),
    Schema(Option<NamespaceId>),
    /// Objects that will be created in the future, and that receive the privilege at creation.
    DefaultAcl(DefaultAcl),
}

/// The scope of an `ALTER DEFAULT PRIVILEGES` entry: the objects of one kind that a role will
/// create.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DefaultAcl {
    pub creator: UserId,
    /// The schema that the entry is limited to, or `None` for all schemas.
    pub schema: Option<NamespaceId>,
    pub kind: DefaultAclKind,
}

impl Object {
    pub fn kind_name(self) -> &'static str {
        match self {
            Object::Table(_) => "table",
            Object::User(_) => "user",
            Object::Role(_) => "role",
            Object::Schema(_) => "schema",
            Object::DefaultAcl(default_acl) => match default_acl.kind {
                DefaultAclKind::Tables => "new tables",
                DefaultAclKind::Sequences => "new sequences",
                DefaultAclKind::Schemas => "new schemas",
            },
        }
    }

    /// Returns the object's ID, or -1 if it does not denote one particular object.
    pub fn id(self) -> i64 {
        let id = match self {
            Object::Table(id) => id.map(|t| t.0),
            Object::User(id) | Object::Role(id) => id.map(|u| u.0),
            Object::Schema(id) => id.map(|s| s.0),
            Object::DefaultAcl(_) => None,
        };
        id.map_or(-1, i64::from)
    }

    /// Returns the wildcard for all objects of the same kind.
    pub fn all(self) -> Object {
        match self {
            Object::Table(_) => Object::Table(None),
            Object::User(_) => Object::User(None),
            Object::Role(_) => Object::Role(None),
            Object::Schema(_) => Object::Schema(None),
            Object::DefaultAcl(_) => self,
        }
    }

    /// Returns whether `privilege` can be granted on this object.
    fn accepts(self, privilege: Privilege) -> bool {
        use Privilege::{Alter, Create, Drop, Execute, Read, Usage, Write};
        let allowed: &[Privilege] = match self {
            Object::Table(Some(_)) => &[Read, Write, Alter, Drop, Usage],
            Object::Table(None) => &[Read, Write, Create, Alter, Drop],
            Object::User(Some(_)) => &[Alter, Drop],
            Object::User(None) => &[Create, Alter, Drop],
            Object::Role(Some(_)) => &[Execute, Alter, Drop],
            Object::Role(None) => &[Create, Alter, Drop],
            Object::Schema(Some(_)) => &[Create, Usage],
            Object::Schema(None) => &[Create],
            Object::DefaultAcl(default_acl) => match default_acl.kind {
                DefaultAclKind::Tables => &[Read, Write, Alter, Drop],
                DefaultAclKind::Sequences => &[Read, Write, Alter, Drop, Usage],
                DefaultAclKind::Schemas => &[Create, Usage],
            },
        };
        allowed.contains(&privilege)
    }
}

/// A privilege on an object, held by a user or role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grant {
    pub grantee: UserId,
    pub object: Object,
    pub privilege: Privilege,
}

/// The grantor of a privilege and the catalog version at which it was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantedBy {
    pub grantor: UserId,
    pub schema_version: u64,
}

/// An `ALTER USER` or `ALTER ROLE` action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    Rename(String),
    Password(Option<Verifier>),
    Login(bool),
    Superuser(bool),
    /// Converts a role into a user, so that it can log in and have a password.
    ConvertToUser,
    /// Sets a parameter's initial value for the user's new sessions. A `value` of `None` removes
    /// the setting.
    Setting {
        name: String,
        value: Option<String>,
    },
}

/// Returns the 42501 error for a denied `SET ROLE`.
pub fn role_denied(name: &str) -> SqlError {
    let message = format!("permission denied to set role \"{name}\"");
    SqlError::new(SqlState::InsufficientPrivilege, message)
}

/// All users, roles and grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    by_id: BTreeMap<UserId, User>,
    grants: BTreeMap<Grant, GrantedBy>,
}

impl Default for Users {
    /// Returns the initial state of a cluster: the roles `admin` and `public`, and `USAGE` on the
    /// `public` schema for all roles.
    fn default() -> Users {
        let user = |id, name: &str, kind, superuser| User {
            id,
            name: name.into(),
            kind,
            superuser,
            login: kind == UserKind::User,
            verifier: None,
            owner: ADMIN,
            settings: BTreeMap::new(),
            schema_version: 0,
        };
        let admin = user(ADMIN, ADMIN_NAME, UserKind::User, true);
        let public = user(PUBLIC, PUBLIC_NAME, UserKind::Role, false);
        let object = Object::Schema(Some(PUBLIC_NAMESPACE));
        let usage = Grant { grantee: PUBLIC, object, privilege: Privilege::Usage };
        let by = GrantedBy { grantor: ADMIN, schema_version: 0 };
        Users {
            by_id: BTreeMap::from([(ADMIN, admin), (PUBLIC, public)]),
            grants: BTreeMap::from([(usage, by)]),
        }
    }
}

impl Users {
    pub fn get(&self, id: UserId) -> Option<&User> {
        self.by_id.get(&id)
    }

    pub fn by_name(&self, name: &str) -> Option<&User> {
        self.by_id.values().find(|u| u.name == name)
    }

    pub fn iter(&self) -> impl Iterator<Item = &User> {
        self.by_id.values()
    }

    pub fn grants(&self) -> impl Iterator<Item = (&Grant, &GrantedBy)> {
        self.grants.iter()
    }

    /// Returns the user or role `name`, or fails with 42704 if it does not exist.
    pub fn require(&self, name: &str) -> SqlResult<&User> {
        self.by_name(name).ok_or_else(|| undefined(name))
    }

    /// Returns whether `user` holds `privilege` on `object` directly, through a role or as a
    /// superuser. The caller must check ownership separately.
    pub fn holds(&self, user: UserId, privilege: Privilege, object: Object) -> bool {
        self.has_superuser_privileges(user)
            || self.effective_roles(user).iter().any(|&grantee| {
                [object, object.all()]
                    .iter()
                    .any(|&object| self.grants.contains_key(&Grant { grantee, object, privilege }))
            })
    }

    /// Returns whether `user` is a superuser or a member of a superuser role.
    pub fn has_superuser_privileges(&self, user: UserId) -> bool {
        self.effective_roles(user).iter().any(|id| self.get(*id).is_some_and(|u| u.superuser))
    }

    /// Returns whether `user` is `role` or a direct or indirect member of it.
    pub fn is_member(&self, user: UserId, role: UserId) -> bool {
        self.effective_roles(user).contains(&role)
    }

    /// Returns `user`, `public`, and all roles of which `user` is a direct or indirect member.
    fn effective_roles(&self, user: UserId) -> BTreeSet<UserId> {
        let mut found = BTreeSet::from([user, PUBLIC]);
        let mut pending = vec![user];
        while let Some(member) = pending.pop() {
            for role in self.direct_roles(member) {
                if found.insert(role) {
                    pending.push(role);
                }
            }
        }
        found
    }

    fn direct_roles(&self, member: UserId) -> impl Iterator<Item = UserId> + '_ {
        let first = Grant {
            grantee: member,
            object: Object::Role(Some(UserId(0))),
            privilege: Privilege::Read,
        };
        self.grants
            .range(first..)
            .take_while(move |(g, _)| g.grantee == member)
            .filter(|(g, _)| g.privilege == Privilege::Execute)
            .filter_map(|(g, _)| match g.object {
                Object::Role(role) => role,
                _ => None,
            })
    }

    /// Adds a user or role. Fails with 42710 if the name is taken, and with 53400 if there are too
    /// many.
    pub fn create(&mut self, user: User) -> SqlResult<()> {
        if self.by_id.len() >= MAX_USERS {
            return Err(SqlError::new(
                SqlState::ConfigurationLimitExceeded,
                format!("a cluster can have at most {MAX_USERS} users and roles"),
            ));
        }
        self.check_new_name(&user.name)?;
        self.by_id.insert(user.id, user);
        Ok(())
    }

    fn check_new_name(&self, name: &str) -> SqlResult<()> {
        super::ddl::check_name(name)?;
        if self.by_name(name).is_some() {
            return Err(SqlError::new(
                SqlState::DuplicateObject,
                format!("role \"{name}\" already exists"),
            ));
        }
        Ok(())
    }

    pub fn alter(&mut self, id: UserId, change: &UserChange, schema_version: u64) -> SqlResult<()> {
        if let UserChange::Rename(name) = change {
            if id == ADMIN || id == PUBLIC {
                return Err(SqlError::unsupported("renaming a built-in role"));
            }
            self.check_new_name(name)?;
        }
        let is_built_in = id == ADMIN || id == PUBLIC;
        if is_built_in && matches!(change, UserChange::Superuser(_) | UserChange::ConvertToUser) {
            return Err(SqlError::unsupported("changing this attribute of a built-in role"));
        }
        let user = self.by_id.get_mut(&id).ok_or_else(|| undefined_id(id))?;
        match change {
            UserChange::Rename(name) => user.name.clone_from(name),
            UserChange::Password(_) if user.kind == UserKind::Role => {
                return Err(SqlError::unsupported("setting a password on a role"));
            }
            UserChange::Password(verifier) => user.verifier.clone_from(verifier),
            UserChange::Login(login) => user.login = *login,
            UserChange::Superuser(superuser) => user.superuser = *superuser,
            UserChange::ConvertToUser => {
                user.kind = UserKind::User;
                // Grants on the role now apply to a user, except for membership, which remains a
                // privilege on a role.
                let given = self.grants.iter().map(|(g, by)| (*g, *by));
                let is_moved = |g: &Grant| {
                    g.object == Object::Role(Some(id)) && g.privilege != Privilege::Execute
                };
                for (grant, by) in given.filter(|(g, _)| is_moved(g)).collect::<Vec<_>>() {
                    self.grants.remove(&grant);
                    self.grants.insert(Grant { object: Object::User(Some(id)), ..grant }, by);
                }
            }
            UserChange::Setting { name, value: Some(value) } => {
                user.settings.insert(name.clone(), value.clone());
            }
            UserChange::Setting { name, value: None } => {
                user.settings.remove(name);
            }
        }
        user.schema_version = schema_version;
        Ok(())
    }

    /// Removes a user or role together with all grants to it and on it. The caller must have
    /// checked that it owns no objects.
    pub fn drop(&mut self, id: UserId) -> SqlResult<()> {
        let user = self.get(id).ok_or_else(|| undefined_id(id))?;
        if id == ADMIN || id == PUBLIC {
            return Err(SqlError::new(
                SqlState::DependentObjectsStillExist,
                format!(
                    "cannot drop role {} because it is required by the database system",
                    user.name
                ),
            ));
        }
        self.by_id.remove(&id);
        self.grants.retain(|g, _| {
            g.grantee != id
                && g.object != Object::User(Some(id))
                && g.object != Object::Role(Some(id))
                && !matches!(g.object, Object::DefaultAcl(default_acl) if default_acl.creator == id)
        });
        for user in self.by_id.values_mut().filter(|u| u.owner == id) {
            user.owner = ADMIN;
        }
        Ok(())
    }

    /// Adds a grant and records its grantor and catalog version from `by`. Returns `false` if the
    /// grant already existed. Fails if the grantee does not exist or the privilege does not apply
    /// to the object.
    pub fn grant(&mut self, grant: Grant, by: GrantedBy) -> SqlResult<bool> {
        if self.get(grant.grantee).is_none() {
            return Err(undefined_id(grant.grantee));
        }
        if !grant.object.accepts(grant.privilege) {
            return Err(SqlError::new(
                SqlState::InvalidGrantOperation,
                format!(
                    "invalid privilege type {} for {}",
                    grant.privilege.name(),
                    grant.object.kind_name()
                ),
            ));
        }
        self.check_target(grant)?;
        Ok(self.grants.insert(grant, by).is_none())
    }

    fn check_target(&self, grant: Grant) -> SqlResult<()> {
        match grant.object {
            Object::User(Some(id)) | Object::DefaultAcl(DefaultAcl { creator: id, .. })
                if self.get(id).is_none() =>
            {
                Err(undefined_id(id))
            }
            Object::Role(Some(role)) => {
                let Some(found) = self.get(role) else { return Err(undefined_id(role)) };
                if grant.privilege == Privilege::Execute && self.is_member(role, grant.grantee) {
                    let member = self.get(grant.grantee).map_or("?", |u| u.name.as_str());
                    return Err(SqlError::new(
                        SqlState::InvalidGrantOperation,
                        format!("role \"{}\" is a member of role \"{member}\"", found.name),
                    ));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Removes a grant. Returns `false` if the grant did not exist.
    pub fn revoke(&mut self, grant: &Grant) -> bool {
        self.grants.remove(grant).is_some()
    }

    /// Removes all grants on a dropped object, and, for a schema, its default privileges.
    pub(super) fn remove_grants_on(&mut self, object: Object) {
        let is_within = |default_acl: DefaultAcl| {
            default_acl.schema.is_some_and(|schema| object == Object::Schema(Some(schema)))
        };
        self.grants.retain(|g, _| {
            g.object != object && !matches!(g.object, Object::DefaultAcl(a) if is_within(a))
        });
    }

    /// Grants the privileges that `ALTER DEFAULT PRIVILEGES` configured for `scope` on the newly
    /// created `object`. `schema_version` is the catalog version to record in the grants.
    pub(super) fn apply_default_acls(
        &mut self,
        scope: DefaultAcl,
        object: Object,
        schema_version: u64,
    ) {
        let all_schemas = DefaultAcl { schema: None, ..scope };
        let default_acl = [Object::DefaultAcl(scope), Object::DefaultAcl(all_schemas)];
        let applies = |g: &&Grant| default_acl.contains(&g.object) && g.grantee != scope.creator;
        let given: Vec<Grant> = self.grants.keys().filter(applies).copied().collect();
        let by = GrantedBy { grantor: scope.creator, schema_version };
        self.grants.extend(given.into_iter().map(|g| (Grant { object, ..g }, by)));
    }
}

/// Returns the 42704 error for a role that does not exist.
pub fn undefined(name: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("role \"{name}\" does not exist"))
}

fn undefined_id(id: UserId) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("role with OID {id} does not exist"))
}

impl Wire for Verifier {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(Verifier(Wire::read(r)?))
    }
}

impl Wire for Object {
    fn write(&self, w: &mut Writer) {
        match self {
            Object::Table(id) => {
                w.u8(0);
                id.write(w);
            }
            Object::User(id) => {
                w.u8(1);
                id.write(w);
            }
            Object::Role(id) => {
                w.u8(2);
                id.write(w);
            }
            Object::Schema(id) => {
                w.u8(3);
                id.write(w);
            }
            Object::DefaultAcl(default_acl) => {
                w.u8(4);
                default_acl.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        match r.u8()? {
            0 => Ok(Object::Table(Wire::read(r)?)),
            1 => Ok(Object::User(Wire::read(r)?)),
            2 => Ok(Object::Role(Wire::read(r)?)),
            3 => Ok(Object::Schema(Wire::read(r)?)),
            4 => Ok(Object::DefaultAcl(Wire::read(r)?)),
            tag => r.unknown_tag(tag),
        }
    }
}

impl Wire for UserChange {
    fn write(&self, w: &mut Writer) {
        match self {
            UserChange::Rename(name) => {
                w.u8(0);
                name.write(w);
            }
            UserChange::Password(verifier) => {
                w.u8(1);
                verifier.write(w);
            }
            UserChange::Login(login) => {
                w.u8(2);
                login.write(w);
            }
            UserChange::Setting { name, value } => {
                w.u8(3);
                name.write(w);
                value.write(w);
            }
            UserChange::Superuser(superuser) => {
                w.u8(4);
                superuser.write(w);
            }
            UserChange::ConvertToUser => w.u8(5),
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        match r.u8()? {
            0 => Ok(UserChange::Rename(Wire::read(r)?)),
            1 => Ok(UserChange::Password(Wire::read(r)?)),
            2 => Ok(UserChange::Login(Wire::read(r)?)),
            3 => Ok(UserChange::Setting { name: Wire::read(r)?, value: Wire::read(r)? }),
            4 => Ok(UserChange::Superuser(Wire::read(r)?)),
            5 => Ok(UserChange::ConvertToUser),
            tag => r.unknown_tag(tag),
        }
    }
}

wire_tags!(UserKind { User = 0, Role = 1 });
wire_tags!(Privilege {
    Read = 0,
    Write = 1,
    Create = 2,
    Alter = 3,
    Drop = 4,
    Execute = 5,
    Usage = 6
});
wire_struct!(User { id, name, kind, superuser, login, verifier, owner, settings, schema_version });
wire_struct!(DefaultAcl { creator, schema, kind });
wire_struct!(Grant { grantee, object, privilege });
wire_struct!(GrantedBy { grantor, schema_version });
wire_struct!(Users { by_id, grants });

#[cfg(test)]
mod tests {
    use super::*;

    fn add(users: &mut Users, id: u32, name: &str, kind: UserKind) -> UserId {
        let user = User {
            id: UserId(id),
            name: name.into(),
            kind,
            superuser: false,
            login: true,
            verifier: None,
            owner: ADMIN,
            settings: BTreeMap::new(),
            schema_version: 1,
        };
        users.create(user).unwrap();
        UserId(id)
    }

    fn grant(users: &mut Users, grantee: UserId, privilege: Privilege, object: Object) {
        let by = GrantedBy { grantor: ADMIN, schema_version: 1 };
        users.grant(Grant { grantee, object, privilege }, by).unwrap();
    }

    #[test]
    fn privileges_are_inherited_from_roles_wildcards_and_public() {
        let mut users = Users::default();
        let ann = add(&mut users, 100, "ann", UserKind::User);
        let readers = add(&mut users, 101, "readers", UserKind::Role);
        let staff = add(&mut users, 102, "staff", UserKind::Role);
        let table = Object::Table(Some(TableId(20_000)));
        assert!(!users.holds(ann, Privilege::Read, table));
        grant(&mut users, ann, Privilege::Execute, Object::Role(Some(staff)));
        grant(&mut users, staff, Privilege::Execute, Object::Role(Some(readers)));
        grant(&mut users, readers, Privilege::Read, table);
        assert!(users.holds(ann, Privilege::Read, table));
        assert!(!users.holds(ann, Privilege::Write, table));
        grant(&mut users, ann, Privilege::Create, Object::Table(None));
        assert!(users.holds(ann, Privilege::Create, Object::Table(None)));
        grant(&mut users, PUBLIC, Privilege::Write, table);
        assert!(users.holds(ann, Privilege::Write, table));
        assert!(users.holds(ADMIN, Privilege::Drop, table));
    }

    #[test]
    fn roles_form_no_cycle() {
        let mut users = Users::default();
        let a = add(&mut users, 100, "a", UserKind::Role);
        let b = add(&mut users, 101, "b", UserKind::Role);
        grant(&mut users, a, Privilege::Execute, Object::Role(Some(b)));
        let back =
            Grant { grantee: b, object: Object::Role(Some(a)), privilege: Privilege::Execute };
        let by = GrantedBy { grantor: ADMIN, schema_version: 1 };
        assert!(users.grant(back, by).is_err());
    }

    #[test]
    fn a_verifier_is_never_printed() {
        let text = format!("{:?}", Verifier("SCRAM-SHA-256$4096:salt$secret:secret".into()));
        assert!(!text.contains("secret"), "{text}");
    }

    #[test]
    fn dropping_user_removes_its_grants() {
        let mut users = Users::default();
        let ann = add(&mut users, 100, "ann", UserKind::User);
        grant(&mut users, ann, Privilege::Create, Object::Table(None));
        users.drop(ann).unwrap();
        assert!(users.grants().all(|(grant, _)| grant.grantee != ann));
        assert!(users.drop(ADMIN).is_err());
    }
}
