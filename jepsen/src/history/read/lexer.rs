//! Lexing shared by EDN and JSON: integers and bare tokens that end at a delimiter.

use super::Atom;

/// A lookup table of the bytes that terminate a bare token.
pub(super) struct Delimiters([bool; 256]);

impl Delimiters {
    pub const fn new(bytes: &[u8]) -> Delimiters {
        let mut table = [false; 256];
        let mut index = 0;
        while index < bytes.len() {
            table[bytes[index] as usize] = true;
            index += 1;
        }
        Delimiters(table)
    }

    #[inline]
    pub fn has(&self, byte: u8) -> bool {
        self.0[byte as usize]
    }

    /// Returns the end offset of the token that begins at `start`, or `None` if the text ends
    /// before a delimiter.
    #[inline]
    pub fn word_end(&self, text: &[u8], start: usize) -> Option<usize> {
        let mut at = start;
        while !self.has(*text.get(at)?) {
            at += 1;
        }
        Some(at)
    }

    /// Parses the integer at `start` and returns it with its end offset. Returns `None` unless it
    /// fits in an atom and is followed by a delimiter.
    pub fn integer(&self, text: &[u8], start: usize) -> Option<(Atom, usize)> {
        let is_negative = text[start] == b'-';
        let (number, end) = digits(text, start + usize::from(is_negative))?;
        let number = Atom::integer(if is_negative { -number } else { number })?;
        self.has(text[end]).then_some((number, end))
    }
}

/// Maximum number of digits in an integer atom. Longer numbers are interned as text.
const DIGITS_MAX: usize = 19;

/// Parses the unsigned integer at `start` and returns it with its end offset. Returns `None` if
/// there are no digits, the number does not fit in an atom, or the digits reach the end of the
/// text.
#[inline(always)]
pub(super) fn digits(text: &[u8], start: usize) -> Option<(i64, usize)> {
    let rest = text.get(start..)?;
    let mut number: u64 = 0;
    for (length, &byte) in rest.iter().enumerate() {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            let fits = length > 0 && number < 1 << 62;
            return fits.then_some((number as i64, start + length));
        }
        if length == DIGITS_MAX {
            return None;
        }
        number = number * 10 + u64::from(digit);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_require_a_following_byte() {
        assert_eq!(digits(b"12]", 0), Some((12, 2)));
        assert_eq!(digits(b"-7 ", 1), Some((7, 2)));
        assert_eq!(digits(b"12", 0), None, "more digits may follow in the next chunk");
        assert_eq!(digits(b"x", 0), None);
        assert_eq!(digits(b"", 0), None);
        assert_eq!(digits(b"999999999999999999 ", 0), Some((999_999_999_999_999_999, 18)));
        assert_eq!(digits(b"4611686018427387903 ", 0), Some(((1 << 62) - 1, 19)));
        assert_eq!(digits(b"4611686018427387904 ", 0), None);
        assert_eq!(digits(b"9999999999999999999 ", 0), None);
        assert_eq!(digits(b"00000000000000000001 ", 0), None);
    }

    #[test]
    fn integers_have_optional_sign_and_end_at_delimiter() {
        const BLANK: Delimiters = Delimiters::new(b" ");
        let limit = (1 << 62) - 1;
        let cases = [("12 ", 12, 2), ("-7 ", -7, 2), ("-4611686018427387903 ", -limit, 20)];
        for (text, number, end) in cases {
            assert_eq!(BLANK.integer(text.as_bytes(), 0), Some((Atom::from(number), end)));
        }
        for text in ["12N ", "- ", "-x ", "12", "-4611686018427387904 "] {
            assert_eq!(BLANK.integer(text.as_bytes(), 0), None, "{text}");
        }
    }

    #[test]
    fn words_end_at_delimiters() {
        const BLANK: Delimiters = Delimiters::new(b" ");
        assert_eq!(BLANK.word_end(b"ab c", 0), Some(2));
        assert_eq!(BLANK.word_end(b"ab c", 2), Some(2));
        assert_eq!(BLANK.word_end(b"ab c", 3), None);
    }
}
