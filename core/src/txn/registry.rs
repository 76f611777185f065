//! The transactions that this instance keeps as the leader of their rows: what of them concerns more than the rows.
//!
//! [`shard::transactions`](crate::shard::transactions) is what they are.

use std::cell::RefCell;

use basalt_base::{
    LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp, TransactionId, TransactionProgress,
};
use basalt_exec::{ConstraintName, Memory, When};
use basalt_parser::names::QualifiedName;
use basalt_runtime::WorkKind;
use basalt_shard::ShardMember;
use basalt_shard::reader::{Coverage, Own};
use basalt_shard::transactions::{Transactions, lost};
use basalt_sysviews::pg_catalog::shown_indexes;
use basalt_types::schema::{Deferral, TableRef};

use crate::state::State;

/// Of the limit, from here on memory is short.
const SHORT_PERCENT: u64 = 75;

impl State {
    /// The transactions kept here, with the rows that they are about.
    ///
    /// # Errors
    /// `40001`: there are no rows here.
    pub fn kept_transactions(&mut self) -> SqlResult<(&mut Transactions, &mut ShardMember)> {
        let shard = self.shard.as_mut().ok_or_else(lost)?;
        Ok((&mut self.transactions, shard))
    }

    /// Lets a statement begin as part of its transaction; gives the moment that it reads as of.
    ///
    /// # Errors
    /// `40001`: the transaction cannot go on.
    pub fn begin_statement(
        &mut self,
        progress: TransactionProgress,
        tables: impl Iterator<Item = TableId>,
    ) -> SqlResult<Timestamp> {
        let shard = self.shard.as_mut().ok_or_else(lost)?;
        let memory = || Memory::new(self.config.limits.statement_memory, &self.workbench.memory);
        let before = shard.store.work().units(WorkKind::Validate);
        let at =
            self.transactions.begin_statement(shard, progress, tables, (self.now.mono, memory));
        // A refresh looks at all writes since the snapshot. Those who have waited for one large commit take turns at that.
        let compared = shard.store.work().units(WorkKind::Validate) - before;
        self.slices.looked_at.update(|rows| rows.saturating_add(compared as usize));
        at
    }

    /// Fixes what a transaction reads here to this moment.
    ///
    /// # Errors
    /// As [`State::begin_statement`].
    pub fn fix_snapshot(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        let shard = self.shard.as_mut().ok_or_else(lost)?;
        let memory = || Memory::new(self.config.limits.statement_memory, &self.workbench.memory);
        self.transactions.fix_snapshot(shard, progress, (self.now.mono, memory))
    }

    /// Whether a transaction may still write: nothing it has read was written to since.
    pub fn may_write(&mut self, id: TransactionId) -> bool {
        let kept = self.kept_transactions();
        kept.is_ok_and(|(transactions, shard)| transactions.may_write(shard, id))
    }

    /// Gives up the transactions that cannot come to an end, those of a lead that was lost and of instances that
    /// are offline, and those that keep too much for others.
    pub fn forget_transactions(&mut self) {
        self.transactions.drop_old_pins(self.now.mono);
        if self.transactions.count() == 0 {
            return;
        }
        self.transactions.keep_term(self.shard.as_ref().and_then(ShardMember::leading));
        let is_short = self.memory_use().held > self.config.limits.memory / 100 * SHORT_PERCENT;
        if let Some(shard) = &self.shard {
            self.transactions.give_up_the_last(shard, is_short);
        }
        let me = self.me();
        let Some(ring) = &self.ring else { return };
        let instances = &ring.state.instances;
        self.transactions.close_if(|id| {
            id.instance != me && !instances.get(&id.instance).is_some_and(|i| i.is_online())
        });
    }

    /// Commits a transaction; its reply waits for the position.
    pub fn commit_transaction(
        &mut self,
        progress: TransactionProgress,
    ) -> (SqlResult<()>, Option<LogIndex>) {
        self.transactions.go_back(progress);
        let done = self.check_orphans(progress.id, &[]);
        let done = done.and_then(|()| self.validate_and_commit(progress));
        self.transactions.close(progress.id);
        match done {
            Ok(index) => (Ok(()), index),
            Err(error) => (Err(error), None),
        }
    }

    fn validate_and_commit(
        &mut self,
        progress: TransactionProgress,
    ) -> SqlResult<Option<LogIndex>> {
        let (transactions, shard) = self.kept_transactions()?;
        if !transactions.has_written(progress.id) {
            // What it has read was so at one moment.
            return transactions.check_whole(shard, progress).map(|()| None);
        }
        let writes = transactions.validate(shard, progress)?.writes_behind(None, usize::MAX);
        let writes = shard.that_matter(writes);
        if writes.is_empty() {
            return Ok(None);
        }
        shard.check_writes(&writes, progress.id)?;
        basalt_runtime::sometimes!("transaction: several statements commit");
        self.commit(&writes).map(Some)
    }

    /// `SET CONSTRAINTS`, as a statement of a transaction; no names stand for `ALL`.
    ///
    /// # Errors
    /// `23503` if they are to be judged at once and one does not hold; `42704` and `42809` for a name that is not that of a
    /// deferrable foreign key.
    pub fn set_constraints(
        &mut self,
        progress: TransactionProgress,
        names: &[QualifiedName],
        is_deferred: bool,
    ) -> SqlResult<()> {
        let names = self.deferrable(names, is_deferred)?;
        if !is_deferred {
            self.check_orphans(progress.id, &names)?;
        }
        let when = if is_deferred { When::AtCommit } else { When::AtOnce };
        let judged = self.transactions.judged(progress.id).set(names, when);
        self.transactions.judge(progress, judged)
    }

    /// The constraints with these names.
    ///
    /// # Errors
    /// `42704` and `42809` for a name that is not that of a deferrable constraint, `0A000` for that of a key which is
    /// to wait for the end of the transaction.
    pub fn deferrable(
        &self,
        names: &[QualifiedName],
        is_deferred: bool,
    ) -> SqlResult<Vec<ConstraintName>> {
        let named = |name: &QualifiedName| {
            self.check_deferrable(name, is_deferred)?;
            Ok(ConstraintName { schema: name.schema.clone(), name: name.name.clone() })
        };
        names.iter().map(named).collect()
    }

    fn check_deferrable(&self, name: &QualifiedName, is_deferred: bool) -> SqlResult<()> {
        let Some(ring) = &self.ring else { return Err(lost()) };
        let of = ConstraintName { schema: name.schema.clone(), name: name.name.clone() };
        let tables = || ring.state.catalog.tables.iter();
        let is_it =
            |table: &&TableRef| table.constraint_names().any(|known| of.is_of(table, known));
        if tables().find(is_it).is_none() {
            let message = format!("constraint \"{}\" does not exist", name.display());
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        }
        let is_key = |table: &TableRef| {
            let mut keys = shown_indexes(table).into_iter().filter(|index| index.is_deferrable);
            keys.any(|index| of.is_of(table, index.name))
        };
        if tables().any(is_key) {
            return match is_deferred {
                false => Ok(()),
                true => Err(SqlError::unsupported(format_args!(
                    "to judge the key \"{}\" at the end of a transaction",
                    name.name
                ))),
            };
        }
        let keys = tables().flat_map(|t| t.constraints.foreign_keys.iter().map(move |k| (t, k)));
        let mut keys = keys.filter(|(table, key)| of.is_of(table, &key.name));
        if keys.all(|(_, key)| key.deferral == Deferral::NotDeferrable) {
            let message = format!("constraint \"{}\" is not deferrable", name.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        Ok(())
    }

    /// Whether the rows have a parent by now that a transaction has left without one, by these foreign keys or, if none is
    /// named, by all. They are not forgotten: it may go back to a savepoint.
    pub fn check_orphans(&self, id: TransactionId, names: &[ConstraintName]) -> SqlResult<()> {
        let orphans = self.transactions.orphans_of(id);
        let Some(writes) = self.transactions.writes_of(id).filter(|_| !orphans.is_empty()) else {
            return Ok(());
        };
        basalt_runtime::sometimes!("transaction: deferred foreign keys are judged");
        let reads = RefCell::default();
        let own = Own { writes, reads: &reads, locking: None };
        self.with_rows(Some(own), Coverage::Owned, |context| {
            let orphans = orphans.iter().map(|(_, orphan)| orphan);
            let mut judged = orphans.filter(|o| names.is_empty() || o.is_among(names));
            judged.try_for_each(|orphan| orphan.check(context))
        })
    }
}
