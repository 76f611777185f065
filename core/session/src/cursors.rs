//! SQL cursors, which fetch the rows of a query incrementally in either direction.
//!
//! The query runs when the cursor is declared, and its whole result is materialized until the
//! cursor is closed. The cursor is therefore insensitive to later changes, and any row can be
//! fetched again. It is positioned before the first row, on a row, or after the last row:
//!
//! ```text
//!              FETCH 2       FETCH ALL       FETCH PRIOR
//!   0  1  2  3  4      ─► 2           ─► 4            ─► 3      of 3 rows
//!   ▲
//! ```
//!
//! A cursor is closed at the end of its transaction, unless it was declared `WITH HOLD` and the
//! transaction commits. `WHERE CURRENT OF` is not supported.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{Memory, RowSink};
use basalt_parser::{CursorOptions, Fetch};
use basalt_pgwire::{Encoding, Format};
use basalt_plan::{Prepared, ResultColumn};
use basalt_sysviews::virtual_table::CursorRow;
use basalt_types::{Datum, SqlType};

use super::engine::{Engine, Tag};
use super::execution::{self, Execution, RowDestination};
use crate::message_loop::{Session, execution};
use crate::portal::PortalState;
use crate::result_rows::{ResultEncoding, ResultFormats, RowWriter};
use crate::spooled_rows::SpooledRows;

/// The format and the client encoding in which result values are encoded.
#[derive(Clone, Copy)]
pub(crate) struct WireFormat {
    pub format: Format,
    pub encoding: Encoding,
}

/// The number of rows sent before yielding to other sessions.
const CHUNK_ROWS: usize = 256;
/// The size of the rows, in bytes, after which a chunk ends early.
const CHUNK_BYTES: usize = 1 << 20;
/// The approximate cost of parsing a byte of SQL relative to skipping a byte of rows.
const SKIP_TO_PARSE_COST_RATIO: usize = 64;
/// The format and encoding of materialized rows that the session decodes itself.
pub(crate) const BINARY: WireFormat =
    WireFormat { format: Format::Binary, encoding: Encoding::UTF8 };

#[derive(Debug)]
pub(super) struct Cursor {
    /// The cursor's query.
    prepared: Arc<Prepared>,
    /// The text of the `DECLARE` statement.
    text: Arc<str>,
    options: CursorOptions,
    rows: CursorRows,
    /// The 1-based current row: 0 before the first row, and the row count plus one after the last.
    position: usize,
    /// Whether the transaction that declared the cursor has committed.
    is_committed: bool,
    /// The number of active savepoints when the cursor was declared.
    savepoints: usize,
    /// The creation time, in microseconds since 2000-01-01.
    created_at: i64,
    /// The position in the order in which the session's cursors were opened.
    serial: u64,
    /// Whether a loop in a routine reads the cursor, and will close it.
    is_pinned: bool,
}

#[derive(Debug)]
enum CursorRows {
    Spooled(SpooledRows),
    /// The rows of a cursor that a routine has opened, and their reservation.
    Values {
        rows: Vec<Vec<Datum>>,
        _memory: Memory,
    },
}

impl CursorRows {
    fn count(&self) -> u64 {
        match self {
            CursorRows::Spooled(rows) => rows.count(),
            CursorRows::Values { rows, .. } => rows.len() as u64,
        }
    }

    async fn row(&mut self, number: usize, columns: &[ResultColumn]) -> SqlResult<Vec<Datum>> {
        match self {
            CursorRows::Spooled(rows) => rows.row(number as u64, columns).await,
            CursorRows::Values { rows, .. } => Ok(rows[number - 1].clone()),
        }
    }
}

/// A cursor whose query a routine has run.
pub struct RoutineCursor {
    pub query: Arc<Prepared>,
    pub rows: Vec<Vec<Datum>>,
    /// The reservation for `rows`.
    pub memory: Memory,
    pub scroll: Option<bool>,
    /// Whether the cursor outlasts its transaction, because a loop reads it and will close it.
    pub is_pinned: bool,
    /// The creation time, in microseconds since 2000-01-01.
    pub created_at: i64,
}

/// The cursors of a session, by name.
#[derive(Debug, Default)]
pub struct Cursors {
    by_name: BTreeMap<String, Cursor>,
    /// The number of active savepoints in the transaction block.
    savepoints: usize,
    /// The numbers of cursors that have been opened, and of the names that were generated for them.
    opened: u64,
    unnamed: u64,
}

/// The maximum number of cursors in a session beyond which routines cannot open more.
const ROUTINE_CURSORS_MAX: usize = 10_000;

fn duplicate(name: &str, problem: &str) -> SqlError {
    SqlError::new(SqlState::DuplicateCursor, format!("cursor \"{name}\" {problem}"))
}

/// Moves the cursor `name` among `cursors`. Returns the number of rows passed, and the first of
/// them.
///
/// # Errors
/// `34000` if it does not exist, or `55000` if it cannot move backward.
pub async fn fetch_first(
    cursors: &RefCell<Cursors>,
    name: &str,
    fetch: Fetch,
) -> SqlResult<(u64, Option<Vec<Datum>>)> {
    let (name, mut cursor) =
        cursors.borrow_mut().by_name.remove_entry(name).ok_or_else(|| no_cursor(name))?;
    let fetched = async {
        let Some((first, last)) = cursor.advance(fetch)? else { return Ok((0, None)) };
        let row =
            cursor.rows.row(first, cursor.prepared.columns.as_deref().unwrap_or_default()).await?;
        Ok((first.abs_diff(last) as u64 + 1, Some(row)))
    }
    .await;
    cursors.borrow_mut().by_name.insert(name, cursor);
    fetched
}

/// Returns the error (SQLSTATE 34000) for a cursor that does not exist.
pub fn no_cursor(name: &str) -> SqlError {
    SqlError::new(SqlState::InvalidCursorName, format!("cursor \"{name}\" does not exist"))
}

impl Cursors {
    /// Adds a cursor under `name`, or under a generated name for `None`. Returns the name.
    ///
    /// # Errors
    /// `42P03` if the name is in use, or `54000` if there are too many cursors.
    pub fn open(&mut self, name: Option<&str>, cursor: RoutineCursor) -> SqlResult<String> {
        let name = match name {
            Some(name) if self.contains(name) => return Err(duplicate(name, "already in use")),
            Some(name) => name.to_owned(),
            None => self.generate_name(),
        };
        if self.by_name.len() >= ROUTINE_CURSORS_MAX {
            return Err(crate::portal::too_many("cursors", ROUTINE_CURSORS_MAX));
        }
        let RoutineCursor { query, rows, memory, scroll, is_pinned, created_at } = cursor;
        let cursor = Cursor {
            text: query.text.clone(),
            prepared: query,
            options: CursorOptions { scroll, is_binary: false, with_hold: false },
            rows: CursorRows::Values { rows, _memory: memory },
            position: 0,
            is_committed: false,
            savepoints: self.savepoints,
            created_at,
            serial: self.opened,
            is_pinned,
        };
        self.opened += 1;
        self.by_name.insert(name.clone(), cursor);
        Ok(name)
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

    /// Closes the cursors that routines have opened since `mark`.
    pub fn close_since(&mut self, mark: u64) {
        if mark < self.opened {
            self.by_name.retain(|_, cursor| cursor.serial < mark);
        }
    }

    /// Returns the cursor's query and result format.
    pub fn query(&self, name: &str) -> SqlResult<(Arc<Prepared>, Format)> {
        let cursor = self.by_name.get(name).ok_or_else(|| no_cursor(name))?;
        let format = if cursor.options.is_binary { Format::Binary } else { Format::Text };
        Ok((cursor.prepared.clone(), format))
    }

    pub fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Closes a cursor and returns whether it existed.
    pub fn remove(&mut self, name: &str) -> bool {
        self.by_name.remove(name).is_some()
    }

    pub fn clear(&mut self) {
        self.by_name.clear();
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

impl Cursor {
    /// Moves the cursor. Returns the numbers of the first and last row to fetch, in fetch order, or
    /// `None` if there are none.
    ///
    /// # Errors
    /// Fails with SQLSTATE 55000 if a `NO SCROLL` cursor would move backward.
    fn advance(&mut self, fetch: Fetch) -> SqlResult<Option<(usize, usize)>> {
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
        let mut rows = SpooledRows::new(&self.client.sessions.spools);
        let to = RowDestination::Portal(&mut rows);
        let execution = execution(&self.context, &self.settings, prepared, params, &formats);
        let timeout = self.remaining_timeout()?;
        let execution = Execution { result_bytes: limit, timeout, ..execution };
        let own = std::mem::replace(&mut self.client.encoding, encoding);
        let run = execution::run(&mut self.client, &*self.engine, execution, to).await;
        self.client.encoding = own;
        run?;
        self.queue_channel_actions(None).await.map(|()| rows)
    }

    /// Executes `DECLARE`, creating the cursor `name` for the SQL text `query`. `declared` is the
    /// `DECLARE` statement itself, which supplies the types of the parameter values `params`.
    pub(super) async fn declare(
        &mut self,
        name: &str,
        options: CursorOptions,
        query: &str,
        declared: &Prepared,
        params: &[Datum],
    ) -> SqlResult<Tag> {
        if self.cursors().contains(name) || self.portals.get_mut(name).is_ok() {
            return Err(duplicate(name, "already exists"));
        }
        let limit = self.client.sessions.limits.portals;
        if self.cursors().by_name.len() >= limit {
            return Err(crate::portal::too_many("cursors", limit));
        }
        let prepared = self.plan(query, &declared.declared_params).await?;
        if prepared.access.locks_any_rows() && options.with_hold {
            let message = "DECLARE CURSOR WITH HOLD ... FOR UPDATE is not supported";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message)
                .with_detail("Holdable cursors must be READ ONLY."));
        }
        if !prepared.access.direct_writes.is_empty() {
            let message = "DECLARE CURSOR must not contain data-modifying statements in WITH";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        self.check_may_run(&prepared)?;
        let rows = self.materialize(&prepared, params, BINARY, usize::MAX).await?;
        let is_committed = self.block.is_none();
        if is_committed {
            self.wait_for_commit().await?;
        }
        let cursor = Cursor {
            prepared,
            text: declared.text.clone(),
            options,
            rows: CursorRows::Spooled(rows),
            position: 0,
            is_committed,
            savepoints: self.savepoint_count(),
            created_at: self.engine.wall(),
            serial: self.cursors().opened,
            is_pinned: false,
        };
        self.cursors().opened += 1;
        self.cursors().by_name.insert(name.to_owned(), cursor);
        Ok(Tag { command: "DECLARE CURSOR", rows: None })
    }

    /// Moves the cursor `name` by the direction and count in `fetch`, and sends the rows in
    /// `formats` (`FETCH`), or only counts them if `moves` is set (`MOVE`). Returns the command tag
    /// with the row count.
    pub(super) async fn fetch(
        &mut self,
        name: &str,
        fetch: Fetch,
        moves: bool,
        formats: &ResultFormats,
    ) -> SqlResult<Tag> {
        let is_cursor = self.cursors().contains(name);
        if let (false, Fetch::Forward(count @ 0..), true) = (is_cursor, fetch, moves)
            && self.portals.get_mut(name).is_ok()
        {
            return self.move_portal(name, usize::try_from(count).unwrap_or(usize::MAX)).await;
        }
        let mut cursor = self.cursors().by_name.remove(name).ok_or_else(|| no_cursor(name))?;
        let passed = cursor.advance(fetch);
        let sent = match &passed {
            Ok(Some((first, last))) if !moves => {
                self.send_cursor_rows(&mut cursor, *first, *last, formats).await
            }
            _ => Ok(()),
        };
        self.cursors().by_name.insert(name.to_owned(), cursor);
        sent?;
        let count = passed?.map_or(0, |(first, last)| first.abs_diff(last) + 1);
        Ok(Tag { command: if moves { "MOVE" } else { "FETCH" }, rows: Some(count as u64) })
    }

    /// Executes `MOVE` on a portal created by `Bind`: skips up to `count` rows, so that the next
    /// `Execute` starts after them. Returns the command tag with the number of rows skipped.
    async fn move_portal(&mut self, name: &str, count: usize) -> SqlResult<Tag> {
        let portal = self.portals.get_mut(name)?;
        if let (PortalState::Fresh, Some(prepared)) = (&portal.state, portal.prepared.clone()) {
            if prepared.columns.is_none() {
                return Err(SqlError::unsupported("MOVE in a portal without rows"));
            }
            self.suspend_portal(name, &prepared).await?;
        }
        let mut passed = 0;
        while let PortalState::Suspended { rows, .. } = &mut self.portals.get_mut(name)?.state
            && passed < count
            && !rows.is_exhausted()
        {
            let (messages, found) = rows.take(count - passed).await?;
            passed += found;
            self.yield_if_needed(messages.len() / SKIP_TO_PARSE_COST_RATIO).await?;
        }
        Ok(Tag { command: "MOVE", rows: Some(passed as u64) })
    }

    async fn send_cursor_rows(
        &mut self,
        cursor: &mut Cursor,
        first: usize,
        last: usize,
        formats: &ResultFormats,
    ) -> SqlResult<()> {
        let columns = cursor.prepared.columns.as_deref().unwrap_or_default();
        let count = first.abs_diff(last) + 1;
        let number = |nth: usize| if first <= last { first + nth } else { first - nth };
        let mut sent = 0;
        while sent < count {
            if sent > 0 {
                self.yield_if_needed(0).await?;
            }
            let (style, encoding) = (&self.context.values.style, self.client.encoding);
            let presentation = ResultEncoding { formats, style, encoding };
            let limit = self.client.sessions.limits.result_bytes;
            let out = &mut self.client.out;
            let mut rows =
                RowWriter::new(&mut out.bytes, columns, presentation, limit, &out.memory);
            let (end, mut bytes) = (count.min(sent + CHUNK_ROWS), 0);
            while sent < end && bytes < CHUNK_BYTES {
                let values = cursor.rows.row(number(sent), columns).await?;
                rows.row(&values)?;
                bytes += values.iter().map(Datum::memory_bytes).sum::<usize>();
                sent += 1;
            }
        }
        Ok(())
    }

    /// Evaluates the SQL expression `text` and casts the result to `ty`.
    pub(super) async fn evaluate_expression(
        &mut self,
        text: &str,
        ty: SqlType,
    ) -> SqlResult<Datum> {
        let ty_name = basalt_types::stored_name::type_name(ty, -1);
        let prepared = self.plan(&format!("SELECT CAST(({text}) AS {ty_name})"), &[]).await?;
        if prepared.hosted.is_some() {
            // User code can write, so it must run in the transaction of the enclosing statement.
            self.begin_implicit();
        }
        let mut rows = self.materialize(&prepared, &[], BINARY, usize::MAX).await?;
        if rows.count() == 0 {
            return Ok(Datum::Null);
        }
        let row = rows.row(1, prepared.columns.as_deref().unwrap_or_default()).await?;
        Ok(row.into_iter().next().unwrap_or(Datum::Null))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_exec::{Pool, SpoolSpace};
    use basalt_plan::{Plan, TableAccess};

    fn cursor(count: usize, scroll: Option<bool>) -> Cursor {
        let mut rows = SpooledRows::new(&SpoolSpace::in_memory(&Pool::new(0, "All")));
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
            planned_bytes: vec![],
            analyze: None,
            hosted: None,
        };
        Cursor {
            prepared: Arc::new(prepared),
            text: "".into(),
            options: CursorOptions { scroll, is_binary: false, with_hold: false },
            rows: CursorRows::Spooled(rows),
            position: 0,
            is_committed: false,
            savepoints: 0,
            created_at: 0,
            serial: 0,
            is_pinned: false,
        }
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
