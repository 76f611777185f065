//! The SQL types that the generator supports, with sample values for each.

use crate::rng::SeededRng;

/// The name of a type in [`TYPES`].
pub type Type = &'static str;

pub struct TypeInfo {
    pub name: Type,
    /// Whether values of the type can be compared and sorted.
    pub is_ordered: bool,
    /// The ways to declare a column of the type.
    pub columns: &'static [&'static str],
    /// Ordinary values that do not cause errors. There are few of them, so that joins find matches.
    pub plain: &'static [&'static str],
    /// Boundary and special values.
    pub edge: &'static [&'static str],
}

#[rustfmt::skip]
pub static TYPES: &[TypeInfo] = &[
    TypeInfo { name: "bool", is_ordered: true, columns: &["bool"], plain: &["true", "false"], edge: &["true", "false"] },
    TypeInfo { name: "int2", is_ordered: true, columns: &["int2"], plain: &["0", "1", "2", "3", "-4"],
        edge: &["0", "1", "-1", "2", "7", "32767", "-32768"] },
    TypeInfo { name: "int4", is_ordered: true, columns: &["int4", "small_number"], plain: &["0", "1", "2", "3", "4", "7", "-5"],
        edge: &["0", "1", "-1", "2", "3", "10", "100", "2147483647", "-2147483648"] },
    TypeInfo { name: "int8", is_ordered: true, columns: &["int8"], plain: &["0", "1", "2", "3", "40", "-6"],
        edge: &["0", "1", "-1", "5", "4294967296", "9223372036854775807", "-9223372036854775808"] },
    TypeInfo { name: "numeric", is_ordered: true, columns: &["numeric(12,2)", "numeric"], plain: &["0.00", "1.50", "2.00", "-3.25", "100.10"],
        edge: &["0", "0.0", "1", "-1", "1.5", "-2.50", "100", "0.001", "123456789.987654321", "1e20", "1e-20", "NaN", "Infinity",
            "-Infinity", "99999999999999999999999999", "0.5", "2.5", "3.14159265358979323846264338327950288"] },
    TypeInfo { name: "float4", is_ordered: true, columns: &["float4"], plain: &["0", "1.5", "2", "-3.25"],
        edge: &["0", "-0", "1.5", "-2.25", "0.1", "1e10", "1e-10", "3.4e38", "NaN", "Infinity", "-Infinity", "16777217"] },
    TypeInfo { name: "float8", is_ordered: true, columns: &["float8"], plain: &["0", "1.5", "2", "-3.25", "1000"],
        edge: &["0", "-0", "1", "1.5", "-2.25", "0.1", "0.5", "2.5", "1e15", "1e16", "123456.789", "1e308", "1e-300", "NaN", "Infinity",
            "-Infinity", "1e-5"] },
    TypeInfo { name: "text", is_ordered: true, columns: &["text", "text", "text collate \"en-x-icu\""],
        plain: &["", "a", "b", "abc", "B", "a b", "ä"],
        edge: &["", " ", "a", "A", "abc", "Hello World", "ä", "ß", "日本", "a_b%c", "x,y,z", "12", " 12 ", "-7.5", "true", "2024-02-29",
            "{1,2}", "{\"a\": 1}", "\\", "a'b", "%", "abcabc", "ab  c d", "\t", "[a-c]+", "(a)(b)?", "YYYY-MM-DD", "999.99", "day",
            "UTC", "g", "hex", "\\x41", "1 day 02:03", "a%sb"] },
    TypeInfo { name: "varchar", is_ordered: true, columns: &["varchar(5)", "varchar"], plain: &["", "a", "b", "abc"],
        edge: &["", " ", "a ", "abc", "Hello", "ä"] },
    TypeInfo { name: "bpchar", is_ordered: true, columns: &["char(4)"], plain: &["a", "b", "abc"], edge: &["", "a", "a  ", "abc", "ä b "] },
    TypeInfo { name: "bytea", is_ordered: true, columns: &["bytea"], plain: &["\\x", "\\x00", "\\x616263"],
        edge: &["\\x", "\\x00", "\\xdeadbeef", "\\x616263", "\\xff00ff", "a\\\\b\\001"] },
    TypeInfo { name: "date", is_ordered: true, columns: &["date"], plain: &["2024-02-29", "2024-03-01", "2000-01-01", "1999-12-31"],
        edge: &["2024-02-29", "2000-01-01", "1999-12-31", "0044-03-15 BC", "infinity", "-infinity", "5874897-12-31", "1970-01-01",
            "20240131", "January 8, 1999"] },
    TypeInfo { name: "time", is_ordered: true, columns: &["time"], plain: &["00:00", "12:30", "23:59:59.5"],
        edge: &["00:00", "23:59:59.999999", "12:34:56.5", "24:00", "04:05 PM", "040506"] },
    TypeInfo { name: "timetz", is_ordered: true, columns: &["timetz"], plain: &["00:00+00", "12:30+02", "23:59:59-05"],
        edge: &["12:00+00", "23:59:59.999999+05:30", "00:00-12", "24:00:00+15:59"] },
    TypeInfo { name: "timestamp", is_ordered: true, columns: &["timestamp", "timestamp(0)"],
        plain: &["2024-02-29 12:30", "2024-03-01 00:00", "2000-01-01 00:00", "1999-12-31 23:59:59"],
        edge: &["2024-02-29 12:34:56.789", "2000-01-01 00:00", "0044-03-15 01:02 BC", "infinity", "-infinity", "294276-12-31 23:59:59.999999",
            "1970-01-01", "1999-01-08 04:05:06.000001", "4713-11-24 BC"] },
    TypeInfo { name: "timestamptz", is_ordered: true, columns: &["timestamptz"],
        plain: &["2024-02-29 12:30+00", "2024-03-01 00:00+00", "2024-07-01 00:00+02"],
        edge: &["2024-02-29 12:34:56.789+00", "2024-03-31 02:30 Europe/Berlin", "1999-12-31 23:59:59 PST", "infinity", "-infinity",
            "1900-01-01 00:00 America/New_York", "294276-12-31+00", "2024-11-03 01:30 EST"] },
    TypeInfo { name: "interval", is_ordered: true, columns: &["interval"], plain: &["0", "1 day", "2 mons", "03:00", "-1 day"],
        edge: &["0", "1 day", "1 mon", "1 year 2 mons 3 days 04:05:06.789", "-1 day", "24:00", "30 days", "-00:00:00.000001",
            "178000000 years", "P1Y2M3DT4H5M6S", "1.5 months", "-1 mon +1 day", "2 weeks ago"] },
    TypeInfo { name: "uuid", is_ordered: true, columns: &["uuid"],
        plain: &["00000000-0000-0000-0000-000000000001", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
        edge: &["00000000-0000-0000-0000-000000000000", "{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}", "ffffffffffffffffffffffffffffffff"] },
    TypeInfo { name: "json", is_ordered: false, columns: &["json"], plain: &["{\"a\": 1}", "[1, 2]", "null", "\"a\""],
        edge: &["{\"a\": 1, \"a\": 2}", "[1, 2,  {\"b\": null}]", "null", "\"a\\u00e4\"", "1.50", "{}", "[]", "true"] },
    TypeInfo { name: "jsonb", is_ordered: true, columns: &["jsonb"], plain: &["{\"a\": 1}", "{\"a\": 2, \"b\": [1, 2]}", "[1, 2]", "null", "\"a\""],
        edge: &["{\"a\": 1, \"bb\": 2, \"a\": 3}", "[1, 2, {\"b\": null}]", "null", "\"a\\u00e4\"", "1.50", "{}", "[]", "true", "-1e3", "[[1], \"x\"]",
            "{\"a\": {\"b\": [1, 2.0]}}"] },
    TypeInfo { name: "mood", is_ordered: true, columns: &["mood"], plain: &["sad", "ok", "happy"], edge: &["sad", "ok", "happy"] },
    TypeInfo { name: "pg_lsn", is_ordered: true, columns: &["pg_lsn"], plain: &["0/10", "0/FF", "1/0"], edge: &["0/0", "16/b374d848", "FFFFFFFF/FFFFFFFF"] },
    TypeInfo { name: "xid8", is_ordered: true, columns: &["xid8"], plain: &["3", "700", "4294967296"], edge: &["0", "3", "18446744073709551615"] },
    TypeInfo { name: "varbit", is_ordered: true, columns: &["varbit", "varbit(12)"], plain: &["", "0", "00", "101", "101000001"],
        edge: &["", "0", "1", "0101", "xF0", "11111111", "101000001"] },
    TypeInfo { name: "macaddr", is_ordered: true, columns: &["macaddr"], plain: &["08:00:2b:01:02:03", "f0:00:00:00:00:01"],
        edge: &["00:00:00:00:00:00", "0800.2b01.0203", "FF-FF-FF-FF-FF-FF"] },
    TypeInfo { name: "macaddr8", is_ordered: true, columns: &["macaddr8"], plain: &["08:00:2b:01:02:03:04:05", "08:00:2b:ff:fe:01:02:03"],
        edge: &["08:00:2b:01:02:03", "08002b0102030405", "ff:ff:ff:ff:ff:ff:ff:ff"] },
    TypeInfo { name: "money", is_ordered: true, columns: &["money"], plain: &["0", "1.50", "-3.25", "1000"],
        edge: &["0", "0.005", "(1.50)", "$1,234.56", "92233720368547758.07", "-92233720368547758.07"] },
    TypeInfo { name: "point", is_ordered: false, columns: &["point"], plain: &["(0,0)", "(3,4)", "(-1.5,2)"],
        edge: &["(0,0)", "3, 4", "(-1.5,1e-7)", "(1e300,Infinity)"] },
    TypeInfo { name: "tsvector", is_ordered: true, columns: &["tsvector"], plain: &["", "a", "a:1 b:2", "abc:1A b:3"],
        edge: &["", "a", "b:2,1 a:3B a:1", "'a b':16383 ä:2C", "a:1 abc:2 b:3,5A"] },
    TypeInfo { name: "tsquery", is_ordered: false, columns: &["tsquery"], plain: &["a", "a & b", "a:* | c", "!a", "a <-> b", "b & !a:A"],
        edge: &["a", "!!a", "a:*AB <2> (b | !c)", "(a | b) & 'a b'", "!a <0> !b"] },
    TypeInfo { name: "int4range", is_ordered: true, columns: &["int4range"], plain: &["empty", "[1,3)", "(0,2]", "[2,7]", "(,2)"],
        edge: &["empty", "(,)", "[1,3)", "[3,5]", "(5,6)", "[4,)", "[-2147483648,2147483647)"] },
    TypeInfo { name: "int4multirange", is_ordered: true, columns: &["int4multirange"], plain: &["{}", "{[1,3)}", "{[1,2),[2,3)}", "{(,0),[2,5)}"],
        edge: &["{}", "{(,)}", "{empty}", "{[1,3),[5,7]}", "{[4,),(,2)}"] },
    TypeInfo { name: "pair", is_ordered: true, columns: &["pair"], plain: &["(1,a)", "(1,b)", "(2,)", "(,)"],
        edge: &["(1,a)", "(,)", "(-1,\"\")", "(2147483647,\"a, (b)\")"] },
    TypeInfo { name: "pair[]", is_ordered: true, columns: &["pair[]"], plain: &["{}", "{\"(1,a)\"}", "{\"(1,a)\",NULL,\"(,)\"}"],
        edge: &["{}", "{NULL}", "{\"(1,a)\",\"(,\\\"b c\\\")\"}"] },
    TypeInfo { name: "int4[]", is_ordered: true, columns: &["int4[]"], plain: &["{}", "{1}", "{1,2,3}", "{2,NULL}"],
        edge: &["{}", "{1}", "{1,NULL,3}", "{3,2,1,2}", "{2147483647}"] },
    TypeInfo { name: "text[]", is_ordered: true, columns: &["text[]"], plain: &["{}", "{a}", "{a,b,abc}", "{NULL,b}"],
        edge: &["{}", "{a}", "{a,NULL,\"NULL\"}", "{\"\",\"a b\",\"c,d\",\"e\\\"f\"}", "{a,b}"] },
    TypeInfo { name: "numeric[]", is_ordered: true, columns: &["numeric[]"], plain: &["{}", "{1.50,2.00}"], edge: &["{}", "{1.5,NULL,NaN}"] },
    TypeInfo { name: "timestamp[]", is_ordered: true, columns: &["timestamp[]"], plain: &["{}", "{2024-02-29 12:30:00}"],
        edge: &["{}", "{2024-02-29 12:30:00,infinity}"] },
];

/// Looks up a type by name.
pub fn find(name: &str) -> Option<&'static TypeInfo> {
    TYPES.iter().find(|row| row.name == name)
}

pub fn is_ordered(ty: Type) -> bool {
    find(ty).is_some_and(|row| row.is_ordered)
}

/// Returns a random sortable type.
pub fn any_ordered(rng: &mut SeededRng) -> Type {
    loop {
        let row = rng.pick(TYPES);
        if row.is_ordered {
            return row.name;
        }
    }
}

/// Returns the ordinary values of type `ty`. Panics if the type is not in [`TYPES`].
pub fn plain_values(ty: Type) -> &'static [&'static str] {
    find(ty).expect("the generator uses only known types").plain
}

/// Generates an SQL constant of type `ty`, from the boundary values if `edge` is set.
pub fn constant(ty: Type, edge: bool, rng: &mut SeededRng) -> String {
    let Some(row) = find(ty) else { return format!("null::{ty}") };
    if rng.percent(5) {
        return format!("null::{ty}");
    }
    let value = *rng.pick(if edge { row.edge } else { row.plain });
    let is_bare = match ty {
        "int4" => !value.starts_with('-') && value != "2147483648",
        "numeric" => value.contains('.') && value.starts_with(|c: char| c.is_ascii_digit()),
        "bool" => true,
        _ => false,
    };
    let quoted = value.replace('\'', "''");
    if is_bare {
        value.into()
    } else if ty == "text" && rng.percent(40) {
        format!("'{quoted}'")
    } else {
        format!("'{quoted}'::{ty}")
    }
}
