//! The ring's record of the transactions that change the catalog.
//!
//! The ring is the primary participant in the two-phase commit of such a transaction, so its log
//! decides the outcome:
//!
//! ```text
//!            Reserve            Commit                Forget
//!   unknown ─────────► open ─────────────► committed ────────► unknown
//!                        └──── Abort ────► unknown
//! ```
//! A draft that is neither open nor committed was aborted (presumed abort). A delayed `Reserve` can
//! open a draft again, but at another log index, so it cannot revive the aborted one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, Range};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    CatalogVersion, DatabaseId, GroupId, LogIndex, Timestamp, TransactionId, Wire, wire_enum,
    wire_struct,
};
use basalt_catalog::access::AccessOp;
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::ddl::import::Import;
use imbl::OrdMap;

/// A ring entry that changes the state of drafts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DraftEntry {
    /// Opens the transaction's draft unless it is open, and reserves this many more OIDs and
    /// definition versions for it.
    Reserve {
        transaction: TransactionId,
        oids: u32,
        versions: u32,
    },
    /// Makes new sessions of `database` wait until the transaction's draft is closed.
    Exclude {
        transaction: TransactionId,
        database: DatabaseId,
    },
    Commit(Box<DraftCommit>),
    /// Closes the draft if it is still open.
    Abort {
        transaction: TransactionId,
    },
    /// Deletes commit decisions that every participant has applied.
    Forget {
        transactions: Vec<TransactionId>,
    },
}

/// The decision to commit a transaction, with all of its catalog changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DraftCommit {
    pub transaction: TransactionId,
    /// The index of the entry that opened the draft.
    pub opened_at: LogIndex,
    /// The catalog version against which `changes` were last resolved. The entry is rejected at any
    /// other version.
    pub base: CatalogVersion,
    /// The database of the transaction's session.
    pub database: DatabaseId,
    /// The replica sets on which the transaction is prepared.
    pub participants: Vec<GroupId>,
    /// The timestamp that the transaction's stamp must exceed.
    pub clock: Timestamp,
    pub changes: Vec<ResolvedChange>,
    /// The statement of each of `changes`.
    pub statements: Vec<DraftStatement>,
}

/// The facts about a statement that logical decoding needs besides its effect on the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DraftStatement {
    /// The statement's number in its transaction.
    pub number: u64,
    pub truncate: TruncateOptions,
}

/// The options of a `TRUNCATE` statement. Any other statement has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TruncateOptions {
    pub cascade: bool,
    pub restart_identity: bool,
}

impl DraftCommit {
    /// Returns whether any replica set has work to do after this commit.
    pub(crate) fn concerns_replicasets(&self) -> bool {
        let concerns = |op: &SchemaOp| {
            op.relation().is_some() || op.new_database().is_some_and(|new| !new.sources.is_empty())
        };
        !self.participants.is_empty()
            || self.changes.iter().flat_map(ResolvedChange::ops).any(concerns)
    }
}

/// The effect of one statement on the catalog, in terms of IDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResolvedChange {
    Schema(SchemaOp),
    Access(Vec<AccessOp>),
    Import(Import),
}

impl ResolvedChange {
    /// Returns the schema operations of the change. A change of roles or privileges has none.
    pub fn ops(&self) -> &[SchemaOp] {
        match self {
            ResolvedChange::Schema(op) => op.ops(),
            ResolvedChange::Import(import) => &import.ops,
            ResolvedChange::Access(_) => &[],
        }
    }
}

/// An open draft, with the OIDs and versions of its latest reservation. Both ranges are half-open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenDraft {
    pub opened_at: LogIndex,
    pub first_oid: u32,
    pub end_oid: u32,
    pub first_version: u64,
    pub end_version: u64,
    /// The databases that the draft copies, renames or drops.
    pub excluded: BTreeSet<DatabaseId>,
}

/// The commit decision of a draft. It is kept until its coordinator and participants cannot ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedDraft {
    /// The catalog version that the commit created.
    pub version: CatalogVersion,
    pub participants: Vec<GroupId>,
    /// The transaction's position in the change feed.
    pub stamp: Timestamp,
}

/// The commit decisions by transaction. The map is persistent, because a migration has thousands of
/// them, and each of its statements copies the registry and adds one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedDrafts(OrdMap<TransactionId, CommittedDraft>);

impl CommittedDrafts {
    /// Returns a copy of all decisions.
    pub fn to_map(&self) -> BTreeMap<TransactionId, CommittedDraft> {
        self.0.iter().map(|(id, decision)| (*id, decision.clone())).collect()
    }
}

impl Deref for CommittedDrafts {
    type Target = OrdMap<TransactionId, CommittedDraft>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Wire for CommittedDrafts {
    fn write(&self, w: &mut Writer) {
        self.to_map().write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<CommittedDrafts> {
        let decisions: BTreeMap<TransactionId, CommittedDraft> = Wire::read(r)?;
        Ok(CommittedDrafts(decisions.into_iter().collect()))
    }
}

/// The open and the recently committed drafts of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DraftRegistry {
    pub open: BTreeMap<TransactionId, OpenDraft>,
    pub committed: CommittedDrafts,
    /// The highest version that was reserved for a table definition. No two definitions share a
    /// version, even if one of them is never committed.
    last_version: u64,
}

impl DraftRegistry {
    /// Returns whether the draft that the entry at `opened_at` opened is still open.
    pub fn is_open(&self, transaction: TransactionId, opened_at: LogIndex) -> bool {
        self.open.get(&transaction).is_some_and(|open| open.opened_at == opened_at)
    }

    /// Returns whether new sessions of `database` must wait for an open draft.
    pub fn excludes(&self, database: DatabaseId) -> bool {
        self.open.values().any(|open| open.excluded.contains(&database))
    }

    /// Returns the stamp of `transaction`, or `None` if there is no commit decision for it.
    pub fn stamp_of(&self, transaction: TransactionId) -> Option<Timestamp> {
        self.committed.get(&transaction).map(|committed| committed.stamp)
    }

    /// Records the reservation of `oids`, and of `versions` versions above `catalog`, by the entry
    /// at `index`.
    pub(crate) fn reserve(
        &mut self,
        transaction: TransactionId,
        index: LogIndex,
        oids: Range<u32>,
        versions: u32,
        catalog: CatalogVersion,
    ) {
        let first_version = self.last_version.max(catalog.0) + 1;
        let end_version = first_version + u64::from(versions);
        self.last_version = end_version - 1;
        let earlier = self.open.remove(&transaction).map(|open| (open.opened_at, open.excluded));
        let (opened_at, excluded) = earlier.unwrap_or((index, BTreeSet::new()));
        let (first_oid, end_oid) = (oids.start, oids.end);
        let open =
            OpenDraft { opened_at, first_oid, end_oid, first_version, end_version, excluded };
        self.open.insert(transaction, open);
    }

    /// Records a commit decision, and returns the new catalog version. It is above `catalog`, and
    /// at least the version of every definition in the commit.
    pub(crate) fn commit(
        &mut self,
        commit: &DraftCommit,
        catalog: CatalogVersion,
        stamp: Timestamp,
    ) -> CatalogVersion {
        let version = CatalogVersion(self.last_version.max(catalog.0 + 1));
        self.open.remove(&commit.transaction);
        let participants = commit.participants.clone();
        let committed = CommittedDraft { version, participants, stamp };
        self.committed.0.insert(commit.transaction, committed);
        version
    }

    /// Deletes the commit decisions of `transactions`.
    pub(crate) fn forget(&mut self, transactions: &[TransactionId]) {
        for transaction in transactions {
            self.committed.0.remove(transaction);
        }
    }
}

wire_enum!(DraftEntry {
    0 = Reserve { transaction, oids, versions },
    1 = Commit(commit),
    2 = Abort { transaction },
    3 = Forget { transactions },
    90 = Exclude { transaction, database },
});
wire_enum!(ResolvedChange {
    0 = Schema(op),
    1 = Access(ops),
    2 = Import(import),
});
wire_struct!(DraftCommit {
    transaction,
    opened_at,
    base,
    database,
    participants,
    clock,
    changes,
    statements
});
wire_struct!(DraftStatement { number, truncate });
wire_struct!(TruncateOptions { cascade, restart_identity });
wire_struct!(OpenDraft { opened_at, first_oid, end_oid, first_version, end_version, excluded });
wire_struct!(CommittedDraft { version, participants, stamp });
wire_struct!(DraftRegistry { open, committed, last_version });
