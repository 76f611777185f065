//! Canceling statements and terminating sessions anywhere in the cluster.
//!
//! A process ID encodes the session's home instance ([`pid`]). The signal is sent there, and that
//! instance checks the caller's privileges, because only it knows the session's current user.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState, UserId};
use basalt_pgwire::CancelKey;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, pid};

use crate::errors::starting;
use crate::rpc::message::{RequestKind, ResponseKind, Signal, Signalled};
use crate::rpc::pending::Answer;
use crate::rpc::{broadcast, client};
use crate::state::{Shared, State};
use crate::wait;

/// The timeout for a response from a session's home instance.
const PATIENCE: Duration = Duration::from_secs(5);

/// Sends `signal` to the session `pid` on any instance. Returns the SQL function's result and, if
/// that is `false`, a warning.
///
/// # Errors
/// `42501` if the user may not signal the session.
pub async fn send(
    me: &Shared,
    pid: i32,
    signal: Signal,
    interrupt: &Interrupt,
) -> SqlResult<(bool, Option<SqlError>)> {
    let refused = |message: String| Ok((false, Some(SqlError::new(SqlState::Warning, message))));
    let no_session = || refused(format!("PID {pid} is not a PostgreSQL backend process"));
    let home = u32::try_from(pid).ok().and_then(|pid| Some((pid, me.borrow().home_of(pid)?)));
    let Some((session, home)) = home else { return no_session() };
    let wait_ms = match signal {
        Signal::Terminate { wait_ms, .. } => wait_ms,
        _ => 0,
    };
    let answer = if home == me.borrow().me() {
        Answer::Response(receive(me, session, &signal, interrupt).await)
    } else {
        let deadline = me.borrow().now.mono + PATIENCE + Duration::from_millis(wait_ms);
        let what = RequestKind::Signal { pid: session, signal };
        client::ask(me, (home, GroupId::RING), what, deadline).await
    };
    match answer {
        Answer::Response(ResponseKind::Signalled(Signalled::Sent)) => Ok((true, None)),
        Answer::Response(ResponseKind::Signalled(Signalled::NoSuchSession)) => no_session(),
        Answer::Response(ResponseKind::Signalled(Signalled::NotEnded)) => {
            let unit = if wait_ms == 1 { "millisecond" } else { "milliseconds" };
            refused(format!("backend with PID {pid} did not terminate within {wait_ms} {unit}"))
        }
        Answer::Response(ResponseKind::Failed(error)) => Err(error),
        _ => {
            basalt_runtime::sometimes!("signal: home instance did not respond");
            let name = broadcast::names(me, &[home].into()).join("");
            refused(format!(
                "could not send signal to process {pid}: instance \"{name}\" does not answer"
            ))
        }
    }
}

/// Forwards a client's `CancelRequest` to the session's home instance, if that is another instance.
pub async fn cancel_elsewhere(me: Shared, key: CancelKey) {
    let (home, deadline) = {
        let state = me.borrow();
        (state.home_of(key.pid).filter(|home| *home != state.me()), state.now.mono + PATIENCE)
    };
    let Some(home) = home else { return };
    basalt_runtime::sometimes!("signal: cancel request forwarded");
    let signal = Signal::CancelByKey { secret: key.secret };
    let what = RequestKind::Signal { pid: key.pid, signal };
    client::ask(&me, (home, GroupId::RING), what, deadline).await;
}

/// Delivers `signal` to a local session, and waits for the session to end if the signal requests
/// that.
pub async fn receive(
    me: &Shared,
    pid: u32,
    signal: &Signal,
    interrupt: &Interrupt,
) -> ResponseKind {
    let told = me.borrow().tell_session(pid, signal);
    let wait_ms = match (told, signal) {
        (Ok(Signalled::Sent), Signal::Terminate { wait_ms, .. }) if *wait_ms > 0 => *wait_ms,
        (Ok(told), _) => return ResponseKind::Signalled(told),
        (Err(error), _) => return ResponseKind::Failed(error),
    };
    let deadline = me.borrow().now.mono + Duration::from_millis(wait_ms);
    ResponseKind::Signalled(ended(me, pid, deadline, interrupt).await)
}

async fn ended(me: &Shared, pid: u32, deadline: Mono, interrupt: &Interrupt) -> Signalled {
    loop {
        {
            let state = me.borrow();
            if state.clients.session(pid).is_none() {
                return Signalled::Sent;
            }
            if state.now.mono >= deadline || interrupt.reason().is_some() {
                return Signalled::NotEnded;
            }
        }
        wait::pause(me).await;
    }
}

impl State {
    /// Returns the instance that hosts the session `pid`, or `None` if the process ID matches no
    /// member.
    pub fn home_of(&self, pid: u32) -> Option<InstanceId> {
        if pid::is_of(pid, self.me()) {
            return Some(self.me());
        }
        let instances = &self.ring.as_ref()?.state.instances;
        let members = instances.values().filter(|instance| instance.is_member());
        members.map(|instance| instance.id).rfind(|id| pid::is_of(pid, *id))
    }

    /// Applies `signal` to the local session `pid`.
    ///
    /// # Errors
    /// `42501` if the user may not signal the session.
    fn tell_session(&self, pid: u32, signal: &Signal) -> SqlResult<Signalled> {
        let Some(session) = self.clients.session(pid) else {
            return Ok(Signalled::NoSuchSession);
        };
        match signal {
            Signal::CancelByKey { secret } => {
                self.clients.cancel(&CancelKey { pid, secret: secret.clone() });
            }
            Signal::Cancel { by } => {
                self.check_may_signal(*by, session.user(), ["cancel", "query", "canceled"])?;
                session.cancel();
            }
            Signal::Terminate { by, .. } => {
                let words = ["terminate", "process", "terminated"];
                self.check_may_signal(*by, session.user(), words)?;
                session.terminate();
            }
        }
        Ok(Signalled::Sent)
    }

    /// Checks that the user `by` may signal a session of the user `target`. `words` are the verb,
    /// object and past participle for the error message.
    fn check_may_signal(&self, by: UserId, of: Option<UserId>, words: [&str; 3]) -> SqlResult<()> {
        let [verb, object, done] = words;
        let Some(catalog) = self.ring.as_ref().map(|ring| &ring.state.catalog) else {
            return Err(starting());
        };
        if catalog.is_superuser(by) {
            return Ok(());
        }
        let denied = |message| Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        if of.is_some_and(|of| catalog.is_superuser(of)) {
            return denied(format!("must be a superuser to {verb} superuser {object}"));
        }
        if !of.is_some_and(|of| catalog.users.is_member(by, of)) {
            return denied(format!(
                "must be a member of the role whose {object} is being {done} or member of pg_signal_backend"
            ));
        }
        Ok(())
    }
}
