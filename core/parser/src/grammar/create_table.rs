//! Parsing of `CREATE TABLE` with a list of elements. sqlparser parses each column and constraint,
//! but accepts `LIKE` only as the sole element, and without most options.

use basalt_base::{SqlError, SqlResult};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::alter_table::parameter_list;
use crate::ddl_options::on_commit;
use crate::table_ast::{CreateTable, LikeClause, LikeOptions};
use crate::token_cursor::Cursor;

/// The `INCLUDING` and `EXCLUDING` options that are accepted but have no effect.
const WITHOUT_EFFECT: [&str; 3] = ["COMPRESSION", "STATISTICS", "STORAGE"];

/// Parses the statement up to Basalt's own clauses, or returns `None` for any other statement.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<CreateTable>> {
    let is_at =
        |offset, words: &[&str]| words.iter().any(|of| cursor.peek_keywords_at(offset, &[of]));
    let has_scope = is_at(1, &["GLOBAL", "LOCAL"]);
    let is_temporary = is_at(1 + usize::from(has_scope), &["TEMP", "TEMPORARY"]);
    let unlogged = is_at(1, &["UNLOGGED"]);
    let offset = 1 + usize::from(has_scope && is_temporary) + usize::from(is_temporary || unlogged);
    if !is_at(0, &["CREATE"]) || !is_at(offset, &["TABLE"]) {
        return Ok(None);
    }
    (0..=offset).for_each(|_| cursor.advance());
    let mut create = CreateTable {
        if_not_exists: cursor.consume_keywords(&["IF", "NOT", "EXISTS"]),
        name: cursor.qualified_name()?,
        unlogged,
        is_temporary,
        on_commit: None,
        columns: Vec::new(),
        likes: Vec::new(),
        constraints: Vec::new(),
        parameters: Vec::new(),
    };
    let has_list = cursor.consume_token(&Token::LParen);
    if has_list && !cursor.consume_token(&Token::RParen) {
        cursor.list(|cursor| element(cursor, &mut create))?;
        cursor.expect_token(&Token::RParen)?;
    }
    if cursor.peek_keywords(&["INHERITS"]) {
        return Err(SqlError::unsupported("INHERITS"));
    }
    if cursor.consume_keyword("WITH") {
        create.parameters = parameter_list(cursor)?;
    }
    create.on_commit = on_commit(cursor);
    if cursor.peek_keywords(&["AS"]) {
        return Err(SqlError::unsupported("CREATE TABLE AS with column types or constraints"));
    }
    if has_list { Ok(Some(create)) } else { Err(cursor.unexpected()) }
}

/// Parses a column, a table constraint or `LIKE`, and adds it to `create`.
fn element(cursor: &mut Cursor<'_>, create: &mut CreateTable) -> SqlResult<()> {
    if cursor.consume_keyword("LIKE") {
        let (name, including) = (cursor.qualified_name()?, like_options(cursor)?);
        create.likes.push(LikeClause { name, position: create.columns.len(), including });
    } else if let Some(mut parsed) =
        cursor.with_sqlparser(Parser::parse_optional_table_constraint)?
    {
        create.constraints.push(cursor.lower_element(|of| of.constraint(&mut parsed, None))?);
    } else if matches!(cursor.peek().token, Token::Word(_)) {
        let mut parsed = cursor.with_sqlparser(Parser::parse_column_def)?;
        create.columns.push(cursor.lower_element(|of| of.column(&mut parsed))?);
    } else {
        return Err(cursor.unexpected());
    }
    Ok(())
}

fn like_options(cursor: &mut Cursor<'_>) -> SqlResult<LikeOptions> {
    let mut including = LikeOptions::default();
    loop {
        let value = cursor.consume_keyword("INCLUDING");
        if !value && !cursor.consume_keyword("EXCLUDING") {
            return Ok(including);
        }
        let is_next = |word: &str| cursor.peek_keywords(&[word]);
        let fields = [
            ("COMMENTS", &mut including.comments),
            ("CONSTRAINTS", &mut including.constraints),
            ("DEFAULTS", &mut including.defaults),
            ("GENERATED", &mut including.generated),
            ("IDENTITY", &mut including.identity),
            ("INDEXES", &mut including.indexes),
        ];
        let mut is_known = WITHOUT_EFFECT.into_iter().any(is_next);
        for (_, field) in fields.into_iter().filter(|(word, _)| is_next("ALL") || is_next(word)) {
            (*field, is_known) = (value, true);
        }
        if !is_known {
            return Err(cursor.unexpected());
        }
        cursor.advance();
    }
}
