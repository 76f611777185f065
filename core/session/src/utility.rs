//! Utility statements that the session executes by itself without waiting, such as `SET`, `SHOW`
//! and `DEALLOCATE`. Transaction control statements are in `transaction_block`.

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::RowSink;
use basalt_parser::{
    DiscardTarget, Maintenance, SessionStmt, SetScope, SetValue, TransactionModes,
};
use basalt_plan::{Copy, Plan, Prepared, ResultColumn, RowLock};
use basalt_types::{Datum, SqlType};

use super::cursors::no_cursor;
use super::engine::{Engine, Notice, Tag};
use super::settings::{Settings, is_transaction_mode};
use crate::message_loop::Session;
use crate::portal::no_statement;
use crate::result_rows::{ResultEncoding, ResultFormats, RowWriter};
use crate::transaction_block::transaction_mode_settings;

/// Returns the result columns of a utility statement, or `None` if it returns no rows. Fails with
/// SQLSTATE 42704 for `SHOW` of an unknown setting.
pub(super) fn columns(
    stmt: &SessionStmt,
    settings: &Settings,
) -> SqlResult<Option<Vec<ResultColumn>>> {
    let text = |name: &str| ResultColumn {
        name: name.to_owned(),
        ty: SqlType::Text,
        typmod: -1,
        origin: None,
        domain: None,
    };
    Ok(match stmt {
        SessionStmt::Show { name } => Some(vec![text(settings.show(name)?.0)]),
        SessionStmt::ShowAll => Some(vec![text("name"), text("setting"), text("description")]),
        _ => None,
    })
}

/// Executes a non-blocking utility statement, writing any result rows in `formats`.
pub(super) fn run<E: Engine>(
    session: &mut Session<E>,
    stmt: &SessionStmt,
    prepared: &Prepared,
    formats: &ResultFormats,
) -> SqlResult<Tag> {
    let done = |command| Ok(Tag { command, rows: None });
    match stmt {
        SessionStmt::Set { scope, name, value } => {
            set(session, *scope, name, value)?;
            done("SET")
        }
        SessionStmt::SetTransaction { modes, session: whole } => {
            set_transaction(session, *modes, *whole)?;
            done("SET")
        }
        SessionStmt::Reset { name } => {
            session.settings.borrow_mut().reset(SetScope::Session, name)?;
            done("RESET")
        }
        SessionStmt::ResetAll => {
            session.settings.borrow_mut().reset_all();
            done("RESET")
        }
        SessionStmt::Show { .. } | SessionStmt::ShowAll => show(session, stmt, prepared, formats),
        SessionStmt::Discard(kind) => done(discard(session, *kind)),
        SessionStmt::Deallocate { name: None } => {
            session.statements.clear();
            done("DEALLOCATE ALL")
        }
        SessionStmt::Deallocate { name: Some(name) } => {
            if !session.statements.remove(name) {
                return Err(no_statement(name));
            }
            done("DEALLOCATE")
        }
        SessionStmt::Close { name: None } => {
            session.portals.clear();
            session.cursors().clear();
            done("CLOSE CURSOR ALL")
        }
        SessionStmt::Close { name: Some(name) } => {
            if !session.cursors().remove(name) && !session.portals.remove(name) {
                return Err(no_cursor(name));
            }
            done("CLOSE CURSOR")
        }
        SessionStmt::Maintenance(kind, _) => done(match kind {
            Maintenance::Vacuum => "VACUUM",
            Maintenance::Analyze => "ANALYZE",
            Maintenance::Checkpoint => "CHECKPOINT",
            Maintenance::Reindex => "REINDEX",
            Maintenance::Cluster => "CLUSTER",
        }),
        SessionStmt::SetConstraints { .. } => {
            let message = "SET CONSTRAINTS can only be used in transaction blocks";
            let warning = SqlError::new(SqlState::NoActiveSqlTransaction, message);
            session.client.notice(&Notice::warning(warning));
            done("SET CONSTRAINTS")
        }
        SessionStmt::SetSnapshot { .. }
        | SessionStmt::Listen { .. }
        | SessionStmt::Unlisten { .. }
        | SessionStmt::Notify { .. }
        | SessionStmt::Prepare { .. }
        | SessionStmt::Execute { .. }
        | SessionStmt::Declare { .. }
        | SessionStmt::Fetch { .. }
        | SessionStmt::Lock { .. }
        | SessionStmt::Begin { .. }
        | SessionStmt::Commit { .. }
        | SessionStmt::Rollback { .. }
        | SessionStmt::RollbackTo { .. }
        | SessionStmt::Savepoint { .. }
        | SessionStmt::Release { .. } => {
            Err(SqlError::internal("unexpected blocking statement on the non-blocking path"))
        }
    }
}

/// Returns the command name if the statement is a query that locks rows. A query that reads no
/// table locks nothing.
pub(super) fn locking_command(prepared: &Prepared) -> Option<&'static str> {
    let is_query = matches!(prepared.plan, Plan::Query(_)) && !prepared.access.reads.is_empty();
    prepared.access.row_lock_mode().filter(|_| is_query).map(|lock| match lock {
        RowLock::KeyShare => "SELECT FOR KEY SHARE",
        RowLock::Share => "SELECT FOR SHARE",
        RowLock::NoKeyUpdate => "SELECT FOR NO KEY UPDATE",
        RowLock::Update => "SELECT FOR UPDATE",
    })
}

/// Returns the command name if the statement is a query with a data-modifying `WITH` clause.
pub(super) fn modifying_cte_command(prepared: &Prepared) -> Option<&'static str> {
    let is_query = matches!(prepared.plan, Plan::Query(_));
    (is_query && !prepared.access.direct_writes.is_empty()).then_some("SELECT")
}

/// Returns the command name if the statement modifies rows, the schema or privileges.
pub fn write_command(plan: &Plan) -> Option<&'static str> {
    Some(match plan {
        Plan::Insert(_) => "INSERT",
        Plan::Update(_) => "UPDATE",
        Plan::Delete(_) => "DELETE",
        Plan::Merge(_) => "MERGE",
        Plan::Ddl(change, _) => change.tag,
        Plan::Access(change) => change.tag(),
        Plan::Plugin(stmt) => stmt.tag(),
        Plan::Copy(copy) => match **copy {
            Copy::In(_) => "COPY FROM",
            Copy::Out(_) => return None,
        },
        Plan::Query(_)
        | Plan::Point(_)
        | Plan::Explain(_)
        | Plan::AlterSystem(_)
        | Plan::Call(_)
        | Plan::Step(_)
        | Plan::Session(_) => return None,
    })
}

/// Returns the command tag for an `Execute` of a portal that has already returned all its rows.
pub(super) fn exhausted_portal_tag(plan: &Plan) -> Tag {
    let (command, rows) = match plan {
        Plan::Insert(_) => ("INSERT 0", Some(0)),
        Plan::Update(_) => ("UPDATE", Some(0)),
        Plan::Delete(_) => ("DELETE", Some(0)),
        Plan::Merge(_) => ("MERGE", Some(0)),
        Plan::Explain(_) => ("EXPLAIN", None),
        Plan::Call(_) => ("CALL", None),
        Plan::Session(_) => ("SHOW", None),
        _ => ("SELECT", Some(0)),
    };
    Tag { command, rows }
}

fn set<E: Engine>(
    session: &mut Session<E>,
    scope: SetScope,
    name: &str,
    value: &SetValue,
) -> SqlResult<()> {
    if scope == SetScope::Local && session.block.is_none() {
        let message = "SET LOCAL can only be used in transaction blocks";
        let warning = SqlError::new(SqlState::NoActiveSqlTransaction, message);
        session.client.notice(&Notice::warning(warning));
        return Ok(());
    }
    if session.block.is_none() && is_transaction_mode(name) {
        // Outside a block, the transaction ends with this statement, so the setting has no effect.
        return Ok(());
    }
    if let SetValue::Values(values) = value {
        session.check_identity_setting(name, &values.concat())?;
    }
    match value {
        SetValue::Default => session.settings.borrow_mut().reset(scope, name)?,
        SetValue::Values(values) => session.settings.borrow_mut().set_for(scope, name, values)?,
    }
    Ok(())
}

/// Makes `modes` the session's default transaction modes if `whole_session` is set
/// (`SET SESSION CHARACTERISTICS`). Otherwise, the statement is a `SET TRANSACTION` outside a
/// block, which only warns.
fn set_transaction<E: Engine>(
    session: &mut Session<E>,
    modes: TransactionModes,
    whole_session: bool,
) -> SqlResult<()> {
    if !whole_session {
        let message = "SET TRANSACTION can only be used in transaction blocks";
        let warning = SqlError::new(SqlState::NoActiveSqlTransaction, message);
        session.client.notice(&Notice::warning(warning));
        return Ok(());
    }
    for (name, value) in transaction_mode_settings(modes) {
        let name = format!("default_transaction_{name}");
        session.settings.borrow_mut().set(&name, &[value.to_owned()])?;
    }
    Ok(())
}

fn show<E: Engine>(
    session: &mut Session<E>,
    stmt: &SessionStmt,
    prepared: &Prepared,
    formats: &ResultFormats,
) -> SqlResult<Tag> {
    let columns = prepared.columns.as_deref().unwrap_or(&[]);
    let limit = session.client.sessions.limits.result_bytes;
    let settings = session.settings.borrow();
    let (style, encoding) = (&session.context.values.style, session.client.encoding);
    let presentation = ResultEncoding { formats, style, encoding };
    let out = &mut session.client.out;
    let mut rows = RowWriter::new(&mut out.bytes, columns, presentation, limit, &out.memory);
    let text = |value: Cow<'_, str>| Datum::text(&*value);
    match stmt {
        SessionStmt::Show { name } => rows.row(&[text(settings.show(name)?.1)])?,
        _ => {
            for (name, value, description) in settings.all() {
                rows.row(&[Datum::text(name), text(value), Datum::text(description)])?;
            }
        }
    }
    Ok(Tag { command: "SHOW", rows: None })
}

fn discard<E: Engine>(session: &mut Session<E>, kind: DiscardTarget) -> &'static str {
    match kind {
        DiscardTarget::All => {
            session.portals.clear();
            session.cursors().clear();
            session.statements.clear();
            session.settings.borrow_mut().discard();
            session.context.sequences.take();
            "DISCARD ALL"
        }
        DiscardTarget::Plans => "DISCARD PLANS",
        DiscardTarget::Sequences => {
            session.context.sequences.take();
            "DISCARD SEQUENCES"
        }
        DiscardTarget::Temp => "DISCARD TEMP",
    }
}

/// Checks that a statement may run, given whether its transaction `is_read_only`.
///
/// # Errors
/// `25006` if it writes or locks rows in a read-only transaction.
pub fn check_read_only(prepared: &Prepared, is_read_only: bool) -> SqlResult<()> {
    match writing_command(prepared) {
        Some(words) if is_read_only => {
            let message = format!("cannot execute {words} in a read-only transaction");
            Err(SqlError::new(SqlState::ReadOnlySqlTransaction, message))
        }
        _ => Ok(()),
    }
}

/// Fails with SQLSTATE 25006 if `prepared` writes or locks, and `transaction` has read from a
/// follower.
pub fn check_follower_snapshot(
    prepared: &Prepared,
    transaction: Option<&crate::Transaction>,
) -> SqlResult<()> {
    let has_read = transaction.is_some_and(|own| own.followers.borrow().has_read);
    let Some(words) = has_read.then(|| writing_command(prepared)).flatten() else { return Ok(()) };
    let message = format!("cannot execute {words} after reading from a follower");
    Err(SqlError::new(SqlState::ReadOnlySqlTransaction, message)
        .with_hint("Start the transaction in read-write mode."))
}

/// Returns the name of the command for an error, if `prepared` writes or locks.
fn writing_command(prepared: &Prepared) -> Option<impl std::fmt::Display> {
    let writing = write_command(&prepared.plan).or_else(|| modifying_cte_command(prepared));
    writing.or_else(|| locking_command(prepared))
}

/// Fails with SQLSTATE 42809 if a statement modifies a materialized view.
pub fn check_changes_view(prepared: &Prepared) -> SqlResult<()> {
    let Some(view) = &prepared.access.changes_view else { return Ok(()) };
    let message = format!("cannot change materialized view \"{view}\"");
    Err(SqlError::new(SqlState::WrongObjectType, message))
}
