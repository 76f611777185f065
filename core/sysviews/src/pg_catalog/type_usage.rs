//! The `information_schema` views that list where types, columns and functions are used.

use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_catalog::index_deparse::generation_inputs;
use basalt_types::schema::{ColumnDef, ColumnIndex, RelationKind, TableDef};
use basalt_types::user_type::TypeKind;
use basalt_types::{Datum, SqlType};

use super::information_schema::{can_see_column, collation_names, rights, type_schema};
use super::stubs::{
    SparseRow, specific_name, type_modifiers, type_names, visible_functions, visible_types,
};
use super::types_and_functions::all_parameters;
use crate::virtual_table::{VirtualTableContext, int, text, user_relations, user_views};

type Rows = Vec<Vec<Datum>>;

/// A place that declares a type, which the SQL standard calls a data type descriptor.
struct Descriptor<'a> {
    schema: &'a str,
    object: Datum,
    object_type: &'static str,
    /// The number of the column, attribute or parameter. It is 0 for a function's result.
    position: usize,
    /// The type, or `None` for a domain.
    ty: Option<SqlType>,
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
        let ty = column.domain.is_none().then_some(column.ty);
        add(&table.schema, &text(&*table.name), "TABLE", table.column_id(at) as usize, ty);
    }
    for def in visible_types(view) {
        let name = text(def.name());
        match &def.kind {
            TypeKind::Domain(domain) => add(&def.schema, &name, "DOMAIN", 1, Some(domain.ty)),
            TypeKind::Composite(row) => {
                for (id, field) in row.field_ids.iter().zip(&row.fields) {
                    add(&def.schema, &name, "USER-DEFINED TYPE", *id as usize, Some(field.ty));
                }
            }
            TypeKind::Enum(_) | TypeKind::Collation(_) => {}
        }
    }
    for function in visible_functions(view) {
        let (schema, name) = (&function.schema, specific_name(function));
        for (position, parameter) in (1..).zip(all_parameters(function)) {
            let ty = Some(parameter.ty).filter(|ty| ty.info().oid == parameter.type_oid);
            add(schema, &name, "ROUTINE", position, ty);
        }
        if !function.is_procedure {
            add(
                schema,
                &name,
                "ROUTINE",
                0,
                function.returns.ty.filter(|_| function.returns.domain(0).is_none()),
            );
        }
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
    [database, type_schema, ty.info().name, database, schema, name].map(text).into()
}

/// Returns whether the user owns the type `ty`. The built-in types belong to the superusers.
fn owns_type(view: &VirtualTableContext<'_>, ty: SqlType) -> bool {
    let catalog = &view.ring.catalog;
    let owner = catalog.types.by_oid(ty.info().oid).map(|def| def.owner);
    rights(view).includes(owner.unwrap_or(basalt_catalog::roles::ADMIN))
}

pub(super) fn data_type_privileges(view: &VirtualTableContext<'_>) -> Rows {
    let row = |of: Descriptor<'_>| {
        let position = text(of.position.to_string());
        vec![text(view.database()), text(of.schema), of.object, text(of.object_type), position]
    };
    descriptors(view).into_iter().map(row).collect()
}

pub(super) fn element_types(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let row = |of: Descriptor<'_>| {
        let ty = of.ty.filter(|ty| !ty.is_vector())?;
        let mut row = type_names(view, ty.element()?);
        let collation = ["collation_catalog", "collation_schema", "collation_name"];
        row.extend(collation.into_iter().zip(collation_names(view, ty)));
        row.extend([
            ("object_catalog", text(view.database())),
            ("object_schema", text(of.schema)),
            ("object_name", of.object),
            ("object_type", text(of.object_type)),
            ("collection_type_identifier", text(of.position.to_string())),
            ("dtd_identifier", text(format!("a{}", of.position))),
        ]);
        Some(row)
    };
    descriptors(view).into_iter().filter_map(row).collect()
}

pub(super) fn attributes(view: &VirtualTableContext<'_>) -> Vec<SparseRow> {
    let mut rows = Vec::new();
    for def in visible_types(view) {
        let TypeKind::Composite(composite) = &def.kind else { continue };
        for (id, field) in composite.field_ids.iter().zip(&composite.fields) {
            let names = type_names(view, field.ty).into_iter().map(|(_, value)| value);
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
                ("is_nullable", text("YES")),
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
        [usage_row(view, column.ty, &table.schema, &table.name), vec![text(&*column.name)]].concat()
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
            definition.sources.iter().filter_map(|id| view.ring.catalog.functions.by_oid(id.0));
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
