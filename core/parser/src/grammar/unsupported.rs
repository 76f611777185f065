//! Recognition of PostgreSQL syntax that Basalt does not support.
//!
//! sqlparser would report a syntax error for these constructs or parse them as something else.
//! Matching their keywords lets Basalt return `0A000` with the name of the feature instead.

use basalt_base::{SqlError, SqlState};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::keyword_of;
use crate::span::Source;
use crate::token_cursor::Cursor;

/// The leading keywords of unsupported statements, without `OR REPLACE`.
const STATEMENTS: &[&str] = &[
    "BACKUP",
    "AUDIT POLICY",
    "SECURITY LABEL",
    "IMPORT FOREIGN SCHEMA",
    "ALTER LARGE OBJECT",
    "CREATE DEFAULT CONVERSION",
    "CREATE UNLOGGED MATERIALIZED VIEW",
    "EXPLAIN CREATE",
    "EXPLAIN DECLARE",
    "EXPLAIN REFRESH",
];

/// The object types for which `CREATE`, `ALTER` and `DROP` are all unsupported.
const OBJECTS: &[&str] = &[
    "ACCESS METHOD",
    "CONVERSION",
    "FOREIGN DATA WRAPPER",
    "FOREIGN TABLE",
    "LANGUAGE",
    "PROCEDURAL LANGUAGE",
    "RULE",
    "SERVER",
    "TABLESPACE",
    "TEXT SEARCH DICTIONARY",
    "TEXT SEARCH PARSER",
    "TEXT SEARCH TEMPLATE",
    "TRANSFORM",
    "TRUSTED LANGUAGE",
    "TRUSTED PROCEDURAL LANGUAGE",
    "USER MAPPING FOR",
    "USER MAPPING IF",
];

/// The clauses for which a syntax error is reported as an unsupported feature instead. Each entry
/// holds the statement's leading keywords, the token sequence within which the syntax error must
/// occur, and the feature name for the message. `_` matches any token.
const CLAUSES: &[(&str, &str, &str)] = &[
    ("ALTER TABLE", "SET TABLESPACE", "SET TABLESPACE"),
    ("ALTER TABLE", ", SET ACCESS METHOD", "SET ACCESS METHOD with other actions"),
    ("ALTER TABLE", "SET ACCESS METHOD _ ,", "SET ACCESS METHOD with other actions"),
    ("ALTER TABLE", "OF", "a typed table"),
    ("ALTER TABLE", "NOT OF", "a typed table"),
    ("ALTER TABLE", "ALL IN TABLESPACE", "ALTER TABLE ALL IN TABLESPACE"),
    ("ALTER SEQUENCE", "SET LOGGED", "SET LOGGED"),
    ("ALTER SEQUENCE", "SET UNLOGGED", "SET UNLOGGED"),
    ("", "IS DOCUMENT", "IS DOCUMENT"),
    ("ALTER TYPE", "ADD ATTRIBUTE", "ALTER TYPE … ATTRIBUTE"),
    ("ALTER TYPE", "DROP ATTRIBUTE", "ALTER TYPE … ATTRIBUTE"),
    ("ALTER TYPE", "ALTER ATTRIBUTE", "ALTER TYPE … ATTRIBUTE"),
    ("CREATE TABLE", "COMPRESSION", "COMPRESSION"),
    ("CREATE TABLE", "OF", "a typed table"),
    ("", "ROWS FROM (", "this form of ROWS FROM"),
    ("ALTER TABLE", "SET EXPRESSION", "SET EXPRESSION"),
    ("CREATE", "CONSTRAINT _ NOT NULL _", "NOT NULL as a table constraint"),
    ("ALTER TABLE", "ADD CONSTRAINT _ NOT NULL", "NOT NULL as a table constraint"),
    ("", "AT LOCAL", "AT LOCAL"),
    ("", "WITHOUT OVERLAPS", "WITHOUT OVERLAPS"),
    ("", ", PERIOD _", "a foreign key with PERIOD"),
    ("ALTER", "SET STATISTICS DEFAULT", "SET STATISTICS DEFAULT"),
    ("ANALYZE", "ONLY _", "ANALYZE ONLY"),
    ("VACUUM", "ONLY _", "VACUUM ONLY"),
    ("CREATE AGGREGATE", "ORDER BY", "a user-defined ordered-set aggregate"),
    ("CREATE AGGREGATE", "ORDER BY _", "a user-defined ordered-set aggregate"),
    ("", "XMLELEMENT ( NAME _", "XMLELEMENT"),
    ("", "XMLFOREST (", "XMLFOREST"),
    ("", "XMLPI ( NAME _", "XMLPI"),
    ("", ") . * _", "the fields of a row"),
    ("", "_ ) . *", "the fields of a row"),
    ("", ". * IS _", "a test of table.*"),
    ("CREATE", "AS EXECUTE", "CREATE TABLE AS EXECUTE"),
    ("CREATE TABLE", ") WITH (", "a storage parameter of a key"),
    ("ALTER TABLE", ") WITH (", "a storage parameter of a key"),
    ("MERGE", "( _ [", "INSERT into a part of a column in MERGE"),
    ("MERGE", ", _ [", "INSERT into a part of a column in MERGE"),
    ("ALTER INDEX", "SET TABLESPACE", "SET TABLESPACE"),
    ("ALTER INDEX", "ALL IN TABLESPACE", "ALTER INDEX ALL IN TABLESPACE"),
    ("ALTER INDEX", "DEPENDS ON EXTENSION", "DEPENDS ON EXTENSION"),
    ("ALTER INDEX", "NO DEPENDS ON EXTENSION", "DEPENDS ON EXTENSION"),
    ("ALTER TYPE", "RENAME ATTRIBUTE", "ALTER TYPE … ATTRIBUTE"),
    ("ALTER TYPE", "SET (", "ALTER TYPE … SET (…)"),
    ("ALTER TABLE", "COMPRESSION _", "COMPRESSION"),
    ("CREATE", "WITH ( _ )", "a storage parameter"),
    ("CREATE", "WITH ( _ ,", "a storage parameter"),
    ("CREATE", "TOAST . _", "a storage parameter"),
    ("CREATE", "= _ , _ )", "a storage parameter"),
    ("CREATE", "UNIQUE WITH (", "a storage parameter of a key"),
    ("CREATE", "KEY WITH (", "a storage parameter of a key"),
    ("CREATE", "TABLESPACE _", "a tablespace"),
    ("", "USING INDEX TABLESPACE _", "a tablespace"),
    ("", "SEQUENCE NAME _", "SEQUENCE NAME in this position"),
    ("CREATE", ") NOT VALID", "NOT VALID in CREATE TABLE"),
    ("CREATE", "% TYPE", "%TYPE"),
    ("", "NATIONAL CHARACTER", "NATIONAL CHARACTER"),
    ("", "NATIONAL CHAR", "NATIONAL CHARACTER"),
    ("CREATE", "TRANSFORM FOR TYPE", "CREATE FUNCTION … TRANSFORM"),
    ("CREATE", "AS _ , _", "a function in an object file"),
    ("", "FROM CURRENT", "SET … FROM CURRENT"),
    ("SET", "SET CATALOG _", "SET CATALOG"),
    ("RESET", "TRANSACTION ISOLATION LEVEL", "RESET TRANSACTION ISOLATION LEVEL"),
    ("", "AS SETOF _", "a cast to SETOF"),
    ("", "IS NOT DOCUMENT", "IS DOCUMENT"),
    ("", "UESCAPE _", "UESCAPE"),
    ("", "U & _", "an identifier with Unicode escapes"),
    ("ALTER TABLE", "TABLE _ *", "an asterisk after a table name"),
    ("", "FROM _ *", "an asterisk after a table name"),
    ("", "JOIN _ *", "an asterisk after a table name"),
    ("ALTER TABLE", "ONLY ( _", "ALTER TABLE ONLY (…)"),
    ("MERGE", "INSERT DEFAULT VALUES", "INSERT DEFAULT VALUES in MERGE"),
    ("MERGE", "JOIN", "a join without parentheses as the source of MERGE"),
    ("MERGE", "_ JOIN", "a join without parentheses as the source of MERGE"),
    ("MERGE", "_ OUTER JOIN", "a join without parentheses as the source of MERGE"),
    ("SELECT", "COLLATE _ )", "COLLATE in a column definition list"),
    ("SELECT", "COLLATE _ ,", "COLLATE in a column definition list"),
    ("CREATE INDEX", "( _ =", "a parameter of an operator class"),
    ("CREATE UNIQUE INDEX", "( _ =", "a parameter of an operator class"),
    ("", "OPERATOR ( _ . _ )", "prefix OPERATOR(…)"),
];

/// The unsupported constructs that have their own grammar, such as `XMLTABLE (…)`. A syntax error
/// anywhere after the opening tokens is reported as an unsupported feature. Each entry holds the
/// statement's leading keywords, the opening tokens and the feature name.
const OPENINGS: &[(&str, &str, &str)] = &[
    ("", "RETURNING WITH (", "RETURNING WITH"),
    ("", "XMLEXISTS (", "XMLEXISTS"),
    ("", "XMLPARSE (", "XMLPARSE"),
    ("", "XMLROOT (", "XMLROOT"),
    ("", "XMLSERIALIZE (", "XMLSERIALIZE"),
    ("", "XMLTABLE (", "XMLTABLE"),
];

/// Returns the name of the upcoming statement if it is unsupported as a whole, and `None`
/// otherwise.
pub fn statement(cursor: &Cursor<'_>) -> Option<String> {
    // Fast path for queries and DML.
    if matches!(
        keyword_of(&cursor.peek().token),
        Keyword::SELECT | Keyword::INSERT | Keyword::UPDATE | Keyword::DELETE | Keyword::WITH
    ) {
        return None;
    }
    let is_next = |text: &str| cursor.peek_keywords(&text.split(' ').collect::<Vec<_>>());
    if let Some(name) = STATEMENTS.iter().find(|name| is_next(name)) {
        return Some(name.to_string());
    }
    let verb =
        ["CREATE OR REPLACE", "CREATE", "ALTER", "DROP"].into_iter().find(|verb| is_next(verb))?;
    let object = OBJECTS.iter().find(|object| is_next(&format!("{verb} {object}")))?;
    // PL/pgSQL is created as an extension.
    if verb.starts_with("CREATE")
        && ["LANGUAGE", "PROCEDURAL LANGUAGE"].contains(object)
        && is_next(&format!("{verb} {object} PLPGSQL"))
    {
        return None;
    }
    let object = object.trim_end_matches(" FOR").trim_end_matches(" IF");
    Some(format!("{} {object}", verb.trim_end_matches(" OR REPLACE")))
}

/// Returns a `0A000` (feature not supported) error in place of `error` if that is a syntax error
/// within a known unsupported clause, and otherwise returns `error` unchanged. `tokens` and
/// `source` are the statement's tokens and text.
pub fn clause(error: SqlError, tokens: &[TokenWithSpan], source: &Source<'_>) -> SqlError {
    if error.state != SqlState::SyntaxError || error.fields.position.is_none() {
        return error;
    }
    let tokens: Vec<&TokenWithSpan> =
        tokens.iter().filter(|token| !matches!(token.token, Token::Whitespace(_))).collect();
    let is_error_token =
        |token: &&TokenWithSpan| source.position(token.span.start) == error.fields.position;
    // If no token has the error's position, the error is at the end of the input.
    let error_index =
        tokens.iter().position(is_error_token).unwrap_or(tokens.len().saturating_sub(1));
    let is_at = |start: usize, words: &str| {
        words.split(' ').enumerate().all(|(nth, word)| {
            let token = tokens.get(start + nth);
            token.is_some_and(|token| {
                word == "_" || source.token_text(token.span).eq_ignore_ascii_case(word)
            })
        })
    };
    let stops_in = |words: &str| {
        let length = words.split(' ').count();
        (error_index.saturating_sub(length - 1)..=error_index).any(|start| is_at(start, words))
    };
    let stops_after = |words: &str| (0..error_index).any(|start| is_at(start, words));
    let begins = |first: &str| first.is_empty() || is_at(0, first);
    let opening = OPENINGS.iter().find(|(first, words, _)| begins(first) && stops_after(words));
    let found = opening
        .or_else(|| CLAUSES.iter().find(|(first, words, _)| begins(first) && stops_in(words)));
    found.map_or(error, |(_, _, name)| SqlError::unsupported(name))
}
