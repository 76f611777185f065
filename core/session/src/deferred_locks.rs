//! The rows of a cursor or portal with a locking clause, which are locked as they are fetched.
//!
//! Opening the cursor reads the candidate rows without locking them. Each fetch locks the next
//! ones, and compares them with their latest versions:
//!
//! | the row | action, as in PostgreSQL |
//! |---|---|
//! | is unchanged | It is returned. |
//! | was changed by the cursor's own transaction | It is skipped. |
//! | was changed by another transaction | Its new version is returned if it still qualifies. |
//!
//! The last case arises only at `READ COMMITTED`. To find the new version, the query runs again. It
//! then sees the commits of other transactions, but not the later writes of its own.
//!
//! A row is stored under its primary key, so a change of that key looks like a deletion and an
//! insertion. The fetch fails with 40001 if its row is gone and a new key has the row's other
//! values.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use basalt_base::codec::Writer;
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_plan::logical::{LockedTable, OwnChanges};
use basalt_plan::physical::LockPhase;
use basalt_plan::{Physical, Plan, Prepared, Relations, TableAccess};
use basalt_types::Datum;
use bytes::Bytes;

use crate::cursors::ValueRows;
use crate::locking_query::{Bounds, CandidateQuery};
use crate::runner::Frontend;

type Row = Vec<Datum>;

/// The number of candidates beyond a `LIMIT` that are read at first, to replace skipped rows.
const SPARE_ROWS: u64 = 15;
/// The factor by which the number of candidates grows if too many were skipped.
const GROWTH_FACTOR: u64 = 8;
/// The number of versions of one row after which a fetch fails.
const VERSIONS_MAX: usize = 100;
/// The number of rows that are compared between two opportunities to yield.
const ROWS_PER_YIELD: usize = 1_024;

/// The candidate rows of a cursor, and the query that reads them.
#[derive(Debug)]
pub(crate) struct DeferredLocks {
    /// The query for all candidates, or `None` if it had side effects and so cannot run again.
    source: Option<CandidateQuery>,
    params: Vec<Datum>,
    /// A statement with the accesses of a lock request.
    request: Prepared,
    /// The locked tables, by their positions in a candidate.
    tables: Vec<LockedTable>,
    /// The numbers of rows that have yet to be returned and skipped.
    remaining: Bounds,
    candidates: ValueRows,
    /// The number of leading `candidates` that have been returned or skipped.
    passed: usize,
    /// The limit of the last run of `source`, and whether it was reached.
    read_limit: u64,
    is_truncated: bool,
    /// The result of running the query again, once a candidate has changed.
    newer: Option<NewerRows>,
    /// The number of the transaction's schema changes when the definitions were last checked.
    schema_changes: usize,
}

/// Newer versions of the candidates.
#[derive(Debug)]
struct NewerRows {
    rows: ValueRows,
    /// The positions of the unused `rows`, by the primary keys of the locked tables.
    by_keys: BTreeMap<Bytes, VecDeque<usize>>,
    /// For each locked table, the [`other_values`] of its rows whose keys no candidate has.
    under_new_keys: Vec<BTreeSet<Bytes>>,
}

impl DeferredLocks {
    /// Reads the candidates with `source`, whose rows have the columns that `tables` refer to.
    pub async fn open(
        frontend: &mut impl Frontend,
        source: CandidateQuery,
        params: &[Datum],
        tables: Vec<LockedTable>,
        bounds: Bounds,
    ) -> SqlResult<DeferredLocks> {
        let whole = &source.statement.access;
        let relations = Relations {
            reads: whole.relations.reads.clone(),
            direct_reads: whole.relations.direct_reads.clone(),
            definitions: whole.relations.definitions.clone(),
            changes_only_temporary_tables: whole.relations.changes_only_temporary_tables,
            ..Relations::default()
        };
        let access = TableAccess { relations, locking: whole.locking, ..TableAccess::default() };
        let no_rows = Plan::Query(Physical::Values { rows: Vec::new() });
        let mut request = source.statement.internal(no_rows, access);
        // A serializable transaction depends only on the columns that the query uses.
        request.access.relations.columns_read = whole.relations.columns_read.clone();
        request.declared_params.clone_from(&source.statement.declared_params);
        let mut locks = DeferredLocks {
            request,
            source: Some(source),
            params: params.to_vec(),
            tables,
            remaining: bounds,
            candidates: ValueRows::new(frontend.memory()),
            passed: 0,
            read_limit: bounds.limit.saturating_add(bounds.offset).saturating_add(SPARE_ROWS),
            is_truncated: false,
            newer: None,
            schema_changes: schema_changes(frontend),
        };
        let effects_before = frontend.context().routines.side_effects.get();
        locks.add_candidates(frontend, None).await?;
        locks.source.take_if(|_| frontend.context().routines.side_effects.get() != effects_before);
        Ok(locks)
    }

    /// Returns the number of candidates.
    pub fn count(&self) -> usize {
        self.candidates.rows.len()
    }

    /// Returns the locked tables, by their positions in a row.
    pub fn tables(&self) -> &[LockedTable] {
        &self.tables
    }

    /// Allows `rows` more rows, in place of as many that were returned and then omitted.
    pub fn extend_limit(&mut self, rows: u64) {
        self.remaining.limit = self.remaining.limit.saturating_add(rows);
    }

    /// Locks and returns between 1 and `wanted` further rows, or none at the end. `command_id` is
    /// the last statement whose writes the cursor sees.
    ///
    /// # Errors
    /// 55P03 for `NOWAIT`, 40P01, 40001 if the query cannot run again, a table has been altered or
    /// a primary key has changed, and 55006 if the cursor's own transaction has altered it.
    pub async fn next_rows(
        &mut self,
        frontend: &mut impl Frontend,
        wanted: usize,
        command_id: u64,
    ) -> SqlResult<Vec<Row>> {
        self.check_definitions(frontend).await?;
        if frontend.context().transaction.as_ref().is_some_and(|own| own.has_written()) {
            let own_changes = OwnChanges::After(command_id);
            self.tables.iter_mut().for_each(|locked| locked.own_changes = own_changes);
        }
        let (mut rows, mut versions) = (Vec::new(), 0);
        while rows.is_empty() && self.remaining.limit > 0 {
            let needed =
                self.remaining.limit.min(wanted as u64).saturating_add(self.remaining.offset);
            let count =
                (self.count() - self.passed).min(needed.min(ROWS_PER_YIELD as u64) as usize);
            if count == 0 {
                if !self.is_truncated {
                    break;
                }
                self.read_limit = self.read_limit.saturating_mul(GROWTH_FACTOR);
                self.add_candidates(frontend, Some(command_id)).await?;
                continue;
            }
            let statuses = self.lock(frontend, &self.tables, count, None).await?;
            let is_changed = |status: &Datum| *status == Datum::Bool(false);
            let valid = statuses.iter().position(is_changed).unwrap_or(count);
            for status in &statuses[..valid] {
                if !status.is_null() && self.remaining.offset > 0 {
                    self.remaining.offset -= 1;
                } else if !status.is_null() {
                    self.remaining.limit -= 1;
                    rows.push(self.candidates.rows[self.passed].clone());
                }
                self.passed += 1;
            }
            // A write that the transaction has spilled shows only in the values. The row is then
            // unchanged without the transaction's later writes.
            let is_replaced = valid == 0
                && self
                    .lock(frontend, &self.tables, 1, Some(command_id))
                    .await?
                    .iter()
                    .any(is_changed)
                && self.replace_next(frontend, command_id, versions).await?;
            versions = if is_replaced { versions + 1 } else { 0 };
            self.passed += usize::from(valid == 0 && !is_replaced);
        }
        Ok(rows)
    }

    /// Fails with SQLSTATE 55006 if the transaction has altered a table of the query. A lock request
    /// would report a stale plan instead, and each retry of the routine would make the same change.
    async fn check_definitions(&mut self, frontend: &mut impl Frontend) -> SqlResult<()> {
        let count = schema_changes(frontend);
        if std::mem::replace(&mut self.schema_changes, count) == count {
            return Ok(());
        }
        let current = frontend.plan(&self.request.text, &self.request.declared_params).await?;
        if current.access.relations.definitions == self.request.access.relations.definitions {
            return Ok(());
        }
        let message = "a table was altered while a cursor was locking its rows";
        Err(SqlError::new(SqlState::ObjectInUse, message))
    }

    /// Replaces the next candidate with a newer version, after `versions` earlier replacements.
    /// Returns false if the row no longer qualifies.
    async fn replace_next(
        &mut self,
        frontend: &mut impl Frontend,
        command_id: u64,
        versions: usize,
    ) -> SqlResult<bool> {
        basalt_runtime::sometimes!("cursor: reads the new version of a changed row");
        self.source.take_if(|_| versions >= VERSIONS_MAX);
        // One run of the query usually serves all rows that a transaction has changed.
        let mut newer = match self.newer.take().filter(|_| versions == 0) {
            Some(newer) => newer,
            None => {
                let limit = self.read_limit.saturating_mul(GROWTH_FACTOR);
                let rows = self.read(frontend, limit, Some(command_id)).await?;
                let mut by_keys = BTreeMap::<_, VecDeque<_>>::new();
                for (at, row) in rows.rows.iter().enumerate() {
                    by_keys.entry(self.keys_of(row)).or_default().push_back(at);
                    if (at + 1).is_multiple_of(ROWS_PER_YIELD) {
                        frontend.yield_if_needed().await?;
                    }
                }
                let under_new_keys = self.rows_under_new_keys(frontend, &rows.rows).await?;
                NewerRows { rows, by_keys, under_new_keys }
            }
        };
        let keys = self.keys_of(&self.candidates.rows[self.passed]);
        let found = newer.by_keys.get_mut(&keys).and_then(VecDeque::pop_front);
        if let Some(at) = found {
            self.candidates.rows[self.passed] = std::mem::take(&mut newer.rows.rows[at]);
        } else {
            self.check_key_is_unchanged(frontend, &newer, command_id).await?;
        }
        self.newer = Some(newer);
        Ok(found.is_some())
    }

    /// Returns [`NewerRows::under_new_keys`] for `rows`, a newer result of the query.
    async fn rows_under_new_keys(
        &self,
        frontend: &mut impl Frontend,
        rows: &[Row],
    ) -> SqlResult<Vec<BTreeSet<Bytes>>> {
        let mut all = Vec::with_capacity(self.tables.len());
        for locked in &self.tables {
            let key = |row: &Row| encode(key_values(locked, row));
            let (mut known, mut found, mut recent) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
            for candidates in self.candidates.rows.chunks(ROWS_PER_YIELD) {
                known.extend(candidates.iter().map(key));
                frontend.yield_if_needed().await?;
            }
            for (count, row) in (1_usize..).zip(rows) {
                if known.contains(&key(row)) {
                    found.extend(recent.drain(..));
                } else if locked.table.has_primary_key() {
                    recent.push(other_values(locked, row));
                }
                if count.is_multiple_of(ROWS_PER_YIELD) {
                    frontend.yield_if_needed().await?;
                }
            }
            // The rows after the last candidate need not be new if a limit has excluded them. They
            // are read when the candidates run out.
            if !self.is_truncated {
                found.extend(recent);
            }
            all.push(found);
        }
        Ok(all)
    }

    /// Fails with SQLSTATE 40001 if the next candidate, which is not among the `newer` rows, seems
    /// to be there with another primary key.
    async fn check_key_is_unchanged(
        &self,
        frontend: &mut impl Frontend,
        newer: &NewerRows,
        command_id: u64,
    ) -> SqlResult<()> {
        let row = &self.candidates.rows[self.passed];
        for (locked, others) in self.tables.iter().zip(&newer.under_new_keys) {
            if !others.contains(&other_values(locked, row)) {
                continue;
            }
            // With only its key to compare, the row is unchanged if it still exists.
            let mut by_key = locked.clone();
            for (column, position) in (0..).zip(&mut by_key.positions) {
                position.take_if(|_| {
                    locked.routing.is_none() && !locked.table.primary_key.contains(&column)
                });
            }
            if self.lock(frontend, &[by_key], 1, Some(command_id)).await? == [Datum::Bool(false)] {
                let detail = "Another transaction has changed the primary key of a row that the \
                              cursor has yet to lock.";
                return Err(concurrent_update().with_detail(detail));
            }
        }
        Ok(())
    }

    /// Locks the rows of `tables` in the next `count` candidates, and returns their
    /// [statuses](LockPhase::Recheck). With a `command_id`, the later writes of the transaction do
    /// not count as changes.
    async fn lock(
        &self,
        frontend: &mut impl Frontend,
        tables: &[LockedTable],
        count: usize,
        command_id: Option<u64>,
    ) -> SqlResult<Vec<Datum>> {
        let rows = &self.candidates.rows[self.passed..][..count];
        let plan = Plan::Query(Physical::recheck(rows, tables, LockPhase::RecheckKeys));
        let mut request = Prepared { plan, ..self.request.clone() };
        if command_id.is_some() {
            request = request.into_hosted(command_id);
        }
        let mut statuses: Vec<Row> = Vec::new();
        frontend.collect(&Arc::new(request), &[], &mut statuses).await?;
        assert_eq!(statuses.len(), count, "each row has a lock status");
        Ok(statuses.concat())
    }

    /// Returns the first `limit` rows of the source.
    async fn read(
        &self,
        frontend: &mut impl Frontend,
        limit: u64,
        command_id: Option<u64>,
    ) -> SqlResult<ValueRows> {
        let source = self.source.as_ref().ok_or_else(concurrent_update)?;
        let statement = Arc::new(source.first_rows(limit).into_hosted(command_id));
        let mut rows = ValueRows::new(frontend.memory());
        frontend.collect(&statement, &self.params, &mut rows).await.map(|()| rows)
    }

    /// Adds the rows within `read_limit` that are not among the candidates, all of which are
    /// passed.
    async fn add_candidates(
        &mut self,
        frontend: &mut impl Frontend,
        command_id: Option<u64>,
    ) -> SqlResult<()> {
        let mut found = self.read(frontend, self.read_limit, command_id).await?;
        self.is_truncated = found.rows.len() as u64 == self.read_limit;
        let passed = std::mem::take(&mut self.candidates.rows);
        // In a join, several rows can have the same keys, so whole rows are matched first. The rest
        // have changed in columns that were not locked.
        let mut unmatched: Vec<&Row> = passed.iter().collect();
        remove_common(frontend, &mut unmatched, &mut found.rows, |row| encode(row)).await?;
        remove_common(frontend, &mut unmatched, &mut found.rows, |row| self.keys_of(row)).await?;
        found.rows.splice(0..0, passed);
        (self.candidates, self.newer) = (found, None);
        Ok(())
    }

    /// Returns the encoded primary keys of the locked tables in a candidate `row`.
    fn keys_of(&self, row: &[Datum]) -> Bytes {
        encode(self.tables.iter().flat_map(|locked| key_values(locked, row)))
    }
}

/// Iterates over the primary key values of the table `locked` in a candidate `row`.
fn key_values<'r>(locked: &LockedTable, row: &'r [Datum]) -> impl Iterator<Item = &'r Datum> {
    let key = locked.table.declared_key().iter();
    key.filter_map(move |column| Some(&row[locked.positions[usize::from(*column)]?]))
}

/// Returns the encoded values of the table `locked` in `row` that do not change with its primary
/// key.
fn other_values(locked: &LockedTable, row: &[Datum]) -> Bytes {
    let columns = (0..).zip(&locked.table.columns).zip(&locked.positions);
    encode(columns.filter_map(|((at, column), position)| {
        let is_derived = column.hidden || column.generated.is_some();
        let is_key = locked.table.declared_key().contains(&at);
        Some(&row[position.filter(|_| !is_derived && !is_key)?])
    }))
}

fn concurrent_update() -> SqlError {
    let message = "could not serialize access due to concurrent update";
    SqlError::new(SqlState::SerializationFailure, message)
}

/// Returns the number of catalog changes that the current transaction has made.
fn schema_changes(frontend: &impl Frontend) -> usize {
    let Some(transaction) = &frontend.context().transaction else { return 0 };
    transaction.draft.borrow().as_ref().map_or(0, |draft| draft.step_count())
}

fn encode<'v>(values: impl IntoIterator<Item = &'v Datum>) -> Bytes {
    let mut encoded = Writer::new();
    values.into_iter().for_each(|value| value.write(&mut encoded));
    encoded.into_bytes()
}

/// Removes pairs of rows with the same `identity` from `old` and `new`. Keeps the order of `new`.
async fn remove_common(
    frontend: &mut impl Frontend,
    old: &mut Vec<&Row>,
    new: &mut Vec<Row>,
    identity: impl Fn(&[Datum]) -> Bytes,
) -> SqlResult<()> {
    if old.is_empty() {
        return Ok(());
    }
    let mut by_identity = BTreeMap::<_, Vec<&Row>>::new();
    for rows in std::mem::take(old).chunks(ROWS_PER_YIELD) {
        rows.iter().for_each(|row| by_identity.entry(identity(row)).or_default().push(row));
        frontend.yield_if_needed().await?;
    }
    for (count, row) in (1_usize..).zip(std::mem::take(new)) {
        if by_identity.get_mut(&identity(&row)).and_then(Vec::pop).is_none() {
            new.push(row);
        }
        if count.is_multiple_of(ROWS_PER_YIELD) {
            frontend.yield_if_needed().await?;
        }
    }
    old.extend(by_identity.into_values().flatten());
    Ok(())
}
