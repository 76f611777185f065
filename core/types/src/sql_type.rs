//! SQL types and their `pg_type` properties.
//!
//! [`SqlType::info`] is the single source of a type's OID, length and category. To add a
//! built-in type, add a row to the `sql_types!` table. User-defined types are represented by
//! [`EnumType`], [`CompositeType`] and [`RangeType`], and strings with a collation by
//! [`CollatedType`].

use std::borrow::Cow;

use basalt_base::SqlResult;
use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::encode::Wire;

use super::collation::CollatedType;
use super::composite::CompositeType;
use super::enum_type::EnumType;
use super::interned::Handle;
use super::quote_identifier;
use super::range_type::RangeType;

/// The `pg_type` properties of a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypeInfo {
    pub oid: u32,
    /// The size in bytes (`typlen`): -1 for variable length, -2 for a C string.
    pub len: i16,
    /// The `typcategory`: N numeric, S string, D date/time, T interval, B boolean, U user-defined,
    /// A array, X unknown, and so on.
    pub category: char,
    /// Whether this is the preferred type of its category in overload resolution
    /// (`typispreferred`).
    pub preferred: bool,
    /// The OID of the corresponding array type (`typarray`), or 0 if there is none.
    pub array_oid: u32,
}

impl TypeInfo {
    pub(crate) fn of_array(oid: u32) -> TypeInfo {
        TypeInfo { oid, len: -1, category: 'A', preferred: false, array_oid: 0 }
    }
}

/// The properties and names of a built-in type.
struct BuiltIn {
    info: TypeInfo,
    name: &'static str,
    sql_name: &'static str,
}

/// The identity of a type together with its definition. Equal types differ in it if one has been
/// altered. It varies between runs, so its order must not be observable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DefinitionId {
    tag: u8,
    oid: u32,
    /// The slot or address of the interned definition, or 0 for a built-in type.
    address: usize,
}

const fn row(
    oid: u32,
    name: &'static str,
    sql_name: &'static str,
    len: i16,
    category: char,
    preferred: bool,
    array_oid: u32,
) -> BuiltIn {
    BuiltIn { info: TypeInfo { oid, len, category, preferred, array_oid }, name, sql_name }
}

/// Declares [`SqlType`] from a table with one line per type: the variant, its encoding tag and its
/// `pg_type` properties. The line of an array of an extension's type ends with its element type.
macro_rules! sql_types {
    ($($(#[$doc:meta])* $name:ident = $tag:literal: $info:expr $(=> $element:ident)?,)*) => {
        /// The type of a column, parameter or expression.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum SqlType {
            $($(#[$doc])* $name,)*
            /// A user-defined enum type.
            Enum(EnumType),
            EnumArray(EnumType),
            /// A user-defined composite type, the row type of a relation, or a `record` whose
            /// fields are known.
            Composite(CompositeType),
            /// An array of a named composite type. Other rows are elements of `RecordArray`.
            CompositeArray(CompositeType),
            /// A string type, or an array of one, with a collation.
            Collated(CollatedType),
            /// A user-defined range type.
            Range(RangeType),
            RangeArray(RangeType),
        }

        static TYPES: [BuiltIn; [$($tag),*].len()] = [$($info),*];

        /// The index of each built-in type in `TYPES`. Tags may have gaps, so they are not indexes.
        enum Position {
            $($name,)*
        }

        impl SqlType {
            /// All built-in types.
            pub const ALL: [SqlType; TYPES.len()] = [$(SqlType::$name),*];

            /// Returns the type's `pg_type` properties.
            #[inline]
            pub fn info(self) -> TypeInfo {
                match self {
                    $(SqlType::$name => TYPES[Position::$name as usize].info,)*
                    SqlType::Enum(ty) => ty.info(),
                    SqlType::EnumArray(ty) => ty.array_info(),
                    SqlType::Composite(ty) => ty.info(),
                    SqlType::CompositeArray(ty) => ty.array_info(),
                    SqlType::Collated(ty) => *ty.info(),
                    SqlType::Range(ty) => ty.info(),
                    SqlType::RangeArray(ty) => ty.array_info(),
                }
            }

            fn built_in(self) -> Option<&'static BuiltIn> {
                match self {
                    $(SqlType::$name => Some(&TYPES[Position::$name as usize]),)*
                    SqlType::Collated(ty) => ty.base().built_in(),
                    _ => None,
                }
            }

            /// Returns whether this is a type of an extension, and not an array of one.
            #[inline]
            pub(crate) fn is_provided(self) -> bool {
                matches!(self, $($(| SqlType::$element)?)*)
            }

            /// Returns the element type of an array of an extension's type.
            #[inline(always)]
            fn provided_element(self) -> Option<SqlType> {
                match self {
                    $($(SqlType::$name => Some(SqlType::$element),)?)*
                    _ => None,
                }
            }

            /// Returns the built-in type that `tag` encodes.
            fn from_tag(tag: u8) -> Option<SqlType> {
                match tag {
                    $($tag => Some(SqlType::$name),)*
                    _ => None,
                }
            }

            /// Returns the tag that encodes the type in log entries and messages.
            fn tag(self) -> u8 {
                match self {
                    $(SqlType::$name => $tag,)*
                    SqlType::Enum(_) => ENUM_TAG,
                    SqlType::EnumArray(_) => ENUM_ARRAY_TAG,
                    SqlType::Composite(_) => COMPOSITE_TAG,
                    SqlType::CompositeArray(_) => COMPOSITE_ARRAY_TAG,
                    SqlType::Collated(_) => COLLATED_TAG,
                    SqlType::Range(_) => RANGE_TAG,
                    SqlType::RangeArray(_) => RANGE_ARRAY_TAG,
                }
            }
        }
    };
}

const RANGE_TAG: u8 = 249;
const RANGE_ARRAY_TAG: u8 = 250;
const COLLATED_TAG: u8 = 251;
const COMPOSITE_ARRAY_TAG: u8 = 252;
const COMPOSITE_TAG: u8 = 253;
const ENUM_TAG: u8 = 254;
const ENUM_ARRAY_TAG: u8 = 255;

sql_types! {
    /// A literal or parameter whose type is not yet known (PostgreSQL's `unknown`).
    Unknown = 0: row(705, "unknown", "unknown", -2, 'X', false, 0),
    Bool = 1: row(16, "bool", "boolean", 1, 'B', true, 1000),
    Int2 = 2: row(21, "int2", "smallint", 2, 'N', false, 1005),
    Int4 = 3: row(23, "int4", "integer", 4, 'N', false, 1007),
    Int8 = 4: row(20, "int8", "bigint", 8, 'N', false, 1016),
    Float4 = 5: row(700, "float4", "real", 4, 'N', false, 1021),
    Float8 = 6: row(701, "float8", "double precision", 8, 'N', true, 1022),
    Numeric = 7: row(1700, "numeric", "numeric", -1, 'N', false, 1231),
    Text = 8: row(25, "text", "text", -1, 'S', true, 1009),
    Varchar = 9: row(1043, "varchar", "character varying", -1, 'S', false, 1015),
    /// `char(n)`: blank-padded.
    Bpchar = 10: row(1042, "bpchar", "character", -1, 'S', false, 1014),
    /// `name`: an identifier in the system catalogs.
    Name = 11: row(19, "name", "name", 64, 'S', false, 1003),
    Bytea = 12: row(17, "bytea", "bytea", -1, 'U', false, 1001),
    Date = 13: row(1082, "date", "date", 4, 'D', false, 1182),
    Timestamp = 14: row(1114, "timestamp", "timestamp without time zone", 8, 'D', false, 1115),
    TimestampTz = 15: row(1184, "timestamptz", "timestamp with time zone", 8, 'D', true, 1185),
    Uuid = 16: row(2950, "uuid", "uuid", 16, 'U', false, 2951),
    Json = 17: row(114, "json", "json", -1, 'U', false, 199),
    Oid = 18: row(26, "oid", "oid", 4, 'N', true, 1028),
    /// `"char"`: a single byte, used in the system catalogs.
    Char = 19: row(18, "char", "\"char\"", 1, 'Z', false, 1002),
    /// `text[]`, used by the catalog and by `= ANY($1)`.
    TextArray = 20: row(1009, "_text", "text[]", -1, 'A', false, 0),
    Int4Array = 21: row(1007, "_int4", "integer[]", -1, 'A', false, 0),
    Int8Array = 22: row(1016, "_int8", "bigint[]", -1, 'A', false, 0),
    Void = 23: row(2278, "void", "void", 4, 'P', false, 0),
    BoolArray = 24: row(1000, "_bool", "boolean[]", -1, 'A', false, 0),
    Int2Array = 25: row(1005, "_int2", "smallint[]", -1, 'A', false, 0),
    Float4Array = 26: row(1021, "_float4", "real[]", -1, 'A', false, 0),
    Float8Array = 27: row(1022, "_float8", "double precision[]", -1, 'A', false, 0),
    NumericArray = 28: row(1231, "_numeric", "numeric[]", -1, 'A', false, 0),
    VarcharArray = 29: row(1015, "_varchar", "character varying[]", -1, 'A', false, 0),
    BpcharArray = 30: row(1014, "_bpchar", "character[]", -1, 'A', false, 0),
    NameArray = 31: row(1003, "_name", "name[]", -1, 'A', false, 0),
    OidArray = 32: row(1028, "_oid", "oid[]", -1, 'A', false, 0),
    ByteaArray = 33: row(1001, "_bytea", "bytea[]", -1, 'A', false, 0),
    DateArray = 34: row(1182, "_date", "date[]", -1, 'A', false, 0),
    TimestampArray = 35: row(1115, "_timestamp", "timestamp without time zone[]", -1, 'A', false, 0),
    TimestampTzArray = 36: row(1185, "_timestamptz", "timestamp with time zone[]", -1, 'A', false, 0),
    UuidArray = 37: row(2951, "_uuid", "uuid[]", -1, 'A', false, 0),
    Time = 38: row(1083, "time", "time without time zone", 8, 'D', false, 1183),
    TimeTz = 39: row(1266, "timetz", "time with time zone", 12, 'D', false, 1270),
    Interval = 40: row(1186, "interval", "interval", 16, 'T', true, 1187),
    TimeArray = 41: row(1183, "_time", "time without time zone[]", -1, 'A', false, 0),
    TimeTzArray = 42: row(1270, "_timetz", "time with time zone[]", -1, 'A', false, 0),
    IntervalArray = 43: row(1187, "_interval", "interval[]", -1, 'A', false, 0),
    /// `"char"[]`
    CharArray = 44: row(1002, "_char", "\"char\"[]", -1, 'A', false, 0),
    /// A relation OID that is displayed as a name. Like the other OID alias types, it uses
    /// [`super::Datum::Object`].
    Regclass = 45: row(2205, "regclass", "regclass", 4, 'N', false, 2210),
    Regtype = 46: row(2206, "regtype", "regtype", 4, 'N', false, 2211),
    Regproc = 47: row(24, "regproc", "regproc", 4, 'N', false, 1008),
    /// A function OID that is displayed with its argument types.
    Regprocedure = 48: row(2202, "regprocedure", "regprocedure", 4, 'N', false, 2207),
    Regnamespace = 49: row(4089, "regnamespace", "regnamespace", 4, 'N', false, 4090),
    Regrole = 50: row(4096, "regrole", "regrole", 4, 'N', false, 4097),
    /// `int2vector`: a zero-based array used in the system catalogs, displayed without braces.
    Int2Vector = 51: row(22, "int2vector", "int2vector", -1, 'A', false, 1006),
    OidVector = 52: row(30, "oidvector", "oidvector", -1, 'A', false, 1013),
    Jsonb = 53: row(3802, "jsonb", "jsonb", -1, 'U', false, 3807),
    JsonArray = 54: row(199, "_json", "json[]", -1, 'A', false, 0),
    JsonbArray = 55: row(3807, "_jsonb", "jsonb[]", -1, 'A', false, 0),
    /// An IPv4 or IPv6 address. See [`super::inet`].
    Inet = 56: row(869, "inet", "inet", -1, 'I', true, 1041),
    Cidr = 57: row(650, "cidr", "cidr", -1, 'I', false, 651),
    InetArray = 58: row(1041, "_inet", "inet[]", -1, 'A', false, 0),
    CidrArray = 59: row(651, "_cidr", "cidr[]", -1, 'A', false, 0),
    /// A row whose fields are known only at run time. Each value has its own type.
    Record = 60: row(2249, "record", "record", -1, 'P', false, 2287),
    /// An operator OID that is displayed with its operand types.
    Regoperator = 61: row(2204, "regoperator", "regoperator", 4, 'N', false, 2209),
    /// A transaction id, as exposed by the system catalogs.
    Xid = 62: row(28, "xid", "xid", 4, 'U', false, 1011),
    /// An SQL/JSON path, represented by its canonical text. See [`super::json::path`].
    Jsonpath = 63: row(4072, "jsonpath", "jsonpath", -1, 'U', false, 4073),
    /// A range of `int4` values. See [`super::range`] for all range types.
    Int4Range = 64: row(3904, "int4range", "int4range", -1, 'R', false, 3905),
    Int8Range = 65: row(3926, "int8range", "int8range", -1, 'R', false, 3927),
    NumRange = 66: row(3906, "numrange", "numrange", -1, 'R', false, 3907),
    DateRange = 67: row(3912, "daterange", "daterange", -1, 'R', false, 3913),
    TsRange = 68: row(3908, "tsrange", "tsrange", -1, 'R', false, 3909),
    TstzRange = 69: row(3910, "tstzrange", "tstzrange", -1, 'R', false, 3911),
    Int4RangeArray = 70: row(3905, "_int4range", "int4range[]", -1, 'A', false, 0),
    Int8RangeArray = 71: row(3927, "_int8range", "int8range[]", -1, 'A', false, 0),
    NumRangeArray = 72: row(3907, "_numrange", "numrange[]", -1, 'A', false, 0),
    DateRangeArray = 73: row(3913, "_daterange", "daterange[]", -1, 'A', false, 0),
    TsRangeArray = 74: row(3909, "_tsrange", "tsrange[]", -1, 'A', false, 0),
    TstzRangeArray = 75: row(3911, "_tstzrange", "tstzrange[]", -1, 'A', false, 0),
    /// A position in a log. See [`super::lsn`], also for `xid8`.
    PgLsn = 150: row(3220, "pg_lsn", "pg_lsn", 8, 'U', false, 3221),
    PgLsnArray = 151: row(3221, "_pg_lsn", "pg_lsn[]", -1, 'A', false, 0),
    Xid8 = 152: row(5069, "xid8", "xid8", 8, 'U', false, 271),
    Xid8Array = 153: row(271, "_xid8", "xid8[]", -1, 'A', false, 0),
    /// A fixed-length bit string. See [`super::bit_string`], also for `varbit`.
    Bit = 154: row(1560, "bit", "bit", -1, 'V', false, 1561),
    BitArray = 155: row(1561, "_bit", "bit[]", -1, 'A', false, 0),
    Varbit = 156: row(1562, "varbit", "bit varying", -1, 'V', true, 1563),
    VarbitArray = 157: row(1563, "_varbit", "bit varying[]", -1, 'A', false, 0),
    Macaddr = 158: row(829, "macaddr", "macaddr", 6, 'U', false, 1040),
    MacaddrArray = 159: row(1040, "_macaddr", "macaddr[]", -1, 'A', false, 0),
    Macaddr8 = 160: row(774, "macaddr8", "macaddr8", 8, 'U', false, 775),
    Macaddr8Array = 161: row(775, "_macaddr8", "macaddr8[]", -1, 'A', false, 0),
    Money = 162: row(790, "money", "money", 8, 'N', false, 791),
    MoneyArray = 163: row(791, "_money", "money[]", -1, 'A', false, 0),
    Point = 164: row(600, "point", "point", 16, 'G', false, 1017),
    PointArray = 165: row(1017, "_point", "point[]", -1, 'A', false, 0),
    Int4Multirange = 166: row(4451, "int4multirange", "int4multirange", -1, 'R', false, 6150),
    Int4MultirangeArray = 167: row(6150, "_int4multirange", "int4multirange[]", -1, 'A', false, 0),
    Int8Multirange = 168: row(4536, "int8multirange", "int8multirange", -1, 'R', false, 6157),
    Int8MultirangeArray = 169: row(6157, "_int8multirange", "int8multirange[]", -1, 'A', false, 0),
    NumMultirange = 170: row(4532, "nummultirange", "nummultirange", -1, 'R', false, 6151),
    NumMultirangeArray = 171: row(6151, "_nummultirange", "nummultirange[]", -1, 'A', false, 0),
    DateMultirange = 172: row(4535, "datemultirange", "datemultirange", -1, 'R', false, 6155),
    DateMultirangeArray = 173: row(6155, "_datemultirange", "datemultirange[]", -1, 'A', false, 0),
    TsMultirange = 174: row(4533, "tsmultirange", "tsmultirange", -1, 'R', false, 6152),
    TsMultirangeArray = 175: row(6152, "_tsmultirange", "tsmultirange[]", -1, 'A', false, 0),
    TstzMultirange = 176: row(4534, "tstzmultirange", "tstzmultirange", -1, 'R', false, 6153),
    TstzMultirangeArray = 177: row(6153, "_tstzmultirange", "tstzmultirange[]", -1, 'A', false, 0),
    RecordArray = 178: row(2287, "_record", "record[]", -1, 'A', false, 0),
    /// The name of a cursor.
    Refcursor = 76: row(1790, "refcursor", "refcursor", -1, 'U', false, 0),
    /// The result type of a trigger function. It, `event_trigger` and the polymorphic types that
    /// follow occur only in the signatures of routines, and have no values.
    Trigger = 77: row(2279, "trigger", "trigger", 4, 'P', false, 0),
    EventTrigger = 125: row(3838, "event_trigger", "event_trigger", 4, 'P', false, 0),
    AnyElement = 78: row(2283, "anyelement", "anyelement", 4, 'P', false, 0),
    AnyArray = 79: row(2277, "anyarray", "anyarray", -1, 'P', false, 0),
    AnyNonArray = 80: row(2776, "anynonarray", "anynonarray", 4, 'P', false, 0),
    AnyEnum = 81: row(3500, "anyenum", "anyenum", 4, 'P', false, 0),
    AnyRange = 82: row(3831, "anyrange", "anyrange", -1, 'P', false, 0),
    AnyMultirange = 179: row(4537, "anymultirange", "anymultirange", -1, 'P', false, 0),
    AnyCompatible = 83: row(5077, "anycompatible", "anycompatible", 4, 'P', false, 0),
    AnyCompatibleArray = 84: row(5078, "anycompatiblearray", "anycompatiblearray", -1, 'P', false, 0),
    RegclassArray = 87: row(2210, "_regclass", "regclass[]", -1, 'A', false, 0),
    RegtypeArray = 88: row(2211, "_regtype", "regtype[]", -1, 'A', false, 0),
    RegprocArray = 89: row(1008, "_regproc", "regproc[]", -1, 'A', false, 0),
    RegprocedureArray = 90: row(2207, "_regprocedure", "regprocedure[]", -1, 'A', false, 0),
    RegoperatorArray = 91: row(2209, "_regoperator", "regoperator[]", -1, 'A', false, 0),
    RegnamespaceArray = 92: row(4090, "_regnamespace", "regnamespace[]", -1, 'A', false, 0),
    RegroleArray = 93: row(4097, "_regrole", "regrole[]", -1, 'A', false, 0),
    /// A document for text search. See [`super::text_search`], also for the following types.
    TsVector = 110: row(3614, "tsvector", "tsvector", -1, 'U', false, 3643),
    TsVectorArray = 111: row(3643, "_tsvector", "tsvector[]", -1, 'A', false, 0),
    TsQuery = 112: row(3615, "tsquery", "tsquery", -1, 'U', false, 3645),
    TsQueryArray = 113: row(3645, "_tsquery", "tsquery[]", -1, 'A', false, 0),
    Regconfig = 114: row(3734, "regconfig", "regconfig", 4, 'N', false, 3735),
    RegconfigArray = 115: row(3735, "_regconfig", "regconfig[]", -1, 'A', false, 0),
    Regdictionary = 116: row(3769, "regdictionary", "regdictionary", 4, 'N', false, 3770),
    RegdictionaryArray = 117: row(3770, "_regdictionary", "regdictionary[]", -1, 'A', false, 0),
    /// Text that is compared in lowercase. It belongs to an [extension](super::extension), as does
    /// `hstore`.
    Citext = 118: row(11_000, "citext", "citext", -1, 'S', false, 11_001),
    CitextArray = 119: row(11_001, "_citext", "citext[]", -1, 'A', false, 0) => Citext,
    Hstore = 120: row(11_100, "hstore", "hstore", -1, 'U', false, 11_101),
    HstoreArray = 121: row(11_101, "_hstore", "hstore[]", -1, 'A', false, 0) => Hstore,
    /// The identifier of a row. See [`super::tid`].
    Tid = 122: row(27, "tid", "tid", 6, 'U', false, 1010),
    TidArray = 123: row(1010, "_tid", "tid[]", -1, 'A', false, 0),
    /// An operator OID that is displayed as a name.
    Regoper = 124: row(2203, "regoper", "regoper", 4, 'N', false, 2208),
    /// A set of visible transaction IDs. See [`super::transaction_snapshot`], also for
    /// `txid_snapshot`.
    PgSnapshot = 180: row(5038, "pg_snapshot", "pg_snapshot", -1, 'U', false, 5039),
    PgSnapshotArray = 181: row(5039, "_pg_snapshot", "pg_snapshot[]", -1, 'A', false, 0),
    TxidSnapshot = 182: row(2970, "txid_snapshot", "txid_snapshot", -1, 'U', false, 2949),
    TxidSnapshotArray = 183: row(2949, "_txid_snapshot", "txid_snapshot[]", -1, 'A', false, 0),
    Xml = 184: row(142, "xml", "xml", -1, 'U', false, 143),
    Cid = 185: row(29, "cid", "cid", 4, 'U', false, 1012),
    /// A path of labels. It and the following types belong to [extensions](super::extension).
    Ltree = 210: row(14_000, "ltree", "ltree", -1, 'U', false, 14_001),
    LtreeArray = 211: row(14_001, "_ltree", "ltree[]", -1, 'A', false, 0) => Ltree,
    Lquery = 212: row(14_006, "lquery", "lquery", -1, 'U', false, 14_007),
    LqueryArray = 213: row(14_007, "_lquery", "lquery[]", -1, 'A', false, 0) => Lquery,
    Ltxtquery = 214: row(14_012, "ltxtquery", "ltxtquery", -1, 'U', false, 14_013),
    LtxtqueryArray = 215: row(14_013, "_ltxtquery", "ltxtquery[]", -1, 'A', false, 0) => Ltxtquery,
    QueryInt = 216: row(14_100, "query_int", "query_int", -1, 'U', false, 14_101),
    QueryIntArray = 217: row(14_101, "_query_int", "query_int[]", -1, 'A', false, 0) => QueryInt,
    Vector = 218: row(14_500, "vector", "vector", -1, 'U', false, 14_501),
    VectorArray = 219: row(14_501, "_vector", "vector[]", -1, 'A', false, 0) => Vector,
    HalfVec = 220: row(14_506, "halfvec", "halfvec", -1, 'U', false, 14_507),
    HalfVecArray = 221: row(14_507, "_halfvec", "halfvec[]", -1, 'A', false, 0) => HalfVec,
}

/// A range type with its multirange type and the type of their bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeFamily {
    pub range: SqlType,
    /// `anymultirange` for a user-defined range type, which has no multirange type.
    pub multirange: SqlType,
    pub subtype: SqlType,
}

impl RangeFamily {
    /// Returns whether a function with the `declared` types can be called with this family.
    pub fn provides(&self, declared: &[SqlType]) -> bool {
        self.multirange != SqlType::AnyMultirange || !declared.contains(&SqlType::AnyMultirange)
    }

    /// Returns the member that the polymorphic type `declared` stands for, or else `declared`.
    pub fn resolve(&self, declared: SqlType) -> SqlType {
        match declared {
            SqlType::AnyRange => self.range,
            SqlType::AnyMultirange => self.multirange,
            SqlType::AnyElement => self.subtype,
            SqlType::AnyArray => self.range.array().unwrap_or(declared),
            other => other,
        }
    }
}

const fn family(range: SqlType, multirange: SqlType, subtype: SqlType) -> RangeFamily {
    RangeFamily { range, multirange, subtype }
}

pub static RANGE_FAMILIES: [RangeFamily; 6] = [
    family(SqlType::Int4Range, SqlType::Int4Multirange, SqlType::Int4),
    family(SqlType::Int8Range, SqlType::Int8Multirange, SqlType::Int8),
    family(SqlType::NumRange, SqlType::NumMultirange, SqlType::Numeric),
    family(SqlType::DateRange, SqlType::DateMultirange, SqlType::Date),
    family(SqlType::TsRange, SqlType::TsMultirange, SqlType::Timestamp),
    family(SqlType::TstzRange, SqlType::TstzMultirange, SqlType::TimestampTz),
];

impl SqlType {
    /// Returns the built-in type with this OID, or `None` if there is none.
    #[inline]
    pub fn from_oid(oid: u32) -> Option<SqlType> {
        Self::ALL.into_iter().find(|t| t.info().oid == oid)
    }

    /// Returns the format that added this type, or its kind if it is user-defined.
    #[inline]
    pub fn since(self) -> FormatVersion {
        match self {
            SqlType::PgSnapshot
            | SqlType::PgSnapshotArray
            | SqlType::TxidSnapshot
            | SqlType::TxidSnapshotArray => FormatVersion(3),
            SqlType::Xml | SqlType::Cid | SqlType::Range(_) | SqlType::RangeArray(_) => {
                FormatVersion(4)
            }
            SqlType::Collated(ty) => ty.collation().def().since(),
            _ => {
                self.extension().map_or(FormatVersion::BASE, |extension| extension.manifest().since)
            }
        }
    }

    /// Fails with `0A000` if this type is newer than `cluster_format`.
    pub fn check_format(self, cluster_format: FormatVersion) -> SqlResult<()> {
        cluster_format.check_feature(self.since(), format_args!("type {}", self.sql_name()))
    }

    /// Returns the element type of an array or vector type, or `None` for other types.
    pub fn element(self) -> Option<SqlType> {
        match self {
            SqlType::TextArray => Some(SqlType::Text),
            SqlType::Int4Array => Some(SqlType::Int4),
            SqlType::Int8Array => Some(SqlType::Int8),
            SqlType::BoolArray => Some(SqlType::Bool),
            SqlType::Int2Array => Some(SqlType::Int2),
            SqlType::Float4Array => Some(SqlType::Float4),
            SqlType::Float8Array => Some(SqlType::Float8),
            SqlType::NumericArray => Some(SqlType::Numeric),
            SqlType::VarcharArray => Some(SqlType::Varchar),
            SqlType::BpcharArray => Some(SqlType::Bpchar),
            SqlType::NameArray => Some(SqlType::Name),
            SqlType::OidArray => Some(SqlType::Oid),
            SqlType::ByteaArray => Some(SqlType::Bytea),
            SqlType::DateArray => Some(SqlType::Date),
            SqlType::TimestampArray => Some(SqlType::Timestamp),
            SqlType::TimestampTzArray => Some(SqlType::TimestampTz),
            SqlType::UuidArray => Some(SqlType::Uuid),
            SqlType::TimeArray => Some(SqlType::Time),
            SqlType::TimeTzArray => Some(SqlType::TimeTz),
            SqlType::IntervalArray => Some(SqlType::Interval),
            SqlType::CharArray => Some(SqlType::Char),
            SqlType::RegclassArray => Some(SqlType::Regclass),
            SqlType::RegtypeArray => Some(SqlType::Regtype),
            SqlType::RegprocArray => Some(SqlType::Regproc),
            SqlType::RegprocedureArray => Some(SqlType::Regprocedure),
            SqlType::RegoperatorArray => Some(SqlType::Regoperator),
            SqlType::RegnamespaceArray => Some(SqlType::Regnamespace),
            SqlType::RegroleArray => Some(SqlType::Regrole),
            SqlType::TsVectorArray => Some(SqlType::TsVector),
            SqlType::TsQueryArray => Some(SqlType::TsQuery),
            SqlType::RegconfigArray => Some(SqlType::Regconfig),
            SqlType::RegdictionaryArray => Some(SqlType::Regdictionary),
            SqlType::TidArray => Some(SqlType::Tid),
            SqlType::Int2Vector => Some(SqlType::Int2),
            SqlType::OidVector => Some(SqlType::Oid),
            SqlType::JsonArray => Some(SqlType::Json),
            SqlType::JsonbArray => Some(SqlType::Jsonb),
            SqlType::InetArray => Some(SqlType::Inet),
            SqlType::CidrArray => Some(SqlType::Cidr),
            SqlType::PgLsnArray => Some(SqlType::PgLsn),
            SqlType::Xid8Array => Some(SqlType::Xid8),
            SqlType::PgSnapshotArray => Some(SqlType::PgSnapshot),
            SqlType::TxidSnapshotArray => Some(SqlType::TxidSnapshot),
            SqlType::BitArray => Some(SqlType::Bit),
            SqlType::VarbitArray => Some(SqlType::Varbit),
            SqlType::MacaddrArray => Some(SqlType::Macaddr),
            SqlType::Macaddr8Array => Some(SqlType::Macaddr8),
            SqlType::MoneyArray => Some(SqlType::Money),
            SqlType::PointArray => Some(SqlType::Point),
            SqlType::Int4MultirangeArray => Some(SqlType::Int4Multirange),
            SqlType::Int8MultirangeArray => Some(SqlType::Int8Multirange),
            SqlType::NumMultirangeArray => Some(SqlType::NumMultirange),
            SqlType::DateMultirangeArray => Some(SqlType::DateMultirange),
            SqlType::TsMultirangeArray => Some(SqlType::TsMultirange),
            SqlType::TstzMultirangeArray => Some(SqlType::TstzMultirange),
            SqlType::RecordArray => Some(SqlType::Record),
            SqlType::CompositeArray(ty) => Some(SqlType::Composite(ty)),
            SqlType::Collated(ty) => ty.element(),
            SqlType::Int4RangeArray => Some(SqlType::Int4Range),
            SqlType::Int8RangeArray => Some(SqlType::Int8Range),
            SqlType::NumRangeArray => Some(SqlType::NumRange),
            SqlType::DateRangeArray => Some(SqlType::DateRange),
            SqlType::TsRangeArray => Some(SqlType::TsRange),
            SqlType::TstzRangeArray => Some(SqlType::TstzRange),
            SqlType::EnumArray(ty) => Some(SqlType::Enum(ty)),
            SqlType::RangeArray(ty) => Some(SqlType::Range(ty)),
            _ => self.provided_element(),
        }
    }

    /// Returns the array type with this element type, or `None` if it is not supported.
    #[inline]
    pub fn array(self) -> Option<SqlType> {
        match self {
            SqlType::Enum(ty) => return Some(SqlType::EnumArray(ty)),
            SqlType::Range(ty) => return Some(SqlType::RangeArray(ty)),
            SqlType::Composite(ty) if ty.is_anonymous() => return Some(SqlType::RecordArray),
            SqlType::Composite(ty) => return Some(SqlType::CompositeArray(ty)),
            SqlType::Collated(ty) => return Some(ty.base().array()?.collated_like(self)),
            _ => {}
        }
        Self::ALL.into_iter().find(|t| t.element() == Some(self) && !t.is_vector())
    }

    /// Returns the type of the bounds of a range or multirange type, or `None` for other types.
    #[inline]
    pub fn subtype(self) -> Option<SqlType> {
        self.range_family().map(|family| family.subtype)
    }

    /// Returns the family of a range or multirange type, or `None` for other types.
    #[inline]
    pub fn range_family(self) -> Option<RangeFamily> {
        if let SqlType::Range(ty) = self {
            return Some(family(self, SqlType::AnyMultirange, ty.subtype()));
        }
        if self.info().category != 'R' {
            return None;
        }
        RANGE_FAMILIES.iter().find(|of| of.range == self || of.multirange == self).copied()
    }

    pub fn is_multirange(self) -> bool {
        self.range_family().is_some_and(|family| family.multirange == self)
    }

    /// Returns whether this is `int2vector` or `oidvector`, whose subscripts start at 0.
    #[inline]
    pub fn is_vector(self) -> bool {
        matches!(self, SqlType::Int2Vector | SqlType::OidVector)
    }

    /// Returns whether this is an OID alias type, such as `regclass`.
    #[inline]
    pub fn is_oid_alias(self) -> bool {
        use SqlType::{
            Regclass, Regnamespace, Regoper, Regoperator, Regproc, Regprocedure, Regrole, Regtype,
        };
        matches!(
            self,
            Regclass
                | Regtype
                | Regproc
                | Regprocedure
                | Regoper
                | Regoperator
                | Regnamespace
                | Regrole
        )
    }

    /// Returns whether this is `record` or a composite type.
    #[inline]
    pub fn is_row(self) -> bool {
        matches!(self, SqlType::Record | SqlType::Composite(_))
    }

    /// Returns whether this is `record`, a composite type, or an array of either.
    #[inline]
    pub fn has_rows(self) -> bool {
        self.is_row() || matches!(self, SqlType::RecordArray | SqlType::CompositeArray(_))
    }

    /// Returns the internal name (`typname`), such as `int4`.
    pub fn name(self) -> Cow<'static, str> {
        match (self.built_in(), self) {
            (Some(built_in), _) => built_in.name.into(),
            (None, SqlType::Enum(_) | SqlType::Composite(_) | SqlType::Range(_)) => {
                self.defined_name().into()
            }
            (None, _) => format!("_{}", self.defined_name()).into(),
        }
    }

    /// Returns the SQL name that `format_type` prints, such as `integer`.
    pub fn sql_name(self) -> Cow<'static, str> {
        let quoted = || quote_identifier(&self.defined_name());
        match (self.built_in(), self) {
            (Some(built_in), _) => built_in.sql_name.into(),
            (None, SqlType::Enum(_) | SqlType::Composite(_) | SqlType::Range(_)) => quoted().into(),
            (None, _) => (quoted() + "[]").into(),
        }
    }

    /// Returns the name of a user-defined type, or of the elements of an array of one.
    fn defined_name(self) -> String {
        match self {
            SqlType::Enum(ty) | SqlType::EnumArray(ty) => ty.def().name.clone(),
            SqlType::Composite(ty) | SqlType::CompositeArray(ty) => ty.shape().name.clone(),
            SqlType::Range(ty) | SqlType::RangeArray(ty) => ty.def().name.clone(),
            _ => unreachable!("{self:?} is built in"),
        }
    }

    /// Returns the OID of the user-defined type or collation whose definition this type embeds.
    pub fn definition_oid(self) -> Option<u32> {
        match self {
            SqlType::Enum(ty) | SqlType::EnumArray(ty) => Some(ty.oid()),
            SqlType::Composite(ty) | SqlType::CompositeArray(ty) if !ty.is_anonymous() => {
                Some(ty.oid())
            }
            SqlType::Collated(_) => self.declared_collation().map(|collation| collation.def().oid),
            SqlType::Range(ty) | SqlType::RangeArray(ty) => Some(ty.oid()),
            _ => None,
        }
    }

    /// Returns whether two types are equal and have the same definition, including the definitions
    /// of their fields and elements. Equality alone does not notice `ALTER TYPE` or `ALTER TABLE`,
    /// so anything that is cached for a type may be reused only for an identical one.
    #[inline]
    pub fn is_identical(self, other: SqlType) -> bool {
        self.handle() == other.handle() && self == other
    }

    /// Returns whether two lists of types are [identical](SqlType::is_identical).
    #[inline]
    pub fn are_identical(first: &[SqlType], second: &[SqlType]) -> bool {
        first.len() == second.len() && first.iter().zip(second).all(|(a, b)| a.is_identical(*b))
    }

    /// Returns the identity of the type together with its definition.
    pub fn definition_id(self) -> DefinitionId {
        let (oid, address) = match (self.handle(), self) {
            (Some(handle), _) => (handle.owner, handle.slot as usize),
            (None, SqlType::Collated(ty)) => (0, std::ptr::from_ref(ty.info()).addr()),
            (None, _) => (0, 0),
        };
        DefinitionId { tag: self.tag(), oid, address }
    }

    #[inline]
    pub(crate) fn handle(self) -> Option<Handle> {
        match self {
            SqlType::Enum(ty) | SqlType::EnumArray(ty) => Some(ty.handle()),
            SqlType::Composite(ty) | SqlType::CompositeArray(ty) => Some(ty.handle()),
            SqlType::Range(ty) | SqlType::RangeArray(ty) => Some(ty.handle()),
            _ => None,
        }
    }

    /// Checks that the definitions of the type and of its fields have not been freed.
    ///
    /// # Errors
    /// `42704`, which is possible only for a type that has been dropped.
    pub fn check_defined(self) -> SqlResult<()> {
        match self {
            SqlType::Enum(ty) | SqlType::EnumArray(ty) => ty.with_def(|_| ()),
            SqlType::Range(ty) | SqlType::RangeArray(ty) => ty.try_def().map(drop),
            SqlType::Composite(ty) | SqlType::CompositeArray(ty) => {
                ty.try_shape()?.fields.iter().try_for_each(|field| field.ty.check_defined())
            }
            _ => Ok(()),
        }
    }

    /// Returns whether this is an enum type or an array of one.
    #[inline]
    pub fn is_enum(self) -> bool {
        matches!(self, SqlType::Enum(_) | SqlType::EnumArray(_))
    }

    /// Returns whether this is a user-defined range type or an array of one.
    #[inline]
    pub fn is_user_range(self) -> bool {
        matches!(self, SqlType::Range(_) | SqlType::RangeArray(_))
    }

    /// Returns whether the type can occur only in the signature of a routine.
    pub fn is_signature_only(self) -> bool {
        (SqlType::Trigger..=SqlType::AnyCompatibleArray).contains(&self)
    }

    /// Returns whether the type of a parameter or result is determined by each call.
    pub fn is_polymorphic(self) -> bool {
        (SqlType::AnyElement..=SqlType::AnyCompatibleArray).contains(&self)
    }
}

/// Encodes the type's tag, followed by the definition if the type is user-defined.
impl Wire for SqlType {
    fn write(&self, w: &mut Writer) {
        w.require_in_frame(self.since());
        w.u8(self.tag());
        if let SqlType::Enum(ty) | SqlType::EnumArray(ty) = self {
            ty.write(w);
        }
        if let SqlType::Composite(ty) | SqlType::CompositeArray(ty) = self {
            ty.write(w);
        }
        if let SqlType::Collated(ty) = self {
            ty.write(w);
        }
        if let SqlType::Range(ty) | SqlType::RangeArray(ty) = self {
            ty.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            ENUM_TAG => SqlType::Enum(Wire::read(r)?),
            ENUM_ARRAY_TAG => SqlType::EnumArray(Wire::read(r)?),
            COMPOSITE_TAG => SqlType::Composite(Wire::read(r)?),
            COMPOSITE_ARRAY_TAG => SqlType::CompositeArray(Wire::read(r)?),
            RANGE_TAG => SqlType::Range(Wire::read(r)?),
            RANGE_ARRAY_TAG => SqlType::RangeArray(Wire::read(r)?),
            COLLATED_TAG => SqlType::Collated(Wire::read(r)?),
            tag => match SqlType::from_tag(tag) {
                Some(ty) => ty,
                None => return r.unknown_tag(tag),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_oids_are_unique() {
        for t in SqlType::ALL {
            assert_eq!(SqlType::from_tag(t.tag()), Some(t));
            assert_eq!(SqlType::from_oid(t.info().oid), Some(t));
        }
    }

    #[test]
    fn type_raises_the_format_of_its_frame_but_needs_no_frame() {
        for ty in SqlType::ALL {
            assert_eq!(FormatVersion::of(&basalt_base::format::encode(&ty)), ty.since());
            let mut w = Writer::new();
            ty.write(&mut w);
            assert_eq!(SqlType::read(&mut Reader::new(w.into_bytes(), "type")), Ok(ty));
        }
    }
}
