//! Requests, most of them to the leader of a group, and their answers.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    CatalogVersion, GroupId, InstanceId, LogIndex, SqlError, TransactionId, TransactionProgress,
    UserId, Wire,
};
use basalt_catalog::roles::ADMIN;
use basalt_cluster::activity::Activity;
use basalt_consensus::raft;
use basalt_session::{Notification, SessionSequences};
use basalt_shard::row_locks::RowWait;
use basalt_types::SqlType;
use bytes::Bytes;

use super::row_codec::ResultRows;
use super::signal::{Signal, Signalled};
use crate::advisory::message::{AdvisoryRequest, Claims, Registration};
use crate::membership::message::{read_pair, write_pair};
use crate::txn::message::{Found, PartRequest};

/// A request to the leader of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Chosen by the sender, unique in its process.
    pub id: u64,
    /// The process that may carry it out; `None` while the sender does not know which one runs there.
    pub boot: Option<BootId>,
    pub what: RequestKind,
}

/// Tells one process of an instance from those before and after it. Drawn at random at each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootId(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Run one statement on the leader of `group`.
    Statement { group: GroupId, statement: Forwarded },
    /// Append an entry to the ring and answer once it is applied.
    Ring { entry: Bytes },
    /// Append this schema change to the group's log, unless it is there.
    Schema { group: GroupId, version: CatalogVersion, change: Bytes },
    /// Change the membership of the group.
    Membership { group: GroupId, changes: Vec<raft::Change> },
    /// Hand leadership of the group to an instance.
    Transfer { group: GroupId, to: InstanceId },
    /// Answer the ring's last applied index, once the leader is sure that it leads.
    RingIndex,
    /// Answer what the log of `group` is committed up to, once the leader is sure that it leads.
    Committed { group: GroupId },
    /// Answer once the ring is applied up to this index here; of any instance, leader or not.
    RingReached { index: LogIndex },
    /// Describe the cluster, if this instance leads the ring. Since format 2.
    Describe(Page),
    /// End a transaction that the leader of `group` keeps.
    Finish { group: GroupId, transaction: TransactionProgress, commit: bool },
    /// Answer whether a transaction that began here is still open; of any instance, leader or not.
    IsOpen { transaction: TransactionId },
    /// Tell of the sessions and locks of this instance; of any instance, leader or not.
    Activity,
    /// Tell a session of this instance something.
    Signal { pid: u32, signal: Signal },
    /// Take part in something that concerns several replica sets, as the leader of `group`.
    Part { group: GroupId, what: PartRequest },
    /// About the advisory locks of sessions.
    Advisory(AdvisoryRequest),
    /// Tell the sessions of this instance that listen.
    Notify(Vec<Notification>),
}

impl RequestKind {
    pub fn write(&self, w: &mut Writer) {
        match self {
            RequestKind::Statement { group, statement } => {
                w.u8(1);
                w.varint(group.0);
                statement.write(w);
            }
            RequestKind::Ring { entry } => {
                w.u8(2);
                w.bytes(entry);
            }
            RequestKind::Schema { group, version, change } => {
                w.u8(3);
                w.varint(group.0);
                w.varint(version.0);
                w.bytes(change);
            }
            RequestKind::Membership { group, changes } => {
                w.u8(4);
                w.varint(group.0);
                w.list(changes, write_change);
            }
            RequestKind::Transfer { group, to } => {
                w.u8(5);
                w.varint(group.0);
                w.varint(to.0);
            }
            RequestKind::RingIndex => w.u8(6),
            RequestKind::RingReached { index } => {
                w.u8(7);
                w.varint(index.0);
            }
            RequestKind::Describe(page) => {
                w.u8(8);
                page.write(w);
            }
            RequestKind::Finish { group, transaction, commit } => {
                w.u8(9);
                w.varint(group.0);
                transaction.write(w);
                w.bool(*commit);
            }
            RequestKind::IsOpen { transaction } => {
                w.u8(10);
                transaction.write(w);
            }
            RequestKind::Activity => w.u8(11),
            RequestKind::Signal { pid, signal } => {
                w.u8(12);
                w.u32(*pid);
                signal.write(w);
            }
            RequestKind::Part { group, what } => {
                w.u8(13);
                group.write(w);
                what.write(w);
            }
            RequestKind::Advisory(what) => {
                w.u8(14);
                what.write(w);
            }
            RequestKind::Notify(notifications) => {
                w.u8(15);
                notifications.write(w);
            }
            RequestKind::Committed { group } => {
                w.u8(16);
                group.write(w);
            }
        }
    }

    pub fn read(r: &mut Reader) -> CodecResult<RequestKind> {
        Ok(match r.u8()? {
            1 => RequestKind::Statement { group: GroupId(r.varint()?), statement: Wire::read(r)? },
            2 => RequestKind::Ring { entry: r.bytes()? },
            3 => RequestKind::Schema {
                group: GroupId(r.varint()?),
                version: CatalogVersion(r.varint()?),
                change: r.bytes()?,
            },
            4 => RequestKind::Membership {
                group: GroupId(r.varint()?),
                changes: r.list(read_change)?,
            },
            5 => RequestKind::Transfer { group: GroupId(r.varint()?), to: InstanceId(r.varint()?) },
            6 => RequestKind::RingIndex,
            7 => RequestKind::RingReached { index: LogIndex(r.varint()?) },
            8 => RequestKind::Describe(Wire::read(r)?),
            9 => RequestKind::Finish {
                group: GroupId(r.varint()?),
                transaction: Wire::read(r)?,
                commit: r.bool()?,
            },
            10 => RequestKind::IsOpen { transaction: Wire::read(r)? },
            11 => RequestKind::Activity,
            12 => RequestKind::Signal { pid: r.u32()?, signal: Wire::read(r)? },
            13 => RequestKind::Part { group: Wire::read(r)?, what: Wire::read(r)? },
            14 => RequestKind::Advisory(Wire::read(r)?),
            15 => RequestKind::Notify(Wire::read(r)?),
            16 => RequestKind::Committed { group: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

/// A statement of a session on another instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forwarded {
    pub user: UserId,
    pub sql: String,
    /// Type and binary value of each parameter; `None` is NULL.
    pub parameters: Vec<(SqlType, Option<Bytes>)>,
    pub search_path: Vec<String>,
    /// What the session changed, as `SET` takes it.
    pub settings: Vec<(String, String)>,
    /// What `pg_backend_pid()` gives.
    pub backend_pid: i32,
    /// Versions of the definitions in the plan by which the client was told of parameters and columns
    /// ([`Touches`](crate::sql::plan::Touches)).
    pub definitions: Vec<CatalogVersion>,
    /// The transaction it is part of, if that has more than this statement.
    pub transaction: Option<TransactionProgress>,
    /// What its session knows of sequences, if it asks.
    pub sequences: Option<SessionSequences>,
}

impl Forwarded {
    /// A statement of the superuser, in nobody's session.
    pub fn of_admin(sql: String) -> Forwarded {
        Forwarded { user: ADMIN, sql, search_path: vec!["public".into()], ..Forwarded::default() }
    }
}

impl Wire for Forwarded {
    fn write(&self, w: &mut Writer) {
        w.u32(self.user.0);
        w.str(&self.sql);
        self.parameters.write(w);
        w.list(&self.search_path, |w, schema| w.str(schema));
        w.list(&self.settings, write_pair);
        w.u32(self.backend_pid.cast_unsigned());
        w.list(&self.definitions, |w, version| w.varint(version.0));
        w.option(self.transaction.as_ref(), |w, progress| progress.write(w));
        self.sequences.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<Forwarded> {
        Ok(Forwarded {
            user: UserId(r.u32()?),
            sql: r.string()?,
            parameters: Wire::read(r)?,
            search_path: r.list(Reader::string)?,
            settings: r.list(read_pair)?,
            backend_pid: r.u32()?.cast_signed(),
            definitions: r.list(|r| Ok(CatalogVersion(r.varint()?)))?,
            transaction: r.option(Wire::read)?,
            sequences: Wire::read(r)?,
        })
    }
}

/// A description of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// As `basalt status` prints it.
    Status,
    /// As JSON.
    Cluster,
}

basalt_base::wire_tags!(Page { Status = 1, Cluster = 2 });

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub id: u64,
    pub what: ResponseKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseKind {
    /// A statement's result: command tag and count, type tags of the columns, rows of binary values.
    Rows {
        tag: u8,
        count: u64,
        types: Vec<SqlType>,
        rows: ResultRows,
        warnings: Vec<SqlError>,
        /// What the session knows of sequences now, if the statement used them.
        sequences: Option<SessionSequences>,
    },
    /// A ring entry was applied at this index; or the ring, or a replica set, stands there.
    Applied {
        index: LogIndex,
    },
    Done,
    Failed(SqlError),
    /// Nothing was done. The leader may be there.
    NotLeader(Option<InstanceId>),
    /// Not an answer yet: it is being worked on.
    StillRunning,
    /// The request was not carried out: it names another process, or none. Carries this process's id.
    OtherBoot(BootId),
    /// What was to be described. Since format 2.
    Text(String),
    Activity(Box<Activity>),
    /// What became of a [`RequestKind::Signal`].
    Signalled(Signalled),
    /// Rows, one answer for each lookup.
    Found(Vec<Found>),
    /// The transaction is prepared. Where it `has_read` more than it writes, it is to be validated.
    Prepared {
        has_read: bool,
    },
    /// Transactions over several replica sets.
    Transactions(Vec<TransactionId>),
    /// Who waits for rows at a leader.
    Waits(Vec<RowWait>),
    /// What a part of a query gives; the rest as in [`Found`].
    Part {
        rows: ResultRows,
        buckets: u16,
        schema: CatalogVersion,
    },
    /// Whether an advisory lock was had, or given up.
    Locked(bool),
    /// The advisory locks of an instance.
    Claims(Claims),
    /// The ring's leader knows the advisory locks that were asked for, or renewed.
    Registered(Registration),
    /// For each of some rows, whether it could be locked at once.
    Taken(Vec<bool>),
}

impl ResponseKind {
    pub fn write(&self, w: &mut Writer) {
        match self {
            ResponseKind::Rows { tag, count, types, rows, warnings, sequences } => {
                w.u8(1);
                w.u8(*tag);
                w.varint(*count);
                types.write(w);
                rows.write(w);
                warnings.write(w);
                sequences.write(w);
            }
            ResponseKind::Applied { index } => {
                w.u8(2);
                w.varint(index.0);
            }
            ResponseKind::Done => w.u8(3),
            ResponseKind::Failed(error) => {
                w.u8(4);
                error.write(w);
            }
            ResponseKind::NotLeader(leader) => {
                w.u8(5);
                w.option(leader.map(|id| id.0), Writer::varint);
            }
            ResponseKind::StillRunning => w.u8(6),
            ResponseKind::OtherBoot(boot) => {
                w.u8(19);
                w.u64(boot.0);
            }
            ResponseKind::Text(text) => {
                w.u8(7);
                w.str(text);
            }
            ResponseKind::Activity(activity) => {
                w.u8(8);
                activity.write(w);
            }
            ResponseKind::Signalled(what) => {
                w.u8(9);
                what.write(w);
            }
            ResponseKind::Found(found) => {
                w.u8(10);
                found.write(w);
            }
            ResponseKind::Prepared { has_read } => {
                w.u8(11);
                w.bool(*has_read);
            }
            ResponseKind::Transactions(transactions) => {
                w.u8(12);
                transactions.write(w);
            }
            ResponseKind::Part { rows, buckets, schema } => {
                w.u8(13);
                rows.write(w);
                buckets.write(w);
                schema.write(w);
            }
            ResponseKind::Waits(waits) => {
                w.u8(14);
                waits.write(w);
            }
            ResponseKind::Locked(is_locked) => {
                w.u8(15);
                w.bool(*is_locked);
            }
            ResponseKind::Claims(claims) => {
                w.u8(16);
                claims.write(w);
            }
            ResponseKind::Registered(registration) => {
                w.u8(17);
                registration.write(w);
            }
            ResponseKind::Taken(rows) => {
                w.u8(18);
                rows.write(w);
            }
        }
    }

    pub fn read(r: &mut Reader) -> CodecResult<ResponseKind> {
        Ok(match r.u8()? {
            1 => ResponseKind::Rows {
                tag: r.u8()?,
                count: r.varint()?,
                types: Wire::read(r)?,
                rows: ResultRows::read(r)?,
                warnings: Wire::read(r)?,
                sequences: Wire::read(r)?,
            },
            2 => ResponseKind::Applied { index: LogIndex(r.varint()?) },
            3 => ResponseKind::Done,
            4 => ResponseKind::Failed(Wire::read(r)?),
            5 => ResponseKind::NotLeader(r.option(|r| Ok(InstanceId(r.varint()?)))?),
            6 => ResponseKind::StillRunning,
            7 => ResponseKind::Text(r.string()?),
            8 => ResponseKind::Activity(Wire::read(r)?),
            9 => ResponseKind::Signalled(Wire::read(r)?),
            10 => ResponseKind::Found(Wire::read(r)?),
            11 => ResponseKind::Prepared { has_read: r.bool()? },
            12 => ResponseKind::Transactions(Wire::read(r)?),
            13 => ResponseKind::Part {
                rows: ResultRows::read(r)?,
                buckets: Wire::read(r)?,
                schema: Wire::read(r)?,
            },
            14 => ResponseKind::Waits(Wire::read(r)?),
            15 => ResponseKind::Locked(r.bool()?),
            16 => ResponseKind::Claims(Wire::read(r)?),
            17 => ResponseKind::Registered(Wire::read(r)?),
            18 => ResponseKind::Taken(Wire::read(r)?),
            19 => ResponseKind::OtherBoot(BootId(r.u64()?)),
            tag => return r.unknown_tag(tag),
        })
    }
}

fn write_change(w: &mut Writer, change: &raft::Change) {
    let (tag, id) = match change {
        raft::Change::AddVoter(id) => (1, id),
        raft::Change::AddLearner(id) => (2, id),
        raft::Change::Remove(id) => (3, id),
    };
    w.u8(tag);
    w.varint(id.0);
}

fn read_change(r: &mut Reader) -> CodecResult<raft::Change> {
    let tag = r.u8()?;
    let id = InstanceId(r.varint()?);
    match tag {
        1 => Ok(raft::Change::AddVoter(id)),
        2 => Ok(raft::Change::AddLearner(id)),
        3 => Ok(raft::Change::Remove(id)),
        tag => r.unknown_tag(tag),
    }
}
