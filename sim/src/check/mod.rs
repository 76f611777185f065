//! The correctness checks that apply to every simulation run.
//!
//! Online checks run during the simulation ([`Monitor`]): they inspect the Raft groups after every
//! turn and compare state digests periodically. Offline checks read the client history afterward
//! ([`check_history`]). The first failure ends a run.

pub mod accounts;
pub mod acknowledged_writes;
pub mod bucket_ownership;
pub mod conflict_evidence;
pub mod databases;
pub mod disturbances;
pub mod error_causes;
pub mod exported_snapshots;
pub mod handovers;
pub mod leases;
pub mod linearizability;
pub mod memory;
pub mod outcomes;
pub mod past_reads;
pub mod possible_states;
pub mod raft;
pub mod replicas;
pub mod sequences_fk;
pub mod site_outage;
pub mod staleness;
mod success_rates;
pub mod transactions;
pub mod turn_duration;
pub mod waivers;

use basalt_core::Instance;
use basalt_core::runtime::TurnWork;
use basalt_core::views::index_audit::IndexAudit;
use basalt_core::views::sim_view::MemoryView;

use crate::clock::Clock;
use crate::node::GroupView;
use crate::workload::History;
pub use disturbances::{Disturbances, Gauge, Period, SERVING_NS_MAX, is_unavailability};
pub use error_causes::{ErrorCauses, INVENTED, OFFERS};
pub use success_rates::SuccessRates;
pub use waivers::{Waiver, Waivers};

macro_rules! checks {
    ($($variant:ident $name:literal $text:literal;)*) => {
        /// The identity of a check.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Check { $(#[doc = $text] $variant,)* }

        impl Check {
            /// All checks, each with its description.
            pub const ALL: &[(Check, &str)] = &[$((Check::$variant, $text),)*];

            pub fn name(self) -> &'static str {
                match self { $(Check::$variant => $name,)* }
            }
        }
    };
}

checks! {
    Linearizability "linearizability" "register reads and writes are linearizable";
    Serializability "serializability" "transactions are atomic and strictly serializable";
    Staleness "staleness" "stale reads return committed values no older than max_staleness";
    Invariants "invariants" "totals are constant; writes are atomic; indexes match their rows";
    Raft "raft" "one leader per term; committed entries match and are never lost";
    Identity "identity" "no process acts as an instance whose current log it does not have";
    Clocks "clocks" "one wrong clock does not affect the stamps of commits";
    Leases "leases" "leader leases never overlap; no instance acts on a revoked catalog";
    Ownership "ownership" "no bucket is owned by two replica sets at once";
    Replicas "replicas" "replicas match at equal applied index, also after recovery";
    Sql "sql" "every result is well formed and matches a simple model";
    Replay "replay" "transactions on shared tables have a serial order with the same replies";
    Acks "acks" "acknowledged writes persist, and failed ones never appear";
    Errors "errors" "errors have causes, and enough transactions complete";
    Feed "feed" "subscribers get exactly the committed transactions, whole and in order";
    Visibility "visibility" "a snapshot of transaction IDs agrees with the rows of its statement";
    Upgrade "upgrade" "the old release can run until every member has had the new one";
    Liveness "liveness" "all clients finish once the cluster or a quorum has healed";
    ResponseTime "answers" "responses arrive in time after healing, and from spared replica sets";
    Reports "reports" "readiness, alerts and views report exactly the conditions that hold";
    Memory "memory" "rows, sessions and logs are within their memory limits in every turn";
    Resources "resources" "queues are empty when idle";
    Turns "turns" "turns are short; leaders do not change without faults";
    Crash "crash" "no assertion fails";
    Determinism "determinism" "the same plan yields the same trace in another process";
}

impl Check {
    /// Returns the process exit status for a failure of this check: 2 for liveness and response
    /// time, 3 for a crash, and 1 otherwise.
    pub fn exit_status(self) -> u8 {
        match self {
            Check::Liveness | Check::ResponseTime => 2,
            Check::Crash => 3,
            _ => 1,
        }
    }
}

/// A check failure and its explanation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub check: Check,
    pub message: String,
}

impl Failure {
    pub fn new(check: Check, message: impl Into<String>) -> Failure {
        Failure { check, message: message.into() }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "check {} failed: {}", self.check.name(), self.message)
    }
}

/// The online checks, which observe the instances during a run and keep the first failure.
#[derive(Default)]
pub struct Monitor {
    raft: raft::RaftCheck,
    leases: leases::LeaseCheck,
    pub ownership: bucket_ownership::OwnershipCheck,
    pub handovers: handovers::HandoverCheck,
    outcomes: outcomes::OutcomeCheck,
    replicas: replicas::ReplicaCheck,
    turns: turn_duration::TurnCheck,
    waivers: Waivers,
    failure: Option<Failure>,
}

impl Monitor {
    pub fn new(waivers: Waivers) -> Monitor {
        Monitor { waivers, ..Monitor::default() }
    }

    /// Declares whether any fault is active or scheduled. If none is, a leader change is a failure.
    pub fn expect_faults(&mut self, has_faults: bool) {
        self.turns.expect_faults(has_faults);
    }

    /// Checks that the work done by `host` in one turn is within the time limit.
    pub fn check_turn(&mut self, host: u16, work: &TurnWork) {
        self.record(Check::Turns, turn_duration::TurnCheck::check_cost(host, work));
    }

    /// Checks the memory of `instance` on `host`, after a turn in which the heap has grown by
    /// `growth` bytes.
    pub fn check_memory(
        &mut self,
        host: u16,
        instance: &Instance,
        before: MemoryView,
        growth: u64,
    ) {
        let after = instance.memory_view();
        let checked = memory::check(host, after, growth, || instance.counted_bytes());
        self.record(Check::Memory, checked.and(memory::check_rows(host, before, after)));
    }

    /// Runs the Raft, leadership, lease, ownership and outcome checks after a turn of `host`, and
    /// records the first failure. `node` is the host's instance, `views` are its Raft states, and
    /// `clock` is its machine's clock.
    pub fn observe(
        &mut self,
        now_ns: u64,
        host: u16,
        views: &[GroupView],
        clock: &Clock,
        node: &Instance,
    ) {
        if !self.waivers.covers(Check::Raft) {
            let result = self.raft.observe(host, views, node);
            self.record(Check::Raft, result);
        }
        let result = self.turns.observe(host, views);
        self.record(Check::Turns, result);
        if !self.waivers.covers(Check::Leases) {
            let result = self.leases.observe(now_ns, host, views, clock);
            self.record(Check::Leases, result);
        }
        if !self.waivers.covers(Check::Ownership) {
            let result = self.ownership.observe(now_ns, host, node);
            self.record(Check::Ownership, result);
            let result = self.handovers.observe(now_ns, host, node);
            self.record(Check::Ownership, result);
        }
        if !self.waivers.covers(Check::Serializability) {
            let result = self.outcomes.observe(views, node);
            self.record(Check::Serializability, result);
        }
    }

    /// Compares the state digests of `node`, the instance on `host`, with those of other replicas,
    /// and records a mismatch as a failure. This is too expensive to run after every turn of every
    /// instance.
    pub fn sample(&mut self, host: u16, node: &Instance) {
        if self.waivers.covers(Check::Replicas) {
            return;
        }
        let result = self.replicas.sample(host, node);
        self.record(Check::Replicas, result);
    }

    /// Checks that the rows, indexes and memory accounting of an instance are consistent. This
    /// scans every row, so the store should be small or idle.
    pub fn check_stores(&mut self, host: u16, node: &Instance) {
        let result =
            node.check_stores().map_err(|error| format!("the store of n{}: {error}", host + 1));
        self.record(Check::Invariants, result);
    }

    /// Checks that the `digests` of the global tables, each paired with its host, are all equal.
    pub fn check_global_copies(&mut self, digests: &[(u16, u64)]) {
        if let Some(pair) = digests.windows(2).find(|pair| pair[0].1 != pair[1].1)
            && !self.waivers.covers(Check::Replicas)
        {
            let (one, other) = (pair[0].0 + 1, pair[1].0 + 1);
            let message = format!("n{one} and n{other} have different rows in global tables");
            self.record(Check::Replicas, Err(message));
        }
    }

    /// Checks that every global index has exactly the entries that its table's rows imply. `nodes`
    /// are the instances of an idle cluster.
    pub fn check_global_indexes<'a>(&mut self, nodes: impl Iterator<Item = &'a Instance>) {
        if self.waivers.covers(Check::Replicas) {
            return;
        }
        let result = IndexAudit::check(nodes.filter_map(Instance::audit_global_indexes));
        self.record(Check::Replicas, result.map(drop));
    }

    /// Checks that `host` would recover correctly if it lost power now. `node` is an instance
    /// booted from a copy of its disk (a shadow recovery), and `views` are that instance's Raft
    /// states.
    ///
    /// `durable` holds the live host's Raft states if all of its state is on disk, and is empty
    /// otherwise.
    pub fn check_shadow(
        &mut self,
        host: u16,
        durable: &[GroupView],
        views: &[GroupView],
        node: &Instance,
    ) {
        let preserved = self.raft.check_acknowledged(views, node);
        let preserved = preserved.and_then(|()| replicas::check_vote(durable, views));
        let preserved = preserved.and_then(|()| replicas::check_voter_config(durable, views));
        let stores = preserved.and_then(|()| node.check_stores());
        let committed = |group| self.raft.last_committed(group);
        let result = stores.and_then(|()| self.replicas.check_shadow(host, node, &committed));
        let shadow = |error: String| {
            format!("n{} would recover incorrectly from a power failure: {error}", host + 1)
        };
        self.record(Check::Replicas, result.map_err(shadow));
    }

    pub fn process_started(&mut self, host: u16) {
        self.leases.process_changed(host);
        self.ownership.process_started(host);
        self.handovers.process_started(host);
        self.replicas.process_started(host);
    }

    /// Records that the disk of `member` was rolled back, which voids its acknowledgments.
    pub fn record_rollback(&mut self, member: basalt_core::base::InstanceId) {
        self.raft.record_rollback(member);
    }

    pub fn process_ended(&mut self, host: u16) {
        self.raft.process_ended(host);
        self.leases.process_changed(host);
    }

    pub fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    fn record(&mut self, check: Check, result: Result<(), String>) {
        if let (None, Err(message)) = (&self.failure, result) {
            self.failure = Some(Failure { check, message });
        }
    }
}

/// An offline check of a history.
type HistoryChecker = fn(&History) -> Result<(), String>;

/// Runs all offline checks that are not waived, and returns the first failure. `causes` enables the
/// check of errors.
pub fn check_history(
    history: &History,
    waivers: &Waivers,
    causes: Option<&ErrorCauses>,
) -> Option<Failure> {
    let checkers: &[(Check, HistoryChecker)] = &[
        (Check::Acks, acknowledged_writes::check),
        (Check::Linearizability, linearizability::check),
        (Check::Staleness, staleness::check),
        (Check::Invariants, accounts::check),
        (Check::Invariants, exported_snapshots::check),
        (Check::Invariants, past_reads::check),
        (Check::Invariants, sequences_fk::check),
        (Check::Sql, databases::check),
        (Check::Serializability, transactions::check),
    ];
    let failure = checkers.iter().copied().filter(|(check, _)| !waivers.covers(*check)).find_map(
        |(check, checker)| checker(history).err().map(|error| Failure::new(check, error)),
    );
    let causes = causes.filter(|_| !waivers.covers(Check::Errors));
    failure.or_else(|| causes?.check().err().map(|error| Failure::new(Check::Errors, error)))
}
