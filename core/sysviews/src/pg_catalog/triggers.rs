//! `pg_trigger`, `pg_event_trigger` and `information_schema.triggers`. Foreign keys have no
//! triggers.

use basalt_ast::{Expr, NodeMut, Visit};
use basalt_catalog::canonical_form::Style;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::event_triggers::EventTriggerDef;
use basalt_catalog::stored_tree;
use basalt_types::SqlType::{Bool, Bytea, Char, Int2, Int2Vector, Name, Oid, Text, TextArray};
use basalt_types::schema::{Deferral, TableDef};
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerFiring, TriggerTiming};
use basalt_types::{Datum, stored_name};

use super::functions::stored_text::display_text;
use super::table;
use crate::virtual_table::{
    VirtualTable, VirtualTableContext, array, letter, small, text, user_relations,
};

pub(super) static TABLE: VirtualTable = table(
    2620,
    "pg_trigger",
    &[
        ("oid", Oid),
        ("tgrelid", Oid),
        ("tgparentid", Oid),
        ("tgname", Name),
        ("tgfoid", Oid),
        ("tgtype", Int2),
        ("tgenabled", Char),
        ("tgisinternal", Bool),
        ("tgconstrrelid", Oid),
        ("tgconstrindid", Oid),
        ("tgconstraint", Oid),
        ("tgdeferrable", Bool),
        ("tginitdeferred", Bool),
        ("tgnargs", Int2),
        ("tgattr", Int2Vector),
        ("tgargs", Bytea),
        ("tgqual", Text),
        ("tgoldtable", Name),
        ("tgnewtable", Name),
    ],
    |view| {
        let mut rows = Vec::new();
        for table in user_relations(view) {
            rows.extend(
                table
                    .constraints
                    .triggers
                    .iter()
                    .map(|trigger| trigger_row(&view.ring.catalog, table, trigger)),
            );
        }
        rows
    },
);

/// Iterates over all triggers, each with its table.
pub(super) fn all(catalog: &Catalog) -> impl Iterator<Item = (&TableDef, &TriggerDef)> {
    catalog
        .tables
        .iter()
        .flat_map(|table| table.constraints.triggers.iter().map(move |trigger| (&**table, trigger)))
}

/// Returns the stored reference to the function of `trigger`.
pub(super) fn function_reference(catalog: &Catalog, trigger: &TriggerDef) -> String {
    let name = catalog.functions.callable(trigger.function).map_or("", |def| &def.name);
    stored_name::reference(trigger.function, name)
}

/// Returns the stored text of the `WHEN` condition of `trigger`, if it has one.
pub(super) fn condition_text(
    catalog: &Catalog,
    trigger: &TriggerDef,
    style: Style,
) -> Option<String> {
    trigger.condition.as_ref().map(|when| stored_tree::styled_text(&when.tree, catalog, style))
}

/// Returns `tgqual` as `pg_get_expr` prints it. PostgreSQL takes the old row for the table, whose
/// columns need no qualifier. It fails for a condition on the new row, which keeps all qualifiers.
fn qualification(catalog: &Catalog, trigger: &TriggerDef) -> Option<String> {
    let tree = &trigger.condition.as_ref()?.tree;
    let Ok(mut condition) = stored_tree::printable(tree, catalog, Style::Plain) else {
        return condition_text(catalog, trigger, Style::Plain);
    };
    let (qualified, mut reads_new_row) = (condition.indented(), false);
    condition.visit(&mut |node| match node {
        NodeMut::Expr(expr) => {
            if let Expr::CompoundIdentifier(parts) = expr
                && let [row, column] = &parts[..]
                && row.value == "old"
            {
                *expr = Expr::Identifier(column.clone());
            }
        }
        NodeMut::Ident(name) => reads_new_row |= name.value == "new",
        _ => {}
    });
    Some(if reads_new_row { qualified } else { condition.indented() })
}

/// Returns the bits of `tgtype`.
fn type_bits(trigger: &TriggerDef) -> usize {
    let timing = match trigger.timing {
        TriggerTiming::After => 0,
        TriggerTiming::Before => 2,
        TriggerTiming::InsteadOf => 64,
    };
    usize::from(trigger.is_per_row)
        + timing
        + trigger.events.iter().map(|event| 4 << *event as usize).sum::<usize>()
}

fn optional(value: Option<&String>) -> Datum {
    value.map_or(Datum::Null, |value| text(value.as_str()))
}

fn trigger_row(catalog: &Catalog, table: &TableDef, trigger: &TriggerDef) -> Vec<Datum> {
    let columns = trigger.columns.iter().filter_map(|name| table.column(name));
    let arguments: Vec<u8> =
        trigger.arguments.iter().flat_map(|argument| argument.bytes().chain([0])).collect();
    vec![
        Datum::Oid(trigger.oid),
        Datum::Oid(table.id.0),
        Datum::Oid(table.partitioning.source_of(trigger.oid).unwrap_or(0)),
        text(trigger.name.as_str()),
        Datum::Oid(trigger.function),
        small(type_bits(trigger)),
        firing_letter(trigger.firing),
        Datum::Bool(false),
        Datum::Oid(0),
        Datum::Oid(0),
        Datum::Oid(trigger.constraint.map_or(0, |_| trigger.oid)),
        Datum::Bool(trigger.constraint.is_some_and(|deferral| deferral != Deferral::NotDeferrable)),
        Datum::Bool(trigger.constraint == Some(Deferral::InitiallyDeferred)),
        small(trigger.arguments.len()),
        array(columns.map(|column| Datum::Int2(table.attnum(column)))),
        Datum::Bytea(arguments.into()),
        optional(qualification(catalog, trigger).as_ref()),
        optional(trigger.old_table.as_ref()),
        optional(trigger.new_table.as_ref()),
    ]
}

/// Returns the rows of `information_schema.triggers`, one per trigger and event other than
/// `TRUNCATE`.
pub(super) fn information_schema_rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let (catalog, mut rows) = (&view.ring.catalog, Vec::new());
    let rights = catalog.rights(view.user);
    for (table, trigger) in all(catalog).filter(|(table, _)| rights.includes(table.owner)) {
        for event in trigger.events.iter().filter(|event| **event != TriggerEvent::Truncate) {
            let is_peer = |other: &&TriggerDef| {
                (other.timing, other.is_per_row) == (trigger.timing, trigger.is_per_row)
                    && other.events.contains(event)
            };
            let peers = table.constraints.triggers.iter().filter(is_peer);
            let condition = condition_text(catalog, trigger, Style::Plain)
                .map(|when| display_text(view, &when));
            let (database, schema) = (text(view.database()), text(table.schema.as_str()));
            let mut row = vec![
                database.clone(),
                schema.clone(),
                text(trigger.name.as_str()),
                text(event.keyword()),
            ];
            row.extend([
                database,
                schema,
                text(table.name.as_str()),
                Datum::Int4(peers.filter(|other| other.name <= trigger.name).count() as i32),
                optional(condition.as_ref()),
                text(display_text(view, &trigger.action(&function_reference(catalog, trigger)))),
                text(if trigger.is_per_row { "ROW" } else { "STATEMENT" }),
                text(trigger.timing.keywords()),
                optional(trigger.old_table.as_ref()),
                optional(trigger.new_table.as_ref()),
            ]);
            row.extend([Datum::Null, Datum::Null, Datum::Null]);
            rows.push(row);
        }
    }
    rows
}

pub(super) static EVENT_TRIGGERS: VirtualTable = table(
    basalt_catalog::ddl::PG_EVENT_TRIGGER,
    "pg_event_trigger",
    &[
        ("oid", Oid),
        ("evtname", Name),
        ("evtevent", Name),
        ("evtowner", Oid),
        ("evtfoid", Oid),
        ("evtenabled", Char),
        ("evttags", TextArray),
    ],
    |view| view.ring.catalog.event_triggers.iter().map(event_trigger_row).collect(),
);

fn event_trigger_row(def: &EventTriggerDef) -> Vec<Datum> {
    let tags = def.tags.iter().map(|tag| text(tag.as_str()));
    vec![
        Datum::Oid(def.oid),
        text(def.name.as_str()),
        text(def.event.name()),
        Datum::Oid(def.owner.0),
        Datum::Oid(def.function),
        firing_letter(def.firing),
        if def.tags.is_empty() { Datum::Null } else { array(tags) },
    ]
}

fn firing_letter(firing: TriggerFiring) -> Datum {
    letter(match firing {
        TriggerFiring::Origin => 'O',
        TriggerFiring::Disabled => 'D',
        TriggerFiring::Replica => 'R',
        TriggerFiring::Always => 'A',
    })
}
