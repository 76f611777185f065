//! SQL cursors, which fetch the rows of a query incrementally in either direction.
//!
//! The query reads the snapshot of its `DECLARE`, and its result is kept until the cursor is
//! closed. The cursor is therefore insensitive to later changes, and any row can be fetched again.
//! A large query stays [suspended](crate::producer) between fetches. Rows are locked, and volatile
//! functions run, [only](crate::lazy_query) when the rows are first fetched. A cursor is positioned
//! before the first row, on a row, or after the last row:
//!
//! ```text
//!              FETCH 2       FETCH ALL       FETCH PRIOR
//!   0  1  2  3  4      ─► 2           ─► 4            ─► 3      of 3 rows
//!   ▲
//! ```
//!
//! A cursor is closed at the end of its transaction, unless it was declared `WITH HOLD` and the
//! transaction commits.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_exec::memory::row_bytes;
use basalt_exec::{Memory, RowSink};
use basalt_parser::{CursorOptions, Fetch};
use basalt_pgwire::{Encoding, Format};
use basalt_plan::{Physical, Prepared, ResultColumn};
use basalt_sysviews::virtual_table::CursorRow;
use basalt_types::Datum;

use super::engine::{Engine, Tag};
use super::execution::{self, Execution, RowDestination};
use crate::early_settings::EarlySettings;
use crate::lazy_query::LazyQuery;
use crate::message_loop::{Session, execution};
use crate::portal::PortalState;
use crate::result_rows::ResultFormats;
use crate::spooled_rows::SpooledRows;

/// The format and the client encoding in which result values are encoded.
#[derive(Clone, Copy)]
pub(crate) struct WireFormat {
    pub format: Format,
    pub encoding: Encoding,
}

/// The approximate cost of parsing a byte of SQL relative to skipping a byte of rows.
const SKIP_TO_PARSE_COST_RATIO: usize = 64;
/// The size of the rows, in bytes, up to which a lazy cursor without `SCROLL` can move backward.
const SCROLLABLE_BYTES_MAX: usize = 1 << 20;
pub(crate) const INVALID_CURSOR_STATE: SqlState = SqlState::Other(*b"24000");
/// The format and encoding of materialized rows that the session decodes itself.
pub(crate) const BINARY: WireFormat =
    WireFormat { format: Format::Binary, encoding: Encoding::UTF8 };

#[derive(Debug)]
pub(super) struct Cursor {
    /// The cursor's query.
    pub prepared: Arc<Prepared>,
    /// The text of the `DECLARE` statement.
    pub text: Arc<str>,
    pub options: CursorOptions,
    /// The rows that have been computed.
    pub rows: CursorRows,
    /// The query that computes the remaining rows, if it is lazy and has not ended.
    pub lazy: Option<LazyQuery>,
    /// Whether computing a row has failed.
    pub has_failed: bool,
    /// The 1-based current row: 0 before the first row, and the row count plus one after the last.
    pub position: usize,
    /// Whether the transaction that declared the cursor has committed.
    pub is_committed: bool,
    /// The number of active savepoints when the cursor was declared.
    pub savepoints: usize,
    /// The creation time, in microseconds since 2000-01-01.
    pub created_at: i64,
    /// The position in the order in which the session's cursors were opened.
    pub serial: u64,
    /// Whether a loop in a routine reads the cursor, and will close it.
    pub is_pinned: bool,
    /// See [`CursorDefinition::query_loop`].
    pub query_loop: Option<LoopBatch>,
    /// The inputs with which the query was opened, or `None` after the first fetch.
    pub opening: Option<Box<Opening>>,
    /// The number of rows that fetches have asked for.
    pub requested: usize,
    /// The state of the session at the first fetch, or until then at the opening. It is `None` for
    /// a cursor that was declared outside a transaction.
    pub early_settings: Option<Box<EarlySettings>>,
    pub current_key: KeyState,
    /// The values of the current row, if the cursor [needs them](Cursor::keeps_current_row).
    pub current_row: Option<Vec<Datum>>,
}

/// A column of the primary key of the table that a statement with `WHERE CURRENT OF` changes.
pub(crate) struct KeyColumn<'a> {
    pub table: TableId,
    pub table_name: &'a str,
    /// The position of the column in the key.
    pub position: usize,
    pub attnum: i16,
}

/// The validity of the key under which a cursor has read or locked its current row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    Valid,
    /// The row may have been deleted, so an insert could reuse its key.
    Deletable,
    /// A statement that may change it has started after this many completed statements.
    Changing(u64),
    /// The row may have another key now, and another row may have this one.
    Stale,
}

/// The inputs with which the query of a cursor was opened. PostgreSQL starts the query only at the
/// first fetch, so it is opened again if the session has changed by then.
#[derive(Debug)]
pub(super) struct Opening {
    pub params: Vec<Datum>,
    /// The last statement of the transaction whose writes the cursor sees.
    pub command_id: u64,
}

/// The number of rows that a `FOR` loop over a query computes at a time.
#[derive(Clone, Copy, Debug)]
pub enum LoopBatch {
    Single,
    /// 10 rows at first, and then 50 at a time, as in PostgreSQL.
    Prefetched,
}

impl LoopBatch {
    /// Returns the number of rows that have been computed once the loop has reached row number
    /// `row`.
    pub(crate) fn computed_at(self, row: usize) -> usize {
        match self {
            LoopBatch::Single => row,
            LoopBatch::Prefetched => 10 + row.saturating_sub(10).next_multiple_of(50),
        }
    }
}

/// The stored result of a query.
#[derive(Debug)]
pub enum CursorRows {
    Spooled(SpooledRows),
    Values(ValueRows),
}

/// A sink that keeps rows in memory, and charges them to an account.
#[derive(Debug)]
pub struct ValueRows {
    rows: Vec<Vec<Datum>>,
    /// The number of rows that preceded `rows`, and have been discarded.
    discarded: usize,
    memory: Memory,
    /// The number of rows from earlier statements, which a restart does not discard.
    kept: usize,
}

impl ValueRows {
    pub(crate) fn new(memory: Memory) -> ValueRows {
        ValueRows { rows: Vec::new(), discarded: 0, memory, kept: 0 }
    }

    /// Discards the rows before row `number` if the rows take much memory, and returns whether it
    /// has.
    pub(crate) fn discard_before(&mut self, number: usize) -> bool {
        let count = number.saturating_sub(self.discarded + 1).min(self.rows.len());
        if count == 0 || self.memory.used() <= SCROLLABLE_BYTES_MAX {
            return false;
        }
        self.memory.release(self.rows.drain(..count).map(|row| row_bytes(&row)).sum());
        self.discarded += count;
        true
    }

    /// Prepares for the rows of another statement.
    pub(crate) fn keep(&mut self) {
        self.kept = self.rows.len();
    }
}

impl RowSink for ValueRows {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.memory.reserve_row(values)?;
        self.rows.push(values.to_vec());
        Ok(())
    }

    fn restart(&mut self) {
        self.rows.truncate(self.kept);
        if self.kept == 0 {
            self.memory.shrink_to(0);
        }
    }
}

impl CursorRows {
    pub(crate) fn count(&self) -> u64 {
        match self {
            CursorRows::Spooled(rows) => rows.count(),
            CursorRows::Values(values) => (values.discarded + values.rows.len()) as u64,
        }
    }

    pub(crate) async fn row(
        &mut self,
        number: usize,
        columns: &[ResultColumn],
    ) -> SqlResult<Vec<Datum>> {
        match self {
            CursorRows::Spooled(rows) => rows.row(number as u64, columns).await,
            CursorRows::Values(values) => Ok(values.rows[number - 1 - values.discarded].clone()),
        }
    }
}

/// The query and options of a new cursor.
pub struct CursorDefinition {
    pub query: Arc<Prepared>,
    /// The statement that `pg_cursors` shows.
    pub text: Arc<str>,
    pub options: CursorOptions,
    /// Whether the cursor outlasts its transaction, because a loop reads it and will close it.
    pub is_pinned: bool,
    /// The batches in which the rows are computed if the cursor belongs to a `FOR` loop over a
    /// query.
    pub query_loop: Option<LoopBatch>,
}

/// The cursors of a session, by name.
#[derive(Debug, Default)]
pub struct Cursors {
    pub(crate) by_name: BTreeMap<String, Cursor>,
    /// The number of active savepoints in the transaction block.
    savepoints: usize,
    /// The numbers of cursors that have been opened, and of the names that were generated for them.
    opened: u64,
    unnamed: u64,
    /// The value of `opened` at the start of the innermost statement that may be repeated.
    pub(crate) statement_mark: u64,
}

pub(crate) fn duplicate(name: &str, problem: &str) -> SqlError {
    SqlError::new(SqlState::DuplicateCursor, format!("cursor \"{name}\" {problem}"))
}

/// Returns the error (SQLSTATE 34000) for a cursor that does not exist.
pub fn no_cursor(name: &str) -> SqlError {
    SqlError::new(SqlState::InvalidCursorName, format!("cursor \"{name}\" does not exist"))
}

impl Cursors {
    /// Fails with SQLSTATE 42P03 if `name` is in use, or 53400 if `limit` cursors are open.
    pub(crate) fn check_new(&self, name: Option<&str>, limit: usize) -> SqlResult<()> {
        match name {
            Some(name) if self.contains(name) => Err(duplicate(name, "already in use")),
            _ if self.by_name.len() >= limit => Err(crate::portal::too_many("cursors", limit)),
            _ => Ok(()),
        }
    }

    /// Adds a cursor under the unused `name`, or under a generated name for `None`. Returns the
    /// name.
    pub(crate) fn add(&mut self, name: Option<&str>, cursor: Cursor) -> String {
        let name = name.map_or_else(|| self.generate_name(), str::to_owned);
        let cursor = Cursor { savepoints: self.savepoints, serial: self.opened, ..cursor };
        self.opened += 1;
        let replaced = self.by_name.insert(name.clone(), cursor);
        assert!(replaced.is_none(), "the cursor's name was checked");
        name
    }

    fn generate_name(&mut self) -> String {
        loop {
            self.unnamed += 1;
            let name = format!("<unnamed portal {}>", self.unnamed);
            if !self.contains(&name) {
                return name;
            }
        }
    }

    /// Returns the position of the next cursor that a routine opens.
    pub fn mark(&self) -> u64 {
        self.opened
    }

    /// Starts a statement that may be repeated, unless it moves a cursor that is already open.
    /// Returns the mark of the enclosing statement.
    pub fn begin_statement(&mut self) -> u64 {
        std::mem::replace(&mut self.statement_mark, self.opened)
    }

    /// Returns to the enclosing statement, whose mark is `outer_mark`.
    pub fn end_statement(&mut self, outer_mark: u64) {
        self.statement_mark = outer_mark;
    }

    /// Closes the cursors that routines have opened since `mark`.
    pub fn close_since(&mut self, mark: u64) {
        if mark < self.opened {
            self.by_name.retain(|_, cursor| cursor.serial < mark);
        }
    }

    /// Removes and returns the cursors, so that a replay neither moves nor closes them. Closes the
    /// ones that the failed statement has opened, which are those since `mark`.
    pub(crate) fn set_aside(&mut self, mark: u64) -> Cursors {
        let mut by_name = std::mem::take(&mut self.by_name);
        by_name.retain(|_, cursor| cursor.is_committed || cursor.serial < mark);
        Cursors { by_name, ..*self }
    }

    /// Undoes [`Cursors::set_aside`].
    pub(crate) fn restore(&mut self, cursors: Cursors) {
        (self.by_name, self.savepoints) = (cursors.by_name, cursors.savepoints);
    }

    /// Returns the cursor's query and result format.
    pub fn query(&self, name: &str) -> SqlResult<(Arc<Prepared>, Format)> {
        let cursor = self.by_name.get(name).ok_or_else(|| no_cursor(name))?;
        let format = if cursor.options.is_binary { Format::Binary } else { Format::Text };
        Ok((cursor.prepared.clone(), format))
    }

    /// Updates the [`KeyState`] of each cursor before `statement`, which follows `completed`
    /// statements of its transaction.
    pub(crate) fn track_key_changes(&mut self, statement: &Prepared, completed: u64) {
        let relations = &statement.access.relations;
        for cursor in self.by_name.values_mut() {
            let is_written =
                cursor.prepared.access.tables().any(|table| relations.writes.contains(&table));
            let may_be_deleted =
                relations.deletes_rows || cursor.current_key == KeyState::Deletable;
            let is_affected =
                is_written && (relations.changes_keys || relations.inserts_rows && may_be_deleted);
            cursor.current_key = match cursor.current_key {
                KeyState::Changing(before) if before < completed => KeyState::Stale,
                KeyState::Stale => KeyState::Stale,
                _ if is_affected => KeyState::Changing(completed),
                KeyState::Valid if is_written && relations.deletes_rows => KeyState::Deletable,
                state => state,
            };
        }
    }

    /// Returns the value of `column` in the row on which the cursor `name` is positioned.
    ///
    /// # Errors
    /// 34000 if the cursor does not exist, 24000 if it is on no such row, and 0A000 if its query
    /// neither locks the row nor returns the key, or if the key may belong to another row.
    pub(crate) fn current_key(&self, name: &Datum, column: &KeyColumn<'_>) -> SqlResult<Datum> {
        let KeyColumn { table, table_name, position, attnum } = *column;
        let Datum::Text(name) = name else {
            return Err(SqlError::new(SqlState::NullValueNotAllowed, "cursor variable is null"));
        };
        let cursor = self.by_name.get(&**name).ok_or_else(|| no_cursor(name))?;
        let invalid = |problem: &str| {
            Err(SqlError::new(INVALID_CURSOR_STATE, format!("cursor \"{name}\" {problem}")))
        };
        if cursor.is_committed {
            return invalid("is held from a previous transaction");
        }
        if !cursor.prepared.access.locks_any_rows() {
            if !is_simple_scan(&cursor.prepared, table) {
                let problem = format!("is not a simply updatable scan of table \"{table_name}\"");
                return invalid(&problem);
            }
            let mut columns = cursor.prepared.columns.iter().flat_map(|columns| columns.iter());
            let Some(at) = columns.position(|column| column.origin == Some((table, attnum))) else {
                let feature = "WHERE CURRENT OF a cursor without locks or a primary key";
                return Err(SqlError::unsupported(feature).with_hint(
                    "Add FOR UPDATE to the query of the cursor, or select the primary key.",
                ));
            };
            let Some(row) = &cursor.current_row else {
                return invalid("is not positioned on a row");
            };
            return cursor.check_key().map(|()| row[at].clone());
        }
        let is_on_last = cursor.position > 0 && cursor.position as u64 == cursor.rows.count();
        let Some(lazy) = cursor.lazy.as_ref().filter(|_| is_on_last) else {
            return invalid("is not positioned on a row");
        };
        let query = lazy.state.operators.plan();
        // Above a sort or join, the current row is not the one that was locked last.
        if !query.plan.source().is_some_and(|plan| query.locks_on_demand(plan)) {
            return Err(SqlError::unsupported(
                "WHERE CURRENT OF a cursor that locks rows in advance",
            ));
        }
        cursor.check_key()?;
        let references = "FOR UPDATE/SHARE reference";
        match &lazy.state.operators.locked_keys(table)[..] {
            [key] => Ok(key.get(position).cloned().unwrap_or(Datum::Null)),
            [] => invalid(&format!("does not have a {references} to table \"{table_name}\"")),
            _ => invalid(&format!("has multiple {references}s to table \"{table_name}\"")),
        }
    }

    pub fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    pub fn clear(&mut self) {
        self.by_name.clear();
    }

    /// Returns the queries of the cursors that the current transaction has opened.
    pub fn active_queries(&self) -> impl Iterator<Item = &Prepared> {
        let active = self.by_name.values().filter(|of| !of.is_committed && !of.has_failed);
        active.map(|cursor| &*cursor.prepared)
    }

    /// Returns whether the current transaction has declared a `WITH HOLD` cursor, which will
    /// outlive it.
    pub fn has_new_holdable(&self) -> bool {
        self.by_name.values().any(|cursor| cursor.options.with_hold && !cursor.is_committed)
    }

    /// Handles a commit: keeps the `WITH HOLD` cursors and closes all others.
    pub fn commit(&mut self) {
        self.savepoints = 0;
        self.by_name.retain(|_, cursor| cursor.options.with_hold || cursor.is_pinned);
        self.by_name.values_mut().for_each(|cursor| cursor.is_committed = true);
    }

    /// Closes the current transaction's cursors that were declared with at least `savepoints`
    /// active savepoints. Pass 0 for a full rollback.
    pub fn roll_back(&mut self, savepoints: usize) {
        self.savepoints = savepoints;
        self.by_name.retain(|_, cursor| {
            cursor.is_committed || cursor.is_pinned || cursor.savepoints < savepoints
        });
    }

    /// Handles `SAVEPOINT` or `RELEASE SAVEPOINT`, which leaves `savepoints` savepoints. Cursors
    /// declared after the released ones stay open.
    pub fn set_savepoints(&mut self, savepoints: usize) {
        self.savepoints = savepoints;
        for cursor in self.by_name.values_mut() {
            cursor.savepoints = cursor.savepoints.min(savepoints);
        }
    }

    /// Iterates over the cursors as rows of `pg_cursors`.
    pub fn rows(&self) -> impl Iterator<Item = CursorRow> {
        self.by_name.iter().map(|(name, cursor)| CursorRow {
            name: name.clone(),
            text: cursor.text.clone(),
            is_holdable: cursor.options.with_hold,
            is_binary: cursor.options.is_binary,
            is_scrollable: cursor.options.scroll != Some(false),
            created_at: cursor.created_at,
        })
    }
}

/// Returns whether `query` reads `table`, and each of its rows comes from one row of a single scan.
fn is_simple_scan(query: &Prepared, table: TableId) -> bool {
    let mut node = query.plan.source();
    loop {
        node = match node {
            None | Some(Physical::Scan(_)) => return query.access.tables().any(|id| id == table),
            Some(
                Physical::Filter { input, .. }
                | Physical::Project { input, .. }
                | Physical::Sort { input, .. }
                | Physical::Limit { input, .. },
            ) => Some(&**input),
            Some(Physical::Motion(motion)) => Some(&*motion.input),
            Some(Physical::Mark(mark)) => Some(&*mark.input),
            Some(_) => return false,
        };
    }
}

impl Cursor {
    /// Creates a cursor before the first of `rows`, at `created_at` microseconds since 2000-01-01.
    pub(crate) fn new(definition: CursorDefinition, rows: CursorRows, created_at: i64) -> Cursor {
        let CursorDefinition { query, text, options, is_pinned, query_loop } = definition;
        Cursor {
            prepared: query,
            text,
            options,
            rows,
            lazy: None,
            has_failed: false,
            position: 0,
            is_committed: false,
            savepoints: 0,
            created_at,
            serial: 0,
            is_pinned,
            query_loop,
            opening: None,
            requested: 0,
            early_settings: None,
            current_key: KeyState::Valid,
            current_row: None,
        }
    }

    /// Returns whether `WHERE CURRENT OF` would take the key from the values of the current row.
    pub(crate) fn keeps_current_row(&self) -> bool {
        self.query_loop.is_none() && !self.is_committed && !self.prepared.access.locks_any_rows()
    }

    /// Fails with SQLSTATE 0A000 if the key of the current row may belong to another row by now.
    fn check_key(&self) -> SqlResult<()> {
        if self.current_key != KeyState::Stale {
            return Ok(());
        }
        let since = if self.keeps_current_row() { "cursor was opened" } else { "fetch" };
        Err(SqlError::unsupported("WHERE CURRENT OF after a change of a primary key")
            .with_detail(format!(
                "A key was updated, or rows were deleted and inserted, since the {since}."
            ))
            .with_hint("Make such changes after the last use of the current row."))
    }

    /// Returns the number of leading rows that must have been computed for `fetch`.
    pub(crate) fn rows_needed(&self, fetch: Fetch) -> usize {
        match fetch {
            Fetch::Forward(1) => {
                self.query_loop.unwrap_or(LoopBatch::Single).computed_at(self.position + 1)
            }
            Fetch::Forward(rows) | Fetch::Relative(rows) => {
                self.position.saturating_add(usize::try_from(rows).unwrap_or(0))
            }
            // A negative position counts from the last row.
            Fetch::Absolute(row) => usize::try_from(row).unwrap_or(usize::MAX),
        }
    }

    /// Moves the cursor. Returns the numbers of the first and last row to fetch, in fetch order, or
    /// `None` if there are none.
    ///
    /// # Errors
    /// Fails with SQLSTATE 55000 if a `NO SCROLL` cursor would move backward.
    pub(crate) fn advance(&mut self, fetch: Fetch) -> SqlResult<Option<(usize, usize)>> {
        let (at, count) = (self.position as i64, self.rows.count() as i64);
        let (first, target) = match fetch {
            Fetch::Forward(0) => (at, at),
            Fetch::Forward(rows) if rows > 0 => (at + 1, at.saturating_add(rows)),
            Fetch::Forward(rows) => (at - 1, at.saturating_add(rows)),
            Fetch::Absolute(row) if row < 0 => {
                let row = count.saturating_add(1).saturating_add(row);
                (row, row)
            }
            Fetch::Absolute(row) => (row, row),
            Fetch::Relative(rows) => (at.saturating_add(rows), at.saturating_add(rows)),
        };
        let goes_back = target < at || target == at && at > 0;
        if goes_back && self.options.scroll == Some(false) {
            let message = "cursor can only scan forward";
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Declare it with SCROLL option to enable backward scan."));
        }
        self.position = target.clamp(0, count + 1) as usize;
        let is_row = |row: i64| (1..=count).contains(&row);
        let last = if first <= target { target.min(count) } else { target.max(1) };
        Ok((is_row(first) && is_row(last)).then_some((first as usize, last as usize)))
    }
}

impl<E: Engine> Session<E> {
    /// Runs a statement with `params` and returns all its rows in a buffer, encoded as `wire`
    /// specifies, instead of sending them to the client. Fails if they exceed `limit` bytes.
    pub(super) async fn materialize(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        wire: WireFormat,
        limit: usize,
    ) -> SqlResult<SpooledRows> {
        let WireFormat { format, encoding } = wire;
        let formats = ResultFormats::all(format);
        let mut rows = SpooledRows::new(&self.client.spools);
        let to = RowDestination::Portal(&mut rows);
        let execution = execution(&self.context, &self.settings, prepared, params, &formats);
        let timeout = self.remaining_timeout()?;
        let execution = Execution { result_bytes: limit, timeout, ..execution };
        let own = std::mem::replace(&mut self.client.encoding, encoding);
        let run = execution::run(&mut self.client, &*self.engine, execution, to).await;
        self.client.encoding = own;
        run?;
        self.queue_channel_actions().await.map(|()| rows)
    }

    /// Executes `MOVE` on a portal created by `Bind`: skips up to `count` rows, so that the next
    /// `Execute` starts after them. Returns the command tag with the number of rows skipped.
    pub(crate) async fn move_portal(&mut self, name: &str, count: usize) -> SqlResult<Tag> {
        let portal = self.portals.get_mut(name)?;
        if let (PortalState::Fresh, Some(prepared)) = (&portal.state, portal.prepared.clone()) {
            if prepared.columns.is_none() {
                return Err(SqlError::unsupported("MOVE in a portal without rows"));
            }
            self.suspend_portal(name, &prepared, count).await?;
        }
        let mut passed = 0;
        while passed < count {
            self.compute_portal_rows(name, count - passed).await?;
            let PortalState::Suspended { rows, .. } = &mut self.portals.get_mut(name)?.state else {
                break;
            };
            if rows.is_exhausted() {
                break;
            }
            let (messages, found) = rows.take(count - passed).await?;
            passed += found;
            self.yield_if_needed(messages.len() / SKIP_TO_PARSE_COST_RATIO).await?;
        }
        Ok(Tag { command: "MOVE", rows: Some(passed as u64) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_exec::{Budget, SpoolSpace};
    use basalt_plan::{Plan, TableAccess};

    fn cursor(count: usize, scroll: Option<bool>) -> Cursor {
        let mut rows = SpooledRows::new(&SpoolSpace::in_memory(&Budget::for_instance(0)));
        rows.push_last(&b"D\0\0\0\x06\0\0".repeat(count));
        let prepared = Prepared {
            text: "".into(),
            query_id: 0,
            declared_params: vec![],
            plan: Plan::Session(basalt_parser::SessionStmt::ShowAll),
            params: vec![],
            columns: None,
            subqueries: vec![],
            foreign_keys: None,
            outer_params: 0,
            converts_params: false,
            access: TableAccess::default(),
            catalog_version: basalt_base::CatalogVersion(1),
            style: Default::default(),
            search_path: Arc::new([]),
            basis: Default::default(),
            analyze: None,
            procedural: None,
            routings: Vec::new(),
        };
        let options = CursorOptions { scroll, is_binary: false, with_hold: false };
        let definition = CursorDefinition {
            query: Arc::new(prepared),
            text: "".into(),
            options,
            is_pinned: false,
            query_loop: None,
        };
        Cursor::new(definition, CursorRows::Spooled(rows), 0)
    }

    /// Checks that a scroll cursor returns the same rows as PostgreSQL 15 when it moves forward and
    /// backward over `generate_series(1, 5)`.
    #[test]
    fn scroll_cursor_moves_in_both_directions() {
        let all = i64::MAX;
        let mut cursor = cursor(5, Some(true));
        for (fetch, expected) in [
            (Fetch::Forward(1), Some((1, 1))),
            (Fetch::Forward(1), Some((2, 2))),
            (Fetch::Forward(-1), Some((1, 1))),
            (Fetch::Forward(2), Some((2, 3))),
            (Fetch::Forward(all), Some((4, 5))),
            (Fetch::Forward(1), None),
            (Fetch::Forward(-2), Some((5, 4))),
            (Fetch::Forward(-all), Some((3, 1))),
            (Fetch::Forward(0), None),
            (Fetch::Absolute(1), Some((1, 1))),
            (Fetch::Absolute(-1), Some((5, 5))),
            (Fetch::Absolute(2), Some((2, 2))),
            (Fetch::Absolute(-2), Some((4, 4))),
            (Fetch::Relative(0), Some((4, 4))),
            (Fetch::Relative(-1), Some((3, 3))),
            (Fetch::Relative(5), None),
            (Fetch::Forward(0), None),
            (Fetch::Forward(-2), Some((5, 4))),
            (Fetch::Forward(3), Some((5, 5))),
            (Fetch::Forward(-all), Some((5, 1))),
            (Fetch::Absolute(all), None),
            (Fetch::Absolute(-all), None),
            (Fetch::Forward(all), Some((1, 5))),
        ] {
            assert_eq!(cursor.advance(fetch), Ok(expected), "{fetch:?}");
        }
    }

    #[test]
    fn no_scroll_cursor_only_moves_forward() {
        let mut cursor = cursor(5, Some(false));
        assert_eq!(cursor.advance(Fetch::Forward(2)), Ok(Some((1, 2))));
        assert_eq!(cursor.advance(Fetch::Absolute(4)), Ok(Some((4, 4))));
        for back in [Fetch::Forward(-1), Fetch::Forward(0), Fetch::Absolute(3)] {
            let error = cursor.advance(back).unwrap_err();
            assert_eq!(error.message, "cursor can only scan forward");
        }
        assert_eq!(cursor.advance(Fetch::Forward(1)), Ok(Some((5, 5))));
    }
}
