//! The phases of a run.
//!
//! ```text
//!   Setup ──► Chaos ──► Heal ──► FinalWrites ──► Audit ──► Quiesce ──► Over
//! ```
//!
//! `Setup` forms the cluster and creates the tables, `Chaos` injects faults for a fixed time, and
//! `Heal` lets the clients finish. Every phase except `Chaos` has a deadline, and missing it is a
//! liveness failure. A beyond-budget run that misses one ends without a failure.
//!
//! The *core* (see [`healing`](super::healing)) is every instance that is not permanently lost, or
//! the subset chosen for partial healing. After healing, every core instance must be running,
//! healthy and a voter ([`Recovery`]). In `FinalWrites`, a client on each core instance writes to
//! every kind of table, and one changes the schema. `Audit` reads all data. By the end of
//! `Quiesce`, all members of a group must have applied the same index.

use std::collections::BTreeMap;

use basalt_core::base::GroupId;
use basalt_core::consensus::group::GroupTimes;

use super::host::Host;
use super::{Happening, SAMPLE_NS, World};
use crate::check::Check;
use crate::faults::Kind;
use crate::node::{
    BUCKETS_LEAVING, FILES, GroupView, Node, PREPARED, SCHEMA_BEHIND, SNAPSHOTS_READ, SURPLUS,
};
use crate::plan::{ClientPlan, Fault, Plan};
use crate::workload::{ANSWER_NS_MAX, Client, REGISTERS, Request, Role, Wire};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Setup,
    Chaos,
    Heal,
    FinalWrites,
    Audit,
    Rest { since_ns: u64 },
    Over,
}

/// The progress of the cluster's recovery after healing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recovery {
    healed_ns: u64,
    /// The time at which the core was first seen fully recovered.
    whole_ns: Option<u64>,
    /// Whether the clients' remaining operations were cut short, so that clients on slow links
    /// finish in time.
    hurried: bool,
}

impl Phase {
    pub(super) fn is_over_with_faults(self) -> bool {
        matches!(
            self,
            Phase::Heal | Phase::FinalWrites | Phase::Audit | Phase::Rest { .. } | Phase::Over
        )
    }
}

const SETUP_NS: u64 = 60_000_000_000;
const RECOVERY_MS: u64 = 12_000;
const RECOVERY_ELECTIONS: u64 = 20;
/// How long an expelled replica set must stay available for queries about its commit decisions:
/// twice the statement timeout after the last query.
const DECISIONS_ASKED_MS: u64 = 25_000;
/// The time allowed for an expelled replica set to migrate its buckets away, interleaved with the
/// clients' schema changes.
const DRAIN_MS: u64 = 20_000;
/// The grace period after healing during which an instance may still stop because of an earlier
/// fault.
const LAST_STOP_NS: u64 = 2_000_000_000;
/// The number of remaining requests per client after partial healing, or once half of the healing
/// time has passed. `READS_PER_AUDITOR` is the equivalent for the final reads.
///
/// The counts are low because each response may take several timeouts if the leader is outside the
/// core and most of its messages are lost.
const REQUESTS_TO_CORE: usize = 6;
const READS_OF_CORE: usize = 3;
const CORE_AUDIT_NS: u64 = 600_000_000_000;
const AUDIT_NS: u64 = 30_000_000_000;
/// The minimum duration of the quiesce phase, which then continues until all resources are
/// released.
const REST_NS: u64 = 1_000_000_000;
/// The maximum duration of the quiesce phase, which exceeds every timeout for an unresponsive
/// instance.
const REST_MAX_NS: u64 = 20_000_000_000;
/// The maximum number of Raft groups that two instances share: the ring and one replica set.
const GROUPS_SHARED: u64 = 2;

/// Returns the time that the core has to recover after healing, in nanoseconds.
///
/// It covers several elections plus fixed delays: a dead connection is detected after
/// [`network::CUT_TIMEOUT_NS`], the governor retries a lost step after five seconds, and an
/// instance that lost its disk needs two such steps. Expelling a whole replica set adds more time.
///
/// [`network::CUT_TIMEOUT_NS`]: crate::network::CUT_TIMEOUT_NS
fn recovery_ns(plan: &Plan) -> u64 {
    let usual = GroupTimes::default();
    let limit = |name: &str, usual: u64| plan.limits.get(name).copied().unwrap_or(usual);
    let tick_ms = limit("tick_ms", usual.tick.as_millis() as u64);
    let election_ms = tick_ms * limit("election_ticks", usual.election_ticks as u64);
    let expels = plan.faults.iter().filter(|fault| fault.kind == Kind::Expel);
    let ends_set = expels.map(|fault| fault.nodes.len()).sum::<usize>() >= plan.topology.copies();
    let ending_ms = if ends_set { DRAIN_MS + DECISIONS_ASKED_MS } else { 0 };
    (RECOVERY_MS + RECOVERY_ELECTIONS * election_ms + ending_ms) * 1_000_000
}

/// The number of round trips for which a distributed statement holds its row locks.
const ROUND_TRIPS_LOCKED: u64 = 6;

/// Returns how long the last client waits, in nanoseconds, if all clients queue for the same rows
/// in distant replica sets.
fn queue_ns(plan: &Plan) -> u64 {
    let topology = &plan.topology;
    let has_several_sets = topology.nodes.len() > topology.copies();
    let farthest_us = topology.latency_us.iter().flatten().max().filter(|_| has_several_sets);
    plan.clients.len() as u64 * ROUND_TRIPS_LOCKED * 2_000 * farthest_us.copied().unwrap_or(0)
}

impl<N: Node> World<'_, N> {
    /// Reports a liveness failure if a core instance stops itself well after healing, because it
    /// would keep doing so.
    pub(super) fn stopped_after_healing(&mut self, host: u16, why: &str) {
        let healed = self.phase.is_over_with_faults();
        let late = self.now_ns > self.recovery.healed_ns + LAST_STOP_NS;
        let is_core = !self.lost().contains(&host);
        if healed && late && is_core && !self.plan.beyond_budget {
            let name = &self.hosts[usize::from(host)].identity.name;
            self.not_live(&format!("{name} stopped after healing: {why}"));
        }
    }

    pub(super) fn begin(&mut self) {
        for host in 0..self.hosts.len() as u16 {
            // Start the bootstrap instance first and the others shortly after, as a deployment
            // script would.
            let at_ns = u64::from(host) * 20_000_000;
            self.queue.push(at_ns, Happening::Restart { host, incarnation: 0 });
        }
        self.queue.push(SAMPLE_NS, Happening::Sample);
        self.queue.push(SETUP_NS, Happening::PhaseCheck);
        let steps =
            N::Wire::setup_steps(&self.plan.extras()).into_iter().map(Request::Setup).collect();
        self.add_client(0, Role::Setup, steps, 0);
    }

    /// Advances to the next phase if the current one is complete, or reports a liveness failure if
    /// it has missed its deadline.
    pub(super) fn check_phase(&mut self) {
        let all_done = self.clients.iter().all(Client::is_done);
        let chaos_ns = self.plan.chaos_ms * 1_000_000;
        let heal_ns = chaos_ns + self.plan.heal_ms * 1_000_000;
        let chaos_for_ns = self.now_ns.saturating_sub(self.chaos_begins_ns);
        self.watch_recovery();
        match self.phase {
            Phase::Setup if all_done && self.is_formed() => self.begin_chaos(),
            Phase::Setup if self.now_ns >= SETUP_NS => self.not_live("the cluster did not form"),
            Phase::Chaos if chaos_for_ns >= chaos_ns => self.begin_heal(),
            Phase::Heal if all_done && self.is_recovered() => self.begin_final_writes(),
            Phase::Heal if chaos_for_ns >= heal_ns => {
                self.not_live("clients or instances did not finish after healing");
            }
            Phase::Heal if chaos_for_ns >= (chaos_ns + heal_ns) / 2 && !self.recovery.hurried => {
                self.recovery.hurried = true;
                self.clients.iter_mut().for_each(|client| client.shorten(REQUESTS_TO_CORE));
            }
            Phase::FinalWrites if all_done => self.begin_audit(),
            Phase::FinalWrites if chaos_for_ns >= heal_ns + self.audit_ns() => {
                self.not_live("the final writes did not finish");
            }
            Phase::Audit if all_done => self.begin_rest(),
            Phase::Audit if chaos_for_ns >= heal_ns + 2 * self.audit_ns() => {
                self.not_live("the final reads did not finish");
            }
            Phase::Rest { since_ns } if self.now_ns >= since_ns + REST_NS => self.rest(since_ns),
            _ => {}
        }
    }

    /// Returns whether every initial instance is a full member. Faults wait for this, because the
    /// fault budget assumes complete replica sets.
    fn is_formed(&self) -> bool {
        let there = || self.hosts.iter().filter(|host| !self.plan.joins_late(host.identity.node));
        let size = there().count();
        let formed = |host: &Host<N>| {
            host.process.as_ref().is_some_and(|process| process.node.is_formed(size))
        };
        there().all(formed)
            && are_sets(there().flat_map(|host| &host.views), self.copies(size), size)
    }

    /// Returns the number of members in a full replica set, for a cluster of `size` instances.
    fn copies(&self, size: usize) -> usize {
        self.plan.topology.copies().min(size)
    }

    /// Returns the hosts that must be live after healing.
    pub(super) fn core(&self) -> impl Iterator<Item = &Host<N>> {
        let lost = self.lost();
        self.hosts.iter().filter(move |host| !lost.contains(&host.identity.node))
    }

    /// Returns whether the cluster has recovered: every group has a leader, and every core instance
    /// is running and healthy. If no instance is lost, all groups must also be complete.
    ///
    /// A beyond-budget run requires of its instances only that the running ones have finished
    /// recovery.
    fn is_recovered(&self) -> bool {
        let size = self.hosts.len();
        let is_led = |view: &GroupView| {
            let at_work = self.hosts.iter().filter(|host| host.is_running() && host.paused == 0);
            let mut leaders = at_work.flat_map(|host| &host.views).filter(|other| other.is_leader);
            leaders.any(|leader| leader.group == view.group && leader.term >= view.term)
        };
        let anyone_lost = !self.lost().is_empty();
        let is_back = |host: &Host<N>| match &host.process {
            None => self.plan.beyond_budget,
            Some(process) if self.plan.beyond_budget => process.node.is_ready(),
            Some(process) => {
                process.node.is_healthy() && (anyone_lost || process.node.is_formed(size))
            }
        };
        let expels = || self.plan.faults.iter().any(|fault| fault.kind == Kind::Expel);
        let are_whole = || {
            let views = self.core().flat_map(|host| &host.views);
            are_sets(views, self.copies(size), size)
        };
        self.everyone_expelled_is_gone()
            && self.core().all(is_back)
            && (anyone_lost || self.plan.beyond_budget || expels() || are_whole())
            && self.core().flat_map(|host| &host.views).all(is_led)
    }

    fn everyone_expelled_is_gone(&self) -> bool {
        let expelled = self.plan.faults.iter().filter(|fault| fault.kind == Kind::Expel);
        expelled.flat_map(|fault| &fault.nodes).all(|node| self.is_expelled(*node))
    }

    /// Records the time at which the core recovers, or reports a liveness failure if it takes too
    /// long. This is independent of the clients' progress.
    fn watch_recovery(&mut self) {
        if self.recovery.whole_ns.is_some() || self.phase != Phase::Heal {
            return;
        }
        let after_ns = self.now_ns - self.recovery.healed_ns;
        if self.is_recovered() {
            self.recovery.whole_ns = Some(self.now_ns);
            self.tell(format!("the core recovered {} ms after healing", after_ns / 1_000_000));
        } else if after_ns >= recovery_ns(self.plan) {
            self.not_live("not every instance recovered after healing");
        }
    }

    /// Returns the time since which the whole cluster has been healthy, from which the response
    /// time bound applies. Returns `None` before recovery, if an instance is lost, or in a
    /// beyond-budget run.
    pub(super) fn whole_since(&self) -> Option<u64> {
        let is_all = self.lost().is_empty() && !self.plan.beyond_budget;
        self.recovery.whole_ns.filter(|_| is_all)
    }

    /// Fails the run if a client of a fully recovered cluster has waited too long for a response.
    pub(super) fn watch_answers(&mut self) {
        let Some(mut whole_ns) = self.whole_since() else { return };
        if self.active.iter().any(|(_, fault, _)| super::healing::breaks_links(fault.kind)) {
            // Wait for late replays to end, because a replayed connectivity report can route
            // messages into links that remain broken.
            whole_ns = whole_ns.max(self.network.last_replay_ns);
        }
        let longest_ns = ANSWER_NS_MAX.max(queue_ns(self.plan));
        let is_late = |client: &&Client<N::Wire>| {
            let since_ns = client.waits_since().map(|since_ns| since_ns.max(whole_ns));
            since_ns.is_some_and(|since_ns| self.now_ns > since_ns + longest_ns)
        };
        if let Some(late) = self.clients.iter().find(is_late).map(Client::describe) {
            self.fail(Check::Answers, format!("no response for ten seconds: {late}"));
        }
    }

    /// Describes a core member whose commit or applied index differs from its group's, or returns
    /// `None` if all have converged.
    fn straggler(&self) -> Option<String> {
        if self.plan.beyond_budget {
            return None;
        }
        let views = || self.core().flat_map(|host| host.views.iter().map(move |view| (host, view)));
        let first = |group: GroupId| views().map(|(_, view)| view).find(|view| view.group == group);
        let (host, view) = views().find(|(_, view)| {
            let commit = first(view.group).map(|view| view.commit);
            Some(view.commit) != commit || Some(view.applied) != commit
        })?;
        let other = first(view.group)?;
        Some(format!("{}: {view}; another member: {other}", host.identity.name))
    }

    fn begin_chaos(&mut self) {
        self.phase = Phase::Chaos;
        self.chaos_begins_ns = self.now_ns;
        self.tell("the cluster is set up".to_owned());
        if self.plan.faults.is_empty() {
            self.monitor.nothing_will_fail();
        }
        if !self.plan.founder_is_told_of_nobody {
            // From now on, the bootstrap instance also restarts with the full peer list.
            for host in &mut self.hosts {
                host.identity.may_bootstrap = host.identity.peers.len() == 1;
            }
        }
        for (k, fault) in self.plan.faults.iter().enumerate() {
            let at_ns = self.now_ns + fault.at_ms * 1_000_000;
            self.queue.push(at_ns, Happening::FaultBegins { fault: k as u32 });
        }
        let first = self.clients.len() as u16;
        let (last, clients): (Vec<_>, Vec<_>) =
            self.plan.clients.iter().partition(|client| client.comes_last());
        clients.iter().for_each(|client| self.add_worker(client));
        for (of, client) in (first..).zip(clients) {
            for _ in 0..client.followers {
                self.add_client(client.dc, Role::Follower { of }, Vec::new(), 0);
            }
        }
        last.into_iter().for_each(|client| self.add_worker(client));
        let ends_ns = self.now_ns + self.plan.chaos_ms * 1_000_000;
        let healed_ns = ends_ns + self.plan.heal_ms * 1_000_000;
        let half_ns = (ends_ns + healed_ns) / 2;
        let audits = [AUDIT_NS, CORE_AUDIT_NS].map(|audit_ns| [audit_ns, 2 * audit_ns]);
        let ends = audits.as_flattened().iter().map(|audit_ns| healed_ns + audit_ns);
        for at_ns in [ends_ns, half_ns, healed_ns].into_iter().chain(ends) {
            self.queue.push(at_ns, Happening::PhaseCheck);
        }
    }

    fn begin_heal(&mut self) {
        self.phase = Phase::Heal;
        self.stays_with.clear();
        self.recovery.healed_ns = self.now_ns;
        self.chosen_core = self.choose_core();
        self.tell(match &self.chosen_core {
            None => "everything heals".to_owned(),
            Some(core) => {
                let names: Vec<String> = core.iter().map(|node| format!("n{}", node + 1)).collect();
                format!("only a core heals: {}", names.join(","))
            }
        });
        self.heal_all();
        if self.chosen_core.is_some() {
            self.leave_to_the_core();
        }
        for client in 0..self.clients.len() as u16 {
            let mut moves = Vec::new();
            self.clients[usize::from(client)].start(self.now_ns, &mut moves);
            for what in moves {
                self.do_move(client, what);
            }
        }
        self.check_phase();
    }

    /// Moves the clients off the unhealed instances and shortens their workload. An unhealed
    /// instance may stay leader behind slow and lossy links, which makes every request slow.
    fn leave_to_the_core(&mut self) {
        self.clients.iter_mut().for_each(|client| client.shorten(REQUESTS_TO_CORE));
        for node in self.lost() {
            self.break_connections(node);
        }
    }

    /// Starts the final writes. A client on each core instance writes to every kind of table, and
    /// one also changes the schema. All of these operations must succeed.
    fn begin_final_writes(&mut self) {
        self.phase = Phase::FinalWrites;
        self.tell("clients are done; starting the final writes".to_owned());
        let is_asked = !N::Wire::audit(&[]).is_empty() && !self.plan.beyond_budget;
        let core: Vec<u16> = self.core().map(|host| host.identity.node).collect();
        for (k, node) in core.into_iter().filter(|_| is_asked).enumerate() {
            self.add_final_writer(node, k == 0);
        }
        self.check_phase();
    }

    /// Starts the final reads, in which clients read all data twice through arbitrary instances.
    fn begin_audit(&mut self) {
        self.phase = Phase::Audit;
        self.tell("starting the final reads".to_owned());
        let reads: Vec<Request> =
            N::Wire::audit(&self.plan.extras()).into_iter().map(Request::Op).collect();
        let each = if self.chosen_core.is_some() { READS_OF_CORE } else { reads.len().max(1) };
        for dc in 0..2 {
            let dc = dc % self.plan.topology.dcs().max(1);
            for reads in reads.chunks(each) {
                self.add_client(dc, Role::Auditor, reads.to_vec(), 0);
            }
        }
    }

    fn audit_ns(&self) -> u64 {
        if self.chosen_core.is_some() { CORE_AUDIT_NS } else { AUDIT_NS }
    }

    /// Adds a client that performs the final writes through `node` only.
    fn add_final_writer(&mut self, node: u16, changes_schema: bool) {
        let key = u64::from(node) % REGISTERS;
        let number = self.clients.len() as u32;
        // The value is unique, because no planned client has 900,000 operations.
        let value = (i64::from(number) + 1) * 1_000_000 + 900_000;
        let ops = N::Wire::final_writes(number, key, value, changes_schema);
        self.stays_with.insert(number as u16, node);
        let dc = self.hosts[usize::from(node)].identity.dc;
        self.add_client(dc, Role::Auditor, ops.into_iter().map(Request::Op).collect(), 0);
    }

    fn begin_rest(&mut self) {
        self.phase = Phase::Rest { since_ns: self.now_ns };
        self.queue.push(self.now_ns + REST_NS, Happening::PhaseCheck);
    }

    /// Ends the run once all instances have released their resources and all replicas have
    /// converged. Fails it if that takes longer than `QUIESCE_MAX_NS`.
    fn rest(&mut self, since_ns: u64) {
        let mut resources = Vec::new();
        let mut too_much = None;
        // Lost or unhealed instances that are still running may hold resources on their peers
        // indefinitely.
        let lost = self.lost();
        let asking = self.hosts.iter().filter(|host| lost.contains(&host.identity.node));
        let asking = asking.filter(|host| host.is_running()).count() as u64;
        // Skip unhealed instances, which may wait for their peers indefinitely.
        for host in self.hosts.iter().filter(|host| self.heals(host.identity.node)) {
            let Some(process) = &host.process else { continue };
            resources.clear();
            process.node.resources(&mut resources);
            if lost.contains(&host.identity.node) {
                // A lost instance may have seen an operation start in one log without seeing it
                // finish.
                resources.retain(|(name, ..)| {
                    ![SCHEMA_BEHIND, PREPARED, BUCKETS_LEAVING, SURPLUS].contains(name)
                });
            }
            let by_others = |name: &str| {
                let by = if N::USED_BY_OTHERS.contains(&name) { asking } else { 0 };
                by * GROUPS_SHARED
            };
            resources.iter_mut().for_each(|(name, _, bound)| *bound += by_others(name));
            let read = resources.iter().find(|(name, ..)| *name == SNAPSHOTS_READ);
            let files = N::OPEN_FILES + read.map_or(0, |(_, snapshots, _)| *snapshots);
            resources.push((FILES, host.disk.open_files() as u64, files));
            let found = resources.iter().find(|(_, value, bound)| value > bound);
            too_much = too_much.or(found.map(|found| (host.identity.node, *found)));
        }
        let is_late = self.now_ns >= since_ns + REST_MAX_NS;
        match (too_much, self.straggler()) {
            (Some((node, (name, value, bound))), _) if is_late => {
                let process = self.hosts[usize::from(node)].process.as_ref();
                let business = process.map_or_else(String::new, |process| process.node.business());
                let node = node + 1;
                let message =
                    format!("n{node}: {name}: {value} when idle, bound {bound}{business}");
                self.fail(Check::Resources, message);
            }
            (None, Some(straggler)) if is_late => {
                self.not_live(&format!("replicas did not converge when idle: {straggler}"));
            }
            (None, None) => {
                self.phase = Phase::Over;
                (0..self.hosts.len() as u16).for_each(|host| self.look_inside(host));
            }
            _ => self.queue.push(self.now_ns + SAMPLE_NS, Happening::PhaseCheck),
        }
    }

    /// Reports a liveness failure with a description of the cluster's state. A beyond-budget run
    /// ends without a failure instead.
    fn not_live(&mut self, what: &str) {
        if self.plan.beyond_budget {
            self.tell(format!("unavailable, which a beyond-budget run allows: {what}"));
            self.phase = Phase::Over;
            return;
        }
        let mut lines = vec![what.to_owned()];
        let missing = self.missing_precondition();
        lines.push(format!("missing: {}", missing.as_deref().unwrap_or("no precondition")));
        lines.extend(self.clients.iter().filter(|c| !c.is_done()).map(Client::describe).take(4));
        for host in &self.hosts {
            let name = &host.identity.name;
            let state = match (&host.process, &host.stopped) {
                (Some(process), _) if process.node.is_healthy() => "healthy".to_owned(),
                (Some(process), _) if process.node.is_ready() => "running, not healthy".to_owned(),
                (Some(_), _) => "recovering".to_owned(),
                (None, Some(reason)) => format!("stopped: {reason:?}"),
                (None, None) => "off".to_owned(),
            };
            lines.push(format!("{name} is {state}"));
            lines.extend(host.views.iter().map(GroupView::to_string));
        }
        self.fail(Check::Liveness, lines.join("; "));
    }

    /// Returns the instances that clients may connect to: all of them until the fault phase ends,
    /// and then only the running ones that have healed.
    pub(super) fn reachable(&self) -> Vec<u16> {
        let gone = |node: u16| {
            let for_good =
                |fault: &Fault| fault.for_ms.is_none() && fault.outcasts().contains(&node);
            !self.heals(node) || self.active.iter().any(|(_, fault, _)| for_good(fault))
        };
        let over = self.phase.is_over_with_faults();
        (0..self.hosts.len() as u16)
            .filter(|node| !over || (!gone(*node) && self.hosts[usize::from(*node)].is_running()))
            .collect()
    }

    fn add_worker(&mut self, client: &ClientPlan) {
        let requests = client.ops.iter().copied().map(Request::Op).collect();
        let only = client.stays_on.map(|node| (self.clients.len() as u16, node));
        self.stays_with.extend(only);
        self.add_client(client.dc, Role::Worker, requests, client.think_us);
    }

    fn add_client(&mut self, dc: u8, role: Role, requests: Vec<Request>, think_us: u64) {
        let id = self.clients.len() as u16;
        let rng = self.root.fork(&format!("client/c{id}"));
        let manner = (think_us, self.plan.manner());
        let mut client = Client::new(id, dc, role, requests, manner, rng);
        let mut moves = Vec::new();
        client.start(self.now_ns, &mut moves);
        self.clients.push(client);
        self.client_wake_ns.push(u64::MAX);
        self.client_connection.push(None);
        for what in moves {
            self.do_move(id, what);
        }
    }
}

/// Returns whether `views` show the expected number of replica sets for `instances` instances, all
/// of them full except at most one. Returns `true` if there are no groups, as in the toy systems.
fn are_sets<'a>(
    views: impl Iterator<Item = &'a GroupView>,
    copies: usize,
    instances: usize,
) -> bool {
    let voting = views.filter(|view| view.group != GroupId::RING && view.votes.is_voter);
    let voters: BTreeMap<GroupId, usize> =
        voting.map(|view| (view.group, view.votes.voters)).collect();
    let smaller = voters.values().filter(|voters| **voters != copies).count();
    voters.is_empty() || (voters.len() == instances.div_ceil(copies) && smaller <= 1)
}

#[cfg(test)]
mod tests {
    use basalt_core::base::{InstanceId, LogIndex, Term};

    use super::*;
    use crate::node::Votes;

    #[test]
    fn only_one_replica_set_may_be_smaller() {
        let formed = |members: &[(u64, usize)], copies: usize| {
            let views: Vec<GroupView> = members
                .iter()
                .map(|(group, voters)| GroupView {
                    group: GroupId(*group),
                    member: InstanceId(1),
                    term: Term(1),
                    is_leader: false,
                    last: LogIndex(1),
                    commit: LogIndex(1),
                    applied: LogIndex(1),
                    lease_until: None,
                    vote: None,
                    votes: Votes { voters: *voters, is_voter: true, is_changing: false },
                })
                .collect();
            are_sets(views.iter(), copies, views.len())
        };
        assert!(formed(&[(1, 3), (1, 3), (1, 3), (2, 1)], 3));
        assert!(!formed(&[(1, 1), (2, 1), (3, 1), (4, 1)], 3), "each alone");
        assert!(!formed(&[(1, 2), (1, 2), (2, 2), (2, 2)], 3), "two by two");
        assert!(formed(&[(1, 2), (1, 2), (2, 1)], 2));
        assert!(formed(&[(1, 1), (2, 1)], 1));
    }
}
