//! Canceling statements and terminating sessions anywhere in the cluster.
//!
//! A process ID encodes the session's home instance ([`pid`]). The signal is sent there, and that
//! instance checks the caller's privileges, because only it knows the session's current user.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::roles::SIGNAL_BACKEND;
use basalt_pgwire::CancelKey;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, pid};

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::starting;
use crate::foundations::message::{RequestKind, ResponseKind, Signal, SignalOutcome};
use crate::services::rpc::{broadcast, client};
use crate::services::wait;

/// The timeout for a response from a session's home instance.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends `signal` to the session `pid` on any instance. Returns the SQL function's result and, if
/// that is `false`, a warning.
///
/// # Errors
/// `42501` if the user may not signal the session.
pub async fn send(
    instance: &InstanceHandle,
    pid: i32,
    signal: Signal,
    interrupt: &Interrupt,
) -> SqlResult<(bool, Option<SqlError>)> {
    let refused = |message: String| Ok((false, Some(SqlError::new(SqlState::Warning, message))));
    let no_session = || refused(format!("PID {pid} is not a PostgreSQL backend process"));
    let home =
        u32::try_from(pid).ok().and_then(|pid| Some((pid, instance.borrow().home_instance(pid)?)));
    let Some((session, home)) = home else { return no_session() };
    let wait_ms = match signal {
        Signal::Terminate { wait_ms, .. } => wait_ms,
        _ => 0,
    };
    let outcome = if home == instance.borrow().env.instance_id() {
        RpcOutcome::Response(receive(instance, session, &signal, interrupt).await)
    } else {
        let deadline =
            instance.borrow().env.now.mono + SIGNAL_TIMEOUT + Duration::from_millis(wait_ms);
        let request = RequestKind::Signal { pid: session, signal };
        client::call_instance(instance, home, GroupId::RING, request, deadline).await
    };
    match outcome {
        RpcOutcome::Response(ResponseKind::SignalOutcome(SignalOutcome::Sent)) => Ok((true, None)),
        RpcOutcome::Response(ResponseKind::SignalOutcome(SignalOutcome::NoSuchSession)) => {
            no_session()
        }
        RpcOutcome::Response(ResponseKind::SignalOutcome(SignalOutcome::TimedOut)) => {
            let unit = if wait_ms == 1 { "millisecond" } else { "milliseconds" };
            refused(format!("backend with PID {pid} did not terminate within {wait_ms} {unit}"))
        }
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        _ => {
            basalt_runtime::sometimes!("signal: home instance did not respond");
            let name = broadcast::instance_names(instance, &[home].into()).join("");
            refused(format!(
                "could not send signal to process {pid}: instance \"{name}\" does not answer"
            ))
        }
    }
}

/// Forwards a client's `CancelRequest` to the session's home instance, if that is another instance.
pub async fn forward_cancel(instance: InstanceHandle, key: CancelKey) {
    let (home, deadline) = {
        let state = instance.borrow();
        (
            state.home_instance(key.pid).filter(|home| *home != state.env.instance_id()),
            state.env.now.mono + SIGNAL_TIMEOUT,
        )
    };
    let Some(home) = home else { return };
    basalt_runtime::sometimes!("signal: cancel request forwarded");
    let signal = Signal::CancelByKey { secret: key.secret };
    let request = RequestKind::Signal { pid: key.pid, signal };
    client::call_instance(&instance, home, GroupId::RING, request, deadline).await;
}

/// Delivers a cancel or terminate `signal` to the local session `pid`, and returns the outcome as
/// an RPC response. If the signal has a wait time, first waits for the session to end, until that
/// time has passed or `interrupt` is raised.
pub async fn receive(
    instance: &InstanceHandle,
    pid: u32,
    signal: &Signal,
    interrupt: &Interrupt,
) -> ResponseKind {
    let outcome = instance.borrow().signal_session(pid, signal);
    let wait_ms = match (outcome, signal) {
        (Ok(SignalOutcome::Sent), Signal::Terminate { wait_ms, .. }) if *wait_ms > 0 => *wait_ms,
        (Ok(outcome), _) => return ResponseKind::SignalOutcome(outcome),
        (Err(error), _) => return ResponseKind::Failed(error),
    };
    let deadline = instance.borrow().env.now.mono + Duration::from_millis(wait_ms);
    ResponseKind::SignalOutcome(wait_for_session_end(instance, pid, deadline, interrupt).await)
}

async fn wait_for_session_end(
    instance: &InstanceHandle,
    pid: u32,
    deadline: Mono,
    interrupt: &Interrupt,
) -> SignalOutcome {
    loop {
        {
            let state = instance.borrow();
            if state.clients.session(pid).is_none() {
                return SignalOutcome::Sent;
            }
            if state.env.now.mono >= deadline || interrupt.reason().is_some() {
                return SignalOutcome::TimedOut;
            }
        }
        wait::pause(instance).await;
    }
}

/// Checks that the user `by` may cancel or terminate a session of the user `target`. If `target` is
/// `None`, only a superuser may. `words` are the verb, object and past participle for the `42501`
/// error message.
pub fn check_may_signal(
    replicas: &Replicas,
    by: UserId,
    target: Option<UserId>,
    words: [&str; 3],
) -> SqlResult<()> {
    let [verb, object, done] = words;
    let Some(catalog) = replicas.ring.as_ref().map(|ring| &ring.state.catalog) else {
        return Err(starting());
    };
    if catalog.is_superuser(by) {
        return Ok(());
    }
    let denied = |message| Err(SqlError::new(SqlState::InsufficientPrivilege, message));
    if target.is_some_and(|target| catalog.is_superuser(target)) {
        return denied(format!("must be a superuser to {verb} superuser {object}"));
    }
    let rights = catalog.rights(by);
    if !target.is_some_and(|target| rights.includes(target) || rights.includes(SIGNAL_BACKEND)) {
        return denied(format!(
            "must be a member of the role whose {object} is being {done} or member of pg_signal_backend"
        ));
    }
    Ok(())
}

impl State {
    /// Returns the instance that hosts the session `pid`, or `None` if the process ID matches no
    /// member.
    pub fn home_instance(&self, pid: u32) -> Option<InstanceId> {
        if pid::belongs_to(pid, self.env.instance_id()) {
            return Some(self.env.instance_id());
        }
        let instances = &self.replicas.ring.as_ref()?.state.instances;
        let members = instances.values().filter(|instance| instance.is_member());
        members.map(|instance| instance.id).rfind(|id| pid::belongs_to(pid, *id))
    }

    /// Applies `signal` to the local session `pid`.
    ///
    /// # Errors
    /// `42501` if the user may not signal the session.
    fn signal_session(&self, pid: u32, signal: &Signal) -> SqlResult<SignalOutcome> {
        let Some(session) = self.clients.session(pid) else {
            return Ok(SignalOutcome::NoSuchSession);
        };
        match signal {
            Signal::CancelByKey { secret } => {
                self.clients.cancel(&CancelKey { pid, secret: secret.clone() });
            }
            Signal::Cancel { by } => {
                check_may_signal(
                    &self.replicas,
                    *by,
                    session.user(),
                    ["cancel", "query", "canceled"],
                )?;
                session.cancel();
            }
            Signal::Terminate { by, .. } => {
                let words = ["terminate", "process", "terminated"];
                check_may_signal(&self.replicas, *by, session.user(), words)?;
                session.terminate();
            }
        }
        Ok(SignalOutcome::Sent)
    }
}
