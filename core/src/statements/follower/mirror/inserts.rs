//! `INSERT … ON CONFLICT DO NOTHING` as a read, for applications that run it on every request to
//! make sure that a row exists.
//!
//! An instance *watches* the tables in which the latest such statement has inserted nothing, and
//! tries the next one on its mirror. If it inserts nothing there either, it has only read, and its
//! transaction stays on the mirror. Otherwise the attempt is discarded, and the leader runs it.
//!
//! On the leader, the statement would wait for a transaction that is deleting the row. So with each
//! read index, the leader names the watched tables that are *settled*: they have no uncommitted
//! write. The mirror leaves the other tables to the leader.

use basalt_base::{TableId, Timestamp};
use basalt_plan::procedural::Step;
use basalt_plan::{OnConflict, Plan, Prepared, RowLock};
use basalt_session::Tag;

use crate::context::state::State;
use crate::statements::query::local::on_follower::needs_only_rows;

/// The maximum number of watched tables, all of which are in each request for a read index.
const WATCHED_MAX: usize = 64;

/// Returns whether `prepared` is an `INSERT … ON CONFLICT DO NOTHING`, or the internal statement
/// that inserts its rows, and has no effect if all of them exist.
#[inline(always)]
fn skips_conflicts(prepared: &Prepared) -> bool {
    let access = &prepared.access;
    let skips = || match &prepared.plan {
        Plan::Insert(insert) => matches!(insert.on_conflict, OnConflict::Nothing(_)),
        Plan::Step(step) => {
            matches!(&**step, Step::Upsert { target, .. } if target.lock == Some(RowLock::Instant))
        }
        _ => false,
    };
    access.locking.locks_conflicts
        && skips()
        && needs_only_rows(access)
        && !(access.is_merged || access.has_packed_rows || prepared.has_modifying_cte())
}

impl State {
    /// Returns whether `prepared` is an insert that is expected to find all its rows.
    #[inline]
    pub fn expects_no_insert(&self, prepared: &Prepared) -> bool {
        let watched = &self.followers.mirror.watched;
        skips_conflicts(prepared)
            && prepared.access.relations.writes.iter().all(|table| watched.contains(table))
    }

    /// Updates the watched tables after `prepared` has completed with `tag`.
    #[inline]
    pub fn learn_from_insert(&mut self, prepared: &Prepared, tag: Tag) {
        if !skips_conflicts(prepared) || prepared.access.is_internal {
            return;
        }
        let (watched, tables) =
            (&mut self.followers.mirror.watched, &prepared.access.relations.writes);
        watched.retain(|table| !tables.contains(table));
        if tag.rows == Some(0) && tables.len() <= WATCHED_MAX {
            // The tables that have gone longest without such a statement make room.
            watched.drain(..(watched.len() + tables.len()).saturating_sub(WATCHED_MAX));
            watched.extend(tables);
        }
    }

    /// Returns whether the mirror's snapshot `at` has every write to `tables` that had begun when
    /// the leader last confirmed the mirror.
    pub(super) fn has_all_writes(&self, tables: &[TableId], at: Timestamp) -> bool {
        let Some(mirror) = self.replicas.following_mirror() else { return false };
        let settled = &self.followers.mirror.settled;
        tables
            .iter()
            .all(|table| settled.contains(table) && mirror.store.newest_write(*table) <= at)
    }
}
