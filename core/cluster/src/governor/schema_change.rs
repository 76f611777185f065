//! Drives the pending schema change: pushes it to every shard, then commits it, or aborts it if a
//! shard rejects it.
//!
//! Only shards that own buckets take part in the decision. A replica set without buckets has no
//! rows, so it has no reason to reject a change and must not block one while it is down. It
//! receives the full schema when it returns, and must reach the catalog's schema version before it
//! can receive buckets.

use basalt_base::{CatalogVersion, GroupId};
use basalt_catalog::ddl::{GlobalValidation, PendingDdl, SchemaChange, SchemaOp};

use super::Step;
use super::cluster_view::{GovernorView, ObservedGroup};
use crate::ring_entry::RingEntry;
use crate::topology::ReplicasetState;

pub(super) fn plan(view: &GovernorView<'_>, steps: &mut Vec<Step>) {
    let pending = view.ring.ddl.pending.as_ref();
    match pending.and_then(|pending| decision(view, pending)) {
        Some(Step::ProposeRing(entry)) => return steps.push(Step::ProposeRing(entry)),
        // Keep pushing during validation, because shards without buckets may come up in the
        // meantime.
        decision => steps.extend(decision),
    }
    for group in shards(view) {
        let Some(status) = view.groups.get(&group) else { continue };
        if status.leader.is_some() {
            steps.extend(next_change(view, status).map(|c| Step::PushSchema { group, change: c }));
        }
    }
}

/// Returns the groups that store table definitions: all replica sets that have had an instance and
/// are not expelled.
fn shards<'a>(view: &'a GovernorView<'a>) -> impl Iterator<Item = GroupId> + 'a {
    let sets = view.ring.replicasets.values();
    sets.filter(|s| s.founder.is_some() && s.state != ReplicasetState::Expelled).map(|s| s.id)
}

/// Returns the groups that may store rows and therefore must accept a schema change.
fn participants<'a>(view: &'a GovernorView<'a>) -> impl Iterator<Item = GroupId> + 'a {
    shards(view).filter(|set| view.ring.owns_buckets(*set))
}

/// Returns the step that decides the pending change: an abort if a participant rejected it, or,
/// once all participants have applied it, a commit or the global validation that precedes the
/// commit. Returns `None` while the outcome is open.
fn decision(view: &GovernorView<'_>, pending: &PendingDdl) -> Option<Step> {
    let version = pending.change.version;
    if pending.can_abort()
        && let Some(error) = participants(view).find_map(|g| rejection(view, g, version))
    {
        return Some(Step::ProposeRing(RingEntry::DdlAbort { version, error }));
    }
    let has_applied =
        |group| view.groups.get(&group).is_some_and(|status| status.schema_version == version);
    participants(view).all(has_applied).then(|| match &pending.change.op {
        SchemaOp::ValidateGlobally(check) => {
            Step::ValidateGlobally { version, check: GlobalValidation::clone(check) }
        }
        _ => Step::ProposeRing(RingEntry::DdlCommit { version }),
    })
}

fn rejection(
    view: &GovernorView<'_>,
    group: GroupId,
    version: CatalogVersion,
) -> Option<basalt_base::SqlError> {
    let (rejected, error) = view.groups.get(&group)?.rejected_schema_change.as_ref()?;
    (*rejected == version).then(|| error.clone())
}

/// Returns the schema change to send to the replica set that reported `status`, or `None` if it is
/// up to date. A replica set at the version just before the pending change gets that change, and
/// any other gets all committed table definitions.
fn next_change(view: &GovernorView<'_>, status: &ObservedGroup) -> Option<SchemaChange> {
    let version = view.ring.catalog.schema_version;
    match &view.ring.ddl.pending {
        Some(pending) if status.schema_version == pending.change.version => None,
        Some(pending) if status.schema_version == pending.change.previous => {
            Some(pending.change.clone())
        }
        _ if status.schema_version == version => None,
        _ => Some(SchemaChange {
            previous: status.schema_version,
            version,
            op: SchemaOp::FullSchema(view.ring.committed_tables()),
        }),
    }
}
