//! The rows of `pg_collation`, and the functions on collations.

use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::ADMIN;
use basalt_types::Datum;
use basalt_types::collation::{CollationDef, DEFAULT_OID};

use super::{PG_CATALOG, schema_oid};
use crate::virtual_table::{VirtualTableContext, letter, text};

/// A predefined or user-defined collation.
pub(super) struct Entry<'a> {
    pub schema: &'a str,
    pub owner: u32,
    pub def: CollationDef,
}

pub(super) fn all(catalog: &Catalog) -> impl Iterator<Item = Entry<'_>> {
    let predefined =
        CollationDef::predefined().map(|def| Entry { schema: PG_CATALOG, owner: ADMIN.0, def });
    predefined.chain(catalog.types.with_collations().filter_map(|of| {
        Some(Entry { schema: &of.schema, owner: of.owner.0, def: of.collation()?.clone() })
    }))
}

pub(super) fn rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let catalog = &view.ring.catalog;
    let row = |Entry { schema, owner, def }: Entry<'_>| {
        let provider = match def.oid {
            DEFAULT_OID => 'd',
            _ if def.has_icu_provider() => 'i',
            _ => 'c',
        };
        let locale = |of: char| if provider == of { text(&*def.locale) } else { Datum::Null };
        vec![
            Datum::Oid(def.oid),
            text(&*def.name),
            Datum::Oid(schema_oid(catalog, schema)),
            Datum::Oid(owner),
            letter(provider),
            Datum::Bool(def.is_deterministic),
            Datum::Int4(-1),
            locale('c'),
            locale('c'),
            locale('i'),
            def.icu_version.as_deref().map_or(Datum::Null, text),
        ]
    };
    all(catalog).map(row).collect()
}

/// Returns the schema of the collation `oid`.
pub(super) fn schema(catalog: &Catalog, oid: u32) -> &str {
    catalog.types.by_oid(oid).map_or(PG_CATALOG, |def| &def.schema)
}

/// Implements `pg_collation_is_visible` for the schemas in `search_path`.
pub(super) fn is_visible<'a>(
    catalog: &Catalog,
    mut search_path: impl Iterator<Item = &'a str>,
    oid: u32,
) -> bool {
    let Some(def) = catalog.types.by_oid(oid) else { return true };
    let first = search_path.find_map(|schema| catalog.types.collation(schema, def.name()));
    CollationDef::predefined_named(def.name()).is_none() && first.is_some_and(|of| of.oid() == oid)
}

/// Implements `pg_collation_actual_version`.
pub(super) fn version(catalog: &Catalog, oid: u32) -> Datum {
    let found = all(catalog).find(|entry| entry.def.oid == oid);
    found.and_then(|entry| entry.def.icu_version).map_or(Datum::Null, Datum::text)
}
