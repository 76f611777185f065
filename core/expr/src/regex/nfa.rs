//! NFA simulation: computes the positions at which a subexpression can start or end, by advancing a
//! set of NFA states over the text.
//!
//! ```text
//!   b+ on "abbc", starting at position 1:   forward ends {2, 3}
//!   b+ on "abbc", ending at position 3:     backward starts {1, 2}
//! ```

use std::cell::OnceCell;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use regex_automata::nfa::thompson::{Compiler, Config, NFA, State, WhichCaptures};
use regex_automata::util::primitives::StateID;

use super::parse::{LOOKAROUND_PLACEHOLDERS, LookaroundSpec, Node};
use super::{Span, too_complex};
use crate::step_budget::StepBudget;

/// The maximum size of one NFA in bytes. For scale, a reverse NFA for `\w` takes 38 KB.
pub const AUTOMATON_BYTES_MAX: usize = 8 << 20;

/// The text being searched, with the positions at which each lookaround of the pattern holds.
#[derive(Clone, Copy)]
pub struct Subject<'t> {
    pub string: &'t str,
    pub lookarounds: &'t [Positions],
}

impl Subject<'_> {
    /// Returns the positions at which `lookaround` holds. The lookarounds nested in it must already
    /// have been evaluated.
    ///
    /// Errors: 54000 if the step budget is exhausted.
    pub fn lookaround_positions(
        self,
        lookaround: &Lookaround,
        budget: &StepBudget,
    ) -> SqlResult<Positions> {
        let whole = 0..self.string.len();
        let mut all = Positions::empty(&whole, budget)?;
        (0..=whole.end).for_each(|at| all.insert(at));
        let automaton = lookaround.automata.get(lookaround.direction)?;
        let found = automaton.reach(self, &whole, &all, budget)?;
        if !lookaround.is_negated {
            return Ok(found);
        }
        let mut others = Positions::empty(&whole, budget)?;
        (0..=whole.end).filter(|at| !found.contains(*at)).for_each(|at| others.insert(at));
        Ok(others)
    }
}

/// A compiled lookaround constraint. A lookbehind holds where its pattern's matches end, and a
/// lookahead holds where they start.
#[derive(Debug)]
pub struct Lookaround {
    automata: Automata,
    direction: Direction,
    is_negated: bool,
}

impl Lookaround {
    pub fn new(node: &Rc<Node>, lookaround: &LookaroundSpec) -> Lookaround {
        let direction =
            if lookaround.is_lookbehind { Direction::Forward } else { Direction::Backward };
        Lookaround { automata: Automata::new(node), direction, is_negated: lookaround.is_negated }
    }
}

/// A set of byte offsets within a span of the text, stored as a bitmap.
#[derive(Clone, Debug)]
pub struct Positions {
    first: usize,
    bits: Vec<u64>,
}

impl Positions {
    /// Returns an empty set that can hold the offsets from `span.start` to `span.end`, inclusive.
    pub fn empty(span: &Span, budget: &StepBudget) -> SqlResult<Positions> {
        budget.charge(span.len() as u64 / 8)?;
        Ok(Positions { first: span.start, bits: vec![0; span.len() / 64 + 1] })
    }

    pub fn single(at: usize) -> Positions {
        Positions { first: at, bits: vec![1] }
    }

    pub fn insert(&mut self, at: usize) {
        let at = at - self.first;
        self.bits[at / 64] |= 1 << (at % 64);
    }

    pub fn contains(&self, at: usize) -> bool {
        let Some(at) = at.checked_sub(self.first) else { return false };
        self.bits.get(at / 64).is_some_and(|bits| bits >> (at % 64) & 1 == 1)
    }

    /// Adds all offsets of `other`, which must lie within this set's span.
    pub fn union_with(&mut self, other: &Positions) {
        other.iter().for_each(|at| self.insert(at));
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = usize> {
        let first = self.first;
        let words = self.bits.iter().enumerate();
        words.filter(|(_, bits)| **bits != 0).flat_map(move |(word, bits)| {
            let set = (0..64).filter(move |bit| bits >> bit & 1 == 1);
            set.map(move |bit| first + word * 64 + bit)
        })
    }
}

/// The direction in which an automaton scans the text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    Forward,
    Backward,
}

/// The forward and reverse NFAs of a subexpression, each built on first use.
#[derive(Debug)]
pub struct Automata {
    node: Rc<Node>,
    forward: OnceCell<SqlResult<Automaton>>,
    backward: OnceCell<SqlResult<Automaton>>,
}

impl Automata {
    pub fn new(node: &Rc<Node>) -> Automata {
        Automata { node: node.clone(), forward: OnceCell::new(), backward: OnceCell::new() }
    }

    pub fn get(&self, direction: Direction) -> SqlResult<&Automaton> {
        let cell = match direction {
            Direction::Forward => &self.forward,
            Direction::Backward => &self.backward,
        };
        let automaton = cell.get_or_init(|| Automaton::new(&self.node, direction));
        automaton.as_ref().map_err(SqlError::clone)
    }
}

/// The NFA of a subexpression for one scan direction.
#[derive(Debug)]
pub struct Automaton {
    nfa: NFA,
    direction: Direction,
}

/// Compiles `node` to an NFA. Fails with 2201B if it would be too large.
pub fn nfa(node: &Node, direction: Direction) -> SqlResult<NFA> {
    let config = Config::new()
        .which_captures(WhichCaptures::None)
        .reverse(direction == Direction::Backward)
        .nfa_size_limit(Some(AUTOMATON_BYTES_MAX));
    Compiler::new().configure(config).build_from_hir(&node.hir()).map_err(|_| too_complex())
}

impl Automaton {
    pub fn new(node: &Node, direction: Direction) -> SqlResult<Automaton> {
        Ok(Automaton { nfa: nfa(node, direction)?, direction })
    }

    /// Returns the positions in `span` at which a match can end if it starts at one of `from`. A
    /// reverse automaton returns the positions at which a match can start if it ends at one of
    /// `from`.
    ///
    /// Errors: 54000 if the step budget is exhausted.
    pub fn reach(
        &self,
        text: Subject<'_>,
        span: &Span,
        from: &Positions,
        budget: &StepBudget,
    ) -> SqlResult<Positions> {
        let mut found = Positions::empty(span, budget)?;
        let last = match self.direction {
            Direction::Forward => from.iter().next_back(),
            Direction::Backward => from.iter().next(),
        };
        self.run(text, span, &|at| from.contains(at), last, budget, &mut |at| {
            found.insert(at);
            true
        })?;
        Ok(found)
    }

    /// Returns whether the subexpression matches anywhere in `text`.
    pub fn matches_anywhere(&self, text: Subject<'_>, budget: &StepBudget) -> SqlResult<bool> {
        let mut found = false;
        self.run(text, &(0..text.string.len()), &|_| true, None, budget, &mut |_| {
            found = true;
            false
        })?;
        Ok(found)
    }

    /// Scans `span` and calls `found` at each position where a match completes, until it returns
    /// false. Matches start at the positions that `begins` accepts, and `last` is the final such
    /// position, if known.
    fn run(
        &self,
        text: Subject<'_>,
        span: &Span,
        begins: &dyn Fn(usize) -> bool,
        last: Option<usize>,
        budget: &StepBudget,
        found: &mut dyn FnMut(usize) -> bool,
    ) -> SqlResult<()> {
        budget.charge(self.nfa.states().len() as u64)?;
        let bytes = text.string.as_bytes();
        let (mut current, mut next) = (StateSet::new(&self.nfa), StateSet::new(&self.nfa));
        let mut may_begin = true;
        for scanned in 0..=span.len() {
            let (at, byte) = match self.direction {
                Direction::Forward => (span.start + scanned, span.start + scanned),
                Direction::Backward => (span.end - scanned, (span.end - scanned).wrapping_sub(1)),
            };
            if begins(at) {
                self.add_closure(self.nfa.start_anchored(), text, at, &mut current);
            }
            budget.charge(current.list.len() as u64 + 1)?;
            may_begin &= last != Some(at);
            let is_done = scanned == span.len() || !may_begin && current.list.is_empty();
            if current.is_match && !found(at) || is_done {
                break;
            }
            next.clear();
            let after = if self.direction == Direction::Forward { at + 1 } else { at - 1 };
            for &state in &current.list {
                let target = match self.nfa.state(state) {
                    State::ByteRange { trans } if trans.matches_byte(bytes[byte]) => trans.next,
                    State::Sparse(sparse) => match sparse.matches_byte(bytes[byte]) {
                        Some(target) => target,
                        None => continue,
                    },
                    State::Dense(dense) => match dense.matches_byte(bytes[byte]) {
                        Some(target) => target,
                        None => continue,
                    },
                    _ => continue,
                };
                self.add_closure(target, text, after, &mut next);
            }
            std::mem::swap(&mut current, &mut next);
        }
        Ok(())
    }

    /// Adds `state` to `states`, together with every NFA state reachable from it without consuming
    /// input. Assertions along the way are tested at byte offset `at` of `text`.
    fn add_closure(&self, state: StateID, text: Subject<'_>, at: usize, states: &mut StateSet) {
        states.stack.push(state);
        while let Some(id) = states.stack.pop() {
            if !states.add(id) {
                continue;
            }
            match self.nfa.state(id) {
                State::Union { alternates } => states.stack.extend(alternates.iter()),
                State::BinaryUnion { alt1, alt2 } => states.stack.extend([*alt1, *alt2]),
                State::Capture { next, .. } => states.stack.push(*next),
                State::Match { .. } => states.is_match = true,
                State::Look { look, next } => {
                    // A reverse NFA has its assertions mirrored.
                    let backward = self.direction == Direction::Backward;
                    let look = if backward { look.reversed() } else { *look };
                    let lookaround =
                        LOOKAROUND_PLACEHOLDERS.iter().position(|(_, mark)| *mark == look);
                    let holds = match lookaround.and_then(|nth| text.lookarounds.get(nth)) {
                        Some(positions) => positions.contains(at),
                        None => self.nfa.look_matcher().matches(look, text.string.as_bytes(), at),
                    };
                    if holds {
                        states.stack.push(*next);
                    }
                }
                State::ByteRange { .. } | State::Sparse(_) | State::Dense(_) | State::Fail => {}
            }
        }
    }
}

/// A set of NFA states in insertion order.
struct StateSet {
    list: Vec<StateID>,
    present: Vec<bool>,
    /// The work stack for computing the epsilon closure.
    stack: Vec<StateID>,
    is_match: bool,
}

impl StateSet {
    fn new(nfa: &NFA) -> StateSet {
        let present = vec![false; nfa.states().len()];
        StateSet { list: Vec::new(), present, stack: Vec::new(), is_match: false }
    }

    fn clear(&mut self) {
        for id in self.list.drain(..) {
            self.present[id.as_usize()] = false;
        }
        self.is_match = false;
    }

    /// Adds a state. Returns false if it was already present.
    fn add(&mut self, id: StateID) -> bool {
        if std::mem::replace(&mut self.present[id.as_usize()], true) {
            return false;
        }
        self.list.push(id);
        true
    }
}
