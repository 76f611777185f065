//! The model's simulator: the event queue, the network, fault injection and the coordinator state
//! machine. All times are in abstract ticks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use basalt_jepsen::history::{Atom, Function, History, Outcome, Step};
use basalt_jepsen::{CheckOptions, Model, check_list_append};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

use crate::client::{Client, Participant, Request, Response, Share, TxnPhase};
use crate::follower::{Follower, ReadIndex};
use crate::replica_set::{
    Attempt, BucketState, Entry, MigrationPhase, Part, Rejection, ReplicaSet,
};
use crate::{GLOBAL_KEY, Key, Rule, Rules, SetId, TxnId};

const SETS: usize = 3;
/// The number of keys that are not global.
const KEYS: Key = GLOBAL_KEY;
/// The number of transactions per run. At most `CONCURRENCY` of them are active at a time.
const TRANSACTIONS: TxnId = 60;
const CONCURRENCY: TxnId = 5;
/// The difference between the ID of a transaction and that of the query on followers that follows
/// it.
const FOLLOWER_QUERIES: TxnId = 1_000;
/// How long a coordinator waits for a round of responses.
const REQUEST_TIMEOUT: u64 = 400;
/// How long a transaction stays prepared before the participant asks the primary for its outcome.
const IN_DOUBT_TIMEOUT: u64 = 250;
const POLL_INTERVAL: u64 = 20;
/// How long the source of a migration tries before it abandons the attempt.
const MIGRATION_TIMEOUT: u64 = 300;
/// The time at which faults stop. All transactions and migrations must then finish before `END`.
const HEALED_AT: u64 = 6_000;
const END: u64 = 12_000;
/// The maximum number of retries for a request that has to wait.
const RETRIES_MAX: u32 = 30;

#[derive(Clone, Debug)]
enum Event {
    Advance(TxnId),
    Request { set: SetId, txn: TxnId, round: u32, term: Option<u32>, request: Request, tries: u32 },
    OnFollower(FollowerCall),
    Response { set: SetId, txn: TxnId, round: u32, term: u32, answer: Response },
    Timeout { txn: TxnId, round: u32 },
    Committed { set: SetId, term: u32, length: usize },
    Elect(SetId),
    Move { key: Key, to: SetId },
    Poll(SetId),
    QueryOutcome { primary: SetId, txn: TxnId, from: SetId },
    Outcome { set: SetId, txn: TxnId, commit: bool },
    QueryVote { set: SetId, txn: TxnId, primary: SetId },
    Vote { primary: SetId, txn: TxnId, from: SetId, is_final: bool },
    Arrive { to: SetId, part: Part },
    Arrived { to: SetId, index: usize, part: Part },
    Inquire { from: SetId, to: SetId, key: Key, attempt: Attempt },
    Abandoned { set: SetId, key: Key, attempt: Attempt },
    Own { set: SetId, key: Key, attempt: Attempt },
}

/// A request on a follower of the replica set `set`, which has obtained the read index `index`.
#[derive(Clone, Debug)]
struct FollowerCall {
    set: SetId,
    txn: TxnId,
    round: u32,
    request: Request,
    index: ReadIndex,
    tries: u32,
}

/// Counters for one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunStats {
    pub committed: usize,
    pub distributed: usize,
    pub in_one_round: usize,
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
    /// One follower of each replica set.
    followers: Vec<Follower>,
    /// Responses held back until the log is committed, as (replica set, term, log length,
    /// response).
    held_responses: Vec<(SetId, u32, usize, Event)>,
    clients: BTreeMap<TxnId, Client>,
    started: TxnId,
    /// The owner of each key according to the ring.
    owners: BTreeMap<Key, SetId>,
    /// The time at which each replica set's leader first saw each prepared transaction.
    prepared_since: BTreeMap<(SetId, TxnId), u64>,
    /// The final votes that primaries have collected for transactions in doubt.
    final_votes: BTreeSet<(TxnId, SetId)>,
    history: History,
    stats: RunStats,
    rules: Rules,
    /// The highest key that transactions use, which may be the global one.
    last_key: Key,
    has_follower_queries: bool,
}

/// Runs the model for one seed.
///
/// # Errors
///
/// Returns an explanation if the history is not strictly serializable, or if a transaction is still
/// in doubt or a bucket has no owner at the end.
pub fn run(seed: u64, rules: Rules) -> Result<RunStats, String> {
    let keys = |set: usize| (0..KEYS).filter(move |key| usize::from(*key) % SETS == set);
    let new_set = |id| ReplicaSet::new(id, keys(id).chain([GLOBAL_KEY]), rules);
    // The global key and the queries on followers make other races rarer, so a run without a rule
    // has them only if that rule concerns them.
    let (has_global_key, has_follower_queries) = match rules.without {
        Some(rule) => (rule.concerns_global_key(), rule.concerns_followers()),
        None => (seed % 4 >= 2, seed % 2 == 1),
    };
    let mut world = World {
        rng: ChaCha8Rng::seed_from_u64(seed),
        now: 0,
        queue: BinaryHeap::new(),
        events: BTreeMap::new(),
        count: 0,
        sets: (0..SETS).map(new_set).collect(),
        followers: (0..SETS).map(|id| Follower::new(new_set(id), rules)).collect(),
        held_responses: Vec::new(),
        clients: BTreeMap::new(),
        started: 0,
        owners: (0..KEYS).map(|key| (key, usize::from(key) % SETS)).collect(),
        prepared_since: BTreeMap::new(),
        final_votes: BTreeSet::new(),
        history: History::new(),
        stats: RunStats::default(),
        rules,
        last_key: if has_global_key { GLOBAL_KEY } else { KEYS - 1 },
        has_follower_queries,
    };
    world.plan_faults();
    (0..CONCURRENCY).for_each(|_| world.begin_next());
    (0..SETS).for_each(|set| world.schedule(POLL_INTERVAL, Event::Poll(set)));
    while let Some(Reverse((now, number))) = world.queue.pop()
        && now < END
    {
        world.now = now;
        if let Some(event) = world.events.remove(&number) {
            world.step(event);
        }
    }
    world.check()
}

impl World {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn schedule(&mut self, delay: u64, event: Event) {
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
        let late = if self.below(12) == 0 { self.below(REQUEST_TIMEOUT * 2) } else { 0 };
        let delay = 1 + self.below(10) + late;
        self.schedule(delay, event);
    }

    fn plan_faults(&mut self) {
        for _ in 0..self.below(12) {
            let (at, set) = (self.below(HEALED_AT), self.below(SETS as u64) as usize);
            self.schedule(at, Event::Elect(set));
        }
        for _ in 0..self.below(60) {
            let (at, to) = (self.below(HEALED_AT), self.below(SETS as u64) as usize);
            let key = self.below(u64::from(KEYS)) as Key;
            self.schedule(at, Event::Move { key, to });
        }
    }

    /// Sends the response `event` from the leader of `set` once the first `length` entries of its
    /// log are committed.
    fn respond(&mut self, set: SetId, length: usize, event: Event) {
        if self.sets[set].committed >= length || !self.rules.is_enabled(Rule::RespondAfterCommit) {
            return self.send(event);
        }
        self.held_responses.push((set, self.sets[set].term, length, event));
    }

    fn append(&mut self, set: SetId, entry: Entry) -> usize {
        let length = self.sets[set].append(entry);
        self.replicate(set);
        length
    }

    /// Schedules the commit of the current log after a random replication delay.
    fn replicate(&mut self, set: SetId) {
        let (term, length) = (self.sets[set].term, self.sets[set].log.len());
        // One slow log lets whole transactions on other replica sets overtake its prepare entries.
        let is_slow = self.has_follower_queries && set == 0;
        // A primary can ask for an uncommitted vote only if that log is slower than its timeout.
        let is_stalled = self.rules.without == Some(Rule::DurableAnswers) && set == SETS - 1;
        let lag = if is_stalled { IN_DOUBT_TIMEOUT + 50 } else { 0 };
        let delay = 3 + self.below(40) + if is_slow { 120 } else { lag };
        self.schedule(delay, Event::Committed { set, term, length });
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Advance(txn) => self.advance(txn),
            Event::Request { set, txn, round, request, .. }
                if self.clients[&txn].reads_from_followers =>
            {
                if let Some(index) = self.followers[set].read_index(&self.sets[set], &request) {
                    let call = FollowerCall { set, txn, round, request, index, tries: 0 };
                    self.send(Event::OnFollower(call));
                }
            }
            Event::OnFollower(call) => self.serve_on_follower(call),
            Event::Request { set, txn, round, term, request, tries } => {
                self.serve(set, txn, round, term, request, tries);
            }
            Event::Response { set, txn, round, term, answer: response } => {
                self.on_response(set, txn, round, term, response);
            }
            Event::Timeout { txn, round } => {
                let client = &self.clients[&txn];
                let waits = client.round == round && !client.awaited.is_empty();
                if waits && client.phase != TxnPhase::Ended {
                    self.on_timeout(txn);
                }
            }
            Event::Committed { set, term, length } => self.committed(set, term, length),
            Event::Elect(set) => {
                self.stats.elections += 1;
                let tail = self.sets[set].log.len() - self.sets[set].committed;
                let retained = self.below(tail as u64 + 1) as usize;
                self.sets[set].elect(retained);
                self.held_responses.retain(|(of, ..)| *of != set);
                let lost = &self.sets[set].prepared;
                self.final_votes.retain(|(txn, _)| !lost.contains_key(txn));
                self.prepared_since.retain(|(of, _), _| *of != set);
                self.replicate(set);
            }
            Event::Move { key, to } => {
                let from = self.owners[&key];
                let deadline = self.now + MIGRATION_TIMEOUT;
                if from != to
                    && let Some(part) = self.sets[from].begin_migration(key, to, deadline)
                {
                    self.send(Event::Arrive { to, part });
                    if self.below(4) == 0 {
                        let soon = self.below(200);
                        self.schedule(soon, Event::Elect(from));
                    }
                }
            }
            Event::Poll(set) => {
                if self.has_follower_queries && self.below(8) == 0 {
                    self.followers[set].apply(&self.sets[set], self.sets[set].committed);
                }
                if self.sets[set].is_serving() {
                    self.resolve_in_doubt(set);
                    self.advance_migrations(set);
                }
                self.schedule(POLL_INTERVAL, Event::Poll(set));
            }
            Event::QueryVote { set, txn, primary } => {
                if self.sets[set].is_serving() {
                    let (is_final, length) = self.sets[set].report_vote(txn);
                    self.respond(set, length, Event::Vote { primary, txn, from: set, is_final });
                    let needs_election =
                        |rule| matches!(rule, Rule::DurableAnswers | Rule::BindToTerm);
                    let is_aimed = self.rules.without.is_none_or(needs_election);
                    if is_aimed && self.now < HEALED_AT && self.below(3) == 0 {
                        self.schedule(1, Event::Elect(set));
                    }
                }
            }
            Event::Vote { primary, txn, from, is_final } => {
                if !self.sets[primary].is_serving() {
                    return;
                }
                self.final_votes.extend(is_final.then_some((txn, from)));
                if !is_final || self.missing_votes(primary, txn).is_empty() {
                    self.sets[primary].end(txn, is_final);
                    self.replicate(primary);
                }
            }
            Event::QueryOutcome { primary, txn, from } => {
                let missing = self.missing_votes(primary, txn);
                if !missing.is_empty() && self.rules.is_enabled(Rule::AskForVotes) {
                    for set in missing {
                        self.send(Event::QueryVote { set, txn, primary });
                    }
                } else if self.sets[primary].is_serving() {
                    let (commit, length) = self.sets[primary].outcome(txn);
                    self.replicate(primary);
                    self.respond(primary, length, Event::Outcome { set: from, txn, commit });
                }
            }
            Event::Outcome { set, txn, commit } => {
                if self.sets[set].is_serving() {
                    self.sets[set].end(txn, commit);
                    self.replicate(set);
                }
            }
            Event::Arrive { to, part } => {
                if self.sets[to].is_serving() {
                    let length = self.append(to, Entry::Arrive(part.clone()));
                    self.respond(to, length, Event::Arrived { to, index: length - 1, part });
                }
            }
            Event::Arrived { to, index, part } => {
                if self.sets[to].has_accepted(index) {
                    self.part_acknowledged(&part);
                }
            }
            Event::Inquire { from, to, key, attempt } => {
                if self.sets[from].has_abandoned(key, attempt) {
                    self.send(Event::Abandoned { set: to, key, attempt });
                }
            }
            Event::Abandoned { set, key, attempt } => {
                if self.sets[set].is_serving() {
                    self.append(set, Entry::Discard { key, attempt });
                }
            }
            Event::Own { set, key, attempt } => {
                if self.sets[set].is_serving() {
                    self.append(set, Entry::Own { key, attempt });
                }
            }
        }
    }

    /// Returns the other participants of `txn` whose votes its `primary` lacks, if its own is
    /// final.
    fn missing_votes(&self, primary: SetId, txn: TxnId) -> Vec<SetId> {
        let writers = self.sets[primary].prepared.get(&txn).into_iter().flat_map(|of| &of.writers);
        let is_missing = |set: &SetId| *set != primary && !self.final_votes.contains(&(txn, *set));
        writers.copied().filter(is_missing).collect()
    }

    fn committed(&mut self, set: SetId, term: u32, length: usize) {
        if self.sets[set].term != term {
            return;
        }
        self.sets[set].commit(length);
        let committed = self.sets[set].committed;
        let (free, rest) = std::mem::take(&mut self.held_responses)
            .into_iter()
            .partition(|(of, _, length, _)| *of == set && *length <= committed);
        self.held_responses = rest;
        let free: Vec<(SetId, u32, usize, Event)> = free;
        free.into_iter().for_each(|(.., event)| self.send(event));
        for key in 0..KEYS {
            if self.sets[set].owns(key) && self.owners[&key] != set {
                self.stats.moves += 1;
                self.owners.insert(key, set);
            }
        }
    }

    // Replica sets

    fn serve(
        &mut self,
        at: SetId,
        txn: TxnId,
        round: u32,
        term: Option<u32>,
        request: Request,
        tries: u32,
    ) {
        let set = &mut self.sets[at];
        let of = term.unwrap_or(set.term);
        let done = |length: usize| (length, Response::Done);
        let vote = |(length, is_final): (usize, bool)| {
            if is_final { (length, Response::FinalVote(BTreeMap::new())) } else { done(length) }
        };
        let served = match &request {
            _ if !set.is_serving() => Err(Rejection::Wait),
            Request::Read { range } => {
                set.read(txn, term, range).map(|(rows, length, needs_validation)| {
                    (length, Response::Rows { rows, is_doubtful: needs_validation })
                })
            }
            Request::BufferWrite { key } => set.buffer_write(txn, term, *key).map(|()| done(0)),
            Request::Validate => set.validate(txn, of).map(|()| done(0)),
            Request::CommitOnePhase => set.commit_one_phase(txn, of).map(done),
            Request::Prepare { primary, writers } => {
                set.prepare(txn, of, *primary, writers).map(vote)
            }
            Request::WriteAndPrepare { share, writers } => set
                .write_and_prepare(txn, of, share, writers)
                .map(|(length, rows)| (length, Response::FinalVote(rows))),
            Request::Decide => set.decide(txn).map(done),
            Request::End { commit } => {
                set.end(txn, *commit);
                return self.replicate(at);
            }
        };
        let term_now = set.term;
        self.replicate(at);
        // Only an election while another participant has yet to vote can lose a shared lock.
        if self.rules.without.is_none_or(|rule| rule == Rule::LogSharedLocks)
            && matches!(&served, Ok((_, Response::FinalVote(rows))) if !rows.is_empty())
            && self.now < HEALED_AT
            && self.below(3) == 0
        {
            self.schedule(50, Event::Elect(at));
        }
        let (length, response) = match served {
            Ok(served) => served,
            Err(Rejection::Wait) if tries < RETRIES_MAX => {
                let again = Event::Request { set: at, txn, round, term, request, tries: tries + 1 };
                return self.schedule(8, again);
            }
            Err(_) => (0, Response::Rejected),
        };
        self.respond(
            at,
            length,
            Event::Response { set: at, txn, round, term: term_now, answer: response },
        );
    }

    fn serve_on_follower(&mut self, call: FollowerCall) {
        let FollowerCall { set, txn, round, index, tries, .. } = call;
        let (follower, leader) = (&mut self.followers[set], &self.sets[set]);
        let answer = match follower.serve(leader, index, txn, &call.request) {
            Ok(answer) => answer,
            Err(Rejection::Wait) if tries < RETRIES_MAX => {
                follower.apply(leader, leader.committed);
                return self
                    .schedule(8, Event::OnFollower(FollowerCall { tries: tries + 1, ..call }));
            }
            Err(_) => Response::Rejected,
        };
        self.send(Event::Response { set, txn, round, term: 0, answer });
    }

    /// Asks the primary participant for the outcome of each transaction that has been in doubt for
    /// too long.
    fn resolve_in_doubt(&mut self, set: SetId) {
        let prepared: Vec<(TxnId, SetId)> =
            self.sets[set].prepared.iter().map(|(txn, of)| (*txn, of.primary)).collect();
        for (txn, primary) in prepared {
            let since = *self.prepared_since.entry((set, txn)).or_insert(self.now);
            if self.now < since + IN_DOUBT_TIMEOUT {
                continue;
            }
            if self.rules.is_enabled(Rule::AskPrimary) {
                self.send(Event::QueryOutcome { primary, txn, from: set });
            } else {
                self.append(set, Entry::End { txn, commit: false });
            }
        }
    }

    /// Advances the migrations of replica set `set`: freezes copied buckets, abandons late
    /// attempts, notifies the destinations of released buckets, and inquires about staged copies.
    fn advance_migrations(&mut self, set: SetId) {
        let now = self.now;
        self.sets[set]
            .outbound
            .retain(|_, out| now < out.deadline || out.phase == MigrationPhase::Releasing);
        for key in 0..KEYS {
            if let Some(part) = self.sets[set].freeze(key) {
                self.send(Event::Arrive { to: self.sets[set].outbound[&key].to, part });
            }
            match self.sets[set].buckets.get(&key).copied() {
                Some(BucketState::Released { to, attempt, .. }) if self.owners[&key] == set => {
                    self.send(Event::Own { set: to, key, attempt });
                }
                Some(BucketState::Arriving { from, attempt, parts: 1.., .. }) => {
                    self.send(Event::Inquire { from, to: set, key, attempt });
                }
                _ => {}
            }
        }
    }

    /// Continues a migration on its source, which has learned that the destination has `part`.
    fn part_acknowledged(&mut self, part: &Part) {
        let Part { from, key, attempt, is_last, .. } = *part;
        let outbound = self.sets[from].outbound.get_mut(&key);
        let Some(outbound) = outbound.filter(|outbound| outbound.attempt == attempt) else {
            return;
        };
        outbound.phase = if is_last { MigrationPhase::Releasing } else { MigrationPhase::Copied };
        if is_last {
            let to = outbound.to;
            self.append(from, Entry::Released { key, to, attempt });
        }
    }

    // Coordinators

    fn begin_next(&mut self) {
        if self.started == TRANSACTIONS {
            return;
        }
        self.started += 1;
        let txn = self.started;
        let reads: Vec<_> = (0..self.below(3)).map(|_| self.random_range()).collect();
        let mut writes = BTreeSet::new();
        for _ in 0..self.below(3) + u64::from(reads.is_empty()) {
            writes.insert(self.below(u64::from(self.last_key) + 1) as Key);
        }
        let delay = self.below(60);
        let dies_in = (self.below(8) == 0).then(|| 1 + self.below(6) as u32);
        self.add_client(txn, reads, writes.into_iter().collect(), dies_in);
        self.schedule(delay, Event::Advance(txn));
    }

    fn random_range(&mut self) -> BTreeSet<Key> {
        let first = self.below(u64::from(self.last_key) + 1) as Key;
        let last = (first + self.below(3) as Key).min(self.last_key);
        (first..=last).collect()
    }

    /// Starts a query on followers right after the transaction `after` has ended.
    fn begin_follower_query(&mut self, after: TxnId) {
        let (txn, range) = (after + FOLLOWER_QUERIES, self.random_range());
        self.add_client(txn, vec![range], Vec::new(), None);
        self.clients.entry(txn).and_modify(|client| client.reads_from_followers = true);
        self.advance(txn);
    }

    /// Returns the requests that read `range` for `txn`. The global key is read from one copy.
    fn read_requests(&self, txn: TxnId, range: &BTreeSet<Key>) -> Vec<(SetId, Request)> {
        let copy = txn as usize % SETS;
        let sets = range.iter().map(|key| self.owners.get(key).copied().unwrap_or(copy));
        let read = |set| {
            let keys = range.iter().copied().filter(|key| *key != GLOBAL_KEY || set == copy);
            (set, Request::Read { range: keys.collect() })
        };
        sets.collect::<BTreeSet<SetId>>().into_iter().map(read).collect()
    }

    /// Returns the requests that buffer a write to `key`.
    fn write_requests(&self, key: Key) -> Vec<(SetId, Request)> {
        let copies = SETS - usize::from(!self.rules.is_enabled(Rule::WriteAllCopies));
        let sets = self.owners.get(&key).map_or(0..copies, |owner| *owner..owner + 1);
        sets.map(|set| (set, Request::BufferWrite { key })).collect()
    }

    /// Returns the keys that `txn` writes and reads on each replica set.
    fn shares(&self, txn: TxnId) -> BTreeMap<SetId, Share> {
        let (client, mut shares) = (&self.clients[&txn], BTreeMap::<SetId, Share>::new());
        for key in &client.writes {
            for (set, _) in self.write_requests(*key) {
                shares.entry(set).or_default().writes.push(*key);
            }
        }
        for key in client.reads.iter().flatten() {
            let set = self.owners.get(key).copied().unwrap_or(txn as usize % SETS);
            shares.entry(set).or_default().locked_reads.insert(*key);
        }
        shares
    }

    /// Makes the owners of the keys that `txn` uses its participants in their current terms, and
    /// returns their only requests.
    fn write_and_prepare_requests(&mut self, txn: TxnId) -> Vec<(SetId, Request)> {
        let shares = self.shares(txn);
        let writers: Vec<SetId> = shares.keys().copied().collect();
        let client = self.clients.get_mut(&txn).expect("the transaction has begun");
        for set in &writers {
            let term = self.sets[*set].term;
            let participant = Participant { term, has_written: true, ..Participant::default() };
            client.participants.insert(*set, participant);
        }
        let request = |share| Request::WriteAndPrepare { share, writers: writers.clone() };
        shares.into_iter().map(|(set, share)| (set, request(share))).collect()
    }

    fn add_client(
        &mut self,
        txn: TxnId,
        reads: Vec<BTreeSet<Key>>,
        writes: Vec<Key>,
        crash_round: Option<u32>,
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
        // Like the global key, final votes make the races of other rules rarer.
        let tries_one_round =
            self.rules.without.map_or(!txn.is_multiple_of(3), Rule::concerns_final_votes);
        let locks_reads = !writes.is_empty()
            && self
                .rules
                .without
                .map_or(txn.is_multiple_of(4), |rule| rule == Rule::LogSharedLocks);
        let prepares_with_writes = tries_one_round
            && (reads.is_empty() || locks_reads)
            && self.rules.without.map_or(txn.is_multiple_of(2), Rule::concerns_first_requests);
        let client = Client {
            operation,
            reads,
            writes,
            phase: TxnPhase::Reading(0),
            round: 0,
            awaited: BTreeSet::new(),
            participants: BTreeMap::new(),
            rows_read: BTreeMap::new(),
            crash_round,
            defers_primary: txn.is_multiple_of(2) && !tries_one_round,
            tries_one_round,
            prepares_with_writes,
            reads_from_followers: false,
        };
        self.clients.insert(txn, client);
    }

    /// Sends a round of requests and starts its timeout, unless the coordinator crashes in this
    /// round.
    fn send_round(&mut self, txn: TxnId, requests: Vec<(SetId, Request)>) {
        let Some(client) = self.clients.get_mut(&txn) else { return };
        client.round += 1;
        client.awaited = requests.iter().map(|(set, _)| *set).collect();
        let round = client.round;
        if client.crash_round == Some(round) {
            client.phase = TxnPhase::Ended;
            return self.begin_next();
        }
        let term = |set: &SetId| client.participants.get(set).map(|part| part.term);
        let requests: Vec<Event> = requests
            .into_iter()
            .map(|(set, request)| Event::Request {
                set,
                txn,
                round,
                term: term(&set),
                request,
                tries: 0,
            })
            .collect();
        requests.into_iter().for_each(|event| self.send(event));
        self.schedule(REQUEST_TIMEOUT, Event::Timeout { txn, round });
    }

    /// Advances a transaction to its next step, once all responses of the current round have
    /// arrived.
    fn advance(&mut self, txn: TxnId) {
        let client = &self.clients[&txn];
        let (writers, readers) = (client.writers(), client.readers());
        let is_single_set = client.participants.len() == 1;
        let (stage, requests) = match client.phase {
            TxnPhase::Reading(0) if client.prepares_with_writes && self.shares(txn).len() > 1 => {
                (TxnPhase::Preparing, self.write_and_prepare_requests(txn))
            }
            TxnPhase::Reading(done) if done < client.reads.len() => {
                (TxnPhase::Reading(done + 1), self.read_requests(txn, &client.reads[done]))
            }
            TxnPhase::Reading(_) => return self.enter_phase(txn, TxnPhase::Writing(0)),
            TxnPhase::Writing(done) if done < client.writes.len() => {
                (TxnPhase::Writing(done + 1), self.write_requests(client.writes[done]))
            }
            TxnPhase::Writing(_) if is_single_set && !writers.is_empty() => {
                (TxnPhase::CommittingOnePhase, vec![(writers[0], Request::CommitOnePhase)])
            }
            TxnPhase::Writing(_) if !writers.is_empty() => {
                let primary = writers[0];
                let offered = if client.offers_one_round() { writers.clone() } else { Vec::new() };
                let request = Request::Prepare { primary, writers: offered };
                let prepare =
                    |sets: &[SetId]| sets.iter().map(|set| (*set, request.clone())).collect();
                if !self.rules.is_enabled(Rule::ValidateAfterPrepare) {
                    // With the rule disabled, validate before preparing.
                    (
                        TxnPhase::Validating,
                        readers.iter().map(|set| (*set, Request::Validate)).collect(),
                    )
                } else if client.defers_primary {
                    (TxnPhase::PreparingOthers, prepare(&writers[1..]))
                } else {
                    (TxnPhase::Preparing, prepare(&writers))
                }
            }
            TxnPhase::PreparingOthers => {
                let request = Request::Prepare { primary: writers[0], writers: Vec::new() };
                (TxnPhase::Preparing, vec![(writers[0], request)])
            }
            TxnPhase::Preparing if client.participants.values().all(|of| of.has_final_vote) => {
                self.stats.in_one_round += 1;
                return self.finish(txn, Outcome::Ok);
            }
            TxnPhase::Writing(_) => {
                let part = client.participants.values().next();
                let needs_validation = part.is_some_and(|part| part.needs_validation);
                let must_validate =
                    needs_validation && self.rules.is_enabled(Rule::ValidateInDoubtSnapshots);
                if is_single_set && !must_validate || !self.rules.is_enabled(Rule::ValidateReads) {
                    return self.finish(txn, Outcome::Ok);
                }
                (
                    TxnPhase::Validating,
                    readers.iter().map(|set| (*set, Request::Validate)).collect(),
                )
            }
            TxnPhase::Preparing if self.rules.is_enabled(Rule::ValidateAfterPrepare) => {
                let mut validated =
                    if self.rules.is_enabled(Rule::ValidateReads) { readers } else { Vec::new() };
                if client.defers_primary || !self.rules.is_enabled(Rule::PrimaryPreparesLast) {
                    validated.retain(|set| *set != writers[0]);
                }
                (
                    TxnPhase::Validating,
                    validated.iter().map(|set| (*set, Request::Validate)).collect(),
                )
            }
            TxnPhase::Validating if writers.is_empty() => return self.finish(txn, Outcome::Ok),
            TxnPhase::Validating if !self.rules.is_enabled(Rule::ValidateAfterPrepare) => {
                let request = Request::Prepare { primary: writers[0], writers: Vec::new() };
                let prepare = writers.iter().map(|set| (*set, request.clone())).collect();
                (TxnPhase::Preparing, prepare)
            }
            TxnPhase::Preparing | TxnPhase::Validating => {
                (TxnPhase::Deciding, vec![(writers[0], Request::Decide)])
            }
            TxnPhase::CommittingOnePhase | TxnPhase::Deciding => {
                return self.finish(txn, Outcome::Ok);
            }
            TxnPhase::Ended => return,
        };
        if let Some(client) = self.clients.get_mut(&txn) {
            client.phase = stage;
        }
        if requests.is_empty() { self.advance(txn) } else { self.send_round(txn, requests) }
    }

    fn enter_phase(&mut self, txn: TxnId, stage: TxnPhase) {
        if let Some(client) = self.clients.get_mut(&txn) {
            client.phase = stage;
        }
        self.advance(txn);
    }

    fn on_response(&mut self, set: SetId, txn: TxnId, round: u32, term: u32, response: Response) {
        let rules = self.rules;
        let Some(client) = self.clients.get_mut(&txn) else { return };
        if client.round != round || client.phase == TxnPhase::Ended || !client.awaited.remove(&set)
        {
            return;
        }
        let unused = Participant { term, ..Participant::default() };
        let part = client.participants.entry(set).or_insert(unused);
        match response {
            Response::Rejected => return self.finish(txn, Outcome::Fail),
            Response::Rows { rows, is_doubtful: needs_validation } => {
                part.has_read = true;
                part.needs_validation = needs_validation;
                client.rows_read.extend(rows);
            }
            Response::FinalVote(rows) => {
                part.has_final_vote = true;
                client.rows_read.extend(rows);
            }
            Response::Done => part.has_written |= matches!(client.phase, TxnPhase::Writing(_)),
        }
        if !client.awaited.is_empty() {
            return;
        }
        if let TxnPhase::Reading(done) = client.phase {
            let range = &client.reads[done - 1];
            if !range.iter().all(|key| client.rows_read.contains_key(key))
                && rules.is_enabled(Rule::CoverRange)
            {
                return self.finish(txn, Outcome::Fail);
            }
        }
        // Sometimes add client think time.
        match self.below(4) {
            0 => {
                let pause = self.below(REQUEST_TIMEOUT);
                self.schedule(pause, Event::Advance(txn));
            }
            _ => self.advance(txn),
        }
    }

    /// Handles a request timeout. A commit decision is retried. Otherwise the transaction ends,
    /// with an unknown outcome if it may have committed.
    fn on_timeout(&mut self, txn: TxnId) {
        match self.clients[&txn].phase {
            TxnPhase::Deciding if self.now < END - 2 * REQUEST_TIMEOUT => {
                let primary = self.clients[&txn].writers()[0];
                self.send_round(txn, vec![(primary, Request::Decide)]);
            }
            TxnPhase::Deciding | TxnPhase::CommittingOnePhase => self.finish(txn, Outcome::Info),
            TxnPhase::Preparing
                if self.clients[&txn].offers_one_round()
                    && self.rules.is_enabled(Rule::WaitForLostVotes) =>
            {
                self.finish(txn, Outcome::Info);
            }
            _ => self.finish(txn, Outcome::Fail),
        }
    }

    fn finish(&mut self, txn: TxnId, outcome: Outcome) {
        let Some(client) = self.clients.get_mut(&txn) else { return };
        let is_prepared = matches!(client.phase, TxnPhase::Preparing | TxnPhase::Deciding);
        let is_decided = is_prepared && outcome == Outcome::Ok;
        client.phase = TxnPhase::Ended;
        let none = Vec::new();
        let lists: Vec<(Key, Vec<Atom>)> = client
            .reads
            .iter()
            .flatten()
            .map(|key| (*key, client.rows_read.get(key).unwrap_or(&none)))
            .map(|(key, row)| (key, row.iter().map(|txn| Atom::from(i64::from(*txn))).collect()))
            .collect();
        let atom = |key: Key| Atom::from(i64::from(key));
        let read = lists.iter().map(|(key, row)| Step::ReadList { key: atom(*key), elements: row });
        let value = Atom::from(i64::from(txn));
        let append = client.writes.iter().map(|key| Step::Append { key: atom(*key), value });
        let steps: Vec<Step<'_>> = read.chain(append).collect();
        self.history.complete(client.operation, self.now as i64, outcome, &steps);
        if outcome == Outcome::Ok {
            self.stats.committed += 1;
            self.stats.distributed += usize::from(client.participants.len() > 1);
        }
        if txn > TRANSACTIONS {
            return;
        }
        let parts: Vec<SetId> = client.participants.keys().copied().collect();
        let may_be_committed = outcome == Outcome::Info && client.offers_one_round();
        let round = client.round + 1;
        client.round = round;
        for set in parts.into_iter().filter(|_| !may_be_committed) {
            let request = Request::End { commit: is_decided };
            self.send(Event::Request { set, txn, round, term: None, request, tries: 0 });
        }
        if self.has_follower_queries {
            self.begin_follower_query(txn);
        }
        self.begin_next();
    }

    // Final checks

    fn check(mut self) -> Result<RunStats, String> {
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
        let all: BTreeSet<Key> = (0..=GLOBAL_KEY).collect();
        self.add_client(txn, vec![all.clone()], Vec::new(), None);
        for key in all {
            let owner = self.sets.iter_mut().find(|set| set.owns(key));
            let Some(owner) = owner else {
                let held: Vec<_> = self.sets.iter().map(|set| set.buckets.get(&key)).collect();
                return Err(format!("bucket {key} has no owner: {held:?}"));
            };
            let row = owner.read(txn, None, &BTreeSet::from([key])).map(|(rows, ..)| rows);
            let rows = row.map_err(|reason| format!("bucket {key} cannot be read: {reason:?}"))?;
            self.clients.entry(txn).and_modify(|client| client.rows_read.extend(rows));
        }
        self.finish(txn, Outcome::Ok);
        let options = CheckOptions { examples_max: 1, ..CheckOptions::default() };
        let verdict =
            check_list_append(&self.history, &options).map_err(|error| error.to_string())?;
        if verdict.satisfies(Model::StrictSerializable) {
            return Ok(self.stats);
        }
        let worst = verdict
            .anomalies
            .first()
            .map(|worst| (worst.kind.description(), worst.explanation.join("\n  ")));
        let (meaning, story) = worst.unwrap_or_default();
        Err(format!("{meaning}:\n  {story}"))
    }
}
