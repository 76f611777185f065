//! The outbound HTTP requests and TCP connections of plugins.
//!
//! The process performs each operation, as a [`NetworkRequest`], and cannot cancel it. If a fiber
//! stops waiting for a connection or for bytes, the operation is therefore kept for the next fiber
//! that asks. The process opens the ports when it starts, so clients queue there while a service
//! restarts or is upgraded.

use std::cell::RefMut;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_plugin_abi::protocol::{HttpFetch, Reply};
use basalt_routine::RoutineContext;
use basalt_runtime::futures::with_timeout;

use crate::host_calls::timeout;
use crate::manager::PluginManager;
use crate::state::{Connection, Service, ServicePhase};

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
pub fn fetch(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    request: HttpFetch,
) -> SqlResult<Reply> {
    let engine = &manager.engine;
    let deadline = engine.now() + timeout(request.timeout_us);
    let (number, response) = engine.start_request(&NetworkRequest::Fetch(request));
    let timer = engine.deadline(deadline);
    let response = routine_context.wait(with_timeout(response, timer));
    engine.forget_request(number);
    to_reply("HTTP request", response?)
}

fn port_name(service: &Service) -> String {
    format!("{}.{}", service.module.plugin, service.name)
}

/// Returns the address of the port of `service`, if the process has one for it.
pub fn listen(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    service: &Service,
) -> SqlResult<Reply> {
    let request = NetworkRequest::Listen { port: port_name(service) };
    let (_, address) = manager.engine.start_request(&request);
    to_reply("listen", routine_context.wait(address)?)
}

/// Waits for a connection to the port of `service`.
///
/// # Errors
/// `57P01` once the service is stopping, or `55006` if another fiber is waiting.
pub fn accept(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    service: &Service,
) -> SqlResult<Reply> {
    let stopping = || {
        SqlError::new(SqlState::AdminShutdown, format!("service \"{}\" is stopping", service.name))
    };
    if service.phase.get() >= ServicePhase::Stopping {
        return Err(stopping());
    }
    let port = port_name(service);
    let (mut accepted, stop) = {
        let accepted = match manager.state.network.borrow_mut().accepts.insert(port.clone(), None) {
            None => manager.engine.start_request(&NetworkRequest::Accept { port: port.clone() }).1,
            Some(Some(unfinished)) => unfinished,
            Some(None) => {
                let message = format!("another fiber is waiting for a connection to {port}");
                return Err(SqlError::new(SqlState::ObjectInUse, message));
            }
        };
        let (stop, resolver) = manager.engine.spawner().completion();
        service.acceptor.replace(Some(resolver));
        (accepted, stop)
    };
    let waited = routine_context.wait(with_timeout(&mut accepted, stop));
    let network = &mut *manager.state.network.borrow_mut();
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
fn find<'a>(
    manager: &'a PluginManager,
    service: &Service,
    number: u64,
) -> SqlResult<RefMut<'a, Connection>> {
    RefMut::filter_map(manager.state.network.borrow_mut(), |network| {
        network.connections.get_mut(&number).filter(|connection| connection.service == service.id)
    })
    .map_err(|_| SqlError::new(SqlState::ConnectionFailure, "the connection is closed"))
}

/// Returns the next bytes of `connection`, or [`Reply::Done`] if `timeout_us` expires first.
pub fn receive(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    service: &Service,
    connection: u64,
    timeout_us: Option<u64>,
) -> SqlResult<Reply> {
    let (engine, request) = (&manager.engine, NetworkRequest::Receive { connection });
    let unfinished = find(manager, service, connection)?.unfinished_read.take();
    let mut read = unfinished.unwrap_or_else(|| engine.start_request(&request).1);
    let timer = timeout_us.map(|us| engine.timer(engine.now() + timeout(us)));
    let result = match timer {
        Some(timer) => routine_context.wait(with_timeout(&mut read, timer)),
        None => routine_context.wait(&mut read),
    };
    if let Ok(Some(result)) = result {
        return to_reply("receive", Some(result));
    }
    find(manager, service, connection)?.unfinished_read = Some(read);
    result.map(|_| Reply::Done)
}

/// Writes all `bytes` to `connection`.
pub fn send(
    manager: &PluginManager,
    routine_context: &RoutineContext<'_>,
    service: &Service,
    connection: u64,
    bytes: Vec<u8>,
) -> SqlResult<Reply> {
    find(manager, service, connection)?;
    let (_, written) = manager.engine.start_request(&NetworkRequest::Send { connection, bytes });
    to_reply("send", routine_context.wait(written)?)
}

/// Closes `connection` if it is an open one of `service`.
pub fn close(manager: &PluginManager, service: &Service, connection: u64) {
    if find(manager, service, connection).is_ok() {
        manager.state.network.borrow_mut().connections.remove(&connection);
        manager.engine.start_request(&NetworkRequest::Close { connection });
    }
}

/// Closes the connections that `service` has left open.
pub fn close_all(manager: &PluginManager, service: &Service) {
    let numbers: Vec<u64> = manager.state.network.borrow().connections.keys().copied().collect();
    numbers.into_iter().for_each(|connection| close(manager, service, connection));
}
