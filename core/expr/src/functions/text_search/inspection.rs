//! The functions that show the work of the parser and the dictionaries, and the contents of a
//! vector.

use basalt_base::SqlResult;
use basalt_search::parser::{Parser, Token, TokenKind};
use basalt_search::vector::Entry;
use basalt_types::text_search::{self, Chain, Configuration, Dictionary, PARSER_OID, sql_error};
use basalt_types::{Datum, SqlType};

use super::arguments::{
    CONFIG, TEXT, TEXTS, VECTOR, check_language, configured, no_such_object, vector,
};
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::functions::{record_sets, text, unexpected};

const RECORDS: SqlType = SqlType::RecordArray;
const DICTIONARY: SqlType = SqlType::Regdictionary;

#[rustfmt::skip]
pub static ROWS: &[Function] = &[
    row(3713, "ts_token_type", &[SqlType::Oid], RECORDS, token_types),
    row(3714, "ts_token_type", &[TEXT], RECORDS, token_types).stable(),
    row(3715, "ts_parse", &[SqlType::Oid, TEXT], RECORDS, parse),
    row(3716, "ts_parse", &[TEXT, TEXT], RECORDS, parse).stable(),
    row(6183, "ts_debug", &[CONFIG, TEXT], RECORDS, debug).stable(),
    row(6184, "ts_debug", &[TEXT], RECORDS, debug).stable(),
    row(3723, "ts_lexize", &[DICTIONARY, TEXT], TEXTS, |a, c| Ok(lexize(dictionary(a, 0)?, text(a, 1)?, c.regex_cache.is_ascii()))),
    row(3322, "tsvector_unnest", &[VECTOR], RECORDS, |a, c| {
        record_sets::collect("tsvector_unnest", vector(a, 0)?.entries().map(|entry| Ok(entry_fields(entry))), c)
    }),
];

/// Checks that the first argument is the name or OID of the parser.
fn check_parser(args: &[Datum]) -> SqlResult<()> {
    match args.first() {
        Some(Datum::Oid(PARSER_OID)) => Ok(()),
        Some(Datum::Oid(oid)) => Err(no_such_object("parser", *oid)),
        _ => text_search::check_parser(text(args, 0)?),
    }
}

pub fn dictionary(args: &[Datum], at: usize) -> SqlResult<Dictionary> {
    let Some(Datum::Object { oid, .. }) = args.get(at) else { return Err(unexpected(args, at)) };
    let found = Dictionary::by_oid(*oid).ok_or_else(|| no_such_object("dictionary", *oid))?;
    if let Dictionary::Snowball(language) = found {
        check_language(language.name())?;
    }
    Ok(found)
}

/// Returns the lexemes of `word`, or NULL if `dictionary` does not recognize it.
pub fn lexize(dictionary: Dictionary, word: &str, is_c_locale: bool) -> Datum {
    match dictionary.lexeme(word, is_c_locale) {
        Some(lexeme) if dictionary == Dictionary::Unaccent && lexeme == word => Datum::Null,
        lexeme => Datum::Array(lexeme.into_iter().map(Datum::text).collect()),
    }
}

fn token_types(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    check_parser(args)?;
    let rows = TokenKind::ALL.into_iter().map(|(kind, alias, description)| {
        Ok(vec![Datum::Int4(kind.id()), Datum::text(alias), Datum::text(description)])
    });
    record_sets::collect("ts_token_type", rows, context)
}

fn parse(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    check_parser(args)?;
    let fields = |token: Token<'_>| vec![Datum::Int4(token.kind.id()), Datum::text(token.text)];
    let tokens =
        Parser::new(text(args, 1)?, context.budget).with_c_locale(context.regex_cache.is_ascii());
    record_sets::collect("ts_parse", tokens.map(|of| of.map(fields).map_err(sql_error)), context)
}

fn debug(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (configuration, args) = configured(args, context)?;
    let tokens =
        Parser::new(text(args, 0)?, context.budget).with_c_locale(configuration.is_c_locale);
    let rows = tokens.map(|token| Ok(debug_fields(configuration, token.map_err(sql_error)?)));
    record_sets::collect("ts_debug", rows, context)
}

fn debug_fields(configuration: Configuration, token: Token<'_>) -> Vec<Datum> {
    let (chain, is_c_locale) = (configuration.chain(token.kind), configuration.is_c_locale);
    let name = |dictionary: Dictionary| text_search::object(DICTIONARY, dictionary.oid());
    let dictionaries = || chain.into_iter().flat_map(Chain::dictionaries);
    // As in PostgreSQL, a filter that changes the word is shown as having recognized it.
    let mut results = dictionaries()
        .map(|dictionary| (name(dictionary), lexize(dictionary, token.text, is_c_locale)));
    let (first, lexemes) =
        results.find(|(_, lexemes)| !lexemes.is_null()).unwrap_or((Datum::Null, Datum::Null));
    vec![
        Datum::text(token.kind.alias()),
        Datum::text(token.kind.description()),
        Datum::text(token.text),
        Datum::Array(dictionaries().map(name).collect()),
        first,
        lexemes,
    ]
}

fn entry_fields(entry: Entry<'_>) -> Vec<Datum> {
    let words = entry.positions().map(|at| Datum::Int2(at.word.cast_signed()));
    let weights = entry.positions().map(|at| Datum::text(at.weight.letter().to_string()));
    let [words, weights] = match entry.has_positions() {
        true => [Datum::Array(words.collect()), Datum::Array(weights.collect())],
        false => [Datum::Null, Datum::Null],
    };
    vec![Datum::text(entry.text()), words, weights]
}
