//! Points: the steps of a run at which a fault can be aimed.
//!
//! The window for most protocol bugs is a single round trip, which a fault at a random time almost
//! never hits. A fault with a [`Trigger`] is a *deviation*: it waits for a point, and then delays
//! the message or strikes its sender or recipient.
//!
//! | Name | Point |
//! |---|---|
//! | `Shard.Prepare` | A request, named after the variants of its enums |
//! | `Shard.Prepare/reply` | The response to that request |
//! | `Execute+Prepare` | A request that carries another step |
//! | `Raft.Append`, `RingRaft.Vote` | A Raft message of a replica set, or of the ring |
//! | `SnapshotPull` | Any other message |
//! | `Disk.WriteAt` | A disk operation |
//! | `Election`, `Restart` | The turn in which an instance becomes a leader, or has recovered |
//! | `Client.Statement`, `Client.Reply` | A step of a scenario's session, and its reply |
//!
//! The names come from `Debug`, so a new kind of request is a point without any change here.

use std::collections::BTreeSet;
use std::fmt::{self, Debug, Write};

use basalt_core::base::GroupId;
use basalt_core::consensus::raft;
use basalt_core::message::{RequestKind, ShardRequest};
use serde::{Deserialize, Serialize};

pub const STATEMENT: &str = "Client.Statement";
pub const CLIENT_REPLY: &str = "Client.Reply";
pub const ELECTION: &str = "Election";
pub const RESTART: &str = "Restart";
/// The start of the name of a disk operation.
pub const DISK: &str = "Disk.";
/// The end of the name of a response.
pub const REPLY: &str = "/reply";

/// The number of matching points that a pattern lets pass for each kind that it should skip. It
/// makes a pattern fire although the run has fewer kinds than that.
const POINTS_PER_KIND_MAX: u32 = 12;

/// One occurrence of a point in a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub name: String,
    pub sender: u16,
    /// The recipient of a message, or else the same instance as `sender`.
    pub recipient: u16,
    /// The number of the frame or operation. A deviation affects all items of a frame.
    pub frame: u32,
    /// The sessions of the scenario that could run while this point is held.
    pub idle_sessions: Vec<u16>,
}

/// The point for which a deviation waits, and the instance that it then strikes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trigger {
    /// A name, or a prefix and `*`. A lone `*` matches all requests and responses.
    pub point: String,
    /// The number of matching points to let pass. A pattern counts different names instead, so that
    /// it selects a rare kind of message as often as a frequent one.
    pub skip: u32,
    /// Whether the target is the recipient of the message, instead of its sender.
    pub hits_recipient: bool,
}

/// The matching points that a [`Trigger`] has let pass.
#[derive(Debug, Default)]
pub struct Skipped {
    points: u32,
    names: BTreeSet<String>,
}

impl Trigger {
    /// Returns the trigger that strikes the sender of the next match of `point`.
    pub fn sender_of(point: &str) -> Trigger {
        Trigger { point: point.to_owned(), skip: 0, hits_recipient: false }
    }

    /// Returns the trigger that strikes the recipient of the next match of `point`.
    pub fn recipient_of(point: &str) -> Trigger {
        Trigger { hits_recipient: true, ..Trigger::sender_of(point) }
    }

    /// Returns whether the trigger fires at the point `name`, and adds that point to `skipped`.
    pub fn fires_at(&self, name: &str, is_rpc: bool, skipped: &mut Skipped) -> bool {
        let is_due = match self.point.strip_suffix('*') {
            None if name == self.point => skipped.points >= self.skip,
            Some(prefix) if name.starts_with(prefix) && (is_rpc || !prefix.is_empty()) => {
                skipped.names.insert(name.to_owned());
                skipped.names.len() > self.skip as usize
                    || skipped.points >= self.skip * POINTS_PER_KIND_MAX
            }
            _ => return false,
        };
        skipped.points += 1;
        is_due
    }
}

/// Returns whether instances send messages with this name even while they are idle.
pub fn is_periodic(name: &str) -> bool {
    name.contains("Heartbeat") || ["Report", "CatalogLease", "History"].contains(&name)
}

/// Returns the kind of request that the point `name` sends or answers, without any added step.
pub fn request_kind(name: &str) -> &str {
    name.split(['+', '/']).next().unwrap_or(name)
}

/// Returns the name of the enum variant `value`, without formatting its fields.
pub fn variant(value: &dyn Debug) -> String {
    struct FirstWord(String);
    impl Write for FirstWord {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let end = text.find(|character: char| !character.is_alphanumeric());
            self.0.push_str(&text[..end.unwrap_or(text.len())]);
            end.map_or(Ok(()), |_| Err(fmt::Error))
        }
    }
    let mut word = FirstWord(String::new());
    // The error only ends the formatting after the first word.
    let _ = write!(word, "{value:?}");
    word.0
}

/// Returns the name of the point at which `request` is sent. `build.rs` lists the same enums.
pub fn request_name(request: &RequestKind) -> String {
    let inner = match request {
        RequestKind::Execute(execute) if execute.prepare.is_some() => {
            return "Execute+Prepare".to_owned();
        }
        RequestKind::Write { request, .. } => return format!("Write+{}", request_name(request)),
        RequestKind::Shard { request, .. } => shard_request_name(request),
        RequestKind::Follower { request, .. } => variant(request),
        RequestKind::Mirror { request, .. } => variant(request),
        RequestKind::Advisory(request) => variant(request),
        RequestKind::Plugin(request) => variant(request),
        RequestKind::Stream(request) => variant(request),
        RequestKind::Cold(request) => variant(request),
        RequestKind::Verify(request) => variant(request),
        _ => return variant(request),
    };
    format!("{}.{inner}", variant(request))
}

fn shard_request_name(request: &ShardRequest) -> String {
    match request {
        ShardRequest::Draft(request) => format!("Draft.{}", variant(request)),
        ShardRequest::Feed(request) => format!("Feed.{}", variant(request)),
        ShardRequest::Apply { then: Some(then), .. } => format!("Apply+{}", variant(then)),
        ShardRequest::Outcomes(_) if request.has_end() => "Outcomes+End".to_owned(),
        _ => variant(request),
    }
}

/// Returns the name of the point at which `message` of `group` is sent.
pub fn raft_name(group: GroupId, message: &raft::Message) -> String {
    let kind = match (message.is_replication(), message.is_from_leader()) {
        (true, true) if message.entry_bytes() > 0 => "Append",
        (true, true) => "Commit",
        (true, false) => "Append/reply",
        (false, true) if message.snapshot().is_some() => "Snapshot",
        (false, true) => "Heartbeat",
        (false, false) if message.is_heartbeat_response() => "Heartbeat/reply",
        (false, false) if message.is_vote_request() => "Vote",
        // This includes the order to campaign with which a leader hands over.
        (false, false) => "Vote/reply",
    };
    format!("{}Raft.{kind}", if group == GroupId::RING { "Ring" } else { "" })
}
