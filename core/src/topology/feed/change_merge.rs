//! Merges the changes that one transaction has made on all replica sets by their
//! [positions](ChangePosition).
//!
//! The changes of a large transaction are staged in that order on each replica set, so the merge
//! holds one page per replica set, whatever the size of the transaction.

use std::collections::VecDeque;

use basalt_base::{GroupId, LogIndex, SqlResult};
use basalt_shard::feed::{ChangePosition, RowChange, StagedChanges};

use super::merge::ReadSlot;
use super::message::{FeedRequest, decode_value};
use crate::context::state::InstanceHandle;
use crate::services::wait;

/// The maximum number of changes that are returned together.
const CHANGES_MAX: usize = 1_000;

/// A change, with the replica set that has recorded it.
pub type RecordedChange = (GroupId, RowChange);

/// The batches of `staged` on `group` that follow the one at `after`.
#[derive(Clone, Copy, Debug)]
struct UnreadBatches {
    group: GroupId,
    staged: StagedChanges,
    after: (ChangePosition, LogIndex),
}

#[derive(Debug)]
struct Source {
    changes: VecDeque<RecordedChange>,
    unread: Option<UnreadBatches>,
}

impl Source {
    fn needs_page(&self) -> bool {
        self.changes.is_empty() && self.unread.is_some()
    }

    fn position(&self) -> Option<ChangePosition> {
        self.changes.front().map(|(_, change)| change.position())
    }

    async fn fetch(&mut self, instance: &InstanceHandle, slot: &ReadSlot) -> SqlResult<()> {
        let Some(UnreadBatches { group, staged, mut after }) = self.unread else { return Ok(()) };
        basalt_runtime::sometimes!("feed: a reader fetches staged changes");
        let page = slot.fetch(instance, group, FeedRequest::ReadStaged { staged, after }).await?;
        let mut changes = VecDeque::new();
        for (key, batch) in page.values {
            let batch = decode_value::<Vec<RowChange>>(batch)?;
            after = (batch.first().map_or(after.0, RowChange::position), key.index);
            changes.extend(batch.into_iter().map(|change| (group, change)));
        }
        self.changes = changes;
        self.unread = (!page.is_last).then_some(UnreadBatches { group, staged, after });
        Ok(())
    }
}

/// The changes of one transaction that have yet to be returned.
#[derive(Debug, Default)]
pub struct ChangeMerge {
    sources: Vec<Source>,
}

impl ChangeMerge {
    /// Returns the merge of the `staged` changes, and of the `inline` ones in their given order.
    pub fn new(
        staged: impl IntoIterator<Item = (GroupId, StagedChanges)>,
        inline: Vec<RecordedChange>,
    ) -> ChangeMerge {
        let source = |(group, staged)| Source {
            changes: VecDeque::new(),
            unread: Some(UnreadBatches { group, staged, after: Default::default() }),
        };
        let inline = Source { changes: inline.into(), unread: None };
        ChangeMerge { sources: staged.into_iter().map(source).chain([inline]).collect() }
    }

    /// Removes and returns the next changes of the statements before `end`, or none if they have
    /// all been returned. The call can be canceled, and repeated after an error.
    ///
    /// # Errors
    /// As [`ReadSlot::fetch`].
    pub async fn next(
        &mut self,
        instance: &InstanceHandle,
        slot: &ReadSlot,
        end: u64,
    ) -> SqlResult<Vec<RecordedChange>> {
        while self.sources.iter().any(Source::needs_page) {
            let needy = self.sources.iter_mut().filter(|source| source.needs_page());
            let fetched = wait::join(needy.map(|source| source.fetch(instance, slot))).await;
            fetched.into_iter().collect::<SqlResult<()>>()?;
        }
        let mut changes = Vec::new();
        // Of equal positions, those of the first source come first. The halves of an update that
        // stays on one replica set are therefore adjacent.
        while changes.len() < CHANGES_MAX
            && let Some((position, source)) = (self.sources.iter_mut())
                .filter_map(|source| Some((source.position()?, source)))
                .min_by_key(|(position, _)| *position)
            && position.statement < end
        {
            changes.extend(source.changes.pop_front());
            if source.needs_page() {
                break;
            }
        }
        Ok(changes)
    }
}
