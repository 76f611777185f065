//! The system catalogs for types, functions and collations.
//!
//! `pg_proc` lists the functions that statements can call and also all I/O functions that `pg_type`
//! references, because drivers check whether `typinput` is `array_in` or join `typreceive` with
//! `pg_proc`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use basalt_catalog::access::AclObject;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::built_in_routines;
use basalt_catalog::roles::ADMIN;
use basalt_catalog::stored_tree;
use basalt_expr::aggregate::{AGGREGATES, Aggregate};
use basalt_expr::function::{self, Function, Volatility};
use basalt_types::SqlType::{
    Bool, Char, CharArray, Float4, Int2, Int4, Name, Oid, OidArray, OidVector, Regproc, Text,
    TextArray,
};
use basalt_types::composite::ROW_ARRAY_OID_OFFSET;
use basalt_types::function_def::{
    FunctionBody, FunctionDef, FunctionVolatility, ParallelSafety, Parameter, ParameterMode,
    ROUTE_BY,
};
use basalt_types::stored_tree::StoredTree;
use basalt_types::user_type::{DomainDef, TypeKind};
use basalt_types::{Datum, SqlType};

use super::acl::stored_acl;
use super::extensions::schema_of;
use super::functions::stored_text::display_text;
use super::{PG_CATALOG_OID, alignment, collation_oid, is_by_value, schema_oid, storage, table};
use crate::lookup::LookupKeys;
use crate::virtual_table::{
    VirtualTable, VirtualTableContext, array, letter, small, text, user_relations,
};

pub(super) static TABLES: [VirtualTable; 4] = [
    table(
        3501,
        "pg_enum",
        &[("oid", Oid), ("enumtypid", Oid), ("enumsortorder", Float4), ("enumlabel", Name)],
        enum_labels,
    ),
    table(
        1247,
        "pg_type",
        &[
            ("oid", Oid),
            ("typname", Name),
            ("typnamespace", Oid),
            ("typowner", Oid),
            ("typlen", Int2),
            ("typbyval", Bool),
            ("typtype", Char),
            ("typcategory", Char),
            ("typispreferred", Bool),
            ("typisdefined", Bool),
            ("typdelim", Char),
            ("typrelid", Oid),
            ("typsubscript", Regproc),
            ("typelem", Oid),
            ("typarray", Oid),
            ("typinput", Regproc),
            ("typoutput", Regproc),
            ("typreceive", Regproc),
            ("typsend", Regproc),
            ("typmodin", Regproc),
            ("typmodout", Regproc),
            ("typanalyze", Regproc),
            ("typalign", Char),
            ("typstorage", Char),
            ("typnotnull", Bool),
            ("typbasetype", Oid),
            ("typtypmod", Int4),
            ("typndims", Int4),
            ("typcollation", Oid),
            ("typdefaultbin", Text),
            ("typdefault", Text),
            ("typacl", TextArray),
        ],
        types,
    ),
    table(
        1255,
        "pg_proc",
        &[
            ("oid", Oid),
            ("proname", Name),
            ("pronamespace", Oid),
            ("proowner", Oid),
            ("prolang", Oid),
            ("procost", Float4),
            ("prorows", Float4),
            ("provariadic", Oid),
            ("prosupport", Regproc),
            ("prokind", Char),
            ("prosecdef", Bool),
            ("proleakproof", Bool),
            ("proisstrict", Bool),
            ("proretset", Bool),
            ("provolatile", Char),
            ("proparallel", Char),
            ("pronargs", Int2),
            ("pronargdefaults", Int2),
            ("prorettype", Oid),
            ("proargtypes", OidVector),
            ("proallargtypes", OidArray),
            ("proargmodes", CharArray),
            ("proargnames", TextArray),
            ("proargdefaults", Text),
            ("protrftypes", OidArray),
            ("prosrc", Text),
            ("probin", Text),
            ("prosqlbody", Text),
            ("proconfig", TextArray),
            ("proacl", TextArray),
        ],
        functions,
    ),
    table(
        3456,
        "pg_collation",
        &[
            ("oid", Oid),
            ("collname", Name),
            ("collnamespace", Oid),
            ("collowner", Oid),
            ("collprovider", Char),
            ("collisdeterministic", Bool),
            ("collencoding", Int4),
            ("collcollate", Text),
            ("collctype", Text),
            ("colliculocale", Text),
            ("collversion", Text),
        ],
        super::collations::rows,
    ),
];

/// The PostgreSQL OIDs of a type's input, output, receive and send functions.
struct IoFunctionOids {
    input: u32,
    output: u32,
    receive: u32,
    send: u32,
    /// The common prefix of the four function names, which end in `in`, `out`, `recv` and `send`.
    prefix: &'static str,
}

const ARRAY_IO: IoFunctionOids =
    IoFunctionOids { input: 750, output: 751, receive: 2400, send: 2401, prefix: "array_" };
const DOMAIN_INPUT: u32 = 2597;
const DOMAIN_RECEIVE: u32 = 2598;
const ARRAY_SUBSCRIPTS: u32 = 6179;
const JSONB_SUBSCRIPTS: u32 = 6098;
const ENUM_IO: IoFunctionOids =
    IoFunctionOids { input: 3506, output: 3507, receive: 3532, send: 3533, prefix: "enum_" };
/// The OID of `anyenum`. It and the following pseudo-types occur only in function signatures.
const ANY_ENUM: u32 = 3500;
const CSTRING: u32 = 2275;
const INTERNAL_TYPE: u32 = 2281;
const LANGUAGE_HANDLER: u32 = 2280;
const ANY_OID: u32 = 2276;
const ANY_ARRAY: u32 = 2277;
/// The OID, name, length and alignment of the pseudo-types that only built-in functions have.
pub(super) const SIGNATURE_TYPES: [(u32, &str, i16, char); 4] = [
    (CSTRING, "cstring", -2, 'c'),
    (ANY_OID, "any", 4, 'i'),
    (LANGUAGE_HANDLER, "language_handler", 4, 'i'),
    (INTERNAL_TYPE, "internal", 8, 'd'),
];
/// The OID of the `internal` language, which all built-in functions report.
const INTERNAL: u32 = 12;

fn io(ty: SqlType) -> IoFunctionOids {
    let (input, output, receive, send, prefix) = match ty {
        SqlType::Unknown => (109, 110, 2416, 2417, "unknown"),
        SqlType::Bool => (1242, 1243, 2436, 2437, "bool"),
        SqlType::Int2 => (38, 39, 2404, 2405, "int2"),
        SqlType::Int4 => (42, 43, 2406, 2407, "int4"),
        SqlType::Int8 => (460, 461, 2408, 2409, "int8"),
        SqlType::Float4 => (200, 201, 2424, 2425, "float4"),
        SqlType::Float8 => (214, 215, 2426, 2427, "float8"),
        SqlType::Numeric => (1701, 1702, 2460, 2461, "numeric_"),
        SqlType::Text => (46, 47, 2414, 2415, "text"),
        SqlType::Varchar => (1046, 1047, 2432, 2433, "varchar"),
        SqlType::Bpchar => (1044, 1045, 2430, 2431, "bpchar"),
        SqlType::Name => (34, 35, 2422, 2423, "name"),
        SqlType::Bytea => (1244, 31, 2412, 2413, "bytea"),
        SqlType::Date => (1084, 1085, 2468, 2469, "date_"),
        SqlType::Timestamp => (1312, 1313, 2474, 2475, "timestamp_"),
        SqlType::TimestampTz => (1150, 1151, 2476, 2477, "timestamptz_"),
        SqlType::Time => (1143, 1144, 2470, 2471, "time_"),
        SqlType::TimeTz => (1350, 1351, 2472, 2473, "timetz_"),
        SqlType::Interval => (1160, 1161, 2478, 2479, "interval_"),
        SqlType::Uuid => (2952, 2953, 2961, 2962, "uuid_"),
        SqlType::Json => (321, 322, 323, 324, "json_"),
        SqlType::Jsonb => (3806, 3804, 3805, 3803, "jsonb_"),
        SqlType::Jsonpath => (4001, 4003, 4002, 4004, "jsonpath_"),
        SqlType::Inet => (910, 911, 2496, 2497, "inet_"),
        SqlType::Cidr => (1267, 1427, 2498, 2499, "cidr_"),
        SqlType::PgLsn => (3229, 3230, 3238, 3239, "pg_lsn_"),
        SqlType::Xid8 => (5070, 5081, 5082, 5083, "xid8"),
        SqlType::PgSnapshot => (5055, 5056, 5057, 5058, "pg_snapshot_"),
        SqlType::TxidSnapshot => (2939, 2940, 2941, 2942, "txid_snapshot_"),
        SqlType::Oid => (1798, 1799, 2418, 2419, "oid"),
        SqlType::Xid => (50, 51, 2440, 2441, "xid"),
        SqlType::Cid => (52, 53, 2442, 2443, "cid"),
        SqlType::Xml => (2893, 2894, 2898, 2899, "xml_"),
        SqlType::Tid => (48, 49, 2438, 2439, "tid"),
        SqlType::Char => (1245, 33, 2434, 2435, "char"),
        SqlType::Void => (2298, 2299, 3120, 3121, "void_"),
        SqlType::Refcursor => return io(SqlType::Text),
        ty if ty.is_signature_only() => return io(SqlType::Void),
        SqlType::Record => (2290, 2291, 2402, 2403, "record_"),
        SqlType::Regclass => (2218, 2219, 2452, 2453, "regclass"),
        SqlType::Regtype => (2220, 2221, 2454, 2455, "regtype"),
        SqlType::Regproc => (44, 45, 2444, 2445, "regproc"),
        SqlType::Regprocedure => (2212, 2213, 2446, 2447, "regprocedure"),
        SqlType::Regoper => (2216, 2217, 2448, 2449, "regoper"),
        SqlType::Regoperator => (2214, 2215, 2450, 2451, "regoperator"),
        SqlType::Regnamespace => (4084, 4085, 4087, 4088, "regnamespace"),
        SqlType::Regrole => (4098, 4092, 4094, 4095, "regrole"),
        SqlType::Enum(_) => return ENUM_IO,
        SqlType::Composite(_) => return io(SqlType::Record),
        SqlType::Collated(ty) => return io(ty.base()),
        SqlType::Bit => (1564, 1565, 2456, 2457, "bit_"),
        SqlType::Varbit => (1579, 1580, 2458, 2459, "varbit_"),
        SqlType::Macaddr => (436, 437, 2494, 2495, "macaddr_"),
        SqlType::Macaddr8 => (4110, 4111, 3446, 3447, "macaddr8_"),
        SqlType::Money => (886, 887, 2492, 2493, "cash_"),
        SqlType::TsVector => (3610, 3611, 3639, 3638, "tsvector"),
        SqlType::TsQuery => (3612, 3613, 3641, 3640, "tsquery"),
        SqlType::Regconfig => (3736, 3737, 3738, 3739, "regconfig"),
        SqlType::Regdictionary => (3771, 3772, 3773, 3774, "regdictionary"),
        SqlType::Point => (117, 118, 2428, 2429, "point_"),
        ty if ty.is_multirange() => (4231, 4232, 4233, 4234, "multirange_"),
        ty if ty.subtype().is_some() => (3834, 3835, 3836, 3837, "range_"),
        SqlType::Int2Vector => (40, 41, 2410, 2411, "int2vector"),
        SqlType::OidVector => (54, 55, 2420, 2421, "oidvector"),
        _ => {
            let (Some(def), oid) = (ty.provided(), ty.info().oid) else { return ARRAY_IO };
            (oid + 2, oid + 3, oid + 4, oid + 5, def.io_prefix)
        }
    };
    IoFunctionOids { input, output, receive, send, prefix }
}

/// Returns whether a type is an array type. `int2vector` and `oidvector` are not, because they are
/// base types with their own array types.
fn is_array(ty: SqlType) -> bool {
    ty.element().is_some() && !ty.is_vector()
}

fn enum_labels(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for def in view.ring.catalog.types.iter() {
        let TypeKind::Enum(def) = &def.kind else { continue };
        rows.extend(def.labels.iter().map(|label| {
            let order = Datum::Float4(label.sort_order());
            vec![Datum::Oid(label.oid), Datum::Oid(def.oid), order, text(&*label.name)]
        }));
    }
    rows
}

fn types(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    let keys = view.keys.map(with_element_types);
    let view = &VirtualTableContext { keys: keys.as_ref(), ..*view };
    let selects =
        |oid, array_oid, name: &str| view.selects(oid, name) || view.selects(array_oid, name);
    let catalog = &view.ring.catalog;
    let user_types = catalog.types.iter().filter(|def| def.domain().is_none()).map(|def| {
        let schema = schema_oid(catalog, &def.schema);
        (def.ty(), schema, def.owner.0)
    });
    let built_in = built_in_types(view.keys)
        .into_iter()
        .filter_map(|ty| Some((ty, schema_of(catalog, ty.info().oid)?, ADMIN.0)));
    let relations = user_relations(view)
        .filter(|table| table.sequence().is_none() && table.indexed_table().is_none());
    let row_types = relations.map(|table| {
        (SqlType::Composite(table.row_type()), schema_oid(catalog, &table.schema), table.owner.0)
    });
    let is_listed =
        |ty: SqlType| !is_array(ty) && selects(ty.info().oid, ty.info().array_oid, &ty.name());
    for (ty, schema, owner) in
        built_in.chain(user_types).chain(row_types).filter(|(ty, ..)| is_listed(*ty))
    {
        let pseudo = matches!(ty, SqlType::Unknown | SqlType::Void | SqlType::Record)
            || ty.is_signature_only();
        let own = TypeRow {
            oid: ty.info().oid,
            schema,
            owner,
            name: ty.name().into_owned(),
            len: ty.info().len,
            relation: match ty {
                SqlType::Composite(ty) => ty.relation_oid(),
                _ => 0,
            },
            by_value: is_by_value(ty),
            kind: match ty {
                SqlType::Enum(_) => 'e',
                SqlType::Composite(_) => 'c',
                _ if pseudo => 'p',
                ty if ty.is_multirange() => 'm',
                ty if ty.subtype().is_some() => 'r',
                _ => 'b',
            },
            category: ty.info().category,
            preferred: ty.info().preferred,
            element: ty.element().map_or(0, |element| element.info().oid),
            array: ty.info().array_oid,
            io: io(ty),
            alignment: alignment(ty),
            storage: storage(ty),
            collation: collation_oid(ty),
        };
        rows.push(type_row(&own));
        rows.extend(array_row(&own));
    }
    for def in catalog.types.iter() {
        let domain = def.domain().filter(|of| selects(of.oid, of.array_oid, &of.name));
        let Some(domain) = domain else { continue };
        rows.extend(domain_rows(view, domain, schema_oid(catalog, &def.schema), def.owner.0));
    }
    let listed = SIGNATURE_TYPES.iter().filter(|(oid, name, ..)| view.selects(*oid, name));
    rows.extend(listed.map(|(oid, name, len, alignment)| {
        type_row(&TypeRow {
            oid: *oid,
            schema: PG_CATALOG_OID,
            owner: ADMIN.0,
            name: (*name).to_owned(),
            len: *len,
            relation: 0,
            by_value: *len > 0,
            kind: 'p',
            category: 'P',
            preferred: false,
            element: 0,
            array: 0,
            io: io(SqlType::Void),
            alignment: *alignment,
            storage: 'p',
            collation: 0,
        })
    }));
    for row in &mut rows {
        if let [Datum::Oid(oid), .., typacl] = &mut row[..] {
            *typacl = stored_acl(catalog, AclObject::Type(*oid));
        }
    }
    rows
}

/// Returns the built-in types that can have one of `keys`, or whose array types can.
fn built_in_types(keys: Option<&LookupKeys<'_>>) -> Vec<SqlType> {
    /// The position in [`SqlType::ALL`] of the type from which each OID's row is derived.
    static POSITIONS: LazyLock<BTreeMap<u32, usize>> = LazyLock::new(|| {
        let types = SqlType::ALL.into_iter().enumerate().filter(|(_, ty)| !is_array(*ty));
        types.flat_map(|(at, ty)| [(ty.info().oid, at), (ty.info().array_oid, at)]).collect()
    });
    let Some(keys) = keys.filter(|keys| keys.names.is_empty()) else {
        return SqlType::ALL.to_vec();
    };
    let positions: BTreeSet<&usize> =
        keys.oids.iter().filter_map(|oid| POSITIONS.get(oid)).collect();
    positions.into_iter().map(|at| SqlType::ALL[*at]).collect()
}

/// Extends `keys` by the names, and for row types the OIDs, of the element types of the arrays that
/// they may stand for.
fn with_element_types<'a>(keys: &LookupKeys<'a>) -> LookupKeys<'a> {
    let mut all = keys.clone();
    all.oids.extend(keys.oids.iter().map(|oid| oid.wrapping_sub(ROW_ARRAY_OID_OFFSET)));
    all.names.extend(keys.names.iter().filter_map(|name| name.strip_prefix('_')));
    all
}

/// Returns the row of the array type of `element`, or `None` if it has none.
fn array_row(element: &TypeRow) -> Option<Vec<Datum>> {
    let array = TypeRow {
        oid: element.array,
        name: format!("_{}", element.name),
        len: -1,
        relation: 0,
        by_value: false,
        kind: if element.kind == 'p' { 'p' } else { 'b' },
        category: if element.kind == 'p' { 'P' } else { 'A' },
        preferred: false,
        element: element.oid,
        array: 0,
        io: ARRAY_IO,
        alignment: if element.alignment == 'd' { 'd' } else { 'i' },
        storage: 'x',
        ..*element
    };
    (array.oid != 0).then(|| type_row(&array))
}

/// Returns the rows of a domain and of its array type.
fn domain_rows(
    view: &VirtualTableContext<'_>,
    domain: &DomainDef,
    schema: u32,
    owner: u32,
) -> impl Iterator<Item = Vec<Datum>> {
    let ty = domain.ty;
    let base = io(ty);
    let own = TypeRow {
        oid: domain.oid,
        schema,
        owner,
        name: domain.name.clone(),
        len: ty.info().len,
        relation: 0,
        by_value: is_by_value(ty),
        kind: 'd',
        category: ty.info().category,
        preferred: false,
        element: 0,
        array: domain.array_oid,
        io: IoFunctionOids { input: DOMAIN_INPUT, receive: DOMAIN_RECEIVE, ..base },
        alignment: alignment(ty),
        storage: storage(ty),
        collation: collation_oid(ty),
    };
    let mut row = type_row(&own);
    let column = |name: &str| TABLES[1].columns.iter().position(|(known, _)| *known == name);
    let default = domain.default.as_ref().map(|tree| stored_tree::text(tree, &*view.ring.catalog));
    let default = default.as_deref();
    let shown = default.map(|default| display_text(view, default));
    for (name, value) in [
        ("typinput", named(DOMAIN_INPUT, "domain_in")),
        ("typreceive", named(DOMAIN_RECEIVE, "domain_recv")),
        ("typnotnull", Datum::Bool(!domain.is_declared_nullable())),
        ("typbasetype", Datum::Oid(domain.base.map_or(ty.info().oid, |base| base.oid))),
        ("typtypmod", Datum::Int4(domain.base.map_or(domain.typmod, |_| -1))),
        ("typndims", Datum::Int4(is_array(ty).into())),
        ("typdefaultbin", default.map_or(Datum::Null, text)),
        ("typdefault", shown.map_or(Datum::Null, Datum::text)),
    ] {
        if let Some(position) = column(name) {
            row[position] = value;
        }
    }
    [row].into_iter().chain(array_row(&own))
}

struct TypeRow {
    oid: u32,
    schema: u32,
    owner: u32,
    name: String,
    len: i16,
    /// The OID of the relation that holds a composite type's fields, or 0 for other types.
    relation: u32,
    by_value: bool,
    kind: char,
    category: char,
    preferred: bool,
    element: u32,
    array: u32,
    io: IoFunctionOids,
    alignment: char,
    storage: char,
    collation: u32,
}

fn type_row(t: &TypeRow) -> Vec<Datum> {
    vec![
        Datum::Oid(t.oid),
        text(t.name.as_str()),
        Datum::Oid(t.schema),
        Datum::Oid(t.owner),
        Datum::Int2(t.len),
        Datum::Bool(t.by_value),
        letter(t.kind),
        letter(t.category),
        Datum::Bool(t.preferred),
        Datum::Bool(true),
        letter(','),
        Datum::Oid(t.relation),
        if t.oid == SqlType::Jsonb.info().oid {
            named(JSONB_SUBSCRIPTS, "jsonb_subscript_handler")
        } else if t.element == 0 {
            no_function()
        } else {
            named(ARRAY_SUBSCRIPTS, "array_subscript_handler")
        },
        Datum::Oid(t.element),
        Datum::Oid(t.array),
        named(t.io.input, &format!("{}in", t.io.prefix)),
        named(t.io.output, &format!("{}out", t.io.prefix)),
        named(t.io.receive, &format!("{}recv", t.io.prefix)),
        named(t.io.send, &format!("{}send", t.io.prefix)),
        no_function(),
        no_function(),
        no_function(),
        letter(t.alignment),
        letter(t.storage),
        Datum::Bool(false),
        Datum::Oid(0),
        Datum::Int4(-1),
        Datum::Int4(0),
        Datum::Oid(t.collation),
        Datum::Null,
        Datum::Null,
        Datum::Null,
    ]
}

fn named(oid: u32, name: &str) -> Datum {
    Datum::Object { oid, name: name.into() }
}

/// Returns `ty` as a value of `regtype`.
pub(super) fn regtype(ty: SqlType) -> Datum {
    named(ty.info().oid, &ty.sql_name())
}

pub(super) fn no_function() -> Datum {
    named(0, "-")
}

/// An input, output, receive or send function of a type.
pub struct IoFunction {
    pub oid: u32,
    pub name: String,
    /// The comma-separated names of the argument types.
    pub arguments: String,
    argument_oids: Vec<u32>,
    pub returns: u32,
}

/// Returns the input, output, receive, send and subscripting functions of all built-in types, and
/// the handlers of `plpgsql`. They are listed because other catalogs refer to them.
pub fn io_functions_of_types() -> impl Iterator<Item = IoFunction> {
    let types = SqlType::ALL.into_iter().filter(|ty| !is_array(*ty));
    let own = types.flat_map(|ty| io_functions(&io(ty), &ty.sql_name(), ty.info().oid));
    let own = own.chain(io_functions(&ENUM_IO, "anyenum", ANY_ENUM));
    // A domain has the output and send functions of its base type.
    let domain = IoFunctionOids {
        input: DOMAIN_INPUT,
        receive: DOMAIN_RECEIVE,
        prefix: "domain_",
        ..ARRAY_IO
    };
    let [input, _, receive, _] = io_functions(&domain, "\"any\"", ANY_OID);
    let handlers =
        [(ARRAY_SUBSCRIPTS, "array"), (JSONB_SUBSCRIPTS, "jsonb")].map(|(oid, ty)| IoFunction {
            oid,
            name: format!("{ty}_subscript_handler"),
            arguments: "internal".to_owned(),
            argument_oids: vec![INTERNAL_TYPE],
            returns: INTERNAL_TYPE,
        });
    let own = own.chain([input, receive]).chain(handlers).chain(plpgsql_handlers());
    // Types can share their functions, as all range types do.
    let mut seen = std::collections::BTreeSet::new();
    own.chain(io_functions(&ARRAY_IO, "anyarray", ANY_ARRAY)).filter(move |f| seen.insert(f.oid))
}

/// Returns the built-in function `oid`, unless it is one of the [`io_functions_of_types`], which
/// are listed with PostgreSQL's signatures instead of their own.
pub(super) fn ordinary_function(oid: u32) -> Option<&'static Function> {
    static IO_OIDS: LazyLock<BTreeSet<u32>> =
        LazyLock::new(|| io_functions_of_types().map(|io| io.oid).collect());
    function::by_oid(oid).filter(|_| !IO_OIDS.contains(&oid))
}

/// Returns the functions that `pg_language` lists for `plpgsql`. Statements cannot call them.
fn plpgsql_handlers() -> [IoFunction; 3] {
    let handler = |oid, suffix: &str, arguments: &str, argument_oids, returns| IoFunction {
        oid,
        name: format!("plpgsql_{suffix}"),
        arguments: arguments.to_owned(),
        argument_oids,
        returns,
    };
    let [call, inline, validator] = PLPGSQL_HANDLERS;
    let void = SqlType::Void.info().oid;
    [
        handler(call, "call_handler", "", Vec::new(), LANGUAGE_HANDLER),
        handler(inline, "inline_handler", "internal", vec![INTERNAL_TYPE], void),
        handler(validator, "validator", "oid", vec![Oid.info().oid], void),
    ]
}

fn io_functions(io: &IoFunctionOids, type_name: &str, ty: u32) -> [IoFunction; 4] {
    // The input and receive functions of these types also take an element type OID and a type
    // modifier.
    let takes_typmod = io.prefix == ARRAY_IO.prefix
        || [
            "domain_",
            "varchar",
            "bpchar",
            "numeric_",
            "timestamp_",
            "timestamptz_",
            "time_",
            "timetz_",
            "interval_",
        ]
        .contains(&io.prefix);
    let function = |oid, suffix: &str, from: &str, from_oid, returns| {
        let reads = from_oid != ty;
        let arguments =
            if takes_typmod && reads { format!("{from},oid,integer") } else { from.to_owned() };
        let argument_oids =
            if takes_typmod && reads { vec![from_oid, 26, 23] } else { vec![from_oid] };
        let name = format!("{}{suffix}", io.prefix);
        IoFunction { oid, name, arguments, argument_oids, returns }
    };
    [
        function(io.input, "in", "cstring", CSTRING, ty),
        function(io.output, "out", type_name, ty, CSTRING),
        function(io.receive, "recv", "internal", INTERNAL_TYPE, ty),
        function(io.send, "send", type_name, ty, SqlType::Bytea.info().oid),
    ]
}

fn functions(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let io_functions_list: Vec<IoFunction> = io_functions_of_types().collect();
    let is_known = |f: &&Function| io_functions_list.iter().any(|known| known.oid == f.oid);
    let others = function::all()
        .chain(function::of_extensions())
        .filter(|f| !is_known(f) && !is_spread_form(f))
        .map(builtin_function_row);
    let rows = io_functions_list.iter().map(|f| {
        function_row(&FunctionRow {
            oid: f.oid,
            name: &f.name,
            is_strict: true,
            volatility: 'i',
            variadic: 0,
            result: f.returns,
            args: f.argument_oids.clone(),
        })
    });
    let catalog = &view.ring.catalog;
    let built_in = rows.chain(others).chain(AGGREGATES.iter().map(aggregate_row));
    let built_in = built_in.filter_map(|mut row| {
        let Datum::Oid(oid) = row[0] else { return None };
        row[2] = Datum::Oid(schema_of(catalog, oid)?);
        Some(row)
    });
    let routines = built_in_routines::all().map(|def| user_function_row(catalog, def));
    let own = catalog.functions.routines().map(|def| user_function_row(catalog, def));
    built_in.chain(routines).chain(own).collect()
}

/// Returns the OIDs of the argument types of the built-in function or aggregate `oid`.
pub(super) fn built_in_argument_oids(oid: u32) -> Option<Vec<u32>> {
    if let Some(function) = ordinary_function(oid) {
        return Some(function.args.iter().map(argument_oid).collect());
    }
    if let Some(aggregate) = AGGREGATES.iter().find(|aggregate| aggregate.oid == oid) {
        return Some(aggregate.args.iter().map(argument_oid).collect());
    }
    io_functions_of_types().find(|io| io.oid == oid).map(|io| io.argument_oids)
}

/// Returns the OID that `pg_proc` lists for an argument type of a built-in function.
fn argument_oid(ty: &SqlType) -> u32 {
    match *ty {
        function::ANY => ANY_OID,
        function::ANY_ARRAY => ANY_ARRAY,
        ty => ty.info().oid,
    }
}

/// Returns whether `f` only takes as separate arguments the array that another function of its name
/// takes. PostgreSQL has one entry for both forms.
fn is_spread_form(f: &Function) -> bool {
    let Some((element, leading)) = f.args.split_last().filter(|_| f.variadic) else { return false };
    function::all().any(|other| {
        other.name == f.name
            && other.args.split_last().is_some_and(|(array, before)| {
                before == leading && array.element() == Some(*element)
            })
    })
}

fn aggregate_row(aggregate: &Aggregate) -> Vec<Datum> {
    let oid = |ty: &SqlType| if *ty == function::ANY { ANY_OID } else { ty.info().oid };
    let (result, args) = (oid(&aggregate.result), aggregate.args.iter().map(oid).collect());
    let Aggregate { oid, name, .. } = *aggregate;
    let mut row = function_row(&FunctionRow {
        oid,
        name,
        is_strict: false,
        volatility: 'i',
        variadic: 0,
        result,
        args,
    });
    (row[9], row[25]) = (letter('a'), text("aggregate_dummy"));
    row
}

/// Returns the `pg_proc` row of a user-defined SQL function.
fn user_function_row(catalog: &Catalog, def: &FunctionDef) -> Vec<Datum> {
    const SQL: u32 = 14;
    const RECORD: u32 = 2249;
    let mut row = function_row(&FunctionRow {
        oid: def.oid,
        name: &def.name,
        is_strict: def.is_strict,
        volatility: match def.volatility {
            FunctionVolatility::Immutable => 'i',
            FunctionVolatility::Stable => 's',
            FunctionVolatility::Volatile => 'v',
        },
        variadic: 0,
        result: def.returns.ty.map_or(RECORD, |ty| ty.info().oid),
        args: def.inputs().map(Parameter::type_oid).collect(),
    });
    row[2] = Datum::Oid(schema_oid(catalog, &def.schema));
    row[3] = Datum::Oid(def.owner.0);
    row[4] = Datum::Oid(match def.body {
        FunctionBody::Plugin => PLUGIN,
        FunctionBody::Plpgsql => PLPGSQL,
        _ => SQL,
    });
    let estimate = |number: &Option<String>, default| {
        Datum::Float4(number.as_ref().and_then(|n| n.parse().ok()).unwrap_or(default))
    };
    row[5] = estimate(&def.hints.cost, 100.0);
    row[6] = estimate(&def.hints.rows, if def.returns.is_set { 1_000.0 } else { 0.0 });
    row[9] = letter(if def.is_procedure { 'p' } else { 'f' });
    row[10] = Datum::Bool(def.is_security_definer);
    row[13] = Datum::Bool(def.returns.is_set);
    row[11] = Datum::Bool(def.hints.is_leakproof);
    row[15] = letter(match def.hints.parallel {
        ParallelSafety::Unsafe => 'u',
        ParallelSafety::Restricted => 'r',
        ParallelSafety::Safe => 's',
    });
    row[17] = small(def.inputs().filter(|parameter| parameter.default.is_some()).count());
    row[18] = Datum::Oid(result_oid(def));
    describe_parameters(def, &mut row);
    row[25] = text(def.query.as_str());
    let with_body = def.tree.as_ref().map(|_| stored_tree::with_printed_body(def, catalog));
    row[27] = with_body.and_then(|def| def.ok()?.sql_body()).map_or(Datum::Null, Datum::text);
    let route = def.route_by.iter().map(|route| format!("{ROUTE_BY}={route}"));
    let settings: Vec<String> = route.chain(def.settings.iter().map(setting_text)).collect();
    if !settings.is_empty() {
        row[28] = array(settings.into_iter().map(text));
    }
    let defaults = def.inputs().filter_map(|parameter| parameter.default.as_ref());
    let defaults = Vec::from_iter(defaults.map(|tree| stored_tree::text(tree, catalog)));
    if !defaults.is_empty() {
        row[23] = text(defaults.join(", "));
    }
    if def.aggregate.is_some() {
        (row[4], row[5]) = (Datum::Oid(INTERNAL), Datum::Float4(1.0));
        (row[9], row[25]) = (letter('a'), text("aggregate_dummy"));
    }
    row[29] = stored_acl(catalog, AclObject::Function(def.oid));
    row
}

/// Formats an entry of `proconfig`.
fn setting_text(setting: &basalt_types::function_def::RoutineSetting) -> String {
    let is_list = setting.name == "search_path";
    let value = |value: &String| {
        if is_list { basalt_types::quote_identifier(value) } else { value.clone() }
    };
    format!("{}={}", setting.name, setting.values.iter().map(value).collect::<Vec<_>>().join(", "))
}

/// Returns `prorettype`.
pub(super) fn result_oid(def: &FunctionDef) -> u32 {
    let relation = def
        .returns
        .relation
        .as_deref()
        .and_then(|text| basalt_types::stored_name::referenced_oids(text).next());
    let ty = match (def.returns.ty, def.returns.columns.as_slice()) {
        (Some(ty), _) => ty,
        (None, []) => SqlType::Void,
        (None, [(_, ty)]) if !def.is_procedure => *ty,
        _ => SqlType::Record,
    };
    let domain = def.returns.value_domain().map(|domain| domain.type_oid);
    relation.or(domain).unwrap_or(ty.info().oid)
}

/// A parameter as the catalogs list it, which includes the columns of `RETURNS TABLE`.
pub(super) struct ListedParameter<'a> {
    pub name: &'a str,
    /// The base type, if the parameter has a domain.
    pub ty: SqlType,
    pub type_oid: u32,
    /// The code in `proargmodes`.
    pub mode: char,
    pub default: Option<&'a StoredTree>,
}

pub(super) fn all_parameters(def: &FunctionDef) -> Vec<ListedParameter<'_>> {
    let declared = def.parameters.iter().map(|parameter| ListedParameter {
        name: &parameter.name,
        ty: parameter.ty,
        type_oid: parameter.type_oid(),
        mode: match parameter.mode {
            ParameterMode::In => 'i',
            ParameterMode::Out => 'o',
            ParameterMode::InOut => 'b',
            ParameterMode::Variadic => 'v',
        },
        default: parameter.default.as_ref(),
    });
    let columns = def.table_columns().iter().enumerate().map(|(at, (name, ty))| {
        let type_oid = def.returns.domain(at).map_or(ty.info().oid, |domain| domain.type_oid);
        ListedParameter { name, ty: *ty, type_oid, mode: 't', default: None }
    });
    declared.chain(columns).collect()
}

/// Fills in the columns of a `pg_proc` row that list all parameters.
fn describe_parameters(def: &FunctionDef, row: &mut [Datum]) {
    let all = all_parameters(def);
    if all.iter().any(|parameter| parameter.mode != 'i') {
        row[20] = array(all.iter().map(|parameter| Datum::Oid(parameter.type_oid)));
        row[21] = array(all.iter().map(|parameter| letter(parameter.mode)));
    }
    if all.iter().any(|parameter| !parameter.name.is_empty()) {
        row[22] = array(all.iter().map(|parameter| text(parameter.name)));
    }
    if let Some(variadic) = all.iter().find(|parameter| parameter.mode == 'v') {
        row[7] = Datum::Oid(variadic.ty.element().unwrap_or(SqlType::AnyElement).info().oid);
    }
}

/// The OID of the language `plugin`.
const PLUGIN: u32 = 15;
/// The OID of the language `plpgsql`.
pub(super) const PLPGSQL: u32 = 13_567;
/// The OIDs of the call handler, the inline handler and the validator of `plpgsql`.
pub(super) const PLPGSQL_HANDLERS: [u32; 3] = [13_564, 13_565, 13_566];

/// The fields of a `pg_proc` row that vary between functions.
struct FunctionRow<'n> {
    oid: u32,
    name: &'n str,
    is_strict: bool,
    volatility: char,
    variadic: u32,
    result: u32,
    args: Vec<u32>,
}

fn function_row(f: &FunctionRow<'_>) -> Vec<Datum> {
    let mut row = vec![
        Datum::Oid(f.oid),
        text(f.name),
        Datum::Oid(PG_CATALOG_OID),
        Datum::Oid(ADMIN.0),
        Datum::Oid(INTERNAL),
        Datum::Float4(1.0),
        Datum::Float4(0.0),
        Datum::Oid(f.variadic),
        no_function(),
        letter('f'),
        Datum::Bool(false),
        Datum::Bool(false),
        Datum::Bool(f.is_strict),
        Datum::Bool(false),
        letter(f.volatility),
        letter('s'),
        small(f.args.len()),
        small(0),
        Datum::Oid(f.result),
        array(f.args.iter().map(|oid| Datum::Oid(*oid))),
    ];
    row.resize(25, Datum::Null);
    row.push(text(f.name));
    row.resize(30, Datum::Null);
    row
}

/// Returns the `pg_proc` row of a built-in function that statements can call.
fn builtin_function_row(f: &'static Function) -> Vec<Datum> {
    function_row(&FunctionRow {
        oid: f.oid,
        name: &f.name,
        is_strict: f.strict,
        volatility: match f.volatility {
            Volatility::Immutable => 'i',
            Volatility::Stable => 's',
            Volatility::Volatile => 'v',
        },
        variadic: if f.variadic { f.args.last().map_or(0, argument_oid) } else { 0 },
        result: if f.result == function::SAME_ARRAY { ANY_ARRAY } else { f.result.info().oid },
        args: f.args.iter().map(argument_oid).collect(),
    })
}
