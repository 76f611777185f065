//! Construction of the expression evaluation context for a statement.

use std::cell::Cell;

use basalt_base::LogIndex;
use basalt_cluster::RingState;
use basalt_exec::Slice;
use basalt_expr::EvalContext;
use basalt_expr::regex::Patterns;
use basalt_session::functions::SessionFunctions;
use basalt_sysviews::pg_catalog::functions::RingFunctions;

use super::async_calls::{Functions, Statement};
use super::sequences::SequenceFunctions;
use crate::state::State;

impl State {
    /// Calls `advance` with the statement's evaluation context, and charges `slice` to the turn.
    /// Returns the result and the log index that must commit before the sequence values used may be
    /// shown to the client.
    pub fn evaluating<T>(
        &self,
        ring: &RingState,
        statement: &Statement<'_>,
        (time, slice): (i64, &Slice),
        advance: impl FnOnce(EvalContext<'_>) -> T,
    ) -> (T, LogIndex) {
        let Statement { params, context, access, .. } = *statement;
        let table_bytes = |table| self.shard.as_ref().map_or(0, |s| s.store.table_bytes(table));
        let ring_functions = RingFunctions {
            ring,
            user: context.user,
            search_path: &context.search_path,
            started: self.counting.started,
            table_bytes: &table_bytes,
        };
        let sequences = SequenceFunctions {
            ring,
            shard: self.shard.as_ref(),
            sequences: &self.sequences,
            context,
            access,
            others: &ring_functions,
            observed: Cell::default(),
        };
        let rng = access.rng().unwrap_or(&self.workbench.rng);
        let others = &SessionFunctions { context, catalog: Some(&sequences) };
        let functions = Functions { access, context, now: self.now.wall, rng, others };
        let eval = EvalContext {
            params,
            failures: &[],
            transaction_time: context.transaction.as_ref().map_or(time, |t| t.began()),
            statement_time: time,
            session: &context.values,
            rng,
            catalog: Some(&functions),
            work: slice.work(),
            patterns: &Patterns::default(),
            case_operand: None,
        };
        let result = advance(eval);
        self.looked_at(slice);
        (result, sequences.observed.get())
    }
}
