//! The key bounds that a condition implies but that do not replace it, so that it remains a filter.
//!
//! They come from the fixed prefix of a pattern, and from a comparison with a value of another type.

use basalt_types::datetime::zone::TimeZone;
use basalt_types::datetime::{self, DAY_MICROS, SECOND_MICROS};
use basalt_types::{Datum, SqlType};

/// The language of a pattern.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternSyntax {
    #[default]
    Like,
    ILike,
    Regex,
    /// The argument of `starts_with`.
    Literal,
    /// The network on the right of `<<` or `<<=`.
    Subnet,
}

impl PatternSyntax {
    /// Returns the syntax of the second argument of the function with this `name`, if that is a
    /// pattern for the first.
    pub fn of_function(name: &str) -> Option<PatternSyntax> {
        match name {
            "textregexeq" => Some(PatternSyntax::Regex),
            "starts_with" => Some(PatternSyntax::Literal),
            "network_sub" | "network_subeq" => Some(PatternSyntax::Subnet),
            _ => None,
        }
    }

    /// Returns the bounds `abc` and `abd` of the values that match a `pattern` such as `abc%`. The
    /// upper bound is exclusive, and `None` if there is none. The lower one is NULL if `pattern` is.
    pub fn bounds(self, pattern: &Datum) -> (Datum, Option<Datum>) {
        let prefix = match (self, pattern) {
            (PatternSyntax::Subnet, Datum::Bytea(network)) => return subnet_bounds(network),
            (PatternSyntax::Like, Datum::Text(pattern)) => like_prefix(pattern).collect(),
            (PatternSyntax::ILike, Datum::Text(pattern)) => like_prefix(pattern)
                .take_while(|c| c.is_ascii() && !c.is_ascii_alphabetic())
                .collect(),
            (PatternSyntax::Regex, Datum::Text(pattern)) => regex_prefix(pattern),
            (PatternSyntax::Literal, Datum::Text(pattern)) => pattern.to_string(),
            _ => return (Datum::Null, None),
        };
        let end = prefix.char_indices().rev().find_map(|(at, last)| {
            Some(format!("{}{}", &prefix[..at], char::from_u32(u32::from(last) + 1)?))
        });
        (Datum::text(prefix), end.map(Datum::text))
    }
}

fn like_prefix(pattern: &str) -> impl Iterator<Item = char> {
    let mut characters = pattern.chars();
    std::iter::from_fn(move || match characters.next()? {
        '%' | '_' => None,
        '\\' => characters.next(),
        literal => Some(literal),
    })
}

fn regex_prefix(pattern: &str) -> String {
    let body = pattern.strip_prefix('^').filter(|body| !body.contains('|')).unwrap_or_default();
    // `SIMILAR TO` encloses its whole pattern in a group.
    let group = body.strip_prefix("(?:").and_then(|rest| rest.strip_suffix(")$"));
    let mut characters = group.filter(|group| !group.contains(')')).unwrap_or(body).chars();
    let mut prefix = String::new();
    loop {
        match characters.next() {
            Some('\\') => match characters.next().filter(char::is_ascii_punctuation) {
                Some(literal) => prefix.push(literal),
                None => return prefix,
            },
            // A quantifier, which may follow a comment, makes the last character optional.
            Some('*' | '?' | '{' | '(') => {
                prefix.pop();
                return prefix;
            }
            None | Some('.' | '[' | '+' | '^' | '$' | ')') => return prefix,
            Some(literal) => prefix.push(literal),
        }
    }
}

/// Returns the bounds of the addresses in `network`, all in their [stored
/// encoding](basalt_types::inet::Inet::to_bytes).
fn subnet_bounds(network: &[u8]) -> (Datum, Option<Datum>) {
    let (start, rest) = network.split_at(network.len() / 2);
    let (mut end, prefix_bits) = (start.to_vec(), rest.first().copied().unwrap_or(0));
    for bit in 8 + usize::from(prefix_bits)..8 * start.len() {
        end[bit / 8] |= 0x80 >> (bit % 8);
    }
    end.push(u8::MAX);
    (Datum::Bytea(start.into()), Some(Datum::Bytea(end.into())))
}

/// Returns whether a value of type `value` can bound a key of the other type `column` after
/// [rounding](rounded).
pub fn needs_rounding(column: SqlType, value: SqlType) -> bool {
    let is_time = |ty| matches!(ty, SqlType::Date | SqlType::Timestamp | SqlType::TimestampTz);
    let is_float = |ty| matches!(ty, SqlType::Float4 | SqlType::Float8);
    column != value && (is_time(column) && is_time(value) || is_float(column) && is_float(value))
}

/// Converts `value` from the type `from` to a lower and an upper bound of type `to`. In `zone`, keys
/// below the former are less than `value`, and keys above the latter are greater.
pub fn rounded(value: &Datum, from: SqlType, to: SqlType, zone: &TimeZone) -> [Datum; 2] {
    const ALL: [i64; 2] = [datetime::TIMESTAMP_NEG_INFINITY, datetime::TIMESTAMP_INFINITY];
    let micros = match *value {
        Datum::Float4(value) => return [f64::from(value); 2].map(Datum::Float8),
        Datum::Float8(value) => return [value as f32; 2].map(Datum::Float4),
        Datum::Date(days) => datetime::date_to_timestamp(days).ok(),
        Datum::Timestamp(micros) => Some(micros),
        _ => return [Datum::Null, Datum::Null],
    };
    let sign = i64::from(from == SqlType::TimestampTz) - i64::from(to == SqlType::TimestampTz);
    let bounds = micros.map_or(ALL, |micros| {
        if datetime::is_infinite(micros) {
            return [micros; 2];
        }
        // Near a change of the clocks, the offset on either side of it can apply.
        let mut shifted = [-2, 0, 2].map(|days| {
            let seconds = zone.seconds_at(micros.saturating_add(days * DAY_MICROS));
            micros.saturating_add(sign * i64::from(seconds) * SECOND_MICROS)
        });
        shifted.sort_unstable();
        [shifted[0], shifted[2]]
    });
    match to {
        SqlType::Date => bounds.map(|micros| Datum::Date(datetime::timestamp_to_date(micros))),
        _ => bounds.map(Datum::Timestamp),
    }
}
