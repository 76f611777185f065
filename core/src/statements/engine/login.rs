//! The checks that a role must pass to open a session, and the choice of the session's database.

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::databases::{self, DatabaseDef};
use basalt_session::{Interrupt, Notice, SessionDatabase};
use basalt_types::privilege::RoleAttribute;

use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::config::{Limits, SUPERUSER_RESERVED_CONNECTIONS};
use crate::foundations::errors::starting;
use crate::services::readiness::sync_with_ring;
use crate::services::security::access::default_database;
use crate::services::wait;
use crate::statements::query::planning::refresh_catalog;
use crate::transactions::monitor::activity::collect_from_all;

/// The number of election timeouts for which a login waits to confirm that the catalog is current.
const CONFIRMATION_TIMEOUTS: u32 = 2;

/// Waits until this instance has applied every ring entry that was committed before the call.
/// Returns a warning for the new session if that takes too long.
///
/// The [lease](crate::services::catalog_lease) covers only the changes that take something away.
/// Any other one waits only briefly for the other instances, so one that is slow or cut off can
/// miss it. The session is admitted regardless, because tables stay available while the ring has no
/// quorum, and an operator needs a session to diagnose the instance.
pub async fn confirm_catalog(instance: &InstanceHandle) -> Option<Notice> {
    let warn = |message: &str| {
        let warning = SqlError::new(SqlState::Warning, message.to_owned())
            .with_detail("Its information about users, tables and instances may be stale.");
        Some(Notice::warning(warning))
    };
    // Only the admin socket accepts sessions in this state.
    if !instance.borrow().replicas.caught_up {
        return warn("the ring has had no leader since this instance started");
    }
    let (deadline, timer) = {
        let env = &mut instance.borrow_mut().env;
        let timeout = env.config.times.group.election_timeout() * CONFIRMATION_TIMEOUTS;
        let deadline = env.now.mono + timeout;
        (deadline, env.deadline(deadline))
    };
    // The timer is needed because the pause between two requests can outlast the deadline.
    match wait::with_timeout(sync_with_ring(instance, deadline), timer).await {
        Some(_) => None,
        None => warn("this instance could not catch up with the ring leader"),
    }
}

/// Returns the database `name`, or the default one for `None`, for a new session of `user`. Waits
/// while a statement [excludes](crate::statements::ddl::databases) new sessions from it.
///
/// # Errors
/// `3D000` if it does not exist, `55000` if it does not accept connections, `57P03` if the catalog
/// may be stale, or the error of `interrupt`.
pub async fn open_database(
    instance: &InstanceHandle,
    user: UserId,
    name: Option<&str>,
    interrupt: &Interrupt,
) -> SqlResult<SessionDatabase> {
    let mut is_current = false;
    loop {
        let found = try_open_database(&instance.borrow().replicas, user, name);
        match found {
            Ok(Some(database)) => return Ok(database),
            Ok(None) => {
                basalt_runtime::sometimes!("login: a statement excludes new sessions");
                wait::pause(instance).await;
            }
            Err(error) if is_current => return Err(error),
            Err(error) => {
                refresh_catalog(instance, &error, interrupt).await?;
                is_current = true;
            }
        }
        interrupt.check()?;
    }
}

/// Does the work of [`open_database`], but returns `None` instead of waiting.
fn try_open_database(
    replicas: &Replicas,
    user: UserId,
    name: Option<&str>,
) -> SqlResult<Option<SessionDatabase>> {
    let ring = &replicas.ring.as_ref().ok_or_else(starting)?.state;
    let def = find_database(&ring.catalog, user, name)?;
    let settings = ring.catalog.users.defaults.for_session(user, def.id).into_iter().collect();
    let database = SessionDatabase {
        id: def.id,
        name: def.name.as_str().into(),
        locale: def.locale.clone(),
        settings,
    };
    Ok((!ring.drafts.excludes(def.id)).then_some(database))
}

fn find_database<'a>(
    catalog: &'a Catalog,
    user: UserId,
    name: Option<&str>,
) -> SqlResult<&'a DatabaseDef> {
    let Some(name) = name else {
        let found = default_database(catalog).and_then(|name| catalog.databases.by_name(name));
        return found.ok_or_else(|| databases::undefined(databases::DEFAULT_NAME));
    };
    match catalog.databases.require(name) {
        Ok(def) if def.is_open() => Ok(def),
        Ok(def) => {
            def.check_complete()?;
            let message = format!("database \"{name}\" is not currently accepting connections");
            Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
        }
        Err(error) if name == catalog.users.name(user) => Err(error.with_hint(
            "The database defaults to the user name. A new cluster has \"basalt\" and \"postgres\".",
        )),
        Err(error) => Err(error),
    }
}

/// Checks that `user` may keep its new session in `database`, which must already be registered. The
/// connection limits count the sessions on all instances that respond.
///
/// # Errors
/// `28000` without `LOGIN`. Unless the role is a superuser, also `57P03` if only reserved
/// connections remain, `53200` if the instance is out of memory, `53300` above the connection limit
/// of the role or database, and `42501` without `CONNECT`.
pub async fn admit(instance: &InstanceHandle, user: UserId, database: DatabaseId) -> SqlResult<()> {
    let ring = instance.borrow().replicas.ring.as_ref().ok_or_else(starting)?.in_database(database);
    let (catalog, def) = (&ring.catalog, ring.catalog.database()?);
    let name = catalog.users.name(user);
    let Some(role) = catalog.users.get(user).filter(|role| role.has(RoleAttribute::Login)) else {
        let message = format!("role \"{name}\" is not permitted to log in");
        return Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message));
    };
    if role.is_superuser() {
        return Ok(());
    }
    let admitted = {
        let state = &*instance.borrow();
        check_reserved_connections(state.clients.session_count(), &state.env.config.limits)
            .and_then(|()| state.memory.admit_session(&state.env, &state.replicas))
    };
    if let Err(error) = &admitted {
        tracing::warn!(role = name, reason = error.message, "connection rejected");
        instance.borrow_mut().env.collector.metrics.connections_refused += 1;
        return admitted;
    }
    let sessions = match role.connection_limit >= 0 || def.connection_limit >= 0 {
        true => collect_from_all(instance).await.0.backends,
        false => Vec::new(),
    };
    let of_role = sessions.iter().filter(|session| session.user == user);
    check_limit(of_role.count(), role.connection_limit, "role", name)?;
    if !catalog.rights(user).may_connect(def) {
        let message = format!("permission denied for database \"{}\"", def.name);
        return Err(SqlError::new(SqlState::InsufficientPrivilege, message)
            .with_detail("User does not have CONNECT privilege."));
    }
    let of_database = sessions.iter().filter(|session| session.database == database);
    check_limit(of_database.count(), def.connection_limit, "database", &def.name)
}

/// Fails with `57P03` if `sessions`, which includes the new one, leaves fewer connections than are
/// reserved for superusers.
fn check_reserved_connections(sessions: usize, limits: &Limits) -> SqlResult<()> {
    if sessions + SUPERUSER_RESERVED_CONNECTIONS <= limits.connections {
        return Ok(());
    }
    // PostgreSQL reports 53300, but multi-host clients fail over to the next host only on 57P03.
    let message = "remaining connection slots are reserved for superuser connections";
    Err(SqlError::new(SqlState::CannotConnectNow, message))
}

/// Fails with `53300` if the role or database `name` has more `sessions` than its `limit`. A
/// negative limit allows any number.
fn check_limit(sessions: usize, limit: i32, kind: &str, name: &str) -> SqlResult<()> {
    if usize::try_from(limit).is_ok_and(|limit| sessions > limit) {
        let message = format!("too many connections for {kind} \"{name}\"");
        return Err(SqlError::new(SqlState::TooManyConnections, message));
    }
    Ok(())
}
