//! Translation of bound role, privilege and `ALTER SYSTEM` statements into ring entries.

use std::collections::BTreeSet;

use basalt_base::error::SqlState;
use basalt_base::limits::CATALOG_CHANGES_MAX;
use basalt_base::{SqlError, SqlResult, UserId};
use basalt_catalog::catalog::Access;
use basalt_catalog::roles::{
    self, DefaultAcl, Object, PUBLIC, Privilege, User, UserChange, UserKind, Users, Verifier,
};
use basalt_cluster::password::check_password;
use basalt_cluster::ring_entry::CreateUser;
use basalt_cluster::{RingEntry, RingState};
use basalt_parser::{
    AccessStmt, AlterSystem, DefaultPrivileges, Grant, GrantObjects, GrantSubject,
    Privilege as Word, PublicObjects, SetScope, SetValue, SystemScope, UserChange as Change,
    UserOptions, object_name,
};
use basalt_pgwire::scram;
use basalt_runtime::Rng;
use basalt_session::SessionContext;
use basalt_session::settings::{LoginInfo, Settings};
use basalt_types::object_kind::DefaultAclKind;
use sqlparser::ast::ObjectName;

use super::ring_view::RingView;
use crate::state::State;

/// Returns the ring entries for a statement that manages roles or privileges. Fails if the
/// session's user lacks the privileges to run it.
pub fn access_entries(
    state: &mut State,
    context: &SessionContext,
    stmt: &AccessStmt,
) -> SqlResult<Vec<RingEntry>> {
    let by = context.user;
    let iterations = state.config.limits.scram_iterations;
    let mut rng = Rng::from_seed(state.random());
    let ring = &*RingView::new(state.ring.as_ref(), context.transaction.as_deref())?;
    match stmt {
        AccessStmt::CreateUser { name, if_not_exists, options } => {
            ring.catalog.check(by, Access::CreateUser)?;
            let verifier = match &options.password {
                Some(password) => Some(verifier(ring, password, iterations, &mut rng)?),
                None => None,
            };
            let create = CreateUser {
                name: name.clone(),
                kind: UserKind::User,
                if_not_exists: *if_not_exists,
                login: options.login.unwrap_or(true),
                verifier,
                owner: by,
            };
            Ok(vec![create_user_entry(ring, create, options)?])
        }
        AccessStmt::CreateRole { name, if_not_exists, options } => {
            ring.catalog.check(by, Access::CreateRole)?;
            let create = CreateUser {
                name: name.clone(),
                kind: UserKind::Role,
                if_not_exists: *if_not_exists,
                login: false,
                verifier: None,
                owner: by,
            };
            Ok(vec![create_user_entry(ring, create, options)?])
        }
        AccessStmt::AlterUser { name, change } => {
            let user = ring.catalog.users.require(name)?;
            if user.id != by || !is_allowed_on_self(change) {
                ring.catalog.check(by, Access::AlterUser(user))?;
            }
            let changes = match change {
                Change::Rename(to) => vec![UserChange::Rename(to.clone())],
                Change::Set { name, value } => vec![setting(user, name, value)?],
                Change::ResetAll => {
                    let reset =
                        |name: &String| UserChange::Setting { name: name.clone(), value: None };
                    user.settings.keys().map(reset).collect()
                }
                Change::Options(options) => {
                    user_changes(ring, by, user, options, iterations, &mut rng)?
                }
            };
            let entry = |change| RingEntry::AlterUser { id: user.id, change };
            let mut entries: Vec<RingEntry> = changes.into_iter().map(entry).collect();
            if let Change::Options(UserOptions { creates_roles: Some(creates), .. }) = change {
                entries.extend(createrole_entries(ring, by, user.id, *creates)?);
            }
            Ok(entries)
        }
        AccessStmt::DropUser { names, if_exists } | AccessStmt::DropRole { names, if_exists } => {
            let mut dropped = Vec::new();
            for name in names {
                if *if_exists && ring.catalog.users.by_name(name).is_none() {
                    continue;
                }
                let user = ring.catalog.users.require(name)?;
                ring.catalog.check(by, Access::DropUser(user))?;
                dropped.push(user.id);
            }
            let mut seen = BTreeSet::new();
            dropped.retain(|id| seen.insert(*id));
            check_change_count(dropped.len())?;
            Ok(dropped.into_iter().map(|id| RingEntry::DropUser { id }).collect())
        }
        AccessStmt::Grant(grant) => privilege_entries(ring, context, grant, false),
        AccessStmt::Revoke(grant) => privilege_entries(ring, context, grant, true),
        AccessStmt::DefaultPrivileges(stmt) => default_privilege_entries(ring, context, stmt),
    }
}

fn denied(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InsufficientPrivilege, message)
}

/// Returns the ring entry that creates the user or role in `create`, with the attributes and role
/// memberships in `options`. Fails if the creating user may not grant them.
fn create_user_entry(
    ring: &RingState,
    create: CreateUser,
    options: &UserOptions,
) -> SqlResult<RingEntry> {
    let by = create.owner;
    let superuser = options.superuser == Some(true);
    if superuser && !ring.catalog.is_superuser(by) {
        return Err(denied("must be superuser to create superusers"));
    }
    let mut privileges = Vec::new();
    for name in &options.roles {
        let role = Object::Role(Some(ring.catalog.users.require(name)?.id));
        check_may_grant_on(ring, by, role)?;
        privileges.push((role, Privilege::Execute));
    }
    if options.creates_roles == Some(true) {
        check_may_grant_createrole(ring, by)?;
        privileges.extend(CREATEROLE_PRIVILEGES);
    }
    if !superuser && privileges.is_empty() {
        return Ok(RingEntry::CreateUser(create));
    }
    Ok(RingEntry::CreateUserWithPrivileges { create, superuser, privileges })
}

/// The privileges that make up the `CREATEROLE` attribute.
const CREATEROLE_PRIVILEGES: [(Object, Privilege); 6] = [
    (Object::User(None), Privilege::Create),
    (Object::User(None), Privilege::Alter),
    (Object::User(None), Privilege::Drop),
    (Object::Role(None), Privilege::Create),
    (Object::Role(None), Privilege::Alter),
    (Object::Role(None), Privilege::Drop),
];

/// Checks that the user `by` may grant or revoke `CREATEROLE`, which requires having that
/// attribute.
fn check_may_grant_createrole(ring: &RingState, by: UserId) -> SqlResult<()> {
    let users = &ring.catalog.users;
    let has_all = CREATEROLE_PRIVILEGES
        .iter()
        .all(|(object, privilege)| users.holds(by, *privilege, *object));
    if has_all { Ok(()) } else { Err(denied("permission denied")) }
}

/// Returns the ring entries with which the user `by` gives `grantee` the `CREATEROLE` attribute, or
/// revokes it if `creates` is `false`. Omits privileges that are already in the requested state.
fn createrole_entries(
    ring: &RingState,
    by: UserId,
    grantee: UserId,
    creates: bool,
) -> SqlResult<Vec<RingEntry>> {
    let grant = |(object, privilege)| roles::Grant { grantee, object, privilege };
    let is_granted = |grant: &roles::Grant| ring.catalog.users.grants().any(|(g, _)| g == grant);
    let changed =
        CREATEROLE_PRIVILEGES.into_iter().map(grant).filter(|grant| is_granted(grant) != creates);
    let changed: Vec<roles::Grant> = changed.collect();
    if !changed.is_empty() {
        check_may_grant_createrole(ring, by)?;
    }
    Ok(changed.into_iter().map(|grant| grant_entry(grant, by, !creates)).collect())
}

fn grant_entry(grant: roles::Grant, grantor: UserId, revoke: bool) -> RingEntry {
    if revoke { RingEntry::Revoke { grant } } else { RingEntry::Grant { grantor, grant } }
}

/// Returns whether users may apply `change` to their own role without further privileges. This is
/// true for the password and for session defaults.
fn is_allowed_on_self(change: &Change) -> bool {
    match change {
        Change::Rename(_) => false,
        Change::Options(options) => {
            let others =
                UserOptions { password: None, no_password: false, method: None, ..options.clone() };
            others == UserOptions::default()
        }
        Change::Set { .. } | Change::ResetAll => true,
    }
}

fn verifier(
    ring: &RingState,
    password: &str,
    iterations: u32,
    rng: &mut Rng,
) -> SqlResult<Verifier> {
    // Accept a precomputed SCRAM verifier, as found in dumps. The password policy cannot be
    // checked, because the password is not recoverable.
    if let Some(given) = scram::Verifier::parse(password) {
        return Ok(Verifier(given.stored_form()));
    }
    let digits = password.strip_prefix("md5").unwrap_or_default();
    if digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(SqlError::unsupported("the MD5 hash of a password"));
    }
    check_password(ring, password)?;
    Ok(Verifier(scram::Verifier::from_password(password, iterations, rng).stored_form()))
}

fn user_changes(
    ring: &RingState,
    by: UserId,
    user: &User,
    options: &UserOptions,
    iterations: u32,
    rng: &mut Rng,
) -> SqlResult<Vec<UserChange>> {
    let mut changes = Vec::new();
    if let Some(superuser) = options.superuser {
        if !ring.catalog.is_superuser(by) {
            let message =
                "must be superuser to alter superuser roles or change superuser attribute";
            return Err(denied(message));
        }
        if superuser != user.superuser {
            changes.push(UserChange::Superuser(superuser));
        }
    }
    let is_for_users = options.login == Some(true) || options.password.is_some();
    if user.kind == UserKind::Role && is_for_users {
        changes.push(UserChange::ConvertToUser);
    }
    if let Some(password) = &options.password {
        changes.push(UserChange::Password(Some(verifier(ring, password, iterations, rng)?)));
    }
    if options.no_password && user.verifier.is_some() {
        changes.push(UserChange::Password(None));
    }
    if let Some(login) = options.login {
        changes.push(UserChange::Login(login));
    }
    Ok(changes)
}

/// Validates `ALTER ROLE user SET name = value` by applying it to scratch session settings. Returns
/// the change to store for the role, with the value normalized.
fn setting(user: &User, name: &str, value: &SetValue) -> SqlResult<UserChange> {
    let mut session = Settings::new(&LoginInfo { user: &user.name, superuser: user.superuser });
    let name = name.to_owned();
    let SetValue::Values(values) = value else {
        session.reset(SetScope::Session, &name)?;
        return Ok(UserChange::Setting { name, value: None });
    };
    session.set(&name, values)?;
    let (_, value) = session.show(&name)?;
    Ok(UserChange::Setting { value: Some(value.into_owned()), name })
}

fn privilege_entries(
    ring: &RingState,
    context: &SessionContext,
    grant: &Grant,
    revoke: bool,
) -> SqlResult<Vec<RingEntry>> {
    let users = &ring.catalog.users;
    let mut pairs: BTreeSet<(Object, Privilege)> = BTreeSet::new();
    match &grant.subject {
        GrantSubject::Roles(names) => {
            for name in names {
                pairs.insert((Object::Role(Some(users.require(name)?.id)), Privilege::Execute));
            }
        }
        GrantSubject::Privileges { privileges, on: GrantObjects::Public(common) } => {
            check_public_objects(ring, context, common, privileges)?;
            check_public_object_grantees(users, context, grant, revoke)?;
        }
        GrantSubject::Privileges { privileges, on } => {
            for object in resolve_objects(ring, on, &context.search_path)? {
                for word in privileges {
                    pairs.extend(expand_privilege(*word, object)?.into_iter().map(|p| (object, p)));
                    if *word == Word::All && is_sequence(ring, object) {
                        pairs.insert((object, Privilege::Usage));
                    }
                }
            }
        }
    }
    for (object, _) in &pairs {
        check_may_grant_on(ring, context.user, *object)?;
    }
    grant_entries(ring, context, grant, &pairs, revoke)
}

/// Returns one ring entry for each combination of a grantee of `grant` and an (object, privilege)
/// pair in `pairs`. The entries grant the privileges, or revoke them if `revoke` is set.
fn grant_entries(
    ring: &RingState,
    context: &SessionContext,
    grant: &Grant,
    pairs: &BTreeSet<(Object, Privilege)>,
    revoke: bool,
) -> SqlResult<Vec<RingEntry>> {
    let grantor = grantor(ring, context, grant)?;
    let grantees =
        grant.grantees.iter().map(|name| resolve_role(&ring.catalog.users, context, name));
    let grantees = grantees.collect::<SqlResult<BTreeSet<UserId>>>()?;
    check_change_count(pairs.len().saturating_mul(grantees.len()))?;
    let mut entries = Vec::new();
    for grantee in grantees {
        for (object, privilege) in pairs {
            let grant = roles::Grant { grantee, object: *object, privilege: *privilege };
            entries.push(grant_entry(grant, grantor, revoke));
        }
    }
    Ok(entries)
}

/// Resolves a role name. `current_user` and `current_role` resolve to the session's user.
fn resolve_role(users: &Users, context: &SessionContext, name: &str) -> SqlResult<UserId> {
    match name {
        "current_user" | "current_role" => Ok(context.user),
        _ => Ok(users.require(name)?.id),
    }
}

/// Returns the grantor: the role named in `GRANTED BY`, or else the session's user.
fn grantor(ring: &RingState, context: &SessionContext, grant: &Grant) -> SqlResult<UserId> {
    let Some(name) = &grant.granted_by else { return Ok(context.user) };
    let grantor = resolve_role(&ring.catalog.users, context, name)?;
    if grantor == context.user {
        return Ok(grantor);
    }
    if !matches!(grant.subject, GrantSubject::Roles(_)) {
        return Err(SqlError::new(SqlState::FeatureNotSupported, "grantor must be current user"));
    }
    if !ring.catalog.is_superuser(context.user) {
        return Err(denied("must be superuser to set grantor"));
    }
    Ok(grantor)
}

/// Checks that the user `by` may grant privileges on `object`, which requires owning the object or
/// being a superuser.
fn check_may_grant_on(ring: &RingState, by: UserId, object: Object) -> SqlResult<()> {
    let is_owner = match object {
        Object::Table(Some(id)) => ring.catalog.by_id(id).is_some_and(|t| t.owner == by),
        Object::Schema(Some(id)) => {
            ring.catalog.namespaces.by_id(id).is_some_and(|schema| schema.owner == by)
        }
        _ => false,
    };
    if is_owner { Ok(()) } else { ring.catalog.check(by, Access::Administer) }
}

/// Checks that the functions or types named in a `GRANT` or `REVOKE` exist, and that the privileges
/// apply to them.
fn check_public_objects(
    ring: &RingState,
    context: &SessionContext,
    common: &PublicObjects,
    privileges: &[Word],
) -> SqlResult<()> {
    let catalog = &ring.catalog;
    let schemas = |schema: &Option<String>| match schema {
        Some(schema) => vec![schema.clone()],
        None => context.search_path.to_vec(),
    };
    let is_known = |word: &Word| matches!(word, Word::All | Word::Execute | Word::Usage);
    if let Some(word) = privileges.iter().find(|word| !is_known(word)) {
        let word = format!("{word:?}").to_uppercase();
        let message = format!("invalid privilege type {word} for function");
        return Err(SqlError::new(SqlState::InvalidGrantOperation, message));
    }
    match common {
        PublicObjects::DefaultAcl => {}
        PublicObjects::FunctionsIn(names) => {
            for name in names {
                catalog.namespaces.require(name)?;
            }
        }
        PublicObjects::Functions(names) => {
            for name in names {
                let mut schemas = schemas(&name.schema).into_iter();
                let has = |schema: String| catalog.functions.named(&schema, &name.name).count() > 0;
                if !schemas.any(has) {
                    let message = format!("could not find a function named \"{}\"", name.name);
                    return Err(SqlError::new(SqlState::UndefinedFunction, message));
                }
            }
        }
        PublicObjects::Types(names) => {
            for name in names {
                let mut schemas = schemas(&name.schema).into_iter();
                let has = |schema: String| catalog.types.get(&schema, &name.name).is_some();
                if !schemas.any(has) {
                    let message = format!("type \"{}\" does not exist", name.name);
                    return Err(SqlError::new(SqlState::UndefinedObject, message));
                }
            }
        }
    }
    Ok(())
}

/// Checks that the grantees of a `GRANT` on functions or types exist, or of a `REVOKE` if `revoke`
/// is set. Such objects are always usable by `PUBLIC`, so a grant is a no-op and revoking from
/// `PUBLIC` is unsupported.
fn check_public_object_grantees(
    users: &Users,
    context: &SessionContext,
    grant: &Grant,
    revoke: bool,
) -> SqlResult<()> {
    for name in &grant.grantees {
        if resolve_role(users, context, name)? == PUBLIC && revoke {
            return Err(SqlError::unsupported(
                "revoking privileges on functions or types from PUBLIC",
            ));
        }
    }
    Ok(())
}

/// Returns the entries for `ALTER DEFAULT PRIVILEGES`, which sets the privileges on objects created
/// in the future.
fn default_privilege_entries(
    ring: &RingState,
    context: &SessionContext,
    stmt: &DefaultPrivileges,
) -> SqlResult<Vec<RingEntry>> {
    let catalog = &ring.catalog;
    let creators = stmt.creators.iter().map(|name| resolve_role(&catalog.users, context, name));
    let mut creators = creators.collect::<SqlResult<BTreeSet<UserId>>>()?;
    if creators.is_empty() {
        creators.insert(context.user);
    }
    for creator in &creators {
        let is_member = catalog.users.is_member(context.user, *creator);
        if !is_member && !catalog.is_superuser(context.user) {
            let name = catalog.users.get(*creator).map_or("?", |user| &user.name);
            return Err(denied(format!("must be member of role \"{name}\"")));
        }
    }
    let schemas = stmt.schemas.iter().map(|name| Ok(Some(catalog.namespaces.require(name)?.id)));
    let mut schemas = schemas.collect::<SqlResult<Vec<_>>>()?;
    if schemas.is_empty() {
        schemas.push(None);
    }
    let mut pairs = BTreeSet::new();
    match &stmt.grant.subject {
        GrantSubject::Privileges {
            on: GrantObjects::DefaultAcl(DefaultAclKind::Schemas), ..
        } if !stmt.schemas.is_empty() => {
            let message = "cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS";
            return Err(SqlError::new(SqlState::InvalidGrantOperation, message));
        }
        GrantSubject::Privileges { privileges, on: GrantObjects::DefaultAcl(kind) } => {
            for creator in creators {
                for schema in &schemas {
                    let object =
                        Object::DefaultAcl(DefaultAcl { creator, schema: *schema, kind: *kind });
                    for word in privileges {
                        pairs.extend(
                            expand_privilege(*word, object)?.into_iter().map(|p| (object, p)),
                        );
                    }
                }
            }
        }
        GrantSubject::Privileges { privileges, on: GrantObjects::Public(common) } => {
            check_public_objects(ring, context, common, privileges)?;
            check_public_object_grantees(&catalog.users, context, &stmt.grant, stmt.revoke)?;
        }
        _ => return Err(SqlError::internal("default privileges on an existing object")),
    }
    grant_entries(ring, context, &stmt.grant, &pairs, stmt.revoke)
}

fn is_sequence(ring: &RingState, object: Object) -> bool {
    let Object::Table(Some(id)) = object else { return false };
    ring.catalog.by_id(id).is_some_and(|relation| relation.sequence().is_some())
}

/// Fails with SQLSTATE `54000` if `changes` exceeds the number of catalog changes allowed per
/// statement.
fn check_change_count(changes: usize) -> SqlResult<()> {
    if changes <= CATALOG_CHANGES_MAX {
        return Ok(());
    }
    let message =
        format!("a statement can make at most {CATALOG_CHANGES_MAX} role or privilege changes");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_detail(format!("The statement would make {changes}."))
        .with_hint("Split it into several statements."))
}

fn resolve_objects(ring: &RingState, on: &GrantObjects, path: &[String]) -> SqlResult<Vec<Object>> {
    let users = &ring.catalog.users;
    match on {
        GrantObjects::AllTables => Ok(vec![Object::Table(None)]),
        GrantObjects::AllUsers => Ok(vec![Object::User(None)]),
        GrantObjects::AllRoles => Ok(vec![Object::Role(None)]),
        GrantObjects::Tables(names) => names.iter().map(|name| table(ring, name, path)).collect(),
        GrantObjects::TablesIn(schemas) => relations_in(ring, schemas, false),
        GrantObjects::SequencesIn(schemas) => relations_in(ring, schemas, true),
        GrantObjects::Schemas(names) => {
            let schema = |name: &String| ring.catalog.namespaces.require(name);
            names.iter().map(|name| Ok(Object::Schema(Some(schema(name)?.id)))).collect()
        }
        // `CREATE` on a database is the privilege to create schemas.
        GrantObjects::Database => Ok(vec![Object::Schema(None)]),
        GrantObjects::Users(names) => {
            names.iter().map(|n| Ok(Object::User(Some(users.require(n)?.id)))).collect()
        }
        GrantObjects::Roles(names) => {
            names.iter().map(|n| Ok(Object::Role(Some(users.require(n)?.id)))).collect()
        }
        GrantObjects::Public(_) | GrantObjects::DefaultAcl(_) => Ok(Vec::new()),
    }
}

/// Returns the relations in `schemas` as objects for `GRANT` or `REVOKE`: only the sequences if
/// `sequences` is set, and all other relations otherwise. Fails if a schema does not exist.
fn relations_in(ring: &RingState, schemas: &[String], sequences: bool) -> SqlResult<Vec<Object>> {
    let mut found = Vec::new();
    for schema in schemas {
        let schema = ring.catalog.namespaces.require(schema)?;
        let all = ring.catalog.tables.in_schema(&schema.name);
        let wanted = all.filter(|relation| relation.sequence().is_some() == sequences);
        found.extend(wanted.map(|relation| Object::Table(Some(relation.id))));
    }
    Ok(found)
}

/// Resolves a table name, using the search path `path` if the name is unqualified.
fn table(ring: &RingState, name: &ObjectName, path: &[String]) -> SqlResult<Object> {
    let name = object_name(name)?;
    let catalog = &ring.catalog;
    let found = match &name.schema {
        Some(schema) => catalog.table(Some(schema), &name.name)?,
        None => match path.iter().find_map(|s| catalog.lookup(Some(s), &name.name)) {
            Some(found) => found,
            None => catalog.table(None, &name.name)?,
        },
    };
    Ok(Object::Table(Some(found.id)))
}

/// Expands a privilege keyword, including `ALL`, into the privileges that it means for `object`.
fn expand_privilege(word: Word, object: Object) -> SqlResult<Vec<Privilege>> {
    use Privilege::{Alter, Create, Drop, Execute, Read, Usage, Write};
    Ok(match word {
        Word::Read => vec![Read],
        Word::Write => vec![Write],
        Word::Create => vec![Create],
        Word::Alter => vec![Alter],
        Word::Drop => vec![Drop],
        Word::Execute => vec![Execute],
        Word::Usage => vec![Usage],
        Word::All => match object {
            Object::Table(Some(_)) => vec![Read, Write, Alter, Drop],
            Object::Table(None) => vec![Read, Write, Create, Alter, Drop],
            Object::User(Some(_)) | Object::Role(Some(_)) => vec![Alter, Drop],
            Object::User(None) | Object::Role(None) => vec![Create, Alter, Drop],
            Object::Schema(Some(_)) => vec![Create, Usage],
            Object::Schema(None) => vec![Create],
            Object::DefaultAcl(default_acl) => match default_acl.kind {
                DefaultAclKind::Tables => vec![Read, Write, Alter, Drop],
                DefaultAclKind::Sequences => vec![Read, Write, Alter, Drop, Usage],
                DefaultAclKind::Schemas => vec![Create, Usage],
            },
        },
        Word::Login => {
            return Err(SqlError::unsupported("GRANT LOGIN").with_hint("Use ALTER USER … LOGIN."));
        }
    })
}

/// Returns the ring entries that set or reset the parameters of an `ALTER SYSTEM` statement. Fails
/// unless the user `by` has the privilege to run it.
pub fn alter_system_entries(
    ring: &RingState,
    by: UserId,
    stmt: &AlterSystem,
) -> SqlResult<Vec<RingEntry>> {
    ring.catalog.check(by, Access::Administer)?;
    let (key, value, scope) = match stmt {
        AlterSystem::Set { name, value, scope } => (name.clone(), set_value(value)?, scope),
        AlterSystem::Reset { name, scope } => (name.clone(), None, scope),
        AlterSystem::ResetAll { .. } => {
            let keys = ring.config.keys().cloned();
            return Ok(keys
                .map(|(key, tier)| RingEntry::SetConfig { key, tier, value: None })
                .collect());
        }
    };
    let tiers = match scope {
        SystemScope::Cluster => vec![String::new()],
        SystemScope::Tier(tier) => vec![tier.clone()],
        SystemScope::AllTiers => ring.tiers.keys().cloned().collect(),
    };
    let entry = |tier| RingEntry::SetConfig { key: key.clone(), tier, value: value.clone() };
    Ok(tiers.into_iter().map(entry).collect())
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
