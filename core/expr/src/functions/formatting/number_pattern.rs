//! Parsing of the numeric templates of `to_char` and `to_number`.
//!
//! The meaning of an element depends on the others (for example, the sign can precede, follow or
//! enclose the number), so the whole template is parsed into a [`NumberFormat`]. See the PostgreSQL
//! manual, section 9.8.

use basalt_base::{SqlError, SqlResult, SqlState};

/// One element of a parsed numeric template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// `9`
    Digit,
    /// `0`
    Zero,
    /// `.` and `D`
    Point,
    /// `,`
    Comma,
    /// `G`
    Group,
    /// `L`
    Currency,
    Minus,
    Plus,
    /// `SG`
    Sign,
    /// `TH` (true) or `th` (false).
    Ordinal(bool),
    /// `RN` (true) or `rn` (false).
    Roman(bool),
    /// A modifier of the whole template (`FM`, `S`, `PR`, `V`, `B`, `EEEE`), or `C`, which has no
    /// effect.
    Global,
    Text(char),
}

/// The position of the sign for the `S` keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anchored {
    /// Before the first digit.
    Before,
    /// After the last digit.
    Behind,
}

/// A parsed numeric template.
#[derive(Clone, Debug, Default)]
pub struct Picture {
    pub parts: Vec<Part>,
    /// The number of digit positions before the decimal point. `fraction` is the number after it.
    pub whole: usize,
    pub fraction: usize,
    /// The number of digit positions after `V`.
    pub shift: usize,
    /// The digit position of the first `0` before the decimal point, counting from 1. `zero_end` is
    /// the position of the last `0`.
    pub zero_start: Option<usize>,
    pub zero_end: usize,
    pub has_point: bool,
    pub has_shift: bool,
    /// Whether `FM` (fill mode) suppresses padding.
    pub fill: bool,
    pub blank: bool,
    pub sign: Option<Anchored>,
    /// The number of integer digit positions before `S`.
    pub digits_before_sign: usize,
    pub has_minus: bool,
    pub has_plus: bool,
    /// Whether `PR` encloses a negative value in angle brackets.
    pub brackets: bool,
    pub roman: bool,
    pub scientific: bool,
}

/// The keywords in upper case, with longer ones first.
const KEYWORDS: [&str; 20] = [
    "EEEE", "FM", "MI", "PL", "PR", "RN", "SG", "SP", "TH", ",", ".", "0", "9", "B", "C", "D", "G",
    "L", "S", "V",
];

fn refused(message: &str) -> SqlError {
    SqlError::new(SqlState::SyntaxError, message)
}

impl Picture {
    /// Parses a numeric template. Fails with 42601 if it combines incompatible keywords.
    pub fn parse(pattern: &str) -> SqlResult<Picture> {
        let mut picture = Picture::default();
        let mut rest = pattern;
        while let Some(first) = rest.chars().next() {
            let keyword = KEYWORDS.iter().find_map(|name| {
                let start = rest.get(..name.len())?;
                let lower = name.to_ascii_lowercase();
                (start == *name || start == lower).then_some((*name, start == *name))
            });
            if let Some((name, is_upper)) = keyword {
                rest = &rest[name.len()..];
                let part = picture.keyword(name, is_upper)?;
                picture.parts.push(part);
            } else {
                rest = picture.literal(rest, first);
            }
        }
        Ok(picture)
    }

    fn literal<'t>(&mut self, text: &'t str, first: char) -> &'t str {
        let behind = &text[first.len_utf8()..];
        if first != '"' {
            let escaped = text.strip_prefix("\\\"");
            self.parts.push(Part::Text(if escaped.is_some() { '"' } else { first }));
            return escaped.unwrap_or(behind);
        }
        let mut characters = behind.chars();
        while let Some(c) = characters.next() {
            match c {
                '"' => break,
                '\\' => self.parts.push(Part::Text(characters.next().unwrap_or('\\'))),
                c => self.parts.push(Part::Text(c)),
            }
        }
        characters.as_str()
    }

    fn keyword(&mut self, name: &str, is_upper: bool) -> SqlResult<Part> {
        let unless =
            |wrong: bool, message: &str| if wrong { Err(refused(message)) } else { Ok(()) };
        if self.scientific && name != "EEEE" {
            return Err(refused("\"EEEE\" must be the last pattern used"));
        }
        let has_sign = self.has_minus || self.has_plus;
        Ok(match name {
            "9" => {
                unless(self.brackets, "\"9\" must be ahead of \"PR\"")?;
                if self.has_shift {
                    self.shift += 1;
                } else {
                    self.count_digit();
                }
                Part::Digit
            }
            "0" => {
                unless(self.brackets, "\"0\" must be ahead of \"PR\"")?;
                if !self.has_point && self.zero_start.is_none() {
                    self.zero_start = Some(self.whole + 1);
                }
                self.count_digit();
                self.zero_end = self.whole + self.fraction;
                Part::Zero
            }
            "." | "D" => {
                unless(self.has_point, "multiple decimal points")?;
                unless(self.has_shift, "cannot use \"V\" and decimal point together")?;
                self.has_point = true;
                Part::Point
            }
            "," => Part::Comma,
            "G" => Part::Group,
            "L" => Part::Currency,
            "B" => {
                self.blank |= self.whole == 0 && self.fraction == 0 && self.zero_start.is_none();
                Part::Global
            }
            "C" => Part::Global,
            "FM" => {
                self.fill = true;
                Part::Global
            }
            "S" => {
                unless(self.sign.is_some(), "cannot use \"S\" twice")?;
                let message = "cannot use \"S\" and \"PL\"/\"MI\"/\"SG\"/\"PR\" together";
                unless(has_sign || self.brackets, message)?;
                self.digits_before_sign = self.whole;
                let place = if self.has_point { Anchored::Behind } else { Anchored::Before };
                self.sign = Some(place);
                Part::Global
            }
            "MI" => {
                unless(self.sign.is_some(), "cannot use \"S\" and \"MI\" together")?;
                self.has_minus = true;
                Part::Minus
            }
            "PL" => {
                unless(self.sign.is_some(), "cannot use \"S\" and \"PL\" together")?;
                self.has_plus = true;
                Part::Plus
            }
            "SG" => {
                unless(self.sign.is_some(), "cannot use \"S\" and \"SG\" together")?;
                (self.has_minus, self.has_plus) = (true, true);
                Part::Sign
            }
            "PR" => {
                let message = "cannot use \"PR\" and \"S\"/\"PL\"/\"MI\"/\"SG\" together";
                unless(self.sign.is_some() || has_sign, message)?;
                self.brackets = true;
                Part::Global
            }
            "RN" => {
                self.roman = true;
                Part::Roman(is_upper)
            }
            "TH" => Part::Ordinal(is_upper),
            "V" => {
                unless(self.has_point, "cannot use \"V\" and decimal point together")?;
                self.has_shift = true;
                Part::Global
            }
            "EEEE" => {
                unless(self.scientific, "cannot use \"EEEE\" twice")?;
                let others = self.blank
                    || self.fill
                    || self.sign.is_some()
                    || self.brackets
                    || has_sign
                    || self.roman
                    || self.has_shift;
                if others {
                    let detail =
                        "\"EEEE\" may only be used together with digit and decimal point patterns.";
                    return Err(
                        refused("\"EEEE\" is incompatible with other formats").with_detail(detail)
                    );
                }
                self.scientific = true;
                Part::Global
            }
            _ => Part::Global,
        })
    }

    fn count_digit(&mut self) {
        if self.has_point {
            self.fraction += 1;
        } else {
            self.whole += 1;
        }
    }
}
