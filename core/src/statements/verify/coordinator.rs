//! The comparison of a replica set's replicas, and the report of a verification.
//!
//! A failed step is retried, unless it failed with `57P03`. That error usually follows a full wait
//! for a replica or a leader, so the steps that would repeat the wait are reported as omitted.
//! Otherwise an outage would cost one timeout per attempt, range of buckets and index.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{BucketId, GroupId, InstanceId, SqlError, SqlResult, SqlState, TableId};
use basalt_exec::global_index::{IndexTable, Side};
use basalt_runtime::{Lane, PeerAddr};
use basalt_types::schema::TableDef;

use super::global_indexes::{IndexComparison, is_unavailable};
use super::global_tables;
use super::message::{
    BucketDigest, DamagedFile, FileKind, Position, RangeDigest, VerifyRequest, VerifyResponse,
};
use crate::context::state::InstanceHandle;
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::starting;
use crate::foundations::message::{Body, RequestKind, ResponseKind};
use crate::services::rpc::client::call_instance;
use crate::services::wait;

/// How long a replica may be silent while it reads. Its keepalives extend the wait.
const READ_TIMEOUT: Duration = KEEPALIVE_TIMEOUT;
/// The number of attempts to compare one range, and the pause between them.
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The number of buckets in the first range of a table.
const FIRST_BUCKETS: usize = 8;
/// The number of rows that later ranges aim for, which bounds the age of a snapshot.
const RANGE_ROWS: u64 = 100_000;
/// The maximum number of findings of one kind that a report lists.
const FINDINGS_MAX: usize = 50;

/// The results of a verification.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of rows, counted once per replica set.
    pub rows: u64,
    /// One description per damaged object, including its repair.
    pub problems: Vec<String>,
    /// The parts that could not be verified, each with the reason.
    pub omissions: Vec<String>,
    /// The number of `problems` that concern tables and indexes rather than files.
    pub damaged_relations: u64,
}

/// Verifies all replica sets, and replies to the operator at `from`.
pub async fn handle_command(instance: InstanceHandle, from: PeerAddr, request: u64) {
    let outcome = verify_cluster(&instance).await;
    instance.borrow_mut().send(from, Lane::Fast, Body::CommandReply { request, outcome });
}

async fn verify_cluster(instance: &InstanceHandle) -> SqlResult<String> {
    let groups = instance.borrow().replicas.bucket_map.groups().clone();
    let verify = |group: &GroupId| verify_replica_set(instance, *group, Duration::ZERO);
    let mut all = Report::default();
    for report in wait::join(groups.iter().map(verify)).await {
        let Report { rows, problems, omissions, damaged_relations } = report?;
        all.damaged_relations += damaged_relations;
        all.rows += rows;
        all.problems.extend(problems);
        all.omissions.extend(omissions);
    }
    instance.borrow_mut().verify.damaged_relations = all.damaged_relations;
    let (state, summary) = match (all.problems.is_empty(), all.omissions.is_empty()) {
        (true, true) => return Ok(format!("Verified {} rows. No damage was found.", all.rows)),
        (true, false) => (SqlState::ObjectNotInPrerequisiteState, "verification is incomplete"),
        (false, _) => (SqlState::DataCorrupted, "verification found damaged data"),
    };
    let findings = [all.problems, all.omissions].concat().join("\n  ");
    Err(SqlError::new(state, format!("{summary}:\n  {findings}")))
}

/// Verifies the replicas of `group`, with a `pause` after each range of buckets that has rows.
///
/// # Errors
/// `57P03` if this instance does not know the cluster yet.
pub async fn verify_replica_set(
    instance: &InstanceHandle,
    group: GroupId,
    pause: Duration,
) -> SqlResult<Report> {
    let (mut replicas, mut report, mut tables) = (Vec::new(), Report::default(), Vec::new());
    let catalog = {
        let state = instance.borrow();
        let ring = &state.replicas.ring.as_ref().ok_or_else(starting)?.state;
        for member in ring.members(group) {
            if member.is_online() {
                replicas.push((member.id, member.name.clone()));
            } else {
                report.omissions.push(format!("Instance {} is not online.", member.name));
            }
        }
        ring.catalog.clone()
    };
    // Sequences have no snapshots.
    for table in catalog
        .databases
        .relations()
        .filter(|table| table.has_storage() && table.sequence().is_none())
    {
        let name = format!("{}.{}", table.schema, table.name);
        tables.push((format!("table {name}"), &**table));
        tables.extend(
            table.index_tables().map(|index| (format!("a global index of {name}"), &**index)),
        );
    }
    let mut verifier = Verifier { instance, group, replicas, report, leader_error: None };
    // Files come first. A replica that meets a damaged file while it reads rows replaces the file,
    // and the damage would then go unreported.
    verifier.verify_files().await;
    let damaged_files = verifier.report.problems.len();
    for (name, table) in tables {
        let buckets: Vec<BucketId> = if table.is_global() {
            vec![BucketId::GLOBAL]
        } else {
            table.buckets().ids().collect()
        };
        let rows = verifier.verify_table(table.id, &name, &buckets, pause).await;
        verifier.report.rows += if table.indexed_table().is_none() { rows } else { 0 };
    }
    for table in catalog.databases.relations().filter(|table| table.has_storage()) {
        verifier.verify_global_indexes(table, pause).await;
        if table.is_global() && table.sequence().is_none() {
            verifier.verify_global_copy(table, pause).await;
        }
    }
    verifier.report.damaged_relations = (verifier.report.problems.len() - damaged_files) as u64;
    Ok(verifier.report)
}

/// The progress of the verification of one replica set.
struct Verifier<'a> {
    instance: &'a InstanceHandle,
    group: GroupId,
    /// The IDs and names of the replicas that are still responding.
    replicas: Vec<(InstanceId, String)>,
    report: Report,
    /// The `57P03` error that ended the comparisons that read from leaders.
    leader_error: Option<SqlError>,
}

impl Verifier<'_> {
    /// Compares `buckets` of `table` between the replicas, and returns the number of their rows.
    async fn verify_table(
        &mut self,
        table: TableId,
        name: &str,
        mut buckets: &[BucketId],
        pause: Duration,
    ) -> u64 {
        let mut total_rows = 0;
        let (mut count, mut differences) = (FIRST_BUCKETS, BTreeMap::<_, Vec<BucketId>>::new());
        while !buckets.is_empty() && !self.replicas.is_empty() {
            let range;
            (range, buckets) = buckets.split_at(count.min(buckets.len()));
            let digests = match self.read_range(table, range).await {
                Ok(digests) => digests,
                Err(error) => {
                    let omission = format!("Part of {name} was not verified: {}.", error.message);
                    add(&mut self.report.omissions, omission);
                    continue;
                }
            };
            let mut rows = 0;
            for (bucket, digest) in digests.iter().take(1).flat_map(|first| &first.buckets) {
                rows += digest.rows;
                let all: Vec<_> = digests.iter().map(|replica| replica.buckets[bucket]).collect();
                let names = outliers(&all).into_iter().map(|at| self.replicas[at].1.clone());
                differences.entry(Vec::from_iter(names)).or_default().push(*bucket);
            }
            for ((_, replica), digest) in self.replicas.iter().zip(&digests) {
                for index in &digest.incomplete_indexes {
                    let problem = format!(
                        "Index {index} of {name} lacks entries on instance {replica}. To rebuild \
                         it, restart that instance."
                    );
                    add(&mut self.report.problems, problem);
                }
            }
            total_rows += rows;
            count =
                (count as u64 * RANGE_ROWS / rows.max(RANGE_ROWS / 16)).clamp(1, 3_000) as usize;
            if rows > 0 && !pause.is_zero() {
                wait::pause_for(self.instance, pause).await;
            }
        }
        for (names, buckets) in differences.iter().filter(|(names, _)| !names.is_empty()) {
            let problem = describe_difference(name, buckets, names, self.replicas.len());
            add(&mut self.report.problems, problem);
        }
        total_rows
    }

    /// Returns the digest of each replica for `buckets` of `table`. All have the same buckets.
    async fn read_range(
        &mut self,
        table: TableId,
        buckets: &[BucketId],
    ) -> SqlResult<Vec<RangeDigest>> {
        let mut result = self.try_read_range(table, buckets).await;
        for _ in 1..ATTEMPTS {
            if result.is_ok() {
                break;
            }
            basalt_runtime::sometimes!("verify: a range is compared again");
            wait::pause_for(self.instance, RETRY_DELAY).await;
            result = self.try_read_range(table, buckets).await;
        }
        result
    }

    async fn try_read_range(
        &mut self,
        table: TableId,
        buckets: &[BucketId],
    ) -> SqlResult<Vec<RangeDigest>> {
        let (id, timeout) = {
            let state = &mut *self.instance.borrow_mut();
            let own_id = state.env.instance_id();
            (state.transactions.next_id(own_id), state.env.config.times.leader_wait_timeout / 2)
        };
        let mut at = Position::default();
        for response in self.call_all(&VerifyRequest::Pin { id }, timeout).await {
            if let VerifyResponse::Pinned(position) = response? {
                at = at.max(position);
            }
        }
        let request = VerifyRequest::Digest { id, at, table, buckets: buckets.to_vec() };
        let mut digests: Vec<RangeDigest> = Vec::new();
        for response in self.call_all(&request, READ_TIMEOUT).await {
            let VerifyResponse::Digest(digest) = response? else {
                return Err(SqlError::internal("unexpected response type"));
            };
            let is_comparable = |first: &RangeDigest| {
                first.version == digest.version && first.buckets.keys().eq(digest.buckets.keys())
            };
            if !digests.first().is_none_or(is_comparable) {
                let message = "the replicas disagree on its definition or its buckets";
                return Err(SqlError::new(SqlState::SerializationFailure, message));
            }
            digests.push(digest);
        }
        Ok(digests)
    }

    /// Compares this replica set's rows of `table`, and its entries of the table's global indexes,
    /// with their counterparts on any replica set.
    async fn verify_global_indexes(&mut self, table: &TableDef, pause: Duration) {
        let (instance, group) = (self.instance, self.group);
        for def in &table.indexes {
            let Some(index) = IndexTable::of(table, def) else { continue };
            let is_owned =
                |bucket| instance.borrow().replicas.bucket_map.owners(bucket).contains(&group);
            if self.replicas.is_empty() || !table.buckets().ids().any(is_owned) {
                return;
            }
            let name = format!("{} of table {}.{}", def.name, table.schema, table.name);
            for side in [Side::Rows, Side::Entries] {
                let outcome = match self.leader_error.clone() {
                    Some(error) => Err(error),
                    None => (IndexComparison { instance, group, index, side }).run(pause).await,
                };
                match outcome {
                    Ok(None) => {}
                    Ok(Some(bucket)) => {
                        add(&mut self.report.problems, describe_mismatch(&name, side, bucket));
                    }
                    Err(error) => {
                        let omission = format!(
                            "Index {name} was not compared with its rows: {}.",
                            error.message
                        );
                        add(&mut self.report.omissions, omission);
                        if is_unavailable(&error) {
                            self.leader_error = Some(error);
                        }
                    }
                }
            }
        }
    }

    /// Compares this replica set's copy of the global `table` with that of the first replica set.
    async fn verify_global_copy(&mut self, table: &TableDef, pause: Duration) {
        let (instance, group) = (self.instance, self.group);
        let copies = instance.borrow().replicas.bucket_map.global_copies().to_vec();
        let Some((&first, _)) = copies.split_first().filter(|(_, rest)| rest.contains(&group))
        else {
            return;
        };
        let outcome = match self.leader_error.clone() {
            Some(error) => Err(error),
            None => global_tables::are_equal(instance, table.id, [first, group], pause).await,
        };
        let names = [first, group].map(|id| {
            let state = instance.borrow();
            let set = state.replicas.ring.as_ref().and_then(|ring| ring.state.replicasets.get(&id));
            set.map_or_else(|| id.to_string(), |set| set.name.clone())
        });
        let (name, sets) = (format!("{}.{}", table.schema, table.name), names.join(" and "));
        match outcome {
            Ok(true) => {}
            Ok(false) => {
                let problem = format!(
                    "The rows in global table {name} differ between the replica sets {sets}. To \
                     repair that, truncate the table and insert the correct rows again."
                );
                add(&mut self.report.problems, problem);
            }
            Err(error) => {
                let omission =
                    format!("Table {name} was not compared between {sets}: {}.", error.message);
                add(&mut self.report.omissions, omission);
                if is_unavailable(&error) {
                    self.leader_error = Some(error);
                }
            }
        }
    }

    async fn verify_files(&mut self) {
        let names: Vec<String> = self.replicas.iter().map(|(_, name)| name.clone()).collect();
        let responses = self.call_all(&VerifyRequest::ReadFiles, READ_TIMEOUT).await;
        for (name, response) in names.iter().zip(responses) {
            let Ok(VerifyResponse::DamagedFiles(files)) = response else {
                add(&mut self.report.omissions, format!("The files of {name} were not read."));
                continue;
            };
            for DamagedFile { kind, path } in files {
                let repair = describe_repair(kind, names.len());
                let problem = format!("File {path} of instance {name} is damaged. {repair}");
                add(&mut self.report.problems, problem);
            }
        }
    }

    /// Sends `request` to all replicas, and returns their responses in order. A replica that does
    /// not respond, or is unavailable, gets no further requests.
    async fn call_all(
        &mut self,
        request: &VerifyRequest,
        timeout: Duration,
    ) -> Vec<SqlResult<VerifyResponse>> {
        let (instance, group) = (self.instance, self.group);
        let (own_id, handler) = (instance.borrow().env.instance_id(), instance.borrow().handler);
        let deadline = instance.borrow().env.now.mono + timeout;
        let call = async |(id, _): &(InstanceId, String)| {
            let kind = RequestKind::Verify(request.clone());
            match *id == own_id {
                true => RpcOutcome::Response(handler(instance, kind).await),
                false => call_instance(instance, *id, group, kind, deadline).await,
            }
        };
        let (outcomes, mut responses) =
            (wait::join(self.replicas.iter().map(call)).await, Vec::new());
        for ((id, name), outcome) in std::mem::take(&mut self.replicas).into_iter().zip(outcomes) {
            let RpcOutcome::Response(response) = outcome else {
                add(&mut self.report.omissions, format!("Instance {name} stopped responding."));
                responses.push(Err(starting()));
                continue;
            };
            let response = match response {
                ResponseKind::Verify(response) => Ok(*response),
                ResponseKind::Failed(error) if is_unavailable(&error) => {
                    let omission = format!("Instance {name} is unavailable: {}.", error.message);
                    add(&mut self.report.omissions, omission);
                    responses.push(Err(error));
                    continue;
                }
                ResponseKind::Failed(error) => Err(SqlError::new(
                    error.state,
                    format!("on instance {name}, {}", error.message),
                )),
                _ => Err(SqlError::internal("unexpected response type")),
            };
            responses.push(response);
            self.replicas.push((id, name));
        }
        responses
    }
}

/// Appends `finding`, unless it is a duplicate or there are already [`FINDINGS_MAX`] findings.
fn add(findings: &mut Vec<String>, finding: String) {
    if findings.len() < FINDINGS_MAX && !findings.contains(&finding) {
        findings.push(finding);
    }
}

/// Returns the positions of the `digests` that differ from the majority, or all positions if there
/// is no majority.
fn outliers(digests: &[BucketDigest]) -> Vec<usize> {
    let votes = |digest: &BucketDigest| digests.iter().filter(|other| *other == digest).count();
    (0..digests.len()).filter(|at| 2 * votes(&digests[*at]) <= digests.len()).collect()
}

/// Describes the repair of a damaged file of `kind`, if `replicas` replicas have responded.
fn describe_repair(kind: FileKind, replicas: usize) -> &'static str {
    match (kind, replicas) {
        (FileKind::Snapshot, _) => "The instance replaces it with a new snapshot.",
        (FileKind::Cold, 1) => {
            "No other replica is available. Start one if it exists, or restore a backup."
        }
        (FileKind::Cold, _) => "The instance replaces it with data from another replica.",
        (FileKind::Wal, 1) => {
            "The instance may be unable to restart, and no other replica is available. Add one, \
             or take a backup now."
        }
        (FileKind::Wal, _) => "Restart the instance, which then copies another replica.",
    }
}

/// Describes a row of `side` in `bucket` that has no counterpart in the global index `name`.
fn describe_mismatch(name: &str, side: Side, bucket: BucketId) -> String {
    let finding = match side {
        Side::Rows => "lacks entries for rows",
        Side::Entries => "has no rows for entries",
    };
    format!(
        "The global index {name} {finding}, first in bucket {}. To repair that, drop the index or \
         its constraint, and create it again.",
        bucket.0
    )
}

/// Describes the `buckets` of `table` in which the instances `names`, out of `replicas`, differ.
fn describe_difference(
    table: &str,
    buckets: &[BucketId],
    names: &[String],
    replicas: usize,
) -> String {
    let more =
        if buckets.len() > 1 { format!(" and {} more", buckets.len() - 1) } else { String::new() };
    let (place, instances) =
        (format!("bucket {}{more} of {table}", buckets[0].0), names.join(", "));
    if names.len() < replicas {
        format!(
            "The rows in {place} differ from the majority's on {instances}. To repair that, stop \
             {instances}, and start it with an empty data directory."
        )
    } else {
        format!(
            "The rows in {place} differ between {instances}, and there is no majority. Compare \
             them with a backup, and start the wrong instance with an empty data directory."
        )
    }
}
