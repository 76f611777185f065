//! A replica set leader's handlers for [`FeedRequest`]s.

use std::ops::Bound;
use std::time::Duration;

use basalt_base::{
    BucketId, CatalogVersion, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp,
    TransactionId,
};
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::ShardReplica;
use basalt_shard::feed::{FeedChange, FeedRetention, RecordKey};
use basalt_shard::transactions::transaction_lost;
use basalt_types::RowWrite;

use super::message::{BucketRanges, CopiedRows, CopyPosition, FeedPage, FeedRequest};
use super::span::Survey;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::message::ResponseKind;
use crate::persistence::cold::page_scan::{PageScan, read_page};
use crate::services::wait::{self, INTERRUPT_POLL_INTERVAL, respond_when_committed};

/// How long a request waits for a new record, or for a stamp to be resolved. An idle feed advances
/// at this interval.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Executes `request` as the leader of this instance's replica set. After `NotLeader`, it can be
/// repeated.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: FeedRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let leader = Leader { instance, interrupt };
    let response = match request {
        FeedRequest::Start { ring_index } => leader.start(ring_index).await,
        FeedRequest::Clock => Ok(ResponseKind::Stamp(reveal_stamp(instance))),
        FeedRequest::Advance { to } => leader.advance(to).await,
        FeedRequest::Wait { after } => {
            let waited = leader.wait_until(Some(WAIT_MAX), |shard| shard.feed.newest() > after);
            waited.await.map(|_| ResponseKind::Done)
        }
        FeedRequest::Read { after, through } => leader.read(after, through).await,
        FeedRequest::ReadStaged { staged, after } => {
            let range = (staged.batch_key(after.0, after.1), staged.end_key());
            let tables = |shard: &ShardReplica| Some(vec![shard.feed.table_of(&staged)?]);
            leader.read_page(range, tables).await
        }
        FeedRequest::Copy { table, version, from, buckets } => {
            leader.copy(table, version, from, &buckets).await
        }
        FeedRequest::CountRows => leader.with_shard(|ShardReplica { store, .. }| {
            let sharded = store.tables().filter(|table| !table.is_global());
            let rows: u64 = sharded.map(|table| store.table_keys(table.id)).sum();
            ResponseKind::Payload(basalt_base::format::encode(&rows))
        }),
        FeedRequest::Survey { after, through, bytes_max } => {
            let group = instance.borrow().replicas.own_group();
            let survey = Box::pin(Survey::take(instance, group, after, through, bytes_max));
            let survey = wait::unless_interrupted(interrupt, survey).await;
            (survey.unwrap_or_else(|| Err(transaction_lost())))
                .map(|survey| ResponseKind::Payload(basalt_base::format::encode(&survey)))
        }
        FeedRequest::Load(_)
        | FeedRequest::Help(_)
        | FeedRequest::Write { .. }
        | FeedRequest::EndWrites { .. } => Err(SqlError::internal("misrouted request")),
    };
    as_response(response)
}

/// Returns the response to a [`FeedRequest`], which is `NotLeader` if the leader has been deposed.
pub fn as_response(response: SqlResult<ResponseKind>) -> ResponseKind {
    response.unwrap_or_else(|error| match error == transaction_lost() {
        true => ResponseKind::NotLeader(None),
        false => ResponseKind::Failed(error),
    })
}

/// Returns the error (`55000`) for changes that this replica set has dropped or never recorded.
fn changes_missing() -> SqlError {
    let message = "the replica set does not have the requested changes";
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// The context of one request.
#[derive(Clone, Copy)]
struct Leader<'a> {
    instance: &'a InstanceHandle,
    interrupt: &'a Interrupt,
}

impl Leader<'_> {
    /// Calls `access` on the replica, or fails with [`transaction_lost`] unless it may serve.
    fn with_shard<T>(self, access: impl FnOnce(&ShardReplica) -> T) -> SqlResult<T> {
        let state = self.instance.borrow();
        let shard = state.replicas.shard.as_ref().filter(|_| state.is_shard_leader());
        shard.map(access).ok_or_else(transaction_lost)
    }

    /// Waits until `is_ready` accepts the replica. Returns `false` if `timeout` expires first.
    async fn wait_until(
        self,
        timeout: Option<Duration>,
        mut is_ready: impl FnMut(&ShardReplica) -> bool,
    ) -> SqlResult<bool> {
        let deadline =
            timeout.map_or(Mono::NEVER, |time| self.instance.borrow().env.now.mono + time);
        while !self.with_shard(&mut is_ready)? {
            self.interrupt.check().map_err(|_| transaction_lost())?;
            let (applied, timer) = {
                let state = &mut *self.instance.borrow_mut();
                if state.env.now.mono >= deadline {
                    return Ok(false);
                }
                let (applied, resolver) = state.env.spawner.completion();
                state.feed.waiting.retain(|waiter| !waiter.is_abandoned());
                state.feed.waiting.push(resolver);
                (
                    applied,
                    state
                        .env
                        .sleep_until(deadline.min(state.env.now.mono + INTERRUPT_POLL_INTERVAL)),
                )
            };
            wait::with_timeout(applied, timer).await;
        }
        Ok(true)
    }

    async fn start(self, ring_index: LogIndex) -> SqlResult<ResponseKind> {
        let term = self.instance.borrow().replicas.leading_term()?;
        let retention = FeedRetention { ring_index, after: Some(Timestamp(0)) };
        let index = {
            let state = &mut *self.instance.borrow_mut();
            change_feed(&state.env, &mut state.replicas, FeedChange::Retain(retention))?
        };
        self.wait_until(None, |shard| shard.applied >= index).await?;
        let (mut earlier, mut has_intents): (Vec<TransactionId>, bool) =
            self.with_shard(|shard| {
                let prepared = shard.ledger.prepared().map(|(id, _)| id);
                (prepared.chain(shard.drafts().keys().copied()).collect(), true)
            })?;
        let have_ended = |shard: &ShardReplica| {
            let is_prepared = |id| shard.ledger.prepared().any(|(prepared, _)| prepared == id);
            earlier.retain(|id| is_prepared(*id) || shard.drafts().contains_key(id));
            has_intents &= shard.store.has_undecided_intents();
            earlier.is_empty() && !has_intents
        };
        self.wait_until(None, have_ended).await?;
        // In another term, the entry may have been replaced.
        if self.instance.borrow().replicas.leading_term()? != term {
            return Err(transaction_lost());
        }
        Ok(self.when_committed(ResponseKind::Done).await)
    }

    /// Returns `response` once everything in the log is committed.
    async fn when_committed(self, response: ResponseKind) -> ResponseKind {
        let index = self.instance.borrow().replicas.last_uncommitted_index();
        respond_when_committed(self.instance, index, response).await
    }

    async fn advance(self, to: Timestamp) -> SqlResult<ResponseKind> {
        if !self.with_shard(|shard| shard.feed.is_recording())? {
            return Err(changes_missing());
        }
        {
            let state = &mut *self.instance.borrow_mut();
            advance_stamp(&state.env, &mut state.replicas, to)?;
        }
        Ok(self.when_committed(ResponseKind::Done).await)
    }

    async fn read(self, after: RecordKey, through: Timestamp) -> SqlResult<ResponseKind> {
        {
            let state = &mut *self.instance.borrow_mut();
            advance_stamp(&state.env, &mut state.replicas, through)?;
        }
        let is_resolved = |shard: &ShardReplica| shard.feed.resolved() >= through;
        if !self.wait_until(Some(WAIT_MAX), is_resolved).await? {
            basalt_runtime::sometimes!("feed: a reader waits for a prepared transaction");
            return Err(transaction_lost());
        }
        let tables = |shard: &ShardReplica| {
            let tables = shard.feed.tables_from(after.stamp).collect();
            shard.feed.has_records_after(after.stamp).then_some(tables)
        };
        self.read_page((after.encode(), RecordKey::end_of(through).encode()), tables).await
    }

    /// Reads the next values of the segments that `tables` returns, whose keys follow the first of
    /// `range` and do not exceed the second.
    async fn read_page(
        self,
        range: (Vec<u8>, Vec<u8>),
        tables: impl Fn(&ShardReplica) -> Option<Vec<TableId>>,
    ) -> SqlResult<ResponseKind> {
        let read = |shard: &ShardReplica| {
            let mut page = PageScan::at(Timestamp::MAX);
            for table in tables(shard).ok_or_else(changes_missing)? {
                let end = Bound::Included(range.1.as_slice());
                if !page.scan(&shard.store, table, BucketId::GLOBAL, &range.0, end)? {
                    return Ok((page, false));
                }
            }
            Ok((page, true))
        };
        let (page, is_last) = self.with_blocks(read).await?;
        let value = |write: RowWrite| {
            RecordKey::decode(&write.key).zip(write.row.map(basalt_types::RowBytes::into_bytes))
        };
        let values = page.rows.into_iter().filter_map(value).collect();
        Ok(ResponseKind::FeedPage(FeedPage { values, is_last }))
    }

    /// Repeats `read` until it has made progress, and loads the blocks that it needs in between.
    async fn with_blocks<T>(
        self,
        read: impl Fn(&ShardReplica) -> SqlResult<(PageScan, T)>,
    ) -> SqlResult<(PageScan, T)> {
        read_page(self.instance, || self.with_shard(&read)?).await
    }

    /// Reads the rows of `table` in `buckets` from `from` on, up to a bucket that is not owned.
    async fn copy(
        self,
        table: TableId,
        version: CatalogVersion,
        from: CopyPosition,
        buckets: &BucketRanges,
    ) -> SqlResult<ResponseKind> {
        let read = |shard: &ShardReplica| scan_copy(shard, table, version, &from, buckets);
        let (PageScan { rows, .. }, next) = self.with_blocks(read).await?;
        // The copy is consistent only once the feed has passed `clock`. A wall clock can be set
        // back and a leader can be replaced, so the feed is sure to reach only a logged stamp.
        let clock = self.with_shard(|shard| shard.clock.last())?;
        {
            let state = &mut *self.instance.borrow_mut();
            advance_stamp(&state.env, &mut state.replicas, clock)?;
        }
        let rows = ResponseKind::CopiedRows(Box::new(CopiedRows { rows, next, clock }));
        Ok(self.when_committed(rows).await)
    }
}

/// Returns the newest rows of `table` in `buckets` from `from` on, and the position at which to
/// continue. The page ends before a bucket that the replica set does not own.
///
/// # Errors
/// `40001` if the table does not have `version`, or if the first bucket is not owned.
pub fn scan_copy(
    shard: &ShardReplica,
    table: TableId,
    version: CatalogVersion,
    from: &CopyPosition,
    buckets: &BucketRanges,
) -> SqlResult<(PageScan, Option<CopyPosition>)> {
    let stored = shard.store.table(table).filter(|stored| stored.version == version);
    let tier = stored.ok_or_else(SqlError::table_changed)?.buckets();
    if !shard.ledger.owns(from.bucket) {
        return Err(SqlError::bucket_not_owned());
    }
    let (mut page, mut after) = (PageScan::at(Timestamp::MAX), from.after.clone());
    for bucket in buckets.of_table(tier, from.bucket) {
        if !shard.ledger.owns(bucket) {
            return Ok((page, Some(CopyPosition { bucket, after })));
        }
        page.last_key = None;
        if !page.scan(&shard.store, table, bucket, &after, Bound::Unbounded)? {
            let after = page.last_key.take().unwrap_or(after);
            return Ok((page, Some(CopyPosition { bucket, after })));
        }
        after.clear();
    }
    Ok((page, None))
}

fn serving_shard<'a>(env: &Env, replicas: &'a mut Replicas) -> SqlResult<&'a mut ShardReplica> {
    let now = env.now;
    replicas.shard.as_mut().filter(|shard| shard.may_serve(now)).ok_or_else(transaction_lost)
}

/// Proposes `change` to this replica set, or fails with `40001` unless this instance leads it.
pub fn change_feed(env: &Env, replicas: &mut Replicas, change: FeedChange) -> SqlResult<LogIndex> {
    let now = env.now;
    serving_shard(env, replicas)?.change_feed(now, change).map_err(|_| transaction_lost())
}

/// Returns the current stamp, and keeps later ones from being lower if the clock is set back. A
/// consumer that waits for the stamp would otherwise wait until the clock has caught up.
fn reveal_stamp(instance: &InstanceHandle) -> Timestamp {
    let state = &mut *instance.borrow_mut();
    let stamp = state.current_stamp();
    if let Some(shard) = &mut state.replicas.shard {
        shard.clock.observe(stamp);
    }
    stamp
}

fn advance_stamp(env: &Env, replicas: &mut Replicas, stamp: Timestamp) -> SqlResult<()> {
    let now = env.now;
    serving_shard(env, replicas)?.advance_stamp(now, stamp).map_err(|_| transaction_lost())
}

/// Prepares the feed for buckets whose previous owner has `clock` and `retention`.
///
/// # Errors
/// `40001` unless this instance is the leader.
pub fn inherit_feed(
    env: &Env,
    replicas: &mut Replicas,
    clock: Timestamp,
    retention: Option<FeedRetention>,
) -> SqlResult<()> {
    if let Some(retention) = retention {
        change_feed(env, replicas, FeedChange::Retain(retention))?;
    }
    // Reads of the past need this order of the stamps even without a feed.
    advance_stamp(env, replicas, clock)
}
