//! The functions that describe partition trees (PostgreSQL manual, "Partitioning Information
//! Functions"). A tree consists of either tables or indexes.

use basalt_base::{IndexId, TableId};
use basalt_catalog::ddl::partition_bounds::partition_constraint;
use basalt_catalog::index_deparse::deparse_expr;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::Datum;

use super::RingFunctions;
use crate::pg_catalog::partitions::{key_definition, links};
use crate::virtual_table::{array, text};

/// A row of `pg_partition_tree`.
struct TreeRow {
    oid: u32,
    level: i32,
}

impl RingFunctions<'_> {
    /// Evaluates one of these functions, or returns `None` for any other.
    pub(super) fn evaluate_partition_function(&self, name: &str, args: &[Datum]) -> Option<Datum> {
        let [Datum::Oid(oid) | Datum::Object { oid, .. }] = *args else { return None };
        let table = self.ring.catalog.tables.get(TableId(oid));
        let definition = match name {
            "pg_get_partkeydef" => table.and_then(|table| key_definition(table)),
            "pg_get_partition_constraintdef" => table.and_then(|table| {
                let constraint = partition_constraint(table).ok()??;
                Some(deparse_expr(table, &constraint, DeparseStyle::Definition))
            }),
            _ => return self.describe_tree(name.strip_prefix("pg_partition_")?, oid),
        };
        Some(definition.map_or(Datum::Null, |definition| text(self.display(&definition))))
    }

    /// Evaluates the function whose name ends in `part` for the relation `oid`.
    fn describe_tree(&self, part: &str, oid: u32) -> Option<Datum> {
        let links = links(&self.ring.catalog);
        let parent = |oid: &u32| links.iter().find(|(child, _)| child == oid).map(|link| link.1);
        let class = |oid: Option<u32>| self.oid_alias_value("class", oid);
        let start = Some(oid).filter(|oid| parent(oid).is_some() || self.is_partitioned(*oid));
        let ancestors = std::iter::successors(start, parent);
        let mut tree: Vec<TreeRow> =
            start.map(|oid| TreeRow { oid, level: 0 }).into_iter().collect();
        let mut next = 0;
        while let Some(&TreeRow { oid, level }) = tree.get(next) {
            let children = links.iter().filter(|(_, parent)| *parent == oid);
            tree.extend(children.map(|(oid, _)| TreeRow { oid: *oid, level: level + 1 }));
            next += 1;
        }
        let column = |value: &dyn Fn(&TreeRow) -> Datum| array(tree.iter().map(value));
        Some(match part {
            "root" => class(ancestors.last()),
            "ancestors" => array(ancestors.map(|oid| class(Some(oid)))),
            "tree_relid" => column(&|row| class(Some(row.oid))),
            "tree_parentrelid" => column(&|row| class(parent(&row.oid))),
            "tree_isleaf" => column(&|row| Datum::Bool(!self.is_partitioned(row.oid))),
            "tree_level" => column(&|row| Datum::Int4(row.level)),
            _ => return None,
        })
    }

    /// Returns whether `oid` is a partitioned table or an index of one.
    fn is_partitioned(&self, oid: u32) -> bool {
        let tables = &self.ring.catalog.tables;
        let table = tables.get(TableId(oid)).or_else(|| tables.by_index(IndexId(oid)));
        table.is_some_and(|table| table.is_partitioned())
    }
}
