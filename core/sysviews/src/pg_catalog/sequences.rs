//! The system catalogs for sequences and dependencies: `pg_sequence`, `pg_sequences`, `pg_rewrite`
//! and `pg_depend`.

use basalt_catalog::ddl::sequences::referenced_sequences;
use basalt_types::Datum;
use basalt_types::SqlType::{Bool, Char, Int4, Int8, Name, Oid, Text};
use basalt_types::schema::{TableDef, ViewDef};

use super::relations::default_oid;
use super::{table, visible_indexes};
use crate::virtual_table::{
    VirtualTable, VirtualTableContext, letter, text, user_relations, user_sequences,
};

/// The OID of `pg_class`. `pg_depend` identifies an object's kind by the OID of its system catalog.
const PG_CLASS: u32 = 1259;
const PG_ATTRDEF: u32 = 2604;
const PG_CONSTRAINT: u32 = 2606;
const PG_PROC: u32 = 1255;
const PG_REWRITE: u32 = 2618;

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
            ("data_type", Text),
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
        dependencies,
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

/// Returns the rows of `pg_sequences`. `last_value` is NULL because only the leader of the
/// sequence's shard knows it; use `SELECT last_value FROM s` instead.
fn sequence_view(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let users = &view.ring.catalog.users;
    let mut rows = Vec::new();
    for (relation, s) in user_sequences(view) {
        rows.push(vec![
            text(relation.schema.as_str()),
            text(relation.name.as_str()),
            text(users.get(relation.owner).map_or("", |u| u.name.as_str())),
            text(s.ty.info().sql_name),
            Datum::Int8(s.start),
            Datum::Int8(s.min),
            Datum::Int8(s.max),
            Datum::Int8(s.increment),
            Datum::Bool(s.cycle),
            Datum::Int8(s.cache),
            Datum::Null,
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
            text("<>"),
        ]
    };
    views.map(rule).collect()
}

/// Returns the OID of a view's rule. A view has no column defaults, so the rule reuses the OID that
/// its first default would have.
fn rule_oid(view: &TableDef) -> u32 {
    default_oid(view, 0)
}

/// Returns the OIDs of the primary keys that the view defined by `query` may depend on: those of
/// its source tables if it contains `GROUP BY`, and otherwise none. The dependency exists because a
/// query that groups by a primary key may select the table's other columns.
fn primary_key_dependencies<'a>(
    view: &'a VirtualTableContext<'_>,
    query: &'a ViewDef,
) -> impl Iterator<Item = u32> + 'a {
    // This can also match a string literal, but a spurious dependency is harmless.
    let is_grouped = query.query.to_ascii_uppercase().contains("GROUP BY");
    let sources = query.sources.iter().filter(move |_| is_grouped);
    let tables = sources.filter_map(move |source| view.ring.catalog.by_id(*source));
    tables.flat_map(|table| visible_indexes(table)).filter(|key| key.primary).map(|key| key.oid)
}

/// Returns the rows of `pg_depend`, from which `pg_dump` derives the order of object creation. An
/// owned sequence depends on its column, with type `i` for an identity column and `a` otherwise. A
/// default depends on the sequences that it references, and a view's rule on the objects that the
/// view reads. A foreign key depends on the referenced index, which in turn depends on its
/// constraint, so that a parallel restore creates them in order.
fn dependencies(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for (relation, s) in user_sequences(view) {
        let Some(owner) = s.owner else { continue };
        rows.push(vec![
            Datum::Oid(PG_CLASS),
            Datum::Oid(relation.id.0),
            Datum::Int4(0),
            Datum::Oid(PG_CLASS),
            Datum::Oid(owner.table.0),
            Datum::Int4(i32::from(owner.column) + 1),
            letter(if owner.identity { 'i' } else { 'a' }),
        ]);
    }
    let depends = |(class, oid): (u32, u32), (other_class, other): (u32, u32), kind: char| {
        vec![
            Datum::Oid(class),
            Datum::Oid(oid),
            Datum::Int4(0),
            Datum::Oid(other_class),
            Datum::Oid(other),
            Datum::Int4(0),
            letter(kind),
        ]
    };
    for relation in user_relations(view) {
        if let Some(query) = relation.query() {
            let rule = (PG_REWRITE, rule_oid(relation));
            rows.push(depends(rule, (PG_CLASS, relation.id.0), 'i'));
            rows.extend(query.sources.iter().map(|source| {
                let is_relation = view.ring.catalog.by_id(*source).is_some();
                depends(rule, (if is_relation { PG_CLASS } else { PG_PROC }, source.0), 'n')
            }));
            let keys = primary_key_dependencies(view, query);
            rows.extend(keys.map(|key| depends(rule, (PG_CONSTRAINT, key), 'n')));
        }
        for key in visible_indexes(relation).iter().filter(|index| index.is_constraint) {
            rows.push(depends((PG_CLASS, key.oid), (PG_CONSTRAINT, key.oid), 'i'));
        }
        for key in &relation.constraints.foreign_keys {
            rows.push(depends((PG_CONSTRAINT, key.id.0), (PG_CLASS, key.index.0), 'n'));
        }
        for (position, column) in relation.columns.iter().enumerate() {
            let named = column.default.iter().filter(|_| column.identity.is_none());
            let default = (PG_ATTRDEF, default_oid(relation, position));
            let sequences = named.flat_map(|text| referenced_sequences(text));
            rows.extend(sequences.map(|id| depends(default, (PG_CLASS, id.0), 'n')));
        }
    }
    rows
}
