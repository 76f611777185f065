//! The execution context of the statements that the instance runs for itself.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_exec::{CteRows, ExecContext, Memory, Reader, Slice, VirtualRows};
use basalt_expr::regex::RegexCache;
use basalt_expr::{EvalContext, SessionValues};
use basalt_runtime::Rng;
use basalt_types::FormatSettings;

use crate::context::env::Env;
use crate::statements::query::state::QueryState;

/// The context of an internal statement, which has no session. It does not borrow the instance's
/// state, so the statement may wait.
pub struct InternalContext {
    /// The statement timestamp, in microseconds since 2000-01-01 UTC.
    time: i64,
    rng: Rc<RefCell<Rng>>,
}

/// Returns the context for an internal statement that starts now.
pub fn internal_context(env: &Env, query: &QueryState) -> InternalContext {
    InternalContext { time: env.now.wall.since_2000(), rng: query.resources.rng.clone() }
}

impl InternalContext {
    /// Runs `body` with an execution context that reads from `reader`.
    pub fn with_reader<T>(
        &self,
        reader: &dyn Reader,
        memory: &Memory,
        slice: &Slice,
        body: impl FnOnce(&ExecContext<'_>) -> T,
    ) -> T {
        let session = SessionValues {
            current_user: "".into(),
            session_user: "".into(),
            database: "".into(),
            version: "".into(),
            backend_pid: 0,
            style: FormatSettings::default(),
            style_changes: Default::default(),
        };
        let eval = EvalContext {
            params: &[],
            param_failures: &[],
            transaction_time: self.time,
            statement_time: self.time,
            session: &session,
            rng: &self.rng,
            catalog: None,
            budget: slice.work(),
            regex_cache: &RegexCache::default(),
            case_operand: None,
        };
        let cte_rows = &CteRows::default();
        let virtual_cache = &VirtualRows::default();
        body(&ExecContext {
            reader,
            eval,
            memory,
            slice,
            cte_rows,
            virtual_cache,
            instrumentation: None,
            kept_tables: None,
            interleaving: None,
            carried: None,
            procedural: None,
        })
    }
}
