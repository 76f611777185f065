//! `tsvector`: the sorted, distinct lexemes of a document, each with its positions.
//!
//! A value is stored in a form that can be searched in place, and that sorts bytewise as PostgreSQL
//! sorts the type. Integers are big-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | the size that the value has in PostgreSQL, by which it sorts first |
//! | 4 | the number of lexemes |
//! | per lexeme | `00` with positions or `01` without, the text, `00` |
//! | ... with positions | 256 minus their number, then 2 bytes each: `position << 2 \| weight`, inverted |
//! | 4 per lexeme | the offset of its entry |

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::Write as _;

use basalt_fiber::preemption::{Charging, charge, retain};

use crate::characters::is_space;
use crate::error::{Error, Result};
use crate::literal::{Scanner, write_lexeme};
use crate::wire::WireReader;

pub const LEXEME_BYTES_MAX: usize = 2_046;
/// The largest position. Later words of a document get this position too.
pub const POSITION_MAX: u16 = 16_383;
/// The maximum number of positions of one lexeme. Further ones are dropped.
pub const POSITIONS_MAX: usize = 256;
/// The maximum total size of the lexemes and positions of a value (54000).
pub const CONTENT_BYTES_MAX: usize = (1 << 20) - 1;
const HEADER_BYTES: usize = 8;

/// The label of a position, from 0 for `D`, the default, to 3 for `A`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Weight(u8);

impl Weight {
    /// All weights, from `A` to `D`.
    pub const ALL: [Weight; 4] = [Weight(3), Weight(2), Weight(1), Weight(0)];

    pub fn from_letter(letter: char) -> Option<Weight> {
        Weight::ALL.into_iter().find(|weight| weight.letter() == letter.to_ascii_uppercase())
    }

    pub fn letter(self) -> char {
        char::from(b'D' - self.0)
    }

    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// Returns the bit that stands for this weight in a set of weights.
    pub fn bit(self) -> u8 {
        1 << self.0
    }
}

/// One occurrence of a lexeme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The number of the word in its document, from 1 to [`POSITION_MAX`].
    pub word: u16,
    pub weight: Weight,
}

impl Position {
    /// Returns the position of the word with this number, or the last position if there is none.
    pub fn new(word: usize) -> Position {
        Position { word: word.min(usize::from(POSITION_MAX)) as u16, weight: Weight::default() }
    }
}

/// A lexeme with its positions, from which a vector is built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lexeme<'a> {
    pub text: Cow<'a, str>,
    pub positions: Vec<Position>,
}

/// A lexeme of a stored vector.
#[derive(Clone, Copy, Debug, Default)]
pub struct Entry<'a> {
    pub bytes: &'a [u8],
    positions: &'a [u8],
}

impl<'a> Entry<'a> {
    pub fn text(self) -> Cow<'a, str> {
        String::from_utf8_lossy(self.bytes)
    }

    pub fn has_positions(self) -> bool {
        !self.positions.is_empty()
    }

    /// Returns the positions in ascending order.
    pub fn positions(self) -> impl ExactSizeIterator<Item = Position> + Clone + use<'a> {
        self.positions.as_chunks().0.iter().map(|pair| {
            let packed = !u16::from_be_bytes(*pair);
            Position { word: packed >> 2, weight: Weight((packed & 3) as u8) }
        })
    }

    fn to_lexeme(self) -> Lexeme<'a> {
        retain(size_of::<Lexeme>() + self.positions.len());
        Lexeme { text: self.text(), positions: self.positions().collect() }
    }
}

/// A view of a stored `tsvector`. Malformed bytes yield arbitrary lexemes, but never a panic.
#[derive(Clone, Copy, Debug)]
pub struct Vector<'a> {
    bytes: &'a [u8],
    offsets: &'a [u8],
}

impl<'a> Vector<'a> {
    pub fn new(bytes: &'a [u8]) -> Vector<'a> {
        let count = WireReader(bytes.get(4..).unwrap_or_default()).u32().unwrap_or(0);
        let start = bytes.len().checked_sub((count as usize).saturating_mul(4));
        Vector { bytes, offsets: &bytes[start.unwrap_or(bytes.len())..] }
    }

    /// Returns the number of distinct lexemes.
    pub fn len(self) -> usize {
        self.offsets.len() / 4
    }

    pub fn is_empty(self) -> bool {
        self.offsets.is_empty()
    }

    /// Returns the bytes from the start of the entry number `index` to the end of the value.
    fn tail(self, index: usize) -> &'a [u8] {
        let offset = self.offsets.get(4 * index..).and_then(|rest| rest.first_chunk());
        let offset = offset.map_or(usize::MAX, |offset| u32::from_be_bytes(*offset) as usize);
        self.bytes.get(offset..).unwrap_or_default()
    }

    fn entry(self, index: usize) -> Entry<'a> {
        let Some((is_stripped, rest)) = self.tail(index).split_first() else {
            return Entry::default();
        };
        let (bytes, rest) = rest.split_at(rest.iter().position(|b| *b == 0).unwrap_or(0));
        let positions = match (is_stripped, rest) {
            (0, [_, missing, rest @ ..]) => rest.get(..2 * (POSITIONS_MAX - usize::from(*missing))),
            _ => None,
        };
        Entry { bytes, positions: positions.unwrap_or_default() }
    }

    /// Returns the lexemes in ascending order.
    pub fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        (0..self.len()).charging(40).map(move |index| self.entry(index))
    }

    /// Returns the entry of `lexeme`, and with `is_prefix` those of all lexemes that begin with it.
    pub fn find(self, lexeme: &[u8], is_prefix: bool) -> impl Iterator<Item = Entry<'a>> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            // The zero byte after a shorter lexeme is less than any byte of `lexeme`.
            let stored = self.tail(middle).iter().skip(1).take(lexeme.len());
            match stored.cmp(lexeme) {
                Ordering::Less => low = middle + 1,
                _ => high = middle,
            }
        }
        let end = if is_prefix { self.len() } else { self.len().min(low + 1) };
        let matches = move |entry: &Entry<'_>| {
            entry.bytes.starts_with(lexeme) && (is_prefix || entry.bytes.len() == lexeme.len())
        };
        (low..end).map(move |index| self.entry(index)).take_while(matches)
    }

    /// Returns the number of words, counting a lexeme without positions once.
    pub fn word_count(self) -> usize {
        self.entries().map(|entry| entry.positions().len().max(1)).sum()
    }

    /// Returns a vector of the lexemes for which `change` returns true, as it leaves them.
    pub fn filter_map(self, mut change: impl FnMut(&mut Lexeme<'a>) -> bool) -> Result<Vec<u8>> {
        let mut lexemes: Vec<Lexeme<'a>> = self.entries().map(Entry::to_lexeme).collect();
        lexemes.retain_mut(|lexeme| {
            charge(50);
            change(lexeme)
        });
        build(lexemes)
    }

    /// Returns the vector of this document followed by `other`.
    pub fn concat(self, other: Vector<'_>) -> Result<Vec<u8>> {
        let last = self.entries().flat_map(Entry::positions).map(|at| at.word).max().unwrap_or(0);
        let shifted = other.entries().map(|entry| {
            let mut lexeme = entry.to_lexeme();
            // Positions are clamped to `POSITION_MAX`. As in PostgreSQL, only a lexeme's first
            // occurrence at that position is kept, even if a later one has a higher weight.
            let mut is_full = last == POSITION_MAX
                && self
                    .find(entry.bytes, false)
                    .flat_map(Entry::positions)
                    .any(|at| at.word == POSITION_MAX);
            lexeme.positions.retain_mut(|at| {
                at.word = (at.word + last).min(POSITION_MAX);
                let is_kept = !is_full;
                is_full |= at.word == POSITION_MAX;
                is_kept
            });
            lexeme
        });
        build(self.entries().map(Entry::to_lexeme).chain(shifted).collect())
    }

    /// Returns the text form, such as `'fat':2A,7 'rat'`.
    pub fn to_text(self) -> String {
        let mut out = String::new();
        for entry in self.entries() {
            out.extend((!out.is_empty()).then_some(' '));
            write_lexeme(&entry.text(), &mut out);
            for (index, Position { word, weight }) in entry.positions().enumerate() {
                let separator = if index == 0 { ':' } else { ',' };
                write!(out, "{separator}{word}").expect("writing to a String cannot fail");
                out.extend((weight != Weight::default()).then(|| weight.letter()));
            }
        }
        out
    }

    /// Appends PostgreSQL's binary format.
    pub fn send(self, out: &mut Vec<u8>) {
        out.extend((self.len() as u32).to_be_bytes());
        for entry in self.entries() {
            out.extend_from_slice(entry.bytes);
            out.push(0);
            out.extend((entry.positions().len() as u16).to_be_bytes());
            for Position { word, weight } in entry.positions() {
                out.extend((u16::from(weight.0) << 14 | word).to_be_bytes());
            }
        }
    }
}

/// Returns the stored form of the vector with these `lexemes`, which may be repeated and in any
/// order, but not empty.
///
/// # Errors
/// `54000` if a lexeme or the vector is too long.
pub fn build(mut lexemes: Vec<Lexeme<'_>>) -> Result<Vec<u8>> {
    lexemes.sort_by(|a, b| {
        charge(10);
        a.text.cmp(&b.text)
    });
    lexemes.dedup_by(|next, kept| {
        let is_same = next.text == kept.text;
        if is_same {
            kept.positions.append(&mut next.positions);
        }
        is_same
    });
    let (mut out, mut offsets, mut content) = (vec![0; HEADER_BYTES], Vec::new(), 0);
    for Lexeme { text, positions } in lexemes.iter_mut().charging(50) {
        if text.len() > LEXEME_BYTES_MAX {
            let bytes = text.len();
            let message = format!("word is too long ({bytes} bytes, max {LEXEME_BYTES_MAX} bytes)");
            return Err(Error::limit(message));
        }
        // A word that is listed twice keeps its highest weight.
        positions.sort_unstable_by_key(|at| (at.word, std::cmp::Reverse(at.weight)));
        positions.dedup_by_key(|at| at.word);
        positions.truncate(POSITIONS_MAX);
        offsets.extend((out.len() as u32).to_be_bytes());
        out.push(u8::from(positions.is_empty()));
        out.extend_from_slice(text.as_bytes());
        out.push(0);
        content += text.len();
        if !positions.is_empty() {
            out.push((POSITIONS_MAX - positions.len()) as u8);
            let packed = positions.iter().map(|at| !(at.word << 2 | u16::from(at.weight.0)));
            out.extend(packed.flat_map(u16::to_be_bytes));
            content = content.next_multiple_of(2) + 2 + 2 * positions.len();
        }
    }
    if content > CONTENT_BYTES_MAX {
        return Err(Error::limit(format!(
            "string is too long for tsvector ({content} bytes, max {CONTENT_BYTES_MAX} bytes)"
        )));
    }
    out[..4].copy_from_slice(&((offsets.len() + content) as u32).to_be_bytes());
    out[4..HEADER_BYTES].copy_from_slice(&(lexemes.len() as u32).to_be_bytes());
    out.append(&mut offsets);
    Ok(out)
}

/// Converts the text form of a vector to its stored form.
///
/// # Errors
/// `42601` for invalid syntax, and as [`build`].
pub fn parse(text: &str) -> Result<Vec<u8>> {
    let (mut scanner, mut lexemes) = (Scanner::new("tsvector", text), Vec::new());
    loop {
        scanner.skip_spaces();
        if scanner.peek().is_none() {
            return build(lexemes);
        }
        check_count(lexemes.len())?;
        let text = Cow::Owned(scanner.lexeme(|_| false)?);
        let positions = if scanner.accept(':') { parse_positions(&mut scanner)? } else { vec![] };
        lexemes.push(Lexeme { text, positions });
    }
}

/// Bounds the memory for the lexemes of a vector before their duplicates are removed.
pub(crate) fn check_count(count: usize) -> Result<()> {
    match count <= CONTENT_BYTES_MAX {
        true => Ok(()),
        false => Err(Error::limit("string is too long for tsvector")),
    }
}

fn parse_positions(scanner: &mut Scanner<'_>) -> Result<Vec<Position>> {
    let mut positions = Vec::new();
    loop {
        let mut position = match scanner.take_while(|c| c.is_ascii_digit()) {
            "" => return Err(scanner.syntax_error()),
            digits => Position::new(digits.parse().unwrap_or(usize::MAX)),
        };
        if position.word == 0 {
            return Err(Error::syntax(format!(
                "wrong position info in tsvector: \"{}\"",
                scanner.text
            )));
        }
        let labels = scanner.take_while(|c| c != ',' && !is_space(c));
        for label in labels.chars().filter(|c| !c.is_ascii_digit()) {
            let weight = Weight::from_letter(if label == '*' { 'A' } else { label });
            let weight = weight.filter(|_| position.weight == Weight::default());
            position.weight = weight.ok_or_else(|| scanner.syntax_error())?;
        }
        positions.push(position);
        if !scanner.accept(',') {
            return Ok(positions);
        }
    }
}

/// Converts PostgreSQL's binary format to the stored form.
///
/// # Errors
/// `08P01` or `22P03` for malformed input, and as [`build`].
pub fn receive(bytes: &[u8]) -> Result<Vec<u8>> {
    let (mut reader, mut lexemes) = (WireReader(bytes), Vec::new());
    for _ in 0..reader.u32()? {
        check_count(lexemes.len())?;
        let (text, mut positions) = (reader.terminated_text()?, Vec::<Position>::new());
        if text.is_empty() {
            return Err(Error::invalid_binary("invalid tsvector: empty lexeme"));
        }
        for _ in 0..reader.u16()? {
            let packed = reader.u16()?;
            let word = packed & POSITION_MAX;
            if word <= positions.last().map_or(0, |last| last.word) {
                return Err(Error::invalid_binary("position information is misordered"));
            }
            positions.push(Position { word, weight: Weight((packed >> 14) as u8) });
        }
        lexemes.push(Lexeme { text: Cow::Borrowed(text), positions });
    }
    reader.finish()?;
    build(lexemes)
}
