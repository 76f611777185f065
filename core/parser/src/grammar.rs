//! Basalt's own grammar, for statements that sqlparser does not parse as PostgreSQL does. A
//! statement is recognized by its leading keywords.

mod access_method;
mod acl;
mod aggregate;
mod alias;
pub(crate) mod alter_index;
mod alter_system;
mod alter_table;
mod catalog_update;
mod collation;
mod comment;
mod copy;
mod create_table;
mod create_table_as;
mod database;
mod distribution;
mod do_block;
mod event_trigger;
mod extension;
mod function;
mod plugin;
mod policy;
mod prepare_cursor;
mod replication;
mod role;
mod schema;
mod search_configuration;
mod sequence;
mod session;
mod statistics;
mod trigger;
pub mod unsupported;
mod user_type;
mod view;

use std::ops::Range;

use basalt_base::{SqlError, SqlResult};
use sqlparser::tokenizer::Token;

pub use self::alter_table::parameter_list;
use crate::ast::Stmt;
use crate::ddl_options;
use crate::table_ast::TableStmt;
use crate::token_cursor::Cursor;

/// Fails with `42601` for words before `INDEX` that sqlparser would accept and ignore.
fn reject_index_modifiers(cursor: &mut Cursor<'_>) -> SqlResult<()> {
    const MODIFIERS: [&str; 7] =
        ["OR", "ALTER", "GLOBAL", "LOCAL", "TEMP", "TEMPORARY", "TRANSIENT"];
    let is_at = |at, words: &[&str]| words.iter().any(|word| cursor.peek_keywords_at(at, &[word]));
    if !is_at(0, &["CREATE"]) {
        return Ok(());
    }
    let count = (1..).take_while(|at| is_at(*at, &MODIFIERS)).count();
    if count == 0 || !is_at(1 + count, &["INDEX", "UNIQUE"]) {
        return Ok(());
    }
    let is_global = is_at(1, &["GLOBAL"]);
    cursor.advance();
    let error = cursor.unexpected();
    Err(if is_global { error.with_hint("Use CREATE INDEX ... WITH (global).") } else { error })
}

/// Parses the next statement with Basalt's own grammar. Returns `None`, without consuming tokens,
/// if the statement is left to sqlparser.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Stmt>> {
    if let Some(feature) = unsupported::statement(cursor) {
        return Err(SqlError::unsupported(feature));
    }
    reject_index_modifiers(cursor)?;
    if let Some(stmt) = session::parse(cursor)? {
        return Ok(Some(Stmt::Session(stmt)));
    }
    if let Some(stmt) = prepare_cursor::parse(cursor)? {
        return Ok(Some(Stmt::Session(stmt)));
    }
    if let Some(stmt) = copy::parse(cursor)? {
        return Ok(Some(Stmt::Copy(Box::new(stmt))));
    }
    if let Some(body) = do_block::parse(cursor)? {
        return Ok(Some(Stmt::Do(body)));
    }
    if let Some(body) = catalog_update::parse(cursor)? {
        return Ok(Some(Stmt::Do(body)));
    }
    let mut definition = schema::parse(cursor)?;
    for parse in [
        sequence::parse,
        distribution::parse,
        access_method::parse,
        alter_index::parse,
        view::parse,
        create_table_as::parse,
        user_type::parse,
        replication::parse,
        collation::parse,
        extension::parse,
        statistics::parse,
        event_trigger::parse,
        comment::parse,
        trigger::parse,
        policy::parse,
        function::parse,
        alias::parse,
        search_configuration::parse,
        role::parse_owned,
        database::parse,
    ] {
        definition = match definition {
            None => parse(cursor)?,
            found => found,
        };
    }
    if let Some(definition) = definition {
        return Ok(Some(Stmt::Definition(Box::new(definition), ddl_options::options(cursor)?)));
    }
    let table = match create_table::parse(cursor)? {
        Some(create) => Some(TableStmt::CreateTable(create)),
        None => alter_table::parse(cursor)?.map(TableStmt::AlterTable),
    };
    if let Some(table) = table {
        return Ok(Some(Stmt::Ddl(Box::new(ddl_options::parse(cursor, table)?))));
    }
    if let Some(stmt) = plugin::parse(cursor)? {
        return Ok(Some(Stmt::Plugin(stmt)));
    }
    if let Some(stmt) = role::parse(cursor)? {
        return Ok(Some(Stmt::Access(stmt)));
    }
    if let Some(stmt) = acl::parse(cursor)? {
        return Ok(Some(Stmt::Access(stmt)));
    }
    Ok(alter_system::parse(cursor)?.map(Stmt::AlterSystem))
}

/// Parses an embedded query, or also a DML statement if `allows_dml` is set, and returns its byte
/// range in the text.
fn query_text(cursor: &mut Cursor<'_>, allows_dml: bool) -> SqlResult<Range<usize>> {
    let start = cursor.offset();
    let begins = |words: &[&str]| words.iter().any(|word| cursor.peek_keywords(&[word]));
    let is_query = begins(&["SELECT", "WITH", "VALUES"]) || cursor.peek().token == Token::LParen;
    let is_dml = allows_dml && begins(&["INSERT", "UPDATE", "DELETE", "MERGE"]);
    if !is_query && !is_dml {
        return Err(cursor.unexpected());
    }
    cursor.with_sqlparser(|parser| parser.parse_statement().map(drop))?;
    Ok(cursor.range_from(start))
}
