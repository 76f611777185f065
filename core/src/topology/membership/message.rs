//! Membership messages: join requests, status reports, reachability gossip, relay envelopes and
//! the operator's controls.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::format::{FormatRange, FormatVersion};
use basalt_base::{
    BucketId, CatalogVersion, GroupId, InstanceId, LogIndex, Term, Wire, wire_enum, wire_struct,
};
use basalt_cluster::bucket_moves::BucketMove;
use basalt_cluster::governor::DiskUse;
use basalt_cluster::health::{InstanceHealth, RowBytes};
use basalt_cluster::load::ReplicasetLoad;
use basalt_cluster::tiers::{CopyChoices, TierDefinitions};
use basalt_consensus::raft;
use basalt_runtime::Lane;
use basalt_runtime::memory::MemoryUse;
use bytes::Bytes;
use uuid::Uuid;

use crate::foundations::cluster_clock::{self, ClockReading};

/// The format from which probes and reports identify the process that sends them.
pub const BOOT_ID_SINCE: FormatVersion = FormatVersion(4);

/// A request from an instance without an identity to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    pub uuid: Uuid,
    pub address: String,
    pub pg_address: String,
    pub http_address: String,
    pub name: Option<String>,
    pub replicaset: Option<String>,
    pub tier: String,
    /// The tiers in the instance's configuration.
    pub tiers: TierDefinitions,
    /// The failure domain labels as key-value pairs, sorted by key.
    pub failure_domain: Vec<(String, String)>,
    pub version: String,
    /// The formats that the release `version` supports.
    pub formats: FormatRange,
    /// The cluster name that the joining instance expects, if one is configured.
    pub cluster_name: Option<String>,
    /// The previous UUID of an instance that is rejoining after losing its data, if it is still
    /// known.
    pub replaces: Option<Uuid>,
    /// The operator's choices, or `None` until the cluster has [asked](JoinReply::SendChoices).
    pub choices: Option<CopyChoices>,
}

impl Join {
    pub fn write(&self, w: &mut Writer) {
        self.uuid.write(w);
        w.str(&self.address);
        w.str(&self.pg_address);
        w.str(&self.http_address);
        w.option(self.name.as_deref(), Writer::str);
        w.option(self.replicaset.as_deref(), Writer::str);
        w.str(&self.tier);
        self.tiers.write(w);
        w.list(&self.failure_domain, write_pair);
        w.str(&self.version);
        self.formats.write(w);
        w.option(self.cluster_name.as_deref(), Writer::str);
        w.option(self.replaces.as_ref(), |w, uuid| uuid.write(w));
        w.field_since(CopyChoices::FORMAT, &self.choices);
    }

    pub fn read(r: &mut Reader) -> CodecResult<Join> {
        Ok(Join {
            uuid: Wire::read(r)?,
            address: r.string()?,
            pg_address: r.string()?,
            http_address: r.string()?,
            name: r.option(Reader::string)?,
            replicaset: r.option(Reader::string)?,
            tier: r.string()?,
            tiers: Wire::read(r)?,
            failure_domain: r.list(read_pair)?,
            version: r.string()?,
            formats: Wire::read(r)?,
            cluster_name: r.option(Reader::string)?,
            replaces: r.option(Wire::read)?,
            choices: r.field_since(CopyChoices::FORMAT)?,
        })
    }
}

/// The reply to a [`Join`] request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinReply {
    Accepted {
        cluster: Uuid,
        /// The UUID of the accepted instance, used to detect a delayed reply to an earlier
        /// incarnation.
        uuid: Uuid,
        id: InstanceId,
        name: String,
        /// The replica set that the instance is assigned to.
        group: GroupId,
        ring_founder: InstanceId,
        group_founder: InstanceId,
        /// The peer addresses of the ring's voters and of the members of `group`.
        addresses: Vec<(InstanceId, String)>,
    },
    /// A redirect to the address of the ring leader. `None` if no leader is known, so the sender
    /// should retry later.
    Redirect(Option<String>),
    /// A permanent rejection, with the reason.
    Refused(String),
    /// A temporary rejection, with the reason. The sender should retry.
    RetryLater(String),
    /// The responder at `address` has never been in a cluster, and waits to join one through
    /// `peers`. `uuid` is that of the request.
    Unjoined { uuid: Uuid, address: String, peers: Vec<String> },
    /// The cluster can read [`Join::choices`], and the sender must repeat its request with them.
    SendChoices,
}

impl JoinReply {
    pub fn write(&self, w: &mut Writer) {
        match self {
            JoinReply::Accepted {
                cluster,
                uuid,
                id,
                name,
                group,
                ring_founder,
                group_founder,
                addresses,
            } => {
                w.u8(1);
                cluster.write(w);
                uuid.write(w);
                w.varint(id.0);
                w.str(name);
                w.varint(group.0);
                w.varint(ring_founder.0);
                w.varint(group_founder.0);
                w.list(addresses, |w, (id, address)| {
                    w.varint(id.0);
                    w.str(address);
                });
            }
            JoinReply::Redirect(address) => {
                w.u8(2);
                w.option(address.as_deref(), Writer::str);
            }
            JoinReply::Refused(reason) => {
                w.u8(3);
                w.str(reason);
            }
            JoinReply::RetryLater(reason) => {
                w.u8(4);
                w.str(reason);
            }
            JoinReply::Unjoined { uuid, address, peers } => {
                w.u8(5);
                uuid.write(w);
                w.str(address);
                peers.write(w);
            }
            JoinReply::SendChoices => {
                w.require(CopyChoices::FORMAT);
                w.u8(18);
            }
        }
    }

    pub fn read(r: &mut Reader) -> CodecResult<JoinReply> {
        Ok(match r.u8()? {
            1 => JoinReply::Accepted {
                cluster: Wire::read(r)?,
                uuid: Wire::read(r)?,
                id: InstanceId(r.varint()?),
                name: r.string()?,
                group: GroupId(r.varint()?),
                ring_founder: InstanceId(r.varint()?),
                group_founder: InstanceId(r.varint()?),
                addresses: r.list(|r| Ok((InstanceId(r.varint()?), r.string()?)))?,
            },
            2 => JoinReply::Redirect(r.option(Reader::string)?),
            3 => JoinReply::Refused(r.string()?),
            4 => JoinReply::RetryLater(r.string()?),
            5 => JoinReply::Unjoined {
                uuid: Wire::read(r)?,
                address: r.string()?,
                peers: Wire::read(r)?,
            },
            18 if r.format() >= CopyChoices::FORMAT => JoinReply::SendChoices,
            tag => return r.unknown_tag(tag),
        })
    }
}

/// An instance's periodic status report to the ring leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub from: InstanceId,
    /// Whether the instance is shutting down gracefully.
    pub leaving: bool,
    pub memory: MemoryUse,
    /// The disk use, or `None` if the instance has no cold tables.
    pub disk: Option<DiskUse>,
    pub groups: Vec<GroupReport>,
    pub health: InstanceHealth,
    /// The sender's clocks, or `None` before format 4.
    pub clock: Option<ClockReading>,
    /// The sending process if it knows no ring leader, and so may be unable to receive messages.
    /// It is `None` otherwise, and before format 4.
    pub leaderless_boot: Option<u64>,
    /// The rows of the replica set that the sender leads, or `None` if it is the only one, and
    /// before format 4.
    pub rows: Option<RowBytes>,
    /// The load of the replica set that the sender leads, if any. It is `None` before format 4.
    pub load: Option<ReplicasetLoad>,
}

impl Report {
    pub fn write(&self, w: &mut Writer) {
        w.varint(self.from.0);
        w.bool(self.leaving);
        self.memory.write(w);
        self.disk.write(w);
        w.list(&self.groups, |w, g| {
            w.varint(g.group.0);
            w.varint(g.term.0);
            w.bool(g.is_leader);
            w.varint(g.committed.0);
            w.varint(g.applied.0);
            w.varint(g.schema.0);
            w.option(g.membership.as_ref(), |w, m| m.encode(w));
            w.list(&g.progress, |w, (id, matched, active)| {
                w.varint(id.0);
                w.varint(matched.0);
                w.bool(*active);
            });
            w.bool(g.changing);
            w.bool(g.is_needed);
            w.bool(g.is_degraded);
        });
        w.field_since(InstanceHealth::FORMAT, &self.health);
        w.field_since(cluster_clock::SINCE, &self.clock);
        w.field_since(BOOT_ID_SINCE, &self.leaderless_boot);
        w.field_since(InstanceHealth::FORMAT, &self.rows);
        w.field_since(BucketMove::FORMAT, &self.load);
    }

    pub fn read(r: &mut Reader) -> CodecResult<Report> {
        Ok(Report {
            from: InstanceId(r.varint()?),
            leaving: r.bool()?,
            memory: Wire::read(r)?,
            disk: Wire::read(r)?,
            groups: r.list(|r| {
                Ok(GroupReport {
                    group: GroupId(r.varint()?),
                    term: Term(r.varint()?),
                    is_leader: r.bool()?,
                    committed: LogIndex(r.varint()?),
                    applied: LogIndex(r.varint()?),
                    schema: CatalogVersion(r.varint()?),
                    membership: r.option(raft::Membership::decode)?,
                    progress: r.list(|r| {
                        Ok((InstanceId(r.varint()?), LogIndex(r.varint()?), r.bool()?))
                    })?,
                    changing: r.bool()?,
                    is_needed: r.bool()?,
                    is_degraded: r.bool()?,
                })
            })?,
            health: r.field_since(InstanceHealth::FORMAT)?,
            clock: r.field_since(cluster_clock::SINCE)?,
            leaderless_boot: r.field_since(BOOT_ID_SINCE)?,
            rows: r.field_since(InstanceHealth::FORMAT)?,
            load: r.field_since(BucketMove::FORMAT)?,
        })
    }
}

/// The status of one Raft group's local replica, as part of a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    pub group: GroupId,
    pub term: Term,
    /// Whether the sender is the group's leader and is not stalled.
    pub is_leader: bool,
    pub committed: LogIndex,
    pub applied: LogIndex,
    /// The schema version that the sender's replica has applied.
    pub schema: CatalogVersion,
    /// The current Raft membership. Reported only by the leader.
    pub membership: Option<raft::Membership>,
    /// Each member's ID, match index and whether it was recently active. Reported only by the
    /// leader.
    pub progress: Vec<(InstanceId, LogIndex, bool)>,
    /// Whether a membership change is in the log but not finished. Reported only by the leader.
    pub changing: bool,
    /// Whether the replica set owns buckets or has two-phase commit records that others may query.
    pub is_needed: bool,
    /// Whether the group depends on its witness to commit. Reported only by the leader.
    pub is_degraded: bool,
}

/// The periodic probe of a direct link, which also asks for relays and offers them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hello {
    pub from: InstanceId,
    pub to: InstanceId,
    /// Whether the sender wants probes in return. Otherwise it only answers those of the recipient.
    pub is_watching: bool,
    /// Whether the recipient's recent probes have arrived.
    pub hears_recipient: bool,
    /// The instances to which the sender has no working link and seeks a relay.
    pub suspects: Vec<InstanceId>,
    /// The recipient's suspects to which the sender has a working link, with their addresses.
    pub reached: Vec<(InstanceId, String)>,
    /// The sending process, or `None` before format 4.
    pub boot: Option<u64>,
    /// The sender's memory, or `None` outside its replica set and before format 4.
    pub memory: Option<ReplicaMemory>,
}

/// The memory of a replica, as it tells the other members of its replica set. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaMemory {
    pub limit: u64,
    /// The memory that is allocated for other things than rows, logs and statements.
    pub uncounted: u64,
    /// The memory of its rows, or of those in its newest snapshot if that is more.
    pub row_bytes: u64,
    /// Whether it takes no log entries, because the rows do not fit.
    pub is_full: bool,
}

wire_struct!(ReplicaMemory { limit, uncounted, row_bytes, is_full });

wire_struct!(Hello {
    from,
    to,
    is_watching,
    hears_recipient,
    suspects,
    reached,
    #[since(4)]
    boot,
    #[since(4)]
    memory
});

/// The durable end of an instance's WAL at some time. An instance that has once announced a mark
/// recovers at least that much, unless its data directory has gone back in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryMark {
    /// The first half of the instance's UUID, because a recovery of the ring can reuse an ID.
    pub owner: u64,
    /// A number that rises when a loss is accepted, which voids the earlier marks.
    pub generation: u64,
    pub lsn: u64,
}

impl HistoryMark {
    /// Returns whether this mark is of the same instance as `other`, and not earlier.
    pub fn covers(&self, other: &HistoryMark) -> bool {
        self.owner == other.owner && (self.generation, self.lsn) >= (other.generation, other.lsn)
    }
}

/// An exchange of [marks](HistoryMark) between two instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryProbe {
    pub from: InstanceId,
    pub to: InstanceId,
    /// The sender's current mark, or `None` until it has seen the recipient's earlier one.
    pub own: Option<HistoryMark>,
    /// The latest mark of the recipient that the sender knows, if any.
    pub recipient: Option<HistoryMark>,
    pub wants_reply: bool,
    /// A term of the ring in which the sender has acknowledged entries whose loss the operator has
    /// accepted. The leader of that term must resign.
    pub stale_term: Option<u64>,
}

impl HistoryProbe {
    /// The first format in which instances exchange marks.
    pub const SINCE: FormatVersion = FormatVersion(5);
}

wire_struct!(HistoryMark { owner, generation, lsn });
wire_struct!(HistoryProbe { from, to, own, recipient, wants_reply, stale_term });

/// A message that is relayed through a third instance because there is no direct link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The address of the original sender. `to` is the address of the final recipient.
    pub from: String,
    pub to: String,
    pub lane: Lane,
    /// The encoded [`Msg`](crate::Msg).
    pub message: Bytes,
}

impl Envelope {
    pub fn write(&self, w: &mut Writer) {
        w.str(&self.from);
        w.str(&self.to);
        w.u8(match self.lane {
            Lane::Fast => 0,
            Lane::Bulk => 1,
        });
        w.bytes(&self.message);
    }

    pub fn read(r: &mut Reader) -> CodecResult<Envelope> {
        Ok(Envelope {
            from: r.string()?,
            to: r.string()?,
            lane: match r.u8()? {
                0 => Lane::Fast,
                1 => Lane::Bulk,
                tag => return r.unknown_tag(tag),
            },
            message: r.bytes()?,
        })
    }
}

pub fn write_pair(w: &mut Writer, pair: &(String, String)) {
    w.str(&pair.0);
    w.str(&pair.1);
}

pub fn read_pair(r: &mut Reader) -> CodecResult<(String, String)> {
    Ok((r.string()?, r.string()?))
}

/// A change or a report that an operator requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// Gives the named replica set a share of its tier's buckets in proportion to `weight`.
    SetWeight { replicaset: String, weight: u32 },
    /// Makes the named instance the leader of its replica set.
    Promote { instance: String },
    /// Requests files for a debug bundle. The reply is a JSON object of their names and contents.
    Diagnose(DiagnosisScope),
    /// Pins buckets to the named replica set, or unpins them for `None`.
    Move { subject: MoveSubject, to: Option<String> },
    /// Plans a recovery that gives up the named replica sets, or applies the one named `plan`.
    GiveUp { replicasets: Vec<String>, plan: Option<String> },
}

wire_enum!(Control {
    0 = SetWeight { replicaset, weight },
    1 = Promote { instance },
    #[since(4)]
    2 = Diagnose(scope),
    #[since(4)]
    10 = Move { subject, to },
    #[since(5)]
    23 = GiveUp { replicasets, plan },
});

/// The buckets of a [`Control::Move`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveSubject {
    Bucket(BucketId),
    /// The home of the named database.
    Home(String),
}

wire_enum!(MoveSubject {
    0 = Bucket(bucket),
    1 = Home(database),
});

/// The subject of a [`Control::Diagnose`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiagnosisScope {
    /// The status and the system views, which cover all instances.
    Cluster,
    /// The recipient's configuration, health, metrics and recent log.
    Instance,
}

wire_enum!(DiagnosisScope {
    0 = Cluster,
    1 = Instance,
});

/// How long a joining instance tries to reach the ring leader directly, before other members
/// forward its request.
pub const DIRECT_JOIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
