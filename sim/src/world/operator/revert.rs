//! An instance that restarts from an earlier image of its disk, as after a revert to a snapshot.
//!
//! Once its peers have had time to learn of a write that the image lacks, the instance must never
//! accept clients under the same ID again, whether it was a leader or a follower. Before that, only
//! a leader that has seen the lost acknowledgments can notice, so only a follower is reverted.

use basalt_core::base::{InstanceId, LogIndex};
use basalt_core::runtime::sometimes;

use crate::check::Check;
use crate::faults::FaultKind;
use crate::world::World;

/// The number of report periods within which the peers of an instance learn of its writes.
const ANNOUNCEMENT_PERIODS: u64 = 3;

/// The progress of a revert.
#[derive(Default)]
pub(super) struct Revert {
    /// The host whose disk was saved, and the last index of each of its logs at that time.
    saved: Option<(u16, Vec<LogIndex>)>,
    /// The time since which that host has had a committed entry that the image lacks.
    outdated_since_ns: Option<u64>,
    /// The ID that must not accept clients anymore.
    reverted_member: Option<InstanceId>,
}

impl World<'_> {
    /// Takes the image of the disk of `host` to which it will be reverted.
    pub(super) fn save_disk(&mut self, host: u16) {
        let machine = &mut self.hosts[usize::from(host)];
        machine.saved_image = Some(machine.disk.image());
        let log_ends = machine.views.iter().map(|view| view.last).collect();
        self.operator.revert.saved = Some((host, log_ends));
    }

    /// Restarts `host` from its saved image, provided that the cluster can notice that.
    pub(super) fn revert_disk(&mut self, host: u16) {
        self.operator.revert.saved = None;
        let delay_ns = ANNOUNCEMENT_PERIODS * self.report_ms() * 1_000_000;
        let outdated_since_ns = self.operator.revert.outdated_since_ns.take();
        let views = &self.hosts[usize::from(host)].views;
        if outdated_since_ns.is_some_and(|since_ns| self.now_ns - since_ns > delay_ns) {
            sometimes!("operator: a disk is reverted after its peers have learned of later writes");
            self.operator.revert.reverted_member = views.first().map(|view| view.member);
        } else if views.iter().any(|view| view.is_leader) {
            return;
        }
        self.restore_image(host, FaultKind::ProcessRolledBack);
    }

    /// Notes when the saved image becomes outdated, and checks that no reverted instance serves.
    pub(super) fn watch_revert(&mut self) {
        let revert = &mut self.operator.revert;
        if let Some((host, log_ends)) = &revert.saved {
            let mut logs = self.hosts[usize::from(*host)].views.iter().zip(log_ends);
            if logs.any(|(view, saved_end)| view.commit > *saved_end) {
                revert.outdated_since_ns.get_or_insert(self.now_ns);
            }
        }
        let Some(reverted) = revert.reverted_member else { return };
        let resumed = self.hosts.iter().find(|host| {
            host.views.iter().any(|view| view.member == reverted)
                && host.process.as_ref().is_some_and(|own| own.node.instance.accepts_clients())
        });
        if let Some(name) = resumed.map(|host| host.config.name.clone()) {
            self.fail(Check::Identity, format!("{name} accepts clients on a reverted disk"));
        }
    }
}
