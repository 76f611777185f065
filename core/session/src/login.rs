//! The interface through which a new connection is authenticated and admitted to a database.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{DatabaseId, SqlError, SqlResult, UserId};
use basalt_exec::Budget;
use basalt_pgwire::scram::Verifier;

use crate::audit::LoginAttempt;
use crate::engine::{Interrupt, Notice};

/// The database operations that a client needs to log in.
pub trait Authenticator {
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
    pub ctype: basalt_types::collation::Ctype,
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
