//! The parts of DDL requests that concern partitioning.

use basalt_base::{CatalogVersion, wire_struct};
use basalt_types::partition::{PartitionBound, PartitionStrategy};
use bytes::Bytes;

use super::request::{IndexKeyRequest, ObjectName, TableAlteration};

/// `PARTITION BY`. The sort options of the `keys` are unused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionKeyRequest {
    pub strategy: PartitionStrategy,
    pub keys: Vec<IndexKeyRequest>,
}

/// A table's place as a partition of `parent`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRequest {
    pub parent: ObjectName,
    /// The version of the parent that the bound was planned for. The request fails if the parent
    /// has changed since.
    pub parent_version: CatalogVersion,
    /// The bound, with NULL in place of each value.
    pub shape: PartitionBound,
    /// An encoded expression for each value in `shape`. The session must replace those that are not
    /// immutable with constants.
    pub values: Vec<Bytes>,
}

/// The actions on columns that an `ALTER TABLE` of a partitioned table takes on one descendant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionAlterations {
    pub table: basalt_base::TableId,
    /// The version that the actions were planned for. The request fails if the table has changed.
    pub version: CatalogVersion,
    pub alterations: Vec<TableAlteration>,
}

wire_struct!(PartitionKeyRequest { strategy, keys });
wire_struct!(PartitionRequest { parent, parent_version, shape, values });
wire_struct!(PartitionAlterations { table, version, alterations });
