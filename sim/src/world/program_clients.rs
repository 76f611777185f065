//! Connects the clients that run generated SQL programs to the simulation.
//!
//! Each of them borrows the ID, data center, timer and connection of an ordinary client that has no
//! operations of its own.

use super::World;
use crate::check::Check;
use crate::faults::FaultKind;
use crate::feature::Feature;
use crate::node::Node;
use crate::plugin::clients;
use crate::workload::program::{ClusterView, Input, Problem, ProgramClient};
use crate::workload::{Role, intruder, shared};

/// The time that a cluster gets to notice the loss of an instance and to replace the ring's leader.
const FAILOVER_NS: u64 = 3_000_000_000;

impl<N: Node> World<'_, N> {
    /// Starts the next client that creates the schema of a workload. Returns `false` if all have run.
    pub(super) fn start_installer(&mut self) -> bool {
        let (plan, rng) = (self.plan, || self.root.fork("installer"));
        let scripts =
            plan.plugin.iter().chain(&plan.feed).map(|spec| clients::installer(plan, spec, rng()));
        let next = scripts.chain(shared::installer(plan, rng())).nth(self.program_clients.len());
        next.map(|client| self.add_program_client(client)).is_some()
    }

    /// Starts the sessions of all workloads.
    pub(super) fn start_program_clients(&mut self) {
        let (plan, root) = (self.plan, &self.root);
        let mut all = shared::clients(plan, &self.shared, &root.fork("shared"));
        if let Some(sql) = &plan.sql {
            all.extend((0..sql.programs.len()).map(|number| {
                ProgramClient::new(plan, sql, number, root.fork(&format!("program/{number}")))
            }));
        }
        for spec in plan.plugin.iter().chain(&plan.feed) {
            all.extend(clients::workload(
                plan,
                spec,
                &root.fork(&format!("script/{}", spec.plugin)),
            ));
        }
        all.extend(
            plan.has(Feature::Passwords).then(|| intruder::client(plan, root.fork("intruder"))),
        );
        for client in all {
            self.add_program_client(client);
        }
        self.start_feed_clients();
    }

    pub(super) fn add_program_client(&mut self, client: ProgramClient) {
        let id = self.clients.len() as u16;
        self.add_client(0, Role::Worker, Vec::new(), 0);
        self.program_clients.insert(id, client);
        self.drive_program_client(id, || Input::Timer);
    }

    pub(super) fn are_programs_done(&self) -> bool {
        self.program_clients.values().all(ProgramClient::is_done)
    }

    /// Delivers `input` to the client `id` if it runs a program or carries an instance's connection,
    /// and returns whether it does.
    pub(super) fn drive_program_client(&mut self, id: u16, input: impl FnOnce() -> Input) -> bool {
        if self.upstreams.contains_key(&id) {
            self.drive_upstream(id, input());
            return true;
        }
        if !self.program_clients.contains_key(&id) {
            return false;
        }
        let view = self.cluster_view();
        let client = self.program_clients.get_mut(&id).expect("the client runs a program");
        match client.handle(view, input()) {
            Ok(actions) => actions.into_iter().for_each(|action| self.perform_action(id, action)),
            Err(Problem::Unavailable(message)) => self.fail(Check::Liveness, message),
            Err(Problem::Wrong(message)) => self.fail(Check::Sql, message),
            Err(Problem::Violation(message)) => self.fail(Check::Invariants, message),
            Err(Problem::Feed(message)) => self.fail(Check::Feed, message),
        }
        true
    }

    fn cluster_view(&self) -> ClusterView {
        let is_outage = self.is_outage();
        let mut reachable = self.reachable();
        reachable.retain(|node| !is_outage || self.hosts[usize::from(*node)].is_running());
        // An instance that has been expelled is no longer needed for a healthy cluster.
        let is_complete = self.plan.has_sessions() && self.plan.has(Feature::Membership);
        let healthy_ns =
            if is_complete { self.recovery.recovered_ns } else { self.healthy_since() };
        ClusterView {
            now_ns: self.now_ns,
            reachable,
            is_after_faults: self.phase.is_after_chaos(),
            // A message that the network has yet to replay could still commit a transaction.
            healthy_since_ns: healthy_ns.map(|ns| ns.max(self.network.last_replay_ns)),
            is_outage,
        }
    }

    /// Returns whether the plan's only fault has kept one whole replica set down for `FAILOVER_NS`,
    /// while the ring has a quorum.
    fn is_outage(&self) -> bool {
        let ([fault], [_]) = (self.plan.faults.as_slice(), self.active_faults.as_slice()) else {
            return false;
        };
        let topology = &self.plan.topology;
        (fault.kind, fault.nodes.len(), topology.replica_set_size())
            == (FaultKind::ProcessKill, 1, 1)
            && topology.nodes.len() >= 3
            && self.now_ns >= self.chaos_start_ns + fault.at_ms * 1_000_000 + FAILOVER_NS
    }
}
