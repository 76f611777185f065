//! The SQL types and settings of text search. The algorithms are in [`basalt_search`].

use basalt_base::{SqlError, SqlResult, SqlState};
pub use basalt_search::dictionary::{Chain, Configuration, Dictionary, Mapping};
pub use basalt_search::parser::TokenKind;
use basalt_search::query::Query;
use basalt_search::vector::{self, Vector};

use crate::byte_codec::ByteCodec;
use crate::{Datum, SqlType};

/// The OID of the parser `default`, which is the only one.
pub const PARSER_OID: u32 = 3722;

/// The OID of a `regconfig` constant that stands for a user-defined configuration. Its name is the
/// [text of the mapping](Mapping::to_text), so that it can be evaluated without the catalog.
pub const MAPPING_OID: u32 = u32::MAX;

/// Converts an error of the search library.
pub fn sql_error(error: basalt_search::Error) -> SqlError {
    SqlError::new(SqlState::parse(error.code).unwrap_or(SqlState::InternalError), error.message)
}

pub(crate) static TSVECTOR: ByteCodec = ByteCodec {
    parse: |text| vector::parse(text).map_err(sql_error),
    format: |stored| Ok(Vector::new(stored).to_text()),
    receive: |bytes| vector::receive(bytes).map_err(sql_error),
    send: |stored, out| {
        Vector::new(stored).send(out);
        Ok(())
    },
};

pub(crate) static TSQUERY: ByteCodec = ByteCodec {
    parse: |text| Query::parse(text).and_then(|query| query.encode()).map_err(sql_error),
    format: |stored| Query::decode(stored).map(|query| query.to_text()).map_err(sql_error),
    receive: |bytes| Query::receive(bytes).and_then(|query| query.encode()).map_err(sql_error),
    send: |stored, out| Query::decode(stored).map(|query| query.send(out)).map_err(sql_error),
};

impl SqlType {
    /// Returns whether this is `regconfig` or `regdictionary`. Unlike the OID alias types, these
    /// name only built-in objects, so they need no catalog.
    #[inline]
    pub fn is_search_object(self) -> bool {
        matches!(self, SqlType::Regconfig | SqlType::Regdictionary)
    }
}

/// Returns the value of `regconfig` or `regdictionary` for `oid`, which need not exist.
pub fn object(ty: SqlType, oid: u32) -> Datum {
    let name = match ty {
        _ if oid == 0 => Some("-".into()),
        SqlType::Regconfig => Configuration::by_oid(oid).map(|found| found.name().into()),
        _ => Dictionary::by_oid(oid).map(|found| found.name().into()),
    };
    Datum::Object { oid, name: name.unwrap_or_else(|| oid.to_string().into()) }
}

/// Splits `text` into the schema, if it has one, and the name of an object.
fn split_name(text: &str) -> (Option<String>, String) {
    let fold = |part: &str| {
        let quoted = part.trim().strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        quoted.map_or_else(|| part.trim().to_ascii_lowercase(), str::to_owned)
    };
    text.rsplit_once('.')
        .map_or((None, fold(text)), |(schema, name)| (Some(fold(schema)), fold(name)))
}

fn undefined(kind: &str, text: &str) -> SqlError {
    let (schema, name) = split_name(text);
    let schema = schema.map_or(String::new(), |schema| schema + ".");
    let message = format!("text search {kind} \"{schema}{name}\" does not exist");
    SqlError::new(SqlState::UndefinedObject, message)
}

/// Returns the name in `text` unless that has a schema other than `pg_catalog`.
fn built_in_name(text: &str) -> Option<String> {
    let (schema, name) = split_name(text);
    schema.is_none_or(|schema| schema == "pg_catalog").then_some(name)
}

/// Looks up a built-in configuration by its name, which may be qualified. Fails with `42704` if
/// there is none.
pub fn configuration(text: &str) -> SqlResult<Configuration> {
    let name = built_in_name(text);
    let found = Configuration::all().find(|known| Some(known.name()) == name.as_deref());
    found.ok_or_else(|| undefined("configuration", text))
}

/// Checks that `text` names the parser `default`. Fails with `42704` otherwise.
pub fn check_parser(text: &str) -> SqlResult<()> {
    let found = built_in_name(text).filter(|name| name == "default");
    found.map(drop).ok_or_else(|| undefined("parser", text))
}

/// Parses a value of `regconfig` or `regdictionary`, which is a name or an OID. Fails with `42704`
/// unless the name is that of a built-in object.
pub fn parse_object(ty: SqlType, text: &str) -> SqlResult<Datum> {
    let oid = match text.parse() {
        Ok(oid) => oid,
        Err(_) if text == "-" => 0,
        Err(_) if ty == SqlType::Regconfig => configuration(text)?.oid(),
        // The schema of this dictionary is that of its extension.
        Err(_) if split_name(text).1 == "unaccent" => Dictionary::Unaccent.oid(),
        Err(_) => {
            let name = built_in_name(text);
            let found = Dictionary::all().find(|known| Some(known.name()) == name);
            found.ok_or_else(|| undefined("dictionary", text))?.oid()
        }
    };
    Ok(object(ty, oid))
}

/// The similarity from which an operator of `pg_trgm` is true, from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Threshold(u64);

impl Threshold {
    pub fn new(similarity: f64) -> Threshold {
        Threshold(similarity.to_bits())
    }

    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// The names of the settings for [`SearchSettings::thresholds`].
pub const THRESHOLD_SETTINGS: [&str; 3] = [
    "pg_trgm.similarity_threshold",
    "pg_trgm.word_similarity_threshold",
    "pg_trgm.strict_word_similarity_threshold",
];

/// The session settings that searches depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SearchSettings {
    /// The setting `default_text_search_config`.
    pub configuration: Configuration,
    /// The thresholds of the operators `%`, `<%` and `<<%`.
    pub thresholds: [Threshold; 3],
}

impl Default for SearchSettings {
    fn default() -> SearchSettings {
        let thresholds = [0.3, 0.6, 0.5].map(Threshold::new);
        SearchSettings { configuration: Configuration::ENGLISH, thresholds }
    }
}
