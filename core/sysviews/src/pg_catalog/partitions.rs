//! `pg_inherits`, `pg_partitioned_table`, and the descriptions of partition keys and bounds.

use basalt_catalog::catalog::Catalog;
use basalt_catalog::index_deparse::{deparse_generation_expr, deparse_key};
use basalt_expr::deparse::DeparseStyle;
use basalt_types::Datum;
use basalt_types::SqlType::{Bool, Char, Int2, Int2Vector, Int4, Oid, OidVector, Text};
use basalt_types::index_options::{TreeClass, TreeMethod};
use basalt_types::partition::PartitionStrategy;
use basalt_types::schema::TableDef;

use super::{table, visible_indexes};
use crate::virtual_table::{
    VirtualTable, VirtualTableContext, array, letter, small, text, user_relations,
};

pub(super) static TABLES: [VirtualTable; 2] = [
    table(
        2611,
        "pg_inherits",
        &[("inhrelid", Oid), ("inhparent", Oid), ("inhseqno", Int4), ("inhdetachpending", Bool)],
        inherits,
    ),
    table(
        3350,
        "pg_partitioned_table",
        &[
            ("partrelid", Oid),
            ("partstrat", Char),
            ("partnatts", Int2),
            ("partdefid", Oid),
            ("partattrs", Int2Vector),
            ("partclass", OidVector),
            ("partcollation", OidVector),
            ("partexprs", Text),
        ],
        |view| user_relations(view).filter_map(partitioned_table).collect(),
    ),
];

fn inherits(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |(child, parent)| {
        vec![Datum::Oid(child), Datum::Oid(parent), Datum::Int4(1), Datum::Bool(false)]
    };
    links(&view.ring.catalog).into_iter().map(row).collect()
}

/// Returns the OID of each partition and inherited index, with that of its parent.
pub(super) fn links(catalog: &Catalog) -> Vec<(u32, u32)> {
    let mut links = Vec::new();
    for table in catalog.tables.iter() {
        let Some(parent) = table.partitioning.parent() else { continue };
        links.push((table.id.0, parent.0));
        let indexes = visible_indexes(table).into_iter();
        links
            .extend(indexes.filter_map(|of| Some((of.oid, table.partitioning.source_of(of.oid)?))));
    }
    links
}

fn partitioned_table(table: &TableDef) -> Option<Vec<Datum>> {
    let (place, types) = (&table.partitioning, table.partition_types());
    let key = place.key.as_ref()?;
    let number =
        |at: &u16| Datum::Int2(if table.is_expression(*at) { 0 } else { table.attnum(*at) });
    let computed = key.columns.iter().filter(|at| table.is_expression(**at));
    let exprs: Vec<String> = computed
        .filter_map(|at| deparse_generation_expr(table, *at, DeparseStyle::Definition))
        .collect();
    Some(vec![
        Datum::Oid(table.id.0),
        letter(match key.strategy {
            PartitionStrategy::Range => 'r',
            PartitionStrategy::List => 'l',
            PartitionStrategy::Hash => 'h',
        }),
        small(key.columns.len()),
        Datum::Oid(place.default_position().map_or(0, |at| place.partitions[at].table.0)),
        array(key.columns.iter().map(number)),
        array(types.iter().map(|ty| {
            Datum::Oid(TreeClass::default_for(TreeMethod::Btree, *ty).map_or(0, |class| class.oid))
        })),
        array(types.iter().map(|ty| Datum::Oid(ty.collation_oid()))),
        if exprs.is_empty() { Datum::Null } else { text(exprs.join(", ")) },
    ])
}

/// Returns the `PARTITION BY` clause of `table` without those words, if it is partitioned.
pub(super) fn key_definition(table: &TableDef) -> Option<String> {
    let key = table.partitioning.key.as_ref()?;
    let columns: Vec<String> =
        key.columns.iter().map(|at| deparse_key(table, *at, DeparseStyle::Definition)).collect();
    Some(format!("{} ({})", key.strategy.keyword(), columns.join(", ")))
}

/// Returns the bound of `table` as `relpartbound` has it, if it is a partition.
pub(super) fn bound_definition(catalog: &Catalog, table: &TableDef) -> Option<String> {
    let parent = catalog.tables.get(table.partitioning.parent()?)?;
    Some(parent.partitioning.bound_of(table.id)?.definition(&parent.partition_types()))
}
