//! Parsing of numbers for `to_number`.
//!
//! Digits, the decimal point and signs are read where the template has them. Each literal character
//! in the template skips any one input character.

use super::number_pattern::{NumberFormat, NumberToken, SignPosition};

/// A cursor over the input that is driven by the elements of a numeric template.
struct NumberParser<'p> {
    format: &'p NumberFormat,
    text: Vec<char>,
    at: usize,
    sign: Option<char>,
    number: String,
    before_point: usize,
    after_point: usize,
    has_point: bool,
}

/// Parses `text`. Returns the number as a plain decimal string, and its count of digits after the
/// decimal point.
pub fn read(format: &NumberFormat, text: &str) -> (String, usize) {
    let mut reader = NumberParser {
        format,
        text: text.chars().collect(),
        at: 0,
        sign: None,
        number: String::new(),
        before_point: 0,
        after_point: 0,
        has_point: false,
    };
    for part in &format.parts {
        if reader.at >= reader.text.len() {
            break;
        }
        reader.part(*part);
    }
    let digits = reader.number.trim_end_matches('.');
    let sign = reader.sign.map_or(String::new(), String::from);
    (format!("{sign}{digits}"), reader.after_point)
}

impl NumberParser<'_> {
    fn peek(&self) -> Option<char> {
        self.text.get(self.at).copied()
    }

    fn part(&mut self, part: NumberToken) {
        match part {
            NumberToken::Digit | NumberToken::Zero | NumberToken::Point => {
                self.digit(part != NumberToken::Point);
                self.at += 1;
            }
            NumberToken::Comma | NumberToken::Group => {
                if self.peek() == Some(',') && !self.format.fill_mode {
                    self.at += 1;
                }
            }
            NumberToken::Currency => self.skip(1),
            NumberToken::Ordinal(_) => self.skip(2),
            NumberToken::Minus => self.explicit_sign("-"),
            NumberToken::Plus => self.explicit_sign("+"),
            NumberToken::Sign => self.explicit_sign("+-"),
            NumberToken::Text(_) => self.at += 1,
            NumberToken::Roman(_) | NumberToken::Global => {}
        }
    }

    /// Skips up to `count` characters that cannot be part of a number.
    fn skip(&mut self, count: usize) {
        let is_other = |c: char| !c.is_ascii_digit() && !".,+-".contains(c);
        for _ in 0..count {
            if self.peek().is_some_and(is_other) {
                self.at += 1;
            }
        }
    }

    fn explicit_sign(&mut self, signs: &str) {
        match self.peek().filter(|c| signs.contains(*c)) {
            Some(sign) => {
                self.sign = Some(sign);
                self.at += 1;
            }
            None => self.skip(1),
        }
    }

    /// Reads one digit or decimal point with any adjacent sign, leaving the cursor on the last
    /// character consumed. `is_digit` means that the template expects a digit, before which a
    /// leading sign is allowed.
    fn digit(&mut self, is_digit: bool) {
        if self.peek() == Some(' ') {
            self.at += 1;
        }
        let is_first = self.before_point + self.after_point == 0;
        if self.sign.is_none() && is_digit && is_first {
            self.leading_sign();
        }
        let mut was_read = false;
        match self.peek() {
            Some(digit) if digit.is_ascii_digit() => {
                if self.has_point && self.after_point == self.format.fraction {
                    return;
                }
                self.number.push(digit);
                let count =
                    if self.has_point { &mut self.after_point } else { &mut self.before_point };
                *count += 1;
                was_read = true;
            }
            Some('.') if self.format.has_point && !self.has_point => {
                self.number.push('.');
                self.has_point = true;
                was_read = true;
            }
            _ => {}
        }
        if self.sign.is_none() && self.before_point + self.after_point > 0 {
            self.trailing_sign(was_read);
        }
    }

    fn leading_sign(&mut self) {
        let is_expected = match self.format.sign {
            Some(position) => position == SignPosition::Before,
            None => true,
        };
        let sign = match self.peek() {
            Some('-') => '-',
            Some('<') if self.format.brackets => '-',
            Some('+') => '+',
            _ => return,
        };
        if is_expected {
            self.sign = Some(sign);
            self.at += 1;
        }
    }

    /// Reads a sign that follows the last digit, if the template allows one. `was_read` tells
    /// whether the current input character was consumed as a digit or decimal point.
    fn trailing_sign(&mut self, was_read: bool) {
        let signs = |c: &char| "+-".contains(*c);
        if self.format.sign.is_some() {
            let next = self.text.get(self.at + 1).copied();
            if let Some(sign) = next.filter(|_| was_read).filter(signs) {
                self.sign = Some(sign);
                self.at += 1;
            }
        } else if !was_read && (self.format.has_plus || self.format.has_minus) {
            self.sign = self.peek().filter(signs);
        }
    }
}
