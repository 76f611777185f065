//! Trigrams and the similarity measures of the extension `pg_trgm`.
//!
//! A word is a run of letters and digits. It is converted to lowercase and padded with two spaces
//! in front and one behind, so `Cat` has the trigrams `"  c"`, `" ca"`, `"cat"` and `"at "`.

use basalt_fiber::preemption::{Charging, charge, retain};

use crate::characters::{is_letter_or_digit, legacy_crc, lowercase_char};
use crate::error::{Budget, Result};

pub type Trigram = [char; 3];

/// The cost of extracting and sorting the trigram of one character.
const STEPS_PER_CHARACTER: usize = 30;

/// Appends the trigrams of a text in order. `None` stands for any number of unknown characters,
/// next to which a word may continue.
fn extract(text: impl Iterator<Item = Option<char>>, out: &mut Vec<Trigram>) {
    // The two characters before the next one, as far as they are known.
    let mut window = [Some(' '); 2];
    for c in text.chain([Some(' ')]).charging(10) {
        let c = c.map(|c| if is_letter_or_digit(c) { lowercase_char(c) } else { ' ' });
        if let ([Some(first), Some(second)], Some(third)) = (window, c)
            && (second, third) != (' ', ' ')
        {
            out.push([first, second, third]);
        }
        window = if c == Some(' ') { [c, c] } else { [window[1], c] };
    }
}

fn sorted(mut trigrams: Vec<Trigram>) -> Vec<Trigram> {
    trigrams.sort_unstable_by(|a, b| {
        charge(8);
        a.cmp(b)
    });
    trigrams.dedup();
    trigrams
}

fn in_order(text: &str) -> Vec<Trigram> {
    retain(text.len() * size_of::<Trigram>());
    let mut trigrams = Vec::with_capacity(text.len() + 1);
    extract(text.chars().map(Some), &mut trigrams);
    trigrams
}

/// Returns the distinct trigrams of `text`, sorted.
pub fn trigrams(text: &str) -> Vec<Trigram> {
    sorted(in_order(text))
}

/// Returns the trigrams of `text` as `show_trgm` does, which shows a checksum for those that are
/// not ASCII.
pub fn show(text: &str, budget: &dyn Budget) -> Result<Vec<String>> {
    budget.charge(2 * STEPS_PER_CHARACTER * text.len())?;
    let compact = |trigram: Trigram| {
        let text = String::from_iter(trigram);
        let [a, b, c, _] = legacy_crc(text.as_bytes()).to_le_bytes();
        text.as_bytes().try_into().unwrap_or([a, b, c])
    };
    let mut all: Vec<[u8; 3]> = trigrams(text).into_iter().charging(50).map(compact).collect();
    all.sort_unstable_by_key(|bytes| bytes.map(u8::cast_signed));
    let display =
        |bytes: [u8; 3]| match bytes.iter().all(|b| b.is_ascii_alphanumeric() || *b == b' ') {
            true => bytes.map(char::from).iter().collect(),
            false => format!("0x{:02x}{:02x}{:02x}", bytes[0], bytes[1], bytes[2]),
        };
    Ok(all.into_iter().charging(50).map(display).collect())
}

/// The sizes of two sets of trigrams and of their intersection.
#[derive(Clone, Copy)]
struct Overlap {
    first: usize,
    second: usize,
    common: usize,
}

impl Overlap {
    fn similarity(self) -> f32 {
        self.common as f32 / (self.first + self.second - self.common).max(1) as f32
    }
}

/// Returns the share of the trigrams of either text that both have, from 0 to 1.
pub fn similarity(first: &str, second: &str, budget: &dyn Budget) -> Result<f32> {
    budget.charge(STEPS_PER_CHARACTER * (first.len() + second.len()))?;
    let (first, second) = (trigrams(first), trigrams(second));
    let common =
        first.iter().charging(50).filter(|trigram| second.binary_search(trigram).is_ok()).count();
    Ok(Overlap { first: first.len(), second: second.len(), common }.similarity())
}

/// The runs of trigrams that [`word_similarity`] considers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    Any,
    WholeWords,
}

/// Returns the greatest similarity between `pattern` and a run of the trigrams of `text`.
///
/// As in PostgreSQL, the search is greedy: the start of the run only ever advances.
pub fn word_similarity(
    pattern: &str,
    text: &str,
    extent: Extent,
    budget: &dyn Budget,
) -> Result<f32> {
    budget.charge(2 * STEPS_PER_CHARACTER * (pattern.len() + text.len()))?;
    let (wanted, sequence, distinct) = (trigrams(pattern), in_order(text), trigrams(text));
    let id_of = |trigram| distinct.binary_search(trigram).unwrap_or(0);
    let ids: Vec<usize> =
        sequence.iter().charging(40).retaining(size_of::<usize>()).map(id_of).collect();
    let is_wanted: Vec<bool> =
        distinct.iter().charging(20).map(|t| wanted.binary_search(t).is_ok()).collect();
    let is_strict = extent == Extent::WholeWords;
    let Some(mut start) = ids.iter().position(|id| is_strict || is_wanted[*id]) else {
        return Ok(0.0);
    };
    // The last position of each trigram so far.
    let mut last_seen = vec![None; distinct.len()];
    let (mut run, mut best) = (Overlap { first: wanted.len(), second: 0, common: 0 }, 0_f32);
    for (end, id) in ids.iter().copied().enumerate().skip(start).charging(4) {
        if last_seen[id].replace(end).is_none_or(|seen| seen < start) {
            run.second += 1;
            run.common += usize::from(is_wanted[id]);
        }
        if !(if is_strict { sequence[end][2] == ' ' } else { is_wanted[id] }) {
            continue;
        }
        budget.charge(2 * (end - start))?;
        let (mut shorter, from) = (run, start);
        for first in from..=end {
            let may_start = !is_strict || sequence[first][1] == ' ';
            if may_start && shorter.similarity() > run.similarity() {
                (run, start) = (shorter, first);
            }
            if last_seen[ids[first]] == Some(first) {
                shorter.second -= 1;
                shorter.common -= usize::from(is_wanted[ids[first]]);
            }
        }
        best = best.max(run.similarity());
    }
    Ok(best)
}

/// Returns trigrams that every text has that matches the `LIKE` or `ILIKE` `pattern`.
pub fn required_by_like(pattern: &str, escape: Option<char>) -> Vec<Trigram> {
    let (mut characters, mut trigrams) = (pattern.chars(), Vec::new());
    let pieces = std::iter::from_fn(|| match characters.next()? {
        c if Some(c) == escape => Some(characters.next()),
        '%' | '_' => Some(None),
        c => Some(Some(c)),
    });
    extract(pieces, &mut trigrams);
    sorted(trigrams)
}

/// Returns, for each alternative of the regular expression `pattern`, trigrams that every text has
/// that matches it. Only literal characters outside parentheses contribute. Returns `None` if the
/// pattern uses syntax that could change the meaning of those.
pub fn required_by_regex(pattern: &str) -> Option<Vec<Vec<Trigram>>> {
    if pattern.starts_with("***") || pattern.contains("(?#") || has_options(pattern) {
        return None;
    }
    let (mut characters, mut depth) = (pattern.chars().peekable(), 0_usize);
    let (mut alternatives, mut pieces) = (Vec::new(), vec![None]);
    while let Some(c) = characters.next() {
        let piece = match c {
            '\\' => match characters.next()? {
                'x' | 'u' | 'U' | 'c' | '0'..='9' => return None,
                c => c.is_ascii_punctuation().then_some(c),
            },
            '[' => skip_bracket(&mut characters).map(|()| None)?,
            '(' | ')' => {
                depth = if c == '(' { depth + 1 } else { depth.checked_sub(1)? };
                None
            }
            '|' if depth == 0 => {
                alternatives.push(std::mem::replace(&mut pieces, vec![None]));
                continue;
            }
            '*' | '?' | '{' => {
                while c == '{' && characters.next_if(|c| c.is_ascii_digit() || *c == ',').is_some()
                {
                }
                characters.next_if(|next| c == '{' && *next == '}');
                pieces.pop();
                None
            }
            '^' | '$' => Some(' '),
            '.' | '+' => None,
            c => Some(c),
        };
        pieces.push(piece.filter(|_| depth == 0));
    }
    alternatives.push(pieces);
    let required = |pieces: Vec<Option<char>>| {
        let mut trigrams = Vec::new();
        extract(pieces.into_iter().chain([None]), &mut trigrams);
        sorted(trigrams)
    };
    Some(alternatives.into_iter().map(required).collect())
}

/// Returns whether a regular expression starts with options, such as `(?x)`.
fn has_options(pattern: &str) -> bool {
    pattern.strip_prefix("(?").is_some_and(|rest| rest.starts_with(char::is_alphabetic))
}

/// Consumes the rest of a bracket expression. Returns `None` unless it is a simple one.
fn skip_bracket(characters: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Option<()> {
    characters.next_if_eq(&'^');
    characters.next_if_eq(&']');
    (characters.find(|c| matches!(c, ']' | '[' | '\\'))? == ']').then_some(())
}
