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

use super::waivers::Waiver;

/// The maximum number of writes with an unknown outcome that a model tracks. Beyond this, or beyond
/// `STATES_MAX` possible states, the model stops checking and accepts any result.
pub const PENDING_MAX: usize = 6;
const STATES_MAX: usize = 5_000;

/// The set of states `S` that are possible, given some changes `C` with an unknown outcome.
pub struct PossibleStates<S, C> {
    /// The possible states, each with a bitmask of the `pending` changes that it includes. `None`
    /// if there were too many to track.
    states: Option<BTreeSet<(S, u32)>>,
    /// The changes whose outcome is unknown.
    pending: Vec<C>,
    next: fn(&S, &C) -> Option<S>,
}

impl<S: Ord + Clone, C> PossibleStates<S, C> {
    /// Creates a model whose only state is `start`. `next` returns the state after a change, or
    /// `None` if the change cannot be applied.
    pub fn new(start: S, next: fn(&S, &C) -> Option<S>) -> PossibleStates<S, C> {
        PossibleStates { states: Some(BTreeSet::from([(start, 0)])), pending: Vec::new(), next }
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
    pub fn apply(&mut self, step: impl Fn(&S) -> Option<S>) -> Result<(), BTreeSet<S>> {
        let Some(states) = &self.states else {
            Waiver::TooManyUnknownOutcomes.record();
            return Ok(());
        };
        let after: BTreeSet<(S, u32)> =
            states.iter().filter_map(|(state, open)| Some((step(state)?, *open))).collect();
        if after.is_empty() {
            return Err(self.states().unwrap_or_default());
        }
        self.states = Some(after);
        self.expand();
        Ok(())
    }

    /// Adds a change with an unknown outcome, which may take effect at any time from now on.
    pub fn add_pending(&mut self, change: C) {
        if self.pending.len() == PENDING_MAX {
            self.prune_applied();
        }
        if self.pending.len() == PENDING_MAX {
            self.states = None;
            return;
        }
        self.pending.push(change);
        self.expand();
    }

    /// Adds every state that is reachable by applying pending changes in any order.
    fn expand(&mut self) {
        let Some(states) = &mut self.states else { return };
        let mut todo: Vec<(S, u32)> = states.iter().cloned().collect();
        while let Some((state, applied)) = todo.pop() {
            for (k, change) in self.pending.iter().enumerate() {
                if applied & (1 << k) == 0
                    && let Some(after) = (self.next)(&state, change)
                {
                    let next = (after, applied | 1 << k);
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
    fn prune_applied(&mut self) {
        let Some(states) = &mut self.states else { return };
        let certain = states.iter().fold(u32::MAX, |all, (_, applied)| all & applied);
        for k in (0..self.pending.len()).rev().filter(|k| certain & (1 << k) != 0) {
            self.pending.remove(k);
            let low = (1u32 << k) - 1;
            let without = |applied: u32| (applied & low) | ((applied >> 1) & !low);
            *states = std::mem::take(states)
                .into_iter()
                .map(|(s, applied)| (s, without(applied)))
                .collect();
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
    pub fn push(&mut self, from: u64, until: u64, states: Option<BTreeSet<S>>) {
        let last = self.windows.last_mut().expect("a timeline is never empty");
        last.until = until;
        self.windows.push(Window { from, until: u64::MAX, states });
    }

    /// Returns whether any state that was possible between the history positions `from` and `until`
    /// satisfies the predicate.
    pub fn any_during(&self, from: u64, until: u64, predicate: impl Fn(&S) -> bool) -> bool {
        // Binary search works because both bounds increase from one window to the next.
        let first = self.windows.partition_point(|window| window.until < from);
        let mut overlapping =
            self.windows[first..].iter().take_while(|window| window.from <= until);
        overlapping.any(|window| match &window.states {
            None => true,
            Some(states) => states.iter().any(&predicate),
        })
    }
}
