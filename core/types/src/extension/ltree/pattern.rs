//! The types `lquery` and `ltxtquery`, which are patterns for paths. A value of either is stored as
//! its text format, so that different spellings of a pattern have the same bytes.

use std::borrow::Cow;
use std::fmt;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge, retain};

use super::path::{LEVELS_MAX, check_levels, leading_label, syntax_error};
use crate::binary_format;
use crate::extension::formula::Formula;

/// A label with modifiers, such as `astro*@`.
#[derive(Debug)]
pub struct Word<'t> {
    pub(super) text: &'t str,
    /// `%`: the words between the underscores of the label may be in any order, among others.
    matches_parts: bool,
    /// `@`
    ignores_case: bool,
    /// `*`
    is_prefix: bool,
}

impl<'t> Word<'t> {
    /// Returns the word at the start of `text` with its length in bytes, or `None` if there is
    /// none.
    fn leading(text: &'t str) -> SqlResult<Option<(Word<'t>, usize)>> {
        let label = leading_label(text)?;
        let after = &text[label.len()..];
        let flags = &after[..after.len() - after.trim_start_matches(['%', '@', '*']).len()];
        let [matches_parts, ignores_case, is_prefix] = ['%', '@', '*'].map(|c| flags.contains(c));
        let word = Word { text: label, matches_parts, ignores_case, is_prefix };
        Ok((!label.is_empty()).then_some((word, label.len() + flags.len())))
    }

    /// Returns whether the word matches no label other than its own text.
    pub(super) fn is_exact(&self) -> bool {
        !(self.matches_parts || self.ignores_case || self.is_prefix)
    }

    /// Returns whether the word matches `label`.
    pub fn matches(&self, label: &str) -> bool {
        charge(10 + (label.len() + self.text.len()) / 4);
        let (own, label): (Cow<'_, str>, Cow<'_, str>) = if self.ignores_case {
            (basalt_search::lowercase(self.text).into(), basalt_search::lowercase(label).into())
        } else {
            (self.text.into(), label.into())
        };
        let fits = |own: &str, part: &str| part == own || self.is_prefix && part.starts_with(own);
        if !self.matches_parts {
            return fits(&own, &label);
        }
        let mut parts = own.split('_').filter(|part| !part.is_empty());
        parts.all(|own| label.split('_').charging(4).any(|part| fits(own, part)))
    }
}

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = [(self.matches_parts, "%"), (self.ignores_case, "@"), (self.is_prefix, "*")];
        f.write_str(self.text)?;
        flags.into_iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, flag)| f.write_str(flag))
    }
}

/// Decodes an `ltxtquery`. Fails with `42601` if it is invalid.
pub fn text_query(stored: &[u8]) -> SqlResult<Formula<Word<'_>>> {
    Formula::decode(stored, |text| match Word::leading(text)? {
        Some((word, length)) if length == text.len() => Ok(word),
        _ => Err(SqlError::new(SqlState::SyntaxError, "operand syntax error")),
    })
}

/// The part of an `lquery` between two dots, which matches a number of consecutive labels.
#[derive(Debug)]
pub(super) struct Level<'t> {
    /// The alternatives for each label. There are none for `*`, which matches any label.
    words: Vec<Word<'t>>,
    is_negated: bool,
    /// The least and the greatest number of labels, if they are given in braces.
    counts: Option<(usize, usize)>,
}

impl<'t> Level<'t> {
    fn counts(&self) -> (usize, usize) {
        self.counts.unwrap_or(if self.words.is_empty() { (0, LEVELS_MAX) } else { (1, 1) })
    }

    fn matches(&self, label: &str) -> bool {
        self.words.is_empty()
            || self.words.iter().any(|word| word.matches(label)) != self.is_negated
    }

    /// Returns the words of which every matching path has one, or nothing if there are no such
    /// words.
    pub(super) fn required_words(&self) -> &[Word<'t>] {
        if self.is_negated || self.counts().0 == 0 { &[] } else { &self.words }
    }

    /// Returns the only label that the level matches, if it matches exactly one label.
    pub(super) fn literal(&self) -> Option<&'t str> {
        match self.required_words() {
            [word] if word.is_exact() && self.counts() == (1, 1) => Some(word.text),
            _ => None,
        }
    }
}

impl fmt::Display for Level<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.words.iter().charging(40).map(Word::to_string).collect();
        let negation = if self.is_negated { "!" } else { "" };
        let words = if words.is_empty() { "*".to_owned() } else { words.join("|") };
        write!(f, "{negation}{words}")?;
        match self.counts {
            None => Ok(()),
            Some((0, LEVELS_MAX)) if self.words.is_empty() => Ok(()),
            Some((low, high)) if low == high => write!(f, "{{{low}}}"),
            Some((0, LEVELS_MAX)) => f.write_str("{,}"),
            Some((0, high)) => write!(f, "{{,{high}}}"),
            Some((low, LEVELS_MAX)) => write!(f, "{{{low},}}"),
            Some((low, high)) => write!(f, "{{{low},{high}}}"),
        }
    }
}

/// A position in the text of an `lquery`.
struct Parser<'t> {
    text: &'t str,
    at: usize,
}

impl<'t> Parser<'t> {
    fn error(&self) -> SqlError {
        syntax_error("lquery", self.text, self.at)
    }

    fn consume(&mut self, expected: u8) -> bool {
        let is_next = self.text.as_bytes().get(self.at) == Some(&expected);
        self.at += usize::from(is_next);
        is_next
    }

    fn number(&mut self) -> SqlResult<Option<usize>> {
        let rest = &self.text[self.at..];
        let digits = &rest[..rest.bytes().take_while(u8::is_ascii_digit).count()];
        self.at += digits.len();
        match digits.parse::<usize>() {
            _ if digits.is_empty() => Ok(None),
            Ok(number) if number <= LEVELS_MAX => Ok(Some(number)),
            _ => Err(SqlError::new(SqlState::ProgramLimitExceeded, "lquery syntax error")
                .with_detail(format!("A limit exceeds the maximum allowed ({LEVELS_MAX})."))),
        }
    }

    /// Parses the rest of `{n}`, `{n,}`, `{,m}`, `{n,m}` or `{,}`.
    fn counts(&mut self) -> SqlResult<(usize, usize)> {
        let low = self.number()?;
        let high = if self.consume(b',') { self.number()?.or(Some(LEVELS_MAX)) } else { low };
        let (low, Some(high)) = (low.unwrap_or(0), high) else { return Err(self.error()) };
        if low > high {
            return Err(SqlError::new(SqlState::SyntaxError, "lquery syntax error")
                .with_detail(format!("Low limit ({low}) is greater than high limit ({high}).")));
        }
        if self.consume(b'}') { Ok((low, high)) } else { Err(self.error()) }
    }

    fn level(&mut self) -> SqlResult<Level<'t>> {
        let mut level = Level { words: Vec::new(), is_negated: self.consume(b'!'), counts: None };
        let mut has_word = level.is_negated || !self.consume(b'*');
        while has_word {
            let text = self.text;
            let (word, length) = Word::leading(&text[self.at..])?.ok_or_else(|| self.error())?;
            retain(2 * size_of::<Word<'_>>());
            level.words.push(word);
            self.at += length;
            has_word = self.consume(b'|');
        }
        if self.consume(b'{') {
            level.counts = Some(self.counts()?);
        }
        Ok(level)
    }
}

/// A value of `lquery`.
#[derive(Debug)]
pub struct Pattern<'t> {
    pub(super) levels: Vec<Level<'t>>,
}

impl<'t> Pattern<'t> {
    /// Decodes an `lquery`. Fails with `42601`, `42622` or `54000` if it is invalid.
    pub fn decode(stored: &'t [u8]) -> SqlResult<Pattern<'t>> {
        let mut parser = Parser { text: binary_format::decode_text(stored)?, at: 0 };
        let mut levels = vec![parser.level()?];
        while parser.consume(b'.') {
            retain(2 * size_of::<Level<'_>>());
            levels.push(parser.level()?);
            check_levels(levels.len())?;
        }
        if parser.at < parser.text.len() { Err(parser.error()) } else { Ok(Pattern { levels }) }
    }

    /// Returns the text format.
    pub fn to_text(&self) -> String {
        self.levels.iter().charging(40).map(Level::to_string).collect::<Vec<_>>().join(".")
    }

    /// Returns whether the pattern matches the whole path that consists of `labels`. It takes time
    /// in proportion to the product of their lengths.
    pub fn matches(&self, labels: &[&str]) -> bool {
        // The ascending numbers of labels that the levels so far can match.
        let mut ends = vec![0_usize];
        for level in &self.levels {
            let (low, high) = level.counts();
            let (mut next, mut tested) = (Vec::<usize>::new(), 0_usize);
            for start in ends.into_iter().charging(10) {
                // The level matches all labels from `start` to `tested`.
                tested = tested.max(start);
                let limit = labels.len().min(start + high);
                while tested < limit && level.matches(labels[tested]) {
                    tested += 1;
                }
                let first = next.last().map_or(0, |last| last + 1).max(start + low);
                next.extend((first..=tested).charging(2));
            }
            ends = next;
        }
        ends.last() == Some(&labels.len())
    }
}
