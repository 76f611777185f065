//! A self-describing encoding of [`Datum`], for values that a process writes and later reads back
//! without knowing their types.
//!
//! | tag | value | payload |
//! |---|---|---|
//! | 0, 1, 2 | NULL, false, true | |
//! | 3, 4, 5 | int2, int4, int8 | fixed width, little-endian |
//! | 6, 7 | float4, float8 | IEEE 754 bits |
//! | 8 | numeric that fits in 64 bits | digits as int8, 2-byte scale |
//! | 9 | any other numeric | its [binary format](super::binary_format) |
//! | 10, 11 | text, bytea | length-prefixed bytes |
//! | 12, 13, 14 | date, timestamp, time | days or microseconds |
//! | 15 | timetz | microseconds, seconds west of UTC |
//! | 16 | interval | months, days, microseconds |
//! | 17, 18 | uuid, oid | 16 or 4 bytes |
//! | 19 | OID with a name | OID, length-prefixed name |
//! | 20 | array | number of dimensions, their lengths, the elements |
//! | 21 | row | its type, the fields |
//! | 22 | range or multirange | number of ranges, then the value and inclusivity of each bound |

use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;

use super::array::ArrayDims;
use super::composite::CompositeType;
use super::datetime::{Interval, TimeTz};
use super::range::{self, Bound, Bounds};
use super::{Array, Datum, Numeric, Record, SqlType, binary_format};

impl Wire for Datum {
    fn write(&self, w: &mut Writer) {
        match self {
            Datum::Null => w.u8(0),
            Datum::Bool(value) => w.u8(1 + u8::from(*value)),
            Datum::Int2(value) => {
                w.u8(3);
                w.u16(value.cast_unsigned());
            }
            Datum::Int4(value) => {
                w.u8(4);
                w.i32(*value);
            }
            Datum::Int8(value) => {
                w.u8(5);
                w.i64(*value);
            }
            Datum::Float4(value) => {
                w.u8(6);
                w.u32(value.to_bits());
            }
            Datum::Float8(value) => {
                w.u8(7);
                w.u64(value.to_bits());
            }
            Datum::Numeric(Numeric::Small { digits, scale }) => {
                w.u8(8);
                w.i64(*digits);
                w.u16(*scale);
            }
            Datum::Numeric(_) => {
                w.u8(9);
                let mut bytes = Vec::new();
                let written = binary_format::encode(SqlType::Numeric, self, &mut bytes);
                assert!(written.is_ok(), "could not encode numeric: {written:?}");
                w.bytes(&bytes);
            }
            Datum::Text(text) => {
                w.u8(10);
                w.str(text);
            }
            Datum::Bytea(bytes) => {
                w.u8(11);
                w.bytes(bytes);
            }
            Datum::Date(days) => {
                w.u8(12);
                w.i32(*days);
            }
            Datum::Timestamp(micros) => {
                w.u8(13);
                w.i64(*micros);
            }
            Datum::Time(micros) => {
                w.u8(14);
                w.i64(*micros);
            }
            Datum::TimeTz(time) => {
                w.u8(15);
                w.i64(time.micros);
                w.i32(time.west);
            }
            Datum::Interval(interval) => {
                w.u8(16);
                w.i32(interval.months);
                w.i32(interval.days);
                w.i64(interval.micros);
            }
            Datum::Uuid(bytes) => {
                w.u8(17);
                w.raw(bytes);
            }
            Datum::Oid(oid) => {
                w.u8(18);
                w.u32(*oid);
            }
            Datum::Object { oid, name } => {
                w.u8(19);
                w.u32(*oid);
                w.str(name);
            }
            Datum::Array(array) => {
                let lengths = array.lengths();
                w.u8(if lengths.starts_at_one() { 20 } else { 23 });
                w.list(&lengths, |w, length| w.varint(*length as u64));
                if !lengths.starts_at_one() {
                    lengths.lower_bounds().iter().for_each(|bound| w.i32(*bound));
                }
                array.iter().for_each(|element| element.write(w));
            }
            Datum::Record(record) => {
                w.u8(21);
                record.ty().write(w);
                record.fields().iter().for_each(|field| field.write(w));
            }
            Datum::Ranges(ranges) => {
                w.u8(22);
                w.varint(ranges.len() as u64);
                for bound in ranges.iter().flat_map(|range| [&range.lower, &range.upper]) {
                    bound.value.as_ref().unwrap_or(&Datum::Null).write(w);
                    w.bool(bound.is_inclusive);
                }
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<Datum> {
        Ok(match r.u8()? {
            0 => Datum::Null,
            1 => Datum::Bool(false),
            2 => Datum::Bool(true),
            3 => Datum::Int2(r.u16()?.cast_signed()),
            4 => Datum::Int4(r.i32()?),
            5 => Datum::Int8(r.i64()?),
            6 => Datum::Float4(f32::from_bits(r.u32()?)),
            7 => Datum::Float8(f64::from_bits(r.u64()?)),
            8 => Datum::Numeric(Numeric::Small { digits: r.i64()?, scale: r.u16()? }),
            9 => match binary_format::decode(SqlType::Numeric, &r.bytes()?) {
                Ok(value) => value,
                Err(_) => return r.invalid("invalid numeric value"),
            },
            10 => Datum::Text(text(r)?),
            11 => Datum::Bytea(r.bytes()?[..].into()),
            12 => Datum::Date(r.i32()?),
            13 => Datum::Timestamp(r.i64()?),
            14 => Datum::Time(r.i64()?),
            15 => Datum::TimeTz(TimeTz { micros: r.i64()?, west: r.i32()? }),
            16 => Datum::Interval(Interval { months: r.i32()?, days: r.i32()?, micros: r.i64()? }),
            17 => {
                let mut bytes = [0; 16];
                bytes.copy_from_slice(&r.raw(16)?);
                Datum::Uuid(bytes)
            }
            18 => Datum::Oid(r.u32()?),
            19 => Datum::Object { oid: r.u32()?, name: text(r)? },
            tag @ (20 | 23) => Datum::Array(array(r, tag == 23)?),
            21 => {
                let ty = CompositeType::read(r)?;
                let fields = (0..ty.shape().fields.len()).map(|_| Datum::read(r));
                Datum::Record(Record::new(ty, fields.collect::<CodecResult<_>>()?))
            }
            22 => range::to_datum(r.list(|r| Ok(Bounds { lower: bound(r)?, upper: bound(r)? }))?),
            tag => return r.unknown_tag(tag),
        })
    }
}

fn bound(r: &mut Reader) -> CodecResult<Bound> {
    Ok(Bound::new(Some(Datum::read(r)?), r.bool()?))
}

fn text(r: &mut Reader) -> CodecResult<Arc<str>> {
    match std::str::from_utf8(&r.bytes()?) {
        Ok(text) => Ok(text.into()),
        Err(_) => r.invalid("string is not valid UTF-8"),
    }
}

fn array(r: &mut Reader, has_bounds: bool) -> CodecResult<Array> {
    let lengths = r.list(|r| r.varint_as::<usize>())?;
    let bounds = lengths.iter().filter(|_| has_bounds).map(|_| r.i32());
    let bounds = bounds.collect::<CodecResult<Vec<i32>>>()?;
    let Ok(lengths) = ArrayDims::new(&lengths).and_then(|dims| dims.starting_at(&bounds)) else {
        return r.invalid("array is too large");
    };
    let count = lengths.element_count();
    if count > r.remaining() {
        return r.invalid("array elements are truncated");
    }
    let mut elements = Vec::with_capacity(count);
    for _ in 0..count {
        elements.push(Datum::read(r)?);
    }
    Ok(Array::new(lengths, elements))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn all_variants_round_trip() {
        let numeric = |text| crate::text_format::parse(SqlType::Numeric, -1, text).unwrap();
        let nested = ArrayDims::new(&[2, 1]).unwrap();
        let values = vec![
            Datum::Null,
            Datum::Bool(true),
            Datum::Bool(false),
            Datum::Int2(-7),
            Datum::Int4(i32::MIN),
            Datum::Int8(i64::MAX),
            Datum::Float4(-0.0),
            Datum::Float8(f64::INFINITY),
            numeric("-1.50"),
            numeric("123456789012345678901234567890.000"),
            numeric("Infinity"),
            numeric("NaN"),
            Datum::text("käse"),
            Datum::text(""),
            Datum::Bytea([0, 255][..].into()),
            Datum::Date(-1),
            Datum::Timestamp(5),
            Datum::Time(6),
            Datum::TimeTz(TimeTz { micros: 1, west: -3600 }),
            Datum::Interval(Interval { months: 1, days: -2, micros: 3 }),
            Datum::Uuid([9; 16]),
            Datum::Oid(u32::MAX),
            Datum::Object { oid: 3, name: "t".into() },
            Datum::Array(vec![Datum::Int4(1), Datum::Null].into()),
            Datum::Array(Vec::new().into()),
            Datum::Array(Array::new(nested, vec![Datum::text("a"), Datum::Null])),
            Datum::Array(Array::new(nested.starting_at(&[0, -3]).unwrap(), vec![Datum::Null; 2])),
        ];
        let mut w = Writer::new();
        values.write(&mut w);
        let mut r = Reader::new(w.into_bytes(), "test");
        let read = Vec::<Datum>::read(&mut r).unwrap();
        // Compare the debug output, because `==` treats `1.5` and `1.50`, or -0 and 0, as equal.
        assert_eq!(format!("{read:?}"), format!("{values:?}"));
        assert_eq!(r.finish(), Ok(()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(input in any::<Vec<u8>>()) {
            let _ = Vec::<Datum>::read(&mut Reader::new(input.into(), "test"));
        }
    }
}
