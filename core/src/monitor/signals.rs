//! Ending the statement or the session of somebody else, wherever in the cluster that is.
//!
//! A process id names the instance that has the session ([`pid`]). The request goes there, and that instance
//! decides whether whoever asks may do it: it alone knows whose session it is now.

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

/// How long the instance that has the session may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// Tells the session `pid` of any instance. Gives what the SQL function returns, and why if that is `false`.
///
/// # Errors
/// 42501.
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
            basalt_runtime::sometimes!("signal: the instance of the session does not answer");
            let name = broadcast::names(me, &[home].into()).join("");
            refused(format!(
                "could not send signal to process {pid}: instance \"{name}\" does not answer"
            ))
        }
    }
}

/// Passes the request of a client on to the instance that has the session.
pub async fn cancel_elsewhere(me: Shared, key: CancelKey) {
    let (home, deadline) = {
        let state = me.borrow();
        (state.home_of(key.pid).filter(|home| *home != state.me()), state.now.mono + PATIENCE)
    };
    let Some(home) = home else { return };
    basalt_runtime::sometimes!("signal: a cancel request for a session of another instance");
    let signal = Signal::CancelByKey { secret: key.secret };
    let what = RequestKind::Signal { pid: key.pid, signal };
    client::ask(&me, (home, GroupId::RING), what, deadline).await;
}

/// Tells a session of this instance.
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
    /// The instance that has the session with this process id, if there is one.
    pub fn home_of(&self, pid: u32) -> Option<InstanceId> {
        if pid::is_of(pid, self.me()) {
            return Some(self.me());
        }
        let instances = &self.ring.as_ref()?.state.instances;
        let members = instances.values().filter(|instance| instance.is_member());
        members.map(|instance| instance.id).rfind(|id| pid::is_of(pid, *id))
    }

    /// # Errors
    /// 42501.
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

    /// `words`: what is done, to what, and that it is done.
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
