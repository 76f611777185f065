//! Finds the `INSERT` to which a clause belongs that was parsed separately from its statement.

use basalt_base::{SqlError, SqlResult};
use sqlparser::ast::{Insert, Query, SetExpr, Statement};
use sqlparser::tokenizer::Location;

/// Returns the last `INSERT` of `statement` that starts before `clause`. It may be the statement
/// itself, its main part after `WITH`, a `WITH` query, or the subject of `EXPLAIN`.
///
/// # Errors
/// `0A000`, naming the clause as `name`, if there is no such `INSERT`.
pub fn insert_before<'s>(
    statement: &'s mut Statement,
    clause: Location,
    name: &str,
) -> SqlResult<&'s mut Insert> {
    let mut all = Vec::new();
    in_statement(statement, &mut all);
    let last = all.into_iter().rfind(|insert| insert.insert_token.0.span.start < clause);
    last.ok_or_else(|| SqlError::unsupported(format_args!("{name} in this position")))
}

fn in_statement<'s>(statement: &'s mut Statement, all: &mut Vec<&'s mut Insert>) {
    match statement {
        Statement::Insert(insert) => all.push(insert),
        Statement::Query(query) => in_query(query, all),
        Statement::Explain { statement, .. } => in_statement(statement, all),
        _ => {}
    }
}

fn in_query<'s>(query: &'s mut Query, all: &mut Vec<&'s mut Insert>) {
    for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
        in_query(&mut cte.query, all);
    }
    if let SetExpr::Insert(statement) = &mut *query.body {
        in_statement(statement, all);
    }
}
