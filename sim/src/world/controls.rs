//! An operator who transfers leadership and changes the weights of replica sets during the faults.
//! A command may be refused or lost. The usual checks show that none of them harms a transaction.

use basalt_core::Msg;
use basalt_core::runtime::{Event, PeerAddr};

use super::World;
use super::inject::OPERATOR;
use super::phases::Phase;
use crate::feature::Feature;

/// The number of samples from one command to the next.
const INTERVAL_SAMPLES: u64 = 12;

impl World<'_> {
    /// Sends one of the instances a command about itself or its replica set, if it is time for
    /// that.
    pub(super) fn control_when_due(&mut self) {
        let is_due = self.phase == Phase::Chaos && self.samples.is_multiple_of(INTERVAL_SAMPLES);
        if !is_due || !self.plan.has(Feature::Controls) {
            return;
        }
        let mut rng = self.root.fork(&format!("control/{}", self.samples));
        let host = rng.below(self.hosts.len() as u64) as u16;
        let Some(process) = &self.hosts[usize::from(host)].process else { return };
        // The other plans expect their buckets to stay where they are.
        let command = match self.plan.has(Feature::Moves) && rng.below(2) == 0 {
            true => process.node.reweighting(1 + rng.below(3) as u32),
            false => process.node.promotion(),
        };
        let Some(bytes) = command else { return };
        let msg = Msg::decode(bytes).expect("a freshly encoded message decodes");
        self.deliver(host, Event::Peer { from: PeerAddr::new(OPERATOR), msg });
    }
}
