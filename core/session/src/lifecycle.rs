//! The lifecycle of a session task: authenticate, process messages until the connection ends, and
//! clean up.

use std::rc::Rc;

use basalt_base::{ConnId, SqlError, SqlResult, SqlState};
use basalt_parser::identifiers::truncate_name;
use basalt_pgwire::{ConnectionEvent, Startup, scram};
use basalt_runtime::ConnKind;

use super::client_stream::ClientStream;
use super::engine::{Engine, Interrupt, InterruptReason, LockReleaseScope};
use super::handle::SessionHandle;
use super::pid;
use super::sessions::Sessions;
use crate::audit::{LoginAttempt, LoginChannel};
use crate::login::{Credentials, DatabaseRequest, LoginMethod, SessionDatabase};
use crate::message_loop::Session;

/// The name of the superuser. Every connection on the admin socket is logged in as this user.
pub const SUPERUSER: &str = "admin";

/// A client that has authenticated successfully.
pub(super) struct AuthenticatedClient {
    pub user: String,
    pub startup: Startup,
    pub credentials: Credentials,
    /// The only database for which the authentication holds, or `None` if it holds for all.
    pub admitted_database: Option<String>,
}

pub(super) async fn run<E: Engine>(
    sessions: Rc<Sessions>,
    engine: Rc<E>,
    handle: SessionHandle,
    conn: ConnId,
    kind: ConnKind,
) {
    spawn_login_timeout(&sessions, &*engine, &handle);
    let mut client = ClientStream::new(sessions.clone(), handle.shared.clone());
    let address = handle.client_address();
    let Some(login) = log_in(&mut client, &*engine, conn, kind, address.as_deref()).await else {
        client.flush();
        handle.shared.finish();
        return;
    };
    handle.shared.logged_in();
    let (user, channel) = (login.user.clone(), channel(kind, &login.startup));
    let attempt = LoginAttempt { channel, user: &user, client: address.as_deref(), session: None };
    // This comes first, because the database and the role's defaults are read from the catalog.
    let notice = Box::pin(engine.confirm_catalog()).await;
    let interrupt = &handle.shared.interrupt;
    let opened = open_database(&*engine, kind, &login, interrupt);
    let database = match Box::pin(opened).await {
        Ok(database) => database,
        Err(error) => {
            engine.login_ended(&attempt, Some(&error));
            client.fatal(&error);
            client.flush();
            return handle.shared.finish();
        }
    };
    let key = sessions.register(&handle, if login.startup.minor >= 2 { 32 } else { 4 });
    let mut session = Session::new(client, engine, login, database, &key);
    session.context.routines.is_admin_socket.set(kind == ConnKind::Admin);
    // The admin socket must stay usable for repairing roles and privileges.
    let admitted = match kind {
        ConnKind::Admin => Ok(()),
        ConnKind::Postgres => {
            Box::pin(session.engine.admit(session.login.id, session.context.database)).await
        }
    };
    let admitted = admitted.and_then(|()| match session.is_replication {
        true => session.engine.admit_replication(session.login.id),
        false => Ok(()),
    });
    let is_open = admitted.inspect_err(|error| session.client.fatal(error)).is_ok()
        && session.finish_startup(&key, notice);
    let opened = Some((&*session.context.values.database, key.pid.cast_signed()));
    let attempt = LoginAttempt { session: opened, ..attempt };
    session.engine.login_ended(&attempt, session.client.fatal_error.as_ref());
    if is_open {
        // Box the future, so that a connection that has not logged in does not carry the large
        // state of the message loop.
        Box::pin(session.serve()).await;
        session.roll_back();
        session.end_slot_snapshot();
    }
    session.flush();
    sessions.unregister(key.pid);
    handle.shared.finish();
    if let Some(release) =
        session.engine.release_locks(key.pid.cast_signed(), LockReleaseScope::Session)
    {
        release.await;
    }
    if handle.shared.ending() != Some(InterruptReason::Shutdown) {
        session.drop_temp_schema().await;
    }
}

/// Spawns a timer that ends the session if the client has not logged in in time, because connection
/// slots are limited.
fn spawn_login_timeout<E: Engine>(sessions: &Sessions, engine: &E, handle: &SessionHandle) {
    let timer = engine.timer(engine.now() + sessions.limits.login);
    let shared = Rc::downgrade(&handle.shared);
    sessions.spawner.spawn(async move {
        timer.await;
        if let Some(shared) = shared.upgrade() {
            shared.expire_login();
        }
    });
}

/// Handles the startup packet and authentication. Returns `None` if the connection has ended, after
/// sending the client any error. `address` is the client's `host:port`, if it has one.
async fn log_in<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    conn: ConnId,
    kind: ConnKind,
    address: Option<&str>,
) -> Option<AuthenticatedClient> {
    let startup = match client.next(engine).await? {
        ConnectionEvent::Startup(startup) => startup,
        ConnectionEvent::Cancel(key) => {
            if pid::belongs_to(key.pid, client.sessions.instance) {
                client.sessions.cancel(&key);
            } else {
                // Wait for delivery, because the client treats the closing of this connection as
                // completion.
                engine.forward_cancel(key).await;
            }
            return None;
        }
        other => unexpected_event(client, &other)?,
    };
    let user = match kind {
        ConnKind::Admin => SUPERUSER.to_owned(),
        ConnKind::Postgres => startup.user.clone(),
    };
    let channel = channel(kind, &startup);
    let attempt = LoginAttempt { channel, user: &user, client: address, session: None };
    let database = requested_database(kind, &startup);
    let admission = Box::pin(engine.choose_method(conn, &attempt, &database)).await;
    let admission = admission.inspect_err(|error| client.fatal(error)).ok()?;
    let (found, admitted_database) = (engine.login(&user), admission.database);
    let item = match admission.method {
        LoginMethod::Trust => Some(client.connection.trust(&mut client.out.bytes)),
        LoginMethod::Password(source) => {
            client.connection.request_password(&mut client.out.bytes);
            match client.next(engine).await {
                Some(ConnectionEvent::Password(password)) => {
                    let verdict =
                        Box::pin(engine.check_password(&attempt, source, &password)).await;
                    verdict.inspect_err(|error| client.fatal(error)).ok()?;
                    // The password was checked by name, and the name may have passed to another
                    // role while the client took its time.
                    if engine.login(&user).map(|role| role.id) == found.as_ref().map(|role| role.id)
                    {
                        Some(client.connection.trust(&mut client.out.bytes))
                    } else {
                        client.fatal(&changed_during_authentication("the role"));
                        None
                    }
                }
                // A client that is locked out must not fill the audit log with malformed messages.
                _ if engine.check_lockout(&attempt).is_err() => return None,
                item => item,
            }
        }
        LoginMethod::Scram => {
            challenge(client, engine, &user, found.as_ref());
            let item = client.next(engine).await;
            // Check only now, because a client can open many exchanges before its first failure.
            // The verdict on the password is still in the buffer, and must not reach the client.
            if let Err(error) = engine.check_lockout(&attempt) {
                client.out.truncate(0);
                client.fatal(&error);
                return None;
            }
            item
        }
    };
    match (item, found) {
        (Some(ConnectionEvent::Authenticated), Some(credentials)) => {
            return Some(AuthenticatedClient { user, startup, credentials, admitted_database });
        }
        (Some(ConnectionEvent::Authenticated), None) => {
            let message = format!("role \"{user}\" does not exist");
            client.fatal(&SqlError::new(SqlState::InvalidAuthorizationSpecification, message));
        }
        (Some(other), _) => return unexpected_event(client, &other),
        (None, _) => {}
    }
    // Disconnecting without a response is not a failure: psql does so before it prompts for the
    // password.
    if let Some(error) = &client.fatal_error {
        engine.login_ended(&attempt, Some(error));
    }
    None
}

fn channel(kind: ConnKind, startup: &Startup) -> LoginChannel {
    match kind {
        ConnKind::Admin => LoginChannel::AdminSocket,
        ConnKind::Postgres if startup.is_replication => LoginChannel::Replication,
        ConnKind::Postgres => LoginChannel::Postgres,
    }
}

fn challenge<E: Engine>(
    client: &mut ClientStream,
    engine: &E,
    user: &str,
    found: Option<&Credentials>,
) {
    let verifier = found.and_then(|c| c.verifier.clone());
    let rng = &mut client.sessions.rng.borrow_mut();
    let server = scram::Server::new(user, verifier, &engine.salt_secret(), rng)
        .with_channel_binding(client.shared.certificate_hash.take());
    client.connection.challenge(server, &mut client.out.bytes);
}

/// Sends a fatal internal error for `item`, a connection event that is impossible during login.
/// Always returns `None`, which the caller can return to signal a failed login.
fn unexpected_event<T>(client: &mut ClientStream, item: &ConnectionEvent) -> Option<T> {
    client.fatal(&SqlError::internal(format!("unexpected event during login: {item:?}")));
    None
}

fn requested_database(kind: ConnKind, startup: &Startup) -> DatabaseRequest {
    let is_user_name = startup.database == startup.user;
    // The admin socket ignores the user name, so that is no default for its database.
    let is_named = kind != ConnKind::Admin || !is_user_name;
    // Picodata's URLs name no database, and some drivers then send the user name. For any user
    // but Picodata's `admin`, that is also how frameworks test whether their database exists.
    let is_optional = !startup.has_database || is_user_name && startup.user == "admin";
    DatabaseRequest { name: is_named.then(|| truncate_name(startup.database.clone())), is_optional }
}

/// Opens the database that the client of `login` asks for.
async fn open_database<E: Engine>(
    engine: &E,
    kind: ConnKind,
    login: &AuthenticatedClient,
    interrupt: &Interrupt,
) -> SqlResult<SessionDatabase> {
    let (user, request) = (login.credentials.id, requested_database(kind, &login.startup));
    let database = match engine.open_database(user, request.name.as_deref(), interrupt).await {
        Err(error) if request.is_optional && error.state == SqlState::InvalidCatalogName => {
            engine.open_database(user, None, interrupt).await?
        }
        opened => opened?,
    };
    // A database that was created or dropped during the login may have stricter rules.
    if login.admitted_database.as_deref().is_some_and(|admitted| admitted != &*database.name) {
        return Err(changed_during_authentication("the default database"));
    }
    Ok(database)
}

/// Returns the error (`57P03`) for a login whose `subject` is no longer the one that was checked.
fn changed_during_authentication(subject: &str) -> SqlError {
    let message = format!("{subject} changed during authentication");
    SqlError::new(SqlState::CannotConnectNow, message).with_hint("Connect again.")
}
