//! The part of a sort key that all strings with a given prefix share, by which an index with an ICU
//! collation serves `LIKE 'abc%'`.
//!
//! A sort key begins with the *primary weights* of the string's letters, which ignore case and
//! accents. Those of a prefix are therefore the start of the key, unless the prefix ends inside a
//! *contraction*: a sequence that counts as one letter, such as `ch` in Czech, or `a` and a
//! combining ring in Swedish. Such an end is removed from the prefix. The range of keys then also
//! has other strings, which the pattern rejects.
//!
//! ICU4X does not list its contractions. They are found by appending each possible continuation to
//! a character, once per collation and thread.

use std::cell::RefCell;
use std::collections::BTreeMap;

use icu_collator::CollatorBorrowed;

/// The byte that ends the primary weights in a sort key.
const LEVEL_SEPARATOR: u8 = 0x01;
/// The number of characters that can precede the last one of an unfinished contraction. The longest
/// contraction is the Hungarian `ddzs`.
const CONTEXT_CHARACTERS: usize = 2;
/// The number of characters of a prefix beyond which a longer one hardly narrows the range.
const PREFIX_CHARACTERS_MAX: usize = 64;
/// The continuations outside the Latin script and the first character's own block: the voicing
/// marks of kana, the keycap of emoji, and the ends of the Chinese words with a reading of their
/// own.
const OTHER_CONTINUATIONS: [char; 6] = ['\u{3099}', '\u{309A}', '\u{20E3}', '庆', '文', '阳'];

/// The contractions that begin with a character.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contractions {
    None,
    /// All continue with a combining mark, so that any following letter ends them.
    WithMarks,
    WithLetters,
}

thread_local! {
    /// The characters that have been probed, by the address of their collator.
    static PROBED: RefCell<BTreeMap<(usize, char), Contractions>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// Returns the bytes with which the sort key of every string starts that starts with `prefix`. The
/// `collator` must be interned, because its address identifies it.
pub(super) fn sort_key_prefix(
    collator: &'static CollatorBorrowed<'static>,
    prefix: &str,
) -> Vec<u8> {
    let contractions = |c: &char| {
        PROBED.with_borrow_mut(|probed| {
            let key = (std::ptr::from_ref(collator).addr(), *c);
            *probed.entry(key).or_insert_with(|| probe(collator, *c))
        })
    };
    let mut characters = Vec::from_iter(prefix.chars().take(PREFIX_CHARACTERS_MAX));
    while let Some((last, before)) = characters.split_last() {
        let mut context = before.iter().rev().take(CONTEXT_CHARACTERS);
        if contractions(last) == Contractions::None
            && context.all(|c| contractions(c) != Contractions::WithLetters)
        {
            break;
        }
        characters.pop();
    }
    primary_weights(collator, &String::from_iter(characters))
}

/// Returns the contractions that begin with `first`.
fn probe(collator: &CollatorBorrowed<'_>, first: char) -> Contractions {
    // Tibetan, Myanmar, Khmer and emoji have contractions that only a third character completes.
    let has_long_contractions =
        matches!(first, '\u{F00}'..='\u{109F}' | '\u{1780}'..='\u{17FF}' | '\u{10000}'..);
    // A mark can be the middle of a contraction, and a later mark can be moved in front of it.
    if has_long_contractions || basalt_search::is_combining_mark(first) {
        return Contractions::WithLetters;
    }
    let own = primary_weights(collator, &String::from(first));
    let block = u32::from(first) & !0x7F;
    let candidates = (1..0x370).chain(block..block + 0x80).filter_map(char::from_u32);
    let mut found = Contractions::None;
    for next in candidates.chain(OTHER_CONTINUATIONS) {
        if primary_weights(collator, &String::from_iter([first, next])).starts_with(&own) {
            continue;
        }
        if !basalt_search::is_combining_mark(next) {
            return Contractions::WithLetters;
        }
        found = Contractions::WithMarks;
    }
    found
}

fn primary_weights(collator: &CollatorBorrowed<'_>, text: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(2 * text.len() + 8);
    let Ok(()) = collator.write_sort_key_to(text, &mut key);
    key.truncate(memchr::memchr(LEVEL_SEPARATOR, &key).unwrap_or(key.len()));
    key
}
