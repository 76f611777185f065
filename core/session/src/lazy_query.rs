//! The query of a cursor or portal that locks rows and calls functions only as rows are fetched.
//!
//! Other statements run between two fetches, and a transaction's statements cannot overlap. Such a
//! query therefore gets a [lazy plan](basalt_plan::procedural::LazyPlan), a procedural statement
//! that can be suspended between two of its internal statements. Opening the query and each fetch
//! are statements of the transaction, which continue the same operators:
//!
//! ```text
//!   DECLARE c CURSOR FOR SELECT f(a) FROM t FOR UPDATE     reads t
//!   FETCH 2 FROM c                                         calls f and locks a row, twice
//! ```
//!
//! As in PostgreSQL, the rows come from the snapshot of the opening statement, and a volatile
//! function sees the database as of the fetch.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TransactionId};
use basalt_exec::procedural::SuspendedQuery;
use basalt_exec::{Memory, NullSink};
use basalt_parser::Variables;
use basalt_plan::{Physical, Plan, Prepared};
use basalt_types::Datum;

use crate::context::SessionContext;
use crate::follower_reads::ReadPreference;
use crate::runner::{self, Frontend};
use crate::statement_snapshot::StatementSnapshot;

/// The work that a session asks of the next statement with a lazy plan, and the reply to it.
#[derive(Debug)]
pub enum LazyStep {
    /// A request to open the query, on the given snapshot if it has been open before.
    Open(Option<StatementSnapshot>),
    /// A request for at least this many further rows.
    Fetch(Box<OpenQuery>, usize),
    /// The reply if the query may have further rows.
    Suspended(Box<OpenQuery>),
}

/// The state of a lazy query between two fetches.
#[derive(Debug)]
pub struct OpenQuery {
    pub operators: SuspendedQuery,
    /// The memory that `operators` are charged to.
    pub memory: Memory,
    pub transaction: TransactionId,
    pub snapshot: StatementSnapshot,
    /// The number of catalog changes that the transaction had made when the query was opened.
    pub draft_steps: usize,
}

/// A lazy query that may have further rows.
#[derive(Debug)]
pub(crate) struct LazyQuery {
    /// The statement that each fetch executes. It has the query's columns and table accesses.
    pub fetch: Arc<Prepared>,
    pub state: Box<OpenQuery>,
}

/// Returns the lazy plan of `query`, or `None` if all of its rows can be computed at once. `count`
/// is the number of rows that are certain to be fetched before any other statement runs.
///
/// # Errors
/// The errors of planning.
pub(crate) async fn plan(
    frontend: &mut impl Frontend,
    query: &Prepared,
    params: &[Datum],
    count: usize,
) -> SqlResult<Option<Arc<Prepared>>> {
    // A procedural statement cannot run on a follower.
    let uses_leaders = || {
        query.has_effects_on_demand()
            || frontend.context().settings.borrow().read_preference() == ReadPreference::Leader
    };
    if !query.has_work_after(count, params) || !uses_leaders() {
        return Ok(None);
    }
    replan(frontend, query).await.map(Some)
}

/// Returns the lazy plan of `query`, whether or not it needs one.
pub(crate) async fn replan(
    frontend: &mut impl Frontend,
    query: &Prepared,
) -> SqlResult<Arc<Prepared>> {
    let text = runner::text_to_replan(frontend.engine(), frontend.context(), query);
    let lazy = frontend.plan(&Variables::lazy_text(&text), &query.params).await?;
    runner::check_same_shape(query, &lazy).map(|()| lazy)
}

impl LazyQuery {
    /// Opens the query with the lazy `plan` in the current transaction, without side effects. The
    /// query reads `snapshot`, or a new snapshot for `None`.
    ///
    /// # Errors
    /// The errors of reading its tables, except for those that a particular row causes.
    pub async fn open(
        frontend: &mut impl Frontend,
        plan: &Arc<Prepared>,
        params: &[Datum],
        snapshot: Option<StatementSnapshot>,
    ) -> SqlResult<LazyQuery> {
        frontend.context().routines.lazy_step.replace(Some(LazyStep::Open(snapshot)));
        let opened = frontend.collect(plan, params, &mut NullSink).await;
        let state = take_reply(frontend.context());
        let state = opened.and(state.ok_or_else(|| SqlError::internal("the query is not open")))?;
        let mut access = plan.access.clone();
        access.relations.definition_reads = Default::default();
        let fetch = Prepared {
            columns: plan.columns.clone(),
            procedural: plan.procedural.clone(),
            ..plan.internal(Plan::Query(Physical::Values { rows: Vec::new() }), access)
        };
        Ok(LazyQuery { fetch: Arc::new(fetch), state })
    }

    /// Returns the statement that computes at least `wanted` further rows, or all that are left. It
    /// must be the next statement of the session, and [`LazyQuery::end_fetch`] must follow it.
    pub fn begin_fetch(self, context: &SessionContext, wanted: usize) -> Arc<Prepared> {
        context.routines.lazy_step.replace(Some(LazyStep::Fetch(self.state, wanted)));
        self.fetch
    }

    /// Returns the query after the statement `fetch`, or `None` if it has ended or failed.
    pub fn end_fetch(context: &SessionContext, fetch: Arc<Prepared>) -> Option<LazyQuery> {
        take_reply(context).map(|state| LazyQuery { fetch, state })
    }
}

fn take_reply(context: &SessionContext) -> Option<Box<OpenQuery>> {
    match context.routines.lazy_step.take() {
        Some(LazyStep::Suspended(state)) => Some(state),
        _ => None,
    }
}
