//! Formatting of numbers for `to_char`.

use basalt_base::SqlResult;

use super::date_pattern::LetterCase;
use super::number_pattern::{NumberFormat, NumberToken, SignPosition};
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
struct NumberWriter<'p> {
    format: &'p NumberFormat,
    digits: &'p [u8],
    is_negative: bool,
    leading_padding: usize,
    /// The number of digits written or skipped so far.
    used: usize,
    position: usize,
    /// The index of the last significant digit. `FM` omits the zeros after it.
    last_relevant: Option<usize>,
    sign_written: bool,
    /// Whether the previous position produced a digit, in which case a group separator is written.
    in_number: bool,
    sign: Option<SignPosition>,
    brackets: bool,
    /// The position after which a trailing sign is written.
    count: usize,
    out: String,
    /// The output length at which the template first ran past the last digit. PostgreSQL truncates
    /// the output there.
    truncate_at: Option<usize>,
}

/// Formats `number` according to the template. A number with too many integer digits is shown as
/// `#` characters.
pub fn write(format: &NumberFormat, number: &Digits) -> SqlResult<String> {
    let text = number.text.as_str();
    let whole = text.find('.').unwrap_or(text.len());
    let is_overflow = whole > format.integer_digits && !format.roman;
    let hashes = format!("{}.{}", "#".repeat(format.integer_digits), "#".repeat(format.fraction));
    let digits = if is_overflow { hashes.as_bytes() } else { text.as_bytes() };
    let leading_padding =
        if format.roman { 0 } else { format.integer_digits.saturating_sub(whole) };
    let mut writer = NumberWriter::new(format, digits, number.is_negative, leading_padding);
    for part in &format.parts {
        writer.part(*part)?;
    }
    if let Some(end) = writer.truncate_at {
        writer.out.truncate(end);
    }
    Ok(writer.out)
}

impl<'p> NumberWriter<'p> {
    fn new(
        format: &'p NumberFormat,
        digits: &'p [u8],
        is_negative: bool,
        leading_padding: usize,
    ) -> NumberWriter<'p> {
        let mut sign = format.sign;
        if sign == Some(SignPosition::Before) && format.integer_digits == format.digits_before_sign
        {
            sign = Some(SignPosition::After);
        }
        let has_own_sign = format.has_plus || format.has_minus;
        let sign_written = if has_own_sign {
            format.has_minus
        } else {
            !is_negative && format.fill_mode && format.sign.is_none()
        };
        let last_relevant = (format.fill_mode && format.has_point)
            .then(|| last_relevant(digits, format.zero_end.checked_sub(leading_padding)))
            .flatten();
        let more = usize::from(!sign_written && leading_padding == 0);
        NumberWriter {
            format,
            digits,
            is_negative,
            leading_padding,
            used: 0,
            position: 0,
            last_relevant,
            sign_written,
            in_number: false,
            sign,
            brackets: format.brackets && (is_negative || !format.fill_mode),
            count: (format.integer_digits + format.fraction + more).saturating_sub(1),
            out: String::new(),
            truncate_at: None,
        }
    }

    fn part(&mut self, part: NumberToken) -> SqlResult<()> {
        let fill = self.format.fill_mode;
        match part {
            NumberToken::Digit | NumberToken::Zero | NumberToken::Point => {
                self.digit(part == NumberToken::Zero)
            }
            NumberToken::Comma | NumberToken::Group if self.in_number => self.out.push(','),
            NumberToken::Comma | NumberToken::Group if fill => {}
            NumberToken::Currency if self.format.has_dollar_sign => self.out.push('$'),
            NumberToken::Comma | NumberToken::Group | NumberToken::Currency => self.out.push(' '),
            NumberToken::Minus if self.is_negative => self.out.push('-'),
            NumberToken::Plus if !self.is_negative => self.out.push('+'),
            NumberToken::Minus | NumberToken::Plus if fill => {}
            NumberToken::Minus | NumberToken::Plus => self.out.push(' '),
            NumberToken::Sign => self.out.push(if self.is_negative { '-' } else { '+' }),
            NumberToken::Roman(is_upper) => self.roman(is_upper),
            NumberToken::Ordinal(is_upper) => {
                let is_plain = !self.format.roman
                    && !self.format.has_point
                    && !self.is_negative
                    && self.digits.first() != Some(&b'#');
                if is_plain {
                    let case = if is_upper { LetterCase::Upper } else { LetterCase::Lower };
                    let text = String::from_utf8_lossy(self.digits);
                    self.out.push_str(ordinal_suffix(&text, case)?);
                }
            }
            NumberToken::Global => {}
            NumberToken::Text(c) => self.out.push(c),
        }
        Ok(())
    }

    fn roman(&mut self, is_upper: bool) {
        let text = String::from_utf8_lossy(self.digits);
        let text = if is_upper { text.into_owned() } else { text.to_lowercase() };
        let width = if self.format.fill_mode { 0 } else { 15 };
        self.out.push_str(&format!("{text:>width$}"));
    }

    /// Returns whether the next digit is a leading zero that a template such as `9.9` does not
    /// show.
    fn is_at_hidden_zero(&self) -> bool {
        self.format.zero_start.is_none()
            && self.used == 0
            && self.digits.first() == Some(&b'0')
            && self.format.fraction != 0
    }

    fn point_is_last(&self) -> bool {
        self.last_relevant.is_some_and(|at| self.digits.get(at) == Some(&b'.'))
    }

    /// Returns whether the template requires leading zeros at the current position.
    fn has_zeros_from_here(&self) -> bool {
        self.format.zero_start.is_some_and(|start| start - 1 <= self.position)
    }

    fn digit(&mut self, is_zero: bool) {
        if self.format.roman {
            return;
        }
        self.in_number = false;
        let begins = self.position >= self.leading_padding
            || self.format.zero_start.is_some_and(|start| start - 1 == self.position);
        if !self.sign_written && begins && (!self.is_at_hidden_zero() || self.point_is_last()) {
            self.opening_sign();
        }
        if self.position < self.leading_padding {
            if self.has_zeros_from_here() {
                self.out.push('0');
                self.in_number = true;
            } else if !self.format.fill_mode {
                self.out.push(' ');
            }
        } else {
            self.write_value_digit(is_zero);
        }
        let extra = usize::from(self.leading_padding > 0) + usize::from(self.format.has_point);
        let mut end = self.count + extra;
        if self.last_relevant == Some(self.used) {
            end = self.position;
        }
        if self.position + 1 == end {
            self.closing_sign();
        }
        self.position += 1;
    }

    fn write_value_digit(&mut self, is_zero: bool) {
        let is_omitted = self.last_relevant.is_some_and(|last| self.used > last) && !is_zero;
        let Some(digit) = self.digits.get(self.used).copied() else {
            if !is_omitted {
                self.truncate_at.get_or_insert(self.out.len());
            }
            return;
        };
        if digit == b'.' {
            if !self.point_is_last() || self.format.fill_mode {
                self.out.push('.');
            }
        } else if is_omitted {
            // `FM` omits this trailing zero.
        } else if self.is_at_hidden_zero() {
            if !self.format.fill_mode {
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
        if self.format.sign.is_some() {
            if self.sign == Some(SignPosition::Before) {
                self.out.push(if self.is_negative { '-' } else { '+' });
                self.sign_written = true;
            }
            return;
        }
        let sign_char = match (self.is_negative, self.brackets) {
            (true, true) => Some('<'),
            (true, false) => Some('-'),
            (false, true) => Some(' '),
            (false, false) => (!self.format.fill_mode).then_some(' '),
        };
        self.out.extend(sign_char);
        self.sign_written = true;
    }

    fn closing_sign(&mut self) {
        if self.sign_written && self.brackets {
            self.out.push(if self.is_negative { '>' } else { ' ' });
        } else if self.sign == Some(SignPosition::After) {
            self.out.push(if self.is_negative { '-' } else { '+' });
        }
    }
}

/// Returns the index in `digits` of the last nonzero fractional digit, or of the decimal point if
/// there is none. The index is extended to `zero_end`, the position of the last zero that the
/// template requires. Returns `None` if `digits` has no decimal point.
fn last_relevant(digits: &[u8], zero_end: Option<usize>) -> Option<usize> {
    let point = digits.iter().position(|b| *b == b'.')?;
    let last = digits.iter().rposition(|b| *b != b'0').unwrap_or(point).max(point);
    let required = zero_end.filter(|end| *end > 0).map_or(0, |end| end.min(digits.len() - 1));
    Some(last.max(required))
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
