//! Deferred foreign key checks for data that is distributed over several replica sets.
//!
//! A row's parent may be on any replica set. The coordinator therefore collects the rows with
//! pending checks and looks up their parents like a final distributed statement of the transaction,
//! whose reads are validated at commit. If one replica set owns all data, its leader runs the
//! checks locally instead.

use basalt_base::{SqlError, SqlResult, Timestamp, UserId};
use basalt_exec::{ConstraintName, Memory, Orphan, Slice, When};
use basalt_parser::names::QualifiedName;
use basalt_session::{Interrupt, Transaction};
use basalt_shard::reader::StoreReader;

use crate::errors::starting;
use crate::query::distributed::fetch::Asking;
use crate::query::distributed::row_cache::{Gathered, SpreadReader};
use crate::rpc::message::Waiter;
use crate::state::{Shared, State};
use crate::wait::{self, next_turn};

/// The number of rows that are checked per turn.
const ROWS_A_TURN: usize = 1_000;

/// Executes `SET CONSTRAINTS` in a distributed transaction. An empty `names` means `ALL`.
///
/// # Errors
/// `23503` if a constraint becomes immediate and is violated. `42704` or `42809` for a name that is
/// not a deferrable constraint.
pub async fn set_constraints(
    me: &Shared,
    transaction: &Transaction,
    (names, is_deferred): (&[QualifiedName], bool),
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let names = me.borrow().deferrable(names, is_deferred)?;
    if !is_deferred {
        check_some(me, transaction, &names, interrupt).await?;
    }
    let when = if is_deferred { When::AtCommit } else { When::AtOnce };
    transaction.set_judged(transaction.judged().set(names, when));
    transaction.next_statement();
    Ok(())
}

/// Runs all of the transaction's deferred foreign key checks. They remain pending afterward,
/// because the transaction may roll back to a savepoint.
///
/// # Errors
/// `23503`, or any error from reading the parent rows.
pub async fn check(me: &Shared, transaction: &Transaction, interrupt: &Interrupt) -> SqlResult<()> {
    check_some(me, transaction, &[], interrupt).await
}

/// Like [`check`], but only for the foreign keys in `names`, or for all if it is empty.
async fn check_some(
    me: &Shared,
    transaction: &Transaction,
    names: &[ConstraintName],
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let mut orphans = transaction.orphans();
    orphans.retain(|orphan| names.is_empty() || orphan.is_among(names));
    if orphans.is_empty() {
        return Ok(());
    }
    basalt_runtime::sometimes!("transaction: distributed deferred foreign key check");
    let deadline = me.borrow().patience_ends();
    let waiter = Waiter { pid: 0, timeout_ms: None };
    let asking = Asking { me, transaction, waiter, interrupt };
    transaction.begin_statement();
    loop {
        transaction.next_attempt();
        match asking.judge(&orphans).await {
            // A bucket is migrating, or a parent row was concurrently inserted or deleted.
            Err(error)
                if (error.is_rows_elsewhere() || error.is_statement_outdated())
                    && me.borrow().now.mono < deadline =>
            {
                transaction.restart_statement();
                wait::pause(me).await;
            }
            judged => return judged,
        }
    }
}

impl Asking<'_> {
    async fn judge(&self, orphans: &[Orphan]) -> SqlResult<()> {
        let gathered = Gathered::new(&self.me.borrow());
        for some in orphans.chunks(ROWS_A_TURN) {
            loop {
                self.interrupt.check()?;
                let judged = self.me.borrow().judge(&gathered, some);
                if gathered.is_missing_any() {
                    self.fill(&gathered).await?;
                    continue;
                }
                if gathered.has_missed_some.get() {
                    return Err(SqlError::rows_elsewhere());
                }
                match judged {
                    Ok(()) => break,
                    Err(error) => return Err(self.confirm(&gathered, error).await),
                }
            }
            next_turn(self.me).await;
        }
        Ok(())
    }
}

impl State {
    /// Runs the given checks against the cached rows, and returns the first violation.
    fn judge(&self, gathered: &Gathered, orphans: &[Orphan]) -> SqlResult<()> {
        let Some(ring) = &self.ring else { return Err(starting()) };
        let around = StoreReader::new(None, &ring.state, UserId(0), &[], Timestamp::MAX);
        let reader = SpreadReader { around, gathered };
        let memory = Memory::new(self.config.limits.statement_memory, &self.workbench.memory);
        self.with_reader(&reader, &memory, &Slice::endless(), |context| {
            // Run every check before failing, so that all cache misses are fetched in one round.
            let judged: Vec<SqlResult<()>> = orphans.iter().map(|row| row.check(context)).collect();
            judged.into_iter().collect()
        })
    }
}
