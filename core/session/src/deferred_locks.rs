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
//! insertion. If a row is gone, the cursor therefore also takes the rows that have appeared under
//! new keys, as a restarted statement does.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use basalt_base::codec::Writer;
use basalt_base::{SqlError, SqlResult, SqlState, Wire};
use basalt_exec::RowSink;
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
    /// Whether the rows with keys that no candidate had have become candidates.
    has_merged: bool,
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
    /// 55P03 for `NOWAIT`, 40P01, 40001 if the query cannot run again or a table has been altered,
    /// and 55006 if the cursor's own transaction has altered it.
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
                    yield_after(frontend, at).await?;
                }
                NewerRows { rows, by_keys, has_merged: false }
            }
        };
        let keys = self.keys_of(&self.candidates.rows[self.passed]);
        let found = newer.by_keys.get_mut(&keys).and_then(VecDeque::pop_front);
        if let Some(at) = found {
            self.candidates.rows[self.passed] = std::mem::take(&mut newer.rows.rows[at]);
        } else if !newer.has_merged && self.is_next_gone(frontend, command_id).await? {
            self.merge_new_rows(frontend, &newer.rows.rows).await?;
            newer.has_merged = true;
        }
        self.newer = Some(newer);
        Ok(found.is_some())
    }

    /// Returns whether a primary key of the next candidate no longer exists.
    async fn is_next_gone(&self, frontend: &mut impl Frontend, command_id: u64) -> SqlResult<bool> {
        let mut tables = self.tables.clone();
        tables.retain(|locked| locked.table.has_primary_key());
        // With only its key to compare, a row is unchanged if it still exists.
        for locked in &mut tables {
            for (column, position) in (0..).zip(&mut locked.positions) {
                position.take_if(|_| {
                    locked.routing.is_none() && !locked.table.primary_key.contains(&column)
                });
            }
        }
        Ok(!tables.is_empty()
            && self.lock(frontend, &tables, 1, Some(command_id)).await? == [Datum::Bool(false)])
    }

    /// Adds the rows of `newer` whose keys no candidate has. They keep their places in the query's
    /// order, but follow the next candidate.
    async fn merge_new_rows(
        &mut self,
        frontend: &mut impl Frontend,
        newer: &[Row],
    ) -> SqlResult<()> {
        let mut positions = BTreeMap::new();
        for (at, row) in self.candidates.rows.iter().enumerate() {
            positions.entry(self.keys_of(row)).or_insert(at);
            yield_after(frontend, at).await?;
        }
        // The new rows, by the position of the candidate that they precede.
        let (mut additions, mut recent) = (BTreeMap::<usize, Vec<&Row>>::new(), Vec::new());
        // An empty row has replaced a candidate.
        for (number, row) in newer.iter().filter(|row| !row.is_empty()).enumerate() {
            match positions.get(&self.keys_of(row)) {
                None => recent.push(row),
                Some(at) if *at > self.passed && !recent.is_empty() => {
                    additions.entry(*at).or_default().append(&mut recent);
                }
                Some(_) => {}
            }
            yield_after(frontend, number).await?;
        }
        // The rows that a limit has excluded are read when the candidates run out.
        if !self.is_truncated {
            additions.insert(self.count(), recent);
        }
        let mut merged = ValueRows::new(frontend.memory());
        for at in 0..=self.count() {
            let added = additions.remove(&at).into_iter().flatten();
            for row in added.chain(self.candidates.rows.get(at)) {
                merged.row(row)?;
                yield_after(frontend, merged.rows.len()).await?;
            }
        }
        self.candidates = merged;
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
            request = request.into_procedural(command_id);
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
        let statement = Arc::new(source.first_rows(limit).into_procedural(command_id));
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

/// Offers to yield if the row `number`, counted from 0, is the last of [`ROWS_PER_YIELD`] rows.
async fn yield_after(frontend: &mut impl Frontend, number: usize) -> SqlResult<()> {
    if (number + 1).is_multiple_of(ROWS_PER_YIELD) {
        frontend.yield_if_needed().await?;
    }
    Ok(())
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
