//! The in-memory representation of SQL values.
//!
//! Stored rows remain encoded (see [`super::row`]). A `Datum` exists only while a value is being
//! evaluated, sent or received. Dates and timestamps count from 2000-01-01, as in PostgreSQL's
//! binary format.

use std::sync::Arc;

use bigdecimal::BigDecimal;

use super::array::Array;
use super::datetime::{Interval, TimeTz};
use super::range::Bounds;
use super::record::Record;

/// A `numeric` value: an exact decimal, an infinity or NaN.
#[derive(Clone, Debug)]
pub enum Numeric {
    NegInfinity,
    /// The value `digits × 10^-scale`. Used for every finite value whose digits fit in an `i64`.
    Small {
        digits: i64,
        scale: u16,
    },
    /// A finite value that does not fit in `Small`. The scale is never negative.
    Large(Box<BigDecimal>),
    Infinity,
    NaN,
}

/// Estimates the heap memory of a [`Numeric::Large`], whose digits can take about 60 kB.
#[inline(never)]
fn large_numeric_bytes(number: &BigDecimal) -> usize {
    (48 + number.as_bigint_and_scale().0.bits() as usize / 8).max(64)
}

/// The reference-counted memory of a value.
pub(crate) struct Allocation {
    address: *const (),
    owners: usize,
}

impl Allocation {
    pub(crate) fn of<T: ?Sized>(shared: &Arc<T>) -> Allocation {
        Allocation { address: Arc::as_ptr(shared).cast(), owners: Arc::strong_count(shared) }
    }
}

/// An SQL value. The variants are representations rather than types: `text`, `varchar` and `json`
/// all use [`Datum::Text`], and `timestamp` and `timestamptz` both use [`Datum::Timestamp`]. The
/// type is known from the expression or column.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    Null,
    Bool(bool),
    Int2(i16),
    Int4(i32),
    Int8(i64),
    Float4(f32),
    Float8(f64),
    Numeric(Numeric),
    /// `text`, `varchar`, `bpchar`, `name`, `"char"`, `json` and `unknown`. Also holds `jsonb` and
    /// `jsonpath` ([`super::json`]) as canonical text.
    Text(Arc<str>),
    /// `bytea`, and the types that have a [`ByteCodec`](super::byte_codec::ByteCodec).
    Bytea(Arc<[u8]>),
    /// Days since 2000-01-01; `i32::MAX` is infinity, `i32::MIN` is -infinity.
    Date(i32),
    /// Microseconds since 2000-01-01 00:00 (UTC for timestamptz); `i64::MAX`/`MIN` are ±infinity.
    Timestamp(i64),
    /// Microseconds since midnight, up to and including 24:00:00.
    Time(i64),
    TimeTz(TimeTz),
    Interval(Interval),
    Uuid([u8; 16]),
    Oid(u32),
    /// A value of an OID alias type such as `regclass`, with its display name. Also holds an enum
    /// value, with its position in `oid` and its label in `name`.
    Object {
        oid: u32,
        name: Arc<str>,
    },
    /// An array. Elements may be `Null` but are never arrays themselves.
    Array(Array),
    /// A value of `record` or of a composite type.
    Record(Record),
    /// A multirange, as its non-empty ranges in ascending order, none of which overlap or touch. A
    /// range is a multirange with at most one of them.
    Ranges(Arc<[Bounds]>),
}

impl Datum {
    /// Estimates the memory used by the value in bytes, including heap data that may be shared with
    /// other values.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        std::mem::size_of::<Datum>()
            + match self {
                Datum::Text(text) | Datum::Object { name: text, .. } => text.len(),
                Datum::Bytea(bytes) => bytes.len(),
                Datum::Array(array) => array.memory_bytes(),
                Datum::Record(record) => record.memory_bytes(),
                Datum::Ranges(ranges) => ranges.iter().map(Bounds::memory_bytes).sum(),
                Datum::Numeric(Numeric::Large(number)) => large_numeric_bytes(number),
                _ => 0,
            }
    }

    /// Returns whether the two values are clones of one string, array or row, and so share memory.
    pub fn shares_memory_with(&self, other: &Datum) -> bool {
        self.allocation().zip(other.allocation()).is_some_and(|(a, b)| a.address == b.address)
    }

    /// Returns whether another value [shares](Datum::shares_memory_with) this one's memory.
    pub fn is_shared(&self) -> bool {
        self.allocation().is_some_and(|allocation| allocation.owners > 1)
    }

    fn allocation(&self) -> Option<Allocation> {
        match self {
            Datum::Text(text) => Some(Allocation::of(text)),
            Datum::Bytea(bytes) => Some(Allocation::of(bytes)),
            Datum::Array(array) => Some(array.allocation()),
            Datum::Record(record) => Some(record.allocation()),
            Datum::Ranges(ranges) => Some(Allocation::of(ranges)),
            _ => None,
        }
    }

    /// Returns the bytes of string data in the value, plus the [size](Datum::nested_bytes) of each
    /// element or field. Formatting or copying the value takes time in proportion to this number.
    #[inline]
    pub fn data_bytes(&self) -> usize {
        match self {
            Datum::Text(text) => text.len(),
            Datum::Bytea(bytes) => bytes.len(),
            Datum::Record(record) => record.data_bytes(),
            Datum::Array(_) | Datum::Ranges(_) => self.element_bytes(),
            _ => 0,
        }
    }

    /// Returns the bytes that the value adds to the [`Datum::data_bytes`] of an array or row. The
    /// digits of a `numeric` count, because a few bytes such as `1e-16000` stand for thousands.
    #[inline]
    pub fn nested_bytes(&self) -> usize {
        1 + match self {
            Datum::Numeric(Numeric::Small { scale, .. }) => usize::from(*scale),
            Datum::Numeric(Numeric::Large(number)) => {
                let (digits, scale) = number.as_bigint_and_scale();
                (digits.bits() / 3 + scale.unsigned_abs()) as usize
            }
            other => other.data_bytes(),
        }
    }

    /// The recursive part of [`Datum::data_bytes`], which would keep the rest from being inlined.
    #[inline(never)]
    fn element_bytes(&self) -> usize {
        match self {
            Datum::Array(array) => array.data_bytes(),
            Datum::Ranges(ranges) => ranges.iter().map(Bounds::data_bytes).sum(),
            _ => 0,
        }
    }

    /// Returns whether the value is SQL NULL.
    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    /// Creates a text value.
    pub fn text(s: impl Into<Arc<str>>) -> Datum {
        Datum::Text(s.into())
    }
}
