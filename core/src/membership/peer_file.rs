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

use super::atomic_file::{Frame, read_uuid};

const FRAME: Frame = Frame { what: "members file", magic: *b"BSLTMB\0\0", version: 1 };
/// The name of the members file.
pub const FILE: &str = "members";
/// The maximum number of bytes read from the file. It fits the maximum number of addresses, given
/// that a host name has at most 255 bytes.
pub const MAX_BYTES: u64 = 32 << 10;
/// The error suffix for an instance with corrupt data that must not rejoin as a new instance.
const NOBODY_DECIDES: &str = "; the file `members` lists no peers, because the cluster cannot do without this \
     instance: its data was left in place, restore it from a backup";
const NOBODY_IS_KNOWN: &str = "; the file `members` is unreadable or belongs to another cluster: pass --peer with \
     another instance to rejoin as a new instance";

/// The contents of the `members` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    pub cluster: Uuid,
    pub addresses: Vec<String>,
}

/// The known state of the `members` file on disk.
#[derive(Debug, Default, PartialEq, Eq)]
enum Found {
    #[default]
    Nothing,
    /// The file is corrupt, belongs to another cluster, or could not be read.
    Unreadable,
    Members(Members),
}

/// The in-memory copy of the `members` file.
#[derive(Debug, Default)]
pub struct Remembered {
    /// The addresses from the file that may be contacted to rejoin.
    pub addresses: Vec<String>,
    file: Found,
    /// The inputs of the last comparison with the ring: its applied index, and whether the replica
    /// set has a quorum without this instance.
    pub seen: Option<(LogIndex, bool)>,
    pub writing: bool,
}

impl Remembered {
    /// Records `members` as the current contents of the file.
    pub fn recall(&mut self, members: Members) {
        self.addresses.clone_from(&members.addresses);
        self.file = Found::Members(members);
    }

    /// Records that the file may exist but could not be read.
    pub fn cannot_recall(&mut self) {
        self.file = Found::Unreadable;
    }

    /// Returns whether the file exists, which means that this instance has belonged to a cluster
    /// with other members.
    pub fn had_others(&self) -> bool {
        self.file != Found::Nothing
    }

    /// Treats the file as unreadable if it belongs to a cluster other than `cluster`.
    pub fn forget_others_than(&mut self, cluster: Uuid) {
        if let Found::Members(members) = &self.file
            && members.cluster != cluster
        {
            self.file = Found::Unreadable;
            self.forget();
        }
    }

    /// Returns a suffix for the corrupt-data error that explains why the instance cannot rejoin.
    pub fn why_nobody_is_asked(&self) -> &'static str {
        match &self.file {
            Found::Nothing => "",
            Found::Members(members) if members.addresses.is_empty() => NOBODY_DECIDES,
            Found::Unreadable | Found::Members(_) => NOBODY_IS_KNOWN,
        }
    }

    /// Returns whether an instance with unusable data could rejoin if it were given a peer address.
    pub fn needs_peer(&self) -> bool {
        match &self.file {
            Found::Nothing => false,
            Found::Members(members) => !members.addresses.is_empty(),
            Found::Unreadable => true,
        }
    }

    /// Clears the addresses, so that none of them is contacted.
    pub fn forget(&mut self) {
        self.addresses.clear();
    }

    pub fn is(&self, members: &Members) -> bool {
        matches!(&self.file, Found::Members(found) if found == members)
    }
}

impl Members {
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
    pub fn decode(bytes: Bytes) -> CodecResult<Members> {
        FRAME.decode(bytes, |r| {
            Ok(Members { cluster: read_uuid(r)?, addresses: r.list(Reader::string)? })
        })
    }
}

/// Returns whether a group has a quorum without the given voter. In a joint configuration, both the
/// old and the new voters must have one.
pub fn decides_without(membership: &Membership, me: InstanceId) -> bool {
    let decide = |voters: &[InstanceId]| {
        let others = voters.iter().filter(|voter| **voter != me).count();
        2 * others > voters.len()
    };
    let Membership { voters, voters_outgoing, .. } = membership;
    decide(voters) && (voters_outgoing.is_empty() || decide(voters_outgoing))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_decide_alone_if_they_are_a_majority_before_and_after_a_change() {
        let decides = |voters: &[u64], outgoing: &[u64]| {
            let ids = |all: &[u64]| all.iter().copied().map(InstanceId).collect();
            let membership = Membership {
                voters: ids(voters),
                voters_outgoing: ids(outgoing),
                ..Membership::default()
            };
            decides_without(&membership, InstanceId(1))
        };
        assert!(decides(&[1, 2, 3], &[]) && decides(&[2], &[]) && !decides(&[1, 2], &[]));
        assert!(!decides(&[1], &[]) && !decides(&[], &[]));
        assert!(decides(&[2, 3, 4], &[1, 2, 3]));
        assert!(!decides(&[1, 2, 3], &[1, 2]), "the outgoing voters need a quorum too");
        assert!(!decides(&[1, 2], &[1, 2, 3]));
    }

    fn sample() -> Members {
        let addresses = ["i2:3301", "i3:3301"].map(str::to_owned).to_vec();
        Members { cluster: Uuid::from_u128(1), addresses }
    }

    #[test]
    fn golden_bytes() {
        let hex: String = sample().encode().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "42534c544d4200000100000000000000000000000000000001020769323a333330310769333a3333\
             3031cbd6e2ad"
        );
        assert_eq!(Members::decode(sample().encode()).unwrap(), sample());
    }
}
