//! What this instance may do with the rows it has, in one go: whether it leads them, a write, a look at them for a
//! statement of nobody's session.

use basalt_base::{
    BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId, Term, Timestamp,
    TransactionId, UserId,
};
use basalt_consensus::group::commit_waiters::{Gated, Release};
use basalt_exec::{ExecContext, Memory, Reader, SharedRows, Slice, VirtualRows};
use basalt_expr::regex::Patterns;
use basalt_expr::{EvalContext, SessionValues};
use basalt_runtime::WorkKind;
use basalt_session::Gate;
use basalt_shard::ShardMember;
use basalt_shard::reader::{Coverage, Own, StoreReader};
use basalt_shard::sequences::LeadLost;
use basalt_shard::transactions::lost;
use basalt_shard::txn::ledger::Record;
use basalt_storage::Store;
use basalt_types::{RowWrite, TextStyle};

use crate::errors::starting;
use crate::query::resources::Behind;
use crate::state::State;

impl State {
    /// The replica set that this instance belongs to.
    pub fn own_group(&self) -> GroupId {
        self.shard.as_ref().map_or(GroupId::FIRST, |shard| shard.group.id())
    }

    /// The replica set that has the first rows; or all, if one has.
    pub fn data_group(&self) -> GroupId {
        self.routes.owner(BucketId(1))
    }

    /// Whether this instance leads its replica set, and may answer for the rows that are there: for none while it has no
    /// buckets.
    pub fn leads_rows(&self) -> bool {
        self.serves(self.own_group())
    }

    /// The term in which this instance leads its replica set. A task that has waited compares it with the one in which it
    /// began: there may have been another leader in between.
    ///
    /// # Errors
    /// `40001` where it does not lead.
    pub fn leading_term(&self) -> SqlResult<Term> {
        self.shard.as_ref().and_then(ShardMember::leading).ok_or_else(lost)
    }

    /// Whether this instance leads a replica set, and knows its whole log.
    pub fn serves(&self, group: GroupId) -> bool {
        let serves = self.shard.as_ref().filter(|shard| shard.group.id() == group);
        // What a table is may have changed since.
        self.caught_up && serves.is_some_and(|shard| shard.may_serve(self.now))
    }

    /// Whether a replica set has ended: it had no buckets, and nobody needed its commit decisions, or it was expelled and
    /// stayed away.
    pub fn has_ended(&self, group: GroupId) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.state.has_ended(group))
    }

    /// Whether all buckets there are are served here.
    pub fn owns_all_buckets(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.ledger.owns_all())
    }

    /// Whether the buckets of all these rows are served here.
    pub fn owns_all_of(&self, writes: &[RowWrite]) -> bool {
        let ledger = self.shard.as_ref().map(|shard| &shard.ledger);
        ledger.is_some_and(|ledger| {
            ledger.owns_all() || writes.iter().all(|write| ledger.owns(write.bucket))
        })
    }

    /// Whether a bucket is served here.
    pub fn owns(&self, bucket: BucketId) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.ledger.owns(bucket))
    }

    /// How many buckets this replica set serves, of how many.
    pub fn buckets_served(&self) -> (usize, usize) {
        let (Some(shard), Some(ring)) = (&self.shard, &self.ring) else { return (0, 0) };
        let all = ring.state.default_bucket_count();
        (shard.ledger.owned(all), usize::from(all))
    }

    /// Whether any bucket is served here, that of global tables included.
    pub fn has_buckets(&self) -> bool {
        self.buckets_served().0 > 0 || self.owns(BucketId::GLOBAL)
    }

    /// Whether a bucket is about to leave.
    pub fn moves_buckets(&self) -> bool {
        let leaves = |shard: &ShardMember| shard.ledger.leaving().next().is_some();
        self.moving.begins || self.shard.as_ref().is_some_and(leaves)
    }

    pub fn commit(&mut self, writes: &[RowWrite]) -> SqlResult<LogIndex> {
        let now = self.now;
        self.admit(Store::memory_for(writes))?;
        let Some(shard) = &mut self.shard else { return Err(starting()) };
        let writes = match writes {
            [some @ .., _] if !some.is_empty() && basalt_runtime::canary!(LoseLastRow) => some,
            all => all,
        };
        shard.write(now, writes).map_err(|_| {
            SqlError::new(SqlState::SerializationFailure, "leadership changed during the statement")
                .with_hint("Retry the statement.")
        })
    }

    /// The position a reply waits for that may show everything up to `observed`.
    pub fn unsettled(&self, observed: LogIndex) -> Option<LogIndex> {
        let committed = self.shard.as_ref()?.group.committed();
        let waits = observed > committed && !basalt_runtime::canary!(ReadUncommitted);
        if waits {
            basalt_runtime::sometimes!("read: waits for what it shows");
        }
        waits.then_some(observed)
    }

    pub fn newest_unsettled(&self) -> Option<LogIndex> {
        self.shard.as_ref()?.unsettled()
    }

    /// Whether a transaction is prepared here, and has not ended.
    pub fn has_prepared(&self, id: TransactionId) -> bool {
        self.anchor_of(id).is_some()
    }

    /// The replica set that decides about a transaction, if that is prepared here and has not ended.
    pub fn anchor_of(&self, id: TransactionId) -> Option<GroupId> {
        match self.shard.as_ref()?.ledger.transaction(id)? {
            Record::Prepared(prepared) => Some(prepared.anchor),
            Record::Committed { .. } => None,
        }
    }

    /// Whether this replica set, as the anchor of a transaction, has committed it.
    pub fn has_committed(&self, id: TransactionId) -> bool {
        let record = self.shard.as_ref().and_then(|shard| shard.ledger.transaction(id));
        matches!(record, Some(Record::Committed { .. }))
    }

    pub fn gate_at(&mut self, index: LogIndex, behind: Behind) -> Gate {
        if let Some((at, others, gate)) = &self.workbench.gate
            && (*at, *others) == (index, behind)
            && gate.state() == basalt_session::GateState::Pending
        {
            return gate.clone();
        }
        let gate = Gate::new();
        if let Some(shard) = &mut self.shard {
            shard.gate(index, Box::new(Opens(gate.clone(), behind)));
        }
        self.workbench.gate = Some((index, behind, gate.clone()));
        gate
    }

    /// As [`Sequences::log`](crate::shard::sequences::Sequences::log).
    pub fn log_sequences(&mut self) -> Result<Option<LogIndex>, LeadLost> {
        let (Some(shard), Some(ring)) = (&mut self.shard, &self.ring) else { return Ok(None) };
        self.sequences.get_mut().log(shard, &ring.state, self.now)
    }

    /// As [`Sequences::show`](crate::shard::sequences::Sequences::show).
    pub fn show_sequences(&mut self, tables: &[TableId]) -> SqlResult<()> {
        let (Some(shard), Some(ring)) = (&mut self.shard, &self.ring) else { return Ok(()) };
        self.sequences.get_mut().show(shard, &ring.state, self.now, tables)
    }

    /// Runs `body` over the newest rows, with what a transaction has written over them, for a statement of no session.
    pub fn with_rows<T>(
        &self,
        own: Option<Own<'_>>,
        coverage: Coverage,
        body: impl FnOnce(&ExecContext<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let (Some(shard), Some(ring)) = (&self.shard, &self.ring) else {
            return Err(SqlError::internal("no local store is available to this statement"));
        };
        let reader = StoreReader::new(Some(shard), &ring.state, UserId(0), &[], Timestamp::MAX);
        let reader = reader.within(own).covering(coverage);
        let memory = Memory::new(self.config.limits.statement_memory, &self.workbench.memory);
        self.with_reader(&reader, &memory, &Slice::endless(), body)
    }

    /// Runs `body` over what a reader gives, for a statement of no session.
    pub fn with_reader<T>(
        &self,
        reader: &dyn Reader,
        memory: &Memory,
        slice: &Slice,
        body: impl FnOnce(&ExecContext<'_>) -> T,
    ) -> T {
        let now = self.now.wall.since_2000();
        let session = SessionValues {
            current_user: "".into(),
            session_user: "".into(),
            database: "".into(),
            version: "".into(),
            backend_pid: 0,
            style: TextStyle::default(),
        };
        let eval = EvalContext {
            params: &[],
            failures: &[],
            transaction_time: now,
            statement_time: now,
            session: &session,
            rng: &self.workbench.rng,
            catalog: None,
            work: slice.work(),
            patterns: &Patterns::default(),
            case_operand: None,
        };
        let shared = &SharedRows::new();
        let virtuals = &VirtualRows::default();
        body(&ExecContext { reader, eval, memory, slice, shared, virtuals, instrumentation: None })
    }

    /// Counts what a slice has done as work of this turn.
    pub fn looked_at(&self, slice: &Slice) {
        self.looked_at_rows(slice.looked_at());
        self.work.add(WorkKind::Evaluate, slice.work().spent() as usize);
    }

    /// Counts rows that were looked at in this turn.
    pub fn looked_at_rows(&self, rows: usize) {
        self.slices.looked_at.set(self.slices.looked_at.get() + rows);
        self.work.add(WorkKind::Scan, rows);
    }
}

/// Opens a session's gate.
struct Opens(Gate, Behind);

impl Gated for Opens {
    fn doubt(&self) {
        self.0.doubt();
    }

    fn release(self: Box<Self>, release: Release) {
        match release {
            Release::Committed => self.0.open(),
            Release::Undone => self.0.undo(),
            Release::Lost if self.1 == Behind::Sight => self.0.undo(),
            Release::Lost => self.0.lose(),
        }
    }
}
