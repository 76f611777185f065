//! Parsing of `SELECT … INTO name`, which is equivalent to `CREATE TABLE name AS SELECT …`.
//!
//! The `INTO` clause is removed from the token stream, and the remaining query is wrapped in a
//! `CREATE TABLE AS` statement.

use basalt_ast::Statement;
use basalt_base::{SqlError, SqlResult};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::ast::{CreateTableAsStmt, Definition, Stmt};
use crate::identifiers::{QualifiedName, next_name};
use crate::lexer::is_word;
use crate::span::Source;
use crate::table_ast::OnCommit;

/// A parsed `INTO` clause.
pub struct IntoClause {
    name: QualifiedName,
    unlogged: bool,
    is_temporary: bool,
}

/// Removes the `INTO` clause from the tokens of a query. Returns the remaining tokens and the
/// clause, if any.
pub fn extract(
    mut tokens: Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<(Vec<TokenWithSpan>, Option<IntoClause>)> {
    let Some(begin) = find_into(&tokens) else { return Ok((tokens, None)) };
    let visible = |token: &&TokenWithSpan| !matches!(token.token, Token::Whitespace(_));
    let mut next = tokens[begin + 1..].iter().filter(visible).peekable();
    let is_temporary =
        next.next_if(|token| is_word(token, "TEMP") || is_word(token, "TEMPORARY")).is_some();
    let unlogged = next.next_if(|token| is_word(token, "UNLOGGED")).is_some();
    next.next_if(|token| is_word(token, "TABLE"));
    let name = next_name(&mut next, source)?;
    let end = next.peek().map_or(source.text().len(), |token| source.byte(token.span.start));
    let range = source.byte(tokens[begin].span.start)..end;
    tokens.retain(|token| !range.contains(&source.byte(token.span.start)));
    Ok((tokens, Some(IntoClause { name, unlogged, is_temporary })))
}

/// Returns the token index of `INTO` outside parentheses in a query, or `None` if there is none or
/// the statement is not a query.
fn find_into(tokens: &[TokenWithSpan]) -> Option<usize> {
    let mut visible = tokens.iter().filter(|token| !matches!(token.token, Token::Whitespace(_)));
    let first = visible.next()?;
    if !is_word(first, "SELECT") && !is_word(first, "WITH") {
        return None;
    }
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ if depth != 0 => {}
            _ if is_word(token, "INSERT") || is_word(token, "MERGE") => return None,
            _ if is_word(token, "INTO") => return Some(at),
            _ => {}
        }
    }
    None
}

/// Combines a query and its `INTO` clause into a `CREATE TABLE AS` statement. Returns
/// `0A000` if `stmt` is not a query.
pub fn into_create_table_as(stmt: Stmt, into: IntoClause) -> SqlResult<Stmt> {
    let query = match stmt {
        Stmt::Sql(statement) => match *statement {
            Statement::Query(query) => query,
            _ => return Err(SqlError::unsupported("INTO in this position")),
        },
        _ => return Err(SqlError::unsupported("INTO in this position")),
    };
    let create = CreateTableAsStmt {
        variables: None,
        name: into.name,
        if_not_exists: false,
        unlogged: into.unlogged,
        temporary: into.is_temporary.then_some(OnCommit::PreserveRows),
        columns: Vec::new(),
        engine: None,
        distribution: None,
        parameters: Vec::new(),
        query,
        is_select_into: true,
        is_view: false,
        with_data: true,
    };
    let definition = Box::new(Definition::CreateTableAs(create));
    Ok(Stmt::Definition(definition, Default::default()))
}
