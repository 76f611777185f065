//! The checks that a role must pass to open a session.

use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::access::Securable;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::namespaces::DATABASE;
use basalt_pgwire::scram;
use basalt_session::Credentials;
use basalt_types::privilege::{Privileges, RoleAttribute};

use crate::errors::starting;
use crate::monitor::activity::collect_from_all;
use crate::state::InstanceHandle;

/// Returns the credentials of the role `name`, without its password if that has expired by `now`,
/// in microseconds since 2000-01-01 UTC.
pub fn credentials(catalog: &Catalog, name: &str, now: i64) -> Option<Credentials> {
    let user = catalog.users.by_name(name)?;
    let verifier = user.verifier.as_ref().filter(|_| user.valid_until.is_none_or(|end| now <= end));
    Some(Credentials {
        id: user.id,
        superuser: user.is_superuser(),
        verifier: verifier.and_then(|verifier| scram::Verifier::parse(&verifier.0)),
        settings: catalog.users.defaults.for_role(user.id).into_iter().collect(),
    })
}

/// Checks that `user` may keep its new session, which must already be registered. The connection
/// limit counts the sessions on all instances that respond.
///
/// # Errors
/// `28000` without `LOGIN`, `53300` above the connection limit, and `42501` without `CONNECT`.
pub async fn admit(instance: &InstanceHandle, user: UserId) -> SqlResult<()> {
    let catalog = instance.borrow().ring.as_ref().map(|ring| ring.state.catalog.clone());
    let catalog = catalog.ok_or_else(starting)?;
    let name = catalog.users.name(user);
    let Some(role) = catalog.users.get(user).filter(|role| role.has(RoleAttribute::Login)) else {
        let message = format!("role \"{name}\" is not permitted to log in");
        return Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message));
    };
    if let Some(limit) =
        usize::try_from(role.connection_limit).ok().filter(|_| !role.is_superuser())
    {
        let (activity, _) = collect_from_all(instance).await;
        if activity.backends.iter().filter(|backend| backend.user == user).count() > limit {
            let message = format!("too many connections for role \"{name}\"");
            return Err(SqlError::new(SqlState::TooManyConnections, message));
        }
    }
    if !catalog.rights(user).privileges(&Securable::DATABASE).contains(Privileges::CONNECT) {
        let message = format!("permission denied for database \"{DATABASE}\"");
        return Err(SqlError::new(SqlState::InsufficientPrivilege, message)
            .with_detail("User does not have CONNECT privilege."));
    }
    Ok(())
}
