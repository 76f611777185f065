//! Sequences, and what depends on what: `pg_sequence`, `pg_sequences`, `pg_rewrite`, `pg_depend`.

use basalt_catalog::ddl::sequences::named_in;
use basalt_types::Datum;
use basalt_types::SqlType::{Bool, Char, Int4, Int8, Name, Oid, Text};
use basalt_types::schema::{TableDef, ViewDef};

use super::relations::default_oid;
use super::{shown_indexes, table};
use crate::virtual_table::{View, VirtualTable, letter, text, user_relations, user_sequences};

/// The oid of `pg_class`, as `pg_depend` names the kind of an object.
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

fn sequences(view: &View<'_>) -> Vec<Vec<Datum>> {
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

/// `last_value` is NULL: only the leader of a sequence knows it, and `SELECT last_value FROM s` asks there.
fn sequence_view(view: &View<'_>) -> Vec<Vec<Datum>> {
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

/// The rules of views: in PostgreSQL a view is a table with a rule that replaces it by its query.
fn rules(view: &View<'_>) -> Vec<Vec<Datum>> {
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

/// A view has no defaults, so its rule has the oid of the first.
fn rule_oid(view: &TableDef) -> u32 {
    default_oid(view, 0)
}

/// The primary keys that a view may need: where rows are grouped by one, the other columns of its table may be named.
fn needed_keys<'a>(view: &'a View<'_>, query: &'a ViewDef) -> impl Iterator<Item = u32> + 'a {
    // The words may be in a literal, too: a dependency too many does no harm.
    let is_grouped = query.query.to_ascii_uppercase().contains("GROUP BY");
    let sources = query.sources.iter().filter(move |_| is_grouped);
    let tables = sources.filter_map(move |source| view.ring.catalog.by_id(*source));
    tables.flat_map(|table| shown_indexes(table)).filter(|key| key.primary).map(|key| key.oid)
}

/// Sequences depend on the columns they belong to: `i` where the column is an identity, else `a`. Defaults depend on the
/// sequences that they name, and the rules of views on what they read: so `pg_dump` knows what has to be made first.
fn dependencies(view: &View<'_>) -> Vec<Vec<Datum>> {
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
            let keys = needed_keys(view, query);
            rows.extend(keys.map(|key| depends(rule, (PG_CONSTRAINT, key), 'n')));
        }
        for (at, column) in relation.columns.iter().enumerate() {
            let named = column.default.iter().filter(|_| column.identity.is_none());
            let default = (PG_ATTRDEF, default_oid(relation, at));
            let sequences = named.flat_map(|text| named_in(text));
            rows.extend(sequences.map(|id| depends(default, (PG_CLASS, id.0), 'n')));
        }
    }
    rows
}
