//! The change that an online rewrite makes, and the replica sets whose rows it reads.

use std::collections::BTreeMap;

use basalt_base::{GroupId, SqlError, SqlResult, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::SchemaOp;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::{TableDef, TableRef};

use crate::statements::ddl::message::{DraftRequest, OnlineReport, SourceRequest};
use crate::transactions::txn::locks::table_owners::Owners;

/// A statement's change of the catalog, which has been added to its draft.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    pub ops: &'a [SchemaOp],
    /// The committed definitions of the tables that `ops` change.
    pub old_tables: &'a BTreeMap<TableId, TableRef>,
    /// The catalog with the change.
    pub catalog: &'a Catalog,
}

/// The terms on which an online change commits.
pub struct Switch {
    /// The locks that exclude writers. Until the switch, the change holds `SHARE UPDATE EXCLUSIVE`
    /// on their tables.
    pub locks: Vec<(TableRef, TableLockMode)>,
    /// Whether the transaction has done nothing else, so that it can continue on a new leader.
    pub is_resumable: bool,
}

/// Sends `request` to the leader of `group`, in the current attempt of the transaction.
pub(super) async fn read_source(
    owners: Owners<'_>,
    group: GroupId,
    request: SourceRequest,
) -> SqlResult<OnlineReport> {
    let transaction = owners.transaction.progress(group);
    let deadline = owners.instance.borrow().env.leader_wait_deadline();
    let request = || DraftRequest::Source { transaction, request: Box::new(request.clone()) };
    let report = owners.complete(group, request, deadline).await?.online;
    report.map(|report| *report).ok_or_else(|| SqlError::internal("response has no report"))
}

/// Returns the replica sets from which the rows of `table` are read.
pub(super) fn source_groups(owners: Owners<'_>, table: &TableDef) -> Vec<GroupId> {
    let mut groups = owners.groups(&owners.placement([table]));
    if table.is_global() {
        groups.truncate(1);
    }
    groups
}
