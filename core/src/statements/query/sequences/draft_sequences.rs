//! Sequence calls in a transaction that has created or altered the sequence.
//!
//! The sequence's replica set cannot find it in the catalog, so these calls use the definition that
//! the transaction has installed there.

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_shard::sequences::row_location;

use crate::statements::ddl::message::{DraftRequest, SequenceOperation};
use crate::transactions::txn::locks::table_owners::Owners;

impl Owners<'_> {
    /// Returns whether the transaction has created or altered `sequence`.
    pub fn has_changed(&self, sequence: TableId) -> bool {
        let draft = self.transaction.draft.borrow();
        draft.as_ref().is_some_and(|draft| draft.relations().contains_key(&sequence))
    }

    /// Applies `operation` to a sequence that the transaction has changed and installed, and
    /// returns the values that were taken or set.
    pub async fn change_sequence(
        &self,
        sequence: TableId,
        operation: SequenceOperation,
    ) -> SqlResult<Vec<i64>> {
        let (bucket, _) = self.with_draft(|_, ring| {
            let table =
                ring.catalog.databases.table(sequence).ok_or_else(SqlError::table_changed)?;
            row_location(table)
        })??;
        let group = self.instance.borrow().replicas.bucket_map.owner(bucket);
        let transaction = self.transaction.id();
        let request = DraftRequest::Sequence { transaction, sequence, operation };
        Ok(self.call(group, request).await?.values)
    }
}
