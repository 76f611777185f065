//! The routing of a partitioned table's rows to its [leaves](basalt_types::partition).
//!
//! A statement sees all rows in the column order of the table that it names. The partition key of a
//! row identifies its leaf, and the row is converted to that leaf's columns when it is written or
//! locked. Reads need no routing, because the optimizer replaces a scan with those of the leaves.

use std::borrow::Cow;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_catalog::ddl::HIDDEN_KEY_COLUMN;
use basalt_catalog::ddl::partition_bounds::{
    partition_keys, same_column, translate_columns, without_padding,
};
use basalt_expr::context::NoRow;
use basalt_expr::{EvalContext, Expr, HIDDEN_KEY, partition_hash};
use basalt_types::partition::{LEAF_KEY_COLUMN, PartitionStrategy};
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};
use basalt_types::{Datum, RowLayout, SqlType};

use crate::catalog::Catalog;
use crate::{Arbiter, OnConflict, Plan, Prepared, RowCheckStep, layout_of};

/// The partition tree below one table.
#[derive(Debug)]
pub struct Routing {
    top: Level,
    /// The layout of the partitioned table's own columns.
    pub layout: Arc<RowLayout>,
    /// The leaves, in the order of their bounds.
    pub leaves: Vec<Leaf>,
}

/// One partitioned table in a [`Routing`].
#[derive(Debug)]
struct Level {
    table: TableRef,
    /// The partition key, over a row of the routed table.
    keys: Vec<Expr>,
    types: Vec<SqlType>,
    /// One entry for each of the table's partitions.
    below: Vec<Branch>,
}

#[derive(Debug)]
enum Branch {
    /// A position in [`Routing::leaves`].
    Leaf(usize),
    Level(Level),
}

/// A partition that stores rows.
#[derive(Debug)]
pub struct Leaf {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    pub checks: Vec<RowCheckStep>,
    /// The source of each column of the routed table in a row of this one.
    columns: Vec<ColumnSource>,
    /// The unique keys of the routed table that this one has copies of, each with its copy.
    keys: Vec<(Arbiter, Arbiter)>,
    /// Whether a row of the routed table is also a row of this one, with the same key.
    pub has_same_columns: bool,
}

/// The value of a partitioned table's column in a row of one of its partitions.
#[derive(Clone, Debug, PartialEq)]
pub enum ColumnSource {
    Column(ColumnIndex),
    /// A hidden column that the partition lacks.
    Constant(Datum),
}

/// The key of a row for which `table` has no partition.
pub struct Unrouted<'r> {
    pub table: &'r TableRef,
    pub key: Vec<Datum>,
}

/// Routings are derived from the definition of their table and the versions of its leaves.
impl PartialEq for Routing {
    fn eq(&self, other: &Routing) -> bool {
        let versions =
            |of: &Routing| of.leaves.iter().map(|leaf| leaf.table.version).collect::<Vec<_>>();
        self.table() == other.table() && versions(self) == versions(other)
    }
}

/// Returns the source of each column of `parent` in a row of its descendant `partition`.
pub fn column_sources(parent: &TableDef, partition: &TableDef) -> Vec<ColumnSource> {
    let hidden_key = match partition.is_partitioned() {
        true => partition.column(LEAF_KEY_COLUMN),
        false => partition.column(HIDDEN_KEY_COLUMN).filter(|_| !partition.has_primary_key()),
    };
    let source = |(at, column): (ColumnIndex, &basalt_types::schema::ColumnDef)| match hidden_key {
        _ if !column.hidden => ColumnSource::Column(same_column(parent, at, partition)),
        Some(key) if column.name == LEAF_KEY_COLUMN => ColumnSource::Column(key),
        // A NULL in the parent's own hidden key would look like the missing row of an outer join.
        _ if !column.nullable => ColumnSource::Constant(Datum::Uuid([0; 16])),
        _ => ColumnSource::Constant(Datum::Null),
    };
    (0..).zip(&parent.columns).map(source).collect()
}

/// Returns the unique key of `table` whose index has the OID `oid`, if there is one.
pub fn arbiter_with_oid(table: &TableDef, oid: u32) -> Option<Arbiter> {
    let index = table.indexes.iter().position(|index| index.id.0 == oid).map(Arbiter::Index);
    index.or((table.primary_key_id.0 == oid).then_some(Arbiter::PrimaryKey))
}

impl Prepared {
    /// Returns the routing of `table`, or `None` unless it is a partitioned table that the
    /// statement changes.
    pub fn routing(&self, table: TableId) -> Option<&Arc<Routing>> {
        self.routings.iter().find(|routing| routing.table().id == table)
    }

    /// Returns the partitioned table that the statement only adds rows to. Unlike a search, that is
    /// valid whichever partitions the table gains later.
    pub fn insert_only_partitioned_table(&self) -> Option<TableId> {
        let Plan::Insert(insert) = &self.plan else { return None };
        let updates = matches!(insert.on_conflict, OnConflict::Update(_));
        (insert.table.is_partitioned() && !updates).then_some(insert.table.id)
    }

    /// Returns whether `table` is cold, or is a changed table that has a cold partition.
    pub fn writes_cold_rows_to(&self, table: &TableDef) -> bool {
        match self.routing(table.id) {
            Some(routing) => routing.leaves.iter().any(|leaf| leaf.table.is_cold()),
            None => table.is_cold(),
        }
    }
}

impl Routing {
    /// Returns the routing for `table`, or `None` if it is not partitioned.
    ///
    /// # Errors
    /// Fails only if the catalog is inconsistent.
    pub fn of(table: &TableRef, catalog: &dyn Catalog) -> SqlResult<Option<Arc<Routing>>> {
        if !table.is_partitioned() {
            return Ok(None);
        }
        let indexes =
            table.indexes.iter().enumerate().map(|(at, of)| (Arbiter::Index(at), of.id.0));
        let keys: Vec<_> = indexes.chain([(Arbiter::PrimaryKey, table.primary_key_id.0)]).collect();
        let mut builder = RoutingBuilder { routed: table, catalog, leaves: Vec::new() };
        let top = builder.level(table.clone(), &keys)?;
        Ok(Some(Arc::new(Routing { top, layout: layout_of(table), leaves: builder.leaves })))
    }

    /// Returns the partitioned table whose rows are routed.
    pub fn table(&self) -> &TableRef {
        &self.top.table
    }

    /// Returns the columns of the routed table that determine the leaf of a row.
    pub(crate) fn key_columns(&self) -> crate::carried::Columns {
        let (mut columns, mut levels) = (crate::carried::Columns::new(), vec![&self.top]);
        while let Some(level) = levels.pop() {
            columns.extend(level.keys.iter().flat_map(Expr::columns));
            for branch in &level.below {
                if let Branch::Level(below) = branch {
                    levels.push(below);
                }
            }
        }
        columns
    }

    /// Returns the position of the leaf `table`, if it is one.
    pub fn position(&self, table: TableId) -> Option<usize> {
        self.leaves.iter().position(|leaf| leaf.table.id == table)
    }

    /// Returns the position of the leaf for `row`, or the key that no partition takes.
    ///
    /// # Errors
    /// Any error of a key expression.
    pub fn route(
        &self,
        row: &[Datum],
        eval: &EvalContext<'_>,
    ) -> SqlResult<Result<usize, Unrouted<'_>>> {
        let mut level = &self.top;
        loop {
            let key = match level.keys[..] {
                [Expr::Column { index, .. }] => Cow::Borrowed(&row[index..=index]),
                _ => level.keys.iter().map(|key| key.eval(&row, eval)).collect::<SqlResult<_>>()?,
            };
            let found = level.table.partitioning.find(&level.types, &key, || partition_hash(&key));
            match found.map(|at| &level.below[at]) {
                Some(Branch::Leaf(at)) => return Ok(Ok(*at)),
                Some(Branch::Level(below)) => level = below,
                None => return Ok(Err(Unrouted { table: &level.table, key: key.into_owned() })),
            }
        }
    }

    /// Returns the leaf that stores the existing `row`, and the row in that leaf's columns. The
    /// leaf's index expressions are not computed.
    ///
    /// # Errors
    /// Fails if the row has no leaf, which means that a key expression is not immutable.
    pub fn stored_row(
        &self,
        row: &[Datum],
        eval: &EvalContext<'_>,
    ) -> SqlResult<(usize, Vec<Datum>)> {
        let at = self.route(row, eval)?;
        let at = at.map_err(|_| SqlError::internal("a stored row has no partition"))?;
        Ok((at, self.leaves[at].own_row(row)))
    }
}

impl Leaf {
    /// Converts a row of the routed table to this leaf's columns.
    pub fn own_row(&self, row: &[Datum]) -> Vec<Datum> {
        if self.has_same_columns {
            return row[..self.columns.len()].to_vec();
        }
        let mut own = vec![Datum::Null; self.table.columns.len()];
        for (source, value) in self.columns.iter().zip(row) {
            if let ColumnSource::Column(at) = source {
                own[usize::from(*at)] = value.clone();
            }
        }
        own
    }

    /// Like [`Leaf::own_row`], for a row that is new to this leaf and may need a hidden key.
    ///
    /// # Errors
    /// Fails if no key can be generated.
    pub fn new_row(&self, row: &[Datum], eval: &EvalContext<'_>) -> SqlResult<Vec<Datum>> {
        let mut own = self.own_row(row);
        for at in self.table.primary_key.iter().map(|at| usize::from(*at)) {
            if self.table.columns[at].hidden {
                let key = Expr::Call { function: HIDDEN_KEY.into(), args: Vec::new() };
                own[at] = key.eval(&NoRow, eval)?;
            }
        }
        Ok(own)
    }

    /// Converts a row of this leaf to the columns of the routed table.
    pub fn routed_row(&self, own: &[Datum]) -> Vec<Datum> {
        let value = |source: &ColumnSource| match source {
            ColumnSource::Column(at) => own[usize::from(*at)].clone(),
            ColumnSource::Constant(value) => value.clone(),
        };
        self.columns.iter().map(value).collect()
    }

    /// Returns this leaf's positions of the routed table's `columns`, omitting those that it lacks.
    pub fn own_columns(&self, columns: impl IntoIterator<Item = ColumnIndex>) -> Vec<ColumnIndex> {
        let own = |at: ColumnIndex| match self.columns[usize::from(at)] {
            ColumnSource::Column(own) => Some(own),
            ColumnSource::Constant(_) => None,
        };
        columns.into_iter().filter_map(own).collect()
    }

    /// Returns this leaf's copy of the routed table's unique `key`, if it has one.
    pub fn own_key(&self, key: Arbiter) -> Option<Arbiter> {
        self.keys.iter().find(|(routed, _)| *routed == key).map(|(_, own)| *own)
    }
}

struct RoutingBuilder<'a> {
    routed: &'a TableDef,
    catalog: &'a dyn Catalog,
    leaves: Vec<Leaf>,
}

impl RoutingBuilder<'_> {
    /// Builds the level for `table`. `keys` are the routed table's keys, each with the OID of its
    /// copy in `table`.
    fn level(&mut self, table: TableRef, keys: &[(Arbiter, u32)]) -> SqlResult<Level> {
        let mut below = Vec::with_capacity(table.partitioning.partitions.len());
        for partition in &table.partitioning.partitions {
            let partition = self.catalog.table(partition.table);
            let partition =
                partition.ok_or_else(|| SqlError::internal("a partition is missing"))?;
            let copy =
                |(key, oid): &(Arbiter, u32)| Some((*key, partition.partitioning.copy_of(*oid)?));
            let keys: Vec<(Arbiter, u32)> = keys.iter().filter_map(copy).collect();
            below.push(match partition.is_partitioned() {
                true => Branch::Level(self.level(partition, &keys)?),
                false => Branch::Leaf(self.leaf(partition, &keys)?),
            });
        }
        let is_hashed = table
            .partitioning
            .key
            .as_ref()
            .is_some_and(|of| of.strategy == PartitionStrategy::Hash);
        let key = |key| {
            let key = translate_columns(key, &table, self.routed);
            if is_hashed { without_padding(key) } else { key }
        };
        let keys = partition_keys(&table)?.into_iter().map(key).collect();
        Ok(Level { keys, types: table.partition_types(), table, below })
    }

    fn leaf(&mut self, table: TableRef, keys: &[(Arbiter, u32)]) -> SqlResult<usize> {
        let own = |(key, oid): &(Arbiter, u32)| Some((*key, arbiter_with_oid(&table, *oid)?));
        let columns = column_sources(self.routed, &table);
        let is_in_place = (0..).zip(&columns).all(|(at, of)| *of == ColumnSource::Column(at));
        let has_hidden_key =
            table.primary_key.iter().any(|at| table.columns[usize::from(*at)].hidden);
        self.leaves.push(Leaf {
            has_same_columns: is_in_place
                && columns.len() == table.columns.len()
                && !has_hidden_key,
            layout: layout_of(&table),
            checks: RowCheckStep::for_table(&table)?,
            columns,
            keys: keys.iter().filter_map(own).collect(),
            table,
        });
        Ok(self.leaves.len() - 1)
    }
}
