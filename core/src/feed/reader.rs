//! Turns the merged feed into transactions on tables.
//!
//! Changes are returned in the order of their statements. For a consumer that checks unique keys
//! after every row, those of one statement are ordered as deletes, updates and inserts. If one
//! update takes a unique key that another gives up, each update of such a key becomes a delete and
//! an insert. A change of the primary key always does.
//!
//! A large transaction has no [history](basalt_shard::feed::WriteHistory), and counts as one
//! statement. If that is so only on some replica sets, their deletes precede the statements of the
//! others, and their updates and inserts follow them. An update becomes a delete and an insert if
//! those statements give one of its unique keys to another row in between.
//!
//! A table rewrite is omitted, as in PostgreSQL. The writes that precede it in its transaction are
//! committed to the storage that it replaces, and are returned with the definitions from before it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{BucketId, GroupId, IndexId, LogIndex, SqlResult, TableId, Timestamp};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::ddl::import::is_local_schema;
use basalt_cluster::catalog_history::CatalogChange;
use basalt_exec::key_encoding::unique_prefix;
use basalt_plan::layout_of;
use basalt_shard::feed::{FeedRecord, Previous, RowChange, StagedChanges};
use basalt_types::schema::{RelationKind, TableDef, TableRef};
use basalt_types::{RowRef, RowWrite};

use super::merge::{Committed, Merge, Pace, ReadSlot, decode};
use super::message::FeedRequest;
use super::position::{Position, group_end};
use super::slots::{IfActive, SlotClient, with_ring};
use super::state::Lease;
use crate::state::InstanceHandle;
use crate::wait;

/// The changes that a reader returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedScope {
    /// The rows of ordinary tables, in an order that PostgreSQL can apply.
    Tables,
    /// Everything that the replica sets store, including sequences, materialized views, global
    /// indexes and rewritten rows, and the changes of the catalog.
    Storage,
}

/// The change of one row.
#[derive(Clone, Debug)]
pub struct Change {
    /// The table's definition, with which both rows can be read. It is that of `earlier_catalog` if
    /// there is one, and otherwise that of the transaction's commit.
    pub table: TableRef,
    /// The view of the table's database before a later statement of the transaction rewrote it.
    pub earlier_catalog: Option<Arc<Catalog>>,
    /// The key and the new row, which is `None` for a delete.
    pub write: RowWrite,
    /// The old row. For a delete, it is missing only if it was in a corrupt block.
    pub previous: Previous,
    /// Whether the row is part of the initial contents of the table's new storage.
    pub is_fill: bool,
}

/// An item of the change feed. Everything but `Keepalive` is between a `Begin` and a `Commit`.
#[derive(Clone, Debug)]
pub enum FeedEvent {
    /// The start of a group of transactions, whose rows also have this position.
    Begin(Position),
    /// The catalog has changed, and the listed tables have lost all their rows. This occurs only in
    /// [`FeedScope::Storage`].
    Catalog {
        replaced: Vec<TableId>,
    },
    /// These tables have lost all their rows. This occurs only in [`FeedScope::Tables`].
    Truncate(Vec<TableRef>),
    Changes(Vec<Change>),
    /// The end of the group that began at this position.
    Commit(Position),
    /// Every transaction before this position has been returned.
    Keepalive(Position),
}

/// The changes that one pass over a stamp's rows returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    All,
    Deletes,
    Updates,
    Inserts,
}

/// Changes, each with its replica set.
type InlineRows = Rc<[(GroupId, RowChange)]>;

#[derive(Clone, Debug)]
enum StepRows {
    Inline(InlineRows),
    /// The batches of `group` that follow the log index `after`.
    Staged {
        group: GroupId,
        staged: StagedChanges,
        after: LogIndex,
    },
}

/// One pass over some rows.
#[derive(Debug)]
struct Step {
    pass: Pass,
    rows: StepRows,
    /// Whether an update of a unique key is returned as a delete and an insert.
    splits_key_changes: bool,
    /// If set, only the rows with this number of [later rewrites](RewrittenStorage) are returned.
    later_rewrites: Option<usize>,
}

/// Storage that a table rewrite has replaced, and whose changes are returned.
#[derive(Debug)]
struct RewrittenStorage {
    /// The table's definition and the view of its database before the rewrite.
    table: TableRef,
    catalog: Arc<Catalog>,
    /// The number of the table's rewrites in the transaction from that one on.
    later_rewrites: usize,
}

/// The interpretation of the rows of one stamp.
#[derive(Debug, Default)]
struct StampContext {
    /// The tables that get new storage, each with the ID under which that storage was written.
    storage_of: BTreeMap<TableId, TableId>,
    /// The storage that rewrites have filled, whose initial contents are not returned. This and
    /// `rewritten` are empty in [`FeedScope::Storage`].
    omitted_fills: BTreeSet<TableId>,
    rewritten: BTreeMap<TableId, RewrittenStorage>,
    /// The replica set whose changes of global tables are returned. All have the same ones.
    global_source: Option<GroupId>,
    /// The unique keys that rows with a history hold only temporarily. It is empty if all rows have
    /// a history.
    borrowed_keys: BTreeSet<UniqueKey>,
}

impl StampContext {
    /// Records the new storage that `op` gives a table, if any. `before` is the catalog before the
    /// statement of `op`, or `None` if the changes that precede a rewrite are not needed.
    fn add_storage(&mut self, op: &SchemaOp, before: Option<&Catalog>) {
        let Some((id, storage)) = op.relation().zip(op.new_storage()) else { return };
        let replaced = self.storage_of.insert(id, storage).unwrap_or(id);
        if matches!(op, SchemaOp::Truncate { .. }) {
            return self.rewritten.retain(|_, earlier| earlier.table.id != id);
        }
        let Some(before) = before else { return };
        let Some((table, database)) =
            before.databases.table(id).zip(before.databases.database_of(id))
        else {
            return;
        };
        let earlier = self.rewritten.values_mut().filter(|earlier| earlier.table.id == id);
        earlier.for_each(|earlier| earlier.later_rewrites += 1);
        let (table, catalog) = (table.clone(), Arc::new(before.in_database(database)));
        self.rewritten.insert(replaced, RewrittenStorage { table, catalog, later_rewrites: 1 });
    }

    fn later_rewrites(&self, change: &RowChange) -> usize {
        self.rewritten.get(&change.write.table).map_or(0, |storage| storage.later_rewrites)
    }
}

type UniqueKey = (TableId, IndexId, Vec<u8>);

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
    /// The stamp up to which the consumer may confirm the feed.
    returned: Timestamp,
}

impl FeedReader {
    /// Starts reading the slot `name` at `from`, or at the position that it has confirmed if that is
    /// later.
    ///
    /// # Errors
    /// As [`SlotClient::acquire`].
    pub async fn open(
        client: SlotClient<'_>,
        name: &str,
        from: Position,
        scope: FeedScope,
        if_active: IfActive,
    ) -> SqlResult<FeedReader> {
        let (lease, slot) = client.acquire(name, if_active).await?;
        // A round advances all clocks beyond its start, which a client must not be able to choose.
        let latest = super::slots::current_position(client.instance).await?;
        let returned = slot.confirmed.max(from.min(latest).confirmed_stamp());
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
            returned,
        })
    }

    /// Returns the catalog as of the last event.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.merge.catalog
    }

    /// Returns the position before which all transactions have been returned.
    pub fn position(&self) -> Position {
        Position::after_group(self.returned)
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

    /// Returns the next event. An idle feed has a `Keepalive` about twice per second. The future can
    /// be dropped without losing an event.
    ///
    /// # Errors
    /// `57P03` if the ring or a replica set has no leader, after which the call can be repeated.
    /// `55000` if the slot is invalidated, and `55006` or `42704` if it is taken over or dropped.
    pub async fn next(&mut self, instance: &InstanceHandle) -> SqlResult<FeedEvent> {
        loop {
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

    /// Queues an event of the current stamp, after the `Begin` of its group.
    fn emit(&mut self, event: FeedEvent) {
        if self.open_group.is_none() {
            let group = Position::of_group(group_end(self.merge.position()));
            self.open_group = Some(group);
            self.events.push_back(FeedEvent::Begin(group));
        }
        self.events.push_back(event);
    }

    /// Applies the catalog changes of the next stamp, and plans the passes over its rows.
    fn begin_stamp(&mut self, Committed { catalog_changes, records, .. }: Committed) {
        self.context = StampContext::default();
        if !catalog_changes.is_empty() {
            let has_writes = records.iter().any(|(_, record)| {
                !record.changes.is_empty() || record.staged.iter().any(|staged| !staged.is_fill)
            });
            self.change_catalog(&catalog_changes, has_writes);
        }
        let (mut staged, mut inline) = (Vec::new(), Vec::new());
        for (group, FeedRecord { staged: sets, changes }) in records {
            staged.extend(sets.into_iter().map(|set| (group, set)));
            inline.extend(changes.into_iter().map(|change| (group, change)));
        }
        let whole =
            |rows| Step { pass: Pass::All, rows, splits_key_changes: false, later_rewrites: None };
        let (fills, staged): (Vec<_>, Vec<_>) = staged.into_iter().partition(|(_, of)| of.is_fill);
        if self.scope == FeedScope::Storage || self.has_wanted_fills() {
            self.steps.extend(fills.iter().map(StepRows::of_staged).map(whole));
        }
        if self.scope == FeedScope::Tables {
            return self.plan_tables(&staged, inline);
        }
        inline.retain(|(_, change)| !change.is_superseded);
        let rows = staged.iter().map(StepRows::of_staged).chain([StepRows::Inline(inline.into())]);
        self.steps.extend(rows.map(whole));
    }

    /// Queues the steps that return the `staged` and `inline` changes of one stamp in order.
    fn plan_tables(
        &mut self,
        staged: &[(GroupId, StagedChanges)],
        inline: Vec<(GroupId, RowChange)>,
    ) {
        let has_history = staged.is_empty() && inline.iter().all(|(_, of)| of.statement != 0);
        let rewrites = self.context.rewritten.values().map(|storage| storage.later_rewrites).max();
        let Some(rewrites) = rewrites.filter(|_| !has_history) else {
            return self.plan_passes(staged, inline, None);
        };
        // A row has one net effect in each storage of its table, and they must stay in order.
        for count in (0..=rewrites).rev() {
            let own = inline.iter().filter(|(_, of)| self.context.later_rewrites(of) == count);
            self.plan_passes(staged, own.cloned().collect(), Some(count));
        }
    }

    fn plan_passes(
        &mut self,
        staged: &[(GroupId, StagedChanges)],
        mut inline: Vec<(GroupId, RowChange)>,
        later_rewrites: Option<usize>,
    ) {
        fn order((_, of): &(GroupId, RowChange)) -> (u64, TableId, &[u8]) {
            (of.statement, of.write.table, &of.write.key)
        }
        inline.sort_by(|a, b| order(a).cmp(&order(b)));
        let (net, history) = inline.split_at(inline.partition_point(|(_, of)| of.statement == 0));
        if !net.is_empty() || !staged.is_empty() {
            let borrowing = history.iter().filter(|(_, of)| {
                of.is_superseded && (of.changes_unique_key || of.previous == Previous::Absent)
            });
            let keys = borrowing
                .filter_map(|(_, of)| self.unique_keys(of.write.table, of.write.row.as_ref()?));
            let keys: Vec<UniqueKey> = keys.flatten().collect();
            self.context.borrowed_keys.extend(keys);
        }
        let staged_keys: u64 = staged.iter().map(|(_, of)| of.unique_key_changes).sum();
        let net_keys = net.iter().filter(|(_, of)| of.changes_unique_key).count() as u64;
        // The keys of staged changes are not known yet.
        let splits_key_changes = !history.is_empty()
            || staged_keys > 0 && staged_keys + net_keys > 1
            || self.exchanges_keys(net);
        let net = StepRows::Inline(net.into());
        for pass in Pass::IN_ORDER {
            let may_lend = !self.context.borrowed_keys.is_empty();
            let matching = staged.iter().filter(|(_, staged)| may_lend || pass.may_match(staged));
            let rows = matching.map(StepRows::of_staged).chain([net.clone()]);
            self.steps.extend(rows.map(|rows| Step {
                pass,
                rows,
                splits_key_changes,
                later_rewrites,
            }));
            if pass != Pass::Deletes {
                continue;
            }
            for statement in history.chunk_by(|a, b| a.1.statement == b.1.statement) {
                let splits_key_changes = self.exchanges_keys(statement);
                let rows = StepRows::Inline(statement.into());
                let step =
                    |pass| Step { pass, rows: rows.clone(), splits_key_changes, later_rewrites };
                self.steps.extend(Pass::IN_ORDER.map(step));
            }
        }
    }

    /// Returns whether one of `changes` may take a unique key that another one gives up.
    fn exchanges_keys(&self, changes: &[(GroupId, RowChange)]) -> bool {
        let (mut released, mut taken) = (BTreeSet::new(), Vec::new());
        let mut add = |change: &RowChange| {
            let (Previous::Row(old), Some(new)) = (&change.previous, &change.write.row) else {
                return None;
            };
            let keys = |row| self.unique_keys(change.write.table, row);
            let (old, new) = (keys(old)?, keys(new)?);
            released.extend(old.iter().filter(|key| !new.contains(key)).cloned());
            taken.extend(new.into_iter().filter(|key| !old.contains(key)));
            Some(())
        };
        let mut updates = changes.iter().filter(|(_, change)| change.changes_unique_key);
        !updates.all(|(_, change)| add(change).is_some())
            || taken.iter().any(|key| released.contains(key))
    }

    /// Returns the keys in the unique secondary indexes of a `row` that was written to `storage`,
    /// or `None` if they cannot be computed.
    fn unique_keys(&self, storage: TableId, row: &[u8]) -> Option<Vec<UniqueKey>> {
        let Some(table) = self.table_stored_in(storage) else { return Some(Vec::new()) };
        let row = RowRef::new(&layout_of(table), row).and_then(|row| row.datums()).ok()?;
        let mut keys = Vec::new();
        for index in table.indexes.iter().filter(|index| index.unique) {
            let key = unique_prefix(table, index, &row).ok()?;
            keys.extend(key.map(|key| (table.id, index.id, key)));
        }
        Some(keys)
    }

    /// Returns whether `change` is a net update of a row whose unique key another row has borrowed.
    fn lends_key(&self, change: &RowChange) -> bool {
        let borrowed = &self.context.borrowed_keys;
        if borrowed.is_empty() || change.statement != 0 || change.previous == Previous::Absent {
            return false;
        }
        let row = change.write.row.as_ref();
        let keys = row.and_then(|row| self.unique_keys(change.write.table, row));
        keys.is_some_and(|keys| keys.iter().any(|key| borrowed.contains(key)))
    }

    fn has_wanted_fills(&self) -> bool {
        let StampContext { storage_of, omitted_fills, .. } = &self.context;
        storage_of.iter().any(|(id, at)| !omitted_fills.contains(at) && self.table(*id).is_some())
    }

    /// Applies the catalog `changes` of a stamp. `has_writes` tells whether it also changes rows.
    fn change_catalog(&mut self, changes: &[Arc<CatalogChange>], has_writes: bool) {
        let (mut truncated, is_of_tables) = (BTreeSet::new(), self.scope == FeedScope::Tables);
        for op in changes.iter().flat_map(|change| change.ops()) {
            match op {
                SchemaOp::Truncate { table, .. }
                    if self.merge.catalog.by_id(table.id).is_some() =>
                {
                    truncated.insert(table.id);
                }
                SchemaOp::Backfill(spec) if is_of_tables => {
                    self.context.omitted_fills.extend(spec.copy)
                }
                _ => {}
            }
        }
        let mut is_permanent = false;
        for change in changes {
            is_permanent |= !change.has_only(|op| is_temporary_change(&self.merge.catalog, op));
            change.apply_by_statement(&mut self.merge.catalog, |before, ops| {
                let before = (is_of_tables && has_writes).then_some(before);
                ops.iter().for_each(|op| self.context.add_storage(op, before));
            });
        }
        let truncated: Vec<TableRef> =
            truncated.iter().filter_map(|id| self.table(*id)).cloned().collect();
        match self.scope {
            FeedScope::Tables if !truncated.is_empty() => self.emit(FeedEvent::Truncate(truncated)),
            FeedScope::Storage if is_permanent => {
                let replaced =
                    self.context.storage_of.keys().filter(|id| self.table(**id).is_some());
                self.emit(FeedEvent::Catalog { replaced: replaced.copied().collect() });
            }
            _ => {}
        }
    }

    /// Returns the table `id` if it exists and is in the reader's scope.
    fn table(&self, id: TableId) -> Option<&TableRef> {
        let is_in_scope = self.merge.catalog.by_id(id).filter(|table| is_permanent(table));
        is_in_scope
            .filter(|table| self.scope == FeedScope::Storage || table.kind == RelationKind::Table)
    }

    /// Returns the definition for the rows that were written to `storage`, if they are returned.
    fn table_stored_in(&self, storage: TableId) -> Option<&TableRef> {
        if let Some(RewrittenStorage { table, .. }) = self.context.rewritten.get(&storage) {
            return self.table(table.id).and(Some(table));
        }
        let storage_of = &self.context.storage_of;
        match storage_of.iter().find(|(_, of)| **of == storage) {
            Some((table, _)) => self.table(*table),
            None => self.table(storage).filter(|_| !storage_of.contains_key(&storage)),
        }
    }

    /// Executes the first step, or its next page.
    async fn run_step(&mut self, instance: &InstanceHandle) -> SqlResult<()> {
        let Some(Step { pass, rows, splits_key_changes, later_rewrites }) = self.steps.front_mut()
        else {
            return Ok(());
        };
        let (pass, splits, later_rewrites) = (*pass, *splits_key_changes, *later_rewrites);
        let (rows, is_fill, is_done): (InlineRows, _, _) = match rows {
            StepRows::Inline(rows) => (rows.clone(), false, true),
            StepRows::Staged { group, staged, after } => {
                basalt_runtime::sometimes!("feed: a reader fetches staged changes");
                let request = FeedRequest::ReadStaged { staged: *staged, after: *after };
                let page = self.merge.slot().fetch(instance, *group, request).await?;
                let mut rows = Vec::new();
                for (_, batch) in &page.values {
                    let batch = decode::<Vec<RowChange>>(batch.clone())?;
                    rows.extend(batch.into_iter().map(|change| (*group, change)));
                }
                *after = page.values.last().map_or(*after, |(key, _)| key.index);
                (rows.into(), staged.is_fill, page.is_last)
            }
        };
        if is_done {
            self.steps.pop_front();
        }
        instance.borrow().env.charge_rows(rows.len());
        let mut changes = Vec::new();
        for (group, row) in rows.iter() {
            if later_rewrites.is_some_and(|count| count != self.context.later_rewrites(row)) {
                continue;
            }
            let is_global = row.write.bucket == BucketId::GLOBAL;
            if !is_global || *self.context.global_source.get_or_insert(*group) == *group {
                changes.extend(self.select(row, pass, splits, is_fill));
            }
        }
        if !changes.is_empty() {
            self.emit(FeedEvent::Changes(changes));
        }
        Ok(())
    }

    /// Returns the change that `row` makes in `pass`, if any. `splits` is
    /// [`Step::splits_key_changes`].
    fn select(&self, row: &RowChange, pass: Pass, splits: bool, is_fill: bool) -> Option<Change> {
        let is_split = row.changes_unique_key && splits || self.lends_key(row);
        let (is_delete, is_insert) = (row.write.row.is_none(), row.previous == Previous::Absent);
        let (previous, new) = match pass {
            Pass::Deletes if is_delete || is_split => (&row.previous, None),
            Pass::Inserts if is_insert || is_split => (&Previous::Absent, row.write.row.as_ref()),
            Pass::Updates if !(is_delete || is_insert || is_split) => {
                (&row.previous, row.write.row.as_ref())
            }
            Pass::All => (&row.previous, row.write.row.as_ref()),
            _ => return None,
        };
        let table = self.table_stored_in(row.write.table)?;
        if is_fill && self.context.omitted_fills.contains(&row.write.table) {
            return None;
        }
        let earlier_catalog = self.context.rewritten.get(&row.write.table).map(|storage| {
            basalt_runtime::sometimes!("feed: a change precedes a rewrite of its table");
            storage.catalog.clone()
        });
        let RowWrite { bucket, ref key, .. } = row.write;
        let write = RowWrite { table: table.id, bucket, key: key.clone(), row: new.cloned() };
        let previous = match (previous, &row.write.row) {
            // The old row is not recorded if the new one has the same replica identity.
            (Previous::Present, Some(kept)) if new.is_none() => Previous::Row(kept.clone()),
            _ => previous.clone(),
        };
        Some(Change { table: table.clone(), earlier_catalog, write, previous, is_fill })
    }
}

impl StepRows {
    fn of_staged(&(group, staged): &(GroupId, StagedChanges)) -> StepRows {
        StepRows::Staged { group, staged, after: LogIndex(0) }
    }
}

impl Pass {
    const IN_ORDER: [Pass; 3] = [Pass::Deletes, Pass::Updates, Pass::Inserts];

    /// Returns whether this pass may return any of the changes in `staged`.
    fn may_match(self, staged: &StagedChanges) -> bool {
        match self {
            Pass::All => true,
            Pass::Deletes => staged.deletes + staged.unique_key_changes > 0,
            Pass::Updates => staged.updates > 0,
            Pass::Inserts => staged.inserts + staged.unique_key_changes > 0,
        }
    }
}

/// Returns whether `table` stores rows, and is neither temporary nor a subscription's own.
pub fn is_permanent(table: &TableDef) -> bool {
    table.has_storage() && !is_local_schema(&table.schema)
}

/// Returns whether `op`, which is about to change `catalog`, concerns only temporary objects.
fn is_temporary_change(catalog: &Catalog, op: &SchemaOp) -> bool {
    match op {
        SchemaOp::PutNamespace(namespace) => is_local_schema(&namespace.name),
        _ => {
            let table = op.new_definition().or(op.relation().and_then(|id| catalog.by_id(id)));
            table.is_some_and(|table| is_local_schema(&table.schema))
        }
    }
}
