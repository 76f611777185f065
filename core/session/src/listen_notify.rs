//! `LISTEN`, `NOTIFY` and `UNLISTEN`.
//!
//! What a transaction says about channels is kept until it has committed for good, and then all instances are told:
//!
//! ```text
//!   BEGIN   NOTIFY jobs, '7'   NOTIFY jobs, '7'   COMMIT ──► once, to every session that listens on jobs
//! ```
//! A client hears of notifications between its transactions. One that does not read them is disconnected when too many
//! wait; where an instance cannot be reached, its clients do not hear of them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_base::{SqlError, SqlResult, SqlState, wire_struct};

use super::engine::Engine;
use crate::message_loop::Conversation;

/// PostgreSQL's bounds, in bytes: what is as long is refused.
const CHANNEL_BYTES: usize = 64;
const PAYLOAD_BYTES: usize = 8_000;
/// Most bytes of notifications that wait for a client.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// Most bytes of what a transaction says about channels.
const SAID_BYTES_MAX: usize = 16 << 20;

/// What a `NOTIFY` tells.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notification {
    /// The session that it comes from.
    pub pid: i32,
    pub channel: String,
    pub payload: String,
}

wire_struct!(Notification { pid, channel, payload });

/// What a transaction says about channels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Said {
    Listen(String),
    /// `None`: on all channels.
    Unlisten(Option<String>),
    Notify {
        channel: String,
        payload: String,
    },
}

impl Said {
    fn bytes(&self) -> usize {
        let texts = match self {
            Said::Listen(channel) | Said::Unlisten(Some(channel)) => channel.len(),
            Said::Unlisten(None) => 0,
            Said::Notify { channel, payload } => channel.len() + payload.len(),
        };
        size_of::<Said>() + texts
    }
}

/// What the functions of a statement say, each thing once, with its place among the others.
#[derive(Debug, Default)]
pub struct SaidOnce {
    places: BTreeMap<Said, usize>,
    bytes: usize,
}

impl SaidOnce {
    /// # Errors
    /// `54000`.
    pub fn add(&mut self, said: Said) -> SqlResult<()> {
        let (place, bytes) = (self.places.len(), said.bytes());
        if self.places.contains_key(&said) {
            return Ok(());
        }
        check_bytes(self.bytes + bytes)?;
        self.bytes += bytes;
        self.places.insert(said, place);
        Ok(())
    }

    pub fn clear(&mut self) {
        *self = SaidOnce::default();
    }

    /// What was said first comes first.
    fn take(&mut self) -> Vec<Said> {
        let mut all: Vec<(Said, usize)> = std::mem::take(self).places.into_iter().collect();
        all.sort_unstable_by_key(|(_, place)| *place);
        all.into_iter().map(|(said, _)| said).collect()
    }
}

fn check_bytes(bytes: usize) -> SqlResult<()> {
    if bytes <= SAID_BYTES_MAX {
        return Ok(());
    }
    let message = "too many notifications in one transaction";
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint(format!("They may take {} MB.", SAID_BYTES_MAX >> 20)))
}

/// The channels of a session, as it and its instance know them.
#[derive(Debug, Default)]
pub struct Channels {
    listens: RefCell<BTreeSet<String>>,
    waiting: RefCell<VecDeque<Notification>>,
    /// Bytes of the notifications that wait.
    waiting_bytes: Cell<usize>,
    /// What functions of the present statement have said.
    pub said: RefCell<SaidOnce>,
}

impl Channels {
    /// The channels that the session listens on.
    pub fn names(&self) -> Vec<String> {
        self.listens.borrow().iter().cloned().collect()
    }

    fn apply(&self, said: Said) {
        let listens = &mut *self.listens.borrow_mut();
        match said {
            Said::Listen(channel) => {
                listens.insert(channel);
            }
            Said::Unlisten(Some(channel)) => {
                listens.remove(&channel);
            }
            Said::Unlisten(None) => listens.clear(),
            Said::Notify { .. } => {}
        }
    }

    /// Keeps a notification for the client, if it listens; gives whether it does, and whether too many wait.
    pub fn notify(&self, notification: &Notification) -> (bool, bool) {
        if !self.listens.borrow().contains(&notification.channel) {
            return (false, false);
        }
        let Notification { channel, payload, .. } = notification;
        let bytes = size_of::<Notification>() + channel.len() + payload.len();
        self.waiting_bytes.set(self.waiting_bytes.get() + bytes);
        self.waiting.borrow_mut().push_back(notification.clone());
        (true, self.waiting_bytes.get() > WAITING_BYTES_MAX)
    }

    /// What the client is to hear, first one first.
    pub fn take_waiting(&self) -> VecDeque<Notification> {
        self.waiting_bytes.set(0);
        std::mem::take(&mut *self.waiting.borrow_mut())
    }
}

/// `pg_notify`, and what `NOTIFY` checks as well.
///
/// # Errors
/// `22023`.
pub fn notify(channel: &str, payload: &str) -> SqlResult<Said> {
    let invalid = |message| Err(SqlError::new(SqlState::InvalidParameterValue, message));
    match () {
        () if channel.is_empty() => invalid("channel name cannot be empty"),
        () if channel.len() >= CHANNEL_BYTES => invalid("channel name too long"),
        () if payload.len() >= PAYLOAD_BYTES => invalid("payload string too long"),
        () => Ok(Said::Notify { channel: channel.to_owned(), payload: payload.to_owned() }),
    }
}

impl<E: Engine> Conversation<E> {
    /// A statement has succeeded: what it said about channels holds when its transaction commits.
    pub(super) async fn say(&mut self, said: Option<Said>) -> SqlResult<()> {
        let mut all = self.context.channels.said.borrow_mut().take();
        all.extend(said);
        if all.is_empty() {
            return Ok(());
        }
        match &mut self.block {
            Some(block) => {
                let bytes: usize = all.iter().map(Said::bytes).sum();
                check_bytes(block.said_bytes + bytes)?;
                block.kept.take(bytes)?;
                block.said_bytes += bytes;
                block.said.extend(all);
                Ok(())
            }
            None => self.settle_channels(all).await,
        }
    }

    /// Does what a transaction has said about channels, once it is certain that it has committed.
    pub(super) async fn settle_channels(&mut self, said: Vec<Said>) -> SqlResult<()> {
        if said.is_empty() {
            return Ok(());
        }
        self.certainty().await?;
        let pid = self.context.values.backend_pid;
        let mut notifications = Vec::new();
        for (place, said) in said.into_iter().enumerate() {
            if let Said::Notify { channel, payload } = said {
                notifications.push((Notification { pid, channel, payload }, place));
            } else {
                self.context.channels.apply(said);
            }
        }
        if !notifications.is_empty() {
            // Each once, where it was first.
            notifications.sort_unstable();
            notifications.dedup_by(|next, first| next.0 == first.0);
            notifications.sort_unstable_by_key(|(_, place)| *place);
            let notifications = notifications.into_iter().map(|(notification, _)| notification);
            self.engine.notify(notifications.collect()).await;
        }
        Ok(())
    }
}
