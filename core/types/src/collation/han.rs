//! The order of Chinese characters in ICU's root collation, which is by radical and strokes.
//!
//! The compiled data of ICU4X orders them by code point instead. That agrees for most of the common
//! characters, the *anchors*. Each other character is replaced before collation by the anchor that
//! precedes it, by U+FFFF, which sorts after every character, and by a character for its rank.
//!
//! `han_order.txt` has one word per anchor: the anchor, and then its followers in order, with `-`
//! for a range. It lists the unified ideographs as ICU 78 (CLDR 48, under the Unicode License)
//! sorts them. The anchors are a longest ascending subsequence of those from U+4E00 to U+9FFF. The
//! file determines sort keys, so it is a part of the storage format.

use std::borrow::Cow;
use std::sync::LazyLock;

/// The first unified ideograph.
const FIRST_IDEOGRAPH: char = '\u{3400}';
/// The character that stands for the first follower of an anchor.
const FIRST_RANK: u32 = 0x4E00;

/// Consecutive code points that follow an anchor.
struct Run {
    first: char,
    last: char,
    anchor: char,
    /// The number of the anchor's followers before `first`.
    rank: u32,
}

/// All runs, by code point.
static RUNS: LazyLock<Vec<Run>> = LazyLock::new(|| {
    let mut runs = Vec::new();
    for word in include_str!("han_order.txt").split_ascii_whitespace() {
        let (mut characters, mut rank) = (word.chars().peekable(), 0);
        let anchor = characters.next().expect("a word is not empty");
        while let Some(first) = characters.next() {
            let last = characters.next_if_eq(&'-').and_then(|_| characters.next()).unwrap_or(first);
            runs.push(Run { first, last, anchor, rank });
            rank += u32::from(last) - u32::from(first) + 1;
        }
    }
    runs.sort_unstable_by_key(|run| run.first);
    runs
});

/// Returns the replacement of `character`, or `None` if it needs none.
fn replacement(mut character: char) -> Option<[char; 3]> {
    if character < FIRST_IDEOGRAPH {
        return None;
    }
    // A compatibility ideograph sorts as the unified one that it stands for.
    if matches!(character, '\u{F900}'..='\u{FAFF}' | '\u{2F800}'..='\u{2FA1F}') {
        unicode_normalization::char::decompose_canonical(character, |base| character = base);
    }
    let run = RUNS.get(RUNS.partition_point(|run| run.last < character))?;
    let rank = run.rank + u32::from(character).checked_sub(u32::from(run.first))?;
    Some([run.anchor, '\u{FFFF}', char::from_u32(FIRST_RANK + rank)?])
}

/// Returns a string that ICU4X sorts as ICU sorts `text`.
#[inline]
pub(super) fn in_root_order(text: &str) -> Cow<'_, str> {
    if text.is_ascii() || text.chars().all(|character| replacement(character).is_none()) {
        return text.into();
    }
    let mut replaced = String::with_capacity(2 * text.len());
    for character in text.chars() {
        match replacement(character) {
            Some(characters) => replaced.extend(characters),
            None => replaced.push(character),
        }
    }
    replaced.into()
}
