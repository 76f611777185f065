//! The system catalogs for sequences and dependencies: `pg_sequence`, `pg_sequences`, `pg_rewrite`
//! and `pg_depend`.

use basalt_catalog::catalog::Access;
use basalt_types::Datum;
use basalt_types::SqlType::{Bool, Char, Int4, Int8, Name, Oid, Regtype, Text};
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableDef;

use super::relations::rule_oid;
use super::table;
use super::types_and_functions::regtype;
use crate::virtual_table::{
    VirtualTable, VirtualTableContext, letter, text, user_relations, user_sequences,
};

pub(super) static TABLES: [VirtualTable; 4] = [
    table(
        2224,
        "pg_sequence",
        &[
            ("seqrelid", Oid),
            ("seqtypid", Oid),
            ("seqstart", Int8),
            ("seqincrement", Int8),
            ("seqmax", Int8),
            ("seqmin", Int8),
            ("seqcache", Int8),
            ("seqcycle", Bool),
        ],
        sequences,
    ),
    table(
        12_030,
        "pg_sequences",
        &[
            ("schemaname", Name),
            ("sequencename", Name),
            ("sequenceowner", Name),
            ("data_type", Regtype),
            ("start_value", Int8),
            ("min_value", Int8),
            ("max_value", Int8),
            ("increment_by", Int8),
            ("cycle", Bool),
            ("cache_size", Int8),
            ("last_value", Int8),
        ],
        sequence_view,
    ),
    table(
        2618,
        "pg_rewrite",
        &[
            ("oid", Oid),
            ("rulename", Name),
            ("ev_class", Oid),
            ("ev_type", Char),
            ("ev_enabled", Char),
            ("is_instead", Bool),
            ("ev_qual", Text),
            ("ev_action", Text),
        ],
        rules,
    ),
    table(
        2608,
        "pg_depend",
        &[
            ("classid", Oid),
            ("objid", Oid),
            ("objsubid", Int4),
            ("refclassid", Oid),
            ("refobjid", Oid),
            ("refobjsubid", Int4),
            ("deptype", Char),
        ],
        super::dependencies::dependencies,
    ),
];

fn sequences(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for (relation, s) in user_sequences(view) {
        rows.push(vec![
            Datum::Oid(relation.id.0),
            Datum::Oid(s.ty.info().oid),
            Datum::Int8(s.start),
            Datum::Int8(s.increment),
            Datum::Int8(s.max),
            Datum::Int8(s.min),
            Datum::Int8(s.cache),
            Datum::Bool(s.cycle),
        ]);
    }
    rows
}

/// Returns the rows of `pg_sequences`. Only the sequence's leader knows `last_value`, so that
/// column holds the sequence's OID, to which the binder applies `pg_sequence_last_value`. It is
/// NULL if the user may not read the sequence.
fn sequence_view(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let users = &view.ring.catalog.users;
    let mut rows = Vec::new();
    for (relation, s) in user_sequences(view) {
        let read = Access::Relation(relation, Privileges::USAGE | Privileges::SELECT);
        let is_readable = view.ring.catalog.check(view.user, read).is_ok();
        rows.push(vec![
            text(relation.schema.as_str()),
            text(relation.name.as_str()),
            text(users.get(relation.owner).map_or("", |u| u.name.as_str())),
            regtype(s.ty),
            Datum::Int8(s.start),
            Datum::Int8(s.min),
            Datum::Int8(s.max),
            Datum::Int8(s.increment),
            Datum::Bool(s.cycle),
            Datum::Int8(s.cache),
            if is_readable { Datum::Int8(relation.id.0.into()) } else { Datum::Null },
        ]);
    }
    rows
}

/// Returns the rows of `pg_rewrite`: one `_RETURN` rule per view, because PostgreSQL implements a
/// view as a table with a rewrite rule.
fn rules(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let views = user_relations(view).filter(|relation| relation.query().is_some());
    let rule = |relation: &TableDef| {
        vec![
            Datum::Oid(rule_oid(relation)),
            text("_RETURN"),
            Datum::Oid(relation.id.0),
            letter('1'),
            letter('O'),
            Datum::Bool(true),
            text("<>"),
            Datum::text(rule_action(relation)),
        ]
    };
    views.map(rule).collect()
}

/// Returns the part of PostgreSQL's query tree for `view` that tells which column of which relation
/// each of its columns shows. PostgREST finds the keys of a view in this way.
fn rule_action(view: &TableDef) -> String {
    let Some(def) = view.query() else { return "<>".to_owned() };
    let mut origins = def.origins.clone();
    if origins.is_empty() {
        let origin = |number: &u32| def.base.filter(|_| *number > 0).map(|base| (base.0, *number));
        origins.extend(def.base_columns.iter().map(|number| origin(number).unwrap_or_default()));
    }
    let entries = (1..).zip(origins).map(|(number, (relation, column)): (u32, _)| {
        format!("{{TARGETENTRY :resno {number} :resorigtbl {relation} :resorigcol {column}}}")
    });
    format!("({{QUERY :commandType 1 :targetList ({})}})", Vec::from_iter(entries).join(" "))
}
