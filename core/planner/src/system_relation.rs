//! Resolves the names of system catalogs and views to relations.

use std::sync::Arc;

use basalt_base::TableId;
use basalt_plan::catalog::{Relation, VirtualColumn, VirtualTable};
use basalt_sysviews::virtual_table;

/// Returns the built-in virtual table with this schema and name, if any.
pub fn built_in_relation(schema: &str, name: &str) -> Option<Relation> {
    virtual_table::find(Some(schema), name).map(|found| relation(found, found.schema))
}

/// Returns the virtual table `found` as a relation in `schema`.
pub(crate) fn relation(found: &virtual_table::VirtualTable, schema: &str) -> Relation {
    let column = |(name, ty): &(&str, _)| VirtualColumn { name: (*name).to_owned(), ty: *ty };
    Relation::Virtual(Arc::new(VirtualTable {
        id: TableId(found.oid),
        schema: schema.to_owned(),
        name: found.name.to_owned(),
        columns: found.columns.iter().map(column).collect(),
        keys: found.key_columns(),
    }))
}
