//! Checks that one clock that is days ahead does not affect the stamps of commits.

use std::collections::BTreeSet;

use crate::check::Check;
use crate::clock::{DAY_US, EPOCH_US};
use crate::faults::FaultKind::{ClockDaysAhead, Expel, LateJoin, QuorumLoss};
use crate::world::World;

/// The days by which a stamp may be ahead. The other clock faults can affect a majority, and each
/// of them adds up to ten hours.
const LEAD_DAYS_MAX: i64 = 9;

impl World<'_> {
    pub(super) fn check_stamps(&mut self) {
        let faults = || self.plan.faults.iter();
        let wrong = faults().filter(|fault| fault.kind == ClockDaysAhead);
        let wrong: BTreeSet<_> = wrong.flat_map(|fault| &fault.nodes).collect();
        // It takes two clocks to overrule one.
        let may_be_alone = self.hosts.len() < 3
            || faults().any(|fault| matches!(fault.kind, Expel | LateJoin | QuorumLoss));
        // Instances exchange their clocks only in format 4, and earlier stamps are never taken
        // back.
        if wrong.len() != 1 || may_be_alone || self.upgrade.is_some() {
            return;
        }
        let limit_us =
            (EPOCH_US + self.now_ns / 1_000).saturating_add_signed(LEAD_DAYS_MAX * DAY_US);
        let ahead = self.hosts.iter().find(|host| {
            let process = host.process.as_ref();
            process.is_some_and(|process| process.node.instance.newest_stamp().micros() > limit_us)
        });
        if let Some(name) = ahead.map(|host| host.config.name.clone()) {
            self.fail(Check::Clocks, format!("the stamps of {name} are days ahead"));
        }
    }
}
