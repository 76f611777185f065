//! The distribution part of `EXPLAIN` output: the replica sets and buckets that a statement
//! accesses, and its sequential network round trips.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{BucketId, GroupId, SqlResult};
use basalt_exec::{CommandTag, RowSink};
use basalt_plan::explain::{self, Placement};
use basalt_plan::physical::{MotionKind, Physical, Sender};
use basalt_plan::{Explain, Prepared};
use basalt_session::{Call, CommandCompletion, Outcome, SessionContext};

use super::stages;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::State;
use crate::statements::query::route::readers_of;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::side_effects::SideEffects;
use crate::transactions::txn::remote::global_copies::needs_all_copies;

/// The maximum number of buckets that are listed by number rather than counted.
const LISTED_BUCKETS_MAX: usize = 4;

fn placement(
    env: &Env,
    replicas: &Replicas,
    context: &SessionContext,
    of: &Prepared,
    accessed: &BTreeMap<GroupId, BucketAccess>,
) -> Placement {
    let name = |group: &GroupId| {
        let sets = replicas.ring.as_ref().map(|ring| &ring.state.replicasets);
        let name = sets.and_then(|sets| sets.get(group)).map(|set| set.name.clone());
        name.unwrap_or_else(|| group.to_string())
    };
    let commit = match &context.transaction {
        None => CommitMode::Autocommit,
        Some(of) if of.completed_statements() == 0 && of.participants().is_empty() => {
            CommitMode::FirstInTransaction
        }
        Some(_) => CommitMode::InTransaction,
    };
    let round_trips = match accessed.keys().next() {
        None => Vec::new(),
        Some(only) if accessed.len() == 1 => {
            let is_local = replicas.is_shard_leader(env) && *only == replicas.own_group();
            if is_local { Vec::new() } else { vec!["execute"] }
        }
        Some(_) => round_trips(of, accessed.len(), commit, needs_all_copies(replicas, &of.access)),
    };
    Placement {
        replica_sets: accessed
            .iter()
            .map(|(group, accessed)| (name(group), accessed.describe()))
            .collect(),
        is_lower_bound: round_trips.contains(&"read"),
        round_trips,
    }
}

impl State {
    /// Executes `EXPLAIN` locally, without reading table data, and sends each line of the rendered
    /// `plan` to `rows`.
    pub fn explain(&self, call: &Call<'_>, plan: &Explain, rows: &mut dyn RowSink) -> Outcome {
        let result = self.explain_lines(call, plan).and_then(|lines| {
            lines.into_iter().try_for_each(|line| rows.row(&[basalt_types::Datum::text(line)]))
        });
        let done = CommandCompletion { tag: CommandTag::Explain.into(), notices: Vec::new() };
        Outcome { result: result.map(|()| done), barrier: None }
    }

    fn explain_lines(&self, call: &Call<'_>, plan: &Explain) -> SqlResult<Vec<String>> {
        let (params, context, side_effects) = (call.params, call.context, &SideEffects::default());
        let accessed = self.predicted_access(&Statement {
            prepared: &plan.statement,
            params,
            context,
            side_effects,
            receipt: None,
        })?;
        let distributed = stages::distribute(&self.replicas, &plan.statement, context, false)
            .filter(|_| accessed.len() > 1);
        let distributed =
            distributed.map(|statement| Explain { statement: statement.into(), ..plan.clone() });
        let plan = distributed.as_ref().unwrap_or(plan);
        Ok(explain::lines(
            plan,
            Some(&placement(&self.env, &self.replicas, context, &plan.statement, &accessed)),
        ))
    }

    /// Returns the buckets that a statement is predicted to access, by replica set.
    fn predicted_access(
        &self,
        statement: &Statement<'_>,
    ) -> SqlResult<BTreeMap<GroupId, BucketAccess>> {
        let access = self.predict_buckets(statement)?;
        let mut accessed: BTreeMap<GroupId, BucketAccess> = BTreeMap::new();
        for (bucket, group) in readers_of(&self.replicas, &access, statement) {
            accessed
                .entry(group)
                .or_default()
                .buckets
                .insert(self.replicas.bucket_map.number(bucket));
        }
        if needs_all_copies(&self.replicas, &statement.prepared.access) {
            for group in self.replicas.bucket_map.global_copies() {
                accessed.entry(*group).or_default().buckets.insert(BucketId::GLOBAL.0);
            }
        }
        for tier in access.tiers {
            for (group, count) in self.replicas.bucket_map.bucket_counts(tier) {
                accessed.entry(group).or_default().all = Some(count);
            }
        }
        Ok(accessed)
    }
}

/// The buckets that a statement accesses on one replica set.
#[derive(Debug, Default)]
struct BucketAccess {
    /// The numbers of single buckets within their tier, and 0 for the global tables.
    buckets: BTreeSet<u16>,
    /// The replica set's bucket count, if the statement accesses all of its buckets.
    all: Option<usize>,
}

impl BucketAccess {
    fn describe(&self) -> String {
        let numbers = |buckets: &mut dyn Iterator<Item = &u16>| {
            buckets.map(|bucket| bucket.to_string()).collect::<Vec<_>>().join(", ")
        };
        let of_tables = self.buckets.iter().filter(|bucket| **bucket != BucketId::GLOBAL.0);
        let is_global = self.buckets.contains(&BucketId::GLOBAL.0);
        let count = self.all.unwrap_or_else(|| of_tables.clone().count());
        let buckets = match count {
            0 => None,
            1 if self.all.is_none() => {
                Some(format!("bucket {}", numbers(&mut of_tables.into_iter())))
            }
            2..=LISTED_BUCKETS_MAX if self.all.is_none() => {
                Some(format!("buckets {}", numbers(&mut of_tables.into_iter())))
            }
            count => Some(format!("{count} buckets")),
        };
        let global = is_global.then(|| "global tables".to_owned());
        buckets.into_iter().chain(global).collect::<Vec<_>>().join(", ")
    }
}

/// When the explained statement would be committed and validated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CommitMode {
    Autocommit,
    InTransaction,
    /// The statement is the first of a transaction block, so if it is a query, its reads are
    /// validated immediately.
    FirstInTransaction,
}

/// Returns a label, such as `read` or `validate`, for each sequential round trip that the
/// coordinator makes to execute the statement `of` on `sets` replica sets. `commit` determines
/// which validation and commit round trips are included. `writes_globally` is set if it changes a
/// global table.
fn round_trips(
    of: &Prepared,
    sets: usize,
    commit: CommitMode,
    writes_globally: bool,
) -> Vec<&'static str> {
    let mut trips = Vec::new();
    let subqueries = of.subqueries.iter().filter_map(|subquery| subquery.plan.source());
    subqueries.for_each(|source| add_reads(source, Sender::Coordinator, &mut trips));
    let place = if of.access.writes_at_owners { Sender::ReplicaSets } else { Sender::Coordinator };
    of.plan.source().into_iter().for_each(|source| add_reads(source, place, &mut trips));
    if of.access.writes_at_owners {
        trips.push("execute");
    } else if !of.access.relations.writes.is_empty() && !trips.contains(&"read") {
        // A write first reads its keys to check for duplicates.
        trips.push("read");
    }
    let each_set = |label: &'static str| std::iter::repeat_n(label, sets);
    if of.access.locks_any_rows() {
        trips.extend(each_set("lock"));
    }
    match (of.access.relations.writes.is_empty(), commit) {
        (true, CommitMode::InTransaction) => {}
        (true, _) => trips.push("validate"),
        (false, _) if of.access.writes_at_owners || writes_globally => {
            trips.extend(each_set("write"));
            if commit == CommitMode::Autocommit {
                trips.extend(["prepare", "validate", "decide"]);
            }
        }
        // The prepare delivers the writes. It is final unless other rows have been read.
        (false, CommitMode::Autocommit) if of.foreign_keys.is_none() => trips.push("prepare"),
        (false, CommitMode::Autocommit) => trips.extend(["prepare", "validate", "decide"]),
        (false, _) => trips.push("write"),
    }
    trips
}

/// Appends to `trips` the labels of the round trips that produce the rows of `plan`, which runs at
/// `place`: one per fragment, and a single `read` for all scans on the coordinator.
fn add_reads(plan: &Physical, place: Sender, trips: &mut Vec<&'static str>) {
    match plan {
        Physical::Motion(motion) => {
            add_reads(&motion.input, motion.sender, trips);
            trips.extend((motion.sender == Sender::ReplicaSets).then_some(match motion.kind {
                MotionKind::Gather => "gather",
                MotionKind::Broadcast => "broadcast",
                MotionKind::Repartition(_) => "repartition",
            }));
        }
        Physical::Scan(_) if place == Sender::Coordinator && !trips.contains(&"read") => {
            trips.push("read");
        }
        _ => plan.inputs().into_iter().for_each(|input| add_reads(input, place, trips)),
    }
}
