//! Fuzzes the text and binary input functions of each type, and checks that accepted values
//! round-trip.
//!
//! ```text
//! type u8, typmod i32 (little-endian), text
//! ```

use basalt_core::types::{Datum, SqlType, binary_format, compare, text_format};

use crate::Seeds;

/// Fuzzes the text and binary input functions of one type, and checks that accepted values
/// round-trip. `data` is a type byte, a little-endian 32-bit type modifier, and the input to parse.
pub fn run(data: &[u8]) {
    let [tag, typmod @ ..] = data else { return };
    let Some((typmod, text)) = typmod.split_first_chunk() else { return };
    let ty = SqlType::ALL[usize::from(*tag) % SqlType::ALL.len()];
    let typmod = valid_typmod(ty, i32::from_le_bytes(*typmod));
    if let Ok(value) = binary_format::receive(ty, text) {
        check(ty, &value);
    }
    // The encoding check keeps this character from every input function.
    let text = String::from_utf8_lossy(text).replace('\0', "");
    for typmod in [-1, typmod] {
        if let Ok(value) = text_format::parse(ty, typmod, &text) {
            check(ty, &value);
        }
    }
}

/// Maps the arbitrary integer `raw` to a valid type modifier for `ty`, or to -1 for no modifier.
/// String lengths are kept short for speed.
fn valid_typmod(ty: SqlType, raw: i32) -> i32 {
    let within = |low: i32, high: i32| low + raw.rem_euclid(high - low + 1);
    match ty {
        SqlType::Varchar | SqlType::Bpchar => within(1, 40) + 4,
        SqlType::Numeric => {
            let scale = raw.wrapping_shr(16).rem_euclid(2001) - 1000;
            (within(1, 1000) << 16 | (scale & 0x7ff)) + 4
        }
        SqlType::Timestamp | SqlType::TimestampTz => within(0, 6),
        _ => -1,
    }
}

/// Checks that `value` round-trips through both the text and the binary format.
fn check(ty: SqlType, value: &Datum) {
    if ty == SqlType::Record {
        // An anonymous record cannot be parsed, because its text does not identify the column
        // types.
        return;
    }
    let text = text_format::to_string(ty, value);
    let parsed = text_format::parse(ty, -1, &text);
    let parsed = parsed.unwrap_or_else(|e| panic!("{ty:?} {value:?} is printed as {text:?}: {e}"));
    assert!(same(ty, value, &parsed), "{ty:?}: {value:?} as {text:?} became {parsed:?}");
    assert_eq!(text_format::to_string(ty, &parsed), text, "of {ty:?} {value:?}");
    let mut bytes = Vec::new();
    binary_format::encode(ty, value, &mut bytes).expect("value matches its type");
    let decoded = binary_format::decode(ty, &bytes);
    let decoded = decoded.unwrap_or_else(|e| panic!("{ty:?} {value:?} as {bytes:?}: {e}"));
    assert!(same(ty, value, &decoded), "{ty:?}: {value:?} as {bytes:?} became {decoded:?}");
}

fn same(ty: SqlType, a: &Datum, b: &Datum) -> bool {
    compare::compare(ty, a, b).is_eq()
}

/// Returns the initial fuzzing corpus, with one input per SQL type.
pub fn seeds() -> Seeds {
    let text = |ty: SqlType| match ty {
        SqlType::Bool => "true",
        SqlType::Int2 | SqlType::Int4 | SqlType::Int8 | SqlType::Oid => "  12_000 ",
        SqlType::Float4 | SqlType::Float8 => "-1.5e-7",
        SqlType::Numeric => "-00123.4500e2",
        SqlType::Bytea => "\\x00ff",
        SqlType::Date => "2024-02-29 BC",
        SqlType::Timestamp => "2024-02-29 23:59:59.999999",
        SqlType::TimestampTz => "Feb 29 2024 11:59 PM +05:30",
        SqlType::Time => "11:59:59.5 pm",
        SqlType::TimeTz => "040506.789-08",
        SqlType::Interval => "1 year -2 days 3:04:05.6 ago",
        SqlType::PgSnapshot | SqlType::TxidSnapshot => "10:20:12,12,15",
        SqlType::Uuid => "{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}",
        SqlType::Json | SqlType::Jsonb => r#"{"a": [1, -2.5e3, "\u00e9", null]}"#,
        SqlType::TextArray | SqlType::VarcharArray => r#"{a,"b \"c\"",NULL,"NULL",""}"#,
        SqlType::Ltree => "Top.a_1.b",
        SqlType::Lquery => "a*@|b.!c{1,2}.*{0,}",
        SqlType::Ltxtquery => "a%&!(b*|c@)|d",
        SqlType::QueryInt => "01&!(2|-3)|4",
        SqlType::Vector => "[1.5, -0,2e3]",
        SqlType::HalfVec => "[1.5, -0,2e3]",
        SqlType::Hstore => r#"a=>1, "b c"=>NULL"#,
        SqlType::Xml => r#"<a b="1">c&amp;<d/></a>"#,
        SqlType::Inet => "::ffff:1.2.3.4/120",
        SqlType::Cidr => "10.1/16",
        SqlType::Macaddr => "0800.2b01.0203",
        SqlType::Macaddr8 => "08:00:2b:01:02:03",
        SqlType::Money => "($1,234.56)",
        SqlType::Point => "(1.5, -2)",
        SqlType::TsVector => "b:2A,1 'a c'",
        SqlType::TsQuery => "a:*B & !(b <2> c)",
        SqlType::Jsonpath => "strict $.a[*] ? (@ > 1).b",
        SqlType::Int4Range => "(1, 5]",
        SqlType::NumMultirange => "{[1.0,2), [2,)}",
        SqlType::Varbit => "x1f",
        array if array.element().is_some() => "[0:1]={1,2}",
        _ => "text",
    };
    let seed = |(at, ty): (usize, SqlType)| {
        let mut seed = vec![at as u8];
        seed.extend_from_slice(&12i32.to_le_bytes());
        seed.extend_from_slice(text(ty).as_bytes());
        (format!("{ty:?}").to_lowercase(), seed)
    };
    SqlType::ALL.into_iter().enumerate().map(seed).collect()
}
