//! The task of a mirror, which loads its rows and then synchronizes it whenever a read waits.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, Term, Wire, format};
use basalt_consensus::group::Group;
use basalt_consensus::raft::{Entry, EntryKind, RecoveredLog};
use basalt_runtime::{Mono, Resolver};
use basalt_shard::ShardReplica;
use basalt_storage::Store;
use basalt_storage::snapshot::SnapshotLoad;
use bytes::Bytes;

use super::limits::{load_min, retire, room};
use crate::context::replicas::mirror::{Mirror, MirrorPhase};
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::foundations::phase::Phase;
use crate::services::rpc::client::{call_follower, call_leader_once};
use crate::services::wait;
use crate::statements::follower::message::{
    HoldRenewal, MirrorEntries, MirrorId, MirrorIndex, MirrorRequest, MirrorSnapshot, ReadIndex,
};

/// The interval between synchronizations while no read waits for one.
const IDLE_INTERVAL: Duration = Duration::from_millis(20);

/// The interval between renewals of the holds, and thus the usual age of the newest.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// The longest interval between two requests to the source, which forgets a silent mirror.
const CONTACT_INTERVAL: Duration = Duration::from_millis(500);

/// The number of fetches and turns after which the reads no longer wait for a synchronization.
const ROUNDS_MAX: u32 = 8;

/// The delay before a new mirror after a failure. It doubles with each further one.
const BACKOFF: Duration = Duration::from_millis(250);
const DOUBLINGS_MAX: u32 = 8;

/// The lifetime from which the end of a mirror does not count as one more failure in a row.
const STABLE_TIME: Duration = Duration::from_secs(60);

/// The reason that a mirror ends, for the log.
type Ended = String;

/// The task's own state of its mirror.
struct MirrorTask<'a> {
    instance: &'a InstanceHandle,
    id: MirrorId,
    group: GroupId,
    source: InstanceId,
    /// The leader's term in the latest response. The holds are valid only in that term.
    term: Term,
    next_renewal: Mono,
    /// The time at which the source needs a request even if the mirror lacks no entry.
    next_contact: Mono,
}

/// Builds the mirror `id` of `group` from the replica on `source`, and maintains it to its end.
pub async fn run(instance: InstanceHandle, id: MirrorId, group: GroupId, source: InstanceId) {
    let began = instance.borrow().env.now.mono;
    let (term, next_renewal, next_contact) = (Term(0), began, began);
    let mut task =
        MirrorTask { instance: &instance, id, group, source, term, next_renewal, next_contact };
    match task.load().await {
        Ok(()) => {
            tracing::info!(%group, "built a mirror: this instance now serves its sessions' reads");
            let Err(reason) = task.follow().await;
            tracing::info!(%group, reason, "dropped the mirror: reads go to the leader");
        }
        Err(reason) => tracing::debug!(%group, reason, "could not build a mirror"),
    }
    {
        let state = &mut *instance.borrow_mut();
        retire(state, MirrorPhase::Retired);
        let is_eager = load_min(state) == Some(0);
        let (now, demand) = (state.env.now.mono, &mut state.followers.demand);
        if now.since(began) >= STABLE_TIME || is_eager {
            demand.failures = 0;
        }
        demand.not_before = now + BACKOFF * (1 << demand.failures.min(DOUBLINGS_MAX));
        (demand.failures, demand.trend) = (demand.failures + 1, Duration::ZERO);
    }
    task.close().await;
    let readers = &mut instance.borrow_mut().followers.mirror;
    readers.id = None;
    readers.holds.clear();
}

impl MirrorTask<'_> {
    fn request(&self, request: MirrorRequest) -> RequestKind {
        RequestKind::Mirror { group: self.group, mirror: self.id, request: Box::new(request) }
    }

    async fn call_source<T: Wire>(&self, request: MirrorRequest) -> Result<T, Ended> {
        let response = call_follower(self.instance, self.source, self.group, self.request(request));
        decode(response.await.ok_or("its source does not respond")?)
    }

    /// Calls `change` with the replica of the mirror, unless that has left `phase`.
    fn with_replica<T>(
        &self,
        phase: MirrorPhase,
        change: impl FnOnce(&mut ShardReplica) -> T,
    ) -> Result<T, Ended> {
        let state = &mut *self.instance.borrow_mut();
        match &mut state.replicas.mirror {
            _ if state.env.phase != Phase::Running => Err("the instance is stopping".into()),
            Some(mirror) if mirror.phase == phase => Ok(change(&mut mirror.replica)),
            _ => Err("its load has ended, or its memory is needed".into()),
        }
    }

    /// Copies the rows of the source, one chunk per turn.
    async fn load(&self) -> Result<(), Ended> {
        let bytes_max = room(&self.instance.borrow());
        let snapshot: MirrorSnapshot = self.call_source(MirrorRequest::Open { bytes_max }).await?;
        let mut load = SnapshotLoad::start(&snapshot.first_chunk).map_err(describe)?;
        let rows = {
            let state = &mut *self.instance.borrow_mut();
            let replica = empty_replica(state, &load, snapshot);
            let mirror = Box::new(Mirror { replica, phase: MirrorPhase::Loading });
            assert!(state.replicas.mirror.replace(mirror).is_none(), "there are two mirrors");
            state.env.config.limits.slice_rows.max(1)
        };
        while let Some(chunk) = self.call_source::<Option<Bytes>>(MirrorRequest::Chunk).await? {
            if !chunk.is_empty() {
                let add = |replica: &mut ShardReplica| load.chunk(&mut replica.store, &chunk);
                self.with_replica(MirrorPhase::Loading, add)?.map_err(describe)?;
            }
            // Sorting all index entries at the end would be faster, but take twice their memory.
            let compact =
                |replica: &mut ShardReplica| load.compact_indexes(&mut replica.store, rows);
            while !self.with_replica(MirrorPhase::Loading, compact)? {
                wait::next_turn(self.instance).await;
            }
        }
        while !self.with_replica(MirrorPhase::Loading, |replica| {
            load.fill_indexes(&mut replica.store, rows)
        })? {
            wait::next_turn(self.instance).await;
        }
        self.with_replica(MirrorPhase::Loading, |replica| load.finish(&mut replica.store))?;
        basalt_runtime::sometimes!("mirror: built");
        let state = &mut *self.instance.borrow_mut();
        state.replicas.mirror.as_mut().expect("it was loading").phase = MirrorPhase::Following;
        state.env.collector.metrics.mirrors_built += 1;
        state.followers.demand.trend = Duration::ZERO;
        Ok(())
    }

    /// Keeps the mirror current until it ends.
    async fn follow(&mut self) -> Result<std::convert::Infallible, Ended> {
        loop {
            let (number, mut batch) = {
                let followers = &mut self.instance.borrow_mut().followers;
                (
                    followers.read_indexes.take_number(),
                    std::mem::take(&mut followers.mirror.waiters),
                )
            };
            // Dropping the batch after a failure wakes its statements too.
            let is_current = self.synchronize(number, &mut batch).await?;
            self.release(batch);
            let idle = {
                let state = &mut *self.instance.borrow_mut();
                let readers = &mut state.followers.mirror;
                if !is_current || !readers.waiters.is_empty() {
                    continue;
                }
                let (woken, waker) = state.env.spawner.completion();
                readers.idle = Some((waker, state.env.now.mono + IDLE_INTERVAL));
                woken
            };
            idle.await;
        }
    }

    /// Wakes the statements of `batch`. Several of them run only in the next turn, so that the
    /// request for the next batch is on its way while they do.
    fn release(&self, batch: Vec<Resolver<()>>) {
        let wake_all = |batch: Vec<Resolver<()>>| {
            for waiter in batch {
                waiter.resolve(());
            }
        };
        if batch.len() <= 1 {
            return wake_all(batch);
        }
        let env = &mut self.instance.borrow_mut().env;
        let next_turn = env.sleep_until(env.now.mono);
        env.spawner.spawn(async move {
            next_turn.await;
            wake_all(batch);
        });
    }

    /// Sends the waiting statements, among them those of `batch`, to the leader.
    fn stop_serving(&self, batch: &mut Vec<Resolver<()>>) {
        let readers = &mut self.instance.borrow_mut().followers.mirror;
        readers.waiters.append(batch);
        readers.stop_serving();
    }

    /// Brings the mirror up to a new read index, as the request `number`, for which the statements
    /// of `batch` wait. Returns `false` if the mirror lags, so that the next one should follow at
    /// once.
    async fn synchronize(
        &mut self,
        number: u64,
        batch: &mut Vec<Resolver<()>>,
    ) -> Result<bool, Ended> {
        let after = self.with_replica(MirrorPhase::Following, |replica| replica.last_queued())?;
        let Some(MirrorIndex { read_index, is_blocked, settled, mut entries, .. }) =
            self.ask_leader(Some(after)).await?
        else {
            basalt_runtime::sometimes!("mirror: has no leader");
            self.stop_serving(batch);
            return Ok(true);
        };
        let now = self.instance.borrow().env.now.mono;
        if now >= self.next_contact && entries.is_empty() {
            self.next_contact = now + CONTACT_INTERVAL;
            entries =
                self.call_source(MirrorRequest::Entries { after, wanted: read_index }).await?;
        }
        let mut rounds = 0;
        while let Some(after) = self.apply(std::mem::take(&mut entries), read_index)? {
            rounds += 1;
            if rounds == ROUNDS_MAX {
                basalt_runtime::sometimes!("mirror: lags");
                self.stop_serving(batch);
            }
            let work =
                |replica: &mut ShardReplica| (replica.applied < after, replica.has_backlog());
            match self.with_replica(MirrorPhase::Following, work)? {
                (true, true) => wait::next_turn(self.instance).await,
                (true, false) => {
                    // The next entry waits for an index build.
                    rounds = rounds.max(ROUNDS_MAX);
                    self.stop_serving(batch);
                    wait::pause(self.instance).await;
                }
                (false, _) => {
                    let request = MirrorRequest::Entries { after, wanted: read_index };
                    entries = self.call_source(request).await?;
                    if entries.is_empty() && rounds >= ROUNDS_MAX {
                        return Err("its source lags behind the leader".into());
                    }
                }
            }
        }
        let is_current = rounds < ROUNDS_MAX;
        if is_current && !is_blocked {
            let readers = &mut self.instance.borrow_mut().followers.mirror;
            (readers.confirmed, readers.settled, readers.is_serving) = (number, settled, true);
        } else {
            self.stop_serving(batch);
        }
        Ok(is_current)
    }

    /// Queues `entries`, and applies one turn's share of the queue. Returns the index of the last
    /// queued entry, or `None` once the mirror has reached `wanted`.
    fn apply(&self, entries: MirrorEntries, wanted: ReadIndex) -> Result<Option<LogIndex>, Ended> {
        if !entries.iter().all(|(_, data)| ShardReplica::can_mirror(data)) {
            basalt_runtime::sometimes!("mirror: dropped before an entry that it cannot apply");
            return Err("buckets are moving, or a transaction is too large for memory".into());
        }
        self.with_replica(MirrorPhase::Following, |replica| {
            let entry = |((term, data), index)| Entry {
                index: LogIndex(index),
                term: Term(term),
                kind: EntryKind::Normal,
                data,
            };
            let indexes = replica.last_queued().0 + 1..;
            replica.enqueue_committed(entries.into_iter().zip(indexes).map(entry).collect());
            replica.advance();
            (replica.applied < wanted.index).then(|| replica.last_queued())
        })
    }

    /// Asks the leader for a read index, and renews the holds if that is due. If the leader is also
    /// the source, it adds the entries that follow `after`. Returns `None` if no leader responds.
    async fn ask_leader(&mut self, after: Option<LogIndex>) -> Result<Option<MirrorIndex>, Ended> {
        let (request, deadline) = {
            let state = &mut *self.instance.borrow_mut();
            let is_source =
                state.rpc.presumed_leader(&state.replicas, self.group) == Some(self.source);
            let holds = self.renewal(state);
            if let Some(HoldRenewal { kept, .. }) = &holds {
                // No transaction may open under a hold that the leader is about to release.
                state.followers.mirror.holds.retain(|hold| kept.contains(hold));
            }
            if is_source {
                self.next_contact = state.env.now.mono + CONTACT_INTERVAL;
            }
            let deadline = state.env.now.mono + state.env.config.times.group.election_timeout();
            let watched = state.followers.mirror.watched.clone();
            (MirrorRequest::Index { after: after.filter(|_| is_source), holds, watched }, deadline)
        };
        let outcome = call_leader_once(self.instance, self.group, self.request(request), deadline);
        let mut index: MirrorIndex = match outcome.await {
            RpcOutcome::Response(ResponseKind::NotLeader(_)) => return Ok(None),
            RpcOutcome::Response(response) => decode(response)?,
            RpcOutcome::NotExecuted | RpcOutcome::Unknown => return Ok(None),
        };
        let state = &mut *self.instance.borrow_mut();
        // No query runs until this instance has the definitions that the leader has.
        state.replicas.catalog_clock.observe(index.read_index.catalog);
        if std::mem::replace(&mut self.term, index.read_index.term) != self.term {
            state.followers.mirror.holds.clear();
        }
        if let Some(holds) = index.holds.take() {
            state.followers.mirror.holds = holds;
            self.next_renewal = state.env.now.mono + RENEWAL_INTERVAL;
        }
        Ok(Some(index))
    }

    /// Returns the holds that the mirror needs, or `None` if the leader's can stay as they are.
    fn renewal(&self, state: &State) -> Option<HoldRenewal> {
        let (now, readers) = (state.env.now.mono, &state.followers.mirror);
        let mirror = state.replicas.following_mirror().filter(|_| now < readers.wants_holds_until);
        let lacks_hold = |mirror: &ShardReplica| {
            readers.holds.last().is_none_or(|newest| *newest < mirror.schema_changed_at)
        };
        let is_due = now >= self.next_renewal && !readers.holds.is_empty();
        if !is_due && !mirror.is_some_and(lacks_hold) {
            return None;
        }
        let mut kept = Vec::from_iter(readers.transactions.values().map(|open| open.reads.hold));
        if let Some(mirror) = mirror {
            // Transactions can open under these holds while the request is on its way.
            let usable = readers.usable_hold(mirror).unwrap_or(mirror.applied);
            kept.extend(readers.holds.iter().filter(|hold| **hold >= usable));
        }
        kept.sort_unstable();
        kept.dedup();
        Some(HoldRenewal { kept, wants_new: mirror.is_some() })
    }

    /// Releases the source, and then the holds once no transaction needs them.
    async fn close(&mut self) {
        let _: Result<bool, Ended> = self.call_source(MirrorRequest::Close).await;
        loop {
            let (is_last, is_running) = {
                let state = self.instance.borrow();
                let is_running = matches!(state.env.phase, Phase::Running | Phase::ShuttingDown);
                (state.followers.mirror.transactions.is_empty(), is_running)
            };
            if !is_running || self.instance.borrow().followers.mirror.holds.is_empty() {
                return;
            }
            self.next_renewal = Mono(0);
            // A leader that misses the last request releases the holds after a timeout.
            if self.ask_leader(None).await.is_err() || is_last {
                return;
            }
            wait::pause_for(self.instance, RENEWAL_INTERVAL).await;
        }
    }
}

/// Returns a mirror with the tables and the state of `snapshot`, whose rows `load` is to add.
fn empty_replica(state: &State, load: &SnapshotLoad, snapshot: MirrorSnapshot) -> ShardReplica {
    let (env, meta) = (&state.env, load.meta());
    let mut store = Store::with_work(&env.work);
    for table in snapshot.tables {
        store.create_table(table);
    }
    let (times, log) =
        (env.config.times.group, RecoveredLog::new(Default::default(), Default::default()));
    let group = Group::new(meta.group, env.instance_id(), times, 0, env.now.mono, false, log);
    let index_rows = env.config.limits.slice_rows;
    ShardReplica::new(group, store, meta.index, meta.term, snapshot.state, index_rows).into_mirror()
}

/// Returns the result in the `response` of the source or of the leader.
fn decode<T: Wire>(response: ResponseKind) -> Result<T, Ended> {
    match response {
        ResponseKind::Payload(payload) => {
            format::decode(payload, "mirror response").map_err(describe)
        }
        ResponseKind::Failed(error) => Err(describe(error)),
        _ => Err("the response is of an unexpected kind".into()),
    }
}

fn describe(error: impl std::fmt::Display) -> Ended {
    error.to_string()
}
