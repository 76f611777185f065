//! The recognition of one token. Each function takes a byte offset and tries one shape of text.

use std::cell::Cell;
use std::ops::Range;

use basalt_fiber::preemption::{Charging, charge};

use super::markup;
use super::token_kind::TokenKind;
use crate::characters::{is_letter, is_letter_or_digit, is_letter_or_mark, is_space};

/// The number of `@` signs in a row of names beyond which no email address is recognized.
const EMAIL_NESTING_MAX: usize = 4;

/// The type of a token and the offset after it.
#[derive(Clone, Copy)]
pub struct Span {
    pub kind: TokenKind,
    pub end: usize,
}

fn span(kind: TokenKind, end: usize) -> Span {
    Span { kind, end }
}

fn is_digit(c: char) -> bool {
    c.is_ascii_digit()
}

fn is_ascii_letter(c: char) -> bool {
    c.is_ascii_alphabetic()
}

fn is_word_character(c: char) -> bool {
    is_digit(c) || is_letter_or_mark(c)
}

fn starts_file_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn is_url_character(c: char) -> bool {
    c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c)
}

pub struct Recognizer<'a> {
    pub text: &'a str,
    /// The number of bytes examined since this was last reset.
    pub examined: Cell<usize>,
    /// Whether the text is inside a `script` or `style` element, where it has no words.
    pub is_in_script: Cell<bool>,
    /// Whether the locale is `C`, in which every character outside ASCII counts as a letter.
    pub is_c_locale: bool,
}

impl Recognizer<'_> {
    fn peek(&self, at: usize) -> Option<char> {
        charge(2);
        self.text.get(at..)?.chars().next().map(|c| self.representative(c))
    }

    /// Returns a character of the same length as `c` whose Unicode class is that of `c` in the
    /// locale.
    fn representative(&self, c: char) -> char {
        const LETTERS: [char; 3] = ['\u{5D0}', '\u{4E00}', '\u{20000}'];
        if self.is_c_locale && !c.is_ascii() { LETTERS[c.len_utf8() - 2] } else { c }
    }

    pub fn holds(&self, at: usize, is_wanted: fn(char) -> bool) -> bool {
        self.peek(at).is_some_and(is_wanted)
    }

    pub fn is(&self, at: usize, c: char) -> bool {
        self.peek(at) == Some(c)
    }

    /// Returns the offset of the first character from `at` on for which `is_wanted` does not hold.
    fn skip(&self, at: usize, is_wanted: impl Fn(char) -> bool) -> usize {
        let rest = &self.text[at..];
        let mut characters = rest.char_indices().charging(4);
        let end = characters.find(|(_, c)| !is_wanted(self.representative(*c)));
        let len = end.map_or(rest.len(), |(at, _)| at);
        self.examined.set(self.examined.get() + len + 1);
        at + len
    }

    /// Recognizes the token at `at`, which must not be the end of the text.
    pub fn token(&self, at: usize) -> Span {
        let first = self.peek(at).expect("a character remains");
        let found = match first {
            '<' => self.tag(at),
            _ if self.is_in_script.get() => None,
            c if is_letter_or_digit(c) => Some(self.alphanumeric(at, 0)),
            '-' | '+' if self.holds(at + 1, is_digit) => Some(self.signed_number(at)),
            '&' => self.markup(at, TokenKind::Entity, markup::entity),
            '~' | '/' => self.path(at),
            '.' if self.is(at + 1, '.') || self.is(at + 1, '/') => self.path(at),
            _ => None,
        };
        found.unwrap_or_else(|| {
            let is_in_script = self.is_in_script.get();
            let is_blank = |c| match is_in_script {
                true => c != '<',
                false => !is_letter_or_digit(c) && !matches!(c, '<' | '-' | '+' | '&' | '/'),
            };
            span(TokenKind::Blank, self.skip(at + first.len_utf8(), is_blank))
        })
    }

    fn tag(&self, at: usize) -> Option<Span> {
        if let Some(opens) = markup::script_boundary(&self.text[at..]) {
            self.is_in_script.set(opens);
        }
        self.markup(at, TokenKind::Tag, markup::tag)
    }

    fn markup(&self, at: usize, kind: TokenKind, skip: markup::Skip) -> Option<Span> {
        let mut rest = self.text[at + 1..].chars();
        let is_found = skip(&mut rest).is_some();
        let end = self.text.len() - rest.as_str().len();
        self.examined.set(self.examined.get() + end - at);
        is_found.then_some(span(kind, end))
    }

    /// Recognizes a token that starts with a letter or digit. `nesting` is the number of email
    /// addresses whose host this may be.
    fn alphanumeric(&self, at: usize, nesting: usize) -> Span {
        if self.holds(at, is_digit) {
            return self.unsigned_number(at, nesting);
        }
        let end = self.skip(at, is_ascii_letter);
        let found = match self.peek(end).filter(|_| end > at) {
            Some('.') => self.host(end, nesting).or_else(|| self.file_extension(end)),
            Some('-' | '_' | '@' | '0'..='9') => self.host(end, nesting),
            Some(':') => {
                self.text[end..].starts_with("://").then_some(span(TokenKind::Protocol, end + 3))
            }
            Some('/') => self.path(end),
            _ => None,
        };
        found.unwrap_or_else(|| self.word(at, nesting))
    }

    /// Recognizes a word or a hyphenated word, or a longer token that begins with letters and
    /// digits.
    fn word(&self, at: usize, nesting: usize) -> Span {
        let end = self.skip(at, is_word_character);
        let kinds = [TokenKind::AsciiWord, TokenKind::Word, TokenKind::NumberWord];
        let kind = self.word_kind(at..end, kinds);
        let found = match self.peek(end) {
            Some('-') => self.compound(at..end),
            Some('@') if kind == TokenKind::NumberWord => self.email(end, nesting),
            Some('/') if kind == TokenKind::NumberWord => self.path(end),
            Some('.') if kind == TokenKind::NumberWord => self.file_extension(end),
            _ => None,
        };
        found.unwrap_or(span(kind, end))
    }

    /// Chooses among the `kinds` for ASCII letters, for any letters, and for letters and digits.
    pub fn word_kind(&self, word: Range<usize>, kinds: [TokenKind; 3]) -> TokenKind {
        let word = &self.text[word];
        kinds[if word.bytes().any(|b| b.is_ascii_digit()) {
            2
        } else {
            usize::from(!word.is_ascii())
        }]
    }

    /// Returns the end of the part of a hyphenated word at `at`, which cannot be only digits.
    pub fn part_end(&self, at: usize) -> Option<usize> {
        let after_digits = self.skip(at, is_digit);
        let is_part =
            self.holds(after_digits, if after_digits > at { is_letter_or_mark } else { is_letter });
        is_part.then(|| self.skip(after_digits, is_word_character))
    }

    fn compound(&self, first: Range<usize>) -> Option<Span> {
        let next = |end: &usize| self.is(*end, '-').then(|| self.part_end(end + 1)).flatten();
        let end = std::iter::successors(next(&first.end), next).last()?;
        let kinds = [TokenKind::AsciiCompound, TokenKind::Compound, TokenKind::NumberCompound];
        Some(span(self.word_kind(first.start..end, kinds), end))
    }

    fn unsigned_number(&self, at: usize, nesting: usize) -> Span {
        let end = self.skip(at, is_digit);
        let found = match self.peek(end) {
            Some('.') => self.host(end, nesting).or_else(|| self.fraction(end)),
            Some('-' | '_' | '@') => self.host(end, nesting),
            Some('/') => self.path(end),
            Some(c) if is_ascii_letter(c) => self.exponent(end).or_else(|| self.host(end, nesting)),
            _ => None,
        };
        found.unwrap_or_else(|| match self.holds(end, is_letter_or_mark) {
            true => self.word(at, nesting),
            false => span(TokenKind::Unsigned, end),
        })
    }

    fn signed_number(&self, at: usize) -> Span {
        let end = self.skip(at + 1, is_digit);
        match self.fraction(end).or_else(|| self.exponent(end)) {
            // A version number has no sign.
            Some(Span { kind: TokenKind::Version, .. }) => span(TokenKind::Blank, at + 1),
            found => found.unwrap_or(span(TokenKind::Signed, end)),
        }
    }

    /// Recognizes the rest of a decimal number or a version number, from its first period on.
    fn fraction(&self, at: usize) -> Option<Span> {
        let group = |at: &usize| {
            (self.is(*at, '.') && self.holds(at + 1, is_digit)).then(|| self.skip(at + 1, is_digit))
        };
        let end = group(&at)?;
        let version = std::iter::successors(group(&end), group).last();
        let longer =
            version.map(|end| span(TokenKind::Version, end)).or_else(|| self.exponent(end));
        longer.or(Some(span(TokenKind::Decimal, end)))
    }

    fn exponent(&self, at: usize) -> Option<Span> {
        let digits = at + 1 + usize::from(self.holds(at + 1, |c| c == '+' || c == '-'));
        (self.holds(at, |c| c == 'e' || c == 'E') && self.holds(digits, is_digit))
            .then(|| span(TokenKind::Scientific, self.skip(digits, is_digit)))
    }

    /// Recognizes the rest of a host name, URL or email address, from within its first label on. A
    /// host name ends with a period and at least two letters, and is as long as possible.
    fn host(&self, mut at: usize, nesting: usize) -> Option<Span> {
        let (mut longest, mut follows_period) = (None, false);
        loop {
            let end = self.skip(at, |c| c.is_ascii_alphanumeric());
            let label = &self.text[at..end];
            if follows_period && label.len() > 1 && !label.contains(is_digit) {
                longest = Some(self.port_and_path(end, nesting));
            }
            match self.peek(end) {
                Some('@') => return self.email(end, nesting).or(longest),
                Some(c @ ('.' | '-' | '_'))
                    if self.holds(end + 1, |c| c.is_ascii_alphanumeric()) =>
                {
                    (at, follows_period) = (end + 1, c == '.');
                }
                _ => return longest,
            }
        }
    }

    /// Extends the host name that ends at `at` with its port and path, if it has any.
    fn port_and_path(&self, at: usize, nesting: usize) -> Span {
        let has_port = self.is(at, ':') && self.holds(at + 1, is_digit);
        let end = if has_port { self.skip(at + 1, is_digit) } else { at };
        match nesting == 0 && self.is(end, '/') && self.holds(end + 1, is_url_character) {
            true => span(TokenKind::Url, self.skip(end, is_url_character)),
            false => span(TokenKind::Host, end),
        }
    }

    /// Recognizes the rest of an email address, from its `@` on.
    fn email(&self, at: usize, nesting: usize) -> Option<Span> {
        let may_be_host = nesting < EMAIL_NESTING_MAX && self.holds(at + 1, is_letter_or_digit);
        let host = may_be_host.then(|| self.alphanumeric(at + 1, nesting + 1))?;
        (host.kind == TokenKind::Host).then_some(span(TokenKind::Email, host.end))
    }

    /// Recognizes the rest of a file name, from a period on.
    fn file_extension(&self, at: usize) -> Option<Span> {
        self.holds(at + 1, starts_file_name).then(|| self.path(at)).flatten()
    }

    /// Recognizes the longest path that continues at `at`, where a `/`, `~` or `.` is.
    fn path(&self, mut at: usize) -> Option<Span> {
        let mut longest = None;
        loop {
            self.examined.set(self.examined.get() + 1);
            let (separator, next) = (self.peek(at), at + 1);
            if self.holds(next, starts_file_name) {
                at = self.skip(next, |c| starts_file_name(c) || c == '-');
                longest = Some(span(TokenKind::File, at));
                if self.is(at, '/') || self.is(at, '.') && self.holds(at + 1, starts_file_name) {
                    continue;
                }
                return longest;
            }
            at = match (separator, self.peek(next)) {
                (Some('/'), Some('.' | '~')) | (Some('~' | '.'), Some('/')) => next,
                (Some('.'), Some('.')) => {
                    let following = self.peek(next + 1);
                    if following.is_none_or(|c| c == '/' || is_space(c)) {
                        longest = Some(span(TokenKind::File, next + 1));
                    }
                    if following != Some('/') {
                        return longest;
                    }
                    next + 1
                }
                _ => return longest,
            };
        }
    }
}
