//! Parsing of numbers for `to_number`.
//!
//! Digits, the decimal point and signs are read where the template has them. Each literal character
//! in the template skips any one input character.

use super::number_pattern::{Anchored, Part, Picture};

/// A cursor over the input that is driven by the elements of a numeric template.
struct Reader<'p> {
    picture: &'p Picture,
    text: Vec<char>,
    at: usize,
    sign: Option<char>,
    number: String,
    before_point: usize,
    behind_point: usize,
    has_point: bool,
}

/// Parses `text`. Returns the number as a plain decimal string, and its count of digits after the
/// decimal point.
pub fn read(picture: &Picture, text: &str) -> (String, usize) {
    let mut reader = Reader {
        picture,
        text: text.chars().collect(),
        at: 0,
        sign: None,
        number: String::new(),
        before_point: 0,
        behind_point: 0,
        has_point: false,
    };
    for part in &picture.parts {
        if reader.at >= reader.text.len() {
            break;
        }
        reader.part(*part);
    }
    let digits = reader.number.trim_end_matches('.');
    let sign = reader.sign.map_or(String::new(), String::from);
    (format!("{sign}{digits}"), reader.behind_point)
}

impl Reader<'_> {
    fn peek(&self) -> Option<char> {
        self.text.get(self.at).copied()
    }

    fn part(&mut self, part: Part) {
        match part {
            Part::Digit | Part::Zero | Part::Point => {
                self.digit(part != Part::Point);
                self.at += 1;
            }
            Part::Comma | Part::Group => {
                if self.peek() == Some(',') && !self.picture.fill {
                    self.at += 1;
                }
            }
            Part::Currency => self.skip(1),
            Part::Ordinal(_) => self.skip(2),
            Part::Minus => self.own_sign("-"),
            Part::Plus => self.own_sign("+"),
            Part::Sign => self.own_sign("+-"),
            Part::Text(_) => self.at += 1,
            Part::Roman(_) | Part::Global => {}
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

    fn own_sign(&mut self, signs: &str) {
        match self.peek().filter(|c| signs.contains(*c)) {
            Some(sign) => {
                self.sign = Some(sign);
                self.at += 1;
            }
            None => self.skip(1),
        }
    }

    /// Reads one digit or decimal point with any adjacent sign, leaving the cursor on the last
    /// character consumed.
    fn digit(&mut self, is_digit: bool) {
        if self.peek() == Some(' ') {
            self.at += 1;
        }
        let is_first = self.before_point + self.behind_point == 0;
        if self.sign.is_none() && is_digit && is_first {
            self.leading_sign();
        }
        let mut was_read = false;
        match self.peek() {
            Some(digit) if digit.is_ascii_digit() => {
                if self.has_point && self.behind_point == self.picture.fraction {
                    return;
                }
                self.number.push(digit);
                let count =
                    if self.has_point { &mut self.behind_point } else { &mut self.before_point };
                *count += 1;
                was_read = true;
            }
            Some('.') if self.picture.has_point && !self.has_point => {
                self.number.push('.');
                self.has_point = true;
                was_read = true;
            }
            _ => {}
        }
        if self.sign.is_none() && self.before_point + self.behind_point > 0 {
            self.trailing_sign(was_read);
        }
    }

    fn leading_sign(&mut self) {
        let is_expected = match self.picture.sign {
            Some(place) => place == Anchored::Before,
            None => true,
        };
        let sign = match self.peek() {
            Some('-') => '-',
            Some('<') if self.picture.brackets => '-',
            Some('+') => '+',
            _ => return,
        };
        if is_expected {
            self.sign = Some(sign);
            self.at += 1;
        }
    }

    /// Reads a sign that follows the last digit.
    fn trailing_sign(&mut self, was_read: bool) {
        let signs = |c: &char| "+-".contains(*c);
        if self.picture.sign.is_some() {
            let next = self.text.get(self.at + 1).copied();
            if let Some(sign) = next.filter(|_| was_read).filter(signs) {
                self.sign = Some(sign);
                self.at += 1;
            }
        } else if !was_read && (self.picture.has_plus || self.picture.has_minus) {
            self.sign = self.peek().filter(signs);
        }
    }
}
