//! Divides a *span* of the feed, which is a range of stamps, into shares that need no merge.
//!
//! A consumer that applies a whole span in one transaction needs only the last change of each row.
//! Each replica set's changes can then travel separately, unless two of them change the same row.
//! Each leader therefore [surveys](Survey) its changes, and the span ends where that could happen:
//!
//! ```text
//!   replica set A   bucket 7 ── 8 ── 7 ──────────┆── 8 ──
//!   replica set B   ──────── 9 ──────── 9 ───────┆ 7 ────      bucket 7 has moved
//!                   └──────── one span ──────────┘
//! ```
//! Every replica set records the changes of the global tables, so only one share includes them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_base::{
    BucketId, GroupId, LogIndex, SqlError, SqlResult, TableId, Timestamp, wire_struct,
};
use basalt_shard::feed::{ChangePosition, FeedRecord, RecordKey, RowChange, StagedChanges};
use basalt_shard::write_buffer::size_of_write;
use bytes::Bytes;

use super::message::{FeedPage, FeedRequest, decode_value};
use super::position::group_end;
use super::slots::call;
use crate::context::state::InstanceHandle;
use crate::foundations::message::ResponseKind;
use crate::services::wait;

/// The bytes that a change counts for besides its key and its new row.
const CHANGE_OVERHEAD_BYTES: usize = 32;
/// The number of stamps in a [group](super::position).
pub const GROUP_STAMPS: u64 = 8;

/// Consecutive groups of transactions that do not change the catalog, divided by replica set.
#[derive(Debug)]
pub struct Span {
    /// The last stamp, which is the end of a group.
    pub through: Timestamp,
    /// Whether the feed had no later transactions when the span was chosen.
    pub is_current: bool,
    /// The shares that have changes. No two of them change the same row.
    pub shares: Vec<SpanShare>,
}

/// One replica set's changes in a [`Span`].
#[derive(Debug)]
pub struct SpanShare {
    /// The position of the replica set among all that have changes or might have had some.
    pub number: usize,
    pub changes: SpanCursor,
    /// Whether the share includes the changes of the global tables.
    pub has_global: bool,
    /// The tables that it changes, and possibly others.
    pub tables: BTreeSet<TableId>,
}

/// A position in one replica set's changes up to a stamp, from which any instance can read on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanCursor {
    pub group: GroupId,
    pub through: Timestamp,
    /// The key of the last record that has been read.
    after: RecordKey,
    /// The unread staged changes of that record, last first.
    staged: Vec<StagedChanges>,
    /// The last batch of the last item of `staged` that has been read.
    staged_after: (ChangePosition, LogIndex),
}

/// The records after a [`SpanCursor`] that have already been fetched.
#[derive(Debug, Default)]
pub struct UnreadRecords {
    records: VecDeque<(RecordKey, Bytes)>,
    /// Whether no further records follow them.
    is_last: bool,
}

/// A summary of one replica set's changes after a stamp. It may also cover some later changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The end of a group up to which the summary is complete.
    pub through: Timestamp,
    /// The stamp of the first change of each bucket, apart from the global one.
    buckets: BTreeMap<BucketId, Timestamp>,
    /// The stamps at which global tables have changed, in ascending order.
    global: Vec<Timestamp>,
    tables: BTreeSet<TableId>,
}

/// Returns the end of the group before the one that has `stamp`.
pub fn end_before(stamp: Timestamp) -> Timestamp {
    Timestamp(group_end(stamp).0 - GROUP_STAMPS)
}

async fn fetch(
    instance: &InstanceHandle,
    group: GroupId,
    request: FeedRequest,
) -> SqlResult<FeedPage> {
    match call(instance, group, request).await? {
        ResponseKind::FeedPage(page) => Ok(page),
        _ => Err(SqlError::internal("unexpected response type")),
    }
}

impl SpanCursor {
    fn new(group: GroupId, after: Timestamp, through: Timestamp) -> SpanCursor {
        let (after, staged_after) = (RecordKey::end_of(after), Default::default());
        SpanCursor { group, through, after, staged: Vec::new(), staged_after }
    }

    /// Returns whether [`SpanCursor::next_page`] may have further changes.
    pub fn has_more(&self) -> bool {
        self.after < RecordKey::end_of(self.through) && self.staged_after.0.statement < u64::MAX
    }

    /// Returns the next changes with their stamps, except those that their transaction has
    /// superseded. The changes of each row are in order. The result can be empty before the end.
    /// `unread` must be new, or come from the previous call on this cursor.
    ///
    /// # Errors
    /// `55000` if the replica set no longer has the changes, or `57P03` if it has no leader.
    pub async fn next_page(
        &mut self,
        instance: &InstanceHandle,
        unread: &mut UnreadRecords,
    ) -> SqlResult<Vec<(Timestamp, RowChange)>> {
        wait::yield_if_slice_spent(instance).await;
        let mut changes = if let Some(staged) = self.staged.last().copied() {
            let request = FeedRequest::ReadStaged { staged, after: self.staged_after };
            let page = fetch(instance, self.group, request).await?;
            self.take_staged(page)?
        } else {
            if unread.records.is_empty() {
                let request = FeedRequest::Read { after: self.after, through: self.through };
                let FeedPage { values, is_last } = fetch(instance, self.group, request).await?;
                *unread = UnreadRecords { records: values.into(), is_last };
            }
            self.take_records(unread)?
        };
        instance.borrow().env.charge_rows(changes.len());
        changes.retain(|(_, change)| !change.is_superseded);
        Ok(changes)
    }

    /// Returns the changes in the `unread` records, up to the first record with staged changes.
    fn take_records(
        &mut self,
        unread: &mut UnreadRecords,
    ) -> SqlResult<Vec<(Timestamp, RowChange)>> {
        let mut changes = Vec::new();
        while let Some((key, value)) = unread.records.pop_front() {
            let record: FeedRecord = decode_value(value)?;
            changes.extend(record.changes.into_iter().map(|change| (key.stamp, change)));
            self.after = key;
            if !record.staged.is_empty() {
                self.staged.extend(record.staged.into_iter().rev());
                return Ok(changes);
            }
        }
        if unread.is_last {
            self.after = RecordKey::end_of(self.through);
        }
        Ok(changes)
    }

    fn take_staged(&mut self, page: FeedPage) -> SqlResult<Vec<(Timestamp, RowChange)>> {
        let (mut changes, stamp) = (Vec::new(), self.after.stamp);
        for (key, value) in page.values {
            let batch: Vec<RowChange> = decode_value(value)?;
            let position = batch.first().map_or(self.staged_after.0, RowChange::position);
            self.staged_after = (position, key.index);
            changes.extend(batch.into_iter().map(|change| (stamp, change)));
        }
        if page.is_last {
            self.staged.pop();
            self.staged_after = Default::default();
        }
        Ok(changes)
    }
}

impl Survey {
    /// Returns the survey of a replica set that has no changes up to `through`.
    pub fn empty(through: Timestamp) -> Survey {
        Survey { through, ..Survey::default() }
    }

    /// Surveys the changes of `group` that follow `after`, up to `through` or to about `bytes_max`.
    /// Both stamps must be ends of groups. The survey covers at least one group.
    ///
    /// # Errors
    /// As [`SpanCursor::next_page`].
    pub async fn take(
        instance: &InstanceHandle,
        group: GroupId,
        after: Timestamp,
        through: Timestamp,
        bytes_max: u64,
    ) -> SqlResult<Survey> {
        let mut cursor = SpanCursor::new(group, after, through);
        let (mut survey, mut unread, mut bytes) = (Survey::default(), UnreadRecords::default(), 0);
        while cursor.has_more() {
            let is_staged = !cursor.staged.is_empty();
            for (stamp, RowChange { write, .. }) in cursor.next_page(instance, &mut unread).await? {
                if stamp > cursor.through {
                    break;
                }
                survey.tables.insert(write.table);
                if write.bucket != BucketId::GLOBAL {
                    survey.buckets.entry(write.bucket).or_insert(stamp);
                } else if survey.global.last() != Some(&stamp) {
                    survey.global.push(stamp);
                }
                bytes += (size_of_write(&write) + CHANGE_OVERHEAD_BYTES) as u64;
                if bytes >= bytes_max {
                    // Another replica set may end the span earlier, so read a large transaction to
                    // its end only when it is the first in the span.
                    let is_postponed = is_staged && end_before(stamp) > after;
                    let end = if is_postponed { end_before(stamp) } else { group_end(stamp) };
                    cursor.through = cursor.through.min(end);
                }
            }
        }
        Ok(Survey { through: cursor.through, ..survey })
    }
}

/// Returns the last stamp up to which `surveys` are complete, and no bucket has changes in two.
fn end_of_disjoint(surveys: &BTreeMap<GroupId, Survey>, latest: Timestamp) -> Timestamp {
    let mut end = surveys.values().map(|survey| survey.through).fold(latest, Ord::min);
    let mut earliest = BTreeMap::new();
    for (bucket, stamp) in surveys.values().flat_map(|survey| &survey.buckets) {
        if let Some(other) = earliest.insert(*bucket, *stamp) {
            basalt_runtime::sometimes!("feed: a span ends where a bucket has moved");
            earliest.insert(*bucket, other.min(*stamp));
            end = end.min(end_before(other.max(*stamp)));
        }
    }
    end
}

/// Returns the replica set that has all changes of the global tables for the longest time, and the
/// last stamp up to `through` for which it does. It lacks some if it has joined or left meanwhile.
fn global_source(
    surveys: &BTreeMap<GroupId, Survey>,
    through: Timestamp,
) -> (Option<GroupId>, Timestamp) {
    let mut all: Vec<Timestamp> = Vec::new();
    for survey in surveys.values() {
        let known = &survey.global[..survey.global.partition_point(|stamp| *stamp <= through)];
        // Usually all lists are equal.
        if !all.starts_with(known) {
            all.extend(known);
            all.sort();
            all.dedup();
        }
    }
    let matching =
        |survey: &Survey| all.iter().zip(&survey.global).take_while(|(a, b)| a == b).count();
    match surveys.iter().map(|(group, survey)| (matching(survey), *group)).max() {
        Some((count, group)) if count > 0 => {
            (Some(group), all.get(count).map_or(through, |missing| end_before(*missing)))
        }
        _ => (None, through),
    }
}

/// The surveys of all replica sets, and the longest span into whose shares they can be divided.
#[derive(Debug)]
pub struct Division {
    surveys: BTreeMap<GroupId, Survey>,
    global_source: Option<GroupId>,
    /// The end of the span, which the caller may lower to the end of an earlier group. The span is
    /// empty if its first group cannot be divided.
    pub through: Timestamp,
}

impl Division {
    /// Returns the division of `surveys` up to the stamp `latest` at most.
    pub fn of(surveys: BTreeMap<GroupId, Survey>, latest: Timestamp) -> Division {
        let (global_source, through) = global_source(&surveys, end_of_disjoint(&surveys, latest));
        Division { surveys, global_source, through }
    }

    /// Returns the shares that have changes. The surveys must have started after the stamp `after`.
    pub fn into_shares(self, after: Timestamp) -> Vec<SpanShare> {
        let Division { surveys, global_source, through } = self;
        let mut shares = Vec::new();
        for (number, (group, survey)) in surveys.into_iter().enumerate() {
            assert!(through <= survey.through, "a span exceeds the survey of {group:?}");
            let has_global = global_source == Some(group)
                && survey.global.first().is_some_and(|first| *first <= through);
            if has_global || survey.buckets.values().any(|first| *first <= through) {
                let changes = SpanCursor::new(group, after, through);
                shares.push(SpanShare { number, changes, has_global, tables: survey.tables });
            }
        }
        shares
    }
}

wire_struct!(SpanCursor { group, through, after, staged, staged_after });
wire_struct!(Survey { through, buckets, global, tables });
