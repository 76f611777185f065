//! Opening, fetching and closing [cursors](crate::cursors), in SQL and in PL/pgSQL.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_exec::is_deferrable_error;
use basalt_parser::{CursorOptions, Fetch};
use basalt_plan::session_inputs::FetchStage;
use basalt_plan::{Plan, Prepared};
use basalt_types::Datum;

use super::checks::{Caller, only_in_block};
use super::frontend::Frontend;
use crate::context::SessionContext;
use crate::cursors::{
    Cursor, CursorDefinition, CursorRows, INVALID_CURSOR_STATE, KeyState, Opening, ValueRows,
    duplicate, no_cursor,
};
use crate::early_settings::{EarlySettings, outdated_rows};
use crate::engine::{StatementEngine, Tag};
use crate::lazy_query::{self, LazyQuery};
use crate::portal::cannot_run;
use crate::statement_snapshot::StatementSnapshot;

/// The number of rows sent before yielding to other sessions.
const CHUNK_ROWS: usize = 256;
/// The size of the rows, in bytes, after which a chunk ends early.
const CHUNK_BYTES: usize = 1 << 20;

/// Executes `DECLARE`, which creates the cursor `name` for the query `sql`. `declared` is the
/// `DECLARE` statement itself, which supplies the types of `params`.
pub(super) async fn declare(
    frontend: &mut impl Frontend,
    name: &str,
    options: CursorOptions,
    sql: &str,
    declared: &Prepared,
    params: &[Datum],
) -> SqlResult<()> {
    if !options.with_hold && frontend.context().transaction.is_none() {
        return Err(only_in_block("DECLARE CURSOR"));
    }
    if frontend.context().routines.cursors.borrow().contains(name) {
        return Err(duplicate(name, "already exists"));
    }
    let query = frontend.plan(sql, &declared.declared_params).await?;
    if query.access.locks_any_rows() && options.with_hold {
        let message = "DECLARE CURSOR WITH HOLD ... FOR UPDATE is not supported";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message)
            .with_detail("Holdable cursors must be READ ONLY."));
    }
    if !query.access.relations.direct_writes.is_empty() {
        let message = "DECLARE CURSOR must not contain data-modifying statements in WITH";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    let definition = CursorDefinition {
        query,
        text: declared.text.clone(),
        options,
        is_pinned: false,
        query_loop: None,
    };
    open_cursor(frontend, Some(name), definition, params).await.map(drop)
}

/// Opens a cursor under `name`, or under a generated name for `None`. Returns the name.
///
/// # Errors
/// The errors of the query, 42P03 if the name is in use, or 53400 if there are too many cursors.
pub async fn open_cursor(
    frontend: &mut impl Frontend,
    name: Option<&str>,
    definition: CursorDefinition,
    params: &[Datum],
) -> SqlResult<String> {
    let (routines, limit) = (frontend.context().routines.clone(), frontend.cursors_max());
    routines.cursors.borrow().check_new(name, limit)?;
    let (query, with_hold) = (&definition.query, definition.options.with_hold);
    let first_rows = definition.query_loop.map_or(0, |batch| batch.computed_at(1));
    let command_id = frontend.context().transaction.as_ref().map(|own| own.completed_statements());
    // The commit of a client's block computes the remaining rows of a holdable cursor. A lazy query
    // keeps them in memory, so it is used only if the time of its effects can be observed.
    let may_be_lazy = !with_hold
        || command_id.is_some()
            && frontend.caller() == Caller::Client
            && (query.has_effects_on_demand() || query.access.effects.inlines_volatile_query);
    let lazy_plan = if may_be_lazy {
        lazy_query::plan(frontend, query, params, first_rows).await?
    } else {
        None
    };
    let plan = lazy_plan.as_ref().unwrap_or(query);
    let mut early_settings = EarlySettings::for_cursor(plan, frontend.context());
    let (rows, lazy) = match name.filter(|_| !with_hold && lazy_plan.is_none()) {
        Some(name) => {
            let rows = frontend.open_cursor_rows(name, query, params).await;
            match rows {
                // The cursor may never reach the row that has caused the error.
                Err(error) if is_deferrable_error(&error) && is_repeatable(query) => {
                    early_settings.query = Box::pin(lazy_query::replan(frontend, query)).await?;
                    Box::pin(open_query(frontend, &early_settings.query, params, None)).await?
                }
                rows => (rows?, None),
            }
        }
        None => open_query(frontend, plan, params, None).await?,
    };
    // A `FOR` loop fetches at once, so no setting can change that would make it open again.
    let opening = command_id
        .filter(|_| first_rows == 0)
        .map(|command_id| Box::new(Opening { params: params.to_vec(), command_id }));
    let (is_committed, early_settings) =
        (command_id.is_none(), command_id.and(Some(early_settings)));
    let created_at = frontend.engine().wall();
    let cursor = Cursor {
        opening,
        early_settings,
        lazy,
        is_committed,
        ..Cursor::new(definition, rows, created_at)
    };
    let mut cursors = routines.cursors.borrow_mut();
    // The query's functions may have opened cursors too.
    cursors.check_new(name, limit)?;
    Ok(cursors.add(name, cursor))
}

/// Returns whether `query` can run again after it has failed, because it has had no effects.
fn is_repeatable(query: &Prepared) -> bool {
    matches!(query.plan, Plan::Query(_))
        && query.analyze.is_none()
        && query.access.relations.writes.is_empty()
        && !query.has_effects_on_demand()
}

/// Opens the query with `plan` if that is lazy, and otherwise computes all of its rows.
/// `snapshot` is as in [`LazyQuery::open`].
async fn open_query(
    frontend: &mut impl Frontend,
    plan: &Arc<Prepared>,
    params: &[Datum],
    snapshot: Option<StatementSnapshot>,
) -> SqlResult<(CursorRows, Option<LazyQuery>)> {
    if !plan.is_lazy() {
        return Ok((frontend.materialize(plan, params).await?, None));
    }
    let lazy = LazyQuery::open(frontend, plan, params, snapshot).await?;
    Ok((CursorRows::Values(ValueRows::new(frontend.memory())), Some(lazy)))
}

/// Runs `plan`, the query of `cursor`, again in the session's current state. It reads the snapshot
/// of its `opening`, which a serializable transaction may have advanced like any other.
///
/// # Errors
/// The errors of the query, or 0A000 if the snapshot is gone or side effects would be repeated.
async fn reopen(
    frontend: &mut impl Frontend,
    cursor: &mut Cursor,
    plan: &Prepared,
    opening: &Opening,
) -> SqlResult<()> {
    let snapshot = cursor.lazy.take().map(|lazy| lazy.state.snapshot);
    let reads_rows = plan.access.effects.calls_stable_routine
        || plan.access.tables().any(|table| table >= TableId::FIRST_USER);
    let is_snapshot_lost = frontend.context().settings.borrow().is_read_committed()
        && !snapshot.as_ref().is_some_and(StatementSnapshot::is_retained);
    if reads_rows && is_snapshot_lost || !plan.is_lazy() && plan.has_effects_on_demand() {
        return Err(outdated_rows());
    }
    let plan = Arc::new(plan.clone().into_procedural(Some(opening.command_id)));
    (cursor.rows, cursor.lazy) = open_query(frontend, &plan, &opening.params, snapshot).await?;
    Ok(())
}

/// Computes the remaining rows of the cursors that outlast their transaction, which is about to
/// end: those that loops are reading, and for a client those that are declared `WITH HOLD`.
///
/// # Errors
/// The errors of their functions and locks, or 0A000 if their rows are outdated.
pub async fn hold_cursors(frontend: &mut impl Frontend) -> SqlResult<()> {
    let is_client = frontend.caller() == Caller::Client;
    let routines = frontend.context().routines.clone();
    let mut names = Vec::new();
    for (name, cursor) in &routines.cursors.borrow().by_name {
        let is_held = cursor.is_pinned || is_client && cursor.options.with_hold;
        if is_held && !cursor.is_committed && !cursor.has_failed {
            names.push(name.clone());
        }
    }
    for name in names {
        let (name, mut cursor) = take(frontend.context(), &name)?;
        let computed = compute_rows(frontend, &name, &mut cursor, usize::MAX).await;
        routines.cursors.borrow_mut().by_name.insert(name, cursor);
        computed?;
    }
    Ok(())
}

/// Executes `FETCH`, or `MOVE` if `is_move` is set, and returns the command tag with the row count.
pub(super) async fn fetch_rows(
    frontend: &mut impl Frontend,
    name: &str,
    fetch: Fetch,
    is_move: bool,
) -> SqlResult<Tag> {
    let (name, mut cursor) = take(frontend.context(), name)?;
    let count: SqlResult<u64> = async {
        let Some((first, last)) = advance(frontend, &name, &mut cursor, fetch).await? else {
            return Ok(0);
        };
        if !is_move {
            send(frontend, &mut cursor, first, last).await?;
        }
        Ok(first.abs_diff(last) as u64 + 1)
    }
    .await;
    frontend.context().routines.cursors.borrow_mut().by_name.insert(name, cursor);
    Ok(Tag { command: if is_move { "MOVE" } else { "FETCH" }, rows: Some(count?) })
}

/// Moves the cursor `name`. Returns the number of rows passed, and the first of them.
///
/// # Errors
/// 34000 if it does not exist, 55000 if it cannot move backward, and the errors of its functions.
pub async fn fetch_first(
    frontend: &mut impl Frontend,
    name: &str,
    fetch: Fetch,
) -> SqlResult<(u64, Option<Vec<Datum>>)> {
    let (name, mut cursor) = take(frontend.context(), name)?;
    let fetched = async {
        let Some((first, last)) = advance(frontend, &name, &mut cursor, fetch).await? else {
            return Ok((0, None));
        };
        let columns = cursor.prepared.columns.as_deref().unwrap_or_default();
        Ok((first.abs_diff(last) as u64 + 1, Some(cursor.rows.row(first, columns).await?)))
    }
    .await;
    frontend.context().routines.cursors.borrow_mut().by_name.insert(name, cursor);
    fetched
}

/// Closes the cursor `name`.
///
/// # Errors
/// 34000 if it does not exist.
pub fn close_cursor(context: &SessionContext, name: &str) -> SqlResult<()> {
    take(context, name).map(drop)
}

/// Executes `CLOSE ALL`. Fails with SQLSTATE 24000 if a loop is reading a cursor.
pub(super) fn close_all(context: &SessionContext) -> SqlResult<()> {
    let mut names = Vec::new();
    for (name, cursor) in &context.routines.cursors.borrow().by_name {
        if cursor.is_pinned {
            let message = format!("cannot drop pinned portal \"{name}\"");
            return Err(SqlError::new(INVALID_CURSOR_STATE, message));
        }
        names.push(name.clone());
    }
    names.iter().try_for_each(|name| close_cursor(context, name))
}

/// Removes the cursor `name` from its session, to move or close it.
fn take(context: &SessionContext, name: &str) -> SqlResult<(String, Cursor)> {
    let mut cursors = context.routines.cursors.borrow_mut();
    let (name, cursor) = cursors.by_name.remove_entry(name).ok_or_else(|| no_cursor(name))?;
    if cursor.serial < cursors.statement_mark {
        // A rollback does not restore the cursor, so a retry of the statement would skip rows.
        context.count_lasting_calls(1);
    }
    Ok((name, cursor))
}

/// Computes the rows that `fetch` passes, and then moves `cursor` as [`Cursor::advance`] does.
async fn advance(
    frontend: &mut impl Frontend,
    name: &str,
    cursor: &mut Cursor,
    fetch: Fetch,
) -> SqlResult<Option<(usize, usize)>> {
    let needed = cursor.rows_needed(fetch);
    compute_rows(frontend, name, cursor, needed).await?;
    let passed = cursor.advance(fetch)?;
    cursor.current_row = None;
    if cursor.keeps_current_row() && (1..=cursor.rows.count()).contains(&(cursor.position as u64)) {
        let columns = cursor.prepared.columns.as_deref().unwrap_or_default();
        if columns.iter().any(|column| column.origin.is_some()) {
            cursor.current_row = Some(cursor.rows.row(cursor.position, columns).await?);
        }
    }
    Ok(passed)
}

/// Computes the first `needed` rows of the cursor `name`, or all if there are fewer.
async fn compute_rows(
    frontend: &mut impl Frontend,
    name: &str,
    cursor: &mut Cursor,
    needed: usize,
) -> SqlResult<()> {
    if cursor.has_failed {
        return Err(cannot_run(name));
    }
    let computed: SqlResult<()> = async {
        if let Some(opening) = cursor.opening.take().filter(|_| !cursor.is_committed)
            && let Some(old) = cursor.early_settings.take()
        {
            if old.is_outdated(FetchStage::First, frontend.context()) {
                Box::pin(reopen(frontend, cursor, &old.query, &opening)).await?;
            }
            cursor.early_settings = Some(EarlySettings::for_cursor(&old.query, frontend.context()));
        }
        let count = cursor.rows.count() as usize;
        // Only a fetch of new rows depends on the settings. If an earlier fetch has passed the last
        // row, PostgreSQL has finished the query too.
        if let Some(settings) = cursor.early_settings.as_ref().filter(|_| !cursor.is_committed)
            && cursor.requested < needed
            && cursor.requested <= count
        {
            settings.check(frontend.context())?;
        }
        cursor.requested = cursor.requested.max(needed);
        let wanted = needed.saturating_sub(count);
        let CursorRows::Values(values) = &mut cursor.rows else { return Ok(()) };
        let Some(lazy) = cursor.lazy.take_if(|_| wanted > 0) else { return Ok(()) };
        // As in PostgreSQL, only a cursor that is declared `SCROLL` is certain to move backward.
        if cursor.options.scroll != Some(true) && values.discard_before(cursor.position) {
            cursor.options.scroll = Some(false);
        }
        values.keep();
        // Without a lock, the key is that of the snapshot in which the cursor was opened.
        if cursor.prepared.access.locks_any_rows() {
            cursor.current_key = KeyState::Valid;
        }
        let fetch = lazy.begin_fetch(frontend.context(), wanted);
        let fetched = frontend.collect(&fetch, &[], values).await;
        cursor.lazy = LazyQuery::end_fetch(frontend.context(), fetch);
        fetched
    }
    .await;
    computed.map_err(|error| {
        // The query cannot continue, so no later fetch could return the right rows.
        cursor.has_failed = true;
        // A routine that is repeated opens its cursor again, but a client's `FETCH` cannot.
        let retry_reason = error.retry_reason.filter(|_| frontend.caller() != Caller::Client);
        SqlError { retry_reason, ..error }
    })
}

/// Delivers the rows of `cursor` from number `first` to number `last`, in either direction.
async fn send(
    frontend: &mut impl Frontend,
    cursor: &mut Cursor,
    first: usize,
    last: usize,
) -> SqlResult<()> {
    let columns = cursor.prepared.columns.as_deref().unwrap_or_default();
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for nth in 0..=first.abs_diff(last) {
        if chunk.len() >= CHUNK_ROWS || bytes >= CHUNK_BYTES {
            frontend.send_rows(columns, &chunk)?;
            chunk.clear();
            bytes = 0;
            frontend.yield_if_needed().await?;
        }
        let number = if first <= last { first + nth } else { first - nth };
        let row = cursor.rows.row(number, columns).await?;
        bytes += row.iter().map(Datum::memory_bytes).sum::<usize>();
        chunk.push(row);
    }
    frontend.send_rows(columns, &chunk)
}
