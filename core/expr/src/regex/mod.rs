//! PostgreSQL-compatible regular expressions, for `~`, the `regexp_…` functions and `SIMILAR TO`.
//!
//! PostgreSQL's advanced regular expressions (manual section 9.7.3) differ from the `regex` crate
//! in syntax and, more importantly, in semantics: the match is the leftmost one, and among those
//! the longest or shortest, as the first quantifier prefers. This module therefore has its own
//! parser, and runs the result on the automata of `regex-automata`:
//!
//! ```text
//!   pattern ──[parse]──► Node ──► lazy DFA        [search]: whether and where the pattern matches
//!                          └────► Subexpr tree    [groups]: the span of each capture group
//!                                   └──► NFA sets [reach]: where a subexpression can start or end
//! ```
//!
//! Only back references need backtracking ([`groups`]). The DFA takes one step per byte. When it
//! gives up, and for capture groups, the NFA is simulated, which is charged to the [`StepBudget`].
//! ASCII text, the common case, uses a smaller automaton that omits the thousands of non-ASCII
//! letters in `\w`.
//!
//! The positions at which each lookahead or lookbehind holds are computed before the main search.
//! The NFA then tests them like any other zero-width assertion. A DFA cannot do this, so patterns
//! with lookarounds always use NFA simulation.
//!
//! These features are rejected with 0A000: more than six lookarounds, basic and extended syntax
//! (flags `b` and `e`), and named collating elements.

mod captures;
mod class;
mod nfa;
mod parse;
mod search;
mod similar;

pub use similar::similar_to_regex;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState};

use crate::step_budget::StepBudget;
use captures::Subexpr;
use nfa::{Lookaround, Positions, Subject};
use parse::ParsedRegex;
use search::{PatternTraits, Search};

/// The maximum number of compiled patterns per statement. The cache is cleared when it is full.
const CACHE_ENTRIES_MAX: usize = 32;

/// The options of a pattern. Embedded options at the start of the pattern override them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Flags {
    /// `i`: matching ignores case.
    pub case_insensitive: bool,
    /// `n`, `p`: neither `.` nor `[^…]` matches a newline.
    pub excludes_newline: bool,
    /// `n`, `w`: `^` and `$` also match at newlines.
    pub newline_anchors: bool,
    /// `x`: white space and comments are ignored.
    pub expanded: bool,
    /// `q`: the pattern is a literal string.
    pub literal: bool,
    /// Only ASCII characters have a case or belong to a named class, as in the locale `C`.
    pub ascii_only: bool,
}

/// Returns the 2201B error for an invalid regular expression.
fn invalid(problem: &str) -> SqlError {
    let message = format!("invalid regular expression: {problem}");
    SqlError::new(SqlState::InvalidRegularExpression, message)
}

fn too_complex() -> SqlError {
    invalid("regular expression is too complex")
}

/// A range of byte offsets in the subject text.
pub type Span = Range<usize>;

/// A parsed regular expression. Its automata are built on first use.
#[derive(Debug)]
pub struct Regex {
    parsed: ParsedRegex,
    /// The smaller matcher for text that is entirely ASCII.
    ascii: OnceCell<SqlResult<Matcher>>,
    unicode: OnceCell<SqlResult<Matcher>>,
}

#[derive(Debug)]
struct Matcher {
    search: Search,
    tree: Subexpr,
    lookarounds: Vec<Lookaround>,
}

impl Matcher {
    fn new(parsed: &ParsedRegex, is_ascii: bool) -> SqlResult<Matcher> {
        if !is_ascii && parsed.matches_inside_characters() {
            return Err(SqlError::unsupported("\\Y on non-ASCII text in the locale C")
                .with_hint("Use COLLATE to select an ICU collation."));
        }
        let adapted =
            |node: &Rc<parse::Node>| if is_ascii { node.restrict_to_ascii() } else { node.clone() };
        let node = adapted(&parsed.node);
        let tree = Subexpr::new(&node);
        let has_lookarounds = !parsed.lookarounds.is_empty();
        let traits = PatternTraits { prefers_short: tree.prefers_short(), has_lookarounds };
        let search = Search::new(&node, traits)?;
        let lookarounds = parsed.lookarounds.iter();
        let lookarounds =
            lookarounds.map(|lookaround| Lookaround::new(&adapted(&lookaround.node), lookaround));
        Ok(Matcher { search, tree, lookarounds: lookarounds.collect() })
    }

    /// Returns, for each lookaround, the positions in `string` at which it holds.
    fn evaluate_lookarounds(&self, string: &str, budget: &StepBudget) -> SqlResult<Vec<Positions>> {
        let mut found = Vec::with_capacity(self.lookarounds.len());
        for lookaround in &self.lookarounds {
            let positions =
                Subject { string, lookarounds: &found }.lookaround_positions(lookaround, budget)?;
            found.push(positions);
        }
        Ok(found)
    }
}

impl Regex {
    /// Parses `pattern`.
    ///
    /// Errors: 2201B if it is malformed, 0A000 if it uses an unsupported feature.
    pub fn new(pattern: &str, flags: Flags) -> SqlResult<Regex> {
        let parsed = parse::parse(pattern, flags)?;
        Ok(Regex { parsed, ascii: OnceCell::new(), unicode: OnceCell::new() })
    }

    /// Returns the number of capture groups.
    pub fn groups(&self) -> usize {
        self.parsed.groups
    }

    fn matcher(&self, text: &str) -> SqlResult<&Matcher> {
        let matcher = if text.is_ascii() {
            self.ascii.get_or_init(|| Matcher::new(&self.parsed, true))
        } else {
            self.unicode.get_or_init(|| Matcher::new(&self.parsed, false))
        };
        matcher.as_ref().map_err(SqlError::clone)
    }

    /// Returns whether the pattern matches anywhere in `text`.
    ///
    /// Errors: 54000 if the step budget is exhausted; 2201B if the pattern is too complex.
    pub fn is_match(&self, text: &str, budget: &StepBudget) -> SqlResult<bool> {
        let matcher = self.matcher(text)?;
        if matcher.tree.has_back_references() {
            return Ok(self.matches(text)?.next(0, budget)?.is_some());
        }
        let lookarounds = matcher.evaluate_lookarounds(text, budget)?;
        matcher.search.is_match(Subject { string: text, lookarounds: &lookarounds }, budget)
    }

    /// Prepares a search for successive matches in `text`.
    pub fn matches<'r>(&'r self, text: &'r str) -> SqlResult<Matches<'r>> {
        let matcher = self.matcher(text)?;
        let (lookarounds, starts) = (OnceCell::new(), OnceCell::new());
        Ok(Matches { regex: self, matcher, text, lookarounds, starts })
    }
}

/// The state of a search for successive matches of a pattern in one text.
pub struct Matches<'r> {
    regex: &'r Regex,
    matcher: &'r Matcher,
    text: &'r str,
    /// For each lookahead or lookbehind constraint of the pattern, the positions in the text at
    /// which it holds. Computed on first use.
    lookarounds: OnceCell<Vec<Positions>>,
    /// The start positions of all matches in the text. They are computed once, and only if the
    /// faster DFA search cannot handle the pattern or text.
    starts: OnceCell<Positions>,
}

impl Matches<'_> {
    /// Returns the first match that starts at or after byte offset `from`. Assertions such as `^`
    /// still see the text before `from`.
    ///
    /// Errors: 54000 if the step budget is exhausted.
    pub fn next(&self, mut from: usize, budget: &StepBudget) -> SqlResult<Option<Span>> {
        let (Matcher { search, tree, .. }, text) = (self.matcher, self.subject(budget)?);
        while let Some(candidate) = search.find(text, from, &self.starts, budget)? {
            if !tree.has_back_references() {
                return Ok(Some(candidate));
            }
            let found =
                tree.find_verified_at(text, candidate.start, self.regex.groups(), budget)?;
            match self.text[candidate.start..].chars().next() {
                Some(first) if found.is_none() => from = candidate.start + first.len_utf8(),
                _ => return Ok(found),
            }
        }
        Ok(None)
    }

    fn subject(&self, budget: &StepBudget) -> SqlResult<Subject<'_>> {
        let lookarounds = match self.lookarounds.get() {
            Some(lookarounds) => lookarounds,
            None => {
                let found = self.matcher.evaluate_lookarounds(self.text, budget)?;
                self.lookarounds.get_or_init(|| found)
            }
        };
        Ok(Subject { string: self.text, lookarounds })
    }

    /// Returns the span that each group captured in the match `found`, with `None` for a group that
    /// did not participate. Errors are the same as for [`Matches::next`].
    pub fn groups(&self, found: &Span, budget: &StepBudget) -> SqlResult<Vec<Option<Span>>> {
        let mut spans = vec![None; self.regex.groups()];
        self.matcher.tree.verify(self.subject(budget)?, found.clone(), &mut spans, budget)?;
        Ok(spans)
    }
}

/// A per-statement cache of compiled patterns, so that a constant pattern is compiled once rather
/// than once per row.
#[derive(Debug, Default)]
pub struct RegexCache {
    /// The contents, which are allocated on demand because most statements have no pattern.
    contents: OnceCell<Box<CacheContents>>,
    /// Whether all patterns get [`Flags::ascii_only`].
    is_ascii: bool,
}

#[derive(Debug, Default)]
pub(crate) struct CacheContents {
    entries: RefCell<BTreeMap<(Flags, String), Rc<Regex>>>,
    ascii: OnceCell<RegexCache>,
    /// The patterns of text search, which are cached for the same reason.
    pub search_queries: crate::query_cache::QueryCache,
    /// The arrays of `= ANY`, which are likewise sorted once.
    pub sorted_arrays: crate::array_search::SortedArrays,
}

impl RegexCache {
    pub(crate) fn contents(&self) -> &CacheContents {
        self.contents.get_or_init(Box::default)
    }

    /// Returns the cache that compiles patterns for the locale `C`.
    pub fn ascii(&self) -> &RegexCache {
        self.contents().ascii.get_or_init(|| RegexCache { is_ascii: true, ..RegexCache::default() })
    }

    /// Returns whether this is the cache for the locale `C`.
    pub fn is_ascii(&self) -> bool {
        self.is_ascii
    }

    /// Returns the compiled pattern, compiling it if it is not cached. Errors are the same as for
    /// [`Regex::new`].
    pub fn get(&self, pattern: &str, flags: Flags) -> SqlResult<Rc<Regex>> {
        let flags = Flags { ascii_only: self.is_ascii, ..flags };
        let key = (flags, pattern.to_owned());
        let mut entries = self.contents().entries.borrow_mut();
        if let Some(regex) = entries.get(&key) {
            return Ok(regex.clone());
        }
        let regex = Rc::new(Regex::new(pattern, flags)?);
        if entries.len() == CACHE_ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key, regex.clone());
        Ok(regex)
    }
}

#[cfg(test)]
mod tests;
