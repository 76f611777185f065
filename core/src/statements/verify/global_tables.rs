//! The comparison of the copies of a global table on two replica sets.
//!
//! The copies have different logs, so they share no position at which to hash them. A transaction
//! reads the same page of both instead. A concurrent write can make the pages differ, so a
//! difference is damage only if the transaction's reads are still valid afterward.

use std::time::Duration;

use basalt_base::{BucketId, GroupId, SqlResult, TableId};
use basalt_exec::key_encoding;
use basalt_plan::layout_of;
use basalt_session::Interrupt;
use basalt_types::RowRef;
use basalt_types::schema::TableDef;

use super::global_indexes::{ROWS_PER_PAUSE, is_unavailable};
use crate::context::state::InstanceHandle;
use crate::foundations::errors::starting;
use crate::foundations::message::LookupResult;
use crate::services::wait;
use crate::statements::ddl::backfill::read_page;
use crate::statements::ddl::validation::read_separately;
use crate::transactions::txn::commit::coordinator::validate_participants;
use crate::transactions::txn::locks::table_owners::Owners;

/// The number of attempts to compare one page, and the pause between them.
const ATTEMPTS: usize = 20;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The position after which a page begins, or `None` for the first page.
type PageStart = Option<(BucketId, Vec<u8>)>;

/// The result of comparing one page.
enum PageOutcome {
    Different,
    /// The copies are equal to their end, or the table has been dropped.
    Equal,
    EqualUpTo {
        next: PageStart,
        rows: usize,
    },
}

/// Returns whether the replica sets `copies` have the same rows of the global `table`. Sleeps for
/// `pause` after every [`ROWS_PER_PAUSE`] rows.
///
/// # Errors
/// The last error of a page that could not be compared.
pub async fn are_equal(
    instance: &InstanceHandle,
    table: TableId,
    copies: [GroupId; 2],
    pause: Duration,
) -> SqlResult<bool> {
    let (mut start, mut failures, mut unpaused_rows) = (None, 0, 0);
    loop {
        wait::next_turn(instance).await;
        match compare_page(instance, table, copies, &start).await {
            Ok(PageOutcome::Different) => return Ok(false),
            Ok(PageOutcome::Equal) => return Ok(true),
            Ok(PageOutcome::EqualUpTo { next, rows }) => {
                (start, failures, unpaused_rows) = (next, 0, unpaused_rows + rows);
            }
            Err(error) if failures + 1 == ATTEMPTS || is_unavailable(&error) => return Err(error),
            Err(_) => {
                failures += 1;
                wait::pause_for(instance, RETRY_DELAY).await;
            }
        }
        if unpaused_rows >= ROWS_PER_PAUSE && !pause.is_zero() {
            unpaused_rows = 0;
            wait::pause_for(instance, pause).await;
        }
    }
}

async fn compare_page(
    instance: &InstanceHandle,
    table: TableId,
    copies: [GroupId; 2],
    start: &PageStart,
) -> SqlResult<PageOutcome> {
    let table = {
        let state = instance.borrow();
        let ring = state.replicas.ring.as_ref().ok_or_else(starting)?;
        ring.state.catalog.databases.table(table).cloned()
    };
    let Some(table) = table.filter(|table| table.is_global()) else {
        return Ok(PageOutcome::Equal);
    };
    let outcome = read_separately(instance, async |transaction| {
        transaction.begin_statement();
        transaction.next_attempt();
        let owners = Owners { instance, transaction, interrupt: &Interrupt::default() };
        let read = |copy| read_page(owners, copy, &table, start.clone());
        let pages = wait::join(copies.into_iter().map(read)).await;
        let pages: Vec<LookupResult> = pages.into_iter().collect::<SqlResult<_>>()?;
        instance.borrow().env.charge_rows(pages[0].rows.len());
        let outcome = compare(&table, &pages[0], &pages[1])?;
        if matches!(outcome, PageOutcome::Different) {
            validate_participants(instance, transaction, owners.interrupt).await?;
        }
        Ok(outcome)
    });
    outcome.await
}

/// Compares two pages of `table` that have the same start, as far as both reach.
fn compare(table: &TableDef, one: &LookupResult, other: &LookupResult) -> SqlResult<PageOutcome> {
    let ends_first = (one.done, &one.after) <= (other.done, &other.after);
    let (short, long) = if ends_first { (one, other) } else { (other, one) };
    let Some(rest) = long.rows.strip_prefix(&short.rows[..]) else {
        return Ok(PageOutcome::Different);
    };
    if short.done {
        return Ok(if rest.is_empty() { PageOutcome::Equal } else { PageOutcome::Different });
    }
    // A page can end after its last row, at a key that is deleted.
    if let Some((row, (_, end))) = rest.first().zip(short.after.as_ref()) {
        let values = RowRef::new(&layout_of(table), row)?.datums()?;
        if key_encoding::primary_key(table, &values)? <= *end {
            return Ok(PageOutcome::Different);
        }
    }
    Ok(PageOutcome::EqualUpTo { next: short.after.clone(), rows: short.rows.len() })
}
