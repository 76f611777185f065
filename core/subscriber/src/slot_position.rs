//! Detection of a slot that has moved past changes which the subscriber does not have.
//!
//! A publisher starts a stream at the slot's confirmed position if the subscriber asks for an
//! earlier one, and reports nothing. That happens after the subscriber's data directories were
//! reverted to a snapshot, and after the slot was replaced or read by another consumer:
//!
//! ```text
//!   ──────┬──────── T1 ──── T2 ────────┬──────── T3 ────►
//!    progress row                the slot's position         T1 and T2 would never arrive
//! ```
//! A worker confirms only positions that its progress row has, so a slot beyond that row proves the
//! gap. The subscription then fails until an operator skips to the slot's position.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::replication_request::WorkerReport;
use basalt_catalog::replication::SubscriptionDef;
use basalt_cluster::feed_position::Position;
use basalt_routine::RoutineContext;
use basalt_types::{lsn, quote_identifier};

use crate::state::Worker;
use crate::upstream::Upstream;
use crate::worker_session::{self, Progress, ensure_transaction, literal};

/// Compares the position of the slot of `def` with `progress`, and advances the latter to it.
///
/// # Errors
/// `55000` if a table may lack changes that the slot will not send, unless the operator has asked
/// to skip them.
pub fn compare(
    routine_context: &mut RoutineContext<'_>,
    worker: &Worker,
    upstream: &mut Upstream,
    def: &mut Arc<SubscriptionDef>,
    progress: &mut Progress,
) -> SqlResult<()> {
    let slot = def.slot.clone().unwrap_or_default();
    let sql = format!(
        "SELECT confirmed_flush_lsn FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
        literal(&slot)
    );
    let rows = routine_context.wait(upstream.query(&sql))??;
    // If there is no such slot, the publisher's own error follows.
    let Some(text) = rows.first().and_then(|row| row.first()?.as_deref()) else { return Ok(()) };
    let confirmed = lsn::parse(text)?;
    let is_behind = |own: u64| {
        if upstream.is_basalt() {
            // Basalt shows a confirmed position rounded up to the next possible transaction.
            Position(own).confirmed_stamp() < Position(confirmed).confirmed_stamp()
        } else {
            own < confirmed
        }
    };
    // A table that was subscribed without a copy has position 0 until the stream has started.
    let positions = def.tables.values().flatten().map(|copied| progress.lsn.max(*copied));
    let gap = positions.filter(|own| *own != 0 && is_behind(*own)).min();
    let gap = gap.filter(|_| progress.covers_confirmations);
    (progress.lsn, progress.covers_confirmations) = (progress.lsn.max(confirmed), true);
    let Some(own) = gap else { return Ok(()) };
    if def.skip_lsn != confirmed {
        return Err(gap_error(&def.name, &slot, own..confirmed));
    }
    ensure_transaction(routine_context);
    worker_session::report(routine_context, def, WorkerReport::Skipped)?;
    progress.commit(routine_context)?;
    Arc::make_mut(def).skip_lsn = 0;
    worker.activity.borrow_mut().last_error = None;
    tracing::warn!(subscription = def.name, "continuing without the changes that the slot lacks");
    Ok(())
}

fn gap_error(subscription: &str, slot: &str, gap: std::ops::Range<u64>) -> SqlError {
    let (own, confirmed) = (lsn::format(gap.start), lsn::format(gap.end));
    let message = format!(
        "replication slot \"{slot}\" is at {confirmed}, but the subscription has the changes only \
         up to {own}"
    );
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_detail(
            "The subscriber's data has gone back in time, or the slot was replaced, advanced or \
             read by another consumer.",
        )
        .with_hint(format!(
            "Empty the tables and create the subscription again. To continue without the missing \
             changes, run ALTER SUBSCRIPTION {} SKIP (lsn = '{confirmed}').",
            quote_identifier(subscription)
        ))
}
