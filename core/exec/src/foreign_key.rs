//! Foreign key enforcement, which runs after a statement has changed all its rows.
//!
//! Each changed row is checked on both sides of the foreign keys in which it takes part:
//!
//! ```text
//!   as a child    its referencing key is new    the parent must exist, or else 23503
//!   as a parent   its referenced key is gone    find the children and cascade, set or reject
//! ```
//!
//! Children changed by a referential action are checked in the same way, until nothing more
//! changes. `NO ACTION` is checked last, because by then the child may have been deleted or another
//! parent may have taken over the key. So is a new child of a table that the statement removes keys
//! from, because an action may still give it its parent's new key.
//!
//! The child table is scanned once for all removed keys, unless an index can look up each key.
//!
//! If the rows are remote, each of these steps first announces its reads for all queued rows, so
//! the number of round trips depends on the depth of a cascade and not on its width.

mod written;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_expr::cast::convert;
use basalt_expr::{EvalContext, Expr};
use basalt_plan::foreign_key::{FkAction, FkConstraint, ForeignKeyPlan, ReferencedPartitions};
use basalt_plan::{Arbiter, ColumnsRead, Physical};
use basalt_types::schema::{ColumnIndex, Deferral, TableDef};
use basalt_types::{Datum, RowWrite, typmod};

use super::operator::{ExecNode, Row, open};
use super::{CommandTag, ConstraintLocks, ExecContext, ExecOutcome, constraint_locks};
use crate::foreign_key_values::{KeyTypes, Side};
use crate::write_set::{RowLocation, WriteSet};
use crate::{constraint_errors, prefetch};

/// The `SET CONSTRAINTS` state, which determines when each foreign key is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConstraintModes {
    pub all: ConstraintMode,
    /// The modes of the constraints named since the last `SET CONSTRAINTS ALL`, most recent last.
    pub named: Vec<(ConstraintName, ConstraintMode)>,
    /// Whether the statement inserts a batch of a `COPY`, whose later batches may bring parent rows.
    pub is_copy_batch: bool,
}

/// The time at which a foreign key is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConstraintMode {
    /// Check at the end of the statement, because it runs in autocommit mode or after
    /// `SET CONSTRAINTS … IMMEDIATE`.
    #[default]
    Immediate,
    /// Follow the constraint's `INITIALLY` clause.
    AsDeclared,
    /// Check deferrable constraints at commit, after `SET CONSTRAINTS … DEFERRED`.
    Deferred,
}

/// A constraint name in `SET CONSTRAINTS`. It matches all constraints with that name in `schema`,
/// or in any schema for `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConstraintName {
    pub schema: Option<String>,
    pub name: String,
}

impl ConstraintName {
    /// Returns whether this matches the constraint `name` of `table`.
    pub fn matches(&self, table: &TableDef, name: &str) -> bool {
        self.name == name && self.schema.as_ref().is_none_or(|schema| *schema == table.schema)
    }
}

impl ConstraintModes {
    /// Creates a state with the same mode for all constraints.
    pub fn all(all: ConstraintMode) -> ConstraintModes {
        ConstraintModes { all, ..ConstraintModes::default() }
    }

    /// Applies `SET CONSTRAINTS`. An empty `names` means `ALL`.
    #[must_use]
    pub fn set(self, names: Vec<ConstraintName>, mode: ConstraintMode) -> ConstraintModes {
        if names.is_empty() {
            return ConstraintModes::all(mode);
        }
        let mut named = self.named;
        named.retain(|(known, _)| !names.contains(known));
        named.extend(names.into_iter().map(|name| (name, mode)));
        ConstraintModes { named, ..self }
    }

    /// Returns whether the constraint `name` of `table`, declared with `deferral`, waits for the
    /// commit.
    pub fn is_deferred(&self, table: &TableDef, name: &str, deferral: Deferral) -> bool {
        match self.mode_for(table, name) {
            ConstraintMode::Immediate => false,
            ConstraintMode::AsDeclared => deferral == Deferral::InitiallyDeferred,
            ConstraintMode::Deferred => deferral != Deferral::NotDeferrable,
        }
    }

    /// Returns whether a missing parent for `key` of `plan` is looked up again at the end of a `COPY`,
    /// because the key is immediate and references its own table.
    pub fn waits_for_copy(&self, plan: &ForeignKeyPlan, key: &FkConstraint) -> bool {
        self.is_copy_batch
            && key.referenced_in(key.child).is_some()
            && !self.is_deferred(&plan.tables[key.child].table, &key.name, key.deferral)
    }

    fn mode_for(&self, table: &TableDef, name: &str) -> ConstraintMode {
        let named = self.named.iter().rev().find(|(of, _)| of.matches(table, name));
        named.map_or(self.all, |(_, mode)| *mode)
    }
}

/// A child row that violates a deferred foreign key. By commit, it must have a parent or be
/// deleted.
#[derive(Clone, Debug)]
pub struct DeferredFkCheck {
    references: Arc<ForeignKeyPlan>,
    key: usize,
    location: RowLocation,
    /// Whether the parent was removed, as opposed to the child being written without one. This
    /// selects the error message.
    lost_parent: bool,
    /// Whether the check is due at the end of the running `COPY` instead.
    pub ends_with_copy: bool,
}

impl DeferredFkCheck {
    /// Runs `checks` in order, with their remote reads batched. Returns the locks on the parents.
    ///
    /// # Errors
    /// 23503 for the first child row that still exists and has no parent.
    pub fn check_all(
        checks: &[DeferredFkCheck],
        context: &ExecContext<'_>,
    ) -> SqlResult<ConstraintLocks> {
        checks.iter().for_each(|check| prefetch::announce(context, |context| check.check(context)));
        for check in checks {
            let now = ConstraintModes::all(ConstraintMode::Immediate);
            let enforcer = FkEnforcer::new(&check.references, &mut Vec::new(), now);
            let child = &enforcer.changes[check.references.keys[check.key].child];
            if let Some(row) = child.stored_row(&check.location, context)? {
                enforcer.announce_parent(check.key, &row, context);
            }
        }
        let mut locks = ConstraintLocks::new();
        for check in checks {
            locks.extend(check.check(context)?);
        }
        Ok(locks)
    }

    /// Fails with 23503 if the child row still exists and has no parent. Otherwise returns the lock
    /// on its parent, if any.
    pub fn check(&self, context: &ExecContext<'_>) -> SqlResult<ConstraintLocks> {
        let now = ConstraintModes::all(ConstraintMode::Immediate);
        let mut now = FkEnforcer::new(&self.references, &mut Vec::new(), now);
        now.check_child(self.key, &self.location, self.lost_parent, context)?;
        Ok(now.changes.iter().flat_map(WriteSet::take_locks).collect())
    }

    /// Adds the columns that this check depends on to `read`.
    pub fn add_columns_to(&self, read: &mut ColumnsRead) {
        let ForeignKeyPlan { tables, keys } = &*self.references;
        let key = &keys[self.key];
        read.add(&tables[key.child].table, key.columns.iter().copied());
        key.add_parents_to(&self.references, read);
    }

    /// Returns the definitions of the tables for which this check was planned.
    pub fn tables(&self) -> impl Iterator<Item = &basalt_types::schema::TableDef> {
        self.references.tables.iter().map(|planned| &*planned.table)
    }

    /// Returns the referencing table and the name of this check's foreign key.
    pub fn constraint(&self) -> (TableId, &str) {
        let key = &self.references.keys[self.key];
        (self.references.tables[key.child].table.id, &key.name)
    }

    /// Returns whether any of `names` matches this check's foreign key.
    pub fn matches_any(&self, names: &[ConstraintName]) -> bool {
        let key = &self.references.keys[self.key];
        let table = &self.references.tables[key.child].table;
        names.iter().any(|name| name.matches(table, &key.name))
    }
}

/// The resumable state of foreign key enforcement for one statement.
pub struct FkEnforcer<'p> {
    plan: &'p Arc<ForeignKeyPlan>,
    modes: ConstraintModes,
    deferred_checks: Vec<DeferredFkCheck>,
    /// The write set of each table in the plan, by position.
    changes: Vec<WriteSet<'p>>,
    /// The tables that the statement itself modified and whose changed rows remain to be checked,
    /// as positions in the foreign key plan. The last table is checked first, resuming after the
    /// row location `after`.
    direct_tables: Vec<usize>,
    after: Option<RowLocation>,
    /// The number of `direct_tables` whose stored rows have been announced, and the last location
    /// announced in the next one.
    announced_tables: usize,
    announced_after: Option<RowLocation>,
    /// The written child rows whose remote parents have been announced but not checked, as (foreign
    /// key position in the plan, row location).
    parent_checks: VecDeque<(usize, RowLocation)>,
    /// The rows that a referential action such as CASCADE has changed and that must be checked in
    /// turn, as (table position in the plan, row location).
    cascaded: VecDeque<(usize, RowLocation)>,
    keys: Vec<KeyState>,
    /// The column types of each foreign key in the plan, by position.
    types: Vec<KeyTypes>,
    search: Option<ChildSearch<'p>>,
    /// Like `parent_checks`, for the rows that a referential action may still change.
    checks_after_actions: VecDeque<(usize, RowLocation)>,
    /// The child rows to recheck for a parent at the end of the statement, as `NO ACTION` requires.
    /// Each is a (foreign key position in the plan, row location) pair.
    no_action_checks: VecDeque<(usize, RowLocation)>,
    writes: Vec<RowWrite>,
    locks: ConstraintLocks,
    /// The changes to check, if earlier statements have written them.
    written: Option<WrittenChanges<'p>>,
}

/// The input and output of a [`Step::Enforce`](basalt_plan::hosted::Step::Enforce).
struct WrittenChanges<'p> {
    remaining: std::slice::Iter<'p, (usize, basalt_plan::hosted::RowChange)>,
    action_of: Option<usize>,
    reported: Vec<Row>,
    /// The written children of `NOT VALID` keys, as (key position in the plan, location, row). User code may
    /// have moved them without a check, because such a key must tolerate the move of an older orphan.
    unvalidated: VecDeque<(usize, RowLocation, Row)>,
}

impl FkEnforcer<'_> {
    /// Frees about `count` buffered row changes, so that an ended statement can be dropped
    /// gradually without stalling the event loop. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        let has_writes = !self.writes.is_empty();
        self.writes.truncate(self.writes.len().saturating_sub(count));
        has_writes || self.changes.iter_mut().any(|changes| changes.free(count))
    }
}

/// The enforcement state of one foreign key.
#[derive(Default)]
struct KeyState {
    /// The removed parent keys whose children have not been searched for yet.
    removed: BTreeMap<Vec<u8>, RemovedKey>,
    /// All removed parent keys so far, so that each is handled once.
    handled: BTreeSet<Vec<u8>>,
    /// The children that the statement has written, indexed by the key that they reference.
    written_children: BTreeMap<Vec<u8>, Vec<RowLocation>>,
}

struct RemovedKey {
    values: Vec<Datum>,
    /// The parent's new key values, or `None` if it was deleted.
    new_values: Option<Vec<Datum>>,
}

/// A search of the snapshot for the children of removed parent keys.
struct ChildSearch<'p> {
    key: usize,
    removed: BTreeMap<Vec<u8>, RemovedKey>,
    /// The removed parent keys whose children have not been looked up yet. Used only if the
    /// children are found by one lookup per key rather than by a single table scan.
    remaining: VecDeque<Vec<u8>>,
    operator: Option<ExecNode<'p>>,
}

impl<'p> FkEnforcer<'p> {
    /// Prepares to enforce the foreign keys in `plan` on a statement's changes. `all` holds the
    /// statement's write sets, and those whose tables appear in `plan` are moved out of it. `modes`
    /// determines which checks are deferred until commit.
    pub fn new(
        plan: &'p Arc<ForeignKeyPlan>,
        all: &mut Vec<WriteSet<'p>>,
        modes: ConstraintModes,
    ) -> FkEnforcer<'p> {
        let mut direct_tables = Vec::new();
        let changes = plan.tables.iter().enumerate().map(|(at, related)| {
            match all.iter().position(|changes| changes.table().id == related.table.id) {
                Some(changed) => {
                    direct_tables.push(at);
                    all.swap_remove(changed)
                }
                None => WriteSet::new(&related.table, &related.layout, &related.checks),
            }
        });
        let changes = changes.collect();
        let types = plan.keys.iter().map(|key| {
            let (child, parent) = (&plan.tables[key.child].table, &plan.tables[key.parent].table);
            KeyTypes::new(child, &key.columns, parent, &key.referenced)
        });
        FkEnforcer {
            plan,
            modes,
            deferred_checks: Vec::new(),
            changes,
            direct_tables,
            after: None,
            announced_tables: 0,
            announced_after: None,
            parent_checks: VecDeque::new(),
            cascaded: VecDeque::new(),
            keys: plan.keys.iter().map(|_| KeyState::default()).collect(),
            types: types.collect(),
            search: None,
            checks_after_actions: VecDeque::new(),
            no_action_checks: VecDeque::new(),
            writes: Vec::new(),
            locks: ConstraintLocks::new(),
            written: None,
        }
    }

    /// Applies referential actions and checks all foreign keys. Returns `Pending` if the slice runs
    /// out first, and fails with 23503 on a violation.
    pub fn advance(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        loop {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if let Some(search) = self.search.take() {
                ready!(self.continue_search(search, context)?);
            } else if let Some((table, change)) = self.next_written() {
                self.check_written(*table, change, context)?;
            } else if let Some((table, location)) = self.next_unannounced(context) {
                self.announce_stored(table, &location, context);
            } else if let Some((table, location)) = self.next_changed() {
                self.check_change(table, &location, context)?;
            } else if let Some((key, location)) = self.parent_checks.pop_front() {
                self.check_child(key, &location, false, context)?;
            } else if let Some((key, location, row)) = self.next_unvalidated() {
                self.check_if_moved(key, &location, &row, context)?;
            } else if let Some(key) = self.keys.iter().position(|key| !key.removed.is_empty()) {
                self.begin_search(key, context)?;
            } else if let Some((key, location)) = self.checks_after_actions.pop_front() {
                self.check_child(key, &location, false, context)?;
            } else if let Some((key, location)) = self.no_action_checks.pop_front() {
                self.check_child(key, &location, true, context)?;
            } else {
                return Poll::Ready(Ok(()));
            }
            // Charge the slice after the step, because a search cannot progress with an exhausted
            // slice.
            context.slice.charge_rows(1);
        }
    }

    /// Takes the checks that were deferred until commit.
    pub fn take_deferred_checks(&mut self) -> Vec<DeferredFkCheck> {
        std::mem::take(&mut self.deferred_checks)
    }

    /// Handles the child row at `location` violating the foreign key at index `at` in the plan.
    /// Fails with `error`, unless the check is deferred until commit. `lost_parent` is true if the
    /// parent was removed, and false if the child was written without one.
    fn fail_or_defer(
        &mut self,
        at: usize,
        location: &RowLocation,
        lost_parent: bool,
        error: SqlError,
    ) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let ends_with_copy = !lost_parent && self.modes.waits_for_copy(self.plan, key);
        let child = &self.plan.tables[key.child].table;
        if !ends_with_copy && !self.modes.is_deferred(child, &key.name, key.deferral) {
            return Err(error);
        }
        let (references, location) = (self.plan.clone(), location.clone());
        let check = DeferredFkCheck { references, key: at, location, lost_parent, ends_with_copy };
        self.deferred_checks.push(check);
        Ok(())
    }

    /// Returns the writes to commit for all tables in the foreign key plan, including those of
    /// referential actions, together with the command `tag`. Returns `Pending` if the time slice
    /// runs out first.
    pub fn finish(&mut self, tag: CommandTag, context: &ExecContext<'_>) -> Poll<ExecOutcome> {
        while let Some(changes) = self.changes.last_mut() {
            let outcome = ready!(changes.finish(tag, context.slice));
            self.writes.extend(outcome.writes);
            constraint_locks::merge(&mut self.locks, outcome.locks);
            self.changes.pop();
        }
        let (writes, locks) = (std::mem::take(&mut self.writes), std::mem::take(&mut self.locks));
        Poll::Ready(ExecOutcome { tag, writes, locks })
    }

    /// Returns the next row that the statement itself changed and whose stored version has not been
    /// announced to a remote reader, as (table position in the plan, row location).
    fn next_unannounced(&mut self, context: &ExecContext<'_>) -> Option<(usize, RowLocation)> {
        while context.reader.is_remote() {
            let table = *self.direct_tables.get(self.announced_tables)?;
            self.announced_after = self.changes[table].next_location(self.announced_after.as_ref());
            match &self.announced_after {
                Some(location) => return Some((table, location.clone())),
                None => self.announced_tables += 1,
            }
        }
        None
    }

    /// Announces the read of the stored row at `location` in the table at index `table` in the plan.
    fn announce_stored(&self, table: usize, location: &RowLocation, context: &ExecContext<'_>) {
        prefetch::announce(context, |context| self.changes[table].stored_row(location, context));
    }

    /// Announces the lookup of the parent of the child `row` through the foreign key at index `at`.
    fn announce_parent(&self, at: usize, row: &Row, context: &ExecContext<'_>) {
        let key = &self.plan.keys[at];
        prefetch::announce(context, |context| {
            self.has_parent(at, &key_values(row, &key.columns), context)
        });
    }

    /// Announces the lookups of the children of the `removed` keys of the foreign key at index `at`.
    fn announce_children(
        &self,
        at: usize,
        removed: &BTreeMap<Vec<u8>, RemovedKey>,
        context: &ExecContext<'_>,
    ) {
        let key = &self.plan.keys[at];
        let Physical::Scan(scan) = &key.children else { return };
        if !key.finds_by_key || !context.reader.is_remote() {
            return;
        }
        for removed in removed.values() {
            if let Ok(Some(params)) =
                self.types[at].counterpart(Side::Parent, &removed.values, &context.eval)
            {
                prefetch::announce_scan(scan, &params, context);
            }
        }
    }

    fn next_changed(&mut self) -> Option<(usize, RowLocation)> {
        while let Some(table) = self.direct_tables.last().copied() {
            if let Some(location) = self.changes[table].next_location(self.after.as_ref()) {
                self.after = Some(location.clone());
                return Some((table, location));
            }
            self.direct_tables.pop();
            self.after = None;
        }
        self.cascaded.pop_front()
    }

    fn check_change(
        &mut self,
        table: usize,
        location: &RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let changes = &self.changes[table];
        let stored = changes.stored_row(location, context)?;
        let now = changes.current_row(location, context)?;
        if let Some(row) = &now {
            let before = match changes.origin_of(location) {
                Some(origin) => changes.stored_row(origin, context)?,
                None if changes.has_moved(location) => None,
                None => stored.clone(),
            };
            self.check_as_child(table, location, row, before.as_ref(), context)?;
        }
        let Some(stored) = stored else { return Ok(()) };
        let changes = &self.changes[table];
        let successor = match changes.destination_of(location) {
            Some(destination) => changes.current_row(destination, context)?,
            None if changes.origin_of(location).is_some() => None,
            None => now,
        };
        self.check_as_parent(table, &stored, |_, _| successor.as_deref(), context)
    }

    /// Checks that `row`, written at `location` in the table at index `table` in the plan, has a
    /// parent for each foreign key whose value is new. `before` is the row's previous version, or
    /// `None` for an inserted row.
    fn check_as_child(
        &mut self,
        table: usize,
        location: &RowLocation,
        row: &Row,
        before: Option<&Row>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for (at, key) in self.plan.keys.iter().enumerate().filter(|(_, key)| key.child == table) {
            let values = key_values(row, &key.columns);
            if key.may_lose_parents
                && let Some(bytes) = self.types[at].encode(Side::Child, &values, &context.eval)?
            {
                context.memory.reserve_key(&bytes)?;
                self.keys[at].written_children.entry(bytes).or_default().push(location.clone());
            }
            let has_moved =
                key.rechecks_moved_children() && self.changes[table].origin_of(location).is_some();
            let is_new =
                has_moved || before.is_none_or(|before| key_values(before, &key.columns) != values);
            let is_remote = context.reader.is_remote();
            if !is_new || !is_remote && self.has_parent(at, &values, context)? {
                continue;
            }
            if !is_remote && !key.has_actions() {
                let error = self.no_parent(key, row);
                self.fail_or_defer(at, location, false, error)?;
                continue;
            }
            context.memory.reserve_key(&location.1)?;
            self.announce_parent(at, row, context);
            match key.has_actions() {
                true => self.checks_after_actions.push_back((at, location.clone())),
                false => self.parent_checks.push_back((at, location.clone())),
            }
        }
        Ok(())
    }

    /// Records the referenced key values that an update or delete of the parent `row` removes, so
    /// that its children are searched for later. `table` is the index of the parent table in the
    /// plan. `successor` returns the row's new version for a key with these referenced columns, or
    /// `None` if it was deleted.
    fn check_as_parent<'r>(
        &mut self,
        table: usize,
        row: &Row,
        successor: impl Fn(&FkConstraint, &[ColumnIndex]) -> Option<&'r [Datum]>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for (at, key) in self.plan.keys.iter().enumerate() {
            let Some(referenced) = key.referenced_in(table) else { continue };
            let values = key_values(row, referenced);
            let new_values = successor(key, referenced).map(|new| key_values(new, referenced));
            if new_values.as_ref() == Some(&values)
                || !self.needs_children(at, new_values.is_none())
            {
                continue;
            }
            let bytes = self.types[at].encode(Side::Parent, &values, &context.eval)?;
            let Some(bytes) = bytes else { continue };
            if self.keys[at].handled.insert(bytes.clone()) {
                self.keys[at].removed.insert(bytes, RemovedKey { values, new_values });
            }
        }
        Ok(())
    }

    /// Returns whether a child row whose referencing columns hold `values` satisfies the foreign
    /// key at index `at` in the plan, taking the statement's own writes to the parent table into
    /// account.
    fn has_parent(
        &self,
        at: usize,
        values: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let key = &self.plan.keys[at];
        let parent = ParentKey {
            rows: &self.changes[key.parent],
            columns: &key.referenced,
            arbiter: key.arbiter,
            types: &self.types[at],
            match_full: key.match_full,
        };
        parent.is_satisfied_by(values, context, |row| {
            let Some(ReferencedPartitions { routing, leaves }) = key.partitions.as_deref() else {
                return parent.rows.has_row_with(parent.arbiter, row, context);
            };
            let routed = routing.route(row, &context.eval)?.ok();
            match routed.and_then(|at| Some((at, routing.leaves[at].own_key(key.arbiter)?))) {
                Some((at, own)) => self.changes[leaves[at].0].has_row_with(
                    own,
                    &routing.leaves[at].own_row(row),
                    context,
                ),
                // The partitioned table has no rows, but reading it detects a stale plan.
                None => parent.rows.has_row_with(parent.arbiter, row, context),
            }
        })
    }

    fn no_parent(&self, key: &FkConstraint, row: &Row) -> SqlError {
        let (child, parent) = (self.changes[key.child].table(), self.changes[key.parent].table());
        constraint_errors::no_parent(child, parent, &key.name, &key.columns, row)
    }

    /// Starts searching the snapshot for the children of removed parent keys, for the foreign key
    /// at index `at` in the plan. Children that the statement itself wrote get their ON DELETE or
    /// ON UPDATE action immediately.
    fn begin_search(&mut self, at: usize, context: &ExecContext<'_>) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let removed = std::mem::take(&mut self.keys[at].removed);
        for (bytes, removed) in &removed {
            let (child, parent) = (&self.changes[key.child], self.changes[key.parent].table());
            child.require_lock(constraint_locks::removed_key(
                child.table(),
                &key.columns,
                parent,
                &key.referenced,
                &removed.values,
            )?);
            let locations = self.keys[at].written_children.get(bytes).cloned().unwrap_or_default();
            for location in locations {
                let row = self.changes[key.child].current_row(&location, context)?;
                let Some(row) = row else { continue };
                if self.referenced_key(at, &row, context)?.as_ref() == Some(bytes) {
                    self.apply_action(at, location, row, removed, context)?;
                }
            }
        }
        self.announce_children(at, &removed, context);
        let remaining =
            if key.finds_by_key { removed.keys().cloned().collect() } else { VecDeque::new() };
        let operator = (!key.finds_by_key).then(|| open(&key.children));
        self.search = Some(ChildSearch { key: at, removed, remaining, operator });
        Ok(())
    }

    /// Returns the encoding of the parent key that the child `row` references through the foreign
    /// key at index `at` in the plan, or `None` if it references none.
    fn referenced_key(
        &self,
        at: usize,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Vec<u8>>> {
        let values = key_values(row, &self.plan.keys[at].columns);
        self.types[at].encode(Side::Child, &values, &context.eval)
    }

    fn continue_search(
        &mut self,
        mut search: ChildSearch<'p>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Poll<()>> {
        let key = &self.plan.keys[search.key];
        if search.operator.is_none() {
            if search.remaining.is_empty() {
                return Ok(Poll::Ready(()));
            }
            search.operator = Some(open(&key.children));
        }
        let Some(operator) = &mut search.operator else { return Ok(Poll::Ready(())) };
        let wanted = search.remaining.front().and_then(|bytes| search.removed.get(bytes));
        let params = wanted.map_or(Ok(Some(Vec::new())), |removed| {
            self.types[search.key].counterpart(Side::Parent, &removed.values, &context.eval)
        })?;
        let found = match params {
            // The child's column type cannot represent the key, so no child matches.
            None => None,
            Some(params) => {
                let eval = EvalContext { params: &params, ..context.eval };
                match operator.next(&ExecContext { eval, ..*context }) {
                    Poll::Pending => {
                        self.search = Some(search);
                        return Ok(Poll::Pending);
                    }
                    Poll::Ready(found) => found?,
                }
            }
        };
        let Some(rows) = found else {
            search.operator = None;
            search.remaining.pop_front();
            self.search = (!search.remaining.is_empty()).then_some(search);
            return Ok(Poll::Ready(()));
        };
        for row in rows {
            let location = self.changes[key.child].locate(&row)?;
            let bytes = self.referenced_key(search.key, &row, context)?;
            let removed = bytes.and_then(|bytes| search.removed.get(&bytes));
            // Children in the write set were handled when the search started.
            if let Some(removed) =
                removed.filter(|_| !self.changes[key.child].is_changed(&location))
            {
                self.apply_action(search.key, location, row, removed, context)?;
            }
        }
        self.search = Some(search);
        Ok(Poll::Ready(()))
    }

    /// Applies the ON DELETE or ON UPDATE action of the foreign key at index `at` in the plan to
    /// the child `row` at `location`. `removed` is the parent key that was deleted or changed.
    fn apply_action(
        &mut self,
        at: usize,
        location: RowLocation,
        row: Row,
        removed: &RemovedKey,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let action = if removed.new_values.is_some() { &key.on_update } else { &key.on_delete };
        let action = if self.only_checks(action) { &FkAction::NoAction } else { action };
        self.announce_stored(key.child, &location, context);
        let mut new = row.clone();
        match (action, &removed.new_values) {
            (FkAction::NoAction, _) => {
                self.announce_parent(at, &row, context);
                context.memory.reserve_key(&location.1)?;
                self.no_action_checks.push_back((at, location));
                return Ok(());
            }
            (FkAction::Restrict, _) => {
                self.note_child(key, &location, context);
                return Err(self.still_referenced(key, &row));
            }
            (FkAction::Cascade, None) if self.written.is_some() => {
                return self.report_action(key.child, &location, row, context);
            }
            (FkAction::Cascade, None) => {
                self.changes[key.child].delete(location.clone(), &row, context)?;
                self.cascaded.push_back((key.child, location));
                return Ok(());
            }
            (FkAction::Cascade, Some(now)) => {
                let child = self.changes[key.child].table();
                let parent = self.changes[key.parent].table();
                for ((value, own), other) in now.iter().zip(&key.columns).zip(&key.referenced) {
                    let from = parent.columns[usize::from(*other)].ty;
                    let to = &child.columns[usize::from(*own)];
                    let value = convert(value.clone(), from, to.ty, &context.eval.text())?;
                    new[usize::from(*own)] = typmod::apply(to.ty, to.typmod, value, false)?;
                }
                if key_values(&new, &key.columns) == key_values(&row, &key.columns) {
                    // The assignment rounded the new key back to the removed one.
                    self.no_action_checks.push_back((at, location));
                    return Ok(());
                }
            }
            (FkAction::Set(assignments), _) => {
                // Only the hosted statement can evaluate the defaults that call user code.
                let is_hosted = |(_, value): &&(ColumnIndex, Expr)| value.calls_user_code();
                for (column, value) in
                    assignments.iter().filter(|assignment| !is_hosted(assignment))
                {
                    new[usize::from(*column)] = value.eval(&row, &context.eval)?;
                }
                if !assignments.iter().any(|assignment| is_hosted(&assignment))
                    && key_values(&new, &key.columns) == key_values(&row, &key.columns)
                {
                    // SET DEFAULT assigned the removed key again, so a parent must exist in the
                    // end.
                    self.no_action_checks.push_back((at, location));
                    return Ok(());
                }
            }
        }
        if self.written.is_some() {
            return self.report_action(key.child, &location, [row, new].concat(), context);
        }
        let changes = &mut self.changes[key.child];
        let new_location = changes.update(location.clone(), &row, new, context)?;
        if new_location != location {
            self.cascaded.push_back((key.child, location));
        }
        self.cascaded.push_back((key.child, new_location));
        Ok(())
    }

    /// Rechecks the child row at `location` against the foreign key at index `at` in the plan. If
    /// the row still exists and has no parent, fails with 23503 or defers the check until commit.
    /// `lost_parent` selects the error message for a removed parent.
    fn check_child(
        &mut self,
        at: usize,
        location: &RowLocation,
        lost_parent: bool,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let Some(row) = self.changes[key.child].current_row(location, context)? else {
            return Ok(());
        };
        if self.has_parent(at, &key_values(&row, &key.columns), context)? {
            return Ok(());
        }
        let error = match lost_parent {
            true => self.still_referenced(key, &row),
            false => self.no_parent(key, &row),
        };
        let checked = self.fail_or_defer(at, location, lost_parent, error);
        checked.inspect_err(|_| self.note_child(key, location, context))
    }

    /// Reports the child row that violates `key` to the reader, because the violation is not final
    /// if a concurrent transaction is about to delete or update that row.
    fn note_child(&self, key: &FkConstraint, location: &RowLocation, context: &ExecContext<'_>) {
        context.reader.note_conflict(self.changes[key.child].table(), location.0, &location.1);
    }

    fn still_referenced(&self, key: &FkConstraint, row: &Row) -> SqlError {
        let (child, parent) = (self.changes[key.child].table(), self.changes[key.parent].table());
        constraint_errors::still_referenced(
            child,
            parent,
            &key.name,
            &key.columns,
            &key.referenced,
            row,
        )
    }
}

/// The referenced side of a foreign key.
pub struct ParentKey<'a, 'p> {
    pub rows: &'a WriteSet<'p>,
    /// The referenced columns.
    pub columns: &'a [ColumnIndex],
    /// The unique key on the referenced columns.
    pub arbiter: Arbiter,
    pub types: &'a KeyTypes,
    pub match_full: bool,
}

impl ParentKey<'_, '_> {
    /// Returns whether a child with these key values satisfies the foreign key: either the parent
    /// has a row with equal values, or a value is NULL. With `match_full`, NULLs are accepted only
    /// if all values are NULL. `exists` looks up a row that has only the referenced columns.
    pub fn is_satisfied_by(
        &self,
        values: &[Datum],
        context: &ExecContext<'_>,
        exists: impl FnOnce(&Row) -> SqlResult<bool>,
    ) -> SqlResult<bool> {
        let nulls = values.iter().filter(|value| value.is_null()).count();
        if nulls > 0 {
            return Ok(!self.match_full || nulls == values.len());
        }
        let Some(key) = self.types.counterpart(Side::Child, values, &context.eval)? else {
            return Ok(false);
        };
        let mut row = vec![Datum::Null; self.rows.table().columns.len()];
        for (value, column) in key.into_iter().zip(self.columns) {
            row[usize::from(*column)] = value;
        }
        exists(&row)
    }
}

fn key_values(row: &[Datum], columns: &[ColumnIndex]) -> Vec<Datum> {
    columns.iter().map(|column| row[usize::from(*column)].clone()).collect()
}
