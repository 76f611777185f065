//! Deparses definitions for `pg_get_indexdef`, `pg_get_constraintdef` and `pg_get_viewdef`. Index
//! and constraint definitions must match PostgreSQL's output exactly, because tools parse them.

use basalt_catalog::canonical_form::Style;
use basalt_catalog::index_deparse;
use basalt_cluster::ring::RingState;
use basalt_expr::Expr;
use basalt_expr::deparse::{DeparseStyle, Deparser};
use basalt_types::index_options::RelationOption;
use basalt_types::schema::{
    CheckDef, ColumnIndex, Deferral, ForeignKeyDef, IndexColumn, ReferentialAction, TableDef,
};
use basalt_types::{quote_identifier, stored_name};

use super::{IndexInfo, visible_indexes};

/// Implements `pg_get_indexdef(oid, column, pretty)`. Returns the whole `CREATE INDEX` command if
/// `column` is 0, and otherwise the definition of that one-based column. Returns `None` if there is
/// no such index or column.
pub fn index_definition(ring: &RingState, oid: u32, column: u16, pretty: bool) -> Option<String> {
    let (table, index) = find_index(ring, oid)?;
    let style = if pretty { DeparseStyle::Pretty } else { DeparseStyle::Definition };
    match column.checked_sub(1) {
        None => Some(create_index(table, &index, style)),
        Some(position) => {
            let keys = index.columns.iter().map(|key| key.column);
            let column = keys.chain(index.include.iter().copied()).nth(usize::from(position))?;
            Some(index_deparse::deparse_key(table, column, style))
        }
    }
}

/// Implements `pg_get_constraintdef(oid, pretty)`. Returns `None` if there is no such constraint.
/// `name` formats the name of a referenced table.
pub fn constraint_definition(
    ring: &RingState,
    oid: u32,
    pretty: bool,
    name: impl Fn(&TableDef) -> String,
) -> Option<String> {
    if let Some((table, index)) = find_index(ring, oid) {
        let style = if pretty { DeparseStyle::Pretty } else { DeparseStyle::Definition };
        return index.is_constraint.then(|| key_constraint(table, &index, style));
    }
    let domains = ring.catalog.types.iter().filter_map(|def| def.domain());
    if let Some(check) = domains.flat_map(|def| &def.checks).find(|check| check.id.0 == oid) {
        let style = if pretty { DeparseStyle::Pretty } else { DeparseStyle::Definition };
        return Some(format!("CHECK ({})", domain_condition(check, style)));
    }
    ring.catalog.tables.by_constraint(oid).and_then(|table| {
        let constraints = &table.constraints;
        if let Some(key) = constraints.foreign_keys.iter().find(|key| key.id.0 == oid) {
            let parent = ring.catalog.tables.get(key.references)?;
            return Some(foreign_key(table, key, parent, &name(parent)));
        }
        if let Some(trigger) = constraints.triggers.iter().find(|trigger| trigger.oid == oid) {
            return Some(format!("TRIGGER{}", deferral_clause(trigger.constraint?)));
        }
        let check = constraints.checks.iter().find(|check| check.id.0 == oid)?;
        Some(check_constraint(table, check, pretty))
    })
}

/// Implements `pg_get_viewdef(oid)`. Returns the query as stored text, with a semicolon.
pub(super) fn view_definition(ring: &RingState, view: &TableDef, style: Style) -> String {
    basalt_catalog::stored_tree::view_text(view, &*ring.catalog, style) + ";"
}

pub(super) fn find_index(ring: &RingState, oid: u32) -> Option<(&TableDef, IndexInfo<'_>)> {
    let table = ring.catalog.tables.by_index(basalt_base::IndexId(oid))?;
    let index = visible_indexes(table).into_iter().find(|index| index.oid == oid)?;
    Some((&**table, index))
}

/// Deparses an index, such as `CREATE UNIQUE INDEX t_pkey ON public.t USING btree (a, b
/// DESC)`, including any `INCLUDE` and `WHERE` clauses.
pub(super) fn create_index(table: &TableDef, index: &IndexInfo<'_>, style: DeparseStyle) -> String {
    let unique = if index.unique { "UNIQUE " } else { "" };
    let keys = index.columns.iter().enumerate().map(|(at, key)| {
        let ty = table.columns[usize::from(key.column)].ty;
        let class = super::operator_classes::explicit_class(ty, index, at);
        let class = class.map_or(String::new(), |name| format!(" {name}"));
        index_deparse::deparse_key(table, key.column, style) + &class + sort_order(key)
    });
    let keys: Vec<String> = keys.collect();
    let method = index.method_name;
    let only = if table.is_partitioned() { "ONLY " } else { "" };
    let mut text = format!(
        "CREATE {unique}INDEX {} ON {only}{}.{} USING {method} ({})",
        quote_identifier(index.name),
        quote_identifier(&table.schema),
        quote_identifier(&table.name),
        keys.join(", ")
    );
    text += &include_clause(table, index, style);
    text += nulls_clause(index);
    if !index.options.parameters.is_empty() {
        let parameters: Vec<String> = index.options.parameters.iter().map(parameter).collect();
        text += &format!(" WITH ({})", parameters.join(", "));
    }
    if let Some(predicate) = index.predicate {
        let predicate =
            index_deparse::deparse_generation_expr(table, predicate, style).unwrap_or_default();
        text += &format!(" WHERE {predicate}");
    }
    text
}

fn nulls_clause(index: &IndexInfo<'_>) -> &'static str {
    if index.nulls_not_distinct { " NULLS NOT DISTINCT" } else { "" }
}

fn sort_order(key: &IndexColumn) -> &'static str {
    match (key.descending, key.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    }
}

/// Returns the `INCLUDE` clause of `index` with a leading space, or nothing.
fn include_clause(table: &TableDef, index: &IndexInfo<'_>, style: DeparseStyle) -> String {
    let columns =
        index.include.iter().map(|column| index_deparse::deparse_key(table, *column, style));
    let columns: Vec<String> = columns.collect();
    if columns.is_empty() { String::new() } else { format!(" INCLUDE ({})", columns.join(", ")) }
}

/// Formats a storage parameter as in `WITH (…)`.
fn parameter(RelationOption { name, value }: &RelationOption) -> String {
    match quote_identifier(value) == *value {
        true => format!("{name}={value}"),
        false => format!("{name}='{}'", value.replace('\'', "''")),
    }
}

/// Formats the foreign key `key` of `table` as SQL, such as
/// `FOREIGN KEY (a) REFERENCES p(id) ON DELETE CASCADE`. `parent` is the referenced table, and
/// `name` is the name to print for it.
fn foreign_key(table: &TableDef, key: &ForeignKeyDef, parent: &TableDef, name: &str) -> String {
    let names = |table: &TableDef, columns: &[ColumnIndex]| {
        let name =
            |position: &ColumnIndex| quote_identifier(&table.columns[usize::from(*position)].name);
        columns.iter().map(name).collect::<Vec<String>>().join(", ")
    };
    let mut text = format!(
        "FOREIGN KEY ({}) REFERENCES {}({})",
        names(table, &key.columns),
        name,
        names(parent, &key.referenced)
    );
    if key.match_full {
        text += " MATCH FULL";
    }
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if action != ReferentialAction::NoAction {
            text += &format!(" ON {event} {}", action.as_sql());
        }
    }
    if !key.delete_sets.is_empty() {
        text += &format!(" ({})", names(table, &key.columns_set_on_delete()));
    }
    text += deferral_clause(key.deferral);
    if !key.is_validated {
        text += " NOT VALID";
    }
    text
}

/// Formats a check constraint of `table` as SQL, such as `CHECK ((a > 0))`. `pretty` is the
/// pretty-printing flag of `pg_get_constraintdef`.
fn check_constraint(table: &TableDef, check: &CheckDef, pretty: bool) -> String {
    let style = if pretty { DeparseStyle::Pretty } else { DeparseStyle::Definition };
    let condition = condition(table, check, style);
    let not_valid = if check.is_validated { "" } else { " NOT VALID" };
    format!("CHECK ({condition}){not_valid}")
}

/// Deparses the condition of a domain's `CHECK` constraint, with `VALUE` for the checked value.
pub(super) fn domain_condition(check: &CheckDef, style: DeparseStyle) -> String {
    match Expr::from_bytes(check.condition.clone()) {
        Ok(condition) => Deparser { column: &|_| "VALUE".to_owned(), style }.text(&condition),
        Err(error) => format!("({error})"),
    }
}

/// Deparses the condition of a table's `CHECK` constraint, using the current column names.
pub(super) fn condition(table: &TableDef, check: &CheckDef, style: DeparseStyle) -> String {
    match Expr::from_bytes(check.condition.clone()) {
        Ok(condition) => index_deparse::deparse_expr(table, &condition, style),
        Err(error) => format!("({error})"),
    }
}

/// Formats the constraint that `index` enforces on `table` as SQL, such as `PRIMARY KEY (a, b)` or
/// `UNIQUE (a)`.
fn key_constraint(table: &TableDef, index: &IndexInfo<'_>, style: DeparseStyle) -> String {
    let deferrable = deferral_clause(index.deferral);
    if index.exclusion.is_some() {
        return exclusion_constraint(table, index, style) + deferrable;
    }
    let kind = if index.primary { "PRIMARY KEY" } else { "UNIQUE" };
    let columns: Vec<String> = index
        .columns
        .iter()
        .map(|key| quote_identifier(&table.columns[usize::from(key.column)].name))
        .collect();
    let include = include_clause(table, index, style);
    format!("{kind}{} ({}){include}{deferrable}", nulls_clause(index), columns.join(", "))
}

/// Formats the `EXCLUDE` constraint that `index` supports, without its deferral.
fn exclusion_constraint(table: &TableDef, index: &IndexInfo<'_>, style: DeparseStyle) -> String {
    let name = |column| index_deparse::deparse_key(table, column, style);
    let operators = index.exclusion.iter().flat_map(|exclusion| &exclusion.elements);
    let elements = index.columns.iter().zip(operators).map(|(key, of)| {
        let ty = table.columns[usize::from(key.column)].ty;
        format!("{} WITH {}", name(key.column), stored_name::operator(&of.operator, ty))
    });
    let method = index.method_name;
    let mut text = format!("EXCLUDE USING {method} ({})", elements.collect::<Vec<_>>().join(", "));
    text += &include_clause(table, index, style);
    let predicate =
        index.predicate.and_then(|at| index_deparse::deparse_generation_expr(table, at, style));
    text.extend(predicate.map(|predicate| format!(" WHERE ({predicate})")));
    text
}

/// Returns the end of the definition of a constraint that is checked as `deferral` says.
fn deferral_clause(deferral: Deferral) -> &'static str {
    match deferral {
        Deferral::NotDeferrable => "",
        Deferral::InitiallyImmediate => " DEFERRABLE",
        Deferral::InitiallyDeferred => " DEFERRABLE INITIALLY DEFERRED",
    }
}
