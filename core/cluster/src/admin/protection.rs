//! The protection of rows against the loss of a disk: their copies, and the last backup.

use std::collections::BTreeSet;

use super::ClusterView;
use crate::slots::age_seconds;

/// Returns the number of copies that each replica set with buckets has of its rows. A member counts
/// even while it is offline, because it still has its disk.
fn copies(view: &ClusterView<'_>) -> Vec<usize> {
    let ring = view.ring;
    let owners = BTreeSet::from_iter(ring.buckets.ranges().iter().map(|range| range.owner));
    let remaining = owners.into_iter().filter(|set| !ring.is_replicaset_expelled(*set));
    let count = |set| ring.members(set).filter(|member| member.has_been_online()).count().max(1);
    remaining.map(count).collect()
}

/// Formats the number of copies of the rows, such as `3 of each row`.
pub fn describe_copies(view: &ClusterView<'_>) -> String {
    let copies = copies(view);
    let (fewest, sets) = (copies.iter().copied().min().unwrap_or(0), copies.len());
    let number = if fewest == 1 { "only 1".to_owned() } else { fewest.to_string() };
    match copies.iter().filter(|count| **count == fewest).count() {
        count if count == sets => format!("{number} of each row"),
        count => format!("{number} of the rows in {count} of {sets} replica sets"),
    }
}

/// Formats the age of the last backup, or `none`.
pub fn describe_backup(view: &ClusterView<'_>) -> String {
    match view.ring.slots.last_backup.map(|stamp| age_seconds(stamp, view.now) / 60) {
        None => "none".to_owned(),
        Some(minutes @ ..120) => format!("{minutes} min old"),
        Some(minutes) => format!("{} h old", minutes / 60),
    }
}

/// Returns the text of an alert if the loss of one disk would destroy rows permanently.
pub fn unprotected_rows(view: &ClusterView<'_>) -> Option<String> {
    let is_unprotected = view.ring.slots.last_backup.is_none()
        && view.ring.catalog.databases.relation_count() > 0
        && copies(view).contains(&1);
    is_unprotected.then(|| {
        "rows have one copy and no backup: run `basalt backup`, or add replicas".to_owned()
    })
}
