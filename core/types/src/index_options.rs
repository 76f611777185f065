//! The parts of an index's declaration that do not affect how it is stored.
//!
//! Hash and BRIN indexes are built as B-trees, which support the same lookups, and neither a
//! B-tree's operator classes nor any storage parameter but [`GLOBAL`] has an effect. The catalog
//! reports them as they were written, so that schema tools and dumps see what they would in
//! PostgreSQL. The OIDs, names and ranges are those of PostgreSQL 15.

use std::ops::RangeInclusive;

use basalt_base::{SqlError, SqlResult, SqlState, wire_enum, wire_struct};

use self::TreeMethod::{Brin, Btree, Hash};
use crate::{Datum, SqlType, text_format};

/// The declared options of an index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexOptions {
    /// The declared access method, if the index is built as a B-tree.
    pub method: TreeMethod,
    /// For each declared key column of a B-tree, the OID of its operator class, or 0 for the
    /// default. Empty if all are defaults.
    pub classes: Vec<u32>,
    /// The storage parameters, in the order in which they were set.
    pub parameters: Vec<RelationOption>,
    /// For each declared key column, the parameter of its operator class. Empty if none has one.
    pub class_parameters: Vec<Option<RelationOption>>,
}

/// A storage parameter of an index or a table, as `pg_class.reloptions` lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelationOption {
    pub name: String,
    pub value: String,
}

/// An access method whose indexes are built as B-trees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TreeMethod {
    #[default]
    Btree,
    Hash,
    Brin,
}

wire_struct!(IndexOptions {
    method,
    classes,
    parameters,
    #[since(4)]
    class_parameters
});
wire_struct!(RelationOption { name, value });
wire_enum!(TreeMethod {
    0 = Btree,
    1 = Hash,
    2 = Brin,
});

impl TreeMethod {
    pub const ALL: [TreeMethod; 3] = [Btree, Hash, Brin];

    pub fn name(self) -> &'static str {
        match self {
            Btree => "btree",
            Hash => "hash",
            Brin => "brin",
        }
    }

    /// Returns the method's OID in `pg_am`.
    pub fn oid(self) -> u32 {
        match self {
            Btree => 403,
            Hash => 405,
            Brin => 3580,
        }
    }
}

/// The Boolean storage parameter that gives an index a [global](crate::global_index) copy.
pub const GLOBAL: &str = "global";

impl IndexOptions {
    /// Returns whether the parameter [`GLOBAL`] is on.
    #[inline]
    pub fn is_global(&self) -> bool {
        let is_on = |value: &str| {
            matches!(text_format::parse(SqlType::Bool, -1, value), Ok(Datum::Bool(true)))
        };
        self.parameters.iter().any(|parameter| parameter.name == GLOBAL && is_on(&parameter.value))
    }

    /// Returns the operator class of the key column at position `at`, which has type `ty`. A class
    /// that does not accept the column's current type gives way to the default.
    pub fn class(&self, at: usize, ty: SqlType) -> Option<&'static TreeClass> {
        let declared = self.classes.get(at).and_then(|oid| TreeClass::by_oid(*oid));
        declared
            .filter(|class| class.accepts(ty))
            .or_else(|| TreeClass::default_for(self.method, ty))
    }
}

/// The name of the access method whose parameters a table has.
pub const HEAP: &str = "heap";

/// The integer parameters of PostgreSQL's heap, with their ranges.
const HEAP_INTEGERS: [(&str, RangeInclusive<i32>); 14] = [
    ("autovacuum_analyze_threshold", 0..=i32::MAX),
    ("autovacuum_freeze_max_age", 100_000..=2_000_000_000),
    ("autovacuum_freeze_min_age", 0..=1_000_000_000),
    ("autovacuum_freeze_table_age", 0..=2_000_000_000),
    ("autovacuum_multixact_freeze_max_age", 10_000..=2_000_000_000),
    ("autovacuum_multixact_freeze_min_age", 0..=1_000_000_000),
    ("autovacuum_multixact_freeze_table_age", 0..=2_000_000_000),
    ("autovacuum_vacuum_cost_limit", 1..=10_000),
    ("autovacuum_vacuum_insert_threshold", -1..=i32::MAX),
    ("autovacuum_vacuum_threshold", 0..=i32::MAX),
    ("fillfactor", 10..=100),
    ("log_autovacuum_min_duration", -1..=i32::MAX),
    ("parallel_workers", 0..=1_024),
    ("toast_tuple_target", 128..=8_160),
];

/// The floating-point parameters of PostgreSQL's heap, all of which range from 0 to 100.
const HEAP_REALS: [&str; 4] = [
    "autovacuum_analyze_scale_factor",
    "autovacuum_vacuum_cost_delay",
    "autovacuum_vacuum_insert_scale_factor",
    "autovacuum_vacuum_scale_factor",
];

const HEAP_BOOLEANS: [&str; 4] =
    ["autovacuum_enabled", "user_catalog_table", "vacuum_index_cleanup", "vacuum_truncate"];

/// Returns whether PostgreSQL's heap has the parameter `name`.
pub fn is_heap_parameter(name: &str) -> bool {
    let integers = HEAP_INTEGERS.into_iter().map(|(known, _)| known);
    integers.chain(HEAP_REALS).chain(HEAP_BOOLEANS).any(|known| known == name)
}

impl RelationOption {
    /// Fails with 22023 unless the access method called `method` has this parameter and the value
    /// is valid for it.
    pub fn check(&self, method: &str) -> SqlResult<()> {
        let RelationOption { name, value } = self;
        let column = name.strip_prefix("col").and_then(|number| number.parse::<u8>().ok());
        let integer = HEAP_INTEGERS.into_iter().find(|(known, _)| known == name);
        if let (HEAP, Some((_, range))) = (method, integer) {
            return self.check_integer(range);
        }
        match (method, name.as_str()) {
            (HEAP, name) if HEAP_REALS.contains(&name) => self.check_real(),
            (HEAP, "vacuum_index_cleanup") if value.eq_ignore_ascii_case("auto") => Ok(()),
            ("btree" | "hash" | "gist" | "spgist", "fillfactor") => self.check_integer(10..=100),
            ("gin", "gin_pending_list_limit") => self.check_integer(64..=i32::MAX),
            ("brin", "pages_per_range") => self.check_integer(1..=131_072),
            ("hnsw", "m") => self.check_integer(2..=100),
            ("hnsw", "ef_construction") => self.check_integer(4..=1_000),
            ("ivfflat", "lists") => self.check_integer(1..=32_768),
            ("bloom", "length") => self.check_integer(1..=4_096),
            ("bloom", _) if matches!(column, Some(1..=32)) => self.check_integer(1..=4_095),
            (HEAP, name) if HEAP_BOOLEANS.contains(&name) => self.check_boolean(),
            ("btree" | "hash", GLOBAL) => self.check_boolean(),
            ("btree", "deduplicate_items") | ("gin", "fastupdate") | ("brin", "autosummarize") => {
                self.check_boolean()
            }
            ("gist", "buffering") => match value.to_ascii_lowercase().as_str() {
                "auto" | "on" | "off" => Ok(()),
                _ => Err(self.invalid_value("enum")),
            },
            _ => Err(invalid(format!("unrecognized parameter \"{name}\""))),
        }
    }

    /// Fails with 22023 unless this is a valid value for the parameter `known` of an operator
    /// class.
    pub fn check_for_class(&self, known: &str) -> SqlResult<()> {
        match self.name.as_str() {
            name if name != known => Err(invalid(format!("unrecognized parameter \"{name}\""))),
            "numranges" => self.check_integer(1..=252),
            _ => self.check_integer(1..=2_024),
        }
    }

    fn check_integer(&self, range: RangeInclusive<i32>) -> SqlResult<()> {
        let RelationOption { name, value } = self;
        // As in PostgreSQL, a number such as `1e6` or `90.0` is rounded.
        let number: f64 = value.trim().parse().map_err(|_| self.invalid_value("integer"))?;
        let rounded = format!("{number:.0}").parse::<i32>();
        if range.contains(&rounded.map_err(|_| self.invalid_value("integer"))?) {
            return Ok(());
        }
        let (min, max) = range.into_inner();
        Err(invalid(format!("value {value} out of bounds for option \"{name}\""))
            .with_detail(format!("Valid values are between \"{min}\" and \"{max}\".")))
    }

    fn check_boolean(&self) -> SqlResult<()> {
        let parsed = text_format::parse(SqlType::Bool, -1, &self.value);
        parsed.map(drop).map_err(|_| self.invalid_value("boolean"))
    }

    fn check_real(&self) -> SqlResult<()> {
        let RelationOption { name, value } = self;
        let number: f64 = value.trim().parse().map_err(|_| self.invalid_value("floating point"))?;
        if (0.0..=100.0).contains(&number) {
            return Ok(());
        }
        Err(invalid(format!("value {value} out of bounds for option \"{name}\""))
            .with_detail("Valid values are between \"0.000000\" and \"100.000000\"."))
    }

    fn invalid_value(&self, kind: &str) -> SqlError {
        invalid(format!("invalid value for {kind} option \"{}\": {}", self.name, self.value))
    }
}

/// Checks each of `parameters` for the access method called `method`. Also fails with 22023 if one
/// is repeated.
pub fn check_parameters(parameters: &[RelationOption], method: &str) -> SqlResult<()> {
    for (at, parameter) in parameters.iter().enumerate() {
        parameter.check(method)?;
        let name = &parameter.name;
        if parameters[..at].iter().any(|earlier| earlier.name == *name) {
            return Err(invalid(format!("parameter \"{name}\" specified more than once")));
        }
    }
    Ok(())
}

/// Removes the options with the names in `reset` or in `set` from `options`, and appends `set`.
pub fn change_options(options: &mut Vec<RelationOption>, set: &[RelationOption], reset: &[String]) {
    options.retain(|old| !reset.contains(&old.name) && set.iter().all(|new| new.name != old.name));
    options.extend_from_slice(set);
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message)
}

/// An operator class of a [`TreeMethod`], as `pg_opclass` lists it.
#[derive(Debug, PartialEq, Eq)]
pub struct TreeClass {
    pub method: TreeMethod,
    pub oid: u32,
    pub name: &'static str,
    /// The OID of the operator family.
    pub family: u32,
    /// The OID of the indexed type, which may be polymorphic.
    pub input: u32,
    pub is_default: bool,
}

impl TreeClass {
    /// Returns all classes, including those of extensions.
    pub fn all() -> impl Iterator<Item = &'static TreeClass> {
        let manifests = crate::extension::manifests().iter();
        TREE_CLASSES.iter().chain(manifests.flat_map(|manifest| manifest.tree_classes))
    }

    pub fn by_oid(oid: u32) -> Option<&'static TreeClass> {
        TreeClass::all().find(|class| class.oid == oid)
    }

    pub fn by_name(method: TreeMethod, name: &str) -> Option<&'static TreeClass> {
        TreeClass::all().find(|class| class.method == method && class.name == name)
    }

    pub fn default_for(method: TreeMethod, ty: SqlType) -> Option<&'static TreeClass> {
        let input = class_input(ty);
        TreeClass::all().find(|of| of.method == method && of.is_default && of.input == input)
    }

    /// Returns whether the class can index a column of type `ty`.
    pub fn accepts(&self, ty: SqlType) -> bool {
        // These types are binary coercible to the input type.
        let is_coercible = match ty.uncollated() {
            SqlType::Text | SqlType::Varchar => self.input == SqlType::Bpchar.info().oid,
            SqlType::Citext => self.input == SqlType::Text.info().oid,
            _ => false,
        };
        is_coercible || self.input == class_input(ty)
    }
}

/// Returns the OID of the input type of the default operator classes for `ty`.
fn class_input(ty: SqlType) -> u32 {
    const ANY_RANGE: u32 = 3_831;
    const ANY_MULTIRANGE: u32 = 4_537;
    let input = match ty.uncollated() {
        SqlType::Varchar => SqlType::Text,
        SqlType::Cidr => SqlType::Inet,
        SqlType::Enum(_) => SqlType::AnyEnum,
        SqlType::Composite(_) => SqlType::Record,
        array if array.element().is_some() && !array.is_vector() => SqlType::AnyArray,
        ty if ty.is_multirange() => return ANY_MULTIRANGE,
        ty if ty.subtype().is_some() => return ANY_RANGE,
        ty if ty.name().starts_with("reg") => SqlType::Oid,
        ty => ty,
    };
    input.info().oid
}

/// Returns a class that is the default for its type.
pub(crate) const fn class(
    method: TreeMethod,
    oid: u32,
    name: &'static str,
    family: u32,
    input: u32,
) -> TreeClass {
    TreeClass { method, oid, name, family, input, is_default: true }
}

/// Returns a class that is not the default for its type.
const fn extra(
    method: TreeMethod,
    oid: u32,
    name: &'static str,
    family: u32,
    input: u32,
) -> TreeClass {
    TreeClass { is_default: false, ..class(method, oid, name, family, input) }
}

/// The operator classes of the tree methods that belong to no extension.
static TREE_CLASSES: &[TreeClass] = &[
    class(Btree, 10_000, "array_ops", 397, 2_277),
    class(Btree, 10_002, "bit_ops", 423, 1_560),
    class(Btree, 10_003, "bool_ops", 424, 16),
    class(Btree, 10_004, "bpchar_ops", 426, 1_042),
    extra(Btree, 4_219, "bpchar_pattern_ops", 2_097, 1_042),
    class(Btree, 10_006, "bytea_ops", 428, 17),
    class(Btree, 10_007, "char_ops", 429, 18),
    extra(Btree, 10_009, "cidr_ops", 1_974, 869),
    class(Btree, 3_122, "date_ops", 434, 1_082),
    class(Btree, 10_069, "enum_ops", 3_522, 3_500),
    class(Btree, 10_012, "float4_ops", 1_970, 700),
    class(Btree, 3_123, "float8_ops", 1_970, 701),
    class(Btree, 10_015, "inet_ops", 1_974, 869),
    class(Btree, 1_979, "int2_ops", 1_976, 21),
    class(Btree, 1_978, "int4_ops", 1_976, 23),
    class(Btree, 3_124, "int8_ops", 1_976, 20),
    class(Btree, 10_022, "interval_ops", 1_982, 1_186),
    class(Btree, 10_088, "jsonb_ops", 4_033, 3_802),
    class(Btree, 10_026, "macaddr8_ops", 3_371, 774),
    class(Btree, 10_024, "macaddr_ops", 1_984, 829),
    class(Btree, 10_047, "money_ops", 2_099, 790),
    class(Btree, 10_080, "multirange_ops", 4_199, 4_537),
    class(Btree, 10_028, "name_ops", 1_994, 19),
    class(Btree, 3_125, "numeric_ops", 1_988, 1_700),
    class(Btree, 1_981, "oid_ops", 1_989, 26),
    class(Btree, 10_032, "oidvector_ops", 1_991, 30),
    class(Btree, 10_067, "pg_lsn_ops", 3_253, 3_220),
    class(Btree, 10_076, "range_ops", 3_901, 3_831),
    class(Btree, 10_034, "record_ops", 2_994, 2_249),
    class(Btree, 3_126, "text_ops", 1_994, 25),
    extra(Btree, 4_217, "text_pattern_ops", 2_095, 25),
    class(Btree, 10_038, "time_ops", 1_996, 1_083),
    class(Btree, 3_128, "timestamp_ops", 434, 1_114),
    class(Btree, 3_127, "timestamptz_ops", 434, 1_184),
    class(Btree, 10_041, "timetz_ops", 2_000, 1_266),
    class(Btree, 10_074, "tsquery_ops", 3_683, 3_615),
    class(Btree, 10_071, "tsvector_ops", 3_626, 3_614),
    class(Btree, 10_065, "uuid_ops", 2_968, 2_950),
    class(Btree, 10_043, "varbit_ops", 2_002, 1_562),
    extra(Btree, 10_044, "varchar_ops", 1_994, 25),
    extra(Btree, 4_218, "varchar_pattern_ops", 2_095, 25),
    class(Hash, 10_001, "array_ops", 627, 2_277),
    class(Hash, 10_048, "bool_ops", 2_222, 16),
    class(Hash, 10_005, "bpchar_ops", 427, 1_042),
    extra(Hash, 10_058, "bpchar_pattern_ops", 2_231, 1_042),
    class(Hash, 10_049, "bytea_ops", 2_223, 17),
    class(Hash, 10_008, "char_ops", 431, 18),
    class(Hash, 10_011, "date_ops", 435, 1_082),
    class(Hash, 10_070, "enum_ops", 3_523, 3_500),
    class(Hash, 10_013, "float4_ops", 1_971, 700),
    class(Hash, 10_014, "float8_ops", 1_971, 701),
    class(Hash, 10_016, "inet_ops", 1_975, 869),
    class(Hash, 10_019, "int2_ops", 1_977, 21),
    class(Hash, 10_020, "int4_ops", 1_977, 23),
    class(Hash, 10_021, "int8_ops", 1_977, 20),
    class(Hash, 10_023, "interval_ops", 1_983, 1_186),
    class(Hash, 10_089, "jsonb_ops", 4_034, 3_802),
    class(Hash, 10_027, "macaddr8_ops", 3_372, 774),
    class(Hash, 10_025, "macaddr_ops", 1_985, 829),
    class(Hash, 10_081, "multirange_ops", 4_225, 4_537),
    class(Hash, 10_029, "name_ops", 1_995, 19),
    class(Hash, 10_030, "numeric_ops", 1_998, 1_700),
    class(Hash, 10_031, "oid_ops", 1_990, 26),
    class(Hash, 10_033, "oidvector_ops", 1_992, 30),
    class(Hash, 10_068, "pg_lsn_ops", 3_254, 3_220),
    class(Hash, 10_077, "range_ops", 3_903, 3_831),
    class(Hash, 10_035, "record_ops", 6_194, 2_249),
    class(Hash, 10_037, "text_ops", 1_995, 25),
    extra(Hash, 10_056, "text_pattern_ops", 2_229, 25),
    class(Hash, 10_039, "time_ops", 1_997, 1_083),
    class(Hash, 10_046, "timestamp_ops", 2_040, 1_114),
    class(Hash, 10_040, "timestamptz_ops", 1_999, 1_184),
    class(Hash, 10_042, "timetz_ops", 2_001, 1_266),
    class(Hash, 10_066, "uuid_ops", 2_969, 2_950),
    extra(Hash, 10_057, "varchar_pattern_ops", 2_229, 25),
    class(Brin, 10_151, "bit_minmax_ops", 4_079, 1_560),
    class(Brin, 10_131, "bpchar_minmax_ops", 4_076, 1_042),
    class(Brin, 10_092, "bytea_minmax_ops", 4_064, 17),
    class(Brin, 10_094, "char_minmax_ops", 4_062, 18),
    class(Brin, 10_136, "date_minmax_ops", 4_059, 1_082),
    class(Brin, 10_115, "float4_minmax_ops", 4_070, 700),
    class(Brin, 10_118, "float8_minmax_ops", 4_070, 701),
    class(Brin, 10_130, "inet_inclusion_ops", 4_102, 869),
    class(Brin, 10_101, "int2_minmax_ops", 4_054, 21),
    class(Brin, 10_104, "int4_minmax_ops", 4_054, 23),
    class(Brin, 10_098, "int8_minmax_ops", 4_054, 20),
    class(Brin, 10_145, "interval_minmax_ops", 4_078, 1_186),
    class(Brin, 10_124, "macaddr8_minmax_ops", 4_109, 774),
    class(Brin, 10_121, "macaddr_minmax_ops", 4_074, 829),
    class(Brin, 10_096, "name_minmax_ops", 4_065, 19),
    class(Brin, 10_153, "numeric_minmax_ops", 4_055, 1_700),
    class(Brin, 10_109, "oid_minmax_ops", 4_068, 26),
    class(Brin, 10_160, "pg_lsn_minmax_ops", 4_082, 3_220),
    class(Brin, 10_159, "range_inclusion_ops", 4_103, 3_831),
    class(Brin, 10_107, "text_minmax_ops", 4_056, 25),
    class(Brin, 10_133, "time_minmax_ops", 4_077, 1_083),
    class(Brin, 10_139, "timestamp_minmax_ops", 4_059, 1_114),
    class(Brin, 10_142, "timestamptz_minmax_ops", 4_059, 1_184),
    class(Brin, 10_148, "timetz_minmax_ops", 4_058, 1_266),
    class(Brin, 10_156, "uuid_minmax_ops", 4_081, 2_950),
    class(Brin, 10_152, "varbit_minmax_ops", 4_080, 1_562),
];
