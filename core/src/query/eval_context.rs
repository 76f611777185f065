//! Construction of the expression evaluation context for a statement.

use std::cell::Cell;

use basalt_base::LogIndex;
use basalt_cluster::RingState;
use basalt_exec::Slice;
use basalt_expr::EvalContext;
use basalt_expr::regex::RegexCache;
use basalt_session::functions::SessionFunctions;
use basalt_sysviews::pg_catalog::functions::RingFunctions;

use super::async_calls::{AsyncFunctions, Statement};
use super::sequences::SequenceFunctions;
use crate::state::State;

impl State {
    /// Calls `advance` with the context for evaluating the expressions of `statement`, whose
    /// timestamp is `time` (microseconds since 2000-01-01 UTC), and charges the work done in
    /// `slice` to the turn. Returns the result of `advance`, and the log index that must commit
    /// before any sequence values that it used may be shown to the client.
    pub fn with_eval_context<T>(
        &self,
        ring: &RingState,
        statement: &Statement<'_>,
        time: i64,
        slice: &Slice,
        advance: impl FnOnce(EvalContext<'_>) -> T,
    ) -> (T, LogIndex) {
        let Statement { params, context, async_calls, .. } = *statement;
        let table_bytes = |table| self.shard.as_ref().map_or(0, |s| s.store.table_bytes(table));
        let ring_functions = RingFunctions {
            ring,
            user: context.user,
            search_path: &context.search_path,
            started: self.monitor.collector.started,
            table_bytes: &table_bytes,
        };
        let sequences = SequenceFunctions {
            ring,
            shard: self.shard.as_ref(),
            sequences: &self.query.sequences,
            context,
            async_calls,
            fallback: &ring_functions,
            observed: Cell::default(),
        };
        let rng = async_calls.rng().unwrap_or(&self.query.resources.rng);
        let fallback = &SessionFunctions { context, catalog: Some(&sequences) };
        let functions = AsyncFunctions { async_calls, context, now: self.now.wall, rng, fallback };
        let eval = EvalContext {
            params,
            param_failures: &[],
            transaction_time: context.transaction.as_ref().map_or(time, |t| t.began()),
            statement_time: time,
            session: &context.values,
            rng,
            catalog: Some(&functions),
            budget: slice.work(),
            regex_cache: &RegexCache::default(),
            case_operand: None,
        };
        let result = advance(eval);
        self.charge_slice(slice);
        (result, sequences.observed.get())
    }
}
