//! `lower`, `upper` and `initcap` for the collations that have case mappings of their own.
//!
//! Type checking replaces a call of the default version with one of these. They are not in the
//! function table, because they have the same names and argument types.

use basalt_fiber::preemption::Charging;
use basalt_search::{lowercase_char, uppercase_char};
use basalt_types::collation::Collation;
use basalt_types::{Datum, SqlType};

use super::text;
use super::text::capitalize_words;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;

/// The case mappings of a collation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaseRules {
    /// One character for another, as in the locales of the C library.
    Default,
    /// Only the letters A to Z, as in `C`.
    Ascii,
    /// The full Unicode mappings, in which `ß` becomes `SS`.
    Unicode,
    /// As `Unicode`, but the dot of an `i` does not depend on its case.
    Turkic,
    /// As `Default`, with the dots of `Turkic`.
    SimpleTurkic,
}

use CaseRules::{Ascii, SimpleTurkic, Turkic, Unicode};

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
    row(15_861, "lower", &[TEXT], TEXT, |a, _| Ok(Datum::text(SimpleTurkic.lower(text(a, 0)?)))).since(5),
    row(15_862, "upper", &[TEXT], TEXT, |a, _| Ok(Datum::text(SimpleTurkic.upper(text(a, 0)?)))).since(5),
    row(15_863, "initcap", &[TEXT], TEXT, |a, _| Ok(Datum::text(SimpleTurkic.initcap(text(a, 0)?)))).since(5),
];

impl CaseRules {
    /// Returns the rules of `collation`, where `None` stands for a plain string type.
    pub fn of(collation: Option<Collation>) -> CaseRules {
        let Some(collation) = collation else { return CaseRules::Default };
        match (collation.def().has_icu_provider(), collation.is_turkic()) {
            (true, true) => Turkic,
            (true, false) => Unicode,
            (false, true) => SimpleTurkic,
            (false, false) if collation.def().is_ascii() => Ascii,
            (false, false) => CaseRules::Default,
        }
    }

    /// Returns the version of `function` that uses these rules, or `None` if it needs no other.
    pub fn version_of(self, function: &Function) -> Option<&'static Function> {
        let position = [Ascii, Unicode, Turkic, SimpleTurkic].iter().position(|r| *r == self)?;
        let versions = ROWS.chunks(3).nth(position)?;
        versions.iter().find(|other| other.name == function.name && other.args == function.args)
    }

    pub fn lower(self, text: &str) -> String {
        match self {
            CaseRules::Default => super::lower(text),
            Ascii => text.to_ascii_lowercase(),
            Unicode => text.to_lowercase(),
            Turkic => text.replace('I', "ı").replace('İ', "i").to_lowercase(),
            SimpleTurkic => super::lower(&text.replace('I', "ı")),
        }
    }

    fn upper(self, text: &str) -> String {
        match self {
            CaseRules::Default => super::upper(text),
            Ascii => text.to_ascii_uppercase(),
            Unicode => text.to_uppercase(),
            Turkic => text.replace('i', "İ").to_uppercase(),
            SimpleTurkic => super::upper(&text.replace('i', "İ")),
        }
    }

    /// Returns the title case of `c`, which is its form at the start of a capitalized word.
    fn title(self, c: char) -> String {
        let upper = self.upper(&String::from(c));
        match c {
            _ if self == Ascii || c == 'ŉ' => upper,
            'Ǆ'..='ǆ' => String::from('ǅ'),
            'Ǉ'..='ǉ' => String::from('ǈ'),
            'Ǌ'..='ǌ' => String::from('ǋ'),
            'Ǳ'..='ǳ' => String::from('ǲ'),
            // Georgian uses capitals only for whole words.
            '\u{10d0}'..='\u{10ff}' => String::from(c),
            // A Greek iota subscript remains a subscript.
            '\u{1f80}'..='\u{1faf}' | 'ᾳ' | 'ῃ' | 'ῳ' | 'ᾼ' | 'ῌ' | 'ῼ' => {
                uppercase_char(c).into()
            }
            // Only the first letter of a ligature becomes a capital.
            _ => {
                let (first, rest) = upper.split_at(upper.chars().next().map_or(0, char::len_utf8));
                format!("{first}{}", rest.replace('\u{399}', "\u{345}").to_lowercase())
            }
        }
    }

    fn initcap(self, text: &str) -> String {
        if self == SimpleTurkic {
            let lower = |c| if c == 'I' { 'ı' } else { lowercase_char(c) };
            return capitalize_words(
                text,
                lower,
                |c| if c == 'i' { 'İ' } else { uppercase_char(c) },
            );
        }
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
