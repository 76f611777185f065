//! A table's replica identity: the columns by which a subscriber finds the row that an update or a
//! delete has changed.

use basalt_base::{IndexId, wire_enum};

use crate::schema::{ColumnIndex, TableDef};

/// The setting of `ALTER TABLE … REPLICA IDENTITY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaIdentity {
    /// The primary key, if the table declares one that is not deferrable.
    #[default]
    Default,
    Nothing,
    /// All columns.
    Full,
    /// The columns of a unique index. If it has been dropped, the table has no identity.
    Index(IndexId),
}

impl ReplicaIdentity {
    /// Returns the value of `pg_class.relreplident`.
    pub fn code(self) -> char {
        match self {
            ReplicaIdentity::Default => 'd',
            ReplicaIdentity::Nothing => 'n',
            ReplicaIdentity::Full => 'f',
            ReplicaIdentity::Index(_) => 'i',
        }
    }
}

impl TableDef {
    /// Returns the index that is the replica identity, or `None` if there is no such index.
    pub fn identity_index(&self) -> Option<IndexId> {
        let index = match self.replica_identity {
            ReplicaIdentity::Default => self.primary_key_id,
            ReplicaIdentity::Index(index) => index,
            ReplicaIdentity::Nothing | ReplicaIdentity::Full => return None,
        };
        let exists =
            self.has_index(index) || index == self.primary_key_id && self.has_primary_key();
        exists.then_some(index)
    }

    /// Returns the columns of the replica identity, or `None` if the table has no identity.
    pub fn identity_columns(&self) -> Option<Vec<ColumnIndex>> {
        if self.replica_identity == ReplicaIdentity::Full {
            let columns = (0..).zip(&self.columns).filter(|(_, column)| !column.hidden);
            return Some(columns.map(|(position, _)| position).collect());
        }
        let id = self.identity_index()?;
        Some(match self.indexes.iter().find(|index| index.id == id) {
            Some(index) => index.columns.iter().map(|key| key.column).collect(),
            None => self.primary_key.clone(),
        })
    }

    /// Returns whether the log entry of an update or delete must have the old row, because the
    /// replica identity cannot be derived from the primary key.
    #[inline]
    pub fn logs_old_rows(&self) -> bool {
        match self.replica_identity {
            ReplicaIdentity::Default | ReplicaIdentity::Nothing => false,
            ReplicaIdentity::Full => true,
            ReplicaIdentity::Index(index) => index != self.primary_key_id,
        }
    }
}

wire_enum!(ReplicaIdentity {
    0 = Default,
    1 = Nothing,
    2 = Full,
    3 = Index(index),
});
