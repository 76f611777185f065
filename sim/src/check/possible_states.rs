//! Tracks the possible states of one client's data when some writes have an unknown outcome.
//!
//! Acknowledged writes apply in order. A write with an unknown outcome may apply at any later time,
//! or never. The model is therefore a set of states, each tagged with the indeterminate writes that
//! it includes. Every response eliminates the states that are inconsistent with it, and at least
//! one state must remain.
//!
//! ```text
//!   x = 1   unknown        {0, 1ᵃ}       ᵃ: includes the indeterminate write
//!   x += 2  acknowledged   {2, 3ᵃ, 1ᵃ}   1ᵃ: the indeterminate write applied last
//!   read 3                 {3ᵃ}          a later read of 1 is a failure
//! ```

use std::collections::BTreeSet;

/// The maximum number of indeterminate writes. Beyond this, or beyond `STATES_MAX` states, the
/// model stops checking and accepts any result.
const OPEN_MAX: usize = 6;
const STATES_MAX: usize = 5_000;

/// The set of states `S` that are possible, given some changes `C` with an unknown outcome.
pub struct Possible<S, C> {
    /// The possible states, each with a bitmask of the `pending` changes that it includes. `None`
    /// if there were too many to track.
    states: Option<BTreeSet<(S, u32)>>,
    /// The changes whose outcome is unknown.
    open: Vec<C>,
    next: fn(&S, &C) -> Option<S>,
}

impl<S: Ord + Clone, C> Possible<S, C> {
    /// Creates a model whose only state is `start`. `next` returns the state after a change, or
    /// `None` if the change cannot be applied.
    pub fn new(start: S, next: fn(&S, &C) -> Option<S>) -> Possible<S, C> {
        Possible { states: Some(BTreeSet::from([(start, 0)])), open: Vec::new(), next }
    }

    /// Returns the possible states, or `None` if the model has stopped tracking them.
    pub fn states(&self) -> Option<BTreeSet<S>> {
        let states = self.states.as_ref()?;
        Some(states.iter().map(|(state, _)| state.clone()).collect())
    }

    /// Applies an acknowledged write or an observation to every state. `step` returns the successor
    /// of a state, or `None` to eliminate it.
    ///
    /// # Errors
    ///
    /// Returns the prior states if `step` eliminates all of them.
    pub fn go(&mut self, step: impl Fn(&S) -> Option<S>) -> Result<(), BTreeSet<S>> {
        let Some(states) = &self.states else { return Ok(()) };
        let after: BTreeSet<(S, u32)> =
            states.iter().filter_map(|(state, open)| Some((step(state)?, *open))).collect();
        if after.is_empty() {
            return Err(self.states().unwrap_or_default());
        }
        self.states = Some(after);
        self.settle();
        Ok(())
    }

    /// Adds a change with an unknown outcome, which may take effect at any time from now on.
    pub fn may(&mut self, change: C) {
        if self.open.len() == OPEN_MAX {
            self.forget_certain();
        }
        if self.open.len() == OPEN_MAX {
            self.states = None;
            return;
        }
        self.open.push(change);
        self.settle();
    }

    /// Adds every state that is reachable by applying pending changes in any order.
    fn settle(&mut self) {
        let Some(states) = &mut self.states else { return };
        let mut todo: Vec<(S, u32)> = states.iter().cloned().collect();
        while let Some((state, made)) = todo.pop() {
            for (k, change) in self.open.iter().enumerate() {
                if made & (1 << k) == 0
                    && let Some(after) = (self.next)(&state, change)
                {
                    let next = (after, made | 1 << k);
                    if states.insert(next.clone()) {
                        todo.push(next);
                    }
                }
            }
        }
        if states.len() > STATES_MAX {
            self.states = None;
        }
    }

    /// Removes the pending changes that every state includes, because they are known to have
    /// applied.
    fn forget_certain(&mut self) {
        let Some(states) = &mut self.states else { return };
        let certain = states.iter().fold(u32::MAX, |all, (_, made)| all & made);
        for k in (0..self.open.len()).rev().filter(|k| certain & (1 << k) != 0) {
            self.open.remove(k);
            let low = (1u32 << k) - 1;
            let without = |made: u32| (made & low) | ((made >> 1) & !low);
            *states =
                std::mem::take(states).into_iter().map(|(s, made)| (s, without(made))).collect();
        }
    }
}

/// The states that were possible between two history positions.
struct Window<S> {
    from: u64,
    until: u64,
    /// The possible states, or `None` if any state is possible.
    states: Option<BTreeSet<S>>,
}

/// The possible states over the course of a history. Consecutive windows overlap for the duration
/// of the operation that separates them.
pub struct Timeline<S> {
    windows: Vec<Window<S>>,
}

impl<S: Ord + Clone> Timeline<S> {
    pub fn new(start: S) -> Timeline<S> {
        let states = Some(BTreeSet::from([start]));
        Timeline { windows: vec![Window { from: 0, until: u64::MAX, states }] }
    }

    /// Appends the states that are possible after an operation that ran between the history
    /// positions `from` and `until`.
    pub fn then(&mut self, from: u64, until: u64, states: Option<BTreeSet<S>>) {
        let last = self.windows.last_mut().expect("a timeline is never empty");
        last.until = until;
        self.windows.push(Window { from, until: u64::MAX, states });
    }

    /// Returns whether any state that was possible between the history positions `from` and `until`
    /// satisfies the predicate.
    pub fn had(&self, from: u64, until: u64, is_such: impl Fn(&S) -> bool) -> bool {
        // Binary search works because both bounds increase from one window to the next.
        let first = self.windows.partition_point(|window| window.until < from);
        let mut meeting = self.windows[first..].iter().take_while(|window| window.from <= until);
        meeting.any(|window| match &window.states {
            None => true,
            Some(states) => states.iter().any(&is_such),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computes `x * factor + add`, or returns `None` if the result is 1,000 or more.
    fn next(x: &i64, (factor, add): &(i64, i64)) -> Option<i64> {
        Some(x * factor + add).filter(|x| *x < 1_000)
    }

    #[test]
    fn an_open_change_happens_once_at_any_time_or_never() {
        let confirm = |possible: &mut Possible<i64, (i64, i64)>| {
            possible.go(|x| next(x, &(3, 1))).unwrap();
        };
        let mut possible = Possible::new(0, next);
        possible.may((2, 5));
        confirm(&mut possible);
        assert_eq!(possible.states(), Some(BTreeSet::from([1, 7, 16])));
        possible.go(|x| (*x == 7).then_some(7)).unwrap();
        assert_eq!(possible.go(|x| (*x == 1).then_some(1)), Err(BTreeSet::from([7])), "undone");
    }

    #[test]
    fn what_is_certain_makes_place_for_more_and_too_much_is_not_judged() {
        let mut possible = Possible::new(0, next);
        for k in 0..20 {
            possible.may((1, 1));
            possible.go(|x| (*x == k + 1).then_some(k + 1)).unwrap();
        }
        assert_eq!(possible.states(), Some(BTreeSet::from([20])));
        (0..=OPEN_MAX).for_each(|_| possible.may((1, 1)));
        assert_eq!(possible.states(), None);
        assert_eq!(possible.go(|_| None), Ok(()));
    }

    #[test]
    fn windows_overlap_while_an_operation_is_under_way() {
        let mut timeline = Timeline::new('a');
        timeline.then(10, 20, Some(BTreeSet::from(['b'])));
        let had = |from, until, what: char| timeline.had(from, until, |state| *state == what);
        assert!(had(1, 5, 'a') && !had(1, 5, 'b'));
        assert!(had(12, 14, 'a') && had(12, 14, 'b'));
        assert!(!had(21, 30, 'a') && had(21, 30, 'b'));
    }
}
