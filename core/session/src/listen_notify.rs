//! `LISTEN`, `NOTIFY` and `UNLISTEN`.
//!
//! A transaction's channel actions are buffered until its commit is durable. Its notifications are
//! then sent to all listeners, without duplicates:
//!
//! ```text
//!   BEGIN   NOTIFY jobs, '7'   NOTIFY jobs, '7'   COMMIT ──► once, to every listener on jobs
//! ```
//! A client receives notifications between its transactions, and is disconnected if too many are
//! queued for it. It is also disconnected if it may have missed one, for example because its
//! instance was unreachable.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, wire_struct};

use super::engine::Engine;
use crate::message_loop::Session;

/// PostgreSQL's size limit for a channel name, in bytes. A name must be strictly shorter.
const CHANNEL_BYTES: usize = 64;
/// PostgreSQL's size limit for a notification payload, in bytes. A payload must be strictly
/// shorter.
const PAYLOAD_BYTES: usize = 8_000;
/// The maximum total size of the notifications queued for one client.
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// The maximum total size of one transaction's channel actions.
const ACTION_BYTES_MAX: usize = 16 << 20;

/// A notification sent with `NOTIFY` or `pg_notify`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notification {
    /// The process ID of the notifying session.
    pub pid: i32,
    pub database: DatabaseId,
    pub channel: String,
    pub payload: String,
}

wire_struct!(Notification { pid, database, channel, payload });

/// A `LISTEN`, `UNLISTEN` or `NOTIFY` that takes effect when its transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelAction {
    Listen(String),
    /// Stops listening on one channel, or on all channels if `None`.
    Unlisten(Option<String>),
    Notify {
        channel: String,
        payload: String,
    },
}

impl ChannelAction {
    fn bytes(&self) -> usize {
        let texts = match self {
            ChannelAction::Listen(channel) | ChannelAction::Unlisten(Some(channel)) => {
                channel.len()
            }
            ChannelAction::Unlisten(None) => 0,
            ChannelAction::Notify { channel, payload } => channel.len() + payload.len(),
        };
        size_of::<ChannelAction>() + texts
    }
}

/// The channel actions of one statement and its functions, in order, without repeated
/// notifications.
#[derive(Debug, Default)]
pub struct ChannelActionSet {
    /// The position of each action. A `LISTEN` or `UNLISTEN` also has it in its key, because
    /// repeating one matters if the other came between.
    positions: BTreeMap<(ChannelAction, Option<usize>), usize>,
    bytes: usize,
}

impl ChannelActionSet {
    /// Adds an action, unless it is a notification that is already present.
    ///
    /// # Errors
    /// Fails with SQLSTATE 54000 if the actions exceed the size limit.
    pub fn add(&mut self, action: ChannelAction) -> SqlResult<()> {
        let (position, bytes) = (self.positions.len(), action.bytes());
        let is_repeatable = !matches!(action, ChannelAction::Notify { .. });
        let key = (action, is_repeatable.then_some(position));
        if self.positions.contains_key(&key) {
            return Ok(());
        }
        check_bytes(self.bytes + bytes)?;
        self.bytes += bytes;
        self.positions.insert(key, position);
        Ok(())
    }

    /// Returns the number of distinct actions.
    pub fn count(&self) -> usize {
        self.positions.len()
    }

    /// Discards all but the first `count` actions.
    pub fn truncate(&mut self, count: usize) {
        if count >= self.count() {
            return;
        }
        self.positions.retain(|_, position| *position < count);
        self.bytes = self.positions.keys().map(|(action, _)| action.bytes()).sum();
    }

    /// Returns the actions after the first `count`, in order.
    pub(crate) fn after(&self, count: usize) -> Vec<&ChannelAction> {
        let mut later: Vec<_> = self.positions.iter().filter(|(_, at)| **at >= count).collect();
        later.sort_unstable_by_key(|(_, position)| **position);
        later.into_iter().map(|((action, _), _)| action).collect()
    }

    pub fn clear(&mut self) {
        *self = ChannelActionSet::default();
    }

    /// Removes and returns all actions, in the order in which they were first added.
    pub fn take(&mut self) -> Vec<ChannelAction> {
        let mut all: Vec<_> = std::mem::take(self).positions.into_iter().collect();
        all.sort_unstable_by_key(|(_, position)| *position);
        all.into_iter().map(|((action, _), _)| action).collect()
    }
}

fn check_bytes(bytes: usize) -> SqlResult<()> {
    if bytes <= ACTION_BYTES_MAX {
        return Ok(());
    }
    let message = "too many notifications in one transaction";
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint(format!("The limit is {} MB.", ACTION_BYTES_MAX >> 20)))
}

/// A session's `LISTEN`/`NOTIFY` state, shared between the session and its instance.
#[derive(Debug, Default)]
pub struct Channels {
    listens: RefCell<BTreeSet<String>>,
    queued: RefCell<VecDeque<Notification>>,
    /// The total size in bytes of the queued notifications.
    queued_bytes: Cell<usize>,
    /// The channel actions of functions called by the current statement.
    pub statement_actions: RefCell<ChannelActionSet>,
    /// The instance's token for a session that may notify, or `None` until it has been admitted.
    pub permit: RefCell<Option<Rc<()>>>,
    /// Whether the session is on another instance, which alone can admit it.
    is_remote: bool,
}

impl Channels {
    /// Creates the state of a remote session that listens on `names`. It receives no notifications.
    /// `may_notify` is whether its own instance has admitted it.
    pub fn remote(names: Vec<String>, may_notify: bool) -> Channels {
        Channels {
            listens: RefCell::new(names.into_iter().collect()),
            permit: RefCell::new(may_notify.then(Rc::default)),
            is_remote: true,
            ..Channels::default()
        }
    }

    /// Returns whether this is the copy of a session on another instance.
    pub fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// Returns the names of the channels that the session listens on.
    pub fn names(&self) -> Vec<String> {
        self.listens.borrow().iter().cloned().collect()
    }

    pub fn is_listening(&self) -> bool {
        !self.listens.borrow().is_empty()
    }

    /// Returns whether the engine has [admitted](crate::StatementEngine::admit_sender) the session.
    pub fn may_notify(&self) -> bool {
        self.permit.borrow().is_some()
    }

    /// Applies a committed `LISTEN` or `UNLISTEN`.
    pub fn apply(&self, action: ChannelAction) {
        let listens = &mut *self.listens.borrow_mut();
        match action {
            ChannelAction::Listen(channel) => {
                listens.insert(channel);
            }
            ChannelAction::Unlisten(Some(channel)) => {
                listens.remove(&channel);
            }
            ChannelAction::Unlisten(None) => listens.clear(),
            ChannelAction::Notify { .. } => {}
        }
    }

    /// Queues a notification if the session listens on its channel. Returns whether it was queued,
    /// and whether the queue now exceeds its size limit.
    pub fn notify(&self, notification: &Notification) -> (bool, bool) {
        if !self.listens.borrow().contains(&notification.channel) {
            return (false, false);
        }
        let Notification { channel, payload, .. } = notification;
        let bytes = size_of::<Notification>() + channel.len() + payload.len();
        self.queued_bytes.set(self.queued_bytes.get() + bytes);
        self.queued.borrow_mut().push_back(notification.clone());
        (true, self.queued_bytes.get() > QUEUED_BYTES_MAX)
    }

    /// Removes and returns the queued notifications, oldest first.
    pub fn take_queued(&self) -> VecDeque<Notification> {
        self.queued_bytes.set(0);
        std::mem::take(&mut *self.queued.borrow_mut())
    }

    /// Returns whether any notification is waiting to be sent.
    #[inline]
    pub fn has_queued(&self) -> bool {
        !self.queued.borrow().is_empty()
    }
}

/// Validates the arguments of `NOTIFY` or `pg_notify` and returns the action.
///
/// # Errors
/// Fails with SQLSTATE 22023 if the channel name is empty, or if it or the payload is too long.
pub fn notify(channel: &str, payload: &str) -> SqlResult<ChannelAction> {
    let invalid = |message| Err(SqlError::new(SqlState::InvalidParameterValue, message));
    match () {
        () if channel.is_empty() => invalid("channel name cannot be empty"),
        () if channel.len() >= CHANNEL_BYTES => invalid("channel name too long"),
        () if payload.len() >= PAYLOAD_BYTES => invalid("payload string too long"),
        () => {
            Ok(ChannelAction::Notify { channel: channel.to_owned(), payload: payload.to_owned() })
        }
    }
}

impl<E: Engine> Session<E> {
    /// Adds the channel actions of a successful statement to its transaction block. Outside a
    /// block, applies them as soon as the commit is durable.
    pub(super) async fn queue_channel_actions(&mut self) -> SqlResult<()> {
        let all = self.context.channels.statement_actions.borrow_mut().take();
        if all.is_empty() {
            return Ok(());
        }
        match &mut self.block {
            Some(block) => {
                let bytes: usize = all.iter().map(ChannelAction::bytes).sum();
                check_bytes(block.channel_action_bytes + bytes)?;
                block.memory.reserve(bytes)?;
                block.channel_action_bytes += bytes;
                block.channel_actions.extend(all);
                Ok(())
            }
            None => self.apply_channel_actions(all).await,
        }
    }

    /// Handles the channel `actions` of a transaction whose commit ended with `error`. Unless the
    /// error proves that it did not commit, listeners may miss its notifications.
    pub(super) fn abandon_channel_actions(&self, actions: &[ChannelAction], error: &SqlError) {
        let notifies = actions.iter().any(|action| matches!(action, ChannelAction::Notify { .. }));
        if notifies && error.state != SqlState::SerializationFailure {
            self.engine.lose_notifications();
        }
    }

    /// Waits until the transaction's commit is durable, then applies its channel actions and sends
    /// its notifications.
    pub(super) async fn apply_channel_actions(
        &mut self,
        action: Vec<ChannelAction>,
    ) -> SqlResult<()> {
        if action.is_empty() {
            return Ok(());
        }
        let durable = self.wait_for_commit().await;
        durable.inspect_err(|error| self.abandon_channel_actions(&action, error))?;
        let (pid, database) = (self.context.values.backend_pid, self.context.database);
        let listens = action.iter().any(|action| matches!(action, ChannelAction::Listen(_)));
        let mut notifications = Vec::new();
        for (position, action) in action.into_iter().enumerate() {
            if let ChannelAction::Notify { channel, payload } = action {
                notifications.push((Notification { pid, database, channel, payload }, position));
            } else {
                self.context.channels.apply(action);
            }
        }
        if listens {
            self.engine.announce_listener().await;
        }
        if !notifications.is_empty() {
            // Remove duplicates, keeping the first occurrence of each notification.
            notifications.sort_unstable();
            notifications.dedup_by(|next, first| next.0 == first.0);
            notifications.sort_unstable_by_key(|(_, position)| *position);
            let notifications = notifications.into_iter().map(|(notification, _)| notification);
            self.engine.notify(notifications.collect()).await;
        }
        Ok(())
    }
}
