//! Logins with a password in the clear, from HTTP clients, plugins, and the clients whose rule has
//! the method `password` or `ldap`.
//!
//! Unlike a SCRAM exchange, such a login makes the server hash the password, which takes
//! milliseconds of the instance's only thread. Hashes are therefore spaced out, and a correct
//! password is remembered for a while, because these clients send it with every request.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::User;
use basalt_pgwire::scram::{self, DEFAULT_ITERATIONS, Verifier};
use basalt_plugin_abi::network::{LdapDirectory, LdapLogin, NetworkRequest, Password, Transport};
use basalt_plugin_abi::protocol::Reply;
use basalt_session::audit::{AuditOutcome, LoginAttempt, LoginChannel};
use basalt_types::privilege::RoleAttribute;

use super::access::{self, PasswordSource};
use super::logins::verifier_of;
use super::state::lockout::Source;
use super::state::{SecurityState, VerifiedPassword};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::starting;
use crate::services::outbound;
use crate::services::wait;

/// The interval between the starts of two hashes with the default number of iterations.
const HASH_INTERVAL: Duration = Duration::from_millis(25);
/// The highest iteration count that is computed. Any role can give itself a verifier with billions
/// of iterations, which would stop the instance.
const ITERATIONS_MAX: u32 = 8 * DEFAULT_ITERATIONS;
/// The longest wait for a turn to hash.
const WAIT_MAX: Duration = Duration::from_secs(2);
const REMEMBERED_FOR: Duration = Duration::from_secs(300);
const REMEMBERED_MAX: usize = 1_024;
/// The maximum number of addresses per remembered password. Every login from another is recorded.
const SOURCES_MAX: usize = 64;

/// A further condition for a role whose password is correct.
pub type Requirement = fn(&Catalog, &User) -> SqlResult<()>;

/// Checks that the user of `attempt`, an HTTP client or a plugin's client with `transport`, may log
/// in with `password` and meets `requirement`.
///
/// # Errors
/// Those of [`check`], `28000` if the host-based rules refuse the client or its role lacks `LOGIN`,
/// `57P03` without a confirmed catalog, or the error of `requirement`.
pub async fn log_in(
    instance: &InstanceHandle,
    attempt: &LoginAttempt<'_>,
    transport: &Transport,
    password: &str,
    requirement: Requirement,
) -> SqlResult<()> {
    crate::services::catalog_lease::wait_for_login(instance).await?;
    let source = access::choose_password_source(&mut instance.borrow_mut(), attempt, transport)?;
    check(instance, attempt, source, password).await?;
    let State { security, env, replicas, .. } = &mut *instance.borrow_mut();
    let result = check_role(replicas, attempt.user, requirement);
    // A record of every request of a dashboard would drown the others.
    let verifier = verifier_of(env, replicas, attempt.user);
    if result.is_err() || security.remember_source(&verifier, attempt) {
        security.login_ended(env, replicas, attempt, result.as_ref().err());
    }
    result
}

/// Checks the `password` of the user of `attempt` with `source`, and records a wrong one.
///
/// # Errors
/// `28P01` for a wrong name or password, `28000` during a lockout or for any failure of LDAP, or
/// `53000` if too many passwords await hashing.
pub async fn check(
    instance: &InstanceHandle,
    attempt: &LoginAttempt<'_>,
    source: PasswordSource,
    password: &str,
) -> SqlResult<()> {
    if let PasswordSource::Ldap(directory) = source {
        return check_in_directory(instance, attempt, *directory, password).await;
    }
    let deadline = instance.borrow().env.now.mono + WAIT_MAX;
    loop {
        let pause = {
            let State { security, env, replicas, .. } = &mut *instance.borrow_mut();
            if security.try_check(env, replicas, attempt, password)?.is_some() {
                return Ok(());
            }
            if security.next_hash_at > deadline {
                let message = "too many passwords are being checked";
                return Err(SqlError::new(SqlState::InsufficientResources, message));
            }
            security.next_hash_at.since(env.now.mono)
        };
        wait::pause_for(instance, pause).await;
    }
}

/// Does the work of [`check`] with an LDAP `directory`, which the process contacts.
async fn check_in_directory(
    instance: &InstanceHandle,
    attempt: &LoginAttempt<'_>,
    directory: LdapDirectory,
    password: &str,
) -> SqlResult<()> {
    let reply = {
        let state = &mut *instance.borrow_mut();
        state.security.check_lockout(&state.env, &state.replicas, attempt)?;
        let users = &state.replicas.ring.as_ref().ok_or_else(starting)?.state.catalog.users;
        // The directory's other accounts must not be open to guessing through this server.
        let is_role = users.by_name(attempt.user).is_some();
        let (user, password) = (attempt.user.to_owned(), Password(password.to_owned()));
        let request = NetworkRequest::CheckLdap(Box::new(LdapLogin { directory, user, password }));
        is_role.then(|| outbound::start(state, &request).1)
    };
    let reply = match reply {
        Some(reply) => reply.await,
        None => None,
    };
    let State { security, env, replicas, .. } = &mut *instance.borrow_mut();
    // Parallel guesses may have started a lockout, which must hide this verdict.
    security.check_lockout(env, replicas, attempt)?;
    let is_guess = match reply {
        Some(Ok(Reply::Flag(true))) => return Ok(()),
        Some(Err(error)) => {
            tracing::warn!(error, "could not check a password with LDAP; refusing the login");
            false
        }
        _ => true,
    };
    let error = match attempt.channel {
        // This error makes a browser ask for the password again.
        LoginChannel::Http if is_guess => scram::authentication_failed(attempt.user),
        _ => access::authentication_failed("LDAP", attempt.user),
    };
    security.record_login(env, replicas, attempt, AuditOutcome::Failure(error.state), is_guess);
    Err(error)
}

impl SecurityState {
    /// Does the work of [`check`] with the catalog, but returns `None` instead of waiting.
    fn try_check(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        attempt: &LoginAttempt<'_>,
        password: &str,
    ) -> SqlResult<Option<()>> {
        self.check_lockout(env, replicas, attempt)?;
        let (verifier, now) = (verifier_of(env, replicas, attempt.user), env.now.mono);
        let known = self.verified.get(&verifier.fingerprint(attempt.user));
        let known = known.filter(|known| now < known.until).map(|known| known.password);
        // A remembered password also decides the wrong guesses. If they waited, the correct one
        // among many parallel guesses would succeed before the others had started a lockout.
        let is_correct = match known {
            Some(known) => known == verifier.fingerprint(password),
            None if now < self.next_hash_at => return Ok(None),
            None => self.verify(env, &verifier, attempt.user, password),
        };
        if is_correct {
            return Ok(Some(()));
        }
        let error = scram::authentication_failed(attempt.user);
        self.login_ended(env, replicas, attempt, Some(&error));
        Err(error)
    }

    /// Notes that the client of `attempt` has logged in with the remembered password of `verifier`.
    /// Returns whether its address is new.
    fn remember_source(&mut self, verifier: &Verifier, attempt: &LoginAttempt<'_>) -> bool {
        let (source, account) = (Source::of(attempt.client), verifier.fingerprint(attempt.user));
        let Some(known) = self.verified.get_mut(&account) else { return true };
        if known.sources.len() >= SOURCES_MAX {
            return !known.sources.contains(&source);
        }
        known.sources.insert(source)
    }

    /// Hashes `password`, and remembers it if `verifier`, that of `user`, accepts it.
    fn verify(&mut self, env: &Env, verifier: &Verifier, user: &str, password: &str) -> bool {
        if verifier.iterations() > ITERATIONS_MAX {
            return false;
        }
        let now = env.now.mono;
        self.next_hash_at = now + HASH_INTERVAL * verifier.iterations() / DEFAULT_ITERATIONS;
        if !verifier.accepts(password) {
            return false;
        }
        self.verified.retain(|_, known| now < known.until);
        if self.verified.len() >= REMEMBERED_MAX {
            self.verified.pop_first();
        }
        let known = VerifiedPassword {
            password: verifier.fingerprint(password),
            until: now + REMEMBERED_FOR,
            sources: BTreeSet::new(),
        };
        self.verified.insert(verifier.fingerprint(user), known);
        true
    }
}

fn check_role(replicas: &Replicas, name: &str, requirement: Requirement) -> SqlResult<()> {
    let catalog = &replicas.ring.as_ref().ok_or_else(starting)?.state.catalog;
    let role = catalog.users.require(name)?;
    if !role.has(RoleAttribute::Login) {
        let message = format!("role \"{name}\" is not permitted to log in");
        return Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message));
    }
    requirement(catalog, role)
}
