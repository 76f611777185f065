//! Turns the merged feed into transactions on tables.
//!
//! For logical decoding, the changes of a transaction are returned in the order of their
//! [positions](basalt_shard::feed::ChangePosition). Its changes of the catalog are applied between
//! them, so each row comes with the definitions and the publications that its statement saw:
//!
//! ```text
//!   ring            2: ALTER TABLE                 4: TRUNCATE
//!   replica set A   1: insert     3: delete ─┐                   5: insert
//!   replica set B                 3: insert ─┴─ one update of the primary key
//! ```
//! A table rewrite is omitted, as in PostgreSQL, and so are the updates of an index build. Its rows
//! are either fills, or buffered writes that precede all statements, when their storage belongs to
//! no table yet. The writes that precede a rewrite, a truncation or a drop in its transaction are
//! committed to the storage that it discards, so the feed has them.
//!
//! A backup gets the catalog as of the commit, and then only the net effect on each row.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use basalt_base::{BucketId, GroupId, SqlResult, TableId, Timestamp, TransactionId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::ddl::import::is_local_schema;
use basalt_cluster::catalog_history::CatalogChange;
use basalt_cluster::draft_registry::{ResolvedChange, TruncateOptions};
use basalt_shard::feed::{FeedRecord, HIDDEN_RANK, Previous, RowChange, StagedChanges};
use basalt_types::RowWrite;
use basalt_types::schema::{RelationKind, TableDef, TableRef};

use super::change_merge::{ChangeMerge, RecordedChange};
use super::merge::{Committed, Merge, Pace, ReadSlot, is_temporary};
use super::position::{Position, group_end};
use super::sent_limit::{SentLimit, start_stamp};
use super::slots::{IfActive, SlotClient, with_ring};
use super::span::Span;
use super::state::Lease;
use crate::context::state::InstanceHandle;
use crate::services::wait;

/// The changes that a reader returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedScope {
    /// The rows of ordinary tables, in an order that PostgreSQL can apply, and those with which
    /// materialized views are created.
    Tables,
    /// Everything that the replica sets store, including sequences, materialized views, global
    /// indexes and rewritten rows, and the changes of the catalog.
    Storage,
}

/// The change of one row.
#[derive(Clone, Debug)]
pub struct Change {
    /// The table's definition in [`FeedReader::catalog`], with which both rows can be read.
    pub table: TableRef,
    /// The key and the new row, which is `None` for a delete.
    pub write: RowWrite,
    /// The old row. For a delete, it is missing only if it was in a corrupt block.
    pub previous: Previous,
    /// Whether the row is part of the initial contents of the table's new storage.
    pub is_fill: bool,
    /// The change's own position, which precedes that of its group. It is meaningful only in
    /// [`FeedScope::Tables`].
    pub position: Position,
}

/// An item of the change feed. Everything but `Keepalive` is between a `Begin` and a `Commit`.
#[derive(Clone, Debug)]
pub enum FeedEvent {
    /// The start of a group of transactions with this position.
    Begin(Position),
    /// The catalog has changed, and the listed tables have lost all their rows. This occurs only in
    /// [`FeedScope::Storage`].
    Catalog {
        replaced: Vec<TableId>,
    },
    /// These tables have lost all their rows at this position. This occurs only in
    /// [`FeedScope::Tables`].
    Truncate(Vec<TableRef>, TruncateOptions, Position),
    Changes(Vec<Change>),
    /// The end of the group that began at this position.
    Commit(Position),
    /// Every transaction before this position has been returned.
    Keepalive(Position),
}

/// Some changes of the current stamp that have yet to be returned.
#[derive(Debug, Default)]
struct Step {
    changes: ChangeMerge,
    is_fill: bool,
    /// The storage whose rows are returned, or `None` for all.
    storage: Option<BTreeSet<TableId>>,
    /// The statements to apply to the catalog between the changes.
    statements: Option<CatalogStatements>,
    /// The first half of an update of a primary key, until the second one has been read.
    half: Option<RowChange>,
    /// The count that must be complete before the first change of a transaction is returned.
    count: Option<ChangeCount>,
}

/// The count of a transaction's changes, which determines the position of the first one. Staged
/// changes are read once more for it.
#[derive(Debug)]
struct ChangeCount {
    counted: u64,
    remaining: ChangeMerge,
}

/// The statements with which a transaction has changed the catalog.
#[derive(Debug)]
struct CatalogStatements {
    change: Arc<CatalogChange>,
    /// The number of statements that have been applied.
    applied: usize,
    /// The rows with which the statements have filled new storage.
    fills: Vec<(GroupId, StagedChanges)>,
}

/// The changes that one transaction, or several, have recorded on all replica sets.
#[derive(Debug, Default)]
struct Recorded {
    fills: Vec<(GroupId, StagedChanges)>,
    staged: Vec<(GroupId, StagedChanges)>,
    inline: Vec<RecordedChange>,
}

impl Recorded {
    fn add(&mut self, group: GroupId, record: FeedRecord) {
        for staged in record.staged {
            let list = if staged.is_fill { &mut self.fills } else { &mut self.staged };
            list.push((group, staged));
        }
        self.inline.extend(record.changes.into_iter().map(|change| (group, change)));
    }

    /// Returns the step for one transaction, which may also have made the catalog `change`.
    fn into_step(mut self, change: Option<Arc<CatalogChange>>) -> Step {
        // Replica sets that execute a statement themselves use the same ranks for different rows.
        fn order((group, change): &RecordedChange) -> impl Ord + '_ {
            (change.position(), change.is_half_of_move().then_some(*group), &change.write.key)
        }
        self.inline.sort_by(|a, b| order(a).cmp(&order(b)));
        // Only an import sends the rows with which it fills new storage.
        let is_import = change.as_ref().is_some_and(|change| {
            let mut effects = (0..).map_while(|at| change.statement(at));
            effects.any(|(_, effect)| matches!(effect, ResolvedChange::Import(_)))
        });
        let staged = self.staged.iter().chain(self.fills.iter().filter(|_| is_import));
        let remaining = ChangeMerge::new(staged.copied(), Vec::new());
        let count = Some(ChangeCount { counted: self.inline.len() as u64, remaining });
        let statements =
            change.map(|change| CatalogStatements { change, applied: 0, fills: self.fills });
        let changes = ChangeMerge::new(self.staged, self.inline);
        Step { changes, statements, count, ..Step::default() }
    }
}

/// The interpretation of the rows of one stamp.
#[derive(Debug, Default)]
struct StampContext {
    /// The tables that have got new storage so far, each with the ID under which that was written.
    storage_of: BTreeMap<TableId, TableId>,
    /// The inverse of `storage_of`.
    table_in: BTreeMap<TableId, TableId>,
    /// The replica set whose changes of global tables are returned. All have the same ones.
    global_source: Option<GroupId>,
    /// The materialized views that were created with data, each with the statement of its first row
    /// once that has been read.
    new_views: BTreeMap<TableId, Option<u64>>,
}

impl StampContext {
    /// Returns whether `change` is part of a refresh of a new materialized view. PostgreSQL
    /// rewrites the view for that, and decodes no rows.
    fn is_refresh(&mut self, change: &RowChange) -> bool {
        let first = self.new_views.get_mut(&change.write.table);
        first.is_some_and(|first| *first.get_or_insert(change.statement) != change.statement)
    }

    /// Records the new storage that `op` gives a table, if any.
    fn add_storage(&mut self, op: &SchemaOp) {
        let Some((id, storage)) = op.relation().zip(op.new_storage()) else { return };
        if let Some(replaced) = self.storage_of.insert(id, storage) {
            self.table_in.remove(&replaced);
        }
        self.table_in.insert(storage, id);
    }
}

/// A reader of a replication slot. The slot is in use until the reader is dropped.
#[derive(Debug)]
pub struct FeedReader {
    lease: Lease,
    merge: Merge,
    scope: FeedScope,
    context: StampContext,
    steps: VecDeque<Step>,
    events: VecDeque<FeedEvent>,
    /// The next stamp, if it must wait for the commit of the previous group to be returned.
    waiting: Option<Committed>,
    /// The group whose `Begin` has been queued, and its `Commit` not.
    open_group: Option<Position>,
    /// The position of the current transaction's next change.
    next_change: Position,
    /// The stamp up to which the consumer may confirm the feed.
    returned: Timestamp,
    /// The stamp beyond which nothing may be returned until the ring has recorded a later one.
    pub sent_limit: SentLimit,
}

impl FeedReader {
    /// Starts reading the slot `name` at `from`, or at the position that it has confirmed if that
    /// is later.
    ///
    /// # Errors
    /// `55000` if `from` is of a [lost history](super::sent_limit), or as [`SlotClient::acquire`].
    pub async fn open(
        client: SlotClient<'_>,
        name: &str,
        from: Position,
        scope: FeedScope,
        if_active: IfActive,
    ) -> SqlResult<FeedReader> {
        let (lease, slot) = client.acquire(name, if_active).await?;
        let mut sent_limit = SentLimit::of(name, &slot);
        // A client of logical decoding may skip to a position that it has learned in another way.
        // A revert restarts every instance, so a position of the lost history precedes that start.
        if scope == FeedScope::Storage || from.confirmed_stamp() < start_stamp(client.instance) {
            sent_limit.check(from.confirmed_stamp())?;
        }
        // A round advances all clocks beyond its start, which a client must not be able to choose.
        let latest = super::slots::current_position(client.instance).await?;
        let returned = slot.confirmed.max(from.min(latest).confirmed_stamp());
        if returned > slot.confirmed {
            sent_limit.raise(client.instance, returned).await?;
        }
        let slot = ReadSlot { name: name.to_owned(), lease: lease.slot };
        Ok(FeedReader {
            merge: with_ring(client.instance, |ring| Merge::new(ring, slot, returned))??,
            lease,
            scope,
            context: StampContext::default(),
            steps: VecDeque::new(),
            events: VecDeque::new(),
            waiting: None,
            open_group: None,
            next_change: Position(0),
            returned,
            sent_limit,
        })
    }

    /// Returns the catalog as of the last event. One from within a transaction has no version of
    /// its own.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.merge.catalog
    }

    /// Returns the position before which all transactions have been returned.
    pub fn position(&self) -> Position {
        Position::after_group(self.returned)
    }

    /// Returns the name of the slot.
    pub fn slot_name(&self) -> &str {
        &self.merge.slot().name
    }

    /// Returns the lease under which the slot is read.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Lets the slot forget the transactions that committed before `position`, as far as they have
    /// been returned. A position that is lower than an earlier one has no effect.
    pub fn confirm(&self, position: Position) {
        let stamp = position.confirmed_stamp().min(self.returned);
        self.lease.confirmed.set(self.lease.confirmed.get().max(stamp));
    }

    /// Makes the next round start without waiting for changes.
    pub fn skip_wait(&mut self) {
        self.merge.pace = Pace::Immediately;
    }

    /// Returns the next event. An idle feed has a `Keepalive` about twice per second. The future
    /// can be dropped without losing an event.
    ///
    /// # Errors
    /// `57P03` if the ring or a replica set has no leader, after which the call can be repeated.
    /// `55000` if the slot is invalidated, and `55006` or `42704` if it is taken over or dropped.
    pub async fn next(&mut self, instance: &InstanceHandle) -> SqlResult<FeedEvent> {
        loop {
            let round_end = group_end(self.merge.round_end());
            if !self.events.is_empty() && !self.sent_limit.allows(round_end) {
                self.sent_limit.raise(instance, round_end).await?;
            }
            if let Some(event) = self.events.pop_front() {
                match event {
                    FeedEvent::Commit(group) => {
                        self.returned = group.commit_end().confirmed_stamp()
                    }
                    FeedEvent::Keepalive(position) => self.returned = position.confirmed_stamp(),
                    _ => {}
                }
                return Ok(event);
            }
            wait::yield_if_slice_spent(instance).await;
            if !self.steps.is_empty() {
                self.run_step(instance).await?;
            } else if let Some(committed) = self.waiting.take() {
                self.begin_stamp(committed);
            } else {
                self.waiting = self.merge.next(instance).await?;
                let next = self.waiting.as_ref().map(|next| Position::of_group(next.stamp));
                let ended = self.open_group.take_if(|open| Some(*open) != next);
                self.events.extend(ended.map(FeedEvent::Commit));
                if next.is_none() {
                    let position = Position::after_group(self.merge.position());
                    self.events.push_back(FeedEvent::Keepalive(position));
                }
            }
        }
    }

    /// Returns the next transactions as a span, with about `bytes_max` per replica set, instead of
    /// as events. Returns `None` if [`FeedReader::next`] must return some events first.
    ///
    /// # Errors
    /// As [`FeedReader::next`].
    pub async fn next_span(
        &mut self,
        instance: &InstanceHandle,
        bytes_max: u64,
    ) -> SqlResult<Option<Span>> {
        assert_eq!(self.scope, FeedScope::Storage, "a span has only the net effect on each row");
        if !self.events.is_empty() || !self.steps.is_empty() || self.waiting.is_some() {
            return Ok(None);
        }
        let span = self.merge.next_span(instance, bytes_max).await?;
        if let Some(span) = &span {
            self.sent_limit.raise(instance, span.through).await?;
            self.returned = span.through;
        }
        Ok(span)
    }

    /// Returns the position of the group that has the current stamp.
    fn current_group(&self) -> Position {
        Position::of_group(group_end(self.merge.position()))
    }

    /// Queues an event of the current stamp, after the `Begin` of its group.
    fn emit(&mut self, event: FeedEvent) {
        if self.open_group.is_none() {
            let group = self.current_group();
            self.open_group = Some(group);
            self.events.push_back(FeedEvent::Begin(group));
        }
        self.events.push_back(event);
    }

    /// Plans the steps that return everything that was committed with the next stamp.
    fn begin_stamp(&mut self, Committed { catalog_changes, records, .. }: Committed) {
        self.context = StampContext::default();
        match self.scope {
            FeedScope::Tables => self.plan_statements(catalog_changes, records),
            FeedScope::Storage => self.plan_net_effects(&catalog_changes, records),
        }
    }

    /// Queues one step per transaction. Those that share a stamp do not depend on each other.
    fn plan_statements(
        &mut self,
        catalog_changes: Vec<Arc<CatalogChange>>,
        records: Vec<(GroupId, FeedRecord)>,
    ) {
        let (mut prepared, mut others) = (BTreeMap::<TransactionId, Recorded>::new(), Vec::new());
        for (group, record) in records {
            match record.transaction {
                Some(id) => prepared.entry(id).or_default().add(group, record),
                None => {
                    let mut recorded = Recorded::default();
                    recorded.add(group, record);
                    others.push(recorded);
                }
            }
        }
        for change in catalog_changes {
            let own = change.transaction.and_then(|id| prepared.remove(&id));
            self.steps.push_back(own.unwrap_or_default().into_step(Some(change)));
        }
        let rest = prepared.into_values().chain(others);
        self.steps.extend(rest.map(|recorded| recorded.into_step(None)));
    }

    /// Applies `catalog_changes`, and queues the steps for the rows of the resulting tables.
    fn plan_net_effects(
        &mut self,
        catalog_changes: &[Arc<CatalogChange>],
        records: Vec<(GroupId, FeedRecord)>,
    ) {
        let mut is_permanent = false;
        for change in catalog_changes {
            is_permanent |= !is_temporary(change, &self.merge.catalog);
            change.apply_to(&mut self.merge.catalog);
            change.ops().for_each(|op| self.context.add_storage(op));
        }
        if is_permanent {
            let replaced = self.context.storage_of.keys().filter(|id| self.table(**id).is_some());
            self.emit(FeedEvent::Catalog { replaced: replaced.copied().collect() });
        }
        let mut all = Recorded::default();
        records.into_iter().for_each(|(group, record)| all.add(group, record));
        for (group, staged) in all.fills.into_iter().chain(all.staged) {
            let changes = ChangeMerge::new([(group, staged)], Vec::new());
            self.steps.push_back(Step { changes, is_fill: staged.is_fill, ..Step::default() });
        }
        self.steps.push_back(Step { changes: ChangeMerge::new([], all.inline), ..Step::default() });
    }

    /// Returns the table `id` if it exists and is in the reader's scope.
    fn table(&self, id: TableId) -> Option<&TableRef> {
        let is_in_scope = self.merge.catalog.by_id(id).filter(|table| is_permanent(table));
        is_in_scope.filter(|table| {
            self.scope == FeedScope::Storage
                || table.kind == RelationKind::Table
                || self.context.new_views.contains_key(&id)
        })
    }

    /// Returns the definition for the rows that were written to `storage`, if they are returned.
    fn table_stored_in(&self, storage: TableId) -> Option<&TableRef> {
        match self.context.table_in.get(&storage) {
            Some(table) => self.table(*table),
            None => self.table(storage).filter(|_| !self.context.storage_of.contains_key(&storage)),
        }
    }

    /// Returns the next changes of the first step, or else applies its next statement to the
    /// catalog, or else ends it.
    async fn run_step(&mut self, instance: &InstanceHandle) -> SqlResult<()> {
        let Some(step) = self.steps.front_mut() else { return Ok(()) };
        if let Some(count) = &mut step.count {
            let more = count.remaining.next(instance, self.merge.slot(), u64::MAX).await?.len();
            instance.borrow().env.charge_rows(more);
            count.counted += more as u64;
            if let Some(count) = step.count.take_if(|_| more == 0) {
                self.next_change = self.current_group().first_of(count.counted);
            }
            return Ok(());
        }
        let next = step.statements.as_ref().and_then(|own| own.change.statement(own.applied));
        let end = next.map_or(u64::MAX, |(statement, _)| statement.number);
        let recorded = step.changes.next(instance, self.merge.slot(), end).await?;
        instance.borrow().env.charge_rows(recorded.len().max(1));
        let mut step = self.steps.pop_front().expect("the step has not ended");
        if !recorded.is_empty() || step.half.is_some() {
            let changes = self.select(&mut step, recorded);
            if !changes.is_empty() {
                self.emit(FeedEvent::Changes(changes));
            }
            self.steps.push_front(step);
        } else if let Some(statements) = &mut step.statements {
            if statements.change.statement(statements.applied).is_none() {
                statements.change.finish(&mut self.merge.catalog);
                return Ok(());
            }
            let fill = self.apply_statement(statements);
            self.steps.push_front(step);
            fill.into_iter().for_each(|fill| self.steps.push_front(fill));
        }
        Ok(())
    }

    /// Applies the next of `statements` to the catalog, and queues its truncation. Returns the step
    /// for its own rows if it imports the tables of another cluster.
    fn apply_statement(&mut self, statements: &mut CatalogStatements) -> Option<Step> {
        let CatalogStatements { change, applied, fills } = statements;
        let (statement, effect) = change.statement(*applied)?;
        change.apply_statement(*applied, &mut self.merge.catalog);
        *applied += 1;
        let (mut truncated, mut filled) = (BTreeSet::new(), BTreeSet::new());
        for op in effect.ops() {
            self.context.add_storage(op);
            match op {
                SchemaOp::Truncate { table, storage } => {
                    truncated.insert(table.id);
                    filled.insert(*storage);
                }
                SchemaOp::CreateTable(table) => {
                    filled.insert(table.id);
                    if matches!(
                        table.kind,
                        RelationKind::MaterializedView { is_populated: true, .. }
                    ) && !matches!(effect, ResolvedChange::Import(_))
                    {
                        self.context.new_views.insert(table.id, None);
                    }
                }
                _ => {}
            }
        }
        let tables: Vec<_> = truncated.iter().filter_map(|id| self.table(*id)).cloned().collect();
        if !tables.is_empty() {
            let position = self.next_change.truncation_before();
            self.emit(FeedEvent::Truncate(tables, statement.truncate, position));
        }
        (matches!(effect, ResolvedChange::Import(_)) && !filled.is_empty()).then(|| Step {
            changes: ChangeMerge::new(fills.iter().copied(), Vec::new()),
            is_fill: true,
            storage: Some(filled),
            ..Step::default()
        })
    }

    /// Returns those of the next `recorded` changes of `step` that the consumer gets. If there are
    /// none, returns the half of an update that is left.
    fn select(&mut self, step: &mut Step, recorded: Vec<RecordedChange>) -> Vec<Change> {
        let mut changes = Vec::from_iter(step.half.take_if(|_| recorded.is_empty()));
        for (group, change) in recorded {
            let is_global = change.write.bucket == BucketId::GLOBAL;
            if is_global && *self.context.global_source.get_or_insert(group) != group
                || step.storage.as_ref().is_some_and(|wanted| !wanted.contains(&change.write.table))
            {
                continue;
            }
            if self.scope == FeedScope::Storage {
                changes.extend(Some(change).filter(|change| !change.is_superseded));
                continue;
            }
            if change.rank == Some(HIDDEN_RANK) || self.context.is_refresh(&change) {
                continue;
            }
            // A half has no partner if the table was published while the transaction committed.
            changes.extend(step.half.take_if(|half| half.position() != change.position()));
            if !change.is_half_of_move() {
                changes.push(change);
            } else if let Some(half) = step.half.take() {
                changes.extend(join_halves(half, change).into_iter().flatten());
            } else {
                step.half = Some(change);
            }
        }
        let mut selected = Vec::with_capacity(changes.len());
        for RowChange { write, previous, .. } in changes {
            let Some(table) = self.table_stored_in(write.table).cloned() else { continue };
            let (write, position) = (RowWrite { table: table.id, ..write }, self.next_change);
            self.next_change = position.next_change();
            selected.push(Change { table, write, previous, is_fill: step.is_fill, position });
        }
        selected
    }
}

/// Returns the update that consists of a delete and an insert, which are given in any order.
/// Returns both of them instead if the deleted row could not be read.
fn join_halves(first: RowChange, second: RowChange) -> [Option<RowChange>; 2] {
    let (delete, insert) =
        if first.write.row.is_none() { (first, second) } else { (second, first) };
    if !matches!(delete.previous, Previous::Row(_)) {
        return [Some(delete), Some(insert)];
    }
    basalt_runtime::sometimes!("feed: an update changes a primary key");
    [Some(RowChange { previous: delete.previous, ..insert }), None]
}

/// Returns whether `table` stores rows, and is neither temporary nor a subscription's own.
pub fn is_permanent(table: &TableDef) -> bool {
    table.has_storage() && !is_local_schema(&table.schema)
}
