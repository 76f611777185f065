//! The sequence functions (`nextval`, `setval`, `currval` and `lastval`). The counters themselves
//! are kept in [`Sequences`].

use std::cell::{Cell, RefCell};

use basalt_base::{LogIndex, SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::catalog::Access;
use basalt_cluster::RingState;
use basalt_expr::CatalogFunctions;
use basalt_expr::function::{self, Function};
use basalt_session::SessionContext;
use basalt_shard::ShardReplica;
use basalt_shard::sequences::{SequenceRef, Sequences, row_location};
use basalt_types::Datum;
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableDef;
use basalt_types::sequence::SequenceValue;

use super::async_calls::AsyncCallState;

/// A function resolver that implements the sequence functions for one statement and delegates all
/// others.
pub struct SequenceFunctions<'a> {
    pub ring: &'a RingState,
    pub shard: Option<&'a ShardReplica>,
    pub sequences: &'a RefCell<Sequences>,
    pub context: &'a SessionContext,
    pub async_calls: &'a AsyncCallState,
    pub fallback: &'a dyn CatalogFunctions,
    /// The highest log index that must commit before the returned values are durable.
    pub observed: Cell<LogIndex>,
}

impl CatalogFunctions for SequenceFunctions<'_> {
    fn call(&self, function: &'static Function, args: &[Datum]) -> SqlResult<Datum> {
        let number = match (function.name, args) {
            ("nextval" | "currval" | "setval", [name @ Datum::Text(_), others @ ..]) => {
                let oid = self.oid_of(name)?;
                return self.call(function, &[&[oid], others].concat());
            }
            ("nextval", [Datum::Oid(oid)]) => self.next(*oid, SequenceOperation::Next),
            ("nextval_internal", [Datum::Oid(oid)]) => {
                self.next(*oid, SequenceOperation::NextOfIdentity)
            }
            ("setval", [Datum::Oid(oid), Datum::Int8(value)]) => self.set(*oid, *value, true),
            ("setval", [Datum::Oid(oid), Datum::Int8(value), Datum::Bool(is_called)]) => {
                self.set(*oid, *value, *is_called)
            }
            ("currval", [Datum::Oid(oid)]) => self.current(*oid),
            ("lastval", []) => self.last(),
            _ => return self.fallback.call(function, args),
        };
        number.map(Datum::Int8)
    }
}

impl SequenceFunctions<'_> {
    /// Returns the OID of the relation `name`, as `name::regclass` does.
    fn oid_of(&self, name: &Datum) -> SqlResult<Datum> {
        let Some(regclassin) = function::named("regclassin").next() else {
            return Err(SqlError::internal("there is no regclassin()"));
        };
        match self.fallback.call(regclassin, std::slice::from_ref(name))? {
            Datum::Object { oid, .. } => Ok(Datum::Oid(oid)),
            other => Ok(other),
        }
    }

    /// Returns the sequence `oid`, after checking that the user has the privileges for `operation`.
    fn sequence(&self, oid: u32, operation: SequenceOperation) -> SqlResult<&TableDef> {
        let catalog = &self.ring.catalog;
        let Some(table) = catalog.by_id(TableId(oid)) else {
            let message = format!("could not open relation with OID {oid}");
            return Err(SqlError::new(SqlState::UndefinedTable, message));
        };
        if table.sequence().is_none() {
            let message = format!("\"{}\" is not a sequence", table.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let any = match operation {
            SequenceOperation::NextOfIdentity => return Ok(table),
            SequenceOperation::Next => Privileges::USAGE | Privileges::UPDATE,
            SequenceOperation::Read => Privileges::USAGE | Privileges::SELECT,
            SequenceOperation::Set => Privileges::UPDATE,
        };
        catalog.check(self.context.user, Access::Relation(table, any))?;
        Ok(table)
    }

    /// Implements `lastval`, which needs the same privileges as `currval`.
    fn last(&self) -> SqlResult<i64> {
        let sequences = self.context.sequences.borrow();
        if let Some(table) = sequences.last_sequence().and_then(|id| self.ring.catalog.by_id(id)) {
            self.sequence(table.id.0, SequenceOperation::Read)?;
        }
        sequences.last_value()
    }

    /// Returns the local shard's definition of a sequence. Fails with a retryable error if the
    /// shard does not own the sequence or has a different version of it.
    fn local_sequence(&self, table: &TableDef) -> SqlResult<SequenceRef<'_>> {
        let shard = self
            .shard
            .ok_or_else(|| SqlError::internal("no local store is available to this statement"))?;
        let (bucket, _) = row_location(table, self.ring.bucket_count(table))?;
        if !shard.ledger.owns(bucket) {
            return Err(SqlError::bucket_not_owned());
        }
        let known = shard.store.table(table.id).filter(|known| known.version == table.version);
        let Some((known, def)) = known.and_then(|known| Some((known, known.sequence()?))) else {
            return Err(SqlError::table_changed().with_table(&table.schema, &table.name));
        };
        Ok(SequenceRef { shard, table: known, def, buckets: self.ring.bucket_count(known) })
    }

    fn check_may_write(&self, function: &str) -> SqlResult<()> {
        if !self.context.settings.borrow().read_only() {
            return Ok(());
        }
        let message = format!("cannot execute {function}() in a read-only transaction");
        Err(SqlError::new(SqlState::ReadOnlySqlTransaction, message))
    }

    fn next(&self, oid: u32, operation: SequenceOperation) -> SqlResult<i64> {
        self.check_may_write("nextval")?;
        let table = self.sequence(oid, operation)?;
        if let Some(value) = self.async_calls.next_sequence_value(table.id) {
            self.context.sequences.borrow_mut().record_nextval(table.id, value);
            return Ok(value);
        }
        let (value, logged) = self.sequences.borrow_mut().next(self.local_sequence(table)?)?;
        self.observed.set(self.observed.get().max(logged));
        self.context.sequences.borrow_mut().record_nextval(table.id, value);
        Ok(value)
    }

    fn set(&self, oid: u32, value: i64, is_called: bool) -> SqlResult<i64> {
        self.check_may_write("setval")?;
        let table = self.sequence(oid, SequenceOperation::Set)?;
        let at = SequenceValue { last: value, is_called };
        if self.async_calls.is_distributed() {
            self.async_calls.set_sequence(table.id, at)?;
        } else {
            let local = self.local_sequence(table)?;
            local.def.check_value(&table.name, value)?;
            self.sequences.borrow_mut().set(local, at)?;
        }
        if is_called {
            self.context.sequences.borrow_mut().set(table.id, value);
        }
        Ok(value)
    }

    fn current(&self, oid: u32) -> SqlResult<i64> {
        let table = self.sequence(oid, SequenceOperation::Read)?;
        self.context.sequences.borrow().current_value(table.id).ok_or_else(|| {
            let name = &table.name;
            let message =
                format!("currval of sequence \"{name}\" is not yet defined in this session");
            SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        })
    }
}

/// An operation on a sequence, which determines the required privileges.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SequenceOperation {
    Next,
    /// `nextval` for an identity column, which requires no privilege beyond inserting into the
    /// table.
    NextOfIdentity,
    Set,
    Read,
}
