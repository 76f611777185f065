//! The translation of ICU locale IDs into collators of ICU4X.

use basalt_base::{SqlError, SqlResult, SqlState};
use icu_collator::CollatorBorrowed;
use icu_collator::options::{AlternateHandling, CaseLevel, CollatorOptions, MaxVariable, Strength};
use icu_locale_core::Locale;

/// The locales of the predefined ICU collations. A position determines an OID, so new locales must
/// be appended.
pub(super) static LOCALES: &str = include_str!("locales.txt");

/// The keywords of ICU's older syntax, as in `de@collation=phonebook`, with their BCP 47 forms.
const LEGACY_WORDS: &[(&str, &str)] = &[
    ("collation", "co"),
    ("colalternate", "ka"),
    ("colbackwards", "kb"),
    ("colcaselevel", "kc"),
    ("colcasefirst", "kf"),
    ("colnormalization", "kk"),
    ("colnumeric", "kn"),
    ("colreorder", "kr"),
    ("colstrength", "ks"),
    ("maxvariable", "kv"),
    ("yes", "true"),
    ("no", "false"),
    ("primary", "level1"),
    ("secondary", "level2"),
    ("tertiary", "level3"),
    ("quaternary", "level4"),
    ("identical", "identic"),
    ("non-ignorable", "noignore"),
    ("dictionary", "dict"),
    ("phonebook", "phonebk"),
    ("traditional", "trad"),
];

/// Converts a locale ID in either syntax to a lowercase BCP 47 language tag.
pub(super) fn language_tag(locale: &str) -> String {
    let locale = locale.to_ascii_lowercase();
    let (name, keywords) = locale.split_once('@').unwrap_or((&locale, ""));
    let mut tag = match name.split('.').next() {
        // ICU uses the root rules for these, and for a word that is too long for a language code.
        None | Some("" | "root" | "c") => "und".to_owned(),
        Some(name) if name.len() > 3 && name.bytes().all(|b| b.is_ascii_lowercase()) => {
            "und".to_owned()
        }
        Some(name) => name.replace('_', "-"),
    };
    for (at, word) in keywords.split([';', '=']).filter(|word| !word.is_empty()).enumerate() {
        let legacy = LEGACY_WORDS.iter().find(|(legacy, _)| *legacy == word);
        tag += if at == 0 { "-u-" } else { "-" };
        tag += legacy.map_or(word, |(_, current)| current);
    }
    tag
}

/// Returns whether the language of a locale has a dotted and a dotless `i` in both cases.
pub(super) fn is_turkic(locale: &str) -> bool {
    matches!(language_tag(locale).split('-').next(), Some("tr" | "az"))
}

/// Returns whether the language of a locale has its own order of Chinese characters.
pub(super) fn tailors_han(locale: &str) -> bool {
    matches!(language_tag(locale).split('-').next(), Some("zh" | "yue" | "ja" | "ko"))
}

/// Creates the collator for a locale ID. A language without rules of its own gets the root rules.
///
/// Errors: 22023 for an invalid ID, 0A000 for a setting that ICU4X does not offer.
pub(super) fn collator(id: &str) -> SqlResult<CollatorBorrowed<'static>> {
    let invalid = || {
        let message =
            format!("could not open collator for locale \"{id}\": U_ILLEGAL_ARGUMENT_ERROR");
        SqlError::new(SqlState::InvalidParameterValue, message)
    };
    let locale = Locale::try_from_str(&language_tag(id)).map_err(|_| invalid())?;
    let mut options = CollatorOptions::default();
    for (key, value) in locale.extensions.unicode.keywords.iter() {
        // An omitted value means true.
        match (key.as_str(), value.to_string().as_str()) {
            ("ks", "level1") => options.strength = Some(Strength::Primary),
            ("ks", "level2") => options.strength = Some(Strength::Secondary),
            ("ks", "level3") => options.strength = Some(Strength::Tertiary),
            ("ks", "level4") => options.strength = Some(Strength::Quaternary),
            ("ks", "identic") => options.strength = Some(Strength::Identical),
            ("ka", "shifted") => options.alternate_handling = Some(AlternateHandling::Shifted),
            ("ka", "noignore") => {
                options.alternate_handling = Some(AlternateHandling::NonIgnorable)
            }
            ("kc", "" | "true") => options.case_level = Some(CaseLevel::On),
            ("kc", "false") => options.case_level = Some(CaseLevel::Off),
            ("kv", "space") => options.max_variable = Some(MaxVariable::Space),
            ("kv", "punct") => options.max_variable = Some(MaxVariable::Punctuation),
            ("kv", "symbol") => options.max_variable = Some(MaxVariable::Symbol),
            ("kv", "currency") => options.max_variable = Some(MaxVariable::Currency),
            // ICU4X reads the first two from the locale, and always normalizes.
            ("kf", "upper" | "lower" | "false") | ("kn" | "kk", "" | "true" | "false") => {}
            ("co", "search" | "searchjl" | "big5han" | "gb2312") | ("kb" | "kr", _) => {
                let setting = format!("{key}-{value}");
                let setting = setting.trim_end_matches('-');
                return Err(SqlError::unsupported(format_args!("collation setting \"{setting}\"")));
            }
            ("ks" | "ka" | "kc" | "kv" | "kf" | "kn" | "kk", _) => return Err(invalid()),
            _ => {}
        }
    }
    CollatorBorrowed::try_new((&locale).into(), options).map_err(|_| invalid())
}
