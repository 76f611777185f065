//! The locks on the rows that a distributed statement has selected.
//!
//! Applications avoid deadlocks by locking with `ORDER BY`, so a statement must not wait for a row
//! while it holds a later one. Consecutive rows are usually on different replica sets, though, and
//! a round trip for each would be slow. A long sequence is therefore locked optimistically:
//!
//! ```text
//!   try to lock 1 … 1000      one request per replica set; 412 is unavailable
//!   unlock 413 … 1000
//!   wait for 412, and continue with 413
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use basalt_base::SqlResult;
use basalt_plan::{RowLock, RowLocking, WaitPolicy};

use super::fetch::{ROWS_PER_TURN, RemoteExecutor};
use super::row_cache::RemoteRowCache;
use crate::services::wait::next_turn;
use crate::statements::query::local::row_locked_error;
use crate::transactions::txn::message::RowLocator;
use crate::transactions::txn::remote::apply_batches::LOCKS_MAX;

/// The number of round trips up to which rows are locked strictly one after another.
const SEQUENTIAL_REQUESTS_MAX: usize = 16;

type SelectedRow = (RowLocator, RowLocking);

fn locators(rows: &[SelectedRow]) -> Vec<RowLocator> {
    rows.iter().map(|(row, _)| row.clone()).collect()
}

impl RemoteExecutor<'_> {
    /// Locks the rows that the statement has collected in `cache`, after unlocking those that it
    /// has given up.
    ///
    /// # Errors
    /// `55P03` if another transaction has locked a row whose clause specifies `NOWAIT`.
    pub async fn lock_selected(&self, cache: &RemoteRowCache) -> SqlResult<()> {
        for (mode, rows) in cache.rows_to_unlock.take() {
            for rows in rows.chunks(LOCKS_MAX) {
                for (group, rows) in self.group_locks(cache, rows, mode).await? {
                    self.unlock_on(cache, group, rows, mode).await?;
                }
            }
        }
        let (all, mut done) = (cache.rows_to_lock.take(), 0);
        while let Some((_, locking)) = all.get(done) {
            let rest = all[done..].iter();
            if locking.is_ordered {
                let count = rest.take(LOCKS_MAX).take_while(|row| row.1 == *locking).count();
                done = self.lock_in_order(cache, &all, done..done + count).await?;
                continue;
            }
            // Writers also lock one replica set after another, so this order avoids deadlocks.
            let mut by_clause = BTreeMap::<RowLocking, Vec<RowLocator>>::new();
            for (row, locking) in rest.take_while(|(_, locking)| !locking.is_ordered) {
                by_clause.entry(*locking).or_default().push(row.clone());
                done += 1;
            }
            for (locking, rows) in by_clause {
                self.lock_all(cache, rows, locking).await?;
            }
        }
        Ok(())
    }

    async fn lock_all(
        &self,
        cache: &RemoteRowCache,
        rows: Vec<RowLocator>,
        locking: RowLocking,
    ) -> SqlResult<()> {
        if locking.wait == WaitPolicy::Wait {
            return self.wait_for_locks(cache, rows, locking.mode).await;
        }
        let tried = self.try_lock(cache, rows, locking.mode).await?;
        match tried.iter().find(|(_, is_locked)| !is_locked) {
            Some(((table, _), _)) => {
                Err(row_locked_error(&self.instance.borrow().replicas, *table))
            }
            None => Ok(()),
        }
    }

    /// Locks at least the first of the rows in `window` of `all`, which have the same clause.
    /// Returns the position of the next row to lock.
    async fn lock_in_order(
        &self,
        cache: &RemoteRowCache,
        all: &[SelectedRow],
        window: Range<usize>,
    ) -> SqlResult<usize> {
        let (rows, locking) = (&all[window.clone()], all[window.start].1);
        if locking.wait == WaitPolicy::Fail {
            return self.lock_all(cache, locators(rows), locking).await.map(|()| window.end);
        }
        let owner = |((_, (bucket, _)), _): &SelectedRow| cache.owner(*bucket);
        let runs: Vec<_> = rows.chunk_by(|a, b| owner(a) == owner(b)).collect();
        if runs.len() <= SEQUENTIAL_REQUESTS_MAX
            && !basalt_runtime::buggify!("statement: few rows are locked optimistically")
        {
            for run in runs {
                self.lock_all(cache, locators(run), locking).await?;
            }
            return Ok(window.end);
        }
        let tried = self.try_lock(cache, locators(rows), locking.mode).await?;
        let Some(blocked) = tried.iter().position(|(_, is_locked)| !is_locked) else {
            return Ok(window.end);
        };
        let next = window.start + blocked + 1;
        self.unlock(cache, all, next..window.end, locking.mode).await?;
        self.lock_all(cache, locators(&rows[blocked..=blocked]), locking).await.map(|()| next)
    }

    /// Releases the locks in `mode` on the rows in `window` of `all`, except those that the
    /// statement has also selected earlier.
    async fn unlock(
        &self,
        cache: &RemoteRowCache,
        all: &[SelectedRow],
        window: Range<usize>,
        mode: RowLock,
    ) -> SqlResult<()> {
        let mut rows = BTreeSet::new();
        rows.extend(locators(&all[window.clone()]));
        for earlier in all[..window.start].chunks(ROWS_PER_TURN) {
            for (row, _) in earlier {
                rows.remove(row);
            }
            next_turn(self.instance).await;
        }
        let rows: Vec<_> = rows.into_iter().filter(|row| !cache.has_tried_lock(row)).collect();
        for (group, rows) in self.group_locks(cache, &rows, mode).await? {
            self.unlock_on(cache, group, rows, mode).await?;
        }
        Ok(())
    }
}
