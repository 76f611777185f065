//! Statements read by our own grammar, chosen by their first words.

mod access;
mod comment;
mod copy;
mod definition;
mod do_block;
mod function;
mod named;
pub mod refused;
mod sequence;
mod session;
mod system;
mod table_as;
mod user_type;
mod view;

use std::ops::Range;

use sqlparser::tokenizer::Token;

use super::cursor::Cursor;
use super::statement::Stmt;
use super::tail;
use crate::base::{SqlError, SqlResult};

/// Reads a statement of ours, or nothing if the first words are not ours.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Stmt>> {
    if let Some(what) = ["CREATE", "DROP"].into_iter().find(|verb| cursor.sees(&[verb, "DATABASE"]))
    {
        return Err(SqlError::unsupported(format_args!("{what} DATABASE"))
            .with_hint("There is one database; connect to it by any name."));
    }
    if let Some(what) = refused::statement(cursor) {
        return Err(SqlError::unsupported(what));
    }
    if let Some(stmt) = session::parse(cursor)? {
        return Ok(Some(Stmt::Session(stmt)));
    }
    if let Some(stmt) = named::parse(cursor)? {
        return Ok(Some(Stmt::Session(stmt)));
    }
    if let Some(stmt) = copy::parse(cursor)? {
        return Ok(Some(Stmt::Copy(Box::new(stmt))));
    }
    let mut definition = definition::parse(cursor)?;
    for parse in [
        sequence::parse,
        view::parse,
        table_as::parse,
        user_type::parse,
        comment::parse,
        do_block::parse,
        function::parse,
    ] {
        definition = match definition {
            None => parse(cursor)?,
            found => found,
        };
    }
    if let Some(definition) = definition {
        return Ok(Some(Stmt::Definition(Box::new(definition), tail::options(cursor)?)));
    }
    if let Some(stmt) = access::parse(cursor)? {
        return Ok(Some(Stmt::Access(stmt)));
    }
    Ok(system::parse(cursor)?.map(Stmt::AlterSystem))
}

/// Where a statement is that is part of another one: a query or, where `changes`, a change of rows.
fn query_text(cursor: &mut Cursor<'_>, changes: bool) -> SqlResult<Range<usize>> {
    let start = cursor.offset();
    let begins = |words: &[&str]| words.iter().any(|word| cursor.sees(&[word]));
    let is_query = begins(&["SELECT", "WITH", "VALUES"]) || cursor.next().token == Token::LParen;
    let is_change = changes && begins(&["INSERT", "UPDATE", "DELETE", "MERGE"]);
    if !is_query && !is_change {
        return Err(cursor.unexpected());
    }
    cursor.foreign(|parser| parser.parse_statement().map(drop))?;
    Ok(start..cursor.offset())
}
