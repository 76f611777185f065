//! An operator who runs `basalt verify`, transfers leadership, pins buckets and changes the weights
//! of replica sets during the faults. A command may be refused or lost, but must not harm a
//! transaction. A verification may report no damage except to files that a fault has corrupted.

use basalt_core::Msg;
use basalt_core::base::BucketId;
use basalt_core::cluster::bucket_moves::MoveReason;
use basalt_core::message::Body;
use basalt_core::runtime::{Event, PeerAddr};

use super::World;
use super::phases::Phase;
use crate::basalt::Basalt;
use crate::check::Check;
use crate::feature::Feature;
use crate::workload::hot_spots::PERIOD_SECONDS;

/// The number of samples from one command to the next.
const INTERVAL_SAMPLES: u64 = 12;

impl World<'_> {
    /// Sends `host` the command that `make` returns for its instance, if it is running.
    pub(super) fn command(&mut self, host: u16, make: impl FnOnce(&Basalt) -> Option<Body>) {
        let Some(process) = &self.hosts[usize::from(host)].process else { return };
        let Some(msg) = make(&process.node).map(|body| process.node.message(body)) else { return };
        self.deliver(host, Event::Peer { from: PeerAddr::new("operator:3301"), msg });
    }

    /// Sends a random instance the commands that are due.
    pub(super) fn control_when_due(&mut self) {
        if self.phase != Phase::Chaos || !self.samples.is_multiple_of(INTERVAL_SAMPLES) {
            return;
        }
        let mut rng = self.root.fork(&format!("control/{}", self.samples));
        let host = rng.below(self.hosts.len() as u64) as u16;
        if self.plan.has(Feature::Verify) {
            self.command(host, |_| Some(Body::Verify { request: 1 }));
        }
        if self.plan.has(Feature::Controls) {
            // The other plans expect their buckets to stay where they are.
            if self.plan.has(Feature::Moves) && rng.below(2) == 0 {
                self.command(host, |node| node.reweighting(1 + rng.below(3) as u32));
            } else if self.plan.has(Feature::Moves) && rng.below(2) == 0 {
                self.command(host, |node| node.pinning(BucketId(1 + rng.below(8) as u16)));
            } else {
                self.command(host, Basalt::promotion);
            }
        }
    }

    /// Checks that load moves no bucket again before it has rested, and that the rounds of moves
    /// are a period apart. A drain ends a rest early, and a wrong clock makes the times
    /// meaningless.
    pub(super) fn check_moves_by_load(&mut self) {
        let has = |feature| self.plan.has(feature);
        if !has(Feature::HotSpots) || has(Feature::Clocks) || has(Feature::Membership) {
            return;
        }
        let Some(process) = self.hosts.iter().find_map(|host| host.process.as_ref()) else {
            return;
        };
        let (all, has_tiers) = (process.node.instance.bucket_moves(), has(Feature::Tiers));
        let moves: Vec<_> = all.iter().filter(|of| of.reason != MoveReason::Operator).collect();
        for (at, later) in moves.iter().enumerate() {
            let too_close = moves[..at].iter().find(|earlier| {
                let is_repeated = earlier.overlaps(later.first, later.last);
                let periods =
                    if is_repeated { 20 } else { u64::from(earlier.at != later.at && !has_tiers) };
                earlier.age_seconds(later.at) < periods * PERIOD_SECONDS
            });
            if let Some(earlier) = too_close {
                self.fail(Check::Ownership, format!("{later:?} follows {earlier:?} too soon"));
                return;
            }
        }
    }

    /// Checks the report in `msg`, a message to the operator, if it has one.
    pub(super) fn check_verification(&mut self, msg: &Msg) {
        let Some(report) = Basalt::damage_report(msg) else { return };
        let has_failing_disk = (0..self.hosts.len() as u16).any(|host| self.has_failing_disk(host));
        let is_about_rows =
            ["The rows in", "lacks entries", "has no row"].iter().any(|text| report.contains(text));
        if is_about_rows || !has_failing_disk {
            self.fail(Check::Replicas, report.to_owned());
        }
    }
}
