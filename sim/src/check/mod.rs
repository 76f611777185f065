//! Checks: what must hold in every run, and the name of what broke.
//!
//! Some watch while the run goes on ([`Monitor`]: groups at each turn, digests now and then), some
//! read the history afterwards ([`judge_history`]). The first failure ends a run.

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

/// The checks by name.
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
        (Check::Linearizability, "each register acts at one instant between call and answer"),
        (
            Check::Serializability,
            "transactions act one after the other, each between its begin and its end",
        ),
        (
            Check::Invariants,
            "the bank keeps its total; pairs are seen together; indexes fit their rows",
        ),
        (Check::Raft, "one leader a term, committed entries agree and stay"),
        (Check::Leases, "no two members serve reads on their own at one moment of true time"),
        (Check::Ownership, "no two replica sets own a bucket at one moment of true time"),
        (Check::Replicas, "equal state at equal applied index, also of who would recover now"),
        (Check::Sql, "every answer has the right shape and the value of a plain model"),
        (Check::Acks, "nothing acknowledged is lost, nothing refused is seen, unknowns resolve"),
        (Check::Liveness, "once everything, or a quorum, is healed all clients finish"),
        (Check::Answers, "once everything is healed, every answer comes within ten seconds"),
        (Check::Resources, "queues and sizes are back in their bounds after a rest"),
        (Check::Turns, "no turn takes long; where nothing fails, no leader is lost"),
        (Check::Crash, "no assertion fails"),
        (Check::Determinism, "the same plan gives the same trace in another process"),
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

    /// The exit status of a run in which it failed.
    pub fn exit_status(self) -> u8 {
        match self {
            Check::Liveness | Check::Answers => 2,
            Check::Crash => 3,
            _ => 1,
        }
    }
}

/// A check that failed.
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

/// Checks that watch a run.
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

    /// No fault will come any more, nor is one at work.
    pub fn nothing_will_fail(&mut self) {
        self.turns.nothing_will_fail();
    }

    /// What an instance did in a turn.
    pub fn turn(&mut self, host: u16, work: &TurnWork) {
        self.note(Check::Turns, turns::TurnCheck::is_short(host, work));
    }

    /// After a turn of an instance.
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

    /// The time from which on no bucket has moved.
    pub fn buckets_at_rest_ns(&self) -> u64 {
        self.ownership.changed_ns
    }

    /// Now and then, for what is too dear to compute at each turn.
    pub fn sample(&mut self, host: u16, node: &impl Inspectable) {
        if self.excuses.cover(Check::Replicas) {
            return;
        }
        let result = self.replicas.sample(host, node);
        self.note(Check::Replicas, result);
    }

    /// Checks the store of an instance: a small one, or one that rests.
    pub fn check_stores(&mut self, host: u16, node: &impl Inspectable) {
        let result =
            node.check_stores().map_err(|what| format!("the store of n{}: {what}", host + 1));
        self.note(Check::Invariants, result);
    }

    /// Checks a shadow: what a host would come back with. `durable` are the host's own views, where all that they rest
    /// on is durable.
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
            format!("n{} would come back from a power failure as another: {what}", host + 1)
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

/// Reads a history.
type Judge = fn(&History) -> Result<(), String>;

/// Checks that read the whole history; `calm`: of a run without faults.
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
