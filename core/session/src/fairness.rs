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
//! Waiting sessions resume in FIFO order. As a limitation, a single statement is always parsed in
//! one turn, however long it is.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use basalt_runtime::{Completion, Resolver, Spawner};

/// The number of statements that a session may run per turn. This takes about a millisecond for the
/// shortest statements, and exceeds typical pipeline depths.
const STATEMENTS: u32 = 256;
/// The number of bytes of SQL text that a session may parse per turn, which takes a few
/// milliseconds.
const TEXT_BYTES: usize = 64 << 10;
/// The number of waiting sessions that resume per turn. Their quotas add up to a fraction of the
/// election timeout.
const RESUMED: usize = 4;

/// An instance's turn counter and the queue of sessions waiting for a later turn.
#[derive(Debug)]
pub struct Turns {
    /// The current turn number. It starts at 1, so that a new session's quota counts as expired.
    number: Cell<u64>,
    waiting: RefCell<VecDeque<Resolver<()>>>,
}

impl Default for Turns {
    fn default() -> Turns {
        Turns { number: Cell::new(1), waiting: RefCell::default() }
    }
}

impl Turns {
    /// Starts a turn and resumes the sessions that have waited longest.
    pub fn begin(&self) {
        self.number.set(self.number.get() + 1);
        let mut waiting = self.waiting.borrow_mut();
        let resumed = waiting.len().min(RESUMED);
        for session in waiting.drain(..resumed) {
            session.resolve(());
        }
    }

    /// Returns whether any session is waiting for a later turn.
    pub fn are_wanted(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Returns a completion that resolves in a later turn.
    pub(super) fn later(&self, spawner: &Spawner) -> Completion<()> {
        let (completion, resolver) = spawner.completion();
        self.waiting.borrow_mut().push_back(resolver);
        completion
    }
}

/// A session's remaining quota for the current turn.
#[derive(Debug, Default)]
pub(super) struct Share {
    turn: u64,
    statements: u32,
    text_bytes: usize,
}

impl Share {
    /// Charges one statement of `text_bytes` bytes to the quota. Returns `false` if the quota was
    /// already used up. The last statement may exceed the remaining bytes.
    pub fn take(&mut self, turns: &Turns, text_bytes: usize) -> bool {
        let turn = turns.number.get();
        if self.turn != turn {
            *self = Share { turn, statements: STATEMENTS, text_bytes: TEXT_BYTES };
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
    fn a_share_is_statements_and_text() {
        let turns = Turns::default();
        turns.begin();
        let mut share = Share::default();
        let taken = (0..1_000).take_while(|_| share.take(&turns, 10)).count();
        assert_eq!(taken, STATEMENTS as usize);
        turns.begin();
        assert!(share.take(&turns, TEXT_BYTES - 1));
        assert!(share.take(&turns, 1_000_000));
        assert!(!share.take(&turns, 1));
        turns.begin();
        assert!(share.take(&turns, 1));
    }

    #[test]
    fn who_waits_longest_goes_on_first() {
        let turns = Turns::default();
        let mut executor = Executor::new();
        let gone_on = Rc::new(RefCell::new(Vec::new()));
        for k in 0..6 {
            let (turn, gone_on) = (turns.later(&executor.spawner()), gone_on.clone());
            executor.spawner().spawn(async move {
                turn.await;
                gone_on.borrow_mut().push(k);
            });
        }
        executor.run_until_stalled();
        for expected in [&[0, 1, 2, 3][..], &[0, 1, 2, 3, 4, 5]] {
            assert!(turns.are_wanted());
            turns.begin();
            executor.run_until_stalled();
            assert_eq!(*gone_on.borrow(), expected);
        }
        assert!(!turns.are_wanted());
    }
}
