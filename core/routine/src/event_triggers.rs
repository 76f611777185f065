//! The firing of event triggers around a schema change or grant, in its transaction:
//!
//! ```text
//!   ddl_command_start ─► the command, planned again if necessary ─► sql_drop ─► ddl_command_end
//! ```
//!
//! The triggers of each event are looked up when it occurs, so one that the command drops no longer
//! fires.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::built_in_routines::DDL_COMMANDS;
use basalt_catalog::event_triggers::DdlEvent;
use basalt_exec::{NullSink, SqlRunner};
use basalt_plan::{Ddl, Plan, Populate, Prepared};
use basalt_session::{Tag, runner};
use basalt_sysviews::pg_catalog::CatalogChange;
use basalt_types::record::Record;
use basalt_types::{Datum, SqlType};

use crate::frames::EventData;
use crate::routine_context::RoutineContext;

/// The SQLSTATE `event_trigger_protocol_violated`.
const PROTOCOL_VIOLATED: SqlState = SqlState::Other(*b"39P03");

impl RoutineContext<'_> {
    /// Runs `prepared` and its event triggers in the current transaction. After an error, the
    /// caller must roll the statement back. `is_sole_command` is whether the transaction ends with
    /// the command.
    pub fn run_with_event_triggers(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        is_sole_command: bool,
    ) -> SqlResult<Tag> {
        let command = self.start_command(prepared)?;
        self.context.routines.is_sole_command.set(is_sole_command);
        let change = self.run_command(&command, params);
        self.context.routines.is_sole_command.set(false);
        let mut change = change?;
        let name = runner::write_command(&command.plan).unwrap_or_default();
        let finish = |context: &mut Self| {
            context.with_runner(&mut NullSink, async |frontend| {
                let tag = Tag { command: name, rows: None };
                runner::finish_ddl(frontend, &command, params, tag).await
            })
        };
        let tag = if matches!(command.plan, Plan::Ddl(Ddl { revoke: Some(_), .. }, _)) {
            let (tag, revocation) = self.record_change(finish)?;
            Rc::make_mut(&mut change).revocation = revocation;
            tag
        } else {
            finish(self)?
        };
        self.end_command(&command, &change).map(|()| tag)
    }

    /// Fires `ddl_command_start`, and returns a current plan of the command without its triggers.
    pub fn start_command(&mut self, prepared: &Arc<Prepared>) -> SqlResult<Arc<Prepared>> {
        let without_triggers = |plan: &Prepared| Arc::new(plan.without_event_triggers());
        let functions = self.event_functions(prepared, DdlEvent::CommandStart)?;
        if functions.is_empty() {
            return Ok(without_triggers(prepared));
        }
        let fired = self.fire(prepared, &functions, DdlEvent::CommandStart, EventData::Start);
        let current = fired.and_then(|()| {
            let version = self.engine.catalog_version(&self.context);
            match runner::is_current(prepared, version, &self.context) {
                true => Ok(prepared.clone()),
                false => self.prepare(&prepared.text, &prepared.declared_params),
            }
        });
        // The engine audits the command, but never sees it after this error.
        let current =
            current.inspect_err(|error| self.audit_failure(&without_triggers(prepared), error))?;
        Ok(without_triggers(&current))
    }

    /// Runs the `command` from [`RoutineContext::start_command`], and returns its catalog change.
    pub fn run_command(
        &mut self,
        command: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<Rc<CatalogChange>> {
        self.take_snapshots()?;
        let run = |context: &mut Self| context.run_in_engine(command, params, &mut NullSink);
        if let (_, Some(change)) = self.record_change(run)? {
            return Ok(change);
        }
        let state = self.engine.ring_for(&self.context)?;
        let (before, after) = (state.clone(), state);
        Ok(Rc::new(CatalogChange { before, after, ops: Vec::new(), revocation: None }))
    }

    /// Returns the result of `run`, and its catalog change if it has made one.
    fn record_change<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<(T, Option<Rc<CatalogChange>>)> {
        self.context.routines.catalog_changes.replace(Some(Vec::new()));
        let done = run(self);
        let changes = self.context.routines.catalog_changes.take().unwrap_or_default();
        // Any later change only completes the first.
        Ok((done?, changes.into_iter().next().map(Rc::new)))
    }

    /// Fires `sql_drop` if the `command` has dropped objects, and then `ddl_command_end`.
    pub fn end_command(
        &mut self,
        command: &Arc<Prepared>,
        change: &Rc<CatalogChange>,
    ) -> SqlResult<()> {
        let functions = self.event_functions(command, DdlEvent::SqlDrop)?;
        let rows = match &command.plan {
            _ if functions.is_empty() => Ok(Vec::new()),
            Plan::Ddl(Ddl { request: Some(request), .. }, _) => change.dropped_objects(request),
            Plan::Access(_) => change.dropped_default_privileges(),
            _ => Ok(Vec::new()),
        };
        if !rows.as_ref().is_ok_and(Vec::is_empty) {
            self.fire(command, &functions, DdlEvent::SqlDrop, EventData::Drop(rows))?;
        }
        let functions = self.event_functions(command, DdlEvent::CommandEnd)?;
        let data = EventData::End { command: command.clone(), change: change.clone() };
        self.fire(command, &functions, DdlEvent::CommandEnd, data)
    }

    /// Returns the OIDs of the functions that `command` calls at `event`, in order.
    fn event_functions(&self, command: &Prepared, event: DdlEvent) -> SqlResult<Vec<u32>> {
        let ring = self.engine.ring_for(&self.context)?;
        let triggers = command.event_triggers(&ring.catalog).filter(|def| def.event == event);
        Ok(triggers.map(|def| def.function).collect())
    }

    fn fire(
        &mut self,
        command: &Prepared,
        functions: &[u32],
        event: DdlEvent,
        data: EventData,
    ) -> SqlResult<()> {
        let tag = command.plan.event_tag().unwrap_or_default();
        let outer = self.frames.event.replace(Rc::new(data));
        let fired = functions.iter().try_for_each(|function| {
            basalt_runtime::sometimes!("routine: an event trigger fires");
            self.call_event_trigger(*function, event, tag)?;
            self.check_transaction()
        });
        self.frames.event = outer;
        fired
    }
}

impl EventData {
    /// Evaluates `pg_event_trigger_ddl_commands()` or `pg_event_trigger_dropped_objects()`, given
    /// its OID and the type of its rows, during `event`. Returns the rows as an array.
    ///
    /// # Errors
    /// `39P03` if there is no event, or if it is the wrong one. `0A000` for the dropped objects of
    /// a command that has dropped an extension.
    pub(crate) fn rows(event: Option<&EventData>, function: u32, ty: SqlType) -> SqlResult<Datum> {
        let rows = match (function, event) {
            (DDL_COMMANDS, Some(EventData::End { command, change })) => commands(command, change)?,
            (DDL_COMMANDS, Some(_)) => Vec::new(),
            (DDL_COMMANDS, None) => {
                let message = "pg_event_trigger_ddl_commands() can only be called in an event \
                               trigger function";
                return Err(SqlError::new(PROTOCOL_VIOLATED, message));
            }
            (_, Some(EventData::Drop(rows))) => rows.clone()?,
            _ => {
                let message = "pg_event_trigger_dropped_objects() can only be called in a \
                               sql_drop event trigger function";
                return Err(SqlError::new(PROTOCOL_VIOLATED, message));
            }
        };
        let SqlType::Composite(row) = ty else {
            return Err(SqlError::internal("an event trigger function has no row type"));
        };
        let records = rows.into_iter().map(|fields| Datum::Record(Record::new(row, fields)));
        Ok(Datum::Array(records.collect()))
    }
}

/// Returns the rows of `pg_event_trigger_ddl_commands()` after `command` has made `change`.
fn commands(command: &Prepared, change: &CatalogChange) -> SqlResult<Vec<Vec<Datum>>> {
    let tag = command.plan.event_tag().unwrap_or_default();
    match &command.plan {
        Plan::Access(stmt) => Ok(vec![change.grant_command(stmt)]),
        Plan::Ddl(Ddl { populate: Some(Populate { refreshed: Some((view, _)), .. }), .. }, _) => {
            Ok(vec![change.refresh_command(tag, *view)?])
        }
        Plan::Ddl(Ddl { request: Some(request), likes, .. }, _) => {
            change.schema_commands(tag, request, likes)
        }
        _ => Ok(Vec::new()),
    }
}
