//! The network host's metrics, which are appended to the instance's own in Prometheus text format.

use std::cell::{Cell, RefCell};
use std::fmt::Write;

use crate::stall_detector::StallDetector;

/// The cumulative counters of one reactor.
#[derive(Debug, Default)]
pub struct Counters {
    pub turns: Cell<u64>,
    pub stall_detector: RefCell<StallDetector>,
    pub events: Cell<u64>,
    pub parks: Cell<u64>,
    pub connections_accepted: Cell<u64>,
    pub connections_refused: Cell<u64>,
    pub client_bytes_received: Cell<u64>,
    pub client_bytes_sent: Cell<u64>,
    pub peer_messages_received: Cell<u64>,
    pub peer_messages_sent: Cell<u64>,
    pub peer_messages_dropped: Cell<u64>,
    pub peer_dials_failed: Cell<u64>,
    pub peers_refused: Cell<u64>,
    pub disk_operations: Cell<u64>,
}

/// Adds `amount` to `counter`, wrapping on overflow.
pub fn add(counter: &Cell<u64>, amount: usize) {
    counter.set(counter.get().wrapping_add(amount as u64));
}

impl Counters {
    /// Appends all counters and turn timings in Prometheus text format.
    pub fn render(&self, out: &mut String) {
        let all = [
            ("turns", "Event loop turns", &self.turns),
            ("events", "Events delivered to the instance", &self.events),
            ("parks", "Times the event loop went to sleep", &self.parks),
            ("connections_accepted", "Client connections accepted", &self.connections_accepted),
            ("connections_refused", "Client connections refused", &self.connections_refused),
            ("client_received_bytes", "Bytes received from clients", &self.client_bytes_received),
            ("client_sent_bytes", "Bytes sent to clients", &self.client_bytes_sent),
            ("peer_messages_received", "Peer messages received", &self.peer_messages_received),
            ("peer_messages_sent", "Peer messages sent", &self.peer_messages_sent),
            ("peer_messages_dropped", "Peer messages dropped", &self.peer_messages_dropped),
            ("peer_dials_failed", "Failed connection attempts to peers", &self.peer_dials_failed),
            ("peers_refused", "Incoming peer connections refused", &self.peers_refused),
            ("disk_operations", "Disk operations submitted", &self.disk_operations),
        ];
        for (name, help, value) in all {
            let value = value.get();
            let _ = write!(
                out,
                "# HELP basalt_net_{name}_total {help}.\n# TYPE basalt_net_{name}_total counter\n\
                 basalt_net_{name}_total {value}\n"
            );
        }
        self.stall_detector.borrow().render(out);
    }
}

/// Appends the gauge for the certificate chain that expires at `expiry`, in Unix seconds.
pub(crate) fn render_certificate_expiry(out: &mut String, expiry: Option<i64>) {
    let (name, value) = ("basalt_tls_certificate_expiry_seconds", expiry.unwrap_or(0));
    let help = "Unix time at which the certificate chain expires, or 0 without TLS.";
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}");
}
