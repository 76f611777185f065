//! Cuts the text of a date, time or interval into tokens.
//!
//! ```text
//!   Sat 2024-02-29T13:14:15.5+05:30      word  date  word  time  signed
//!   12:30 America/New_York               time  date (a name with punctuation in it)
//!   1 year -2 days                       number  word  signed  word
//! ```
//!
//! Where a token ends follows PostgreSQL's input functions, on which the spellings they accept depend.

use super::input::Problem;

/// What a token looks like; what it means depends on its neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Digits, maybe with a fraction.
    Number,
    /// Digits or letters with `-`, `/` or `.` between them.
    Date,
    /// Begins with digits and a colon.
    Time,
    /// A sign and digits, maybe with colons and the like.
    Signed,
    /// Letters.
    Word,
    /// A sign and letters.
    SignedWord,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub kind: Kind,
    /// In lower case.
    pub text: String,
}

/// More tokens than that are no date.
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

    /// After the first digit.
    fn numeric(&mut self) -> Kind {
        self.digits();
        let delimiter = self.peek();
        match delimiter {
            b':' => {
                self.take_while(|b| b.is_ascii_digit() || b == b':' || b == b'.');
                Kind::Time
            }
            b'-' | b'/' | b'.' => {
                self.take();
                if !self.peek().is_ascii_digit() {
                    // A month by its name, or nothing.
                    self.take_while(|b| b.is_ascii_alphanumeric() || b == delimiter);
                    return Kind::Date;
                }
                self.digits();
                if self.peek() == delimiter {
                    self.take_while(|b| b.is_ascii_digit() || b == delimiter);
                    return Kind::Date;
                }
                if delimiter == b'.' { Kind::Number } else { Kind::Date }
            }
            _ => Kind::Number,
        }
    }

    /// After the first letter.
    fn word(&mut self, is_known: impl Fn(&str) -> bool) -> Kind {
        self.take_while(|b| b.is_ascii_alphabetic());
        let goes_on = match self.peek() {
            b'-' | b'/' | b'.' => true,
            // `GMT+3` is one name, `jan5` and `t1200` are two tokens.
            b'+' | b'0'..=b'9' => !is_known(&self.token),
            _ => false,
        };
        if !goes_on {
            return Kind::Word;
        }
        self.take_while(|b| b.is_ascii_alphanumeric() || b"+-/_.:".contains(&b));
        Kind::Date
    }

    /// After the sign.
    fn signed(&mut self) -> Result<Kind, Problem> {
        self.skip_blanks();
        match self.peek() {
            b'0'..=b'9' => {
                self.take_while(|b| b.is_ascii_digit() || b":.-".contains(&b));
                Ok(Kind::Signed)
            }
            b'a'..=b'z' | b'A'..=b'Z' => {
                self.take_while(|b| b.is_ascii_alphabetic());
                Ok(Kind::SignedWord)
            }
            _ => Err(Problem::BadFormat),
        }
    }
}

fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

/// The tokens of a text. `is_known` says of letters whether they are a word of dates.
pub(super) fn scan(text: &str, is_known: impl Fn(&str) -> bool) -> Result<Vec<Token>, Problem> {
    if text.len() > BYTES_MAX {
        return Err(Problem::BadFormat);
    }
    let mut scanner = Scanner { rest: text.as_bytes(), token: String::new() };
    let mut tokens = Vec::new();
    loop {
        scanner.skip_blanks();
        if scanner.rest.is_empty() {
            return Ok(tokens);
        }
        if tokens.len() >= TOKENS_MAX {
            return Err(Problem::BadFormat);
        }
        let first = scanner.peek();
        let kind = match first {
            b'0'..=b'9' => scanner.numeric(),
            b'.' => {
                scanner.take();
                scanner.digits();
                Kind::Number
            }
            b'a'..=b'z' | b'A'..=b'Z' => scanner.word(&is_known),
            b'+' | b'-' => {
                scanner.take();
                scanner.signed()?
            }
            _ if first.is_ascii_punctuation() => {
                scanner.rest = &scanner.rest[1..];
                continue;
            }
            _ => return Err(Problem::BadFormat),
        };
        tokens.push(Token { kind, text: std::mem::take(&mut scanner.token) });
    }
}
