//! The comparison of [global indexes](basalt_types::global_index) with their tables.
//!
//! A row and its entry are usually on different replica sets, and one snapshot of both tables would
//! retain old row versions for the whole run. Each page of either table is therefore read alone,
//! and its counterparts are looked up. A concurrent write can make them disagree, so such rows are
//! read again in a transaction whose reads are validated. Only a disagreement there is damage.

use std::time::Duration;

use basalt_base::{BucketId, GroupId, SqlError, SqlResult, SqlState};
use basalt_exec::ExecContext;
use basalt_exec::global_index::{IndexTable, Side};
use basalt_plan::TableAccess;
use basalt_session::{Interrupt, Transaction};

use crate::context::state::InstanceHandle;
use crate::foundations::message::{LookupResult, WaitingSession};
use crate::services::wait;
use crate::statements::ddl::backfill::read_page;
use crate::statements::ddl::validation::read_separately;
use crate::statements::query::distributed::fetch::RemoteExecutor;
use crate::statements::query::distributed::row_cache::RemoteRowCache;
use crate::transactions::txn::commit::coordinator::validate_participants;
use crate::transactions::txn::locks::table_owners::Owners;

/// The number of attempts to compare one page, and the pause between them.
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The number of rows whose counterparts are looked up in one turn.
const ROWS_PER_TURN: usize = 256;
/// The number of rows after which a scrub pauses.
pub(super) const ROWS_PER_PAUSE: usize = 20_000;

/// A bucket, and a key in it.
type Location = (BucketId, Vec<u8>);

/// The comparison of one replica set's table rows, or its index entries, with their counterparts.
pub struct IndexComparison<'a> {
    pub instance: &'a InstanceHandle,
    pub group: GroupId,
    pub index: IndexTable<'a>,
    pub side: Side,
}

impl IndexComparison<'_> {
    /// Returns the bucket of the first row that disagrees with the other side, or `None` if all
    /// agree. Sleeps for `pause` after every `ROWS_PER_PAUSE` rows.
    ///
    /// # Errors
    /// The last error of a page that could not be compared.
    pub async fn run(&self, pause: Duration) -> SqlResult<Option<BucketId>> {
        let (mut after, mut failures, mut rows) = (None, 0, 0);
        loop {
            let page = match self.compare_page(after.clone()).await {
                Ok((_, Some(bucket))) => return Ok(Some(bucket)),
                Ok((page, None)) => page,
                Err(error) if failures + 1 == ATTEMPTS || is_unavailable(&error) => {
                    return Err(error);
                }
                Err(_) => {
                    failures += 1;
                    wait::pause_for(self.instance, RETRY_DELAY).await;
                    continue;
                }
            };
            if page.done {
                return Ok(None);
            }
            (after, failures, rows) = (page.after, 0, rows + page.rows.len());
            if rows >= ROWS_PER_PAUSE && !pause.is_zero() {
                rows = 0;
                wait::pause_for(self.instance, pause).await;
            }
        }
    }

    /// Returns the page that follows the position `after`, and the bucket of its first damaged row.
    async fn compare_page(
        &self,
        after: Option<Location>,
    ) -> SqlResult<(LookupResult, Option<BucketId>)> {
        let IndexComparison { instance, group, index, side } = *self;
        let page = read_separately(instance, async |transaction| {
            transaction.next_attempt();
            let owners = Owners { instance, transaction, interrupt: &Interrupt::default() };
            read_page(owners, group, index.table_of(side), after).await
        });
        let page = page.await?;
        for rows in page.rows.chunks(ROWS_PER_TURN) {
            wait::next_turn(instance).await;
            let compare = |context: &ExecContext<'_>| index.find_unmatched(side, rows, context);
            let suspects =
                read_separately(instance, async |own| self.read(own, compare).await).await?;
            for location in suspects {
                if self.is_damaged(&location).await? {
                    return Ok((page, Some(location.0)));
                }
            }
        }
        wait::next_turn(instance).await;
        Ok((page, None))
    }

    /// Returns whether, at one instant, there is a row at `location` that lacks its counterpart.
    async fn is_damaged(&self, (bucket, key): &Location) -> SqlResult<bool> {
        basalt_runtime::sometimes!("verify: a row of a global index is compared again");
        let IndexComparison { instance, index, side, .. } = *self;
        let compare = |context: &ExecContext<'_>| {
            let row = context.reader.get(index.table_of(side), *bucket, key)?;
            index.find_unmatched(side, row.as_slice(), context)
        };
        let is_damaged = read_separately(instance, async |transaction| {
            if self.read(transaction, compare).await?.is_empty() {
                return Ok(false);
            }
            validate_participants(instance, transaction, &Interrupt::default()).await?;
            // A restore fills the two tables independently.
            let state = instance.borrow();
            if let Some(ring) = &state.replicas.ring {
                ring.state.slots.check_not_restoring()?;
                return Ok(!ring.state.catalog.databases.is_restoring(index.table_of(side).id));
            }
            Ok(true)
        });
        is_damaged.await
    }

    /// Runs `body` with a reader of all replica sets, as the only statement of `transaction`.
    async fn read(
        &self,
        transaction: &Transaction,
        body: impl FnOnce(&ExecContext<'_>) -> SqlResult<Vec<Location>>,
    ) -> SqlResult<Vec<Location>> {
        let (instance, waiter) = (self.instance, WaitingSession::new(0, None));
        let (access, interrupt) = (&TableAccess::default(), &Interrupt::default());
        let executor = RemoteExecutor { instance, transaction, access, waiter, interrupt };
        transaction.begin_statement();
        transaction.next_attempt();
        let cache = RemoteRowCache::new(&instance.borrow(), transaction);
        executor.run_internal(&cache, body).await?
    }
}

/// Returns whether `error` means that a replica or a leader cannot serve this verification.
pub(super) fn is_unavailable(error: &SqlError) -> bool {
    error.state == SqlState::CannotConnectNow
}
