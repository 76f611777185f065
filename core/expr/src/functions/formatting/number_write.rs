//! Formatting of numbers for `to_char`.

use basalt_base::SqlResult;

use super::date_pattern::Case;
use super::number_pattern::{Anchored, Part, Picture};
use super::ordinal_suffix;

/// A number as decimal text, already rounded to the template's decimal places.
pub struct Digits {
    pub is_negative: bool,
    /// The digits and decimal point, without a sign.
    pub text: String,
}

/// The state of formatting a number, which advances through the template and the digits together.
///
/// Digit positions are counted across the whole template, including the decimal point. The first
/// `leading_padding` positions precede the number's first digit.
struct Writer<'p> {
    picture: &'p Picture,
    digits: &'p [u8],
    is_negative: bool,
    missing: usize,
    /// The number of digits written or skipped so far.
    used: usize,
    position: usize,
    /// The index of the last significant digit. `FM` omits the zeros after it.
    last_relevant: Option<usize>,
    sign_is_done: bool,
    /// Whether the previous position produced a digit, in which case a group separator is written.
    in_number: bool,
    sign: Option<Anchored>,
    brackets: bool,
    /// The position after which a trailing sign is written.
    count: usize,
    out: String,
    /// The output length at which the template first ran past the last digit. PostgreSQL truncates
    /// the output there.
    ends_at: Option<usize>,
}

/// Formats `number` according to the template. A number with too many integer digits is shown as
/// `#` characters.
pub fn write(picture: &Picture, number: &Digits) -> SqlResult<String> {
    let text = number.text.as_str();
    let whole = text.find('.').unwrap_or(text.len());
    let is_overflow = whole > picture.whole && !picture.roman;
    let hashes = format!("{}.{}", "#".repeat(picture.whole), "#".repeat(picture.fraction));
    let digits = if is_overflow { hashes.as_bytes() } else { text.as_bytes() };
    let missing = if picture.roman { 0 } else { picture.whole.saturating_sub(whole) };
    let mut writer = Writer::new(picture, digits, number.is_negative, missing);
    for part in &picture.parts {
        writer.part(*part)?;
    }
    if let Some(end) = writer.ends_at {
        writer.out.truncate(end);
    }
    Ok(writer.out)
}

impl<'p> Writer<'p> {
    fn new(
        picture: &'p Picture,
        digits: &'p [u8],
        is_negative: bool,
        missing: usize,
    ) -> Writer<'p> {
        let mut sign = picture.sign;
        if sign == Some(Anchored::Before) && picture.whole == picture.digits_before_sign {
            sign = Some(Anchored::Behind);
        }
        let has_own_sign = picture.has_plus || picture.has_minus;
        let sign_is_done = if has_own_sign {
            picture.has_minus
        } else {
            !is_negative && picture.fill && picture.sign.is_none()
        };
        let last_relevant = (picture.fill && picture.has_point)
            .then(|| last_relevant(digits, picture.zero_end.checked_sub(missing)))
            .flatten();
        let more = usize::from(!sign_is_done && missing == 0);
        Writer {
            picture,
            digits,
            is_negative,
            missing,
            used: 0,
            position: 0,
            last_relevant,
            sign_is_done,
            in_number: false,
            sign,
            brackets: picture.brackets && (is_negative || !picture.fill),
            count: (picture.whole + picture.fraction + more).saturating_sub(1),
            out: String::new(),
            ends_at: None,
        }
    }

    fn part(&mut self, part: Part) -> SqlResult<()> {
        let fill = self.picture.fill;
        match part {
            Part::Digit | Part::Zero | Part::Point => self.digit(part == Part::Zero),
            Part::Comma | Part::Group if self.in_number => self.out.push(','),
            Part::Comma | Part::Group if fill => {}
            Part::Comma | Part::Group | Part::Currency => self.out.push(' '),
            Part::Minus if self.is_negative => self.out.push('-'),
            Part::Plus if !self.is_negative => self.out.push('+'),
            Part::Minus | Part::Plus if fill => {}
            Part::Minus | Part::Plus => self.out.push(' '),
            Part::Sign => self.out.push(if self.is_negative { '-' } else { '+' }),
            Part::Roman(is_upper) => self.roman(is_upper),
            Part::Ordinal(is_upper) => {
                let is_plain = !self.picture.roman
                    && !self.picture.has_point
                    && !self.is_negative
                    && self.digits.first() != Some(&b'#');
                if is_plain {
                    let case = if is_upper { Case::Upper } else { Case::Lower };
                    let text = String::from_utf8_lossy(self.digits);
                    self.out.push_str(ordinal_suffix(&text, case)?);
                }
            }
            Part::Global => {}
            Part::Text(c) => self.out.push(c),
        }
        Ok(())
    }

    fn roman(&mut self, is_upper: bool) {
        let text = String::from_utf8_lossy(self.digits);
        let text = if is_upper { text.into_owned() } else { text.to_lowercase() };
        let width = if self.picture.fill { 0 } else { 15 };
        self.out.push_str(&format!("{text:>width$}"));
    }

    /// Returns whether the next digit is a leading zero that a template such as `9.9` does not
    /// show.
    fn is_at_hidden_zero(&self) -> bool {
        self.picture.zero_start.is_none()
            && self.used == 0
            && self.digits.first() == Some(&b'0')
            && self.picture.fraction != 0
    }

    fn point_is_last(&self) -> bool {
        self.last_relevant.is_some_and(|at| self.digits.get(at) == Some(&b'.'))
    }

    /// Returns whether the template requires leading zeros at the current position.
    fn has_zeros_from_here(&self) -> bool {
        self.picture.zero_start.is_some_and(|start| start - 1 <= self.position)
    }

    fn digit(&mut self, is_zero: bool) {
        if self.picture.roman {
            return;
        }
        self.in_number = false;
        let begins = self.position >= self.missing
            || self.picture.zero_start.is_some_and(|start| start - 1 == self.position);
        if !self.sign_is_done && begins && (!self.is_at_hidden_zero() || self.point_is_last()) {
            self.opening_sign();
        }
        if self.position < self.missing {
            if self.has_zeros_from_here() {
                self.out.push('0');
                self.in_number = true;
            } else if !self.picture.fill {
                self.out.push(' ');
            }
        } else {
            self.own_digit(is_zero);
        }
        let extra = usize::from(self.missing > 0) + usize::from(self.picture.has_point);
        let mut end = self.count + extra;
        if self.last_relevant == Some(self.used) {
            end = self.position;
        }
        if self.position + 1 == end {
            self.closing_sign();
        }
        self.position += 1;
    }

    fn own_digit(&mut self, is_zero: bool) {
        let is_left_out = self.last_relevant.is_some_and(|last| self.used > last) && !is_zero;
        let Some(digit) = self.digits.get(self.used).copied() else {
            if !is_left_out {
                self.ends_at.get_or_insert(self.out.len());
            }
            return;
        };
        if digit == b'.' {
            if !self.point_is_last() || self.picture.fill {
                self.out.push('.');
            }
        } else if is_left_out {
            // `FM` omits this trailing zero.
        } else if self.is_at_hidden_zero() {
            if !self.picture.fill {
                self.out.push(' ');
            } else if self.point_is_last() {
                self.out.push('0');
            }
        } else {
            self.out.push(char::from(digit));
            self.in_number = true;
        }
        self.used += 1;
    }

    fn opening_sign(&mut self) {
        if self.picture.sign.is_some() {
            if self.sign == Some(Anchored::Before) {
                self.out.push(if self.is_negative { '-' } else { '+' });
                self.sign_is_done = true;
            }
            return;
        }
        let shown = match (self.is_negative, self.brackets) {
            (true, true) => Some('<'),
            (true, false) => Some('-'),
            (false, true) => Some(' '),
            (false, false) => Some(' ').filter(|_| !self.picture.fill),
        };
        self.out.extend(shown);
        self.sign_is_done = true;
    }

    fn closing_sign(&mut self) {
        if self.sign_is_done && self.brackets {
            self.out.push(if self.is_negative { '>' } else { ' ' });
        } else if self.sign == Some(Anchored::Behind) {
            self.out.push(if self.is_negative { '-' } else { '+' });
        }
    }
}

/// Returns the index of the last nonzero fractional digit, or of the decimal point if there is
/// none. Zeros that the template requires count as significant. Returns `None` without a decimal
/// point.
fn last_relevant(digits: &[u8], zero_end: Option<usize>) -> Option<usize> {
    let point = digits.iter().position(|b| *b == b'.')?;
    let last = digits.iter().rposition(|b| *b != b'0').unwrap_or(point).max(point);
    let asked = zero_end.filter(|end| *end > 0).map_or(0, |end| end.min(digits.len() - 1));
    Some(last.max(asked))
}

/// Returns `number` in Roman numerals, or `#` characters if it is not between 1 and 3999.
pub fn roman(number: Option<i64>) -> String {
    const NUMERALS: [(i64, &str); 13] = [
        (1000, "M"),
        (900, "CM"),
        (500, "D"),
        (400, "CD"),
        (100, "C"),
        (90, "XC"),
        (50, "L"),
        (40, "XL"),
        (10, "X"),
        (9, "IX"),
        (5, "V"),
        (4, "IV"),
        (1, "I"),
    ];
    let Some(mut rest) = number.filter(|number| (1..4000).contains(number)) else {
        return "#".repeat(15);
    };
    let mut text = String::new();
    for (value, numeral) in NUMERALS {
        while rest >= value {
            text.push_str(numeral);
            rest -= value;
        }
    }
    text
}
