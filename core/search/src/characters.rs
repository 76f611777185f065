//! Character classes, case mappings and hashes that do not depend on a locale.
//!
//! The case mappings are Unicode's *simple* ones, which replace one character with one other, as
//! the C library does. All functions and operators without an ICU collation use them.

use basalt_fiber::preemption::Charging;
pub use unicode_normalization::char::is_combining_mark;

/// Returns the lowercase form of `c`, which is always a single character.
pub fn lowercase_char(c: char) -> char {
    // Only `İ` has a longer full mapping, which adds a combining dot to the simple one.
    c.to_lowercase().next().unwrap_or(c)
}

/// Returns the uppercase form of `c`, or `c` itself if that is no single character, as for `ß`.
pub fn uppercase_char(c: char) -> char {
    // The full mapping turns a Greek iota subscript into a letter, but the simple one keeps it.
    let distance = match c {
        '\u{1F80}'..='\u{1F87}' | '\u{1F90}'..='\u{1F97}' | '\u{1FA0}'..='\u{1FA7}' => 8,
        'ᾳ' | 'ῃ' | 'ῳ' => 9,
        _ => {
            let mut full = c.to_uppercase();
            return if full.len() == 1 { full.next().unwrap_or(c) } else { c };
        }
    };
    char::from_u32(u32::from(c) + distance).unwrap_or(c)
}

/// Converts `text` to lowercase, one character at a time and without regard to its neighbors.
pub fn lowercase(text: &str) -> String {
    match text.is_ascii() {
        true => text.to_ascii_lowercase(),
        false => text.chars().charging(8).map(lowercase_char).collect(),
    }
}

/// Returns whether `c` is a letter. As in the C library, the digits of other scripts are letters.
pub fn is_letter(c: char) -> bool {
    let is_script = matches!(c, '\u{660}'..='\u{1FFF}' | '\u{FF10}'..='\u{FF19}');
    c.is_alphabetic() || is_script && c.is_numeric()
}

pub fn is_letter_or_digit(c: char) -> bool {
    c.is_ascii_digit() || is_letter(c)
}

/// Returns whether `c` can continue a word without being a digit.
pub fn is_letter_or_mark(c: char) -> bool {
    is_letter(c) || !c.is_ascii() && is_combining_mark(c)
}

/// Returns whether `c` is white space, which the nonbreaking spaces are not.
pub fn is_space(c: char) -> bool {
    c.is_whitespace() && !matches!(c, '\u{85}' | '\u{A0}' | '\u{2007}' | '\u{202F}')
}

/// Returns the variant of CRC-32 by which PostgreSQL orders the operands of a `tsquery` and names
/// multibyte trigrams. It uses the table of the reflected algorithm, but shifts to the left.
pub fn legacy_crc(bytes: &[u8]) -> u32 {
    let entry = |index: u32| (0..8).fold(index, |c, _| (c >> 1) ^ ((c & 1) * 0xEDB8_8320));
    !bytes.iter().fold(u32::MAX, |crc, byte| entry((crc >> 24) ^ u32::from(*byte)) ^ (crc << 8))
}
