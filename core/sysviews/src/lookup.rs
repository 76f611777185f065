//! Lookups in the system catalogs, which build only the rows of certain relations or types.
//!
//! A catalog is computed from the definitions of all relations, so without a lookup a query about
//! one table would cost as much as a query about all of them. A lookup restricts the relations that
//! the catalog's generator sees. It may still produce other rows, such as those of a table's
//! indexes, so the scan applies its condition as usual.

use std::collections::BTreeSet;

use basalt_base::{IndexId, TableId};
use basalt_types::Datum;
use basalt_types::schema::TableDef;

use crate::virtual_table::{VirtualTable, VirtualTableContext};

/// The columns by which each catalog can be looked up. They hold the OID or the name of the
/// relation, index or type from which the row is derived.
const KEYS: &[(&str, &str, &[&str])] = &[
    ("pg_catalog", "pg_attrdef", &["adrelid"]),
    ("pg_catalog", "pg_attribute", &["attrelid"]),
    ("pg_catalog", "pg_class", &["oid", "relname"]),
    ("pg_catalog", "pg_constraint", &["conrelid"]),
    ("pg_catalog", "pg_description", &["objoid"]),
    ("pg_catalog", "pg_index", &["indexrelid", "indrelid"]),
    ("pg_catalog", "pg_indexes", &["tablename", "indexname"]),
    ("pg_catalog", "pg_matviews", &["matviewname"]),
    ("pg_catalog", "pg_partitioned_table", &["partrelid"]),
    ("pg_catalog", "pg_policies", &["tablename"]),
    ("pg_catalog", "pg_policy", &["polrelid"]),
    ("pg_catalog", "pg_rewrite", &["ev_class"]),
    ("pg_catalog", "pg_sequence", &["seqrelid"]),
    ("pg_catalog", "pg_stats", &["tablename"]),
    ("pg_catalog", "pg_tables", &["tablename"]),
    ("pg_catalog", "pg_trigger", &["tgrelid"]),
    ("pg_catalog", "pg_type", &["oid", "typname"]),
    ("pg_catalog", "pg_views", &["viewname"]),
    ("information_schema", "columns", &["table_name"]),
    ("information_schema", "key_column_usage", &["table_name"]),
    ("information_schema", "table_constraints", &["table_name"]),
    ("information_schema", "tables", &["table_name"]),
    ("information_schema", "views", &["table_name"]),
];

impl VirtualTable {
    /// Returns the positions of the columns by which rows can be looked up.
    pub fn key_columns(&self) -> Vec<usize> {
        let is_own =
            |(schema, name, _): &&(&str, &str, _)| (*schema, *name) == (self.schema, self.name);
        let keys = KEYS.iter().find(is_own).map_or(&[][..], |(.., keys)| keys);
        (0..self.columns.len()).filter(|at| keys.contains(&self.columns[*at].0)).collect()
    }
}

/// The values that a lookup searches for.
#[derive(Clone, Debug, Default)]
pub struct LookupKeys<'a> {
    pub oids: BTreeSet<u32>,
    pub names: BTreeSet<&'a str>,
}

impl<'a> LookupKeys<'a> {
    /// Collects the `values` of a [key column](VirtualTable::key_columns), of which NULL matches no
    /// row. Returns `None` if any is neither an OID nor a name.
    pub fn new(values: &'a [Datum]) -> Option<LookupKeys<'a>> {
        let mut keys = LookupKeys::default();
        for value in values {
            match value {
                Datum::Null => {}
                Datum::Oid(oid) | Datum::Object { oid, .. } => _ = keys.oids.insert(*oid),
                Datum::Text(name) => _ = keys.names.insert(name),
                _ => return None,
            }
        }
        Some(keys)
    }
}

impl<'a> VirtualTableContext<'a> {
    /// Returns whether the rows of the object with this `oid` and `name` are needed.
    pub(crate) fn selects(&self, oid: u32, name: &str) -> bool {
        self.keys.is_none_or(|keys| keys.oids.contains(&oid) || keys.names.contains(name))
    }

    /// Returns the user-defined relations that have one of `keys`, or whose indexes do, in the
    /// order of their OIDs.
    pub(crate) fn relations_with(
        &self,
        keys: &LookupKeys<'_>,
    ) -> impl Iterator<Item = &'a TableDef> + use<'a> {
        let tables = &self.ring.catalog.tables;
        let of_oid =
            |oid: &u32| tables.get(TableId(*oid)).or_else(|| tables.by_index(IndexId(*oid)));
        let by_oid = keys.oids.iter().filter_map(of_oid).map(|table| table.id);
        let by_name = keys.names.iter().flat_map(|name| tables.owners_of_name(name));
        let ids: BTreeSet<TableId> = by_oid.chain(by_name).collect();
        ids.into_iter().filter_map(|id| tables.get(id)).map(|table| &**table)
    }
}
