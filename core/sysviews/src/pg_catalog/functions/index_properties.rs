//! The properties of access methods, indexes and index columns (PostgreSQL manual, "System Catalog
//! Information Functions"). An unknown object or property gives NULL.

use basalt_types::Datum;
use basalt_types::index_options::TreeMethod;
use basalt_types::inverted::InvertedMethod;
use basalt_types::schema::IndexMethod;

use super::RingFunctions;
use crate::pg_catalog::IndexInfo;
use crate::pg_catalog::deparse::find_index;

impl RingFunctions<'_> {
    /// Evaluates a function that describes an index. Returns `None` for any other function.
    pub(super) fn evaluate_index_property(&self, function: &str, args: &[Datum]) -> Option<Datum> {
        let index = |oid: &u32| find_index(self.ring, *oid).map(|(_, index)| index);
        let has = match (function, args) {
            ("pg_indexam_has_property", [Datum::Oid(method), Datum::Text(name)]) => {
                of_method(*method, &name.to_lowercase())
            }
            ("pg_index_has_property", [Datum::Oid(oid), Datum::Text(name)]) => {
                index(oid).and_then(|index| of_index(&index, &name.to_lowercase()))
            }
            (
                "pg_index_column_has_property",
                [Datum::Oid(oid), Datum::Int4(number), Datum::Text(name)],
            ) => index(oid).and_then(|index| of_column(&index, *number, &name.to_lowercase())),
            ("_pg_index_position", [Datum::Oid(oid), Datum::Int2(number)]) => {
                let found = find_index(self.ring, *oid).and_then(|(table, index)| {
                    (1..).zip(index.columns).find(|(_, key)| table.attnum(key.column) == *number)
                });
                return Some(found.map_or(Datum::Null, |(position, _)| Datum::Int4(position)));
            }
            _ => return None,
        };
        Some(has.map_or(Datum::Null, Datum::Bool))
    }
}

fn of_method(method: u32, property: &str) -> Option<bool> {
    let inverted = InvertedMethod::ALL.into_iter().find(|inverted| inverted.oid() == method);
    let tree = TreeMethod::ALL.into_iter().find(|tree| tree.oid() == method);
    match property {
        _ if tree.is_none() && inverted.is_none() => None,
        "can_order" | "can_unique" | "can_exclude" | "can_include" => {
            Some(tree == Some(TreeMethod::Btree))
        }
        "can_multi_col" => Some(
            tree != Some(TreeMethod::Hash) && inverted.is_none_or(InvertedMethod::is_multicolumn),
        ),
        _ => None,
    }
}

fn of_index(index: &IndexInfo<'_>, property: &str) -> Option<bool> {
    match property {
        "clusterable" | "index_scan" | "backward_scan" => Some(index.method == IndexMethod::Tree),
        "bitmap_scan" => Some(true),
        _ => None,
    }
}

/// Returns a property of the column `number` of `index`, counting from 1.
fn of_column(index: &IndexInfo<'_>, number: i32, property: &str) -> Option<bool> {
    let position = usize::try_from(number).ok()?.checked_sub(1)?;
    let is_tree = index.method == IndexMethod::Tree && index.options.method == TreeMethod::Btree;
    let Some(key) = index.columns.get(position) else {
        index.include.get(position - index.columns.len())?;
        return matches!(property, "orderable" | "distance_orderable" | "returnable")
            .then_some(property == "returnable");
    };
    Some(match property {
        "asc" => is_tree && !key.descending,
        "desc" => is_tree && key.descending,
        "nulls_first" => is_tree && key.nulls_first,
        "nulls_last" => is_tree && !key.nulls_first,
        "orderable" | "returnable" | "search_array" | "search_nulls" => is_tree,
        "distance_orderable" => false,
        _ => return None,
    })
}
