//! Connects a plugin's clients, and the external servers that it calls, to the simulation.

use basalt_core::plugin::abi::protocol::{FetchResult, HttpFetch, HttpResponse, decode, encode};
use basalt_core::runtime::{Event, HttpExchange};
use bytes::Bytes;

use super::{SimEvent, World};
use crate::check::Check;
use crate::node::Node;
use crate::plugin::{clients, take_violation};
use crate::workload::program::Input;

/// The round-trip time of an HTTP request.
const HTTP_LATENCY_NS: u64 = 3_000_000;

impl<N: Node> World<'_, N> {
    /// Starts the client that installs the plan's plugin. Returns `false` if there is no plugin, or
    /// the client has already run.
    pub(super) fn start_plugin_installer(&mut self) -> bool {
        let Some(spec) = self.plan.plugin.as_ref().filter(|_| self.program_clients.is_empty())
        else {
            return false;
        };
        self.add_program_client(clients::installer(spec, self.root.fork("plugin/installer")));
        true
    }

    pub(super) fn start_plugin_clients(&mut self) {
        let Some(spec) = &self.plan.plugin else { return };
        for client in clients::workload(spec, self.plan.chaos_ms, &self.root.fork("plugin/clients"))
        {
            self.add_program_client(client);
        }
    }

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
        let exchange = HttpExchange::Inbound(u64::from(client) << 32 | u64::from(number));
        self.deliver(node, Event::Http { exchange, message: message.into() });
    }

    pub(super) fn http_response_arrives(&mut self, number: u64, message: Bytes) {
        self.drive_program_client((number >> 32) as u16, || Input::Http(number as u32, message));
    }

    pub(super) fn node_sends_http(
        &mut self,
        host: u16,
        at_ns: u64,
        exchange: HttpExchange,
        message: Bytes,
    ) {
        let event = match exchange {
            HttpExchange::Inbound(number) => SimEvent::HttpResponse { number, message },
            HttpExchange::Outbound(number) => {
                let Some(result) = self.call_stub(at_ns, &message) else { return };
                let incarnation = self.hosts[usize::from(host)].incarnation;
                SimEvent::HttpResult { host, incarnation, number, message: encode(&result).into() }
            }
        };
        self.queue.push(at_ns + HTTP_LATENCY_NS, event);
    }

    /// Returns the result of the encoded outbound request `message`, or `None` if it is lost.
    fn call_stub(&self, at_ns: u64, message: &[u8]) -> Option<FetchResult> {
        let (spec, fetch): (_, HttpFetch) = (self.plan.plugin.as_ref()?, decode(message)?);
        let stub =
            spec.http_stubs.iter().find(|stub| fetch.request.target.starts_with(&stub.prefix));
        let is_faulty = spec.has_faults && !self.phase.is_after_chaos() && self.chaos_start_ns > 0;
        match (stub, self.root.fork(&format!("http/{at_ns}")).below(10)) {
            (None, _) => Some(Err("the simulation has no stub for the URL".to_owned())),
            (_, 0) if is_faulty => None,
            (_, 1) if is_faulty => Some(Err("connection reset".to_owned())),
            (Some(stub), _) => Some(Ok(HttpResponse::text(stub.status, &*stub.body))),
        }
    }

    pub(super) fn http_result_arrives(
        &mut self,
        host: u16,
        incarnation: u32,
        number: u64,
        message: Bytes,
    ) {
        if self.hosts[usize::from(host)].incarnation == incarnation {
            self.deliver(host, Event::Http { exchange: HttpExchange::Outbound(number), message });
        }
    }
}
