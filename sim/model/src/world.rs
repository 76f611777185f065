//! The model's simulator: the event queue, the network, fault injection and the coordinator state
//! machine. All times are in abstract ticks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use basalt_jepsen::history::{Atom, Function, History, Outcome, Step};
use basalt_jepsen::{CheckOptions, Model, check_list_append};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

use crate::client::{Answer, Client, Part, Request, Stage};
use crate::replica_set::{Attempt, Entry, Holding, Refusal, ReplicaSet};
use crate::{Key, Rule, Rules, SetId, TxnId};

const SETS: usize = 3;
const KEYS: Key = 6;
/// The number of transactions per run. At most `CONCURRENCY` of them are active at a time.
const TRANSACTIONS: TxnId = 60;
const AT_ONCE: TxnId = 5;
/// How long a coordinator waits for a round of responses.
const PATIENCE: u64 = 400;
/// How long a transaction stays prepared before the participant asks the primary for its outcome.
const ORPHAN_AFTER: u64 = 250;
const LOOK: u64 = 20;
/// How long the source of a migration waits for an acknowledgment before it resends the bucket or
/// cancels the migration.
const SEND_PATIENCE: u64 = 150;
/// The time at which faults stop. All transactions and migrations must then finish before `END`.
const HEALED_AT: u64 = 6_000;
const END: u64 = 12_000;
/// The maximum number of retries for a request that has to wait.
const TRIES: u32 = 30;

#[derive(Clone, Debug)]
enum Event {
    GoOn(TxnId),
    Ask { set: SetId, txn: TxnId, round: u32, term: Option<u32>, request: Request, tries: u32 },
    Answer { set: SetId, txn: TxnId, round: u32, term: u32, answer: Answer },
    GiveUp { txn: TxnId, round: u32 },
    Committed { set: SetId, term: u32, length: usize },
    Elect(SetId),
    Move { key: Key, to: SetId },
    Look(SetId),
    AskOutcome { anchor: SetId, txn: TxnId, from: SetId },
    Outcome { set: SetId, txn: TxnId, commit: bool },
    Arrive { from: SetId, to: SetId, key: Key, epoch: u32, attempt: Attempt, row: Vec<TxnId> },
    Arrived { from: SetId, key: Key, attempt: Attempt },
    Own { set: SetId, key: Key, attempt: Attempt },
}

/// Counters for one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    pub committed: usize,
    pub over_several_sets: usize,
    pub moves: usize,
    pub elections: usize,
}

struct World {
    rng: ChaCha8Rng,
    now: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, Event>,
    count: u64,
    sets: Vec<ReplicaSet>,
    /// Responses held back until the log is committed, as (replica set, term, log length,
    /// response).
    gated: Vec<(SetId, u32, usize, Event)>,
    clients: BTreeMap<TxnId, Client>,
    begun: TxnId,
    /// The owner of each key according to the ring.
    map: BTreeMap<Key, SetId>,
    /// The time at which each replica set's leader first saw each prepared transaction.
    prepared_since: BTreeMap<(SetId, TxnId), u64>,
    /// The latest attempt to send each bucket, and the time of that attempt.
    sent: BTreeMap<(SetId, Key), (Attempt, u64)>,
    history: History,
    figures: Figures,
    rules: Rules,
}

/// Runs the model for one seed.
///
/// # Errors
///
/// Returns an explanation if the history is not strictly serializable, or if a transaction is still
/// in doubt or a bucket has no owner at the end.
pub fn run(seed: u64, rules: Rules) -> Result<Figures, String> {
    let keys = |set: usize| (0..KEYS).filter(move |key| usize::from(*key) % SETS == set);
    let mut world = World {
        rng: ChaCha8Rng::seed_from_u64(seed),
        now: 0,
        queue: BinaryHeap::new(),
        events: BTreeMap::new(),
        count: 0,
        sets: (0..SETS).map(|id| ReplicaSet::new(id, keys(id), rules)).collect(),
        gated: Vec::new(),
        clients: BTreeMap::new(),
        begun: 0,
        map: (0..KEYS).map(|key| (key, usize::from(key) % SETS)).collect(),
        prepared_since: BTreeMap::new(),
        sent: BTreeMap::new(),
        history: History::new(),
        figures: Figures::default(),
        rules,
    };
    world.plan_faults();
    (0..AT_ONCE).for_each(|_| world.begin_next());
    (0..SETS).for_each(|set| world.after(LOOK, Event::Look(set)));
    while let Some(Reverse((now, number))) = world.queue.pop()
        && now < END
    {
        world.now = now;
        if let Some(event) = world.events.remove(&number) {
            world.step(event);
        }
    }
    world.judge()
}

impl World {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.count += 1;
        self.queue.push(Reverse((self.now + delay, self.count)));
        self.events.insert(self.count, event);
    }

    /// Sends a message over the network. Most messages arrive quickly, some are delayed past the
    /// timeout, and a few are dropped.
    fn send(&mut self, event: Event) {
        if self.now < HEALED_AT && self.below(100) == 0 {
            return;
        }
        let late = if self.below(12) == 0 { self.below(PATIENCE * 2) } else { 0 };
        let delay = 1 + self.below(10) + late;
        self.after(delay, event);
    }

    fn plan_faults(&mut self) {
        for _ in 0..self.below(12) {
            let (at, set) = (self.below(HEALED_AT), self.below(SETS as u64) as usize);
            self.after(at, Event::Elect(set));
        }
        for _ in 0..self.below(60) {
            let (at, to) = (self.below(HEALED_AT), self.below(SETS as u64) as usize);
            let key = self.below(u64::from(KEYS)) as Key;
            self.after(at, Event::Move { key, to });
        }
    }

    /// Sends a leader's response once its log is committed up to `length`.
    fn tell(&mut self, set: SetId, length: usize, event: Event) {
        if self.sets[set].committed >= length || !self.rules.keep(Rule::AnswerCommitted) {
            return self.send(event);
        }
        self.gated.push((set, self.sets[set].term, length, event));
    }

    fn append(&mut self, set: SetId, entry: Entry) -> usize {
        let length = self.sets[set].append(entry);
        self.replicate(set);
        length
    }

    /// Schedules the commit of the current log after a random replication delay.
    fn replicate(&mut self, set: SetId) {
        let (term, length) = (self.sets[set].term, self.sets[set].log.len());
        let delay = 3 + self.below(40);
        self.after(delay, Event::Committed { set, term, length });
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::GoOn(txn) => self.go_on(txn),
            Event::Ask { set, txn, round, term, request, tries } => {
                self.serve(set, (txn, round, term), request, tries);
            }
            Event::Answer { set, txn, round, term, answer } => {
                self.answered(set, (txn, round, term), answer);
            }
            Event::GiveUp { txn, round } => {
                let client = &self.clients[&txn];
                let waits = client.round == round && !client.awaited.is_empty();
                if waits && client.stage != Stage::Ended {
                    self.give_up(txn);
                }
            }
            Event::Committed { set, term, length } => self.committed(set, term, length),
            Event::Elect(set) => {
                self.figures.elections += 1;
                let tail = self.sets[set].log.len() - self.sets[set].committed;
                let kept = self.below(tail as u64 + 1) as usize;
                self.sets[set].elect(kept);
                self.gated.retain(|(of, ..)| *of != set);
                self.prepared_since.retain(|(of, _), _| *of != set);
                self.sent.retain(|(of, _), _| *of != set);
                self.replicate(set);
            }
            Event::Move { key, to } => {
                let from = self.map[&key];
                if from != to && self.sets[from].serves() && self.sets[from].owns(key) {
                    self.append(from, Entry::Leave { key, to });
                    if self.below(4) == 0 {
                        let soon = self.below(100);
                        self.after(soon, Event::Elect(from));
                    }
                }
            }
            Event::Look(set) => {
                if self.sets[set].serves() {
                    self.look_at_transactions(set);
                    self.look_at_buckets(set);
                }
                self.after(LOOK, Event::Look(set));
            }
            Event::AskOutcome { anchor, txn, from } => {
                if self.sets[anchor].serves() {
                    let (commit, length) = self.sets[anchor].outcome(txn);
                    self.replicate(anchor);
                    self.tell(anchor, length, Event::Outcome { set: from, txn, commit });
                }
            }
            Event::Outcome { set, txn, commit } => {
                if self.sets[set].serves() {
                    self.sets[set].end(txn, commit);
                    self.replicate(set);
                }
            }
            Event::Arrive { from, to, key, epoch, attempt, row } => {
                if self.sets[to].serves() {
                    let length = self.append(to, Entry::Arrive { key, epoch, attempt, row });
                    self.tell(to, length, Event::Arrived { from, key, attempt });
                }
            }
            Event::Arrived { from, key, attempt } => {
                let set = &self.sets[from];
                let is_newest =
                    self.sent.get(&(from, key)).is_some_and(|(sent, _)| *sent == attempt);
                let leaves = matches!(set.holdings.get(&key), Some(Holding::Leaving { .. }));
                if set.serves() && is_newest && leaves {
                    // Stop resending while the release is uncommitted, because a new attempt would
                    // make the destination ignore the one being released.
                    self.sent.insert((from, key), (attempt, END));
                    self.append(from, Entry::Given { key, attempt });
                }
            }
            Event::Own { set, key, attempt } => {
                if self.sets[set].serves() {
                    self.append(set, Entry::Own { key, attempt });
                }
            }
        }
    }

    fn committed(&mut self, set: SetId, term: u32, length: usize) {
        if self.sets[set].term != term {
            return;
        }
        self.sets[set].commit(length);
        let committed = self.sets[set].committed;
        let (free, rest) = std::mem::take(&mut self.gated)
            .into_iter()
            .partition(|(of, _, length, _)| *of == set && *length <= committed);
        self.gated = rest;
        let free: Vec<(SetId, u32, usize, Event)> = free;
        free.into_iter().for_each(|(.., event)| self.send(event));
        for key in 0..KEYS {
            if self.sets[set].owns(key) && self.map[&key] != set {
                self.figures.moves += 1;
                self.map.insert(key, set);
            }
        }
    }

    // Replica sets

    fn serve(
        &mut self,
        at: SetId,
        (txn, round, term): (TxnId, u32, Option<u32>),
        request: Request,
        tries: u32,
    ) {
        let set = &mut self.sets[at];
        let of = term.unwrap_or(set.term);
        let done = |length: usize| (length, Answer::Done);
        let served = match &request {
            _ if !set.serves() => Err(Refusal::Wait),
            Request::Read { range } => set
                .read(txn, term, range)
                .map(|(rows, length, is_doubtful)| (length, Answer::Rows { rows, is_doubtful })),
            Request::Keep { key } => set.keep(txn, term, *key).map(|()| done(0)),
            Request::Compare => set.compare(txn, of).map(|()| done(0)),
            Request::CommitAlone => set.commit_alone(txn, of).map(done),
            Request::Prepare { anchor } => set.prepare(txn, of, *anchor).map(done),
            Request::Decide => set.decide(txn).map(done),
            Request::End { commit } => {
                set.end(txn, *commit);
                return self.replicate(at);
            }
        };
        let term_now = set.term;
        self.replicate(at);
        let (length, answer) = match served {
            Ok(served) => served,
            Err(Refusal::Wait) if tries < TRIES => {
                let again = Event::Ask { set: at, txn, round, term, request, tries: tries + 1 };
                return self.after(8, again);
            }
            Err(_) => (0, Answer::Refused),
        };
        self.tell(at, length, Event::Answer { set: at, txn, round, term: term_now, answer });
    }

    /// Asks the primary participant for the outcome of each transaction that has been in doubt for
    /// too long.
    fn look_at_transactions(&mut self, set: SetId) {
        let prepared: Vec<(TxnId, SetId)> =
            self.sets[set].prepared.iter().map(|(txn, of)| (*txn, of.anchor)).collect();
        for (txn, anchor) in prepared {
            let since = *self.prepared_since.entry((set, txn)).or_insert(self.now);
            if self.now < since + ORPHAN_AFTER {
                continue;
            }
            if self.rules.keep(Rule::AskAnchor) {
                self.send(Event::AskOutcome { anchor, txn, from: set });
            } else {
                self.append(set, Entry::End { txn, commit: false });
            }
        }
    }

    /// Advances the outgoing migrations of replica set `from`: sends or resends buckets, cancels
    /// migrations, and notifies the destinations of released buckets.
    fn look_at_buckets(&mut self, from: SetId) {
        for key in 0..KEYS {
            let holding = self.sets[from].holdings.get(&key).copied();
            if !matches!(holding, Some(Holding::Leaving { .. })) {
                self.sent.remove(&(from, key));
            }
            match holding {
                Some(Holding::Leaving { .. }) => {
                    let sent = self.sent.get(&(from, key)).map(|(_, at)| *at);
                    if sent.is_some_and(|at| self.now < at + SEND_PATIENCE) {
                        continue;
                    }
                    if sent.is_some() && self.below(2) == 0 {
                        self.sent.remove(&(from, key));
                        self.append(from, Entry::Stay { key });
                        continue;
                    }
                    let Some((to, epoch, row)) = self.sets[from].departure(key) else { continue };
                    self.sets[from].attempts += 1;
                    let attempt = (self.sets[from].term, self.sets[from].attempts);
                    self.sent.insert((from, key), (attempt, self.now));
                    self.send(Event::Arrive { from, to, key, epoch, attempt, row });
                }
                Some(Holding::Given { to, attempt, .. }) if self.map[&key] == from => {
                    self.send(Event::Own { set: to, key, attempt });
                }
                _ => {}
            }
        }
    }

    // Coordinators

    fn begin_next(&mut self) {
        if self.begun == TRANSACTIONS {
            return;
        }
        self.begun += 1;
        let txn = self.begun;
        let range = |world: &mut World| {
            let first = world.below(u64::from(KEYS)) as Key;
            let last = (first + world.below(3) as Key).min(KEYS - 1);
            (first..=last).collect::<BTreeSet<Key>>()
        };
        let reads: Vec<_> = (0..self.below(3)).map(|_| range(self)).collect();
        let mut writes = BTreeSet::new();
        for _ in 0..self.below(3) + u64::from(reads.is_empty()) {
            writes.insert(self.below(u64::from(KEYS)) as Key);
        }
        let delay = self.below(60);
        let dies_in = (self.below(8) == 0).then(|| 1 + self.below(6) as u32);
        self.add_client(txn, reads, writes.into_iter().collect(), dies_in);
        self.after(delay, Event::GoOn(txn));
    }

    fn add_client(
        &mut self,
        txn: TxnId,
        reads: Vec<BTreeSet<Key>>,
        writes: Vec<Key>,
        dies_in: Option<u32>,
    ) {
        let atom = |number: i64| Atom::from(number);
        let read =
            reads.iter().flatten().map(|key| Step::Read { key: atom((*key).into()), value: None });
        let append = writes
            .iter()
            .map(|key| Step::Append { key: atom((*key).into()), value: atom(txn.into()) });
        let steps: Vec<Step<'_>> = read.chain(append).collect();
        let (time, process) = (self.now as i64, atom(txn.into()));
        let operation = self.history.invoke(process, time, Function::Transaction, &steps);
        let client = Client {
            operation,
            reads,
            writes,
            stage: Stage::Reading(0),
            round: 0,
            awaited: BTreeSet::new(),
            parts: BTreeMap::new(),
            found: BTreeMap::new(),
            dies_in,
        };
        self.clients.insert(txn, client);
    }

    /// Sends a round of requests and starts its timeout, unless the coordinator crashes in this
    /// round.
    fn ask(&mut self, txn: TxnId, asked: Vec<(SetId, Request)>) {
        let Some(client) = self.clients.get_mut(&txn) else { return };
        client.round += 1;
        client.awaited = asked.iter().map(|(set, _)| *set).collect();
        let round = client.round;
        if client.dies_in == Some(round) {
            client.stage = Stage::Ended;
            return self.begin_next();
        }
        let term = |set: &SetId| client.parts.get(set).map(|part| part.term);
        let asked: Vec<Event> = asked
            .into_iter()
            .map(|(set, request)| Event::Ask {
                set,
                txn,
                round,
                term: term(&set),
                request,
                tries: 0,
            })
            .collect();
        asked.into_iter().for_each(|event| self.send(event));
        self.after(PATIENCE, Event::GiveUp { txn, round });
    }

    /// Advances a transaction to its next step, once all responses of the current round have
    /// arrived.
    fn go_on(&mut self, txn: TxnId) {
        let client = &self.clients[&txn];
        let (writers, readers) = (client.writers(), client.readers());
        let is_alone = client.parts.len() == 1;
        let (stage, asked) = match client.stage {
            Stage::Reading(done) if done < client.reads.len() => {
                let range = &client.reads[done];
                let owners: BTreeSet<SetId> = range.iter().map(|key| self.map[key]).collect();
                let read = |set| (set, Request::Read { range: range.clone() });
                (Stage::Reading(done + 1), owners.into_iter().map(read).collect())
            }
            Stage::Reading(_) => return self.next_stage(txn, Stage::Writing(0)),
            Stage::Writing(done) if done < client.writes.len() => {
                let key = client.writes[done];
                (Stage::Writing(done + 1), vec![(self.map[&key], Request::Keep { key })])
            }
            Stage::Writing(_) if is_alone && !writers.is_empty() => {
                (Stage::CommittingAlone, vec![(writers[0], Request::CommitAlone)])
            }
            Stage::Writing(_) if !writers.is_empty() => {
                let anchor = writers[0];
                let prepare =
                    writers.iter().map(|set| (*set, Request::Prepare { anchor })).collect();
                if self.rules.keep(Rule::CompareBehindPrepare) {
                    (Stage::Preparing, prepare)
                } else {
                    // With the rule disabled, validate before preparing.
                    (Stage::Comparing, readers.iter().map(|set| (*set, Request::Compare)).collect())
                }
            }
            Stage::Writing(_) => {
                let part = client.parts.values().next();
                let is_doubtful = part.is_some_and(|part| part.is_doubtful);
                let doubts = is_doubtful && self.rules.keep(Rule::DoubtSnapshots);
                if is_alone && !doubts || !self.rules.keep(Rule::CompareReads) {
                    return self.finish(txn, Outcome::Ok);
                }
                (Stage::Comparing, readers.iter().map(|set| (*set, Request::Compare)).collect())
            }
            Stage::Preparing if self.rules.keep(Rule::CompareBehindPrepare) => {
                let compared =
                    if self.rules.keep(Rule::CompareReads) { readers } else { Vec::new() };
                (Stage::Comparing, compared.iter().map(|set| (*set, Request::Compare)).collect())
            }
            Stage::Comparing if writers.is_empty() => return self.finish(txn, Outcome::Ok),
            Stage::Comparing if !self.rules.keep(Rule::CompareBehindPrepare) => {
                let anchor = writers[0];
                let prepare =
                    writers.iter().map(|set| (*set, Request::Prepare { anchor })).collect();
                (Stage::Preparing, prepare)
            }
            Stage::Preparing | Stage::Comparing => {
                (Stage::Deciding, vec![(writers[0], Request::Decide)])
            }
            Stage::CommittingAlone | Stage::Deciding => return self.finish(txn, Outcome::Ok),
            Stage::Ended => return,
        };
        if let Some(client) = self.clients.get_mut(&txn) {
            client.stage = stage;
        }
        if asked.is_empty() { self.go_on(txn) } else { self.ask(txn, asked) }
    }

    fn next_stage(&mut self, txn: TxnId, stage: Stage) {
        if let Some(client) = self.clients.get_mut(&txn) {
            client.stage = stage;
        }
        self.go_on(txn);
    }

    fn answered(&mut self, set: SetId, (txn, round, term): (TxnId, u32, u32), answer: Answer) {
        let rules = self.rules;
        let Some(client) = self.clients.get_mut(&txn) else { return };
        if client.round != round || client.stage == Stage::Ended || !client.awaited.remove(&set) {
            return;
        }
        let unused = Part { term, has_read: false, has_written: false, is_doubtful: false };
        let part = client.parts.entry(set).or_insert(unused);
        match answer {
            Answer::Refused => return self.finish(txn, Outcome::Fail),
            Answer::Rows { rows, is_doubtful } => {
                part.has_read = true;
                part.is_doubtful = is_doubtful;
                client.found.extend(rows);
            }
            Answer::Done => part.has_written |= matches!(client.stage, Stage::Writing(_)),
        }
        if !client.awaited.is_empty() {
            return;
        }
        if let Stage::Reading(done) = client.stage {
            let range = &client.reads[done - 1];
            if !range.iter().all(|key| client.found.contains_key(key))
                && rules.keep(Rule::CoverRange)
            {
                return self.finish(txn, Outcome::Fail);
            }
        }
        // Sometimes add client think time.
        match self.below(4) {
            0 => {
                let pause = self.below(PATIENCE);
                self.after(pause, Event::GoOn(txn));
            }
            _ => self.go_on(txn),
        }
    }

    /// Handles a request timeout. A commit decision is retried. Otherwise the transaction ends,
    /// with an unknown outcome if it may have committed.
    fn give_up(&mut self, txn: TxnId) {
        match self.clients[&txn].stage {
            Stage::Deciding if self.now < END - 2 * PATIENCE => {
                let anchor = self.clients[&txn].writers()[0];
                self.ask(txn, vec![(anchor, Request::Decide)]);
            }
            Stage::Deciding | Stage::CommittingAlone => self.finish(txn, Outcome::Info),
            _ => self.finish(txn, Outcome::Fail),
        }
    }

    fn finish(&mut self, txn: TxnId, outcome: Outcome) {
        let Some(client) = self.clients.get_mut(&txn) else { return };
        let is_decided = client.stage == Stage::Deciding && outcome == Outcome::Ok;
        client.stage = Stage::Ended;
        let none = Vec::new();
        let lists: Vec<(Key, Vec<Atom>)> = client
            .reads
            .iter()
            .flatten()
            .map(|key| (*key, client.found.get(key).unwrap_or(&none)))
            .map(|(key, row)| (key, row.iter().map(|txn| Atom::from(i64::from(*txn))).collect()))
            .collect();
        let atom = |key: Key| Atom::from(i64::from(key));
        let read = lists.iter().map(|(key, row)| Step::ReadList { key: atom(*key), elements: row });
        let value = Atom::from(i64::from(txn));
        let append = client.writes.iter().map(|key| Step::Append { key: atom(*key), value });
        let steps: Vec<Step<'_>> = read.chain(append).collect();
        self.history.complete(client.operation, self.now as i64, outcome, &steps);
        if outcome == Outcome::Ok {
            self.figures.committed += 1;
            self.figures.over_several_sets += usize::from(client.parts.len() > 1);
        }
        let parts: Vec<SetId> = client.parts.keys().copied().collect();
        let round = client.round + 1;
        client.round = round;
        for set in parts {
            let request = Request::End { commit: is_decided };
            self.send(Event::Ask { set, txn, round, term: None, request, tries: 0 });
        }
        self.begin_next();
    }

    // Final checks

    fn judge(mut self) -> Result<Figures, String> {
        for set in &self.sets {
            if let Some(txn) = set.prepared.keys().next() {
                return Err(format!(
                    "transaction {txn} is still prepared in replica set {}",
                    set.id
                ));
            }
        }
        // Append a read of all keys to the history, so that the final state is checked too.
        let txn = TxnId::MAX;
        let all: BTreeSet<Key> = (0..KEYS).collect();
        self.add_client(txn, vec![all.clone()], Vec::new(), None);
        for key in all {
            let owner = self.sets.iter_mut().find(|set| set.owns(key));
            let Some(owner) = owner else {
                let held: Vec<_> = self.sets.iter().map(|set| set.holdings.get(&key)).collect();
                return Err(format!("bucket {key} has no owner: {held:?}"));
            };
            let row = owner.read(txn, None, &BTreeSet::from([key])).map(|(rows, ..)| rows);
            let rows = row.map_err(|why| format!("bucket {key} cannot be read: {why:?}"))?;
            self.clients.entry(txn).and_modify(|client| client.found.extend(rows));
        }
        self.finish(txn, Outcome::Ok);
        let options = CheckOptions { examples_max: 1, ..CheckOptions::default() };
        let verdict =
            check_list_append(&self.history, &options).map_err(|error| error.to_string())?;
        if verdict.satisfies(Model::StrictSerializable) {
            return Ok(self.figures);
        }
        let worst =
            verdict.anomalies.first().map(|worst| (worst.kind.meaning(), worst.story.join("\n  ")));
        let (meaning, story) = worst.unwrap_or_default();
        Err(format!("{meaning}:\n  {story}"))
    }
}
