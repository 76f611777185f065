//! Conversion between the three ways of addressing query text.
//!
//! sqlparser uses lines and columns, syntax trees and errors use a 1-based character position, and
//! string slices use byte offsets. In `"é\nx"`, the `x` is at line 2, column 1, at position 3, and
//! at byte 3.

use std::ops::Range;

use basalt_ast::Span;
use basalt_fiber::preemption::Charging;
use sqlparser::tokenizer::{self, Location};

/// A query text with indexes for converting sqlparser locations to positions and byte offsets.
#[derive(Clone, Debug)]
pub struct Source<'a> {
    text: &'a str,
    /// The byte offset and character offset at which each line starts.
    lines: Vec<(usize, u32)>,
    /// The byte offset of every [`STEP`]th character, which keeps lookups fast in a very long line.
    checkpoints: Vec<usize>,
}

const STEP: usize = 256;

impl<'a> Source<'a> {
    pub fn new(text: &'a str) -> Source<'a> {
        let mut lines = vec![(0, 0)];
        let mut checkpoints = Vec::with_capacity(text.len() / STEP + 1);
        let mut characters = 0;
        for (at, character) in text.char_indices().charging(1) {
            if (characters as usize).is_multiple_of(STEP) {
                checkpoints.push(at);
            }
            characters += 1;
            if character == '\n' {
                lines.push((at + 1, characters));
            }
        }
        Source { text, lines, checkpoints }
    }

    pub fn text(&self) -> &'a str {
        self.text
    }

    /// Returns the 1-based character position of a location, as PostgreSQL reports it. Returns
    /// `None` for the empty location of a synthesized node.
    pub(crate) fn position(&self, location: Location) -> Option<u32> {
        let (_, first) = self.line(location)?;
        u32::try_from(location.column).ok()?.checked_add(first)
    }

    /// Returns the byte offset of a location, clamped to the length of the text.
    pub(crate) fn byte(&self, location: Location) -> usize {
        self.byte_at(self.position(location).unwrap_or(0))
    }

    /// Returns the byte offset of a 1-based character position, clamped to the length of the text.
    pub fn byte_at(&self, position: u32) -> usize {
        let index = position.saturating_sub(1) as usize;
        let Some(checkpoint) = self.checkpoints.get(index / STEP) else { return self.text.len() };
        let rest = self.text.get(*checkpoint..).unwrap_or("");
        checkpoint + rest.char_indices().nth(index % STEP).map_or(rest.len(), |(at, _)| at)
    }

    /// Returns the text of one or more of sqlparser's tokens.
    pub(crate) fn token_text(&self, span: tokenizer::Span) -> &'a str {
        self.text.get(self.byte(span.start)..self.byte(span.end)).unwrap_or("")
    }

    /// Returns the byte range of a span.
    pub fn bytes(&self, span: Span) -> Range<usize> {
        let start = self.byte_at(span.start);
        start..self.byte_at(span.end).max(start)
    }

    /// Returns the text of a span.
    pub fn slice(&self, span: Span) -> &'a str {
        self.text.get(self.bytes(span)).unwrap_or("")
    }

    /// Returns the text in a byte range. A range that the parser recorded for the last clause of a
    /// statement may include trailing comments that this text lacks, so it is clamped.
    pub fn part(&self, range: Range<usize>) -> &'a str {
        self.text.get(range.start..range.end.min(self.text.len())).unwrap_or("")
    }

    /// Returns the 1-based character position just past the end of the text.
    pub fn end_position(&self) -> u32 {
        u32::try_from(self.text.chars().count()).map_or(u32::MAX, |count| count.saturating_add(1))
    }

    fn line(&self, location: Location) -> Option<(usize, u32)> {
        let index = usize::try_from(location.line.checked_sub(1)?).ok()?;
        self.lines.get(index).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_count_characters_and_slices_count_bytes() {
        let source = Source::new("é\nxy");
        let x = Location { line: 2, column: 1 };
        let end = Location { line: 2, column: 3 };
        assert_eq!(source.position(x), Some(3));
        assert_eq!(source.byte(x), 3);
        assert_eq!(source.token_text(tokenizer::Span { start: x, end }), "xy");
        assert_eq!(source.slice(Span { start: 3, end: 5 }), "xy");
        assert_eq!(source.position(Location { line: 0, column: 0 }), None);
        assert_eq!(source.end_position(), 5);
    }

    #[test]
    fn locations_in_a_long_line_map_to_byte_offsets() {
        let text = format!("\n{}", "é".repeat(1000));
        let source = Source::new(&text);
        for column in [1, 255, 256, 257, 999, 1000, 1001, 5000] {
            let expected = 1 + 2 * (column as usize - 1).min(1000);
            assert_eq!(source.byte(Location { line: 2, column }), expected, "column {column}");
        }
    }
}
