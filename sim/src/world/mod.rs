//! The discrete-event simulator, which runs machines, the network and clients in simulated time.
//!
//! ```text
//!            ┌────────────── queue: (time, sequence) → event ◄─────────────────┐
//!            ▼                                                                 │
//!   pop the earliest ──► link │ disk │ timer │ client bytes │ fault │ phase    │
//!            │                └──► event into a process's inbox ──► turn       │
//!            │                                                      │          │
//!            └── checks inspect the Raft groups ◄────────── step …, end_turn   │
//!                                                           └── effects ───────┘
//! ```
//!
//! As in the production host, a process runs in turns: it handles everything in its inbox and then
//! calls `end_turn`, all with a single clock reading. Idle time between events is skipped.

mod clients;
mod connections;
mod deviations;
mod director;
mod disturbances;
pub mod healing;
mod host;
mod inject;
pub mod operator;
pub mod phases;
mod plugin_clients;
pub mod power_loss;
pub mod processes;
mod remote_control;
mod sessions;
mod shadow;
mod spans;
mod turns;
mod upgrades;
pub mod upstreams;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;

use basalt_core::Msg;
use basalt_core::base::{GroupId, LogIndex, OpId};
use basalt_core::runtime::{Effects, PeerAddr, Rng, Trace};
use basalt_core::storage::lsm::Archive;
use bytes::Bytes;

use self::sessions::SharedStage;
use crate::check::conflict_evidence::LoggedWrites;
use crate::check::past_reads::CLOCK_ERROR_US;
use crate::check::{Check, Disturbances, Failure, Monitor, SuccessRates, Waivers};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::faults::points::Point;
use crate::faults::{FaultCounts, FaultKind};
use crate::feature::Feature;
use crate::network::{LinkEvent, Network};
use crate::node::NodeConfig;
use crate::plan::{Fault, Limit, Plan, ServerTimeouts};
use crate::queue::Queue;
use crate::workload::feed::history::SharedHistory;
use crate::workload::program::ProgramHistory;
use crate::workload::shared::Execution;
use crate::workload::{History, Input, RequestRecord};
use clients::Endpoint;
use connections::Connection;
pub use disturbances::SERVED_DURING_FAULT;
use host::Host;
use phases::{Phase, Recovery};
pub use spans::Span;

/// An event in the simulator's queue.
#[derive(Debug)]
pub enum SimEvent {
    Turn {
        host: u16,
        incarnation: u32,
    },
    Wake {
        host: u16,
        incarnation: u32,
    },
    Link {
        link: u32,
        epoch: u32,
        event: LinkEvent,
    },
    Disk {
        host: u16,
        incarnation: u32,
        op: OpId,
        token: u64,
    },
    /// A client's connection attempt reaches its instance.
    Dial {
        connection: u32,
    },
    Dialed {
        connection: u32,
    },
    ToNode {
        connection: u32,
    },
    ToClient {
        connection: u32,
    },
    ClientClosed {
        connection: u32,
    },
    NodeClosed {
        connection: u32,
    },
    ClientTimer {
        client: u16,
        at_ns: u64,
    },
    /// An HTTP response reaches the client that the upper half of `number` identifies.
    HttpResponse {
        number: u64,
        message: Bytes,
    },
    /// The result of an instance's HTTP request or socket operation reaches it.
    NetworkResult {
        host: u16,
        incarnation: u32,
        number: u64,
        message: Bytes,
    },
    FaultStart {
        fault: u32,
    },
    FaultEnd {
        fault: u32,
    },
    /// A power failure that was waiting for the disk to have unsynced changes stops waiting and
    /// happens now.
    PowerFailureTimeout {
        host: u16,
        fault: u32,
    },
    /// The sessions of a scenario may take their next steps.
    Direct {
        repeats: bool,
    },
    /// A deviation that has fired takes effect, after its delay.
    Strike {
        host: u16,
        fault: u32,
    },
    Restart {
        host: u16,
        incarnation: u32,
    },
    /// The process that runs on a copied disk has its next turn.
    DuplicateTurn,
    Sample,
    PhaseCheck,
}

/// The interval between periodic state checks, in nanoseconds.
const SAMPLE_NS: u64 = 250_000_000;
/// The number of traced events and effects between trace checkpoints.
pub const CHECKPOINT_EVERY: u64 = 4_096;

/// A callback that receives each event and effect as (simulated time in nanoseconds, instance,
/// text).
pub type Recorder<'a> = &'a mut (dyn FnMut(u64, u16, String) + 'a);

/// The current address of each machine, in index order. Lookups are linear, because clusters are
/// small.
struct Addresses(Vec<(PeerAddr, u16)>);

impl Addresses {
    fn set(&mut self, host: u16, address: PeerAddr) {
        self.0[usize::from(host)].0 = address;
    }

    fn get(&self, address: &PeerAddr) -> Option<u16> {
        // Compare pointers first, because almost every address is a clone of one in this list.
        let same = self.0.iter().find(|(known, _)| Arc::ptr_eq(&known.0, &address.0));
        same.or_else(|| self.0.iter().find(|(known, _)| known == address)).map(|(_, host)| *host)
    }
}

/// A running simulation: the cluster, its clients and the active faults.
pub struct World<'a> {
    plan: &'a Plan,
    now_ns: u64,
    queue: Queue<SimEvent>,
    /// The host and incarnation whose turn runs immediately. This bypasses the queue, because most
    /// inputs arrive at an idle process.
    turn_now: Option<(u16, u32)>,
    root: Rng,
    trace: Trace,
    checkpoints: Vec<u64>,
    recorder: Option<Recorder<'a>>,
    hosts: Vec<Host>,
    operator: operator::Operator,
    by_address: Addresses,
    network: Network,
    effects: Effects<Msg>,
    encoded: Vec<u8>,
    endpoints: Vec<Endpoint>,
    /// The IDs of the workers that stay on one instance during the faults.
    pinned_clients: Vec<u16>,
    shared: Rc<RefCell<Vec<Execution>>>,
    feed: SharedHistory,
    spans: Vec<Span>,
    pub upstreams: upstreams::Upstreams,
    /// The TCP ports of plugins, by host and incarnation.
    plugin_sockets: BTreeMap<(u16, u32), crate::plugin::sockets::Sockets>,
    backup_workers: crate::copies::BackupWorkers,
    connections: Vec<Connection>,
    history: Rc<RefCell<History>>,
    /// The instances chosen for partial healing, or `None` if everything heals or the fault phase
    /// is not over.
    chosen_core: Option<Vec<u16>>,
    /// The replica sets that a fault has migrated buckets to.
    migration_destinations: BTreeSet<GroupId>,
    /// The active faults, each with its plan index and the leader that it targeted when it started.
    active_faults: Vec<(u32, Fault, Option<u16>)>,
    deviations: deviations::Deviations,
    /// The state of the clients of a scenario, and their schedule during the fault phase.
    stage: SharedStage,
    director: Option<director::Director>,
    /// Whether the setup of a scenario has ended. Its fault phase begins with the next step.
    is_set_up: bool,
    /// The undelivered inputs of real clients, by endpoint, or `None` unless those are served.
    outside_inputs: Option<Vec<(u16, Input)>>,
    pub disturbances: Disturbances,
    /// The highest commit index of each group at the last periodic state check.
    sampled_commits: BTreeMap<GroupId, LogIndex>,
    /// The value of [`Plan::is_dense`], which every turn needs.
    is_dense: bool,
    /// The checks that are expected to fail because of a planted bug, or none in an ordinary run.
    sought: Vec<Check>,
    phase: Phase,
    recovery: Recovery,
    upgrade: Option<upgrades::Upgrade>,
    /// The simulated time at which the fault phase started.
    chaos_start_ns: u64,
    logged_writes: LoggedWrites,
    monitor: Monitor,
    waivers: Waivers,
    failure: Option<Failure>,
    event_log: Vec<String>,
    samples: u64,
    coverage: FaultCounts,
    pub recordings: Option<Recordings>,
}

/// The recorded inputs of every process of a run, each with its host, in the order of their starts.
pub type Recordings = Rc<RefCell<Vec<(u16, basalt_core::runtime::RecordingWriter)>>>;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    pub failure: Option<Failure>,
    pub trace_hash: u64,
    /// The trace digest at regular intervals, used to locate where two runs diverge.
    pub checkpoints: Vec<u64>,
    /// The number of events and effects that crossed the runtime interface.
    pub events: u64,
    pub simulated_ns: u64,
    /// The number of client operations that succeeded.
    pub acknowledged: u64,
    /// The outage that the loss of a site caused, if the plan measures one.
    pub outage_ns: Option<u64>,
    /// The IDs of the workers that stayed on one instance during the faults.
    pub pinned_clients: Vec<u16>,
    /// The number of times that each kind of fault took effect.
    pub coverage: FaultCounts,
    pub history: History,
    /// The histories of the generated SQL programs. One that failed ends with the wrong reply.
    pub programs: Vec<ProgramHistory>,
    /// The transactions on shared tables, in the order in which they ended.
    pub shared: Vec<Execution>,
    pub success_rates: SuccessRates,
    /// The periods of faults and leaders, if the run had a recorder.
    pub spans: Vec<Span>,
    /// The event log: timestamped lines that describe faults, phases and failures.
    pub event_log: Vec<String>,
    /// The hit count of each coverage mark that was reached and each waiver that was used.
    pub marks: BTreeMap<&'static str, u64>,
    /// The number of deviations that have fired.
    pub deviations: u32,
    /// The points of a scenario's fault phase.
    pub points: Vec<Point>,
    /// The steps, replies and deviations of a scenario.
    pub transcript: Vec<String>,
}

/// The raw results of a simulation, before the history is checked.
#[derive(Debug)]
pub struct SimOutput {
    /// The verdict of the online checks. The fields that derive from the history are still empty.
    pub verdict: Verdict,
    /// The simulated time at which the fault phase began.
    pub chaos_start_ns: u64,
    /// The simulated time of the last change of bucket ownership.
    pub last_migration_ns: u64,
    /// The periods in which faults and bucket migrations were in effect.
    pub disturbances: Disturbances,
    pub requests: Vec<RequestRecord>,
}

impl<'a> World<'a> {
    /// Creates the simulation. If any checks are `sought`, it looks only for their failures.
    pub fn new(plan: &'a Plan, recorder: Option<Recorder<'a>>, sought: &[Check]) -> World<'a> {
        let waivers = Waivers::seeking(plan, sought);
        let root = Rng::from_u64(plan.seed);
        let hosts: Vec<Host> = node_configs(plan)
            .into_iter()
            .map(|config| {
                let mut rng = root.fork(&format!("clock/{}", config.name));
                let error_us = if plan.has(Feature::Past) { CLOCK_ERROR_US } else { 100_000 };
                let offset_us = rng.below(2 * error_us + 1) as i64 - error_us as i64;
                let clock = Clock::new(rng.below(1_000_000_000_000), offset_us);
                let disk_rng = root.fork(&format!("disk/{}", config.name));
                let mut disk = Disk::new(disk_rng);
                disk.keep_previous = plan.faults.iter().any(|f| f.kind == FaultKind::DiskStaleRead);
                let late = u32::from(plan.joins_late(config.node));
                let base_cpu_factor = plan.limits.get(&Limit::TimesSlower).copied().unwrap_or(1);
                Host { held_down: late, base_cpu_factor, ..Host::new(config, clock, disk) }
            })
            .collect();
        let by_address = Addresses(
            hosts.iter().map(|host| (host.config.address.clone(), host.config.node)).collect(),
        );
        World {
            plan,
            now_ns: 0,
            queue: Queue::default(),
            turn_now: None,
            network: Network::new(&plan.topology, ServerTimeouts::of(&plan.limits), &root),
            trace: Trace::new(),
            checkpoints: Vec::new(),
            recorder,
            operator: operator::Operator::default(),
            by_address,
            effects: Vec::new(),
            encoded: Vec::new(),
            endpoints: Vec::new(),
            pinned_clients: Vec::new(),
            shared: Rc::default(),
            feed: Rc::default(),
            spans: Vec::new(),
            upstreams: BTreeMap::new(),
            plugin_sockets: BTreeMap::new(),
            backup_workers: Default::default(),
            connections: Vec::new(),
            history: Rc::default(),
            chosen_core: None,
            migration_destinations: BTreeSet::new(),
            active_faults: Vec::new(),
            deviations: Default::default(),
            stage: Rc::default(),
            director: None,
            is_set_up: false,
            outside_inputs: None,
            disturbances: Disturbances::default(),
            sampled_commits: BTreeMap::new(),
            is_dense: plan.is_dense(),
            sought: sought.to_vec(),
            phase: Phase::Setup,
            recovery: Recovery::default(),
            upgrade: upgrades::Upgrade::of(plan, &root),
            chaos_start_ns: 0,
            logged_writes: LoggedWrites::default(),
            monitor: Monitor::new(waivers.clone()),
            waivers,
            failure: None,
            event_log: Vec::new(),
            samples: 0,
            coverage: FaultCounts::default(),
            recordings: None,
            hosts,
            root,
        }
    }

    /// Returns the checks that this run skips.
    pub fn waivers(&self) -> &Waivers {
        &self.waivers
    }

    /// Executes the plan until it ends or a check fails. `last_panic` returns the message of a
    /// panic that was just caught.
    pub fn run(mut self, last_panic: &dyn Fn() -> String) -> SimOutput {
        // After a panic, only the simulator's own records are used, because node state may be
        // inconsistent.
        if catch_unwind(AssertUnwindSafe(|| self.run_to_end())).is_err() {
            self.fail(Check::Crash, last_panic());
        }
        self.finish()
    }

    fn run_to_end(&mut self) {
        crate::plugin::take_violation();
        if !self.is_set_up {
            self.begin();
        }
        while self.failure.is_none() && self.phase != Phase::Over {
            if self.is_set_up && self.phase == Phase::Setup {
                self.begin_chaos();
            }
            self.step();
        }
    }

    /// Handles the next event, and the turns that it causes at once.
    fn step(&mut self) {
        let Some((at_ns, event)) = self.queue.pop() else {
            return self.fail(Check::Liveness, "the event queue is empty".to_owned());
        };
        self.now_ns = at_ns;
        self.dispatch(event);
        while let Some((host, incarnation)) = self.turn_now.take() {
            self.turn(host, incarnation);
        }
        if self.recorder.is_some() {
            self.update_spans();
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::Turn { host, incarnation } => self.turn(host, incarnation),
            SimEvent::Wake { host, incarnation } => self.check_wake(host, incarnation),
            SimEvent::Link { link, epoch, event } => self.link_event(link, epoch, event),
            SimEvent::Disk { host, incarnation, op, token } => {
                self.disk_done(host, incarnation, op, token);
            }
            SimEvent::Dial { connection } => self.dial_arrives(connection),
            SimEvent::Dialed { connection } => self.dialed(connection),
            SimEvent::ToNode { connection } => self.bytes_to_node(connection),
            SimEvent::ToClient { connection } => self.bytes_to_client(connection),
            SimEvent::ClientClosed { connection } => self.client_sees_close(connection),
            SimEvent::NodeClosed { connection } => self.node_sees_close(connection),
            SimEvent::ClientTimer { client, at_ns } => self.client_timer(client, at_ns),
            SimEvent::HttpResponse { number, message } => {
                self.http_response_arrives(number, message)
            }
            SimEvent::NetworkResult { host, incarnation, number, message } => {
                self.network_result_arrives(host, incarnation, number, message);
            }
            SimEvent::FaultStart { fault } => self.start_fault(fault),
            SimEvent::FaultEnd { fault } => self.end_fault(fault),
            SimEvent::PowerFailureTimeout { host, fault } => {
                self.on_power_failure_timeout(host, fault)
            }
            SimEvent::Direct { repeats } => self.direct(repeats),
            SimEvent::Strike { host, fault } => self.strike(host, fault),
            SimEvent::Restart { host, incarnation } => self.restart(host, incarnation),
            SimEvent::DuplicateTurn => self.duplicate_turn(),
            // A cluster that serves real clients has no phases, and no periodic checks.
            SimEvent::Sample | SimEvent::PhaseCheck if self.outside_inputs.is_some() => {}
            SimEvent::Sample => self.sample(),
            SimEvent::PhaseCheck => self.check_phase(),
        }
    }

    fn sample(&mut self) {
        self.check_plugin();
        self.queue.push(self.now_ns + SAMPLE_NS, SimEvent::Sample);
        for host in &self.hosts {
            if let Some(process) = &host.process {
                self.monitor.sample(host.config.node, &process.node.instance);
            }
        }
        self.take_failure();
        self.shadow_when_due();
        self.try_finalization();
        self.operate();
        self.sample_disturbances();
        self.check_response_times();
        self.check_spared_response_times();
        if matches!(self.phase, Phase::Setup | Phase::Heal) {
            self.check_phase();
        }
    }

    /// Records a check failure, which ends the run. Only the first failure is kept, because later
    /// ones may be its consequences. A waived failure is ignored.
    fn fail(&mut self, check: Check, message: String) {
        if self.failure.is_none() && !self.waivers.covers(check) {
            self.log(format!("FAILED {}: {message}", check.name()));
            self.failure = Some(Failure { check, message });
        }
    }

    fn take_failure(&mut self) {
        if let Some(failure) = self.monitor.take_failure() {
            self.fail(failure.check, failure.message);
        }
    }

    /// Appends a timestamped line to the event log.
    fn log(&mut self, line: String) {
        let (s, us) = (self.now_ns / 1_000_000_000, self.now_ns / 1_000 % 1_000_000);
        self.event_log.push(format!("{s:>4}.{us:06} {line}"));
    }

    fn finish(mut self) -> SimOutput {
        let requests: Vec<_> =
            self.clients().flat_map(|(id, client)| client.take_requests(id)).collect();
        let mut errors = requests.iter().filter_map(|request| request.error.as_ref());
        if let Some(error) = errors.find(|error| !self.logged_writes.confirms(error)) {
            self.fail(Check::Errors, format!("no log has the write that an error names: {error}"));
        }
        let programs = self.clients().filter(|(_, client)| client.workload == Feature::Programs);
        let programs = programs.map(|(_, client)| client.history()).collect();
        let history = self.history.take();
        let mut coverage = self.coverage;
        coverage.add(&self.network.coverage);
        self.hosts.iter().for_each(|host| coverage.add(&host.disk.coverage));
        let mut trace = self.trace;
        for entry in &history.entries {
            trace.number(entry.time_ns);
            entry.outcome.add_to(&mut trace);
        }
        let verdict = Verdict {
            failure: self.failure,
            trace_hash: trace.digest(),
            checkpoints: self.checkpoints,
            events: trace.count(),
            simulated_ns: self.now_ns,
            coverage,
            history,
            programs,
            shared: self.shared.take(),
            pinned_clients: self.pinned_clients,
            spans: self.spans,
            event_log: self.event_log,
            deviations: self.deviations.fired,
            points: self.deviations.points.unwrap_or_default(),
            transcript: std::mem::take(&mut self.stage.borrow_mut().transcript),
            ..Verdict::default()
        };
        SimOutput {
            verdict,
            chaos_start_ns: self.chaos_start_ns,
            last_migration_ns: self.monitor.ownership.changed_ns,
            disturbances: self.disturbances,
            requests,
        }
    }
}

fn node_configs(plan: &Plan) -> Vec<NodeConfig> {
    let count = plan.topology.nodes.len() as u16;
    let peers: Vec<PeerAddr> = (1..=count).map(|k| PeerAddr::new(format!("n{k}:3301"))).collect();
    let archive = Archive::default();
    // The others then join in any order, which would matter for several replica sets.
    let has_common_peers = plan.is_one_plain_set()
        && !plan.has(Feature::LoneFounder)
        && !(0..count).any(|node| plan.joins_late(node));
    (0..count)
        .zip(&plan.topology.nodes)
        .map(|(node, dc)| NodeConfig {
            node,
            name: format!("n{}", node + 1),
            address: peers[usize::from(node)].clone(),
            peers: peers.clone(),
            dc: *dc,
            replication_factor: plan.topology.replication_factor,
            tier: plan.topology.tier_of(node),
            has_arbiter: plan.topology.has_arbiter(),
            one_in_each_dc: plan.topology.has_one_in_each_dc(),
            may_bootstrap: node == 0,
            common_peers: if has_common_peers { peers.clone() } else { Vec::new() },
            is_upgraded: !plan.has(Feature::Upgrade),
            locale: plan.locale(),
            limits: plan.limits.clone(),
            archive: archive.clone(),
            plugin: plan.plugin.clone(),
        })
        .collect()
}
