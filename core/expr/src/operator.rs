//! The table of built-in operators, modeled on PostgreSQL's `pg_operator`.
//!
//! The six comparison operators exist for every pair of types in [`COMPARABLE`] and for every array
//! type. Each other operator has its own entry, which names the implementing function.

use std::collections::BTreeSet;

use basalt_types::SqlType;
use basalt_types::extension::{self, Extension, ExtensionSet};
use basalt_types::sql_type::{RANGE_FAMILIES, RangeFamily};

use super::function::{self, Function};
use super::functions::{bit_string, extensions, macaddr, money, point, range, text_search};
use super::tree::CompareOp;

/// The implementation of an operator: a comparison, a function call or a LIKE match.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OperatorAction {
    Compare(CompareOp),
    Call(&'static Function),
    Like { negated: bool, case_insensitive: bool },
}

/// The variant of a pattern match: LIKE or ILIKE, optionally negated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LikeForm {
    pub negated: bool,
    pub case_insensitive: bool,
}

impl OperatorAction {
    /// Returns the operator's SQL name, such as `+` or `~~`.
    pub fn name(&self) -> &'static str {
        match self {
            OperatorAction::Compare(op) => op.name(),
            OperatorAction::Call(function) => name_of(function).unwrap_or(&function.name),
            OperatorAction::Like { negated, case_insensitive } => {
                like_name(LikeForm { negated: *negated, case_insensitive: *case_insensitive })
            }
        }
    }

    /// Returns the extension that provides the operator whose left operand has the type `left`, or
    /// `None` if it is built in.
    pub fn extension(&self, left: SqlType) -> Option<Extension> {
        match self {
            OperatorAction::Call(function) => Extension::of_oid(function.listed_oid()),
            OperatorAction::Compare(_) | OperatorAction::Like { .. } => left.operator_extension(),
        }
    }
}

/// Returns the operator name of a variant of LIKE.
pub fn like_name(form: LikeForm) -> &'static str {
    match (form.negated, form.case_insensitive) {
        (false, false) => "~~",
        (true, false) => "!~~",
        (false, true) => "~~*",
        (true, true) => "!~~*",
    }
}

/// One overload of an operator, for specific operand types.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Operator {
    pub name: &'static str,
    /// The type of the left operand, or `None` for a prefix operator.
    pub left: Option<SqlType>,
    pub right: SqlType,
    pub result: SqlType,
    pub action: OperatorAction,
}

/// The pairs of types that can be compared without a cast. PostgreSQL also has operators between
/// types with and without a time zone. Basalt [converts](crate::cast::convert_for_comparison) one
/// operand instead, with the same result.
static COMPARABLE: &[(SqlType, SqlType)] = &[
    (SqlType::Bool, SqlType::Bool),
    (SqlType::Int2, SqlType::Int2),
    (SqlType::Int2, SqlType::Int4),
    (SqlType::Int2, SqlType::Int8),
    (SqlType::Int4, SqlType::Int2),
    (SqlType::Int4, SqlType::Int4),
    (SqlType::Int4, SqlType::Int8),
    (SqlType::Int8, SqlType::Int2),
    (SqlType::Int8, SqlType::Int4),
    (SqlType::Int8, SqlType::Int8),
    (SqlType::Float4, SqlType::Float4),
    (SqlType::Float4, SqlType::Float8),
    (SqlType::Float8, SqlType::Float4),
    (SqlType::Float8, SqlType::Float8),
    (SqlType::Numeric, SqlType::Numeric),
    (SqlType::Text, SqlType::Text),
    (SqlType::Text, SqlType::Name),
    (SqlType::Name, SqlType::Text),
    (SqlType::Name, SqlType::Name),
    (SqlType::Bpchar, SqlType::Bpchar),
    (SqlType::Char, SqlType::Char),
    (SqlType::Bytea, SqlType::Bytea),
    (SqlType::Date, SqlType::Date),
    (SqlType::Date, SqlType::Timestamp),
    (SqlType::Timestamp, SqlType::Date),
    (SqlType::Timestamp, SqlType::Timestamp),
    (SqlType::TimestampTz, SqlType::TimestampTz),
    (SqlType::Time, SqlType::Time),
    (SqlType::TimeTz, SqlType::TimeTz),
    (SqlType::Interval, SqlType::Interval),
    (SqlType::Uuid, SqlType::Uuid),
    (SqlType::Oid, SqlType::Oid),
    (SqlType::Xid, SqlType::Xid),
    (SqlType::Cid, SqlType::Cid),
    (SqlType::Jsonb, SqlType::Jsonb),
    (SqlType::Inet, SqlType::Inet),
    (SqlType::PgLsn, SqlType::PgLsn),
    (SqlType::Xid8, SqlType::Xid8),
    (SqlType::Tid, SqlType::Tid),
    (SqlType::Bit, SqlType::Bit),
    (SqlType::Varbit, SqlType::Varbit),
    (SqlType::Macaddr, SqlType::Macaddr),
    (SqlType::Macaddr8, SqlType::Macaddr8),
    (SqlType::Money, SqlType::Money),
    (SqlType::TsVector, SqlType::TsVector),
    (SqlType::TsQuery, SqlType::TsQuery),
    (SqlType::Regconfig, SqlType::Regconfig),
    (SqlType::Regdictionary, SqlType::Regdictionary),
    (SqlType::Int4Multirange, SqlType::Int4Multirange),
    (SqlType::Int8Multirange, SqlType::Int8Multirange),
    (SqlType::NumMultirange, SqlType::NumMultirange),
    (SqlType::DateMultirange, SqlType::DateMultirange),
    (SqlType::TsMultirange, SqlType::TsMultirange),
    (SqlType::TstzMultirange, SqlType::TstzMultirange),
    (SqlType::Int4Range, SqlType::Int4Range),
    (SqlType::Int8Range, SqlType::Int8Range),
    (SqlType::NumRange, SqlType::NumRange),
    (SqlType::DateRange, SqlType::DateRange),
    (SqlType::TsRange, SqlType::TsRange),
    (SqlType::TstzRange, SqlType::TstzRange),
];

/// The types that LIKE accepts as its left operand. The pattern is always `text`.
const LIKE_INPUT_TYPES: [SqlType; 4] =
    [SqlType::Text, SqlType::Name, SqlType::Bpchar, SqlType::Citext];

/// An operator's name, left operand type, right operand type and function OID.
type OperatorEntry = (&'static str, Option<SqlType>, SqlType, u32);

const INT2: Option<SqlType> = Some(SqlType::Int2);
const INT4: Option<SqlType> = Some(SqlType::Int4);
const INT8: Option<SqlType> = Some(SqlType::Int8);
const FLOAT4: Option<SqlType> = Some(SqlType::Float4);
const FLOAT8: Option<SqlType> = Some(SqlType::Float8);
const NUMERIC: Option<SqlType> = Some(SqlType::Numeric);
const DATE: Option<SqlType> = Some(SqlType::Date);
const INET: Option<SqlType> = Some(SqlType::Inet);
const JSON: Option<SqlType> = Some(SqlType::Json);
const JSONB: Option<SqlType> = Some(SqlType::Jsonb);
const TIME: Option<SqlType> = Some(SqlType::Time);
const TIMETZ: Option<SqlType> = Some(SqlType::TimeTz);
const TIMESTAMP: Option<SqlType> = Some(SqlType::Timestamp);
const TIMESTAMPTZ: Option<SqlType> = Some(SqlType::TimestampTz);
const INTERVAL: Option<SqlType> = Some(SqlType::Interval);

#[rustfmt::skip]
static CALLS: &[OperatorEntry] = &[
    ("+", INT2, SqlType::Int2, 176),  ("+", INT2, SqlType::Int4, 178),  ("+", INT2, SqlType::Int8, 841),
    ("+", INT4, SqlType::Int2, 179),  ("+", INT4, SqlType::Int4, 177),  ("+", INT4, SqlType::Int8, 1278),
    ("+", INT8, SqlType::Int2, 837),  ("+", INT8, SqlType::Int4, 1274), ("+", INT8, SqlType::Int8, 463),
    ("-", INT2, SqlType::Int2, 180),  ("-", INT2, SqlType::Int4, 182),  ("-", INT2, SqlType::Int8, 942),
    ("-", INT4, SqlType::Int2, 183),  ("-", INT4, SqlType::Int4, 181),  ("-", INT4, SqlType::Int8, 1279),
    ("-", INT8, SqlType::Int2, 838),  ("-", INT8, SqlType::Int4, 1275), ("-", INT8, SqlType::Int8, 464),
    ("*", INT2, SqlType::Int2, 152),  ("*", INT2, SqlType::Int4, 170),  ("*", INT2, SqlType::Int8, 943),
    ("*", INT4, SqlType::Int2, 171),  ("*", INT4, SqlType::Int4, 141),  ("*", INT4, SqlType::Int8, 1280),
    ("*", INT8, SqlType::Int2, 839),  ("*", INT8, SqlType::Int4, 1276), ("*", INT8, SqlType::Int8, 465),
    ("/", INT2, SqlType::Int2, 153),  ("/", INT2, SqlType::Int4, 172),  ("/", INT2, SqlType::Int8, 948),
    ("/", INT4, SqlType::Int2, 173),  ("/", INT4, SqlType::Int4, 154),  ("/", INT4, SqlType::Int8, 1281),
    ("/", INT8, SqlType::Int2, 840),  ("/", INT8, SqlType::Int4, 1277), ("/", INT8, SqlType::Int8, 466),
    ("%", INT2, SqlType::Int2, 155),  ("%", INT4, SqlType::Int4, 156),  ("%", INT8, SqlType::Int8, 945),
    ("+", FLOAT4, SqlType::Float4, 204), ("+", FLOAT4, SqlType::Float8, 281),
    ("+", FLOAT8, SqlType::Float4, 285), ("+", FLOAT8, SqlType::Float8, 218),
    ("-", FLOAT4, SqlType::Float4, 205), ("-", FLOAT4, SqlType::Float8, 282),
    ("-", FLOAT8, SqlType::Float4, 286), ("-", FLOAT8, SqlType::Float8, 219),
    ("*", FLOAT4, SqlType::Float4, 202), ("*", FLOAT4, SqlType::Float8, 279),
    ("*", FLOAT8, SqlType::Float4, 283), ("*", FLOAT8, SqlType::Float8, 216),
    ("/", FLOAT4, SqlType::Float4, 203), ("/", FLOAT4, SqlType::Float8, 280),
    ("/", FLOAT8, SqlType::Float4, 284), ("/", FLOAT8, SqlType::Float8, 217),
    ("^", FLOAT8, SqlType::Float8, 232),
    ("+", NUMERIC, SqlType::Numeric, 1724), ("-", NUMERIC, SqlType::Numeric, 1725),
    ("*", NUMERIC, SqlType::Numeric, 1726), ("/", NUMERIC, SqlType::Numeric, 1727),
    ("%", NUMERIC, SqlType::Numeric, 1729), ("^", NUMERIC, SqlType::Numeric, 1739),
    ("+", DATE, SqlType::Int4, 1141), ("+", INT4, SqlType::Date, 2550),
    ("-", DATE, SqlType::Int4, 1142), ("-", DATE, SqlType::Date, 1140),
    ("+", DATE, SqlType::Interval, 2071), ("+", INTERVAL, SqlType::Date, 2546), ("-", DATE, SqlType::Interval, 2072),
    ("+", DATE, SqlType::Time, 1272), ("+", TIME, SqlType::Date, 1296),
    ("+", DATE, SqlType::TimeTz, 1297), ("+", TIMETZ, SqlType::Date, 1298),
    ("+", TIMESTAMP, SqlType::Interval, 2032), ("+", INTERVAL, SqlType::Timestamp, 2548), ("-", TIMESTAMP, SqlType::Interval, 2033),
    ("+", TIMESTAMPTZ, SqlType::Interval, 1189), ("+", INTERVAL, SqlType::TimestampTz, 2549), ("-", TIMESTAMPTZ, SqlType::Interval, 1190),
    ("-", TIMESTAMP, SqlType::Timestamp, 2031), ("-", TIMESTAMPTZ, SqlType::TimestampTz, 1188),
    ("+", TIME, SqlType::Interval, 1747), ("+", INTERVAL, SqlType::Time, 1848), ("-", TIME, SqlType::Interval, 1748),
    ("+", TIMETZ, SqlType::Interval, 1749), ("+", INTERVAL, SqlType::TimeTz, 2547), ("-", TIMETZ, SqlType::Interval, 1750),
    ("-", TIME, SqlType::Time, 1690),
    ("+", INTERVAL, SqlType::Interval, 1169), ("-", INTERVAL, SqlType::Interval, 1170), ("-", None, SqlType::Interval, 1168),
    ("*", INTERVAL, SqlType::Float8, 1618), ("*", FLOAT8, SqlType::Interval, 1624), ("/", INTERVAL, SqlType::Float8, 1326),
    ("+", None, SqlType::Int2, 1911), ("+", None, SqlType::Int4, 1912), ("+", None, SqlType::Int8, 1910),
    ("+", None, SqlType::Float4, 1913), ("+", None, SqlType::Float8, 1914), ("+", None, SqlType::Numeric, 1915),
    ("-", None, SqlType::Int2, 213), ("-", None, SqlType::Int4, 212), ("-", None, SqlType::Int8, 462),
    ("-", None, SqlType::Float4, 206), ("-", None, SqlType::Float8, 220), ("-", None, SqlType::Numeric, 1771),
    ("@", None, SqlType::Int2, 1253), ("@", None, SqlType::Int4, 1251), ("@", None, SqlType::Int8, 1230),
    ("@", None, SqlType::Float4, 207), ("@", None, SqlType::Float8, 221), ("@", None, SqlType::Numeric, 1704),
    ("|/", None, SqlType::Float8, 230), ("||/", None, SqlType::Float8, 231),
    ("&", INT2, SqlType::Int2, 1892), ("&", INT4, SqlType::Int4, 1898), ("&", INT8, SqlType::Int8, 1904),
    ("|", INT2, SqlType::Int2, 1893), ("|", INT4, SqlType::Int4, 1899), ("|", INT8, SqlType::Int8, 1905),
    ("#", INT2, SqlType::Int2, 1894), ("#", INT4, SqlType::Int4, 1900), ("#", INT8, SqlType::Int8, 1906),
    ("~", None, SqlType::Int2, 1895), ("~", None, SqlType::Int4, 1901), ("~", None, SqlType::Int8, 1907),
    ("<<", INT2, SqlType::Int4, 1896), ("<<", INT4, SqlType::Int4, 1902), ("<<", INT8, SqlType::Int4, 1908),
    (">>", INT2, SqlType::Int4, 1897), (">>", INT4, SqlType::Int4, 1903), (">>", INT8, SqlType::Int4, 1909),
    ("||", Some(SqlType::Text), SqlType::Text, 1258),
    ("||", Some(SqlType::Bytea), SqlType::Bytea, 2011),
    ("->", JSON, SqlType::Text, 3947), ("->", JSON, SqlType::Int4, 3949),
    ("->>", JSON, SqlType::Text, 3948), ("->>", JSON, SqlType::Int4, 3950),
    ("#>", JSON, SqlType::TextArray, 3951), ("#>>", JSON, SqlType::TextArray, 3953),
    ("->", JSONB, SqlType::Text, 3478), ("->", JSONB, SqlType::Int4, 3215),
    ("->>", JSONB, SqlType::Text, 3214), ("->>", JSONB, SqlType::Int4, 3216),
    ("#>", JSONB, SqlType::TextArray, 3217), ("#>>", JSONB, SqlType::TextArray, 3940),
    ("@>", JSONB, SqlType::Jsonb, 4046), ("<@", JSONB, SqlType::Jsonb, 4050),
    ("?", JSONB, SqlType::Text, 4047), ("?|", JSONB, SqlType::TextArray, 4048), ("?&", JSONB, SqlType::TextArray, 4049),
    ("@?", JSONB, SqlType::Jsonpath, 4010), ("@@", JSONB, SqlType::Jsonpath, 4011),
    ("||", JSONB, SqlType::Jsonb, 3301), ("#-", JSONB, SqlType::TextArray, 3304),
    ("-", JSONB, SqlType::Text, 3302), ("-", JSONB, SqlType::Int4, 3303), ("-", JSONB, SqlType::TextArray, 3343),
    ("~", Some(SqlType::Text), SqlType::Text, 1254), ("~", Some(SqlType::Name), SqlType::Text, 79), ("~", Some(SqlType::Bpchar), SqlType::Text, 1658),
    ("!~", Some(SqlType::Text), SqlType::Text, 1256), ("!~", Some(SqlType::Name), SqlType::Text, 1252), ("!~", Some(SqlType::Bpchar), SqlType::Text, 1659),
    ("~*", Some(SqlType::Text), SqlType::Text, 1238), ("~*", Some(SqlType::Name), SqlType::Text, 1240), ("~*", Some(SqlType::Bpchar), SqlType::Text, 1656),
    ("!~*", Some(SqlType::Text), SqlType::Text, 1239), ("!~*", Some(SqlType::Name), SqlType::Text, 1241), ("!~*", Some(SqlType::Bpchar), SqlType::Text, 1657),
    ("^@", Some(SqlType::Text), SqlType::Text, 3696),
    ("~~", Some(SqlType::Bytea), SqlType::Bytea, 2005), ("!~~", Some(SqlType::Bytea), SqlType::Bytea, 2006),
    ("=", Some(SqlType::Xid), SqlType::Int4, 1319), ("<>", Some(SqlType::Xid), SqlType::Int4, 3309),
    ("-", Some(SqlType::PgLsn), SqlType::PgLsn, 3237), ("-", Some(SqlType::PgLsn), SqlType::Numeric, 5024),
    ("+", Some(SqlType::PgLsn), SqlType::Numeric, 5022), ("+", NUMERIC, SqlType::PgLsn, 5023),
    ("<<", INET, SqlType::Inet, 927), ("<<=", INET, SqlType::Inet, 928),
    (">>", INET, SqlType::Inet, 929), (">>=", INET, SqlType::Inet, 930), ("&&", INET, SqlType::Inet, 3551),
    ("~", None, SqlType::Inet, 2627), ("&", INET, SqlType::Inet, 2628), ("|", INET, SqlType::Inet, 2629),
    ("+", INET, SqlType::Int8, 2630), ("+", INT8, SqlType::Inet, 2631),
    ("-", INET, SqlType::Int8, 2632), ("-", INET, SqlType::Inet, 2633),
    ("~<~", Some(SqlType::Text), SqlType::Text, 2160), ("~<=~", Some(SqlType::Text), SqlType::Text, 2161),
    ("~>=~", Some(SqlType::Text), SqlType::Text, 2163), ("~>~", Some(SqlType::Text), SqlType::Text, 2164),
];

/// The PostgreSQL operators on supported types that Basalt does not implement, as name and operand
/// types.
static UNSUPPORTED: &[(&str, SqlType, SqlType)] =
    &[("||", SqlType::Bytea, SqlType::Text), ("||", SqlType::Text, SqlType::Bytea)];

/// Returns the operand types of the unimplemented operators called `name`.
pub fn unsupported_overloads(name: &str) -> impl Iterator<Item = (SqlType, SqlType)> {
    UNSUPPORTED.iter().filter(move |row| row.0 == name).map(|(_, left, right)| (*left, *right))
}

fn compare_named(name: &str) -> Option<CompareOp> {
    CompareOp::ALL.into_iter().find(|op| op.name() == name)
}

/// Returns the variant of LIKE that an operator name such as `~~*` denotes, if any.
fn like_named(name: &str) -> Option<(&'static str, OperatorAction)> {
    let forms = [(false, false), (true, false), (false, true), (true, true)];
    let forms = forms.map(|(negated, case_insensitive)| {
        (
            like_name(LikeForm { negated, case_insensitive }),
            OperatorAction::Like { negated, case_insensitive },
        )
    });
    forms.into_iter().find(|(candidate, _)| *candidate == name)
}

/// Returns all binary overloads of the operator `name`, or all prefix overloads if `binary` is
/// false, in a database with the `installed` extensions.
pub fn named(name: &str, binary: bool, installed: ExtensionSet) -> impl Iterator<Item = Operator> {
    let op = compare_named(name).filter(|_| binary);
    let like = like_named(name).filter(|_| binary);
    let compared = op.into_iter().flat_map(|op| {
        let arrays = SqlType::ALL.into_iter().filter(|t| t.element().is_some() && !t.has_rows());
        let provided = extension::types().filter(|def| def.is_ordered).map(|def| def.ty);
        let pairs = COMPARABLE.iter().copied().chain(provided.chain(arrays).map(|t| (t, t)));
        pairs.map(move |(left, right)| {
            bool_operator(op.name(), left, right, OperatorAction::Compare(op))
        })
    });
    let matched = like.into_iter().flat_map(|(name, action)| {
        LIKE_INPUT_TYPES.map(|left| {
            let mut action = action;
            if let OperatorAction::Like { case_insensitive, .. } = &mut action {
                *case_insensitive |= left == SqlType::Citext;
            }
            bool_operator(name, left, SqlType::Text, action)
        })
    });
    let called = calls(name)
        .chain(calls_by_type(name, installed))
        .filter(move |o| o.left.is_some() == binary);
    compared.chain(matched).chain(called)
}

/// Returns every overload of every operator, ordered by name, in a database with the `installed`
/// extensions.
pub fn all(installed: ExtensionSet) -> impl Iterator<Item = Operator> {
    let others =
        CompareOp::ALL.map(CompareOp::name).into_iter().chain(["~~", "!~~", "~~*", "!~~*"]);
    let by_type = declared().flat_map(|(operators, _)| operators).map(|(name, _)| *name);
    let names: BTreeSet<&str> =
        CALLS.iter().map(|call| call.0).chain(by_type).chain(others).collect();
    names
        .into_iter()
        .flat_map(move |name| named(name, true, installed).chain(named(name, false, installed)))
}

/// Returns the name of the operator that `function` implements, if any.
pub fn name_of(function: &Function) -> Option<&'static str> {
    let listed = CALLS.iter().map(|(name, .., oid)| (*name, *oid));
    let by_type = declared().flat_map(|(operators, _)| operators.iter().copied());
    let listed_oid = function.listed_oid();
    listed.chain(by_type).find(|(_, oid)| *oid == listed_oid).map(|(name, _)| name)
}

/// The name and function OID of each operator of some type. The function gives the operand types.
pub(crate) type TypeOperators = &'static [(&'static str, u32)];

/// The operators that are declared next to their functions, each with the table of those.
static BY_TYPE: [(TypeOperators, &[Function]); 7] = [
    (text_search::queries::OPERATORS, text_search::queries::ROWS),
    (text_search::vectors::OPERATORS, text_search::vectors::ROWS),
    (bit_string::OPERATORS, bit_string::ROWS),
    (macaddr::OPERATORS, macaddr::ROWS),
    (money::OPERATORS, money::ROWS),
    (point::OPERATORS, point::ROWS),
    (range::OPERATORS, range::ROWS),
];

/// Returns the entries of [`BY_TYPE`], followed by one for each extension.
fn declared() -> impl Iterator<Item = (TypeOperators, &'static [Function])> {
    let provided = extensions::modules().map(|module| (module.operators, module.functions));
    BY_TYPE.iter().copied().chain(provided)
}

/// Returns whether an `installed` extension has a binary operator `name` that accepts these
/// operands without converting an array. It then takes precedence over the polymorphic operators of
/// arrays and strings.
pub fn is_provided(name: &str, operands: [SqlType; 2], installed: ExtensionSet) -> bool {
    let fits = |(given, declared): (&SqlType, &SqlType)| match given.element() {
        Some(_) => given == declared,
        None => crate::cast::can_coerce(*given, *declared, crate::CastContext::Implicit),
    };
    let accepts = |function: &Function| {
        function.args.len() == 2 && operands.iter().zip(function.args.iter()).all(fits)
    };
    let is_special = |ty: &SqlType| ty.element().is_some() || ty.provided().is_some();
    operands.iter().any(is_special)
        && installed.iter().map(extensions::module).any(|module| {
            let mut named = module.operators.iter().filter(|(own, _)| *own == name);
            named.any(|(_, oid)| module.functions.iter().any(|of| of.oid == *oid && accepts(of)))
        })
}

/// Returns the operators in [`BY_TYPE`] and in the `installed` extensions that are called `name`. A
/// polymorphic one has an overload for each range type.
fn calls_by_type(name: &str, installed: ExtensionSet) -> impl Iterator<Item = Operator> {
    let functions = declared().flat_map(move |(operators, rows)| {
        let named = operators
            .iter()
            .filter(move |(candidate, oid)| *candidate == name && installed.provides(*oid));
        named.filter_map(move |(name, oid)| Some((*name, rows.iter().find(|row| row.oid == *oid)?)))
    });
    functions.flat_map(|(name, function)| {
        let count = if function.args[0].is_polymorphic() { RANGE_FAMILIES.len() } else { 1 };
        RANGE_FAMILIES[..count].iter().map(move |family| call_in_family(name, function, family))
    })
}

/// Returns the operator `name` that calls `function`, with the types of `family` if it is
/// polymorphic.
fn call_in_family(
    name: &'static str,
    function: &'static Function,
    family: &RangeFamily,
) -> Operator {
    Operator {
        name,
        left: (function.args.len() == 2).then(|| family.resolve(function.args[0])),
        right: family.resolve(function.args[function.args.len() - 1]),
        result: family.resolve(function.result),
        action: OperatorAction::Call(function),
    }
}

/// Returns the overloads of the binary operator `name` for the first of `operands` that has a
/// user-defined range type, other than the comparisons.
pub fn of_user_range(name: &str, operands: [SqlType; 2]) -> Vec<Operator> {
    let mut own = operands.into_iter().filter(|ty| ty.is_user_range());
    let Some(family) = own.find_map(SqlType::range_family) else { return Vec::new() };
    let mut overloads = Vec::new();
    for (name, oid) in range::OPERATORS.iter().filter(|(candidate, _)| *candidate == name) {
        let function = function::by_oid(*oid).filter(|function| family.provides(&function.args));
        overloads.extend(function.map(|function| call_in_family(name, function, &family)));
    }
    overloads
}

/// Returns the comparison operator `name` if both operands have the same type, which is an enum,
/// a row, a user-defined range, or an array of one.
pub fn user_type_comparison(name: &str, left: Option<SqlType>, right: SqlType) -> Option<Operator> {
    let is_user_type = right.is_enum() || right.has_rows() || right.is_user_range();
    let op = compare_named(name).filter(|_| is_user_type && left == Some(right))?;
    Some(bool_operator(op.name(), right, right, OperatorAction::Compare(op)))
}

fn bool_operator(
    name: &'static str,
    left: SqlType,
    right: SqlType,
    action: OperatorAction,
) -> Operator {
    Operator { name, left: Some(left), right, result: SqlType::Bool, action }
}

fn calls(name: &str) -> impl Iterator<Item = Operator> {
    let overloads = CALLS.iter().copied().filter(move |(candidate, ..)| *candidate == name);
    overloads.filter_map(|(name, left, right, oid)| {
        let function = function::by_oid(oid)?;
        let result = function.result;
        Some(Operator { name, left, right, result, action: OperatorAction::Call(function) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operand_types_match_function_signatures() {
        for (name, left, right, oid) in CALLS.iter().copied() {
            let function = function::by_oid(oid).unwrap_or_else(|| panic!("{name} {oid}"));
            let operands: Vec<SqlType> = left.into_iter().chain([right]).collect();
            assert_eq!(function.args, operands.as_slice(), "{name} {oid}");
        }
    }

    #[test]
    fn operators_by_type_have_functions() {
        for (operators, rows) in declared() {
            for (name, oid) in operators {
                assert!(rows.iter().any(|row| row.oid == *oid), "{name} {oid}");
            }
        }
    }

    #[test]
    fn cross_type_comparisons_exist_both_ways() {
        for (left, right) in COMPARABLE {
            assert!(COMPARABLE.contains(&(*right, *left)));
        }
    }
}
