//! The application of the [host-based rules](hba) to logins.
//!
//! The rules come from the configuration, and again from the process whenever it has reloaded their
//! file. The process also reports a connection's TLS state. Both arrive as events, so a recording
//! replays every decision.

use core::net::SocketAddr;

use basalt_base::{ConnId, DatabaseId, SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_pgwire::scram;
use basalt_plugin_abi::network::{LdapDirectory, NetworkRequest, Transport};
use basalt_plugin_abi::protocol::{Reply, decode};
use basalt_session::audit::{LoginAttempt, LoginChannel};
use basalt_session::{Admission, DatabaseRequest, LoginMethod};

use super::state::SecurityState;
use super::state::hba::{self, Client, ClientCertificate, Method, Origin, Rule, Rules};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::starting;
use crate::services::outbound;

/// The holder of the password that a client sends in the clear.
#[derive(Debug)]
pub enum PasswordSource {
    Catalog,
    Ldap(Box<LdapDirectory>),
}

/// Puts the configured rules into effect, if there are any, and follows their changes.
pub fn start(instance: &InstanceHandle, state: &mut State) {
    let Some(text) = &state.env.config.access_rules else { return };
    state.security.rules = Some(parse_or_refuse_all(text));
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        loop {
            let (_, changed) =
                outbound::start(&mut instance.borrow_mut(), &NetworkRequest::AwaitAccessRules);
            let Some(Ok(Reply::Bytes(text))) = changed.await else { return };
            let rules = parse_or_refuse_all(&String::from_utf8_lossy(&text));
            instance.borrow_mut().security.rules = Some(rules);
        }
    });
}

/// Parses `text`, which the process has validated.
fn parse_or_refuse_all(text: &str) -> Rules {
    hba::parse(text).unwrap_or_else(|error| {
        tracing::error!(%error, "invalid host-based rules; refusing all logins");
        Rules::default()
    })
}

/// Decides how the client of `attempt`, on the connection `conn`, must authenticate.
///
/// # Errors
/// Those of [`SecurityState::admit`], `57P03` if the instance cannot confirm its roles, or `08006`
/// if the connection has been closed.
pub async fn choose_method(
    instance: &InstanceHandle,
    conn: ConnId,
    attempt: &LoginAttempt<'_>,
    database: &DatabaseRequest,
) -> SqlResult<Admission<PasswordSource>> {
    if attempt.channel != LoginChannel::AdminSocket {
        crate::services::catalog_lease::wait_for_login(instance).await?;
    }
    if instance.borrow().clients.is_internal(conn) {
        return Ok(Admission { method: basalt_session::LoginMethod::Trust, database: None });
    }
    if instance.borrow().security.rules.is_none() {
        return Ok(Admission::without_rules(attempt.channel));
    }
    let transport = match attempt.channel {
        LoginChannel::AdminSocket => Transport::Plaintext,
        _ => describe_client(instance, conn).await?,
    };
    let State { security, env, replicas, .. } = &mut *instance.borrow_mut();
    let catalog = &replicas.ring.as_ref().ok_or_else(starting)?.state.catalog;
    // The rules must see the database that the session will open, whatever the client has named.
    let database = match &database.name {
        Some(name) if !database.is_optional || catalog.databases.by_name(name).is_some() => name,
        _ => default_database(catalog).ok_or_else(starting)?,
    };
    let method = match security.admit(env, replicas, attempt, &transport, database)? {
        Method::Trust | Method::Certificate => LoginMethod::Trust,
        Method::Scram => LoginMethod::Scram,
        Method::Password => LoginMethod::Password(PasswordSource::Catalog),
        Method::Ldap(directory) => LoginMethod::Password(PasswordSource::Ldap(directory)),
        Method::Reject => unreachable!("a rejected client is not admitted"),
    };
    Ok(Admission { method, database: Some(database.to_owned()) })
}

/// Decides who checks the password of an HTTP client or of a plugin's client. They count as clients
/// of the default database, and need a password even if their rule is `trust`.
///
/// # Errors
/// Those of [`SecurityState::admit`].
pub fn choose_password_source(
    state: &mut State,
    attempt: &LoginAttempt<'_>,
    transport: &Transport,
) -> SqlResult<PasswordSource> {
    let State { security, env, replicas, .. } = state;
    let ring = replicas.ring.as_ref().filter(|ring| ring.state.cluster.is_some());
    let database = ring.and_then(|ring| default_database(&ring.state.catalog));
    Ok(match security.admit(env, replicas, attempt, transport, database.ok_or_else(starting)?)? {
        Method::Ldap(directory) => PasswordSource::Ldap(directory),
        _ => PasswordSource::Catalog,
    })
}

/// Returns the name of the database of a client that names none. The admin socket must find a
/// database, whichever of them have been dropped or closed.
pub fn default_database(catalog: &Catalog) -> Option<&str> {
    let open = || catalog.databases.iter().filter(|def| def.is_open());
    let default = open().find(|def| def.id == DatabaseId::DEFAULT);
    let found = default.or_else(|| open().min_by_key(|def| def.is_template));
    found.or_else(|| catalog.databases.iter().next()).map(|def| def.name.as_str())
}

async fn describe_client(instance: &InstanceHandle, conn: ConnId) -> SqlResult<Transport> {
    let request = NetworkRequest::DescribeClient { connection: conn.0 };
    let (_, reply) = outbound::start(&mut instance.borrow_mut(), &request);
    let transport = match reply.await {
        Some(Ok(Reply::Bytes(transport))) => decode(&transport),
        _ => None,
    };
    transport.ok_or_else(|| SqlError::new(SqlState::ConnectionFailure, "connection to client lost"))
}

impl SecurityState {
    /// Returns the method of the rule for `attempt`, after checking the client's certificate. It is
    /// never [`Method::Reject`].
    ///
    /// # Errors
    /// `28000` if no rule admits the client or it lacks a certificate, and the error of the rule's
    /// method if the certificate is for another user. The refusal has been recorded.
    fn admit(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        attempt: &LoginAttempt<'_>,
        transport: &Transport,
        database: &str,
    ) -> SqlResult<Method> {
        let Some(rules) = &self.rules else { return Ok(Method::Scram) };
        let users = &replicas.ring.as_ref().ok_or_else(starting)?.state.catalog.users;
        // A superuser is a member only of the roles that it has been granted.
        let roles = users.by_name(attempt.user).map(|user| users.all_roles(user.id));
        let roles: Vec<&str> = roles.iter().flatten().map(|role| users.name(*role)).collect();
        let address = attempt.client.and_then(|client| client.parse::<SocketAddr>().ok());
        let origin = match attempt.channel {
            LoginChannel::AdminSocket => Origin::AdminSocket,
            _ => Origin::Network {
                address: address.map(|address| address.ip()),
                is_encrypted: *transport != Transport::Plaintext,
            },
        };
        let client = Client { origin, user: attempt.user, roles: &roles, database };
        let rule = rules.find(&client);
        let line = rule.map(|rule| rule.line);
        let admitted = match rule {
            None => Err(refusal("no pg_hba.conf entry", &client)),
            Some(Rule { method: Method::Reject, .. }) => {
                Err(refusal("pg_hba.conf rejects connection", &client))
            }
            Some(rule) => {
                check_certificate(rule, transport, attempt.user).map(|()| rule.method.clone())
            }
        };
        admitted.inspect_err(|error| self.login_refused(env, replicas, attempt, line, error))
    }
}

fn refusal(reason: &str, client: &Client<'_>) -> SqlError {
    let (host, is_encrypted) = match client.origin {
        Origin::AdminSocket => ("[local]".to_owned(), false),
        Origin::Network { address: None, is_encrypted } => ("[unknown]".to_owned(), is_encrypted),
        Origin::Network { address: Some(address), is_encrypted } => {
            (address.to_canonical().to_string(), is_encrypted)
        }
    };
    let Client { user, database, .. } = client;
    let encryption = if is_encrypted { "SSL encryption" } else { "no encryption" };
    let message = format!(
        "{reason} for host \"{host}\", user \"{user}\", database \"{database}\", {encryption}"
    );
    SqlError::new(SqlState::InvalidAuthorizationSpecification, message)
}

fn check_certificate(rule: &Rule, transport: &Transport, user: &str) -> SqlResult<()> {
    match (rule.certificate, transport) {
        (ClientCertificate::Optional, _)
        | (ClientCertificate::VerifyCa, Transport::Certified { .. }) => Ok(()),
        (_, Transport::Certified { common_name: Some(name) }) if name == user => Ok(()),
        (_, Transport::Certified { .. }) => Err(match rule.method {
            Method::Scram | Method::Password => scram::authentication_failed(user),
            Method::Ldap(_) => authentication_failed("LDAP", user),
            Method::Trust => authentication_failed("\"trust\"", user),
            Method::Certificate | Method::Reject => authentication_failed("certificate", user),
        }),
        (_, Transport::Plaintext | Transport::Tls) => {
            let message = "connection requires a valid client certificate";
            Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message))
        }
    }
}

/// Returns the error (`28000`) for a `user` who has failed the authentication `method`.
pub fn authentication_failed(method: &str, user: &str) -> SqlError {
    let message = format!("{method} authentication failed for user \"{user}\"");
    SqlError::new(SqlState::InvalidAuthorizationSpecification, message)
}
