//! `pg_publication` and the catalogs, view and functions that describe what it covers.

use basalt_base::TableId;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::index_deparse::deparse_expr;
use basalt_catalog::replication::{PublicationDef, PublishedTable};
use basalt_expr::deparse::DeparseStyle;
use basalt_types::SqlType::{Bool, Int2Vector, Name, NameArray, Oid, Text};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType, composite, text_format};

use super::functions::stored_text::display_text;
use super::table;
use crate::virtual_table::{VirtualTable, VirtualTableContext, array, text, text_or_null};

pub(super) static TABLES: [VirtualTable; 4] = [
    table(
        6104,
        "pg_publication",
        &[
            ("oid", Oid),
            ("pubname", Name),
            ("pubowner", Oid),
            ("puballtables", Bool),
            ("pubinsert", Bool),
            ("pubupdate", Bool),
            ("pubdelete", Bool),
            ("pubtruncate", Bool),
            ("pubviaroot", Bool),
            ("pubschema", Bool),
        ],
        |view| publications(view).map(publication_row).collect(),
    ),
    table(
        6237,
        "pg_publication_namespace",
        &[("oid", Oid), ("pnpubid", Oid), ("pnnspid", Oid)],
        schema_rows,
    ),
    table(
        6106,
        "pg_publication_rel",
        &[
            ("oid", Oid),
            ("prpubid", Oid),
            ("prrelid", Oid),
            ("prqual", Text),
            ("prattrs", Int2Vector),
        ],
        listed_table_rows,
    ),
    table(
        12_068,
        "pg_publication_tables",
        &[
            ("pubname", Name),
            ("schemaname", Name),
            ("tablename", Name),
            ("attnames", NameArray),
            ("rowfilter", Text),
        ],
        covered_table_rows,
    ),
];

pub(super) fn publications<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = &'a PublicationDef> + use<'a> {
    view.ring.catalog.replication.publications.values().map(|def| &**def)
}

fn publication_row(def: &PublicationDef) -> Vec<Datum> {
    let mut row = vec![Datum::Oid(def.oid), text(def.name.as_str()), Datum::Oid(def.owner.0)];
    let actions =
        [def.actions.insert, def.actions.update, def.actions.delete, def.actions.truncate];
    row.push(Datum::Bool(def.has_all_tables));
    row.extend(actions.into_iter().chain([def.is_via_root, def.publishes_schema]).map(Datum::Bool));
    row
}

fn schema_rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for def in publications(view) {
        rows.extend(
            def.schemas.iter().map(|(id, oid)| [*oid, def.oid, id.0].map(Datum::Oid).to_vec()),
        );
    }
    rows
}

fn listed_table_rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for def in publications(view) {
        for (id, entry) in &def.tables {
            let Some(table) = view.ring.catalog.by_id(*id) else { continue };
            let mut row = [entry.oid, def.oid, id.0].map(Datum::Oid).to_vec();
            row.extend([filter_text(table, entry), column_numbers(table, entry)]);
            rows.push(row);
        }
    }
    rows
}

fn covered_table_rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for def in publications(view) {
        for (table, entry) in covered_tables(&view.ring.catalog, def) {
            let listed = entry.positions(table);
            let columns = (0..).zip(&table.columns).filter(|(position, column)| {
                !column.hidden && listed.as_ref().is_none_or(|listed| listed.contains(position))
            });
            let mut row =
                [&def.name, &table.schema, &table.name].map(|name| text(name.as_str())).to_vec();
            row.extend([
                array(columns.map(|(_, column)| text(column.name.as_str()))),
                text_or_null(stored_filter(table, entry).map(|filter| display_text(view, &filter))),
            ]);
            rows.push(row);
        }
    }
    rows
}

fn covered_tables<'a>(
    catalog: &'a Catalog,
    def: &'a PublicationDef,
) -> impl Iterator<Item = (&'a TableDef, &'a PublishedTable)> {
    let covered = catalog.tables.iter().filter_map(move |table| catalog.coverage(def, table));
    covered.filter(|of| of.published_as.id == of.table.id).map(|of| (of.table, of.entry))
}

/// Returns the row filter of `entry` as stored text, or `None` if it has none.
fn stored_filter(table: &TableDef, entry: &PublishedTable) -> Option<String> {
    entry.condition(table).map(|all| deparse_expr(table, &all, DeparseStyle::Definition))
}

fn filter_text(table: &TableDef, entry: &PublishedTable) -> Datum {
    text_or_null(stored_filter(table, entry))
}

fn column_numbers(table: &TableDef, entry: &PublishedTable) -> Datum {
    let numbers =
        |positions: Vec<u16>| array(positions.into_iter().map(|at| Datum::Int2(table.attnum(at))));
    entry.positions(table).map_or(Datum::Null, numbers)
}

/// Implements `pg_get_publication_tables(name)`, whose rows are returned as an array of texts.
///
/// # Errors
/// `42704` if the publication does not exist.
pub(super) fn publication_tables(catalog: &Catalog, name: &str) -> SqlResult<Datum> {
    let def = catalog.replication.publication(name).ok_or_else(|| {
        SqlError::new(SqlState::UndefinedObject, format!("publication \"{name}\" does not exist"))
    })?;
    Ok(array(covered_tables(catalog, def).map(|(table, entry)| {
        let (columns, filter) = (column_numbers(table, entry), filter_text(table, entry));
        record_text(&[(Oid, Datum::Oid(table.id.0)), (Int2Vector, columns), (Text, filter)])
    })))
}

/// Returns the text form of a row of `values`, which is how a built-in function returns a record.
pub fn record_text(values: &[(SqlType, Datum)]) -> Datum {
    let mut record = String::new();
    for (ty, value) in values {
        record.push(if record.is_empty() { '(' } else { ',' });
        if !value.is_null() {
            composite::write_field(&text_format::to_string(*ty, value), &mut record);
        }
    }
    text(record + ")")
}

/// Implements `pg_get_replica_identity_index(table)`.
pub(super) fn identity_index(catalog: &Catalog, table: u32) -> Datum {
    let index = catalog.by_id(TableId(table)).and_then(|table| table.identity_index());
    index.map_or(Datum::Null, |index| Datum::Oid(index.0))
}
