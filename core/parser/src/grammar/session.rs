//! Parsing of session-level statements: transaction control, settings, `DEALLOCATE`, `LISTEN` and
//! `NOTIFY`, and maintenance commands.

use basalt_base::{SqlError, SqlResult};
use basalt_types::datetime;
use basalt_types::datetime::interval_fields::IntervalFields;
use basalt_types::format_settings::IntervalStyle;
use sqlparser::tokenizer::Token;

use crate::ast::{
    DiscardTarget, Isolation, Maintenance, MaintenanceTarget, ReindexScope, SessionStmt, SetScope,
    SetValue, TransactionModes,
};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<SessionStmt>> {
    let stmt = if cursor.consume_keyword("BEGIN") {
        transaction_word(cursor);
        modes_and_time(cursor, "BEGIN", |modes| SessionStmt::Begin { modes, start: false })?
    } else if cursor.consume_keywords(&["START", "TRANSACTION"]) {
        let begin = |modes| SessionStmt::Begin { modes, start: true };
        modes_and_time(cursor, "START TRANSACTION", begin)?
    } else if cursor.peek_keywords(&["COMMIT", "PREPARED"])
        || cursor.peek_keywords(&["ROLLBACK", "PREPARED"])
    {
        return Err(SqlError::unsupported("two-phase commit by the client"));
    } else if cursor.consume_keyword("COMMIT") || cursor.consume_keyword("END") {
        transaction_word(cursor);
        SessionStmt::Commit { chain: chain(cursor)? }
    } else if cursor.consume_keyword("ROLLBACK") || cursor.consume_keyword("ABORT") {
        rollback(cursor)?
    } else if cursor.consume_keyword("SAVEPOINT") {
        SessionStmt::Savepoint { name: cursor.name()? }
    } else if cursor.consume_keyword("RELEASE") {
        cursor.consume_keyword("SAVEPOINT");
        SessionStmt::Release { savepoint: cursor.name()? }
    } else if cursor.consume_keyword("SET") {
        set(cursor)?
    } else if cursor.consume_keyword("SHOW") {
        show(cursor)?
    } else if cursor.consume_keyword("RESET") {
        reset(cursor)?
    } else if cursor.consume_keyword("DISCARD") {
        SessionStmt::Discard(discard(cursor)?)
    } else if cursor.consume_keyword("DEALLOCATE") {
        cursor.consume_keyword("PREPARE");
        SessionStmt::Deallocate { name: all_or_name(cursor)? }
    } else if cursor.consume_keyword("CLOSE") {
        SessionStmt::Close { name: all_or_name(cursor)? }
    } else if cursor.consume_keyword("UNLISTEN") {
        let channel = if cursor.consume_token(&Token::Mul) { None } else { Some(cursor.name()?) };
        SessionStmt::Unlisten { channel }
    } else if cursor.consume_keyword("LISTEN") {
        SessionStmt::Listen { channel: cursor.name()? }
    } else if cursor.consume_keyword("NOTIFY") {
        let channel = cursor.name()?;
        let payload =
            if cursor.consume_token(&Token::Comma) { cursor.string()? } else { String::new() };
        SessionStmt::Notify { channel, payload }
    } else if let Some(mut command) = maintenance(cursor) {
        let targets = maintenance_targets(cursor, &mut command)?;
        SessionStmt::Maintenance(command, targets)
    } else {
        return Ok(None);
    };
    Ok(Some(stmt))
}

fn transaction_word(cursor: &mut Cursor<'_>) {
    let _ = cursor.consume_keyword("WORK") || cursor.consume_keyword("TRANSACTION");
}

fn rollback(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    transaction_word(cursor);
    if cursor.consume_keyword("TO") {
        cursor.consume_keyword("SAVEPOINT");
        return Ok(SessionStmt::RollbackTo { savepoint: cursor.name()? });
    }
    Ok(SessionStmt::Rollback { chain: chain(cursor)? })
}

fn chain(cursor: &mut Cursor<'_>) -> SqlResult<bool> {
    if !cursor.consume_keyword("AND") {
        return Ok(false);
    }
    let no = cursor.consume_keyword("NO");
    cursor.expect_keyword("CHAIN")?;
    Ok(!no)
}

/// Parses the transaction modes of `command`. Unless `AS OF SYSTEM TIME` is among them, returns the
/// statement that `plain` builds.
fn modes_and_time(
    cursor: &mut Cursor<'_>,
    command: &'static str,
    plain: impl FnOnce(TransactionModes) -> SessionStmt,
) -> SqlResult<SessionStmt> {
    let before = modes(cursor, TransactionModes::default())?;
    if !cursor.consume_keywords(&["AS", "OF", "SYSTEM", "TIME"]) {
        return Ok(plain(before));
    }
    let time = cursor.string()?;
    cursor.consume_token(&Token::Comma);
    Ok(SessionStmt::ReadPast { time, modes: modes(cursor, before)?, command })
}

/// Parses zero or more transaction modes, optionally separated by commas, and adds them to `modes`.
fn modes(cursor: &mut Cursor<'_>, mut modes: TransactionModes) -> SqlResult<TransactionModes> {
    loop {
        if cursor.consume_keywords(&["ISOLATION", "LEVEL"]) {
            modes.isolation = Some(isolation(cursor)?);
        } else if cursor.consume_keywords(&["READ", "ONLY"]) {
            modes.read_only = Some(true);
        } else if cursor.consume_keywords(&["READ", "WRITE"]) {
            modes.read_only = Some(false);
        } else if cursor.consume_keyword("DEFERRABLE") {
            modes.deferrable = Some(true);
        } else if cursor.consume_keywords(&["NOT", "DEFERRABLE"]) {
            modes.deferrable = Some(false);
        } else {
            return Ok(modes);
        }
        cursor.consume_token(&Token::Comma);
    }
}

fn isolation(cursor: &mut Cursor<'_>) -> SqlResult<Isolation> {
    if cursor.consume_keyword("SERIALIZABLE") {
        Ok(Isolation::Serializable)
    } else if cursor.consume_keywords(&["REPEATABLE", "READ"]) {
        Ok(Isolation::RepeatableRead)
    } else if cursor.consume_keywords(&["READ", "COMMITTED"]) {
        Ok(Isolation::ReadCommitted)
    } else if cursor.consume_keywords(&["READ", "UNCOMMITTED"]) {
        Ok(Isolation::ReadUncommitted)
    } else {
        Err(cursor.unexpected())
    }
}

fn set(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    if cursor.consume_keywords(&["SESSION", "CHARACTERISTICS", "AS", "TRANSACTION"]) {
        return Ok(SessionStmt::SetTransaction {
            modes: modes(cursor, Default::default())?,
            session: true,
        });
    }
    if cursor.consume_keywords(&["TRANSACTION", "SNAPSHOT"]) {
        return Ok(SessionStmt::SetSnapshot { id: cursor.string()? });
    }
    if cursor.consume_keyword("TRANSACTION") {
        let set = |modes| SessionStmt::SetTransaction { modes, session: false };
        return modes_and_time(cursor, "SET", set);
    }
    if cursor.consume_keyword("CONSTRAINTS") {
        let mut names = Vec::new();
        if !cursor.consume_keyword("ALL") {
            names.push(cursor.qualified_name()?);
            while cursor.consume_token(&Token::Comma) {
                names.push(cursor.qualified_name()?);
            }
        }
        let is_deferred = cursor.consume_keyword("DEFERRED");
        if !is_deferred {
            cursor.expect_keyword("IMMEDIATE")?;
        }
        return Ok(SessionStmt::SetConstraints { names, is_deferred });
    }
    let scope = if cursor.consume_keyword("LOCAL") {
        SetScope::Local
    } else {
        cursor.consume_keyword("SESSION");
        SetScope::Session
    };
    let name = if cursor.consume_keywords(&["TIME", "ZONE"]) {
        let value = time_zone(cursor)?;
        return Ok(SessionStmt::Set { scope, name: "timezone".into(), value });
    } else if cursor.consume_keyword("NAMES") {
        let value = set_value(cursor)?;
        return Ok(SessionStmt::Set { scope, name: "client_encoding".into(), value });
    } else if cursor.consume_keyword("SCHEMA") {
        let value = SetValue::Values(vec![cursor.string()?]);
        return Ok(SessionStmt::Set { scope, name: "search_path".into(), value });
    } else if cursor.consume_keywords(&["XML", "OPTION"]) {
        return Err(SqlError::unsupported("SET XML OPTION"));
    } else if cursor.consume_keyword("ROLE") {
        let _ = cursor.consume_keyword("TO") || cursor.consume_token(&Token::Eq);
        let value = set_value(cursor)?;
        return Ok(SessionStmt::Set { scope, name: "role".into(), value });
    } else if cursor.consume_keyword("AUTHORIZATION")
        || cursor.consume_keywords(&["SESSION", "AUTHORIZATION"])
    {
        let value = set_value(cursor)?;
        return Ok(SessionStmt::Set { scope, name: "session_authorization".into(), value });
    } else {
        setting_name(cursor)?
    };
    if !cursor.consume_keyword("TO") {
        cursor.expect_token(&Token::Eq)?;
    }
    Ok(SessionStmt::Set { scope, name, value: set_value(cursor)? })
}

/// Parses the value of `SET TIME ZONE`: `LOCAL`, `DEFAULT`, a zone name, an offset in hours, or an
/// interval such as `INTERVAL '+02:00' HOUR TO MINUTE`.
fn time_zone(cursor: &mut Cursor<'_>) -> SqlResult<SetValue> {
    if cursor.consume_keyword("LOCAL") {
        return Ok(SetValue::Default);
    }
    if !cursor.consume_keyword("INTERVAL") {
        return set_value(cursor);
    }
    let Some(text) = cursor.optional_string() else { return Err(cursor.unexpected()) };
    let fields = if cursor.consume_keywords(&["HOUR", "TO", "MINUTE"]) {
        "hour to minute"
    } else if cursor.consume_keyword("HOUR") {
        "hour"
    } else {
        ""
    };
    let fields = IntervalFields::from_name(fields).unwrap_or(IntervalFields::ALL);
    let style = IntervalStyle::Postgres;
    let interval = datetime::parse_interval(&text, fields.typmod(None), style)?;
    Ok(SetValue::Values(vec![format!("INTERVAL '{}'", datetime::interval_text(interval, style))]))
}

/// Parses a possibly dotted setting name and returns it in lowercase.
pub fn setting_name(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    let mut name = cursor.name()?;
    while cursor.consume_token(&Token::Period) {
        name.push('.');
        name.push_str(&cursor.name()?);
    }
    Ok(name.to_lowercase())
}

/// Parses the value of `SET`: `DEFAULT`, or a comma-separated list of strings, numbers and
/// identifiers.
pub fn set_value(cursor: &mut Cursor<'_>) -> SqlResult<SetValue> {
    if cursor.consume_keyword("DEFAULT") {
        return Ok(SetValue::Default);
    }
    let mut values = vec![one_value(cursor)?];
    while cursor.consume_token(&Token::Comma) {
        values.push(one_value(cursor)?);
    }
    Ok(SetValue::Values(values))
}

fn one_value(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    if let Some(text) = cursor.optional_string() {
        return Ok(text);
    }
    if cursor.consume_token(&Token::Minus) {
        let Some(digits) = cursor.optional_number() else { return Err(cursor.unexpected()) };
        return Ok(format!("-{digits}"));
    }
    cursor.consume_token(&Token::Plus);
    if let Some(digits) = cursor.optional_number() {
        return Ok(digits);
    }
    cursor.name()
}

fn show(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    if cursor.consume_keyword("ALL") {
        return Ok(SessionStmt::ShowAll);
    }
    let name = if cursor.consume_keywords(&["TIME", "ZONE"]) {
        "timezone".into()
    } else if cursor.consume_keywords(&["TRANSACTION", "ISOLATION", "LEVEL"]) {
        "transaction_isolation".into()
    } else if cursor.consume_keywords(&["SESSION", "AUTHORIZATION"]) {
        "session_authorization".into()
    } else {
        setting_name(cursor)?
    };
    Ok(SessionStmt::Show { name })
}

fn reset(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    if cursor.consume_keyword("ALL") {
        return Ok(SessionStmt::ResetAll);
    }
    let name = if cursor.consume_keywords(&["TIME", "ZONE"]) {
        "timezone".into()
    } else if cursor.consume_keywords(&["SESSION", "AUTHORIZATION"]) {
        "session_authorization".into()
    } else {
        setting_name(cursor)?
    };
    Ok(SessionStmt::Reset { name })
}

fn discard(cursor: &mut Cursor<'_>) -> SqlResult<DiscardTarget> {
    if cursor.consume_keyword("ALL") {
        Ok(DiscardTarget::All)
    } else if cursor.consume_keyword("PLANS") {
        Ok(DiscardTarget::Plans)
    } else if cursor.consume_keyword("SEQUENCES") {
        Ok(DiscardTarget::Sequences)
    } else if cursor.consume_keyword("TEMP") || cursor.consume_keyword("TEMPORARY") {
        Ok(DiscardTarget::Temp)
    } else {
        Err(cursor.unexpected())
    }
}

fn all_or_name(cursor: &mut Cursor<'_>) -> SqlResult<Option<String>> {
    if cursor.consume_keyword("ALL") { Ok(None) } else { cursor.name().map(Some) }
}

/// Parses the rest of `command`, and returns the objects that it names. Options have no effect and
/// are skipped.
fn maintenance_targets(
    cursor: &mut Cursor<'_>,
    command: &mut Maintenance,
) -> SqlResult<Vec<MaintenanceTarget>> {
    if cursor.consume_token(&Token::LParen) {
        while !matches!(cursor.peek_token_at(0), Token::EOF | Token::SemiColon | Token::RParen) {
            cursor.advance();
        }
        cursor.expect_token(&Token::RParen)?;
    } else {
        for option in ["FULL", "FREEZE", "VERBOSE", "ANALYZE", "ANALYSE"] {
            cursor.consume_keyword(option);
        }
    }
    let target = |name| MaintenanceTarget { name, columns: Vec::new() };
    if let Maintenance::Reindex { scope, is_concurrent } = command {
        *scope = reindex_scope(cursor)?;
        *is_concurrent = cursor.consume_keyword("CONCURRENTLY");
        // PostgreSQL 16 has made the name of the database optional.
        if matches!(scope, ReindexScope::Relation | ReindexScope::Schema) || !is_at_end(cursor) {
            return Ok(vec![target(cursor.qualified_name()?)]);
        }
    }
    if is_at_end(cursor) {
        return Ok(Vec::new());
    }
    if !matches!(command, Maintenance::Vacuum | Maintenance::Analyze) {
        // In the old syntax `CLUSTER index ON table`, the index identifies the table.
        let has_name = *command == Maintenance::Cluster;
        let name = has_name.then(|| cursor.qualified_name()).transpose()?;
        cursor.skip_statement();
        return Ok(Vec::from_iter(name.map(target)));
    }
    cursor.list(|cursor| {
        let (name, mut columns) = (cursor.qualified_name()?, Vec::new());
        if cursor.consume_token(&Token::LParen) {
            columns = cursor.list(Cursor::name)?;
            cursor.expect_token(&Token::RParen)?;
        }
        Ok(MaintenanceTarget { name, columns })
    })
}

fn is_at_end(cursor: &Cursor<'_>) -> bool {
    matches!(cursor.peek_token_at(0), Token::EOF | Token::SemiColon)
}

fn reindex_scope(cursor: &mut Cursor<'_>) -> SqlResult<ReindexScope> {
    if cursor.consume_keyword("TABLE") || cursor.consume_keyword("INDEX") {
        Ok(ReindexScope::Relation)
    } else if cursor.consume_keyword("SCHEMA") {
        Ok(ReindexScope::Schema)
    } else if cursor.consume_keyword("DATABASE") {
        Ok(ReindexScope::Database)
    } else {
        cursor.expect_keyword("SYSTEM").map(|()| ReindexScope::System)
    }
}

fn maintenance(cursor: &mut Cursor<'_>) -> Option<Maintenance> {
    if cursor.consume_keyword("VACUUM") {
        Some(Maintenance::Vacuum)
    } else if cursor.consume_keyword("ANALYZE") || cursor.consume_keyword("ANALYSE") {
        Some(Maintenance::Analyze)
    } else if cursor.consume_keyword("CHECKPOINT") {
        Some(Maintenance::Checkpoint)
    } else if cursor.consume_keyword("REINDEX") {
        Some(Maintenance::Reindex { scope: ReindexScope::Relation, is_concurrent: false })
    } else if cursor.consume_keyword("CLUSTER") {
        Some(Maintenance::Cluster)
    } else {
        None
    }
}
