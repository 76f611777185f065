//! The part of a recovery that gives up replica sets without any surviving replica.
//!
//! Their rows are lost, so the operator must name each of them. A lost replica set may have been in
//! the middle of a handover. The logs of the survivors show the buckets that have moved. The plan
//! records these in the ring first, because they would otherwise get a second owner.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use basalt_base::{BucketId, GroupId, LogIndex, SqlError, SqlResult, SqlState};
use basalt_cluster::admin::escape;
use basalt_cluster::{RingEntry, RingState};
use basalt_runtime::Wall;
use basalt_types::schema::{RelationKind, TableRef};

use super::message::InstanceFacts;
use crate::topology::rebalance::handover::contiguous_ranges;

/// The maximum number of names in a list of the plan.
const NAMES_MAX: usize = 20;

/// The replica sets to give up, and their handovers that the ring has not recorded.
#[derive(Debug, Default)]
pub struct GiveUp {
    pub sets: BTreeSet<GroupId>,
    /// The buckets that each surviving replica set has received, in ascending order.
    received: BTreeMap<GroupId, Vec<BucketId>>,
    /// The surviving replica sets that have received a copy of the global tables.
    copies: BTreeSet<GroupId>,
}

impl GiveUp {
    /// Plans giving up the replica sets `names`. `survivor` returns the facts of the most
    /// up-to-date surviving replica of a replica set, if it has any that ever had the rows.
    ///
    /// # Errors
    /// `42704` for an unknown name, or `55000` if one of them is not lost, or if the cluster cannot
    /// continue without them.
    pub fn new<'a>(
        ring: &RingState,
        names: &[String],
        survivor: impl Fn(GroupId) -> Option<&'a InstanceFacts>,
    ) -> SqlResult<GiveUp> {
        let mut plan = GiveUp::default();
        for name in names {
            let Some(set) = ring.replicaset_by_name(name) else {
                let message = format!("no replica set has the name \"{name}\"");
                return Err(SqlError::new(SqlState::UndefinedObject, message)
                    .with_hint("Run `basalt status` to list the replica sets."));
            };
            if survivor(set.id).is_some() {
                return Err(refusal(format!("replica set {name} has a surviving replica"))
                    .with_hint("Run the command without giving it up."));
            }
            plan.sets.insert(set.id);
        }
        if plan.sets.is_empty() {
            return Ok(plan);
        }
        ring.check_give_up(&plan.sets)?;
        let destinations = plan.sets.iter().flat_map(|set| ring.migration_destinations_of(*set));
        for to in destinations.copied().filter(|to| !plan.sets.contains(to)) {
            if ring.is_replicaset_expelled(to) {
                continue;
            }
            let Some(facts) = survivor(to) else {
                let name = ring.group_name(to);
                return Err(refusal(format!(
                    "replica set {name} may have received buckets, and does not respond"
                ))
                .with_hint("Start it, or give it up too."));
            };
            let is_listed_as_lost = |bucket: &BucketId| {
                ring.buckets.range_of(*bucket).is_some_and(|range| plan.sets.contains(&range.owner))
            };
            let received = facts.buckets.iter().copied().filter(is_listed_as_lost);
            plan.received.insert(to, received.collect());
            if facts.has_global_tables && !ring.global_copies.contains(&to) {
                plan.copies.insert(to);
            }
        }
        Ok(plan)
    }

    /// Returns the ring entries that apply the plan at the time `at`, in order.
    pub fn entries(&self, at: Wall) -> Vec<RingEntry> {
        let mut entries =
            Vec::from_iter(self.copies.iter().map(|&set| RingEntry::AddGlobalCopy { set }));
        for (&owner, buckets) in &self.received {
            for (first, last) in contiguous_ranges(buckets) {
                // A delayed entry must not take a bucket from a later owner.
                let sources = self.sets.iter().map(|from| Some((*from, LogIndex(u64::MAX))));
                entries.extend(sources.map(|source| RingEntry::SetBucketOwner {
                    first,
                    last,
                    owner,
                    source,
                }));
            }
        }
        if !self.sets.is_empty() {
            entries.push(RingEntry::GiveUpReplicasets { sets: self.sets.clone(), at });
        }
        entries
    }

    /// Describes the loss to the operator. Returns an empty string if nothing is given up.
    pub fn describe(&self, ring: &RingState) -> String {
        if self.sets.is_empty() {
            return String::new();
        }
        let mut text =
            String::from("\nThese replica sets will be given up, and ALL THEIR ROWS ARE LOST:\n");
        for set in &self.sets {
            let _ = writeln!(
                text,
                "  {}, with {} buckets",
                ring.group_name(*set),
                ring.bucket_count(*set)
            );
        }
        let mut sources = ring.migration_destinations.values();
        if sources.any(|(_, destinations)| destinations.iter().any(|to| self.sets.contains(to))) {
            text.push_str("  and any buckets that have just been handed over to them\n");
        }
        let databases = &ring.catalog.databases;
        let is_affected = |table: &&TableRef| {
            ring.buckets
                .ranges_within(table.buckets())
                .any(|range| self.sets.contains(&range.owner))
        };
        let names = |is_listed: fn(&TableRef) -> bool| {
            let tables = databases.relations().filter(|table| is_listed(table)).filter(is_affected);
            Vec::from_iter(tables.map(|table| {
                let database = databases.database_of(table.id).map_or("", |id| databases.name(id));
                escape(&format!("{database}.{}.{}", table.schema, table.name))
            }))
        };
        let tables = names(|table| table.has_rows());
        let sequences = names(|table| matches!(table.kind, RelationKind::Sequence(_)));
        for (heading, names) in [
            ("These tables lose rows, which can break foreign keys and global indexes", &tables),
            ("These sequences may restart, and then need setval", &sequences),
        ] {
            if !names.is_empty() {
                let _ = writeln!(text, "\n{heading}:");
            }
            for name in names.iter().take(NAMES_MAX) {
                let _ = writeln!(text, "  {name}");
            }
            if names.len() > NAMES_MAX {
                let _ = writeln!(text, "  and {} more", names.len() - NAMES_MAX);
            }
        }
        text.push_str(if tables.is_empty() {
            "\nNo table has rows in those buckets.\n"
        } else {
            "\nRun `basalt verify` afterward, which names the global indexes to rebuild.\n"
        });
        text
    }
}

fn refusal(reason: String) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, format!("cannot recover: {reason}"))
}
