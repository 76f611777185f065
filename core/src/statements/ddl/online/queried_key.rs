//! Checks a foreign key, a deferrable key or an exclusion constraint, while writers continue.
//!
//! One query scans the tables for *violators*. They may be innocent, because a copy lags behind the
//! tables that are not rewritten. Each later round queries only the rows that can have changed
//! their status:
//!
//! - the violators of the previous round;
//! - the rows that have been written since;
//! - the rows that reference a key that has been removed since. A query sees the newest rows of a
//!   parent that is not rewritten, so this includes keys that came and went between two rounds.
//!
//! The last write that concerns a row is thus followed by a query for it. The violators that remain
//! while writers are locked out are therefore exactly the rows that violate the constraint.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::descendants;
use basalt_exec::constraints::constraint_queries::{Constraint, ConstraintKind, RowScope};
use basalt_exec::key_encoding::primary_key_by;
use basalt_plan::layout_of;
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};
use basalt_types::{Datum, RowRef, SqlType};

use super::participants::Participants;

/// The number of rows that a query returns. If there are more, the scan is repeated.
const VIOLATORS_MAX: usize = 100_000;
/// The number of keys in one query.
const QUERY_KEYS: usize = 64;

/// The table of a constraint, and its OID.
pub type KeyId = (TableId, u32);

/// Returns the ID of `constraint`, or `None` if queries cannot follow it.
pub fn key_id(constraint: &Constraint) -> Option<KeyId> {
    let oid = match &constraint.kind {
        ConstraintKind::ForeignKey { key, .. } => key.id.0,
        ConstraintKind::Unique(index) | ConstraintKind::Exclusion(index)
            if index.exclusion.is_some() && !index.nulls_not_distinct =>
        {
            index.id.0
        }
        _ => return None,
    };
    Some((constraint.table.id, oid))
}

/// The check of one constraint.
pub struct QueriedKey {
    pub constraint: Constraint,
    /// The tables that store the parent rows of a foreign key, each with its referenced columns.
    parents: Vec<(TableRef, Vec<ColumnIndex>)>,
    /// Whether a scan has found all violators among the rows that were written before it.
    is_scanned: bool,
    /// The primary keys of the rows to query in the next round, by their encoding.
    suspects: BTreeMap<Vec<u8>, Vec<Datum>>,
    /// The parent keys that have been removed since the last round.
    removed_parents: Vec<Vec<Datum>>,
    /// The rows that the queries of the last round have returned, by their encoded primary keys.
    violators: BTreeMap<Vec<u8>, Vec<Datum>>,
    /// The number of `violators` that the round before has found too.
    pub lasting_violators: usize,
}

impl QueriedKey {
    /// Plans the check of `constraint`, which is in `catalog`.
    pub fn new(catalog: &Catalog, constraint: Constraint) -> QueriedKey {
        let mut parents = Vec::new();
        if let ConstraintKind::ForeignKey { key, parent } = &constraint.kind {
            let partitions = descendants(parent, &|id| catalog.databases.table(id).cloned());
            let tables = partitions.into_iter().chain([parent.clone()]);
            for table in tables.filter(|table| !table.is_partitioned()) {
                let own_column = |at: &ColumnIndex| {
                    let name = &parent.columns[usize::from(*at)].name;
                    table.column(name).expect("a partition has the columns of its ancestors")
                };
                let columns = key.referenced.iter().map(own_column).collect();
                parents.push((table, columns));
            }
        }
        let (suspects, removed_parents, violators) = Default::default();
        let (is_scanned, lasting_violators) = (false, 0);
        QueriedKey {
            constraint,
            parents,
            is_scanned,
            suspects,
            removed_parents,
            violators,
            lasting_violators,
        }
    }

    /// Returns the tables whose writes must be [observed](QueriedKey::observe).
    pub fn tables(&self) -> impl Iterator<Item = &TableRef> {
        self.parents.iter().map(|(table, _)| table).chain([&self.constraint.table])
    }

    /// Returns the columns of `table` that the constraint references, or none unless it is a parent.
    pub fn referenced_columns(&self, table: TableId) -> &[ColumnIndex] {
        let parent = self.parents.iter().find(|(parent, _)| parent.id == table);
        parent.map(|(_, columns)| columns.as_slice()).unwrap_or_default()
    }

    /// Records that `new_rows` have replaced `old_rows` in `table`. All are encoded under that
    /// definition.
    pub fn observe(
        &mut self,
        table: &TableDef,
        old_rows: &[&[u8]],
        new_rows: &[&[u8]],
    ) -> SqlResult<()> {
        if !self.is_scanned {
            return Ok(());
        }
        let layout = layout_of(table);
        if table.id == self.constraint.table.id {
            // An old row counts, because a duplicate may be stored under its key next.
            for row in old_rows.iter().chain(new_rows) {
                let key = RowRef::new(&layout, row)?.project(&table.primary_key)?;
                self.suspects.insert(encode_key(table, &key)?, key);
            }
        }
        if let Some((_, columns)) = self.parents.iter().find(|(parent, _)| parent.id == table.id) {
            // Most updates keep the key, and the search for its children may scan their table.
            let mut kept = BTreeSet::new();
            for row in new_rows {
                kept.insert(stored_values(RowRef::new(&layout, row)?, columns)?);
            }
            for row in old_rows {
                let row = RowRef::new(&layout, row)?;
                if !kept.contains(&stored_values(row, columns)?) {
                    self.removed_parents.push(row.project(columns)?);
                }
            }
        }
        Ok(())
    }

    /// Runs the queries of one round, whose changes must have been stored.
    pub async fn check(&mut self, participants: &mut Participants<'_>) -> SqlResult<()> {
        let previous = std::mem::take(&mut self.violators);
        let mut suspects = std::mem::take(&mut self.suspects);
        let removed_parents = std::mem::take(&mut self.removed_parents);
        if std::mem::replace(&mut self.is_scanned, true) {
            for (key, row) in &previous {
                suspects.insert(key.clone(), self.constraint.violator_key(row).to_vec());
            }
            let table = &self.constraint.table;
            let types = column_types(table, &table.primary_key);
            for keys in Vec::from_iter(suspects.into_values()).chunks(QUERY_KEYS) {
                self.query(participants, RowScope::Keys(keys.len()), &types, keys).await?;
            }
            let parent = self.parents.first();
            let types = parent.map_or(Vec::new(), |(table, columns)| column_types(table, columns));
            for keys in removed_parents.chunks(QUERY_KEYS) {
                self.query(participants, RowScope::ParentKeys(keys.len()), &types, keys).await?;
            }
        } else {
            basalt_runtime::sometimes!("schema: a key is validated while writers continue");
            self.query(participants, RowScope::All, &[], &[]).await?;
        }
        let lasting = self.violators.keys().filter(|key| previous.contains_key(*key));
        self.lasting_violators = lasting.count();
        Ok(())
    }

    /// Adds the violators in `scope`, whose `keys` have values of these `types`.
    async fn query(
        &mut self,
        participants: &mut Participants<'_>,
        scope: RowScope,
        types: &[SqlType],
        keys: &[Vec<Datum>],
    ) -> SqlResult<()> {
        if !self.is_scanned {
            return Ok(());
        }
        let sql = self.constraint.violators_query(scope, VIOLATORS_MAX);
        let rows = participants.query(&sql, &types.repeat(keys.len()), &keys.concat()).await?;
        self.is_scanned = rows.len() < VIOLATORS_MAX;
        for row in rows {
            let key = encode_key(&self.constraint.table, self.constraint.violator_key(&row))?;
            self.violators.insert(key, row);
        }
        self.is_scanned &= self.violators.len() < VIOLATORS_MAX;
        Ok(())
    }

    /// Returns the error for the first violator of the last round, if there is one.
    pub fn violation(&self) -> Option<SqlError> {
        self.violators.values().next().map(|row| self.constraint.violator_error(row))
    }
}

fn column_types(table: &TableDef, columns: &[ColumnIndex]) -> Vec<SqlType> {
    columns.iter().map(|at| table.columns[usize::from(*at)].ty).collect()
}

/// Returns the encoded values of `columns` in `row`.
pub fn stored_values(row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<Vec<Option<Vec<u8>>>> {
    columns.iter().map(|at| Ok(row.raw(usize::from(*at))?.map(<[u8]>::to_vec))).collect()
}

/// Returns the encoding of the primary `key` of `table`.
fn encode_key(table: &TableDef, key: &[Datum]) -> SqlResult<Vec<u8>> {
    primary_key_by(table, |column| {
        let position = table.primary_key.iter().position(|at| *at == column);
        &key[position.expect("only the columns of the key are encoded")]
    })
}
