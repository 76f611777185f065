//! What instances say of themselves: who wants to join, who hears whom, how far each is.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, GroupId, InstanceId, LogIndex, SqlError, Term, Wire};
use basalt_consensus::raft;
use basalt_runtime::Lane;
use basalt_runtime::memory::MemoryUse;
use bytes::Bytes;
use uuid::Uuid;

/// An instance without an identity wants one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    pub uuid: Uuid,
    pub address: String,
    pub pg_address: String,
    pub http_address: String,
    pub name: Option<String>,
    pub replicaset: Option<String>,
    pub tier: String,
    /// Key, value; sorted by key.
    pub failure_domain: Vec<(String, String)>,
    pub version: String,
    /// The cluster name the joiner was told, if any.
    pub cluster_name: Option<String>,
    /// The instance whose data was lost or damaged here, if its uuid is still known.
    pub replaces: Option<Uuid>,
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
        w.list(&self.failure_domain, write_pair);
        w.str(&self.version);
        w.option(self.cluster_name.as_deref(), Writer::str);
        w.option(self.replaces.as_ref(), |w, uuid| uuid.write(w));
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
            failure_domain: r.list(read_pair)?,
            version: r.string()?,
            cluster_name: r.option(Reader::string)?,
            replaces: r.option(Wire::read)?,
        })
    }
}

/// The answer to [`Join`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinReply {
    Accepted {
        cluster: Uuid,
        /// Who is accepted: an answer to an earlier life's request may come late.
        uuid: Uuid,
        id: InstanceId,
        name: String,
        /// The data group the instance belongs to.
        group: GroupId,
        ring_founder: InstanceId,
        group_founder: InstanceId,
        /// Where the instances known so far are reached.
        addresses: Vec<(InstanceId, String)>,
    },
    /// Ask this one: it leads the ring. `None`: nobody is known to lead, ask again later.
    Elsewhere(Option<String>),
    /// Never ask again; the text says why.
    Refused(String),
    /// Not now; the text says why.
    Later(String),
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
            JoinReply::Elsewhere(address) => {
                w.u8(2);
                w.option(address.as_deref(), Writer::str);
            }
            JoinReply::Refused(why) => {
                w.u8(3);
                w.str(why);
            }
            JoinReply::Later(why) => {
                w.u8(4);
                w.str(why);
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
            2 => JoinReply::Elsewhere(r.option(Reader::string)?),
            3 => JoinReply::Refused(r.string()?),
            4 => JoinReply::Later(r.string()?),
            tag => return r.unknown_tag(tag),
        })
    }
}

/// What an instance tells the leader of the ring about itself, now and then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub from: InstanceId,
    /// A clean stop is under way.
    pub leaving: bool,
    pub memory: MemoryUse,
    pub groups: Vec<GroupReport>,
}

impl Report {
    pub fn write(&self, w: &mut Writer) {
        w.varint(self.from.0);
        w.bool(self.leaving);
        self.memory.write(w);
        w.list(&self.groups, |w, g| {
            w.varint(g.group.0);
            w.varint(g.term.0);
            w.bool(g.leads);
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
            w.option(g.refused.as_ref(), |w, (version, error)| {
                w.varint(version.0);
                error.write(w);
            });
        });
    }

    pub fn read(r: &mut Reader) -> CodecResult<Report> {
        Ok(Report {
            from: InstanceId(r.varint()?),
            leaving: r.bool()?,
            memory: Wire::read(r)?,
            groups: r.list(|r| {
                Ok(GroupReport {
                    group: GroupId(r.varint()?),
                    term: Term(r.varint()?),
                    leads: r.bool()?,
                    committed: LogIndex(r.varint()?),
                    applied: LogIndex(r.varint()?),
                    schema: CatalogVersion(r.varint()?),
                    membership: r.option(raft::Membership::decode)?,
                    progress: r.list(|r| {
                        Ok((InstanceId(r.varint()?), LogIndex(r.varint()?), r.bool()?))
                    })?,
                    changing: r.bool()?,
                    is_needed: r.bool()?,
                    refused: r.option(|r| Ok((CatalogVersion(r.varint()?), Wire::read(r)?)))?,
                })
            })?,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    pub group: GroupId,
    pub term: Term,
    /// It leads the group and is not stalled.
    pub leads: bool,
    pub committed: LogIndex,
    pub applied: LogIndex,
    /// The schema version the group's log has reached here.
    pub schema: CatalogVersion,
    /// The leader only: the membership in force.
    pub membership: Option<raft::Membership>,
    /// The leader only: how far each member is.
    pub progress: Vec<(InstanceId, LogIndex, bool)>,
    /// The leader only: a change of the membership is in the log and not done.
    pub changing: bool,
    /// A replica set that has buckets, or transactions that others may ask about.
    pub is_needed: bool,
    /// The schema change this group refused last, and why.
    pub refused: Option<(CatalogVersion, SqlError)>,
}

/// Whom the sender hears, and what it knows that others said of themselves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub from: InstanceId,
    pub rows: Vec<HelloRow>,
}

impl Hello {
    pub fn write(&self, w: &mut Writer) {
        w.varint(self.from.0);
        w.list(&self.rows, |w, row| {
            w.varint(row.of.0);
            w.varint(row.age_ns);
            w.str(&row.address);
            w.list(&row.hears, |w, id| w.varint(id.0));
        });
    }

    pub fn read(r: &mut Reader) -> CodecResult<Hello> {
        Ok(Hello {
            from: InstanceId(r.varint()?),
            rows: r.list(|r| {
                Ok(HelloRow {
                    of: InstanceId(r.varint()?),
                    age_ns: r.varint()?,
                    address: r.string()?,
                    hears: r.list(|r| Ok(InstanceId(r.varint()?)))?,
                })
            })?,
        })
    }
}

/// Whom an instance hears without a detour, and where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HelloRow {
    pub of: InstanceId,
    /// How long ago it said so.
    pub age_ns: u64,
    /// Where it was reached then.
    pub address: String,
    pub hears: Vec<InstanceId>,
}

/// A message on a detour: whoever gets it hands it on, or opens it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Addresses of the first sender and the last receiver.
    pub from: String,
    pub to: String,
    pub lane: Lane,
    /// A [`Msg`](super::Msg).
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
