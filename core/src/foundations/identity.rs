//! The `identity` file, which binds a data directory to an instance.
//!
//! ```text
//! magic      8 bytes    "BSLTID\0\0"
//! version    u8         2, or 3 in a detached copy
//! cluster    uuid
//! uuid       uuid       the instance's UUID
//! id         varint     the Raft ID
//! group      varint     the replica set
//! founders   varint ×2  the first voters of the ring and of the replica set
//! name       bytes
//! origin     uuid       in version 3: the cluster for which the directory was initialized
//! cluster    bytes      in version 3: the name of the detached cluster
//! crc32      u32        over all preceding bytes
//! ```
//! The file is written as `identity.new`, synced and renamed, and the directory is synced, before
//! the instance participates in Raft. A crash before the rename leaves an uninitialized directory.
//!
//! Other files sit next to it:
//! - `members` lists the addresses of the other instances.
//! - `lost` explains in plain text that entries acknowledged under this identity are missing, so
//!   the identity must not be used again. It takes effect once its directory entry is durable.
//! - `duplicate` explains in plain text that another process was found running under this identity,
//!   so the directory must not be started.
//! - `reverted` explains in plain text that the directory has gone back in time. The operator
//!   removes it to accept the loss. `history` has the evidence for such a finding.
//! - `joining` holds only the UUID while a join is in progress. If the instance crashes, the
//!   cluster may already have made it the first voter of a replica set that no other instance can
//!   start, so it rejoins with the same UUID and gets the same reply. The file is durably removed
//!   before the instance participates in Raft, because an instance that loses its data later must
//!   get a new identity.

use basalt_base::codec::{CodecError, CodecResult, Reader};
use basalt_base::{GroupId, InstanceId};
use basalt_storage::wal::WalOwner;
use bytes::Bytes;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use crate::foundations::atomic_file::{FileFraming, read_uuid};

const FRAME: FileFraming =
    FileFraming { description: "identity file", magic: *b"BSLTID\0\0", version: 2 };
/// The framing in a detached copy. Release 0.2 refuses it, because it would misread the directory.
const DETACHED_FRAME: FileFraming = FileFraming { version: 3, ..FRAME };
/// The name of the identity file.
pub const FILE: &str = "identity";
/// The name of the file that records the loss of acknowledged entries.
pub const LOST_FILE: &str = "lost";
/// The name of the file that marks the directory as a copy of a running instance.
pub const DUPLICATE_FILE: &str = "duplicate";
/// The name of the file that marks the directory as having gone back in time.
pub const REVERTED_FILE: &str = "reverted";
/// The name of the file that holds the 16-byte UUID of a join in progress.
pub const JOINING_FILE: &str = "joining";
/// The maximum number of bytes read from the identity file or from one of the markers next to it.
pub const MAX_BYTES: u64 = 4096;

/// The persistent identity of an instance within its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: Uuid,
    pub uuid: Uuid,
    pub id: InstanceId,
    /// The replica set that the instance belongs to.
    pub group: GroupId,
    /// The first voter of the ring. Every replica's ring log starts with it as the only member.
    pub ring_founder: InstanceId,
    /// The first voter of the instance's replica set.
    pub group_founder: InstanceId,
    pub name: String,
    /// The history of a directory that was copied from another cluster, or `None` for any other.
    pub detachment: Option<Detachment>,
}

/// The record of `basalt detach` in a copied data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detachment {
    /// The cluster for which the directory was initialized. The WAL keeps naming it as its owner.
    pub origin: Uuid,
    pub cluster_name: String,
}

impl Identity {
    /// Returns the identity of a copy of this instance in a separate cluster. The cluster's UUID is
    /// derived from the old one and the new name, so that all copies agree without a connection.
    pub fn detached(self, cluster_name: &str) -> Identity {
        let hash = xxh3_128(&[self.cluster.as_bytes(), cluster_name.as_bytes()].concat());
        let cluster = uuid::Builder::from_random_bytes(hash.to_le_bytes()).into_uuid();
        let detachment = Detachment { origin: self.origin(), cluster_name: cluster_name.into() };
        Identity { cluster, detachment: Some(detachment), ..self }
    }

    /// Returns the owner that the instance's WAL names.
    pub fn wal_owner(&self) -> WalOwner {
        WalOwner { cluster: *self.origin().as_bytes(), instance: *self.uuid.as_bytes() }
    }

    fn origin(&self) -> Uuid {
        self.detachment.as_ref().map_or(self.cluster, |detachment| detachment.origin)
    }

    pub fn encode(&self) -> Bytes {
        let frame = if self.detachment.is_some() { DETACHED_FRAME } else { FRAME };
        frame.encode(|w| {
            w.raw(self.cluster.as_bytes());
            w.raw(self.uuid.as_bytes());
            w.varint(self.id.0);
            w.varint(self.group.0);
            w.varint(self.ring_founder.0);
            w.varint(self.group_founder.0);
            w.str(&self.name);
            if let Some(detachment) = &self.detachment {
                w.raw(detachment.origin.as_bytes());
                w.str(&detachment.cluster_name);
            }
        })
    }

    /// Decodes the contents of an identity file.
    ///
    /// # Errors
    /// The file has the wrong magic number, is corrupt, or was written by a newer version.
    pub fn decode(bytes: Bytes) -> CodecResult<Identity> {
        match FRAME.decode(bytes.clone(), Identity::read_common_fields) {
            Err(CodecError::NewerVersion { .. }) => DETACHED_FRAME.decode(bytes, |r| {
                let identity = Identity::read_common_fields(r)?;
                let detachment = Detachment { origin: read_uuid(r)?, cluster_name: r.string()? };
                Ok(Identity { detachment: Some(detachment), ..identity })
            }),
            decoded => decoded,
        }
    }

    /// Decodes an identity file of release 0.1, and fails for any other.
    pub fn decode_release_0_1(bytes: Bytes) -> CodecResult<Identity> {
        FileFraming { version: 1, ..FRAME }.decode(bytes, Identity::read_common_fields)
    }

    fn read_common_fields(r: &mut Reader) -> CodecResult<Identity> {
        Ok(Identity {
            cluster: read_uuid(r)?,
            uuid: read_uuid(r)?,
            id: InstanceId(r.varint()?),
            group: GroupId(r.varint()?),
            ring_founder: InstanceId(r.varint()?),
            group_founder: InstanceId(r.varint()?),
            name: r.string()?,
            detachment: None,
        })
    }
}

/// Returns whether `bytes` are an intact identity file of release 0.1.
pub fn is_from_release_0_1(bytes: Bytes) -> bool {
    FileFraming { version: 1, ..FRAME }.decode(bytes, |r| r.raw(r.remaining())).is_ok()
}
