//! `pg_constraint`: primary key, unique, exclusion, check and foreign key constraints, and
//! constraint triggers. A constraint has the same OID as its index or trigger.

use basalt_expr::Expr;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::schema::{
    CheckDef, ColumnIndex, Deferral, ForeignKeyDef, ReferentialAction, TableDef,
};
use basalt_types::trigger::TriggerDef;
use basalt_types::user_type::TypeDef;
use basalt_types::{Datum, SqlType};

use super::deparse::{condition, domain_condition};
use super::relations::{all_indexes, key_attnums};
use super::{IndexInfo, operators, schema_oid};
use crate::virtual_table::{VirtualTableContext, array, letter, text, user_tables};

/// The fields of a `pg_constraint` row that vary between constraints.
struct ConstraintRow<'a> {
    oid: u32,
    name: &'a str,
    kind: char,
    is_validated: bool,
    deferral: Deferral,
    schema: &'a str,
    /// The OID of the constrained table, or 0 for a domain constraint.
    table: u32,
    domain: u32,
    /// The OID of the supporting index, or 0 for none. For a foreign key, this is the referenced
    /// table's index.
    index: u32,
    columns: Datum,
    foreign_key: Option<&'a ForeignKeyDef>,
    /// The condition of a `CHECK` constraint as `pg_get_expr` prints it, or NULL for other
    /// constraints.
    condition: Datum,
    /// The operators of an exclusion constraint, or NULL for other constraints.
    operators: Datum,
}

pub(super) fn rows(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let keys = all_indexes(view).filter(|(_, index)| index.is_constraint);
    let mut rows: Vec<Vec<Datum>> =
        keys.map(|(table, index)| row(view, &index_constraint(table, &index))).collect();
    for table in user_tables(view) {
        let checks = table.constraints.checks.iter().map(|check| check_constraint(table, check));
        rows.extend(checks.map(|check| row(view, &check)));
        let keys =
            table.constraints.foreign_keys.iter().map(|key| foreign_key_constraint(table, key));
        rows.extend(keys.map(|key| row(view, &key)));
        let triggers = table.constraints.triggers.iter();
        rows.extend(triggers.filter_map(|of| Some(row(view, &trigger_constraint(table, of)?))));
    }
    for def in view.ring.catalog.types.iter() {
        let Some(domain) = def.domain() else { continue };
        rows.extend(
            domain.own_checks().iter().map(|check| row(view, &domain_constraint(def, check))),
        );
    }
    rows
}

fn domain_constraint<'a>(def: &'a TypeDef, check: &'a CheckDef) -> ConstraintRow<'a> {
    ConstraintRow {
        oid: check.id.0,
        name: &check.name,
        kind: 'c',
        is_validated: true,
        deferral: Deferral::NotDeferrable,
        schema: &def.schema,
        table: 0,
        domain: def.oid(),
        index: 0,
        columns: Datum::Null,
        foreign_key: None,
        condition: text(domain_condition(check, DeparseStyle::Definition)),
        operators: Datum::Null,
    }
}

fn index_constraint<'a>(table: &'a TableDef, index: &IndexInfo<'a>) -> ConstraintRow<'a> {
    ConstraintRow {
        oid: index.oid,
        name: index.name,
        kind: match (index.primary, index.unique) {
            (true, _) => 'p',
            (_, true) => 'u',
            _ => 'x',
        },
        is_validated: true,
        deferral: index.deferral,
        schema: &table.schema,
        table: table.id.0,
        domain: 0,
        index: index.oid,
        columns: key_attnums(table, index),
        foreign_key: None,
        condition: Datum::Null,
        operators: index.exclusion.map_or(Datum::Null, |exclusion| {
            let mut elements = Vec::from_iter(&exclusion.elements);
            elements.sort_unstable_by_key(|element| element.position);
            let keys = index.columns.iter().map(|key| (table, key.column));
            array(elements.iter().zip(keys).map(|(of, key)| operator_oid(&of.operator, key, key)))
        }),
    }
}

fn check_constraint<'a>(table: &'a TableDef, check: &'a CheckDef) -> ConstraintRow<'a> {
    ConstraintRow {
        oid: check.id.0,
        name: &check.name,
        kind: 'c',
        is_validated: check.is_validated,
        deferral: Deferral::NotDeferrable,
        schema: &table.schema,
        table: table.id.0,
        domain: 0,
        index: 0,
        columns: array(
            check_columns(check)
                .into_iter()
                .map(|position| Datum::Int2(table.attnum(position as ColumnIndex))),
        ),
        foreign_key: None,
        condition: text(condition(table, check, DeparseStyle::Definition)),
        operators: Datum::Null,
    }
}

fn foreign_key_constraint<'a>(table: &'a TableDef, key: &'a ForeignKeyDef) -> ConstraintRow<'a> {
    ConstraintRow {
        oid: key.id.0,
        name: &key.name,
        kind: 'f',
        is_validated: key.is_validated,
        deferral: key.deferral,
        schema: &table.schema,
        table: table.id.0,
        domain: 0,
        index: key.index.0,
        columns: attnums(table, &key.columns),
        foreign_key: Some(key),
        condition: Datum::Null,
        operators: Datum::Null,
    }
}

/// Returns the constraint of a constraint trigger, or `None` for any other trigger.
fn trigger_constraint<'a>(
    table: &'a TableDef,
    trigger: &'a TriggerDef,
) -> Option<ConstraintRow<'a>> {
    Some(ConstraintRow {
        oid: trigger.oid,
        name: &trigger.name,
        kind: 't',
        is_validated: true,
        deferral: trigger.constraint?,
        schema: &table.schema,
        table: table.id.0,
        domain: 0,
        index: 0,
        columns: Datum::Null,
        foreign_key: None,
        condition: Datum::Null,
        operators: Datum::Null,
    })
}

/// Returns the OID of the operator `name` for a column of the `left` table and one of the `right`,
/// or 0 if `pg_operator` lists none.
fn operator_oid(
    name: &str,
    left: (&TableDef, ColumnIndex),
    right: (&TableDef, ColumnIndex),
) -> Datum {
    let [left, right] =
        [left, right].map(|(table, at)| match table.columns[usize::from(at)].ty.uncollated() {
            SqlType::Varchar => SqlType::Text.info().oid,
            ty => ty.info().oid,
        });
    Datum::Oid(
        operators::find(name, left, right).or(operators::find(name, left, left)).unwrap_or(0),
    )
}

/// Returns `conpfeqop`, `conppeqop` and `conffeqop` for the foreign `key` from `child` to `parent`.
fn equality_operators(key: &ForeignKeyDef, parent: &TableDef, child: &TableDef) -> [Datum; 3] {
    let sides = [(parent, &key.referenced), (child, &key.columns)];
    [(0, 1), (0, 0), (1, 1)].map(|(left, right)| {
        let ((left, a), (right, b)) = (sides[left], sides[right]);
        array(a.iter().zip(b).map(|(a, b)| operator_oid("=", (left, *a), (right, *b))))
    })
}

fn attnums(table: &TableDef, columns: &[ColumnIndex]) -> Datum {
    array(columns.iter().map(|column| Datum::Int2(table.attnum(*column))))
}

/// Returns the positions of the columns that a `CHECK` condition references, in order of first
/// occurrence.
pub(super) fn check_columns(check: &CheckDef) -> Vec<usize> {
    let mut columns = Vec::new();
    if let Ok(condition) = Expr::from_bytes(check.condition.clone()) {
        condition.walk(&mut |node| match node {
            Expr::Column { index, .. } if !columns.contains(index) => columns.push(*index),
            _ => {}
        });
    }
    columns
}

fn row(view: &VirtualTableContext<'_>, c: &ConstraintRow<'_>) -> Vec<Datum> {
    let key = c.foreign_key;
    let table = view.ring.catalog.tables.get(basalt_base::TableId(c.table));
    let parent = key.and_then(|key| view.ring.catalog.tables.get(key.references));
    let source = table.and_then(|table| table.partitioning.source_of(c.oid));
    let is_partitioned = table.is_some_and(|table| table.is_partitioned());
    let action = |action: Option<ReferentialAction>| {
        letter(match action {
            None => ' ',
            Some(ReferentialAction::NoAction) => 'a',
            Some(ReferentialAction::Restrict) => 'r',
            Some(ReferentialAction::Cascade) => 'c',
            Some(ReferentialAction::SetNull) => 'n',
            Some(ReferentialAction::SetDefault) => 'd',
        })
    };
    let mut row = vec![
        Datum::Oid(c.oid),
        text(c.name),
        Datum::Oid(schema_oid(&view.ring.catalog, c.schema)),
        letter(c.kind),
        Datum::Bool(c.deferral != Deferral::NotDeferrable),
        Datum::Bool(c.deferral == Deferral::InitiallyDeferred),
        Datum::Bool(c.is_validated),
        Datum::Oid(c.table),
        Datum::Oid(c.domain),
        Datum::Oid(c.index),
        Datum::Oid(source.filter(|_| c.kind != 'c').unwrap_or(0)),
        Datum::Oid(key.map_or(0, |key| key.references.0)),
        action(key.map(|key| key.on_update)),
        action(key.map(|key| key.on_delete)),
        letter(key.map_or(' ', |key| if key.match_full { 'f' } else { 's' })),
        Datum::Bool(source.is_none()),
        Datum::Int4(source.is_some().into()),
        Datum::Bool(c.kind != 'c' && source.is_none() && !(c.kind == 'f' && is_partitioned)),
        c.columns.clone(),
        key.zip(parent).map_or(Datum::Null, |(key, parent)| attnums(parent, &key.referenced)),
    ];
    if let (Some(key), Some(parent), Some(child)) = (key, parent, table) {
        row.extend(equality_operators(key, parent, child));
    }
    row.resize(23, Datum::Null);
    let with_list = key.filter(|key| !key.delete_sets.is_empty());
    row.push(
        with_list
            .zip(table)
            .map_or(Datum::Null, |(key, table)| attnums(table, &key.columns_set_on_delete())),
    );
    row.extend([c.operators.clone(), c.condition.clone()]);
    row
}
