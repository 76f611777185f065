//! Test vectors. The expected encodings and buckets were computed with picopyn 3.2.0.

use super::KeyValue::{Boolean, Double, Integer, Null, Text, Timestamp, Uuid};
use super::*;

fn decimal(text: &str) -> KeyValue<'_> {
    KeyValue::Decimal(Decimal::parse(text).unwrap())
}

/// Asserts that `value` is encoded as the hexadecimal `bytes` and belongs to `bucket` of 3,000.
#[track_caller]
fn check(value: KeyValue, bytes: &str, bucket: u16) {
    let mut hex = String::new();
    value.encode(&mut |part| hex.extend(part.iter().map(|byte| format!("{byte:02x}"))));
    assert_eq!((hex.as_str(), bucket_id(&[value], 3000)), (bytes, bucket), "{value:?}");
}

#[test]
fn murmur3_matches_published_vectors_however_the_input_is_split() {
    for (text, seed, expected) in [
        ("", 0, 0),
        ("", 1, 0x514e_28b7),
        ("", 0xffff_ffff, 0x81f1_6f39),
        ("a", 0x9747_b28c, 0x7fa0_9ea6),
        ("aa", 0x9747_b28c, 0x5d21_1726),
        ("aaa", 0x9747_b28c, 0x283e_0130),
        ("aaaa", 0x9747_b28c, 0x5a97_808a),
        ("Hello, world!", 0x9747_b28c, 0x2488_4cba),
        ("The quick brown fox jumps over the lazy dog", 0x9747_b28c, 0x2fa8_26cd),
    ] {
        for split in 0..=text.len() {
            let mut hash = Murmur3::new(seed);
            hash.write(&text.as_bytes()[..split]);
            hash.write(&text.as_bytes()[split..]);
            assert_eq!(hash.finish(), expected, "{text:?} split at {split}");
        }
    }
}

#[test]
fn integers() {
    check(Integer(1), "01", 1934);
    check(Integer(42), "2a", 2426);
    check(Integer(127), "7f", 2362);
    check(Integer(128), "cc80", 1089);
    check(Integer(255), "ccff", 1968);
    check(Integer(256), "cd0100", 1052);
    check(Integer(1337), "cd0539", 396);
    check(Integer(65_535), "cdffff", 1488);
    check(Integer(65_536), "ce00010000", 108);
    check(Integer((1 << 32) - 1), "ceffffffff", 2889);
    check(Integer(1 << 32), "cf0000000100000000", 2356);
    check(Integer(i64::MAX), "cf7fffffffffffffff", 246);
    check(Integer(-1), "ff", 2286);
    check(Integer(-32), "e0", 1881);
    check(Integer(-33), "d0df", 1728);
    check(Integer(-128), "d080", 1124);
    check(Integer(-129), "d1ff7f", 344);
    check(Integer(-32_768), "d18000", 105);
    check(Integer(-32_769), "d2ffff7fff", 2910);
    check(Integer(-(1 << 31)), "d280000000", 2160);
    check(Integer(-(1 << 31) - 1), "d3ffffffff7fffffff", 2667);
    check(Integer(i64::MIN), "d38000000000000000", 413);
}

#[test]
fn doubles() {
    check(Double(1.0), "01", 1934);
    check(Double(-0.0), "00", 84);
    check(Double(-2.0), "fe", 1913);
    check(Double(1.5), "3ff8000000000000", 510);
    check(Double(2f64.powi(63)), "cf8000000000000000", 506);
    check(Double(2f64.powi(64)), "43f0000000000000", 845);
    check(Double(-(2f64.powi(63))), "d38000000000000000", 413);
    check(Double(f64::INFINITY), "7ff0000000000000", 418);
    check(Double(f64::NAN), "7ff8000000000000", 2629);
}

#[test]
fn decimals() {
    check(decimal("0"), "d501000c", 2785);
    check(decimal("1"), "d501001c", 2135);
    check(decimal("1.5"), "c7030101015c", 1753);
    check(decimal("100"), "c7030100100c", 187);
    check(decimal("0.001"), "d501031c", 298);
    check(decimal("-12.34"), "d6010201234d", 1933);
    check(decimal("1234567890123"), "d701001234567890123c", 704);
    check(decimal("1234567890123456789012345678"), "d8010001234567890123456789012345678c", 2001);
    for text in ["", "-", ".", "1e3", "1.2.3", "NaN", " 1"] {
        assert_eq!(Decimal::parse(text), None, "{text:?}");
    }
}

#[test]
fn other_types() {
    check(Text(""), "", 563);
    check(Text("basalt"), "626173616c74", 2613);
    check(Text("é"), "c3a9", 785);
    check(Boolean(true), "c3", 2131);
    check(Boolean(false), "c2", 757);
    check(Null, "c0", 1638);
    let uuid = 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff_u128.to_be_bytes();
    check(Uuid(uuid), "d80200112233445566778899aabbccddeeff", 1957);
    let new_year = |nanoseconds| Timestamp { unix_seconds: 1_767_225_600, nanoseconds };
    check(new_year(0), "d70400b9556900000000", 636);
    check(new_year(500_000_000), "d80400b95569000000000065cd1d00000000", 2926);
    let before_1970 = KeyValue::from_postgres_timestamp(-946_684_800_250_000);
    check(before_1970, "d804ffffffffffffffff8017b42c00000000", 875);
}

#[test]
fn several_columns() {
    assert_eq!(bucket_id(&[Text("2"), Integer(1)], 3000), 2997);
    assert_eq!(bucket_id(&[Text("lol"), Integer(42)], 3000), 739);
}

/// Checks the deviations from Picodata, which puts `1.0` in bucket 712.
#[test]
fn equal_values_share_a_bucket() {
    check(decimal("1.0"), "d501001c", 2135);
    check(decimal("+01.50"), "c7030101015c", 1753);
    check(decimal("-0.00"), "d501000c", 2785);
    check(Double(-f64::NAN), "7ff8000000000000", 2629);
}

#[test]
fn binary_format() {
    let bucket = |type_oid, value: Option<&[u8]>| {
        let mut hasher = KeyHasher::new();
        hasher.write_binary(type_oid, value).map(|()| hasher.bucket_id(3000))
    };
    let numeric = |words: &[u16]| words.iter().flat_map(|word| word.to_be_bytes()).collect();
    let cases: [(u32, Vec<u8>, u16); 15] = [
        (16, vec![1], 2131),
        (21, (-33i16).to_be_bytes().into(), 1728),
        (23, 1337i32.to_be_bytes().into(), 396),
        (20, 1337i64.to_be_bytes().into(), 396),
        (700, 1.5f32.to_be_bytes().into(), 510),
        (701, 1.5f64.to_be_bytes().into(), 510),
        (1043, b"basalt".into(), 2613),
        (1042, b"basalt  ".into(), 2613),
        (1184, 820_540_800_500_000i64.to_be_bytes().into(), 2926),
        (1700, numeric(&[0, 0, 0, 0]), 2785),
        (1700, numeric(&[2, 0, 0x4000, 3, 12, 3400]), 1933),
        (1700, numeric(&[1, 0xffff, 0, 3, 10]), 298),
        (1700, numeric(&[0, 0, 0xc000, 0]), 2629),
        (1700, numeric(&[1, 2, 0, 0, 7]), bucket_id(&[decimal("700000000")], 3000)),
        (1700, numeric(&[1, 0xfffe, 0, 8, 7]), bucket_id(&[decimal("0.00000007")], 3000)),
    ];
    for (type_oid, value, expected) in cases {
        assert_eq!(bucket(type_oid, Some(&value)), Ok(expected), "{type_oid} {value:?}");
    }
    assert_eq!(bucket(23, None), Ok(1638));
    assert_eq!(bucket(1082, None), Err(BinaryError::UnsupportedType(1082)));
    assert_eq!(bucket(23, Some(&[1])), Err(BinaryError::InvalidValue(23)));
    assert_eq!(
        bucket(1700, Some(&numeric(&[2, 0, 0, 0, 1]))),
        Err(BinaryError::InvalidValue(1700))
    );
}

/// Checks the vectors that all drivers share. The head of the file describes its format.
#[test]
fn shared_vectors() {
    let lines = include_str!("../vectors.tsv").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let fields: Vec<&str> = line.split('\t').collect();
        let mut hasher = KeyHasher::new();
        for column in fields[1..].chunks(3) {
            let value: Option<Vec<u8>> = column[2].strip_prefix("\\x").map(|hex| {
                let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
                (0..hex.len()).step_by(2).map(byte).collect()
            });
            hasher.write_binary(column[0].parse().unwrap(), value.as_deref()).unwrap();
        }
        assert_eq!(hasher.bucket_id(3000).to_string(), fields[0], "{line}");
    }
}
