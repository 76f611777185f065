//! The interface through which a new connection is authenticated and admitted to a database.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{ConnId, DatabaseId, SqlError, SqlResult, UserId};
use basalt_exec::Budget;
use basalt_pgwire::scram::Verifier;

use crate::audit::{LoginAttempt, LoginChannel};
use crate::engine::{Interrupt, Notice};

/// The database operations that a client needs to log in.
pub trait Authenticator {
    /// The holder of a password that a client sends in the clear, such as an LDAP directory.
    type PasswordSource;

    /// Decides how the client of `attempt`, who asks for `database` on `conn`, must authenticate.
    ///
    /// # Errors
    /// Fails with SQLSTATE class 28 if the host-based rules refuse the client, which has then been
    /// recorded.
    fn choose_method(
        &self,
        conn: ConnId,
        attempt: &LoginAttempt<'_>,
        database: &DatabaseRequest,
    ) -> impl Future<Output = SqlResult<Admission<Self::PasswordSource>>> {
        let _ = (conn, database);
        std::future::ready(Ok(Admission::without_rules(attempt.channel)))
    }

    /// Checks the `password` of the user of `attempt` with `source`.
    ///
    /// # Errors
    /// Fails with SQLSTATE class 28 if it is wrong or the client is locked out. The failure has
    /// been counted and recorded.
    fn check_password(
        &self,
        attempt: &LoginAttempt<'_>,
        source: Self::PasswordSource,
        password: &str,
    ) -> impl Future<Output = SqlResult<()>> {
        let _ = (attempt, source, password);
        async { Err(SqlError::unsupported("password authentication")) }
    }

    /// Returns the credentials of the user `name`, or `None` if there is no such role.
    fn login(&self, name: &str) -> Option<Credentials>;

    /// Decides whether the client of `attempt` may learn if its password is correct.
    ///
    /// # Errors
    /// Fails with SQLSTATE 28000 if it has failed too often.
    fn check_lockout(&self, attempt: &LoginAttempt<'_>) -> SqlResult<()> {
        let _ = attempt;
        Ok(())
    }

    /// Reports a login that has failed with `error`, or has succeeded for `None`.
    fn login_ended(&self, attempt: &LoginAttempt<'_>, error: Option<&SqlError>) {
        let _ = (attempt, error);
    }

    /// Finds the database `name` for a new session of `user`, after waiting for any statement that
    /// copies, renames or drops it. The session must be registered before it waits again. Only the
    /// admin socket passes `None`, for the default database.
    ///
    /// # Errors
    /// Fails with SQLSTATE 3D000 if the database does not exist, or 55000 if it does not accept
    /// connections. Also fails if `interrupt` is raised.
    fn open_database(
        &self,
        user: UserId,
        name: Option<&str>,
        interrupt: &Interrupt,
    ) -> impl Future<Output = SqlResult<SessionDatabase>>;

    /// Decides whether `user`, who has authenticated, may keep the session that it has just opened
    /// in `database`.
    ///
    /// # Errors
    /// Fails with SQLSTATE 28000 if the role may not log in, 42501 if it lacks `CONNECT`, 53300
    /// if it or the database has too many sessions, or 53200 if the instance is out of memory.
    fn admit(&self, user: UserId, database: DatabaseId) -> impl Future<Output = SqlResult<()>> {
        let _ = (user, database);
        async { Ok(()) }
    }

    /// Returns the memory budget that the sessions of `user` share, or `None` if roles have none.
    fn role_budget(&self, user: UserId) -> Option<Rc<Budget>> {
        let _ = user;
        None
    }

    /// Decides whether `user` may open a replication connection.
    ///
    /// # Errors
    /// Fails with SQLSTATE 42501 if the role is neither a superuser nor has `REPLICATION`.
    fn admit_replication(&self, user: UserId) -> SqlResult<()> {
        let _ = user;
        Err(SqlError::unsupported("replication"))
    }

    /// Returns the secret from which mock SCRAM salts for nonexistent users are derived. It is the
    /// same on all instances of a cluster and is never revealed.
    fn salt_secret(&self) -> [u8; 32];

    /// Waits briefly until the catalog has every change that was committed before the call, so that
    /// a new session sees them. Returns a warning for the client if that cannot be confirmed.
    fn confirm_catalog(&self) -> impl Future<Output = Option<Notice>> {
        async { None }
    }

    /// Returns whether the catalog is known to have every acknowledged change that takes away a
    /// role, a privilege or a definition.
    fn has_catalog_lease(&self) -> bool {
        true
    }

    /// Waits until [`Authenticator::has_catalog_lease`] holds.
    ///
    /// # Errors
    /// Fails with SQLSTATE 57P03 if that takes too long, or with the error of `interrupt`.
    fn wait_for_catalog_lease(&self, interrupt: &Interrupt) -> impl Future<Output = SqlResult<()>> {
        let _ = interrupt;
        async { Ok(()) }
    }
}

/// The database that a client asks for.
#[derive(Debug)]
pub struct DatabaseRequest {
    /// The name, or `None` for the default database.
    pub name: Option<String>,
    /// Whether the default database takes its place if it does not exist.
    pub is_optional: bool,
}

/// The terms on which a client may log in. `S` is the [source](Authenticator::PasswordSource) of
/// its password.
#[derive(Debug)]
pub struct Admission<S> {
    pub method: LoginMethod<S>,
    /// The only database for which `method` holds, or `None` if it holds for all.
    pub database: Option<String>,
}

/// The exchange by which a client authenticates.
#[derive(Debug)]
pub enum LoginMethod<S> {
    /// None, because the client is trusted or its certificate has identified it.
    Trust,
    Scram,
    /// A password in the clear.
    Password(S),
}

impl<S> Admission<S> {
    /// Returns the terms for `channel` on an instance that has no host-based rules.
    pub fn without_rules(channel: LoginChannel) -> Admission<S> {
        let method = match channel {
            LoginChannel::AdminSocket => LoginMethod::Trust,
            _ => LoginMethod::Scram,
        };
        Admission { method, database: None }
    }
}

/// The catalog information about a user that is needed at login.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub id: UserId,
    pub superuser: bool,
    /// The password verifier. If `None`, the user has no password or it has expired, and
    /// password authentication always fails.
    pub verifier: Option<Verifier>,
}

/// The database of a new session.
#[derive(Clone, Debug)]
pub struct SessionDatabase {
    pub id: DatabaseId,
    pub name: Arc<str>,
    pub locale: basalt_types::collation::DatabaseLocale,
    /// The defaults for the database and the user, as name-value pairs like those in the startup
    /// packet.
    pub settings: Vec<(String, String)>,
}

/// The role whose privileges apply to a session's statements.
#[derive(Clone, Copy, Debug)]
pub struct Role {
    pub id: UserId,
    pub superuser: bool,
}

impl Role {
    /// A role without any privileges, used when the current role has been dropped.
    pub const UNPRIVILEGED: Role = Role { id: UserId(0), superuser: false };
}
