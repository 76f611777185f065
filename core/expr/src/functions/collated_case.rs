//! `lower`, `upper` and `initcap` for strings whose collation is not the default.
//!
//! Type checking replaces a call of the default version with one of these. They are not in the
//! function table, because they have the same names and argument types.

use basalt_fiber::preemption::Charging;
use basalt_types::collation::Collation;
use basalt_types::{Datum, SqlType};

use super::text;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;

/// The case mappings of a collation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaseRules {
    /// One character for another, as in the default collation.
    Default,
    /// Only the letters A to Z, as in `C`.
    Ascii,
    /// The full Unicode mappings, in which `ß` becomes `SS`.
    Unicode,
    /// As `Unicode`, but the dot of an `i` does not depend on its case.
    Turkic,
}

use CaseRules::{Ascii, Turkic, Unicode};

#[rustfmt::skip]
pub(crate) static ROWS: &[Function] = &[
    row(15_152, "lower", &[TEXT], TEXT, |a, _| Ok(Datum::text(Ascii.lower(text(a, 0)?)))),
    row(15_153, "upper", &[TEXT], TEXT, |a, _| Ok(Datum::text(Ascii.upper(text(a, 0)?)))),
    row(15_154, "initcap", &[TEXT], TEXT, |a, _| Ok(Datum::text(Ascii.initcap(text(a, 0)?)))),
    row(15_155, "lower", &[TEXT], TEXT, |a, _| Ok(Datum::text(Unicode.lower(text(a, 0)?)))),
    row(15_156, "upper", &[TEXT], TEXT, |a, _| Ok(Datum::text(Unicode.upper(text(a, 0)?)))),
    row(15_157, "initcap", &[TEXT], TEXT, |a, _| Ok(Datum::text(Unicode.initcap(text(a, 0)?)))),
    row(15_158, "lower", &[TEXT], TEXT, |a, _| Ok(Datum::text(Turkic.lower(text(a, 0)?)))),
    row(15_159, "upper", &[TEXT], TEXT, |a, _| Ok(Datum::text(Turkic.upper(text(a, 0)?)))),
    row(15_160, "initcap", &[TEXT], TEXT, |a, _| Ok(Datum::text(Turkic.initcap(text(a, 0)?)))),
];

impl CaseRules {
    pub fn of(collation: Collation) -> CaseRules {
        match collation.is_icu() {
            true if collation.is_turkic() => Turkic,
            true => Unicode,
            false if collation == Collation::database_default() => CaseRules::Default,
            false => Ascii,
        }
    }

    /// Returns the version of `function` that uses these rules, or `None` if it needs no other.
    pub fn version_of(self, function: &Function) -> Option<&'static Function> {
        let versions =
            ROWS.chunks(3).nth([Ascii, Unicode, Turkic].iter().position(|r| *r == self)?)?;
        versions.iter().find(|other| other.name == function.name && other.args == function.args)
    }

    pub fn lower(self, text: &str) -> String {
        match self {
            CaseRules::Default => super::lower(text),
            Ascii => text.to_ascii_lowercase(),
            Unicode => text.to_lowercase(),
            Turkic => text.replace('I', "ı").replace('İ', "i").to_lowercase(),
        }
    }

    fn upper(self, text: &str) -> String {
        match self {
            CaseRules::Default => super::upper(text),
            Ascii => text.to_ascii_uppercase(),
            Unicode => text.to_uppercase(),
            Turkic => text.replace('i', "İ").to_uppercase(),
        }
    }

    /// Returns the title case of `c`, which is its form at the start of a capitalized word.
    fn title(self, c: char) -> String {
        let upper = self.upper(&String::from(c));
        let from_code = |code: u32| String::from(char::from_u32(code).unwrap_or(c));
        match c {
            _ if self == Ascii || c == 'ŉ' => upper,
            'Ǆ'..='ǆ' => String::from('ǅ'),
            'Ǉ'..='ǉ' => String::from('ǈ'),
            'Ǌ'..='ǌ' => String::from('ǋ'),
            'Ǳ'..='ǳ' => String::from('ǲ'),
            // Georgian uses capitals only for whole words.
            '\u{10d0}'..='\u{10ff}' => String::from(c),
            // A Greek iota subscript remains a subscript.
            '\u{1f80}'..='\u{1faf}' => from_code(u32::from(c) | 0x8),
            'ᾳ' | 'ῃ' | 'ῳ' => from_code(u32::from(c) + 9),
            'ᾼ' | 'ῌ' | 'ῼ' => String::from(c),
            // Only the first letter of a ligature becomes a capital.
            _ => {
                let (first, rest) = upper.split_at(upper.chars().next().map_or(0, char::len_utf8));
                format!("{first}{}", rest.replace('\u{399}', "\u{345}").to_lowercase())
            }
        }
    }

    fn initcap(self, text: &str) -> String {
        let ends_word = |c: char| match self {
            Ascii => !c.is_ascii_alphanumeric(),
            // Unicode's word boundaries keep contractions and identifiers together.
            _ => !c.is_alphanumeric() && !matches!(c, '\'' | '’' | '_'),
        };
        let capitalize = |word: &str| {
            let start = word.find(char::is_alphanumeric).unwrap_or(0);
            let mut rest = word[start..].chars();
            let first = rest.next().map(|c| self.title(c)).unwrap_or_default();
            // The form of a sigma depends on the preceding letter, so the whole word is converted.
            let head = self.lower(&word[..word.len() - rest.as_str().len()]);
            let tail: String = self.lower(word).chars().skip(head.chars().count()).collect();
            [self.upper(&word[..start]), first, tail].concat()
        };
        text.split_inclusive(ends_word).charging(300).map(capitalize).collect()
    }
}
