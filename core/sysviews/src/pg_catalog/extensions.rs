//! The rows that describe extensions and text search objects, and the names of the objects of
//! extensions.

use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::PLPGSQL;
use basalt_catalog::roles::ADMIN;
use basalt_expr::aggregate::AGGREGATES;
use basalt_expr::function;
use basalt_types::extension::{Extension, cron};
use basalt_types::text_search::{Chain, Configuration, Dictionary, PARSER_OID, TokenKind};
use basalt_types::{Datum, SqlType};

use super::{PG_CATALOG_OID, operator_classes, schema_oid};
use crate::virtual_table::{self, VirtualTableContext, text};

type Rows = Vec<Vec<Datum>>;

const PG_TYPE: u32 = 1247;
const PG_PROC: u32 = 1255;
const PG_CLASS: u32 = 1259;
const PG_OPFAMILY: u32 = 2753;
const PG_OPCLASS: u32 = 2616;
pub(super) const PG_TS_DICT: u32 = 3600;
const SIMPLE_TEMPLATE: u32 = 3727;
const SNOWBALL_TEMPLATE: u32 = 13_150;

/// Returns the OID of the schema of the built-in object `oid`, or `None` if it belongs to an
/// extension that is not installed.
pub(super) fn schema_of(catalog: &Catalog, oid: u32) -> Option<u32> {
    match Extension::of_oid(oid) {
        None => Some(PG_CATALOG_OID),
        Some(extension) => Some(schema_oid(catalog, &catalog.extension(extension)?.schema)),
    }
}

/// Returns the system catalog and the OID of each object that belongs to some extension.
pub(super) fn members() -> impl Iterator<Item = (u32, u32)> {
    let types = SqlType::ALL.into_iter().map(|ty| (PG_TYPE, ty.info().oid));
    let functions =
        function::of_extensions().map(|of| of.oid).chain(AGGREGATES.iter().map(|of| of.oid));
    let functions =
        functions.chain(super::types_and_functions::io_functions_of_types().map(|of| of.oid));
    // Each class of an extension is a family of its own.
    let classes =
        operator_classes::of_extensions().flat_map(|oid| [(PG_OPCLASS, oid), (PG_OPFAMILY, oid)]);
    let all = types.chain(functions.map(|oid| (PG_PROC, oid))).chain(classes);
    let all = all.chain(virtual_table::of_extensions().map(|view| (PG_CLASS, view.oid)));
    all.chain([(PG_TS_DICT, Dictionary::Unaccent.oid())])
        .filter(|(_, oid)| Extension::of_oid(*oid).is_some())
}

/// Returns the unqualified name of the type, function, view or operator class `oid` of an
/// extension.
pub(super) fn member_name(oid: u32) -> Option<String> {
    let type_name = SqlType::from_oid(oid).map(SqlType::sql_name);
    let name = type_name.as_deref().or_else(|| function::by_oid(oid).map(|found| &*found.name));
    let name = name.or_else(|| Some(AGGREGATES.iter().find(|of| of.oid == oid)?.name));
    let name = name.or_else(|| Some(virtual_table::of_extensions().find(|of| of.oid == oid)?.name));
    name.map(str::to_owned).or_else(|| operator_classes::inverted_name(oid))
}

/// Returns the rows of `pg_extension`.
pub(super) fn installed(view: &VirtualTableContext<'_>) -> Rows {
    let catalog = &view.ring.catalog;
    let row = |oid, name: &str, owner: u32, schema, version: &str| {
        let (is_relocatable, version) = (Datum::Bool(is_relocatable(name)), text(version));
        let (oid, owner, schema) = (Datum::Oid(oid), Datum::Oid(owner), Datum::Oid(schema));
        let [relations, conditions] = dumped_relations(catalog, name);
        vec![oid, text(name), owner, schema, is_relocatable, version, relations, conditions]
    };
    let others = catalog.extensions.iter().map(|def| {
        let schema = schema_oid(catalog, &def.schema);
        row(def.oid, def.extension.name(), def.owner.0, schema, def.extension.version())
    });
    [row(PLPGSQL.2, PLPGSQL.0, ADMIN.0, PG_CATALOG_OID, PLPGSQL.1)]
        .into_iter()
        .chain(others)
        .collect()
}

fn is_relocatable(name: &str) -> bool {
    name != PLPGSQL.0 && name != Extension::PgCron.name()
}

/// Returns `extconfig` and `extcondition`, which tell `pg_dump` to save the rows of an extension.
fn dumped_relations(catalog: &Catalog, extension: &str) -> [Datum; 2] {
    if extension != Extension::PgCron.name() {
        return [Datum::Null, Datum::Null];
    }
    let dumped = || catalog.cron_relations().filter(|table| table.name != cron::PROGRESS_TABLE);
    [
        Datum::Array(dumped().map(|table| Datum::Oid(table.id.0)).collect()),
        Datum::Array(dumped().map(|_| text("")).collect()),
    ]
}

/// An extension that can be installed.
struct Available {
    name: &'static str,
    version: &'static str,
    description: &'static str,
    is_installed: bool,
}

fn all_available(catalog: &Catalog) -> impl Iterator<Item = Available> {
    let (name, version, _) = PLPGSQL;
    let language =
        Available { name, version, description: "the PL/pgSQL language", is_installed: true };
    [language].into_iter().chain(Extension::ALL.map(|extension| Available {
        name: extension.name(),
        version: extension.version(),
        description: extension.description(),
        is_installed: catalog.extension(extension).is_some(),
    }))
}

/// Returns the rows of `pg_available_extensions`.
pub(super) fn available(view: &VirtualTableContext<'_>) -> Rows {
    let row = |of: Available| {
        let installed = if of.is_installed { text(of.version) } else { Datum::Null };
        vec![text(of.name), text(of.version), installed, text(of.description)]
    };
    all_available(&view.ring.catalog).map(row).collect()
}

/// Returns the rows of `pg_available_extension_versions`.
pub(super) fn available_versions(view: &VirtualTableContext<'_>) -> Rows {
    let row = |of: Available| {
        let is_relocatable = is_relocatable(of.name);
        let mut row = vec![text(of.name), text(of.version)];
        let is_trusted = Extension::from_name(of.name).is_none_or(Extension::is_trusted);
        row.extend([of.is_installed, true, is_trusted, is_relocatable].map(Datum::Bool));
        let schema = if is_relocatable { Datum::Null } else { text("pg_catalog") };
        row.extend([schema, Datum::Null, text(of.description)]);
        row
    };
    all_available(&view.ring.catalog).map(row).collect()
}

/// Returns the rows of `pg_ts_config`.
pub(super) fn configurations(view: &VirtualTableContext<'_>) -> Rows {
    let catalog = &view.ring.catalog;
    let row = |oid: u32, name: &str, schema: u32, owner: u32| -> Vec<Datum> {
        let rest = [schema, owner, PARSER_OID].map(Datum::Oid);
        [Datum::Oid(oid), text(name)].into_iter().chain(rest).collect()
    };
    let built_in = Configuration::all().map(|of| row(of.oid(), of.name(), PG_CATALOG_OID, ADMIN.0));
    let own = catalog.functions.aliases().filter(|def| def.is_search_configuration());
    let own = own.map(|def| row(def.oid, &def.name, schema_oid(catalog, &def.schema), def.owner.0));
    built_in.chain(own).collect()
}

/// Returns the rows of `pg_ts_config_map`.
pub(super) fn mappings(view: &VirtualTableContext<'_>) -> Rows {
    let own = view.ring.catalog.functions.aliases();
    let own = own.filter_map(|def| Some((def.oid, def.search_mapping()?)));
    let mut rows = Vec::new();
    for (oid, mapping) in Configuration::all().map(|of| (of.oid(), of.mapping())).chain(own) {
        for (kind, ..) in TokenKind::ALL {
            let dictionaries = mapping.get(kind).into_iter().flat_map(Chain::dictionaries);
            rows.extend((1..).zip(dictionaries).map(|(number, dictionary)| {
                let [kind, number] = [kind.id(), number].map(Datum::Int4);
                vec![Datum::Oid(oid), kind, number, Datum::Oid(dictionary.oid())]
            }));
        }
    }
    rows
}

/// Returns the rows of `pg_ts_dict`.
pub(super) fn dictionaries(view: &VirtualTableContext<'_>) -> Rows {
    let row = |of: Dictionary| {
        let (template, options) = match of {
            Dictionary::Snowball(language) => {
                let name = language.name();
                let stop_words =
                    language.has_stop_words().then(|| format!(", stopwords = '{name}'"));
                let options = format!("language = '{name}'{}", stop_words.unwrap_or_default());
                (SNOWBALL_TEMPLATE, text(options))
            }
            Dictionary::Simple | Dictionary::Unaccent => (SIMPLE_TEMPLATE, Datum::Null),
        };
        let oids = [schema_of(&view.ring.catalog, of.oid())?, ADMIN.0, template].map(Datum::Oid);
        Some(
            [Datum::Oid(of.oid()), text(of.name())]
                .into_iter()
                .chain(oids)
                .chain([options])
                .collect(),
        )
    };
    Dictionary::all().filter_map(row).collect()
}

/// Returns a row of `pg_ts_parser` or `pg_ts_template` with this many support `functions`, all
/// absent.
fn implementation(oid: u32, name: &str, functions: usize) -> Vec<Datum> {
    let mut row = vec![Datum::Oid(oid), text(name), Datum::Oid(PG_CATALOG_OID)];
    row.resize(3 + functions, Datum::Object { oid: 0, name: "-".into() });
    row
}

pub(super) fn parsers(_: &VirtualTableContext<'_>) -> Rows {
    vec![implementation(PARSER_OID, "default", 5)]
}

pub(super) fn templates(_: &VirtualTableContext<'_>) -> Rows {
    vec![
        implementation(SIMPLE_TEMPLATE, "simple", 2),
        implementation(SNOWBALL_TEMPLATE, "snowball", 2),
    ]
}
