//! Foreign keys that are judged when a transaction commits, where rows lie in several replica sets.
//!
//! The parent of a row may be anywhere. So the instance that has the client keeps the rows that need one, and looks for
//! their parents as a statement would ([`spread`](super::spread)), as the last one of the transaction. What it has looked
//! at is compared when the transaction commits. Where one replica set has everything, its leader does all that
//! ([`transactions`](crate::shard::transactions)).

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

/// Rows that are judged in one turn.
const ROWS_A_TURN: usize = 1_000;

/// `SET CONSTRAINTS`, as a statement of a transaction; no names stand for `ALL`.
///
/// # Errors
/// `23503` if they are to be judged at once and one does not hold; `42704` and `42809` for other names.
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

/// Whether the rows have a parent by now that a transaction has left without one. They are not forgotten: it may go back to
/// a savepoint.
///
/// # Errors
/// `23503`; those of reading.
pub async fn check(me: &Shared, transaction: &Transaction, interrupt: &Interrupt) -> SqlResult<()> {
    check_some(me, transaction, &[], interrupt).await
}

/// As [`check`], of the foreign keys with these names, or of all where there are none.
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
    basalt_runtime::sometimes!(
        "transaction: deferred foreign keys are judged over several replica sets"
    );
    let deadline = me.borrow().patience_ends();
    let waiter = Waiter { pid: 0, timeout_ms: None };
    let asking = Asking { me, transaction, waiter, interrupt };
    transaction.begin_statement();
    loop {
        transaction.next_attempt();
        match asking.judge(&orphans).await {
            // A bucket is on its way, or a parent came or went.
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
    /// Judges all of these rows by what was gathered; gives the first error.
    fn judge(&self, gathered: &Gathered, orphans: &[Orphan]) -> SqlResult<()> {
        let Some(ring) = &self.ring else { return Err(starting()) };
        let around = StoreReader::new(None, &ring.state, UserId(0), &[], Timestamp::MAX);
        let reader = SpreadReader { around, gathered };
        let memory = Memory::new(self.config.limits.statement_memory, &self.workbench.memory);
        self.with_reader(&reader, &memory, &Slice::endless(), |context| {
            // Each notes what it is missing, so that all of that is asked for at once.
            let judged: Vec<SqlResult<()>> = orphans.iter().map(|row| row.check(context)).collect();
            judged.into_iter().collect()
        })
    }
}
