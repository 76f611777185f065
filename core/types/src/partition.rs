//! Catalog definitions of declarative partitioning (PostgreSQL manual, "Table Partitioning").
//!
//! A *partitioned table* is an ordinary table that never has rows. Each of its *partitions* is an
//! ordinary table too, with its own storage, column order and distribution, and a constraint that
//! confines its rows to its *bound*. A partition can itself be partitioned. The others are
//! *leaves*.
//!
//! ```text
//!   event, by RANGE (day) ─┬─ event_2025  FROM ('2025-01-01') TO ('2026-01-01')   cold, tier archive
//!                          └─ event_rest  DEFAULT                                 in memory
//! ```

use std::cmp::Ordering;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{ConstraintId, TableId, wire_enum, wire_struct, wire_tags};
use bytes::Bytes;

use crate::compare::compare;
use crate::{Datum, SqlType, quote_literal, text_format};

/// The hidden column of a partitioned table that carries the hidden key of a leaf without a primary
/// key, so that a statement can find the leaf's row again.
pub const LEAF_KEY_COLUMN: &str = "_partition_rowid";

/// The place of a table in a partition tree. The default value is that of a table outside any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitioning {
    /// The partition key, if the table is partitioned.
    pub key: Option<PartitionKey>,
    /// The direct partitions, in the order of their bounds. A default partition is last.
    pub partitions: Vec<Partition>,
    /// The tables of which this one is a partition, nearest first.
    pub ancestors: Vec<TableId>,
    /// The encoded condition, never NULL, that a row is within this table's bound and those of its
    /// ancestors. `None` if the table is not a partition.
    pub constraint: Option<Bytes>,
    /// The indexes, constraints and triggers that are copies of the parent's.
    pub inherited: Vec<Inherited>,
    /// The foreign keys that reference an ancestor, each with its table. Adding one thus gives
    /// every partition a new definition. Entries may outlive their keys.
    pub referencing_keys: Vec<(TableId, ConstraintId)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionKey {
    pub strategy: PartitionStrategy,
    /// The positions of the key columns. An expression is a hidden generated column, as in an
    /// index.
    pub columns: Vec<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionStrategy {
    Range,
    List,
    Hash,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub table: TableId,
    pub bound: PartitionBound,
}

/// The link from an object of a partition to the object of its parent that it copies, by OID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inherited {
    pub oid: u32,
    pub from: u32,
}

/// The keys that belong to a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionBound {
    /// All keys that belong to no other partition.
    Default,
    /// Values of a single column, without duplicates. One may be NULL.
    List(Vec<BoundValue>),
    /// The keys without a NULL from `from`, inclusive, to `to`, exclusive, in lexicographic order.
    Range {
        from: Vec<RangeLimit>,
        to: Vec<RangeLimit>,
    },
    Hash {
        modulus: u32,
        remainder: u32,
    },
}

/// One column of an end of a range. Only the same limit can follow `Min` or `Max`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeLimit {
    Min,
    Value(BoundValue),
    Max,
}

/// A value of a key column's type.
#[derive(Clone, Debug)]
pub struct BoundValue(pub Datum);

/// Compares the encodings, so that a definition with a NaN equals itself.
impl PartialEq for BoundValue {
    fn eq(&self, other: &BoundValue) -> bool {
        let encode = |value: &BoundValue| {
            let mut writer = Writer::new();
            value.write(&mut writer);
            writer.into_bytes()
        };
        self.0 == other.0 || encode(self) == encode(other)
    }
}

impl Eq for BoundValue {}

impl BoundValue {
    /// Returns whether this is `value` of type `ty`. NULL matches NULL.
    pub fn matches(&self, ty: SqlType, value: &Datum) -> bool {
        match self.0.is_null() || value.is_null() {
            true => self.0.is_null() && value.is_null(),
            false => compare(ty, &self.0, value).is_eq(),
        }
    }

    /// Returns the value as a literal in a bound.
    fn literal(&self, ty: SqlType) -> String {
        if self.0.is_null() {
            return "NULL".into();
        }
        let text = text_format::to_string(ty, &self.0);
        let is_unsigned = text.starts_with(|c: char| c.is_ascii_digit());
        match (ty, &self.0) {
            (_, Datum::Bool(value)) => value.to_string(),
            (SqlType::Int4, _) if is_unsigned => text,
            (SqlType::Numeric, _) if is_unsigned && text.contains('.') => text,
            _ => quote_literal(&text),
        }
    }
}

impl PartitionStrategy {
    pub fn keyword(self) -> &'static str {
        match self {
            PartitionStrategy::Range => "RANGE",
            PartitionStrategy::List => "LIST",
            PartitionStrategy::Hash => "HASH",
        }
    }
}

impl RangeLimit {
    pub fn value(&self) -> Option<&Datum> {
        if let RangeLimit::Value(value) = self { Some(&value.0) } else { None }
    }

    /// Compares two ends of ranges over columns of `types`.
    pub fn compare(types: &[SqlType], a: &[RangeLimit], b: &[RangeLimit]) -> Ordering {
        let rank = |limit: &RangeLimit| match limit {
            RangeLimit::Min => 0,
            RangeLimit::Value(_) => 1,
            RangeLimit::Max => 2,
        };
        let mut columns =
            types.iter().zip(a).zip(b).map(|((ty, a), b)| match (a.value(), b.value()) {
                (Some(a), Some(b)) => compare(*ty, a, b),
                _ => rank(a).cmp(&rank(b)),
            });
        columns.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }

    /// Formats an end of a range, such as `(1, MAXVALUE)`.
    pub fn display(types: &[SqlType], limits: &[RangeLimit]) -> String {
        let columns = types.iter().zip(limits).map(|(ty, limit)| match limit {
            RangeLimit::Min => "MINVALUE".to_owned(),
            RangeLimit::Value(value) => value.literal(*ty),
            RangeLimit::Max => "MAXVALUE".to_owned(),
        });
        format!("({})", columns.collect::<Vec<_>>().join(", "))
    }
}

impl PartitionBound {
    /// Returns the values in the bound in their written order, each with its position in the key.
    pub fn values_mut(&mut self) -> Vec<(usize, &mut BoundValue)> {
        match self {
            PartitionBound::List(values) => values.iter_mut().map(|value| (0, value)).collect(),
            PartitionBound::Range { from, to } => {
                let limits = from.iter_mut().enumerate().chain(to.iter_mut().enumerate());
                let values = limits.filter_map(|(position, limit)| match limit {
                    RangeLimit::Value(value) => Some((position, value)),
                    RangeLimit::Min | RangeLimit::Max => None,
                });
                values.collect()
            }
            PartitionBound::Default | PartitionBound::Hash { .. } => Vec::new(),
        }
    }

    /// Formats the bound for a key of `types`, as `ATTACH PARTITION` takes it.
    pub fn definition(&self, types: &[SqlType]) -> String {
        match self {
            PartitionBound::Default => "DEFAULT".into(),
            PartitionBound::List(values) => {
                let values: Vec<String> =
                    values.iter().map(|value| value.literal(types[0])).collect();
                format!("FOR VALUES IN ({})", values.join(", "))
            }
            PartitionBound::Range { from, to } => {
                let (from, to) = (RangeLimit::display(types, from), RangeLimit::display(types, to));
                format!("FOR VALUES FROM {from} TO {to}")
            }
            PartitionBound::Hash { modulus, remainder } => {
                format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})")
            }
        }
    }
}

impl Partitioning {
    pub fn parent(&self) -> Option<TableId> {
        self.ancestors.first().copied()
    }

    /// Returns the bound of the direct partition `table`, or `None` if it is not one.
    pub fn bound_of(&self, table: TableId) -> Option<&PartitionBound> {
        self.partitions.iter().find(|partition| partition.table == table).map(|of| &of.bound)
    }

    /// Returns the position of the default partition, if there is one.
    pub fn default_position(&self) -> Option<usize> {
        let last = self.partitions.len().checked_sub(1)?;
        (self.partitions[last].bound == PartitionBound::Default).then_some(last)
    }

    /// Returns the partitions other than the default one.
    pub fn bounded(&self) -> &[Partition] {
        &self.partitions[..self.default_position().unwrap_or(self.partitions.len())]
    }

    /// Returns the OID of the parent's object that the object `oid` copies, if it is a copy.
    pub fn source_of(&self, oid: u32) -> Option<u32> {
        self.inherited.iter().find(|link| link.oid == oid).map(|link| link.from)
    }

    /// Returns the OID of this table's copy of its parent's object `from`, if it has one.
    pub fn copy_of(&self, from: u32) -> Option<u32> {
        self.inherited.iter().find(|link| link.from == from).map(|link| link.oid)
    }

    /// Returns the position of the partition for `key`, whose columns have `types`, or `None` if
    /// there is none. `hash` returns the key's hash, and is called only for hash partitioning.
    pub fn find(
        &self,
        types: &[SqlType],
        key: &[Datum],
        hash: impl FnOnce() -> u64,
    ) -> Option<usize> {
        let bounded = self.bounded();
        let mut bounds = bounded.iter().map(|partition| &partition.bound);
        let found = match self.key.as_ref()?.strategy {
            PartitionStrategy::List => bounds.position(|bound| {
                matches!(bound, PartitionBound::List(all) if all.iter().any(|of| of.matches(types[0], &key[0])))
            }),
            PartitionStrategy::Hash => {
                let hash = hash();
                bounds.position(|bound| {
                    matches!(bound, PartitionBound::Hash { modulus, remainder } if hash % u64::from(*modulus) == u64::from(*remainder))
                })
            }
            PartitionStrategy::Range if key.iter().any(Datum::is_null) => None,
            PartitionStrategy::Range => find_range(bounded, types, key),
        };
        found.or(self.default_position())
    }
}

fn find_range(partitions: &[Partition], types: &[SqlType], key: &[Datum]) -> Option<usize> {
    let is_reached = |limits: &[RangeLimit]| {
        let mut orders =
            types.iter().zip(limits).zip(key).map(|((ty, limit), value)| match limit {
                RangeLimit::Min => Ordering::Less,
                RangeLimit::Value(limit) => compare(*ty, &limit.0, value),
                RangeLimit::Max => Ordering::Greater,
            });
        orders.find(|order| order.is_ne()) != Some(Ordering::Greater)
    };
    let at = partitions.partition_point(
        |partition| matches!(&partition.bound, PartitionBound::Range { to, .. } if is_reached(to)),
    );
    let bound = &partitions.get(at)?.bound;
    matches!(bound, PartitionBound::Range { from, .. } if is_reached(from)).then_some(at)
}

impl Wire for BoundValue {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Datum::read(r).map(BoundValue)
    }
}

/// A copy of a database gives indexes new OIDs.
impl Wire for Inherited {
    fn write(&self, w: &mut Writer) {
        self.oid.write(w);
        self.from.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let (oid, from) = (u32::read(r)?, u32::read(r)?);
        Ok(Inherited { oid: r.relocate(oid), from: r.relocate(from) })
    }
}

wire_tags!(PartitionStrategy { Range = 0, List = 1, Hash = 2 });
wire_enum!(RangeLimit { 0 = Min, 1 = Value(value), 2 = Max, });
wire_enum!(PartitionBound {
    0 = Default,
    1 = List(values),
    2 = Range { from, to },
    3 = Hash { modulus, remainder },
});
wire_struct!(PartitionKey { strategy, columns });
wire_struct!(Partition { table, bound });
wire_struct!(Partitioning { key, partitions, ancestors, constraint, inherited, referencing_keys });
