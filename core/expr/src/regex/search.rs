//! Finds whether and where a pattern matches, using lazy DFAs with a fallback to NFA simulation.

use std::cell::{OnceCell, RefCell};

use basalt_base::{SqlError, SqlResult};
use regex_automata::hybrid::dfa::{Cache, Config, DFA};
use regex_automata::hybrid::regex::{self, Regex};
use regex_automata::nfa::thompson::NFA;
use regex_automata::util::prefilter::Prefilter;
use regex_automata::{Anchored, Input, MatchKind};

use super::nfa::{Automata, Direction, Positions, Subject, nfa};
use super::parse::Node;
use super::{Span, too_complex};
use crate::step_budget::StepBudget;

/// The capacity of each lazy DFA's state cache, in bytes.
const CACHE_BYTES: usize = 1 << 20;
/// A lazy DFA gives up once its cache has been cleared this many times and it scans fewer than
/// `BYTES_PER_STATE` bytes per new state.
const CACHE_CLEARS: usize = 3;
const BYTES_PER_STATE: usize = 10;

/// The automata that locate matches of a whole pattern.
#[derive(Debug)]
pub struct Search {
    automata: Automata,
    prefers_short: bool,
    /// Whether the pattern has lookarounds, which the DFAs cannot evaluate.
    has_lookarounds: bool,
    /// The DFA pair that finds the start of the leftmost match.
    leftmost: Regex,
    leftmost_cache: RefCell<regex::Cache>,
    /// The DFA that finds the end of a match with a known start.
    ends: DFA,
    ends_cache: RefCell<Cache>,
}

fn dfa(nfa: NFA, kind: MatchKind, prefilter: Option<Prefilter>) -> SqlResult<DFA> {
    let config = Config::new()
        .match_kind(kind)
        .specialize_start_states(prefilter.is_some())
        .prefilter(prefilter)
        .unicode_word_boundary(true)
        .cache_capacity(CACHE_BYTES)
        .skip_cache_capacity_check(true)
        .minimum_cache_clear_count(Some(CACHE_CLEARS))
        .minimum_bytes_per_state(Some(BYTES_PER_STATE));
    DFA::builder().configure(config).build_from_nfa(nfa).map_err(|_| too_complex())
}

/// The properties of a pattern that determine how it is searched for.
#[derive(Clone, Copy)]
pub(super) struct PatternTraits {
    /// Whether the pattern as a whole is non-greedy.
    pub prefers_short: bool,
    pub has_lookarounds: bool,
}

impl Search {
    /// Builds the automata for `node`. Fails with 2201B if the pattern is too complex.
    pub fn new(node: &std::rc::Rc<Node>, traits: PatternTraits) -> SqlResult<Search> {
        let PatternTraits { prefers_short, has_lookarounds } = traits;
        let forward = nfa(node, Direction::Forward)?;
        let backward = nfa(node, Direction::Backward)?;
        let prefilter = Prefilter::from_hir_prefix(MatchKind::LeftmostFirst, &node.hir());
        let first = dfa(forward.clone(), MatchKind::LeftmostFirst, prefilter)?;
        let ends = dfa(forward, MatchKind::All, None)?;
        let leftmost =
            Regex::builder().build_from_dfas(first, dfa(backward, MatchKind::All, None)?);
        Ok(Search {
            automata: Automata::new(node),
            prefers_short,
            has_lookarounds,
            leftmost_cache: RefCell::new(leftmost.create_cache()),
            leftmost,
            ends_cache: RefCell::new(ends.create_cache()),
            ends,
        })
    }

    pub fn is_match(&self, text: Subject<'_>, budget: &StepBudget) -> SqlResult<bool> {
        budget.charge(text.string.len() as u64 / 8)?;
        let mut cache = self.leftmost_cache.borrow_mut();
        let input = Input::new(text.string).earliest(true);
        let dfa = (!self.has_lookarounds).then_some(self.leftmost.forward());
        match dfa.map(|dfa| dfa.try_search_fwd(cache.forward_mut(), &input)) {
            Some(Ok(found)) => Ok(found.is_some()),
            _ => self.automata.get(Direction::Forward)?.matches_anywhere(text, budget),
        }
    }

    /// Returns the first match at or after byte offset `from`. If the DFAs give up, the start
    /// positions of all matches are computed once and cached in `starts`.
    pub fn find(
        &self,
        text: Subject<'_>,
        from: usize,
        starts: &OnceCell<Positions>,
        budget: &StepBudget,
    ) -> SqlResult<Option<Span>> {
        let start = match starts.get() {
            Some(starts) => starts.iter().find(|at| *at >= from),
            None => match self.leftmost_start(text.string, from, budget)? {
                Ok(start) => start,
                Err(GaveUp) => {
                    let whole = 0..text.string.len();
                    let mut ends = Positions::empty(&whole, budget)?;
                    (0..=whole.end).for_each(|at| ends.insert(at));
                    let backward = self.automata.get(Direction::Backward)?;
                    let found = backward.reach(text, &whole, &ends, budget)?;
                    starts.get_or_init(|| found).iter().find(|at| *at >= from)
                }
            },
        };
        match start {
            Some(start) => Ok(Some(start..self.end(text, start, budget)?)),
            None => Ok(None),
        }
    }

    fn leftmost_start(
        &self,
        text: &str,
        from: usize,
        budget: &StepBudget,
    ) -> SqlResult<Result<Option<usize>, GaveUp>> {
        if self.has_lookarounds {
            return Ok(Err(GaveUp));
        }
        let mut cache = self.leftmost_cache.borrow_mut();
        let before = ScanProgress::capture(cache.forward());
        let found = self.leftmost.try_search(&mut cache, &Input::new(text).range(from..));
        budget.charge(before.steps_since(cache.forward()))?;
        Ok(found.map(|found| found.map(|found| found.start())).map_err(|_| GaveUp))
    }

    fn end(&self, text: Subject<'_>, start: usize, budget: &StepBudget) -> SqlResult<usize> {
        let mut cache = self.ends_cache.borrow_mut();
        let before = ScanProgress::capture(&cache);
        let input = Input::new(text.string).range(start..).anchored(Anchored::Yes);
        let input = input.earliest(self.prefers_short);
        let dfa = (!self.has_lookarounds).then_some(&self.ends);
        let found = dfa.map(|dfa| dfa.try_search_fwd(&mut cache, &input));
        budget.charge(before.steps_since(&cache))?;
        let end = match found {
            Some(Ok(end)) => end.map(|end| end.offset()),
            _ => {
                let (rest, from) = (start..text.string.len(), Positions::single(start));
                let forward = self.automata.get(Direction::Forward)?;
                let ends = forward.reach(text, &rest, &from, budget)?;
                let mut ends = ends.iter();
                if self.prefers_short { ends.next() } else { ends.next_back() }
            }
        };
        end.ok_or_else(|| SqlError::internal("regular expression match has no end"))
    }
}

/// The failure of a lazy DFA: the pattern has lookarounds, the DFA needed too many states, or it
/// met a word boundary next to a non-ASCII character.
struct GaveUp;

/// A snapshot of a DFA cache's counters, for measuring the bytes scanned by a search.
struct ScanProgress {
    bytes: usize,
    clears: usize,
}

impl ScanProgress {
    fn capture(cache: &Cache) -> ScanProgress {
        ScanProgress { bytes: cache.search_total_len(), clears: cache.clear_count() }
    }

    /// Returns the evaluation steps to charge for the bytes that the DFA has scanned with `cache`
    /// since these counters were recorded, at 8 bytes per step.
    fn steps_since(&self, cache: &Cache) -> u64 {
        // Clearing the cache resets its byte counter.
        let known = if self.clears == cache.clear_count() { self.bytes } else { 0 };
        1 + cache.search_total_len().saturating_sub(known) as u64 / 8
    }
}
