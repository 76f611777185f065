//! The `money` type: a 64-bit number of cents, formatted as in the `C` locale.
//!
//! A value is held as eight big-endian bytes with the sign bit inverted, which sort by amount.

use basalt_base::{SqlError, SqlResult, SqlState};

use crate::Datum;
use crate::byte_codec::{ByteCodec, fixed};
use crate::text_format::invalid_syntax;

pub(crate) static CODEC: ByteCodec = ByteCodec {
    parse: |text| Ok(pack(parse(text)?).into()),
    format: |bytes| cents(bytes).map(format),
    receive: |bytes| Ok(pack(i64::from_be_bytes(fixed(bytes)?)).into()),
    send: |bytes, out| cents(bytes).map(|cents| out.extend(cents.to_be_bytes())),
};

fn pack(cents: i64) -> [u8; 8] {
    (cents ^ i64::MIN).to_be_bytes()
}

/// Returns the amount in the bytes of a value.
pub fn cents(bytes: &[u8]) -> SqlResult<i64> {
    Ok(i64::from_be_bytes(fixed(bytes)?) ^ i64::MIN)
}

/// Returns the value for an amount. Errors: 22003 for `None`, which stands for an overflow.
pub fn to_datum(cents: Option<i64>) -> SqlResult<Datum> {
    let cents = cents.ok_or_else(|| crate::numeric::out_of_range("money"))?;
    Ok(Datum::Bytea(pack(cents).into()))
}

fn format(cents: i64) -> String {
    let mut text = String::from(if cents < 0 { "-$" } else { "$" });
    let dollars = (cents.unsigned_abs() / 100).to_string();
    for (at, digit) in dollars.char_indices() {
        text.extend((at > 0 && (dollars.len() - at).is_multiple_of(3)).then_some(','));
        text.push(digit);
    }
    format!("{text}.{:02}", cents.unsigned_abs() % 100)
}

/// Parses an amount such as `$1,234.50`, `-12` or `(12.345)`, and rounds it to cents.
fn parse(text: &str) -> SqlResult<i64> {
    fn skip_symbol(text: &str) -> &str {
        let text = text.trim_ascii_start();
        text.strip_prefix('$').unwrap_or(text).trim_ascii_start()
    }
    let signed = skip_symbol(text);
    let number = skip_symbol(signed.strip_prefix(['-', '(', '+']).unwrap_or(signed));
    let is_digit = |c: char| c.is_ascii_digit() || c == ',';
    let rest = number.trim_start_matches(is_digit);
    let whole = &number[..number.len() - rest.len()];
    let fraction = rest.strip_prefix('.').unwrap_or("");
    let suffix = rest.strip_prefix('.').map_or(rest, |rest| rest.trim_start_matches(is_digit));
    let fraction = &fraction[..fraction.len().saturating_sub(suffix.len())];
    if !suffix.chars().all(|c| c.is_ascii_whitespace() || matches!(c, ')' | '-' | '+' | '$')) {
        return Err(invalid_syntax("money", text));
    }
    let digits = whole.chars().filter_map(|c| c.to_digit(10));
    let decimals = fraction.chars().filter_map(|c| c.to_digit(10)).chain([0; 3]).take(3);
    let append = |sum: i128, digit: u32| sum.checked_mul(10)?.checked_add(digit.into());
    let is_negative = signed.starts_with(['-', '(']) || suffix.contains('-');
    let cents = digits.chain(decimals).try_fold(0, append).and_then(|mills| {
        let cents = mills.checked_add(5)? / 10;
        i64::try_from(if is_negative { -cents } else { cents }).ok()
    });
    cents.ok_or_else(|| {
        let message = format!("value \"{text}\" is out of range for type money");
        SqlError::new(SqlState::NumericValueOutOfRange, message)
    })
}
