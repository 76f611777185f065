//! Roles, their attributes and memberships (PostgreSQL manual, "Database Roles").
//!
//! A user is a role that may log in. A member of a role may `SET ROLE` to it. It also has the
//! role's privileges without doing so, unless the chain of memberships passes through a `NOINHERIT`
//! role. Attributes, including `SUPERUSER`, are never inherited.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, UserId, Wire, wire_struct};
use basalt_types::privilege::RoleAttribute;

/// The ID of the bootstrap superuser, who owns the databases of a new cluster.
pub const ADMIN: UserId = UserId(10);
pub const ADMIN_NAME: &str = "admin";
/// The ID that stands for all roles in an access control list. No role has it.
pub const PUBLIC: UserId = UserId(0);
pub const PUBLIC_NAME: &str = "public";

/// The predefined role whose only, implicit member is the owner of the current database.
pub const DATABASE_OWNER: UserId = UserId(6_171);
pub const READ_ALL_DATA: UserId = UserId(6_181);
pub const WRITE_ALL_DATA: UserId = UserId(6_182);
pub const MONITOR: UserId = UserId(3_373);
const READ_ALL_SETTINGS: UserId = UserId(3_374);
pub const READ_ALL_STATS: UserId = UserId(3_375);
const STAT_SCAN_TABLES: UserId = UserId(3_377);
pub const SIGNAL_BACKEND: UserId = UserId(4_200);
pub const CHECKPOINT: UserId = UserId(4_544);
pub const CREATE_TABLES: UserId = UserId(9_001);
pub const ALTER_TABLES: UserId = UserId(9_002);
pub const DROP_TABLES: UserId = UserId(9_003);
pub const CREATE_ROLES: UserId = UserId(9_004);
pub const ALTER_ROLES: UserId = UserId(9_005);
pub const DROP_ROLES: UserId = UserId(9_006);

/// The predefined roles of PostgreSQL 15, followed by the ones that implement Picodata's privileges
/// on all objects of a kind. `pg_dumpall` preserves memberships in both.
const PREDEFINED: [(UserId, &str); 18] = [
    (DATABASE_OWNER, "pg_database_owner"),
    (READ_ALL_DATA, "pg_read_all_data"),
    (WRITE_ALL_DATA, "pg_write_all_data"),
    (MONITOR, "pg_monitor"),
    (READ_ALL_SETTINGS, "pg_read_all_settings"),
    (READ_ALL_STATS, "pg_read_all_stats"),
    (STAT_SCAN_TABLES, "pg_stat_scan_tables"),
    (UserId(4_569), "pg_read_server_files"),
    (UserId(4_570), "pg_write_server_files"),
    (UserId(4_571), "pg_execute_server_program"),
    (SIGNAL_BACKEND, "pg_signal_backend"),
    (CHECKPOINT, "pg_checkpoint"),
    (CREATE_TABLES, "pg_create_tables"),
    (ALTER_TABLES, "pg_alter_tables"),
    (DROP_TABLES, "pg_drop_tables"),
    (CREATE_ROLES, "pg_create_roles"),
    (ALTER_ROLES, "pg_alter_roles"),
    (DROP_ROLES, "pg_drop_roles"),
];

/// The maximum number of roles in a cluster.
pub const MAX_USERS: usize = 10_000;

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

/// A role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub id: UserId,
    pub name: String,
    pub attributes: BTreeSet<RoleAttribute>,
    /// The maximum number of concurrent sessions in the cluster, or -1 for no limit.
    pub connection_limit: i32,
    /// The password verifier, or `None` if the role has no password and so cannot log in over the
    /// network.
    pub verifier: Option<Verifier>,
    /// The time at which the password expires, in microseconds since 2000-01-01 UTC.
    pub valid_until: Option<i64>,
    /// The role that created this one.
    pub creator: UserId,
}

impl User {
    /// Creates a role with the defaults of `CREATE ROLE`.
    pub fn new(id: UserId, name: &str, creator: UserId) -> User {
        User {
            id,
            name: name.to_owned(),
            attributes: BTreeSet::from([RoleAttribute::Inherit]),
            connection_limit: -1,
            verifier: None,
            valid_until: None,
            creator,
        }
    }

    pub fn has(&self, attribute: RoleAttribute) -> bool {
        self.attributes.contains(&attribute)
    }

    pub fn is_superuser(&self) -> bool {
        self.has(RoleAttribute::Superuser)
    }

    /// Returns whether the role exists in every cluster and cannot be dropped.
    pub fn is_built_in(&self) -> bool {
        self.id == ADMIN || PREDEFINED.iter().any(|(id, _)| *id == self.id)
    }
}

/// A direct membership of one role in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    pub role: UserId,
    pub member: UserId,
    /// The role that granted the membership. It may have been dropped since.
    pub grantor: UserId,
    /// Whether the member may grant and revoke membership in the role.
    pub admin_option: bool,
}

/// The setting whose default for a role limits the memory of its sessions on each instance.
pub const MEMORY_LIMIT_SETTING: &str = "basalt.memory_limit";

/// The setting that lets a session read the past of tables that its role does not own.
pub const HISTORY_SETTING: &str = "allow_reading_history";

/// The settings that only a superuser may change.
pub const SUPERUSER_SETTINGS: &[&str] = &[
    HISTORY_SETTING,
    MEMORY_LIMIT_SETTING,
    basalt_types::extension::cron::LAUNCH_SETTING,
    "log_min_changed_rows",
    "log_min_duration_statement",
    "log_statement",
    "pg_stat_statements.track",
    "pg_stat_statements.track_utility",
    "pgaudit.log",
    "pgaudit.log_catalog",
    "pgaudit.log_client",
    "pgaudit.log_level",
    "pgaudit.log_parameter",
    "pgaudit.log_parameter_max_size",
    "pgaudit.log_relation",
    "pgaudit.log_rows",
    "pgaudit.log_statement",
    "pgaudit.log_statement_once",
    "pgaudit.role",
    "session_replication_role",
    "temp_file_limit",
];

/// The sessions to which a default parameter value applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DefaultScope {
    /// The role that logs in, or [`PUBLIC`] for all roles.
    pub role: UserId,
    /// The database, or `None` for all. A value for one takes precedence for the same `role`.
    pub database: Option<DatabaseId>,
}

/// The parameter values that new sessions start with, by name and in the syntax of `SET`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionDefaults {
    /// The values of each scope that has any.
    pub by_scope: BTreeMap<DefaultScope, BTreeMap<String, String>>,
}

impl SessionDefaults {
    /// Returns the value of the setting `name` for `role` in all databases, if it has one.
    pub fn for_role(&self, role: UserId, name: &str) -> Option<&str> {
        let value = |role| self.by_scope.get(&DefaultScope { role, database: None })?.get(name);
        value(role).or_else(|| value(PUBLIC)).map(String::as_str)
    }

    /// Returns the values that apply to a session of `role` in `database`.
    pub fn for_session(&self, role: UserId, database: DatabaseId) -> BTreeMap<String, String> {
        let scopes =
            [(PUBLIC, None), (PUBLIC, Some(database)), (role, None), (role, Some(database))];
        let values = |(role, database)| self.by_scope.get(&DefaultScope { role, database });
        let mut all = BTreeMap::new();
        scopes.into_iter().filter_map(values).for_each(|values| all.extend(values.clone()));
        all
    }

    /// Sets the parameter `name` to `value`. Removes its value if that is `None`, and all values of
    /// `scope` if `name` is.
    pub(crate) fn set(&mut self, scope: DefaultScope, name: Option<&str>, value: Option<&str>) {
        let values = self.by_scope.entry(scope).or_default();
        values.retain(|known, _| name.is_some_and(|name| name != known));
        values.extend(name.zip(value).map(|(name, value)| (name.to_owned(), value.to_owned())));
        if values.is_empty() {
            self.by_scope.remove(&scope);
        }
    }
}

/// Returns the 42501 error for a denied `SET ROLE`.
pub fn role_denied(name: &str) -> SqlError {
    let message = format!("permission denied to set role \"{name}\"");
    SqlError::new(SqlState::InsufficientPrivilege, message)
}

/// Returns the 42704 error for a role that does not exist.
pub fn undefined(name: &str) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("role \"{name}\" does not exist"))
}

/// All roles and memberships. A clone shares them until it is changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    by_id: Arc<BTreeMap<UserId, User>>,
    /// The memberships by (member, role). They form no cycle.
    memberships: Arc<BTreeMap<(UserId, UserId), Membership>>,
    pub defaults: Arc<SessionDefaults>,
    /// The implicit member of [`DATABASE_OWNER`], which depends on the view of the catalog.
    pub database_owner: UserId,
}

impl Default for Users {
    /// Returns the roles of a new cluster: `admin` and the predefined roles.
    fn default() -> Users {
        let (by_id, memberships, defaults) = Default::default();
        let mut users = Users { by_id, memberships, defaults, database_owner: ADMIN };
        let attributes = RoleAttribute::KEYWORDS.iter().map(|(attribute, _)| *attribute).collect();
        users.put(User { attributes, ..User::new(ADMIN, ADMIN_NAME, ADMIN) });
        for (id, name) in PREDEFINED {
            users.put(User::new(id, name, ADMIN));
        }
        for role in [READ_ALL_SETTINGS, READ_ALL_STATS, STAT_SCAN_TABLES] {
            let (member, grantor) = (MONITOR, ADMIN);
            users.put_membership(Membership { role, member, grantor, admin_option: false });
        }
        users
    }
}

impl Users {
    pub fn get(&self, id: UserId) -> Option<&User> {
        self.by_id.get(&id)
    }

    pub fn by_name(&self, name: &str) -> Option<&User> {
        self.by_id.values().find(|u| u.name == name)
    }

    /// Iterates over all roles in OID order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &User> {
        self.by_id.values()
    }

    /// Returns the role `name`, or fails with 42704 if it does not exist.
    pub fn require(&self, name: &str) -> SqlResult<&User> {
        self.by_name(name).ok_or_else(|| undefined(name))
    }

    /// Returns the ID of the role `name`, or [`PUBLIC`] for `public`. Fails with 42704 if there is
    /// no such role.
    pub fn grantee(&self, name: &str) -> SqlResult<UserId> {
        if name == PUBLIC_NAME { Ok(PUBLIC) } else { Ok(self.require(name)?.id) }
    }

    /// Returns the name of a role, or an empty string if it does not exist.
    pub fn name(&self, id: UserId) -> &str {
        self.get(id).map_or("", |user| &user.name)
    }

    /// Returns whether the role `id` exists and itself has `attribute`.
    pub fn has(&self, id: UserId, attribute: RoleAttribute) -> bool {
        self.get(id).is_some_and(|user| user.has(attribute))
    }

    /// Iterates over all direct memberships, ordered by member.
    pub fn memberships(&self) -> impl Iterator<Item = &Membership> {
        self.memberships.values()
    }

    pub fn membership(&self, member: UserId, role: UserId) -> Option<&Membership> {
        self.memberships.get(&(member, role))
    }

    /// Returns whether `user` may `SET ROLE` to `role`: it is a superuser, the role itself, or a
    /// direct or indirect member.
    pub fn is_member(&self, user: UserId, role: UserId) -> bool {
        self.has(user, RoleAttribute::Superuser) || self.all_roles(user).contains(&role)
    }

    /// Returns whether `user` is a superuser or has the admin option on `role`, directly or as a
    /// member of another role.
    pub fn is_admin(&self, user: UserId, role: UserId) -> bool {
        let has_option = |member| self.membership(member, role).is_some_and(|m| m.admin_option);
        self.has(user, RoleAttribute::Superuser) || self.all_roles(user).into_iter().any(has_option)
    }

    /// Returns `user` and all roles of which it is a direct or indirect member.
    pub fn all_roles(&self, user: UserId) -> Vec<UserId> {
        self.reachable(user, |_| true)
    }

    /// Returns `user` and the roles whose privileges it inherits, nearest first.
    pub fn inherited_roles(&self, user: UserId) -> Vec<UserId> {
        self.reachable(user, |member| self.has(member, RoleAttribute::Inherit))
    }

    /// Searches the membership graph breadth-first from `user`, following only the memberships of
    /// the roles that `is_followed` accepts.
    fn reachable(&self, user: UserId, is_followed: impl Fn(UserId) -> bool) -> Vec<UserId> {
        let (mut found, mut seen) = (vec![user], BTreeSet::from([user]));
        let mut next = 0;
        while let Some(&member) = found.get(next) {
            next += 1;
            if !is_followed(member) {
                continue;
            }
            let direct = self.memberships.range((member, UserId(0))..=(member, UserId(u32::MAX)));
            let implicit = (member == self.database_owner).then_some(DATABASE_OWNER);
            let roles = direct.map(|(_, membership)| membership.role).chain(implicit);
            found.extend(roles.filter(|role| seen.insert(*role)));
        }
        found
    }

    /// Adds a role, or replaces the role with the same ID.
    pub fn put(&mut self, user: User) {
        Arc::make_mut(&mut self.by_id).insert(user.id, user);
    }

    /// Removes a role together with its memberships and those of its members.
    pub fn remove(&mut self, id: UserId) {
        self.remove_defaults(|scope| scope.role == id);
        Arc::make_mut(&mut self.memberships)
            .retain(|(member, role), _| *member != id && *role != id);
        let by_id = Arc::make_mut(&mut self.by_id);
        by_id.remove(&id);
        for user in by_id.values_mut().filter(|user| user.creator == id) {
            user.creator = ADMIN;
        }
    }

    /// Removes the default parameter values whose scope `is_removed` accepts.
    pub(crate) fn remove_defaults(&mut self, is_removed: impl Fn(&DefaultScope) -> bool) {
        Arc::make_mut(&mut self.defaults).by_scope.retain(|scope, _| !is_removed(scope));
    }

    pub fn put_membership(&mut self, membership: Membership) {
        Arc::make_mut(&mut self.memberships)
            .insert((membership.member, membership.role), membership);
    }

    pub(crate) fn remove_membership(&mut self, member: UserId, role: UserId) {
        Arc::make_mut(&mut self.memberships).remove(&(member, role));
    }
}

impl Wire for Verifier {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(Verifier(Wire::read(r)?))
    }
}

wire_struct!(User { id, name, attributes, connection_limit, verifier, valid_until, creator });
wire_struct!(Membership { role, member, grantor, admin_option });
wire_struct!(DefaultScope { role, database });
wire_struct!(SessionDefaults { by_scope });

impl Wire for Users {
    fn write(&self, w: &mut Writer) {
        self.by_id.write(w);
        self.memberships.write(w);
        self.defaults.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Users> {
        let (by_id, memberships, defaults) = (Wire::read(r)?, Wire::read(r)?, Wire::read(r)?);
        Ok(Users { by_id, memberships, defaults, database_owner: ADMIN })
    }
}
