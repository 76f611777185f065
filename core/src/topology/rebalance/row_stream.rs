//! Sends the rows of a migration to its destination, in rounds of numbered parts.
//!
//! The destination appends the parts to its log in order and ignores duplicates. A part is
//! therefore simply sent again after a lost response or a change of the destination's leader.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{BucketId, GroupId, SqlResult, SqlState, Term};
use basalt_runtime::Mono;
use basalt_shard::bucket_copy::{BucketCopy, RowBatch};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::txn::ledger::MigrationPart;
use basalt_shard::write_buffer::size_of_write;
use basalt_shard::{ShardReplica, TURN_BYTES};
use basalt_storage::lsm::Pins;

use super::handover::{STEP_TIMEOUT, migration_error};
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::persistence::cold;
use crate::persistence::replication::copy_rate;
use crate::services::rpc::client;
use crate::services::wait;

/// The number of parts that are sent concurrently.
const PARTS_PER_ROUND: usize = 4;
/// The longest interval between rounds. Buckets are thus frozen only for a destination that has
/// just responded.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The longest that buckets stay frozen for their last rows, unless a round takes more than a
/// quarter of that time.
const LAST_ROWS_TIMEOUT: Duration = Duration::from_millis(500);
/// The shortest time after which an unanswered part is sent again. One lost message would otherwise
/// end the attempt, which discards all rows copied so far.
const RESEND_INTERVAL_MIN: Duration = Duration::from_millis(600);
/// The number of keys of an abandoned backlog that are freed per turn.
const KEYS_FREED_PER_TURN: usize = 5_000;
/// The errors after which sending a part again is futile, and would keep the buckets frozen.
const FINAL_ERRORS: [SqlState; 3] =
    [SqlState::OutOfMemory, SqlState::DiskFull, SqlState::ObjectInUse];

/// The sending side of one migration attempt.
pub struct RowStream<'a> {
    instance: &'a InstanceHandle,
    term: Term,
    to: GroupId,
    attempt: u64,
    /// The buckets, each with the epoch in which the destination will own it.
    epochs: Vec<(BucketId, u32)>,
    pub copy: BucketCopy,
    /// The maximum number of rows in one part.
    part_rows: usize,
    next_part: u32,
    /// The end of the last round, or `None` before the first.
    acknowledged_at: Option<Mono>,
    /// The duration of the last round.
    round_time: Duration,
}

impl<'a> RowStream<'a> {
    /// Starts copying the buckets of the outbound migration of `term` to the replica set `to`.
    pub fn begin(
        instance: &'a InstanceHandle,
        term: Term,
        to: GroupId,
    ) -> SqlResult<RowStream<'a>> {
        let state = &mut *instance.borrow_mut();
        let outbound = state.replicas.outbound_in(term)?;
        let (attempt, buckets) = (outbound.attempt, outbound.buckets.clone());
        let shard = state.replicas.shard.as_mut().ok_or_else(transaction_lost)?;
        assert!(buckets.iter().all(|at| shard.ledger.owns(*at)), "a copied bucket is not served");
        let epoch = |bucket: &BucketId| Some((*bucket, shard.ledger.ownership(*bucket)?.epoch + 1));
        let epochs = buckets.iter().filter_map(epoch).collect();
        Ok(RowStream {
            instance,
            term,
            to,
            attempt,
            epochs,
            copy: BucketCopy::begin(shard, buckets),
            part_rows: state.env.config.limits.entry_rows,
            next_part: 0,
            acknowledged_at: None,
            round_time: Duration::ZERO,
        })
    }

    /// Returns whether one more round would complete the copy.
    pub fn is_caught_up(&self) -> bool {
        self.copy.is_scanned() && self.backlog_fits(PARTS_PER_ROUND)
    }

    fn backlog_fits(&self, parts: usize) -> bool {
        let backlog = self.copy.backlog();
        backlog.rows() <= parts * self.part_rows && backlog.bytes() <= parts * TURN_BYTES
    }

    /// Returns whether the destination has responded recently.
    pub fn is_confirmed(&self, now: Mono) -> bool {
        self.acknowledged_at.is_some_and(|at| now < at + KEEPALIVE_INTERVAL)
    }

    /// Returns whether there are enough rows for a round, or the destination must be contacted.
    pub fn is_round_due(&self, now: Mono) -> bool {
        self.copy.can_scan() || !self.backlog_fits(1) || !self.is_confirmed(now)
    }

    /// Sends the next rows, and waits until the destination has committed them. Returns `false` if
    /// there was nothing to send.
    ///
    /// # Errors
    /// `40001` if the term has ended, or the reason that the destination did not accept the rows.
    pub async fn send_round(&mut self) -> SqlResult<bool> {
        let (mut parts, mut bytes) = (Vec::with_capacity(PARTS_PER_ROUND), 0);
        // The rounds that catch up with writers have no rate limit, because they must outrun them.
        let is_scanning = self.copy.can_scan();
        for _ in 0..PARTS_PER_ROUND {
            wait::next_turn(self.instance).await;
            let batch = self.next_batch().await?;
            bytes += batch.rows.iter().map(size_of_write).sum::<usize>();
            let state = &mut *self.instance.borrow_mut();
            let is_keepalive = parts.is_empty() && !self.is_confirmed(state.env.now.mono);
            if !batch.is_empty() || is_keepalive {
                parts.push(self.request(state, batch, false)?);
            }
            if self.copy.is_complete() {
                break;
            }
        }
        if parts.is_empty() {
            return Ok(false);
        }
        let deadline = self.instance.borrow().env.now.mono + STEP_TIMEOUT;
        self.deliver(parts, deadline).await?;
        if is_scanning {
            copy_rate::pace(self.instance, bytes).await;
        }
        Ok(true)
    }

    /// Sends all remaining rows of the frozen buckets, and marks the destination's copy as
    /// complete.
    ///
    /// # Errors
    /// As [`RowStream::send_round`], but after a shorter time.
    pub async fn send_last_rows(&mut self) -> SqlResult<()> {
        let deadline =
            self.instance.borrow().env.now.mono + LAST_ROWS_TIMEOUT.max(4 * self.round_time);
        let mut parts = Vec::with_capacity(PARTS_PER_ROUND);
        while self.instance.borrow().env.now.mono < deadline {
            let batch = self.next_batch().await?;
            if !batch.is_empty() || self.copy.is_complete() {
                let state = &mut *self.instance.borrow_mut();
                parts.push(self.request(state, batch, self.copy.is_complete())?);
            }
            if self.copy.is_complete() {
                return self.deliver(parts, deadline).await;
            }
            if parts.len() == PARTS_PER_ROUND {
                self.deliver(std::mem::take(&mut parts), deadline).await?;
            }
            match self.copy.is_scanned() || self.copy.can_scan() {
                true => wait::next_turn(self.instance).await,
                false => return Err(migration_error("a schema change is in progress")),
            }
        }
        Err(migration_error("timed out sending the last rows"))
    }

    fn source<'s>(&self, state: &'s State) -> SqlResult<&'s ShardReplica> {
        let leads = |shard: &&ShardReplica| shard.leader_term() == Some(self.term);
        state.replicas.shard.as_ref().filter(leads).ok_or_else(transaction_lost)
    }

    async fn next_batch(&mut self) -> SqlResult<RowBatch> {
        let (instance, mut batch, mut pins) = (self.instance, RowBatch::default(), Pins::default());
        loop {
            let sent = batch.rows.len();
            {
                let state = instance.borrow();
                self.copy.fill_batch(self.source(&state)?, &mut batch, self.part_rows);
                state.env.charge_rows(batch.rows.len().saturating_sub(sent));
            }
            let Some(wait) = batch.wait.take() else { break };
            if batch.rows.len() > sent {
                pins = Pins::default();
            }
            pins.absorb(cold::read::load(instance, wait).await?);
        }
        Ok(batch)
    }

    /// Returns the request for `batch` as the next part, and counts its rows as sent.
    fn request(
        &mut self,
        state: &mut State,
        batch: RowBatch,
        is_last: bool,
    ) -> SqlResult<ShardRequest> {
        let RowBatch { cleared, rows, .. } = batch;
        let shard = self.source(state)?;
        let is_frozen = || shard.ledger.frozen().iter().eq(self.epochs.iter().map(|(at, _)| at));
        assert!(!is_last || is_frozen(), "rows can change after the last part of a migration");
        // The last part confirms that the earlier ones are current, so it names every table.
        let all = shard.store.tables().map(|table| table.id).filter(|_| is_last);
        let tables: BTreeSet<_> =
            rows.iter().map(|row| row.table).chain(cleared.iter().copied()).chain(all).collect();
        let version = |table| Some((table, self.copy.version_of(table)?));
        let (schema, versions) = (shard.schema, tables.into_iter().filter_map(version).collect());
        state.replicas.outbound_in(self.term)?.progress.rows_sent += rows.len() as u64;
        state.env.collector.metrics.migrations.rows_sent += rows.len() as u64;
        let arrival = MigrationPart {
            from: state.replicas.own_group(),
            attempt: self.attempt,
            buckets: self.epochs.clone(),
            part: self.next_part,
            is_last,
            cleared,
            rows,
        };
        self.next_part += 1;
        Ok(ShardRequest::IngestRows { schema, versions, arrival })
    }

    /// Sends `parts` concurrently, and repeats each until it is accepted or `deadline` passes.
    async fn deliver(&mut self, parts: Vec<ShardRequest>, deadline: Mono) -> SqlResult<()> {
        let RowStream { instance, term, to, .. } = *self;
        let resend_interval = RESEND_INTERVAL_MIN.max(4 * self.round_time);
        let send = async |part: ShardRequest| loop {
            let call = || client::call_shard(instance, to, part.clone(), deadline);
            match wait::first_of_repeated(instance, resend_interval, call).await {
                RpcOutcome::Response(ResponseKind::Done) => return Ok(()),
                RpcOutcome::Response(ResponseKind::Failed(error))
                    if FINAL_ERRORS.contains(&error.state) =>
                {
                    return Err(error);
                }
                _ => basalt_runtime::sometimes!("buckets: a part is sent again"),
            }
            wait::pause(instance).await;
            instance.borrow_mut().replicas.migration_in(term)?;
        };
        let (began, timer) = {
            let state = &mut *instance.borrow_mut();
            (state.env.now.mono, state.env.deadline(deadline))
        };
        let all = async { Some(wait::join(parts.into_iter().map(send)).await) };
        let sent: Option<Vec<SqlResult<()>>> = wait::with_timeout(all, timer).await;
        let sent = sent.ok_or_else(|| migration_error("the destination is not responding"))?;
        sent.into_iter().collect::<SqlResult<()>>()?;
        let now = instance.borrow().env.now.mono;
        (self.acknowledged_at, self.round_time) = (Some(now), now.since(began));
        Ok(())
    }

    /// Stops tracking writes, and frees the backlog over as many turns as that takes.
    pub async fn close(self) {
        while self.copy.backlog().free(KEYS_FREED_PER_TURN) {
            wait::next_turn(self.instance).await;
        }
    }
}
