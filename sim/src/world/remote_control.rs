//! The interface through which the [explorer](crate::explore) and the [gateway](crate::serve) drive
//! a cluster that has been set up.

use basalt_core::base::GroupId;

use super::World;
use super::phases::Phase;
use crate::check::{Check, Monitor, Waivers};
use crate::plan::Plan;
use crate::workload::{ClientAction, Input};

impl<'a> World<'a> {
    /// Forms the cluster and runs the setup of the scenario of `plan`, but starts no session.
    ///
    /// # Errors
    /// Fails if a statement of the setup does.
    pub fn set_up(plan: &'a Plan) -> Result<World<'a>, String> {
        let mut world = World::new(plan, None, &[]);
        world.begin();
        while world.failure.is_none() && !world.is_set_up {
            world.step();
        }
        world.failure.take().map_or(Ok(world), |failure| Err(failure.message))
    }

    /// Replaces the plan after the setup. `plan` may differ only by additional deviations.
    pub fn with_plan(self, plan: &'a Plan) -> World<'a> {
        assert!(self.phase == Phase::Setup && plan.faults.starts_with(&self.plan.faults));
        World { plan, ..self }
    }

    /// Begins an endless fault phase, in which only the caller opens connections and starts faults.
    pub fn serve(&mut self) {
        (self.phase, self.chaos_start_ns) = (Phase::Chaos, self.now_ns);
        self.outside_inputs = Some(Vec::new());
        // An application may do things that the checks of the simulator's own workloads forbid.
        self.waivers = Waivers::seeking(self.plan, &[Check::Crash]);
        self.monitor = Monitor::new(self.waivers.clone());
    }

    pub fn now_ns(&self) -> u64 {
        self.now_ns
    }

    pub fn trace_hash(&self) -> u64 {
        self.trace.digest()
    }

    /// Runs until `until_ns`, or until a connection of the caller has inputs, and returns those.
    pub fn run_until_input(&mut self, until_ns: u64) -> Vec<(u16, Input)> {
        while self.outside_inputs.as_ref().is_some_and(Vec::is_empty) {
            if self.queue.next_ns().is_none_or(|at_ns| at_ns > until_ns) {
                self.now_ns = self.now_ns.max(until_ns);
                break;
            }
            self.step();
        }
        self.outside_inputs.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Performs `action` for the caller's `endpoint`.
    pub fn act(&mut self, endpoint: u16, action: ClientAction) {
        self.perform_action(endpoint, action);
    }

    /// Returns the instances to which a load balancer would send a new connection.
    pub fn ready_instances(&self) -> Vec<u16> {
        let ready = self.hosts.iter().filter(|host| {
            host.process.as_ref().is_some_and(|process| process.node.instance.is_ready())
        });
        ready.map(|host| host.config.node).collect()
    }

    pub fn leads_replica_set(&self, host: u16) -> bool {
        let mut views = self.hosts[usize::from(host)].views.iter();
        views.any(|view| view.is_leader && view.group != GroupId::RING)
    }

    /// Returns the last time at which the log of a replica set grew.
    pub fn last_append_ns(&self) -> u64 {
        self.hosts.iter().map(|host| host.appended_ns).max().unwrap_or(0)
    }

    /// Makes the deviation `index` of the plan the only one that waits for its point, or none.
    pub fn arm_only(&mut self, index: Option<u32>) {
        self.deviations.armed.clear();
        self.deviations.armed.extend(index.map(|index| (index, Default::default())));
    }

    /// Returns whether a fault is active, or an instance has yet to recover from one.
    pub fn is_disturbed(&self) -> bool {
        !self.active_faults.is_empty() || self.ready_instances().len() < self.hosts.len()
    }

    /// Takes the descriptions of the deviations that have fired since the last call.
    pub fn take_deviations(&mut self) -> Vec<String> {
        self.event_log.clear();
        std::mem::take(&mut self.stage.borrow_mut().transcript)
    }
}
