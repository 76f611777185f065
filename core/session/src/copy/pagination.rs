//! `COPY TO` of a large table, in pages of whole buckets.
//!
//! Each page is a query for the rows of some buckets, and all pages are read in one transaction.
//! The session holds only one page at a time, regardless of the table's size and where its rows are
//! stored. The number of buckets per page adapts to their size. Only a single bucket that exceeds a
//! page, such as that of a large global table, needs a temporary file.

use std::sync::Arc;

use basalt_base::{BucketId, SqlResult, SqlState, TierBuckets};
use basalt_plan::Prepared;
use basalt_plan::copy::CopyOut;

use super::output::CopyWriter;
use crate::cursors::WireFormat;
use crate::engine::Engine;
use crate::follower_reads::ReadPreference;
use crate::message_loop::Session;
use crate::statement_snapshot::SnapshotExtent;

/// The maximum size of a page of several buckets. Pages aim for a quarter of it.
const PAGE_BYTES: usize = 16 << 20;
/// The number of buckets in the first page.
const FIRST_PAGE_BUCKETS: usize = 16;

impl<E: Engine> Session<E> {
    /// Returns the query of `copy` if its table can be read in pages.
    pub(super) async fn plan_pages(&mut self, copy: &CopyOut) -> Option<Arc<Prepared>> {
        // Only leaders can run a page, because it has no SQL text.
        let transaction = self.context.transaction.as_ref();
        let uses_followers = self.settings.borrow().read_preference() != ReadPreference::Leader
            || transaction.is_some_and(|own| own.followers.borrow().has_read);
        if copy.buckets.is_empty() || uses_followers {
            return None;
        }
        let query = self.plan(&copy.query, &[]).await.ok()?;
        query.with_buckets(&[]).map(|_| query)
    }

    /// Sends the result of `query`, from [`Session::plan_pages`], for all `buckets`. Returns the
    /// number of rows sent.
    pub(super) async fn copy_pages(
        &mut self,
        query: &Prepared,
        buckets: TierBuckets,
        output: &CopyWriter<'_>,
        wire: WireFormat,
    ) -> SqlResult<u64> {
        self.begin_implicit();
        // At READ COMMITTED, each page would otherwise get a snapshot of its own.
        let is_read_committed = self.settings.borrow().is_read_committed();
        let transaction = self.context.transaction.clone().filter(|_| is_read_committed);
        let shared = transaction.map(|transaction| {
            transaction.enter_statement(true);
            let snapshot = transaction.new_snapshot(SnapshotExtent::GlobalWanted);
            transaction.enter_snapshot(&snapshot);
            (transaction, snapshot)
        });
        let sent = self.send_pages(query, buckets, output, wire).await;
        if let Some((transaction, mut snapshot)) = shared {
            transaction.leave_snapshot(&mut snapshot);
            transaction.release_snapshot(snapshot);
            // This notifies the participants, which then release the snapshot.
            self.roll_back_statement();
            self.engine.rollback_to_savepoint(&transaction);
        }
        sent
    }

    async fn send_pages(
        &mut self,
        query: &Prepared,
        buckets: TierBuckets,
        output: &CopyWriter<'_>,
        wire: WireFormat,
    ) -> SqlResult<u64> {
        // In this order, each page spans the replica sets. The first one therefore takes a global
        // snapshot if there are several.
        let mut buckets: Vec<BucketId> = buckets.ids().collect();
        buckets.sort_by_key(|bucket| bucket.0.reverse_bits());
        let (mut left, mut width, mut sent) = (&buckets[..], FIRST_PAGE_BUCKETS, 0);
        while !left.is_empty() {
            let (listed, rest) = left.split_at(width.min(left.len()));
            let page = Arc::new(query.with_buckets(listed).expect("the query scans one table"));
            self.check_may_run(&page)?;
            let limit = if width > 1 { self.page_bytes() } else { usize::MAX };
            let rows = match self.materialize(&page, &[], wire, limit).await {
                Err(error) if error.state == SqlState::ProgramLimitExceeded && width > 1 => {
                    self.roll_back_statement();
                    width = (width / 4).max(1);
                    continue;
                }
                rows => rows?,
            };
            let fitting = listed.len() * (self.page_bytes() / 4) / rows.bytes().max(1);
            (left, width) = (rest, fitting.clamp(1, 4 * listed.len()));
            sent += self.send_copied(rows, output).await?;
            self.yield_if_needed(0).await?;
        }
        Ok(sent)
    }

    pub(super) fn page_bytes(&self) -> usize {
        PAGE_BYTES.min(self.client.sessions.limits.result_bytes)
    }
}
