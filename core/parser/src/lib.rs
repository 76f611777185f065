//! The SQL parser: turns query text into statements.
//!
//! sqlparser does not support storage engines, distribution or tiers, and parses `SHOW` and `SET`
//! as MySQL does. A statement is therefore parsed in up to three steps. Basalt's own small grammar
//! (`grammar`) handles the statements that it recognizes by their leading keywords. sqlparser
//! handles all others. Finally, `ddl_options` parses Basalt's clauses at the end of a DDL
//! statement:
//!
//! ```text
//! CREATE TABLE w ( id int PRIMARY KEY ) USING memtx DISTRIBUTED BY (id)
//! └── grammar ───┘ └─── sqlparser ──┘   └──────── DDL options ────────┘
//! ```
//!
//! Operators follow PostgreSQL's rules: `lexer` tokenizes them and `dialect` defines their
//! precedence. `lower` converts whatever sqlparser returns to the tree of [`basalt_ast`].
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`ast`] | the parsed statement |
//! | [`split`], `lexer`, [`span`] | statement splitting, tokenization and source positions |
//! | `grammar`, `token_cursor` | Basalt's own grammar and its token cursor |
//! | `dialect`, `error` | the sqlparser dialect, and conversion of its errors |
//! | `depth`, `flat_lists` | the bound on a tree's depth, and long chains that stay within it |
//! | `ddl_options` | Basalt's clauses at the end of a DDL statement |
//! | `picodata` | the syntax of Picodata that PostgreSQL rejects |
//! | `token_rewrite`, `table_query`, `select_into` | rewrites into syntax that sqlparser accepts |
//! | `conflict_target`, `insert_overriding`, `subscripts` | clauses that sqlparser lacks |
//! | `sentinels` | further clauses, encoded as syntax that sqlparser accepts |
//! | `recursion_clauses` | `SEARCH` and `CYCLE` |
//! | `sql_json` | `JSON_TABLE`, `JSON_VALUE` and the other SQL/JSON functions |
//! | `lower` | conversion of sqlparser's tree, and rejection of other dialects' clauses |
//! | [`identifiers`] | case folding, truncation and qualified names |
//! | `parameterize`, `cache` | automatic parameterization and the parse cache |
//! | `normalize` | the text and ID of a statement without its constants |
//!
//! # Invariants
//!
//! - The result depends only on the text.
//! - No input can cause a panic or a stack overflow, because [`check_depth`] inspects the tokens
//!   first and sqlparser limits its own recursion.
//!
//! # Boundaries
//!
//! This crate must not know about the catalog or the session, so it resolves no names. No type of
//! sqlparser appears in its interface.

mod access_ast;
pub mod ast;
mod cache;
mod conflict_target;
mod database_ast;
mod ddl_options;
mod depth;
mod dialect;
mod error;
mod event_trigger_ast;
mod flat_lists;
mod grammar;
pub mod identifiers;
mod insert_overriding;
mod lexer;
mod lower;
mod normalize;
mod parameterize;
mod partition_clauses;
mod picodata;
pub mod plpgsql_lexer;
mod plugin_ast;
mod policy_ast;
mod recursion_clauses;
pub mod replication_ast;
mod select_into;
mod sentinels;
pub mod span;
pub mod split;
mod sql_json;
mod subscripts;
mod table_ast;
mod table_query;
mod token_cursor;
mod token_rewrite;
mod trigger_ast;
mod variables;

pub use access_ast::*;
pub use ast::IndexAction;
pub use ast::*;
pub use basalt_ast::Exclusion;
pub use cache::parse_cached;
pub use database_ast::{DatabaseChange, DatabaseOptions, DatabaseStmt};
pub use error::offset_error_position;
pub use event_trigger_ast::{EventTriggerAction, EventTriggerStmt};
pub use normalize::{normalize, query_id};
pub use parameterize::{Parameterized, parameterize};
pub use partition_clauses::{AttachAction, AttachStmt, BoundClause, PartitionClauses};
pub use picodata::{Block, BlockStep, ForwardMode, ReadPreference, StepKind, translate_plugin_sql};
pub use plugin_ast::{PluginAction, PluginSetting, PluginStmt};
pub use policy_ast::{PolicyAction, PolicyClauses, PolicyStmt};
pub use sentinels::CURRENT_OF;
pub use span::Source;
pub use split::{StatementSpan, StatementSplitter};
pub use table_ast::*;
pub use trigger_ast::{CreateTriggerStmt, TriggerStmt};
pub use variables::{VariableConflict, Variables};

use basalt_ast::{Expr, QualifiedName, Query, Span};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::garbage::List;
use basalt_fiber::preemption::{Charging, charge};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use depth::check_depth;
use dialect::BasaltDialect;
use lower::{InsertClauses, Lowering};
use token_cursor::Cursor;

/// The maximum length of a query text, in bytes.
pub const TEXT_BYTES_MAX: usize = 16 << 20;
/// The maximum number of operators on one path through an expression, which bounds the depth of the
/// left-deep AST.
pub const OPERATORS_MAX: usize = 2_000;
/// The maximum number of arms of a `CASE`, of operands in a chain of `AND`, `OR`, `||` or `+`, and
/// of operands of all set operations in a statement.
pub const LIST_ITEMS_MAX: usize = 250_000;
/// sqlparser's recursion limit for statements, expressions and queries. sqlparser grows its stack
/// for expressions and queries, but not for `EXPLAIN EXPLAIN …`, which uses 17 KiB per level of a
/// thread's 2 MiB stack.
const RECURSION_MAX: usize = 104;
/// The maximum parenthesis depth. It exceeds the recursion limit, so deeper input can be rejected
/// without parsing it.
const NESTING_MAX: usize = 2 * RECURSION_MAX;

/// The maximum estimated number of tokens after expanding `BETWEEN SYMMETRIC`. Each expansion
/// duplicates its operands, so nested uses would otherwise grow the AST exponentially.
const SYMMETRIC_TOKENS_MAX: u128 = 1 << 22;
/// The maximum number of joins in a statement for which unparenthesized nested joins
/// (`a JOIN b JOIN c ON … ON …`) are accepted.
const NESTED_JOINS_MAX: usize = 8;

/// The [steps](basalt_fiber::preemption) that one pass takes for one token.
const TOKEN_STEPS: usize = 8;

static DIALECT: BasaltDialect = BasaltDialect { nests_joins: true };
static FLAT_JOIN_DIALECT: BasaltDialect = BasaltDialect { nests_joins: false };

/// Returns an iterator over the unparsed statements of a query text, or `54001` if the text is too
/// long.
pub fn split_statements(text: &str) -> SqlResult<StatementSplitter<'_>> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(error::too_complex("The query text is longer than 16 MiB."));
    }
    Ok(StatementSplitter::new(text))
}

/// Parses all statements of a query text, in order. Empty statements are skipped.
pub fn parse(text: &str) -> SqlResult<Vec<ParsedStatement>> {
    split_statements(text)?.map(|span| parse_statement_at(text, span)).collect()
}

/// Parses a text that contains at most one statement. Returns `None` if it is empty, and `42601` if
/// it has several.
pub fn parse_only(text: &str) -> SqlResult<Option<ParsedStatement>> {
    let mut spans = split_statements(text)?;
    let Some(span) = spans.next() else { return Ok(None) };
    let parsed = parse_statement_at(text, span)?;
    if spans.next().is_some() { Err(multiple_commands()) } else { Ok(Some(parsed)) }
}

/// Returns the byte range of the statement that [`parse_only`] would parse. Fails like that
/// function if there are several, but does not check the syntax.
pub fn split_only(text: &str) -> SqlResult<Option<std::ops::Range<usize>>> {
    let mut spans = split_statements(text)?;
    let first = spans.next().map(|span| span.range);
    if spans.next().is_some() { Err(multiple_commands()) } else { Ok(first) }
}

fn multiple_commands() -> SqlError {
    let message = "cannot insert multiple commands into a prepared statement";
    SqlError::new(SqlState::SyntaxError, message)
}

/// Parses the statement at `span` in `text`. Error positions are relative to the whole text.
pub fn parse_statement_at(text: &str, span: StatementSpan) -> SqlResult<ParsedStatement> {
    let StatementSpan { range, end, has_semicolon } = span;
    let parsed = parse_statement_text(&text[range.start..end], has_semicolon);
    let (stmt, clauses) = parsed.map_err(|e| offset_error_position(e, text, range.start))?;
    let picodata::StatementOptions { forward, read_preference, .. } = clauses.options;
    Ok(ParsedStatement { stmt, range, forward, read_preference })
}

/// Parses `text` as exactly one statement, which must end with a semicolon if and only if
/// `has_semicolon` is set. Also returns the clauses that it has in Picodata's dialect.
fn parse_statement_text(text: &str, has_semicolon: bool) -> SqlResult<(Stmt, picodata::Clauses)> {
    let source = Source::new(text);
    let (mut stmt, mut clauses) =
        match parse_tokens(lexer::tokens(&source)?, &source, has_semicolon) {
            Ok(stmt) => (stmt, picodata::Clauses::default()),
            Err(error) if picodata::may_explain(&error) => {
                let translated = picodata::translate(lexer::tokens(&source)?, &source)?;
                let (tokens, clauses) = translated.ok_or(error)?;
                (parse_tokens(tokens, &source, has_semicolon)?, clauses)
            }
            Err(error) => return Err(error),
        };
    picodata::finish(&mut stmt, &mut clauses)?;
    Ok((stmt, clauses))
}

/// Parses the `tokens` of one statement in PostgreSQL's dialect.
fn parse_tokens(
    mut tokens: Vec<TokenWithSpan>,
    source: &Source<'_>,
    has_semicolon: bool,
) -> SqlResult<Stmt> {
    let variables = variables::extract(&mut tokens)?;
    let tokens = table_query::expand(tokens, source)?;
    if partition_clauses::may_apply(&tokens, "ALTER")
        && let Some(stmt) = parse_attach(&tokens, source)?
    {
        return Ok(stmt);
    }
    let (tokens, partitioning) = extract_partitioning(tokens, source)?;
    let tokens = subscripts::encode_targets(encode_clauses(tokens), source);
    let (tokens, overriding) = insert_overriding::extract(tokens);
    let (tokens, conflict_targets) = conflict_target::extract(tokens, source)?;
    let (tokens, into) = select_into::extract(tokens, source)?;
    let tokens = List::from(tokens);
    let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, source);
    let explain_error = |error| grammar::unsupported::clause(error, &tokens, source);
    let inserts = InsertClauses { overriding, conflict_targets };
    let mut stmt = parse_one(&mut cursor, inserts).map_err(explain_error)?;
    if let Stmt::Ddl(ddl) = &mut stmt {
        ddl.partitioning = partitioning;
    }
    if let Some(into) = into {
        stmt = select_into::into_create_table_as(stmt, into)?;
    }
    stmt = match (variables, stmt) {
        (Some(variables), Stmt::Sql(statement)) => Stmt::InRoutine(statement, variables),
        (Some(variables), Stmt::Definition(mut definition, options)) => {
            let Definition::CreateTableAs(create) = &mut *definition else {
                return Err(Variables::not_allowed());
            };
            create.variables = Some(variables);
            Stmt::Definition(definition, options)
        }
        (Some(_), _) => return Err(Variables::not_allowed()),
        (None, stmt) => stmt,
    };
    if cursor.consume_token(&Token::SemiColon) == has_semicolon && cursor.at_end() {
        return Ok(stmt);
    }
    Err(explain_error(cursor.unexpected()))
}

/// Rewrites the clauses of a statement or expression that sqlparser lacks.
fn encode_clauses(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let tokens = recursion_clauses::encode(sql_json::encode(tokens));
    flat_lists::group_unions(token_rewrite::rewrite_tokens(sentinels::encode(tokens)))
}

/// Returns `tokens` without the partitioning clauses of a `CREATE TABLE`, and those clauses.
fn extract_partitioning(
    tokens: Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<(Vec<TokenWithSpan>, PartitionClauses)> {
    let mut extracted = None;
    if partition_clauses::may_apply(&tokens, "CREATE") {
        let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, source);
        extracted = partition_clauses::extract(&mut cursor, source)?;
    }
    Ok(extracted.unwrap_or((tokens, PartitionClauses::default())))
}

/// Parses `ATTACH PARTITION` or `DETACH PARTITION`, or returns `None` for any other statement.
fn parse_attach(tokens: &[TokenWithSpan], source: &Source<'_>) -> SqlResult<Option<Stmt>> {
    let mut cursor = Cursor::new(bounded_parser(tokens)?, tokens, source);
    let Some(stmt) = partition_clauses::parse_attach(&mut cursor, source)? else { return Ok(None) };
    let stmt =
        Stmt::Definition(Box::new(Definition::Attach(stmt)), ddl_options::options(&mut cursor)?);
    cursor.consume_token(&Token::SemiColon);
    if cursor.at_end() { Ok(Some(stmt)) } else { Err(cursor.unexpected()) }
}

/// Parses `text` as a single expression, such as a stored column default.
pub fn parse_expression(text: &str) -> SqlResult<Expr> {
    let source = Source::new(text);
    Lowering::new(&source).expr(&mut parse_raw_expression(&source)?)
}

/// Parses `text` as a single query, such as the printed definition of a view.
pub fn parse_query(text: &str) -> SqlResult<Box<Query>> {
    let source = Source::new(text);
    let tokens = encode_clauses(table_query::expand(lexer::tokens(&source)?, &source)?);
    let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, &source);
    let query = cursor.query()?;
    if cursor.at_end() { Ok(query) } else { Err(cursor.unexpected()) }
}

/// Parses `source` as a single expression, and returns sqlparser's tree.
fn parse_raw_expression(source: &Source<'_>) -> SqlResult<sqlparser::ast::Expr> {
    let tokens = encode_clauses(table_query::expand(lexer::tokens(source)?, source)?);
    let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, source);
    let expression = cursor.with_sqlparser(Parser::parse_expr)?;
    if cursor.at_end() { Ok(expression) } else { Err(cursor.unexpected()) }
}

/// Parses `text` as a possibly qualified name, as in `nextval('s.t')`. Returns `42602` if it is not
/// a valid name.
pub fn parse_name(text: &str) -> SqlResult<QualifiedName> {
    let invalid =
        || SqlError::new(SqlState::InvalidName, format!("invalid name syntax: \"{text}\""));
    let source = Source::new(text);
    let tokens = lexer::tokens(&source).map_err(|_| invalid())?;
    let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, &source);
    let name = cursor.qualified_name().map_err(|_| invalid())?;
    if !cursor.at_end() {
        return Err(invalid());
    }
    // Clear the span, because it does not refer to the statement's text.
    Ok(QualifiedName { span: Span::EMPTY, ..name })
}

/// Parses `text` as a comma-separated list of unqualified names, and returns them case-folded.
pub fn parse_names(text: &str) -> SqlResult<Vec<String>> {
    let source = Source::new(text);
    let tokens = lexer::tokens(&source)?;
    let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, &source);
    let names = cursor.names()?;
    if cursor.at_end() { Ok(names) } else { Err(cursor.unexpected()) }
}

/// Creates a parser for `tokens` whose recursion is bounded. Returns `54001` if the AST would be
/// too deep or too large.
fn bounded_parser(tokens: &[TokenWithSpan]) -> SqlResult<Parser<'static>> {
    check_depth(tokens)?;
    // Each `BETWEEN SYMMETRIC` duplicates its operands, so nesting them grows the AST
    // exponentially.
    let symmetric = tokens.iter().filter(|t| keyword_of(&t.token) == Keyword::SYMMETRIC).count();
    if symmetric > 0 && (tokens.len() as u128) << symmetric.min(64) > SYMMETRIC_TOKENS_MAX {
        return Err(error::too_complex("The statement has too many BETWEEN SYMMETRIC."));
    }
    let joins = tokens.iter().filter(|token| keyword_of(&token.token) == Keyword::JOIN).count();
    let dialect = if joins <= NESTED_JOINS_MAX { &DIALECT } else { &FLAT_JOIN_DIALECT };
    Ok(Parser::new(dialect)
        .with_recursion_limit(RECURSION_MAX)
        .with_tokens_with_locations(tokens.iter().charging(4 * TOKEN_STEPS).cloned().collect()))
}

/// Returns the keyword of `token`. Nearly every pass over the tokens calls this function or
/// [`lexer::is_word`], which therefore charge its work.
fn keyword_of(token: &Token) -> Keyword {
    charge(TOKEN_STEPS);
    match token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

/// Parses the statement at `cursor`. `inserts` were removed from its tokens.
fn parse_one(cursor: &mut Cursor<'_>, inserts: InsertClauses) -> SqlResult<Stmt> {
    let is_concurrent = cursor.consume_token(&sentinels::sentinel(sentinels::CONCURRENTLY));
    if let Some(stmt) = grammar::parse(cursor)? {
        return Ok(stmt);
    }
    // Box the statement immediately, because it is large and is moved several times.
    let mut statement = cursor.with_sqlparser(|parser| parser.parse_statement().map(Box::new))?;
    // If tokens remain, as in `USING INDEX TABLESPACE`, they cause a more precise error than a
    // clause that sqlparser has misread.
    let precise = |error, cursor: &Cursor<'_>| match cursor.peek().token {
        Token::EOF | Token::SemiColon => error,
        _ if ddl_options::is_next(cursor) => error,
        _ => cursor.unexpected(),
    };
    if !lower::is_ddl(&statement) {
        let lowered = cursor.lowering().statement_with(&mut statement, inserts);
        return Ok(Stmt::Sql(Box::new(lowered.map_err(|error| precise(error, cursor))?)));
    }
    let lowered = cursor.lowering().table_statement(&mut statement);
    let mut ddl = ddl_options::parse(cursor, lowered.map_err(|error| precise(error, cursor))?)?;
    ddl.options.is_concurrent |= is_concurrent;
    Ok(Stmt::Ddl(Box::new(ddl)))
}

/// Returns the value of a string literal.
///
/// # Errors
/// `42601` if `text` is anything else.
pub fn parse_string(text: &str) -> SqlResult<String> {
    let source = Source::new(text);
    let tokens = token_rewrite::rewrite_tokens(lexer::tokens(&source)?);
    let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, &source);
    let mut value = cursor.string()?;
    while !cursor.at_end() {
        value += &cursor.string()?;
    }
    Ok(value)
}

#[cfg(test)]
mod tests;
