//! Client encodings (`client_encoding`). Text is UTF-8 inside the server and is converted at the
//! protocol boundary.
//!
//! Clients that use `UTF8` or `SQL_ASCII` need no conversion. For all others, the strings in an
//! incoming [`Frame`] are converted before it is parsed. Outgoing values are converted one by one
//! as they are written, and other outgoing messages as a whole ([`Encoding::encode_message`]).

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult, SqlState};
use bytes::{BufMut, Bytes, BytesMut};
use encoding_rs::{self as rs, DecoderResult, EncoderResult};

use super::Frame;

/// A client character set encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding {
    name: &'static str,
    conversion: Conversion,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Conversion {
    /// No conversion: the client uses UTF-8, or `SQL_ASCII`, which leaves bytes uninterpreted.
    Identity,
    /// One byte per character, mapped to the first 256 Unicode code points.
    Latin1,
    Table(&'static rs::Encoding),
}

impl Eq for Conversion {}

const fn table(name: &'static str, table: &'static rs::Encoding) -> Encoding {
    Encoding { name, conversion: Conversion::Table(table) }
}

/// The supported encodings under their PostgreSQL names, each with its aliases reduced to lowercase
/// letters and digits.
static ENCODINGS: &[(Encoding, &[&str])] = &[
    (Encoding::UTF8, &["utf8", "unicode"]),
    (Encoding { name: "SQL_ASCII", conversion: Conversion::Identity }, &["sqlascii"]),
    (Encoding { name: "LATIN1", conversion: Conversion::Latin1 }, &["latin1", "iso88591"]),
    (table("LATIN2", &rs::ISO_8859_2_INIT), &["latin2", "iso88592"]),
    (table("LATIN3", &rs::ISO_8859_3_INIT), &["latin3", "iso88593"]),
    (table("LATIN4", &rs::ISO_8859_4_INIT), &["latin4", "iso88594"]),
    (table("LATIN6", &rs::ISO_8859_10_INIT), &["latin6", "iso885910"]),
    (table("LATIN7", &rs::ISO_8859_13_INIT), &["latin7", "iso885913"]),
    (table("LATIN8", &rs::ISO_8859_14_INIT), &["latin8", "iso885914"]),
    (table("LATIN9", &rs::ISO_8859_15_INIT), &["latin9", "iso885915"]),
    (table("LATIN10", &rs::ISO_8859_16_INIT), &["latin10", "iso885916"]),
    (table("ISO_8859_5", &rs::ISO_8859_5_INIT), &["iso88595"]),
    (table("ISO_8859_6", &rs::ISO_8859_6_INIT), &["iso88596"]),
    (table("ISO_8859_7", &rs::ISO_8859_7_INIT), &["iso88597"]),
    (table("ISO_8859_8", &rs::ISO_8859_8_INIT), &["iso88598"]),
    (table("WIN866", &rs::IBM866_INIT), &["win866", "windows866", "alt"]),
    (table("WIN874", &rs::WINDOWS_874_INIT), &["win874", "windows874"]),
    (table("WIN1250", &rs::WINDOWS_1250_INIT), &["win1250", "windows1250"]),
    (table("WIN1251", &rs::WINDOWS_1251_INIT), &["win1251", "windows1251", "win"]),
    (table("WIN1252", &rs::WINDOWS_1252_INIT), &["win1252", "windows1252"]),
    (table("WIN1253", &rs::WINDOWS_1253_INIT), &["win1253", "windows1253"]),
    (table("WIN1254", &rs::WINDOWS_1254_INIT), &["win1254", "windows1254"]),
    (table("WIN1255", &rs::WINDOWS_1255_INIT), &["win1255", "windows1255"]),
    (table("WIN1256", &rs::WINDOWS_1256_INIT), &["win1256", "windows1256"]),
    (table("WIN1257", &rs::WINDOWS_1257_INIT), &["win1257", "windows1257"]),
    (table("WIN1258", &rs::WINDOWS_1258_INIT), &["win1258", "windows1258", "abc", "tcvn", "vscii"]),
    (table("KOI8R", &rs::KOI8_R_INIT), &["koi8r", "koi8"]),
    (table("KOI8U", &rs::KOI8_U_INIT), &["koi8u"]),
    (table("BIG5", &rs::BIG5_INIT), &["big5", "win950", "windows950"]),
    (table("EUC_JP", &rs::EUC_JP_INIT), &["eucjp"]),
    (table("SJIS", &rs::SHIFT_JIS_INIT), &["sjis", "shiftjis", "mskanji", "win932", "windows932"]),
    (table("UHC", &rs::EUC_KR_INIT), &["uhc", "win949", "windows949"]),
    (table("GBK", &rs::GBK_INIT), &["gbk", "win936", "windows936"]),
    (table("GB18030", &rs::GB18030_INIT), &["gb18030"]),
];

impl Encoding {
    pub const UTF8: Encoding = Encoding { name: "UTF8", conversion: Conversion::Identity };

    /// Looks up an encoding by name, ignoring case and everything but letters and digits. Returns
    /// `None` if it is not supported.
    pub fn from_name(name: &str) -> Option<Encoding> {
        let normalized = name.chars().filter(char::is_ascii_alphanumeric);
        let normalized: String = normalized.map(|c| c.to_ascii_lowercase()).collect();
        let found = ENCODINGS.iter().find(|(_, names)| names.contains(&normalized.as_str()));
        found.map(|(encoding, _)| *encoding)
    }

    /// Returns PostgreSQL's canonical name for the encoding.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Returns whether text needs conversion to and from UTF-8.
    pub fn converts(self) -> bool {
        self.conversion != Conversion::Identity
    }

    /// Returns whether a byte in the ASCII range can be part of a multibyte character.
    pub fn embeds_ascii(self) -> bool {
        matches!(self.name, "BIG5" | "SJIS" | "UHC" | "GBK" | "GB18030")
    }

    /// Converts `text` from UTF-8 to this encoding. Fails with SQLSTATE 22P05 if a character has no
    /// equivalent.
    pub fn encode(self, text: &str) -> SqlResult<Cow<'_, [u8]>> {
        let missing = |c: char| {
            let mut bytes = [0; 4];
            let hex_bytes: Vec<String> =
                c.encode_utf8(&mut bytes).bytes().map(|b| format!("0x{b:02x}")).collect();
            let message = format!(
                "character with byte sequence {} in encoding \"UTF8\" has no equivalent in encoding \"{}\"",
                hex_bytes.join(" "),
                self.name
            );
            SqlError::new(SqlState::UntranslatableCharacter, message)
        };
        match self.conversion {
            _ if text.is_ascii() => Ok(Cow::Borrowed(text.as_bytes())),
            Conversion::Identity => Ok(Cow::Borrowed(text.as_bytes())),
            Conversion::Latin1 => {
                let bytes = text.chars().map(|c| u8::try_from(c).map_err(|_| missing(c)));
                bytes.collect::<SqlResult<Vec<u8>>>().map(Cow::Owned)
            }
            Conversion::Table(table) => {
                let mut encoder = table.new_encoder();
                let capacity = encoder.max_buffer_length_from_utf8_without_replacement(text.len());
                let mut out = vec![0; capacity.unwrap_or(4 * text.len() + 16)];
                let (result, _, written) =
                    encoder.encode_from_utf8_without_replacement(text, &mut out, true);
                if let EncoderResult::Unmappable(c) = result {
                    return Err(missing(c));
                }
                out.truncate(written);
                Ok(Cow::Owned(out))
            }
        }
    }

    /// Converts `bytes` from this encoding to UTF-8. Fails with SQLSTATE 22021 on an invalid byte
    /// sequence.
    pub fn decode(self, bytes: &[u8]) -> SqlResult<Cow<'_, [u8]>> {
        match self.conversion {
            Conversion::Identity => Ok(Cow::Borrowed(bytes)),
            _ if bytes.is_ascii() => Ok(Cow::Borrowed(bytes)),
            Conversion::Latin1 => {
                let text: String = bytes.iter().map(|byte| char::from(*byte)).collect();
                Ok(Cow::Owned(text.into_bytes()))
            }
            Conversion::Table(table) => {
                let mut decoder = table.new_decoder_without_bom_handling();
                let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
                let mut out = vec![0; capacity.unwrap_or(4 * bytes.len() + 16)];
                let (result, read, written) =
                    decoder.decode_to_utf8_without_replacement(bytes, &mut out, true);
                if let DecoderResult::Malformed(length, after) = result {
                    let end = read - usize::from(after);
                    let bad = &bytes[end - usize::from(length)..end];
                    let hex_bytes: Vec<String> = bad.iter().map(|b| format!("0x{b:02x}")).collect();
                    let message = format!(
                        "invalid byte sequence for encoding \"{}\": {}",
                        self.name,
                        hex_bytes.join(" ")
                    );
                    return Err(SqlError::new(SqlState::CharacterNotInRepertoire, message));
                }
                out.truncate(written);
                Ok(Cow::Owned(out))
            }
        }
    }

    /// Returns the frame with its names and SQL text converted to UTF-8. Parameter values are left
    /// unchanged, because converting them requires their types.
    pub fn decode_frame(self, frame: &Frame) -> SqlResult<Cow<'_, Frame>> {
        if !self.converts() || frame.body.is_ascii() {
            return Ok(Cow::Borrowed(frame));
        }
        let mut texts = match frame.tag {
            b'Q' | b'E' | b'f' => 1,
            b'P' | b'B' => 2,
            b'D' | b'C' => 1,
            _ => return Ok(Cow::Borrowed(frame)),
        };
        let mut body = BytesMut::with_capacity(2 * frame.body.len());
        let mut rest = &frame.body[..];
        if matches!(frame.tag, b'D' | b'C') {
            let Some((kind, after)) = rest.split_first() else {
                return Ok(Cow::Borrowed(frame));
            };
            body.put_u8(*kind);
            rest = after;
        }
        while texts > 0
            && let Some(end) = rest.iter().position(|byte| *byte == 0)
        {
            body.put_slice(&self.decode(&rest[..end])?);
            body.put_u8(0);
            rest = &rest[end + 1..];
            texts -= 1;
        }
        body.put_slice(rest);
        Ok(Cow::Owned(Frame { tag: frame.tag, body: Bytes::from(body) }))
    }

    /// Converts, in place, the strings of the last message in `out`, which begins at `start`. The
    /// message is an error, a notice, a `ParameterStatus` or a `RowDescription`. Characters with no
    /// equivalent become `?` instead of raising an error, because these strings are not query
    /// results.
    pub fn encode_message(self, out: &mut Vec<u8>, start: usize) {
        const HEADER: usize = 5;
        /// The size in bytes of the fixed fields after each column name in a `RowDescription`.
        const COLUMN: usize = 18;
        if !self.converts() || out[start..].is_ascii() {
            return;
        }
        let message = out.split_off(start);
        let mut rest = &message[HEADER..];
        out.extend_from_slice(&message[..HEADER]);
        if message[0] == b'T' {
            out.extend_from_slice(&rest[..2]);
            rest = &rest[2..];
        }
        while let Some(end) = rest.iter().position(|byte| *byte == 0) {
            let text = String::from_utf8_lossy(&rest[..end]);
            let is_encodable = |c: char| self.encode(c.encode_utf8(&mut [0; 4])).is_ok();
            let text: String =
                text.chars().map(|c| if is_encodable(c) { c } else { '?' }).collect();
            out.extend_from_slice(&self.encode(&text).unwrap_or_default());
            let after = if message[0] == b'T' { end + 1 + COLUMN } else { end + 1 };
            out.extend_from_slice(&rest[end..after.min(rest.len())]);
            rest = &rest[after.min(rest.len())..];
        }
        out.extend_from_slice(rest);
        let length = u32::try_from(out.len() - start - 1).unwrap_or(u32::MAX);
        out[start + 1..start + HEADER].copy_from_slice(&length.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips() {
        for (name, text, bytes) in [
            ("latin-1", "käse", &b"k\xe4se"[..]),
            ("WIN1252", "5 €", b"5 \x80"),
            ("iso_8859_2", "řeka", b"\xf8eka"),
            ("sjis", "日本", b"\x93\xfa\x96\x7b"),
            ("utf-8", "ř", "ř".as_bytes()),
        ] {
            let encoding = Encoding::from_name(name).unwrap();
            assert_eq!(&*encoding.encode(text).unwrap(), bytes, "{name}");
            assert_eq!(&*encoding.decode(bytes).unwrap(), text.as_bytes(), "{name}");
        }
        assert_eq!(Encoding::from_name("EUC_TW"), None);
    }

    #[test]
    fn unconvertible_text_is_an_error() {
        let error = Encoding::from_name("LATIN1").unwrap().encode("€").unwrap_err();
        assert_eq!(
            error.message,
            "character with byte sequence 0xe2 0x82 0xac in encoding \"UTF8\" has no equivalent in encoding \"LATIN1\""
        );
        let error = Encoding::from_name("EUC_JP").unwrap().decode(b"a\xff").unwrap_err();
        assert_eq!(error.message, "invalid byte sequence for encoding \"EUC_JP\": 0xff");
    }

    #[test]
    fn messages_are_converted_as_a_whole() {
        let latin1 = Encoding::from_name("LATIN1").unwrap();
        let body = Bytes::from_static(b"\xfc\0select '\xe4'\0\0\0");
        let frame = Frame { tag: b'P', body };
        let frame = latin1.decode_frame(&frame).unwrap();
        assert_eq!(&*frame.body, "ü\0select 'ä'\0\0\0".as_bytes());
        let mut out = b"before".to_vec();
        let start = out.len();
        crate::backend::parameter_status(&mut out, "application_name", "ä€");
        latin1.encode_message(&mut out, start);
        assert_eq!(&out[start..], b"S\0\0\0\x18application_name\0\xe4?\0");
    }
}
