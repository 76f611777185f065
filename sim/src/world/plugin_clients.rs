//! Connects a plugin's clients, and the external servers that it calls, to the simulation.

use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult};
use basalt_core::plugin::abi::protocol::{
    HttpFetch, HttpRequest, HttpResponse, Reply, decode, encode,
};
use basalt_core::runtime::{Event, PluginExchange};
use bytes::Bytes;

use super::{SimEvent, World};
use crate::check::Check;
use crate::plugin::sockets::{SocketEvent, Sockets};
use crate::plugin::{clients, take_violation};
use crate::workload::Input;

/// The round-trip time of an HTTP request.
const HTTP_LATENCY_NS: u64 = 3_000_000;
/// The time that a socket operation takes.
const SOCKET_LATENCY_NS: u64 = 200_000;

impl World<'_> {
    /// Fails the run if plugin code has panicked or has reported a violation.
    pub(super) fn check_plugin(&mut self) {
        if let Some(message) = take_violation() {
            self.fail(Check::Invariants, message);
        }
    }

    pub(super) fn client_sends_http(
        &mut self,
        client: u16,
        node: u16,
        number: u32,
        message: Vec<u8>,
    ) {
        let number = u64::from(client) << 32 | u64::from(number);
        match decode(&message) {
            Some(HttpRequest { method, target, body, .. }) if method == clients::TCP_METHOD => {
                if self.hosts[usize::from(node)].is_running() {
                    let events = self.sockets(node).connect(&target, number, body);
                    self.schedule_socket_events(node, self.now_ns, events);
                }
            }
            _ => {
                let exchange = PluginExchange::Inbound(number);
                self.deliver(node, Event::Plugin { exchange, message: message.into() });
            }
        }
    }

    /// Returns the sockets of the current process of `host`.
    fn sockets(&mut self, host: u16) -> &mut Sockets {
        let incarnation = self.hosts[usize::from(host)].incarnation;
        self.plugin_sockets.entry((host, incarnation)).or_default()
    }

    fn schedule_socket_events(&mut self, host: u16, at_ns: u64, events: Vec<SocketEvent>) {
        for event in events {
            let event = match event {
                SocketEvent::Result { number, result } => self.result_event(host, number, &result),
                SocketEvent::Response { connection, bytes } => {
                    let response = HttpResponse { status: 200, headers: Vec::new(), body: bytes };
                    SimEvent::HttpResponse { number: connection, message: encode(&response).into() }
                }
            };
            self.queue.push(at_ns + SOCKET_LATENCY_NS, event);
        }
    }

    /// Ends the request `number` of the current process of `host` with `result`.
    pub(super) fn schedule_network_result(
        &mut self,
        host: u16,
        number: u64,
        result: &NetworkResult,
    ) {
        let event = self.result_event(host, number, result);
        self.queue.push(self.now_ns + SOCKET_LATENCY_NS, event);
    }

    fn result_event(&self, host: u16, number: u64, result: &NetworkResult) -> SimEvent {
        let incarnation = self.hosts[usize::from(host)].incarnation;
        SimEvent::NetworkResult { host, incarnation, number, message: encode(result).into() }
    }

    /// Returns whether requests to and from plugins may fail.
    fn has_plugin_faults(&self) -> bool {
        let has_faults = self.plan.plugin.as_ref().is_some_and(|spec| spec.has_faults);
        has_faults && !self.phase.is_after_chaos() && self.chaos_start_ns > 0
    }

    pub(super) fn http_response_arrives(&mut self, number: u64, message: Bytes) {
        self.drive_client((number >> 32) as u16, Input::Http(number as u32, message));
    }

    pub(super) fn node_sends_for_plugin(
        &mut self,
        host: u16,
        at_ns: u64,
        exchange: PluginExchange,
        message: Bytes,
    ) {
        let event = match exchange {
            PluginExchange::Inbound(number) => SimEvent::HttpResponse { number, message },
            PluginExchange::Outbound(number) => match decode(&message) {
                Some(NetworkRequest::Fetch(fetch)) => {
                    let Some(result) = self.call_stub(at_ns, &fetch) else { return };
                    self.result_event(host, number, &result)
                }
                Some(NetworkRequest::BackupTask { task, input }) => {
                    let process = (host, self.hosts[usize::from(host)].incarnation);
                    let output = self.backup_workers.step(process, task, input.into());
                    self.result_event(host, number, &Ok(Reply::Bytes(output.into())))
                }
                request => {
                    let request = request.expect("an instance encodes its requests correctly");
                    let Some(request) = self.execute_upstream(host, number, request) else {
                        return;
                    };
                    let mut rng = self.root.fork(&format!("socket/{at_ns}/{number}"));
                    let is_faulty = self.has_plugin_faults();
                    let events = self.sockets(host).execute(number, request, is_faulty, &mut rng);
                    return self.schedule_socket_events(host, at_ns, events);
                }
            },
        };
        self.queue.push(at_ns + HTTP_LATENCY_NS, event);
    }

    /// Returns the result of the outbound request `fetch`, or `None` if it is lost.
    fn call_stub(&self, at_ns: u64, fetch: &HttpFetch) -> Option<NetworkResult> {
        let spec = self.plan.plugin.as_ref()?;
        let stub =
            spec.http_stubs.iter().find(|stub| fetch.request.target.starts_with(&stub.prefix));
        let is_faulty = self.has_plugin_faults();
        match (stub, self.root.fork(&format!("http/{at_ns}")).below(10)) {
            (None, _) => Some(Err("the simulation has no stub for the URL".to_owned())),
            (_, 0) if is_faulty => None,
            (_, 1) if is_faulty => Some(Err("connection reset".to_owned())),
            (Some(stub), _) => Some(Ok(Reply::Http(HttpResponse::text(stub.status, &*stub.body)))),
        }
    }

    pub(super) fn network_result_arrives(
        &mut self,
        host: u16,
        incarnation: u32,
        number: u64,
        message: Bytes,
    ) {
        if self.hosts[usize::from(host)].incarnation == incarnation {
            self.deliver(
                host,
                Event::Plugin { exchange: PluginExchange::Outbound(number), message },
            );
        }
    }
}
