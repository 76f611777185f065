//! A model subscriber that speaks the replication protocol.
//!
//! It copies the tables from the snapshot of a new slot, and then streams or polls the slot through
//! random instances. It crashes at random, which loses what it has not made durable. From time to
//! time, it takes the snapshot of another slot, which must equal its copy when the stream reaches
//! that slot's position. A transaction that is sent again must be identical.

use std::collections::BTreeMap;

use basalt_core::pgwire::client::{self, ClientEvent, CopyEvent};
use basalt_core::pgwire::pgoutput::{Message, Relation, Value};
use basalt_core::pgwire::replication::{Feedback, StreamMessage};
use basalt_core::types::lsn;
use bytes::Bytes;

use super::history::SharedHistory;
use super::replica::{Replica, check_order, difference, is_tracked};
use super::{SLOT_LOST, begin_at_slot, drop_slots, parse_tables, select_tables, send_once};
use crate::workload::{Problem, Retries, SECOND_NS, Session, StreamEvent, wire};

/// The longest time for which one connection streams while there are faults.
const STREAM_NS_MAX: u64 = SECOND_NS * 3 / 4;
/// The SQLSTATEs with which a fault, or the slot's previous connection, can fail a command.
const RETRYABLE: [&str; 10] =
    ["08006", "08007", "40001", "40003", "55006", "57014", "57P01", "57P03", "58030", "XX001"];

/// The way in which a client confirms positions. Each is that of a real client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confirmation {
    /// The end of the last durable transaction, which lags behind.
    Durable,
    /// The position of every message, plus `offset`, even within a transaction.
    EveryMessage { offset: u64 },
}

struct Subscriber {
    session: Session,
    slot: String,
    confirmation: Confirmation,
    replica: Replica,
    /// The state to which a crash returns.
    durable: Replica,
    /// The snapshot that `replica` must equal when it reaches its position.
    audit: Option<Replica>,
    /// The changes of every transaction that has been received, by commit position.
    history: BTreeMap<u64, Vec<Message>>,
    /// The position before which `history` has all transactions.
    received: u64,
    /// The position of the slot's snapshot.
    first_position: u64,
    /// The time at which the creation of the slot began.
    created_ns: u64,
    committed: SharedHistory,
}

/// The state of one stream.
#[derive(Default)]
struct Stream {
    relations: BTreeMap<u32, Relation>,
    /// The position before which no further transaction may commit.
    position: u64,
    /// The commit position and the changes of the transaction in progress.
    open: Option<(u64, Vec<Message>)>,
    /// The position of the last insert or update of each row, by relation and `id`.
    written_at: BTreeMap<(u32, Bytes), u64>,
}

impl Stream {
    /// Checks that `message`, at the position `lsn`, follows the earlier changes of its row.
    fn check_position(&mut self, message: &Message, lsn: u64) -> Result<(), String> {
        let (Message::Insert { relation, new } | Message::Update { relation, new, .. }) = message
        else {
            return Ok(());
        };
        let is_keyed = self.relations.get(relation).is_some_and(|known| is_tracked(&known.name));
        let Some(Value::Text(id)) = new.first().filter(|_| is_keyed) else { return Ok(()) };
        match self.written_at.insert((*relation, id.clone()), lsn) {
            Some(earlier) if earlier >= lsn => {
                Err(format!("{message:?} is at {lsn:X}, but its row was changed at {earlier:X}"))
            }
            _ => Ok(()),
        }
    }
}

/// The way in which a stream has ended.
enum End {
    Closed,
    Failed(String),
    SlotLost,
}

/// Runs the subscriber `number` until it has passed an audit in the healed cluster.
pub async fn run(
    mut session: Session,
    number: u64,
    committed: SharedHistory,
) -> Result<(), Problem> {
    session.settings = &[("replication", "database")];
    let confirmation = match session.rng.below(4) {
        offset @ 0..2 => Confirmation::EveryMessage { offset },
        _ => Confirmation::Durable,
    };
    let (slot, replica, durable, history) = Default::default();
    let mut subscriber = Subscriber {
        session,
        slot,
        confirmation,
        replica,
        durable,
        audit: None,
        history,
        received: 0,
        first_position: 0,
        created_ns: 0,
        committed,
    };
    let prefix = format!("subscriber{number}_");
    for generation in 0.. {
        subscriber.slot = format!("{prefix}{generation}");
        subscriber.created_ns = subscriber.session.now_ns();
        if subscriber.copy().await? && subscriber.follow().await? {
            break;
        }
        subscriber.session.close();
        drop_slots(&mut subscriber.session, &prefix).await?;
    }
    drop_slots(&mut subscriber.session, &prefix).await?;
    Ok(())
}

/// Returns whether to skip a step toward a confirmation, which is taken once in `period` times.
/// None is skipped after the faults, because a drained replica set waits for the slot.
fn lags(session: &mut Session, period: u64) -> bool {
    !session.is_after_faults() && session.rng.below(period) != 0
}

impl Subscriber {
    /// Creates a slot with the name and attributes `definition`, and reads all tables at its
    /// position.
    async fn snapshot(&mut self, definition: &str) -> Result<Option<Replica>, Problem> {
        let session = &mut self.session;
        let Some(position) = begin_at_slot(session, definition).await? else { return Ok(None) };
        let published = "SELECT tablename FROM pg_publication_tables WHERE pubname = 'everything'";
        let Some(names) = send_once(session, published).await? else { return Ok(None) };
        let names = names.results[0].rows.iter().flatten().flatten();
        let names: Vec<_> = names.filter(|name| is_tracked(name)).collect();
        let Some(reply) = send_once(session, &select_tables(&names)).await? else {
            return Ok(None);
        };
        let snapshot = Replica { position, tables: parse_tables(&reply).into() };
        snapshot.check().map_err(|problem| Problem::Feed(format!("in a snapshot, {problem}")))?;
        Ok(send_once(session, "COMMIT").await?.map(|_| snapshot))
    }

    /// Tries to create the slot and to copy the tables, and returns whether that has worked.
    async fn copy(&mut self) -> Result<bool, Problem> {
        let Some(replica) = self.snapshot(&self.slot.clone()).await? else { return Ok(false) };
        (self.received, self.audit, self.history) = (replica.position, None, BTreeMap::new());
        self.first_position = replica.position;
        let recorded = self.committed.borrow_mut().record(replica.position, &replica.tables);
        recorded.map_err(Problem::Feed)?;
        (self.durable, self.replica) = (replica.clone(), replica);
        Ok(true)
    }

    /// Streams the slot until the end of the run. Returns `false` if it has been lost.
    async fn follow(&mut self) -> Result<bool, Problem> {
        let (mut retries, mut is_last_audit) = (Retries::default(), false);
        while !is_last_audit || self.audit.is_some() {
            let is_healthy = self.session.view().healthy_since_ns.is_some();
            if self.audit.is_none() && (is_healthy || self.session.rng.below(3) == 0) {
                let name = format!("audit_{} TEMPORARY", self.session.rng.next_u64());
                self.audit = self.snapshot(&name).await?;
                is_last_audit = is_healthy && self.audit.is_some();
                self.session.close();
            }
            let polls = !self.session.is_after_faults() && self.session.rng.below(4) == 0;
            match if polls { self.poll().await? } else { self.stream().await? } {
                End::Closed => {}
                End::Failed(reason) => self.session.back_off(&mut retries, &reason).await?,
                End::SlotLost => {
                    // The mirror may have had states that this subscriber will never receive.
                    self.committed.borrow_mut().mirrored.clear();
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Streams the slot for a while, and then ends the stream or crashes.
    async fn stream(&mut self) -> Result<End, Problem> {
        self.session.connect().await?;
        let start = lsn::format(self.replica.position * self.session.rng.below(2));
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL {start} (proto_version '1', publication_names 'everything')",
            self.slot
        );
        self.session.send_bytes(|out| client::query(out, &command));
        let is_after_faults = self.session.view().is_after_faults;
        let (duration_ns, messages) = match is_after_faults {
            true => (STREAM_NS_MAX * 4, u64::MAX),
            false => (self.session.rng.below(STREAM_NS_MAX), 4 << self.session.rng.below(10)),
        };
        let (deadline_ns, stream) = (self.session.set_timer(duration_ns), &mut Stream::default());
        let (since_ns, mut has_started) = (self.session.now_ns(), false);
        for _ in 0..messages {
            match self.session.stream_event(deadline_ns).await? {
                StreamEvent::Copy(CopyEvent::Data(bytes)) => {
                    let message = StreamMessage::decode(&bytes).map_err(|error| error.to_string());
                    message
                        .and_then(|message| self.receive(stream, message))
                        .map_err(Problem::Feed)?;
                }
                StreamEvent::Copy(_) => has_started = true,
                StreamEvent::Timeout => break,
                StreamEvent::Other(event) => return self.fail(event, since_ns),
            }
            if is_after_faults && has_started && self.audit.is_none() {
                break;
            }
        }
        // A transaction that is not complete has already changed the copy.
        if has_started && stream.open.is_none() && self.session.rng.below(2) == 0 {
            self.end_stream().await?;
        } else {
            self.crash();
        }
        Ok(End::Closed)
    }

    /// Reads some transactions with the SQL functions for slots, and advances the slot.
    async fn poll(&mut self) -> Result<End, Problem> {
        self.session.connect().await?;
        let (slot, limit) = (self.slot.clone(), 4 << self.session.rng.below(8));
        let peek = format!(
            "SELECT data FROM pg_logical_slot_peek_binary_changes('{slot}', NULL, {limit}, \
             'proto_version', '1', 'publication_names', 'everything')"
        );
        let reply = match self.session.send(&self.session.simple_query(&peek)).await? {
            Ok(reply) if reply.error.is_none() => reply,
            Ok(reply)
                if self.session.may_have_lost_slot(self.created_ns)
                    && reply.sqlstate() == Some(SLOT_LOST) =>
            {
                return Ok(End::SlotLost);
            }
            Ok(reply) if reply.sqlstate() != Some("55006") => {
                return Err(Problem::Feed(format!("{peek} failed with: {reply}")));
            }
            _ => return Ok(End::Failed(peek)),
        };
        let stream = &mut Stream::default();
        for data in reply.results[0].rows.iter().flatten().flatten() {
            let message = Message::decode(&wire::bytea(data)).map_err(|error| error.to_string());
            message.and_then(|message| self.apply(stream, message)).map_err(Problem::Feed)?;
        }
        if stream.open.is_some() {
            return Err(Problem::Feed(format!("{peek} ended within a transaction")));
        }
        // The slot refuses to move backward, and the next read reports any other problem.
        let durable = lsn::format(self.durable.position);
        let advance = format!("SELECT pg_replication_slot_advance('{slot}', '{durable}')");
        self.session.send(&self.session.simple_query(&advance)).await.map(|_| End::Closed)
    }

    fn crash(&mut self) {
        self.session.close();
        self.replica = self.durable.clone();
    }

    /// Handles the `event` with which the server has ended the stream that began at `since_ns`, or
    /// `None` for a lost connection.
    fn fail(&mut self, event: Option<ClientEvent>, since_ns: u64) -> Result<End, Problem> {
        self.crash();
        let error = match event {
            None => return Ok(End::Failed("to keep a stream open".to_owned())),
            Some(
                ClientEvent::Closed(error)
                | ClientEvent::Reply(client::Reply { error: Some(error), .. }),
            ) => error,
            Some(other) => return Err(Problem::Feed(format!("the stream ended with {other:?}"))),
        };
        match error.code() {
            SLOT_LOST if self.session.may_have_lost_slot(self.created_ns) => Ok(End::SlotLost),
            state if RETRYABLE.contains(&state) => {
                // The check of errors demands a disk that has failed, or a damaged file.
                let is_from_disk = matches!(state, "58030" | "XX001");
                let cause = is_from_disk.then(|| format!("{state} {}", error.message()));
                let record = self.session.request_record("START_REPLICATION", since_ns, cause);
                self.session.record_request(record);
                Ok(End::Failed(format!("to stream with: {error}")))
            }
            _ => Err(Problem::Feed(format!("the stream failed with: {error}"))),
        }
    }

    /// Ends the stream with `CopyDone`, after which the connection must be usable.
    async fn end_stream(&mut self) -> Result<(), Problem> {
        self.session.send_bytes(client::copy_done);
        let deadline_ns = self.session.set_timer(SECOND_NS);
        loop {
            match self.session.stream_event(deadline_ns).await? {
                StreamEvent::Copy(_) => {}
                StreamEvent::Other(Some(ClientEvent::Reply(reply))) if reply.error.is_none() => {
                    return match reply.results.len() {
                        2 => Ok(()),
                        _ => Err(Problem::Feed(format!("the stream ended with {reply:?}"))),
                    };
                }
                _ => {
                    self.crash();
                    return Ok(());
                }
            }
        }
    }

    fn receive(&mut self, stream: &mut Stream, message: StreamMessage) -> Result<(), String> {
        let (StreamMessage::Data { lsn, .. } | StreamMessage::Keepalive { lsn, .. }) = message;
        match message {
            StreamMessage::Data { payload, .. } => {
                let message = Message::decode(&payload).map_err(|error| error.to_string())?;
                stream.check_position(&message, lsn)?;
                self.apply(stream, message)?;
            }
            StreamMessage::Keepalive { .. } if stream.open.is_none() => {
                self.advance(stream, lsn)?
            }
            StreamMessage::Keepalive { .. } => {}
        }
        let flushed = match self.confirmation {
            Confirmation::EveryMessage { offset } => lsn + offset,
            Confirmation::Durable if lags(&mut self.session, 8) => return Ok(()),
            Confirmation::Durable => self.durable.position,
        };
        let feedback = Feedback { written: lsn, flushed, applied: flushed, ..Feedback::default() };
        self.session.send_bytes(|out| client::copy_data(out, feedback.encode()));
        Ok(())
    }

    fn apply(&mut self, stream: &mut Stream, message: Message) -> Result<(), String> {
        match (message, &mut stream.open) {
            (Message::Begin { commit_lsn, .. }, None) if commit_lsn >= stream.position => {
                self.compare_with_audit(commit_lsn)?;
                stream.open = Some((commit_lsn, Vec::new()));
            }
            (Message::Commit { commit_lsn, end_lsn, .. }, Some((open, changes)))
                if commit_lsn == *open =>
            {
                let changes = std::mem::take(changes);
                if commit_lsn < self.received && self.history.get(&commit_lsn) != Some(&changes) {
                    let earlier = self.history.get(&commit_lsn);
                    return Err(format!(
                        "{changes:?} was sent at {commit_lsn:X}, but {earlier:?} before"
                    ));
                }
                check_order(&stream.relations, &changes)?;
                self.history.insert(commit_lsn, changes);
                if commit_lsn >= self.replica.position {
                    self.committed.borrow_mut().record(commit_lsn + 1, &self.replica.tables)?;
                }
                self.replica.check().map_err(|problem| format!("at {commit_lsn:X}, {problem}"))?;
                stream.open = None;
                self.advance(stream, end_lsn)?;
            }
            (Message::Relation(relation), Some(_)) => {
                drop(stream.relations.insert(relation.oid, relation))
            }
            (message @ (Message::Begin { .. } | Message::Commit { .. }), _) | (message, None) => {
                return Err(format!("{message:?} is out of order after {:X}", stream.position));
            }
            (change, Some((commit_lsn, changes))) => {
                if *commit_lsn >= self.replica.position {
                    self.replica.apply(&stream.relations, &change)?;
                }
                changes.push(change);
            }
        }
        Ok(())
    }

    /// Records that every transaction before `position` has been received.
    fn advance(&mut self, stream: &mut Stream, position: u64) -> Result<(), String> {
        stream.position = stream.position.max(position);
        self.received = self.received.max(position);
        self.committed.borrow_mut().cover(self.first_position, position);
        self.replica.position = self.replica.position.max(position);
        if self.confirmation != Confirmation::Durable || !lags(&mut self.session, 16) {
            self.durable = self.replica.clone();
        }
        self.compare_with_audit(position)
    }

    /// Compares the copy, which has the transactions before `position`, with the audit if it is
    /// due.
    fn compare_with_audit(&mut self, position: u64) -> Result<(), String> {
        let Some(audit) = self.audit.take_if(|audit| audit.position <= position) else {
            return Ok(());
        };
        match difference(&audit.tables, &self.replica.tables) {
            Some(difference) => Err(format!("at the snapshot {:X}, {difference}", audit.position)),
            None => Ok(()),
        }
    }
}
