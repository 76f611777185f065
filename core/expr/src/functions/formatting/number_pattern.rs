//! Parsing of the numeric templates of `to_char` and `to_number`.
//!
//! The meaning of an element depends on the others (for example, the sign can precede, follow or
//! enclose the number), so the whole template is parsed into a [`NumberFormat`]. See the PostgreSQL
//! manual, section 9.8.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{charge, retain};

use super::date_pattern::LetterCase;

/// One element of a parsed numeric template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberToken {
    /// `9`: a digit position that is left blank for a leading zero.
    Digit,
    /// `0`: a digit position that also shows leading zeros.
    Zero,
    /// `.` or `D`: the decimal point.
    Point,
    /// `,`: a comma as the thousands separator.
    Comma,
    /// `G`: the locale's thousands separator.
    Group,
    /// `L`: the currency symbol.
    Currency,
    Minus,
    Plus,
    /// `SG`: a plus or minus sign at this position.
    Sign,
    /// An ordinal suffix such as `st`, in upper case for `TH` (true) or lower case for `th`
    /// (false).
    Ordinal(bool),
    /// A Roman numeral, in upper case for `RN` (true) or lower case for `rn` (false).
    Roman(bool),
    /// A modifier of the whole template (`FM`, `S`, `PR`, `V`, `B`, `EEEE`), or `C`, which has no
    /// effect.
    Global,
    Text(char),
}

/// The position of the sign for the `S` keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignPosition {
    /// Before the first digit.
    Before,
    /// After the last digit.
    After,
}

/// A parsed numeric template.
#[derive(Clone, Debug, Default)]
pub struct NumberFormat {
    pub parts: Vec<NumberToken>,
    /// Whether `L` stands for `$`. In the locale `C`, it stands for a space.
    pub has_dollar_sign: bool,
    /// The number of digit positions before the decimal point. `fraction` is the number after it.
    pub integer_digits: usize,
    pub fraction: usize,
    /// The number of digit positions after `V`, which is the power of ten by which the value is
    /// multiplied.
    pub shift: usize,
    /// The digit position of the first `0` before the decimal point, counting from 1. `zero_end` is
    /// the position of the last `0`.
    pub zero_start: Option<usize>,
    pub zero_end: usize,
    pub has_point: bool,
    pub has_shift: bool,
    /// Whether `FM` (fill mode) suppresses padding.
    pub fill_mode: bool,
    pub blank: bool,
    pub sign: Option<SignPosition>,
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

fn syntax_error(message: &str) -> SqlError {
    SqlError::new(SqlState::SyntaxError, message)
}

impl NumberFormat {
    /// Parses a numeric template. Fails with 42601 if it combines incompatible keywords.
    pub fn parse(pattern: &str) -> SqlResult<NumberFormat> {
        let mut format = NumberFormat::default();
        let mut rest = pattern;
        while let Some(first) = rest.chars().next() {
            retain(8);
            charge(30);
            let keyword = KEYWORDS.iter().find_map(|name| {
                let case = super::keyword_case(rest, name)?;
                (case != LetterCase::Capitalized).then_some((*name, case == LetterCase::Upper))
            });
            if let Some((name, is_upper)) = keyword {
                rest = &rest[name.len()..];
                let part = format.keyword(name, is_upper)?;
                format.parts.push(part);
            } else {
                rest = format.literal(rest, first);
            }
        }
        Ok(format)
    }

    fn literal<'t>(&mut self, text: &'t str, first: char) -> &'t str {
        let after = &text[first.len_utf8()..];
        if first != '"' {
            let escaped = text.strip_prefix("\\\"");
            self.parts.push(NumberToken::Text(if escaped.is_some() { '"' } else { first }));
            return escaped.unwrap_or(after);
        }
        let mut characters = after.chars();
        while let Some(c) = characters.next() {
            match c {
                '"' => break,
                '\\' => self.parts.push(NumberToken::Text(characters.next().unwrap_or('\\'))),
                c => self.parts.push(NumberToken::Text(c)),
            }
        }
        characters.as_str()
    }

    fn keyword(&mut self, name: &str, is_upper: bool) -> SqlResult<NumberToken> {
        let fail_if = |is_invalid: bool, message: &str| {
            if is_invalid { Err(syntax_error(message)) } else { Ok(()) }
        };
        if self.scientific && name != "EEEE" {
            return Err(syntax_error("\"EEEE\" must be the last pattern used"));
        }
        let has_sign = self.has_minus || self.has_plus;
        Ok(match name {
            "9" => {
                fail_if(self.brackets, "\"9\" must be ahead of \"PR\"")?;
                if self.has_shift {
                    self.shift += 1;
                } else {
                    self.count_digit();
                }
                NumberToken::Digit
            }
            "0" => {
                fail_if(self.brackets, "\"0\" must be ahead of \"PR\"")?;
                if !self.has_point && self.zero_start.is_none() {
                    self.zero_start = Some(self.integer_digits + 1);
                }
                self.count_digit();
                self.zero_end = self.integer_digits + self.fraction;
                NumberToken::Zero
            }
            "." | "D" => {
                fail_if(self.has_point, "multiple decimal points")?;
                fail_if(self.has_shift, "cannot use \"V\" and decimal point together")?;
                self.has_point = true;
                NumberToken::Point
            }
            "," => NumberToken::Comma,
            "G" => NumberToken::Group,
            "L" => NumberToken::Currency,
            "B" => {
                self.blank |=
                    self.integer_digits == 0 && self.fraction == 0 && self.zero_start.is_none();
                NumberToken::Global
            }
            "C" => NumberToken::Global,
            "FM" => {
                self.fill_mode = true;
                NumberToken::Global
            }
            "S" => {
                fail_if(self.sign.is_some(), "cannot use \"S\" twice")?;
                let message = "cannot use \"S\" and \"PL\"/\"MI\"/\"SG\"/\"PR\" together";
                fail_if(has_sign || self.brackets, message)?;
                self.digits_before_sign = self.integer_digits;
                let position =
                    if self.has_point { SignPosition::After } else { SignPosition::Before };
                self.sign = Some(position);
                NumberToken::Global
            }
            "MI" => {
                fail_if(self.sign.is_some(), "cannot use \"S\" and \"MI\" together")?;
                self.has_minus = true;
                NumberToken::Minus
            }
            "PL" => {
                fail_if(self.sign.is_some(), "cannot use \"S\" and \"PL\" together")?;
                self.has_plus = true;
                NumberToken::Plus
            }
            "SG" => {
                fail_if(self.sign.is_some(), "cannot use \"S\" and \"SG\" together")?;
                (self.has_minus, self.has_plus) = (true, true);
                NumberToken::Sign
            }
            "PR" => {
                let message = "cannot use \"PR\" and \"S\"/\"PL\"/\"MI\"/\"SG\" together";
                fail_if(self.sign.is_some() || has_sign, message)?;
                self.brackets = true;
                NumberToken::Global
            }
            "RN" => {
                self.roman = true;
                NumberToken::Roman(is_upper)
            }
            "TH" => NumberToken::Ordinal(is_upper),
            "V" => {
                fail_if(self.has_point, "cannot use \"V\" and decimal point together")?;
                self.has_shift = true;
                NumberToken::Global
            }
            "EEEE" => {
                fail_if(self.scientific, "cannot use \"EEEE\" twice")?;
                let others = self.blank
                    || self.fill_mode
                    || self.sign.is_some()
                    || self.brackets
                    || has_sign
                    || self.roman
                    || self.has_shift;
                if others {
                    let detail =
                        "\"EEEE\" may only be used together with digit and decimal point patterns.";
                    return Err(syntax_error("\"EEEE\" is incompatible with other formats")
                        .with_detail(detail));
                }
                self.scientific = true;
                NumberToken::Global
            }
            _ => NumberToken::Global,
        })
    }

    fn count_digit(&mut self) {
        if self.has_point {
            self.fraction += 1;
        } else {
            self.integer_digits += 1;
        }
    }
}
