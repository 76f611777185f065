//! The coordinator's side of fragments: runs each stage on all replica sets at once, and tells the
//! next stage where its rows are.
//!
//! ```text
//!   coordinator ── run stage 1 ──► set A, set B      each keeps one stream per receiver
//!               ◄─ shipments ─────
//!               ── run stage 2 ──► set A ◄─pull─► set B
//!               ◄─ shipments ─────
//!               ── pull ─────────►
//! ```

use std::cell::RefCell;

use basalt_base::limits::FORWARDED_BYTES_MAX;
use basalt_base::{BucketId, GroupId, SqlError, SqlResult, SqlState};
use basalt_exec::is_deferrable_error;
use basalt_exec::remote::motion::{Gathered, Receivers, Stage, StageInput};
use basalt_plan::Prepared;
use basalt_plan::distribute::ClusterLayout;
use basalt_plan::fragment::FragmentRef;
use basalt_plan::physical::MotionKind;
use basalt_session::SessionContext;
use basalt_session::settings::TEMP_FILE_LIMIT;
use basalt_types::schema::TableDef;

use super::fetch::RemoteExecutor;
use super::row_cache::{RemoteRowCache, covers_all_buckets};
use crate::context::replicas::Replicas;
use crate::context::transport::streams::{BATCH_BYTES_MAX, Lifetime};
use crate::foundations::message::charged_session::ChargedSession;
use crate::foundations::message::stream::Shipment;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::rpc::stream_reader::{StreamGuard, StreamReader};
use crate::services::wait;
use crate::statements::query::message::{FragmentInput, FragmentRequest, FragmentResponse};

/// Returns `prepared` with the motions that it needs in this cluster, or `None` if it needs none.
/// `pages_result` is as in [`ClusterLayout`].
pub fn distribute(
    replicas: &Replicas,
    prepared: &Prepared,
    context: &SessionContext,
    pages_result: bool,
) -> Option<Prepared> {
    let groups = replicas.bucket_map.groups_in(prepared.fragment_tier()?);
    let copies = replicas.bucket_map.global_copies();
    // Buckets are spread evenly, so the local replica is a sample of each sharded table.
    let table_bytes = |table: &TableDef| {
        let local = replicas.shard.as_ref().map_or(0, |shard| shard.store.table_size(table.id));
        if table.is_global() { local } else { local.saturating_mul(groups.len() as u64) }
    };
    prepared.distributed(ClusterLayout {
        replica_sets: groups.len(),
        copies_global_tables: groups.iter().all(|group| copies.contains(group)),
        // The constraints of an uncommitted definition are known only to the coordinator.
        // A fragment locks only the rows that it writes, and relies on validation for conflicts.
        allows_remote_writes: !(context.transaction.as_ref().is_some_and(|own| own.has_draft())
            || prepared.access.locking.locks_conflicts
                && context.settings.borrow().is_read_committed()),
        pages_result,
        table_bytes: &table_bytes,
    })
}

/// Returns the receivers of a motion, which are the replica sets of `cache` in their order.
pub fn receivers(cache: &RemoteRowCache, has_ranges: bool) -> Receivers {
    let position = |owner| cache.groups.binary_search(&owner).map_or(u16::MAX, |at| at as u16);
    let ranges = cache.owners.ranges(cache.tier).filter(|_| has_ranges);
    let ranges: Vec<(BucketId, u16)> =
        ranges.map(|(last, owner)| (last, position(owner))).collect();
    Receivers { count: cache.groups.len() as u16, buckets: cache.tier, ranges }
}

/// The runner of one statement's stages.
pub struct StageRunner<'a> {
    pub executor: &'a RemoteExecutor<'a>,
    pub cache: &'a RemoteRowCache,
    pub context: &'a SessionContext,
}

/// The result of a stage on all replica sets.
#[derive(Default)]
struct StageOutput {
    /// The shipments of all senders for each receiver.
    by_receiver: Vec<Vec<Shipment>>,
    count: u64,
    indirect_rows: u64,
}

impl StageRunner<'_> {
    /// Runs `stage` after the stages that feed it, and returns its rows.
    ///
    /// # Errors
    /// The error of any replica set, or a retryable error if they do not cover all buckets.
    pub async fn gather(&self, stage: Stage<'_>) -> SqlResult<Gathered> {
        let StageOutput { by_receiver, count, indirect_rows } = self.run(stage).await?;
        let shipments = by_receiver.into_iter().flatten().collect();
        Ok(Gathered {
            rows: Box::new(StreamReader::new(self.executor.instance, shipments)),
            count,
            indirect_rows,
        })
    }

    async fn run(&self, mut stage: Stage<'_>) -> SqlResult<StageOutput> {
        let (instance, groups) = (self.executor.instance, &self.cache.groups);
        let mut requests = self.requests_for(&stage)?;
        let mut inputs = StreamGuard::new(instance);
        for input in std::mem::take(&mut stage.inputs) {
            let (by_receiver, error) = match self.ship(input).await {
                Ok(by_receiver) => (by_receiver, None),
                Err(error) if is_deferrable_error(&error) => (Vec::new(), Some(error)),
                Err(error) => return Err(error),
            };
            inputs.add(by_receiver.iter().flatten());
            let mut by_receiver = by_receiver.into_iter();
            for request in &mut requests {
                let shipments = by_receiver.next().unwrap_or_default();
                request.inputs.push(FragmentInput { shipments, error: error.clone() });
            }
        }
        let outputs = RefCell::new(StreamGuard::new(instance));
        let calls = groups.iter().zip(requests).map(|(group, request)| async {
            let response = self.call(*group, request).await?;
            outputs.borrow_mut().add(&response.shipments);
            Ok(response)
        });
        let responses = wait::join(calls).await.into_iter().collect::<SqlResult<Vec<_>>>()?;
        // The receivers have finished or closed their inputs, unless a message was lost.
        inputs.close_local();
        let output = self.combine(&stage, responses)?;
        outputs.into_inner().disarm();
        Ok(output)
    }

    /// Returns the request for each replica set, without its inputs.
    fn requests_for(&self, stage: &Stage<'_>) -> SqlResult<Vec<FragmentRequest>> {
        check_size(stage.encoded.bytes.len())?;
        let is_repartition = |kind: &MotionKind| matches!(kind, MotionKind::Repartition(_));
        let receives = stage.fragment.inputs().iter().any(|motion| is_repartition(&motion.kind));
        let (sends, uses_settings) = match stage.fragment {
            FragmentRef::Motion(motion) => (is_repartition(&motion.kind), stage.uses_settings),
            // A constraint violation shows the row in the session's formats.
            FragmentRef::Dml(_) => (false, true),
        };
        let mut settings = Vec::new();
        if uses_settings {
            settings = self.context.settings.borrow().changed();
            settings.retain(|(name, _)| name != "role");
        } else if let Some(bytes) = self.context.settings.borrow().temp_file_limit() {
            settings.push((TEMP_FILE_LIMIT.to_owned(), (bytes >> 10).to_string()));
        }
        let request = FragmentRequest {
            fragment: stage.encoded.clone(),
            receivers: receivers(self.cache, sends || receives),
            position: None,
            inputs: Vec::new(),
            settings,
            is_instrumented: stage.instrumentation.is_some(),
            session: ChargedSession::of(self.context),
        };
        let at = |position| FragmentRequest {
            position: receives.then_some(position),
            ..request.clone()
        };
        Ok((0..request.receivers.count).map(at).collect())
    }

    /// Produces the rows of `input`, and returns the shipments for each replica set.
    async fn ship(&self, input: StageInput<'_>) -> SqlResult<Vec<Vec<Shipment>>> {
        match input {
            StageInput::Stage(stage) => Ok(Box::pin(self.run(stage)).await?.by_receiver),
            StageInput::Rows(spools) => {
                let state = self.executor.instance.borrow();
                let ship = |spool| {
                    vec![state.rpc.ship(&state.env, spool, BATCH_BYTES_MAX / 16, Lifetime::Local)]
                };
                Ok(spools?.into_iter().map(ship).collect())
            }
        }
    }

    async fn call(&self, group: GroupId, request: FragmentRequest) -> SqlResult<FragmentResponse> {
        let RemoteExecutor { transaction, waiter, .. } = *self.executor;
        let request = ShardRequest::RunFragment {
            transaction: transaction.progress(group),
            waiter,
            request: Box::new(request),
        };
        match self.executor.call(group, request).await? {
            ResponseKind::Fragment(response) => {
                self.executor.record_read(group, response.report);
                Ok(*response)
            }
            _ => Err(SqlError::internal("unexpected response type")),
        }
    }

    /// Checks and combines the `responses` of all replica sets to `stage`.
    fn combine(
        &self,
        stage: &Stage<'_>,
        responses: Vec<FragmentResponse>,
    ) -> SqlResult<StageOutput> {
        if !covers_all_buckets(self.cache.tier, responses.iter().map(|response| response.buckets)) {
            return Err(SqlError::bucket_not_owned());
        }
        basalt_runtime::sometimes!("statement: fragment executed on every replica set");
        let mut output = StageOutput::default();
        for (group, response) in self.cache.groups.iter().zip(responses) {
            if let Some(error) = response.error {
                *self.cache.error_locks.borrow_mut() = response.error_locks;
                return Err(error);
            }
            stage.record(&response.nodes, response.sent);
            output.count += response.count;
            output.indirect_rows += response.indirect_rows;
            if response.writes.rows > 0 {
                self.cache.held_writes.borrow_mut().push((*group, response.writes));
            }
            output.by_receiver.resize_with(response.shipments.len(), Vec::new);
            for (shipments, shipment) in output.by_receiver.iter_mut().zip(response.shipments) {
                shipments.extend((shipment != Shipment::default()).then_some(shipment));
            }
        }
        Ok(output)
    }
}

impl RemoteExecutor<'_> {
    /// Has the replica sets buffer the writes that a DML fragment has left with them. They are
    /// visited in order, which keeps two statements from deadlocking.
    pub async fn apply_held_writes(&self, cache: &RemoteRowCache) -> SqlResult<()> {
        for (group, size) in cache.held_writes.take() {
            basalt_runtime::sometimes!("statement: writes computed by their owners");
            self.transaction.count_written(size.rows as usize, size.bytes as usize);
            let (transaction, waiter) = (self.transaction.progress(group), self.waiter);
            self.call(group, ShardRequest::ApplyHeld { transaction, waiter }).await?;
            self.transaction.record_execution(group, true);
        }
        Ok(())
    }
}

/// Fails with SQLSTATE `54000` if a fragment of `bytes` bytes, including its parameters, does not
/// fit in a message.
fn check_size(bytes: usize) -> SqlResult<()> {
    if bytes <= FORWARDED_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "plan fragment of {bytes} bytes exceeds the forwarding maximum of {FORWARDED_BYTES_MAX}"
    );
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
}
