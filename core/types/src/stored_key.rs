//! The stored key of a table whose primary key lacks a distribution column.
//!
//! A row's key must determine its bucket. If the declared key does not, rows are stored under the
//! missing distribution columns followed by the declared key, and a
//! [global unique index](crate::global_index), the *key index*, enforces the declared key:
//!
//! ```text
//!   CREATE TABLE task (id int PRIMARY KEY, tenant int) DISTRIBUTED BY (tenant)
//!
//!   primary_key  (tenant, id)        indexes[0]  UNIQUE (id), with the ID and name of task_pkey
//! ```
//!
//! Storage and execution see an ordinary key and an ordinary index. Code that presents the
//! constraint to users, or resolves their references to it, uses [`TableDef::declared_key`] and
//! [`TableDef::declared_indexes`]. The key index has the constraint's OID, so foreign keys,
//! comments and partitions keep referring to it when the distribution changes.

use crate::schema::{ColumnIndex, IndexColumn, IndexDef, IndexMethod, TableDef};

impl TableDef {
    /// Returns the index that enforces the primary key, or `None` if the stored key does. It is
    /// the first of the table's indexes.
    pub fn key_index(&self) -> Option<&IndexDef> {
        self.indexes.first().filter(|index| index.id == self.primary_key_id)
    }

    /// Returns the columns of the primary key constraint, or the stored key if there is none.
    pub fn declared_key(&self) -> &[ColumnIndex] {
        let length = self.key_index().map_or(self.primary_key.len(), |index| index.columns.len());
        &self.primary_key[self.primary_key.len().saturating_sub(length)..]
    }

    /// Returns the secondary indexes without the [key index](TableDef::key_index).
    pub fn declared_indexes(&self) -> &[IndexDef] {
        &self.indexes[usize::from(self.key_index().is_some())..]
    }

    /// Prepends the distribution columns that the key lacks, makes them `NOT NULL`, and adds the
    /// key index. Does nothing if the key has all of them.
    pub fn extend_stored_key(&mut self) {
        let columns = self.distribution_columns().iter().copied();
        let missing: Vec<_> = columns.filter(|at| !self.primary_key.contains(at)).collect();
        if missing.is_empty() {
            return;
        }
        assert!(self.has_primary_key(), "the hidden key of {} lacks a column", self.name);
        assert!(self.key_index().is_none(), "the key of {} is already extended", self.name);
        let ascending = |&column| IndexColumn { column, descending: false, nulls_first: false };
        let index = IndexDef {
            id: self.primary_key_id,
            name: self.primary_key_name.clone(),
            columns: self.primary_key.iter().map(ascending).collect(),
            unique: true,
            nulls_not_distinct: false,
            options: Default::default(),
            // The table lists the constraint as its primary key.
            is_constraint: false,
            is_partial: false,
            include: Vec::new(),
            method: IndexMethod::Tree,
            exclusion: None,
            is_invalid: false,
        };
        self.indexes.insert(0, index);
        for column in &missing {
            self.columns[usize::from(*column)].nullable = false;
        }
        self.primary_key.splice(0..0, missing);
    }

    /// Undoes [`TableDef::extend_stored_key`], except for `NOT NULL`. The result describes the
    /// table as it was declared, and cannot be used to locate rows.
    pub fn reduce_to_declared_key(&mut self) {
        if self.key_index().is_some() {
            self.primary_key = self.declared_key().to_vec();
            self.indexes.remove(0);
        }
    }
}
