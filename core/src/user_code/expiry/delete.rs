//! The transactions that delete expired rows.
//!
//! Each row has a `DELETE` of its own, so one that fails, as for a foreign key, is rolled back
//! alone. A transaction of several rows gives up a lock wait at once, and its rows are then tried
//! one by one. Clients therefore wait only briefly for expiry, and hardly ever deadlock with it.

use std::sync::Arc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::expiry_text;
use basalt_exec::{NullSink, SqlRunner};
use basalt_plan::Prepared;
use basalt_routine::{RoutineContext, RoutineEngine};
use basalt_session::SessionContext;
use basalt_types::schema::{ForeignKeyDef, TableDef, TableRef};
use basalt_types::{Datum, SqlType, quote_identifier, stored_name};

use super::task::Task;
use crate::user_code::background::{self, is_transient};

/// The number of rows, and the time, after which a transaction commits.
const BATCH_ROWS: usize = 256;
const BATCH_DURATION: Duration = Duration::from_millis(20);
/// The `lock_timeout` of a transaction with several rows, and of one with a single row.
const BATCH_LOCK_TIMEOUT: &str = "1ms";
const ROW_LOCK_TIMEOUT: &str = "50ms";
/// The number of rows of a page whose lock waits may reach [`ROW_LOCK_TIMEOUT`].
const LOCKED_ROWS_MAX: usize = 4;
/// The defaults of roles and databases that apply, because triggers and expressions depend on them.
/// So do custom settings, whose names have a period.
const INHERITED_SETTINGS: [&str; 2] = ["search_path", "timezone"];

/// Returns the table `id`, and a session of the role that has declared its expiry: its owner, or
/// the owner of the partitioned table from which it inherits.
pub fn open_session(
    engine: &dyn RoutineEngine,
    id: TableId,
) -> SqlResult<(TableRef, SessionContext)> {
    let catalog = engine.ring()?.catalog.clone();
    let databases = &catalog.databases;
    let found = databases.table(id).zip(databases.database_of(id));
    let (table, database) = found.ok_or_else(SqlError::table_changed)?;
    let ancestors = table.partitioning.ancestors.iter().filter_map(|id| databases.table(*id));
    let declaring = std::iter::once(table)
        .chain(ancestors)
        .find(|table| table.constraints.expiry.as_ref().is_some_and(|expiry| !expiry.is_inherited));
    let owner = declaring.ok_or_else(SqlError::table_changed)?.owner;
    let is_inherited = |name: &str| {
        name.contains('.') || INHERITED_SETTINGS.contains(&name.to_lowercase().as_str())
    };
    Ok((table.clone(), background::open_session(engine, owner, database, is_inherited)?))
}

/// The deletion of rows from one version of a table.
pub struct Deleter<'a> {
    task: Task<'a>,
    /// The statement that deletes a row if it has expired. Its parameters are the stored key and
    /// `time`.
    pub statement: Arc<Prepared>,
    time: i64,
}

/// The progress of one transaction through its rows.
#[derive(Default)]
struct Batch {
    /// The number of rows that it has tried, including one whose failure has ended it.
    tried: usize,
    deleted: usize,
}

impl<'a> Deleter<'a> {
    /// Plans the deletion of the rows of `table` that have expired at `time`. The plan fails once
    /// the table has changed, so an expiry that has been replaced deletes nothing.
    pub fn new(
        task: Task<'a>,
        context: &mut RoutineContext<'_>,
        table: &TableRef,
        time: i64,
    ) -> SqlResult<Deleter<'a>> {
        let key =
            table.primary_key.iter().map(|at| table.columns[usize::from(*at)].ty.uncollated());
        let types: Vec<SqlType> = key.chain([SqlType::TimestampTz]).collect();
        let prepared = context.prepare(&delete_statement(table)?, &types);
        let current = context.engine.ring()?.catalog.databases.table(table.id).map(|of| of.version);
        if current != Some(table.version) {
            return Err(SqlError::table_changed());
        }
        let statement = prepared?;
        check_code_owners(context, table, &statement)?;
        Ok(Deleter { task, statement, time })
    }

    /// Deletes the rows with `keys` that are still expired, and returns their number.
    ///
    /// # Errors
    /// An error for which [`ends_task`] holds. Any other error only skips its row.
    pub fn delete(
        &self,
        context: &mut RoutineContext<'_>,
        keys: &[Vec<Datum>],
    ) -> SqlResult<usize> {
        // The rows before `single_until` get a transaction each.
        let (mut at, mut single_until, mut deleted, mut locked) = (0, 0, 0, 0);
        while at < keys.len() {
            let count = if at < single_until { 1 } else { BATCH_ROWS.min(keys.len() - at) };
            let mut batch = Batch::default();
            let may_wait = count == 1 && locked < LOCKED_ROWS_MAX;
            let lock_timeout = if may_wait { ROW_LOCK_TIMEOUT } else { BATCH_LOCK_TIMEOUT };
            match self.run_batch(context, &keys[at..at + count], lock_timeout, &mut batch) {
                Ok(()) => {
                    (at, deleted) = (at + batch.tried, deleted + batch.deleted);
                    self.task.expiry.borrow_mut().progress.rows_deleted += batch.deleted as u64;
                }
                Err(error) if ends_task(&error) => return Err(error),
                Err(_) if count > 1 => {
                    basalt_runtime::sometimes!("expiry: a batch is repeated row by row");
                    single_until = at + batch.tried.max(1);
                }
                Err(error) => {
                    self.task.record_error(&error);
                    locked += usize::from(error.state == SqlState::LockNotAvailable);
                    at += 1;
                }
            }
        }
        Ok(deleted)
    }

    /// Deletes a prefix of `keys` in one transaction. After an error, it has been rolled back or
    /// its outcome is unknown.
    fn run_batch(
        &self,
        context: &mut RoutineContext<'_>,
        keys: &[Vec<Datum>],
        lock_timeout: &str,
        batch: &mut Batch,
    ) -> SqlResult<()> {
        self.task.restart_timeout()?;
        // A trigger's `SET` must not reach the next transaction.
        let settings = context.context.settings.borrow().overrides();
        context.context.settings.borrow_mut().set("lock_timeout", &[lock_timeout.to_owned()])?;
        context.begin(false);
        let result =
            self.execute_each(context, keys, batch).and_then(|()| context.commit_durably());
        let result = result.map_err(|error| context.abort(error));
        context.context.settings.borrow_mut().roll_back(settings);
        context.apply_settings();
        context.notices.clear();
        context.send_notifications();
        result
    }

    fn execute_each(
        &self,
        context: &mut RoutineContext<'_>,
        keys: &[Vec<Datum>],
        batch: &mut Batch,
    ) -> SqlResult<()> {
        let end = self.task.now() + BATCH_DURATION;
        for key in keys {
            batch.tried += 1;
            context.charge()?;
            let params = [&key[..], &[Datum::Timestamp(self.time)]].concat();
            let notifications = context.context.channels.statement_actions.borrow().count();
            match context.execute(&self.statement, &params, &mut NullSink) {
                Ok(count) => batch.deleted += usize::from(count > 0),
                Err(error) if is_transient(&error) || context.check_transaction().is_err() => {
                    return Err(error);
                }
                Err(error) => {
                    basalt_runtime::sometimes!("expiry: a row cannot be deleted");
                    context.context.channels.statement_actions.borrow_mut().truncate(notifications);
                    self.task.record_error(&error);
                }
            }
            if self.task.now() >= end {
                break;
            }
        }
        Ok(())
    }
}

/// Returns whether `error` would also occur for all other rows. An unavailable replica set is
/// not such a case, because other rows may not need it.
fn ends_task(error: &SqlError) -> bool {
    error.is_table_changed()
        || matches!(error.state, SqlState::AdminShutdown | SqlState::ReadOnlySqlTransaction)
}

/// Fails with `42501` if `statement`, which deletes from `table`, can run code of a table whose
/// owner cannot become the current user. That owner could otherwise take over the user's privileges
/// at will, by attaching a trigger to its partition or referencing table.
fn check_code_owners(
    context: &RoutineContext<'_>,
    table: &TableRef,
    statement: &Prepared,
) -> SqlResult<()> {
    let catalog = context.engine.ring()?.catalog.clone();
    let user = context.context.user;
    // Only a procedural statement calls user code. An update evaluates defaults and constraints.
    let changed = statement.procedural.iter().flat_map(|plan| &plan.tables);
    let with_code = changed.filter(|changed| {
        !changed.triggers.is_empty()
            || changed.table.constraints.foreign_keys.iter().any(ForeignKeyDef::updates_rows)
    });
    let with_policies = statement.access.relations.secured_table.is_some().then_some(table);
    for reached in with_code.map(|changed| &changed.table).chain(with_policies) {
        // A partition has the triggers and constraints of its ancestors.
        let ancestors = reached.partitioning.ancestors.iter();
        let ancestors = ancestors.filter_map(|id| catalog.databases.table(*id));
        let mut tables = std::iter::once(reached).chain(ancestors);
        if let Some(foreign) = tables.find(|of| !catalog.users.is_member(of.owner, user)) {
            let (name, role) = (&foreign.name, catalog.users.name(user));
            let message = format!(
                "cannot run code of table \"{name}\", whose owner is not a member of role \"{role}\""
            );
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
    }
    Ok(())
}

/// Returns the text of [`Deleter::statement`]. It is [stored text](stored_name), so no function or
/// operator on the search path can take the place of a built-in one.
fn delete_statement(table: &TableDef) -> SqlResult<String> {
    let expires_at = expiry_text(table)?.ok_or_else(SqlError::table_changed)?;
    let name = stored_name::reference(table.id.0, &table.name);
    let mut sql = format!("DELETE FROM {name} AS t WHERE ");
    for (number, at) in (1..).zip(&table.primary_key) {
        // A hidden key can be named only with its table.
        let def = &table.columns[usize::from(*at)];
        let column = quote_identifier(&def.name);
        let equals = stored_name::operator("=", def.ty.uncollated());
        sql += &format!("t.{column} {equals} ${number} AND ");
    }
    let time = table.primary_key.len() + 1;
    let expires_at =
        if basalt_runtime::canary!(ExpireRenewedRow) { format!("${time}") } else { expires_at };
    Ok(format!("{sql}({expires_at})::pg_catalog.timestamptz <= ${time}"))
}
