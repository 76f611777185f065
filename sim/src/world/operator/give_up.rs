//! The loss of a whole replica set, which the operator gives up with `basalt recover --give-up`.
//!
//! The tables of the workload are in a home on another replica set, so no check is waived. The
//! cluster has not recovered until each bucket has an owner again.

use basalt_core::Control;
use basalt_core::message::Body;
use basalt_core::runtime::sometimes;

use crate::world::World;

/// The instance that the operator contacts, which is never lost.
const SURVIVOR: u16 = 0;

impl World<'_> {
    /// Destroys `host`, which is the only replica of its replica set.
    pub(in crate::world) fn lose_replica_set(&mut self, host: u16) {
        let machine = &mut self.hosts[usize::from(host)];
        let process = machine.process.as_ref().expect("the plan has no other fault");
        self.operator.lost_set = process.node.instance.replicaset_name();
        self.monitor.ownership.forget(machine.replica_set().expect("the cluster has formed"));
        machine.held_down += 1;
        machine.is_damaged = true;
        self.kill(host, None);
    }

    /// Returns whether the buckets of a lost replica set still lack an owner.
    pub(in crate::world) fn is_giving_up(&self) -> bool {
        self.operator.lost_set.is_some()
    }

    /// Plans and applies the recovery, until it has had its effect.
    pub(super) fn retry_give_up(&mut self) {
        let Some(name) = self.operator.lost_set.clone() else { return };
        if !self.monitor.ownership.has_unowned_buckets() {
            sometimes!("operator: the buckets of a lost replica set have new owners");
            self.operator.lost_set = None;
            return;
        }
        self.command(SURVIVOR, |node| {
            let (replicasets, plan) = (vec![name], node.instance.recovery_plan());
            Some(Body::Control { request: 1, command: Control::GiveUp { replicasets, plan } })
        });
    }
}
