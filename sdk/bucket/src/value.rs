//! The values of distribution key columns and the bytes that are hashed for them.
//!
//! Source: the MessagePack specification and Tarantool's extension types.

const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const EXTENSION_DECIMAL: u8 = 1;
const EXTENSION_UUID: u8 = 2;
const EXTENSION_DATETIME: u8 = 4;
/// The bits that stand for every NaN.
const CANONICAL_NAN: u64 = 0x7ff8_0000_0000_0000;
/// The number of seconds from 1970-01-01 to PostgreSQL's epoch, 2000-01-01.
const POSTGRES_EPOCH_SECONDS: i64 = 946_684_800;

/// The value of one column of a distribution key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum KeyValue<'a> {
    /// NULL, of any type.
    Null,
    Boolean(bool),
    /// A `smallint`, `integer` or `bigint`. The width does not affect the bucket.
    Integer(i64),
    /// A `double precision` or a widened `real`. Also stands for a `numeric` that is not finite.
    Double(f64),
    /// A finite `numeric`.
    Decimal(Decimal<'a>),
    /// A `text`, `varchar` or `name`, or a `char(n)` without its trailing spaces.
    Text(&'a str),
    Uuid([u8; 16]),
    /// A `timestamptz`.
    Timestamp {
        /// Whole seconds since 1970-01-01 00:00 UTC, rounded toward negative infinity.
        unix_seconds: i64,
        /// The rest, below one billion. The server stores only whole microseconds.
        nanoseconds: u32,
    },
    /// Bytes that are hashed as they are, for a type that has no other variant.
    Encoded(&'a [u8]),
}

impl KeyValue<'_> {
    /// Returns the `timestamptz` that is `micros` microseconds after 2000-01-01 00:00 UTC, which is
    /// how PostgreSQL's binary format represents it.
    pub fn from_postgres_timestamp(micros: i64) -> KeyValue<'static> {
        KeyValue::Timestamp {
            unix_seconds: micros.div_euclid(1_000_000) + POSTGRES_EPOCH_SECONDS,
            nanoseconds: micros.rem_euclid(1_000_000) as u32 * 1_000,
        }
    }

    /// Passes the value's encoding to `out`, in one or more pieces.
    #[inline]
    pub(crate) fn encode(self, out: &mut impl FnMut(&[u8])) {
        match self {
            KeyValue::Null => out(&[NIL]),
            KeyValue::Boolean(value) => out(&[if value { TRUE } else { FALSE }]),
            KeyValue::Integer(value) => encode_signed(value, out),
            KeyValue::Double(value) => encode_double(value, out),
            KeyValue::Decimal(value) => value.encode(out),
            KeyValue::Text(value) => out(value.as_bytes()),
            KeyValue::Uuid(value) => encode_extension(EXTENSION_UUID, &value, out),
            KeyValue::Timestamp { unix_seconds, nanoseconds } => {
                // The last four bytes hold the time zone, which is always UTC.
                let mut payload = [0; 16];
                payload[..8].copy_from_slice(&unix_seconds.to_le_bytes());
                payload[8..12].copy_from_slice(&nanoseconds.to_le_bytes());
                let length = if nanoseconds == 0 { 8 } else { 16 };
                encode_extension(EXTENSION_DATETIME, &payload[..length], out);
            }
            KeyValue::Encoded(bytes) => out(bytes),
        }
    }
}

/// A finite decimal number in canonical form, so that `1.50` and `01.5` are the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal<'a> {
    /// False for zero.
    is_negative: bool,
    /// The digits before the decimal point, without leading zeros.
    integer: &'a str,
    /// The digits after the decimal point, without trailing zeros.
    fraction: &'a str,
}

impl<'a> Decimal<'a> {
    /// Parses plain decimal notation, such as `-12.340`. Returns `None` for any other text,
    /// including an exponent.
    pub fn parse(text: &'a str) -> Option<Decimal<'a>> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (integer, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let mut digits = integer.bytes().chain(fraction.bytes()).peekable();
        if digits.peek().is_none() || !digits.all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let (integer, fraction) = (integer.trim_start_matches('0'), fraction.trim_end_matches('0'));
        let is_zero = integer.is_empty() && fraction.is_empty();
        Some(Decimal { is_negative: text.starts_with('-') && !is_zero, integer, fraction })
    }

    fn encode(self, out: &mut impl FnMut(&[u8])) {
        let digits = self.integer.bytes().chain(self.fraction.bytes()).map(|digit| digit - b'0');
        let mut nibbles: Vec<u8> = digits.skip_while(|digit| *digit == 0).collect();
        // The sign takes the last half byte, so the number of digits must be odd.
        if nibbles.len().is_multiple_of(2) {
            nibbles.insert(0, 0);
        }
        nibbles.push(if self.is_negative { 0xd } else { 0xc });
        let mut payload = Vec::new();
        encode_unsigned(self.fraction.len() as u64, &mut |bytes| payload.extend_from_slice(bytes));
        payload.extend(nibbles.as_chunks().0.iter().map(|[high, low]| high << 4 | low));
        encode_extension(EXTENSION_DECIMAL, &payload, out);
    }
}

/// Encodes the marker and then the low `width` bytes of `value`, in big-endian order.
#[inline]
fn encode_fixed(marker: u8, value: u64, width: usize, out: &mut impl FnMut(&[u8])) {
    out(&[marker]);
    out(&value.to_be_bytes()[8 - width..]);
}

#[inline]
fn encode_unsigned(value: u64, out: &mut impl FnMut(&[u8])) {
    match value {
        0..=0x7f => out(&[value as u8]),
        0x80..=0xff => encode_fixed(0xcc, value, 1, out),
        0x100..=0xffff => encode_fixed(0xcd, value, 2, out),
        0x1_0000..=0xffff_ffff => encode_fixed(0xce, value, 4, out),
        _ => encode_fixed(0xcf, value, 8, out),
    }
}

#[inline]
fn encode_signed(value: i64, out: &mut impl FnMut(&[u8])) {
    match value {
        0.. => encode_unsigned(value as u64, out),
        -0x20..0 => out(&[value as u8]),
        -0x80..-0x20 => encode_fixed(0xd0, value as u64, 1, out),
        -0x8000..-0x80 => encode_fixed(0xd1, value as u64, 2, out),
        -0x8000_0000..-0x8000 => encode_fixed(0xd2, value as u64, 4, out),
        _ => encode_fixed(0xd3, value as u64, 8, out),
    }
}

fn encode_double(value: f64, out: &mut impl FnMut(&[u8])) {
    const TWO_TO_THE_63: f64 = (1u64 << 63) as f64;
    let is_integral = value.fract() == 0.0;
    if is_integral && (0.0..2.0 * TWO_TO_THE_63).contains(&value) {
        encode_unsigned(value as u64, out);
    } else if is_integral && (-TWO_TO_THE_63..0.0).contains(&value) {
        encode_signed(value as i64, out);
    } else {
        // Unlike in MessagePack, no marker precedes the bytes.
        out(&if value.is_nan() { CANONICAL_NAN } else { value.to_bits() }.to_be_bytes());
    }
}

fn encode_extension(extension: u8, payload: &[u8], out: &mut impl FnMut(&[u8])) {
    match payload.len() as u64 {
        length @ (1 | 2 | 4 | 8 | 16) => out(&[0xd4 + length.ilog2() as u8]),
        length @ ..=0xff => encode_fixed(0xc7, length, 1, out),
        length @ ..=0xffff => encode_fixed(0xc8, length, 2, out),
        length => encode_fixed(0xc9, length, 4, out),
    }
    out(&[extension]);
    out(payload);
}
