//! The built-in dictionaries, which turn words into lexemes, and the configurations, which choose
//! dictionaries for each type of token. The built-in names and OIDs are those of PostgreSQL 15.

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

/// The dictionaries through which a token passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// Whether [`Dictionary::Unaccent`] comes first, which only filters the word.
    pub removes_accents: bool,
    /// The dictionary that yields the lexeme. It recognizes every word.
    pub last: Dictionary,
}

impl Chain {
    /// Returns the chain for a list of `dictionaries`, without those that no word reaches. Returns
    /// `None` if it has only filters.
    pub fn new(dictionaries: &[Dictionary]) -> Option<Chain> {
        let at = dictionaries.iter().position(|of| *of != Dictionary::Unaccent)?;
        Some(Chain { removes_accents: at > 0, last: dictionaries[at] })
    }

    pub fn dictionaries(self) -> impl Iterator<Item = Dictionary> {
        self.removes_accents.then_some(Dictionary::Unaccent).into_iter().chain([self.last])
    }

    /// Returns the lexeme of `word`, as [`Dictionary::lexeme`] does.
    pub fn lexeme(self, word: &str, is_c_locale: bool) -> Option<String> {
        if self.removes_accents {
            return self.last.lexeme(&unaccent(word), is_c_locale);
        }
        self.last.lexeme(word, is_c_locale)
    }
}

/// The chain of each type of token in a user-defined configuration.
///
/// Each byte is 0 for a type that is not indexed, 1 for `simple`, or 2 plus the number of a
/// language, and may have the bit [`REMOVES_ACCENTS`]. The catalog stores these numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mapping([u8; TokenKind::ALL.len()]);

const REMOVES_ACCENTS: u8 = 32;

impl Mapping {
    /// Returns the chain for tokens of this kind, or `None` if they are not indexed.
    pub fn get(&self, kind: TokenKind) -> Option<Chain> {
        let code = self.0[kind as usize - 1];
        let last = match code % REMOVES_ACCENTS {
            0 => return None,
            1 => Dictionary::Simple,
            number => Dictionary::Snowball(Language(number - 2)),
        };
        Some(Chain { removes_accents: code >= REMOVES_ACCENTS, last })
    }

    pub fn set(&mut self, kind: TokenKind, chain: Option<Chain>) {
        self.0[kind as usize - 1] = chain.map_or(0, |Chain { removes_accents, last }| {
            let number = if let Dictionary::Snowball(language) = last { language.0 + 2 } else { 1 };
            number + if removes_accents { REMOVES_ACCENTS } else { 0 }
        });
    }

    /// Returns the stored form, which has one printable character for each type of token.
    pub fn to_text(self) -> String {
        self.0.iter().map(|code| char::from(b'0' + code)).collect()
    }

    /// Reverses [`Mapping::to_text`]. Returns `None` if `text` is invalid.
    pub fn from_text(text: &str) -> Option<Mapping> {
        let codes = text.as_bytes().try_into().ok();
        let codes =
            codes.map(|codes: [u8; TokenKind::ALL.len()]| codes.map(|of| of.wrapping_sub(b'0')))?;
        let is_valid = |code: &u8| {
            *code < 2 * REMOVES_ACCENTS && usize::from(code % REMOVES_ACCENTS) < LANGUAGE_COUNT + 2
        };
        codes.iter().all(is_valid).then_some(Mapping(codes))
    }
}

/// A text search configuration: `simple`, that of a language, or a user-defined one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Configuration {
    language: Option<Language>,
    /// The mapping of a user-defined configuration, which has the name and OID of `simple`.
    own: Option<Mapping>,
    /// Whether words are recognized and normalized as in a database with the locale `C`.
    pub is_c_locale: bool,
}

impl Configuration {
    pub const ENGLISH: Configuration = Configuration::new(Some(ENGLISH));

    const fn new(language: Option<Language>) -> Configuration {
        Configuration { language, own: None, is_c_locale: false }
    }

    pub fn user_defined(mapping: Mapping) -> Configuration {
        Configuration { own: Some(mapping), ..Configuration::new(None) }
    }

    pub fn mapping(&self) -> Mapping {
        let mut mapping = Mapping::default();
        for (kind, ..) in TokenKind::ALL {
            mapping.set(kind, self.chain(kind));
        }
        mapping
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

    /// Returns the chain for tokens of this kind, or `None` if they are not indexed.
    pub fn chain(&self, kind: TokenKind) -> Option<Chain> {
        use TokenKind as K;
        if let Some(mapping) = &self.own {
            return mapping.get(kind);
        }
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
        let last = language.map_or(Dictionary::Simple, Dictionary::Snowball);
        Some(Chain { removes_accents: false, last })
    }
}
