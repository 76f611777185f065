//! The part of a session that accompanies each of its statements.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{DatabaseId, UserId};
use basalt_catalog::databases::DEFAULT_NAME;
use basalt_catalog::roles::ADMIN;
use basalt_exec::Budget;
use basalt_expr::SessionValues;
use basalt_sysviews::virtual_table::SessionObjects;
use basalt_types::FormatSettings;

use super::sequences::SessionSequences;
use super::settings::{SERVER_VERSION, Settings};
use crate::follower_reads::SessionReads;
use crate::listen_notify::Channels;
use crate::routines::SessionRoutines;
use crate::transaction::Transaction;

/// The session state that planning and execution need.
#[derive(Clone, Debug)]
pub struct SessionContext {
    pub user: UserId,
    pub superuser: bool,
    /// The database, whose name is in `values`.
    pub database: DatabaseId,
    pub values: SessionValues,
    /// `search_path`, with `$user` replaced.
    pub search_path: Arc<[String]>,
    /// The session's settings, for SQL functions that read or change them.
    pub settings: Rc<RefCell<Settings>>,
    /// The session's prepared statements and cursors, filled in for statements that query them.
    pub objects: Rc<SessionObjects>,
    /// The `LISTEN`/`NOTIFY` state, for `pg_notify`.
    pub channels: Rc<Channels>,
    /// The sequence values for `currval` and `lastval`.
    pub sequences: Rc<RefCell<SessionSequences>>,
    pub reads: Rc<SessionReads>,
    pub routines: Rc<SessionRoutines>,
    /// The session's memory budget on this instance.
    pub memory: Rc<Budget>,
    /// Whether the session is on another instance, which must be told of any changes to this copy.
    pub is_remote: bool,
    /// The start time of the client's statement, in microseconds since 2000-01-01 UTC, or `None`
    /// if that is the time at which it is executed.
    pub statement_time: Option<i64>,
    /// The current multi-statement transaction, or `None` if each statement commits by itself.
    pub transaction: Option<Rc<Transaction>>,
}

impl SessionContext {
    /// Adds `change` to the [`Transaction::lasting_calls`] of the current transaction, if any.
    pub fn count_lasting_calls(&self, change: i64) {
        if let Some(transaction) = &self.transaction {
            transaction.lasting_calls.update(|count| count.saturating_add_signed(change));
        }
    }

    /// Returns whether the running statement is being replayed, and has recorded values to draw.
    #[inline]
    pub fn repeats_draws(&self) -> bool {
        self.transaction.as_ref().is_some_and(|own| !own.draws.borrow().recorded.is_empty())
    }

    /// Returns the context for internal statements. They run with superuser privileges, so only
    /// `pg_catalog` is searched, because the client could create objects in other schemas.
    pub(super) fn internal(&self) -> SessionContext {
        SessionContext {
            user: ADMIN,
            superuser: true,
            search_path: Arc::new([]),
            transaction: None,
            ..self.clone()
        }
    }

    /// Creates the context of statements that run as `user` without a client. It is in the default
    /// database, and has no search path and no transaction.
    pub fn detached(
        user: UserId,
        values: SessionValues,
        settings: Settings,
        memory: Rc<Budget>,
    ) -> SessionContext {
        SessionContext {
            user,
            superuser: false,
            database: DatabaseId::DEFAULT,
            values,
            search_path: Arc::new([]),
            settings: Rc::new(RefCell::new(settings)),
            objects: Rc::default(),
            channels: Rc::default(),
            sequences: Rc::default(),
            reads: Rc::default(),
            routines: Rc::default(),
            memory,
            is_remote: false,
            statement_time: None,
            transaction: None,
        }
    }
}

/// Returns the values of session information functions, such as `current_user`, for a new session
/// of `user` in the default database.
pub fn session_values(user: &Arc<str>, backend_pid: i32, style: &FormatSettings) -> SessionValues {
    SessionValues {
        current_user: user.clone(),
        session_user: user.clone(),
        database: DEFAULT_NAME.into(),
        version: format!("PostgreSQL {SERVER_VERSION}").into(),
        backend_pid,
        style: style.clone(),
        style_changes: Default::default(),
    }
}
