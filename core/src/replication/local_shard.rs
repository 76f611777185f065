//! Synchronous access to the local shard: leadership and bucket ownership checks, commits, and
//! reads for internal statements.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_base::{
    BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, Term, TransactionId,
};
use basalt_consensus::group::commit_waiters::{CommitWaiter, EntryOutcome};
use basalt_exec::{CteRows, ExecContext, Memory, Reader, Slice, VirtualRows};
use basalt_expr::regex::RegexCache;
use basalt_expr::{EvalContext, SessionValues};
use basalt_runtime::{Rng, WorkKind};
use basalt_session::CommitBarrier;
use basalt_shard::ShardReplica;
use basalt_shard::feed::WriteHistory;
use basalt_shard::sequences::LeadershipLost;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::ledger::TwoPhaseRecord;
use basalt_shard::txn::receipts::Receipt;
use basalt_storage::Store;
use basalt_types::{FormatSettings, RowWrite};

use crate::errors::starting;
use crate::query::shared_resources::WaitReason;
use crate::state::State;
use crate::txn::leader_state::LeaderState;

impl State {
    /// Returns the replica set that this instance belongs to.
    pub fn own_group(&self) -> GroupId {
        self.shard.as_ref().map_or(GroupId::FIRST, |shard| shard.group.id())
    }

    /// Returns the replica set that owns bucket 1, which in a cluster with one replica set has all
    /// the data.
    pub fn data_group(&self) -> GroupId {
        self.bucket_map.owner(BucketId(1))
    }

    /// Returns whether this instance may serve reads and writes as the leader of its replica set,
    /// even if that owns no buckets.
    pub fn is_shard_leader(&self) -> bool {
        self.serves_group(self.own_group())
    }

    /// Returns the term in which this instance leads its replica set. A task compares the term
    /// before and after a wait, to detect an intervening leader.
    ///
    /// # Errors
    /// `40001` if this instance is not the leader.
    pub fn leading_term(&self) -> SqlResult<Term> {
        self.shard.as_ref().and_then(ShardReplica::leader_term).ok_or_else(transaction_lost)
    }

    /// Returns the state of the current term, if this instance leads its replica set.
    pub fn current_leader_state(&self) -> Option<&LeaderState> {
        self.leader.get(self.shard.as_ref()?.leader_term()?)
    }

    /// Returns the state of the current term, if this instance leads its replica set. A task that
    /// continues earlier work after a wait must use [`State::leader_state_in`] instead.
    pub fn current_leader_state_mut(&mut self) -> Option<&mut LeaderState> {
        self.leader.get_mut(self.shard.as_ref()?.leader_term()?)
    }

    /// Returns the state of `term`, or `None` once this instance no longer leads its replica set in
    /// that term.
    pub fn leader_state_in(&mut self, term: Term) -> Option<&mut LeaderState> {
        self.shard.as_ref()?.leader_term().filter(|current| *current == term)?;
        self.leader.get_mut(term)
    }

    /// Returns whether this instance may serve requests as the leader of the replica set `group`:
    /// it holds the lease, has applied the log, and has caught up with the ring.
    pub fn serves_group(&self, group: GroupId) -> bool {
        let serves = self.shard.as_ref().filter(|shard| shard.group.id() == group);
        // A stale catalog may have outdated table definitions.
        self.membership.caught_up && serves.is_some_and(|shard| shard.may_serve(self.now))
    }

    /// Returns whether the replica set `group` has been removed from the cluster, either after it
    /// was drained and delivered its commit decisions, or because it stayed unreachable after being
    /// expelled.
    pub fn is_group_removed(&self, group: GroupId) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.state.is_replicaset_expelled(group))
    }

    /// Returns whether this replica set owns every bucket of every tier.
    pub fn owns_all_buckets(&self) -> bool {
        let (Some(shard), Some(ring)) = (&self.shard, &self.ring) else { return false };
        let ledger = &shard.ledger;
        ledger.owns_all()
            || ledger.owns(BucketId::GLOBAL)
                && ring.state.assigned_buckets().all(|tier| ledger.owns_tier(tier))
    }

    /// Returns whether this replica set owns the buckets of all `writes`.
    pub fn owns_all_of(&self, writes: &[RowWrite]) -> bool {
        let ledger = self.shard.as_ref().map(|shard| &shard.ledger);
        ledger.is_some_and(|ledger| {
            ledger.owns_all() || writes.iter().all(|write| ledger.owns(write.bucket))
        })
    }

    /// Returns whether this replica set owns `bucket`.
    pub fn owns(&self, bucket: BucketId) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.ledger.owns(bucket))
    }

    /// Returns the number of buckets of sharded tables that this replica set owns.
    pub fn owned_bucket_count(&self) -> usize {
        let (Some(shard), Some(ring)) = (&self.shard, &self.ring) else { return 0 };
        shard.ledger.owned_count(ring.state.buckets_in_tier_of(shard.group.id()))
    }

    /// Estimates the bytes in the whole cluster of `table`, or only of its `index`. The replica's
    /// buckets serve as a sample of a sharded table. If it has none, the last published size is
    /// used.
    pub fn estimate_size(
        &self,
        table: basalt_base::TableId,
        index: Option<basalt_base::IndexId>,
    ) -> u64 {
        let Some(shard) = &self.shard else { return 0 };
        let bytes = index.map_or_else(
            || shard.store.table_size(table),
            |index| shard.store.index_size(table, index),
        );
        let Some(def) = shard.store.table(table).filter(|def| !def.is_global()) else {
            return bytes;
        };
        let owned = shard.ledger.owned_count(def.buckets());
        if owned == 0 {
            return self.analyze.sizes.get(&(table, index)).copied().unwrap_or(0);
        }
        bytes.saturating_mul(u64::from(def.buckets().count())) / owned as u64
    }

    /// Returns the ratio of the rows of `table` in the cluster to those on this replica, or `None`
    /// if the replica stores none of them.
    pub fn scale_of(&self, table: &basalt_types::schema::TableDef) -> Option<f64> {
        let shard = self.shard.as_ref().filter(|_| table.has_rows())?;
        if table.is_global() {
            return shard.ledger.owns(BucketId::GLOBAL).then_some(1.0);
        }
        let owned = shard.ledger.owned_count(table.buckets());
        (owned > 0).then(|| f64::from(table.buckets().count()) / owned as f64)
    }

    /// Returns the name of this instance's tier.
    pub fn own_tier(&self) -> &str {
        let tier = self.ring.as_ref().and_then(|ring| ring.state.tier_of(self.own_group()));
        tier.map_or(&self.config.tier, |tier| &tier.name)
    }

    /// Returns whether this replica set owns any bucket, including the bucket of global tables.
    pub fn has_buckets(&self) -> bool {
        self.owned_bucket_count() > 0 || self.owns(BucketId::GLOBAL)
    }

    /// Appends `writes` to the log as one entry, applies them, and returns the entry's index. The
    /// caller must wait for that index to commit before it acknowledges the writes. `receipt` is
    /// set if another instance forwarded them.
    ///
    /// # Errors
    /// `53200` if there is not enough memory, or `40001` if leadership was lost.
    pub fn commit(
        &mut self,
        writes: &[RowWrite],
        history: &WriteHistory,
        receipt: Option<&Receipt>,
    ) -> SqlResult<LogIndex> {
        let now = self.now;
        self.admit(Store::memory_for(writes))?;
        self.check_disk_space(writes)?;
        let Some(shard) = &mut self.shard else { return Err(starting()) };
        let writes = match writes {
            [some @ .., _] if !some.is_empty() && basalt_runtime::canary!(LoseLastRow) => some,
            total => total,
        };
        let proposed = match receipt {
            Some(receipt) => shard.commit_forwarded(now, receipt, Some(writes), history),
            None => shard.write(now, writes, history),
        };
        proposed.map_err(|_| {
            SqlError::new(SqlState::SerializationFailure, "leadership changed during the statement")
                .with_hint("Retry the statement.")
        })
    }

    /// Returns `observed` if that log index is not committed yet. A response that reflects the log
    /// up to `observed` must wait for it to commit.
    pub fn uncommitted_index(&self, observed: LogIndex) -> Option<LogIndex> {
        let committed = self.shard.as_ref()?.group.committed();
        let waits = observed > committed;
        if waits {
            basalt_runtime::sometimes!("read: waits for observed writes to commit");
        }
        waits.then_some(observed)
    }

    /// Returns the log index that a response must wait for to cover all applied but uncommitted
    /// writes, or `None` if there are none.
    pub fn last_uncommitted_index(&self) -> Option<LogIndex> {
        self.shard.as_ref()?.uncommitted_index()
    }

    /// Returns whether a recovery has found that transaction `id` committed.
    pub fn is_recovered_commit(&self, id: TransactionId) -> bool {
        let cluster = self.ring.as_ref().and_then(|ring| ring.state.cluster.as_ref());
        cluster.is_some_and(|cluster| cluster.recovered_commits.contains(&id))
    }

    /// Returns whether transaction `id` is prepared on this replica set and still undecided here.
    pub fn has_prepared(&self, id: TransactionId) -> bool {
        self.primary_of(id).is_some()
    }

    /// Returns the primary participant of transaction `id`, if the transaction is prepared on this
    /// replica set.
    pub fn primary_of(&self, id: TransactionId) -> Option<GroupId> {
        match self.shard.as_ref()?.ledger.transaction(id)? {
            TwoPhaseRecord::Prepared(prepared) => Some(prepared.primary),
            TwoPhaseRecord::Committed { .. } => None,
        }
    }

    /// Returns whether this replica set has a record of the commit of transaction `id`, as its
    /// primary participant always does at first.
    pub fn has_committed(&self, id: TransactionId) -> bool {
        let record = self.shard.as_ref().and_then(|shard| shard.ledger.transaction(id));
        matches!(record, Some(TwoPhaseRecord::Committed { .. }))
    }

    /// Returns a [`CommitBarrier`] that opens when the log is committed up to `index`. Consecutive
    /// calls with the same arguments share one.
    pub fn commit_barrier_at(&mut self, index: LogIndex, reason: WaitReason) -> CommitBarrier {
        if let Some((at, cached_reason, gate)) = &self.query.resources.last_barrier
            && (*at, *cached_reason) == (index, reason)
            && gate.state() == basalt_session::BarrierState::Pending
        {
            return gate.clone();
        }
        let gate = CommitBarrier::new();
        if let Some(shard) = &mut self.shard {
            shard.add_commit_waiter(index, Box::new(BarrierWaiter(gate.clone(), reason)));
        }
        self.query.resources.last_barrier = Some((index, reason, gate.clone()));
        gate
    }

    /// Appends the sequence advances that have not been logged yet to the replica set's log.
    /// Returns the index of the new entry, or `None` if no entry was appended.
    pub fn log_sequences(&mut self) -> Result<Option<LogIndex>, LeadershipLost> {
        let Some(shard) = &mut self.shard else { return Ok(None) };
        self.query.sequences.get_mut().log(shard, self.now)
    }

    /// Logs the exact current value of each sequence among `tables`, so that a query that reads the
    /// sequence as a table sees that value.
    pub fn show_sequences(&mut self, tables: &[TableId]) -> SqlResult<()> {
        let Some(shard) = &mut self.shard else { return Ok(()) };
        self.query.sequences.get_mut().log_exact_values(shard, self.now, tables)
    }

    /// Returns the context for an internal statement that starts now.
    pub fn internal_context(&self) -> InternalContext {
        InternalContext { time: self.now.wall.since_2000(), rng: self.query.resources.rng.clone() }
    }

    /// Charges the work done in `slice` to the current turn.
    pub fn charge_slice(&self, slice: &Slice) {
        self.charge_rows(slice.rows_charged());
        self.charge_steps(slice.work().spent());
    }

    /// Charges `steps` of expression evaluation or planning to the current turn. They count toward
    /// its rows, so that further statements are deferred after a costly one.
    pub fn charge_steps(&self, steps: u64) {
        self.query.scheduler.count_steps(steps);
        self.work.add(WorkKind::Evaluate, steps as usize);
    }

    /// Charges `rows` scanned rows to the current turn.
    pub fn charge_rows(&self, rows: usize) {
        self.query.scheduler.rows_this_turn.set(self.query.scheduler.rows_this_turn.get() + rows);
        self.work.add(WorkKind::Scan, rows);
    }
}

/// The context of an internal statement, which has no session. It does not borrow the instance's
/// state, so the statement may wait.
pub struct InternalContext {
    /// The statement timestamp, in microseconds since 2000-01-01 UTC.
    time: i64,
    rng: Rc<RefCell<Rng>>,
}

impl InternalContext {
    /// Runs `body` with an execution context that reads from `reader`.
    pub fn with_reader<T>(
        &self,
        reader: &dyn Reader,
        memory: &Memory,
        slice: &Slice,
        body: impl FnOnce(&ExecContext<'_>) -> T,
    ) -> T {
        let session = SessionValues {
            current_user: "".into(),
            session_user: "".into(),
            database: "".into(),
            version: "".into(),
            backend_pid: 0,
            style: FormatSettings::default(),
            style_changes: Default::default(),
        };
        let eval = EvalContext {
            params: &[],
            param_failures: &[],
            transaction_time: self.time,
            statement_time: self.time,
            session: &session,
            rng: &self.rng,
            catalog: None,
            budget: slice.work(),
            regex_cache: &RegexCache::default(),
            case_operand: None,
        };
        let cte_rows = &CteRows::default();
        let virtual_cache = &VirtualRows::default();
        body(&ExecContext {
            reader,
            eval,
            memory,
            slice,
            cte_rows,
            virtual_cache,
            instrumentation: None,
            kept_tables: None,
            interleaving: None,
            hosted: None,
        })
    }
}

/// A commit waiter that releases a session's held-back output.
struct BarrierWaiter(CommitBarrier, WaitReason);

impl CommitWaiter for BarrierWaiter {
    fn mark_in_doubt(&self) {
        self.0.mark_in_doubt();
    }

    fn release(self: Box<Self>, release: EntryOutcome) {
        match release {
            EntryOutcome::Committed => self.0.open(),
            EntryOutcome::Overwritten => self.0.abort(),
            EntryOutcome::Unknown if self.1 == WaitReason::Read => self.0.abort(),
            EntryOutcome::Unknown => self.0.mark_unknown(),
        }
    }
}
