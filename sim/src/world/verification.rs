//! An operator who runs `basalt verify` during the faults. A verification may be incomplete, but it
//! must end, and it may report no damage except to files that a fault has corrupted.

use basalt_core::Msg;
use basalt_core::runtime::{Event, PeerAddr};

use super::World;
use super::inject::OPERATOR;
use super::phases::Phase;
use crate::basalt::Basalt;
use crate::check::Check;
use crate::feature::Feature;

/// The number of samples from one verification to the next.
const INTERVAL_SAMPLES: u64 = 16;

impl World<'_> {
    /// Asks one of the instances to verify the cluster, if it is time for that.
    pub(super) fn verify_when_due(&mut self) {
        let is_due = self.phase == Phase::Chaos && self.samples.is_multiple_of(INTERVAL_SAMPLES);
        if !is_due || !self.plan.has(Feature::Verify) {
            return;
        }
        let host = (self.samples / INTERVAL_SAMPLES % self.hosts.len() as u64) as u16;
        let process = self.hosts[usize::from(host)].process.as_ref();
        let Some(bytes) = process.map(|process| process.node.verification()) else { return };
        let msg = Msg::decode(bytes).expect("a freshly encoded message decodes");
        self.deliver(host, Event::Peer { from: PeerAddr::new(OPERATOR), msg });
    }

    /// Checks the report in `msg`, a message to the operator, if it has one.
    pub(super) fn check_verification(&mut self, msg: &Msg) {
        let Some(report) = Basalt::damage_report(msg) else { return };
        let has_failing_disk = (0..self.hosts.len() as u16).any(|host| self.has_failing_disk(host));
        let is_about_rows = report.contains("The rows in") || report.contains("lacks entries");
        if is_about_rows || !has_failing_disk {
            self.fail(Check::Replicas, report.to_owned());
        }
    }
}
