//! The translation of a plugin's SQL into PostgreSQL's dialect. A plugin declares its dialect, so
//! this may change the meaning of a statement that is also valid in PostgreSQL.
//!
//! The result is ordinary SQL, so the plan cache and other instances need not know its origin.

use crate::split::lexemes;

/// The names of Picodata's integer types, all of which have 64 bits.
const INTEGER_TYPES: [&str; 3] = ["INT", "INTEGER", "UNSIGNED"];

/// Numbers the `?` placeholders of a statement that `has_params` but no `$n`. Unless the dialect
/// `is_postgresql`, also replaces Picodata's integer types with `BIGINT`.
pub fn translate_plugin_sql(sql: &str, is_postgresql: bool, has_params: bool) -> String {
    let is_numbered = |text: &str| {
        text.strip_prefix('$').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
    };
    let mut offsets =
        lexemes(sql).scan(0, |end, lexeme| Some(std::mem::replace(end, *end + lexeme.len())));
    let numbers_placeholders = has_params && !offsets.any(|start| is_numbered(&sql[start..]));
    let (mut translated, mut count) = (String::with_capacity(sql.len()), 0);
    for lexeme in lexemes(sql) {
        if lexeme == "?" && numbers_placeholders {
            count += 1;
            translated += &format!(" ${count} ");
        } else if !is_postgresql && INTEGER_TYPES.iter().any(|ty| ty.eq_ignore_ascii_case(lexeme)) {
            translated += "BIGINT";
        } else {
            translated += lexeme;
        }
    }
    translated
}
