//! The statements that read only the ring, and so make no replica set a participant.

use basalt_base::TableId;
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared};

/// Returns whether the statement accesses only system tables derived from the ring, so that any
/// instance can execute it.
pub fn reads_ring_only(prepared: &Prepared) -> bool {
    let touches = &prepared.access;
    // `SET CONSTRAINTS` must run where the transaction's deferred checks are stored.
    !is_set_constraints(prepared)
        && touches.relations.writes.is_empty()
        && !touches.effects.uses_sequences
        && touches.relations.reads.iter().all(is_virtual)
}

/// Returns whether the statement is `SET CONSTRAINTS`.
pub fn is_set_constraints(prepared: &Prepared) -> bool {
    matches!(prepared.plan, Plan::Session(SessionStmt::SetConstraints { .. }))
}

/// Returns whether `table` is a system table derived from the ring. As in PostgreSQL, these have
/// IDs below the first user ID.
fn is_virtual(table: &TableId) -> bool {
    *table < TableId::FIRST_USER
}
