//! Generates histories from toy databases with known isolation guarantees.
//!
//! The generator interleaves the transactions of many processes at random, one step at a time,
//! under one of several [`Engine`]s. Because each engine's guarantees hold by construction, the
//! histories test the checker for both missed anomalies and false positives.

mod toy_database;

use crate::history::{Atom, Function, History, OperationId, Outcome, Step};
use crate::rng::SeededRng;
use toy_database::{ActiveTransaction, Database};

/// The concurrency control of the toy database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// Runs one transaction at a time. Strictly serializable.
    Serial,
    /// Serializable snapshot isolation: snapshot reads, first-committer-wins, and no transaction
    /// with both an incoming and an outgoing rw-conflict.
    SerializableSnapshot,
    /// Snapshot isolation: snapshot reads and first-committer-wins. Permits write skew.
    Snapshot,
    /// First-committer-wins as under `Snapshot`, but every read sees the latest commit.
    NonRepeatable,
    /// Every read sees the latest commit. Writes take locks, and commits are not validated.
    ReadCommitted,
    /// Reads see the writes of open transactions, some of which later abort.
    ReadUncommitted,
    /// Serial, except that read-only transactions read from a snapshot that lags by several
    /// commits.
    StaleReplica,
    /// Serial, except that some acknowledged commits are dropped.
    LostWrite,
    /// Serial, but many transactions end with an unknown outcome.
    Crashed,
}

impl Engine {
    pub const ALL: [Engine; 9] = [
        Engine::Serial,
        Engine::SerializableSnapshot,
        Engine::Snapshot,
        Engine::NonRepeatable,
        Engine::ReadCommitted,
        Engine::ReadUncommitted,
        Engine::StaleReplica,
        Engine::LostWrite,
        Engine::Crashed,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Engine::Serial => "serial",
            Engine::SerializableSnapshot => "ssi",
            Engine::Snapshot => "si",
            Engine::NonRepeatable => "non-repeatable",
            Engine::ReadCommitted => "read-committed",
            Engine::ReadUncommitted => "read-uncommitted",
            Engine::StaleReplica => "stale-replica",
            Engine::LostWrite => "lost-write",
            Engine::Crashed => "crashed",
        }
    }

    pub fn from_name(name: &str) -> Option<Engine> {
        Engine::ALL.into_iter().find(|engine| engine.name() == name)
    }
}

/// The kind of operations to generate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    ListAppend,
    /// Single-key reads, writes and compare-and-set operations.
    Register,
}

/// Parameters of a generated history. Equal options produce identical histories.
#[derive(Clone, Debug)]
pub struct GeneratorOptions {
    pub engine: Engine,
    pub workload: Workload,
    pub seed: u64,
    pub operations: usize,
    pub processes: usize,
    /// Number of keys in use at any time.
    pub keys: usize,
    /// Number of writes after which a key is replaced by a new one.
    pub writes_per_key: usize,
    /// Maximum number of steps per transaction, at least 1.
    pub steps_max: usize,
    /// Whether every transaction has exactly `steps_max` steps.
    pub steps_fixed: bool,
    /// The probability that a step is a read.
    pub reads: f64,
    /// The probability that an operation's outcome is reported as unknown.
    pub info: f64,
    /// The probability that a transaction aborts without a conflict.
    pub abort: f64,
}

impl GeneratorOptions {
    pub fn new(engine: Engine) -> GeneratorOptions {
        GeneratorOptions {
            engine,
            workload: Workload::ListAppend,
            seed: 0,
            operations: 1000,
            processes: 10,
            keys: 5,
            writes_per_key: 64,
            steps_max: 4,
            steps_fixed: false,
            reads: 0.5,
            info: if engine == Engine::Crashed { 0.2 } else { 0.0 },
            abort: 0.02,
        }
    }
}

/// The state of a simulated client process.
enum Phase {
    Idle,
    Running {
        id: OperationId,
        transaction: ActiveTransaction,
    },
    /// The transaction has ended, but the client has not yet received the outcome.
    Decided {
        id: OperationId,
        outcome: Outcome,
        steps: Vec<PlannedStep>,
    },
}

/// One step of a generated transaction, including its result once a read has executed.
#[derive(Clone, Debug)]
pub(crate) struct PlannedStep {
    pub key: u32,
    pub action: PlannedAction,
}

#[derive(Clone, Debug)]
pub(crate) enum PlannedAction {
    Write(i64),
    /// A read and the versions it saw, oldest first. `None` until the read executes.
    Read(Option<Vec<i64>>),
    Swap {
        old: i64,
        new: i64,
    },
}

/// Runs the toy database and returns the history that its clients observed.
pub fn generate(options: &GeneratorOptions) -> History {
    let mut generator = Generator {
        options,
        rng: SeededRng::new(options.seed),
        database: Database::new(options.engine),
        history: History::new(),
        time_ns: 0,
        keys: (0..options.keys as u32).map(|key| (key, 0)).collect(),
        next_key: options.keys as u32,
        process_names: (0..options.processes as i64).collect(),
    };
    generator.run();
    generator.history
}

struct Generator<'a> {
    options: &'a GeneratorOptions,
    rng: SeededRng,
    database: Database,
    history: History,
    time_ns: i64,
    /// The keys in use, each with the number of writes to it so far.
    keys: Vec<(u32, i64)>,
    next_key: u32,
    /// The current process ID of each client. As in Jepsen, a client takes a new ID after an
    /// operation with an unknown outcome.
    process_names: Vec<i64>,
}

impl Generator<'_> {
    fn run(&mut self) {
        let mut phases: Vec<Phase> = Vec::new();
        phases.resize_with(self.options.processes, || Phase::Idle);
        let mut open = 0;
        loop {
            let all_started = self.history.operation_count() >= self.options.operations;
            if all_started && open == 0 {
                return;
            }
            let process = self.rng.below(self.options.processes);
            self.time_ns += 1 + self.rng.below(1000) as i64;
            let phase = std::mem::replace(&mut phases[process], Phase::Idle);
            phases[process] = match phase {
                Phase::Idle if all_started => Phase::Idle,
                Phase::Idle => {
                    open += 1;
                    self.begin(process)
                }
                Phase::Running { id, transaction } => self.advance(id, transaction),
                Phase::Decided { id, outcome, steps } => {
                    open -= 1;
                    self.reply(process, id, outcome, &steps);
                    Phase::Idle
                }
            };
        }
    }

    fn begin(&mut self, process: usize) -> Phase {
        let steps = self.plan();
        let function = match (self.options.workload, &steps[0].action) {
            (Workload::Register, PlannedAction::Read(_)) => Function::Read,
            (Workload::Register, PlannedAction::Write(_)) => Function::Write,
            (Workload::Register, PlannedAction::Swap { .. }) => Function::CompareAndSet,
            _ => Function::Transaction,
        };
        let name = Atom::from(self.process_names[process]);
        let mut lists = Vec::new();
        let history_steps = to_history_steps(self.options.workload, &steps, &mut lists);
        let id = self.history.invoke(name, self.time_ns, function, &history_steps);
        Phase::Running { id, transaction: self.database.begin(steps, &mut self.rng) }
    }

    fn plan(&mut self) -> Vec<PlannedStep> {
        let steps_max = self.options.steps_max.max(1);
        let count = match self.options.workload {
            Workload::Register => 1,
            _ if self.options.steps_fixed => steps_max,
            _ => 1 + self.rng.below(steps_max),
        };
        (0..count).map(|_| self.plan_step()).collect()
    }

    fn plan_step(&mut self) -> PlannedStep {
        let slot = self.rng.below(self.keys.len());
        let (key, written) = self.keys[slot];
        if self.rng.chance(self.options.reads) {
            return PlannedStep { key, action: PlannedAction::Read(None) };
        }
        let value = written + 1;
        self.keys[slot].1 = value;
        if value as usize >= self.options.writes_per_key {
            self.keys[slot] = (self.next_key, 0);
            self.next_key += 1;
        }
        let swaps = self.options.workload == Workload::Register && self.rng.chance(0.3);
        let action = match swaps {
            true => PlannedAction::Swap { old: self.database.current(key), new: value },
            false => PlannedAction::Write(value),
        };
        PlannedStep { key, action }
    }

    /// Executes the next step of `transaction`, which is operation `id` of the history, or commits
    /// or aborts it if no step is left. Returns the client's new state.
    fn advance(&mut self, id: OperationId, mut transaction: ActiveTransaction) -> Phase {
        if self.database.step(&mut transaction) {
            return Phase::Running { id, transaction };
        }
        let aborts = self.rng.chance(self.options.abort);
        let is_unknown = self.rng.chance(self.options.info);
        let (committed, steps) = self.database.end(transaction, aborts, &mut self.rng);
        let outcome = match (is_unknown, committed) {
            (true, _) => Outcome::Info,
            (false, true) => Outcome::Ok,
            (false, false) => Outcome::Fail,
        };
        Phase::Decided { id, outcome, steps }
    }

    fn reply(&mut self, process: usize, id: OperationId, outcome: Outcome, steps: &[PlannedStep]) {
        let mut lists = Vec::new();
        let history_steps = to_history_steps(self.options.workload, steps, &mut lists);
        self.history.complete(id, self.time_ns, outcome, &history_steps);
        if outcome == Outcome::Info {
            self.process_names[process] += self.options.processes as i64;
        }
    }
}

/// Converts generated steps to history steps. `lists` provides the storage that list reads borrow.
fn to_history_steps<'a>(
    workload: Workload,
    steps: &[PlannedStep],
    lists: &'a mut Vec<Vec<Atom>>,
) -> Vec<Step<'a>> {
    lists.extend(steps.iter().map(|step| match &step.action {
        PlannedAction::Read(Some(versions)) if workload == Workload::ListAppend => {
            versions.iter().map(|&version| Atom::from(version)).collect()
        }
        _ => Vec::new(),
    }));
    steps
        .iter()
        .zip(lists.iter())
        .map(|(step, list)| {
            let key = Atom::from(i64::from(step.key));
            match &step.action {
                PlannedAction::Write(value) if workload == Workload::ListAppend => {
                    Step::Append { key, value: Atom::from(*value) }
                }
                PlannedAction::Write(value) => Step::Write { key, value: Atom::from(*value) },
                PlannedAction::Swap { old, new } => Step::CompareAndSet {
                    key,
                    old: if *old == 0 { Atom::NIL } else { Atom::from(*old) },
                    new: Atom::from(*new),
                },
                PlannedAction::Read(None) => Step::Read { key, value: None },
                PlannedAction::Read(Some(_)) if workload == Workload::ListAppend => {
                    Step::ReadList { key, elements: list }
                }
                PlannedAction::Read(Some(versions)) => {
                    let last = versions.last().map_or(Atom::NIL, |&last| Atom::from(last));
                    Step::Read { key, value: Some(last) }
                }
            }
        })
        .collect()
}
