//! Regular expressions as PostgreSQL has them: `~`, `regexp_replace` and its family, `SIMILAR TO`.
//!
//! PostgreSQL's "advanced" expressions (manual 9.7.3) differ from those of the `regex` crate in syntax and, more, in
//! what a match is: the leftmost one, and of those the longest or the shortest, as the first quantifier wants it. So
//! patterns are parsed here and run by the automata of `regex-automata`:
//!
//! ```text
//!   pattern ──[parse]──► Node ──► lazy DFA        [search]: is there a match, and from where to where
//!                          └────► Piece tree      [groups]: what each parenthesis took of it
//!                                   └──► NFA sets [reach]: where a part may end or begin
//! ```
//!
//! Only back references backtrack ([`groups`]). The DFA takes a step a byte. Where it gives up, and for the groups, sets of NFA states are
//! stepped over the text, which counts as [`Work`]. An ASCII text, which most are, is matched by an automaton without
//! the thousands of other letters that `\w` has.
//!
//! What a lookahead or lookbehind finds are places of the text, found before the rest of the pattern is looked for: its
//! automata then pass them as they pass the begin of a word. DFAs cannot, so that such a pattern is stepped.
//!
//! Left out, and refused by name (0A000): more than six lookarounds, basic and extended syntax (flags
//! `b` and `e`), collating elements with names.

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

use crate::budget::Work;
use captures::Piece;
use nfa::{LookAround, Positions, Text};
use parse::Parsed;
use search::Search;

/// Patterns that a statement keeps compiled; one more, and all are forgotten.
const KEPT_MAX: usize = 32;

/// How a pattern is read, besides what it says itself in front.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Flags {
    /// `i`
    pub case_insensitive: bool,
    /// `n`, `p`: neither `.` nor `[^…]` matches a newline.
    pub newline_stops: bool,
    /// `n`, `w`: `^` and `$` match at newlines, too.
    pub newline_anchors: bool,
    /// `x`: white space and comments do not count.
    pub expanded: bool,
    /// `q`: every character stands for itself.
    pub literal: bool,
}

/// 2201B.
fn invalid(what: &str) -> SqlError {
    let message = format!("invalid regular expression: {what}");
    SqlError::new(SqlState::InvalidRegularExpression, message)
}

fn too_complex() -> SqlError {
    invalid("regular expression is too complex")
}

/// Bytes of a text, from and to.
pub type Span = Range<usize>;

/// A compiled pattern.
#[derive(Debug)]
pub struct Regex {
    parsed: Parsed,
    /// For texts of ASCII only.
    ascii: OnceCell<SqlResult<Matcher>>,
    any: OnceCell<SqlResult<Matcher>>,
}

#[derive(Debug)]
struct Matcher {
    search: Search,
    tree: Piece,
    arounds: Vec<LookAround>,
}

impl Matcher {
    fn new(parsed: &Parsed, is_ascii: bool) -> SqlResult<Matcher> {
        let adapted =
            |node: &Rc<parse::Node>| if is_ascii { node.in_ascii() } else { node.clone() };
        let node = adapted(&parsed.node);
        let tree = Piece::new(&node);
        let looks_around = !parsed.arounds.is_empty();
        let search = Search::new(&node, tree.prefers_short(), looks_around)?;
        let arounds = parsed.arounds.iter();
        let arounds = arounds.map(|around| LookAround::new(&adapted(&around.node), around));
        Ok(Matcher { search, tree, arounds: arounds.collect() })
    }

    /// Where each lookaround holds.
    fn look_around(&self, string: &str, work: &Work) -> SqlResult<Vec<Positions>> {
        let mut found = Vec::with_capacity(self.arounds.len());
        for around in &self.arounds {
            let places = Text { string, arounds: &found }.places_of(around, work)?;
            found.push(places);
        }
        Ok(found)
    }
}

impl Regex {
    /// Errors: 2201B for a malformed pattern, 0A000 for a form that is left out.
    pub fn new(pattern: &str, flags: Flags) -> SqlResult<Regex> {
        let parsed = parse::parse(pattern, flags)?;
        Ok(Regex { parsed, ascii: OnceCell::new(), any: OnceCell::new() })
    }

    /// How many parentheses capture.
    pub fn groups(&self) -> usize {
        self.parsed.groups
    }

    fn matcher(&self, text: &str) -> SqlResult<&Matcher> {
        let matcher = if text.is_ascii() {
            self.ascii.get_or_init(|| Matcher::new(&self.parsed, true))
        } else {
            self.any.get_or_init(|| Matcher::new(&self.parsed, false))
        };
        matcher.as_ref().map_err(SqlError::clone)
    }

    /// Whether the pattern matches anywhere in the text.
    ///
    /// Errors: 54000 where text and pattern take too many steps; 2201B for a pattern that is too complex.
    pub fn is_match(&self, text: &str, work: &Work) -> SqlResult<bool> {
        let matcher = self.matcher(text)?;
        if matcher.tree.has_back_references() {
            return Ok(self.matches(text)?.next(0, work)?.is_some());
        }
        let arounds = matcher.look_around(text, work)?;
        matcher.search.is_match(Text { string: text, arounds: &arounds }, work)
    }

    /// Looks for matches in a text, one behind the other.
    pub fn matches<'r>(&'r self, text: &'r str) -> SqlResult<Matches<'r>> {
        let matcher = self.matcher(text)?;
        let (arounds, starts) = (OnceCell::new(), OnceCell::new());
        Ok(Matches { regex: self, matcher, text, arounds, starts })
    }
}

/// The matches of a pattern in a text.
pub struct Matches<'r> {
    regex: &'r Regex,
    matcher: &'r Matcher,
    text: &'r str,
    /// See [`Matcher::look_around`].
    arounds: OnceCell<Vec<Positions>>,
    /// Where matches begin, if that had to be found out for all of them.
    starts: OnceCell<Positions>,
}

impl Matches<'_> {
    /// The first match that begins at `from` or behind. What is before `from` counts for `^` and the like.
    ///
    /// Errors: 54000 where text and pattern take too many steps.
    pub fn next(&self, mut from: usize, work: &Work) -> SqlResult<Option<Span>> {
        let (Matcher { search, tree, .. }, text) = (self.matcher, self.whole(work)?);
        while let Some(candidate) = search.find(text, from, &self.starts, work)? {
            if !tree.has_back_references() {
                return Ok(Some(candidate));
            }
            let found = tree.verified_from(text, candidate.start, self.regex.groups(), work)?;
            match self.text[candidate.start..].chars().next() {
                Some(first) if found.is_none() => from = candidate.start + first.len_utf8(),
                _ => return Ok(found),
            }
        }
        Ok(None)
    }

    fn whole(&self, work: &Work) -> SqlResult<Text<'_>> {
        let arounds = match self.arounds.get() {
            Some(arounds) => arounds,
            None => {
                let found = self.matcher.look_around(self.text, work)?;
                self.arounds.get_or_init(|| found)
            }
        };
        Ok(Text { string: self.text, arounds })
    }

    /// What each group took of a match; `None` for one that took no part. Errors as [`Matches::next`].
    pub fn groups(&self, found: &Span, work: &Work) -> SqlResult<Vec<Option<Span>>> {
        let mut spans = vec![None; self.regex.groups()];
        self.matcher.tree.verify(self.whole(work)?, found.clone(), &mut spans, work)?;
        Ok(spans)
    }
}

/// The patterns that a statement has used, so that a constant one is compiled once for all rows.
#[derive(Debug, Default)]
pub struct Patterns {
    kept: RefCell<BTreeMap<(Flags, String), Rc<Regex>>>,
}

impl Patterns {
    /// The compiled pattern. Errors as [`Regex::new`].
    pub fn get(&self, pattern: &str, flags: Flags) -> SqlResult<Rc<Regex>> {
        let key = (flags, pattern.to_owned());
        let mut kept = self.kept.borrow_mut();
        if let Some(regex) = kept.get(&key) {
            return Ok(regex.clone());
        }
        let regex = Rc::new(Regex::new(pattern, flags)?);
        if kept.len() == KEPT_MAX {
            kept.clear();
        }
        kept.insert(key, regex.clone());
        Ok(regex)
    }
}

#[cfg(test)]
mod tests;
