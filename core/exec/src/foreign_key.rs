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
//! parent may have taken over the key.
//!
//! The child table is scanned once for all removed keys, unless an index can look up each key.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::EvalContext;
use basalt_plan::Arbiter;
use basalt_plan::foreign_key::{Action, Reference, References};
use basalt_types::schema::{ColumnIndex, Deferral, TableDef};
use basalt_types::{Datum, RowWrite};

use super::key::{Fit, fit, hash_key};
use super::operator::{Opened, Row, open};
use super::{CommandTag, ExecContext, ExecOutcome, violation};
use crate::write_set::{Changes, Place};

/// The `SET CONSTRAINTS` state, which determines when each foreign key is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judged {
    pub all: When,
    /// The modes of the constraints named since the last `SET CONSTRAINTS ALL`, most recent last.
    pub named: Vec<(ConstraintName, When)>,
}

/// The time at which a foreign key is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum When {
    /// Check at the end of the statement, because it runs in autocommit mode or after
    /// `SET CONSTRAINTS … IMMEDIATE`.
    #[default]
    AtOnce,
    /// Follow the constraint's `INITIALLY` clause.
    AsDeclared,
    /// Check deferrable constraints at commit, after `SET CONSTRAINTS … DEFERRED`.
    AtCommit,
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
    pub fn is_of(&self, table: &TableDef, name: &str) -> bool {
        self.name == name && self.schema.as_ref().is_none_or(|schema| *schema == table.schema)
    }
}

impl Judged {
    /// Creates a state with the same mode for all constraints.
    pub fn all(all: When) -> Judged {
        Judged { all, named: Vec::new() }
    }

    /// Applies `SET CONSTRAINTS`. An empty `names` means `ALL`.
    #[must_use]
    pub fn set(self, names: Vec<ConstraintName>, when: When) -> Judged {
        if names.is_empty() {
            return Judged::all(when);
        }
        let mut named = self.named;
        named.retain(|(known, _)| !names.contains(known));
        named.extend(names.into_iter().map(|name| (name, when)));
        Judged { named, ..self }
    }

    fn when(&self, table: &TableDef, name: &str) -> When {
        let named = self.named.iter().rev().find(|(of, _)| of.is_of(table, name));
        named.map_or(self.all, |(_, when)| *when)
    }
}

/// A child row that violates a deferred foreign key. By commit, it must have a parent or be
/// deleted.
#[derive(Clone, Debug)]
pub struct Orphan {
    references: Arc<References>,
    key: usize,
    place: Place,
    /// Whether the parent was removed, as opposed to the child being written without one. This
    /// selects the error message.
    lost_parent: bool,
}

impl Orphan {
    /// Fails with 23503 if the child row still exists and has no parent.
    pub fn check(&self, context: &ExecContext<'_>) -> SqlResult<()> {
        let now = Judged::all(When::AtOnce);
        let mut now = Enforcement::new(&self.references, &mut Vec::new(), now);
        now.check_child(self.key, &self.place, self.lost_parent, context)
    }

    /// Returns whether any of `names` matches this check's foreign key.
    pub fn is_among(&self, names: &[ConstraintName]) -> bool {
        let key = &self.references.keys[self.key];
        let table = &self.references.tables[key.child].table;
        names.iter().any(|name| name.is_of(table, &key.name))
    }
}

/// The resumable state of foreign key enforcement for one statement.
pub struct Enforcement<'p> {
    plan: &'p Arc<References>,
    judged: Judged,
    orphans: Vec<Orphan>,
    /// The write set of each table in the plan, by position.
    changes: Vec<Changes<'p>>,
    /// The tables that the statement changed directly and that remain to be checked. `after` is the
    /// last location checked in the last of them.
    own: Vec<usize>,
    after: Option<Place>,
    /// The (table, location) pairs changed by referential actions and not yet checked.
    open: VecDeque<(usize, Place)>,
    keys: Vec<KeyState>,
    search: Option<Search<'p>>,
    /// The (foreign key, location) pairs of children that must have a parent at the end of the
    /// statement.
    in_the_way: VecDeque<(usize, Place)>,
    writes: Vec<RowWrite>,
}

impl Enforcement<'_> {
    /// Frees up to `count` buffered rows. Returns false once none are left.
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
    gone: BTreeMap<Vec<u8>, Gone>,
    /// All removed parent keys so far, so that each is handled once.
    handled: BTreeSet<Vec<u8>>,
    /// The children that the statement has written, indexed by the key that they reference.
    held: BTreeMap<Vec<u8>, Vec<Place>>,
}

struct Gone {
    values: Vec<Datum>,
    /// The parent's new key values, or `None` if it was deleted.
    now: Option<Vec<Datum>>,
}

/// A search of the snapshot for the children of removed parent keys.
struct Search<'p> {
    key: usize,
    gone: BTreeMap<Vec<u8>, Gone>,
    /// The keys still to look up, if the children are found by key rather than by one scan.
    left: VecDeque<Vec<u8>>,
    operator: Option<Opened<'p>>,
}

impl<'p> Enforcement<'p> {
    /// Starts enforcement. Takes ownership of the write sets in `all` whose tables appear in
    /// `plan`.
    pub fn new(
        plan: &'p Arc<References>,
        all: &mut Vec<Changes<'p>>,
        judged: Judged,
    ) -> Enforcement<'p> {
        let mut own = Vec::new();
        let changes = plan.tables.iter().enumerate().map(|(at, related)| {
            match all.iter().position(|changes| changes.table().id == related.table.id) {
                Some(changed) => {
                    own.push(at);
                    all.swap_remove(changed)
                }
                None => Changes::new(&related.table, &related.layout, &related.checks),
            }
        });
        let changes = changes.collect();
        Enforcement {
            plan,
            judged,
            orphans: Vec::new(),
            changes,
            own,
            after: None,
            open: VecDeque::new(),
            keys: plan.keys.iter().map(|_| KeyState::default()).collect(),
            search: None,
            in_the_way: VecDeque::new(),
            writes: Vec::new(),
        }
    }

    /// Applies referential actions and checks all foreign keys. Returns `Pending` if the slice runs
    /// out first, and fails with 23503 on a violation.
    pub fn advance(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        loop {
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            if let Some(search) = self.search.take() {
                ready!(self.go_on(search, context)?);
            } else if let Some((table, place)) = self.next_changed() {
                self.look_at(table, &place, context)?;
            } else if let Some(key) = self.keys.iter().position(|key| !key.gone.is_empty()) {
                self.begin_search(key, context)?;
            } else if let Some((key, place)) = self.in_the_way.pop_front() {
                self.check_child(key, &place, true, context)?;
            } else {
                return Poll::Ready(Ok(()));
            }
            // Charge the slice after the step, because a search cannot progress with an exhausted
            // slice.
            context.slice.look_at(1);
        }
    }

    /// Takes the checks that were deferred until commit.
    pub fn take_orphans(&mut self) -> Vec<Orphan> {
        std::mem::take(&mut self.orphans)
    }

    /// Handles a violation of foreign key `at`. Returns `error`, unless the check is deferred until
    /// commit or the statement will be restarted with missing remote rows.
    fn refuse(
        &mut self,
        at: usize,
        place: &Place,
        lost_parent: bool,
        error: SqlError,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if context.reader.is_missing_rows() {
            return Ok(());
        }
        let Reference { name, child, deferral, .. } = &self.plan.keys[at];
        let waits = match self.judged.when(&self.plan.tables[*child].table, name) {
            When::AtOnce => false,
            When::AsDeclared => *deferral == Deferral::InitiallyDeferred,
            When::AtCommit => *deferral != Deferral::NotDeferrable,
        };
        if !waits {
            return Err(error);
        }
        let (references, place) = (self.plan.clone(), place.clone());
        self.orphans.push(Orphan { references, key: at, place, lost_parent });
        Ok(())
    }

    /// Returns the statement's outcome with the writes to all involved tables, or `Pending` if the
    /// slice runs out first.
    pub fn finish(&mut self, tag: CommandTag, context: &ExecContext<'_>) -> Poll<ExecOutcome> {
        while let Some(changes) = self.changes.last_mut() {
            let outcome = ready!(changes.finish(tag, context.slice));
            self.writes.extend(outcome.writes);
            self.changes.pop();
        }
        Poll::Ready(ExecOutcome { tag, writes: std::mem::take(&mut self.writes) })
    }

    fn next_changed(&mut self) -> Option<(usize, Place)> {
        while let Some(table) = self.own.last().copied() {
            if let Some(place) = self.changes[table].next_place(self.after.as_ref()) {
                self.after = Some(place.clone());
                return Some((table, place));
            }
            self.own.pop();
            self.after = None;
        }
        self.open.pop_front()
    }

    fn look_at(&mut self, table: usize, place: &Place, context: &ExecContext<'_>) -> SqlResult<()> {
        let changes = &self.changes[table];
        let stored = changes.stored_row(place, context)?;
        let now = changes.current_row(place, context)?;
        if let Some(row) = &now {
            let before = match changes.origin_of(place) {
                Some(origin) => changes.stored_row(origin, context)?,
                None if changes.has_left(place) => None,
                None => stored.clone(),
            };
            self.look_at_child(table, place, row, before.as_ref(), context)?;
        }
        let Some(stored) = stored else { return Ok(()) };
        let changes = &self.changes[table];
        let successor = match changes.destination_of(place) {
            Some(destination) => changes.current_row(destination, context)?,
            None if changes.origin_of(place).is_some() => None,
            None => now,
        };
        self.look_at_parent(table, &stored, successor.as_ref())
    }

    /// Checks that a written row has a parent for each foreign key whose value is new. `before` is
    /// the row's previous version.
    fn look_at_child(
        &mut self,
        table: usize,
        place: &Place,
        row: &Row,
        before: Option<&Row>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for (at, key) in self.plan.keys.iter().enumerate().filter(|(_, key)| key.child == table) {
            let values = values_of(row, &key.columns);
            if key.may_lose_parents
                && let Some(bytes) = bytes_of(&self.changes[table], &key.columns, &values)?
            {
                context.memory.take_key(&bytes)?;
                self.keys[at].held.entry(bytes).or_default().push(place.clone());
            }
            // A row that moved may have a deferred check under its old location, so check it again.
            let may_wait = key.deferral != Deferral::NotDeferrable
                && self.changes[table].origin_of(place).is_some();
            let is_new =
                may_wait || before.is_none_or(|before| values_of(before, &key.columns) != values);
            if is_new && !self.has_parent(key, &values, context)? {
                let error = self.no_parent(key, row);
                self.refuse(at, place, false, error, context)?;
            }
        }
        Ok(())
    }

    /// Records the referenced keys that a parent `row` has lost. `now` is its new version, or
    /// `None` if it was deleted.
    fn look_at_parent(&mut self, table: usize, row: &Row, now: Option<&Row>) -> SqlResult<()> {
        for (at, key) in self.plan.keys.iter().enumerate().filter(|(_, key)| key.parent == table) {
            let values = values_of(row, &key.referenced);
            let now = now.map(|now| values_of(now, &key.referenced));
            if now.as_ref() == Some(&values) {
                continue;
            }
            let bytes = bytes_of(&self.changes[table], &key.referenced, &values)?;
            let Some(bytes) = bytes else { continue };
            if self.keys[at].handled.insert(bytes.clone()) {
                self.keys[at].gone.insert(bytes, Gone { values, now });
            }
        }
        Ok(())
    }

    /// Returns whether a child with these key values satisfies the foreign key.
    fn has_parent(
        &self,
        key: &Reference,
        values: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let target = (&key.referenced[..], key.arbiter);
        has_parent(&self.changes[key.parent], target, key.match_full, values, context)
    }

    fn no_parent(&self, key: &Reference, row: &Row) -> SqlError {
        let (child, parent) = (self.changes[key.child].table(), self.changes[key.parent].table());
        violation::no_parent(child, parent, &key.name, &key.columns, row)
    }

    /// Applies the referential action to children in the write set whose parent key was removed,
    /// then starts searching the snapshot for other children.
    fn begin_search(&mut self, at: usize, context: &ExecContext<'_>) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let gone = std::mem::take(&mut self.keys[at].gone);
        for (bytes, gone) in &gone {
            let places = self.keys[at].held.get(bytes).cloned().unwrap_or_default();
            for place in places {
                let row = self.changes[key.child].current_row(&place, context)?;
                let Some(row) = row else { continue };
                if values_of(&row, &key.columns) == gone.values || self.refers(key, &row, bytes)? {
                    self.act(at, place, row, gone, context)?;
                }
            }
        }
        let left = if key.finds_by_key { gone.keys().cloned().collect() } else { VecDeque::new() };
        let operator = (!key.finds_by_key).then(|| open(&key.children));
        self.search = Some(Search { key: at, gone, left, operator });
        Ok(())
    }

    /// Returns whether the child `row` references the key whose encoding is `bytes`.
    fn refers(&self, key: &Reference, row: &Row, bytes: &[u8]) -> SqlResult<bool> {
        let values = values_of(row, &key.columns);
        let own = bytes_of(&self.changes[key.child], &key.columns, &values)?;
        Ok(own.as_deref() == Some(bytes))
    }

    fn go_on(&mut self, mut search: Search<'p>, context: &ExecContext<'_>) -> SqlResult<Poll<()>> {
        let key = &self.plan.keys[search.key];
        if search.operator.is_none() {
            if search.left.is_empty() {
                return Ok(Poll::Ready(()));
            }
            search.operator = Some(open(&key.children));
        }
        let Some(operator) = &mut search.operator else { return Ok(Poll::Ready(())) };
        let wanted = search.left.front().and_then(|bytes| search.gone.get(bytes));
        let child = self.changes[key.child].table();
        let params =
            wanted.map_or(Ok(Vec::new()), |gone| fitted(&gone.values, &key.columns, child));
        let found = match params {
            // The key is out of range for the child's column type, so no child matches.
            Err(()) => None,
            Ok(params) => {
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
            search.left.pop_front();
            self.search = (!search.left.is_empty()).then_some(search);
            return Ok(Poll::Ready(()));
        };
        for row in rows {
            let place = self.changes[key.child].place(&row, context)?;
            let values = values_of(&row, &key.columns);
            let bytes = bytes_of(&self.changes[key.child], &key.columns, &values)?;
            let gone = bytes.and_then(|bytes| search.gone.get(&bytes));
            // Children in the write set were handled when the search started.
            if let Some(gone) = gone.filter(|_| !self.changes[key.child].has(&place)) {
                self.act(search.key, place, row, gone, context)?;
            }
        }
        self.search = Some(search);
        Ok(Poll::Ready(()))
    }

    /// Applies the ON DELETE or ON UPDATE action of foreign key `at` to a child whose parent key
    /// was removed.
    fn act(
        &mut self,
        at: usize,
        place: Place,
        row: Row,
        gone: &Gone,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let action = if gone.now.is_some() { &key.on_update } else { &key.on_delete };
        let mut new = row.clone();
        match (action, &gone.now) {
            (Action::NoAction, _) => {
                context.memory.take_key(&place.1)?;
                self.in_the_way.push_back((at, place));
                return Ok(());
            }
            (Action::Restrict, _) => return Err(self.still_referenced(key, &row)),
            (Action::Cascade, None) => {
                self.changes[key.child].delete(place.clone(), context)?;
                self.open.push_back((key.child, place));
                return Ok(());
            }
            (Action::Cascade, Some(now)) => {
                let child = self.changes[key.child].table();
                for (value, column) in now.iter().zip(&key.columns) {
                    let at = usize::from(*column);
                    new[at] = match fit(value.clone(), child.columns[at].ty) {
                        Fit::Exact(value) => value,
                        Fit::Null => Datum::Null,
                        Fit::Below | Fit::Above => return Err(violation::out_of_range(child, at)),
                    };
                }
            }
            (Action::Set(assignments), _) => {
                for (column, value) in assignments {
                    new[usize::from(*column)] = value.eval(&row, &context.eval)?;
                }
                if values_of(&new, &key.columns) == values_of(&row, &key.columns) {
                    // SET DEFAULT assigned the removed key again, so a parent must exist in the
                    // end.
                    self.in_the_way.push_back((at, place));
                    return Ok(());
                }
            }
        }
        let changes = &mut self.changes[key.child];
        let new_place = changes.renew(place.clone(), &row, new, context)?;
        if new_place != place {
            self.open.push_back((key.child, place));
        }
        self.open.push_back((key.child, new_place));
        Ok(())
    }

    /// Reports a violation if the child at `location` still exists and has no parent.
    fn check_child(
        &mut self,
        at: usize,
        place: &Place,
        lost_parent: bool,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let key = &self.plan.keys[at];
        let Some(row) = self.changes[key.child].current_row(place, context)? else { return Ok(()) };
        if self.has_parent(key, &values_of(&row, &key.columns), context)? {
            return Ok(());
        }
        let error = match lost_parent {
            true => self.still_referenced(key, &row),
            false => self.no_parent(key, &row),
        };
        self.refuse(at, place, lost_parent, error, context)
    }

    fn still_referenced(&self, key: &Reference, row: &Row) -> SqlError {
        let (child, parent) = (self.changes[key.child].table(), self.changes[key.parent].table());
        let columns = (&key.columns[..], &key.referenced[..]);
        violation::still_referenced(child, parent, &key.name, columns, row)
    }
}

/// Returns whether a child with these key values satisfies a foreign key: either `parent` has a row
/// with the values in the referenced `columns`, or a value is NULL. With `match_full`, NULLs are
/// accepted only if all values are NULL.
pub fn has_parent(
    parent: &Changes<'_>,
    (columns, arbiter): (&[ColumnIndex], Arbiter),
    match_full: bool,
    values: &[Datum],
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    let nulls = values.iter().filter(|value| value.is_null()).count();
    if nulls > 0 {
        return Ok(!match_full || nulls == values.len());
    }
    let table = parent.table();
    let mut row = vec![Datum::Null; table.columns.len()];
    for (value, column) in values.iter().zip(columns) {
        let at = usize::from(*column);
        match fit(value.clone(), table.columns[at].ty) {
            Fit::Exact(value) => row[at] = value,
            _ => return Ok(false),
        }
    }
    parent.has_row_with(arbiter, &row, context)
}

fn values_of(row: &Row, columns: &[ColumnIndex]) -> Vec<Datum> {
    columns.iter().map(|column| row[usize::from(*column)].clone()).collect()
}

/// Encodes key values so that equal parent and child keys have equal bytes. Returns `None` if any
/// value is NULL.
fn bytes_of(
    changes: &Changes<'_>,
    columns: &[ColumnIndex],
    values: &[Datum],
) -> SqlResult<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    for (column, value) in columns.iter().zip(values) {
        if !hash_key(changes.table().columns[usize::from(*column)].ty, value, &mut bytes)? {
            return Ok(None);
        }
    }
    Ok(Some(bytes))
}

/// Coerces parent key values to the types of the child's columns. Returns `Err` if no child can
/// hold them.
fn fitted(values: &[Datum], columns: &[ColumnIndex], child: &TableDef) -> Result<Vec<Datum>, ()> {
    let fitted = values.iter().zip(columns).map(|(value, column)| {
        match fit(value.clone(), child.columns[usize::from(*column)].ty) {
            Fit::Exact(value) => Ok(value),
            _ => Err(()),
        }
    });
    fitted.collect()
}
