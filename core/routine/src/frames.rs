//! The state of the routines that are running in one routine context.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{CatalogVersion, SqlResult, TransactionId};
use basalt_exec::procedural::PendingWrites;
use basalt_plan::Prepared;
use basalt_plpgsql::{Program, Trace};
use basalt_session::runner::Caller;
use basalt_session::settings::SettingOverrides;
use basalt_session::statement_snapshot::{SnapshotExtent, StatementSnapshot};
use basalt_session::{SessionContext, SessionMark};
use basalt_sysviews::pg_catalog::CatalogChange;
use basalt_types::Datum;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::TableRef;

use crate::state::ProgramKey;

/// A function that a routine context has looked up.
pub struct Routine {
    pub def: Arc<FunctionDef>,
    pub program: Rc<Program>,
    /// The key, the transaction that has recorded the lookup, and the catalog version.
    pub lookup: (ProgramKey, Option<TransactionId>, CatalogVersion),
}

/// The call stack of a routine context, and the work that its routines have not finished.
#[derive(Default)]
pub struct Frames {
    pub current: Frame,
    /// The kind of code that issues the outermost statements.
    pub caller: Caller,
    /// The innermost routine that the interpreter is running.
    pub trace: Option<Rc<Trace>>,
    /// The functions that were looked up most recently, the latest first.
    pub routines: Vec<Rc<Routine>>,
    /// The changes that procedural statements have not written yet, oldest first, each with its
    /// statement.
    pub pending: Vec<(Arc<Prepared>, PendingWrites)>,
    /// The snapshots of the running procedural statements, innermost last. Those that are taken
    /// come first.
    pub scopes: Vec<SnapshotScope>,
    /// Whether leaders may still have snapshots of statements that have ended.
    pub has_retained_snapshots: bool,
    pub savepoints: Vec<Savepoint>,
    /// Whether the routines run for the existing rows of a schema change, and so cannot run
    /// statements.
    pub is_in_schema_change: bool,
    /// Whether the outermost statements stand for the row changes of a publisher.
    pub is_applying_changes: bool,
    /// The tables that the running procedural statements change. Their definitions must stay as
    /// they are.
    pub tables_in_use: Vec<TableRef>,
    /// The running procedural statements. The tables that they read must stay as they are too.
    pub statements: Vec<Arc<Prepared>>,
    /// Whether user code may have written to one of `tables_in_use`.
    pub has_nested_writes: bool,
    /// The `SET` values at the start of the transaction, if the routine context has begun it for a
    /// session.
    pub settings_before: Option<SettingOverrides>,
    /// Whether a procedure has committed, so that the statement must not be repeated.
    pub has_committed: bool,
    /// The conflicts since the last commit.
    pub contention: basalt_session::contention::Contention,
    /// The OID of the routine whose call is all that an autocommit statement does, until it is
    /// called.
    pub sole_call: Option<u32>,
    /// Whether a batch has [committed](basalt_session::Transaction::has_committed_early) the
    /// statement, so that only its result remains to be returned.
    pub has_committed_early: bool,
    /// Whether a routine has done something that is possible only on the instance of its session.
    pub has_used_session: bool,
    /// The start of the client's statement, in microseconds since 2000-01-01 UTC.
    pub statement_time: i64,
    /// The size of the notices that the routine context keeps.
    pub notice_bytes: usize,
    /// The event of the innermost event trigger that is running, if any.
    pub event: Option<Rc<EventData>>,
}

/// The information that the function of an event trigger can ask for.
pub enum EventData {
    Start,
    /// The result of `pg_event_trigger_dropped_objects()`. An error is raised only by a call.
    Drop(SqlResult<Vec<Vec<Datum>>>),
    End {
        command: Arc<Prepared>,
        change: Rc<CatalogChange>,
    },
}

/// The properties of the innermost routine.
#[derive(Clone, Copy, Default)]
pub struct Frame {
    /// The number of running routines, and how many of them are triggers.
    pub calls: u32,
    pub triggers: u32,
    /// Whether the routine is `STABLE` or `IMMUTABLE`.
    pub is_stable: bool,
    /// Whether the routine may end the transaction.
    pub owns_transaction: bool,
    /// Whether nothing but the commit follows the routine.
    pub ends_transaction: bool,
}

/// The snapshot of one attempt of a procedural statement.
pub struct SnapshotScope {
    /// The snapshot, or `None` until a table is accessed. It then gets `extent`.
    pub snapshot: Option<StatementSnapshot>,
    pub extent: SnapshotExtent,
    /// The last statement whose writes the snapshot shows, or `None` for all that precede it.
    pub command_id: Option<u64>,
    /// The number of completed statements when the snapshot was taken.
    pub started_after: u64,
    /// Whether any query has read the snapshot, and whether the last one has had a conflict.
    pub is_read: bool,
    pub has_failed: bool,
}

impl SnapshotScope {
    pub fn new(extent: SnapshotExtent) -> SnapshotScope {
        SnapshotScope {
            snapshot: None,
            extent,
            command_id: None,
            started_after: 0,
            is_read: false,
            has_failed: false,
        }
    }
}

/// The state to restore when a block with exception handlers fails.
pub struct Savepoint {
    pub completed_statements: u64,
    pub session: SessionMark,
    /// Whether the transaction already had a savepoint.
    pub is_nested: bool,
    /// The position in the order of advisory locks.
    pub locks: u64,
}

impl Frames {
    /// Returns the state of a new routine context in `context`, at the wall-clock time `now`.
    pub fn new(context: &SessionContext, now: i64) -> Frames {
        let outer = context.transaction.as_ref().map(|own| own.routines.get()).unwrap_or_default();
        let current =
            Frame { calls: outer.outer_calls, triggers: outer.outer_triggers, ..Frame::default() };
        let statement_time = context.statement_time.unwrap_or(now);
        Frames { current, statement_time, ..Frames::default() }
    }
}
