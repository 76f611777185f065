//! Parsing of `CREATE`, `ALTER`, `DROP` and `COMMENT ON` for publications and subscriptions.

use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::tokenizer::Token;

use super::schema::role;
use crate::ast::Definition;
use crate::replication_ast::{
    DescribeAction, PublicationAction, PublicationObject, ReplicationOption, ReplicationStmt,
    SubscriptionAction,
};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    for words in [&["CREATE"][..], &["ALTER"], &["DROP"], &["COMMENT", "ON"]] {
        let parse = match cursor.peek_keywords(words) {
            true if cursor.peek_keywords_at(words.len(), &["PUBLICATION"]) => publication,
            true if cursor.peek_keywords_at(words.len(), &["SUBSCRIPTION"]) => subscription,
            _ => continue,
        };
        cursor.consume_keywords(words);
        cursor.ident()?;
        return parse(cursor, words[0]).map(|stmt| Some(Definition::Replication(stmt)));
    }
    Ok(None)
}

/// Parses the rest of a statement that starts with `verb` and `PUBLICATION`.
fn publication(cursor: &mut Cursor<'_>, verb: &str) -> SqlResult<ReplicationStmt> {
    if verb == "DROP" {
        let (if_exists, names) = (cursor.consume_keywords(&["IF", "EXISTS"]), cursor.names()?);
        skip_drop_behavior(cursor);
        return Ok(ReplicationStmt::DropPublications { names, if_exists });
    }
    let (name, mut options) = (cursor.name()?, Vec::new());
    let action = if verb == "CREATE" {
        let has_all_tables = cursor.consume_keywords(&["FOR", "ALL", "TABLES"]);
        let has_list = !has_all_tables && cursor.consume_keyword("FOR");
        let objects = if has_list { objects(cursor)? } else { Vec::new() };
        options = with_options(cursor)?;
        PublicationAction::Create { has_all_tables, objects }
    } else if let Some(action) = describe(cursor, verb)? {
        PublicationAction::Describe(action)
    } else if cursor.consume_keyword("ADD") {
        PublicationAction::Add(objects(cursor)?)
    } else if cursor.consume_keyword("DROP") {
        PublicationAction::Remove(objects(cursor)?)
    } else {
        cursor.expect_keyword("SET")?;
        if cursor.peek().token == Token::LParen {
            options = option_list(cursor)?;
            PublicationAction::SetOptions
        } else {
            PublicationAction::Set(objects(cursor)?)
        }
    };
    Ok(ReplicationStmt::Publication { name, action, options })
}

/// Parses a list in which an element without keywords is of the same kind as the one before it.
fn objects(cursor: &mut Cursor<'_>) -> SqlResult<Vec<PublicationObject>> {
    let mut is_table = None;
    cursor.list(|cursor| {
        if cursor.consume_keyword("TABLE") {
            is_table = Some(true);
        } else if cursor.consume_keywords(&["TABLES", "IN", "SCHEMA"]) {
            is_table = Some(false);
        }
        match is_table {
            Some(true) => table(cursor),
            Some(false) => schema(cursor),
            None => Err(located(cursor, "invalid publication object list").with_detail(
                "One of TABLE or TABLES IN SCHEMA must be specified before a standalone table or schema name.",
            )),
        }
    })
}

fn table(cursor: &mut Cursor<'_>) -> SqlResult<PublicationObject> {
    cursor.consume_keyword("ONLY");
    let (name, mut columns, mut filter) = (cursor.qualified_name()?, None, None);
    cursor.consume_token(&Token::Mul);
    if cursor.consume_token(&Token::LParen) {
        columns = Some(cursor.names()?);
        cursor.expect_token(&Token::RParen)?;
    }
    if cursor.consume_keyword("WHERE") {
        cursor.expect_token(&Token::LParen)?;
        filter = Some(Box::new(cursor.expr()?));
        cursor.expect_token(&Token::RParen)?;
    }
    Ok(PublicationObject::Table { name, columns, filter })
}

fn schema(cursor: &mut Cursor<'_>) -> SqlResult<PublicationObject> {
    if !cursor.consume_keyword("CURRENT_SCHEMA") {
        return cursor.name().map(|name| PublicationObject::Schema(Some(name)));
    }
    // The token rewriter has made a function call of the keyword.
    if cursor.consume_token(&Token::LParen) {
        cursor.expect_token(&Token::RParen)?;
    }
    Ok(PublicationObject::Schema(None))
}

/// Returns a syntax error with `message` at the next token.
fn located(cursor: &Cursor<'_>, message: &str) -> SqlError {
    let mut error = SqlError::new(SqlState::SyntaxError, message);
    error.fields.position = cursor.unexpected().fields.position;
    error
}

/// Parses the rest of a statement that starts with `verb` and `SUBSCRIPTION`.
fn subscription(cursor: &mut Cursor<'_>, verb: &str) -> SqlResult<ReplicationStmt> {
    let if_exists = verb == "DROP" && cursor.consume_keywords(&["IF", "EXISTS"]);
    let name = cursor.name()?;
    let action = match verb {
        "CREATE" => {
            cursor.expect_keyword("CONNECTION")?;
            let connection = cursor.string()?;
            cursor.expect_keyword("PUBLICATION")?;
            SubscriptionAction::Create { connection, publications: cursor.names()? }
        }
        "DROP" => {
            skip_drop_behavior(cursor);
            SubscriptionAction::Drop { if_exists }
        }
        _ => match describe(cursor, verb)? {
            Some(action) => SubscriptionAction::Describe(action),
            None => subscription_alteration(cursor)?,
        },
    };
    let options = match action {
        SubscriptionAction::SetOptions | SubscriptionAction::Skip => option_list(cursor)?,
        _ => with_options(cursor)?,
    };
    Ok(ReplicationStmt::Subscription { name, action, options })
}

fn subscription_alteration(cursor: &mut Cursor<'_>) -> SqlResult<SubscriptionAction> {
    Ok(if cursor.consume_keyword("CONNECTION") {
        SubscriptionAction::SetConnection(cursor.string()?)
    } else if cursor.consume_keywords(&["SET", "PUBLICATION"]) {
        SubscriptionAction::SetPublications(cursor.names()?)
    } else if cursor.consume_keywords(&["ADD", "PUBLICATION"]) {
        SubscriptionAction::AddPublications(cursor.names()?)
    } else if cursor.consume_keywords(&["DROP", "PUBLICATION"]) {
        SubscriptionAction::DropPublications(cursor.names()?)
    } else if cursor.consume_keywords(&["REFRESH", "PUBLICATION"]) {
        SubscriptionAction::RefreshPublications
    } else if cursor.consume_keywords(&["REFRESH", "SEQUENCES"]) {
        SubscriptionAction::RefreshSequences
    } else if cursor.consume_keyword("ENABLE") {
        SubscriptionAction::SetEnabled(true)
    } else if cursor.consume_keyword("DISABLE") {
        SubscriptionAction::SetEnabled(false)
    } else if cursor.consume_keyword("SKIP") {
        SubscriptionAction::Skip
    } else {
        cursor.expect_keyword("SET").map(|()| SubscriptionAction::SetOptions)?
    })
}

/// Parses the text of a comment, `OWNER TO` or `RENAME TO`, or returns `None` for another action.
fn describe(cursor: &mut Cursor<'_>, verb: &str) -> SqlResult<Option<DescribeAction>> {
    Ok(Some(if verb == "COMMENT" {
        cursor.expect_keyword("IS")?;
        let is_null = cursor.consume_keyword("NULL");
        DescribeAction::Comment(if is_null { None } else { Some(cursor.string()?) })
    } else if cursor.consume_keywords(&["OWNER", "TO"]) {
        DescribeAction::OwnerTo(role(cursor)?)
    } else if cursor.consume_keywords(&["RENAME", "TO"]) {
        DescribeAction::RenameTo(cursor.name()?)
    } else {
        return Ok(None);
    }))
}

/// Consumes `CASCADE` or `RESTRICT`, which make no difference because there are no dependents.
fn skip_drop_behavior(cursor: &mut Cursor<'_>) {
    let _ = cursor.consume_keyword("CASCADE") || cursor.consume_keyword("RESTRICT");
}

fn with_options(cursor: &mut Cursor<'_>) -> SqlResult<Vec<ReplicationOption>> {
    if cursor.consume_keyword("WITH") { option_list(cursor) } else { Ok(Vec::new()) }
}

fn option_list(cursor: &mut Cursor<'_>) -> SqlResult<Vec<ReplicationOption>> {
    cursor.expect_token(&Token::LParen)?;
    let mut options: Vec<ReplicationOption> = Vec::new();
    while options.is_empty() || cursor.consume_token(&Token::Comma) {
        let repeated = located(cursor, "conflicting or redundant options");
        let (name, mut value) = (cursor.name()?, None);
        if options.iter().any(|(earlier, _)| *earlier == name) {
            return Err(repeated);
        }
        if cursor.consume_token(&Token::Eq) {
            let literal = cursor.optional_string().or_else(|| cursor.optional_number());
            value = Some(literal.map_or_else(|| cursor.name(), Ok)?);
        }
        options.push((name, value));
    }
    cursor.expect_token(&Token::RParen).map(|()| options)
}
