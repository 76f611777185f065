//! The bookkeeping that all ways of logging in share: lockouts and audit records.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::parameters::{LOGIN_ATTEMPTS_MAX, LOGIN_LOCKOUT_TIME};
use basalt_pgwire::scram::{Fingerprint, Verifier};
use basalt_session::Credentials;
use basalt_session::audit::{AuditEvent, AuditOutcome, AuditRecord, LoginAttempt, LoginChannel};

use super::state::SecurityState;
use super::state::lockout::{Policy, Source};
use crate::context::env::Env;
use crate::context::replicas::Replicas;

/// The errors that count toward a lockout: a wrong password, and a malformed or expired exchange.
/// A client without a password could otherwise use the latter to fill the audit log.
const COUNTED_FAILURES: [SqlState; 4] = [
    SqlState::InvalidPassword,
    SqlState::ProtocolViolation,
    SqlState::CharacterNotInRepertoire,
    SqlState::QueryCanceled,
];

/// The number of refusals by the host-based rules that are recorded per second. They need no
/// password and start no lockout, so any client could otherwise fill the logs.
const RECORDED_REFUSALS_MAX: u32 = 10;

/// Returns the credentials of the role `name`, without its password if that has expired by `now`,
/// in microseconds since 2000-01-01 UTC.
pub fn credentials(catalog: &Catalog, name: &str, now: i64) -> Option<Credentials> {
    let user = catalog.users.by_name(name)?;
    let verifier = user.verifier.as_ref().filter(|_| user.valid_until.is_none_or(|end| now <= end));
    Some(Credentials {
        id: user.id,
        superuser: user.is_superuser(),
        verifier: verifier.and_then(|verifier| Verifier::parse(&verifier.0)),
    })
}

impl SecurityState {
    /// Fails with `28000` if the client of `attempt` is locked out.
    pub fn check_lockout(
        &self,
        env: &Env,
        replicas: &Replicas,
        attempt: &LoginAttempt<'_>,
    ) -> SqlResult<()> {
        if attempt.channel == LoginChannel::AdminSocket {
            return Ok(());
        }
        let (source, account) = (Source::of(attempt.client), account(env, replicas, attempt.user));
        let (logins, now) = (&self.failed_logins, env.now.mono);
        let Some(end) = logins.locked_until(source, account, lockout_policy(replicas), now) else {
            return Ok(());
        };
        basalt_runtime::sometimes!("login: a client is locked out");
        let message = format!("too many failed login attempts for user \"{}\"", attempt.user);
        let seconds = end.since(now).as_secs() + 1;
        Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message)
            .with_hint(format!("Try again in {seconds} s.")))
    }

    /// Counts and audits a login that has ended with `error`, or has succeeded for `None`.
    pub fn login_ended(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        attempt: &LoginAttempt<'_>,
        error: Option<&SqlError>,
    ) {
        let is_guess = error.is_some_and(|error| COUNTED_FAILURES.contains(&error.state));
        self.record_login(env, replicas, attempt, AuditOutcome::of(error), is_guess);
    }

    /// Logs and audits a login that the rule in `line`, or the lack of a rule, has refused. It does
    /// not count toward a lockout, because libpq tries both with and without TLS.
    pub(super) fn login_refused(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        attempt: &LoginAttempt<'_>,
        line: Option<usize>,
        error: &SqlError,
    ) {
        let (until, count) = &mut self.recorded_refusals;
        if env.now.mono >= *until {
            (*until, *count) = (env.now.mono + Duration::from_secs(1), 0);
        }
        if *count < RECORDED_REFUSALS_MAX {
            *count += 1;
            tracing::info!(client = attempt.client, line, "the host-based rules refused a login");
            self.record_login(env, replicas, attempt, AuditOutcome::Failure(error.state), false);
        }
    }

    /// Audits a login with `outcome`, and counts it toward a lockout if it `is_guess`.
    pub(super) fn record_login(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        attempt: &LoginAttempt<'_>,
        outcome: AuditOutcome,
        is_guess: bool,
    ) {
        self.audit_login(replicas, AuditEvent::Login(attempt.channel), attempt, outcome);
        if attempt.channel == LoginChannel::AdminSocket {
            return;
        }
        let (source, account) = (Source::of(attempt.client), account(env, replicas, attempt.user));
        let (policy, now) = (lockout_policy(replicas), env.now.mono);
        let logins = &mut self.failed_logins;
        if outcome == AuditOutcome::Success {
            logins.record_success(source, account);
        } else if is_guess && logins.record_failure(source, account, policy, now) {
            let (client, seconds) = (attempt.client, policy.period.as_secs());
            tracing::warn!(client, seconds, "too many failed logins; locking the client out");
            self.audit_login(replicas, AuditEvent::Lockout(attempt.channel), attempt, outcome);
        }
    }

    fn audit_login(
        &self,
        replicas: &Replicas,
        event: AuditEvent,
        attempt: &LoginAttempt<'_>,
        outcome: AuditOutcome,
    ) {
        let Some(log) = &self.audit else { return };
        let role =
            replicas.ring.as_ref().and_then(|ring| ring.state.catalog.users.by_name(attempt.user));
        log.write(&AuditRecord {
            event,
            outcome,
            user: role.map(|role| role.name.clone()),
            client: attempt.client.map(str::to_owned),
            database: attempt.session.map(|(database, _)| database.to_owned()),
            pid: attempt.session.map(|(_, pid)| pid),
        });
    }
}

/// Returns the secret from which mock SCRAM salts for nonexistent users are derived.
///
/// A cluster without a secret falls back to its UUID, in which case anyone who knows the UUID can
/// enumerate the users.
pub fn salt_secret(env: &Env, replicas: &Replicas) -> [u8; 32] {
    let known = replicas.ring.as_ref().and_then(|ring| ring.state.secret.as_ref());
    let from_uuid = || {
        let mut secret = [0; 32];
        if let Some(identity) = &env.identity {
            secret[..16].copy_from_slice(identity.cluster.as_bytes());
        }
        secret
    };
    known.map_or_else(from_uuid, |secret| secret.0)
}

/// Returns the verifier of `user`. If the role has no valid password or does not exist, returns one
/// that accepts nothing, so that a client cannot tell the difference.
pub fn verifier_of(env: &Env, replicas: &Replicas, user: &str) -> Verifier {
    let now = env.now.wall.since_2000();
    let found = replicas.ring.as_ref().and_then(|ring| credentials(&ring.state.catalog, user, now));
    let verifier = found.and_then(|found| found.verifier);
    verifier.unwrap_or_else(|| Verifier::mock(user, &salt_secret(env, replicas)))
}

/// Returns the key under which the failures of `user` are counted. It depends on the password, so
/// setting a new one ends the role's lockouts on all instances.
fn account(env: &Env, replicas: &Replicas, user: &str) -> Fingerprint {
    verifier_of(env, replicas, user).fingerprint(user)
}

fn lockout_policy(replicas: &Replicas) -> Policy {
    let number = |name| replicas.ring.as_ref().map_or(0, |ring| ring.state.config_number(name));
    let period = Duration::from_secs(number(LOGIN_LOCKOUT_TIME));
    Policy { attempts_max: number(LOGIN_ATTEMPTS_MAX), period }
}
