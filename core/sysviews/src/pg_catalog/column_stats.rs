//! `pg_stats`, which shows the optimizer's statistics on the instance that runs the query.

use basalt_catalog::statistics::ColumnStatistics;
use basalt_types::SqlType::{Bool, Float4, Float4Array, Int4, Name, Text};
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType, text_format};

use super::table;
use crate::virtual_table::{VirtualTable, VirtualTableContext, array, int, text, user_relations};

pub(super) static TABLE: VirtualTable = table(
    12_053,
    "pg_stats",
    &[
        ("schemaname", Name),
        ("tablename", Name),
        ("attname", Name),
        ("inherited", Bool),
        ("null_frac", Float4),
        ("avg_width", Int4),
        ("n_distinct", Float4),
        ("most_common_vals", Text),
        ("most_common_freqs", Float4Array),
        ("histogram_bounds", Text),
        ("correlation", Float4),
        ("most_common_elems", Text),
        ("most_common_elem_freqs", Float4Array),
        ("elem_count_histogram", Float4Array),
    ],
    columns,
);

/// Returns a row for each sampled column that the user may read in every row.
fn columns(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let (catalog, mut rows) = (&view.ring.catalog, Vec::new());
    let rights = catalog.rights(view.user);
    for table in user_relations(view) {
        if let Some(statistics) = view.statistics.get(&table.id)
            && !catalog.applies_policies(view.user, table)
        {
            for (at, column) in (0..).zip(&table.columns) {
                if !column.hidden && rights.on_column(table, at).contains(Privileges::SELECT) {
                    let known = statistics.column(table, at);
                    rows.extend(known.map(|known| row(table, &column.name, known)));
                }
            }
        }
    }
    rows
}

fn row(table: &TableDef, name: &str, column: &ColumnStatistics) -> Vec<Datum> {
    let (values, fractions): (Vec<Datum>, Vec<f64>) = column.common.iter().cloned().unzip();
    let fractions = fractions.into_iter().map(|fraction| Datum::Float4(fraction as f32));
    let mut row = vec![
        text(&*table.schema),
        text(&*table.name),
        text(name),
        Datum::Bool(false),
        Datum::Float4(column.null_fraction as f32),
        int(column.width),
        Datum::Float4(column.distinct as f32),
        list(column.ty, &values),
        if values.is_empty() { Datum::Null } else { array(fractions) },
        list(column.ty, &column.histogram),
    ];
    row.resize(TABLE.columns.len(), Datum::Null);
    row
}

/// Returns the text of an array of `values`, or NULL if there are none.
fn list(ty: SqlType, values: &[Datum]) -> Datum {
    let texts = array(values.iter().map(|value| text(text_format::to_string(ty, value))));
    if values.is_empty() {
        Datum::Null
    } else {
        text(text_format::to_string(SqlType::TextArray, &texts))
    }
}
