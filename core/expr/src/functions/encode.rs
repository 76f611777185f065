//! String encoding functions: character codes, quoting, hexadecimal, base64, character set
//! conversion and digests.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_types::{Datum, SqlType, binary_format, quote_identifier, quote_literal, text_format};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use super::{bytes, check_length, integer, invalid_parameter, text};
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
const BYTEA: SqlType = SqlType::Bytea;
const INT4: SqlType = SqlType::Int4;
const INT8: SqlType = SqlType::Int8;

/// The OID of `boolout`, which formats a boolean as `t` or `f` for functions such as `concat`.
pub(crate) const BOOL_OUTPUT: u32 = 1243;

/// The input bytes per line of base64 output, which is 76 characters long.
const LINE_BYTES: usize = 57;

pub(super) static ROWS: &[Function] = &[
    row(1620, "ascii", &[TEXT], INT4, |a, _| {
        Ok(Datum::Int4(text(a, 0)?.chars().next().map_or(0, |c| c as i32)))
    }),
    row(1621, "chr", &[INT4], TEXT, |a, _| chr(integer(a, 0)?)),
    row(2089, "to_hex", &[INT4], TEXT, |a, _| {
        Ok(Datum::text(format!("{:x}", integer(a, 0)? as i32)))
    }),
    row(2090, "to_hex", &[INT8], TEXT, |a, _| Ok(Datum::text(format!("{:x}", integer(a, 0)?)))),
    row(3334, "pg_size_pretty", &[INT8], TEXT, |a, _| Ok(Datum::text(size_pretty(integer(a, 0)?)))),
    row(3166, "pg_size_pretty", &[SqlType::Numeric], TEXT, |a, _| numeric_size_pretty(&a[0])),
    row(1282, "quote_ident", &[TEXT], TEXT, |a, _| Ok(Datum::text(quote_identifier(text(a, 0)?)))),
    row(1283, "quote_literal", &[TEXT], TEXT, |a, _| Ok(Datum::text(quote_literal(text(a, 0)?)))),
    row(1289, "quote_nullable", &[TEXT], TEXT, |a, _| match &a[0] {
        Datum::Null => Ok(Datum::text("NULL")),
        _ => Ok(Datum::text(quote_literal(text(a, 0)?))),
    })
    .non_strict(),
    row(1946, "encode", &[BYTEA, TEXT], TEXT, |a, _| encode(bytes(a, 0)?, text(a, 1)?)),
    row(1947, "decode", &[TEXT, TEXT], BYTEA, |a, _| decode(text(a, 0)?, text(a, 1)?)),
    row(1714, "convert_from", &[BYTEA, SqlType::Name], TEXT, |a, _| {
        convert_from(bytes(a, 0)?, text(a, 1)?)
    }),
    row(1717, "convert_to", &[TEXT, SqlType::Name], BYTEA, |a, _| {
        convert_to(text(a, 0)?, text(a, 1)?)
    }),
    row(1813, "convert", &[BYTEA, SqlType::Name, SqlType::Name], BYTEA, |a, _| {
        let decoded = [convert_from(bytes(a, 0)?, text(a, 1)?)?];
        convert_to(text(&decoded, 0)?, text(a, 2)?)
    }),
    row(2311, "md5", &[TEXT], TEXT, |a, _| Ok(md5(text(a, 0)?.as_bytes()))),
    row(2321, "md5", &[BYTEA], TEXT, |a, _| Ok(md5(bytes(a, 0)?))),
    row(3419, "sha224", &[BYTEA], BYTEA, |a, _| Ok(digest::<Sha224>(bytes(a, 0)?))),
    row(3420, "sha256", &[BYTEA], BYTEA, |a, _| Ok(digest::<Sha256>(bytes(a, 0)?))),
    row(3421, "sha384", &[BYTEA], BYTEA, |a, _| Ok(digest::<Sha384>(bytes(a, 0)?))),
    row(3422, "sha512", &[BYTEA], BYTEA, |a, _| Ok(digest::<Sha512>(bytes(a, 0)?))),
    row(721, "get_byte", &[BYTEA, INT4], INT4, |a, _| {
        let (bytes, at) = (bytes(a, 0)?, integer(a, 1)?);
        Ok(Datum::Int4(bytes[checked_index(at, bytes.len())?].into()))
    }),
    row(722, "set_byte", &[BYTEA, INT4, INT4], BYTEA, |a, _| {
        let mut changed = bytes(a, 0)?.to_vec();
        let at = checked_index(integer(a, 1)?, changed.len())?;
        changed[at] = integer(a, 2)? as u8;
        Ok(Datum::Bytea(changed.into()))
    }),
    row(723, "get_bit", &[BYTEA, SqlType::Int8], INT4, |a, _| {
        let (bytes, at) = (bytes(a, 0)?, integer(a, 1)?);
        let at = checked_index(at, bytes.len() * 8)?;
        Ok(Datum::Int4((bytes[at / 8] >> (at % 8) & 1).into()))
    }),
    row(724, "set_bit", &[BYTEA, SqlType::Int8, INT4], BYTEA, |a, _| {
        let mut changed = bytes(a, 0)?.to_vec();
        let at = checked_index(integer(a, 1)?, changed.len() * 8)?;
        let bit = match integer(a, 2)? {
            bit @ (0 | 1) => bit as u8,
            _ => return Err(invalid_parameter("new bit must be 0 or 1")),
        };
        changed[at / 8] = changed[at / 8] & !(1 << (at % 8)) | bit << (at % 8);
        Ok(Datum::Bytea(changed.into()))
    }),
    row(6163, "bit_count", &[BYTEA], SqlType::Int8, |a, _| {
        Ok(Datum::Int8(bytes(a, 0)?.iter().map(|byte| i64::from(byte.count_ones())).sum()))
    }),
    row(BOOL_OUTPUT, "boolout", &[SqlType::Bool], TEXT, |a, _| {
        Ok(Datum::text(text_format::to_string(SqlType::Bool, &a[0])))
    }),
];

fn digest<D: Digest>(bytes: &[u8]) -> Datum {
    Datum::Bytea(hash::<D>(bytes).into())
}

/// Returns the digest of `bytes`, with a preemption point after each kilobyte.
pub(super) fn hash<D: Digest>(bytes: &[u8]) -> Vec<u8> {
    let mut hasher = D::new();
    bytes.chunks(1_024).charging(2_048).for_each(|chunk| hasher.update(chunk));
    hasher.finalize().to_vec()
}

/// Returns the 0-based index `at` as a `usize`. Fails with 2202E unless it is in `0..length`.
fn checked_index(at: i64, length: usize) -> SqlResult<usize> {
    usize::try_from(at).ok().filter(|at| *at < length).ok_or_else(|| {
        let message = format!("index {at} out of valid range, 0..{}", length as i64 - 1);
        SqlError::new(SqlState::ArraySubscriptError, message)
    })
}

/// Returns the MD5 digest as 32 hexadecimal digits.
fn md5(bytes: &[u8]) -> Datum {
    let digest = hash::<md5::Md5>(bytes);
    Datum::text(digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

/// The character encodings that the `convert` functions support.
enum Encoding {
    Utf8,
    Latin1,
}

impl Encoding {
    fn from_name(name: &str) -> SqlResult<Encoding> {
        let letters = name.chars().charging(4).filter(char::is_ascii_alphanumeric);
        match letters.collect::<String>().to_ascii_lowercase().as_str() {
            "utf8" | "unicode" => Ok(Encoding::Utf8),
            "latin1" | "iso88591" => Ok(Encoding::Latin1),
            _ => Err(SqlError::unsupported(format_args!("encoding \"{name}\""))),
        }
    }
}

fn convert_from(bytes: &[u8], encoding: &str) -> SqlResult<Datum> {
    let text = match Encoding::from_name(encoding)? {
        Encoding::Utf8 => binary_format::decode_text(bytes)?.to_owned(),
        Encoding::Latin1 => bytes.iter().charging(4).map(|byte| char::from(*byte)).collect(),
    };
    Ok(Datum::text(text))
}

fn convert_to(text: &str, encoding: &str) -> SqlResult<Datum> {
    let untranslatable = |c: char| {
        let bytes =
            c.encode_utf8(&mut [0; 4]).bytes().map(|b| format!("0x{b:02x}")).collect::<Vec<_>>();
        let message = format!(
            "character with byte sequence {} in encoding \"UTF8\" has no equivalent in encoding \"LATIN1\"",
            bytes.join(" ")
        );
        SqlError::new(SqlState::UntranslatableCharacter, message)
    };
    let bytes: Vec<u8> = match Encoding::from_name(encoding)? {
        Encoding::Utf8 => text.as_bytes().to_vec(),
        Encoding::Latin1 => {
            let byte = |c: char| u8::try_from(u32::from(c)).map_err(|_| untranslatable(c));
            text.chars().charging(4).map(byte).collect::<SqlResult<_>>()?
        }
    };
    Ok(Datum::Bytea(bytes.into()))
}

fn chr(code: i64) -> SqlResult<Datum> {
    let limit_error = |message: &str| Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
    if code < 0 {
        return Err(invalid_parameter("character number must be positive"));
    }
    if code == 0 {
        return limit_error("null character not permitted");
    }
    match u32::try_from(code).ok().and_then(char::from_u32) {
        Some(c) => Ok(Datum::text(c.to_string())),
        None => limit_error(&format!("requested character not valid for encoding: {code}")),
    }
}

/// Formats a byte count like `20 MB`, rounded in the smallest unit that keeps the number below
/// 10,240.
fn size_pretty(bytes: i64) -> String {
    if bytes.unsigned_abs() < 10 * 1_024 {
        return format!("{bytes} bytes");
    }
    // Counting in half units allows rounding to the nearest unit.
    let mut halves = bytes / 512;
    let mut unit = "kB";
    for larger in ["MB", "GB", "TB", "PB"] {
        if halves.unsigned_abs() < 20 * 1_024 - 1 {
            break;
        }
        halves /= 1_024;
        unit = larger;
    }
    format!("{} {unit}", (halves + if halves < 0 { -1 } else { 1 }) / 2)
}

/// Implements `pg_size_pretty(numeric)`. The fractional part is shown only if the unit is bytes.
fn numeric_size_pretty(bytes: &Datum) -> SqlResult<Datum> {
    let text = text_format::to_string(SqlType::Numeric, bytes);
    let whole = text.split('.').next().unwrap_or("").parse::<i64>();
    let whole = whole.map_err(|_| basalt_types::numeric::out_of_range("bigint"))?;
    if whole.unsigned_abs() < 10 * 1_024 {
        return Ok(Datum::text(format!("{text} bytes")));
    }
    Ok(Datum::text(size_pretty(whole)))
}

fn unknown_encoding(name: &str) -> SqlError {
    invalid_parameter(format!("unrecognized encoding: \"{name}\""))
}

fn encode(value: &[u8], format: &str) -> SqlResult<Datum> {
    let encoded = match format.to_ascii_lowercase().as_str() {
        "hex" => {
            let hex = text_format::to_string(SqlType::Bytea, &Datum::Bytea(value.into()));
            hex.trim_start_matches("\\x").to_owned()
        }
        "base64" => {
            // Lines have 76 characters, as in MIME. Every full line ends with a newline, even the
            // last.
            let line = |bytes: &[u8]| match bytes.len() {
                LINE_BYTES => STANDARD.encode(bytes) + "\n",
                _ => STANDARD.encode(bytes),
            };
            value.chunks(LINE_BYTES).charging(100).map(line).collect()
        }
        "escape" => {
            let mut escaped = String::new();
            for byte in value.iter().charging(20) {
                check_length(escaped.len())?;
                match byte {
                    b'\\' => escaped.push_str("\\\\"),
                    0 | 0x80.. => escaped.push_str(&format!("\\{byte:03o}")),
                    byte => escaped.push(char::from(*byte)),
                }
            }
            escaped
        }
        _ => return Err(unknown_encoding(format)),
    };
    Ok(Datum::text(encoded))
}

fn decode(value: &str, format: &str) -> SqlResult<Datum> {
    match format.to_ascii_lowercase().as_str() {
        "hex" => text_format::parse(SqlType::Bytea, -1, &format!("\\x{value}")),
        "escape" if !value.starts_with("\\x") => text_format::parse(SqlType::Bytea, -1, value),
        "escape" => Err(SqlError::new(
            SqlState::InvalidTextRepresentation,
            "invalid input syntax for type bytea",
        )),
        "base64" => {
            let compact: String =
                value.chars().charging(4).filter(|c| !c.is_ascii_whitespace()).collect();
            match STANDARD.decode(compact) {
                Ok(bytes) => Ok(Datum::Bytea(bytes.into())),
                Err(_) => Err(invalid_parameter("invalid base64 end sequence")),
            }
        }
        _ => Err(unknown_encoding(format)),
    }
}
