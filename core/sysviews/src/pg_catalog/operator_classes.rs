//! `pg_opclass`: the B-tree and GIN operator classes. `pg_index` references one for each key
//! column.

use basalt_catalog::roles::ADMIN;
use basalt_types::SqlType::{Bool, Name, Oid};
use basalt_types::schema::IndexMethod;
use basalt_types::{Datum, SqlType};

use super::{BTREE, GIN, PG_CATALOG_OID, table};
use crate::virtual_table::{VirtualTable, VirtualTableContext, text};

pub(super) static TABLE: VirtualTable = table(
    2616,
    "pg_opclass",
    &[
        ("oid", Oid),
        ("opcmethod", Oid),
        ("opcname", Name),
        ("opcnamespace", Oid),
        ("opcowner", Oid),
        ("opcfamily", Oid),
        ("opcintype", Oid),
        ("opcdefault", Bool),
        ("opckeytype", Oid),
    ],
    rows,
);

const ANY_ARRAY: u32 = 2277;

/// The B-tree operator classes, as (OID, name, family OID, input type OID).
static BTREE_CLASSES: &[(u32, &str, u32, u32)] = &[
    (10_003, "bool_ops", 424, 16),
    (10_006, "bytea_ops", 428, 17),
    (10_007, "char_ops", 429, 18),
    (10_028, "name_ops", 1_994, 19),
    (3_124, "int8_ops", 1_976, 20),
    (1_979, "int2_ops", 1_976, 21),
    (1_978, "int4_ops", 1_976, 23),
    (3_126, "text_ops", 1_994, 25),
    (1_981, "oid_ops", 1_989, 26),
    (10_032, "oidvector_ops", 1_991, 30),
    (10_012, "float4_ops", 1_970, 700),
    (3_123, "float8_ops", 1_970, 701),
    (10_004, "bpchar_ops", 426, 1_042),
    (3_122, "date_ops", 434, 1_082),
    (10_038, "time_ops", 1_996, 1_083),
    (3_128, "timestamp_ops", 434, 1_114),
    (3_127, "timestamptz_ops", 434, 1_184),
    (10_022, "interval_ops", 1_982, 1_186),
    (10_041, "timetz_ops", 2_000, 1_266),
    (3_125, "numeric_ops", 1_988, 1_700),
    (10_000, "array_ops", 397, ANY_ARRAY),
    (10_065, "uuid_ops", 2_968, 2_950),
    (10_088, "jsonb_ops", 4_033, 3_802),
];

const ARRAY_GIN: u32 = 10_064;
const JSONB_GIN: u32 = 10_090;
const JSONB_GIN_PATHS: u32 = 10_091;

/// The GIN operator classes, as (OID, name, family OID, input type OID, key type OID).
static GIN_CLASSES: &[(u32, &str, u32, u32, u32)] = &[
    (ARRAY_GIN, "array_ops", 2_745, ANY_ARRAY, 2_283),
    (JSONB_GIN, "jsonb_ops", 4_036, 3_802, 25),
    (JSONB_GIN_PATHS, "jsonb_path_ops", 4_037, 3_802, 23),
];

/// Returns the OID of the operator class for a key column of type `ty` in an index of this method,
/// or 0 if there is none.
pub(super) fn operator_class(ty: SqlType, method: IndexMethod) -> u32 {
    match (method, ty) {
        (IndexMethod::Tree, _) => {}
        (IndexMethod::GinPaths, SqlType::Jsonb) => return JSONB_GIN_PATHS,
        (IndexMethod::Gin, SqlType::Jsonb) => return JSONB_GIN,
        (IndexMethod::Gin | IndexMethod::GinPaths, _) => return ARRAY_GIN,
    }
    let ty = match ty.uncollated() {
        SqlType::Varchar => SqlType::Text.info().oid,
        array if array.element().is_some() && !array.is_vector() => ANY_ARRAY,
        ty => ty.info().oid,
    };
    BTREE_CLASSES.iter().find(|(_, _, _, input_type)| *input_type == ty).map_or(0, |(oid, ..)| *oid)
}

fn rows(_: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row =
        |method: u32, (oid, name, family, ty, key_type): (u32, &'static str, u32, u32, u32)| {
            vec![
                Datum::Oid(oid),
                Datum::Oid(method),
                text(name),
                Datum::Oid(PG_CATALOG_OID),
                Datum::Oid(ADMIN.0),
                Datum::Oid(family),
                Datum::Oid(ty),
                Datum::Bool(oid != JSONB_GIN_PATHS),
                Datum::Oid(key_type),
            ]
        };
    let trees = BTREE_CLASSES.iter().map(|(oid, name, family, ty)| (*oid, *name, *family, *ty, 0));
    let trees = trees.map(|class| row(BTREE, class));
    trees.chain(GIN_CLASSES.iter().map(|class| row(GIN, *class))).collect()
}
