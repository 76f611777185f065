//! The system catalogs that describe relations: `pg_class`, `pg_attribute`, `pg_index` and related
//! tables and views.

use basalt_base::IndexId;
use basalt_catalog::access::AclObject;
use basalt_catalog::canonical_form::Style;
use basalt_catalog::ddl::namespaces::{PG_CATALOG, PUBLIC_NAMESPACE, TEMPORARY_PREFIX};
use basalt_catalog::ddl::{PG_CLASS, PG_NAMESPACE};
use basalt_catalog::index_deparse;
use basalt_catalog::roles::ADMIN;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::SqlType::{
    Bool, Char, Float4, Int2, Int2Array, Int2Vector, Int4, Name, Oid, OidArray, OidVector, Text,
    TextArray,
};
use basalt_types::composite::CompositeDef;
use basalt_types::extension::Extension;
use basalt_types::replica_identity::ReplicaIdentity;
use basalt_types::schema::{
    ColumnIndex, Deferral, Distribution, Identity, IndexDef, RelationKind, TableDef,
};
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};
use basalt_types::{Datum, SqlType, quote_identifier};

use super::acl::stored_acl;
use super::deparse::{create_index, view_definition};
use super::functions::stored_text::display_text;
use super::operator_classes::operator_class;
use super::{
    HEAP, IndexInfo, PUBLIC_COMMENT, alignment, collation_oid, constraints, is_by_value,
    schema_oid, storage, table, visible_indexes,
};
use crate::virtual_table::{
    VirtualTable, VirtualTableContext, all, array, int, letter, small, system_relations, text,
    text_or_null, user_relations, user_tables, user_views,
};

/// The position in `pg_class` of `relpages`, which `reltuples` follows.
const RELPAGES: usize = 9;
/// The size of PostgreSQL's pages, in which `relpages` counts.
const PAGE_BYTES: f64 = 8_192.0;

pub(super) static TABLES: [VirtualTable; 10] = [
    table(
        1259,
        "pg_class",
        &[
            ("oid", Oid),
            ("relname", Name),
            ("relnamespace", Oid),
            ("reltype", Oid),
            ("reloftype", Oid),
            ("relowner", Oid),
            ("relam", Oid),
            ("relfilenode", Oid),
            ("reltablespace", Oid),
            ("relpages", Int4),
            ("reltuples", Float4),
            ("relallvisible", Int4),
            ("reltoastrelid", Oid),
            ("relhasindex", Bool),
            ("relisshared", Bool),
            ("relpersistence", Char),
            ("relkind", Char),
            ("relnatts", Int2),
            ("relchecks", Int2),
            ("relhasrules", Bool),
            ("relhastriggers", Bool),
            ("relhassubclass", Bool),
            ("relrowsecurity", Bool),
            ("relforcerowsecurity", Bool),
            ("relispopulated", Bool),
            ("relreplident", Char),
            ("relispartition", Bool),
            ("relrewrite", Oid),
            ("relfrozenxid", SqlType::Xid),
            ("relminmxid", SqlType::Xid),
            ("relacl", TextArray),
            ("reloptions", TextArray),
            ("relpartbound", Text),
        ],
        classes,
    ),
    table(
        1249,
        "pg_attribute",
        &[
            ("attrelid", Oid),
            ("attname", Name),
            ("atttypid", Oid),
            ("attstattarget", Int4),
            ("attlen", Int2),
            ("attnum", Int2),
            ("attndims", Int4),
            ("attcacheoff", Int4),
            ("atttypmod", Int4),
            ("attbyval", Bool),
            ("attalign", Char),
            ("attstorage", Char),
            ("attcompression", Char),
            ("attnotnull", Bool),
            ("atthasdef", Bool),
            ("atthasmissing", Bool),
            ("attidentity", Char),
            ("attgenerated", Char),
            ("attisdropped", Bool),
            ("attislocal", Bool),
            ("attinhcount", Int4),
            ("attcollation", Oid),
            ("attacl", TextArray),
            ("attoptions", TextArray),
            ("attfdwoptions", TextArray),
            ("attmissingval", TextArray),
        ],
        attributes,
    ),
    table(
        2604,
        "pg_attrdef",
        &[("oid", Oid), ("adrelid", Oid), ("adnum", Int2), ("adbin", Text)],
        defaults,
    ),
    table(
        2610,
        "pg_index",
        &[
            ("indexrelid", Oid),
            ("indrelid", Oid),
            ("indnatts", Int2),
            ("indnkeyatts", Int2),
            ("indisunique", Bool),
            ("indnullsnotdistinct", Bool),
            ("indisprimary", Bool),
            ("indisexclusion", Bool),
            ("indimmediate", Bool),
            ("indisclustered", Bool),
            ("indisvalid", Bool),
            ("indcheckxmin", Bool),
            ("indisready", Bool),
            ("indislive", Bool),
            ("indisreplident", Bool),
            ("indkey", Int2Vector),
            ("indcollation", OidVector),
            ("indclass", OidVector),
            ("indoption", Int2Vector),
            ("indexprs", Text),
            ("indpred", Text),
        ],
        indexes,
    ),
    table(
        2606,
        "pg_constraint",
        &[
            ("oid", Oid),
            ("conname", Name),
            ("connamespace", Oid),
            ("contype", Char),
            ("condeferrable", Bool),
            ("condeferred", Bool),
            ("convalidated", Bool),
            ("conrelid", Oid),
            ("contypid", Oid),
            ("conindid", Oid),
            ("conparentid", Oid),
            ("confrelid", Oid),
            ("confupdtype", Char),
            ("confdeltype", Char),
            ("confmatchtype", Char),
            ("conislocal", Bool),
            ("coninhcount", Int4),
            ("connoinherit", Bool),
            ("conkey", Int2Array),
            ("confkey", Int2Array),
            ("conpfeqop", OidArray),
            ("conppeqop", OidArray),
            ("conffeqop", OidArray),
            ("confdelsetcols", Int2Array),
            ("conexclop", OidArray),
            ("conbin", Text),
        ],
        constraints::rows,
    ),
    table(
        12_010,
        "pg_tables",
        &[
            ("schemaname", Name),
            ("tablename", Name),
            ("tableowner", Name),
            ("tablespace", Name),
            ("hasindexes", Bool),
            ("hasrules", Bool),
            ("hastriggers", Bool),
            ("rowsecurity", Bool),
        ],
        pg_tables,
    ),
    table(
        12_011,
        "pg_indexes",
        &[
            ("schemaname", Name),
            ("tablename", Name),
            ("indexname", Name),
            ("tablespace", Name),
            ("indexdef", Text),
        ],
        pg_indexes,
    ),
    table(
        12_012,
        "pg_views",
        &[("schemaname", Name), ("viewname", Name), ("viewowner", Name), ("definition", Text)],
        pg_views,
    ),
    table(
        12_031,
        "pg_matviews",
        &[
            ("schemaname", Name),
            ("matviewname", Name),
            ("matviewowner", Name),
            ("tablespace", Name),
            ("hasindexes", Bool),
            ("ispopulated", Bool),
            ("definition", Text),
        ],
        pg_matviews,
    ),
    table(
        2609,
        "pg_description",
        &[("objoid", Oid), ("classoid", Oid), ("objsubid", Int4), ("description", Text)],
        descriptions,
    ),
];

/// The fields of a `pg_class` row that vary between relations.
struct ClassRow<'a> {
    oid: u32,
    name: &'a str,
    schema: u32,
    owner: u32,
    access_method: u32,
    kind: char,
    columns: usize,
    checks: usize,
    /// Reported as `relhastriggers`. PostgreSQL enforces foreign keys with triggers on both tables,
    /// and psql looks for foreign keys only if that flag is set.
    has_triggers: bool,
    has_index: bool,
    is_populated: bool,
    replica_identity: char,
    persistence: char,
    acl: Datum,
    options: Datum,
    /// The user-defined relation that the row describes, if it is not an index or a type.
    table: Option<&'a TableDef>,
    is_partition: bool,
    bound: Option<String>,
}

/// Returns the number of rows of `table` and its partitions, or `None` if none has been sampled.
fn sampled_rows(view: &VirtualTableContext<'_>, table: &TableDef) -> Option<f64> {
    let partitions = table.partitioning.partitions.iter();
    let partitions = partitions.filter_map(|partition| view.ring.catalog.by_id(partition.table));
    let own = view.statistics.get(&table.id).map(|statistics| statistics.rows);
    partitions.filter_map(|partition| sampled_rows(view, partition)).chain(own).reduce(|a, b| a + b)
}

fn classes(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for table in user_relations(view) {
        let indexes = visible_indexes(table);
        let schema = schema_oid(&view.ring.catalog, &table.schema);
        let owner = table.owner.0;
        let persistence = match table.schema.starts_with(TEMPORARY_PREFIX) {
            true => 't',
            false if table.unlogged => 'u',
            false => 'p',
        };
        let mut row = class(&ClassRow {
            oid: table.id.0,
            name: &table.name,
            schema,
            owner,
            access_method: if table.has_rows() && !table.is_partitioned() {
                super::table_access_method(table)
            } else {
                0
            },
            kind: match table.kind {
                RelationKind::Table if table.is_partitioned() => 'p',
                RelationKind::Table => 'r',
                RelationKind::IndexTable { .. } => 'i',
                RelationKind::Sequence(_) => 'S',
                RelationKind::View(_) => 'v',
                RelationKind::MaterializedView { .. } => 'm',
            },
            columns: attribute_count(table),
            checks: table.constraints.checks.len(),
            has_triggers: has_triggers(table),
            has_index: !indexes.is_empty(),
            is_populated: table.is_populated(),
            replica_identity: if table.has_rows() { table.replica_identity.code() } else { 'n' },
            persistence,
            acl: stored_acl(&view.ring.catalog, AclObject::Relation(table.id)),
            options: storage_parameters(view, table),
            table: Some(table),
            is_partition: table.is_partition(),
            bound: super::partitions::bound_definition(&view.ring.catalog, table),
        });
        if let Some(statistics) = view.statistics.get(&table.id) {
            let width: usize = statistics.columns.iter().map(|column| column.width).sum();
            let pages = (statistics.rows * width as f64 / PAGE_BYTES).ceil();
            row[RELPAGES] = Datum::Int4(pages as i32);
        }
        let tuples = sampled_rows(view, table).map(|rows| Datum::Float4(rows as f32));
        if let Some(tuples) = &tuples {
            row[RELPAGES + 1] = tuples.clone();
        }
        rows.push(row);
        let selected = indexes.iter().filter(|index| view.selects(index.oid, index.name));
        rows.extend(selected.map(|index| {
            let mut row = class(&ClassRow {
                oid: index.oid,
                name: index.name,
                schema,
                owner,
                access_method: index.method_oid(),
                kind: if table.is_partitioned() { 'I' } else { 'i' },
                columns: index.columns.len() + index.include.len(),
                checks: 0,
                has_triggers: false,
                has_index: false,
                is_populated: true,
                replica_identity: 'n',
                persistence,
                acl: Datum::Null,
                options: match &index.options.parameters[..] {
                    [] => Datum::Null,
                    set => array(set.iter().map(|of| text(format!("{}={}", of.name, of.value)))),
                },
                table: None,
                is_partition: table.partitioning.source_of(index.oid).is_some(),
                bound: None,
            });
            row[RELHASSUBCLASS] = Datum::Bool(!table.partitioning.partitions.is_empty());
            let is_partial =
                table.indexes.iter().any(|def| def.id.0 == index.oid && def.is_partial);
            if let Some(tuples) = tuples.clone().filter(|_| !is_partial && !table.is_partitioned())
            {
                row[RELPAGES + 1] = tuples;
            }
            row
        }));
    }
    rows.extend(composites(view).map(|(def, type_def)| {
        let mut row = class(&ClassRow {
            oid: def.relation_oid,
            name: &def.name,
            schema: schema_oid(&view.ring.catalog, &type_def.schema),
            owner: type_def.owner.0,
            access_method: 0,
            kind: 'c',
            columns: def.last_field_id as usize,
            checks: 0,
            has_triggers: false,
            has_index: false,
            is_populated: true,
            replica_identity: 'n',
            persistence: 'p',
            acl: Datum::Null,
            options: Datum::Null,
            table: None,
            is_partition: false,
            bound: None,
        });
        row[RELTYPE] = Datum::Oid(def.oid);
        row
    }));
    rows.extend(system_relations(view).map(|(schema, t)| {
        class(&ClassRow {
            oid: t.oid,
            name: t.name,
            schema: schema_oid(&view.ring.catalog, schema),
            owner: ADMIN.0,
            access_method: if is_view(t) { 0 } else { HEAP },
            kind: if is_view(t) { 'v' } else { 'r' },
            columns: t.columns.len(),
            checks: 0,
            has_triggers: false,
            has_index: false,
            is_populated: true,
            replica_identity: 'n',
            persistence: 'p',
            acl: Datum::Null,
            options: Datum::Null,
            table: None,
            is_partition: false,
            bound: None,
        })
    }));
    rows
}

/// Returns whether `table` would have triggers in PostgreSQL, which enforces foreign keys and
/// deferrable keys with them.
fn has_triggers(table: &TableDef) -> bool {
    let is_deferrable = |index: &IndexDef| index.deferral() != Deferral::NotDeferrable;
    !table.constraints.triggers.is_empty()
        || !table.constraints.foreign_keys.is_empty()
        || !table.constraints.referenced_by.is_empty()
        || table.declared_indexes().iter().any(is_deferrable)
}

/// Returns `reloptions`: the parameters of `CREATE TABLE … WITH (…)`. They include those that
/// reproduce a declared distribution, which is how pg_dump preserves it. The dump of a table that
/// declares none can also be restored into PostgreSQL.
fn storage_parameters(view: &VirtualTableContext<'_>, table: &TableDef) -> Datum {
    let mut parameters = Vec::from_iter(
        table.options.iter().map(|option| format!("{}={}", option.name, option.value)),
    );
    if table.constraints.expiry.as_ref().is_some_and(|expiry| !expiry.is_inherited) {
        // Restoring a dump that has the text of an error fails.
        let expression = basalt_catalog::ddl::expiry_text(table);
        let expression = expression.unwrap_or_else(|error| Some(error.message));
        let expression = expression.map(|expression| display_text(view, &expression));
        parameters.extend(expression.map(|expression| format!("expires_at={expression}")));
    }
    if let Some(options) = table.view().map(|view| view.options) {
        parameters.extend(options.security_barrier.map(|on| format!("security_barrier={on}")));
        parameters.extend(options.security_invoker.map(|on| format!("security_invoker={on}")));
        parameters.extend(options.check_option.map(|of| format!("check_option={}", of.name())));
    }
    match &table.distribution {
        _ if table.kind != RelationKind::Table => {}
        Distribution::Global => parameters.push("distributed_globally=true".to_owned()),
        Distribution::Sharded { columns, tier } => {
            if !table.has_default_distribution_key {
                let key = columns.iter().map(|column| &table.columns[usize::from(*column)]);
                let names: Vec<_> = key.map(|column| quote_identifier(&column.name)).collect();
                parameters.push(format!("distributed_by={}", names.join(", ")));
            }
            // Without a key or a tier, a restored table would go to the home of its database.
            let would_move =
                !tier.is_home && table.has_default_distribution_key && view.ring.uses_homes();
            if would_move || view.ring.tiers.get(&tier.name).is_some_and(|tier| !tier.is_default) {
                parameters.push(format!("tier={}", tier.name));
            }
        }
    }
    if parameters.is_empty() { Datum::Null } else { array(parameters.into_iter().map(text)) }
}

/// Returns the user-defined composite types whose rows are needed.
fn composites<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = (&'a CompositeDef, &'a TypeDef)> + use<'a> {
    let view = *view;
    view.ring.catalog.types.iter().filter_map(move |type_def| match &type_def.kind {
        TypeKind::Composite(def) if view.selects(def.relation_oid, &def.name) => {
            Some((def, &**type_def))
        }
        _ => None,
    })
}

/// Returns whether a virtual table is reported as a view. Those that are tables in PostgreSQL are
/// reported as tables.
pub(super) fn is_view(table: &VirtualTable) -> bool {
    table.schema != PG_CATALOG || table.oid >= 12_000 || Extension::of_oid(table.oid).is_some()
}

/// The position of `reltype` in a row of `pg_class`.
const RELTYPE: usize = 3;
/// The position of `relhassubclass`.
const RELHASSUBCLASS: usize = 21;

/// The OIDs of the system tables that have the same rows in every database.
const SHARED_CATALOGS: [u32; 11] =
    [1213, 1214, 1260, 1261, 1262, 2396, 2964, 3592, 6000, 6100, 6243];

fn class(c: &ClassRow<'_>) -> Vec<Datum> {
    vec![
        Datum::Oid(c.oid),
        text(c.name),
        Datum::Oid(c.schema),
        // `reltype` must be nonzero, because some tools do not treat a relation without a row type
        // as a table.
        Datum::Oid(if matches!(c.kind, 'r' | 'p' | 'v' | 'm' | 'c') { c.oid } else { 0 }),
        Datum::Oid(0),
        Datum::Oid(c.owner),
        Datum::Oid(c.access_method),
        Datum::Oid(if matches!(c.kind, 'r' | 'i' | 'S' | 'm') { c.oid } else { 0 }),
        Datum::Oid(0),
        Datum::Int4(0),
        Datum::Float4(-1.0),
        Datum::Int4(0),
        Datum::Oid(0),
        Datum::Bool(c.has_index),
        Datum::Bool(SHARED_CATALOGS.contains(&c.oid)),
        letter(c.persistence),
        letter(c.kind),
        small(c.columns),
        small(c.checks),
        Datum::Bool(c.table.is_some_and(|table| table.query().is_some())),
        Datum::Bool(c.has_triggers),
        Datum::Bool(c.table.is_some_and(|table| !table.partitioning.partitions.is_empty())),
        Datum::Bool(c.table.is_some_and(|table| table.security.is_enabled)),
        Datum::Bool(c.table.is_some_and(|table| table.security.is_forced)),
        Datum::Bool(c.is_populated),
        letter(c.replica_identity),
        Datum::Bool(c.is_partition),
        Datum::Oid(0),
        Datum::Oid(0),
        Datum::Oid(0),
        c.acl.clone(),
        c.options.clone(),
        text_or_null(c.bound.clone()),
    ]
}

/// The fields of a `pg_attribute` row that vary between columns.
struct AttributeRow<'a> {
    relation: u32,
    name: &'a str,
    ty: SqlType,
    domain: Option<&'a DomainDef>,
    typmod: i32,
    /// The one-based column number.
    number: usize,
    not_null: bool,
    has_default: bool,
    identity: Option<Identity>,
    is_generated: bool,
}

/// The position of `attacl` in a row of `pg_attribute`.
const ATTACL_POSITION: usize = 22;
/// The position of `attislocal`, which `attinhcount` follows.
const ATTISLOCAL_POSITION: usize = 19;

fn attributes(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for table in user_relations(view) {
        let columns = table.columns.iter().zip(table.column_ids()).filter(|(c, _)| !c.hidden);
        let mut columns = columns.peekable();
        rows.extend((1..=attribute_count(table)).map(|number| {
            let Some((c, id)) = columns.next_if(|(_, id)| *id as usize == number) else {
                return dropped_attribute(table.id.0, number);
            };
            let mut row = attribute(&AttributeRow {
                relation: table.id.0,
                name: &c.name,
                ty: c.ty,
                domain: c.domain.as_deref(),
                typmod: c.typmod,
                number,
                not_null: !c.nullable,
                has_default: c.generated.is_some() || c.default.is_some() && c.identity.is_none(),
                identity: c.identity,
                is_generated: c.generated.is_some(),
            });
            row[ATTISLOCAL_POSITION] = Datum::Bool(!table.is_partition());
            row[ATTISLOCAL_POSITION + 1] = Datum::Int4(table.is_partition().into());
            row[ATTACL_POSITION] = stored_acl(&view.ring.catalog, AclObject::Column(table.id, id));
            row
        }));
        for index in visible_indexes(table) {
            let keys = index.columns.iter().map(|key| key.column);
            let columns: Vec<_> = keys.chain(index.include.iter().copied()).collect();
            let names = index_deparse::attribute_names(table, &columns);
            rows.extend(columns.iter().zip(&names).enumerate().map(|(k, (column, name))| {
                let c = &table.columns[usize::from(*column)];
                attribute(&AttributeRow {
                    relation: index.oid,
                    name,
                    ty: c.ty,
                    domain: c.domain.as_deref(),
                    typmod: c.typmod,
                    number: k + 1,
                    not_null: false,
                    has_default: false,
                    identity: None,
                    is_generated: false,
                })
            }));
        }
    }
    for (def, _) in composites(view) {
        rows.extend((1..=def.last_field_id).map(|id| {
            let Some(field) = def.position(id).map(|at| &def.fields[at]) else {
                return dropped_attribute(def.relation_oid, id as usize);
            };
            attribute(&AttributeRow {
                relation: def.relation_oid,
                name: &field.name,
                ty: field.ty,
                domain: view.ring.catalog.field_domain(def.oid, id).as_deref(),
                typmod: field.typmod,
                number: id as usize,
                not_null: false,
                has_default: false,
                identity: None,
                is_generated: false,
            })
        }));
    }
    for (_, table) in system_relations(view) {
        rows.extend(table.columns.iter().enumerate().map(|(k, (name, ty))| {
            attribute(&AttributeRow {
                relation: table.oid,
                name,
                ty: *ty,
                domain: None,
                typmod: -1,
                number: k + 1,
                not_null: false,
                has_default: false,
                identity: None,
                is_generated: false,
            })
        }));
    }
    rows
}

fn attribute(a: &AttributeRow<'_>) -> Vec<Datum> {
    let no = Datum::Bool(false);
    let dimensions =
        i32::from(a.ty.info().category == 'A' && a.domain.is_none_or(|domain| domain.is_array));
    vec![
        Datum::Oid(a.relation),
        text(a.name),
        Datum::Oid(a.domain.map_or(a.ty.info().oid, DomainDef::type_oid)),
        Datum::Int4(-1),
        Datum::Int2(a.ty.info().len),
        small(a.number),
        Datum::Int4(dimensions),
        Datum::Int4(-1),
        Datum::Int4(if a.domain.is_some() { -1 } else { a.typmod }),
        Datum::Bool(is_by_value(a.ty)),
        letter(alignment(a.ty)),
        letter(storage(a.ty)),
        text(""),
        Datum::Bool(a.not_null),
        Datum::Bool(a.has_default),
        no.clone(),
        text(match a.identity {
            None => "",
            Some(Identity::Always) => "a",
            Some(Identity::ByDefault) => "d",
        }),
        text(if a.is_generated { "s" } else { "" }),
        no,
        Datum::Bool(true),
        Datum::Int4(0),
        Datum::Oid(collation_oid(a.ty)),
        Datum::Null,
        Datum::Null,
        Datum::Null,
        Datum::Null,
    ]
}

/// Returns the number of columns reported for a table. Trailing internal columns are omitted.
/// Others are reported as dropped, because `pg_dump` requires consecutive column numbers.
fn attribute_count(table: &TableDef) -> usize {
    table
        .columns
        .iter()
        .rposition(|c| !c.hidden || c.is_dropped)
        .map_or(0, |last| table.column_id(last as ColumnIndex) as usize)
}

fn dropped_attribute(relation: u32, number: usize) -> Vec<Datum> {
    let mut row = attribute(&AttributeRow {
        relation,
        name: &format!("........pg.dropped.{number}........"),
        ty: SqlType::Int4,
        domain: None,
        typmod: -1,
        number,
        not_null: false,
        has_default: false,
        identity: None,
        is_generated: false,
    });
    row[ATTTYPID_POSITION] = Datum::Oid(0);
    (row[ATTSTATTARGET_POSITION], row[ATTISDROPPED_POSITION]) = (Datum::Int4(0), Datum::Bool(true));
    row
}

/// The position of `attisdropped` in a `pg_attribute` row.
const ATTISDROPPED_POSITION: usize = 18;
/// The position of `atttypid`.
const ATTTYPID_POSITION: usize = 2;
/// The position of `attstattarget`.
const ATTSTATTARGET_POSITION: usize = 3;

/// Returns the rows of `pg_attrdef`. `adbin` holds SQL text, so `pg_get_expr` does not need to
/// deparse it. Defaults have no stored OID; see [`default_oid`].
fn defaults(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for table in user_tables(view) {
        for (k, column) in table.columns.iter().enumerate() {
            let generated = index_deparse::deparse_generation_expr(
                table,
                k as ColumnIndex,
                DeparseStyle::Definition,
            );
            let default = column.default.as_ref().filter(|_| column.identity.is_none());
            let print = |tree| basalt_catalog::stored_tree::text(tree, &*view.ring.catalog);
            let Some(value) = generated.or_else(|| default.map(print)).filter(|_| !column.hidden)
            else {
                continue;
            };
            rows.push(vec![
                Datum::Oid(default_oid(table, k)),
                Datum::Oid(table.id.0),
                Datum::Int2(table.attnum(k as ColumnIndex)),
                text(value),
            ]);
        }
    }
    rows
}

/// Returns the OID of a view's rule. A view has no column defaults, so the rule reuses the OID that
/// its first default would have.
pub(super) fn rule_oid(view: &TableDef) -> u32 {
    default_oid(view, 0)
}

/// Derives the OID of a column's default from the table's OID and the zero-based column position
/// `k`.
pub(super) fn default_oid(table: &TableDef, k: usize) -> u32 {
    let number = u32::try_from(k + 1).unwrap_or(u32::MAX);
    table.id.0.wrapping_add(number << 21)
}

/// Returns all user-visible indexes, each with its table.
pub(super) fn all_indexes<'a>(
    view: &VirtualTableContext<'a>,
) -> impl Iterator<Item = (&'a TableDef, IndexInfo<'a>)> + use<'a> {
    let tables = user_relations(view).filter(|t| t.has_rows());
    tables.flat_map(|t| visible_indexes(t).into_iter().map(move |i| (t, i)))
}

pub(super) fn key_attnums(table: &TableDef, index: &IndexInfo<'_>) -> Datum {
    array(index.columns.iter().map(|key| key_attnum(table, key.column)))
}

/// Returns the number of the column that is the index key `key`, or 0 for an expression.
fn key_attnum(table: &TableDef, key: ColumnIndex) -> Datum {
    Datum::Int2(index_deparse::plain_column(table, key).map_or(0, |column| table.attnum(column)))
}

fn indexes(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let (yes, no) = (Datum::Bool(true), Datum::Bool(false));
    all_indexes(view)
        .map(|(table, index)| {
            let key_type = |k: u16| table.columns[usize::from(k)].ty;
            let collations =
                index.columns.iter().map(|k| Datum::Oid(collation_oid(key_type(k.column))));
            let options = index
                .columns
                .iter()
                .map(|k| Datum::Int2(i16::from(k.descending) | i16::from(k.nulls_first) << 1));
            let expressions = index
                .columns
                .iter()
                .filter(|k| index_deparse::plain_column(table, k.column).is_none());
            let expressions = expressions.filter_map(|k| {
                index_deparse::deparse_generation_expr(table, k.column, DeparseStyle::Definition)
            });
            let expressions: Vec<String> = expressions.collect();
            let expressions = (!expressions.is_empty()).then(|| expressions.join(", "));
            let predicate = index.predicate.and_then(|position| {
                index_deparse::deparse_generation_expr(table, position, DeparseStyle::Definition)
            });
            let keys = index.columns.iter().map(|key| key.column);
            let columns = keys.chain(index.include.iter().copied());
            vec![
                Datum::Oid(index.oid),
                Datum::Oid(table.id.0),
                small(index.columns.len() + index.include.len()),
                small(index.columns.len()),
                Datum::Bool(index.unique),
                Datum::Bool(index.nulls_not_distinct),
                Datum::Bool(index.primary),
                Datum::Bool(index.exclusion.is_some()),
                Datum::Bool(index.deferral == Deferral::NotDeferrable),
                no.clone(),
                Datum::Bool(view.ring.catalog.tables.is_valid_index(table, index.oid)),
                no.clone(),
                yes.clone(),
                yes.clone(),
                Datum::Bool(table.replica_identity == ReplicaIdentity::Index(IndexId(index.oid))),
                array(columns.map(|column| key_attnum(table, column))),
                array(collations),
                array(
                    index.columns.iter().enumerate().map(|(at, key)| {
                        Datum::Oid(operator_class(key_type(key.column), &index, at))
                    }),
                ),
                array(options),
                text_or_null(expressions),
                text_or_null(predicate),
            ]
        })
        .collect()
}

fn pg_tables(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let users = &view.ring.catalog.users;
    let row = |schema: &str, name: &str, owner, table: Option<&TableDef>| {
        let has = |property: fn(&TableDef) -> bool| Datum::Bool(table.is_some_and(property));
        vec![
            text(schema),
            text(name),
            text(users.get(owner).map_or("", |u| u.name.as_str())),
            Datum::Null,
            has(|table| !visible_indexes(table).is_empty()),
            Datum::Bool(false),
            has(has_triggers),
            has(|table| table.security.is_enabled),
        ]
    };
    let own = user_tables(view).map(|t| row(&t.schema, &t.name, t.owner, Some(t)));
    let system = all().filter(|t| view.selects(t.oid, t.name) && !is_view(t));
    own.chain(system.map(|t| row(t.schema, t.name, ADMIN, None))).collect()
}

fn pg_indexes(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    all_indexes(view)
        .map(|(table, index)| {
            vec![
                text(table.schema.as_str()),
                text(table.name.as_str()),
                text(index.name),
                Datum::Null,
                text(display_text(view, &create_index(table, &index, DeparseStyle::Definition))),
            ]
        })
        .collect()
}

fn pg_matviews(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let users = &view.ring.catalog.users;
    let is_materialized = |t: &&TableDef| matches!(t.kind, RelationKind::MaterializedView { .. });
    let row = |table: &TableDef| {
        vec![
            text(table.schema.as_str()),
            text(table.name.as_str()),
            text(users.get(table.owner).map_or("", |u| u.name.as_str())),
            Datum::Null,
            Datum::Bool(!table.indexes.is_empty()),
            Datum::Bool(table.is_populated()),
            text_or_null(
                table
                    .query()
                    .map(|_| display_text(view, &view_definition(view.ring, table, Style::Plain))),
            ),
        ]
    };
    user_relations(view).filter(is_materialized).map(row).collect()
}

fn descriptions(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |class: u32, oid: u32, part: usize, comment: &str| {
        vec![Datum::Oid(oid), Datum::Oid(class), int(part), text(comment)]
    };
    let objects = view.ring.catalog.comments.iter().filter(|(_, oid, _)| view.selects(*oid, ""));
    let mut rows: Vec<_> = objects.map(|(class, oid, text)| row(class, oid, 0, text)).collect();
    if view.ring.catalog.comments.get(PG_NAMESPACE, PUBLIC_NAMESPACE.0).is_none() {
        rows.push(row(PG_NAMESPACE, PUBLIC_NAMESPACE.0, 0, PUBLIC_COMMENT));
    }
    for table in user_relations(view) {
        let columns = table.column_ids().zip(&table.columns);
        let commented = columns.filter_map(|(id, c)| Some((id as usize, c.comment.as_ref()?)));
        rows.extend(commented.map(|(number, text)| row(PG_CLASS, table.id.0, number, text)));
    }
    rows
}

fn pg_views(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let users = &view.ring.catalog.users;
    let name = |owner| text(users.get(owner).map_or("", |u| u.name.as_str()));
    let own = user_views(view).map(|(relation, _)| {
        let (schema, owner) = (text(relation.schema.as_str()), name(relation.owner));
        vec![
            schema,
            text(relation.name.as_str()),
            owner,
            text(display_text(view, &view_definition(view.ring, relation, Style::Plain))),
        ]
    });
    let system = system_relations(view).filter(|(_, t)| is_view(t));
    own.chain(system.map(|(schema, t)| vec![text(schema), text(t.name), name(ADMIN), Datum::Null]))
        .collect()
}
