//! Parsing of the Basalt-specific clauses at the end of a DDL statement: `USING`, `DISTRIBUTED`,
//! `WAIT APPLIED` and `OPTION`.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::schema::Engine;
use sqlparser::tokenizer::Token;

use crate::ast::{DdlOptions, DdlStmt, DistributedClause, WaitApplied};
use crate::grammar::parameter_list;
use crate::table_ast::{OnCommit, TableStmt};
use crate::token_cursor::Cursor;

/// The forms of the `ON COMMIT` clause.
pub const ON_COMMIT: [(&[&str], OnCommit); 3] = [
    (&["ON", "COMMIT", "PRESERVE", "ROWS"], OnCommit::PreserveRows),
    (&["ON", "COMMIT", "DELETE", "ROWS"], OnCommit::DeleteRows),
    (&["ON", "COMMIT", "DROP"], OnCommit::Drop),
];

/// Returns whether one of the clauses that [`parse`] accepts comes next.
pub fn is_next(cursor: &Cursor<'_>) -> bool {
    let starts: [&[&str]; 4] = [&["DISTRIBUTED"], &["IN", "TIER"], &["WAIT"], &["OPTION"]];
    starts.iter().any(|words| cursor.peek_keywords(words))
        || cursor.peek_keywords(&["USING"]) && !cursor.peek_keywords(&["USING", "INDEX"])
}

/// Parses the Basalt-specific clauses, such as `DISTRIBUTED BY` and `WAIT APPLIED`, that follow the
/// already parsed DDL statement `base`. Returns the statement combined with these clauses.
pub fn parse(cursor: &mut Cursor<'_>, base: TableStmt) -> SqlResult<DdlStmt> {
    let mut ddl = DdlStmt {
        base,
        partitioning: Default::default(),
        engine: None,
        distribution: None,
        options: DdlOptions::default(),
    };
    if let TableStmt::CreateTable(create) = &mut ddl.base {
        if cursor.consume_keyword("USING") {
            ddl.engine = Some(engine(cursor)?);
            // PostgreSQL puts `USING` before `WITH` and `ON COMMIT`.
            if create.parameters.is_empty() && cursor.consume_keyword("WITH") {
                create.parameters = parameter_list(cursor)?;
            }
            create.on_commit = create.on_commit.or_else(|| on_commit(cursor));
        }
        if cursor.consume_keyword("DISTRIBUTED") {
            ddl.distribution = Some(distributed(cursor)?);
        } else if let tier @ Some(_) = tier(cursor)? {
            ddl.distribution = Some(DistributedClause::By { columns: Vec::new(), tier });
        }
    }
    ddl.options = options(cursor)?;
    ddl.options.is_concurrent =
        matches!(&ddl.base, TableStmt::CreateIndex(create) if create.concurrently);
    Ok(ddl)
}

/// Parses the optional `WAIT APPLIED` and `OPTION (TIMEOUT = …)` clauses, which any DDL statement
/// accepts.
pub fn options(cursor: &mut Cursor<'_>) -> SqlResult<DdlOptions> {
    let mut options = DdlOptions::default();
    if cursor.consume_keywords(&["WAIT", "APPLIED"]) {
        options.wait = Some(wait(cursor)?);
    }
    if cursor.consume_keyword("OPTION") {
        options.timeout = Some(timeout(cursor)?);
    }
    Ok(options)
}

/// Parses the name of a table access method.
///
/// # Errors
/// `42704` if there is no such method.
pub fn engine(cursor: &mut Cursor<'_>) -> SqlResult<Engine> {
    let name = cursor.name()?;
    Engine::from_access_method(&name).ok_or_else(|| {
        let message = format!("access method \"{name}\" does not exist");
        SqlError::new(SqlState::UndefinedObject, message)
    })
}

/// Parses the optional `ON COMMIT` clause of a temporary table.
pub fn on_commit(cursor: &mut Cursor<'_>) -> Option<OnCommit> {
    ON_COMMIT.iter().find(|(words, _)| cursor.consume_keywords(words)).map(|(_, action)| *action)
}

/// Parses the rest of a distribution clause, after the keyword `DISTRIBUTED`.
pub fn distributed(cursor: &mut Cursor<'_>) -> SqlResult<DistributedClause> {
    if cursor.consume_keyword("GLOBALLY") {
        return Ok(DistributedClause::Globally);
    }
    cursor.expect_keyword("BY")?;
    cursor.expect_token(&Token::LParen)?;
    let mut columns = vec![cursor.ident()?];
    while cursor.consume_token(&Token::Comma) {
        columns.push(cursor.ident()?);
    }
    cursor.expect_token(&Token::RParen)?;
    Ok(DistributedClause::By { columns, tier: tier(cursor)? })
}

/// Parses an optional `IN TIER` clause, and returns the tier's name.
fn tier(cursor: &mut Cursor<'_>) -> SqlResult<Option<String>> {
    cursor.consume_keywords(&["IN", "TIER"]).then(|| cursor.name()).transpose()
}

fn wait(cursor: &mut Cursor<'_>) -> SqlResult<WaitApplied> {
    if cursor.consume_keyword("GLOBALLY") {
        Ok(WaitApplied::Globally)
    } else if cursor.consume_keyword("LOCALLY") {
        Ok(WaitApplied::Locally)
    } else {
        Err(cursor.unexpected())
    }
}

fn timeout(cursor: &mut Cursor<'_>) -> SqlResult<Duration> {
    cursor.expect_token(&Token::LParen)?;
    cursor.expect_keyword("TIMEOUT")?;
    cursor.expect_token(&Token::Eq)?;
    let timeout = cursor.seconds()?;
    cursor.expect_token(&Token::RParen)?;
    Ok(timeout)
}
