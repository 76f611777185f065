//! The `information_schema` views that list where types, columns and functions are used.

use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_catalog::index_deparse::generation_inputs;
use basalt_types::schema::{ColumnDef, ColumnIndex, RelationKind, TableDef};
use basalt_types::user_type::TypeKind;
use basalt_types::{Datum, SqlType};

use super::dependencies::read_columns;
use super::information_schema::{can_see_column, collation_names, rights, type_schema, yes_or_no};
use super::stubs::{
    SparseRow, declared_type_names, specific_name, type_modifiers, type_names, visible_functions,
    visible_types,
};
use super::types_and_functions::{all_parameters, result_oid};
use crate::virtual_table::{
    VirtualTableContext, int, text, text_or_null, user_relations, user_views,
};

type Rows = Vec<Vec<Datum>>;

/// A place that declares a type, which the SQL standard calls a data type descriptor.
struct Descriptor<'a> {
    schema: &'a str,
    object: Datum,
    object_type: &'static str,
    /// The number of the column, attribute or parameter. It is 0 for a function's result, and
    /// `None` for a procedure's.
    position: Option<u32>,
    /// The base type, and the OID of the declared type if that may be a domain or an array of one.
    ty: (SqlType, Option<u32>),
}

/// Returns the descriptors of the columns, attributes, domains and routines that the user can see.
fn descriptors<'a>(view: &VirtualTableContext<'a>) -> Vec<Descriptor<'a>> {
    let (rights, mut all) = (rights(view), Vec::new());
    let mut add = |schema, object: &Datum, object_type, position, ty| {
        all.push(Descriptor { schema, object: object.clone(), object_type, position, ty });
    };
    for (table, at, column) in
        columns(view).filter(|(table, at, _)| can_see_column(&rights, table, (*at).into()))
    {
        let ty = (column.ty, column.domain.as_ref().map(|domain| domain.type_oid()));
        add(&table.schema, &text(&*table.name), "TABLE", Some(table.column_id(at)), ty);
    }
    for def in visible_types(view) {
        let name = text(def.name());
        match &def.kind {
            TypeKind::Domain(domain) => {
                add(&def.schema, &name, "DOMAIN", Some(1), (domain.ty, None))
            }
            TypeKind::Composite(row) => {
                for (id, field) in row.field_ids.iter().zip(row.fields.iter()) {
                    add(
                        &def.schema,
                        &name,
                        "USER-DEFINED TYPE",
                        Some(*id),
                        (field.ty, def.field_domains.get(id).copied()),
                    );
                }
            }
            TypeKind::Enum(_) | TypeKind::Collation(_) | TypeKind::Range(_) => {}
        }
    }
    for function in visible_functions(view) {
        let (schema, name) = (&function.schema, specific_name(function));
        for (position, parameter) in (1..).zip(all_parameters(function)) {
            let ty = (parameter.ty, Some(parameter.type_oid));
            add(schema, &name, "ROUTINE", Some(position), ty);
        }
        let ty = (function.returns.ty.unwrap_or(SqlType::Record), Some(result_oid(function)));
        add(schema, &name, "ROUTINE", (!function.is_procedure).then_some(0), ty);
    }
    all
}

/// Iterates over the visible columns of tables and views, each with its relation and position.
fn columns<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = (&'a TableDef, ColumnIndex, &'a ColumnDef)> + use<'a> {
    let listed =
        user_relations(view).filter(|of| of.kind == RelationKind::Table || of.view().is_some());
    let all =
        listed.flat_map(|table| (0..).zip(&table.columns).map(move |(at, of)| (table, at, of)));
    all.filter(|(.., column)| !column.hidden)
}

/// Returns the catalog, the schema and the name of a type, and the same for its user.
fn usage_row(view: &VirtualTableContext<'_>, ty: SqlType, schema: &str, name: &str) -> Vec<Datum> {
    let (database, type_schema) = (view.database(), type_schema(view, ty).unwrap_or(PG_CATALOG));
    [database, type_schema, &ty.name(), database, schema, name].map(text).into()
}

/// Returns whether the user owns the type `ty`. The built-in types belong to the superusers.
fn owns_type(view: &VirtualTableContext<'_>, ty: SqlType) -> bool {
    let catalog = &view.ring.catalog;
    let owner = catalog.types.by_oid(ty.info().oid).map(|def| def.owner);
    rights(view).includes(owner.unwrap_or(basalt_catalog::roles::ADMIN))
}

pub(super) fn data_type_privileges(view: &VirtualTableContext<'_>) -> Rows {
    let row = |of: Descriptor<'_>| {
        let position = text_or_null(of.position.map(|position| position.to_string()));
        vec![text(view.database()), text(of.schema), of.object, text(of.object_type), position]
    };
    descriptors(view).into_iter().map(row).collect()
}

pub(super) fn element_types(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let row = |of: Descriptor<'_>| {
        let (ty, declared) = of.ty;
        let element = ty.element().filter(|_| !ty.is_vector())?;
        let mut row = match declared.and_then(|oid| view.ring.catalog.types.domain(oid)) {
            Some(domain) if domain.is_array => declared_type_names(view, element, domain.oid),
            Some(_) => return None,
            None => type_names(view, element),
        };
        let collation = ["collation_catalog", "collation_schema", "collation_name"];
        row.extend(collation.into_iter().zip(collation_names(view, ty)));
        row.extend([
            ("object_catalog", text(view.database())),
            ("object_schema", text(of.schema)),
            ("object_name", of.object),
            ("object_type", text(of.object_type)),
            ("collection_type_identifier", text(of.position?.to_string())),
            ("dtd_identifier", text(format!("a{}", of.position?))),
        ]);
        Some(row)
    };
    descriptors(view).into_iter().filter_map(row).collect()
}

pub(super) fn attributes(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let mut rows = Vec::new();
    for def in visible_types(view) {
        let TypeKind::Composite(composite) = &def.kind else { continue };
        for (id, field) in composite.field_ids.iter().zip(composite.fields.iter()) {
            let declared = def.field_domains.get(id).copied().unwrap_or(field.ty.info().oid);
            let domain = view.ring.catalog.types.domain(declared);
            let is_nullable = domain.is_none_or(|domain| domain.nullable || domain.is_array);
            let names =
                declared_type_names(view, field.ty, declared).into_iter().map(|(_, value)| value);
            let columns = [
                "data_type",
                "attribute_udt_catalog",
                "attribute_udt_schema",
                "attribute_udt_name",
            ];
            let mut row = type_modifiers(view, field.ty, field.typmod);
            row.extend(columns.into_iter().zip(names));
            row.extend([
                ("udt_catalog", text(view.database())),
                ("udt_schema", text(&*def.schema)),
                ("udt_name", text(def.name())),
                ("attribute_name", text(&*field.name)),
                ("ordinal_position", int(*id as usize)),
                ("is_nullable", yes_or_no(is_nullable)),
                ("dtd_identifier", text(id.to_string())),
                ("is_derived_reference_attribute", text("NO")),
            ]);
            rows.push(row);
        }
    }
    rows
}

pub(super) fn column_udt_usage(view: &VirtualTableContext<'_>) -> Rows {
    let row = |(table, _, column): (&TableDef, _, &ColumnDef)| {
        let mut row = usage_row(view, column.ty, &table.schema, &table.name);
        if let Some(array) = column.domain.as_ref().filter(|domain| domain.is_array) {
            let names = declared_type_names(view, column.ty, array.array_oid);
            row.splice(..3, names.into_iter().skip(1).map(|(_, name)| name));
        }
        row.push(text(&*column.name));
        row
    };
    columns(view).filter(|(.., column)| owns_type(view, column.ty)).map(row).collect()
}

pub(super) fn domain_udt_usage(view: &VirtualTableContext<'_>) -> Rows {
    let domains = view.ring.catalog.types.iter().filter_map(|def| Some((def, def.domain()?.ty)));
    let owned = domains.filter(|(_, ty)| owns_type(view, *ty));
    owned.map(|(def, ty)| usage_row(view, ty, &def.schema, def.name())).collect()
}

pub(super) fn column_column_usage(view: &VirtualTableContext<'_>) -> Rows {
    let (rights, mut rows) = (rights(view), Vec::new());
    for (table, at, column) in columns(view).filter(|(table, ..)| rights.includes(table.owner)) {
        for input in generation_inputs(table, at) {
            let input = &table.columns[usize::from(input)].name;
            rows.push(
                [view.database(), &table.schema, &table.name, input, &column.name].map(text).into(),
            );
        }
    }
    rows
}

pub(super) fn triggered_update_columns(view: &VirtualTableContext<'_>) -> Rows {
    let (rights, database, mut rows) = (rights(view), view.database(), Vec::new());
    for (table, trigger) in super::triggers::all(&view.ring.catalog) {
        for column in trigger.columns.iter().filter(|_| rights.includes(table.owner)) {
            let schema = &table.schema;
            rows.push(
                [database, schema, &trigger.name, database, schema, &table.name, column]
                    .map(text)
                    .into(),
            );
        }
    }
    rows
}

pub(super) fn view_routine_usage(view: &VirtualTableContext<'_>) -> Rows {
    let (rights, database, mut rows) = (rights(view), view.database(), Vec::new());
    for (relation, definition) in user_views(view) {
        let called =
            definition.query.objects().filter_map(|id| view.ring.catalog.functions.by_oid(id.0));
        for function in called.filter(|function| rights.includes(function.owner)) {
            let names = [database, &relation.schema, &relation.name, database, &function.schema];
            rows.push(names.map(text).into_iter().chain([specific_name(function)]).collect());
        }
    }
    rows
}

pub(super) fn collation_character_sets(view: &VirtualTableContext<'_>) -> Rows {
    let row = |entry: super::collations::Entry<'_>| {
        let names = [view.database(), entry.schema, &*entry.def.name].map(text);
        names.into_iter().chain([Datum::Null, Datum::Null, text("UTF8")]).collect()
    };
    super::collations::all(&view.ring.catalog).map(row).collect()
}

pub(super) fn view_column_usage(view: &VirtualTableContext<'_>) -> Rows {
    let (rights, database, mut rows) = (rights(view), view.database(), Vec::new());
    for (relation, definition) in user_views(view) {
        for (table, at) in read_columns(&view.ring.catalog, &definition.query) {
            let is_listed = table.kind == RelationKind::Table || table.view().is_some();
            if is_listed && rights.includes(table.owner) {
                let reader = [database, &relation.schema, &relation.name];
                let read =
                    [database, &table.schema, &table.name, &table.columns[usize::from(at)].name];
                rows.push(reader.into_iter().chain(read).map(text).collect());
            }
        }
    }
    rows
}
