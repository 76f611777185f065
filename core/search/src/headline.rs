//! `ts_headline`: an excerpt of a document in which the words of a query are highlighted
//! (PostgreSQL manual, "Highlighting Results").
//!
//! Candidates are the *covers*, which are the shortest runs of tokens that satisfy the query. By
//! default, each is adjusted to the wanted length and the best one is shown. With `MaxFragments`,
//! they are cut into fragments, of which those with the most query words are shown.

use std::ops::RangeInclusive;

use basalt_fiber::preemption::retain;

use crate::analyze::dictionary_of;
use crate::dictionary::Configuration;
use crate::error::{Budget, Result};
pub use crate::headline_options::Options;
use crate::matching::{Excerpt, Occurrence, satisfies};
use crate::parser::{Parser, Token, TokenKind};
use crate::query::{Node, Query};
use crate::vector::{LEXEME_BYTES_MAX, Position};

/// The cost of keeping one token, which also bounds the memory of a call.
const STEPS_PER_TOKEN: usize = 100;

/// A token of the document. One that matches several terms is listed once for each.
struct Item<'t> {
    token: Token<'t>,
    /// Whether the token matches a term.
    is_hit: bool,
    /// Whether the item repeats the previous one.
    is_repeated: bool,
    is_shown: bool,
}

impl Item<'_> {
    /// Returns 1 if the item counts toward the length of a headline, and otherwise 0.
    fn words(&self) -> i64 {
        let kind = self.token.kind;
        i64::from(!matches!(kind, TokenKind::Blank | TokenKind::Tag) && !kind.has_parts())
    }

    fn is_query_word(&self) -> bool {
        self.is_hit && !self.is_repeated
    }
}

/// A run of items, from `first` to `last` inclusive, and its number of words.
#[derive(Clone, Copy)]
struct Run {
    first: usize,
    last: usize,
    words: i64,
}

struct Highlighter<'a> {
    items: Vec<Item<'a>>,
    options: &'a Options,
    budget: &'a dyn Budget,
}

/// Returns the headline of `text` for `query`.
pub fn headline(
    configuration: Configuration,
    text: &str,
    query: &Query<'_>,
    options: &Options,
    budget: &dyn Budget,
) -> Result<String> {
    let terms = query.0.as_ref().map(Node::terms).unwrap_or_default();
    let (mut items, mut hits, mut occurrences, mut words) = (vec![], vec![], vec![], 0);
    for token in Parser::new(text, budget).with_c_locale(configuration.is_c_locale) {
        let token = token?;
        if token.text.len() > LEXEME_BYTES_MAX {
            continue;
        }
        let dictionary = dictionary_of(configuration, token);
        words += usize::from(dictionary.is_some());
        let lexeme = dictionary
            .and_then(|dictionary| dictionary.lexeme(token.text, configuration.is_c_locale));
        let first = items.len();
        for term in terms.iter().filter(|term| lexeme.as_ref().is_some_and(|l| term.matches(l))) {
            hits.push(items.len());
            occurrences.push(Occurrence { term, position: Position::new(words).word.into() });
            items.push(Item {
                token,
                is_hit: true,
                is_repeated: items.len() > first,
                is_shown: false,
            });
        }
        if items.len() == first {
            items.push(Item { token, is_hit: false, is_repeated: false, is_shown: false });
        }
        retain(size_of_val(&items[first..]));
        budget.charge(terms.len() + STEPS_PER_TOKEN * (items.len() - first))?;
    }
    let mut highlighter = Highlighter { items, options, budget };
    if options.highlights_all && options.max_fragments == 0 {
        highlighter.show(0..highlighter.items.len());
        return highlighter.render();
    }
    let covers = match &query.0 {
        Some(root) => highlighter.covers(root, &hits, &occurrences)?,
        None => Vec::new(),
    };
    match options.max_fragments {
        0 => highlighter.show_best(&covers)?,
        _ => highlighter.show_fragments(&covers)?,
    }
    if covers.is_empty() || options.max_fragments < 0 {
        let beginning = highlighter.take_words(0..highlighter.items.len(), options.min_words);
        highlighter.show(beginning.into_iter().flat_map(|run| run.first..=run.last));
    }
    highlighter.render()
}

impl Highlighter<'_> {
    /// Returns the shortest cover that starts at each hit. `hits` are the items of `occurrences`.
    fn covers(
        &self,
        root: &Node<'_>,
        hits: &[usize],
        occurrences: &[Occurrence<'_>],
    ) -> Result<Vec<RangeInclusive<usize>>> {
        let Options { max_words, max_fragments, .. } = *self.options;
        let items_max = (max_words * 10).max(100).saturating_mul(max_fragments.max(1));
        let mut covers = Vec::new();
        for (first, start) in hits.iter().enumerate() {
            let ends = hits.iter().enumerate().skip(first);
            for (last, end) in ends.take_while(|(_, end)| ((*end - start) as i64) < items_max) {
                if satisfies(&Excerpt(&occurrences[first..=last]), root, self.budget)? {
                    covers.push(*start..=*end);
                    break;
                }
            }
        }
        Ok(covers)
    }

    /// Returns whether a headline should rather not start or end with the item `at`.
    fn is_poor_end(&self, at: usize) -> bool {
        use TokenKind as K;
        let item = &self.items[at];
        let Token { kind, text } = item.token;
        let is_number =
            matches!(kind, K::Scientific | K::Version | K::Decimal | K::Signed | K::Unsigned);
        let is_poor = item.words() == 0
            || is_number
            || matches!(kind, K::Protocol | K::Entity)
            || text.len() as i64 <= self.options.short_word;
        is_poor && !item.is_query_word()
    }

    /// Takes items from `range` until they have `words` words. Returns `None` if it takes none.
    fn take_words(&self, range: std::ops::Range<usize>, words: i64) -> Option<Run> {
        let mut run = Run { first: range.start, last: range.start, words: 0 };
        if range.is_empty() || words <= 0 {
            return None;
        }
        for at in range {
            (run.last, run.words) = (at, run.words + self.items[at].words());
            if run.words >= words {
                break;
            }
        }
        Some(run)
    }

    fn query_words(&self, run: Run) -> usize {
        self.items[run.first..=run.last].iter().filter(|item| item.is_query_word()).count()
    }

    /// Adjusts `cover` so that it has an acceptable length and, if possible, good ends.
    fn fit(&self, cover: &RangeInclusive<usize>) -> Run {
        let Options { min_words, max_words, .. } = *self.options;
        let taken = self.take_words(*cover.start()..cover.end() + 1, max_words);
        let mut run = taken.expect("a cover has a word, and MaxWords is positive");
        if run.words >= max_words {
            // PostgreSQL starts at the item after a cover that was cut short.
            let mut at = (run.last + 1).min(*cover.end());
            while run.words > min_words && at > run.first && self.is_poor_end(at) {
                run.words -= self.items[at].words();
                at -= 1;
                run.last = at;
            }
            return run;
        }
        let is_complete =
            |at, words| words >= max_words || words >= min_words && !self.is_poor_end(at);
        while !is_complete(run.last, run.words) && run.last + 1 < self.items.len() {
            run.last += 1;
            run.words += self.items[run.last].words();
        }
        let mut is_done = run.words >= min_words;
        while !is_done && run.first > 0 {
            run.first -= 1;
            run.words += self.items[run.first].words();
            is_done = is_complete(run.first, run.words);
        }
        run
    }

    fn show_best(&mut self, covers: &[RangeInclusive<usize>]) -> Result<()> {
        let mut best = None;
        for cover in covers {
            let run = self.fit(cover);
            self.budget.charge(4 * (run.last + 1 - run.first))?;
            let score =
                (run.last >= *cover.end(), self.query_words(run), !self.is_poor_end(run.last));
            if best.is_none_or(|(best, _)| score > best) {
                best = Some((score, run));
            }
        }
        self.show(best.into_iter().flat_map(|(_, run)| run.first..=run.last));
        Ok(())
    }

    /// Cuts `cover` into runs of at most `MaxWords` words that start and end with query words.
    fn cut(&self, cover: &RangeInclusive<usize>, fragments: &mut Vec<(usize, Run)>) -> Result<()> {
        let (mut from, end) = (*cover.start(), *cover.end());
        self.budget.charge(4 * (end + 1 - from))?;
        while from <= end {
            let first = (from..end).find(|at| self.items[*at].is_query_word()).unwrap_or(end);
            let taken = self.take_words(first..end + 1, self.options.max_words.max(1));
            let Some(mut run) = taken else { break };
            let query_words = self.query_words(run);
            if run.last + 1 < end {
                run.last += 1;
                while run.last > first && !self.items[run.last].is_query_word() {
                    run.words -= self.items[run.last].words();
                    run.last -= 1;
                }
            } else {
                run.last = end;
            }
            self.budget.charge(STEPS_PER_TOKEN)?;
            fragments.push((query_words, run));
            from = run.last + 1;
        }
        Ok(())
    }

    /// Extends `run` in both directions to `MaxWords` words, up to the items that are shown
    /// already.
    fn stretch(&self, mut run: Run) -> Run {
        let (max_words, Run { first, last, .. }) = (self.options.max_words, run);
        let halfway = run.words + (max_words - run.words) / 2;
        while run.words < halfway && run.first > 0 && !self.items[run.first - 1].is_shown {
            run.first -= 1;
            run.words += self.items[run.first].words();
        }
        while run.first < first && self.is_poor_end(run.first) {
            run.words -= self.items[run.first].words();
            run.first += 1;
        }
        while run.words < max_words && self.items.get(run.last + 1).is_some_and(|i| !i.is_shown) {
            run.last += 1;
            run.words += self.items[run.last].words();
        }
        while run.last > last && self.is_poor_end(run.last) {
            run.last -= 1;
        }
        run
    }

    fn show_fragments(&mut self, covers: &[RangeInclusive<usize>]) -> Result<()> {
        let mut fragments = Vec::new();
        covers.iter().try_for_each(|cover| self.cut(cover, &mut fragments))?;
        for _ in 0..self.options.max_fragments {
            self.budget.charge(4 * fragments.len())?;
            let cost = |(hits, run): &&(usize, Run)| (std::cmp::Reverse(*hits), run.words);
            let Some((_, best)) = fragments.iter().min_by_key(cost) else { break };
            let shown = self.stretch(*best);
            self.show(shown.first..=shown.last);
            fragments.retain(|(_, run)| run.last < shown.first || run.first > shown.last);
        }
        Ok(())
    }

    fn show(&mut self, items: impl Iterator<Item = usize>) {
        items.for_each(|at| self.items[at].is_shown = true);
    }

    fn render(&self) -> Result<String> {
        let Options { start, stop, delimiter, highlights_all, .. } = self.options;
        let (mut out, mut has_shown, mut is_in_fragment) = (String::new(), false, false);
        for item in self.items.iter().filter(|item| !item.is_repeated) {
            let before = out.len();
            if item.is_shown && !is_in_fragment && has_shown {
                out.push_str(delimiter);
            }
            (has_shown, is_in_fragment) = (has_shown || item.is_shown, item.is_shown);
            match item.token {
                Token { kind, .. } if !item.is_shown || kind.has_parts() => {}
                Token { kind: TokenKind::Tag, .. } if !highlights_all => out.push(' '),
                Token { text, .. } if item.is_hit => out.extend([start.as_str(), text, stop]),
                Token { text, .. } => out.push_str(text),
            }
            self.budget.charge_retained(4 * (out.len() - before))?;
        }
        Ok(out)
    }
}
