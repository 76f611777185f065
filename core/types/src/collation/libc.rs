//! The locale names of the C library, such as `en_US.UTF-8`, and the ICU rules that stand for them.
//!
//! Basalt never calls the C library, whose order differs between machines and releases. It uses the
//! ICU rules of the same language with the two settings that come closest to glibc: spaces,
//! punctuation and symbols other than currency signs are ignored, so that `de la` sorts next to
//! `dela`. Strings that differ only in those characters are ordered by their bytes.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::icu::LOCALES;

/// The ICU settings for all locales of the C library.
const SETTINGS: &str = "u-ka-shifted-kv-symbol";

/// A parsed name of the form `language[_TERRITORY][.codeset][@modifier]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LibcName<'a> {
    /// The language and the territory, such as `en_US`, or `C` or `POSIX`.
    pub base: &'a str,
    pub codeset: Option<&'a str>,
    pub modifier: Option<&'a str>,
}

impl<'a> LibcName<'a> {
    /// Parses `name`. Returns `None` unless it is `C` or `POSIX`, or has a language that ICU knows.
    pub fn parse(name: &'a str) -> Option<LibcName<'a>> {
        let split = |text: &'a str, separator: char| {
            text.split_once(separator).map_or((text, None), |(head, tail)| (head, Some(tail)))
        };
        let (rest, modifier) = split(name, '@');
        let (base, codeset) = split(rest, '.');
        let (language, territory) = split(base, '_');
        let is_territory =
            |code: &str| code.len() == 2 && code.bytes().all(|byte| byte.is_ascii_alphabetic());
        let has_language = !language.contains('-')
            && LOCALES.split_ascii_whitespace().any(|known| known == language)
            && territory.is_none_or(is_territory);
        let parsed = LibcName { base, codeset, modifier };
        (has_language || parsed.is_bytewise()).then_some(parsed)
    }

    /// Returns whether the locale sorts by code point, which is the order of UTF-8 bytes.
    pub fn is_bytewise(self) -> bool {
        self.base.eq_ignore_ascii_case("C") || self.base.eq_ignore_ascii_case("POSIX")
    }

    /// Returns whether the name has the codeset UTF-8, or none.
    pub fn allows_utf8(self) -> bool {
        self.codeset.is_none_or(|codeset| codeset.replace('-', "").eq_ignore_ascii_case("utf8"))
    }

    /// Returns the ICU locale ID whose order is closest to that of this language's locale.
    pub fn icu_locale(self) -> String {
        let (language, territory) = self.base.split_once('_').unwrap_or((self.base, ""));
        let script = match self.modifier {
            Some("latin") => "Latn",
            Some("cyrillic") => "Cyrl",
            _ => "",
        };
        let parts = [language, script, territory, SETTINGS];
        Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("-")
    }
}

/// Parses the name of a locale of the C library, which is the value of `property`.
pub(super) fn parse_libc_name<'a>(name: &'a str, property: &str) -> SqlResult<LibcName<'a>> {
    let hint = "Use a name such as \"en_US.UTF-8\" or \"C\".";
    let Some(parsed) = LibcName::parse(name) else {
        let message = format!("invalid {property} locale name: \"{name}\"");
        return Err(SqlError::new(SqlState::WrongObjectType, message).with_hint(hint));
    };
    if !parsed.allows_utf8() {
        let message = format!("encoding \"UTF8\" does not match locale \"{name}\"");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message).with_hint(hint));
    }
    Ok(parsed)
}
