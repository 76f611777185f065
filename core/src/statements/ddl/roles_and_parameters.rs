//! Translation of bound role, privilege and `ALTER SYSTEM` statements into ring entries.

use basalt_base::error::SqlState;
use basalt_base::{SqlError, SqlResult, UserId};
use basalt_catalog::access::{
    Access, AccessChange, AccessRequest, AlterRole, CreateRole, DefaultChange,
    DefaultPrivilegeChange, DropRoles, GrantSpec, MembershipChange, PrivilegeChange,
    RoleAlteration, RoleProperties,
};
use basalt_catalog::ddl::Namespace;
use basalt_catalog::ddl::namespaces;
use basalt_catalog::roles::{MEMORY_LIMIT_SETTING, PUBLIC_NAME, Verifier};
use basalt_cluster::homes::{REPLICASETS_SETTING, parse_replica_sets};
use basalt_cluster::password::check_password;
use basalt_cluster::{RingEntry, RingState};
use basalt_parser::{
    AccessStmt, AlterSystem, GrantClause, GrantObjects, MembershipStmt, Password, RoleChange,
    RoleName, RoleOptions, RoutineKind, SessionDefaultStmt, SetScope, SetValue, SystemScope,
};
use basalt_pgwire::scram;
use basalt_runtime::Rng;
use basalt_session::SessionContext;
use basalt_session::settings::{
    LoginInfo, NO_ROLE, Settings, memory_limit_scope_error, parse_memory_limit,
    replicasets_scope_error,
};
use basalt_types::privilege::{AclKind, RoleAttribute};
use basalt_types::{Datum, SqlType, TextContext, text_format};

use crate::context::state::State;

/// The inputs of a role statement that come from the instance rather than from the ring.
pub struct AccessInputs {
    scram_iterations: u32,
    /// The source of password salts.
    rng: Rng,
    /// The current time, in microseconds since 2000-01-01 UTC.
    now: i64,
}

impl AccessInputs {
    pub fn new(state: &mut State) -> AccessInputs {
        AccessInputs {
            scram_iterations: state.env.config.limits.scram_iterations,
            rng: Rng::from_seed(state.env.random()),
            now: state.env.now.wall.since_2000(),
        }
    }
}

/// Returns the request for a statement that manages roles or privileges, with the names, passwords
/// and times that depend on the session resolved.
pub fn access_request(
    ring: &RingState,
    context: &SessionContext,
    stmt: &AccessStmt,
    inputs: AccessInputs,
) -> SqlResult<AccessRequest> {
    let change = Translator { ring, context, inputs }.change(stmt)?;
    let session_user = ring.catalog.users.by_name(&context.values.session_user);
    let session_user = session_user.map_or(context.user, |user| user.id);
    Ok(AccessRequest { requester: context.user, session_user, change })
}

/// The state for resolving the parts of a statement that depend on the session or the instance.
struct Translator<'a> {
    ring: &'a RingState,
    context: &'a SessionContext,
    inputs: AccessInputs,
}

impl Translator<'_> {
    fn change(&mut self, stmt: &AccessStmt) -> SqlResult<AccessChange> {
        Ok(match stmt {
            AccessStmt::CreateRole { name, if_not_exists, options } => {
                AccessChange::CreateRole(CreateRole {
                    name: name.clone(),
                    if_not_exists: *if_not_exists,
                    properties: self.properties(options)?,
                    in_roles: self.names(&options.in_roles),
                    members: self.names(&options.members),
                    admins: self.names(&options.admins),
                })
            }
            AccessStmt::AlterRole { role, change } => {
                let name = self.name(role);
                let alteration = self.alteration(change)?;
                AccessChange::AlterRole(AlterRole { name, alteration })
            }
            AccessStmt::SessionDefault(stmt) => AccessChange::SessionDefault(self.default(stmt)?),
            AccessStmt::DropRole { names, if_exists } => {
                AccessChange::DropRoles(DropRoles { names: names.clone(), if_exists: *if_exists })
            }
            AccessStmt::Membership(stmt) => AccessChange::Membership(self.membership(stmt)?),
            AccessStmt::Privileges { grant, on } => {
                let grant = self.grant(grant)?;
                let (kind, objects) = self.objects(on)?;
                AccessChange::Privileges(PrivilegeChange { grant, kind, objects })
            }
            AccessStmt::DefaultPrivileges { creators, schemas, kind, grant } => {
                AccessChange::DefaultPrivileges(DefaultPrivilegeChange {
                    grant: self.grant(grant)?,
                    kind: *kind,
                    creators: self.names(creators),
                    schemas: schemas.clone(),
                })
            }
            AccessStmt::DropOwnedPrivileges(roles) => {
                AccessChange::DropOwnedPrivileges(self.names(roles))
            }
        })
    }

    fn name(&self, role: &RoleName) -> String {
        match role {
            RoleName::Named(name) => name.clone(),
            RoleName::Current => self.ring.catalog.users.name(self.context.user).to_owned(),
            RoleName::Session => self.context.values.session_user.to_string(),
        }
    }

    fn names(&self, roles: &[RoleName]) -> Vec<String> {
        roles.iter().map(|role| self.name(role)).collect()
    }

    fn properties(&mut self, options: &RoleOptions) -> SqlResult<RoleProperties> {
        let password = match &options.password {
            Some(Some(password)) => Some(Some(self.verifier(password)?)),
            Some(None) => Some(None),
            None => None,
        };
        Ok(RoleProperties {
            attributes: options.attributes.clone(),
            password,
            connection_limit: options.connection_limit,
            valid_until: options.valid_until.as_deref().map(|text| self.time(text)).transpose()?,
        })
    }

    fn time(&self, text: &str) -> SqlResult<i64> {
        let context = TextContext::new(&self.context.values.style, self.inputs.now);
        match text_format::parse_in(SqlType::TimestampTz, -1, text, &context)? {
            Datum::Timestamp(time) => Ok(time),
            _ => Err(SqlError::internal("VALID UNTIL is not a timestamp")),
        }
    }

    fn verifier(&mut self, Password(password): &Password) -> SqlResult<Verifier> {
        // Accept a precomputed SCRAM verifier, as found in dumps. The password policy cannot be
        // checked, because the password is not recoverable.
        if let Some(given) = scram::Verifier::parse(password) {
            return Ok(Verifier(given.stored_form()));
        }
        let digits = password.strip_prefix("md5").unwrap_or_default();
        if digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(SqlError::unsupported("the MD5 hash of a password"));
        }
        check_password(self.ring, password)?;
        let AccessInputs { scram_iterations, rng, .. } = &mut self.inputs;
        Ok(Verifier(scram::Verifier::from_password(password, *scram_iterations, rng).stored_form()))
    }

    fn alteration(&mut self, change: &RoleChange) -> SqlResult<RoleAlteration> {
        Ok(match change {
            RoleChange::Options(options) => RoleAlteration::Properties(self.properties(options)?),
            RoleChange::Rename(to) => RoleAlteration::Rename(to.clone()),
        })
    }

    fn default(&self, stmt: &SessionDefaultStmt) -> SqlResult<DefaultChange> {
        let database = stmt.database.as_ref().map(|name| self.ring.catalog.databases.require(name));
        let database = database.transpose()?.map(|def| def.id);
        let role = stmt.role.as_ref().map(|role| self.name(role));
        let setting = stmt.setting.as_ref().map(|(name, value)| self.setting(name, value));
        let (name, value) = setting.transpose()?.unzip();
        let value = value.flatten();
        if let (Some(REPLICASETS_SETTING), Some(value)) = (name.as_deref(), &value) {
            parse_replica_sets(value)?;
            if role.is_some() || database.is_none() {
                return Err(replicasets_scope_error());
            }
        }
        if let (Some(MEMORY_LIMIT_SETTING), Some(value)) = (name.as_deref(), &value) {
            parse_memory_limit(value)?;
            if database.is_some() {
                return Err(memory_limit_scope_error());
            }
        }
        Ok(DefaultChange { role, database, name, value })
    }

    /// Validates `SET name = value` by applying it to scratch session settings. Returns the
    /// normalized name, and the normalized value unless the parameter is reset.
    fn setting(&self, name: &str, value: &SetValue) -> SqlResult<(String, Option<String>)> {
        let mut session = Settings::new(&LoginInfo { user: PUBLIC_NAME, superuser: false });
        session.set_superuser(self.ring.catalog.is_superuser(self.context.user));
        session.set_cluster_format(self.ring.format());
        let name = name.to_lowercase();
        session.check_privilege(&name)?;
        let SetValue::Values(values) = value else {
            session.reset(SetScope::Session, &name)?;
            let canonical = session.show(&name).map_or(name.as_str(), |(canonical, _)| canonical);
            return Ok((canonical.to_owned(), None));
        };
        if name == "role" && values.concat() != NO_ROLE {
            let assumed = self.ring.catalog.assumable_role(self.context.user, &values.concat())?;
            session.allow_role(&assumed.name);
        }
        session.set(&name, values)?;
        let (name, value) = session.show(&name)?;
        Ok((name.to_owned(), Some(value.into_owned())))
    }

    fn membership(&self, stmt: &MembershipStmt) -> SqlResult<MembershipChange> {
        let members = self.names(&stmt.members);
        if stmt.is_shorthand && members.iter().any(|member| member == PUBLIC_NAME) {
            return Err(SqlError::unsupported("a privilege on all objects of a kind for PUBLIC")
                .with_hint("Grant it to a role, or name the objects."));
        }
        if let Some(inherit) = stmt.inherit {
            members.iter().try_for_each(|member| self.check_inherit(member, inherit))?;
        }
        let granted_by = stmt.granted_by.as_ref().map(|role| self.name(role));
        Ok(MembershipChange { action: stmt.action, roles: stmt.roles.clone(), members, granted_by })
    }

    /// Fails with 0A000 unless the option `INHERIT` of a membership repeats the attribute of its
    /// `member`. As in PostgreSQL 15, that attribute applies to all memberships of the role.
    fn check_inherit(&self, member: &str, inherit: bool) -> SqlResult<()> {
        if self.ring.catalog.users.require(member)?.has(RoleAttribute::Inherit) == inherit {
            return Ok(());
        }
        let (value, attribute) = if inherit { ("TRUE", "NOINHERIT") } else { ("FALSE", "INHERIT") };
        let feature = format!("INHERIT {value} for a member with the attribute {attribute}");
        let hint = format!("The attribute of role \"{member}\" applies to all of its memberships.");
        Err(SqlError::unsupported(feature).with_hint(hint))
    }

    fn grant(&self, clause: &GrantClause) -> SqlResult<GrantSpec> {
        let GrantClause { action, privileges, grantees, granted_by, .. } = clause;
        if let Some(grantor) = granted_by
            && self.ring.catalog.users.require(&self.name(grantor))?.id != self.context.user
        {
            return Err(SqlError::new(
                SqlState::FeatureNotSupported,
                "grantor must be current user",
            ));
        }
        let (privileges, grantees) = (privileges.clone(), self.names(grantees));
        Ok(GrantSpec { action: *action, privileges, grantees })
    }

    /// Returns the kind and the OIDs of the objects of a `GRANT` or `REVOKE`.
    fn objects(&self, on: &GrantObjects) -> SqlResult<(AclKind, Vec<u32>)> {
        match on {
            GrantObjects::Resolved(kind, oids) => Ok((*kind, oids.clone())),
            GrantObjects::Named(kind, names) => {
                let oids = names.iter().map(|name| self.named_object(*kind, name));
                Ok((*kind, oids.collect::<SqlResult<_>>()?))
            }
            GrantObjects::InSchemas(kind, names) => {
                let oids = names.iter().map(|name| self.objects_in(*kind, name));
                Ok((*kind, oids.collect::<SqlResult<Vec<_>>>()?.concat()))
            }
            GrantObjects::RoutinesInSchemas(kind, names) => {
                let oids = names.iter().map(|name| self.objects_in(AclKind::Function, name));
                let mut oids = oids.collect::<SqlResult<Vec<_>>>()?.concat();
                let is_procedure = |oid: &u32| {
                    self.ring.catalog.functions.by_oid(*oid).is_some_and(|def| def.is_procedure)
                };
                oids.retain(|oid| {
                    *kind == RoutineKind::Routine
                        || is_procedure(oid) == (*kind == RoutineKind::Procedure)
                });
                Ok((AclKind::Function, oids))
            }
            GrantObjects::Qualified(..) | GrantObjects::Functions(_) => {
                Err(SqlError::internal("the objects of GRANT were not resolved"))
            }
        }
    }

    fn named_object(&self, kind: AclKind, name: &str) -> SqlResult<u32> {
        match kind {
            AclKind::Schema => Ok(self.schema(name)?.id.0),
            AclKind::Database => Ok(self.ring.catalog.databases.require(name)?.id.0),
            _ => Ok(self.ring.catalog.users.require(name)?.id.0),
        }
    }

    fn objects_in(&self, kind: AclKind, schema: &str) -> SqlResult<Vec<u32>> {
        let catalog = &self.ring.catalog;
        catalog.check(self.context.user, Access::UseSchema(self.schema(schema)?))?;
        if kind == AclKind::Function {
            let functions = catalog.functions.iter().filter(|def| def.schema == schema);
            return Ok(functions.map(|def| def.oid).collect());
        }
        let relations = catalog.tables.in_schema(schema);
        let wanted = relations.filter(|r| r.sequence().is_some() == (kind == AclKind::Sequence));
        Ok(wanted.map(|relation| relation.id.0).collect())
    }

    fn schema(&self, name: &str) -> SqlResult<&Namespace> {
        if namespaces::is_built_in(name) {
            return Err(SqlError::unsupported("changing the privileges on a built-in object"));
        }
        self.ring.catalog.namespaces.require(name)
    }
}

/// Returns the ring entries that set or reset the parameters of an `ALTER SYSTEM` statement. Fails
/// unless the user `by` has the privilege to run it.
pub fn alter_system_entries(
    ring: &RingState,
    by: UserId,
    stmt: &AlterSystem,
) -> SqlResult<Vec<RingEntry>> {
    ring.catalog.check(by, Access::Administer)?;
    let reset = |(key, tier)| RingEntry::SetConfig { key, tier, value: None };
    let (key, value, scope) = match stmt {
        AlterSystem::Set { name, value, scope } => (name.clone(), set_value(value)?, scope),
        AlterSystem::Reset { name, scope } => (name.clone(), None, scope),
        AlterSystem::ResetAll { scope } => {
            let in_scope = |(_, tier): &(String, String)| match scope {
                SystemScope::Tier(only) => tier == only,
                SystemScope::Cluster | SystemScope::AllTiers => true,
            };
            return Ok(ring
                .config
                .keys()
                .filter(|key| in_scope(key))
                .cloned()
                .map(reset)
                .collect());
        }
    };
    let overrides = ring.config.keys().filter(|(name, tier)| *name == key && !tier.is_empty());
    let (tier, replaced) = match scope {
        SystemScope::Cluster => (String::new(), Vec::new()),
        SystemScope::Tier(tier) => (tier.clone(), Vec::new()),
        SystemScope::AllTiers => (String::new(), overrides.cloned().map(reset).collect()),
    };
    Ok(std::iter::once(RingEntry::SetConfig { key, tier, value }).chain(replaced).collect())
}

fn set_value(value: &SetValue) -> SqlResult<Option<String>> {
    Ok(match value {
        SetValue::Default => None,
        SetValue::Values(values) => match values.as_slice() {
            [one] => Some(one.clone()),
            _ => {
                return Err(SqlError::new(
                    SqlState::InvalidParameterValue,
                    "one value is expected",
                ));
            }
        },
    })
}
