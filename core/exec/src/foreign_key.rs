//! Foreign keys, once a statement has changed all its rows.
//!
//! Every changed row is looked at from both ends of the keys it is in:
//!
//! ```text
//!   as a child    it has a new key           is there a parent? else 23503
//!   as a parent   its key is gone            find the children: they go along, are set, or are in the way
//! ```
//!
//! Children that change are looked at in turn, until nothing changes any more. `NO ACTION` is judged at the very end: a
//! row in the way may be gone by then, or have found another parent with the same key.
//!
//! Children are looked for once for all keys that are gone, unless an index finds them by their key.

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

/// When the foreign keys are judged that a statement concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judged {
    pub all: When,
    /// Those that `SET CONSTRAINTS` has named since it said something of all, the latest last.
    pub named: Vec<(ConstraintName, When)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum When {
    /// With the statement: it is a transaction of its own, or `SET CONSTRAINTS … IMMEDIATE` says so.
    #[default]
    AtOnce,
    AsDeclared,
    /// `SET CONSTRAINTS … DEFERRED`.
    AtCommit,
}

/// A foreign key as `SET CONSTRAINTS` names it: all of the name, in a schema or in any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConstraintName {
    pub schema: Option<String>,
    pub name: String,
}

impl ConstraintName {
    /// Whether a constraint of `table` is one of this name.
    pub fn is_of(&self, table: &TableDef, name: &str) -> bool {
        self.name == name && self.schema.as_ref().is_none_or(|schema| *schema == table.schema)
    }
}

impl Judged {
    /// All alike.
    pub fn all(all: When) -> Judged {
        Judged { all, named: Vec::new() }
    }

    /// As `SET CONSTRAINTS` changes it; no names stand for `ALL`.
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

/// A row of a deferred foreign key that has no parent. It needs one, or has to be gone, when its transaction commits.
#[derive(Clone, Debug)]
pub struct Orphan {
    references: Arc<References>,
    key: usize,
    place: Place,
    /// Its parent went; else it came without one.
    lost_parent: bool,
}

impl Orphan {
    /// `23503` if the row is there as it was, and still has no parent.
    pub fn check(&self, context: &ExecContext<'_>) -> SqlResult<()> {
        let now = Judged::all(When::AtOnce);
        let mut now = Enforcement::new(&self.references, &mut Vec::new(), now);
        now.check_child(self.key, &self.place, self.lost_parent, context)
    }

    /// Whether it is of one of these foreign keys.
    pub fn is_among(&self, names: &[ConstraintName]) -> bool {
        let key = &self.references.keys[self.key];
        let table = &self.references.tables[key.child].table;
        names.iter().any(|name| name.is_of(table, &key.name))
    }
}

/// The foreign keys of one statement under way.
pub struct Enforcement<'p> {
    plan: &'p Arc<References>,
    judged: Judged,
    orphans: Vec<Orphan>,
    /// What changes in each table of the plan.
    changes: Vec<Changes<'p>>,
    /// The tables that the statement itself changes, and the last change to the last of them that was looked at.
    own: Vec<usize>,
    after: Option<Place>,
    /// Changed along with them, and still to be looked at.
    open: VecDeque<(usize, Place)>,
    keys: Vec<KeyState>,
    search: Option<Search<'p>>,
    /// Children that must have a parent in the end: the key, and where they are.
    in_the_way: VecDeque<(usize, Place)>,
    writes: Vec<RowWrite>,
}

impl Enforcement<'_> {
    /// As [`Changes::free`].
    pub fn free(&mut self, count: usize) -> bool {
        let has_writes = !self.writes.is_empty();
        self.writes.truncate(self.writes.len().saturating_sub(count));
        has_writes || self.changes.iter_mut().any(|changes| changes.free(count))
    }
}

/// What is known of a foreign key.
#[derive(Default)]
struct KeyState {
    /// Values that a parent had and has no more.
    gone: BTreeMap<Vec<u8>, Gone>,
    /// All of them so far.
    handled: BTreeSet<Vec<u8>>,
    /// Changed children, by the values they refer to.
    held: BTreeMap<Vec<u8>, Vec<Place>>,
}

struct Gone {
    values: Vec<Datum>,
    /// What the parent has instead; `None`: it was deleted.
    now: Option<Vec<Datum>>,
}

/// Looks for stored children of keys that are gone.
struct Search<'p> {
    key: usize,
    gone: BTreeMap<Vec<u8>, Gone>,
    /// Those still to be looked for, where each is looked for by itself.
    left: VecDeque<Vec<u8>>,
    operator: Option<Opened<'p>>,
}

impl<'p> Enforcement<'p> {
    /// Takes the changes to the tables of its keys out of `all` that the statement has changed.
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

    /// Goes on until every key holds, or until the slice is spent. `23503` if one does not.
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
            // Counted behind the step: a search needs a row's worth of the slice to get anywhere.
            context.slice.look_at(1);
        }
    }

    /// What is left to be judged when the transaction commits.
    pub fn take_orphans(&mut self) -> Vec<Orphan> {
        std::mem::take(&mut self.orphans)
    }

    /// A foreign key does not hold: `error`, unless it is judged later, or again with rows that are not here yet.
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

    /// The outcome of the statement, with the writes to all tables.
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

    /// A row that is there now, and was `before`.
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
            // Where it was before, it may have waited for a parent.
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

    /// A row that was there, and what became of it.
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

    /// Whether a child with these values may be there.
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

    /// Handles the changed children of the keys that are gone, and begins to look for the stored ones.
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

    /// Whether a child refers to the values with these bytes.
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
            // No value of the column's type is equal.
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
            // Changed children were handled before.
            if let Some(gone) = gone.filter(|_| !self.changes[key.child].has(&place)) {
                self.act(search.key, place, row, gone, context)?;
            }
        }
        self.search = Some(search);
        Ok(Poll::Ready(()))
    }

    /// Does to a child what its key says, now that its parent is gone or has another key.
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
                    // The default is the very key that is gone.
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

    /// `23503` if a child is still there and has no parent.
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

/// Whether a child with these values may be there: `parent` has a row with them in the columns of its key `target`, or
/// there is a NULL among them.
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

/// Bytes that are the same for equal values of both ends of a key; `None` if one is NULL.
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

/// The values as ones of a child's columns, or `Err` if it cannot have them.
fn fitted(values: &[Datum], columns: &[ColumnIndex], child: &TableDef) -> Result<Vec<Datum>, ()> {
    let fitted = values.iter().zip(columns).map(|(value, column)| {
        match fit(value.clone(), child.columns[usize::from(*column)].ty) {
            Fit::Exact(value) => Ok(value),
            _ => Err(()),
        }
    });
    fitted.collect()
}
