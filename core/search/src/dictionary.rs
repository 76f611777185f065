//! The built-in dictionaries, which turn words into lexemes, and the configurations, which choose a
//! dictionary for each type of token. Their names and OIDs are those of PostgreSQL 15.

use std::sync::OnceLock;

use pagefind_stem::{Algorithm, Stemmer};

use crate::characters::lowercase;
use crate::parser::TokenKind;
use crate::unaccent::unaccent;

/// The length in bytes beyond which a token is no word of any language, and is not stemmed.
const STEMMED_BYTES_MAX: usize = 1_000;
const SIMPLE_CONFIGURATION_OID: u32 = 3_748;
const SIMPLE_DICTIONARY_OID: u32 = 3_765;
const UNACCENT_DICTIONARY_OID: u32 = 11_790;
/// The OID of the first language's dictionary. Each dictionary is followed by its configuration.
const FIRST_LANGUAGE_OID: u32 = 13_151;

/// A language that has a Snowball stemmer.
struct LanguageInfo {
    name: &'static str,
    algorithm: fn() -> Algorithm,
    /// The code of the language's list of stop words, or empty if it has none.
    stop_list: &'static str,
}

const fn language(
    name: &'static str,
    algorithm: fn() -> Algorithm,
    stop_list: &'static str,
) -> LanguageInfo {
    LanguageInfo { name, algorithm, stop_list }
}

const LANGUAGE_COUNT: usize = 28;
static LANGUAGES: [LanguageInfo; LANGUAGE_COUNT] = [
    language("arabic", || Algorithm::Arabic, ""),
    language("armenian", || Algorithm::Armenian, ""),
    language("basque", || Algorithm::Basque, ""),
    language("catalan", || Algorithm::Catalan, ""),
    language("danish", || Algorithm::Danish, "da"),
    language("dutch", || Algorithm::Dutch, "nl"),
    language("english", || Algorithm::English, "en"),
    language("finnish", || Algorithm::Finnish, "fi"),
    language("french", || Algorithm::French, "fr"),
    language("german", || Algorithm::German, "de"),
    language("greek", || Algorithm::Greek, ""),
    language("hindi", || Algorithm::Hindi, ""),
    language("hungarian", || Algorithm::Hungarian, "hu"),
    language("indonesian", || Algorithm::Indonesian, ""),
    language("irish", || Algorithm::Irish, ""),
    language("italian", || Algorithm::Italian, "it"),
    language("lithuanian", || Algorithm::Lithuanian, ""),
    language("nepali", || Algorithm::Nepali, "ne"),
    language("norwegian", || Algorithm::Norwegian, "no"),
    language("portuguese", || Algorithm::Portuguese, "pt"),
    language("romanian", || Algorithm::Romanian, ""),
    language("russian", || Algorithm::Russian, "ru"),
    language("serbian", || Algorithm::Serbian, ""),
    language("spanish", || Algorithm::Spanish, "es"),
    language("swedish", || Algorithm::Swedish, "sv"),
    language("tamil", || Algorithm::Tamil, ""),
    language("turkish", || Algorithm::Turkish, "tr"),
    language("yiddish", || Algorithm::Yiddish, ""),
];

/// One of the Snowball languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Language(u8);

const ENGLISH: Language = Language(6);

impl Language {
    fn all() -> impl Iterator<Item = Language> {
        (0..LANGUAGE_COUNT as u8).map(Language)
    }

    fn info(self) -> &'static LanguageInfo {
        &LANGUAGES[usize::from(self.0)]
    }

    pub fn name(self) -> &'static str {
        self.info().name
    }

    pub fn has_stop_words(self) -> bool {
        !self.info().stop_list.is_empty()
    }

    fn is_stop_word(self, word: &str) -> bool {
        static LISTS: [OnceLock<Vec<String>>; LANGUAGE_COUNT] =
            [const { OnceLock::new() }; LANGUAGE_COUNT];
        let list = LISTS[usize::from(self.0)].get_or_init(|| stop_words(self.info().stop_list));
        list.binary_search_by(|listed| listed.as_str().cmp(word)).is_ok()
    }
}

/// Returns the sorted stop words of a language.
///
/// NLTK's lists derive from Snowball's, as PostgreSQL's do, but NLTK has since changed some. Those
/// changes are undone, so that vectors that were computed by PostgreSQL match the same queries.
fn stop_words(code: &str) -> Vec<String> {
    let (additions, omissions) = match code {
        "en" => (
            "ain aren couldn d didn doesn hadn hasn haven isn ll m ma mightn mustn needn o re shan \
             shouldn ve wasn weren won wouldn y",
            "",
        ),
        "de" => ("dass unsere unserem unseren unseres", "unse unsem unsen unses"),
        "es" => ("vosotras vosotros", "vosostras vosostros"),
        "fr" => ("ils les", ""),
        "pt" => ("estar haver ser é", ""),
        _ => ("", ""),
    };
    let listed = stop_words::lookup(code).unwrap_or_default().iter().map(|word| word.trim());
    let is_original =
        |word: &&str| !word.contains('\'') && !additions.split(' ').any(|a| a == *word);
    let words = listed.filter(is_original).chain(omissions.split_whitespace());
    // The Hungarian list was converted from Latin-2 as if it were Latin-1.
    let repair = |word: &str| if code == "hu" { word.replace('õ', "ő") } else { word.to_owned() };
    let mut words: Vec<String> = words.map(repair).collect();
    words.sort_unstable();
    words
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dictionary {
    /// Converts a word to lowercase.
    Simple,
    /// Converts a word to lowercase, and reduces it to its stem unless it is a stop word.
    Snowball(Language),
    /// Removes accents. It belongs to the extension `unaccent`.
    Unaccent,
}

impl Dictionary {
    pub fn all() -> impl Iterator<Item = Dictionary> {
        let languages = Language::all().map(Dictionary::Snowball);
        [Dictionary::Simple].into_iter().chain(languages).chain([Dictionary::Unaccent])
    }

    pub fn by_oid(oid: u32) -> Option<Dictionary> {
        Dictionary::all().find(|dictionary| dictionary.oid() == oid)
    }

    pub fn oid(self) -> u32 {
        match self {
            Dictionary::Simple => SIMPLE_DICTIONARY_OID,
            Dictionary::Snowball(language) => FIRST_LANGUAGE_OID + 2 * u32::from(language.0),
            Dictionary::Unaccent => UNACCENT_DICTIONARY_OID,
        }
    }

    pub fn name(self) -> String {
        match self {
            Dictionary::Simple => "simple".to_owned(),
            Dictionary::Snowball(language) => format!("{}_stem", language.name()),
            Dictionary::Unaccent => "unaccent".to_owned(),
        }
    }

    /// Returns the lexeme of `word`, which is never empty, or `None` for a stop word. In the locale
    /// `C`, only A to Z have a lowercase form.
    pub fn lexeme(self, word: &str, is_c_locale: bool) -> Option<String> {
        let word = match self {
            Dictionary::Unaccent => unaccent(word),
            _ if is_c_locale => word.to_ascii_lowercase(),
            _ => lowercase(word),
        };
        match self {
            _ if word.is_empty() => None,
            Dictionary::Snowball(language) if word.len() <= STEMMED_BYTES_MAX => {
                if language.is_stop_word(&word) {
                    return None;
                }
                let stem = Stemmer::create((language.info().algorithm)()).stem(&word);
                Some(if stem.is_empty() || stem == word { word } else { stem.into_owned() })
            }
            _ => Some(word),
        }
    }
}

/// A text search configuration: `simple`, or that of a language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Configuration {
    language: Option<Language>,
    /// Whether words are recognized and normalized as in a database with the locale `C`.
    pub is_c_locale: bool,
}

impl Configuration {
    pub const ENGLISH: Configuration = Configuration::new(Some(ENGLISH));

    const fn new(language: Option<Language>) -> Configuration {
        Configuration { language, is_c_locale: false }
    }

    pub fn all() -> impl Iterator<Item = Configuration> {
        [None].into_iter().chain(Language::all().map(Some)).map(Configuration::new)
    }

    pub fn by_oid(oid: u32) -> Option<Configuration> {
        Configuration::all().find(|configuration| configuration.oid() == oid)
    }

    pub fn oid(self) -> u32 {
        self.language
            .map_or(SIMPLE_CONFIGURATION_OID, |language| Dictionary::Snowball(language).oid() + 1)
    }

    pub fn name(self) -> &'static str {
        self.language.map_or("simple", Language::name)
    }

    /// Returns the dictionary for tokens of this kind, or `None` if they are not indexed.
    pub fn dictionary(self, kind: TokenKind) -> Option<Dictionary> {
        use TokenKind as K;
        let language = match kind {
            K::Blank | K::Tag | K::Protocol | K::Entity => return None,
            // The ASCII words of a Hindi or Russian text are usually English.
            K::AsciiWord | K::AsciiCompound | K::AsciiPart
                if matches!(self.name(), "hindi" | "russian") =>
            {
                Some(ENGLISH)
            }
            K::AsciiWord | K::AsciiCompound | K::AsciiPart | K::Word | K::Compound | K::Part => {
                self.language
            }
            _ => None,
        };
        Some(language.map_or(Dictionary::Simple, Dictionary::Snowball))
    }
}
