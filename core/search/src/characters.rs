//! Character classes and hashes that do not depend on a locale.

use basalt_fiber::preemption::Charging;
use unicode_normalization::char::is_combining_mark;

/// Returns the lowercase form of `c`, which is always a single character.
pub fn lowercase_char(c: char) -> char {
    c.to_lowercase().next().unwrap_or(c)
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
