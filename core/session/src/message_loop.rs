//! A session after login: what each message of the client does.
//!
//! Replies gather in the [`ClientStream`] and leave it when the session waits, at `Flush`, or when they
//! are many. An error in an extended-protocol message makes the session ignore
//! everything up to `Sync`; the simple protocol answers each `Query` with its own `ReadyForQuery`.
//!
//! Outside of a transaction [`block`](super::block), what is executed before a `Sync` is one transaction. Most often
//! that is one statement, and `Sync` is there already when it runs: then it needs no block. Portals end with their
//! transaction.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::activity::BackendState;
use basalt_pgwire::{CancelKey, Frame, Item, Message, backend};
use basalt_plan::Prepared;
use basalt_sysviews::virtual_table::{SHOWS_SESSION, SessionObjects};
use basalt_types::{Datum, TextContext, TextStyle};

use super::client_stream::{ClientStream, drive};
use super::cursors::Cursors;
use super::engine::{Engine, Notice, Role, SessionContext, session_values};
use super::execution::{self, Execution};
use super::planning::check_populated;
use super::rows::ResultFormats;
use super::settings::{self, Fixed, Settings};
use super::temporary::Temporary;
use crate::ddl::undo_log::Step;
use crate::fairness::Share;
use crate::lifecycle::LoggedIn;
use crate::portal::{Portals, Statements};
use crate::transaction_block::Block;
use crate::utility;

/// The one database.
pub const DATABASE: &str = "basalt";

/// A logged-in session.
pub(super) struct Conversation<E> {
    pub(super) client: ClientStream,
    pub(super) engine: Rc<E>,
    pub(super) context: SessionContext,
    /// The transaction block it is in.
    pub(super) block: Option<Block>,
    pub(super) settings: Rc<RefCell<Settings>>,
    /// The changes of settings that are in force; see [`Settings::changes`].
    pub(super) changes_in_force: u64,
    /// The changes of settings that the client was told of.
    changes_reported: u64,
    pub(super) statements: Statements,
    pub(super) portals: Portals,
    pub(super) cursors: Cursors,
    pub(super) temporary: Temporary,
    /// Done by transactions that did not commit, and still to be taken back.
    pub(super) undone: Vec<Step>,
    share: Share,
    startup_settings: Vec<(String, String)>,
    /// Who logged in.
    login: Role,
    /// The role has changed in this session. Prepared statements may have been checked for another one, so they are
    /// planned anew.
    pub(super) has_changed_role: bool,
}

impl<E: Engine> Conversation<E> {
    pub fn new(
        client: ClientStream,
        engine: Rc<E>,
        login: LoggedIn,
        key: &CancelKey,
    ) -> Conversation<E> {
        let LoggedIn { user, startup, credentials } = login;
        let superuser = credentials.superuser;
        let settings = Settings::new(&Fixed { user: &user, superuser });
        let settings = Rc::new(RefCell::new(settings));
        let user: Arc<str> = user.into();
        let values = session_values(&user, key.pid.cast_signed(), TextStyle::plain());
        client.shared.status.logged_in(key.pid, credentials.id, settings.clone());
        let context = SessionContext {
            user: credentials.id,
            superuser,
            values,
            search_path: Arc::new([]),
            settings: settings.clone(),
            objects: Rc::default(),
            channels: client.shared.channels.clone(),
            sequences: Rc::default(),
            is_elsewhere: false,
            transaction: None,
        };
        Conversation {
            client,
            engine,
            context,
            block: None,
            settings,
            changes_in_force: 0,
            changes_reported: 0,
            statements: Statements::default(),
            portals: Portals::default(),
            cursors: Cursors::default(),
            temporary: Temporary::default(),
            undone: Vec::new(),
            share: Share::default(),
            // Those of the packet count more.
            startup_settings: [credentials.settings, startup.settings].concat(),
            login: Role { id: credentials.id, superuser },
            has_changed_role: false,
        }
    }

    /// Takes the startup packet's settings and tells the client it may begin. `false`: a setting was
    /// wrong, which ends the connection.
    pub fn greet(&mut self, key: &CancelKey) -> bool {
        for (name, value) in std::mem::take(&mut self.startup_settings) {
            let is_role = name.eq_ignore_ascii_case("role");
            let allowed = if is_role { self.allow_role(&value) } else { Ok(()) };
            match allowed.and_then(|()| self.settings.borrow_mut().start_with(&name, &value)) {
                Ok(None) => {}
                Ok(Some(warning)) => self.client.notice(&Notice::warning(warning)),
                Err(error) => {
                    self.client.fatal(&error);
                    return false;
                }
            }
        }
        if let Some(notice) = self.engine.greeting() {
            self.client.notice(&notice);
        }
        self.put_settings_in_force();
        self.report_settings();
        backend::backend_key_data(&mut self.client.out.bytes, key.pid, &key.secret);
        self.ready();
        true
    }

    /// Serves messages until the connection ends.
    pub async fn serve(&mut self) {
        while let Some(item) = self.client.next(&*self.engine).await {
            if let Item::Frame(frame) = item {
                self.frame(&frame).await;
            }
        }
    }

    pub fn flush(&mut self) {
        self.client.flush();
    }

    async fn frame(&mut self, frame: &Frame) {
        if self.client.take_gated_block()
            && let Err(error) = execution::certainty(&mut self.client, &*self.engine, None).await
        {
            return self.refuse(frame.tag, &error).await;
        }
        if self.client.take_failed_block() {
            basalt_runtime::sometimes!(
                "session: a block failed when its last reply was taken back"
            );
            self.fail();
        }
        if self.client.has_failed() && frame.tag != b'S' {
            basalt_runtime::sometimes!("session: a message behind a reply that was taken back");
            self.fail();
            return self.client.connection.skip_to_sync();
        }
        let decoded = match self.client.encoding.decode_frame(frame) {
            Ok(decoded) => decoded,
            Err(error) => return self.refuse(frame.tag, &error).await,
        };
        let frame = &*decoded;
        let message = match frame.message() {
            Ok(message) => message,
            Err(error) => return self.refuse(frame.tag, &error).await,
        };
        let done = match message {
            Message::Query(sql) => return self.query(sql).await,
            Message::Sync => return self.sync().await,
            Message::FunctionCall => {
                let error = SqlError::unsupported("the function call message");
                return self.refuse(frame.tag, &error).await;
            }
            Message::Flush => {
                self.flush();
                Ok(())
            }
            Message::Parse { name, sql, types } => self.parse(name, sql, types).await,
            Message::Bind(bind) => self.bind(&bind).await,
            Message::Describe(target) => self.describe(target).await,
            Message::Execute { portal, max_rows } => self.execute(portal, max_rows).await,
            Message::Close(target) => {
                self.close(target);
                Ok(())
            }
            // The stream itself deals with these.
            Message::CopyData(_)
            | Message::CopyDone
            | Message::CopyFail(_)
            | Message::Terminate => Ok(()),
        };
        if let Err(error) = done {
            self.fail();
            self.client.error(&error);
            self.client.connection.skip_to_sync();
        }
    }

    /// Answers a message that could not be understood.
    async fn refuse(&mut self, tag: u8, error: &SqlError) {
        self.fail();
        self.client.error(error);
        match tag {
            b'Q' | b'F' => self.ready(),
            b'S' => self.sync().await,
            _ => self.client.connection.skip_to_sync(),
        }
    }

    pub(super) async fn sync(&mut self) {
        if self.client.has_failed() {
            self.fail();
        }
        if let Err(error) = self.end_implicitly().await {
            self.client.error(&error);
        }
        if self.block.is_none() {
            self.portals.clear();
            self.temporary.end_transaction(true);
            self.settle_temporary().await;
            self.undo_changes().await;
        }
        self.end_locks().await;
        self.ready();
    }

    /// Comes before a change of what the session keeps beyond its transaction: waits until nothing in the present
    /// response can be taken back. Error: it was, or the session was interrupted.
    pub(super) async fn certainty(&mut self) -> SqlResult<()> {
        if !self.client.is_gated() {
            return Ok(());
        }
        let timeout = self.settings.borrow().timeouts().statement;
        execution::certainty(&mut self.client, &*self.engine, timeout).await
    }

    fn ready(&mut self) {
        self.client.answering = false;
        if self.client.shared.ending().is_some() {
            return;
        }
        if self.changes_reported != self.settings.borrow().changes() {
            self.apply_role();
            self.report_settings();
        }
        let status = self.status();
        self.client.shared.status.change(shown_state(status), self.engine.wall());
        self.client.ready(status);
        self.client.idle_limit = self.idle_limit();
    }

    fn report_settings(&mut self) {
        let mut settings = self.settings.borrow_mut();
        self.changes_reported = settings.changes();
        self.client.encoding = settings.client_encoding();
        self.client.least_notice = settings.least_notice();
        for (name, value) in settings.unreported() {
            self.client.message(|out| backend::parameter_status(out, name, &value));
        }
    }

    /// Checks that the user may `SET ROLE name`, and has the settings accept it.
    ///
    /// # Errors
    /// `22023` where there is no such role, `42501` where the user is no member of it.
    pub(super) fn allow_role(&self, name: &str) -> SqlResult<()> {
        if name != settings::NO_ROLE && name != &*self.context.values.session_user {
            self.engine.role(self.login.id, name)?;
            self.settings.borrow_mut().allow_role(name);
        }
        Ok(())
    }

    /// Makes the role of the settings the current user, with its rights and no others.
    fn apply_role(&mut self) {
        let session_user = self.context.values.session_user.clone();
        let role = self.settings.borrow().role().map(|name| Arc::from(&*name));
        let name: Arc<str> = role.unwrap_or_else(|| session_user.clone());
        if name == self.context.values.current_user {
            return;
        }
        self.has_changed_role = true;
        let role = if name == session_user {
            self.login
        } else {
            self.engine.role(self.login.id, &name).unwrap_or(Role::NOBODY)
        };
        (self.context.user, self.context.superuser) = (role.id, role.superuser);
        self.context.values.current_user = name;
        self.settings.borrow_mut().set_superuser(role.superuser);
    }

    /// Lets the next statement see the settings as they are now.
    pub(super) fn put_settings_in_force(&mut self) {
        self.apply_role();
        let settings = self.settings.borrow();
        self.changes_in_force = settings.changes();
        self.client.encoding = settings.client_encoding();
        self.client.least_notice = settings.least_notice();
        let user = &self.context.values.current_user;
        let named = |name: String| if name == "$user" { user.to_string() } else { name };
        let own = self.temporary.schema().map(str::to_owned);
        let path: Arc<[String]> =
            own.into_iter().chain(settings.search_path().into_iter().map(named)).collect();
        let style = settings.text_style();
        if self.context.search_path != path {
            self.context.search_path = path;
        }
        if self.context.values.style != *style {
            self.context.values.style = style.clone();
        }
    }

    /// What reading the client's texts looks at. The settings are in force.
    pub(super) fn text_context(&self) -> TextContext<'_> {
        let transaction = self.context.transaction.as_ref();
        let now = transaction.map_or_else(|| self.engine.wall(), |t| t.began());
        TextContext::new(&self.context.values.style, now)
    }

    /// Comes before each statement: where this turn had enough of them, waits for a later one. Error:
    /// the session was interrupted meanwhile.
    pub(super) async fn take_turn(&mut self, text_bytes: usize) -> SqlResult<()> {
        if self.share.take(&self.client.sessions.turns, text_bytes)
            && !self.engine.turn_is_full()
            && !self.client.is_output_full()
        {
            return Ok(());
        }
        self.client.pause().await?;
        self.share.take(&self.client.sessions.turns, text_bytes);
        Ok(())
    }

    /// As [`Conversation::check_writable`]; `42809` for a change of the rows of a materialized view.
    pub(super) fn check_may_run(&mut self, prepared: &Prepared) -> SqlResult<()> {
        if let Some(view) = &prepared.touches.changes_view {
            let message = format!("cannot change materialized view \"{view}\"");
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        self.check_writable(prepared)
    }

    /// As [`Conversation::check_block`] and [`check_populated`]; `25006` for a statement that writes or locks while the session only reads.
    pub(super) fn check_writable(&mut self, prepared: &Prepared) -> SqlResult<()> {
        self.check_block(prepared)?;
        check_populated(prepared)?;
        if prepared.touches.reads.iter().any(|table| SHOWS_SESSION.contains(&table.0)) {
            let statements = self.statements.rows();
            let cursors = self.portals.rows().into_iter().chain(self.cursors.rows()).collect();
            self.context.objects = Rc::new(SessionObjects { statements, cursors });
        }
        let writing = utility::writing(&prepared.plan).or_else(|| utility::changing(prepared));
        match writing.or_else(|| utility::locking(prepared)) {
            Some(words) if self.settings.borrow().read_only() => {
                let message = format!("cannot execute {words} in a read-only transaction");
                Err(SqlError::new(SqlState::ReadOnlySqlTransaction, message))
            }
            _ => Ok(()),
        }
    }

    /// Waits for something that is part of the present statement, in the time that it has.
    pub(super) async fn wait_for<T>(&mut self, asked: impl Future<Output = T>) -> T {
        // Replies to earlier statements need not wait for this.
        self.client.hand_over();
        let shared = self.client.shared.clone();
        let timeout = self.settings.borrow().timeouts().statement;
        let timer = timeout.map(|t| self.engine.deadline(self.engine.now() + t));
        shared.begin_statement();
        let answer = drive(&shared, &self.client.sessions, timer, asked).await;
        shared.end_statement();
        answer
    }
}

pub(super) fn execution<'a>(
    context: &'a SessionContext,
    settings: &RefCell<Settings>,
    prepared: &'a Arc<Prepared>,
    params: &'a [Datum],
    formats: &'a ResultFormats,
) -> Execution<'a> {
    let timeout = settings.borrow().timeouts().statement;
    Execution { prepared, params, formats, context, timeout, result_bytes: usize::MAX }
}

/// What `pg_stat_activity` says after a `ReadyForQuery` with this status.
fn shown_state(status: u8) -> BackendState {
    match status {
        b'T' => BackendState::IdleInTransaction,
        b'E' => BackendState::IdleInFailedTransaction,
        _ => BackendState::Idle,
    }
}
