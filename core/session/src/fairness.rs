//! Fairness between sessions: the amount of work that one session may do per turn.
//!
//! While a session runs, its instance responds to no other client, peer or cancel request, and a
//! leader that misses its heartbeats is replaced. A session with many short statements therefore
//! runs only a quota of them per turn and the rest in later turns. A single long statement is
//! divided into time slices by the executor instead.
//!
//! ```text
//!   turn 1            turn 2            turn 3
//!   A: 256 INSERTs    A: 256 INSERTs    A: 88 INSERTs    600 of them in one Query
//!   B: SELECT         … heartbeats …    B: SELECT
//! ```
//!
//! Waiting sessions resume in FIFO order. A statement that is [longer](is_long_text) than the quota
//! is parsed and planned in time slices by the engine. The engine also limits the work of all
//! sessions together, by [admitting](crate::Engine::admit_statement) each statement.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use basalt_runtime::{Completion, Resolver, Spawner};

/// The number of statements that a session may run per turn. This takes about a millisecond for the
/// shortest statements, and exceeds typical pipeline depths.
const STATEMENTS_PER_TURN: u32 = 256;
/// The number of bytes of SQL text that a session may parse per turn, which takes a few
/// milliseconds.
pub(super) const TEXT_BYTES_PER_TURN: usize = 64 << 10;
/// The number of waiting sessions that resume per turn. Their quotas add up to a fraction of the
/// election timeout.
const SESSIONS_RESUMED_PER_TURN: usize = 4;

/// Returns whether the statement `sql` is too long to be parsed and planned in one turn.
#[inline]
pub fn is_long_text(sql: &str) -> bool {
    sql.len() > TEXT_BYTES_PER_TURN
}

/// Returns the longest statement in the `body` of a routine. Only one syntax tree exists at a time
/// while a body is parsed, so this statement determines the memory.
pub fn longest_statement(body: &str) -> &str {
    let ranges = basalt_parser::StatementSplitter::new(body).map(|span| span.range);
    ranges.max_by_key(ExactSizeIterator::len).map_or(body, |range| &body[range])
}

/// An instance's turn counter and the queue of sessions waiting for a later turn.
#[derive(Debug)]
pub struct TurnQueue {
    /// The current turn number. It starts at 1, so that a new session's quota counts as expired.
    number: Cell<u64>,
    waiting: RefCell<VecDeque<Resolver<()>>>,
}

impl Default for TurnQueue {
    fn default() -> TurnQueue {
        TurnQueue { number: Cell::new(1), waiting: RefCell::default() }
    }
}

impl TurnQueue {
    /// Starts a turn and resumes the sessions that have waited longest.
    pub fn begin(&self) {
        self.number.set(self.number.get() + 1);
        let mut waiting = self.waiting.borrow_mut();
        let resumed = waiting.len().min(SESSIONS_RESUMED_PER_TURN);
        for session in waiting.drain(..resumed) {
            session.resolve(());
        }
    }

    /// Returns whether any session is waiting for a later turn.
    pub fn has_waiters(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Returns a completion that resolves in a later turn.
    pub(super) fn wait_for_turn(&self, spawner: &Spawner) -> Completion<()> {
        let (completion, resolver) = spawner.completion();
        self.waiting.borrow_mut().push_back(resolver);
        completion
    }
}

/// A session's remaining quota for the current turn.
#[derive(Debug, Default)]
pub(super) struct TurnQuota {
    turn: u64,
    statements: u32,
    text_bytes: usize,
}

impl TurnQuota {
    /// Charges one statement of `text_bytes` bytes to the quota, after refilling it if `turns`
    /// shows that a new turn has begun. Returns `false` if the quota was already used up. The last
    /// statement may exceed the remaining bytes.
    pub fn take(&mut self, turns: &TurnQueue, text_bytes: usize) -> bool {
        let turn = turns.number.get();
        if self.turn != turn {
            *self = TurnQuota {
                turn,
                statements: STATEMENTS_PER_TURN,
                text_bytes: TEXT_BYTES_PER_TURN,
            };
        }
        let spent = self.statements == 0 || self.text_bytes == 0;
        if spent || basalt_runtime::buggify!("session: a share spent early") {
            return false;
        }
        self.statements -= 1;
        self.text_bytes = self.text_bytes.saturating_sub(text_bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use basalt_runtime::Executor;

    #[test]
    fn quota_limits_statements_and_text_bytes() {
        let turns = TurnQueue::default();
        turns.begin();
        let mut quota = TurnQuota::default();
        let taken = (0..1_000).take_while(|_| quota.take(&turns, 10)).count();
        assert_eq!(taken, STATEMENTS_PER_TURN as usize);
        turns.begin();
        assert!(quota.take(&turns, TEXT_BYTES_PER_TURN - 1));
        assert!(quota.take(&turns, 1_000_000));
        assert!(!quota.take(&turns, 1));
        turns.begin();
        assert!(quota.take(&turns, 1));
    }

    #[test]
    fn waiting_sessions_resume_in_fifo_order() {
        let turns = TurnQueue::default();
        let mut executor = Executor::new();
        let resumed_order = Rc::new(RefCell::new(Vec::new()));
        for k in 0..6 {
            let (turn, resumed_order) =
                (turns.wait_for_turn(&executor.spawner()), resumed_order.clone());
            executor.spawner().spawn(async move {
                turn.await;
                resumed_order.borrow_mut().push(k);
            });
        }
        executor.run_until_stalled();
        for expected in [&[0, 1, 2, 3][..], &[0, 1, 2, 3, 4, 5]] {
            assert!(turns.has_waiters());
            turns.begin();
            executor.run_until_stalled();
            assert_eq!(*resumed_order.borrow(), expected);
        }
        assert!(!turns.has_waiters());
    }
}
