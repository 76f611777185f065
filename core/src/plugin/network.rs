//! The outbound HTTP requests and TCP connections of plugins.
//!
//! The process performs each operation, as a [`NetworkRequest`], and cannot cancel it. If a fiber
//! stops waiting for a connection or for bytes, the operation is therefore kept for the next fiber
//! that asks. The process opens the ports when it starts, so clients queue there while a service
//! restarts or is upgraded.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_plugin_abi::protocol::{HttpFetch, Reply, decode};

use super::host_calls::timeout;
use crate::outbound::start;
use crate::routine::routine_context::RoutineContext;
use crate::state::State;
use crate::state::plugin::{Connection, Service, ServicePhase};
use crate::wait::with_timeout;

/// Completes the request `number` with the encoded result `message`.
pub fn on_result(state: &mut State, number: u64, message: &[u8]) {
    if let Some(waiter) = state.plugins.network.pending.remove(&number) {
        waiter.resolve(decode(message).unwrap_or_else(|| Err("malformed response".to_owned())));
    }
}

/// Converts the result of `operation`, which is `None` after a timeout.
fn to_reply(operation: &str, result: Option<NetworkResult>) -> SqlResult<Reply> {
    result.unwrap_or_else(|| Err("timed out".to_owned())).map_err(|reason| {
        SqlError::new(SqlState::ConnectionFailure, format!("{operation} failed: {reason}"))
    })
}

/// Sends an HTTP request.
///
/// # Errors
/// `08006` if there is no complete response in time. The server may have received the request.
pub fn fetch(routine_context: &RoutineContext<'_>, request: HttpFetch) -> SqlResult<Reply> {
    let ((number, response), timer) = {
        let state = &mut *routine_context.instance.borrow_mut();
        let deadline = state.env.now.mono + timeout(request.timeout_us);
        (start(state, &NetworkRequest::Fetch(request)), state.env.deadline(deadline))
    };
    let response = routine_context.wait(with_timeout(response, timer));
    routine_context.instance.borrow_mut().plugins.network.pending.remove(&number);
    to_reply("HTTP request", response?)
}

fn port_name(service: &Service) -> String {
    format!("{}.{}", service.module.plugin, service.name)
}

/// Returns the address of the port of `service`, if the process has one for it.
pub fn listen(routine_context: &RoutineContext<'_>, service: &Service) -> SqlResult<Reply> {
    let request = NetworkRequest::Listen { port: port_name(service) };
    let (_, address) = start(&mut routine_context.instance.borrow_mut(), &request);
    to_reply("listen", routine_context.wait(address)?)
}

/// Waits for a connection to the port of `service`.
///
/// # Errors
/// `57P01` once the service is stopping, or `55006` if another fiber is waiting.
pub fn accept(routine_context: &RoutineContext<'_>, service: &Service) -> SqlResult<Reply> {
    let stopping = || {
        SqlError::new(SqlState::AdminShutdown, format!("service \"{}\" is stopping", service.name))
    };
    if service.phase.get() >= ServicePhase::Stopping {
        return Err(stopping());
    }
    let port = port_name(service);
    let (mut accepted, stop) = {
        let state = &mut *routine_context.instance.borrow_mut();
        let accepted = match state.plugins.network.accepts.insert(port.clone(), None) {
            None => start(state, &NetworkRequest::Accept { port: port.clone() }).1,
            Some(Some(unfinished)) => unfinished,
            Some(None) => {
                let message = format!("another fiber is waiting for a connection to {port}");
                return Err(SqlError::new(SqlState::ObjectInUse, message));
            }
        };
        let (stop, resolver) = state.env.spawner.completion();
        service.acceptor.replace(Some(resolver));
        (accepted, stop)
    };
    let waited = routine_context.wait(with_timeout(&mut accepted, stop));
    let network = &mut routine_context.instance.borrow_mut().plugins.network;
    let Ok(Some(result)) = waited else {
        network.accepts.insert(port, Some(accepted));
        return Err(waited.err().unwrap_or_else(stopping));
    };
    network.accepts.remove(&port);
    if let Ok(Reply::Accepted { connection, .. }) = &result {
        let owned = Connection { service: service.id, unfinished_read: None };
        network.connections.insert(*connection, owned);
    }
    to_reply("accept", Some(result))
}

/// Returns the open connection `number` of `service`.
fn find<'a>(state: &'a mut State, service: &Service, number: u64) -> SqlResult<&'a mut Connection> {
    let found = state.plugins.network.connections.get_mut(&number);
    found
        .filter(|connection| connection.service == service.id)
        .ok_or_else(|| SqlError::new(SqlState::ConnectionFailure, "the connection is closed"))
}

/// Returns the next bytes of `connection`, or [`Reply::Done`] if `timeout_us` expires first.
pub fn receive(
    routine_context: &RoutineContext<'_>,
    service: &Service,
    connection: u64,
    timeout_us: Option<u64>,
) -> SqlResult<Reply> {
    let (mut read, timer) = {
        let state = &mut *routine_context.instance.borrow_mut();
        let unfinished = find(state, service, connection)?.unfinished_read.take();
        let read =
            unfinished.unwrap_or_else(|| start(state, &NetworkRequest::Receive { connection }).1);
        let now = state.env.now.mono;
        (read, timeout_us.map(|us| state.env.sleep_until(now + timeout(us))))
    };
    let result = match timer {
        Some(timer) => routine_context.wait(with_timeout(&mut read, timer)),
        None => routine_context.wait(&mut read),
    };
    if let Ok(Some(result)) = result {
        return to_reply("receive", Some(result));
    }
    find(&mut routine_context.instance.borrow_mut(), service, connection)?.unfinished_read =
        Some(read);
    result.map(|_| Reply::Done)
}

/// Writes all `bytes` to `connection`.
pub fn send(
    routine_context: &RoutineContext<'_>,
    service: &Service,
    connection: u64,
    bytes: Vec<u8>,
) -> SqlResult<Reply> {
    let (_, written) = {
        let state = &mut *routine_context.instance.borrow_mut();
        find(state, service, connection)?;
        start(state, &NetworkRequest::Send { connection, bytes })
    };
    to_reply("send", routine_context.wait(written)?)
}

/// Closes `connection` if it is an open one of `service`.
pub fn close(state: &mut State, service: &Service, connection: u64) {
    if find(state, service, connection).is_ok() {
        state.plugins.network.connections.remove(&connection);
        start(state, &NetworkRequest::Close { connection });
    }
}

/// Closes the connections that `service` has left open.
pub fn close_all(state: &mut State, service: &Service) {
    let numbers: Vec<u64> = state.plugins.network.connections.keys().copied().collect();
    numbers.into_iter().for_each(|connection| close(state, service, connection));
}
