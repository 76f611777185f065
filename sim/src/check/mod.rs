//! The correctness checks that apply to every simulation run.
//!
//! Online checks run during the simulation ([`Monitor`]): they inspect the Raft groups after every
//! turn and compare state digests periodically. Offline checks read the client history afterward
//! ([`check_history`]). The first failure ends a run.

mod accounts;
mod acks;
mod bulk;
mod cross_check;
mod ddl;
mod fault_free;
mod indexes;
mod leases;
mod linear;
mod ownership;
mod possible_states;
mod raft;
mod replicas;
mod rows;
mod sequences_fk;
mod transactions;
mod turns;
mod waivers;

use basalt_core::runtime::TurnWork;

use crate::clock::Clock;
use crate::node::{GroupView, Inspectable};
use crate::workload::History;
pub use fault_free::Calm;
pub use waivers::Excuses;

/// The identity of a check. [`Check::ALL`] describes each one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Check {
    Linearizability,
    Serializability,
    Invariants,
    Raft,
    Leases,
    Ownership,
    Replicas,
    Sql,
    Acks,
    Liveness,
    Answers,
    Resources,
    Turns,
    Crash,
    Determinism,
}

impl Check {
    pub const ALL: &'static [(Check, &'static str)] = &[
        (Check::Linearizability, "register reads and writes are linearizable"),
        (Check::Serializability, "transactions are strictly serializable"),
        (
            Check::Invariants,
            "the bank total is constant; pair writes are atomic; indexes match their rows",
        ),
        (Check::Raft, "one leader per term; committed entries match and are never lost"),
        (Check::Leases, "the leader leases of a group never overlap"),
        (Check::Ownership, "no bucket is owned by two replica sets at once"),
        (Check::Replicas, "replicas match at equal applied index, also after recovery"),
        (Check::Sql, "every result is well formed and matches a simple model"),
        (Check::Acks, "acknowledged writes persist and failed writes are never visible"),
        (Check::Liveness, "all clients finish once the cluster or a quorum has healed"),
        (Check::Answers, "after healing, every response arrives within ten seconds"),
        (Check::Resources, "queues and memory return to their bounds when idle"),
        (Check::Turns, "turns are short; leaders do not change without faults"),
        (Check::Crash, "no assertion fails"),
        (Check::Determinism, "the same plan yields the same trace in another process"),
    ];

    pub fn name(self) -> &'static str {
        match self {
            Check::Linearizability => "linearizability",
            Check::Serializability => "serializability",
            Check::Invariants => "invariants",
            Check::Raft => "raft",
            Check::Leases => "leases",
            Check::Ownership => "ownership",
            Check::Replicas => "replicas",
            Check::Sql => "sql",
            Check::Acks => "acks",
            Check::Liveness => "liveness",
            Check::Answers => "answers",
            Check::Resources => "resources",
            Check::Turns => "turns",
            Check::Crash => "crash",
            Check::Determinism => "determinism",
        }
    }

    /// Returns the process exit status for a failure of this check: 2 for liveness and response
    /// time, 3 for a crash, and 1 otherwise.
    pub fn exit_status(self) -> u8 {
        match self {
            Check::Liveness | Check::Answers => 2,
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

/// The online checks, which observe the instances during a run and keep the first failure.
pub struct Monitor {
    raft: raft::RaftCheck,
    leases: leases::LeaseCheck,
    ownership: ownership::OwnershipCheck,
    replicas: replicas::ReplicaCheck,
    turns: turns::TurnCheck,
    excuses: Excuses,
    failure: Option<Failure>,
}

impl Monitor {
    pub fn new(hosts: usize, excuses: Excuses) -> Monitor {
        Monitor {
            raft: raft::RaftCheck::new(hosts),
            leases: leases::LeaseCheck::default(),
            ownership: ownership::OwnershipCheck::new(hosts),
            replicas: replicas::ReplicaCheck::default(),
            turns: turns::TurnCheck::default(),
            excuses,
            failure: None,
        }
    }

    /// Declares that no fault is active or scheduled, so that any later leader change is a failure.
    pub fn nothing_will_fail(&mut self) {
        self.turns.nothing_will_fail();
    }

    /// Checks that the work done by `host` in one turn is within the time limit.
    pub fn turn(&mut self, host: u16, work: &TurnWork) {
        self.note(Check::Turns, turns::TurnCheck::is_short(host, work));
    }

    /// Runs the Raft, leadership, lease and bucket ownership checks after a turn of `host`.
    pub fn look(
        &mut self,
        now_ns: u64,
        host: u16,
        views: &[GroupView],
        clock: &Clock,
        node: &impl Inspectable,
    ) {
        if !self.excuses.cover(Check::Raft) {
            let result = self.raft.look(host, views, node);
            self.note(Check::Raft, result);
        }
        let result = self.turns.look(host, views);
        self.note(Check::Turns, result);
        if !self.excuses.cover(Check::Leases) {
            let result = self.leases.look(now_ns, host, views, clock);
            self.note(Check::Leases, result);
        }
        if !self.excuses.cover(Check::Ownership) {
            let result = self.ownership.look(now_ns, host, node);
            self.note(Check::Ownership, result);
        }
    }

    /// Returns the simulated time of the last change of bucket ownership, in nanoseconds.
    pub fn buckets_at_rest_ns(&self) -> u64 {
        self.ownership.changed_ns
    }

    /// Compares the state digests of `host` with those of other replicas. This runs periodically,
    /// because it is too expensive for every turn.
    pub fn sample(&mut self, host: u16, node: &impl Inspectable) {
        if self.excuses.cover(Check::Replicas) {
            return;
        }
        let result = self.replicas.sample(host, node);
        self.note(Check::Replicas, result);
    }

    /// Checks that the rows, indexes and memory accounting of an instance are consistent. This
    /// scans every row, so the store should be small or idle.
    pub fn check_stores(&mut self, host: u16, node: &impl Inspectable) {
        let result =
            node.check_stores().map_err(|what| format!("the store of n{}: {what}", host + 1));
        self.note(Check::Invariants, result);
    }

    /// Checks the result of a shadow recovery: `node` and `views` are the state that `host` would
    /// recover after a power failure.
    ///
    /// `durable` holds the live host's views if all of its state is on disk, and is empty
    /// otherwise.
    pub fn shadow(
        &mut self,
        host: u16,
        durable: &[GroupView],
        views: &[GroupView],
        node: &impl Inspectable,
    ) {
        let kept = self.raft.keeps_acknowledged(views, node);
        let kept = kept.and_then(|()| replicas::keeps_vote(durable, views));
        let kept = kept.and_then(|()| replicas::keeps_votes(durable, views));
        let stores = kept.and_then(|()| node.check_stores());
        let committed = |group| self.raft.last_committed(group);
        let result = stores.and_then(|()| self.replicas.shadow(host, node, &committed));
        let shadow = |what: String| {
            format!("n{} would recover incorrectly from a power failure: {what}", host + 1)
        };
        self.note(Check::Replicas, result.map_err(shadow));
    }

    pub fn process_began(&mut self, host: u16) {
        self.raft.process_began(host);
        self.leases.process_changed(host);
        self.ownership.process_began(host);
        self.replicas.process_began(host);
    }

    pub fn process_ended(&mut self, host: u16) {
        self.raft.process_ended(host);
        self.leases.process_changed(host);
    }

    pub fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    fn note(&mut self, check: Check, result: Result<(), String>) {
        if let (None, Err(message)) = (&self.failure, result) {
            self.failure = Some(Failure { check, message });
        }
    }
}

/// An offline check of a history.
type Judge = fn(&History) -> Result<(), String>;

/// Runs all offline checks that are not waived, and returns the first failure. `fault_free` enables
/// the additional checks for a run without faults.
pub fn judge_history(history: &History, excuses: &Excuses, calm: Option<Calm>) -> Option<Failure> {
    let judges: [(Check, Judge); 9] = [
        (Check::Acks, acks::judge),
        (Check::Linearizability, linear::judge),
        (Check::Invariants, accounts::judge),
        (Check::Invariants, sequences_fk::judge),
        (Check::Sql, rows::judge),
        (Check::Sql, bulk::judge),
        (Check::Sql, indexes::judge),
        (Check::Sql, ddl::judge),
        (Check::Serializability, transactions::judge),
    ];
    let found = judges
        .into_iter()
        .filter(|(check, _)| !excuses.cover(*check))
        .find_map(|(check, judge)| judge(history).err().map(|what| Failure::new(check, what)));
    let calm = found.is_none().then_some(calm).flatten();
    let found = found.or_else(|| Some(Failure::new(Check::Acks, calm?.judge(history).err()?)));
    found.or_else(|| Some(Failure::new(Check::Sql, calm.and(ddl::judge_catalog(history).err())?)))
}
