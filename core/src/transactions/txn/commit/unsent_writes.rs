//! The writes of an autocommit statement that travel with the first phase of its commit.
//!
//! A statement must lock and buffer its writes on one replica set after another if it is to wait
//! for locks without causing deadlocks. Most locks are free, though. The first attempt of a small
//! autocommit statement therefore sends each replica set its share together with the `Prepare` or
//! `Validate` request:
//!
//! ```text
//!   in order   lock A ─► write B ─► write C ─► prepare B, C ─► validate A ─► decide
//!   at once                           write and prepare B, C ─► lock and validate A ─► decide
//! ```
//! A participant that would have to wait refuses instead. The transaction then aborts, which
//! releases its other locks, and the statement runs again in order.

use std::cell::RefCell;
use std::collections::BTreeMap;

use basalt_base::{GroupId, TransactionProgress};
use basalt_types::RowWrite;

use crate::transactions::txn::message::{ApplyBatch, OnLockConflict, ShardRequest};

/// The locks and writes of a statement on one replica set, with the progress of its transaction
/// during the statement.
type StatementShare = (TransactionProgress, ApplyBatch);

/// The shares of a statement that its participants have yet to receive.
#[derive(Debug, Default)]
pub struct UnsentWrites(RefCell<BTreeMap<GroupId, StatementShare>>);

impl UnsentWrites {
    pub fn new(shares: BTreeMap<GroupId, StatementShare>) -> UnsentWrites {
        UnsentWrites(RefCell::new(shares))
    }

    /// Returns `request`, preceded by the share of `group` if that has not been sent yet.
    pub fn attach_to(&self, group: GroupId, request: ShardRequest) -> ShardRequest {
        match self.0.borrow_mut().remove(&group) {
            Some((transaction, batch)) => {
                let (on_conflict, then) = (OnLockConflict::Refuse, Some(Box::new(request)));
                ShardRequest::Apply { transaction, batch: Box::new(batch), on_conflict, then }
            }
            None => request,
        }
    }

    /// Returns whether the share of `group` is the first request that it gets for the transaction.
    pub fn is_first_request(&self, group: GroupId) -> bool {
        self.0.borrow().get(&group).is_some_and(|(progress, _)| progress.first_answered.is_none())
    }

    /// Returns the share of `group` as a request of its own, if that is its first.
    pub fn take_first_request(&self, group: GroupId) -> Option<ShardRequest> {
        if !self.is_first_request(group) {
            return None;
        }
        let (transaction, batch) = self.0.borrow_mut().remove(&group)?;
        Some(ShardRequest::Apply {
            transaction,
            batch: Box::new(batch),
            on_conflict: OnLockConflict::Refuse,
            then: None,
        })
    }

    /// Returns the writes in the share of `group`, or `None` if it also locks other rows.
    pub fn only_writes(&self, group: GroupId) -> Option<Vec<RowWrite>> {
        match self.0.borrow().get(&group) {
            Some((_, batch)) => batch.locks.is_empty().then(|| batch.writes.clone()),
            None => Some(Vec::new()),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}
