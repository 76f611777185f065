//! The routine commands during the faults: `basalt verify`, transfers of leadership, pins of
//! buckets and weights of replica sets. A command may be refused or lost, but must not harm a
//! transaction.

use basalt_core::base::BucketId;
use basalt_core::cluster::bucket_moves::MoveReason;
use basalt_core::message::Body;

use crate::basalt::Basalt;
use crate::check::Check;
use crate::feature::Feature;
use crate::plan::Limit;
use crate::workload::hot_spots::PERIOD_SECONDS;
use crate::world::World;
use crate::world::phases::Phase;

/// The number of samples from one command to the next.
const INTERVAL_SAMPLES: u64 = 12;

impl World<'_> {
    /// Sends a random instance the commands that are due.
    pub(super) fn control_when_due(&mut self) {
        if self.phase != Phase::Chaos {
            return;
        }
        self.promote_smallest_replica();
        if !self.samples.is_multiple_of(INTERVAL_SAMPLES) {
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

    /// Promotes a replica whose memory limit has been lowered, if the plan's clients expect a lack
    /// of memory. The cluster must refuse the command, or replace that leader once it is full.
    fn promote_smallest_replica(&mut self) {
        let Some(usual) = self.plan.limits.get(&Limit::MemoryBytes) else { return };
        let small = self.hosts.iter().find(|host| host.config.limits[&Limit::MemoryBytes] < *usual);
        if let Some(host) = small.filter(|_| self.samples.is_multiple_of(2)) {
            self.command(host.config.node, Basalt::promotion);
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
}
