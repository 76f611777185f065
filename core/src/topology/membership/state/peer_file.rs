//! The `members` file, which lists the peers through which an instance can rejoin its cluster.
//!
//! ```text
//! magic      8 bytes         "BSLTMB\0\0"
//! version    u8              1
//! cluster    uuid
//! addresses  list of bytes   the peer addresses of the other members
//! crc32      u32             over all preceding bytes
//! ```
//! The instance that bootstraps a cluster has no configured peers, so without this file it could
//! not rejoin after its WAL is corrupted. The file lists the other members only while the cluster
//! can survive without this instance. Otherwise it is empty, which prevents the instance from
//! discarding its data. Both the ring and the instance's replica set must have a quorum without it:
//!
//! ```text
//!   ring voters   replica set voters    the file lists
//!   1,2,3         1,2,3                 the other members
//!   1,2           1,2                   none: the ring would have no quorum
//!   1,2,3         1,2                   none: the replica set could never elect a leader
//!   1,2,3         1, owns buckets       none: the rows would be lost
//!   1,2,3         1, never had buckets  the other members: there is nothing to lose
//! ```
//!
//! The file is atomically replaced whenever it differs from the ring state. It is only a hint: a
//! crash before the rename leaves the old version, and a joining instance tries every address that
//! it knows. A missing or unreadable file lists no peers.
//!
//! The file stays in place when data is quarantined, and its presence forbids bootstrapping, so
//! that a crash during quarantine cannot create a second cluster. An instance with configured peers
//! but no identity contacts only the configured peers, because the operator may have removed the
//! identity in order to move it to another cluster.

use basalt_base::codec::{CodecResult, Reader};
use basalt_base::{InstanceId, LogIndex};
use basalt_consensus::raft::Membership;
use bytes::Bytes;
use uuid::Uuid;

use crate::foundations::atomic_file::{FileFraming, read_uuid};

const FRAME: FileFraming =
    FileFraming { description: "members file", magic: *b"BSLTMB\0\0", version: 1 };
/// The name of the members file.
pub const FILE: &str = "members";
/// The maximum number of bytes read from the file. It fits the maximum number of addresses, given
/// that a host name has at most 255 bytes.
pub const MAX_BYTES: u64 = 32 << 10;
/// The error suffix for an instance with corrupt data that must not rejoin as a new instance.
const NOT_EXPENDABLE_HINT: &str = "; the file `members` lists no peers, because the cluster cannot do without this \
     instance: its data was left in place, restore it from a backup";
const UNREADABLE_HINT: &str = "; the file `members` is unreadable or belongs to another cluster: pass --peer with \
     another instance to rejoin as a new instance";

/// The contents of the `members` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerList {
    pub cluster: Uuid,
    pub addresses: Vec<String>,
}

/// The known state of the `members` file on disk.
#[derive(Debug, Default, PartialEq, Eq)]
enum FileState {
    #[default]
    Missing,
    /// The file is corrupt, belongs to another cluster, or could not be read.
    Unreadable,
    Loaded(PeerList),
}

/// The in-memory copy of the `members` file.
#[derive(Debug, Default)]
pub struct PeerFile {
    /// The addresses from the file that may be contacted to rejoin.
    pub(in crate::topology::membership) addresses: Vec<String>,
    file: FileState,
    /// The ring's applied index, and whether the replica set had a quorum without this instance,
    /// when the `members` file was last checked for being up to date. The check is skipped until
    /// either changes.
    pub(in crate::topology::membership) last_checked: Option<(LogIndex, bool)>,
    pub(in crate::topology::membership) writing: bool,
}

impl PeerFile {
    /// Records `members` as the current contents of the file.
    pub fn set_contents(&mut self, members: PeerList) {
        self.addresses.clone_from(&members.addresses);
        self.file = FileState::Loaded(members);
    }

    /// Records that the file may exist but could not be read.
    pub fn mark_unreadable(&mut self) {
        self.file = FileState::Unreadable;
    }

    /// Returns whether the file exists, which means that this instance has belonged to a cluster
    /// with other members.
    pub fn had_others(&self) -> bool {
        self.file != FileState::Missing
    }

    /// Treats the file as unreadable if it belongs to a cluster other than `cluster`.
    pub fn ignore_if_foreign(&mut self, cluster: Uuid) {
        if let FileState::Loaded(members) = &self.file
            && members.cluster != cluster
        {
            self.file = FileState::Unreadable;
            self.clear_addresses();
        }
    }

    /// Returns a suffix for the corrupt-data error that explains why the instance cannot rejoin.
    pub fn rejoin_hint(&self) -> &'static str {
        match &self.file {
            FileState::Missing => "",
            FileState::Loaded(members) if members.addresses.is_empty() => NOT_EXPENDABLE_HINT,
            FileState::Unreadable | FileState::Loaded(_) => UNREADABLE_HINT,
        }
    }

    /// Returns whether an instance with unusable data could rejoin if it were given a peer address.
    pub fn needs_peer(&self) -> bool {
        match &self.file {
            FileState::Missing => false,
            FileState::Loaded(members) => !members.addresses.is_empty(),
            FileState::Unreadable => true,
        }
    }

    /// Clears the addresses, so that none of them is contacted.
    pub fn clear_addresses(&mut self) {
        self.addresses.clear();
    }

    pub fn contains_exactly(&self, members: &PeerList) -> bool {
        matches!(&self.file, FileState::Loaded(found) if found == members)
    }
}

impl PeerList {
    pub fn encode(&self) -> Bytes {
        FRAME.encode(|w| {
            w.raw(self.cluster.as_bytes());
            w.list(&self.addresses, |w, address| w.str(address));
        })
    }

    /// Decodes the contents of a members file.
    ///
    /// # Errors
    /// The file has the wrong magic number, is corrupt, or was written by a newer version.
    pub fn decode(bytes: Bytes) -> CodecResult<PeerList> {
        FRAME.decode(bytes, |r| {
            Ok(PeerList { cluster: read_uuid(r)?, addresses: r.list(Reader::string)? })
        })
    }
}

/// Returns whether a group has a quorum without the given voter. In a joint configuration, both the
/// old and the new voters must have one.
pub fn has_quorum_without(membership: &Membership, voter_id: InstanceId) -> bool {
    let is_quorum = |voters: &[InstanceId]| {
        let others = voters.iter().filter(|voter| **voter != voter_id).count();
        2 * others > voters.len()
    };
    let Membership { voters, voters_outgoing, .. } = membership;
    is_quorum(voters) && (voters_outgoing.is_empty() || is_quorum(voters_outgoing))
}
