//! The lexer for date, time and interval input.
//!
//! ```text
//!   Sat 2024-02-29T13:14:15.5+05:30      word  date  word  time  signed
//!   12:30 America/New_York               time  date (a name that contains punctuation)
//!   1 year -2 days                       number  word  signed  word
//! ```
//!
//! Token boundaries follow PostgreSQL's `ParseDateTime`, because they determine which spellings are
//! accepted.

use super::input::DateTimeParseError;

/// The lexical class of a token. Its meaning depends on the surrounding tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// Digits with an optional fraction.
    Number,
    /// Digits or letters separated by `-`, `/` or `.`.
    Date,
    /// A token that starts with digits and a colon.
    Time,
    /// A sign followed by digits, which may be separated by `:`, `.` or `-`.
    Signed,
    /// A run of letters.
    Word,
    /// A sign followed by letters.
    SignedWord,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub kind: TokenKind,
    /// The token's text, in lower case.
    pub text: String,
}

/// The maximum number of tokens in the input (PostgreSQL's `MAXDATEFIELDS`).
const TOKENS_MAX: usize = 25;
const BYTES_MAX: usize = 128 + 25;

struct Scanner<'a> {
    rest: &'a [u8],
    token: String,
}

impl Scanner<'_> {
    fn peek(&self) -> u8 {
        self.rest.first().copied().unwrap_or(0)
    }

    fn take(&mut self) {
        if let Some((byte, rest)) = self.rest.split_first() {
            self.token.push(char::from(byte.to_ascii_lowercase()));
            self.rest = rest;
        }
    }

    fn take_while(&mut self, keep: impl Fn(u8) -> bool) {
        while !self.rest.is_empty() && keep(self.peek()) {
            self.take();
        }
    }

    fn skip_blanks(&mut self) {
        while is_blank(self.peek()) {
            self.rest = &self.rest[1..];
        }
    }

    fn digits(&mut self) {
        self.take_while(|b| b.is_ascii_digit());
    }

    /// Consumes a token that starts with a digit, and returns whether it is a number, a date or a
    /// time.
    fn numeric(&mut self) -> TokenKind {
        self.digits();
        let delimiter = self.peek();
        match delimiter {
            b':' => {
                self.take_while(|b| b.is_ascii_digit() || b == b':' || b == b'.');
                TokenKind::Time
            }
            b'-' | b'/' | b'.' => {
                self.take();
                if !self.peek().is_ascii_digit() {
                    // The date has a month name, or ends with the delimiter.
                    self.take_while(|b| b.is_ascii_alphanumeric() || b == delimiter);
                    return TokenKind::Date;
                }
                self.digits();
                if self.peek() == delimiter {
                    self.take_while(|b| b.is_ascii_digit() || b == delimiter);
                    return TokenKind::Date;
                }
                if delimiter == b'.' { TokenKind::Number } else { TokenKind::Date }
            }
            _ => TokenKind::Number,
        }
    }

    /// Consumes a token that starts with a letter. Returns `Word` for plain letters, and `Date` if
    /// punctuation or digits follow, as in `jan-5` or `GMT+3`. Letters that satisfy `is_keyword`
    /// end the token before a digit or `+`.
    fn word(&mut self, is_keyword: impl Fn(&str) -> bool) -> TokenKind {
        self.take_while(|b| b.is_ascii_alphabetic());
        let continues = match self.peek() {
            b'-' | b'/' | b'.' => true,
            // `GMT+3` is a single zone name, but `jan5` and `t1200` are two tokens each.
            b'+' | b'0'..=b'9' => !is_keyword(&self.token),
            _ => false,
        };
        if !continues {
            return TokenKind::Word;
        }
        self.take_while(|b| b.is_ascii_alphanumeric() || b"+-/_.:".contains(&b));
        TokenKind::Date
    }

    /// Consumes the remainder of a token after its `+` or `-`. Returns `Signed` if digits follow
    /// and `SignedWord` if letters follow, and fails otherwise.
    fn signed(&mut self) -> Result<TokenKind, DateTimeParseError> {
        self.skip_blanks();
        match self.peek() {
            b'0'..=b'9' => {
                self.take_while(|b| b.is_ascii_digit() || b":.-".contains(&b));
                Ok(TokenKind::Signed)
            }
            b'a'..=b'z' | b'A'..=b'Z' => {
                self.take_while(|b| b.is_ascii_alphabetic());
                Ok(TokenKind::SignedWord)
            }
            _ => Err(DateTimeParseError::BadFormat),
        }
    }
}

fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

/// Splits `text` into tokens. `is_keyword` returns whether a run of letters is a date keyword,
/// which ends its token even if a digit follows.
pub(super) fn scan(
    text: &str,
    is_keyword: impl Fn(&str) -> bool,
) -> Result<Vec<Token>, DateTimeParseError> {
    if text.len() > BYTES_MAX {
        return Err(DateTimeParseError::BadFormat);
    }
    let mut scanner = Scanner { rest: text.as_bytes(), token: String::new() };
    let mut tokens = Vec::new();
    loop {
        scanner.skip_blanks();
        if scanner.rest.is_empty() {
            return Ok(tokens);
        }
        if tokens.len() >= TOKENS_MAX {
            return Err(DateTimeParseError::BadFormat);
        }
        let first = scanner.peek();
        let kind = match first {
            b'0'..=b'9' => scanner.numeric(),
            b'.' => {
                scanner.take();
                scanner.digits();
                TokenKind::Number
            }
            b'a'..=b'z' | b'A'..=b'Z' => scanner.word(&is_keyword),
            b'+' | b'-' => {
                scanner.take();
                scanner.signed()?
            }
            _ if first.is_ascii_punctuation() => {
                scanner.rest = &scanner.rest[1..];
                continue;
            }
            _ => return Err(DateTimeParseError::BadFormat),
        };
        tokens.push(Token { kind, text: std::mem::take(&mut scanner.token) });
    }
}
